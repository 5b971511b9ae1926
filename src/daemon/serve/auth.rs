//! Creates and checks tokens, and answers the request of a machine that joins.

use crate::membership::admit::{self, MachineAdmission};
use crate::membership::members;
use crate::shared::Daemon;
use async_trait::async_trait;
use hafen_api::transport::access::AuthError;
use hafen_api::transport::backend::{AuthBackend, ClusterBackend};
use hafen_api::types::{TokenRequest, TokenRoleName, TokenView};
use hafen_api::{Access, ApiError, Caller, ErrorCode};
use hafen_model::{Digest, NodeId};
use hafen_net::token::{self, TokenId};
use hafen_net::{JoinGrant, JoinRequest, JoinToken, PeerAddr, TokenError, TokenRecord, TokenRole};
use hafen_state::{StoredToken, StoredTokenRole, TokenCommand, TokenDetails};
use std::net::SocketAddr;

#[async_trait]
impl AuthBackend for Daemon {
    async fn authenticate_bearer(&self, text: &str) -> Result<Caller, AuthError> {
        let token: JoinToken = text.parse().map_err(|_| AuthError::Malformed)?;
        let state = self.state();
        let stored_token = state.tokens.get(&token.id.0).ok_or(TokenError::Unknown)?;
        let token_record = to_token_record(token.id, stored_token);
        token::check(Some(&token_record), &token.secret, token_record.role, self.log_clock_ms())?;
        let access = match token_record.role {
            TokenRole::Node => return Err(AuthError::TokenOnlyForJoining),
            TokenRole::Viewer => Access::Viewer,
            TokenRole::Operator => Access::Operator,
        };
        let name = match state.token_details.get(&token.id.0).and_then(|details| details.name.as_ref()) {
            Some(name) => format!("token {name} of {}", stored_token.by),
            None => format!("token of {}", stored_token.by),
        };
        Ok(Caller { name, access })
    }

    async fn join(&self, request: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        let request: JoinRequest = serde_json::from_slice(&request)
            .map_err(|error| ApiError::new(ErrorCode::Usage, format!("invalid join request: {error}")))?;
        check_join_token(self, &request).map_err(|error| ApiError::new(ErrorCode::Forbidden, error.to_string()))?;
        let identity = &self.parts.identity;
        let certificate = identity.sign_csr(&request.csr, &request.name, self.wall_ms()).map_err(ApiError::refused)?;
        let key = hafen_net::certificate::key_digest_of_pem(&certificate).map_err(ApiError::internal)?;
        let MachineAdmission { machine_number, predecessor_note } = admit::admit(self, &request, key).await?;
        let mut peers = members::peer_addresses(&self.state(), &request.name, &self.node_config().renumbered);
        peers.entry(self.node()).or_insert_with(|| self.own_address());
        let join_grant = JoinGrant {
            cluster_id: identity.cluster_id.clone(),
            cluster_name: identity.cluster_name.clone(),
            ca_certificate_pem: identity.ca_certificate_pem.clone(),
            ca_key_pem: identity.ca_key_pem().map(str::to_owned),
            certificate_pem: certificate,
            heartbeat_key: identity.heartbeat_key,
            keyring: self.state().keyring(),
            generation: self.log().identity().generation,
            machine: machine_number,
            predecessor_note,
            peers,
        };
        serde_json::to_vec(&join_grant).map_err(ApiError::internal)
    }

    fn ca_certificate(&self) -> String {
        self.parts.identity.ca_certificate_pem.clone()
    }

    fn address_and_fingerprint(&self) -> Result<(SocketAddr, Digest), ApiError> {
        let own_address = member_addresses(self).swap_remove(0);
        let Some(address) = own_address.addresses.first() else {
            return Err(ApiError::refused("this node is not listening on any address"));
        };
        let fingerprint = self.parts.certificates.fingerprint();
        Ok((SocketAddr::new(*address, own_address.port), fingerprint))
    }
}

pub(super) async fn create_token(
    daemon: &Daemon,
    request: TokenRequest,
    caller: Caller,
) -> Result<TokenView, ApiError> {
    let role = match request.role {
        TokenRoleName::Node => StoredTokenRole::Node,
        TokenRoleName::Viewer => StoredTokenRole::Viewer,
        TokenRoleName::Operator => StoredTokenRole::Operator,
        TokenRoleName::Other => {
            return Err(ApiError::new(ErrorCode::Usage, "unknown role; use Node, Viewer or Operator"));
        }
    };
    let expires_ms = request.expires_ms(daemon.log_clock_ms());
    let mut addresses = Vec::new();
    for member in member_addresses(daemon) {
        for (_, address) in member.link_addresses() {
            addresses.push(SocketAddr::new(address, member.port));
        }
    }
    let fingerprint = daemon.parts.identity.ca_fingerprint().map_err(ApiError::internal)?;
    let (token, token_record) =
        token::create(addresses, fingerprint, token_role(&role), expires_ms).map_err(ApiError::internal)?;
    let token_text = token.to_text().map_err(ApiError::internal)?;
    let stored_token =
        StoredToken { secret_hash: token_record.secret_hash, role, expires_ms, by: caller.name, used_by: None };
    let details = TokenDetails { name: request.name.clone(), node: daemon.node() };
    let command = TokenCommand::Create { id: token_record.id.0, token: stored_token, details };
    daemon.commit(vec![command.for_feature_level(daemon.state().feature_level)]).await?;
    Ok(TokenView {
        api_version: Default::default(),
        kind: Default::default(),
        token: token_text,
        role: request.role,
        // The user compares this expiry time with a local clock, so use the wall clock instead of the cluster-wide
        // time.
        expires_ms: request.expires_ms(daemon.wall_ms()),
    })
}

/// Checks that the token of a request lets this machine join.
fn check_join_token(daemon: &Daemon, request: &JoinRequest) -> Result<(), TokenError> {
    let state = daemon.state();
    let stored_token = state.tokens.get(&request.token.0).ok_or(TokenError::Unknown)?;
    let mut token_record = to_token_record(request.token, stored_token);
    token_record.used =
        stored_token.used_by.is_some() && !members::may_reuse_token(&state, stored_token, &request.name);
    token::check(Some(&token_record), &request.secret, TokenRole::Node, daemon.log_clock_ms())
}

/// The addresses of all members. This node is always the first.
fn member_addresses(daemon: &Daemon) -> Vec<PeerAddr> {
    // `peer_addresses` leaves out the node that it is given. Pass an empty name, so that it returns all members.
    let mut members = members::peer_addresses(&daemon.state(), &NodeId::default(), &daemon.node_config().renumbered);
    let mut addresses = vec![members.remove(&daemon.node()).unwrap_or_else(|| daemon.own_address())];
    addresses.extend(members.into_values());
    addresses
}

/// Converts a token from the cluster state into the record that [`token::check`] takes. The record is marked as unused.
fn to_token_record(id: TokenId, stored_token: &StoredToken) -> TokenRecord {
    let role = token_role(&stored_token.role);
    TokenRecord { id, secret_hash: stored_token.secret_hash, role, expires_ms: stored_token.expires_ms, used: false }
}

fn token_role(role: &StoredTokenRole) -> TokenRole {
    match role {
        StoredTokenRole::Node => TokenRole::Node,
        StoredTokenRole::Viewer => TokenRole::Viewer,
        StoredTokenRole::Operator => TokenRole::Operator,
    }
}
