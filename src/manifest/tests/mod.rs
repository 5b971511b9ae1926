//! Tests `manifest` with cases (`cases/*.txt`), the examples of the repository, and generated input.

mod help_texts;
mod limits;

use super::testing::source_tree;
use super::*;
use expect_test::{expect, expect_file};
use hafen_model::{
    ActionMeta, AgentMetadata, DeepMonitor, DocumentRef, Kind, MonitorDepths, OnFail, OpName, ParameterMeta,
    QuorumLoss, Requires, Resource, Severity,
};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

fn file(path: &str, text: impl Into<Vec<u8>>) -> SourceFile {
    SourceFile { path: path.into(), bytes: text.into() }
}
fn repository_path(name: &str) -> PathBuf {
    hafen_model::testing::repository_path(name)
}
fn load_text(text: &str) -> LoadedManifests {
    load(&[file("a.yaml", text)], &AgentCatalogue::default())
}

/// YAML forbids these, but released versions read them, so the parser must go on doing so.
#[test]
fn lax_yaml_that_earlier_releases_read_is_still_read() {
    for text in ["args:\n  - \"one\n  two\"\n", "args: [echo, >out]\n", "args: [ls, |, wc]\n", "# \u{fffe}\na: b\n"] {
        let source = file("a.yaml", text);
        let documents = yaml::parser::parse_ignoring_errors(&source);
        assert!(matches!(documents.as_slice(), [document] if !document.has_errors), "{text}");
    }
}

