//! Summarises what an operator sees of a cluster. A plan that was shown to an operator stays valid as long as the
//! summary does not change.
//!
//! The summary is a byte string. It stays equal while the same instances run on the same nodes, the same nodes are
//! members and the same overrides are in force. Log indexes, times and the repeated results of probes and monitors are
//! left out.

use hafen_model::{NodeId, Role};
use hafen_state::{ClaimKey, Membership, OverrideKind, OverrideScope, Phase, State};

/// A fingerprint of the nodes, claims, overrides and failures in `state`. Compare two results to see whether a plan
/// that an operator saw is still valid.
pub fn situation(state: &State) -> Vec<u8> {
    let nodes: Vec<(&NodeId, Membership, bool)> =
        state.nodes.iter().map(|(name, node)| (name, node.membership, node.suspicion.is_some())).collect();
    let claims: Vec<(&ClaimKey, Phase, Role, bool)> =
        state.claims.iter().map(|(key, claim)| (key, claim.phase, claim.role, claim.failure.is_some())).collect();
    let overrides: Vec<(&OverrideScope, &OverrideKind)> =
        state.overrides.values().map(|override_entry| (&override_entry.scope, &override_entry.kind)).collect();
    let failed_keys: Vec<&ClaimKey> =
        state.history.iter().filter(|(_, record)| record.fail_count > 0).map(|(key, _)| key).collect();
    let summary = (nodes, claims, overrides, failed_keys, &state.halted, &state.tickets);
    postcard::to_vec(&summary).expect("plain data always serialises")
}
