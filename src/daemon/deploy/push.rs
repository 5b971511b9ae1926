//! Makes a pushed revision the target: reads it, checks it, stores it and proposes it.
//!
//! The whole commit is accepted or refused. Nothing is proposed before a quorum of voters has the objects. If a
//! proposal gets no answer, the daemon first looks for the revision in the log, and only then reports the result as
//! unknown.

use super::sync::store_on_quorum;
use crate::shared::{Daemon, blocking};
use hafen_api::report::planned;
use hafen_api::report::planned::plan_view;
use hafen_api::types::{CheckView, PushAnswer, PushRequest, PushView};
use hafen_api::{ApiError, Caller, ErrorCode};
use hafen_manifest::codes::Code;
use hafen_manifest::{self as manifest, Loaded, Tree};
use hafen_model::{Diagnostic, Kind, Revision, Severity, Spec};
use hafen_plan::{Allowed, Proposal, TargetRefusal, check_target};
use hafen_source::receive::PushOptions;
use hafen_source::{PushedRules, Repo, SourceError};
use hafen_state::clear_newer;
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::port::{Log, ProposeError};
use hafen_state::{Command, Refusal, State};
use hafen_whatif as whatif;
use std::path::Path;
use std::time::Duration;

/// How long to look for an unanswered proposal before its result is reported as unknown.
const LOOK_FOR: Duration = Duration::from_secs(5);

/// A revision and the result of its check.
pub(crate) struct Judged {
    pub check: CheckView,
    pub spec: Option<Spec>,
    /// The target whose rules were used for the check.
    pub against: Option<Revision>,
}

/// The first error or the reason of a refusal, as one line.
pub(crate) fn first_words(view: &PushView) -> String {
    let diagnostics = view.check.as_ref().map(|check| check.diagnostics.as_slice()).unwrap_or_default();
    let first = diagnostics.iter().find(|diagnostic| diagnostic.severity == Severity::Error);
    match (first, &view.reason) {
        (Some(d), _) => format!("{}:{}:{}: {}", d.file, d.line, d.column, d.message),
        (None, Some(reason)) => reason.clone(),
        (None, None) => "no reason".into(),
    }
}

/// Checks manifests as if they were pushed now.
pub(crate) async fn judge(daemon: &Daemon, tree: Tree, options: &PushOptions) -> Judged {
    let names = manifest::agents_named(&tree.files);
    let catalogue = daemon.runner().catalogue().read(&names).await;
    let loaded = check_promises(manifest::load_tree(&tree, &catalogue)).await;
    let state = daemon.log().state();
    let mut check = CheckView { diagnostics: loaded.diagnostics, ..CheckView::default() };
    if let Some(spec) = &loaded.spec {
        let mut plan = plan_view(spec, &state);
        match super::compare::with_target(daemon, &tree.files).await {
            Ok(diff) => plan.changes = diff.changes,
            Err(why) => plan.warnings.push(format!("what is written differently is not known: {why}")),
        }
        check.plan = Some(plan);
        check.refusal = moved_on(spec, &state, options).or_else(|| refusal(daemon, spec, &state, options));
    }
    let against = state.target.as_ref().map(|target| target.revision.clone());
    Judged { check, spec: loaded.spec, against }
}

/// Checks whether the manifests keep their promises about losses and outages (`survive`, `maxOutage`). This needs the
/// planner, and time.
async fn check_promises(mut loaded: Loaded) -> Loaded {
    let checked = tokio::task::spawn_blocking(move || {
        whatif::check_promises(&mut loaded, &whatif::one_by_one);
        loaded
    });
    // Only a bug can end this task early. The manifests are then refused.
    checked.await.unwrap_or_default()
}

/// Why the present plan differs from the one that the pusher agreed to. None if it is the same. `SetTarget` compares
/// the target once more when it is applied. Everything else may still change in the moment between.
fn moved_on(spec: &Spec, state: &State, options: &PushOptions) -> Option<String> {
    let shown = options.plan?;
    let moved = shown.moved(&planned::plan_id(spec, state))?;
    Some(format!("it is not the plan {shown} any more: {moved}; look at it again: hafen plan"))
}

