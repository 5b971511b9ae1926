//! Failed operations: what `onFail` makes of them, and how a cleanup or the end of a maintenance clears them.

use super::*;
use hafen_model::{FileSet, FileSetId, Origin, ResourceId, SecretRef, SopsDocument, SopsRecipient, SopsSecret};
use std::sync::Arc;

#[test]
fn a_failed_stop_of_a_found_instance_blocks_and_never_fences() {
    let mut fixture = StateFixture::new();
    fixture.apply_ok(fixture.probe_command("db", "n2", MonitorResult::Running));
    fixture.advance("db@n2", Phase::Stopping).unwrap();
    fixture.report("db@n2", ActionKind::Stop, 1).unwrap();
    let failure = fixture.claim_at("db@n2").failure.clone().unwrap();
    assert!(failure.blocked && !failure.fence);
    assert!(fixture.state.fence_request_reason(&"n2".into()).is_none());
}

#[test]
fn a_failed_stop_keeps_the_claim_and_a_cleanup_lets_it_be_tried_again() {
    let mut fixture = StateFixture::new();
    fixture.manifests.resource_mut("db").operations.get_mut(&OpName::Stop).unwrap().on_fail = OnFail::Fence;
    fixture.push("2");
    fixture.run("db@n2");
    fixture.advance("db@n2", Phase::Stopping).unwrap();
    fixture.report("db@n2", ActionKind::Stop, 1).unwrap();
    assert!(fixture.claim_at("db@n2").failure.as_ref().unwrap().fence);
    assert!(fixture.state.fence_request_reason(&"n2".into()).is_some());
    fixture.apply_ok(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    let failure = fixture.claim_at("db@n2").failure.clone().unwrap();
    assert!(!failure.blocked && !failure.fence, "where fencing is impossible this is the only way on");
}

#[test]
fn a_start_that_began_before_its_failures_were_cleared_bans_no_node() {
    let clean_up: fn(&mut StateFixture) =
        |fixture| fixture.apply_ok(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    let push_fix: fn(&mut StateFixture) = |fixture| {
        fixture.manifests.resource_mut("db").params.insert("port".into(), "5433".into());
        fixture.push("fix");
    };
    for clear_failures in [clean_up, push_fix] {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = FEATURE_LEVEL;
        fixture.add_assignment("db@n1", Role::Started);
        fixture.claim("db@n1").unwrap();
        clear_failures(&mut fixture);
        fixture.report("db@n1", ActionKind::Start, 1).unwrap();
        assert!(fixture.claim_at("db@n1").failure.is_some(), "it is stopped before the next try");
        assert!(!fixture.state.history.contains_key(&claim_key("db@n1")));

        fixture.stop("db@n1");
        for node in ["n1", "n2", "n3"] {
            fixture.try_apply(fixture.probe_command("db", node, MonitorResult::Stopped)).ok();
        }
        fixture.add_assignment("db@n1", Role::Started);
        fixture.claim("db@n1").unwrap();
        fixture.report("db@n1", ActionKind::Start, 1).unwrap();
        assert!(fixture.state.history[&claim_key("db@n1")].start_failed, "only that one start is excused");
    }
}

#[test]
fn failures_follow_on_fail() {
    for (on_fail, has_expected_effect) in [
        (
            OnFail::Block,
            (|fixture: &StateFixture| fixture.claim_at("db@n1").failure.as_ref().unwrap().blocked)
                as fn(&StateFixture) -> bool,
        ),
        (OnFail::Fence, |fixture| fixture.claim_at("db@n1").failure.as_ref().unwrap().fence),
        (OnFail::Ignore, |fixture| fixture.claim_at("db@n1").failure.is_none()),
        (OnFail::Move, |fixture| fixture.state.history[&claim_key("db@n1")].moved),
        (OnFail::Stop, |fixture| fixture.state.history[&claim_key("db@n1")].stopped),
        (OnFail::Demote, |fixture| fixture.state.history[&claim_key("db@n1")].demoted),
        (OnFail::Standby, |fixture| fixture.state.history[&claim_key("db@n1")].standby),
        (OnFail::Restart, |fixture| fixture.claim_at("db@n1").failure.is_some()),
    ] {
        let mut fixture = StateFixture::new();
        fixture.manifests.resource_mut("db").operations.get_mut(&OpName::Monitor).unwrap().on_fail = on_fail;
        fixture.push("2");
        fixture.run("db@n1");
        fixture.monitor("db@n1", MonitorResult::Failed).unwrap();
        assert!(has_expected_effect(&fixture), "{on_fail:?}");
        assert_eq!(fixture.state.history[&claim_key("db@n1")].fail_count, 1, "{on_fail:?}");
    }
}

#[test]
fn an_ignored_promotion_counts_as_done_and_an_ignored_demotion_is_not_believed() {
    let mut fixture = StateFixture::new();
    let ignore_failures_settings =
        OperationSettings { interval: Default::default(), timeout: Default::default(), on_fail: OnFail::Ignore };
    for op in [OpName::Promote, OpName::Demote] {
        fixture.manifests.resource_mut("drbd").operations.insert(op, ignore_failures_settings.clone());
    }
    fixture.push("2");
    fixture.run("drbd:0@n1");
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    fixture.advance("drbd:0@n1", Phase::Promoting).unwrap();
    fixture.report("drbd:0@n1", ActionKind::Promote, 1).unwrap();
    assert_eq!(
        (fixture.claim_at("drbd:0@n1").phase, fixture.claim_at("drbd:0@n1").role),
        (Phase::Running, Role::Promoted)
    );
    // The ignored promotion counts as success, so it is not repeated forever. The next monitor sees an instance that is
    // not promoted, and that is a failure of its own.
    fixture.monitor("drbd:0@n1", MonitorResult::Running).unwrap();
    assert!(fixture.claim_at("drbd:0@n1").failure.is_some());

    fixture.stop("drbd:0@n1");
    fixture.add_assignment("drbd:0@n1", Role::Unpromoted);
    fixture.probe_all();
    fixture.run("drbd:0@n1");
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    fixture.advance("drbd:0@n1", Phase::Promoting).unwrap();
    fixture.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    fixture.advance("drbd:0@n1", Phase::Demoting).unwrap();
    fixture.report("drbd:0@n1", ActionKind::Demote, 1).unwrap();
    assert!(fixture.claim_at("drbd:0@n1").failure.is_some() && fixture.claim_at("drbd:0@n1").may_be_promoted());
}

#[test]
fn a_resource_that_ran_twice_under_stop_only_stays_stopped_until_a_cleanup() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 2;
    fixture.manifests.resource_mut("db").multiple_active = MultipleActive::StopOnly;
    fixture.push("2");
    fixture.run("db@n1");
    fixture.apply_ok(fixture.probe_command("db", "n2", MonitorResult::Running));
    assert!(fixture.state.halted.contains("db"));
    fixture.stop("db@n1");
    fixture.stop("db@n2");
    let cleanup_command = |node: Option<&str>| Command::ClearFailures {
        resource: Some("db".into()),
        node: node.map(NodeId::from),
        by: "ann".into(),
    };
    fixture.apply_ok(cleanup_command(Some("n1")));
    assert!(fixture.state.halted.contains("db"), "it ran elsewhere too");
    fixture.apply_ok(cleanup_command(None));
    assert!(fixture.state.halted.is_empty());
}

#[test]
fn failures_found_during_maintenance_are_cleared_when_it_ends() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("db@n1");
    fixture.run("web@n2");
    fixture.monitor("web@n2", MonitorResult::Stopped).unwrap();
    fixture.tick(1_000);
    let scope = OverrideScope::Cluster;
    let kind = OverrideKind::Maintenance;
    fixture.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    fixture.monitor("db@n1", MonitorResult::Stopped).unwrap();
    assert!(fixture.claim_at("db@n1").failure.is_some());
    let id = *fixture.state.overrides.keys().next().unwrap();
    fixture.apply_ok(Command::ClearOverride { id, by: "ann".into() });
    assert_eq!(fixture.claim_at("db@n1").failure, None, "the next monitor tells");
    assert!(!fixture.state.history.contains_key(&claim_key("db@n1")));
    assert!(fixture.claim_at("web@n2").failure.is_some(), "it failed before");
    assert!(fixture.state.is_unmanaged_on(&"db".into(), &"n1".into()), "nothing shows that it runs");
    fixture.monitor("db@n1", MonitorResult::Running).unwrap();
    assert!(!fixture.state.is_unmanaged_on(&"db".into(), &"n1".into()));
}

