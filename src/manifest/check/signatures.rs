//! Checks the Cluster's rules for commit signatures: each must be satisfiable, and must not be easy to bypass.
//!
//! It reports invalid path patterns and invalid signers. It also warns if the file that defines the rules can itself be
//! changed without a signature.
//!
//! Signatures themselves are verified when the cluster receives a push. Whether the files that list signers exist is
//! checked by the caller, which gets their paths from [`signers_files`].

use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::{signature_rule_node, signature_rule_span};
use crate::schema::raw::{RawCluster, RawSignatureRule};
use crate::yaml::tree::SourceSpan;
use crate::{Purpose, SourceFile};
use hafen_model::git::signing::{MAX_SIGNATURE_RULES, MAX_SIGNERS, SignedPathMatcher, check_pattern, check_ssh_signer};
use hafen_model::{Diagnostic, SignatureKind};

const GPG_PUBLIC_KEY_HEADER: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";

pub fn check(tree: &DocumentTree, files: &[&SourceFile], report: &mut FindingReport) {
    for (doc, cluster) in tree.clusters() {
        let rules = cluster.signatures.as_deref().unwrap_or_default();
        if rules.len() > MAX_SIGNATURE_RULES {
            let message = format!("{} signature rules; the limit is {MAX_SIGNATURE_RULES}", rules.len());
            let help = "give one rule several `paths`".to_owned();
            report.add(Code::BadSignatureRule, doc.file, doc.key_span(&["signatures"]), message, Some(help));
            continue;
        }
        for (rule_index, rule) in rules.iter().enumerate() {
            check_signed_path_patterns(doc, rule_index, rule, report);
            check_signers(doc, rule_index, rule, report);
        }
        check_signature_rules_are_protected(doc, cluster, files, report);
    }
}

/// A file with the public keys of allowed signers, as a signature rule names it in `signers.files`.
#[derive(Debug, Clone, PartialEq)]
pub struct SignersFile {
    /// The path of the file, relative to the root of the repository.
    pub path: String,
    /// The finding to report if the file does not exist.
    pub finding_if_missing: Diagnostic,
}

/// All files that the Cluster's signature rules name in `signers.files`.
pub fn signers_files(tree: &DocumentTree, files: &[&SourceFile]) -> Vec<SignersFile> {
    let mut signer_files = Vec::new();
    for (doc, cluster) in tree.clusters() {
        for (rule_index, rule) in cluster.signatures.iter().flatten().enumerate().take(MAX_SIGNATURE_RULES) {
            for (index, path) in rule.signers.files.iter().flatten().enumerate().take(MAX_SIGNERS) {
                let span = signature_rule_item_span(doc, rule_index, &["signers", "files"], index);
                let message = format!("the signers file `{path}` does not exist, so a push would be refused");
                let help = format!(
                    "list the signers in `{path}` (relative to the repository root), one per line \
                     (`ada@example.org ssh-ed25519 AAAA…`); then run `git add {path}`"
                );
                let mut report = FindingReport::new(Purpose::Run, files);
                report.add(Code::BadSignatureRule, doc.file, span, message, Some(help));
                let diagnostics = report.finish().0.into_iter();
                signer_files.extend(
                    diagnostics.map(|finding_if_missing| SignersFile { path: path.clone(), finding_if_missing }),
                );
            }
        }
    }
    signer_files
}

/// The span of one item of the list at `path` in a signature rule. Falls back to the span of the whole rule.
fn signature_rule_item_span(doc: &ManifestDoc, rule_index: usize, path: &[&str], item_index: usize) -> SourceSpan {
    let node = signature_rule_node(doc, rule_index)
        .and_then(|node| node.get_path(path))
        .and_then(|list| list.get_path(&[&item_index.to_string()]));
    node.map_or_else(|| signature_rule_span(doc, rule_index), |node| node.span)
}

fn check_signed_path_patterns(
    doc: &ManifestDoc,
    rule_index: usize,
    rule: &RawSignatureRule,
    report: &mut FindingReport,
) {
    if rule.paths.is_empty() {
        let help = "write `paths: [\"**\"]` for all files".to_owned();
        report.add(
            Code::BadSignatureRule,
            doc.file,
            signature_rule_span(doc, rule_index),
            "this signature rule has no `paths`",
            Some(help),
        );
    }
    for (index, pattern) in rule.paths.iter().enumerate() {
        if let Err(error) = check_pattern(pattern) {
            let span = signature_rule_item_span(doc, rule_index, &["paths"], index);
            report.add(Code::BadSignatureRule, doc.file, span, error.to_string(), Some(error.help().to_owned()));
        }
    }
}

