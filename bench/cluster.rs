//! Builds large clusters to measure with: everything runs where it should, and one node has just gone silent.
//!
//! Input: the number of nodes and resources. Output: a spec and the state that the cluster has agreed on. The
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
use hafen::state::Phase;
use hafen::state::testing::TestCluster;
use std::collections::BTreeMap;
use std::time::Duration;

const MEMBERS: usize = 4;

/// Builds the cluster as it is before the node is lost.
struct Builder {
    nodes: Vec<NodeId>,
    documents: u32,
    cluster: TestCluster,
}

/// A cluster of at least two nodes. The last node is silent.
pub fn cluster(nodes: usize, resources: usize) -> TestCluster {
    let mut builder = Builder { nodes: Vec::new(), documents: 0, cluster: TestCluster::new(&[]) };
    builder.cluster.state.now_ms = 1_790_000_100_000;
    builder.cluster.spec.cluster.fencing.when = FenceWhen::Always;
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
    builder.cluster.suspect(builder.nodes[nodes - 1].as_str());
    builder.cluster
}

impl Builder {
    fn node(&mut self, number: usize) {
        let name = format!("node{:03}", number + 1);
        self.cluster.add_node(&name, NodeRole::Voter);
        let node = self.cluster.spec.nodes.get_mut(name.as_str()).expect("it was added above");
        node.labels.insert("zone".to_owned(), zone(number).to_owned());
        self.cluster.sync_node_manifest(&name);
        self.nodes.push(name.into());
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
            self.cluster.add_order(&format!("clone{before}"), &name);
            self.cluster.colocate(&name, &format!("clone{before}"), Strength::Required, 0);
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
        self.cluster.add_order(&under, &name);
        self.cluster.colocate(&name, &under, Strength::Required, 0);
        if number % 2 == 1 {
            self.cluster.colocate(&name, &format!("grp{}", number - 1), Strength::Required, 0);
        }
        if number % 4 == 1 {
            self.cluster.add_order(&format!("grp{}", number - 1), &name);
        }
        self.prefer(&name, number, node);
    }

    fn lone(&mut self, number: usize) {
        let name = format!("lone{number}");
        let node = number % self.nodes.len();
        self.resource(&name, "Dummy");
        self.runs(InstanceId::plain(name.as_str()), node, Role::Started);
        if number % 4 == 1 {
            self.cluster.colocate(&name, &format!("lone{}", number - 1), Strength::Avoid, 1000);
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
        for node in &self.nodes {
            self.cluster.set_probe(name, node.as_str(), MonitorResult::Stopped);
        }
    }

    fn runs(&mut self, instance: InstanceId, node: usize, role: Role) {
        let key = format!("{instance}@{}", self.nodes[node]);
        self.cluster.add_claim(&key, Phase::Running, role);
        self.cluster.add_assignment(&key, role);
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
}

fn zone(node: usize) -> &'static str {
    ["a", "b"][node % 2]
}

fn copies(of: &str, max: Option<u32>, promotable: Option<Promotable>, rank: u32) -> hafen::model::CloneSpec {
    hafen::model::CloneSpec { max, promotable, interleave: true, rank, ..hafen::model::CloneSpec::new(of) }
}
