//! Answers the calls that agents make with Pacemaker's tools.

use crate::run::transport::PeerTransport;
use crate::shared::{Daemon, lock};
use hafen_agent::shim::{
    self, ClusterStatus, Dampened, Lifetime, Owner, ShimAnswer, ShimCall, ShimCopy, ShimNode, Style,
};
use hafen_api::types::{ShimCall as Request, ShimView};
use hafen_log::RaftLog;
use hafen_model::{NodeId, QuorumLoss, Role};
use hafen_state::port::Log;
use hafen_state::{Claim, ClaimKey, Command, Membership, NodeState, OverrideKind, Phase, Scope, State};
use std::time::Duration;

/// How long a call waits until this node has applied its change. That usually takes milliseconds.
const APPLIED: Duration = Duration::from_secs(2);

pub(crate) async fn answer(daemon: &Daemon, request: Request) -> ShimView {
    if let (hafen_agent::guest::HANDLER, [disk]) = (request.name.as_str(), request.arguments.as_slice()) {
        return super::guests::fence_peer(daemon, disk.as_str().into()).await;
    }
    let instance = request.environment.get("OCF_RESOURCE_INSTANCE").map(String::as_str);
    let call = shim::parse(&request.name, &request.arguments, instance);
    let answer = act(daemon, call.clone()).await.unwrap_or_else(ShimAnswer::Failed);
    let rendered = shim::render(&call, &answer);
    ShimView { exit: u8::try_from(rendered.code).unwrap_or(1), stdout: rendered.stdout, stderr: rendered.stderr }
}

async fn act(daemon: &Daemon, call: ShimCall) -> Result<ShimAnswer, String> {
    let state = daemon.log().state();
    let me = || daemon.facts().name.clone();
    let known = |node: &NodeId| state.nodes.get(node).ok_or_else(|| format!("no node `{node}`"));
    let writes = matches!(call, ShimCall::SetAttribute { .. } | ShimCall::Ban { .. });
    if writes && known(&me())?.burnt.contains(&daemon.parts.boot) {
        // This boot was proven off, and only stops its services. Agents such as pgsql would repeat a failed call for ever.
        tracing::warn!(?call, "not written: this boot is over");
        return Ok(ShimAnswer::Done);
    }
    Ok(match call {
        // Agents set the same values at every monitor. Only changes are committed.
        ShimCall::SetAttribute { owner: Owner::Cluster, name, value, .. } => {
            state.check_cluster_attributes().map_err(|refusal| refusal.to_string())?;
            if option(&state, &name).is_some() {
                return Err(format!("`{name}` is set in git, in the Cluster"));
            }
            if state.cluster_attributes.get(&name) != value.as_ref() {
                let boot = daemon.parts.boot.clone();
                commit(daemon.log(), Command::SetClusterAttribute { node: me(), boot, name, value }).await?;
            }
            ShimAnswer::Done
        }
        ShimCall::SetAttribute { owner: Owner::Node { node, lifetime }, name, value, delay } => {
            let node = node.unwrap_or_else(me);
            set(daemon, known(&node)?, (node, name), lifetime, value, delay).await?;
            ShimAnswer::Done
        }
        ShimCall::GetAttribute { owner: Owner::Cluster, name, .. } => {
            let value = option(&state, &name).or_else(|| state.cluster_attributes.get(&name).map(String::as_str));
            ShimAnswer::Value { node: None, value: value.map(str::to_owned) }
        }
        ShimCall::GetAttribute { owner: Owner::Node { node, lifetime }, name, style, .. } => {
            let key = (node.unwrap_or_else(me), name);
            let written = || attribute(state.nodes.get(&key.0)?, lifetime, &key.1).map(str::to_owned);
            let waiting = lock(&daemon.dampening).newest(&key).filter(|_| style == Style::Attrd);
            ShimAnswer::Value { value: waiting.unwrap_or_else(written), node: Some(key.0) }
        }
        ShimCall::NodeName => ShimAnswer::Name(me()),
        ShimCall::NodeNumber => ShimAnswer::Number(state.node_number(&me()).ok_or("this node has not joined yet")?),
        ShimCall::NodeNameOf { number } => {
            let name = state.nodes.keys().find(|name| state.node_number(name) == Some(number));
            ShimAnswer::Name(name.ok_or_else(|| format!("no node {number}"))?.clone())
        }
        ShimCall::Members | ShimCall::Partition => ShimAnswer::Nodes(nodes(&state)),
        ShimCall::Quorate => ShimAnswer::Quorate(!daemon.is_isolated()),
        ShimCall::Status(_) => {
            let copies = state.claims.iter().map(|(key, claim)| copy(&state, key, claim)).collect();
            ShimAnswer::Status(ClusterStatus { quorate: !daemon.is_isolated(), nodes: nodes(&state), copies })
        }
        ShimCall::Ban { resource, node } => {
            let command = Command::SetOverride {
                by: format!("agent of {resource}"),
                scope: Scope::Resource(resource),
                kind: OverrideKind::Ban { node: node.unwrap_or_else(me) },
                reason: "asked for by the agent".into(),
                expires_ms: None,
            };
            commit(daemon.log(), command).await?;
            ShimAnswer::Done
        }
        ShimCall::Nothing => ShimAnswer::Done,
        ShimCall::Unsupported { what } => return Err(what),
    })
}

