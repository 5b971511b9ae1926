//! Builds the list of nodes in the status.

use super::{StatusInput, fencing};
use crate::types::compat::override_label;
use crate::types::{MembershipView, NodeView};
use hafen_model::NodeId;
use hafen_state::event::describe_suspicion;
use hafen_state::{Membership, NodeState, OverrideKind, OverrideScope};
use std::collections::BTreeSet;

/// The nodes that have joined or that the manifests list, sorted by name.
pub(super) fn node_views(input: &StatusInput<'_>) -> Vec<NodeView> {
    let mut names: BTreeSet<&NodeId> = input.state.nodes.keys().collect();
    if let Some(spec) = input.spec() {
        names.extend(spec.nodes.keys());
    }
    names.into_iter().map(|name| node_view(input, name)).collect()
}

fn node_view(input: &StatusInput<'_>, name: &NodeId) -> NodeView {
    let member = input.state.nodes.get(name);
    let mut view = NodeView {
        name: name.to_string(),
        fencing: member.map(|member| fencing::fencing_level_views(input.state, name, member)).unwrap_or_default(),
        role: input.spec().and_then(|spec| spec.nodes.get(name)).map(|node| node.role),
        membership: member.map_or(MembershipView::Absent, |member| membership_view(member.membership)),
        since_ms: member.map(|member| member.since_ms),
        leader: input.leadership.leader.as_ref() == Some(name),
        boot: member.map(|member| member.incarnation.boot.to_string()),
        version: member.map(|member| member.version.clone()),
        recipient: member.and_then(|member| member.recipient.clone()),
        links: input.links.iter().filter(|link| link.node == name.as_str()).cloned().collect(),
        last_known_ms: None,
        left_behind: may_run_despite_recovery(input, name),
        notes: node_notes(input, name),
    };
    view.last_known_ms = last_known_ms(input, &view);
    view
}

fn membership_view(membership: Membership) -> MembershipView {
    match membership {
        Membership::Joining => MembershipView::Joining,
        Membership::Online => MembershipView::Online,
        Membership::Suspect => MembershipView::Suspect,
        Membership::Fenced => MembershipView::Fenced,
        Membership::Left => MembershipView::Left,
    }
}

/// Whether a node may be running services.
fn may_be_running_services(membership: MembershipView) -> bool {
    match membership {
        MembershipView::Joining | MembershipView::Online | MembershipView::Suspect => true,
        MembershipView::Absent | MembershipView::Fenced | MembershipView::Left | MembershipView::Other => false,
    }
}

/// When the local node last received a heartbeat from `node`. None if heartbeats are arriving, here or at a peer, or if
/// `node` is known to be down. If no heartbeat ever arrived, this is the time of the last change of membership.
fn last_known_ms(input: &StatusInput<'_>, node: &NodeView) -> Option<u64> {
    if input.has_rebooted(&node.name) {
        return node.since_ms;
    }
    if !may_be_running_services(node.membership) || node.is_heard(input.node.as_str()) {
        return None;
    }
    // An online node reports to the leader, so the log is current even if its links to this node are cut.
    let is_heard_by_peer = input.unreplicated_state.heard_by_peers.contains(node.name.as_str());
    if is_heard_by_peer && node.membership == MembershipView::Online && input.has_leader() {
        return None;
    }
    match node.links.iter().filter_map(|link| link.last_heard_ms).min() {
        Some(silence_ms) => Some(input.now_ms().saturating_sub(silence_ms)),
        None => node.since_ms,
    }
}

/// Whether `hafen recover` excluded the node while it may still run services. The log counts such a node as online
/// until the leader has missed its heartbeats for long enough.
fn may_run_despite_recovery(input: &StatusInput<'_>, name: &NodeId) -> bool {
    let state = input.state;
    let Some(member) = state.nodes.get(name) else { return false };
    state.is_excluded_by_recovery(name.as_str())
        && may_be_running_services(membership_view(member.membership))
        && name != input.node
}

/// Short notes about anything unusual on a node, such as "drained" or "in maintenance".
fn node_notes(input: &StatusInput<'_>, name: &NodeId) -> Vec<String> {
    let member = input.state.nodes.get(name);
    let mut notes = Vec::new();
    if let Some(member) = member {
        if let Some(suspicion) = &member.suspicion {
            notes.push(format!("first suspected because: {}", describe_suspicion(&suspicion.reason)));
        }
        if member.restarting {
            notes.push("daemon is restarting".into());
        }
        if !member.version.is_empty() && crate::report::upgrade::do_versions_differ(input.state) {
            notes.push(format!("version {}", member.version));
        }
    }
    for resource in input.state.primaries.keys() {
        if input.state.node_with_expired_primary(resource) == Some(name) {
            notes.push(format!("a previous primary of {resource} may still run there"));
        }
    }
    let scope = OverrideScope::Node(name.clone());
    for override_ in input.state.overrides.values().filter(|override_| override_.scope == scope) {
        notes.push(override_note(&override_.kind));
    }
    if let Some(note) = unlisted_or_unjoined_note(input, name) {
        notes.push(note.into());
    }
    if may_run_despite_recovery(input, name) {
        notes.push("excluded by `hafen recover`; no heartbeat since then".into());
    }
    if let Some(member) = member {
        notes.extend(fenced_too_often_note(input, member));
    }
    notes
}

fn override_note(kind: &OverrideKind) -> String {
    match kind {
        OverrideKind::Drain => "drained".into(),
        OverrideKind::Shutdown => "shutting down".into(),
        OverrideKind::Fence => "fencing requested".into(),
        OverrideKind::TestFence { level } => format!("fencing level {} is being tested", level + 1),
        OverrideKind::Maintenance => "in maintenance".into(),
        OverrideKind::Move { .. }
        | OverrideKind::Ban { .. }
        | OverrideKind::Disarm
        | OverrideKind::Stop
        | OverrideKind::Suspend => override_label(kind),
    }
}

/// A note if a node has joined but is not in the manifests, or the other way round.
fn unlisted_or_unjoined_note(input: &StatusInput<'_>, name: &NodeId) -> Option<&'static str> {
    let is_listed = input.spec()?.nodes.contains_key(name);
    match input.state.nodes.get(name) {
        None => Some("never joined: run `hafen token` on a cluster member, then `hafen join` on the new node"),
        Some(_) if is_listed => None,
        Some(member) if member.document.is_some() => Some("leaving: no longer in the manifests"),
        Some(_) => Some("not in the manifests: add a Node document to use it"),
    }
}

/// A note if a node stays off because it was fenced too often.
fn fenced_too_often_note(input: &StatusInput<'_>, member: &NodeState) -> Option<String> {
    let fence_count = member.recent_fences(input.state.now_ms);
    if member.membership != Membership::Fenced || !input.spec()?.cluster.fencing.leaves_node_off_after(fence_count) {
        return None;
    }
    Some(format!("quarantined: fenced {fence_count} times within an hour; stays off until you power it on"))
}
