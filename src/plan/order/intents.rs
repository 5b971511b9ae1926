//! Decides for each claim whether it stays, stops, or is left alone, and then what follows for its dependants.
//!
//! Input: the [`PlanContext`] with the *committed* assignment, and the [`OrderEdge`]s. Output: one [`InstanceIntent`] per
//! instance, with a [`ClaimDisposition`] per claim.
//!
//! Rules: a claim stays if it is on its assigned node, has the current parameters and has not failed. When an instance
//! stops, the instances that require it stop too and start again afterwards. Missing knowledge stops nothing:
//! dependants of a resource that is still being probed, is stuck, or has a claim on a lost node are left alone.
//!
//! Deliberately absent: the order of the actions (see `order`).

use crate::index::{IndexVec, InstanceIdx, NodeIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::evictions::solve_placement;
use crate::place::order_edges::{InstancePairing, OrderEdge, requirement_sets};
use crate::place::reasons::reason_for_leaving;
use hafen_model::{InstanceId, MultipleActive, OrderAction, OrderStrength, Reason, Role};
use hafen_state::claims::migration::MIGRATION_LEVEL;
use hafen_state::{AssignedPlacement, Phase};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

/// What is to happen to one instance.
pub struct InstanceIntent<'a> {
    pub id: &'a InstanceId,
    /// None: the resource is not in the spec any more.
    pub resource: Option<ResourceIdx>,
    pub claims: Vec<(LiveClaim<'a>, ClaimDisposition)>,
    pub assigned: Option<(NodeIdx, &'a AssignedPlacement)>,
    /// Why it must be demoted: something that its promotion needs goes away.
    pub demote_reason: Option<Reason>,
    /// It moves by live migration.
    pub migrates_live: bool,
}

/// What is to happen to one claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimDisposition {
    Stay,
    Stop(Reason),
    /// Left alone, for this reason.
    LeaveAlone(Reason),
    /// Found running on a node where it is not assigned yet. The leader will assign it there.
    Adopt,
    /// On an unclean node. Only evidence ends the claim.
    AwaitEvidence,
}

/// All instances in order, and their indexes by resource.
pub struct InstanceIntents<'a> {
    pub instances: IndexVec<InstanceIdx, InstanceIntent<'a>>,
    pub by_resource: IndexVec<ResourceIdx, Vec<InstanceIdx>>,
    /// Some node has not reported yet whether the resource runs there.
    pub is_unprobed: IndexVec<ResourceIdx, bool>,
}

impl<'a> InstanceIntents<'a> {
    /// The intents for the instances of one resource.
    pub fn of_resource(&self, resource: ResourceIdx) -> impl Iterator<Item = &InstanceIntent<'a>> + Clone {
        self.by_resource[resource].iter().map(|instance| &self.instances[*instance])
    }

    /// Whether an instance of the resource moves by live migration.
    pub fn migrates_live(&self, resource: ResourceIdx) -> bool {
        self.of_resource(resource).any(|intent| intent.migrates_live)
    }
}

impl InstanceIntent<'_> {
    /// Whether one of its claims has the promoted role.
    pub fn is_promoted(&self) -> bool {
        self.claims.iter().any(|(live_claim, _)| live_claim.claim.role == Role::Promoted)
    }

    /// Whether it is assigned the promoted role, and may keep it.
    pub fn wants_promoted(&self) -> bool {
        self.demote_reason.is_none() && self.assigned.is_some_and(|(_, assigned)| assigned.role == Role::Promoted)
    }

    /// Whether the instance runs, in the promoted role if asked, and will go on doing so.
    pub fn stays_up(&self, ctx: &PlanContext<'_>, needs_promoted: bool) -> bool {
        self.claims.iter().any(|(live_claim, disposition)| {
            let is_kept = match disposition {
                ClaimDisposition::Stay | ClaimDisposition::Adopt | ClaimDisposition::LeaveAlone(_) => true,
                ClaimDisposition::Stop(_) | ClaimDisposition::AwaitEvidence => false,
            };
            let claim = live_claim.claim;
            let is_up = match claim.phase {
                Phase::Running => true,
                Phase::Promoting | Phase::Demoting => !needs_promoted,
                Phase::Reloading | Phase::MigratingTo | Phase::MigratingFrom | Phase::Migrated => true,
                // For Pacemaker, a start that has begun counts as done.
                Phase::Starting => ctx.quirks.has(Quirk::NothingIsUnknown),
                Phase::Stopping => false,
            };
            let is_left_alone = matches!(disposition, ClaimDisposition::LeaveAlone(_) | ClaimDisposition::Adopt);
            let has_role =
                !needs_promoted || (claim.role == Role::Promoted && (is_left_alone || self.wants_promoted()));
            is_kept && is_up && has_role && claim.failure.is_none()
        })
    }

    /// Whether one of its claims stops. A live migration does not count.
    pub fn is_stopping(&self) -> bool {
        !self.migrates_live
            && self.claims.iter().any(|(_, disposition)| matches!(disposition, ClaimDisposition::Stop(_)))
    }

    /// Whether it goes on running, but loses the promoted role.
    pub fn is_demoted(&self) -> bool {
        !self.wants_promoted()
            && self.claims.iter().any(|(live_claim, disposition)| {
                *disposition == ClaimDisposition::Stay && live_claim.claim.role == Role::Promoted
            })
    }

    /// The node on which it is to start, again or for the first time.
    pub fn start_node(&self) -> Option<NodeIdx> {
        let (node, _) = self.assigned?;
        let stays_there = self.claims.iter().any(|(live_claim, disposition)| {
            live_claim.node == node && !matches!(disposition, ClaimDisposition::Stop(_))
        });
        if stays_there { None } else { Some(node) }
    }

    /// Whether it is unknown what becomes of one of its claims.
    pub fn has_unknown_outcome(&self) -> bool {
        self.claims.iter().any(|(_, disposition)| {
            matches!(
                disposition,
                ClaimDisposition::LeaveAlone(_) | ClaimDisposition::AwaitEvidence | ClaimDisposition::Adopt
            )
        })
    }
}

