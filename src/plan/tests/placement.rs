//! Scores, colocations and groups: which node runs what.

use super::*;

#[test]
fn locations_prefer_avoid_and_forbid() {
    let mut w = three_nodes();
    w.add_resources(&["a", "b", "c"]).add_location("a", "n3", Strength::Preferred, 10);
    w.add_location("b", "n1", Strength::Avoid, 10);
    w.add_location("c", "n1", Strength::Forbidden, 0);
    assert_eq!(w.placement_text(), "a@n3 b@n2 c@n2");
}

#[test]
fn a_required_location_excludes_all_other_nodes() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_location("a", "n2", Strength::Required, 0);
    assert_eq!(w.placement_text(), "a@n2");
    w.state.nodes.get_mut("n2").unwrap().membership = Membership::Left;
    assert_eq!(w.placement_text(), "");
}

#[test]
fn opt_in_clusters_run_only_what_is_named() {
    let mut w = two_nodes();
    w.spec.cluster.symmetric = false;
    w.add_resources(&["a", "b"]).add_location("a", "n2", Strength::Preferred, 1);
    assert_eq!(w.placement_text(), "a@n2");
}

#[test]
fn stickiness_outweighs_smaller_preferences() {
    let mut w = two_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]).add_location("a", "n2", Strength::Preferred, 5);
    w.resource_mut("a").stickiness = 10;
    assert_eq!(w.placement_text(), "a@n1");
    w.resource_mut("a").stickiness = 1;
    assert_eq!(w.placement_text(), "a@n2");
}

#[test]
fn a_required_colocation_follows_its_primary_and_stops_with_it() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_location("a", "n2", Strength::Preferred, 5);
    w.colocate("b", "a", Strength::Required, 0);
    assert_eq!(w.placement_text(), "a@n2 b@n2");
    w.resource_mut("a").target_role = TargetRole::Stopped;
    assert_eq!(w.placement_text(), "");
}

#[test]
fn a_forbidden_colocation_keeps_resources_apart() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_location("a", "n2", Strength::Preferred, 5);
    w.add_location("b", "n2", Strength::Preferred, 50);
    w.colocate("b", "a", Strength::Forbidden, 0);
    let placed = w.placement_text();
    assert!(placed == "a@n1 b@n2" || placed == "a@n2 b@n1", "{placed}");
    w.resource_mut("a").target_role = TargetRole::Stopped;
    assert_eq!(w.placement_text(), "b@n2");
}

#[test]
fn a_dependants_ban_moves_its_primary() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n1"]).colocate("b", "a", Strength::Required, 0);
    w.add_location("b", "n1", Strength::Forbidden, 0);
    assert_eq!(w.placement_text(), "a@n2 b@n2");
    // If the ban of the dependant would leave no node for the primary, the primary stays.
    w.add_location("b", "n2", Strength::Forbidden, 0);
    assert_eq!(w.placement_text(), "a@n1");
}

#[test]
fn preferred_colocation_gives_way() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_location("b", "n1", Strength::Forbidden, 0);
    w.add_location("a", "n1", Strength::Required, 0);
    w.colocate("b", "a", Strength::Preferred, 500);
    assert_eq!(w.placement_text(), "a@n1 b@n2");
}

#[test]
fn higher_priority_is_placed_first() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_location("a", "n1", Strength::Preferred, 10);
    w.add_location("b", "n1", Strength::Preferred, 10);
    w.colocate("a", "b", Strength::Avoid, 100);
    w.resource_mut("b").priority = 5;
    assert_eq!(w.placement_text(), "a@n2 b@n1");
}

#[test]
fn capacity_bounds_what_a_node_takes() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b", "c"]);
    for node in ["n1", "n2"] {
        w.spec.nodes.get_mut(node).unwrap().capacity.insert("memory".into(), 4);
    }
    for resource in ["a", "b", "c"] {
        w.resource_mut(resource).utilization.insert("memory".into(), 3);
    }
    assert_eq!(w.placement_text(), "a@n1 b@n2");
}

#[test]
fn a_group_starts_in_order_on_one_node() {
    let mut w = two_nodes();
    w.add_resources(&["ip", "fs", "web"]).add_group("g", &["fs", "ip", "web"]);
    assert_eq!(w.run_plan(), "Start fs@n1, Start ip@n1, Start web@n1");
    w.add_failure("ip@n1", FailureKind::Died);
    assert_eq!(w.run_plan(), "Stop web@n1, Stop ip@n1, Start ip@n1, Start web@n1");
    w.drain("n1");
    assert_eq!(w.run_plan(), "Stop web@n1, Stop ip@n1, Stop fs@n1, Start fs@n2, Start ip@n2, Start web@n2");
}

#[test]
fn a_members_threshold_moves_its_group() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b", "c"])
        .add_group("g", &["a", "b", "c"])
        .add_running(&["a@n1", "b@n1", "c@n1"])
        .add_history("b@n1", 3);
    assert_eq!(w.placement_text(), "a@n2 b@n2 c@n2");
    w.add_history("b@n2", 3);
    assert_eq!(w.placement_text(), "a@n1", "with no node left, only later members stay down");
}

