//! Creates a realistic cluster from a seed, and writes it as a CIB.
//!
//! Most clusters have a past: `crm_simulate` places everything once, often under slightly different constraints, and
//! then something happens: a node is lost or drained, a resource fails, a stop fails, a live migration is cut short.
//! Names do not follow the order of the documents, because some rules of Pacemaker depend on them.
//!
//! `core` clusters have groups, clones, promotable clones and constraints, also on roles. The others have besides:
//! priorities, thresholds, unmanaged and stopped resources, live migration, containers, utilization, discovery and
//! fencing.

use super::history;
use super::outcome::{pacemaker, running};
use super::past::{Past, Route};
use super::rng::Rng;
use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Debug, Clone, Default)]
struct Cluster {
    nodes: Vec<Node>,
    /// Groups, clones and single resources, written as XML.
    resources: String,
    primitives: Vec<Primitive>,
    constraints: Vec<String>,
    options: Vec<(&'static str, String)>,
    defaults: Vec<(&'static str, String)>,
    /// By resource and node.
    past: BTreeMap<(String, String), Past>,
    /// By resource and node: the number of failures that count.
    failures: BTreeMap<(String, String), &'static str>,
    fencing: bool,
}

#[derive(Debug, Clone, Default)]
struct Node {
    name: String,
    lost: bool,
    standby: bool,
    capacity: Option<u64>,
    /// Promotion scores by resource.
    scores: Vec<(String, u64)>,
}

#[derive(Debug, Clone)]
struct Primitive {
    name: String,
    agent: &'static str,
    migrates: bool,
}

/// What a constraint can name.
struct Unit {
    name: String,
    promotable: bool,
    /// The members of a plain group.
    members: Vec<String>,
}

/// None: `crm_simulate` gave no result for the cluster's past.
pub fn cib(seed: u64, all: bool) -> Option<String> {
    let mut rng = Rng::new(seed);
    let mut cluster = Builder { rng: &mut rng, all, cluster: Cluster::default(), names: Vec::new() }.build();
    if rng.chance_percent(80) {
        let mut before = cluster.clone();
        if rng.chance_percent(50) && !before.constraints.is_empty() {
            before.constraints.remove(rng.index_below(before.constraints.len()));
        }
        if rng.chance_percent(20) {
            let node = rng.index_below(before.nodes.len());
            before.nodes[node].standby = true;
        }
        let ran = running(&pacemaker(&before.write()).ok()?).into_iter();
        let known = |name: &str| cluster.primitives.iter().any(|primitive| primitive.name == name);
        let past = |promoted: bool| if promoted { Past::Promoted } else { Past::Runs };
        cluster.past =
            ran.filter(|((name, _), _)| known(name)).map(|(place, promoted)| (place, past(promoted))).collect();
        disturb(&mut cluster, &mut rng, all);
    }
    Some(cluster.write())
}

/// Something happens to the running cluster.
fn disturb(cluster: &mut Cluster, rng: &mut Rng, all: bool) {
    let node = rng.index_below(cluster.nodes.len());
    let places: Vec<(String, String)> = cluster.past.keys().cloned().collect();
    let victim = (!places.is_empty()).then(|| rng.pick(&places).clone());
    match (rng.range(0, 100), victim) {
        (0..25, _) => cluster.nodes[node].standby = true,
        (25..50, _) => cluster.nodes[node].lost = true,
        (50..60, Some(place)) => _ = cluster.failures.insert(place, *rng.pick(&["1", "2", "1000000"])),
        (60..70, Some(place)) if cluster.past[&place] == Past::Runs => {
            cluster.failures.insert(place.clone(), "1");
            cluster.past.insert(place, Past::Failed);
        }
        (70..74, Some(place)) if all && cluster.past[&place] == Past::Runs => {
            cluster.past.insert(place, Past::WillNotStop);
        }
        (74..94, _) if all => cut_migration(cluster, rng, node),
        _ => {}
    }
}

/// A live migration to this node has not come to its end, if anything can migrate there.
fn cut_migration(cluster: &mut Cluster, rng: &mut Rng, node: usize) {
    let to = cluster.nodes[node].name.clone();
    let migrates = |name: &str| cluster.primitives.iter().any(|primitive| primitive.name == name && primitive.migrates);
    let Some((name, from)) = cluster.past.keys().find(|(name, at)| migrates(name) && *at != to).cloned() else {
        return;
    };
    let route = Route { from: from.clone(), to: to.clone() };
    let left = rng.chance_percent(80);
    if left && rng.chance_percent(50) {
        cluster.past.insert((name.clone(), to), Past::Arrived { route: route.clone(), well: rng.chance_percent(50) });
    }
    cluster.past.insert((name, from), Past::Left { route, well: left });
}

struct Builder<'r> {
    rng: &'r mut Rng,
    all: bool,
    cluster: Cluster,
    /// Free names.
    names: Vec<char>,
}

impl Builder<'_> {
    fn build(mut self) -> Cluster {
        self.names = ('a'..='t').collect();
        let nodes = *self.rng.pick(&[2, 3, 3, 3, 4]);
        let capacity = self.all && self.rng.chance_percent(15);
        for number in 1..=nodes {
            let capacity = capacity.then(|| self.rng.range(2, 9));
            self.cluster.nodes.push(Node { name: format!("n{number}"), capacity, ..Node::default() });
        }
        if capacity {
            let strategy = *self.rng.pick(&["utilization", "balanced", "minimal"]);
            self.cluster.options.push(("placement-strategy", strategy.into()));
        }
        self.cluster.fencing = self.all && self.rng.chance_percent(25);
        self.cluster.options.push(("stonith-enabled", self.cluster.fencing.to_string()));
        match *self.rng.pick(&[0, 0, 1, 100, 100, 1000]) {
            0 => {}
            stickiness => self.cluster.defaults.push(("resource-stickiness", stickiness.to_string())),
        }
        let count = self.rng.range(1, 6);
        let units: Vec<Unit> = (0..count).map(|number| self.unit(number)).collect();
        self.locations(&units);
        self.neighbours(&units);
        self.cluster
    }

