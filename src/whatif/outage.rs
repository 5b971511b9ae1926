//! Works out how long each service can be down at most, after it fails or after its node is lost.
//!
//! Input: a spec. Output: for every resource two sums with all their addends. They assume the worst case: every
//! operation needs its full time-out, every fencing level except the last fails, and everything that the resource needs
//! must be started first.
//!
//! - The node is lost: `suspectAfter` + fencing + the longest chain of starts that ends with the resource.
//! - The resource fails, or another one that it needs: interval and time-out of the monitor + the longest chain of
//!   stops that ends with the failed resource + fencing, if a failed stop causes it + the chain of starts. Of several
//!   monitors the slowest counts, because a failure may be one that only the deep monitor sees.
//!
//! This is an upper limit, not a forecast. `hafen plan` gives forecasts from measured times. The limit holds only if
//! another node can run the resource; `survey` checks that. A resource that no node can run is down without end. Clones
//! that are not promotable have no sum, because the service is not down while another copy runs. A promotable clone has
//! the sum for its promotion.

use super::healthy::healthy;
use super::homes::{Homeless, without_home};
use super::links::{Broken, Proof, proof, reach, working_levels};
use hafen_model::{Clone as CloneSpec, NodeId, OnFail, OpName, OrderAction, OrderStrength, ResourceId, Spec, duration};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// The longest times that a resource can be down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    pub resource: ResourceId,
    pub node_lost: Worst,
    pub fails: Worst,
    /// Whether no node can run it, even if nothing is lost.
    pub homeless: bool,
}

impl Outage {
    /// The longer of the two times.
    pub fn worst(&self) -> &Worst {
        match (&self.node_lost, &self.fails) {
            (Worst::Endless(_), _) => &self.node_lost,
            (Worst::Within(_), Worst::Endless(_)) => &self.fails,
            (Worst::Within(lost), Worst::Within(fails)) if lost.total() >= fails.total() => &self.node_lost,
            (Worst::Within(_), Worst::Within(_)) => &self.fails,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Worst {
    Within(Sum),
    /// The service stays down until an operator acts. The text gives the reason.
    Endless(String),
}

/// Times that follow each other, each with its description.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sum(pub Vec<(Duration, String)>);

impl Sum {
    pub fn total(&self) -> Duration {
        self.0.iter().fold(Duration::ZERO, |sum, (time, _)| sum.saturating_add(*time))
    }
}

impl fmt::Display for Sum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addends: Vec<String> =
            self.0.iter().map(|(time, what)| format!("{} {what}", duration::format(*time))).collect();
        write!(f, "{} = {}", addends.join(" + "), duration::format(self.total()))
    }
}

impl fmt::Display for Worst {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Within(sum) => sum.fmt(f),
            Self::Endless(why) => write!(f, "until an operator acts: {why}"),
        }
    }
}

/// The longest times for every resource that can be down as a whole, in order of name.
pub fn outages(spec: &Spec) -> Vec<Outage> {
    let chains = Chains::of(spec);
    let fencing = fencing(spec);
    let without = without_home(spec, &healthy(spec), &reach(spec, &Broken::default()));
    let without: BTreeMap<&ResourceId, &Homeless> = without.iter().map(|one| (&one.resource, one)).collect();
    let whole = spec.resources.keys().filter(|resource| match chains.clones.get(resource) {
        Some(clone) => clone.promotable.is_some() || without.contains_key(resource),
        None => true,
    });
    let outage = |resource: &ResourceId| {
        let (node_lost, fails) = match without.get(resource) {
            Some(homeless) => {
                let endless = Worst::Endless(format!("it has no home{}", homeless.reasons()));
                (endless.clone(), endless)
            }
            None => (node_lost(spec, &chains, &fencing, resource), fails(&chains, &fencing, resource)),
        };
        Outage { resource: resource.clone(), node_lost, fails, homeless: without.contains_key(resource) }
    };
    whole.map(outage).collect()
}