/// Refuses a push for reasons that are not errors in the manifests, and names the option that waives the refusal.
fn refusal(daemon: &Daemon, spec: &Spec, state: &State, options: &PushOptions) -> Option<String> {
    let allowed = Allowed {
        removals: options.allow_removals,
        abandon: options.abandon,
        held: options.allow_held,
        outside_window: options.outside_window,
    };
    let proposal = Proposal { spec, allowed, via: Some(&daemon.facts().name), now_ms: hafen_net::clock::wall_ms() };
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
pub(crate) async fn judge_revision(
    daemon: &Daemon,
    request: &PushRequest,
) -> Result<(Judged, Revision, PushOptions), ApiError> {
    let usage = |error: &dyn std::fmt::Display| ApiError::new(ErrorCode::Usage, error.to_string());
    let revision = Revision::from(request.revision.as_str());
    let options = PushOptions::parse(request.options.iter().map(String::as_str)).map_err(|error| usage(&error))?;
    let state = daemon.log().state();
    let followed = state.spec().map(|spec| folder(spec));
    if let (Some(followed), Some(asked)) = (&followed, &options.path)
        && followed != asked
    {
        let why = format!(
            "the cluster follows the folder `{followed}`: to change that push a Cluster with another `path` in `source`; \
             `-o path` is for the first push"
        );
        return Err(ApiError::new(ErrorCode::Usage, why));
    }
    let subdir = followed.or_else(|| options.path.clone()).unwrap_or_default();
    let repo = match &request.quarantine {
        Some(path) => daemon.repo().with_quarantine(Path::new(path)),
        None => daemon.repo().clone(),
    };
    let target = state.target.as_ref().map(|target| target.revision.clone());
    let (wanted, looked_into) = (revision.clone(), repo.clone());
    let read = tokio::task::spawn_blocking(move || read(&looked_into, &wanted, &subdir, target.as_ref())).await;
    let (tree, rewinds) = match read {
        Ok(Ok(read)) => read,
        Ok(Err(SourceError::Unusable { problems, .. })) => {
            let code = Code::Unusable.to_string();
            let diagnostics = problems.iter().map(|problem| problem.diagnostic(&code)).collect::<Vec<Diagnostic>>();
            let check = CheckView { diagnostics, ..CheckView::default() };
            return Ok((Judged { check, spec: None, against: None }, revision, options));
        }
        Ok(Err(error)) if error.is_refusal() => return Err(usage(&error)),
        Ok(Err(error)) => return Err(ApiError::new(ErrorCode::Internal, error.to_string())),
        Err(error) => return Err(ApiError::new(ErrorCode::Internal, error.to_string())),
    };
    let mut judged = judge(daemon, tree, &options).await;
    if let (Some(asked), Some(spec), None) = (&options.path, &judged.spec, &judged.check.refusal)
        && folder(spec) != *asked
    {
        // Without this check, the next push would be read from another folder.
        let says = folder(spec);
        judged.check.refusal = Some(format!(
            "its Cluster says that the manifests are below `{says}`: write `source: {{ path: {asked} }}` there"
        ));
    }
    if rewinds && !options.allow_rewind && judged.check.refusal.is_none() {
        judged.check.refusal = Some(
            "the current target is not among its ancestors: pull first, or to go back: git push --force -o allow-rewind"
                .into(),
        );
    }
    // Record the target that was current when the check began. `push` compares it with the target for which it
    // proposes.
    judged.against = state.target.as_ref().map(|target| target.revision.clone());
    if let Some(spec) = &judged.spec
        && let Some(refusal) = unsigned(repo, &state, &revision, spec).await?
    {
        judged.check.refusal = Some(refusal);
    }
    Ok((judged, revision, options))
}

/// Why the rules about signatures refuse a revision. None if they accept it. If the signatures cannot be checked, this
/// is an error, and the push fails.
pub(crate) async fn unsigned(
    repo: Repo,
    state: &State,
    tip: &Revision,
    next: &Spec,
) -> Result<Option<String>, ApiError> {
    let now = state.spec().cloned();
    if next.cluster.signatures.is_empty() && now.as_ref().is_none_or(|now| now.cluster.signatures.is_empty()) {
        return Ok(None);
    }
    let target = state.target.as_ref().map(|target| target.revision.clone());
    let (tip, next) = (tip.clone(), next.clone());
    let judged = blocking(move || {
        let now = now.as_ref().map(|now| rules(now)).unwrap_or(PushedRules { rules: &[], cluster: None });
        repo.judge_signatures(target.as_ref(), now, &tip, rules(&next))
    });
    judged.await.map_err(|why| ApiError::new(ErrorCode::Internal, format!("its signatures cannot be looked at: {why}")))
}

/// The rules about signatures in a spec.
pub(crate) fn rules(spec: &Spec) -> PushedRules<'_> {
    PushedRules { rules: &spec.cluster.signatures, cluster: spec.origin(Kind::Cluster, &spec.cluster.name) }
}

/// The folder of the cluster's manifests in its repository. Empty for the whole repository.
fn folder(spec: &Spec) -> String {
    let path = spec.cluster.source.as_ref().map(|source| source.path.as_str()).unwrap_or_default();
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    parts.join("/")
}

type Read = (Tree, bool);

fn read(repo: &Repo, revision: &Revision, subdir: &str, target: Option<&Revision>) -> Result<Read, SourceError> {
    let tree = super::revision::manifests(repo, revision, subdir)?;
    let rewinds = match target {
        Some(target) if repo.has(target)? => !repo.is_ancestor(target, revision)?,
        // This node does not have the target's objects yet. It cannot check the ancestors, so it assumes a rewind.
        Some(_) => true,
        None => false,
    };
    Ok((tree, rewinds))
}

