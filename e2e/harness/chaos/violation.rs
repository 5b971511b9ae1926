//! The seven checks, and what they can find.

use super::event::{Event, Service, node_name};
use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    RunsTwice,
    LostWrite,
    NeedlessInterruption,
    LateRecovery,
    /// A refusal, a failed command, or a wait for an operator.
    NeedlessWork,
    WrongPlan,
    WrongStatus,
}

impl Check {
    pub const ALL: [Self; 7] = [
        Self::RunsTwice,
        Self::LostWrite,
        Self::NeedlessInterruption,
        Self::LateRecovery,
        Self::NeedlessWork,
        Self::WrongPlan,
        Self::WrongStatus,
    ];

    pub fn is_about_safety(self) -> bool {
        matches!(self, Self::RunsTwice | Self::LostWrite)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::RunsTwice => "runs twice",
            Self::LostWrite => "lost write",
            Self::NeedlessInterruption => "needless interruption",
            Self::LateRecovery => "late recovery",
            Self::NeedlessWork => "needs an operator",
            Self::WrongPlan => "wrong plan",
            Self::WrongStatus => "wrong status",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    RunsTwice {
        evidence: String,
    },
    LostWrite {
        what: String,
    },
    Interrupted(Service),
    SwitchedOff {
        node: usize,
    },
    Panicked {
        node: usize,
    },
    StaysDown(Service),
    /// Without any fault, nodes or replicas do not return, or hafen keeps acting.
    NeverRests,
    /// It is down beside a node that cannot be fenced, although it never ran there.
    AwaitsOperator(Service),
    Refused {
        text: String,
    },
    WorkedAtSecondTry {
        text: String,
    },
    Failed {
        text: String,
    },
    TimedOut {
        text: String,
    },
    /// The cause of the refusal of a fetched commit is gone.
    StaysRefused,
    /// A request has interrupted it, and the plan did not say so.
    Unannounced(Service),
    /// It is not as the request or its plan has said.
    NotCarriedOut(Service),
    GoodCommitRolledBack,
    HealthyWithoutService(Service),
    HealthyBesideFault {
        node: usize,
    },
    WrongLocation(Service),
    NotHealthy {
        summary: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The position of its event in the episode, from 1.
    pub event_number: usize,
    pub event: Event,
    pub finding: Finding,
}

impl Finding {
    pub fn check(&self) -> Check {
        match self {
            Self::RunsTwice { .. } => Check::RunsTwice,
            Self::LostWrite { .. } => Check::LostWrite,
            Self::Interrupted(_) | Self::SwitchedOff { .. } | Self::Panicked { .. } => Check::NeedlessInterruption,
            Self::StaysDown(_) | Self::NeverRests => Check::LateRecovery,
            Self::AwaitsOperator(_)
            | Self::Refused { .. }
            | Self::WorkedAtSecondTry { .. }
            | Self::Failed { .. }
            | Self::TimedOut { .. }
            | Self::StaysRefused => Check::NeedlessWork,
            Self::Unannounced(_) | Self::NotCarriedOut(_) | Self::GoodCommitRolledBack => Check::WrongPlan,
            Self::HealthyWithoutService(_)
            | Self::HealthyBesideFault { .. }
            | Self::WrongLocation(_)
            | Self::NotHealthy { .. } => Check::WrongStatus,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one_line = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
        match self {
            Self::RunsTwice { evidence } => write!(f, "something runs twice: {evidence}"),
            Self::LostWrite { what } => write!(f, "{what}"),
            Self::Interrupted(service) => write!(f, "{service} was interrupted, although it was healthy"),
            Self::SwitchedOff { node } => write!(f, "{} was switched off, although it was healthy", node_name(*node)),
            Self::StaysDown(service) => write!(f, "{service} is not back in time"),
            Self::AwaitsOperator(service) => write!(f, "{service} is down, although it never ran on the lost node"),
            Self::Refused { text } => write!(f, "refused: {}", one_line(text)),
            Self::WorkedAtSecondTry { text } => write!(f, "accepted only at the second try: {}", one_line(text)),
            Self::Failed { text } => write!(f, "failed: {}", one_line(text)),
            Self::TimedOut { text } => write!(f, "did not end: {}", one_line(text)),
            Self::Panicked { node } => write!(f, "the daemon of {} has panicked", node_name(*node)),
            Self::NeverRests => write!(f, "the nodes and replicas do not come to rest"),
            Self::StaysRefused => write!(f, "the fetched commit stays refused, although the cause is gone"),
            Self::Unannounced(service) => write!(f, "{service} was interrupted, and the plan did not say so"),
            Self::NotCarriedOut(service) => write!(f, "{service} is not as the request or its plan has said"),
            Self::GoodCommitRolledBack => write!(f, "a good commit was rolled back"),
            Self::HealthyWithoutService(service) => write!(f, "the status is healthy while {service} is down"),
            Self::HealthyBesideFault { node } => write!(f, "the status on {} hides the fault", node_name(*node)),
            Self::WrongLocation(service) => write!(f, "the status names the wrong node for {service}"),
            Self::NotHealthy { summary } => write!(f, "all is repaired, but the status says: {summary}"),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VIOLATION at event {}, `{}`: {}", self.event_number, self.event, self.finding)
    }
}
