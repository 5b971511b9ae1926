//! Plans without a daemon, for manifests and a State document, or for a CIB.
//!
//! Input → output: a spec and a state → the result of [`plan_offline::print_transition`] on stdout, either as JSON for comparison or
//! in the daemon's own form. Exit codes: 0 planned; 2 an input cannot be read.
//!
//! Deliberately absent: dangers and refusals. They belong to a push, and nothing is pushed here.

use super::{cib, manifest_dir};
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use hafen_api::differences;
use hafen_api::report::planned;
use hafen_api::types::{DiffView, Impact, OutageView, PlanView, PlannedAction};
use hafen_manifest::{self as manifest, Purpose, SourceFile};
use hafen_model::{self as model, AgentCatalogue, NodeId, Reason, Severity, Spec, text};
use hafen_plan::{self as plan, SequencedEntry, TransitionAction, TransitionOp, Verdict};
use hafen_state::{State, StateDocument};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The options that name a cluster other than the running one.
#[derive(Debug, clap::Args)]
pub struct OfflineArgs {
    /// Use the cluster that this Pacemaker CIB describes, without a daemon; line numbers are those of the files that
    /// `import pacemaker --out` writes
    #[arg(long, value_name = "FILE", conflicts_with_all = ["path", "state"])]
    cib: Option<PathBuf>,
    /// Use the cluster that this State document describes, without a daemon
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// With `--cib` or `--state`: the time to plan for, such as 2026-11-22T12:00:00Z; default: now for a CIB, the
    /// document's own time for a State document
    #[arg(long, value_name = "TIME")]
    now: Option<jiff::Timestamp>,
}

/// Whether the spec has the line numbers of its objects in the manifests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LineNumbers {
    Needed,
    /// Skip them for a CIB. This avoids writing and loading its manifests.
    Skipped,
}

/// The spec and state of a cluster other than the running one.
#[derive(Debug)]
pub struct OfflineCluster {
    pub spec: Spec,
    pub state: State,
    /// The differences between the manifests and the target of the cluster. `None` if its target is unknown.
    pub diff: Option<DiffView>,
}

impl OfflineArgs {
    /// Reads the spec and state. `None` if no option names another cluster, so the running one is meant.
    pub fn read(&self, manifests: &Path, line_numbers: LineNumbers) -> Result<Option<(Spec, State)>, CliError> {
        Ok(self.read_with_diff(manifests, line_numbers)?.map(|cluster| (cluster.spec, cluster.state)))
    }

    /// Like [`OfflineArgs::read_offline_cluster`], with the differences between the manifests and the target.
    pub fn read_with_diff(
        &self,
        manifests: &Path,
        line_numbers: LineNumbers,
    ) -> Result<Option<OfflineCluster>, CliError> {
        match (&self.cib, &self.state) {
            (Some(file), _) => {
                let import = cib::read(file, self.now)?;
                cib::print_losses(&import);
                let spec =
                    if line_numbers == LineNumbers::Needed { cib::spec_with_origins(&import) } else { import.spec };
                Ok(Some(OfflineCluster { spec, state: import.state, diff: None }))
            }
            (None, Some(file)) => read_offline_cluster(manifests, file, self.now).map(Some),
            (None, None) if self.now.is_some() => Err(CliError::usage("`--now` needs `--cib` or `--state`")),
            (None, None) => Ok(None),
        }
    }
}

/// Reads a State document.
pub fn read_state_document(file: &Path) -> Result<StateDocument, CliError> {
    let read_error =
        |reason: String| CliError::new(CliErrorKind::CouldNotTell, format!("`{}`: {reason}", file.display()));
    let bytes = std::fs::read(file).map_err(|error| read_error(error.to_string()))?;
    let text = text::decode(bytes).ok_or_else(|| read_error("this is no text".to_owned()))?;
    StateDocument::parse(&text).map_err(|error| read_error(error.to_string()))
}