/// Decides what is to happen to every instance that has a claim or an assignment.
pub fn decide_intents<'a>(ctx: &PlanContext<'a>, orderings: &[OrderEdge]) -> InstanceIntents<'a> {
    let mut intents = collect_intents(ctx);
    decide_dispositions(ctx, orderings, &mut intents);
    treat_renamed_as_probed(ctx, orderings, &mut intents);
    propagate_stops(ctx, orderings, &mut intents);
    intents
}

/// A renamed resource is not probed before it has stopped under its previous name. That stop is certain, so its
/// dependants must stop first.
fn treat_renamed_as_probed(ctx: &PlanContext<'_>, orderings: &[OrderEdge], intents: &mut InstanceIntents<'_>) {
    if orderings.is_empty() {
        return;
    }
    for intent in intents.instances.iter().filter(|intent| intent.resource.is_none() && intent.is_stopping()) {
        let new_name = ctx.state.renamed_to(ctx.spec, &intent.id.resource);
        if let Some(&resource) = new_name.and_then(|name| ctx.resource_indexes.get(name)) {
            intents.is_unprobed[resource] = false;
        }
    }
}

/// One intent for each instance with a claim or an assignment. All claims stay so far.
fn collect_intents<'a>(ctx: &PlanContext<'a>) -> InstanceIntents<'a> {
    let mut instances: IndexVec<InstanceIdx, InstanceIntent<'a>> = IndexVec::default();

    // Both lists are in order of instance, so that one walk merges them.
    let claims = ctx.resources.iter_enumerated().flat_map(|(resource, resource_info)| {
        resource_info.claims.iter().map(move |live_claim| (Some(resource), live_claim))
    });
    let mut claims: Vec<_> = claims.chain(ctx.orphan_claims.iter().map(|live_claim| (None, live_claim))).collect();
    if !ctx.orphan_claims.is_empty() {
        claims.sort_by_key(|(_, live_claim)| live_claim.key);
    }
    let mut claims = claims.into_iter().peekable();
    let mut assignments = ctx.assignment.iter().peekable();
    loop {
        let (id, resource) = match (claims.peek(), assignments.peek()) {
            (Some((resource, live_claim)), Some((id, _))) if live_claim.key.instance <= **id => {
                (&live_claim.key.instance, *resource)
            }
            (Some((resource, live_claim)), None) => (&live_claim.key.instance, *resource),
            (_, Some((id, _))) => (*id, ctx.resource_indexes.get(&id.resource).copied()),
            (None, None) => break,
        };
        let mut intent = InstanceIntent {
            id,
            resource,
            claims: Vec::new(),
            assigned: None,
            demote_reason: None,
            migrates_live: false,
        };
        while let Some((_, live_claim)) = claims.next_if(|(_, live_claim)| &live_claim.key.instance == id) {
            intent.claims.push((*live_claim, ClaimDisposition::Stay));
        }
        if let Some((_, assignment)) = assignments.next_if(|(other, _)| *other == id) {
            intent.assigned = ctx.node_indexes.get(&assignment.to.node).map(|node| (*node, &assignment.to));
        }
        instances.push(intent);
    }
    let mut by_resource = IndexVec::filled(Vec::new(), ctx.resources.len());
    for (instance, intent) in instances.iter_enumerated() {
        if let Some(resource) = intent.resource {
            by_resource[resource].push(instance);
        }
    }
    let is_unprobed = ctx.resources.iter().map(|resource_info| !resource_info.unprobed_nodes.is_empty()).collect();
    InstanceIntents { instances, by_resource, is_unprobed }
}

