//! Removes boot ids, claims and milliseconds from the sentences of events that released versions wrote.
//!
//! The history keeps those sentences for 30 days, and they have no fields for these details. Any other sentence is
//! returned unchanged.

use hafen_api::report::text::format_duration;
use hafen_state::EventKind;

pub(super) fn text_without_details(kind: EventKind, text: &str) -> String {
    let short_text = match kind {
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
    };
    short_text.unwrap_or_else(|| text.to_owned())
}

/// Shortens "NODE boot ID is over: EVIDENCE; 2 claims ended".
fn without_boot_and_claims(text: &str) -> Option<String> {
    let (node, rest) = text.split_once(" boot ")?;
    let (_, rest) = rest.split_once(" is over: ")?;
    let (evidence, _) = rest.strip_suffix(" claims ended")?.rsplit_once("; ")?;
    Some(format!("{node} no longer holds any service: {evidence}"))
}

/// Rounds the first duration such as "5154 ms" in a sentence.
fn with_rounded_duration(text: &str) -> Option<String> {
    let (head, tail) = text.split_once(" ms")?;
    let (head, ms) = head.rsplit_once(' ')?;
    Some(format!("{head} {}{tail}", format_duration(ms.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_of_released_versions_lose_their_details() {
        for (kind, text, expected) in [
            (EventKind::Joined, "n1 joined (boot 926b04b1, daemon start 2)", "n1 joined"),
            (EventKind::Joined, "n1 was admitted", "n1 was admitted"),
            (EventKind::Started, "db@n1 started in 5154 ms", "db@n1 started in 6 s"),
            (EventKind::FenceStarted, "not heard for 1594 ms; it may run db", "not heard for 2 s; it may run db"),
            (EventKind::Override, "ada: wait 5 ms", "ada: wait 5 ms"),
            (
                EventKind::Evidence,
                "n2 boot 926b04b1+7 is over: fencing confirmed; 4 claims ended",
                "n2 no longer holds any service: fencing confirmed",
            ),
        ] {
            assert_eq!(text_without_details(kind, text), expected);
        }
    }
}
