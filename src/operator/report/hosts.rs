//! Describes what the hosts of guests have found about themselves, and compares them with each other.

use crate::types::HostView;
use hafen_model::spec::guest::SizeMib;
use hafen_model::spec::guest::backup::{BackupPolicy, free_space_needed};
use hafen_model::text::shell_word;
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_state::{HostFacts, HostFault, HostReport, State};
use std::collections::BTreeMap;

/// Empty if the cluster has no guests, and nobody has asked for a check.
pub fn host_views(state: &State) -> Vec<HostView> {
    let Some(spec) = state.spec() else { return Vec::new() };
    let records = &state.guest_records;
    if spec.guests.all.is_empty() && records.host_check_requested_at == Default::default() {
        return Vec::new();
    }
    let mut views = Vec::new();
    for node in spec.resource_nodes() {
        let mut view = HostView { node: node.to_string(), ..HostView::default() };
        if state.is_online(node)
            && let Some(report) = records.hosts.get(node)
        {
            view.checked = report.requested_at >= records.host_check_requested_at;
            view.findings = report.faults.iter().map(|fault| describe_fault(node, fault)).collect();
            view.findings.extend(report.facts.iter().flat_map(|facts| differences_to_other_hosts(state, node, facts)));
            view.findings.extend(full_backup_directories(spec, node, report));
            view.free_space_mib = report.free_space.iter().map(|(name, size)| (name.clone(), size.0)).collect();
        }
        views.push(view);
    }
    views
}

/// The finding that the host of a running guest lacks one of its CD-ROMs, without which it cannot start again.
pub fn missing_cdrom_finding(state: &State, guest: &ResourceId) -> Option<String> {
    for (key, _) in state.claims_of(guest) {
        let Some(report) = state.guest_records.hosts.get(&key.node) else { continue };
        for fault in &report.faults {
            if matches!(fault, HostFault::CdromUnavailable { guest: name, .. } if name == guest) {
                return Some(describe_fault(&key.node, fault));
            }
        }
    }
    None
}

/// The directories in which a backup would be refused. A disk without a `size` is not counted.
fn full_backup_directories(spec: &Spec, node: &NodeId, report: &HostReport) -> Vec<String> {
    let mut finding_by_directory = BTreeMap::new();
    for (name, guest) in &spec.guests.all {
        let Some(BackupPolicy { directory, .. }) = &guest.backup else { continue };
        let disk_bytes = guest.disks.values().filter_map(|disk| disk.size).map(SizeMib::bytes);
        let needed = free_space_needed(disk_bytes.fold(0, u64::saturating_add));
        if report.free_space.get(directory).is_some_and(|free| *free < needed) {
            let problem = format!("{directory} on {node} lacks the {needed} that a backup of {name} needs");
            finding_by_directory.insert(directory, format!("{problem}. Next: make room there"));
        }
    }
    finding_by_directory.into_values().collect()
}