fn node_lost(spec: &Spec, chains: &Chains<'_>, fencing: &Worst, resource: &ResourceId) -> Worst {
    let fencing = match fencing {
        Worst::Within(sum) => sum.0.clone(),
        Worst::Endless(why) => return Worst::Endless(why.clone()),
    };
    let mut sum = Sum(vec![(spec.cluster.detection.suspect_after, "suspectAfter".into())]);
    sum.0.extend(fencing);
    sum.0.extend(chains.starts(resource, Cause::NodeLost));
    Worst::Within(sum)
}

fn fails(chains: &Chains<'_>, fencing: &Worst, resource: &ResourceId) -> Worst {
    let failed = match chains.failures.get(resource) {
        Some(Failure::Unwatched(failed)) => return Worst::Endless(format!("no monitor watches {failed}")),
        Some(Failure::Watched { failed, .. }) => *failed,
        None => return Worst::Within(Sum::default()),
    };
    let Some(Watch { interval, timeout, name }) = chains.watch(failed) else { return Worst::Within(Sum::default()) };
    let mut sum = Sum(vec![(interval, format!("until the {name} of {failed}")), (timeout, "its time-out".to_owned())]);
    sum.0.extend(chains.stops(failed));
    let fences = chains.down.get(failed).is_some_and(|down| down.fences);
    match fencing {
        Worst::Within(fencing) if fences => sum.0.extend(fencing.0.iter().cloned()),
        Worst::Endless(why) if fences => return Worst::Endless(format!("a stop may fail, and {why}")),
        Worst::Within(_) | Worst::Endless(_) => {}
    }
    sum.0.extend(chains.starts(resource, Cause::Fails));
    Worst::Within(sum)
}

/// The time until the slowest node is proven off.
fn fencing(spec: &Spec) -> Worst {
    let nothing = BTreeSet::new();
    let mut slowest = Sum::default();
    for node in spec.resource_nodes() {
        let sum = match proof(spec, node, &nothing) {
            Proof::None(why) => return Worst::Endless(format!("nothing proves {node} off: {why}")),
            Proof::ByItself => Sum(vec![(spec.cluster.watchdog.lease_ttl, format!("leaseTtl of {node}"))]),
            Proof::Attempt => attempts(spec, node),
        };
        if sum.total() > slowest.total() {
            slowest = sum;
        }
    }
    Worst::Within(slowest)
}

fn attempts(spec: &Spec, node: &NodeId) -> Sum {
    let levels = working_levels(spec, node, &BTreeSet::new()).len();
    let name = |level: usize| match levels {
        1 => format!("fencing of {node}"),
        _ => format!("fencing of {node}, level {}", level + 1),
    };
    Sum((0..levels).map(|level| (spec.cluster.fencing.timeout, name(level))).collect())
}

fn time(spec: &Spec, resource: &ResourceId, operation: OpName) -> Duration {
    let default = |op: OpName| spec.resources.get(resource).and_then(|document| document.operations.get(&op));
    default(operation).or_else(|| default(OpName::Start)).map_or(Duration::ZERO, |operation| operation.timeout)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    NodeLost,
    Fails,
}

/// The order in which resources must start, with the longest chain to each. Every resource is looked at once: its chain
/// is its own time and the longest chain before it.
struct Chains<'a> {
    spec: &'a Spec,
    needs: BTreeMap<&'a ResourceId, Vec<&'a ResourceId>>,
    needed_by: BTreeMap<&'a ResourceId, Vec<&'a ResourceId>>,
    /// All resources, each after those that it needs. Resources in a cycle are missing.
    sorted: Vec<&'a ResourceId>,
    clones: BTreeMap<&'a ResourceId, &'a CloneSpec>,
    up: [BTreeMap<&'a ResourceId, Link<'a>>; 2],
    down: BTreeMap<&'a ResourceId, Link<'a>>,
    failures: BTreeMap<&'a ResourceId, Failure<'a>>,
}

/// The end of a longest chain.
#[derive(Clone, Copy, Default)]
struct Link<'a> {
    total: Duration,
    before: Option<&'a ResourceId>,
    /// A failed stop in this chain fences the node.
    fences: bool,
}

