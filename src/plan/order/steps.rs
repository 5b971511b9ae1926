//! Turns the decisions about each instance's claims into steps, and orders the steps of one instance among themselves.

use crate::InstanceVerdict;
use crate::index::{InstanceIdx, NodeIdx, ResourceIdx};
use crate::order::StepGraphBuilder;
use crate::order::graph::StepKind;
use crate::order::instance_plans::ClaimDisposition;
use crate::pacemaker::quirks::Quirk;
use crate::place::context::LiveClaim;
use crate::place::nodes::NodeAvailability;
use crate::place::score::{may_retry_despite, visit_score_parts};
use hafen_model::{ActionKind, AgentRef, MultipleActive, Reason, Role};
use hafen_state::{Claim, ClaimKey, FailureKind, Feature, Phase};

impl StepGraphBuilder<'_, '_> {
    /// Adds the probes that are missing, and the steps of every instance.
    pub(super) fn add_steps(&mut self) {
        let ctx = self.ctx;
        for resource in ctx.resources.indexes() {
            for &node in ctx.resources[resource]
                .unprobed_nodes
                .iter()
                .filter(|node| ctx.nodes[**node].availability == NodeAvailability::Online)
            {
                let key =
                    ClaimKey { instance: ctx.representative_instance(resource), node: ctx.nodes[node].id.clone() };
                let reason = Reason::NotProbed { node: key.node.clone() };
                let probe = self.ensure_vertex(StepKind::Probe, key, reason, false);
                self.probes_by_resource[resource].push((node, probe));
            }
        }
        for instance in self.instance_plans.instances.indexes() {
            self.add_steps_for_existing_claims(instance);
            self.add_start_steps(instance);
        }
    }

    fn add_steps_for_existing_claims(&mut self, instance: InstanceIdx) {
        let instance_plans = self.instance_plans;
        for (live_claim, disposition) in &instance_plans.instances[instance].claims {
            match disposition {
                ClaimDisposition::Stay
                    if !self.ctx.quirks.has(Quirk::MigrationPlannedAsStopStart)
                        && live_claim.claim.phase.is_migrating() =>
                {
                    self.continue_migration(instance, live_claim)
                }
                ClaimDisposition::Stay => self.add_steps_for_staying_instance(instance, live_claim),
                ClaimDisposition::Stop(reason)
                    if !self.ctx.quirks.has(Quirk::MigrationPlannedAsStopStart)
                        && instance_plans.instances[instance].migrates_live =>
                {
                    self.add_migration_steps(instance, live_claim, reason);
                }
                ClaimDisposition::Stop(reason) => self.add_stop_steps(instance, live_claim, reason),
                ClaimDisposition::LeaveAlone(_)
                | ClaimDisposition::AdoptWhereFound
                | ClaimDisposition::AwaitNodeProvenOff => {}
            }
        }
    }

    /// Adds the steps of an instance that stays on its node: an operation that is under way, a reload, or a change of
    /// role.
    fn add_steps_for_staying_instance(&mut self, instance: InstanceIdx, live_claim: &LiveClaim<'_>) {
        let instance_plan = &self.instance_plans.instances[instance];
        let is_promoted = live_claim.claim.role == Role::Promoted;
        let phase = live_claim.claim.phase;
        let reason = instance_plan.assigned.map_or(Reason::InPlace, |(_, assigned)| assigned.reason.clone());
        // If the definition changed and the instance still stays, its agent can apply the change with a reload. Plan
        // nothing else until the reload is done.
        let is_definition_changed =
            instance_plan.resource.is_some_and(|resource| !self.ctx.has_current_definition(resource, live_claim.claim));
        // Reload changed files only when no promotion or demotion is pending, because that may be an urgent failover.
        let must_reload_files = is_promoted == instance_plan.should_be_in_promoted_role()
            && instance_plan.resource.is_some_and(|resource| self.ctx.must_reload_files(resource, live_claim));
        let must_reload = (is_definition_changed || must_reload_files) && instance_plan.update_obstacle.is_none();
        if phase == Phase::Reloading || (phase == Phase::Running && must_reload) {
            let has_file_set =
                instance_plan.resource.is_some_and(|resource| self.ctx.resources[resource].file_set.is_some());
            let reason = if has_file_set && !is_definition_changed { Reason::FilesChanged } else { Reason::Changed };
            return self.add_step(StepKind::Reload, instance, live_claim.node, reason, phase == Phase::Reloading);
        }
        let demote_reason = instance_plan.demote_reason.clone().unwrap_or_else(|| reason.clone());
        if phase == Phase::Starting {
            self.add_step(StepKind::Start, instance, live_claim.node, reason.clone(), true);
        }
        if phase == Phase::Demoting {
            self.add_step(StepKind::Demote, instance, live_claim.node, demote_reason.clone(), true);
        }
        if instance_plan.should_be_in_promoted_role() {
            if !is_promoted || phase == Phase::Demoting {
                self.add_step(StepKind::Promote, instance, live_claim.node, reason, phase == Phase::Promoting);
            }
        } else if phase == Phase::Promoting || (is_promoted && phase == Phase::Running) {
            self.add_step(StepKind::Demote, instance, live_claim.node, demote_reason, false);
        }
        // The instance is demoted only because a resource that it requires is stopping. Promote it again once that
        // resource is back.
        let must_repromote = instance_plan.demote_reason.is_some()
            && instance_plan.assigned.is_some_and(|(_, assigned)| assigned.role == Role::Promoted);
        if must_repromote {
            self.add_step(StepKind::Promote, instance, live_claim.node, Reason::Placed, false);
        }
    }

