//! Stands in for the agents of a simulated cluster: sets the node attributes that they would set.
//!
//! The attributes are written into the simulated state.
//!
//! The agent of a promotable clone sets a promotion score for each replica. A replica that ran when a simulation step
//! began has the data. A replica that started during the step is empty, so it is promoted only if no other replica can
//! be.
//!
//! Agents such as `ocf:pacemaker:ping` report on every node where they run that all is well there.

use hafen_model::{AgentRef, NodeId, NodeSelector, Resource, Rule, Spec};
use hafen_state::{Phase, State};
use std::collections::{BTreeMap, BTreeSet};

/// The promotion score of a replica that has the data.
const IN_SYNC_PROMOTION_SCORE: &str = "100";
/// The promotion score of a replica that has no data yet. Nodes without a replica get it too.
pub(super) const EMPTY_REPLICA_PROMOTION_SCORE: &str = "1";

/// Identifies a replica of a promotable clone by its node and the name of its promotion score attribute.
type PromotionScoreKey = (NodeId, String);

/// Which replicas have the data during one step of a simulation.
#[derive(Debug, Clone)]
pub(super) struct SimulatedReplicas {
    /// The replicas that ran when the simulation step began. Their promotion scores are not changed, because they may
    /// come from a real cluster.
    previously_running: BTreeSet<PromotionScoreKey>,
    /// The replicas that started during the current simulation step, and so have no data yet.
    newly_started: BTreeSet<PromotionScoreKey>,
}

impl SimulatedReplicas {
    pub fn from_state(spec: &Spec, state: &State) -> Self {
        Self { previously_running: running_replicas(spec, state), newly_started: BTreeSet::new() }
    }

    /// Begins the next simulation step. Replicas that started during the previous step now count as having the data.
    pub fn begin_step(&mut self, spec: &Spec, state: &mut State) {
        let current_replicas = Self::from_state(spec, state);
        for stopped_replica in self
            .previously_running
            .union(&self.newly_started)
            .filter(|replica| !current_replicas.previously_running.contains(*replica))
        {
            set_promotion_score(state, stopped_replica, EMPTY_REPLICA_PROMOTION_SCORE);
        }
        for replica in self.newly_started.intersection(&current_replicas.previously_running) {
            set_promotion_score(state, replica, IN_SYNC_PROMOTION_SCORE);
        }
        *self = current_replicas;
    }

    /// Gives newly started replicas the promotion score of a replica without data. Returns whether there were any.
    pub fn score_new_replicas(&mut self, spec: &Spec, state: &mut State) -> bool {
        let previous_count = self.newly_started.len();
        for replica in running_replicas(spec, state).difference(&self.previously_running) {
            if self.newly_started.insert(replica.clone()) {
                set_promotion_score(state, replica, EMPTY_REPLICA_PROMOTION_SCORE);
            }
        }
        self.newly_started.len() > previous_count
    }
}

/// Marks every running replica as having the data.
pub(super) fn score_running_replicas_in_sync(spec: &Spec, state: &mut State) {
    for replica in running_replicas(spec, state) {
        set_promotion_score(state, &replica, IN_SYNC_PROMOTION_SCORE);
    }
    state.suppose().find_replicas_in_sync();
}

fn running_replicas(spec: &Spec, state: &State) -> BTreeSet<PromotionScoreKey> {
    let mut replicas = BTreeSet::new();
    for (name, clone) in spec.clones.iter().filter(|(_, clone)| clone.promotable.is_some()) {
        for member in spec.primitives_of(name) {
            replicas.extend(state.claims_of(member).map(|(key, _)| {
                let number = if clone.globally_unique { key.instance.number } else { None };
                (key.node.clone(), hafen_plan::promotion_attribute_name(member, number))
            }));
        }
    }
    replicas
}

fn set_promotion_score(state: &mut State, (node, attribute): &PromotionScoreKey, value: &str) {
    state.suppose().set_attribute(node, attribute, Some(value));
}

/// Simulates the node attributes that agents such as `ocf:pacemaker:ping` set on the nodes where they run.
#[derive(Debug, Clone, Default)]
pub(super) struct SimulatedAttributes {
    agent_reported_attributes: BTreeSet<(NodeId, String)>,
    /// Attribute values that a simulated fault has set, by node and attribute name. They replace the agent's own value
    /// even after the agent restarts.
    fault_injected_attributes: BTreeMap<(NodeId, String), String>,
}

