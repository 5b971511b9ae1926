//! Boots that are over because their node has a new one.
//!
//! Input: the state, and which boots are heard. Output: the old boots for which the leader proposes `Rebooted`. That
//! command ends the claims of the old boot, so that the new one may join. If it cannot be proposed because two machines
//! have the same identity, there is a message for people.
//!
//! Invariants:
//! - a boot is not over if it was heard within `suspectAfter`, by this node or by a voter that reports it;
//! - a daemon decides nothing before it has listened for [`MIN_LISTEN_TIME`];
//! - a new boot counts only after it has answered a heartbeat that was sent after the old boot had joined;
//! - a boot of a machine that was replaced never counts.
//!
//! Deliberately absent: an old boot that is alive but cut off from all voters. It must be fenced.

use crate::Node;
use hafen_model::{BootId, NodeId};
use hafen_state::{Membership, Refusal};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a daemon listens before it decides that a boot is not heard. These are five heartbeats of the default
/// profile. A machine that is alive and has a network is heard within this time. A cold start of the cluster waits for
/// it.
const MIN_LISTEN_TIME: Duration = Duration::from_millis(500);
/// How long a refused join is normal: after a fast reboot, the old boot still counts for a moment. If it lasts longer,
/// an operator must act.
const REFUSED_JOIN_GRACE: Duration = Duration::from_secs(10);

/// Why this daemon may not join.
#[derive(Debug, Clone, Default)]
pub(crate) struct JoinBlocker {
    /// Since when, and which old boot still counts.
    old_boot: Option<(Duration, BootId)>,
}

impl JoinBlocker {
    /// Takes the answer to a `Join`.
    pub fn on_join_answered(&mut self, answer: &Result<(), Refusal>, now: Duration) {
        match answer {
            Err(Refusal::OldBootCounts { boot, .. }) => {
                let since = self.old_boot.as_ref().map_or(now, |(since, _)| *since);
                self.old_boot = Some((since, boot.clone()));
            }
            Err(_) => {}
            Ok(()) => *self = Self::default(),
        }
    }
}

impl Node {
    /// Old boots that are no longer heard, of nodes that have a new boot.
    pub(crate) fn superseded_boots(&self) -> BTreeMap<NodeId, BootId> {
        if self.now < self.stall_grace_until || self.now.saturating_sub(self.started_at) < MIN_LISTEN_TIME {
            return BTreeMap::new();
        }
        let within = self.suspect_after();
        let is_tracked = |name: &NodeId, membership| match membership {
            Membership::Online | Membership::Joining | Membership::Suspect => true,
            Membership::Left => self.state.claims_on(name).next().is_some(),
            Membership::Fenced => false,
        };
        let superseded = self.state.nodes.iter().filter(|(name, node)| {
            let old_boot = &node.incarnation.boot;
            is_tracked(name, node.membership)
                && self.has_newer_boot(name, old_boot, within)
                && !self.hears_boot(name, old_boot, within)
        });
        superseded.map(|(name, node)| (name.clone(), node.incarnation.boot.clone())).collect()
    }

    /// Whether a node has a newer boot than this one. The newer boot must have answered a heartbeat that was sent after
    /// this one had joined. Other heartbeats prove nothing: they may be recorded or delayed. They may also come from a
    /// boot that existed for a moment before this one and never joined.
    fn has_newer_boot(&self, name: &NodeId, old_boot: &BootId, within: Duration) -> bool {
        let is_newer = |boot: &BootId| {
            let node_state = self.state.nodes.get(name);
            boot != old_boot && !node_state.is_some_and(|node| node.has_boot_ended(boot))
        };
        if name == &self.config.node {
            return is_newer(&self.config.incarnation.boot);
        }
        let nonce = self.leader_duties.join_nonce(name);
        let is_alive = |boot: &BootId| nonce.is_some_and(|nonce| self.contacts.has_echoed(name, boot, nonce));
        let contact = self.contacts.peers.get(name);
        contact.is_some_and(|contact| is_newer(&contact.boot) && contact.age < within && is_alive(&contact.boot))
    }

    /// Whether this boot was heard recently, by this node or by a voter that reports it.
    fn hears_boot(&self, name: &NodeId, boot: &BootId, within: Duration) -> bool {
        let voter_hears = |voter: &NodeId| self.contacts.reports_hearing(voter, name, boot, within) == Some(true);
        self.contacts.age(name, boot).is_some_and(|age| age <= within) || self.leadership.voters.iter().any(voter_hears)
    }

    /// Problems that an operator must know about and that are not in the agreed state.
    pub fn troubles(&self) -> Vec<String> {
        let mut problems = self.fenced_boot_problems();
        problems.extend(self.lease_problem());
        problems.extend(self.no_leader_problem());
        problems.extend(self.exec_problems());
        problems.extend(self.refusal_problems());
        let me = &self.config.node;
        if let Some((since, boot)) = &self.join_blocker.old_boot
            && self.now.saturating_sub(*since) >= REFUSED_JOIN_GRACE
        {
            problems.push(format!(
                "this machine is not let in: another machine with the identity of {me} is alive (boot {boot}); switch \
                 one of them off, or join this one as a new node"
            ));
        }
        let within = self.suspect_after();
        let recently = (within / 2).max(MIN_LISTEN_TIME);
        for (name, contact) in self.contacts.peers.iter().filter(|(_, contact)| contact.age <= recently) {
            if let Some((other_boot, _)) = contact.other_boots.iter().find(|(_, age)| **age <= recently) {
                let boot = &contact.boot;
                problems
                    .push(format!("two machines have the identity of {name}: boots {boot} and {other_boot} are heard"));
            }
        }
        problems
    }
}
