//! The fields of an entry in `volumes`, before defaults are applied.

use super::raw::{RawName, RawOperations, RawSize, RawString, documents};
use schemars::JsonSchema;
use serde::Deserialize;

documents! {
    /// Data that follows its service. It has one of `volume`, `device`, `rbd` and `source`.
    struct RawVolume {
        /// Where the volume is mounted. Without it, a volume on DRBD is the bare device `/dev/hafen/SERVICE-NAME`.
        #[schemars(extend("format" = "hafen-path"))]
        path: Option<String>,
        /// Creates a logical volume in this volume group, on each of the service's `nodes`. DRBD replicates it if there
        /// are two.
        volume: Option<RawName>,
        /// Creates an image in this Ceph pool.
        rbd: Option<RawName>,
        /// The size with `volume` or `rbd`, such as `20GiB`. A volume grows, and never shrinks.
        size: Option<RawSize>,
        /// An existing block device that all eligible nodes share. Only `hafen disk format` formats it.
        device: Option<String>,
        /// The volume group on shared disks that holds the `device`. All its users run on one node.
        shared_group: Option<RawName>,
        /// Whether a SCSI reservation keeps other nodes from writing to the `device`; default false.
        reserve: Option<bool>,
        /// A network file system, as `mount` names it, such as `nas:/db`.
        source: Option<String>,
        /// The file system: `ext4` (default) or `xfs`. With `source`, it is `nfs` (default), `nfs4`, `ceph`, `glusterfs`
        /// or the like.
        #[serde(rename = "type")]
        kind: Option<RawName>,
        /// Options for `mount`, separated by commas.
        options: Option<String>,
        /// The user that owns the volume's top directory, as a name or a UID. A new volume takes its owner, group and
        /// mode from the directory that it covers.
        owner: Option<RawString>,
        /// The group of that directory, as a name or a GID.
        group: Option<RawString>,
        /// The permissions of that directory, in octal and in quotes.
        mode: Option<RawString>,
        /// What happens to files that are in `path` already: `Empty` hides them, and `{ copyFrom: NODE }` copies those of
        /// one node. Without it, such files refuse the push.
        initial: Option<RawInitialContent>,
        /// The existing disk to use after a rename, as `hafen disk list` shows it. By default a disk is named
        /// `SERVICE-NAME`.
        from: Option<RawName>,
        /// Timeouts and the monitor's interval, as for a Resource.
        operations: Option<RawOperations>,
    }

    struct RawCopyFrom {
        /// The node whose files the new volume gets. The service is stopped during the copy, and the originals stay.
        copy_from: RawName,
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum RawInitialContent {
    Word(InitialKeyword),
    Copy(RawCopyFrom),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum InitialKeyword {
    Empty,
}
