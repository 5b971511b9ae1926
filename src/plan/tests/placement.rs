//! Scores, colocations and groups: which node runs what.

use super::*;

#[test]
fn locations_prefer_avoid_and_forbid() {
    let mut w = three();
    w.resources(&["a", "b", "c"]).locate("a", "n3", Strength::Preferred, 10);
    w.locate("b", "n1", Strength::Avoid, 10);
    w.locate("c", "n1", Strength::Forbidden, 0);
    assert_eq!(w.placed(), "a@n3 b@n2 c@n2");
}

#[test]
fn a_required_location_is_the_only_place() {
    let mut w = two();
    w.resources(&["a"]).locate("a", "n2", Strength::Required, 0);
    assert_eq!(w.placed(), "a@n2");
    w.state.nodes.get_mut("n2").unwrap().membership = Membership::Left;
    assert_eq!(w.placed(), "");
}

#[test]
fn opt_in_clusters_run_only_what_is_named() {
    let mut w = two();
    w.spec.cluster.symmetric = false;
    w.resources(&["a", "b"]).locate("a", "n2", Strength::Preferred, 1);
    assert_eq!(w.placed(), "a@n2");
}

#[test]
fn stickiness_holds_against_smaller_wishes() {
    let mut w = two();
    w.resources(&["a"]).runs(&["a@n1"]).locate("a", "n2", Strength::Preferred, 5);
    w.resource("a").stickiness = 10;
    assert_eq!(w.placed(), "a@n1");
    w.resource("a").stickiness = 1;
    assert_eq!(w.placed(), "a@n2");
}

#[test]
fn required_colocation_follows_and_dies_with_it() {
    let mut w = two();
    w.resources(&["a", "b"]).locate("a", "n2", Strength::Preferred, 5);
    w.colocate("b", "a", Strength::Required, 0);
    assert_eq!(w.placed(), "a@n2 b@n2");
    w.resource("a").target_role = TargetRole::Stopped;
    assert_eq!(w.placed(), "");
}

#[test]
fn forbidden_colocation_parts_them() {
    let mut w = two();
    w.resources(&["a", "b"]).locate("a", "n2", Strength::Preferred, 5);
    w.locate("b", "n2", Strength::Preferred, 50);
    w.colocate("b", "a", Strength::Forbidden, 0);
    let placed = w.placed();
    assert!(placed == "a@n1 b@n2" || placed == "a@n2 b@n1", "{placed}");
    w.resource("a").target_role = TargetRole::Stopped;
    assert_eq!(w.placed(), "b@n2");
}

#[test]
fn a_dependants_ban_moves_its_primary() {
    let mut w = two();
    w.resources(&["a", "b"]).runs(&["a@n1"]).colocate("b", "a", Strength::Required, 0);
    w.locate("b", "n1", Strength::Forbidden, 0);
    assert_eq!(w.placed(), "a@n2 b@n2");
    // If the ban of the dependant would leave no node for the primary, the primary stays.
    w.locate("b", "n2", Strength::Forbidden, 0);
    assert_eq!(w.placed(), "a@n1");
}

#[test]
fn preferred_colocation_gives_way() {
    let mut w = two();
    w.resources(&["a", "b"]).locate("b", "n1", Strength::Forbidden, 0);
    w.locate("a", "n1", Strength::Required, 0);
    w.colocate("b", "a", Strength::Preferred, 500);
    assert_eq!(w.placed(), "a@n1 b@n2");
}

#[test]
fn higher_priority_is_placed_first() {
    let mut w = two();
    w.resources(&["a", "b"]).locate("a", "n1", Strength::Preferred, 10);
    w.locate("b", "n1", Strength::Preferred, 10);
    w.colocate("a", "b", Strength::Avoid, 100);
    w.resource("b").priority = 5;
    assert_eq!(w.placed(), "a@n2 b@n1");
}

#[test]
fn capacity_bounds_what_a_node_takes() {
    let mut w = two();
    w.resources(&["a", "b", "c"]);
    for node in ["n1", "n2"] {
        w.spec.nodes.get_mut(node).unwrap().capacity.insert("memory".into(), 4);
    }
    for resource in ["a", "b", "c"] {
        w.resource(resource).utilization.insert("memory".into(), 3);
    }
    assert_eq!(w.placed(), "a@n1 b@n2");
}

#[test]
fn a_group_starts_in_order_on_one_node() {
    let mut w = two();
    w.resources(&["ip", "fs", "web"]).group("g", &["fs", "ip", "web"]);
    assert_eq!(w.play(), "Start fs@n1, Start ip@n1, Start web@n1");
    w.failed("ip@n1", FailureKind::Died);
    assert_eq!(w.play(), "Stop web@n1, Stop ip@n1, Start ip@n1, Start web@n1");
    w.drain("n1");
    assert_eq!(w.play(), "Stop web@n1, Stop ip@n1, Stop fs@n1, Start fs@n2, Start ip@n2, Start web@n2");
}

