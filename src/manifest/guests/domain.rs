//! Generates the libvirt domain XML of a guest from its VirtualMachine document.
//!
//! Invariant: a document that a released version accepted gives the same bytes with [`HardwareVersion::V1`].

use super::GuestDocument;
use crate::schema::guest::{DiskFormat, Driver, Firmware, Hardware};
use hafen_model::Digest;
use hafen_model::spec::guest::{CD_DRIVE_NAMES, CdDrives, DiskLocation, HardwareVersion, cloud_init_seed_path};
use quick_xml::escape::escape;

/// The maximum number of disks of a guest: their drives get the letters `a` to `t`, and CD-ROMs get the rest.
pub(super) const MAX_DISKS: usize = 20;

/// This model has all features of the level x86-64-v2, and AES.
const BASELINE_CPU_MODEL: &str = "Westmere";
/// The features that each further level of the x86-64 psABI adds, by libvirt's names.
const CPU_LEVEL_3_FEATURES: [&str; 9] = ["abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"];
const CPU_LEVEL_4_FEATURES: [&str; 5] = ["avx512bw", "avx512cd", "avx512dq", "avx512f", "avx512vl"];

/// The Hyper-V features that every KVM host offers, so that they prevent no migration.
const HYPERV_FEATURES: &str = "<hyperv><relaxed state='on'/><vapic state='on'/><spinlocks state='on' retries='8191'/>\
                               <vpindex state='on'/><runtime state='on'/><synic state='on'/><stimer state='on'/></hyperv>";

pub(super) fn domain_xml(guest: &GuestDocument<'_>) -> String {
    domain_xml_with(guest, cd_drive_elements(guest))
}

/// None if the guest's media cannot be changed while it runs.
pub(super) fn cd_drives(guest: &GuestDocument<'_>) -> Option<CdDrives> {
    if guest.hardware_version.is_first() || guest.raw.domain.is_some() {
        return None;
    }
    let seed_in_cd_drive = Vec::from_iter(has_seed_in_cd_drive(guest).then(|| cloud_init_seed_path(guest.name)));
    let other_hardware = Digest::of(domain_xml_with(guest, seed_in_cd_drive).as_bytes());
    Some(CdDrives { count: cd_drive_count(guest), other_hardware })
}

fn domain_xml_with(guest: &GuestDocument<'_>, cd_drives: Vec<String>) -> String {
    let raw = guest.raw;
    let is_kvm = raw.driver != Some(Driver::Emulated);
    let mut lines = vec![
        format!("<domain type='{}'>", if is_kvm { "kvm" } else { "qemu" }),
        format!("  <name>{}</name>", escape(guest.name)),
        format!("  <uuid>{}</uuid>", escape(guest.uuid())),
        format!("  <memory unit='MiB'>{}</memory>", raw.memory.0.0),
        format!("  <vcpu>{}</vcpu>", guest.cpu_count()),
    ];
    lines.extend(os_lines(guest));
    let has_hyperv = guest.is_windows() && is_kvm;
    lines.push(format!("  <features><acpi/><apic/>{}</features>", if has_hyperv { HYPERV_FEATURES } else { "" }));
    lines.push(format!("  {}", cpu_element(guest)));
    if guest.is_windows() {
        let hyperv_timer = if has_hyperv { "<timer name='hypervclock' present='yes'/>" } else { "" };
        lines.push(format!(
            "  <clock offset='localtime'><timer name='rtc' tickpolicy='catchup'/><timer name='hpet' present='no'/>\
             {hyperv_timer}</clock>"
        ));
    }
    lines.extend([
        "  <on_poweroff>destroy</on_poweroff><on_reboot>restart</on_reboot><on_crash>destroy</on_crash>".into(),
        "  <pm><suspend-to-mem enabled='no'/><suspend-to-disk enabled='no'/></pm>".into(),
        "  <devices>".into(),
    ]);
    for device in [disk_elements(guest), cd_drives, non_drive_device_elements(guest)].concat() {
        lines.push(format!("    {device}"));
    }
    lines.extend(["  </devices>".into(), "</domain>\n".into()]);
    lines.join("\n")
}

