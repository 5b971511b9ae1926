//! Alarms: broken invariants and contradictions that an operator must see, and when each of them is over.
//!
//! An alarm ends when its cause is over, if the state shows that, or when an operator acknowledges it. It stays in the
//! state and in the events.

use super::apply::Ctx;
use super::{EventKind, Refusal, SECTIONS_LEVEL, State};
use crate::deploy::rollout::Trial;
use hafen_model::{BootId, LogIndex, NodeId};
use serde::{Deserialize, Serialize};

/// How many alarms the state keeps, so that a flood of alarms cannot make it grow. Older alarms are still in the
/// events.
const MAX_ALARMS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    pub at: LogIndex,
    pub at_ms: u64,
    pub text: String,
    /// What the alarm is about, if the state shows when that is over. Part of format 3 (`sections`).
    #[serde(skip)]
    pub cause: Option<Cause>,
    /// Who acknowledged the alarm. Part of format 3.
    #[serde(skip)]
    pub acknowledged: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A boot of a node. It is over when the node has joined with another one.
    Boot { node: NodeId, boot: BootId },
    /// The target. It is over when the target is confirmed, or when there is a newer one.
    Target,
}

impl Alarm {
    pub fn new(at: LogIndex, at_ms: u64, text: String) -> Self {
        Self { at, at_ms, text, cause: None, acknowledged: None }
    }
}

impl State {
    pub(super) fn alarm(&mut self, ctx: &mut Ctx<'_>, text: String) {
        if self.alarms.len() >= MAX_ALARMS {
            self.alarms.remove(0);
        }
        ctx.event(EventKind::Alarm, None, None, text.clone());
        self.alarms.push(Alarm::new(ctx.index, ctx.at_ms, text));
    }

    pub(super) fn alarm_about(&mut self, ctx: &mut Ctx<'_>, cause: Cause, text: String) {
        self.alarm(ctx, text);
        // Older programs cannot store the cause.
        if self.feature_level >= SECTIONS_LEVEL
            && let Some(last) = self.alarms.last_mut()
        {
            last.cause = Some(cause);
        }
    }

    /// Why an alarm needs no attention any more. None: it still does.
    pub fn end_of_alarm(&self, alarm: &Alarm) -> Option<String> {
        if let Some(by) = &alarm.acknowledged {
            return Some(format!("acknowledged by {by}"));
        }
        match alarm.cause.as_ref()? {
            Cause::Boot { node, boot } => match self.nodes.get(node) {
                None => Some(format!("{node} is no member any more")),
                Some(member) => {
                    (member.incarnation.boot != *boot).then(|| format!("{node} has joined with another boot"))
                }
            },
            Cause::Target if matches!(self.rollout.trial, Trial::Passed { .. }) => {
                Some("the target is confirmed".to_owned())
            }
            Cause::Target => {
                let newer = self.target.as_ref().is_some_and(|target| target.accepted_at > alarm.at);
                newer.then(|| "there is a newer target".to_owned())
            }
        }
    }

    /// An operator has seen these alarms. Each is named by the entry that raised it, so that no later one is meant.
    pub(super) fn apply_acknowledge(
        &mut self,
        ctx: &mut Ctx<'_>,
        alarms: &[LogIndex],
        by: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        if self.feature_level < SECTIONS_LEVEL {
            return Err(Refusal::NotAllowed { why: "not every node can acknowledge alarms yet".into() });
        }
        let mut found = false;
        for alarm in self.alarms.iter_mut().filter(|a| alarms.contains(&a.at) && a.acknowledged.is_none()) {
            let why = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
            ctx.event(EventKind::Alarm, None, None, format!("{by} acknowledged{why}: {}", alarm.text));
            alarm.acknowledged = Some(by.to_owned());
            found = true;
        }
        if found { Ok(()) } else { Err(Refusal::NothingToDo) }
    }
}