    fn add_stop_steps(&mut self, instance: InstanceIdx, live_claim: &LiveClaim<'_>, reason: &Reason) {
        let claim = live_claim.claim;

        match claim.phase {
            Phase::Stopping => {
                let retry_reason = self.failed_migration_cleanup_reason(live_claim);
                let is_under_way =
                    retry_reason.is_none() && !self.ctx.state.has_returned_after_expiry(live_claim.key, claim);
                self.add_step(StepKind::Stop, instance, live_claim.node, reason.clone(), is_under_way);
                if let Some(reason) = retry_reason
                    && let Some(vertex) = self.stop_step_of(live_claim.key)
                {
                    self.block_step(vertex, InstanceVerdict::Blocked(reason));
                }
            }
            Phase::Running | Phase::Promoting | Phase::Demoting | Phase::Reloading
                if self.must_demote_before_stop(claim)
                    || self.is_found_primary_to_recover(instance, live_claim)
                    || self.must_report_position(live_claim.key, claim) =>
            {
                self.add_step(
                    StepKind::Demote,
                    instance,
                    live_claim.node,
                    reason.clone(),
                    claim.phase == Phase::Demoting,
                );
                self.add_step(StepKind::Stop, instance, live_claim.node, reason.clone(), false);
            }
            Phase::Starting
            | Phase::Running
            | Phase::Promoting
            | Phase::Demoting
            | Phase::MigratingTo
            | Phase::Migrated
            | Phase::Reloading => self.add_step(StepKind::Stop, instance, live_claim.node, reason.clone(), false),
            // The migrating instance may still arrive on this node. So stop it on the source node first, which ends the
            // migration.
            Phase::MigratingFrom => {
                self.add_step(StepKind::Stop, instance, live_claim.node, reason.clone(), false);
                for (source, disposition) in self.instance_plans.instances[instance]
                    .claims
                    .iter()
                    .filter(|(other, _)| other.node != live_claim.node)
                {
                    self.wait_for_migration_source(
                        instance,
                        StepKind::Stop,
                        live_claim.node,
                        source.node,
                        Some(disposition),
                    );
                }
            }
        }
    }

    /// PAF recovers a primary that was found crashed only when it is notified of a demotion.
    fn is_found_primary_to_recover(&self, instance: InstanceIdx, live_claim: &LiveClaim<'_>) -> bool {
        let (claim, state) = (live_claim.claim, self.ctx.state);
        claim.role == Role::Promoted
            && claim.failure.as_ref().is_some_and(|failure| failure.action == ActionKind::Probe)
            && self.instance_plans.instances[instance].should_be_in_promoted_role()
            && state.is_paf(&live_claim.key.instance.resource)
    }

