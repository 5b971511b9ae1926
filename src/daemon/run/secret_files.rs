//! Warns when the file of a secret differs between the nodes that need it, or when all users can read it.
//!
//! Each node asks the others regularly, and shows the result in its own `hafen status`. The answers have salted digests
//! instead of secrets. They are compared and dropped, and never enter the log.

use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use crate::tasks::every;
use hafen_agent::secrets::inspect::{Salt, SecretFileState, inspect_file};
use hafen_api::report::secrets::secrets_with_nodes;
use hafen_api::report::text::join_names;
use hafen_model::{NodeId, SecretRef, Spec};
use hafen_net::RequestRetryPolicy;
use hafen_state::port::Log;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);

/// Allows one inspection at a time, so that a file system that hangs blocks only one thread.
static INSPECTION_PERMIT: Semaphore = Semaphore::const_new(1);

/// The secret files of one node, by path.
type NodeFiles = BTreeMap<String, SecretFileState>;

/// A secret file, and nodes that must agree on it. Services on separate nodes may use one path for different secrets.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SecretFileUse {
    path: String,
    nodes: BTreeSet<NodeId>,
}

pub(crate) async fn compare_periodically(daemon: Arc<Daemon>) {
    every(COMPARISON_INTERVAL, || update_warnings(&daemon)).await;
}

async fn update_warnings(daemon: &Daemon) {
    let warnings = compare(daemon).await;
    daemon.collected_facts().secret_file_warnings = warnings;
}

async fn compare(daemon: &Daemon) -> Vec<String> {
    let state = daemon.log().state();
    let (Some(spec), Ok(salt)) = (state.spec(), Salt::generate()) else { return Vec::new() };
    let uses = secret_file_uses(spec);
    let mut nodes: BTreeSet<&NodeId> = uses.iter().flat_map(|file_use| &file_use.nodes).collect();
    nodes.retain(|node| state.is_online(node));
    let answers = peer::ask_all::<InspectSecretFiles>(daemon, nodes.into_iter().collect(), &salt).await;
    let files_by_node = answers.into_iter().filter_map(|(node, files)| Some((node, files?))).collect();
    warnings(&uses, &files_by_node)
}

/// Inspects the secret files that the deployed manifests name for this node. Returns `None` if that times out.
pub(crate) struct InspectSecretFiles;

impl PeerCall for InspectSecretFiles {
    const PATH: &str = "/node/secrets/inspect";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    /// A node that takes longer is left out of the comparison.
    const TIMEOUT: Duration = Duration::from_secs(3);
    type Request = Salt;
    type Response = Option<NodeFiles>;

    async fn answer(daemon: &Daemon, salt: Salt) -> Option<NodeFiles> {
        let mut uses = secret_file_uses(daemon.log().state().spec()?);
        uses.retain(|file_use| file_use.nodes.contains(&daemon.node_config().name));
        let inspection = async move {
            let permit = INSPECTION_PERMIT.acquire().await.ok()?;
            let task = tokio::task::spawn_blocking(move || {
                let files = inspect_files(uses, salt);
                drop(permit);
                files
            });
            task.await.ok()
        };
        tokio::time::timeout(Self::TIMEOUT, inspection).await.ok()?
    }
}

fn inspect_files(uses: BTreeSet<SecretFileUse>, salt: Salt) -> NodeFiles {
    let mut files = NodeFiles::new();
    for file_use in uses {
        if let Some(file) = inspect_file(Path::new(&file_use.path), salt) {
            files.insert(file_use.path, file);
        }
    }
    files
}

fn secret_file_uses(spec: &Spec) -> BTreeSet<SecretFileUse> {
    let mut uses = BTreeSet::new();
    for (secret, nodes) in secrets_with_nodes(spec, |secret| matches!(secret, SecretRef::File { .. })) {
        if let SecretRef::File { file } = secret {
            uses.insert(SecretFileUse { path: file.clone(), nodes });
        }
    }
    uses
}

/// Nodes that did not answer, or that lack a file, count neither as equal nor as different.
fn warnings(uses: &BTreeSet<SecretFileUse>, files_by_node: &BTreeMap<NodeId, NodeFiles>) -> Vec<String> {
    let mut warnings = BTreeSet::new();
    let mut nodes_with_readable_file: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for SecretFileUse { path, nodes } in uses {
        let mut nodes_by_digest: BTreeMap<&[u8], Vec<&str>> = BTreeMap::new();
        for node in nodes {
            let Some(file) = files_by_node.get(node).and_then(|files| files.get(path)) else { continue };
            nodes_by_digest.entry(&file.salted_digest).or_default().push(node.as_str());
            if file.is_readable_by_others {
                nodes_with_readable_file.entry(path).or_default().insert(node.as_str());
            }
        }
        if nodes_by_digest.len() > 1 {
            warnings.insert(difference_warning(path, nodes_by_digest.into_values().collect()));
        }
    }
    for (path, nodes) in nodes_with_readable_file {
        warnings.insert(format!(
            "the secret file {path} is readable by all users on {}. Run `chmod o-r {}` there",
            join_names(&Vec::from_iter(nodes)),
            hafen_model::text::shell_word(path)
        ));
    }
    warnings.into_iter().collect()
}

fn difference_warning(path: &str, mut groups: Vec<Vec<&str>>) -> String {
    // The order of the digests changes with each salt.
    groups.sort();
    let groups: Vec<String> = groups.iter().map(|nodes| join_names(nodes)).collect();
    format!(
        "the secret file {path} differs between nodes: one version is on {}. Copy the current one to the others",
        groups.join(", another on ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn only_nodes_that_share_a_secret_and_have_its_file_are_compared() {
        let file_use = |path: &str, nodes: &[&str]| SecretFileUse {
            path: path.to_owned(),
            nodes: nodes.iter().copied().map(NodeId::new).collect(),
        };
        let uses = BTreeSet::from([
            file_use("/tls key", &["n1", "n2", "n3", "n4"]),
            file_use("/site", &["n1", "n3"]),
            file_use("/site", &["n2"]),
        ]);
        let mut files_by_node: BTreeMap<NodeId, NodeFiles> = BTreeMap::new();
        for (node, digest, is_readable_by_others) in [("n1", 9, false), ("n2", 1, true), ("n3", 9, false)] {
            let files = files_by_node.entry(NodeId::new(node)).or_default();
            files.insert("/tls key".into(), SecretFileState { salted_digest: vec![digest], is_readable_by_others });
            files.insert("/site".into(), SecretFileState { salted_digest: vec![digest], is_readable_by_others: false });
        }
        expect![[r#"
            the secret file /tls key differs between nodes: one version is on n1 and n3, another on n2. Copy the current one to the others
            the secret file /tls key is readable by all users on n2. Run `chmod o-r '/tls key'` there"#]]
        .assert_eq(&warnings(&uses, &files_by_node).join("\n"));
    }
}
