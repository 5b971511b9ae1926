//! Decides which nodes to fence now, with which fencing level, and from which node.
//!
//! The decision depends on the [`PlanContext`] and the placements. At most one fencing attempt starts per node.
//!
//! Rules:
//! - Fence a node at once if a claim, a waiting start or a join depends on it, and an idle one after a minute.
//! - Start no second attempt while one is open.
//! - After a failed attempt try the next level. Pause once all levels were tried.
//! - The executor is another Online node, if possible not the one that last failed with the same level.
//! - A node that was fenced too often within an hour stays off.
//! - Levels with an unreliable device come last. When such a device reports "off", that is no evidence, but switching
//!   the node off may still end an instance that runs twice.
//! - Never use a device that may switch off another node's machine.
//!
//! Deliberately absent: the judgement of evidence. `State::apply` decides whether an attempt succeeded and counts.

use super::context::LiveClaim;
use crate::InstanceVerdict;
use crate::index::{IndexVec, NodeIdx, ResourceIdx};
use crate::order::instance_plans::plan_instances;
use crate::place::context::PlanContext;
use crate::place::nodes::{FenceMethod, NodeAvailability, NodeInfo, has_successor_for_other_node};
use crate::place::order_edges::order_edges;
use crate::place::score::has_other_eligible_node;
use hafen_model::{BootId, DeviceId, FenceWhen, FencingAction, Incarnation, InstanceId, NodeId, Reason, ResourceId};
use hafen_state::event::describe_suspicion;
use hafen_state::{
    AssignedPlacement, ClaimKey, FENCING_RETRY_PAUSE_MS, FenceAttempt, FenceOutcome, Membership, OverrideKind,
    OverrideScope, State, is_watchdog,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A fencing attempt to start now. It becomes a `Command::FenceStart`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceDecision {
    pub node: NodeId,
    pub boot: BootId,
    /// Index of the fencing level, from 0.
    pub level: u32,
    pub devices: Vec<DeviceId>,
    pub executor: NodeId,
    pub executor_incarnation: Incarnation,
    pub action: FencingAction,
    /// How long the attempt may take.
    pub timeout_ms: u64,
    pub reason: String,
}

/// The fencing attempts to start now.
pub fn decide_fencing(
    ctx: &PlanContext<'_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> Vec<FenceDecision> {
    let mut decisions = Vec::new();
    if !ctx.nodes.iter().any(NodeInfo::needs_fence_attempt) {
        return decisions;
    }
    let node_dependants = NodeDependants::new(ctx, placements);
    let unreliable_devices = UnreliableFenceDevices::new(ctx);
    for (node, node_info) in ctx.nodes.iter_enumerated() {
        if node_info.needs_fence_attempt()
            && let Some(reason) = fencing_reason(ctx, &node_dependants, node)
        {
            decisions.extend(next_fence_attempt(ctx, &node_dependants, &unreliable_devices, node, reason));
        }
    }
    decisions
}

/// The fencing devices that cannot be trusted: when they report a node as off, that does not count as evidence.
struct UnreliableFenceDevices {
    /// Why each of the devices is not trusted.
    reason_by_device: BTreeMap<DeviceId, String>,
    /// The fencing devices that may switch off another node's machine. They are never used.
    shared_devices: BTreeMap<DeviceId, String>,
}

impl UnreliableFenceDevices {
    fn new(ctx: &PlanContext<'_>) -> Self {
        let unreliable_fence_devices = ctx.state.unreliable_fence_devices();
        let shared_devices =
            if unreliable_fence_devices.is_empty() { BTreeMap::new() } else { ctx.spec.shared_devices() };
        Self { reason_by_device: unreliable_fence_devices, shared_devices }
    }
}

/// All nodes that must be proven off by a fencing attempt, even if no attempt can start now.
pub fn nodes_to_fence(
    ctx: &PlanContext<'_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    if !ctx.nodes.iter().any(NodeInfo::needs_fence_attempt) {
        return nodes;
    }
    let node_dependants = NodeDependants::new(ctx, placements);
    for (node, node_info) in ctx.nodes.iter_enumerated() {
        if node_info.needs_fence_attempt() && fencing_reason(ctx, &node_dependants, node).is_some() {
            nodes.insert(node_info.id.clone());
        }
    }
    nodes
}