fn check_signers(doc: &ManifestDoc, rule_index: usize, rule: &RawSignatureRule, report: &mut FindingReport) {
    let ssh_signers = rule.signers.ssh.as_deref().unwrap_or_default();
    let gpg_keys = rule.signers.gpg.as_deref().unwrap_or_default();
    let files = rule.signers.files.as_deref().unwrap_or_default();
    let rule_span = signature_rule_span(doc, rule_index);
    let accepted_signer_count = match rule.require.unwrap_or_default() {
        SignatureKind::Any => ssh_signers.len() + gpg_keys.len(),
        SignatureKind::Ssh => ssh_signers.len(),
        SignatureKind::Gpg => gpg_keys.len(),
    };
    if accepted_signer_count + files.len() == 0 {
        let help = "list them in `signers: { ssh: […], gpg: […], files: […] }`";
        report_bad_signature_rule(doc, rule_span, "this signature rule has no usable signer", help, report);
    }
    if ssh_signers.len() + gpg_keys.len() + files.len() > MAX_SIGNERS {
        let help = "list them in a file, and add that file to `signers.files`";
        report_bad_signature_rule(
            doc,
            rule_span,
            &format!("more than {MAX_SIGNERS} signers in one rule"),
            help,
            report,
        );
    }
    for (index, line) in ssh_signers.iter().enumerate() {
        let Err(error) = check_ssh_signer(line) else { continue };
        let span = signature_rule_item_span(doc, rule_index, &["signers", "ssh"], index);
        let help =
            "a signer looks like `ada@example.org ssh-ed25519 AAAA…`; `cat ~/.ssh/id_ed25519.pub` prints the key";
        report_bad_signature_rule(doc, span, &format!("this is not a valid SSH signer: {error}"), help, report);
    }
    for (index, key) in gpg_keys.iter().enumerate() {
        let span = signature_rule_item_span(doc, rule_index, &["signers", "gpg"], index);
        if key.contains("PRIVATE KEY BLOCK") {
            let message = "this is a private key; anyone who can read the repository can now sign with it";
            report_bad_signature_rule(
                doc,
                span,
                message,
                "revoke the key, and use the public key of a new one",
                report,
            );
        } else if !key.trim_start().starts_with(GPG_PUBLIC_KEY_HEADER) {
            let help = "export one with `gpg --armor --export ada@example.org`";
            report_bad_signature_rule(doc, span, "this is not an ASCII-armored public key", help, report);
        }
    }
    for (index, file) in files.iter().enumerate() {
        let message = match check_pattern(file) {
            Err(error) => error.to_string(),
            Ok(()) if file.contains(['*', '?']) => format!("`{file}` is not a valid file path"),
            Ok(()) => continue,
        };
        let span = signature_rule_item_span(doc, rule_index, &["signers", "files"], index);
        let help = "write the path relative to the repository root, such as `keys/allowed_signers`";
        report_bad_signature_rule(doc, span, &message, help, report);
    }
}

fn report_bad_signature_rule(
    doc: &ManifestDoc,
    span: SourceSpan,
    message: &str,
    help: &str,
    report: &mut FindingReport,
) {
    report.add(Code::BadSignatureRule, doc.file, span, message, Some(help.to_owned()));
}

/// Warns if no signature rule covers the manifest that defines the rules, or a file that lists their signers. Anyone
/// who may push could then change the rules.
fn check_signature_rules_are_protected(
    doc: &ManifestDoc,
    cluster: &RawCluster,
    files: &[&SourceFile],
    report: &mut FindingReport,
) {
    let rules = cluster.signatures.as_deref().unwrap_or_default();
    if rules.is_empty() {
        return;
    }
    let cluster_doc_path = files.get(doc.file).map(|file| file.path.as_str());
    let signer_paths = rules.iter().flat_map(|rule| rule.signers.files.iter().flatten().map(String::as_str));
    let signed_paths = SignedPathMatcher::new(rules.iter().flat_map(|rule| &rule.paths));
    if let Some(file) =
        cluster_doc_path.into_iter().chain(signer_paths).find(|file| !signed_paths.matches(file.as_bytes()))
    {
        let message =
            format!("no signature rule covers `{file}`, so anyone who can push could change the required signers");
        let help = format!("add `{file}` to the `paths` of a signature rule");
        report.add(Code::UnprotectedSignatureRules, doc.file, doc.key_span(&["signatures"]), message, Some(help));
    }
}
