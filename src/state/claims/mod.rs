//! Claims: when a node may run an instance, and how the node itself ends a claim.
//!
//! A node starts, promotes, demotes or stops an instance only under a committed claim. Every function here checks first
//! and changes the state afterwards, so that a refused command changes nothing.
//!
//! A claim is granted only if all of this is true:
//! - the node's incarnation is online, and the instance is assigned to this node by the entry that the command names;
//! - the resource stays within its limits;
//! - every node that may run the resource has reported, in its current boot, whether it runs there;
//! - the conditions of the assignment hold, for example that another instance runs.

mod assignment;
mod cleanup;
pub(crate) mod history;
pub(crate) mod limits;
pub mod migration;
pub(crate) mod multiple_active;
mod notice_lists;
pub(crate) mod notices;
mod probes;
pub(crate) mod reload;
pub(crate) mod reports;
mod stateless_stops;
pub(crate) mod types;

use super::apply::ApplyContext;
use super::{
    AssignedPlacement, Claim, ClaimKey, EventKind, Phase, Precondition, Probe, ProbeKey, Refusal,
    RequiredInstanceState, State,
};
use crate::Feature;
use crate::ReplicaBehindReason;
use hafen_model::compat::CLAIM_RELEASED_PROBE_TEXT;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, Digest, Epoch, Incarnation, InstanceDefinition, LogIndex, MonitorResult, Role};

/// Output of agents is cut to this many characters in the log. All versions must cut it in the same way, so a node
/// shortens its text before it reports it.
pub const MAX_AGENT_OUTPUT_CHARS: usize = 240;

/// What a claim that has passed all checks is granted with.
struct ClaimGrant {
    /// The digest of the resource's current definition.
    digest: Digest,
    role: Role,
}

impl State {
    pub(super) fn apply_claim(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        key: &ClaimKey,
        incarnation: &Incarnation,
        assignment_index: LogIndex,
    ) -> Result<(), Refusal> {
        let resource = &key.instance.resource;
        let ClaimGrant { digest, role } = self.check_claim(key, incarnation, assignment_index)?;
        let epoch = self.grant_claim(ctx, key, incarnation.clone(), digest, role);
        // Check the limits a second time, now with the new claim. If `check_claim_limits` above missed a violation, the
        // claim is removed again.
        if let Some(usage) = self.exceeded_limit(resource)
            && !planted(Planted::GrantedPastLimit)
        {
            let limit = usage.to_string();
            self.claims.remove(key);
            let text = format!("start of {} on {} was refused: too many instances ({limit})", key.instance, key.node);
            self.raise_alarm(ctx, text);
            return Err(Refusal::LimitReached { resource: resource.clone(), limit });
        }
        ctx.emit_claim_event(EventKind::Claimed, key, format!("{} may now start {}", key.node, key.instance));
        ctx.attach_details_to_last_event(format!("claim granted, epoch {epoch}"));
        self.record_started_guest(ctx, key);
        Ok(())
    }

    /// Adds a claim in the phase `Starting`, without any check.
    pub(crate) fn grant_claim(
        &mut self,
        ctx: &ApplyContext<'_>,
        key: &ClaimKey,
        incarnation: Incarnation,
        definition: Digest,
        role: Role,
    ) -> Epoch {
        let mut dependencies = Vec::new();
        if let Some(assignment) = self.assignment.get(&key.instance) {
            let conditions = assignment.to.after.iter().chain(&assignment.to.after_promote);
            dependencies.extend(conditions.map(|condition| condition.instance.clone()));
        }
        let epoch = self.next_epoch();
        let claim = Claim {
            incarnation,
            epoch,
            definition,
            phase: Phase::Starting,
            role,
            granted_at: ctx.index,
            changed_at: ctx.index,
            since_ms: ctx.at_ms,
            after: dependencies,
            found_by_probe: false,
            failure: None,
        };
        self.claims.insert(key.clone(), claim);
        self.forget_earlier_probe(&key.instance.resource, &key.node);
        epoch
    }

    /// Why the log would refuse the claim if the assigned node requested it now. None: it would be granted.
    pub fn claim_refusal(&self, key: &ClaimKey) -> Option<Refusal> {
        let Some(node) = self.nodes.get(&key.node) else {
            return Some(Refusal::UnknownNode { node: key.node.clone() });
        };
        let Some(assignment) = self.assignment.get(&key.instance) else {
            return Some(Refusal::NotAssigned { key: key.clone() });
        };
        self.check_claim(key, &node.incarnation, assignment.index).err()
    }

