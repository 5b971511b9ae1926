//! Computes the boot id of a node that runs in a container, and so shares its kernel with the host.
//!
//! The boot id is derived from what the kernel and `/run` report about this environment, and from the boot id that this
//! node used last.
//!
//! When a container ends, all processes in the container end too, as on a machine that is switched off. But the
//! kernel's boot id belongs to the host and stays the same. A restarted container would then have the id of a boot that
//! was proven off, and the cluster would never accept it again. So the boot id of a container is the kernel's id plus
//! the start time of its first process and the inode number of its PID namespace.
//!
//! Invariants: a machine with its own kernel uses the kernel's boot id alone. A node's boot id never changes while any
//! of its services may run. So a node switches between the kernel's id and a container id only when the kernel reboots.
//! A node counts as a container only if all indicators agree. A container that shares the host's network does not
//! count, because its IP addresses outlive it.

use super::NetError;
use super::clock::{BOOT_ID_FILE_VARIABLE, INCARNATION_FILE, boot_id};
use hafen_model::BootId;
use std::fs;
use std::path::Path;

/// The inode number of the host's initial PID namespace (`PROC_PID_INIT_INO` in the kernel).
const INITIAL_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
/// Files that container managers create inside a container: systemd-nspawn, LXC and others through systemd; Docker;
/// Podman.
const CONTAINER_MARKER_FILES: [&str; 3] = ["run/systemd/container", ".dockerenv", "run/.containerenv"];

/// The indicators that distinguish a container from a physical or virtual machine.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ContainerIndicators {
    /// The inode number of this process's PID namespace.
    pid_namespace: u64,
    /// When the first process of this namespace started, in ticks since the kernel's boot.
    init_process_start_ticks: u64,
    /// Whether one of the `CONTAINER_MARKER_FILES` exists.
    has_container_marker_file: bool,
    /// Whether at least one network interface is backed by a hardware device.
    has_physical_nic: bool,
}

/// The id of this boot: [`boot_id`], and in a container a suffix that differs for every start of the container.
pub fn effective_boot_id(data_dir: &Path) -> Result<BootId, NetError> {
    let kernel_boot_id = boot_id()?;
    if std::env::var_os(BOOT_ID_FILE_VARIABLE).is_some() {
        return Ok(kernel_boot_id);
    }
    // The file contains the previous boot id, a space, and the number of daemon starts. Ignore a damaged file here:
    // `next_incarnation` reports it.
    let previous_id = fs::read_to_string(data_dir.join(INCARNATION_FILE)).unwrap_or_default();
    let previous_id = BootId::new(previous_id.split(' ').next().unwrap_or_default());
    Ok(choose_boot_id(kernel_boot_id, ContainerIndicators::read(Path::new("/")), previous_id.split_machine_number().0))
}

/// Chooses between the kernel's boot id and a container boot id. Until the kernel reboots, a node keeps the form that
/// `previous_id` has.
fn choose_boot_id(kernel_boot_id: BootId, indicators: Option<ContainerIndicators>, previous_id: &str) -> BootId {
    let had_container_id =
        previous_id.strip_prefix(kernel_boot_id.as_str()).is_some_and(|suffix| suffix.starts_with('.'));

    match indicators {
        Some(indicators) if had_container_id => indicators.container_boot_id(&kernel_boot_id),
        None if had_container_id => BootId::new(previous_id),
        Some(indicators) if previous_id != kernel_boot_id.as_str() && indicators.is_container() => {
            indicators.container_boot_id(&kernel_boot_id)
        }
        Some(_) | None => kernel_boot_id,
    }
}

impl ContainerIndicators {
    /// Reads the container indicators from the file system below `root`. None if one of them cannot be read.
    fn read(root_dir: &Path) -> Option<Self> {
        let pid_namespace = fs::read_link(root_dir.join("proc/self/ns/pid")).ok()?;
        let pid_namespace = pid_namespace.to_str()?.strip_prefix("pid:[")?.strip_suffix(']')?.parse().ok()?;
        let stat = fs::read_to_string(root_dir.join("proc/1/stat")).ok()?;
        // The second field is the name of the process, which may contain any character. The start time is the twentieth
        // field after it.
        let init_process_start_ticks = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
        let interfaces = fs::read_dir(root_dir.join("sys/class/net")).ok()?;
        let has_physical_nic = interfaces.flatten().any(|interface| interface.path().join("device").exists());
        Some(Self {
            pid_namespace,
            init_process_start_ticks,
            has_container_marker_file: CONTAINER_MARKER_FILES
                .iter()
                .any(|marker_file| root_dir.join(marker_file).exists()),
            has_physical_nic,
        })
    }

    fn is_container(&self) -> bool {
        self.pid_namespace != INITIAL_PID_NAMESPACE && self.has_container_marker_file && !self.has_physical_nic
    }

