//! Moves the records of a service to its new name when a commit renames it or changes its group. These records are
//! overrides, failures, and which replica has the newest data.
//!
//! Claims are not moved, because an agent may derive its files from the name of its resource. The service stops under
//! the old name and starts under the new one.
//!
//! Invariant: a commit never takes a service out of a maintenance or a stop that an operator has set.

use crate::{Claim, ClaimKey, Feature, Override, OverrideKind, OverrideScope, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{InstanceId, Resource, ResourceId, Role, Spec};
use std::collections::{BTreeMap, BTreeSet};

/// Maps the old name of a renamed resource to its new name. It has only resources with records that must be moved.
pub type Renames = BTreeMap<ResourceId, ResourceId>;

/// Why a commit is refused: the records of a resource cannot be moved safely to its new name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenameError {
    #[error(
        "{old_name} {critical_state}, and hafen cannot tell whether {new_name} is the same service; \
         rename {old_name} in a commit that changes nothing else, or remove it in a separate commit"
    )]
    Uncertain { old_name: ResourceId, new_name: ResourceId, critical_state: RenameCriticalState },
    #[error(
        "{old_name} is replicated and in maintenance, so it cannot be renamed to {new_name}; \
         end the maintenance, then push again"
    )]
    InMaintenance { old_name: ResourceId, new_name: ResourceId },
    #[error("{old_name} is being promoted, so it cannot be renamed to {new_name}; run `hafen wait`, then push again")]
    BeingPromoted { old_name: ResourceId, new_name: ResourceId },
}

/// The kinds of records about a service that a rename must not lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RenameCriticalState {
    #[error("has replicas that may not all be in sync")]
    Replication,
    #[error("is in maintenance")]
    Maintenance,
    #[error("was stopped by an operator")]
    Stop,
}

impl State {
    /// The resources that the next spec has under another name.
    pub fn detect_renames(&self, next_spec: &Spec) -> Result<Renames, RenameError> {
        let mut renames = Renames::new();
        let Some(spec) = self.spec_if_has(Feature::RenameTracking) else { return Ok(renames) };
        for (old_name, critical_state) in self.resources_with_state_to_rename(spec) {
            let Some(resource) = self.last_definition(spec, &old_name) else { continue };
            if next_spec
                .resources
                .get(&old_name)
                .is_some_and(|next_resource| next_spec.is_same_service(resource, next_resource))
            {
                continue;
            }
            let candidates = rename_candidates(spec, next_spec, &old_name, resource);
            if let [new_name] = candidates[..]
                && !spec.resources.contains_key(new_name)
                && !next_spec.resources.contains_key(&old_name)
                && !renames.values().any(|taken_name| taken_name == new_name)
            {
                self.check_renamable(&old_name, new_name)?;
                renames.insert(old_name, new_name.clone());
                continue;
            }
            let Some(critical_state) = critical_state else { continue };
            if let Some(new_name) = candidates
                .first()
                .copied()
                .or_else(|| possibly_renamed_resource(spec, next_spec, &old_name, critical_state))
            {
                return Err(RenameError::Uncertain { old_name, new_name: new_name.clone(), critical_state });
            }
        }
        Ok(renames)
    }

    /// The resources that have failures, overrides or a recorded primary, which a rename would have to move. The value
    /// is set if one of these records must not be lost, and gives its kind.
    fn resources_with_state_to_rename(&self, spec: &Spec) -> BTreeMap<ResourceId, Option<RenameCriticalState>> {
        let mut critical_states = BTreeMap::new();
        for name in self.failed_resources().chain(&self.halted) {
            critical_states.insert(name.clone(), None);
        }
        for override_ in self.overrides.values() {
            let OverrideScope::Resource(name) = &override_.scope else { continue };
            let critical_state = match override_.kind {
                OverrideKind::Maintenance => Some(RenameCriticalState::Maintenance),
                OverrideKind::Stop => Some(RenameCriticalState::Stop),
                _ => None,
            };
            for member in spec.primitives_of(name) {
                let known_state = critical_states.entry(member.clone()).or_default();
                *known_state = known_state.or(critical_state);
            }
        }
        for name in self.primaries.keys() {
            let known_state = critical_states.entry(name.clone()).or_default();
            if spec.files.tracks_replicas(name) {
                *known_state = Some(RenameCriticalState::Replication);
            }
        }
        critical_states
    }

    /// The definition of a resource in the target. For a replicated resource that was removed from git, its last
    /// definition.
    fn last_definition<'a>(&'a self, spec: &'a Spec, name: &ResourceId) -> Option<&'a Resource> {
        if let Some(resource) = spec.resources.get(name) {
            return Some(resource);
        }
        let digest = self.primaries.get(name)?.definition?;
        Some(&self.definitions.get(&digest)?.resource)
    }

