//! `hafen validate`: checks manifests without a cluster and without a network.
//!
//! Findings go to stdout, and a summary goes to stderr. Exit codes: 0 the manifests pass; 1 a finding makes them fail;
//! 2 the path cannot be read, or the findings cannot be written. If the directory contains several clusters, each
//! cluster is checked separately. If several clusters share an overlay base, a finding in that base is printed once.

use crate::error::{CliError, Exit};
use crate::input::manifest_dir;
use crate::print::diagnostics::{self, DiagnosticsFormat, count_with_severity};
use crate::print::term;
use hafen_manifest::codes::Code;
use hafen_manifest::{self as manifest, SignersFile, SourceFile, SourceTree, Waived};
use hafen_model::{AgentCatalogue, Diagnostic, Severity};
use hafen_whatif as whatif;
use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

/// Check manifests for errors
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  hafen validate
  hafen validate manifests/ --deny-warnings
  hafen validate -o sarif > findings.sarif
  hafen validate --agents snapshot -o gitlab > gl-code-quality-report.json")]
pub struct ValidateArgs {
    /// A directory of manifests, or one file
    #[arg(default_value = ".")]
    pub path: PathBuf,
    /// Output format of the findings
    #[arg(short, long, value_enum, default_value_t)]
    pub output: DiagnosticsFormat,
    /// Also fail if there are only warnings
    #[arg(long)]
    pub deny_warnings: bool,
    /// Where the metadata of agents comes from
    #[arg(long, value_enum, default_value_t, value_name = "SOURCE")]
    pub agents: AgentMetadataSource,
}

/// The source of the agents' metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum AgentMetadataSource {
    /// Read the metadata of installed agents, and use hafen's built-in metadata for all others
    #[default]
    Installed,
    /// Use only hafen's built-in metadata, so that the result is the same on every machine
    Snapshot,
}

/// Runs the command. Calls `catalogue` once, with the agents that the manifests name, to get their metadata.
pub fn run_with_agent_catalogue(
    args: &ValidateArgs,
    catalogue: impl FnOnce(&BTreeSet<String>) -> AgentCatalogue,
) -> Exit {
    let clusters = match read_manifests_per_cluster(&args.path) {
        Ok(clusters) => clusters,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "error: {error}");
            return Exit::ResultUnknown;
        }
    };
    let agent_names: BTreeSet<String> =
        clusters.iter().flat_map(|(_, tree)| manifest::referenced_agents(&tree.files)).collect();
    let catalogue = match args.agents {
        AgentMetadataSource::Installed => catalogue(&agent_names),
        AgentMetadataSource::Snapshot => manifest::agent_snapshot::complete(AgentCatalogue::default(), &agent_names),
    };
    let has_several_clusters = clusters.len() > 1;
    let results: Vec<ValidationResult> =
        clusters.into_iter().map(|(path, tree)| ValidationResult::check(&path, tree, &catalogue)).collect();
    let ValidationResult { files, diagnostics, waived } = ValidationResult::merge(results);
    let use_colour = anstream::AutoStream::choice(&std::io::stdout()) != anstream::ColorChoice::Never;
    let text = diagnostics::render(args.output, &diagnostics, &waived, &files, use_colour);
    match term::print_raw(&text) {
        // A closed stdout pipe is no error: the exit code must still report the result of the validation.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => return CliError::from(error).report(),
        Ok(()) | Err(_) => {}
    }
    let cluster_suffix = if has_several_clusters { " in several clusters" } else { "" };
    let _ = writeln!(std::io::stderr(), "{}", format_summary(files.len(), cluster_suffix, &diagnostics, waived.len()));
    exit_code(&diagnostics, args.deny_warnings)
}

