//! Tests `database` and `replication` with changed copies of the recipe for PostgreSQL.

use crate::{LoadedManifests, SourceFile, load};
use hafen_model::AgentCatalogue;

const CLUSTER: &str = include_str!("../../../manifests/postgresql/cluster.yaml");

fn load_changed(text: &str, replacement: &str) -> LoadedManifests {
    load_changed_in_cluster(CLUSTER, text, replacement)
}

fn load_changed_in_cluster(cluster: &str, text: &str, replacement: &str) -> LoadedManifests {
    let manifest = include_str!("../../../manifests/postgresql/postgresql.yaml");
    assert!(manifest.contains(text), "{text}");
    let files = [
        ("cluster.yaml", cluster),
        ("orders.yaml", &manifest.replace(text, replacement)),
        ("postgresql.conf.j2", ""),
        ("pg_hba.conf.j2", ""),
    ];
    load(&files.map(|(path, text)| SourceFile { path: path.into(), bytes: text.into() }), &AgentCatalogue::default())
}

#[test]
fn a_written_command_replaces_only_its_default() {
    let spec = load_changed("  files:", "  replication: { position: [mine] }\n  files:").spec.unwrap();
    assert_eq!(spec.files.position_command(&"orders".into()).unwrap(), &["mine"]);
    assert_eq!(spec.files.sync_command(&"orders".into()).unwrap(), &["/usr/local/sbin/postgresql-orders", "sync"]);
}

#[test]
fn the_paths_follow_the_settings_file_and_not_the_name() {
    let spec = load_changed("/etc/postgresql-orders", "/etc/postgresql-shop").spec.unwrap();
    assert_eq!(spec.files.sync_command(&"orders".into()).unwrap(), &["/usr/local/sbin/postgresql-shop", "sync"]);
}

#[test]
fn a_read_address_may_run_beside_any_replica() {
    let spec = load_changed("port: 5432", "readAddress: 10.77.0.105/24").spec.unwrap();
    let address = spec.files.of_resource(&"orders".into()).unwrap().replication.read_address.as_ref().unwrap();
    assert_eq!(spec.floating_address_of(address), Some([10, 77, 0, 105].into()));
    assert_eq!(spec.colocations[address.as_str()].with.role, None);
}

#[test]
fn a_database_that_does_not_wait_for_fencing_takes_its_addresses_along() {
    let loaded = load_changed("port: 5432", "waitForFencing: false, readAddress: 10.77.0.105/24");
    assert_eq!(loaded.diagnostics, load_changed("port: 5432", "port: 5432").diagnostics);
    let spec = loaded.spec.unwrap();
    assert!(spec.stateless.iter().map(|name| name.as_str()).eq(["orders", "orders-address", "orders-readers"]));
    assert!(load_changed("port: 5432", "waitForFencing: true").spec.unwrap().stateless.is_empty());
}

#[test]
fn a_database_of_two_voters_must_wait_for_fencing() {
    let (two_nodes, _) = CLUSTER.rsplit_once("---").unwrap();
    let loaded = load_changed_in_cluster(two_nodes, "port: 5432", "waitForFencing: false");
    let error = "`orders` does not wait for fencing, but one of two voters is no majority";
    assert!(loaded.diagnostics.iter().any(|finding| finding.message == error), "{:#?}", loaded.diagnostics);
}

#[test]
fn each_mistake_is_an_error() {
    for (text, replacement, error) in [
        ("port: 5432", "waitForFencing: false, synchronous: false", "it is no synchronous PostgreSQL"),
        ("engine: PostgreSQL", "engine: MariaDB, waitForFencing: false", "it is no synchronous PostgreSQL"),
        ("port: 5432 }", "waitForFencing: false }\n  rejoin: [mine]", "your own `rejoin`"),
        ("port: 5432 }", "waitForFencing: false }\n  replication: { sync: [mine] }", "your own `sync`"),
        (
            "port: 5432 }",
            "waitForFencing: false }\n  volumes: { data: { path: /srv/orders, device: /dev/disk/by-id/wwn-1 } }",
            "it has `volumes`",
        ),
        (
            "port: 5432 }\n  params: { clients: [10.77.0.0/24] }\n  secrets:\n    \
             replication: { file: /etc/hafen/secrets/orders-replication }\n  files:",
            "waitForFencing: false }\n  secrets: { replication: { file: /etc/hafen/secrets/orders } }\n  files:\n    \
             /etc/postgresql-orders/postgresql.conf: { template: postgresql.conf.j2 }",
            "your own `/etc/postgresql-orders/postgresql.conf`",
        ),
        ("  files:", "  promoteIf: [mine]\n  files:", "replaces `promoteIf`"),
        ("  files:", "  replication: { minInSync: 2 }\n  files:", "could never write"),
        ("port: 5432 }", "synchronous: false }\n  replication: { minInSync: 1 }", "needs synchronous"),
        ("promotable: {}", "promotable: { max: 2 }", "only one primary"),
        ("  files:", "  replication: { minInSync: 1, asyncNodes: [n2] }\n  files:", "could never write"),
        ("  files:", "  replication: { asyncNodes: [n3] }\n  files:", "cannot run on `n3`"),
        ("  files:", "  replication: { asyncNodes: [n1, n2] }\n  files:", "no node left for its primary"),
        ("port: 5432", "readAddress: 10.77.0.300", "not a valid IP address"),
        ("promotable: {}", "max: 2", "cannot replicate"),
        ("/settings.conf", "/postgresql.conf", "needs the file /etc/postgresql-orders/settings.conf"),
        ("replication: { file", "copy: { file", "needs the secret `replication`"),
        ("/var/lib/postgresql/orders", "/srv/my orders", "cannot be a data directory"),
        ("/var/lib/postgresql/orders", "/srv/..", "cannot be a data directory"),
        ("systemd:postgresql-orders", "ocf:heartbeat:pgsql", "needs a systemd unit"),
    ] {
        let loaded = load_changed(text, replacement);
        assert!(loaded.spec.is_none(), "{replacement}");
        assert!(loaded.diagnostics.iter().any(|finding| finding.message.contains(error)), "{:#?}", loaded.diagnostics);
    }
}
