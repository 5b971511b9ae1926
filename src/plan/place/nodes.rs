//! Classifies nodes: which may be given instances, which are unclean, which can be fenced.
//!
//! Input: spec and state. Output: one [`NodeInfo`] per node that either of them knows, in order of name. All later
//! steps refer to a node by its index in that list.
//!
//! Invariants: only an Online node with a document, whose role runs resources and which is neither drained, in
//! maintenance, in standby nor about to be fenced, is [`NodeInfo::fit`].
//!
//! Deliberately absent: the decision to fence a node. It needs the placement (see `fencing`).

use super::instances::World;
use super::score::has_alternative_to;
use crate::pacemaker::remote::Reach;
use hafen_model::{DeviceId, FenceWhen, Node, NodeId, NodeRole, QuorumLoss, Reason, ResourceId, Spec};
use hafen_state::{Failure, Membership, NodeState, Override, OverrideKind, Scope, State};
use std::collections::{BTreeMap, BTreeSet};

pub struct NodeInfo<'a> {
    pub id: &'a NodeId,
    /// The node's document in the wanted spec, else the copy kept in the state.
    pub document: Option<&'a Node>,
    pub state: Option<&'a NodeState>,
    pub class: Class,
    /// Why the node gets no instances; None: it may get some.
    pub unfit: Option<Unfit<'a>>,
    /// The node is in maintenance: the planner leaves alone what runs there.
    pub maintenance: bool,
    /// Why the node must be fenced even if it still sends heartbeats: a failed operation, a request, a lost ticket or
    /// the lost quorum.
    pub doomed: Option<String>,
    pub ability: Ability,
    /// Its role runs resources. Before a resource starts anywhere, this node must report whether it runs there.
    pub may_have_run: bool,
    /// Set for a remote node, which exists only as long as its connection runs.
    pub reach: Option<Reach>,
}

impl NodeInfo<'_> {
    pub fn fit(&self) -> bool {
        self.unfit.is_none()
    }
    /// Whether the node gets no action but fencing, because it is silent or about to be fenced.
    pub fn unclean(&self) -> bool {
        self.class == Class::Suspect || self.doomed.is_some()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Online,
    Joining,
    /// Silent: any resource may still run there.
    Suspect,
    /// The node never joined, has left, or was proven off.
    Gone,
}

#[derive(Debug, Clone)]
pub enum Unfit<'a> {
    Unlisted,
    Witness,
    NotOnline(Class),
    Drained(&'a Override),
    Standby(&'a ResourceId),
    Maintenance,
    Doomed,
    /// A remote node whose connection does not run and is not going to.
    Unconnected,
    /// A remote node, but the resource may run only on full cluster members.
    Remote,
}

/// How a lost node could be proven off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ability {
    /// By a fencing attempt: the node has levels to try.
    Attempt,
    /// Without an attempt: its watchdog lease ends, or `assumeOff` applies.
    ByItself,
    Impossible(String),
}

/// The classified nodes, in order of name.
pub fn classify<'a>(spec: &'a Spec, state: &'a State) -> Vec<NodeInfo<'a>> {
    let names: BTreeSet<&NodeId> = spec.nodes.keys().chain(state.nodes.keys()).collect();
    let all_in_maintenance = cluster_in_maintenance(state);
    let mut overrides: BTreeMap<&NodeId, Vec<&'a Override>> = BTreeMap::new();
    for o in state.overrides.values().filter(|o| in_force(state, o)) {
        if let Scope::Node(node) = &o.scope {
            overrides.entry(node).or_default().push(o);
        }
    }
    let of = |id| overrides.get(id).map_or(&[][..], Vec::as_slice);
    let mut nodes: Vec<NodeInfo<'a>> =
        names.into_iter().map(|id| describe(spec, state, id, of(id), all_in_maintenance)).collect();
    standby(spec, state, &mut nodes);
    nodes
}

/// Whether an override has not expired.
pub fn in_force(state: &State, o: &Override) -> bool {
    o.expires_ms.is_none_or(|until| state.now_ms < until)
}

pub fn cluster_in_maintenance(state: &State) -> bool {
    state
        .overrides
        .values()
        .any(|o| o.scope == Scope::Cluster && matches!(o.kind, OverrideKind::Maintenance) && in_force(state, o))
}

/// Whether the flags of a record still count: they expire with the failure that set them.
pub fn remembered(spec: &Spec, state: &State, resource: &ResourceId, last_failure_ms: u64) -> bool {
    let Some(resource) = spec.resources.get(resource) else { return false };
    let timeout_ms = resource.failure.timeout.as_millis() as u64;
    timeout_ms == 0 || state.now_ms < last_failure_ms.saturating_add(timeout_ms)
}