#[test]
fn a_members_threshold_moves_its_group() {
    let mut w = two();
    w.resources(&["a", "b", "c"]).group("g", &["a", "b", "c"]).runs(&["a@n1", "b@n1", "c@n1"]).record("b@n1", 3);
    assert_eq!(w.placed(), "a@n2 b@n2 c@n2");
    w.record("b@n2", 3);
    assert_eq!(w.placed(), "a@n1", "with no node left, only later members stay down");
}

#[test]
fn a_cluster_that_runs_places_nothing_on_a_remote_node() {
    let mut w = two();
    w.node("far", NodeRole::Remote).resources(&["link", "a"]).locate("a", "far", Strength::Required, 0);
    w.spec.nodes.get_mut("far").unwrap().connection = Some("link".into());
    w.document("far");
    assert_eq!(w.placed(), "a@far link@n1");
    // With a leader this is a running cluster, which cannot start anything on a remote node.
    w.state.leader = Some(hafen_state::Leader {
        node: "n1".into(),
        incarnation: crate::testing::incarnation("n1"),
        term: 1,
        may_set_clock: false,
    });
    assert_eq!(w.placed(), "link@n1");
    // A remote node without an entry in the state was never admitted, so nothing is placed there either.
    w.state.leader = None;
    w.state.nodes.remove("far");
    assert_eq!(w.placed(), "link@n1");
}

#[test]
fn a_cluster_that_runs_leaves_members_alone_that_come_before_one_that_has_no_node() {
    let mut w = two();
    w.resources(&["a", "b"]).group("grp", &["a", "b"]);
    w.cloned("grps", "grp");
    w.runs(&["a:0@n1", "a:1@n2"]).locate("b", "n1", Strength::Forbidden, 0);
    w.locate("b", "n2", Strength::Forbidden, 0);
    assert_eq!(w.placed(), "");
    w.state.leader = Some(hafen_state::Leader {
        node: "n1".into(),
        incarnation: crate::testing::incarnation("n1"),
        term: 1,
        may_set_clock: false,
    });
    assert_eq!(w.placed(), "a:0@n1 a:1@n2");
}

#[test]
fn a_remote_node_is_no_other_home_where_nothing_runs_on_it() {
    let mut w = two();
    w.node("far", NodeRole::Remote).resources(&["link", "a"]);
    w.spec.nodes.get_mut("far").unwrap().connection = Some("link".into());
    w.document("far");
    w.locate("a", "n2", Strength::Forbidden, 0);
    assert!(crate::has_other_home(&w.spec, &w.state, &"a".into()));
    w.state.leader = Some(hafen_state::Leader {
        node: "n1".into(),
        incarnation: crate::testing::incarnation("n1"),
        term: 1,
        may_set_clock: false,
    });
    assert!(!crate::has_other_home(&w.spec, &w.state, &"a".into()));
}

#[test]
fn a_cluster_that_runs_neither_asks_for_nor_starts_what_it_only_plans_for() {
    let mut w = two();
    w.resources(&["vm", "app"]).unprobe("app", "n1").unprobe("vm", "n1");
    w.resource("app").inside = Some("vm".into());
    w.state.leader = Some(hafen_state::Leader {
        node: "n1".into(),
        incarnation: crate::testing::incarnation("n1"),
        term: 1,
        may_set_clock: false,
    });
    w.commit();
    let graph = w.graph();
    let asks = |name: &str| {
        graph.steps().any(|step| step.kind == StepKind::Probe && step.key.instance.resource.as_str() == name)
    };
    assert!(asks("vm") && !asks("app"));
    let verdict = verdict(&w, "app");
    assert!(matches!(verdict, Verdict::Blocked(Reason::NotInThisVersion { .. })), "{verdict:?}");
}

/// Every pair of constraints with the same meaning gives the same plan.
#[test]
fn a_limit_is_no_preference() {
    let plan = |required: bool, lost: &str| {
        let mut w = three();
        w.resources(&["a", "b"]).colocate("a", "b", Strength::Forbidden, 0);
        match required {
            true => {
                w.locate("a", "n2", Strength::Required, 0).nodes = NodeSelector::Names(vec!["n2".into(), "n3".into()])
            }
            false => _ = w.locate("a", "n1", Strength::Forbidden, 0),
        }
        w.resource("b").stickiness = 100;
        w.runs(&["a@n3", "b@n2"]);
        w.state.nodes.get_mut(lost).unwrap().membership = Membership::Left;
        w.state.claims.retain(|key, _| key.node.as_str() != lost);
        w.placed()
    };
    for lost in ["n1", "n2", "n3"] {
        assert_eq!(plan(true, lost), plan(false, lost), "without {lost}");
    }
}

#[test]
fn what_is_avoided_everywhere_runs_all_the_same() {
    let mut w = two();
    w.resources(&["a", "web"]).locate("a", "n1", Strength::Avoid, 1_000_000);
    w.locate("a", "n2", Strength::Avoid, 5);
    w.cloned("webs", "web").max = Some(2);
    w.locate("web", "n2", Strength::Avoid, 100);
    assert_eq!(w.placed(), "a@n2 web:0@n1 web:1@n2");
    w.spec.cluster.scoring = Scoring::Pacemaker;
    assert_eq!(w.placed(), "web:0@n1", "in Pacemaker a negative sum excludes a node");
}

