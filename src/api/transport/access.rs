//! The table of all routes, with the access that each route needs.
//!
//! A local caller has the access of the socket that it could open. On the network, a bearer token makes the caller a
//! viewer or an operator. Without a token only three routes are open: `join`, whose request carries its own secret, and
//! `webhook` and `healthz`, which reveal next to nothing. Routes between nodes are not in this table: the daemon adds
//! them, and they need a node certificate.

use crate::error::{ApiError, ErrorCode};
use axum::http::{HeaderMap, Method, header};
use hafen_net::TokenError;

/// The access that a route needs, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// No bearer token is needed. The handler itself checks a secret or signature in the request, if one is required.
    Anyone,
    /// The route needs at least a viewer: a caller who may read the cluster's state.
    Viewer,
    /// The route needs an operator: a caller who may change the cluster.
    Operator,
    /// The caller must be root on this machine, or in the group `hafen`. These routes can make it root on every node.
    Local,
}

/// The listener through which a request arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiListener {
    /// A Unix socket in the data directory, whose callers all have this access.
    Local(Access),
    /// The cluster's TLS port.
    Network,
}

/// The caller, as identified by the socket or the token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The name that the log records as the author of the caller's overrides, pushes and confirmations.
    pub name: String,
    pub access: Access,
}

/// Why a request from the network could not be authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    #[error("the request has no token")]
    NoToken,
    #[error("the token is not a hafen token")]
    Malformed,
    #[error(transparent)]
    Rejected(#[from] TokenError),
    #[error("this token is only valid for joining a node")]
    TokenOnlyForJoining,
}

/// Every route of the API. The variants have the same order as [`Route::TABLE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Status,
    Events,
    FollowEvents,
    Why,
    WhyFile,
    WhyEvent,
    History,
    Plan,
    Diff,
    Export,
    Operate,
    Fence,
    FenceCheck,
    Token,
    Check,
    Push,
    Output,
    Logs,
    Shim,
    Shutdown,
    Join,
    Webhook,
    Overview,
    FollowStatus,
    Losses,
    Text,
    Edit,
    Revert,
    Login,
    Sessions,
    EndSession,
    OpenConsole,
    SendKeys,
    Members,
    Rekey,
    Metrics,
    Healthz,
    NotifyTest,
    Tokens,
    RevokeToken,
    Ca,
    Keys,
    RenewKeys,
    Upgrade,
    RestartDaemon,
    FinishUpgrade,
}

impl Route {
    /// Route, method, path and the access that is needed.
    pub const TABLE: [(Self, Method, &'static str, Access); 46] = [
        (Self::Status, Method::GET, "/v1/status", Access::Viewer),
        (Self::Events, Method::GET, "/v1/events", Access::Viewer),
        (Self::FollowEvents, Method::GET, "/v1/events/follow", Access::Viewer),
        (Self::Why, Method::GET, "/v1/why/{resource}", Access::Viewer),
        (Self::WhyFile, Method::GET, "/v1/files/{path}/why", Access::Viewer),
        (Self::WhyEvent, Method::GET, "/v1/events/{index}/why", Access::Viewer),
        (Self::History, Method::GET, "/v1/history", Access::Viewer),
        (Self::Plan, Method::POST, "/v1/plan", Access::Viewer),
        // A diff reveals whether a secret in the request equals the real one. A viewer could use that to guess secrets.
        (Self::Diff, Method::POST, "/v1/diff", Access::Operator),
        // The exported state contains the parameters of all agents, which viewers may not see.
        (Self::Export, Method::GET, "/v1/export", Access::Operator),
        (Self::Operate, Method::POST, "/v1/operate", Access::Operator),
        (Self::Fence, Method::POST, "/v1/fence", Access::Operator),
        (Self::FenceCheck, Method::POST, "/v1/fence/check", Access::Operator),
        (Self::Token, Method::POST, "/v1/token", Access::Local),
        (Self::Check, Method::POST, "/v1/check", Access::Local),
        (Self::Push, Method::POST, "/v1/push", Access::Local),
        (Self::Output, Method::GET, "/v1/output/{instance}", Access::Operator),
        (Self::Logs, Method::GET, "/v1/logs/{instance}", Access::Operator),
        (Self::Shim, Method::POST, "/v1/shim", Access::Local),
        (Self::Shutdown, Method::POST, "/v1/shutdown", Access::Local),
        (Self::Join, Method::POST, "/v1/join", Access::Anyone),
        // A webhook is only a hint to fetch `source.url`, and the daemon acts on at most one per second. The Cluster
        // document (`webhook`) decides whether it must be signed.
        (Self::Webhook, Method::POST, "/v1/webhook", Access::Anyone),
        (Self::Overview, Method::GET, "/v1/overview", Access::Viewer),
        (Self::FollowStatus, Method::GET, "/v1/status/follow", Access::Viewer),
        (Self::Losses, Method::GET, "/v1/losses", Access::Viewer),
        (Self::Text, Method::GET, "/v1/text/{path}", Access::Operator),
        // Anyone who can commit manifests can run code as root on every node. An operator's token must not grant that.
        (Self::Edit, Method::POST, "/v1/edit", Access::Local),
        (Self::Revert, Method::POST, "/v1/revert", Access::Local),
        (Self::Login, Method::POST, "/v1/login", Access::Local),
        (Self::Sessions, Method::GET, "/v1/sessions", Access::Operator),
        (Self::EndSession, Method::POST, "/v1/sessions/{id}/end", Access::Operator),
        (Self::OpenConsole, Method::POST, "/v1/guests/{guest}/console", Access::Operator),
        (Self::SendKeys, Method::POST, "/v1/consoles/{id}", Access::Operator),
        (Self::Members, Method::GET, "/v1/members", Access::Local),
        (Self::Rekey, Method::POST, "/v1/rekey", Access::Local),
        (Self::Metrics, Method::GET, "/metrics", Access::Viewer),
        (Self::Healthz, Method::GET, "/healthz", Access::Anyone),
        (Self::NotifyTest, Method::POST, "/v1/notify/test", Access::Operator),
        (Self::Tokens, Method::GET, "/v1/tokens", Access::Operator),
        (Self::RevokeToken, Method::POST, "/v1/tokens/{name}/revoke", Access::Operator),
        (Self::Ca, Method::GET, "/v1/ca", Access::Viewer),
        (Self::Keys, Method::GET, "/v1/keys", Access::Operator),
        (Self::RenewKeys, Method::POST, "/v1/keys/renew", Access::Operator),
        (Self::Upgrade, Method::GET, "/v1/upgrade", Access::Operator),
        (Self::RestartDaemon, Method::POST, "/v1/upgrade/restart/{node}", Access::Operator),
        (Self::FinishUpgrade, Method::POST, "/v1/upgrade/finish", Access::Operator),
    ];
}

/// The token in the `Authorization` header of a request.
pub fn bearer_token(headers: &HeaderMap) -> Option<String> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ").map(|token| token.trim().to_owned())
}