fn describe<'a>(
    spec: &'a Spec,
    state: &'a State,
    id: &'a NodeId,
    overrides: &[&'a Override],
    all_in_maintenance: bool,
) -> NodeInfo<'a> {
    let node = state.nodes.get(id);
    let kept = node.and_then(|node| node.document.as_deref());
    let class = match node.map(|node| node.membership) {
        Some(Membership::Online) => Class::Online,
        Some(Membership::Joining) => Class::Joining,
        Some(Membership::Suspect) => Class::Suspect,
        Some(Membership::Fenced | Membership::Left) | None => Class::Gone,
    };
    let maintenance = all_in_maintenance || overrides.iter().any(|o| matches!(o.kind, OverrideKind::Maintenance));
    let drained = overrides.iter().copied().find(|o| empties(&o.kind));
    let listed = spec.nodes.get(id);
    let unfit = match (listed, class, drained) {
        (None, _, _) => Some(Unfit::Unlisted),
        (Some(document), _, _) if !document.role.runs_resources() => Some(Unfit::Witness),
        (Some(_), Class::Joining | Class::Suspect | Class::Gone, _) => Some(Unfit::NotOnline(class)),
        (Some(_), Class::Online, Some(drained)) => Some(Unfit::Drained(drained)),
        (Some(_), Class::Online, None) if maintenance => Some(Unfit::Maintenance),
        (Some(_), Class::Online, None) => None,
    };
    let document = listed.or(kept.map(|kept| &kept.node));
    NodeInfo {
        id,
        document,
        state: node,
        class,
        unfit,
        maintenance,
        doomed: None,
        ability: match state.without_quorum && class != Class::Online {
            true => Ability::Impossible("there is no quorum".into()),
            false => match ability(spec, node, document) {
                // If no lease can prove the node off, report that instead of waiting forever.
                Ability::ByItself if class == Class::Suspect && policy_needs_lease(spec) && state.is_acted_on() => {
                    state.lease_evidence(id).map_or_else(Ability::Impossible, |_| Ability::ByItself)
                }
                other => other,
            },
        },
        may_have_run: document.is_none_or(|document| document.role.runs_resources()),
        reach: document.filter(|document| document.role == NodeRole::Remote).map(|_| Reach {
            connection: None,
            container: None,
            reset: false,
        }),
    }
}

/// Whether [`Ability::ByItself`] means the end of a lease; otherwise it means the assumption `assumeOff`.
fn policy_needs_lease(spec: &Spec) -> bool {
    spec.cluster.fencing.enabled
}

/// Whether an override removes all instances from a node.
fn empties(kind: &OverrideKind) -> bool {
    matches!(kind, OverrideKind::Drain | OverrideKind::Shutdown | OverrideKind::Disarm)
}

fn ability(spec: &Spec, node: Option<&NodeState>, document: Option<&Node>) -> Ability {
    let policy = &spec.cluster.fencing;
    if !policy.enabled {
        return match policy.assume_off {
            Some(_) => Ability::ByItself,
            None => Ability::Impossible("fencing is disabled".into()),
        };
    }
    let levels = document.map(|document| document.fencing.as_slice()).unwrap_or_default();
    let kept = node.and_then(|node| node.document.as_ref());
    let by_watchdog =
        |level: &Vec<DeviceId>| level.iter().all(|device| is_watchdog(spec, kept.map(|k| &k.devices), device));
    match levels.iter().any(|level| !level.is_empty()) {
        false => Ability::Impossible("it has no fencing devices".into()),
        true if levels.iter().filter(|level| !level.is_empty()).all(by_watchdog) => Ability::ByItself,
        true => Ability::Attempt,
    }
}

/// Whether a device of a node is its watchdog.
pub fn is_watchdog(
    spec: &Spec,
    kept: Option<&BTreeMap<DeviceId, hafen_model::FencingDevice>>,
    device: &DeviceId,
) -> bool {
    kept.and_then(|kept| kept.get(device))
        .or_else(|| spec.devices.get(device))
        .is_some_and(hafen_model::FencingDevice::is_watchdog)
}

