//! What happens when the newest data of a replicated resource is lost, or nobody knows which replica has it. This
//! covers `hafen promote --accept-loss`, `hafen rejoin` and `hafen recover`. Only an operator decides to lose writes.

use crate::apply::ApplyContext;
use crate::overrides::reason_suffix;
use crate::{EventKind, Feature, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{InstanceId, NodeId, ResourceId, Role, Spec};
use std::sync::Arc;

impl State {
    /// Whether only an operator can make the replica on this node the primary now.
    pub fn may_lack_writes(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        self.replica_behind_reason(spec, resource, node).is_some() || self.must_wait_to_be_first_primary(resource, node)
    }

    /// Makes the replica on this node the primary, although it may lack writes.
    pub(crate) fn apply_accept_data_loss(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        node: &NodeId,
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        let spec = self.check_tracks_replicas(resource, node)?;
        // Refuse a repeated command: a client sends it again if the reply was lost.
        if !self.may_lack_writes(&spec, resource, node) {
            return Err(Refusal::NothingToDo);
        }
        if let Some((key, _)) = self.claims_of(resource).find(|(_, claim)| claim.may_be_promoted()) {
            let message = format!("{resource} may still be the primary on {} and accept writes there", key.node);
            return Err(Refusal::NotAllowed { reason: message });
        }
        if let Some(other) = self.node_with_expired_primary(resource)
            && !planted(Planted::LossAcceptedBesideExpiredPrimary)
        {
            let advice = if self.is_online(other) {
                "it must stop there first".to_owned()
            } else {
                format!("make sure that {other} is off, then run `hafen fence confirm {other} --reason WHY`")
            };
            let message = format!("{resource} may still be the primary on {other} and accept writes there; {advice}");
            return Err(Refusal::not_allowed(message));
        }
        // With an empty record, all other nodes count as diverged, and keep their data.
        let previous_record = self.primaries.entry(resource.clone()).or_default().clone();
        self.record_promotion(&spec, resource, node);
        // Any other replica may have some of the lost writes, and could then never follow the new primary.
        if self.has(Feature::AcceptedLossRejoinsReplicas)
            && let Some(record) = self.primaries.get_mut(resource)
        {
            record.joined.retain(|other| other == node || previous_record.is_ahead_of(other, node) == Some(false));
        }
        let reason = reason_suffix(reason);
        let text = format!("{actor} accepted the loss of all writes to {resource} that are missing on {node}{reason}");
        ctx.emit_event(EventKind::InSync, Some(node), Some(&InstanceId::plain(resource.clone())), text);
        Ok(())
    }

    /// Lets a diverged replica start again. Its `rejoin` command then discards the writes that the primary does not
    /// have.
    pub(crate) fn apply_allow_rejoin(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        node: &NodeId,
        actor: &str,
    ) -> Result<(), Refusal> {
        self.check_tracks_replicas(resource, node)?;
        if !self.primaries.get_mut(resource).is_some_and(|primary_record| primary_record.diverged.remove(node)) {
            return Err(Refusal::NothingToDo);
        }
        let text =
            format!("{actor} allowed {resource} on {node} to rejoin; writes that exist only on {node} are discarded");
        ctx.emit_event(EventKind::InSync, Some(node), Some(&InstanceId::plain(resource.clone())), text);
        Ok(())
    }

    /// Refuses a command unless the resource has `promoteIf` and may run on this node. Returns the target's spec.
    fn check_tracks_replicas(&self, resource: &ResourceId, node: &NodeId) -> Result<Arc<Spec>, Refusal> {
        if !self.has(Feature::ReplicaTracking) {
            return Err(Refusal::NotAllowed { reason: crate::needs_finished_upgrade("this command") });
        }
        let Some(spec) = self.spec().filter(|spec| spec.files.tracks_replicas(resource)) else {
            return Err(Refusal::NotAllowed { reason: format!("{resource} has no `promoteIf`") });
        };
        if !spec.files.of_resource(resource).is_some_and(|file_set| file_set.eligible_nodes.contains_key(node)) {
            return Err(Refusal::NotAllowed { reason: format!("{node} is not an eligible node for {resource}") });
        }
        Ok(Arc::clone(spec))
    }

    /// Forgets which replicas have the newest data, after `hafen recover`. The log of the surviving node may be
    /// outdated, so it proves nothing about data that other nodes could have changed.
    pub(crate) fn reset_replica_sync_after_recover(&mut self, ctx: &ApplyContext<'_>, surviving_node: &NodeId) {
        if !self.has(Feature::ReplicaTracking) {
            return;
        }
        let resources: Vec<ResourceId> = self.primaries.keys().cloned().collect();
        for resource in resources {
            let is_promoted =
                self.claim_on(&resource, surviving_node).is_some_and(|claim| claim.role == Role::Promoted);
            // A lease, too, can end a claim without a reboot.
            let is_still_primary =
                is_promoted && self.are_claims_valid_after_recover(surviving_node) && !self.is_stateless(&resource);
            let Some(primary_record) = self.primaries.get_mut(&resource) else { continue };
            let node = primary_record.node.take_if(|node| is_still_primary && node == surviving_node);
            primary_record.forget_current_replicas();
            primary_record.node = node;
        }
        self.outdate_drbd_disks_after_recover(ctx, surviving_node);
    }

    /// Whether the claims of the surviving node are certainly still valid, although its log may lack the newest
    /// entries. Fencing cannot have ended the claims unnoticed: the node would have a new boot, and the daemon records
    /// a new boot before it recovers. But an expired watchdog lease or `assumeOff` can end claims without a reboot, so
    /// with either setting the claims are uncertain.
    pub(crate) fn are_claims_valid_after_recover(&self, surviving_node: &NodeId) -> bool {
        !self.uses_watchdog_fencing(surviving_node)
            && self.spec().is_none_or(|spec| spec.cluster.fencing.assume_off.is_none())
    }
}
