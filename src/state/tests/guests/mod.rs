//! Guests and their disks.

mod data_locations;
pub(super) mod volumes;

use super::*;
use crate::data::guests::GuestChangeError;
use hafen_model::spec::guest::{DiskLocation, GUEST_AGENT, Guest, GuestDisk, SizeMib};
use hafen_model::text::redact::REDACTED;
use std::sync::Arc;

fn mirrored_volume(group: &str) -> DiskLocation {
    DiskLocation::Volume { group: group.into(), nodes: vec!["n1".into(), "n2".into()] }
}

fn define_guest(spec: &mut Spec, name: &str, location: DiskLocation) {
    let agent = GUEST_AGENT.parse().unwrap();
    spec.resources
        .insert(name.into(), Resource { params: [("uuid".into(), name.into())].into(), ..Resource::new(agent) });
    let disks = [("root".into(), GuestDisk { location, size: Some(SizeMib(8)), image: None })].into();
    spec.guests.all.insert(name.into(), Arc::new(Guest { uuid: name.into(), disks, ..Guest::default() }));
}

fn remove_guest(spec: &mut Spec, name: &str) {
    spec.resources.remove(name);
    spec.guests.all.remove(name);
}

fn probe_stopped(fixture: &mut StateFixture, guest: &str) {
    ["n1", "n2", "n3"]
        .iter()
        .for_each(|node| fixture.apply_ok(fixture.probe_command(guest, node, MonitorResult::Stopped)));
}

/// A cluster in which the guest `vm` runs on n1. DRBD replicates its disk `root` between n1 and n2.
pub(super) fn running_guest_cluster() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    define_guest(&mut fixture.manifests.spec, "vm", mirrored_volume("vg0"));
    fixture.push("2");
    probe_stopped(&mut fixture, "vm");
    fixture.run("vm@n1");
    fixture
}

pub(super) fn report_disk(fixture: &mut StateFixture, node: &str, report: DiskReport) -> Result<(), Refusal> {
    let boot = fixture.state.nodes[node].incarnation.boot.clone();
    fixture.try_apply(Command::Disk(DiskCommand::Report { disk: "root".into(), node: node.into(), boot, report }))
}

fn decide_disk(fixture: &mut StateFixture, decision: OperatorDiskDecision) -> Result<(), Refusal> {
    fixture.try_apply(Command::Disk(DiskCommand::Decision { disk: "root".into(), by: "ann".into(), decision }))
}

#[test]
fn only_the_node_of_the_guest_marks_a_replica_as_behind_or_caught_up() {
    let mut fixture = running_guest_cluster();
    assert!(report_disk(&mut fixture, "n2", DiskReport::Behind("n1".into())).is_err());
    report_disk(&mut fixture, "n1", DiskReport::Behind("n2".into())).unwrap();
    let caught_up_report = |fixture: &StateFixture| DiskReport::CaughtUp {
        node: "n2".into(),
        noted_at: fixture.state.disks["root"].outdated_replicas["n2"].noted_at,
    };
    let report_for_old_mark = caught_up_report(&fixture);
    report_disk(&mut fixture, "n1", DiskReport::Behind("n2".into())).unwrap();
    let report_for_new_mark = caught_up_report(&fixture);
    assert!(
        report_disk(&mut fixture, "n1", report_for_old_mark).is_err()
            && report_disk(&mut fixture, "n2", report_for_new_mark.clone()).is_err()
    );
    fixture.stop("vm@n1");
    fixture.add_assignment("vm@n2", Role::Started);
    assert!(fixture.claim("vm@n2").is_err());
    report_disk(&mut fixture, "n1", report_for_new_mark).unwrap();
    fixture.claim("vm@n2").unwrap();
}

