//! Writes an error and its causes as one line, for a log or an API response.
//!
//! The error types of hafen name their cause with `#[source]` and do not repeat it in their own text. So each
//! caller decides how much to show; a message for a person shows everything.

use std::error::Error;

/// The text of an error and of all its causes, joined by `: `. A cause is left out if the message already contains its
/// text.
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let mut message = error.to_string();
    for cause in causes(error) {
        let text = cause.to_string();
        if !message.contains(&text) {
            message.push_str(": ");
            message.push_str(&text);
        }
    }
    message
}

/// The causes of an error, nearest first, without the error itself.
pub fn causes<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct ChainedTestError {
        text: &'static str,
        #[source]
        source: Option<Box<ChainedTestError>>,
    }

    #[test]
    fn every_cause_is_named_once() {
        let root_cause = ChainedTestError { text: "no space", source: None };
        let repeated_cause = ChainedTestError { text: "no space", source: Some(Box::new(root_cause)) };
        let outer_error = ChainedTestError { text: "writing failed", source: Some(Box::new(repeated_cause)) };
        assert_eq!(error_chain(&outer_error), "writing failed: no space");
        assert_eq!(causes(&outer_error).count(), 2);
    }
}