/// The failure, of a resource or of one that it needs, that takes longest.
#[derive(Clone, Copy)]
enum Failure<'a> {
    Unwatched(&'a ResourceId),
    Watched { fences: bool, total: Duration, failed: &'a ResourceId },
}

impl<'a> Failure<'a> {
    fn or_worse(self, other: Self) -> Self {
        match (self, other) {
            (Self::Unwatched(a), Self::Unwatched(b)) => Self::Unwatched(a.min(b)),
            (Self::Unwatched(_), Self::Watched { .. }) => self,
            (Self::Watched { .. }, Self::Unwatched(_)) => other,
            (Self::Watched { fences: f, total: t, failed: a }, Self::Watched { fences: g, total: u, failed: b }) => {
                if (f, t, std::cmp::Reverse(a)) >= (g, u, std::cmp::Reverse(b)) { self } else { other }
            }
        }
    }
}

/// The monitor that takes longest to notice a failure.
struct Watch {
    interval: Duration,
    timeout: Duration,
    name: &'static str,
}

/// How many addends of a chain are named at each end. The rest becomes one addend.
const MOST_NAMED: usize = 6;

impl<'a> Chains<'a> {
    fn of(spec: &'a Spec) -> Self {
        let mut chains = Self {
            spec,
            needs: BTreeMap::new(),
            needed_by: BTreeMap::new(),
            sorted: Vec::new(),
            clones: spec.clones_by_resource(),
            up: Default::default(),
            down: BTreeMap::new(),
            failures: BTreeMap::new(),
        };
        for group in spec.groups.values() {
            group.members.windows(2).for_each(|pair| chains.add(&pair[0], &pair[1]));
        }
        let up = |action: OrderAction| matches!(action, OrderAction::Start | OrderAction::Promote);
        for order in spec.orders.values().filter(|order| order.strength == OrderStrength::Required) {
            for first in std::iter::once(&order.first).chain(&order.or) {
                let ends = (spec.primitives_of(&first.resource), spec.primitives_of(&order.then.resource));
                if let (Some(first_end), Some(then)) = (ends.0.last(), ends.1.first())
                    && up(first.action)
                    && up(order.then.action)
                {
                    chains.add(first_end, then);
                }
            }
        }
        chains.sort();
        chains.add_up();
        chains
    }

    fn add(&mut self, first: &'a ResourceId, then: &'a ResourceId) {
        self.needs.entry(then).or_default().push(first);
        self.needed_by.entry(first).or_default().push(then);
    }

    fn sort(&mut self) {
        let mut open: BTreeMap<&ResourceId, usize> =
            self.spec.resources.keys().map(|name| (name, self.needs.get(name).map_or(0, Vec::len))).collect();
        let mut ready: Vec<&'a ResourceId> =
            self.spec.resources.keys().filter(|name| !self.needs.contains_key(*name)).collect();
        while let Some(name) = ready.pop() {
            self.sorted.push(name);
            for later in self.needed_by.get(name).into_iter().flatten() {
                if let Some(left) = open.get_mut(*later) {
                    *left -= 1;
                    if *left == 0 {
                        ready.push(later);
                    }
                }
            }
        }
    }

    fn add_up(&mut self) {
        type Links<'a> = BTreeMap<&'a ResourceId, Link<'a>>;
        let longest = |links: &Links<'a>, near: Option<&Vec<&'a ResourceId>>| {
            let known = near.into_iter().flatten().filter_map(|name| Some((*name, *links.get(name)?)));
            known.max_by_key(|(_, link)| link.total)
        };
        for (place, cause) in [Cause::NodeLost, Cause::Fails].into_iter().enumerate() {
            let mut up = Links::new();
            for name in &self.sorted {
                let before = longest(&up, self.needs.get(name));
                let own: Duration = self.own(name, cause).iter().map(|(time, _)| *time).sum();
                let total = before.map_or(Duration::ZERO, |(_, link)| link.total) + own;
                up.insert(name, Link { total, before: before.map(|(name, _)| name), fences: false });
            }
            self.up[place] = up;
        }
        let mut down = Links::new();
        for name in self.sorted.iter().rev() {
            let before = longest(&down, self.needed_by.get(name));
            let stop = self.spec.resources.get(*name).and_then(|document| document.operations.get(&OpName::Stop));
            let fences = stop.is_some_and(|stop| stop.on_fail == OnFail::Fence);
            let (total, earlier) = before.map_or((Duration::ZERO, false), |(_, link)| (link.total, link.fences));
            let total = total + time(self.spec, name, OpName::Stop);
            down.insert(name, Link { total, before: before.map(|(name, _)| name), fences: fences || earlier });
        }
        self.down = down;
        let mut failures: BTreeMap<&ResourceId, Failure<'a>> = BTreeMap::new();
        for name in &self.sorted {
            let stops = self.down.get(name).copied().unwrap_or_default();
            let own = match self.watch(name) {
                None => Failure::Unwatched(name),
                Some(Watch { interval, timeout, .. }) => {
                    Failure::Watched { fences: stops.fences, total: interval + timeout + stops.total, failed: name }
                }
            };
            let needed = self.needs.get(name).into_iter().flatten().filter_map(|name| failures.get(name).copied());
            let worst = needed.fold(own, Failure::or_worse);
            failures.insert(name, worst);
        }
        self.failures = failures;
    }

    /// None: nothing watches the resource.
    fn watch(&self, name: &ResourceId) -> Option<Watch> {
        let document = self.spec.resources.get(name)?;
        let usual =
            [OpName::Monitor, OpName::MonitorPromoted].into_iter().filter_map(|op| document.operations.get(&op));
        let usual = usual.map(|op| Watch { interval: op.interval, timeout: op.timeout, name: "monitor" });
        let deep = self.spec.depths.get(name).and_then(|depths| depths.deep);
        let deep = deep.map(|op| Watch { interval: op.interval, timeout: op.timeout, name: "deep monitor" });
        usual.chain(deep).filter(|op| !op.interval.is_zero()).max_by_key(|op| op.interval + op.timeout)
    }

    /// The longest chain of starts that ends with this resource.
    fn starts(&self, resource: &'a ResourceId, cause: Cause) -> Vec<(Duration, String)> {
        self.chain(&self.up[cause as usize], resource, "starts", |name| self.own(name, cause))
    }

    /// The longest chain of stops that ends with this resource. Resources that need it stop first.
    fn stops(&self, resource: &'a ResourceId) -> Vec<(Duration, String)> {
        self.chain(&self.down, resource, "stops", |name| {
            vec![(time(self.spec, name, OpName::Stop), format!("stop of {name}"))]
        })
    }

    /// The addends of a chain: all of a short one, else the first and the last ones and the sum of the others.
    fn chain(
        &self,
        links: &BTreeMap<&'a ResourceId, Link<'a>>,
        last: &'a ResourceId,
        what: &str,
        own: impl Fn(&ResourceId) -> Vec<(Duration, String)>,
    ) -> Vec<(Duration, String)> {
        let mut names = vec![last];
        while let Some(before) = names.last().and_then(|name| links.get(*name)?.before) {
            if names.len() == 2 * MOST_NAMED {
                let rest = links.get(before).map_or(Duration::ZERO, |link| link.total);
                let named = names.iter().rev().flat_map(|name| own(name));
                return std::iter::once((rest, format!("the {what} before"))).chain(named).collect();
            }
            names.push(before);
        }
        names.iter().rev().flat_map(|name| own(name)).collect()
    }

    fn own(&self, name: &ResourceId, cause: Cause) -> Vec<(Duration, String)> {
        let start = || (time(self.spec, name, OpName::Start), format!("start of {name}"));
        let promote = || (time(self.spec, name, OpName::Promote), format!("promote of {name}"));
        match (self.clones.get(name), cause) {
            (None, _) => vec![start()],
            (Some(clone), Cause::NodeLost) if clone.promotable.is_some() => vec![promote()],
            // The copies on other nodes continue to run.
            (Some(_), Cause::NodeLost) => Vec::new(),
            (Some(clone), Cause::Fails) if clone.promotable.is_some() => vec![start(), promote()],
            (Some(_), Cause::Fails) => vec![start()],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::{DeepMonitor, Depths};
    use hafen_state::testing::World;

    fn worst(w: &World, name: &str) -> [String; 2] {
        let outage = outages(&w.spec).into_iter().find(|outage| outage.resource.as_str() == name).unwrap();
        [outage.node_lost.to_string(), outage.fails.to_string()]
    }

    fn seconds(w: &mut World, name: &str, operation: OpName, timeout: u64, interval: u64) {
        let operations = &mut w.resource(name).operations;
        let entry = operations[&OpName::Start].clone();
        let operation_of = operations.entry(operation).or_insert(entry);
        (operation_of.timeout, operation_of.interval) = (Duration::from_secs(timeout), Duration::from_secs(interval));
    }

    #[test]
    fn the_sum_follows_the_longest_chain() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.resources(&["disk", "ip", "db"]);
        w.order("disk", "db");
        w.order("ip", "db");
        for (name, start) in [("disk", 40), ("ip", 5), ("db", 100)] {
            seconds(&mut w, name, OpName::Start, start, 0);
            seconds(&mut w, name, OpName::Monitor, 20, 10);
        }
        seconds(&mut w, "db", OpName::Stop, 60, 0);
        let [lost, fails] = worst(&w, "db");
        let chain = "40s start of disk + 100s start of db";
        let chain = chain.replace("100s", "1m40s");
        assert_eq!(lost, format!("1s500ms suspectAfter + 1m fencing of n1 + {chain} = 3m21s500ms"));
        let failed = "10s until the monitor of disk + 20s its time-out + 1m stop of db + 20s stop of disk";
        assert_eq!(fails, format!("{failed} + {chain} = 4m10s"));
        w.resource("disk").operations.get_mut(&OpName::Stop).unwrap().on_fail = OnFail::Fence;
        assert!(worst(&w, "db")[1].contains("20s stop of disk + 1m fencing of n1 + 40s start of disk"));
        w.levels("n2", 2);
        assert!(worst(&w, "ip")[0].contains("1m fencing of n2, level 1 + 1m fencing of n2, level 2"));
    }

    #[test]
    fn a_failure_may_be_one_that_only_the_deep_monitor_sees() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.resources(&["db"]);
        seconds(&mut w, "db", OpName::Monitor, 20, 10);
        assert!(worst(&w, "db")[1].starts_with("10s until the monitor of db + 20s its time-out + "));
        let deep = DeepMonitor { interval: Duration::from_secs(300), timeout: Duration::from_secs(60), depth: 20 };
        w.spec.depths.insert("db".into(), Depths { deep: Some(deep), ..Depths::default() });
        let told = worst(&w, "db");
        assert!(told[1].starts_with("5m until the deep monitor of db + 1m its time-out + "), "{}", told[1]);
        assert!(!told[0].contains("monitor"), "a lost node is noticed by other means: {}", told[0]);
        w.resource("db").operations.remove(&OpName::Monitor);
        assert_eq!(worst(&w, "db"), told, "the deep monitor alone watches it too");
    }

    #[test]
    fn without_proof_or_monitor_it_has_no_end() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.resources(&["a"]);
        assert_eq!(worst(&w, "a")[1], "until an operator acts: no monitor watches a");
        w.levels("n3", 0);
        assert_eq!(worst(&w, "a")[0], "until an operator acts: nothing proves n3 off: it has no fencing devices");
    }

    #[test]
    fn a_promotable_clone_is_down_for_its_promotion_and_others_are_not() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.resources(&["drbd", "web"]);
        w.cloned("c-drbd", "drbd").promotable = Some(hafen_model::Promotable { max: 1, per_node: 1 });
        w.cloned("c-web", "web");
        let names: Vec<String> = outages(&w.spec).into_iter().map(|outage| outage.resource.to_string()).collect();
        assert_eq!(names, ["drbd"]);
        assert!(worst(&w, "drbd")[0].ends_with("+ 20s promote of drbd = 1m21s500ms"));
    }
}
