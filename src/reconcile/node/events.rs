//! Passes each event to the components of a [`Node`] that it concerns.

use super::Node;
use crate::ops::OpResultToForward;
use crate::proposals::ProposalTag;
use crate::{ContactSnapshot, Effect, NodeEvent, OpId, OutageTimes, ProposalId};
use hafen_model::{AgentOutcome, SyncMeasurement};
use hafen_plan::{self as plan, Graph};
use hafen_state::port::{Applied, ProposeError};
use hafen_state::{Refusal, State};
use std::sync::Arc;

/// What became of a command that this node proposed.
#[derive(Clone, Copy)]
enum CommandOutcome<'a> {
    /// The command is in the log, which has accepted or refused it.
    Answered(&'a Result<(), Refusal>),
    /// The proposal has failed, or it is unknown whether it was committed.
    Failed,
}

impl Node {
    pub(super) fn handle_event(&mut self, event: NodeEvent) {
        let now = self.cx.now;
        match event {
            NodeEvent::Committed(state) => {
                let graph = match state.spec() {
                    Some(spec) if state.index >= self.cx.state.index => plan::order(spec, &state),
                    Some(_) | None => Graph::default(),
                };
                self.on_committed(state, Arc::new(graph));
            }
            NodeEvent::CommittedWithGraph { state, graph } => self.on_committed(state, graph),
            NodeEvent::ProposalAnswered { id, result } => self.on_proposal_answered(id, result),
            NodeEvent::OpFinished { op, outcome } => self.on_op_finished(op, outcome),
            NodeEvent::FenceFinished { attempt, outcome } => self.fence_executor.on_fence_finished(attempt, outcome),
            NodeEvent::SwitchedOn { attempt, error } => self.fence_executor.on_switched_on(attempt, error, now),
            NodeEvent::DeviceChecked { device, reading } => {
                if let Some(node) = self.device_checks.silent_node_being_checked(&device) {
                    self.silent_nodes.on_check_finished(node, &device, &reading);
                }
                self.device_checks.on_check_finished(&self.cx, &device, reading);
            }
            NodeEvent::CheckDevicesNow { node } => self.device_checks.request_checks(node.as_ref()),
            NodeEvent::ProcessDied { instance } => self.ops.monitor_now(&instance, now),
            NodeEvent::Contacts(contacts) => self.on_contacts(contacts),
            NodeEvent::LogProgress(snapshot) => self.log_progress.update_snapshot(snapshot, now),
            NodeEvent::Voters(voters) => self.cx.applied_voters = Some(voters),
            NodeEvent::Leases(leases) => self.cx.leases = leases,
            NodeEvent::LeaseRenewed { sent_at } => self.lease.renew(sent_at, now),
            NodeEvent::LeadershipConfirmed { .. } if self.cx.lease_voters().is_some() => {}
            NodeEvent::LeadershipConfirmed { term, started_at, heartbeats } => {
                let leadership = &self.cx.leadership;
                // A new leader may not have applied an expiry that its predecessor has committed.
                let knows_expiries = self.cx.has_started_leading() || !self.cx.state.has_stateless_services();
                if leadership.is_self && leadership.term == term && !self.cx.is_boot_fenced() && knows_expiries {
                    self.lease.renew(started_at, now);
                    self.leader.acknowledge_heartbeats(&self.cx, started_at, heartbeats, &mut self.out);
                }
            }
            NodeEvent::WatchdogArmed(result) => self.lease.on_watchdog_armed(result, now, &mut self.out),
            NodeEvent::WatchdogDisarmFailed(failure) => self.lease.on_disarm_failed(failure, &mut self.out),
            NodeEvent::Leadership(leadership) => {
                self.log_progress.on_leadership(&leadership);
                self.cx.set_leadership(leadership);
            }
            NodeEvent::CommitStatusSent { number, status, delivery, retry_after } => {
                self.leader.commit_status_sender().on_send_finished(number, status, delivery, retry_after, now);
            }
            NodeEvent::Retired(reason) => self.retirement.begin(reason),
            NodeEvent::DiskReverted { node, boot, reason } => self.leader.on_peer_disk_restored(node, boot, reason),
            NodeEvent::FileSetsFound(file_set_ids) => self.file_sets.add_file_sets(&file_set_ids),
            NodeEvent::FileJobFinished(result) => self.file_sets.on_job_finished(result, now),
            NodeEvent::SyncChecked { resource, in_sync } => self.sync_checks.on_check_finished(&resource, in_sync, now),
            NodeEvent::SyncMeasured { resource, measurement } => {
                self.sync_commands.on_finished(&resource, measurement, now)
            }
            NodeEvent::SyncFinished { resource, lags } => {
                let measurement = lags.map(|lags| SyncMeasurement { lags, ..SyncMeasurement::default() });
                self.sync_commands.on_finished(&resource, measurement, now)
            }
            NodeEvent::DatabaseInspected { resource, began, inspection } => {
                self.observations.check_reporter.databases.on_inspected(&self.cx, resource, began, inspection)
            }
            NodeEvent::RepairFault { resource, fault } => {
                self.observations.check_reporter.databases.set_repair_fault(&self.cx, resource, fault)
            }
            NodeEvent::PositionRead { resource, position } => {
                self.position_commands.on_finished(&resource, position, now)
            }
            NodeEvent::FullDisks(resources) => self.observations.set_full_disks(resources),
            NodeEvent::ToolCallRefused { resource, reason } => {
                self.observations.on_tool_call_refused(resource, &reason, self.cx.now)
            }
            NodeEvent::GuestReconciled { guest, requeue_after } => {
                self.guests.on_reconciled(&guest, requeue_after, now)
            }
            NodeEvent::Recovering { generation } => self.cx.recovery_generation = generation,
            NodeEvent::Pair(event) => {
                self.tie_breaker.on_event(&self.cx, event);
                if let Some(renewed_at) = self.tie_breaker.lease_renewed_at() {
                    self.lease.renew(renewed_at, now);
                }
            }
            NodeEvent::LostLinks(links) => {
                self.observations.set_lost_links(links, now);
                self.ops
                    .set_resources_without_carrier(self.observations.resources_without_carrier().cloned().collect());
            }
            NodeEvent::ExternalCheckFinished { resource, result } => {
                self.observations.check_reporter.on_external_check_finished(&self.cx, resource, result)
            }
            NodeEvent::AddressConflicts(conflicts) => self.observations.check_reporter.set_address_conflicts(conflicts),
            NodeEvent::Symptoms(symptoms) => self.observations.set_symptoms(symptoms),
            NodeEvent::CheckFailures(failures) => self.observations.check_reporter.set_failures(failures),
            NodeEvent::FailingChecks(resources) => self.observations.set_failing_checks(resources),
            NodeEvent::Tick => {}
            NodeEvent::Restart => self.lifecycle.request_restart(now),
            NodeEvent::StopDaemon if self.retirement.is_retired() => self.lifecycle.request_restart(now),
            NodeEvent::StopDaemon => {
                self.cx.does_host_stay_up |= !self.cx.is_leaving();
                self.cx.leaving_since.get_or_insert(now);
            }
            NodeEvent::Stop => {
                self.cx.does_host_stay_up = false;
                self.cx.leaving_since.get_or_insert(now);
            }
        }
    }