#[test]
fn the_times_of_a_watchdog_grow_with_suspect_after_unless_they_are_written() {
    let times_ms = |settings: &str| {
        let timing = resolve::lease_timing(&serde_json::from_str(settings).unwrap());
        assert!(timing.inequality(timing.timeout_in_whole_seconds()).holds(), "{settings}");
        [timing.self_stop_after, timing.timeout, timing.lease_ttl].map(|time| time.as_millis())
    };
    assert_eq!(times_ms("{}"), [6_500, 4_000, 19_000]);
    assert_eq!(times_ms(r#"{"detection": {"profile": "Fast"}}"#), [6_500, 4_000, 19_000]);
    let slow = r#""detection": {"suspectAfter": "15s"}"#;
    assert_eq!(times_ms(&format!("{{{slow}}}")), [18_000, 15_500, 55_000]);
    assert_eq!(times_ms(&format!(r#"{{{slow}, "watchdog": {{"timeout": "4s"}}}}"#)), [18_000, 4_000, 31_000]);
    assert_eq!(times_ms(&format!(r#"{{{slow}, "watchdog": {{"leaseTtl": "12s"}}}}"#)), [1_500, 3_000, 12_000]);
}

/// The manifests of a valid cluster of three voters with fencing. Test cases include them, and add only the documents
/// that they are about.
const BASE: &str = include_str!("../cases/base.yaml");

/// Formats findings as the files in `cases/` expect them: each with its source line, and carets below the text that it
/// is about.
fn format_findings(files: &[SourceFile], diagnostics: &[Diagnostic]) -> String {
    let mut text = String::new();
    for diagnostic in diagnostics {
        let location = format!("{}:{}:{}", diagnostic.file, diagnostic.line, diagnostic.column);
        writeln!(text, "{}[{}] {location}: {}", diagnostic.severity, diagnostic.code, diagnostic.message).unwrap();
        let source =
            files.iter().find(|file| file.path == diagnostic.file).map(|file| String::from_utf8_lossy(&file.bytes));
        if let Some(line) =
            source.as_deref().and_then(|source| source.lines().nth((diagnostic.line as usize).wrapping_sub(1)))
        {
            let end_column = if diagnostic.end_line == diagnostic.line {
                diagnostic.end_column as usize
            } else {
                line.chars().count() + 1
            };
            let width = end_column.saturating_sub(diagnostic.column as usize).max(1);
            writeln!(text, "  | {line}\n  | {}{}", " ".repeat(diagnostic.column as usize - 1), "^".repeat(width))
                .unwrap();
        }
        if let Some(help) = &diagnostic.help {
            writeln!(text, "  help: {help}").unwrap();
        }
    }
    if text.is_empty() { "no findings\n".into() } else { text }
}

#[test]
fn cases_produce_their_expected_findings() {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(repository_path("src/manifest/cases")).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    assert!(paths.len() > 20);
    for path in paths {
        let case_text = std::fs::read_to_string(&path).unwrap();
        let (input, _) = case_text.split_once("==> expected\n").unwrap_or((&case_text, ""));
        let mut sections = input.split("==> ");
        let header = sections.next().unwrap();
        let mut files: Vec<SourceFile> = Vec::new();
        let mut catalogue = AgentCatalogue::default();
        if header.contains("# base: three nodes") {
            files.push(file("base.yaml", BASE));
        }
        for section in sections {
            let (name, text) = section.split_once('\n').unwrap();
            match name {
                "catalogue" => catalogue = small_catalogue(),
                "catalogue of the snapshot" => {
                    catalogue = agent_snapshot::complete(AgentCatalogue::default(), &referenced_agents(&files));
                }
                _ => files.push(file(name, text)),
            }
        }
        let loaded = load_source_tree(&source_tree(files.clone()), &catalogue);
        assert_eq!(
            loaded.spec.is_none(),
            loaded.diagnostics.iter().any(|diagnostic| diagnostic.severity == Severity::Error)
        );
        let output = format_findings(&files, &loaded.diagnostics);
        expect_file![&path].assert_eq(&format!("{input}==> expected\n{output}"));
    }
}

fn parameter_meta(required: bool, unique: bool) -> ParameterMeta {
    ParameterMeta { required, unique, ..Default::default() }
}

fn action_with_timeout_secs(seconds: u64) -> ActionMeta {
    ActionMeta { timeout: Some(Duration::from_secs(seconds)), interval: None }
}

/// A catalogue of a few OCF agents and fence agents, with a small part of their real metadata.
fn small_catalogue() -> AgentCatalogue {
    let ipaddr2_metadata = AgentMetadata {
        name: "IPaddr2".into(),
        parameters: BTreeMap::from([
            // The real metadata also marks this parameter as required and gives it an empty default.
            (
                "ip".into(),
                ParameterMeta {
                    shortdesc: "IPv4 or IPv6 address".into(),
                    default: Some(String::new()),
                    ..parameter_meta(true, true)
                },
            ),
            ("cidr_netmask".into(), parameter_meta(false, false)),
            ("nic".into(), parameter_meta(false, false)),
        ]),
        actions: BTreeMap::from([
            ("start".into(), action_with_timeout_secs(20)),
            ("stop".into(), action_with_timeout_secs(20)),
        ]),
        ..Default::default()
    };
    let nginx_metadata = AgentMetadata {
        name: "nginx".into(),
        parameters: BTreeMap::from([("configfile".into(), parameter_meta(false, true))]),
        actions: BTreeMap::from([
            ("start".into(), action_with_timeout_secs(40)),
            ("stop".into(), action_with_timeout_secs(60)),
        ]),
        ..Default::default()
    };
    let ipmilan_metadata = AgentMetadata {
        name: "fence_ipmilan".into(),
        parameters: ["action", "ip", "ipaddr", "plug", "username", "login", "password", "passwd"]
            .map(|name| (name.to_owned(), parameter_meta(matches!(name, "action" | "ip" | "ipaddr"), false)))
            .into(),
        actions: ["off", "on", "status"].map(|name| (name.to_owned(), ActionMeta::default())).into(),
        ..Default::default()
    };
    let metadata_without_status = AgentMetadata {
        name: "fence_unread".into(),
        actions: [("off".to_owned(), ActionMeta::default())].into(),
        ..Default::default()
    };
    let metadata = [
        ("ocf:heartbeat:IPaddr2", ipaddr2_metadata),
        ("ocf:heartbeat:nginx", nginx_metadata),
        ("fence_ipmilan", ipmilan_metadata),
        ("fence_unread", metadata_without_status),
    ];
    let installed = [
        "ocf:heartbeat:IPaddr2",
        "ocf:heartbeat:nginx",
        "ocf:heartbeat:apache",
        "fence_ipmilan",
        "fence_lab",
        "fence_unread",
    ];
    AgentCatalogue {
        metadata: metadata.into_iter().map(|(name, metadata)| (name.to_owned(), metadata)).collect(),
        installed: installed.into_iter().map(str::to_owned).collect(),
        ..Default::default()
    }
}

fn example_files(name: &str) -> Vec<SourceFile> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(repository_path("manifests").join(name)).unwrap() {
        let path = entry.unwrap().path();
        files.push(file(path.file_name().unwrap().to_str().unwrap(), std::fs::read(&path).unwrap()));
    }
    files
}

#[test]
fn examples_load_without_findings() {
    for (name, resource_count) in
        [("office", 5), ("quickstart", 2), ("mariadb", 3), ("drbd-agent", 4), ("stateless", 2)]
    {
        let files = example_files(name);
        let loaded = load(&files, &AgentCatalogue::default());
        assert_eq!(loaded.diagnostics, [], "{name}");
        assert_eq!(loaded.spec.unwrap().resources.len(), resource_count, "{name}");
    }
}

#[test]
fn the_containers_example_warns_that_it_is_only_planned() {
    let loaded = load(&example_files("containers"), &AgentCatalogue::default());
    let codes: Vec<&str> = loaded.diagnostics.iter().map(|diagnostic| diagnostic.code.as_str()).collect();
    assert_eq!(codes, ["HA0526"; 4], "{:#?}", loaded.diagnostics);
    let spec = loaded.spec.unwrap();
    assert_eq!(spec.nodes["legacy"].connection, Some("legacy-link".into()));
    let members: Vec<&str> = spec.groups["web-replica"].members.iter().map(|member| member.as_str()).collect();
    assert_eq!(members, ["web-ip", "web-podman", "web-remote", "httpd"]);
    assert_eq!(
        (spec.clones["web"].max, spec.resources["web-remote"].inside.clone()),
        (Some(3), Some("web-podman".into()))
    );
}

#[test]
fn schemas_accept_the_examples() {
    let schemas = json_schemas();
    let validator = jsonschema::validator_for(&schemas["manifest.json"]).unwrap();
    let mut document_count = 0;
    for name in [
        "quickstart",
        "mariadb",
        "drbd-agent",
        "containers",
        "office",
        "clusters/base",
        "clusters/prod",
        "clusters/test",
    ] {
        let files = example_files(name);
        let files: Vec<&SourceFile> = files.iter().collect();
        for (_, document) in parse_files(&files, &mut FindingReport::new(Purpose::Run, &files)) {
            let value = schema::structure::to_json(&document.root);
            assert!(validator.is_valid(&value), "{name}: {value}");
            document_count += 1;
        }
    }
    assert!(document_count > 20);
    let document_with_null = serde_json::json!({ "apiVersion": API_VERSION, "kind": "Cluster", "metadata": {"name": "a"}, "spec": {"fencing": null} });
    assert!(!validator.is_valid(&document_with_null));
}

#[test]
fn a_manifest_reads_the_same_however_it_was_saved() {
    let loaded_from_utf8 = load_text(BASE);
    assert!(loaded_from_utf8.spec.is_some());
    let text_with_bom = format!("\u{feff}{BASE}");
    let concatenated_files = text_with_bom.replace("\n---\n", "\r\n\u{feff}---\r\n");
    let utf16_bytes = text_with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text_with_bom.into_bytes(), concatenated_files.into_bytes(), utf16_bytes] {
        assert_eq!(load(&[file("a.yaml", bytes)], &AgentCatalogue::default()), loaded_from_utf8);
    }
}

#[test]
fn the_order_of_files_does_not_matter() {
    let mut files = example_files("drbd-agent");
    files.sort_by(|a, b| a.path.cmp(&b.path));
    let loaded_in_order = load(&files, &AgentCatalogue::default());
    files.reverse();
    let loaded_in_reverse = load(&files, &AgentCatalogue::default());
    assert!(loaded_in_order.spec.is_some());
    assert_eq!(loaded_in_order, loaded_in_reverse);
}

#[test]
fn origins_give_the_location_of_every_document() {
    let spec = load(&example_files("quickstart"), &AgentCatalogue::default()).spec.unwrap();
    assert_eq!(spec.origins.len(), 9);
    assert_eq!(spec.origin(Kind::Resource, "web").unwrap().to_string(), "web.yaml:6:19");
    assert!(spec.origins.contains_key(&DocumentRef { kind: Kind::Cluster, name: "quickstart".into() }));
}

#[test]
fn agents_named_are_those_of_resources_and_devices() {
    let agents = referenced_agents(&example_files("drbd-agent"));
    let expected = [
        "fence_apc_snmp",
        "ocf:heartbeat:Filesystem",
        "ocf:heartbeat:IPaddr2",
        "ocf:heartbeat:mysql",
        "ocf:linbit:drbd",
    ];
    assert_eq!(agents.iter().map(String::as_str).collect::<Vec<_>>(), expected);
    let other_agents =
        "spec: { agent: fence_../../bin/sh }\n---\nspec: { agent: systemd:nginx }\n---\nspec: { agent: redfish }\n";
    assert!(referenced_agents(&[file("a.yaml", other_agents)]).is_empty());
}

fn resolved_resource(cluster: &str, group: &str, clone: &str, resource: &str) -> Resource {
    let text = format!(
        "apiVersion: hafen/v1alpha1
kind: Cluster
metadata: {{ name: c }}
spec: {{ {cluster} }}
---
apiVersion: hafen/v1alpha1
kind: Group
metadata: {{ name: g }}
spec: {{ members: [r], {group} }}
---
apiVersion: hafen/v1alpha1
kind: Clone
metadata: {{ name: cl }}
spec: {{ resource: g, {clone} }}
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: {{ name: r }}
spec: {{ agent: 'ocf:heartbeat:Dummy', {resource} }}
"
    );
    let loaded = load_text(&text);
    let spec = loaded.spec.unwrap_or_else(|| panic!("{:#?}", loaded.diagnostics));
    spec.resources.into_values().next().unwrap()
}

#[test]
fn a_resource_gets_the_documented_defaults() {
    let resource = resolved_resource("", "", "", "");
    let settings_of = |name| &resource.operations[&name];
    assert_eq!(resource.operations.len(), 3);
    assert_eq!(settings_of(OpName::Monitor).interval, Duration::from_secs(10));
    assert_eq!(settings_of(OpName::Start).interval, Duration::ZERO);
    assert!(resource.operations.values().all(|operation| operation.timeout == Duration::from_secs(20)));
    assert_eq!(settings_of(OpName::Monitor).on_fail, OnFail::Restart);
    assert_eq!(settings_of(OpName::Stop).on_fail, OnFail::Fence);
    assert_eq!((resource.failure.threshold, resource.failure.timeout), (3, Duration::from_secs(600)));
    assert_eq!((resource.stickiness, resource.priority, resource.managed), (1, 0, true));
    assert_eq!((resource.requires, resource.quorum_loss), (Requires::Fencing, QuorumLoss::Stop));

    let resource_without_fencing = resolved_resource("fencing: { enabled: false }, quorumLoss: Freeze", "", "", "");
    assert_eq!(resource_without_fencing.operations[&OpName::Stop].on_fail, OnFail::Block);
    assert_eq!(
        (resource_without_fencing.requires, resource_without_fencing.quorum_loss),
        (Requires::Quorum, QuorumLoss::Freeze)
    );
}

#[test]
fn the_nearest_setting_wins_field_by_field() {
    let cluster_setting = "stickiness: 1";
    let group_setting = "stickiness: 20";
    let clone_setting = "stickiness: 300";
    let resource_setting = "stickiness: 4000";
    let defaults = format!("defaults: {{ {cluster_setting}, priority: 7, failure: {{ timeout: 5m }} }}");
    let stickiness_with = |group_setting: &str, clone_setting: &str, resource_setting: &str| {
        resolved_resource(&defaults, group_setting, clone_setting, resource_setting).stickiness
    };
    assert_eq!(stickiness_with(group_setting, clone_setting, resource_setting), 4000);
    assert_eq!(stickiness_with(group_setting, clone_setting, ""), 20);
    assert_eq!(stickiness_with("", clone_setting, ""), 300);
    assert_eq!(stickiness_with("", "", ""), 1);

    let merged_resource = resolved_resource(
        &defaults,
        "operations: { start: { timeout: 33s }, monitor: { interval: 5s } }",
        "failure: { threshold: 9 }",
        "operations: { monitor: { timeout: 44s } }",
    );
    assert_eq!(merged_resource.operations[&OpName::Start].timeout, Duration::from_secs(33));
    let monitor = &merged_resource.operations[&OpName::Monitor];
    assert_eq!((monitor.interval, monitor.timeout), (Duration::from_secs(5), Duration::from_secs(44)));
    assert_eq!((merged_resource.failure.threshold, merged_resource.failure.timeout), (9, Duration::from_secs(300)));
    assert_eq!(merged_resource.priority, 7);
}

#[test]
fn each_level_may_set_the_depth_of_monitors() {
    let text = "apiVersion: hafen/v1alpha1
kind: Cluster
metadata: { name: c }
spec: { defaults: { operations: { monitorDeep: { interval: 10m, timeout: 1m } } } }
---
apiVersion: hafen/v1alpha1
kind: Group
metadata: { name: g }
spec: { members: [data], operations: { monitor: { depth: 10 }, monitorDeep: { depth: 20 } } }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: data }
spec: { agent: 'ocf:heartbeat:Dummy', operations: { monitorDeep: { interval: 5m } } }
---
apiVersion: hafen/v1alpha1
kind: Resource
metadata: { name: other }
spec: { agent: 'ocf:heartbeat:Dummy', operations: { monitorDeep: { interval: 0s } } }
";
    let spec = load_text(text).spec.unwrap();
    let deep_monitor = DeepMonitor { interval: Duration::from_secs(300), timeout: Duration::from_secs(60), depth: 20 };
    let expected_depths = MonitorDepths { monitor: Some(10), monitor_promoted: None, deep_monitor: Some(deep_monitor) };
    assert_eq!(spec.depths, BTreeMap::from([("data".into(), expected_depths)]));
}

/// The metadata of an agent on this machine, reduced to what these tests need. Returns `None` if the agent is not
/// installed.
fn installed_metadata(agent: &str) -> Option<AgentMetadata> {
    let mut command = match agent.strip_prefix("ocf:").and_then(|agent| agent.split_once(':')) {
        Some((provider, name)) => {
            let mut command = std::process::Command::new(format!("/usr/lib/ocf/resource.d/{provider}/{name}"));
            command.arg("meta-data").env("OCF_ROOT", "/usr/lib/ocf");
            command
        }
        None => {
            let mut command = std::process::Command::new(agent);
            command.args(["-o", "metadata"]);
            command
        }
    };
    let text = String::from_utf8(command.output().ok()?.stdout).unwrap();
    let options = roxmltree::ParsingOptions { allow_dtd: true, ..Default::default() };
    let document = roxmltree::Document::parse_with_options(&text, options).unwrap();
    let mut metadata = AgentMetadata { name: agent.into(), ..Default::default() };
    for node in document.descendants() {
        let name_attribute = || node.attribute("name").unwrap_or_default().to_owned();
        if node.has_tag_name("parameter") {
            let is_set = |key| node.attribute(key) == Some("1");
            let content = node.children().find(|child| child.has_tag_name("content"));
            let default = content.and_then(|content| content.attribute("default")).map(str::to_owned);
            let meta =
                ParameterMeta { required: is_set("required"), unique: is_set("unique"), default, ..Default::default() };
            metadata.parameters.insert(name_attribute(), meta);
        } else if node.has_tag_name("action") {
            let timeout = node.attribute("timeout").and_then(|text| hafen_model::duration::parse(text).ok());
            metadata.actions.entry(name_attribute()).or_insert(ActionMeta { timeout, interval: None });
        }
    }
    Some(metadata)
}

#[test]
fn examples_suit_the_agents_of_this_machine() {
    for name in ["quickstart", "mariadb", "drbd-agent"] {
        let files = example_files(name);
        let mut catalogue = AgentCatalogue::default();
        for agent in referenced_agents(&files) {
            if let Some(metadata) = installed_metadata(&agent) {
                assert!(!metadata.parameters.is_empty(), "{agent}");
                catalogue.installed.insert(agent.clone());
                catalogue.metadata.insert(agent, metadata);
            }
        }
        assert!(catalogue.installed.contains("ocf:heartbeat:IPaddr2"), "`make deps` installs the agents");
        // Ignore the warning about fence agents that are not installed on this machine.
        let mut diagnostics = load(&files, &catalogue).diagnostics;
        diagnostics.retain(|diagnostic| diagnostic.code != "HA0602");
        assert_eq!(diagnostics, [], "{name}");
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let loaded = load(&[file("a.yaml", bytes)], &AgentCatalogue::default());
        prop_assert!(loaded.spec.is_none());
    }

    /// The input consists of fragments of real manifests in random order.
    #[test]
    fn mixed_yaml_fragments_do_not_panic(pieces in proptest::collection::vec(prop_oneof![
        "[ \\n\\t:,\\[\\]{}\"'|>&*!?#%@-]{1,6}",
        "[a-z0-9é~]{1,5}",
        Just("\n---\n".to_owned()),
        Just("apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: { name: a }\nspec:\n  ".to_owned()),
        Just("kind: Node\n".to_owned()),
        Just("  agent: ocf:heartbeat:Dummy\n".to_owned()),
        Just("&a [*a]".to_owned()),
        Just("!!str ".to_owned()),
        Just("<<: *a\n".to_owned()),
    ], 0..40)) {
        let text = pieces.concat();
        let files = [file("a.yaml", text.clone())];
        let loaded = load(&files, &small_catalogue());
        prop_assert!(loaded.spec.is_none());
        prop_assert!(!loaded.diagnostics.is_empty());
        for diagnostic in &loaded.diagnostics {
            prop_assert!(diagnostic.line as usize <= text.lines().count() + 1, "{diagnostic:?}");
            prop_assert!((diagnostic.line, diagnostic.column) <= (diagnostic.end_line, diagnostic.end_column), "{diagnostic:?}");
        }
        format_findings(&files, &loaded.diagnostics);
    }

    /// After one random edit, valid manifests give either a spec or an error, but never both.
    #[test]
    fn every_edit_is_loaded_or_refused(edit_position in any::<proptest::sample::Index>(), inserted_text in "[ -~\\n]{0,3}", removed_len in 0..4_usize) {
        let text = std::fs::read_to_string(repository_path("manifests/drbd-agent/db.yaml")).unwrap();
        let start = edit_position.index(text.len() - 4);
        prop_assume!(text.is_char_boundary(start) && text.is_char_boundary(start + removed_len));
        let edited_text = format!("{}{inserted_text}{}", &text[..start], &text[start + removed_len..]);
        let mut files = example_files("drbd-agent");
        files.retain(|file| file.path != "db.yaml");
        files.push(file("db.yaml", edited_text));
        let loaded = load(&files, &AgentCatalogue::default());
        let has_errors = loaded.diagnostics.iter().any(|diagnostic| diagnostic.severity == Severity::Error);
        prop_assert_eq!(loaded.spec.is_none(), has_errors);
    }
}
