//! Turns a changed file into a commit, and takes it the way that a person's commit would go.
//!
//! That is a push to this cluster, or to `source.url` if the cluster follows one. A commit that needs a signature, or that
//! the forge refuses, is only proposed. hafen never signs.

use super::push;
use crate::shared::{Daemon, blocking};
use hafen_api::transport::sessions;
use hafen_api::types::{EditRequest, EditView, PushAnswer, PushRequest, TextView};
use hafen_api::{ApiError, Backend, Caller, ErrorCode};
use hafen_model::{Revision, Spec};
use hafen_source::{Edit, SourceError};
use hafen_state::port::ProposeError;
use std::time::Duration;

/// The largest file that is shown: as large as all manifests together may be.
const MAX_BYTES: u64 = hafen_model::git::files::MAX_TOTAL_BYTES;
/// A person waits for the forge.
const SEND_TIME: Duration = Duration::from_secs(20);

type Answer<T> = Result<T, ApiError>;

pub(crate) async fn text(daemon: &Daemon, revision: Revision, path: String) -> Answer<TextView> {
    let (repo, view) =
        (daemon.repo().clone(), TextView { path: path.clone(), revision: revision.to_string(), ..TextView::default() });
    let read = blocking(move || repo.named_files(&revision, MAX_BYTES)?(&path)).await;
    let bytes = read.map_err(|why| ApiError::new(ErrorCode::Refused, why))?;
    let missing = || ApiError::new(ErrorCode::NoSuchObject, format!("git has no text file `{}`", view.path));
    Ok(TextView { text: bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(missing)?, ..view })
}

pub(crate) async fn edit(daemon: &Daemon, request: EditRequest, by: Caller) -> Answer<EditView> {
    // A node that is cut off does not learn that a session has ended, and may still reach the forge.
    daemon.leadership().leader.ok_or(ProposeError::NoLeader)?;
    let state = daemon.state();
    let tip = state.tip().ok_or_else(|| ApiError::new(ErrorCode::NoSuchObject, "no manifests were pushed yet"))?;
    let revision = commit(daemon, &request, tip).await?;
    let options = request.options.into_iter().chain(request.plan.iter().map(|id| format!("plan={id}"))).collect();
    let pushed =
        PushRequest { revision: revision.to_string(), parent: Some(tip.to_string()), options, quarantine: None };
    let (judged, ..) = push::judge_revision(daemon, &pushed).await?;
    let source = state.spec().and_then(|spec| spec.cluster.source.as_ref());
    let forge = source.and_then(|source| source.url.clone());
    let mut view = EditView { revision: revision.to_string(), check: judged.check, forge, ..EditView::default() };
    if state.rollout.tip.is_some() && !pushed.options.iter().any(|option| option == "allow-held") {
        let why = format!(
            "this also applies {}, from which the cluster has returned; if that is meant: -o allow-held",
            tip.short()
        );
        view.check.refusal.get_or_insert(why);
    }
    let Some(spec) = judged.spec else { return Ok(view) };
    view.needs_signature = push::unsigned(daemon.repo().clone(), &state, &revision, &spec).await?.is_some();
    // A proposal is judged when it is pushed with its signature.
    view.check.refusal.take_if(|_| view.needs_signature);
    match source.filter(|source| source.url.is_some()) {
        _ if request.plan.is_none() || view.check.refusal.is_some() => {}
        _ if view.needs_signature => propose(daemon, &mut view).await?,
        Some(source) => to_forge(daemon, &mut view, &spec, &source.branch).await?,
        None => {
            let answer = daemon.push(pushed, by).await?;
            if answer.answer == PushAnswer::Unknown {
                return Err(ApiError::new(ErrorCode::Unknown, push::first_words(&answer))
                    .hint("it may still count: `hafen history` shows that"));
            }
            (view.applied, view.check.refusal, view.warnings) =
                (answer.answer == PushAnswer::Accepted, answer.reason, answer.warnings);
        }
    }
    Ok(view)
}

async fn commit(daemon: &Daemon, request: &EditRequest, tip: &Revision) -> Answer<Revision> {
    let EditRequest { path, base, text: new, author, message, .. } = request.clone();
    sessions::check_author(&author)?;
    if !request.new
        && text(daemon, base.as_str().into(), path.clone()).await?.text
            != text(daemon, tip.clone(), path.clone()).await?.text
    {
        let why = format!("somebody has changed {path} since you opened it");
        return Err(ApiError::new(ErrorCode::Refused, why).hint("copy your change, and open the file anew"));
    }
    let message = Some(message.replace('\0', ""))
        .filter(|text| !text.trim().is_empty())
        .unwrap_or_else(|| format!("Change {path}"));
    let (committer, time) = (format!("hafen <hafen@{}>", daemon.node()), daemon.wall_ms() / 1_000);
    let (repo, edit) = (
        daemon.repo().clone(),
        Edit { parent: tip.clone(), path, is_new: request.new, text: new, author, committer, time, message },
    );
    blocking(move || repo.commit_edit(&edit)).await.map_err(|why| ApiError::new(ErrorCode::Refused, why))
}

async fn to_forge(daemon: &Daemon, view: &mut EditView, spec: &Spec, branch: &str) -> Answer<()> {
    match super::try_files::everywhere(daemon, spec, &daemon.state()).await {
        Err(why) => view.check.refusal = Some(why),
        Ok(warnings) => {
            view.warnings = warnings;
            view.applied = send(daemon, view, branch.to_owned()).await?;
            if view.applied { daemon.hint_to_fetch() } else { propose(daemon, view).await? }
        }
    }
    Ok(())
}

async fn propose(daemon: &Daemon, view: &mut EditView) -> Answer<()> {
    let (repo, revision) = (daemon.repo().clone(), Revision::from(view.revision.as_str()));
    let branch = format!("proposed/{}", revision.short());
    view.branch = send(daemon, view, branch.clone()).await?.then_some(branch);
    view.patch = Some(blocking(move || repo.patch(&revision)).await.map_err(ApiError::internal)?);
    Ok(())
}

/// Whether the forge has taken the commit on this branch.
async fn send(daemon: &Daemon, view: &mut EditView, branch: String) -> Answer<bool> {
    let Some(url) = view.forge.clone() else { return Ok(false) };
    let (repo, revision, name) = (daemon.repo().clone(), Revision::from(view.revision.as_str()), branch.clone());
    match blocking(move || Ok(repo.send(&url, &revision, &name, SEND_TIME))).await.map_err(ApiError::internal)? {
        Err(late @ SourceError::TimedOut { .. }) => {
            daemon.hint_to_fetch();
            Err(ApiError::new(ErrorCode::Unknown, late.to_string())
                .hint(format!("it may have arrived: look at {branch} on the forge")))
        }
        sent => Ok(sent.map_err(|why| view.warnings.push(format!("the push to {branch} failed: {why}"))).is_ok()),
    }
}
