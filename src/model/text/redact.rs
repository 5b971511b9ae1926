//! Hides secrets in output: the values of fields whose names suggest a secret, and passwords inside other strings.
//!
//! The functions take the name and the value of a field, and return the value with [`REDACTED`] in place of secrets.
//!
//! Deliberately absent: recognising a secret by its value. A secret in a field with a harmless name stays visible.

use super::url::has_invalid_port;
use std::ops::Range;

/// The text that replaces a secret.
pub const REDACTED: &str = "(hidden)";
/// The start of the text that stands for a secret when templates are rendered without decrypting secrets.
pub const SECRET_PLACEHOLDER_PREFIX: &str = "(secret ";

/// A field whose name contains one of these words is secret.
const SECRET_KEYWORDS: [&str; 9] =
    ["passw", "passphrase", "secret", "token", "credential", "apikey", "api_key", "private_key", "community"];
/// A field whose name ends with one of these is secret.
const SECRET_SUFFIXES: [&str; 3] = ["pass", "key", "pwd"];
/// A field whose name ends with one of these holds the location of a secret, such as a path. Its value is not hidden.
const SECRET_PATH_SUFFIXES: [&str; 5] = ["file", "path", "script", "dir", "url"];
/// Characters that end a value in a text such as `user=a,password=b`.
const VALUE_TERMINATORS: [char; 8] = [',', ';', '&', ' ', '\t', '\n', '"', '\''];

/// Whether a field with this name contains a secret.
pub fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let suggests_secret = SECRET_KEYWORDS.iter().any(|keyword| name.contains(keyword))
        || SECRET_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    suggests_secret && !SECRET_PATH_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Secrets shorter than this are not searched for in other texts, because they would be found everywhere by chance.
const MIN_SECRET_LEN: usize = 4;

/// Hides the values of secret fields, even where they appear inside other fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SecretRedactor {
    /// The known secret values, longest first. If one secret contains another, replacing the shorter one first would
    /// leave the rest of the longer one visible.
    secrets: Vec<String>,
}

impl SecretRedactor {
    /// Collects the values of all secret fields from these pairs of name and value.
    pub fn from_fields<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut secrets = Vec::new();
        for (name, text) in fields {
            if is_secret(name) && text.len() >= MIN_SECRET_LEN && text != REDACTED {
                secrets.push(text.to_owned());
            }
        }
        secrets.sort_unstable_by(|a, b| b.len().cmp(&a.len()).then_with(|| a.cmp(b)));
        secrets.dedup();
        Self { secrets }
    }

    /// The text of a field, with secrets hidden.
    pub fn redact_field(&self, name: &str, text: &str) -> String {
        self.secrets.iter().fold(redact_field(name, text), |text, secret| text.replace(secret, REDACTED))
    }
}

/// The value of a field, safe to display. A secret field gives [`REDACTED`]. In any other field, embedded passwords are
/// hidden.
pub fn redact_field(name: &str, text: &str) -> String {
    if is_secret(name) && !text.is_empty() { REDACTED.to_owned() } else { redact(text) }
}

/// Hides the passwords in URLs (`//user:password@`) and settings (`password=…`).
pub fn redact(text: &str) -> String {
    redact_assignments(&redact_url_passwords(text))
}

/// Hides each word that contains a URL.
pub(crate) fn redact_urls(text: &str) -> String {
    let words: Vec<&str> = text.split(' ').map(|word| if word.contains("://") { REDACTED } else { word }).collect();
    words.join(" ")
}

fn redact_url_passwords(text: &str) -> String {
    let mut redacted_text = String::new();
    let mut remaining_text = text;
    while let Some(slashes_index) = remaining_text.find("//") {
        let (through_separator, after_separator) = remaining_text.split_at(slashes_index + 2);
        redacted_text += through_separator;
        remaining_text = after_separator;
        if let Some(password) = find_url_password(after_separator) {
            redacted_text += &after_separator[..password.start];
            redacted_text += REDACTED;
            remaining_text = &after_separator[password.end..];
        }
    }
    redacted_text + remaining_text
}

/// The position of the password in the text that follows the `//` of a URL.
fn find_url_password(text: &str) -> Option<Range<usize>> {
    let mut authority_end = segment_end(text, 0);
    let authority = &text[..authority_end];
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    if has_invalid_port(host) {
        // The colon does not begin a port, so it begins a password that contains a `/`.
        let mut rest_of_url = text[authority_end..].split(char::is_whitespace);
        if let Some(offset) = rest_of_url.next()?.find('@') {
            authority_end = segment_end(text, authority_end + offset);
        }
    }
    // Search for the last `@`: a password can contain an `@`, a host name cannot.
    let end = text[..authority_end].rfind('@')?;
    let colon_index = text[..end].find(':')?;
    Some(colon_index + 1..end)
}

