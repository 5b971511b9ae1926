//! Checks manifests or a revision as a push would, without changing anything.
//!
//! The checks take manifest files, or a revision of the local repository. They return the diagnostics and the plan, and
//! a [`PushRefusal`] if the push would be refused.

use super::git::{GitError, run_git};
use super::node_checks::check_on_nodes;
use super::refusal::PushRefusal;
use super::revert::{RollbackOverlap, overlap_with_rollback};
use super::revision::read_manifests;
use super::worker::{self, CheckResult, Requester, WorkerError};
use crate::shared::Daemon;
use hafen_api::report::planned::NODE_CHECKS;
use hafen_api::transport::backend::ClusterBackend;
use hafen_api::types::{CheckView, PlanView, PushRequest};
use hafen_api::{Access, ApiError, ErrorCode};
use hafen_manifest::SourceTree;
use hafen_manifest::codes::Code;
use hafen_model::{Diagnostic, Kind, NodeId, Revision, Spec};
use hafen_plan::check_against_lost_nodes;
use hafen_reconcile::ContactSnapshot;
use hafen_source::receive::PushOptions;
use hafen_source::{Repo, RevisionSignatureRules, SourceError};
use hafen_state::port::Log;
use hafen_state::{Membership, State};
use std::path::Path;

/// The result of checking manifests.
#[derive(Default)]
pub(crate) struct CheckedManifests {
    diagnostics: Vec<Diagnostic>,
    plan: Option<PlanView>,
    /// The cluster configuration that the manifests describe. `None` if the manifests have errors.
    pub spec: Option<Spec>,
    /// Why a push would be refused, apart from errors in the manifests.
    pub refusal: Option<PushRefusal>,
}

/// The result of checking a pushed revision.
pub(crate) struct CheckedRevision {
    pub manifests: CheckedManifests,
    pub revision: Revision,
    pub options: PushOptions,
    /// The commit that was the target when the check began. The pushed revision was checked against the rules of that
    /// commit.
    pub target_at_check: Option<Revision>,
    /// Whether the revision applies all that was rolled back, without an attempt to fix it.
    pub repeats_rolled_back_commits: bool,
}

/// The manifests of a revision.
struct RevisionContent {
    tree: SourceTree,
    /// Whether the push rewrites history, that is, the current target is not an ancestor of the pushed revision.
    rewrites_history: bool,
}

impl CheckedManifests {
    /// Completes a dry run with the checks that a real push makes last.
    pub async fn check_on_nodes(&mut self, daemon: &Daemon) {
        if let (Some(spec), Some(plan), None) = (&self.spec, &mut self.plan, &self.refusal) {
            self.refusal = add_node_checks(daemon, spec, plan).await;
        }
    }

    pub fn view(&self) -> CheckView {
        CheckView {
            diagnostics: self.diagnostics.clone(),
            plan: self.plan.clone(),
            refusal: self.refusal.as_ref().map(ToString::to_string),
            ..CheckView::default()
        }
    }
}

/// Adds the warnings of the nodes to a plan, or returns their refusal.
pub(super) async fn add_node_checks(daemon: &Daemon, spec: &Spec, plan: &mut PlanView) -> Option<PushRefusal> {
    match check_on_nodes(daemon, spec, &daemon.log().state()).await {
        Ok(warnings) => {
            plan.warnings.extend(warnings);
            None
        }
        Err(failure) => Some(failure.into()),
    }
}

/// Answers `hafen plan` with all checks of a push that the caller may have made, and names the others.
pub(crate) async fn dry_run(
    daemon: &Daemon,
    backend: &dyn ClusterBackend,
    tree: SourceTree,
    access: Access,
) -> Result<CheckView, ApiError> {
    let requester = if access < Access::Operator { Requester::Viewer } else { Requester::Operator };
    let mut manifests = check_manifest_tree(daemon, backend, requester, tree, &PushOptions::default()).await?;
    let has_signature_rules = backend.state().spec().is_some_and(|spec| !spec.cluster.signatures.is_empty());
    let mut skipped_checks = Vec::new();
    if has_signature_rules {
        skipped_checks.push("the signatures, because these files are not a commit".to_owned());
    }
    if access < Access::Local {
        skipped_checks.push(format!("{NODE_CHECKS}, because that needs the right to push"));
    } else if has_signature_rules {
        skipped_checks.push(format!("{NODE_CHECKS}, because that needs a signed commit; use `git push -o dry-run`"));
    } else {
        manifests.check_on_nodes(daemon).await;
    }
    if let Some(plan) = &mut manifests.plan {
        plan.skipped_checks = skipped_checks;
    }
    Ok(manifests.view())
}

