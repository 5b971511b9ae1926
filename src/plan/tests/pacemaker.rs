//! Rules that hold only with `scoring: Pacemaker`. Each was measured with `crm_simulate`.

use super::*;

/// The same cluster with hafen's own rules, and with Pacemaker's.
fn both(mut w: World) -> [String; 2] {
    let plain = w.placed();
    w.spec.cluster.scoring = Scoring::Pacemaker;
    [plain, w.placed()]
}

#[test]
fn of_two_dependants_that_contradict_each_other_the_first_name_counts() {
    let mut w = three();
    w.resources(&["a", "w", "v"]).colocate("w", "a", Strength::Required, 0);
    w.colocate("v", "a", Strength::Required, 0);
    w.resource("v").rank = 1;
    for (resource, node) in [("w", "n1"), ("w", "n3"), ("v", "n1"), ("v", "n2")] {
        w.locate(resource, node, Strength::Forbidden, 0);
    }
    assert_eq!(both(w), ["a@n2 w@n2", "a@n3 v@n3"]);
}

#[test]
fn a_dependant_heeds_what_is_placed_when_it_waits_for_another() {
    let mut w = two();
    w.resources(&["a", "e", "f"]).colocate("e", "f", Strength::Required, 0);
    w.colocate("e", "a", Strength::Preferred, 500);
    assert_eq!(both(w), ["a@n1 e@n2 f@n2", "a@n1 e@n1 f@n1"]);
}

#[test]
fn wishes_travel_along_a_weak_colocation_undiminished() {
    let mut w = three();
    w.resources(&["b", "y", "x"]).colocate("x", "y", Strength::Preferred, 100);
    w.colocate("y", "b", Strength::Preferred, 100);
    w.locate("x", "n1", Strength::Forbidden, 0);
    assert_eq!(both(w)[1], "b@n2 x@n2 y@n2");
}

#[test]
fn an_interleaved_clone_stays_apart_from_one_copy_of_another() {
    let mut w = three();
    w.resources(&["c", "e"]).cloned("cs", "c");
    w.cloned("es", "e").interleave = true;
    w.colocate("es", "cs", Strength::Forbidden, 0);
    assert_eq!(both(w), ["c:0@n1 c:1@n2 c:2@n3", "c:0@n1 c:1@n2 c:2@n3 e:0@n2 e:1@n3"]);
}

#[test]
fn each_copy_that_something_avoids_counts_for_itself() {
    let mut w = two();
    w.resources(&["f", "g"]).cloned("fs", "f");
    w.colocate("g", "fs", Strength::Avoid, 100);
    assert_eq!(both(w), ["f:0@n1 f:1@n2 g@n1", "f:0@n1 f:1@n2 g@n2"]);
}

