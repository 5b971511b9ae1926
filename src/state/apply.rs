//! Applies one entry of the log: hands each command to the module for its topic.
//!
//! Applying is deterministic and never panics. Every command is either accepted or refused, and a refused command
//! leaves the state unchanged.

use super::{ClaimKey, Command, Entry, Event, EventKind, OverrideKind, OverrideScope, Refusal, State};
use crate::Feature;
use crate::event::format_elapsed;
use crate::keys::KeyCommand;
use hafen_model::planted::{Planted, planted};
use hafen_model::{Incarnation, InstanceId, LogIndex, NodeId, Reason};

/// A proposer's clock counts as wrong if it differs from the cluster's shared clock (`State::now_ms`) by more than
/// this. The shared clock itself can lag by half a minute in an idle cluster.
pub(crate) const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// The index and time of the log entry that is being applied, and the list that collects its events.
pub(super) struct ApplyContext<'a> {
    pub index: LogIndex,
    pub at_ms: u64,
    pub events: &'a mut Vec<Event>,
}

impl ApplyContext<'_> {
    pub fn emit_event(&mut self, kind: EventKind, node: Option<&NodeId>, instance: Option<&InstanceId>, text: String) {
        self.events.push(Event {
            index: self.index,
            at_ms: self.at_ms,
            kind,
            node: node.cloned(),
            instance: instance.cloned(),
            reason: None,
            text,
            details: None,
            bookkeeping: false,
        });
    }

    /// Adds an event about the instance and the node of a claim.
    pub fn emit_claim_event(&mut self, kind: EventKind, key: &ClaimKey, text: String) {
        self.emit_event(kind, Some(&key.node), Some(&key.instance), text);
    }

    /// Adds an event such as "db started on n1 in 5 s", where `action` is "started on n1". The details get the exact
    /// duration.
    pub fn emit_timed_event(&mut self, kind: EventKind, key: &ClaimKey, action: &str, duration_ms: u64) {
        self.emit_claim_event(kind, key, format!("{} {action} in {}", key.instance, format_elapsed(duration_ms)));
        self.attach_details_to_last_event(format!("{duration_ms} ms"));
    }

    /// Sets [`Event::details`] of the last event.
    pub fn attach_details_to_last_event(&mut self, details: String) {
        if let Some(last_event) = self.events.last_mut() {
            last_event.details = Some(details);
        }
    }

    /// Sets [`Event::bookkeeping`] of the last event.
    pub fn mark_last_event_as_bookkeeping(&mut self) {
        if let Some(last_event) = self.events.last_mut() {
            last_event.bookkeeping = true;
        }
    }

    /// Adds a reason to the last event.
    pub fn attach_reason_to_last_event(&mut self, reason: &Reason) {
        if let Some(last_event) = self.events.last_mut() {
            last_event.reason = Some(reason.clone());
        }
    }
}

impl State {
    /// Applies one entry of the log. Returns whether each command was accepted or refused, in order, and the events.
    ///
    /// All nodes that apply the same entries end up with byte-identical states.
    pub fn apply(&mut self, index: LogIndex, entry: &Entry) -> (Vec<Result<(), Refusal>>, Vec<Event>) {
        self.index = index;
        // The clock has stood still during the tie. The winner is the next leader, whose first `Tick` would set it too.
        if matches!(entry.commands.as_slice(), [Command::Alone(_)]) {
            self.advance_clock_to(entry.at_ms);
        }
        let mut events = Vec::new();
        let mut ctx = ApplyContext { index, at_ms: self.entry_time_ms(entry.at_ms), events: &mut events };
        let mut command_results = Vec::with_capacity(entry.commands.len());
        for command in &entry.commands {
            let result = self.apply_command(&mut ctx, command);
            if result.is_err() && planted(Planted::RefusedCommandChangesState) {
                self.last_override.0 += 1;
            }
            if result.is_ok() {
                self.update_records_after_command(&mut ctx, command);
            }
            command_results.push(result);
        }
        (command_results, events)
    }

    /// Updates the records that follow from claims and nodes. Called after every accepted command. An update
    /// that asks the nodes nothing also belongs in [`crate::Hypothesis::end_entry`].
    fn update_records_after_command(&mut self, ctx: &mut ApplyContext<'_>, command: &Command) {
        self.update_leases(ctx);
        self.update_probed_addresses();
        self.update_suspect_since();
        self.prune_reloads();
        self.update_clone_notifications();
        // After these commands, the node's disk may have been replaced or restored from a backup.
        if let Command::Admit { node, .. }
        | Command::Keys(KeyCommand::Admit { node, .. })
        | Command::RemoveNode { node }
        | Command::MarkDiskRolledBack { node, .. } = command
        {
            self.forget_files_and_replicas_on(node);
            self.mark_disk_replicas_for_recreation(ctx, node);
        }
        self.expire_replica_sync_status(ctx);
        self.outdate_replicas_of_suspect_unmanaged_primaries(ctx);
        self.update_switchovers(ctx);
        self.update_first_positions(ctx);
        self.update_position_rounds();
        self.forget_finished_replacements();
        self.expire_post_maintenance_monitors();
        self.review_updates(ctx);
        self.advance_key_renewals(ctx);
        self.update_guest_records(ctx);
        self.forget_adopted_reservations();
        self.update_data_locations();
        self.advance_restarts(ctx);
    }

