//! Why a push is refused because of its signatures, and the text that the pusher sees.

use super::MAX_COMMITS_PER_PUSH;
use super::verify::SignatureRejection;
use crate::CommitInfo;
use hafen_model::{Origin, Revision, SignatureKind};
use std::fmt;

/// The most paths that the message about a refused push lists.
const MAX_PATHS_SHOWN: usize = 3;

const HELP_FOR_UNSIGNED_COMMIT: &str = "sign it (`git commit --amend -S --no-edit`; several: `git rebase --exec 'git commit \
                             --amend -S --no-edit' origin/main`) and push again";
const HELP_FOR_REJECTED_SIGNATURE: &str =
    "sign it with a key of one of them, or let one of them add yours, and push again";

/// Why a push is refused because of its signatures.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SignatureRefusal {
    #[error(
        "this node has not got the objects of the target yet, so it cannot tell what is changed; push again in a \
         moment, or to another node"
    )]
    TargetCommitMissing,
    #[error("the rules about signatures of the target cannot be read: {0}")]
    UnreadableTargetRules(crate::SourceError),
    #[error("the rules about signatures of this push cannot be read: {0}")]
    UnreadablePushedRules(crate::SourceError),
    #[error(
        "no rule about signatures covers `{file}`, so whoever may push could change who must sign; add it to the \
         `paths` of a rule ({origin})"
    )]
    RuleFileNeedsNoSignature { file: String, origin: Origin },
    #[error(
        "going back changes `{path}`, and who may change it must sign (rule at {origin}): a signature on an old commit \
         does not say who wants to go back there; make a new commit (`git revert`) on top of {}, and sign it",
        target.short()
    )]
    NonFastForwardPush { path: String, origin: Origin, target: Revision },
    #[error("more than {MAX_COMMITS_PER_PUSH} commits at once, and each signature is looked at; push them in parts")]
    TooManyCommits,
    #[error("{0}")]
    Violation(SignatureRuleViolation),
    #[error("{0}; the push changes the rules themselves, so each of its commits needs that: push the rest alone")]
    ViolationWhileRulesChange(SignatureRuleViolation),
    #[error("{0}; a change of the rules must satisfy the new ones too, so that nobody is locked out by mistake")]
    ViolationOfNewRules(SignatureRuleViolation),
}

/// A commit that touches paths of a rule, and lacks the signature that the rule requires.
#[derive(Debug)]
pub(crate) struct SignatureRuleViolation {
    pub commit: CommitInfo,
    pub paths: Vec<String>,
    pub rule_origin: Origin,
    pub required_signature_kind: SignatureKind,
    /// Why the commit's signature is not trusted. None if the commit has no signature.
    pub signature_rejection_reason: Option<SignatureRejection>,
}

impl fmt::Display for SignatureRuleViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CommitInfo { revision, author, subject, .. } = &self.commit;
        write!(f, "commit {} ({author}: {subject}) ", revision.short())?;
        match &self.signature_rejection_reason {
            Some(reason) => write!(f, "is signed, but the signature does not count: {reason}")?,
            None => f.write_str("is not signed")?,
        }
        let shown_paths = &self.paths[..self.paths.len().min(MAX_PATHS_SHOWN)];
        write!(f, "; it touches `{}`", shown_paths.join("`, `"))?;
        if self.paths.len() > MAX_PATHS_SHOWN {
            write!(f, " and {} more", self.paths.len() - MAX_PATHS_SHOWN)?;
        }
        let required_signature_kind = match self.required_signature_kind {
            SignatureKind::Any => "a signature",
            SignatureKind::Ssh => "an SSH signature",
            SignatureKind::Gpg => "an OpenPGP signature",
        };
        let help = if self.signature_rejection_reason.is_some() {
            HELP_FOR_REJECTED_SIGNATURE
        } else {
            HELP_FOR_UNSIGNED_COMMIT
        };
        write!(
            f,
            ", for which the rule at {} wants {required_signature_kind} of one of its signers; {help}",
            self.rule_origin
        )
    }
}
