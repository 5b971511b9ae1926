//! Runs the planner on the small clusters of `state::testing`, and returns its results as short texts.

use super::explain::predict::Dream;
use super::{Assignment, Graph, Step, StepKind, assign, order};
use hafen_model::Role;
pub use hafen_state::testing::{World, id, incarnation, key};

/// The planner's methods of a [`World`].
pub trait Planning {
    fn assign(&self) -> Assignment;

    /// Commits the assignment that the leader would propose.
    fn commit(&mut self) -> &mut Self;

    fn graph(&self) -> Graph;

    /// Returns the assignment as `db@n1 vip@n1`. Promoted instances have a `*`.
    fn placed(&self) -> String;

    /// Commits the assignment, then lists the missing steps, such as `Stop db@n1`. Steps that can be done now have a
    /// `!`.
    fn steps(&mut self) -> String;

    /// Executes the plan as if every step succeeded. Returns the steps in order, without probes.
    fn play(&mut self) -> String;
}

impl Planning for World {
    fn assign(&self) -> Assignment {
        assign(&self.spec, &self.state)
    }

    fn commit(&mut self) -> &mut Self {
        self.assign().commit(&mut self.state);
        self
    }

    fn graph(&self) -> Graph {
        order(&self.spec, &self.state)
    }

    fn placed(&self) -> String {
        let assignment = self.assign();
        let placed: Vec<String> = assignment
            .placements
            .iter()
            .filter_map(|(id, to)| {
                let to = to.as_ref()?;
                Some(format!("{id}@{}{}", to.node, if to.role == Role::Promoted { "*" } else { "" }))
            })
            .collect();
        placed.join(" ")
    }

    fn steps(&mut self) -> String {
        self.commit();
        let graph = self.graph();
        let ready: Vec<Step> =
            self.state.nodes.keys().flat_map(|node| graph.ready(node).cloned().collect::<Vec<_>>()).collect();
        let steps: Vec<String> = graph
            .steps()
            .map(|step| format!("{}{}", if ready.contains(step) { "!" } else { "" }, show(step)))
            .collect();
        steps.join(", ")
    }

    fn play(&mut self) -> String {
        let mut dream = Dream::new(&self.spec, &self.state);
        let ended = dream.finish();
        assert!(ended, "the plan has no end: {:?}", dream.done.iter().rev().take(12).map(show).collect::<Vec<_>>());
        self.state = dream.state;
        let steps: Vec<String> = dream.done.iter().filter(|step| step.kind != StepKind::Probe).map(show).collect();
        steps.join(", ")
    }
}

pub fn show(step: &Step) -> String {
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
