//! A node holds its lease while a quorum of the voters grants its heartbeats, whatever the leader and the disks do.
//! This module decides whose heartbeats this node grants, and when its own lease was renewed. `leader::peer_leases`
//! decides when the lease of another node has expired.
//!
//! `e2e/models/lease.pml` has the rules, and shows why each is needed. Two are stricter here:
//! - a node is granted only if it has applied the last change of the members, not the last but one;
//! - a restarted daemon may know less than its predecessor, whose reports the leader still counts. So until its Join is
//!   applied, it grants only what that daemon has granted last, and nothing if that is unknown.

use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use hafen_heartbeat::contacts::{LeaseGrants, LeaseSnapshot};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, NodeId};
use hafen_state::voters::{AppliedVoters, highest_reached_by_majority};
use hafen_state::{Membership, NodeState};
use std::time::Duration;

/// Each renewal sets the lifetimes of all addresses, which is too much work for every heartbeat.
const MIN_RENEWAL_STEP: Duration = Duration::from_millis(150);

#[derive(Debug, Clone, Default)]
pub(crate) struct LeaseGranter {
    /// What the previous daemon of this boot has granted last.
    inherited: LeaseGrants,
    /// It stays set when the node leaves or is fenced, because its daemon votes until it ends.
    has_applied_join: bool,
    /// What the last [`Effect::GrantLeases`] has asked for.
    grants: Option<LeaseGrants>,
    renewed_at: Option<Duration>,
}

impl LeaseGranter {
    pub fn inherit(&mut self, grants: LeaseGrants) {
        self.inherited = grants;
    }

    /// Updates the grants of this node. Returns when its own lease was last renewed.
    pub fn run(&mut self, cx: &Context, out: &mut Output) -> Option<Duration> {
        let voters = cx.lease_voters()?;
        let grants = self.wanted_grants(cx, voters);
        if let Some(sent_at) = own_lease_start(cx, voters, &grants)
            && self.renewed_at.is_none_or(|renewed_at| sent_at >= renewed_at + MIN_RENEWAL_STEP)
        {
            self.renewed_at = Some(sent_at);
        }
        if self.grants.as_ref() != Some(&grants) {
            self.grants = Some(grants.clone());
            out.emit(Effect::GrantLeases(grants));
        }
        self.renewed_at
    }

    fn wanted_grants(&mut self, cx: &Context, voters: &AppliedVoters) -> LeaseGrants {
        let mut grants = LeaseGrants { min_applied_index: voters.changed_at, ..LeaseGrants::default() };
        for (name, node) in &cx.state.nodes {
            if may_renew_lease(node, &node.incarnation.boot) || planted(Planted::SuspectNodeIsGranted) {
                grants.boots.insert(name.clone(), node.incarnation.boot.clone());
            }
        }
        self.has_applied_join |= cx.has_joined();
        if !self.has_applied_join {
            grants.restrict_to(&self.inherited);
        }
        grants
    }
}

/// The lease of a suspect node is never renewed, because the leader waits for its expiry.
pub(crate) fn may_renew_lease(node: &NodeState, boot: &BootId) -> bool {
    let is_member = matches!(node.membership, Membership::Online | Membership::Joining);
    is_member && node.incarnation.boot == *boot && !node.fenced_boots.contains(boot)
}

/// When this node sent the newest heartbeat such that a quorum has granted it or a later one.
fn own_lease_start(cx: &Context, voters: &AppliedVoters, own_grants: &LeaseGrants) -> Option<Duration> {
    let boot = &cx.incarnation().boot;
    let is_suspect = cx
        .own_node_state()
        .is_some_and(|node| node.membership == Membership::Suspect && node.incarnation.boot == *boot);
    // The voters may be newer than the state, which would then lack a suspicion from before their change.
    if is_suspect || cx.is_boot_fenced() || cx.state.index < voters.changed_at {
        return None;
    }
    let LeaseSnapshot { last_sent_at, granted_at, .. } = &cx.leases;
    let granted_by = |voter: &NodeId| {
        if voter != cx.node() {
            return granted_at.get(voter).copied();
        }
        if own_grants.includes(voter, boot, cx.state.index) { *last_sent_at } else { None }
    };
    // A node of a pair may continue alone with a vote whose entry is not committed. So the voters at the end of this
    // node's log must agree too.
    let by_newest_voters = highest_reached_by_majority(cx.leadership.voters.iter().map(granted_by));
    voters.highest_reached_by_quorum(granted_by).min(by_newest_voters)
}
