//! Implements the Pacemaker tools that OCF agents call, such as `crm_attribute` and `attrd_updater`.

use crate::run::transport::PeerTransport;
use crate::shared::{Daemon, lock};
use hafen_agent::shim::{
    self, AttributeFormat, AttributeLifetime, AttributeOwner, AttributeWriteTiming, ShimClusterStatus, ShimInstance,
    ShimNode, ShimRequest, ShimResponse,
};
use hafen_api::types::{ShimCall, ShimView};
use hafen_log::RaftLog;
use hafen_model::text::output::without_control_characters;
use hafen_model::{InstanceId, NodeId, QuorumLoss, Role};
use hafen_reconcile::NodeEvent;
use hafen_state::port::{Log, ProposeError};
use hafen_state::{
    Claim, ClaimKey, Command, Membership, NodeState, OverrideKind, OverrideScope, Phase, Refusal, State,
};
use std::time::Duration;

/// How long a tool call that changes the state waits until this node has applied the change. That usually takes
/// milliseconds.
const LOCAL_LOG_APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Why an emulated Pacemaker tool has failed. The message is printed to the tool's standard error.
#[derive(Debug, thiserror::Error)]
enum ShimError {
    #[error("unknown node `{0}`")]
    UnknownNode(NodeId),
    #[error("unknown node number {0}")]
    UnknownNodeNumber(u64),
    #[error("this node has not joined yet")]
    NotJoined,
    #[error("`{name}` is read-only; set it in the Cluster document in git")]
    ReadOnlyOption { name: String },
    /// hafen does not support this tool or these arguments.
    #[error("{reason}")]
    Unsupported { reason: String, is_harmless: bool },
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl ShimError {
    /// Whether the same call would fail again in a healthy cluster.
    fn needs_attention(&self) -> bool {
        match self {
            Self::Unsupported { is_harmless, .. } => !is_harmless,
            Self::ReadOnlyOption { .. } | Self::UnknownNode(_) | Self::UnknownNodeNumber(_) => true,
            Self::Refused(refusal) => matches!(refusal, Refusal::TooLarge { .. }),
            Self::NotJoined | Self::Propose(_) => false,
        }
    }
}

/// Executes an agent's call of a Pacemaker tool, and returns the output and exit code that the real tool would give.
pub(crate) async fn handle_shim_call(daemon: &Daemon, request: ShimCall) -> ShimView {
    if request.name == hafen_agent::guest::FENCE_PEER_HANDLER
        && let [name] = request.arguments.as_slice()
    {
        return super::fence_peer::handle_fence_peer_call(daemon, &request, name).await;
    }
    let instance = request.environment.get("OCF_RESOURCE_INSTANCE").map(String::as_str);
    let shim_request = shim::parse(&request.name, &request.arguments, instance);
    let response = match execute(daemon, &request, shim_request.clone()).await {
        Ok(response) => response,
        Err(error) => {
            if let Some(instance) = instance.and_then(|name| name.parse::<InstanceId>().ok())
                && error.needs_attention()
            {
                let reason = without_control_characters(&error.to_string());
                let event = NodeEvent::ToolCallRefused { resource: instance.resource, reason };
                let _ = daemon.parts.events.send(event);
            }
            ShimResponse::Failed(error.to_string())
        }
    };
    let tool_output = shim::render(&shim_request, &response);
    ShimView {
        exit: u8::try_from(tool_output.exit_code).unwrap_or(1),
        stdout: tool_output.stdout,
        stderr: tool_output.stderr,
    }
}

async fn execute(daemon: &Daemon, call: &ShimCall, shim_request: ShimRequest) -> Result<ShimResponse, ShimError> {
    let state = daemon.log().state();
    let this_node = &daemon.node_config().name;
    let is_write = matches!(shim_request, ShimRequest::SetAttribute { .. } | ShimRequest::Ban { .. });
    if is_write && node_state(&state, this_node)?.fenced_boots.contains(&daemon.parts.boot) {
        // This boot was fenced, so the node only stops its services and may write nothing. Report success anyway,
        // because agents such as pgsql would retry a failed call forever.
        tracing::warn!(call = ?shim_request, "ignored an agent's write request: this node has been fenced");
        return Ok(ShimResponse::Done);
    }
    Ok(match shim_request {
        // Agents set the same values at every monitor, so a value is committed only if it has changed.
        ShimRequest::SetAttribute { owner: AttributeOwner::Cluster, name, value, .. } => {
            state.check_cluster_attributes_supported()?;
            let value = value.as_deref().map(without_control_characters);
            if cluster_option(&state, &name).is_some() {
                return Err(ShimError::ReadOnlyOption { name });
            }
            if state.cluster_attributes.get(&name) != value.as_ref() {
                let boot = daemon.parts.boot.clone();
                commit(daemon.log(), Command::SetClusterAttribute { node: this_node.clone(), boot, name, value })
                    .await?;
            }
            ShimResponse::Done
        }
        ShimRequest::SetAttribute { owner: AttributeOwner::Node { node, lifetime }, name, value, delay } => {
            let node = node.unwrap_or_else(|| this_node.clone());
            let value = value.as_deref().map(without_control_characters);
            set_attribute(daemon, node_state(&state, &node)?, (node, name), lifetime, value, delay).await?;
            ShimResponse::Done
        }
        ShimRequest::GetAttribute { owner: AttributeOwner::Cluster, name, .. } => {
            let value =
                cluster_option(&state, &name).or_else(|| state.cluster_attributes.get(&name).map(String::as_str));
            ShimResponse::Value { node: None, value: value.map(str::to_owned) }
        }
        ShimRequest::GetAttribute { owner: AttributeOwner::Node { node, lifetime }, name, output_format, .. } => {
            let key = (node.unwrap_or_else(|| this_node.clone()), name);
            // Like Pacemaker's attribute daemon, `attrd_updater` also sees a value whose write is still delayed.
            let pending_value = if output_format == AttributeFormat::AttrdUpdaterOutput {
                lock(&daemon.dampening).pending_value(&key)
            } else {
                None
            };
            let value = match pending_value {
                Some(value) => value,
                None => state.nodes.get(&key.0).and_then(|node| attribute(node, lifetime, &key.1)).map(str::to_owned),
            };
            ShimResponse::Value { value, node: Some(key.0) }
        }
        ShimRequest::NodeName => ShimResponse::Name(this_node.clone()),
        ShimRequest::NodeNumber => ShimResponse::Number(state.node_number(this_node).ok_or(ShimError::NotJoined)?),
        ShimRequest::NodeNameForId { number } => {
            let name = state.nodes.keys().find(|name| state.node_number(name) == Some(number));
            ShimResponse::Name(name.ok_or(ShimError::UnknownNodeNumber(number.into()))?.clone())
        }
        ShimRequest::Members | ShimRequest::Partition => ShimResponse::Nodes(shim_nodes(&state)),
        ShimRequest::Quorate => ShimResponse::Quorate(!daemon.is_isolated()),
        ShimRequest::Status(_) => {
            let instances = state.claims.iter().map(|(key, claim)| shim_instance(&state, key, claim)).collect();
            ShimResponse::Status(ShimClusterStatus {
                is_quorate: !daemon.is_isolated(),
                nodes: shim_nodes(&state),
                instances,
            })
        }
        ShimRequest::Ban { resource, node } => {
            let command = Command::SetOverride {
                by: format!("agent of {resource}"),
                scope: OverrideScope::Resource(resource),
                kind: OverrideKind::Ban { node: node.unwrap_or_else(|| this_node.clone()) },
                reason: "requested by the resource agent".into(),
                expires_ms: None,
            };
            commit(daemon.log(), command).await?;
            ShimResponse::Done
        }
        ShimRequest::NoOp => ShimResponse::Done,
        ShimRequest::GetMetaAttribute { variable } => {
            ShimResponse::Value { node: None, value: call.environment.get(&variable).cloned() }
        }
        ShimRequest::Unsupported { reason, is_harmless } => return Err(ShimError::Unsupported { reason, is_harmless }),
    })
}

fn node_state<'a>(state: &'a State, node: &NodeId) -> Result<&'a NodeState, ShimError> {
    state.nodes.get(node).ok_or_else(|| ShimError::UnknownNode(node.clone()))
}

