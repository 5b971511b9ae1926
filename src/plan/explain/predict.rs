//! `predict`: what a spec would cause, if every step succeeded.
//!
//! The prediction applies a new spec to the current state and lists the actions in the order in which they could
//! happen. Steps are combined as people think of them: a stop and a start elsewhere is a move, and a stop and a start
//! on one node is a restart.
//!
//! It carries out a [`DryRun`]. Two things cannot be known and are left out: what a probe will find, and promotion
//! scores that agents set only once they run.

use crate::explain::dry_run::{DryRun, LostNodes};
use crate::explain::timeline::{PredictedOutage, StepId, TimeEstimate, Timeline, step_duration};
use crate::order::graph::{Step, StepKind};
use hafen_model::{InstanceId, NodeId, Reason, ResourceId, Spec, UpdateObstacle};
use hafen_state::{ClaimKey, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// One action as `hafen plan` shows it. It may combine several steps: a move is a stop and a start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PredictedAction {
    pub kind: PredictedKind,
    /// The instance that the action concerns. None for `Fence`.
    pub instance: Option<InstanceId>,
    pub node: NodeId,
    /// The node that the instance leaves, for `Move` and `Migrate`.
    pub from: Option<NodeId>,
    pub reason: Reason,
    /// The total duration of the action's steps, without the time spent waiting for other actions.
    #[serde(rename = "takes")]
    pub duration: TimeEstimate,
    /// The positions of earlier actions of the prediction that must come before this one.
    #[serde(default)]
    pub after: Vec<u32>,
}

/// The actions that a spec would cause, and the resulting outages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Prediction {
    pub actions: Vec<PredictedAction>,
    pub outages: Vec<PredictedOutage>,
}

/// The kind of a [`PredictedAction`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PredictedKind {
    Fence,
    Start,
    Stop,
    /// Stop and start on one node.
    Restart,
    /// The instance applies changed parameters without a restart.
    Reload,
    /// Stop, or fencing, on one node and start on another.
    Move,
    /// Live migration to another node.
    Migrate,
    Promote,
    Demote,
}

impl PredictedKind {
    /// Whether clients lose what the instance or the node has served.
    pub(crate) fn is_interruption(self) -> bool {
        match self {
            Self::Stop | Self::Restart | Self::Move | Self::Demote | Self::Fence => true,
            Self::Start | Self::Reload | Self::Migrate | Self::Promote => false,
        }
    }
}

/// The actions that this spec would cause.
pub fn predict(spec: &Spec, state: &State) -> Vec<PredictedAction> {
    predict_with_outages(spec, state).actions
}

/// The actions that this spec would cause, and the outages, even if they must first wait for a lost node.
pub fn predict_with_outages(spec: &Spec, state: &State) -> Prediction {
    predict_assuming(spec, state, LostNodes::HoldNothingUp)
}

/// The prediction that `hafen plan` shows. It leaves out what waits for a lost node that cannot be proven off.
pub fn predict_without_operator(spec: &Spec, state: &State) -> Prediction {
    predict_assuming(spec, state, LostNodes::AsKnown)
}

fn predict_assuming(spec: &Spec, state: &State, lost_nodes: LostNodes) -> Prediction {
    let mut dry_run = DryRun::new(spec, state);
    dry_run.lost_nodes = lost_nodes;
    dry_run.timeline = Some(Timeline::default());
    dry_run.finish();
    let timeline = dry_run.timeline.take().unwrap_or_default();
    let mut actions = combine_steps_into_actions(spec, dry_run.done, state);
    set_action_predecessors(&mut actions, &timeline);
    Prediction { actions, outages: timeline.outages(state) }
}