/// Makes a revision of the local repository the target.
pub(crate) async fn push(daemon: &Daemon, request: PushRequest, by: Caller) -> Result<PushView, ApiError> {
    let _one_at_a_time = daemon.pushing().lock().await;
    let answer = |answer, reason: Option<String>, check| PushView {
        api_version: Default::default(),
        kind: Default::default(),
        revision: request.revision.clone(),
        answer,
        reason,
        check,
        warnings: Vec::new(),
    };
    let (judged, revision, options) = judge_revision(daemon, &request).await?;
    let Judged { check, spec, against } = judged;
    let Some(spec) = spec else {
        return Ok(answer(PushAnswer::Refused, Some("the manifests have errors".into()), Some(check)));
    };
    if let Some(refusal) = check.refusal.clone() {
        return Ok(answer(PushAnswer::Refused, Some(refusal), Some(check)));
    }
    let state = daemon.log().state();
    let parent = state.target.as_ref().map(|target| target.revision.clone());
    // After an automatic return to an earlier target, `main` still names the newer revision.
    let tip = state.tip().cloned();
    if parent.as_ref() == Some(&revision) && tip == parent {
        return Ok(answer(PushAnswer::Accepted, None, Some(check)));
    }
    if against != parent {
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
    let warnings = match super::try_files::everywhere(daemon, &spec, &state).await {
        Ok(warnings) => warnings,
        Err(why) => return Ok(answer(PushAnswer::Refused, Some(why), Some(check))),
    };
    let answer = |kind, reason, check| PushView { warnings: warnings.clone(), ..answer(kind, reason, check) };
    let (repo, kept) = (daemon.repo().clone(), revision.clone());
    match tokio::task::spawn_blocking(move || repo.keep(&kept)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return Err(ApiError::new(ErrorCode::Internal, error.to_string())),
        Err(error) => return Err(ApiError::new(ErrorCode::Internal, error.to_string())),
    }
    if let Err(why) = store_on_quorum(daemon, &revision, parent.as_ref()).await {
        return Ok(answer(PushAnswer::Refused, Some(why), Some(check)));
    }
    let released = state.rollout.hold_on(&spec).map(|held| held.revision.clone()).filter(|_| options.allow_held);
    match propose(daemon, &spec, &revision, parent, released, &by.name).await {
        Ok(()) => Ok(answer(PushAnswer::Accepted, None, Some(check))),
        Err(Failed::Refused(why)) => Ok(answer(PushAnswer::Refused, Some(why), Some(check))),
        Err(Failed::Unknown(why)) => {
            if arrived(daemon, &revision).await {
                return Ok(answer(PushAnswer::Accepted, None, Some(check)));
            }
            Ok(answer(PushAnswer::Unknown, Some(why), Some(check)))
        }
    }
}

enum Failed {
    Refused(String),
    Unknown(String),
}

async fn propose(
    daemon: &Daemon,
    spec: &Spec,
    revision: &Revision,
    parent: Option<Revision>,
    released: Option<Revision>,
    by: &str,
) -> Result<(), Failed> {
    let mut spec = spec.clone();
    clear_newer(&mut spec, daemon.log().state().feature_level);
    let (digest, chunks) = spec_to_chunks(&spec);
    let total = chunks.len() as u32;
    for (number, bytes) in chunks.into_iter().enumerate() {
        let command = Command::SpecChunk { digest, number: number as u32, total, bytes };
        match daemon.log().propose(vec![command]).await {
            Ok(applied) => {
                if let Some(Err(refusal)) = applied.answers.into_iter().next() {
                    return Err(Failed::Refused(refusal.to_string()));
                }
            }
            // A chunk without a `SetTarget` changes nothing, so it does not matter whether it arrived.
            Err(error) => return Err(Failed::Refused(format!("no quorum: {error}"))),
        }
    }
    let release = released.map(|revision| Command::ReleaseHold { revision, by: by.to_owned() });
    let set = Command::SetTarget { revision: revision.clone(), parent, spec: digest, by: by.to_owned() };
    match daemon.log().propose(release.into_iter().chain([set]).collect()).await {
        Ok(applied) => match applied.answers.into_iter().last() {
            Some(Err(refusal)) => Err(Failed::Refused(match refusal {
                Refusal::TargetMoved { .. } => format!("{refusal}; pull and push again"),
                refusal => refusal.to_string(),
            })),
            Some(Ok(())) | None => Ok(()),
        },
        Err(error @ (ProposeError::NoLeader | ProposeError::TooLarge { .. })) => {
            Err(Failed::Refused(error.to_string()))
        }
        Err(ProposeError::Unknown(why)) => Err(Failed::Unknown(why)),
    }
}

/// Waits for a short time whether the revision becomes the target, after a proposal without an answer.
async fn arrived(daemon: &Daemon, revision: &Revision) -> bool {
    let mut states = daemon.log().states();
    let there = states.wait_for(|state| state.target.as_ref().is_some_and(|target| &target.revision == revision));
    tokio::time::timeout(LOOK_FOR, there).await.is_ok_and(|found| found.is_ok())
}
