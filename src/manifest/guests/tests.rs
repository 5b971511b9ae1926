//! Tests the expansion of VirtualMachine documents, and that libvirt's schema accepts the generated domain XML.

use crate::{FirstVersionGuests, LoadedManifests, SourceFile, SourceTree, load, load_for_cluster, render_manifests};
use expect_test::expect;
use hafen_model::spec::guest::{domain_path, network_config_path, user_data_path, vendor_data_path};
use hafen_model::{AgentCatalogue, OpName, QuorumLoss, Spec};
use std::time::Duration;

fn guest_manifest((name, spec): &(&str, &str)) -> String {
    format!("---\napiVersion: hafen/v1alpha1\nkind: VirtualMachine\nmetadata: {{ name: {name} }}\nspec: {{ {spec} }}\n")
}

fn manifest_files(guests: &[(&str, &str)]) -> Vec<SourceFile> {
    let texts = [
        ("cluster.yaml", include_str!("../../../manifests/machines/cluster.yaml").to_owned()),
        ("guests.yaml", guests.iter().map(guest_manifest).collect()),
        ("init.j2", "#cloud-config\n".to_owned()),
        ("own-jinja.j2", "## template: jinja\n#cloud-config\nhostname: {{ v1.local_hostname }}\n".to_owned()),
        ("password.j2", "#cloud-config\npassword: x\n".to_owned()),
        ("pool.xml.j2", "<domain><disk><source pool='default' volume='root'/></disk></domain>".to_owned()),
        ("unclosed.xml", "<domain><name>shop</domain>".to_owned()),
        ("unclosed.xml.j2", "{% if true %}<domain>{% else %}<domain>{% endif %}</domain>".to_owned()),
        ("shop.xml.j2", CUSTOM_DOMAIN.to_owned()),
    ];
    texts.map(|(path, text)| SourceFile { path: path.into(), bytes: text.into_bytes() }).into()
}

#[track_caller]
fn load_spec(files: &[SourceFile]) -> Spec {
    let LoadedManifests { spec, diagnostics, .. } = load(files, &AgentCatalogue::default());
    spec.unwrap_or_else(|| panic!("{diagnostics:#?}"))
}

/// The template of one of the files of the guest `shop`.
#[track_caller]
fn template<'a>(spec: &'a Spec, path: &str) -> &'a str {
    let (_, source) = spec.files.of_resource(&"shop".into()).unwrap().files().find(|(file, _)| *file == path).unwrap();
    &spec.files.templates[&source.template]
}

const SSH_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";
const CUSTOM_DOMAIN: &str = "<domain type='kvm'>
  <uuid>11111111-2222-3333-4444-555555555555</uuid>
  <memory>16777216</memory>
  <devices>
    <disk><driver type='raw'/><source file='/srv/root.qcow2'/></disk>
    <disk><source file='/srv/forgotten.raw'/></disk>
    <disk device='cdrom'><source file='/srv/install.iso'/></disk>
    <hostdev type='pci'/>
    <tpm><backend type='emulator'/></tpm>
  </devices>
</domain>";
const DRBD_GUEST_SPEC: &str = "memory: 2GiB, disks: { root: { image: debian-12, volume: vg0, nodes: [n2, n1] } }";

#[test]
fn one_document_is_a_resource_with_its_memory_and_its_nodes() {
    let shop_spec = format!(
        "{DRBD_GUEST_SPEC}, shutdownTimeout: 5m, operations: {{ stop: {{ onFail: Block }} }}, utilization: {{ gpu: 0 }}"
    );
    let local_disk_spec = "memory: 1GiB, quorumLoss: Stop, disks: { root: { size: 1GiB, volume: vg0, nodes: [n1] } }";
    let spec = load_spec(&manifest_files(&[("shop", &shop_spec), ("build", local_disk_spec)]));
    let shop_resource = &spec.resources["shop"];
    let build_resource = &spec.resources["build"];
    assert_eq!((shop_resource.utilization["memory"], shop_resource.utilization["gpu"]), (2048 + 128, 0));
    assert_eq!(shop_resource.operations[&OpName::Stop].timeout, Duration::from_secs(330));
    assert_eq!((shop_resource.migratable, shop_resource.quorum_loss), (true, QuorumLoss::Freeze));
    assert_eq!((build_resource.migratable, build_resource.quorum_loss), (false, QuorumLoss::Stop));
    assert_eq!(
        spec.files
            .of_resource(&"build".into())
            .unwrap()
            .eligible_nodes
            .keys()
            .map(|node| node.as_str())
            .collect::<Vec<_>>(),
        ["n1"]
    );
}

