//! A program for release 0.3 (6fec0e7). Do not edit it.

use super::fixtures;
use hafen::api::client::ClientError;
use hafen::api::types;
use hafen::state::port::{Applied, Leadership, Log, ProposeError};
use hafen::{agent, api, files, guest, manifest, model, plan, reconcile, source, state, whatif};
use std::sync::{Arc, Mutex};
use std::time::Duration;

fn source_files(resources: &[&str]) -> [manifest::SourceFile; 1] {
    [manifest::SourceFile { path: "cluster.yaml".into(), bytes: fixtures::manifests(resources).into_bytes() }]
}

fn load(resources: &[&str]) -> model::Spec {
    let loaded: manifest::LoadedManifests = manifest::load(&source_files(resources), &model::AgentCatalogue::default());
    loaded.spec.unwrap()
}

#[tokio::test]
async fn talks_to_a_cluster() {
    let data_dir = fixtures::data_dir_with_socket();
    let client = api::Client::new(data_dir.path()).unwrap();
    let view: types::EventsView = client.get("/v1/events", &[("limit", "5".to_owned())]).await.unwrap();
    assert!(view.events.is_empty());

    let request = types::CheckRequest { files: vec![types::FileText { path: "a.yaml".into(), text: "b".into() }] };
    let result: Result<types::CheckView, ClientError> = client.post("/v1/plan", &request).await;
    let Err(ClientError::Refused(api::ApiError { code, message, hints })) = result else { panic!("{result:?}") };
    assert_eq!((code, hints.len()), (api::ErrorCode::Refused, 0));
    assert_eq!(message, r#"{"files":[{"path":"a.yaml","text":"b"}]}"#);
    assert_eq!(api::error::ApiError::new(code, message).hint("wait").hints, ["wait"]);
}

#[test]
fn reads_manifests() {
    let dir = fixtures::repository();
    let repo = source::Repo::open(&dir.path().join(".git")).unwrap();
    let revision: model::Revision = repo.main_tip().unwrap().unwrap();
    assert!(repo.has_commit(&revision).unwrap());
    let (path, bytes) = repo.read_files(&revision, "", source::ManifestReadLimits::default()).unwrap().remove(0);
    let files = [manifest::SourceFile { path, bytes }];
    let loaded = manifest::load_for_purpose(manifest::Purpose::Plan, &files, &model::AgentCatalogue::default());
    assert_eq!(loaded.spec.unwrap().nodes.len(), 3);

    let listing: model::ManifestListing = manifest::listing(&files);
    let diff: types::DiffView = api::differences(&listing, &manifest::listing(&source_files(&["web"])));
    assert_eq!(diff.changes.len(), 1);
}

#[test]
fn plans_and_describes_a_plan() {
    let spec = load(&["web"]);
    let mut state: state::State = whatif::healthy_state(&load(&[]));
    let view: types::PlanView = api::planned::plan_view(&spec, &state);
    assert_eq!((view.actions[0].object.as_str(), view.actions[0].impact), ("web", types::Impact::Start));
    assert_ne!(api::planned::plan_id(&spec, &state), api::planned::plan_id(&load(&[]), &state));
    let outcome: plan::TransitionOutcome = plan::transition(&spec, &state);
    assert_eq!((outcome.actions[0].resource.as_str(), outcome.fenced.len()), ("web", 0));

    let mut dry_run = plan::DryRun::new(&spec, &state);
    assert!(dry_run.finish());
    assert_ne!(plan::situation(&dry_run.state), plan::situation(&state));

    let assignment: plan::ProposedAssignment = plan::assign(&spec, &state);
    assert!(assignment.fence.is_empty() && assignment.commit(&mut state));
    let graph: plan::Graph = plan::order(&spec, &state);
    let start = graph.steps().find(|step| step.kind == plan::StepKind::Start).unwrap();
    assert!(!graph.predecessors_of(start).is_empty());
}

#[test]
fn simulates_failures() {
    let spec = load(&["web"]);
    let survey = |losses: usize| -> whatif::SurvivalReport {
        whatif::survey(
            &spec,
            &whatif::healthy_state(&spec),
            &whatif::SurveyOptions::all_kinds(losses),
            &whatif::run_sequentially,
        )
        .unwrap()
    };
    assert!(survey(1).loss_count < survey(2).loss_count && !survey(2).quorum_losses.is_empty());
}

#[derive(Default)]
struct MemoryLog(Mutex<state::State>);

impl Log for MemoryLog {
    async fn propose(&self, commands: Vec<state::Command>) -> Result<Applied, ProposeError> {
        let mut state = self.0.lock().unwrap();
        let index = model::LogIndex(state.index.0 + 1);
        let answers = vec![Ok(()); commands.len()];
        state.apply(index, &state::Entry { at_ms: 1, commands });
        Ok(Applied { index, answers })
    }

    async fn propose_as_leader(&self, _: u64, _: Vec<state::Command>) -> Result<Applied, ProposeError> {
        Err(ProposeError::NoLeader)
    }

    fn state(&self) -> Arc<state::State> {
        Arc::new(self.0.lock().unwrap().clone())
    }

    fn leadership(&self) -> Leadership {
        Leadership { leader: Some("n2".into()), term: 1, ..Leadership::default() }
    }
}

#[tokio::test]
async fn runs_a_node() {
    let log = MemoryLog::default();
    let facts = state::NodeJoinInfo {
        addresses: Vec::new(),
        port: 7443,
        version: "1".into(),
        feature_level: 2,
        recipient: None,
    };
    let incarnation = model::Incarnation { boot: model::BootId::new("first"), counter: 1 };
    let config = reconcile::ReconcilerConfig { node: "n1".into(), incarnation, facts, cores: 1 };
    let mut node = reconcile::Node::new(config, Duration::ZERO);
    let events = [reconcile::NodeEvent::Committed(log.state()), reconcile::NodeEvent::Leadership(log.leadership())];
    for event in events {
        for effect in node.step(Duration::from_secs(1), 1, event) {
            if let reconcile::Effect::Propose { commands, .. } = effect {
                log.propose(commands).await.unwrap();
            }
        }
    }
    assert!(log.state().nodes.contains_key(node.name()));
    assert!(log.state().drain_override(node.name()).is_none() && node.problem_messages().is_empty());
}

#[test]
fn handles_secrets_and_signatures() {
    let dir = tempfile::tempdir().unwrap();
    let (key_file, secret_file) = (dir.path().join("age.key"), dir.path().join("password"));
    let keys = agent::secrets::generate_key(&key_file, false).unwrap();
    assert_eq!(agent::secrets::AgeKeys::read(&key_file).unwrap().recipients(), keys.recipients());
    std::fs::write(&secret_file, "hush").unwrap();
    let secret = model::secrets::SecretRef::File { file: secret_file.display().to_string() };
    assert!(secret.is_equivalent(&secret.redacted()));
    let values = agent::secrets::decrypt_all(&[("password".to_owned(), secret)].into(), &key_file).unwrap();
    assert_eq!(values["password"].as_str(), "hush");

    assert!(model::git::signing::SignedPathMatcher::new(&["db/**".to_owned()]).matches(b"db/a.yaml"));
    assert!(model::git::signing::check_ssh_signer("no key").is_err());
}

#[test]
fn builds_requests() {
    let operation = types::Operation::Undrain { node: "n1".into() };
    let operate = types::OperateRequest {
        operation,
        reason: "done".into(),
        expires_ms: None,
        lasts_ms: None,
        dry_run: true,
        force: false,
        only_own: false,
    };
    let token = types::TokenRequest { role: types::TokenRoleName::Viewer, ttl_ms: 1, name: Some("ci".into()) };
    let json = serde_json::json!([operate, token]);
    assert_eq!((json[0]["dryRun"].as_bool(), json[1]["name"].as_str()), (Some(true), Some("ci")));
}

pub fn file_job() -> files::Job {
    files::Job {
        set: model::FileSetId::Files("hosts".into()),
        sets: Arc::default(),
        node: "n1".into(),
        placements: Arc::default(),
        activity: files::ServiceActivity::Idle,
        kind: files::JobKind::Reconcile,
        refused_elsewhere: false,
        nodes_with_working_files: [].into(),
        claimed: [].into(),
        running: [].into(),
    }
}

#[test]
fn runs_a_file_job_and_the_work_of_a_guest() {
    assert_eq!(file_job().run(&mut OfflineHost).status, model::FileStatus::Unfit("offline".into()));
    let work = guest::Work { host: &OfflineHost, cluster: &OfflineHost, name: &"vm".into(), node: &"n1".into() };
    assert_eq!(work.reconcile(), None);
    assert!(work.answer(&guest::GuestPeerRequest::PrepareMigration(model::LogIndex(1))).is_err());
}

/// Every call of this host fails.
pub struct OfflineHost;

mod offline_host {
    use super::{Arc, Duration, OfflineHost};
    use hafen::files::{self, *};
    use hafen::guest::{self, *};
    use hafen::model::spec::guest::{DiskImage, Guest, SizeMib};
    use hafen::model::{DiskId, FileSetId, HealthCheck, LogIndex, NodeId, ResourceId, SecretRefs};
    use hafen::state::{DiskReport, State};
    use std::collections::BTreeMap;

    fn offline() -> std::io::Error {
        std::io::Error::other("offline")
    }

    impl files::FileHost for OfflineHost {
        fn records(&self, _: &FileSetId) -> FileResult<FileSetRecords> {
            Err(FileError::host(offline()))
        }
        fn records_of_other_file_sets(&self, _: &FileSetId) -> Vec<Arc<FileLedger>> {
            Default::default()
        }
        fn save_ledger(&mut self, _: &FileSetId, _: Option<&FileLedger>) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn save_progress(&mut self, _: &FileSetId, _: &InstallProgress) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn read_entry(&self, _: &str) -> FileResult<Option<FileEntry>> {
            Err(FileError::host(offline()))
        }
        fn has_dir(&self, _: &str) -> FileResult<bool> {
            Err(FileError::host(offline()))
        }
        fn ensure_dir(&mut self, _: &str, _: DirectoryAttributes) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn write_temp_file(&mut self, _: &str, _: &FileEntry, _: Durability) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn rename_temp_file(&mut self, _: &str, _: Durability) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn discard_temp_file(&mut self, _: &str) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn remove(&mut self, _: &str) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn remove_empty_dir(&mut self, _: &str) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn back_up(&mut self, _: &str, _: &FileEntry) -> FileResult<String> {
            Err(FileError::host(offline()))
        }
        fn resolve_owner(&self, _: Option<&str>, _: Option<&str>) -> FileResult<OwnerIds> {
            Err(FileError::host(offline()))
        }
        fn decrypt_secrets(&self, _: &SecretRefs) -> FileResult<BTreeMap<String, String>> {
            Err(FileError::host(offline()))
        }
        fn run_check(&mut self, _: &[String], _: &PathChanges) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn run_on_change(&mut self, _: &FileSetId, _: &[String]) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn health_failure(&mut self, _: &HealthCheck) -> Option<String> {
            Default::default()
        }
        fn reload_units(&mut self) -> FileResult {
            Err(FileError::host(offline()))
        }
        fn unit_invocation_id(&self, _: &str) -> FileResult<Option<String>> {
            Err(FileError::host(offline()))
        }
    }

    impl guest::GuestHost for OfflineHost {
        fn now(&self) -> Duration {
            Default::default()
        }
        fn sleep(&self, _: Duration) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn has_process(&self, _: &Guest) -> GuestResult<bool> {
            Err(GuestError::host(offline()))
        }
        fn kill(&self, _: &Guest) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn has_never_resumed_marker(&self) -> GuestResult<bool> {
            Err(GuestError::host(offline()))
        }
        fn set_never_resumed_marker(&self, _: bool) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn prepare_host(&self, _: &Guest, _: GuestStartKind) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn libvirt(&self, _: &Guest, _: LibvirtRequest<'_>) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn is_paused(&self, _: &Guest) -> GuestResult<bool> {
            Err(GuestError::host(offline()))
        }
        fn begin_migration(&self, _: &Guest, _: &NodeId, _: LogIndex) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn last_migration(&self) -> GuestResult<Option<(LogIndex, MigrationProgress)>> {
            Err(GuestError::host(offline()))
        }
        fn forget_migration(&self) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn find_volume(&self, _: &GuestVolume) -> GuestResult<Option<VolumeInfo>> {
            Err(GuestError::host(offline()))
        }
        fn create_volume(&self, _: &GuestVolume, _: SizeMib) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn set_volume_creation_stage(&self, _: &GuestVolume, _: VolumeCreationStage) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn extend_volume(&self, _: &GuestVolume, _: SizeMib) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn remove_volume(&self, _: &GuestVolume) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn describe_volume_user(&self, _: &GuestVolume, _: &[(ResourceId, String)]) -> Option<String> {
            Default::default()
        }
        fn fetch_image(&self, _: &DiskImage) -> GuestResult<SizeMib> {
            Err(GuestError::host(offline()))
        }
        fn write_image(&self, _: &GuestVolume, _: &DiskImage, _: &dyn Fn(u8)) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn write_shared_dir_test_file(&self, _: &GuestVolume, _: LogIndex) -> GuestResult {
            Err(GuestError::host(offline()))
        }
        fn read_shared_dir_test_file(&self, _: &GuestVolume) -> GuestResult<Option<LogIndex>> {
            Err(GuestError::host(offline()))
        }
        fn drbd_status(&self, _: &GuestVolume) -> GuestResult<Option<DrbdStatus>> {
            Err(GuestError::host(offline()))
        }
        fn drbd(&self, _: &GuestVolume, _: DrbdRequest) -> GuestResult {
            Err(GuestError::host(offline()))
        }
    }

    impl guest::GuestClusterView for OfflineHost {
        fn state(&self) -> Arc<State> {
            Default::default()
        }
        fn is_isolated(&self) -> bool {
            Default::default()
        }
        fn report_disk(&self, _: &DiskId, _: DiskReport) -> Result<(), DiskReportError> {
            Err(DiskReportError::NoAnswer)
        }
        fn ask_peer(&self, _: &NodeId, _: &ResourceId, _: GuestPeerRequest) -> GuestResult<GuestPeerResponse> {
            Err(GuestError::host(offline()))
        }
    }
}
