//! What the planner reports: verdicts, reasons, predictions.

use super::*;
use expect_test::expect;

#[test]
fn a_primitive_that_runs_twice_stops_by_policy() {
    let mut cluster = two_nodes();
    cluster
        .add_resources(&["a"])
        .add_running(&["a@n2"])
        .add_claim("a@n1", Phase::Running, Role::Started)
        .found_by_probe = true;
    assert_eq!(cluster.steps_text(), "Start a@n2, !Stop a@n1, !Stop a@n2");
    cluster.resource_mut("a").multiple_active = MultipleActive::StopUnexpected;
    assert_eq!(cluster.steps_text(), "!Stop a@n1");
    cluster.resource_mut("a").multiple_active = MultipleActive::Block;
    assert_eq!(cluster.steps_text(), "");
    assert_eq!(verdict(&cluster, "a"), InstanceVerdict::Blocked(Reason::MultipleActive));
    cluster.resource_mut("a").multiple_active = MultipleActive::StopOnly;
    assert_eq!(cluster.steps_text(), "!Stop a@n1, !Stop a@n2");
}

#[test]
fn a_service_found_running_is_adopted_where_it_is() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_claim("a@n2", Phase::Running, Role::Started).found_by_probe = true;
    // Nothing stops the service before the leader has decided where it belongs.
    assert!(cluster.graph().is_empty());
    cluster.add_assignment("a@n1", Role::Started);
    assert!(cluster.graph().steps().all(|step| step.kind == StepKind::Probe), "{:?}", cluster.graph());
    assert_eq!(cluster.steps_text(), "");
    assert_eq!(cluster.placement_text(), "a@n2");
}

#[test]
fn why_names_every_score_part_and_its_manifest_line() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).add_location("a", "n2", Strength::Preferred, 7);
    let origin = Origin { file: "x.yaml".into(), line: 3, column: 1 };
    cluster.spec.origins.insert(DocumentRef { kind: Kind::Location, name: "a-n2-0".into() }, origin.clone());
    cluster.drain("n1");
    let explanation = crate::explain(&cluster.spec, &cluster.state, &"a".into()).unwrap();
    assert!(explanation.nodes[&NodeId::from("n2")].chosen);
    assert_eq!(explanation.nodes[&NodeId::from("n2")].contributions[0].origin, Some(origin));
    assert!(explanation.nodes[&NodeId::from("n1")].score.is_never());
    let contributions = explanation.nodes[&NodeId::from("n1")].contributions.iter();
    let descriptions: Vec<&str> = contributions.map(|contribution| contribution.description.as_str()).collect();
    expect![[r#"the node is drained by root, reason "a test"; already placed here (stickiness)"#]]
        .assert_eq(&descriptions.join("; "));
    assert_eq!(explanation.instances[0].node, Some("n2".into()));
    assert!(crate::explain(&cluster.spec, &cluster.state, &"nothing".into()).is_none());
}

#[test]
fn why_names_the_constraints_behind_dependants_preferences() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b", "c"]).add_group("grp", &["a", "b"]);
    cluster.add_location("b", "n1", Strength::Forbidden, 1);
    cluster.colocate("c", "a", Strength::Required, 0);
    cluster.add_location("c", "n2", Strength::Preferred, 3);
    let explanation = crate::explain(&cluster.spec, &cluster.state, &"a".into()).unwrap();
    let causes_on = |node: &str| -> Vec<String> {
        let contributions = explanation.nodes[&NodeId::from(node)].contributions.iter();
        contributions
            .flat_map(|contribution| &contribution.causes)
            .map(|cause| format!("{} {}", cause.score, cause.description))
            .collect()
    };
    expect!["-INFINITY b has this score on n1: excluded by Location b-n1-0"].assert_eq(&causes_on("n1").join("; "));
    expect!["3 c has this score on n2: preferred by Location c-n2-1"].assert_eq(&causes_on("n2").join("; "));
}