#[test]
fn a_partly_synced_replica_is_never_accepted() {
    let mut fixture = running_guest_cluster();
    report_disk(&mut fixture, "n1", DiskReport::Created(SizeMib(8))).unwrap();
    fixture.stop("vm@n1");
    for (replica_state, is_accepted) in [(DiskReplicaState::Partial, false), (DiskReplicaState::Unsure, true)] {
        report_disk(&mut fixture, "n2", DiskReport::ReplicaState { state: replica_state, error: String::new() })
            .unwrap();
        assert_eq!(decide_disk(&mut fixture, OperatorDiskDecision::Accept("n2".into())).is_ok(), is_accepted);
    }
    assert_eq!(
        ["n1", "n2"].map(|node| fixture.state.disks["root"].unusable_reason(&node.into())),
        [Some(DiskUnusableReason::Behind), None]
    );
}

#[test]
fn a_disk_is_filled_once_and_outlives_its_document() {
    let mut fixture = running_guest_cluster();
    report_disk(&mut fixture, "n1", DiskReport::Created(SizeMib(8))).unwrap();
    assert!(report_disk(&mut fixture, "n1", DiskReport::Creating { size: SizeMib(8), percent: 0 }).is_err());
    remove_guest(&mut fixture.manifests.spec, "vm");
    define_guest(&mut fixture.manifests.spec, "renamed", mirrored_volume("vg0"));
    fixture.push("3");
    probe_stopped(&mut fixture, "renamed");
    fixture.add_assignment("renamed@n2", Role::Started);
    let busy_reason = DiskBusyReason::InUse { user: &"vm".into(), guest: &"renamed".into() };
    assert_eq!(fixture.claim("renamed@n2"), Err(Refusal::not_allowed(busy_reason)));
    remove_guest(&mut fixture.manifests.spec, "renamed");
    fixture.push("4");
    assert!(
        decide_disk(&mut fixture, OperatorDiskDecision::Destroy).is_err()
            && report_disk(&mut fixture, "n1", DiskReport::Destroying).is_err()
    );
    fixture.stop("vm@n1");
    decide_disk(&mut fixture, OperatorDiskDecision::Destroy).unwrap();
    for node in ["n1", "n2"] {
        assert!(fixture.state.disks["root"].created);
        report_disk(&mut fixture, node, DiskReport::Destroyed).unwrap();
    }
    assert!(fixture.state.disks.is_empty());
}

#[test]
fn a_commit_changes_the_location_of_a_disk_only_until_it_is_created() {
    let mut fixture = running_guest_cluster();
    report_disk(&mut fixture, "n1", DiskReport::Creating { size: SizeMib(1 << 30), percent: 0 }).unwrap();
    fixture.stop("vm@n1");
    define_guest(&mut fixture.manifests.spec, "vm", mirrored_volume("vg1"));
    fixture.push("3");
    assert_eq!(
        (&fixture.state.disks["root"].location, fixture.state.disks["root"].size),
        (&mirrored_volume("vg1"), None)
    );
    report_disk(&mut fixture, "n1", DiskReport::Created(SizeMib(8))).unwrap();
    define_guest(&mut fixture.manifests.spec, "vm", mirrored_volume("vg2"));
    assert!(matches!(
        fixture.state.guest_change_error(&fixture.manifests.spec),
        Some(GuestChangeError::DiskMoved { .. })
    ));
}

#[test]
fn a_commit_that_would_restart_a_guest_is_refused() {
    let StateFixture { state, manifests } = running_guest_cluster();

    let mut without_guest = manifests.spec.clone();
    remove_guest(&mut without_guest, "vm");
    assert_eq!(state.guest_change_error(&without_guest), None);

    let mut without_uuid = manifests.spec.clone();
    without_uuid.resources.get_mut("vm").unwrap().params.clear();
    assert_eq!(
        state.guest_change_error(&without_uuid),
        Some(GuestChangeError::UuidChanged { guest: &"vm".into(), uuid: "vm" })
    );

    let mut with_second_guest = manifests.spec.clone();
    define_guest(&mut with_second_guest, "db", mirrored_volume("vg0"));
    assert_eq!(state.guest_change_error(&with_second_guest), None);

    let mut with_disk_on_n3 = manifests.spec.clone();
    define_guest(&mut with_disk_on_n3, "vm", DiskLocation::Volume { group: "vg0".into(), nodes: vec!["n3".into()] });
    assert!(matches!(state.guest_change_error(&with_disk_on_n3), Some(GuestChangeError::DiskUnreachable { .. })));

    let mut with_other_agent = without_guest;
    with_other_agent.resources.insert("vm".into(), manifests.spec.resources["db"].clone());
    assert!(matches!(state.guest_change_error(&with_other_agent), Some(GuestChangeError::AgentChanged { .. })));
}