/// Suspect nodes that must be proven off because something depends on them, and online nodes that must reset
/// themselves. Any kind of evidence counts.
pub fn nodes_to_prove_off(
    ctx: &PlanContext<'_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> BTreeSet<NodeId> {
    let mut awaited_node_ids = BTreeSet::new();
    for node_info in ctx.nodes.iter() {
        if node_info.fence_reason.is_some() && node_info.fence_method == FenceMethod::Timeout {
            awaited_node_ids.insert(node_info.id.clone());
        }
    }
    let mut suspect_nodes = ctx
        .nodes
        .iter_enumerated()
        .filter(|(_, node_info)| node_info.availability == NodeAvailability::Suspect)
        .peekable();
    if suspect_nodes.peek().is_none() {
        return awaited_node_ids;
    }
    let node_dependants = NodeDependants::new(ctx, placements);
    for (node, node_info) in suspect_nodes {
        // A node for which fencing was requested must be proven off too, even if nothing depends on it.
        let is_fencing_requested = ctx.state.fence_request_reason(node_info.id).is_some();
        if is_fencing_requested || fencing_reason(ctx, &node_dependants, node).is_some() {
            awaited_node_ids.insert(node_info.id.clone());
        }
    }
    awaited_node_ids
}

/// For each node, the claims and starts that depend on it. They decide whether a lost node must be fenced.
struct NodeDependants<'a> {
    /// For each unclean node: one of its claims that another node could take over or must wait for.
    awaited_claim: IndexVec<NodeIdx, Option<&'a ClaimKey>>,
    /// For each node: one resource that cannot start until the node has reported whether the resource runs there.
    resource_awaiting_probe: IndexVec<NodeIdx, Option<ResourceIdx>>,
    /// How many claims the node holds.
    claim_counts: IndexVec<NodeIdx, usize>,
}

impl<'a> NodeDependants<'a> {
    fn new(ctx: &PlanContext<'a>, placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>) -> Self {
        let node_count = ctx.nodes.len();
        let mut node_dependants = Self {
            awaited_claim: IndexVec::filled(None, node_count),
            resource_awaiting_probe: IndexVec::filled(None, node_count),
            claim_counts: IndexVec::filled(0, node_count),
        };
        for (resource, resource_info) in ctx.resources.iter_enumerated() {
            for live_claim in &resource_info.claims {
                node_dependants.claim_counts[live_claim.node] += 1;
                if node_dependants.awaited_claim[live_claim.node].is_none()
                    && ctx.nodes[live_claim.node].is_unclean()
                    && ctx.justifies_fencing(resource)
                    && (has_other_eligible_node(ctx, resource, live_claim.node) || needs_other_node(ctx, live_claim))
                {
                    node_dependants.awaited_claim[live_claim.node] = Some(live_claim.key);
                }
            }
        }
        for live_claim in &ctx.orphan_claims {
            node_dependants.claim_counts[live_claim.node] += 1;
            if ctx.nodes[live_claim.node].is_unclean() && has_successor_for_other_node(ctx, live_claim) {
                node_dependants.awaited_claim[live_claim.node].get_or_insert(live_claim.key);
            }
        }
        for resource in resources_waiting_to_start(ctx, placements) {
            for node in &ctx.resources[resource].unprobed_nodes {
                node_dependants.resource_awaiting_probe[*node].get_or_insert(resource);
            }
        }
        node_dependants
    }
}

/// Whether an instance was started after a service on another node, which therefore may not stop before it.
fn needs_other_node(ctx: &PlanContext<'_>, live_claim: &LiveClaim<'_>) -> bool {
    for instance in &live_claim.claim.after {
        let mut claims = ctx.state.claims_of(&instance.resource);
        if claims.any(|(key, _)| key.instance == *instance && key.node != live_claim.key.node) {
            return true;
        }
    }
    false
}

