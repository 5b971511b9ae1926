//! Restarts failed instances that may run without a quorum, together with the local instances that depend on them.
//!
//! Each keeps its claim. The log needs no change: it lists the instance as running, which is true again afterwards.

use super::{QuorumLossHandler, has_maintenance_override, must_stop_without_quorum};
use crate::context::Context;
use crate::fencing::lease::Lease;
use crate::ops::InstanceOperations;
use crate::output::Output;
use hafen_model::{ActionKind, OnFail, OpName, Role};
use hafen_state::node_local::UncommittedInstancePhase;
use hafen_state::{Claim, ClaimKey, Feature, Phase};
use std::collections::BTreeMap;

impl QuorumLossHandler {
    pub fn restart_failed_services(
        &mut self,
        cx: &Context,
        lease: &Lease,
        ops: &mut InstanceOperations,
        out: &mut Output,
    ) {
        if !cx.is_isolated() || cx.is_leaving() {
            return;
        }
        self.begin_restarts(cx, lease, ops, out);
        for (key, epoch) in self.restarting_instances.clone() {
            match cx.own_claim_with_epoch(&key, epoch) {
                Some(claim) if may_restart(cx, lease, &key, claim) => self.continue_restart(cx, &key, claim, ops, out),
                _ => _ = self.restarting_instances.remove(&key),
            }
        }
    }

    fn begin_restarts(&mut self, cx: &Context, lease: &Lease, ops: &InstanceOperations, out: &mut Output) {
        for (failed_key, failed_claim) in cx.local_claims() {
            if !ops.has_unreported_failure(failed_key)
                || self.restarting_instances.contains_key(failed_key)
                || !self.does_policy_allow_restart(cx, failed_key, failed_claim)
            {
                continue;
            }
            let claims = self.with_running_dependants(cx, failed_key, failed_claim, ops);
            // The previous daemon may have stopped an instance on purpose, and even have released its claim.
            let are_claims_certain = cx.has_joined() || claims.keys().all(|key| ops.was_seen_running(key));
            if !are_claims_certain || !claims.iter().all(|(key, claim)| may_restart(cx, lease, key, claim)) {
                continue;
            }
            *self.restart_counts.entry(failed_key.clone()).or_default() += 1;
            for (key, claim) in claims {
                self.restarting_instances.insert(key.clone(), claim.epoch);
                out.log_instance(key, "is being restarted locally, without quorum");
            }
        }
    }

    fn continue_restart(
        &mut self,
        cx: &Context,
        key: &ClaimKey,
        claim: &Claim,
        ops: &mut InstanceOperations,
        out: &mut Output,
    ) {
        if !self.has_stop_succeeded(key, claim.epoch) {
            if self.may_stop_now(key, ops) && self.running_dependants(cx, key, ops).is_empty() {
                self.begin_stop(cx, key, claim, ops, out);
            }
        } else if !self.waits_for_dependency(cx, claim) {
            self.restarting_instances.remove(key);
            self.uncommitted_stops.remove(key);
            self.uncommitted_ops.insert(key.clone(), (claim.epoch, UncommittedInstancePhase::Starting));
            ops.run_action_without_commit(cx, key, claim, ActionKind::Start, out);
        }
    }

    fn does_policy_allow_restart(&self, cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
        let Some(definition) = cx.state.definitions.get(&claim.definition) else { return false };
        let resource = &definition.resource;
        if resource.operations.get(&OpName::Monitor).is_some_and(|monitor| monitor.on_fail != OnFail::Restart) {
            return false;
        }
        let restart_count = self.restart_counts.get(key).copied().unwrap_or(0);
        resource.failure.threshold == 0 || restart_count < resource.failure.threshold
    }

    fn with_running_dependants<'a>(
        &self,
        cx: &'a Context,
        key: &'a ClaimKey,
        claim: &'a Claim,
        ops: &InstanceOperations,
    ) -> BTreeMap<&'a ClaimKey, &'a Claim> {
        let mut claims = BTreeMap::new();
        let mut unvisited = vec![(key, claim)];
        while let Some((key, claim)) = unvisited.pop() {
            if claims.insert(key, claim).is_none() {
                unvisited.extend(self.running_dependants(cx, key, ops));
            }
        }
        claims
    }

    fn running_dependants<'a>(
        &self,
        cx: &'a Context,
        dependency: &ClaimKey,
        ops: &InstanceOperations,
    ) -> Vec<(&'a ClaimKey, &'a Claim)> {
        let dependants = cx.local_claims().filter(|(_, claim)| claim.after.contains(&dependency.instance));
        dependants.filter(|(key, claim)| self.may_be_running(key, claim, ops)).collect()
    }

    fn waits_for_dependency(&self, cx: &Context, claim: &Claim) -> bool {
        let mut dependencies = cx.local_claims().filter(|(key, _)| claim.after.contains(&key.instance));
        dependencies.any(|(key, _)| {
            self.restarting_instances.contains_key(key)
                || self.uncommitted_ops.contains_key(key)
                || self.uncommitted_stops.contains_key(key)
                || self.failed_stops.contains_key(key)
        })
    }
}

fn may_restart(cx: &Context, lease: &Lease, key: &ClaimKey, claim: &Claim) -> bool {
    if cx.own_claim(key).is_none()
        || claim.phase != Phase::Running
        || claim.role != Role::Started
        || claim.failure.is_some()
    {
        return false;
    }
    let Some(definition) = cx.state.definitions.get(&claim.definition) else { return false };
    // During any maintenance, an operator may be working on this service, and this node cannot find out.
    if !definition.resource.managed || definition.resource.maintenance || has_maintenance_override(&cx.state) {
        return false;
    }
    // An admin may have migrated the service to another node by hand, so a restart here could run it twice. Only
    // probes on all nodes can rule that out, and they need a quorum.
    if cx.state.has(Feature::MigrationRecovery) && cx.state.is_manually_migratable(claim) {
        return false;
    }
    !must_stop_without_quorum(cx, lease, key, claim)
}