/// Whether `db` still has a recorded failure after a push that changes a file set: as the plan of that push predicts,
/// and as the log then has it.
fn has_failure_after_file_change(feature_level: u32, file_set_id: &FileSetId, reader: &str) -> (bool, bool) {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = feature_level;
    let file_set = FileSet { service: Some(reader.into()), ..FileSet::default() };
    Arc::make_mut(&mut fixture.manifests.spec.files).sets.insert(file_set_id.clone(), file_set.clone());
    fixture.push("2");
    fixture.run("db@n1");
    fixture.monitor("db@n1", MonitorResult::Failed).unwrap();

    let changed_file_set = FileSet { inputs_digest: Digest::of(b"fixed"), ..file_set };
    Arc::make_mut(&mut fixture.manifests.spec.files).sets.insert(file_set_id.clone(), changed_file_set);
    let mut predicted_state = fixture.state.clone();
    predicted_state.preview_target_change(&fixture.manifests.spec);
    fixture.push("3");
    let has_failure = |state: &State| state.failed_resources().any(|name| name.as_str() == "db");
    (has_failure(&predicted_state), has_failure(&fixture.state))
}

#[test]
fn a_push_that_changes_the_files_of_a_resource_clears_its_failures() {
    let own_files = FileSetId::from(&ResourceId::new("db"));
    let files_document = FileSetId::Files("db-conf".into());
    assert_eq!(has_failure_after_file_change(FEATURE_LEVEL, &own_files, "db"), (false, false));
    assert_eq!(has_failure_after_file_change(FEATURE_LEVEL, &files_document, "db"), (false, false));
    assert_eq!(has_failure_after_file_change(FEATURE_LEVEL, &files_document, "web"), (true, true));
}

