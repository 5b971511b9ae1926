//! Runs the planner on the small clusters of `state::testing`, and returns its results as short texts.

use super::explain::dry_run::DryRun;
use super::{Graph, ProposedAssignment, Step, StepKind, assign, order};
use hafen_model::Role;
pub use hafen_state::testing::{TestCluster, claim_key, instance_id};

/// Adds methods to [`TestCluster`] that run the planner on it.
pub trait TestClusterPlanning {
    fn assign(&self) -> ProposedAssignment;

    /// Commits the assignment that the leader would propose.
    fn commit(&mut self) -> &mut Self;

    fn graph(&self) -> Graph;

    /// Returns the assignment as `db@n1 vip@n1`. Promoted instances have a `*`.
    fn placement_text(&self) -> String;

    /// Writes the planner's placement into the state, then lists the steps that lead to it, such as `Stop db@n1`. Steps
    /// that can run now are marked with `!`.
    fn steps_text(&mut self) -> String;

    /// Executes the plan as if every step succeeded. Returns the steps in order, without probes.
    fn run_plan(&mut self) -> String;
}

impl TestClusterPlanning for TestCluster {
    fn assign(&self) -> ProposedAssignment {
        assign(&self.spec, &self.state)
    }

    fn commit(&mut self) -> &mut Self {
        self.assign().commit(&mut self.state);
        self
    }

    fn graph(&self) -> Graph {
        order(&self.spec, &self.state)
    }

    fn placement_text(&self) -> String {
        let assignment = self.assign();
        let entries: Vec<String> = assignment
            .placements
            .iter()
            .filter_map(|(id, assigned)| {
                let assigned = assigned.as_ref()?;
                Some(format!("{id}@{}{}", assigned.node, if assigned.role == Role::Promoted { "*" } else { "" }))
            })
            .collect();
        entries.join(" ")
    }

    fn steps_text(&mut self) -> String {
        self.commit();
        let graph = self.graph();
        let ready_steps: Vec<Step> =
            self.state.nodes.keys().flat_map(|node| graph.ready(node).cloned().collect::<Vec<_>>()).collect();
        let steps: Vec<String> = graph
            .steps()
            .map(|step| format!("{}{}", if ready_steps.contains(step) { "!" } else { "" }, format_step(step)))
            .collect();
        steps.join(", ")
    }

    fn run_plan(&mut self) -> String {
        let mut dry_run = DryRun::new(&self.spec, &self.state);
        let has_ended = dry_run.finish();
        assert!(
            has_ended,
            "the plan has no end: {:?}",
            dry_run.done.iter().rev().take(12).map(format_step).collect::<Vec<_>>()
        );
        self.state = dry_run.state;
        let steps: Vec<String> =
            dry_run.done.iter().filter(|step| step.kind != StepKind::Probe).map(format_step).collect();
        steps.join(", ")
    }
}

pub fn format_step(step: &Step) -> String {
    match &step.kind {
        StepKind::Fence { node } => format!("Fence {node}"),
        StepKind::Notify { .. } => format!("Notify {}", step.key),
        StepKind::Probe
        | StepKind::Start
        | StepKind::Stop
        | StepKind::Promote
        | StepKind::Demote
        | StepKind::MigrateTo
        | StepKind::MigrateFrom
        | StepKind::Reload => {
            format!("{:?} {}", step.kind, step.key)
        }
    }
}
