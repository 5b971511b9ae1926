//! Generates the libvirt domain XML of a guest from its VirtualMachine document.

use super::GuestDocument;
use crate::schema::guest::{Driver, Firmware, Hardware};
use hafen_model::spec::guest::{DiskLocation, cloud_init_seed_path};
use quick_xml::escape::escape;

/// The maximum number of disks of a guest: their drives get the letters `a` to `t`, and CD-ROMs get the rest.
pub(super) const MAX_DISKS: usize = 20;

pub(super) fn domain_xml(guest: &GuestDocument<'_>) -> String {
    let raw = guest.raw;
    let domain_type = if raw.driver == Some(Driver::Emulated) { "qemu" } else { "kvm" };
    let is_uefi = raw.firmware == Some(Firmware::Uefi);
    let mut lines = vec![
        format!("<domain type='{domain_type}'>"),
        format!("  <name>{}</name>", escape(guest.name)),
        format!("  <uuid>{}</uuid>", escape(guest.uuid())),
        format!("  <memory unit='MiB'>{}</memory>", raw.memory.0.0),
        format!("  <vcpu>{}</vcpu>", guest.cpu_count()),
        format!("  <os{}>", if is_uefi { " firmware='efi'" } else { "" }),
        "    <type arch='x86_64' machine='q35'>hvm</type>".into(),
    ];
    if is_uefi && let Some(dir) = guest.first_disk_folder() {
        lines.push(format!("    <nvram>{}</nvram>", escape(format!("{dir}/{}.nvram", guest.name))));
    }
    let cpu_model = raw.cpu.as_ref().map_or("Westmere", |cpu_model| &cpu_model.0);
    lines.extend([
        "  </os>".into(),
        "  <features><acpi/><apic/></features>".into(),
        format!("  <cpu mode='custom' match='exact'><model fallback='forbid'>{}</model></cpu>", escape(cpu_model)),
        "  <on_poweroff>destroy</on_poweroff><on_reboot>restart</on_reboot><on_crash>destroy</on_crash>".into(),
        "  <pm><suspend-to-mem enabled='no'/><suspend-to-disk enabled='no'/></pm>".into(),
        "  <devices>".into(),
    ]);
    lines.extend(
        drive_elements(guest).into_iter().chain(non_drive_device_elements(guest)).map(|device| format!("    {device}")),
    );
    lines.extend(["  </devices>".into(), "</domain>\n".into()]);
    lines.join("\n")
}

fn drive_elements(guest: &GuestDocument<'_>) -> Vec<String> {
    let (device_prefix, bus) =
        if guest.raw.hardware == Some(Hardware::Standard) { ("sd", "sata") } else { ("vd", "virtio") };

    let mut drives = Vec::new();
    for ((name, id, disk), drive_letter) in guest.disks().into_iter().zip('a'..) {
        let path = escape(disk.location.source_path(&id)).into_owned();
        let (kind, source) = match disk.location {
            DiskLocation::Rbd(_) => (
                "network",
                format!("<source protocol='rbd' name='{path}'><config file='/etc/ceph/ceph.conf'/></source>"),
            ),
            _ if path.starts_with("/dev/") => ("block", format!("<source dev='{path}'/>")),
            _ => ("file", format!("<source file='{path}'/>")),
        };
        // Always declare the disk format as raw. Otherwise a guest could write a qcow2 header that names a host file as
        // its backing file, and so read that file.
        drives.push(format!(
            "<disk type='{kind}' device='disk'><driver name='qemu' type='raw' cache='none' error_policy='report'/>\
             {source}<target dev='{device_prefix}{drive_letter}' bus='{bus}'/><serial>{}</serial>{}</disk>",
            escape(name),
            if name == "root" { "<boot order='1'/>" } else { "" },
        ));
    }
    let cloud_init_seed = guest.raw.cloud_init.as_ref().map(|_| cloud_init_seed_path(guest.name));
    let cdrom_paths = guest.cdroms().into_iter().map(|image| image.path()).chain(cloud_init_seed);
    for (path, drive_letter) in cdrom_paths.zip('u'..) {
        drives.push(format!(
            "<disk type='file' device='cdrom'><driver name='qemu' type='raw'/><source file='{}'/>\
             <target dev='sd{drive_letter}' bus='sata'/><readonly/>{}</disk>",
            escape(path),
            if drive_letter == 'u' { "<boot order='2'/>" } else { "" },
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
