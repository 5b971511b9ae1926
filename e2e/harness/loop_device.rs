//! A block device for the nodes of a lab.

use crate::lab::Lab;
use std::process::Command;

/// The path of the shared disk on the nodes.
pub const DISK_PATH: &str = "/dev/shared";

/// A loop device whose file is in the shared directory of the lab.
pub struct LoopDevice {
    pub path: String,
}

impl LoopDevice {
    pub fn new(lab: &Lab, name: &str) -> Self {
        Self::with_size(lab, name, 2)
    }

    pub fn with_size(lab: &Lab, name: &str, size_mib: usize) -> Self {
        let file = lab.shared().join(name);
        std::fs::write(&file, vec![0; size_mib << 20]).expect("the lab's directory is writable");
        let output =
            Command::new("losetup").args(["--find", "--show"]).arg(file).output().expect("losetup is installed");
        assert!(output.status.success(), "{output:?}");
        Self { path: String::from_utf8_lossy(&output.stdout).trim().to_owned() }
    }

    /// Lets [`DISK_PATH`] lead to this device on a node. The node needs this after each boot,
    /// because its `/dev` is new then.
    pub fn attach(&self, lab: &Lab, node: &str) {
        let number = Command::new("stat").args(["-c", "0x%t 0x%T", &self.path]).output().expect("stat is installed");
        let number = String::from_utf8_lossy(&number.stdout).trim().to_owned();
        lab.node(node).sh(&format!("mknod /dev/new b {number} && mv /dev/new {DISK_PATH}")).ok();
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        // The kernel removes the device when the last daemon has closed it.
        let status = Command::new("losetup").args(["--detach", &self.path]).status();
        if !status.is_ok_and(|status| status.success()) {
            eprintln!("failed to detach {}", self.path);
        }
    }
}
