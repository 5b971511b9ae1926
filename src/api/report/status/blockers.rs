//! What holds a service up, as data, and what an operator can do about it.
//!
//! Input → output: a [`Reason`] of the planner → [`HeldUp`]; spec, state and verdicts → the [`Remedy`] of each service
//! without a node. Pure. To find a remedy, the planner is asked what it would do without the failures, and without the
//! drains.

use crate::types::HeldUp;
use hafen_model::{InstanceId, NodeId, Reason, Spec};
use hafen_plan::{self as plan, Verdict};
use hafen_state::{OverrideKind, OverrideScope, State};
use std::collections::BTreeMap;

impl HeldUp {
    pub fn from_reason(reason: &Reason) -> Self {
        if let Some(dependency) = reason.prerequisite() {
            return Self::Dependency(dependency);
        }
        match reason {
            Reason::NodeLost { node }
            | Reason::Fencing { node }
            | Reason::FencingFailed { node, .. }
            | Reason::NotProvenOff { node, .. }
            | Reason::NotProbed { node }
            | Reason::Draining { node } => {
                Self::Node { name: node.to_string(), unproven_reason: reason.unproven_off_message() }
            }
            Reason::NoNode { .. } => Self::NoNode,
            Reason::FailedBlocked { what: description } => Self::Failure(description.clone()),
            Reason::Threshold { .. } | Reason::Recover { .. } | Reason::Backoff { .. } => {
                Self::Failure(reason.to_string())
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
            | Reason::Drift { .. } => Self::Unrelated,
        }
    }
}

/// What an operator does about a failure that holds an instance up.
pub fn cleanup_hint(instance: &InstanceId) -> String {
    format!("`hafen cleanup {}` after mending it", instance.resource)
}

/// What would give a service a node again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// To forget its failures.
    Cleanup,
    /// To end the drain of this node.
    Undrain(NodeId),
}

/// The remedies of the instances that have no node.
pub fn remedies(spec: &Spec, state: &State, verdicts: &BTreeMap<InstanceId, Verdict>) -> BTreeMap<InstanceId, Remedy> {
    let is_unplaced = |id: &InstanceId| matches!(verdicts.get(id), Some(Verdict::Blocked(Reason::NoNode { .. })));
    let mut remedies = BTreeMap::new();
    if !verdicts.keys().any(is_unplaced) {
        return remedies;
    }
    let failed = state.history.iter().filter(|(_, record)| record.fail_count > 0).map(|(key, _)| &key.instance);
    let failed: Vec<&InstanceId> = failed.filter(|id| is_unplaced(id)).collect();
    if !failed.is_empty() {
        let without_failures = State { history: BTreeMap::new(), ..state.clone() };
        let placed = plan::assign(spec, &without_failures).placements;
        let placed = failed.into_iter().filter(|id| placed.get(*id).is_some_and(Option::is_some));
        remedies.extend(placed.map(|id| (id.clone(), Remedy::Cleanup)));
    }
    let mut without_drains = state.clone();
    without_drains.overrides.retain(|_, override_| override_.kind != OverrideKind::Drain);
    if without_drains.overrides.len() < state.overrides.len() {
        let is_drained = |node: &NodeId| {
            let scope = OverrideScope::Node(node.clone());
            state.overrides.values().any(|override_| override_.kind == OverrideKind::Drain && override_.scope == scope)
        };
        for (id, placement) in plan::assign(spec, &without_drains).placements {
            if let Some(placement) = placement.filter(|placement| is_unplaced(&id) && is_drained(&placement.node)) {
                remedies.entry(id).or_insert(Remedy::Undrain(placement.node));
            }
        }
    }
    remedies
}
