//! Converts the entries of a state document from and to the parts of a state.

use super::{AssignmentEntry, ClaimEntry, HistoryEntry, NodeEntry, OverrideEntry, ProbeEntry};
use crate::{
    Assignment, Claim, ClaimKey, NodeState, OperationHistory, Override, Probe, ProbeKey, State, StoredNodeManifest,
};
use hafen_model::{Incarnation, InstanceId, NodeId, Spec};
use std::sync::Arc;

impl NodeEntry {
    pub(super) fn from_node(node: &NodeState) -> Self {
        let node = node.clone();
        Self {
            membership: node.membership,
            boot: node.incarnation.boot,
            daemon_starts: node.incarnation.counter,
            joined_at: node.joined_at,
            since_ms: node.since_ms,
            addresses: node.addresses,
            port: node.port,
            version: node.version,
            feature_level: node.feature_level,
            recipient: node.recipient,
            attributes: node.attributes,
            permanent_attributes: node.permanent_attributes,
            fenced_boots: node.fenced_boots,
            contradicted_boots: node.contradicted_boots,
            restarting: node.restarting,
            suspicion: node.suspicion,
            last_suspicion: node.last_suspicion,
            listed: node.listed,
            document: if node.listed { None } else { node.document.map(Arc::unwrap_or_clone) },
            fence_times_ms: node.fence_times_ms,
            bad_devices: node.bad_devices,
            watchdog: node.watchdog,
            lease_expired_boot: node.lease_expired_boot,
        }
    }

    pub(super) fn to_node_state(&self, name: &NodeId, spec: &Spec) -> NodeState {
        let entry = self.clone();
        NodeState {
            membership: entry.membership,
            incarnation: Incarnation { boot: entry.boot, counter: entry.daemon_starts },
            joined_at: entry.joined_at,
            since_ms: entry.since_ms,
            addresses: entry.addresses,
            port: entry.port,
            version: entry.version,
            feature_level: entry.feature_level,
            recipient: entry.recipient,
            attributes: entry.attributes,
            permanent_attributes: entry.permanent_attributes,
            fenced_boots: entry.fenced_boots,
            contradicted_boots: entry.contradicted_boots,
            restarting: entry.restarting,
            suspicion: entry.suspicion,
            last_suspicion: entry.last_suspicion,
            document: entry.document.map(Arc::new).or_else(|| StoredNodeManifest::from_spec(spec, name)),
            listed: entry.listed,
            fence_times_ms: entry.fence_times_ms,
            bad_devices: entry.bad_devices,
            watchdog: entry.watchdog,
            lease_expired_boot: entry.lease_expired_boot,
        }
    }
}

impl ClaimEntry {
    pub(super) fn from_claim(state: &State, key: &ClaimKey, claim: &Claim) -> Self {
        let is_current = state.current_definitions.get(&key.instance.resource) == Some(&claim.definition);
        let node_incarnation = state.current_incarnation(&key.node);
        let claim = claim.clone();
        Self {
            instance: key.instance.clone(),
            node: key.node.clone(),
            phase: claim.phase,
            role: claim.role,
            epoch: claim.epoch,
            incarnation: Some(claim.incarnation).filter(|incarnation| *incarnation != node_incarnation),
            definition: if is_current { None } else { state.cloned_definition(&claim.definition) },
            since_ms: claim.since_ms,
            granted_at: claim.granted_at,
            changed_at: claim.changed_at,
            after: claim.after,
            found_by_probe: claim.found_by_probe,
            failure: claim.failure,
            reload: state.reloads.get(key).and_then(|digest| state.cloned_definition(digest)),
        }
    }

