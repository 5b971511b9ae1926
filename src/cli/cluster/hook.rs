//! `hafen hook`: the git hooks of the node's repository.
//!
//! A hook reads the push from git's stdin and environment, asks the daemon for a decision, and reports that decision to
//! git. Messages for the pusher go to stderr, and git shows them as `remote: …`. `pre-receive` only checks the push and
//! shows findings and the plan. It also answers `hafen plan --remote` and other queries. `proc-receive` proposes
//! the commit as the new target, and reports accepted, refused, or outcome unknown.
//!
//! Invariant: an unknown outcome is never reported as success. It is reported as a refusal whose reason begins with
//! `UNKNOWN`.

use crate::CliContext;
use crate::author::plan;
use crate::error::{CliError, CliErrorKind, Exit, explain_command_hint};
use crate::input::members::QueryAnswer;
use crate::print::{changes, diagnostics, term};
use hafen_api::client::{Client, ClientError};
use hafen_api::endpoints;
use hafen_api::types::{CheckView, PushAnswer, PushRequest, PushView, RekeyRequest};
use hafen_manifest::SourceFile;
use hafen_model::git::files::MAX_FILE_BYTES;
use hafen_model::{Diagnostic, Revision, Severity};
use hafen_source::Repo;
use hafen_source::receive::{
    PLAN_ANSWER_PREFIX, PlanQuery, PushOptions, QUERY_ANSWER_PREFIX, Query, REPLY_IF_PLAN_QUERY_IS_SUPPORTED,
    RefUpdateResult, parse_ref_updates, plan_query, read_request, validate_ref_updates, write_report,
};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;

/// Run a git hook (internal; called by the repository's hooks)
#[derive(Debug, clap::Args)]
pub struct HookArgs {
    #[arg(value_enum)]
    name: GitHook,
    /// The daemon's socket
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum GitHook {
    PreReceive,
    ProcReceive,
}

pub async fn run(args: &HookArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client_for_socket(args.socket.clone())?;
    match args.name {
        GitHook::PreReceive => pre_receive(&client).await,
        GitHook::ProcReceive => proc_receive(&client).await,
    }
}

fn push_refused_error(reason: impl std::fmt::Display) -> CliError {
    CliError::new(CliErrorKind::Failed, format!("push refused: {reason}"))
}

async fn pre_receive(client: &Client) -> Result<Exit, CliError> {
    let updates = parse_ref_updates(std::io::stdin().lock()).map_err(push_refused_error)?;
    if let Some(query) = Query::from_push(&updates).map_err(push_refused_error)? {
        return answer_query(client, query).await;
    }
    match plan_query(&updates) {
        Some(PlanQuery::IsSupported) => return answer_plan_request(REPLY_IF_PLAN_QUERY_IS_SUPPORTED),
        Some(PlanQuery::Plan(revision)) => {
            let options = PushOptions { dry_run: true, ..PushOptions::from_env().map_err(push_refused_error)? };
            let repo = Repo::open_in_hook().map_err(push_refused_error)?;
            let check_result = check_pushed_commit(client, revision, None, &options, &repo).await?;
            let json = serde_json::to_string(&check_result).map_err(push_refused_error)?;
            // Escape the DEL character: JSON leaves it unescaped, and git would replace it, like any control character
            // in the output of a hook.
            return answer_plan_request(&json.replace('\u{7f}', "\\u007f"));
        }
        None => {}
    }
    let (update, revision) = validate_ref_updates(&updates).map_err(push_refused_error)?;
    let options = PushOptions::from_env().map_err(push_refused_error)?;
    let repo = Repo::open_in_hook().map_err(push_refused_error)?;
    let check_result = check_pushed_commit(client, revision, update.old.as_ref(), &options, &repo).await?;
    show_findings(&check_result, &repo, revision);
    if check_result.has_errors() {
        // The hint comes first, because people look for the reason in the last line.
        term::print_stderr(&format!("{}: {}", term::bold("hint"), explain_command_hint(&check_result.diagnostics)));
        return Err(push_refused_error(invalid_manifests_reason(&check_result.diagnostics)));
    }
    if let Some(plan_view) = &check_result.plan {
        term::print_stderr(plan::format_text(plan_view, changes::Detail::Concise).trim_end());
    }
    match &check_result.refusal {
        Some(refusal) => Err(push_refused_error(refusal)),
        None if options.dry_run => Err(push_refused_error("this was a dry run, so nothing was changed")),
        None => Ok(Exit::Ok),
    }
}

/// Repeats the first error, which many later findings may have pushed off the screen.
fn invalid_manifests_reason(diagnostics: &[Diagnostic]) -> String {
    let mut reason = "the manifests are not valid".to_owned();
    let mut errors = diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error);
    if let Some(first) = errors.next() {
        reason += &format!(": {}:{}:{}: {}", first.file, first.line, first.column, first.message);
    }
    match errors.count() {
        0 => reason,
        count => format!("{reason} (and {})", term::pluralize(count, "more error", "more errors")),
    }
}

