//! `hafen cleanup`: clears failures, so that the cluster tries again.

use crate::apply::ApplyContext;
use crate::{EventKind, InvalidatedBy, Refusal, State};
use hafen_model::{NodeId, ResourceId};

impl State {
    pub(crate) fn apply_clear_failures(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: Option<&ResourceId>,
        node: Option<&NodeId>,
        actor: &str,
    ) -> Result<(), Refusal> {
        let spec = self.spec().cloned();
        let primitives: Option<Vec<ResourceId>> = resource.map(|name| match &spec {
            Some(spec) => spec.primitives_of(name).into_iter().cloned().collect(),
            None => vec![name.clone()],
        });
        let is_selected = |name: &ResourceId, record_node: &NodeId| {
            primitives.as_ref().is_none_or(|resources| resources.contains(name))
                && node.is_none_or(|node| node == record_node)
        };
        let records_before = self.history.len();
        self.history.retain(|key, _| !is_selected(&key.instance.resource, &key.node));
        let mut unblocked_count = 0;
        // The resource was stopped on all nodes, so the cleanup of a single node does not end that.
        let halted_before = self.halted.len();
        self.halted
            .retain(|name| node.is_some() || primitives.as_ref().is_some_and(|resources| !resources.contains(name)));
        unblocked_count += halted_before - self.halted.len();
        self.fenced_for_stop.retain(|name, _| primitives.as_ref().is_some_and(|resources| !resources.contains(name)));
        let nodes_being_fenced: Vec<NodeId> = self
            .attempts
            .values()
            .filter(|attempt| attempt.outcome.is_none())
            .map(|attempt| attempt.node.clone())
            .collect();
        for (key, claim) in &mut self.claims {
            if let Some(failure) = &mut claim.failure
                && is_selected(&key.instance.resource, &key.node)
            {
                failure.blocked = false;
                // The owner of the claim tries again, so its node need not be fenced. An attempt that is already open
                // goes on.
                failure.fence &= nodes_being_fenced.contains(&key.node);
                unblocked_count += 1;
            }
        }
        self.invalidate_file_reports(InvalidatedBy::Cleanup, |file_set, report_node| {
            is_selected(&file_set.name().into(), report_node)
        });
        // Probe again: the operator may have repaired the service.
        self.probes.retain(|key, _| !is_selected(&key.resource, &key.node));
        let subject = resource.map_or("everything".to_owned(), ToString::to_string);
        let count = records_before - self.history.len() + unblocked_count;
        ctx.emit_event(EventKind::Cleanup, node, None, format!("{actor}: cleaned up {subject} ({count} records)"));
        Ok(())
    }
}