/// Reads the manifest files of each cluster below `path`. Each entry is a cluster's directory and its files, whose
/// paths are relative to that directory.
fn read_manifests_per_cluster(path: &Path) -> std::io::Result<Vec<(PathBuf, SourceTree)>> {
    let tree = manifest_dir::scan_manifest_tree(path)?;
    let cluster_dirs = manifest::cluster_dirs(&tree.files);
    if cluster_dirs.is_empty() {
        return Ok(vec![(path.to_owned(), tree)]);
    }
    let mut clusters = Vec::new();
    for dir in cluster_dirs {
        let cluster_path = path.join(dir);
        let tree = manifest_dir::scan_manifest_tree(&cluster_path)?;
        clusters.push((cluster_path, tree));
    }
    Ok(clusters)
}

/// The validated files and their findings. All paths are relative to the working directory.
struct ValidationResult {
    files: Vec<SourceFile>,
    diagnostics: Vec<Diagnostic>,
    waived: Vec<Waived>,
}

impl ValidationResult {
    fn check(path: &Path, tree: SourceTree, catalogue: &AgentCatalogue) -> Self {
        let mut loaded = manifest::load_source_tree(&tree, catalogue);
        whatif::check_availability_requirements(&mut loaded, &super::simulate::run_on_all_cores);
        let mut waived = loaded.waived;
        let mut diagnostics = loaded.diagnostics;
        diagnostics.extend(missing_signer_file_findings(path, loaded.signers));
        let (files, diagnostics) = relative_to_cwd(path, tree.files, diagnostics);
        for waived in &mut waived {
            waived.diagnostic.file = manifest_dir::relative_to_cwd(path, &waived.diagnostic.file);
        }
        Self { files, diagnostics, waived }
    }

    /// Whether this cluster includes the file that `finding` is about, but did not report that finding.
    fn includes_file_without_this_finding(&self, finding: &Diagnostic) -> bool {
        self.files.iter().any(|file| file.path == finding.file) && !self.diagnostics.contains(finding)
    }

    /// Merges the results of several clusters and removes duplicate files and findings. An "unused waiver" finding is
    /// dropped if another cluster includes the same file and needs the waiver.
    fn merge(mut clusters: Vec<Self>) -> Self {
        let unused_waiver_code = Code::UnusedWaiver.to_string();
        let mut merged = Self { files: Vec::new(), diagnostics: Vec::new(), waived: Vec::new() };
        for cluster in &clusters {
            for finding in &cluster.diagnostics {
                if finding.code == unused_waiver_code
                    && clusters.iter().any(|other| other.includes_file_without_this_finding(finding))
                {
                    continue;
                }
                if !merged.diagnostics.contains(finding) {
                    merged.diagnostics.push(finding.clone());
                }
            }
        }
        let mut seen_paths = BTreeSet::new();
        for cluster in &mut clusters {
            merged.files.extend(cluster.files.drain(..).filter(|file| seen_paths.insert(file.path.clone())));
            for waived in cluster.waived.drain(..) {
                if !merged.waived.contains(&waived) {
                    merged.waived.push(waived);
                }
            }
        }
        merged
    }
}

/// Returns a finding for each allowed-signers file that the manifests name but that does not exist. The paths of these
/// files are relative to the root of the repository.
///
/// Manifests outside a git repository may have been copied from one, so the root is unknown. In that case every parent
/// directory is tried as the root, and the finding is only a warning.
fn missing_signer_file_findings(path: &Path, signer_files: Vec<SignersFile>) -> Vec<Diagnostic> {
    // If `path` cannot be resolved, it is unknown whether the allowed-signers files exist, so report nothing.
    let Ok(real_path) = std::fs::canonicalize(path) else { return Vec::new() };
    let repository = manifest_dir::repository_root(&real_path);
    let (possible_roots, severity): (Vec<&Path>, _) = match &repository {
        Some(root) => (vec![root], Severity::Error),
        None => (real_path.ancestors().collect(), Severity::Warning),
    };

    let missing_files = signer_files
        .into_iter()
        .filter(|signers| possible_roots.iter().all(|root| is_file_missing(&root.join(&signers.path))));
    missing_files.map(|signers| Diagnostic { severity, ..signers.finding_if_missing }).collect()
}