/// Why a node must be proven off; None: nothing depends on it.
fn fencing_reason(ctx: &PlanContext<'_>, node_dependants: &NodeDependants<'_>, node: NodeIdx) -> Option<String> {
    let node_info = &ctx.nodes[node];
    if let Some(reason) = &node_info.fence_reason {
        return Some(reason.clone());
    }
    let suspicion = node_info.state.and_then(|state| state.suspicion.as_ref());
    let suspicion_reason =
        suspicion.map_or_else(|| "no heartbeat".to_owned(), |suspicion| describe_suspicion(&suspicion.reason));
    match ctx.spec.cluster.fencing.when {
        FenceWhen::Always => return Some(suspicion_reason),
        FenceWhen::Needed => {}
    }
    if let Some(state) = node_info.state
        && state.fenced_boots.contains(&state.incarnation.boot)
    {
        return Some("the node was confirmed off, but still sends heartbeats".into());
    }
    if let Some(key) = node_dependants.awaited_claim[node] {
        return Some(format!("{}; it may still run services, such as {}", suspicion_reason, key.instance));
    }
    if let Some(resource) = node_dependants.resource_awaiting_probe[node] {
        let resource = ctx.resources[resource].id;
        return Some(format!("{suspicion_reason}; {resource} cannot start until it is known to be stopped there"));
    }
    if let Some(other_node) = node_awaiting_attempt_by(ctx.state, node_info.id) {
        return Some(format!("{suspicion_reason}; {other_node} cannot join while this node may still switch it off"));
    }
    let is_idle = node_info.can_run_resources && node_dependants.claim_counts[node] == 0;
    // In a maintenance, people may have moved a service there.
    let is_due = ctx.state.idle_fencing_time_ms(node_info.id).is_some_and(|at_ms| at_ms <= ctx.state.now_ms)
        && !ctx.resources.iter().any(|resource_info| resource_info.is_in_maintenance);
    (is_idle && is_due).then(|| format!("{suspicion_reason}; no new service can start while it is lost"))
}

/// A node that has rebooted, and whose join waits for the end of an attempt of this executor.
fn node_awaiting_attempt_by<'a>(state: &'a State, executor: &NodeId) -> Option<&'a NodeId> {
    for attempt in state.attempts.values() {
        let is_joining = state.nodes.get(&attempt.node).is_some_and(|node| node.membership == Membership::Joining);
        if attempt.outcome.is_none() && attempt.executor_node == *executor && is_joining {
            return Some(&attempt.node);
        }
    }
    None
}

/// Resources with an instance that should start or restart.
fn resources_waiting_to_start(
    ctx: &PlanContext<'_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> BTreeSet<ResourceIdx> {
    let mut resources_to_start = BTreeSet::new();
    for (id, assigned) in placements {
        let Some(&resource) = ctx.resource_indexes.get(&id.resource) else { continue };
        let Some(assigned) = assigned else { continue };
        let has_claim_there =
            ctx.claims_of(resource, id.number).iter().any(|live_claim| live_claim.key.node == assigned.node);
        if !has_claim_there && ctx.resources[resource].is_managed {
            resources_to_start.insert(resource);
        }
    }
    if ctx.resources.indexes().any(|resource| ctx.lost_node_without_probe(resource).is_some()) {
        for instance_plan in &plan_instances(ctx, &order_edges(ctx)).instances {
            if instance_plan.is_stopping() && placements.get(instance_plan.id).is_some_and(Option::is_some) {
                resources_to_start.extend(instance_plan.resource);
            }
        }
    }
    resources_to_start
}