/// Answers `hafen plan --remote`. The non-zero exit code makes git refuse the push, so that nothing changes.
fn answer_plan_request(text: &str) -> Result<Exit, CliError> {
    writeln!(std::io::stderr(), "{PLAN_ANSWER_PREFIX}{text}")?;
    Ok(Exit::NegativeResult)
}

/// Answers `hafen new` and `hafen secret`. As for a plan, git then refuses the push.
async fn answer_query(client: &Client, query: Query) -> Result<Exit, CliError> {
    let response = match query {
        Query::Members => client.get(endpoints::MEMBERS.path(), &[]).await,
        Query::Rekey { data_keys } => {
            let mut request = RekeyRequest::default();
            for json in data_keys {
                request.data_keys.push(serde_json::from_str(&json).map_err(push_refused_error)?);
            }
            client.post(endpoints::REKEY.path(), &request).await
        }
    };
    let answer: QueryAnswer<serde_json::Value> = response.map_err(|error| CliError::from(error).message);
    writeln!(std::io::stderr(), "{QUERY_ANSWER_PREFIX}{}", serde_json::json!(answer))?;
    Ok(Exit::NegativeResult)
}

/// Asks the daemon to check a pushed revision. Its objects are still in git's quarantine directory, where git keeps
/// them until the push is accepted.
async fn check_pushed_commit(
    client: &Client,
    revision: &Revision,
    parent: Option<&Revision>,
    options: &PushOptions,
    repo: &Repo,
) -> Result<CheckView, CliError> {
    let request = PushRequest {
        revision: revision.to_string(),
        parent: parent.map(ToString::to_string),
        options: push_option_names(options),
        quarantine: repo.quarantine().map(|path| path.to_string_lossy().into_owned()),
    };
    client.call_with(endpoints::CHECK, &request).await.map_err(|error| {
        let error = CliError::from(error);
        CliError { message: format!("push refused: {}", error.message), ..error }
    })
}

/// The names of the push options that are set, as git passes them with `-o`.
fn push_option_names(options: &PushOptions) -> Vec<String> {
    let PushOptions {
        allow_rewind,
        allow_removals,
        allow_outage,
        allow_no_primary,
        abandon,
        allow_held,
        outside_window,
        dry_run,
        plan,
        path,
    } = options.clone();
    let flags = [
        ("allow-rewind", allow_rewind),
        ("allow-removals", allow_removals),
        ("allow-outage", allow_outage),
        ("allow-no-primary", allow_no_primary),
        ("abandon", abandon),
        ("allow-held", allow_held),
        ("outside-window", outside_window),
        ("dry-run", dry_run),
    ];
    let mut names = Vec::new();
    for (name, is_set) in flags {
        if is_set {
            names.push(name.to_owned());
        }
    }
    if let Some(id) = plan {
        names.push(format!("plan={id}"));
    }
    if let Some(dir) = path {
        names.push(format!("path={dir}"));
    }
    names
}

