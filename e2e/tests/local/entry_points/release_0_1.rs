//! A program for release 0.1 (a8cd5fd). Do not edit it.

use super::fixtures;
use hafen::api::client::ClientError;
use hafen::api::types;
use hafen::state::port::{Applied, Leadership, Log, ProposeError};
use hafen::{agent, api, manifest, model, plan, reconcile, source, state, whatif};
use std::sync::{Arc, Mutex};
use std::time::Duration;

fn source_files(resources: &[&str]) -> [manifest::SourceFile; 1] {
    [manifest::SourceFile { path: "cluster.yaml".into(), bytes: fixtures::manifests(resources).into_bytes() }]
}

fn load(resources: &[&str]) -> model::Spec {
    let loaded: manifest::Loaded = manifest::load(&source_files(resources), &model::AgentCatalogue::default());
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
    let revision: model::Revision = repo.main().unwrap().unwrap();
    assert!(repo.has(&revision).unwrap());
    let (path, bytes) = repo.read_files(&revision, "", source::ReadLimits::default()).unwrap().remove(0);
    let files = [manifest::SourceFile { path, bytes }];
    let loaded = manifest::load_for(manifest::Purpose::Plan, &files, &model::AgentCatalogue::default());
    assert_eq!(loaded.spec.unwrap().nodes.len(), 3);

    let listing: model::Listing = manifest::listing(&files);
    let diff: types::DiffView = api::differences(&listing, &manifest::listing(&source_files(&["web"])));
    assert_eq!(diff.changes.len(), 1);
}

#[test]
fn plans_and_describes_a_plan() {
    let spec = load(&["web"]);
    let mut state: state::State = whatif::healthy(&load(&[]));
    let view: types::PlanView = api::planned::plan_view(&spec, &state);
    assert_eq!((view.actions[0].object.as_str(), view.actions[0].impact), ("web", types::Impact::Start));
    assert_ne!(api::planned::plan_id(&spec, &state), api::planned::plan_id(&load(&[]), &state));
    let outcome: plan::Outcome = plan::transition(&spec, &state);
    assert_eq!((outcome.actions[0].resource.as_str(), outcome.fenced.len()), ("web", 0));

    let mut dry_run = plan::Dream::new(&spec, &state);
    assert!(dry_run.finish());
    assert_ne!(plan::standing(&dry_run.state), plan::standing(&state));

    let assignment: plan::Assignment = plan::assign(&spec, &state);
    assert!(assignment.fence.is_empty() && assignment.commit(&mut state));
    let graph: plan::Graph = plan::order(&spec, &state);
    let start = graph.steps().find(|step| step.kind == plan::StepKind::Start).unwrap();
    assert!(!graph.waiting_for(start).is_empty());
}

#[test]
fn simulates_failures() {
    let spec = load(&["web"]);
    let survey = |losses: usize| -> whatif::Survival {
        whatif::survey(&spec, &whatif::healthy(&spec), &whatif::Terms::any(losses), &whatif::one_by_one).unwrap()
    };
    assert_ne!(survey(1), survey(2));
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
    let facts =
        state::JoinFacts { addresses: Vec::new(), port: 7443, version: "1".into(), feature_level: 2, recipient: None };
    let incarnation = model::Incarnation { boot: model::BootId::new("first"), counter: 1 };
    let config = reconcile::Config { node: "n1".into(), incarnation, facts, cores: 1 };
    let mut node = reconcile::Node::new(config, Duration::ZERO);
    let events = [reconcile::Event::Committed(log.state()), reconcile::Event::Leadership(log.leadership())];
    for event in events {
        for effect in node.step(Duration::from_secs(1), 1, event) {
            if let reconcile::Effect::Propose { commands, .. } = effect {
                log.propose(commands).await.unwrap();
            }
        }
    }
    assert!(log.state().nodes.contains_key(node.name()));
    assert!(log.state().drained(node.name()).is_none() && node.troubles().is_empty());
}

#[test]
fn handles_secrets_and_signatures() {
    let dir = tempfile::tempdir().unwrap();
    let (key_file, secret_file) = (dir.path().join("age.key"), dir.path().join("password"));
    let keys = agent::secrets::make_key(&key_file, false).unwrap();
    assert_eq!(agent::secrets::Keys::read(&key_file).unwrap().recipients(), keys.recipients());
    std::fs::write(&secret_file, "hush").unwrap();
    let secret = model::sealed::SecretRef::File { file: secret_file.display().to_string() };
    assert!(secret.is_like(&secret.redacted()));
    let values = agent::secrets::open_all(&[("password".to_owned(), secret)].into(), &key_file).unwrap();
    assert_eq!(values["password"].as_str(), "hush");

    assert_eq!(model::signing::pattern_fault("db/**"), None);
    assert!(model::signing::ssh_signer_fault("no key").is_some());
    assert!(model::signing::matches("db/", b"db/main.yaml") && !model::signing::matches("*.yaml", b"db/main.yaml"));
    let rule = model::signing::SignatureRule {
        paths: vec!["db/**".to_owned()],
        require: Default::default(),
        signers: Default::default(),
        origin: model::Origin { file: "cluster.yaml".into(), line: 1, column: 1 },
    };
    assert!(rule.covers(b"db/main.yaml") && !rule.covers(b"web.yaml"));
}
