//! Builds small clusters for tests from short texts such as `db@n1`.
//!
//! This module is public because the tests of other crates use it. It is not a stable interface.

use super::{
    Assignment, Claim, ClaimFailure, ClaimKey, FEATURE_LEVEL, FailureKind, FenceAttempt, Membership, NodeState,
    OperationHistory, Override, OverrideKind, OverrideScope, Phase, PowerOnAfterFenceState, Probe, ProbeKey, State,
    StoredNodeManifest, Suspicion,
};
use hafen_model::*;
use std::sync::Arc;

/// A spec and a state that belong together.
#[derive(Clone)]
pub struct TestCluster {
    pub spec: Spec,
    pub state: State,
}

/// Shows only the fields that tests vary, so that the output of a failed property is readable.
impl std::fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (name, node) in &self.state.nodes {
            writeln!(f, "{name} {:?} {:?}", node.membership, node.attributes)?;
        }
        for (name, resource) in &self.spec.resources {
            writeln!(
                f,
                "{name} sticky {} priority {} {:?} managed {}",
                resource.stickiness, resource.priority, resource.target_role, resource.managed
            )?;
        }
        writeln!(f, "{:?}\n{:?}", self.spec.groups, self.spec.clones)?;
        writeln!(f, "{:?}\n{:?}\n{:?}", self.spec.orders, self.spec.colocations, self.spec.locations)?;
        for (key, claim) in &self.state.claims {
            writeln!(
                f,
                "{key} {:?} {:?} {:?}",
                claim.phase,
                claim.role,
                claim.failure.as_ref().map(|failure| failure.kind)
            )?;
        }
        for (key, history) in &self.state.history {
            writeln!(f, "{key} failed {} moved {}", history.fail_count, history.moved)?;
        }
        let overrides: Vec<_> =
            self.state.overrides.values().map(|override_| (&override_.scope, &override_.kind)).collect();
        writeln!(f, "fencing {} {overrides:?}", self.spec.cluster.fencing.enabled)
    }
}

/// Parses `name` or `name:number`.
pub fn instance_id(text: &str) -> InstanceId {
    text.parse().unwrap()
}

/// Parses `instance@node`.
pub fn claim_key(text: &str) -> ClaimKey {
    let (instance, node) = text.split_once('@').unwrap();
    ClaimKey { instance: instance_id(instance), node: node.into() }
}

pub fn incarnation(node: &str) -> Incarnation {
    Incarnation { boot: BootId::new(format!("boot-{node}")), counter: 1 }
}

impl TestCluster {
    /// A cluster of online nodes with one fencing device each, and no resources.
    pub fn new(nodes: &[&str]) -> Self {
        let spec = Spec::with_voters(&[]);
        let state = State { feature_level: FEATURE_LEVEL, now_ms: 1_000_000, index: LogIndex(10), ..State::default() };
        let mut cluster = Self { spec, state };
        for node in nodes {
            cluster.add_node(node, NodeRole::Voter);
        }
        cluster
    }

    pub fn add_node(&mut self, name: &str, role: NodeRole) -> &mut Self {
        self.spec.add_node(name, role);
        let node_state = NodeState {
            membership: Membership::Online,
            joined_at: LogIndex(1),
            port: 7443,
            feature_level: FEATURE_LEVEL,
            listed: true,
            ..NodeState::new(&incarnation(name))
        };
        self.state.nodes.insert(name.into(), node_state);
        self.sync_node_manifest(name);
        self
    }

    /// Copies the node's `Node` manifest from the spec into the state, as happens when a commit becomes the target.
    pub fn sync_node_manifest(&mut self, name: &str) {
        let node = self.spec.nodes[name].clone();
        let devices = self.spec.devices.clone();
        self.state.nodes.get_mut(name).unwrap().document = Some(Arc::new(StoredNodeManifest { node, devices }));
    }

    pub fn set_fencing_levels(&mut self, node: &str, levels: usize) -> &mut Self {
        let device = DeviceId::new(format!("pdu-{node}"));
        self.spec.nodes.get_mut(node).unwrap().fencing = vec![vec![device]; levels];
        self.sync_node_manifest(node);
        self
    }

