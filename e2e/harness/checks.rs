//! Questions and assertions about a cluster that the tests of several subjects share.

use crate::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use crate::lab::{Node, Output};
use serde_json::Value;

/// Asserts that a text contains a part.
#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in:\n{text}");
}

/// Waits until a command succeeds on a node.
#[track_caller]
pub fn wait_for_command(cluster: &Cluster, node: &str, command: &str) {
    cluster.lab.wait_until(WAIT_TIMEOUT, command, || cluster.lab.node(node).sh(command).success());
}

/// Checksums of the type, owner, mode and content of every path below /etc, to detect any change there.
pub fn etc_checksum(node: Node<'_>) -> String {
    node.sh("find /etc -printf '%p %y %U %G %m %l\\n' | sort | sha256sum; find /etc -type f -print0 | sort -z | xargs -0 cat | sha256sum").ok()
}

/// How often daemons of a node have joined, according to another node.
pub fn join_count(cluster: &Cluster, seen_by: &str, node: &str) -> usize {
    cluster.events(seen_by).matches(&format!("{node} joined ")).count()
}

pub fn membership(cluster: &Cluster, seen_by: &str, node: &str) -> Option<String> {
    let status = cluster.status(seen_by)?;
    let node_view = status["nodes"].as_array()?.iter().find(|n| n["name"] == node)?.clone();
    node_view["membership"].as_str().map(str::to_owned)
}

pub fn was_fenced(cluster: &Cluster, seen_by: &str) -> bool {
    cluster.status(seen_by).is_some_and(|status| status["fencing"].as_array().is_some_and(|list| !list.is_empty()))
}

/// The name of a node that is up and not one of these.
pub fn running_node_except(cluster: &Cluster, names: &[&str]) -> String {
    let other_node = cluster.lab.nodes().into_iter().find(|node| !names.contains(&node.name()) && node.is_up());
    other_node.expect("another node is up").name().to_owned()
}

/// Waits until one node sees another one in this state of membership, such as `Fenced`.
#[track_caller]
pub fn wait_for_membership(cluster: &Cluster, seen_by: &str, node: &str, expected: &str) {
    cluster.lab.wait_until(WAIT_TIMEOUT, &format!("{node} is {expected}"), || {
        membership(cluster, seen_by, node).as_deref() == Some(expected)
    });
}

/// How many events of this kind, such as `FenceFailed`, a node knows.
pub fn event_count(cluster: &Cluster, seen_by: &str, kind: &str) -> usize {
    cluster.all_events(seen_by).iter().filter(|event| event["kind"] == kind).count()
}

/// The position of the first event about a resource, or one of its replicas, that has one of these kinds.
pub fn first_event_position(events: &[Value], resource: &str, kinds: &[&str]) -> Option<usize> {
    events.iter().position(|event| {
        let event_resource = event["instance"].as_str().and_then(|instance| instance.split(':').next());
        event_resource == Some(resource) && kinds.iter().any(|kind| event["kind"] == *kind)
    })
}

/// Whether a node has the virtual address of the quickstart.
pub fn holds_vip(cluster: &Cluster, node: &str) -> bool {
    cluster.lab.node(node).sh(&format!("ip -4 addr show | grep -q {VIP}/")).success()
}

/// Asserts that a push was refused with a message that contains all of these parts.
#[track_caller]
pub fn assert_refused(push_output: &Output, parts: &[&str]) {
    assert_eq!(push_output.status, Some(1), "{push_output:#?}");
    for part in parts {
        assert_contains(&push_output.stdout, part);
    }
}
