//! Plan cases: each file in `cases/*.txt` shows one rule with a small cluster and the plan for it.
//!
//! A file has a comment line that says what it shows, then three parts:
//! - `[state]`: `nodes n1 n2 …` first; then lines such as `run db@n1`, `run db:0@n1 promoted`, `run db@n1 failed`,
//!   `failures db@n1 3`, `node n2 suspect`, `attribute n1 master-db 10`, `unprobed db n2`, `drain n1`, `maintenance`,
//!   `without-quorum`. With `cib` the case shows the preview of a CIB, and otherwise the rules of a running cluster;
//! - `[manifests]`: documents; `apiVersion`, the Cluster and the Nodes may be left out;
//! - `[plan]`: the expected plan. `UPDATE_EXPECT=1` rewrites it; read the change before you commit it.

use crate::pacemaker::quirks::Quirks;
use crate::pacemaker::transition::transition_with_quirks;
use crate::testing::TestCluster;
use crate::{NodeRoles, transition};
use expect_test::expect_file;
use hafen_manifest::{Purpose, SourceFile, load_for_purpose};
use hafen_model::{AgentCatalogue, NodeId, Role, Spec};
use hafen_state::{FailureKind, Membership, OverrideKind, OverrideScope, Phase, StateOrigin};
use std::fmt::Write;
use std::path::Path;

#[test]
fn every_case_has_the_plan_it_shows() {
    let dir = hafen_model::testing::repository_path("src/plan/cases");
    let mut files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        let (input, _) = text.split_once("[plan]\n").unwrap_or((&text, ""));
        let plan = plan_for(input, &file);
        expect_file![&file].assert_eq(&format!("{input}[plan]\n{plan}"));
    }
}

fn plan_for(input: &str, file: &Path) -> String {
    assert!(input.starts_with('#'), "{}: it begins with what it shows", file.display());
    let (header, manifests) = input.split_once("[manifests]\n").unwrap_or_else(|| panic!("{}", file.display()));
    let (_, state) = header.split_once("[state]\n").unwrap_or_else(|| panic!("{}", file.display()));
    let mut lines = state.lines().filter(|line| !line.trim().is_empty());
    let nodes: Vec<&str> = lines.next().and_then(|line| line.strip_prefix("nodes ")).unwrap().split(' ').collect();
    let mut cluster = TestCluster::new(&nodes);
    use_spec(&mut cluster, load_spec(manifests, &nodes, file));
    cluster.probe_all();
    for line in lines {
        apply_state_line(&mut cluster, line);
    }
    let TestCluster { spec, state } = &cluster;
    if state.origin == StateOrigin::Cib {
        return format_outcome(&transition(spec, state));
    }
    format_outcome(&transition_with_quirks(spec, state, Quirks::for_cluster(spec, state)))
}

fn load_spec(manifests: &str, nodes: &[&str], file: &Path) -> Spec {
    let mut documents: Vec<String> = manifests.split("---\n").map(str::to_owned).collect();
    if !manifests.contains("kind: Cluster") {
        documents.push("{ kind: Cluster, metadata: { name: test }, spec: {} }\n".into());
    }
    let pdu_header = "kind: FencingDevice, metadata: { name: pdu }";
    if !manifests.contains(pdu_header) {
        documents.push(format!("{{ {pdu_header}, spec: {{ agent: fence_dummy }} }}\n"));
    }
    for (index, name) in nodes.iter().enumerate() {
        let header = format!("kind: Node, metadata: {{ name: {name} }}");
        let labelled_header = format!("kind: Node, metadata: {{ name: {name}, ");
        if !manifests.contains(&header) && !manifests.contains(&labelled_header) {
            documents
                .push(format!("{{ {header}, spec: {{ addresses: [192.0.2.{}], fencing: [[pdu]] }} }}\n", index + 1));
        }
    }
    let with_api_version = |document: &String| match document.trim_start().strip_prefix('{') {
        Some(remainder) => format!("{{ apiVersion: hafen/v1alpha1,{remainder}"),
        None => format!("apiVersion: hafen/v1alpha1\n{document}"),
    };
    let versioned_documents: Vec<String> = documents.iter().map(with_api_version).collect();
    let bytes = versioned_documents.join("---\n").into_bytes();
    let loaded_manifests =
        load_for_purpose(Purpose::Plan, &[SourceFile { path: "case.yaml".into(), bytes }], &AgentCatalogue::default());
    loaded_manifests.spec.unwrap_or_else(|| panic!("{}: {:#?}", file.display(), loaded_manifests.diagnostics))
}

