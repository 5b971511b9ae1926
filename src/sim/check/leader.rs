//! Checks that the log accepts a command that relies on a leader's own counts only from the current leader, and that no
//! node becomes suspect while most voters hear it.

use super::Invariant;
use crate::faults::Fault;
use crate::schedule::PlannedFault;
use crate::world::Sim;
use crate::world::agents::Behavior;
use crate::world::machines::SimDaemon;
use hafen_model::Incarnation;
use hafen_model::compat::SuspicionCause;
use hafen_state::{Command, Entry, Membership, Refusal, SECTIONS_LEVEL, State};

/// A voter hears a node steadily if it heard it during this whole time, ms. Longer than the delay of a suspicion.
const STEADY_CONTACT_MS: u64 = 7_000;

/// A node that does not follow the log must be suspect after this time, ms.
const MAX_UNSUSPECTED_LAG_MS: u64 = 30_000;

/// The leader that a command names.
fn leader_of(command: &Command) -> Option<&Incarnation> {
    match command {
        Command::Assign { leader, .. }
        | Command::AssignSeen { leader, .. }
        | Command::Suspect { leader, .. }
        | Command::Clear { leader, .. }
        | Command::Contradiction { leader, .. }
        | Command::FenceStart { leader, .. }
        | Command::Tick { leader, .. }
        | Command::Confirm { leader: Some(leader), .. }
        | Command::Overdue { leader, .. }
        | Command::Rebooted { leader, .. } => Some(leader),
        _ => None,
    }
}

/// An entry that was written longer ago than this, ms, may be based on outdated information.
const STALE_AFTER_MS: u64 = 2_000;

impl Sim {
    pub(super) fn check_leader(&mut self, before: &State, entry: &Entry, answers: &[Result<(), Refusal>]) {
        // An entry can begin with the start of the leader that its other commands name.
        let mut current_leader = before.leader.as_ref().map(|leader| leader.incarnation.clone());
        for (command, answer) in entry.commands.iter().zip(answers) {
            if let (Command::LeaderStart { incarnation, .. }, Ok(())) = (command, answer) {
                current_leader = Some(incarnation.clone());
            }
            let named_leader = leader_of(command).filter(|_| answer.is_ok());
            if named_leader.is_some_and(|named_leader| current_leader.as_ref() != Some(named_leader)) {
                let message = format!("taken although {current_leader:?} leads: {command:?}");
                return self.report_violation(Invariant::Leader, message);
            }
        }
    }

    pub(super) fn check_suspicions(&mut self, before: &State, state: &State) {
        // Skip the check in three cases. If messages get lost, a voter's report about another node may be older than
        // its own knowledge. An old suspicion may be committed only with the next leader, which then clears it. And
        // right after a change of the voters, a report may count the previous ones.
        let voters_just_changed = self.now - self.voters_since < STALE_AFTER_MS;
        if self.may_reports_be_stale()
            || voters_just_changed
            || self.now - self.checker.entry_written_at > STALE_AFTER_MS
        {
            return;
        }
        for (name, node) in &state.nodes {
            let previous_membership = before.nodes.get(name).map(|node| node.membership);
            let Some(suspicion) = &node.suspicion else { continue };
            if node.membership != Membership::Suspect || previous_membership == Some(Membership::Suspect) {
                continue;
            }
            let target = self.host_index(name);
            let is_voter = |host: &usize| self.hosts[*host].is_voter;
            let voter_count = (0..self.hosts.len()).filter(is_voter).count();
            let other_voters = || (0..self.hosts.len()).filter(is_voter).filter(|voter| *voter != target);
            let heard_by_count = other_voters()
                .filter(|voter| self.hears_steadily(*voter, target, &node.incarnation.boot, STEADY_CONTACT_MS))
                .count();
            let cause = SuspicionCause::parse(&suspicion.reason);
            if matches!(cause, Some(SuspicionCause::NotHeard { .. } | SuspicionCause::NeverHeard))
                && heard_by_count > voter_count / 2
            {
                return self
                    .report_violation(Invariant::Suspicion, format!("{name} is suspect although most voters hear it"));
            }
            let is_running = self.hosts[target].is_up && self.boot_id(target) == node.incarnation.boot;
            let is_false_report_fault = |planned: &PlannedFault| {
                matches!(planned.fault, Fault::DeviceMisbehaves { mode: Behavior::ReportsFalsely, .. })
            };
            if matches!(cause, Some(SuspicionCause::PowerReadsOff { .. }))
                && is_running
                && !self.faults.iter().any(is_false_report_fault)
            {
                return self
                    .report_violation(Invariant::Suspicion, format!("{name} is suspect although its power is on"));
            }
            let hears_count = other_voters()
                .filter(|voter| self.hears_steadily(target, *voter, &self.boot_id(*voter), STEADY_CONTACT_MS))
                .count();
            if matches!(cause, Some(SuspicionCause::HearsTooFewVoters { .. }))
                && hears_count + usize::from(is_voter(&target)) > voter_count / 2
            {
                return self.report_violation(
                    Invariant::Suspicion,
                    format!("{name} is suspect although it hears most voters"),
                );
            }
        }
    }

    /// Checks that a node which is heard, but does not follow the log, does not stay online for long. Only in schedules
    /// without any other fault.
    pub fn check_followers(&mut self) {
        let [.., planned] = self.faults.as_slice() else { return };
        let Fault::TcpBlocked { host, duration_ms: ms } = planned.fault else { return };
        let (starts_at, ends_at) = (planned.at_ms, planned.at_ms + ms);
        let voters = (0..self.hosts.len()).filter(|other| self.hosts[*other].is_voter);
        let other_awake_voters = voters.clone().filter(|other| *other != host && self.is_awake(*other)).count();
        let is_only_fault = self.faults.len() == 1 && other_awake_voters > voters.count() / 2;
        if !is_only_fault
            || self.now < starts_at + MAX_UNSUSPECTED_LAG_MS
            || self.now >= ends_at
            || self.newest_state().feature_level < SECTIONS_LEVEL
        {
            return;
        }
        // A node reports its pace only after it knows that all members can read it. Until then it has more time to
        // catch up.
        let reports_progress = |daemon: &SimDaemon| self.states[daemon.state_index].feature_level >= SECTIONS_LEVEL;
        if !self.hosts[host].daemon.as_ref().is_some_and(reports_progress) {
            return;
        }
        let name = self.hosts[host].name.clone();
        if self.newest_state().nodes.get(&name).is_some_and(|node| node.membership == Membership::Online) {
            let text = format!("{name} counts as online, and has not followed the log for {} ms", self.now - starts_at);
            self.report_violation(Invariant::Suspicion, text);
        }
    }

    /// Whether the reports of nodes about each other may be outdated, because messages get lost or are very slow, or
    /// did so until a moment ago.
    fn may_reports_be_stale(&self) -> bool {
        let stale_until = |planned: &PlannedFault| match planned.fault {
            Fault::SlowLinks { extra_delay_ms, duration_ms: ms, .. } if extra_delay_ms > STALE_AFTER_MS => {
                Some(planned.at_ms + ms + extra_delay_ms)
            }
            Fault::PacketLoss { duration_ms: ms, .. } => Some(planned.at_ms + ms + STALE_AFTER_MS),
            _ => None,
        };
        self.faults
            .iter()
            .any(|planned| planned.at_ms <= self.now && stale_until(planned).is_some_and(|until| self.now <= until))
    }
}
