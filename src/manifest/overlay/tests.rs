//! Tests the example of two clusters, the origins of values, waivers and limits. Tests for mistakes are in
//! `manifest/cases/overlay*.txt`.

use crate::{
    FieldSource, Purpose, SourceFile, agent_snapshot, listing, load, load_for_purpose, referenced_agents,
    render_manifests,
};
use expect_test::expect;
use hafen_model::{AgentCatalogue, Kind, Spec};
use proptest::prelude::*;
use std::path::PathBuf;
use std::time::Duration;

fn file(path: &str, text: impl Into<Vec<u8>>) -> SourceFile {
    SourceFile { path: path.into(), bytes: text.into() }
}

/// The example with two clusters, as the given cluster reads it.
fn example_files(cluster: &str) -> Vec<SourceFile> {
    let root = hafen_model::testing::repository_path("manifests/clusters");
    let mut files = Vec::new();
    for dir in ["base", cluster] {
        let mut paths: Vec<PathBuf> =
            std::fs::read_dir(root.join(dir)).unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        files.extend(paths.iter().map(|path| {
            let name = path.file_name().unwrap().to_str().unwrap();
            file(&format!("{dir}/{name}"), std::fs::read(path).unwrap())
        }));
    }
    files
}

fn without_origins(mut spec: Spec) -> Spec {
    spec.origins.clear();
    spec
}

fn load_without_findings(cluster: &str) -> Spec {
    let files = example_files(cluster);
    let loaded = load(&files, &agent_snapshot::complete(AgentCatalogue::default(), &referenced_agents(&files)));
    let unexpected_findings: Vec<_> =
        loaded.diagnostics.iter().filter(|diagnostic| diagnostic.code != "HA0605").collect();
    assert!(unexpected_findings.is_empty(), "{unexpected_findings:#?}");
    loaded.spec.unwrap()
}

#[test]
fn one_base_makes_two_clusters_without_findings() {
    let prod_spec = load_without_findings("prod");
    let test_spec = load_without_findings("test");
    assert_eq!((prod_spec.cluster.name.as_str(), test_spec.cluster.name.as_str()), ("prod", "test"));
    let address_of_n1 = |spec: &Spec| spec.nodes["n1"].addresses[0].to_string();
    assert_eq!((address_of_n1(&prod_spec), address_of_n1(&test_spec)), ("192.0.2.11".into(), "198.51.100.11".into()));
    let start_timeout_of = |spec: &Spec| spec.resources["web-server"].operations[&hafen_model::OpName::Start].timeout;
    assert_eq!(
        (start_timeout_of(&prod_spec), start_timeout_of(&test_spec)),
        (Duration::from_secs(120), Duration::from_secs(20))
    );
    let failure_threshold_of = |spec: &Spec| spec.resources["web-server"].failure.threshold;
    assert_eq!((failure_threshold_of(&prod_spec), failure_threshold_of(&test_spec)), (3, 1));
    assert_eq!(prod_spec.resources["web-ip"].params["cidr_netmask"], "24", "a number where a text is wanted");
    assert!(prod_spec.resources.contains_key("certificates") && !test_spec.resources.contains_key("certificates"));
}

#[test]
fn rendered_output_loads_as_the_same_cluster_and_every_field_has_an_origin() {
    for cluster in ["prod", "test"] {
        let files = example_files(cluster);
        let output = render_manifests(&files);
        assert_eq!(output.diagnostics, []);
        let text: Vec<String> = output
            .documents
            .iter()
            .map(|document| document.lines.iter().map(|line| format!("{}\n", line.text)).collect())
            .collect();
        let loaded_from_rendered = load(&[file("all.yaml", text.join("---\n"))], &AgentCatalogue::default());
        let loaded_from_source = load(&files, &AgentCatalogue::default());
        assert_eq!(
            loaded_from_rendered.spec.map(without_origins),
            loaded_from_source.spec.map(without_origins),
            "{}",
            text.join("---\n")
        );
        for field in output.documents.iter().flat_map(|document| &document.lines).filter_map(|line| line.field.as_ref())
        {
            // The source text at the field's reported origin must contain the field's value, or the variables that it
            // is made of.
            let source = files.iter().find(|file| file.path == field.origin.file).expect("a file of the tree");
            let source = std::str::from_utf8(&source.bytes).unwrap();
            let line: String = source
                .lines()
                .nth(field.origin.line as usize - 1)
                .unwrap()
                .chars()
                .skip(field.origin.column as usize - 1)
                .collect();
            let value_text = match &field.value {
                serde_json::Value::String(text) => text.clone(),
                serde_json::Value::Array(items) => {
                    items.first().map_or("[".into(), |item| item.to_string().trim_matches(['"', '[', ']']).to_owned())
                }
                other => other.to_string(),
            };
            let text_at_origin = line.trim_start_matches(['"', '[', ' ']);
            let is_match = match field.origin.from {
                FieldSource::Text => text_at_origin.starts_with("${"),
                FieldSource::Own
                | FieldSource::Base
                | FieldSource::Patch
                | FieldSource::Variable
                | FieldSource::Default => text_at_origin.starts_with(&value_text),
            };
            assert!(is_match, "{} = {value_text} at {}: {line}", field.path, field.origin);
        }
    }
}