/// Where each instance would be assigned now. Computed only if an instance was found running where it is not assigned.
type LazyPlacement = OnceCell<BTreeSet<(InstanceId, NodeIdx)>>;

fn decide_dispositions<'a>(ctx: &PlanContext<'a>, orderings: &[OrderEdge], intents: &mut InstanceIntents<'a>) {
    let placement = LazyPlacement::new();
    for intent in &mut intents.instances {
        let dispositions: Vec<ClaimDisposition> = intent
            .claims
            .iter()
            .map(|(live_claim, _)| disposition_of(ctx, orderings, intent, live_claim, &placement))
            .collect();
        for ((_, slot), disposition) in intent.claims.iter_mut().zip(dispositions) {
            *slot = disposition;
        }
        intent.migrates_live = may_migrate(ctx, intent);
    }
    if !ctx.quirks.has(Quirk::MigrationAsMove) {
        cancel_ordered_migrations(ctx, orderings, intents);
    }
}

/// Replaces a live migration by a stop and a start where a running cluster does not allow it. This is the case if the
/// resource is ordered after another one that starts, stops or migrates too, or if a `Serialize` order binds it.
fn cancel_ordered_migrations(ctx: &PlanContext<'_>, orderings: &[OrderEdge], intents: &mut InstanceIntents<'_>) {
    if !intents.instances.iter().any(|intent| intent.migrates_live) {
        return;
    }
    for ordering in orderings {
        if ordering.strength == OrderStrength::Serialize {
            cancel_migration(intents, ordering.then);
            cancel_migration(intents, ordering.first);
        } else if intents.migrates_live(ordering.then)
            && (intents.migrates_live(ordering.first) || !allows_migration(ctx, ordering, intents))
        {
            cancel_migration(intents, ordering.then);
        }
    }
}

fn cancel_migration(intents: &mut InstanceIntents<'_>, resource: ResourceIdx) {
    for &instance in &intents.by_resource[resource] {
        intents.instances[instance].migrates_live = false;
    }
}

/// Whether an instance can migrate live, apart from what it depends on.
fn may_migrate(ctx: &PlanContext<'_>, intent: &InstanceIntent<'_>) -> bool {
    let [(live_claim, ClaimDisposition::Stop(_))] = intent.claims.as_slice() else { return false };
    let Some((target, _)) = intent.assigned else { return false };
    let Some(resource) = intent.resource else { return false };
    let resource_info = &ctx.resources[resource];
    if resource_info.stop_reason.is_some() || !ctx.is_migratable(resource, live_claim.claim, live_claim.node, target) {
        return false;
    }
    let source_id = ctx.nodes[live_claim.node].id;
    let target_id = ctx.nodes[target].id;
    // An instance that was found running, because somebody moved it by hand, may migrate back if `can_migrate_live`
    // allows it.
    let is_trusted = !live_claim.claim.found_by_probe || resource_info.can_migrate_live(ctx);
    // `State::apply` grants a migration by the same rules.
    let is_granted = ctx.state.feature_level >= MIGRATION_LEVEL
        && !ctx.state.is_leased(target_id)
        && !ctx.state.is_leased(source_id)
        && is_trusted;
    (is_granted || ctx.quirks.has(Quirk::MigrationAsMove))
        && ctx.state.disks_allow_migration(resource_info.id, source_id, target_id)
}

/// Whether the resource that an instance is ordered after allows it to migrate live. That resource must not move in
/// another way, and of a clone no copies may stop while others start.
fn allows_migration(ctx: &PlanContext<'_>, ordering: &OrderEdge, intents: &InstanceIntents<'_>) -> bool {
    let has_quirk = ctx.quirks.has(Quirk::MigrationAsMove);
    // A promoted copy that changes nodes cannot be on both ends of the migration, where the instance needs it.
    if !has_quirk
        && ordering.waits_for_promotion()
        && ordering.is_stacked()
        && promoted_role_moves(intents, ordering.first)
    {
        return false;
    }
    let mut predecessors = intents.of_resource(ordering.first);
    if ctx.resources[ordering.first].clone.is_some() {
        let any_stops = predecessors.clone().any(InstanceIntent::is_stopping);
        let any_starts = predecessors.any(|first| first.start_node().is_some());
        return !(any_stops && any_starts);
    }
    if has_quirk {
        return !predecessors.any(|first| first.is_stopping() && first.start_node().is_some());
    }
    !predecessors.any(|first| first.is_stopping() || first.start_node().is_some())
}

