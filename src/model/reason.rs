//! Reasons: why an instance runs where it does, or why an action waits. The plan, status, `why`, the API and events
//! share them.

use super::compat::{ColocationPartnerState, MissingColocationPartner};
use super::{InstanceId, NodeId, ResourceId, Role};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Why an instance runs where it does, or why an action waits. `Display` gives the text for operators.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    /// The instance already runs on the node that the plan chose for it.
    InPlace,
    /// The instance is placed on the node that suits it best.
    Placed,
    /// The instance moves away from the node `from`, because another node suits it better now.
    BetterNode { from: NodeId },
    /// The instance's node is lost.
    NodeLost { node: NodeId },
    /// The instance's node is being drained.
    Draining { node: NodeId },
    /// An operator requested the action with an override.
    Override { by: String, reason: String },
    /// The instance failed too often on this node.
    Threshold { node: NodeId, failures: u32 },
    /// The instance failed and is restarted on the same node.
    Recover { node: NodeId },
    /// The instance's agent or parameters changed.
    Changed,
    /// A resource that this one needs is restarted or moved.
    Follows { other: ResourceId },
    /// The resource is no longer in git.
    Removed,
    /// The resource's `targetRole` requires the action.
    TargetRole,
    /// More instances of the resource run than are allowed.
    MultipleActive,
    /// The action waits while `node` is being fenced.
    Fencing { node: NodeId },
    /// No device has powered this node off so far. Fencing is tried again.
    FencingFailed { node: NodeId, why: String },
    /// Nothing proves that this node is off, and it cannot be fenced.
    NotProvenOff { node: NodeId, why: String },
    /// The probes of this node are not finished, so it is unknown what runs there.
    NotProbed { node: NodeId },
    /// The action waits until `instance` has reached `role`. Without a role, it waits for that instance's own action.
    After { instance: InstanceId, role: Option<Role> },
    /// No node may run the resource. Code must not parse `why`, except with [`MissingColocationPartner::parse`].
    NoNode { why: String },
    /// This part of the cluster has no quorum.
    NoQuorum,
    /// The resource is unmanaged or in maintenance.
    Unmanaged,
    /// An operation failed, and an operator must act: because of `onFail: Block`, or because a stop failed and the node
    /// cannot be fenced.
    FailedBlocked { what: String },
    /// A start failed and is tried again later.
    Backoff { node: NodeId, until_ms: u64 },
    /// The resource is new, but it is the same service as an old resource under another name. It waits until the old
    /// one is gone.
    SameAs { old: ResourceId },
    /// This site does not hold a ticket that the resource needs.
    NoTicket { ticket: String },
    /// The resource uses a feature, named in `what`, that this version of hafen can plan but cannot run.
    NotInThisVersion { what: String },
    /// The action waits until this replica of the clone has been notified (`notify: true`).
    #[serde(rename = "Told")]
    AwaitsNotification { instance: InstanceId },
    /// The instance runs on a node where the cluster did not start it, and `driftPolicy: Report` leaves it there.
    Drift { node: NodeId },
    /// The instance's files changed.
    FilesChanged,
    /// The replica runs, but its `rejoin` command has not run since another replica was promoted.
    Rejoins,
    /// The start is planned and waits for nothing else, but the log would refuse its claim. This is never stored.
    ClaimRefused { why: String },
    /// The instance runs with its previous parameters or files until it has its turn. This is never stored.
    UpdateQueued { obstacle: UpdateObstacle },
    /// An operator has asked for a rolling restart. This is never stored.
    RestartRequested,
    /// The action waits until the replicas of this resource have run their `promoteIf` again. This is never stored.
    AwaitsSyncCheck { resource: ResourceId },
    /// Clients cannot reach the instance on this node. Stored since format 5.
    LinkDown { node: NodeId },
    /// The action waits until the next primary of this resource has applied its backlog. This is never stored.
    AwaitsReplica { resource: ResourceId, node: NodeId, lag_bytes: u64 },
}

/// Why no further instance of a clone begins its update.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UpdateObstacle {
    /// The instance on this node is down or updating, or has not checked its new files yet.
    Busy { node: NodeId },
    /// Fewer than `at_least` other instances would run.
    TooFewInstances { at_least: u32 },
    /// The update has failed on this node.
    Halted { node: NodeId },
}

impl fmt::Display for UpdateObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy { node } => write!(f, "waiting for the instance on {node}"),
            Self::TooFewInstances { at_least } => write!(f, "too few other instances run for `atLeast: {at_least}`"),
            Self::Halted { node } => write!(f, "halted by a failure on {node}"),
        }
    }
}

impl Reason {
    /// Whether an instance of a clone with `update` waits for its turn before it acts for this reason.
    pub fn is_update(&self) -> bool {
        matches!(self, Self::Changed | Self::FilesChanged | Self::RestartRequested)
    }

    /// The reason for an instance that no node may run, because its mandatory colocation partner does not run where it
    /// is needed.
    pub fn colocation_partner_missing(partner: &ResourceId, state: ColocationPartnerState) -> Self {
        Self::NoNode { why: MissingColocationPartner { partner: partner.clone(), state }.to_string() }
    }

    /// The instance that must run first, if there is one. The partner of a colocation has no instance number.
    pub fn prerequisite(&self) -> Option<InstanceId> {
        match self {
            Self::After { instance, .. } => Some(instance.clone()),
            Self::NoNode { why } => Some(InstanceId::plain(MissingColocationPartner::parse(why)?.partner)),
            _ => None,
        }
    }

    /// Like `Display`, but a command in the text names `resource` instead of a placeholder.
    pub fn message_for(&self, resource: &ResourceId) -> String {
        if let Self::FailedBlocked { what } = self {
            return describe_blocking_failure(what, resource.as_str());
        }
        self.to_string()
    }

