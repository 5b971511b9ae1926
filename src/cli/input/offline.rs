//! Plans without a daemon, for manifests and a State document, or for a CIB.
//!
//! Input → output: a spec and a state → the result of [`plan::transition`] on stdout, either as JSON for comparison or
//! in the daemon's own form. Exit codes: 0 planned; 2 an input cannot be read.
//!
//! Deliberately absent: dangers and refusals. They belong to a push, and nothing is pushed here.

use super::{cib, files};
use crate::error::{CliError, Exit, Kind};
use crate::print::term;
use hafen_api::differences;
use hafen_api::report::planned;
use hafen_api::types::{DiffView, Impact, OutageView, PlanView, PlannedAction};
use hafen_manifest::{self as manifest, Purpose, SourceFile};
use hafen_model::{self as model, AgentCatalogue, NodeId, Reason, Severity, Spec, text};
use hafen_plan::{self as plan, Action, Op, Turn, Verdict};
use hafen_state::{State, StateDocument};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The options that name a cluster other than the running one.
#[derive(Debug, clap::Args)]
pub struct Elsewhere {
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
pub enum Lines {
    Told,
    /// Skip them for a CIB. This avoids writing and loading its manifests.
    Untold,
}

/// The spec and state of a cluster other than the running one.
#[derive(Debug)]
pub struct Other {
    pub spec: Spec,
    pub state: State,
    /// The differences between the manifests and the target of the cluster. `None` if its target is unknown.
    pub diff: Option<DiffView>,
}

impl Elsewhere {
    /// Reads the spec and state. `None` if no option names another cluster, so the running one is meant.
    pub fn read(&self, manifests: &Path, lines: Lines) -> Result<Option<(Spec, State)>, CliError> {
        Ok(self.read_all(manifests, lines)?.map(|other| (other.spec, other.state)))
    }

