//! A program for release 0.4 (cf31b3a). Do not edit it.
//!
//! The program for 0.3 also compiles against that release, so this one uses what 0.4 has added, and names the types of
//! fields.

use super::fixtures;
use hafen::api::types;
use hafen::{api, guest, manifest, model, plan, reconcile, state, whatif};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const DATABASE: &str = "---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: db }
spec:
  agent: systemd:db
  files: { /etc/db.conf: { text: '{{ promoted }}' } }
  replication: { sync: [/bin/db-sync], position: [/bin/db-position], minInSync: 1 }
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: { name: dbs }
spec: { resource: db, promotable: {} }
";

fn load(documents: &str) -> model::Spec {
    let bytes = (fixtures::manifests(&["web"]) + documents).into_bytes();
    let files = [manifest::SourceFile { path: "cluster.yaml".into(), bytes }];
    let loaded: manifest::LoadedManifests = manifest::load(&files, &model::AgentCatalogue::default());
    loaded.spec.unwrap_or_else(|| panic!("{:?}", loaded.diagnostics))
}

#[test]
fn reads_and_plans_a_replicated_resource() {
    let spec = load(DATABASE);
    let replication: &model::Replication = &spec.files.of_resource(&"db".into()).unwrap().replication;
    let position: &Option<Vec<String>> = &replication.position;
    assert_eq!((replication.min_in_sync, position.as_ref().unwrap()[0].as_str()), (1_usize, "/bin/db-position"));

    let state: state::State = whatif::healthy_state(&load(""));
    let view: types::PlanView = api::planned::plan_view(&spec, &state);
    let skipped_checks: &Vec<String> = &view.skipped_checks;
    assert!(skipped_checks.is_empty() && view.actions.iter().any(|action| action.impact == types::Impact::Start));

    let mut dry_run = plan::DryRun::new(&spec, &state);
    assert!(dry_run.finish());
    let switchovers: &BTreeMap<model::ResourceId, state::Switchover> = &dry_run.state.switchovers;
    let leases: &BTreeMap<model::NodeId, state::NodeLease> = &dry_run.state.leases;
    assert!(switchovers.is_empty() && leases.is_empty());
}

#[test]
fn builds_documents() {
    let replica = types::ReplicaView { node: "n2".to_owned(), in_sync: true, lag_bytes: Some(0_u64) };
    let replication = types::ReplicationView {
        resource: "db".to_owned(),
        synchronous: true,
        min_in_sync: 0_usize,
        primary: Some("n1".to_owned()),
        replicas: vec![replica],
    };
    assert!(replication.summary().contains("n2 in sync"));

    let refused =
        types::RefusedCommitView { revision: "a".to_owned(), ancestors: vec!["b".to_owned()], message: String::new() };
    let rollout = types::RolloutView { refused: Some(refused), ..types::RolloutView::default() };
    assert_eq!(serde_json::json!(rollout)["refused"]["ancestors"][0], "b");
}

/// The texts of a state that may quote a program.
fn stored_texts(state: &state::State) -> Vec<&String> {
    let mut texts = Vec::new();
    texts.extend(state.claims.values().filter_map(|claim| Some(&claim.failure.as_ref()?.text)));
    texts.extend(state.history.values().map(|history| &history.last_failure));
    texts.extend(state.probes.values().map(|probe| &probe.text));
    texts.extend(state.alarms.iter().map(|alarm| &alarm.text));
    texts.extend(state.disks.values().flat_map(|disk| disk.replicas.values()).map(|replica| &replica.error));
    texts
}

#[test]
fn runs_a_node() {
    let facts = state::NodeJoinInfo {
        addresses: Vec::new(),
        port: 7443,
        version: "1".into(),
        feature_level: 5,
        recipient: None,
    };
    let incarnation = model::Incarnation { boot: model::BootId::new("first"), counter: 2 };
    let config = reconcile::ReconcilerConfig { node: "n1".into(), incarnation, facts, cores: 1 };
    let mut node = reconcile::Node::new(config, Duration::ZERO);
    node.inherit_outage(reconcile::OutageTimes {
        leader_lost_at: None,
        tie_began_at: None,
        last_peer_contact_at: None,
    });

    let state = Arc::new(state::State::default());
    let outcome =
        model::AgentOutcome { status: model::ExecStatus::Exited(0), output: String::new(), duration: Duration::ZERO };
    let events = [
        reconcile::NodeEvent::Committed(Arc::clone(&state)),
        reconcile::NodeEvent::OpFinished { op: reconcile::OpId(1), outcome },
        reconcile::NodeEvent::SyncFinished { resource: "db".into(), lags: Some([("n2".into(), 0_u64)].into()) },
        reconcile::NodeEvent::PositionRead { resource: "db".into(), position: Some(1_u64) },
        reconcile::NodeEvent::FailingChecks(BTreeSet::new()),
    ];
    for effect in node.step_all(Duration::from_secs(1), 1, events) {
        assert!(!matches!(effect, reconcile::Effect::RunSync { .. } | reconcile::Effect::ReadPosition { .. }));
    }
    let problems: Vec<String> = node.problem_messages();
    assert!(problems.is_empty() && stored_texts(&state).is_empty());
}

