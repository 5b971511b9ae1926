//! What a primary knows about its own replication. DRBD blocks the writes of a primary that has lost its peer, until
//! its `fence-peer` handler has recorded that loss here. So a failover loses no write.
//!
//! The peer may notice the loss many seconds later, and its `promoteIf` passes until then. So no result of a replica
//! counts until the `promoteIf` has passed on the primary itself.

use super::primaries::mark_out_of_sync;
use crate::apply::ApplyContext;
use crate::{Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, LogIndex, NodeId, ResourceId};

impl State {
    /// Records that the primary on this node is about to write without its replicas.
    pub(crate) fn apply_replication_lost(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        node: &NodeId,
        boot: &BootId,
    ) -> Result<(), Refusal> {
        self.check_boot_is_live(node, boot)?;
        let spec = self.check_has_promote_if(resource, node)?;
        let may_be_promoted = self.claim_on(resource, node).is_some_and(|claim| claim.may_be_promoted());
        if !may_be_promoted && !self.is_unmanaged_on(resource, node) {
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
        for replica_node in record.in_sync.clone() {
            mark_out_of_sync(ctx, record, resource, &replica_node);
        }
        Ok(())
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
