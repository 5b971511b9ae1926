//! The reasons for which a revision does not become the target.

use super::node_checks::NodeCheckFailure;
use super::sync::CommitReplicationError;
use super::worker::WorkerError;
use hafen_api::transport::backend::PushCheckWaiver;
use hafen_model::{ChangedPlanInput, PlanId, Revision};
use hafen_plan::TargetRefusal;
use hafen_state::Refusal;
use hafen_state::port::ProposeError;
use serde::{Deserialize, Serialize};

/// Why a push is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PushRefusal {
    #[error("the manifests have errors")]
    InvalidManifests,
    /// The plan is no longer the plan that the user approved.
    #[error("plan {agreed_plan} is out of date: {changed_input}; review the new plan with `hafen plan`")]
    PlanChanged { agreed_plan: Box<PlanId>, changed_input: ChangedPlanInput },
    /// The manifests are valid, but the planner's checks forbid the change.
    #[error("{}{}", .0, push_option_overriding(.0).map_or("", push_option_advice))]
    Target(TargetRefusal),
    /// `PlanChanged` or `Target`, as a worker has reported it.
    #[error("{}", .0.message)]
    Planned(PlannedRefusal),
    /// The check of the manifests has reached a limit.
    #[error(transparent)]
    TooCostly(WorkerError),
    /// The Cluster document declares another manifest directory than `-o path` requests. The next push would then be
    /// read from the wrong directory.
    #[error(
        "`-o path` differs from the manifest directory in the Cluster document (`{declared_dir}`); \
         set `source: {{ path: {requested_dir} }}` in that document"
    )]
    DirectoryMismatch { declared_dir: String, requested_dir: String },
    /// The push rewrites history: the current target is not an ancestor of the pushed commit.
    #[error(
        "not a fast-forward of the deployed revision; pull first, or to deploy it anyway: \
         git push --force -o allow-rewind"
    )]
    Rewind,
    /// The commit signatures do not satisfy the signature rules. The string says why.
    #[error("{0}")]
    Signature(String),
    /// An edit in the web console would now do something else than the user has approved.
    #[error("the plan has changed since it was approved")]
    ApprovalOutdated,
    /// An edit in the web console builds on a commit that was rolled back, and fixes nothing in it. So it would apply
    /// that commit again.
    #[error(
        "this would also apply commit {}, which was rolled back; first run `hafen revert`, or apply it again with `-o allow-held`",
        tip.short()
    )]
    BuildsOnRolledBackCommit { tip: Revision },
    /// Another push has changed the target in the meantime.
    #[error("{}; pull and push again", Refusal::TargetMoved { current: current.clone() })]
    TargetMoved { current: Option<Revision> },
    #[error("dry run: nothing was changed")]
    DryRun,
    #[error(transparent)]
    NodeCheck(#[from] NodeCheckFailure),
    #[error(transparent)]
    CommitReplicationError(#[from] CommitReplicationError),
    /// A chunk of the spec was not committed.
    #[error("no quorum: {0}")]
    SpecUploadFailed(ProposeError),
    /// The command that sets the target did not reach the log.
    #[error(transparent)]
    NotProposed(ProposeError),
    /// The state machine has refused a command.
    #[error(transparent)]
    Command(Refusal),
}

/// What the daemon needs to know about a refusal that a worker has found.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PlannedRefusal {
    message: String,
    waiver: Option<PushCheckWaiver>,
    is_transient: bool,
}

impl PlannedRefusal {
    pub fn new(refusal: &PushRefusal) -> Self {
        Self { message: refusal.to_string(), waiver: refusal.waiver(), is_transient: refusal.is_transient() }
    }
}

impl PushRefusal {
    /// The push option that overrides this refusal, if the web console offers one.
    pub fn waiver(&self) -> Option<PushCheckWaiver> {
        match self {
            Self::Target(refusal) => push_option_overriding(refusal),
            Self::Planned(refusal) => refusal.waiver,
            Self::BuildsOnRolledBackCommit { .. } => Some(PushCheckWaiver::AllowRolledBackCommit),
            Self::InvalidManifests
            | Self::TooCostly(_)
            | Self::PlanChanged { .. }
            | Self::ApprovalOutdated
            | Self::DirectoryMismatch { .. }
            | Self::Rewind
            | Self::Signature(_)
            | Self::TargetMoved { .. }
            | Self::DryRun
            | Self::NodeCheck(_)
            | Self::CommitReplicationError(_)
            | Self::SpecUploadFailed(_)
            | Self::NotProposed(_)
            | Self::Command(_) => None,
        }
    }

