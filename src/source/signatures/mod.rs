//! Checks whether the commits of a push are signed as the rules require.
//!
//! The check gets the cluster's target and the pushed tip, each with its signature rules. If it refuses the push, it
//! returns the reason as a text for the pusher. `verify` checks a single signature. This module decides which commits
//! are checked, and by which rules.
//!
//! Rules of this module:
//! - The rules of the *target* apply to a push, not those in the push itself. Otherwise everyone who may push could
//!   name new signers.
//! - Every commit between the target and the tip must satisfy every rule that covers a path that the commit touches. A
//!   merge touches the paths that differ from the parent that contains the target. If no parent or several parents
//!   contain the target, it touches the paths that differ from any parent.
//! - If a push changes the rules or their signers, each of its commits counts as touching the files that contain the
//!   rules. It does not matter how the content of these files changed.
//! - A non-fast-forward push (the target is no ancestor of the tip) is refused if it would change a path that a rule
//!   covers. The signatures on the old commits do not show who is now resetting the branch to them.
//! - New rules must cover the files that contain them, and the tip must satisfy the new rules for these files. This
//!   way, a typing error cannot lock everybody out. The first push must satisfy its own rules, as if its tip had
//!   written all files.
//! - A key must be valid at the present time. The date in the commit does not count.
//!
//! Deliberately absent: a push option that skips these checks. An attacker with a stolen account that may push would
//! use it.

pub(crate) mod refusal;
pub(crate) mod verify;

pub use verify::{SignatureStatus, Signer};

use super::error::SourceError;
use super::read::is_regular_file;
use super::repo::{Repo, parse_oid};
use git2::Oid;
use hafen_model::git::signing::SignedPathMatcher;
use hafen_model::{Origin, Revision, SignatureKind, SignatureRule};
use refusal::{SignatureRefusal, SignatureRuleViolation};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use verify::{SignatureVerifier, Verification};

/// The maximum number of commits that are checked in one push. A larger push must be split.
const MAX_COMMITS_PER_PUSH: usize = 1000;
/// The time limit for verifying all signatures of one push. Each takes about 10 ms, and the pusher's git waits for a
/// minute.
const PUSH_VERIFICATION_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum size of a file of signers; enough for thousands of keys.
const MAX_SIGNERS_FILE_BYTES: usize = 1024 * 1024;

const GPG_BEGIN_MARKER: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";
const GPG_END_MARKER: &str = "-----END PGP PUBLIC KEY BLOCK-----";

/// The signature rules of a revision, with the keys of the signers that they name.
#[derive(Debug, Clone, Default)]
pub struct SignaturePolicy {
    rules: Vec<LoadedSignatureRule>,
    /// The files that contain the rules and their signers.
    files: BTreeSet<String>,
}

#[derive(Debug, Clone)]
struct LoadedSignatureRule {
    rule: SignatureRule,
    /// The paths that the rule applies to.
    covered_paths: SignedPathMatcher,
    /// The SSH signers, in the format of an `allowed_signers` file.
    ssh_signers: String,
    /// The OpenPGP keys, ASCII-armored.
    gpg_keys: String,
}

impl SignaturePolicy {
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// A value for finding out whether the signature rules differ between two revisions. It holds each rule's paths,
    /// required kind of signature and keys, but not where the rule is written.
    fn comparison_key(&self) -> Vec<(&[String], SignatureKind, &str, &str)> {
        let mut parts = Vec::new();
        for rule in &self.rules {
            parts.push((
                rule.rule.paths.as_slice(),
                rule.rule.require,
                rule.ssh_signers.as_str(),
                rule.gpg_keys.as_str(),
            ));
        }
        parts
    }

    fn first_rule_file_not_covered(&self) -> Option<&String> {
        self.files.iter().find(|file| !self.rules.iter().any(|rule| rule.covered_paths.matches(file.as_bytes())))
    }

