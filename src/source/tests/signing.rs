//! Tests of the rules about signatures, with commits that the real git, ssh-keygen and gpg have signed.

use super::super::signatures::refusal::SignatureRefusal;
use super::super::signatures::verify::SignatureRejection;
use super::super::{Repo, RevisionSignatureRules, SignatureStatus, SourceError};
use super::{GitFixture, combined_output, git, isolated_command};
use expect_test::expect;
use hafen_model::{Origin, Revision, SignatureKind, SignatureRule, Signers};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A [`GitFixture`] with people who have signing keys.
struct SigningFixture {
    git_fixture: GitFixture,
}

const CLUSTER_FILE: &str = "cluster.yaml";

impl SigningFixture {
    fn new() -> Self {
        let fixture = Self { git_fixture: GitFixture::new() };
        for signer in ["ada", "bob", "eve"] {
            let key = fixture.key_path(signer);
            let output = isolated_command("ssh-keygen", fixture.git_fixture.path())
                .args(["-q", "-t", "ed25519", "-N", "", "-C", signer, "-f"])
                .arg(&key)
                .output()
                .unwrap();
            assert!(output.status.success(), "{}", combined_output(&output));
        }
        fixture
    }

    fn key_path(&self, signer: &str) -> PathBuf {
        self.git_fixture.path().join(signer)
    }

    /// The line for `signer` in an `allowed_signers` file.
    fn allowed_signers_line(&self, signer: &str, options: &str) -> String {
        let public_key = std::fs::read_to_string(self.key_path(signer).with_extension("pub")).unwrap();
        format!("{signer}@example.org {options} {}", public_key.trim()).replace("  ", " ")
    }

    fn ssh_signers(&self, names: &[&str]) -> Signers {
        Signers {
            ssh: names.iter().map(|signer| self.allowed_signers_line(signer, "")).collect(),
            ..Signers::default()
        }
    }

    fn commit(&self, signer: Option<&str>, path: &str, content: &str) -> Revision {
        self.git_fixture.write(path, content);
        self.commit_all(signer, &["--allow-empty", "-m", path])
    }

    fn commit_all(&self, signer: Option<&str>, args: &[&str]) -> Revision {
        let work_dir = self.git_fixture.work_dir();
        git(&work_dir, &["add", "--all"]);
        let mut git_args: Vec<String> = Vec::new();
        if let Some(signer) = signer {
            let key = self.key_path(signer).display().to_string();
            git_args.extend(["-c", "gpg.format=ssh", "-c"].map(str::to_owned));
            git_args.extend([format!("user.signingKey={key}"), "commit".into(), "-S".into()]);
        } else {
            git_args.push("commit".into());
        }
        git_args.push("--quiet".into());
        git_args.extend(args.iter().map(|arg| (*arg).to_owned()));
        git(&work_dir, &git_args.iter().map(String::as_str).collect::<Vec<_>>());
        self.git_fixture.head()
    }

    fn repo(&self) -> Repo {
        self.git_fixture.clone_as_repo()
    }

    fn check_signatures(
        &self,
        target_and_rules: Option<(&Revision, &[SignatureRule])>,
        tip: &Revision,
        tip_rules: &[SignatureRule],
    ) -> Option<SignatureRefusal> {
        let origin = Origin { file: CLUSTER_FILE.into(), line: 1, column: 1 };
        let with_origin = |rules| RevisionSignatureRules { rules, cluster: Some(&origin) };
        let (target, target_rules) =
            target_and_rules.map_or((None, &[][..]), |(target, target_rules)| (Some(target), target_rules));
        self.repo().signature_refusal(target, with_origin(target_rules), tip, with_origin(tip_rules)).unwrap()
    }

    /// Like `check_signatures`, for a push that does not change the rules.
    fn check_push(&self, target: &Revision, tip: &Revision, rules: &[SignatureRule]) -> Option<SignatureRefusal> {
        self.check_signatures(Some((target, rules)), tip, rules)
    }
}

fn rule(paths: &[&str], signers: Signers) -> SignatureRule {
    SignatureRule {
        paths: paths.iter().map(|path| (*path).to_owned()).collect(),
        require: SignatureKind::Any,
        signers,
        origin: Origin { file: CLUSTER_FILE.into(), line: 6, column: 7 },
    }
}

