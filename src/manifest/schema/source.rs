//! The field `source` of a Cluster document as written: the repository to follow, its webhook, and the forge that
//! receives commit statuses.
//!
//! As in `raw`, unknown fields are refused, the doc comments become descriptions in the schema, and defaults are not
//! filled in.

use super::raw::{RawDuration, documents};
use hafen_model::Provider;
use schemars::JsonSchema;
use serde::Deserialize;

documents! {
    /// A git repository to deploy from.
    struct RawSource {
        /// The address of the repository, as `git fetch` takes it. Without it the cluster only accepts pushes.
        url: Option<String>,
        /// The branch to deploy; default main.
        branch: Option<String>,
        /// The directory of the manifests in the repository; default the root.
        path: Option<String>,
        /// How often the cluster fetches from the repository; default 1m.
        interval: Option<RawDuration>,
        /// The secret that a webhook must know to make the cluster fetch; default: every request makes it fetch.
        webhook: Option<RawWebhook>,
        /// The git server that shows the status of each commit.
        report: Option<RawReport>,
    }

    /// Authentication for the webhook through which a git server announces new commits.
    struct RawWebhook {
        /// The secret (or signing token) with which the webhook was created on the git server.
        secret: RawSecretFile,
    }

    /// A secret in a file. The file must exist on each node; its first line is the secret.
    struct RawSecretFile {
        /// The absolute path of the file.
        #[schemars(extend("format" = "hafen-path"))]
        file: String,
    }

    /// The git server that receives the status of commits.
    struct RawReport {
        /// The API of the git server. For Forgejo, write Gitea.
        provider: Provider,
        /// The web address of the git server; default `https://github.com` or `https://gitlab.com`.
        url: Option<String>,
        /// The project: `OWNER/REPOSITORY`. On GitLab also `GROUP/SUBGROUP/PROJECT`, or the project's number as a
        /// string.
        project: String,
        /// The access token for the git server. It needs only the permission to set commit statuses.
        token: RawSecretFile,
        /// The name (context) of the commit status; default `hafen/` followed by the name of the Cluster.
        context: Option<String>,
        /// The address that opens when a user clicks on the status.
        target_url: Option<String>,
        /// The absolute path of a PEM file with CAs to trust in addition to those of the machine.
        #[schemars(extend("format" = "hafen-path"))]
        ca: Option<String>,
    }
}