/// Whether one copy of a resource loses the promoted role and another one gets it.
fn promoted_role_moves(intents: &InstanceIntents<'_>, resource: ResourceIdx) -> bool {
    intents.of_resource(resource).any(|intent| intent.wants_promoted() && !intent.is_promoted())
        && intents
            .of_resource(resource)
            .any(|intent| intent.is_promoted() && (intent.is_stopping() || !intent.wants_promoted()))
}

/// Decides about one claim, without regard to what its instance depends on. The first rule that applies wins.
fn disposition_of<'a>(
    ctx: &PlanContext<'a>,
    orderings: &[OrderEdge],
    intent: &InstanceIntent<'a>,
    live_claim: &LiveClaim<'a>,
    placement: &LazyPlacement,
) -> ClaimDisposition {
    let claim = live_claim.claim;
    let node_info = &ctx.nodes[live_claim.node];
    if node_info.is_unclean() {
        return ClaimDisposition::AwaitEvidence;
    }
    if let Some(reason) = reason_to_leave_alone(ctx, intent, live_claim) {
        return ClaimDisposition::LeaveAlone(reason);
    }
    let ends_with_its_node = node_info.remote_access.is_some_and(|access| access.is_reset);
    let Some(resource) = intent.resource else { return ClaimDisposition::Stop(Reason::Removed) };
    let resource_info = &ctx.resources[resource];
    let is_multiply_active = ctx.is_multiply_active(resource);
    if ctx.quirks.has(Quirk::MultipleActiveAsWhole)
        && is_multiply_active
        && resource_info.spec.multiple_active == MultipleActive::Block
    {
        return ClaimDisposition::LeaveAlone(Reason::MultipleActive);
    }
    // After a failed migration, check first where the instance runs. Stop nothing on either node before that.
    if awaits_migration_check(ctx, intent) && claim.phase.is_migrating() {
        return ClaimDisposition::Stay;
    }
    if claim.failure.is_some() || ctx.must_restart_container(resource, intent.id) || ends_with_its_node {
        return ClaimDisposition::Stop(Reason::Recover { node: node_info.id.clone() });
    }
    if let Some(node) = ctx.drifted_node(resource) {
        return ClaimDisposition::LeaveAlone(Reason::Drift { node: ctx.nodes[node].id.clone() });
    }
    if let Some(reason) = &resource_info.stop_reason {
        return ClaimDisposition::Stop(reason.clone());
    }
    if let Some(target) = ctx.migration_target(resource) {
        if intent.assigned.is_some_and(|(node, _)| node == target) {
            return ClaimDisposition::Stay;
        }
        return ClaimDisposition::Stop(Reason::BetterNode { from: node_info.id.clone() });
    }
    // The claim on the other node is gone, so it is unknown how far the migration got.
    if claim.phase.is_migrating() && !ctx.quirks.has(Quirk::MigrationAsMove) {
        return ClaimDisposition::Stop(Reason::Recover { node: node_info.id.clone() });
    }
    match resource_info.spec.multiple_active {
        MultipleActive::StopStart | MultipleActive::StopOnly if is_multiply_active && !live_claim.is_ending() => {
            return ClaimDisposition::Stop(Reason::MultipleActive);
        }
        // Pacemaker reports a restart even for the instance that it leaves running.
        MultipleActive::StopUnexpected
            if is_multiply_active && ctx.quirks.has(Quirk::MultipleActiveAsWhole) && !live_claim.is_ending() =>
        {
            return ClaimDisposition::Stop(Reason::MultipleActive);
        }
        MultipleActive::Block if is_multiply_active => return ClaimDisposition::LeaveAlone(Reason::MultipleActive),
        MultipleActive::StopStart
        | MultipleActive::StopOnly
        | MultipleActive::Block
        | MultipleActive::StopUnexpected => {}
    }
    let is_assigned_here = intent.assigned.is_some_and(|(node, _)| node == live_claim.node);
    if !is_assigned_here {
        if claim.found_by_probe
            && claim.phase == Phase::Running
            && would_be_placed_on(ctx, orderings, intent.id, live_claim.node, placement)
        {
            return ClaimDisposition::Adopt;
        }
        if waits_for_other_end(ctx, intent, resource, live_claim) {
            return ClaimDisposition::Stay;
        }
        return ClaimDisposition::Stop(stop_reason(ctx, intent, resource, live_claim));
    }
    // Wait for a reload that has begun, even if the definition in git changes meanwhile.
    if claim.phase != Phase::Reloading
        && !ctx.has_current_definition(resource, claim)
        && !ctx.can_reload(resource, claim)
    {
        return ClaimDisposition::Stop(Reason::Changed);
    }
    if claim.phase == Phase::Stopping {
        return ClaimDisposition::Stop(
            intent.assigned.map_or(Reason::Removed, |(_, assigned)| assigned.reason.clone()),
        );
    }
    ctx.file_set_restart_reason(resource, live_claim).map_or(ClaimDisposition::Stay, ClaimDisposition::Stop)
}