#[test]
fn a_live_cluster_places_nothing_on_a_remote_node() {
    let mut w = two_nodes();
    w.add_node("far", NodeRole::Remote).add_resources(&["link", "a"]).add_location("a", "far", Strength::Required, 0);
    w.spec.nodes.get_mut("far").unwrap().connection = Some("link".into());
    w.sync_node_manifest("far");
    assert_eq!(w.placement_text(), "a@far link@n1");
    // With a leader this is a running cluster, which cannot start anything on a remote node.
    w.state.leader = Some(hafen_state::Leader {
        node: "n1".into(),
        incarnation: crate::testing::incarnation("n1"),
        term: 1,
        may_set_clock: false,
    });
    assert_eq!(w.placement_text(), "link@n1");
    // A remote node without an entry in the state was never admitted, so nothing is placed there either.
    w.state.leader = None;
    w.state.nodes.remove("far");
    assert_eq!(w.placement_text(), "link@n1");
}

#[test]
fn a_live_cluster_keeps_group_members_before_an_unplaced_one() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_group("grp", &["a", "b"]);
    w.add_clone("grps", "grp");
    w.add_running(&["a:0@n1", "a:1@n2"]).add_location("b", "n1", Strength::Forbidden, 0);
    w.add_location("b", "n2", Strength::Forbidden, 0);
    assert_eq!(w.placement_text(), "");
    w.state.leader = Some(hafen_state::Leader {
        node: "n1".into(),
        incarnation: crate::testing::incarnation("n1"),
        term: 1,
        may_set_clock: false,
    });
    assert_eq!(w.placement_text(), "a:0@n1 a:1@n2");
}

#[test]
fn a_remote_node_is_not_eligible_in_a_live_cluster() {
    let mut w = two_nodes();
    w.add_node("far", NodeRole::Remote).add_resources(&["link", "a"]);
    w.spec.nodes.get_mut("far").unwrap().connection = Some("link".into());
    w.sync_node_manifest("far");
    w.add_location("a", "n2", Strength::Forbidden, 0);
    assert!(crate::can_fail_over(&w.spec, &w.state, &"a".into()));
    w.state.leader = Some(hafen_state::Leader {
        node: "n1".into(),
        incarnation: crate::testing::incarnation("n1"),
        term: 1,
        may_set_clock: false,
    });
    assert!(!crate::can_fail_over(&w.spec, &w.state, &"a".into()));
}

#[test]
fn a_live_cluster_neither_probes_nor_starts_unsupported_resources() {
    let mut w = two_nodes();
    w.add_resources(&["vm", "app"]).remove_probe("app", "n1").remove_probe("vm", "n1");
    w.resource_mut("app").inside = Some("vm".into());
    w.state.leader = Some(hafen_state::Leader {
        node: "n1".into(),
        incarnation: crate::testing::incarnation("n1"),
        term: 1,
        may_set_clock: false,
    });
    w.commit();
    let graph = w.graph();
    let is_probed = |name: &str| {
        graph.steps().any(|step| step.kind == StepKind::Probe && step.key.instance.resource.as_str() == name)
    };
    assert!(is_probed("vm") && !is_probed("app"));
    let verdict = verdict(&w, "app");
    assert!(matches!(verdict, InstanceVerdict::Blocked(Reason::NotInThisVersion { .. })), "{verdict:?}");
}

/// Every pair of constraints with the same meaning gives the same plan.
#[test]
fn a_required_location_equals_banning_the_other_nodes() {
    let plan = |required: bool, lost: &str| {
        let mut w = three_nodes();
        w.add_resources(&["a", "b"]).colocate("a", "b", Strength::Forbidden, 0);
        match required {
            true => {
                w.add_location("a", "n2", Strength::Required, 0).nodes =
                    NodeSelector::Names(vec!["n2".into(), "n3".into()])
            }
            false => _ = w.add_location("a", "n1", Strength::Forbidden, 0),
        }
        w.resource_mut("b").stickiness = 100;
        w.add_running(&["a@n3", "b@n2"]);
        w.state.nodes.get_mut(lost).unwrap().membership = Membership::Left;
        w.state.claims.retain(|key, _| key.node.as_str() != lost);
        w.placement_text()
    };
    for lost in ["n1", "n2", "n3"] {
        assert_eq!(plan(true, lost), plan(false, lost), "without {lost}");
    }
}

#[test]
fn a_resource_that_avoids_every_node_still_runs() {
    let mut w = two_nodes();
    w.add_resources(&["a", "web"]).add_location("a", "n1", Strength::Avoid, 1_000_000);
    w.add_location("a", "n2", Strength::Avoid, 5);
    w.add_clone("webs", "web").max = Some(2);
    w.add_location("web", "n2", Strength::Avoid, 100);
    assert_eq!(w.placement_text(), "a@n2 web:0@n1 web:1@n2");
    w.spec.cluster.scoring = Scoring::Pacemaker;
    assert_eq!(w.placement_text(), "web:0@n1", "in Pacemaker a negative sum excludes a node");
}

