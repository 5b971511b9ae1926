//! Tests that an exported state, read on another machine, gives the same cluster and the same plan, and contains no
//! secret.

use crate::input::offline::{self, ClusterFromFile};
use expect_test::expect;
use hafen_api::differences;
use hafen_api::types::{DiffView, Impact};
use hafen_manifest::{self as manifest, Purpose, SourceFile};
use hafen_model::{AgentCatalogue, ManifestListing, Spec};
use hafen_state::{State, StateDocument};

const BASE_MANIFESTS: &str = "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: c }\nspec: { fencing: { enabled: false } }\n---\n\
apiVersion: hafen/v1alpha1\nkind: Node\nmetadata: { name: n1 }\nspec: { addresses: [192.0.2.1], labels: { rack: a } }\n---\n\
apiVersion: hafen/v1alpha1\nkind: Node\nmetadata: { name: n2 }\nspec: { addresses: [192.0.2.2] }\n---\n\
apiVersion: hafen/v1alpha1\nkind: Location\nmetadata: { name: here }\nspec: { resource: db, nodes: [n1], strength: Preferred }\n---\n";

fn db_manifest(params: &str) -> String {
    format!(
        "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: db }}\nspec:\n  agent: ocf:heartbeat:Dummy\n  \
         params: {{ {params} }}\n"
    )
}

const DB_PARAMS: &str =
    "state: /run/db, password: planted1, options: \"user=u,password=planted2\", args: \"-p planted1\"";

fn load_with_params(params: &str) -> (Spec, ManifestListing) {
    load_with_db(&db_manifest(params))
}

fn load_with_db(db: &str) -> (Spec, ManifestListing) {
    let text = (BASE_MANIFESTS.to_owned() + db).replace(", labels: { rack: a }", "");
    let files = [SourceFile { path: "a.yaml".into(), bytes: text.into_bytes() }];
    let loaded = manifest::load_for_purpose(Purpose::Plan, &files, &AgentCatalogue::default());
    (loaded.spec.unwrap_or_else(|| panic!("{:?}", loaded.diagnostics)), manifest::listing(&files))
}

/// The state of a cluster that follows these manifests. Every text that people or agents can write contains a fake
/// secret, which begins with "planted" so that the tests can search for it.
fn running_state(spec: &Spec, documents: &ManifestListing) -> State {
    let node_json = |n: u32| {
        format!(
            "\"n{n}\": {{ \"membership\": \"Online\", \"boot\": \"b{n}\", \"sinceMs\": 5, \
        \"attributes\": {{ \"db-pass\": \"planted1\", \"x\": \"is planted1\" }} }}"
        )
    };
    let text = format!(
        "{{ \"apiVersion\": \"hafen/v1alpha1\", \"kind\": \"State\", \"nowMs\": 77, \"lastEpoch\": 3, \"nodes\": {{ {}, {} }}, \
         \"claims\": [{{ \"instance\": \"db\", \"node\": \"n1\", \"phase\": \"Running\", \
            \"role\": \"Started\", \"epoch\": 3 }}], \
         \"probes\": [{{ \"resource\": \"db\", \"node\": \"n2\", \"reading\": \"Stopped\", \"text\": \"said planted1\" }}], \
         \"history\": [{{ \"instance\": \"db\", \"node\": \"n1\", \"lastAction\": \"Start\", \
            \"lastStatus\": {{ \"Exited\": 0 }}, \"lastFailure\": \"login with planted1 failed\" }}], \
         \"overrides\": {{ \"1\": {{ \"scope\": \"Cluster\", \"kind\": \"Maintenance\", \"by\": \"ann\", \
            \"reason\": \"https://u:planted3@h/ is down\", \"expiresMs\": 1 }} }} }}",
        node_json(1),
        node_json(2)
    );
    let mut document = StateDocument::parse(&text).unwrap();
    let mut target = StateDocument::export(&state_with_target(spec), documents).unwrap().target.unwrap();
    target.spec = spec.clone();
    document.target = Some(target);
    document.to_state(spec)
}

/// A state that has a target and nothing else.
fn state_with_target(spec: &Spec) -> State {
    let (digest, _) = hafen_state::deploy::target::spec_to_chunks(spec);
    let target = hafen_state::Target {
        revision: hafen_model::Revision::new("a".repeat(40)),
        spec: digest,
        accepted_at: Default::default(),
        accepted_ms: 7,
        by: "ann".into(),
    };
    State { target: Some(target), specs: [(digest, std::sync::Arc::new(spec.clone()))].into(), ..State::default() }
}

fn export() -> (State, String) {
    let (spec, documents) = load_with_params(DB_PARAMS);
    let state = running_state(&spec, &documents);
    let text = StateDocument::export(&state, &documents).unwrap().to_json();
    (state, text)
}

