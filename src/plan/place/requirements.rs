//! Takes back placements that lack something they need, and lists what must be true before each start.
//!
//! Input: a [`Placer`] that placed everything, and the [`OrderEdge`]s. Output: the same placer without the instances that
//! depend on something that runs nowhere; [`preconditions`] for the assignment, which `State::apply` checks before it grants a
//! claim.
//!
//! Invariant: afterwards no instance is assigned whose mandatory predecessor is assigned nowhere.

use crate::index::{ColocationIdx, IndexVec, NodeIdx, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::PlanContext;
use crate::place::order_edges::{InstancePairing, OrderEdge, requirement_sets};
use crate::place::placer::{PlacedInstance, Placer};
use hafen_model::compat::PartnerState;
use hafen_model::{InstanceId, OrderAction, Reason, Role};
use hafen_state::{Precondition, PreconditionPhase};
use std::collections::BTreeSet;

/// Applies all rules until nothing changes.
///
/// Each round takes back at least one instance or promotion, so the loop ends. After the first round, it checks only
/// rules that depend on a unit that changed.
pub fn enforce_requirements(placer: &mut Placer<'_, '_>, orderings: &[OrderEdge]) {
    let mut rules: Vec<PlacementRule<'_>> = requirement_sets(orderings).into_iter().map(PlacementRule::Order).collect();
    let available_nodes = placer.ctx.nodes.iter_enumerated().filter(|(_, node_info)| node_info.is_available());
    rules.extend(available_nodes.filter_map(|(node, node_info)| {
        Some(PlacementRule::RemoteConnection(node, node_info.remote_access?.connection?))
    }));
    rules.extend(
        placer
            .colocations
            .indexes()
            .filter(|edge| placer.colocations[*edge].score.is_infinite())
            .map(PlacementRule::Colocation),
    );
    if !placer.ctx.quirks.has(Quirk::PartialGroups) {
        let groups = placer.ctx.spec.groups.keys().map(|group| placer.ctx.members(group));
        rules.extend(groups.filter(|members| members.len() > 1).map(PlacementRule::WholeGroup));
    }
    let mut rules_by_unit: IndexVec<UnitIdx, Vec<usize>> = IndexVec::filled(Vec::new(), placer.ctx.units.len());
    for (rule_index, rule) in rules.iter().enumerate() {
        rule.input_units(placer).into_iter().for_each(|unit| rules_by_unit[unit].push(rule_index));
    }
    let mut pending: BTreeSet<usize> = (0..rules.len()).collect();
    let mut next_round = BTreeSet::new();
    while !pending.is_empty() {
        while let Some(rule_index) = pending.pop_first() {
            for unit in rules[rule_index].enforce(placer) {
                for &affected_rule in &rules_by_unit[unit] {
                    _ = if affected_rule > rule_index {
                        pending.insert(affected_rule)
                    } else {
                        next_round.insert(affected_rule)
                    };
                }
            }
        }
        std::mem::swap(&mut pending, &mut next_round);
    }
}

/// A condition without which a unit, or some of its members, cannot run.
enum PlacementRule<'l> {
    /// At least one of these links must hold.
    Order(Vec<&'l OrderEdge>),
    /// A mandatory colocation, by its index in `ties`.
    Colocation(ColocationIdx),
    /// A remote node needs its connection. Holds the indexes of both.
    RemoteConnection(NodeIdx, ResourceIdx),
    /// The members of a group start only if all of them can run. Those that ran before go on.
    WholeGroup(Vec<ResourceIdx>),
}

impl PlacementRule<'_> {
    /// The units that the rule depends on.
    fn input_units(&self, placer: &Placer<'_, '_>) -> Vec<UnitIdx> {
        match self {
            Self::Order(alternatives) => {
                alternatives.iter().map(|ordering| placer.ctx.unit_of_resource[ordering.first]).collect()
            }
            Self::Colocation(edge) => vec![placer.colocations[*edge].primary],
            Self::RemoteConnection(_, connection) => vec![placer.ctx.unit_of_resource[*connection]],
            Self::WholeGroup(members) => {
                let units: BTreeSet<UnitIdx> =
                    members.iter().map(|member| placer.ctx.unit_of_resource[*member]).collect();
                units.into_iter().collect()
            }
        }
    }

    /// Applies the rule. Returns the units that lost an instance or a promotion.
    fn enforce(&self, placer: &mut Placer<'_, '_>) -> Vec<UnitIdx> {
        match self {
            Self::Order(alternatives) => enforce_order(placer, alternatives).into_iter().collect(),
            Self::Colocation(edge) => enforce_colocation(placer, *edge).into_iter().collect(),
            Self::RemoteConnection(node, connection) => enforce_connection(placer, *node, *connection),
            Self::WholeGroup(members) => enforce_whole_group(placer, members),
        }
    }
}

