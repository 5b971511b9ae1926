//! Classifies what blocks or delays a service, and finds what an operator can do about it.
//!
//! It converts a [`Reason`] of the planner to [`HeldUp`], and finds the [`Remedy`] for each service that has no node.
//! This module does no I/O. To find a remedy, the planner runs twice more: once with all failures cleared, and once
//! with all drains ended.

use crate::types::HeldUp;
use hafen_model::{InstanceId, NodeId, Reason, Spec};
use hafen_plan::{self as plan, InstanceVerdict};
use hafen_state::{OverrideKind, OverrideScope, State};
use std::collections::{BTreeMap, BTreeSet};

/// Classifies the planner's reason why an instance waits or is blocked.
pub fn classify_blocking_reason(reason: &Reason) -> HeldUp {
    if let Some(dependency) = reason.prerequisite() {
        return HeldUp::Dependency(dependency.to_string());
    }
    match reason {
        Reason::NodeLost { node }
        | Reason::Fencing { node }
        | Reason::FencingFailed { node, .. }
        | Reason::NotProvenOff { node, .. }
        | Reason::NotProbed { node }
        | Reason::Draining { node } => {
            HeldUp::Node { name: node.to_string(), unproven_reason: reason.missing_off_proof_message() }
        }
        Reason::NoNode { .. } => HeldUp::NoNode,
        Reason::FailedBlocked { what: description } => HeldUp::Failure(description.clone()),
        Reason::Threshold { .. } | Reason::Recover { .. } | Reason::Backoff { .. } => {
            HeldUp::Failure(reason.to_string())
        }
        Reason::InPlace
        | Reason::Placed
        | Reason::BetterNode { .. }
        | Reason::Override { .. }
        | Reason::Changed
        | Reason::FilesChanged
        | Reason::Follows { .. }
        | Reason::Removed
        | Reason::Rejoins
        | Reason::TargetRole
        | Reason::MultipleActive
        | Reason::After { .. }
        | Reason::NoQuorum
        | Reason::Unmanaged
        | Reason::SameAs { .. }
        | Reason::NoTicket { .. }
        | Reason::NotInThisVersion { .. }
        | Reason::AwaitsNotification { .. }
        | Reason::Drift { .. } => HeldUp::Unrelated,
    }
}

/// A command that would let a service without a node run again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// `hafen cleanup`, which clears the recorded failures of the service.
    Cleanup,
    /// `hafen undrain` of this node.
    Undrain(NodeId),
}

/// For each instance without a node: the command that would let it run again, if there is one.
pub fn remedies(
    spec: &Spec,
    state: &State,
    verdicts: &BTreeMap<InstanceId, InstanceVerdict>,
) -> BTreeMap<InstanceId, Remedy> {
    let mut unplaced_instances = BTreeSet::new();
    for (instance, verdict) in verdicts {
        if matches!(verdict, InstanceVerdict::Blocked(Reason::NoNode { .. })) {
            unplaced_instances.insert(instance);
        }
    }
    let mut remedies = BTreeMap::new();
    if unplaced_instances.is_empty() {
        return remedies;
    }
    for instance in instances_placeable_after_cleanup(spec, state, &unplaced_instances) {
        remedies.insert(instance.clone(), Remedy::Cleanup);
    }
    for (instance, node) in placements_if_drains_ended(spec, state) {
        if unplaced_instances.contains(&instance) {
            remedies.entry(instance).or_insert(Remedy::Undrain(node));
        }
    }
    remedies
}

/// The instances in `unplaced_instances` that have failed, and that would get a node if `hafen cleanup` cleared all
/// failures.
fn instances_placeable_after_cleanup<'a>(
    spec: &Spec,
    state: &'a State,
    unplaced_instances: &BTreeSet<&InstanceId>,
) -> Vec<&'a InstanceId> {
    let mut failed_instances = Vec::new();
    for (key, history) in &state.history {
        if history.fail_count > 0 && unplaced_instances.contains(&key.instance) {
            failed_instances.push(&key.instance);
        }
    }
    if failed_instances.is_empty() {
        return failed_instances;
    }
    let state_without_failures = State { history: BTreeMap::new(), ..state.clone() };
    let placements = plan::assign(spec, &state_without_failures).placements;
    failed_instances.retain(|instance| matches!(placements.get(*instance), Some(Some(_))));
    failed_instances
}

/// The instances that would be placed on a drained node if all drains ended, each with that node.
fn placements_if_drains_ended(spec: &Spec, state: &State) -> BTreeMap<InstanceId, NodeId> {
    let drains = state.overrides.values().filter(|override_| override_.kind == OverrideKind::Drain);
    let drained_scopes: Vec<&OverrideScope> = drains.map(|drain| &drain.scope).collect();
    let mut placements_on_drained_nodes = BTreeMap::new();
    if drained_scopes.is_empty() {
        return placements_on_drained_nodes;
    }
    let mut state_without_drains = state.clone();
    state_without_drains.overrides.retain(|_, override_| override_.kind != OverrideKind::Drain);
    for (instance, placement) in plan::assign(spec, &state_without_drains).placements {
        if let Some(placement) = placement
            && drained_scopes.contains(&&OverrideScope::Node(placement.node.clone()))
        {
            placements_on_drained_nodes.insert(instance, placement.node);
        }
    }
    placements_on_drained_nodes
}
