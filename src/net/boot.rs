//! The id of a boot for machines that share a kernel, which means containers.
//!
//! Input: what the kernel and `/run` report about this environment, and the boot id that this node used last. Output:
//! the boot id.
//!
//! When a container ends, everything that ran inside ends too, as on a machine that is switched off. But the kernel's
//! boot id belongs to the host and stays the same. With that id, the next start of the container would have the id of a
//! boot that was proven off, and the cluster would never accept it again. So the boot id of a container is the kernel's
//! id plus the start time of its first process and the number of its process namespace.
//!
//! Invariants: a machine with its own kernel uses the kernel's id alone; an id never changes while any service of the
//! node may run. Therefore a node keeps its kind of id until the kernel's id changes, even if an earlier release used
//! the kernel's id inside a container. An environment counts as a container only if all signs agree. A container that
//! shares the network of its host does not count as one, because its addresses stay when it ends.

use super::NetError;
use super::clock::{BOOT_ID_FILE_VARIABLE, boot_id};
use hafen_model::BootId;
use std::fs;
use std::path::Path;

/// The number that the kernel gives to the process namespace of the machine itself (`PROC_PID_INIT_INO`).
const FIRST_NAMESPACE: u64 = 0xEFFF_FFFC;
/// Files that container managers create inside a container: systemd-nspawn, LXC and others through systemd; Docker;
/// Podman.
const MARKS: [&str; 3] = ["run/systemd/container", ".dockerenv", "run/.containerenv"];

/// The signs that tell a container from a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Signs {
    /// The number of the process namespace.
    namespace: u64,
    /// When the first process of this namespace started, in ticks since the kernel's boot.
    began: u64,
    /// A file of a container manager exists.
    is_marked: bool,
    /// At least one network interface is a device of the machine.
    has_devices: bool,
}

/// The id of this boot: [`boot_id`], and in a container a suffix that differs for every start of the container.
pub fn boot_id_of(data_dir: &Path) -> Result<BootId, NetError> {
    let kernel = boot_id()?;
    if std::env::var_os(BOOT_ID_FILE_VARIABLE).is_some() {
        return Ok(kernel);
    }
    // The file contains `BOOT COUNTER`. Ignore a damaged file here: `next_incarnation` reports it.
    let last = fs::read_to_string(data_dir.join("incarnation")).unwrap_or_default();
    let last = BootId::new(last.split(' ').next().unwrap_or_default());
    Ok(told_apart(kernel, Signs::read(Path::new("/")), last.parts().0))
}

fn told_apart(kernel: BootId, signs: Option<Signs>, last: &str) -> BootId {
    let was_told_apart = last.strip_prefix(kernel.as_str()).is_some_and(|rest| rest.starts_with('.'));
    let own = |signs: &Signs| BootId::new(format!("{kernel}.{:x}.{:x}", signs.began, signs.namespace));
    match signs {
        Some(signs) if was_told_apart => own(&signs),
        None if was_told_apart => BootId::new(last),
        Some(signs) if last != kernel.as_str() && signs.is_container() => own(&signs),
        Some(_) | None => kernel,
    }
}

impl Signs {
    /// Reads the signs. None if one of them cannot be read; then this node draws no conclusion.
    fn read(root: &Path) -> Option<Self> {
        let namespace = fs::read_link(root.join("proc/self/ns/pid")).ok()?;
        let namespace = namespace.to_str()?.strip_prefix("pid:[")?.strip_suffix(']')?.parse().ok()?;
        let stat = fs::read_to_string(root.join("proc/1/stat")).ok()?;
        // The second field is the name of the process, which may contain any character. The start time is the twentieth
        // field after it.
        let began = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
        let links = fs::read_dir(root.join("sys/class/net")).ok()?;
        let has_devices = links.flatten().any(|link| link.path().join("device").exists());
        Some(Self { namespace, began, is_marked: MARKS.iter().any(|mark| root.join(mark).exists()), has_devices })
    }

    fn is_container(&self) -> bool {
        self.namespace != FIRST_NAMESPACE && self.is_marked && !self.has_devices
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KERNEL: &str = "6f2c8f0e-5f0a-4c55-9d0c-2f1f0e0c7b11";

    fn container() -> Signs {
        Signs { namespace: 4_026_532_567, began: 8_812_345, is_marked: true, has_devices: false }
    }

    fn id(signs: Signs, last: &str) -> String {
        told_apart(BootId::new(KERNEL), Some(signs), last).to_string()
    }

    #[test]
    fn every_start_of_a_container_is_another_boot_and_so_is_its_neighbour() {
        let first = id(container(), "");
        let again = id(Signs { began: 9_000_000, ..container() }, &first);
        let other = id(Signs { namespace: 4_026_532_600, ..container() }, "");
        assert!(first != again && first != other && again != other);
        assert_eq!(id(container(), &first), first, "a daemon that is started anew is in the same boot");
        let longest = Signs { began: u64::from(u32::MAX) * 8, namespace: u64::from(u32::MAX), ..container() };
        assert!(id(longest, "").len() <= 64, "no id may be longer");
    }

    #[test]
    fn a_machine_of_its_own_goes_by_the_kernel() {
        let plain = [
            Signs { namespace: FIRST_NAMESPACE, ..container() },
            Signs { is_marked: false, ..container() },
            Signs { has_devices: true, ..container() },
        ];
        assert!(plain.into_iter().all(|signs| id(signs, "") == KERNEL));
        assert_eq!(told_apart(BootId::new(KERNEL), None, "").as_str(), KERNEL);
    }

    #[test]
    fn a_node_that_went_by_the_kernel_does_so_until_its_host_boots() {
        assert_eq!(id(container(), KERNEL), KERNEL, "an upgrade is no reboot");
        assert_ne!(id(container(), "c7a1e7f2-0000-4000-8000-000000000000"), KERNEL);
    }

    #[test]
    fn a_sign_that_comes_or_goes_while_services_run_is_no_reboot() {
        let first = id(container(), "");
        assert_eq!(id(Signs { has_devices: true, ..container() }, &first), first);
        assert_eq!(id(Signs { is_marked: false, ..container() }, &first), first);
        assert_eq!(told_apart(BootId::new(KERNEL), None, &first).as_str(), first);
    }

    #[test]
    fn the_signs_are_read_from_the_files_of_the_kernel() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            fs::create_dir_all(root.path().join(name).parent().unwrap()).unwrap();
            fs::write(root.path().join(name), text).unwrap();
        };
        assert_eq!(Signs::read(root.path()), None);
        let stat = "1 (odd ) name) S 0 0 0 0 -1 4194560 1 2 0 3 4 5 6 7 20 0 1 0 8812345 6667 45 18446744073709551615";
        write("proc/1/stat", stat);
        fs::create_dir_all(root.path().join("proc/self/ns")).unwrap();
        std::os::unix::fs::symlink("pid:[4026532567]", root.path().join("proc/self/ns/pid")).unwrap();
        write(".dockerenv", "");
        fs::create_dir_all(root.path().join("sys/class/net/eth0")).unwrap();
        assert_eq!(Signs::read(root.path()), Some(container()));
        fs::create_dir_all(root.path().join("sys/class/net/eth1/device")).unwrap();
        assert!(Signs::read(root.path()).unwrap().has_devices);
    }
}
