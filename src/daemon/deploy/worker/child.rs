//! The worker process. It knows only what the daemon sends it, and changes nothing.

use super::protocol::{
    self, CheckResult, EncodedFile, EncodedSpec, LoadInput, PlanInput, Request, TargetFiles, Task, UnreadableTarget,
};
use crate::deploy::refusal::{PlannedRefusal, PushRefusal};
use hafen_api::differences;
use hafen_api::report::planned::file_changes::changed_files;
use hafen_api::report::planned::{plan_id, plan_view, spec_for_cluster};
use hafen_api::types::DiffView;
use hafen_manifest::{self as manifest, SourceFile, SourceTree};
use hafen_model::{ManifestListing, NodeId, Spec};
use hafen_plan::{TargetProposal, WaivedChecks, check_target};
use hafen_source::receive::PushOptions;
use hafen_state::State;
use hafen_state::storage::snapshot;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, BufRead, Write};

/// The hidden command of the program `hafen` that calls [`run_worker`].
pub const WORKER_COMMAND: &str = "check-manifests";

/// The worker's side of the [`protocol`].
pub fn run_worker() -> io::Result<()> {
    let Request { task, limits, files, skipped } = receive()?;
    hafen_agent::child::limits::limit_this_process(limits.max_memory_bytes, limits.niceness)?;
    let tree = SourceTree { files: EncodedFile::into_files(files), skipped };
    send(&manifest::referenced_agents(&tree.files))?;

    let LoadInput { catalogue, first_version_guests } = receive()?;
    let mut loaded = manifest::load_for_cluster(&tree, &catalogue, &first_version_guests);
    if matches!(task, Task::Check { .. }) {
        hafen_whatif::check_availability_requirements(&mut loaded, &hafen_whatif::run_sequentially);
    }
    send(&())?;

    let PlanInput { state, target, now_ms } = receive()?;
    let state = snapshot::decode(&state.0).map_err(io::Error::other)?;
    let spec = loaded.spec.map(|spec| spec_for_cluster(spec, &state));
    let Task::Check { options, proposer } = task else {
        let mut diff = diff_with_target(target, &tree.files);
        if let (Ok(diff), Some(spec)) = (&mut diff, &spec) {
            diff.files = changed_files(spec, &state);
        }
        return send(&diff);
    };
    let mut result = CheckResult { diagnostics: loaded.diagnostics, ..CheckResult::default() };
    if let Some(spec) = spec {
        let mut plan = plan_view(&spec, &state);
        match diff_with_target(target, &tree.files) {
            Ok(diff) => plan.changes = diff.changes,
            Err(error) => {
                plan.warnings.push(format!("cannot compare the manifests with the deployed revision: {error}"))
            }
        }
        let refusal = changed_plan_refusal(&spec, &state, &options)
            .or_else(|| planner_refusal(&spec, &state, &options, &proposer, now_ms));
        result.refusal = refusal.as_ref().map(PlannedRefusal::new);
        result.plan = Some(plan);
        result.spec = Some(EncodedSpec::new(&spec));
    }
    send(&result)
}

/// The documents and fields that differ from the target. Before the first push, every document counts as added.
fn diff_with_target(target: TargetFiles, files: &[SourceFile]) -> Result<DiffView, UnreadableTarget> {
    let (from, old_listing) = match target {
        TargetFiles::NoTarget => (None, ManifestListing::default()),
        TargetFiles::Read { revision, files } => {
            (Some(revision.to_string()), manifest::listing(&EncodedFile::into_files(files)))
        }
        TargetFiles::Unreadable(error) => return Err(error),
    };
    Ok(DiffView { from, ..differences(&old_listing, &manifest::listing(files)) })
}

/// Refuses a push if its plan is no longer the plan that the user approved with `-o plan=ID`. The inputs of the plan
/// may still change after this check. Only a change of the target commit is caught later, when the log applies
/// `SetTarget`.
fn changed_plan_refusal(spec: &Spec, state: &State, options: &PushOptions) -> Option<PushRefusal> {
    let agreed_plan = options.plan?;
    let changed_input = agreed_plan.first_changed_input(&plan_id(spec, state))?;
    Some(PushRefusal::PlanChanged { agreed_plan: Box::new(agreed_plan), changed_input })
}

/// Returns a refusal if the planner forbids `spec` as the new target, for example because too many services would stop.
/// Push options such as `-o allow-removals` switch individual checks off.
fn planner_refusal(
    spec: &Spec,
    state: &State,
    options: &PushOptions,
    proposer: &NodeId,
    now_ms: u64,
) -> Option<PushRefusal> {
    let waived_checks = WaivedChecks {
        removals: options.allow_removals,
        outage: options.allow_outage || options.allow_removals,
        no_primary: options.allow_no_primary || options.allow_removals,
        unmanaged_removals: options.abandon,
        held_revision: options.allow_held,
        outside_window: options.outside_window,
        suspension: false,
    };
    let proposal = TargetProposal { spec, waived: waived_checks, proposer: Some(proposer), now_ms };
    check_target(proposal, state).err().map(PushRefusal::Target)
}

fn receive<T: DeserializeOwned>() -> io::Result<T> {
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    protocol::decode(&line)
}

fn send(message: &impl Serialize) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(&protocol::encode(message)?)?;
    stdout.flush()
}
