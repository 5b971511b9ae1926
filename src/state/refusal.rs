//! The reasons for which the state machine refuses a command.

use crate::ClaimKey;
use hafen_model::{AttemptId, BootId, Digest, NodeId, ResourceId, Revision};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a command was refused. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The command names a boot or a daemon start that is not the current one of this node.
    StaleIncarnation {
        node: NodeId,
    },
    NotLeader,
    UnknownNode {
        node: NodeId,
    },
    NotOnline {
        node: NodeId,
    },
    /// The boot was proven off, so it can never take part again.
    #[serde(rename = "BurntBoot")]
    FencedBoot {
        node: NodeId,
        boot: BootId,
    },
    /// A new boot wants to join, but the old boot of this node is not proven to be over.
    #[serde(rename = "OldBootCounts")]
    PreviousBootNotEnded {
        node: NodeId,
        boot: BootId,
    },
    NoClaim {
        key: ClaimKey,
    },
    WrongEpoch {
        key: ClaimKey,
    },
    AlreadyClaimed {
        key: ClaimKey,
    },
    NotAssigned {
        key: ClaimKey,
    },
    LimitReached {
        resource: ResourceId,
        limit: String,
    },
    /// The resource exceeds its limits, because probes found additional instances running. No claim is granted until it
    /// is within its limits again.
    OverLimit {
        resource: ResourceId,
    },
    /// A precondition of the assignment does not hold yet. `precondition` describes it.
    #[serde(rename = "FactMissing")]
    PreconditionNotMet {
        #[serde(rename = "fact")]
        precondition: String,
    },
    NotProbed {
        resource: ResourceId,
        node: NodeId,
    },
    WrongPhase {
        key: ClaimKey,
    },
    /// The command is based on a state that has changed since.
    StaleObservation,
    UnknownResource {
        resource: ResourceId,
    },
    IncompleteSpec {
        digest: Digest,
    },
    BadSpec {
        #[serde(rename = "why")]
        reason: String,
    },
    /// Another push was accepted in the meantime.
    TargetMoved {
        current: Option<Revision>,
    },
    /// A commit with the same manifests was rolled back, and no operator has allowed them again.
    #[serde(rename = "Held")]
    RolledBack {
        revision: Revision,
        #[serde(rename = "why")]
        reason: String,
    },
    AttemptOpen {
        attempt: AttemptId,
    },
    NoAttempt {
        attempt: AttemptId,
    },
    NothingToDo,
    NotAllowed {
        #[serde(rename = "why")]
        reason: String,
    },
    TooLarge {
        #[serde(rename = "what")]
        subject: String,
    },
}

impl Refusal {
    /// Creates a refusal with a free-form reason. Nodes of different versions exchange refusals, so a new reason is
    /// sent as a string and gets no variant of its own.
    pub(crate) fn not_allowed(reason: impl fmt::Display) -> Self {
        Self::NotAllowed { reason: reason.to_string() }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StaleIncarnation { node } => write!(f, "{node} has restarted in the meantime"),
            Self::NotLeader => f.write_str("the node that sent the request is no longer the leader"),
            Self::UnknownNode { node } => write!(f, "node `{node}` does not exist"),
            Self::NotOnline { node } => write!(f, "{node} is not online"),
            Self::FencedBoot { node, boot } => {
                write!(f, "{node} was confirmed off and must reboot before it can join again (boot {boot})")
            }
            Self::PreviousBootNotEnded { node, boot } => {
                write!(f, "another machine with the identity of {node} is running, or was until just now (boot {boot})")
            }
            Self::NoClaim { key } => write!(f, "{} is not active on {}", key.instance, key.node),
            Self::WrongEpoch { key } => write!(f, "the claim on {key} has been replaced by a newer one"),
            Self::AlreadyClaimed { key } => write!(f, "{} is already active on {}", key.instance, key.node),
            Self::NotAssigned { key } => write!(f, "{} is not assigned to {}", key.instance, key.node),
            Self::LimitReached { resource, limit } => write!(f, "{resource} has reached its instance limit ({limit})"),
            Self::OverLimit { resource } => write!(f, "too many instances of {resource} are active"),
            Self::PreconditionNotMet { precondition } => write!(f, "waiting until {precondition}"),
            Self::NotProbed { resource, node } => write!(f, "waiting for the probe of {resource} on {node}"),
            Self::WrongPhase { key } => {
                write!(f, "the current state of {} on {} does not allow this", key.instance, key.node)
            }
            Self::StaleObservation => f.write_str("the cluster state has changed in the meantime"),
            Self::UnknownResource { resource } => write!(f, "resource `{resource}` does not exist"),
            Self::IncompleteSpec { digest } => {
                write!(f, "the upload of the manifests ({}) is incomplete", digest.short())
            }
            Self::BadSpec { reason } => write!(f, "the compiled manifests cannot be read: {reason}"),
            Self::TargetMoved { current: Some(revision) } => {
                write!(f, "another push was accepted first; the deployed revision is now {}", revision.short())
            }
            Self::TargetMoved { current: None } => f.write_str("no revision is deployed yet"),
            Self::RolledBack { revision, reason } => {
                write!(f, "revision {} has the same manifests and was rolled back: {reason}", revision.short())
            }
            Self::AttemptOpen { attempt } => write!(f, "fencing attempt {attempt} is still in progress"),
            Self::NoAttempt { attempt } => write!(f, "fencing attempt {attempt} is not in progress"),
            Self::NothingToDo => f.write_str("nothing to do"),
            Self::NotAllowed { reason } => f.write_str(reason),
            Self::TooLarge { subject } => write!(f, "{subject} is too large"),
        }
    }
}

impl std::error::Error for Refusal {}
