//! Turns a file that was edited in the web console into a commit, and pushes that commit as a user would.
//!
//! The commit is pushed to `source.url` if the cluster follows a remote repository, and otherwise to the cluster
//! itself. If the commit needs a signature, or if the remote repository refuses it, the user gets the commit as a patch
//! or on a separate branch. hafen never signs commits.

use super::check::{add_node_checks, check_pushed_revision, signature_refusal};
use super::git::{GitError, run_git};
use super::node_checks::check_on_nodes;
use super::push::{PushOutcome, push_revision};
use super::refusal::PushRefusal;
use crate::shared::Daemon;
use hafen_api::report::planned::approval::approval_id;
use hafen_api::transport::backend::{ClusterBackend, EditOutcome};
use hafen_api::transport::sessions;
use hafen_api::types::{EditRequest, EditView, PushRequest, TextView};
use hafen_api::{ApiError, Caller, ErrorCode};
use hafen_manifest::excerpt::merge_documents;
use hafen_model::{Digest, Revision, Spec};
use hafen_source::{CommitHeader, FileEdit, SourceError};
use hafen_state::State;
use hafen_state::port::ProposeError;
use std::sync::Arc;
use std::time::Duration;

/// The size limit for a file that is opened in the editor. It equals the size limit for all manifests together.
const MAX_EDITED_FILE_BYTES: u64 = hafen_model::git::files::MAX_TOTAL_BYTES;
/// The timeout of a push to the forge. It is shorter than the timeout of a fetch, because a user is waiting in the
/// browser.
const FORGE_PUSH_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads a text file of a revision.
pub(crate) async fn read_file(daemon: &Daemon, revision: Revision, path: String) -> Result<TextView, ApiError> {
    let view = TextView { path: path.clone(), revision: revision.to_string(), ..TextView::default() };
    let bytes = run_git(daemon.repo(), move |repo| repo.file_reader(&revision, MAX_EDITED_FILE_BYTES)?(&path))
        .await
        .map_err(ApiError::refused)?;
    let Some(Ok(text)) = bytes.map(String::from_utf8) else {
        return Err(ApiError::new(
            ErrorCode::NoSuchObject,
            format!("`{}` does not exist in git, or is not a text file", view.path),
        ));
    };
    Ok(TextView { text, ..view })
}

/// A commit that this node has made on top of `main`, and what its author has agreed to.
pub(super) struct CommitSubmission {
    pub revision: Revision,
    /// What the user has asked for. An approval is valid only for the same request.
    pub request_digest: Digest,
    pub options: Vec<String>,
    /// The approval or the id of the plan that the user has seen. None means to only check the commit.
    pub approval: Option<String>,
}

/// Creates a commit from an edited file, and checks it. If the request has the id of an approved plan and the checks
/// pass, this also pushes the commit.
pub(crate) async fn apply_edit(daemon: &Daemon, request: EditRequest, caller: Caller) -> Result<EditOutcome, ApiError> {
    let state = state_for_commit(daemon)?;
    let tip = state.git_tip().ok_or_else(ApiError::no_manifests)?;
    let submission = CommitSubmission {
        revision: create_commit(daemon, &request, tip).await?,
        request_digest: Digest::of(format!("{}\0{}", request.path, request.text).as_bytes()),
        options: request.options,
        approval: request.plan,
    };
    submit_commit(daemon, &state, submission, caller).await
}

/// The state on which a new commit builds. Fails while there is no leader: an isolated node would not know that the
/// user's login session has ended, but could still push to the forge.
pub(super) fn state_for_commit(daemon: &Daemon) -> Result<Arc<State>, ApiError> {
    if daemon.leadership().leader.is_none() {
        return Err(ProposeError::NoLeader.into());
    }
    Ok(daemon.state())
}