impl SimulatedAttributes {
    pub fn from_state(spec: &Spec, state: &State) -> Self {
        Self {
            agent_reported_attributes: reported_attributes(spec, state).into_keys().collect(),
            fault_injected_attributes: BTreeMap::new(),
        }
    }

    /// Sets a node attribute to `value` for the rest of the simulation, even if an agent would report another value.
    pub fn force_attribute_value(&mut self, state: &mut State, node: &NodeId, name: &str, value: &str) {
        self.fault_injected_attributes.insert((node.clone(), name.to_owned()), value.to_owned());
        state.suppose().set_attribute(node, name, Some(value));
    }

    /// Sets the attributes of the agents that were started, and removes those of the agents that were stopped. Other
    /// attributes keep their values, which may come from a real cluster. Returns whether anything changed.
    pub fn update(&mut self, spec: &Spec, state: &mut State) -> bool {
        let current_attributes = reported_attributes(spec, state);
        let removed_keys: Vec<&(NodeId, String)> =
            self.agent_reported_attributes.iter().filter(|key| !current_attributes.contains_key(*key)).collect();
        let added_attributes: Vec<_> =
            current_attributes.iter().filter(|(key, _)| !self.agent_reported_attributes.contains(*key)).collect();
        let has_changed = !removed_keys.is_empty() || !added_attributes.is_empty();
        for (node, attribute) in removed_keys {
            state.suppose().set_attribute(node, attribute, None);
        }
        for (key, value) in added_attributes {
            let value = self.fault_injected_attributes.get(key).unwrap_or(value);
            let (node, attribute) = key;
            state.suppose().set_attribute(node, attribute, Some(value));
        }
        self.agent_reported_attributes = current_attributes.into_keys().collect();
        has_changed
    }
}

/// The attributes that the agents report where they run, with their values if all is well.
fn reported_attributes(spec: &Spec, state: &State) -> BTreeMap<(NodeId, String), String> {
    let mut attributes = BTreeMap::new();
    for (name, resource) in &spec.resources {
        let Some((attribute, value)) = node_attribute_set_by(resource) else { continue };
        let running_claims = state.claims_of(name).filter(|(_, claim)| claim.phase == Phase::Running);
        attributes.extend(running_claims.map(|(key, _)| ((key.node.clone(), attribute.clone()), value.clone())));
    }
    attributes
}

/// The node attributes that Location rules read, but that no label, agent or fault sets. Maps each attribute to the
/// first Location that reads it.
pub(super) fn unset_attributes(spec: &Spec, state: &State) -> BTreeMap<String, String> {
    let mut location_by_unset_attribute = BTreeMap::new();
    let agent_reported_attributes: BTreeSet<String> =
        spec.resources.values().filter_map(node_attribute_set_by).map(|(name, _)| name).collect();

    for (location, document) in &spec.locations {
        let NodeSelector::Rule(rule) = &document.nodes else { continue };
        let mut rules = vec![rule];
        while let Some(rule) = rules.pop() {
            match rule {
                Rule::All(operands) | Rule::Any(operands) => rules.extend(operands),
                // Names that start with `#`, such as `#uname`, are built into the planner, so nothing has to set them.
                Rule::Label(comparison)
                    if !comparison.key.starts_with('#')
                        && !agent_reported_attributes.contains(&comparison.key)
                        && !is_set_on_any_node(spec, state, &comparison.key) =>
                {
                    location_by_unset_attribute.entry(comparison.key.clone()).or_insert_with(|| location.clone());
                }
                Rule::Label(_) | Rule::Between(..) | Rule::After(_) | Rule::Before(_) | Rule::Calendar(_) => {}
            }
        }
    }
    location_by_unset_attribute
}

/// Whether some node has a label or an attribute of this name.
fn is_set_on_any_node(spec: &Spec, state: &State, name: &str) -> bool {
    spec.nodes.values().any(|node| node.labels.contains_key(name))
        || state
            .nodes
            .values()
            .any(|node| node.attributes.contains_key(name) || node.permanent_attributes.contains_key(name))
}

