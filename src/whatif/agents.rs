//! Stands in for the agents of a simulated cluster: sets the node attributes that they would set.
//!
//! Input: a spec and a simulated state. Output: the attributes in that state.
//!
//! A copy of a promotable clone allows its promotion by a score. A copy that ran when a step began has the data. One
//! that the step started is empty, so it is promoted only if no other copy can be.
//!
//! Agents such as `ocf:pacemaker:ping` tell on every node where they run that all is well there.

use hafen_model::{AgentRef, NodeId, NodeSelector, Resource, Rule, Spec};
use hafen_state::{NodeState, Phase, State};
use std::collections::{BTreeMap, BTreeSet};

/// The promotion score of a copy that has the data.
const CAUGHT_UP: &str = "100";
/// The promotion score of an empty copy, and of a node that may get one.
pub(super) const EMPTY: &str = "1";

/// A copy of a promotable clone: its node, and the attribute with its promotion score.
type Copy = (NodeId, String);

/// Which copies have the data during one step of a simulation.
#[derive(Debug, Clone)]
pub(super) struct Copies {
    /// The copies that ran when the step began. They keep their scores, which real agents may have set.
    old: BTreeSet<Copy>,
    /// The copies that the step started.
    new: BTreeSet<Copy>,
}

impl Copies {
    pub fn of(spec: &Spec, state: &State) -> Self {
        Self { old: copies(spec, state), new: BTreeSet::new() }
    }

    /// Begins a step. Since the last one, new copies have caught up.
    pub fn begin_step(&mut self, spec: &Spec, state: &mut State) {
        let now = Self::of(spec, state);
        for gone in self.old.union(&self.new).filter(|copy| !now.old.contains(*copy)) {
            score(state, gone, EMPTY);
        }
        for copy in self.new.intersection(&now.old) {
            score(state, copy, CAUGHT_UP);
        }
        *self = now;
    }

    /// Gives their score to the copies that were just started. Returns whether there are any.
    pub fn greet(&mut self, spec: &Spec, state: &mut State) -> bool {
        let before = self.new.len();
        for copy in copies(spec, state).difference(&self.old) {
            if self.new.insert(copy.clone()) {
                score(state, copy, EMPTY);
            }
        }
        self.new.len() > before
    }
}

/// Lets every copy that runs have the data.
pub(super) fn catch_up(spec: &Spec, state: &mut State) {
    for copy in copies(spec, state) {
        score(state, &copy, CAUGHT_UP);
    }
    catch_up_copies(state);
}

/// Lets the `promoteIf` of all running copies say yes.
pub fn catch_up_copies(state: &mut State) {
    let served: Vec<_> = state.primaries.keys().filter(|resource| state.serving(resource).is_some()).cloned().collect();
    for resource in served {
        let running = state.claims_of(&resource).map(|(key, _)| key.node.clone()).collect();
        state.primaries.entry(resource).or_default().in_sync = running;
    }
}

fn copies(spec: &Spec, state: &State) -> BTreeSet<Copy> {
    let mut found = BTreeSet::new();
    for (name, clone) in spec.clones.iter().filter(|(_, clone)| clone.promotable.is_some()) {
        for member in spec.primitives_of(name) {
            found.extend(state.claims_of(member).map(|(key, _)| {
                let number = key.instance.number.filter(|_| clone.globally_unique);
                let own = number.map_or_else(String::new, |number| format!(":{number}"));
                (key.node.clone(), format!("master-{member}{own}"))
            }));
        }
    }
    found
}

fn score(state: &mut State, (node, attribute): &Copy, value: &str) {
    if let Some(node) = state.nodes.get_mut(node) {
        node.attributes.insert(attribute.clone(), value.to_owned());
    }
}

/// The nodes and attributes that agents report on now.
#[derive(Debug, Clone, Default)]
pub(super) struct Reports {
    told: BTreeSet<(NodeId, String)>,
    /// Values that a fault has set. They outlast a restart of the agent.
    set: BTreeMap<(NodeId, String), String>,
}

