//! Boots that are over because their node has a new one.
//!
//! Input: the state, and which boots are heard. Output: the old boots for which the leader proposes `Rebooted`. That
//! command ends the claims of the old boot, so that the new one may join. If it cannot be proposed because two machines
//! have the same identity, there is a message for people.
//!
//! Invariants:
//! - a boot is not over if it was heard within `suspectAfter`, by this node or by a voter that reports it;
//! - a daemon decides nothing before it has listened for [`LISTEN`];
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
const LISTEN: Duration = Duration::from_millis(500);
/// How long a refused join is normal: after a fast reboot, the old boot still counts for a moment. If it lasts longer,
/// an operator must act.
const PATIENCE: Duration = Duration::from_secs(10);

/// Why this daemon may not join.
#[derive(Debug, Clone, Default)]
pub(crate) struct Barred {
    /// Since when, and which old boot still counts.
    by: Option<(Duration, BootId)>,
}

impl Barred {
    /// Takes the answer to a `Join`.
    pub fn answered(&mut self, answer: &Result<(), Refusal>, now: Duration) {
        match answer {
            Err(Refusal::OldBootCounts { boot, .. }) => {
                let since = self.by.as_ref().map_or(now, |(since, _)| *since);
                self.by = Some((since, boot.clone()));
            }
            Err(_) => {}
            Ok(()) => *self = Self::default(),
        }
    }
}

impl Node {
    /// Old boots that are no longer heard, of nodes that have a new boot.
    pub(crate) fn reboots(&self) -> BTreeMap<NodeId, BootId> {
        if self.now < self.deaf_until || self.now.saturating_sub(self.started) < LISTEN {
            return BTreeMap::new();
        }
        let within = self.suspect_after();
        let counts = |name: &NodeId, membership| match membership {
            Membership::Online | Membership::Joining | Membership::Suspect => true,
            Membership::Left => self.state.claims_on(name).next().is_some(),
            Membership::Fenced => false,
        };
        let over = self.state.nodes.iter().filter(|(name, node)| {
            let old = &node.incarnation.boot;
            counts(name, node.membership) && self.is_back(name, old, within) && !self.hears_boot(name, old, within)
        });
        over.map(|(name, node)| (name.clone(), node.incarnation.boot.clone())).collect()
    }

    /// Whether a node has a newer boot than this one. The newer boot must have answered a heartbeat that was sent after
    /// this one had joined. Other heartbeats prove nothing: they may be recorded or delayed. They may also come from a
    /// boot that existed for a moment before this one and never joined.
    fn is_back(&self, name: &NodeId, old: &BootId, within: Duration) -> bool {
        let newer = |boot: &BootId| {
            let known = self.state.nodes.get(name);
            boot != old && !known.is_some_and(|node| node.is_over(boot))
        };
        if name == &self.config.node {
            return newer(&self.config.incarnation.boot);
        }
        let nonce = self.duties.after_join(name);
        let lives = |boot: &BootId| nonce.is_some_and(|nonce| self.contacts.answered(name, boot, nonce));
        let contact = self.contacts.peers.get(name);
        contact.is_some_and(|contact| newer(&contact.boot) && contact.age < within && lives(&contact.boot))
    }

    /// Whether this boot was heard recently, by this node or by a voter that reports it.
    fn hears_boot(&self, name: &NodeId, boot: &BootId, within: Duration) -> bool {
        let says = |voter: &NodeId| self.contacts.says_heard(voter, name, boot, within) == Some(true);
        self.contacts.age(name, boot).is_some_and(|age| age <= within) || self.leadership.voters.iter().any(says)
    }

    /// Problems that an operator must know about and that are not in the agreed state.
    pub fn troubles(&self) -> Vec<String> {
        let mut troubles = self.burnt_troubles();
        troubles.extend(self.lease_troubles());
        troubles.extend(self.unled_trouble());
        troubles.extend(self.unrun_troubles());
        troubles.extend(self.refusal_troubles());
        let me = &self.config.node;
        if let Some((since, boot)) = &self.barred.by
            && self.now.saturating_sub(*since) >= PATIENCE
        {
            troubles.push(format!(
                "this machine is not let in: another machine with the identity of {me} is alive (boot {boot}); switch \
                 one of them off, or join this one as a new node"
            ));
        }
        let within = self.suspect_after();
        let now = (within / 2).max(LISTEN);
        for (name, contact) in self.contacts.peers.iter().filter(|(_, contact)| contact.age <= now) {
            if let Some((other, _)) = contact.others.iter().find(|(_, age)| **age <= now) {
                let boot = &contact.boot;
                troubles.push(format!("two machines have the identity of {name}: boots {boot} and {other} are heard"));
            }
        }
        troubles
    }
}
