//! Tests of the rules about signatures, with commits that the real git, ssh-keygen and gpg have signed.

use super::super::{Repo, RevisionSignatureRules, SignatureStatus};
use super::{GitFixture, combined_output, git, isolated_command};
use hafen_model::{Origin, Revision, SignatureKind, SignatureRule, Signers};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A [`GitFixture`] with people who have signing keys.
struct SigningFixture {
    world: GitFixture,
}

const CLUSTER_FILE: &str = "cluster.yaml";

impl SigningFixture {
    fn new() -> Self {
        let signed = Self { world: GitFixture::new() };
        for signer in ["ada", "bob", "eve"] {
            let key = signed.key_path(signer);
            let output = isolated_command("ssh-keygen", signed.world.path())
                .args(["-q", "-t", "ed25519", "-N", "", "-C", signer, "-f"])
                .arg(&key)
                .output()
                .unwrap();
            assert!(output.status.success(), "{}", combined_output(&output));
        }
        signed
    }

    fn key_path(&self, signer: &str) -> PathBuf {
        self.world.path().join(signer)
    }

    /// The line for `who` in an `allowed_signers` file.
    fn allowed_signers_line(&self, signer: &str, options: &str) -> String {
        let public = std::fs::read_to_string(self.key_path(signer).with_extension("pub")).unwrap();
        format!("{signer}@example.org {options} {}", public.trim()).replace("  ", " ")
    }

    fn ssh_signers(&self, names: &[&str]) -> Signers {
        Signers {
            ssh: names.iter().map(|signer| self.allowed_signers_line(signer, "")).collect(),
            ..Signers::default()
        }
    }

    fn commit(&self, signer: Option<&str>, path: &str, content: &str) -> Revision {
        self.world.write(path, content);
        self.commit_all(signer, &["--allow-empty", "-m", path])
    }

    fn commit_all(&self, signer: Option<&str>, args: &[&str]) -> Revision {
        let work = self.world.work_dir();
        git(&work, &["add", "--all"]);
        let mut all: Vec<String> = Vec::new();
        if let Some(signer) = signer {
            let key = self.key_path(signer).display().to_string();
            all.extend(["-c", "gpg.format=ssh", "-c"].map(str::to_owned));
            all.extend([format!("user.signingKey={key}"), "commit".into(), "-S".into()]);
        } else {
            all.push("commit".into());
        }
        all.push("--quiet".into());
        all.extend(args.iter().map(|arg| (*arg).to_owned()));
        git(&work, &all.iter().map(String::as_str).collect::<Vec<_>>());
        self.world.head()
    }

    fn repo(&self) -> Repo {
        self.world.clone_as_repo()
    }

    fn check_signatures(
        &self,
        current: Option<(&Revision, &[SignatureRule])>,
        tip: &Revision,
        tip_rules: &[SignatureRule],
    ) -> Option<String> {
        let origin = Origin { file: CLUSTER_FILE.into(), line: 1, column: 1 };
        let pushed_rules = |rules| RevisionSignatureRules { rules, cluster: Some(&origin) };
        let (target, target_rules) =
            current.map_or((None, &[][..]), |(target, target_rules)| (Some(target), target_rules));
        self.repo().check_signatures(target, pushed_rules(target_rules), tip, pushed_rules(tip_rules)).unwrap()
    }