/// The facts that must hold before a member of one copy starts, and those before it is promoted.
pub fn preconditions(
    placer: &Placer<'_, '_>,
    requirements: &[(&OrderEdge, PlacedPredecessors)],
    instance: &PlacedInstance,
) -> (Vec<Precondition>, Vec<Precondition>) {
    let (mut before_start, mut before_promote) = (Vec::new(), Vec::new());
    let mut satisfied_sets = BTreeSet::new();
    for (ordering, predecessors) in requirements {
        if ordering.alternative_set.is_some() && satisfied_sets.contains(&ordering.alternative_set) {
            continue;
        }
        let Some((number, node)) = predecessors.predecessor_for(ordering, instance) else { continue };
        satisfied_sets.insert(ordering.alternative_set);
        let first_id = InstanceId { resource: placer.ctx.resources[ordering.first].id.clone(), number };
        let phase =
            if ordering.waits_for_promotion() { PreconditionPhase::Promoted } else { PreconditionPhase::Running };
        let fact = Precondition { instance: first_id, node: Some(placer.ctx.nodes[node].id.clone()), phase };
        let facts = match ordering.then_action {
            OrderAction::Promote => &mut before_promote,
            OrderAction::Start | OrderAction::Stop | OrderAction::Demote => &mut before_start,
        };
        if !facts.contains(&fact) {
            facts.push(fact);
        }
    }
    (before_start, before_promote)
}

/// The copies that run the `first` resource of a link, each as number and node.
pub struct PlacedPredecessors {
    by_number: Vec<(Option<u32>, NodeIdx)>,
    by_node: Vec<(NodeIdx, Option<u32>)>,
}

impl PlacedPredecessors {
    pub fn new(placer: &Placer<'_, '_>, ordering: &OrderEdge) -> Self {
        let unit = placer.ctx.unit_of_resource[ordering.first];
        let position = position_in_unit(placer.ctx, ordering.first);
        let is_running = |instance: &&PlacedInstance| {
            instance.running_members > position && (!ordering.waits_for_promotion() || instance.is_promoted)
        };
        let running = placer.placements[unit].iter().flatten().filter(is_running);
        let mut by_number: Vec<_> = running.filter_map(|instance| Some((instance.number, instance.node?))).collect();
        let mut by_node: Vec<_> = by_number.iter().map(|(number, node)| (*node, *number)).collect();
        by_number.sort_unstable();
        by_node.sort_unstable();
        Self { by_number, by_node }
    }

    /// The instance of `first` that a copy needs: preferably the one on the copy's own node.
    fn predecessor_for(&self, ordering: &OrderEdge, instance: &PlacedInstance) -> Option<(Option<u32>, NodeIdx)> {
        let on_same_node = || {
            let node = instance.node?;
            let candidate = self.by_node.get(self.by_node.partition_point(|(other_node, _)| *other_node < node))?;
            (candidate.0 == node).then_some((candidate.1, node))
        };
        match ordering.pairing {
            InstancePairing::All if self.by_number.len() < ordering.min_instances.unwrap_or(1) as usize => None,
            InstancePairing::SameInstance => {
                let candidate =
                    self.by_number.get(self.by_number.partition_point(|(number, _)| *number < instance.number))?;
                (candidate.0 == instance.number).then_some(*candidate)
            }
            InstancePairing::SameNode => on_same_node(),
            InstancePairing::All => on_same_node().or_else(|| self.by_number.first().copied()),
        }
    }
}

/// A resource's index among the members of its unit.
pub fn position_in_unit(ctx: &PlanContext<'_>, resource: ResourceIdx) -> usize {
    match ctx.resources[resource].clone {
        Some(clone) => ctx.clones[clone].members.iter().position(|member| *member == resource).unwrap_or(0),
        None => 0,
    }
}

fn enforce_order(placer: &mut Placer<'_, '_>, alternatives: &[&OrderEdge]) -> Option<UnitIdx> {
    let ctx = placer.ctx;
    let ordering = alternatives.first()?;
    let predecessors: Vec<(&OrderEdge, PlacedPredecessors)> =
        alternatives.iter().map(|ordering| (*ordering, PlacedPredecessors::new(placer, ordering))).collect();
    let only_promotion = ordering.then_action == OrderAction::Promote;
    let make_reason = || {
        let number = ctx.resources[ordering.first].clone.map(|_| 0);
        let first_id = InstanceId { resource: ctx.resources[ordering.first].id.clone(), number };
        Reason::After { instance: first_id, role: ordering.waits_for_promotion().then_some(Role::Promoted) }
    };
    let is_satisfied = |instance: &PlacedInstance| {
        let may_keep_running = || !ordering.symmetric && runs_as_placed(ctx, ordering.then, instance, only_promotion);
        predecessors.iter().any(|(ordering, predecessors)| predecessors.predecessor_for(ordering, instance).is_some())
            || may_keep_running()
    };
    revoke_placements(
        placer,
        ctx.unit_of_resource[ordering.then],
        position_in_unit(ctx, ordering.then),
        only_promotion,
        make_reason,
        is_satisfied,
    )
}