/// The next fencing attempt against a node. None if an attempt is still open, the pause between two rounds has not
/// ended, or no fencing level or executor is available.
fn next_fence_attempt(
    ctx: &PlanContext<'_>,
    node_dependants: &NodeDependants<'_>,
    unreliable_devices: &UnreliableFenceDevices,
    node: NodeIdx,
    reason: String,
) -> Option<FenceDecision> {
    let node_info = &ctx.nodes[node];
    let node_state = node_info.state?;
    let now_ms = ctx.state.now_ms;
    let boot = &node_state.incarnation.boot;
    let stored_document = node_state.document.as_deref();
    let levels = &stored_document.map(|stored_document| &stored_document.node).or(node_info.document)?.fencing;
    let attempts: Vec<&FenceAttempt> = fence_attempts_against(ctx, node).collect();
    if attempts.iter().any(|attempt| is_fence_attempt_in_progress(ctx, attempt)) {
        return None;
    }
    let level = choose_fence_level(ctx, unreliable_devices, node, levels, &attempts)?;
    let failed_executor =
        attempts.iter().rev().find(|attempt| attempt.level as usize == level).map(|attempt| &attempt.executor_node);
    let executor = choose_fence_executor(ctx, node_dependants, node, failed_executor, &levels[level])?;
    let policy = &ctx.spec.cluster.fencing;
    let action = if policy.leaves_node_off_after(node_state.recent_fences(now_ms) + 1) {
        FencingAction::Off
    } else {
        policy.action
    };
    Some(FenceDecision {
        node: node_info.id.clone(),
        boot: boot.clone(),
        level: level as u32,
        devices: levels[level].clone(),
        executor: ctx.nodes[executor].id.clone(),
        executor_incarnation: ctx.nodes[executor].state?.incarnation.clone(),
        action,
        timeout_ms: policy.timeout.as_millis() as u64,
        reason,
    })
}

/// The fencing attempts against the current boot of a node, the oldest first.
fn fence_attempts_against<'a>(
    ctx: &PlanContext<'a>,
    node: NodeIdx,
) -> impl DoubleEndedIterator<Item = &'a FenceAttempt> {
    let node_info = &ctx.nodes[node];
    let boot = node_info.state.map(|state| &state.incarnation.boot);
    ctx.state.attempts.values().filter(move |attempt| &attempt.node == node_info.id && Some(&attempt.boot) == boot)
}

/// The sort key for the order in which fencing levels are tried. Levels without an unreliable device come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FenceLevelRank {
    has_unreliable_device: bool,
    level: usize,
}

impl FenceLevelRank {
    fn new(unreliable_devices: &UnreliableFenceDevices, levels: &[Vec<DeviceId>], level: usize) -> Self {
        let mut devices = levels.get(level).into_iter().flatten();
        Self {
            has_unreliable_device: devices.any(|device| unreliable_devices.reason_by_device.contains_key(device)),
            level,
        }
    }
}

/// The fencing level to try after `attempts`. None if no level is usable, or if all levels were tried and the pause
/// before the next round has not ended.
fn choose_fence_level(
    ctx: &PlanContext<'_>,
    unreliable_devices: &UnreliableFenceDevices,
    node: NodeIdx,
    levels: &[Vec<DeviceId>],
    attempts: &[&FenceAttempt],
) -> Option<usize> {
    let node_info = &ctx.nodes[node];
    let stored_document = node_info.state.and_then(|state| state.document.as_deref());
    let level_under_test = fence_level_under_test(ctx, node_info.id);
    let mut usable_levels = Vec::new();
    for (level, devices) in levels.iter().enumerate() {
        // A fencing level may have reported "off" for the node's current boot without being accepted as evidence. A
        // second try with the same level would not be accepted either.
        let has_reported_off = attempts
            .iter()
            .any(|attempt| attempt.level as usize == level && attempt.outcome == Some(FenceOutcome::Off));
        let has_shared_device = devices.iter().any(|device| unreliable_devices.shared_devices.contains_key(device));
        let has_fence_agent = devices.iter().any(|device| !is_watchdog(ctx.spec, stored_document, device));
        if level_under_test.is_none_or(|tested| tested == level)
            && has_fence_agent
            && !has_reported_off
            && !has_shared_device
        {
            usable_levels.push(FenceLevelRank::new(unreliable_devices, levels, level));
        }
    }
    usable_levels.sort();
    let first_level = usable_levels.first()?.level;
    let Some(last_attempt) = attempts.last() else { return Some(first_level) };
    if level_under_test.is_some() {
        return Some(first_level);
    }

    // If the node that ran the fence agent was lost during an attempt, the fencing level itself has not failed. Another
    // node tries the same level at once.
    let now_ms = ctx.state.now_ms;
    let was_executor_lost = last_attempt.outcome.is_none() && now_ms < last_attempt.deadline_ms;
    let last_rank = FenceLevelRank::new(unreliable_devices, levels, last_attempt.level as usize);
    if let Some(next) =
        usable_levels.iter().find(|rank| **rank > last_rank || (was_executor_lost && **rank == last_rank))
    {
        return Some(next.level);
    }
    let ended_ms = if last_attempt.outcome.is_some() { last_attempt.ended_ms } else { last_attempt.deadline_ms };
    (now_ms >= ended_ms.saturating_add(FENCING_RETRY_PAUSE_MS)).then_some(first_level)
}

