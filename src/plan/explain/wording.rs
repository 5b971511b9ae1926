//! The wording of a [`ScoreSource`]: as a part of a score, as an obstacle, and as advice.
//!
//! `place::reasons` has the wording that is stored in the log. It must not change, nor may the two functions here that
//! it uses.

use super::obstacles::ObstacleHint;
use crate::place::nodes::{NodeAvailability, UnavailableReason};
use crate::place::score::ScoreSource;
use hafen_model::compat::{self, ProblemWithFix};
use hafen_model::{NodeId, Origin, ResourceId, Score};
use hafen_state::{DiskBusyReason, Override, OverrideScope};
use std::cmp::Ordering;

/// Describes one part of a node's score for the operator. The text is shown beside the node's name, sometimes without
/// the score.
pub(super) fn describe_score_source(source: &ScoreSource<'_>, node: &NodeId, score: Score) -> String {
    let effect = describe_effect(score);
    match source {
        ScoreSource::Unavailable(UnavailableReason::Maintenance) => "nothing starts here during the maintenance".into(),
        ScoreSource::Unavailable(unavailability) => format!("the node {}", describe_unavailability(unavailability)),
        ScoreSource::NotOptedIn => "not selected by any Location (`symmetric: false`)".into(),
        ScoreSource::Location(name) => format!("{effect} by Location {name}"),
        ScoreSource::Stickiness => "already placed here (stickiness)".into(),
        ScoreSource::Override(override_entry) => {
            let action = if score.is_never() { "banned" } else { "moved here" };
            format!("{action} by {}", describe_override(override_entry))
        }
        ScoreSource::FailureThreshold(fail_count) => {
            format!("{} (failure threshold reached)", describe_failures(*fail_count))
        }
        ScoreSource::StartFailed { was_migration: true, .. } => "a live migration to this node failed".into(),
        ScoreSource::StartFailed { was_migration: false, .. } => "start failed".into(),
        ScoreSource::MovedAfterFailure => "failed here (onFail: Move)".into(),
        ScoreSource::NotInstalled("") => "the agent or its software is not installed".into(),
        ScoreSource::NotInstalled(probe_text) => format!("cannot run here: {}", describe_probe(probe_text, node)),
        ScoreSource::FilesInvalid(reason) if score.is_never() => {
            format!("the config files cannot be used here: {reason}")
        }
        ScoreSource::FilesInvalid(reason) => {
            format!("avoided, because the config files cannot be prepared on {node}: {reason}")
        }
        ScoreSource::RejoinAwaitsPrimary => "the replica is not in sync, and `rejoin` needs a primary".into(),
        ScoreSource::Diverged => {
            "the replica may have writes that the primary lacks; waiting for `hafen rejoin`".into()
        }
        ScoreSource::DiskBusy(disk_busy_reason) => disk_busy_reason.to_string(),
        ScoreSource::DiskReplicaUnusable(disk, problem) => format!("the local copy of disk {disk} {problem}"),
        ScoreSource::PromotionScoreFromSyncStatus => "promotion score (from the replica's sync state)".into(),
        ScoreSource::ProbeNotRun => "its probe cannot be run".into(),
        ScoreSource::LinkFault => "its network link is down or unstable".into(),
        ScoreSource::ExternalCheckNotPassed(Some(reason)) => format!("its health check does not pass: {reason}"),
        ScoreSource::ExternalCheckNotPassed(None) => "its health check has not passed yet".into(),
        ScoreSource::InstanceNotWorking => "its service does not work there".into(),
        ScoreSource::Capacity => "not enough free capacity".into(),
        ScoreSource::ColocatedWith(Some(name)) => format!("{effect} by Colocation {name}"),
        ScoreSource::ColocatedWith(None) if score.is_never() => "the previous group member is not placed here".into(),
        ScoreSource::ColocatedWith(None) => "runs with the previous group member".into(),
        ScoreSource::PromotionScore(Some(name)) => format!("promotion score (attribute {name})"),
        ScoreSource::PromotionScore(None) => "no promotion score".into(),
        ScoreSource::PromotionBanned(reason) => format!("not promotable: {reason}"),
        ScoreSource::Dependant(Some(name)) => format!("{effect} by a dependent resource (Colocation {name})"),
        ScoreSource::Dependant(None) => format!("{effect} by the other members of its group"),
    }
}