    fn unit(&mut self, number: u64) -> Unit {
        let mut text = String::new();
        let kind = self.rng.range(0, 127);
        let unit = match kind {
            0..50 => {
                let name = self.primitive(&mut text, "Dummy", false);
                if self.all && self.rng.chance_percent(12) {
                    self.inside(&mut text, &name);
                }
                Unit { name, promotable: false, members: Vec::new() }
            }
            50..80 => {
                let name = self.name("g", number);
                _ = writeln!(text, "<group id=\"{name}\">");
                let members = (0..self.rng.range(2, 4)).map(|_| self.primitive(&mut text, "Dummy", false)).collect();
                text.push_str("</group>\n");
                Unit { name, promotable: false, members }
            }
            _ => {
                let (name, promotable, grouped) = (self.name("k", number), (100..120).contains(&kind), kind >= 120);
                _ = writeln!(text, "<clone id=\"{name}\">");
                let mut meta = vec![("interleave", self.rng.one_in(2).to_string())];
                if self.rng.chance_percent(40) {
                    meta.push(("clone-max", self.rng.range(1, self.cluster.nodes.len() as u64 + 1).to_string()));
                }
                if promotable {
                    meta.push(("promotable", "true".into()));
                }
                values(&mut text, &name, "meta_attributes", &meta);
                if grouped {
                    _ = writeln!(text, "<group id=\"in-{name}\">");
                    (0..2).for_each(|_| _ = self.primitive(&mut text, "Dummy", true));
                    text.push_str("</group>\n");
                } else {
                    let member = self.primitive(&mut text, if promotable { "Stateful" } else { "Dummy" }, true);
                    self.promotion_scores(&member, promotable);
                }
                text.push_str("</clone>\n");
                Unit { name, promotable, members: Vec::new() }
            }
        };
        self.cluster.resources.push_str(&text);
        unit
    }

    /// Like the names of primitives, the names of groups and clones are in no order.
    fn name(&mut self, kind: &str, number: u64) -> String {
        format!("{kind}{}{number}", self.rng.range(1, 10))
    }

    fn promotion_scores(&mut self, member: &str, promotable: bool) {
        for node in &mut self.cluster.nodes {
            if promotable && self.rng.chance_percent(80) {
                node.scores.push((member.to_owned(), *self.rng.pick(&[5, 10, 100, 1000])));
            }
        }
    }

