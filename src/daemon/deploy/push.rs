//! Makes a pushed revision the target: reads it, checks it, stores it and proposes it.
//!
//! The whole commit is accepted or refused. Nothing is proposed before a quorum of voters has the objects. If a
//! proposal gets no answer, the daemon first looks for the revision in the log, and only then reports the result as
//! unknown.

use super::sync::store_on_quorum;
use crate::shared::{Daemon, run_blocking_git};
use hafen_api::report::planned;
use hafen_api::report::planned::plan_view;
use hafen_api::types::{CheckView, PushAnswer, PushRequest, PushView};
use hafen_api::{ApiError, Caller, ErrorCode};
use hafen_manifest::codes::Code;
use hafen_manifest::{self as manifest, Loaded, SourceTree};
use hafen_model::{Diagnostic, Kind, Revision, Severity, Spec};
use hafen_plan::{TargetProposal, TargetRefusal, WaivedChecks, check_target};
use hafen_source::receive::PushOptions;
use hafen_source::{PushedRules, Repo, SourceError};
use hafen_state::clear_unsupported_fields;
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::port::{Log, ProposeError};
use hafen_state::{Command, Refusal, State};
use hafen_whatif as whatif;
use std::path::Path;
use std::time::Duration;

/// How long to look for an unanswered proposal before its result is reported as unknown.
const UNANSWERED_PROPOSAL_WAIT: Duration = Duration::from_secs(5);

/// A revision and the result of its check.
pub(crate) struct CheckedPush {
    pub check: CheckView,
    pub spec: Option<Spec>,
    /// The target whose rules were used for the check.
    pub checked_against: Option<Revision>,
}

/// The first error or the reason of a refusal, as one line.
pub(crate) fn first_error_line(view: &PushView) -> String {
    let diagnostics = view.check.as_ref().map(|check| check.diagnostics.as_slice()).unwrap_or_default();
    let first_error = diagnostics.iter().find(|diagnostic| diagnostic.severity == Severity::Error);
    match (first_error, &view.reason) {
        (Some(diagnostic), _) => {
            format!("{}:{}:{}: {}", diagnostic.file, diagnostic.line, diagnostic.column, diagnostic.message)
        }
        (None, Some(reason)) => reason.clone(),
        (None, None) => "no reason".into(),
    }
}

/// Checks manifests as if they were pushed now.
pub(crate) async fn check_tree(daemon: &Daemon, tree: SourceTree, options: &PushOptions) -> CheckedPush {
    let names = manifest::agents_named(&tree.files);
    let catalogue = daemon.runner().catalogue().read(&names).await;
    let loaded = check_promises(manifest::load_tree(&tree, &catalogue)).await;
    let state = daemon.log().state();
    let mut check = CheckView { diagnostics: loaded.diagnostics, ..CheckView::default() };
    if let Some(spec) = &loaded.spec {
        let mut plan = plan_view(spec, &state);
        match super::compare::diff_with_target(daemon, &tree.files).await {
            Ok(diff) => plan.changes = diff.changes,
            Err(error) => plan.warnings.push(format!("what is written differently is not known: {error}")),
        }
        check.plan = Some(plan);
        check.refusal = plan_mismatch(spec, &state, options).or_else(|| target_refusal(daemon, spec, &state, options));
    }
    let checked_against = state.target.as_ref().map(|target| target.revision.clone());
    CheckedPush { check, spec: loaded.spec, checked_against }
}

/// Checks whether the manifests keep their promises about losses and outages (`survive`, `maxOutage`). This needs the
/// planner, and time.
async fn check_promises(mut loaded: Loaded) -> Loaded {
    let task = tokio::task::spawn_blocking(move || {
        whatif::check_promises(&mut loaded, &whatif::run_sequentially);
        loaded
    });
    // Only a bug can end this task early. The manifests are then refused.
    task.await.unwrap_or_default()
}

/// Why the present plan differs from the one that the pusher agreed to. None if it is the same. `SetTarget` compares
/// the target once more when it is applied. Everything else may still change in the moment between.
fn plan_mismatch(spec: &Spec, state: &State, options: &PushOptions) -> Option<String> {
    let agreed_plan = options.plan?;
    let difference = agreed_plan.first_changed_input(&planned::plan_id(spec, state))?;
    Some(format!("it is not the plan {agreed_plan} any more: {difference}; look at it again: hafen plan"))
}

