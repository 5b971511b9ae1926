//! Overrides: temporary instructions of operators that are not in git, such as a drain or a maintenance.

use super::apply::ApplyContext;
use super::{EventKind, Feature, Refusal, State};
use hafen_model::compat;
use hafen_model::{InstanceId, NodeId, OverrideId, ResourceId};
use serde::{Deserialize, Serialize};
use std::mem::discriminant;

/// The name under which the leader ends the override of a move that is complete.
pub const COMPLETED_MOVE_ACTOR: &str = "done";

/// The author of the overrides that last while a daemon is stopped beside running services.
pub const STOPPED_DAEMON_ACTOR: &str = "hafen.service";

/// The author of the maintenance that lasts while a Pacemaker manages a resource.
pub const PACEMAKER_ACTOR: &str = "pacemaker.service";

/// The maximum number of overrides. Operators set far fewer by hand.
const MAX_OVERRIDES: usize = 1_000;

/// A temporary instruction that is not in git, such as a drain, a move or a maintenance. It is stored in the replicated
/// log, so it survives a change of the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Override {
    pub scope: OverrideScope,
    pub kind: OverrideKind,
    pub by: String,
    pub reason: String,
    pub since_ms: u64,
    /// When the override expires. With None it lasts until it is cleared. `Move` and `Ban` also end once the resource
    /// runs where they want it.
    pub expires_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OverrideScope {
    Cluster,
    Node(NodeId),
    /// A resource, group or clone.
    Resource(ResourceId),
}

impl std::fmt::Display for OverrideScope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::Resource(resource) => write!(f, "resource {resource}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OverrideKind {
    /// Nothing runs on the node.
    Drain,
    /// The resource moves to this node.
    Move { to: NodeId },
    /// The resource must not run on this node.
    Ban { node: NodeId },
    /// The cluster starts and stops nothing, and does not clean up after failures.
    Maintenance,
    /// The node disarms its watchdog. It must not hold any claims.
    Disarm,
    /// The resource is stopped.
    Stop,
    /// The node is shutting down. Works like `Drain` until the node's next `Join`.
    Shutdown,
    /// An operator wants this node powered off, even if it is online. It is switched on again if its fencing action is
    /// a reboot.
    Fence,
    /// An operator tests one fencing level: like `Fence`, but with this level only, and with a single attempt.
    TestFence { level: u32 },
    /// The cluster accepts no new target. It still runs and recovers what the current target says.
    Suspend,
}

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
        if *kind == OverrideKind::Disarm
            && let OverrideScope::Node(node) = scope
        {
            if let Some((key, _)) = self.claims_on(node).next() {
                let message =
                    format!("{} may still be running on {node}; run `hafen drain {node}` first", key.instance);
                return Err(Refusal::NotAllowed { reason: message });
            }
            // The node disarms its watchdog, so an expired lease is no evidence until the node reports an armed
            // watchdog again.
            if let Some(node) = self.nodes.get_mut(node) {
                node.watchdog = None;
            }
        }
        if *kind == OverrideKind::Maintenance {
            self.keep_probes_through_maintenance(scope);
        }
        // The new override replaces one of the same kind for the same scope.
        self.overrides.retain(|_, old_override| {
            old_override.scope != *scope || discriminant(&old_override.kind) != discriminant(kind)
        });
        self.last_override.0 += 1;
        let new_override = Override {
            scope: scope.clone(),
            kind: kind.clone(),
            by: actor.to_owned(),
            reason: reason.to_owned(),
            since_ms: ctx.at_ms,
            expires_ms,
        };
        let description = format!("{} requested", kind.describe(scope));
        ctx.emit_override_event(scope, compat::override_event_text(&description, actor, reason));
        self.begin_switchovers_for(ctx, &new_override);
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
        let Some(cleared_override) = self.overrides.remove(&id) else { return Err(Refusal::NothingToDo) };
        let description = cleared_override.kind.describe(&cleared_override.scope);
        let text = if actor == COMPLETED_MOVE_ACTOR {
            format!("{description} is complete")
        } else {
            compat::override_event_text(&format!("{description} ended"), actor, "")
        };
        self.finish_override(ctx, &cleared_override, text);
        Ok(())
    }

    /// Emits the event for a removed override. Also triggers the probes after a maintenance, and extends a trial that
    /// the override has delayed.
    pub(crate) fn finish_override(&mut self, ctx: &mut ApplyContext<'_>, removed_override: &Override, text: String) {
        ctx.emit_override_event(&removed_override.scope, text);
        self.keep_stopped_daemons_in_maintenance(ctx);
        self.probe_after_maintenance(removed_override);
        self.extend_trial_after_override(removed_override);
    }

    /// Called when a daemon returns. If the stopped daemons have taken the quorum with them, the others could not announce
    /// a stop. So they count as stopped too, and each that runs takes that back.
    pub(crate) fn assume_other_daemons_stopped(&mut self, returned_node: &NodeId) {
        let Some(announced_stop) = self.daemon_stop_of(returned_node).cloned() else { return };
        let voters = self.voters();
        let running_voter_count = voters.iter().filter(|voter| self.daemon_stop_of(voter).is_none()).count();
        if running_voter_count > voters.len() / 2 || self.pair().is_some() || !self.has(Feature::UnannouncedDaemonStops)
        {
            return;
        }
        for name in Vec::from_iter(self.nodes.keys().cloned()) {
            let is_shutting_down = self.is_shutting_down(&name);
            if self.is_node_in_maintenance(&name) && !is_shutting_down && self.claims_on(&name).next().is_some() {
                self.last_override.0 += 1;
                let assumed_stop = Override { scope: OverrideScope::Node(name), ..announced_stop.clone() };
                self.overrides.insert(self.last_override, assumed_stop);
            }
        }
    }

    fn daemon_stop_of(&self, node: &NodeId) -> Option<&Override> {
        self.node_overrides(node).find(|it| it.kind == OverrideKind::Shutdown && it.by == STOPPED_DAEMON_ACTOR)
    }

    /// A node whose daemon was stopped during a maintenance would be fenced at its end, although its services run.
    fn keep_stopped_daemons_in_maintenance(&mut self, ctx: &mut ApplyContext<'_>) {
        if !self.has(Feature::MaintenanceRefusesFencing) {
            return;
        }
        let mut maintenances = Vec::new();
        for (id, override_) in &self.overrides {
            if override_.kind == OverrideKind::Shutdown
                && override_.by == STOPPED_DAEMON_ACTOR
                && let Some(node) = override_.scope.node()
                && !self.is_node_in_maintenance(node)
                && self.claims_on(node).next().is_some()
            {
                ctx.emit_override_event(
                    &override_.scope,
                    format!("{node} stays in maintenance until its daemon is back"),
                );
                maintenances.push((*id, Override { kind: OverrideKind::Maintenance, ..override_.clone() }));
            }
        }
        self.overrides.extend(maintenances);
    }

    /// Whether the target has a resource, group or clone with this name.
    pub fn has_resource(&self, name: &ResourceId) -> bool {
        self.spec().is_some_and(|spec| {
            spec.resources.contains_key(name) || spec.groups.contains_key(name) || spec.clones.contains_key(name)
        })
    }

    /// The overrides whose scope is this node.
    pub(crate) fn node_overrides(&self, node: &NodeId) -> impl Iterator<Item = &Override> {
        self.overrides.values().filter(move |override_| override_.scope.node() == Some(node))
    }

    /// Removes the overrides of the selected kinds whose scope is this node.
    pub(crate) fn remove_node_overrides(&mut self, node: &NodeId, is_selected: impl Fn(&OverrideKind) -> bool) {
        self.overrides.retain(|_, override_| !(override_.scope.node() == Some(node) && is_selected(&override_.kind)));
    }
}

