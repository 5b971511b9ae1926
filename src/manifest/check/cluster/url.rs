//! Checks the form of the URLs that a cluster calls.

use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};

pub(super) fn check_url(doc: &ManifestDoc, path: &[&str], url: &str, report: &mut FindingReport) {
    if !is_valid_url(url) {
        let message = format!("`{}` is not a valid URL", path.last().unwrap_or(&"url"));
        let help = if host_of(url).is_empty() {
            "begin it with `https://` and the host name"
        } else {
            "write a space as `%20`, and a host name in ASCII"
        };
        report.add(Code::BadUrl, doc.file, doc.span(path), message, Some(help.to_owned()));
    }
}

pub(super) fn is_valid_url(url: &str) -> bool {
    let host = host_of(url);
    !host.is_empty() && host.chars().all(is_host_char) && !url.contains(|c: char| c.is_whitespace() || c.is_control())
}

fn host_of(url: &str) -> &str {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    rest.and_then(|rest| rest.split(['/', '?']).next()).unwrap_or_default()
}

/// Whether a character may appear in the host part of a URL. `@` is allowed, because another check reports
/// passwords in URLs with a better message.
fn is_host_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | ':' | '[' | ']' | '@' | '_')
}