/// Combines the stop and the start of an instance into one action. Leaves out probes and clone notifications.
fn combine_steps_into_actions(spec: &Spec, steps: Vec<Step>, initial_state: &State) -> Vec<PredictedAction> {
    let mut actions: Vec<PredictedAction> = Vec::new();
    let mut unpaired_stops: BTreeMap<InstanceId, VecDeque<usize>> = BTreeMap::new();
    let mut claimed_nodes: BTreeMap<&InstanceId, Vec<&NodeId>> = BTreeMap::new();
    for key in initial_state.claims.keys() {
        claimed_nodes.entry(&key.instance).or_default().push(&key.node);
    }
    let mut fenced_nodes: Vec<NodeId> = Vec::new();
    for step in steps {
        let duration = step_duration(spec, initial_state, &step);

        let kind = match &step.kind {
            StepKind::Probe | StepKind::Notify { .. } => continue,
            StepKind::Fence { node } => {
                fenced_nodes.push(node.clone());
                PredictedKind::Fence
            }
            StepKind::Start => PredictedKind::Start,
            StepKind::Reload => PredictedKind::Reload,
            StepKind::MigrateTo | StepKind::MigrateFrom => PredictedKind::Migrate,
            StepKind::Stop => PredictedKind::Stop,
            StepKind::Promote => PredictedKind::Promote,
            StepKind::Demote => PredictedKind::Demote,
        };
        let ClaimKey { instance: id, node } = step.key;
        let instance = if kind == PredictedKind::Fence { None } else { Some(id.clone()) };
        // `set_action_predecessors` fills in `after`.
        let mut action =
            PredictedAction { kind, instance, node, from: None, reason: step.reason, duration, after: Vec::new() };
        if step.kind == StepKind::MigrateFrom {
            if let Some(migration_action) =
                actions.iter_mut().find(|other| other.kind == kind && other.instance == action.instance)
            {
                migration_action.from = Some(std::mem::replace(&mut migration_action.node, action.node));
                migration_action.duration = migration_action.duration.plus(duration);
                continue;
            }
        } else if kind == PredictedKind::Start {
            if let Some(position) = unpaired_stops.get_mut(&id).and_then(VecDeque::pop_front) {
                merge_start_into_stop(&mut actions[position], action);
                continue;
            }
            if let Some(&lost_node) =
                claimed_nodes.get(&id).into_iter().flatten().find(|node| fenced_nodes.contains(node))
            {
                action.kind = PredictedKind::Move;
                action.from = Some(lost_node.clone());
                action.reason = Reason::NodeLost { node: lost_node.clone() };
            }
        } else if kind == PredictedKind::Stop {
            unpaired_stops.entry(id).or_default().push_back(actions.len());
        }
        actions.push(action);
    }
    actions
}

/// The clones whose update would not be over after all planned actions, each with the reason.
pub fn predict_stalled_updates(spec: &Spec, state: &State) -> BTreeMap<ResourceId, UpdateObstacle> {
    if spec.updates.is_empty() {
        return BTreeMap::new();
    }
    let mut dry_run = DryRun::new(spec, state);
    dry_run.finish();
    let updates = crate::rolling_updates(spec, &dry_run.state);
    updates.into_iter().filter_map(|update| Some((update.clone, update.obstacle?))).collect()
}

/// Turns a stop into a restart or a move.
fn merge_start_into_stop(stop: &mut PredictedAction, start: PredictedAction) {
    stop.duration = stop.duration.plus(start.duration);
    if stop.node == start.node {
        stop.kind = PredictedKind::Restart;
    } else {
        stop.kind = PredictedKind::Move;
        stop.from = Some(std::mem::replace(&mut stop.node, start.node));
    }
}

/// Fills in which earlier actions must come before each action.
fn set_action_predecessors(actions: &mut [PredictedAction], timeline: &Timeline) {
    let mut positions_by_instance: BTreeMap<Option<InstanceId>, Vec<u32>> = BTreeMap::new();
    for (action, position) in actions.iter().zip(0..) {
        positions_by_instance.entry(action.instance.clone()).or_default().push(position);
    }
    let mut dependency_pairs: BTreeSet<(u32, u32)> = BTreeSet::new();
    for (before, after) in timeline.step_dependency_pairs() {
        if let Some(before) = action_index_of_step(actions, &positions_by_instance, before)
            && let Some(after) = action_index_of_step(actions, &positions_by_instance, after)
        {
            dependency_pairs.insert((after, before));
        }
    }
    for (after, before) in dependency_pairs.into_iter().filter(|(after, before)| before < after) {
        actions[after as usize].after.push(before);
    }
}

/// The position of the action that a step is a part of.
fn action_index_of_step(
    actions: &[PredictedAction],
    positions_by_instance: &BTreeMap<Option<InstanceId>, Vec<u32>>,
    step: &StepId,
) -> Option<u32> {
    let instance = if matches!(step.kind, StepKind::Fence { .. }) { None } else { Some(step.key.instance.clone()) };
    positions_by_instance
        .get(&instance)?
        .iter()
        .copied()
        .find(|position| action_includes_step(&actions[*position as usize], step))
}

/// Whether a step is a part of this action.
fn action_includes_step(action: &PredictedAction, StepId { kind, key }: &StepId) -> bool {
    let kind_matches = match kind {
        StepKind::Probe | StepKind::Notify { .. } => false,
        StepKind::Start | StepKind::Stop => matches!(
            action.kind,
            PredictedKind::Start | PredictedKind::Stop | PredictedKind::Restart | PredictedKind::Move
        ),
        StepKind::Promote => action.kind == PredictedKind::Promote,
        StepKind::Demote => action.kind == PredictedKind::Demote,
        StepKind::Fence { .. } => action.kind == PredictedKind::Fence,
        StepKind::Reload => action.kind == PredictedKind::Reload,
        StepKind::MigrateTo | StepKind::MigrateFrom => action.kind == PredictedKind::Migrate,
    };
    kind_matches && (action.node == key.node || action.from.as_ref() == Some(&key.node))
}
