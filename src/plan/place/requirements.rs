//! Revokes placements with unmet requirements, and lists what must be true before each start.
//!
//! After the [`Placer`] has placed everything, this module takes the node away from each instance that depends on
//! something that runs nowhere. It also computes the [`preconditions`] of the assignment, which `State::apply` checks
//! before it grants a claim.
//!
//! Invariant: afterwards no instance is assigned whose mandatory predecessor is assigned nowhere.

use crate::index::{ColocationIdx, IndexVec, NodeIdx, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::PlanContext;
use crate::place::order_edges::{InstancePairing, OrderEdge, group_requirement_alternatives};
use crate::place::placer::{PlacedInstance, Placer};
use hafen_model::compat::ColocationPartnerState;
use hafen_model::{OrderAction, Reason, Role};
use hafen_state::{Precondition, RequiredInstanceState};
use std::collections::BTreeSet;

/// Revokes placements and promotions whose requirements are not met, and repeats until nothing changes.
///
/// Each round revokes at least one instance or promotion, so the loop ends. Later rounds check only the rules that
/// depend on a placement unit that changed.
pub fn enforce_requirements(placer: &mut Placer<'_, '_>, orderings: &[OrderEdge]) {
    let mut rules: Vec<PlacementRule<'_>> =
        group_requirement_alternatives(orderings).into_iter().map(PlacementRule::Order).collect();
    let available_nodes = placer.ctx.nodes.iter_enumerated().filter(|(_, node_info)| node_info.is_available());
    rules.extend(available_nodes.filter_map(|(node, node_info)| {
        Some(PlacementRule::RemoteConnection(node, node_info.remote_node_access?.connection?))
    }));
    rules.extend(
        placer
            .colocations
            .indexes()
            .filter(|edge| placer.colocations[*edge].score.is_infinite())
            .map(PlacementRule::Colocation),
    );
    if !placer.ctx.quirks.has(Quirk::GroupsMayStartPartially) {
        let groups = placer.ctx.spec.groups.keys().map(|group| placer.ctx.members(group));
        rules.extend(groups.filter(|members| members.len() > 1).map(PlacementRule::AllGroupMembersRun));
    }
    let mut rules_by_unit: IndexVec<PlacementUnitIdx, Vec<usize>> =
        IndexVec::filled(Vec::new(), placer.ctx.units.len());
    for (rule_index, rule) in rules.iter().enumerate() {
        for unit in rule.units_depended_on(placer) {
            rules_by_unit[unit].push(rule_index);
        }
    }
    let mut pending_rules: BTreeSet<usize> = (0..rules.len()).collect();
    let mut next_round_rules = BTreeSet::new();
    while !pending_rules.is_empty() {
        while let Some(rule_index) = pending_rules.pop_first() {
            for unit in rules[rule_index].enforce(placer) {
                for &affected_rule in &rules_by_unit[unit] {
                    if affected_rule > rule_index {
                        pending_rules.insert(affected_rule);
                    } else {
                        next_round_rules.insert(affected_rule);
                    }
                }
            }
        }
        std::mem::swap(&mut pending_rules, &mut next_round_rules);
    }
}

/// A condition without which a placement unit, or some of its members, cannot run.
enum PlacementRule<'l> {
    /// At least one of these orders must be satisfied.
    Order(Vec<&'l OrderEdge>),
    /// A mandatory colocation.
    Colocation(ColocationIdx),
    /// A remote node needs its connection.
    RemoteConnection(NodeIdx, ResourceIdx),
    /// The members of a group start only if all of them can run. Members that were already running keep running.
    AllGroupMembersRun(Vec<ResourceIdx>),
}

impl PlacementRule<'_> {
    /// The placement units that the rule depends on.
    fn units_depended_on(&self, placer: &Placer<'_, '_>) -> Vec<PlacementUnitIdx> {
        match self {
            Self::Order(alternatives) => {
                alternatives.iter().map(|ordering| placer.ctx.placement_unit_of[ordering.first]).collect()
            }
            Self::Colocation(edge) => vec![placer.colocations[*edge].colocated_with],
            Self::RemoteConnection(_, connection) => vec![placer.ctx.placement_unit_of[*connection]],
            Self::AllGroupMembersRun(members) => {
                let units: BTreeSet<PlacementUnitIdx> =
                    members.iter().map(|member| placer.ctx.placement_unit_of[*member]).collect();
                units.into_iter().collect()
            }
        }
    }

    /// Applies the rule. Returns the placement units that lost an instance or a promotion.
    fn enforce(&self, placer: &mut Placer<'_, '_>) -> Vec<PlacementUnitIdx> {
        match self {
            Self::Order(alternatives) => enforce_order(placer, alternatives).into_iter().collect(),
            Self::Colocation(edge) => enforce_colocation(placer, *edge).into_iter().collect(),
            Self::RemoteConnection(node, connection) => revoke_on_disconnected_node(placer, *node, *connection),
            Self::AllGroupMembersRun(members) => prevent_partial_group_start(placer, members),
        }
    }
}

