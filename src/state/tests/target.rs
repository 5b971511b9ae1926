//! Specs in chunks, and the target.

use super::*;
use crate::deploy::target::SPEC_CHUNK_BYTES;

#[test]
fn a_target_names_the_parent_it_was_checked_against() {
    let mut case = StateFixture::new();
    let spec = case.state.target.as_ref().unwrap().spec;
    let set_target = |revision: &str, parent: Option<&str>| Command::SetTarget {
        revision: revision.into(),
        parent: parent.map(Revision::from),
        spec,
        by: "ann".into(),
    };
    assert!(matches!(case.try_apply(set_target("2", None)), Err(Refusal::TargetMoved { .. })));
    assert!(matches!(case.try_apply(set_target("2", Some("0"))), Err(Refusal::TargetMoved { .. })));
    case.apply_ok(set_target("1", Some("0")));
    case.apply_ok(set_target("2", Some("1")));
    assert_eq!(case.state.last_good.as_ref().unwrap().revision.as_str(), "1");
}

#[test]
fn a_spec_must_be_complete_and_be_what_its_digest_says() {
    let mut case = StateFixture::new();
    case.world.resource_mut("db").priority = 7;
    // Fields that are easy to forget must reach the nodes too, because they plan with this spec.
    case.world.resource_mut("db").rank = 9;
    case.world.spec.clones.get_mut("ms").unwrap().min_running = Some(1);
    let (digest, chunks) = spec_to_chunks(&case.world.spec);
    let bytes = chunks.concat();
    let (first_half, second_half) = bytes.split_at(bytes.len() / 2);
    let chunk = |number, total, bytes: &[u8]| Command::SpecChunk { digest, number, total, bytes: bytes.to_vec() };
    let set_target =
        Command::SetTarget { revision: "2".into(), parent: Some("1".into()), spec: digest, by: "ann".into() };
    assert_eq!(case.try_apply(set_target.clone()), Err(Refusal::IncompleteSpec { digest }));
    case.apply_ok(chunk(1, 2, second_half));
    assert_eq!(case.try_apply(set_target.clone()), Err(Refusal::IncompleteSpec { digest }));
    assert!(matches!(case.try_apply(chunk(0, 3, first_half)), Err(Refusal::BadSpec { .. })));
    case.apply_ok(chunk(0, 2, b"rubbish"));
    assert!(matches!(case.try_apply(set_target.clone()), Err(Refusal::BadSpec { .. })));
    case.apply_ok(chunk(0, 2, first_half));
    case.apply_ok(set_target);
    assert_eq!(**case.state.spec().unwrap(), case.world.spec);
    assert!(case.state.uploads.is_empty());
}

#[test]
fn chunks_and_uploads_are_bounded() {
    let mut case = StateFixture::new();
    let chunk =
        |digest: Digest, number, total, size| Command::SpecChunk { digest, number, total, bytes: vec![0; size] };
    let digest = Digest::of(b"x");
    for (number, total, size) in [(0, 0, 1), (1, 1, 1), (0, 257, 1), (0, 1, SPEC_CHUNK_BYTES + 1)] {
        assert!(matches!(case.try_apply(chunk(digest, number, total, size)), Err(Refusal::TooLarge { .. })));
    }
    for upload in 0..9_u8 {
        case.apply_ok(chunk(Digest::of(&[upload]), 0, 2, 10));
    }
    assert_eq!(case.state.uploads.len(), 4);
    assert!(case.state.uploads.contains_key(&Digest::of(&[8])), "the newest stays");
}

#[test]
fn an_assignment_planned_before_a_node_joined_is_refused() {
    let mut case = StateFixture::new();
    case.run("db@n1");
    let (leader, seen_index) = (case.leader(), case.state.index);
    let unassign = vec![AssignmentChange { instance: claim_key("db@n1").instance, to: None }];
    case.suspect("n1");
    case.apply_ok(StateFixture::join_command("n1", 1, 2));
    let stale = Command::AssignIfCurrent { leader: leader.clone(), seen_index, changes: unassign.clone() };
    assert_eq!(case.try_apply(stale), Err(Refusal::StaleObservation));
    assert!(case.state.assignment.contains_key(&claim_key("db@n1").instance), "it stays where it runs");
    let seen_index = case.state.index;
    case.apply_ok(Command::AssignIfCurrent { leader, seen_index, changes: unassign });
    assert!(case.state.assignment.is_empty());
}

#[test]
fn only_the_newest_leader_assigns() {
    let mut case = StateFixture::new();
    let assign = Command::Assign { leader: incarnation("n2", 1, 1), changes: Vec::new() };
    assert_eq!(case.try_apply(assign), Err(Refusal::NotLeader));
}

#[test]
fn settings_count_at_once_and_parameters_after_a_restart() {
    let mut case = StateFixture::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.run("db@n1");
    let db = case.world.resource_mut("db");
    db.operations
        .insert(OpName::Stop, OperationSettings { on_fail: OnFail::Block, ..db.operations[&OpName::Stop].clone() });
    case.push("2");
    let pinned = |case: &StateFixture| case.state.definitions[&case.claim_at("db@n1").definition].resource.clone();
    assert_eq!(pinned(&case).operations[&OpName::Stop].on_fail, OnFail::Block);
    let db = case.world.resource_mut("db");
    db.params.insert("state".into(), "/elsewhere".into());
    db.priority = 9;
    case.push("3");
    assert_eq!((pinned(&case).params["state"].as_str(), pinned(&case).priority), ("/run/db", 0));
}

#[test]
fn an_unmanaged_resource_that_leaves_git_goes_on_running() {
    let mut case = StateFixture::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.run("db@n1");
    case.run("web@n2");
    case.world.resource_mut("db").managed = false;
    case.push("2");
    case.world.spec.resources.retain(|name, _| name.as_str() != "db" && name.as_str() != "web");
    case.push("3");
    assert!(!case.state.claims.contains_key(&claim_key("db@n1")), "nobody stops it");
    assert!(case.state.claims.contains_key(&claim_key("web@n2")), "it is stopped under its claim");
    case.world.add_resources(&["db"]);
    case.push("4");
    case.add_assignment("db@n3", Role::Started);
    assert!(matches!(case.claim("db@n3"), Err(Refusal::NotProbed { .. })), "it may still run somewhere");
}
