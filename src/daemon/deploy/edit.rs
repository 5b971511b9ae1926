//! Turns a changed file into a commit, and takes it the way that a person's commit would go.
//!
//! That is a push to this cluster, or to `source.url` if the cluster follows one. A commit that needs a signature, or that
//! the forge refuses, is only proposed. hafen never signs.

use super::push;
use crate::shared::{Daemon, run_blocking_git};
use hafen_api::transport::sessions;
use hafen_api::types::{EditRequest, EditView, PushAnswer, PushRequest, TextView};
use hafen_api::{ApiError, Backend, Caller, ErrorCode};
use hafen_model::{Revision, Spec};
use hafen_source::{FileEdit, SourceError};
use hafen_state::port::ProposeError;
use std::time::Duration;

/// The largest file that is shown: as large as all manifests together may be.
const MAX_FILE_BYTES: u64 = hafen_model::git::files::MAX_TOTAL_BYTES;
/// A person waits for the forge.
const FORGE_PUSH_TIMEOUT: Duration = Duration::from_secs(20);

type EditResult<T> = Result<T, ApiError>;

pub(crate) async fn read_file(daemon: &Daemon, revision: Revision, path: String) -> EditResult<TextView> {
    let (repo, view) =
        (daemon.repo().clone(), TextView { path: path.clone(), revision: revision.to_string(), ..TextView::default() });
    let result = run_blocking_git(move || repo.file_reader(&revision, MAX_FILE_BYTES)?(&path)).await;
    let bytes = result.map_err(|error| ApiError::new(ErrorCode::Refused, error))?;
    let not_found = || ApiError::new(ErrorCode::NoSuchObject, format!("git has no text file `{}`", view.path));
    Ok(TextView { text: bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(not_found)?, ..view })
}

pub(crate) async fn apply_edit(daemon: &Daemon, request: EditRequest, caller: Caller) -> EditResult<EditView> {
    // A node that is cut off does not learn that a session has ended, and may still reach the forge.
    daemon.leadership().leader.ok_or(ProposeError::NoLeader)?;
    let state = daemon.state();
    let tip = state.git_tip().ok_or_else(|| ApiError::new(ErrorCode::NoSuchObject, "no manifests were pushed yet"))?;
    let revision = create_commit(daemon, &request, tip).await?;
    let options = request.options.into_iter().chain(request.plan.iter().map(|id| format!("plan={id}"))).collect();
    let push_request =
        PushRequest { revision: revision.to_string(), parent: Some(tip.to_string()), options, quarantine: None };
    let (checked, ..) = push::check_revision(daemon, &push_request).await?;
    let source = state.spec().and_then(|spec| spec.cluster.source.as_ref());
    let forge = source.and_then(|source| source.url.clone());
    let mut view = EditView { revision: revision.to_string(), check: checked.check, forge, ..EditView::default() };
    if state.rollout.git_tip.is_some() && !push_request.options.iter().any(|option| option == "allow-held") {
        let refusal = format!(
            "this also applies {}, from which the cluster has returned; if that is meant: -o allow-held",
            tip.short()
        );
        view.check.refusal.get_or_insert(refusal);
    }
    let Some(spec) = checked.spec else { return Ok(view) };
    view.needs_signature = push::signature_refusal(daemon.repo().clone(), &state, &revision, &spec).await?.is_some();
    // A proposal is judged when it is pushed with its signature.
    view.check.refusal.take_if(|_| view.needs_signature);
    match source.filter(|source| source.url.is_some()) {
        _ if request.plan.is_none() || view.check.refusal.is_some() => {}
        _ if view.needs_signature => propose_commit(daemon, &mut view).await?,
        Some(source) => deliver_to_forge(daemon, &mut view, &spec, &source.branch).await?,
        None => {
            let push_view = daemon.push(push_request, caller).await?;
            if push_view.answer == PushAnswer::Unknown {
                return Err(ApiError::new(ErrorCode::Unknown, push::first_error_line(&push_view))
                    .hint("it may still count: `hafen history` shows that"));
            }
            (view.applied, view.check.refusal, view.warnings) =
                (push_view.answer == PushAnswer::Accepted, push_view.reason, push_view.warnings);
        }
    }
    Ok(view)
}

async fn create_commit(daemon: &Daemon, request: &EditRequest, tip: &Revision) -> EditResult<Revision> {
    let EditRequest { path, base, text: new_text, author, message, .. } = request.clone();
    sessions::check_author(&author)?;
    if !request.new
        && read_file(daemon, base.as_str().into(), path.clone()).await?.text
            != read_file(daemon, tip.clone(), path.clone()).await?.text
    {
        let conflict = format!("somebody has changed {path} since you opened it");
        return Err(ApiError::new(ErrorCode::Refused, conflict).hint("copy your change, and open the file anew"));
    }
    let message = Some(message.replace('\0', ""))
        .filter(|text| !text.trim().is_empty())
        .unwrap_or_else(|| format!("Change {path}"));
    let (committer, time) = (format!("hafen <hafen@{}>", daemon.node()), daemon.wall_ms() / 1_000);
    let (repo, edit) = (
        daemon.repo().clone(),
        FileEdit { parent: tip.clone(), path, is_new: request.new, text: new_text, author, committer, time, message },
    );
    run_blocking_git(move || repo.commit_edit(&edit)).await.map_err(|error| ApiError::new(ErrorCode::Refused, error))
}

async fn deliver_to_forge(daemon: &Daemon, view: &mut EditView, spec: &Spec, branch: &str) -> EditResult<()> {
    match super::check_files::check_on_all_nodes(daemon, spec, &daemon.state()).await {
        Err(refusal) => view.check.refusal = Some(refusal),
        Ok(warnings) => {
            view.warnings = warnings;
            view.applied = push_to_forge(daemon, view, branch.to_owned()).await?;
            if view.applied { daemon.request_fetch() } else { propose_commit(daemon, view).await? }
        }
    }
    Ok(())
}

async fn propose_commit(daemon: &Daemon, view: &mut EditView) -> EditResult<()> {
    let (repo, revision) = (daemon.repo().clone(), Revision::from(view.revision.as_str()));
    let branch = format!("proposed/{}", revision.short());
    view.branch = push_to_forge(daemon, view, branch.clone()).await?.then_some(branch);
    view.patch = Some(run_blocking_git(move || repo.format_patch(&revision)).await.map_err(ApiError::internal)?);
    Ok(())
}

/// Whether the forge has taken the commit on this branch.
async fn push_to_forge(daemon: &Daemon, view: &mut EditView, branch: String) -> EditResult<bool> {
    let Some(url) = view.forge.clone() else { return Ok(false) };
    let (repo, revision, branch_name) = (daemon.repo().clone(), Revision::from(view.revision.as_str()), branch.clone());
    match run_blocking_git(move || Ok(repo.push_to_remote(&url, &revision, &branch_name, FORGE_PUSH_TIMEOUT)))
        .await
        .map_err(ApiError::internal)?
    {
        Err(timeout @ SourceError::TimedOut { .. }) => {
            daemon.request_fetch();
            Err(ApiError::new(ErrorCode::Unknown, timeout.to_string())
                .hint(format!("it may have arrived: look at {branch} on the forge")))
        }
        result => {
            Ok(result.map_err(|error| view.warnings.push(format!("the push to {branch} failed: {error}"))).is_ok())
        }
    }
}