#[test]
fn a_rendered_document_names_its_template_from_the_root() {
    let mut files = example_files("prod");
    let motd_manifest = "apiVersion: hafen/v1alpha1\nkind: Files\nmetadata: { name: motd }\n\
                spec: { files: { /etc/motd: { template: motd.j2 } } }";
    files.extend([file("base/motd.yaml", motd_manifest), file("base/motd.j2", "hello")]);
    let documents = render_manifests(&files).documents;
    let motd_document = documents.iter().find(|document| document.value["kind"] == "Files").unwrap();
    assert_eq!(motd_document.value["spec"]["files"]["/etc/motd"]["template"], "base/motd.j2");
}

#[test]
fn origins_name_the_source_of_each_field() {
    let output = render_manifests(&example_files("prod"));
    let origin_of_field = |name: &str, path: &str| {
        let document = output.documents.iter().find(|document| document.value["metadata"]["name"] == name).unwrap();
        let field = document.lines.iter().filter_map(|line| line.field.as_ref()).find(|field| field.path == path);
        field.unwrap_or_else(|| panic!("{name} {path}")).origin.to_string()
    };
    expect!["base/web.yaml:23:10"].assert_eq(&origin_of_field("web-server", "spec.agent"));
    expect!["prod/overlay.yaml:16:41 patch"].assert_eq(&origin_of_field("web-server", "spec.operations.start.timeout"));
    expect!["base/web.yaml:13:9 with network from prod/overlay.yaml:9:14"]
        .assert_eq(&origin_of_field("web-ip", "spec.params.ip"));
    expect!["prod/overlay.yaml:8:14 value of cluster, used at base/cluster.yaml:4:19"]
        .assert_eq(&origin_of_field("prod", "metadata.name"));
    expect!["base/overlay.yaml:14:40 default of netmask, used at base/web.yaml:15:19"]
        .assert_eq(&origin_of_field("web-ip", "spec.params.cidr_netmask"));
    expect!["prod/certificates.yaml:6:10"].assert_eq(&origin_of_field("certificates", "spec.agent"));
}

#[test]
fn a_listing_has_the_final_values_with_their_source_locations() {
    let listing = listing(&example_files("prod"));
    let describe_field = |kind, name: &str, path: &str| {
        let field = &listing.get(kind, name).unwrap().fields[path];
        format!("{} {}", field.value, field.origin)
    };
    assert_eq!(describe_field(Kind::Resource, "web-server", "operations.start.timeout"), "2m prod/overlay.yaml:16:41");
    assert_eq!(describe_field(Kind::Node, "n2", "addresses"), "[192.0.2.12] base/cluster.yaml:26:20");
    assert_eq!(listing.documents().filter(|(kind, _, _)| *kind == Kind::Overlay).count(), 0);
}

fn load_with_changed_paths(change_path: &dyn Fn(&str) -> String) -> (Spec, usize) {
    let mut files = example_files("prod");
    files.iter_mut().for_each(|file| file.path = change_path(&file.path));
    let loaded = load(&files, &AgentCatalogue::default());
    (without_origins(loaded.spec.unwrap()), loaded.diagnostics.len())
}

fn path_relative_to_prod(path: &str) -> String {
    path.strip_prefix("prod/").map_or_else(|| format!("../{path}"), str::to_owned)
}

#[test]
fn the_root_of_the_paths_does_not_change_the_spec() {
    // The same files, with paths relative to the repository and relative to the cluster's directory.
    let loaded_from_root = load_with_changed_paths(&|path: &str| path.to_owned());
    assert_eq!(loaded_from_root, load_with_changed_paths(&path_relative_to_prod));
    assert_eq!(loaded_from_root, load_with_changed_paths(&|path: &str| format!("/srv/{path}")));
}