    /// The files that contain the rules and their signers.
    fn file_paths(&self) -> TouchedPaths {
        self.files.iter().map(|file| file.clone().into_bytes()).collect()
    }
}

/// The signature rules of a revision's manifests, and the place where its Cluster document is written.
#[derive(Debug, Clone, Copy)]
pub struct RevisionSignatureRules<'a> {
    pub rules: &'a [SignatureRule],
    pub cluster: Option<&'a Origin>,
}

/// The paths that a commit touches.
type TouchedPaths = BTreeSet<Vec<u8>>;

impl Repo {
    /// Loads the signature rules of a revision, and reads the files of signers that they name from that revision.
    ///
    /// # Errors
    ///
    /// A file of signers is missing, too large or not text.
    pub fn load_signature_policy(
        &self,
        revision: &Revision,
        rules: RevisionSignatureRules<'_>,
    ) -> Result<SignaturePolicy, SourceError> {
        let mut policy = SignaturePolicy::default();
        if rules.rules.is_empty() {
            return Ok(policy);
        }
        policy.files.extend(rules.cluster.map(|origin| origin.file.clone()));
        for rule in rules.rules {
            let mut ssh_signers = rule.signers.ssh.join("\n");
            let mut gpg_keys = rule.signers.gpg.join("\n");
            for file in &rule.signers.files {
                let text = self.read_signers_file(revision, file)?;
                let keys = extract_armored_keys(&text);
                if keys.is_empty() {
                    ssh_signers.push('\n');
                    ssh_signers.push_str(&text);
                } else {
                    gpg_keys.push('\n');
                    gpg_keys.push_str(&keys);
                }
                policy.files.insert(file.clone());
            }
            // If a rule requires one kind of signature, drop its signers of the other kind.
            match rule.require {
                SignatureKind::Any => {}
                SignatureKind::Ssh => gpg_keys.clear(),
                SignatureKind::Gpg => ssh_signers.clear(),
            }
            policy.rules.push(LoadedSignatureRule {
                rule: rule.clone(),
                covered_paths: rule.path_matcher(),
                ssh_signers,
                gpg_keys,
            });
        }
        Ok(policy)
    }

    /// Checks the signatures of a push of `tip` onto `target`. Returns the reason for refusing the push, or None if it
    /// is accepted.
    ///
    /// Before the first push there is no `target`, and `target_rules` is empty.
    ///
    /// # Errors
    ///
    /// Git or a program that verifies signatures failed. The result is then unknown, and the push must not be accepted.
    pub fn check_signatures(
        &self,
        target: Option<&Revision>,
        target_rules: RevisionSignatureRules<'_>,
        tip: &Revision,
        tip_rules: RevisionSignatureRules<'_>,
    ) -> Result<Option<String>, SourceError> {
        let refusal = self.signature_refusal(target, target_rules, tip, tip_rules)?;
        Ok(refusal.map(|refusal| refusal.to_string()))
    }

