//! `make bench-growth`: whether the time of a command grows in proportion to the manifests.
//!
//! Five nodes run 100, 1,000 and 10,000 resources, in clusters of several shapes. A row contains the seconds of one
//! command for each size. Ten times the resources should take little more than ten times as long.

use super::measure::{self, End};
use hafen::manifest::{self, Purpose, SourceFile};
use hafen::model::AgentCatalogue;
use hafen::state::StateDocument;
use hafen::whatif;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;

const SIZES: [usize; 3] = [100, 1_000, 10_000];
/// A command that took longer is not tried with more resources.
const LONG: f64 = 20.0;
/// So many documents are well below the largest file.
const IN_ONE_FILE: usize = 50_000;

/// How the resources depend on each other.
#[derive(Debug, Clone, Copy)]
enum Shape {
    /// Not at all.
    Flat,
    /// Groups of ten.
    Groups,
    /// One group of all.
    Group,
    /// Each starts after the one before.
    Chain,
    /// Each starts after ten others, is drawn to five others, and prefers a node.
    Dense,
    /// Each has a copy on every node.
    Clones,
}

const SHAPES: [Shape; 6] = [Shape::Flat, Shape::Groups, Shape::Group, Shape::Chain, Shape::Dense, Shape::Clones];

/// The commands, each with its name in the table. The folder of manifests follows.
const COMMANDS: [(&str, &[&str]); 5] = [
    ("validate", &["validate", "--agents", "snapshot"]),
    ("plan", &["plan", "--state", "STATE"]),
    ("survive", &["simulate", "--survive", "1"]),
    ("outages", &["simulate", "--outages"]),
    ("push", &[]),
];

pub fn table() -> std::io::Result<()> {
    let Some(hafen) = measure::hafen() else {
        println!("build `hafen` first: `make bench-growth`");
        return Ok(());
    };
    let folder = std::env::temp_dir().join(format!("hafen-bench-growth-{}", std::process::id()));
    std::fs::create_dir_all(&folder)?;
    println!("load average {}", measure::load());
    println!("{:<8} {:<9} {:>9} {:>9} {:>9}  most MiB", "shape", "command", "100", "1,000", "10,000");
    for shape in SHAPES {
        let trees = SIZES.map(|size| folder.join(format!("{shape:?}-{size}")));
        for (tree, size) in trees.iter().zip(SIZES) {
            std::fs::create_dir(tree)?;
            for (number, documents) in manifests(shape, size).chunks(IN_ONE_FILE).enumerate() {
                std::fs::write(tree.join(format!("{number}.yaml")), documents.concat())?;
            }
        }
        let state = folder.join("state.json");
        std::fs::write(&state, nothing_runs(&trees[0].join("0.yaml"))?)?;
        for (name, words) in COMMANDS {
            let (mut cells, mut peak, mut last) = (String::new(), 0.0_f64, 0.0);
            for tree in &trees {
                if last > LONG {
                    _ = write!(cells, " {:>9}", "-");
                    continue;
                }
                let mut command = Command::new(&hafen);
                command.args(words.iter().map(|word| if *word == "STATE" { state.as_os_str() } else { word.as_ref() }));
                let run = if name == "push" { super::push::run(&hafen, tree) } else { measure::run(command.arg(tree)) };
                let run = run.ok_or(std::io::ErrorKind::NotFound)?;
                (last, peak) = (run.wall.as_secs_f64(), peak.max(run.peak_mib));
                _ = match run.end {
                    End::Well => write!(cells, " {last:>9.2}"),
                    End::Failed => write!(cells, " {:>9}", "failed"),
                    End::OutOfPatience => write!(cells, " {:>9}", "too long"),
                };
            }
            println!("{:<8} {name:<9}{cells} {peak:>9.0}", format!("{shape:?}").to_lowercase());
        }
    }
    std::fs::remove_dir_all(&folder)
}

/// A State document of the cluster in this file, in which all nodes are online and nothing runs.
fn nothing_runs(file: &Path) -> std::io::Result<String> {
    let files = [SourceFile { path: "cluster.yaml".into(), bytes: std::fs::read(file)? }];
    let loaded = manifest::load_for_purpose(Purpose::Plan, &files, &AgentCatalogue::default());
    let spec = loaded.spec.ok_or_else(|| std::io::Error::other(format!("{:?}", loaded.diagnostics.last())))?;
    let mut state = whatif::healthy_state(&spec);
    state.claims.clear();
    state.assignment.clear();
    Ok(StateDocument::from_state(&state).to_json())
}

fn manifests(shape: Shape, size: usize) -> Vec<String> {
    let mut documents = Vec::new();
    let mut add = |kind: &str, name: &str, spec: &str| {
        documents.push(format!(
            "---\napiVersion: hafen/v1alpha1\nkind: {kind}\nmetadata: {{ name: {name} }}\nspec: {spec}\n"
        ));
    };
    add("Cluster", "growth", "{}");
    add("FencingDevice", "pdu", "{ agent: fence_bench }");
    for node in 1..=5 {
        add(
            "Node",
            &format!("n{node}"),
            &format!("{{ addresses: [127.0.0.{node}, 127.0.1.{node}], fencing: [[pdu]] }}"),
        );
    }
    for at in 0..size {
        let spec = format!("{{ agent: \"ocf:pacemaker:Dummy\", params: {{ state: /run/r{at} }} }}");
        add("Resource", &format!("r{at}"), &spec);
    }
    let group = |members: std::ops::Range<usize>| {
        let members: Vec<String> = members.map(|at| format!("r{at}")).collect();
        format!("{{ members: [{}] }}", members.join(", "))
    };
    match shape {
        Shape::Flat => {}
        Shape::Groups => {
            for from in (0..size).step_by(10) {
                add("Group", &format!("g{from}"), &group(from..from + 10));
            }
        }
        Shape::Group => add("Group", "g", &group(0..size)),
        Shape::Chain => {
            for at in 1..size {
                add(
                    "Order",
                    &format!("o{at}"),
                    &format!("{{ first: {{ resource: r{} }}, then: {{ resource: r{at} }} }}", at - 1),
                );
            }
        }
        Shape::Dense => {
            for at in 0..size {
                for far in 1..=at.min(10) {
                    add(
                        "Order",
                        &format!("o{at}-{far}"),
                        &format!("{{ first: {{ resource: r{} }}, then: {{ resource: r{at} }} }}", at - far),
                    );
                }
                for far in 1..=at.min(5) {
                    let spec = format!(
                        "{{ resource: r{at}, with: {{ resource: r{} }}, strength: Preferred, weight: 100 }}",
                        at - far
                    );
                    add("Colocation", &format!("c{at}-{far}"), &spec);
                }
                let spec = format!("{{ resource: r{at}, nodes: [n{}], strength: Preferred, weight: 50 }}", 1 + at % 5);
                add("Location", &format!("l{at}"), &spec);
            }
        }
        Shape::Clones => {
            for at in 0..size {
                add("Clone", &format!("k{at}"), &format!("{{ resource: r{at} }}"));
            }
        }
    }
    documents
}