/// Loads manifests for a plan or a comparison, and prints the errors. `so` completes the error message: what is
/// impossible without valid manifests.
pub fn load_valid_spec(files: &[SourceFile], manifests: &Path, consequence: &str) -> Result<Spec, CliError> {
    let loaded = manifest::load_for(Purpose::Plan, files, &AgentCatalogue::default());
    let Some(spec) = loaded.spec else {
        let errors = loaded.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error);
        errors.for_each(|diagnostic| term::print_stderr(&crate::author::plan::format_diagnostic(diagnostic)));
        return Err(CliError::new(
            CliErrorKind::CouldNotTell,
            format!("the manifests are not valid, so {consequence}"),
        )
        .hint("`hafen explain CODE` says more about a finding"));
    };
    let warnings = loaded.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Warning).count();
    if warnings > 0 {
        term::print_stderr(&format!(
            "{}: `hafen validate {}`",
            term::dim(&term::pluralize(warnings, "warning", "warnings")),
            manifests.display()
        ));
    }
    Ok(spec)
}

/// Reads manifests, and the state of a cluster from a State document.
fn read_offline_cluster(
    manifests: &Path,
    state: &Path,
    now: Option<jiff::Timestamp>,
) -> Result<OfflineCluster, CliError> {
    let files = manifest_dir::read_relative_to_cwd(manifests)
        .map_err(|error| CliError::new(CliErrorKind::CouldNotTell, error.to_string()))?;
    let mut spec = load_valid_spec(&files, manifests, "there is no plan")?;
    let document = read_state_document(state)?;
    let diff = document.target.as_ref().map(|target| {
        for (agent, traits) in &target.agents {
            // Agents need not be installed here. Take the missing ones from the State document.
            spec.agents.entry(agent.clone()).or_insert_with(|| traits.clone());
        }
        let from = Some(target.revision.to_string());
        DiffView { from, ..differences(&target.documents, &manifest::listing(&files)) }
    });
    let mut state = document.to_state(&spec);
    if let Some(now) = now {
        state.now_ms = u64::try_from(now.as_millisecond()).unwrap_or(0);
    }
    Ok(OfflineCluster { spec, state, diff })
}

/// Prints the plan for `-o transition`: the document that is the same for every planner.
pub fn print_transition(spec: &Spec, state: &State) -> Result<Exit, CliError> {
    term::print_json(&plan::transition(spec, state))?;
    Ok(Exit::Ok)
}

/// The plan in the form that the daemon would give.
pub fn plan_offline(cluster: &OfflineCluster) -> PlanView {
    let Some(diff) = &cluster.diff else { return plan_without_target(&cluster.spec, &cluster.state) };
    let mut view = planned::plan_view(&cluster.spec, &cluster.state);
    view.changes = diff.changes.clone();
    let hidden = diff.not_compared.iter();
    view.warnings
        .extend(hidden.map(|field| format!("{field} is hidden in the State document: assumed to be unchanged")));
    view
}

