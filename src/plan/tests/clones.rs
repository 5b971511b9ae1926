//! Clones and promotion.

use super::*;
use hafen_state::{CloneNotification, CloneNotificationStage, NotifiedOperationProgress};

#[test]
fn a_clone_runs_on_every_node() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).add_clone("c", "a");
    assert_eq!(cluster.placement_text(), "a:0@n1 a:1@n2 a:2@n3");
    cluster.drain("n2");
    assert_eq!(cluster.placement_text(), "a:0@n1 a:1@n3");
}

#[test]
fn instances_keep_their_numbers_and_nodes() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).add_clone("c", "a").max = Some(2);
    cluster.add_running(&["a:0@n3", "a:1@n2"]);
    assert_eq!(cluster.steps_text(), "");
    cluster.suspect("n3");
    assert_eq!(cluster.placement_text(), "a:0@n1 a:1@n2");
    assert_eq!(cluster.run_plan(), "Fence n3, Start a:0@n1");
}

#[test]
fn surplus_instances_are_stopped_unhealthy_ones_first() {
    let mut cluster = three_nodes();
    cluster.add_resources(&["a"]).add_clone("c", "a").max = Some(2);
    cluster.add_running(&["a:0@n1", "a:1@n2", "a:2@n3"]).add_failure("a:0@n1", FailureKind::Failed);
    assert_eq!(cluster.placement_text(), "a:1@n2 a:2@n3");
    assert_eq!(cluster.run_plan(), "Stop a:0@n1");
}

#[test]
fn ordered_instances_start_one_after_the_other() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_clone("c", "a").ordered = true;
    assert_eq!(cluster.steps_text(), "!Start a:0@n1, Start a:1@n2");
}

#[test]
fn interleaved_clones_wait_for_the_instance_on_their_node() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_clone("ca", "a");
    cluster.add_clone("cb", "b").interleave = true;
    cluster.add_order("ca", "cb");
    cluster.add_running(&["a:0@n1", "a:1@n2", "b:0@n1", "b:1@n2"]).add_failure("a:0@n1", FailureKind::Died);
    assert_eq!(cluster.run_plan(), "Stop b:0@n1, Stop a:0@n1, Start a:0@n1, Start b:0@n1");
    cluster.spec.clones.get_mut("cb").unwrap().interleave = false;
    cluster.add_failure("a:0@n1", FailureKind::Died);
    assert_eq!(cluster.run_plan(), "Stop b:0@n1, Stop b:1@n2, Stop a:0@n1, Start a:0@n1, Start b:0@n1, Start b:1@n2");
}

#[test]
fn each_instance_of_a_cloned_group_has_all_members() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_group("g", &["a", "b"]).add_clone("c", "g");
    assert_eq!(cluster.run_plan(), "Start a:0@n1, Start a:1@n2, Start b:0@n1, Start b:1@n2");
    cluster.add_failure("a:0@n1", FailureKind::Died);
    assert_eq!(cluster.run_plan(), "Stop b:0@n1, Stop a:0@n1, Start a:0@n1, Start b:0@n1");
}

fn add_promotable_clone(cluster: &mut TestCluster) {
    cluster.add_resources(&["db"]).add_clone("c", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
}

#[test]
fn a_replica_replaces_a_failed_primary_whose_start_is_blocked_by_a_lost_node() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    add_promotable_clone(&mut cluster);
    let file_set = hafen_model::FileSet { promotable: true, unit: Some("db".into()), ..Default::default() };
    let id = hafen_model::FileSetId::Resource("db".into());
    std::sync::Arc::make_mut(&mut cluster.spec.files).sets.insert(id, file_set);
    cluster.add_promoted("db:0@n1").add_running(&["db:1@n2"]).add_failure("db:0@n1", FailureKind::TimedOut);
    cluster.suspect("n3").remove_probe("db", "n3");
    assert_eq!(cluster.placement_text(), "db:0@n1* db:1@n2", "n3 is about to be fenced");
    cluster.set_fencing_levels("n3", 0);
    assert_eq!(cluster.placement_text(), "db:0@n1 db:1@n2*");
}

#[test]
fn the_best_promotion_score_is_promoted() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    assert_eq!(cluster.placement_text(), "db:0@n1 db:1@n2", "without a score nothing is promoted");
    cluster.set_attribute("n2", "master-db", "10").set_attribute("n1", "master-db", "5");
    assert_eq!(cluster.placement_text(), "db:0@n1 db:1@n2*");
    assert_eq!(cluster.run_plan(), "Start db:0@n1, Start db:1@n2, Promote db:1@n2");
    cluster.set_attribute("n1", "master-db", "100");
    assert_eq!(cluster.run_plan(), "Demote db:1@n2, Promote db:0@n1");
}

