//! Tests surveys with examples, and against a simulation of every single loss in random clusters.

use super::*;
use crate::{FaultSimulation, healthy_state};
use expect_test::expect;
use hafen_model::scenario::ScenarioFault;
use hafen_model::*;
use hafen_state::testing::TestCluster;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn run_survey(cluster: &TestCluster, losses: usize) -> SurvivalReport {
    let state = healthy_state(&cluster.spec);
    survey(&cluster.spec, &state, &SurveyOptions::all_kinds(losses), &run_sequentially).unwrap()
}

/// The notation of these tests for a component. It is independent of `Display`, which may be reworded.
fn describe_component(component: &ClusterComponent) -> String {
    match component {
        ClusterComponent::Node(node) => format!("node {node}"),
        ClusterComponent::Rack(rack) => format!("rack {rack}"),
        ClusterComponent::Link(link) => format!("link {link}"),
        ClusterComponent::Device(device) => format!("device {device}"),
    }
}

fn describe_loss(components: &[ClusterComponent]) -> String {
    components.iter().map(describe_component).collect::<Vec<_>>().join(" + ")
}

/// The result as text: `node n1: a b; node n1 + device pdu-n1: c`.
fn report_text(report: &SurvivalReport) -> String {
    let quorum_lines = report.quorum_losses.iter().map(|lost| format!("{}: no quorum", describe_loss(lost)));
    let loss_lines = report.harmful_losses.iter().flat_map(|loss_lines| {
        let names: Vec<&str> = loss_lines.unplaced.iter().map(|entry| entry.resource.as_str()).collect();
        std::iter::once(&loss_lines.lost_components)
            .chain(&loss_lines.equivalent_losses)
            .map(move |lost| format!("{}: {}", describe_loss(lost), names.join(" ")))
    });
    quorum_lines.chain(loss_lines).collect::<Vec<_>>().join("; ")
}

#[test]
fn three_voters_survive_any_single_loss_but_not_every_double_loss() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["a", "b"]);
    assert_eq!(report_text(&run_survey(&cluster, 1)), "");
    let double_losses = "node n1 + node n2: no quorum; node n1 + node n3: no quorum; node n2 + node n3: no quorum; \
               node n1 + device pdu-n1: a; node n2 + device pdu-n2: b";
    assert_eq!(
        report_text(&run_survey(&cluster, 2)),
        double_losses,
        "what a node ran that nothing proves off has no home"
    );
}

#[test]
fn a_location_is_named_and_larger_losses_do_not_repeat_it() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3", "n4", "n5"]);
    cluster.add_resources(&["a", "b"]).add_location("a", "n1", Strength::Required, 0);
    let report = run_survey(&cluster, 1);
    assert_eq!(report_text(&report), "node n1: a");
    let reasons: Vec<&str> =
        report.harmful_losses[0].unplaced[0].blockers.iter().map(|blocker| blocker.reason.as_str()).collect();
    assert_eq!(reasons.len(), 4, "{reasons:?}");
    expect!["Location a-n1-0 does not allow a on n2"].assert_eq(reasons[0]);
    assert!(!report_text(&run_survey(&cluster, 2)).contains("node n1 + node n2: a"));
}

#[test]
fn a_rack_fails_as_a_whole_and_quorum_loss_is_reported_separately() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["a"]);
    for (node, rack) in [("n1", "x"), ("n2", "x"), ("n3", "y")] {
        cluster.spec.nodes.get_mut(node).unwrap().labels.insert("rack".into(), rack.into());
    }
    assert_eq!(report_text(&run_survey(&cluster, 1)), "rack x: no quorum");
}

#[test]
fn a_node_with_one_address_is_lost_with_its_link() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["a"]);
    for (number, node) in cluster.spec.nodes.values_mut().enumerate() {
        node.addresses = vec![format!("10.0.0.{number}").parse().unwrap(), format!("10.0.1.{number}").parse().unwrap()];
    }
    cluster.spec.nodes.get_mut("n1").unwrap().addresses.truncate(1);
    assert_eq!(report_text(&run_survey(&cluster, 1)), "");
    assert!(report_text(&run_survey(&cluster, 2)).starts_with("node n1 + node n2: no quorum"));
    // Link 0 is the only link of n1. If n1's fencing device fails too, nothing proves n1 off, so `a` cannot start
    // elsewhere.
    assert!(
        report_text(&run_survey(&cluster, 2)).contains("link 0 + device pdu-n1: a"),
        "{}",
        report_text(&run_survey(&cluster, 2))
    );
    assert!(report_text(&run_survey(&cluster, 2)).contains("link 0 + link 1: no quorum"));
}