/// Refuses a push for reasons that are not errors in the manifests, and names the option that waives the refusal.
fn target_refusal(daemon: &Daemon, spec: &Spec, state: &State, options: &PushOptions) -> Option<String> {
    let allowed = WaivedChecks {
        removals: options.allow_removals,
        abandon: options.abandon,
        held_revision: options.allow_held,
        outside_window: options.outside_window,
    };
    let proposal = TargetProposal {
        spec,
        waived: allowed,
        proposer: Some(&daemon.node_config().name),
        now_ms: hafen_net::clock::wall_ms(),
    };
    let refusal = check_target(proposal, state).err()?;
    let next_step = match refusal {
        TargetRefusal::Held { .. } => "; fix or revert it, or if the fault was elsewhere: git push -o allow-held",
        TargetRefusal::OutsideWindow { .. } => "; if it cannot wait: git push -o outside-window",
        TargetRefusal::StopsTooMany(_) | TargetRefusal::StopsTakenOver(_) | TargetRefusal::LeavesNoPrimary(_) => {
            "; if that is meant: git push -o allow-removals"
        }
        TargetRefusal::RemovesUnmanaged(_) => "; to let go of it: -o abandon",
        TargetRefusal::Suspended(_)
        | TargetRefusal::OlderNodes
        | TargetRefusal::RenamesAmongOlderNodes(_)
        | TargetRefusal::ForgetsDiverged { .. }
        | TargetRefusal::Unfollowable(_)
        | TargetRefusal::NoVoter
        | TargetRefusal::NoQuorum { .. }
        | TargetRefusal::NoMember => "",
    };
    Some(format!("{refusal}{next_step}"))
}

/// Reads and checks the revision that a hook names.
pub(crate) async fn check_revision(
    daemon: &Daemon,
    request: &PushRequest,
) -> Result<(CheckedPush, Revision, PushOptions), ApiError> {
    let usage_error = |error: &dyn std::fmt::Display| ApiError::new(ErrorCode::Usage, error.to_string());
    let revision = Revision::from(request.revision.as_str());
    let options =
        PushOptions::parse(request.options.iter().map(String::as_str)).map_err(|error| usage_error(&error))?;
    let state = daemon.log().state();
    let followed_dir = state.spec().map(|spec| manifest_dir(spec));
    if let (Some(followed_dir), Some(requested_dir)) = (&followed_dir, &options.path)
        && followed_dir != requested_dir
    {
        let message = format!(
            "the cluster follows the folder `{followed_dir}`: to change that push a Cluster with another `path` in `source`; \
             `-o path` is for the first push"
        );
        return Err(ApiError::new(ErrorCode::Usage, message));
    }
    let subdir = followed_dir.or_else(|| options.path.clone()).unwrap_or_default();
    let repo = match &request.quarantine {
        Some(path) => daemon.repo().with_quarantine(Path::new(path)),
        None => daemon.repo().clone(),
    };
    let target = state.target.as_ref().map(|target| target.revision.clone());
    let (pushed_revision, repo_to_read) = (revision.clone(), repo.clone());
    let read_result =
        tokio::task::spawn_blocking(move || read_revision(&repo_to_read, &pushed_revision, &subdir, target.as_ref()))
            .await;
    let (tree, is_rewind) = match read_result {
        Ok(Ok(tree_and_rewind)) => tree_and_rewind,
        Ok(Err(SourceError::Unusable { problems, .. })) => {
            let code = Code::UnusableFile.to_string();
            let diagnostics = problems.iter().map(|problem| problem.to_diagnostic(&code)).collect::<Vec<Diagnostic>>();
            let check = CheckView { diagnostics, ..CheckView::default() };
            return Ok((CheckedPush { check, spec: None, checked_against: None }, revision, options));
        }
        Ok(Err(error)) if error.is_refusal() => return Err(usage_error(&error)),
        Ok(Err(error)) => return Err(ApiError::new(ErrorCode::Internal, error.to_string())),
        Err(error) => return Err(ApiError::new(ErrorCode::Internal, error.to_string())),
    };
    let mut checked = check_tree(daemon, tree, &options).await;
    if let (Some(requested_dir), Some(spec), None) = (&options.path, &checked.spec, &checked.check.refusal)
        && manifest_dir(spec) != *requested_dir
    {
        // Without this check, the next push would be read from another folder.
        let declared_dir = manifest_dir(spec);
        checked.check.refusal = Some(format!(
            "its Cluster says that the manifests are below `{declared_dir}`: write `source: {{ path: {requested_dir} }}` there"
        ));
    }
    if is_rewind && !options.allow_rewind && checked.check.refusal.is_none() {
        checked.check.refusal = Some(
            "the current target is not among its ancestors: pull first, or to go back: git push --force -o allow-rewind"
                .into(),
        );
    }
    // Record the target that was current when the check began. `push` compares it with the target for which it
    // proposes.
    checked.checked_against = state.target.as_ref().map(|target| target.revision.clone());
    if let Some(spec) = &checked.spec
        && let Some(refusal) = signature_refusal(repo, &state, &revision, spec).await?
    {
        checked.check.refusal = Some(refusal);
    }
    Ok((checked, revision, options))
}

