//! Extracts data from free-text messages that released versions have stored in the log.
//!
//! The storage format has no structured field for this data. No other module of this crate may parse these messages.

use hafen_state::event::format_elapsed;
use hafen_state::{Alarm, EventKind};

/// Splits the text of an alarm into words, each of which may be the name of a node or a resource.
///
/// Except for the node in `AlarmCause::Boot`, an alarm stores names only in its text. Whoever rewords an alarm must
/// therefore keep these names as separate words.
pub(crate) fn names_in_alarm(alarm: &Alarm) -> impl Iterator<Item = &str> {
    alarm.text.split(|character| !is_name_char(character)).map(|word| word.trim_end_matches('.'))
}

/// Removes boot ids, claims and milliseconds from the sentence of an event that a released version wrote. The history
/// keeps those sentences for 30 days. Returns `None` for any other sentence.
pub(crate) fn event_text_without_details(kind: EventKind, text: &str) -> Option<String> {
    match kind {
        EventKind::Joined => text.split_once(" (boot ").map(|(sentence, _)| sentence.to_owned()),
        EventKind::Evidence => without_boot_and_claims(text),
        EventKind::Started
        | EventKind::Promoted
        | EventKind::Demoted
        | EventKind::Reloaded
        | EventKind::Suspected
        | EventKind::FenceStarted
        | EventKind::FenceSucceeded => with_rounded_duration(text),
        _ => None,
    }
}

/// The name in "following REVISION (NAME)".
pub(crate) fn actor_of_new_target_event(text: &str) -> Option<&str> {
    text.split_once(" (")?.1.strip_suffix(')')
}

/// Shortens "NODE boot ID is over: EVIDENCE; 2 claims ended".
fn without_boot_and_claims(text: &str) -> Option<String> {
    let (node, rest) = text.split_once(" boot ")?;
    let (_, rest) = rest.split_once(" is over: ")?;
    let (evidence, _) = rest.strip_suffix(" claims ended")?.rsplit_once("; ")?;
    if evidence == "it is there with a new boot" {
        return Some(format!("{node} has rebooted"));
    }
    Some(format!("{node} is off: {}", with_rounded_duration(evidence).as_deref().unwrap_or(evidence)))
}

/// Rounds the first duration such as "5154 ms" in a sentence.
fn with_rounded_duration(text: &str) -> Option<String> {
    let (head, tail) = text.split_once(" ms")?;
    let (head, ms) = head.rsplit_once(' ')?;
    Some(format!("{head} {}{tail}", format_elapsed(ms.parse().ok()?)))
}

fn is_name_char(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '-' | '_' | '.')
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::LogIndex;

    #[test]
    fn names_are_found_between_punctuation() {
        let alarm = Alarm::new(LogIndex(1), 0, "granting web-1:0@n1.lan failed on n2.".into());
        for (name, is_named) in [("web-1", true), ("n1.lan", true), ("n2", true), ("web", false), ("n1", false)] {
            assert_eq!(names_in_alarm(&alarm).any(|word| word == name), is_named, "{name}");
        }
    }
}