#[test]
fn an_order_can_keep_the_address_of_a_primary_until_its_demotion() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.add_resources(&["ip"]).colocate("ip", "db", Strength::Required, 0).with.role = Some(Role::Promoted);
    cluster.add_order("db.Demote", "ip.Stop").symmetric = false;
    cluster.add_running(&["db:1@n2", "ip@n1"]).add_promoted("db:0@n1").set_attribute("n2", "master-db", "10");
    assert_eq!(cluster.run_plan(), "Demote db:0@n1, Stop ip@n1, Promote db:1@n2, Start ip@n2");
}

#[test]
fn a_crashed_primary_that_returns_and_cannot_stop_does_not_displace_its_successor() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.resource_mut("db").agent = "ocf:heartbeat:pgsqlms".parse().unwrap();
    cluster.store_definitions().add_promoted("db:1@n2").set_attribute("n2", "master-db", "10");
    let claim = cluster.add_claim("db:0@n1", Phase::Stopping, Role::Promoted);
    claim.found_by_probe = true;
    claim.granted_at.0 += 100;
    cluster.add_failure("db:0@n1", FailureKind::Failed).blocked = true;
    assert_eq!(cluster.placement_text(), "db:0@n1 db:1@n2*");
}

#[test]
fn a_promoted_instance_is_demoted_before_it_stops() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.set_attribute("n1", "master-db", "5").add_running(&["db:1@n2"]).add_promoted("db:0@n1").drain("n1");
    assert_eq!(cluster.run_plan(), "Demote db:0@n1, Stop db:0@n1");
}

#[test]
fn a_lost_primary_is_fenced_before_another_is_promoted() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.set_attribute("n1", "master-db", "5").set_attribute("n2", "master-db", "5");
    cluster.add_running(&["db:1@n2"]).add_promoted("db:0@n1").suspect("n1");
    assert_eq!(cluster.placement_text(), "db:1@n2*");
    assert_eq!(cluster.run_plan(), "Fence n1, Promote db:1@n2");
}

#[test]
fn a_resource_colocated_with_the_primary_moves_with_it() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.add_resources(&["fs"]).add_order("c.Promote", "fs");
    cluster.colocate("fs", "c", Strength::Required, 0).with.role = Some(Role::Promoted);
    cluster.set_attribute("n1", "master-db", "5").set_attribute("n2", "master-db", "3");
    assert_eq!(cluster.run_plan(), "Start db:0@n1, Start db:1@n2, Promote db:0@n1, Start fs@n1");
    cluster.add_override(OverrideScope::Node("n1".into()), OverrideKind::Drain);
    assert_eq!(cluster.run_plan(), "Stop fs@n1, Demote db:0@n1, Stop db:0@n1, Promote db:1@n2, Start fs@n2");
}

/// A cluster in which `fs` runs with the promoted replica of `db`, while the other replica has a slightly better
/// promotion score.
fn fs_on_second_best_replica() -> TestCluster {
    let mut cluster = three_nodes();
    add_promotable_clone(&mut cluster);
    cluster.spec.clones.get_mut("c").unwrap().max = Some(2);
    cluster.add_resources(&["fs"]).add_order("c.Promote", "fs");
    cluster.resource_mut("fs").stickiness = 100;
    cluster.colocate("fs", "c", Strength::Required, 0).with.role = Some(Role::Promoted);
    cluster.set_attribute("n1", "master-db", "3").set_attribute("n2", "master-db", "5");
    cluster.add_running(&["db:1@n2", "fs@n1"]).add_promoted("db:0@n1");
    cluster
}

#[test]
fn a_service_in_maintenance_keeps_the_promoted_role_beside_it() {
    let mut cluster = fs_on_second_best_replica();
    cluster.add_override(OverrideScope::Resource("fs".into()), OverrideKind::Maintenance);
    assert_eq!(cluster.placement_text(), "db:0@n1* db:1@n2 fs@n1");
}

#[test]
fn a_demotion_stops_what_needs_the_role_also_while_a_node_is_not_probed() {
    let mut cluster = fs_on_second_best_replica();
    cluster.add_assignment("db:0@n1", Role::Unpromoted).remove_probe("db", "n3");
    assert!(cluster.graph().has(ActionKind::Stop, &claim_key("fs@n1")));
}

