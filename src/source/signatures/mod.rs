//! Checks whether the commits of a push are signed as the rules require.
//!
//! Input → output: the target and its rules, the pushed tip and its rules → nothing, or the reason for a refusal as a
//! text for the pusher. `verify` checks a single signature. This module decides which commits are checked, and by which
//! rules.
//!
//! Rules of this module:
//! - The rules of the *target* apply to a push, not those in the push itself. Otherwise everyone who may push could
//!   name new signers.
//! - Every commit between the target and the tip must satisfy every rule that covers a path that the commit touches. A
//!   merge touches the paths that differ from the parent that contains the target. If no parent or several parents
//!   contain the target, it touches the paths that differ from any parent.
//! - If a push changes the rules or their signers, each of its commits counts as touching the files that contain the
//!   rules. It does not matter how the content of these files changed.
//! - A push that goes back (the target is no ancestor of the tip) is refused if it would change a path that a rule
//!   covers. The signatures on the old commits do not show who wants to go back.
//! - New rules must cover the files that contain them, and the tip must satisfy the new rules for these files. This
//!   way, a typing error cannot lock everybody out. The first push must satisfy its own rules, as if its tip had
//!   written all files.
//! - A key must be valid at the present time. The date in the commit does not count.
//!
//! Deliberately absent: a push option that skips these checks. An attacker with a stolen account that may push would
//! use it.

mod verify;

pub use verify::{Signature, Signer};

use super::error::SourceError;
use super::repo::{Repo, oid};
use git2::Oid;
use hafen_model::git::signing::Covered;
use hafen_model::{Origin, Revision, SignatureKind, SignatureRule};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use verify::Verifier;

/// The maximum number of commits that are checked in one push. A larger push must be split.
const MAX_COMMITS: usize = 1000;
/// The time limit for all signatures of one push; each takes about 10 ms. The git of the pusher waits for a minute.
const JUDGE_TIME: Duration = Duration::from_secs(20);
/// The maximum size of a file of signers; enough for thousands of keys.
const MAX_SIGNERS_BYTES: usize = 1024 * 1024;
/// How many paths a refusal names.
const PATHS_TOLD: usize = 3;

const GPG_BEGINS: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";
const GPG_ENDS: &str = "-----END PGP PUBLIC KEY BLOCK-----";

/// The rules of a revision, with the content of its files of signers.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    rules: Vec<Rule>,
    /// The files that contain the rules and their signers.
    files: BTreeSet<String>,
}

#[derive(Debug, Clone)]
struct Rule {
    rule: SignatureRule,
    /// The paths that the rule applies to.
    covered: Covered,
    /// The SSH signers, in the format of an `allowed_signers` file.
    ssh: String,
    /// The OpenPGP keys, ASCII-armored.
    gpg: String,
}

impl Policy {
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// The parts of the rules that decide about signatures. If they differ between two revisions, the rules have
    /// changed; the location of the rules does not matter.
    fn meaning(&self) -> Vec<(&[String], SignatureKind, &str, &str)> {
        let mut all = Vec::new();
        for rule in &self.rules {
            all.push((rule.rule.paths.as_slice(), rule.rule.require, rule.ssh.as_str(), rule.gpg.as_str()));
        }
        all
    }

    fn uncovered(&self) -> Option<&String> {
        let covered = |file: &&String| self.rules.iter().any(|rule| rule.covered.has(file.as_bytes()));
        self.files.iter().find(|file| !covered(file))
    }
}

/// The rules of a spec, and the location of its Cluster document.
#[derive(Debug, Clone, Copy)]
pub struct PushedRules<'a> {
    pub rules: &'a [SignatureRule],
    pub cluster: Option<&'a Origin>,
}

/// The paths that a commit touches.
type Paths = BTreeSet<Vec<u8>>;