    /// Like [`Repo::check_signatures`], but returns the refusal as a value instead of a text.
    pub(crate) fn signature_refusal(
        &self,
        target: Option<&Revision>,
        target_rules: RevisionSignatureRules<'_>,
        tip: &Revision,
        tip_rules: RevisionSignatureRules<'_>,
    ) -> Result<Option<SignatureRefusal>, SourceError> {
        let mut target_policy = SignaturePolicy::default();
        if let Some(target) = target {
            if !target_rules.rules.is_empty() && !self.has_commit(target)? {
                return Ok(Some(SignatureRefusal::TargetCommitMissing));
            }
            target_policy = match self.load_signature_policy(target, target_rules) {
                Err(error @ SourceError::InvalidSignersFile { .. }) => {
                    return Ok(Some(SignatureRefusal::UnreadableTargetRules(error)));
                }
                result => result?,
            };
        }
        let tip_policy = match self.load_signature_policy(tip, tip_rules) {
            Err(error @ SourceError::InvalidSignersFile { .. }) => {
                return Ok(Some(SignatureRefusal::UnreadablePushedRules(error)));
            }
            result => result?,
        };
        if target_policy.is_empty() && tip_policy.is_empty() {
            return Ok(None);
        }
        if let Some(file) = tip_policy.first_rule_file_not_covered() {
            let origin = tip_policy.rules[0].rule.origin.clone();
            return Ok(Some(SignatureRefusal::RuleFileNeedsNoSignature { file: file.clone(), origin }));
        }
        let mut checker = SignatureChecker {
            repo: self,
            deadline: Instant::now() + PUSH_VERIFICATION_TIMEOUT,
            verifiers: BTreeMap::new(),
        };
        let have_rules_changed = target_policy.comparison_key() != tip_policy.comparison_key();
        if let Some(target) = target
            && !target_policy.is_empty()
            && let Some(refusal) =
                checker.check_commits_against_target_rules(target, &target_policy, tip, have_rules_changed)?
        {
            return Ok(Some(refusal));
        }
        if !have_rules_changed {
            return Ok(None);
        }
        // The push changes the signature rules. Check the tip against the new rules too, to make sure that the new
        // signers can sign.
        if target.is_none() {
            let violation = checker.first_signature_violation(
                tip,
                &self.all_paths(tip)?,
                &tip_policy,
                SignatureRuleSource::Pushed,
            )?;
            return Ok(violation.map(SignatureRefusal::Violation));
        }
        let violation = checker.first_signature_violation(
            tip,
            &tip_policy.file_paths(),
            &tip_policy,
            SignatureRuleSource::Pushed,
        )?;
        Ok(violation.map(SignatureRefusal::ViolationOfNewRules))
    }

    /// The signature of a commit, checked against the signers of all rules.
    ///
    /// # Errors
    ///
    /// As [`Repo::check_signatures`].
    pub fn commit_signature(
        &self,
        revision: &Revision,
        policy: &SignaturePolicy,
        timeout: Duration,
    ) -> Result<SignatureStatus, SourceError> {
        let deadline = Instant::now() + timeout;
        let mut signature = SignatureStatus::None;
        for (rule_index, rule) in policy.rules.iter().enumerate() {
            let verifier = SignatureVerifier::new(self, rule_index, &rule.ssh_signers, &rule.gpg_keys)?;
            signature = verifier.verify(revision, deadline)?.into();
            if matches!(signature, SignatureStatus::Good(_) | SignatureStatus::None) {
                break;
            }
        }
        Ok(signature)
    }

    fn read_signers_file(&self, revision: &Revision, file: &str) -> Result<String, SourceError> {
        let invalid_file_error =
            |reason: &str| SourceError::InvalidSignersFile { file: file.to_owned(), reason: reason.to_owned() };
        let to_source_error = |error| self.git_error("reading a signers file", error);
        let git = self.open_libgit2()?;
        let tree = self.find_commit(&git, revision)?.tree().map_err(to_source_error)?;
        let entry = tree.get_path(file.as_ref()).map_err(|_| invalid_file_error("it is not in the repository"))?;
        if !is_regular_file(&entry) {
            return Err(invalid_file_error("it is not a regular file"));
        }
        let (size, _) = git.odb().and_then(|odb| odb.read_header(entry.id())).map_err(to_source_error)?;
        if size > MAX_SIGNERS_FILE_BYTES {
            return Err(invalid_file_error("it is larger than 1 MiB"));
        }
        let blob = git.find_blob(entry.id()).map_err(to_source_error)?;
        String::from_utf8(blob.content().to_vec()).map_err(|_| invalid_file_error("it is not text"))
    }

    fn all_paths(&self, tip: &Revision) -> Result<TouchedPaths, SourceError> {
        let git = self.open_libgit2()?;
        let commit = self.find_commit(&git, tip)?;
        self.changed_paths(&git, None, &commit)
    }

