//! Checks that this host can run and take over the guests of a spec, before it has to. It changes nothing.

mod needs;

pub use needs::HostNeeds;

use super::backup::is_directory;
use super::images::check_image_source;
use super::libvirt::{VIRSH, remote_uri};
use super::{
    HostError, HostResult, free_space, run_for_json_output, run_for_stdout, run_lvm_report, run_read_only_command,
};
use hafen_model::spec::guest::{DiskImage, SizeMib};
use hafen_model::{Digest, NodeId, Spec};
use hafen_state::{HostFacts, HostFault, HostReport};
use roxmltree::{Document, Node};
use std::path::Path;

/// A CD-ROM that this host could not fetch in its last attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedFetch {
    pub image: DiskImage,
    pub error: String,
}

/// `online_nodes` are those to which the connection is tested.
pub fn check_host(
    spec: &Spec,
    needs: &HostNeeds,
    online_nodes: &[NodeId],
    failed_fetches: &[FailedFetch],
) -> HostReport {
    let mut report = HostReport::default();
    if !needs.has_guests {
        return report;
    }
    let mut qemu_user = None;
    match check_libvirt(needs, &mut report.faults) {
        Ok((facts, user)) => {
            qemu_user = user;
            report.facts = Some(facts);
            for peer in online_nodes.iter().filter(|node| needs.peers.contains(*node)) {
                report.faults.extend(check_peer(spec, peer));
            }
        }
        Err(HostError::NotInstalled { program }) => report.faults.push(HostFault::ProgramMissing { program }),
        Err(error) => report.faults.push(HostFault::LibvirtUnavailable { error: error.to_string() }),
    }
    for program in &needs.programs {
        if !super::is_installed(program) {
            report.faults.push(HostFault::ProgramMissing { program: (*program).to_owned() });
        }
    }
    for bridge in needs.bridges.iter().filter(|bridge| nix::net::if_::if_nametoindex(bridge.as_str()).is_err()) {
        report.faults.push(HostFault::NoBridge { bridge: bridge.clone() });
    }
    for bridge in &needs.vlan_bridges {
        let link = run_for_json_output(&["ip", "-json", "-details", "link", "show", "dev", bridge]);
        if link.is_ok_and(|link| ignores_vlans(&link)) {
            report.faults.push(HostFault::BridgeIgnoresVlans { bridge: bridge.clone() });
        }
    }
    if needs.kvm
        && let Ok(cpuinfo) = std::fs::read_to_string("/proc/cpuinfo")
    {
        report.faults.extend(missing_cpu_features(needs, &cpuinfo));
    }
    check_storage(needs, failed_fetches, qemu_user, &mut report);
    report
}

/// Reads the output of `ip link`. libvirt gives a port its VLAN also on a Linux bridge that does not filter by VLAN,
/// which leaves the guest in the untagged network.
fn ignores_vlans(link: &serde_json::Value) -> bool {
    let details = &link[0]["linkinfo"];
    details["info_kind"] == "bridge" && details["info_data"]["vlan_filtering"] != 1
}

fn missing_cpu_features(needs: &HostNeeds, cpuinfo: &str) -> Vec<HostFault> {
    let mut faults = Vec::new();
    for feature in &needs.cpu_features {
        if !cpuinfo.split_whitespace().any(|word| word == feature) {
            faults.push(HostFault::MissingCpuFeature { feature: feature.clone() });
        }
    }
    faults
}

fn virsh(args: &[&str]) -> HostResult<String> {
    run_for_stdout(&[&VIRSH[..], args].concat())
}

fn succeeds(args: &[&str]) -> bool {
    run_read_only_command(args).is_ok()
}

fn elements<'a, 'input>(parent: Node<'a, 'input>, name: &'a str) -> impl Iterator<Item = Node<'a, 'input>> {
    parent.descendants().filter(move |node| node.has_tag_name(name))
}

/// The numeric user and group as which QEMU runs.
#[derive(Clone, Copy)]
struct QemuUser {
    uid: u32,
    gid: u32,
}

