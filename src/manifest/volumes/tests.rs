//! Tests what `volumes` expands to. The findings are in `cases/volumes.txt`.

use crate::{SourceFile, load, render_manifests};
use expect_test::expect;
use hafen_model::{AgentCatalogue, Spec};

fn files(documents: &[(&str, &str, &str)]) -> Vec<SourceFile> {
    let mut text = include_str!("../../../manifests/unit/cluster.yaml").to_owned();
    for (kind, name, spec) in documents {
        text += &format!(
            "---\napiVersion: hafen/v1alpha1\nkind: {kind}\nmetadata: {{ name: {name} }}\nspec: {{ {spec} }}\n"
        );
    }
    vec![SourceFile { path: "all.yaml".into(), bytes: text.into_bytes() }]
}

fn load_spec(files: &[SourceFile]) -> Spec {
    let loaded = load(files, &AgentCatalogue::default());
    assert_eq!(loaded.diagnostics, []);
    loaded.spec.unwrap()
}

fn describe(spec: &Spec) -> String {
    let mut text = String::new();
    for (name, resource) in spec.resources.iter().filter(|(_, resource)| !resource.params.is_empty()) {
        text += &format!("{name}: {} {:?}\n", resource.agent, Vec::from_iter(resource.params.values()));
    }
    for order in spec.orders.values() {
        text += &format!("{} before {}\n", order.first.resource, order.then.resource);
    }
    for colocation in spec.colocations.values() {
        text += &format!("{} with {}\n", colocation.resource.resource, colocation.with.resource);
    }
    text
}

/// Also checks that the output of `hafen render` means the same.
fn expand(documents: &[(&str, &str, &str)]) -> String {
    let files = files(documents);
    let description = describe(&load_spec(&files));
    let mut rendered = String::new();
    for document in render_manifests(&files).documents {
        rendered += "---\n";
        rendered.extend(document.lines.iter().map(|line| format!("{}\n", line.text)));
    }
    assert_eq!(
        describe(&load_spec(&[SourceFile { path: "all.yaml".into(), bytes: rendered.into_bytes() }])),
        description
    );
    description
}

const DB: &str = "agent: 'systemd:db', nodes: [n2, n1], volumes: { \
    binlog: { path: /srv/db/log/, device: /dev/disk/by-id/a, reserve: true, type: xfs }, \
    data: { path: /srv/db, size: 1GiB, volume: vg0, owner: mysql } }";

#[test]
fn a_service_and_its_other_storage_follow_its_first_volume() {
    expect![[r#"
        db-binlog: ocf:hafen:Volume ["/dev/disk/by-id/a", "/srv/db/log", "db-binlog", "xfs"]
        db-binlog-reservation: ocf:hafen:Reservation ["/dev/disk/by-id/a"]
        db-data: ocf:hafen:Volume ["/dev/hafen/db-data", "/srv/db", "db-data", "ext4", "mysql"]
        db-binlog before db
        db-binlog-reservation before db-binlog
        db-data before db
        db-data before db-binlog
        db-binlog-reservation with db-data
        db-binlog with db-data
        db with db-data
    "#]]
    .assert_eq(&expand(&[("Resource", "db", DB)]));
}

#[test]
fn storage_follows_a_service_that_has_a_colocation() {
    expect![[r#"
        db-binlog: ocf:hafen:Volume ["/dev/disk/by-id/a", "/srv/db/log", "db-binlog", "xfs"]
        db-binlog-reservation: ocf:hafen:Reservation ["/dev/disk/by-id/a"]
        db-data: ocf:hafen:Volume ["/dev/hafen/db-data", "/srv/db", "db-data", "ext4", "mysql"]
        db-binlog before db
        db-binlog-reservation before db-binlog
        db-data before db
        db-data before db-binlog
        db-binlog-reservation with db
        db-binlog with db
        db-data with db
        db with app
    "#]]
    .assert_eq(&expand(&[
        ("Resource", "db", DB),
        ("Resource", "app", "agent: 'systemd:app'"),
        ("Colocation", "near", "resource: db, with: { resource: app }"),
    ]));
}

#[test]
fn the_users_of_a_shared_group_move_together() {
    expect![[r#"
        a-data: ocf:hafen:Volume ["/dev/san/a", "/a", "a-data", "ext4"]
        b-data: ocf:hafen:Volume ["/dev/san/b", "/b", "b-data", "ext4"]
        san-lvm: ocf:heartbeat:LVM-activate ["system_id", "san"]
        san-reservation: ocf:hafen:Reservation ["san"]
        a-data before a
        b-data before b
        san-lvm before a-data
        san-lvm before b-data
        san-reservation before san-lvm
        a-data with san-lvm
        a with san-lvm
        b-data with san-lvm
        b with san-lvm
        san-reservation with san-lvm
    "#]]
    .assert_eq(&expand(&[
        ("Resource", "a", "agent: 'systemd:a', volumes: { data: { path: /a, device: /dev/san/a, sharedGroup: san } }"),
        (
            "Resource",
            "b",
            "agent: 'systemd:b', volumes: { data: { path: /b, device: /dev/san/b, sharedGroup: san, reserve: true } }",
        ),
    ]));
}

#[test]
fn a_clone_gets_a_mount_on_each_node() {
    let documents = [
        ("Resource", "web", "agent: 'systemd:web', volumes: { media: { path: /srv/media, source: 'nas:/media' } }"),
        ("Clone", "webs", "resource: web, nodes: [n1, n2]"),
    ];
    assert!(load_spec(&files(&documents)).clones.values().all(|clone| clone.interleave));
    expect![[r#"
        web-media: ocf:heartbeat:Filesystem ["nas:/media", "/srv/media", "safe", "nfs"]
        web-media-mounts before webs
        webs with web-media-mounts
    "#]]
    .assert_eq(&expand(&documents));
}