#[test]
fn a_push_that_changes_a_prerequisite_clears_the_failures_of_a_service_that_is_down() {
    for (feature_level, changed_resource, is_down, is_cleared) in [
        (FEATURE_LEVEL, "ip", true, true),
        (FEATURE_LEVEL, "ip", false, false),
        (FEATURE_LEVEL, "mail", true, false),
        (Feature::ChangesClearFailures.level(), "ip", true, false),
    ] {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = feature_level;
        fixture.run("db@n1");
        fixture.monitor("db@n1", MonitorResult::Failed).unwrap();
        fixture.manifests.add_resources(&["ip", "mail"]).add_order("ip", "db");
        fixture.push("2");
        if is_down {
            fixture.state.claims.clear();
        }
        fixture.manifests.resource_mut(changed_resource).params.insert("typo".into(), "fixed".into());
        fixture.push("3");
        assert_eq!(fixture.state.failed_resources().next().is_none(), is_cleared, "{changed_resource}");
    }
}

/// A cluster in which `db` needs `ip`, and has failed on n1.
fn fixture_with_failed_dependant() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("db@n1");
    fixture.monitor("db@n1", MonitorResult::Failed).unwrap();
    fixture.manifests.add_resources(&["ip"]).add_order("ip", "db");
    fixture.push("2");
    fixture
}

