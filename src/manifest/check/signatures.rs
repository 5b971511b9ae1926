//! Checks the rules about signatures: can they be satisfied, and can nobody bypass them?
//!
//! Input → output: a [`Tree`] → findings about patterns, signers, and rules that do not protect the file in which they
//! are written.
//!
//! Deliberately absent: whether a signature is valid, which the cluster checks when it receives a push, and whether the
//! files with signers exist. Whoever read the manifests can look: [`files`] names them.

use crate::document::{Doc, Tree};
use crate::findings::Code;
use crate::findings::Report;
use crate::resolve::{rule_node, rule_span};
use crate::schema::raw::{RawCluster, RawSignatureRule};
use crate::yaml::tree::Span;
use crate::{Purpose, SourceFile};
use hafen_model::git::signing::{Covered, MAX_RULES, MAX_SIGNERS, pattern_fault, ssh_signer_fault};
use hafen_model::{Diagnostic, SignatureKind};

const GPG_BEGINS: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";

pub fn check(tree: &Tree, files: &[&SourceFile], report: &mut Report) {
    for (doc, cluster) in tree.clusters() {
        let rules = cluster.signatures.as_deref().unwrap_or_default();
        if rules.len() > MAX_RULES {
            let message = format!("{} rules about signatures, {MAX_RULES} are the most", rules.len());
            let help = "give one rule several `paths`".to_owned();
            report.add(Code::BadSignatureRule, doc.file, doc.key_span(&["signatures"]), message, Some(help));
            continue;
        }
        for (place, rule) in rules.iter().enumerate() {
            patterns(doc, place, rule, report);
            signers(doc, place, rule, report);
        }
        covers_itself(doc, cluster, files, report);
    }
}

/// A file of signers that a rule names.
#[derive(Debug, Clone, PartialEq)]
pub struct SignersFile {
    /// From the root of the repository.
    pub path: String,
    /// The finding to report if the file does not exist.
    pub if_missing: Diagnostic,
}

/// All files of signers that the rules name.
pub fn files(tree: &Tree, files: &[&SourceFile]) -> Vec<SignersFile> {
    let mut named = Vec::new();
    for (doc, cluster) in tree.clusters() {
        for (place, rule) in cluster.signatures.iter().flatten().enumerate().take(MAX_RULES) {
            for (number, path) in rule.signers.files.iter().flatten().enumerate().take(MAX_SIGNERS) {
                let span = word_span(doc, place, &["signers", "files"], number);
                let message = format!("the file of signers `{path}` does not exist, so a push would be refused");
                let help = format!(
                    "write the signers into `{path}`, from the root of the repository, one in each line \
                     (`ada@example.org ssh-ed25519 AAAA…`); then `git add {path}`"
                );
                let mut report = Report::new(Purpose::Run, files);
                report.add(Code::BadSignatureRule, doc.file, span, message, Some(help));
                let found = report.finish().0.into_iter();
                named.extend(found.map(|if_missing| SignersFile { path: path.clone(), if_missing }));
            }
        }
    }
    named
}

/// The place of one item of a list in a rule, or of the rule if the list does not exist.
fn word_span(doc: &Doc, rule: usize, path: &[&str], place: usize) -> Span {
    let node = rule_node(doc, rule).and_then(|node| node.at(path)).and_then(|list| list.at(&[&place.to_string()]));
    node.map_or_else(|| rule_span(doc, rule), |node| node.span)
}

fn patterns(doc: &Doc, place: usize, rule: &RawSignatureRule, report: &mut Report) {
    if rule.paths.is_empty() {
        let help = "write `paths: [\"**\"]` for all files".to_owned();
        report.add(Code::BadSignatureRule, doc.file, rule_span(doc, place), "the rule is about no path", Some(help));
    }
    for (number, pattern) in rule.paths.iter().enumerate() {
        if let Some((fault, help)) = pattern_fault(pattern) {
            let span = word_span(doc, place, &["paths"], number);
            report.add(Code::BadSignatureRule, doc.file, span, fault, Some(help.to_owned()));
        }
    }
}

fn signers(doc: &Doc, place: usize, rule: &RawSignatureRule, report: &mut Report) {
    let list = |list: &Option<Vec<String>>| list.clone().unwrap_or_default();
    let (ssh, gpg, files) = (list(&rule.signers.ssh), list(&rule.signers.gpg), list(&rule.signers.files));
    let mut wrong = |span: Span, message: String, help: &str| {
        report.add(Code::BadSignatureRule, doc.file, span, message, Some(help.to_owned()));
    };
    let counted = match rule.require.unwrap_or_default() {
        SignatureKind::Any => ssh.len() + gpg.len(),
        SignatureKind::Ssh => ssh.len(),
        SignatureKind::Gpg => gpg.len(),
    };
    if counted + files.len() == 0 {
        let help = "name them in `signers: { ssh: […], gpg: […], files: […] }`";
        wrong(rule_span(doc, place), "the rule has no signer whose signature would count".into(), help);
    }
    if ssh.len() + gpg.len() + files.len() > MAX_SIGNERS {
        let help = "list them in a file, and name it in `signers.files`";
        wrong(rule_span(doc, place), format!("more than {MAX_SIGNERS} signers in one rule"), help);
    }
    for (number, line) in ssh.iter().enumerate() {
        if let Some(fault) = ssh_signer_fault(line) {
            let help =
                "a signer is like `ada@example.org ssh-ed25519 AAAA…`; `cat ~/.ssh/id_ed25519.pub` prints the key";
            wrong(word_span(doc, place, &["signers", "ssh"], number), format!("this is no SSH signer: {fault}"), help);
        }
    }
    for (number, key) in gpg.iter().enumerate() {
        let span = word_span(doc, place, &["signers", "gpg"], number);
        if key.contains("PRIVATE KEY BLOCK") {
            wrong(
                span,
                "this is a private key: whoever reads the repository can sign with it now".into(),
                "revoke it, and write the public one",
            );
        } else if !key.trim_start().starts_with(GPG_BEGINS) {
            wrong(span, "this is no armored public key".into(), "`gpg --armor --export ada@example.org` prints one");
        }
    }
    for (number, file) in files.iter().enumerate() {
        if let Some((fault, _)) =
            pattern_fault(file).or_else(|| file.contains(['*', '?']).then(|| (format!("`{file}` is no file"), "")))
        {
            let span = word_span(doc, place, &["signers", "files"], number);
            wrong(span, fault, "write the file's path from the root of the repository, like `keys/allowed_signers`");
        }
    }
}

/// Reports rules that do not cover their own file. Without that, everybody who may push could change the rules.
fn covers_itself(doc: &Doc, cluster: &RawCluster, files: &[&SourceFile], report: &mut Report) {
    let rules = cluster.signatures.as_deref().unwrap_or_default();
    let own = files.get(doc.file).map(|file| file.path.as_str());
    let listed = rules.iter().flat_map(|rule| rule.signers.files.iter().flatten().map(String::as_str));
    let covered = Covered::new(rules.iter().flat_map(|rule| &rule.paths));
    let open = |file: &&str| !covered.has(file.as_bytes());
    if let Some(file) = own.into_iter().chain(listed).filter(|_| !rules.is_empty()).find(open) {
        let message = format!("no rule covers `{file}`: whoever may push could change who must sign");
        let help = format!("add `{file}` to the `paths` of one of them");
        report.add(Code::UnprotectedRules, doc.file, doc.key_span(&["signatures"]), message, Some(help));
    }
}
