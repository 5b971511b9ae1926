//! The programs and users around a cluster: monitoring, receivers of notifications, and callers of the API.

mod access;
mod notifications;
mod prometheus;
mod proxy;

use hafen_harness::cluster::Cluster;
use hafen_harness::manifests::{Manifests, base_manifests, dummy, edit};

/// Three nodes and the resource db. `cluster_settings` are fields of the Cluster.
fn manifests_with(cluster_settings: &str) -> Manifests {
    let mut manifests = base_manifests();
    edit(&mut manifests, "cluster.yaml", "spec: {}", &format!("spec: {{ {cluster_settings} }}"));
    manifests.insert("db.yaml".into(), dummy("db", "/run/db", ""));
    manifests
}

fn make_healthy(cluster: &Cluster, cluster_settings: &str) {
    cluster.push_and_settle(&manifests_with(cluster_settings));
    for node in cluster.lab.nodes() {
        cluster.hafen("n1", &format!("fence trust {} --reason lab", node.name())).ok();
    }
    cluster.hafen("n1", "wait --for healthy").ok();
}