    /// Adds resources. Every node has reported that they do not run there.
    pub fn add_resources(&mut self, names: &[&str]) -> &mut Self {
        self.spec.add_resources(names);
        self.probe_all()
    }

    pub fn resource_mut(&mut self, name: &str) -> &mut Resource {
        self.spec.resources.get_mut(name).unwrap()
    }

    pub fn add_health_check(&mut self, name: &str) -> &mut HealthCheck {
        let file_set = Arc::make_mut(&mut self.spec.files).sets.entry(FileSetId::Resource(name.into())).or_default();
        file_set.health.insert(HealthCheck::new(HealthCheckMethod::Tcp("127.0.0.1:80".into())))
    }

    pub fn probe_all(&mut self) -> &mut Self {
        let nodes: Vec<NodeId> = self.state.nodes.keys().cloned().collect();
        let resources: Vec<ResourceId> = self.spec.resources.keys().cloned().collect();
        for node in &nodes {
            for resource in &resources {
                self.set_probe(resource.as_str(), node.as_str(), MonitorResult::Stopped);
            }
        }
        self
    }

    pub fn set_probe(&mut self, resource: &str, node: &str, reading: MonitorResult) -> &mut Self {
        let probe = Probe {
            incarnation: self.state.nodes[node].incarnation.clone(),
            identity: self.spec.resources[resource].identity_digest(),
            reading,
            recorded_at: LogIndex(5),
            text: String::new(),
        };
        self.state.probes.insert(ProbeKey { resource: resource.into(), node: node.into() }, probe);
        self
    }

    pub fn remove_probe(&mut self, resource: &str, node: &str) -> &mut Self {
        self.state.probes.remove(&ProbeKey { resource: resource.into(), node: node.into() });
        self
    }

    pub fn add_group(&mut self, name: &str, members: &[&str]) -> &mut Self {
        self.spec.add_group(name, members);
        self
    }

    pub fn add_clone(&mut self, name: &str, primitive: &str) -> &mut hafen_model::CloneSpec {
        self.spec.add_clone(name, primitive)
    }

    /// Adds an ordering constraint: `first` comes before `then`. Each is a resource name with an optional action, such
    /// as `db.Promote`.
    pub fn add_order(&mut self, first: &str, then: &str) -> &mut Order {
        self.spec.add_order(first, then)
    }

    pub fn colocate(
        &mut self,
        resource: &str,
        other_resource: &str,
        strength: Strength,
        weight: u32,
    ) -> &mut Colocation {
        self.spec.add_colocation(resource, other_resource, strength, weight)
    }

    pub fn add_location(&mut self, resource: &str, node: &str, strength: Strength, weight: u32) -> &mut Location {
        self.spec.add_location(resource, node, strength, weight)
    }

    /// Adds claims and assignments for `instance@node`. The instances run, started with the current definition.
    pub fn add_running(&mut self, keys: &[&str]) -> &mut Self {
        for key_text in keys {
            let key = claim_key(key_text);
            let is_promotable =
                self.spec.clone_of(&key.instance.resource).is_some_and(|(_, clone)| clone.promotable.is_some());
            let role = if is_promotable { Role::Unpromoted } else { Role::Started };
            self.add_claim(key_text, Phase::Running, role);
            self.add_assignment(key_text, role);
        }
        self
    }

    pub fn add_promoted(&mut self, key_text: &str) -> &mut Self {
        self.add_claim(key_text, Phase::Running, Role::Promoted);
        self.add_assignment(key_text, Role::Promoted)
    }

    pub fn add_claim(&mut self, key_text: &str, phase: Phase, role: Role) -> &mut Claim {
        let key = claim_key(key_text);
        let digest = match self.spec.resources.get(&key.instance.resource) {
            Some(resource) => {
                let digest = resource.identity_digest();
                let definition = InstanceDefinition { resource: resource.clone(), clone: None };
                self.state.definitions.insert(digest, Arc::new(definition));
                digest
            }
            None => Digest::default(),
        };
        let claim = Claim {
            incarnation: self.state.nodes[&key.node].incarnation.clone(),
            epoch: Epoch(1),
            definition: digest,
            phase,
            role,
            granted_at: LogIndex(3),
            changed_at: LogIndex(3),
            since_ms: 0,
            after: Vec::new(),
            found_by_probe: false,
            failure: None,
        };
        self.remove_probe(key.instance.resource.as_str(), key.node.as_str());
        self.state.claims.insert(key.clone(), claim);
        self.state.claims.get_mut(&key).unwrap()
    }