/// Running guests already use the derived UUID and MAC address, so a later release must derive the same values.
#[test]
fn uuid_and_mac_follow_from_the_names() {
    let spec = load_spec(&manifest_files(&[("shop", &format!("{DRBD_GUEST_SPEC}, networks: [{{ bridge: br0 }}]"))]));
    assert_eq!(spec.guests.all["shop"].uuid, "7c6d3f18-5444-864c-896e-dab1034a5f71");
    assert!(spec.files.templates.values().any(|text| text.contains("<mac address='52:54:63:c1:f3:49'/>")));
}

#[test]
fn no_change_of_a_field_restarts_the_guest() {
    let spec_before = load_spec(&manifest_files(&[("shop", DRBD_GUEST_SPEC)]));
    for changed_field in
        ["cpus: 2", "networks: [{ bridge: br0 }]", "cloudInit: init.j2", "secrets: { key: { file: /etc/key } }"]
    {
        let spec_after = load_spec(&manifest_files(&[("shop", &format!("{DRBD_GUEST_SPEC}, {changed_field}"))]));
        assert!(
            spec_after.resources["shop"].has_same_agent_and_params(&spec_before.resources["shop"]),
            "{changed_field}"
        );
        let pending_change = spec_after.guests.all["shop"].pending_changes(&spec_before.guests.all["shop"]);
        assert_eq!(pending_change.is_some(), !changed_field.starts_with("secrets"), "{changed_field}");
    }
}

#[test]
fn rendered_output_loads_as_the_same_spec() {
    let original_files = manifest_files(&[("shop", DRBD_GUEST_SPEC)]);
    let lines = render_manifests(&original_files)
        .documents
        .into_iter()
        .flat_map(|document| ["---".to_owned()].into_iter().chain(document.lines.into_iter().map(|line| line.text)));
    let rendered_file =
        SourceFile { path: "all.yaml".into(), bytes: lines.collect::<Vec<_>>().join("\n").into_bytes() };
    let original_spec = load_spec(&original_files);
    let rendered_spec = load_spec(&[rendered_file]);
    assert_eq!(rendered_spec.guests, original_spec.guests);
    assert_eq!(rendered_spec.resources, original_spec.resources);
    assert_eq!(rendered_spec.locations, original_spec.locations);
}

#[test]
fn a_guest_may_have_the_floating_address_of_a_service_only_in_a_vlan() {
    let service = "{ apiVersion: hafen/v1alpha1, kind: Resource, metadata: { name: web }, \
                   spec: { agent: 'systemd:nginx', address: 192.0.2.80/24 } }";
    for (vlan, is_refused) in [("", true), (", vlan: 7", false)] {
        let fields = format!("memory: 2GiB, networks: [{{ bridge: br0, address: 192.0.2.80/24{vlan} }}]");
        let mut files = manifest_files(&[("shop", &fields)]);
        files.push(SourceFile { path: "web.yaml".into(), bytes: service.into() });
        let diagnostics = load(&files, &AgentCatalogue::default()).diagnostics;
        assert_eq!(diagnostics.iter().any(|diagnostic| diagnostic.code == "HA1006"), is_refused, "{diagnostics:#?}");
    }
}