/// The fencing level of `node` that an operator has asked to test, if any.
fn fence_level_under_test(ctx: &PlanContext<'_>, node: &NodeId) -> Option<usize> {
    ctx.state.overrides.values().find_map(|override_entry| match (&override_entry.scope, &override_entry.kind) {
        (OverrideScope::Node(name), OverrideKind::TestFence { level }) if name == node => Some(*level as usize),
        (OverrideScope::Node(_) | OverrideScope::Resource(_) | OverrideScope::Cluster, _) => None,
    })
}

/// Whether a node is unclean, and a way to prove it off is under way or has not been tried yet.
pub fn is_being_fenced(ctx: &PlanContext<'_>, node: NodeIdx) -> bool {
    let node_info = &ctx.nodes[node];
    let level_count = node_info.document.map_or(0, |document| document.fencing.len());
    let has_untried_level =
        node_info.needs_fence_attempt() && (1..level_count).contains(&fence_attempts_against(ctx, node).count());
    has_untried_level || (node_info.is_unclean() && matches!(unclean_node_verdict(ctx, node), InstanceVerdict::Wait(_)))
}

/// The verdict for a resource that may run on an unclean node.
pub fn lost_resource_verdict(ctx: &PlanContext<'_>, resource: &ResourceId, node: NodeIdx) -> InstanceVerdict {
    if ctx.waits_only_for_lease(resource, node) {
        return InstanceVerdict::Wait(Reason::NodeLost { node: ctx.nodes[node].id.clone() });
    }
    unclean_node_verdict(ctx, node)
}

/// The verdict for instances on an unclean node.
pub fn unclean_node_verdict(ctx: &PlanContext<'_>, node: NodeIdx) -> InstanceVerdict {
    let node_info = &ctx.nodes[node];
    match &node_info.fence_method {
        FenceMethod::Device => fencing_verdict(ctx, node),
        FenceMethod::Timeout => InstanceVerdict::Wait(Reason::NodeLost { node: node_info.id.clone() }),
        FenceMethod::Impossible(obstacle) => InstanceVerdict::Blocked(obstacle.to_reason(node_info.id)),
    }
}

/// Whether an unclean node cannot be fenced. That stays so during a retry, or the plan would change with each one.
pub fn is_fencing_failing(ctx: &PlanContext<'_>, node: NodeIdx) -> bool {
    matches!(unclean_node_verdict(ctx, node), InstanceVerdict::Blocked(_))
        || fence_attempts_against(ctx, node).any(|attempt| matches!(attempt.outcome, Some(FenceOutcome::Failed(_))))
}

/// The verdict for instances on a node that is to be fenced.
fn fencing_verdict(ctx: &PlanContext<'_>, node: NodeIdx) -> InstanceVerdict {
    let node_info = &ctx.nodes[node];
    let last_attempt = fence_attempts_against(ctx, node).next_back();
    let node = node_info.id.clone();
    if last_attempt.is_none()
        && let Some(reason) = shared_fence_device_block_reason(ctx, node_info.id)
    {
        return InstanceVerdict::Blocked(Reason::FencingFailed { node, why: reason });
    }
    match last_attempt.and_then(|last_attempt| last_attempt.outcome.as_ref()) {
        Some(FenceOutcome::Failed(reason) | FenceOutcome::Unknown(reason)) => {
            InstanceVerdict::Blocked(Reason::FencingFailed { node, why: reason.clone() })
        }
        Some(FenceOutcome::Off) | None => InstanceVerdict::Wait(Reason::Fencing { node }),
    }
}