    fn on_committed(&mut self, state: Arc<State>, graph: Arc<Graph>) {
        if state.index < self.cx.state.index {
            return;
        }
        self.fenced_boot.detect_fencing(&self.cx, &state, &mut self.local_stops);
        self.cx.set_state(state);
        self.cx.graph = graph;
        if self.cx.has_joined() {
            self.cx.inherited_outage = OutageTimes::default();
        }
        self.cx.joins.record_joins(&self.cx.state, self.cx.now);
        self.ops.on_committed(&self.cx, &mut self.out);
        for (id, applied) in self.out.proposals.take_applied_results(self.cx.state.index) {
            self.on_proposal_applied(id, applied);
        }
    }

    /// Stores a new snapshot of the heartbeats. The next heartbeat that this node sends serves as a challenge: a boot
    /// that echoes it was alive after all joins and fencings in the applied state. The snapshot may be slightly older
    /// than that state, but the difference is far shorter than a reboot.
    fn on_contacts(&mut self, contacts: ContactSnapshot) {
        let next_seq = contacts.last_sent_seq + 1;
        self.leader.assign_heartbeat_nonces(&self.cx.state, next_seq);
        self.cx.joins.assign_heartbeat_nonces(next_seq);
        self.cx.contacts = contacts;
        self.tie_breaker.on_contacts(&self.cx);
    }

