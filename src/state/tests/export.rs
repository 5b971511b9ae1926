//! What an exported state must not give away.

use super::*;
use hafen_model::text::redact::REDACTED;

#[test]
fn secrets_are_redacted_in_reports_about_files_and_disks() {
    let mut fixture = super::guests::running_guest_cluster();
    fixture.manifests.resource_mut("db").params.insert("password".into(), "hunter2".into());
    fixture.push("3");
    let note = "reload said: hunter2 is wrong".to_owned();
    let file_report = FileReport { stamp: Digest::default(), epoch: None, status: FileStatus::Ready, note };
    let file_set = FileSetId::Resource("db".into());
    fixture.state.store_file_report(&file_set, &"n1".into(), file_report, LogIndex(1));
    let disk_report = DiskReport::ReplicaState { state: DiskReplicaState::Down, error: "no image for hunter2".into() };
    super::guests::report_disk(&mut fixture, "n1", disk_report).unwrap();

    let target = StateDocument::export(&fixture.state, &ManifestListing::default()).unwrap().target.unwrap();
    assert_eq!(target.file_reports[&file_set]["n1"].report.note, format!("reload said: {REDACTED} is wrong"));
    assert_eq!(target.disks["root"].replicas["n1"].error, format!("no image for {REDACTED}"));
}
