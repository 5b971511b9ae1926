//! Uploads of specs in chunks, and changes of the target.

use super::*;
use crate::deploy::target::SPEC_CHUNK_BYTES;

#[test]
fn a_target_names_the_parent_it_was_checked_against() {
    let mut fixture = StateFixture::new();
    let spec = fixture.state.target.as_ref().unwrap().spec;
    let set_target = |revision: &str, parent: Option<&str>| Command::SetTarget {
        revision: revision.into(),
        parent: parent.map(Revision::from),
        spec,
        by: "ann".into(),
    };
    assert!(matches!(fixture.try_apply(set_target("2", None)), Err(Refusal::TargetMoved { .. })));
    assert!(matches!(fixture.try_apply(set_target("2", Some("0"))), Err(Refusal::TargetMoved { .. })));
    fixture.apply_ok(set_target("1", Some("0")));
    fixture.apply_ok(set_target("2", Some("1")));
    assert_eq!(fixture.state.last_good.as_ref().unwrap().revision.as_str(), "1");
}

#[test]
fn a_spec_must_be_complete_and_be_what_its_digest_says() {
    let mut fixture = StateFixture::new();
    fixture.manifests.resource_mut("db").priority = 7;
    // Set two rarely used fields, to check that the upload preserves them. The nodes plan with the uploaded spec.
    fixture.manifests.resource_mut("db").rank = 9;
    fixture.manifests.spec.clones.get_mut("ms").unwrap().min_running = Some(1);
    let (digest, chunks) = spec_to_chunks(&fixture.manifests.spec);
    let bytes = chunks.concat();
    let (first_half, second_half) = bytes.split_at(bytes.len() / 2);
    let chunk_command =
        |number, total, bytes: &[u8]| Command::SpecChunk { digest, number, total, bytes: bytes.to_vec() };
    let set_target =
        Command::SetTarget { revision: "2".into(), parent: Some("1".into()), spec: digest, by: "ann".into() };
    assert_eq!(fixture.try_apply(set_target.clone()), Err(Refusal::IncompleteSpec { digest }));
    fixture.apply_ok(chunk_command(1, 2, second_half));
    assert_eq!(fixture.try_apply(set_target.clone()), Err(Refusal::IncompleteSpec { digest }));
    assert!(matches!(fixture.try_apply(chunk_command(0, 3, first_half)), Err(Refusal::BadSpec { .. })));
    fixture.apply_ok(chunk_command(0, 2, b"rubbish"));
    assert!(matches!(fixture.try_apply(set_target.clone()), Err(Refusal::BadSpec { .. })));
    fixture.apply_ok(chunk_command(0, 2, first_half));
    fixture.apply_ok(set_target);
    assert_eq!(**fixture.state.spec().unwrap(), fixture.manifests.spec);
    assert!(fixture.state.uploads.is_empty());
}

#[test]
fn chunks_and_uploads_are_bounded() {
    let mut fixture = StateFixture::new();
    let chunk_command =
        |digest: Digest, number, total, size| Command::SpecChunk { digest, number, total, bytes: vec![0; size] };
    let digest = Digest::of(b"x");
    for (number, total, size) in [(0, 0, 1), (1, 1, 1), (0, 257, 1), (0, 1, SPEC_CHUNK_BYTES + 1)] {
        assert!(matches!(fixture.try_apply(chunk_command(digest, number, total, size)), Err(Refusal::TooLarge { .. })));
    }
    for upload in 0..9_u8 {
        fixture.apply_ok(chunk_command(Digest::of(&[upload]), 0, 2, 10));
    }
    assert_eq!(fixture.state.uploads.len(), 4);
    assert!(fixture.state.uploads.contains_key(&Digest::of(&[8])), "the newest stays");
}

#[test]
fn an_assignment_planned_before_a_node_joined_is_refused() {
    let mut fixture = StateFixture::new();
    fixture.run("db@n1");
    let leader = fixture.leader();
    let seen_index = fixture.state.index;
    let unassign_db = vec![AssignmentChange { instance: claim_key("db@n1").instance, to: None }];
    fixture.suspect("n1");
    fixture.apply_ok(StateFixture::join_command("n1", 1, 2));
    let outdated_assign = Command::AssignIfCurrent { leader: leader.clone(), seen_index, changes: unassign_db.clone() };
    assert_eq!(fixture.try_apply(outdated_assign), Err(Refusal::StaleObservation));
    assert!(fixture.state.assignment.contains_key(&claim_key("db@n1").instance), "it stays where it runs");
    let seen_index = fixture.state.index;
    fixture.apply_ok(Command::AssignIfCurrent { leader, seen_index, changes: unassign_db });
    assert!(fixture.state.assignment.is_empty());
}