/// Whether a copy already runs on its assigned node, and is promoted there if `promoted` is set.
fn runs_as_placed(
    ctx: &PlanContext<'_>,
    resource: ResourceIdx,
    instance: &PlacedInstance,
    must_be_promoted: bool,
) -> bool {
    ctx.claims_of(resource, instance.number).iter().any(|live_claim| {
        Some(live_claim.node) == instance.node
            && !live_claim.is_ending()
            && (!must_be_promoted || live_claim.claim.role == Role::Promoted)
    })
}

fn enforce_colocation(placer: &mut Placer<'_, '_>, edge: ColocationIdx) -> Option<UnitIdx> {
    let ctx = placer.ctx;
    let colocation = placer.colocations[edge];
    let satisfying_nodes = placer.nodes_satisfying(&colocation);
    let make_reason =
        || Reason::colocation_partner_missing(ctx.resources[colocation.primary_resource].id, PartnerState::NotOnNode);
    let only_promotion = colocation.dependant_role == Some(Role::Promoted);
    revoke_placements(placer, colocation.dependant, 0, only_promotion, make_reason, |instance| {
        instance.node.is_none_or(|node| satisfying_nodes[node])
    })
}

/// Takes back everything that was placed on a remote node whose connection will not run.
fn enforce_connection(placer: &mut Placer<'_, '_>, node: NodeIdx, connection: ResourceIdx) -> Vec<UnitIdx> {
    let ctx = placer.ctx;
    if placer.placements[ctx.unit_of_resource[connection]].iter().flatten().any(|instance| instance.node.is_some()) {
        return Vec::new();
    }
    let make_reason = || Reason::NoNode { why: format!("{} is not connected", ctx.nodes[node].id) };
    let unplace_unit =
        |unit| revoke_placements(placer, unit, 0, false, make_reason, |instance| instance.node != Some(node));
    ctx.units.indexes().filter_map(unplace_unit).collect()
}

fn enforce_whole_group(placer: &mut Placer<'_, '_>, members: &[ResourceIdx]) -> Vec<UnitIdx> {
    let ctx = placer.ctx;
    let should_run = |member: &&ResourceIdx| ctx.resources[**member].stop_reason.is_none();
    // After a failover, the last assignment tells what ran.
    let has_run = |member: ResourceIdx, number: Option<u32>| {
        let id = InstanceId { resource: ctx.resources[member].id.clone(), number };
        !ctx.claims_of(member, number).is_empty() || ctx.assignment.contains_key(&id)
    };
    let unit = ctx.unit_of_resource[members[0]];
    let reason_for_missing =
        |member: &ResourceIdx| Reason::colocation_partner_missing(ctx.resources[*member].id, PartnerState::RunsNowhere);
    if ctx.resources[members[0]].clone.is_some() {
        let first_missing_member =
            |instance: &PlacedInstance| members[instance.running_members.min(members.len())..].iter().find(should_run);
        let missing_member = placer.placements[unit].iter().flatten().find_map(first_missing_member);
        let Some(reason) = missing_member.map(reason_for_missing) else { return Vec::new() };
        let is_satisfied = |instance: &PlacedInstance| {
            first_missing_member(instance).is_none() || members.iter().any(|member| has_run(*member, instance.number))
        };
        return revoke_placements(placer, unit, 0, false, || reason.clone(), is_satisfied).into_iter().collect();
    }
    let is_placed = |member: &ResourceIdx| {
        let instances = placer.placements[ctx.unit_of_resource[*member]].iter().flatten();
        instances.into_iter().any(|instance| instance.node.is_some() || instance.is_pinned)
    };
    let Some(reason) = members.iter().filter(should_run).find(|member| !is_placed(member)).map(reason_for_missing)
    else {
        return Vec::new();
    };
    let never_ran = members.iter().filter(|member| !has_run(**member, None));
    never_ran
        .filter_map(|member| {
            revoke_placements(placer, ctx.unit_of_resource[*member], 0, false, || reason.clone(), |_| false)
        })
        .collect()
}

/// Takes back the copies of a unit for which `holds` is false, from the member `at` on. With `promotes`, takes back
/// only their promotion. Returns the unit if anything changed.
fn revoke_placements(
    placer: &mut Placer<'_, '_>,
    unit: UnitIdx,
    from_position: usize,
    only_promotion: bool,
    make_reason: impl Fn() -> Reason,
    is_satisfied: impl Fn(&PlacedInstance) -> bool,
) -> Option<UnitIdx> {
    let mut changed_unit = None;
    for instance in placer.placements[unit].iter_mut().flatten() {
        let is_affected = !instance.is_pinned
            && instance.node.is_some()
            && instance.running_members > from_position
            && (!only_promotion || instance.is_promoted);
        if !is_affected || is_satisfied(instance) {
            continue;
        }
        changed_unit = Some(unit);
        instance.is_promoted = false;
        if !only_promotion {
            instance.running_members = from_position;
            if from_position == 0 {
                instance.node = None;
                instance.reason = make_reason();
            }
        }
    }
    changed_unit
}