/// The reason why a node is not fenced, if each of its fencing levels has a device that may switch off another node's
/// machine.
fn shared_fence_device_block_reason(ctx: &PlanContext<'_>, node: &NodeId) -> Option<String> {
    let unreliable_devices = UnreliableFenceDevices::new(ctx);
    let levels = &ctx.spec.nodes.get(node)?.fencing;
    let mut first_reason = None;
    for level in levels {
        let (device, why) = level.iter().find_map(|device| unreliable_devices.shared_devices.get_key_value(device))?;
        first_reason.get_or_insert_with(|| format!("{device} is not used: {why}"));
    }
    first_reason
}

/// Whether a fencing attempt may still succeed: it has no result yet, its deadline has not passed, and the node that
/// runs its fence agents is still online and has not restarted.
pub fn is_fence_attempt_in_progress(ctx: &PlanContext<'_>, attempt: &FenceAttempt) -> bool {
    let is_executor_online = ctx.node_indexes.get(&attempt.executor_node).is_some_and(|node| {
        let node_info = &ctx.nodes[*node];
        node_info.availability == NodeAvailability::Online
            && node_info.state.is_some_and(|state| state.incarnation == attempt.executor)
    });
    attempt.outcome.is_none() && ctx.state.now_ms < attempt.deadline_ms && is_executor_online
}

