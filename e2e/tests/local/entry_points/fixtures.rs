//! Manifests, a repository and a socket for the programs of all releases.

use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use std::process::Command;
use tempfile::TempDir;

/// Three nodes, and these resources.
pub fn manifests(resources: &[&str]) -> String {
    let mut text = include_str!("../validate/mistakes/base.yaml").to_owned();
    for name in resources {
        text += &format!("---\napiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: {name} }}\n");
        text += &format!("spec: {{ agent: 'systemd:{name}' }}\n");
    }
    text
}

/// A repository whose branch `main` has the file `cluster.yaml`.
pub fn repository() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("cluster.yaml"), manifests(&[])).unwrap();
    for arguments in ["init -qb main", "add .", "-c user.name=a -c user.email=a@example.org commit -qm first"] {
        let mut git = Command::new("git");
        git.args(arguments.split(' ')).env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(&dir);
        assert!(git.status().unwrap().success());
    }
    dir
}

/// Serves `hafen.sock` in a new directory. It has no events, and refuses each POST with the body as its message.
pub fn data_dir_with_socket() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let listener = tokio::net::UnixListener::bind(dir.path().join("hafen.sock")).unwrap();
    let events = json!({ "apiVersion": "hafen/v1alpha1", "kind": "Events", "events": [] });
    let routes = Router::new().route("/v1/events", get(Json(events))).fallback(post(refuse));
    tokio::spawn(axum::serve(listener, routes).into_future());
    dir
}

async fn refuse(body: String) -> (axum::http::StatusCode, Json<Value>) {
    let error =
        json!({ "apiVersion": "hafen/v1alpha1", "kind": "Error", "code": "Refused", "message": body, "hints": [] });
    (axum::http::StatusCode::CONFLICT, Json(error))
}
