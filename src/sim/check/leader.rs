//! Checks that the log accepts a command that relies on a leader's own counts only from the current leader, and that no
//! node becomes suspect while most voters hear it.

use super::{Invariant, accepted_commands};
use crate::faults::Fault;
use crate::world::Sim;
use hafen_model::compat::SuspicionCause;
use hafen_model::{BootId, Incarnation};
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
        for command in accepted_commands(entry, answers) {
            if let Command::LeaderStart { incarnation, .. } = command {
                current_leader = Some(incarnation.clone());
            }
            if leader_of(command).is_some_and(|named_leader| current_leader.as_ref() != Some(named_leader)) {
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
            let Some(cause) = SuspicionCause::parse(&suspicion.reason) else { continue };
            if let Some(fact) = self.fact_against(cause, self.host_index(name), &node.incarnation.boot) {
                return self.report_violation(Invariant::Suspicion, format!("{name} is suspect although {fact}"));
            }
        }
    }

    /// Describes the fact that contradicts the cause for which a boot of a host is suspect. None: the cause may be
    /// true.
    fn fact_against(&self, cause: SuspicionCause, host: usize, boot: &BootId) -> Option<&'static str> {
        let other_voters = self.voters().filter(|voter| *voter != host);
        match cause {
            SuspicionCause::NotHeard { .. } | SuspicionCause::NeverHeard => {
                let listeners = other_voters.filter(|voter| self.hears_steadily(*voter, host, boot, STEADY_CONTACT_MS));
                if self.is_majority(listeners.count()) {
                    return Some("most voters hear it");
                }
            }
            SuspicionCause::PowerReadsOff { .. } => {
                let is_running = self.hosts[host].is_up && self.boot_id(host) == *boot;
                let may_device_lie =
                    self.faults.iter().any(|planned| planned.fault.host_with_lying_devices().is_some());
                if is_running && !may_device_lie {
                    return Some("its power is on");
                }
            }
            SuspicionCause::HearsTooFewVoters { .. } => {
                let heard = other_voters
                    .filter(|voter| self.hears_steadily(host, *voter, &self.boot_id(*voter), STEADY_CONTACT_MS));
                if self.is_majority(heard.count() + usize::from(self.hosts[host].is_voter)) {
                    return Some("it hears most voters");
                }
            }
        }
        None
    }

    /// Checks that a node which is heard, but does not follow the log, does not stay online for long. Only in schedules
    /// without any other fault.
    pub fn check_followers(&mut self) {
        let [.., planned] = self.faults.as_slice() else { return };
        let Fault::TcpBlocked { host, duration_ms: ms } = planned.fault else { return };
        let starts_at = planned.at_ms;
        let ends_at = planned.at_ms + ms;
        let other_awake_voters = self.voters().filter(|voter| *voter != host && self.is_awake(*voter)).count();
        let is_only_fault = self.faults.len() == 1 && self.is_majority(other_awake_voters);
        if !is_only_fault
            || self.now < starts_at + MAX_UNSUSPECTED_LAG_MS
            || self.now >= ends_at
            || self.newest_state().feature_level < SECTIONS_LEVEL
        {
            return;
        }
        // A node reports its log progress only after it knows that all members can read it. Until then it has more time
        // to catch up.
        let Some(daemon) = &self.hosts[host].daemon else { return };
        if self.states[daemon.state_index].feature_level < SECTIONS_LEVEL {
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
        for planned in &self.faults {
            let stale_for_ms = match planned.fault {
                Fault::SlowLinks { extra_delay_ms, duration_ms, .. } if extra_delay_ms > STALE_AFTER_MS => {
                    duration_ms + extra_delay_ms
                }
                Fault::PacketLoss { duration_ms, .. } => duration_ms + STALE_AFTER_MS,
                _ => continue,
            };
            if (planned.at_ms..=planned.at_ms + stale_for_ms).contains(&self.now) {
                return true;
            }
        }
        false
    }
}
