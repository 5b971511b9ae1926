//! Removes the output of programs from the replicated state.

use super::{redact_message, redact_output, redact_reason};
use hafen_model::{AgentRef, FileStatus, MonitorResult, Spec};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{
    FenceAttempt, FenceOutcome, FileReport, NodeState, PowerOnAfterFenceState, Probe, ProbeKey, Rollout, State,
};

/// The state as a viewer may read it.
pub fn redacted_state(original: &State) -> State {
    let mut state = original.clone();
    let State {
        nodes,
        assignment,
        claims,
        history,
        probes,
        attempts,
        alarms,
        rollout,
        outbox,
        distrusted_devices,
        file_reports,
        disks,
        guest_records,
        observations,
        check_reports,
        // The other fields hold no output of a program.
        feature_level: _,
        generation: _,
        index: _,
        now_ms: _,
        last_epoch: _,
        target: _,
        last_good: _,
        unused_held: _,
        uploads: _,
        specs: _,
        current_definitions: _,
        definitions: _,
        admitted: _,
        tokens: _,
        token_details: _,
        keys: _,
        switchovers: _,
        replacements: _,
        adopted_reservations: _,
        restarts: _,
        fencing_latencies: _,
        outgoing_primaries: _,
        first_positions: _,
        jobs: _,
        data_locations: _,
        excused_claims: _,
        leases: _,
        probed_addresses: _,
        earlier_probes: _,
        suspect_since: _,
        awaited_link_confirmations: _,
        fenced_for_stop_until_ms: _,
        clock_set_back_ms: _,
        last_attempt: _,
        verified_fencing_levels: _,
        overrides: _,
        last_override: _,
        leader: _,
        notices: _,
        reloads: _,
        halted: _,
        tickets: _,
        durations: _,
        disk_rollbacks: _,
        reprobe_since: _,
        previously_distrusted: _,
        cluster_attributes: _,
        node_numbers: _,
        primaries: _,
        sessions: _,
        started_guests: _,
        fenced_for_stop: _,
        last_disk_win: _,
        awaited_monitors: _,
        updates: _,
        notifications: _,
        without_quorum: _,
        origin: _,
    } = &mut state;

    for failure in claims.values_mut().filter_map(|claim| claim.failure.as_mut()) {
        redact_message(&mut failure.text);
    }
    for record in history.values_mut() {
        redact_message(&mut record.last_failure);
    }
    for (key, probe) in probes {
        if !is_written_by_hafen(original.spec().map(AsRef::as_ref), key, probe) {
            redact_output(&mut probe.text);
        }
    }
    for assignment in assignment.values_mut() {
        redact_reason(&mut assignment.to.reason);
    }
    for record in file_reports.values_mut().flat_map(|records| records.values_mut()) {
        redact_file_report(&mut record.report);
    }
    for replica in disks.values_mut().flat_map(|disk| disk.replicas.values_mut()) {
        redact_output(&mut replica.error);
    }
    for record in guest_records.guests.values_mut() {
        record.media_error.iter_mut().for_each(redact_output);
        record.failed_backup.iter_mut().filter_map(|failed| failed.error.as_mut()).for_each(redact_output);
    }
    for host in guest_records.hosts.values_mut() {
        host.faults.iter_mut().filter_map(hafen_state::HostFault::error_mut).for_each(redact_output);
    }
    observations.values_mut().flat_map(|node| node.refused_calls.values_mut()).for_each(redact_output);
    for report in check_reports.values_mut() {
        report.failures.values_mut().for_each(redact_output);
        for database in report.databases.values_mut() {
            if let Some(hafen_model::RepairFault::Failed(output)) = &mut database.repair_fault {
                redact_output(output);
            }
        }
        report.external.values_mut().filter_map(hafen_state::ExternalCheckStatus::reason_mut).for_each(redact_output);
    }
    nodes.values_mut().for_each(redact_node);
    attempts.values_mut().for_each(redact_fence_attempt);
    distrusted_devices.values_mut().flat_map(|devices| devices.values_mut()).for_each(redact_output);
    for alarm in alarms {
        redact_message(&mut alarm.text);
    }
    for status in outbox.statuses.values_mut() {
        redact_message(&mut status.text);
    }
    redact_rollout(rollout);
    state
}

/// Whether the text of a probe is hafen's own: it notes the release of a claim, or says why a unit cannot be used.
fn is_written_by_hafen(spec: Option<&Spec>, key: &ProbeKey, probe: &Probe) -> bool {
    let resource = spec.and_then(|spec| spec.resources.get(&key.resource));
    let is_probe_of_unit = resource.is_some_and(|resource| {
        matches!(resource.agent, AgentRef::Systemd { .. }) && resource.identity_digest() == probe.identity
    });
    probe.is_from_claim_release() || (is_probe_of_unit && probe.reading == MonitorResult::NotInstalled)
}

fn redact_file_report(report: &mut FileReport) {
    redact_output(&mut report.note);
    match &mut report.status {
        FileStatus::Unfit(reason) | FileStatus::Refused(reason) => redact_output(reason),
        FileStatus::Ready
        | FileStatus::Deferred
        | FileStatus::Outdated
        | FileStatus::Waiting(_)
        | FileStatus::Edited(_)
        | FileStatus::Removed
        | FileStatus::OnTrial => {}
    }
}

fn redact_node(node: &mut NodeState) {
    if let Some(suspicion) = &mut node.suspicion {
        redact_message(&mut suspicion.reason);
    }
    for device in node.bad_devices.values_mut() {
        redact_output(&mut device.reason);
    }
}

fn redact_fence_attempt(attempt: &mut FenceAttempt) {
    redact_message(&mut attempt.reason);
    if let Some(FenceOutcome::Failed(error) | FenceOutcome::Unknown(error)) = &mut attempt.outcome {
        redact_output(error);
    }
    if let PowerOnAfterFenceState::Failed(error) = &mut attempt.switch_on {
        redact_output(error);
    }
}

fn redact_rollout(rollout: &mut Rollout) {
    if let Trial::Failed { reason, .. } = &mut rollout.trial {
        redact_message(reason);
    }
    for commit in &mut rollout.rolled_back {
        redact_message(&mut commit.reason);
    }
}