fn check_libvirt(needs: &HostNeeds, faults: &mut Vec<HostFault>) -> HostResult<(HostFacts, Option<QemuUser>)> {
    let xml = virsh(&["capabilities"])?;
    let capabilities = Document::parse(&xml).map_err(HostError::InvalidDomainXml)?;
    let root = capabilities.root_element();
    let Some(x86) = elements(root, "arch").find(|arch| arch.attribute("name") == Some("x86_64")) else {
        return Err(HostError::NotInstalled { program: "qemu-system-x86_64".into() });
    };
    let has_kvm = elements(x86, "domain").any(|domain| domain.attribute("type") == Some("kvm"));
    if needs.kvm && !has_kvm {
        faults.push(HostFault::NoKvm);
    }
    let machine_types: Vec<&str> = elements(x86, "machine").filter_map(|machine| machine.text()).collect();
    for machine in needs.machine_types.iter().filter(|machine| !machine_types.contains(&machine.as_str())) {
        faults.push(HostFault::UnsupportedMachineType { machine: machine.clone() });
    }
    for user in &needs.ceph_users {
        let secrets = virsh(&["secret-list"])?;
        if !user.as_ref().is_some_and(|user| secrets.contains(&format!("client.{user} secret"))) {
            faults.push(HostFault::NoCephSecret { user: user.clone() });
        }
    }
    let cpu = check_cpu_and_firmware(needs, if needs.kvm && has_kvm { "kvm" } else { "qemu" }, faults)?;
    let qemu_user = elements(root, "baselabel").find_map(|label| parse_qemu_user(label.text()?));
    let uuid = elements(root, "uuid").find_map(|uuid| uuid.text()).unwrap_or_default().to_owned();
    let mut facts = HostFacts { uuid, qemu_uid: None, machine_types: None, cpu: None };
    // The other facts are compared between hosts, which matters only if a guest may migrate.
    if needs.peers.is_empty() {
        return Ok((facts, qemu_user));
    }
    if !needs.directories.is_empty() {
        facts.qemu_uid = qemu_user.map(|user| user.uid);
    }
    if needs.newest_machine_type {
        facts.machine_types = Some(sorted_q35_types(&machine_types));
    }
    if needs.host_cpu {
        facts.cpu = cpu;
    }
    Ok((facts, qemu_user))
}

/// Reads a label such as `+64055:+64055`.
fn parse_qemu_user(label: &str) -> Option<QemuUser> {
    let (uid, gid) = label.split_once(':')?;
    Some(QemuUser { uid: uid.parse().ok()?, gid: gid.parse().ok()? })
}

/// The versions of the machine type q35, the oldest first.
fn sorted_q35_types(machine_types: &[&str]) -> Vec<String> {
    let mut versions: Vec<String> =
        machine_types.iter().filter(|name| name.starts_with("pc-q35-")).map(|name| (*name).to_owned()).collect();
    versions.sort_by_cached_key(|name| {
        name.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect::<Vec<u32>>()
    });
    versions.dedup();
    versions
}

/// Returns the digest of the CPU that `host-model` gives.
fn check_cpu_and_firmware(
    needs: &HostNeeds,
    domain_type: &str,
    faults: &mut Vec<HostFault>,
) -> HostResult<Option<Digest>> {
    let xml = virsh(&["domcapabilities", "--arch", "x86_64", "--machine", "q35", "--virttype", domain_type])?;
    let capabilities = Document::parse(&xml).map_err(HostError::InvalidDomainXml)?;
    let root = capabilities.root_element();
    if needs.uefi && !elements(root, "value").any(|value| value.text() == Some("efi")) {
        faults.push(HostFault::NoUefiFirmware);
    }
    for model in &needs.cpu_models {
        let usability =
            elements(root, "model").filter(|node| node.text() == Some(model)).find_map(|node| node.attribute("usable"));
        if usability.is_none_or(|usability| usability == "no") {
            faults.push(HostFault::UnsupportedCpuModel { model: model.clone() });
        }
    }
    let host_model = elements(root, "mode").find(|mode| mode.attribute("name") == Some("host-model"));
    Ok(host_model.map(|mode| Digest::of(xml[mode.range()].as_bytes())))
}

/// Connects as a migration would. ssh must not ask for a password, or whether it may trust the host.
fn check_peer(spec: &Spec, peer: &NodeId) -> Option<HostFault> {
    let uri = remote_uri(spec.guests.network.connect, spec.host_address(peer)?);
    let error = run_read_only_command(&["virsh", "--quiet", "--connect", &format!("{uri}?no_tty=1"), "uri"]).err()?;
    Some(HostFault::PeerUnreachable { node: peer.clone(), uri, error: error.to_string() })
}