    /// Whether the cause is temporary, so that the same push may succeed later without any action by an operator.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::CommitReplicationError(_) | Self::TargetMoved { .. } => true,
            Self::SpecUploadFailed(error) | Self::NotProposed(error) => match error {
                ProposeError::NoLeader | ProposeError::Unknown(_) => true,
                ProposeError::TooLarge { .. } | ProposeError::Unreadable(_) => false,
            },
            Self::Target(refusal) => refusal.is_transient(),
            Self::Planned(refusal) => refusal.is_transient,
            Self::Command(refusal) => matches!(refusal, Refusal::IncompleteSpec { .. }),
            Self::InvalidManifests
            | Self::TooCostly(_)
            | Self::PlanChanged { .. }
            | Self::ApprovalOutdated
            | Self::DirectoryMismatch { .. }
            | Self::Rewind
            | Self::Signature(_)
            | Self::BuildsOnRolledBackCommit { .. }
            | Self::DryRun
            | Self::NodeCheck(_) => false,
        }
    }
}

impl From<Refusal> for PushRefusal {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::TargetMoved { current } => Self::TargetMoved { current },
            other => Self::Command(other),
        }
    }
}

fn push_option_overriding(refusal: &TargetRefusal) -> Option<PushCheckWaiver> {
    match refusal {
        TargetRefusal::Held { .. } => Some(PushCheckWaiver::AllowRolledBackCommit),
        TargetRefusal::OutsideWindow { .. } => Some(PushCheckWaiver::OutsideWindow),
        TargetRefusal::StopsTooManyResources(_) | TargetRefusal::StopsPreexistingServices(_) => {
            Some(PushCheckWaiver::AllowRemovals)
        }
        TargetRefusal::AwaitsLostNode { .. } => Some(PushCheckWaiver::AllowOutage),
        TargetRefusal::LeavesNoPrimary(_) => Some(PushCheckWaiver::AllowNoPrimary),
        TargetRefusal::RemovesUnmanaged(_) => Some(PushCheckWaiver::AbandonUnmanagedServices),
        TargetRefusal::Suspended(_)
        | TargetRefusal::FileSetsNeedUpgradedNodes(_)
        | TargetRefusal::FeatureNeedsUpgradedNodes(..)
        | TargetRefusal::RenameNeedsUpgradedNodes(..)
        | TargetRefusal::ForgetsDivergedReplica { .. }
        | TargetRefusal::ChangesRunningDatabase(_)
        | TargetRefusal::RefusedByState(_)
        | TargetRefusal::NoVoter
        | TargetRefusal::NoQuorum { .. }
        | TargetRefusal::NoJoinedNode => None,
    }
}

/// The suffix for a refusal message that tells the user which push option overrides the refusal.
fn push_option_advice(waiver: PushCheckWaiver) -> &'static str {
    match waiver {
        PushCheckWaiver::AllowRolledBackCommit => {
            "; fix or revert it, or if the commit was not the cause: git push -o allow-held"
        }
        PushCheckWaiver::OutsideWindow => "; if it cannot wait: git push -o outside-window",
        PushCheckWaiver::AllowRemovals => "; if that is intended: git push -o allow-removals",
        PushCheckWaiver::AllowOutage => "; if that is intended: git push -o allow-outage",
        PushCheckWaiver::AllowNoPrimary => "; if that is intended: git push -o allow-no-primary",
        PushCheckWaiver::AbandonUnmanagedServices => "; to stop managing it without stopping it: git push -o abandon",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_names_the_option_that_waives_it() {
        let tip = Revision::new("a".repeat(40));
        let refusals = [
            PushRefusal::Target(TargetRefusal::Held { revision: tip.clone(), why: "db failed".into() }),
            PushRefusal::Target(TargetRefusal::OutsideWindow { disturbed: vec!["db".into()], opens: None }),
            PushRefusal::Target(TargetRefusal::LeavesNoPrimary("db".into())),
            PushRefusal::BuildsOnRolledBackCommit { tip },
        ];
        for refusal in refusals {
            let option = refusal.waiver().unwrap().option_name();
            assert!(refusal.to_string().contains(&format!("-o {option}")), "{refusal}");
        }
    }
}
