//! Builds large clusters to measure with: everything runs where it should, and one node has just gone silent.
//!
//! Input: the number of nodes and resources. Output: a [`Spec`] and the [`State`] that the cluster has agreed on. The
//! same numbers give the same cluster. Of the resources, 70 % are in groups of four, 2 % are clones with a copy on
//! every node, 1 % are promotable clones with two copies, and the rest stand alone.
//!
//! Constraints:
//! - Each clone starts after the clone before it and runs with it.
//! - Every group starts after a clone and runs with it.
//! - Every second group runs with its neighbour; every fourth also starts after it.
//! - A fifth of the groups and lone resources prefer their node, a tenth prefer a zone.
//! - Every fourth lone resource avoids its neighbour.
//!
//! Every node has reported on every resource: it holds a claim, or a probe found the resource stopped.

use hafen::model::*;
use hafen::state::{
    AssignedPlacement, Assignment, Claim, ClaimKey, Membership, NodeState, Phase, Probe, ProbeKey, State,
    StoredNodeManifest, Suspicion,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const MEMBERS: usize = 4;

pub struct Cluster {
    pub spec: Spec,
    pub state: State,
}

/// Builds the cluster as it is before the node is lost.
struct Builder {
    nodes: Vec<NodeId>,
    documents: u32,
    cluster: Cluster,
}

/// A cluster of at least two nodes. The last node is silent.
pub fn cluster(nodes: usize, resources: usize) -> Cluster {
    let mut builder =
        Builder { nodes: Vec::new(), documents: 0, cluster: Cluster { spec: empty(), state: State::default() } };
    builder.cluster.state.now_ms = 1_790_000_100_000;
    builder.cluster.state.index = LogIndex(10);
    for number in 0..nodes {
        builder.node(number);
    }
    let clones = (resources / 50).max(1);
    let promotables = (resources / 100).max(1);
    let groups = resources * 7 / 10 / MEMBERS;
    let lone = resources.saturating_sub(clones + promotables + groups * MEMBERS);
    (0..clones).for_each(|number| builder.clone(number));
    (0..promotables).for_each(|number| builder.promotable(number));
    (0..groups).for_each(|number| builder.group(number, clones));
    (0..lone).for_each(|number| builder.lone(number));
    builder.probe();
    builder.lose_last();
    builder.cluster
}

impl Builder {
    fn node(&mut self, number: usize) {
        let name = NodeId::new(format!("node{:03}", number + 1));
        let device = DeviceId::new(format!("pdu-{name}"));
        let described = FencingDevice::new("fence_dummy");
        let node = NodeDefinition {
            labels: BTreeMap::from([("zone".to_owned(), zone(number).to_owned())]),
            fencing: vec![vec![device.clone()]],
            ..NodeDefinition::new(NodeRole::Voter)
        };
        let document =
            StoredNodeManifest { node: node.clone(), devices: BTreeMap::from([(device.clone(), described.clone())]) };
        let state = NodeState {
            membership: Membership::Online,
            incarnation: Incarnation { boot: BootId::new(format!("boot-of-{name}")), counter: 1 },
            joined_at: LogIndex(1),
            since_ms: 0,
            addresses: Vec::new(),
            port: 7443,
            version: String::new(),
            feature_level: 1,
            recipient: None,
            attributes: BTreeMap::new(),
            permanent_attributes: BTreeMap::new(),
            fenced_boots: Default::default(),
            contradicted_boots: Default::default(),
            restarting: false,
            suspicion: None,
            last_suspicion: 0,
            document: Some(Arc::new(document)),
            listed: true,
            fence_times_ms: Vec::new(),
            bad_devices: Default::default(),
            watchdog: None,
            lease_expired_boot: None,
        };
        self.cluster.spec.nodes.insert(name.clone(), node);
        self.cluster.spec.devices.insert(device, described);
        self.cluster.state.nodes.insert(name.clone(), state);
        self.nodes.push(name);
    }

    fn clone(&mut self, number: usize) {
        let (name, inner) = (format!("clone{number}"), format!("base{number}"));
        self.resource(&inner, "Dummy");
        let clone = copies(&inner, None, None, self.rank());
        self.cluster.spec.clones.insert(name.as_str().into(), clone);
        for node in 0..self.nodes.len() {
            self.runs(InstanceId::numbered(inner.as_str(), node as u32), node, Role::Started);
        }
        if let Some(before) = number.checked_sub(1) {
            self.follow(&format!("clone{before}"), &name);
            self.with(&name, &format!("clone{before}"), Strength::Required, 0);
        }
    }

    /// Adds a promotable clone. The first of these clones is promoted on the node that will be lost.
    fn promotable(&mut self, number: usize) {
        let (name, inner) = (format!("ms{number}"), format!("db{number}"));
        self.resource(&inner, "Stateful");
        let clone = copies(&inner, Some(2), Some(Promotable { max: 1, per_node: 1 }), self.rank());
        self.cluster.spec.clones.insert(name.as_str().into(), clone);
        let count = self.nodes.len();
        let homes =
            [((2 * number + count - 1) % count, Role::Promoted, "10"), (2 * number % count, Role::Unpromoted, "5")];
        for (copy, (node, role, score)) in homes.into_iter().enumerate() {
            self.runs(InstanceId::numbered(inner.as_str(), copy as u32), node, role);
            if let Some(state) = self.cluster.state.nodes.get_mut(&self.nodes[node]) {
                state.attributes.insert(format!("master-{inner}"), score.to_owned());
            }
        }
    }

    /// Adds a group. Two neighbouring groups share a node.
    fn group(&mut self, number: usize, clones: usize) {
        let name = format!("grp{number}");
        let members: Vec<String> = (0..MEMBERS).map(|member| format!("{name}-m{member}")).collect();
        let node = number / 2 % self.nodes.len();
        for member in &members {
            self.resource(member, "Dummy");
            self.runs(InstanceId::plain(member.as_str()), node, Role::Started);
        }
        let members = members.iter().map(|member| member.as_str().into()).collect();
        let group = Group { members, rank: self.rank() };
        self.cluster.spec.groups.insert(name.as_str().into(), group);
        let under = format!("clone{}", number % clones);
        self.follow(&under, &name);
        self.with(&name, &under, Strength::Required, 0);
        if number % 2 == 1 {
            self.with(&name, &format!("grp{}", number - 1), Strength::Required, 0);
        }
        if number % 4 == 1 {
            self.follow(&format!("grp{}", number - 1), &name);
        }
        self.prefer(&name, number, node);
    }

    fn lone(&mut self, number: usize) {
        let name = format!("lone{number}");
        let node = number % self.nodes.len();
        self.resource(&name, "Dummy");
        self.runs(InstanceId::plain(name.as_str()), node, Role::Started);
        if number % 4 == 1 {
            self.with(&name, &format!("lone{}", number - 1), Strength::Avoid, 1000);
        }
        self.prefer(&name, number, node);
    }

    /// The rank of the next document.
    fn rank(&mut self) -> u32 {
        self.documents += 1;
        self.documents
    }

    fn resource(&mut self, name: &str, agent: &str) {
        let monitor = |interval| OperationSettings {
            interval: Duration::from_secs(interval),
            timeout: Duration::from_secs(20),
            on_fail: OnFail::Restart,
        };
        let resource = Resource {
            operations: [(OpName::Start, monitor(0)), (OpName::Stop, monitor(0)), (OpName::Monitor, monitor(10))]
                .into(),
            failure: FailurePolicy { threshold: 3, timeout: Duration::ZERO },
            stickiness: 100,
            rank: self.rank(),
            ..Resource::new(AgentRef::Ocf { provider: "pacemaker".into(), name: agent.into() })
        };
        self.cluster.spec.resources.insert(name.into(), resource);
    }

    fn runs(&mut self, instance: InstanceId, node: usize, role: Role) {
        let definition =
            InstanceDefinition { resource: self.cluster.spec.resources[&instance.resource].clone(), clone: None };
        let digest = definition.resource.identity_digest();
        self.cluster.state.definitions.entry(digest).or_insert_with(|| Arc::new(definition));
        // Share the names in memory, as they are after reading a file.
        let resource = self.cluster.spec.resources.get_key_value(&instance.resource).map(|(name, _)| name.clone());
        let instance = InstanceId { resource: resource.unwrap_or(instance.resource), number: instance.number };
        let node = self.nodes[node].clone();
        let claim = Claim {
            incarnation: self.cluster.state.nodes[&node].incarnation.clone(),
            epoch: Epoch(1),
            definition: digest,
            phase: Phase::Running,
            role,
            granted_at: LogIndex(3),
            changed_at: LogIndex(3),
            since_ms: 0,
            after: Vec::new(),
            found_by_probe: false,
            failure: None,
        };
        let key = ClaimKey { instance: instance.clone(), node: node.clone() };
        self.cluster.state.claims.insert(key, claim);
        let reason = Reason::Placed;
        let to = AssignedPlacement { node, role, reason, after: Vec::new(), after_promote: Vec::new() };
        self.cluster.state.assignment.insert(instance, Assignment { to, index: LogIndex(2), since_ms: 0 });
    }

    fn follow(&mut self, first: &str, then: &str) {
        let end = |name: &str| OrderEnd { resource: name.into(), action: OrderAction::Start };
        self.cluster.spec.orders.insert(format!("{then}-after-{first}"), Order::new(end(first), end(then)));
    }

    fn with(&mut self, what: &str, with: &str, strength: Strength, weight: u32) {
        let colocation = Colocation { strength, weight, ..Colocation::new(what, with) };
        self.cluster.spec.colocations.insert(format!("{what}-with-{with}"), colocation);
    }

    fn prefer(&mut self, name: &str, number: usize, node: usize) {
        let nodes = match number % 10 {
            0 | 5 => NodeSelector::Names(vec![self.nodes[node].clone()]),
            7 => NodeSelector::Labels(BTreeMap::from([("zone".to_owned(), zone(node).to_owned())])),
            _ => return,
        };
        let location = Location { strength: Strength::Preferred, weight: 50, ..Location::new(name, nodes) };
        self.cluster.spec.locations.insert(format!("{name}-prefers"), location);
    }

    fn probe(&mut self) {
        let Cluster { spec, state } = &mut self.cluster;
        for (name, resource) in &spec.resources {
            let identity = InstanceDefinition { resource: resource.clone(), clone: None }.resource.identity_digest();
            let holders: Vec<NodeId> = state.claims_of(name).map(|(key, _)| key.node.clone()).collect();
            for (node, info) in state.nodes.iter().filter(|(node, _)| !holders.contains(node)) {
                let probe = Probe {
                    incarnation: info.incarnation.clone(),
                    identity,
                    reading: MonitorResult::Stopped,
                    recorded_at: LogIndex(5),
                    text: String::new(),
                };
                state.probes.insert(ProbeKey { resource: name.clone(), node: node.clone() }, probe);
            }
        }
    }

    fn lose_last(&mut self) {
        let last = self.nodes.last().and_then(|name| self.cluster.state.nodes.get_mut(name));
        if let Some(node) = last {
            node.membership = Membership::Suspect;
            let boot = node.incarnation.boot.clone();
            node.suspicion = Some(Suspicion { number: 1, boot, since_ms: 0, reason: "silent".into() });
        }
    }
}

fn zone(node: usize) -> &'static str {
    ["a", "b"][node % 2]
}

fn copies(of: &str, max: Option<u32>, promotable: Option<Promotable>, rank: u32) -> hafen::model::CloneSpec {
    hafen::model::CloneSpec { max, promotable, interleave: true, rank, ..hafen::model::CloneSpec::new(of) }
}

fn empty() -> Spec {
    let mut spec = Spec::new(hafen::model::Cluster::new("large"));
    spec.cluster.fencing.max_fences = 3;
    spec.cluster.fencing.when = FenceWhen::Always;
    spec
}