#[test]
fn each_mistake_has_one_finding_in_the_document() {
    for (fields, code) in [
        ("memory: 2", "HA0206"),
        ("memory: 2GiB, uuid: abc", "HA0206"),
        ("memory: 2GiB, networks: [{ bridge: br0, mac: \"ü\" }]", "HA0206"),
        ("memory: 2GiB, disks: { My-Disk: { device: /dev/sdb } }", "HA0303"),
        ("memory: 2GiB, disks: { root: { folder: /srv } }", "HA0205"),
        ("memory: 2GiB, disks: { root: { size: 1GiB, folder: /srv, rbd: vms } }", "HA1002"),
        ("memory: 2GiB, disks: { root: { size: 1GiB, volume: vg0 } }", "HA1002"),
        ("memory: 2GiB, disks: { root: { size: 1GiB, volume: vg0, nodes: [n1, n1] } }", "HA1002"),
        ("memory: 2GiB, disks: { root: { size: 1GiB, volume: vg0, nodes: [n1, n9] } }", "HA0402"),
        ("memory: 2GiB, cdrom: [debian12]", "HA1001"),
        ("memory: 2GiB, login: { user: admin, sshKeys: [ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEC] }", "HA0206"),
        (&format!("memory: 2GiB, login: {{ user: My Name, sshKeys: [{SSH_KEY}] }}"), "HA0303"),
        ("memory: 2GiB, networks: [{ bridge: br0, address: 192.0.2.5 }]", "HA0206"),
        ("memory: 2GiB, networks: [{ bridge: br0, address: 192.0.2.5/24, gateway: \"::1\" }]", "HA0206"),
        ("memory: 2GiB, networks: [{ bridge: br0, address: 192.0.2.255/24 }]", "HA0206"),
        ("memory: 2GiB, networks: [{ bridge: br0, address: 192.0.2.64/26 }]", "HA0206"),
        ("memory: 2GiB, networks: [{ bridge: br0, address: 192.0.2.5/24, gateway: 192.0.2.5 }]", "HA0206"),
        ("memory: 2GiB, networks: [{ bridge: br0, gateway: 192.0.2.1 }]", "HA0205"),
        (
            "memory: 2GiB, networks: [{ bridge: a, address: 192.0.2.5/24 }, { bridge: a, address: 192.0.2.5/8 }]",
            "HA1006",
        ),
        ("memory: 2GiB, networks: [{ bridge: br0, address: 192.0.2.2/24 }]", "HA1006"),
        ("memory: 2GiB, networks: [{ bridge: br0, address: 203.0.113.1/24 }]", "HA1006"),
        ("memory: 2GiB, disks: { root: { folder: /srv, restore: /b/shop/1.part/root.qcow2 } }", "HA1002"),
        ("memory: 2GiB, disks: { root: { folder: /srv, restore: /b/shop/20270102T010000Z } }", "HA1002"),
        ("memory: 2GiB, backup: { directory: /b, at: \"02:00\" }", "HA0205"),
    ] {
        let diagnostics = load(&manifest_files(&[("shop", fields)]), &AgentCatalogue::default()).diagnostics;
        let errors = diagnostics.iter().filter(|diagnostic| diagnostic.severity == hafen_model::Severity::Error);
        let errors: Vec<_> =
            errors.map(|diagnostic| (diagnostic.code.as_str(), diagnostic.file.as_str(), diagnostic.line)).collect();
        assert_eq!(errors, [(code, "guests.yaml", 5)], "{fields}");
    }
}