pub(super) fn describe_effect(score: Score) -> &'static str {
    match score.cmp(&Score::ZERO) {
        Ordering::Less if score.is_never() => "excluded",
        Ordering::Less => "avoided",
        Ordering::Equal => "allowed",
        Ordering::Greater => "preferred",
    }
}

/// Why a node can run nothing. The text follows the node's name, as in "n1 is a witness".
pub(crate) fn describe_unavailability(unavailability: &UnavailableReason<'_>) -> String {
    match unavailability {
        UnavailableReason::NoNodeDocument => "has no Node document".into(),
        UnavailableReason::Witness => "is a witness".into(),
        UnavailableReason::NotOnline(NodeAvailability::Suspect) => "does not respond".into(),
        UnavailableReason::NotOnline(NodeAvailability::Joining) => "is still joining".into(),
        UnavailableReason::NotOnline(NodeAvailability::Absent | NodeAvailability::Online) => "is offline".into(),
        UnavailableReason::Drained(override_entry) => format!("is drained by {}", describe_override(override_entry)),
        UnavailableReason::Standby(resource) => format!("is in standby, because {resource} failed there"),
        UnavailableReason::Maintenance => "is in maintenance".into(),
        UnavailableReason::ToBeFenced => "is about to be fenced".into(),
        UnavailableReason::RemoteNodeDisconnected => "is not connected".into(),
        UnavailableReason::Remote => "is a remote node and cannot run this resource".into(),
    }
}

/// A number of failures, such as "failed 3 times".
fn describe_failures(fail_count: u32) -> String {
    if fail_count == 1 { "failed once".to_owned() } else { format!("failed {fail_count} times") }
}

/// What a probe has found on a node, for readers on any node. The command that fixes it is left to the advice.
fn describe_probe(probe_text: &str, node: &NodeId) -> String {
    compat::with_node_name(ProblemWithFix::parse(probe_text).problem, node)
}

/// Who set an override, and their reason if they gave one.
pub fn describe_override(override_entry: &Override) -> String {
    hafen_model::reason::operator_and_reason(&override_entry.by, &override_entry.reason)
}

pub(super) fn describe_obstacle(resource: &ResourceId, node: &NodeId, source: &ScoreSource<'_>) -> String {
    match source {
        ScoreSource::Unavailable(unavailability) => format!("{node} {}", describe_unavailability(unavailability)),
        ScoreSource::NotOptedIn => {
            format!("no Location selects {node} for {resource}, and the cluster has `symmetric: false`")
        }
        ScoreSource::Location(location) => format!("Location {location} does not allow {resource} on {node}"),
        ScoreSource::Override(override_entry) => {
            format!("{resource} is banned from {node} by {}", describe_override(override_entry))
        }
        ScoreSource::FailureThreshold(fail_count) => format!("{resource} {} on {node}", describe_failures(*fail_count)),
        ScoreSource::StartFailed { was_migration: true, .. } => {
            format!("a live migration of {resource} to {node} has failed")
        }
        ScoreSource::StartFailed { was_migration: false, .. } => {
            format!("an earlier start of {resource} on {node} has failed")
        }
        ScoreSource::MovedAfterFailure => format!("{resource} failed on {node} (onFail: Move)"),
        ScoreSource::NotInstalled("") => format!("the agent of {resource} or its software is not installed on {node}"),
        ScoreSource::NotInstalled(text) => format!("{node} cannot run {resource}: {}", describe_probe(text, node)),
        ScoreSource::Diverged => format!("{resource} on {node} may have writes that the primary lacks"),
        ScoreSource::DiskBusy(disk_busy_reason) => disk_busy_reason.to_string(),
        ScoreSource::RejoinAwaitsPrimary => format!("{resource} on {node} is not in sync, and no replica is promoted"),
        ScoreSource::DiskReplicaUnusable(disk, problem) => format!("the copy of disk {disk} on {node} {problem}"),
        ScoreSource::ProbeNotRun => format!("{node} cannot run the probe of {resource}"),
        ScoreSource::LinkFault => format!("the network link for {resource} is down or unstable on {node}"),
        ScoreSource::ExternalCheckNotPassed(_) => format!("the health check of {resource} does not pass on {node}"),
        ScoreSource::InstanceNotWorking => format!("the service of {resource} does not work on {node}"),
        ScoreSource::Capacity => format!("{node} does not have enough free capacity for {resource}"),
        ScoreSource::ColocatedWith(Some(colocation)) | ScoreSource::Dependant(Some(colocation)) => {
            format!("Colocation {colocation} does not allow {resource} on {node}")
        }
        ScoreSource::PromotionScore(_) | ScoreSource::PromotionBanned(_) => {
            format!("{resource} cannot be promoted on {node}")
        }
        ScoreSource::ColocatedWith(None)
        | ScoreSource::Dependant(None)
        | ScoreSource::FilesInvalid(_)
        | ScoreSource::PromotionScoreFromSyncStatus
        | ScoreSource::Stickiness => format!("{resource} must run with the rest of its group"),
    }
}