/// Why the rules about signatures refuse a revision. None if they accept it. If the signatures cannot be checked, this
/// is an error, and the push fails.
pub(crate) async fn signature_refusal(
    repo: Repo,
    state: &State,
    tip: &Revision,
    next_spec: &Spec,
) -> Result<Option<String>, ApiError> {
    let current_spec = state.spec().cloned();
    if next_spec.cluster.signatures.is_empty()
        && current_spec.as_ref().is_none_or(|current_spec| current_spec.cluster.signatures.is_empty())
    {
        return Ok(None);
    }
    let target = state.target.as_ref().map(|target| target.revision.clone());
    let (tip, next_spec) = (tip.clone(), next_spec.clone());
    let signature_check = run_blocking_git(move || {
        let current_rules = current_spec
            .as_ref()
            .map(|current_rules| signature_rules(current_rules))
            .unwrap_or(PushedRules { rules: &[], cluster: None });
        repo.check_signatures(target.as_ref(), current_rules, &tip, signature_rules(&next_spec))
    });
    signature_check
        .await
        .map_err(|error| ApiError::new(ErrorCode::Internal, format!("its signatures cannot be looked at: {error}")))
}

/// The rules about signatures in a spec.
pub(crate) fn signature_rules(spec: &Spec) -> PushedRules<'_> {
    PushedRules { rules: &spec.cluster.signatures, cluster: spec.origin(Kind::Cluster, &spec.cluster.name) }
}

/// The folder of the cluster's manifests in its repository. Empty for the whole repository.
fn manifest_dir(spec: &Spec) -> String {
    let path = spec.cluster.source.as_ref().map(|source| source.path.as_str()).unwrap_or_default();
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    parts.join("/")
}

type TreeAndRewind = (SourceTree, bool);

fn read_revision(
    repo: &Repo,
    revision: &Revision,
    subdir: &str,
    target: Option<&Revision>,
) -> Result<TreeAndRewind, SourceError> {
    let tree = super::revision::read_manifests(repo, revision, subdir)?;
    let is_rewind = match target {
        Some(target) if repo.has_commit(target)? => !repo.is_ancestor(target, revision)?,
        // This node does not have the target's objects yet. It cannot check the ancestors, so it assumes a rewind.
        Some(_) => true,
        None => false,
    };
    Ok((tree, is_rewind))
}

