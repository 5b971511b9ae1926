//! Finds parts of a guest's `cloudInit` that cloud-init would ignore, with no more than a line in the guest's log.

use super::GuestDocument;
use crate::SourceFile;
use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};
use crate::yaml::tree::SourceSpan;

/// How the kinds of user data begin, in lowercase. `{` begins a Jinja tag, which may render to any of them.
const KNOWN_BEGINNINGS: [&str; 9] =
    ["#cloud-", "#!", "#include", "#part-handler", "## template", "content-type", "mime-version", "from ", "{"];
const PASSWORD_KEY: &str = "password:";

pub(super) fn check(doc: &ManifestDoc, guest: &GuestDocument<'_>, files: &[&SourceFile], report: &mut FindingReport) {
    // Windows uses cloudbase-init, which has other formats.
    if guest.is_windows() {
        return;
    }
    let Some(path) = &guest.raw.cloud_init else { return };
    let Some((file, text)) = super::read_template(files, doc.span(&["cloudInit"]).file_index_or(doc.file), path) else {
        return;
    };
    let lowercase_text = text.trim_start().to_lowercase();
    if !lowercase_text.is_empty() && !KNOWN_BEGINNINGS.iter().any(|start| lowercase_text.starts_with(start)) {
        let message = "cloud-init ignores a file whose first line does not name its kind";
        let help = "begin it with the line `#cloud-config`, or a script with `#!/bin/sh`".to_owned();
        report.add(Code::IgnoredUserData, file, SourceSpan::in_line(1, 1..2), message, Some(help));
    }
    if guest.raw.login.is_none() || text.lines().any(|line| line.starts_with("users:")) {
        return;
    }
    if let Some(index) = text.lines().position(|line| line.starts_with(PASSWORD_KEY)) {
        let message = "this password is for the image's default user, which `login` replaces";
        let help = "set the password of the user of `login` in `chpasswd.users`".to_owned();
        let span = SourceSpan::in_line(index + 1, 1..PASSWORD_KEY.len());
        report.add(Code::IgnoredUserData, file, span, message, Some(help));
    }
}