#[test]
fn idle_nodes_are_tried_once() {
    let names: Vec<String> = (10..26).map(|number| format!("n{number}")).collect();
    let mut cluster = TestCluster::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spec.nodes.values_mut().for_each(|node| node.labels.clear());
    cluster.add_resources(&["a"]);
    let report = run_survey(&cluster, 2);
    // There are 16 nodes and 16 fencing devices to lose. Only n10 runs a resource, so the other nodes are equivalent,
    // and few of the combinations need a plan of their own.
    assert_eq!(report.loss_count, 32 + 32 * 31 / 2);
    assert!(report.simulated_loss_count < 60, "{}", report.simulated_loss_count);
    let mut with_clone = cluster.clone();
    with_clone.add_clone("everywhere", "a");
    let report = run_survey(&with_clone, 1);
    assert_eq!((report.simulated_loss_count, report.survives()), (2, true), "a copy on every node: no node is special");
}

/// Generates small random clusters with tight constraints, so that many losses leave a resource unplaced.
fn random_cluster() -> impl Strategy<Value = TestCluster> {
    (2..=5_usize, 1..=6_usize, prop::collection::vec(any::<u16>(), 80)).prop_map(|(nodes, resources, seeds)| {
        let mut seeds = seeds.into_iter().cycle();
        let mut random_below = move |bound: usize| seeds.next().unwrap_or(0) as usize % bound;
        let nodes = &["n1", "n2", "n3", "n4", "n5"][..nodes];
        let names = &["a", "b", "c", "d", "e", "f"][..resources];
        let mut cluster = TestCluster::new(nodes);
        cluster.add_resources(names);
        let uses_capacity = random_below(3) == 0;
        for (number, node) in cluster.spec.nodes.values_mut().enumerate() {
            node.labels.clear();
            if random_below(2) == 0 {
                node.labels.insert("rack".into(), ["x", "y"][random_below(2)].into());
            }
            if uses_capacity {
                node.capacity = [("ram".to_owned(), 2 + random_below(3) as i64)].into();
            }
            let address_on_link = |link: usize| format!("10.0.{link}.{number}").parse().unwrap();
            node.addresses = (0..1 + random_below(2)).map(address_on_link).collect();
            match random_below(6) {
                0 => node.fencing = vec![vec!["pdu-n1".into()]],
                1 => node.fencing.push(vec!["pdu-n1".into(), "pdu-n2".into()]),
                2 => node.role = NodeRole::Agent,
                _ => {}
            }
        }
        for name in names {
            if uses_capacity {
                cluster.resource_mut(name).utilization = [("ram".to_owned(), 1 + random_below(2) as i64)].into();
            }
            cluster.resource_mut(name).priority = random_below(3) as i32;
        }
        if random_below(2) == 0 && resources > 2 {
            cluster.add_group("g", &names[1..3]);
        }
        if random_below(2) == 0 {
            let clone = cluster.add_clone("c-a", "a");
            clone.max = [None, Some(2)][random_below(2)];
            clone.promotable = (random_below(2) == 0).then_some(Promotable { max: 1, per_node: 1 });
            clone.min_running = [None, Some(2)][random_below(2)];
        }
        for _ in 0..random_below(4) {
            let (primary, dependant) = (random_below(resources), random_below(resources));
            if primary < dependant {
                let strength =
                    [Strength::Required, Strength::Preferred, Strength::Avoid, Strength::Forbidden][random_below(4)];
                cluster.colocate(names[dependant], names[primary], strength, 1 + random_below(500) as u32);
            }
        }
        for _ in 0..random_below(3) {
            let (first, then) = (random_below(resources), random_below(resources));
            if first < then {
                cluster.add_order(names[first], names[then]);
            }
        }
        for _ in 0..random_below(4) {
            let strength = [Strength::Required, Strength::Preferred, Strength::Forbidden][random_below(3)];
            cluster.add_location(
                names[random_below(resources)],
                nodes[random_below(nodes.len())],
                strength,
                1 + random_below(200) as u32,
            );
        }
        cluster
    })
}

