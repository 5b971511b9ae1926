//! Live migrations, as both of their nodes report them.
//!
//! Input: the histories of both nodes, and the claims made from each. Output: migrations that are under way, stops that
//! are still due on the source, and instances that may run on the other node. See Pacemaker Explained, "Migrating
//! Resources".
//!
//! Deliberately absent: clones, because their copies are never migrated.

use super::history::{MigrationRecord, MigrationStatus};
use super::{ResourceHistory, StatusReader, incarnation};
use hafen_model::{ActionKind, NodeId, Role};
use hafen_state::{ClaimFailure, ClaimKey, FailureKind, Membership, Phase, ProbeKey};

impl<'a> StatusReader<'_, 'a> {
    /// Combines what both nodes report about one migration.
    pub(crate) fn merge_migration(
        &mut self,
        histories: &[ResourceHistory<'a>],
        index: usize,
        migration: MigrationRecord<'a>,
    ) {
        let history = &histories[index];
        if !migration.is_outgoing || self.is_cloned(history.primitive_id) {
            return;
        }
        let peer_history = histories.iter().find(|other| {
            other.primitive_id == history.primitive_id && self.node_name(other.node_index) == migration.peer
        });
        let source_key = self.claim_key(history.primitive_id, None, history.node_index);
        let target_key = ClaimKey { instance: source_key.instance.clone(), node: NodeId::new(migration.peer) };
        let is_target_online =
            self.state.nodes.get(&target_key.node).is_some_and(|node| node.membership == Membership::Online);
        let is_target_newer = peer_history.is_some_and(|peer| {
            if migration.timestamp > 0 && peer.summary.changed_at > 0 {
                peer.summary.changed_at > migration.timestamp
            } else {
                peer.summary.has_non_probe_entry
            }
        });
        let arrival = peer_history.filter(|peer| peer.summary.role.is_some()).and_then(|peer| peer.summary.migration);
        let arrival = arrival.filter(|arrival| !arrival.is_outgoing);
        let is_stopped_on_source = history.summary.role.is_none();
        if is_stopped_on_source {
            // If the target has no history of the resource, somebody has cleaned it up, and a probe will find out
            // whether it runs there.
            if is_target_online && !is_target_newer && peer_history.is_some() {
                self.ensure_claim(history, &target_key, Phase::Running);
            }
            return;
        }
        match arrival.map(|arrival| arrival.status) {
            Some(MigrationStatus::Failed) => self.fail_migration(&source_key, ActionKind::MigrateTo),
            // The instance has arrived. Only the stop on this node is still due.
            Some(MigrationStatus::Succeeded) => self.set_phase(&source_key, Phase::Stopping),
            None if is_target_newer || !is_target_online => self.fail_migration(&source_key, ActionKind::MigrateTo),
            None if peer_history.is_none() => {}
            // It is unknown how far the migration got.
            None if migration.status == MigrationStatus::Failed => {
                self.ensure_claim(history, &target_key, Phase::Running);
                self.fail_migration(&target_key, ActionKind::MigrateFrom);
            }
            // The migration is still under way.
            Some(MigrationStatus::Pending) | None => {
                self.set_phase(&source_key, Phase::MigratingTo);
                self.ensure_claim(history, &target_key, Phase::MigratingFrom);
            }
        }
    }

    fn fail_migration(&mut self, key: &ClaimKey, action: ActionKind) {
        if let Some(claim) = self.state.claims.get_mut(key) {
            claim.failure.get_or_insert(ClaimFailure {
                action,
                kind: FailureKind::Failed,
                at_ms: 0,
                text: "a migration failed".into(),
                blocked: false,
                fence: false,
            });
        }
    }

    fn set_phase(&mut self, key: &ClaimKey, phase: Phase) {
        if let Some(claim) = self.state.claims.get_mut(key) {
            claim.phase = phase;
        }
    }

    /// Makes sure that a node has a claim for an instance that only the other node reports.
    fn ensure_claim(&mut self, history: &ResourceHistory<'a>, key: &ClaimKey, phase: Phase) {
        if !self.state.claims.contains_key(key) {
            let mut claim = self.build_claim(history, Role::Started);
            claim.incarnation = incarnation(key.node.as_str());
            claim.failure = None;
            self.state.claims.insert(key.clone(), claim);
            let probe_key = ProbeKey { resource: key.instance.resource.clone(), node: key.node.clone() };
            self.state.probes.remove(&probe_key);
        }
        self.set_phase(key, phase);
    }
}
