//! Virtual machines on hosts made of namespaces, each with its own libvirtd. The guests are emulated.
//!
//! Each guest runs the program `writer.s`, which numbers its writes and notices if somebody else writes to its disk. A
//! test can therefore read from the disk whether a guest runs, has rebooted or ran twice, independently of what hafen
//! reports.

use crate::checks::wait_for_command;
use crate::cluster::{Cluster, DAEMON_COMMAND, WAIT_TIMEOUT, deploy};
use crate::lab::Lab;
use crate::manifests::{Manifests, document, edit, example};
use crate::paths::repository_path;
use crate::units::install_hafen_units;
use std::path::PathBuf;

const BLOCK_BYTES: usize = 512;
/// The number of blocks after the boot sector that the guest writes in turn. The guest marks the next block if it sees
/// a write that is not its own.
const DATA_BLOCK_COUNT: usize = 64;

pub struct Hosts {
    pub cluster: Cluster,
    pub manifests: Manifests,
}

/// The newest write on a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiskWrite {
    pub number: u32,
    pub boot: u32,
}

/// The document of a guest that runs `writer.s` from a disk in the shared folder.
pub fn guest(name: &str, extra_fields: &str) -> String {
    let disks = "disks: { root: { image: writer, size: 2MiB, folder: /srv/shared } }";
    document(
        "VirtualMachine",
        name,
        &format!("memory: 32MiB, driver: Emulated, shutdownTimeout: 4s, {disks}{extra_fields}"),
    )
}

impl Hosts {
    /// Three hosts without guests. `settings`: more fields of the Cluster.
    pub fn new(settings: &str) -> Self {
        let lab = Lab::new(3);
        copy_scripts(&lab, &["host.sh", "virsh"]);
        lab.set_daemon_command(&format!("sh -c '/srv/shared/host.sh; exec {DAEMON_COMMAND}'"));
        Self::of_cluster(Cluster::in_lab(lab), &format!("hosts: {{ link: 1, connect: Tcp }}{settings}"))
    }

    /// Three hosts with systemd, hafen's units and Debian's settings of libvirt. They have each other's SSH key, which
    /// is also in `key` in the shared directory, but do not know each other's host keys.
    pub fn with_debian_defaults() -> Self {
        let cluster = Cluster::with_systemd(3, |lab| {
            copy_scripts(lab, &["debian-host.sh"]);
            lab.client_sh(&format!("cd {:?} && chmod 755 . && ssh-keygen -q -t ed25519 -N '' -f key", lab.shared()))
                .ok();
            install_hafen_units(lab);
            lab.set_daemon_command("/srv/shared/debian-host.sh");
        });
        Self::of_cluster(cluster, "hosts: { link: 1 }, detection: { heartbeat: 500ms, suspectAfter: 10s }")
    }

    fn of_cluster(cluster: Cluster, settings: &str) -> Self {
        let image = cluster.lab.shared().join("writer.img");
        let script = repository_path("e2e/harness/guests/writer.sh");
        let sha256 = cluster.lab.client_sh(&format!("{script:?} {image:?} && sha256sum <{image:?} | cut -c-64")).ok();
        let mut manifests = example("quickstart");
        manifests.remove("web.yaml");
        let image = |from: &str| format!("{{ {from}/writer.img, sha256: \"{sha256}\" }}");
        let images = format!(
            "images: {{ writer: {}, www: {} }}",
            image("file: /srv/shared"),
            image("url: http://127.0.0.1:8080")
        );
        let spec = format!("spec: {{ {images}, fencing: {{ maxFences: 100 }}, {settings} }}");
        edit(&mut manifests, "cluster.yaml", "spec: {}", &spec);
        edit(&mut manifests, "nodes.yaml", "  fencing:", "  capacity: { memory: 2048 }\n  fencing:");
        ["n1", "n2", "n3"].iter().for_each(|node| wait_for_command(&cluster, node, "virsh capabilities"));
        Self { cluster, manifests }
    }

    /// Adds this file to the manifests, pushes them, and waits until the cluster has applied them.
    #[track_caller]
    pub fn deploy(&mut self, file: &str, text: &str) -> String {
        self.manifests.insert(file.into(), text.into());
        deploy(&self.cluster, "n1", &self.manifests)
    }

    /// Runs a command that must succeed, and returns its stdout and stderr.
    #[track_caller]
    pub fn sh(&self, node: &str, command: &str) -> String {
        self.cluster.lab.node(node).sh_for(&format!("{{ {command}\n}} 2>&1"), 2 * WAIT_TIMEOUT).ok()
    }

