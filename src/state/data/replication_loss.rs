//! Primaries that write without their replicas. DRBD blocks the writes of a primary that has lost its peer, until
//! its `fence-peer` handler has recorded that loss here. So a failover loses no write.
//!
//! The peer may notice the loss many seconds later, and its `promoteIf` passes until then. So no result of a replica
//! counts until the `promoteIf` has passed on the primary itself.

use super::primaries::mark_out_of_sync;
use crate::apply::ApplyContext;
use crate::{Feature, Membership, PrimaryRecord, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, LogIndex, NodeId, ResourceId, Spec};

impl State {
    /// The resource that runs the DRBD resource of this name: in the target, or else in a claim of this node.
    pub fn resource_of_drbd<'a>(&'a self, drbd_resource: &str, node: &'a NodeId) -> Option<&'a ResourceId> {
        for (name, resource) in &self.spec()?.resources {
            if resource.drbd_resource() == Some(drbd_resource) {
                return Some(name);
            }
        }
        for (key, claim) in self.claims_on(node) {
            if self.definitions.get(&claim.definition)?.resource.drbd_resource() == Some(drbd_resource) {
                return Some(&key.instance.resource);
            }
        }
        None
    }

    /// Records that the primary on this node is about to write without its replicas.
    pub(crate) fn apply_replication_lost(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        node: &NodeId,
        boot: &BootId,
    ) -> Result<(), Refusal> {
        self.check_boot_is_live(node, boot)?;
        let spec = self.spec().cloned().ok_or(Refusal::StaleObservation)?;
        // A resource that was removed from git is never promoted again, but it needs its writes to stop.
        if spec.resources.contains_key(resource) && !spec.files.has_promote_if(resource) {
            return Err(Refusal::NotAllowed { reason: format!("{resource} has no `promoteIf`") });
        }
        if !self.may_be_promoted_under_any_name(&spec, resource, node) && !self.is_unmanaged_on(resource, node) {
            return Err(Refusal::NotAllowed { reason: format!("{resource} is not promoted on {node}") });
        }
        let record = self.primaries.get(resource);
        if record.is_some_and(|record| !record.is_current(node)) {
            return Err(Refusal::NotAllowed { reason: format!("{resource} on {node} may lack writes") });
        }
        // DRBD also asks during a promotion, before the log has its result.
        if record.is_none_or(|record| record.node.as_ref() != Some(node)) {
            self.record_promotion(&spec, resource, node);
        }
        let record = self.primaries.get_mut(resource).ok_or(Refusal::StaleObservation)?;
        record.replication_lost_at = Some(ctx.index);
        mark_all_out_of_sync(ctx, record, resource);
        Ok(())
    }

    /// Called after every accepted command, because a maintenance may also begin after the loss of a node.
    pub(crate) fn outdate_replicas_of_suspect_unmanaged_primaries(&mut self, ctx: &mut ApplyContext<'_>) {
        if !self.has(Feature::MaintenanceRefusesFencing) || self.primaries.is_empty() {
            return;
        }
        let suspects = self.nodes.iter().filter(|(_, node)| node.membership == Membership::Suspect);
        for node in Vec::from_iter(suspects.map(|(name, _)| name.clone())) {
            self.outdate_replicas_of_unmanaged_primaries(ctx, &node);
        }
    }

    /// A primary in maintenance does not stop when it loses the cluster, so it may write alone for any time.
    pub(crate) fn outdate_replicas_of_unmanaged_primaries(&mut self, ctx: &mut ApplyContext<'_>, lost_node: &NodeId) {
        let mut resources = Vec::new();
        for (key, claim) in self.claims_on(lost_node) {
            if claim.may_be_promoted() && self.is_unmanaged_on(&key.instance.resource, lost_node) {
                resources.push(key.instance.resource.clone());
            }
        }
        for resource in resources {
            if let Some(record) = self.primaries.get_mut(&resource) {
                mark_all_out_of_sync(ctx, record, &resource);
            }
        }
    }

    /// After a rename, the primary runs under its previous name until it is demoted.
    fn may_be_promoted_under_any_name(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> bool {
        for (key, claim) in self.claims_on(node).filter(|(_, claim)| claim.may_be_promoted()) {
            if key.instance.resource == *resource {
                return true;
            }
            if let (Some(claimed), Some(wanted)) =
                (self.definitions.get(&claim.definition), spec.resources.get(resource))
                && !spec.resources.contains_key(&key.instance.resource)
                && spec.is_same_service(&claimed.resource, wanted)
            {
                return true;
            }
        }
        false
    }

    /// Records a successful `promoteIf` on the primary that began at the log index `began`.
    pub(crate) fn apply_replication_restored(
        &mut self,
        resource: &ResourceId,
        node: &NodeId,
        began: LogIndex,
    ) -> Result<(), Refusal> {
        let record = self.primaries.get_mut(resource).ok_or(Refusal::StaleObservation)?;
        let lost_at = record.replication_lost_at.ok_or(Refusal::NothingToDo)?;
        let began_before_loss = began < lost_at && !planted(Planted::ReplicationRestoredByOldCheck);
        if record.node.as_ref() != Some(node) || began_before_loss {
            return Err(Refusal::StaleObservation);
        }
        record.replication_lost_at = None;
        Ok(())
    }
}

fn mark_all_out_of_sync(ctx: &mut ApplyContext<'_>, record: &mut PrimaryRecord, resource: &ResourceId) {
    for node in record.in_sync.clone() {
        mark_out_of_sync(ctx, record, resource, &node);
    }
}
