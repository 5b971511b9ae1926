//! Decides which nodes to fence now, with which level, and from which node.
//!
//! Input: the [`PlanContext`] and the placements. Output: the attempts to start now, one per node at most.
//!
//! Rules:
//! - Fence only nodes on which a claim or a waiting start depends.
//! - Start no second attempt while one is open.
//! - After a failed attempt try the next level. Pause once all levels were tried.
//! - The executor is another Online node, if possible not the one that last failed with the same level.
//! - A node that was fenced too often within an hour stays off.
//! - Levels with untrusted devices come last: they prove nothing, but may end an instance that runs twice.
//! - Never use a device that may switch off another node's machine.
//!
//! Deliberately absent: the judgement of evidence. `State::apply` decides whether an attempt succeeded and counts.

use crate::Verdict;
use crate::index::{IndexVec, NodeIdx, ResourceIdx};
use crate::place::context::PlanContext;
use crate::place::nodes::{FenceMethod, NodeAvailability, is_watchdog};
use crate::place::score::has_other_eligible_node;
use hafen_model::{BootId, DeviceId, FenceWhen, FencingAction, Incarnation, InstanceId, NodeId, Reason};
use hafen_state::{
    AssignedPlacement, ClaimKey, FenceAttempt, FenceOutcome, OverrideKind, OverrideScope, PAUSE_BETWEEN_CYCLES_MS,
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

pub fn decide_fencing(
    ctx: &PlanContext<'_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> Vec<FenceDecision> {
    let is_fenceable =
        |node: &NodeIdx| ctx.nodes[*node].is_unclean() && ctx.nodes[*node].fence_method == FenceMethod::Device;
    if !ctx.nodes.indexes().any(|node| is_fenceable(&node)) {
        return Vec::new();
    }
    let dependencies = NodeDependencies::new(ctx, placements);
    let doubtful_devices = DoubtfulDevices::new(ctx);
    ctx.nodes
        .indexes()
        .filter(is_fenceable)
        .filter_map(|node| {
            next_attempt(ctx, &dependencies, &doubtful_devices, node, fencing_reason(ctx, &dependencies, node)?)
        })
        .collect()
}

/// Devices whose "off" is no evidence, and why.
struct DoubtfulDevices {
    untrusted: BTreeMap<DeviceId, String>,
    /// The untrusted devices that may switch off another node's machine.
    shared_devices: BTreeMap<DeviceId, String>,
}

impl DoubtfulDevices {
    fn new(ctx: &PlanContext<'_>) -> Self {
        let untrusted = ctx.state.untrusted_devices();
        let shared_devices = if untrusted.is_empty() { BTreeMap::new() } else { ctx.spec.shared_devices() };
        Self { untrusted, shared_devices }
    }
}

/// All nodes that must be proven off by a fencing attempt, even if no attempt can start now.
pub fn nodes_to_fence(
    ctx: &PlanContext<'_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> BTreeSet<NodeId> {
    let is_fenceable =
        |node: &NodeIdx| ctx.nodes[*node].is_unclean() && ctx.nodes[*node].fence_method == FenceMethod::Device;
    if !ctx.nodes.indexes().any(|node| is_fenceable(&node)) {
        return BTreeSet::new();
    }
    let dependencies = NodeDependencies::new(ctx, placements);
    ctx.nodes
        .indexes()
        .filter(is_fenceable)
        .filter(|node| fencing_reason(ctx, &dependencies, *node).is_some())
        .map(|node| ctx.nodes[node].id.clone())
        .collect()
}

/// Silent nodes that must be proven off because something depends on them. Any kind of evidence counts.
pub fn awaited_nodes(
    ctx: &PlanContext<'_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> BTreeSet<NodeId> {
    let is_silent = |node: &NodeIdx| ctx.nodes[*node].availability == NodeAvailability::Suspect;
    if !ctx.nodes.indexes().any(|node| is_silent(&node)) {
        return BTreeSet::new();
    }
    let dependencies = NodeDependencies::new(ctx, placements);
    // A node for which fencing was requested is awaited too, even if nothing depends on it.
    let is_requested = |node: NodeIdx| ctx.state.fence_request_reason(ctx.nodes[node].id).is_some();
    let is_awaited = |node: &NodeIdx| is_requested(*node) || fencing_reason(ctx, &dependencies, *node).is_some();
    let awaited = ctx.nodes.indexes().filter(is_silent).filter(is_awaited);
    awaited.map(|node| ctx.nodes[node].id.clone()).collect()
}

/// What depends on each node. Collected in one pass.
struct NodeDependencies<'a> {
    /// A claim on the node that another node could take over.
    movable_claim: IndexVec<NodeIdx, Option<&'a ClaimKey>>,
    /// A resource that is to start, but the node has not reported whether it runs there.
    waiting_resource: IndexVec<NodeIdx, Option<ResourceIdx>>,
    /// How many claims the node holds.
    claim_count: IndexVec<NodeIdx, usize>,
}

