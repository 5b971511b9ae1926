//! Asks `promoteIf` whether the copy on this node has all that the promoted copy has.
//!
//! A yes counts at once. A no counts only if it lasts while the promoted copy's node is heard: the command fails too
//! when that node has just died, which is when the last yes is needed.

use super::node::Tag;
use super::{Effect, Node};
use hafen_model::{CommandLine, LogIndex, NodeId, OpName, Operation, ResourceId, Role};
use hafen_state::{Claim, Command, Phase};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a copy is asked after a no. After a yes it is asked as often as it is monitored.
const WHILE_BEHIND: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(super) struct Questions(BTreeMap<ResourceId, Question>);

#[derive(Debug, Clone, Default)]
struct Question {
    /// The last change of either claim. All answers are from after it.
    since: LogIndex,
    running: bool,
    asked: Duration,
    ended: Option<Duration>,
    answer: Option<bool>,
    /// When the first of the noes in a row came.
    first_no: Option<Duration>,
}

impl Questions {
    pub fn answered(&mut self, resource: &ResourceId, answer: Option<bool>, now: Duration) {
        let Some(question) = self.0.get_mut(resource) else { return };
        (question.running, question.ended, question.answer) = (false, Some(now), answer);
        question.first_no = question.first_no.or(Some(now)).filter(|_| answer == Some(false));
    }
}

impl Node {
    pub(super) fn ask_copies(&mut self) {
        if self.state.primaries.is_empty() || self.is_isolated() {
            return;
        }
        let state = Arc::clone(&self.state);
        let Some(spec) = state.spec() else { return };
        self.questions.0.retain(|resource, question| question.running || state.primaries.contains_key(resource));
        for (resource, primary) in &state.primaries {
            let Some(command) = spec.files.of(resource).and_then(|set| set.promote_if.as_ref()) else { continue };
            let on =
                |node: &NodeId| state.claims_of(resource).find(|(key, _)| key.node == *node).map(|(_, claim)| claim);
            let (Some((at, serving)), Some(own)) = (state.serving(resource), on(&self.config.node)) else { continue };
            let news = if own.role == Role::Promoted {
                // A copy that does not run misses what this one writes.
                let gone = primary.in_sync.iter().find(|node| on(node).is_none_or(|claim| claim.failure.is_some()));
                gone.map(|node| (node.clone(), state.index, false))
            } else if own.phase == Phase::Running && own.failure.is_none() {
                let (since, me) = (own.changed_at.max(serving.changed_at), self.config.node.clone());
                let is = self.ask_copy(resource, command, own, (&at.node, since));
                is.filter(|is| *is != primary.in_sync.contains(&me)).map(|is| (me, since, is))
            } else {
                None
            };
            if let Some((node, began, is)) = news {
                self.propose_once(
                    Tag::InSync(resource.clone()),
                    Command::InSync { resource: resource.clone(), node, began, is },
                );
            }
        }
    }

    /// Asks if that is due. Returns the answer that counts.
    fn ask_copy(
        &mut self,
        resource: &ResourceId,
        command: &CommandLine,
        own: &Claim,
        (primary, since): (&NodeId, LogIndex),
    ) -> Option<bool> {
        let silence = self.suspect_after();
        let monitor = self.state.definitions.get(&own.definition)?.resource.operations.get(&OpName::Monitor)?;
        let question = self.questions.0.entry(resource.clone()).or_default();
        if question.running {
            return None;
        }
        if question.since != since {
            *question = Question { since, ..Question::default() };
        }
        let heard = self.contacts.peers.get(primary).is_some_and(|contact| contact.age <= silence);
        let lasts = question.first_no.is_some_and(|first| question.asked >= first + 2 * silence);
        let answer = question.answer.filter(|yes| *yes || (heard && lasts));
        let interval = if monitor.interval.is_zero() { Operation::INTERVAL } else { monitor.interval };
        let pause = if question.answer == Some(true) { interval } else { interval.min(WHILE_BEHIND) };
        if question.ended.is_none_or(|ended| self.now >= ended + pause) {
            (question.running, question.asked) = (true, self.now);
            self.effects.push(Effect::AskCopy {
                resource: resource.clone(),
                command: command.clone(),
                timeout: monitor.timeout,
            });
        }
        answer
    }
}