    /// Like `judge`, for a push that does not change the rules.
    fn check_push(&self, target: &Revision, tip: &Revision, rules: &[SignatureRule]) -> Option<String> {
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
fn assert_refused(refusal: Option<String>, expected_phrases: &[&str]) {
    let refusal = refusal.expect("it should have been refused");
    for phrase in expected_phrases {
        assert!(refusal.contains(phrase), "no `{phrase}` in: {refusal}");
    }
}

#[test]
fn a_commit_is_accepted_if_a_signer_of_every_rule_that_covers_it_signed_it() {
    let fixture = SigningFixture::new();
    let all = rule(&["**"], fixture.ssh_signers(&["ada", "bob"]));
    let db = rule(&["db/"], fixture.ssh_signers(&["ada"]));
    let rules = [all, db];
    let start = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let web = fixture.commit(Some("bob"), "web/a.yaml", "1");
    assert_eq!(fixture.check_push(&start, &web, &rules), None);
    let db = fixture.commit(Some("ada"), "db/a.yaml", "1");
    assert_eq!(fixture.check_push(&start, &db, &rules), None);
    let wrong = fixture.commit(Some("bob"), "db/a.yaml", "2");
    assert_refused(
        fixture.check_push(&db, &wrong, &rules),
        &[wrong.short(), "db/a.yaml", "cluster.yaml:6:7", "SHA256:", "not that of a signer"],
    );
    // A later commit with a valid signature does not help, even if it reverts the wrong one.
    let undone = fixture.commit(Some("ada"), "db/a.yaml", "1");
    assert_refused(fixture.check_push(&db, &undone, &rules), &[wrong.short()]);
    git(&fixture.world.work_dir(), &["reset", "--quiet", "--hard", db.as_str()]);
    let unsigned = fixture.commit(None, "web/a.yaml", "3");
    assert_refused(
        fixture.check_push(&db, &unsigned, &rules),
        &[unsigned.short(), "is not signed", "commit --amend -S", "Ada Admin"],
    );
    git(&fixture.world.work_dir(), &["reset", "--quiet", "--hard", db.as_str()]);
    let stranger = fixture.commit(Some("eve"), "web/a.yaml", "3");
    assert_refused(fixture.check_push(&db, &stranger, &rules), &["not that of a signer"]);
    assert!(
        !fixture.repo().path().join("hafen-signatures").read_dir().unwrap().any(|_| true),
        "nothing is left behind"
    );
}

#[test]
fn what_no_rule_covers_needs_no_signature() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["db/", "*.yaml"], fixture.ssh_signers(&["ada"]))];
    let start = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let free = fixture.commit(None, "web/a.yaml", "1");
    assert_eq!(fixture.check_push(&start, &free, &rules), None);
    git(&fixture.world.work_dir(), &["mv", "web/a.yaml", "b.yaml"]);
    let moved = fixture.commit_all(None, &["-m", "moved"]);
    assert_refused(fixture.check_push(&free, &moved, &rules), &["b.yaml"]);
    // Moving a file away touches its old path too.
    git(&fixture.world.work_dir(), &["reset", "--quiet", "--hard", free.as_str()]);
    git(&fixture.world.work_dir(), &["mv", CLUSTER_FILE, "web/c.yaml"]);
    let away = fixture.commit_all(None, &["-m", "away"]);
    assert_refused(fixture.check_push(&free, &away, &rules), &[CLUSTER_FILE]);
}

#[test]
fn the_rules_of_the_target_judge_a_change_of_the_rules() {
    let fixture = SigningFixture::new();
    let old = [rule(&["*.yaml"], fixture.ssh_signers(&["ada"])), rule(&["web/"], fixture.ssh_signers(&["bob"]))];
    let rules_of_eve = [rule(&["**"], fixture.ssh_signers(&["eve"]))];
    let start = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let takeover = fixture.commit(Some("eve"), CLUSTER_FILE, "eve rules");
    assert_refused(
        fixture.check_signatures(Some((&start, &old)), &takeover, &rules_of_eve),
        &["cluster.yaml", "not that of a signer"],
    );
    assert_refused(fixture.check_signatures(Some((&start, &old)), &takeover, &[]), &["cluster.yaml"]);
    // If the rules change without a change of the file that contains them, every commit still counts as touching that
    // file.
    git(&fixture.world.work_dir(), &["reset", "--quiet", "--hard", start.as_str()]);
    let aside = fixture.commit(Some("bob"), "web/patch.yaml", "the rules, patched from elsewhere");
    assert_eq!(fixture.check_push(&start, &aside, &old), None);
    assert_refused(
        fixture.check_signatures(Some((&start, &old)), &aside, &rules_of_eve),
        &["cluster.yaml", "each of its commits"],
    );
    let above = fixture.commit(Some("ada"), "b.yaml", "1");
    assert_refused(fixture.check_signatures(Some((&start, &old)), &above, &rules_of_eve), &[aside.short()]);
    // Ada may change the rules, but not so that nobody could change them back.
    git(&fixture.world.work_dir(), &["reset", "--quiet", "--hard", start.as_str()]);
    let typo = fixture.commit(Some("ada"), CLUSTER_FILE, "typo");
    assert_refused(
        fixture.check_signatures(Some((&start, &old)), &typo, &rules_of_eve),
        &["locked out", "not that of a signer"],
    );
    assert_refused(
        fixture.check_signatures(Some((&start, &old)), &typo, &[rule(&["db/"], fixture.ssh_signers(&["ada"]))]),
        &["no rule", "cluster.yaml"],
    );
    assert_eq!(
        fixture.check_signatures(Some((&start, &old)), &typo, &[rule(&["**"], fixture.ssh_signers(&["eve", "ada"]))]),
        None
    );
    assert_eq!(fixture.check_signatures(Some((&start, &old)), &typo, &[]), None, "she may end them too");
}