#[test]
fn the_libvirt_schema_accepts_every_kind_of_guest() {
    let dir = tempfile::tempdir().unwrap();
    for fields in [
        DRBD_GUEST_SPEC,
        "memory: 4GiB, disks: { root: { image: debian-12, rbd: vms } }, networks: [{ bridge: br0, vlan: 7 }]",
        "memory: 8GiB, firmware: Uefi, tpm: true, hardware: Standard, cdrom: [debian-12], cloudInit: init.j2, \
         disks: { root: { size: 100GiB, folder: \"/srv/it's <here> & {{ there }}\" } }, networks: [{ bridge: br0 }]",
        "memory: 1GiB, driver: Emulated, disks: { root: { device: /dev/sdb }, data: { device: /srv/data.raw } }",
        "memory: 1GiB, cpu: x86-64-v4, cpus: 4, cloudInit: init.j2, disks: { a: { device: /a.vmdk, format: Vmdk } }",
        "memory: 4GiB, os: Windows, cpu: host-passthrough, firmware: Uefi, secureBoot: false, cdrom: [debian-12]",
    ] {
        let spec = load_spec(&manifest_files(&[("shop", fields)]));
        let path = dir.path().join("domain.xml");
        std::fs::write(&path, template(&spec, &domain_path("shop"))).unwrap();
        let output = std::process::Command::new("virt-xml-validate")
            .arg(&path)
            .arg("domain")
            .output()
            .expect("`make deps` installs it");
        assert!(output.status.success(), "{fields}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

/// The first text is what release 344c330 generates.
#[test]
fn an_existing_guest_keeps_its_hardware_and_a_new_one_gets_the_current_defaults() {
    let fields = "memory: 2GiB, cpus: 8, cloudInit: init.j2, disks: { system: { size: 1GiB, folder: /srv } }";
    let tree = SourceTree { files: manifest_files(&[("shop", fields)]), skipped: Vec::new() };
    let [existing, new] = [FirstVersionGuests::Named(["shop".into()].into()), FirstVersionGuests::None]
        .map(|guests| load_for_cluster(&tree, &AgentCatalogue::default(), &guests).spec.unwrap());
    assert_eq!(existing.guests.feature_of_level_4(), None);
    let [existing_xml, new_xml] = [&existing, &new].map(|spec| template(spec, &domain_path("shop")));
    expect![[r#"
        <domain type='kvm'>
          <name>shop</name>
          <uuid>7c6d3f18-5444-864c-896e-dab1034a5f71</uuid>
          <memory unit='MiB'>2048</memory>
          <vcpu>8</vcpu>
          <os>
            <type arch='x86_64' machine='q35'>hvm</type>
          </os>
          <features><acpi/><apic/></features>
          <cpu mode='custom' match='exact'><model fallback='forbid'>Westmere</model></cpu>
          <on_poweroff>destroy</on_poweroff><on_reboot>restart</on_reboot><on_crash>destroy</on_crash>
          <pm><suspend-to-mem enabled='no'/><suspend-to-disk enabled='no'/></pm>
          <devices>
            <disk type='file' device='disk'><driver name='qemu' type='raw' cache='none' error_policy='report'/><source file='/srv/shop-system.raw'/><target dev='vda' bus='virtio'/><serial>system</serial></disk>
            <disk type='file' device='cdrom'><driver name='qemu' type='raw'/><source file='/var/lib/libvirt/images/hafen/shop.seed.iso'/><target dev='sdu' bus='sata'/><readonly/><boot order='2'/></disk>
            <serial type='pty'/>
            <graphics type='vnc'><listen type='socket'/></graphics>
            <video><model type='vga'/></video>
            <input type='tablet' bus='usb'/>
            <channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
            <rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>
            <panic model='isa'/>
            <memballoon model='none'/>
          </devices>
        </domain>
    "#]].assert_eq(existing_xml);
    let changed_lines: Vec<&str> = new_xml.lines().filter(|line| !existing_xml.contains(line)).map(str::trim).collect();
    expect![[r#"
        <cpu mode='host-model'><topology sockets='1' cores='8' threads='1'/></cpu>
        <disk type='file' device='disk'><driver name='qemu' type='raw' cache='none' error_policy='report'/><source file='/srv/shop-system.raw'/><target dev='vda' bus='virtio'/><serial>system</serial><boot order='1'/></disk>
        <disk type='file' device='disk'><driver name='qemu' type='raw'/><source file='/var/lib/libvirt/images/hafen/shop.seed.iso'/><target dev='vdz' bus='virtio'/><readonly/></disk>
        <disk type='file' device='cdrom'><driver name='qemu' type='raw'/><target dev='sdu' bus='sata'/><readonly/><boot order='2'/></disk>"#]].assert_eq(&changed_lines.join("\n"));
}

#[test]
fn a_login_and_an_address_become_files_for_cloud_init_beside_its_own_template() {
    let fields = format!(
        "memory: 1GiB, cloudInit: own-jinja.j2, login: {{ user: admin, sshKeys: ['{SSH_KEY} \"{{{{ x }}}}\"'] }}, \
         networks: [{{ bridge: a, address: '2001:db8::5/64', gateway: 'fe80::1', dns: [192.0.2.53] }}, {{ bridge: b }}]"
    );
    let spec = load_spec(&manifest_files(&[("shop", &fields)]));
    assert!(template(&spec, &user_data_path("shop")).contains("{{ v1.local_hostname }}"));
    let compact = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap().to_string();
    expect![[r#"{"updates":{"network":{"when":["boot-new-instance","boot"]}},"users":[{"name":"admin","primary_group":"users","shell":"/bin/bash","ssh_authorized_keys":["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g \"{{ x }}\""],"sudo":"ALL=(ALL) NOPASSWD:ALL"}]}"#]]
        .assert_eq(&compact(template(&spec, &vendor_data_path("shop")).strip_prefix("#cloud-config\n").unwrap()));
    expect![[r#"{"config":[{"mac_address":"52:54:14:37:b9:e5","name":"eth0","subnets":[{"address":"2001:db8::5/64","dns_nameservers":["192.0.2.53"],"gateway":"fe80::1","type":"static6"}],"type":"physical"},{"mac_address":"52:54:4d:65:0c:26","name":"eth1","subnets":[{"type":"dhcp4"}],"type":"physical"}],"version":1}"#]].assert_eq(&compact(template(&spec, &network_config_path("shop"))));
}

#[test]
fn media_change_at_once_only_if_they_fit_into_the_drives() {
    let guest = |fields: &str| {
        load_spec(&manifest_files(&[("shop", &format!("{DRBD_GUEST_SPEC}{fields}"))])).guests.all["shop"].clone()
    };
    let running_guest = guest("");
    for (fields, is_inserted, is_pending) in [
        (", cdrom: [debian-12]", true, false),
        (", cdrom: [debian-12, debian-12]", false, true),
        (", cdrom: [debian-12], cpus: 2", true, true),
    ] {
        let guest = guest(fields);
        let changes =
            (guest.cdroms_to_insert(&running_guest).is_some(), guest.pending_changes(&running_guest).is_some());
        assert_eq!(changes, (is_inserted, is_pending), "{fields}");
    }
}

#[test]
fn a_custom_domain_is_compared_with_its_document() {
    let fields = "memory: 2GiB, domain: shop.xml.j2, \
                  disks: { root: { device: /srv/root.qcow2, format: Qcow2 }, data: { device: /dev/sdb } }";
    let mut text = String::new();
    for finding in load(&manifest_files(&[("shop", fields)]), &AgentCatalogue::default()).diagnostics {
        if finding.code == "HA1009" {
            text += &format!("{}:{}:{}: {}\n", finding.file, finding.line, finding.column, finding.message);
        }
    }
    expect![[r#"
        shop.xml.j2:2:3: the domain has another UUID than its document, so shop cannot start
        shop.xml.j2:3:3: the domain has 16GiB of memory, but shop is planned with 2GiB
        shop.xml.j2:4:3: the domain does not use the disk `data` of shop
        shop.xml.j2:5:5: the disk `root` is qcow2, but is opened as raw
        shop.xml.j2:6:5: the disk /srv/forgotten.raw is not in the document, so no other guest is kept from using it
        shop.xml.j2:8:5: shop is migratable, but a guest with a host device cannot move live
        shop.xml.j2:9:5: the state of this TPM stays on one host, so shop gets an empty one on another
    "#]]
    .assert_eq(&text);
}

#[test]
fn what_only_a_start_would_show_gets_a_warning() {
    let with_login = format!("cloudInit: password.j2, login: {{ user: admin, sshKeys: [{SSH_KEY}] }}");
    for (fields, expected_message, is_expected) in [
        (with_login.as_str(), "which `login` replaces", true),
        ("cloudInit: password.j2", "which `login` replaces", false),
        ("domain: pool.xml.j2", "named by its pool", true),
        ("domain: pool.xml.j2, disks: { root: { device: /srv/root } }", "does not use the disk", false),
        ("domain: unclosed.xml", "not well-formed", true),
        ("domain: unclosed.xml.j2", "not well-formed", false),
        ("networks: [{ bridge: a, address: '2001:db8::5/64', gateway: '2001:db9::1' }]", "not in the guest's", true),
        ("networks: [{ bridge: a, address: '2001:db8::5/64', gateway: 'fe80::1' }]", "not in the guest's", false),
    ] {
        let files = manifest_files(&[("shop", &format!("memory: 1GiB, {fields}"))]);
        let findings = load(&files, &AgentCatalogue::default()).diagnostics;
        assert_eq!(findings.iter().any(|finding| finding.message.contains(expected_message)), is_expected, "{fields}");
    }
}

#[test]
fn without_a_root_disk_the_firmware_tries_all_disks_before_the_cdrom() {
    let fields = "memory: 1GiB, disks: { data: { device: /dev/sdb }, system: { device: /dev/sdc } }";
    let spec = load_spec(&manifest_files(&[("shop", fields)]));
    let xml = template(&spec, &domain_path("shop"));
    assert!(xml.contains("system</serial><boot order='2'/>") && xml.contains("<readonly/><boot order='3'/>"), "{xml}");
}