/// Checks a commit like a push. If it is approved and passes, pushes or proposes it.
pub(super) async fn submit_commit(
    daemon: &Daemon,
    state: &State,
    submission: CommitSubmission,
    caller: Caller,
) -> Result<EditOutcome, ApiError> {
    let CommitSubmission { revision, request_digest, options, approval } = submission;
    let parent = state.git_tip().map(ToString::to_string);
    let push_request = PushRequest { revision: revision.to_string(), parent, options, quarantine: None };
    let checked_revision = check_pushed_revision(daemon, &push_request).await?;
    let checked_manifests = checked_revision.manifests;
    let source = state.spec().and_then(|spec| spec.cluster.source.as_ref());
    let mut view = EditView {
        revision: revision.to_string(),
        check: checked_manifests.view(),
        forge: source.and_then(|source| source.url.clone()),
        ..EditView::default()
    };

    let mut refusal = checked_manifests.refusal;
    let mut is_approved = false;
    if let Some(plan) = &mut view.check.plan {
        if let Some(tip) = &state.rollout.git_tip
            && checked_revision.repeats_rolled_back_commits
            && !checked_revision.options.allow_held
        {
            refusal.get_or_insert(PushRefusal::BuildsOnRolledBackCommit { tip: tip.clone() });
        }
        let changed_documents: Vec<&String> = plan.changes.iter().map(|change| &change.object).collect();
        view.approval = Some(approval_id(state, plan, &(request_digest, changed_documents)));
        is_approved = approval.is_some() && (approval == view.approval || approval == plan.id);
    }
    let Some(spec) = checked_manifests.spec else { return Ok(edit_outcome(view, refusal)) };
    view.needs_signature = signature_refusal(daemon.repo(), state, &revision, &spec).await?.is_some();
    if view.needs_signature {
        // This unsigned commit is only offered to the user and not pushed, so drop the refusal. All checks run again
        // when the user signs and pushes the commit.
        refusal = None;
    }
    if approval.is_some() && !is_approved {
        refusal = Some(PushRefusal::ApprovalOutdated);
    }
    if approval.is_none()
        && refusal.is_none()
        && !view.needs_signature
        && let Some(plan) = &mut view.check.plan
    {
        refusal = add_node_checks(daemon, &spec, plan).await;
    }
    if !is_approved || refusal.is_some() {
        return Ok(edit_outcome(view, refusal));
    }

    if view.needs_signature {
        offer_commit_for_review(daemon, &mut view).await?;
    } else if let Some(source) = source
        && source.url.is_some()
    {
        refusal = deliver_to_forge(daemon, &mut view, &spec, &source.branch).await?;
    } else {
        refusal = deliver_to_cluster(daemon, &mut view, push_request, caller).await?;
    }
    Ok(edit_outcome(view, refusal))
}

fn edit_outcome(mut view: EditView, refusal: Option<PushRefusal>) -> EditOutcome {
    view.check.refusal = refusal.as_ref().map(ToString::to_string);
    EditOutcome { view, waiver: refusal.and_then(|refusal| refusal.waiver()) }
}

/// Creates the commit on top of `tip`. Fails if an edited document has changed since the editor opened the file.
async fn create_commit(daemon: &Daemon, request: &EditRequest, tip: &Revision) -> Result<Revision, ApiError> {
    let path = &request.path;
    let message = if request.message.trim().is_empty() { &format!("Change {path}") } else { &request.message };
    let header = commit_header(daemon, tip, &request.author, message)?;
    let mut text = request.text.clone();
    if !request.new {
        let opened_file = read_file(daemon, request.base.as_str().into(), path.clone()).await?;
        let current_file = read_file(daemon, tip.clone(), path.clone()).await?;
        if opened_file.text != current_file.text {
            text = merge_documents(&opened_file.text, &text, &current_file.text).ok_or_else(|| {
                ApiError::refused(format!("someone else has changed the same document in {path} since you opened it"))
                    .hint("copy your change, and open the file again")
            })?;
        }
    }
    let edit = FileEdit { path: path.clone(), is_new: request.new, text };
    run_git(daemon.repo(), move |repo| repo.commit_edit(&header, &edit)).await.map_err(ApiError::refused)
}