impl<'a> NodeDependencies<'a> {
    fn new(ctx: &PlanContext<'a>, placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>) -> Self {
        let node_count = ctx.nodes.len();
        let mut dependencies = Self {
            movable_claim: IndexVec::filled(None, node_count),
            waiting_resource: IndexVec::filled(None, node_count),
            claim_count: IndexVec::filled(0, node_count),
        };
        for (resource, resource_info) in ctx.resources.iter_enumerated() {
            for live_claim in &resource_info.claims {
                dependencies.claim_count[live_claim.node] += 1;
                if dependencies.movable_claim[live_claim.node].is_none()
                    && ctx.nodes[live_claim.node].is_unclean()
                    && has_other_eligible_node(ctx, resource, live_claim.node)
                {
                    dependencies.movable_claim[live_claim.node] = Some(live_claim.key);
                }
            }
        }
        ctx.orphan_claims.iter().for_each(|live_claim| dependencies.claim_count[live_claim.node] += 1);
        for resource in waiting_resources(ctx, placements) {
            for node in &ctx.resources[resource].unprobed_nodes {
                dependencies.waiting_resource[*node].get_or_insert(resource);
            }
        }
        dependencies
    }
}

/// Why a node must be proven off; None: nothing depends on it.
fn fencing_reason(ctx: &PlanContext<'_>, dependencies: &NodeDependencies<'_>, node: NodeIdx) -> Option<String> {
    let node_info = &ctx.nodes[node];
    if let Some(reason) = &node_info.fence_reason {
        return Some(reason.clone());
    }
    let suspicion_reason = || {
        node_info.state.and_then(|state| state.suspicion.as_ref()).map_or("not heard", |suspicion| &suspicion.reason)
    };
    match ctx.spec.cluster.fencing.when {
        FenceWhen::Always => return Some(suspicion_reason().to_owned()),
        FenceWhen::Needed => {}
    }
    if let Some(state) = node_info.state
        && state.fenced_boots.contains(&state.incarnation.boot)
    {
        return Some("it was proven off, but sends heartbeats".into());
    }
    if let Some(key) = dependencies.movable_claim[node] {
        return Some(format!("{}; it may run {}", suspicion_reason(), key.instance));
    }
    let resource = dependencies.waiting_resource[node]?;
    Some(format!(
        "{}; {} cannot start before it is certain that it does not run there",
        suspicion_reason(),
        ctx.resources[resource].id
    ))
}

/// Resources with an instance that should start.
fn waiting_resources(
    ctx: &PlanContext<'_>,
    placements: &BTreeMap<InstanceId, Option<AssignedPlacement>>,
) -> BTreeSet<ResourceIdx> {
    let mut waiting = BTreeSet::new();
    for (id, assigned) in placements {
        let (Some(&resource), Some(assigned)) = (ctx.resource_indexes.get(&id.resource), assigned) else { continue };
        let has_claim_there =
            ctx.claims_of(resource, id.number).iter().any(|live_claim| live_claim.key.node == assigned.node);
        if !has_claim_there && ctx.resources[resource].is_managed {
            waiting.insert(resource);
        }
    }
    waiting
}