/// What must be running or promoted before an instance may act. Returns two lists: the preconditions of its start, and
/// those of its promotion.
pub fn preconditions(
    placer: &Placer<'_, '_>,
    requirements: &[(&OrderEdge, PlacedPredecessors)],
    instance: &PlacedInstance,
) -> (Vec<Precondition>, Vec<Precondition>) {
    let mut before_start = Vec::new();
    let mut before_promote = Vec::new();
    let mut satisfied_alternatives_ids = BTreeSet::new();
    for (ordering, predecessors) in requirements {
        if ordering.alternatives_group_id.is_some()
            && satisfied_alternatives_ids.contains(&ordering.alternatives_group_id)
        {
            continue;
        }
        let Some((number, node)) = predecessors.predecessor_for(ordering, instance) else { continue };
        satisfied_alternatives_ids.insert(ordering.alternatives_group_id);
        let first_id = placer.ctx.instance_id(ordering.first, number);
        let required_state = if ordering.waits_for_promotion() {
            RequiredInstanceState::Promoted
        } else {
            RequiredInstanceState::Running
        };
        let precondition =
            Precondition { instance: first_id, node: Some(placer.ctx.nodes[node].id.clone()), phase: required_state };
        let action_preconditions = match ordering.then_action {
            OrderAction::Promote => &mut before_promote,
            OrderAction::Start | OrderAction::Stop | OrderAction::Demote => &mut before_start,
        };
        if !action_preconditions.contains(&precondition) {
            action_preconditions.push(precondition);
        }
    }
    (before_start, before_promote)
}

/// The placed instances of an order's `first` resource, sorted both by replica number and by node for fast lookup.
pub struct PlacedPredecessors {
    by_number: Vec<(Option<u32>, NodeIdx)>,
    by_node: Vec<(NodeIdx, Option<u32>)>,
}

impl PlacedPredecessors {
    pub fn new(placer: &Placer<'_, '_>, ordering: &OrderEdge) -> Self {
        let unit = placer.ctx.placement_unit_of[ordering.first];
        let position = placer.ctx.position_in_unit(ordering.first);
        let running_instances = placer.placements[unit].iter().flatten().filter(|instance| {
            instance.running_member_count > position && (!ordering.waits_for_promotion() || instance.is_promoted)
        });
        let mut by_number: Vec<_> =
            running_instances.filter_map(|instance| Some((instance.number, instance.node?))).collect();
        let mut by_node: Vec<_> = by_number.iter().map(|(number, node)| (*node, *number)).collect();
        by_number.sort_unstable();
        by_node.sort_unstable();
        Self { by_number, by_node }
    }

    /// The instance of the order's `first` resource that `instance` depends on, as replica number and node. One on the
    /// same node is preferred.
    fn predecessor_for(&self, ordering: &OrderEdge, instance: &PlacedInstance) -> Option<(Option<u32>, NodeIdx)> {
        match ordering.pairing {
            InstancePairing::All if self.by_number.len() < ordering.min_instances.unwrap_or(1) as usize => None,
            InstancePairing::SameInstance => {
                let candidate =
                    self.by_number.get(self.by_number.partition_point(|(number, _)| *number < instance.number))?;
                (candidate.0 == instance.number).then_some(*candidate)
            }
            InstancePairing::SameNode => self.on_node(instance.node),
            InstancePairing::All => self.on_node(instance.node).or_else(|| self.by_number.first().copied()),
        }
    }

