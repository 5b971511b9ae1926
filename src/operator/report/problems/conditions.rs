//! Detects the problems that follow from the state alone, and that degrade the cluster although all services run.
//!
//! The daemon adds its own warnings, which do not follow from the state. It then passes both kinds to the status.

use super::replicas;
use crate::report::secrets::nodes_that_cannot_decrypt;
use crate::types::ProblemKind;
use hafen_model::{NodeId, Spec};
use hafen_state::{FencingLevelVerificationKey, Membership, OutOfDateFileSet, State};

/// Everything that degrades the cluster although its services run: configuration files, replicas, fencing, secrets,
/// and reports to the git server and to receivers. `now_ms` is the current time by the clock in the Raft log.
pub fn degrading_problems(state: &State, now_ms: u64) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    for file_set in state.out_of_date_file_sets().iter().filter(|file_set| !file_set.is_under_way()) {
        problems.push(config_files_problem(file_set));
    }
    if let Some(spec) = state.spec() {
        problems.extend(replicas::settled_replica_problems(spec, state, now_ms));
        problems.extend(disabled_or_untested_fencing(spec, state));
        problems.extend(missing_recipients(spec, state));
        problems.extend(guest_problems(spec, state));
        problems.extend(failing_receivers(spec, state));
    }
    problems.extend(unreachable_git_server_problem(state));
    problems
}

pub(super) fn config_files_problem(file_set: &OutOfDateFileSet<'_>) -> ProblemKind {
    ProblemKind::ConfigFiles { message: file_set.description(), suggestion: file_set.next_step() }
}

fn missing_recipients(spec: &Spec, state: &State) -> Option<ProblemKind> {
    let nodes: Vec<String> = nodes_that_cannot_decrypt(spec, state).iter().map(ToString::to_string).collect();
    (!nodes.is_empty()).then_some(ProblemKind::CannotDecrypt { nodes })
}

/// The problem that fencing is disabled although several nodes run services, or that some fencing levels were never
/// tested.
fn disabled_or_untested_fencing(spec: &Spec, state: &State) -> Option<ProblemKind> {
    if !spec.cluster.fencing.enabled {
        let has_only_stateless_services = !spec.stateless.is_empty() && spec.stateless.len() == spec.resources.len();
        return (spec.resource_nodes().count() > 1 && !has_only_stateless_services)
            .then_some(ProblemKind::FencingDisabled);
    }
    let mut untested_levels = Vec::new();
    for (name, node) in state.nodes.iter().filter(|(_, node)| node.membership != Membership::Left) {
        let level_count = node.document.as_ref().map_or(0, |document| document.node.fencing.len()) as u32;
        for level in 0..level_count {
            let Some(digest) = State::fencing_level_digest(node, level) else { continue };
            if !state.verified_fencing_levels.contains_key(&FencingLevelVerificationKey {
                node: name.clone(),
                level,
                digest,
            }) {
                untested_levels.push((name.clone(), level + 1));
            }
        }
    }
    untested_levels
        .sort_by_cached_key(|(node, _)| (!is_ready_for_fence_test(state, node), state.claims_on(node).count()));
    if untested_levels.is_empty() {
        return None;
    }
    let offline_node = spec.nodes.keys().find(|node| !state.is_online(node)).cloned();
    Some(ProblemKind::FencingUntested { levels: untested_levels, offline_node })
}

/// Whether a node can be tested without a drain.
pub(crate) fn is_ready_for_fence_test(state: &State, node: &NodeId) -> bool {
    state.drain_override(node).is_some() || state.nodes.get(node).is_some_and(|node| !node.may_run_resources())
}

fn unreachable_git_server_problem(state: &State) -> Option<ProblemKind> {
    let failure = state.outbox.failing.as_ref()?;
    let provider = state.git_hosting_config()?.provider;
    Some(ProblemKind::ForgeUnreachable { provider, since_ms: failure.since_ms, reason: failure.reason.clone() })
}

fn failing_receivers(spec: &Spec, state: &State) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    for receiver in spec.cluster.notify.receivers.keys() {
        if let Some(error) = state.notifications.outbox.lasting_error(receiver) {
            problems.push(ProblemKind::ReceiverFailing { receiver: receiver.clone(), error: error.to_owned() });
        }
    }
    problems
}

/// The backups that have failed, and the CD-ROMs that could not be changed. An aborted backup is only repeated.
fn guest_problems(spec: &Spec, state: &State) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    for (name, guest) in &spec.guests.all {
        let Some(record) = state.guest_record(name) else { continue };
        if let Some(error) = record.failed_backup.as_ref().and_then(|failed| failed.error.clone())
            && guest.backup.is_some()
        {
            problems.push(ProblemKind::BackupFailed { guest: name.clone(), error });
        }
        if let Some(error) = record.media_error.clone()
            && state.started_guests.get(name).is_some_and(|started| guest.cdroms_to_insert(started).is_some())
        {
            problems.push(ProblemKind::MediaChangeFailed { guest: name.clone(), error });
        }
    }
    problems
}