/// The first member of a group may already run while the resource that the group requires does not. The later members
/// must still wait for that resource.
#[test]
fn every_member_of_a_group_waits_for_what_the_group_needs() {
    let mut cluster = three_nodes();
    add_promotable_clone(&mut cluster);
    cluster.add_resources(&["fs", "ip"]).add_group("g", &["fs", "ip"]).add_order("c.Promote", "g");
    cluster.spec.clones.get_mut(&ResourceId::new("c")).unwrap().max = Some(2);
    cluster.colocate("g", "c", Strength::Required, 0).with.role = Some(Role::Promoted);
    cluster.set_attribute("n2", "master-db", "3");
    cluster.add_running(&["db:1@n1", "db:0@n3", "fs@n2"]).suspect("n3");
    cluster.add_fence_attempt("n3", 0, "n1");
    assert_eq!(
        cluster.steps_text(),
        "Start db:0@n2, Start ip@n2, Promote db:0@n2, Fence n3",
        "nothing can be done yet"
    );
}

/// The first member of a group may already be stopped, for example by hand. The later members must still stop before
/// the resource that the group requires.
#[test]
fn every_member_of_a_group_stops_before_what_the_group_needs() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.add_resources(&["fs", "ip"]).add_group("g", &["fs", "ip"]).add_order("c.Promote", "g");
    cluster.add_running(&["ip@n1"]).add_promoted("db:0@n1").drain("n1");
    assert_eq!(
        cluster.steps_text(),
        "Start db:0@n2, Stop db:0@n1, !Stop ip@n1, Demote db:0@n1",
        "the address goes first"
    );
}

#[test]
fn unpromoted_by_target_role_or_after_a_failed_demote() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.set_attribute("n1", "master-db", "5").add_running(&["db:1@n2"]).add_promoted("db:0@n1");
    cluster.add_history("db:0@n1", 1).demoted = true;
    assert_eq!(cluster.run_plan(), "Demote db:0@n1");
    cluster.state.history.clear();
    cluster.resource_mut("db").target_role = TargetRole::Unpromoted;
    assert_eq!(cluster.placement_text(), "db:0@n1 db:1@n2");
}

#[test]
fn changed_parameters_restart_each_instance_independently() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_clone("c", "a");
    cluster.add_running(&["a:0@n1", "a:1@n2"]).resource_mut("a").params.insert("x".into(), "1".into());
    cluster.commit();
    let graph = cluster.graph();
    let edges: Vec<String> =
        graph.edges().iter().map(|(a, b)| format!("{} > {}", format_step(a), format_step(b))).collect();
    assert_eq!(edges, ["Stop a:0@n1 > Start a:0@n1", "Stop a:1@n2 > Start a:1@n2"]);
}

#[test]
fn a_globally_unique_clone_may_have_several_instances_on_a_node() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]);
    let clone = cluster.add_clone("c", "a");
    clone.globally_unique = true;
    clone.per_node = 2;
    clone.max = Some(3);
    assert_eq!(cluster.placement_text(), "a:0@n1 a:1@n2 a:2@n1");
}

#[test]
fn a_location_for_the_promoted_role_promotes_without_a_score() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.add_location("c", "n2", Strength::Preferred, 50).role = Some(Role::Promoted);
    assert_eq!(cluster.placement_text(), "db:0@n1 db:1@n2*");
}

