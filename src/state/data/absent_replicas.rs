//! Decides whether a replica is still in sync after a time in which the log could record nothing: a tie of a pair, or a
//! power loss of the whole cluster. That depends on whether its primary may have accepted writes meanwhile.

use super::primaries::mark_out_of_sync;
use crate::apply::ApplyContext;
use crate::{Feature, Refusal, State};
use hafen_model::{NodeId, QuorumLoss, ResourceId};

impl State {
    /// The node on which the primary of this resource keeps running for as long as a tie lasts. In exchange, its
    /// replica must not be promoted after a long tie. With a shared disk, a replica that boots alone is promoted, so
    /// only a primary whose commits wait for it keeps running.
    pub fn primary_outlasting_ties(&self, resource: &ResourceId) -> Option<&NodeId> {
        let spec = self.spec_if_has(Feature::LateReplicasAreOutdated)?;
        let record = self.primaries.get(resource)?;
        let (_, definition) = self.current_definition(resource)?;
        let outlasts_ties = (self.pair()?.disk.is_none() || record.sync.is_some())
            && spec.files.tracks_replicas(resource)
            && definition.clone.as_ref()?.promoted_max == Some(1)
            && matches!(definition.resource.quorum_loss, QuorumLoss::Stop | QuorumLoss::Demote);
        record.node.as_ref().filter(|_| outlasts_ties && !record.demoted)
    }

    pub(crate) fn apply_outdate_replica(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        node: &NodeId,
    ) -> Result<(), Refusal> {
        let record = self.primaries.get_mut(resource).filter(|record| record.in_sync.contains(node));
        let record = record.ok_or(Refusal::NothingToDo)?;
        record.maybe_out_of_sync_since.insert(node.clone(), ctx.index);
        mark_out_of_sync(ctx, record, resource, node);
        Ok(())
    }

    /// Called for a node that has rebooted unnoticed. If a quorum had remained, it would have become suspect within
    /// seconds. So either it was away only briefly, or its primaries have lost their power or their quorum too. A
    /// node that has heard the primary outlive the replica says so with `OutdateReplica`.
    pub(crate) fn review_replicas_after_reboot(&mut self, ctx: &mut ApplyContext<'_>, node: &NodeId) {
        if !self.has(Feature::RebootedReplicasStayInSync) {
            return;
        }
        for resource in Vec::from_iter(self.primaries.keys().cloned()) {
            let has_primary_continued = self.primary_outlasting_ties(&resource).is_some();
            let stops_without_quorum = self.does_primary_stop_without_quorum(&resource);
            let Some(record) = self.primaries.get_mut(&resource).filter(|record| record.sync.is_none()) else {
                continue;
            };
            if record.node.as_ref() == Some(node) {
                // The primary is back, and may have a few more writes.
                for replica in record.rebooted_replicas.clone() {
                    mark_out_of_sync(ctx, record, &resource, &replica);
                }
            } else if has_primary_continued {
                mark_out_of_sync(ctx, record, &resource, node);
            } else if stops_without_quorum && record.in_sync.contains(node) {
                record.maybe_out_of_sync_since.insert(node.clone(), ctx.index);
                record.rebooted_replicas.insert(node.clone());
            }
        }
    }

    fn does_primary_stop_without_quorum(&self, resource: &ResourceId) -> bool {
        let Some((key, claim)) = self.serving_primary(resource) else { return false };
        let Some(definition) = self.definitions.get(&claim.definition) else { return false };
        definition.resource.quorum_loss != QuorumLoss::Freeze && !self.is_unmanaged_on(resource, &key.node)
    }
}
