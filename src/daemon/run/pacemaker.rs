//! Keeps each resource in maintenance while a Pacemaker manages it, because both would start it.
//!
//! Invariant: such a maintenance ends only when every node that is not fenced has answered that its Pacemaker does not.

use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use hafen_model::{OverrideId, ResourceId};
use hafen_pacemaker::ManagedServices;
use hafen_state::port::Log;
use hafen_state::{Command, Membership, OverrideKind, OverrideScope, PACEMAKER_ACTOR, State};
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
        // A commit or the end of a maintenance can hand a resource to hafen.
        tokio::select! {
            () = sleep_until_next_poll(CHECK_INTERVAL) => {}
            Ok(_) = states.wait_for(|next| next.target != state.target || next.overrides != state.overrides) => {}
        }
    }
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

/// The resources that any node's Pacemaker manages. None if that is unknown.
async fn find_on_all_nodes(daemon: &Daemon, state: &State) -> Option<BTreeSet<ResourceId>> {
    let spec = state.spec()?;
    let mut managed = BTreeSet::new();
    for name in spec.resource_nodes() {
        if state.nodes.get(name).is_none_or(|node| node.membership != Membership::Fenced) {
            managed.extend(peer::ask::<ListPacemakerServices>(daemon, name, &()).await.ok()?.ok()?.find_in(spec));
        }
    }
    Some(managed)
}
