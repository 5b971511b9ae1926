//! Scores, colocations and groups: which node runs what.

use super::*;
use crate::explain::dry_run::DryRun;
use hafen_state::StateOrigin;

#[test]
fn locations_prefer_avoid_and_forbid() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a", "b", "c"]).add_location("a", "n3", Strength::Preferred, 10);
    cluster.add_location("b", "n1", Strength::Avoid, 10);
    cluster.add_location("c", "n1", Strength::Forbidden, 0);
    assert_eq!(cluster.placement_text(), "a@n3 b@n2 c@n2");
}

#[test]
fn a_required_location_excludes_all_other_nodes() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_location("a", "n2", Strength::Required, 0);
    assert_eq!(cluster.placement_text(), "a@n2");
    cluster.state.nodes.get_mut("n2").unwrap().membership = Membership::Left;
    assert_eq!(cluster.placement_text(), "");
}

#[test]
fn opt_in_clusters_run_only_what_is_named() {
    let mut cluster = two_nodes();
    cluster.spec.cluster.symmetric = false;
    cluster.add_resources(&["a", "b"]).add_location("a", "n2", Strength::Preferred, 1);
    assert_eq!(cluster.placement_text(), "a@n2");
}

#[test]
fn stickiness_outweighs_smaller_preferences() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).add_location("a", "n2", Strength::Preferred, 5);
    cluster.resource_mut("a").stickiness = 10;
    assert_eq!(cluster.placement_text(), "a@n1");
    cluster.resource_mut("a").stickiness = 1;
    assert_eq!(cluster.placement_text(), "a@n2");
}

#[test]
fn a_required_colocation_follows_its_primary_and_stops_with_it() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_location("a", "n2", Strength::Preferred, 5);
    cluster.colocate("b", "a", Strength::Required, 0);
    assert_eq!(cluster.placement_text(), "a@n2 b@n2");
    cluster.resource_mut("a").target_role = TargetRole::Stopped;
    assert_eq!(cluster.placement_text(), "");
}

#[test]
fn a_forbidden_colocation_keeps_resources_apart() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_location("a", "n2", Strength::Preferred, 5);
    cluster.add_location("b", "n2", Strength::Preferred, 50);
    cluster.colocate("b", "a", Strength::Forbidden, 0);
    let placement = cluster.placement_text();
    assert!(placement == "a@n1 b@n2" || placement == "a@n2 b@n1", "{placement}");
    cluster.resource_mut("a").target_role = TargetRole::Stopped;
    assert_eq!(cluster.placement_text(), "b@n2");
}

#[test]
fn a_dependants_ban_moves_its_primary() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1"]).colocate("b", "a", Strength::Required, 0);
    cluster.add_location("b", "n1", Strength::Forbidden, 0);
    assert_eq!(cluster.placement_text(), "a@n2 b@n2");
    // Now b is banned everywhere. That must not leave a without a node, so a stays where it runs.
    cluster.add_location("b", "n2", Strength::Forbidden, 0);
    assert_eq!(cluster.placement_text(), "a@n1");
}

#[test]
fn preferred_colocation_gives_way() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_location("b", "n1", Strength::Forbidden, 0);
    cluster.add_location("a", "n1", Strength::Required, 0);
    cluster.colocate("b", "a", Strength::Preferred, 500);
    assert_eq!(cluster.placement_text(), "a@n1 b@n2");
}

#[test]
fn higher_priority_is_placed_first() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_location("a", "n1", Strength::Preferred, 10);
    cluster.add_location("b", "n1", Strength::Preferred, 10);
    cluster.colocate("a", "b", Strength::Avoid, 100);
    cluster.resource_mut("b").priority = 5;
    assert_eq!(cluster.placement_text(), "a@n2 b@n1");
}

#[test]
fn capacity_bounds_what_a_node_takes() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b", "c"]);
    for node in ["n1", "n2"] {
        cluster.spec.nodes.get_mut(node).unwrap().capacity.insert("memory".into(), 4);
    }
    for resource in ["a", "b", "c"] {
        cluster.resource_mut(resource).utilization.insert("memory".into(), 3);
    }
    assert_eq!(cluster.placement_text(), "a@n1 b@n2");
}

#[test]
fn a_group_starts_in_order_on_one_node() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["ip", "fs", "web"]).add_group("g", &["fs", "ip", "web"]);
    assert_eq!(cluster.run_plan(), "Start fs@n1, Start ip@n1, Start web@n1");
    cluster.add_failure("ip@n1", FailureKind::Died);
    assert_eq!(cluster.run_plan(), "Stop web@n1, Stop ip@n1, Start ip@n1, Start web@n1");
    cluster.drain("n1");
    assert_eq!(cluster.run_plan(), "Stop web@n1, Stop ip@n1, Stop fs@n1, Start fs@n2, Start ip@n2, Start web@n2");
}

