//! Plans without a daemon, for manifests and a State document, or for a CIB.
//!
//! The plan has either the form that the daemon returns ([`plan_without_daemon`]), or is JSON for comparison with other
//! planners ([`print_transition_json`]). Exit codes: 0 planned; 2 an input cannot be read.
//!
//! The safety checks that can refuse a push are not run, because nothing is pushed here.

use super::{cib, manifest_dir, transition_view, unreadable_file_error};
use crate::error::{CliError, Exit};
use crate::print::{diagnostics, term};
use hafen_api::differences;
use hafen_api::report::planned;
use hafen_api::types::{DiffView, PlanView};
use hafen_manifest::{self as manifest, Purpose, SourceFile};
use hafen_model::scenario::Scenario;
use hafen_model::{AgentCatalogue, ManifestListing, Severity, Spec, text};
use hafen_plan as plan;
use hafen_state::{State, StateDocument, StateOrigin};
use std::path::{Path, PathBuf};

/// The options that read a cluster from a file instead of asking the running daemon.
#[derive(Debug, clap::Args)]
pub struct OfflineArgs {
    /// Read the cluster from this Pacemaker CIB instead of the daemon; line numbers refer to the files that
    /// `import pacemaker --for-planning --out` writes
    #[arg(long, value_name = "FILE", conflicts_with_all = ["path", "state"])]
    cib: Option<PathBuf>,
    /// Read the cluster from this state file (see `hafen status --export`) instead of the daemon
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// With `--cib` or `--state`: the time to plan for, such as 2026-11-22T12:00:00Z; default: now for a CIB, the time
    /// of the export for a state file
    #[arg(long, value_name = "TIME")]
    now: Option<jiff::Timestamp>,
}

/// Whether the caller needs to know the manifest file and line of each object in the spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineNumbers {
    Needed,
    /// No line numbers are needed. For a CIB, this saves generating manifests and loading them again.
    Skipped,
}

/// The spec and state of a cluster that was read from a CIB or a State document.
#[derive(Debug)]
pub struct ClusterFromFile {
    pub spec: Spec,
    pub state: State,
    /// The differences between the manifests and the target of the cluster. `None` if its target is unknown.
    pub diff: Option<DiffView>,
}

impl OfflineArgs {
    /// Reads the spec and state from `--cib` or `--state`. Returns `None` if neither is given; the caller then asks the
    /// daemon.
    pub fn read(&self, manifests_path: &Path, line_numbers: LineNumbers) -> Result<Option<(Spec, State)>, CliError> {
        Ok(self.read_cluster_with_diff(manifests_path, line_numbers)?.map(|cluster| (cluster.spec, cluster.state)))
    }

    /// Like [`OfflineArgs::read`], with the differences between the manifests and the target.
    pub fn read_cluster_with_diff(
        &self,
        manifests_path: &Path,
        line_numbers: LineNumbers,
    ) -> Result<Option<ClusterFromFile>, CliError> {
        if let Some(file) = &self.cib {
            let import = cib::read(file, self.now)?;
            cib::print_import_losses(&import);
            let spec = match line_numbers {
                LineNumbers::Needed => cib::spec_with_manifest_positions(&import),
                LineNumbers::Skipped => import.spec,
            };
            return Ok(Some(ClusterFromFile { spec, state: import.state, diff: None }));
        }
        if let Some(file) = &self.state {
            return read_cluster_from_state_file(manifests_path, file, self.now).map(Some);
        }
        if self.now.is_some() {
            return Err(CliError::usage("`--now` needs `--cib` or `--state`"));
        }
        Ok(None)
    }
}

/// Reads a State document.
pub fn read_state_document(file: &Path) -> Result<StateDocument, CliError> {
    let path = if file.as_os_str() == "-" { Path::new("/dev/stdin") } else { file };
    let bytes = std::fs::read(path).map_err(|error| unreadable_file_error(file, error))?;
    let text = text::decode(bytes).ok_or_else(|| unreadable_file_error(file, "not a text file"))?;
    StateDocument::parse(&text).map_err(|error| unreadable_file_error(file, error))
}