#[track_caller]
fn assert_accepted(refusal: Option<SignatureRefusal>) {
    assert!(refusal.is_none(), "{refusal:?}");
}

/// Asserts that a push was refused with a message that has these commit ids, paths and commands. Returns the refusal.
#[track_caller]
fn assert_refused(refusal: Option<SignatureRefusal>, expected_names: &[&str]) -> SignatureRefusal {
    let refusal = refusal.expect("it should have been refused");
    for name in expected_names {
        assert!(refusal.to_string().contains(name), "no `{name}` in: {refusal}");
    }
    refusal
}

/// Why the signature of the refused commit was not accepted. None if the commit is unsigned.
#[track_caller]
fn rejection_of(refusal: &SignatureRefusal) -> Option<&SignatureRejection> {
    match refusal {
        SignatureRefusal::Violation(violation)
        | SignatureRefusal::ViolationWhileRulesChange(violation)
        | SignatureRefusal::ViolationOfNewRules(violation) => violation.signature_rejection_reason.as_ref(),
        _ => panic!("no commit violates a rule: {refusal:?}"),
    }
}

#[test]
fn a_commit_is_accepted_if_a_signer_of_every_rule_that_covers_it_signed_it() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["**"], fixture.ssh_signers(&["ada", "bob"])), rule(&["db/"], fixture.ssh_signers(&["ada"]))];
    let start_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let web_commit = fixture.commit(Some("bob"), "web/a.yaml", "1");
    assert_accepted(fixture.check_push(&start_commit, &web_commit, &rules));
    let db_commit = fixture.commit(Some("ada"), "db/a.yaml", "1");
    assert_accepted(fixture.check_push(&start_commit, &db_commit, &rules));
    let commit_by_wrong_signer = fixture.commit(Some("bob"), "db/a.yaml", "2");
    let refusal = assert_refused(
        fixture.check_push(&db_commit, &commit_by_wrong_signer, &rules),
        &[commit_by_wrong_signer.short(), "db/a.yaml", "cluster.yaml:6:7", "SHA256:"],
    );
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::UnknownSshKey { .. })), "{refusal:?}");
    // A later commit with a valid signature does not help, even if it reverts the wrong one.
    let reverting_commit = fixture.commit(Some("ada"), "db/a.yaml", "1");
    assert_refused(fixture.check_push(&db_commit, &reverting_commit, &rules), &[commit_by_wrong_signer.short()]);
    git(&fixture.git_fixture.work_dir(), &["reset", "--quiet", "--hard", db_commit.as_str()]);
    let unsigned_commit = fixture.commit(None, "web/a.yaml", "3");
    let refusal = assert_refused(
        fixture.check_push(&db_commit, &unsigned_commit, &rules),
        &[unsigned_commit.short(), "commit --amend -S", "Ada Admin"],
    );
    assert_eq!(rejection_of(&refusal), None);
    git(&fixture.git_fixture.work_dir(), &["reset", "--quiet", "--hard", db_commit.as_str()]);
    let commit_by_stranger = fixture.commit(Some("eve"), "web/a.yaml", "3");
    let refusal = assert_refused(fixture.check_push(&db_commit, &commit_by_stranger, &rules), &[]);
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::UnknownSshKey { .. })), "{refusal:?}");
    assert!(
        !fixture.repo().path().join("hafen-signatures").read_dir().unwrap().any(|_| true),
        "nothing is left behind"
    );
}

#[test]
fn what_no_rule_covers_needs_no_signature() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["db/", "*.yaml"], fixture.ssh_signers(&["ada"]))];
    let start_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let uncovered_commit = fixture.commit(None, "web/a.yaml", "1");
    assert_accepted(fixture.check_push(&start_commit, &uncovered_commit, &rules));
    git(&fixture.git_fixture.work_dir(), &["mv", "web/a.yaml", "b.yaml"]);
    let commit_moving_in = fixture.commit_all(None, &["-m", "moved"]);
    assert_refused(fixture.check_push(&uncovered_commit, &commit_moving_in, &rules), &["b.yaml"]);
    // Moving a file away touches its old path too.
    git(&fixture.git_fixture.work_dir(), &["reset", "--quiet", "--hard", uncovered_commit.as_str()]);
    git(&fixture.git_fixture.work_dir(), &["mv", CLUSTER_FILE, "web/c.yaml"]);
    let commit_moving_out = fixture.commit_all(None, &["-m", "away"]);
    assert_refused(fixture.check_push(&uncovered_commit, &commit_moving_out, &rules), &[CLUSTER_FILE]);
}

