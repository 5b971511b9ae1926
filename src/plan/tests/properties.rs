//! Properties of every plan, tested on random clusters.
//!
//! - Plans are deterministic.
//! - After a plan was executed there is nothing left to plan.
//! - Carrying out a whole plan gives every resource as many instances in each role as planning again after each group
//!   of concurrent steps.
//! - An unclean node gets no action but fencing.
//! - Nothing starts before what it requires.
//! - Limits hold at every moment.
//! - A ban is always obeyed, and adding a ban never sends a resource to the banned node.
//! - Renaming nodes and resources does not change the plan, as long as the names sort in the same order.
//! - The contributions that `why` lists add up to the score that decides.

use crate::explain::dry_run::DryRun;
use crate::testing::{TestCluster, TestClusterPlanning, claim_key, format_step, instance_id};
use crate::{StepKind, assign, order};
use hafen_model::*;
use hafen_state::{FailureKind, Membership, OverrideKind, OverrideScope, Phase, State};
use proptest::prelude::*;
use std::collections::BTreeMap;

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

/// The names of all objects in a cluster.
struct ObjectNames {
    nodes: [&'static str; 4],
    resources: [&'static str; 7],
    group: &'static str,
    /// The clones of resource `a`, of the group, and of resource `d`.
    clones: [&'static str; 3],
}

const PLAIN_NAMES: ObjectNames =
    ObjectNames { nodes: NODES, resources: NAMES, group: "grp", clones: ["clone-a", "clone-grp", "clone-d"] };

/// A second set of names that sorts in the same order as [`PLAIN_NAMES`]. In both sets, the third clone sorts before
/// the second.
const ALTERNATE_NAMES: ObjectNames = ObjectNames {
    nodes: ["east", "mid", "north", "west"],
    resources: ["apple", "birch", "cedar", "date", "elm", "fir", "gorse"],
    group: "grove",
    clones: ["copse-1", "copse-3", "copse-2"],
};

impl ObjectNames {
    /// The plain name that corresponds to a name of this set.
    fn plain_name_of(&self, name: &str) -> &'static str {
        let index = self.nodes.iter().chain(&self.resources).position(|candidate| *candidate == name);
        index.map_or("", |index| PLAIN_NAMES.nodes.into_iter().chain(PLAIN_NAMES.resources).nth(index).unwrap())
    }
}

/// One random cluster: resources, groups, clones, constraints, claims, failures, lost nodes.
fn random_cluster() -> impl Strategy<Value = TestCluster> {
    cluster_seeds().prop_map(|(nodes, resources, seeds)| build_cluster(&PLAIN_NAMES, nodes, resources, &seeds))
}

fn cluster_seeds() -> impl Strategy<Value = (usize, usize, Vec<u16>)> {
    (2..=4_usize, 2..=7_usize, prop::collection::vec(any::<u16>(), 120))
}

fn build_cluster(object_names: &ObjectNames, nodes: usize, resources: usize, seeds: &[u16]) -> TestCluster {
    let mut seeds = seeds.iter().copied().cycle();
    let mut random_below = move |bound: usize| seeds.next().unwrap_or(0) as usize % bound;
    let mut cluster = TestCluster::new(&object_names.nodes[..nodes]);
    let names = &object_names.resources[..resources];
    cluster.add_resources(names);
    for name in names {
        cluster.resource_mut(name).stickiness = random_below(3) as i32;
        cluster.resource_mut(name).priority = random_below(3) as i32;
        cluster.resource_mut(name).target_role =
            if random_below(10) == 0 { TargetRole::Stopped } else { TargetRole::Started };
        cluster.resource_mut(name).managed = random_below(15) != 0;
    }
    if random_below(2) == 0 && resources >= 4 {
        cluster.add_group(object_names.group, &object_names.resources[1..3]);
    }
    for (clone, cloned_name) in
        object_names.clones.into_iter().zip([object_names.resources[0], object_names.group, object_names.resources[3]])
    {
        let has_cloned_resource =
            cluster.spec.resources.contains_key(cloned_name) || cluster.spec.groups.contains_key(cloned_name);
        if has_cloned_resource && random_below(3) == 0 {
            let clone = cluster.add_clone(clone, cloned_name);
            clone.max = [None, Some(2), Some(1)][random_below(3)];
            clone.interleave = random_below(2) == 0;
            clone.ordered = random_below(3) == 0;
            clone.promotable = (random_below(2) == 0).then_some(Promotable { max: 1, per_node: 1 });
        }
    }
    // A resource depends only on resources earlier in the list, so the constraints form no cycle.
    for _ in 0..random_below(5) {
        let (first, then) = (random_below(resources), random_below(resources));
        if first < then {
            let order = cluster.add_order(object_names.resources[first], object_names.resources[then]);
            order.strength =
                [OrderStrength::Required, OrderStrength::Advisory, OrderStrength::Serialize][random_below(3)];
            order.symmetric = random_below(4) != 0 && order.strength != OrderStrength::Serialize;
        }
    }
    for _ in 0..random_below(4) {
        let (primary, dependant) = (random_below(resources), random_below(resources));
        if primary < dependant {
            let strength =
                [Strength::Required, Strength::Preferred, Strength::Avoid, Strength::Forbidden][random_below(4)];
            cluster.colocate(
                object_names.resources[dependant],
                object_names.resources[primary],
                strength,
                1 + random_below(2000) as u32,
            );
        }
    }
    for _ in 0..random_below(4) {
        let strength = [Strength::Required, Strength::Preferred, Strength::Avoid, Strength::Forbidden][random_below(4)];
        cluster.add_location(
            object_names.resources[random_below(resources)],
            object_names.nodes[random_below(nodes)],
            strength,
            1 + random_below(200) as u32,
        );
    }
    for name in names {
        add_random_claims(&mut cluster, name, &object_names.nodes[..nodes], &mut random_below);
    }
    for node in &object_names.nodes[..nodes] {
        for resource in [object_names.resources[0], object_names.resources[3]] {
            cluster.set_attribute(node, &format!("master-{resource}"), &random_below(20).to_string());
        }
        match random_below(8) {
            0 => _ = cluster.suspect(node),
            1 => _ = cluster.drain(node),
            2 => cluster.state.nodes.get_mut(*node).unwrap().membership = Membership::Left,
            _ => {}
        }
    }
    cluster.state.claims.retain(|key, _| cluster.state.nodes[&key.node].membership != Membership::Left);
    cluster.spec.cluster.fencing.enabled = random_below(6) != 0;
    cluster
}

fn add_random_claims(
    cluster: &mut TestCluster,
    name: &str,
    nodes: &[&str],
    random_below: &mut impl FnMut(usize) -> usize,
) {
    let clone_limits = cluster.spec.clone_of(&name.into()).map(|(_, clone)| (clone.max, clone.promotable.is_some()));
    let instance_count = match clone_limits {
        None => random_below(2),
        Some((max, _)) => random_below(max.unwrap_or(nodes.len() as u32) as usize + 1).min(nodes.len()),
    };
    for number in 0..instance_count {
        let node = if clone_limits.is_some() { number } else { random_below(nodes.len()) };
        let key = match clone_limits {
            None => format!("{name}@{}", nodes[node]),
            Some(_) => format!("{name}:{number}@{}", nodes[node]),
        };
        cluster.add_running(&[&key]);
        match random_below(8) {
            0 => _ = cluster.add_failure(&key, FailureKind::Died),
            1 => cluster.add_history(&key, 3).moved = true,
            2 => cluster.state.claims.get_mut(&claim_key(&key)).unwrap().phase = Phase::Stopping,
            _ => {}
        }
    }
}

/// How many claims on a resource are allowed at once. There may be more only if there were more at the start.
fn claim_limit(cluster: &TestCluster, resource: &ResourceId) -> usize {
    match cluster.spec.clone_of(resource) {
        None => 1,
        Some((_, clone)) => clone.max.map_or(cluster.spec.nodes.len(), |max| max as usize),
    }
}

fn claims_by_resource(state: &State) -> BTreeMap<ResourceId, usize> {
    let mut count = BTreeMap::new();
    for key in state.claims.keys() {
        *count.entry(key.instance.resource.clone()).or_insert(0) += 1;
    }
    count
}

fn is_running(state: &State, resource: &str) -> bool {
    state.claims.iter().any(|(key, claim)| key.instance.resource.as_str() == resource && claim.phase != Phase::Stopping)
}

fn completed_steps(dry_run: &DryRun<'_>) -> Vec<String> {
    dry_run.done.iter().map(format_step).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_same_input_gives_the_same_plan(cluster in random_cluster()) {
        prop_assert_eq!(assign(&cluster.spec, &cluster.state), assign(&cluster.spec, &cluster.state));
        let steps_of = |graph: crate::Graph| graph.steps().cloned().collect::<Vec<_>>();
        prop_assert_eq!(steps_of(order(&cluster.spec, &cluster.state)), steps_of(order(&cluster.spec, &cluster.state)));
    }

    #[test]
    fn an_executed_plan_leaves_nothing_to_plan(mut cluster in random_cluster()) {
        // Without stickiness, a resource goes to the emptiest node in every plan. Resources that are colocated with
        // small weights may then follow each other around forever, which is documented behaviour.
        cluster.spec.resources.values_mut().for_each(|resource| resource.stickiness = resource.stickiness.max(1));
        let mut dry_run = DryRun::new(&cluster.spec, &cluster.state);
        let mut round_count = 0;
        while dry_run.round() {
            round_count += 1;
            prop_assert!(round_count < 100, "no end: {:?}", completed_steps(&dry_run));
        }
        let remaining_plan = order(&cluster.spec, &dry_run.state);
        for node in dry_run.state.nodes.keys() {
            prop_assert!(remaining_plan.ready(node).next().is_none());
        }
        prop_assert!(assign(&cluster.spec, &dry_run.state).changes(&dry_run.state).is_empty());
    }

    #[test]
    fn one_whole_plan_ends_like_replanning_after_each_wave(mut cluster in random_cluster()) {
        cluster.spec.resources.values_mut().for_each(|resource| resource.stickiness = resource.stickiness.max(1));
        let mut stepwise_run = DryRun::new(&cluster.spec, &cluster.state);
        prop_assert!((0..100).any(|_| !stepwise_run.round()), "no end: {:?}", completed_steps(&stepwise_run));
        let mut whole_plan_run = DryRun::new(&cluster.spec, &cluster.state);
        prop_assert!(whole_plan_run.finish(), "no end: {:?}", completed_steps(&whole_plan_run));
        // Which of several equal replicas or nodes is taken may differ, so compare only the numbers of instances.
        let instance_counts = |dry_run: &DryRun<'_>| -> BTreeMap<(ResourceId, Role), usize> {
            let mut instance_counts = BTreeMap::new();
            for (key, claim) in &dry_run.state.claims {
                *instance_counts.entry((key.instance.resource.clone(), claim.role)).or_default() += 1;
            }
            instance_counts
        };
        prop_assert_eq!(
            instance_counts(&stepwise_run),
            instance_counts(&whole_plan_run),
            "{:?} {:?}",
            completed_steps(&stepwise_run),
            completed_steps(&whole_plan_run)
        );
    }

    #[test]
    fn an_unclean_node_is_only_fenced_and_limits_hold(cluster in random_cluster()) {
        let mut dry_run = DryRun::new(&cluster.spec, &cluster.state);
        let initial_claim_counts = claims_by_resource(&cluster.state);
        for _ in 0..100 {
            let done_count = dry_run.done.len();
            let offline_nodes: Vec<NodeId> = dry_run
                .state
                .nodes
                .iter()
                .filter(|(_, node)| node.membership != Membership::Online)
                .map(|(name, _)| name.clone())
                .collect();
            let claim_counts = claims_by_resource(&dry_run.state);
            let has_progressed = dry_run.round();
            // Count the starts as if nothing had stopped in this round. A start that needs another instance to stop
            // must come in a later round than that stop.
            let mut claims_with_starts = claim_counts.clone();
            for step in dry_run.done[done_count..].iter().filter(|step| step.kind == StepKind::Start) {
                *claims_with_starts.entry(step.key.instance.resource.clone()).or_insert(0) += 1;
            }
            for (resource, claim_count) in claims_with_starts {
                let max_claims =
                    claim_limit(&cluster, &resource).max(claim_counts.get(&resource).copied().unwrap_or(0));
                prop_assert!(
                    claim_count <= max_claims,
                    "{claim_count} of {resource} at once: {:?}",
                    completed_steps(&dry_run)
                );
            }
            for step in &dry_run.done[done_count..] {
                let is_fence = matches!(step.kind, StepKind::Fence { .. });
                prop_assert!(is_fence || !offline_nodes.contains(&step.key.node), "{}", format_step(step));
            }
            for (resource, claim_count) in claims_by_resource(&dry_run.state) {
                let max_claims =
                    claim_limit(&cluster, &resource).max(initial_claim_counts.get(&resource).copied().unwrap_or(0));
                prop_assert!(claim_count <= max_claims, "{claim_count} of {resource}: {:?}", completed_steps(&dry_run));
            }
            if !has_progressed {
                break;
            }
        }
    }

    #[test]
    fn nothing_starts_before_what_it_requires(cluster in random_cluster()) {
        let required_orders: Vec<(&str, &str)> = cluster
            .spec
            .orders
            .values()
            .filter(|order| order.strength == OrderStrength::Required)
            .map(|order| (order.first.resource.as_str(), order.then.resource.as_str()))
            .collect();
        let mut dry_run = DryRun::new(&cluster.spec, &cluster.state);
        for _ in 0..100 {
            let previous_state = dry_run.state.clone();
            let done_count = dry_run.done.len();
            let has_progressed = dry_run.round();
            for step in dry_run.done[done_count..].iter().filter(|step| step.kind == StepKind::Start) {
                for (first, _) in
                    required_orders.iter().filter(|(_, then)| *then == step.key.instance.resource.as_str())
                {
                    prop_assert!(
                        is_running(&previous_state, first),
                        "{} before {first}: {:?}",
                        format_step(step),
                        completed_steps(&dry_run)
                    );
                }
            }
            if !has_progressed {
                break;
            }
        }
    }

    #[test]
    fn a_ban_is_never_disobeyed(mut cluster in random_cluster(), resource in 0..7_usize, node in 0..4_usize) {
        let resource = NAMES[resource];
        let node = NODES[node];
        cluster.add_override(OverrideScope::Resource(resource.into()), OverrideKind::Ban { node: node.into() });
        // A replica of a cloned group stays where it is if any of its members is unmanaged.
        let unit = cluster.spec.clone_of(&resource.into()).map_or(resource.into(), |(clone, _)| clone.clone());
        let members = cluster.spec.primitives_of(&unit);
        let is_managed = members
            .iter()
            .all(|member| cluster.spec.resources.get(*member).is_some_and(|resource_spec| resource_spec.managed));
        let is_node_lost =
            cluster.state.nodes.get(node).is_some_and(|node_state| node_state.membership == Membership::Suspect);
        for (instance, assigned) in assign(&cluster.spec, &cluster.state).placements {
            if is_managed && !is_node_lost && instance.resource.as_str() == resource {
                prop_assert!(assigned.is_none_or(|assigned| assigned.node.as_str() != node));
            }
        }
    }

    #[test]
    fn adding_a_ban_sends_nothing_to_the_banned_node(
        mut cluster in random_cluster(), resource in 0..7_usize, node in 0..4_usize, is_override in any::<bool>(),
    ) {
        let resource = NAMES[resource];
        let node = NODES[node];
        if !cluster.spec.resources.contains_key(resource) {
            return Ok(());
        }
        let instances_on_node = |cluster: &TestCluster| -> Vec<InstanceId> {
            let placements = assign(&cluster.spec, &cluster.state).placements.into_iter();
            let on_node = placements
                .filter(|(_, assigned)| assigned.as_ref().is_some_and(|assigned| assigned.node.as_str() == node));
            on_node.map(|(instance, _)| instance).filter(|instance| instance.resource.as_str() == resource).collect()
        };
        let instances_before_ban = instances_on_node(&cluster);
        if is_override {
            cluster.add_override(OverrideScope::Resource(resource.into()), OverrideKind::Ban { node: node.into() });
        } else {
            cluster.add_location(resource, node, Strength::Forbidden, 1);
        }
        for instance in instances_on_node(&cluster) {
            // An instance that cannot be stopped stays.
            let has_claim_there =
                cluster.state.claims.keys().any(|key| key.instance == instance && key.node.as_str() == node);
            prop_assert!(
                instances_before_ban.contains(&instance) || has_claim_there,
                "{instance} goes to {node}, from which it is banned now"
            );
        }
    }

    #[test]
    fn other_names_in_the_same_order_change_no_plan((nodes, resources, seeds) in cluster_seeds()) {
        let plan_with_plain_names = |object_names: &ObjectNames| {
            let mut cluster = build_cluster(object_names, nodes, resources, &seeds);
            let plain_instance = |id: &InstanceId| (object_names.plain_name_of(id.resource.as_str()), id.number);
            let assignment = cluster.assign();
            let plain_placements: Vec<_> = assignment
                .placements
                .iter()
                .map(|(id, assigned)| {
                    (
                        plain_instance(id),
                        assigned
                            .as_ref()
                            .map(|assigned| (object_names.plain_name_of(assigned.node.as_str()), assigned.role)),
                    )
                })
                .collect();
            let fenced_nodes: Vec<_> =
                assignment.fence.iter().map(|fence| object_names.plain_name_of(fence.node.as_str())).collect();
            cluster.commit();
            let graph = cluster.graph();
            let plain_step = |step: &crate::Step| {
                let kind = format!("{:?}", std::mem::discriminant(&step.kind));
                (kind, plain_instance(&step.key.instance), object_names.plain_name_of(step.key.node.as_str()))
            };
            let steps: Vec<_> = graph.steps().map(plain_step).collect();
            let edges: Vec<_> = graph.edges().into_iter().map(|(a, b)| (plain_step(a), plain_step(b))).collect();
            (plain_placements, fenced_nodes, steps, edges)
        };
        prop_assert_eq!(plan_with_plain_names(&PLAIN_NAMES), plan_with_plain_names(&ALTERNATE_NAMES));
    }

    #[test]
    fn explained_contributions_add_up_to_the_deciding_score(cluster in random_cluster()) {
        for name in cluster.spec.resources.keys().filter(|name| cluster.spec.clone_of(name).is_none()) {
            let ctx = crate::place::context::PlanContext::new(&cluster.spec, &cluster.state);
            let unit = ctx.placement_unit_of[ctx.resource_indexes[name]];
            let placer = crate::place::evictions::solve_placement(
                &ctx,
                &crate::place::order_edges::order_edges(&ctx),
                Some(unit),
            );
            let score_breakdown = placer.score_breakdown.unwrap();
            let explanation = crate::explain(&cluster.spec, &cluster.state, name).unwrap();
            for (node, final_score) in score_breakdown.final_scores.iter_enumerated() {
                let explanation = &explanation.nodes[ctx.nodes[node].id];
                prop_assert_eq!(
                    explanation.score,
                    *final_score,
                    "{} on {}: {:?}",
                    name,
                    ctx.nodes[node].id,
                    &explanation.contributions
                );
            }
        }
    }

    #[test]
    fn one_plan_starts_nothing_on_an_unclean_node(cluster in random_cluster()) {
        let outcome = crate::transition(&cluster.spec, &cluster.state);
        for action in outcome.actions.iter().filter(|action| !action.blocked) {
            let Some(node) = &action.to else { continue };
            let is_unclean = cluster.state.nodes[node].membership == Membership::Suspect;
            prop_assert!(!is_unclean, "{action:?}");
        }
    }

    #[test]
    fn a_dependant_is_assigned_only_with_what_it_requires(cluster in random_cluster()) {
        let placements = assign(&cluster.spec, &cluster.state).placements;
        let assigned_nodes = |name: &ResourceId| -> Vec<NodeId> {
            let own_placements = placements.iter().filter(|(instance, _)| &instance.resource == name);
            own_placements.filter_map(|(_, assigned)| Some(assigned.as_ref()?.node.clone())).collect()
        };
        // A resource that already runs, or was assigned before it became unmanaged, may have to stay.
        let is_new = |name: &ResourceId| {
            let is_assigned = cluster.state.assignment.keys().any(|instance| &instance.resource == name);
            !is_assigned && !cluster.state.claims.keys().any(|key| &key.instance.resource == name)
        };
        let pairs = cluster.spec.groups.values().flat_map(|group| group.members.windows(2));
        for pair in pairs.filter(|pair| is_new(&pair[1])) {
            for node in assigned_nodes(&pair[1]) {
                prop_assert!(assigned_nodes(&pair[0]).contains(&node), "{} on {node} without {}", pair[1], pair[0]);
            }
        }
        for order in cluster.spec.orders.values().filter(|order| order.strength == OrderStrength::Required) {
            let orders_starts = order.first.action == OrderAction::Start && order.then.action == OrderAction::Start;
            let is_primitive = |end: &OrderEnd| cluster.spec.resources.contains_key(&end.resource);
            if orders_starts
                && order.alternatives.is_empty()
                && is_primitive(&order.first)
                && is_primitive(&order.then)
                && is_new(&order.then.resource)
            {
                let (first, then) = (assigned_nodes(&order.first.resource), assigned_nodes(&order.then.resource));
                prop_assert!(
                    then.is_empty() || !first.is_empty(),
                    "{} without {}",
                    order.then.resource,
                    order.first.resource
                );
            }
        }
    }

    #[test]
    fn a_required_colocation_is_never_violated(cluster in random_cluster()) {
        let placements = assign(&cluster.spec, &cluster.state).placements;
        let is_managed_primitive =
            |name: &ResourceId| cluster.spec.clone_of(name).is_none() && cluster.spec.resources[name].managed;
        for colocation in
            cluster.spec.colocations.values().filter(|colocation| colocation.strength == Strength::Required)
        {
            let (dependant, primary) = (&colocation.resource.resource, &colocation.with.resource);
            let is_immovable = [dependant, primary].iter().any(|name| {
                cluster.state.claims.iter().any(|(key, claim)| {
                    &&key.instance.resource == name
                        && (claim.failure.is_some() || cluster.state.nodes[&key.node].membership != Membership::Online)
                })
            });
            if is_managed_primitive(dependant)
                && is_managed_primitive(primary)
                && !is_immovable
                && let Some(Some(assigned)) = placements.get(&instance_id(dependant.as_str()))
            {
                let primary_node = placements
                    .get(&instance_id(primary.as_str()))
                    .and_then(|assigned| assigned.as_ref())
                    .map(|assigned| assigned.node.clone());
                prop_assert_eq!(Some(assigned.node.clone()), primary_node);
            }
        }
    }
}

/// Not a benchmark: the generous limit fails only if some part of the planner needs quadratic time.
#[test]
fn a_large_cluster_is_planned_quickly() {
    let nodes: Vec<String> = (0..16).map(|n| format!("n{n:02}")).collect();
    let names: Vec<String> = (0..1000).map(|n| format!("r{n:04}")).collect();
    let mut cluster = TestCluster::new(&nodes.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.add_resources(&names.iter().map(String::as_str).collect::<Vec<_>>());
    for (number, members) in names.chunks(4).enumerate() {
        let members: Vec<&str> = members.iter().map(String::as_str).collect();
        cluster.add_group(&format!("g{number:03}"), &members);
        for member in members {
            cluster.add_running(&[&format!("{member}@{}", nodes[number % 16])]);
        }
    }
    cluster.suspect("n00");
    let started_at = std::time::Instant::now();
    cluster.commit();
    let assign_duration = started_at.elapsed();
    let graph = cluster.graph();
    let order_duration = started_at.elapsed() - assign_duration;
    println!("assign {assign_duration:?}, order {order_duration:?}, {} steps", graph.steps().count());
    assert!(started_at.elapsed() < std::time::Duration::from_secs(10));
    assert!(graph.steps().any(|step| step.kind == StepKind::Start));
}
