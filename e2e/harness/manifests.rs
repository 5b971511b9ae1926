//! Manifests for tests: the examples of the repository, and ways to change them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::lab::services;
use crate::paths::repository_path;

/// The files of a tree of manifests: path → text.
pub type Manifests = BTreeMap<String, String>;

/// The files of an example in `manifests/`.
pub fn example(name: &str) -> Manifests {
    let root = repository_path("manifests").join(name);
    let mut files = Manifests::new();
    for entry in std::fs::read_dir(&root).expect("the example exists") {
        let path: PathBuf = entry.expect("readable").path();
        let name = path.file_name().expect("a file").to_string_lossy().into_owned();
        files.insert(name, std::fs::read_to_string(&path).expect("text"));
    }
    files
}

/// The nodes of the quickstart, with a web server that needs no systemd, and answers with the name of its node.
pub fn quickstart() -> Manifests {
    let mut files = example("quickstart");
    files.insert("web.yaml".into(), include_str!("web.yaml").replace("/etc/nginx/nginx.conf", services::WEB_CONF));
    files
}

/// The example `stateless`, with the web server of [`quickstart`].
pub fn stateless_web() -> Manifests {
    let mut files = example("stateless");
    let agent = format!("agent: \"ocf:heartbeat:nginx\", params: {{ configfile: {} }}", services::WEB_CONF);
    let spec = format!("{agent}, address: [10.77.0.100/24], stateless: true");
    files.insert("web.yaml".into(), document("Resource", "web", &spec));
    files
}

/// The quickstart for tests that cut the power more often than `maxFences` allows by default.
pub fn with_high_fence_limit(mut quickstart: Manifests) -> Manifests {
    let cluster = quickstart.get_mut("cluster.yaml").expect("the quickstart has it");
    *cluster = cluster.replace("spec: {}", "spec: { fencing: { maxFences: 100 } }");
    quickstart
}

/// The nodes of the example `mariadb`, with a database on shared storage that needs no systemd. The lab's two power
/// switches are the fencing devices.
pub fn mariadb() -> Manifests {
    let mut files = example("mariadb");
    files.retain(|name, _| name == "cluster.yaml" || name == "nodes.yaml");
    files.insert("db.yaml".into(), include_str!("mariadb.yaml").into());
    for text in files.values_mut() {
        let lines = text.lines().filter(|line| !line.starts_with("  secrets:") && !line.starts_with("  targets:"));
        let lines = lines.map(|line| match line.trim() {
            "agent: fence_apc_snmp" => "  agent: fence_lab",
            "params: { ip: 10.78.0.5, username: hafen }" => "  params: { pdu: pdu-a }",
            "params: { ip: 10.78.0.6, username: hafen }" => "  params: { pdu: pdu-b }",
            _ => line,
        });
        *text = lines.collect::<Vec<_>>().join("\n");
    }
    files
}

/// The quickstart without its service: only nodes and fencing.
pub fn base_manifests() -> Manifests {
    let mut files = quickstart();
    files.retain(|_, text| !text.contains("kind: Resource"));
    files
}

/// A resource that consists of one file: its start creates the file, and its stop removes it.
pub fn dummy(name: &str, state_file: &str, extra_fields: &str) -> String {
    format!(
        "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: {name} }}\nspec:\n  \
         agent: ocf:heartbeat:Dummy\n  params: {{ state: {state_file} }}\n{extra_fields}---\n"
    )
}

/// One document, with its spec on one line.
pub fn document(kind: &str, name: &str, spec: &str) -> String {
    format!("---\napiVersion: hafen/v1alpha1\nkind: {kind}\nmetadata: {{ name: {name} }}\nspec: {{ {spec} }}\n")
}

/// Replaces a text in one of the manifests, which must contain it.
#[track_caller]
pub fn edit(manifests: &mut Manifests, file: &str, from: &str, to: &str) {
    let text = manifests.get_mut(file).expect("it is one of the manifests");
    assert!(text.contains(from), "{file} has no `{from}`");
    *text = text.replace(from, to);
}

/// Removes a node's document from the manifests.
pub fn remove_node(manifests: &mut Manifests, name: &str) {
    for text in manifests.values_mut() {
        let is_other_document =
            |document: &&str| !(document.contains("kind: Node") && document.contains(&format!("name: {name} ")));
        *text = text.split("---\n").filter(is_other_document).collect::<Vec<_>>().join("---\n");
    }
}

/// Turns the three nodes of the quickstart into a pair. `settings` are the fields of `pair`, such as `delay: 3s`.
pub fn as_pair(mut manifests: Manifests, settings: &str) -> Manifests {
    remove_node(&mut manifests, "n3");
    let spec = format!("spec: {{ pair: {{ {settings} }}, fencing: {{ maxFences: 100 }} }}");
    edit(&mut manifests, "cluster.yaml", "spec: {}", &spec);
    manifests
}
