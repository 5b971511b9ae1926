//! Checks that the log accepts leader-only commands only from the current leader, and that no node becomes suspect
//! while most voters receive its heartbeats.

use super::{Invariant, accepted_commands};
use crate::faults::Fault;
use crate::world::Sim;
use hafen_model::compat::SuspicionCause;
use hafen_model::{BootId, Incarnation};
use hafen_state::{Command, Entry, Feature, Membership, Refusal, State};

/// How long heartbeats must have arrived without a gap before the checker considers a node reachable, in ms. It is
/// longer than the time that the cluster takes to suspect a node.
const MIN_UNINTERRUPTED_CONTACT_MS: u64 = 7_000;

/// The time after which a node that receives no log entries must have become suspect, in ms.
const SUSPECT_LAGGING_NODE_WITHIN_MS: u64 = 30_000;

/// The leader that issued a command. `None` for commands that any node may propose.
fn issuing_leader_of(command: &Command) -> Option<&Incarnation> {
    match command {
        Command::Assign { leader, .. }
        | Command::AssignIfCurrent { leader, .. }
        | Command::Suspect { leader, .. }
        | Command::ClearSuspicion { leader, .. }
        | Command::FencedBootAlive { leader, .. }
        | Command::FenceStart { leader, .. }
        | Command::Tick { leader, .. }
        | Command::Confirm { leader: Some(leader), .. }
        | Command::TrialOverdue { leader, .. }
        | Command::Rebooted { leader, .. } => Some(leader),
        _ => None,
    }
}

/// The age in ms after which a log entry or a report may be based on outdated information.
const REPORT_STALE_AFTER_MS: u64 = 2_000;

impl Sim {
    pub(super) fn check_leader_only_commands(
        &mut self,
        state_before: &State,
        entry: &Entry,
        answers: &[Result<(), Refusal>],
    ) {
        // A log entry can start with `LeaderStart`, followed by commands from that same new leader.
        let mut current_leader = state_before.leader.as_ref().map(|leader| leader.incarnation.clone());
        for command in accepted_commands(entry, answers) {
            if let Command::LeaderStart { incarnation, .. } = command {
                current_leader = Some(incarnation.clone());
            }
            if issuing_leader_of(command).is_some_and(|named_leader| current_leader.as_ref() != Some(named_leader)) {
                let message = format!("taken although {current_leader:?} leads: {command:?}");
                return self.report_violation(Invariant::LeaderOnlyCommands, message);
            }
        }
    }

    pub(super) fn check_suspicions_are_justified(&mut self, state_before: &State, state: &State) {
        // Skip the check in three cases. First, if messages get lost, the leader may have an outdated report from a
        // voter. Second, right after the voters change, a suspicion may count the previous voters. Third, an old
        // suspicion may be committed only under the next leader, which then clears it.
        let voters_just_changed = self.now_ms - self.voters_changed_at_ms < REPORT_STALE_AFTER_MS;
        if self.may_heartbeat_reports_be_stale()
            || voters_just_changed
            || self.now_ms - self.checker.entry_written_at_ms > REPORT_STALE_AFTER_MS
        {
            return;
        }
        for (name, node) in &state.nodes {
            let previous_membership = state_before.nodes.get(name).map(|node| node.membership);
            let Some(suspicion) = &node.suspicion else { continue };
            if node.membership != Membership::Suspect || previous_membership == Some(Membership::Suspect) {
                continue;
            }
            let Some(cause) = SuspicionCause::parse(&suspicion.reason) else { continue };
            if let Some(disproving_fact) = self.disprove_suspicion(cause, self.host_index(name), &node.incarnation.boot)
            {
                return self.report_violation(
                    Invariant::JustifiedSuspicions,
                    format!("{name} is suspect although {disproving_fact}"),
                );
            }
        }
    }