impl Repo {
    /// The rules of a revision, with the content of the files of signers in that revision.
    ///
    /// # Errors
    ///
    /// A file of signers is missing, too large or not text.
    pub fn policy(&self, revision: &Revision, rules: PushedRules<'_>) -> Result<Policy, SourceError> {
        let mut policy = Policy::default();
        if rules.rules.is_empty() {
            return Ok(policy);
        }
        policy.files.extend(rules.cluster.map(|origin| origin.file.clone()));
        for rule in rules.rules {
            let mut ssh = rule.signers.ssh.join("\n");
            let mut gpg = rule.signers.gpg.join("\n");
            for file in &rule.signers.files {
                let text = self.signers_file(revision, file)?;
                let keys = armored(&text);
                let to = if keys.is_empty() { &mut ssh } else { &mut gpg };
                to.push('\n');
                to.push_str(if keys.is_empty() { &text } else { &keys });
                policy.files.insert(file.clone());
            }
            // If a rule requires one kind of signature, drop its signers of the other kind.
            match rule.require {
                SignatureKind::Any => {}
                SignatureKind::Ssh => gpg.clear(),
                SignatureKind::Gpg => ssh.clear(),
            }
            policy.rules.push(Rule { rule: rule.clone(), covered: rule.covered(), ssh, gpg });
        }
        Ok(policy)
    }

    /// Why a push of `tip` onto `target` is refused because of its signatures. None: it is not refused.
    ///
    /// `now` are the rules of the target (none before the first push), `next` are the rules in `tip`.
    ///
    /// # Errors
    ///
    /// Git or a program that verifies signatures failed. The result is then unknown, and the push must not be accepted.
    pub fn judge_signatures(
        &self,
        target: Option<&Revision>,
        now: PushedRules<'_>,
        tip: &Revision,
        next: PushedRules<'_>,
    ) -> Result<Option<String>, SourceError> {
        let unreadable = |of: &str, error: SourceError| match error {
            SourceError::BadSigners { .. } => {
                Ok(Some(format!("the rules about signatures of {of} cannot be read: {error}")))
            }
            error => Err(error),
        };
        let now = match target {
            Some(target) if !now.rules.is_empty() && !self.has(target)? => {
                return Ok(Some(
                    "this node has not got the objects of the target yet, so it cannot tell what is changed; \
                                push again in a moment, or to another node"
                        .into(),
                ));
            }
            Some(target) => match self.policy(target, now) {
                Ok(policy) => policy,
                Err(error) => return unreadable("the target", error),
            },
            None => Policy::default(),
        };
        let next = match self.policy(tip, next) {
            Ok(policy) => policy,
            Err(error) => return unreadable("this push", error),
        };
        if now.is_empty() && next.is_empty() {
            return Ok(None);
        }
        if let Some(file) = next.uncovered() {
            let at = &next.rules[0].rule.origin;
            return Ok(Some(format!(
                "no rule about signatures covers `{file}`, so whoever may push could change who must sign; add it to the \
                 `paths` of a rule ({at})"
            )));
        }
        let mut judge = Judge { repo: self, until: Instant::now() + JUDGE_TIME, verifiers: BTreeMap::new() };
        let changes = now.meaning() != next.meaning();
        if let Some(target) = target.filter(|_| !now.is_empty())
            && let Some(refusal) = judge.by_the_target(target, &now, tip, changes)?
        {
            return Ok(Some(refusal));
        }
        if !changes {
            return Ok(None);
        }
        // Apply the new rules too, to make sure that the new signers can sign.
        let own: Paths = match target {
            Some(_) => next.files.iter().map(|file| file.clone().into_bytes()).collect(),
            None => self.all_paths(tip)?,
        };
        let refusal = judge.commit(tip, &own, &next, Which::Next)?;
        Ok(refusal.map(|why| match target {
            Some(_) => format!(
                "{why}; a change of the rules must satisfy the new ones too, so that nobody is locked out by mistake"
            ),
            None => why,
        }))
    }

    /// The signature of a commit, checked against the signers of all rules. `patience`: the time limit.
    ///
    /// # Errors
    ///
    /// As [`Repo::judge_signatures`].
    pub fn signature(
        &self,
        revision: &Revision,
        policy: &Policy,
        patience: Duration,
    ) -> Result<Signature, SourceError> {
        let until = Instant::now() + patience;
        let mut found = Signature::None;
        for (place, rule) in policy.rules.iter().enumerate() {
            let verifier = Verifier::new(self, place, &rule.ssh, &rule.gpg)?;
            found = verifier.verify(revision, until)?;
            if matches!(found, Signature::Good(_) | Signature::None) {
                break;
            }
        }
        Ok(found)
    }