/// Chooses the executor, the node that runs the fence agents.
///
/// It is never the node to be fenced. The criteria, most important first: the leader hears the node; it need not be
/// fenced itself; it did not fail with this fencing level last time; its checks of these devices pass; it is no
/// witness; it holds few claims.
fn choose_fence_executor(
    ctx: &PlanContext<'_>,
    node_dependants: &NodeDependants<'_>,
    node_to_fence: NodeIdx,
    failed_executor: Option<&NodeId>,
    devices: &[DeviceId],
) -> Option<NodeIdx> {
    ctx.nodes
        .indexes()
        .filter(|node| *node != node_to_fence && ctx.nodes[*node].availability == NodeAvailability::Online)
        .min_by_key(|node| {
            let node_info = &ctx.nodes[*node];
            let has_failed_checks = node_info
                .state
                .is_some_and(|state| devices.iter().any(|device| state.bad_devices.contains_key(device)));
            (
                ctx.silent_nodes.contains(node),
                node_info.fence_reason.is_some(),
                failed_executor == Some(node_info.id),
                has_failed_checks,
                !node_info.can_run_resources,
                node_dependants.claim_counts[*node],
                *node,
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assign;
    use crate::testing::TestCluster;
    use std::sync::Arc;

    /// Builds a cluster in which the suspect node n2 runs db and has two fencing levels, and applies `change`. Returns
    /// the devices of the first fencing attempt against n2.
    fn first_attempt_devices(change: impl FnOnce(&mut TestCluster)) -> Option<Vec<DeviceId>> {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db"]).add_running(&["db@n2"]);
        cluster.state.feature_level = hafen_state::Feature::DistrustedDevices.level();
        let second_device = cluster.spec.devices["pdu-n2"].clone();
        cluster.spec.devices.insert("bmc-n2".into(), second_device);
        cluster.spec.nodes.get_mut("n2").unwrap().fencing = vec![vec!["pdu-n2".into()], vec!["bmc-n2".into()]];
        change(&mut cluster);
        cluster.sync_node_manifest("n2");
        cluster.suspect("n2");
        cluster.state.specs.insert(Default::default(), Arc::new(cluster.spec.clone()));
        let revision = hafen_model::Revision::new("a".repeat(40));
        let accepted_at = cluster.state.index;
        let target =
            hafen_state::Target { revision, spec: Default::default(), accepted_at, accepted_ms: 0, by: "ann".into() };
        cluster.state.target = Some(target);
        assign(&cluster.spec, &cluster.state).fence.into_iter().next().map(|decision| decision.devices)
    }

    fn give_same_address(cluster: &mut TestCluster, device_names: &[&str]) {
        for name in device_names {
            let device = cluster.spec.devices.get_mut(*name).unwrap();
            device.agent = "fence_ipmilan".into();
            device.params.insert("ip".into(), "192.0.2.21".into());
        }
    }

    fn distrust_devices(cluster: &mut TestCluster, devices: &[&str]) {
        let distrusted_devices = devices.iter().map(|name| (DeviceId::new(*name), "it reads off".to_owned()));
        cluster.state.distrusted_devices.insert("n3".into(), distrusted_devices.collect());
    }

    #[test]
    fn an_idle_lost_node_is_fenced_after_a_minute_unless_anything_is_in_maintenance() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db"]).add_running(&["db@n1"]).suspect("n2");
        let is_fenced = |cluster: &TestCluster| !assign(&cluster.spec, &cluster.state).fence.is_empty();
        assert!(!is_fenced(&cluster));
        cluster.state.now_ms += 60_000;
        assert!(is_fenced(&cluster));
        cluster.add_override(OverrideScope::Resource("db".into()), OverrideKind::Maintenance);
        assert!(!is_fenced(&cluster));
    }

    #[test]
    fn a_node_that_the_leader_does_not_hear_fences_nobody() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db"]).add_running(&["db@n2"]).suspect("n2");
        for (silent_node, executor) in [("n1", "n3"), ("n3", "n1")] {
            let plan = crate::assign_avoiding_silent_nodes(&cluster.spec, &cluster.state, &[silent_node.into()].into());
            assert_eq!(plan.fence[0].executor.as_str(), executor);
        }
    }

    #[test]
    fn an_idle_lost_node_is_fenced_at_once_if_a_join_waits_for_its_attempt() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.suspect("n3").add_fence_attempt("n1", 0, "n3");
        assert_eq!(assign(&cluster.spec, &cluster.state).fence, []);
        cluster.state.nodes.get_mut("n1").unwrap().membership = hafen_state::Membership::Joining;
        let decisions = assign(&cluster.spec, &cluster.state).fence;
        assert_eq!(Vec::from_iter(decisions.iter().map(|decision| decision.node.as_str())), ["n3"]);
    }

    #[test]
    fn a_lost_node_is_fenced_for_a_removed_service_whose_successor_it_has_probed() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["new", "old"]).add_running(&["old@n2"]).suspect("n2");
        cluster.spec.resources.remove("old");
        assert_eq!(assign(&cluster.spec, &cluster.state).fence, []);
        let (removed, added) = (["old".into()].into(), ["new".into()].into());
        cluster.state.replacements.push(hafen_state::Replacement { removed, added });
        assert_eq!(assign(&cluster.spec, &cluster.state).fence.len(), 1);
    }

    #[test]
    fn trusted_levels_come_first_and_untrusted_ones_are_the_fallback() {
        assert_eq!(first_attempt_devices(|_| {}), Some(vec!["pdu-n2".into()]));
        assert_eq!(
            first_attempt_devices(|cluster| distrust_devices(cluster, &["pdu-n2"])),
            Some(vec!["bmc-n2".into()])
        );
        assert_eq!(
            first_attempt_devices(|cluster| distrust_devices(cluster, &["pdu-n2", "bmc-n2"])),
            Some(vec!["pdu-n2".into()])
        );
    }

    /// Validation refuses a fencing device that switches another node's machine. But a cluster may still run a manifest
    /// that an older version accepted.
    #[test]
    fn a_device_that_switches_another_nodes_machine_is_never_used() {
        assert_eq!(
            first_attempt_devices(|cluster| give_same_address(cluster, &["pdu-n1", "pdu-n2"])),
            Some(vec!["bmc-n2".into()])
        );
        assert_eq!(first_attempt_devices(|cluster| give_same_address(cluster, &["pdu-n1", "pdu-n2", "bmc-n2"])), None);
    }
}
