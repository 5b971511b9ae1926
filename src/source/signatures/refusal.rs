//! Why a push is refused because of its signatures, and the text that the pusher sees.

use super::MAX_COMMITS_PER_PUSH;
use super::verify::SignatureRejection;
use crate::CommitInfo;
use hafen_model::{Origin, Revision, SignatureKind};
use std::fmt;

/// The most paths that the message about a refused push lists.
const MAX_PATHS_SHOWN: usize = 3;

const HELP_FOR_UNSIGNED_COMMIT: &str = "sign it (`git commit --amend -S --no-edit`; for several commits: \
    `git rebase --exec 'git commit --amend -S --no-edit' origin/main`) and push again";
const HELP_FOR_REJECTED_SIGNATURE: &str =
    "sign the commit with a listed key, or ask a signer to add your key, and push again";

/// Why a push is refused because of its signatures.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SignatureRefusal {
    #[error(
        "this node has not fetched the deployed revision yet, so it cannot check what the push changes; \
         push again in a moment, or to another node"
    )]
    TargetCommitMissing,
    #[error("cannot read the signature rules of the deployed revision: {0}")]
    UnreadableTargetRules(crate::SourceError),
    #[error("cannot read the signature rules of the pushed commit: {0}")]
    UnreadablePushedRules(crate::SourceError),
    #[error(
        "no signature rule covers `{file}`, so anyone who can push could change the signers; add the file to the \
         `paths` of a rule ({origin})"
    )]
    RuleFileNeedsNoSignature { file: String, origin: Origin },
    #[error(
        "this push is not a fast-forward and changes `{path}`, which requires a signature (rule at {origin}); \
         the signature of an old commit does not authorize going back to it, \
         so create a new commit (`git revert`) on top of {}, and sign it",
        target.short()
    )]
    NonFastForwardPush { path: String, origin: Origin, target: Revision },
    #[error(
        "cannot check the signatures of more than {MAX_COMMITS_PER_PUSH} commits in one push; \
         push fewer commits at a time"
    )]
    TooManyCommits,
    #[error("{0}")]
    Violation(SignatureRuleViolation),
    #[error(
        "{0}; this push changes the signature rules, so all its commits must be signed: \
         push the other commits separately"
    )]
    ViolationWhileRulesChange(SignatureRuleViolation),
    #[error("{0}; a change to the signature rules must also satisfy the new rules, to prevent a lockout")]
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
            Some(reason) => write!(f, "is signed, but the signature is not accepted: {reason}")?,
            None => f.write_str("is not signed")?,
        }
        let shown_paths = &self.paths[..self.paths.len().min(MAX_PATHS_SHOWN)];
        write!(f, "; it changes `{}`", shown_paths.join("`, `"))?;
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
            ", for which the rule at {} requires {required_signature_kind} from one of its signers; {help}",
            self.rule_origin
        )
    }
}
