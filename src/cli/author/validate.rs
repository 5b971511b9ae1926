//! `hafen validate`: checks manifests without a cluster and without a network.
//!
//! Input → output: a path → findings on stdout, a summary on stderr, and an exit code: 0 no failure; 1 findings; 2 the
//! path cannot be read, or the findings cannot be written. If a tree contains several clusters, it is loaded once for
//! each of them. A finding in a base that clusters share is printed once.

use crate::error::CliError;
use crate::input::files;
use crate::print::diagnostics::{self, Format};
use crate::print::term;
use hafen_manifest::codes::Code;
use hafen_manifest::{self as manifest, SignersFile, SourceFile, Tree, Waived};
use hafen_model::{AgentCatalogue, Diagnostic, Severity};
use hafen_whatif as whatif;
use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

/// Check manifests
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  hafen validate
  hafen validate manifests/ --deny-warnings
  hafen validate -o sarif > findings.sarif
  hafen validate --agents snapshot -o gitlab > gl-code-quality-report.json")]
pub struct Args {
    /// A folder of manifests, or one file
    #[arg(default_value = ".")]
    pub path: PathBuf,
    /// Output format of the findings
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
    /// Also fail if there are only warnings
    #[arg(long)]
    pub deny_warnings: bool,
    /// Where the metadata of agents comes from
    #[arg(long, value_enum, default_value_t, value_name = "WHOSE")]
    pub agents: Agents,
}

/// The source of the agents' metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Agents {
    /// Installed agents describe themselves; for the others hafen's built-in metadata is used
    #[default]
    Installed,
    /// Only hafen's built-in metadata, so that the result is the same on every machine
    Snapshot,
}

/// Runs the command. Calls `catalogue` once, with the agents that the manifests name, to get their metadata.
pub fn run_with(args: &Args, catalogue: impl FnOnce(&BTreeSet<String>) -> AgentCatalogue) -> u8 {
    let clusters = match read_clusters(&args.path) {
        Ok(clusters) => clusters,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "error: {error}");
            return 2;
        }
    };
    let named: BTreeSet<String> = clusters.iter().flat_map(|(_, tree)| manifest::agents_named(&tree.files)).collect();
    let catalogue = match args.agents {
        Agents::Installed => catalogue(&named),
        Agents::Snapshot => manifest::bundled::complete(AgentCatalogue::default(), &named),
    };
    let several = clusters.len() > 1;
    let checked: Vec<Checked> = clusters.into_iter().map(|(path, tree)| Checked::of(&path, tree, &catalogue)).collect();
    let Checked { files, found, waived } = Checked::together(checked);
    let colour = anstream::AutoStream::choice(&std::io::stdout()) != anstream::ColorChoice::Never;
    let text = diagnostics::render(args.output, &found, &waived, &files, colour);
    match term::print_as_is(&text) {
        // After a closed pipe the exit code still gives the result.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => return CliError::from(error).report() as u8,
        Ok(()) | Err(_) => {}
    }
    let of = if several { " of several clusters" } else { "" };
    let _ = writeln!(std::io::stderr(), "{}", summary(files.len(), of, &found, waived.len()));
    exit_code(&found, args.deny_warnings)
}

/// The files of each cluster below a path, and the folder to which their paths are relative.
fn read_clusters(path: &Path) -> std::io::Result<Vec<(PathBuf, Tree)>> {
    let tree = files::find(path)?;
    let folders = manifest::clusters(&tree.files);
    if folders.is_empty() {
        return Ok(vec![(path.to_owned(), tree)]);
    }
    let read = |folder: String| {
        let path = path.join(folder);
        files::find(&path).map(|tree| (path, tree))
    };
    folders.into_iter().map(read).collect()
}

/// The result of a check. Its paths are relative to the working directory.
struct Checked {
    files: Vec<SourceFile>,
    found: Vec<Diagnostic>,
    waived: Vec<Waived>,
}

impl Checked {
    fn of(path: &Path, tree: Tree, catalogue: &AgentCatalogue) -> Self {
        let mut loaded = manifest::load_tree(&tree, catalogue);
        whatif::check_promises(&mut loaded, &super::simulate::on_all_cores);
        let mut waived = loaded.waived;
        let mut found = loaded.diagnostics;
        found.extend(missing_signers(path, loaded.signers));
        let (files, found) = from_here(path, tree.files, found);
        for waived in &mut waived {
            waived.diagnostic.file = files::from_here(path, &waived.diagnostic.file);
        }
        Self { files, found, waived }
    }

