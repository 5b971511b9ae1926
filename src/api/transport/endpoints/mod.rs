//! Declares every route of the API. The router, the OpenAPI document and the client all follow this table.

pub mod body;
mod endpoint;

pub use endpoint::{Endpoint, Parameter, RouteDescription};

use super::access::Access;
use crate::types::*;
use axum::http::Method;
use body::{AnyJson, Binary, BodyType, JsonLines, NoBody, OpenMetrics, PlainText};

/// Each row becomes a typed constant and a variant of [`Route`], whose name is the `operationId` in OpenAPI.
macro_rules! endpoints {
    ($($constant:ident as $route:ident: $method:ident $path:literal $([$($query:ident),*])?, $access:ident,
        $request:ty => $response:ty, $summary:literal;)*) => {
        $(#[doc = $summary] pub const $constant: Endpoint<$request, $response> = Endpoint::new(Route::$route, $path);)*

        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Route {
            $($route,)*
        }

        impl Route {
            pub const ALL: &[Self] = &[$(Self::$route,)*];

            pub fn describe(self) -> RouteDescription {
                match self {
                    $(Self::$route => RouteDescription {
                        method: Method::$method,
                        path: $path,
                        query: &[$($($query,)*)?],
                        access: Access::$access,
                        request: <$request>::BODY,
                        response: <$response>::BODY,
                        summary: $summary,
                    },)*
                }
            }
        }
    };
}

const AFTER: Parameter = ("after", "integer", "Only events after this index of the log.");
const LIMIT: Parameter = ("limit", "integer", "The maximum number of entries.");
const NODE: Parameter = ("node", "string", "The node to ask.");
const NOT_ON: Parameter = ("not", "string", "Also explain why it is not on this node.");
const LINES: Parameter = ("lines", "integer", "The number of lines.");
const AT_INDEX: Parameter = ("at", "integer", "An earlier index of the log.");
const AT_LINE: Parameter = ("at", "integer", "The first line whose commit is wanted.");
const SCREEN: Parameter = ("screen", "boolean", "Open VNC instead of the serial line.");

endpoints! {
    STATUS as Status: GET "/v1/status", Viewer, NoBody => StatusView,
        "The status of the cluster.";
    EVENTS as Events: GET "/v1/events" [AFTER, LIMIT], Viewer, NoBody => EventsView,
        "The latest events.";
    FOLLOW_EVENTS as FollowEvents: GET "/v1/events/follow" [AFTER], Viewer, NoBody => JsonLines<EventView>,
        "One line of JSON for each new event.";
    WHY as Why: GET "/v1/why/{resource}" [NOT_ON], Viewer, NoBody => WhyView,
        "Why a resource is where it is.";
    WHY_FILE as WhyFile: GET "/v1/files/{path}/why", Viewer, NoBody => FileWhyView,
        "Which document writes a file on the nodes.";
    WHY_EVENT as WhyEvent: GET "/v1/events/{index}/why", Viewer, NoBody => EventWhyView,
        "The causes of the events of a log entry.";
    HISTORY as History: GET "/v1/history" [LIMIT], Viewer, NoBody => HistoryView,
        "The deployed commits.";
    UNDOABLE_COMMITS as UndoableCommits: GET "/v1/history/undoable", Operator, NoBody => HistoryView,
        "The commits that a rollback or a revert would undo.";
    PLAN as Plan: POST "/v1/plan", Viewer, CheckRequest => CheckView,
        "Validates and plans manifests.";
    // A diff reveals whether a secret in the request equals the real one. A viewer could use that to guess secrets.
    DIFF as Diff: POST "/v1/diff", Operator, CheckRequest => DiffView,
        "Compares manifests with the deployed ones.";
    // The exported state contains the parameters of all agents, which viewers may not see.
    EXPORT as Export: GET "/v1/export", Operator, NoBody => Binary,
        "The state as JSON, for `hafen plan --state`.";
    OPERATE as Operate: POST "/v1/operate", Operator, OperateRequest => OperationView,
        "A drain, move, stop, cleanup, rollback or other operation.";
    FENCE as Fence: POST "/v1/fence", Operator, FenceRequest => FenceView,
        "Fences a node, or verifies its fencing.";
    FENCE_CHECK as FenceCheck: POST "/v1/fence/check", Operator, FenceCheckRequest => FenceCheckView,
        "Queries the fencing devices.";
    TOKEN as Token: POST "/v1/token", Local, TokenRequest => TokenView,
        "Creates a token.";
    CHECK as Check: POST "/v1/check", Local, PushRequest => CheckView,
        "Checks a pushed commit, for git's hook.";
    PUSH as Push: POST "/v1/push", Local, PushRequest => PushView,
        "Deploys a pushed commit, for git's hook.";
    OUTPUT as Output: GET "/v1/output/{instance}" [NODE], Operator, NoBody => OutputView,
        "The last output of an agent.";
    LOGS as Logs: GET "/v1/logs/{instance}" [NODE, LINES], Operator, NoBody => LogsView,
        "The last lines of the logs of a service.";
    SHIM as Shim: POST "/v1/shim", Local, ShimCall => ShimView,
        "Runs a tool of Pacemaker for an agent.";
    SHUTDOWN as Shutdown: POST "/v1/shutdown", Local, ShutdownRequest => (),
        "Drains this node and stops its daemon.";
    JOIN as Join: POST "/v1/join", Anyone, AnyJson => Binary,
        "Admits a node, for `hafen join`. The request has its own token.";
    // A webhook is only a hint to fetch `source.url`, and the daemon acts on at most one per second. The Cluster
    // document (`webhook`) decides whether it must be signed.
    WEBHOOK as Webhook: POST "/v1/webhook", Anyone, AnyJson => NoBody,
        "Makes the cluster fetch from its git server.";
    OVERVIEW as Overview: GET "/v1/overview" [AT_INDEX], Viewer, NoBody => OverviewView,
        "What is wrong, what helps, and what runs where.";
    FOLLOW_STATUS as FollowStatus: GET "/v1/status/follow", Viewer, NoBody => JsonLines<StatusView>,
        "One line of JSON for each change of the status.";
    LOSSES as Losses: GET "/v1/losses", Viewer, NoBody => LossesView,
        "The effect of losing each node, rack, link and fencing device.";
    TEXT as Text: GET "/v1/text/{path}" [AT_LINE], Operator, NoBody => TextView,
        "A file of the deployed commit.";
    // Anyone who can commit manifests can run code as root on every node. An operator's token must not grant that.
    EDIT as Edit: POST "/v1/edit", Local, EditRequest => EditView,
        "Plans or commits a change of one file.";
    REVERT as Revert: POST "/v1/revert", Local, RevertRequest => EditView,
        "Plans or commits the revert of what was rolled back.";
    LOGIN as Login: POST "/v1/login", Local, LoginRequest => LoginView,
        "Creates a sign-in link for the console.";
    SESSIONS as Sessions: GET "/v1/sessions", Operator, NoBody => SessionsView,
        "The sessions of the console.";
    END_SESSION as EndSession: POST "/v1/sessions/{id}/end", Operator, NoBody => SessionsView,
        "Ends a session.";
    OPEN_CONSOLE as OpenConsole: POST "/v1/guests/{guest}/console" [SCREEN], Operator, NoBody => Binary,
        "Streams a guest's console. The header `hafen-console` has its id.";
    SEND_KEYS as SendKeys: POST "/v1/consoles/{id}", Operator, Binary => NoBody,
        "Sends input to a guest's console.";
    MEMBERS as Members: GET "/v1/members", Local, NoBody => MembersView,
        "The joined nodes, with their keys for secrets.";
    REKEY as Rekey: POST "/v1/rekey", Local, RekeyRequest => RekeyView,
        "Encrypts the keys of secrets for the current nodes.";
    METRICS as Metrics: GET "/metrics", Viewer, NoBody => OpenMetrics,
        "The metrics.";
    HEALTHZ as Healthz: GET "/healthz", Anyone, NoBody => PlainText,
        "Answers 200 with a quorum, and 503 without.";
    NOTIFY_TEST as NotifyTest: POST "/v1/notify/test", Operator, NoBody => NotifyTestView,
        "Sends a test message to every receiver.";
    TOKENS as Tokens: GET "/v1/tokens", Operator, NoBody => TokensView,
        "The valid tokens.";
    REVOKE_TOKEN as RevokeToken: POST "/v1/tokens/{name}/revoke", Operator, NoBody => TokensView,
        "Revokes a token.";
    CA as Ca: GET "/v1/ca", Viewer, NoBody => PlainText,
        "The certificate of the cluster's CA.";
    KEYS as Keys: GET "/v1/keys", Operator, NoBody => KeysView,
        "The pinned keys, and the secrets that a node can read.";
    RENEW_KEYS as RenewKeys: POST "/v1/keys/renew", Operator, NoBody => KeysView,
        "Begins to renew the keys of all nodes.";
    UPGRADE as Upgrade: GET "/v1/upgrade", Operator, NoBody => UpgradeView,
        "The running and the installed program of each node.";
    RESTART_DAEMON as RestartDaemon: POST "/v1/upgrade/restart/{node}", Operator, NoBody => (),
        "Restarts a daemon whose program was replaced.";
    FINISH_UPGRADE as FinishUpgrade: POST "/v1/upgrade/finish", Operator, NoBody => UpgradeView,
        "Raises the feature level.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reading_is_open_to_viewers() {
        // `plan` uses POST, but it only computes a plan from the request and changes nothing.
        for route in Route::ALL.iter().filter(|route| **route != Route::Plan) {
            let RouteDescription { method, access, .. } = route.describe();
            assert!(access != Access::Viewer || method == Method::GET, "{route:?}");
        }
    }

    #[test]
    fn arguments_and_queries_are_escaped() {
        assert_eq!(WHY_FILE.argument("/etc/{a} b").path(), "/v1/files/%2Fetc%2F%7Ba%7D%20b/why");
        let query = [("node", "a&b".to_owned()), ("lines", "5".to_owned())];
        assert_eq!(LOGS.argument("db:0").query(&query).path(), "/v1/logs/db%3A0?node=a%26b&lines=5");
    }
}