/// Why nothing may be done about a claim: only an operator can resolve its failure, or it is unmanaged.
fn reason_to_leave_alone(
    ctx: &PlanContext<'_>,
    intent: &InstanceIntent<'_>,
    live_claim: &LiveClaim<'_>,
) -> Option<Reason> {
    let node_info = &ctx.nodes[live_claim.node];
    if let Some(failure) = &live_claim.claim.failure {
        let is_fixed_by_container = node_info.remote_access.is_some_and(|access| access.is_reset)
            || intent.resource.is_some_and(|resource| ctx.is_fixed_by_container_restart(resource, live_claim));
        // If fencing could resolve the failure, the node would be unclean already.
        if failure.blocked || (failure.fence && !is_fixed_by_container) {
            return Some(ctx.blocked_reason(failure, live_claim.node));
        }
    }
    let is_managed = match intent.resource {
        Some(resource) => ctx.resources[resource].is_managed && !ctx.is_frozen_by_maintenance(resource),
        None => !ctx.state.is_unmanaged_under(ctx.spec, &intent.id.resource, node_info.id),
    };
    if is_managed && !node_info.in_maintenance { None } else { Some(Reason::Unmanaged) }
}

/// Whether the source of a failed migration is about to report if the instance still runs there.
fn awaits_migration_check(ctx: &PlanContext<'_>, intent: &InstanceIntent<'_>) -> bool {
    !ctx.quirks.has(Quirk::MigrationAsMove)
        && intent.claims.iter().any(|(live_claim, _)| {
            !ctx.nodes[live_claim.node].is_unclean() && ctx.state.needs_source_probe(live_claim.key)
        })
}

/// Whether a running instance must wait before it leaves, because the other end of its last migration is still being
/// cleaned up. Without the wait it could not migrate live and would have to be stopped.
fn waits_for_other_end(
    ctx: &PlanContext<'_>,
    intent: &InstanceIntent<'_>,
    resource: ResourceIdx,
    live_claim: &LiveClaim<'_>,
) -> bool {
    let mut other_claims = intent.claims.iter().map(|(other, _)| other).filter(|other| other.node != live_claim.node);
    ctx.resources[resource].can_migrate_live(ctx)
        && live_claim.claim.is_running()
        && other_claims.clone().next().is_some()
        && other_claims.all(LiveClaim::is_ending)
}

/// Whether the leader is going to assign an instance to this node.
fn would_be_placed_on(
    ctx: &PlanContext<'_>,
    orderings: &[OrderEdge],
    id: &InstanceId,
    node: NodeIdx,
    placement: &LazyPlacement,
) -> bool {
    placement.get_or_init(|| placed_instances(ctx, orderings)).contains(&(id.clone(), node))
}

fn placed_instances(ctx: &PlanContext<'_>, orderings: &[OrderEdge]) -> BTreeSet<(InstanceId, NodeIdx)> {
    let placer = solve_placement(ctx, orderings, None);
    let mut placed = BTreeSet::new();
    for (unit, instances) in placer.placements.iter_enumerated() {
        let members = ctx.members_of_unit(unit);
        for instance in instances.iter().flatten() {
            let Some(node) = instance.node else { continue };
            for &member in members.iter().take(instance.running_members) {
                placed.insert((ctx.instance_id(member, instance.number), node));
            }
        }
    }
    placed
}

/// Why an instance stops on a node that it is not assigned to.
fn stop_reason(
    ctx: &PlanContext<'_>,
    intent: &InstanceIntent<'_>,
    resource: ResourceIdx,
    live_claim: &LiveClaim<'_>,
) -> Reason {
    match (intent.assigned, reason_for_leaving(ctx, resource, live_claim.node)) {
        (Some((_, assigned)), _) if assigned.reason != Reason::Placed => assigned.reason.clone(),
        (None, Reason::BetterNode { .. }) if ctx.resources[resource].clone.is_some() => Reason::MultipleActive,
        (None, Reason::BetterNode { .. }) => Reason::NoNode { why: "what it needs runs nowhere".into() },
        (Some(_) | None, reason) => reason,
    }
}

