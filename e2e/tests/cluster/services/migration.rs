//! Tests live migration: a resource moves without a stop, and the cluster finds a safe state if a node dies during the
//! move.

use hafen_harness::checks::first_event_position;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, example};

/// An agent that plays a virtual machine. A file says on which node the machine runs, and the agent on the source node
/// moves it. The agent records every action. While `/srv/shared/slow` exists, a migration waits. While
/// `/srv/shared/deaf` exists, no migration works, and a stop fails on nodes where the machine does not run, as if the
/// hypervisor did not answer.
const AGENT: &str = r#"#!/bin/sh
: ${OCF_FUNCTIONS_DIR=${OCF_ROOT}/lib/heartbeat}
. ${OCF_FUNCTIONS_DIR}/ocf-shellfuncs
me=$(hostname)
here=/srv/shared/vm-on-$me
case $1 in
meta-data) cat <<END
<?xml version="1.0"?><resource-agent name="guest" version="1.0"><version>1.0</version><longdesc lang="en">x</longdesc>
<shortdesc lang="en">x</shortdesc><parameters/><actions><action name="start" timeout="20s"/><action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="10s"/><action name="migrate_to" timeout="20s"/><action name="migrate_from" timeout="20s"/>
<action name="meta-data" timeout="5s"/></actions></resource-agent>
END
    exit 0;;
monitor) [ -e "$here" ] || exit 7; exit 0;;
esac
echo "$1 $me" >>/srv/shared/guest
case $1 in
start)
    for other in /srv/shared/vm-on-*; do [ ! -e "$other" ] || [ "$other" = "$here" ] || echo "twice" >>/srv/shared/guest; done
    touch "$here";;
stop) [ ! -e /srv/shared/deaf ] || [ -e "$here" ] || exit 1; rm -f "$here";;
migrate_to)
    [ ! -e /srv/shared/deaf ] || exit 1
    while [ -e /srv/shared/slow ]; do sleep 0.1; done
    mv "$here" "/srv/shared/vm-on-$OCF_RESKEY_CRM_meta_migrate_target" || exit 1;;
migrate_from) [ -e "$here" ] || exit 1;;
*) exit 3;;
esac
"#;

fn manifests() -> Manifests {
    let mut files = example("quickstart");
    files.remove("web.yaml");
    let text = "
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: vm }
spec:
  agent: ocf:test:guest
  migratable: true
  operations: { migrateTo: { timeout: 60s } }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: dummy }
spec: { agent: ocf:heartbeat:Dummy, migratable: true }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: client }
spec: { agent: ocf:heartbeat:Dummy }
---
apiVersion: hafen/v1alpha1
kind: Order
metadata: { name: vm-before-client }
spec: { first: { resource: vm }, then: { resource: client } }
";
    files.insert("vm.yaml".into(), text.into());
    files
}

fn agent_actions(cluster: &Cluster) -> Vec<String> {
    cluster
        .lab
        .node(&cluster.other_running_node(""))
        .sh("cat /srv/shared/guest")
        .stdout
        .lines()
        .map(str::to_owned)
        .collect()
}

fn clear_agent_actions(cluster: &Cluster) {
    cluster.lab.node(&cluster.other_running_node("")).sh(": >/srv/shared/guest").ok();
}

/// Starts to move the machine and returns while it is still moving. Returns its source and its target.
fn start_slow_migration(cluster: &Cluster) -> (String, String) {
    let source_node = cluster.node_running(&cluster.other_running_node(""), "vm").expect("it runs");
    let destination_node = cluster.other_running_node(&source_node);
    let third_node = cluster.lab.nodes().into_iter().map(|node| node.name().to_owned());
    let third_node =
        third_node.into_iter().find(|name| *name != source_node && *name != destination_node).expect("there are three");
    cluster
        .lab
        .node(&third_node)
        .sh(&format!("touch /srv/shared/slow; hafen move vm --to {destination_node} >/tmp/move 2>&1 &"))
        .ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "it is on its way", || {
        agent_actions(cluster) == [format!("migrate_to {source_node}")]
    });
    (source_node, destination_node)
}