    fn check_claim(
        &self,
        key: &ClaimKey,
        incarnation: &Incarnation,
        assignment_index: LogIndex,
    ) -> Result<ClaimGrant, Refusal> {
        let resource = &key.instance.resource;
        self.check_online(&key.node, incarnation)?;
        if self.claims.contains_key(key) {
            return Err(Refusal::AlreadyClaimed { key: key.clone() });
        }
        let placement = self.check_assigned(key, assignment_index)?;
        let Some((digest, definition)) = self.current_definition(resource) else {
            return Err(Refusal::UnknownResource { resource: resource.clone() });
        };
        self.check_runnable(key, definition)?;
        self.check_no_claim_under_old_name(key, definition)?;
        if let Some(node) = self.first_unprobed_node_for(key)
            && !planted(Planted::ProbedOnlyOnStartingNode)
        {
            return Err(Refusal::NotProbed { resource: resource.clone(), node: node.clone() });
        }
        self.check_claim_limits(key)?;
        self.check_guest_disks_usable(key)?;
        self.check_volume_service_is_stopped(key)?;
        self.check_previous_volumes_are_stopped(key)?;
        self.check_volumes_were_monitored(key)?;
        if self.spec().is_some_and(|spec| self.has_replica_diverged(spec, resource, &key.node)) {
            return Err(Refusal::not_allowed(format!(
                "{} on {} may have writes that the primary lacks",
                key.instance, key.node
            )));
        }
        self.check_preconditions(&placement.after)?;
        self.check_pre_notification_done(ActionKind::Start, key)?;
        Ok(ClaimGrant { digest, role: initial_role(definition) })
    }

    /// Refuses a claim unless the instance is currently assigned to the claiming node, by the log entry at `index`.
    fn check_assigned(&self, key: &ClaimKey, index: LogIndex) -> Result<&AssignedPlacement, Refusal> {
        let Some(assignment) = self.assignment.get(&key.instance) else {
            return Err(Refusal::NotAssigned { key: key.clone() });
        };
        let is_current = assignment.to.node == key.node && assignment.index == index;
        if !is_current && !planted(Planted::StaleAssignment) {
            return Err(Refusal::NotAssigned { key: key.clone() });
        }
        Ok(&assignment.to)
    }

    /// Refuses resources that this version cannot run, and nodes where nothing may be started.
    pub(super) fn check_runnable(&self, key: &ClaimKey, definition: &InstanceDefinition) -> Result<(), Refusal> {
        let unsupported_bundle =
            self.spec().and_then(|spec| spec.unsupported_reason(&key.instance.resource, &definition.resource));
        if let Some(unsupported_feature) = unsupported_bundle.or_else(|| definition.resource.unsupported_feature()) {
            return Err(Refusal::NotAllowed {
                reason: format!("this version of hafen can plan {unsupported_feature}, but cannot run it"),
            });
        }
        if self.is_remote(&key.node) {
            let reason = format!("{} is a remote node; this version of hafen cannot run services on it", key.node);
            return Err(Refusal::NotAllowed { reason });
        }
        if self.is_watchdog_disarmed(&key.node) {
            let reason = format!("no service may start on {} while its watchdog is disarmed", key.node);
            return Err(Refusal::NotAllowed { reason });
        }
        Ok(())
    }

    /// Refuses a claim on a renamed resource until all claims under its old name are gone. Otherwise the old and the
    /// new instance could run at the same time and use the same files or IP address.
    fn check_no_claim_under_old_name(
        &self,
        key: &ClaimKey,
        new_definition: &InstanceDefinition,
    ) -> Result<(), Refusal> {
        for (other_key, claim) in &self.claims {
            if self.is_claim_under_old_name(other_key, claim, new_definition) {
                let reason = format!(
                    "{} is the same service as {}, which has not stopped on {} yet",
                    key.instance, other_key.instance, other_key.node
                );
                return Err(Refusal::NotAllowed { reason });
            }
        }
        Ok(())
    }

    /// Whether `claim` is for the service that `definition` describes, but under a name that it no longer has.
    fn is_claim_under_old_name(&self, key: &ClaimKey, claim: &Claim, definition: &InstanceDefinition) -> bool {
        let target_digest = self.current_definitions.get(&key.instance.resource);
        if target_digest == Some(&claim.definition) {
            return false;
        }
        let Some(claimed_definition) = self.definitions.get(&claim.definition) else { return false };
        let has_lost_name = target_digest.is_none()
            || self.spec().is_some_and(|spec| self.is_name_reused(spec, &key.instance.resource, claim));
        has_lost_name && self.is_same_service(claimed_definition, definition)
    }

    pub(super) fn check_preconditions(&self, conditions: &[Precondition]) -> Result<(), Refusal> {
        for condition in conditions {
            if !self.is_satisfied(condition) && !planted(Planted::OrderIgnored) {
                let node_suffix = condition.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
                return Err(Refusal::PreconditionNotMet {
                    precondition: format!("{} is {}{node_suffix}", condition.instance, condition.phase.display_name()),
                });
            }
        }
        Ok(())
    }