#[test]
fn exclusive_constraints_allow_the_nodes_of_each() {
    let mut w = three_nodes();
    w.add_resources(&["a"]).add_running(&["a@n2"]);
    for node in ["n1", "n2"] {
        w.add_location("a", node, Strength::Preferred, 1).discovery = Discovery::Exclusive;
    }
    assert_eq!(w.placement_text(), "a@n2");
    w.drain("n1").drain("n2");
    assert_eq!(w.placement_text(), "");
}

#[test]
fn a_resource_that_never_ran_is_placed_again_when_a_node_joins() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_assignment("a@n1", Role::Started).add_assignment("b@n1", Role::Started);
    w.add_location("b", "n1", Strength::Avoid, 5);
    assert_eq!(w.placement_text(), "a@n1 b@n2", "after a power failure n1 was up first");
}

#[test]
fn utilization_placement_places_the_largest_first() {
    let mut w = three_nodes();
    w.add_resources(&["small", "medium", "big"]);
    w.spec.cluster.placement = Placement::Utilization;
    for (node, cores) in [("n1", 4), ("n2", 2), ("n3", 1)] {
        w.spec.nodes.get_mut(node).unwrap().capacity.insert("cores".into(), cores);
    }
    for (name, cores) in [("small", 1), ("medium", 2), ("big", 3)] {
        w.resource_mut(name).utilization.insert("cores".into(), cores);
    }
    assert_eq!(w.placement_text(), "big@n1 medium@n2 small@n3");
}

#[test]
fn a_move_override_works_within_a_required_location() {
    let mut w = three_nodes();
    w.add_resources(&["a"]).add_running(&["a@n1"]);
    w.add_location("a", "n1", Strength::Required, 0).nodes = NodeSelector::Names(vec!["n1".into(), "n2".into()]);
    w.add_override(OverrideScope::Resource("a".into()), OverrideKind::Move { to: "n2".into() });
    assert_eq!(w.placement_text(), "a@n2");
}

#[test]
fn a_group_stays_together_when_a_clone_prefers_it() {
    let mut w = two_nodes();
    w.add_resources(&["fs", "app", "agent"]).add_group("web", &["fs", "app"]).add_clone("agents", "agent").rank = 1;
    w.colocate("web", "agents", Strength::Required, 0);
    w.colocate("agents", "web", Strength::Preferred, 1000);
    assert_eq!(w.placement_text(), "agent:0@n1 agent:1@n2 app@n1 fs@n1");
}

#[test]
fn a_clone_instance_goes_where_its_dependant_may_run() {
    let mut w = three_nodes();
    w.add_resources(&["c", "web"]).add_clone("cs", "c").max = Some(2);
    w.colocate("web", "cs", Strength::Required, 0);
    w.add_location("web", "n1", Strength::Forbidden, 0);
    w.add_location("web", "n2", Strength::Forbidden, 0);
    assert_eq!(w.placement_text(), "c:0@n3 c:1@n1 web@n3");
}

#[test]
fn a_preference_promotes_no_instance_without_a_promotion_score() {
    let mut w = two_nodes();
    w.add_resources(&["db", "ip"]).add_clone("c", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    w.colocate("ip", "c", Strength::Required, 0).with.role = Some(Role::Promoted);
    w.add_location("ip", "n2", Strength::Preferred, 200);
    w.set_attribute("n1", "master-db", "100").add_running(&["db:0@n1", "db:1@n2"]);
    assert_eq!(w.placement_text(), "db:0@n1* db:1@n2 ip@n1");
}

#[test]
fn a_group_starts_whole_or_not_at_all() {
    let group = || {
        let mut w = two_nodes();
        w.add_resources(&["ip", "fs", "web"]).add_group("g", &["ip", "fs", "web"]);
        for node in ["n1", "n2"] {
            w.add_location("web", node, Strength::Forbidden, 0);
        }
        w
    };
    assert_eq!(group().placement_text(), "");
    // What ran before goes on, also after a failover.
    let mut w = group();
    w.add_running(&["ip@n1", "fs@n1"]);
    assert_eq!(w.placement_text(), "fs@n1 ip@n1");
    w.commit();
    w.state.claims.clear();
    w.state.nodes.get_mut("n1").unwrap().membership = Membership::Fenced;
    assert_eq!(w.placement_text(), "fs@n2 ip@n2");
    // Somebody wants this member stopped, so it bars nobody.
    let mut w = group();
    w.resource_mut("web").target_role = TargetRole::Stopped;
    assert_eq!(w.placement_text(), "fs@n1 ip@n1");
    // Imported clusters go on as Pacemaker does.
    let mut w = group();
    w.spec.cluster.scoring = Scoring::Pacemaker;
    assert_eq!(w.placement_text(), "fs@n1 ip@n1");
    let mut w = group();
    w.add_clone("gs", "g");
    assert_eq!(w.placement_text(), "");
}
