//! What a program has printed, and messages that quote it.
//!
//! Such text is not hafen's. It may hold control characters that take over a terminal, and parameters that viewers may
//! not read. So it loses the former when it is captured, and neither type here implements `Display`.

use std::iter::Peekable;
use std::str::Chars;

/// What a viewer reads instead of the output of a program.
pub const HIDDEN: &str = "details hidden from viewers";

const ESCAPE: char = '\u{1b}';
const BELL: char = '\u{7}';

/// The output of a program, or the answer of a server. It has no control characters but line breaks and tabs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProgramOutput(String);

impl ProgramOutput {
    pub fn new(text: &str) -> Self {
        Self(without_control_characters(text))
    }

    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self::new(&String::from_utf8_lossy(bytes))
    }

    /// The text, to be parsed or shown to an operator. If it enters the log, `redaction` must list the field.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Like [`Self::expose`].
    pub fn into_exposed(self) -> String {
        self.0
    }
}

/// A message in hafen's own words, which may be followed by details that only operators may read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    summary: String,
    details: Option<ProgramOutput>,
}

impl Message {
    /// A message that quotes neither a program nor a parameter.
    pub fn public(text: String) -> Self {
        Self { summary: text, details: None }
    }

    /// Takes everything after the first colon as details. Nodes exchange messages in this form.
    pub fn with_details_after_colon(text: &str) -> Self {
        match text.split_once(": ") {
            Some((summary, details)) => {
                Self { summary: summary.to_owned(), details: Some(ProgramOutput::new(details)) }
            }
            None => Self::public(text.to_owned()),
        }
    }

    pub fn hide_details(&mut self) {
        if let Some(details) = &mut self.details {
            *details = ProgramOutput::new(HIDDEN);
        }
    }

    /// The whole text, with the details unless they were hidden.
    pub fn expose(&self) -> String {
        match &self.details {
            Some(details) => format!("{}: {}", self.summary, details.expose()),
            None => self.summary.clone(),
        }
    }
}

/// Removes escape sequences, control characters, and the characters that reverse the direction of text. A carriage
/// return becomes a line break, so that what it would have overwritten stays visible.
pub fn without_control_characters(text: &str) -> String {
    let mut plain_text = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(character) = chars.next() {
        match character {
            ESCAPE => skip_escape_sequence(&mut chars),
            '\r' if chars.peek() == Some(&'\n') => {}
            '\r' | '\n' | '\u{2028}' | '\u{2029}' => plain_text.push('\n'),
            '\t' => plain_text.push('\t'),
            '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}' => {}
            _ if character.is_control() => {}
            _ => plain_text.push(character),
        }
    }
    plain_text
}

/// Skips what belongs to the escape character, as ECMA-48 defines it. A sequence that does not end takes at most the
/// rest of its line along.
fn skip_escape_sequence(chars: &mut Peekable<Chars<'_>>) {
    if chars.next_if_eq(&']').is_some() {
        // A title or a link ends with a bell, or with another escape sequence.
        while chars.next_if(|character| !matches!(*character, BELL | ESCAPE | '\n')).is_some() {}
        return;
    }
    let is_control_sequence = chars.next_if_eq(&'[').is_some();
    let parameters = if is_control_sequence { ' '..='?' } else { ' '..='/' };
    while chars.next_if(|character| parameters.contains(character)).is_some() {}
    chars.next_if(char::is_ascii_graphic);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_keeps_its_words_and_loses_what_controls_a_terminal() {
        for (printed, expected) in [
            ("no luck\u{1b}[2J\rall is well", "no luck\nall is well"),
            ("\u{1b}[1;31mred\u{1b}(B\u{1b}[m", "red"),
            ("\u{1b}]0;title\u{7}text", "text"),
            ("\u{1b}]8;;https://example.org\u{1b}\\link\u{1b}]8;;\u{1b}\\", "link"),
            ("\u{1b}]never ends\nnext line", "\nnext line"),
            ("\u{1b}cwiped\u{9b}2J", "wiped2J"),
            ("failed\u{8}\u{8}\u{0}\u{7f}", "failed"),
            ("a\u{202e}b\u{2066}c", "abc"),
            ("one\r\ntwo\tßäö 日本", "one\ntwo\tßäö 日本"),
            ("cut \u{1b}", "cut "),
        ] {
            assert_eq!(ProgramOutput::new(printed).expose(), expected, "{printed:?}");
        }
    }

    #[test]
    fn hiding_the_details_keeps_a_public_message_whole() {
        let mut messages =
            [Message::public("the disk is full: free some".into()), Message::with_details_after_colon("refused: a: b")];
        assert_eq!(messages[1].expose(), "refused: a: b");
        messages.iter_mut().for_each(Message::hide_details);
        assert_eq!(messages[0].expose(), "the disk is full: free some");
        assert_eq!(messages[1].expose(), "refused: details hidden from viewers");
    }
}