#[test]
fn what_moves_while_it_runs_is_not_stopped_and_is_settled_where_a_node_dies_meanwhile() {
    let cluster = Cluster::new(3);
    for node in cluster.lab.nodes() {
        node.sh("mkdir -p /usr/lib/ocf/resource.d/test; : >>/srv/shared/guest").ok();
        node.sh(&format!("cat >/usr/lib/ocf/resource.d/test/guest <<'AGENT'\n{AGENT}AGENT")).ok();
        node.sh("chmod 755 /usr/lib/ocf/resource.d/test/guest").ok();
    }
    cluster.push("n1", &manifests(), "").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the machine runs", || cluster.node_running("n1", "vm").is_some());
    cluster.lab.wait_until(WAIT_TIMEOUT, "what needs it runs", || cluster.node_running("n1", "client").is_some());
    cluster.settle();
    it_is_moved_without_a_stop(&cluster);
    a_failed_move_leaves_it_where_it_runs(&cluster);
    a_drain_sends_it_away_live(&cluster);
    a_drain_that_is_undone_fails(&cluster);
    its_source_dies(&cluster);
    its_target_dies(&cluster);
}

fn it_is_moved_without_a_stop(cluster: &Cluster) {
    clear_agent_actions(cluster);
    for name in ["vm", "dummy"] {
        let source_node = cluster.node_running("n1", name).expect("it runs");
        let destination_node = cluster.other_running_node(&source_node);
        let output = cluster.hafen("n1", &format!("move {name} --to {destination_node} --dry-run"));
        assert!(output.stdout.contains("live-migrate"), "{output:#?}");
        cluster.hafen("n1", &format!("move {name} --to {destination_node}")).ok();
        cluster.settle();
        assert_eq!(cluster.node_running("n1", name), Some(destination_node.clone()));
        let events = cluster.events("n1");
        assert!(events.contains(&format!("{name} moved live from {source_node} to {destination_node}")), "{events}");
        assert!(!events.contains(&format!("{name} started on {destination_node}")), "it was started there:\n{events}");
        if name == "vm" {
            // After the migration, the source must still run a stop, although the machine is no longer there.
            assert_eq!(
                agent_actions(cluster),
                [
                    format!("migrate_to {source_node}"),
                    format!("migrate_from {destination_node}"),
                    format!("stop {source_node}")
                ]
            );
        }
    }
    assert_eq!(
        first_event_position(&cluster.all_events("n1"), "client", &["Stopped"]),
        None,
        "what needs it was disturbed"
    );
}

fn a_failed_move_leaves_it_where_it_runs(cluster: &Cluster) {
    clear_agent_actions(cluster);
    let source_node = cluster.node_running("n1", "vm").expect("it runs");
    let destination_node = cluster.other_running_node(&source_node);
    let boot_ids = || cluster.lab.nodes().into_iter().map(|node| node.boot_id()).collect::<Vec<_>>();
    let boots_before = boot_ids();
    cluster.lab.node("n1").sh("touch /srv/shared/deaf").ok();
    let output = cluster.hafen("n1", &format!("move vm --to {destination_node}"));
    assert_eq!(output.status, Some(1), "{output:#?}");
    assert!(output.stderr.contains("Cause: live migration of vm"), "{output:#?}");
    assert!(output.stderr.contains(&format!("it is running on {source_node}")), "{output:#?}");
    cluster.lab.node("n1").sh("rm /srv/shared/deaf").ok();
    cluster.settle();
    assert_eq!(cluster.node_running("n1", "vm"), Some(source_node.clone()));
    assert_eq!(agent_actions(cluster), [format!("migrate_to {source_node}")], "it was neither stopped nor started");
    assert_eq!(boot_ids(), boots_before, "nobody was fenced");
    cluster.hafen("n1", "cleanup vm").ok();
    cluster.settle();
}