fn show_findings(check_result: &CheckView, repo: &Repo, revision: &Revision) {
    // Show only errors and warnings during a push. `hafen validate` shows the notes too.
    let diagnostics: Vec<_> =
        check_result.diagnostics.iter().filter(|diagnostic| diagnostic.severity != Severity::Note).cloned().collect();
    if diagnostics.is_empty() {
        return;
    }
    // If the files cannot be read, show the findings without the source lines.
    let mut files = Vec::new();
    if let Ok(read_file) = repo.file_reader(revision, MAX_FILE_BYTES) {
        let paths: BTreeSet<&String> = diagnostics.iter().map(|diagnostic| &diagnostic.file).collect();
        for path in paths {
            if let Ok(Some(bytes)) = read_file(path) {
                files.push(SourceFile { path: path.clone(), bytes });
            }
        }
    }
    term::print_stderr(
        diagnostics::render(diagnostics::DiagnosticsFormat::Text, &diagnostics, &[], &files, true).trim_end(),
    );
}

async fn proc_receive(client: &Client) -> Result<Exit, CliError> {
    let mut input = std::io::stdin().lock();
    let mut output = std::io::stdout().lock();
    let request = read_request(&mut input, &mut output).map_err(push_refused_error)?;
    let ref_results: Vec<RefUpdateResult> = match validate_ref_updates(&request.updates) {
        Err(error) => {
            let names = request.updates.iter().map(|update| update.name.clone());
            names.map(|name| RefUpdateResult::Refused { name, reason: error.to_string() }).collect()
        }
        Ok((update, revision)) => {
            let push_request = PushRequest {
                revision: revision.to_string(),
                parent: update.old.as_ref().map(ToString::to_string),
                options: request.options.clone(),
                quarantine: None,
            };
            let answer = client.call_with(endpoints::PUSH, &push_request).await;
            for warning in answer.iter().flat_map(|view| &view.warnings) {
                term::print_warning(warning);
            }
            // git repeats the reason in its own last line, but only the beginning of a long one.
            if let Ok(PushView { answer: PushAnswer::Refused, reason: Some(reason), .. }) = &answer {
                push_refused_error(reason).report();
            }
            vec![push_result_for_git(&update.name, revision, answer)]
        }
    };
    write_report(&mut output, &ref_results).map_err(push_refused_error)?;
    Ok(Exit::Ok)
}

/// Converts the daemon's response to the result that `proc-receive` reports to git for the pushed ref.
fn push_result_for_git(name: &str, revision: &Revision, response: Result<PushView, ClientError>) -> RefUpdateResult {
    let name = name.to_owned();

    let reason = match response {
        Ok(PushView { answer: PushAnswer::Accepted, .. }) => return RefUpdateResult::Accepted { name },
        Ok(PushView { answer: PushAnswer::Refused, reason, .. }) => reason.unwrap_or_else(|| "refused".to_owned()),
        Ok(PushView { answer: PushAnswer::Unknown | PushAnswer::Other, reason, .. }) => {
            unknown_push_outcome_message(revision, reason.as_deref().unwrap_or("no answer from the cluster"))
        }
        Err(ClientError::Refused(error)) if error.code != hafen_api::ErrorCode::Unknown => error.message,
        Err(
            error @ (ClientError::Unreachable { .. } | ClientError::Denied { .. } | ClientError::NotConnected { .. }),
        ) => {
            format!("{error}: start the daemon with `systemctl start hafen`")
        }
        Err(
            error @ (ClientError::Refused(_)
            | ClientError::TimedOut { .. }
            | ClientError::Broken(_)
            | ClientError::Disconnected(_)
            | ClientError::BadAnswer(_)),
        ) => unknown_push_outcome_message(revision, &error.to_string()),
    };
    RefUpdateResult::Refused { name, reason }
}

