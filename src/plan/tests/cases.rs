//! Plan cases: each file in `cases/*.txt` shows one rule with a small cluster and the plan for it.
//!
//! A file has a comment line that says what it shows, then three parts:
//! - `[state]`: `nodes n1 n2 …` first; then lines such as `run db@n1`, `run db:0@n1 promoted`, `run db@n1 failed`,
//!   `failures db@n1 3`, `node n2 suspect`, `attribute n1 master-db 10`, `unprobed db n2`, `drain n1`, `maintenance`,
//!   `without-quorum`;
//! - `[manifests]`: documents; `apiVersion`, the Cluster and the Nodes may be left out;
//! - `[plan]`: the expected plan. `UPDATE_EXPECT=1` rewrites it; read the change before you commit it.

use crate::testing::TestCluster;
use crate::{NodeRoles, transition};
use expect_test::expect_file;
use hafen_manifest::{Purpose, SourceFile, load_for_purpose};
use hafen_model::{AgentCatalogue, NodeId, Role, Spec};
use hafen_state::{FailureKind, Membership, OverrideKind, OverrideScope, Phase};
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
    let (head, manifests) = input.split_once("[manifests]\n").unwrap_or_else(|| panic!("{}", file.display()));
    let (_, state) = head.split_once("[state]\n").unwrap_or_else(|| panic!("{}", file.display()));
    let mut lines = state.lines().filter(|line| !line.trim().is_empty());
    let nodes: Vec<&str> = lines.next().and_then(|line| line.strip_prefix("nodes ")).unwrap().split(' ').collect();
    let mut world = TestCluster::new(&nodes);
    use_spec(&mut world, load_spec(manifests, &nodes, file));
    world.probe_all();
    for line in lines {
        apply_state_line(&mut world, line);
    }
    format_outcome(&transition(&world.spec, &world.state))
}

fn load_spec(manifests: &str, nodes: &[&str], file: &Path) -> Spec {
    let mut documents: Vec<String> = manifests.split("---\n").map(str::to_owned).collect();
    if !manifests.contains("kind: Cluster") {
        documents.push("{ kind: Cluster, metadata: { name: test }, spec: {} }\n".into());
    }
    let pdu = "kind: FencingDevice, metadata: { name: pdu }";
    if !manifests.contains(pdu) {
        documents.push(format!("{{ {pdu}, spec: {{ agent: fence_dummy }} }}\n"));
    }
    for (index, name) in nodes.iter().enumerate() {
        let head = format!("kind: Node, metadata: {{ name: {name} }}");
        let labelled = format!("kind: Node, metadata: {{ name: {name}, ");
        if !manifests.contains(&head) && !manifests.contains(&labelled) {
            documents.push(format!("{{ {head}, spec: {{ addresses: [192.0.2.{}], fencing: [[pdu]] }} }}\n", index + 1));
        }
    }
    let with_version = |document: &String| match document.trim_start().strip_prefix('{') {
        Some(rest) => format!("{{ apiVersion: hafen/v1alpha1,{rest}"),
        None => format!("apiVersion: hafen/v1alpha1\n{document}"),
    };
    let versioned: Vec<String> = documents.iter().map(with_version).collect();
    let bytes = versioned.join("---\n").into_bytes();
    let loaded =
        load_for_purpose(Purpose::Plan, &[SourceFile { path: "case.yaml".into(), bytes }], &AgentCatalogue::default());
    loaded.spec.unwrap_or_else(|| panic!("{}: {:#?}", file.display(), loaded.diagnostics))
}

/// Uses the spec, and copies its node documents into the state.
fn use_spec(world: &mut TestCluster, spec: Spec) {
    world.spec = spec;
    let nodes: Vec<NodeId> = world.state.nodes.keys().cloned().collect();
    nodes.iter().for_each(|node| world.sync_node_manifest(node.as_str()));
}

fn apply_state_line(world: &mut TestCluster, line: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words.as_slice() {
        ["run", key, rest @ ..] => {
            world.add_running(&[key]);
            for word in rest {
                match *word {
                    "promoted" => _ = world.add_promoted(key),
                    "failed" => _ = world.add_failure(key, FailureKind::Failed),
                    "blocked" => world.add_failure(key, FailureKind::Failed).blocked = true,
                    "fence" => world.add_failure(key, FailureKind::Failed).fence = true,
                    "leaving" => _ = world.add_claim(key, Phase::MigratingTo, Role::Started),
                    "arriving" => _ = world.add_claim(key, Phase::MigratingFrom, Role::Started),
                    "stopping" => _ = world.add_claim(key, Phase::Stopping, Role::Started),
                    "starting" => _ = world.add_claim(key, Phase::Starting, Role::Started),
                    other => panic!("a resource cannot be {other}"),
                }
            }
        }
        ["failures", key, count] => _ = world.add_history(key, count.parse().unwrap()),
        ["node", node, "suspect"] => _ = world.suspect(node),
        ["node", node, class] => {
            world.state.nodes.get_mut(*node).unwrap().membership = match *class {
                "joining" => Membership::Joining,
                "left" => Membership::Left,
                "fenced" => Membership::Fenced,
                other => panic!("a node cannot be {other}"),
            };
        }
        ["attribute", node, name, value] => _ = world.set_attribute(node, name, value),
        ["unprobed", resource, node] => _ = world.remove_probe(resource, node),
        ["drain", node] => _ = world.add_override(OverrideScope::Node((*node).into()), OverrideKind::Drain),
        ["ticket", name, status] => {
            let (granted, standby) = match *status {
                "granted" => (true, false),
                "standby" => (true, true),
                "revoked" => (false, false),
                other => panic!("a ticket cannot be {other}"),
            };
            world.state.tickets.insert((*name).into(), hafen_state::TicketState { granted, standby });
        }
        ["without-quorum"] => world.state.without_quorum = true,
        ["maintenance", node] => _ = world.add_override(OverrideScope::Node((*node).into()), OverrideKind::Maintenance),
        ["maintenance"] => _ = world.add_override(OverrideScope::Cluster, OverrideKind::Maintenance),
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
        let blocked = if action.blocked { " (blocked)" } else { "" };
        writeln!(text, "{op} {} {nodes_text}{blocked}", action.resource).unwrap();
    }
    writeln!(text, "in the end").unwrap();
    for (name, nodes) in &outcome.placement {
        let format_node = |(node, roles): (&NodeId, &NodeRoles)| {
            let roles = match roles {
                NodeRoles::One(role) => vec![*role],
                NodeRoles::Several(roles) => roles.clone(),
            };
            let marks: Vec<String> =
                roles.iter().map(|role| format!("{node}{}", if *role == Role::Promoted { "*" } else { "" })).collect();
            marks.join(" ")
        };
        let nodes: Vec<String> = nodes.iter().map(format_node).collect();
        writeln!(text, "  {name}: {}", nodes.join(" ")).unwrap();
    }
    text
}