/// The attribute that an agent sets if all is well, and its value. None: the agent sets none.
fn node_attribute_set_by(resource: &Resource) -> Option<(String, String)> {
    let AgentRef::Ocf { provider, name } = &resource.agent else { return None };
    let non_empty_param = |name: &str| resource.params.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let multiplier = non_empty_param("multiplier").and_then(|value| value.parse::<i64>().ok()).unwrap_or(1);
    let (attribute, value) = match (provider.as_str(), name.as_str()) {
        ("pacemaker", "ping") => {
            let host_count = non_empty_param("host_list").unwrap_or_default().split_whitespace().count() as i64;
            (non_empty_param("name").unwrap_or("pingd").to_owned(), multiplier.saturating_mul(host_count).to_string())
        }
        ("heartbeat", "ethmonitor") => {
            let name = match non_empty_param("name") {
                Some(name) => name.to_owned(),
                None => format!("ethmonitor-{}", non_empty_param("interface")?),
            };
            (name, multiplier.to_string())
        }
        ("pacemaker", "attribute") => {
            (non_empty_param("name")?.to_owned(), non_empty_param("active_value").unwrap_or("1").to_owned())
        }
        ("pacemaker", "HealthCPU") => ("#health-cpu".to_owned(), "green".to_owned()),
        ("pacemaker", "HealthIOWait") => ("#health-iowait".to_owned(), "green".to_owned()),
        ("pacemaker", "HealthSMART") => ("#health-smart".to_owned(), "green".to_owned()),
        _ => return None,
    };
    Some((attribute, value))
}

#[cfg(test)]
mod tests {
    use super::node_attribute_set_by;
    use crate::{FaultSimulation, healthy_state};
    use expect_test::expect;
    use hafen_model::scenario::{FailedOperation, ScenarioFault};
    use hafen_model::{
        LabelComparison, Location, NodeSelector, OpName, Operator, Promotable, Resource, Role, Rule, Strength,
    };
    use hafen_state::testing::TestCluster;

    /// Five nodes with this many replicas of `db`, one of them promoted.
    fn replicated_cluster(replica_count: u32) -> TestCluster {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3", "n4", "n5"]);
        cluster.add_resources(&["db"]);
        let clone = cluster.add_clone("dbs", "db");
        clone.max = Some(replica_count);
        clone.promotable = Some(Promotable { max: 1, per_node: 1 });
        cluster
    }

    /// The nodes on which `db` has this role.
    fn nodes_in_role(simulation: &FaultSimulation, role: Role) -> Vec<String> {
        let running_resources = simulation.result().running;
        running_resources
            .nodes_of(&"db".into())
            .iter()
            .filter(|(_, actual_role)| *actual_role == role)
            .map(|(node, _)| node.to_string())
            .collect()
    }

    fn lose_primary_node(simulation: &mut FaultSimulation) {
        let primary_nodes = nodes_in_role(simulation, Role::Promoted);
        simulation.step(&[ScenarioFault::NodeDown(primary_nodes[0].as_str().into())]);
    }

    #[test]
    fn the_replica_with_the_data_is_promoted() {
        for is_globally_unique in [false, true] {
            let mut cluster = replicated_cluster(2);
            cluster.spec.clones.get_mut("dbs").unwrap().globally_unique = is_globally_unique;
            let mut simulation = FaultSimulation::new(&cluster.spec, healthy_state(&cluster.spec));
            for _ in 0..2 {
                let unpromoted_nodes = nodes_in_role(&simulation, Role::Unpromoted);
                lose_primary_node(&mut simulation);
                assert_eq!(nodes_in_role(&simulation, Role::Promoted), unpromoted_nodes);
                assert_eq!(nodes_in_role(&simulation, Role::Unpromoted).len(), 1, "a new copy replaces the lost one");
            }
        }
    }

    #[test]
    fn an_empty_replica_is_promoted_if_there_is_no_other() {
        let cluster = replicated_cluster(1);
        let mut simulation = FaultSimulation::new(&cluster.spec, healthy_state(&cluster.spec));
        lose_primary_node(&mut simulation);
        assert_eq!(nodes_in_role(&simulation, Role::Promoted).len(), 1);
    }

    #[test]
    fn a_clone_that_may_be_promoted_nowhere_counts_as_unplaced() {
        let mut cluster = replicated_cluster(2);
        for node in ["n1", "n2", "n3", "n4", "n5"] {
            cluster.add_location("dbs", node, Strength::Forbidden, 0).role = Some(Role::Promoted);
        }
        let mut simulation = FaultSimulation::new(&cluster.spec, healthy_state(&cluster.spec));
        simulation.step(&[]);
        let never_placed = simulation.result().never_placed;
        assert_eq!(never_placed.len(), 1, "{never_placed:?}");
        assert_eq!(never_placed[0].shortfall, crate::AvailabilityShortfall::NotPromoted);
        expect![": db:0 is not promoted on n1: excluded by Location dbs-n1-0; db:1 is not promoted on n2: excluded by Location dbs-n2-1"]
            .assert_eq(&never_placed[0].blockers_text());
    }