    /// Checks the stated cause of a suspicion against the true state of the simulation. Returns the fact that disproves
    /// the cause, or `None` if the cause may be true.
    fn disprove_suspicion(&self, cause: SuspicionCause, host: usize, boot: &BootId) -> Option<&'static str> {
        let other_voters = self.voters().filter(|voter| *voter != host);
        match cause {
            SuspicionCause::NotHeard { .. } | SuspicionCause::NeverHeard => {
                let voters_hearing_host = other_voters.filter(|voter| {
                    self.has_uninterrupted_heartbeats_from(*voter, host, boot, MIN_UNINTERRUPTED_CONTACT_MS)
                });
                if self.is_majority(voters_hearing_host.count()) {
                    return Some("most voters hear it");
                }
            }
            SuspicionCause::PowerReadsOff { .. } => {
                let is_running = self.hosts[host].is_up && self.boot_id(host) == *boot;
                let may_device_report_falsely =
                    self.faults.iter().any(|planned_fault| planned_fault.fault.host_with_lying_devices().is_some());
                if is_running && !may_device_report_falsely {
                    return Some("its power is on");
                }
            }
            SuspicionCause::HearsTooFewVoters { .. } => {
                let voters_heard_by_host = other_voters.filter(|voter| {
                    self.has_uninterrupted_heartbeats_from(
                        host,
                        *voter,
                        &self.boot_id(*voter),
                        MIN_UNINTERRUPTED_CONTACT_MS,
                    )
                });
                if self.is_majority(voters_heard_by_host.count() + usize::from(self.hosts[host].is_voter)) {
                    return Some("it hears most voters");
                }
            }
        }
        None
    }

    /// Checks that a node does not stay online for long if its heartbeats arrive but its TCP port is blocked. The check
    /// applies only if this is the schedule's only fault.
    pub fn check_blocked_node_becomes_suspect(&mut self) {
        let [.., planned_fault] = self.faults.as_slice() else { return };
        let Fault::TcpBlocked { host, duration_ms: blocked_ms } = planned_fault.fault else { return };
        let starts_at_ms = planned_fault.at_ms;
        let ends_at_ms = planned_fault.at_ms + blocked_ms;
        let other_responsive_voter_count =
            self.voters().filter(|voter| *voter != host && self.is_daemon_responsive(*voter)).count();
        let is_only_fault = self.faults.len() == 1 && self.is_majority(other_responsive_voter_count);
        if !is_only_fault
            || self.now_ms < starts_at_ms + SUSPECT_LAGGING_NODE_WITHIN_MS
            || self.now_ms >= ends_at_ms
            || !self.newest_state().has(Feature::ProgressInHeartbeats)
        {
            return;
        }
        // A node includes its log progress in heartbeats only once it knows that the feature level supports this.
        // Without that information the cluster waits longer, so skip the check.
        let Some(daemon) = &self.hosts[host].daemon else { return };
        if !self.states[daemon.state_index].has(Feature::ProgressInHeartbeats) {
            return;
        }
        let name = self.hosts[host].name.clone();
        if self.newest_state().nodes.get(&name).is_some_and(|node| node.membership == Membership::Online) {
            let text =
                format!("{name} counts as online, and has not followed the log for {} ms", self.now_ms - starts_at_ms);
            self.report_violation(Invariant::JustifiedSuspicions, text);
        }
    }

    /// Whether the reports of nodes about each other may be outdated, because messages get lost or are very slow, or
    /// did so until a moment ago.
    fn may_heartbeat_reports_be_stale(&self) -> bool {
        for planned_fault in &self.faults {
            let stale_for_ms = match planned_fault.fault {
                Fault::SlowLinks { extra_delay_ms, duration_ms, .. } if extra_delay_ms > REPORT_STALE_AFTER_MS => {
                    duration_ms + extra_delay_ms
                }
                Fault::PacketLoss { duration_ms, .. } => duration_ms + REPORT_STALE_AFTER_MS,
                _ => continue,
            };
            if (planned_fault.at_ms..=planned_fault.at_ms + stale_for_ms).contains(&self.now_ms) {
                return true;
            }
        }
        false
    }
}
