//! The operations of agents in an imagined cluster. None of them takes time that grows with the cluster, except a failure.

use super::Hypothesis;
use crate::claims::initial_role;
use crate::{ClaimKey, Command, OperationReport, Phase, Probe, ProbeKey};
use hafen_model::{
    ActionKind, ExecStatus, InstanceDefinition, LogIndex, MonitorResult, NodeId, Resource, ResourceId, Role, Spec,
};
use std::sync::Arc;

impl Hypothesis<'_> {
    /// A probe finds that the resource does not run on this node.
    pub fn probe(&mut self, spec: &Spec, key: &ClaimKey) {
        let name = &key.instance.resource;
        let Some(resource) = spec.resources.get(name) else { return };
        self.store_probe(name, resource, &key.node, MonitorResult::Stopped, "");
    }

    /// The probes of all nodes find that they cannot run this resource.
    pub fn probe_as_not_installed(&mut self, name: &ResourceId, resource: &Resource, text: &str) {
        for node in Vec::from_iter(self.state.nodes.keys().cloned()) {
            self.store_probe(name, resource, &node, MonitorResult::NotInstalled, text);
        }
    }

    fn store_probe(
        &mut self,
        name: &ResourceId,
        resource: &Resource,
        node: &NodeId,
        reading: MonitorResult,
        text: &str,
    ) {
        let Some(node_state) = self.state.nodes.get(node) else { return };
        let probe = Probe {
            incarnation: node_state.incarnation.clone(),
            identity: resource.identity_digest(),
            reading,
            recorded_at: self.state.index,
            text: text.to_owned(),
        };
        self.state.store_probe(ProbeKey { resource: name.clone(), node: node.clone() }, probe);
    }

    /// Keeps only the probes that have found an agent missing. No other probe affects where a resource is placed.
    pub fn forget_ordinary_probes(&mut self) {
        self.state.probes.retain(|_, probe| probe.reading == MonitorResult::NotInstalled);
    }

    pub fn start(&mut self, spec: &Spec, key: &ClaimKey, definition: InstanceDefinition) {
        let name = &key.instance.resource;
        let (state, ctx) = self.with_context();
        let Some(incarnation) = state.nodes.get(&key.node).map(|node| node.incarnation.clone()) else { return };
        let role = initial_role(&definition);
        let digest = state.store_definition(definition);
        state.grant_claim(&ctx, key, incarnation, digest, role);
        state.assume_volume_created(spec, name);
        if let Some(guest) = spec.guests.all.get(name) {
            state.started_guests.insert(name.clone(), Arc::clone(guest));
        }
        self.report_applied_files(spec, key);
        // The files have brought the unit. A real node probes again when it has written them.
        if self.stored_probe(key).is_some_and(|probe| probe.reading == MonitorResult::NotInstalled) {
            self.probe(spec, key);
        }
        self.succeed(spec, key, ActionKind::Start);
    }

    pub fn stop(&mut self, spec: &Spec, key: &ClaimKey) {
        let (state, ctx) = self.with_context();
        state.release_claim(&ctx, key);
        // The stop says nothing about changed parameters, so the node probes those at once.
        if let Some(resource) = spec.resources.get(&key.instance.resource)
            && self.stored_probe(key).is_none_or(|probe| probe.identity != resource.identity_digest())
        {
            self.probe(spec, key);
        }
    }

    fn stored_probe(&self, key: &ClaimKey) -> Option<&Probe> {
        self.state.probes.get(&ProbeKey { resource: key.instance.resource.clone(), node: key.node.clone() })
    }

    pub fn promote(&mut self, spec: &Spec, key: &ClaimKey) {
        self.succeed(spec, key, ActionKind::Promote);
    }

    pub fn demote(&mut self, spec: &Spec, key: &ClaimKey) {
        self.succeed(spec, key, ActionKind::Demote);
    }

    pub fn reload(&mut self, spec: &Spec, key: &ClaimKey, definition: InstanceDefinition) {
        let digest = self.state.store_definition(definition);
        self.state.reloads.insert(key.clone(), digest);
        self.succeed(spec, key, ActionKind::Reload);
        self.report_applied_files(spec, key);
    }

    /// Sends an instance to the node to which it is assigned.
    pub fn migrate_to(&mut self, spec: &Spec, source: &ClaimKey) {
        let (state, ctx) = self.with_context();
        if let Some(assignment) = state.assignment.get(&source.instance) {
            let destination = ClaimKey { instance: source.instance.clone(), node: assignment.to.node.clone() };
            // The migration may be under way already.
            if !state.claims.contains_key(&destination) {
                state.grant_migration(&ctx, source, &destination);
            }
        }
        self.succeed(spec, source, ActionKind::MigrateTo);
    }

    /// Receives an instance, and stops what is left of it on the node that it came from.
    pub fn migrate_from(&mut self, spec: &Spec, destination: &ClaimKey) {
        let source_node = self.state.migration_source_node(destination);
        self.succeed(spec, destination, ActionKind::MigrateFrom);
        if let Some(node) = source_node {
            self.stop(spec, &ClaimKey { instance: destination.instance.clone(), node });
        }
    }

    fn succeed(&mut self, spec: &Spec, key: &ClaimKey, action: ActionKind) {
        let Some(report) = self.success_report(key, action) else { return };
        let (state, mut ctx) = self.with_context();
        state.advance_claim_after_success(&mut ctx, &report);
        state.record_role_change(spec, key, action);
    }

    /// An operation under this claim begins and fails.
    pub fn fail(&mut self, key: &ClaimKey, action: ActionKind) {
        let Some(success) = self.success_report(key, action) else { return };
        let Some(claim) = self.state.claims.get_mut(key) else { return };
        claim.phase = match action {
            ActionKind::Start => Phase::Starting,
            ActionKind::Stop => Phase::Stopping,
            ActionKind::Promote => Phase::Promoting,
            ActionKind::Demote => Phase::Demoting,
            ActionKind::Reload => Phase::Reloading,
            ActionKind::MigrateTo => Phase::MigratingTo,
            ActionKind::MigrateFrom => Phase::MigratingFrom,
            ActionKind::Monitor | ActionKind::Probe | ActionKind::Notify => claim.phase,
        };
        let reading = match claim.role {
            Role::Promoted => MonitorResult::FailedPromoted,
            Role::Started | Role::Unpromoted => MonitorResult::Failed,
        };
        let report = OperationReport {
            status: ExecStatus::Exited(1),
            reading: (action == ActionKind::Monitor).then_some(reading),
            text: "simulated failure".into(),
            ..success
        };
        // The report fits the claim, so the state accepts it.
        let _ = self.commit(vec![Command::Report(report)], self.state.now_ms);
    }

    fn success_report(&self, key: &ClaimKey, action: ActionKind) -> Option<OperationReport> {
        let claim = self.state.claims.get(key)?;
        Some(OperationReport {
            key: key.clone(),
            epoch: claim.epoch,
            incarnation: claim.incarnation.clone(),
            action,
            status: ExecStatus::Exited(0),
            reading: None,
            began: LogIndex(self.state.index.0 + 1),
            duration_ms: 0,
            text: String::new(),
        })
    }

    /// `promoteIf` succeeds for all replicas that run beside a healthy primary.
    pub fn find_replicas_in_sync(&mut self) {
        let state = &mut *self.state;
        for resource in Vec::from_iter(state.primaries.keys().cloned()) {
            if state.healthy_primary(&resource).is_some() {
                let running_nodes = state.claims_of(&resource).map(|(key, _)| key.node.clone()).collect();
                state.primaries.entry(resource).or_default().in_sync = running_nodes;
            }
        }
    }
}
