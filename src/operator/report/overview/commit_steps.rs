//! The steps of the overview that undo commits: the rollback, and the revert in git that follows it.
//!
//! The state has no subjects of commits, so the daemon reads them from git and passes them in. This module does no I/O.

use crate::types::{Operation, ProblemKind, StatusView, StepAction, StepView};
use hafen_model::Revision;
use hafen_state::State;

/// The commits on `main` after the last good one. A rollback undoes them in the cluster, and a revert in git.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoableCommits {
    /// The newest of the commits.
    pub tip: Revision,
    /// The subject of `tip`.
    pub subject: String,
    pub count: usize,
}

impl UndoableCommits {
    /// The last good commit and the tip of `main`. None if there is nothing to roll back or to revert.
    pub fn range(state: &State) -> Option<(&Revision, &Revision)> {
        let good_target = if state.rollout.git_tip.is_some() { &state.target } else { &state.last_good };
        Some((&good_target.as_ref()?.revision, state.git_tip()?)).filter(|(good, tip)| good != tip)
    }

    /// The commits as the object of a sentence, such as `'Move the state' and 2 earlier commits`.
    pub fn name(&self) -> String {
        match self.count {
            0 | 1 => format!("'{}'", self.subject),
            2 => format!("'{}' and 1 earlier commit", self.subject),
            count => format!("'{}' and {} earlier commits", self.subject, count - 1),
        }
    }
}

/// The label of a button that rolls back. `commits` is None until this node has read them.
pub fn rollback_label(commits: Option<&UndoableCommits>) -> String {
    format!("Roll back {}", describe_commits(commits))
}

/// The label of a button that reverts the commits that were rolled back.
pub fn revert_label(commits: Option<&UndoableCommits>) -> String {
    format!("Revert {} in git", describe_commits(commits))
}

fn describe_commits(commits: Option<&UndoableCommits>) -> String {
    commits.map_or("the last commit".into(), |commits| format!("commit {}", commits.name()))
}

/// Names the commits in the step that rolls back. After a rollback, adds the step that reverts them.
pub fn complete(steps: &mut Vec<StepView>, state: &State, status: &StatusView, commits: Option<&UndoableCommits>) {
    for step in steps.iter_mut().filter(|step| step.operation == Some(Operation::Rollback)) {
        step.label = rollback_label(commits);
    }
    if state.rollout.git_tip.is_none() || status.leader.is_none() {
        return;
    }
    let revert_step = StepView {
        label: revert_label(commits),
        result: "Adds a revert commit, so that git matches the deployed revision".into(),
        command: "hafen revert".into(),
        action: Some(StepAction::Revert),
        ..StepView::default()
    };
    // The first step belongs to the worst problem.
    if matches!(status.detected_problems.first().map(|problem| &problem.kind), Some(ProblemKind::RolledBack { .. })) {
        steps.insert(0, revert_step);
    } else if !steps.is_empty() {
        steps.push(revert_step);
    }
}
