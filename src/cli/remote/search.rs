//! Chooses the node that a command talks to, from the answers of one host after the other.

use crate::print::term;
use hafen_api::client::ClientError;
use hafen_api::types::Health;
use hafen_api::{Client, endpoints};
use hafen_model::Digest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

/// How long a host may take to accept a connection before the next one is tried.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// After this time, any node that has answered is good enough. `hafen status` is needed most when there is no quorum.
const MAX_SEARCH_FOR_QUORUM: Duration = Duration::from_secs(7);

/// What a node says about itself and its cluster. Programs of other releases read its JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NodeInfo {
    pub cluster: Option<String>,
    /// The digest of the CA's certificate. It tells apart clusters whose names are equal.
    pub ca: Digest,
    pub node: String,
    pub has_quorum: bool,
    /// The addresses of the other nodes.
    pub peers: BTreeMap<String, Vec<IpAddr>>,
}

impl NodeInfo {
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        let status = client.call(endpoints::STATUS).await?;
        let mut peers = BTreeMap::new();
        for node in status.nodes.into_iter().filter(|node| node.name != status.node) {
            peers.insert(node.name, node.links.iter().filter_map(|link| link.address.parse().ok()).collect());
        }
        Ok(Self {
            cluster: status.cluster,
            ca: Digest::of(&client.bytes(endpoints::CA.path()).await?),
            node: status.node,
            has_quorum: status.health != Health::NoQuorum,
            peers,
        })
    }
}

pub(super) struct ReachedNode<Session> {
    pub host: String,
    pub info: NodeInfo,
    pub session: Session,
}

pub(super) struct NodeSearch<'a, Session> {
    avoided_node: Option<&'a str>,
    best: Option<ReachedNode<Session>>,
    failures: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Suitability {
    NoQuorum,
    Avoided,
    Suitable,
}

impl<'a, Session> NodeSearch<'a, Session> {
    pub fn new(avoided_node: Option<&'a str>) -> Self {
        Self { avoided_node, best: None, failures: Vec::new() }
    }

    pub fn record(&mut self, host: &str, result: Result<(NodeInfo, Session), impl Display>) {
        match result {
            Ok((info, session)) if Some(self.suitability(&info)) > self.best_suitability() => {
                self.best = Some(ReachedNode { host: host.to_owned(), info, session });
            }
            Ok(_) => {}
            Err(error) => self.failures.push(format!("{host}: {error}")),
        }
    }

    pub fn is_done(&self, elapsed: Duration) -> bool {
        self.best_suitability().is_some_and(|best| best == Suitability::Suitable || elapsed >= MAX_SEARCH_FOR_QUORUM)
    }

    /// Tells the user who has answered. `hint` is for the case that nobody has.
    pub fn finish(self, hint: String) -> Result<ReachedNode<Session>, ClientError> {
        let Some(reached) = self.best else {
            let reason = format!("cannot use any node of the cluster\n  {}", self.failures.join("\n  "));
            return Err(ClientError::NotConnected { reason, hint });
        };
        let cluster = reached.info.cluster.as_deref().unwrap_or("without manifests");
        term::print_stderr(&term::dim(&format!("cluster {cluster}, through {}", reached.info.node)));
        Ok(reached)
    }

    fn best_suitability(&self) -> Option<Suitability> {
        self.best.as_ref().map(|best| self.suitability(&best.info))
    }

    fn suitability(&self, info: &NodeInfo) -> Suitability {
        if !info.has_quorum {
            Suitability::NoQuorum
        } else if self.avoided_node == Some(&info.node) {
            Suitability::Avoided
        } else {
            Suitability::Suitable
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A node of the cluster `prod`, whose nodes n1 to n3 have two networks.
    pub fn node_info(node: &str) -> NodeInfo {
        let addresses = |number| vec![[10, 0, 0, number].into(), [192, 0, 2, number].into()];
        let mut peers: BTreeMap<_, _> = (1..=3).map(|number| (format!("n{number}"), addresses(number))).collect();
        peers.remove(node);
        NodeInfo { cluster: Some("prod".into()), ca: Digest::of(b"prod"), node: node.into(), has_quorum: true, peers }
    }

    #[test]
    fn a_node_without_a_quorum_or_one_to_be_fenced_is_the_last_resort() {
        let answer = |node, has_quorum| Ok::<_, &str>((NodeInfo { has_quorum, ..node_info(node) }, ()));
        let mut search = NodeSearch::new(Some("n2"));
        search.record("a", Err("off"));
        assert!(!search.is_done(Duration::MAX));
        search.record("b", answer("n1", false));
        assert!(search.is_done(MAX_SEARCH_FOR_QUORUM));
        search.record("c", answer("n2", true));
        assert!(!search.is_done(Duration::ZERO));
        search.record("d", answer("n3", true));
        assert!(search.is_done(Duration::ZERO));
        assert_eq!(search.finish(String::new()).unwrap().host, "d");
    }
}