    /// Merges the results of several clusters, with each file and each finding once. Drops the finding that a waiver is
    /// unused if one of the clusters that read the file uses the waiver.
    fn together(mut clusters: Vec<Self>) -> Self {
        let unused = Code::UnusedWaiver.to_string();
        let needed = |finding: &Diagnostic, clusters: &[Self]| {
            let reads = |cluster: &&Self| cluster.files.iter().any(|file| file.path == finding.file);
            finding.code == unused && !clusters.iter().filter(reads).all(|cluster| cluster.found.contains(finding))
        };
        let mut all = Self { files: Vec::new(), found: Vec::new(), waived: Vec::new() };
        for cluster in &clusters {
            for finding in cluster.found.iter().filter(|finding| !needed(finding, &clusters)) {
                if !all.found.contains(finding) {
                    all.found.push(finding.clone());
                }
            }
        }
        let mut known = BTreeSet::new();
        for cluster in &mut clusters {
            all.files.extend(cluster.files.drain(..).filter(|file| known.insert(file.path.clone())));
            for waived in cluster.waived.drain(..) {
                if !all.waived.contains(&waived) {
                    all.waived.push(waived);
                }
            }
        }
        all
    }
}

/// The findings about files of signers that do not exist. Their paths count from the root of the repository. Manifests
/// outside of a repository may be a part of one, so there any folder above them will do, and the finding is a warning.
fn missing_signers(path: &Path, named: Vec<SignersFile>) -> Vec<Diagnostic> {
    // A folder that cannot be found says nothing about the files in it.
    let Ok(real) = std::fs::canonicalize(path) else { return Vec::new() };
    let repository = files::repository(&real);
    let (roots, severity): (Vec<&Path>, _) = match &repository {
        Some(root) => (vec![root], Severity::Error),
        None => (real.ancestors().collect(), Severity::Warning),
    };
    let is_missing = |file: &Path| match std::fs::symlink_metadata(file) {
        Ok(found) => found.is_dir(),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    };
    let missing = named.into_iter().filter(|named| roots.iter().all(|root| is_missing(&root.join(&named.path))));
    missing.map(|named| Diagnostic { severity, ..named.if_missing }).collect()
}

/// Makes paths relative to the working directory, so that editors and code hosts find the files.
fn from_here(
    path: &Path,
    mut files: Vec<SourceFile>,
    mut found: Vec<Diagnostic>,
) -> (Vec<SourceFile>, Vec<Diagnostic>) {
    let join = |file: &str| files::from_here(path, file);
    files.iter_mut().for_each(|file| file.path = join(&file.path));
    found.iter_mut().filter(|found| !found.file.is_empty()).for_each(|found| found.file = join(&found.file));
    (files, found)
}

fn count(found: &[Diagnostic], severity: Severity) -> usize {
    found.iter().filter(|found| found.severity == severity).count()
}

fn summary(files: usize, of: &str, found: &[Diagnostic], waived: usize) -> String {
    let number = |count: usize, word: &str| term::count(count, word, &format!("{word}s"));
    let parts: Vec<String> = [(Severity::Error, "error"), (Severity::Warning, "warning"), (Severity::Note, "note")]
        .iter()
        .map(|(severity, word)| (count(found, *severity), word))
        .filter(|(count, _)| *count > 0)
        .map(|(count, word)| number(count, word))
        .collect();
    let files = number(files, "file");
    let waived = if waived == 0 { String::new() } else { format!(", {waived} waived") };
    let parts = if parts.is_empty() { "no findings".to_owned() } else { parts.join(", ") };
    format!("{files}{of}: {parts}{waived}")
}