#[test]
fn a_members_threshold_moves_its_group() {
    let mut cluster = two_nodes();
    cluster
        .add_resources(&["a", "b", "c"])
        .add_group("g", &["a", "b", "c"])
        .add_running(&["a@n1", "b@n1", "c@n1"])
        .add_history("b@n1", 3);
    assert_eq!(cluster.placement_text(), "a@n2 b@n2 c@n2");
    cluster.add_history("b@n2", 3);
    assert_eq!(cluster.placement_text(), "a@n1", "with no node left, only later members stay down");
}

#[test]
fn a_live_cluster_places_nothing_on_a_remote_node() {
    let mut cluster = two_nodes();
    cluster.add_node("far", NodeRole::Remote).add_resources(&["link", "a"]).add_location(
        "a",
        "far",
        Strength::Required,
        0,
    );
    cluster.spec.nodes.get_mut("far").unwrap().connection = Some("link".into());
    cluster.sync_node_manifest("far");
    cluster.state.origin = StateOrigin::Cib;
    assert_eq!(cluster.placement_text(), "a@far link@n1");
    // A running cluster cannot start anything on a remote node.
    cluster.state.origin = StateOrigin::Cluster;
    assert_eq!(cluster.placement_text(), "link@n1");
    // A remote node without an entry in the state was never admitted, so nothing is placed there either.
    cluster.state.origin = StateOrigin::Cib;
    cluster.state.nodes.remove("far");
    assert_eq!(cluster.placement_text(), "link@n1");
}

#[test]
fn a_live_cluster_keeps_group_members_before_an_unplaced_one() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_group("grp", &["a", "b"]);
    cluster.add_clone("grps", "grp");
    cluster.add_running(&["a:0@n1", "a:1@n2"]).add_location("b", "n1", Strength::Forbidden, 0);
    cluster.add_location("b", "n2", Strength::Forbidden, 0);
    cluster.state.origin = StateOrigin::Cib;
    assert_eq!(cluster.placement_text(), "");
    cluster.state.origin = StateOrigin::Cluster;
    assert_eq!(cluster.placement_text(), "a:0@n1 a:1@n2");
}

#[test]
fn a_remote_node_is_not_eligible_in_a_live_cluster() {
    let mut cluster = two_nodes();
    cluster.add_node("far", NodeRole::Remote).add_resources(&["link", "a"]);
    cluster.spec.nodes.get_mut("far").unwrap().connection = Some("link".into());
    cluster.sync_node_manifest("far");
    cluster.add_location("a", "n2", Strength::Forbidden, 0);
    cluster.state.origin = StateOrigin::Cib;
    assert!(crate::can_fail_over(&cluster.spec, &cluster.state, &"a".into()));
    cluster.state.origin = StateOrigin::Cluster;
    assert!(!crate::can_fail_over(&cluster.spec, &cluster.state, &"a".into()));
}

#[test]
fn a_live_cluster_neither_probes_nor_starts_unsupported_resources() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["vm", "app"]).remove_probe("app", "n1").remove_probe("vm", "n1");
    cluster.resource_mut("app").inside = Some("vm".into());
    cluster.commit();
    let graph = cluster.graph();
    let is_probed = |name: &str| {
        graph.steps().any(|step| step.kind == StepKind::Probe && step.key.instance.resource.as_str() == name)
    };
    assert!(is_probed("vm") && !is_probed("app"));
    let verdict = verdict(&cluster, "app");
    assert!(matches!(verdict, InstanceVerdict::Blocked(Reason::NotInThisVersion { .. })), "{verdict:?}");
}

/// Requiring n2 or n3 means the same as forbidding n1, so both must give the same placement.
#[test]
fn a_required_location_equals_banning_the_other_nodes() {
    let placement_after_loss = |uses_required_location: bool, lost_node: &str| {
        let mut cluster = three_nodes();
        cluster.add_resources(&["a", "b"]).colocate("a", "b", Strength::Forbidden, 0);
        if uses_required_location {
            cluster.add_location("a", "n2", Strength::Required, 0).nodes =
                NodeSelector::Names(vec!["n2".into(), "n3".into()]);
        } else {
            cluster.add_location("a", "n1", Strength::Forbidden, 0);
        }
        cluster.resource_mut("b").stickiness = 100;
        cluster.add_running(&["a@n3", "b@n2"]);
        cluster.state.nodes.get_mut(lost_node).unwrap().membership = Membership::Left;
        cluster.state.claims.retain(|key, _| key.node.as_str() != lost_node);
        cluster.placement_text()
    };
    for lost_node in ["n1", "n2", "n3"] {
        assert_eq!(
            placement_after_loss(true, lost_node),
            placement_after_loss(false, lost_node),
            "without {lost_node}"
        );
    }
}

