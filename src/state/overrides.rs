//! Temporary facts that are not in git: overrides, cleaned-up failures, the agreed time.

use super::apply::ApplyContext;
use super::{
    EventKind, FEATURE_LEVEL, FenceOutcome, Membership, Override, OverrideKind, OverrideScope, PAUSE_BETWEEN_CYCLES_MS,
    Refusal, State,
};
use hafen_model::compat;
use hafen_model::planted::{Planted, planted};
use hafen_model::{Incarnation, InstanceId, NodeId, OverrideId, ResourceId};

/// Operators set far fewer overrides than this by hand.
const MAX_OVERRIDES: usize = 1_000;
/// The leader ticks every few seconds while anything can expire. A longer gap means that the leader's machine stood
/// still, so nothing may expire because of that gap.
const MAX_TICK_MS: u64 = 60_000;

impl State {
    pub(super) fn apply_set_override(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        scope: &OverrideScope,
        kind: &OverrideKind,
        actor: &str,
        reason: &str,
        expires_ms: Option<u64>,
    ) -> Result<(), Refusal> {
        match scope {
            OverrideScope::Node(node) if !self.nodes.contains_key(node) => {
                return Err(Refusal::UnknownNode { node: node.clone() });
            }
            OverrideScope::Resource(resource) if !self.has_resource(resource) => {
                return Err(Refusal::UnknownResource { resource: resource.clone() });
            }
            OverrideScope::Node(_) | OverrideScope::Resource(_) | OverrideScope::Cluster => {}
        }
        if let OverrideKind::Move { to: node } | OverrideKind::Ban { node } = kind
            && !self.nodes.contains_key(node)
        {
            return Err(Refusal::UnknownNode { node: node.clone() });
        }
        if self.overrides.len() >= MAX_OVERRIDES {
            return Err(Refusal::TooLarge { subject: "the number of overrides".into() });
        }
        if *kind == OverrideKind::Maintenance {
            self.check_no_guest_migrating(scope)?;
        }
        if let (OverrideKind::Disarm, OverrideScope::Node(node)) = (kind, scope) {
            if let Some((key, _)) = self.claims_on(node).next() {
                let message = format!("{node} still holds the claim on {key}: `hafen drain {node}` first");
                return Err(Refusal::NotAllowed { reason: message });
            }
            // The node disarms its watchdog, so time proves nothing until the node reports an armed watchdog again.
            if let Some(node) = self.nodes.get_mut(node) {
                node.watchdog = None;
            }
        }
        let is_same_override = |override_: &Override| {
            override_.scope == *scope && std::mem::discriminant(&override_.kind) == std::mem::discriminant(kind)
        };
        self.overrides.retain(|_, override_| !is_same_override(override_));
        self.last_override.0 += 1;
        let new_override = Override {
            scope: scope.clone(),
            kind: kind.clone(),
            by: actor.to_owned(),
            reason: reason.to_owned(),
            since_ms: ctx.at_ms,
            expires_ms,
        };
        let reason_suffix = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        let text = compat::override_event(actor, &format!("{} for {scope}{reason_suffix}", kind.display_name()));
        ctx.emit_event(EventKind::Override, scope.node(), scope.instance().as_ref(), text);
        self.overrides.insert(self.last_override, new_override);
        if matches!(kind, OverrideKind::Maintenance) {
            self.clear_watchdog_reports();
        }
        Ok(())
    }

    pub(super) fn apply_clear_override(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        id: OverrideId,
        actor: &str,
    ) -> Result<(), Refusal> {
        let Some(cleared) = self.overrides.remove(&id) else { return Err(Refusal::NothingToDo) };
        let text =
            compat::override_event(actor, &format!("{} for {} ended", cleared.kind.display_name(), cleared.scope));
        ctx.emit_event(EventKind::Override, cleared.scope.node(), cleared.scope.instance().as_ref(), text);
        self.probe_after_maintenance(&cleared);
        self.extend_trial_after(&cleared);
        Ok(())
    }

    /// Whether the target has a resource, group or clone with this name.
    pub fn has_resource(&self, name: &ResourceId) -> bool {
        self.spec().is_some_and(|spec| {
            spec.resources.contains_key(name) || spec.groups.contains_key(name) || spec.clones.contains_key(name)
        })
    }

    pub(super) fn apply_clear_failures(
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
        self.invalidate_file_reports(super::InvalidatedBy::Cleanup, |file_set, report_node| {
            is_selected(&file_set.name().into(), report_node)
        });
        // Probe again: the operator may have repaired the service.
        self.probes.retain(|key, _| !is_selected(&key.resource, &key.node));
        let subject = resource.map_or("everything".to_owned(), ToString::to_string);
        let count = records_before - self.history.len() + unblocked_count;
        ctx.emit_event(EventKind::Cleanup, node, None, format!("{actor}: cleaned up {subject} ({count} records)"));
        Ok(())
    }

    pub(super) fn apply_raise_level(&mut self, level: u32) -> Result<(), Refusal> {
        if level <= self.feature_level {
            return Err(Refusal::NothingToDo);
        }
        if level > FEATURE_LEVEL {
            return Err(Refusal::NotAllowed { reason: format!("feature level {level} is not known here") });
        }
        if let Some((name, _)) = self.nodes.iter().find(|(_, node)| node.feature_level < level) {
            return Err(Refusal::NotAllowed { reason: format!("{name} does not support feature level {level} yet") });
        }
        self.feature_level = level;
        if let Some(spec) = self.spec().filter(|_| level >= super::STRICT_LEVEL).cloned() {
            self.reconcile_primaries(&spec);
        }
        Ok(())
    }

