//! Checks the form of the URLs that a cluster calls.

use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};

pub(super) fn check_url(doc: &ManifestDoc, path: &[&str], url: &str, report: &mut FindingReport) {
    let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let host = host.and_then(|rest| rest.split(['/', '?']).next()).unwrap_or_default();

    if host.is_empty() || !host.chars().all(is_host_char) || url.contains(|c: char| c.is_whitespace() || c.is_control())
    {
        let message = format!("`{}` is not a valid URL", path.last().unwrap_or(&"url"));
        let help = "begin it with `https://` and the host name".to_owned();
        report.add(Code::BadUrl, doc.file, doc.span(path), message, Some(help));
    }
}

/// Whether a character may appear in the host part of a URL. `@` is allowed, because another check reports
/// passwords in URLs with a better message.
fn is_host_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | ':' | '[' | ']' | '@' | '_')
}