impl Reports {
    pub fn of(spec: &Spec, state: &State) -> Self {
        Self { told: reports(spec, state).into_keys().collect(), set: BTreeMap::new() }
    }

    /// Lets an attribute have this value from now on, whichever agent sets it.
    pub fn set(&mut self, state: &mut State, node: &NodeId, name: &str, value: &str) {
        self.set.insert((node.clone(), name.to_owned()), value.to_owned());
        if let Some(node) = state.nodes.get_mut(node) {
            node.attributes.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Sets the attributes of the agents that were started, and removes those of the agents that were stopped. The
    /// others keep their values, which real agents may have set. Returns whether anything changed.
    pub fn update(&mut self, spec: &Spec, state: &mut State) -> bool {
        let now = reports(spec, state);
        let gone: Vec<&(NodeId, String)> = self.told.iter().filter(|report| !now.contains_key(*report)).collect();
        let new: Vec<_> = now.iter().filter(|(report, _)| !self.told.contains(*report)).collect();
        let changed = !gone.is_empty() || !new.is_empty();
        for (node, attribute) in gone {
            if let Some(node) = state.nodes.get_mut(node) {
                node.attributes.remove(attribute);
            }
        }
        for (report, value) in new {
            let value = self.set.get(report).unwrap_or(value);
            let (node, attribute) = report;
            if let Some(node) = state.nodes.get_mut(node) {
                node.attributes.insert(attribute.clone(), value.clone());
            }
        }
        self.told = now.into_keys().collect();
        changed
    }
}

/// The attributes that the agents report where they run, with their values if all is well.
fn reports(spec: &Spec, state: &State) -> BTreeMap<(NodeId, String), String> {
    let mut found = BTreeMap::new();
    for (name, resource) in &spec.resources {
        let Some((attribute, value)) = report_of(resource) else { continue };
        let running = state.claims_of(name).filter(|(_, claim)| claim.phase == Phase::Running);
        found.extend(running.map(|(key, _)| ((key.node.clone(), attribute.clone()), value.clone())));
    }
    found
}

/// The attributes that rules ask for, and that no label, agent or fault sets: each with the first Location that asks.
pub(super) fn unset(spec: &Spec, state: &State) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let reported: BTreeSet<String> = spec.resources.values().filter_map(report_of).map(|(name, _)| name).collect();
    let is_set = |name: &str| {
        let label = spec.nodes.values().any(|node| node.labels.contains_key(name));
        let has = |node: &NodeState| node.attributes.contains_key(name) || node.permanent_attributes.contains_key(name);
        label || reported.contains(name) || state.nodes.values().any(has)
    };
    for (location, document) in &spec.locations {
        let NodeSelector::Rule(rule) = &document.nodes else { continue };
        let mut rules = vec![rule];
        while let Some(rule) = rules.pop() {
            match rule {
                Rule::All(parts) | Rule::Any(parts) => rules.extend(parts),
                // The planner itself knows names such as `#uname`.
                Rule::Label(asked) if !asked.key.starts_with('#') && !is_set(&asked.key) => {
                    found.entry(asked.key.clone()).or_insert_with(|| location.clone());
                }
                Rule::Label(_) | Rule::Between(..) | Rule::After(_) | Rule::Before(_) | Rule::Calendar(_) => {}
            }
        }
    }
    found
}

/// The attribute that an agent sets if all is well, and its value. None: the agent sets none.
fn report_of(resource: &Resource) -> Option<(String, String)> {
    let AgentRef::Ocf { provider, name } = &resource.agent else { return None };
    let param = |name: &str| resource.params.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let multiplier = || param("multiplier").and_then(|value| value.parse::<i64>().ok()).unwrap_or(1);
    let (attribute, value) = match (provider.as_str(), name.as_str()) {
        ("pacemaker", "ping") => {
            let hosts = param("host_list").unwrap_or_default().split_whitespace().count() as i64;
            (param("name").unwrap_or("pingd").to_owned(), multiplier().saturating_mul(hosts).to_string())
        }
        ("heartbeat", "ethmonitor") => {
            let usual = || Some(format!("ethmonitor-{}", param("interface")?));
            (param("name").map(str::to_owned).or_else(usual)?, multiplier().to_string())
        }
        ("pacemaker", "attribute") => (param("name")?.to_owned(), param("active_value").unwrap_or("1").to_owned()),
        ("pacemaker", "HealthCPU") => ("#health-cpu".to_owned(), "green".to_owned()),
        ("pacemaker", "HealthIOWait") => ("#health-iowait".to_owned(), "green".to_owned()),
        ("pacemaker", "HealthSMART") => ("#health-smart".to_owned(), "green".to_owned()),
        _ => return None,
    };
    Some((attribute, value))
}

#[cfg(test)]
mod tests {
    use super::report_of;
    use crate::{Play, healthy};
    use hafen_model::scenario::{FailedOperation, Fault};
    use hafen_model::{
        Comparison, Location, NodeSelector, OpName, Operator, Promotable, Resource, Role, Rule, Strength,
    };
    use hafen_state::testing::World;