    fn on_node(&self, node: Option<NodeIdx>) -> Option<(Option<u32>, NodeIdx)> {
        let node = node?;
        let &(found_node, number) = self.by_node.get(self.by_node.partition_point(|(other, _)| *other < node))?;
        (found_node == node).then_some((number, node))
    }
}

fn enforce_order(placer: &mut Placer<'_, '_>, alternatives: &[&OrderEdge]) -> Option<PlacementUnitIdx> {
    let ctx = placer.ctx;
    let ordering = alternatives.first()?;
    let predecessors: Vec<(&OrderEdge, PlacedPredecessors)> =
        alternatives.iter().map(|ordering| (*ordering, PlacedPredecessors::new(placer, ordering))).collect();
    let revocation_scope = if ordering.then_action == OrderAction::Promote {
        RevocationScope::Promotion
    } else {
        RevocationScope::Placement
    };
    let make_reason = || Reason::After {
        instance: ctx.representative_instance(ordering.first),
        role: ordering.waits_for_promotion().then_some(Role::Promoted),
    };
    let unit = ctx.placement_unit_of[ordering.then];
    revoke_placements(placer, unit, ctx.position_in_unit(ordering.then), revocation_scope, make_reason, |instance| {
        let has_predecessor = predecessors
            .iter()
            .any(|(ordering, predecessors)| predecessors.predecessor_for(ordering, instance).is_some());
        // An order that is not symmetric stops nothing that already runs.
        has_predecessor || (!ordering.symmetric && runs_as_placed(ctx, ordering.then, instance, revocation_scope))
    })
}

/// Whether an instance already runs on its assigned node. With `RevocationScope::Promotion`, it must also be promoted
/// there.
fn runs_as_placed(
    ctx: &PlanContext<'_>,
    resource: ResourceIdx,
    instance: &PlacedInstance,
    revocation_scope: RevocationScope,
) -> bool {
    ctx.claims_of(resource, instance.number).iter().any(|live_claim| {
        Some(live_claim.node) == instance.node
            && !live_claim.is_ending()
            && (revocation_scope == RevocationScope::Placement || live_claim.claim.role == Role::Promoted)
    })
}

fn enforce_colocation(placer: &mut Placer<'_, '_>, edge: ColocationIdx) -> Option<PlacementUnitIdx> {
    let ctx = placer.ctx;
    let colocation = placer.colocations[edge];
    let satisfying_nodes = placer.nodes_satisfying_colocation(&colocation);
    let make_reason = || {
        Reason::colocation_partner_missing(
            ctx.resources[colocation.colocated_with_resource].id,
            ColocationPartnerState::NotOnNode,
        )
    };
    let revocation_scope = if colocation.dependant_role == Some(Role::Promoted) {
        RevocationScope::Promotion
    } else {
        RevocationScope::Placement
    };
    revoke_placements(placer, colocation.dependant, 0, revocation_scope, make_reason, |instance| {
        instance.node.is_none_or(|node| satisfying_nodes[node])
    })
}

/// Revokes everything that was placed on a remote node whose connection will not run.
fn revoke_on_disconnected_node(
    placer: &mut Placer<'_, '_>,
    node: NodeIdx,
    connection: ResourceIdx,
) -> Vec<PlacementUnitIdx> {
    let ctx = placer.ctx;
    if placer.placements[ctx.placement_unit_of[connection]].iter().flatten().any(|instance| instance.node.is_some()) {
        return Vec::new();
    }
    let make_reason = || Reason::NoNode { why: format!("{} is not connected", ctx.nodes[node].id) };
    let mut changed_units = Vec::new();
    for unit in ctx.units.indexes() {
        changed_units.extend(revoke_placements(placer, unit, 0, RevocationScope::Placement, make_reason, |instance| {
            instance.node != Some(node)
        }));
    }
    changed_units
}