#[test]
fn why_lists_the_parts_of_each_promotion_score() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["db"]).add_running(&["db:0@n1", "db:1@n2"]);
    cluster.add_clone("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    cluster.set_attribute("n1", "master-db", "10").set_attribute("n2", "master-db", "5");
    cluster.add_location("dbs", "n1", Strength::Forbidden, 1);
    cluster.spec.locations.values_mut().next().unwrap().role = Some(Role::Promoted);
    let explanation = crate::explain(&cluster.spec, &cluster.state, &"dbs".into()).unwrap();
    let contribution_texts = |promotion: &crate::PromotionExplanation| -> Vec<String> {
        promotion
            .contributions
            .iter()
            .map(|contribution| format!("{} {}", contribution.score, contribution.description))
            .collect()
    };
    let [first, second] = explanation.promotion.as_slice() else { panic!("{:?}", explanation.promotion) };
    expect!["10 promotion score (attribute master-db); -INFINITY excluded by Location dbs-n1-0"]
        .assert_eq(&contribution_texts(first).join("; "));
    expect!["5 promotion score (attribute master-db)"].assert_eq(&contribution_texts(second).join("; "));
    assert_eq!((first.promoted, second.promoted), (false, true));
}

#[test]
fn predictions_combine_steps_into_moves_and_restarts() {
    use crate::{PredictedKind, predict};
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n2"]).add_order("a", "b");
    let mut spec = cluster.spec.clone();
    spec.resources.get_mut("a").unwrap().params.insert("x".into(), "1".into());
    let predicted_kinds = |cluster: &TestCluster, spec: &Spec| {
        predict(spec, &cluster.state).iter().map(|a| (a.kind, a.node.to_string())).collect::<Vec<_>>()
    };
    assert_eq!(
        predicted_kinds(&cluster, &spec),
        [(PredictedKind::Restart, "n2".into()), (PredictedKind::Restart, "n1".to_owned())]
    );
    assert_eq!(predict(&spec, &cluster.state)[1].after, [0], "a stops after b");
    cluster.suspect("n1");
    assert_eq!(
        predicted_kinds(&cluster, &cluster.spec),
        [
            (PredictedKind::Fence, "n1".to_owned()),
            (PredictedKind::Restart, "n2".into()),
            (PredictedKind::Move, "n2".into())
        ]
    );
}

#[test]
fn the_graph_lists_the_predecessors_of_a_step() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_order("a", "b");
    cluster.commit();
    let graph = cluster.graph();
    let start = graph.steps().find(|step| step.key == claim_key("b@n2")).unwrap();
    assert_eq!(graph.predecessors_of(start).into_iter().map(format_step).collect::<Vec<_>>(), ["Start a@n1"]);
    assert_eq!(graph.edges().len(), 1);
}

#[test]
fn a_cycle_of_orders_starts_nothing_and_the_plan_ends() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_order("a", "b");
    cluster.add_order("b", "a");
    assert_eq!(cluster.run_plan(), "");
}

/// The outages that a spec would cause, each as `a@n1 40000 TimeOut`.
fn outages(cluster: &TestCluster, spec: &hafen_model::Spec) -> Vec<String> {
    let describe_outage = |outage: &crate::PredictedOutage| {
        let duration =
            outage.duration.map_or("for good".to_owned(), |duration| format!("{} {:?}", duration.ms, duration.basis));
        let role_suffix = if outage.role == Role::Promoted { " promoted" } else { "" };
        format!("{}@{}{role_suffix} {duration}", outage.instance, outage.node)
    };
    crate::predict_with_outages(spec, &cluster.state).outages.iter().map(describe_outage).collect()
}

#[test]
fn an_outage_lasts_as_long_as_its_chain_of_steps() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b", "c"]).add_running(&["a@n1", "b@n2", "c@n1"]).add_order("a", "b");
    for name in ["a", "b", "c"] {
        for operation in cluster.resource_mut(name).operations.values_mut() {
            operation.timeout = std::time::Duration::from_secs(10);
        }
    }
    let mut spec = cluster.spec.clone();
    spec.resources.get_mut("a").unwrap().params.insert("x".into(), "1".into());
    // The plan stops b and then a, and starts a and then b. c keeps running. The stops still have the timeout of 20 s
    // with which the resources were started.
    assert_eq!(outages(&cluster, &spec), ["a@n1 30000 TimeOut", "b@n2 60000 TimeOut"]);
    let duration_table = |durations_ms: &[(ActionKind, &[u32])]| {
        durations_ms.iter().map(|(action, ms)| (*action, ms.to_vec())).collect()
    };
    let durations_of_a = duration_table(&[(ActionKind::Start, &[300, 900, 100]), (ActionKind::Stop, &[50])]);
    cluster.state.durations.insert("a".into(), durations_of_a);
    assert_eq!(outages(&cluster, &spec), ["a@n1 950 Measured", "b@n2 30950 TimeOut"], "a's slowest, b's time-outs");
    cluster.state.durations.insert("b".into(), duration_table(&[(ActionKind::Start, &[7]), (ActionKind::Stop, &[3])]));
    assert_eq!(outages(&cluster, &spec), ["a@n1 950 Measured", "b@n2 960 Measured"]);
    spec.resources.remove("b");
    spec.orders.clear();
    assert_eq!(outages(&cluster, &spec), ["a@n1 950 Measured", "b@n2 for good"]);
}

