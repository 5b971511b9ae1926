//! Asks `promoteIf` whether the replica on this node has all that the primary has. On the primary's node it runs the
//! monitor that decides whether a no counts (`state::primaries`).
//!
//! A command that fails, hangs or cannot be run says no.

use crate::node::Tag;
use crate::{Effect, Node};
use hafen_model::{ActionKind, CommandLine, LogIndex, ResourceId, Role};
use hafen_state::{Claim, ClaimKey, Command, Phase, Primary, STRICT_LEVEL, SyncCheck};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a replica is asked after a no. After a yes it is asked as often as it is monitored.
const WHILE_BEHIND: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(crate) struct Questions(BTreeMap<ResourceId, Question>);

#[derive(Debug, Clone, Default)]
struct Question {
    /// The last run, which may not have ended.
    asked: Option<Asked>,
    answer: Option<Answer>,
}

#[derive(Debug, Clone, Copy)]
struct Asked {
    at: Duration,
    /// The last entry that this node had applied.
    began: LogIndex,
    is_running: bool,
}

#[derive(Debug, Clone, Copy)]
struct Answer {
    is_yes: bool,
    began: LogIndex,
    at: Duration,
    /// When the first of the equal answers in a row came.
    first_at: Duration,
}

impl Questions {
    pub fn answered(&mut self, resource: &ResourceId, answer: Option<bool>, now: Duration) {
        let Some(question) = self.0.get_mut(resource) else { return };
        if let Some(asked) = &mut question.asked {
            asked.is_running = false;
        }
        question.note(answer == Some(true), now);
    }
}

impl Question {
    fn is_running(&self) -> bool {
        self.asked.is_some_and(|asked| asked.is_running)
    }

    fn note(&mut self, is_yes: bool, now: Duration) {
        let Some(asked) = self.asked else { return };
        let first_at = self.answer.filter(|last| last.is_yes == is_yes).map_or(now, |last| last.first_at);
        self.answer = Some(Answer { is_yes, began: asked.began, at: now, first_at });
    }

    /// Drops an answer that the log would refuse, and counts a run that takes too long as a no.
    fn update(&mut self, valid_from: LogIndex, doubted_at: LogIndex, check: SyncCheck, now: Duration) {
        if self.asked.is_some_and(|asked| asked.is_running && now >= asked.at + check.overdue) {
            self.note(false, now);
        }
        self.answer.take_if(|answer| answer.began < valid_from || (answer.is_yes && answer.began < doubted_at));
    }

    fn is_due(&self, check: SyncCheck, now: Duration) -> bool {
        match self.answer {
            _ if self.is_running() => false,
            None => true,
            Some(answer) if answer.is_yes => now >= answer.at + check.interval,
            Some(answer) => now >= answer.at + check.interval.min(WHILE_BEHIND),
        }
    }
}

impl Node {
    /// Monitors the replicas on this node whose maintenance has just ended.
    pub(crate) fn monitor_after_maintenance(&mut self) {
        if self.state.awaited_monitors.is_empty() || self.is_isolated() {
            return;
        }
        let (state, me) = (Arc::clone(&self.state), self.config.node.clone());
        for (key, claim) in state.claims_on(&me).filter(|(key, _)| state.awaited_monitor(key).is_some()) {
            if self.own_claim(key).is_some() && self.ops.is_free(key) && !self.is_pausing(key) {
                self.start_op(key.clone(), claim, ActionKind::Monitor);
            }
        }
    }

