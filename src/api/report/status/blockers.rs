//! What holds a service up, as data, and what an operator can do about it.
//!
//! Input → output: a [`Reason`] of the planner → [`HeldUp`]; spec, state and verdicts → the [`Remedy`] of each service
//! without a node. Pure. To find a remedy, the planner is asked what it would do without the failures, and without the
//! drains.

use crate::types::HeldUp;
use hafen_model::{InstanceId, NodeId, Reason, Spec};
use hafen_plan::{self as plan, Verdict};
use hafen_state::{OverrideKind, OverrideScope, State};
use std::collections::{BTreeMap, BTreeSet};

/// What holds up an instance for which the planner gives this reason.
pub fn held_up_by(reason: &Reason) -> HeldUp {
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
            HeldUp::Node { name: node.to_string(), unproven_reason: reason.unproven_off_message() }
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
        | Reason::Told { .. }
        | Reason::Drift { .. } => HeldUp::Unrelated,
    }
}

/// What would give a service a node again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// `hafen cleanup`, which forgets its failures.
    Cleanup,
    /// `hafen undrain` of this node.
    Undrain(NodeId),
}

/// The remedies of the instances that have no node.
pub fn remedies(spec: &Spec, state: &State, verdicts: &BTreeMap<InstanceId, Verdict>) -> BTreeMap<InstanceId, Remedy> {
    let mut unplaced = BTreeSet::new();
    for (instance, verdict) in verdicts {
        if matches!(verdict, Verdict::Blocked(Reason::NoNode { .. })) {
            unplaced.insert(instance);
        }
    }
    let mut remedies = BTreeMap::new();
    if unplaced.is_empty() {
        return remedies;
    }
    for instance in placed_after_cleanup(spec, state, &unplaced) {
        remedies.insert(instance.clone(), Remedy::Cleanup);
    }
    for (instance, node) in placed_on_drained_nodes(spec, state) {
        if unplaced.contains(&instance) {
            remedies.entry(instance).or_insert(Remedy::Undrain(node));
        }
    }
    remedies
}

/// Those of the unplaced instances that have failed, and that would get a node if all failures were cleaned up.
fn placed_after_cleanup<'a>(spec: &Spec, state: &'a State, unplaced: &BTreeSet<&InstanceId>) -> Vec<&'a InstanceId> {
    let mut failed = Vec::new();
    for (key, record) in &state.history {
        if record.fail_count > 0 && unplaced.contains(&key.instance) {
            failed.push(&key.instance);
        }
    }
    if failed.is_empty() {
        return failed;
    }
    let without_failures = State { history: BTreeMap::new(), ..state.clone() };
    let placements = plan::assign(spec, &without_failures).placements;
    failed.retain(|instance| matches!(placements.get(*instance), Some(Some(_))));
    failed
}

/// The instances that would be placed on a drained node if all drains ended, each with that node.
fn placed_on_drained_nodes(spec: &Spec, state: &State) -> BTreeMap<InstanceId, NodeId> {
    let drains = state.overrides.values().filter(|override_| override_.kind == OverrideKind::Drain);
    let drained_scopes: Vec<&OverrideScope> = drains.map(|drain| &drain.scope).collect();
    let mut placed = BTreeMap::new();
    if drained_scopes.is_empty() {
        return placed;
    }
    let mut without_drains = state.clone();
    without_drains.overrides.retain(|_, override_| override_.kind != OverrideKind::Drain);
    for (instance, placement) in plan::assign(spec, &without_drains).placements {
        if let Some(placement) = placement
            && drained_scopes.contains(&&OverrideScope::Node(placement.node.clone()))
        {
            placed.insert(instance, placement.node);
        }
    }
    placed
}