fn exit_code(found: &[Diagnostic], deny_warnings: bool) -> u8 {
    let warnings = deny_warnings && count(found, Severity::Warning) > 0;
    u8::from(warnings || count(found, Severity::Error) > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(path: PathBuf, deny_warnings: bool) -> Args {
        Args { path, output: Format::Text, deny_warnings, agents: Agents::Installed }
    }

    fn run(args: &Args) -> u8 {
        run_with(args, |_| AgentCatalogue::default())
    }

    #[test]
    fn the_exit_code_tells_findings_from_not_knowing() {
        let root = hafen_model::testing::repository_path("");
        assert_eq!(run(&args(root.join("manifests/quickstart"), true)), 0);
        assert_eq!(run(&args(root.join("manifests/nowhere"), false)), 2);
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(run(&args(folder.path().into(), false)), 1, "an empty tree");
        let cluster = "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: a }\nspec: {}\n";
        std::fs::write(folder.path().join("a.yaml"), cluster).unwrap();
        assert_eq!(run(&args(folder.path().into(), false)), 0, "no voters is a warning");
        assert_eq!(run(&args(folder.path().into(), true)), 1);
    }

    #[test]
    fn the_catalogue_is_asked_for_the_agents_that_are_named() {
        let root = hafen_model::testing::repository_path("");
        let mut asked = BTreeSet::new();
        run_with(&args(root.join("manifests/quickstart"), false), |names| {
            asked = names.clone();
            AgentCatalogue::default()
        });
        let expected = ["fence_lab", "ocf:heartbeat:IPaddr2", "ocf:heartbeat:nginx"];
        assert_eq!(asked, expected.into_iter().map(String::from).collect());
    }

    #[test]
    fn a_tree_of_several_clusters_is_checked_for_each_and_what_they_share_is_told_once() {
        let folder = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = folder.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let head = |kind: &str, name: &str| {
            format!("apiVersion: hafen/v1alpha1\nkind: {kind}\nmetadata: {{ name: {name} }}\n")
        };
        write("base/cluster.yaml", &format!("{}spec: {{}}\n", head("Cluster", "a")));
        for cluster in ["prod", "test"] {
            write(
                &format!("clusters/{cluster}/o.yaml"),
                &format!("{}spec: {{ bases: [../../base] }}\n", head("Overlay", cluster)),
            );
        }
        let checked = |path: &Path| {
            let all = read_clusters(path).unwrap().into_iter();
            Checked::together(all.map(|(path, tree)| Checked::of(&path, tree, &AgentCatalogue::default())).collect())
        };
        let all = checked(folder.path());
        assert_eq!((all.files.len(), all.found.len()), (3, 1), "no voters, once: {:#?}", all.found);
        assert_eq!(run(&args(folder.path().into(), false)), 0);
        write("clusters/test/o.yaml", &format!("{}spec: {{ bases: [../../gone] }}\n", head("Overlay", "test")));
        assert_eq!(run(&args(folder.path().into(), false)), 1, "one of them is broken");
    }

    #[test]
    fn a_file_of_signers_that_does_not_exist_is_named_with_its_line_and_the_next_step() {
        let folder = tempfile::tempdir().unwrap();
        let cluster = "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: a }\nspec:\n  signatures:\n    \
                       - paths: [\"**\"]\n      signers:\n        files: [keys/admins]\n";
        let manifests = folder.path().join("manifests");
        std::fs::create_dir_all(manifests.join("keys")).unwrap();
        std::fs::write(manifests.join("a.yaml"), cluster).unwrap();
        let told = || {
            let tree = files::find(&manifests).unwrap();
            let found = Checked::of(&manifests, tree, &AgentCatalogue::default()).found;
            found.into_iter().find(|found| found.message.contains("file of signers"))
        };
        let place = |found: &Diagnostic| (found.severity, found.line, found.column);
        let found = told().unwrap();
        assert_eq!(place(&found), (Severity::Warning, 8, 17), "this may be a part of a repository");
        assert!(found.file.ends_with("manifests/a.yaml") && found.message.contains("`keys/admins`"), "{found:?}");
        assert!(found.help.unwrap().ends_with("then `git add keys/admins`"));
        git2::Repository::init(folder.path()).unwrap();
        std::fs::write(manifests.join("keys/admins"), "").unwrap();
        assert_eq!(told().map(|found| place(&found)), Some((Severity::Error, 8, 17)), "not at the root");
        std::fs::create_dir(folder.path().join("keys")).unwrap();
        std::fs::write(folder.path().join("keys/admins"), "").unwrap();
        assert_eq!(told(), None);
    }

    #[test]
    fn paths_are_relative_to_where_the_command_was_run() {
        let file = SourceFile { path: "x.yaml".into(), bytes: Vec::new() };
        let path = |root: &str| from_here(Path::new(root), vec![file.clone()], Vec::new()).0[0].path.clone();
        // Tests run in the directory of their crate, which has a directory `author`.
        assert_eq!(
            (path("."), path("author"), path("./author/")),
            ("x.yaml".into(), "author/x.yaml".into(), "author/x.yaml".into())
        );
        assert_eq!(path("author/x.yaml"), "author/x.yaml");
    }
}
