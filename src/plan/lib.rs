//! The planner: what should run where, and in which order.
//!
//! [`assign()`] decides where every instance belongs and which nodes to fence. The leader runs it and commits the
//! changes. [`order()`] finds the actions that lead from the current state to that assignment. Every node runs it on
//! the committed state. [`explain()`] gives the reasons for a placement, and [`predict()`] shows what a new spec would
//! cause.
//!
//! The planner reads a [`Spec`](hafen_model::Spec) and a [`State`](hafen_state::State) and returns its decisions as
//! values. It changes nothing itself.
//!
//! Invariants, each held by a property test: the same input gives the same output; after a plan was executed there is
//! nothing left to plan; an unclean node gets no action but fencing; nothing starts before what it requires; limits
//! hold in every prediction.
//!
//! Deliberately absent: safety. A wrong plan can cost availability, but `State::apply` refuses every claim that could
//! make an instance run twice.
//!
//! Modules: `place` decides which node runs what, `order` the sequence of actions. `explain` gives reasons and
//! predictions. `diagnosis` says why a service is down and what would help. `target_checks` checks a new target.
//! `operator_stops` finds what operators stopped. `voters` chooses the Raft voters. `pacemaker` holds what only imported
//! clusters need. `index` has the types by which all of them refer to nodes and resources.

mod diagnosis;
mod explain;
mod index;
mod operator_stops;
mod order;
mod pacemaker;
mod place;
mod previous_names;
mod target_checks;
#[cfg(test)]
mod testing;
mod voters;

pub use diagnosis::{Diagnosis, Remedy, Setting, diagnose, failed_replicas, instances_in_progress};
pub use explain::dry_run::{DryRun, DryRunRound};
pub use explain::lost_nodes::{serving_resources, starts_awaiting_lost_nodes};
pub use explain::obstacles::{
    MissingAgent, ObstacleCause, ObstacleFinder, ObstacleHint, PlacementObstacle, can_fail_over, missing_agents,
    obstacles_on_node, resources_node_could_take_over, resources_that_can_fail_over,
};
pub use explain::predict::{
    PredictedAction, PredictedKind, Prediction, predict, predict_stalled_updates, predict_with_outages,
    predict_without_operator,
};
pub use explain::situation::situation;
pub use explain::suggestions::{SearchCoverage, SuggestedChange, changes_to_run_on};
pub use explain::timeline::{EstimateSource, PredictedOutage, TimeEstimate};
pub use explain::unplaced::{UnpromotedResource, unplaced_instances, unpromoted_resources};
pub use explain::{
    Explanation, InstanceExplanation, NodeExplanation, PromotionExplanation, ScoreContribution, describe_override,
    explain,
};
pub use operator_stops::{OperatorStop, OperatorStops, is_target_delayed_by_override, operator_stops};
pub use order::graph::{Graph, PendingCloneNotification, Step, StepKind};
pub use order::updates::{RollingUpdate, rolling_updates};
pub use order::{order, order_without_notifications};
pub use pacemaker::sequence::SequencedEntry;
pub use pacemaker::transition::{NodeRoles, TransitionAction, TransitionOp, TransitionOutcome, transition};
pub use place::assign::{ProposedAssignment, assign, assign_avoiding_silent_nodes};
pub use place::fencing::FenceDecision;
pub use place::promotion::promotion_attribute_name;
pub use place::runnable::mark_unsupported_resources;
pub use place::unfinished_moves::is_override_needed_to_finish_moves;
#[doc(hidden)]
pub use previous_names::*;
pub use target_checks::{TargetProposal, TargetRefusal, WaivedChecks, check_against_lost_nodes, check_target};
pub use voters::next_voters;

use hafen_model::Reason;
use serde::{Deserialize, Serialize};

/// What the planner has decided for an instance. `hafen plan`, `hafen status`, `hafen why`, the API and the console all
/// show this verdict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceVerdict {
    /// The instance is as it should be.
    Keep,
    /// An action is under way, or can start now.
    Act,
    /// An action is planned, but something else must happen first.
    Wait(Reason),
    /// Nothing can be done until an operator, or a commit in git, changes something.
    Blocked(Reason),
}

#[cfg(test)]
mod tests;
