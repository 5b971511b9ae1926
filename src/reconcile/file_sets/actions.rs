//! Decides what an agent's action does with the configuration files of its resource.

use crate::context::Context;
use hafen_model::{ActionFileHandling, ActionKind, AgentRef, InstanceDefinition, Replication, Role};
use hafen_state::{ClaimKey, Phase, State};

/// A start this soon after a failure counts as the recovery from that failure.
const RECENT_FAILURE_WINDOW_MS: u64 = 60_000;

/// What an action that begins now must do with the file set of its resource. Returns `None` if the action does not
/// touch files.
pub(crate) fn files_for_action(
    cx: &Context,
    key: &ClaimKey,
    kind: ActionKind,
    definition: &InstanceDefinition,
) -> Option<ActionFileHandling> {
    let state = &cx.state;
    let resource = &key.instance.resource;
    let spec = state.spec()?;
    let file_set = spec.files.of_resource(resource)?;
    let claim = cx.own_claim(key)?;
    let role = match kind {
        ActionKind::Start => file_set.roles()[0],
        ActionKind::Promote => Role::Promoted,
        ActionKind::Demote => Role::Unpromoted,
        // This reload does not change the instance's parameters, so its purpose is to load changed files.
        ActionKind::Reload
            if file_set.on_change.applies_without_restart() && state.reloads.get(key) == Some(&claim.definition) =>
        {
            claim.role
        }
        ActionKind::Reload
        | ActionKind::Stop
        | ActionKind::Probe
        | ActionKind::Monitor
        | ActionKind::Notify
        | ActionKind::MigrateTo
        | ActionKind::MigrateFrom => return None,
    };
    let mut files = ActionFileHandling {
        has_service_just_failed: has_just_failed(state, key),
        role,
        on_change: None,
        rejoin: None,
    };
    // A systemd unit has no promote or demote of its own. It changes its role by reading the files for that role.
    let is_systemd_unit = matches!(definition.resource.agent, AgentRef::Systemd { .. });
    let changes_role = matches!(kind, ActionKind::Promote | ActionKind::Demote);
    if kind == ActionKind::Reload || (is_systemd_unit && changes_role) {
        files.on_change = Some(file_set.on_change.clone());
    }
    if claim.phase == Phase::Starting
        && state.needs_rejoin(file_set, resource, &key.node)
        && !state.has_replica_diverged(spec, resource, &key.node)
    {
        files.rejoin = file_set.rejoin.clone();
        if let Some(command) = &mut files.rejoin
            && state.primaries.get(resource).is_some_and(|record| record.has_no_lost_writes_on(&key.node))
        {
            command.push(Replication::NO_LOST_WRITES_OPTION.to_owned());
        }
    }
    Some(files)
}

fn has_just_failed(state: &State, key: &ClaimKey) -> bool {
    let Some(history) = state.history.get(key) else { return false };
    history.fail_count > 0 && history.last_failure_ms + RECENT_FAILURE_WINDOW_MS >= state.now_ms
}
