//! Tests clones and promotable clones with Debian's own agents: one copy per node, one promoted copy, and a service
//! that follows it.

use hafen_harness::checks::first_event_position;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, example};

/// A promotable clone of `Stateful` on three nodes, and a service that runs where the clone is promoted.
fn promotable_manifests() -> Manifests {
    let mut files = example("quickstart");
    files.remove("web.yaml");
    let text = r#"
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: ocf:heartbeat:Stateful
  params: { state: /run/db.state }
  operations: { monitor: { interval: 2s, timeout: 20s } }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: dbs }
spec: { resource: db, promotable: { max: 1 }, interleave: true }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: front }
spec:
  agent: ocf:heartbeat:IPaddr2
  params: { ip: 10.77.0.100, cidr_netmask: "24", nic: eth0 }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: db-before-front }
spec: { first: { resource: dbs, action: Promote }, then: { resource: front, action: Start } }
---
apiVersion: hafen/v1alpha1
kind: Colocation
metadata: { name: front-with-db }
spec: { resource: front, with: { resource: dbs, role: Promoted } }
"#;
    files.insert("db.yaml".into(), text.into());
    files
}

/// The nodes on which a copy of `db` has this role, according to the agent's own state files.
fn nodes_with_role(cluster: &Cluster, role: &str) -> Vec<String> {
    let nodes = cluster.lab.nodes().into_iter().filter(|node| node.is_up());
    nodes.filter(|node| node.sh("cat /run/db.state").stdout.trim() == role).map(|n| n.name().to_owned()).collect()
}

#[test]
fn one_copy_is_promoted_what_follows_it_runs_there_and_both_move_when_its_node_dies() {
    let cluster = Cluster::with(3, &promotable_manifests());
    let is_address_with_primary = |cluster: &Cluster, seen_by: &str| {
        let promoted_nodes = nodes_with_role(cluster, "master");
        promoted_nodes.len() == 1 && cluster.node_running(seen_by, "front").as_deref() == Some(&promoted_nodes[0])
    };
    cluster.lab.wait_until(WAIT_TIMEOUT, "a copy is promoted and the address is with it", || {
        is_address_with_primary(&cluster, "n1")
    });
    cluster.lab.wait_until(WAIT_TIMEOUT, "every node has a copy", || nodes_with_role(&cluster, "slave").len() == 2);
    let events = cluster.all_events("n1");
    let promotion = first_event_position(&events, "db", &["Promoted"]).expect("db was promoted");
    let address_claim = first_event_position(&events, "front", &["Claimed", "Found"]).expect("front got a claim");
    assert!(promotion < address_claim, "the address came before the promotion:\n{}", cluster.events("n1"));

    let victim = nodes_with_role(&cluster, "master").remove(0);
    let observer = cluster.lab.watch_vip("10.77.0.100");
    cluster.lab.node(&victim).off();
    let survivor = cluster.other_running_node(&victim);
    cluster.lab.wait_until(WAIT_TIMEOUT, "another copy is promoted", || {
        nodes_with_role(&cluster, "master").first().is_some_and(|node| *node != victim)
            && is_address_with_primary(&cluster, &survivor)
    });
    assert_eq!(observer.finish().overlap, std::time::Duration::ZERO);
    cluster.lab.wait_until(WAIT_TIMEOUT, "the victim has a copy again", || {
        nodes_with_role(&cluster, "master").len() == 1 && nodes_with_role(&cluster, "slave").len() == 2
    });
    cluster.settle();

    let drained_node = nodes_with_role(&cluster, "master").remove(0);
    cluster.lab.node(&survivor).sh(&format!("hafen drain {drained_node} --reason test")).ok();
    assert!(!cluster.lab.node(&drained_node).sh("test -e /run/db.state").success(), "a copy is left on {drained_node}");
    cluster.lab.wait_until(WAIT_TIMEOUT, "the promotion moved", || is_address_with_primary(&cluster, &survivor));
}