#[test]
fn signers_in_a_file_of_the_repository_are_those_of_the_target() {
    let fixture = SigningFixture::new();
    let listed = || [rule(&["**"], Signers { files: vec!["keys/signers".into()], ..Signers::default() })];
    fixture.world.write("keys/signers", format!("# the team\n{}\n", fixture.allowed_signers_line("ada", "")));
    let start = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    assert_eq!(fixture.check_signatures(None, &start, &listed()), None);
    fixture.world.write("keys/signers", fixture.allowed_signers_line("eve", ""));
    let takeover = fixture.commit(Some("eve"), "a.yaml", "1");
    assert_refused(fixture.check_push(&start, &takeover, &listed()), &[takeover.short(), "keys/signers"]);
    git(&fixture.world.work_dir(), &["reset", "--quiet", "--hard", start.as_str()]);
    fixture.world.write(
        "keys/signers",
        fixture.allowed_signers_line("ada", "") + "\n" + &fixture.allowed_signers_line("bob", ""),
    );
    let both = fixture.commit(Some("ada"), "a.yaml", "1");
    assert_eq!(fixture.check_push(&start, &both, &listed()), None);
    let by_bob = fixture.commit(Some("bob"), "a.yaml", "2");
    assert_eq!(fixture.check_push(&both, &by_bob, &listed()), None);
    assert_refused(fixture.check_push(&start, &by_bob, &listed()), &[by_bob.short()]);
    let open = [rule(&["*.yaml"], Signers { files: vec!["keys/signers".into()], ..Signers::default() })];
    assert_refused(fixture.check_signatures(None, &by_bob, &open), &["no rule", "keys/signers"]);
    std::fs::remove_file(fixture.world.work_dir().join("keys/signers")).unwrap();
    let gone = fixture.commit(Some("ada"), "a.yaml", "3");
    assert_refused(fixture.check_push(&both, &gone, &listed()), &["keys/signers", "not in the repository"]);
}

#[test]
fn the_first_push_is_judged_by_its_own_rules_and_its_last_commit_vouches_for_all() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["**"], fixture.ssh_signers(&["ada"]))];
    fixture.commit(None, "db/a.yaml", "1");
    let unsigned = fixture.commit(None, CLUSTER_FILE, "start");
    assert_refused(fixture.check_signatures(None, &unsigned, &rules), &[unsigned.short(), "is not signed"]);
    let signed = fixture.commit(Some("ada"), "b.yaml", "1");
    assert_eq!(fixture.check_signatures(None, &signed, &rules), None);
    assert_eq!(fixture.check_signatures(None, &unsigned, &[]), None);
    // If there were no rules before, anybody who can satisfy the new rules may add them.
    assert_eq!(fixture.check_signatures(Some((&unsigned, &[])), &signed, &rules), None);
    let other = fixture.commit(Some("bob"), CLUSTER_FILE, "rules");
    assert_refused(fixture.check_signatures(Some((&unsigned, &[])), &other, &rules), &["locked out"]);
}

#[test]
fn a_merge_is_checked_for_its_own_changes_and_its_branch_commit_by_commit() {
    let fixture = SigningFixture::new();
    let work = fixture.world.work_dir();
    let rules =
        [rule(&["db/", "*.yaml"], fixture.ssh_signers(&["ada"])), rule(&["web/"], fixture.ssh_signers(&["bob"]))];
    let start = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    git(&work, &["checkout", "--quiet", "-b", "side"]);
    fixture.commit(Some("bob"), "web/a.yaml", "1");
    git(&work, &["checkout", "--quiet", "main"]);
    let target = fixture.commit(Some("ada"), "db/a.yaml", "1");
    // Bob may merge his own changes, although `db/` has changed since his branch began.
    git(&work, &["merge", "--quiet", "--no-ff", "--no-commit", "side"]);
    let merge = fixture.commit_all(Some("bob"), &["-m", "merge"]);
    assert_eq!(fixture.check_push(&target, &merge, &rules), None);
    assert_refused(
        fixture.check_push(&start, &merge, &[rule(&["**"], fixture.ssh_signers(&["ada"]))]),
        &["web/a.yaml"],
    );
    // An unsigned merge removes `db/a.yaml`. Bob's branch never had this file, so compared with that branch nothing
    // changes.
    git(&work, &["reset", "--quiet", "--hard", target.as_str()]);
    git(&work, &["merge", "--quiet", "--no-ff", "--no-commit", "side"]);
    std::fs::remove_file(work.join("db/a.yaml")).unwrap();
    let evil = fixture.commit_all(None, &["-m", "merge"]);
    assert_refused(fixture.check_push(&target, &evil, &rules), &[evil.short(), "db/a.yaml"]);
    // The same change, with the parents in the other order.
    git(&work, &["checkout", "--quiet", "-B", "other", "side"]);
    git(&work, &["merge", "--quiet", "--no-ff", "-s", "ours", "--no-commit", target.as_str()]);
    let ours = fixture.commit_all(Some("bob"), &["-m", "ours"]);
    git(&work, &["merge-base", "--is-ancestor", target.as_str(), ours.as_str()]);
    assert_refused(fixture.check_push(&target, &ours, &rules), &[ours.short(), "db/a.yaml"]);
}