#[test]
fn no_planted_secret_survives_an_export() {
    let (state, text) = export();
    assert_eq!(format!("{state:?}").matches("planted").count(), 13, "they are in the state");
    assert!(!text.contains("planted"), "{text}");
    let hidden = hafen_model::text::redact::REDACTED;
    assert!(text.contains(&format!("-p {hidden}")) && text.contains(&format!("user=u,password={hidden}")));
    assert!(text.contains("/run/db"));
}

#[test]
fn read_beside_its_own_manifests_an_export_is_the_same_state() {
    let (mut state, text) = export();
    let (spec, _) = load_with_params(DB_PARAMS);
    let mut restored_state = StateDocument::parse(&text).unwrap().to_state(&spec);
    // The export hides free text that people and agents wrote. Plans do not depend on such text, so leave it out of the
    // comparison.
    for state in [&mut state, &mut restored_state] {
        state.history.values_mut().for_each(|record| record.last_failure.clear());
        state.probes.values_mut().for_each(|probe| probe.text.clear());
        state.overrides.values_mut().for_each(|override_| override_.reason.clear());
        state.nodes.values_mut().for_each(|node| node.attributes.clear());
    }
    assert_eq!(restored_state, state);
    assert_eq!(restored_state.spec().map(|spec| spec.resources["db"].params["password"].as_str()), Some("planted1"));
}

#[test]
fn an_export_that_was_saved_as_utf_16_is_read() {
    let text = export().1;
    let file = tempfile::NamedTempFile::new().unwrap();
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(file.path(), utf16).unwrap();
    let document = offline::read_state_document(file.path()).unwrap();
    assert_eq!(document.to_json(), StateDocument::parse(&text).unwrap().to_json());
}

fn plan_with_params(params: &str) -> hafen_api::types::PlanView {
    plan_against_export(&export().1, load_with_params(params))
}

/// The plan for these manifests on the cluster of an export.
fn plan_against_export(text: &str, (spec, documents): (Spec, ManifestListing)) -> hafen_api::types::PlanView {
    let document = StateDocument::parse(text).unwrap();
    let target = document.target.as_ref().unwrap();
    let diff = DiffView { from: Some(target.revision.to_string()), ..differences(&target.documents, &documents) };
    offline::plan_without_daemon(&ClusterFromFile { state: document.to_state(&spec), spec, diff: Some(diff) })
}

#[test]
fn a_plan_beside_an_export_is_that_of_the_cluster() {
    let unchanged_plan = plan_with_params(DB_PARAMS);
    assert_eq!((unchanged_plan.changes.len(), unchanged_plan.actions.len()), (0, 0), "{unchanged_plan:?}");
    assert_eq!(unchanged_plan.warnings, [""; 0]);
    assert!(unchanged_plan.skipped_checks.iter().any(|check| check.contains("hides their values")));
    let changed_plan = plan_with_params(&DB_PARAMS.replace("/run/db", "/run/other"));
    assert_eq!(changed_plan.actions.iter().map(|a| a.impact).collect::<Vec<_>>(), [Impact::Restart]);
    let field = &changed_plan.changes[0].fields[0];
    assert_eq!((field.path.as_str(), field.at.as_deref()), ("params.state", Some("a.yaml:26:20")));
}

#[test]
fn ciphertext_is_not_exported_but_its_change_is_detected() {
    let load_encrypted = |armor: &str| {
        let armor: String = armor.lines().map(|line| format!("        {line}\n")).collect();
        load_with_db(&format!("{}  secrets:\n    passwd:\n      age: |\n{armor}", db_manifest("state: /run/db")))
    };
    let armor = include_str!("../../agent/secrets/testdata/for-node.age");
    let (spec, documents) = load_encrypted(armor);
    let text = StateDocument::export(&running_state(&spec, &documents), &documents).unwrap().to_json();
    let line = armor.lines().nth(1).unwrap();
    assert!(!text.contains(line) && !text.contains("BEGIN AGE"), "{text}");
    let unchanged_plan = plan_against_export(&text, load_encrypted(armor));
    assert_eq!(
        (unchanged_plan.changes.len(), unchanged_plan.actions.len(), unchanged_plan.warnings.len()),
        (0, 0, 0),
        "{unchanged_plan:?}"
    );
    let changed_plan =
        plan_against_export(&text, load_encrypted(include_str!("../../agent/secrets/testdata/for-other.age")));
    assert_eq!(changed_plan.actions.iter().map(|a| a.impact).collect::<Vec<_>>(), [Impact::Restart]);
    let field = &changed_plan.changes[0].fields[0];

    assert_eq!(field.path, "secrets.passwd.age");
    assert_ne!(field.from, field.to);
    expect!["(sealed 1a64d9f13268)"].assert_eq(field.from.as_ref().unwrap());
    expect!["(sealed db2a3af9acf0)"].assert_eq(field.to.as_ref().unwrap());
}