    /// Refuses to rename a replicated resource while a replica may still be promoted under the old name. The record of
    /// the primary would miss that promotion after it has moved to the new name.
    fn check_renamable(&self, old_name: &ResourceId, new_name: &ResourceId) -> Result<(), RenameError> {
        if !self.primaries.contains_key(old_name) {
            return Ok(());
        }
        for (key, claim) in self.claims_of(old_name) {
            if self.is_unmanaged_on(old_name, &key.node) {
                return Err(RenameError::InMaintenance { old_name: old_name.clone(), new_name: new_name.clone() });
            }
            if claim.may_be_promoted() && claim.role != Role::Promoted {
                return Err(RenameError::BeingPromoted { old_name: old_name.clone(), new_name: new_name.clone() });
            }
        }
        Ok(())
    }

    /// Moves overrides and records to the names of the next spec. Call it while the previous spec is still the target.
    pub(crate) fn apply_renames(&mut self, next_spec: &Spec) -> Renames {
        let Some(spec) = self.spec_if_has(Feature::RenameTracking).cloned() else {
            return Renames::new();
        };
        let renames = self.detect_renames(next_spec).unwrap_or_default();
        if !planted(Planted::RenameEndsOverride) {
            self.rename_overrides(&spec, next_spec, &renames);
        }
        for (old_name, new_name) in &renames {
            if !planted(Planted::RenameForgetsReplicas) {
                self.rename_primary_record(old_name, new_name);
            }
            self.rename_records(old_name, new_name);
            if spec.runs_renamed_resource_identically(old_name, next_spec, new_name) {
                self.rename_history(old_name, new_name);
            }
        }
        renames
    }

    fn rename_primary_record(&mut self, old_name: &ResourceId, new_name: &ResourceId) {
        let Some(mut primary_record) = self.primaries.remove(old_name) else { return };
        // The old primary accepts writes until it has stopped, and nobody runs `promoteIf` under the old name. So the
        // other replicas can no longer count as in sync.
        if self.claims_of(old_name).any(|(_, claim)| claim.role == Role::Promoted && claim.failure.is_none()) {
            primary_record.in_sync.clear();
        }
        self.primaries.insert(new_name.clone(), primary_record);
    }

    fn rename_history(&mut self, old_name: &ResourceId, new_name: &ResourceId) {
        let keys: Vec<ClaimKey> =
            self.history.keys().filter(|key| key.instance.resource == *old_name).cloned().collect();
        for key in keys {
            let Some(history) = self.history.remove(&key) else { continue };
            let instance = InstanceId { resource: new_name.clone(), number: key.instance.number };
            self.history.insert(ClaimKey { instance, node: key.node }, history);
        }
    }

    /// Makes each override cover the same services in the next spec. A member that leaves a group gets an override of
    /// its own.
    fn rename_overrides(&mut self, spec: &Spec, next_spec: &Spec, renames: &Renames) {
        for (id, override_) in self.overrides.clone() {
            let OverrideScope::Resource(name) = &override_.scope else { continue };
            let members = spec.primitives_of(name).into_iter().map(|member| renames.get(member).unwrap_or(member));
            let members: BTreeSet<&ResourceId> = members.collect();
            let next_scope_name = name_in_next_spec(spec, next_spec, name, &members);
            let covered_members = next_scope_name.map(|name| next_spec.primitives_of(name)).unwrap_or_default();
            let mut uncovered_members = Vec::new();
            for member in members.iter().filter(|member| !covered_members.contains(*member)) {
                let stays_in_maintenance = override_.kind == OverrideKind::Maintenance && self.has_claims(member);
                if next_spec.resources.contains_key(*member) || stays_in_maintenance {
                    uncovered_members.push((*member).clone());
                }
            }
            match next_scope_name {
                Some(name) => {
                    self.overrides
                        .insert(id, Override { scope: OverrideScope::Resource(name.clone()), ..override_.clone() });
                }
                // All services of the override were removed from git. Keep the override, because a rollback may bring
                // them back.
                None if uncovered_members.is_empty() || uncovered_members == [name.clone()] => continue,
                None => {
                    self.overrides.remove(&id);
                }
            }
            // A `Move` override of a group applies only to its first member, so a member that leaves the group does not
            // inherit it.
            if !matches!(override_.kind, OverrideKind::Move { .. }) {
                for member in uncovered_members {
                    self.add_override(Override { scope: OverrideScope::Resource(member), ..override_.clone() });
                }
            }
        }
    }