#[test]
fn exclusive_constraints_allow_the_nodes_of_each() {
    let mut w = three();
    w.resources(&["a"]).runs(&["a@n2"]);
    for node in ["n1", "n2"] {
        w.locate("a", node, Strength::Preferred, 1).discovery = Discovery::Exclusive;
    }
    assert_eq!(w.placed(), "a@n2");
    w.drain("n1").drain("n2");
    assert_eq!(w.placed(), "");
}

#[test]
fn what_never_ran_is_planned_anew_when_a_node_joins() {
    let mut w = two();
    w.resources(&["a", "b"]).assigned("a@n1", Role::Started).assigned("b@n1", Role::Started);
    w.locate("b", "n1", Strength::Avoid, 5);
    assert_eq!(w.placed(), "a@n1 b@n2", "after a power failure n1 was up first");
}

#[test]
fn the_largest_is_placed_first_if_asked_for() {
    let mut w = three();
    w.resources(&["small", "medium", "big"]);
    w.spec.cluster.placement = Placement::Utilization;
    for (node, cores) in [("n1", 4), ("n2", 2), ("n3", 1)] {
        w.spec.nodes.get_mut(node).unwrap().capacity.insert("cores".into(), cores);
    }
    for (name, cores) in [("small", 1), ("medium", 2), ("big", 3)] {
        w.resource(name).utilization.insert("cores".into(), cores);
    }
    assert_eq!(w.placed(), "big@n1 medium@n2 small@n3");
}

#[test]
fn a_move_by_hand_works_within_a_limit() {
    let mut w = three();
    w.resources(&["a"]).runs(&["a@n1"]);
    w.locate("a", "n1", Strength::Required, 0).nodes = NodeSelector::Names(vec!["n1".into(), "n2".into()]);
    w.over(Scope::Resource("a".into()), OverrideKind::Move { to: "n2".into() });
    assert_eq!(w.placed(), "a@n2");
}

#[test]
fn a_group_is_placed_whole_though_a_clone_is_drawn_to_it() {
    let mut w = two();
    w.resources(&["fs", "app", "agent"]).group("web", &["fs", "app"]).cloned("agents", "agent").rank = 1;
    w.colocate("web", "agents", Strength::Required, 0);
    w.colocate("agents", "web", Strength::Preferred, 1000);
    assert_eq!(w.placed(), "agent:0@n1 agent:1@n2 app@n1 fs@n1");
}

#[test]
fn a_copy_goes_where_its_dependant_may_run() {
    let mut w = three();
    w.resources(&["c", "web"]).cloned("cs", "c").max = Some(2);
    w.colocate("web", "cs", Strength::Required, 0);
    w.locate("web", "n1", Strength::Forbidden, 0);
    w.locate("web", "n2", Strength::Forbidden, 0);
    assert_eq!(w.placed(), "c:0@n3 c:1@n1 web@n3");
}

#[test]
fn a_wish_promotes_no_copy_that_its_agent_does_not_allow() {
    let mut w = two();
    w.resources(&["db", "ip"]).cloned("c", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    w.colocate("ip", "c", Strength::Required, 0).with.role = Some(Role::Promoted);
    w.locate("ip", "n2", Strength::Preferred, 200);
    w.attribute("n1", "master-db", "100").runs(&["db:0@n1", "db:1@n2"]);
    assert_eq!(w.placed(), "db:0@n1* db:1@n2 ip@n1");
}

#[test]
fn a_group_starts_whole_or_not_at_all() {
    let group = || {
        let mut w = two();
        w.resources(&["ip", "fs", "web"]).group("g", &["ip", "fs", "web"]);
        for node in ["n1", "n2"] {
            w.locate("web", node, Strength::Forbidden, 0);
        }
        w
    };
    assert_eq!(group().placed(), "");
    // What ran before goes on, also after a failover.
    let mut w = group();
    w.runs(&["ip@n1", "fs@n1"]);
    assert_eq!(w.placed(), "fs@n1 ip@n1");
    w.commit();
    w.state.claims.clear();
    w.state.nodes.get_mut("n1").unwrap().membership = Membership::Fenced;
    assert_eq!(w.placed(), "fs@n2 ip@n2");
    // Somebody wants this member stopped, so it bars nobody.
    let mut w = group();
    w.resource("web").target_role = TargetRole::Stopped;
    assert_eq!(w.placed(), "fs@n1 ip@n1");
    // Imported clusters go on as Pacemaker does.
    let mut w = group();
    w.spec.cluster.scoring = Scoring::Pacemaker;
    assert_eq!(w.placed(), "fs@n1 ip@n1");
    let mut w = group();
    w.cloned("gs", "g");
    assert_eq!(w.placed(), "");
}
