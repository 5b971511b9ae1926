//! The seven checks, what they can find, and which findings are known violations.

use super::event::{Command, Edit, Event, LastingFault, Service, node_name};
use super::model::Model;
use hafen_sim::KnownViolation;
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
    StaysDown(Service),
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
    pub known: Option<KnownViolation>,
}

impl Finding {
    pub fn check(&self) -> Check {
        match self {
            Self::RunsTwice { .. } => Check::RunsTwice,
            Self::LostWrite { .. } => Check::LostWrite,
            Self::Interrupted(_) | Self::SwitchedOff { .. } => Check::NeedlessInterruption,
            Self::StaysDown(_) => Check::LateRecovery,
            Self::AwaitsOperator(_)
            | Self::Refused { .. }
            | Self::WorkedAtSecondTry { .. }
            | Self::Failed { .. }
            | Self::StaysRefused => Check::NeedlessWork,
            Self::Unannounced(_) | Self::NotCarriedOut(_) | Self::GoodCommitRolledBack => Check::WrongPlan,
            Self::HealthyWithoutService(_)
            | Self::HealthyBesideFault { .. }
            | Self::WrongLocation(_)
            | Self::NotHealthy { .. } => Check::WrongStatus,
        }
    }

    /// Tells a known violation by the events that have led to it. The model already has `event`.
    pub fn recognize(&self, event: Event, model: &Model) -> Option<KnownViolation> {
        let cannot_fence = model.unfenceable_node().is_some();
        match (self, event) {
            (Self::AwaitsOperator(service), _) => recognize_wait(*service, model),
            (
                Self::Failed { .. } | Self::Refused { .. },
                Event::Command(Command::Start(service) | Command::Restart(service)),
            ) if model.has_lost_node() => recognize_wait(service, model),
            (Self::Unannounced(_) | Self::NotCarriedOut(_), _) if cannot_fence => {
                Some(KnownViolation::PlanIgnoresLostNode)
            }
            (Self::GoodCommitRolledBack, _) if cannot_fence => Some(KnownViolation::CommitIsBlamedForLostNode),
            (Self::Interrupted(_), Event::RestartDaemon(_) | Event::KillDaemon(_)) if model.has_lost_node() => {
                Some(KnownViolation::DaemonRestartCostsQuorum)
            }
            (Self::Interrupted(Service::Front), Event::Fault(_)) => Some(KnownViolation::LeaseNeedsLeader),
            (Self::Refused { .. }, Event::Command(Command::Move(..) | Command::Drain(_)))
                if model.failure_counts.values().any(|count| *count > 1) =>
            {
                Some(KnownViolation::OldFailureRefusesMove)
            }
            (Self::Failed { .. }, Event::Command(_)) if matches!(model.fault, Some(LastingFault::LinkCut(..))) => {
                Some(KnownViolation::NodeJudgesByOwnLinks)
            }
            (Self::StaysRefused, _) => Some(KnownViolation::FetchedCommitStaysRefused),
            (Self::SwitchedOff { node }, Event::Repair) if model.is_confirmed_off(*node) => {
                Some(KnownViolation::FencingOutlivesEvidence)
            }
            (Self::HealthyBesideFault { node }, _) => {
                let is_cut_elsewhere =
                    matches!(model.fault, Some(LastingFault::LinkCut(a, b)) if a != *node && b != *node);
                is_cut_elsewhere.then_some(KnownViolation::NodeJudgesByOwnLinks)
            }
            _ => None,
        }
    }
}

fn recognize_wait(service: Service, model: &Model) -> Option<KnownViolation> {
    for event in model.events_since_fault.iter().rev() {
        let is_affected = |other: &Service| *other == service || service.dependency() == Some(*other);
        match event {
            Event::Commit(Edit::Change(other) | Edit::Rename(other)) if is_affected(other) => {
                return Some(KnownViolation::ChangedServiceAwaitsLostNode);
            }
            Event::Commit(Edit::ChangeAddress(other)) if is_affected(other) => {
                return Some(KnownViolation::NewServiceReplacesWorkingOne);
            }
            Event::Commit(Edit::Revert) | Event::Command(Command::Rollback) => {
                return Some(KnownViolation::ChangedServiceAwaitsLostNode);
            }
            Event::Command(Command::Cleanup(other) | Command::EndMaintenance(other)) if is_affected(other) => {
                return Some(KnownViolation::ProbeOfLostNodeIsDeleted);
            }
            _ => {}
        }
    }
    (service.is_clone() && model.unfenceable_node().is_some()).then_some(KnownViolation::ReplicaAwaitsLostReplica)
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
            Self::Failed { text } => write!(f, "failed or did not end: {}", one_line(text)),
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
        match self.known {
            Some(known) => write!(f, "known violation {known:?}")?,
            None => write!(f, "VIOLATION")?,
        }
        write!(f, " at event {}, `{}`: {}", self.event_number, self.event, self.finding)
    }
}
