//! Checks that all evidence is true: a service whose claim has ended does not run, and a boot that was proven off is
//! off.

use super::Invariant;
use crate::world::Sim;
use crate::world::agents::thing_at;
use hafen_model::ResourceId;
use hafen_state::State;

/// Whether a commit has removed an unmanaged resource. Its services go on running without the cluster.
fn is_abandoned(before: &State, now: &State, resource: &ResourceId) -> bool {
    let listed = |state: &State| state.spec().and_then(|spec| spec.resources.get(resource)).map(|found| found.managed);
    listed(before) == Some(false) && listed(now).is_none()
}

impl Sim {
    pub(super) fn check_ended(&mut self, before: &State, state: &State) {
        for (key, claim) in &before.claims {
            if state.claims.get(key).is_some_and(|new| new.epoch == claim.epoch) {
                continue;
            }
            let host = self.host_of(&key.node);
            let same_boot = self.hosts[host].up && self.boot_id(host) == claim.incarnation.boot;
            let Some(definition) = before.definitions.get(&claim.definition) else { continue };
            let thing = thing_at(&key.instance, definition);
            if is_abandoned(before, state, &key.instance.resource) {
                // The service now counts as started by hand before any daemon began, so every node must find it there
                // before the cluster may start it again.
                self.hosts[host].services.entry(thing).and_modify(|service| service.by_hand = Some(0));
                continue;
            }
            let runs = self.hosts[host].services.get(&thing).is_some_and(|service| !service.is_nobodys());
            if same_boot && runs && !self.hosts[host].is_excused() {
                self.violated(Invariant::Evidence, format!("the claim on {key} ended although it runs there"));
            }
        }
    }

    /// Checks a daemon that exits. `clean`: it reports that no service of the cluster runs on its host any more.
    pub fn check_exit(&mut self, host: usize, clean: bool) {
        self.hosts[host].excuse_moved(self.now);
        let left = self.hosts[host].services.iter().filter(|(_, service)| !service.is_nobodys());
        let left: Vec<_> = left.map(|(thing, _)| thing.to_string()).collect();
        if clean && !left.is_empty() {
            self.violated(Invariant::Evidence, format!("n{} left while {left:?} run there", host + 1));
        }
    }

    pub(super) fn check_proven_off(&mut self, state: &State) {
        for host in 0..self.hosts.len() {
            let boot = self.boot_id(host);
            let burnt = state.nodes.get(&self.hosts[host].name).is_some_and(|node| node.burnt.contains(&boot));
            if !burnt || !self.hosts[host].up || self.hosts[host].is_excused() {
                continue;
            }
            // A node whose lease has expired may still be up. It released everything in time, and resets itself once it
            // learns of the expiry.
            let by_lease = state.nodes[&self.hosts[host].name].lease_over.as_ref() == Some(&boot);
            let keeps = self.hosts[host].services.values().any(|service| !service.is_nobodys());
            if !by_lease || keeps {
                self.violated(Invariant::Evidence, format!("{boot} was proven off, but it is not"));
            }
        }
    }
}
