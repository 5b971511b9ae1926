//! Which services do not run because an operator stopped them (`hafen stop`), or stopped what they need.
//!
//! The overrides in the state show what was stopped directly, and the planner's verdicts show what waits for a stopped
//! resource. A stop by an operator does not count as a failure of the cluster or of a commit.

use crate::InstanceVerdict;
use hafen_model::{InstanceId, ResourceId, Spec};
use hafen_state::{ClaimKey, OutOfDateFileSet, Override, OverrideKind, OverrideScope, State};
use std::collections::BTreeMap;

/// The resources that an operator stopped, and those that wait for them.
#[derive(Debug, Clone, Default)]
pub struct OperatorStops<'a>(BTreeMap<ResourceId, OperatorStop<'a>>);

/// Why a resource is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OperatorStop<'a> {
    /// The resource, group or clone that the operator named.
    pub stopped_name: &'a ResourceId,
    pub stop_override: &'a Override,
    /// True if the operator stopped this resource itself. False if the resource only depends on a stopped one.
    pub is_stopped_directly: bool,
}

/// Whether an override keeps the target from taking full effect. That is either a maintenance, or an operator's stop of
/// a resource that the target has changed.
pub fn is_target_delayed_by_override(spec: &Spec, state: &State) -> bool {
    if !state.awaited_monitors.is_empty() {
        return true;
    }
    if !state.overrides.values().any(|override_entry| override_delays_target(spec, state, override_entry)) {
        return false;
    }
    // Look for claims with outdated parameters first. The prediction below misses such a claim if its node is lost,
    // because no action is planned on a lost node, with or without the maintenance.
    if state.claims.keys().any(|key| is_outdated_in_maintenance(state, key)) {
        return true;
    }
    let mut state_without_overrides = state.clone();
    state_without_overrides.suppose().ignore_overrides(|_, entry| override_delays_target(spec, state, entry));
    !crate::predict(spec, &state_without_overrides).is_empty()
        || state_without_overrides.out_of_date_file_sets().iter().any(OutOfDateFileSet::is_under_way)
}

fn override_delays_target(spec: &Spec, state: &State, override_entry: &Override) -> bool {
    match (&override_entry.kind, &override_entry.scope) {
        (OverrideKind::Maintenance, _) => true,
        (OverrideKind::Stop, OverrideScope::Resource(name)) => {
            spec.primitives_of(name).into_iter().any(|member| changed_since_last_good_target(spec, state, member))
        }
        _ => false,
    }
}

/// Whether a resource is new or changed since the last good target.
fn changed_since_last_good_target(spec: &Spec, state: &State, name: &ResourceId) -> bool {
    let Some(last_good_spec) = state.last_good_spec() else { return false };
    let Some(current) = spec.resources.get(name) else { return false };
    let Some(previous) = last_good_spec.resources.get(name) else { return true };
    !previous.has_same_agent_and_params(current) || !last_good_spec.has_same_extension_settings(spec, name)
}

/// Whether a claim runs with outdated parameters, and a maintenance keeps it from being restarted.
fn is_outdated_in_maintenance(state: &State, key: &ClaimKey) -> bool {
    let claimed_definition = state.claims.get(key).and_then(|claim| state.definitions.get(&claim.definition));
    let current_definition = state.current_definition(&key.instance.resource);
    let is_outdated = claimed_definition
        .zip(current_definition)
        .is_none_or(|(previous, (_, wanted))| !previous.resource.has_same_agent_and_params(&wanted.resource));
    is_outdated && state.is_unmanaged_on(&key.instance.resource, &key.node)
}

/// Finds the resources that operators stopped. Uses `verdicts` to add the resources that wait for a stopped one.
pub fn operator_stops<'a, 'v>(
    spec: &'a Spec,
    state: &'a State,
    verdicts: impl IntoIterator<Item = (&'v InstanceId, &'v InstanceVerdict)>,
) -> OperatorStops<'a> {
    let mut stops = BTreeMap::new();
    for stop_override in state.overrides.values().filter(|override_entry| override_entry.kind == OverrideKind::Stop) {
        let OverrideScope::Resource(stopped_name) = &stop_override.scope else { continue };
        for member in spec.primitives_of(stopped_name) {
            stops.insert(member.clone(), OperatorStop { stopped_name, stop_override, is_stopped_directly: true });
        }
    }
    if stops.is_empty() {
        return OperatorStops::default();
    }
    let mut dependants_by_resource: BTreeMap<ResourceId, Vec<ResourceId>> = BTreeMap::new();
    for (id, verdict) in verdicts {
        if let Some(required_resource) = awaited_resource(verdict) {
            dependants_by_resource.entry(required_resource).or_default().push(id.resource.clone());
        }
    }
    let mut queue: Vec<ResourceId> = stops.keys().cloned().collect();
    while let Some(required_resource) = queue.pop() {
        let indirect_stop = OperatorStop { is_stopped_directly: false, ..stops[&required_resource] };
        for dependant in dependants_by_resource.remove(&required_resource).unwrap_or_default() {
            stops.entry(dependant.clone()).or_insert(indirect_stop);
            queue.push(dependant);
        }
    }
    OperatorStops(stops)
}

impl OperatorStops<'_> {
    /// The operator's stop that keeps `instance` from running, directly or through a resource that it needs. None: no
    /// operator's stop is the cause.
    pub fn stop_affecting(&self, instance: &InstanceId, verdict: &InstanceVerdict) -> Option<OperatorStop<'_>> {
        match verdict {
            InstanceVerdict::Keep => self.0.get(&instance.resource).filter(|stop| stop.is_stopped_directly).copied(),
            InstanceVerdict::Wait(_) | InstanceVerdict::Blocked(_) => {
                let required_stop = self.0.get(&awaited_resource(verdict)?)?;
                Some(OperatorStop { is_stopped_directly: false, ..*required_stop })
            }
            InstanceVerdict::Act => None,
        }
    }
}

/// The resource that an instance with this verdict is waiting for, if any.
fn awaited_resource(verdict: &InstanceVerdict) -> Option<ResourceId> {
    let (InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason)) = verdict else { return None };
    Some(reason.prerequisite()?.resource)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestCluster, TestClusterPlanning};
    use hafen_model::Strength;

    #[test]
    fn dependants_of_a_stopped_service_count_as_stopped_by_the_operator() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["fs", "db", "web", "mail", "lost"]).add_order("db", "web");
        cluster.colocate("db", "fs", Strength::Required, 0);
        cluster.add_location("lost", "n1", Strength::Forbidden, 1);
        cluster.add_location("lost", "n2", Strength::Forbidden, 1);
        cluster.add_override(OverrideScope::Resource("fs".into()), OverrideKind::Stop);
        let verdicts = cluster.assign().verdicts;
        let stops = operator_stops(&cluster.spec, &cluster.state, &verdicts);
        let is_direct_by_instance: Vec<(String, bool)> = verdicts
            .iter()
            .filter_map(|(id, verdict)| Some((id.to_string(), stops.stop_affecting(id, verdict)?.is_stopped_directly)))
            .collect();
        assert_eq!(
            is_direct_by_instance,
            [("db".into(), false), ("fs".into(), true), ("web".into(), false)],
            "{verdicts:?}"
        );
    }
}
