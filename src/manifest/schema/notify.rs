//! The fields `notify` and `deadMansSwitch` of a Cluster document as written.

use super::raw::{RawDuration, RawName, RawString, documents};
use hafen_model::notify::{MessageFormat, NotificationProvider};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

documents! {
    /// A receiver of notifications. It has exactly one of `url`, `urlFile` and `command`.
    struct RawReceiver {
        /// The name in messages; default: the host of the URL, or the name of the file or program.
        name: Option<RawName>,
        /// A webhook, which gets a POST.
        url: Option<String>,
        /// The absolute path of a file on every node, whose first line is the URL. Use it if the URL is a secret.
        #[schemars(extend("format" = "hafen-path"))]
        url_file: Option<String>,
        /// The absolute path of a PEM file with CAs to trust in addition to those of the machine.
        #[schemars(extend("format" = "hafen-path"))]
        ca: Option<String>,
        /// The system behind the URL, which gets requests in its own form; default: a JSON document of hafen.
        provider: Option<NotificationProvider>,
        /// A template for the body of the request, for a system that is no `provider`.
        body: Option<String>,
        /// Further headers of the request. Their values are templates.
        headers: Option<BTreeMap<String, RawString>>,
        /// The absolute path of a file on every node, whose first line is ntfy's access token or PagerDuty's integration
        /// key. Templates see it as `token`.
        #[schemars(extend("format" = "hafen-path"))]
        token_file: Option<String>,
        /// A program and its arguments, such as `[sendmail, ops@example.org]`. It runs as root.
        #[schemars(length(min = 1))]
        command: Option<Vec<RawString>>,
        /// Environment variables of the command.
        env: Option<BTreeMap<String, RawString>>,
        /// How the command receives its notifications; default Mail.
        format: Option<MessageFormat>,
    }

    /// A service that raises an alarm when the cluster stops calling it. It has exactly one of `url` and `urlFile`.
    struct RawDeadMansSwitch {
        /// The URL to which the leader sends a GET.
        url: Option<String>,
        /// The absolute path of a file on every node, whose first line is the URL.
        #[schemars(extend("format" = "hafen-path"))]
        url_file: Option<String>,
        /// The absolute path of a PEM file with CAs to trust in addition to those of the machine.
        #[schemars(extend("format" = "hafen-path"))]
        ca: Option<String>,
        /// The time between two calls; default 1m.
        interval: Option<RawDuration>,
    }
}