/// Uses the spec, and copies its node documents into the state.
fn use_spec(cluster: &mut TestCluster, spec: Spec) {
    cluster.spec = spec;
    let nodes: Vec<NodeId> = cluster.state.nodes.keys().cloned().collect();
    nodes.iter().for_each(|node| cluster.sync_node_manifest(node.as_str()));
}

fn apply_state_line(cluster: &mut TestCluster, line: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words.as_slice() {
        ["run", key, remainder @ ..] => {
            cluster.add_running(&[key]);
            for word in remainder {
                match *word {
                    "promoted" => _ = cluster.add_promoted(key),
                    "failed" => _ = cluster.add_failure(key, FailureKind::Failed),
                    "blocked" => cluster.add_failure(key, FailureKind::Failed).blocked = true,
                    "fence" => cluster.add_failure(key, FailureKind::Failed).fence = true,
                    "leaving" => _ = cluster.add_claim(key, Phase::MigratingTo, Role::Started),
                    "arriving" => _ = cluster.add_claim(key, Phase::MigratingFrom, Role::Started),
                    "stopping" => _ = cluster.add_claim(key, Phase::Stopping, Role::Started),
                    "starting" => _ = cluster.add_claim(key, Phase::Starting, Role::Started),
                    other => panic!("a resource cannot be {other}"),
                }
            }
        }
        ["failures", key, count] => _ = cluster.add_history(key, count.parse().unwrap()),
        ["node", node, "suspect"] => _ = cluster.suspect(node),
        ["node", node, membership] => {
            cluster.state.nodes.get_mut(*node).unwrap().membership = match *membership {
                "joining" => Membership::Joining,
                "left" => Membership::Left,
                "fenced" => Membership::Fenced,
                other => panic!("a node cannot be {other}"),
            };
        }
        ["attribute", node, name, value] => _ = cluster.set_attribute(node, name, value),
        ["unprobed", resource, node] => _ = cluster.remove_probe(resource, node),
        ["drain", node] => _ = cluster.add_override(OverrideScope::Node((*node).into()), OverrideKind::Drain),
        ["ticket", name, status] => {
            let (granted, standby) = match *status {
                "granted" => (true, false),
                "standby" => (true, true),
                "revoked" => (false, false),
                other => panic!("a ticket cannot be {other}"),
            };
            cluster.state.tickets.insert((*name).into(), hafen_state::TicketState { granted, standby });
        }
        ["cib"] => cluster.state.origin = StateOrigin::Cib,
        ["without-quorum"] => cluster.state.without_quorum = true,
        ["maintenance", node] => {
            _ = cluster.add_override(OverrideScope::Node((*node).into()), OverrideKind::Maintenance)
        }
        ["maintenance"] => _ = cluster.add_override(OverrideScope::Cluster, OverrideKind::Maintenance),
        other => panic!("no such line: {other:?}"),
    }
}

fn format_outcome(outcome: &crate::TransitionOutcome) -> String {
    let mut text = String::new();
    outcome.fenced.iter().for_each(|node| writeln!(text, "fence {node}").unwrap());
    for action in &outcome.actions {
        let op = format!("{:?}", action.op).to_lowercase();
        let nodes_text = match (&action.from, &action.to) {
            (Some(from), Some(to)) if from == to => format!("on {to}"),
            (Some(from), Some(to)) => format!("{from} -> {to}"),
            (Some(node), None) | (None, Some(node)) => format!("on {node}"),
            (None, None) => String::new(),
        };
        let blocked_suffix = if action.blocked { " (blocked)" } else { "" };
        writeln!(text, "{op} {} {nodes_text}{blocked_suffix}", action.resource).unwrap();
    }
    writeln!(text, "in the end").unwrap();
    for (name, nodes) in &outcome.placement {
        let format_node = |(node, roles): (&NodeId, &NodeRoles)| {
            let roles = match roles {
                NodeRoles::One(role) => vec![*role],
                NodeRoles::Several(roles) => roles.clone(),
            };
            let node_texts: Vec<String> =
                roles.iter().map(|role| format!("{node}{}", if *role == Role::Promoted { "*" } else { "" })).collect();
            node_texts.join(" ")
        };
        let nodes: Vec<String> = nodes.iter().map(format_node).collect();
        writeln!(text, "  {name}: {}", nodes.join(" ")).unwrap();
    }
    text
}
