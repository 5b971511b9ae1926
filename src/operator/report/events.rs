//! Decides how much of an event people see. `hafen events`, `hafen why` and the console all follow this rule.
//!
//! By default, events that are only about claims and notifications are left out, and the others have no boot ids,
//! epochs, counts of claims or milliseconds. The verbose form has every event with its details.

use crate::compat::{actor_of_new_target_event, event_text_without_details};
use crate::types::EventView;
use hafen_model::compat::revision_of_new_target_event;
use hafen_state::event::text_with_details;
use hafen_state::{Event, EventKind};

/// The parts of an [`Event`] or an [`EventView`] from which its line is made.
#[derive(Debug, Clone, Copy)]
pub struct EventLine<'a> {
    kind: EventKind,
    text: &'a str,
    details: Option<&'a str>,
    is_marked_as_bookkeeping: bool,
}

impl<'a> From<&'a Event> for EventLine<'a> {
    fn from(event: &'a Event) -> Self {
        let Event { kind, text, details, bookkeeping, .. } = event;
        Self { kind: *kind, text, details: details.as_deref(), is_marked_as_bookkeeping: *bookkeeping }
    }
}

impl<'a> From<&'a EventView> for EventLine<'a> {
    fn from(event: &'a EventView) -> Self {
        let EventView { kind, text, details, bookkeeping, .. } = event;
        Self { kind: *kind, text, details: details.as_deref(), is_marked_as_bookkeeping: *bookkeeping }
    }
}

impl EventLine<'_> {
    /// Whether only verbose lists show this event.
    pub fn is_bookkeeping(self) -> bool {
        self.is_marked_as_bookkeeping || matches!(self.kind, EventKind::Claimed | EventKind::Announced)
    }

    /// The sentence without details.
    pub fn plain_text(self) -> String {
        // Released versions wrote the details into the sentence.
        let short_text = if self.details.is_none() { event_text_without_details(self.kind, self.text) } else { None };
        short_text.unwrap_or_else(|| self.sentence())
    }

    /// The sentence with all details.
    pub fn verbose_text(self) -> String {
        text_with_details(&self.sentence(), self.details)
    }

    fn sentence(self) -> String {
        // The wording of this event is frozen, because it is parsed.
        if self.kind == EventKind::Target
            && let Some(revision) = revision_of_new_target_event(self.text)
            && let Some(actor) = actor_of_new_target_event(self.text)
        {
            return format!("deploying revision {revision}, pushed by {actor}");
        }
        self.text.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EventKind::{Claimed, Evidence, FenceStarted, Joined, Override, Started, Stopped, Target};

    fn line(kind: EventKind, text: &str) -> EventLine<'_> {
        EventLine { kind, text, details: None, is_marked_as_bookkeeping: false }
    }

    #[test]
    fn details_and_claims_are_only_in_the_verbose_form() {
        let joined = EventLine { details: Some("boot 926b04b1"), ..line(Joined, "n1 joined the cluster") };
        assert_eq!(joined.plain_text(), "n1 joined the cluster");
        assert_eq!(joined.verbose_text(), "n1 joined the cluster [boot 926b04b1]");
        assert!(!joined.is_bookkeeping());
        assert!(line(Claimed, "n1 may now start db").is_bookkeeping());
        assert!(EventLine { is_marked_as_bookkeeping: true, ..line(Stopped, "") }.is_bookkeeping());
    }

    #[test]
    fn sentences_of_released_versions_lose_their_details() {
        for (kind, text, expected) in [
            (Joined, "n1 joined (boot 926b04b1, daemon start 2)", "n1 joined"),
            (Joined, "n1 was admitted", "n1 was admitted"),
            (Started, "db@n1 started in 5154 ms", "db@n1 started in 5.2 s"),
            (FenceStarted, "not heard for 1594 ms; it may run db", "not heard for 1.6 s; it may run db"),
            (Override, "ada: wait 5 ms", "ada: wait 5 ms"),
            (Evidence, "n2 boot 92+7 is over: fencing confirmed; 4 claims ended", "n2 is off: fencing confirmed"),
            (Evidence, "n2 boot 92+7 is over: it is there with a new boot; 0 claims ended", "n2 has rebooted"),
            (Target, "following 3f2a91c0de (ann)", "deploying revision 3f2a91c0de, pushed by ann"),
        ] {
            assert_eq!(line(kind, text).plain_text(), expected);
        }
    }
}