fn is_file_missing(file: &Path) -> bool {
    match std::fs::symlink_metadata(file) {
        Ok(metadata) => metadata.is_dir(),
        Err(error) => manifest_dir::is_not_found(&error),
    }
}

/// Makes paths relative to the working directory, so that editors and code hosts find the files.
fn relative_to_cwd(
    path: &Path,
    mut files: Vec<SourceFile>,
    mut diagnostics: Vec<Diagnostic>,
) -> (Vec<SourceFile>, Vec<Diagnostic>) {
    for file in &mut files {
        file.path = manifest_dir::relative_to_cwd(path, &file.path);
    }
    for diagnostic in &mut diagnostics {
        // A finding about the manifests as a whole has no file name.
        if !diagnostic.file.is_empty() {
            diagnostic.file = manifest_dir::relative_to_cwd(path, &diagnostic.file);
        }
    }
    (files, diagnostics)
}

fn format_summary(file_count: usize, cluster_suffix: &str, diagnostics: &[Diagnostic], waived_count: usize) -> String {
    let mut parts = Vec::new();
    for (severity, noun) in [(Severity::Error, "error"), (Severity::Warning, "warning"), (Severity::Note, "note")] {
        let count = count_with_severity(diagnostics, severity);
        if count > 0 {
            parts.push(term::pluralize(count, noun, &format!("{noun}s")));
        }
    }
    let files_text = term::pluralize(file_count, "file", "files");
    let waived_note = if waived_count == 0 { String::new() } else { format!(", {waived_count} suppressed") };
    let findings_text = if parts.is_empty() { "no findings".to_owned() } else { parts.join(", ") };
    format!("{files_text}{cluster_suffix}: {findings_text}{waived_note}")
}

