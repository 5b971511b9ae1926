//! Builds the request for one run of an agent, from the definition of the instance and the newest state.

use crate::OpId;
use crate::address_lifetimes::has_lifetime;
use crate::context::Context;
use crate::file_sets::files_for_action;
use crate::gates::gate_for_action;
use crate::output::Output;
use hafen_model::{
    ActionKind, AgentRequest, DeepMonitor, Epoch, InstanceDefinition, MonitorDepths, NodeId, NotifyData, OpName,
    OperationSettings, Role,
};
use hafen_state::{Claim, ClaimKey, CloneNotificationStage, State};
use std::sync::Arc;
use std::time::Duration;

/// One action of an agent on one instance.
pub(crate) struct AgentCall<'a> {
    pub key: &'a ClaimKey,
    pub kind: ActionKind,
    pub definition: &'a Arc<InstanceDefinition>,
    /// The epoch (the unique number) of the claim. `None` for a probe without a claim.
    pub epoch: Option<Epoch>,
    pub role: Role,
    /// Only for the action `notify`: which announced operation it is about, and whether it comes before or after that
    /// operation.
    pub notify_round: Option<CloneNotifyRound>,
    /// Only for a monitor.
    pub monitor_kind: MonitorKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MonitorKind {
    Regular,
    /// It checks more thoroughly, and runs less often.
    Deep,
    /// A health check with an interval of its own. The agent does not run.
    HealthCheck,
}

/// One round of `notify` calls, before or after an announced operation on a clone. Each replica is notified once per
/// round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CloneNotifyRound {
    /// The id of the log's announcement of the operation.
    pub notice_id: Epoch,
    pub stage: CloneNotificationStage,
}

/// How often an action is repeated, how long it may take, and how deeply a monitor checks.
struct ActionSettings {
    interval: Duration,
    timeout: Duration,
    depth: Option<u32>,
}

impl<'a> AgentCall<'a> {
    /// A probe without a claim.
    pub fn probe(key: &'a ClaimKey, definition: &'a Arc<InstanceDefinition>) -> Self {
        Self {
            key,
            kind: ActionKind::Probe,
            definition,
            epoch: None,
            role: Role::Started,
            notify_round: None,
            monitor_kind: MonitorKind::Regular,
        }
    }

    /// An action with the epoch and the role of a claim.
    pub fn under_claim(
        key: &'a ClaimKey,
        claim: &Claim,
        kind: ActionKind,
        definition: &'a Arc<InstanceDefinition>,
    ) -> Self {
        Self { kind, epoch: Some(claim.epoch), role: claim.role, ..Self::probe(key, definition) }
    }

    /// Asks the daemon to run the agent. Returns the id with which the result will come back.
    pub fn run(&self, cx: &Context, out: &mut Output) -> OpId {
        let settings = self.settings(&cx.state);
        let files = files_for_action(cx, self.key, self.kind, self.definition);
        out.run_agent(AgentRequest {
            kind: self.kind,
            instance: self.key.instance.clone(),
            definition: Arc::clone(self.definition),
            epoch: self.epoch,
            node: cx.node().clone(),
            timeout: settings.timeout,
            interval: settings.interval,
            depth: settings.depth,
            peer: self.migration_peer(&cx.state),
            notify_data: self.notify_data(&cx.state),
            // A reload for changed files always uses the action `reload`, never `reload-agent`. In OCF 1.1 too,
            // `reload` is the action that makes a service read its files again.
            legacy_reload: files.is_some() || self.uses_legacy_reload(&cx.state),
            files,
            health: cx.state.health_check_for(self.key, self.kind).cloned().map(Box::new),
            is_health_check_only: self.kind == ActionKind::Monitor && self.monitor_kind == MonitorKind::HealthCheck,
            gate: gate_for_action(&cx.state, self.key, self.kind).map(Box::new),
            is_leased: cx.own_claim(self.key).is_some_and(|claim| has_lifetime(cx, self.key, claim)),
        })
    }

