//! Tests `hafen diff` with real directories and a real repository, and checks its output.

use super::*;
use crate::inspect::status::tests::expect_golden;
use clap::Parser;
use expect_test::expect;
use std::process::Command;

#[derive(Parser)]
struct DiffCommandLine {
    #[command(flatten)]
    args: DiffArgs,
}

const OLD_MANIFESTS: &str = "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: c }\nspec: { fencing: { enabled: false } }\n---\n\
apiVersion: hafen/v1alpha1\nkind: Node\nmetadata: { name: n1 }\nspec: { addresses: [192.0.2.1] }\n---\n\
apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: db }\nspec:\n  agent: ocf:heartbeat:Dummy\n  params:\n    state: /run/db\n    password: hunter2\n";

/// The new manifests. Resource `db` gets a priority, which moves its params down by a line, and two of its params
/// change. Resource `web` is added. Cluster `c` differs only in a comment.
fn new_manifests() -> String {
    let text = OLD_MANIFESTS.replace("/run/db", "/run/data base").replace("hunter2", "hunter3");
    let text = text.replace("  params:\n", "  priority: 5\n  params:\n").replace("name: c }", "name: c } # ours");
    text + "---\napiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: web }\nspec: { agent: systemd:web }\n"
}

struct DiffTestRepo {
    dir: tempfile::TempDir,
}

impl DiffTestRepo {
    fn new(text: &str) -> Self {
        let repo = Self { dir: tempfile::tempdir().unwrap() };
        repo.git(&["init", "-q", "-b", "main"]);
        repo.write(text);
        repo.git(&["add", "."]);
        repo.git(&["commit", "-q", "-m", "one"]);
        repo
    }

    fn write(&self, text: &str) {
        std::fs::create_dir_all(self.dir.path().join("m")).unwrap();
        std::fs::write(self.dir.path().join("m/a.yaml"), text).unwrap();
    }

    fn git(&self, argv: &[&str]) {
        let status = Command::new("git")
            .arg("-C")
            .arg(self.dir.path())
            .args(["-c", "user.name=a", "-c", "user.email=a@b"])
            .args(argv)
            .env("GIT_CONFIG_GLOBAL", "/dev/null")
            .status();
        assert!(status.unwrap().success(), "{argv:?}");
    }

    fn compare(&self, argv: &[&str]) -> Result<DiffView, CliError> {
        let path = self.dir.path().join("m").to_string_lossy().into_owned();
        let full_argv = ["diff", path.as_str()].into_iter().chain(argv.iter().copied());
        let args = DiffCommandLine::try_parse_from(full_argv).unwrap().args;
        let context = CliContext { data_dir: self.dir.path().into(), ..CliContext::default() };
        let mut view = crate::block_on(compare(&args, &context))?;
        // Every run uses another temporary directory, so remove its name from the output.
        let root = format!("{}/", self.dir.path().display());
        for change in &mut view.changes {
            change.at.iter_mut().for_each(|location| *location = location.replace(&root, ""));
            change
                .fields
                .iter_mut()
                .filter_map(|field| field.at.as_mut())
                .for_each(|location| *location = location.replace(&root, ""));
        }
        view.from = view.from.map(|_| "0123456789abcdef".to_owned());
        view.to = view.to.map(|_| "fedcba9876543210".to_owned());
        Ok(view)
    }
}

#[test]
fn a_working_tree_is_compared_with_a_commit_field_by_field() {
    let repo = DiffTestRepo::new(OLD_MANIFESTS);
    repo.write(&new_manifests());
    let view = repo.compare(&["--from", "main"]).unwrap();
    expect_golden("diff.txt", &format_text(&view, Detail::Concise));
    expect_golden("diff-verbose.txt", &format_text(&view, Detail::All));
    expect_golden("diff.md", &format_markdown(&view));
    let json = serde_json::to_string_pretty(&view).unwrap() + "\n";
    assert!(!json.contains("hunter"), "{json}");
    expect_golden("diff.json", &json);
}

#[test]
fn two_commits_are_compared_whatever_the_files_are_now() {
    let repo = DiffTestRepo::new(OLD_MANIFESTS);
    repo.write(&new_manifests());
    repo.git(&["commit", "-q", "-a", "-m", "two"]);
    let diff_of_commits = repo.compare(&["--from", "HEAD~1", "--to", "HEAD"]).unwrap();
    repo.write("not: yaml: at all");
    assert_eq!(repo.compare(&["--from", "HEAD~1", "--to", "main"]).unwrap(), diff_of_commits);
    expect!["1 added, 1 changed"].assert_eq(&changes::format_summary(&diff_of_commits.changes));
    let empty_diff = repo.compare(&["--from", "HEAD", "--to", "main"]).unwrap();
    expect![[r#"
        no differences between 0123456789 and fedcba9876
    "#]]
    .assert_eq(&format_text(&empty_diff, Detail::Concise));
}

#[test]
fn an_unreadable_side_is_an_error_not_a_difference() {
    let repo = DiffTestRepo::new(OLD_MANIFESTS);
    let error_message = |argv: &[&str]| {
        let error = repo.compare(argv).unwrap_err();
        assert_eq!(error.exit(), Exit::ResultUnknown);
        error.message
    };
    expect!["`nowhere` is not a commit in this repository"].assert_eq(&error_message(&["--from", "nowhere"]));
    repo.write("apiVersion: hafen/v1alpha1\nkind: Resorce\n");
    expect!["the manifests are not valid, so there is nothing to compare"]
        .assert_eq(&error_message(&["--from", "main"]));
    let outside_repo = tempfile::tempdir().unwrap();
    let error = PathInWorkingTree::discover(outside_repo.path()).unwrap_err();
    assert!(matches!(error, hafen_source::SourceError::NoRepository { .. }), "{error:?}");
}