fn os_lines(guest: &GuestDocument<'_>) -> Vec<String> {
    let is_uefi = guest.raw.firmware == Some(Firmware::Uefi);
    let machine = guest.hosts().and_then(|hosts| hosts.machine.as_ref()).map_or("q35", |machine| &machine.0);
    let mut lines = vec![
        format!("  <os{}>", if is_uefi { " firmware='efi'" } else { "" }),
        format!("    <type arch='x86_64' machine='{}'>hvm</type>", escape(machine)),
    ];
    if is_uefi && let Some(has_secure_boot) = guest.raw.secure_boot {
        let enabled = if has_secure_boot { "yes" } else { "no" };
        lines.push(format!(
            "    <firmware><feature enabled='{enabled}' name='enrolled-keys'/>\
             <feature enabled='{enabled}' name='secure-boot'/></firmware>"
        ));
    }
    if is_uefi && let Some(dir) = guest.first_disk_folder() {
        lines.push(format!("    <nvram>{}</nvram>", escape(format!("{dir}/{}.nvram", guest.name))));
    }
    lines.push("  </os>".into());
    lines
}

fn cpu_element(guest: &GuestDocument<'_>) -> String {
    let is_version_2 = guest.hardware_version == HardwareVersion::V2;
    // Without a topology each CPU is a socket, and Windows uses only two of them.
    let topology = if is_version_2 || guest.is_windows() {
        format!("<topology sockets='1' cores='{}' threads='1'/>", guest.cpu_count())
    } else {
        String::new()
    };
    let default_cpu =
        if is_version_2 && guest.raw.driver != Some(Driver::Emulated) { "host-model" } else { BASELINE_CPU_MODEL };
    let (model, features) = match guest.raw.cpu.as_ref().map_or(default_cpu, |cpu| &cpu.0) {
        mode @ ("host-model" | "host-passthrough") => return format!("<cpu mode='{mode}'>{topology}</cpu>"),
        "x86-64-v2" => (BASELINE_CPU_MODEL, Vec::new()),
        "x86-64-v3" => (BASELINE_CPU_MODEL, CPU_LEVEL_3_FEATURES.to_vec()),
        "x86-64-v4" => (BASELINE_CPU_MODEL, [&CPU_LEVEL_3_FEATURES[..], &CPU_LEVEL_4_FEATURES].concat()),
        model => (model, Vec::new()),
    };
    let features: String = features.iter().map(|name| format!("<feature policy='require' name='{name}'/>")).collect();
    format!(
        "<cpu mode='custom' match='exact'><model fallback='forbid'>{}</model>{topology}{features}</cpu>",
        escape(model)
    )
}

/// How many of the disks the firmware tries before the CD-ROM. `root` is always the first disk.
fn boot_disk_count(guest: &GuestDocument<'_>) -> usize {
    let disks = guest.disks();
    if disks.iter().any(|(name, ..)| *name == "root") {
        return 1;
    }
    if guest.hardware_version.is_first() { 0 } else { disks.len() }
}

fn boot_order(order: usize) -> String {
    format!("<boot order='{order}'/>")
}

fn disk_elements(guest: &GuestDocument<'_>) -> Vec<String> {
    let boot_disk_count = boot_disk_count(guest);
    let (device_prefix, bus) =
        if guest.raw.hardware == Some(Hardware::Standard) { ("sd", "sata") } else { ("vd", "virtio") };
    let mut drives = Vec::new();
    for ((name, id, disk), drive_letter) in guest.disks().into_iter().zip('a'..) {
        let path = escape(disk.location.source_path(&id)).into_owned();
        let (kind, source) = match disk.location {
            DiskLocation::Rbd(_) => ("network", rbd_source_element(guest, &path)),
            _ if path.starts_with("/dev/") => ("block", format!("<source dev='{path}'/>")),
            _ => ("file", format!("<source file='{path}'/>")),
        };
        // Always declare the disk format. Otherwise a guest could write a qcow2 header that names a host file as its
        // backing file, and so read that file.
        let format = guest.declared_format(name).unwrap_or(DiskFormat::Raw).driver_type();
        let boot_element = if drives.len() < boot_disk_count { boot_order(drives.len() + 1) } else { String::new() };
        drives.push(format!(
            "<disk type='{kind}' device='disk'><driver name='qemu' type='{format}' cache='none' error_policy='report'/>\
             {source}<target dev='{device_prefix}{drive_letter}' bus='{bus}'/><serial>{}</serial>{boot_element}</disk>",
            escape(name),
        ));
    }
    if guest.has_seed() && !has_seed_in_cd_drive(guest) {
        drives.push(format!(
            "<disk type='file' device='disk'><driver name='qemu' type='raw'/><source file='{}'/>\
             <target dev='vdz' bus='virtio'/><readonly/></disk>",
            escape(cloud_init_seed_path(guest.name)),
        ));
    }
    drives
}

