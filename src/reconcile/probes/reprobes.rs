//! Repeated probes of whatever keeps a service down, so that the service recovers without a cleanup by an operator; and
//! of what this node may have to take over, so that a missing agent is known before.
//!
//! Input: readings and claims of this node that keep a service from running: an agent or unit that is not installed, or
//! a failed stop that blocks the claim. Output: probes with growing pauses, and a report or a release when a probe
//! shows a change. A node also probes the services that run elsewhere and that it may have to take over; it reports
//! only a missing agent or unit.
//!
//! Invariants:
//! - this module never starts or stops anything, and no start waits for it;
//! - a claim that is blocked by `onFail: Block` stays blocked, unless a stop or a probe was the action that failed.

use crate::node::Tag;
use crate::{Node, OpId};
use hafen_model::{ActionKind, Digest, LogIndex, NodeId, Outcome, Reading, ResourceId, Role};
use hafen_plan as plan;
use hafen_state::{ClaimKey, Command, Phase, Probe, ProbeKey, ProbeReport, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause before the first probe, and the longest pause. A probe costs little, and an admin expects a repaired
/// service to recover within about a minute.
const FIRST: Duration = Duration::from_secs(5);
const LONGEST: Duration = Duration::from_secs(60);
/// How many probes run at a time.
const AT_ONCE: usize = 2;
/// How often a node probes a service that runs elsewhere.
const ROUND: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Default)]
pub(crate) struct Looks {
    /// When the next round over the services of other nodes begins.
    round: Option<Duration>,
    due: BTreeMap<Cause, Due>,
    running: BTreeMap<OpId, Cause>,
}

/// What keeps a service from running on this node, or could.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// A probe found that the agent or unit is not installed. The index is the entry of that reading.
    Missing(ResourceId, LogIndex),
    /// The stop of this claim failed. The index is the last change of the claim.
    Blocked(ClaimKey, LogIndex),
    /// It does not run here, but may. The index is the entry of the last reading.
    Spare(ResourceId, LogIndex),
}

#[derive(Debug, Clone)]
struct Due {
    next: Duration,
    pause: Duration,
    /// The identity of the probed definition, and the applied index when the probe began.
    asked: Option<(Digest, LogIndex)>,
    /// A reading that changes something. Kept until the log has it.
    seen: Option<(Reading, String)>,
}

impl Looks {
    pub fn next_due(&self) -> Option<Duration> {
        // While all places are taken, the end of a probe wakes this node up.
        if self.running.len() >= AT_ONCE {
            return None;
        }
        let free = |due: &&Due| due.seen.is_none();
        let due = self.due.iter().filter(|(cause, _)| !self.running.values().any(|other| other == *cause));
        due.map(|(_, due)| due).filter(free).map(|due| due.next).chain(self.round).min()
    }

    /// Takes the result of a probe. False if the operation belongs to another module.
    pub fn finished(&mut self, op: OpId, outcome: &Outcome, now: Duration) -> bool {
        let Some(cause) = self.running.remove(&op) else { return false };
        self.saw(&cause, outcome, now);
        true
    }

    /// Takes the result of a probe under a claim, which `ops` has run.
    pub fn saw_claimed(&mut self, key: &ClaimKey, outcome: &Outcome, now: Duration) {
        let causes: Vec<Cause> = self.due.keys().cloned().collect();
        for cause in causes.iter().filter(|cause| matches!(cause, Cause::Blocked(other, _) if other == key)) {
            self.saw(cause, outcome, now);
        }
    }

    fn saw(&mut self, cause: &Cause, outcome: &Outcome, now: Duration) {
        let Some(due) = self.due.get_mut(cause) else { return };
        due.pause = (due.pause * 2).min(LONGEST);
        due.next = now + due.pause;
        let reading = outcome.reading();
        if matches!(cause, Cause::Spare(..)) && !matches!(reading, Reading::NotInstalled | Reading::Unknown) {
            // All is well, until the next round.
            self.due.remove(cause);
            return;
        }
        let news = match cause {
            Cause::Missing(..) => !matches!(reading, Reading::NotInstalled | Reading::Unknown),
            Cause::Blocked(..) => reading == Reading::Stopped,
            Cause::Spare(..) => reading == Reading::NotInstalled,
        };
        due.seen = news.then(|| (reading, crate::ops::last_line(&outcome.output)));
    }
}

impl Node {
    pub(crate) fn look_again(&mut self) {
        let causes = self.causes();
        let (state, me) = (&self.state, &self.config.node);
        self.looks.due.retain(|cause, _| match cause {
            Cause::Spare(resource, at) => spare(state, me, resource) == Some(*at),
            Cause::Missing(..) | Cause::Blocked(..) => causes.contains(cause),
        });
        self.look_ahead();
        for cause in causes {
            let first = Due { next: self.now + FIRST, pause: FIRST, asked: None, seen: None };
            self.looks.due.entry(cause).or_insert(first);
        }
        let due: Vec<(Cause, Due)> = self.looks.due.iter().map(|(cause, due)| (cause.clone(), due.clone())).collect();
        for (cause, due) in due {
            match due.seen {
                Some((reading, text)) => self.tell_look(&cause, due.asked, reading, text),
                None if due.next <= self.now && self.looks.running.len() < AT_ONCE => {
                    // Set the next time even if the probe cannot begin now. Otherwise the due probe would keep waking
                    // this node up.
                    let later = self.now + due.pause;
                    self.looks.due.entry(cause.clone()).and_modify(|due| due.next = later);
                    self.look(cause);
                }
                None => {}
            }
        }
    }

