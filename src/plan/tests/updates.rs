//! Rolling updates: whose turn it is, and what never waits for one.

use super::*;
use crate::DryRun;
use hafen_state::FileReport;
use proptest::prelude::*;
use std::sync::Arc;

/// A clone that runs on n1 to n3 with a parameter that git has changed.
fn outdated_clone(at_once: u32, at_least: u32) -> TestCluster {
    let mut cluster = three_nodes();
    cluster.add_resources(&["api"]).add_clone("apis", "api");
    cluster.run_plan();
    cluster.spec.updates.insert("apis".into(), UpdatePolicy { at_once, at_least });
    cluster.resource_mut("api").params.insert("version".into(), "2".into());
    cluster
}

fn queued(obstacle: UpdateObstacle) -> InstanceVerdict {
    InstanceVerdict::Wait(Reason::UpdateQueued { obstacle })
}

#[test]
fn changed_parameters_reach_one_instance_after_the_other() {
    let mut cluster = outdated_clone(1, 0);
    assert_eq!(verdict(&cluster, "api:2"), queued(UpdateObstacle::Busy { node: "n1".into() }));
    assert_eq!(
        cluster.run_plan(),
        "Stop api:0@n1, Start api:0@n1, Stop api:1@n2, Start api:1@n2, Stop api:2@n3, Start api:2@n3"
    );
}

#[test]
fn the_primary_is_last() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["db"]).add_clone("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    cluster.set_attribute("n1", "master-db", "10").run_plan();
    cluster.spec.updates.insert("dbs".into(), UpdatePolicy::DEFAULT);
    cluster.resource_mut("db").params.insert("version".into(), "2".into());
    assert!(
        cluster.run_plan().ends_with("Start db:2@n3, Demote db:0@n1, Stop db:0@n1, Start db:0@n1, Promote db:0@n1")
    );
}

#[test]
fn a_recovery_does_not_wait_and_takes_the_turn() {
    let mut cluster = outdated_clone(1, 2);
    cluster.add_failure("api:2@n3", FailureKind::Died);
    assert_eq!(cluster.steps_text(), "Start api:2@n3, !Stop api:2@n3");
}

#[test]
fn too_few_instances_stall_the_update() {
    let mut cluster = outdated_clone(1, 2);
    assert_eq!(cluster.drain("n3").run_plan(), "Stop api:2@n3");
    assert_eq!(verdict(&cluster, "api:0"), queued(UpdateObstacle::TooFewInstances { at_least: 2 }));
}

#[test]
fn an_instance_that_is_not_assigned_yet_counts_as_down() {
    let mut cluster = outdated_clone(1, 0);
    cluster.state.claims.remove(&claim_key("api:2@n3"));
    cluster.state.assignment.remove(&instance_id("api:2"));
    assert_eq!(verdict(&cluster, "api:0"), queued(UpdateObstacle::Busy { node: "n3".into() }));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The ready steps finish in any order, and the plan is made again after each.
    #[test]
    fn a_cloned_group_keeps_to_its_policy(
        (at_once, at_least) in (1..4u32, 0..4u32),
        changed_members in proptest::sample::subsequence(vec!["cache", "api"], 1..=2),
        choices in proptest::collection::vec(any::<prop::sample::Index>(), 60),
    ) {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3", "n4"]);
        cluster.add_resources(&["cache", "api"]).add_group("stack", &["cache", "api"]).add_clone("stacks", "stack");
        cluster.run_plan();
        cluster.spec.updates.insert("stacks".into(), UpdatePolicy { at_once, at_least });
        for member in changed_members {
            cluster.resource_mut(member).params.insert("version".into(), "2".into());
        }
        let mut dry_run = DryRun::new(&cluster.spec, &cluster.state);
        for choice in choices {
            let Some(ready_steps) = dry_run.decide().waves.into_iter().next() else { break };
            dry_run.pretend(choice.get(&ready_steps));
            let serving_count = dry_run.state.claims_of(&"api".into()).count() as u32;
            prop_assert!(serving_count >= at_least.max(4 - at_once), "{:?}", dry_run.state.claims.keys());
        }
        prop_assert_eq!(dry_run.state.claims.len(), 8);
        prop_assert_eq!(crate::rolling_updates(&cluster.spec, &dry_run.state), []);
    }
}

#[test]
fn no_turn_begins_while_the_balancer_reloads() {
    let mut cluster = outdated_clone(1, 0);
    cluster.add_resources(&["web"]).add_running(&["web@n3"]);
    let (addresses, backend_nodes, check) = (Vec::new(), Vec::new(), HealthCheckMethod::Tcp("localhost:8080".into()));
    let balancer = Balancer {
        addresses,
        port: 80,
        backend: "api".into(),
        backend_port: 8080,
        check,
        backend_nodes,
        routing: None,
    };
    cluster.spec.balancing.balancers.insert("web".into(), balancer);
    assert_eq!(verdict(&cluster, "api:0"), InstanceVerdict::Act);
    cluster.state.claims.get_mut(&claim_key("web@n3")).unwrap().phase = Phase::Reloading;
    assert_eq!(verdict(&cluster, "api:0"), queued(UpdateObstacle::Busy { node: "n3".into() }));
}

#[test]
fn instances_whose_files_are_on_trial_wait_for_their_turns() {
    let mut cluster = outdated_clone(1, 0);
    let id = FileSetId::Resource("api".into());
    let eligible_nodes = cluster.spec.nodes.keys().map(|node| (node.clone(), Vec::new())).collect();
    Arc::make_mut(&mut cluster.spec.files).sets.insert(id.clone(), FileSet { eligible_nodes, ..FileSet::default() });
    for (key, claim) in cluster.state.claims.clone() {
        let (epoch, status) = (Some(claim.epoch), FileStatus::OnTrial);
        let report = FileReport { stamp: Digest::default(), epoch, status, note: String::new() };
        cluster.state.store_file_report(&id, &key.node, report, cluster.state.index);
    }
    assert_eq!(cluster.steps_text(), "");
}

#[test]
fn an_instance_that_reloads_does_not_count_as_running_in_a_maintenance() {
    let mut cluster = outdated_clone(2, 2);
    cluster.state.claims.get_mut(&claim_key("api:0@n1")).unwrap().phase = Phase::Reloading;
    cluster.add_override(OverrideScope::Node("n1".into()), OverrideKind::Maintenance);
    assert_eq!(verdict(&cluster, "api:1"), queued(UpdateObstacle::Busy { node: "n1".into() }));
}