#[test]
fn an_outage_after_a_node_loss_includes_fencing_and_the_start() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    cluster.spec.cluster.fencing.timeout = std::time::Duration::from_secs(60);
    let durations_ms = [(ActionKind::Start, vec![500])].into_iter().collect();
    cluster.state.durations.insert("a".into(), durations_ms);
    assert_eq!(outages(&cluster, &cluster.spec), ["a@n1 60500 TimeOut"]);
    let now_ms = cluster.state.now_ms;
    let earlier_attempt = cluster.add_fence_attempt("n1", 0, "n2");
    earlier_attempt.outcome = Some(FenceOutcome::Off);
    earlier_attempt.started_ms = now_ms - 1_500;
    earlier_attempt.ended_ms = now_ms;
    earlier_attempt.boot = hafen_model::BootId::new("an earlier one");
    assert_eq!(outages(&cluster, &cluster.spec), ["a@n1 2000 Measured"]);
}

fn predicted_actions(cluster: &TestCluster) -> String {
    let actions = crate::predict_without_operator(&cluster.spec, &cluster.state).actions;
    Vec::from_iter(actions.iter().map(|action| format!("{:?} {}", action.kind, action.node))).join(", ")
}

#[test]
fn a_prediction_counts_on_fencing_until_it_has_failed() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n1");
    let now_ms = cluster.state.now_ms;
    cluster.add_fence_attempt("n1", 0, "n2");
    assert_eq!(predicted_actions(&cluster), "Fence n1, Move n2", "the first attempt is under way");

    let attempt = cluster.state.attempts.values_mut().next().unwrap();
    attempt.outcome = Some(FenceOutcome::Failed("no route".into()));
    attempt.ended_ms = now_ms - hafen_state::FENCING_RETRY_PAUSE_MS;
    assert_eq!(cluster.assign().fence.len(), 1, "the leader tries again");
    assert_eq!(predicted_actions(&cluster), "");

    cluster.add_override(OverrideScope::Node("n1".into()), OverrideKind::Fence);
    assert_eq!(predicted_actions(&cluster), "", "the request is older than the failure");
    cluster.state.overrides.values_mut().next().unwrap().since_ms = now_ms;
    assert_eq!(predicted_actions(&cluster), "Fence n1, Move n2");
}

#[test]
fn a_restart_that_waits_for_a_lost_node_is_left_out_of_the_plan_but_not_of_its_checks() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).suspect("n3");
    cluster.resource_mut("a").params.insert("x".into(), "1".into());
    assert_eq!(predicted_actions(&cluster), "Fence n3, Restart n1");
    cluster.add_fence_attempt("n3", 0, "n2").outcome = Some(FenceOutcome::Failed("no route".into()));
    assert_eq!(predicted_actions(&cluster), "");
    let actions = crate::predict(&cluster.spec, &cluster.state);
    assert!(actions.iter().any(|action| action.kind == crate::PredictedKind::Restart));
}

#[test]
fn a_prediction_starts_a_stateless_service_without_fencing() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n1"]).set_fencing_levels("n1", 0).suspect("n1");
    assert_eq!(predicted_actions(&cluster), "");
    cluster.spec.stateless.insert("a".into());
    assert_eq!(predicted_actions(&cluster), "Start n2");
}

#[test]
fn a_move_names_the_resource_that_it_follows() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["db", "ip"]).add_running(&["db@n1", "ip@n1"]).colocate("ip", "db", Strength::Required, 0);
    cluster.add_location("db", "n1", Strength::Forbidden, 0);
    let placement = cluster.assign().placements[&instance_id("ip")].clone().expect("ip has a node");
    assert_eq!(placement.reason, Reason::Follows { other: "db".into() });
}