#[test]
fn a_resource_that_avoids_every_node_still_runs() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "web"]).add_location("a", "n1", Strength::Avoid, 1_000_000);
    cluster.add_location("a", "n2", Strength::Avoid, 5);
    cluster.add_clone("webs", "web").max = Some(2);
    cluster.add_location("web", "n2", Strength::Avoid, 100);
    assert_eq!(cluster.placement_text(), "a@n2 web:0@n1 web:1@n2");
    cluster.spec.cluster.scoring = Scoring::Pacemaker;
    assert_eq!(cluster.placement_text(), "web:0@n1", "in Pacemaker a negative sum excludes a node");
}

#[test]
fn exclusive_constraints_allow_the_nodes_of_each() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n2"]);
    for node in ["n1", "n2"] {
        cluster.add_location("a", node, Strength::Preferred, 1).discovery = Discovery::Exclusive;
    }
    assert_eq!(cluster.placement_text(), "a@n2");
    cluster.drain("n1").drain("n2");
    assert_eq!(cluster.placement_text(), "");
}

#[test]
fn a_resource_that_never_ran_is_placed_again_when_a_node_joins() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_assignment("a@n1", Role::Started).add_assignment("b@n1", Role::Started);
    cluster.add_location("b", "n1", Strength::Avoid, 5);
    assert_eq!(cluster.placement_text(), "a@n1 b@n2", "after a power failure n1 was up first");
}

#[test]
fn utilization_placement_places_the_largest_first() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["small", "medium", "big"]);
    cluster.spec.cluster.placement = Placement::Utilization;
    for (node, cores) in [("n1", 4), ("n2", 2), ("n3", 1)] {
        cluster.spec.nodes.get_mut(node).unwrap().capacity.insert("cores".into(), cores);
    }
    for (name, cores) in [("small", 1), ("medium", 2), ("big", 3)] {
        cluster.resource_mut(name).utilization.insert("cores".into(), cores);
    }
    assert_eq!(cluster.placement_text(), "big@n1 medium@n2 small@n3");
}

#[test]
fn a_move_override_works_within_a_required_location() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]);
    cluster.add_location("a", "n1", Strength::Required, 0).nodes = NodeSelector::Names(vec!["n1".into(), "n2".into()]);
    cluster.add_override(OverrideScope::Resource("a".into()), OverrideKind::Move { to: "n2".into() });
    assert_eq!(cluster.placement_text(), "a@n2");
}

#[test]
fn a_group_stays_together_when_a_clone_prefers_it() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["fs", "app", "agent"]).add_group("web", &["fs", "app"]).add_clone("agents", "agent").rank =
        1;
    cluster.colocate("web", "agents", Strength::Required, 0);
    cluster.colocate("agents", "web", Strength::Preferred, 1000);
    assert_eq!(cluster.placement_text(), "agent:0@n1 agent:1@n2 app@n1 fs@n1");
}

#[test]
fn a_clone_instance_goes_where_its_dependant_may_run() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["c", "web"]).add_clone("cs", "c").max = Some(2);
    cluster.colocate("web", "cs", Strength::Required, 0);
    cluster.add_location("web", "n1", Strength::Forbidden, 0);
    cluster.add_location("web", "n2", Strength::Forbidden, 0);
    assert_eq!(cluster.placement_text(), "c:0@n3 c:1@n1 web@n3");
}

#[test]
fn a_preference_promotes_no_instance_without_a_promotion_score() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["db", "ip"]).add_clone("c", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    cluster.colocate("ip", "c", Strength::Required, 0).with.role = Some(Role::Promoted);
    cluster.add_location("ip", "n2", Strength::Preferred, 200);
    cluster.set_attribute("n1", "master-db", "100").add_running(&["db:0@n1", "db:1@n2"]);
    assert_eq!(cluster.placement_text(), "db:0@n1* db:1@n2 ip@n1");
}

