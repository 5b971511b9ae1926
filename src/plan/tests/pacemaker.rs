//! Rules that hold only with `scoring: Pacemaker`. Each was measured with `crm_simulate`.

use super::*;

/// Places the cluster twice: first with hafen's own scoring, then with Pacemaker's. Returns both placements as text.
fn placed_by_both_scorings(mut cluster: TestCluster) -> [String; 2] {
    let plain_placement = cluster.placement_text();
    cluster.spec.cluster.scoring = Scoring::Pacemaker;
    [plain_placement, cluster.placement_text()]
}

#[test]
fn of_two_dependants_that_contradict_each_other_the_first_name_counts() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a", "w", "v"]).colocate("w", "a", Strength::Required, 0);
    cluster.colocate("v", "a", Strength::Required, 0);
    cluster.resource_mut("v").rank = 1;
    for (resource, node) in [("w", "n1"), ("w", "n3"), ("v", "n1"), ("v", "n2")] {
        cluster.add_location(resource, node, Strength::Forbidden, 0);
    }
    assert_eq!(placed_by_both_scorings(cluster), ["a@n2 w@n2", "a@n3 v@n3"]);
}

#[test]
fn a_waiting_dependant_passes_on_the_scores_of_placed_primaries() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "e", "f"]).colocate("e", "f", Strength::Required, 0);
    cluster.colocate("e", "a", Strength::Preferred, 500);
    assert_eq!(placed_by_both_scorings(cluster), ["a@n1 e@n2 f@n2", "a@n1 e@n1 f@n1"]);
}

#[test]
fn preferences_pass_through_a_weak_colocation_unscaled() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["b", "y", "x"]).colocate("x", "y", Strength::Preferred, 100);
    cluster.colocate("y", "b", Strength::Preferred, 100);
    cluster.add_location("x", "n1", Strength::Forbidden, 0);
    assert_eq!(placed_by_both_scorings(cluster)[1], "b@n2 x@n2 y@n2");
}

#[test]
fn an_interleaved_clone_avoids_only_one_instance_of_another() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["c", "e"]).add_clone("cs", "c");
    cluster.add_clone("es", "e").interleave = true;
    cluster.colocate("es", "cs", Strength::Forbidden, 0);
    assert_eq!(placed_by_both_scorings(cluster), ["c:0@n1 c:1@n2 c:2@n3", "c:0@n1 c:1@n2 c:2@n3 e:0@n2 e:1@n3"]);
}

#[test]
fn each_avoided_instance_counts_separately() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["f", "g"]).add_clone("fs", "f");
    cluster.colocate("g", "fs", Strength::Avoid, 100);
    assert_eq!(placed_by_both_scorings(cluster), ["f:0@n1 f:1@n2 g@n1", "f:0@n1 f:1@n2 g@n2"]);
}

#[test]
fn a_colocation_of_a_clone_does_not_affect_its_promotion() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "db"]).add_location("a", "n1", Strength::Preferred, 100);
    cluster.add_clone("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    cluster.colocate("dbs", "a", Strength::Preferred, 100);
    cluster.set_attribute("n1", "master-db", "5").set_attribute("n2", "master-db", "10");
    assert_eq!(placed_by_both_scorings(cluster), ["a@n1 db:0@n1* db:1@n2", "a@n1 db:0@n2* db:1@n1"]);
}

#[test]
fn a_group_instance_counts_as_running_with_its_first_member() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["a", "b", "d"]).add_group("g", &["a", "b"]).add_clone("gs", "g");
    cluster.resource_mut("b").target_role = hafen_model::TargetRole::Stopped;
    cluster.colocate("d", "gs", Strength::Required, 0);
    assert_eq!(placed_by_both_scorings(cluster), ["a:0@n1", "a:0@n1 d@n1"]);
}

fn placed_by_pacemaker(mut cluster: TestCluster) -> String {
    cluster.spec.cluster.scoring = Scoring::Pacemaker;
    cluster.placement_text()
}

#[test]
fn a_score_that_rounds_to_zero_takes_the_sign_of_the_colocation() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["p", "d"]).colocate("d", "p", Strength::Preferred, 100);
    cluster.add_location("d", "n2", Strength::Avoid, 50);
    assert_eq!(placed_by_pacemaker(cluster), "d@n2 p@n2");
}

#[test]
fn a_group_starts_as_far_as_its_members_can_run() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["i", "o", "h"]).add_group("g", &["o", "h"]).colocate("h", "i", Strength::Required, 0);
    assert_eq!(placed_by_both_scorings(cluster), ["h@n1 i@n1 o@n1", "i@n1 o@n2"]);
}