fn exit_code(diagnostics: &[Diagnostic], deny_warnings: bool) -> Exit {
    let has_denied_warnings = deny_warnings && count_with_severity(diagnostics, Severity::Warning) > 0;
    let has_errors = count_with_severity(diagnostics, Severity::Error) > 0;
    if has_errors || has_denied_warnings { Exit::NegativeResult } else { Exit::Ok }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn args(path: PathBuf, deny_warnings: bool) -> ValidateArgs {
        ValidateArgs { path, output: DiagnosticsFormat::Text, deny_warnings, agents: AgentMetadataSource::Installed }
    }

    fn run(args: &ValidateArgs) -> Exit {
        run_with_agent_catalogue(args, |_| AgentCatalogue::default())
    }

    #[test]
    fn the_exit_code_distinguishes_findings_from_unreadable_input() {
        let root = hafen_model::testing::repository_path("");
        assert_eq!(run(&args(root.join("manifests/quickstart"), true)), Exit::Ok);
        assert_eq!(run(&args(root.join("manifests/nowhere"), false)), Exit::ResultUnknown);
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(run(&args(dir.path().into(), false)), Exit::NegativeResult, "an empty tree");
        let cluster_manifest = "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: a }\nspec: {}\n";
        std::fs::write(dir.path().join("a.yaml"), cluster_manifest).unwrap();
        assert_eq!(run(&args(dir.path().into(), false)), Exit::Ok, "no voters is a warning");
        assert_eq!(run(&args(dir.path().into(), true)), Exit::NegativeResult);
    }

    #[test]
    fn the_catalogue_is_asked_for_the_agents_that_are_named() {
        let root = hafen_model::testing::repository_path("");
        let mut requested_agents = BTreeSet::new();
        run_with_agent_catalogue(&args(root.join("manifests/quickstart"), false), |names| {
            requested_agents = names.clone();
            AgentCatalogue::default()
        });
        let expected = ["fence_lab", "ocf:heartbeat:IPaddr2"];
        assert_eq!(requested_agents, expected.into_iter().map(String::from).collect());
    }

    #[test]
    fn each_cluster_is_checked_and_shared_findings_are_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let write_file = |path: &str, text: &str| {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let document_header = |kind: &str, name: &str| {
            format!("apiVersion: hafen/v1alpha1\nkind: {kind}\nmetadata: {{ name: {name} }}\n")
        };
        write_file("base/cluster.yaml", &format!("{}spec: {{}}\n", document_header("Cluster", "a")));
        for cluster in ["prod", "test"] {
            write_file(
                &format!("clusters/{cluster}/o.yaml"),
                &format!("{}spec: {{ bases: [../../base] }}\n", document_header("Overlay", cluster)),
            );
        }
        let validate = |path: &Path| {
            let clusters = read_manifests_per_cluster(path).unwrap().into_iter();
            ValidationResult::merge(
                clusters.map(|(path, tree)| ValidationResult::check(&path, tree, &AgentCatalogue::default())).collect(),
            )
        };
        let result = validate(dir.path());
        assert_eq!(
            (result.files.len(), result.diagnostics.len()),
            (3, 1),
            "no voters, once: {:#?}",
            result.diagnostics
        );
        assert_eq!(run(&args(dir.path().into(), false)), Exit::Ok);
        write_file(
            "clusters/test/o.yaml",
            &format!("{}spec: {{ bases: [../../gone] }}\n", document_header("Overlay", "test")),
        );
        assert_eq!(run(&args(dir.path().into(), false)), Exit::NegativeResult, "one of them is broken");
    }

    #[test]
    fn a_file_of_signers_that_does_not_exist_is_named_with_its_line_and_the_next_step() {
        let dir = tempfile::tempdir().unwrap();
        let cluster_manifest = "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: a }\nspec:\n  signatures:\n    \
                       - paths: [\"**\"]\n      signers:\n        files: [keys/admins]\n";
        let manifests_dir = dir.path().join("manifests");
        std::fs::create_dir_all(manifests_dir.join("keys")).unwrap();
        std::fs::write(manifests_dir.join("a.yaml"), cluster_manifest).unwrap();
        let find_signers_finding = || {
            let tree = manifest_dir::scan_manifest_tree(&manifests_dir).unwrap();
            let diagnostics = ValidationResult::check(&manifests_dir, tree, &AgentCatalogue::default()).diagnostics;
            diagnostics.into_iter().find(|diagnostic| diagnostic.code == Code::BadSignatureRule.to_string())
        };
        let severity_and_position = |diagnostic: &Diagnostic| (diagnostic.severity, diagnostic.line, diagnostic.column);
        let diagnostic = find_signers_finding().unwrap();
        assert_eq!(
            severity_and_position(&diagnostic),
            (Severity::Warning, 8, 17),
            "this may be a part of a repository"
        );
        assert!(
            diagnostic.file.ends_with("manifests/a.yaml") && diagnostic.message.contains("keys/admins"),
            "{diagnostic:?}"
        );
        expect!["list the signers in `keys/admins` (relative to the repository root), one per line (`ada@example.org ssh-ed25519 AAAA…`); then run `git add keys/admins`"].assert_eq(&diagnostic.help.unwrap());
        git2::Repository::init(dir.path()).unwrap();
        std::fs::write(manifests_dir.join("keys/admins"), "").unwrap();
        assert_eq!(
            find_signers_finding().map(|diagnostic| severity_and_position(&diagnostic)),
            Some((Severity::Error, 8, 17)),
            "not at the root"
        );
        std::fs::create_dir(dir.path().join("keys")).unwrap();
        std::fs::write(dir.path().join("keys/admins"), "").unwrap();
        assert_eq!(find_signers_finding(), None);
    }

    #[test]
    fn paths_are_relative_to_where_the_command_was_run() {
        let file = SourceFile { path: "x.yaml".into(), bytes: Vec::new() };
        let path =
            |argument: &str| relative_to_cwd(Path::new(argument), vec![file.clone()], Vec::new()).0[0].path.clone();
        // Tests run in the directory of their crate, which has a directory `author`.
        assert_eq!(
            (path("."), path("author"), path("./author/")),
            ("x.yaml".into(), "author/x.yaml".into(), "author/x.yaml".into())
        );
        assert_eq!(path("author/x.yaml"), "author/x.yaml");
    }
}
