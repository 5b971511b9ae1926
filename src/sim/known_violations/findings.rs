//! What the clients and the checks of a request can find.

use crate::check::Invariant;
use crate::operator::Request;
use hafen_model::ResourceId;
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
    pub(super) fn invariant(&self) -> Invariant {
        match self {
            Self::StaysDown { .. } => Invariant::TimelyRecovery,
            Self::Interrupted { .. } => Invariant::HealthyServicesKeepRunning,
            Self::Unannounced { .. } | Self::NotCarriedOut { .. } | Self::GoalMissed { .. } => Invariant::Plans,
            Self::GoodCommitRolledBack | Self::BadCommitConfirmed => Invariant::Rollbacks,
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
            Self::NeedlessRefusal { text, .. } => write!(f, "nothing is harmed if this refusal is overridden: {text}"),
            Self::AdviceDoesNotHelp { text } => write!(f, "this refusal outlasts its advice: {text}"),
        }
    }
}