#[test]
fn instances_are_avoided_in_placement_order() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["j", "c", "h"]).add_clone("cs", "c");
    cluster.resource_mut("c").rank = 1;
    cluster.resource_mut("h").rank = 2;
    cluster.spec.clones.values_mut().for_each(|clone| clone.rank = 1);
    cluster.colocate("h", "cs", Strength::Avoid, 100);
    assert_eq!(placed_by_pacemaker(cluster), "c:0@n2 c:1@n1 h@n1 j@n1");
}

#[test]
fn an_unplaced_instance_counts_against_every_node() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["k", "l", "h"]).add_group("g", &["l", "h"]).add_clone("ks", "k");
    cluster.add_location("k", "n2", Strength::Forbidden, 0);
    cluster.colocate("h", "ks", Strength::Preferred, 100);
    assert_eq!(placed_by_pacemaker(cluster), "k:0@n1 l@n2");
}

#[test]
fn colocations_apply_in_order_of_resource_name() {
    let placement_with = |required_with: &str, avoided: &str| {
        let mut cluster = two_nodes();
        cluster.add_resources(&["x", "y", "p"]).colocate("p", required_with, Strength::Required, 0);
        cluster.colocate("p", avoided, Strength::Avoid, 100);
        for name in ["x", "y"] {
            cluster.add_location(name, "n1", Strength::Preferred, 1000);
        }
        placed_by_pacemaker(cluster)
    };
    assert_eq!([placement_with("x", "y"), placement_with("y", "x")], ["p@n1 x@n1 y@n1", "x@n1 y@n1"]);
}

#[test]
fn a_weak_colocation_promotes_on_the_node_its_primary_prefers() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["d", "db"]).add_running(&["d@n2"]);
    cluster.resource_mut("d").stickiness = 0;
    cluster.add_clone("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    cluster.colocate("dbs", "d", Strength::Preferred, 500).resource.role = Some(Role::Promoted);
    cluster.set_attribute("n1", "master-db", "10").set_attribute("n2", "master-db", "5");
    assert_eq!(placed_by_both_scorings(cluster), ["d@n2 db:0@n1 db:1@n2*", "d@n2 db:0@n1* db:1@n2"]);
}

#[test]
fn a_moving_promoted_instance_wins_on_equal_promotion_scores() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["db"]).add_running(&["db:0@n2"]).add_promoted("db:1@n3");
    cluster.add_clone("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    cluster.set_attribute("n1", "master-db", "5").set_attribute("n2", "master-db", "5").drain("n3");
    assert_eq!(placed_by_both_scorings(cluster), ["db:0@n2* db:1@n1", "db:0@n2 db:1@n1*"]);
}

#[test]
fn with_spare_nodes_the_first_instance_takes_the_better_node() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["db"]).add_running(&["db:1@n3"]).add_promoted("db:0@n2");
    let clone = cluster.add_clone("dbs", "db");
    clone.promotable = Some(Promotable { max: 1, per_node: 1 });
    clone.max = Some(2);
    cluster.set_attribute("n1", "master-db", "1000").set_attribute("n2", "master-db", "5");
    assert_eq!(placed_by_both_scorings(cluster), ["db:0@n2 db:1@n1*", "db:0@n1* db:1@n3"]);
}

#[test]
fn an_instance_restarted_by_an_order_is_promoted_by_the_next_plan() {
    let final_role = |scoring: Scoring| {
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["d", "db"]).add_promoted("db:0@n1").set_attribute("n1", "master-db", "10");
        cluster.add_clone("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
        cluster.add_order("d", "dbs");
        cluster.spec.cluster.scoring = scoring;
        crate::transition(&cluster.spec, &cluster.state).placement["db"].values().next().cloned()
    };
    let single_role = |role: Role| Some(crate::NodeRoles::One(role));
    assert_eq!(
        [final_role(Scoring::Plain), final_role(Scoring::Pacemaker)],
        [single_role(Role::Promoted), single_role(Role::Unpromoted)]
    );
}

#[test]
fn what_a_group_needs_does_not_keep_its_members_from_migrating() {
    let transition_op_of_member = |scoring: Scoring| {
        let mut cluster = two_nodes();
        cluster.add_resources(&["b", "a"]).add_group("g", &["a"]).add_running(&["b@n1", "a@n1"]).drain("n1");
        cluster.resource_mut("a").migratable = true;
        cluster.add_order("b", "g");
        cluster.spec.cluster.scoring = scoring;
        let outcome = crate::transition(&cluster.spec, &cluster.state);
        outcome.actions.iter().find(|action| action.resource == "a").map(|action| action.op)
    };
    let ops = [transition_op_of_member(Scoring::Plain), transition_op_of_member(Scoring::Pacemaker)];
    assert_eq!(ops, [Some(crate::TransitionOp::Move), Some(crate::TransitionOp::Migrate)]);
}