    fn resource_with_agent(name: &str, params: &[(&str, &str)]) -> Resource {
        let params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Resource { params, ..Resource::new(name.parse().unwrap()) }
    }

    #[test]
    fn known_agents_set_their_healthy_attribute_values() {
        let attribute_text = |name: &str, params: &[(&str, &str)]| {
            node_attribute_set_by(&resource_with_agent(name, params))
                .map_or_else(String::new, |(attribute, value)| format!("{attribute}={value}"))
        };
        let host_list = ("host_list", "192.0.2.1  192.0.2.2");
        assert_eq!(attribute_text("ocf:pacemaker:ping", &[host_list]), "pingd=2");
        assert_eq!(attribute_text("ocf:pacemaker:ping", &[host_list, ("name", "gw"), ("multiplier", "100")]), "gw=200");
        assert_eq!(attribute_text("ocf:heartbeat:ethmonitor", &[("interface", "eth0")]), "ethmonitor-eth0=1");
        assert_eq!(attribute_text("ocf:pacemaker:attribute", &[("name", "blue"), ("active_value", "yes")]), "blue=yes");
        assert_eq!(attribute_text("ocf:pacemaker:HealthSMART", &[]), "#health-smart=green");
        assert_eq!(attribute_text("ocf:pacemaker:Dummy", &[("name", "blue")]), "");
    }

    #[test]
    fn a_service_runs_only_where_the_gateway_answers() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db", "ping"]);
        *cluster.resource_mut("ping") = resource_with_agent("ocf:pacemaker:ping", &[("host_list", "192.0.2.1")]);
        cluster.add_clone("pings", "ping");
        cluster.add_location("pings", "n3", Strength::Forbidden, 0);
        let gateway_answers = LabelComparison {
            key: "pingd".into(),
            operator: Operator::GreaterOrEqual,
            value: Some("1".into()),
            compare_as: None,
        };
        let location = Location::new("db", NodeSelector::Rule(Rule::Label(gateway_answers)));
        cluster.spec.locations.insert("gateway".into(), location);

        let mut simulation = FaultSimulation::new(&cluster.spec, healthy_state(&cluster.spec));
        assert_eq!(nodes_in_role(&simulation, Role::Started), ["n1"]);
        simulation.step(&[ScenarioFault::NodeDown("n1".into())]);
        assert_eq!(nodes_in_role(&simulation, Role::Started), ["n2"]);
        simulation.step(&[ScenarioFault::NodeUp("n1".into()), ScenarioFault::NodeDown("n2".into())]);
        assert_eq!(nodes_in_role(&simulation, Role::Started), ["n1"], "n3 has no ping");
        let failure_of =
            |operation| ScenarioFault::Fail(FailedOperation { resource: "ping".into(), operation, node: "n1".into() });
        simulation.step(&[failure_of(OpName::Monitor), failure_of(OpName::Start)]);
        assert!(nodes_in_role(&simulation, Role::Started).is_empty(), "nothing tells n1 that the gateway answers");

        let mut simulation = FaultSimulation::new(&cluster.spec, healthy_state(&cluster.spec));
        let ping_fails_on =
            |node: &str| ScenarioFault::Attribute { node: node.into(), name: "pingd".into(), value: "0".into() };
        simulation.step(&[ping_fails_on("n1")]);
        assert_eq!(nodes_in_role(&simulation, Role::Started), ["n2"], "the gateway does not answer n1");
        simulation.step(&[ping_fails_on("n2")]);
        assert!(nodes_in_role(&simulation, Role::Started).is_empty());
        assert!(simulation.result().unset_attributes.is_empty());
    }

    #[test]
    fn an_unset_attribute_is_reported_until_a_fault_sets_it() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["db"]);
        let comparison = LabelComparison {
            key: "site".into(),
            operator: Operator::Equal,
            value: Some("a".into()),
            compare_as: None,
        };
        let rule = Rule::All(vec![Rule::Label(comparison)]);
        cluster.spec.locations.insert("at-a".into(), Location::new("db", NodeSelector::Rule(rule)));
        let mut simulation = FaultSimulation::new(&cluster.spec, healthy_state(&cluster.spec));
        assert_eq!(simulation.result().unset_attributes, [("site".to_owned(), "at-a".to_owned())].into());
        simulation.step(&[ScenarioFault::Attribute { node: "n2".into(), name: "site".into(), value: "a".into() }]);
        assert!(simulation.result().unset_attributes.is_empty());
        assert_eq!(nodes_in_role(&simulation, Role::Started), ["n2"]);
    }
}
