//! `hafen revert`: reverts in git what `hafen rollback` or a failed trial has undone in the cluster.

use super::request::DryRunArgs;
use crate::CliContext;
use crate::author::plan;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::git_remote::commit_author;
use crate::print::changes::Detail;
use crate::print::{diagnostics, term};
use hafen_api::types::{EditView, HistoryCommit, RevertRequest};
use hafen_api::{Client, endpoints};

const MAX_RETRIES: u32 = 5;

/// Create a git commit that reverts the rolled-back commits
///
/// After a rollback, the branch `main` still contains the bad commits. This command adds a commit that restores the
/// manifests and templates of the deployed revision. The commit is checked like a push, and is pushed to `source.url` if that is set. If
/// it needs a signature, or if the remote repository refuses it, it is printed as a patch for `git am`, and the exit
/// code is 1.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen revert --dry-run
  hafen revert --reason 'web answers 500'")]
pub struct RevertArgs {
    /// Your reason, added to the commit message
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    /// The author of the commit, as `NAME <MAIL>`; default: git's author, or on a node your user name
    #[arg(long, env = "HAFEN_AUTHOR")]
    author: Option<String>,
    #[command(flatten)]
    dry_run: DryRunArgs,
}

pub async fn run(args: &RevertArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    let author = commit_author(args.author.as_deref(), &client);
    let request = RevertRequest { author, reason: args.reason.clone(), ..RevertRequest::default() };
    let preview: EditView = client.call_with(endpoints::REVERT, &request).await?;
    let options = args.dry_run.options();
    if options.prints_json {
        term::print_json(&preview)?;
    }
    ensure_not_refused(&preview)?;
    list_undone_commits(&client).await;
    if options.dry_run {
        if let Some(plan_view) = &preview.check.plan
            && !options.prints_json
        {
            term::print(&plan::format_text(plan_view, Detail::Concise))?;
        }
        term::print_stderr("dry run: nothing was changed");
        return Ok(Exit::Ok);
    }

    let view = apply(&client, RevertRequest { plan: preview.approval, ..request }).await?;
    ensure_not_refused(&view)?;
    for warning in &view.warnings {
        term::print_warning(warning);
    }
    if let Some(patch) = &view.patch {
        term::print(patch)?;
        return Err(only_proposed_error(&view));
    }
    let destination = view.forge.as_deref().unwrap_or("main");
    term::print_stderr(&format!(
        "reverted: commit {:.10} was pushed to {destination}; `git pull` fetches it",
        view.revision
    ));
    Ok(Exit::Ok)
}

/// The plan keeps changing while the rollback is under way. The user has not seen it, so a newer one is as good.
async fn apply(client: &Client, mut request: RevertRequest) -> Result<EditView, CliError> {
    let mut view = client.call_with(endpoints::REVERT, &request).await?;
    for _ in 0..MAX_RETRIES {
        if view.check.refusal.is_none() || view.approval.is_none() || view.approval == request.plan {
            break;
        }
        request.plan = view.approval;
        view = client.call_with(endpoints::REVERT, &request).await?;
    }
    Ok(view)
}

/// A rollback must work without git, so an error is only a warning.
pub(super) async fn list_undone_commits(client: &Client) {
    let commits = match client.call(endpoints::UNDOABLE_COMMITS).await {
        Ok(view) => view.commits,
        Err(error) => return term::print_warning(&format!("cannot list the commits that this undoes: {error}")),
    };
    if commits.is_empty() {
        return;
    }
    term::print_stderr(&format!("this undoes {}:", term::pluralize(commits.len(), "commit", "commits")));
    for HistoryCommit { revision, subject, author, .. } in &commits {
        term::print_stderr(&format!("  {revision:.10}  {subject}  {}", term::dim(author)));
    }
}

fn ensure_not_refused(view: &EditView) -> Result<(), CliError> {
    if view.check.has_errors() {
        diagnostics::print_errors(&view.check.diagnostics);
        return Err(CliError::invalid_manifests("nothing was reverted", &view.check.diagnostics));
    }
    match &view.check.refusal {
        Some(reason) => Err(CliError::new(CliErrorKind::Unsafe, format!("the revert was refused: {reason}"))),
        None => Ok(()),
    }
}

fn only_proposed_error(view: &EditView) -> CliError {
    let (cause, sign_option) =
        if view.needs_signature { ("it needs a signature", " -S") } else { ("the remote repository refused it", "") };
    let error = CliError::new(CliErrorKind::Failed, format!("the revert was not applied: {cause}"))
        .hint(format!("save the patch, and run in your clone: `git am --keep-cr{sign_option} FILE && git push`"));
    match &view.branch {
        Some(branch) => error.hint(format!("the commit is also on the branch {branch}, ready for a merge request")),
        None => error,
    }
}
