//! Checks that the log accepts a command that relies on a leader's own counts only from the current leader, and that no
//! node becomes suspect while most voters hear it.

use super::Invariant;
use crate::faults::Fault;
use crate::schedule::Planned;
use crate::world::Sim;
use crate::world::agents::Mode;
use crate::world::machines::Daemon;
use hafen_model::Incarnation;
use hafen_state::{Command, Entry, Membership, Refusal, SECTIONS_LEVEL, State};

/// A voter hears a node steadily if it heard it during this whole time, ms. Longer than the delay of a suspicion.
const HEARD: u64 = 7_000;

/// A node that does not follow the log must be suspect after this time, ms.
const FOLLOWS_WITHIN: u64 = 30_000;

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
const LATE: u64 = 2_000;

impl Sim {
    pub(super) fn check_leader(&mut self, before: &State, entry: &Entry, answers: &[Result<(), Refusal>]) {
        // An entry can begin with the start of the leader that its other commands name.
        let mut leads = before.leader.as_ref().map(|leader| leader.incarnation.clone());
        for (command, answer) in entry.commands.iter().zip(answers) {
            if let (Command::LeaderStart { incarnation, .. }, Ok(())) = (command, answer) {
                leads = Some(incarnation.clone());
            }
            let says = leader_of(command).filter(|_| answer.is_ok());
            if says.is_some_and(|says| leads.as_ref() != Some(says)) {
                let what = format!("taken although {leads:?} leads: {command:?}");
                return self.violated(Invariant::Leader, what);
            }
        }
    }

    pub(super) fn check_suspicions(&mut self, before: &State, state: &State) {
        // Skip the check in three cases. If messages get lost, a voter's report about another node may be older than
        // its own knowledge. An old suspicion may be committed only with the next leader, which then clears it. And
        // right after a change of the voters, a report may count the previous ones.
        let other_voters = self.now - self.voters_since < LATE;
        if self.words_are_old() || other_voters || self.now - self.checks.written > LATE {
            return;
        }
        for (name, node) in &state.nodes {
            let was = before.nodes.get(name).map(|node| node.membership);
            let Some(suspicion) = &node.suspicion else { continue };
            if node.membership != Membership::Suspect || was == Some(Membership::Suspect) {
                continue;
            }
            let target = self.host_of(name);
            let votes = |host: &usize| self.hosts[*host].votes;
            let voters = (0..self.hosts.len()).filter(votes).count();
            let others = || (0..self.hosts.len()).filter(votes).filter(|voter| *voter != target);
            let by_most =
                others().filter(|voter| self.hears_steadily(*voter, target, &node.incarnation.boot, HEARD)).count();
            if suspicion.reason.starts_with("not heard") && by_most > voters / 2 {
                return self.violated(Invariant::Suspicion, format!("{name} is suspect although most voters hear it"));
            }
            let runs = self.hosts[target].up && self.boot_id(target) == node.incarnation.boot;
            let lies = |planned: &Planned| matches!(planned.fault, Fault::Device { mode: Mode::Lies, .. });
            if suspicion.reason.starts_with("its power reads off") && runs && !self.faults.iter().any(lies) {
                return self.violated(Invariant::Suspicion, format!("{name} is suspect although its power is on"));
            }
            let hears =
                others().filter(|voter| self.hears_steadily(target, *voter, &self.boot_id(*voter), HEARD)).count();
            if suspicion.reason.starts_with("it hears too few") && hears + usize::from(votes(&target)) > voters / 2 {
                return self.violated(Invariant::Suspicion, format!("{name} is suspect although it hears most voters"));
            }
        }
    }

    /// Checks that a node which is heard, but does not follow the log, does not stay online for long. Only in schedules
    /// without any other fault.
    pub fn check_followers(&mut self) {
        let [.., planned] = self.faults.as_slice() else { return };
        let Fault::NoTcp { host, ms } = planned.fault else { return };
        let (begun, ends) = (planned.at, planned.at + ms);
        let voters = (0..self.hosts.len()).filter(|other| self.hosts[*other].votes);
        let left = voters.clone().filter(|other| *other != host && self.awake(*other)).count();
        let alone = self.faults.len() == 1 && left > voters.count() / 2;
        if !alone
            || self.now < begun + FOLLOWS_WITHIN
            || self.now >= ends
            || self.newest().feature_level < SECTIONS_LEVEL
        {
            return;
        }
        // A node reports its pace only after it knows that all members can read it. Until then it has more time to
        // catch up.
        let says = |daemon: &Daemon| self.states[daemon.seen].feature_level >= SECTIONS_LEVEL;
        if !self.hosts[host].daemon.as_ref().is_some_and(says) {
            return;
        }
        let name = self.hosts[host].name.clone();
        if self.newest().nodes.get(&name).is_some_and(|node| node.membership == Membership::Online) {
            let text = format!("{name} counts as online, and has not followed the log for {} ms", self.now - begun);
            self.violated(Invariant::Suspicion, text);
        }
    }

    /// Whether the reports of nodes about each other may be outdated, because messages get lost or are very slow, or
    /// did so until a moment ago.
    fn words_are_old(&self) -> bool {
        let late = |planned: &Planned| match planned.fault {
            Fault::Slow { by, ms, .. } if by > LATE => Some(planned.at + ms + by),
            Fault::Lossy { ms, .. } => Some(planned.at + ms + LATE),
            _ => None,
        };
        self.faults.iter().any(|planned| planned.at <= self.now && late(planned).is_some_and(|until| self.now <= until))
    }
}
