//! Moves the lead to a voter that reaches every node, if the leader does not.
//!
//! A node that has lost only its link to the leader is not suspect, because the others hear it. But it gets no entries
//! of the log, so it can neither start nor recover a service. Up to feature level 5, its lease ends too.
//! If no voter can take the lead, `suspicions` makes an exception for a node that blocks a stateless address.

use crate::Effect;
use crate::context::Context;
use crate::log_progress::LogProgressTracker;
use crate::output::Output;
use hafen_model::planted::{Planted, planted};
use hafen_model::{LeaseTiming, NodeId};
use hafen_state::Membership;
use std::time::Duration;

/// The pause between two takeovers by one node. Links that come and go must not keep the cluster electing.
const TAKEOVER_PAUSE: Duration = Duration::from_secs(10);
/// A node that does not reach the leader loses its stateless addresses, which is worse than another election.
const TAKEOVER_PAUSE_WITH_STATELESS_SERVICES: Duration = Duration::from_secs(2);
/// The first heartbeats after a gap still report that gap, so the reports must last for this many intervals.
const CONFIRMING_HEARTBEAT_COUNT: u32 = 5;
/// A broken link must be noticed in this fraction of `selfStopAfter`. On slow links, the age of the last renewal, the
/// election and the first renewal by the new leader use up the rest.
const LEASE_FRACTION_DIVISOR: u32 = 4;

#[derive(Debug, Clone, Default)]
pub(crate) struct LeadTakeover {
    needed_since: Option<Duration>,
    last_tried_at: Option<Duration>,
}

impl LeadTakeover {
    pub fn run(&mut self, cx: &Context, log_progress: &LogProgressTracker, out: &mut Output) {
        if !log_progress.is_up_to_date(cx) || !should_take_over(cx) {
            self.needed_since = None;
            return;
        }
        let needed_since = *self.needed_since.get_or_insert(cx.now);
        let pause =
            if cx.state.has_stateless_services() { TAKEOVER_PAUSE_WITH_STATELESS_SERVICES } else { TAKEOVER_PAUSE };
        if cx.elapsed(needed_since) >= cx.failure_detection().heartbeat * CONFIRMING_HEARTBEAT_COUNT
            && self.last_tried_at.is_none_or(|tried_at| cx.elapsed(tried_at) >= pause)
        {
            self.last_tried_at = Some(cx.now);
            out.log("standing for election, because this node reaches all others and the leader does not");
            out.emit(Effect::ReplaceLeader);
        }
    }
}

fn should_take_over(cx: &Context) -> bool {
    let Some(leader) = &cx.leadership.leader else { return false };
    if cx.leadership.is_self || cx.has_recently_stalled() || !hears(cx, leader) {
        return false;
    }
    if could_election_end_leases(cx) || !hears_all_online_nodes(cx) {
        return false;
    }
    let heard_nodes = || cx.state.nodes.keys().filter(|name| hears(cx, name));
    let online_nodes = Vec::from_iter(heard_nodes().filter(|name| cx.state.is_online(name)));
    // A node joins, or ends its suspicion, only through a leader that hears it. An election would delay its fencing.
    let is_being_fenced = |name: &NodeId| cx.state.is_suspect(name) && cx.state.is_fencing_worth_trying(name);
    let all_nodes = Vec::from_iter(heard_nodes().filter(|name| !is_being_fenced(name)));
    for nodes in [&all_nodes, &online_nodes] {
        if reaches_all(cx, leader, nodes) {
            return false;
        }
        if let Some(voter) = best_successor(cx, leader, nodes) {
            return voter == cx.node();
        }
    }
    voter_that_hears_isolated_node(cx, leader, &online_nodes) == Some(cx.node())
}

/// A node that hears too few voters stops its services, and only a leader that hears it can suspect it for that.
fn voter_that_hears_isolated_node<'a>(
    cx: &'a Context,
    leader: &NodeId,
    online_nodes: &[&NodeId],
) -> Option<&'a NodeId> {
    let is_missed = |name: &&&NodeId| hears_too_few_voters(cx, name) && reports_silence(cx, leader, name);
    let isolated_node = *online_nodes.iter().find(is_missed)?;
    let other_nodes = Vec::from_iter(online_nodes.iter().copied().filter(|name| *name != isolated_node));
    cx.leadership.voters.iter().find(|voter| {
        other_nodes.contains(voter)
            && !reports_silence(cx, voter, isolated_node)
            && reaches_all(cx, voter, &other_nodes)
    })
}

fn hears_too_few_voters(cx: &Context, name: &NodeId) -> bool {
    let Some(node) = cx.state.nodes.get(name) else { return false };
    let voters = Vec::from_iter(&cx.leadership.voters);
    let unheard_count = cx.contacts.count_voters_unheard_by(name, &node.incarnation.boot, &voters, cx.suspect_after());
    !cx.is_majority(voters.len() - unheard_count)
}

/// The voter that should lead in order to reach these nodes. One that shuts down, or whose fencing attempt is still open,
/// is the last choice.
fn best_successor<'a>(cx: &'a Context, leader: &NodeId, nodes: &[&NodeId]) -> Option<&'a NodeId> {
    let mut candidates = Vec::new();
    for voter in &cx.leadership.voters {
        let membership = cx.state.nodes.get(voter).map(|node| node.membership);
        if matches!(membership, Some(Membership::Online | Membership::Joining))
            && hears(cx, voter)
            && reaches_all(cx, voter, nodes)
            && reaches_all(cx, voter, &[leader])
        {
            candidates.push(voter);
        }
    }
    candidates.into_iter().min_by_key(|voter| !cx.state.is_online(voter) || cx.state.is_shutting_down(voter))
}

fn could_election_end_leases(cx: &Context) -> bool {
    cx.state.shortest_watchdog_lease().is_some_and(|lease| lease < LeaseTiming::DEFAULT.self_stop_after)
}

/// A link counts as broken after this time.
fn max_silence(cx: &Context) -> Duration {
    match cx.state.shortest_lease() {
        Some(lease) if !planted(Planted::LateTakeoverOfLead) => cx.suspect_after().min(lease / LEASE_FRACTION_DIVISOR),
        Some(_) | None => cx.suspect_after(),
    }
}

fn hears(cx: &Context, node: &NodeId) -> bool {
    node == cx.node() || cx.contacts.hears(node, max_silence(cx))
}

fn hears_all_online_nodes(cx: &Context) -> bool {
    cx.state.nodes.keys().all(|name| !cx.state.is_online(name) || hears(cx, name))
}

/// Whether heartbeats pass both ways between `node` and each of these nodes.
fn reaches_all(cx: &Context, node: &NodeId, nodes: &[&NodeId]) -> bool {
    let mut others = nodes.iter().filter(|other| **other != node);
    others.all(|other| !reports_silence(cx, node, other) && !reports_silence(cx, other, node))
}

fn reports_silence(cx: &Context, reporter: &NodeId, sender: &NodeId) -> bool {
    // This is what the others get to read. A new boot that has answered no heartbeat is heard, but is not reported.
    if reporter == cx.node() {
        return cx.contacts.peers.get(sender).is_none_or(|contact| contact.age > max_silence(cx));
    }
    let Some(node) = cx.state.nodes.get(reporter) else { return false };
    cx.contacts.count_voters_unheard_by(reporter, &node.incarnation.boot, &[sender], max_silence(cx)) > 0
}