    /// The kernel's id with a suffix that differs for every start of the container.
    fn container_boot_id(&self, kernel_boot_id: &BootId) -> BootId {
        BootId::new(format!("{kernel_boot_id}.{:x}.{:x}", self.init_process_start_ticks, self.pid_namespace))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KERNEL_ID: &str = "6f2c8f0e-5f0a-4c55-9d0c-2f1f0e0c7b11";

    fn container_indicators() -> ContainerIndicators {
        ContainerIndicators {
            pid_namespace: 4_026_532_567,
            init_process_start_ticks: 8_812_345,
            has_container_marker_file: true,
            has_physical_nic: false,
        }
    }

    fn chosen_boot_id(indicators: ContainerIndicators, previous_id: &str) -> String {
        choose_boot_id(BootId::new(KERNEL_ID), Some(indicators), previous_id).to_string()
    }

    #[test]
    fn every_container_and_every_start_of_it_has_its_own_boot_id() {
        let first_id = chosen_boot_id(container_indicators(), "");
        let restarted_id = chosen_boot_id(
            ContainerIndicators { init_process_start_ticks: 9_000_000, ..container_indicators() },
            &first_id,
        );
        let other_id =
            chosen_boot_id(ContainerIndicators { pid_namespace: 4_026_532_600, ..container_indicators() }, "");
        assert!(first_id != restarted_id && first_id != other_id && restarted_id != other_id);
        assert_eq!(
            chosen_boot_id(container_indicators(), &first_id),
            first_id,
            "a daemon that is restarted is in the same boot"
        );
        let largest_indicators = ContainerIndicators {
            init_process_start_ticks: u64::from(u32::MAX) * 8,
            pid_namespace: u64::from(u32::MAX),
            ..container_indicators()
        };
        assert!(chosen_boot_id(largest_indicators, "").len() <= 64, "no id may be longer");
    }

    #[test]
    fn a_machine_with_its_own_kernel_uses_the_kernel_boot_id() {
        let non_containers = [
            ContainerIndicators { pid_namespace: INITIAL_PID_NAMESPACE, ..container_indicators() },
            ContainerIndicators { has_container_marker_file: false, ..container_indicators() },
            ContainerIndicators { has_physical_nic: true, ..container_indicators() },
        ];
        assert!(non_containers.into_iter().all(|indicators| chosen_boot_id(indicators, "") == KERNEL_ID));
        assert_eq!(choose_boot_id(BootId::new(KERNEL_ID), None, "").as_str(), KERNEL_ID);
    }

    #[test]
    fn a_node_keeps_the_kernel_boot_id_until_its_host_reboots() {
        assert_eq!(chosen_boot_id(container_indicators(), KERNEL_ID), KERNEL_ID, "an upgrade is no reboot");
        assert_ne!(chosen_boot_id(container_indicators(), "c7a1e7f2-0000-4000-8000-000000000000"), KERNEL_ID);
    }

    #[test]
    fn a_changed_container_indicator_does_not_change_the_boot_id() {
        let first_id = chosen_boot_id(container_indicators(), "");
        assert_eq!(
            chosen_boot_id(ContainerIndicators { has_physical_nic: true, ..container_indicators() }, &first_id),
            first_id
        );
        assert_eq!(
            chosen_boot_id(
                ContainerIndicators { has_container_marker_file: false, ..container_indicators() },
                &first_id
            ),
            first_id
        );
        assert_eq!(choose_boot_id(BootId::new(KERNEL_ID), None, &first_id).as_str(), first_id);
    }

    #[test]
    fn the_indicators_are_read_from_the_files_of_the_kernel() {
        let root_dir = tempfile::tempdir().unwrap();
        let write_file = |name: &str, text: &str| {
            fs::create_dir_all(root_dir.path().join(name).parent().unwrap()).unwrap();
            fs::write(root_dir.path().join(name), text).unwrap();
        };
        assert_eq!(ContainerIndicators::read(root_dir.path()), None);
        let stat = "1 (odd ) name) S 0 0 0 0 -1 4194560 1 2 0 3 4 5 6 7 20 0 1 0 8812345 6667 45 18446744073709551615";
        write_file("proc/1/stat", stat);
        fs::create_dir_all(root_dir.path().join("proc/self/ns")).unwrap();
        std::os::unix::fs::symlink("pid:[4026532567]", root_dir.path().join("proc/self/ns/pid")).unwrap();
        write_file(".dockerenv", "");
        fs::create_dir_all(root_dir.path().join("sys/class/net/eth0")).unwrap();
        assert_eq!(ContainerIndicators::read(root_dir.path()), Some(container_indicators()));
        fs::create_dir_all(root_dir.path().join("sys/class/net/eth1/device")).unwrap();
        assert!(ContainerIndicators::read(root_dir.path()).unwrap().has_physical_nic);
    }
}
