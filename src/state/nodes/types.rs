//! What the state stores about nodes: their membership, their boots and the attempts to fence them.

use crate::FenceOutcome;
use crate::apply::ApplyContext;
use hafen_model::{
    BootId, DeviceId, Digest, FencingAction, FencingDevice, FencingPolicy, Incarnation, LeaseTiming, LogIndex,
    NodeDefinition, NodeId, Spec, WatchdogInfo,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node that is a member, or was one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    pub membership: Membership,
    pub incarnation: Incarnation,
    /// The index of the log entry in which the node last joined. Probes that began earlier are refused.
    pub joined_at: LogIndex,
    pub since_ms: u64,
    /// The addresses that the node reported when it joined. Addresses in its `Node` document take precedence.
    pub addresses: Vec<std::net::IpAddr>,
    pub port: u16,
    pub version: String,
    pub feature_level: u32,
    /// The age public key for which this node's secrets are encrypted, as the node reported when it joined.
    pub recipient: Option<String>,
    /// Attributes that agents set (`crm_attribute`). They are deleted when the boot ends.
    pub attributes: BTreeMap<String, String>,
    /// Attributes that agents set with `--lifetime forever`.
    pub permanent_attributes: BTreeMap<String, String>,
    /// Boots that were proven off. They can never join or hold claims again.
    #[serde(rename = "burnt")]
    pub fenced_boots: BTreeSet<BootId>,
    /// Boots that sent heartbeats after they had been proven off.
    #[serde(rename = "contradicted")]
    pub contradicted_boots: BTreeSet<BootId>,
    /// The node's daemon announced that it restarts. False again after its next `Join`.
    pub restarting: bool,
    pub suspicion: Option<Suspicion>,
    /// The sequence number of the last suspicion of this node. A `ClearSuspicion` command names this number, so a late
    /// command cannot end a newer suspicion.
    pub last_suspicion: u64,
    /// The node's newest `Node` manifest, with its fencing devices. It stays here after it was removed from git, so
    /// that the node can still be fenced.
    pub document: Option<Arc<StoredNodeManifest>>,
    /// Whether the target has a `Node` manifest for this node.
    pub listed: bool,
    /// When this node was fenced within the last hour.
    #[serde(rename = "fenced_ms")]
    pub fence_times_ms: Vec<u64>,
    /// Fencing devices that this node could not use at its last check. Deleted when the boot ends.
    pub bad_devices: BTreeMap<DeviceId, UnusableDevice>,
    /// The watchdog that the node has armed in its current boot, with the timing of its lease.
    pub watchdog: Option<WatchdogReport>,
    /// The last boot that was proven off because its watchdog lease expired. The machine may still be on: if it stopped
    /// all resources in time, its watchdog did not fire.
    #[serde(rename = "lease_over")]
    pub lease_expired_boot: Option<BootId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Membership {
    /// The node has joined, but a fencing attempt against it is still open.
    Joining,
    Online,
    /// The node's heartbeats are missing. It may still run all its resources.
    Suspect,
    /// The node's boot is proven off.
    Fenced,
    /// The node left by itself, and nothing ran there.
    Left,
}

impl Membership {
    /// The name of this membership in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "Joining",
            Self::Online => "Online",
            Self::Suspect => "Suspect",
            Self::Fenced => "Fenced",
            Self::Left => "Left",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    pub number: u64,
    pub boot: BootId,
    pub since_ms: u64,
    pub reason: String,
}

/// A boot of a node whose disk lost data or was restored from a backup. The cluster ignores its reports and fences the
/// node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootWithDiskRollback {
    pub boot: BootId,
    #[serde(rename = "why")]
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub term: u64,
    /// True until the leader's first `Tick`, which may advance the cluster's shared clock to the leader's wall clock.
    pub may_set_clock: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredNodeManifest {
    pub node: NodeDefinition,
    pub devices: BTreeMap<DeviceId, FencingDevice>,
}

/// What a node reports about its armed watchdog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchdogReport {
    /// The kind, identity and timeout of the watchdog device.
    #[serde(rename = "facts")]
    pub device: WatchdogInfo,
    /// The timing of the watchdog lease that the node uses. It can differ from the manifests until the node has applied
    /// a change.
    pub timing: LeaseTiming,
}

/// A fencing device that failed its check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnusableDevice {
    pub since_ms: u64,
    #[serde(rename = "why")]
    pub reason: String,
}

/// One attempt to switch off one boot of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceAttempt {
    pub node: NodeId,
    pub boot: BootId,
    /// The index into the node's fencing levels, from 0.
    pub level: u32,
    pub devices: Vec<DeviceId>,
    /// The daemon that runs the fence agents.
    pub executor: Incarnation,
    pub executor_node: NodeId,
    pub action: FencingAction,
    pub started_ms: u64,
    pub deadline_ms: u64,
    pub reason: String,
    pub outcome: Option<FenceOutcome>,
    pub ended_ms: u64,
    /// Whether the node must be switched on again after this attempt, and the result of that.
    #[serde(rename = "on")]
    pub switch_on: PowerOnAfterFenceState,
}

