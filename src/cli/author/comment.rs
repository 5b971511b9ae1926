//! `hafen comment`: writes the plan as one comment on a merge request, and updates it with every run of CI.
//!
//! The comment text is Markdown, usually the output of `hafen plan -o md`. Options or the variables of the CI job name
//! the merge request, which is on a forge (GitHub, GitLab or Gitea). Exit codes: 0 the comment is up to date; 1 the
//! forge refused it; 2 the outcome is unknown; 64 wrong usage.
//!
//! Invariants: the token comes from a file or the environment, never from an argument, because other processes can read
//! arguments; a repeated run updates the existing comment instead of adding one.

use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::types::{CommentOutcome, CommentView};
use hafen_forge::{ForgeClient, ForgeCommentResult, ForgeError, ForgeToken};
use hafen_model::Provider;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The size limit for reading the comment text, in case the input never ends. Forges (GitHub, GitLab, Gitea) accept
/// less than this, so a long comment is cut anyway.
const MAX_COMMENT_BYTES: u64 = 4 * 1024 * 1024;
const MAX_TOKEN_BYTES: u64 = 4096;
/// The maximum number of tries to post the comment while the forge is busy. The number is small, so that the CI job
/// does not hang.
const MAX_POST_TRIES: u32 = 3;
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The environment variable with the forge's access token. It takes precedence over `GITHUB_TOKEN` and the like.
const TOKEN_VARIABLE: &str = "HAFEN_FORGE_TOKEN";

/// Post a plan as a comment on a merge request, or update the previous comment
///
/// In a job of GitHub Actions, GitLab CI or Gitea Actions only the token is needed; the other options are read from the
/// job's environment. The token is read from `--token-file`, or else from HAFEN_FORGE_TOKEN, or else from the git
/// server's own variable: GITHUB_TOKEN, GITLAB_TOKEN or GITEA_TOKEN.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen plan --state state.json -o md | hafen comment
  hafen comment --file plan.md --context hafen/prod
  hafen comment --provider gitea --url https://git.example.com --project ops/cluster --merge-request 12 \\
      --token-file /run/secrets/forge --file plan.md")]
pub struct CommentArgs {
    /// The type of git server that hosts the merge request
    #[arg(long, value_enum, value_name = "NAME")]
    provider: Option<ForgeProviderArg>,
    /// The base URL of the git server, such as `https://git.example.com`
    #[arg(long)]
    url: Option<String>,
    /// The repository: OWNER/REPOSITORY; for GitLab a path or a number
    #[arg(long)]
    project: Option<String>,
    /// The number of the merge request (or pull request)
    #[arg(long, visible_alias = "mr", value_name = "NUMBER")]
    merge_request: Option<u64>,
    /// The file with the text of the comment, in Markdown; `-` is stdin
    #[arg(long, default_value = "-", value_name = "FILE")]
    file: PathBuf,
    /// A name for this comment, to keep the comments of several clusters on one merge request apart
    #[arg(long, default_value = "hafen", value_name = "NAME")]
    context: String,
    /// A file with the access token for the git server
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// A PEM file with CAs to trust in addition to those of the machine
    #[arg(long, value_name = "FILE")]
    ca: Option<String>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ForgeProviderArg {
    Github,
    Gitlab,
    /// Gitea, or Forgejo, which has the same API
    Gitea,
}

impl From<ForgeProviderArg> for Provider {
    fn from(name: ForgeProviderArg) -> Self {
        match name {
            ForgeProviderArg::Github => Self::GitHub,
            ForgeProviderArg::Gitlab => Self::GitLab,
            ForgeProviderArg::Gitea => Self::Gitea,
        }
    }
}

/// The merge request to comment on.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MergeRequestRef {
    provider: Provider,
    url: String,
    project: String,
    merge_request: u64,
}

