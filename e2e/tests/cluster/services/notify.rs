//! Tests clones with `notify: true`. Agents are notified before and after each operation, in Pacemaker's order and with
//! Pacemaker's lists. An agent that hangs delays the cluster only until its time-out.

use hafen_harness::checks::wait_for_command;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, example};
use hafen_harness::units::write_file;

/// An agent with two roles. All its copies record their actions in one shared file.
const AGENT: &str = r#"#!/bin/sh
: ${OCF_FUNCTIONS_DIR=${OCF_ROOT}/lib/heartbeat}
. ${OCF_FUNCTIONS_DIR}/ocf-shellfuncs
state=/run/told.state
me=$(hostname)
m() { eval "echo \"\$OCF_RESKEY_CRM_meta_notify_$1\""; }
note() { echo "$*" | tr -s " " >>/srv/shared/told; }
case $1 in
meta-data) cat <<END
<?xml version="1.0"?><resource-agent name="told" version="1.0"><version>1.1</version><longdesc lang="en">x</longdesc>
<shortdesc lang="en">x</shortdesc><parameters/><actions><action name="start" timeout="20s"/><action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="10s"/><action name="promote" timeout="20s"/><action name="demote" timeout="20s"/>
<action name="notify" timeout="20s"/><action name="meta-data" timeout="5s"/></actions></resource-agent>
END
;;
start) note "$me start"; echo slave >$state; ocf_promotion_score -v 5;;
stop) note "$me stop"; rm -f $state;;
promote) note "$me promote"; echo master >$state;;
demote) note "$me demote"; echo slave >$state;;
monitor) case $(cat $state 2>/dev/null) in master) exit 8;; slave) exit 0;; *) exit 7;; esac;;
notify)
    [ ! -e /run/told.hangs ] || sleep 60
    note "$me $(m type)-$(m operation) of [$(m start_uname)$(m stop_uname)$(m promote_uname)$(m demote_uname)]" \
        "active [$(m active_uname)] promoted [$(m promoted_uname)$(m master_uname)]" ;;
*) exit 3;;
esac
"#;

fn manifests() -> Manifests {
    let mut files = example("quickstart");
    files.remove("web.yaml");
    let text = r#"
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: ocf:test:told
  operations: { monitor: { interval: 5s, timeout: 20s }, notify: { timeout: 3s } }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: dbs }
spec: { resource: db, promotable: { max: 1 }, notify: true, interleave: true }
"#;
    files.insert("db.yaml".into(), text.into());
    files
}

fn primary_node(cluster: &Cluster) -> Option<String> {
    let nodes = cluster.lab.nodes().into_iter().filter(|node| node.is_up());
    let mut primary_node = nodes.filter(|node| node.sh("cat /run/told.state").stdout.trim() == "master");
    primary_node.next().map(|node| node.name().to_owned())
}

/// The actions recorded since the last call.
fn take_agent_actions(cluster: &Cluster) -> Vec<String> {
    let text = cluster.lab.node("n1").sh("cat /srv/shared/told; : >/srv/shared/told").stdout;
    text.lines().map(str::to_owned).collect()
}

/// A cluster counts as settled while the notifications after its last operation are still on their way.
fn wait_for_notifications_after_promotion(cluster: &Cluster) {
    let script = "cd /srv/shared; test $(grep -c post-promote told) -ge $(grep -c pre-promote told) \
                  && test $(grep -c post-start told) -ge 2";
    wait_for_command(cluster, "n1", script);
}

/// The index of the line that begins with `prefix`. Fails unless there is exactly one.
fn line_index(lines: &[String], prefix: &str) -> usize {
    let indexes: Vec<usize> = (0..lines.len()).filter(|index| lines[*index].starts_with(prefix)).collect();
    assert_eq!(indexes.len(), 1, "`{prefix}` is there {} times in\n{}", indexes.len(), lines.join("\n"));
    indexes[0]
}

