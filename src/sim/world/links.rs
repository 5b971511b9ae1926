//! The simulated network: which messages arrive, with which delay, and which nodes hear each other.
//!
//! Heartbeats are processed as in the daemon: they wait in an inbox with their arrival time until the daemon reads
//! them, and the real [`Table`] evaluates them. A simplified table would hide the errors of the real one.

use super::{BEAT, Sim, What};
use hafen_heartbeat::contacts::Table;
use hafen_heartbeat::datagram::Beat;
use hafen_model::{BootId, Detection, NodeId};
use hafen_reconcile::{Contacts, Event, Paces, Retirement};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What the checkers know about one host that hears another.
#[derive(Debug, Clone)]
pub struct Ear {
    boot: BootId,
    at: u64,
    /// Since when the heartbeats have arrived without a gap.
    steady_since: u64,
}

/// Heartbeats that are further apart than this, ms, have a gap.
const GAP: u64 = 1_000;
/// How long after a round of heartbeats the hosts read them, ms. All heartbeats without an extra delay have arrived by
/// then.
const LOOK: u64 = 15;
/// The maximum number of heartbeats that wait for a daemon or are on their way to it. Further ones are lost, as with a
/// full buffer.
const INBOX: usize = 128;
/// On a lossy link, this percentage of the heartbeats arrives twice, the second time up to [`STRAY`] ms later.
const DOUBLED: u64 = 20;
const STRAY: u64 = 4_000;

impl Sim {
    /// Whether requests from one host reach another. Ignores random losses.
    pub fn linked(&self, from: usize, to: usize) -> bool {
        self.beats_reach(from, to) && !self.tcp_cut.contains(&(from, to))
    }

    /// Whether heartbeats from one host reach another. They use their own protocol, so a firewall may let them pass and
    /// block requests.
    pub(crate) fn beats_reach(&self, from: usize, to: usize) -> bool {
        from == to || !self.cut.contains_key(&(from, to))
    }

    /// Whether the cluster has continued without this host. Such a host has other keys, or none.
    fn is_left_behind(&self, host: usize) -> bool {
        self.hosts[host].outcast == Some(Retirement::LeftBehind)
    }

    pub fn is_lossy(&mut self, from: usize, to: usize) -> bool {
        match self.lossy.get(&(from, to)).copied() {
            Some(percent) => self.rng.percent(percent),
            None => false,
        }
    }

    /// The delay of a message, ms.
    pub fn travel(&mut self, from: usize, to: usize) -> u64 {
        self.rng.range(1, 12) + self.hosts[from].slow.max(self.hosts[to].slow)
    }

    /// Whether a host has a daemon that runs and is not suspended.
    pub fn awake(&self, host: usize) -> bool {
        let machine = &self.hosts[host];
        machine.up && machine.daemon.is_some() && machine.paused_until.max(machine.stalled_until) <= self.now
    }

    /// Holds elections and sends the heartbeats of all hosts.
    pub fn beat(&mut self) {
        self.elect();
        for from in 0..self.hosts.len() {
            if !self.awake(from) {
                continue;
            }
            // Read the inbox first, as the heartbeat thread does, so that the beat contains current information about
            // the other nodes.
            self.hear(from);
            let now = self.hosts[from].monotonic(self.now);
            let name = self.hosts[from].name.clone();
            let wall = self.wall(from);
            let Some(daemon) = &mut self.hosts[from].daemon else { continue };
            daemon.table.keep_pace(daemon.node.own_pace());
            let (seq, pace, heard) = (daemon.table.next_seq(now), daemon.table.pace(now, wall), daemon.table.heard());
            let beat = Beat { from: name, incarnation: daemon.incarnation.clone(), seq, link: 0, pace, heard };
            let beat = Arc::new(beat);
            for to in 0..self.hosts.len() {
                if from != to && self.beats_reach(from, to) && !self.is_left_behind(from) && !self.is_left_behind(to) {
                    self.send_beat(from, to, &beat);
                }
            }
        }
        self.at(LOOK, What::Look);
        self.at(BEAT, What::Beat);
    }

