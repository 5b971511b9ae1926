//! Tokens, and the admission of machines under the name of a node.

use crate::apply::ApplyContext;
use crate::{EventKind, Feature, Membership, Refusal, State};
use hafen_model::{Digest, NodeId};
use serde::{Deserialize, Serialize};

/// A node that holds a certificate of this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmittedNode {
    pub addresses: Vec<std::net::IpAddr>,
    pub port: u16,
}

/// A token without its secret: only the hash is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredToken {
    pub secret_hash: Digest,
    pub role: StoredTokenRole,
    /// When the token expires, in ms since 1970.
    pub expires_ms: u64,
    pub by: String,
    /// The node that used this join token. No other node can use it, but the same node may ask again if the answer was
    /// lost.
    pub used_by: Option<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoredTokenRole {
    Node,
    Viewer,
    Operator,
}

/// The maximum number of valid tokens. Normal use stays far below this.
const MAX_TOKENS: usize = 1_000;

impl State {
    /// Whether `hafen recover` has continued without this node, and no machine has joined under its name since.
    pub fn is_excluded_by_recovery(&self, node: &str) -> bool {
        self.generation > 0 && !self.admitted.contains_key(node)
    }

    pub(crate) fn apply_store_token(&mut self, token_id: u64, token: &StoredToken) -> Result<(), Refusal> {
        let now_ms = self.now_ms;
        if self.tokens.values().filter(|stored_token| stored_token.expires_ms > now_ms).count() >= MAX_TOKENS {
            return Err(Refusal::TooLarge { subject: "the number of valid tokens".into() });
        }
        self.tokens.retain(|_, stored_token| stored_token.expires_ms > now_ms);
        self.tokens.insert(token_id, token.clone());
        Ok(())
    }

    /// Uses a join token for a node. Each token admits one node.
    pub(crate) fn apply_admit_node(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        token_id: u64,
        name: &NodeId,
        addresses: &[std::net::IpAddr],
        port: u16,
    ) -> Result<(), Refusal> {
        let may_repeat_join = self.has(Feature::NodeReplacement);
        let Some(token) = self.tokens.get_mut(&token_id).filter(|token| token.role == StoredTokenRole::Node) else {
            return Err(Refusal::NotAllowed { reason: "the token is unknown".into() });
        };
        let admitted_node = AdmittedNode { addresses: addresses.to_vec(), port };
        match &token.used_by {
            // The node is already admitted. It repeats its request because the first reply was lost.
            Some(used_by) if used_by == name && self.admitted.get(name) == Some(&admitted_node) => return Ok(()),
            // The same node used this token for a join that did not finish. It may try again.
            Some(used_by) if used_by == name && !self.admitted.contains_key(name) && may_repeat_join => {}
            Some(_) => return Err(Refusal::NotAllowed { reason: "the token has already been used".into() }),
            None => {}
        }
        if self.admitted.contains_key(name) {
            let reason = format!("node `{name}` already exists; run `hafen leave` on it first, or choose another name");
            return Err(Refusal::NotAllowed { reason });
        }
        token.used_by = Some(name.clone());
        self.admitted.insert(name.clone(), admitted_node);
        ctx.emit_event(EventKind::Joined, Some(name), None, format!("{name} was admitted to the cluster"));
        self.revoke_credentials_of(ctx, name);
        if self.has(Feature::KeyPinning) {
            // The new machine may be on another outlet, while the devices still switch the previous one.
            self.verified_fencing_levels.retain(|key, _| key.node != *name);
        }
        if self.nodes.contains_key(name) {
            self.report_exposed_secrets(ctx, name);
        }
        Ok(())
    }

    /// Whether another machine may join under this node name. That is the case if the previous machine has left, is
    /// proven off, or never joined.
    pub fn is_node_name_vacant(&self, name: &NodeId) -> bool {
        self.nodes.get(name).is_none_or(|node| match node.membership {
            Membership::Fenced => true,
            // A node that left holds a claim only if a probe found something running there.
            Membership::Left => self.claims_on(name).next().is_none(),
            Membership::Joining | Membership::Online | Membership::Suspect => false,
        })
    }

    /// Withdraws the admission of a node, so that another machine can take its name. The list of the node's ended boots
    /// stays, so that none of them can join again. The new machine has an empty disk, so the old one must be removed
    /// from the Raft voters before it joins.
    pub(crate) fn apply_free_node_name(&mut self, ctx: &mut ApplyContext<'_>, name: &NodeId) -> Result<(), Refusal> {
        if !self.is_node_name_vacant(name) {
            return Err(Refusal::NotAllowed { reason: format!("the old machine of {name} is not confirmed off") });
        }
        if !self.revoke_admission(ctx, name) {
            return Err(Refusal::NothingToDo);
        }
        // The leader drops a node that has a stored `Node` manifest but is no longer in git. Clear the stored manifest,
        // so that the leader does not drop the replacement machine.
        if let Some(node) = self.nodes.get_mut(name)
            && !node.listed
        {
            node.document = None;
        }
        ctx.emit_event(
            EventKind::Left,
            Some(name),
            None,
            format!("the name {name} was released for a replacement machine"),
        );
        Ok(())
    }
}