    fn must_demote_before_stop(&self, claim: &Claim) -> bool {
        // Demote only an instance that still runs. If the service has died, the stop alone ends the claim.
        let still_runs = claim
            .failure
            .as_ref()
            .is_none_or(|failure| failure.action == ActionKind::Monitor && failure.kind != FailureKind::Died);
        // A systemd unit is demoted by restarting it. That is pointless just before a stop.
        let claimed_definition = self.ctx.state.definitions.get(&claim.definition);
        let is_systemd_unit =
            claimed_definition.is_some_and(|definition| matches!(definition.resource.agent, AgentRef::Systemd { .. }));
        claim.may_be_promoted()
            && still_runs
            && (!is_systemd_unit || self.ctx.quirks.has(Quirk::IgnoresDefinitionUsedAtStart))
    }

    /// The reason why a stop is blocked, if the stop cleans up after a migration, has failed, and is waiting for its
    /// retry.
    fn failed_migration_cleanup_reason(&self, live_claim: &LiveClaim<'_>) -> Option<Reason> {
        let state = self.ctx.state;
        let history = state.history.get(live_claim.key).filter(|history| history.last_action == ActionKind::Stop)?;
        let awaits_retry = live_claim.claim.is_migration_cleanup()
            && history.retry_ms > state.now_ms
            && !self.ctx.quirks.has(Quirk::MigrationPlannedAsStopStart);
        if !awaits_retry || !state.has(Feature::MigrationRecovery) {
            return None;
        }
        let failure = live_claim.claim.failure.as_ref()?;
        Some(Reason::FailedBlocked { what: failure.text.clone() })
    }

    /// Whether the instance is arriving on this node by live migration.
    fn is_arriving(&self, instance: InstanceIdx, node: NodeIdx) -> bool {
        let mut claims = self.instance_plans.instances[instance].claims.iter();
        claims.any(|(live_claim, _)| live_claim.node == node && live_claim.claim.phase == Phase::MigratingFrom)
    }

    /// Adds the two steps of a live migration. Adds nothing if the target node has been banned since the assignment,
    /// because the leader will then choose another node.
    fn add_migration_steps(&mut self, instance: InstanceIdx, live_claim: &LiveClaim<'_>, reason: &Reason) {
        let instance_plan = &self.instance_plans.instances[instance];
        let Some(resource) = instance_plan.resource else { return };
        let Some((destination, assigned)) = instance_plan.assigned else { return };
        if !self.is_banned(resource, destination) {
            self.add_step(StepKind::MigrateTo, instance, live_claim.node, reason.clone(), false);
            self.add_step(StepKind::MigrateFrom, instance, destination, assigned.reason.clone(), false);
        }
    }

    /// Adds the next step on the source or the target node of a migration that is under way.
    fn continue_migration(&mut self, instance: InstanceIdx, live_claim: &LiveClaim<'_>) {
        let instance_plan = &self.instance_plans.instances[instance];
        let reason = instance_plan.assigned.map_or(Reason::InPlace, |(_, assigned)| assigned.reason.clone());
        match live_claim.claim.phase {
            Phase::MigratingTo => self.add_step(StepKind::MigrateTo, instance, live_claim.node, reason, true),
            Phase::MigratingFrom => {
                let has_left_source =
                    instance_plan.claims.iter().any(|(other, _)| other.claim.phase == Phase::Migrated);
                self.add_step(StepKind::MigrateFrom, instance, live_claim.node, reason, has_left_source);
                let source =
                    instance_plan.claims.iter().map(|(other, _)| other.node).find(|node| *node != live_claim.node);
                if !has_left_source && let Some(node) = source {
                    self.wait_for_migration_source(instance, StepKind::MigrateFrom, live_claim.node, node, None);
                }
            }
            // The source node has finished its part and waits for the target node.
            Phase::Migrated => {}
            Phase::Starting
            | Phase::Running
            | Phase::Promoting
            | Phase::Demoting
            | Phase::Stopping
            | Phase::Reloading => {}
        }
    }

    /// Makes a step on the target of a migration wait for the source. If the source's heartbeats are missing, the
    /// instance may still arrive until the source is proven off. If the source cannot stop the instance, an operator
    /// must resolve that first.
    fn wait_for_migration_source(
        &mut self,
        instance: InstanceIdx,
        kind: StepKind,
        node: NodeIdx,
        source: NodeIdx,
        disposition: Option<&ClaimDisposition>,
    ) {
        let Some(vertex) = self.find_step(instance, &kind, node) else { return };
        if self.ctx.nodes[source].availability != NodeAvailability::Online
            || matches!(disposition, Some(ClaimDisposition::AwaitNodeProvenOff))
        {
            self.wait_for_fencing(source, vertex);
        } else if let Some(ClaimDisposition::LeaveAlone(reason)) = disposition {
            self.block_step(vertex, InstanceVerdict::Blocked(reason.clone()));
        }
    }