/// The plan for a cluster whose target is unknown, so without changes of manifests.
fn plan_without_target(spec: &Spec, state: &State) -> PlanView {
    let outcome = plan::transition(spec, state);
    let assignment = &outcome.assignment;
    let origin_of = |name: &str| spec.origin(model::Kind::Resource, name).map(ToString::to_string);
    let resource_name = |action: &TransitionAction| action.resource.split(':').next().unwrap_or("").to_owned();
    let reason_for = |action: &TransitionAction, step_reason: Option<&Reason>| {
        let name = resource_name(action);
        let is_action_node = |node: &NodeId| action.to.as_ref().or(action.from.as_ref()) == Some(node);
        let first_instance = model::InstanceId { resource: name.as_str().into(), number: None };
        let placements_of_resource = || {
            assignment.placements.range(&first_instance..).take_while(|(id, _)| id.resource == first_instance.resource)
        };
        let placements = placements_of_resource().filter_map(|(_, placement)| placement.as_ref());
        let reasons: Vec<&Reason> =
            placements.filter(|placement| is_action_node(&placement.node)).map(|placement| &placement.reason).collect();
        let verdicts = placements_of_resource().filter_map(|(id, _)| match assignment.verdicts.get(id)? {
            Verdict::Wait(reason) | Verdict::Blocked(reason) => Some(reason.to_string()),
            Verdict::Keep | Verdict::Act => None,
        });
        let placement_reason = reasons.first().filter(|reason| ***reason != Reason::InPlace).map(ToString::to_string);
        let step_reason = || step_reason.filter(|reason| **reason != Reason::InPlace).map(ToString::to_string);
        placement_reason.or_else(|| verdicts.into_iter().next()).or_else(step_reason).unwrap_or_default()
    };
    let action_view = |action: &TransitionAction, step_reason: Option<&Reason>| PlannedAction {
        impact: impact_of(action),
        object: action.resource.clone(),
        node: action.to.as_ref().or(action.from.as_ref()).map(ToString::to_string),
        from: action
            .from
            .as_ref()
            .filter(|from| Some(*from) != action.to.as_ref() && action.to.is_some())
            .map(ToString::to_string),
        role: action.to_role,
        reason: reason_for(action, step_reason),
        at: origin_of(&resource_name(action)),
        takes: None,
        after: Vec::new(),
    };
    let fence_view = |node: &NodeId| PlannedAction {
        impact: Impact::Fence,
        object: node.to_string(),
        node: Some(node.to_string()),
        from: None,
        role: None,
        reason: Reason::NodeLost { node: node.clone() }.to_string(),
        at: spec.origin(model::Kind::Node, node.as_str()).map(ToString::to_string),
        takes: None,
        after: Vec::new(),
    };
    let action_index = |entry: usize| entry.checked_sub(outcome.fenced.len());
    let is_runnable =
        |turn: &&SequencedEntry| action_index(turn.entry).is_none_or(|index| !outcome.actions[index].blocked);
    let turns: Vec<&SequencedEntry> = outcome.sequence.iter().filter(is_runnable).collect();
    let position_by_entry: BTreeMap<usize, u32> =
        turns.iter().zip(0..).map(|(turn, position)| (turn.entry, position)).collect();
    let turn_view = |turn: &&SequencedEntry| {
        let mut after: Vec<u32> = turn.after.iter().filter_map(|entry| position_by_entry.get(entry).copied()).collect();
        after.sort_unstable();
        let planned_action = match action_index(turn.entry) {
            Some(index) => action_view(&outcome.actions[index], outcome.reasons[index].as_ref()),
            None => fence_view(&outcome.fenced[turn.entry]),
        };
        PlannedAction { after, ..planned_action }
    };
    let actions: Vec<PlannedAction> = turns.iter().map(turn_view).collect();
    let outage_view = |action: &PlannedAction| OutageView {
        object: action.object.clone(),
        node: action.from.clone().or_else(|| action.node.clone()),
        role: None,
        lasts: None,
        returns: action.impact != Impact::Stop,
        at: action.at.clone(),
    };
    let disruptive_impacts = [Impact::Restart, Impact::Move, Impact::Stop];
    let mut outages: Vec<OutageView> =
        actions.iter().filter(|a| disruptive_impacts.contains(&a.impact)).map(outage_view).collect();
    outages.dedup();
    let blocked_warnings = outcome.actions.iter().filter(|action| action.blocked).map(|action| {
        let op = format!("{:?}", action.op).to_lowercase();
        format!("{}: {op} is wanted, but something that does not happen would have to come before", action.resource)
    });
    let unfence_warnings = outcome.unfenced.iter().map(|node| format!("{node} is to be switched on first"));
    PlanView {
        from: Some("the state".to_owned()),
        actions,
        outages,
        unplaced: planned::unplaced_instances(spec, state, assignment, origin_of),
        warnings: unfence_warnings.chain(blocked_warnings).collect(),
        ..PlanView::default()
    }
}

fn impact_of(action: &TransitionAction) -> Impact {
    match action.op {
        TransitionOp::Start => Impact::Start,
        TransitionOp::Stop => Impact::Stop,
        TransitionOp::Recover if action.from != action.to => Impact::Move,
        TransitionOp::Recover | TransitionOp::Restart => Impact::Restart,
        TransitionOp::Move => Impact::Move,
        TransitionOp::Migrate => Impact::Migrate,
        TransitionOp::Reload => Impact::Reload,
        TransitionOp::Promote => Impact::Promote,
        TransitionOp::Demote | TransitionOp::Repromote => Impact::Demote,
    }
}
