//! Decides who may use a route. `endpoints` says which access each route needs.
//!
//! A local caller has the access of the socket that it could open. On the network, a bearer token makes the caller a
//! viewer or an operator. Without a token only three routes are open: `join`, whose request carries its own secret, and
//! `webhook` and `healthz`, which reveal next to nothing. Routes between nodes are not in that table: the daemon adds
//! them, and they need a node certificate.

use crate::error::{ApiError, ErrorCode};
use axum::http::{HeaderMap, header};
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