    pub fn disk(&self, guest: &str) -> PathBuf {
        self.cluster.lab.shared().join(format!("{guest}-root.raw"))
    }

    /// The newest write, and whether the guest has seen a block that it did not write.
    pub fn read_disk(&self, guest: &str) -> (DiskWrite, bool) {
        let bytes = std::fs::read(self.disk(guest)).unwrap_or_default();
        let read_u32 = |block: &[u8], offset: usize| {
            u32::from_le_bytes([block[offset], block[offset + 1], block[offset + 2], block[offset + 3]])
        };
        let disk_write =
            |block: &[u8]| DiskWrite { number: read_u32(block, 0), boot: read_u32(block, BLOCK_BYTES - 4) };
        let newest_write =
            bytes.chunks(BLOCK_BYTES).skip(1).take(DATA_BLOCK_COUNT).map(disk_write).max().unwrap_or_default();
        (newest_write, bytes.get((DATA_BLOCK_COUNT + 1) * BLOCK_BYTES) == Some(&b'X'))
    }

    /// Waits until the guest writes, and returns the id of its boot.
    #[track_caller]
    pub fn wait_for_boot_id(&self, guest: &str) -> u32 {
        let earlier_write_number = self.read_disk(guest).0.number;
        self.cluster
            .lab
            .wait_until(WAIT_TIMEOUT, "the guest writes", || self.read_disk(guest).0.number > earlier_write_number + 2);
        let (disk_write, saw_foreign_write) = self.read_disk(guest);
        assert!(!saw_foreign_write, "two copies of {guest} have written to its disk");
        disk_write.boot
    }

    /// The hosts that have a process of the guest.
    pub fn hosts_running(&self, guest: &str) -> Vec<String> {
        let running_nodes = self.cluster.lab.nodes().into_iter().filter(|node| node.is_up());
        running_nodes
            .filter(|node| node.sh(&format!("pgrep -f 'gues[t]={guest},'")).success())
            .map(|node| node.name().into())
            .collect()
    }

    /// Waits until one host has the guest and hafen knows that, and returns that host.
    #[track_caller]
    pub fn wait_for_host(&self, guest: &str) -> String {
        let mut settled_host = None;
        self.cluster.lab.wait_until(2 * WAIT_TIMEOUT, "the guest rests on one host", || {
            let [host] = &self.hosts_running(guest)[..] else { return false };
            let is_synced = self.cluster.hafen(host, "wait --for synced --timeout 1s").success();
            settled_host = self.cluster.node_running(host, guest).filter(|node| is_synced && node == host);
            settled_host.is_some()
        });
        settled_host.expect("it was found")
    }

    pub fn power_off_request_count(&self) -> usize {
        self.cluster.lab.events().iter().filter(|event| event.contains("asked: off")).count()
    }

    pub fn kill_libvirt(&self, node: &str) {
        self.sh(node, "kill -9 $(cat /run/libvirtd.pid); while pidof libvirtd; do sleep 0.05; done");
    }

    pub fn start_libvirt(&self, node: &str) {
        self.sh(node, "/srv/shared/host.sh");
        wait_for_command(&self.cluster, node, "virsh list");
    }
}

fn copy_scripts(lab: &Lab, names: &[&str]) {
    for name in names {
        std::fs::copy(repository_path("e2e/harness/guests").join(name), lab.shared().join(name))
            .expect("it can be copied");
    }
}

/// The command with which an admin moves a guest by hand.
pub fn virsh_migrate_command(guest: &str, to: &str) -> String {
    let address = format!("10.78.0.1{}", &to[1..]);
    format!(
        "virsh migrate --live --p2p --unsafe --auto-converge --migrateuri tcp://{address} {guest} qemu+tcp://{address}/system"
    )
}

/// Prepares a guest whose disk QEMU does not lock, so that two processes could write to it. Returns its document.
pub fn guest_without_disk_lock(hosts: &mut Hosts, name: &str) -> String {
    hosts.sh("n1", &format!("cp /srv/shared/writer.img /srv/shared/{name}-root.raw"));
    hosts.manifests.insert(format!("{name}.xml.j2"), include_str!("domain.xml.j2").replace("NAME", name));
    let disks = format!("disks: {{ root: {{ device: /srv/shared/{name}-root.raw }} }}");
    document("VirtualMachine", name, &format!("memory: 32MiB, domain: {name}.xml.j2, shutdownTimeout: 4s, {disks}"))
}