/// Whether a caller may use a route that needs `required_access`. `caller` is None if the request has no valid token.
pub fn is_allowed(listener: ApiListener, caller: Option<&Caller>, required_access: Access) -> bool {
    match (required_access, listener) {
        (Access::Anyone, _) => true,
        (_, ApiListener::Local(access)) => access >= required_access,
        (Access::Local, ApiListener::Network) => false,
        (Access::Viewer | Access::Operator, ApiListener::Network) => {
            caller.is_some_and(|caller| caller.access >= required_access)
        }
    }
}

/// The error for a request from the network that [`is_allowed`] refuses. `auth_error` is None if the token is valid.
pub fn forbidden_error(required_access: Access, auth_error: Option<AuthError>) -> ApiError {
    if required_access == Access::Local {
        return ApiError::new(ErrorCode::Forbidden, "not allowed: this request is not available over the network")
            .hint("send it to the local socket on a cluster node");
    }
    match auth_error {
        Some(error) => ApiError::new(ErrorCode::Forbidden, format!("not allowed: {error}"))
            .hint("create a token on a node with `hafen token --role viewer` or `--role operator`"),
        None => {
            ApiError::new(ErrorCode::Forbidden, "not allowed: this request needs an operator token, not a viewer token")
                .hint("create one on a node with `hafen token --role operator`")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_holds_every_route_once_and_only_reading_is_open_to_viewers() {
        for (index, (route, method, _, access)) in Route::TABLE.iter().enumerate() {
            assert_eq!(*route as usize, index);
            // `plan` uses POST, but it only computes a plan from the request and changes nothing.
            if *access == Access::Viewer && *route != Route::Plan {
                assert_eq!(*method, Method::GET, "{route:?}");
            }
        }
    }

    #[test]
    fn a_viewer_cannot_write_and_local_routes_are_refused_on_the_network() {
        let viewer = Caller { name: "v".into(), access: Access::Viewer };
        let operator = Caller { name: "o".into(), access: Access::Operator };
        assert!(is_allowed(ApiListener::Network, Some(&viewer), Access::Viewer));
        assert!(!is_allowed(ApiListener::Network, Some(&viewer), Access::Operator));
        assert!(is_allowed(ApiListener::Network, Some(&operator), Access::Operator));
        assert!(!is_allowed(ApiListener::Network, Some(&operator), Access::Local));
        assert!(!is_allowed(ApiListener::Network, None, Access::Viewer));
        assert!(is_allowed(ApiListener::Network, None, Access::Anyone));
        assert!(is_allowed(ApiListener::Local(Access::Local), None, Access::Local));
        assert!(!is_allowed(ApiListener::Local(Access::Operator), None, Access::Local));
        assert!(!is_allowed(ApiListener::Local(Access::Viewer), None, Access::Operator));
    }
}