#[test]
fn without_an_overlay_variable_syntax_is_plain_text() {
    let text = "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: { name: a }\nspec: {}\n---\napiVersion: hafen/v1alpha1\n\
                kind: Resource\nmetadata: { name: a }\nspec: { agent: 'ocf:heartbeat:anything', params: { cmdline: '${HOME} $${x' } }\n";
    let loaded = load(&[file("a.yaml", text)], &AgentCatalogue::default());
    assert_eq!(loaded.spec.unwrap().resources["a"].params["cmdline"], "${HOME} $${x");
}

fn finding_codes(base: &str, overlay: &str) -> Vec<String> {
    let overlay = format!(
        "apiVersion: hafen/v1alpha1\nkind: Overlay\nmetadata: {{ name: o }}\nspec:\n  bases: [../base]\n{overlay}"
    );
    let loaded = load(&[file("base/a.yaml", base), file("c/o.yaml", overlay)], &AgentCatalogue::default());
    loaded.diagnostics.into_iter().map(|diagnostic| diagnostic.code).collect()
}

#[test]
fn a_waiver_applies_where_a_value_is_set_or_used_and_may_be_unused_in_a_base() {
    let base = "apiVersion: hafen/v1alpha1\nkind: Overlay\nmetadata: { name: base }\nspec: { variables: { name: { type: String, default: a } } }\n\
                ---\napiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata:\n  name: ${name} # hafen: ignore[HA0510] nobody votes yet\n\
                spec: {} # hafen: ignore[HA0506] another cluster needs it\n";
    let no_codes: [&str; 0] = [];
    assert_eq!(finding_codes(base, ""), no_codes, "waived where it is used");
    let without_waiver = base.replace(" # hafen: ignore[HA0510] nobody votes yet", "");
    assert_eq!(finding_codes(&without_waiver, ""), ["HA0510"]);
    let value = "  values:\n    name: b";
    assert_eq!(finding_codes(&without_waiver, &format!("{value}\n")), ["HA0510"]);
    assert_eq!(
        finding_codes(&without_waiver, &format!("{value} # hafen: ignore[HA0510] a test\n")),
        no_codes,
        "where it stands"
    );
    assert_eq!(
        finding_codes(&without_waiver, &format!("{value} # hafen: ignore[HA0506] a test\n")),
        ["HA0510", "HA0903"]
    );
}

#[test]
fn values_cannot_make_a_small_tree_large() {
    let lines: String = (0..3000).map(|number| format!("    p{number}: \"{}\"\n", "${v}".repeat(20))).collect();
    let text = format!(
        "apiVersion: hafen/v1alpha1\nkind: Overlay\nmetadata: {{ name: o }}\nspec: {{ variables: {{ v: {{ type: String, default: \"{}\" }} }} }}\n---\n\
         apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: a }}\nspec:\n  agent: systemd:a\n  params:\n{}",
        "x".repeat(4000),
        lines.lines().take(1900).map(|line| format!("{line}\n")).collect::<String>()
    );
    let loaded = load(&[file("a.yaml", text)], &AgentCatalogue::default());
    assert!(loaded.spec.is_none());
    assert_eq!(
        loaded.diagnostics.iter().filter(|diagnostic| diagnostic.code == "HA0106").count(),
        1,
        "{:#?}",
        loaded.diagnostics.len()
    );
}

proptest! {
    /// After one random edit, the example manifests either load or have an error, and never cause a panic. The order of
    /// the files does not change the result.
    #[test]
    fn every_edit_of_an_overlay_is_loaded_or_refused(edit_position in any::<proptest::sample::Index>(), inserted_text in "[ -~\\n]{0,3}|\\$\\{[a-z]{0,3}\\}?", removed_len in 0..6_usize, file_index in 0..5_usize) {
        let mut files = example_files("prod");
        let file = &mut files[file_index];
        let start = edit_position.index(file.bytes.len());
        file.bytes.splice(start..(start + removed_len).min(file.bytes.len()), inserted_text.bytes());
        let loaded_in_order = load_for_purpose(Purpose::Plan, &files, &AgentCatalogue::default());
        let has_errors = loaded_in_order.diagnostics.iter().any(|diagnostic| diagnostic.severity == hafen_model::Severity::Error);
        prop_assert_eq!(loaded_in_order.spec.is_none(), has_errors);
        files.reverse();
        prop_assert_eq!(load_for_purpose(Purpose::Plan, &files, &AgentCatalogue::default()), loaded_in_order);
        let _ = (render_manifests(&files), listing(&files));
    }
}
