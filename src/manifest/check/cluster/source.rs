//! Checks the `source` of the Cluster: can the cluster fetch from it, protect its webhook, and report to its forge?
//!
//! It reports invalid URLs and project names, tokens that would be sent unencrypted, and settings that have no effect.
//!
//! Deliberately absent: whether the forge exists and accepts the token. This module does not use the network.

use super::url::check_url;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::schema::source::{RawReport, RawSource};
use hafen_model::Provider;

/// The maximum length of the context (the name) of a commit status. Longer names do not work on all forges.
const MAX_STATUS_CONTEXT_LEN: usize = 200;

pub fn check(tree: &DocumentTree, report: &mut FindingReport) {
    for (doc, cluster) in tree.clusters() {
        if let Some(source) = &cluster.source {
            check_webhook(doc, source, report);
            if let Some(raw) = &source.report {
                check_forge_report_settings(doc, raw, report);
            }
        }
    }
}

fn check_webhook(doc: &ManifestDoc, source: &RawSource, report: &mut FindingReport) {
    if source.webhook.is_some() && source.url.is_none() {
        let message = "`webhook` needs a `url` to fetch from";
        let help = "add the `url` of the repository, or remove `webhook`".to_owned();
        report.add(Code::NoEffect, doc.file, doc.key_span(&["source", "webhook"]), message, Some(help));
    }
}

fn check_forge_report_settings(doc: &ManifestDoc, raw: &RawReport, report: &mut FindingReport) {
    match &raw.url {
        Some(url) => {
            check_url(doc, &["source", "report", "url"], url, report);
            if url.starts_with("http://") {
                let message = "the token would be sent unencrypted";
                let help = "write `https://`; if you use your own CA, set `ca` to its certificate file".to_owned();
                report.add(
                    Code::TokenOverPlainHttp,
                    doc.file,
                    doc.span(&["source", "report", "url"]),
                    message,
                    Some(help),
                );
            }
        }
        None if raw.provider.default_url().is_none() => {
            let message = format!("`url` is missing in `report`: {} has no default address", raw.provider);
            let help = "write the server's web address: `url: https://git.example.com`".to_owned();
            report.add(Code::MissingField, doc.file, doc.key_span(&["source", "report"]), message, Some(help));
        }
        None => {}
    }
    if let Some(url) = &raw.target_url {
        check_url(doc, &["source", "report", "targetUrl"], url, report);
    }
    if !raw.provider.is_valid_project(&raw.project) {
        let message = format!("`{}` is not a valid project name on {}", raw.project, raw.provider);
        let expected_form = match raw.provider {
            Provider::GitHub | Provider::Gitea => "`OWNER/REPOSITORY`",
            Provider::GitLab => "`GROUP/PROJECT`, or the project's number in quotes",
        };
        let help = Some(format!("write {expected_form}"));
        report.add(Code::BadProject, doc.file, doc.span(&["source", "report", "project"]), message, help);
    }

    if raw.context.as_deref().is_some_and(|context| !is_valid_status_context(context)) {
        let message = format!("the status name must be one line of 1 to {MAX_STATUS_CONTEXT_LEN} characters");
        report.add(Code::OutOfRange, doc.file, doc.span(&["source", "report", "context"]), message, None);
    }
}

fn is_valid_status_context(text: &str) -> bool {
    !text.is_empty() && !text.contains(char::is_control) && text.len() <= MAX_STATUS_CONTEXT_LEN
}
