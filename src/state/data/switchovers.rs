//! The checks before a healthy primary is demoted or stopped. A replica's last `promoteIf` may be one interval old, and
//! replication may have broken since. A failover must accept that risk, but a planned step need not.
//!
//! Invariant: a switchover is approved only when each replica that counts as in sync has passed a `promoteIf` that began
//! after the request. `plan::order` delays the steps until then.
//!
//! The approval is a command of the leader, because a failed check changes the plan, and nodes must not carry out the
//! previous one.

use super::primaries::mark_out_of_sync;
use crate::apply::ApplyContext;
use crate::{ClaimKey, EventKind, Feature, Override, OverrideKind, OverrideScope, PromoteIfTiming, Refusal, State};
use hafen_model::{LogIndex, NodeId, OverrideId, ResourceId, Role};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The progress of the checks of one resource's replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Switchover {
    /// Only a `promoteIf` that began after this log entry counts.
    pub requested_at: LogIndex,
    /// A replica that has not reported by this agreed time is out of sync.
    pub deadline_ms: u64,
    pub pending: BTreeSet<NodeId>,
    pub passed: BTreeSet<NodeId>,
    pub failed: BTreeSet<NodeId>,
    pub is_approved: bool,
    /// The plan has had to wait since the checks, so they must be repeated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_postponed: bool,
    /// The last log entry at which a check was open or had just failed. The leader must have seen it.
    pub changed_at: LogIndex,
}

/// When the plan demotes or stops a healthy primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwitchoverPlan {
    AfterApproval,
    /// A node must first probe a service that moves or restarts with the primary. That can take any time.
    AfterProbes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchoverStep {
    /// Makes the replicas run their `promoteIf`.
    Begin,
    /// Lets the nodes carry out the plan.
    Approve,
    /// Ends the moves and drains for which no replica is left.
    CancelRequests,
    /// The primary stays, so the results must not count for a later switchover.
    End,
    /// Waits for probes. A replica that falls out of sync meanwhile still cancels the requests.
    Postpone,
}

impl Switchover {
    pub(super) fn record_passed_check(&mut self, node: &NodeId, began: LogIndex) {
        self.failed.remove(node);
        if began >= self.requested_at {
            self.pending.remove(node);
            self.passed.insert(node.clone());
        } else if !self.passed.contains(node) {
            self.pending.insert(node.clone());
        }
    }

    /// Returns whether any replica has failed since the last call.
    fn fail_replicas_except(&mut self, in_sync: &BTreeSet<NodeId>) -> bool {
        let failed_nodes = &(&self.pending | &self.passed) - in_sync;
        self.pending.retain(|node| in_sync.contains(node));
        self.passed.retain(|node| in_sync.contains(node));
        self.failed.extend(failed_nodes.iter().cloned());
        !failed_nodes.is_empty()
    }
}

impl State {
    /// The primary of this resource, if a planned demotion or stop of it needs an approved switchover.
    pub fn primary_needing_switchover<'a>(&'a self, resource: &'a ResourceId) -> Option<&'a ClaimKey> {
        let spec = self.spec_if_has(Feature::Switchovers)?;
        let has_replicas = !self.primaries.get(resource)?.in_sync.is_empty() || self.switchovers.contains_key(resource);
        let (key, _) = self.healthy_primary(resource)?;
        let is_only_primary = self.claims_of(resource).all(|(other, claim)| other == key || !claim.may_be_promoted());
        (has_replicas && is_only_primary && spec.files.tracks_replicas(resource)).then_some(key)
    }

    /// Whether an operator wants this primary, or a service that runs after it, on another node.
    pub fn is_switchover_request(&self, override_: &Override, primary: &ClaimKey) -> bool {
        let moved_name = match (&override_.scope, &override_.kind) {
            (OverrideScope::Node(node), OverrideKind::Drain | OverrideKind::Shutdown) => return *node == primary.node,
            (OverrideScope::Resource(name), OverrideKind::Move { to }) if *to != primary.node => name,
            (OverrideScope::Resource(name), OverrideKind::Ban { node }) if *node == primary.node => name,
            _ => return false,
        };
        let Some(spec) = self.spec() else { return false };
        spec.primitives_of(moved_name).into_iter().any(|member| {
            *member == primary.instance.resource
                || self.claim_on(member, &primary.node).is_some_and(|claim| claim.after.contains(&primary.instance))
        })
    }