fn rename_in_manifests(fixture: &mut StateFixture, old_name: &str, new_name: &str) {
    let spec = &mut fixture.manifests.spec;
    let resource = spec.resources.remove(old_name).unwrap();
    spec.resources.insert(new_name.into(), resource);
    for end in spec.orders.values_mut().flat_map(|order| [&mut order.first, &mut order.then]) {
        if end.resource.as_str() == old_name {
            end.resource = new_name.into();
        }
    }
}

fn secret_encrypted_for(recipient: &str) -> SecretRef {
    let document = SopsDocument {
        values: Vec::new(),
        mac: String::new(),
        last_modified: String::new(),
        mac_only_encrypted: false,
        recipients: vec![SopsRecipient { recipient: recipient.into(), armor: String::new() }],
    };
    SecretRef::Sops(SopsSecret {
        origin: Origin { file: "db.yaml".into(), line: 1, column: 1 },
        ciphertext_digest: Digest::of(b"unchanged"),
        file: "secrets/db.enc.yaml".into(),
        key: "value".into(),
        document: Some(Arc::new(document)),
    })
}

#[test]
fn a_secret_that_is_encrypted_for_other_nodes_clears_failures() {
    for (recipient, is_cleared) in [("age1old", false), ("age1new", true)] {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = FEATURE_LEVEL;
        fixture.manifests.resource_mut("db").secrets.insert("password".into(), secret_encrypted_for("age1old"));
        fixture.push("2");
        fixture.run("db@n1");
        fixture.monitor("db@n1", MonitorResult::Failed).unwrap();
        fixture.state.claims.clear();
        fixture.manifests.resource_mut("db").secrets.insert("password".into(), secret_encrypted_for(recipient));
        fixture.push("3");
        assert_eq!(fixture.state.failed_resources().next().is_none(), is_cleared);
    }
}

#[test]
fn files_of_a_prerequisite_clear_failures_only_if_their_text_changes() {
    for (new_text, is_cleared) in [("old", false), ("new", true)] {
        let mut fixture = fixture_with_failed_dependant();
        for (revision, text) in [("3", "old"), ("4", new_text)] {
            let eligible_nodes = [("n1".into(), vec![Digest::of(text.as_bytes())])].into();
            let file_set =
                FileSet { eligible_nodes, inputs_digest: Digest::of(revision.as_bytes()), ..FileSet::default() };
            Arc::make_mut(&mut fixture.manifests.spec.files).sets.insert(FileSetId::Resource("ip".into()), file_set);
            fixture.push(revision);
            // Without its claim, the service counts as down at the second push.
            fixture.state.claims.clear();
        }
        assert_eq!(fixture.state.failed_resources().next().is_none(), is_cleared);
    }
}

#[test]
fn a_renamed_prerequisite_clears_failures_only_if_it_changes_too() {
    for is_changed in [false, true] {
        let mut fixture = fixture_with_failed_dependant();
        fixture.state.claims.clear();
        rename_in_manifests(&mut fixture, "ip", "address");
        if is_changed {
            fixture.manifests.resource_mut("address").params.insert("typo".into(), "fixed".into());
        }
        fixture.push("3");
        assert_eq!(fixture.state.failed_resources().next().is_none(), is_changed);
    }
}

#[test]
fn a_renamed_service_with_a_claim_keeps_its_failures_when_a_prerequisite_changes() {
    let mut fixture = fixture_with_failed_dependant();
    rename_in_manifests(&mut fixture, "db", "database");
    fixture.manifests.resource_mut("ip").params.insert("typo".into(), "fixed".into());
    fixture.push("3");
    assert!(fixture.state.history.contains_key(&claim_key("database@n1")));
}

#[test]
fn a_probe_between_the_stop_and_the_start_of_a_restart_keeps_the_record_of_the_stop() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.run("db@n1");
    fixture.stop("db@n1");
    fixture.apply_ok(fixture.probe_command("db", "n1", MonitorResult::Stopped));
    assert!(
        fixture.state.probes[&crate::ProbeKey { resource: "db".into(), node: "n1".into() }].is_from_claim_release()
    );
}

