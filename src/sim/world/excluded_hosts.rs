//! Hosts that are excluded from the cluster. There are two kinds: a machine that was restored together with its memory,
//! and the hosts that an operator left behind when he continued the cluster on one node.
//!
//! The log sends nothing to such a host and asks it nothing. Once the host reaches a member, its daemon gets
//! `Event::Retired`. For a machine that went back in time, the leader gets `Event::Reverted`. Until then, the checkers
//! ignore what the host runs.

use super::machines::Host;
use super::{Sim, What};
use crate::faults::recovery::Mend;
use hafen_model::NodeId;
use hafen_reconcile::{Event, Retirement};
use hafen_state::{Command, SECTIONS_LEVEL};
use std::fmt;

/// The time between two reports of a machine that went back in time, ms.
const AGAIN: u64 = 2_000;
/// Time between the loss of the other nodes and the operator's statement that they are off, ms.
const STATES_AFTER: u64 = 1_500;

/// A snapshot of a machine with its memory and its disk.
#[derive(Clone)]
pub struct Copy {
    host: Box<Host>,
    stored: usize,
}

impl fmt::Debug for Copy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} with {} entries", self.host.name, self.stored)
    }
}

impl Sim {
    /// Whether a host takes part in the log.
    pub fn takes_part(&self, host: usize) -> bool {
        self.awake(host) && self.hosts[host].outcast.is_none()
    }

    /// Takes a snapshot of a machine, and restores it after `ms`.
    pub(crate) fn copy_machine(&mut self, host: usize, ms: u64) {
        // Watchdogs of restored machines are not simulated, and older programs do not fence such machines.
        let able = self.hosts[host].up && !self.watched && self.newest().feature_level >= SECTIONS_LEVEL;
        if able && self.hosts[host].outcast.is_none() {
            let copy = Copy { host: Box::new(self.hosts[host].clone()), stored: self.log.synced[host] };
            self.at(ms, What::Mend(Mend::Restore(host, copy)));
        }
    }

    pub(crate) fn restore_machine(&mut self, host: usize, copy: Copy) {
        let same_boot = self.hosts[host].up && self.hosts[host].boot == copy.host.boot;
        if !same_boot || self.hosts[host].outcast.is_some() || !self.can_be_missed(host) {
            return;
        }
        self.told(|| format!("-- n{} is set back to a snapshot of its memory", host + 1));
        self.crash(host);
        // The cluster decides whether the host votes, not the memory of the host.
        let votes = self.hosts[host].votes;
        self.hosts[host] = *copy.host;
        let machine = &mut self.hosts[host];
        machine.votes = votes;
        (machine.outcast, machine.stays_off) = (Some(Retirement::OldDisk), true);
        machine.inbox.clear();
        machine.ears.clear();
        let (boot, ops) = (machine.boot, machine.ops.keys().copied().collect::<Vec<_>>());
        let life = machine.daemon.as_mut().map(|daemon| {
            daemon.wakes_anew();
            daemon.life
        });
        for serial in ops {
            self.at(50, What::AgentDone { host, boot, serial });
        }
        if let Some(life) = life {
            self.at(1, What::Wake { host, life });
        }
        (self.log.synced[host], self.log.stored[host], self.log.behind[host]) = (copy.stored, copy.stored, true);
        self.log.views[host] = None;
        if self.log.leader == Some(host) {
            self.drop_leader();
        }
        let delay = self.rng.range(100, 1_500);
        self.at(delay, What::Outcast { host, boot });
    }

    /// An operator continues the cluster on one node alone. The other hosts are off or suspended, and come back after
    /// `back`.
    pub(crate) fn recover(&mut self, host: usize, back: u64) {
        let state = self.newest();
        let runs = self.spec.nodes.get(&self.hosts[host].name).is_some_and(|node| node.role.runs_resources());
        let whole = self.log.synced[host] >= self.log.committed && !self.log.behind[host];
        let able = self.takes_part(host) && self.hosts[host].votes && runs && whole;
        // Skip this for a cluster that is still starting, because it does not know yet what must run.
        if !able || state.feature_level < SECTIONS_LEVEL || self.hosts.iter().any(|other| other.outcast.is_some()) {
            return;
        }
        let generation = state.generation + 1;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            if self.rng.one_in(3) && self.hosts[other].up {
                self.hosts[other].paused_until = self.now + back;
            } else {
                self.cut_power(other, back);
            }
            self.hosts[other].outcast = Some(Retirement::LeftBehind);
            self.hosts[other].votes = false;
            let boot = self.hosts[other].boot;
            self.at(back + 100, What::Outcast { host: other, boot });
        }
        self.note_voters();
        self.drop_leader();
        self.at(STATES_AFTER, What::Mend(Mend::State(host, generation)));
    }

    /// The operator states that the other nodes are off. Repeats this until it is committed.
    pub(crate) fn state_off(&mut self, host: usize, generation: u64) {
        if self.newest().generation >= generation {
            return;
        }
        let names = self.hosts.iter().map(|other| other.name.clone());
        let off: Vec<NodeId> = names.filter(|name| *name != self.hosts[host].name).collect();
        let (node, by, reason) = (self.hosts[host].name.clone(), "ann".into(), "the others are gone".into());
        _ = self.operator(vec![Command::Recover { node, generation, off, by, reason }]);
        self.at(1_000, What::Mend(Mend::State(host, generation)));
    }

    /// An excluded host learns of its exclusion from any member that it reaches, and reports itself to the leader.
    pub(crate) fn outcast(&mut self, host: usize, boot: u64) {
        let Some(why) = self.hosts[host].outcast else { return };
        // Only for a restored machine: a left-behind machine may have rebooted since, and stays excluded.
        if why == Retirement::OldDisk && (self.hosts[host].boot != boot || !self.hosts[host].up) {
            return;
        }
        self.at(AGAIN, What::Outcast { host, boot });
        let reaches = |other: &usize| self.takes_part(*other) && self.linked(host, *other) && self.linked(*other, host);
        let reached: Vec<usize> = (0..self.hosts.len()).filter(reaches).collect();
        if !self.awake(host) || reached.is_empty() {
            return;
        }
        self.step(host, [Event::Retired(why)]);
        let leader = self.log.leader.filter(|leader| why == Retirement::OldDisk && reached.contains(leader));
        if let Some(leader) = leader {
            let (node, boot, why) = (self.hosts[host].name.clone(), self.boot_id(host), "it was restored".to_owned());
            self.step(leader, [Event::Reverted { node, boot, why }]);
        }
    }

    /// An excluded host that still runs, as a text; None if there is none.
    pub(crate) fn unsettled_outcast(&self) -> Option<String> {
        let keeps = |host: &&Host| match host.outcast {
            Some(Retirement::OldDisk) => host.up,
            Some(Retirement::LeftBehind) => {
                host.daemon.is_some() || host.services.values().any(|service| !service.is_nobodys())
            }
            None => false,
        };
        let kept = self.hosts.iter().find(keeps)?;
        Some(format!("{} is no longer a member of the cluster, and goes on", kept.name))
    }
}