/// The value of a Pacemaker cluster option that agents query, derived from the corresponding setting in the Cluster
/// document.
fn cluster_option(state: &State, name: &str) -> Option<&'static str> {
    let cluster = &state.spec()?.cluster;
    match name {
        "stonith-enabled" => Some(if cluster.fencing.enabled { "true" } else { "false" }),
        // SAPHana learns from this how to read the output of `crm_node --list`.
        "cluster-infrastructure" => Some("corosync"),
        "no-quorum-policy" => Some(match cluster.quorum_loss {
            QuorumLoss::Stop => "stop",
            QuorumLoss::Freeze => "freeze",
            QuorumLoss::Demote => "demote",
            QuorumLoss::Fence => "suicide",
        }),
        _ => None,
    }
}

fn shim_nodes(state: &State) -> Vec<ShimNode> {
    state.nodes.iter().map(|(name, node)| shim_node(state, name, node)).collect()
}

fn shim_node(state: &State, name: &NodeId, node: &NodeState) -> ShimNode {
    let scope = OverrideScope::Node(name.clone());
    let is_drained = state.overrides_of(&scope).any(|(_, override_)| override_.kind == OverrideKind::Drain);
    ShimNode {
        number: state.node_number(name).unwrap_or_default(),
        name: name.clone(),
        is_online: node.membership == Membership::Online,
        is_unclean: node.membership == Membership::Suspect,
        is_drained,
        attributes: node.attributes.clone(),
    }
}