/// The position of the first `/` or space from `start` on, or the end of the text.
fn segment_end(text: &str, start: usize) -> usize {
    text[start..].find(|c: char| c == '/' || c.is_whitespace()).map_or(text.len(), |offset| start + offset)
}

fn redact_assignments(text: &str) -> String {
    let mut redacted_text = String::new();
    let mut remaining_text = text;
    while let Some(equals_index) = remaining_text.find('=') {
        let (through_separator, after_separator) = remaining_text.split_at(equals_index + 1);
        redacted_text += through_separator;

        let name = through_separator[..equals_index].rsplit(|c: char| !is_name_char(c)).next().unwrap_or_default();
        let quote = after_separator.chars().next().filter(|c| matches!(c, '"' | '\''));
        let value_start = quote.map_or(0, char::len_utf8);
        let value_end = match quote {
            Some(quote) => {
                after_separator[value_start..].find(quote).map_or(after_separator.len(), |end| value_start + end)
            }
            None => after_separator.find(VALUE_TERMINATORS).unwrap_or(after_separator.len()),
        };
        let is_placeholder = after_separator[value_start..].starts_with(SECRET_PLACEHOLDER_PREFIX);
        remaining_text = if value_end > value_start && is_secret(name) && !is_placeholder {
            redacted_text += &format!("{}{REDACTED}", &after_separator[..value_start]);
            &after_separator[value_end..]
        } else {
            after_separator
        };
    }
    redacted_text + remaining_text
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '-'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_fields_are_redacted_and_file_name_fields_are_not() {
        for name in
            ["password", "login_passwd", "replication_passwd", "pass", "DBPASS", "authkey", "api_key", "snmp_community"]
        {
            assert_eq!(redact_field(name, "x1"), REDACTED, "{name}");
        }
        for name in ["passive_ports", "password_file", "passwd_script", "sshkeyfile", "ip", "keys_dir", "monkeys"] {
            assert_eq!(redact_field(name, "x1"), "x1", "{name}");
        }
        assert_eq!(redact_field("password", ""), "", "that there is none may be seen");
    }

    #[test]
    fn a_known_secret_is_redacted_wherever_it_is_repeated() {
        let secrets = SecretRedactor::from_fields([
            ("password", "hunter2"),
            ("passwd", "hunter2-long"),
            ("pass", "ab"),
            ("ip", "one"),
        ]);
        assert_eq!(
            secrets.redact_field("text", "one hunter2-long, hunter2 ab"),
            format!("one {REDACTED}, {REDACTED} ab")
        );
    }

    #[test]
    fn passwords_within_texts_are_redacted_and_nothing_else_is() {
        for (text, expected) in [
            ("https://bob:s3c:r@t@h.example/x?y=1", "https://bob:***@h.example/x?y=1"),
            ("TOKEN=(secret token, file /etc/t)", "TOKEN=(secret token, file /etc/t)"),
            ("https://bob:s3/cret@h.example/x@y", "https://bob:***@h.example/x@y"),
            ("https://bob:/s3//c@t@h.example", "https://bob:***@h.example"),
            ("https://bob@corp:s3/cret@h.example", "https://bob@corp:***@h.example"),
            ("https://h.example:8443/@bob", "https://h.example:8443/@bob"),
            ("https://[2001:db8::1]/@bob", "https://[2001:db8::1]/@bob"),
            ("ssh://h.example:repo/x of bob@corp", "ssh://h.example:repo/x of bob@corp"),
            ("//nas/share", "//nas/share"),
            ("username=bob,password=s3cret,vers=3.0", "username=bob,password=***,vers=3.0"),
            ("-e MYSQL_ROOT_PASSWORD=\"s3 cret\" -e A=b", "-e MYSQL_ROOT_PASSWORD=\"***\" -e A=b"),
            ("password=", "password="),
            ("a==b", "a==b"),
            ("", ""),
        ] {
            let expected = expected.replace("***", REDACTED);
            assert_eq!(redact(text), expected);
            assert_eq!(redact(&redact(text)), expected, "what is covered stays as it is");
        }
    }
}
