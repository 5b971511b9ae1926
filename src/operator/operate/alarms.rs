//! Turns `hafen ack` into a command. This module does no I/O.

use super::{PreparedOperation, member_resources, resolve_node, resolve_resource};
use crate::compat::names_in_alarm;
use crate::error::ApiError;
use crate::types::WaitFor;
use hafen_model::LogIndex;
use hafen_state::{Alarm, AlarmCause, Command, Feature, State};
use std::collections::BTreeSet;

/// Acknowledges all open alarms, or those that name the node or resource `subject_name`.
pub(super) fn acknowledge(
    state: &State,
    subject_name: Option<&str>,
    reason: &str,
    operator: &str,
) -> Result<PreparedOperation, ApiError> {
    if !state.has(Feature::AlarmCauses) {
        return Err(ApiError::refused(hafen_state::needs_finished_upgrade("`hafen ack`"))
            .hint("an alarm stops degrading `hafen status` after one day"));
    }
    let mut alarms: Vec<&Alarm> = state.alarms.iter().filter(|alarm| state.alarm_end_reason(alarm).is_none()).collect();
    if let Some(subject) = subject_name {
        let names = names_to_match_in_alarms(state, subject)?;
        alarms.retain(|alarm| is_alarm_about_any(alarm, &names));
    }
    let summary = match (alarms.len(), subject_name) {
        (0, None) => "nothing to do: there is no open alarm".to_owned(),
        (0, Some(subject)) => format!("nothing to do: there is no open alarm about {subject}"),
        (1, _) => "acknowledged 1 alarm".to_owned(),
        (count, _) => format!("acknowledged {count} alarms"),
    };
    let mut commands = Vec::new();
    if !alarms.is_empty() {
        let alarm_indexes: Vec<LogIndex> = alarms.iter().map(|alarm| alarm.raised_at).collect();
        commands.push(Command::Acknowledge {
            alarms: alarm_indexes,
            by: operator.to_owned(),
            reason: reason.to_owned(),
        });
    }
    Ok(PreparedOperation::new(commands, WaitFor::Nothing, summary))
}

/// Whether an alarm concerns one of these nodes or resources.
fn is_alarm_about_any(alarm: &Alarm, names: &BTreeSet<String>) -> bool {
    if let Some(AlarmCause::Boot { node, .. }) = &alarm.cause
        && names.contains(node.as_str())
    {
        return true;
    }
    // Resources, and the nodes of alarms without a cause, are stored only in the text.
    names_in_alarm(alarm).any(|name| names.contains(name))
}

/// The names by which the text of an alarm may mention `subject`. For a node or a single resource, that is only its
/// name. For a group or clone, the names of its members count too.
fn names_to_match_in_alarms(state: &State, subject: &str) -> Result<BTreeSet<String>, ApiError> {
    let mut names = BTreeSet::from([subject.to_owned()]);
    if resolve_node(state, subject).is_ok() {
        return Ok(names);
    }
    let resource = resolve_resource(state, subject)
        .map_err(|error| ApiError { message: format!("no node or resource `{subject}`"), ..error })?;
    names.extend(member_resources(state, &resource).iter().map(ToString::to_string));
    Ok(names)
}
