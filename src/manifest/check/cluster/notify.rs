//! Checks `notify` and `deadMansSwitch` of the Cluster. Only `hafen notify test` shows whether a receiver works.

use super::url::{check_url, is_valid_url};
use super::webhook_request::check_request;
use crate::check::nodes::check_duration_not_zero;
use crate::check::plaintext_secrets::is_chat_webhook;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::notify::{dead_mans_switch, named_receiver};
use crate::schema::notify::{RawDeadMansSwitch, RawReceiver};
use hafen_model::notify::Receiver;
use hafen_model::text::url::has_url_password;
use std::collections::BTreeSet;

pub fn check(tree: &DocumentTree, report: &mut FindingReport) {
    for (doc, cluster) in tree.clusters() {
        let mut names = BTreeSet::new();
        for (position, raw) in cluster.notify.iter().flatten().enumerate() {
            let position = position.to_string();
            let span = doc.span(&["notify", &position]);
            let Some((name, receiver)) = named_receiver(raw) else {
                let code = missing_or_contradicting(raw.url.is_some() || raw.url_file.is_some());
                let help = "write one entry for each, such as `- command: [sendmail, ops@example.org]`".to_owned();
                let message = "a receiver needs exactly one of `url`, `urlFile` and `command`";
                report.add(code, doc.file, span, message, Some(help));
                continue;
            };
            if let Some(name) = names.replace(name) {
                let message = format!("two receivers are called `{name}`");
                report.add(Code::DuplicateName, doc.file, span, message, Some("give this one its own `name`".into()));
            }
            check_receiver(doc, &position, raw, report);
            if let Receiver::Webhook(webhook) = receiver {
                check_request(doc, &position, &webhook.request, report);
            }
        }
        if let Some(raw) = &cluster.dead_mans_switch {
            check_dead_mans_switch(doc, raw, report);
        }
    }
}

fn check_receiver(doc: &ManifestDoc, position: &str, raw: &RawReceiver, report: &mut FindingReport) {
    check_webhook_url(doc, &["notify", position, "url"], raw.url.as_deref(), report);
    let is_command = raw.command.is_some();
    for (field, is_unused, owner) in [
        ("ca", raw.ca.is_some() && is_command, "a URL"),
        ("provider", raw.provider.is_some() && is_command, "a URL"),
        ("body", raw.body.is_some() && is_command, "a URL"),
        ("headers", raw.headers.is_some() && is_command, "a URL"),
        ("tokenFile", raw.token_file.is_some() && is_command, "a URL"),
        ("env", raw.env.is_some() && !is_command, "`command`"),
        ("format", raw.format.is_some() && !is_command, "`command`"),
    ] {
        if is_unused {
            let (span, message) = (doc.key_span(&["notify", position, field]), format!("`{field}` needs {owner}"));
            report.add(Code::NoEffect, doc.file, span, message, Some("remove it".to_owned()));
        }
    }
}

fn check_dead_mans_switch(doc: &ManifestDoc, raw: &RawDeadMansSwitch, report: &mut FindingReport) {
    check_duration_not_zero(doc, &["deadMansSwitch", "interval"], raw.interval, report);
    check_webhook_url(doc, &["deadMansSwitch", "url"], raw.url.as_deref(), report);
    if dead_mans_switch(raw).is_none() {
        let message = "`deadMansSwitch` needs exactly one of `url` and `urlFile`";
        let help = "write, for example, `deadMansSwitch: { urlFile: /etc/hafen/secrets/switch }`".to_owned();
        let code = missing_or_contradicting(raw.url.is_some());
        report.add(code, doc.file, doc.key_span(&["deadMansSwitch"]), message, Some(help));
    }
}

fn check_webhook_url(doc: &ManifestDoc, path: &[&str], url: Option<&str>, report: &mut FindingReport) {
    let Some(url) = url else { return };
    if url.contains("{{") {
        let code = if is_valid_url(url) { Code::UnusableValue } else { Code::BadUrl };
        let help = "put the whole URL in a file on every node, and name that file in `urlFile`".to_owned();
        return report.add(code, doc.file, doc.span(path), "`url` is not a template", Some(help));
    }
    check_url(doc, path, url, report);
    let message = if has_url_password(url) {
        "`url` contains a password; do not store passwords in manifests"
    } else if is_chat_webhook(url) {
        "the URL of this webhook is a secret; do not store secrets in manifests as plain text"
    } else {
        return;
    };
    let help = "put the URL in a file on every node, and name that file in `urlFile`".to_owned();
    report.add(Code::SecretInParams, doc.file, doc.span(path), message, Some(help));
}

fn missing_or_contradicting(has_any_field: bool) -> Code {
    if has_any_field { Code::ContradictingFields } else { Code::MissingField }
}