#[test]
fn the_rules_of_the_target_judge_a_change_of_the_rules() {
    let fixture = SigningFixture::new();
    let target_rules =
        [rule(&["*.yaml"], fixture.ssh_signers(&["ada"])), rule(&["web/"], fixture.ssh_signers(&["bob"]))];
    let rules_of_eve = [rule(&["**"], fixture.ssh_signers(&["eve"]))];
    let start_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let takeover_commit = fixture.commit(Some("eve"), CLUSTER_FILE, "eve rules");
    let refusal = assert_refused(
        fixture.check_signatures(Some((&start_commit, &target_rules)), &takeover_commit, &rules_of_eve),
        &["cluster.yaml"],
    );
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::UnknownSshKey { .. })), "{refusal:?}");
    assert_refused(
        fixture.check_signatures(Some((&start_commit, &target_rules)), &takeover_commit, &[]),
        &["cluster.yaml"],
    );
    // If the rules change without a change of the file that contains them, every commit still counts as touching that
    // file.
    git(&fixture.git_fixture.work_dir(), &["reset", "--quiet", "--hard", start_commit.as_str()]);
    let commit_outside_rule_file = fixture.commit(Some("bob"), "web/patch.yaml", "the rules, patched from elsewhere");
    assert_accepted(fixture.check_push(&start_commit, &commit_outside_rule_file, &target_rules));
    let refusal = assert_refused(
        fixture.check_signatures(Some((&start_commit, &target_rules)), &commit_outside_rule_file, &rules_of_eve),
        &["cluster.yaml"],
    );
    assert!(matches!(refusal, SignatureRefusal::ViolationWhileRulesChange(_)), "{refusal:?}");
    let later_commit = fixture.commit(Some("ada"), "b.yaml", "1");
    assert_refused(
        fixture.check_signatures(Some((&start_commit, &target_rules)), &later_commit, &rules_of_eve),
        &[commit_outside_rule_file.short()],
    );
    // Ada may change the rules, but her commit must satisfy the new rules too. Otherwise a mistake could lock everybody
    // out.
    git(&fixture.git_fixture.work_dir(), &["reset", "--quiet", "--hard", start_commit.as_str()]);
    let mistyped_rules_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "typo");
    let refusal = assert_refused(
        fixture.check_signatures(Some((&start_commit, &target_rules)), &mistyped_rules_commit, &rules_of_eve),
        &[],
    );
    assert!(matches!(refusal, SignatureRefusal::ViolationOfNewRules(_)), "{refusal:?}");
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::UnknownSshKey { .. })), "{refusal:?}");
    let refusal = assert_refused(
        fixture.check_signatures(
            Some((&start_commit, &target_rules)),
            &mistyped_rules_commit,
            &[rule(&["db/"], fixture.ssh_signers(&["ada"]))],
        ),
        &["cluster.yaml"],
    );
    assert!(matches!(refusal, SignatureRefusal::RuleFileNeedsNoSignature { .. }), "{refusal:?}");
    assert_accepted(fixture.check_signatures(
        Some((&start_commit, &target_rules)),
        &mistyped_rules_commit,
        &[rule(&["**"], fixture.ssh_signers(&["eve", "ada"]))],
    ));
    // Ada may also remove all rules.
    assert_accepted(fixture.check_signatures(Some((&start_commit, &target_rules)), &mistyped_rules_commit, &[]));
}

#[test]
fn an_ignore_file_needs_the_signature_of_every_rule() {
    let fixture = SigningFixture::new();
    let rules = [rule(
        &[CLUSTER_FILE, "keys/**", "db/**"],
        Signers { files: vec!["keys/signers".into()], ..Signers::default() },
    )];
    fixture.git_fixture.write("keys/signers", fixture.allowed_signers_line("ada", ""));
    let start_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let hiding_commit = fixture.commit(None, ".hafenignore", "db/");
    assert_refused(fixture.check_push(&start_commit, &hiding_commit, &rules), &[".hafenignore"]);
}