#[test]
fn what_a_clone_likes_does_not_promote_its_copies() {
    let mut w = two();
    w.resources(&["a", "db"]).locate("a", "n1", Strength::Preferred, 100);
    w.cloned("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    w.colocate("dbs", "a", Strength::Preferred, 100);
    w.attribute("n1", "master-db", "5").attribute("n2", "master-db", "10");
    assert_eq!(both(w), ["a@n1 db:0@n1* db:1@n2", "a@n1 db:0@n2* db:1@n1"]);
}

#[test]
fn a_copy_of_a_group_is_there_with_its_first_member() {
    let mut w = World::new(&["n1"]);
    w.resources(&["a", "b", "d"]).group("g", &["a", "b"]).cloned("gs", "g");
    w.resource("b").target_role = hafen_model::TargetRole::Stopped;
    w.colocate("d", "gs", Strength::Required, 0);
    assert_eq!(both(w), ["a:0@n1", "a:0@n1 d@n1"]);
}

fn placed(mut w: World) -> String {
    w.spec.cluster.scoring = Scoring::Pacemaker;
    w.placed()
}

#[test]
fn of_the_smallest_dislike_only_the_sign_of_the_colocation_counts() {
    let mut w = two();
    w.resources(&["p", "d"]).colocate("d", "p", Strength::Preferred, 100);
    w.locate("d", "n2", Strength::Avoid, 50);
    assert_eq!(placed(w), "d@n2 p@n2");
}

#[test]
fn a_group_starts_as_far_as_its_members_can_run() {
    let mut w = two();
    w.resources(&["i", "o", "h"]).group("g", &["o", "h"]).colocate("h", "i", Strength::Required, 0);
    assert_eq!(both(w), ["h@n1 i@n1 o@n1", "i@n1 o@n2"]);
}

#[test]
fn copies_are_avoided_in_the_order_in_which_they_were_placed() {
    let mut w = two();
    w.resources(&["j", "c", "h"]).cloned("cs", "c");
    w.resource("c").rank = 1;
    w.resource("h").rank = 2;
    w.spec.clones.values_mut().for_each(|clone| clone.rank = 1);
    w.colocate("h", "cs", Strength::Avoid, 100);
    assert_eq!(placed(w), "c:0@n2 c:1@n1 h@n1 j@n1");
}

#[test]
fn a_copy_without_a_node_counts_against_every_node() {
    let mut w = two();
    w.resources(&["k", "l", "h"]).group("g", &["l", "h"]).cloned("ks", "k");
    w.locate("k", "n2", Strength::Forbidden, 0);
    w.colocate("h", "ks", Strength::Preferred, 100);
    assert_eq!(placed(w), "k:0@n1 l@n2");
}

#[test]
fn colocations_count_by_the_names_of_what_they_name() {
    let kept = |must: &str, avoids: &str| {
        let mut w = two();
        w.resources(&["x", "y", "p"]).colocate("p", must, Strength::Required, 0);
        w.colocate("p", avoids, Strength::Avoid, 100);
        for name in ["x", "y"] {
            w.locate(name, "n1", Strength::Preferred, 1000);
        }
        placed(w)
    };
    assert_eq!([kept("x", "y"), kept("y", "x")], ["p@n1 x@n1 y@n1", "x@n1 y@n1"]);
}

#[test]
fn a_weak_colocation_promotes_where_its_primary_likes_to_be() {
    let mut w = two();
    w.resources(&["d", "db"]).runs(&["d@n2"]);
    w.resource("d").stickiness = 0;
    w.cloned("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    w.colocate("dbs", "d", Strength::Preferred, 500).resource.role = Some(Role::Promoted);
    w.attribute("n1", "master-db", "10").attribute("n2", "master-db", "5");
    assert_eq!(both(w), ["d@n2 db:0@n1 db:1@n2*", "d@n2 db:0@n1* db:1@n2"]);
}

#[test]
fn a_promoted_copy_that_moves_is_promoted_before_its_equals() {
    let mut w = three();
    w.resources(&["db"]).runs(&["db:0@n2"]).promoted("db:1@n3");
    w.cloned("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
    w.attribute("n1", "master-db", "5").attribute("n2", "master-db", "5").drain("n3");
    assert_eq!(both(w), ["db:0@n2* db:1@n1", "db:0@n2 db:1@n1*"]);
}

#[test]
fn of_fewer_copies_than_nodes_the_first_takes_the_better_node() {
    let mut w = three();
    w.resources(&["db"]).runs(&["db:1@n3"]).promoted("db:0@n2");
    let clone = w.cloned("dbs", "db");
    (clone.promotable, clone.max) = (Some(Promotable { max: 1, per_node: 1 }), Some(2));
    w.attribute("n1", "master-db", "1000").attribute("n2", "master-db", "5");
    assert_eq!(both(w), ["db:0@n2 db:1@n1*", "db:0@n1* db:1@n3"]);
}

#[test]
fn a_copy_that_restarts_for_another_is_promoted_by_the_next_plan() {
    let role = |scoring: Scoring| {
        let mut w = World::new(&["n1"]);
        w.resources(&["d", "db"]).promoted("db:0@n1").attribute("n1", "master-db", "10");
        w.cloned("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
        w.order("d", "dbs");
        w.spec.cluster.scoring = scoring;
        crate::transition(&w.spec, &w.state).placement["db"].values().next().cloned()
    };
    let one = |role: Role| Some(crate::Roles::One(role));
    assert_eq!([role(Scoring::Plain), role(Scoring::Pacemaker)], [one(Role::Promoted), one(Role::Unpromoted)]);
}

#[test]
fn what_a_group_needs_does_not_keep_its_members_from_migrating() {
    let op = |scoring: Scoring| {
        let mut w = two();
        w.resources(&["b", "a"]).group("g", &["a"]).runs(&["b@n1", "a@n1"]).drain("n1");
        w.resource("a").migratable = true;
        w.order("b", "g");
        w.spec.cluster.scoring = scoring;
        let outcome = crate::transition(&w.spec, &w.state);
        outcome.actions.iter().find(|action| action.resource == "a").map(|action| action.op)
    };
    let ops = [op(Scoring::Plain), op(Scoring::Pacemaker)];
    assert_eq!(ops, [Some(crate::Op::Move), Some(crate::Op::Migrate)]);
}