    /// The paths that differ between two commits. `None` stands for the empty tree.
    fn changed_paths(
        &self,
        git: &git2::Repository,
        old_commit: Option<&git2::Commit<'_>>,
        new_commit: &git2::Commit<'_>,
    ) -> Result<TouchedPaths, SourceError> {
        let to_source_error = |error| self.git_error("comparing two revisions", error);
        let old_tree = old_commit.map(git2::Commit::tree).transpose().map_err(to_source_error)?;
        let new_tree = new_commit.tree().map_err(to_source_error)?;
        let diff = git.diff_tree_to_tree(old_tree.as_ref(), Some(&new_tree), None).map_err(to_source_error)?;
        let mut paths = TouchedPaths::new();
        for delta in diff.deltas() {
            for file in [delta.old_file(), delta.new_file()] {
                paths.extend(file.path_bytes().map(<[u8]>::to_vec));
            }
        }
        Ok(paths)
    }
}

/// The armored OpenPGP keys in a text; empty if there are none.
fn extract_armored_keys(text: &str) -> String {
    let blocks = text
        .split(GPG_BEGIN_MARKER)
        .skip(1)
        .filter_map(|after_begin_marker| after_begin_marker.split_once(GPG_END_MARKER));
    blocks.map(|(body, _)| format!("{GPG_BEGIN_MARKER}{body}{GPG_END_MARKER}\n")).collect()
}

/// Whether a signature rule comes from the cluster's current target or from the pushed commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SignatureRuleSource {
    Target,
    Pushed,
}

struct SignatureChecker<'a> {
    repo: &'a Repo,
    deadline: Instant,
    verifiers: BTreeMap<(SignatureRuleSource, usize), SignatureVerifier>,
}

