//! Checks nodes without a quorum: they begin nothing new, and stop in time the services that need a quorum.

use super::{Act, Invariant};
use crate::world::Sim;
use crate::world::agents::Service;
use hafen_model::{ActionKind, QuorumLoss};
use hafen_state::OverrideKind;

/// The time in which a node without a majority must stop the services that need one, ms. It covers the detection, and
/// stops of three seconds each for three services that depend on each other.
const STOPPED_WITHIN: u64 = 14_000;

impl Sim {
    pub(super) fn check_quorum_act(&mut self, act: &Act<'_>) {
        let kind = act.request.kind;
        let migrates = matches!(kind, ActionKind::MigrateTo | ActionKind::MigrateFrom);
        let begins = migrates || matches!(kind, ActionKind::Promote | ActionKind::Reload);
        if act.isolated && begins {
            self.violated(Invariant::Quorum, format!("{} without a quorum", act.what));
        }
    }

    /// Checks all hosts without a majority. Called once per heartbeat interval.
    pub fn check_alone(&mut self) {
        for host in 0..self.hosts.len() {
            if !self.awake(host) || !self.hosts[host].votes || self.hears_majority(host) {
                self.checks.alone.remove(&host);
                continue;
            }
            let joined = self.hosts[host].daemon.as_ref().is_some_and(|daemon| {
                let known = self.states[daemon.seen].nodes.get(&self.hosts[host].name);
                known.is_some_and(|node| node.incarnation == daemon.incarnation)
            });
            if !joined {
                // A daemon touches no service before it has joined, so the time counts from its join.
                self.checks.alone.insert(host, self.now);
                continue;
            }
            let since = *self.checks.alone.entry(host).or_insert(self.now);
            self.hosts[host].excuse_moved(since);
            let hands_off = self.hosts[host].daemon.as_ref().is_some_and(|daemon| {
                let overrides = &self.states[daemon.seen].overrides;
                overrides.values().any(|o| matches!(o.kind, OverrideKind::Maintenance))
            });
            if hands_off {
                // During maintenance a daemon stops nothing, so the time counts from when it learns of the end.
                self.checks.alone.insert(host, self.now);
                continue;
            }
            if self.now - since <= STOPPED_WITHIN || self.hosts[host].is_excused() {
                continue;
            }
            let machine = &self.hosts[host];
            let loss = |service: &Service| service.params.resource.quorum_loss;
            // If one service keeps running without a quorum, the others may stay too, because it may need them.
            if machine.services.values().any(|service| loss(service) != QuorumLoss::Stop) || self.holds_on(host) {
                continue;
            }
            let keeps = machine.services.iter().find(|(_, service)| !service.is_nobodys());
            // A daemon that started a short time ago has not had enough time to stop everything.
            let failed = machine.daemon.as_ref().is_some_and(|daemon| self.now - daemon.started < STOPPED_WITHIN);
            let trouble = self.checks.troubled.iter().any(|(other, _)| *other == host);
            if let Some((thing, _)) = keeps.filter(|_| !failed && !trouble) {
                let what = format!("{thing} runs on n{} after {} ms without a quorum", host + 1, self.now - since);
                self.violated(Invariant::Quorum, what);
            }
        }
    }

    fn hears_majority(&self, host: usize) -> bool {
        let voters = (0..self.hosts.len()).filter(|other| self.hosts[*other].votes).count();
        let heard = |other: &usize| {
            self.hosts[*other].votes && (*other == host || (self.beats_reach(*other, host) && self.awake(*other)))
        };
        (0..self.hosts.len()).filter(heard).count() > voters / 2
    }

    /// Whether a host knows of an own claim on a resource that keeps running without a quorum.
    fn holds_on(&self, host: usize) -> bool {
        let machine = &self.hosts[host];
        let Some(daemon) = &machine.daemon else { return false };
        let known = &self.states[daemon.seen];
        known.claims_on(&machine.name).any(|(_, claim)| {
            let definition = known.definitions.get(&claim.definition);
            definition.is_some_and(|definition| definition.resource.quorum_loss != QuorumLoss::Stop)
        })
    }
}