/// Marks the nodes that must be fenced whatever runs there.
///
/// These are Online nodes with a failure that only fencing can end, nodes for which somebody requested fencing, and
/// nodes that lost a ticket. Another node must be Online, unless `when` is `Always`. Without the quorum, `quorumLoss:
/// Fence` marks every Online node.
pub fn doom(world: &mut World<'_>) {
    nothing_to_protect(world);
    let online = world.nodes.iter().filter(|info| info.class == Class::Online).count();
    let (mut asked, mut failed) = (asked_by_hand(world.state), failed_for_good(world));
    for (node, why) in &world.forfeited {
        asked.entry(world.nodes[*node].id).or_insert_with(|| why.clone());
    }
    let always = world.spec.cluster.fencing.when == FenceWhen::Always;
    let fences_itself = fences_itself(world);
    for (place, info) in world.nodes.iter_mut().enumerate() {
        // A guest is not powered off: its container is restarted instead.
        let is_guest = info.reach.is_some_and(|reach| reach.container.is_some());
        if info.class == Class::Gone || info.ability != Ability::Attempt || is_guest {
            continue;
        }
        let heard = info.class == Class::Online;
        let others = online > usize::from(heard);
        let failed = failed.remove(&place).filter(|_| heard && world.state.may_fence_for_failure(info.id));
        let alone = || (heard && fences_itself).then(|| "no quorum".to_owned());
        if let Some(why) = asked.remove(info.id).or(failed).filter(|_| others || always).or_else(alone) {
            info.doomed = Some(why);
            info.unfit.get_or_insert(Unfit::Doomed);
        }
    }
}

impl World<'_> {
    /// Why a claim with this failure waits for an operator.
    pub fn why_blocked(&self, failure: &Failure, node: usize) -> Reason {
        let name = self.nodes[node].id;
        if failure.fence && !self.state.may_fence_for_failure(name) {
            let text = failure.text.trim_end_matches([':', ' ']);
            return Reason::FailedBlocked {
                what: format!("{text}; {name} is not fenced, because the quorum needs it"),
            };
        }
        Reason::FailedBlocked { what: failure.text.clone() }
    }
}

/// Whether this part of the cluster has lost the quorum and must therefore fence its own nodes (`quorumLoss: Fence`).
fn fences_itself(world: &World<'_>) -> bool {
    world.state.without_quorum && world.spec.cluster.quorum_loss == QuorumLoss::Fence
}

/// Prevents fencing with `when: Always` if no resource is managed, because fencing would protect nothing.
fn nothing_to_protect(world: &mut World<'_>) {
    if world.spec.cluster.fencing.when == FenceWhen::Always && !world.res.iter().any(|res| res.managed) {
        for info in world.nodes.iter_mut().filter(|info| info.ability == Ability::Attempt) {
            info.ability = Ability::Impossible("nothing is managed".into());
        }
    }
}

fn asked_by_hand(state: &State) -> BTreeMap<&NodeId, String> {
    let mut asked = BTreeMap::new();
    for o in state.overrides.values().filter(|o| o.kind.is_fence() && in_force(state, o)) {
        if let Scope::Node(node) = &o.scope {
            asked
                .entry(node)
                .or_insert_with(|| Reason::Override { by: o.by.clone(), reason: o.reason.clone() }.to_string());
        }
    }
    for (node, condemned) in &state.condemned {
        if state.nodes.get(node).is_some_and(|known| known.incarnation.boot == condemned.boot) {
            asked.entry(node).or_insert_with(|| condemned.why.clone());
        }
    }
    asked
}

/// By node: the failure for which it must be fenced. If no other node may run the resource, the resource is blocked
/// instead.
fn failed_for_good(world: &World<'_>) -> BTreeMap<usize, String> {
    let always = world.spec.cluster.fencing.when == FenceWhen::Always;
    let mut failed = BTreeMap::new();
    for (place, res) in world.res.iter().enumerate() {
        for live in res.claims.iter().filter(|live| !world.is_mended_around(place, live)) {
            let failure = live.claim.failure.as_ref().filter(|failure| failure.fence && !failure.blocked);
            if let Some(failure) = failure.filter(|_| always || has_alternative_to(world, place, live.node)) {
                failed.entry(live.node).or_insert_with(|| format!("{}: {}", live.key.instance, failure.text));
            }
        }
    }
    failed
}

/// Applies `onFail: Standby`: the node gets no instances until the failure is cleaned up or expires.
fn standby<'a>(spec: &'a Spec, state: &'a State, nodes: &mut [NodeInfo<'a>]) {
    for (key, record) in state.history.iter().filter(|(_, record)| record.standby) {
        if !remembered(spec, state, &key.instance.resource, record.last_failure_ms) {
            continue;
        }
        if let Ok(node) = nodes.binary_search_by(|node| node.id.cmp(&key.node)) {
            nodes[node].unfit.get_or_insert(Unfit::Standby(&key.instance.resource));
        }
    }
}