    /// What the leader must propose for this resource. The assignment must be up to date, and `plan` is None if it keeps
    /// the primary.
    pub fn next_switchover_step(&self, resource: &ResourceId, plan: Option<SwitchoverPlan>) -> Option<SwitchoverStep> {
        let Some(switchover) = self.switchovers.get(resource) else {
            return plan.is_some().then_some(SwitchoverStep::Begin);
        };
        let primary = self.primary_needing_switchover(resource)?;
        if !switchover.pending.is_empty() || self.oldest_unconfirmed_sync_failure(primary).is_some() {
            return None;
        }
        if !self.failed_switchover_requests(switchover, primary).is_empty() {
            return Some(SwitchoverStep::CancelRequests);
        }
        match plan {
            None => Some(SwitchoverStep::End),
            Some(SwitchoverPlan::AfterProbes) => (!switchover.is_postponed).then_some(SwitchoverStep::Postpone),
            Some(SwitchoverPlan::AfterApproval) if switchover.is_postponed => Some(SwitchoverStep::Begin),
            Some(SwitchoverPlan::AfterApproval) if switchover.is_approved => None,
            Some(SwitchoverPlan::AfterApproval) => {
                self.awaited_successor(resource).is_none().then_some(SwitchoverStep::Approve)
            }
        }
    }