#[test]
fn after_recover_neither_disk_replica_counts_as_current() {
    let mut fixture = running_guest_cluster();
    report_disk(&mut fixture, "n1", DiskReport::Created(SizeMib(8))).unwrap();
    // Recover on n2. Its log cannot show whether n1 wrote to the disk while n2 was off.
    let nodes_off = vec!["n1".into(), "n3".into()];
    let by = "ann".into();
    fixture.apply_ok(Command::Recover { node: "n2".into(), generation: 1, nodes_off, by, reason: "a fire".into() });
    fixture.add_assignment("vm@n2", Role::Started);
    assert!(fixture.claim("vm@n2").is_err());
    assert!(!fixture.state.disks["root"].is_peer_replica_outdated(&"n2".into()), "n1 must not be overwritten");
    decide_disk(&mut fixture, OperatorDiskDecision::Accept("n2".into())).unwrap();
    assert_eq!(fixture.state.disks["root"].unusable_reason(&"n2".into()), None);
}

#[test]
fn a_disk_that_another_resource_uses_by_its_path_is_not_destroyed() {
    let mut fixture = running_guest_cluster();
    report_disk(&mut fixture, "n1", DiskReport::Created(SizeMib(8))).unwrap();
    fixture.stop("vm@n1");
    remove_guest(&mut fixture.manifests.spec, "vm");
    fixture
        .manifests
        .resource_mut("db")
        .params
        .insert("device".into(), mirrored_volume("vg0").source_path(&"root".into()));
    fixture.push("3");
    assert_not_allowed(
        decide_disk(&mut fixture, OperatorDiskDecision::Destroy),
        expect!["db uses /dev/hafen/root; remove it from that document first"],
    );
}

#[test]
fn destroying_a_disk_is_cancelled_if_it_is_in_use() {
    let mut fixture = running_guest_cluster();
    report_disk(&mut fixture, "n1", DiskReport::Created(SizeMib(8))).unwrap();
    fixture.stop("vm@n1");
    remove_guest(&mut fixture.manifests.spec, "vm");
    fixture.push("3");
    decide_disk(&mut fixture, OperatorDiskDecision::Destroy).unwrap();
    report_disk(&mut fixture, "n1", DiskReport::InUse("a backup reads it".into())).unwrap();
    assert!(fixture.state.disks["root"].created);
    assert_eq!(report_disk(&mut fixture, "n2", DiskReport::Destroying), Err(Refusal::NothingToDo));
}

#[test]
fn an_export_redacts_secrets_in_reports_about_files_and_disks() {
    let mut fixture = running_guest_cluster();
    fixture.manifests.resource_mut("db").params.insert("password".into(), "hunter2".into());
    fixture.push("3");
    let note = "reload said: hunter2 is wrong".to_owned();
    let file_report = FileReport { stamp: Digest::default(), epoch: None, status: FileStatus::Ready, note };
    let file_set = FileSetId::Resource("db".into());
    fixture.state.store_file_report(&file_set, &"n1".into(), file_report, LogIndex(1));
    let disk_report = DiskReport::ReplicaState { state: DiskReplicaState::Down, error: "no image for hunter2".into() };
    report_disk(&mut fixture, "n1", disk_report).unwrap();

    let target = StateDocument::export(&fixture.state, &ManifestListing::default()).unwrap().target.unwrap();
    assert_eq!(target.file_reports[&file_set]["n1"].report.note, format!("reload said: {REDACTED} is wrong"));
    assert_eq!(target.disks["root"].replicas["n1"].error, format!("no image for {REDACTED}"));
}