impl FenceAttempt {
    /// Whether this attempt is against this node and has no result yet.
    pub fn is_open_against(&self, node: &NodeId) -> bool {
        self.node == *node && self.outcome.is_none()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PowerOnAfterFenceState {
    NotWanted,
    /// The node is switched on as soon as the result of the attempt is committed.
    Wanted,
    Done,
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FencingLevelVerificationKey {
    pub node: NodeId,
    pub level: u32,
    /// The digest of the agents and non-secret parameters of the fencing level's devices.
    pub digest: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingLevelVerification {
    pub by: String,
    /// How the operator knows that the fencing level works. Empty if a successful fencing proved it.
    pub reason: String,
    pub at_ms: u64,
}

impl NodeState {
    /// Whether the cluster may have started anything on this node. Witnesses never run resources.
    pub fn may_run_resources(&self) -> bool {
        self.document.as_ref().is_none_or(|document| document.node.role.runs_resources())
    }

    /// Whether a commit has removed the document of this node.
    pub fn was_removed(&self) -> bool {
        self.document.is_some() && !self.listed
    }

    /// A node that joins for the first time. Only its incarnation is known.
    pub fn new(incarnation: &Incarnation) -> Self {
        Self {
            membership: Membership::Joining,
            incarnation: incarnation.clone(),
            joined_at: LogIndex(0),
            since_ms: 0,
            addresses: Vec::new(),
            port: 0,
            version: String::new(),
            feature_level: 0,
            recipient: None,
            attributes: Default::default(),
            permanent_attributes: Default::default(),
            fenced_boots: Default::default(),
            contradicted_boots: Default::default(),
            restarting: false,
            suspicion: None,
            last_suspicion: 0,
            document: None,
            listed: false,
            fence_times_ms: Vec::new(),
            bad_devices: BTreeMap::new(),
            watchdog: None,
            lease_expired_boot: None,
        }
    }

    /// Whether this boot can never join again: it is proven off, or its machine was replaced by another one with the
    /// same node name.
    pub fn has_boot_ended(&self, boot: &BootId) -> bool {
        self.fenced_boots.iter().any(|fenced| fenced.is_same_boot(boot))
            || boot.machine_number() < self.incarnation.boot.machine_number()
    }

    /// Updates the stored `Node` manifest from a spec. If the spec has none, the old manifest stays, so that the node
    /// can still be fenced.
    pub(crate) fn update_node_manifest(&mut self, spec: &Spec, name: &NodeId) {
        self.listed = spec.nodes.contains_key(name);
        if let Some(document) = StoredNodeManifest::from_spec(spec, name) {
            self.document = Some(document);
        }
    }

    /// Whether the node's current suspicion has this number and is against this boot.
    pub(crate) fn has_suspicion(&self, number: u64, boot: &BootId) -> bool {
        self.suspicion.as_ref().is_some_and(|suspicion| suspicion.number == number && suspicion.boot == *boot)
    }

    pub(crate) fn mark_joined(&mut self, ctx: &ApplyContext<'_>, incarnation: Incarnation, membership: Membership) {
        self.membership = membership;
        self.incarnation = incarnation;
        self.joined_at = ctx.index;
        self.since_ms = ctx.at_ms;
        self.suspicion = None;
        self.restarting = false;
    }

    pub(crate) fn clear_suspicion(&mut self, at_ms: u64) {
        self.membership = Membership::Online;
        self.suspicion = None;
        self.since_ms = at_ms;
    }

    /// Begins a new suspicion against this boot.
    pub(crate) fn mark_suspect(&mut self, boot: &BootId, at_ms: u64, reason: &str) {
        self.last_suspicion += 1;
        self.membership = Membership::Suspect;
        self.since_ms = at_ms;
        self.suspicion = Some(Suspicion {
            number: self.last_suspicion,
            boot: boot.clone(),
            since_ms: at_ms,
            reason: reason.to_owned(),
        });
    }

    /// Makes the log refuse all commands that were decided about the current suspicion so far.
    pub(crate) fn renumber_suspicion(&mut self) {
        self.last_suspicion += 1;
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.number = self.last_suspicion;
        }
    }

    /// How many fencings of this node count towards `maxFences`.
    pub fn recent_fences(&self, now_ms: u64) -> usize {
        self.fence_times_ms.iter().filter(|fenced_ms| FencingPolicy::is_recent_fence(**fenced_ms, now_ms)).count()
    }
}

impl StoredNodeManifest {
    /// Looks up a node in a spec, together with the devices of its fencing levels. None if the spec has no such node.
    pub fn from_spec(spec: &Spec, name: &NodeId) -> Option<Arc<Self>> {
        let node = spec.nodes.get(name)?;
        let devices = node.fencing.iter().flatten();
        let devices = devices.filter_map(|name| Some((name.clone(), spec.devices.get(name)?.clone()))).collect();
        Some(Arc::new(Self { node: node.clone(), devices }))
    }
}