/// The options of Pacemaker that agents ask for, by their counterparts in git.
fn option(state: &State, name: &str) -> Option<&'static str> {
    let cluster = &state.spec()?.cluster;
    match name {
        "stonith-enabled" => Some(if cluster.fencing.enabled { "true" } else { "false" }),
        "no-quorum-policy" => Some(match cluster.quorum_loss {
            QuorumLoss::Stop => "stop",
            QuorumLoss::Freeze => "freeze",
            QuorumLoss::Demote => "demote",
            QuorumLoss::Fence => "suicide",
        }),
        _ => None,
    }
}

fn nodes(state: &State) -> Vec<ShimNode> {
    let node = |(name, node): (&NodeId, &NodeState)| ShimNode {
        number: state.node_number(name).unwrap_or_default(),
        name: name.clone(),
        online: node.membership == Membership::Online,
        unclean: node.membership == Membership::Suspect,
        drained: state.overrides_of(&Scope::Node(name.clone())).any(|(_, set)| set.kind == OverrideKind::Drain),
        attributes: node.attributes.clone(),
    };
    state.nodes.iter().map(node).collect()
}

fn copy(state: &State, key: &ClaimKey, claim: &Claim) -> ShimCopy {
    let role = match (claim.phase, claim.role) {
        (Phase::Starting, _) => "Starting",
        (Phase::Stopping, _) => "Stopping",
        (Phase::Promoting, _) => "Promoting",
        (Phase::Demoting, _) => "Demoting",
        (Phase::MigratingTo | Phase::MigratingFrom | Phase::Migrated, _) => "Migrating",
        (Phase::Running | Phase::Reloading, Role::Started) => "Started",
        (Phase::Running | Phase::Reloading, Role::Promoted) => "Promoted",
        (Phase::Running | Phase::Reloading, Role::Unpromoted) => "Unpromoted",
    };
    let agent = state.definitions.get(&claim.definition).map(|definition| definition.resource.agent.to_string());
    let (resource, node) = (key.instance.resource.clone(), key.node.clone());
    ShimCopy { resource, agent: agent.unwrap_or_default(), node, role, failed: claim.failure.is_some() }
}

fn attribute<'a>(node: &'a NodeState, lifetime: Lifetime, name: &str) -> Option<&'a str> {
    match lifetime {
        Lifetime::Reboot => node.attributes.get(name).map(String::as_str),
        Lifetime::Forever => node.permanent_attributes.get(name).map(String::as_str),
    }
}

/// Sets an attribute of a node, now or after the delay.
async fn set(
    daemon: &Daemon,
    node: &NodeState,
    key: (NodeId, String),
    lifetime: Lifetime,
    value: Option<String>,
    delay: Duration,
) -> Result<(), String> {
    let boot = (lifetime == Lifetime::Reboot).then(|| node.incarnation.boot.clone());
    if boot.as_ref().is_some_and(|boot| node.burnt.contains(boot)) {
        // The attribute ends with that boot, which is over.
        return Ok(());
    }
    let command = move |(node, name), value| Command::SetAttribute { node, boot, name, value };
    let write = lock(&daemon.dampening).change(&key, attribute(node, lifetime, &key.1), value.as_deref(), delay);
    match write {
        Dampened::Not => {}
        Dampened::Now => commit(daemon.log(), command(key, value)).await?,
        Dampened::Later(number) => {
            let (log, dampening) = (daemon.log().clone(), daemon.dampening.clone());
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                let Some(value) = lock(&dampening).due(&key, number) else { return };
                if let Err(why) = commit(&log, command(key.clone(), value)).await {
                    tracing::warn!(attribute = key.1, why, "a delayed change of an attribute was not written");
                }
            });
        }
    }
    Ok(())
}

/// Commits a command, and waits until this node has applied it: an agent reads what it has just written.
async fn commit(log: &RaftLog<PeerTransport>, command: Command) -> Result<(), String> {
    let applied = log.propose(vec![command]).await.map_err(|error| error.to_string())?;
    if let Some(Err(refusal)) = applied.answers.first() {
        return Err(refusal.to_string());
    }
    // The change is committed, even if this node lags.
    _ = tokio::time::timeout(APPLIED, log.states().wait_for(|state| state.index >= applied.index)).await;
    Ok(())
}