    /// Sends a heartbeat. It may be lost, or arrive twice.
    fn send_beat(&mut self, from: usize, to: usize, beat: &Arc<Beat>) {
        let lossy = self.lossy.contains_key(&(from, to));
        if self.is_lossy(from, to) {
            return;
        }
        let at = self.now + self.travel(from, to);
        let again = (lossy && self.rng.percent(DOUBLED)).then(|| at + self.rng.range(1, STRAY));
        for at in [Some(at), again].into_iter().flatten() {
            if self.hosts[to].inbox.len() < INBOX {
                self.hosts[to].inbox.push((at, Arc::clone(beat)));
            }
        }
    }

    /// Passes the news from heartbeats and from the log to every daemon.
    pub fn look(&mut self) {
        let newest = self.states.len() - 1;
        for host in 0..self.hosts.len() {
            if !self.awake(host) {
                continue;
            }
            let Some((life, seen)) = self.hosts[host].daemon.as_ref().map(|d| (d.life, d.seen)) else { continue };
            let fed = self.log.leader.is_some_and(|leader| self.linked(leader, host));
            if fed && seen < newest {
                self.at(20, What::Deliver { host, life });
            }
            self.hear(host);
            let lease = self.lease(host);
            let (contacts, paces) = self.contacts(host);
            let mut events =
                vec![Event::Leadership(self.leadership(host)), Event::Paces(paces), Event::Contacts(contacts)];
            if self.watched {
                events.extend(lease);
                events.extend(self.confirm(host));
            }
            self.step(host, events);
        }
        self.check_alone();
        self.check_followers();
    }

    /// The lease of a host, if it has changed.
    fn lease(&mut self, host: usize) -> Option<Event> {
        let daemon = self.hosts[host].daemon.as_mut()?;
        let sent = daemon.table.contacts().lease?;
        (daemon.lease.replace(sent) != Some(sent)).then_some(Event::Lease { sent })
    }

    /// Makes a daemon read the heartbeats that have arrived.
    fn hear(&mut self, host: usize) {
        let (now, resumed) = (self.now, self.hosts[host].paused_until);
        let mut came = Vec::new();
        self.hosts[host].inbox.retain(|(at, beat)| {
            let here = *at <= now;
            if here {
                // A suspended machine receives nothing until it resumes.
                came.push(((*at).max(resumed), Arc::clone(beat)));
            }
            !here
        });
        came.sort_by_key(|(at, _)| *at);
        let clock = self.hosts[host].monotonic(now);
        let Some(daemon) = &mut self.hosts[host].daemon else { return };
        daemon.table.wake(clock);
        for (at, beat) in came {
            let arrived = self.hosts[host].monotonic(at);
            let Some(daemon) = &mut self.hosts[host].daemon else { return };
            // Same rule as in the heartbeat thread: a beat that was not there at the last reading arrived after it.
            let arrived = arrived.max(daemon.table.contacts().as_of);
            let counts = daemon.table.accept(&beat, arrived).is_ok() && {
                // A beat counts only if its boot represents the peer. A boot that has never heard this host may be a
                // recording, so a boot that has heard it comes first.
                let peer = daemon.table.contacts().peers.get(&beat.from);
                peer.and_then(|peer| peer.current()).is_some_and(|boot| boot.incarnation == beat.incarnation)
            };
            if counts {
                let from = self.host_of(&beat.from);
                self.hosts[host].note_ear(from, &beat.incarnation.boot, at);
            }
        }
        if let Some(daemon) = &mut self.hosts[host].daemon {
            daemon.table.drained(clock);
        }
    }