#[test]
fn provides_the_storage_of_a_volume() {
    let (file_systems, reservations): (&dyn guest::FileSystemHost, &dyn guest::ReservationHost) =
        (&OfflineStorage, &OfflineStorage);
    assert!(file_systems.new_uuid().is_err() && reservations.held().is_err());

    let peer = guest::DrbdPeer { is_primary: false, disk_state: guest::DrbdDiskState::UpToDate };
    let status = guest::DrbdStatus {
        is_primary: true,
        disk_state: guest::DrbdDiskState::UpToDate,
        peer: Some(peer),
        is_standalone: false,
        is_suspended: false,
        allows_two_primaries: false,
    };
    assert!(status.is_in_sync());
}

/// Every call of this storage fails.
struct OfflineStorage;

mod offline_storage {
    use super::{BTreeSet, Duration, OfflineStorage};
    use hafen::guest::*;
    use hafen::model::spec::guest::SizeMib;
    use hafen::model::spec::storage::reservation::ReservedStorage;
    use hafen::model::spec::storage::{FileSystemId, VolumeMount};
    use hafen::state::VolumeUsage;

    fn offline<T>() -> GuestResult<T> {
        Err(GuestError::host(std::io::Error::other("offline")))
    }

    impl FileSystemHost for OfflineStorage {
        fn set_mapped(&self, _: &GuestVolume, _: bool) -> GuestResult {
            offline()
        }
        fn device_size(&self, _: &VolumeMount) -> GuestResult<SizeMib> {
            offline()
        }
        fn signatures(&self, _: &VolumeMount) -> GuestResult<Vec<Signature>> {
            offline()
        }
        fn new_uuid(&self) -> GuestResult<String> {
            offline()
        }
        fn format(&self, _: &VolumeMount, _: &FileSystemId) -> GuestResult {
            offline()
        }
        fn has_local_files(&self, _: &VolumeMount) -> GuestResult<bool> {
            offline()
        }
        fn fill(&self, _: &VolumeMount, _: bool) -> GuestResult {
            offline()
        }
        fn is_mounted(&self, _: &VolumeMount) -> GuestResult<bool> {
            offline()
        }
        fn mount(&self, _: &VolumeMount, _: Duration) -> GuestResult {
            offline()
        }
        fn set_permissions(&self, _: &VolumeMount) -> GuestResult {
            offline()
        }
        fn unmount(&self, _: &VolumeMount, _: Duration) -> GuestResult {
            offline()
        }
        fn signal_users(&self, _: &VolumeMount, _: StopSignal) -> GuestResult {
            offline()
        }
        fn grow(&self, _: &VolumeMount) -> GuestResult {
            offline()
        }
        fn test_write(&self, _: &VolumeMount, _: Duration) -> GuestResult<WriteTestResult> {
            offline()
        }
        fn usage(&self, _: &VolumeMount) -> GuestResult<VolumeUsage> {
            offline()
        }
        fn has_recorded_errors(&self, _: &VolumeMount) -> GuestResult<bool> {
            offline()
        }
    }

    impl ReservationHost for OfflineStorage {
        fn cluster_id(&self) -> &str {
            "cluster"
        }
        fn devices(&self, _: &ReservedStorage) -> GuestResult<Vec<String>> {
            offline()
        }
        fn check_unused(&self, _: &str) -> GuestResult {
            offline()
        }
        fn keys(&self, _: &str) -> GuestResult<BTreeSet<ReservationKey>> {
            offline()
        }
        fn holder(&self, _: &str) -> GuestResult<Option<ReservationKey>> {
            offline()
        }
        fn send(&self, _: &str, _: ReservationKey, _: ReservationRequest) -> GuestResult {
            offline()
        }
        fn held(&self) -> GuestResult<Option<HeldReservation>> {
            offline()
        }
        fn set_held(&self, _: Option<&HeldReservation>) -> GuestResult {
            offline()
        }
    }
}
