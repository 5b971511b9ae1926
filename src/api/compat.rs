//! Extracts data from free-text messages that released versions have stored in the log.
//!
//! The storage format has no structured field for this data. No other module of this crate may parse these messages.

use hafen_state::Alarm;

/// Splits the text of an alarm into words, each of which may be the name of a node or a resource.
///
/// Except for the node in `AlarmCause::Boot`, an alarm stores names only in its text. Whoever rewords an alarm must
/// therefore keep these names as separate words.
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