    /// Whether a precondition holds in this state.
    pub fn is_satisfied(&self, condition: &Precondition) -> bool {
        let mut claims = self.claims_of(&condition.instance.resource).filter(|(key, _)| {
            key.instance == condition.instance && condition.node.as_ref().is_none_or(|node| node == &key.node)
        });
        match condition.phase {
            RequiredInstanceState::Running => claims.any(|(_, claim)| claim.is_running()),
            RequiredInstanceState::Promoted => {
                claims.any(|(_, claim)| claim.role == Role::Promoted && claim.is_running_and_idle())
            }
            RequiredInstanceState::Gone => claims.next().is_none(),
            RequiredInstanceState::NotPromoted => claims.all(|(_, claim)| !claim.may_be_promoted()),
        }
    }

    /// Refuses a stop or demotion that the node decided on an outdated state. `seen_index` is the last log entry that
    /// the node had applied. The decision is outdated if, since then, the claim has changed, there is a new target, or
    /// a dependent service was granted a claim or promoted.
    pub(super) fn check_stop_not_outdated(
        &self,
        key: &ClaimKey,
        next_phase: Phase,
        seen_index: LogIndex,
    ) -> Result<(), Refusal> {
        if !matches!(next_phase, Phase::Stopping | Phase::Demoting) {
            return Ok(());
        }
        let has_changed = self.has(Feature::StopsCheckClaimChanges)
            && self.claims.get(key).is_some_and(|claim| claim.changed_at > seen_index);
        let has_new_target = self.has(Feature::CommitsInvalidatePlans) && self.has_new_target_since(seen_index);
        if has_changed || has_new_target || self.has_new_dependent(key, seen_index) {
            return Err(Refusal::StaleObservation);
        }
        Ok(())
    }

    /// Whether an instance that depends on `key.instance` got its claim, or began its promotion, after the log entry
    /// `seen_index`.
    fn has_new_dependent(&self, key: &ClaimKey, seen_index: LogIndex) -> bool {
        for (other_key, claim) in &self.claims {
            if other_key == key {
                continue;
            }
            if claim.granted_at > seen_index && claim.after.contains(&key.instance) {
                return true;
            }
            if claim.phase == Phase::Promoting
                && claim.changed_at > seen_index
                && let Some(assignment) = self.assignment.get(&other_key.instance)
                && assignment.to.after_promote.iter().any(|condition| condition.instance == key.instance)
            {
                return true;
            }
        }
        false
    }

    pub(super) fn apply_claim_phase_change(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        key: &ClaimKey,
        epoch: Epoch,
        incarnation: &Incarnation,
        next_phase: Phase,
    ) -> Result<(), Refusal> {
        if next_phase == Phase::Reloading {
            self.check_claim_holder(key, epoch, incarnation)?;
            self.begin_reload(key)?;
        }
        let claim = self.check_claim_holder(key, epoch, incarnation)?;
        match next_phase {
            Phase::Stopping | Phase::Reloading => {}
            Phase::Demoting if claim.may_be_promoted() && claim.phase != Phase::Stopping => {}
            Phase::Promoting => self.check_promotable(key, claim)?,
            Phase::Demoting
            | Phase::Starting
            | Phase::Running
            | Phase::MigratingTo
            | Phase::MigratingFrom
            | Phase::Migrated => {
                return Err(Refusal::WrongPhase { key: key.clone() });
            }
        }
        let previous_claim = claim.clone();
        if previous_claim.phase.is_migrating() {
            self.check_migration_transfer_ended(key, previous_claim.phase)?;
            self.invalidate_migration_probes(key, previous_claim.phase);
        }
        if next_phase != Phase::Promoting {
            self.record_promotion_with_unknown_outcome(key);
        }
        let records_durations = self.has(Feature::Durations);
        let claim = self.claims.get_mut(key).expect("the claim was checked above");
        // A promotion that failed, or whose result is unknown, may have worked. So the instance counts as promoted
        // until a demotion or a stop has succeeded.
        if claim.phase == Phase::Promoting && next_phase != Phase::Promoting {
            claim.role = Role::Promoted;
        }
        claim.phase = next_phase;
        claim.changed_at = ctx.index;
        // The service counts as down from now on. The duration of the stop is measured from this time.
        if next_phase == Phase::Stopping && previous_claim.phase != Phase::Stopping && records_durations {
            claim.since_ms = ctx.at_ms;
        }
        if next_phase == Phase::Promoting
            && let Some(usage) = self.exceeded_limit(&key.instance.resource)
            && !planted(Planted::PromotedPastLimit)
        {
            let limit = usage.to_string();
            self.claims.insert(key.clone(), previous_claim);
            return Err(Refusal::LimitReached { resource: key.instance.resource.clone(), limit });
        }
        Ok(())
    }

