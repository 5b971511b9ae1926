//! What the status of the cluster and its problems are computed from.

use crate::types::{LinkView, NodeLag, ProblemKind, SignatureView, VerdictView};
use hafen_model::{BootId, DeviceId, InstanceId, NodeId, Spec};
use hafen_state::node_local::{DeviceCheckResult, UncommittedInstancePhase};
use hafen_state::pair::TieObstacle;
use hafen_state::port::Leadership;
use hafen_state::{ClaimKey, Membership, State};
use std::collections::{BTreeMap, BTreeSet};

/// What the local node knows that is not in the Raft log. The log receives no entries while there is no quorum.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnreplicatedLocalState {
    /// Since when this node has received no Raft log entries, in ms since 1970. None if its log is up to date.
    pub log_stalled_since_ms: Option<u64>,
    /// The phase changes of local instances that this node could not commit to the log.
    pub uncommitted: BTreeMap<ClaimKey, UncommittedInstancePhase>,
    /// The nodes that send heartbeats, but do not keep up with the log. They may include this node.
    pub lags: Vec<NodeLag>,
    /// Whether this node has learnt that the cluster continues without it.
    pub is_excluded: bool,
    /// Whether this node has learnt that its peer has continued alone too.
    pub are_both_alone: bool,
    /// A peer with which this node disagrees about the keys, while no other one answers.
    pub refusing_peer: Option<NodeId>,
    /// Why this node of a pair does not continue without its lost peer.
    pub tie_obstacle: Option<TieObstacle>,
    /// The nodes that another peer hears.
    pub heard_by_peers: BTreeSet<NodeId>,
    /// The pairs of peers that do not hear each other. This node hears both.
    pub cuts_between_peers: BTreeSet<(NodeId, NodeId)>,
}

/// The data from which the status of the cluster is built.
#[derive(Debug, Clone, Copy)]
pub struct StatusInput<'a> {
    pub state: &'a State,
    pub leadership: &'a Leadership,
    /// The local node, which builds the status.
    pub node: &'a NodeId,
    pub links: &'a [LinkView],
    /// The current boot id of each node, according to its heartbeats. After a reboot this is newer than the boot id in
    /// the log.
    pub boots: &'a BTreeMap<NodeId, BootId>,
    pub verdicts: &'a BTreeMap<InstanceId, VerdictView>,
    /// The problems and warnings that the daemon has found, such as untested fencing levels.
    pub conditions: &'a [ProblemKind],
    /// The results of this node's last checks of fencing devices.
    pub device_checks: &'a BTreeMap<DeviceId, DeviceCheckResult>,
    pub unreplicated_state: &'a UnreplicatedLocalState,
    pub wall_ms: u64,
    /// The signature of the target, if this node knows it.
    pub signature: Option<&'a SignatureView>,
}

impl StatusInput<'_> {
    /// The spec of the target. None before the first push.
    pub(crate) fn spec(&self) -> Option<&Spec> {
        self.state.spec().map(|spec| &**spec)
    }

    /// The current time for the status: the later of the wall clock and the time in the Raft log. The time in the log
    /// advances only with new entries.
    pub(crate) fn now_ms(&self) -> u64 {
        self.state.now_ms.max(self.wall_ms)
    }

    /// Whether the log still counts a previous boot of a node as online. The node's claims are then out of date.
    pub(crate) fn has_rebooted(&self, node: &str) -> bool {
        let Some(member) = self.state.nodes.get(node) else { return false };
        let Some(current_boot) = self.boots.get(node) else { return false };
        member.membership == Membership::Online && member.incarnation.boot != *current_boot
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leadership.leader.is_some()
    }
}
