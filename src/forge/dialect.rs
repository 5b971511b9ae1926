//! The differences between the three forges: addresses, names of states, and error responses.
//!
//! Sources: GitHub REST API 2022-11-28 ("Commit statuses", "Issue comments"), GitLab REST API v4 ("Commits", "Notes"),
//! Gitea API v1 (swagger `repoCreateStatus`, `issueCreateComment`).

use super::ForgeError;
use hafen_model::text::excerpt::shorten;
use hafen_model::{CommitState, CommitStatus, Provider, Revision};
use reqwest::Url;
use serde_json::{Value, json};

/// The maximum length of the description of a commit status. GitHub refuses longer ones; GitLab and Gitea truncate at
/// 255 characters.
const MAX_STATUS_DESCRIPTION_CHARS: usize = 140;

/// The base URL of the REST API, derived from the web URL of the forge.
pub(super) fn api_base_url(provider: Provider, url: &str) -> Result<Url, ForgeError> {
    let invalid_url_error = || ForgeError::BadUrl { url: hafen_model::text::redact::redact(url) };
    let mut api_url = Url::parse(url.trim_end_matches('/')).map_err(|_| invalid_url_error())?;
    if !matches!(api_url.scheme(), "http" | "https") || api_url.host_str().is_none() || api_url.query().is_some() {
        return Err(invalid_url_error());
    }
    // `SUBDOMAIN.ghe.com` is GitHub Enterprise Cloud with data residency.
    let cloud_host = api_url.host_str().filter(|host| *host == "github.com" || host.ends_with(".ghe.com"));
    if provider == Provider::GitHub
        && let Some(host) = cloud_host
    {
        let api_host = format!("api.{host}");
        api_url.set_host(Some(&api_host)).map_err(|_| invalid_url_error())?;
        return Ok(api_url);
    }
    let api_path = match provider {
        // Any other GitHub host is a self-hosted GitHub Enterprise Server.
        Provider::GitHub => "api/v3",
        Provider::GitLab => "api/v4",
        Provider::Gitea => "api/v1",
    };
    let path = format!("{}/{api_path}", api_url.path().trim_end_matches('/'));
    api_url.set_path(&path);
    Ok(api_url)
}

/// The header that carries the token.
pub(super) fn auth_header(provider: Provider, token: &str) -> (&'static str, String) {
    match provider {
        Provider::GitHub => ("authorization", format!("Bearer {token}")),
        Provider::GitLab => ("private-token", token.to_owned()),
        Provider::Gitea => ("authorization", format!("token {token}")),
    }
}

/// The headers that every request carries in addition to the authentication header.
pub(super) fn api_request_headers(provider: Provider) -> &'static [(&'static str, &'static str)] {
    match provider {
        Provider::GitHub => &[("accept", "application/vnd.github+json"), ("x-github-api-version", "2022-11-28")],
        Provider::GitLab | Provider::Gitea => &[("accept", "application/json")],
    }
}

/// The API path of a project. GitLab expects the project's path as one segment, so its slashes are escaped.
pub(super) fn project_api_path(provider: Provider, project: &str) -> String {
    match provider {
        Provider::GitHub | Provider::Gitea => format!("repos/{project}"),
        Provider::GitLab => format!("projects/{}", project.replace('/', "%2F")),
    }
}

pub(super) fn commit_status_api_path(provider: Provider, project: &str, revision: &Revision) -> String {
    format!("{}/statuses/{revision}", project_api_path(provider, project))
}

pub(super) fn commit_status_json(
    provider: Provider,
    status: &CommitStatus,
    context: &str,
    target_url: Option<&str>,
) -> Value {
    let state = commit_state_name(provider, status.state);
    let description = shorten(&status.description, MAX_STATUS_DESCRIPTION_CHARS);
    let mut body = json!({ "state": state, "context": context, "description": description });
    if let Some(url) = target_url {
        body["target_url"] = json!(url);
    }
    body
}