fn describe_fault(node: &NodeId, fault: &HostFault) -> String {
    let (problem, next_step) = match fault {
        HostFault::LibvirtUnavailable { error } => (
            format!("libvirt does not respond on {node}: {error}"),
            "run `systemctl start libvirtd` there, or `systemctl start virtqemud.socket`".to_owned(),
        ),
        HostFault::NoKvm => (
            format!("{node} has no KVM"),
            "enable virtualization in its firmware, or write `driver: Emulated` to try things out".to_owned(),
        ),
        HostFault::ProgramMissing { program } => (
            format!("{node} lacks the program {program}"),
            format!("install the package {} there", package_of(program)),
        ),
        HostFault::NoUefiFirmware => {
            (format!("{node} has no UEFI firmware"), "install the package ovmf there".to_owned())
        }
        HostFault::UnsupportedCpuModel { model } => (
            format!("{node} does not support the CPU model {model}"),
            "set `cpu` to a model that `virsh domcapabilities` lists as usable there".to_owned(),
        ),
        HostFault::MissingCpuFeature { feature } => (
            format!("the CPU of {node} lacks {feature}"),
            format!("set a lower level in `cpu`, or keep the guest away from {node} with `nodes`"),
        ),
        HostFault::UnsupportedMachineType { machine } => (
            format!("{node} does not support the machine type {machine}"),
            "upgrade its QEMU, or choose a type that `virsh capabilities` lists there".to_owned(),
        ),
        HostFault::NoBridge { bridge } => {
            (format!("{node} has no bridge {bridge}"), "create it in the network configuration of that host".to_owned())
        }
        HostFault::BridgeIgnoresVlans { bridge } => (
            format!("the bridge {bridge} of {node} ignores VLANs, so a guest with `vlan` is in the untagged network"),
            "enable VLAN filtering for it and its uplink, or use a bridge for each VLAN".to_owned(),
        ),
        HostFault::PathMissing { path } => {
            (format!("{node} cannot find {path}"), "create it there, or mount its storage".to_owned())
        }
        HostFault::CdromUnavailable { guest, error } => (
            format!("{node} cannot fetch a CD-ROM of {guest}, and so cannot run that guest: {error}"),
            format!("fix the source of the image and run `hafen vm check`, or remove it from `cdrom` of {guest}"),
        ),
        HostFault::NotWritableByRoot { directory } => (
            format!("root cannot write to {directory} on {node}"),
            "mount it read-write, and export it with `no_root_squash` if it is on NFS".to_owned(),
        ),
        HostFault::ClosedToQemu { directory } => (
            format!("QEMU's user cannot enter {directory} on {node}"),
            format!("run `chmod o+x {}` there, and the same for each directory above it", shell_word(directory)),
        ),
        HostFault::NoVolumeGroup { group } => (
            format!("{node} has no volume group {group}"),
            "install lvm2 there, and create it with `vgcreate`".to_owned(),
        ),
        HostFault::PoolUnreachable { pool, error } => (
            format!("{node} cannot read the Ceph pool {pool}: {error}"),
            "install ceph-common there, and check /etc/ceph".to_owned(),
        ),
        HostFault::NoCephSecret { user: None } => (
            format!("QEMU on {node} has no key for Ceph"),
            "set `hosts.cephUser` in the Cluster, unless Ceph needs no authentication".to_owned(),
        ),
        HostFault::NoCephSecret { user: Some(user) } => (
            format!("libvirt on {node} has no secret with the usage name \"client.{user} secret\""),
            "create it with `virsh secret-define` and `virsh secret-set-value`".to_owned(),
        ),
        HostFault::SelinuxConfinesDrbd => (
            format!("SELinux on {node} keeps DRBD from reaching hafen, so a failover would fail"),
            "run `semanage permissive -a drbd_t` there".to_owned(),
        ),
        HostFault::PeerUnreachable { node: peer, uri, error } => (
            format!("no guest can move live from {node} to {peer}: {error}"),
            format!("run `virsh -c {} uri` as root on {node}, until it works without a question", shell_word(uri)),
        ),
    };
    format!("{problem}. Next: {next_step}")
}

/// The Debian package that has a program.
fn package_of(program: &str) -> &str {
    match program {
        "virsh" | "virt-xml-validate" => "libvirt-clients",
        "xmllint" => "libxml2-utils",
        "qemu-img" => "qemu-utils",
        "qemu-system-x86_64" => "qemu-system-x86",
        "xorrisofs" => "xorriso",
        "swtpm_setup" => "swtpm-tools",
        "drbdadm" => "drbd-utils",
        other => other,
    }
}