    pub(super) fn insert_into(&self, state: &mut State) {
        let entry = self.clone();
        let current_digest = state.current_definitions.get(&entry.instance.resource).copied();
        let definition = match entry.definition {
            Some(definition) => state.store_definition(definition),
            // Use the definition from the manifests. If they lack the resource, the default digest stands for an
            // unknown definition.
            None => current_digest.unwrap_or_default(),
        };
        let claim = Claim {
            incarnation: entry.incarnation.unwrap_or_else(|| state.current_incarnation(&entry.node)),
            epoch: entry.epoch,
            definition,
            phase: entry.phase,
            role: entry.role,
            granted_at: entry.granted_at,
            changed_at: entry.changed_at,
            since_ms: entry.since_ms,
            after: entry.after,
            found_by_probe: entry.found_by_probe,
            failure: entry.failure,
        };
        let key = ClaimKey { instance: entry.instance, node: entry.node };
        if let Some(definition) = entry.reload {
            let digest = state.store_definition(definition);
            state.reloads.insert(key.clone(), digest);
        }
        state.claims.insert(key, claim);
    }
}

impl AssignmentEntry {
    pub(super) fn from_assignment((instance, assignment): (&InstanceId, &Assignment)) -> Self {
        let Assignment { to, index, since_ms } = assignment.clone();
        Self { instance: instance.clone(), to, index, since_ms }
    }
}

impl HistoryEntry {
    pub(super) fn from_history((key, history): (&ClaimKey, &OperationHistory)) -> Self {
        let history = history.clone();
        Self {
            instance: key.instance.clone(),
            node: key.node.clone(),
            last_action: history.last_action,
            last_status: history.last_status,
            at_ms: history.at_ms,
            duration_ms: history.duration_ms,
            fail_count: history.fail_count,
            last_failure_ms: history.last_failure_ms,
            last_failure: history.last_failure,
            start_failed: history.start_failed,
            retry_ms: history.retry_ms,
            moved: history.moved,
            stopped: history.stopped,
            demoted: history.demoted,
            standby: history.standby,
        }
    }

    pub(super) fn to_history(&self) -> (ClaimKey, OperationHistory) {
        let entry = self.clone();
        let history = OperationHistory {
            last_action: entry.last_action,
            last_status: entry.last_status,
            at_ms: entry.at_ms,
            duration_ms: entry.duration_ms,
            fail_count: entry.fail_count,
            last_failure_ms: entry.last_failure_ms,
            last_failure: entry.last_failure,
            start_failed: entry.start_failed,
            retry_ms: entry.retry_ms,
            moved: entry.moved,
            stopped: entry.stopped,
            demoted: entry.demoted,
            standby: entry.standby,
        };
        (ClaimKey { instance: entry.instance, node: entry.node }, history)
    }
}

impl ProbeEntry {
    pub(super) fn from_probe(state: &State, key: &ProbeKey, probe: &Probe) -> Self {
        let node_incarnation = state.current_incarnation(&key.node);
        let current_identity_digest = state.current_identity_digest(&key.resource);
        Self {
            resource: key.resource.clone(),
            node: key.node.clone(),
            reading: probe.reading,
            incarnation: Some(probe.incarnation.clone()).filter(|incarnation| *incarnation != node_incarnation),
            identity: Some(probe.identity).filter(|identity| Some(*identity) != current_identity_digest),
            recorded_at: probe.recorded_at,
            text: probe.text.clone(),
        }
    }

    pub(super) fn insert_into(&self, state: &mut State) {
        let key = ProbeKey { resource: self.resource.clone(), node: self.node.clone() };
        let probe = Probe {
            incarnation: self.incarnation.clone().unwrap_or_else(|| state.current_incarnation(&self.node)),
            identity: self.identity.or_else(|| state.current_identity_digest(&self.resource)).unwrap_or_default(),
            reading: self.reading,
            recorded_at: self.recorded_at,
            text: self.text.clone(),
        };
        state.probes.insert(key, probe);
    }
}

impl OverrideEntry {
    pub(super) fn from_override(override_: &Override) -> Self {
        let Override { scope, kind, by, reason, since_ms, expires_ms } = override_.clone();
        Self { scope, kind, by, reason, since_ms, expires_ms }
    }

    pub(super) fn to_override(&self) -> Override {
        let Self { scope, kind, by, reason, since_ms, expires_ms } = self.clone();
        Override { scope, kind, by, reason, since_ms, expires_ms }
    }
}