/// Describes a commit that this node makes for a user. Fails if git would not accept the author.
pub(super) fn commit_header(
    daemon: &Daemon,
    parent: &Revision,
    author: &str,
    message: &str,
) -> Result<CommitHeader, ApiError> {
    sessions::validate_git_author(author)?;
    Ok(CommitHeader {
        parent: parent.clone(),
        author: author.to_owned(),
        committer: format!("hafen <hafen@{}>", daemon.node()),
        unix_seconds: daemon.wall_ms() / 1_000,
        message: message.replace('\0', ""),
    })
}

/// Pushes the commit to this cluster.
async fn deliver_to_cluster(
    daemon: &Daemon,
    view: &mut EditView,
    request: PushRequest,
    caller: Caller,
) -> Result<Option<PushRefusal>, ApiError> {
    let report = push_revision(daemon, request, caller).await?;
    view.warnings.clone_from(&report.warnings);
    match report.outcome {
        PushOutcome::Accepted => {
            view.applied = true;
            Ok(None)
        }
        PushOutcome::Refused(refusal) => Ok(Some(refusal)),
        PushOutcome::Unknown { .. } => Err(ApiError::new(ErrorCode::Unknown, report.first_error_line())
            .hint("the commit may still have been deployed; check with `hafen history`")),
    }
}

/// Pushes the commit to the forge's branch that the cluster follows. If the forge refuses the push, offers the commit
/// as a patch or on a separate branch.
async fn deliver_to_forge(
    daemon: &Daemon,
    view: &mut EditView,
    spec: &Spec,
    branch: &str,
) -> Result<Option<PushRefusal>, ApiError> {
    match check_on_nodes(daemon, spec, &daemon.state()).await {
        Ok(warnings) => view.warnings = warnings,
        Err(error) => return Ok(Some(error.into())),
    }
    view.applied = push_to_forge(daemon, view, branch).await?;
    if view.applied {
        daemon.request_fetch();
    } else {
        offer_commit_for_review(daemon, view).await?;
    }
    Ok(None)
}

/// Offers the commit as a patch, and on a branch of the forge if there is one.
async fn offer_commit_for_review(daemon: &Daemon, view: &mut EditView) -> Result<(), ApiError> {
    let revision = Revision::from(view.revision.as_str());
    let branch = format!("proposed/{}", revision.short());
    if push_to_forge(daemon, view, &branch).await? {
        view.branch = Some(branch);
    }
    let patch = run_git(daemon.repo(), move |repo| repo.format_patch(&revision)).await.map_err(ApiError::internal)?;
    view.patch = Some(patch);
    Ok(())
}

/// Pushes the commit to a branch of the forge, and returns whether the forge accepted it. A refusal is added to the
/// warnings of `view`.
async fn push_to_forge(daemon: &Daemon, view: &mut EditView, branch: &str) -> Result<bool, ApiError> {
    let Some(url) = view.forge.clone() else { return Ok(false) };
    let revision = Revision::from(view.revision.as_str());
    let remote_branch = branch.to_owned();
    let push_future =
        run_git(daemon.repo(), move |repo| repo.push_to_remote(&url, &revision, &remote_branch, FORGE_PUSH_TIMEOUT));
    match push_future.await {
        Ok(_) => Ok(true),
        Err(GitError::Source(timeout @ SourceError::TimedOut { .. })) => {
            daemon.request_fetch();
            Err(ApiError::new(ErrorCode::Unknown, timeout.to_string())
                .hint(format!("the push may still have succeeded; check {branch} on the git server")))
        }
        Err(GitError::Source(error)) => {
            view.warnings.push(format!("the push to {branch} failed: {error}"));
            Ok(false)
        }
        Err(GitError::Aborted(error)) => Err(ApiError::internal(error)),
    }
}