/// Simulates every loss separately and completely, without grouping equal losses.
fn simulate_every_loss(cluster: &TestCluster, losses: usize) -> BTreeSet<String> {
    let state = healthy_state(&cluster.spec);
    let survey = LossSurvey::new(&cluster.spec, &state, &SurveyOptions::all_kinds(losses)).unwrap();
    let mut unplaced_by_loss: BTreeMap<Vec<usize>, Option<BTreeSet<ResourceId>>> = BTreeMap::new();
    let mut lines = BTreeSet::new();
    for size in 1..=losses {
        for loss in combinations(survey.components.len(), size) {
            let failed_components = survey.failed_components_of(&loss);
            let nodes = failed_components.nodes.into_iter().map(ScenarioFault::NodeDown);
            let devices = failed_components.devices.into_iter().map(ScenarioFault::DeviceDown);
            let links = failed_components.links.into_iter().map(ScenarioFault::LinkDown);
            let mut simulation = FaultSimulation::new(&cluster.spec, state.clone());
            simulation.step(&devices.chain(links).chain(nodes).collect::<Vec<_>>());
            let result = simulation.result();
            let subset_results: Vec<_> =
                subsets_with_one_component_less(&loss).map(|smaller| unplaced_by_loss[&smaller].clone()).collect();
            if !result.connectivity.has_quorum {
                if subset_results.iter().all(Option::is_some) {
                    lines.insert(format!("{}: no quorum", describe_loss(&survey.components_of(&loss))));
                }
                unplaced_by_loss.insert(loss, None);
                continue;
            }
            let unplaced: BTreeSet<ResourceId> =
                result.newly_unplaced.into_iter().map(|entry| entry.resource).collect();
            let is_known =
                |resource: &&ResourceId| subset_results.iter().flatten().any(|smaller| smaller.contains(*resource));
            let newly_unplaced: Vec<&str> =
                unplaced.iter().filter(|resource| !is_known(resource)).map(|name| name.as_str()).collect();
            if !newly_unplaced.is_empty() {
                lines.insert(format!("{}: {}", describe_loss(&survey.components_of(&loss)), newly_unplaced.join(" ")));
            }
            unplaced_by_loss.insert(loss, Some(unplaced));
        }
    }
    lines
}

/// Replaces the names of resources by their number: `node n1: a b` becomes `node n1: 2`.
fn with_counts(lines: &BTreeSet<String>) -> Vec<String> {
    let replace_names_by_count = |entry: &String| match entry.split_once(": ") {
        Some((loss, names)) if names != "no quorum" => format!("{loss}: {}", names.split(' ').count()),
        _ => entry.clone(),
    };
    lines.iter().map(replace_names_by_count).collect()
}

proptest! {
    // Use the same clusters in each run, and compare only how many resources are unplaced. If several resources compete
    // for the last free capacity, the survey and the full simulation can choose different ones.
    #![proptest_config(ProptestConfig {
        cases: 150,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(3),
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_survey_agrees_with_full_simulations(cluster in random_cluster()) {
        let report = run_survey(&cluster, 2);
        let lines: BTreeSet<String> =
            report_text(&report).split("; ").filter(|entry| !entry.is_empty()).map(str::to_owned).collect();
        prop_assert_eq!(with_counts(&lines), with_counts(&simulate_every_loss(&cluster, 2)));
    }

    #[test]
    fn every_unplaced_resource_has_a_blocker(cluster in random_cluster()) {
        for loss in run_survey(&cluster, 2).harmful_losses {
            for entry in loss.unplaced {
                prop_assert!(
                    !entry.blockers.is_empty(),
                    "{} without {}",
                    entry.resource,
                    describe_loss(&loss.lost_components)
                );
            }
        }
    }
}
