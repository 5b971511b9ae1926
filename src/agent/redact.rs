//! Removes secrets from the output of agents.

use crate::process::TRUNCATION_MARKER;
use hafen_model::text::output::without_control_characters;
use zeroize::Zeroizing;

const REDACTED: &str = "********";
const MIN_REDACTED_SECRET_LENGTH: usize = 3;

/// The values of parameters whose names suggest a secret.
pub fn secret_values<'a>(params: impl IntoIterator<Item = (&'a String, &'a String)>) -> Vec<Zeroizing<String>> {
    params
        .into_iter()
        .filter(|(name, _)| looks_like_secret(name))
        .map(|(_, value)| Zeroizing::new(value.clone()))
        .collect()
}

fn looks_like_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["passw", "secret", "token", "credential", "apikey", "api_key"].iter().any(|keyword| name.contains(keyword))
}

/// Replaces each secret in a text with asterisks. If the text was truncated in the middle of a secret, the remaining
/// fragment is replaced too. Very short secrets stay, because they occur in any text by chance.
pub fn redact(text: String, secrets: &[Zeroizing<String>]) -> String {
    // Captured output has lost its control characters, also those within a secret.
    let printed_secrets: Vec<Zeroizing<String>> =
        secrets.iter().map(|secret| without_control_characters(secret).into()).collect();
    let mut secrets: Vec<&str> = secrets.iter().chain(&printed_secrets).map(|secret| secret.as_str()).collect();
    // Replace longer secrets first. If one secret is part of another, the rest of the longer one would stay visible.
    secrets.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.dedup();
    secrets.retain(|secret| secret.len() >= MIN_REDACTED_SECRET_LENGTH);
    secrets.into_iter().fold(text, |text, secret| redact_truncated_secret(text.replace(secret, REDACTED), secret))
}

/// Redacts a fragment of a secret at either end of the text. Such fragments occur because long output loses its
/// beginning, and a killed program's output loses its end.
fn redact_truncated_secret(mut text: String, secret: &str) -> String {
    let split_points = secret.char_indices().map(|(index, _)| index).filter(|index| *index > 0);
    let text_start = if text.starts_with(TRUNCATION_MARKER) { TRUNCATION_MARKER.len() } else { 0 };
    // Skip the replacement character that is left where the cut went through a character.
    let text_start = text_start + text[text_start..].len()
        - text[text_start..].trim_start_matches(char::REPLACEMENT_CHARACTER).len();
    let leading_fragment = split_points.clone().find(|index| {
        secret.len() - index >= MIN_REDACTED_SECRET_LENGTH && text[text_start..].starts_with(&secret[*index..])
    });
    if text_start > 0
        && let Some(index) = leading_fragment
    {
        text.replace_range(text_start..text_start + secret.len() - index, REDACTED);
    }
    let trailing_fragment =
        split_points.rev().find(|index| *index >= MIN_REDACTED_SECRET_LENGTH && text.ends_with(&secret[..*index]));
    if let Some(index) = trailing_fragment {
        text.truncate(text.len() - index);
        text.push_str(REDACTED);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn secrets_are_redacted() {
        let params =
            BTreeMap::from([("passwd".to_owned(), "hunter2".to_owned()), ("user".to_owned(), "admin".to_owned())]);
        assert_eq!(redact("admin:hunter2 refused".into(), &secret_values(&params)), "admin:******** refused");
    }

    #[test]
    fn a_secret_with_control_characters_is_redacted_in_captured_output() {
        let secret = "first\r\nsec\u{7}ond";
        let output = without_control_characters(&format!("bad key {secret}."));
        assert_eq!(redact(output, &[Zeroizing::new(secret.to_owned())]), "bad key ********.");
    }

    #[test]
    fn a_secret_cut_off_at_either_end_of_a_text_is_redacted() {
        let secrets = ["correct horse", "horse", "pässword"].map(|secret| Zeroizing::new(secret.to_owned()));
        let redacted = |text: &str| redact(text.to_owned(), &secrets);
        assert_eq!(redacted("a correct horse, a horse"), "a ********, a ********");
        assert_eq!(
            redacted(&format!("{TRUNCATION_MARKER}ect horse said no")),
            format!("{TRUNCATION_MARKER}******** said no")
        );
        assert_eq!(redacted("killed at passwd=corre"), "killed at passwd=********");
        assert_eq!(
            redacted(&format!("{TRUNCATION_MARKER}ssword and pässw")),
            format!("{TRUNCATION_MARKER}******** and ********")
        );
        assert_eq!(
            redacted(&format!("{TRUNCATION_MARKER}\u{fffd}ssword")),
            format!("{TRUNCATION_MARKER}\u{fffd}********")
        );
        assert_eq!(redacted("horses co"), "********s co", "two letters are there by chance");
        assert_eq!(redacted("ect horse"), "ect ********", "nothing was cut off here");
    }
}