/// Stops or demotes the instances that need something that goes away, until nothing changes.
fn propagate_stops(ctx: &PlanContext<'_>, orderings: &[OrderEdge], intents: &mut InstanceIntents<'_>) {
    let mut requirements_by_first: BTreeMap<ResourceIdx, Vec<Vec<&OrderEdge>>> = BTreeMap::new();
    for alternatives in requirement_sets(orderings)
        .into_iter()
        .filter(|alternatives| alternatives.iter().all(|ordering| ordering.symmetric))
    {
        for ordering in &alternatives {
            requirements_by_first.entry(ordering.first).or_default().push(alternatives.clone());
        }
    }
    if ctx.quirks.has(Quirk::RestartPropagation) {
        propagate_stop_orders(ctx, orderings, intents);
    }
    let mut nodes_by_connection: BTreeMap<ResourceIdx, Vec<NodeIdx>> = BTreeMap::new();
    for (node, node_info) in ctx.nodes.iter_enumerated() {
        if let Some(connection) = node_info.remote_access.and_then(|access| access.connection) {
            nodes_by_connection.entry(connection).or_default().push(node);
        }
    }
    let required_resources: BTreeSet<ResourceIdx> =
        requirements_by_first.keys().chain(nodes_by_connection.keys()).copied().collect();
    let mut queue: Vec<ResourceIdx> = required_resources.iter().rev().copied().collect();
    // An instance only ever changes from staying to stopping, so each resource is examined a limited number of times.
    while let Some(first) = queue.pop() {
        for alternatives in requirements_by_first.get(&first).into_iter().flatten() {
            if propagate_requirement(ctx, alternatives, intents) && required_resources.contains(&alternatives[0].then) {
                queue.push(alternatives[0].then);
            }
        }
        for node in nodes_by_connection.get(&first).into_iter().flatten() {
            queue.extend(
                propagate_connection_stop(ctx, first, *node, intents)
                    .into_iter()
                    .filter(|resource| required_resources.contains(resource)),
            );
        }
    }
}

/// Stops everything on a remote node before its connection stops. Returns the resources that changed.
fn propagate_connection_stop(
    ctx: &PlanContext<'_>,
    connection: ResourceIdx,
    node: NodeIdx,
    intents: &mut InstanceIntents<'_>,
) -> BTreeSet<ResourceIdx> {
    let mut changed = BTreeSet::new();
    // A guest moves with its container. If the container migrates live, it does not matter how the connection follows.
    if ctx.resources[connection].container.is_some_and(|container| intents.migrates_live(container)) {
        return changed;
    }
    // If the connection failed and is being restored, the resources on the remote node go on running.
    let can_reconnect = ctx.resources[connection].container.is_none();
    if can_reconnect && ctx.resources[connection].claims.iter().any(|live_claim| live_claim.claim.failure.is_some()) {
        return changed;
    }
    if !intents.of_resource(connection).any(InstanceIntent::is_stopping) {
        return changed;
    }
    let reason = Reason::Follows { other: ctx.resources[connection].id.clone() };
    for intent in &mut intents.instances {
        for (live_claim, disposition) in &mut intent.claims {
            if live_claim.node == node && *disposition == ClaimDisposition::Stay {
                *disposition = ClaimDisposition::Stop(reason.clone());
                changed.extend(intent.resource);
            }
        }
    }
    changed
}

/// Pacemaker reads a required order of two stops like this: whenever the first resource stops, so does the second.
fn propagate_stop_orders(ctx: &PlanContext<'_>, orderings: &[OrderEdge], intents: &mut InstanceIntents<'_>) {
    for ordering in orderings {
        let orders_two_stops = ordering.first_action == OrderAction::Stop && ordering.then_action == OrderAction::Stop;
        if ordering.strength != OrderStrength::Required || !orders_two_stops {
            continue;
        }
        let first_goes_down = intents
            .of_resource(ordering.first)
            .flat_map(|first| &first.claims)
            .any(|(_, disposition)| matches!(disposition, ClaimDisposition::Stop(_) | ClaimDisposition::AwaitEvidence));
        if !first_goes_down {
            continue;
        }
        for &then in &intents.by_resource[ordering.then] {
            for (_, disposition) in &mut intents.instances[then].claims {
                if *disposition == ClaimDisposition::Stay {
                    *disposition =
                        ClaimDisposition::Stop(Reason::Follows { other: ctx.resources[ordering.first].id.clone() });
                }
            }
        }
    }
}

