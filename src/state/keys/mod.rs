//! Which keys prove that a machine is a member, and how they are revoked and renewed.
//!
//! Every node has the key of the CA, so a certificate cannot tell a member from a stolen disk. The log therefore pins
//! the public key of each member, and a node that is removed or replaced loses its pin. The heartbeat key is shared, so
//! it is renewed then.
//!
//! A key changes in three steps: accept both, use the new one, drop the old one. Each step begins when the nodes have
//! confirmed that they have stored and applied the previous one.
//!
//! Invariants:
//! - Running members accept each other's keys at all times, however far one of them lags behind the log.
//! - A new heartbeat key enters the log only after every running member has stopped accepting the revoked node keys.
//!
//! The heartbeat key is in the log in clear text. Anyone who can read a node's log can also read its identity.

mod exposed_secrets;
#[cfg(test)]
mod tests;

pub use exposed_secrets::{SecretUse, secret_uses};

use crate::apply::ApplyContext;
use crate::{EventKind, Feature, Membership, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, Digest, HeartbeatKey, Keyring, KeyringVersion, LogIndex, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The digest of each node's public key.
type NodeKeys = BTreeMap<NodeId, Digest>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Keys {
    pins: NodeKeys,
    /// The new keys that the nodes have offered so far. None unless a renewal waits for such offers.
    offers: Option<NodeKeys>,
    node_key_change: Option<KeyChange<NodeKeys>>,
    heartbeat_key: HeartbeatKey,
    /// The latest entry that has revoked a node key whose holder may know the heartbeat key.
    heartbeat_key_exposed_at: Option<LogIndex>,
    heartbeat_key_change: Option<KeyChange<HeartbeatKey>>,
    /// The newest state whose keyring each node has stored and applied.
    confirmed: BTreeMap<NodeId, LogIndex>,
}

/// A key that is accepted beside the one that it will replace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct KeyChange<T> {
    new: T,
    is_in_use: bool,
    /// The entry with which the current step began.
    since: LogIndex,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyCommand {
    /// Like [`Command::Admit`](crate::Command::Admit), and pins the key of the new machine.
    Admit {
        token: u64,
        node: NodeId,
        addresses: Vec<IpAddr>,
        port: u16,
        key: Digest,
    },
    /// A node that was admitted without a key names its own.
    Pin {
        node: NodeId,
        boot: BootId,
        key: Digest,
    },
    /// An operator asks for new node keys. A new heartbeat key follows.
    RenewNodeKeys {
        by: String,
    },
    /// A node has stored the key that will replace its current one.
    Offer {
        node: NodeId,
        boot: BootId,
        key: Digest,
    },
    RenewHeartbeatKey {
        key: HeartbeatKey,
    },
    /// A node has stored and applied the keyring of the state after the entry `seen_index`.
    Confirm {
        node: NodeId,
        seen_index: LogIndex,
    },
}

/// What the cluster needs from a node next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyTask {
    Pin,
    Offer,
    Confirm,
}

impl Keys {
    pub fn pin(&self, node: &NodeId) -> Option<&Digest> {
        self.pins.get(node)
    }

    /// The key that the node must show now.
    pub fn key_in_use(&self, node: &NodeId) -> Option<&Digest> {
        let change = self.node_key_change.as_ref().filter(|change| change.is_in_use);
        change.and_then(|change| change.new.get(node)).or(self.pins.get(node))
    }

    pub fn is_renewing(&self) -> bool {
        self.is_renewing_node_keys() || self.heartbeat_key_exposed_at.is_some() || self.heartbeat_key_change.is_some()
    }

    fn is_renewing_node_keys(&self) -> bool {
        self.offers.is_some() || self.node_key_change.is_some()
    }

    fn has_confirmed(&self, node: &NodeId, index: LogIndex) -> bool {
        self.confirmed.get(node).is_some_and(|confirmed| *confirmed >= index)
    }

    fn heartbeat_keys(&self) -> Vec<HeartbeatKey> {
        match &self.heartbeat_key_change {
            None => vec![self.heartbeat_key],
            Some(change) if change.is_in_use => vec![change.new, self.heartbeat_key],
            Some(change) => vec![self.heartbeat_key, change.new],
        }
    }
}

impl<T> KeyChange<T> {
    fn begin(new: T, since: LogIndex) -> Self {
        Self { new, is_in_use: planted(Planted::NewKeyUsedAtOnce), since }
    }

    /// Begins the next step of a change. Returns the new key if the change is complete.
    fn advance(slot: &mut Option<Self>, index: LogIndex) -> Option<T> {
        let change = slot.take()?;
        if change.is_in_use {
            return Some(change.new);
        }
        *slot = Some(Self { is_in_use: true, since: index, ..change });
        None
    }
}