    pub fn timeout(&self, state: &State) -> Duration {
        self.settings(state).timeout
    }

    fn settings(&self, state: &State) -> ActionSettings {
        let operation = match OpName::for_action(self.kind, self.role) {
            OpName::Monitor | OpName::MonitorPromoted => monitor_for_role(self.definition, self.role),
            name => self.definition.resource.operations.get(&name),
        };
        let timeout = operation.map_or(OperationSettings::DEFAULT_TIMEOUT, |operation| operation.timeout);
        if self.kind != ActionKind::Monitor {
            return ActionSettings { interval: Duration::ZERO, timeout, depth: None };
        }
        let check_levels = monitor_depths(state, self.key);
        if self.monitor_kind == MonitorKind::Deep
            && let Some(DeepMonitor { interval, timeout, depth }) = check_levels.deep_monitor
        {
            return ActionSettings { interval, timeout, depth: Some(depth) };
        }
        let depth = match promoted_monitor(self.definition, self.role) {
            Some(_) => check_levels.monitor_promoted,
            None => check_levels.monitor,
        };
        ActionSettings { interval: operation.map_or(Duration::ZERO, |operation| operation.interval), timeout, depth }
    }

    /// The node at the other end of a migration.
    fn migration_peer(&self, state: &State) -> Option<NodeId> {
        let (source, target) = state.active_migration(&self.key.instance)?;
        match self.kind {
            ActionKind::MigrateTo => Some(target.node.clone()),
            ActionKind::MigrateFrom => Some(source.node.clone()),
            ActionKind::Probe
            | ActionKind::Monitor
            | ActionKind::Start
            | ActionKind::Stop
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::Notify
            | ActionKind::Reload => None,
        }
    }

    /// The lists of a clone's replicas that the agent gets as notification variables. For `notify`, they come from the
    /// announcement of the operation that it reports. For other actions, they come from the announcement of the action
    /// itself.
    fn notify_data(&self, state: &State) -> Option<Arc<NotifyData>> {
        let notice_id = match self.notify_round {
            Some(notify_round) => notify_round.notice_id,
            None => state.clone_notification_for(self.kind, self.key)?.0,
        };
        let notice = state.notices.get(&notice_id)?;
        let notify_phase = self.notify_round.and_then(|notify_round| notify_round.stage.notify_phase());
        let announced_action = notify_phase.map(|notify_phase| (notify_phase, notice.operation));
        Some(Arc::new(NotifyData { announced_action, instances: notice.replica_lists.clone() }))
    }

    /// Whether this agent applies changed parameters with the action of OCF 1.0 (`reload`), and not with that of OCF
    /// 1.1 (`reload-agent`).
    fn uses_legacy_reload(&self, state: &State) -> bool {
        let Some(spec) = state.spec() else { return false };
        let Some(agent_traits) = spec.agents.get(&self.definition.resource.agent) else { return false };
        agent_traits.reload.as_ref().is_some_and(|reload| reload.uses_legacy_action)
    }
}

/// The monitor for a role. Promoted instances may have one of their own.
pub(crate) fn monitor_for_role(definition: &InstanceDefinition, role: Role) -> Option<&OperationSettings> {
    promoted_monitor(definition, role).or_else(|| definition.resource.operations.get(&OpName::Monitor))
}

/// The settings of the separate monitor for promoted instances. Returns `None` for other roles, or if the resource has
/// no such monitor.
fn promoted_monitor(definition: &InstanceDefinition, role: Role) -> Option<&OperationSettings> {
    if role != Role::Promoted {
        return None;
    }
    definition.resource.operations.get(&OpName::MonitorPromoted)
}

/// The check levels (`OCF_CHECK_LEVEL`) that the target commit sets for the monitors of an instance.
pub(crate) fn monitor_depths(state: &State, key: &ClaimKey) -> MonitorDepths {
    state.spec().and_then(|spec| spec.depths.get(&key.instance.resource)).copied().unwrap_or_default()
}