    /// Like [`Elsewhere::read`], with the differences between the manifests and the target.
    pub fn read_all(&self, manifests: &Path, lines: Lines) -> Result<Option<Other>, CliError> {
        match (&self.cib, &self.state) {
            (Some(file), _) => {
                let import = cib::read(file, self.now)?;
                cib::tell_losses(&import);
                let spec = if lines == Lines::Told { cib::written(&import) } else { import.spec };
                Ok(Some(Other { spec, state: import.state, diff: None }))
            }
            (None, Some(file)) => read(manifests, file, self.now).map(Some),
            (None, None) if self.now.is_some() => Err(CliError::usage("`--now` needs `--cib` or `--state`")),
            (None, None) => Ok(None),
        }
    }
}

/// Reads a State document.
pub fn document(file: &Path) -> Result<StateDocument, CliError> {
    let could_not = |why: String| CliError::new(Kind::CouldNotTell, format!("`{}`: {why}", file.display()));
    let bytes = std::fs::read(file).map_err(|error| could_not(error.to_string()))?;
    let text = text::decode(bytes).ok_or_else(|| could_not("this is no text".to_owned()))?;
    StateDocument::parse(&text).map_err(|error| could_not(error.to_string()))
}

/// Loads manifests for a plan or a comparison, and prints the errors. `so` completes the error message: what is
/// impossible without valid manifests.
pub fn valid(files: &[SourceFile], manifests: &Path, so: &str) -> Result<Spec, CliError> {
    let loaded = manifest::load_for(Purpose::Plan, files, &AgentCatalogue::default());
    let Some(spec) = loaded.spec else {
        let errors = loaded.diagnostics.iter().filter(|found| found.severity == Severity::Error);
        errors.for_each(|found| term::say(&crate::author::plan::diagnostic(found)));
        return Err(CliError::new(Kind::CouldNotTell, format!("the manifests are not valid, so {so}"))
            .hint("`hafen explain CODE` says more about a finding"));
    };
    let warnings = loaded.diagnostics.iter().filter(|found| found.severity == Severity::Warning).count();
    if warnings > 0 {
        term::say(&format!(
            "{}: `hafen validate {}`",
            term::faint(&term::count(warnings, "warning", "warnings")),
            manifests.display()
        ));
    }
    Ok(spec)
}

/// Reads manifests, and the state of a cluster from a State document.
fn read(manifests: &Path, state: &Path, now: Option<jiff::Timestamp>) -> Result<Other, CliError> {
    let files =
        files::read_from_here(manifests).map_err(|error| CliError::new(Kind::CouldNotTell, error.to_string()))?;
    let mut spec = valid(&files, manifests, "there is no plan")?;
    let document = document(state)?;
    let diff = document.target.as_ref().map(|target| {
        for (agent, traits) in &target.agents {
            // Agents need not be installed here. Take the missing ones from the State document.
            spec.agents.entry(agent.clone()).or_insert_with(|| traits.clone());
        }
        let from = Some(target.revision.to_string());
        DiffView { from, ..differences(&target.documents, &manifest::listing(&files)) }
    });
    let mut state = document.state(&spec);
    if let Some(now) = now {
        state.now_ms = u64::try_from(now.as_millisecond()).unwrap_or(0);
    }
    Ok(Other { spec, state, diff })
}

/// Prints the plan for `-o transition`: the document that is the same for every planner.
pub fn transition(spec: &Spec, state: &State) -> Result<Exit, CliError> {
    term::print_json(&plan::transition(spec, state))?;
    Ok(Exit::Ok)
}

/// The plan in the form that the daemon would give.
pub fn plan(other: &Other) -> PlanView {
    let Some(diff) = &other.diff else { return plan_view(&other.spec, &other.state) };
    let mut view = planned::plan_view(&other.spec, &other.state);
    view.changes = diff.changes.clone();
    let hidden = diff.not_compared.iter();
    view.warnings
        .extend(hidden.map(|field| format!("{field} is hidden in the State document: assumed to be unchanged")));
    view
}

/// The plan for a cluster whose target is unknown, so without changes of manifests.
fn plan_view(spec: &Spec, state: &State) -> PlanView {
    let outcome = plan::transition(spec, state);
    let assignment = &outcome.assignment;
    let at = |name: &str| spec.origin(model::Kind::Resource, name).map(ToString::to_string);
    let name = |action: &Action| action.resource.split(':').next().unwrap_or("").to_owned();
    let reason = |action: &Action, step: Option<&Reason>| {
        let name = name(action);
        let here = |node: &NodeId| action.to.as_ref().or(action.from.as_ref()) == Some(node);
        let first = model::InstanceId { resource: name.as_str().into(), number: None };
        let of = || assignment.placements.range(&first..).take_while(|(id, _)| id.resource == first.resource);
        let placed = of().filter_map(|(_, to)| to.as_ref());
        let reasons: Vec<&Reason> = placed.filter(|to| here(&to.node)).map(|to| &to.reason).collect();
        let verdicts = of().filter_map(|(id, _)| match assignment.verdicts.get(id)? {
            Verdict::Wait(reason) | Verdict::Blocked(reason) => Some(reason.to_string()),
            Verdict::Keep | Verdict::Act => None,
        });
        let known = reasons.first().filter(|reason| ***reason != Reason::InPlace).map(ToString::to_string);
        let step = || step.filter(|reason| **reason != Reason::InPlace).map(ToString::to_string);
        known.or_else(|| verdicts.into_iter().next()).or_else(step).unwrap_or_default()
    };
    let view = |action: &Action, step: Option<&Reason>| PlannedAction {
        impact: impact(action),
        object: action.resource.clone(),
        node: action.to.as_ref().or(action.from.as_ref()).map(ToString::to_string),
        from: action
            .from
            .as_ref()
            .filter(|from| Some(*from) != action.to.as_ref() && action.to.is_some())
            .map(ToString::to_string),
        role: action.to_role,
        reason: reason(action, step),
        at: at(&name(action)),
        takes: None,
        after: Vec::new(),
    };
    let fence = |node: &NodeId| PlannedAction {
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
    let action_of = |entry: usize| entry.checked_sub(outcome.fenced.len());
    let happens = |turn: &&Turn| action_of(turn.entry).is_none_or(|action| !outcome.actions[action].blocked);
    let turns: Vec<&Turn> = outcome.turns.iter().filter(happens).collect();
    let places: BTreeMap<usize, u32> = turns.iter().zip(0..).map(|(turn, place)| (turn.entry, place)).collect();
    let planned = |turn: &&Turn| {
        let mut after: Vec<u32> = turn.after.iter().filter_map(|entry| places.get(entry).copied()).collect();
        after.sort_unstable();
        let planned = match action_of(turn.entry) {
            Some(action) => view(&outcome.actions[action], outcome.reasons[action].as_ref()),
            None => fence(&outcome.fenced[turn.entry]),
        };
        PlannedAction { after, ..planned }
    };
    let actions: Vec<PlannedAction> = turns.iter().map(planned).collect();
    let down = |action: &PlannedAction| OutageView {
        object: action.object.clone(),
        node: action.from.clone().or_else(|| action.node.clone()),
        role: None,
        lasts: None,
        returns: action.impact != Impact::Stop,
        at: action.at.clone(),
    };
    let disturbed = [Impact::Restart, Impact::Move, Impact::Stop];
    let mut outages: Vec<OutageView> = actions.iter().filter(|a| disturbed.contains(&a.impact)).map(down).collect();
    outages.dedup();
    let blocked = outcome.actions.iter().filter(|action| action.blocked).map(|action| {
        let op = format!("{:?}", action.op).to_lowercase();
        format!("{}: {op} is wanted, but something that does not happen would have to come before", action.resource)
    });
    let let_in = outcome.unfenced.iter().map(|node| format!("{node} is to be switched on first"));
    PlanView {
        from: Some("the state".to_owned()),
        actions,
        outages,
        unplaced: planned::unplaced(spec, state, assignment, at),
        warnings: let_in.chain(blocked).collect(),
        ..PlanView::default()
    }
}

fn impact(action: &Action) -> Impact {
    match action.op {
        Op::Start => Impact::Start,
        Op::Stop => Impact::Stop,
        Op::Recover if action.from != action.to => Impact::Move,
        Op::Recover | Op::Restart => Impact::Restart,
        Op::Move => Impact::Move,
        Op::Migrate => Impact::Migrate,
        Op::Reload => Impact::Reload,
        Op::Promote => Impact::Promote,
        Op::Demote | Op::Repromote => Impact::Demote,
    }
}