#[test]
fn signers_in_a_file_of_the_repository_are_those_of_the_target() {
    let fixture = SigningFixture::new();
    let rules_with_signers_file =
        || [rule(&["**"], Signers { files: vec!["keys/signers".into()], ..Signers::default() })];
    fixture.git_fixture.write("keys/signers", format!("# the team\n{}\n", fixture.allowed_signers_line("ada", "")));
    let start_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    assert_accepted(fixture.check_signatures(None, &start_commit, &rules_with_signers_file()));
    fixture.git_fixture.write("keys/signers", fixture.allowed_signers_line("eve", ""));
    let takeover_commit = fixture.commit(Some("eve"), "a.yaml", "1");
    assert_refused(
        fixture.check_push(&start_commit, &takeover_commit, &rules_with_signers_file()),
        &[takeover_commit.short(), "keys/signers"],
    );
    git(&fixture.git_fixture.work_dir(), &["reset", "--quiet", "--hard", start_commit.as_str()]);
    fixture.git_fixture.write(
        "keys/signers",
        fixture.allowed_signers_line("ada", "") + "\n" + &fixture.allowed_signers_line("bob", ""),
    );
    let commit_adding_bob = fixture.commit(Some("ada"), "a.yaml", "1");
    assert_accepted(fixture.check_push(&start_commit, &commit_adding_bob, &rules_with_signers_file()));
    let commit_by_bob = fixture.commit(Some("bob"), "a.yaml", "2");
    assert_accepted(fixture.check_push(&commit_adding_bob, &commit_by_bob, &rules_with_signers_file()));
    assert_refused(
        fixture.check_push(&start_commit, &commit_by_bob, &rules_with_signers_file()),
        &[commit_by_bob.short()],
    );
    let rules_without_signers_file_path =
        [rule(&["*.yaml"], Signers { files: vec!["keys/signers".into()], ..Signers::default() })];
    let refusal = assert_refused(
        fixture.check_signatures(None, &commit_by_bob, &rules_without_signers_file_path),
        &["keys/signers"],
    );
    assert!(matches!(refusal, SignatureRefusal::RuleFileNeedsNoSignature { .. }), "{refusal:?}");
    std::fs::remove_file(fixture.git_fixture.work_dir().join("keys/signers")).unwrap();
    let commit_removing_signers = fixture.commit(Some("ada"), "a.yaml", "3");
    let refusal = assert_refused(
        fixture.check_push(&commit_adding_bob, &commit_removing_signers, &rules_with_signers_file()),
        &["keys/signers"],
    );
    let SignatureRefusal::UnreadablePushedRules(SourceError::InvalidSignersFile { reason, .. }) = refusal else {
        panic!("{refusal:?}")
    };
    expect!["it is not in the repository"].assert_eq(&reason);
}

#[test]
fn the_first_push_is_judged_by_its_own_rules_and_its_last_commit_vouches_for_all() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["**"], fixture.ssh_signers(&["ada"]))];
    fixture.commit(None, "db/a.yaml", "1");
    let unsigned_commit = fixture.commit(None, CLUSTER_FILE, "start");
    let refusal = assert_refused(fixture.check_signatures(None, &unsigned_commit, &rules), &[unsigned_commit.short()]);
    assert_eq!(rejection_of(&refusal), None);
    let signed_commit = fixture.commit(Some("ada"), "b.yaml", "1");
    assert_accepted(fixture.check_signatures(None, &signed_commit, &rules));
    assert_accepted(fixture.check_signatures(None, &unsigned_commit, &[]));
    // If there were no rules before, anybody who can satisfy the new rules may add them.
    assert_accepted(fixture.check_signatures(Some((&unsigned_commit, &[])), &signed_commit, &rules));
    let commit_by_bob = fixture.commit(Some("bob"), CLUSTER_FILE, "rules");
    let refusal = assert_refused(fixture.check_signatures(Some((&unsigned_commit, &[])), &commit_by_bob, &rules), &[]);
    assert!(matches!(refusal, SignatureRefusal::ViolationOfNewRules(_)), "{refusal:?}");
}

