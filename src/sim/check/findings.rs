//! What the clients and the checks of a request can find.

use crate::check::Invariant;
use crate::operator::Request;
use crate::world::Sim;
use hafen_model::{Reason, ResourceId};
use hafen_plan::InstanceVerdict;
use hafen_state::ServiceCondition;
use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    StaysDown {
        resource: ResourceId,
        duration_ms: u64,
    },
    Interrupted {
        resource: ResourceId,
        host: usize,
    },
    /// A request stopped or demoted an instance, and its plan did not say so.
    Unannounced {
        instance: String,
    },
    /// A request did not stop or demote an instance, although its plan said so.
    NotCarriedOut {
        instance: String,
    },
    /// What a command waits for has not come about.
    GoalMissed {
        goal: String,
    },
    GoodCommitRolledBack,
    BadCommitConfirmed,
    ConfirmedWithoutService {
        resource: ResourceId,
    },
    ReportedDownWhileServing {
        resource: ResourceId,
        condition: ServiceCondition,
    },
    /// With its option or after a cleanup, the request does what it should, and harms nothing.
    NeedlessRefusal {
        request: Request,
        text: String,
    },
    AdviceDoesNotHelp {
        text: String,
    },
}

impl Finding {
    fn invariant(&self) -> Invariant {
        match self {
            Self::StaysDown { .. } => Invariant::TimelyRecovery,
            Self::Interrupted { .. } => Invariant::HealthyServicesKeepRunning,
            Self::Unannounced { .. } | Self::NotCarriedOut { .. } | Self::GoalMissed { .. } => Invariant::Plans,
            Self::GoodCommitRolledBack | Self::BadCommitConfirmed | Self::ConfirmedWithoutService { .. } => {
                Invariant::Rollbacks
            }
            Self::ReportedDownWhileServing { .. } => Invariant::Plans,
            Self::NeedlessRefusal { .. } | Self::AdviceDoesNotHelp { .. } => Invariant::Refusals,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StaysDown { resource, duration_ms } => write!(f, "{resource} has not answered for {duration_ms} ms"),
            Self::Interrupted { resource, host } => {
                write!(f, "{resource} was ended on n{}, although both are healthy", host + 1)
            }
            Self::Unannounced { instance } => write!(f, "{instance} was interrupted, and the plan did not say so"),
            Self::NotCarriedOut { instance } => write!(f, "the plan interrupts {instance}, which has not happened"),
            Self::GoalMissed { goal } => write!(f, "the command waits in vain for {goal}"),
            Self::GoodCommitRolledBack => write!(f, "a good commit was rolled back"),
            Self::BadCommitConfirmed => write!(f, "a commit with a mistyped parameter was confirmed"),
            Self::ConfirmedWithoutService { resource } => {
                write!(f, "a commit was confirmed while {resource} gives no answer")
            }
            Self::ReportedDownWhileServing { resource, condition } => {
                write!(f, "{resource} answers, but counts as {condition:?}")
            }
            Self::NeedlessRefusal { text, .. } => write!(f, "nothing is harmed if this refusal is overridden: {text}"),
            Self::AdviceDoesNotHelp { text } => write!(f, "this refusal outlasts its advice: {text}"),
        }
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
        self.report_violation(finding.invariant(), message);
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
}
