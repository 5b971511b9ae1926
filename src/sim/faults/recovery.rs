//! Undoes faults after a while, and ends all faults before the final checks.

use super::Fault;
use crate::schedule::Planned;
use crate::world::agents::{Mode, Thing};
use crate::world::excluded_hosts::Copy;
use crate::world::{Sim, What};
use hafen_model::*;
use hafen_state::{Command, NodeState, OverrideKind, Scope};

/// In one seed of this many, a machine is lost for good when the faults end. The others must continue without it.
const GONE: u64 = 4;

/// Something that is undone or completed later.
#[derive(Debug, Clone)]
pub enum Mend {
    Cut(Vec<(usize, usize)>),
    Tcp(Vec<(usize, usize)>),
    Lossy,
    Slow(usize),
    Device(usize),
    Agent(Thing),
    /// An operator removes an override.
    Lift(Scope, OverrideKind),
    LiftAll,
    Add(ResourceId, Box<Resource>),
    Unclone,
    Cleanup,
    /// Sets a machine back to a snapshot.
    Restore(usize, Copy),
    /// An operator states that the other nodes are off.
    State(usize, u64),
    /// Makes a learner a voter again.
    Vote(usize),
}

impl Sim {
    pub fn mend(&mut self, mend: Mend) {
        match mend {
            Mend::Cut(pairs) => {
                let held = |count: &mut usize| {
                    *count -= 1;
                    *count > 0
                };
                self.cut.retain(|pair, count| !pairs.contains(pair) || held(count));
            }
            Mend::Tcp(pairs) => pairs.iter().for_each(|pair| _ = self.tcp_cut.remove(pair)),
            Mend::Lossy => self.lossy.clear(),
            Mend::Slow(host) => self.hosts[host].slow = 0,
            Mend::Device(host) => self.hosts[host].device = Mode::Works,
            Mend::Agent(thing) => {
                for host in &mut self.hosts {
                    host.always.retain(|(broken, _), _| *broken != thing);
                }
            }
            Mend::Lift(scope, kind) => {
                if !self.clear_overrides(|known, of| *known == scope && *of == kind) {
                    self.at(1_000, What::Mend(Mend::Lift(scope, kind)));
                }
            }
            Mend::LiftAll => {
                // Moves are not undone.
                _ = self.clear_overrides(|_, kind| {
                    !matches!(kind, OverrideKind::Move { .. } | OverrideKind::Fence | OverrideKind::Shutdown)
                });
            }
            Mend::Add(name, resource) => {
                self.told(|| format!("-- git has {name} again"));
                self.spec.resources.insert(name, *resource);
                let mut builder = crate::build::Builder { spec: self.spec.clone() };
                builder.order("db", "web");
                self.spec = builder.spec;
                self.push();
            }
            Mend::Unclone => {
                if self.spec.clones.remove("webs").is_some() {
                    self.told(|| "-- git has one web again".to_owned());
                    self.push();
                }
            }
            Mend::Restore(host, copy) => self.restore_machine(host, copy),
            Mend::State(host, generation) => self.state_off(host, generation),
            Mend::Vote(host) => {
                if self.hosts[host].outcast.is_none() && !self.set_vote(host, true) {
                    self.at(500, What::Mend(Mend::Vote(host)));
                }
            }
            Mend::Cleanup => {
                // An operator switches on the hosts that stayed off, for example because they were fenced late or
                // repeatedly, or because the executor is gone. He also restarts a boot that a device wrongly reported
                // as off.
                for host in 0..self.hosts.len() {
                    let boot = self.boot_id(host);
                    let state = self.newest();
                    let burnt = state.nodes.get(&self.hosts[host].name).is_some_and(|node| node.burnt.contains(&boot));
                    if self.is_calm() && !self.hosts[host].stays_off {
                        if !self.hosts[host].powered {
                            self.power_on(host);
                        } else if burnt && self.hosts[host].up {
                            self.crash(host);
                            self.power_on(host);
                        }
                    }
                }
                self.cleanup();
                self.allow_rejoins();
                self.accept_losses();
            }
        }
    }