    pub(crate) fn ask_copies(&mut self) {
        if self.state.primaries.is_empty() || self.is_isolated() {
            return;
        }
        let (state, me) = (Arc::clone(&self.state), self.config.node.clone());
        let Some(spec) = state.spec() else { return };
        self.questions.0.retain(|resource, question| question.is_running() || state.primaries.contains_key(resource));
        for (resource, primary) in &state.primaries {
            let Some(command) = spec.files.of(resource).and_then(|set| set.promote_if.as_ref()) else { continue };
            let Some(serving) = state.serving(resource) else { continue };
            let Some((key, own)) = state.claims_of(resource).find(|(key, _)| key.node == me) else { continue };
            if own.phase != Phase::Running || own.failure.is_some() {
                continue;
            }
            if own.role == Role::Promoted {
                self.check_replicas(key, own, primary);
            } else if let Some(answer) = self.ask(resource, command, own, serving.1, primary) {
                self.report_answer(answer, serving.0, primary);
            }
        }
    }

    /// The primary's part.
    fn check_replicas(&mut self, key: &ClaimKey, own: &Claim, primary: &Primary) {
        let resource = &key.instance.resource;
        if self.state.unsettled_doubt(key).is_some() && self.ops.is_free(key) && !self.is_pausing(key) {
            self.start_op(key.clone(), own, ActionKind::Monitor);
        }
        if self.state.feature_level >= STRICT_LEVEL {
            return;
        }
        // Older programs do not notice by themselves that a replica which does not run misses writes.
        let is_gone = |node: &&_| self.state.claim_on(resource, node).is_none_or(|claim| claim.failure.is_some());
        if let Some(node) = primary.in_sync.iter().find(is_gone).cloned() {
            let command = Command::InSync { resource: resource.clone(), node, began: self.state.index, is: false };
            self.propose_once(Tag::InSync(resource.clone()), command);
        }
    }

    /// Runs `promoteIf` if that is due. Returns the last answer, if it is still valid.
    fn ask(
        &mut self,
        resource: &ResourceId,
        command: &CommandLine,
        own: &Claim,
        serving: &Claim,
        primary: &Primary,
    ) -> Option<Answer> {
        let check = SyncCheck::of(&self.state.definitions.get(&own.definition)?.resource);
        let doubted_at = primary.doubted_at.get(&self.config.node).copied().unwrap_or_default();
        let question = self.questions.0.entry(resource.clone()).or_default();
        question.update(own.changed_at.max(serving.changed_at), doubted_at, check, self.now);
        if question.is_due(check, self.now) {
            question.asked = Some(Asked { at: self.now, began: self.state.index, is_running: true });
            let (resource, command) = (resource.clone(), command.clone());
            self.effects.push(Effect::AskCopy { resource, command, timeout: check.timeout });
        }
        question.answer
    }

    /// Proposes an answer that differs from what the log says.
    fn report_answer(&mut self, answer: Answer, serving: &ClaimKey, primary: &Primary) {
        let (resource, me) = (&serving.instance.resource, &self.config.node);
        let is_trusted = primary.in_sync.contains(me) && !primary.doubted_at.contains_key(me);
        if answer.is_yes == is_trusted {
            return;
        }
        if !answer.is_yes && self.state.feature_level < STRICT_LEVEL && !self.outlasts_primary_death(answer, serving) {
            return;
        }
        let command =
            Command::InSync { resource: resource.clone(), node: me.clone(), began: answer.began, is: answer.is_yes };
        self.propose_once(Tag::InSync(resource.clone()), command);
    }

    /// Whether a no has lasted so long that the cluster would have noticed the death of the primary's node. Older
    /// programs let every no count at once.
    fn outlasts_primary_death(&self, answer: Answer, serving: &ClaimKey) -> bool {
        let silence = self.suspect_after();
        let boot = self.state.nodes.get(&serving.node).map(|node| &node.incarnation.boot);
        answer.at >= answer.first_at + 2 * silence
            && boot.is_some_and(|boot| self.contacts.is_there(&serving.node, boot, silence))
    }

    /// Whether the log waits for the result of a monitor that began after this entry, whatever that result is.
    pub(crate) fn is_awaited_monitor(&self, key: &ClaimKey, began: LogIndex) -> bool {
        let awaited = [self.state.unsettled_doubt(key), self.state.awaited_monitor(key)];
        awaited.into_iter().flatten().any(|since| since <= began)
    }
}