/// The refusal message for a push whose outcome is unknown. The advice comes before the cause, because git may truncate
/// the line.
fn unknown_push_outcome_message(revision: &Revision, cause: &str) -> String {
    format!(
        "UNKNOWN result, the push may have been accepted: run `hafen status --revision {}` ({cause})",
        revision.short()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_api::{ApiError, ErrorCode};

    /// The reason with which git is told to refuse the push. `None` if git is told to accept it.
    fn refusal_reason(response: Result<PushView, ClientError>) -> Option<String> {
        match push_result_for_git("refs/heads/main", &Revision::new("a".repeat(40)), response) {
            RefUpdateResult::Accepted { .. } => None,
            RefUpdateResult::Refused { reason, .. } => Some(reason),
        }
    }

    fn push_view(answer: PushAnswer, reason: Option<&str>) -> PushView {
        PushView {
            warnings: Vec::new(),
            api_version: Default::default(),
            kind: Default::default(),
            revision: "a".repeat(40),
            answer,
            reason: reason.map(Into::into),
            check: None,
        }
    }

    #[test]
    fn only_an_accepted_push_is_ok() {
        assert_eq!(refusal_reason(Ok(push_view(PushAnswer::Accepted, None))), None);
        assert_eq!(
            refusal_reason(Ok(push_view(PushAnswer::Refused, Some("another push won")))),
            Some("another push won".into())
        );
        let refusal_error = ClientError::Refused(ApiError::new(ErrorCode::NoQuorum, "no quorum"));
        assert_eq!(refusal_reason(Err(refusal_error)), Some("no quorum".into()));
        let unreachable_error = ClientError::Unreachable { socket: "/x".into() };
        expect!["the daemon is not running on this node (/x): start the daemon with `systemctl start hafen`"]
            .assert_eq(&refusal_reason(Err(unreachable_error)).unwrap());
    }

    #[test]
    fn an_unknown_outcome_is_reported_with_the_command_to_check_it() {
        let timeout_error = ClientError::TimedOut { after: std::time::Duration::from_secs(60) };
        let unknown_outcome_error = ClientError::Refused(ApiError::new(ErrorCode::Unknown, "the outcome is unknown"));
        let responses = [Ok(push_view(PushAnswer::Unknown, None)), Err(timeout_error), Err(unknown_outcome_error)];
        let reasons = responses.map(|response| refusal_reason(response).unwrap());
        assert!(
            reasons.iter().all(|reason| reason.starts_with("UNKNOWN")),
            "scripts look for this marker: {reasons:?}"
        );
        expect![[r#"
            UNKNOWN result, the push may have been accepted: run `hafen status --revision aaaaaaaaaa` (no answer from the cluster)
            UNKNOWN result, the push may have been accepted: run `hafen status --revision aaaaaaaaaa` (the daemon did not answer within 60 s)
            UNKNOWN result, the push may have been accepted: run `hafen status --revision aaaaaaaaaa` (the outcome is unknown)"#]].assert_eq(&reasons.join("\n"));
    }

    #[test]
    fn the_last_line_of_a_refusal_repeats_the_first_error() {
        let text = "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: c }\nspec: { survive: many }\n---\nkind: Nod\n";
        let file = SourceFile { path: "cluster.yaml".into(), bytes: text.into() };
        let loaded = hafen_manifest::load(&[file], &hafen_model::AgentCatalogue::default());
        expect!["the manifests are not valid: cluster.yaml:4:18: `survive` must be a whole number, not a string (and 2 more errors)"].assert_eq(&invalid_manifests_reason(&loaded.diagnostics));
    }

    #[test]
    fn options_are_named_as_the_pusher_wrote_them() {
        let plan = "00010203-ff000001-09090909".parse().ok();
        let options = PushOptions { allow_removals: true, dry_run: true, plan, ..PushOptions::default() };
        assert_eq!(push_option_names(&options), ["allow-removals", "dry-run", "plan=00010203-ff000001-09090909"]);
        assert_eq!(PushOptions::parse(push_option_names(&options).iter().map(String::as_str)).unwrap(), options);
    }
}