#[test]
fn a_group_starts_whole_or_not_at_all() {
    let cluster_with_banned_member = || {
        let mut cluster = two_nodes();
        cluster.add_resources(&["ip", "fs", "web"]).add_group("g", &["ip", "fs", "web"]);
        for node in ["n1", "n2"] {
            cluster.add_location("web", node, Strength::Forbidden, 0);
        }
        cluster
    };
    assert_eq!(cluster_with_banned_member().placement_text(), "");
    // Members that were already running keep running, and also fail over to another node.
    let mut cluster = cluster_with_banned_member();
    cluster.add_running(&["ip@n1", "fs@n1"]);
    assert_eq!(cluster.placement_text(), "fs@n1 ip@n1");
    cluster.commit();
    cluster.state.claims.clear();
    cluster.state.nodes.get_mut("n1").unwrap().membership = Membership::Fenced;
    assert_eq!(cluster.placement_text(), "fs@n2 ip@n2");
    // A member with `targetRole: Stopped` does not keep the other members from starting.
    let mut cluster = cluster_with_banned_member();
    cluster.resource_mut("web").target_role = TargetRole::Stopped;
    assert_eq!(cluster.placement_text(), "fs@n1 ip@n1");
    // With Pacemaker's scoring, the first members start even though the last one cannot.
    let mut cluster = cluster_with_banned_member();
    cluster.spec.cluster.scoring = Scoring::Pacemaker;
    assert_eq!(cluster.placement_text(), "fs@n1 ip@n1");
    let mut cluster = cluster_with_banned_member();
    cluster.add_clone("gs", "g");
    cluster.state.origin = StateOrigin::Cib;
    assert_eq!(cluster.placement_text(), "");
}

#[test]
fn the_members_before_a_stopped_member_of_a_group_start() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["fs", "ip", "web"]).add_group("g", &["fs", "ip", "web"]);
    cluster.resource_mut("ip").target_role = TargetRole::Stopped;
    assert_eq!(cluster.steps_text(), "!Start fs@n1");

    cluster.state.assignment.clear();
    cluster.add_clone("all", "g");
    assert_eq!(cluster.steps_text(), "!Start fs:0@n1");
}

#[test]
fn a_service_does_not_flee_from_one_that_must_follow_it() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["a", "b", "c", "other"]).add_group("g", &["b", "c"]);
    cluster.colocate("b", "a", Strength::Avoid, 1);
    cluster.colocate("c", "a", Strength::Required, 0);
    cluster.resource_mut("other").priority = 1;
    for name in ["a", "b", "c", "other"] {
        cluster.resource_mut(name).stickiness = 1;
    }
    cluster.add_running(&["a@n1", "b@n1", "c@n1", "other@n1"]);
    assert_eq!(cluster.placement_text(), "a@n1 b@n1 c@n1 other@n1");
}

#[test]
fn a_move_that_is_taken_back_leaves_alone_what_has_not_stopped_yet() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db", "a", "b"]).add_running(&["db@n1", "a@n1", "b@n1"]).probe_all();
    for name in ["a", "b"] {
        cluster.add_order("db", name);
        cluster.colocate(name, "db", Strength::Required, 0);
        cluster.resource_mut(name).stickiness = 1;
    }
    cluster.add_override(OverrideScope::Resource("db".into()), OverrideKind::Move { to: "n2".into() });
    let mut dry_run = DryRun::new(&cluster.spec, &cluster.state);
    dry_run.round();
    assert_eq!(dry_run.done.iter().map(format_step).collect::<Vec<_>>(), ["Stop a@n1", "Stop b@n1"]);
    cluster.state = dry_run.state;
    cluster.state.overrides.clear();
    assert_eq!(cluster.placement_text(), "a@n1 b@n1 db@n1");
}

#[test]
fn the_stop_of_a_move_does_not_change_its_destination() {
    let mut cluster = TestCluster::new(&["n1", "n3"]);
    cluster.add_resources(&["a", "b", "c", "d"]).add_group("g", &["b", "c"]);
    cluster.colocate("b", "a", Strength::Avoid, 1);
    cluster.colocate("d", "b", Strength::Forbidden, 0);
    cluster.add_location("b", "n1", Strength::Preferred, 1);
    cluster.add_location("b", "n3", Strength::Preferred, 1);
    cluster.add_location("d", "n3", Strength::Required, 0);
    for name in ["a", "b", "c", "d"] {
        cluster.resource_mut(name).stickiness = 1;
    }
    cluster.add_running(&["a@n1", "b@n1", "c@n1", "d@n3"]).probe_all();
    let mut dry_run = DryRun::new(&cluster.spec, &cluster.state);
    assert!((0..10).any(|_| !dry_run.round()));
    let steps: Vec<String> = dry_run.done.iter().map(format_step).collect();
    assert_eq!(steps, ["Stop a@n1", "Start a@n3"]);
}
