//! `hafen cleanup`: clears failures, so that the cluster tries again.

use crate::apply::ApplyContext;
use crate::{EventKind, InvalidatedBy, Refusal, State};
use hafen_model::{NodeId, ResourceId};

/// The records that one cleanup covers.
struct CleanupScope<'a> {
    /// None: all resources.
    primitives: Option<Vec<ResourceId>>,
    /// None: all nodes.
    node: Option<&'a NodeId>,
}

impl CleanupScope<'_> {
    fn covers_resource(&self, resource: &ResourceId) -> bool {
        self.primitives.as_ref().is_none_or(|primitives| primitives.contains(resource))
    }

    fn covers(&self, resource: &ResourceId, node: &NodeId) -> bool {
        self.covers_resource(resource) && self.node.is_none_or(|selected| selected == node)
    }
}

impl State {
    pub(crate) fn apply_clear_failures(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: Option<&ResourceId>,
        node: Option<&NodeId>,
        actor: &str,
    ) -> Result<(), Refusal> {
        let primitives = resource.map(|name| match self.spec() {
            Some(spec) => spec.primitives_of(name).into_iter().cloned().collect(),
            None => vec![name.clone()],
        });
        let scope = CleanupScope { primitives, node };
        let records_before = self.history.len() + self.halted.len();
        self.history.retain(|key, _| !scope.covers(&key.instance.resource, &key.node));
        // A halted resource was stopped on all nodes, so the cleanup of a single node does not end that.
        if node.is_none() {
            self.halted.retain(|name| !scope.covers_resource(name));
        }
        let removed_count = records_before - self.history.len() - self.halted.len();
        self.fenced_for_stop.retain(|name, _| !scope.covers_resource(name));
        let count = removed_count + self.unblock_claims(&scope);
        self.invalidate_file_reports(InvalidatedBy::Cleanup, |file_set, node| {
            scope.covers(&file_set.name().into(), node)
        });
        // Probe again: the operator may have repaired the service.
        self.probes.retain(|key, _| !scope.covers(&key.resource, &key.node));
        let subject = resource.map_or("everything", ResourceId::as_str);
        ctx.emit_event(EventKind::Cleanup, node, None, format!("{actor}: cleaned up {subject} ({count} records)"));
        Ok(())
    }

    /// Lets the owners of failed claims try again. Returns the number of these claims.
    fn unblock_claims(&mut self, scope: &CleanupScope<'_>) -> usize {
        let mut count = 0;
        for (key, claim) in &mut self.claims {
            if let Some(failure) = &mut claim.failure
                && scope.covers(&key.instance.resource, &key.node)
            {
                failure.blocked = false;
                // The owner of the claim tries again, so its node need not be fenced. An attempt that is already open
                // continues.
                failure.fence &= self.attempts.values().any(|attempt| attempt.is_open_against(&key.node));
                count += 1;
            }
        }
        count
    }
}