#[test]
fn only_the_newest_leader_assigns() {
    let mut fixture = StateFixture::new();
    let assign_command = Command::Assign { leader: incarnation("n2", 1, 1), changes: Vec::new() };
    assert_eq!(fixture.try_apply(assign_command), Err(Refusal::NotLeader));
}

#[test]
fn settings_count_at_once_and_parameters_after_a_restart() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("db@n1");
    let db_resource = fixture.manifests.resource_mut("db");
    db_resource.operations.insert(
        OpName::Stop,
        OperationSettings { on_fail: OnFail::Block, ..db_resource.operations[&OpName::Stop].clone() },
    );
    fixture.push("2");
    let claimed_resource =
        |fixture: &StateFixture| fixture.state.definitions[&fixture.claim_at("db@n1").definition].resource.clone();
    assert_eq!(claimed_resource(&fixture).operations[&OpName::Stop].on_fail, OnFail::Block);
    let db_resource = fixture.manifests.resource_mut("db");
    db_resource.params.insert("state".into(), "/elsewhere".into());
    db_resource.priority = 9;
    fixture.push("3");
    assert_eq!(
        (claimed_resource(&fixture).params["state"].as_str(), claimed_resource(&fixture).priority),
        ("/run/db", 0)
    );
}

#[test]
fn an_unmanaged_resource_that_leaves_git_goes_on_running() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("db@n1");
    fixture.run("web@n2");
    fixture.manifests.resource_mut("db").managed = false;
    fixture.push("2");
    fixture.manifests.spec.resources.retain(|name, _| name.as_str() != "db" && name.as_str() != "web");
    fixture.push("3");
    assert!(!fixture.state.claims.contains_key(&claim_key("db@n1")), "nobody stops it");
    assert!(fixture.state.claims.contains_key(&claim_key("web@n2")), "it is stopped under its claim");
    fixture.manifests.add_resources(&["db"]);
    fixture.push("4");
    fixture.add_assignment("db@n3", Role::Started);
    assert!(matches!(fixture.claim("db@n3"), Err(Refusal::NotProbed { .. })), "it may still run somewhere");
}

#[test]
fn a_stop_and_a_claim_from_before_a_new_target_are_refused() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("db@n1");
    fixture.add_assignment("web@n2", Role::Started);
    let Claim { epoch, incarnation, .. } = fixture.claim_at("db@n1").clone();
    let stop = |seen_index: LogIndex| Command::AdvanceIfCurrent {
        key: claim_key("db@n1"),
        epoch,
        incarnation: incarnation.clone(),
        seen_index,
        to: Phase::Stopping,
    };
    let (old_stop, old_claim) = (stop(fixture.state.index), fixture.claim_command("web@n2"));
    fixture.manifests.add_order("db", "web");
    fixture.push("2");
    assert_eq!(fixture.try_apply(old_stop), Err(Refusal::StaleObservation));
    assert!(fixture.try_apply(old_claim).is_err());
    fixture.apply_ok(stop(fixture.state.index));
    fixture.claim("web@n2").unwrap();
}

#[test]
fn a_plan_from_before_a_start_or_a_promotion_does_not_undo_it() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("drbd:0@n1");
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    fixture.add_assignment("db@n1", Role::Started);
    let seen_index = fixture.state.index;
    fixture.advance("drbd:0@n1", Phase::Promoting).unwrap();
    fixture.claim("db@n1").unwrap();
    for (key, role) in [(claim_key("drbd:0@n1"), Role::Unpromoted), (claim_key("db@n2"), Role::Started)] {
        let (after, after_promote) = (Vec::new(), Vec::new());
        let to = Some(AssignedPlacement { node: key.node, role, reason: Reason::Placed, after, after_promote });
        let (leader, changes) = (fixture.leader(), vec![AssignmentChange { instance: key.instance, to }]);
        let old_plan = Command::AssignIfCurrent { leader: leader.clone(), seen_index, changes: changes.clone() };
        assert_eq!(fixture.try_apply(old_plan), Err(Refusal::StaleObservation));
        fixture.apply_ok(Command::AssignIfCurrent { leader, seen_index: fixture.state.index, changes });
    }
}