    /// Adds an override unless an equal one exists.
    fn add_override(&mut self, new_override: Override) {
        let is_duplicate = self.overrides.values().any(|existing_override| {
            existing_override.scope == new_override.scope && existing_override.kind == new_override.kind
        });
        if !is_duplicate {
            self.last_override.0 += 1;
            self.overrides.insert(self.last_override, new_override);
        }
    }

    /// Whether this spec uses the name of a claim for another service than the claimed one. That happens when two
    /// resources swap their addresses, for example.
    pub fn is_name_reused(&self, spec: &Spec, name: &ResourceId, claim: &Claim) -> bool {
        if !self.has(Feature::RenameTracking) || planted(Planted::ReusedNameHidesClaim) {
            return false;
        }
        let Some(resource) = spec.resources.get(name) else { return false };
        let Some(claimed_definition) = self.definitions.get(&claim.definition) else { return false };
        !spec.is_same_service(&claimed_definition.resource, resource)
    }

    /// The new name, in this spec, of a renamed service that still has a claim under `old_name`.
    pub fn renamed_to<'s>(&self, spec: &'s Spec, old_name: &ResourceId) -> Option<&'s ResourceId> {
        if spec.resources.contains_key(old_name) {
            return None;
        }
        let (_, claim) = self.claims_of(old_name).next()?;
        let claimed_definition = &self.definitions.get(&claim.definition)?.resource;
        for (name, resource) in &spec.resources {
            if spec.is_same_service(claimed_definition, resource) && !self.has_claims(name) {
                return Some(name);
            }
        }
        None
    }
}

/// The candidates for the new name of the resource `old_name` in the next spec. If some candidates have exactly the
/// same parameters, only those are returned.
fn rename_candidates<'n>(
    spec: &Spec,
    next_spec: &'n Spec,
    old_name: &ResourceId,
    resource: &Resource,
) -> Vec<&'n ResourceId> {
    let mut same_service_names = Vec::new();
    let mut equal_param_names = Vec::new();
    for (name, new_resource) in next_spec.resources.iter().filter(|(name, _)| *name != old_name) {
        let existed_before =
            spec.resources.get(name).is_some_and(|old_resource| next_spec.is_same_service(old_resource, new_resource));
        if !existed_before && next_spec.is_same_service(resource, new_resource) {
            same_service_names.push(name);
            if new_resource.params == resource.params {
                equal_param_names.push(name);
            }
        }
    }
    if equal_param_names.is_empty() { same_service_names } else { equal_param_names }
}

/// A new resource in the next spec that may be the removed resource `old_name`, renamed and with other parameters.
fn possibly_renamed_resource<'n>(
    spec: &Spec,
    next_spec: &'n Spec,
    old_name: &ResourceId,
    critical_state: RenameCriticalState,
) -> Option<&'n ResourceId> {
    if next_spec.resources.contains_key(old_name) {
        return None;
    }
    let agent = &spec.resources.get(old_name)?.agent;
    for (name, new_resource) in next_spec.resources.iter().filter(|(name, _)| !spec.resources.contains_key(*name)) {
        let is_similar = new_resource.agent == *agent
            || (critical_state == RenameCriticalState::Replication && next_spec.files.tracks_replicas(name));
        let mut removed_resources = spec.resources.iter().filter(|(name, _)| !next_spec.resources.contains_key(*name));
        if is_similar
            && !removed_resources.any(|(_, removed_resource)| next_spec.is_same_service(removed_resource, new_resource))
        {
            return Some(name);
        }
    }
    None
}

/// The name of a resource, group or clone in the next spec. `members` are the resources that it contains, under their
/// new names.
fn name_in_next_spec<'n>(
    spec: &Spec,
    next_spec: &'n Spec,
    name: &ResourceId,
    members: &BTreeSet<&ResourceId>,
) -> Option<&'n ResourceId> {
    let mut groups = next_spec.groups.keys().filter(|group| has_any_member(next_spec, group, members));
    let mut clones = next_spec.clones.keys().filter(|clone| has_any_member(next_spec, clone, members));
    if let Some(same_name) = groups.clone().chain(clones.clone()).find(|other| *other == name) {
        return Some(same_name);
    }
    if spec.groups.contains_key(name) {
        return groups.find(|group| !spec.groups.contains_key(*group));
    }
    if spec.clones.contains_key(name) {
        return clones.find(|clone| !spec.clones.contains_key(*clone));
    }
    next_spec.resources.get_key_value(*members.first()?).map(|(name, _)| name)
}

/// Whether a group or clone contains one of these resources.
fn has_any_member(spec: &Spec, name: &ResourceId, members: &BTreeSet<&ResourceId>) -> bool {
    spec.primitives_of(name).iter().any(|member| members.contains(member))
}
