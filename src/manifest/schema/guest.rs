//! The manifest fields for virtual machines, before defaults are applied.

use super::raw::{
    InheritableSettings, RawDuration, RawFailure, RawName, RawOperations, RawQuantity, RawSecret, RawSelector, RawSize,
    RawString, documents, inheritable,
};
use hafen_model::spec::guest::Connect;
use hafen_model::{Influence, MultipleActive, QuorumLoss, Requires, TargetRole};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

inheritable! {
    /// A libvirt virtual machine with its disks. hafen generates a Resource of the same name from it, which `hafen
    /// render` shows. Changes apply at the guest's next start; only a disk's `size` takes effect at once.
    struct RawVirtualMachine {
        /// The guest's memory, such as `2GiB`. This size plus 128 MiB of overhead counts against the node's
        /// `capacity.memory`, which is in MiB.
        memory: RawSize,
        /// The only nodes that may run it: names or `matchLabels`. hafen generates a required Location `NAME-nodes`.
        nodes: Option<RawSelector>,
        /// The number of virtual CPUs; default 1.
        #[schemars(range(min = 1, max = 255))]
        cpus: Option<u32>,
        /// The disks, by name (lowercase letters and digits). The guest boots from the disk named `root`.
        disks: Option<BTreeMap<String, RawDisk>>,
        /// The network cards.
        #[schemars(length(max = 16))]
        networks: Option<Vec<RawNetwork>>,
        /// The CD-ROMs, as names from the Cluster's `images`. Each gets its own drive.
        #[schemars(length(max = 4))]
        cdrom: Option<Vec<RawName>>,
        /// A template of cloud-init's user data, by its path relative to this manifest.
        cloud_init: Option<String>,
        /// Secrets for the templates.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// The firmware that boots the guest; default Bios.
        firmware: Option<Firmware>,
        /// Whether the guest has a TPM 2.0; default false. The TPM's state is stored in the directory of the first disk
        /// that has a `folder`.
        tpm: Option<bool>,
        /// The type of the disk controllers and network cards: Virtio (default), or Standard (SATA, e1000e) for guests
        /// without virtio drivers.
        hardware: Option<Hardware>,
        /// The libvirt CPU model, which all eligible nodes of the guest must support; default Westmere.
        cpu: Option<RawName>,
        /// How QEMU runs the guest: Kvm (default), or Emulated for hosts without KVM.
        driver: Option<Driver>,
        /// The path of a template for the whole libvirt domain XML, for settings that have no field here. It must use
        /// `{{ params.uuid }}` as the UUID.
        domain: Option<String>,
        /// The UUID of the libvirt domain, to be set when an existing guest is taken over. By default it is derived
        /// from the names of the cluster and the guest.
        uuid: Option<String>,
        /// How long the guest may take to shut down before it is powered off; default 90s.
        shutdown_timeout: Option<RawDuration>,
        /// How much of a node's `capacity` the guest needs, in addition to its memory.
        utilization: Option<BTreeMap<String, RawQuantity>>,
    }
}

documents! {
    /// One disk. It has one of `folder`, `volume`, `rbd` and `device`.
    struct RawDisk {
        /// The minimum size, such as `20GiB`; default: that of the image. A disk grows, and never shrinks.
        size: Option<RawSize>,
        /// The disk's initial content, as a name from the Cluster's `images`. It is written only once.
        image: Option<RawName>,
        /// Stores the disk as a raw file in this directory, which must be on storage that the nodes share.
        #[schemars(extend("format" = "hafen-path"))]
        folder: Option<String>,
        /// Stores the disk as an LVM logical volume in this volume group, on each node in `nodes`.
        volume: Option<RawName>,
        /// The nodes that hold the `volume`: one node, or two nodes that replicate it with DRBD.
        nodes: Option<Vec<RawName>>,
        /// Stores the disk as an RBD image in this Ceph pool. The host's `ceph.conf` is used to connect.
        rbd: Option<RawName>,
        /// The path of an existing raw file or block device that is the same on all nodes. hafen never creates, grows
        /// or destroys it.
        #[schemars(extend("format" = "hafen-path"))]
        device: Option<String>,
        /// The name of an existing disk to reuse, such as that of a removed guest, as `hafen vm disk list` shows it. By
        /// default a disk is named `GUEST-NAME`.
        from: Option<RawName>,
    }

    /// One network card.
    struct RawNetwork {
        /// The network bridge on the hosts to which the card is attached.
        bridge: RawName,
        /// The MAC address, in quotes. By default it is derived from the names of the cluster, the guest and the
        /// bridge.
        mac: Option<RawString>,
        /// The VLAN ID of the card's bridge port. Needs Open vSwitch, or libvirt 11.
        #[schemars(range(min = 1, max = 4094))]
        vlan: Option<u16>,
    }

    /// A disk image or CD-ROM image. It has exactly one of `url` and `file`.
    struct RawImage {
        /// The URL from which the hosts download the image.
        url: Option<String>,
        /// The absolute path of the image on the hosts.
        #[schemars(extend("format" = "hafen-path"))]
        file: Option<String>,
        /// The SHA-256 checksum of the image, as `sha256sum` prints it.
        sha256: RawString,
    }

    /// How hosts connect to each other for DRBD replication and live migration.
    struct RawHosts {
        /// The network to use, as an index into each node's `addresses`; default 0, the first address.
        #[schemars(range(max = 7))]
        link: Option<u8>,
        /// How libvirt connects to the destination host of a live migration; default Ssh.
        connect: Option<Connect>,
        /// DRBD's port for the first disk; each further disk takes the next free one. Default 7900.
        #[schemars(range(min = 1024, max = 60_000))]
        first_port: Option<u16>,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum Firmware {
    Bios,
    Uefi,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum Hardware {
    Virtio,
    Standard,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum Driver {
    Kvm,
    Emulated,
}
