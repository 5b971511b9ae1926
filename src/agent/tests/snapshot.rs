//! Creates the snapshot of agents' metadata that hafen ships with, and compares it with the packages installed here.
//!
//! `make agents` writes `src/manifest/agents.txt` from the agents of `resource-agents` and `fence-agents`. If the same
//! package versions are installed, the agents must print what the snapshot contains. With other versions there is
//! nothing to compare, and `make test` skips this test.

use crate::catalogue::read_catalogue;
use hafen_manifest::agent_snapshot;
use hafen_model::AgentMetadata;
use hafen_model::testing::repository_path;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

const SNAPSHOT_PATH: &str = "src/manifest/agents.txt";
const NEWER_SNAPSHOT_PATH: &str = "src/manifest/agents-newer.txt";

/// The package of each file, with its version. Files that dpkg does not know are left out.
fn packages_by_file(files: &[String]) -> BTreeMap<String, String> {
    let dpkg_output = Command::new("dpkg-query").arg("-S").args(files).output().map(|output| output.stdout);
    let dpkg_output = String::from_utf8(dpkg_output.unwrap_or_default()).unwrap();
    let mut version_by_package = BTreeMap::new();
    let parse_line = |line: &str| {
        let (package, file) = line.split_once(": ")?;
        let package = package.split(':').next()?;
        let version = version_by_package.entry(package.to_owned()).or_insert_with(|| {
            let output = Command::new("dpkg-query").args(["-W", "-f=${Version}", package]).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        });
        Some((file.to_owned(), format!("{package} {version}")))
    };
    dpkg_output.lines().filter_map(parse_line).collect()
}

fn agent_path(agent: &str) -> String {
    match agent.strip_prefix("ocf:").and_then(|agent| agent.split_once(':')) {
        Some((provider, name)) => format!("/usr/lib/ocf/resource.d/{provider}/{name}"),
        None => format!("/usr/sbin/{agent}"),
    }
}

/// Asks the installed agents whose package passes `include_package` for their metadata. Returns how many were asked,
/// and the package and the metadata of each that answered.
async fn installed_agents(include_package: fn(&str) -> bool) -> (usize, BTreeMap<String, (String, AgentMetadata)>) {
    let root = Path::new("/usr/lib/ocf");
    let fence_dirs = ["/usr/sbin".into()];
    let mut names = read_catalogue(&BTreeSet::new(), root, &fence_dirs).await.installed;
    let packages = packages_by_file(&names.iter().map(|agent| agent_path(agent)).collect::<Vec<_>>());
    names.retain(|agent| packages.get(&agent_path(agent)).is_some_and(|package| include_package(package)));
    let mut agents = BTreeMap::new();
    for (name, metadata) in read_catalogue(&names, root, &fence_dirs).await.metadata {
        let package = packages[&agent_path(&name)].clone();
        agents.insert(name, (package, metadata));
    }
    (names.len(), agents)
}

#[tokio::test]
#[ignore = "writes a source file; `make agents` runs it"]
async fn write_the_snapshot_of_agents() {
    let (_, agents) = installed_agents(|_| true).await;
    let agent_count = agents.len();
    let is_debian_12 = std::fs::read_to_string("/etc/debian_version").unwrap().starts_with("12.");
    let (path, min_count) = if is_debian_12 { (SNAPSHOT_PATH, 200) } else { (NEWER_SNAPSHOT_PATH, 100) };
    assert!(
        agent_count > min_count,
        "only {agent_count} agents answered: are resource-agents and fence-agents installed?"
    );
    std::fs::write(repository_path(path), agent_snapshot::format_snapshot(&agents)).unwrap();
}

#[tokio::test]
async fn the_snapshot_of_agents_is_what_the_packages_of_its_version_say() {
    let (queried_count, agents) = installed_agents(|package| agent_snapshot::packages().contains(package)).await;
    assert!(queried_count > 0, "the installed agents are not those of {:?}", agent_snapshot::packages());
    // On a busy machine some agents may not answer in time. The answers that do arrive must match.
    assert!(agents.len() * 2 >= queried_count, "{} of {queried_count} agents answered", agents.len());
    let stored_snapshot = std::fs::read_to_string(repository_path(SNAPSHOT_PATH)).unwrap();
    let outdated_entries: Vec<String> =
        entries(&agent_snapshot::format_snapshot(&agents)).difference(&entries(&stored_snapshot)).cloned().collect();
    assert!(
        outdated_entries.is_empty(),
        "the snapshot is out of date, run `make agents`:\n{}",
        outdated_entries.join("\n")
    );
}

/// The entry of each agent in a snapshot, as one line.
fn entries(snapshot: &str) -> BTreeSet<String> {
    snapshot.replace("\n ", "\t").lines().map(str::to_owned).collect()
}