impl ApplyContext<'_> {
    fn emit_override_event(&mut self, scope: &OverrideScope, text: String) {
        self.emit_event(EventKind::Override, scope.node(), scope.instance().as_ref(), text);
    }
}

/// The reason or the output that explains something, as the end of a sentence. Empty if there is none.
pub(crate) fn reason_suffix(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}

impl OverrideScope {
    pub(super) fn node(&self) -> Option<&NodeId> {
        match self {
            Self::Node(node) => Some(node),
            Self::Cluster | Self::Resource(_) => None,
        }
    }

    /// The instance id for events about this override, if its scope is a resource.
    fn instance(&self) -> Option<InstanceId> {
        match self {
            Self::Resource(resource) => Some(InstanceId::plain(resource.clone())),
            Self::Cluster | Self::Node(_) => None,
        }
    }
}

impl OverrideKind {
    /// This override as the subject of an event, such as "move of db to n2".
    pub fn describe(&self, scope: &OverrideScope) -> String {
        let subject = match scope {
            OverrideScope::Cluster => "the cluster",
            OverrideScope::Node(node) => node.as_str(),
            OverrideScope::Resource(resource) => resource.as_str(),
        };
        match self {
            Self::Drain => format!("drain of {subject}"),
            Self::Move { to } => format!("move of {subject} to {to}"),
            Self::Ban { node } => format!("ban of {subject} from {node}"),
            Self::Maintenance => format!("maintenance mode for {subject}"),
            Self::Disarm => format!("disarming of the watchdog of {subject}"),
            Self::Stop => format!("manual stop of {subject}"),
            Self::Shutdown => format!("shutdown of {subject}"),
            Self::Fence => format!("fencing of {subject}"),
            Self::TestFence { level } => format!("test of fencing level {} of {subject}", level + 1),
            Self::Suspend => "suspension of deployments".to_owned(),
        }
    }

    /// The name of this override in messages.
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