#[test]
fn a_merge_is_checked_for_its_own_changes_and_its_branch_commit_by_commit() {
    let fixture = SigningFixture::new();
    let work_dir = fixture.git_fixture.work_dir();
    let rules =
        [rule(&["db/", "*.yaml"], fixture.ssh_signers(&["ada"])), rule(&["web/"], fixture.ssh_signers(&["bob"]))];
    let start_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    git(&work_dir, &["checkout", "--quiet", "-b", "side"]);
    fixture.commit(Some("bob"), "web/a.yaml", "1");
    git(&work_dir, &["checkout", "--quiet", "main"]);
    let target = fixture.commit(Some("ada"), "db/a.yaml", "1");
    // Bob may merge his own changes, although `db/` has changed since his branch began.
    git(&work_dir, &["merge", "--quiet", "--no-ff", "--no-commit", "side"]);
    let merge_commit = fixture.commit_all(Some("bob"), &["-m", "merge"]);
    assert_accepted(fixture.check_push(&target, &merge_commit, &rules));
    assert_refused(
        fixture.check_push(&start_commit, &merge_commit, &[rule(&["**"], fixture.ssh_signers(&["ada"]))]),
        &["web/a.yaml"],
    );
    // An unsigned merge removes `db/a.yaml`. Bob's branch never had this file, so compared with that branch nothing
    // changes.
    git(&work_dir, &["reset", "--quiet", "--hard", target.as_str()]);
    git(&work_dir, &["merge", "--quiet", "--no-ff", "--no-commit", "side"]);
    std::fs::remove_file(work_dir.join("db/a.yaml")).unwrap();
    let merge_removing_file = fixture.commit_all(None, &["-m", "merge"]);
    assert_refused(
        fixture.check_push(&target, &merge_removing_file, &rules),
        &[merge_removing_file.short(), "db/a.yaml"],
    );
    // This merge also drops `db/a.yaml`, but has its parents in the opposite order.
    git(&work_dir, &["checkout", "--quiet", "-B", "other", "side"]);
    git(&work_dir, &["merge", "--quiet", "--no-ff", "-s", "ours", "--no-commit", target.as_str()]);
    let merge_keeping_branch = fixture.commit_all(Some("bob"), &["-m", "ours"]);
    git(&work_dir, &["merge-base", "--is-ancestor", target.as_str(), merge_keeping_branch.as_str()]);
    assert_refused(
        fixture.check_push(&target, &merge_keeping_branch, &rules),
        &[merge_keeping_branch.short(), "db/a.yaml"],
    );
}

#[test]
fn going_back_needs_a_new_commit_where_a_rule_covers_what_changes() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["db/", "*.yaml"], fixture.ssh_signers(&["ada"]))];
    let old_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let middle_commit = fixture.commit(Some("ada"), "db/a.yaml", "1");
    let target = fixture.commit(None, "web/a.yaml", "1");
    let refusal = assert_refused(
        fixture.check_push(&target, &old_commit, &rules),
        &["db/a.yaml", "git revert", "cluster.yaml:6:7"],
    );
    assert!(matches!(refusal, SignatureRefusal::NonFastForwardPush { .. }), "{refusal:?}");
    // This reset changes only paths that need no signature.
    assert_accepted(fixture.check_push(&target, &middle_commit, &rules));
    git(&fixture.git_fixture.work_dir(), &["checkout", "--quiet", "-B", "main", old_commit.as_str()]);
    let diverging_commit = fixture.commit(Some("ada"), "db/b.yaml", "1");
    let refusal = assert_refused(fixture.check_push(&target, &diverging_commit, &rules), &["db/a.yaml"]);
    assert!(matches!(refusal, SignatureRefusal::NonFastForwardPush { .. }), "{refusal:?}");
}

#[test]
fn keys_that_have_expired_are_not_yet_good_or_are_for_something_else_do_not_count() {
    let fixture = SigningFixture::new();
    let start_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    // The author of a commit can choose any date.
    fixture.git_fixture.write("a.yaml", "1");
    git(&fixture.git_fixture.work_dir(), &["add", "--all"]);
    let key = fixture.key_path("ada").display().to_string();
    let output = isolated_command("git", &fixture.git_fixture.work_dir())
        .args(["-c", "gpg.format=ssh", "-c", &format!("user.signingKey={key}"), "commit", "-q", "-S", "-m", "early"])
        .env("GIT_COMMITTER_DATE", "2020-06-01T12:00:00Z")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", combined_output(&output));
    let backdated_commit = fixture.git_fixture.head();
    for (options, is_accepted) in [
        ("valid-before=\"20210101\"", false),
        ("valid-after=\"20990101\"", false),
        ("valid-after=\"20200101\",valid-before=\"20990101\"", true),
        ("namespaces=\"file\"", false),
        ("namespaces=\"git\"", true),
    ] {
        let signers = Signers { ssh: vec![fixture.allowed_signers_line("ada", options)], ..Signers::default() };
        let refusal = fixture.check_push(&start_commit, &backdated_commit, &[rule(&["**"], signers)]);
        assert_eq!(refusal.is_none(), is_accepted, "{options}: {refusal:?}");
    }
}