/// Whether a failure of `db` is carried over by a push that renames it, and gives its files this version.
fn has_failure_after_rename(version_of_files: Digest) -> bool {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    let (old_name, new_name) = (ResourceId::new("db"), ResourceId::new("database"));
    Arc::make_mut(&mut fixture.manifests.spec.files).sets.insert(FileSetId::from(&old_name), FileSet::default());
    fixture.push("2");
    fixture.run("db@n1");
    fixture.monitor("db@n1", MonitorResult::Failed).unwrap();

    let spec = &mut fixture.manifests.spec;
    let resource = spec.resources.remove(&old_name).unwrap();
    spec.resources.insert(new_name.clone(), resource);
    let file_set = FileSet { inputs_digest: version_of_files, ..FileSet::default() };
    Arc::make_mut(&mut spec.files).sets = [(FileSetId::from(&new_name), file_set)].into();
    fixture.push("3");
    fixture.state.history.contains_key(&claim_key("database@n1"))
}

#[test]
fn failures_follow_a_rename_unless_the_files_change_too() {
    assert!(has_failure_after_rename(Digest::default()));
    assert!(!has_failure_after_rename(Digest::of(b"fixed")));
}

#[test]
fn changed_files_clear_no_failures_while_nodes_of_the_previous_release_take_part() {
    let own_files = FileSetId::from(&ResourceId::new("db"));
    assert_eq!(has_failure_after_file_change(Feature::ChangesClearFailures.level(), &own_files, "db"), (true, true));
}

fn fail_start(fixture: &mut StateFixture, key: &str, role: Role) {
    fixture.add_assignment(key, role);
    fixture.claim(key).unwrap();
    fixture.report(key, ActionKind::Start, 1).unwrap();
    fixture.stop(key);
}

fn nodes_with_failures(fixture: &StateFixture) -> Vec<String> {
    let failed = fixture.state.history.iter().filter(|(_, record)| record.start_failed);
    failed.map(|(key, _)| key.to_string()).collect()
}

#[test]
fn a_start_under_way_keeps_no_failures_when_a_prerequisite_changes() {
    for (feature_level, expected) in [(FEATURE_LEVEL, vec![]), (5, vec!["db@n1", "db@n2"])] {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = feature_level;
        fail_start(&mut fixture, "db@n1", Role::Started);
        fixture.try_apply(fixture.probe_command("db", "n1", MonitorResult::Stopped)).ok();
        fixture.add_assignment("db@n2", Role::Started);
        fixture.claim("db@n2").unwrap();
        fixture.manifests.add_order("web", "db");
        fixture.manifests.resource_mut("web").params.insert("typo".into(), "fixed".into());
        fixture.push("2");
        fixture.report("db@n2", ActionKind::Start, 1).unwrap();
        assert_eq!(nodes_with_failures(&fixture), expected);
    }
}

#[test]
fn a_rollback_clears_the_failures_that_keep_an_instance_down_since_its_commit() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.manifests.add_resources(&["mail"]);
    fail_start(&mut fixture, "web@n1", Role::Started);
    fixture.tick(1_000);
    fixture.push("bad");
    fail_start(&mut fixture, "drbd:0@n1", Role::Unpromoted);
    fixture.run("drbd:1@n2");
    fail_start(&mut fixture, "db@n1", Role::Started);
    fixture.try_apply(fixture.probe_command("db", "n1", MonitorResult::Stopped)).ok();
    fixture.run("db@n2");
    fixture.apply_ok(Command::Rollback { from: "bad".into(), by: "ann".into(), reason: String::new() });
    assert_eq!(nodes_with_failures(&fixture), ["db@n1", "web@n1"], "db runs elsewhere, and web has failed before");
}
