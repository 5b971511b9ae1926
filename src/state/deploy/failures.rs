//! Which failures a new target clears, so that a push which fixes a service also starts it.

use super::renames::Renames;
use crate::{Claim, ClaimKey, Feature, Phase, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, Dependencies, Digest, NodeId, OnChange, ResourceId, Spec};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// Forgets the failures of the resources that the next spec changes, so that they are started again.
    pub(super) fn clear_failures_of_changed_resources(&mut self, next_spec: &Spec, renames: &Renames) {
        let Some(current_spec) = self.spec_if_has(Feature::ChangesClearFailures) else { return };
        if planted(Planted::FailuresOutliveChange) {
            return;
        }
        let failed_resources: BTreeSet<&ResourceId> = self.failed_resources().collect();
        let mut changed_resources = BTreeSet::new();
        for (name, current_resource) in &current_spec.resources {
            let Some(next_resource) = next_spec.resources.get(name) else { continue };
            // Nodes of the previous release ignore changes of files and guests, and all nodes must agree.
            let is_unchanged = if self.has(Feature::DependenciesClearFailures) && failed_resources.contains(name) {
                current_spec.runs_resource_identically(next_spec, name)
            } else {
                current_resource.has_same_run_settings(next_resource)
            };
            if !is_unchanged {
                changed_resources.insert(name.clone());
            }
        }
        self.forget_failures_of(&changed_resources);
        if self.has(Feature::DependenciesClearFailures) {
            self.forget_failures_of_dependants(next_spec, renames);
        }
    }

    fn forget_failures_of(&mut self, changed_resources: &BTreeSet<ResourceId>) {
        self.history.retain(|key, _| !changed_resources.contains(&key.instance.resource));
        self.excuse_running_operations(|key| changed_resources.contains(&key.instance.resource));
        self.fenced_for_stop.retain(|resource, _| !changed_resources.contains(resource));
        for (key, claim) in &mut self.claims {
            if changed_resources.contains(&key.instance.resource)
                && let Some(failure) = &mut claim.failure
            {
                failure.blocked = false;
            }
        }
    }

    /// A service may have failed because of something that it needs, such as an address with a typo. A service that
    /// still runs or stops keeps its failures, so that a failed stop stays blocked.
    fn forget_failures_of_dependants(&mut self, next_spec: &Spec, renames: &Renames) {
        let Some(current_spec) = self.spec() else { return };
        if self.failed_resources().next().is_none() {
            return;
        }
        let changed_resources =
            next_spec.resources.keys().filter(|name| is_new_or_changed(current_spec, next_spec, name));
        let mut dependants = Dependencies::of(next_spec).dependants_of(changed_resources);
        for key in self.started_claims() {
            // A claim keeps the old name of a renamed service.
            dependants.remove(renames.get(&key.instance.resource).unwrap_or(&key.instance.resource));
        }
        self.history.retain(|key, _| !dependants.contains(&key.instance.resource));
        if self.has(Feature::RollbacksClearFailures) {
            self.excuse_running_operations(|key| dependants.contains(&key.instance.resource));
        }
    }

    /// Before a rollback: the commit may have broken any service. Each instance that it has left down is tried again. A
    /// service that has found another node stays there.
    pub(super) fn forget_failures_since_commit(&mut self) {
        let Some(spec) = self.spec_if_has(Feature::RollbacksClearFailures) else { return };
        let mut nodes_by_started_resource: BTreeMap<&ResourceId, Vec<&NodeId>> = BTreeMap::new();
        for key in self.started_claims() {
            nodes_by_started_resource.entry(&key.instance.resource).or_default().push(&key.node);
        }
        let mut cleared_keys = Vec::new();
        for (key, record) in &self.history {
            let is_down = match nodes_by_started_resource.get(&key.instance.resource) {
                Some(nodes) => spec.clone_of(&key.instance.resource).is_some() && !nodes.contains(&&key.node),
                None => true,
            };
            if is_down && self.has_failed_since_commit(record) {
                cleared_keys.push(key.clone());
            }
        }
        for key in cleared_keys {
            self.history.remove(&key);
        }
        self.excuse_running_operations(|_| true);
    }

    /// The claims of the instances that have got beyond their start.
    fn started_claims(&self) -> impl Iterator<Item = &ClaimKey> {
        let ignores_starts = self.has(Feature::RollbacksClearFailures);
        self.claims.iter().filter(move |(_, claim)| !(ignores_starts && is_starting(claim))).map(|(key, _)| key)
    }
}

/// Whether the start is under way, or has failed.
fn is_starting(claim: &Claim) -> bool {
    match &claim.failure {
        Some(failure) => failure.action == ActionKind::Start,
        None => claim.phase == Phase::Starting,
    }
}

/// Whether the next spec has a resource that the current one lacks, or runs differently. A new name alone is no change.
fn is_new_or_changed(current_spec: &Spec, next_spec: &Spec, name: &ResourceId) -> bool {
    let is_same = |old_name: &ResourceId| {
        current_spec.resources[old_name].has_same_run_settings(&next_spec.resources[name])
            && loaded_file_digests(current_spec, old_name) == loaded_file_digests(next_spec, name)
    };
    if current_spec.resources.contains_key(name) {
        return !is_same(name);
    }
    !current_spec.resources.keys().filter(|old_name| !next_spec.resources.contains_key(*old_name)).any(is_same)
}

/// The digests of the rendered files that a running service loads when they change. The inputs of templates do not
/// count, because most of their changes, such as a label of a node, leave the text as it is.
fn loaded_file_digests<'a>(spec: &'a Spec, name: &'a ResourceId) -> BTreeSet<&'a Digest> {
    let mut digests = BTreeSet::new();
    for id in spec.files.read_by(name) {
        let file_set = &spec.files.sets[id];
        if file_set.on_change != OnChange::Ignore {
            digests.extend(file_set.eligible_nodes.values().flatten());
        }
    }
    digests
}