    fn primitive(&mut self, text: &mut String, agent: &'static str, cloned: bool) -> String {
        let name = self.names.swap_remove(self.rng.index_below(self.names.len())).to_string();
        let mut meta = Vec::new();
        let mut on_fail = "";
        if self.all {
            let mut rarely = |percent: u64, name: &'static str, values: &[&str]| {
                if self.rng.chance_percent(percent) {
                    meta.push((name, (*self.rng.pick(values)).to_owned()));
                }
            };
            rarely(5, "is-managed", &["false"]);
            rarely(6, "target-role", &["Stopped"]);
            rarely(10, "priority", &["5", "10"]);
            rarely(10, "migration-threshold", &["1", "3"]);
            if !cloned {
                rarely(15, "allow-migrate", &["true"]);
            }
            if self.rng.chance_percent(8) {
                on_fail = " on-fail=\"block\"";
            }
        }
        _ = writeln!(text, "<primitive id=\"{name}\" class=\"ocf\" provider=\"pacemaker\" type=\"{agent}\">");
        values(text, &name, "meta_attributes", &meta);
        if self.cluster.nodes.iter().any(|node| node.capacity.is_some()) {
            values(text, &name, "utilization", &[("cpu", self.rng.range(1, 5).to_string())]);
        }
        _ = writeln!(text, "<operations>\n<op id=\"{name}-m10\" name=\"monitor\" interval=\"10s\"{on_fail}/>");
        if agent == "Stateful" {
            _ = writeln!(text, "<op id=\"{name}-m11\" name=\"monitor\" interval=\"11s\" role=\"Promoted\"/>");
        }
        text.push_str("</operations>\n</primitive>\n");
        let migrates = meta.iter().any(|(name, _)| *name == "allow-migrate");
        self.cluster.primitives.push(Primitive { name: name.clone(), agent, migrates });
        name
    }

    /// Adds a resource that runs inside another one, such as the check of a service in a virtual machine.
    fn inside(&mut self, text: &mut String, container: &str) {
        let name = self.names.swap_remove(self.rng.index_below(self.names.len())).to_string();
        _ = writeln!(text, "<primitive id=\"{name}\" class=\"ocf\" provider=\"pacemaker\" type=\"Dummy\">");
        values(text, &name, "meta_attributes", &[("container", container.to_owned())]);
        _ = writeln!(text, "<operations>\n<op id=\"{name}-m10\" name=\"monitor\" interval=\"10s\"/>");
        text.push_str("</operations>\n</primitive>\n");
        self.cluster.primitives.push(Primitive { name, agent: "Dummy", migrates: false });
    }

    fn locations(&mut self, units: &[Unit]) {
        for number in 0..*self.rng.pick(&[0, 1, 1, 2, 3]) {
            let unit = self.rng.pick(units);
            let node = &self.rng.pick(&self.cluster.nodes).name;
            let score = self.rng.pick(&["INFINITY", "-INFINITY", "-INFINITY", "100", "50", "-50", "500", "0"]);
            let role = if unit.promotable && self.rng.chance_percent(40) { " role=\"Promoted\"" } else { "" };
            let discovery = match self.all && self.rng.chance_percent(10) {
                true => *self.rng.pick(&[" resource-discovery=\"exclusive\"", " resource-discovery=\"never\""]),
                false => "",
            };
            self.cluster.constraints.push(format!(
                "<rsc_location id=\"l{number}\" rsc=\"{}\" node=\"{node}\" score=\"{score}\"{role}{discovery}/>",
                unit.name
            ));
        }
    }

    /// Colocations and orders. What comes later depends on what comes earlier, so there are no loops.
    fn neighbours(&mut self, units: &[Unit]) {
        if units.len() < 2 {
            return;
        }
        let mut joined = Vec::new();
        for number in 0..*self.rng.pick(&[0, 1, 1, 2, 3]) {
            let (first, then) = self.pair(units.len());
            if joined.contains(&(first, then)) {
                continue;
            }
            joined.push((first, then));
            let (first, then) = (&units[first], &units[then]);
            let of_member = self.rng.chance_percent(10) && !then.members.is_empty();
            let what = if of_member { self.rng.pick(&then.members) } else { &then.name };
            let score = *self.rng.pick(&["INFINITY", "INFINITY", "INFINITY", "-INFINITY", "100", "500", "-100"]);
            let promoted = first.promotable && self.rng.chance_percent(60);
            let with_role = if promoted { " with-rsc-role=\"Promoted\"" } else { "" };
            let role = if then.promotable && self.rng.chance_percent(30) { " rsc-role=\"Promoted\"" } else { "" };
            self.cluster.constraints.push(format!(
                "<rsc_colocation id=\"c{number}\" rsc=\"{what}\" with-rsc=\"{}\" score=\"{score}\"{role}{with_role}/>",
                first.name
            ));
            if self.rng.chance_percent(60) && !score.starts_with('-') {
                let actions = if promoted { " first-action=\"promote\" then-action=\"start\"" } else { "" };
                let kind = *self.rng.pick(&["Mandatory", "Mandatory", "Optional"]);
                self.order(&format!("o{number}"), (&first.name, what), kind, actions);
            }
        }
        if self.rng.chance_percent(25) {
            let (first, then) = self.pair(units.len());
            let kind = *self.rng.pick(&["Mandatory", "Optional", "Serialize"]);
            self.order("last", (&units[first].name, &units[then].name), kind, "");
        }
    }

    /// Two different units, the earlier one first.
    fn pair(&mut self, units: usize) -> (usize, usize) {
        let (one, other) = (self.rng.index_below(units), self.rng.index_below(units - 1));
        let other = other + usize::from(other >= one);
        (one.min(other), one.max(other))
    }

    fn order(&mut self, id: &str, (first, then): (&str, &str), kind: &str, actions: &str) {
        self.cluster
            .constraints
            .push(format!("<rsc_order id=\"{id}\" first=\"{first}\" then=\"{then}\" kind=\"{kind}\"{actions}/>"));
    }
}