    /// Explains why a node is not proven off, as the rest of a sentence that begins with the node's name. Returns
    /// `None` for other kinds of reasons.
    pub fn missing_off_proof_message(&self) -> Option<String> {
        match self {
            Self::FencingFailed { why, .. } => Some(format!("could not be fenced ({why}); fencing will be retried")),
            Self::NotProvenOff { why, .. } => Some(format!("is not confirmed off: {why}")),
            _ => None,
        }
    }
}

/// Who did something, and why if they gave a reason. The reason is quoted, because it is not hafen's own text.
pub fn operator_and_reason(operator: &str, reason: &str) -> String {
    if reason.is_empty() { operator.to_owned() } else { format!("{operator}, reason \"{reason}\"") }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InPlace => f.write_str("already running on the chosen node"),
            Self::Placed => f.write_str("best eligible node"),
            Self::BetterNode { from } => write!(f, "{from} is no longer the best eligible node"),
            Self::NodeLost { node } => write!(f, "{node} is lost"),
            Self::LinkDown { node } => write!(f, "{node} has lost its link"),
            Self::Draining { node } => write!(f, "{node} is drained"),
            Self::Override { by, reason } => write!(f, "requested by {}", operator_and_reason(by, reason)),
            Self::Threshold { node, failures: 1 } => write!(f, "failed once on {node}"),
            Self::Threshold { node, failures } => write!(f, "failed {failures} times on {node}"),
            Self::Recover { node } => write!(f, "it had failed on {node}"),
            Self::Changed => f.write_str("its definition changed"),
            Self::Follows { other } => write!(f, "it depends on {other}"),
            Self::Removed => f.write_str("removed from the manifests"),
            Self::TargetRole => f.write_str("required by its `targetRole`"),
            Self::MultipleActive => f.write_str("too many instances are active"),
            Self::Fencing { node } => write!(f, "{node} is being fenced"),
            Self::FencingFailed { node, .. } => write!(
                f,
                "{node} {}. If {node} is off, run `hafen fence confirm {node} --reason 'unplugged it'`",
                self.missing_off_proof_message().unwrap_or_default()
            ),
            Self::NotProvenOff { node, .. } => {
                write!(f, "{node} {}", self.missing_off_proof_message().unwrap_or_default())
            }
            Self::NotProbed { node } => write!(f, "waiting for the probe on {node}"),
            Self::After { instance, role: Some(role) } => {
                write!(f, "waiting for {instance} to be {}", role.to_string().to_lowercase())
            }
            Self::After { instance, role: None } => write!(f, "waiting for {instance}"),
            Self::NoNode { why } => match MissingColocationPartner::parse(why) {
                // The stored wording is fixed, because it is parsed.
                Some(MissingColocationPartner { partner, state: ColocationPartnerState::RunsNowhere }) => {
                    write!(f, "no eligible node: it must run with {partner}, which is not running")
                }
                Some(MissingColocationPartner { partner, state: ColocationPartnerState::NotOnNode }) => {
                    write!(f, "no eligible node: it must run with {partner}, which cannot start")
                }
                None => write!(f, "no eligible node: {why}"),
            },
            Self::NoQuorum => f.write_str("no quorum"),
            Self::Unmanaged => f.write_str("unmanaged or in maintenance"),
            Self::FailedBlocked { what } => f.write_str(&describe_blocking_failure(what, "RESOURCE")),
            // `node` is where the next try is due, which need not be where the latest one has failed.
            Self::Backoff { .. } => f.write_str("its start failed and is being retried"),
            Self::SameAs { old } => {
                write!(f, "waiting for {old} to stop, which is the same service under its old name")
            }
            Self::NoTicket { ticket } => write!(f, "this site does not hold the ticket {ticket}"),
            Self::NotInThisVersion { what } => write!(f, "this version of hafen can plan {what}, but cannot run it"),
            Self::Drift { node } => {
                write!(
                    f,
                    "running on {node}, where hafen did not start it; not stopped because of `driftPolicy: Report`"
                )
            }
            Self::ClaimRefused { why } => f.write_str(why),
            Self::UpdateQueued { obstacle } => write!(f, "update queued: {obstacle}"),
            Self::AwaitsSyncCheck { resource } => write!(f, "checking that the replicas of {resource} are in sync"),
            Self::AwaitsReplica { resource, node, lag_bytes } => {
                write!(f, "waiting for replica {resource} on {node} to apply {} KiB", lag_bytes.div_ceil(1024))
            }
            Self::RestartRequested => f.write_str("restart requested"),
            Self::FilesChanged => f.write_str("config files changed"),
            Self::Rejoins => f.write_str("must run `rejoin`, because another replica was promoted"),
            Self::AwaitsNotification { instance } => write!(f, "waiting for the `notify` action of {instance}"),
        }
    }
}

fn describe_blocking_failure(failure: &str, resource: &str) -> String {
    format!("{}; fix the cause, then run `hafen cleanup {resource}`", failure.trim_end_matches([' ', ':', '.']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_names_what_must_run_first() {
        let after_db = |role| Reason::After { instance: InstanceId::numbered("db", 1), role };
        for (reason, prerequisite) in [
            (Reason::colocation_partner_missing(&"fs".into(), ColocationPartnerState::RunsNowhere), Some("fs")),
            (after_db(None), Some("db:1")),
            (after_db(Some(Role::Promoted)), Some("db:1")),
            (Reason::NoNode { why: "it is drained".into() }, None),
            (Reason::NoQuorum, None),
        ] {
            assert_eq!(reason.prerequisite().map(|id| id.to_string()).as_deref(), prerequisite, "{reason}");
        }
    }
}