/// Stops or demotes the instances for which none of these alternatives stays up. Returns whether anything changed.
fn propagate_requirement(
    ctx: &PlanContext<'_>,
    alternatives: &[&OrderEdge],
    intents: &mut InstanceIntents<'_>,
) -> bool {
    let Some(ordering) = alternatives.first() else { return false };
    let gates_promotion = ordering.then_action == OrderAction::Promote;
    let mut unsupported_claims = Vec::new();
    let mut cancelled_migrations = Vec::new();
    let mut supports: Option<Vec<RequirementSupport<'_>>> = None;
    for &then in &intents.by_resource[ordering.then] {
        let intent = &intents.instances[then];
        if intent.migrates_live && !alternatives.iter().any(|ordering| allows_migration(ctx, ordering, intents)) {
            cancelled_migrations.push(then);
        }
        if gates_promotion && intent.demote_reason.is_some() {
            continue;
        }
        for (claim_index, (live_claim, disposition)) in intent.claims.iter().enumerate() {
            if *disposition != ClaimDisposition::Stay || (gates_promotion && live_claim.claim.role != Role::Promoted) {
                continue;
            }
            let supports = supports.get_or_insert_with(|| {
                alternatives.iter().map(|ordering| RequirementSupport::new(ctx, ordering, intents)).collect()
            });
            // If the instance is leaving by migration, its new node counts. What it needs on the old node stays until
            // it has left.
            let mut node = live_claim.node;
            if live_claim.claim.phase.is_migration_source() && !ctx.quirks.has(Quirk::MigrationAsMove) {
                node = ctx.migration_target(ordering.then).unwrap_or(node);
            }
            if !supports.iter().any(|support| support.is_supported(ctx, intents, then, node)) {
                unsupported_claims.push((then, claim_index));
            }
        }
    }
    for then in &cancelled_migrations {
        intents.instances[*then].migrates_live = false;
    }
    for (then, claim_index) in &unsupported_claims {
        let reason = Reason::Follows { other: ctx.resources[ordering.first].id.clone() };
        let intent = &mut intents.instances[*then];
        if gates_promotion {
            intent.demote_reason.get_or_insert(reason);
        } else {
            intent.claims[*claim_index].1 = ClaimDisposition::Stop(reason);
        }
    }
    !unsupported_claims.is_empty() || !cancelled_migrations.is_empty()
}

/// Whether the `first` resource of an order goes on running for the instances of `then`. Computed once for all of these.
struct RequirementSupport<'l> {
    predecessors: PredecessorIndex<'l>,
    needs_promoted: bool,
    /// Some node has not reported yet whether `first` runs there.
    is_unprobed: bool,
    /// Covers all instances of `first`; None: each instance of `then` depends only on the ones that it is paired with.
    shared_summary: Option<PredecessorSummary>,
    /// If an uncloned resource needs a clone: the nodes on which a copy stops or, for Pacemaker, starts.
    changing_nodes: BTreeSet<NodeIdx>,
    clone_needs_clone: bool,
}

/// What certain instances of `first` are about to do.
#[derive(Default)]
struct PredecessorSummary {
    any_unknown: bool,
    any_stopping: bool,
    any_restarting: bool,
    any_stays_up: bool,
    up_or_assigned_count: usize,
}

impl<'l> RequirementSupport<'l> {
    fn new(ctx: &PlanContext<'_>, ordering: &'l OrderEdge, intents: &InstanceIntents<'_>) -> Self {
        let predecessors = PredecessorIndex::new(ordering, intents);
        let needs_promoted = ordering.waits_for_promotion();
        let mut shared_summary = None;
        if ordering.pairing == InstancePairing::All {
            shared_summary =
                Some(PredecessorSummary::new(ctx, intents, &intents.by_resource[ordering.first], needs_promoted));
        }
        let needs_clone = shared_summary.is_some() && ctx.resources[ordering.first].clone.is_some();
        let then_is_clone = ctx.resources[ordering.then].clone.is_some();
        let mut changing_nodes = BTreeSet::new();
        if needs_clone && !then_is_clone && !needs_promoted {
            for first in intents.of_resource(ordering.first) {
                if ctx.quirks.has(Quirk::RestartPropagation) {
                    changing_nodes.extend(first.start_node());
                } else if first.is_stopping() {
                    changing_nodes.extend(first.claims.iter().map(|(live_claim, _)| live_claim.node));
                }
            }
        }
        let is_unprobed = intents.is_unprobed[ordering.first] && !ctx.quirks.has(Quirk::NothingIsUnknown);
        let clone_needs_clone = needs_clone && then_is_clone;
        Self { predecessors, needs_promoted, is_unprobed, shared_summary, changing_nodes, clone_needs_clone }
    }

