//! Alarms: broken invariants and contradictions that an operator must see, and when each of them is over.
//!
//! An alarm ends when the state shows that its cause is over, or when an operator acknowledges it. An ended alarm stays
//! in the state and in the events.

use super::apply::ApplyContext;
use super::{EventKind, Refusal, State};
use crate::Feature;
use crate::deploy::rollout::Trial;
use hafen_model::{BootId, LogIndex, NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// How many alarms the state keeps, so that a flood of alarms cannot make it grow. Older alarms are still in the
/// events.
const MAX_ALARMS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// The index of the log entry that raised the alarm.
    #[serde(rename = "at")]
    pub raised_at: LogIndex,
    pub at_ms: u64,
    pub text: String,
    /// The node or target that the alarm is about. The alarm ends by itself when this cause is over. None: only an
    /// acknowledgement ends it. Stored since format 3.
    #[serde(skip)]
    pub cause: Option<AlarmCause>,
    /// Who acknowledged the alarm. Stored since format 3.
    #[serde(skip)]
    pub acknowledged_by: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmCause {
    /// The alarm is about one boot of a node. It ends when the node has joined the cluster with a new boot.
    Boot { node: NodeId, boot: BootId },
    /// The alarm is about the target. It ends when the target is confirmed or replaced by a newer commit.
    Target,
    /// The alarm is about the rolling update of a clone. It ends with the halt of that update.
    HaltedUpdate { clone: ResourceId },
}

/// Why an alarm needs no attention any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlarmEndReason<'a> {
    Acknowledged { by: &'a str },
    NodeRemoved(&'a NodeId),
    NodeRebooted(&'a NodeId),
    TargetConfirmed,
    TargetReplaced,
    UpdateNoLongerHalted,
}

impl fmt::Display for AlarmEndReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acknowledged { by } => write!(f, "acknowledged by {by}"),
            Self::NodeRemoved(node) => write!(f, "{node} was removed from the cluster"),
            Self::NodeRebooted(node) => write!(f, "{node} has rebooted and joined again"),
            Self::TargetConfirmed => f.write_str("the deployed revision is confirmed"),
            Self::UpdateNoLongerHalted => f.write_str("the update is no longer halted"),
            Self::TargetReplaced => f.write_str("a newer revision is deployed"),
        }
    }
}

impl Alarm {
    pub fn new(raised_at: LogIndex, at_ms: u64, text: String) -> Self {
        Self { raised_at, at_ms, text, cause: None, acknowledged_by: None }
    }
}

impl State {
    pub(super) fn raise_alarm(&mut self, ctx: &mut ApplyContext<'_>, text: String) {
        if self.alarms.len() >= MAX_ALARMS {
            self.alarms.remove(0);
        }
        ctx.emit_event(EventKind::Alarm, None, None, text.clone());
        self.alarms.push(Alarm::new(ctx.index, ctx.at_ms, text));
    }

    pub(super) fn raise_alarm_with_cause(&mut self, ctx: &mut ApplyContext<'_>, cause: AlarmCause, text: String) {
        self.raise_alarm(ctx, text);
        // Older hafen versions cannot store the cause of an alarm.
        if self.has(Feature::AlarmCauses)
            && let Some(last_alarm) = self.alarms.last_mut()
        {
            last_alarm.cause = Some(cause);
        }
    }

    /// Why an alarm needs no attention any more. None: it still does.
    pub fn alarm_end_reason<'a>(&self, alarm: &'a Alarm) -> Option<AlarmEndReason<'a>> {
        if let Some(by) = &alarm.acknowledged_by {
            return Some(AlarmEndReason::Acknowledged { by });
        }
        match alarm.cause.as_ref()? {
            AlarmCause::HaltedUpdate { clone } => {
                let is_halted = self.update_halt(clone).is_some_and(|halt| halt.since == alarm.raised_at);
                if is_halted { None } else { Some(AlarmEndReason::UpdateNoLongerHalted) }
            }
            AlarmCause::Boot { node, boot } => match self.nodes.get(node) {
                None => Some(AlarmEndReason::NodeRemoved(node)),
                Some(member) if member.incarnation.boot != *boot => Some(AlarmEndReason::NodeRebooted(node)),
                Some(_) => None,
            },
            AlarmCause::Target => {
                if matches!(self.rollout.trial, Trial::Passed { .. }) {
                    Some(AlarmEndReason::TargetConfirmed)
                } else if self.has_new_target_since(alarm.raised_at) {
                    Some(AlarmEndReason::TargetReplaced)
                } else {
                    None
                }
            }
        }
    }

    /// Records that an operator has seen these alarms. Each alarm is identified by the index of the log entry that
    /// raised it, so the command cannot acknowledge a later alarm by accident.
    pub(super) fn apply_acknowledge_alarms(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        alarm_indexes: &[LogIndex],
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        if !self.has(Feature::AlarmCauses) {
            return Err(Refusal::NotAllowed {
                reason: "acknowledging alarms requires this version of hafen on every node".into(),
            });
        }
        let reason_suffix = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        let mut has_acknowledged = false;
        for alarm in &mut self.alarms {
            if !alarm_indexes.contains(&alarm.raised_at) || alarm.acknowledged_by.is_some() {
                continue;
            }
            let text = format!("{actor} acknowledged an alarm{reason_suffix}: {}", alarm.text);
            ctx.emit_event(EventKind::Alarm, None, None, text);
            alarm.acknowledged_by = Some(actor.to_owned());
            has_acknowledged = true;
        }
        if has_acknowledged { Ok(()) } else { Err(Refusal::NothingToDo) }
    }
}
