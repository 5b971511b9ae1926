//! Formats values that both operations and reports mention.

/// A time in ms since 1970, as RFC 3339 in UTC.
pub fn format_timestamp(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(jiff::Timestamp::MAX).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Replaces line breaks and other control characters by spaces, so that a user's text cannot imitate further lines of
/// output.
pub fn single_line(text: &str) -> String {
    text.replace(|c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}'), " ")
}