#[test]
fn going_back_needs_a_new_commit_where_a_rule_covers_what_changes() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["db/", "*.yaml"], fixture.ssh_signers(&["ada"]))];
    let old = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let middle = fixture.commit(Some("ada"), "db/a.yaml", "1");
    let target = fixture.commit(None, "web/a.yaml", "1");
    assert_refused(
        fixture.check_push(&target, &old, &rules),
        &["going back", "db/a.yaml", "git revert", "cluster.yaml:6:7"],
    );
    assert_eq!(fixture.check_push(&target, &middle, &rules), None, "only what needs no signature changes");
    git(&fixture.world.work_dir(), &["checkout", "--quiet", "-B", "main", old.as_str()]);
    let beside = fixture.commit(Some("ada"), "db/b.yaml", "1");
    assert_refused(fixture.check_push(&target, &beside, &rules), &["going back", "db/a.yaml"]);
}

#[test]
fn keys_that_have_expired_are_not_yet_good_or_are_for_something_else_do_not_count() {
    let fixture = SigningFixture::new();
    let start = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    // The author of a commit can choose any date.
    fixture.world.write("a.yaml", "1");
    git(&fixture.world.work_dir(), &["add", "--all"]);
    let key = fixture.key_path("ada").display().to_string();
    let output = isolated_command("git", &fixture.world.work_dir())
        .args(["-c", "gpg.format=ssh", "-c", &format!("user.signingKey={key}"), "commit", "-q", "-S", "-m", "early"])
        .env("GIT_COMMITTER_DATE", "2020-06-01T12:00:00Z")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", combined_output(&output));
    let early = fixture.world.head();
    for (options, good) in [
        ("valid-before=\"20210101\"", false),
        ("valid-after=\"20990101\"", false),
        ("valid-after=\"20200101\",valid-before=\"20990101\"", true),
        ("namespaces=\"file\"", false),
        ("namespaces=\"git\"", true),
    ] {
        let signers = Signers { ssh: vec![fixture.allowed_signers_line("ada", options)], ..Signers::default() };
        let refusal = fixture.check_push(&start, &early, &[rule(&["**"], signers)]);
        assert_eq!(refusal.is_none(), good, "{options}: {refusal:?}");
    }
}

#[test]
fn a_signature_of_another_commit_and_a_commit_changed_afterwards_do_not_count() {
    let fixture = SigningFixture::new();
    let rules = [rule(&["**"], fixture.ssh_signers(&["ada"]))];
    let start = fixture.commit(Some("ada"), CLUSTER_FILE, "start");
    let good = fixture.commit(Some("ada"), "a.yaml", "1");
    let raw = git(&fixture.world.work_dir(), &["cat-file", "commit", good.as_str()]);
    let changed = raw.replace("\n\na.yaml", "\n\nb.yaml");
    assert_ne!(raw, changed);
    let file = fixture.world.path().join("changed");
    std::fs::write(&file, changed).unwrap();
    let forged = git(&fixture.world.work_dir(), &["hash-object", "-t", "commit", "-w", file.to_str().unwrap()]);
    let forged = Revision::new(forged.trim());
    assert_eq!(fixture.check_push(&start, &good, &rules), None);
    assert_refused(fixture.check_push(&start, &forged, &rules), &[forged.short(), "not one of this commit"]);
    // The git configuration of the repository and of the user has no influence.
    let lax = fixture.world.path().join("lax");
    std::fs::write(&lax, "#!/bin/sh\nexit 0\n").unwrap();
    git(&fixture.world.work_dir(), &["config", "gpg.ssh.program", lax.to_str().unwrap()]);
    assert_refused(fixture.check_push(&start, &forged, &rules), &["not one of this commit"]);
}