    /// Five nodes with this many copies of `db`, one of them promoted.
    fn replicated(copies: u32) -> World {
        let mut w = World::new(&["n1", "n2", "n3", "n4", "n5"]);
        w.resources(&["db"]);
        let clone = w.cloned("dbs", "db");
        clone.max = Some(copies);
        clone.promotable = Some(Promotable { max: 1, per_node: 1 });
        w
    }

    /// The nodes on which `db` has this role.
    fn nodes(play: &Play, role: Role) -> Vec<String> {
        let homes = play.end().homes;
        homes.of(&"db".into()).iter().filter(|(_, is)| *is == role).map(|(node, _)| node.to_string()).collect()
    }

    fn lose_the_promoted(play: &mut Play) {
        let lost = nodes(play, Role::Promoted);
        play.step(&[Fault::NodeDown(lost[0].as_str().into())]);
    }

    #[test]
    fn the_copy_with_the_data_is_promoted() {
        for unique in [false, true] {
            let mut w = replicated(2);
            w.spec.clones.get_mut("dbs").unwrap().globally_unique = unique;
            let mut play = Play::new(&w.spec, healthy(&w.spec));
            for _ in 0..2 {
                let standby = nodes(&play, Role::Unpromoted);
                lose_the_promoted(&mut play);
                assert_eq!(nodes(&play, Role::Promoted), standby);
                assert_eq!(nodes(&play, Role::Unpromoted).len(), 1, "a new copy replaces the lost one");
            }
        }
    }

    #[test]
    fn an_empty_copy_is_promoted_if_there_is_no_other() {
        let w = replicated(1);
        let mut play = Play::new(&w.spec, healthy(&w.spec));
        lose_the_promoted(&mut play);
        assert_eq!(nodes(&play, Role::Promoted).len(), 1);
    }

    #[test]
    fn a_clone_that_may_be_promoted_nowhere_has_no_home() {
        let mut w = replicated(2);
        for node in ["n1", "n2", "n3", "n4", "n5"] {
            w.locate("dbs", node, Strength::Forbidden, 0).role = Some(Role::Promoted);
        }
        let mut play = Play::new(&w.spec, healthy(&w.spec));
        play.step(&[]);
        let never = play.end().never;
        assert_eq!(never.len(), 1, "{never:?}");
        assert_eq!(never[0].lack, crate::Lack::Promoted);
        assert!(never[0].bars.iter().all(|bar| bar.why.contains("is not promoted on")), "{never:?}");
    }

    fn agent(name: &str, params: &[(&str, &str)]) -> Resource {
        let params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Resource { params, ..Resource::new(name.parse().unwrap()) }
    }