fn shim_instance(state: &State, key: &ClaimKey, claim: &Claim) -> ShimInstance {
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
    ShimInstance {
        resource: key.instance.resource.clone(),
        agent: agent.unwrap_or_default(),
        node: key.node.clone(),
        role,
        has_failed: claim.failure.is_some(),
    }
}

fn attribute<'a>(node: &'a NodeState, lifetime: AttributeLifetime, name: &str) -> Option<&'a str> {
    match lifetime {
        AttributeLifetime::Reboot => node.attributes.get(name).map(String::as_str),
        AttributeLifetime::Forever => node.permanent_attributes.get(name).map(String::as_str),
    }
}

/// Sets an attribute of a node, now or after the delay.
async fn set_attribute(
    daemon: &Daemon,
    node: &NodeState,
    key: (NodeId, String),
    lifetime: AttributeLifetime,
    value: Option<String>,
    delay: Duration,
) -> Result<(), ShimError> {
    let boot = match lifetime {
        AttributeLifetime::Reboot => Some(node.incarnation.boot.clone()),
        AttributeLifetime::Forever => None,
    };
    if boot.as_ref().is_some_and(|boot| node.fenced_boots.contains(boot)) {
        // The attribute would last only until the node reboots, but this boot was fenced and is therefore over. So
        // there is nothing to store.
        return Ok(());
    }

    let write_timing =
        lock(&daemon.dampening).on_change(&key, attribute(node, lifetime, &key.1), value.as_deref(), delay);
    match write_timing {
        AttributeWriteTiming::Skip => {}
        AttributeWriteTiming::Now => {
            let (node, name) = key;
            commit(daemon.log(), Command::SetAttribute { node, boot, name, value }).await?;
        }
        AttributeWriteTiming::Later(delay_id) => {
            let log = daemon.log().clone();
            let dampening = daemon.dampening.clone();
            daemon.parts.tasks.spawn_uninterrupted("delayed attribute", async move {
                tokio::time::sleep(delay).await;
                let Some(value) = lock(&dampening).take_value_after_delay(&key, delay_id) else { return };
                let (node, name) = key;
                let command = Command::SetAttribute { node, boot, name: name.clone(), value };
                if let Err(error) = commit(&log, command).await {
                    tracing::warn!(
                        attribute = name,
                        why = error.to_string(),
                        "failed to write a delayed attribute change"
                    );
                }
            });
        }
    }
    Ok(())
}

/// Commits a command, and waits until this node has applied it, because an agent may read the value right after writing
/// it.
async fn commit(log: &RaftLog<PeerTransport>, command: Command) -> Result<(), ShimError> {
    let applied_entry = log.propose(vec![command]).await?;
    if let Some(Err(refusal)) = applied_entry.answers.first() {
        return Err(refusal.clone().into());
    }
    // Ignore a timeout: the change is committed, even if this node has not applied it yet.
    _ = tokio::time::timeout(
        LOCAL_LOG_APPLY_TIMEOUT,
        log.watch_state().wait_for(|state| state.index >= applied_entry.index),
    )
    .await;
    Ok(())
}
