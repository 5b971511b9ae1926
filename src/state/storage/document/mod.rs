//! A state as a JSON document, for people and for plans that are made outside the cluster.
//!
//! The document says which nodes exist, what runs where, and what has failed. A [`State`] converts to a
//! [`StateDocument`] and back. Converting back also needs a spec (the compiled manifests).
//!
//! The document leaves out what equals the manifests. A claim without a `definition` was started as the manifests say,
//! and a listed node is described by its own `Node` document. A document with a `target` contains its manifests
//! (`export`). A document without one is read together with manifests that the caller gives.
//!
//! Invariant: a document that is read together with the same spec gives the same state again, except for what no plan
//! needs: specs and their uploads, tokens, admitted nodes, details of the leader, which fencing devices are known to
//! work, alarms, and statuses of commits.
//!
//! This module does not read or write files. A state that was read from a document is used only for planning, and
//! cannot be loaded into a running cluster.

mod entries;

use super::export::ExportedTarget;
use crate::{
    AssignedPlacement, Assignment, ClaimFailure, CloneNotification, Durations, FenceAttempt, Leader, Membership,
    OverrideKind, OverrideScope, Phase, State, StateOrigin, StoredNodeManifest, Suspicion, TicketState, UnusableDevice,
    WatchdogReport,
};
use hafen_model::{
    ActionKind, AttemptId, BootId, DeviceId, Digest, Epoch, ExecStatus, Incarnation, InstanceDefinition, InstanceId,
    LogIndex, MonitorResult, NodeId, OverrideId, ResourceId, Role, Spec,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const API_VERSION: &str = "hafen/v1alpha1";
const KIND: &str = "State";
/// The log index that is assumed where a document gives none.
const DEFAULT_INDEX: LogIndex = LogIndex(1);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateDocumentError {
    #[error("{0}")]
    Json(String),
    #[error("expected a State document of hafen/v1alpha1, found `{kind}` of `{api_version}`")]
    Kind { api_version: String, kind: String },
}

impl From<serde_json::Error> for StateDocumentError {
    fn from(error: serde_json::Error) -> Self {
        Self::Json(error.to_string())
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
fn default_true() -> bool {
    true
}
fn is_true(value: &bool) -> bool {
    *value
}
fn default_index() -> LogIndex {
    DEFAULT_INDEX
}
fn is_default_index(value: &LogIndex) -> bool {
    *value == DEFAULT_INDEX
}
fn default_one() -> u64 {
    1
}
fn is_one(value: &u64) -> bool {
    *value == 1
}

macro_rules! documents {
    ($($(#[$meta:meta])* struct $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty,)* })*) => { $(
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        pub struct $name { $($(#[$field_meta])* pub $field: $type,)* }
    )* };
}

documents! {
    /// The state of a cluster.
    struct StateDocument {
        api_version: String,
        kind: String,
        /// The time of the state, in ms since 1970.
        now_ms: u64,
        /// Whether the online nodes have a quorum.
        #[serde(default = "default_true", skip_serializing_if = "is_true")]
        quorum: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        feature_level: u32,
        #[serde(default = "default_index", skip_serializing_if = "is_default_index")]
        index: LogIndex,
        #[serde(default, skip_serializing_if = "is_default")]
        last_epoch: Epoch,
        nodes: BTreeMap<NodeId, NodeEntry>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        leader: Option<NodeId>,
        #[serde(default, skip_serializing_if = "is_default")]
        claims: Vec<ClaimEntry>,
        /// Where instances are to run, by the last agreed assignment.
        #[serde(default, skip_serializing_if = "is_default")]
        assignment: Vec<AssignmentEntry>,
        #[serde(default, skip_serializing_if = "is_default")]
        history: Vec<HistoryEntry>,
        #[serde(default, skip_serializing_if = "is_default")]
        probes: Vec<ProbeEntry>,
        #[serde(default, skip_serializing_if = "is_default")]
        overrides: BTreeMap<OverrideId, OverrideEntry>,
        /// The multi-site tickets (as in Pacemaker's booth) of this cluster. A ticket that is missing here is not
        /// granted.
        #[serde(default, skip_serializing_if = "is_default")]
        tickets: BTreeMap<String, TicketState>,
        #[serde(default, skip_serializing_if = "is_default")]
        attempts: BTreeMap<AttemptId, FenceAttempt>,
        /// Resources that were stopped because they ran more than once. They stay stopped until an operator cleans them
        /// up.
        #[serde(default, skip_serializing_if = "is_default")]
        halted: BTreeSet<ResourceId>,
        /// How long the last actions took, by resource and action, in ms.
        #[serde(default, skip_serializing_if = "is_default")]
        durations: Durations,
        /// The pending notifications of clones.
        #[serde(default, skip_serializing_if = "is_default")]
        notices: BTreeMap<Epoch, CloneNotification>,
        /// None: a cluster if there is a `target`, and otherwise a CIB.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        origin: Option<StateOrigin>,
        /// The target of the cluster, with its manifests. None: the manifests come from the caller.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        target: Option<ExportedTarget>,
    }

    struct NodeEntry {
        membership: Membership,
        boot: BootId,
        /// How often the daemon has started in this boot.
        #[serde(rename = "starts", default = "default_one", skip_serializing_if = "is_one")]
        daemon_starts: u64,
        #[serde(default = "default_index", skip_serializing_if = "is_default_index")]
        joined_at: LogIndex,
        #[serde(default, skip_serializing_if = "is_default")]
        since_ms: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        addresses: Vec<std::net::IpAddr>,
        #[serde(default, skip_serializing_if = "is_default")]
        port: u16,
        #[serde(default, skip_serializing_if = "is_default")]
        version: String,
        #[serde(default, skip_serializing_if = "is_default")]
        feature_level: u32,
        #[serde(default, skip_serializing_if = "is_default")]
        recipient: Option<String>,
        /// Attributes that agents set. They are deleted when the boot ends.
        #[serde(default, skip_serializing_if = "is_default")]
        attributes: BTreeMap<String, String>,
        #[serde(default, skip_serializing_if = "is_default")]
        permanent_attributes: BTreeMap<String, String>,
        /// The boots that were proven off.
        #[serde(rename = "burnt", default, skip_serializing_if = "is_default")]
        fenced_boots: BTreeSet<BootId>,
        /// The boots that sent heartbeats after they had been proven off.
        #[serde(rename = "contradicted", default, skip_serializing_if = "is_default")]
        contradicted_boots: BTreeSet<BootId>,
        #[serde(default, skip_serializing_if = "is_default")]
        restarting: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        suspicion: Option<Suspicion>,
        #[serde(default, skip_serializing_if = "is_default")]
        last_suspicion: u64,
        /// Whether the manifests have a `Node` document for this node.
        #[serde(default = "default_true", skip_serializing_if = "is_true")]
        listed: bool,
        /// The last `Node` document of a node that is no longer in the manifests.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        document: Option<StoredNodeManifest>,
        /// When the node was fenced within the last hour.
        #[serde(rename = "fencedMs", default, skip_serializing_if = "is_default")]
        fence_times_ms: Vec<u64>,
        #[serde(default, skip_serializing_if = "is_default")]
        bad_devices: BTreeMap<DeviceId, UnusableDevice>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        watchdog: Option<WatchdogReport>,
        /// The last boot that was proven off because its watchdog lease expired.
        #[serde(rename = "leaseOver", default, skip_serializing_if = "Option::is_none")]
        lease_expired_boot: Option<BootId>,
    }

    struct ClaimEntry {
        instance: InstanceId,
        node: NodeId,
        phase: Phase,
        role: Role,
        epoch: Epoch,
        /// The boot and daemon start that holds the claim. None means the node's current ones.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        incarnation: Option<Incarnation>,
        /// The definition with which the instance was started. None: the one in the manifests.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        definition: Option<InstanceDefinition>,
        #[serde(default, skip_serializing_if = "is_default")]
        since_ms: u64,
        #[serde(default = "default_index", skip_serializing_if = "is_default_index")]
        granted_at: LogIndex,
        #[serde(default = "default_index", skip_serializing_if = "is_default_index")]
        changed_at: LogIndex,
        /// The instances that had to run before this claim was granted.
        #[serde(default, skip_serializing_if = "is_default")]
        after: Vec<InstanceId>,
        /// Whether a probe found the instance running without a claim.
        #[serde(rename = "found", default, skip_serializing_if = "is_default")]
        found_by_probe: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failure: Option<ClaimFailure>,
        /// The new definition, if a reload is under way.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reload: Option<InstanceDefinition>,
    }

    struct AssignmentEntry {
        instance: InstanceId,
        to: AssignedPlacement,
        index: LogIndex,
        #[serde(default, skip_serializing_if = "is_default")]
        since_ms: u64,
    }

    struct HistoryEntry {
        instance: InstanceId,
        node: NodeId,
        last_action: ActionKind,
        last_status: ExecStatus,
        #[serde(default, skip_serializing_if = "is_default")]
        at_ms: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        duration_ms: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        fail_count: u32,
        #[serde(default, skip_serializing_if = "is_default")]
        last_failure_ms: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        last_failure: String,
        #[serde(default, skip_serializing_if = "is_default")]
        start_failed: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        retry_ms: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        moved: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        stopped: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        demoted: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        standby: bool,
    }

    struct ProbeEntry {
        resource: ResourceId,
        node: NodeId,
        reading: MonitorResult,
        /// The boot and daemon start that ran the probe. None means the node's current ones.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        incarnation: Option<Incarnation>,
        /// [`hafen_model::Resource::identity_digest`] of the definition that was probed. None: the definition in the
        /// manifests was probed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        identity: Option<Digest>,
        #[serde(rename = "at", default = "default_index", skip_serializing_if = "is_default_index")]
        recorded_at: LogIndex,
        #[serde(default, skip_serializing_if = "is_default")]
        text: String,
    }

    struct OverrideEntry {
        scope: OverrideScope,
        kind: OverrideKind,
        by: String,
        reason: String,
        #[serde(default, skip_serializing_if = "is_default")]
        since_ms: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expires_ms: Option<u64>,
    }
}

impl StateDocument {
    /// Parses the JSON text of a document.
    pub fn parse(text: &str) -> Result<Self, StateDocumentError> {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct StateDocumentHeader {
            api_version: String,
            kind: String,
        }
        let StateDocumentHeader { api_version, kind } = serde_json::from_str(text)?;
        if api_version != API_VERSION || kind != KIND {
            return Err(StateDocumentError::Kind { api_version, kind });
        }
        // Sections are read from bytes too, so the parsers of the types in both are compiled only once.
        let document: Self = serde_json::from_slice(text.as_bytes())?;
        if let Some(target) = &document.target {
            target.check_sections()?;
        }
        Ok(document)
    }

    /// The document as JSON text, one field per line.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("all keys of maps are strings or numbers") + "\n"
    }

    pub fn from_state(state: &State) -> Self {
        Self {
            api_version: API_VERSION.into(),
            kind: KIND.into(),
            now_ms: state.now_ms,
            quorum: !state.without_quorum,
            feature_level: state.feature_level,
            index: state.index,
            last_epoch: state.last_epoch,
            nodes: state.nodes.iter().map(|(name, node)| (name.clone(), NodeEntry::from_node(node))).collect(),
            leader: state.leader.as_ref().map(|leader| leader.node.clone()),
            claims: state.claims.iter().map(|(key, claim)| ClaimEntry::from_claim(state, key, claim)).collect(),
            assignment: state.assignment.iter().map(AssignmentEntry::from_assignment).collect(),
            history: state.history.iter().map(HistoryEntry::from_history).collect(),
            probes: state.probes.iter().map(|(key, probe)| ProbeEntry::from_probe(state, key, probe)).collect(),
            overrides: state
                .overrides
                .iter()
                .map(|(id, override_)| (*id, OverrideEntry::from_override(override_)))
                .collect(),
            tickets: state.tickets.clone(),
            attempts: state.attempts.clone(),
            halted: state.halted.clone(),
            durations: state.durations.clone(),
            notices: state.notices.clone(),
            origin: Some(state.origin).filter(|origin| *origin != StateOrigin::Cib),
            target: None,
        }
    }

    /// The state that this document describes together with these manifests.
    pub fn to_state(&self, spec: &Spec) -> State {
        let mut unredacted_document = self.clone();
        unredacted_document.restore_redacted(spec);
        unredacted_document.build_state(spec)
    }

    fn build_state(&self, spec: &Spec) -> State {
        let mut state = State {
            feature_level: self.feature_level,
            index: self.index,
            now_ms: self.now_ms,
            last_epoch: self.last_epoch,
            without_quorum: !self.quorum,
            tickets: self.tickets.clone(),
            attempts: self.attempts.clone(),
            last_attempt: self.attempts.keys().next_back().copied().unwrap_or_default(),
            last_override: self.overrides.keys().next_back().copied().unwrap_or_default(),
            halted: self.halted.clone(),
            durations: self.durations.clone(),
            notices: self.notices.clone(),
            origin: self.origin.unwrap_or(if self.target.is_some() { StateOrigin::Cluster } else { StateOrigin::Cib }),
            ..State::default()
        };
        let target_spec = self.target.as_ref().map(|target| target.insert_into(&mut state));
        let spec = target_spec.as_ref().unwrap_or(spec);
        if self.target.is_none() {
            state.store_spec_definitions(spec);
        }
        state.nodes = self.nodes.iter().map(|(name, node)| (name.clone(), node.to_node_state(name, spec))).collect();
        state.leader = self.leader.as_ref().map(|node| Leader {
            node: node.clone(),
            incarnation: state.current_incarnation(node),
            term: 0,
            may_set_clock: false,
        });
        state.overrides = self.overrides.iter().map(|(id, entry)| (*id, entry.to_override())).collect();
        for entry in &self.claims {
            entry.insert_into(&mut state);
        }
        for entry in &self.assignment {
            let AssignmentEntry { instance, to, index, since_ms } = entry.clone();
            state.assignment.insert(instance, Assignment { to, index, since_ms });
        }
        state.history = self.history.iter().map(HistoryEntry::to_history).collect();
        for entry in &self.probes {
            entry.insert_into(&mut state);
        }
        state
    }
}

impl State {
    /// Makes the definitions of a spec's resources the current ones.
    pub fn store_spec_definitions(&mut self, spec: &Spec) {
        for (name, resource) in &spec.resources {
            let digest = self.store_definition(InstanceDefinition { resource: resource.clone(), clone: None });
            self.current_definitions.insert(name.clone(), digest);
        }
    }

    /// Stores a definition under its digest.
    pub fn store_definition(&mut self, definition: InstanceDefinition) -> Digest {
        let bytes = postcard::to_vec(&definition).expect("plain data always serialises");
        let digest = Digest::of(&bytes);
        self.definitions.entry(digest).or_insert_with(|| Arc::new(definition));
        digest
    }

    fn cloned_definition(&self, digest: &Digest) -> Option<InstanceDefinition> {
        self.definitions.get(digest).map(|definition| InstanceDefinition::clone(definition))
    }

    fn current_incarnation(&self, node: &NodeId) -> Incarnation {
        self.nodes.get(node).map(|node| node.incarnation.clone()).unwrap_or_default()
    }
}