fn check_storage(
    needs: &HostNeeds,
    failed_fetches: &[FailedFetch],
    qemu_user: Option<QemuUser>,
    report: &mut HostReport,
) {
    for directory in &needs.directories {
        report.faults.extend(check_directory(directory, qemu_user));
        report.free_space.extend(free_space::of_directory(directory).map(|size| (directory.clone(), size)));
    }
    for path in needs.devices.iter().filter(|path| !succeeds(&["test", "-e", path])) {
        report.faults.push(HostFault::PathMissing { path: path.clone() });
    }
    for (guest, image) in &needs.cdroms {
        if let Some(error) = cdrom_error(image, failed_fetches) {
            report.faults.push(HostFault::CdromUnavailable { guest: guest.clone(), error });
        }
    }
    for group in &needs.volume_groups {
        match free_space_of_volume_group(group) {
            Some(size) => report.free_space.extend([(group.clone(), size)]),
            None => report.faults.push(HostFault::NoVolumeGroup { group: group.clone() }),
        }
    }
    for pool in &needs.pools {
        if let Err(error) = super::rbd::list_images(pool) {
            report.faults.push(HostFault::PoolUnreachable { pool: pool.clone(), error: error.to_string() });
        }
    }
    if needs.drbd && crate::selinux::confines_drbd() {
        report.faults.push(HostFault::SelinuxConfinesDrbd);
    }
}

/// Why this host has no copy of a CD-ROM, and probably cannot get one. Only a fetch finds a wrong checksum.
fn cdrom_error(image: &DiskImage, failed_fetches: &[FailedFetch]) -> Option<String> {
    if Path::new(&image.path()).exists() {
        return None;
    }
    match check_image_source(image) {
        Err(error) => Some(error.to_string()),
        Ok(()) => failed_fetches.iter().find(|fetch| fetch.image == *image).map(|fetch| fetch.error.clone()),
    }
}

fn check_directory(directory: &str, qemu_user: Option<QemuUser>) -> Option<HostFault> {
    let directory = directory.to_owned();
    if !is_directory(&directory).unwrap_or(false) {
        return Some(HostFault::PathMissing { path: directory });
    }
    if !succeeds(&["test", "-w", &directory]) {
        return Some(HostFault::NotWritableByRoot { directory });
    }
    let QemuUser { uid, gid } = qemu_user?;
    let (uid, gid) = (uid.to_string(), gid.to_string());
    let may_enter = succeeds(&["setpriv", "--reuid", &uid, "--regid", &gid, "--init-groups", "test", "-x", &directory]);
    (!may_enter).then_some(HostFault::ClosedToQemu { directory })
}

fn free_space_of_volume_group(group: &str) -> Option<SizeMib> {
    let output = run_lvm_report("vgs", &["--options", "vg_free", group]).ok()?;
    let bytes: u64 = output["report"][0]["vg"][0]["vg_free"].as_str()?.parse().ok()?;
    Some(SizeMib(bytes >> 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cpu_feature_must_be_a_whole_word_of_the_flags() {
        let needs =
            HostNeeds { cpu_features: ["avx", "avx512f", "fma"].map(String::from).into(), ..HostNeeds::default() };
        let faults = missing_cpu_features(&needs, "model name\t: Some CPU\nflags\t\t: avx avx512fp16 fma\n");
        assert_eq!(faults, [HostFault::MissingCpuFeature { feature: "avx512f".into() }]);
    }

    #[test]
    fn only_a_linux_bridge_without_filtering_ignores_vlans() {
        for (details, is_ignoring) in [
            (r#"{ "info_kind": "bridge", "info_data": { "vlan_filtering": 1 } }"#, false),
            (r#"{ "info_kind": "bridge", "info_data": { "vlan_filtering": 0 } }"#, true),
            (r#"{ "info_kind": "bridge", "info_data": {} }"#, true),
            (r#"{ "info_kind": "openvswitch" }"#, false),
        ] {
            let link = serde_json::from_str(&format!(r#"[{{ "linkinfo": {details} }}]"#)).unwrap();
            assert_eq!(ignores_vlans(&link), is_ignoring, "{details}");
        }
    }

    #[test]
    fn machine_types_are_sorted_by_their_version() {
        let types = ["pc-q35-10.0", "q35", "pc-i440fx-7.2", "pc-q35-2.12", "pc-q35-7.2", "pc-q35-2.4"];
        assert_eq!(sorted_q35_types(&types), ["pc-q35-2.4", "pc-q35-2.12", "pc-q35-7.2", "pc-q35-10.0"]);
    }
}