    /// A machine loses its power for good. The cluster must prove it off, and run its services on other nodes.
    fn lose_one(&mut self) {
        if self.hosts.len() < 3 || !self.rng.one_in(GONE) {
            return;
        }
        let host = self.rng.below(self.hosts.len());
        if self.can_be_missed(host) && !self.has_a_copy(host) {
            self.told(|| format!("-- n{} is lost for good", host + 1));
            self.hosts[host].stays_off = true;
            if self.hosts[host].up {
                self.crash(host);
            }
        }
    }

    /// Whether the cluster can continue without this host. Three conditions must hold. The other voters are a majority
    /// that has all committed entries. Another node may run resources. The host can be proven off without an operator:
    /// the cluster does not use devices that reported something false, and a lease counts only if the boot has armed
    /// its watchdog and is not about to withdraw that report.
    pub(crate) fn can_be_missed(&self, host: usize) -> bool {
        let name = &self.hosts[host].name;
        let voters = (0..self.hosts.len()).filter(|other| self.hosts[*other].votes).count();
        let comes_back = |other: &usize| !self.log.behind[*other] && !self.hosts[*other].stays_off;
        let votes = |other: &usize| *other != host && self.hosts[*other].votes && comes_back(other);
        let left = (0..self.hosts.len()).filter(votes).count();
        let runs = |(other, node): (&NodeId, &Node)| other != name && node.role.runs_resources();
        let known = self.newest().nodes.get(name);
        let lies =
            |planned: &Planned| matches!(planned.fault, Fault::Device { host: of, mode: Mode::Lies, .. } if of == host);
        let lied = self.hosts[host].lied_off.is_some()
            || self.faults.iter().any(lies)
            || known.is_some_and(|node| !node.contradicted.is_empty());
        let armed = |node: &NodeState| node.incarnation.boot == self.boot_id(host) && node.watchdog.is_some();
        let reports = |command: &Command| matches!(command, Command::Watchdog { node, .. } if node == name);
        let leased = known.is_some_and(armed) && !self.is_under_way(reports);
        let can_be_proven_off = !lied && (!self.watched || leased);
        left > voters / 2 && self.spec.nodes.iter().any(runs) && can_be_proven_off
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.told(|| "-- the faults end".into());
        self.healed = true;
        self.calm_at = self.now;
        self.cut.clear();
        self.tcp_cut.clear();
        self.lossy.clear();
        self.forgetful = 0;
        self.heal_files();
        self.lose_one();
        for host in 0..self.hosts.len() {
            let machine = &mut self.hosts[host];
            machine.broken.clear();
            machine.device = Mode::Works;
            machine.slow = 0;
            machine.bare_until = 0;
            (machine.paused_until, machine.stalled_until, machine.disk_until) = (0, 0, 0);
            let boot = machine.boot;
            if !machine.up && !machine.stays_off {
                self.power_on(host);
            }
            self.at(3_000, What::DaemonStart { host, boot });
        }
        for delay in [6_000, 20_000, 45_000, 70_000, 95_000] {
            self.at(delay, What::Mend(Mend::Cleanup));
            self.at(delay + 10, What::Mend(Mend::LiftAll));
            // An earlier push that was still in progress may have replaced this content, so push again.
            self.at(delay + 20, What::Push);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::Builder;
    use crate::schedule::Schedule;
    use std::collections::BTreeMap;

    #[test]
    fn a_node_that_withdraws_its_watchdog_report_is_not_lost_for_good() {
        let names = ["n1", "n2", "n3"];
        let mut builder = Builder::new(&names);
        names.iter().for_each(|node| builder.watchdog(node));
        let (levels, faults) = (BTreeMap::new(), Vec::new());
        let mut sim = Sim::new(&Schedule { seed: 1, cluster: 1, early: false, spec: builder.spec, levels, faults });
        sim.run_until(10_000).unwrap();
        assert!(sim.can_be_missed(1));
        let incarnation = sim.newest().nodes["n2"].incarnation.clone();
        let commands = vec![Command::Watchdog { node: "n2".into(), incarnation, report: None }];
        sim.at(3_000, What::Arrive { to: 0, commands, term: None, proposer: None });
        assert!(!sim.can_be_missed(1));
    }
}