#[test]
fn a_signature_of_another_commit_and_a_commit_changed_afterwards_do_not_count() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["**"], fixture.ssh_signers(&["ada"]))];
    let start_commit = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let signed_commit = fixture.commit(Some("ada"), "a.yaml", "1");
    let raw_commit = git(&fixture.git_fixture.work_dir(), &["cat-file", "commit", signed_commit.as_str()]);
    let tampered_content = raw_commit.replace("\n\na.yaml", "\n\nb.yaml");
    assert_ne!(raw_commit, tampered_content);
    let file = fixture.git_fixture.path().join("changed");
    std::fs::write(&file, tampered_content).unwrap();
    let forged_commit =
        git(&fixture.git_fixture.work_dir(), &["hash-object", "-t", "commit", "-w", file.to_str().unwrap()]);
    let forged_commit = Revision::new(forged_commit.trim());
    assert_accepted(fixture.check_push(&start_commit, &signed_commit, &rules));
    let refusal = assert_refused(fixture.check_push(&start_commit, &forged_commit, &rules), &[forged_commit.short()]);
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::BadSshSignature { .. })), "{refusal:?}");
    // The git configuration of the repository and of the user has no influence.
    let accept_all_script = fixture.git_fixture.path().join("lax");
    std::fs::write(&accept_all_script, "#!/bin/sh\nexit 0\n").unwrap();
    git(&fixture.git_fixture.work_dir(), &["config", "gpg.ssh.program", accept_all_script.to_str().unwrap()]);
    let refusal = assert_refused(fixture.check_push(&start_commit, &forged_commit, &rules), &[]);
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::BadSshSignature { .. })), "{refusal:?}");
}

struct GpgFixture<'a> {
    home: PathBuf,
    git_fixture: &'a GitFixture,
}