    /// Whether instance `then` may go on running on this node.
    fn is_supported(
        &self,
        ctx: &PlanContext<'_>,
        intents: &InstanceIntents<'_>,
        then: InstanceIdx,
        node: NodeIdx,
    ) -> bool {
        let own_summary;
        let summary = match &self.shared_summary {
            Some(shared) => shared,
            None => {
                own_summary = PredecessorSummary::new(
                    ctx,
                    intents,
                    self.predecessors.predecessors_of(intents, then, node),
                    self.needs_promoted,
                );
                &own_summary
            }
        };
        if (self.is_unprobed || summary.any_unknown) && !summary.any_stopping {
            return true;
        }
        if let Some(min_instances) = self.predecessors.ordering.min_instances {
            // Copies that are assigned but not running yet count too, so the dependants need not stop and wait for
            // them.
            return summary.up_or_assigned_count >= min_instances as usize;
        }
        // Without `interleave`, one copy that restarts restarts all dependants. For Pacemaker, a copy that
        // only starts does so too.
        let all_restart = self.clone_needs_clone && summary.any_restarting;
        summary.any_stays_up && !all_restart && !self.changing_nodes.contains(&node)
    }
}

impl PredecessorSummary {
    fn new(
        ctx: &PlanContext<'_>,
        intents: &InstanceIntents<'_>,
        predecessors: &[InstanceIdx],
        needs_promoted: bool,
    ) -> Self {
        let mut summary = Self::default();
        for &first in predecessors {
            let intent = &intents.instances[first];
            let stays_up = intent.stays_up(ctx, needs_promoted) || (intent.migrates_live && !needs_promoted);
            // For Pacemaker, a stuck instance that failed does not run, and a lost node is gone.
            summary.any_unknown |= intent.has_unknown_outcome() && !ctx.quirks.has(Quirk::NothingIsUnknown);
            summary.any_stopping |= intent.is_stopping() || (needs_promoted && intent.is_demoted());
            summary.any_restarting |= is_restarting(ctx, intent, needs_promoted);
            summary.any_stays_up |= stays_up;
            summary.up_or_assigned_count += usize::from(stays_up || intent.assigned.is_some());
        }
        summary
    }
}

/// The instances of an order's `first`, by the instance of `then` that depends on them.
pub struct PredecessorIndex<'l> {
    ordering: &'l OrderEdge,
    /// By node: the copies on it. Filled only for `InstancePairing::SameNode`.
    by_node: BTreeMap<NodeIdx, Vec<InstanceIdx>>,
}

impl<'l> PredecessorIndex<'l> {
    pub fn new(ordering: &'l OrderEdge, intents: &InstanceIntents<'_>) -> Self {
        let mut by_node: BTreeMap<NodeIdx, Vec<InstanceIdx>> = BTreeMap::new();
        if ordering.pairing != InstancePairing::SameNode {
            return Self { ordering, by_node };
        }
        for &first in &intents.by_resource[ordering.first] {
            let intent = &intents.instances[first];
            let claimed_nodes = intent.claims.iter().map(|(live_claim, _)| live_claim.node);
            for node in claimed_nodes.chain(intent.assigned.map(|(node, _)| node)) {
                let on_node = by_node.entry(node).or_default();
                if on_node.last() != Some(&first) {
                    on_node.push(first);
                }
            }
        }
        Self { ordering, by_node }
    }

    /// The instances of `first` that instance `then` on this node depends on, in order.
    pub fn predecessors_of<'w>(
        &'w self,
        intents: &'w InstanceIntents<'_>,
        then: InstanceIdx,
        node: NodeIdx,
    ) -> &'w [InstanceIdx] {
        let candidates = &intents.by_resource[self.ordering.first];
        match self.ordering.pairing {
            InstancePairing::All => candidates,
            InstancePairing::SameNode => self.by_node.get(&node).map_or(&[], Vec::as_slice),
            InstancePairing::SameInstance => {
                let number = intents.instances[then].id.number;
                let start = candidates.partition_point(|first| intents.instances[*first].id.number < number);
                let count = candidates[start..].partition_point(|first| intents.instances[*first].id.number == number);
                &candidates[start..start + count]
            }
        }
    }
}

/// Whether an instance restarts, as far as its dependants are concerned. For Pacemaker, a first start counts too.
fn is_restarting(ctx: &PlanContext<'_>, intent: &InstanceIntent<'_>, needs_promoted: bool) -> bool {
    if !ctx.quirks.has(Quirk::RestartPropagation) {
        intent.is_stopping() && intent.assigned.is_some()
    } else if needs_promoted {
        intent.is_stopping() && intent.wants_promoted()
    } else {
        intent.start_node().is_some()
    }
}