    /// Adds the start on the assigned node, and the promotion there, unless the instance already runs.
    fn add_start_steps(&mut self, instance: InstanceIdx) {
        let instance_plan = &self.instance_plans.instances[instance];
        // A live migration needs no start step. Only a preview of Pacemaker's plan uses a stop and a start for it,
        // which `transition` combines into a migration.
        if instance_plan.migrates_live && !self.ctx.quirks.has(Quirk::MigrationPlannedAsStopStart) {
            return;
        }
        let Some(resource) = instance_plan.resource else { return };
        let Some((node, assigned)) = instance_plan.assigned else { return };
        let resource_info = &self.ctx.resources[resource];
        let claim_on_assigned_node = instance_plan.claims.iter().find(|(live_claim, _)| live_claim.node == node);
        let should_start = match claim_on_assigned_node.map(|(_, disposition)| disposition) {
            None => true,
            Some(ClaimDisposition::Stop(Reason::MultipleActive)) => {
                resource_info.spec.multiple_active != MultipleActive::StopOnly
            }
            Some(ClaimDisposition::Stop(_)) => true,
            Some(
                ClaimDisposition::Stay
                | ClaimDisposition::LeaveAlone(_)
                | ClaimDisposition::AdoptWhereFound
                | ClaimDisposition::AwaitNodeProvenOff,
            ) => false,
        };
        // Do not start the instance while it stays on another node, or was found there.
        let runs_elsewhere = instance_plan.claims.iter().any(|(live_claim, disposition)| {
            *disposition == ClaimDisposition::AdoptWhereFound
                || (live_claim.node != node && *disposition == ClaimDisposition::Stay)
        });
        if !should_start
            || runs_elsewhere
            || !resource_info.is_managed
            || resource_info.stop_reason.is_some()
            || self.is_banned(resource, node)
        {
            return;
        }
        self.add_step(StepKind::Start, instance, node, assigned.reason.clone(), false);
        if assigned.role == Role::Promoted {
            self.add_step(StepKind::Promote, instance, node, assigned.reason.clone(), false);
        }
    }

    /// Whether `node` has become unavailable or banned for the resource. An assignment to it is then outdated, and the
    /// leader will make a new one.
    fn is_banned(&self, resource: ResourceIdx, node: NodeIdx) -> bool {
        let mut is_banned = !self.ctx.nodes[node].is_available();
        visit_score_parts(self.ctx, resource, &mut |scored_node, delta, source| {
            let is_retry_due = may_retry_despite(self.ctx, resource, scored_node, &source);
            is_banned |= scored_node == node
                && delta.is_never()
                && !is_retry_due
                && !self.ctx.is_migration_ban_ignored(resource, scored_node, &source);
        });
        is_banned
    }

    /// Orders the steps of each instance among themselves.
    pub(super) fn add_edges_within_instances(&mut self) {
        for instance in self.steps_by_instance.indexes() {
            for earlier_step in self.steps_by_instance[instance].clone() {
                for later_step in self.steps_by_instance[instance].clone() {
                    let earlier_step = &self.instance_steps[earlier_step];
                    let later_step = &self.instance_steps[later_step];
                    let is_same_node = earlier_step.node == later_step.node;
                    let must_precede = match (&earlier_step.kind, &later_step.kind) {
                        (StepKind::Demote, StepKind::Stop) => is_same_node,
                        (StepKind::Start | StepKind::Demote, StepKind::Promote) => is_same_node,
                        // An instance must stop on all nodes before it starts again.
                        (StepKind::Stop, StepKind::Start) => true,
                        (StepKind::MigrateTo, StepKind::MigrateFrom) => true,
                        (StepKind::Stop, StepKind::Stop) => {
                            !is_same_node && self.is_arriving(later_step.instance, later_step.node)
                        }
                        (_, _) => false,
                    };
                    if must_precede {
                        self.add_required_edge(earlier_step.vertex, later_step.vertex);
                    }
                }
            }
        }
    }
}
