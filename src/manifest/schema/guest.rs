//! The fields about virtual machines, as written.

use super::raw::{
    Inherited, RawDuration, RawFailure, RawName, RawOperations, RawQuantity, RawSecret, RawSize, RawString, documents,
    inheritable,
};
use hafen_model::spec::guest::Connect;
use hafen_model::{Influence, MultipleActive, QuorumLoss, Requires, TargetRole};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

inheritable! {
    /// A guest of libvirt with its disks. It stands for a Resource of the same name, which `hafen render` shows. A
    /// changed field waits for the guest's next start; only `size` takes effect at once.
    struct RawVirtualMachine {
        /// Such as `2GiB`. With 128 MiB more, it counts against `capacity.memory` of the nodes, in MiB.
        memory: RawSize,
        /// The number of processors; default 1.
        #[schemars(range(min = 1, max = 255))]
        cpus: Option<u32>,
        /// The disks, by names of small letters and digits. The guest boots from `root`.
        disks: Option<BTreeMap<String, RawDisk>>,
        /// The network cards.
        #[schemars(length(max = 16))]
        networks: Option<Vec<RawNetwork>>,
        /// Names among `images` of the Cluster. Each is in a drive of its own.
        #[schemars(length(max = 4))]
        cdrom: Option<Vec<RawName>>,
        /// A template of cloud-init's user data, by its path relative to this manifest.
        cloud_init: Option<String>,
        /// Secrets for the templates.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// Default Bios.
        firmware: Option<Firmware>,
        /// A TPM 2.0, whose state is stored beside the first disk in a `folder`; default false.
        tpm: Option<bool>,
        /// Virtio (default), or Standard (SATA, e1000e) for guests without those drivers.
        hardware: Option<Hardware>,
        /// A CPU model of libvirt that all its nodes have; default Westmere.
        cpu: Option<RawName>,
        /// Kvm (default), or Emulated for hosts without it.
        driver: Option<Driver>,
        /// A template of the whole domain XML, for what no field says. It must have `{{ params.uuid }}` as its UUID.
        domain: Option<String>,
        /// The UUID of a domain that existed before; default: it follows from the names of cluster and guest.
        uuid: Option<String>,
        /// How long the guest may take to shut down before it is switched off; default 90s.
        shutdown_timeout: Option<RawDuration>,
        /// What else it needs of a node's capacity.
        utilization: Option<BTreeMap<String, RawQuantity>>,
    }
}

documents! {
    /// One disk. It has one of `folder`, `volume`, `rbd` and `device`.
    struct RawDisk {
        /// The minimum size, such as `20GiB`; default: that of the image. A disk grows, and never shrinks.
        size: Option<RawSize>,
        /// What the disk is filled with, once: a name among `images` of the Cluster.
        image: Option<RawName>,
        /// A raw file in this directory, which the nodes share.
        #[schemars(extend("format" = "hafen-path"))]
        folder: Option<String>,
        /// A logical volume of this volume group, on each of `nodes`.
        volume: Option<RawName>,
        /// With `volume`: one node, or two that DRBD keeps equal.
        nodes: Option<Vec<RawName>>,
        /// An image in this pool of Ceph, by the host's `ceph.conf`.
        rbd: Option<RawName>,
        /// A raw file or block device that exists and is the same on all nodes. hafen never makes, grows or destroys
        /// it.
        #[schemars(extend("format" = "hafen-path"))]
        device: Option<String>,
        /// The name of a kept disk to use, as `hafen vm disk list` shows it; default `GUEST-NAME`.
        from: Option<RawName>,
    }

    /// One network card.
    struct RawNetwork {
        /// A bridge that the hosts have.
        bridge: RawName,
        /// In quotes; default: it follows from the names of cluster, guest and bridge.
        mac: Option<RawString>,
        /// The VLAN of its port. Needs Open vSwitch, or libvirt 11.
        #[schemars(range(min = 1, max = 4094))]
        vlan: Option<u16>,
    }

    /// What disks are filled with, or a CD-ROM. It has one of `url` and `file`.
    struct RawImage {
        /// Where the hosts download it.
        url: Option<String>,
        /// Its path on the hosts.
        #[schemars(extend("format" = "hafen-path"))]
        file: Option<String>,
        /// As `sha256sum` prints it.
        sha256: RawString,
    }

    /// How hosts reach each other for DRBD and live moves.
    struct RawHosts {
        /// Which of the addresses of each node is used, counted from 0; default 0.
        #[schemars(range(max = 7))]
        link: Option<u8>,
        /// How libvirt connects to the target of a move; default Ssh.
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