    /// Begins to probe what this node may have to take over, if it is time.
    fn look_ahead(&mut self) {
        let next = *self.looks.round.get_or_insert(self.now + ROUND);
        if next > self.now {
            return;
        }
        self.looks.round = Some(self.now + ROUND);
        let Some(spec) = self.state.spec().filter(|_| self.isolation.since.is_none() && !self.is_leaving()) else {
            return;
        };
        for resource in plan::spares(spec, &self.state, &self.config.node) {
            if let Some(at) = spare(&self.state, &self.config.node, &resource) {
                let first = Due { next: self.now, pause: FIRST, asked: None, seen: None };
                self.looks.due.entry(Cause::Spare(resource, at)).or_insert(first);
            }
        }
    }

    fn causes(&self) -> Vec<Cause> {
        let me = &self.config.node;
        let claimed = |name: &ResourceId| self.state.claims_of(name).any(|(key, _)| &key.node == me);
        let missing = |(key, probe): &(&ProbeKey, &Probe)| {
            &key.node == me && probe.reading == Reading::NotInstalled && !claimed(&key.resource)
        };
        let missing = self.state.probes.iter().filter(missing);
        let missing = missing.map(|(key, probe)| Cause::Missing(key.resource.clone(), probe.at));
        let blocked = self.state.claims_on(me).filter(|(key, claim)| {
            let stop = |kind| matches!(kind, ActionKind::Stop | ActionKind::Probe);
            self.own_claim(key).is_some() && claim.failure.as_ref().is_some_and(|f| f.blocked && stop(f.action))
        });
        let blocked = blocked.map(|(key, claim)| Cause::Blocked(key.clone(), claim.changed_at));
        missing.chain(blocked).collect()
    }

    fn look(&mut self, cause: Cause) {
        match &cause {
            Cause::Missing(resource, _) | Cause::Spare(resource, _) => {
                let Some((_, definition)) = self.state.current_definition(resource) else { return };
                let (definition, identity) = (definition.clone(), State::identity(definition));
                let number = definition.clone.as_ref().map(|_| 0);
                let instance = hafen_model::InstanceId { resource: resource.clone(), number };
                let key = ClaimKey { instance, node: self.config.node.clone() };
                if !self.ops.is_free(&key) {
                    return;
                }
                let asked = Some((identity, self.state.index));
                self.looks.due.entry(cause.clone()).and_modify(|due| due.asked = asked);
                let op = self.run(&key, None, ActionKind::Probe, &definition, Role::Started);
                self.looks.running.insert(op, cause);
            }
            Cause::Blocked(key, _) => {
                let Some(claim) = self.own_claim(key).cloned().filter(|_| self.ops.is_free(key)) else { return };
                self.start_op(key.clone(), &claim, ActionKind::Probe);
            }
        }
    }

    /// Proposes the command that follows from a probe. When the log has it, the cause is gone and these probes end.
    fn tell_look(&mut self, cause: &Cause, asked: Option<(Digest, LogIndex)>, reading: Reading, text: String) {
        match cause {
            Cause::Missing(resource, _) | Cause::Spare(resource, _) => {
                let Some((identity, began)) = asked else { return };
                let (node, incarnation) = (self.config.node.clone(), self.config.incarnation.clone());
                let report =
                    ProbeReport { resource: resource.clone(), node, incarnation, identity, reading, began, text };
                self.propose_once(Tag::Probe(resource.clone()), Command::Probe(report));
            }
            Cause::Blocked(key, _) => {
                let Some(claim) = self.own_claim(key).cloned().filter(|_| self.ops.is_free(key)) else { return };
                if claim.phase != Phase::Stopping {
                    let command = self.advance(key.clone(), claim.epoch, Phase::Stopping);
                    self.propose_once(Tag::Op(key.clone()), command);
                } else if !self.is_proposed(&Tag::Op(key.clone())) {
                    self.begin_release(key, &claim);
                }
            }
        }
    }
}

/// The entry of the last reading, if it says that the resource could start on this node and does not run there.
fn spare(state: &State, node: &NodeId, resource: &ResourceId) -> Option<LogIndex> {
    let key = ProbeKey { resource: resource.clone(), node: node.clone() };
    let probe = state.probes.get(&key).filter(|probe| probe.reading == Reading::Stopped)?;
    let claimed = || state.claims_of(resource).any(|(key, _)| &key.node == node);
    (state.is_probed(resource, node) && !claimed()).then_some(probe.at)
}