    /// Refuses a promotion unless the instance runs well, is assigned that role and has the newest data.
    fn check_promotable(&self, key: &ClaimKey, claim: &Claim) -> Result<(), Refusal> {
        if !claim.is_running_and_idle() || claim.role != Role::Unpromoted {
            return Err(Refusal::WrongPhase { key: key.clone() });
        }
        self.check_online(&key.node, &claim.incarnation)?;
        let Some(assignment) = self.assignment.get(&key.instance) else {
            return Err(Refusal::NotAssigned { key: key.clone() });
        };
        if assignment.to.node != key.node || assignment.to.role != Role::Promoted {
            return Err(Refusal::NotAssigned { key: key.clone() });
        }
        if !planted(Planted::PromotedPastLimit) {
            self.check_preconditions(&assignment.to.after_promote)?;
        }
        if let Some(spec) = self.spec()
            && let Some(reason) = self.replica_behind_reason(spec, &key.instance.resource, &key.node)
        {
            return Err(Refusal::not_allowed(format!("{} cannot be promoted on {}: {reason}", key.instance, key.node)));
        }
        if self.must_wait_to_be_first_primary(&key.instance.resource, &key.node) {
            let reason = ReplicaBehindReason::NewestDataUnknown;
            return Err(Refusal::not_allowed(format!("{} cannot be promoted on {}: {reason}", key.instance, key.node)));
        }
        self.check_pre_notification_done(ActionKind::Promote, key)
    }

    /// Ends a claim whose instance has stopped.
    pub(super) fn apply_release(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        key: &ClaimKey,
        epoch: Epoch,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        let claim = self.check_claim_holder(key, epoch, incarnation)?.clone();
        if claim.phase != Phase::Stopping {
            return Err(Refusal::WrongPhase { key: key.clone() });
        }
        self.record_stop_duration(&key.instance.resource, &claim, ctx.at_ms);
        self.release_claim(ctx, key);
        // Long after a commit, people may have started the changed service beside the old one.
        if self.is_target_recent(ctx.at_ms) {
            self.keep_probe_of_ended_claim(key, claim.definition);
        }
        self.prune_unreferenced_records();
        if self.has_migrated_away(key, &claim) {
            let text = format!("{} cleaned up after the live migration of {}", key.node, key.instance);
            ctx.emit_claim_event(EventKind::Stopped, key, text);
            ctx.mark_last_event_as_bookkeeping();
        } else {
            ctx.emit_claim_event(EventKind::Stopped, key, format!("{} stopped on {}", key.instance, key.node));
        }
        Ok(())
    }

    /// Removes a claim, and stores a probe result that says that its instance is stopped.
    pub(crate) fn release_claim(&mut self, ctx: &ApplyContext<'_>, key: &ClaimKey) {
        let resource = &key.instance.resource;
        let Some(claim) = self.claims.remove(key) else { return };
        self.fenced_for_stop.remove(resource);
        let Some(definition) = self.definitions.get(&claim.definition) else { return };
        let probe = Probe {
            incarnation: claim.incarnation,
            identity: definition.resource.identity_digest(),
            reading: MonitorResult::Stopped,
            recorded_at: ctx.index,
            text: CLAIM_RELEASED_PROBE_TEXT.into(),
        };
        self.probes.insert(ProbeKey { resource: resource.clone(), node: key.node.clone() }, probe);
    }

    pub(super) fn next_epoch(&mut self) -> Epoch {
        if !(planted(Planted::EpochRepeats) && self.last_epoch.0 % 7 == 6) {
            self.last_epoch.0 += 1;
        }
        self.last_epoch
    }

    /// Refuses a command unless it names the claim's current epoch (its unique number) and comes from the daemon that
    /// holds the claim.
    pub(super) fn check_claim_holder(
        &self,
        key: &ClaimKey,
        epoch: Epoch,
        incarnation: &Incarnation,
    ) -> Result<&Claim, Refusal> {
        let claim = self.claims.get(key).ok_or_else(|| Refusal::NoClaim { key: key.clone() })?;
        if claim.epoch != epoch && !planted(Planted::ClaimCommandIgnoresEpoch) {
            return Err(Refusal::WrongEpoch { key: key.clone() });
        }
        if claim.incarnation != *incarnation {
            return Err(Refusal::StaleIncarnation { node: key.node.clone() });
        }
        Ok(claim)
    }
}

pub(crate) fn initial_role(definition: &InstanceDefinition) -> Role {
    if is_promotable(definition) { Role::Unpromoted } else { Role::Started }
}

fn is_promotable(definition: &InstanceDefinition) -> bool {
    definition.clone.as_ref().is_some_and(|clone| clone.promoted_max.is_some())
}
