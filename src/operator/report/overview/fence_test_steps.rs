//! The steps of the overview that test the fencing of a node. This module does no I/O.

use super::steps::{OperationToCommandsFn, RemedyAdviser};
use crate::report::problems::is_ready_for_fence_test;
use crate::types::{Operation, ProblemKind, StatusView, StepAction, StepView};
use hafen_model::NodeId;
use hafen_state::State;

/// Tells whether a fencing level (from 1) of a node can be tested once the node is drained. The caller provides this,
/// because reports do not depend on `operate`.
pub type IsTestableFn<'a> = &'a dyn Fn(&NodeId, u32) -> bool;

/// The steps for the worst problem, if that is a failed or an untested fencing. A test needs a drained node, so the
/// drain may come first.
pub fn steps(
    state: &State,
    status: &StatusView,
    prepare_commands: OperationToCommandsFn<'_>,
    is_testable: IsTestableFn<'_>,
) -> Vec<StepView> {
    let Some((node, level)) = levels_to_test(status).into_iter().find(|(node, level)| is_testable(node, *level)) else {
        return Vec::new();
    };
    let mut steps = Vec::new();
    let mut result = format!("Powers {node} off and on again");
    if !is_ready_for_fence_test(state, &node) {
        let adviser = RemedyAdviser { state, status, prepare_commands };
        let drain = Operation::Drain { node: node.to_string() };
        let Some(drain_step) =
            adviser.suggest_operation(drain, "Use this first, because a fencing test needs a drained node. ")
        else {
            return Vec::new();
        };
        steps.push(drain_step);
        result += &format!(". Use this after the drain, and undrain {node} afterwards");
    }
    steps.push(StepView {
        label: fence_test_label(node.as_str()),
        result,
        command: fence_test_command(node.as_str(), level),
        action: Some(StepAction::TestFencing { node: node.to_string(), level }),
        ..StepView::default()
    });
    steps
}

pub fn fence_test_label(node: &str) -> String {
    format!("Test the fencing of {node}")
}

pub fn fence_test_command(node: &str, level: u32) -> String {
    if level == 1 { format!("hafen fence test {node}") } else { format!("hafen fence test {node} --level {level}") }
}

/// The nodes and levels (from 1) that the worst problem is about.
fn levels_to_test(status: &StatusView) -> Vec<(NodeId, u32)> {
    let Some(worst_problem) = status.detected_problems.first().filter(|_| status.leader.is_some()) else {
        return Vec::new();
    };
    match &worst_problem.kind {
        ProblemKind::FencingFailed { node, level, .. } => vec![(node.as_str().into(), *level)],
        ProblemKind::FencingUntested { levels, offline_node: None } => levels.clone(),
        _ => Vec::new(),
    }
}