    /// Passes the result of an agent to the component that started the agent.
    fn on_op_finished(&mut self, op: OpId, outcome: AgentOutcome) {
        let now = self.cx.now;
        if self.probes.on_op_finished(op, &outcome, now, &mut self.out)
            || self.reprobes.on_op_finished(op, &outcome, now)
            || self.local_stops.on_op_finished(op, &outcome, now, &mut self.out)
        {
            return;
        }
        match self.ops.on_op_finished(&self.cx, &self.file_sets, op, outcome, &mut self.out) {
            None => {}
            Some(OpResultToForward::BlockedInstanceProbed { key, outcome }) => {
                self.reprobes.on_blocked_instance_probed(&key, &outcome, now);
            }
            Some(OpResultToForward::StopWithoutQuorum(stop)) => {
                self.isolation.on_stop_finished(&self.cx, &stop);
            }
            Some(OpResultToForward::StartWithoutQuorum(start)) => {
                self.isolation.on_start_finished(&self.cx, &start, &mut self.ops, &mut self.out);
            }
        }
    }

    fn on_proposal_answered(&mut self, id: ProposalId, result: Result<Applied, ProposeError>) {
        self.log_progress.on_proposal_answered(&result, self.cx.now);
        match result {
            // The proposal is committed, but this node has not applied its entry yet, so it still counts as pending.
            // Otherwise the outdated state would make this node repeat the operation that it has just reported.
            Ok(applied) if applied.index > self.cx.state.index => {
                self.out.proposals.defer_result_until_applied(id, applied)
            }
            Ok(applied) => self.on_proposal_applied(id, applied),
            Err(error) => self.on_proposal_failed(id, &error),
        }
    }

    fn on_proposal_applied(&mut self, id: ProposalId, applied: Applied) {
        let Some(tags) = self.out.proposals.finish(id) else { return };
        for (tag, answer) in tags.iter().zip(applied.answers) {
            self.notify_proposer(tag, CommandOutcome::Answered(&answer));
            match answer {
                Ok(()) => self.out.proposals.record_accepted(tag),
                // A refused command is not simply repeated. A later step decides from the newer state whether it is
                // still needed.
                Err(refusal) => {
                    self.out.emit(Effect::Log { key: tag.claim_key().cloned(), text: format!("refused: {refusal}") });
                    self.out.proposals.record_refused(tag, refusal);
                }
            }
        }
    }

    /// Tells the component that proposed a command what became of it.
    fn notify_proposer(&mut self, tag: &ProposalTag, outcome: CommandOutcome<'_>) {
        use CommandOutcome::{Answered, Failed};
        match (tag, outcome) {
            (ProposalTag::Op(key), Answered(answer)) => self.ops.on_report_answered(key, answer, self.cx.now),
            (ProposalTag::Op(key), Failed) => self.ops.on_report_failed(key),
            (ProposalTag::Probe(resource), Answered(_)) => self.probes.on_report_answered(resource),
            (ProposalTag::Probe(resource), Failed) => self.probes.on_report_failed(resource),
            (ProposalTag::FenceAttempt(attempt), Answered(_)) => self.fence_executor.on_report_answered(*attempt),
            (ProposalTag::FenceAttempt(attempt), Failed) => self.fence_executor.on_report_failed(*attempt),
            (ProposalTag::Join, Answered(answer)) => self.lifecycle.on_join_answered(answer, self.cx.now),
            (ProposalTag::Restart, Answered(_)) => self.lifecycle.on_restart_answered(),
            (ProposalTag::Leave, Answered(Ok(()))) => self.lifecycle.exit_after_leave(&self.cx, &mut self.out),
            (ProposalTag::Leader, Failed) => self.leader.invalidate_plan(),
            // In all other cases, a later step sees from the state whether the command is still needed.
            (
                ProposalTag::Join
                | ProposalTag::Restart
                | ProposalTag::Leave
                | ProposalTag::Leader
                | ProposalTag::Shutdown
                | ProposalTag::DeviceCheck(_)
                | ProposalTag::Watchdog
                | ProposalTag::Lease
                | ProposalTag::DiskWin
                | ProposalTag::FencingLatency
                | ProposalTag::Observations
                | ProposalTag::CheckReport
                | ProposalTag::FileReport(_)
                | ProposalTag::InSync(_)
                | ProposalTag::Position(_)
                | ProposalTag::Announce(..)
                | ProposalTag::Withdraw(..),
                _,
            ) => {}
        }
    }

    /// Handles a proposal that failed or whose outcome is unknown. Its commands may be proposed again, because it is
    /// safe to apply any command twice.
    fn on_proposal_failed(&mut self, id: ProposalId, error: &ProposeError) {
        let Some(tags) = self.out.proposals.finish(id) else { return };
        self.out.proposals.record_failed(&tags);
        self.out.log(error.to_string());
        for tag in &tags {
            self.notify_proposer(tag, CommandOutcome::Failed);
        }
    }
}