    fn signers_file(&self, revision: &Revision, file: &str) -> Result<String, SourceError> {
        let bad = |why: &str| SourceError::BadSigners { file: file.to_owned(), why: why.to_owned() };
        let failed = |error| self.git_error("reading a file of signers", error);
        let git = self.git()?;
        let tree = self.commit(&git, revision)?.tree().map_err(failed)?;
        let entry = tree.get_path(file.as_ref()).map_err(|_| bad("it is not in the repository"))?;
        let is_file = entry.kind() == Some(git2::ObjectType::Blob) && entry.filemode() != 0o120_000;
        if !is_file {
            return Err(bad("it is no file"));
        }
        let (size, _) = git.odb().and_then(|odb| odb.read_header(entry.id())).map_err(failed)?;
        if size > MAX_SIGNERS_BYTES {
            return Err(bad("it is larger than 1 MiB"));
        }
        let blob = git.find_blob(entry.id()).map_err(failed)?;
        String::from_utf8(blob.content().to_vec()).map_err(|_| bad("it is not text"))
    }

    fn all_paths(&self, tip: &Revision) -> Result<Paths, SourceError> {
        let git = self.git()?;
        let commit = self.commit(&git, tip)?;
        self.differing(&git, None, &commit)
    }

    fn differing(
        &self,
        git: &git2::Repository,
        old: Option<&git2::Commit<'_>>,
        new: &git2::Commit<'_>,
    ) -> Result<Paths, SourceError> {
        let failed = |error| self.git_error("comparing two revisions", error);
        let old = old.map(git2::Commit::tree).transpose().map_err(failed)?;
        let new = new.tree().map_err(failed)?;
        let diff = git.diff_tree_to_tree(old.as_ref(), Some(&new), None).map_err(failed)?;
        let both = |delta: git2::DiffDelta<'_>| {
            [delta.old_file().path_bytes().map(<[u8]>::to_vec), delta.new_file().path_bytes().map(<[u8]>::to_vec)]
        };
        Ok(diff.deltas().flat_map(both).flatten().collect())
    }
}

/// The armored OpenPGP keys in a text; empty if there are none.
fn armored(text: &str) -> String {
    let blocks = text.split(GPG_BEGINS).skip(1).filter_map(|rest| rest.split_once(GPG_ENDS));
    blocks.map(|(body, _)| format!("{GPG_BEGINS}{body}{GPG_ENDS}\n")).collect()
}

/// Whether a rule comes from the target or from the push.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Which {
    Target,
    Next,
}

struct Judge<'a> {
    repo: &'a Repo,
    until: Instant,
    verifiers: BTreeMap<(Which, usize), Verifier>,
}

