//! Lists the members with their public keys, and encrypts the data keys of secrets for them (`hafen secret rekey`).
//!
//! Invariant: a node takes the recipients from its own copy of the log, and never from a request. So a caller learns
//! nothing about a secret, whatever it sends.

use crate::membership::distribution::ReadDistribution;
use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_agent::secrets::{AgeKeys, encrypt, key_file};
use hafen_api::types::{DataKey, MemberView, MembersView, RekeyRequest, RekeyView};
use hafen_model::SopsRecipient;
use hafen_net::RequestRetryPolicy;
use hafen_state::State;
use hafen_state::port::Log;
use std::time::Duration;

pub(super) async fn members_view(daemon: &Daemon) -> MembersView {
    let state = daemon.log().state();
    let cluster = state.spec().map_or(&daemon.parts.identity.cluster_name, |spec| &spec.cluster.name);
    let online_nodes = state.nodes.keys().filter(|node| state.is_online(node)).collect();
    let mut distributions = peer::ask_all::<ReadDistribution>(daemon, online_nodes, &()).await;
    let mut members = members(&state);
    for member in &mut members {
        member.distribution = distributions.remove(member.name.as_str()).unwrap_or_default();
    }
    MembersView { cluster: cluster.clone(), members, ..MembersView::default() }
}

/// The admitted nodes, except those whose Node document was removed.
fn members(state: &State) -> Vec<MemberView> {
    let mut members = Vec::new();
    for (name, node) in &state.nodes {
        let is_admitted = state.admitted.is_empty() || state.admitted.contains_key(name);
        if node.listed || (is_admitted && !node.was_removed()) {
            members.push(MemberView {
                name: name.to_string(),
                addresses: node.addresses.clone(),
                recipient: node.recipient.clone(),
                distribution: Vec::new(),
            });
        }
    }
    members
}

/// Tries this node's keys first. A new node can decrypt nothing yet, so it passes the request on to the others.
pub(super) async fn rekey(daemon: &Daemon, request: RekeyRequest) -> RekeyView {
    let mut view = Rekey::answer(daemon, request.clone()).await;
    let state = daemon.log().state();
    for node in state.nodes.keys() {
        if view.data_keys.iter().all(Option::is_some) {
            break;
        }
        if *node == daemon.node_config().name || !state.is_online(node) {
            continue;
        }
        let Ok(peer_view) = peer::ask::<Rekey>(daemon, node, &request).await else { continue };
        for (key, peer_key) in view.data_keys.iter_mut().zip(peer_view.data_keys) {
            if key.is_none() {
                *key = peer_key;
            }
        }
    }
    view
}

pub(crate) struct Rekey;

impl PeerCall for Rekey {
    const PATH: &str = "/node/secrets/rekey";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(5);
    type Request = RekeyRequest;
    type Response = RekeyView;

    async fn answer(daemon: &Daemon, request: RekeyRequest) -> RekeyView {
        let members = members(&daemon.log().state());
        let recipients: Vec<String> = members.into_iter().filter_map(|member| member.recipient).collect();
        let key_count = request.data_keys.len();
        let data_keys = tokio::task::spawn_blocking(move || reencrypt_all(request, &recipients)).await;
        RekeyView { data_keys: data_keys.unwrap_or_else(|_| vec![None; key_count]), ..RekeyView::default() }
    }
}

fn reencrypt_all(request: RekeyRequest, recipients: &[String]) -> Vec<Option<DataKey>> {
    let Ok(keys) = AgeKeys::read(&key_file()) else { return vec![None; request.data_keys.len()] };
    request.data_keys.into_iter().map(|data_key| reencrypt(data_key, &keys, recipients)).collect()
}

fn reencrypt(data_key: DataKey, keys: &AgeKeys, recipients: &[String]) -> Option<DataKey> {
    let entries: Vec<SopsRecipient> = data_key.into_iter().map(Into::into).collect();
    match encrypt::reencrypt_data_key(&entries, keys, recipients) {
        Ok(entries) => Some(entries?.into_iter().map(Into::into).collect()),
        Err(error) => {
            tracing::warn!(%error, "cannot encrypt a secret for the current nodes");
            None
        }
    }
}