impl State {
    /// The keys that count in this state. None while the feature level is too low to pin keys.
    pub fn keyring(&self) -> Option<Keyring> {
        if !self.has(Feature::KeyPinning) {
            return None;
        }
        let mut members = BTreeMap::new();
        for node in self.admitted.keys() {
            let new_key = self.keys.node_key_change.as_ref().and_then(|change| change.new.get(node));
            members.insert(node.clone(), self.keys.pin(node).into_iter().chain(new_key).copied().collect());
        }
        let version = KeyringVersion { generation: self.generation, index: self.index };
        Some(Keyring { version, members, heartbeat_keys: self.keys.heartbeat_keys() })
    }

    pub fn key_task(&self, node: &NodeId) -> Option<KeyTask> {
        if !self.has(Feature::KeyPinning) || !self.has_joined_as_member(node) {
            return None;
        }
        if self.keys.pin(node).is_none() {
            return Some(KeyTask::Pin);
        }
        if self.keys.offers.as_ref().is_some_and(|offers| !offers.contains_key(node)) {
            return Some(KeyTask::Offer);
        }
        let keys = &self.keys;
        let mut steps = Vec::from_iter(keys.node_key_change.as_ref().map(|change| change.since));
        if self.may_send_heartbeats(node) {
            steps.extend(keys.heartbeat_key_exposed_at);
            steps.extend(keys.heartbeat_key_change.as_ref().map(|change| change.since));
        }
        steps.into_iter().any(|index| !keys.has_confirmed(node, index)).then_some(KeyTask::Confirm)
    }

    /// The nodes for which a renewal waits.
    pub fn nodes_awaited_by_key_renewal(&self) -> BTreeSet<&NodeId> {
        let is_awaited = |node: &&NodeId| match self.key_task(node) {
            Some(KeyTask::Offer | KeyTask::Confirm) => true,
            Some(KeyTask::Pin) => self.keys.is_renewing() && self.may_send_heartbeats(node),
            None => false,
        };
        self.admitted.keys().filter(is_awaited).collect()
    }

    /// Whether the leader must propose a new heartbeat key now.
    pub fn needs_new_heartbeat_key(&self) -> bool {
        let Some(exposed_at) = self.keys.heartbeat_key_exposed_at else { return false };
        self.keys.heartbeat_key_change.is_none()
            && (self.have_running_members_confirmed(exposed_at) || planted(Planted::NewKeyPrecedesRevocation))
    }

    fn has_joined_as_member(&self, node: &NodeId) -> bool {
        self.admitted.contains_key(node) && self.nodes.contains_key(node)
    }