pub(crate) fn obstacle_hint(
    resource: &ResourceId,
    node: &NodeId,
    source: &ScoreSource<'_>,
    origin: Option<&Origin>,
) -> ObstacleHint {
    let advice = match source {
        ScoreSource::NotOptedIn | ScoreSource::Location(_) | ScoreSource::Capacity => {
            return ObstacleHint::ChangeManifests(origin.cloned());
        }
        ScoreSource::Unavailable(unavailability) => unavailability_hint(node, unavailability),
        ScoreSource::Override(override_entry) => {
            // The override may be on the group or clone of the resource.
            let moved_name = if let OverrideScope::Resource(name) = &override_entry.scope { name } else { resource };
            format!("`hafen move {moved_name} --clear` removes the override")
        }
        ScoreSource::FailureThreshold(_) | ScoreSource::StartFailed { .. } | ScoreSource::MovedAfterFailure => {
            format!("read `hafen output {resource} --node {node}`, fix the cause, then run `hafen cleanup {resource}`")
        }
        ScoreSource::NotInstalled(probe_text) => match ProblemWithFix::parse(probe_text).command {
            Some(command) => format!("run `{command}` on {node}, then `hafen cleanup {resource}`"),
            None => format!("install the agent and its software on {node}, then `hafen cleanup {resource}`"),
        },
        ScoreSource::ExternalCheckNotPassed(_) => {
            format!(
                "make it pass there, with the program that runs {resource}; `hafen logs {resource} --node {node}` shows its result"
            )
        }
        ScoreSource::ProbeNotRun => format!("`journalctl -u hafen` on {node} shows why"),
        ScoreSource::LinkFault => format!("`ip link` on {node} shows its interfaces"),
        ScoreSource::Diverged => format!("`hafen rejoin {resource} --on {node}` discards those writes"),
        ScoreSource::DiskBusy(DiskBusyReason::InUse { user, .. }) => {
            format!("`hafen vm reboot {user}` restarts {user} with the disks in its manifest")
        }
        ScoreSource::DiskBusy(DiskBusyReason::BeingDestroyed(_)) | ScoreSource::DiskReplicaUnusable(..) => {
            "`hafen disk list`".to_owned()
        }
        ScoreSource::RejoinAwaitsPrimary => format!("`hafen why {resource}`"),
        ScoreSource::PromotionScore(_) | ScoreSource::PromotionBanned(_) => {
            format!("`hafen why {resource}` shows the details")
        }
        ScoreSource::ColocatedWith(_)
        | ScoreSource::Dependant(_)
        | ScoreSource::FilesInvalid(_)
        | ScoreSource::InstanceNotWorking
        | ScoreSource::PromotionScoreFromSyncStatus
        | ScoreSource::Stickiness => format!("`hafen why {resource} --not {node}` shows the details"),
    };
    ObstacleHint::Other(advice)
}

fn unavailability_hint(node: &NodeId, unavailability: &UnavailableReason<'_>) -> String {
    match unavailability {
        UnavailableReason::NoNodeDocument => format!("add a Node document for {node}, then git push"),
        UnavailableReason::Witness => {
            format!("{node} has `role: Witness` in its Node document; a witness runs no resources")
        }
        UnavailableReason::NotOnline(NodeAvailability::Absent) => format!("run `systemctl start hafen` on {node}"),
        UnavailableReason::NotOnline(_) | UnavailableReason::ToBeFenced => {
            "`hafen status` shows which nodes are online".to_owned()
        }
        UnavailableReason::Drained(_) => format!("`hafen undrain {node}` lets {node} run resources again"),
        UnavailableReason::Standby(resource) => format!("`hafen cleanup {resource} --node {node}` ends the standby"),
        UnavailableReason::RemoteNodeDisconnected => {
            format!("run `hafen why` on the connection resource of {node} to see why it is not connected")
        }
        UnavailableReason::Remote => "run the resource on a cluster node, not on a remote node".to_owned(),
        UnavailableReason::Maintenance => format!("`hafen maintenance off --node {node}` ends the maintenance"),
    }
}
