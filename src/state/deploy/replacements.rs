//! Remembers which resources a commit has added while it removed others. hafen cannot tell whether `systemd:mariadb` is
//! the same database as the `ocf:heartbeat:mysql` that it replaces, so the new resources wait until the old ones have
//! stopped (`plan::order`).

use crate::{Feature, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Resource, ResourceId, Spec, TargetRole};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replacement {
    /// The resources that have left git or got `targetRole: Stopped`, and may still run.
    pub removed: BTreeSet<ResourceId>,
    pub added: BTreeSet<ResourceId>,
}

impl State {
    /// Call this while the previous spec is still the target. Renamed resources are left out, because it is known what
    /// each of them waits for.
    pub(crate) fn record_replacement(&mut self, next_spec: &Spec) {
        let Some(spec) = self.spec_if_has(Feature::Replacements).cloned() else { return };
        for replacement in &mut self.replacements {
            replacement.removed.retain(|name| !should_run(next_spec, name));
        }
        let removed_resources = self.removed_resources_with_claims(&spec, next_spec);
        let mut removed: BTreeSet<ResourceId> = removed_resources.keys().copied().cloned().collect();
        let mut added = BTreeSet::new();
        for (name, resource) in &next_spec.resources {
            if spec.resources.contains_key(name) {
                match (should_run(&spec, name), should_run(next_spec, name)) {
                    (true, false) if self.has_claims(name) => removed.insert(name.clone()),
                    (false, true) if !self.has_claims(name) => added.insert(name.clone()),
                    _ => false,
                };
                continue;
            }
            match removed_resources.iter().find(|(_, old_resource)| next_spec.is_same_service(old_resource, resource)) {
                Some((old_name, _)) => removed.remove(*old_name),
                None => added.insert(name.clone()),
            };
        }
        if !removed.is_empty() && !added.is_empty() && !planted(Planted::ReplacementStartsEarly) {
            self.replacements.push(Replacement { removed, added });
        }
    }

    /// What an earlier commit has removed counts only while its stop is making progress, or while something else waits
    /// for it. Otherwise one forgotten failure would block every new resource.
    fn removed_resources_with_claims(&self, spec: &Spec, next_spec: &Spec) -> BTreeMap<&ResourceId, &Resource> {
        let mut resources = BTreeMap::new();
        for (key, claim) in &self.claims {
            let name = &key.instance.resource;
            if next_spec.resources.contains_key(name) {
                continue;
            }
            let is_stuck = claim.failure.is_some() || self.is_unmanaged_on(name, &key.node);
            let is_awaited = self.replacements.iter().any(|replacement| replacement.removed.contains(name));
            if (spec.resources.contains_key(name) || !is_stuck || is_awaited)
                && let Some(definition) = self.definitions.get(&claim.definition)
            {
                resources.insert(name, &definition.resource);
            }
        }
        resources
    }

    /// Called after every accepted command.
    pub(crate) fn forget_finished_replacements(&mut self) {
        let mut replacements = std::mem::take(&mut self.replacements);
        replacements.retain(|replacement| replacement.removed.iter().any(|name| self.has_claims(name)));
        self.replacements = replacements;
    }
}

fn should_run(spec: &Spec, name: &ResourceId) -> bool {
    spec.resources.get(name).is_some_and(|resource| resource.target_role != TargetRole::Stopped || !resource.managed)
}