    pub fn add_assignment(&mut self, key_text: &str, role: Role) -> &mut Self {
        let key = claim_key(key_text);
        let placement = crate::AssignedPlacement {
            node: key.node,
            role,
            reason: Reason::Placed,
            after: Vec::new(),
            after_promote: Vec::new(),
        };
        self.state.assignment.insert(key.instance, Assignment { to: placement, index: LogIndex(2), since_ms: 0 });
        self
    }

    pub fn add_failure(&mut self, key_text: &str, kind: FailureKind) -> &mut ClaimFailure {
        let failure = ClaimFailure {
            action: ActionKind::Monitor,
            kind,
            at_ms: self.state.now_ms,
            text: "monitor failed".into(),
            blocked: false,
            fence: false,
        };
        self.state.claims.get_mut(&claim_key(key_text)).unwrap().failure.insert(failure)
    }

    pub fn add_history(&mut self, key_text: &str, fail_count: u32) -> &mut OperationHistory {
        let history = OperationHistory {
            at_ms: self.state.now_ms,
            duration_ms: 1,
            fail_count,
            last_failure_ms: self.state.now_ms,
            last_failure: "failed".into(),
            ..OperationHistory::new(ActionKind::Monitor, ExecStatus::Exited(1))
        };
        self.state.history.insert(claim_key(key_text), history);
        self.state.history.get_mut(&claim_key(key_text)).unwrap()
    }

    pub fn suspect(&mut self, node: &str) -> &mut Self {
        let node_state = self.state.nodes.get_mut(node).unwrap();
        node_state.membership = Membership::Suspect;
        let boot = node_state.incarnation.boot.clone();
        node_state.suspicion =
            Some(Suspicion { number: 1, boot, since_ms: self.state.now_ms, reason: "silent".into() });
        self
    }

    pub fn add_fence_attempt(&mut self, node: &str, level: u32, executor: &str) -> &mut FenceAttempt {
        let attempt_id = AttemptId(self.state.attempts.len() as u64 + 1);
        let attempt = FenceAttempt {
            node: node.into(),
            boot: self.state.nodes[node].incarnation.boot.clone(),
            level,
            devices: Vec::new(),
            executor: incarnation(executor),
            executor_node: executor.into(),
            action: FencingAction::Reboot,
            started_ms: self.state.now_ms - 1_000 + attempt_id.0,
            deadline_ms: self.state.now_ms + 60_000,
            reason: String::new(),
            outcome: None,
            ended_ms: 0,
            switch_on: PowerOnAfterFenceState::NotWanted,
        };
        self.state.attempts.insert(attempt_id, attempt);
        self.state.attempts.get_mut(&attempt_id).unwrap()
    }

    pub fn add_override(&mut self, scope: OverrideScope, kind: OverrideKind) -> &mut Override {
        let override_id = OverrideId(self.state.overrides.len() as u64 + 1);
        let override_ =
            Override { scope, kind, by: "root".into(), reason: "a test".into(), since_ms: 0, expires_ms: None };
        self.state.last_override = override_id;
        self.state.overrides.insert(override_id, override_);
        self.state.overrides.get_mut(&override_id).unwrap()
    }

    /// Stores the definitions of the resources in the state, as a push does.
    pub fn store_definitions(&mut self) -> &mut Self {
        self.state.store_target_definitions(&self.spec);
        self
    }

    pub fn drain(&mut self, node: &str) -> &mut Self {
        self.add_override(OverrideScope::Node(node.into()), OverrideKind::Drain);
        self
    }

    pub fn set_attribute(&mut self, node: &str, name: &str, value: &str) -> &mut Self {
        self.state.nodes.get_mut(node).unwrap().attributes.insert(name.into(), value.into());
        self
    }
}