/// Like [`load_for_planning`], without the scenarios.
pub fn load_valid_spec(files: &[SourceFile], manifests_path: &Path, consequence: &str) -> Result<Spec, CliError> {
    let (spec, _) = load_for_planning(files, manifests_path, consequence)?;
    Ok(spec)
}

/// Loads manifests, and prints their errors or the number of their warnings on stderr. An error that blocks only
/// deployment, not planning, counts as a warning.
///
/// `manifests_path` is the path to name in messages. `consequence` completes the error "the manifests are not valid, so
/// …".
pub fn load_for_planning(
    files: &[SourceFile],
    manifests_path: &Path,
    consequence: &str,
) -> Result<(Spec, Vec<Scenario>), CliError> {
    let loaded = manifest::load_for_purpose(Purpose::Plan, files, &AgentCatalogue::default());
    let Some(spec) = loaded.spec else {
        diagnostics::print_errors(&loaded.diagnostics);
        return Err(CliError::invalid_manifests(consequence, &loaded.diagnostics));
    };
    let warning_count = diagnostics::count_with_severity(&loaded.diagnostics, Severity::Warning);
    if warning_count > 0 {
        let warnings = term::pluralize(warning_count, "warning", "warnings");
        term::print_stderr(&format!("{}; see `hafen validate {}`", term::dim(&warnings), manifests_path.display()));
    }
    Ok((spec, loaded.scenarios))
}

/// Reads manifests, and the state of a cluster from a State document.
fn read_cluster_from_state_file(
    manifests_path: &Path,
    state_file: &Path,
    now: Option<jiff::Timestamp>,
) -> Result<ClusterFromFile, CliError> {
    let files = manifest_dir::read_with_cwd_relative_paths(manifests_path).map_err(CliError::result_unknown)?;
    let mut spec = load_valid_spec(&files, manifests_path, "no plan can be computed")?;
    let document = read_state_document(state_file)?;
    let mut diff = None;
    if let Some(target) = &document.target {
        for (agent, agent_traits) in &target.agents {
            // The resource agents may not be installed on this machine. Take missing agent metadata from the State
            // document.
            spec.agents.entry(agent.clone()).or_insert_with(|| agent_traits.clone());
        }
        let from = Some(target.revision.to_string());
        diff = Some(DiffView { from, ..differences(&target.documents, &manifest::listing(&files)) });
    } else if document.origin == Some(StateOrigin::Cluster) {
        diff = Some(differences(&ManifestListing::default(), &manifest::listing(&files)));
    }
    let mut state = document.to_state(&spec);
    if let Some(now) = now {
        state.suppose().set_time(term::unix_ms(now));
    }
    Ok(ClusterFromFile { spec, state, diff })
}

/// Prints the plan for `-o transition`: a JSON document for comparison with other planners, such as Pacemaker's.
pub fn print_transition_json(spec: &Spec, state: &State) -> Result<Exit, CliError> {
    term::print_json(&plan::transition(spec, state))?;
    Ok(Exit::Ok)
}

/// Computes a plan locally, as the same [`PlanView`] that the daemon would return.
pub fn plan_without_daemon(cluster: &ClusterFromFile) -> PlanView {
    let Some(diff) = &cluster.diff else { return transition_view::plan_view(&cluster.spec, &cluster.state) };
    let spec = planned::spec_for_cluster(cluster.spec.clone(), &cluster.state);
    let mut view = planned::plan_view(&spec, &cluster.state);
    view.changes = diff.changes.clone();
    view.skipped_checks = vec![
        "signatures, change windows, removals, suspensions and rollbacks, because this plan is offline".to_owned(),
        format!("{}, because this plan is offline", planned::NODE_CHECKS),
    ];
    if !diff.not_compared.is_empty() {
        let fields = diff.not_compared.join(", ");
        view.skipped_checks.push(format!("changes of {fields}, because the state file hides their values"));
    }
    for field in diff.not_compared.iter().filter(|field| field.starts_with("Resource")) {
        view.unknown_effects.push(format!(
            "the state file hides {field}, whose change would restart the service; move it to `secrets`"
        ));
    }
    view
}