    fn may_send_heartbeats(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|node| match node.membership {
            Membership::Joining | Membership::Online | Membership::Suspect => true,
            Membership::Fenced | Membership::Left => false,
        })
    }

    /// A change of the heartbeat key does not wait for a node that is off, which gets the key when it returns.
    fn have_running_members_confirmed(&self, index: LogIndex) -> bool {
        self.admitted.keys().all(|node| !self.may_send_heartbeats(node) || self.keys.has_confirmed(node, index))
    }

    pub(crate) fn apply_key_command(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        command: &KeyCommand,
    ) -> Result<(), Refusal> {
        if !self.has(Feature::KeyPinning) {
            return Err(Refusal::not_allowed(crate::needs_finished_upgrade("renewing keys")));
        }
        match command {
            KeyCommand::Admit { token, node, addresses, port, key } => {
                // A renewal waits for a replacement, but does not know a new node before its daemon has started.
                if self.keys.is_renewing_node_keys() && !self.nodes.contains_key(node) {
                    return Err(Refusal::not_allowed(
                        "the keys are being renewed; repeat this command when `hafen keys` no longer says so",
                    ));
                }
                self.apply_admit_node(ctx, *token, node, addresses, *port)?;
                self.keys.pins.insert(node.clone(), *key);
            }
            KeyCommand::Pin { node, boot, key } => {
                self.check_key_task(node, boot, KeyTask::Pin)?;
                self.keys.pins.insert(node.clone(), *key);
            }
            KeyCommand::RenewNodeKeys { by } => self.begin_node_key_renewal(ctx, by)?,
            KeyCommand::Offer { node, boot, key } => {
                self.check_key_task(node, boot, KeyTask::Offer)?;
                self.keys.offers.get_or_insert_default().insert(node.clone(), *key);
            }
            KeyCommand::RenewHeartbeatKey { key } => {
                if !self.needs_new_heartbeat_key() {
                    return Err(Refusal::NothingToDo);
                }
                self.keys.heartbeat_key_exposed_at = None;
                self.keys.heartbeat_key_change = Some(KeyChange::begin(*key, ctx.index));
            }
            KeyCommand::Confirm { node, seen_index } => {
                if !self.admitted.contains_key(node) || self.keys.has_confirmed(node, *seen_index) {
                    return Err(Refusal::NothingToDo);
                }
                self.keys.confirmed.insert(node.clone(), *seen_index);
            }
        }
        Ok(())
    }

    fn check_key_task(&self, node: &NodeId, boot: &BootId, task: KeyTask) -> Result<(), Refusal> {
        self.check_boot_is_live(node, boot)?;
        if self.key_task(node) == Some(task) { Ok(()) } else { Err(Refusal::NothingToDo) }
    }

    fn begin_node_key_renewal(&mut self, ctx: &mut ApplyContext<'_>, by: &str) -> Result<(), Refusal> {
        if self.keys.is_renewing_node_keys() {
            return Err(Refusal::NothingToDo);
        }
        // This includes the nodes that a recovery has excluded, which must still recognise the node that tells them so.
        if let Some((name, node)) = self.nodes.iter().find(|(name, _)| !self.is_online(name)) {
            let removal =
                if node.listed { "remove it from git" } else { "push a Node document for it and remove that" };
            return Err(Refusal::not_allowed(format!(
                "{name} is not online, and would not know the new keys; bring it back, or wipe it and {removal}"
            )));
        }
        self.keys.offers = Some(NodeKeys::new());
        ctx.emit_event(EventKind::Override, None, None, format!("{by} began to renew the keys of all nodes"));
        let unstarted_nodes = self.admitted.keys().filter(|node| !self.nodes.contains_key(*node));
        for node in Vec::from_iter(unstarted_nodes.cloned()) {
            self.revoke_admission(ctx, &node);
            let text = format!("{node} has never started, so its key was revoked; run `hafen join` there again");
            ctx.emit_event(EventKind::Left, Some(&node), None, text);
        }
        Ok(())
    }

    /// Gives up a renewal of node keys after a recovery, unless the new keys are in use. The excluded nodes must
    /// recognise the surviving one, which tells them of their exclusion.
    pub(crate) fn cancel_node_key_renewal(&mut self, ctx: &mut ApplyContext<'_>) {
        let had_offers = self.keys.offers.take().is_some();
        if self.keys.node_key_change.take_if(|change| !change.is_in_use).is_some() || had_offers {
            ctx.emit_event(EventKind::Override, None, None, "the recovery has cancelled the renewal of keys".into());
        }
    }

    /// Withdraws the admission of a node together with its key. Returns false if it was not admitted.
    pub(crate) fn revoke_admission(&mut self, ctx: &ApplyContext<'_>, node: &NodeId) -> bool {
        if self.admitted.remove(node).is_none() {
            return false;
        }
        if self.has(Feature::KeyPinning) {
            let keys = &mut self.keys;
            let new_keys = keys.node_key_change.as_mut().map(|change| &mut change.new);
            for node_keys in [Some(&mut keys.pins), keys.offers.as_mut(), new_keys].into_iter().flatten() {
                node_keys.remove(node);
            }
            keys.confirmed.remove(node);
            keys.heartbeat_key_exposed_at = Some(ctx.index);
        }
        true
    }

    /// Begins the next step of each renewal that waits for nobody. Called after every accepted command.
    pub(crate) fn advance_key_renewals(&mut self, ctx: &mut ApplyContext<'_>) {
        // A change of node keys also waits for a node that is off, which would otherwise trust nobody when it returns.
        if let Some(offers) = &self.keys.offers
            && self.admitted.keys().all(|node| offers.contains_key(node))
        {
            self.keys.node_key_change = self.keys.offers.take().map(|offers| KeyChange::begin(offers, ctx.index));
        }
        if let Some(change) = &self.keys.node_key_change
            && self.admitted.keys().all(|node| self.keys.has_confirmed(node, change.since))
            && let Some(new_keys) = KeyChange::advance(&mut self.keys.node_key_change, ctx.index)
        {
            self.keys.pins.extend(new_keys);
            self.keys.heartbeat_key_exposed_at = Some(ctx.index);
            ctx.emit_event(EventKind::Override, None, None, "the keys of all nodes were renewed".into());
        }
        if let Some(change) = &self.keys.heartbeat_key_change
            && self.have_running_members_confirmed(change.since)
            && let Some(new_key) = KeyChange::advance(&mut self.keys.heartbeat_key_change, ctx.index)
        {
            self.keys.heartbeat_key = new_key;
            ctx.emit_event(EventKind::Override, None, None, "the heartbeat key was renewed".into());
        }
    }
}