pub async fn run(args: &CommentArgs, _context: &CliContext) -> Result<Exit, CliError> {
    let request_ref = resolve_merge_request(args, &non_empty_env_var)?;
    let token = read_token(args, request_ref.provider, &non_empty_env_var)?;
    let text = read_comment_text(&args.file)?;
    let forge =
        ForgeClient::new(request_ref.provider, &request_ref.url, &request_ref.project, token, args.ca.as_deref());
    let forge = forge.map_err(|error| CliError::usage(error.to_string()))?;
    let result = post_comment(&forge, request_ref.merge_request, &args.context, &text)
        .await
        .map_err(|error| forge_error_to_cli_error(&request_ref, &error))?;
    let outcome = match result {
        ForgeCommentResult::Created => CommentOutcome::Created,
        ForgeCommentResult::Updated => CommentOutcome::Updated,
        ForgeCommentResult::Unchanged => CommentOutcome::Unchanged,
    };

    let MergeRequestRef { provider, project, merge_request, .. } = request_ref;
    let comment_view = CommentView {
        api_version: Default::default(),
        kind: Default::default(),
        provider,
        project,
        merge_request,
        outcome,
    };
    match args.format.output {
        OutputFormat::Json => term::print_json(&comment_view)?,
        OutputFormat::Text => {
            let outcome_text = match outcome {
                CommentOutcome::Created => "was created",
                CommentOutcome::Updated => "was updated",
                CommentOutcome::Unchanged => "is already up to date",
            };
            term::print(&format!(
                "the comment on {} {merge_request} of {} {outcome_text}\n",
                merge_request_noun(provider),
                comment_view.project
            ))?;
        }
    }
    Ok(Exit::Ok)
}

fn non_empty_env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Posts the comment, and retries after temporary errors. A retry never posts a duplicate: if an earlier request
/// created the comment but its response was lost, the retry finds that comment and updates it.
async fn post_comment(
    forge: &ForgeClient,
    merge_request_number: u64,
    context: &str,
    text: &str,
) -> Result<ForgeCommentResult, ForgeError> {
    let mut try_count = 1;
    loop {
        let error = match forge.upsert_comment(merge_request_number, context, text).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        let retry_delay = error.retry_after().unwrap_or(DEFAULT_RETRY_DELAY);
        if !error.is_transient() || try_count == MAX_POST_TRIES || retry_delay > MAX_RETRY_DELAY {
            return Err(error);
        }
        term::print_stderr(&format!("{error}; retrying in {}s", retry_delay.as_secs()));
        tokio::time::sleep(retry_delay).await;
        try_count += 1;
    }
}

fn forge_error_to_cli_error(request_ref: &MergeRequestRef, error: &ForgeError) -> CliError {
    let kind = if error.is_transient() { CliErrorKind::ResultUnknown } else { CliErrorKind::Failed };
    let hint = match error {
        ForgeError::Unauthorized { .. } | ForgeError::Forbidden { .. } => match request_ref.provider {
            Provider::GitHub => {
                "the token needs the permission `pull-requests: write` (set it under `permissions:` in the job)"
            }
            Provider::GitLab => {
                "the token needs the scope `api` and the role Reporter; CI_JOB_TOKEN cannot write comments"
            }
            Provider::Gitea => "the token needs the scope `write:issue`",
        },
        ForgeError::ServerError { .. }
        | ForgeError::TimedOut
        | ForgeError::Unreachable { .. }
        | ForgeError::Throttled { .. } => {
            "run the command again; it updates an existing comment and does not post a duplicate"
        }
        ForgeError::BadToken
        | ForgeError::BadUrl { .. }
        | ForgeError::BadProject { .. }
        | ForgeError::ClientSetupFailed { .. }
        | ForgeError::UnknownCommit { .. }
        | ForgeError::Refused { .. }
        | ForgeError::Redirected { .. }
        | ForgeError::ResponseTooLarge { .. }
        | ForgeError::InvalidResponse { .. }
        | ForgeError::TooManyComments { .. } => {
            return CliError::new(kind, comment_failure_message(request_ref, error));
        }
    };
    CliError::new(kind, comment_failure_message(request_ref, error)).hint(hint)
}

