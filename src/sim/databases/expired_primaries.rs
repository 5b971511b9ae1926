//! A database with `waitForFencing: false`: whom its replicas follow, and the clients of a primary that has lost its lease.

use crate::world::Sim;
use hafen_model::ResourceId;
use hafen_state::PrimaryToFollow;

impl Sim {
    fn unfenced_database(&self) -> Option<&ResourceId> {
        let spec = self.newest_state().spec()?;
        spec.stateless.iter().find(|name| spec.is_unfenced_database(name))
    }

    pub(super) fn update_primaries_to_follow(&mut self) {
        let Some(resource) = self.unfenced_database().cloned() else { return };
        let Some(data) = &mut self.write_histories else { return };
        for (host, machine) in self.hosts.iter().enumerate() {
            let Some(daemon) = &machine.daemon else { continue };
            let state = &self.states[daemon.state_index];
            if state.nodes.get(&machine.name).is_some_and(|record| record.incarnation == daemon.incarnation) {
                data.primaries_to_follow.insert(host, (machine.boot_count, state.primary_to_follow(&resource)));
            }
        }
    }

    /// With fencing there is only one primary, so any replica may follow it.
    pub(super) fn may_follow(&self, host: usize, primary: usize) -> bool {
        let (Some(_), Some(data)) = (self.unfenced_database(), &self.write_histories) else { return true };
        let Some((boot_count, primary_to_follow)) = data.primaries_to_follow.get(&host) else { return false };
        let is_named = match primary_to_follow {
            PrimaryToFollow::Nobody => false,
            PrimaryToFollow::On(node) => *node == self.hosts[primary].name,
            // It takes the first that answers.
            PrimaryToFollow::Any => !(0..primary).any(|other| self.runs_promoted_database(other)),
        };
        is_named && *boot_count == self.hosts[host].boot_count && !self.runs_promoted_database(host)
    }

    fn runs_promoted_database(&self, host: usize) -> bool {
        let Some(data) = &self.write_histories else { return false };
        self.hosts[host].services.get(&data.service_id).is_some_and(|service| service.is_promoted)
    }

    /// These clients use the node's own address.
    pub fn write_to_expired_primaries(&mut self) {
        if self.unfenced_database().is_none() {
            return;
        }
        for host in 0..self.hosts.len() {
            let has_expired =
                self.write_histories.as_ref().is_some_and(|data| self.has_lost_lease_of(host, &data.service_id));
            let is_running =
                self.runs_promoted_database(host) && self.hosts[host].machine_paused_until_ms <= self.now_ms;
            if has_expired && is_running && self.write_and_replicate(host) {
                self.check_has_acknowledged_writes(host);
                self.acknowledge_writes(host);
            }
        }
    }
}