fn next_attempt(
    ctx: &PlanContext<'_>,
    dependencies: &NodeDependencies<'_>,
    doubtful_devices: &DoubtfulDevices,
    node: NodeIdx,
    reason: String,
) -> Option<FenceDecision> {
    let node_info = &ctx.nodes[node];
    let state = node_info.state?;
    let now_ms = ctx.state.now_ms;
    let boot = &state.incarnation.boot;
    let stored_document = state.document.as_ref();
    let levels = stored_document
        .map(|stored_document| &stored_document.node.fencing)
        .or(node_info.document.map(|document| &document.fencing))?;
    let attempts: Vec<&FenceAttempt> =
        ctx.state.attempts.values().filter(|attempt| &attempt.node == node_info.id && &attempt.boot == boot).collect();
    if attempts.iter().any(|attempt| is_attempt_open(ctx, attempt)) {
        return None;
    }
    // This level already reported this boot as off, but the boot was not proven off. A second try would prove nothing
    // either.
    let already_reported_off = |level: usize| {
        attempts.iter().any(|attempt| attempt.level as usize == level && attempt.outcome == Some(FenceOutcome::Off))
    };
    let level_under_test = tested_level(ctx, node_info.id);
    let is_usable = |level: usize| {
        let devices = &levels[level];
        level_under_test.is_none_or(|level_under_test| level_under_test == level)
            && !already_reported_off(level)
            && !devices.is_empty()
            && !devices.iter().any(|device| doubtful_devices.shared_devices.contains_key(device))
            && !devices
                .iter()
                .all(|device| is_watchdog(ctx.spec, stored_document.map(|document| &document.devices), device))
    };
    // The position of a level in one round through all levels: trusted levels first.
    let level_rank = |level: usize| {
        let is_untrusted = levels
            .get(level)
            .is_some_and(|devices| devices.iter().any(|device| doubtful_devices.untrusted.contains_key(device)));
        (is_untrusted, level)
    };
    let mut ordered_levels: Vec<usize> = (0..levels.len()).filter(|level| is_usable(*level)).collect();
    ordered_levels.sort_by_key(|level| level_rank(*level));
    let last_attempt = attempts.last();
    // If the executor was lost during an attempt, the attempt says nothing about the level. Another executor tries the
    // same level at once.
    let lost_its_executor = |attempt: &&&FenceAttempt| attempt.outcome.is_none() && now_ms < attempt.deadline_ms;
    let next_level = match (level_under_test, last_attempt) {
        (Some(_), _) | (None, None) => ordered_levels.first(),
        (None, Some(last_attempt)) => {
            let (retries_level, last_rank) =
                (lost_its_executor(&last_attempt), level_rank(last_attempt.level as usize));
            ordered_levels
                .iter()
                .find(|level| level_rank(**level) > last_rank || (retries_level && level_rank(**level) == last_rank))
        }
    };
    let level = match (next_level, last_attempt) {
        (Some(level), _) => *level,
        (None, None) => return None,
        (None, Some(last_attempt)) => {
            let ended_ms =
                if last_attempt.outcome.is_some() { last_attempt.ended_ms } else { last_attempt.deadline_ms };
            if now_ms < ended_ms.saturating_add(PAUSE_BETWEEN_CYCLES_MS) {
                return None;
            }
            *ordered_levels.first()?
        }
    };
    let failed_executor =
        attempts.iter().rev().find(|attempt| attempt.level as usize == level).map(|attempt| &attempt.executor_node);
    let executor = choose_executor(ctx, dependencies, node, failed_executor, &levels[level])?;
    let policy = &ctx.spec.cluster.fencing;
    let action =
        if policy.quarantines_after(state.recent_fences(now_ms) + 1) { FencingAction::Off } else { policy.action };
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

/// The level that an operator wants to test.
fn tested_level(ctx: &PlanContext<'_>, node: &NodeId) -> Option<usize> {
    ctx.state.overrides.values().find_map(|override_entry| match (&override_entry.scope, &override_entry.kind) {
        (OverrideScope::Node(name), OverrideKind::TestFence { level }) if name == node => Some(*level as usize),
        (OverrideScope::Node(_) | OverrideScope::Resource(_) | OverrideScope::Cluster, _) => None,
    })
}

/// The verdict for instances on a node that is to be fenced.
pub fn fencing_verdict(ctx: &PlanContext<'_>, node: NodeIdx) -> Verdict {
    let node_info = &ctx.nodes[node];
    let boot = node_info.state.map(|state| &state.incarnation.boot);
    let attempts =
        || ctx.state.attempts.values().filter(|attempt| &attempt.node == node_info.id && Some(&attempt.boot) == boot);
    let last_attempt = attempts().next_back();
    let node = node_info.id.clone();
    if last_attempt.is_none()
        && let Some(reason) = shared_devices_reason(ctx, node_info.id)
    {
        return Verdict::Blocked(Reason::FencingFailed { node, why: reason });
    }
    match last_attempt.and_then(|last_attempt| last_attempt.outcome.as_ref()) {
        Some(FenceOutcome::Failed(reason) | FenceOutcome::Unknown(reason)) => {
            Verdict::Blocked(Reason::FencingFailed { node, why: reason.clone() })
        }
        Some(FenceOutcome::Off) | None => Verdict::Wait(Reason::Fencing { node }),
    }
}

/// Why no attempt is made, if every level of the node may switch off another node's machine.
fn shared_devices_reason(ctx: &PlanContext<'_>, node: &NodeId) -> Option<String> {
    let doubtful_devices = DoubtfulDevices::new(ctx);
    let levels = &ctx.spec.nodes.get(node)?.fencing;
    let shared_device_of = |level: &Vec<DeviceId>| {
        level
            .iter()
            .find_map(|device| Some(format!("{device} is not used: {}", doubtful_devices.shared_devices.get(device)?)))
    };
    levels.iter().map(shared_device_of).collect::<Option<Vec<String>>>()?.into_iter().next()
}

/// Whether an attempt may still succeed: it has no result yet, its deadline has not passed, and its executor is still
/// there.
pub fn is_attempt_open(ctx: &PlanContext<'_>, attempt: &FenceAttempt) -> bool {
    let is_executor_online = ctx.node_indexes.get(&attempt.executor_node).is_some_and(|node| {
        let node_info = &ctx.nodes[*node];
        node_info.availability == NodeAvailability::Online
            && node_info.state.is_some_and(|state| state.incarnation == attempt.executor)
    });
    attempt.outcome.is_none() && ctx.state.now_ms < attempt.deadline_ms && is_executor_online
}

/// Chooses the executor, the node that runs the fence agents.
///
/// It is never the victim. The planner prefers a node that is not to be fenced itself, did not fail with this level
/// before, has no failed checks of these devices, runs resources, and holds few claims, in this order.
fn choose_executor(
    ctx: &PlanContext<'_>,
    dependencies: &NodeDependencies<'_>,
    victim: NodeIdx,
    failed_executor: Option<&NodeId>,
    devices: &[DeviceId],
) -> Option<NodeIdx> {
    ctx.nodes
        .indexes()
        .filter(|node| *node != victim && ctx.nodes[*node].availability == NodeAvailability::Online)
        .min_by_key(|node| {
            let node_info = &ctx.nodes[*node];
            let has_failed_checks = node_info
                .state
                .is_some_and(|state| devices.iter().any(|device| state.bad_devices.contains_key(device)));
            (
                node_info.fence_reason.is_some(),
                failed_executor == Some(node_info.id),
                has_failed_checks,
                !node_info.can_run_resources,
                dependencies.claim_count[*node],
                *node,
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assign;
    use crate::testing::TestCluster;
    use hafen_state::SECTIONS_LEVEL;
    use std::sync::Arc;

    /// The devices of the first attempt against n2, which runs db and has two levels.
    fn first_attempt_devices(change: impl FnOnce(&mut TestCluster)) -> Option<Vec<DeviceId>> {
        let mut w = TestCluster::new(&["n1", "n2", "n3"]);
        w.add_resources(&["db"]).add_running(&["db@n2"]);
        w.state.feature_level = SECTIONS_LEVEL;
        let second_device = w.spec.devices["pdu-n2"].clone();
        w.spec.devices.insert("bmc-n2".into(), second_device);
        w.spec.nodes.get_mut("n2").unwrap().fencing = vec![vec!["pdu-n2".into()], vec!["bmc-n2".into()]];
        change(&mut w);
        w.sync_document("n2");
        w.suspect("n2");
        w.state.specs.insert(Default::default(), Arc::new(w.spec.clone()));
        let (revision, accepted_at) = (hafen_model::Revision::new("a".repeat(40)), w.state.index);
        let target =
            hafen_state::Target { revision, spec: Default::default(), accepted_at, accepted_ms: 0, by: "ann".into() };
        w.state.target = Some(target);
        assign(&w.spec, &w.state).fence.into_iter().next().map(|decision| decision.devices)
    }

    fn distrust(w: &mut TestCluster, devices: &[&str]) {
        let distrusted = devices.iter().map(|name| (DeviceId::new(*name), "it reads off".to_owned()));
        w.state.distrusted_devices.insert("n3".into(), distrusted.collect());
    }

    #[test]
    fn trusted_levels_come_first_and_untrusted_ones_are_the_fallback() {
        assert_eq!(first_attempt_devices(|_| {}), Some(vec!["pdu-n2".into()]));
        assert_eq!(first_attempt_devices(|w| distrust(w, &["pdu-n2"])), Some(vec!["bmc-n2".into()]));
        assert_eq!(first_attempt_devices(|w| distrust(w, &["pdu-n2", "bmc-n2"])), Some(vec!["pdu-n2".into()]));
    }

    /// A cluster may still run a manifest that was accepted before such devices were refused.
    #[test]
    fn a_device_that_switches_another_nodes_machine_is_never_used() {
        let share_address = |w: &mut TestCluster, names: &[&str]| {
            for name in names {
                let device = w.spec.devices.get_mut(*name).unwrap();
                device.agent = "fence_ipmilan".into();
                device.params.insert("ip".into(), "192.0.2.21".into());
            }
        };
        assert_eq!(first_attempt_devices(|w| share_address(w, &["pdu-n1", "pdu-n2"])), Some(vec!["bmc-n2".into()]));
        assert_eq!(first_attempt_devices(|w| share_address(w, &["pdu-n1", "pdu-n2", "bmc-n2"])), None);
    }
}