    #[test]
    fn agents_report_that_all_is_well() {
        let told = |name: &str, params: &[(&str, &str)]| {
            report_of(&agent(name, params))
                .map_or_else(String::new, |(attribute, value)| format!("{attribute}={value}"))
        };
        let hosts = ("host_list", "192.0.2.1  192.0.2.2");
        assert_eq!(told("ocf:pacemaker:ping", &[hosts]), "pingd=2");
        assert_eq!(told("ocf:pacemaker:ping", &[hosts, ("name", "gw"), ("multiplier", "100")]), "gw=200");
        assert_eq!(told("ocf:heartbeat:ethmonitor", &[("interface", "eth0")]), "ethmonitor-eth0=1");
        assert_eq!(told("ocf:pacemaker:attribute", &[("name", "blue"), ("active_value", "yes")]), "blue=yes");
        assert_eq!(told("ocf:pacemaker:HealthSMART", &[]), "#health-smart=green");
        assert_eq!(told("ocf:pacemaker:Dummy", &[("name", "blue")]), "");
    }

    #[test]
    fn a_service_runs_only_where_the_gateway_answers() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.resources(&["db", "ping"]);
        *w.resource("ping") = agent("ocf:pacemaker:ping", &[("host_list", "192.0.2.1")]);
        w.cloned("pings", "ping");
        w.locate("pings", "n3", Strength::Forbidden, 0);
        let answers = Comparison {
            key: "pingd".into(),
            operator: Operator::GreaterOrEqual,
            value: Some("1".into()),
            compare_as: None,
        };
        let location = Location::new("db", NodeSelector::Rule(Rule::Label(answers)));
        w.spec.locations.insert("gateway".into(), location);

        let mut play = Play::new(&w.spec, healthy(&w.spec));
        assert_eq!(nodes(&play, Role::Started), ["n1"]);
        play.step(&[Fault::NodeDown("n1".into())]);
        assert_eq!(nodes(&play, Role::Started), ["n2"]);
        play.step(&[Fault::NodeUp("n1".into()), Fault::NodeDown("n2".into())]);
        assert_eq!(nodes(&play, Role::Started), ["n1"], "n3 has no ping");
        let fails = |operation| Fault::Fail(FailedOperation { resource: "ping".into(), operation, node: "n1".into() });
        play.step(&[fails(OpName::Monitor), fails(OpName::Start)]);
        assert!(nodes(&play, Role::Started).is_empty(), "nothing tells n1 that the gateway answers");

        let mut play = Play::new(&w.spec, healthy(&w.spec));
        let silent = |node: &str| Fault::Attribute { node: node.into(), name: "pingd".into(), value: "0".into() };
        play.step(&[silent("n1")]);
        assert_eq!(nodes(&play, Role::Started), ["n2"], "the gateway does not answer n1");
        play.step(&[silent("n2")]);
        assert!(nodes(&play, Role::Started).is_empty());
        assert!(play.end().unset.is_empty());
    }

    #[test]
    fn an_attribute_that_nothing_sets_is_told_until_a_fault_sets_it() {
        let mut w = World::new(&["n1", "n2"]);
        w.resources(&["db"]);
        let is =
            Comparison { key: "site".into(), operator: Operator::Equal, value: Some("a".into()), compare_as: None };
        let rule = Rule::All(vec![Rule::Label(is)]);
        w.spec.locations.insert("at-a".into(), Location::new("db", NodeSelector::Rule(rule)));
        let mut play = Play::new(&w.spec, healthy(&w.spec));
        assert_eq!(play.end().unset, [("site".to_owned(), "at-a".to_owned())].into());
        play.step(&[Fault::Attribute { node: "n2".into(), name: "site".into(), value: "a".into() }]);
        assert!(play.end().unset.is_empty());
        assert_eq!(nodes(&play, Role::Started), ["n2"]);
    }
}