async fn check_manifest_tree(
    daemon: &Daemon,
    backend: &dyn ClusterBackend,
    requester: Requester,
    tree: SourceTree,
    options: &PushOptions,
) -> Result<CheckedManifests, WorkerError> {
    let CheckResult { diagnostics, spec, plan, refusal } =
        worker::check(daemon, backend, requester, tree, options).await?;
    let spec = spec.map(|spec| spec.decode()).transpose()?;
    Ok(CheckedManifests { diagnostics, plan, spec, refusal: refusal.map(PushRefusal::Planned) })
}

/// Reads the manifests of a pushed revision from git, and checks them.
pub(crate) async fn check_pushed_revision(daemon: &Daemon, request: &PushRequest) -> Result<CheckedRevision, ApiError> {
    let revision = Revision::from(request.revision.as_str());
    let options = PushOptions::parse(request.options.iter().map(String::as_str))
        .map_err(|error| ApiError::new(ErrorCode::Usage, error.to_string()))?;
    let state = daemon.log().state();
    let target_at_check = target_revision(&state);
    let dir = manifest_dir_for_push(&state, &options)?;
    let repo = repo_with_pushed_objects(daemon, request);
    let content = match read_revision(&repo, revision.clone(), dir, target_at_check.clone()).await {
        Ok(content) => content,
        Err(GitError::Source(SourceError::Unusable { problems, .. })) => {
            let finding_code = Code::UnusableFile.to_string();
            let diagnostics = problems.iter().map(|problem| problem.to_diagnostic(&finding_code)).collect();
            let manifests = CheckedManifests { diagnostics, ..CheckedManifests::default() };
            return Ok(CheckedRevision {
                manifests,
                revision,
                options,
                target_at_check,
                repeats_rolled_back_commits: false,
            });
        }
        Err(GitError::Source(error)) if error.is_refusal() => {
            return Err(ApiError::new(ErrorCode::Usage, error.to_string()));
        }
        Err(GitError::Source(error)) => return Err(ApiError::internal(error)),
        Err(GitError::Aborted(error)) => return Err(ApiError::internal(error)),
    };

    let mut manifests = match check_manifest_tree(daemon, daemon, Requester::Push, content.tree, &options).await {
        Ok(manifests) => manifests,
        // As a refusal, this keeps a commit of `source.url` from being checked again at each fetch.
        Err(error @ (WorkerError::TimedOut(_) | WorkerError::OutOfMemory { .. })) => {
            CheckedManifests { refusal: Some(PushRefusal::TooCostly(error)), ..CheckedManifests::default() }
        }
        Err(error @ (WorkerError::Busy | WorkerError::Failed(_))) => return Err(error.into()),
    };
    let mut overlap = RollbackOverlap::default();
    if let Some(plan) = &mut manifests.plan {
        // The comparison fails for a commit that moves the manifests, which is no reason to refuse it.
        overlap = overlap_with_rollback(&repo, &state, &revision).await.unwrap_or_default();
        plan.warnings.extend(overlap.warning());
    }
    if manifests.refusal.is_none()
        && let Some(spec) = &manifests.spec
    {
        manifests.refusal = manifest_dir_refusal(spec, &options);
    }
    if manifests.refusal.is_none() && content.rewrites_history && !options.allow_rewind {
        manifests.refusal = Some(PushRefusal::Rewind);
    }
    // A missing signature takes precedence over all other refusals.
    if let Some(spec) = &manifests.spec
        && let Some(refusal) = signature_refusal(&repo, &state, &revision, spec).await?
    {
        manifests.refusal = Some(refusal);
    }
    let repeats_rolled_back_commits = overlap.applies_all_again();
    Ok(CheckedRevision { manifests, revision, options, target_at_check, repeats_rolled_back_commits })
}

pub(super) fn repo_with_pushed_objects(daemon: &Daemon, request: &PushRequest) -> Repo {
    match &request.quarantine {
        Some(path) => daemon.repo().with_quarantine(Path::new(path)),
        None => daemon.repo().clone(),
    }
}

