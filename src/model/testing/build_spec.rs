//! Builds specs for tests, simulations and benchmarks. Each call adds one document. This is not a stable interface.

use crate::watchdog::WATCHDOG_AGENT;
use crate::*;
use std::collections::BTreeMap;
use std::time::Duration;

#[doc(hidden)]
impl Spec {
    /// Creates voters with one fencing device each, and no resources.
    pub fn with_voters(nodes: &[&str]) -> Self {
        let mut spec = Self::new(Cluster::new("test"));
        spec.cluster.fencing.max_fences = 3;
        // Short timeouts let the short faults of a test have consequences.
        spec.cluster.detection.suspect_after = Duration::from_millis(1500);
        spec.cluster.watchdog = crate::LeaseTiming::SHORT;
        spec.add_nodes(nodes, NodeRole::Voter);
        spec
    }

    pub fn add_nodes(&mut self, names: &[&str], role: NodeRole) {
        for name in names {
            self.add_node(name, role);
        }
    }

    /// Adds a node with one fencing device.
    pub fn add_node(&mut self, name: &str, role: NodeRole) -> &mut NodeDefinition {
        let device = DeviceId::new(format!("pdu-{name}"));
        let node = NodeDefinition {
            labels: BTreeMap::from([("name".to_owned(), name.to_owned())]),
            fencing: vec![vec![device.clone()]],
            ..NodeDefinition::new(role)
        };
        self.add_device(&device);
        self.nodes.insert(name.into(), node);
        self.nodes.get_mut(name).expect("it was inserted above")
    }

    fn add_device(&mut self, name: &DeviceId) {
        self.devices.insert(name.clone(), FencingDevice::new("fence_dummy"));
    }

    /// Gives a node `device_count` fencing devices. They form one fencing level if `are_in_one_level` is set, and
    /// otherwise one fencing level each.
    pub fn set_fencing_levels(&mut self, node: &str, device_count: usize, are_in_one_level: bool) {
        let names: Vec<DeviceId> =
            (1..=device_count).map(|number| DeviceId::new(format!("pdu{number}-{node}"))).collect();
        for name in &names {
            self.add_device(name);
        }
        if let Some(node) = self.nodes.get_mut(node) {
            node.fencing =
                if are_in_one_level { vec![names] } else { names.into_iter().map(|name| vec![name]).collect() };
        }
    }

    /// Makes the node's own watchdog its only fencing device.
    pub fn use_watchdog(&mut self, node: &str) {
        let name = DeviceId::new(format!("dog-{node}"));
        self.add_device(&name);
        if let Some(device) = self.devices.get_mut(&name) {
            device.agent = WATCHDOG_AGENT.into();
        }
        if let Some(node) = self.nodes.get_mut(node) {
            node.fencing = vec![vec![name]];
        }
    }

    /// Adds a resource of the OCF agent Dummy.
    pub fn add_resource(&mut self, name: &str) -> &mut Resource {
        let operation_settings =
            OperationSettings { interval: Duration::ZERO, timeout: Duration::from_secs(20), on_fail: OnFail::Restart };
        let operations = [OpName::Start, OpName::Stop, OpName::Monitor].map(|op| (op, operation_settings.clone()));
        let resource = Resource {
            params: BTreeMap::from([("state".to_owned(), format!("/run/{name}"))]),
            operations: operations.into(),
            ..Resource::new(AgentRef::Ocf { provider: "pacemaker".into(), name: "Dummy".into() })
        };
        self.resources.insert(name.into(), resource);
        self.resources.get_mut(name).expect("it was inserted above")
    }

    pub fn add_resources(&mut self, names: &[&str]) {
        for name in names {
            self.add_resource(name);
        }
    }

    pub fn add_group(&mut self, name: &str, members: &[&str]) {
        let members = members.iter().map(|member| (*member).into()).collect();
        self.groups.insert(name.into(), Group { members, rank: 0 });
    }

    pub fn add_clone(&mut self, name: &str, resource: &str) -> &mut CloneSpec {
        self.clones.insert(name.into(), CloneSpec::new(resource));
        self.clones.get_mut(name).expect("it was inserted above")
    }

    /// Adds an order constraint: `first` before `then`. Each argument is a resource name, which means the start of that
    /// resource, or `name.Promote` for its promotion.
    pub fn add_order(&mut self, first: &str, then: &str) -> &mut Order {
        let name = format!("{first}-{then}");
        self.orders.insert(name.clone(), Order::new(parse_order_end(first), parse_order_end(then)));
        self.orders.get_mut(&name).expect("it was inserted above")
    }

    pub fn add_colocation(&mut self, resource: &str, with: &str, strength: Strength, weight: u32) -> &mut Colocation {
        let colocation = Colocation { strength, weight, ..Colocation::new(resource, with) };
        let name = format!("{resource}-with-{with}");
        self.colocations.insert(name.clone(), colocation);
        self.colocations.get_mut(&name).expect("it was inserted above")
    }

    pub fn add_location(&mut self, resource: &str, node: &str, strength: Strength, weight: u32) -> &mut Location {
        let nodes = NodeSelector::Names(vec![node.into()]);
        let location = Location { strength, weight, ..Location::new(resource, nodes) };
        let name = format!("{resource}-{node}-{}", self.locations.len());
        self.locations.insert(name.clone(), location);
        self.locations.get_mut(&name).expect("it was inserted above")
    }
}

/// Parses `name` or `name.Action`.
fn parse_order_end(text: &str) -> OrderEnd {
    let (resource, action) = text.split_once('.').unwrap_or((text, "Start"));
    let action = match action {
        "Start" => OrderAction::Start,
        "Stop" => OrderAction::Stop,
        "Promote" => OrderAction::Promote,
        "Demote" => OrderAction::Demote,
        other => panic!("no action {other}"),
    };
    OrderEnd { resource: resource.into(), action }
}
