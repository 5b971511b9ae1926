//! Tests changes of parameters that an agent can apply while its service runs. The change needs no restart, also if the
//! daemon is killed during it. If the reload fails, the service is stopped and started.

use hafen_harness::checks::first_event_position;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::manifests::{Manifests, example};

/// An agent that records every action together with its parameter.
const AGENT: &str = r#"#!/bin/sh
: ${OCF_FUNCTIONS_DIR=${OCF_ROOT}/lib/heartbeat}
. ${OCF_FUNCTIONS_DIR}/ocf-shellfuncs
case $1 in
meta-data) cat <<END
<?xml version="1.0"?><resource-agent name="sized" version="1.0"><version>1.1</version><longdesc lang="en">x</longdesc>
<shortdesc lang="en">x</shortdesc><parameters>
<parameter name="size" reloadable="1"><longdesc lang="en">x</longdesc><shortdesc lang="en">x</shortdesc><content type="string"/></parameter>
<parameter name="name" unique="1"><longdesc lang="en">x</longdesc><shortdesc lang="en">x</shortdesc><content type="string"/></parameter>
</parameters><actions><action name="start" timeout="20s"/><action name="stop" timeout="20s"/>
<action name="monitor" timeout="20s" interval="10s"/><action name="reload-agent" timeout="20s"/><action name="meta-data" timeout="5s"/></actions></resource-agent>
END
    exit 0;;
monitor) [ -e /run/sized.state ] || exit 7; exit 0;;
esac
echo "$1 $OCF_RESKEY_size" >>/srv/shared/sized
case $1 in
start) touch /run/sized.state;;
stop) rm -f /run/sized.state;;
reload-agent)
    [ "$OCF_RESKEY_size" != broken ] || exit 1
    [ "$OCF_RESKEY_size" != slow ] || [ -e /srv/shared/slowed ] || { touch /srv/shared/slowed; sleep 15; };;
*) exit 3;;
esac
"#;

fn manifests(size: &str, name: &str) -> Manifests {
    let mut files = example("quickstart");
    files.remove("web.yaml");
    let text = format!(
        "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: db }}\nspec:\n  agent: ocf:test:sized\n  \
         params: {{ size: {size}, name: {name} }}\n  operations: {{ monitor: {{ interval: 5s, timeout: 20s }} }}\n"
    );
    files.insert("db.yaml".into(), text);
    files
}

#[test]
fn a_reloadable_parameter_is_taken_over_in_place_and_a_failed_reload_restarts() {
    let cluster = Cluster::new(3);
    for node in cluster.lab.nodes() {
        node.sh("mkdir -p /usr/lib/ocf/resource.d/test; : >>/srv/shared/sized").ok();
        node.sh(&format!("cat >/usr/lib/ocf/resource.d/test/sized <<'AGENT'\n{AGENT}AGENT")).ok();
        node.sh("chmod 755 /usr/lib/ocf/resource.d/test/sized").ok();
    }
    let agent_actions =
        || cluster.lab.node("n1").sh("cat /srv/shared/sized").stdout.lines().collect::<Vec<_>>().join(", ");
    let push_and_expect_actions = |size: &str, name: &str, expected_actions: &str| {
        let output = cluster.push("n1", &manifests(size, name), "").ok();
        cluster.lab.wait_until(WAIT_TIMEOUT, expected_actions, || {
            let actions = agent_actions();
            assert!(expected_actions.starts_with(&actions), "{actions} instead of {expected_actions}");
            actions == expected_actions
        });
        cluster.settle();
        cluster.lab.node("n1").sh(": >/srv/shared/sized").ok();
        output
    };
    // Before the first start, nodes may stop the resource to be sure that it does not run. Ignore these stops here.
    push_and_expect_actions("one", "a", "start one");
    let output = push_and_expect_actions("two", "a", "reload-agent two");
    assert!(output.contains("reload"), "the plan at the push says it:\n{output}");
    push_and_expect_actions("three", "b", "stop two, start three");
    push_and_expect_actions("broken", "b", "reload-agent broken, stop three, start broken");

    // Kill the daemon during a reload. The next daemon finds out the state, and repeats the reload.
    let owner = cluster.node_running("n1", "db").expect("it runs");
    let node = cluster.lab.node(&owner);
    cluster.push("n1", &manifests("slow", "b"), "").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the reload has begun", || agent_actions() == "reload-agent slow");
    node.kill_daemon();
    node.start_daemon();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the reload is done again", || {
        agent_actions() == "reload-agent slow, reload-agent slow"
    });
    cluster.settle();
    assert_eq!(cluster.node_running("n1", "db").as_deref(), Some(owner.as_str()));
    assert_eq!(agent_actions(), "reload-agent slow, reload-agent slow", "nothing was stopped");
    assert!(first_event_position(&cluster.all_events("n1"), "db", &["Reloaded"]).is_some(), "{}", cluster.events("n1"));
}