    pub(super) fn apply_tick(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        elapsed_ms: u64,
        wall_ms: u64,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        if let Some(leader) = &mut self.leader
            && leader.may_set_clock
        {
            leader.may_set_clock = false;
            self.now_ms = self.now_ms.max(wall_ms);
        } else if planted(Planted::WallClockBelieved) {
            self.now_ms = wall_ms;
        } else if elapsed_ms > MAX_TICK_MS {
            self.now_ms = self.now_ms.saturating_add(MAX_TICK_MS);
            let text = format!("the leader's time stood still for {} s: nothing expired", elapsed_ms / 1_000);
            self.raise_alarm(ctx, text);
            return Ok(());
        } else {
            self.now_ms = self.now_ms.saturating_add(elapsed_ms);
            // Not with the first tick of a leader: after `hafen recover` it spans a time that this log has not seen.
            self.record_current_replicas();
        }
        self.set_deadline();
        self.expire_timed_records(ctx);
        Ok(())
    }

    fn expire_timed_records(&mut self, ctx: &mut ApplyContext<'_>) {
        let now_ms = self.now_ms;
        let is_expired = |override_: &Override| override_.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms);
        let expired_overrides: Vec<Override> =
            self.overrides.values().filter(|override_| is_expired(override_)).cloned().collect();
        self.overrides.retain(|_, override_| !is_expired(override_));
        for override_ in &expired_overrides {
            let text = format!("{} for {} expired", override_.kind.display_name(), override_.scope);
            ctx.emit_event(EventKind::Override, override_.scope.node(), override_.scope.instance().as_ref(), text);
            self.probe_after_maintenance(override_);
            self.extend_trial_after(override_);
        }
        self.end_overdue_attempts(ctx);
        let (current, definitions) = (&self.current_definitions, &self.definitions);
        self.history.retain(|key, record| {
            let definition = current.get(&key.instance.resource).and_then(|digest| definitions.get(digest));
            let timeout_ms = definition.map_or(0, |definition| definition.resource.failure.timeout.as_millis() as u64);
            let has_expired = timeout_ms > 0 && record.last_failure_ms.saturating_add(timeout_ms) <= now_ms;
            record.fail_count == 0 || !has_expired
        });
    }

    /// When something expires next, so that the leader ticks only when that is necessary.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let overrides = self.overrides.values().filter_map(|override_| override_.expires_ms);
        let attempts =
            self.attempts.values().filter(|attempt| attempt.outcome.is_none()).map(|attempt| attempt.deadline_ms);
        let failures = self.history.iter().filter(|(_, record)| record.fail_count > 0).filter_map(|(key, record)| {
            let (_, definition) = self.current_definition(&key.instance.resource)?;
            let timeout_ms = definition.resource.failure.timeout.as_millis() as u64;
            let expiry = (timeout_ms > 0).then(|| record.last_failure_ms.saturating_add(timeout_ms));
            let retry = (record.start_failed && record.retry_ms > self.now_ms).then_some(record.retry_ms);
            expiry.into_iter().chain(retry).min()
        });
        // When the last attempt against a lost node has failed, the next one may have to wait for the pause between two
        // rounds.
        let next_fence_rounds =
            self.nodes.iter().filter(|(_, node)| node.membership == Membership::Suspect).filter_map(|(id, _)| {
                let last_attempt = self.attempts.values().rfind(|attempt| &attempt.node == id)?;
                let has_failed =
                    matches!(last_attempt.outcome, Some(FenceOutcome::Failed(_) | FenceOutcome::Unknown(_)));
                let next_ms = last_attempt.ended_ms.saturating_add(PAUSE_BETWEEN_CYCLES_MS);
                (has_failed && next_ms > self.now_ms).then_some(next_ms)
            });
        let trial = self.rollout.next_tick_ms(self.now_ms);
        overrides.chain(attempts).chain(failures).chain(next_fence_rounds).chain(trial).min()
    }
}

impl OverrideScope {
    pub(super) fn node(&self) -> Option<&NodeId> {
        match self {
            Self::Node(node) => Some(node),
            Self::Cluster | Self::Resource(_) => None,
        }
    }

    /// The instance under which the events of a resource are found.
    fn instance(&self) -> Option<InstanceId> {
        match self {
            Self::Resource(resource) => Some(InstanceId::plain(resource.clone())),
            Self::Cluster | Self::Node(_) => None,
        }
    }
}

impl OverrideKind {
    /// The name of this override in events and messages.
    pub fn display_name(&self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Move { .. } => "move",
            Self::Ban { .. } => "ban",
            Self::Maintenance => "maintenance",
            Self::Disarm => "disarm",
            Self::Stop => "stop",
            Self::Shutdown => "shutdown",
            Self::Fence => "fence",
            Self::TestFence { .. } => "fence test",
            Self::Suspend => "suspend",
        }
    }

    /// Whether this override asks for a fencing attempt against its node.
    pub fn is_fence(&self) -> bool {
        match self {
            Self::Fence | Self::TestFence { .. } => true,
            Self::Drain
            | Self::Move { .. }
            | Self::Ban { .. }
            | Self::Maintenance
            | Self::Disarm
            | Self::Stop
            | Self::Shutdown
            | Self::Suspend => false,
        }
    }
}
