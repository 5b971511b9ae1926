//! The hosts at which ssh may find the nodes behind a git remote. They are cached in `.git/hafen`.

use super::GitRemote;
use super::search::NodeInfo;
use super::url::SshUrl;
use crate::error::CliError;
use crate::input::git_remote::run_git;
use hafen_model::{AgentCatalogue, Digest};
use hafen_source::PathInWorkingTree;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

type AddressesByNode = BTreeMap<String, Vec<IpAddr>>;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownNodes {
    /// The rest is void once the remote has another URL.
    url: SshUrl,
    cluster: ClusterIdentity,
    hosts: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ClusterIdentity {
    Ca(Digest),
    /// No node has answered yet.
    Manifests {
        name: String,
        nodes: AddressesByNode,
    },
}

impl KnownNodes {
    pub fn of(remote: &GitRemote, url: &SshUrl) -> Option<Self> {
        match Self::load(remote) {
            Some(known_nodes) => (known_nodes.url == *url).then_some(known_nodes),
            None => Self::from_fetched_manifests(remote, url),
        }
    }

    pub fn from_answer(url: &SshUrl, host: &str, info: &NodeInfo) -> Self {
        let mut hosts = vec![host.to_owned(), url.host.clone()];
        hosts.extend(similar_hosts(host, Some(&info.node), &info.peers));
        Self::new(url, ClusterIdentity::Ca(info.ca), hosts)
    }

    /// For a new clone. The working tree is not used, because it may be that of another cluster.
    fn from_fetched_manifests(remote: &GitRemote, url: &SshUrl) -> Option<Self> {
        let repo = PathInWorkingTree::discover(&remote.dir).ok()?.repo;
        let revision = repo.resolve(&format!("refs/remotes/{}/main", remote.name)).ok()?;
        let tree = hafen_daemon::read_manifests(&repo, &revision, "").ok()?;
        let spec = hafen_manifest::load(&tree.files, &AgentCatalogue::default()).spec?;
        let nodes: AddressesByNode =
            spec.nodes.iter().map(|(name, node)| (name.to_string(), node.addresses.clone())).collect();
        let node_of_url = nodes.keys().filter(|name| url.host.contains(*name)).max_by_key(|name| name.len());
        let mut hosts = vec![url.host.clone()];
        hosts.extend(similar_hosts(&url.host, node_of_url.map(String::as_str), &nodes));
        Some(Self::new(url, ClusterIdentity::Manifests { name: spec.cluster.name, nodes }, hosts))
    }

    fn new(url: &SshUrl, cluster: ClusterIdentity, mut hosts: Vec<String>) -> Self {
        let mut seen_hosts = BTreeSet::new();
        hosts.retain(|host| seen_hosts.insert(host.clone()));
        Self { url: url.clone(), cluster, hosts }
    }

    /// The hosts in the order in which they are tried.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    pub fn is_same_cluster(&self, info: &NodeInfo) -> bool {
        match &self.cluster {
            ClusterIdentity::Ca(ca) => *ca == info.ca,
            ClusterIdentity::Manifests { name, nodes } => {
                info.cluster.as_ref() == Some(name)
                    && info.peers.iter().any(|(peer, addresses)| nodes.get(peer) == Some(addresses))
            }
        }
    }

    pub fn file(remote: &GitRemote) -> Result<PathBuf, CliError> {
        let git_dir = run_git(&remote.dir, &["rev-parse", "--git-common-dir"])?;
        Ok(remote.dir.join(git_dir.trim_end_matches('\n')).join(format!("hafen/{}.json", remote.name)))
    }

    fn load(remote: &GitRemote) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(Self::file(remote).ok()?).ok()?).ok()
    }

    pub fn store(&self, remote: &GitRemote) -> Result<(), CliError> {
        if Self::load(remote).as_ref() == Some(self) {
            return Ok(());
        }
        let file = Self::file(remote)?;
        if let Some(dir) = file.parent() {
            std::fs::create_dir_all(dir)?;
        }
        Ok(hafen_fs::replace(&file, serde_json::json!(self).to_string().as_bytes(), hafen_fs::FileMode::Default)?)
    }
}

/// The names and addresses of nodes. Those that look like `host`, which leads to `node_of_host`, come first, because the
/// user's ssh configuration and known hosts probably have that form.
fn similar_hosts(host: &str, node_of_host: Option<&str>, nodes: &AddressesByNode) -> Vec<String> {
    let is_address = host.parse::<IpAddr>().is_ok();
    let affixes = if is_address { None } else { node_of_host.and_then(|node| host.split_once(node)) };
    let (prefix, suffix) = affixes.unwrap_or_default();
    let names: Vec<String> = nodes.keys().map(|name| format!("{prefix}{name}{suffix}")).collect();

    let mut ranked_addresses = Vec::new();
    for addresses in nodes.values() {
        let mut addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        addresses.sort_by_key(|address| std::cmp::Reverse(common_prefix_length(address, host)));
        ranked_addresses.extend(addresses.into_iter().enumerate());
    }
    ranked_addresses.sort_by_key(|(rank, _)| *rank);
    let addresses = ranked_addresses.into_iter().map(|(_, address)| address).collect();
    if is_address { [addresses, names].concat() } else { [names, addresses].concat() }
}

fn common_prefix_length(text: &str, other: &str) -> usize {
    text.bytes().zip(other.bytes()).take_while(|(byte, other_byte)| byte == other_byte).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::search::tests::node_info;

    fn url(host: &str) -> SshUrl {
        SshUrl { user: None, host: host.into(), port: None, data_dir: "/d".into() }
    }

    #[test]
    fn other_nodes_are_first_tried_in_the_form_that_has_worked() {
        for (url_host, host, node, expected) in [
            ("n1", "n2", "n2", "n2 n1 n3 10.0.0.1"),
            ("a-n1.example", "a-n1.example", "n1", "a-n1.example a-n2.example a-n3.example 10.0.0.2"),
            ("192.0.2.1", "192.0.2.1", "n1", "192.0.2.1 192.0.2.2 192.0.2.3 10.0.0.2"),
            ("prod", "prod", "n1", "prod n2 n3 10.0.0.2"),
        ] {
            let known_nodes = KnownNodes::from_answer(&url(url_host), host, &node_info(node));
            assert_eq!(known_nodes.hosts()[..4].join(" "), expected);
        }
    }

    #[test]
    fn another_cluster_with_the_same_names_is_recognised() {
        let peers = [("n3".to_owned(), vec![[10, 1, 0, 3].into()])].into();
        let stranger = NodeInfo { ca: Digest::of(b"staging"), peers, ..node_info("n2") };
        let NodeInfo { ca, peers: nodes, .. } = node_info("n1");
        for identity in [ClusterIdentity::Ca(ca), ClusterIdentity::Manifests { name: "prod".into(), nodes }] {
            let known_nodes = KnownNodes::new(&url("n1"), identity, Vec::new());
            assert!(known_nodes.is_same_cluster(&node_info("n2")));
            assert!(!known_nodes.is_same_cluster(&stranger));
        }
    }
}