#[test]
fn copies_are_told_before_and_after_each_operation_and_a_hanging_one_is_not_waited_for_for_ever() {
    let cluster = Cluster::new(3);
    for node in cluster.lab.nodes() {
        node.sh("mkdir -p /usr/lib/ocf/resource.d/test").ok();
        node.sh(&format!("cat >/usr/lib/ocf/resource.d/test/told <<'AGENT'\n{AGENT}AGENT")).ok();
        node.sh("chmod 755 /usr/lib/ocf/resource.d/test/told; : >>/srv/shared/told").ok();
    }
    cluster.push("n1", &manifests(), "").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "a copy is promoted", || primary_node(&cluster).is_some());
    cluster.settle();
    wait_for_notifications_after_promotion(&cluster);
    let lines = take_agent_actions(&cluster);
    let first_primary = primary_node(&cluster).expect("it was");
    eprintln!("{}", lines.join("\n"));
    let promote_index = line_index(&lines, &format!("{first_primary} promote"));
    // Every copy that was active at this time was notified before and after. A copy that was still starting was not.
    let notification = &lines[line_index(&lines, &format!("{first_primary} pre-promote"))];
    let list_after =
        |name: &str| notification.split(name).nth(1).and_then(|rest| rest.split(']').next()).unwrap_or("").to_owned();
    assert!(list_after("of [").contains(&first_primary), "{notification}");
    let active_nodes: Vec<String> = list_after("active [").split_whitespace().map(str::to_owned).collect();
    assert!(active_nodes.contains(&first_primary), "{notification}");
    for node in active_nodes {
        let start_index = line_index(&lines, &format!("{node} start"));
        let (pre_promote_index, post_promote_index) =
            (line_index(&lines, &format!("{node} pre-promote")), line_index(&lines, &format!("{node} post-promote")));
        assert!(
            start_index < pre_promote_index && pre_promote_index < promote_index && promote_index < post_promote_index,
            "{}",
            lines.join("\n")
        );
    }

    // The promoted role moves: demote, stop, promote elsewhere. Meanwhile one copy hangs in every notification.
    let hanging_node = cluster.other_running_node(&first_primary);
    cluster.lab.node(&hanging_node).sh("touch /run/told.hangs").ok();
    cluster.lab.node(&hanging_node).sh_for(&format!("hafen drain {first_primary} --reason test"), WAIT_TIMEOUT).ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "another copy is promoted", || {
        primary_node(&cluster).is_some_and(|node| node != first_primary)
    });
    cluster.settle();
    let lines = take_agent_actions(&cluster);
    let second_primary = primary_node(&cluster).expect("it was");
    eprintln!("{}", lines.join("\n"));
    let other_node = ["n1", "n2", "n3"]
        .into_iter()
        .find(|node| *node != first_primary && *node != hanging_node)
        .expect("three nodes");
    let expected_order = [
        format!("{other_node} pre-demote"),
        format!("{first_primary} demote"),
        format!("{other_node} post-demote"),
        format!("{other_node} pre-stop"),
        format!("{first_primary} stop"),
        format!("{other_node} post-stop"),
    ];
    let indexes: Vec<usize> = expected_order.iter().map(|line| line_index(&lines, line)).collect();
    assert!(indexes.is_sorted(), "{}", lines.join("\n"));
    assert!(lines[indexes[0]].contains(&format!("promoted [{first_primary}{first_primary}]")), "{}", lines[indexes[0]]);
    assert!(
        line_index(&lines, &format!("{other_node} pre-promote"))
            < line_index(&lines, &format!("{second_primary} promote"))
    );
    assert!(
        !lines.iter().any(|line| line.starts_with(&format!("{first_primary} post-stop"))),
        "a stopped copy is told nothing"
    );
    let events = cluster.events(&hanging_node);
    assert!(events.contains("(before demote)"), "{events}");
    assert!(events.contains("timed out"), "{events}");
    let status = cluster.status(&hanging_node).expect("it answers");
    assert_eq!(status["resources"].as_array().map_or(0, Vec::len), 2, "{status}");
}

#[test]
fn every_node_shows_a_refused_call_whose_error_the_agent_hides() {
    let cluster = Cluster::new(3);
    let calls = "crm_resource -r db --meta -g notify >/run/answer; [ $me != n2 ] || crm_failcount -G 2>/dev/null;";
    for node in cluster.lab.nodes() {
        write_file(node, "/usr/lib/ocf/resource.d/test/told", &AGENT.replace("start)", &format!("start) {calls}")));
        node.sh("chmod +x /usr/lib/ocf/resource.d/test/told").ok();
    }
    cluster.push("n1", &manifests(), "").ok();
    wait_for_command(&cluster, "n3", "hafen status -o json | grep 'n2 has refused its call.*crm_failcount'");
    assert_eq!(cluster.lab.node("n2").sh("cat /run/answer").ok(), "true");
}