#[test]
fn with_notify_a_step_waits_until_every_instance_was_notified() {
    let mut cluster = two_nodes();
    add_promotable_clone(&mut cluster);
    cluster.spec.clones.get_mut("c").unwrap().notify = true;
    let commit_definition = |cluster: &mut TestCluster| {
        cluster.commit();
        let definition = hafen_state::query::definition_of(&cluster.spec, &"db".into()).unwrap();
        cluster.state.current_definitions.insert("db".into(), Digest::default());
        cluster.state.definitions.insert(Digest::default(), definition.into());
    };
    cluster.add_running(&["db:0@n1", "db:1@n2"]).set_attribute("n1", "master-db", "10");
    commit_definition(&mut cluster);
    // Below feature level 2, some nodes do not support clone notifications, so the promotion does not wait for one.
    cluster.state.feature_level = 1;
    assert_eq!(cluster.steps_text(), "!Promote db:0@n1");
    cluster.state.feature_level = 2;
    commit_definition(&mut cluster);
    assert_eq!(cluster.steps_text(), "Promote db:0@n1");
    assert_eq!(cluster.graph().pending_clone_notifications(&"n2".into()), []);
    let pending_clone_notifications = cluster.graph().pending_clone_notifications(&"n1".into());
    let planned_operations = vec![(ActionKind::Promote, claim_key("db:0@n1"))];
    assert_eq!(
        (pending_clone_notifications[0].operation, &pending_clone_notifications[0].planned),
        (ActionKind::Promote, &planned_operations)
    );
    let mut notification = CloneNotification {
        resource: "db".into(),
        operation: ActionKind::Promote,
        stage: CloneNotificationStage::Before,
        members: [(claim_key("db:0@n1"), NotifiedOperationProgress::Pending(Some(Epoch(1))))].into(),
        awaited_answers: [(claim_key("db:1@n2"), Epoch(1))].into(),
        replica_lists: NotifyReplicaLists::default(),
    };
    cluster.state.notices.insert(Epoch(9), notification.clone());
    assert_eq!(cluster.steps_text(), "Promote db:0@n1, !Notify db:1@n2");
    assert_eq!(cluster.graph().pending_clone_notifications(&"n1".into()), []);
    notification.stage = CloneNotificationStage::Doing;
    notification.awaited_answers = Default::default();
    cluster.state.notices.insert(Epoch(9), notification);
    assert_eq!(cluster.steps_text(), "!Promote db:0@n1");
    // A dry run plans no notify steps.
    assert_eq!(cluster.run_plan(), "Promote db:0@n1");
}

#[test]
fn a_start_and_a_promotion_wait_for_whichever_was_announced_first() {
    let (promotion, start) = (claim_key("db:0@n1"), claim_key("db:1@n2"));
    for (operation, key, epoch) in
        [(ActionKind::Promote, &promotion, Some(Epoch(1))), (ActionKind::Start, &start, None)]
    {
        let mut cluster = two_nodes();
        add_promotable_clone(&mut cluster);
        cluster.spec.clones.get_mut("c").unwrap().notify = true;
        cluster.state.feature_level = 2;
        cluster
            .add_running(&["db:0@n1"])
            .add_assignment("db:0@n1", Role::Promoted)
            .add_assignment("db:1@n2", Role::Unpromoted);
        let definition = hafen_state::query::definition_of(&cluster.spec, &"db".into()).unwrap();
        cluster.state.current_definitions.insert("db".into(), Digest::default());
        cluster.state.definitions.insert(Digest::default(), definition.into());
        let has_no_pending_notification = |cluster: &TestCluster| {
            ["n1", "n2"].iter().all(|node| cluster.graph().pending_clone_notifications(&(*node).into()).is_empty())
        };
        assert!(!has_no_pending_notification(&cluster));

        let notification = CloneNotification {
            resource: "db".into(),
            operation,
            stage: CloneNotificationStage::Doing,
            members: [(key.clone(), NotifiedOperationProgress::Pending(epoch))].into(),
            awaited_answers: Default::default(),
            replica_lists: NotifyReplicaLists::default(),
        };
        cluster.state.notices.insert(Epoch(9), notification);
        assert!(cluster.graph().has(ActionKind::Start, &start) && cluster.graph().has(ActionKind::Promote, &promotion));
        assert!(has_no_pending_notification(&cluster), "{operation}");
    }
}

#[test]
fn no_instance_starts_while_the_resource_still_runs_as_a_primitive() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a"]).add_running(&["a@n1"]).add_clone("c", "a");
    assert_eq!(cluster.steps_text(), "Start a:0@n1, Start a:1@n2, !Stop a@n1");
}

#[test]
fn a_primary_is_not_demoted_for_a_replica_that_waits_for_a_node_that_cannot_be_fenced() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    add_promotable_clone(&mut cluster);
    cluster.spec.clones.get_mut("c").unwrap().max = Some(2);
    cluster.add_promoted("db:0@n1").add_running(&["db:1@n2"]).suspect("n2");
    cluster.set_attribute("n1", "master-db", "10");
    cluster.set_attribute("n3", "master-db", "100");
    cluster.add_fence_attempt("n2", 0, "n1").outcome = Some(hafen_state::FenceOutcome::Failed("no answer".into()));
    assert!(!cluster.steps_text().contains("Demote"), "{}", cluster.steps_text());
    cluster.add_fence_attempt("n2", 0, "n3");
    assert!(!cluster.steps_text().contains("Demote"), "during a retry: {}", cluster.steps_text());
}
