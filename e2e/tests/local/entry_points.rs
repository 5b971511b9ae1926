//! The Rust entry points of released versions. This file stops compiling if one of them loses its path.

use hafen::manifest::SourceFile;
use hafen::model::{AgentCatalogue, Spec};
#[cfg(feature = "mutants")]
#[expect(unused_imports, reason = "only the path is tested")]
use hafen::sim::mutants;
use hafen::state::State;
#[expect(unused_imports, reason = "only the paths are tested")]
use hafen::{
    agent::secrets,
    api::{ApiError, Client, ErrorCode, client, differences, error, planned, present, types},
    files::Job,
    guest::Work,
    manifest::{Purpose, listing},
    model::{planted, sealed, signing},
    plan::{Dream, standing, transition},
    reconcile::Node,
    source::Repo,
    state::port::Log,
    whatif::survey,
};

#[test]
fn a_program_loads_manifests_and_plans_them() {
    let bytes = include_bytes!("validate/mistakes/base.yaml").to_vec();
    let files = [SourceFile { path: "base.yaml".into(), bytes }];
    let spec: Spec = hafen::manifest::load(&files, &AgentCatalogue::default()).spec.unwrap();
    let state = State::default();
    assert!(hafen::plan::assign(&spec, &state).placements.values().all(Option::is_none));
    assert_eq!(hafen::plan::order(&spec, &state).steps().count(), 0);
}