impl GpgFixture<'_> {
    fn run(&self, args: &[&str]) -> String {
        let mut gpg_args =
            vec!["--batch", "--no-tty", "--pinentry-mode", "loopback", "--passphrase", "", "--no-options"];
        gpg_args.extend(args);
        let output = isolated_command("gpg", self.git_fixture.path())
            .env("GNUPGHOME", &self.home)
            .args(&gpg_args)
            .output()
            .unwrap();
        assert!(output.status.success(), "gpg {args:?}: {}", combined_output(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn generate_key(&self, signer: &str, expires: &str) -> String {
        let id = format!("{signer} <{signer}@example.org>");
        self.run(&["--quick-generate-key", &id, "ed25519", "sign", expires]);
        self.run(&["--armor", "--export", signer])
    }

    fn commit(&self, signer: &str, content: &str) -> Revision {
        self.git_fixture.write("a.yaml", content);
        let work_dir = self.git_fixture.work_dir();
        git(&work_dir, &["add", "--all"]);
        let output = isolated_command("git", &work_dir)
            .env("GNUPGHOME", &self.home)
            .args(["-c", &format!("user.signingKey={signer}@example.org"), "commit", "-q", "-S", "-m", signer])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", combined_output(&output));
        self.git_fixture.head()
    }
}

impl Drop for GpgFixture<'_> {
    fn drop(&mut self) {
        // Stop the gpg agent of this test, which serves only this `GNUPGHOME`.
        let _ =
            isolated_command("gpgconf", Path::new("/")).env("GNUPGHOME", &self.home).args(["--kill", "all"]).output();
    }
}

#[test]
fn openpgp_signatures_count_unless_their_key_is_unlisted_expired_or_revoked() {
    let fixture = SigningFixture::new();
    // Use a short path, because the length of a socket's path is limited and the agent's socket is in this directory.
    let home = tempfile::Builder::new().prefix("g").tempdir_in("/tmp").unwrap();
    let gpg = GpgFixture { home: home.path().to_owned(), git_fixture: &fixture.git_fixture };
    let ada_key = gpg.generate_key("ada", "never");
    let bob_key = gpg.generate_key("bob", "never");
    let gpg_signers =
        |keys: &[&String]| Signers { gpg: keys.iter().map(|key| (*key).clone()).collect(), ..Signers::default() };
    let start_commit = fixture.commit(None, CLUSTER_FILE, "start");
    let commit_by_ada = gpg.commit("ada", "1");
    let rules_for = |signers: Signers| [rule(&["**"], signers)];
    assert_accepted(fixture.check_push(&start_commit, &commit_by_ada, &rules_for(gpg_signers(&[&bob_key, &ada_key]))));
    let refusal =
        assert_refused(fixture.check_push(&start_commit, &commit_by_ada, &rules_for(gpg_signers(&[&bob_key]))), &[]);
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::UnknownGpgKey { .. })), "{refusal:?}");
    let refusal = assert_refused(
        fixture.check_push(&start_commit, &commit_by_ada, &rules_for(fixture.ssh_signers(&["ada"]))),
        &[],
    );
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::NoGpgSigners)), "{refusal:?}");
    let rules_requiring = |require| {
        [SignatureRule {
            require,
            ..rule(&["**"], Signers { gpg: vec![ada_key.clone()], ..fixture.ssh_signers(&["ada"]) })
        }]
    };
    assert_accepted(fixture.check_push(&start_commit, &commit_by_ada, &rules_requiring(SignatureKind::Gpg)));
    let refusal =
        assert_refused(fixture.check_push(&start_commit, &commit_by_ada, &rules_requiring(SignatureKind::Ssh)), &[]);
    let SignatureRefusal::Violation(violation) = refusal else { panic!("{refusal:?}") };
    assert_eq!(violation.required_signature_kind, SignatureKind::Ssh);
    let repo = fixture.repo();
    let signature_with = |signers: Signers| {
        let rules = rules_for(signers);
        let policy =
            repo.load_signature_policy(&start_commit, RevisionSignatureRules { rules: &rules, cluster: None }).unwrap();
        repo.commit_signature(&commit_by_ada, &policy, Duration::from_secs(20)).unwrap()
    };
    let SignatureStatus::Good(signer) = signature_with(gpg_signers(&[&ada_key])) else { panic!("it is good") };
    assert!(signer.name == "ada <ada@example.org>" && signer.key.len() == 40, "{signer}");
    assert!(matches!(signature_with(gpg_signers(&[&bob_key])), SignatureStatus::Untrusted(_)));
    let fingerprint = gpg.run(&["--with-colons", "--fingerprint", "ada"]);
    let fingerprint = fingerprint
        .lines()
        .find_map(|line| line.strip_prefix("fpr:::::::::"))
        .unwrap()
        .trim_end_matches(':')
        .to_owned();
    // Import the revocation certificate, so that the key itself says that it is revoked.
    let certificate_path = home.path().join("openpgp-revocs.d").join(format!("{fingerprint}.rev"));
    let text = std::fs::read_to_string(certificate_path).unwrap().replace(":-----BEGIN", "-----BEGIN");
    let file = home.path().join("revoke");
    std::fs::write(&file, text).unwrap();
    gpg.run(&["--import", file.to_str().unwrap()]);
    let revoked_key = gpg.run(&["--armor", "--export", "ada"]);
    let refusal = assert_refused(
        fixture.check_push(&start_commit, &commit_by_ada, &rules_for(gpg_signers(&[&revoked_key]))),
        &[],
    );
    assert!(matches!(rejection_of(&refusal), Some(SignatureRejection::RevokedGpgKey { .. })), "{refusal:?}");
    git(&fixture.git_fixture.work_dir(), &["reset", "--quiet", "--hard", start_commit.as_str()]);
    let expiring_key = gpg.generate_key("cyd", "seconds=2");
    let commit_by_cyd = gpg.commit("cyd", "2");
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    loop {
        match fixture.check_push(&start_commit, &commit_by_cyd, &rules_for(gpg_signers(&[&expiring_key]))) {
            Some(refusal) => {
                assert!(
                    matches!(rejection_of(&refusal), Some(SignatureRejection::ExpiredGpgKey { .. })),
                    "{refusal:?}"
                );
                break;
            }
            None => assert!(std::time::Instant::now() < deadline, "it does not expire"),
        }
    }
}