    /// The heartbeat table of a daemon that starts. It listens for all other hosts.
    pub fn new_table(&self, host: usize, counter: u64) -> Table {
        let machine = &self.hosts[host];
        let (now, interval) = (machine.monotonic(self.now), Duration::from_millis(BEAT));
        let incarnation = hafen_model::Incarnation { boot: self.boot_id(host), counter };
        let stall = Detection::DEFAULT.suspect_after / 2;
        let mut table = Table::new(machine.name.clone(), incarnation, interval, stall, now);
        let peers: BTreeMap<NodeId, usize> = self.hosts.iter().map(|host| (host.name.clone(), 1)).collect();
        table.set_peers(&peers, now);
        table
    }

    /// Whether an awake host has heard this boot of another host without a gap for at least `ms`.
    pub fn hears_steadily(&self, host: usize, other: usize, boot: &BootId, ms: u64) -> bool {
        let ear = self.hosts[host].ears.get(&other);
        let steady = |ear: &Ear| self.now - ear.at <= GAP && self.now - ear.steady_since >= ms;
        self.awake(host) && ear.is_some_and(|ear| &ear.boot == boot && steady(ear))
    }

    fn contacts(&self, host: usize) -> (Contacts, Paces) {
        let daemon = self.hosts[host].daemon.as_ref();
        let read = |table: &Table| (Contacts::of(table.contacts()), Paces::of(table.contacts(), None));
        daemon.map(|daemon| read(&daemon.table)).unwrap_or_default()
    }
}

impl super::machines::Host {
    fn note_ear(&mut self, from: usize, boot: &BootId, at: u64) {
        let known = self.ears.get(&from).filter(|old| &old.boot == boot && at.saturating_sub(old.at) <= GAP);
        let steady_since = known.map_or(at, |old| old.steady_since);
        self.ears.insert(from, Ear { boot: boot.clone(), at, steady_since });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::Builder;
    use crate::schedule::{Schedule, operations_of};
    use hafen_model::Strength;

    /// Three nodes on which db has run for a long time. It prefers n2.
    fn three() -> Sim {
        let mut builder = Builder::new(&["n1", "n2", "n3"]);
        builder.resources(&["db"]);
        builder.locate("db", "n2", Strength::Preferred, 5);
        builder.spec.resources.values_mut().for_each(operations_of);
        let (levels, faults) = (BTreeMap::new(), Vec::new());
        let mut sim = Sim::new(&Schedule { seed: 1, cluster: 1, early: false, spec: builder.spec, levels, faults });
        sim.run_until(30_000).unwrap();
        assert_eq!(runs_on(&sim), [1]);
        sim
    }

    fn runs_on(sim: &Sim) -> Vec<usize> {
        (0..3).filter(|host| !sim.hosts[*host].services.is_empty()).collect()
    }

    /// Blocks all requests between this host and the others. Heartbeats still pass.
    fn cut_tcp(sim: &mut Sim, host: usize) {
        let others: Vec<usize> = (0..3).filter(|other| *other != host).collect();
        sim.tcp_cut.extend(others.iter().flat_map(|other| [(host, *other), (*other, host)]));
    }

    #[test]
    fn what_runs_on_a_node_that_is_heard_but_not_reached_is_taken_over() {
        let mut sim = three();
        cut_tcp(&mut sim, 1);
        sim.run_until(sim.now + 12_000).unwrap();
        assert_eq!(runs_on(&sim), [1], "it may be back at any moment");
        sim.run_until(sim.now + 13_000).unwrap();
        assert!(matches!(runs_on(&sim)[..], [0 | 2]), "{:?}", runs_on(&sim));
    }

    #[test]
    fn where_no_requests_come_through_at_all_everything_stays_as_it_is() {
        let mut sim = three();
        (0..3).for_each(|host| cut_tcp(&mut sim, host));
        sim.run_until(sim.now + 60_000).unwrap();
        assert_eq!(runs_on(&sim), [1]);
        sim.tcp_cut.clear();
        sim.run_until(sim.now + 60_000).unwrap();
        assert_eq!((runs_on(&sim), sim.stats.fences), (vec![1], 0));
    }
}