fn commit_state_name(provider: Provider, state: CommitState) -> &'static str {
    match (provider, state) {
        (_, CommitState::Pending) => "pending",
        (_, CommitState::Success) => "success",
        (Provider::GitHub | Provider::Gitea, CommitState::Failure) => "failure",
        (Provider::GitLab, CommitState::Failure) => "failed",
        // GitHub and Gitea have no state for a superseded commit. `error` is the closest one.
        (Provider::GitHub | Provider::Gitea, CommitState::Superseded) => "error",
        (Provider::GitLab, CommitState::Superseded) => "canceled",
    }
}

/// Whether GitLab refused a commit status only because the commit is already in the requested state ("Cannot transition
/// status via :enqueue from :pending"). This happens if a previous leader set the status and failed before recording
/// that.
pub(super) fn is_commit_already_in_state(provider: Provider, requested: CommitState, message: &str) -> bool {
    let Some((_, transition)) = message.split_once("Cannot transition status") else { return false };
    let Some((_, after_prefix)) = transition.split_once("from :") else { return false };
    let current_state = after_prefix.split(|c: char| !c.is_ascii_alphanumeric()).next();
    provider == Provider::GitLab && current_state == Some(commit_state_name(provider, requested))
}

/// Converts the forge's response for an unknown commit to [`ForgeError::UnknownCommit`]. GitHub sends 422, GitLab 404
/// "Commit Not Found", and Gitea 404 with git's error message. Other errors are returned unchanged.
pub(super) fn to_unknown_commit_error(error: ForgeError, revision: &Revision) -> ForgeError {
    const UNKNOWN_COMMIT_MESSAGES: [&str; 3] = ["commit not found", "object does not exist", "commit does not exist"];
    let is_unknown_commit = match &error {
        ForgeError::Refused { status: 422, message } => message.contains("No commit found"),
        ForgeError::Forbidden { status: 404, message } => {
            let message = message.to_ascii_lowercase();
            UNKNOWN_COMMIT_MESSAGES.iter().any(|pattern| message.contains(pattern))
        }
        _ => false,
    };
    if is_unknown_commit { ForgeError::UnknownCommit { revision: revision.clone() } } else { error }
}

/// The API path of the comments on a merge request.
pub(super) fn comment_list_api_path(provider: Provider, project: &str, merge_request: u64) -> String {
    let project = project_api_path(provider, project);
    match provider {
        // In GitHub and Gitea a merge request is an issue with a branch.
        Provider::GitHub | Provider::Gitea => format!("{project}/issues/{merge_request}/comments"),
        Provider::GitLab => format!("{project}/merge_requests/{merge_request}/notes"),
    }
}

pub(super) fn single_comment_api_path(
    provider: Provider,
    project: &str,
    merge_request: u64,
    comment_id: u64,
) -> String {
    match provider {
        Provider::GitHub | Provider::Gitea => {
            format!("{}/issues/comments/{comment_id}", project_api_path(provider, project))
        }
        Provider::GitLab => format!("{}/{comment_id}", comment_list_api_path(provider, project, merge_request)),
    }
}

/// The query string that requests one page of comments, oldest first. Returns `None` for Gitea, which returns all
/// comments in one response.
pub(super) fn comments_page_query(provider: Provider, page: usize, per_page: usize) -> Option<String> {
    match provider {
        Provider::GitHub => Some(format!("?per_page={per_page}&page={page}")),
        Provider::GitLab => Some(format!("?per_page={per_page}&page={page}&order_by=created_at&sort=asc")),
        Provider::Gitea => None,
    }
}

/// The HTTP method that changes a comment.
pub(super) fn update_comment_method(provider: Provider) -> reqwest::Method {
    match provider {
        Provider::GitHub | Provider::Gitea => reqwest::Method::PATCH,
        Provider::GitLab => reqwest::Method::PUT,
    }
}
