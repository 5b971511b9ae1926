//! The one list of known violations: faults of hafen that the checks find, and that are still to be fixed.
//!
//! No checker knows of them. A finding is compared with the list only after it was made, and then counts as known
//! instead of failing the run. A test runs the example of each entry, so whoever fixes a fault must delete its entry.

mod findings;

pub use findings::Finding;

use crate::faults::Fault;
use crate::world::Sim;
use hafen_model::{Reason, ResourceId};
use hafen_plan::InstanceVerdict;
use hafen_state::deploy::rollout::Trial;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KnownViolation {
    /// A good commit is rolled back, because it waits for a lost node, or for one that cannot run agents.
    CommitIsBlamedForLostNode,
    /// A good commit is rolled back, although the previous version fails its checks too.
    CommitIsBlamedForDependency,
    /// A bad commit is confirmed, because its service waits for a lost node, is stopped or in maintenance, or was already
    /// down before the last commit.
    BadCommitIsConfirmed,
    /// A suspension prevents a rollback. So does a change window, for a commit that was pushed outside of it.
    WindowPreventsRollback,
}

impl KnownViolation {
    /// The entries, each with a case of the crossing that shows it.
    pub const EXAMPLES: &[(Self, &str)] = &[
        (Self::CommitIsBlamedForLostNode, "five nodes; n2 dies with its devices; add a service"),
        (Self::CommitIsBlamedForDependency, "five nodes; what the clone uses is away; change the clone"),
        (Self::BadCommitIsConfirmed, "five nodes; n2 dies with its devices; mistype db"),
        (Self::WindowPreventsRollback, "five nodes; no fault; mistype web outside a change window"),
    ];

    fn has_example(self) -> bool {
        Self::EXAMPLES.iter().any(|(listed, _)| *listed == self)
    }
}

impl Sim {
    pub fn report_finding(&mut self, finding: Finding) {
        let cause = match &finding {
            Finding::StaysDown { resource, .. } => self.root_cause(resource),
            _ => None,
        };
        let message = match &cause {
            Some((resource, reason)) => format!("{finding}; {resource}: {reason}"),
            None => finding.to_string(),
        };
        match self.recognize(&finding) {
            Some(known) => {
                assert!(known.has_example(), "{known:?} needs an example");
                self.trace_notable(|| format!("known violation {known:?}: {message}"));
                self.stats.known_violations.insert(known);
            }
            None => self.report_violation(finding.invariant(), message),
        }
    }

    /// The resource at the end of the chain for which a service waits, with the planner's reason.
    fn root_cause(&mut self, resource: &ResourceId) -> Option<(ResourceId, Reason)> {
        let graph = self.graph(self.states.len() - 1);
        let mut cause = None;
        let mut resource = resource;
        for _ in 0..graph.verdicts().len() {
            let verdicts = graph.verdicts().iter().filter(|(instance, _)| instance.resource == *resource);
            let mut reasons = verdicts.filter_map(|(_, verdict)| match verdict {
                InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason) => Some(reason),
                InstanceVerdict::Keep | InstanceVerdict::Act => None,
            });
            let Some(reason) = reasons.next() else { break };
            cause = Some((resource.clone(), reason.clone()));
            match reason {
                Reason::After { instance, .. } if instance.resource != *resource => resource = &instance.resource,
                _ => break,
            }
        }
        cause
    }

    fn has_suspension_prevented_rollback(&self) -> bool {
        let mut states = self.states.iter();
        states.any(|state| {
            state.deploy_suspension_reason().is_some() && matches!(state.rollout.trial, Trial::Failed { .. })
        })
    }

    fn recognize(&self, finding: &Finding) -> Option<KnownViolation> {
        let state = self.newest_state();
        match finding {
            Finding::Interrupted { .. } | Finding::NeedlessRefusal { .. } | Finding::AdviceDoesNotHelp { .. } => None,
            Finding::StaysDown { .. }
                if !state.spec()?.cluster.change_windows.is_empty()
                    && matches!(state.rollout.trial, Trial::Failed { .. }) =>
            {
                Some(KnownViolation::WindowPreventsRollback)
            }
            Finding::StaysDown { .. } if self.has_suspension_prevented_rollback() => {
                Some(KnownViolation::WindowPreventsRollback)
            }
            Finding::StaysDown { .. } => None,
            Finding::GoodCommitRolledBack
                if self.faults.iter().any(|planned| matches!(planned.fault, Fault::DependencyAway { .. })) =>
            {
                Some(KnownViolation::CommitIsBlamedForDependency)
            }
            Finding::GoodCommitRolledBack
                if !state.suspect_nodes().is_empty()
                    || (0..self.hosts.len()).any(|host| !self.can_run_agents(host)) =>
            {
                Some(KnownViolation::CommitIsBlamedForLostNode)
            }
            Finding::BadCommitConfirmed => Some(KnownViolation::BadCommitIsConfirmed),
            Finding::GoodCommitRolledBack
            | Finding::GoalMissed { .. }
            | Finding::Unannounced { .. }
            | Finding::NotCarriedOut { .. } => None,
        }
    }
}
