//! Tests the expansion of VirtualMachine documents, and that libvirt's schema accepts the generated domain XML.

use crate::{LoadedManifests, SourceFile, load, render_manifests};
use hafen_model::spec::guest::domain_path;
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
    ];
    texts.map(|(path, text)| SourceFile { path: path.into(), bytes: text.into_bytes() }).into()
}

#[track_caller]
fn load_spec(files: &[SourceFile]) -> Spec {
    let LoadedManifests { spec, diagnostics, .. } = load(files, &AgentCatalogue::default());
    spec.unwrap_or_else(|| panic!("{diagnostics:#?}"))
}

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
    ] {
        let spec = load_spec(&manifest_files(&[("shop", fields)]));
        let (_, source) = spec
            .files
            .sets
            .values()
            .flat_map(|set| set.files())
            .find(|(path, _)| **path == domain_path("shop"))
            .unwrap();
        let path = dir.path().join("domain.xml");
        std::fs::write(&path, &spec.files.templates[&source.template]).unwrap();
        let output = std::process::Command::new("virt-xml-validate")
            .arg(&path)
            .arg("domain")
            .output()
            .expect("`make deps` installs it");
        assert!(output.status.success(), "{fields}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
