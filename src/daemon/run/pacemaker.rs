//! Keeps each resource in maintenance while a Pacemaker manages it, because both would start it.
//!
//! Invariant: such a maintenance ends only when every online node has answered that its Pacemaker does not. Any other
//! node cannot answer, and begins the maintenance again when it returns.

use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use hafen_model::{NodeId, OverrideId, ResourceId, Spec};
use hafen_pacemaker::ManagedServices;
use hafen_state::port::Log;
use hafen_state::{Command, OverrideKind, OverrideScope, PACEMAKER_ACTOR, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct ListPacemakerServices;

impl PeerCall for ListPacemakerServices {
    const PATH: &str = "/node/pacemaker";
    const METHOD: PeerMethod = PeerMethod::Get;
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Request = ();
    type Response = Result<ManagedServices, String>;

    async fn answer(daemon: &Daemon, (): ()) -> Self::Response {
        if hafen_playground::root_of_this_node().is_some() {
            return Ok(ManagedServices::default());
        }
        let configuration = hafen_agent::pacemaker::read_configuration().await;
        let Some(text) = configuration.map_err(|error| format!("cibadmin: {error}"))? else {
            return Ok(ManagedServices::default());
        };
        let now_secs = (daemon.log_clock_ms() / 1000) as i64;
        let task = tokio::task::spawn_blocking(move || ManagedServices::from_cib(&text, now_secs));
        task.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

pub(crate) async fn watch(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    loop {
        let state = daemon.log().state();
        let mut commands = commands_to_begin_maintenance(&daemon, &state).await;
        commands.extend(commands_to_end_maintenance(&daemon, &state).await);
        if !commands.is_empty()
            && let Err(error) = daemon.commit(commands).await
        {
            tracing::debug!(why = error.to_string(), "failed to change the maintenance for Pacemaker's resources");
        }
        tokio::select! {
            () = sleep_until_next_poll(CHECK_INTERVAL) => {}
            Ok(_) = states.wait_for(|next| needs_new_check(&state, next, &daemon.node_config().name)) => {}
        }
    }
}

/// A commit or the end of a maintenance can hand a resource to hafen, and so can the absence of this node.
fn needs_new_check(state: &State, next: &State, node: &NodeId) -> bool {
    next.target != state.target || next.overrides != state.overrides || next.is_online(node) != state.is_online(node)
}

async fn commands_to_begin_maintenance(daemon: &Daemon, state: &State) -> Vec<Command> {
    let mut commands = Vec::new();
    let Some(spec) = state.spec() else { return commands };
    let Ok(services) = ListPacemakerServices::answer(daemon, ()).await else { return commands };
    for resource in services.find_in(spec) {
        let scope = OverrideScope::Resource(resource);
        if state.overrides_of(&scope).all(|(_, other)| other.kind != OverrideKind::Maintenance) {
            commands.push(Command::SetOverride {
                scope,
                kind: OverrideKind::Maintenance,
                by: PACEMAKER_ACTOR.into(),
                reason: format!("Pacemaker on {} manages it too", daemon.node_config().name),
                expires_ms: None,
            });
        }
    }
    commands
}

async fn commands_to_end_maintenance(daemon: &Daemon, state: &State) -> Vec<Command> {
    let is_leader = state.leader.as_ref().is_some_and(|leader| leader.node == daemon.node_config().name);
    let mut maintenances: Vec<(OverrideId, &ResourceId)> = Vec::new();
    for (id, maintenance) in state.overrides.iter().filter(|(_, other)| other.by == PACEMAKER_ACTOR) {
        if let OverrideScope::Resource(resource) = &maintenance.scope {
            maintenances.push((*id, resource));
        }
    }
    if !is_leader || maintenances.is_empty() {
        return Vec::new();
    }
    let Some(managed) = find_on_all_nodes(daemon, state).await else { return Vec::new() };
    maintenances.retain(|(_, resource)| !managed.contains(*resource));
    maintenances.into_iter().map(|(id, _)| Command::ClearOverride { id, by: PACEMAKER_ACTOR.into() }).collect()
}

/// The resources that any online node's Pacemaker manages. None if that is unknown.
async fn find_on_all_nodes(daemon: &Daemon, state: &State) -> Option<BTreeSet<ResourceId>> {
    let spec = state.spec()?;
    let mut managed = BTreeSet::new();
    for name in nodes_to_ask(spec, state) {
        managed.extend(peer::ask::<ListPacemakerServices>(daemon, name, &()).await.ok()?.ok()?.find_in(spec));
    }
    Some(managed)
}

fn nodes_to_ask<'a>(spec: &'a Spec, state: &State) -> Vec<&'a NodeId> {
    spec.resource_nodes().filter(|name| state.is_online(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_state::Membership;
    use hafen_state::testing::TestCluster;

    #[test]
    fn a_node_that_is_away_is_not_asked_and_checks_for_itself_when_it_returns() {
        let cluster = TestCluster::new(&["n1", "n2", "n3"]);
        for membership in [Membership::Left, Membership::Suspect, Membership::Fenced] {
            let mut state = cluster.state.clone();
            state.nodes.get_mut("n3").unwrap().membership = membership;
            assert_eq!(nodes_to_ask(&cluster.spec, &state), [&NodeId::new("n1"), &NodeId::new("n2")]);
            assert!(needs_new_check(&state, &cluster.state, &"n3".into()));
            assert!(!needs_new_check(&state, &cluster.state, &"n1".into()));
        }
    }
}
