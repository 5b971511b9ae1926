//! `hafen cleanup`: clears failures, so that the cluster tries again.

use crate::apply::ApplyContext;
use crate::event::counted;
use crate::{ClaimKey, EventKind, Feature, FileReportInvalidation, Phase, Refusal, State};
use hafen_model::{NodeId, ResourceId};

/// The records that one cleanup covers.
struct CleanupScope<'a> {
    /// The resources to clean up. None means all resources.
    primitives: Option<Vec<ResourceId>>,
    /// The node to clean up. None means all nodes.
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
        let record_count_before = self.history.len() + self.halted.len();
        self.history.retain(|key, _| !scope.covers(&key.instance.resource, &key.node));
        self.excuse_running_operations(|key| scope.covers(&key.instance.resource, &key.node));
        // A halted resource was stopped on all nodes, so a cleanup of a single node must not let it start again.
        if node.is_none() {
            self.halted.retain(|name| !scope.covers_resource(name));
        }
        let removed_count = record_count_before - self.history.len() - self.halted.len();
        self.fenced_for_stop.retain(|name, _| !scope.covers_resource(name));
        for (_, job) in self.jobs.iter_mut().filter(|(name, _)| node.is_none() && scope.covers_resource(name)) {
            (job.is_failure_cleared, job.missed_run_ms) = (true, None);
        }
        for clone in self.updates.keys().cloned().collect::<Vec<_>>() {
            if self.update_halt(&clone).is_some_and(|halt| scope.covers(&halt.resource, &halt.node)) {
                self.retry_update(&clone);
            }
        }
        let cleaned_count = removed_count + self.unblock_claims(&scope);
        self.invalidate_file_reports(FileReportInvalidation::Cleanup, |file_set, node| {
            scope.covers(&file_set.name().into(), node)
        });
        // Probe again: the operator may have repaired the service.
        self.keep_probes(|resource, node| scope.covers(resource, node));
        self.probes.retain(|key, _| !scope.covers(&key.resource, &key.node));
        let subject = resource.map_or("all services", ResourceId::as_str);
        let node_suffix = node.map(|node| format!(" on {node}")).unwrap_or_default();
        ctx.emit_event(
            EventKind::Cleanup,
            node,
            None,
            format!("{actor} cleared the failures of {subject}{node_suffix}"),
        );
        ctx.attach_details_to_last_event(counted(cleaned_count, "record"));
        Ok(())
    }

    /// A start or promotion that is under way may still fail for the cause that was just removed. Its failure is then
    /// cleared like the earlier ones.
    pub(crate) fn excuse_running_operations(&mut self, is_cleared: impl Fn(&ClaimKey) -> bool) {
        if !self.has(Feature::ExcusedOperations) {
            return;
        }
        let previously_excused = std::mem::take(&mut self.excused_claims);
        for (key, claim) in &self.claims {
            let is_under_way = matches!(claim.phase, Phase::Starting | Phase::Promoting) && claim.failure.is_none();
            if is_under_way && (is_cleared(key) || previously_excused.contains(&claim.epoch)) {
                self.excused_claims.insert(claim.epoch);
            }
        }
    }

    /// Unblocks the failed claims in the scope, so that their nodes try again. Returns the number of these claims.
    fn unblock_claims(&mut self, scope: &CleanupScope<'_>) -> usize {
        let mut unblocked_count = 0;
        for (key, claim) in &mut self.claims {
            if let Some(failure) = &mut claim.failure
                && scope.covers(&key.instance.resource, &key.node)
            {
                failure.blocked = false;
                // The node tries the operation again, so it need not be fenced. But a fencing attempt that has already
                // begun continues.
                failure.fence &= self.attempts.values().any(|attempt| attempt.is_open_against(&key.node));
                unblocked_count += 1;
            }
        }
        unblocked_count
    }
}