struct GpgFixture<'a> {
    home: PathBuf,
    world: &'a GitFixture,
}

impl GpgFixture<'_> {
    fn run(&self, args: &[&str]) -> String {
        let mut all = vec!["--batch", "--no-tty", "--pinentry-mode", "loopback", "--passphrase", "", "--no-options"];
        all.extend(args);
        let output =
            isolated_command("gpg", self.world.path()).env("GNUPGHOME", &self.home).args(&all).output().unwrap();
        assert!(output.status.success(), "gpg {args:?}: {}", combined_output(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    fn generate_key(&self, signer: &str, expires: &str) -> String {
        let id = format!("{signer} <{signer}@example.org>");
        self.run(&["--quick-generate-key", &id, "ed25519", "sign", expires]);
        self.run(&["--armor", "--export", signer])
    }

    fn commit(&self, signer: &str, content: &str) -> Revision {
        self.world.write("a.yaml", content);
        let work = self.world.work_dir();
        git(&work, &["add", "--all"]);
        let output = isolated_command("git", &work)
            .env("GNUPGHOME", &self.home)
            .args(["-c", &format!("user.signingKey={signer}@example.org"), "commit", "-q", "-S", "-m", signer])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", combined_output(&output));
        self.world.head()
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
    let gpg = GpgFixture { home: home.path().to_owned(), world: &fixture.world };
    let (ada, bob) = (gpg.generate_key("ada", "never"), gpg.generate_key("bob", "never"));
    let keys =
        |keys: &[&String]| Signers { gpg: keys.iter().map(|key| (*key).clone()).collect(), ..Signers::default() };
    let start = fixture.commit(None, CLUSTER_FILE, "start");
    let by_ada = gpg.commit("ada", "1");
    let policy = |signers: Signers| [rule(&["**"], signers)];
    assert_eq!(fixture.check_push(&start, &by_ada, &policy(keys(&[&bob, &ada]))), None);
    assert_refused(
        fixture.check_push(&start, &by_ada, &policy(keys(&[&bob]))),
        &["OpenPGP key", "not that of a signer"],
    );
    assert_refused(
        fixture.check_push(&start, &by_ada, &policy(fixture.ssh_signers(&["ada"]))),
        &["lists no OpenPGP key"],
    );
    let requiring = |require| {
        [SignatureRule {
            require,
            ..rule(&["**"], Signers { gpg: vec![ada.clone()], ..fixture.ssh_signers(&["ada"]) })
        }]
    };
    assert_eq!(fixture.check_push(&start, &by_ada, &requiring(SignatureKind::Gpg)), None);
    assert_refused(fixture.check_push(&start, &by_ada, &requiring(SignatureKind::Ssh)), &["an SSH signature"]);
    let repo = fixture.repo();
    let signature_with = |signers: Signers| {
        let rules = policy(signers);
        let policy =
            repo.load_signature_policy(&start, RevisionSignatureRules { rules: &rules, cluster: None }).unwrap();
        repo.commit_signature(&by_ada, &policy, Duration::from_secs(20)).unwrap()
    };
    let SignatureStatus::Good(signer) = signature_with(keys(&[&ada])) else { panic!("it is good") };
    assert!(signer.name == "ada <ada@example.org>" && signer.key.len() == 40, "{signer}");
    assert!(matches!(signature_with(keys(&[&bob])), SignatureStatus::Untrusted(_)));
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
    let revoked = gpg.run(&["--armor", "--export", "ada"]);
    assert_refused(fixture.check_push(&start, &by_ada, &policy(keys(&[&revoked]))), &["revoked"]);
    git(&fixture.world.work_dir(), &["reset", "--quiet", "--hard", start.as_str()]);
    let expiring_key = gpg.generate_key("cyd", "seconds=2");
    let by_cyd = gpg.commit("cyd", "2");
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    loop {
        match fixture.check_push(&start, &by_cyd, &policy(keys(&[&expiring_key]))) {
            Some(reason) => break assert!(reason.contains("expired"), "{reason}"),
            None => assert!(std::time::Instant::now() < deadline, "it does not expire"),
        }
    }
}
