//! Works out how far each live migration has come.
//!
//! This module compares the operation histories of a migration's source and destination nodes, and updates the claims
//! that were derived from them. The updated claims show a migration in progress, a stop that is still due on the
//! source, or an instance that may already run on the destination. See Pacemaker Explained, "Migrating Resources".
//!
//! Clones are skipped, because their replicas are never migrated.

use super::history::{MigrationRecord, MigrationStatus};
use super::{ResourceOperationHistory, StatusReader, incarnation};
use hafen_model::{ActionKind, NodeId, Role};
use hafen_state::{ClaimFailure, ClaimKey, FailureKind, Membership, Phase, ProbeKey};

impl<'a> StatusReader<'_, 'a> {
    /// Combines what both nodes report about one migration.
    pub(crate) fn merge_migration_reports(
        &mut self,
        histories: &[ResourceOperationHistory<'a>],
        history_index: usize,
        migration: MigrationRecord<'a>,
    ) {
        let history = &histories[history_index];
        if !migration.is_outgoing || self.is_cloned(history.primitive_id) {
            return;
        }
        let peer_history = histories.iter().find(|other| {
            other.primitive_id == history.primitive_id && self.node_name(other.node_index) == migration.peer
        });
        let source_key = self.claim_key(history.primitive_id, None, history.node_index);
        let destination_key = ClaimKey { instance: source_key.instance.clone(), node: NodeId::new(migration.peer) };
        let is_destination_online =
            self.state.nodes.get(&destination_key.node).is_some_and(|node| node.membership == Membership::Online);
        let has_destination_newer_entry = peer_history.is_some_and(|peer| {
            if migration.timestamp_secs > 0 && peer.summary.changed_at_secs > 0 {
                peer.summary.changed_at_secs > migration.timestamp_secs
            } else {
                peer.summary.has_non_probe_operation
            }
        });
        let incoming_migration =
            peer_history.filter(|peer| peer.summary.role.is_some()).and_then(|peer| peer.summary.migration);
        let incoming_migration = incoming_migration.filter(|incoming_migration| !incoming_migration.is_outgoing);
        let is_stopped_on_source = history.summary.role.is_none();
        if is_stopped_on_source {
            // The resource is stopped on the source node, so it may run on the destination. If the destination has no
            // history for the resource, an operator has cleaned it up, and a probe will find out whether it runs there.
            if is_destination_online && !has_destination_newer_entry && peer_history.is_some() {
                self.ensure_migration_destination_claim(history, &destination_key, Phase::Running);
            }
            return;
        }
        match incoming_migration.map(|incoming_migration| incoming_migration.status) {
            Some(MigrationStatus::Failed) => self.mark_migration_failed(&source_key, ActionKind::MigrateTo),
            // `migrate_from` succeeded on the destination. Only the stop on the source node is still due.
            Some(MigrationStatus::Succeeded) => self.set_claim_phase(&source_key, Phase::Stopping),
            None if has_destination_newer_entry || !is_destination_online => {
                self.mark_migration_failed(&source_key, ActionKind::MigrateTo)
            }
            None if peer_history.is_none() => {}
            // `migrate_to` failed and the destination recorded no `migrate_from`, so the instance may run on either
            // node.
            None if migration.status == MigrationStatus::Failed => {
                self.ensure_migration_destination_claim(history, &destination_key, Phase::Running);
                self.mark_migration_failed(&destination_key, ActionKind::MigrateFrom);
            }
            // The migration is still under way.
            Some(MigrationStatus::Pending) | None => {
                self.set_claim_phase(&source_key, Phase::MigratingTo);
                self.ensure_migration_destination_claim(history, &destination_key, Phase::MigratingFrom);
            }
        }
    }

    fn mark_migration_failed(&mut self, key: &ClaimKey, action: ActionKind) {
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

    fn set_claim_phase(&mut self, key: &ClaimKey, phase: Phase) {
        if let Some(claim) = self.state.claims.get_mut(key) {
            claim.phase = phase;
        }
    }

    /// Sets the phase of the migration destination's claim. If that claim does not exist, creates it from the source
    /// node's history.
    fn ensure_migration_destination_claim(
        &mut self,
        history: &ResourceOperationHistory<'a>,
        key: &ClaimKey,
        phase: Phase,
    ) {
        if !self.state.claims.contains_key(key) {
            let mut claim = self.build_claim(history, Role::Started);
            claim.incarnation = incarnation(key.node.as_str());
            claim.failure = None;
            self.state.claims.insert(key.clone(), claim);
            let probe_key = ProbeKey { resource: key.instance.resource.clone(), node: key.node.clone() };
            self.state.probes.remove(&probe_key);
        }
        self.set_claim_phase(key, phase);
    }
}
