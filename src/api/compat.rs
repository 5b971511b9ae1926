//! Reads facts from sentences that released versions have stored.
//!
//! The stored form has no other field for these facts, so they cannot be typed. No other module of this crate may look
//! into such a sentence.

use hafen_state::Alarm;

/// The words of an alarm that can be the name of a node or a resource.
///
/// An alarm stores only its text. So whoever rewords an alarm must keep the names in it as separate words.
pub(crate) fn names_in_alarm(alarm: &Alarm) -> impl Iterator<Item = &str> {
    alarm.text.split(|character| !is_name_char(character)).map(|word| word.trim_end_matches('.'))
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
