//! Says what happens to the records of a resource when a commit renames or removes it.

use crate::State;
use hafen_model::{Digest, ResourceId};
use std::collections::{BTreeMap, BTreeSet};

/// A collection with one entry for each resource.
trait ByResource {
    fn retain_resources(&mut self, keep: &dyn Fn(&ResourceId) -> bool);
    fn rename(&mut self, old_name: &ResourceId, new_name: &ResourceId);
}

struct Records<'a> {
    entries: &'a mut dyn ByResource,
    follows_rename: bool,
    /// Whether the entry of a removed resource stays while the resource has a claim.
    stays_until_stopped: bool,
}

impl State {
    /// The pattern has no `..`, so a new field does not compile until it is listed here.
    fn resource_records(&mut self) -> Vec<Records<'_>> {
        let State {
            reprobe_since,
            durations,
            started_guests,
            fenced_for_stop,
            rollout,
            halted,
            outgoing_primaries,
            first_positions,
            jobs,
            // `prune_unreferenced_records` and `apply_renames` have special rules for these.
            specs: _,
            definitions: _,
            probes: _,
            history: _,
            primaries: _,
            data_locations: _,
            excused_claims: _,
            overrides: _,
            // These end by the rules of their own modules, and keep the previous name until then.
            current_definitions: _,
            claims: _,
            reloads: _,
            assignment: _,
            notices: _,
            file_reports: _,
            disks: _,
            guest_records: _,
            awaited_monitors: _,
            updates: _,
            switchovers: _,
            replacements: _,
            adopted_reservations: _,
            restarts: _,
            leases: _,
            probed_addresses: _,
            earlier_probes: _,
            // These are not about single resources.
            suspect_since: _,
            awaited_link_confirmations: _,
            check_reports: _,
            target: _,
            last_good: _,
            feature_level: _,
            generation: _,
            index: _,
            now_ms: _,
            last_epoch: _,
            unused_held: _,
            uploads: _,
            admitted: _,
            tokens: _,
            nodes: _,
            attempts: _,
            last_attempt: _,
            verified_fencing_levels: _,
            last_override: _,
            leader: _,
            alarms: _,
            tickets: _,
            outbox: _,
            disk_rollbacks: _,
            distrusted_devices: _,
            previously_distrusted: _,
            cluster_attributes: _,
            node_numbers: _,
            sessions: _,
            last_disk_win: _,
            notifications: _,
            token_details: _,
            keys: _,
            fencing_latencies: _,
            observations: _,
            fenced_for_stop_until_ms: _,
            clock_set_back_ms: _,
            without_quorum: _,
            origin: _,
        } = self;
        vec![
            Records { entries: reprobe_since, follows_rename: false, stays_until_stopped: false },
            Records { entries: &mut rollout.found_running, follows_rename: false, stays_until_stopped: false },
            Records { entries: outgoing_primaries, follows_rename: false, stays_until_stopped: false },
            Records { entries: first_positions, follows_rename: false, stays_until_stopped: false },
            Records { entries: jobs, follows_rename: true, stays_until_stopped: false },
            Records { entries: halted, follows_rename: true, stays_until_stopped: false },
            Records { entries: fenced_for_stop, follows_rename: true, stays_until_stopped: true },
            Records { entries: durations, follows_rename: false, stays_until_stopped: true },
            Records { entries: started_guests, follows_rename: false, stays_until_stopped: true },
        ]
    }

    pub(super) fn rename_records(&mut self, old_name: &ResourceId, new_name: &ResourceId) {
        for records in self.resource_records() {
            if records.follows_rename {
                records.entries.rename(old_name, new_name);
            }
        }
    }

    /// Drops definitions, specs, probes and history that nothing refers to any more.
    pub(crate) fn prune_unreferenced_records(&mut self) {
        let needed_specs: Vec<Digest> = self.target.iter().chain(&self.last_good).map(|target| target.spec).collect();
        self.specs.retain(|digest, _| needed_specs.contains(digest));
        let claims = self.claims.values().chain(self.expired_claims().map(|(_, claim)| claim));
        let claim_digests = claims.map(|claim| claim.definition).chain(self.reloads.values().copied());
        let primary_digests = self.primaries.values().filter_map(|primary_record| primary_record.definition);
        let mut used_digests: BTreeSet<Digest> =
            claim_digests.chain(primary_digests).chain(self.current_definitions.values().copied()).collect();
        used_digests.extend(self.data_locations.values().filter_map(|record| record.definition));
        self.definitions.retain(|digest, _| used_digests.contains(digest));
        let in_target: BTreeSet<ResourceId> = self.current_definitions.keys().cloned().collect();
        let claimed: BTreeSet<ResourceId> = self.claims.keys().map(|key| key.instance.resource.clone()).collect();
        self.probes.retain(|key, _| in_target.contains(&key.resource));
        self.history.retain(|key, _| in_target.contains(&key.instance.resource) || self.claims.contains_key(key));
        for Records { entries, stays_until_stopped, .. } in self.resource_records() {
            entries
                .retain_resources(&|name| in_target.contains(name) || (stays_until_stopped && claimed.contains(name)));
        }
    }
}

impl<V> ByResource for BTreeMap<ResourceId, V> {
    fn retain_resources(&mut self, keep: &dyn Fn(&ResourceId) -> bool) {
        self.retain(|name, _| keep(name));
    }

    fn rename(&mut self, old_name: &ResourceId, new_name: &ResourceId) {
        if let Some(value) = self.remove(old_name) {
            self.insert(new_name.clone(), value);
        }
    }
}

impl ByResource for BTreeSet<ResourceId> {
    fn retain_resources(&mut self, keep: &dyn Fn(&ResourceId) -> bool) {
        self.retain(keep);
    }

    fn rename(&mut self, old_name: &ResourceId, new_name: &ResourceId) {
        if self.remove(old_name) {
            self.insert(new_name.clone());
        }
    }
}