/// Makes a revision of the local repository the target.
pub(crate) async fn push_revision(daemon: &Daemon, request: PushRequest, caller: Caller) -> Result<PushView, ApiError> {
    let _push_guard = daemon.push_lock().lock().await;
    let answer = |answer, reason: Option<String>, check| PushView {
        api_version: Default::default(),
        kind: Default::default(),
        revision: request.revision.clone(),
        answer,
        reason,
        check,
        warnings: Vec::new(),
    };
    let (checked, revision, options) = check_revision(daemon, &request).await?;
    let CheckedPush { check, spec, checked_against } = checked;
    let Some(spec) = spec else {
        return Ok(answer(PushAnswer::Refused, Some("the manifests have errors".into()), Some(check)));
    };
    if let Some(refusal) = check.refusal.clone() {
        return Ok(answer(PushAnswer::Refused, Some(refusal), Some(check)));
    }
    let state = daemon.log().state();
    let parent = state.target.as_ref().map(|target| target.revision.clone());
    // After an automatic return to an earlier target, `main` still names the newer revision.
    let tip = state.git_tip().cloned();
    if parent.as_ref() == Some(&revision) && tip == parent {
        return Ok(answer(PushAnswer::Accepted, None, Some(check)));
    }
    if checked_against != parent {
        // The rules of the new target may differ from those that were used for the check.
        let refusal = Refusal::TargetMoved { current: parent };
        return Ok(answer(PushAnswer::Refused, Some(format!("{refusal}; pull and push again")), Some(check)));
    }
    let expected = request.parent.as_deref().map(Revision::from);
    if expected != tip && !options.allow_rewind {
        let refusal = Refusal::TargetMoved { current: tip };
        return Ok(answer(PushAnswer::Refused, Some(format!("{refusal}; pull and push again")), Some(check)));
    }
    if options.dry_run {
        return Ok(answer(PushAnswer::Refused, Some("dry run: nothing was changed".into()), Some(check)));
    }
    let warnings = match super::check_files::check_on_all_nodes(daemon, &spec, &state).await {
        Ok(warnings) => warnings,
        Err(reason) => return Ok(answer(PushAnswer::Refused, Some(reason), Some(check))),
    };
    let answer = |kind, reason, check| PushView { warnings: warnings.clone(), ..answer(kind, reason, check) };
    let (repo, revision_to_keep) = (daemon.repo().clone(), revision.clone());
    match tokio::task::spawn_blocking(move || repo.protect_from_gc(&revision_to_keep)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return Err(ApiError::new(ErrorCode::Internal, error.to_string())),
        Err(error) => return Err(ApiError::new(ErrorCode::Internal, error.to_string())),
    }
    if let Err(reason) = store_on_quorum(daemon, &revision, parent.as_ref()).await {
        return Ok(answer(PushAnswer::Refused, Some(reason), Some(check)));
    }
    let released_hold =
        state.rollout.matching_hold(&spec).map(|held| held.revision.clone()).filter(|_| options.allow_held);
    match propose_target(daemon, &spec, &revision, parent, released_hold, &caller.name).await {
        Ok(()) => Ok(answer(PushAnswer::Accepted, None, Some(check))),
        Err(TargetProposalError::Refused(reason)) => Ok(answer(PushAnswer::Refused, Some(reason), Some(check))),
        Err(TargetProposalError::Unknown(reason)) => {
            if wait_until_target(daemon, &revision).await {
                return Ok(answer(PushAnswer::Accepted, None, Some(check)));
            }
            Ok(answer(PushAnswer::Unknown, Some(reason), Some(check)))
        }
    }
}

enum TargetProposalError {
    Refused(String),
    Unknown(String),
}

async fn propose_target(
    daemon: &Daemon,
    spec: &Spec,
    revision: &Revision,
    parent: Option<Revision>,
    released_hold: Option<Revision>,
    by: &str,
) -> Result<(), TargetProposalError> {
    let mut spec = spec.clone();
    clear_unsupported_fields(&mut spec, daemon.log().state().feature_level);
    let (digest, chunks) = spec_to_chunks(&spec);
    let total = chunks.len() as u32;
    for (number, bytes) in chunks.into_iter().enumerate() {
        let command = Command::SpecChunk { digest, number: number as u32, total, bytes };
        match daemon.log().propose(vec![command]).await {
            Ok(applied) => {
                if let Some(Err(refusal)) = applied.answers.into_iter().next() {
                    return Err(TargetProposalError::Refused(refusal.to_string()));
                }
            }
            // A chunk without a `SetTarget` changes nothing, so it does not matter whether it arrived.
            Err(error) => return Err(TargetProposalError::Refused(format!("no quorum: {error}"))),
        }
    }
    let release = released_hold.map(|revision| Command::ReleaseHold { revision, by: by.to_owned() });
    let set_target = Command::SetTarget { revision: revision.clone(), parent, spec: digest, by: by.to_owned() };
    match daemon.log().propose(release.into_iter().chain([set_target]).collect()).await {
        Ok(applied) => match applied.answers.into_iter().last() {
            Some(Err(refusal)) => Err(TargetProposalError::Refused(match refusal {
                Refusal::TargetMoved { .. } => format!("{refusal}; pull and push again"),
                refusal => refusal.to_string(),
            })),
            Some(Ok(())) | None => Ok(()),
        },
        Err(error @ (ProposeError::NoLeader | ProposeError::TooLarge { .. })) => {
            Err(TargetProposalError::Refused(error.to_string()))
        }
        Err(ProposeError::Unknown(reason)) => Err(TargetProposalError::Unknown(reason)),
    }
}

/// Waits for a short time whether the revision becomes the target, after a proposal without an answer.
async fn wait_until_target(daemon: &Daemon, revision: &Revision) -> bool {
    let mut states = daemon.log().watch_state();
    let becomes_target =
        states.wait_for(|state| state.target.as_ref().is_some_and(|target| &target.revision == revision));
    tokio::time::timeout(UNANSWERED_PROPOSAL_WAIT, becomes_target).await.is_ok_and(|result| result.is_ok())
}