    /// The timestamp that events of a log entry show. It is the proposer's wall clock, unless that is obviously wrong.
    /// In that case it is the cluster's shared clock.
    fn entry_time_ms(&self, wall_ms: u64) -> u64 {
        let is_plausible = wall_ms.abs_diff(self.now_ms) <= MAX_CLOCK_SKEW_MS;
        if !self.has(Feature::MajorityClock) || self.now_ms == 0 || is_plausible { wall_ms } else { self.now_ms }
    }

    /// Estimates the cluster time at which the entry was proposed. `now_ms` alone is not enough, because the last
    /// `Tick` may be half a minute old.
    pub(super) fn proposal_time_ms(&self, ctx: &ApplyContext<'_>) -> u64 {
        if !self.has(Feature::MajorityClock) { self.now_ms } else { self.now_ms.max(ctx.at_ms) }
    }

    fn apply_command(&mut self, ctx: &mut ApplyContext<'_>, command: &Command) -> Result<(), Refusal> {
        match command {
            Command::SpecChunk { digest, number, total, bytes } => {
                self.apply_spec_chunk(ctx, *digest, *number, *total, bytes)
            }
            Command::SetTarget { revision, parent, spec, by } => {
                self.apply_set_target(ctx, revision, parent.as_ref(), *spec, by)
            }
            Command::Assign { leader, changes } => self.apply_assign(ctx, leader, changes),
            Command::AssignIfCurrent { leader, seen_index, changes } => {
                self.check_no_node_joined_since(*seen_index)?;
                self.check_undoes_nothing_since(*seen_index, changes)?;
                self.apply_assign(ctx, leader, changes)
            }
            Command::LeaderStart { node, incarnation, term } => self.apply_leader_start(ctx, node, incarnation, *term),
            Command::Join { node, incarnation, join_info } => self.apply_join(ctx, node, incarnation, join_info),
            Command::Leave { node, incarnation } => self.apply_leave(ctx, node, incarnation),
            Command::Restarting { node, incarnation } => self.apply_daemon_restarting(ctx, node, incarnation),
            Command::FencedBootAlive { leader, node, boot } => self.apply_fenced_boot_alive(ctx, leader, node, boot),
            Command::RemoveNode { node } => self.apply_remove_node(ctx, node),
            Command::Suspect { leader, node, boot, reason } => self.apply_suspect(ctx, leader, node, boot, reason),
            Command::ClearSuspicion { leader, node, boot, number } => {
                self.apply_clear_suspicion(ctx, leader, node, boot, *number)
            }
            Command::Claim { key, incarnation, assignment } => self.apply_claim(ctx, key, incarnation, *assignment),
            Command::Migrate { key, epoch, incarnation, to, assignment } => {
                self.apply_migrate(ctx, key, *epoch, incarnation, to, *assignment)
            }
            Command::Advance { key, epoch, incarnation, to } => {
                self.apply_claim_phase_change(ctx, key, *epoch, incarnation, *to)
            }
            Command::AdvanceIfCurrent { key, epoch, incarnation, seen_index, to } => {
                self.check_stop_not_outdated(key, *to, *seen_index)?;
                self.check_update_turn_not_outdated(key, *to, *seen_index)?;
                let updated_clone = self.clone_updated_by(key, *to).cloned();
                self.apply_claim_phase_change(ctx, key, *epoch, incarnation, *to)?;
                if let Some(clone) = updated_clone {
                    self.record_update_turn(clone, &key.node);
                }
                Ok(())
            }
            Command::Release { key, epoch, incarnation } => {
                self.apply_release(ctx, key, *epoch, incarnation)?;
                self.detect_unrecorded_promotion(&key.instance.resource);
                Ok(())
            }
            Command::Report(report) => {
                self.apply_report(ctx, report)?;
                self.limit_fencing_for_failed_stop(&report.key);
                self.confirm_replica_sync_failures(ctx, report);
                self.detect_unrecorded_promotion(&report.key.instance.resource);
                self.record_post_maintenance_monitor(report);
                self.forget_superseded_start(report);
                Ok(())
            }
            Command::Probe(report) => {
                self.apply_probe(ctx, report)?;
                self.detect_unrecorded_promotion(&report.resource);
                Ok(())
            }
            Command::FenceStart { .. } => self.apply_fence_start(ctx, command),
            Command::FenceResult { attempt, executor, outcome } => {
                self.apply_fence_result(ctx, *attempt, executor, outcome)
            }
            Command::SwitchedOn { attempt, executor, error } => {
                self.apply_switched_on(ctx, *attempt, executor, error.as_deref())
            }
            Command::WatchdogElapsed { leader, node, boot, suspicion, waited_ms } => {
                self.apply_watchdog_elapsed(ctx, leader, node, boot, *suspicion, *waited_ms)
            }
            Command::Recover { node, generation, nodes_off, by, reason } => {
                self.apply_recover(ctx, node, *generation, nodes_off, by, reason)
            }
            Command::Watchdog { node, incarnation, report } => {
                self.apply_watchdog_report(ctx, node, incarnation, report.as_ref())
            }
            Command::ConfirmOff { node, boot, by, reason } => self.apply_confirm_off(ctx, node, boot, by, reason),
            Command::VouchForFencingLevel { node, level, digest, by, reason } => {
                self.apply_vouch_for_fencing_level(ctx, node, *level, *digest, by, reason)
            }
            Command::SetOverride { scope, kind, by, reason, expires_ms } => {
                self.apply_set_override(ctx, scope, kind, by, reason, *expires_ms)
            }
            Command::ClearOverride { id, by } => self.apply_clear_override(ctx, *id, by),
            Command::ClearFailures { resource, node, by } => {
                self.apply_clear_failures(ctx, resource.as_ref(), node.as_ref(), by)
            }
            Command::SetAttribute { node, boot, name, value } => {
                self.apply_set_attribute(node, boot.as_ref(), name, value.as_deref())
            }
            Command::SetClusterAttribute { node, boot, name, value } => {
                self.apply_set_cluster_attribute(node, boot, name, value.as_deref())
            }
            Command::PutToken { id, token } => self.apply_store_token(*id, token),
            Command::RevokeToken { id } => {
                self.tokens.remove(id).ok_or(Refusal::NothingToDo)?;
                Ok(())
            }
            Command::Admit { token, node, addresses, port } => {
                self.apply_admit_node(ctx, *token, node, addresses, *port)
            }
            Command::RaiseLevel { level } => self.apply_raise_feature_level(ctx, *level),
            Command::Rebooted { leader, node, boot } => self.apply_rebooted(ctx, leader, node, boot),
            Command::DeviceChecked { node, incarnation, device, error } => {
                self.apply_device_checked(ctx, node, incarnation, device, error.as_deref())
            }
            Command::Tick { leader, elapsed_ms, wall_ms } => self.apply_tick(ctx, leader, *elapsed_ms, *wall_ms),
            Command::RequestNotification(announcement) => self.apply_notification_request(ctx, announcement),
            Command::Notified(notification_result) => self.apply_notification_result(ctx, notification_result),
            Command::WithdrawNotification { notice, key, incarnation } => {
                self.apply_withdraw_notification(*notice, key, incarnation)
            }
            Command::Confirm { leader, revision, by } => self.apply_confirm_target(ctx, leader.as_ref(), revision, by),
            Command::TrialOverdue { leader, revision, reason } => {
                self.apply_trial_overdue(ctx, leader, revision, reason)
            }
            Command::Rollback { from, by, reason } => self.apply_rollback(ctx, from, by, reason),
            Command::AllowRolledBackCommit { revision, by } => self.apply_allow_rolled_back_commit(ctx, revision, by),
            Command::QueueCommitStatus { leader, revision, state, text } => {
                self.apply_queue_commit_status(ctx, leader, revision, *state, text)
            }
            Command::StatusSent { leader, revision, number, delivery } => {
                self.apply_commit_status_sent(ctx, leader, revision, *number, delivery)
            }
            Command::FreeNodeName { node } => self.apply_free_node_name(ctx, node),
            Command::MarkDiskRolledBack { leader, node, boot, reason } => {
                self.apply_node_disk_rollback(ctx, leader, node, boot, reason)
            }
            Command::FenceBoot { node, boot, test_level, by, reason, expires_ms } => {
                if !planted(Planted::FenceHitsNextBoot) {
                    self.check_boot_is_live(node, boot)?;
                }
                let kind = test_level.map_or(OverrideKind::Fence, |level| OverrideKind::TestFence { level });
                self.apply_set_override(ctx, &OverrideScope::Node(node.clone()), &kind, by, reason, *expires_ms)
            }
            Command::ReportDeviceVerdict { node, incarnation, device, verdict } => {
                self.apply_device_check_verdict(ctx, node, incarnation, device, verdict)
            }
            Command::ReportFileStatus(report) => self.apply_file_report(ctx, report),
            Command::Session(change) => self.sessions.apply(change, self.now_ms),
            Command::Disk(command) => self.apply_disk_command(ctx, command),
            Command::ConsoleOpened { guest, is_screen, by } => {
                let console = if *is_screen { "VNC console" } else { "serial console" };
                let text = format!("{by} opened the {console} of {guest}");
                ctx.emit_event(EventKind::Console, None, Some(&InstanceId::plain(guest.clone())), text);
                Ok(())
            }
            Command::InSync { resource, node, began, in_sync } => {
                self.apply_replica_sync_result(ctx, resource, node, *began, *in_sync)
            }
            Command::Acknowledge { alarms, by, reason } => self.apply_acknowledge_alarms(ctx, alarms, by, reason),
            Command::AcceptLoss { resource, node, by, reason } => {
                self.apply_accept_data_loss(ctx, resource, node, by, reason)
            }
            Command::AllowRejoin { resource, node, by } => self.apply_allow_rejoin(ctx, resource, node, by),
            Command::TargetTookEffect { leader, revision } => self.apply_target_took_effect(leader, revision),
            Command::RollbackRefused { leader, revision, reason, refusal } => {
                self.apply_rollback_refused(ctx, leader, revision, reason, refusal)
            }
            Command::Restart { resource } => self.apply_restart(resource),
            Command::ProbeNotRun { resource, node, incarnation } => {
                self.apply_probe_not_run(ctx, resource, node, incarnation)
            }
            Command::Lease(command) => self.apply_lease_command(ctx, command),
            Command::RollingRestart { resource, by, reason } => self.apply_rolling_restart(ctx, resource, by, reason),
            Command::GateFailed { key, reason } => {
                let reason = truncate(reason, crate::claims::MAX_AGENT_OUTPUT_CHARS);
                let text =
                    format!("the gate of {} on {} failed, so requests may be lost: {reason}", key.instance, key.node);
                ctx.emit_claim_event(EventKind::Alarm, key, text);
                Ok(())
            }
            Command::Notification(command) => self.apply_notification_command(ctx, command),
            Command::Token(command) => self.apply_token_command(ctx, command),
            Command::Guest(command) => self.apply_guest_command(ctx, command),
            Command::Keys(command) => self.apply_key_command(ctx, command),
            Command::Alone(alone) => self.apply_alone(ctx, alone),
            Command::DiskWin { number } => self.apply_disk_win(*number),
            Command::Switchover { leader, seen_index, resource, step } => {
                self.check_leader(leader)?;
                self.apply_switchover_step(ctx, *seen_index, resource, *step)
            }
            Command::ReportSync(report) => self.apply_sync_report(ctx, report),
            Command::ReportPosition { resource, node, began, position } => {
                self.apply_position(ctx, resource, node, *began, *position)
            }
            Command::VerifyTurn { clone, node, since } => self.apply_verify_turn(clone, node, *since),
            Command::Observations { node, incarnation, observations } => {
                self.apply_observations(ctx, node, incarnation, observations)
            }
            Command::ConfirmLinks { node, incarnation, seen_index } => {
                self.apply_link_confirmation(node, incarnation, *seen_index)
            }
            Command::ReportChecks { node, incarnation, report } => {
                self.apply_check_report(ctx, node, incarnation, report)
            }
            Command::Job(command) => self.apply_job_command(ctx, command),
            Command::CorrectClock { leader, from_ms, to_ms } => {
                self.apply_clock_correction(ctx, leader, *from_ms, *to_ms)
            }
            Command::OutdateReplica { resource, node } => self.apply_outdate_replica(ctx, resource, node),
            Command::FencingLatency { node, incarnation, latency } => {
                self.apply_fencing_latency(node, incarnation, *latency)
            }
            Command::ReplicationLost { resource, node, boot } => self.apply_replication_lost(ctx, resource, node, boot),
            Command::ReplicationRestored { resource, node, began } => {
                self.apply_replication_restored(resource, node, *began)
            }
        }
    }

    /// Refuses a command unless it comes from the newest leader. Used for commands that depend on the leader's own
    /// timers or plans.
    pub(super) fn check_leader(&self, incarnation: &Incarnation) -> Result<(), Refusal> {
        match &self.leader {
            Some(leader) if leader.incarnation == *incarnation => Ok(()),
            Some(_) if planted(Planted::OtherTermAccepted) => Ok(()),
            _ => Err(Refusal::NotLeader),
        }
    }
}

/// The first `max_chars` characters of a string. Limits the size of strings from agents and users in the state.
pub(crate) fn truncate(text: &str, max_chars: usize) -> String {
    text.chars().take(max_chars).collect()
}