fn a_drain_sends_it_away_live(cluster: &Cluster) {
    clear_agent_actions(cluster);
    let source_node = cluster.node_running("n1", "vm").expect("it runs");
    cluster.hafen(&cluster.other_running_node(&source_node), &format!("drain {source_node}")).ok();
    cluster.settle();
    let actions = agent_actions(cluster);
    assert!(actions.iter().all(|line| !line.starts_with("start")), "{actions:?}");
    assert!(actions.contains(&format!("migrate_to {source_node}")), "{actions:?}");
    cluster.hafen(&cluster.other_running_node(&source_node), &format!("undrain {source_node}")).ok();
    cluster.settle();
}

fn a_drain_that_is_undone_fails(cluster: &Cluster) {
    clear_agent_actions(cluster);
    let source_node = cluster.node_running("n1", "vm").expect("it runs");
    let output = cluster.lab.node("n1").sh(&format!(
        "touch /srv/shared/slow
         {{ until grep -q migrate_to /srv/shared/guest; do sleep 0.1; done; hafen undrain {source_node}; }} &
         hafen drain {source_node} --timeout 30s"
    ));
    assert_eq!(output.status, Some(1), "{output:#?}");
    assert!(output.stderr.contains(&format!("the drain of {source_node} was undone")), "{output:#?}");
    cluster.lab.node("n1").sh("rm /srv/shared/slow").ok();
    cluster.settle();
}

fn its_source_dies(cluster: &Cluster) {
    clear_agent_actions(cluster);
    let (source_node, destination_node) = start_slow_migration(cluster);
    cluster.lab.node(&source_node).off();
    // The machine existed only in the memory of its source, so remove it, and let the migration end.
    cluster.lab.node(&destination_node).sh(&format!("rm -f /srv/shared/vm-on-{source_node} /srv/shared/slow")).ok();
    let has_started = || agent_actions(cluster).iter().any(|line| line.starts_with("start "));
    cluster.lab.wait_until(WAIT_TIMEOUT, "it is started again", || {
        has_started() && cluster.node_running(&destination_node, "vm").is_some()
    });
    runs_once_when_all_are_back(cluster, &source_node, &destination_node);
}

/// The target node dies and boots again before the machine arrives. No claim covers the machine on the new boot, but
/// the cluster must not assume that it is stopped.
fn its_target_dies(cluster: &Cluster) {
    clear_agent_actions(cluster);
    let (source_node, destination_node) = start_slow_migration(cluster);
    let boot = cluster.lab.node(&destination_node).boot_id();
    cluster.lab.node(&destination_node).off();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the target is back", || {
        let node = cluster.lab.node(&destination_node);
        node.is_up() && node.boot_id() != boot && cluster.online_nodes(&source_node).len() == 3
    });
    cluster.lab.node(&source_node).sh("rm -f /srv/shared/slow").ok();
    runs_once_when_all_are_back(cluster, &destination_node, &source_node);
}

fn runs_once_when_all_are_back(cluster: &Cluster, lost_node: &str, seen_by: &str) {
    cluster.lab.wait_until(WAIT_TIMEOUT, "the lost node is back", || {
        cluster.lab.node(lost_node).is_up() && cluster.online_nodes(seen_by).len() == 3
    });
    cluster.lab.wait_until(WAIT_TIMEOUT, "it runs", || cluster.node_running(seen_by, "vm").is_some());
    cluster.settle();
    let actions = agent_actions(cluster);
    assert!(!actions.contains(&"twice".to_owned()), "it was started while it ran elsewhere: {actions:?}");
    let files = cluster.lab.node(seen_by).sh("ls /srv/shared | grep vm-on-").stdout;
    let host_node = cluster.node_running(seen_by, "vm").expect("it runs");
    assert_eq!(files.trim(), format!("vm-on-{host_node}"), "{actions:?}");
}