/// Keeps a group from starting in part. If a member that should run has no node, this revokes the placements of the
/// members that were not running before.
fn prevent_partial_group_start(placer: &mut Placer<'_, '_>, members: &[ResourceIdx]) -> Vec<PlacementUnitIdx> {
    let ctx = placer.ctx;
    if ctx.resources[members[0]].clone.is_some() {
        return prevent_partial_replica_start(placer, members).into_iter().collect();
    }
    let missing_member = wanted_members(ctx, members).iter().find(|member| {
        let mut instances = placer.placements[ctx.placement_unit_of[**member]].iter().flatten();
        !instances.any(|instance| instance.node.is_some() || instance.is_immovable)
    });
    let Some(&missing_member) = missing_member else { return Vec::new() };
    let reason =
        Reason::colocation_partner_missing(ctx.resources[missing_member].id, ColocationPartnerState::RunsNowhere);
    let mut changed_units = Vec::new();
    for &member in members {
        if !was_running_before(ctx, member, None) {
            let unit = ctx.placement_unit_of[member];
            changed_units.extend(revoke_placements(
                placer,
                unit,
                0,
                RevocationScope::Placement,
                || reason.clone(),
                |_| false,
            ));
        }
    }
    changed_units
}

/// Keeps the replicas of a cloned group from starting in part. Revokes each replica that was not running before and
/// lacks a member that should run.
fn prevent_partial_replica_start(placer: &mut Placer<'_, '_>, members: &[ResourceIdx]) -> Option<PlacementUnitIdx> {
    let ctx = placer.ctx;
    let unit = ctx.placement_unit_of[members[0]];
    let missing_member =
        placer.placements[unit].iter().flatten().find_map(|instance| first_missing_member(ctx, members, instance))?;
    let reason =
        Reason::colocation_partner_missing(ctx.resources[missing_member].id, ColocationPartnerState::RunsNowhere);
    revoke_placements(
        placer,
        unit,
        0,
        RevocationScope::Placement,
        || reason.clone(),
        |instance| {
            first_missing_member(ctx, members, instance).is_none()
                || members.iter().any(|member| was_running_before(ctx, *member, instance.number))
        },
    )
}

fn first_missing_member(
    ctx: &PlanContext<'_>,
    members: &[ResourceIdx],
    instance: &PlacedInstance,
) -> Option<ResourceIdx> {
    wanted_members(ctx, members).get(instance.running_member_count).copied()
}

/// The members of a group that should run. A member that is to be stopped also stops all members after it.
fn wanted_members<'m>(ctx: &PlanContext<'_>, members: &'m [ResourceIdx]) -> &'m [ResourceIdx] {
    let count = members.iter().take_while(|member| ctx.resources[**member].stop_reason.is_none()).count();
    &members[..count]
}

/// Whether an instance was running before this plan: it has a claim or a committed assignment. The assignment counts
/// too, because an instance that is failing over has no claim for a while.
fn was_running_before(ctx: &PlanContext<'_>, resource: ResourceIdx, number: Option<u32>) -> bool {
    !ctx.claims_of(resource, number).is_empty() || ctx.assignment.contains_key(&ctx.instance_id(resource, number))
}

/// What a replica loses if a requirement is not met.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RevocationScope {
    Placement,
    Promotion,
}

/// Revokes the placement or promotion of each instance of `unit` for which `is_satisfied` is false. In a cloned group,
/// only the members from `from_position` on lose their node. Returns the placement unit if anything changed.
fn revoke_placements(
    placer: &mut Placer<'_, '_>,
    unit: PlacementUnitIdx,
    from_position: usize,
    revocation_scope: RevocationScope,
    make_reason: impl Fn() -> Reason,
    is_satisfied: impl Fn(&PlacedInstance) -> bool,
) -> Option<PlacementUnitIdx> {
    let mut changed_unit = None;
    for instance in placer.placements[unit].iter_mut().flatten() {
        let is_affected = !instance.is_immovable
            && instance.node.is_some()
            && instance.running_member_count > from_position
            && (revocation_scope == RevocationScope::Placement || instance.is_promoted);
        if !is_affected || is_satisfied(instance) {
            continue;
        }
        changed_unit = Some(unit);
        instance.is_promoted = false;
        if revocation_scope == RevocationScope::Placement {
            instance.running_member_count = from_position;
            if from_position == 0 {
                instance.node = None;
                instance.reason = make_reason();
            }
        }
    }
    changed_unit
}
