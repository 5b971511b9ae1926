//! Virtual machines on hosts made of namespaces, each with its own libvirtd. The guests are emulated.
//!
//! Their program is `writer.s`: it numbers its writes, and notices if somebody else writes to its disk. So the disk tells
//! the truth about a guest, whatever hafen says.

use crate::checks::until;
use crate::cluster::{Cluster, SOON, STACK, deploy};
use crate::lab::Lab;
use crate::manifests::{Manifests, document, edit, example};
use crate::paths::repository_path;
use std::path::PathBuf;

const BLOCK: usize = 512;
/// The writer's blocks follow the boot sector, and its alarm follows them.
const BLOCKS: usize = 64;

pub struct Hosts {
    pub cluster: Cluster,
    pub manifests: Manifests,
}

/// The newest write on a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Written {
    pub number: u32,
    pub boot: u32,
}

/// A guest with the writer in a shared folder.
pub fn guest(name: &str, more: &str) -> String {
    let disks = "disks: { root: { image: writer, size: 2MiB, folder: /srv/shared } }";
    document("VirtualMachine", name, &format!("memory: 32MiB, driver: Emulated, shutdownTimeout: 4s, {disks}{more}"))
}

impl Hosts {
    /// Three hosts without guests. `settings`: more fields of the Cluster.
    pub fn new(settings: &str) -> Self {
        let lab = Lab::new(3);
        let here = repository_path("e2e/harness/guests");
        for file in ["host.sh", "virsh"] {
            std::fs::copy(here.join(file), lab.shared().join(file)).expect("it can be copied");
        }
        let image = lab.shared().join("writer.img");
        let sha256 =
            lab.client_sh(&format!("{:?} {image:?} && sha256sum <{image:?} | cut -c-64", here.join("writer.sh"))).ok();
        lab.set_stack(&format!("sh -c '/srv/shared/host.sh; exec {STACK}'"));
        let (cluster, mut manifests) = (Cluster::found_in(lab), example("quickstart"));
        manifests.remove("web.yaml");
        let image = |from: &str| format!("{{ {from}/writer.img, sha256: \"{sha256}\" }}");
        let images = format!(
            "images: {{ writer: {}, www: {} }}",
            image("file: /srv/shared"),
            image("url: http://127.0.0.1:8080")
        );
        let hosts = "hosts: { link: 1, connect: Tcp }, fencing: { maxFences: 100 }";
        edit(&mut manifests, "cluster.yaml", "spec: {}", &format!("spec: {{ {images}, {hosts}{settings} }}"));
        edit(&mut manifests, "nodes.yaml", "  fencing:", "  capacity: { memory: 2048 }\n  fencing:");
        ["n1", "n2", "n3"].iter().for_each(|node| until(&cluster, node, "virsh capabilities"));
        Self { cluster, manifests }
    }

    /// Pushes with this file, and waits until the cluster has followed.
    #[track_caller]
    pub fn deploy(&mut self, file: &str, text: &str) -> String {
        self.manifests.insert(file.into(), text.into());
        deploy(&self.cluster, "n1", &self.manifests)
    }

    /// Runs a command that must succeed, and returns all that it says.
    #[track_caller]
    pub fn sh(&self, node: &str, command: &str) -> String {
        self.cluster.lab.node(node).sh_for(&format!("{{ {command}\n}} 2>&1"), 2 * SOON).ok()
    }

    pub fn disk(&self, guest: &str) -> PathBuf {
        self.cluster.lab.shared().join(format!("{guest}-root.raw"))
    }

    /// The newest write, and whether the guest has seen a block that it did not write.
    pub fn read(&self, guest: &str) -> (Written, bool) {
        let bytes = std::fs::read(self.disk(guest)).unwrap_or_default();
        let word =
            |block: &[u8], at: usize| u32::from_le_bytes([block[at], block[at + 1], block[at + 2], block[at + 3]]);
        let written = |block: &[u8]| Written { number: word(block, 0), boot: word(block, BLOCK - 4) };
        let newest = bytes.chunks(BLOCK).skip(1).take(BLOCKS).map(written).max().unwrap_or_default();
        (newest, bytes.get((BLOCKS + 1) * BLOCK) == Some(&b'X'))
    }

    /// Waits until the guest writes, and returns the id of its boot.
    #[track_caller]
    pub fn boot_of(&self, guest: &str) -> u32 {
        let before = self.read(guest).0.number;
        self.cluster.lab.wait_until(SOON, "the guest writes", || self.read(guest).0.number > before + 2);
        let (written, alarm) = self.read(guest);
        assert!(!alarm, "two copies of {guest} have written to its disk");
        written.boot
    }

    /// The hosts that have a process of the guest.
    pub fn hosts_of(&self, guest: &str) -> Vec<String> {
        let up = self.cluster.lab.nodes().into_iter().filter(|node| node.is_up());
        up.filter(|node| node.sh(&format!("pgrep -f 'gues[t]={guest},'")).success())
            .map(|node| node.name().into())
            .collect()
    }

    /// Waits until one host has the guest and hafen knows that, and returns that host.
    #[track_caller]
    pub fn host_of(&self, guest: &str) -> String {
        let mut found = None;
        self.cluster.lab.wait_until(2 * SOON, "the guest rests on one host", || {
            let [host] = &self.hosts_of(guest)[..] else { return false };
            let rests = self.cluster.hafen(host, "wait --for synced --timeout 1s").success();
            found = self.cluster.runs_on(host, guest).filter(|node| rests && node == host);
            found.is_some()
        });
        found.expect("it was found")
    }

    pub fn fenced(&self) -> usize {
        self.cluster.lab.events().iter().filter(|event| event.contains("asked: off")).count()
    }

    pub fn kill_libvirt(&self, node: &str) {
        self.sh(node, "kill -9 $(cat /run/libvirtd.pid); while pidof libvirtd; do sleep 0.05; done");
    }

    pub fn start_libvirt(&self, node: &str) {
        self.sh(node, "/srv/shared/host.sh");
        until(&self.cluster, node, "virsh list");
    }
}

/// The command with which an admin moves a guest by hand.
pub fn by_hand(guest: &str, to: &str) -> String {
    let address = format!("10.78.0.1{}", &to[1..]);
    format!(
        "virsh migrate --live --p2p --unsafe --auto-converge --migrateuri tcp://{address} {guest} qemu+tcp://{address}/system"
    )
}

/// A domain whose disk has no lock, and its document.
pub fn unlocked(hosts: &mut Hosts, name: &str) -> String {
    hosts.sh("n1", &format!("cp /srv/shared/writer.img /srv/shared/{name}-root.raw"));
    hosts.manifests.insert(format!("{name}.xml.j2"), include_str!("domain.xml.j2").replace("NAME", name));
    let disks = format!("disks: {{ root: {{ device: /srv/shared/{name}-root.raw }} }}");
    document("VirtualMachine", name, &format!("memory: 32MiB, domain: {name}.xml.j2, shutdownTimeout: 4s, {disks}"))
}