fn comment_failure_message(request_ref: &MergeRequestRef, error: &ForgeError) -> String {
    let MergeRequestRef { provider, project, merge_request, .. } = request_ref;
    format!(
        "failed to post the comment on {} {merge_request} of {project}: {provider}: {error}",
        merge_request_noun(*provider)
    )
}

fn merge_request_noun(provider: Provider) -> &'static str {
    match provider {
        Provider::GitHub | Provider::Gitea => "pull request",
        Provider::GitLab => "merge request",
    }
}

/// Finds the merge request. Options win over the variables of the CI job.
fn resolve_merge_request(
    args: &CommentArgs,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<MergeRequestRef, CliError> {
    let ci_provider = detect_ci_provider(env);
    let Some(provider) = args.provider.map(Provider::from).or(ci_provider) else {
        return Err(missing_option_error("the type of git server", "--provider github|gitlab|gitea"));
    };
    // The variables of the CI job describe the forge that runs the job. Ignore them if `--provider` names a different
    // forge.
    let runs_in_ci_of_provider = ci_provider == Some(provider);
    let ci_job = if runs_in_ci_of_provider { CiJob::from_env(provider, env) } else { CiJob::default() };
    let Some(url) = args.url.clone().or(ci_job.url).or(provider.default_url().map(str::to_owned)) else {
        return Err(missing_option_error("the git server's URL", "--url https://git.example.com"));
    };
    let Some(project) = args.project.clone().or(ci_job.project) else {
        return Err(missing_option_error("the project", "--project OWNER/REPOSITORY"));
    };
    let Some(merge_request) = args.merge_request.or(ci_job.merge_request) else {
        if runs_in_ci_of_provider {
            return Err(CliError::usage("this CI job was not triggered by a merge request")
                .hint("run the job only for merge requests, or pass `--merge-request NUMBER`"));
        }
        return Err(missing_option_error("the merge request", "--merge-request NUMBER"));
    };
    Ok(MergeRequestRef { provider, url, project, merge_request })
}

fn missing_option_error(subject: &str, option: &str) -> CliError {
    let message = format!("cannot detect {subject} outside a GitHub Actions, GitLab CI or Gitea Actions job");
    CliError::usage(message).hint(format!("pass `{option}`"))
}

/// What the variables of a CI job say about its merge request.
#[derive(Default)]
struct CiJob {
    url: Option<String>,
    project: Option<String>,
    merge_request: Option<u64>,
}

impl CiJob {
    fn from_env(provider: Provider, env: &dyn Fn(&str) -> Option<String>) -> Self {
        // For a merge request from a fork, the CI job runs in the fork. The merge request number belongs to the
        // upstream project, so use that project.
        let target_project = env("CI_MERGE_REQUEST_PROJECT_ID");
        match provider {
            Provider::GitHub | Provider::Gitea => Self {
                url: env("GITHUB_SERVER_URL"),
                project: target_project.or_else(|| env("GITHUB_REPOSITORY")),
                merge_request: env("GITHUB_REF").and_then(|name| pull_request_number(&name)),
            },
            Provider::GitLab => Self {
                url: env("CI_SERVER_URL"),
                project: target_project.or_else(|| env("CI_PROJECT_ID")),
                merge_request: env("CI_MERGE_REQUEST_IID").and_then(|number| number.parse().ok()),
            },
        }
    }
}

/// The pull request number in a git ref such as `refs/pull/12/merge`.
fn pull_request_number(ref_name: &str) -> Option<u64> {
    ref_name.strip_prefix("refs/pull/")?.split('/').next()?.parse().ok()
}

/// The forge whose CI runs this process.
fn detect_ci_provider(env: &dyn Fn(&str) -> Option<String>) -> Option<Provider> {
    // Gitea comes first, because its jobs also set `GITHUB_ACTIONS`.
    const CI_MARKER_ENV_VARS: [(&str, Provider); 4] = [
        ("GITEA_ACTIONS", Provider::Gitea),
        ("FORGEJO_ACTIONS", Provider::Gitea),
        ("GITHUB_ACTIONS", Provider::GitHub),
        ("GITLAB_CI", Provider::GitLab),
    ];
    let (_, provider) = CI_MARKER_ENV_VARS.into_iter().find(|(name, _)| env(name).as_deref() == Some("true"))?;
    Some(provider)
}

/// Reads the token from `--token-file`, or else from the environment.
fn read_token(
    args: &CommentArgs,
    provider: Provider,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<ForgeToken, CliError> {
    let provider_variable = match provider {
        Provider::GitHub => "GITHUB_TOKEN",
        Provider::GitLab => "GITLAB_TOKEN",
        Provider::Gitea => "GITEA_TOKEN",
    };
    if let Some(path) = &args.token_file {
        return parse_token(&read_token_file(path)?, &format!("`{}`", path.display()));
    }
    for variable in [TOKEN_VARIABLE, provider_variable] {
        if let Some(text) = env(variable) {
            return parse_token(&text, variable);
        }
    }
    Err(CliError::usage("no access token was given")
        .hint(format!("set {TOKEN_VARIABLE} or {provider_variable}, or pass `--token-file FILE`")))
}

/// Parses an access token. `source` is the name of the file or environment variable that held it. Error messages show
/// `source`, never the token.
fn parse_token(text: &str, source: &str) -> Result<ForgeToken, CliError> {
    ForgeToken::new(text).map_err(|error| CliError::usage(format!("{source}: {error}")))
}

fn read_token_file(path: &Path) -> Result<String, CliError> {
    let file = File::open(path).map_err(|error| unreadable_token_error(path, error))?;
    io::read_to_string(file.take(MAX_TOKEN_BYTES)).map_err(|error| unreadable_token_error(path, error.kind()))
}

fn unreadable_token_error(path: &Path, reason: impl std::fmt::Display) -> CliError {
    CliError::usage(format!("cannot read the token from `{}`: {reason}", path.display()))
}

fn read_comment_text(path: &Path) -> Result<String, CliError> {
    let is_stdin = path == "-";
    let display_name = if is_stdin { "stdin".to_owned() } else { format!("`{}`", path.display()) };
    let read_result = if is_stdin {
        io::read_to_string(io::stdin().take(MAX_COMMENT_BYTES))
    } else {
        File::open(path).and_then(|file| io::read_to_string(file.take(MAX_COMMENT_BYTES)))
    };
    let text = read_result.map_err(|error| CliError::result_unknown(format!("cannot read {display_name}: {error}")))?;
    if text.trim().is_empty() {
        return Err(CliError::usage(format!("{display_name} is empty: there is no comment to post"))
            .hint("the previous command may have failed; `set -o pipefail` makes the job fail in that case"));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use expect_test::expect;

    #[derive(Debug, Parser)]
    struct CommentCommandLine {
        #[command(flatten)]
        args: CommentArgs,
    }

    fn resolve(argv: &[&str], variables: &[(&str, &str)]) -> Result<MergeRequestRef, CliError> {
        let command_line =
            CommentCommandLine::try_parse_from(["comment"].iter().chain(argv)).expect("these are options");
        let env = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        resolve_merge_request(&command_line.args, &env)
    }

    fn merge_request_ref(provider: Provider, url: &str, project: &str, merge_request: u64) -> MergeRequestRef {
        MergeRequestRef { provider, url: url.into(), project: project.into(), merge_request }
    }

    #[test]
    fn ci_variables_identify_the_merge_request() {
        let github_variables = [
            ("GITHUB_ACTIONS", "true"),
            ("GITHUB_SERVER_URL", "https://github.com"),
            ("GITHUB_REPOSITORY", "ops/cluster"),
            ("GITHUB_REF", "refs/pull/12/merge"),
        ];
        assert_eq!(
            resolve(&[], &github_variables),
            Ok(merge_request_ref(Provider::GitHub, "https://github.com", "ops/cluster", 12))
        );
        assert_eq!(resolve(&["--mr", "7"], &github_variables).map(|request_ref| request_ref.merge_request), Ok(7));
        let mut gitea_variables = github_variables.to_vec();
        gitea_variables.extend([("GITEA_ACTIONS", "true")]);
        gitea_variables[1].1 = "https://git.example.com";
        gitea_variables[3].1 = "refs/pull/3/head";
        assert_eq!(
            resolve(&[], &gitea_variables),
            Ok(merge_request_ref(Provider::Gitea, "https://git.example.com", "ops/cluster", 3))
        );
        let gitlab_variables = [
            ("GITLAB_CI", "true"),
            ("CI_SERVER_URL", "https://gitlab.example.com"),
            ("CI_PROJECT_ID", "815"),
            ("CI_MERGE_REQUEST_PROJECT_ID", "4711"),
            ("CI_MERGE_REQUEST_IID", "5"),
        ];
        assert_eq!(
            resolve(&[], &gitlab_variables),
            Ok(merge_request_ref(Provider::GitLab, "https://gitlab.example.com", "4711", 5))
        );
        // For another forge the options must name everything, and the variables of this CI job are ignored.
        let options = ["--provider", "gitea", "--url", "https://g", "--project", "a/b", "--merge-request", "1"];
        assert_eq!(resolve(&options, &gitlab_variables), Ok(merge_request_ref(Provider::Gitea, "https://g", "a/b", 1)));
    }

    #[test]
    fn a_missing_value_hints_at_its_option() {
        let hints_for = |argv: &[&str], variables: &[(&str, &str)]| {
            let error = resolve(argv, variables).unwrap_err();
            assert_eq!(error.exit(), Exit::Usage);
            error.hints.join(" ")
        };
        assert!(hints_for(&[], &[]).contains("--provider"));
        assert!(hints_for(&["--provider", "gitea"], &[]).contains("--url"));
        assert!(hints_for(&["--provider", "github"], &[]).contains("--project"));
        let branch_job_variables =
            [("GITHUB_ACTIONS", "true"), ("GITHUB_REPOSITORY", "a/b"), ("GITHUB_REF", "refs/heads/main")];
        assert!(hints_for(&[], &branch_job_variables).contains("--merge-request"));
        assert!(
            hints_for(&["--provider", "gitlab"], &branch_job_variables).contains("--project"),
            "another forge's CI says nothing"
        );
    }

    #[test]
    fn the_token_comes_from_a_file_or_the_environment_and_is_in_no_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        std::fs::write(&file, "hunter22 hunter23\n").unwrap();
        let file = file.display().to_string();
        let load_token = |argv: &[&str], variables: &[(&str, &str)]| {
            let command_line = CommentCommandLine::try_parse_from(["comment"].iter().chain(argv)).unwrap();
            let env = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned());
            read_token(&command_line.args, Provider::GitLab, &env).map(|_| ()).map_err(|error| error.render())
        };
        assert_eq!(load_token(&[], &[("GITLAB_TOKEN", "abc")]), Ok(()));
        assert_eq!(load_token(&[], &[("HAFEN_FORGE_TOKEN", "abc")]), Ok(()));
        assert!(load_token(&[], &[("GITHUB_TOKEN", "abc")]).unwrap_err().contains("GITLAB_TOKEN"));
        let error = load_token(&["--token-file", &file], &[]).unwrap_err();
        assert!(error.contains(&file) && !error.contains("hunter"), "{error}");
    }

    /// Starts a mock forge that sends one of `responses` for each request. Returns its URL, and a thread that ends with
    /// the first line and the body of each request.
    fn spawn_mock_forge(
        responses: &'static [&'static str],
    ) -> (String, std::thread::JoinHandle<Vec<(String, String)>>) {
        use std::io::Write;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server_thread = std::thread::spawn(move || {
            let serve_one = |response: &&str| {
                let (mut stream, _) = listener.accept().unwrap();
                let (mut bytes, mut chunk) = (Vec::new(), [0; 4096]);
                loop {
                    let bytes_read = stream.read(&mut chunk).unwrap();
                    assert_ne!(bytes_read, 0, "the client hung up");
                    bytes.extend_from_slice(&chunk[..bytes_read]);
                    let text = String::from_utf8_lossy(&bytes).into_owned();
                    let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
                    let content_length =
                        head.to_lowercase().split("content-length: ").nth(1).map_or(0, |header_value| {
                            header_value.lines().next().unwrap_or_default().parse::<usize>().unwrap()
                        });
                    if body.len() >= content_length {
                        stream.write_all(response.as_bytes()).unwrap();
                        return (head.lines().next().unwrap_or_default().to_owned(), body.to_owned());
                    }
                }
            };
            responses.iter().map(serve_one).collect()
        });
        (url, server_thread)
    }

    fn run_comment(url: &str, dir: &std::path::Path) -> Result<Exit, CliError> {
        let write_file = |name: &str, text: &str| {
            std::fs::write(dir.join(name), text).unwrap();
            dir.join(name).display().to_string()
        };
        let (token_path, plan_path) = (write_file("token", "t0ken\n"), write_file("plan.md", "1 to start\n"));
        let argv = ["comment", "--provider", "gitea", "--url", url, "--project", "ops/cluster", "--mr", "12"];
        let argv = argv.iter().copied().chain(["--token-file", &token_path, "--file", &plan_path, "--context", "prod"]);
        let command_line = CommentCommandLine::try_parse_from(argv).unwrap();
        crate::block_on(run(&command_line.args, &CliContext::default()))
    }

    #[test]
    fn the_exit_code_follows_the_forge_response() {
        let dir = tempfile::tempdir().unwrap();
        let (url, requests) = spawn_mock_forge(&[
            "HTTP/1.1 503 Busy\r\nretry-after: 0\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n[]",
            "HTTP/1.1 201 Created\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}",
        ]);
        assert_eq!(run_comment(&url, dir.path()), Ok(Exit::Ok), "what passes is tried again");
        let requests = requests.join().unwrap();
        assert!(requests[2].0.starts_with("POST /api/v1/repos/ops/cluster/issues/12/comments"), "{requests:?}");
        assert!(requests[2].1.contains("<!-- hafen plan: prod -->\\n1 to start"), "{requests:?}");

        let (url, requests) = spawn_mock_forge(&["HTTP/1.1 401 No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"]);
        let error = run_comment(&url, dir.path()).unwrap_err();
        assert_eq!(error.exit(), Exit::NegativeResult);
        expect![[r#"
            error: failed to post the comment on pull request 12 of ops/cluster: Gitea: the git server rejected the token

            hint: the token needs the scope `write:issue`
        "#]]
        .assert_eq(&error.plain_text());
        requests.join().unwrap();

        const THROTTLED_RESPONSE: &str =
            "HTTP/1.1 429 Busy\r\nretry-after: 0\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        let (url, requests) = spawn_mock_forge(&[THROTTLED_RESPONSE, THROTTLED_RESPONSE, THROTTLED_RESPONSE]);
        assert_eq!(run_comment(&url, dir.path()).unwrap_err().exit(), Exit::ResultUnknown);
        requests.join().unwrap();
        assert_eq!(run_comment("nowhere", dir.path()).unwrap_err().exit(), Exit::Usage);
    }
}