impl SignatureChecker<'_> {
    /// Checks every commit that a push adds against the rules of the target.
    fn check_commits_against_target_rules(
        &mut self,
        target: &Revision,
        policy: &SignaturePolicy,
        tip: &Revision,
        have_rules_changed: bool,
    ) -> Result<Option<SignatureRefusal>, SourceError> {
        let repo = self.repo;
        let git = repo.open_libgit2()?;
        let changed_rule_files = if have_rules_changed { policy.file_paths() } else { TouchedPaths::new() };
        if !repo.is_ancestor(target, tip)? {
            let target_commit = repo.find_commit(&git, target)?;
            let tip_commit = repo.find_commit(&git, tip)?;
            let mut changed_paths = repo.changed_paths(&git, Some(&target_commit), &tip_commit)?;
            changed_paths.extend(changed_rule_files.iter().cloned());
            for rule in &policy.rules {
                if let Some(path) = changed_paths.iter().find(|path| rule.covered_paths.protects(path)) {
                    return Ok(Some(SignatureRefusal::NonFastForwardPush {
                        path: String::from_utf8_lossy(path).into_owned(),
                        origin: rule.rule.origin.clone(),
                        target: target.clone(),
                    }));
                }
            }
        }
        let Some(commits) = self.commits_between(&git, target, tip)? else {
            return Ok(Some(SignatureRefusal::TooManyCommits));
        };
        for commit in commits {
            let mut touched_paths = self.touched_paths(&git, &commit, target)?;
            touched_paths.extend(changed_rule_files.iter().cloned());
            let revision = Revision::new(commit.id().to_string());
            let Some(violation) =
                self.first_signature_violation(&revision, &touched_paths, policy, SignatureRuleSource::Target)?
            else {
                continue;
            };
            if have_rules_changed {
                return Ok(Some(SignatureRefusal::ViolationWhileRulesChange(violation)));
            }
            return Ok(Some(SignatureRefusal::Violation(violation)));
        }
        Ok(None)
    }

    /// The commits that the push adds to the target, the oldest first. Returns None if there are more than
    /// [`MAX_COMMITS_PER_PUSH`].
    fn commits_between<'g>(
        &self,
        git: &'g git2::Repository,
        target: &Revision,
        tip: &Revision,
    ) -> Result<Option<Vec<git2::Commit<'g>>>, SourceError> {
        let to_source_error = |error| self.repo.git_error("reading the history", error);
        let mut revwalk = git.revwalk().map_err(to_source_error)?;
        revwalk.set_sorting(git2::Sort::TOPOLOGICAL | git2::Sort::REVERSE).map_err(to_source_error)?;
        revwalk.push(parse_oid(tip)?).map_err(to_source_error)?;
        revwalk.hide(parse_oid(target)?).map_err(to_source_error)?;
        let ids: Vec<Oid> =
            revwalk.take(MAX_COMMITS_PER_PUSH + 1).collect::<Result<_, _>>().map_err(to_source_error)?;
        if ids.len() > MAX_COMMITS_PER_PUSH {
            return Ok(None);
        }
        ids.into_iter().map(|id| git.find_commit(id).map_err(to_source_error)).collect::<Result<_, _>>().map(Some)
    }

    /// The paths that a commit changes. If exactly one parent of a merge contains `target`, the merge is compared with
    /// that parent. Otherwise it is compared with all parents.
    fn touched_paths(
        &self,
        git: &git2::Repository,
        commit: &git2::Commit<'_>,
        target: &Revision,
    ) -> Result<TouchedPaths, SourceError> {
        let to_source_error = |error| self.repo.git_error("reading the history", error);
        let target = parse_oid(target)?;
        let parents: Vec<_> = commit.parents().collect();
        if parents.len() <= 1 {
            return self.repo.changed_paths(git, parents.first(), commit);
        }
        let mut parents_with_target = Vec::new();
        for parent in &parents {
            if parent.id() == target || git.graph_descendant_of(parent.id(), target).map_err(to_source_error)? {
                parents_with_target.push(parent);
            }
        }
        let compared_parents = match parents_with_target.as_slice() {
            [only] => vec![*only],
            _ => parents.iter().collect(),
        };
        let mut touched_paths = TouchedPaths::new();
        for parent in compared_parents {
            touched_paths.extend(self.repo.changed_paths(git, Some(parent), commit)?);
        }
        Ok(touched_paths)
    }

    /// Checks the signature of a commit against each rule that covers a path in `touched`. Returns the first violation.
    fn first_signature_violation(
        &mut self,
        revision: &Revision,
        touched_paths: &TouchedPaths,
        policy: &SignaturePolicy,
        rule_source: SignatureRuleSource,
    ) -> Result<Option<SignatureRuleViolation>, SourceError> {
        for (rule_index, rule) in policy.rules.iter().enumerate() {
            let paths: Vec<String> = touched_paths
                .iter()
                .filter(|path| rule.covered_paths.protects(path))
                .map(|path| String::from_utf8_lossy(path).replace(char::is_control, "\u{FFFD}"))
                .collect();
            if paths.is_empty() {
                continue;
            }
            let verifier = match self.verifiers.entry((rule_source, rule_index)) {
                std::collections::btree_map::Entry::Occupied(occupied) => occupied.into_mut(),
                std::collections::btree_map::Entry::Vacant(vacant) => {
                    vacant.insert(SignatureVerifier::new(self.repo, rule_index, &rule.ssh_signers, &rule.gpg_keys)?)
                }
            };
            let signature_rejection_reason = match verifier.verify(revision, self.deadline)? {
                Verification::Good(_) => continue,
                Verification::Unsigned => None,
                Verification::Untrusted(reason) => Some(reason),
            };
            return Ok(Some(SignatureRuleViolation {
                commit: self.repo.commit_info(revision)?,
                paths,
                rule_origin: rule.rule.origin.clone(),
                required_signature_kind: rule.rule.require,
                signature_rejection_reason,
            }));
        }
        Ok(None)
    }
}