impl Judge<'_> {
    fn by_the_target(
        &mut self,
        target: &Revision,
        policy: &Policy,
        tip: &Revision,
        changes: bool,
    ) -> Result<Option<String>, SourceError> {
        let repo = self.repo;
        let git = repo.git()?;
        let of_rules = || policy.files.iter().map(|file| file.clone().into_bytes());
        if !repo.is_ancestor(target, tip)? {
            let (old, new) = (repo.commit(&git, target)?, repo.commit(&git, tip)?);
            let mut differing = repo.differing(&git, Some(&old), &new)?;
            differing.extend(of_rules().filter(|_| changes));
            let ruled = policy.rules.iter().find_map(|rule| {
                let path = differing.iter().find(|path| rule.covered.has(path))?;
                Some((String::from_utf8_lossy(path).into_owned(), &rule.rule.origin))
            });
            if let Some((path, at)) = ruled {
                return Ok(Some(format!(
                    "going back changes `{path}`, and who may change it must sign (rule at {at}): a signature on an old commit \
                     does not say who wants to go back there; make a new commit (`git revert`) on top of {}, and sign it",
                    target.short()
                )));
            }
        }
        let commits = self.between(&git, target, tip)?;
        let Some(commits) = commits else {
            return Ok(Some(format!(
                "more than {MAX_COMMITS} commits at once, and each signature is looked at; push them in parts"
            )));
        };
        for commit in commits {
            let mut touched = self.touched(&git, &commit, target)?;
            touched.extend(of_rules().filter(|_| changes));
            let revision = Revision::new(commit.id().to_string());
            if let Some(mut refusal) = self.commit(&revision, &touched, policy, Which::Target)? {
                if changes {
                    refusal += "; the push changes the rules themselves, so each of its commits needs that: push the rest alone";
                }
                return Ok(Some(refusal));
            }
        }
        Ok(None)
    }

    /// The commits that the push adds to the target, the oldest first. None: more than [`MAX_COMMITS`].
    fn between<'g>(
        &self,
        git: &'g git2::Repository,
        target: &Revision,
        tip: &Revision,
    ) -> Result<Option<Vec<git2::Commit<'g>>>, SourceError> {
        let failed = |error| self.repo.git_error("reading the history", error);
        let mut walk = git.revwalk().map_err(failed)?;
        walk.set_sorting(git2::Sort::TOPOLOGICAL | git2::Sort::REVERSE).map_err(failed)?;
        walk.push(oid(tip)?).map_err(failed)?;
        walk.hide(oid(target)?).map_err(failed)?;
        let ids: Vec<Oid> = walk.take(MAX_COMMITS + 1).collect::<Result<_, _>>().map_err(failed)?;
        if ids.len() > MAX_COMMITS {
            return Ok(None);
        }
        ids.into_iter().map(|id| git.find_commit(id).map_err(failed)).collect::<Result<_, _>>().map(Some)
    }

    fn touched(
        &self,
        git: &git2::Repository,
        commit: &git2::Commit<'_>,
        target: &Revision,
    ) -> Result<Paths, SourceError> {
        let failed = |error| self.repo.git_error("reading the history", error);
        let target = oid(target)?;
        let parents: Vec<_> = commit.parents().collect();
        if parents.is_empty() {
            return self.repo.differing(git, None, commit);
        }
        let mut containing = Vec::new();
        for parent in parents.iter().filter(|_| parents.len() > 1) {
            let contains = parent.id() == target || git.graph_descendant_of(parent.id(), target).map_err(failed)?;
            containing.extend(contains.then_some(parent));
        }
        let against = match containing.as_slice() {
            [only] => vec![*only],
            _ => parents.iter().collect(),
        };
        let mut touched = Paths::new();
        for parent in against {
            touched.extend(self.repo.differing(git, Some(parent), commit)?);
        }
        Ok(touched)
    }

    /// Why a commit that touches these paths is refused. None: it is not refused.
    fn commit(
        &mut self,
        revision: &Revision,
        touched: &Paths,
        policy: &Policy,
        which: Which,
    ) -> Result<Option<String>, SourceError> {
        for (place, rule) in policy.rules.iter().enumerate() {
            let paths: Vec<String> = touched
                .iter()
                .filter(|path| rule.covered.has(path))
                .map(|path| String::from_utf8_lossy(path).replace(char::is_control, "\u{FFFD}"))
                .collect();
            if paths.is_empty() {
                continue;
            }
            let verifier = match self.verifiers.entry((which, place)) {
                std::collections::btree_map::Entry::Occupied(known) => known.into_mut(),
                std::collections::btree_map::Entry::Vacant(free) => {
                    free.insert(Verifier::new(self.repo, place, &rule.ssh, &rule.gpg)?)
                }
            };
            let (fault, help) = match verifier.verify(revision, self.until)? {
                Signature::Good(_) => continue,
                Signature::None => ("is not signed".to_owned(), HELP_UNSIGNED),
                Signature::Other(why) => (format!("is signed, but the signature does not count: {why}"), HELP_OTHER),
            };
            return Ok(Some(self.refusal(revision, &paths, &rule.rule, &fault, help)?));
        }
        Ok(None)
    }

    fn refusal(
        &self,
        revision: &Revision,
        paths: &[String],
        rule: &SignatureRule,
        fault: &str,
        help: &str,
    ) -> Result<String, SourceError> {
        let info = self.repo.commit_info(revision)?;
        let mut named = paths[..paths.len().min(PATHS_TOLD)].join("`, `");
        named = format!("`{named}`");
        if paths.len() > PATHS_TOLD {
            named += &format!(" and {} more", paths.len() - PATHS_TOLD);
        }
        let wanted = match rule.require {
            SignatureKind::Any => "a signature",
            SignatureKind::Ssh => "an SSH signature",
            SignatureKind::Gpg => "an OpenPGP signature",
        };
        Ok(format!(
            "commit {} ({}: {}) {fault}; it touches {named}, for which the rule at {} wants {wanted} of one of its signers; {help}",
            revision.short(),
            info.author,
            info.subject,
            rule.origin
        ))
    }
}

const HELP_UNSIGNED: &str = "sign it (`git commit --amend -S --no-edit`; several: `git rebase --exec 'git commit --amend -S --no-edit' origin/main`) and push again";
const HELP_OTHER: &str = "sign it with a key of one of them, or let one of them add yours, and push again";