    /// The next primary of a built-in database with its lag, while clients would have to wait for it to apply that. The
    /// lag is None until it was measured for this switchover. A host that shuts down cannot wait.
    pub fn awaited_successor<'a>(&'a self, resource: &'a ResourceId) -> Option<(&'a NodeId, Option<u64>)> {
        self.spec_if_has(Feature::DatabaseReports)?.files.database(resource)?;
        let (switchover, primary) = (self.switchovers.get(resource)?, self.primary_needing_switchover(resource)?);
        let primary_node = OverrideScope::Node(primary.node.clone());
        if self.overrides.values().any(|entry| entry.kind == OverrideKind::Shutdown && entry.scope == primary_node) {
            return None;
        }
        let (_, assignment) = self.assignment.iter().find(|(instance, assignment)| {
            instance.resource == *resource && assignment.to.role == Role::Promoted && assignment.to.node != primary.node
        })?;
        let successor = &assignment.to.node;
        match self.database_report(resource, successor) {
            Some(report) if report.measured_after >= switchover.requested_at => {
                report.lag_bytes.filter(|lag| *lag > 0).map(|lag| (successor, Some(lag)))
            }
            Some(_) | None => (self.now_ms <= switchover.deadline_ms).then_some((successor, None)),
        }
    }

    /// The moves, bans and drains that the assignment does not fulfil after a replica has failed its check. A shutdown
    /// cannot be cancelled, so it leaves the resource without a primary.
    fn failed_switchover_requests(&self, switchover: &Switchover, primary: &ClaimKey) -> Vec<OverrideId> {
        let mut failed_requests = Vec::new();
        if switchover.failed.is_empty() {
            return failed_requests;
        }
        for (id, override_) in &self.overrides {
            if !self.is_switchover_request(override_, primary) {
                continue;
            }
            let moved_resources = match (&override_.scope, self.spec()) {
                (OverrideScope::Resource(name), Some(spec)) => spec.primitives_of(name),
                _ => vec![&primary.instance.resource],
            };
            let mut destinations = self.assigned_serving_nodes(&moved_resources);
            let is_fulfilled = match &override_.kind {
                OverrideKind::Shutdown => true,
                OverrideKind::Move { to } => destinations.any(|node| node == to),
                _ => destinations.any(|node| *node != primary.node),
            };
            if !is_fulfilled {
                failed_requests.push(*id);
            }
        }
        failed_requests
    }

    /// The nodes to which these resources are assigned, without those of replicas that are not promoted.
    fn assigned_serving_nodes(&self, resources: &[&ResourceId]) -> impl Iterator<Item = &NodeId> {
        let assignments = self.assignment.iter().filter(|(instance, assignment)| {
            resources.contains(&&instance.resource) && assignment.to.role != Role::Unpromoted
        });
        assignments.map(|(_, assignment)| &assignment.to.node)
    }

    pub(crate) fn apply_switchover_step(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        seen_index: LogIndex,
        resource: &ResourceId,
        step: SwitchoverStep,
    ) -> Result<(), Refusal> {
        let primary = self.primary_needing_switchover(resource).ok_or(Refusal::StaleObservation)?.clone();
        let has_changed = self.switchovers.get(resource).is_some_and(|switchover| switchover.changed_at > seen_index);
        let plan = match step {
            SwitchoverStep::End => None,
            SwitchoverStep::Postpone => Some(SwitchoverPlan::AfterProbes),
            SwitchoverStep::Begin | SwitchoverStep::Approve | SwitchoverStep::CancelRequests => {
                Some(SwitchoverPlan::AfterApproval)
            }
        };
        if has_changed || self.next_switchover_step(resource, plan) != Some(step) {
            return Err(Refusal::StaleObservation);
        }
        match step {
            SwitchoverStep::Begin => self.begin_switchover(ctx, resource),
            SwitchoverStep::Approve => {
                self.switchovers.entry(resource.clone()).and_modify(|switchover| switchover.is_approved = true);
            }
            SwitchoverStep::Postpone => {
                if let Some(switchover) = self.switchovers.get_mut(resource) {
                    switchover.is_approved = false;
                    switchover.is_postponed = true;
                }
            }
            SwitchoverStep::CancelRequests => self.cancel_switchover_requests(ctx, &primary),
            SwitchoverStep::End => {
                self.switchovers.remove(resource);
            }
        }
        Ok(())
    }

    /// Begins the checks that a new override needs. The results of earlier checks no longer count.
    pub(crate) fn begin_switchovers_for(&mut self, ctx: &ApplyContext<'_>, override_: &Override) {
        for resource in Vec::from_iter(self.primaries.keys().cloned()) {
            let primary = self.primary_needing_switchover(&resource);
            if primary.is_some_and(|primary| self.is_switchover_request(override_, primary)) {
                self.begin_switchover(ctx, &resource);
            }
        }
    }

    fn begin_switchover(&mut self, ctx: &ApplyContext<'_>, resource: &ResourceId) {
        let Some(record) = self.primaries.get(resource) else { return };
        let Some((_, definition)) = self.current_definition(resource) else { return };
        let timeout = PromoteIfTiming::for_resource(&definition.resource).max_age();
        let switchover = Switchover {
            requested_at: ctx.index,
            changed_at: ctx.index,
            deadline_ms: self.proposal_time_ms(ctx).saturating_add(timeout.as_millis() as u64),
            pending: record.in_sync.clone(),
            ..Switchover::default()
        };
        self.switchovers.insert(resource.clone(), switchover);
    }

    fn cancel_switchover_requests(&mut self, ctx: &mut ApplyContext<'_>, primary: &ClaimKey) {
        let resource = &primary.instance.resource;
        let Some(switchover) = self.switchovers.get(resource) else { return };
        let failed_nodes = Vec::from_iter(switchover.failed.iter().map(NodeId::as_str)).join(", ");
        for id in self.failed_switchover_requests(switchover, primary) {
            let Some(override_) = self.overrides.remove(&id) else { continue };
            let text = format!(
                "{} cancelled: {resource} is not in sync on {failed_nodes}, so its primary stays on {}",
                override_.kind.describe(&override_.scope),
                primary.node
            );
            ctx.emit_claim_event(EventKind::InSync, primary, text);
            self.extend_trial_after_override(&override_);
        }
    }

    /// Follows the records of the primaries. Called after every accepted command.
    pub(crate) fn update_switchovers(&mut self, ctx: &mut ApplyContext<'_>) {
        for resource in Vec::from_iter(self.switchovers.keys().cloned()) {
            let Some(primary) = self.primary_needing_switchover(&resource) else {
                self.switchovers.remove(&resource);
                continue;
            };
            let has_failed_check = self.oldest_unconfirmed_sync_failure(primary).is_some();
            let Some(switchover) = self.switchovers.get_mut(&resource) else { continue };
            let Some(record) = self.primaries.get_mut(&resource) else { continue };
            if self.now_ms > switchover.deadline_ms {
                for node in &switchover.pending {
                    record.maybe_out_of_sync_since.insert(node.clone(), ctx.index);
                    mark_out_of_sync(ctx, record, &resource, node);
                }
            }
            let has_lost_replica = switchover.fail_replicas_except(&record.responsive_replicas());
            if has_lost_replica || has_failed_check || !switchover.pending.is_empty() {
                switchover.is_approved = false;
                switchover.changed_at = ctx.index;
            }
        }
    }
}