impl Cluster {
    fn write(&self) -> String {
        let mut out = "<cib crm_feature_set=\"3.16.1\" validate-with=\"pacemaker-3.8\" epoch=\"9\" num_updates=\"0\" \
                       admin_epoch=\"0\" have-quorum=\"1\" dc-uuid=\"1\">\n<configuration>\n<crm_config>\n"
            .to_owned();
        values(&mut out, "options", "cluster_property_set", &self.options);
        out.push_str("</crm_config>\n<nodes>\n");
        for (node, number) in self.nodes.iter().zip(1..) {
            _ = writeln!(out, "<node id=\"{number}\" uname=\"{}\">", node.name);
            if node.standby {
                values(&mut out, &node.name, "instance_attributes", &[("standby", "on".to_owned())]);
            }
            let capacity = node.capacity.map(|cpu| ("cpu", cpu.to_string()));
            values(&mut out, &node.name, "utilization", capacity.as_slice());
            out.push_str("</node>\n");
        }
        _ = writeln!(out, "</nodes>\n<resources>\n{}", self.resources.trim_end());
        if self.fencing {
            out.push_str("<primitive id=\"fencer\" class=\"stonith\" type=\"fence_xvm\"/>\n");
        }
        _ = writeln!(out, "</resources>\n<constraints>\n{}\n</constraints>", self.constraints.join("\n"));
        if !self.defaults.is_empty() {
            out.push_str("<rsc_defaults>\n");
            values(&mut out, "defaults", "meta_attributes", &self.defaults);
            out.push_str("</rsc_defaults>\n");
        }
        out.push_str("</configuration>\n<status>\n");
        self.nodes.iter().zip(1..).for_each(|(node, id)| self.state(&mut out, node, id));
        out.push_str("</status>\n</cib>\n");
        out
    }

    fn state(&self, out: &mut String, node: &Node, id: usize) {
        let name = &node.name;
        // Without fencing, a lost node counts as switched off.
        let (member, process, join) =
            if node.lost { ("false", "offline", "down") } else { ("true", "online", "member") };
        let expected = if node.lost && !self.fencing { "down" } else { "member" };
        _ = writeln!(
            out,
            "<node_state id=\"{id}\" uname=\"{name}\" in_ccm=\"{member}\" crmd=\"{process}\" join=\"{join}\" \
             expected=\"{expected}\">"
        );
        let mut attributes: Vec<(String, String)> = Vec::new();
        if !node.lost {
            attributes.extend(node.scores.iter().map(|(what, score)| (format!("master-{what}"), score.to_string())));
        }
        for ((what, _), count) in self.failures.iter().filter(|((_, at), _)| at == name) {
            attributes.push((format!("fail-count-{what}#monitor_10000"), (*count).to_owned()));
            attributes.push((format!("last-failure-{what}#monitor_10000"), "1790000000".into()));
        }
        if !attributes.is_empty() {
            _ = writeln!(out, "<transient_attributes id=\"{id}\">");
            values(out, &format!("status-{name}"), "instance_attributes", &attributes);
            out.push_str("</transient_attributes>\n");
        }
        _ = writeln!(out, "<lrm id=\"{id}\">\n<lrm_resources>");
        for (primitive, number) in self.primitives.iter().zip(1..).filter(|_| !node.lost || self.fencing) {
            let past = self.past.get(&(primitive.name.clone(), name.clone()));
            let operations = past.map_or_else(history::stopped, Past::operations);
            history::write(out, &primitive.name, primitive.agent, &operations, 10 * number);
        }
        out.push_str("</lrm_resources>\n</lrm>\n</node_state>\n");
    }
}

/// Writes a set of values, if there are any.
fn values(out: &mut String, owner: &str, kind: &str, values: &[(impl AsRef<str>, String)]) {
    if values.is_empty() {
        return;
    }
    _ = writeln!(out, "<{kind} id=\"{owner}-{kind}\">");
    for (name, value) in values {
        let name = name.as_ref();
        _ = writeln!(out, "<nvpair id=\"{owner}-{name}\" name=\"{name}\" value=\"{value}\"/>");
    }
    _ = writeln!(out, "</{kind}>");
}
