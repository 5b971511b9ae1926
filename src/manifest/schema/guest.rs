//! The manifest fields for virtual machines, before defaults are applied.

use super::raw::{
    InheritableSettings, RawDuration, RawFailure, RawHealth, RawName, RawOperations, RawQuantity, RawSecret,
    RawSelector, RawSize, RawString, TimeOfDay, TimeZoneName, documents, inheritable,
};
use hafen_model::spec::guest::Connect;
use hafen_model::{Influence, MultipleActive, QuorumLoss, Requires, TargetRole};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

inheritable! {
    /// A libvirt virtual machine with its disks. hafen generates a Resource of the same name from it, which `hafen
    /// render` shows. Changes apply at the guest's next start; only a disk's `size`, `cdrom`, `health` and `backup`
    /// take effect at once.
    struct RawVirtualMachine {
        /// The guest's memory, such as `2GiB`. This size plus 128 MiB of overhead counts against the node's
        /// `capacity.memory`, which is in MiB.
        memory: RawSize,
        /// The only nodes that may run it: names or `matchLabels`. hafen generates a required Location `NAME-nodes`.
        nodes: Option<RawSelector>,
        /// The number of virtual CPUs; default 1.
        #[schemars(range(min = 1, max = 255))]
        cpus: Option<u32>,
        /// The disks, by name (lowercase letters and digits). The guest boots from the disk named `root`, or else from
        /// the first bootable one in alphabetical order.
        disks: Option<BTreeMap<String, RawDisk>>,
        /// The network cards.
        #[schemars(length(max = 16))]
        networks: Option<Vec<RawNetwork>>,
        /// The CD-ROMs, as names from the Cluster's `images`, each in its own drive. A running guest gets a changed
        /// list at once if it has enough drives.
        #[schemars(length(max = 4))]
        cdrom: Option<Vec<RawName>>,
        /// The user that cloud-init creates at the guest's first boot.
        login: Option<RawLogin>,
        /// A template of cloud-init's user data, by its path relative to this manifest. A file that begins with
        /// `## template: jinja` and has no `{% raw %}` is left to cloud-init's own Jinja.
        cloud_init: Option<String>,
        /// A check that the host runs against the guest, which is restarted if the check fails. For guests, `failures`
        /// is 18 by default, and a start may take 10 minutes.
        health: Option<RawHealth>,
        /// Where and when the guest's disks are backed up.
        backup: Option<RawBackup>,
        /// The operating system that the hardware is tuned for; default Linux. Windows gets a clock in local time,
        /// Hyper-V features, one CPU socket and two CD drives.
        os: Option<OperatingSystem>,
        /// The set of defaults for the virtual hardware. By default a guest keeps its version, and a new guest gets 2.
        #[schemars(range(min = 1, max = 2))]
        hardware_version: Option<u8>,
        /// Secrets for the templates.
        secrets: Option<BTreeMap<String, RawSecret>>,
        /// The firmware that boots the guest; default Bios.
        firmware: Option<Firmware>,
        /// Whether UEFI boots only signed systems. By default libvirt chooses, and on Debian it enables Secure Boot.
        secure_boot: Option<bool>,
        /// Whether the guest has a TPM 2.0; default false. The TPM's state is stored in the directory of the first disk
        /// that has a `folder`.
        tpm: Option<bool>,
        /// The type of the disk controllers and network cards: Virtio (default), or Standard (SATA, e1000e) for guests
        /// without virtio drivers.
        hardware: Option<Hardware>,
        /// A libvirt CPU model, `x86-64-v2` to `x86-64-v4`, `host-model` or `host-passthrough`, which all eligible nodes
        /// must support. The default is `host-model`, or Westmere with `driver: Emulated` or `hardwareVersion: 1`.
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
        /// The disk's initial content, as the path of a qcow2 file in a backup. An existing disk is never overwritten.
        #[schemars(extend("format" = "hafen-path"))]
        restore: Option<String>,
        /// Stores the disk as a raw file in this directory, which must be on storage that the nodes share.
        #[schemars(extend("format" = "hafen-path"))]
        folder: Option<String>,
        /// Stores the disk as an LVM logical volume in this volume group, on each node in `nodes`.
        volume: Option<RawName>,
        /// The nodes that hold the `volume`: one node, or two nodes that replicate it with DRBD.
        nodes: Option<Vec<RawName>>,
        /// Stores the disk as an RBD image in this Ceph pool. The host's `ceph.conf` is used to connect.
        rbd: Option<RawName>,
        /// The path of an existing file or block device that is the same on all nodes. hafen never creates, grows or
        /// destroys it.
        #[schemars(extend("format" = "hafen-path"))]
        device: Option<String>,
        /// The format of a `device`; default Raw. It is never guessed from the content.
        format: Option<DiskFormat>,
        /// The name of an existing disk to reuse, such as that of a removed guest, as `hafen disk list` shows it. By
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
        /// The VLAN ID of the card's bridge port. Needs libvirt 11 and a bridge with VLAN filtering; otherwise use a bridge
        /// for each VLAN.
        #[schemars(range(min = 1, max = 4094))]
        vlan: Option<u16>,
        /// The fixed address that cloud-init gives the card, such as `192.0.2.50/24`. By default the card uses DHCP.
        address: Option<RawString>,
        /// The default gateway that goes with `address`.
        gateway: Option<RawString>,
        /// The name servers that go with `address`.
        dns: Option<Vec<RawString>>,
    }

    /// A user that logs in with an SSH key, and may use sudo without a password.
    struct RawLogin {
        /// The name of the user.
        user: RawString,
        /// The public keys, each as one line of a file such as `id_ed25519.pub`.
        #[schemars(length(min = 1))]
        #[schemars(extend("format" = "hafen-texts"))]
        ssh_keys: Vec<RawString>,
    }

    /// The backups of a guest. Each is a directory `DIRECTORY/GUEST/TIME` with one qcow2 file for each disk.
    struct RawBackup {
        /// An existing directory, which should be on storage that the nodes share.
        #[schemars(extend("format" = "hafen-path"))]
        directory: String,
        /// The interval between backups, such as `24h`; at least `1m`. By default only `hafen vm backup` makes one.
        every: Option<RawDuration>,
        /// The time of day from which the intervals count, such as "02:00"; default "00:00".
        at: Option<TimeOfDay>,
        /// The time zone of `at`, such as Europe/Berlin; default UTC.
        time_zone: Option<TimeZoneName>,
        /// How many backups are kept; default 7. Older ones are deleted after each successful backup.
        #[schemars(range(min = 1, max = 10_000))]
        keep: Option<u16>,
    }

    /// A disk image or CD-ROM image. It has one of `url` and `file`, and one of `sha256` and `sha512`.
    struct RawImage {
        /// The URL from which the hosts download the image.
        url: Option<String>,
        /// The absolute path of the image on the hosts.
        #[schemars(extend("format" = "hafen-path"))]
        file: Option<String>,
        /// The SHA-256 checksum of the image, as `sha256sum` prints it.
        sha256: Option<RawString>,
        /// The SHA-512 checksum of the image, as `sha512sum` prints it.
        sha512: Option<RawString>,
    }

    /// The settings that all hosts of guests share.
    struct RawHosts {
        /// The network to use, as an index into each node's `addresses`; default 0, the first address.
        #[schemars(range(max = 7))]
        link: Option<u8>,
        /// How libvirt connects to the destination host of a live migration; default Ssh.
        connect: Option<Connect>,
        /// DRBD's port for the first disk; each further disk takes the next free one. Default 7900.
        #[schemars(range(min = 1024, max = 60_000))]
        first_port: Option<u16>,
        /// The QEMU machine type of all guests, such as `pc-q35-7.2`. The default is the newest of the host on which a
        /// guest starts, which a host with an older QEMU cannot take over live.
        machine: Option<RawName>,
        /// The Ceph user as which QEMU opens `rbd` disks. Each host needs its key in a libvirt secret with the usage
        /// name `client.USER secret`.
        ceph_user: Option<RawName>,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum OperatingSystem {
    Linux,
    Windows,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum DiskFormat {
    Raw,
    Qcow2,
    Vmdk,
}

impl DiskFormat {
    /// The name in libvirt and QEMU, which is also the usual extension of a file.
    pub fn driver_type(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
            Self::Vmdk => "vmdk",
        }
    }
}