/// Each kind of difference is named once, against the first host that differs.
fn differences_to_other_hosts(state: &State, node: &NodeId, facts: &HostFacts) -> Vec<String> {
    let mut all_hosts = Vec::new();
    for (name, report) in state.guest_records.hosts.iter().filter(|(name, _)| state.is_online(name)) {
        all_hosts.extend(report.facts.as_ref().map(|facts| (name, facts)));
    }
    let earlier_hosts = || all_hosts.iter().take_while(|(name, _)| *name != node);
    let mut findings = Vec::new();
    if let Some((other, _)) = earlier_hosts().find(|(_, other)| other.uuid == facts.uuid) {
        findings.push(format!(
            "libvirt refuses to move guests between {other} and {node}, because both have the UUID {}. Next: set \
             `host_uuid` in libvirtd.conf on {node} to what `uuidgen` prints, and restart libvirt",
            facts.uuid
        ));
    }
    if let Some((other, _)) = earlier_hosts().find(|(_, other)| do_differ(&other.cpu, &facts.cpu)) {
        findings.push(format!(
            "{other} and {node} have different CPUs, so a guest with the host's CPU may not move live between them. \
             Next: give such guests a `cpu` that both have, such as `x86-64-v3`"
        ));
    }
    if let Some((other, _)) = earlier_hosts().find(|(_, other)| do_differ(&other.qemu_uid, &facts.qemu_uid)) {
        findings.push(format!(
            "QEMU's user has different ids on {other} and {node}, so a guest that moves live loses access to its disk \
             files. Next: give that user the same id on all hosts"
        ));
    }
    let has_type =
        |facts: &HostFacts, machine: &String| facts.machine_types.as_ref().is_none_or(|types| types.contains(machine));
    let own_types = facts.machine_types.as_deref().unwrap_or_default();
    if let Some(newest_type) = own_types.last()
        && let Some((other, _)) = all_hosts.iter().find(|(_, other)| !has_type(other, newest_type))
    {
        let common_type = own_types.iter().rfind(|machine| all_hosts.iter().all(|(_, other)| has_type(other, machine)));
        let next_step = match common_type {
            Some(machine) => format!("set `hosts: {{ machine: {machine} }}` in the Cluster"),
            None => "install the same QEMU on all hosts".to_owned(),
        };
        findings.push(format!(
            "a guest that starts on {node} gets the machine type {newest_type}, and cannot move live to {other}. \
             Next: {next_step}"
        ));
    }
    findings
}

fn do_differ<T: PartialEq>(a: &Option<T>, b: &Option<T>) -> bool {
    a.is_some() && b.is_some() && a != b
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_model::Digest;
    use hafen_model::spec::guest::{DiskLocation, Guest, GuestDisk};
    use hafen_state::testing::TestCluster;

    #[test]
    fn a_directory_without_room_for_a_backup_is_a_finding() {
        let mut spec = TestCluster::new(&["n1"]).spec;
        let disk = GuestDisk { location: DiskLocation::Folder("/images".into()), size: Some(SizeMib(20)), image: None };
        let backup = Some(BackupPolicy { directory: "/backups".into(), keep: 1, schedule: None });
        let guest = Guest { disks: [("shop-root".into(), disk)].into(), backup, ..Guest::default() };
        spec.guests.all.insert("shop".into(), guest.into());
        let findings_with = |free_mib: u64| {
            let free_space = [("/backups".to_owned(), SizeMib(free_mib))].into();
            full_backup_directories(&spec, &"n1".into(), &HostReport { free_space, ..HostReport::default() }).concat()
        };
        assert_eq!(findings_with(24), "");
        expect!["/backups on n1 lacks the 24MiB that a backup of shop needs. Next: make room there"]
            .assert_eq(&findings_with(23));
    }

    #[test]
    fn hosts_that_differ_are_named_with_what_they_have_in_common() {
        let mut state = crate::testing::state_with_target(&TestCluster::new(&["n1", "n2", "n3"]));
        state.guest_records.host_check_requested_at = hafen_model::LogIndex(1);
        for (node, uuid, qemu_uid, cpu, type_count) in
            [("n1", "a", 107, "Zen2", 2), ("n2", "a", 107, "Zen2", 2), ("n3", "c", 108, "Zen3", 3)]
        {
            let machine_types = ["pc-q35-7.1", "pc-q35-7.2", "pc-q35-10.0"].map(String::from)[..type_count].to_vec();
            let facts = HostFacts {
                uuid: uuid.into(),
                qemu_uid: Some(qemu_uid),
                machine_types: Some(machine_types),
                cpu: Some(Digest::of(cpu.as_bytes())),
            };
            state.guest_records.hosts.insert(node.into(), HostReport { facts: Some(facts), ..HostReport::default() });
        }
        let findings: Vec<String> = host_views(&state).into_iter().flat_map(|host| host.findings).collect();
        expect![[r#"
            libvirt refuses to move guests between n1 and n2, because both have the UUID a. Next: set `host_uuid` in libvirtd.conf on n2 to what `uuidgen` prints, and restart libvirt
            n1 and n3 have different CPUs, so a guest with the host's CPU may not move live between them. Next: give such guests a `cpu` that both have, such as `x86-64-v3`
            QEMU's user has different ids on n1 and n3, so a guest that moves live loses access to its disk files. Next: give that user the same id on all hosts
            a guest that starts on n3 gets the machine type pc-q35-10.0, and cannot move live to n1. Next: set `hosts: { machine: pc-q35-7.2 }` in the Cluster"#]].assert_eq(&findings.join("\n"));
    }
}
