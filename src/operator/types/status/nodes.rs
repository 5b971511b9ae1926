//! The row of a node in `hafen status`.

use hafen_model::NodeRole;
use hafen_model::open_enum::{allow_other_values, none_if_unknown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeView {
    pub name: String,
    /// The role of the node: voter, agent or witness. Null if the node has joined but is not in the manifests.
    #[serde(default, deserialize_with = "none_if_unknown")]
    pub role: Option<NodeRole>,
    pub membership: MembershipView,
    /// When the membership last changed. Null if the node never joined.
    pub since_ms: Option<u64>,
    pub leader: bool,
    /// The boot id with which the node joined.
    pub boot: Option<String>,
    pub version: Option<String>,
    /// The public key (`age1…`) for which to encrypt this node's secrets. Null if the node had no key when it joined
    /// (`hafen keygen`).
    #[serde(default)]
    pub recipient: Option<String>,
    /// The state of each network link from the answering node to this node. Empty for the answering node itself.
    pub links: Vec<LinkView>,
    /// When the answering node last received a heartbeat from this node; the other fields may be outdated since then.
    /// Null if they are current.
    #[serde(default)]
    pub last_known_ms: Option<u64>,
    /// Whether `hafen recover` excluded the node from the cluster. Its heartbeats are ignored, and it needs a new token
    /// to join again.
    #[serde(default)]
    pub left_behind: bool,
    /// Unusual conditions of the node: drained, in maintenance, suspect and why.
    pub notes: Vec<String>,
    /// The fencing levels of the node, in the order in which they are tried.
    #[serde(default)]
    pub fencing: Vec<LevelView>,
}

impl NodeView {
    /// Whether `answering_node`, which built this status, currently receives heartbeats from this node. Always true for
    /// `answering_node` itself.
    pub fn is_heard(&self, answering_node: &str) -> bool {
        self.name == answering_node || self.links.iter().any(LinkView::is_heard)
    }
}

/// One level of a node's fencing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LevelView {
    /// The number of the fencing level, counted from 1.
    pub level: u32,
    pub devices: Vec<String>,
    /// How the level was verified. Null if it was neither tested nor marked as verified.
    pub trust: Option<TrustView>,
}

/// How a fencing level was verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TrustView {
    /// The operator who marked the level as verified, or the event that verified it.
    pub by: String,
    /// The reason that the operator gave. Empty if the fencing level was verified by a successful fence.
    pub reason: String,
    pub at_ms: u64,
}

impl TrustView {
    /// Whether the level has really powered the node off. Otherwise an operator has marked it as verified.
    pub fn is_proven(&self) -> bool {
        self.reason.is_empty()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum MembershipView {
    /// The node is in the manifests, but it never joined.
    Absent,
    Joining,
    Online,
    Suspect,
    Fenced,
    Left,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// One network link to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkView {
    pub node: String,
    /// The number of the link, counted from 0 in the order of the node's addresses.
    pub link: u32,
    pub address: String,
    pub up: bool,
    /// Milliseconds since the last heartbeat on this link. Null if none has arrived.
    pub last_heard_ms: Option<u64>,
    /// How the node's TCP port responds on this link. It is probed only while the node does not respond or lags behind
    /// the log, or while there is no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp: Option<PortView>,
}

impl LinkView {
    /// Whether heartbeats arrive on this link.
    pub fn is_heard(&self) -> bool {
        // A new link counts as up until it has been silent for too long, so also check that it was ever heard.
        self.up && self.last_heard_ms.is_some()
    }
}

/// How the TCP port of a node responds. Earlier values show more signs of life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum PortView {
    /// The daemon answers.
    Open,
    /// The host accepts connections, but the daemon does not answer in time.
    NoAnswer,
    /// The host refuses connections.
    Refused,
    /// An attempt to connect gets no response.
    TimedOut,
    /// The network or a firewall reports that the host cannot be reached.
    Unreachable,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}