/// Checks the commit signatures of a push. Returns the refusal, or `None` if the signature rules accept the push.
/// Returns an error if the signatures cannot be checked, so that the push fails.
pub(crate) async fn signature_refusal(
    repo: &Repo,
    state: &State,
    tip: &Revision,
    next_spec: &Spec,
) -> Result<Option<PushRefusal>, ApiError> {
    let current_spec = state.spec().cloned();
    let has_current_rules = current_spec.as_ref().is_some_and(|spec| !spec.cluster.signatures.is_empty());
    if !has_current_rules && next_spec.cluster.signatures.is_empty() {
        return Ok(None);
    }
    let target = target_revision(state);
    let tip = tip.clone();
    let next_spec = next_spec.clone();
    let signature_check = run_git(repo, move |repo| {
        let current_rules = match &current_spec {
            Some(spec) => signature_rules(spec),
            None => RevisionSignatureRules { rules: &[], cluster: None },
        };
        repo.check_signatures(target.as_ref(), current_rules, &tip, signature_rules(&next_spec))
    });
    match signature_check.await {
        Ok(reason) => Ok(reason.map(PushRefusal::Signature)),
        Err(error) => Err(ApiError::internal(format!("cannot check the commit signatures: {error}"))),
    }
}

/// The spec's rules for commit signatures, and the place in the manifests where its Cluster is defined.
pub(crate) fn signature_rules(spec: &Spec) -> RevisionSignatureRules<'_> {
    RevisionSignatureRules { rules: &spec.cluster.signatures, cluster: spec.origin(Kind::Cluster, &spec.cluster.name) }
}

/// The revision of the target. None before the first push.
pub(crate) fn target_revision(state: &State) -> Option<Revision> {
    state.target.as_ref().map(|target| target.revision.clone())
}

/// A node that was lost just before a push is not suspect yet, but has been silent throughout the checks on the nodes.
/// One that another node hears has only lost its link to this one.
pub(super) fn silent_node_refusal(daemon: &Daemon, spec: &Spec, options: &PushOptions) -> Option<PushRefusal> {
    if options.allow_outage || options.allow_removals {
        return None;
    }
    let contacts = daemon.parts.heartbeats.contacts();
    let reports = ContactSnapshot::from_table(&contacts);
    let max_silence = spec.cluster.detection.suspect_after / 2;
    let current_state = daemon.log().state();
    let mut state = State::clone(&current_state);
    for (name, node) in &current_state.nodes {
        let boot = &node.incarnation.boot;
        let is_heard_by =
            |peer: &NodeId| reports.voter_reports_hearing_boot(peer, name, boot, max_silence) == Some(true);
        let is_silent = contacts.silent_for(name, boot).is_some_and(|time| time > max_silence)
            && !current_state.nodes.keys().any(is_heard_by);
        if is_silent && node.membership == Membership::Online && !node.restarting {
            state.suppose().lose(name, "no heartbeat");
        }
    }
    check_against_lost_nodes(spec, &state).err().map(PushRefusal::Target)
}

/// Refuses manifests that declare another directory than the one that `-o path` names.
fn manifest_dir_refusal(spec: &Spec, options: &PushOptions) -> Option<PushRefusal> {
    let requested_dir = options.path.clone()?;
    let declared_dir = manifest_dir(spec);
    if declared_dir == requested_dir {
        return None;
    }
    Some(PushRefusal::DirectoryMismatch { declared_dir, requested_dir })
}

/// The directory in the repository that holds the manifests of a push. Only the first push may choose it, with `-o
/// path`.
fn manifest_dir_for_push(state: &State, options: &PushOptions) -> Result<String, ApiError> {
    let Some(spec) = state.spec() else { return Ok(options.path.clone().unwrap_or_default()) };
    let followed_dir = manifest_dir(spec);
    if options.path.as_ref().is_some_and(|requested_dir| *requested_dir != followed_dir) {
        let message = format!(
            "the cluster reads its manifests from the directory `{followed_dir}`, \
             and `-o path` is only for the first push; to use another directory, \
             change `source.path` in the Cluster document"
        );
        return Err(ApiError::new(ErrorCode::Usage, message));
    }
    Ok(followed_dir)
}

/// The directory of the cluster's manifests in its repository. Empty for the whole repository.
pub(crate) fn manifest_dir(spec: &Spec) -> String {
    let path = spec.cluster.source.as_ref().map(|source| source.path.as_str()).unwrap_or_default();
    let path_components: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    path_components.join("/")
}

async fn read_revision(
    repo: &Repo,
    revision: Revision,
    dir: String,
    target: Option<Revision>,
) -> Result<RevisionContent, GitError> {
    run_git(repo, move |repo| {
        let tree = read_manifests(repo, &revision, &dir)?;
        let rewrites_history = match &target {
            Some(target) if repo.has_commit(target)? => !repo.is_ancestor(target, &revision)?,
            // This node's repository lacks the target commit, so it cannot check the ancestry. Assume that the push
            // rewrites history.
            Some(_) => true,
            None => false,
        };
        Ok(RevisionContent { tree, rewrites_history })
    })
    .await
}
