//! What each route takes and returns.

use crate::transport::access::Route;
use crate::types::*;
use schemars::{JsonSchema, Schema, SchemaGenerator};

pub struct RouteDescription {
    pub summary: &'static str,
    pub query: &'static [Parameter],
    pub request: Body,
    pub response: Body,
}

/// The name, the JSON type and the meaning of an optional parameter.
pub type Parameter = (&'static str, &'static str, &'static str);

#[derive(Clone, Copy)]
pub enum Body {
    Empty,
    Typed {
        media_type: &'static str,
        schema: fn(&mut SchemaGenerator) -> Schema,
    },
    /// A body of this media type, which has no schema.
    Other(&'static str),
}

const AFTER: Parameter = ("after", "integer", "Only events after this index of the log.");
const LIMIT: Parameter = ("limit", "integer", "The maximum number of entries.");
const NODE: Parameter = ("node", "string", "The node to ask.");

pub fn describe(route: Route) -> RouteDescription {
    match route {
        Route::Status => returns(Body::json::<StatusView>(), "The status of the cluster."),
        Route::Events => returns(Body::json::<EventsView>(), "The latest events.").query(&[AFTER, LIMIT]),
        Route::FollowEvents => {
            returns(Body::json_lines::<EventView>(), "One line of JSON for each new event.").query(&[AFTER])
        }
        Route::Why => returns(Body::json::<WhyView>(), "Why a resource is where it is.").query(&[(
            "not",
            "string",
            "Also explain why it is not on this node.",
        )]),
        Route::WhyFile => returns(Body::json::<FileWhyView>(), "Which document writes a file on the nodes."),
        Route::WhyEvent => returns(Body::json::<EventWhyView>(), "The causes of the events of a log entry."),
        Route::History => returns(Body::json::<HistoryView>(), "The deployed commits.").query(&[LIMIT]),
        Route::Plan => {
            returns(Body::json::<CheckView>(), "Validates and plans manifests.").request(Body::json::<CheckRequest>())
        }
        Route::Diff => returns(Body::json::<DiffView>(), "Compares manifests with the deployed ones.")
            .request(Body::json::<CheckRequest>()),
        Route::Export => {
            returns(Body::Other("application/octet-stream"), "The state as JSON, for `hafen plan --state`.")
        }
        Route::Operate => {
            returns(Body::json::<OperationView>(), "A drain, move, stop, cleanup, rollback or other operation.")
                .request(Body::json::<OperateRequest>())
        }
        Route::Fence => returns(Body::json::<FenceView>(), "Fences a node, or verifies its fencing.")
            .request(Body::json::<FenceRequest>()),
        Route::FenceCheck => returns(Body::json::<FenceCheckView>(), "Queries the fencing devices.")
            .request(Body::json::<FenceCheckRequest>()),
        Route::Token => returns(Body::json::<TokenView>(), "Creates a token.").request(Body::json::<TokenRequest>()),
        Route::Tokens => returns(Body::json::<TokensView>(), "The valid tokens."),
        Route::RevokeToken => returns(Body::json::<TokensView>(), "Revokes a token."),
        Route::Check => returns(Body::json::<CheckView>(), "Checks a pushed commit, for git's hook.")
            .request(Body::json::<PushRequest>()),
        Route::Push => returns(Body::json::<PushView>(), "Deploys a pushed commit, for git's hook.")
            .request(Body::json::<PushRequest>()),
        Route::Output => returns(Body::json::<OutputView>(), "The last output of an agent.").query(&[NODE]),
        Route::Logs => returns(Body::json::<LogsView>(), "The last lines of the logs of a service.")
            .query(&[NODE, ("lines", "integer", "The number of lines.")]),
        Route::Shim => returns(Body::json::<ShimView>(), "Runs a tool of Pacemaker for an agent.")
            .request(Body::json::<ShimCall>()),
        Route::Shutdown => returns(Body::json::<()>(), "Drains this node and stops its daemon.")
            .request(Body::json::<ShutdownRequest>()),
        Route::Join => returns(
            Body::Other("application/octet-stream"),
            "Admits a node, for `hafen join`. The request has its own token.",
        )
        .request(Body::Other("application/json")),
        Route::Webhook => returns(Body::Empty, "Makes the cluster fetch from its git server.")
            .request(Body::Other("application/json")),
        Route::Overview => returns(Body::json::<OverviewView>(), "What is wrong, what helps, and what runs where.")
            .query(&[("at", "integer", "An earlier index of the log.")]),
        Route::FollowStatus => {
            returns(Body::json_lines::<StatusView>(), "One line of JSON for each change of the status.")
        }
        Route::Losses => {
            returns(Body::json::<LossesView>(), "The effect of losing each node, rack, link and fencing device.")
        }
        Route::Text => returns(Body::json::<TextView>(), "A file of the deployed commit.").query(&[(
            "at",
            "integer",
            "The first line whose commit is wanted.",
        )]),
        Route::Edit => returns(Body::json::<EditView>(), "Plans or commits a change of one file.")
            .request(Body::json::<EditRequest>()),
        Route::Revert => returns(Body::json::<EditView>(), "Plans or commits the revert of what was rolled back.")
            .request(Body::json::<RevertRequest>()),
        Route::Login => returns(Body::json::<LoginView>(), "Creates a sign-in link for the console.")
            .request(Body::json::<LoginRequest>()),
        Route::Sessions => returns(Body::json::<SessionsView>(), "The sessions of the console."),
        Route::EndSession => returns(Body::json::<SessionsView>(), "Ends a session."),
        Route::OpenConsole => returns(
            Body::Other("application/octet-stream"),
            "Streams a guest's console. The header `hafen-console` has its id.",
        )
        .query(&[("screen", "boolean", "Open VNC instead of the serial line.")]),
        Route::SendKeys => {
            returns(Body::Empty, "Sends input to a guest's console.").request(Body::Other("application/octet-stream"))
        }
        Route::Members => returns(Body::json::<MembersView>(), "The joined nodes, with their keys for secrets."),
        Route::Rekey => returns(Body::json::<RekeyView>(), "Encrypts the keys of secrets for the current nodes.")
            .request(Body::json::<RekeyRequest>()),
        Route::Metrics => returns(Body::Other("application/openmetrics-text"), "The metrics."),
        Route::Healthz => returns(Body::Other("text/plain"), "Answers 200 with a quorum, and 503 without."),
        Route::NotifyTest => returns(Body::json::<NotifyTestView>(), "Sends a test message to every receiver."),
        Route::Keys => returns(Body::json::<KeysView>(), "The pinned keys, and the secrets that a node can read."),
        Route::RenewKeys => returns(Body::json::<KeysView>(), "Begins to renew the keys of all nodes."),
        Route::Upgrade => returns(Body::json::<UpgradeView>(), "The running and the installed program of each node."),
        Route::RestartDaemon => returns(Body::json::<()>(), "Restarts a daemon whose program was replaced."),
        Route::FinishUpgrade => returns(Body::json::<UpgradeView>(), "Raises the feature level."),
        Route::Ca => returns(Body::Other("text/plain"), "The certificate of the cluster's CA."),
    }
}

fn returns(response: Body, summary: &'static str) -> RouteDescription {
    RouteDescription { summary, query: &[], request: Body::Empty, response }
}

impl RouteDescription {
    fn request(self, request: Body) -> Self {
        Self { request, ..self }
    }

    fn query(self, query: &'static [Parameter]) -> Self {
        Self { query, ..self }
    }
}

impl Body {
    pub fn json<T: JsonSchema>() -> Self {
        Self::Typed { media_type: "application/json", schema: SchemaGenerator::subschema_for::<T> }
    }

    fn json_lines<T: JsonSchema>() -> Self {
        Self::Typed { media_type: "application/x-ndjson", schema: SchemaGenerator::subschema_for::<T> }
    }
}
