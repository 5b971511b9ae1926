//! Forges (GitHub, GitLab, Gitea) and the commit statuses that hafen sends to them.

use crate::{Revision, SecretFile};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The kind of git hosting service, which decides the API for commit statuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Provider {
    GitHub,
    GitLab,
    /// Gitea, or Forgejo, which has the same API.
    Gitea,
}

impl Provider {
    pub const ALL: [Self; 3] = [Self::GitHub, Self::GitLab, Self::Gitea];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::GitHub => "GitHub",
            Self::GitLab => "GitLab",
            Self::Gitea => "Gitea",
        }
    }
    /// The address of the public service. Gitea has none.
    pub fn default_url(self) -> Option<&'static str> {
        match self {
            Self::GitHub => Some("https://github.com"),
            Self::GitLab => Some("https://gitlab.com"),
            Self::Gitea => None,
        }
    }
    /// Whether `project` is a valid project name for this forge: `OWNER/REPOSITORY`. GitLab also allows deeper paths
    /// and numbers.
    pub fn is_valid_project(self, project: &str) -> bool {
        let segments: Vec<&str> = project.split('/').collect();
        let is_numeric_id = segments.len() == 1 && project.bytes().all(|b| b.is_ascii_digit());
        let has_valid_depth = match self {
            Self::GitHub | Self::Gitea => segments.len() == 2,
            Self::GitLab => segments.len() >= 2 || is_numeric_id,
        };
        has_valid_depth && segments.into_iter().all(is_valid_segment)
    }
}

/// Whether a part of a project's name is safe in a URL. Other characters could change the path of the request.
fn is_valid_segment(segment: &str) -> bool {
    !matches!(segment, "" | "." | "..")
        && segment.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}

impl fmt::Display for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A project on a forge, and how hafen reports the status of commits there (`source.report` of the Cluster).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgeStatusDestination {
    pub provider: Provider,
    /// The forge's base URL as you would open it in a browser, without the path of the API.
    pub url: String,
    pub project: String,
    /// The file with the access token for the forge's API. The leader reads it each time it sends a status.
    pub token: SecretFile,
    /// The name of the status. A new status replaces an older one with the same name.
    pub context: String,
    pub target_url: Option<String>,
    /// A PEM file with CAs to trust in addition to those of the machine.
    pub ca: Option<String>,
}

/// The state of a commit, as reported to GitHub, GitLab or Gitea.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum CommitState {
    /// The cluster is still applying this commit.
    Pending,
    /// The cluster was healthy with this commit.
    Success,
    /// The commit was refused, or the cluster did not become healthy in time.
    Failure,
    /// A newer commit was accepted before the cluster was healthy with this one.
    Superseded,
}

impl fmt::Display for CommitState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pending => "pending",
            Self::Success => "success",
            Self::Failure => "failure",
            Self::Superseded => "superseded",
        })
    }
}

/// A status of one commit that is waiting to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitStatus {
    pub revision: Revision,
    pub state: CommitState,
    /// A one-line description that the forge displays. It never contains a secret.
    pub description: String,
}

/// The result of sending a status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusDelivery {
    /// The forge accepted the status.
    Acknowledged,
    /// The forge does not know the commit, so the status is not sent again. The text gives the reason in one line.
    GivenUp(String),
    /// Sending failed and is tried again later. The text gives the reason in one line.
    Failing(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_name_cannot_change_the_url_path() {
        for (provider, project, is_valid) in [
            (Provider::GitHub, "ops/cluster", true),
            (Provider::GitHub, "cluster", false),
            (Provider::GitHub, "a/b/c", false),
            (Provider::GitHub, "../cluster", false),
            (Provider::GitHub, "ops/clu?ster", false),
            (Provider::GitHub, "12", false),
            (Provider::GitLab, "a/b/c", true),
            (Provider::GitLab, "4711", true),
            (Provider::GitLab, "ops", false),
            (Provider::GitLab, "a//b", false),
            (Provider::Gitea, "ops/.cluster", true),
            (Provider::Gitea, "ops/..", false),
        ] {
            assert_eq!(provider.is_valid_project(project), is_valid, "{provider} {project}");
        }
    }
}