fn rbd_source_element(guest: &GuestDocument<'_>, escaped_name: &str) -> String {
    let auth = match guest.hosts().and_then(|hosts| hosts.ceph_user.as_ref()) {
        Some(user) => {
            let user = escape(&user.0);
            format!("<auth username='{user}'><secret type='ceph' usage='client.{user} secret'/></auth>")
        }
        None => String::new(),
    };
    format!("<source protocol='rbd' name='{escaped_name}'><config file='/etc/ceph/ceph.conf'/>{auth}</source>")
}

/// Debian 12's cloud kernel has no driver for SATA, so the seed is a virtio disk for guests that can read one.
fn has_seed_in_cd_drive(guest: &GuestDocument<'_>) -> bool {
    let lacks_virtio = guest.raw.hardware == Some(Hardware::Standard) || guest.is_windows();
    let predates_virtio_seed = guest.hardware_version.is_first() && !guest.has_generated_seed_files();
    guest.has_seed() && (lacks_virtio || predates_virtio_seed)
}

/// The number of drives for `cdrom`. Drives cannot be added to a running guest, so some may be empty.
fn cd_drive_count(guest: &GuestDocument<'_>) -> usize {
    let minimum = if guest.is_windows() { 2 } else { usize::from(!guest.hardware_version.is_first()) };
    guest.cdroms().len().max(minimum)
}

fn cd_drive_elements(guest: &GuestDocument<'_>) -> Vec<String> {
    let mut paths: Vec<Option<String>> = guest.cdroms().iter().map(|image| Some(image.path())).collect();
    paths.resize(cd_drive_count(guest), None);
    if has_seed_in_cd_drive(guest) {
        paths.push(Some(cloud_init_seed_path(guest.name)));
    }
    let mut drives = Vec::new();
    for (path, drive_name) in paths.into_iter().zip(CD_DRIVE_NAMES) {
        drives.push(format!(
            "<disk type='file' device='cdrom'><driver name='qemu' type='raw'/>{}\
             <target dev='{drive_name}' bus='sata'/><readonly/>{}</disk>",
            path.map(|path| format!("<source file='{}'/>", escape(path))).unwrap_or_default(),
            if drives.is_empty() { boot_order(boot_disk_count(guest).max(1) + 1) } else { String::new() },
        ));
    }
    drives
}

fn non_drive_device_elements(guest: &GuestDocument<'_>) -> Vec<String> {
    let card_model = if guest.raw.hardware == Some(Hardware::Standard) { "e1000e" } else { "virtio" };
    let interface_elements = guest.networks().map(|(card, mac)| {
        let vlan_element = card.vlan.map(|id| format!("<vlan><tag id='{id}'/></vlan>")).unwrap_or_default();
        format!(
            "<interface type='bridge'><source bridge='{}'/><mac address='{}'/>{vlan_element}<model type='{card_model}'/></interface>",
            escape(&card.bridge.0),
            escape(mac),
        )
    });
    let tpm_element = "<tpm model='tpm-crb'><backend type='emulator' version='2.0' persistent_state='yes'/></tpm>";
    let standard_devices = [
        "<serial type='pty'/>",
        // Let VNC listen on a Unix socket, because a TCP port would be open to the network without a password.
        "<graphics type='vnc'><listen type='socket'/></graphics>",
        "<video><model type='vga'/></video>",
        "<input type='tablet' bus='usb'/>",
        "<channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>",
        "<rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>",
        "<panic model='isa'/>",
        "<memballoon model='none'/>",
    ];
    let mut devices: Vec<String> = interface_elements.collect();
    devices.extend(standard_devices.map(str::to_owned));
    if guest.raw.tpm == Some(true) {
        devices.push(tpm_element.to_owned());
    }
    devices
}
