//! Imports a Pacemaker cluster: converts its CIB to a spec and a state of hafen.
//!
//! Answers: what is configured there, what condition the cluster is in, and what has no counterpart in hafen. Input:
//! the XML and the time. Output: an [`Import`]: [`Spec`], [`State`] and a list of [`Loss`]es.
//!
//! Invariants: total (no input makes it panic); deterministic. Everything in the CIB that has no part in the result is
//! reported as a loss, unless `vocabulary` gives the reason why this is not necessary.
//!
//! Deliberately absent: planning. An imported state repeats what the CIB says; it is no evidence.
//!
//! Files, in reading order: `xml`: the text as a tree · `other`: files that are not a CIB · `renames`: names that hafen
//! does not allow · `words`: single values · `rules`:
//! conditions · `options`: blocks of settings · `operations`, `resources`: what runs · `bundles` · `constraints`,
//! `location`, `by_hand`, `pattern`, `tickets` · `nodes` · `remote`: resources inside others · `history`: one resource
//! on one node; `inside`: the same in containers · `roster`: finds configured primitives · `status`: all histories as a
//! state, with `migrations` and `locks` · `loss`, and `unread` with its `vocabulary`: what is left out · `manifests`:
//! the spec as documents, in `yaml`.

mod config;
mod loss;
pub mod manifests;
mod other;
mod renames;
mod status;
#[cfg(test)]
mod tests;
mod unread;
mod values;
mod vocabulary;
mod xml;

pub use config::by_hand::ByHand;
pub use config::constraints::Sets;
pub use loss::Loss;
pub use xml::{MAX_BYTES, XmlError};

use config::bundles::Names;
use config::constraints::Constraints;
use config::fencers::Fencer;
use config::location::Locator;
use config::options::{Ids, Options};
use config::resources::{Reader, Services, Setting};
use config::rules::{Asked, NodeFacts};
use hafen_model::{
    BundlePart, Cluster, DeviceId, FenceWhen, FencingAction, FencingDevice, FencingPolicy, Node, NodeId, NodeRole,
    Placement, QuorumLoss, Score, Scoring, Spec,
};
use hafen_state::{Leader, Scope, State};
use loss::Losses;
use renames::name_of;
use status::StatusReader;
use status::nodes::NodeRead;
use std::collections::BTreeMap;
use std::time::Duration;
use xml::{El, Tree};

/// A CIB, converted to a spec and a state.
#[derive(Debug, Clone)]
pub struct Import {
    pub spec: Spec,
    pub state: State,
    pub losses: Vec<Loss>,
    /// Orders and colocations that the CIB defines with sets.
    pub sets: Sets,
    /// Constraints that tools wrote for the hour. They are in the spec, because they count now.
    pub by_hand: Vec<ByHand>,
}

impl Import {
    /// The spec without the constraints that were only for the hour.
    pub fn lasting_spec(&self) -> Spec {
        let mut spec = self.spec.clone();
        spec.locations.retain(|name, _| !self.by_hand.iter().any(|by_hand| by_hand.made(name)));
        spec
    }

    /// The state that belongs to [`Import::lasting_spec`]: moves and bans are overrides in it.
    pub fn lasting_state(&self) -> State {
        let mut state = self.state.clone();
        let now_ms = state.now_ms;
        for by_hand in self.by_hand.iter().filter(|by_hand| by_hand.expires_ms.is_none_or(|end| end > now_ms)) {
            for (resource, kind) in &by_hand.overrides {
                status::set(&mut state, Scope::Resource(resource.clone()), kind.clone(), "moved by hand");
                let last = state.last_override;
                state.overrides.get_mut(&last).into_iter().for_each(|set| set.expires_ms = by_hand.expires_ms);
            }
        }
        state
    }

    /// Whether something was left out that can change a plan.
    pub fn is_lossy(&self) -> bool {
        self.losses.iter().any(|loss| loss.changes_plan)
    }
}

/// What to report for a CIB without a status.
const NO_STATUS: &str = "this file holds no status (the file of a node never does): planned as if all nodes were up and \
                         nothing ran; `cibadmin --query` has both";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Xml(#[from] XmlError),
    #[error("this is {what}, not a CIB")]
    Other { what: &'static str },
    #[error("the root element is `{found}`, not `cib`")]
    NotACib { found: String },
    #[error("the CIB has no `configuration`")]
    NoConfiguration,
}

/// Reads a CIB. `now` is in seconds since 1970. Rules with dates and the expiry of failures depend on it.
pub fn import(text: &str, now: Option<i64>) -> Result<Import, ImportError> {
    if !text.trim_start().starts_with('<') {
        return Err(ImportError::Other { what: other::name(text) });
    }
    let mut tree = Tree::parse(text)?;
    let mut losses = Losses::default();
    renames::rename(&mut tree, &mut losses);
    let root = tree.root();
    let configuration = match root.tag() {
        "cib" => root.child("configuration").ok_or(ImportError::NoConfiguration)?,
        // `cibadmin --query --scope configuration` writes this part alone.
        "configuration" => root,
        tag => return Err(ImportError::NotACib { found: tag.chars().take(40).collect() }),
    };
    let bundles = config::bundles::names(configuration);
    Ok(convert(text, root, configuration, &bundles, losses, now))
}

/// What the parts of an import need to know.
struct Ground<'g, 'a> {
    configuration: El<'a>,
    status: Option<El<'a>>,
    ids: &'g Ids<'a>,
    options: &'g Options<'a>,
    services: &'g Services<'a>,
    facts: &'g [NodeFacts<'a>],
    /// How many of the `facts` are about configured nodes. These come first.
    listed: usize,
    bundles: &'a [Names],
    fencing: bool,
    now: Option<i64>,
}

fn convert<'a>(
    text: &str,
    root: El<'a>,
    configuration: El<'a>,
    bundles: &'a [Names],
    mut losses: Losses,
    now: Option<i64>,
) -> Import {
    unread::report(root, &mut losses);
    config::bundles::report(configuration, &mut losses);
    let ids = Ids::new(configuration);
    let asked = Asked { now, ..Asked::default() };
    let crm_config = configuration.child("crm_config");
    let values = crm_config.map(|el| ids.values(el, "cluster_property_set", &asked)).unwrap_or_default();
    let options = Options(values);
    let fencing = status::nodes::fencing_enabled(&options);
    let policy = options.get(&["no-quorum-policy"]).unwrap_or("stop");
    // This attribute is set if the partition had the quorum before. A partition that never had it does not fence
    // itself.
    let lost_quorum = config::rules::is_true(root.attr("no-quorum-panic"));
    let quorum_loss = match policy {
        "freeze" => QuorumLoss::Freeze,
        "demote" => QuorumLoss::Demote,
        "suicide" | "fence" if fencing && lost_quorum => QuorumLoss::Fence,
        _ => QuorumLoss::Stop,
    };
    let status = root.child("status");
    match status {
        None => losses.lacking(root, NO_STATUS),
        Some(status) if status.child("node_state").is_none() => losses.harmless(status, "no node is known to be up"),
        Some(_) => {}
    }
    let unfencing = |el: El<'a>| {
        let meta = ids.values(el, "meta_attributes", &asked);
        el.attr("class") == Some("stonith") && meta.get("provides") == Some(&"unfencing")
    };
    let resources = configuration.child("resources");
    let setting = Setting {
        fencing,
        quorum_loss,
        ignores_quorum: policy == "ignore",
        capacity: status::nodes::placement_counts(&options),
        unfencing: resources.is_some_and(|el| el.all("primitive").any(unfencing)),
        now,
    };
    let reader = Reader {
        ids: &ids,
        setting,
        bundles,
        templates: BTreeMap::new(),
        rsc_defaults: configuration.child("rsc_defaults"),
        op_defaults: configuration.child("op_defaults"),
        losses: &mut losses,
        services: Services::default(),
        rank: 0,
    };
    let services = match resources {
        Some(resources) => reader.read(resources),
        None => Services::default(),
    };
    let dc = root.attr("dc-uuid");
    let (facts, mut nodes) = status::nodes::read(&ids, configuration, status, &options, dc, &services, now);
    let listed = nodes.iter().filter(|node| node.listed).count();
    for el in configuration.child("nodes").into_iter().flat_map(|nodes| nodes.all("node")) {
        if !nodes.iter().any(|node| node.el.place() == el.place()) {
            match el.attr("type") {
                // No connection uses this node, or it is the inside of a bundle's container.
                Some("remote") => losses.harmless(el, "no connection leads there"),
                other => losses.matters(el, format!("a node of type {} has no counterpart yet", other.unwrap_or(""))),
            }
        }
    }
    let mut spec = spec(&services, &facts, &nodes, &options, quorum_loss, (configuration, status), &mut losses);
    let ground = Ground {
        configuration,
        status,
        ids: &ids,
        options: &options,
        services: &services,
        facts: &facts,
        listed,
        bundles,
        fencing,
        now,
    };
    let (mut unasked, sets, by_hand) = constrain(&mut spec, &ground, &mut losses);
    config::remote::inside(&mut spec, &services);
    let reader = StatusReader::new(&spec, &ground, &mut nodes);
    let mut state = reader.read();
    unasked.extend(bundles.iter().flat_map(|names| {
        let inside = [names.part(BundlePart::Connection), names.part(BundlePart::Inner)].into_iter().flatten();
        inside.flat_map(|part| facts.iter().map(move |node| (part.as_str(), node.name)))
    }));
    config::locks::unasked(&mut state, &spec, &services, &unasked);
    for el in config::locks::shutdown_locks(&mut spec, &services, &facts, &nodes, &options, &state, now) {
        losses.matters(el, "the resource waits for its node; this is written as the Location `shutdown-lock-NAME`");
    }
    state.tickets = config::tickets::states(root);
    state.leader = facts.iter().find(|node| node.is_dc).map(|node| {
        let incarnation = status::incarnation(node.name);
        Leader { node: NodeId::new(node.name), incarnation, term: 0, may_set_clock: false }
    });
    // Without a status all nodes are up, so they have the quorum.
    let quorate = status.is_none() || root.attr("have-quorum").is_none_or(|value| config::rules::is_true(Some(value)));
    state.without_quorum = !quorate && policy != "ignore";
    Import { spec, state, losses: losses.finish(text), sets, by_hand }
}

fn spec<'a>(
    services: &Services<'a>,
    facts: &[NodeFacts<'a>],
    nodes: &[NodeRead<'a>],
    options: &Options<'a>,
    quorum_loss: QuorumLoss,
    (configuration, status): (El<'a>, Option<El<'a>>),
    losses: &mut Losses,
) -> Spec {
    // A device may name nodes that are only in the status section. These get no document, so ignore them.
    let names: Vec<&str> = nodes.iter().filter(|node| node.listed).map(|node| facts[node.facts].name).collect();
    let fencers = devices(services, options, status, &names, losses);
    for node in nodes {
        let name = facts[node.facts].name;
        if node.standby {
            losses.harmless(node.el, format!("drained by hand: `hafen drain {name}` does the same"));
        }
        if node.maintenance {
            losses.harmless(node.el, format!("set by hand: `hafen maintenance on --node {name}` does the same"));
        }
    }
    if let Some(el) = configuration.child("crm_config").filter(|_| options.is(&["maintenance-mode"], false)) {
        losses.harmless(el, "`maintenance-mode` is set by hand: `hafen maintenance on` does the same");
    }
    let document = |node: &NodeRead<'a>| {
        let facts = &facts[node.facts];
        // The state has these two as overrides.
        let labels = facts.permanent.iter().filter(|(name, _)| !matches!(**name, "standby" | "maintenance"));
        let labels = labels.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let document = Node {
            connection: node.remote.then(|| facts.name.into()),
            labels: labels.collect(),
            capacity: node.capacity.clone(),
            fencing: levels(configuration, facts, &fencers),
            ..Node::new(if node.remote { NodeRole::Remote } else { NodeRole::Voter })
        };
        (NodeId::new(facts.name), document)
    };
    Spec {
        nodes: nodes.iter().filter(|node| node.listed).map(document).collect(),
        resources: services.resources.clone(),
        groups: services.groups.clone(),
        clones: services.clones.clone(),
        bundles: services.bundles.clone(),
        depths: services.depths.clone(),
        files: Default::default(),
        devices: fencers.into_iter().map(|(name, fencer)| (name, fencer.device)).collect(),
        ..Spec::new(cluster(options, quorum_loss))
    }
}

fn cluster(options: &Options<'_>, quorum_loss: QuorumLoss) -> Cluster {
    let action = match options.get(&["fencing-action", "stonith-action"]) {
        Some("off" | "poweroff") => FencingAction::Off,
        Some(_) | None => FencingAction::Reboot,
    };
    let timeout = options.get(&["fencing-timeout", "stonith-timeout"]).and_then(values::duration_ms);
    Cluster {
        fencing: FencingPolicy {
            enabled: status::nodes::fencing_enabled(options),
            timeout: Duration::from_millis(timeout.unwrap_or(60_000)),
            action,
            when: FenceWhen::Always,
            ..FencingPolicy::DEFAULT
        },
        quorum_loss,
        symmetric: options.is(&["symmetric-cluster"], true),
        placement: match options.get(&["placement-strategy"]) {
            Some("utilization") => Placement::Utilization,
            Some("balanced") => Placement::Balanced,
            Some("minimal") => Placement::Minimal,
            Some(_) | None => Placement::Spread,
        },
        scoring: Scoring::Pacemaker,
        ..Cluster::new(options.get(&["cluster-name"]).map_or("imported".to_owned(), name_of))
    }
}

/// Every fence device that is configured or appears in a history. If there is none, the watchdog, if it is used for
/// fencing.
fn devices<'a>(
    services: &Services<'a>,
    options: &Options<'a>,
    status: Option<El<'a>>,
    nodes: &[&str],
    losses: &mut Losses,
) -> BTreeMap<DeviceId, Fencer> {
    let device = |agent: &str| FencingDevice::new(fence_agent(agent));
    let mut devices = BTreeMap::new();
    for (name, prim) in services.prims.iter().filter(|(_, prim)| prim.is_fence_device()) {
        devices.insert(DeviceId::new(*name), config::fencers::read(prim, device(prim.name), nodes, losses));
    }
    let histories = status.into_iter().flat_map(|status| status.all("node_state"));
    let histories = histories.filter_map(|node| node.child("lrm")?.child("lrm_resources"));
    for el in histories.flat_map(|resources| resources.all("lrm_resource")) {
        // The copies of a cloned device are one device.
        let name = el.id().split(':').next().unwrap_or("");
        if el.attr("class") == Some("stonith") && !devices.contains_key(name) {
            let agent = el.attr("type").unwrap_or("");
            devices.insert(DeviceId::new(name), Fencer { device: device(agent), serves: None });
        }
    }
    let waits = options.get(&["fencing-watchdog-timeout", "stonith-watchdog-timeout"]).and_then(values::duration_ms);
    if options.is(&["have-watchdog"], false) && waits.is_some_and(|ms| ms > 0) && devices.is_empty() {
        devices.insert(DeviceId::new("watchdog"), Fencer { device: device("watchdog"), serves: None });
    }
    devices
}

/// The name of a fence agent. An agent of an older kind gets the prefix `stonith:`: it appears in plans, but is never
/// used.
fn fence_agent(name: &str) -> String {
    if name.starts_with("fence_") || name == "watchdog" { name.to_owned() } else { format!("stonith:{name}") }
}

/// The fencing levels of a node: those of the topology, or one level for each device that serves the node.
///
/// A device that serves only other nodes is left out, because it would switch off another machine.
fn levels(configuration: El<'_>, facts: &NodeFacts<'_>, fencers: &BTreeMap<DeviceId, Fencer>) -> Vec<Vec<DeviceId>> {
    let serves = |device: &DeviceId| {
        let serves = fencers.get(device).and_then(|fencer| fencer.serves.as_ref());
        serves.is_none_or(|nodes| nodes.contains(facts.name))
    };
    match topology(configuration, facts, fencers) {
        Some(levels) => levels.into_iter().filter(|level| level.iter().all(serves)).collect(),
        None => fencers.keys().filter(|device| serves(device)).map(|device| vec![device.clone()]).collect(),
    }
}

/// The fencing levels that the topology defines for a node; None: it defines none.
fn topology(
    configuration: El<'_>,
    facts: &NodeFacts<'_>,
    devices: &BTreeMap<DeviceId, Fencer>,
) -> Option<Vec<Vec<DeviceId>>> {
    let matches = |level: &El<'_>| {
        let by_name = level.attr("target").is_some_and(|target| target == facts.name);
        let by_pattern = level.attr("target-pattern").is_some_and(|pattern| {
            config::pattern::matching(pattern, std::iter::once(facts.name)).is_some_and(|names| !names.is_empty())
        });
        let by_attribute = level
            .attr("target-attribute")
            .is_some_and(|name| facts.attribute(name).is_some() && facts.attribute(name) == level.attr("target-value"));
        by_name || by_pattern || by_attribute
    };
    let topology = configuration.child("fencing-topology")?;
    let mut levels: Vec<(u32, Vec<DeviceId>)> = topology
        .all("fencing-level")
        .filter(matches)
        .map(|level| {
            let index = level.attr("index").and_then(|index| index.parse().ok()).unwrap_or(1);
            let names = level.attr("devices").unwrap_or("").split(',').map(str::trim).map(DeviceId::new);
            (index, names.filter(|name| devices.contains_key(name)).collect())
        })
        .collect();
    levels.sort_by_key(|(index, _)| *index);
    let levels: Vec<Vec<DeviceId>> = levels.into_iter().map(|(_, level)| level).filter(|l| !l.is_empty()).collect();
    (!levels.is_empty()).then_some(levels)
}

/// Names that stand for several resources: a tag for everything that carries it, a template for the primitives made
/// from it.
fn tags<'a>(configuration: El<'a>, services: &Services<'a>) -> BTreeMap<&'a str, Vec<&'a str>> {
    let tags = configuration.child("tags").into_iter().flat_map(|tags| tags.all("tag"));
    let mut meant: BTreeMap<&str, Vec<&str>> =
        tags.map(|tag| (tag.id(), tag.all("obj_ref").map(El::id).collect())).collect();
    let mut made: Vec<(&str, &str, u32)> = Vec::new();
    for (name, prim) in &services.prims {
        made.extend(prim.el.attr("template").map(|template| (template, *name, prim.el.place())));
    }
    made.sort_by_key(|(_, _, place)| *place);
    for (template, name, _) in made {
        meant.entry(template).or_default().push(name);
    }
    meant
}

/// Pairs of a resource and a node on which it is not probed.
type Unasked<'a> = Vec<(&'a str, &'a str)>;

fn constrain<'a>(spec: &mut Spec, ground: &Ground<'_, 'a>, losses: &mut Losses) -> (Unasked<'a>, Sets, Vec<ByHand>) {
    let Ground { configuration, ids, options, services, now, .. } = *ground;
    let facts = &ground.facts[..ground.listed];
    let tags = tags(configuration, services);
    let (orders, colocations) = (BTreeMap::new(), BTreeMap::new());
    let sets = Sets::default();
    let mut constraints = Constraints { services, tags: &tags, losses, orders, colocations, sets, pairs: 0 };
    let inside = services.inside.clone();
    let (locations, unasked, by_hand) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut locator = Locator { ids, nodes: facts, inside, now, locations, unasked, by_hand };
    for el in configuration.child("constraints").into_iter().flat_map(El::children) {
        match el.tag() {
            "rsc_order" => constraints.order(el),
            "rsc_colocation" => constraints.colocation(el),
            "rsc_location" => locator.location(el, &mut constraints),
            "rsc_ticket" => constraints.ticket(el, &mut spec.tickets),
            tag => constraints.losses.matters(el, format!("constraints of kind {tag} are not known")),
        }
    }
    let health: BTreeMap<&str, Score> = facts
        .iter()
        .map(|facts| (facts.name, status::nodes::health(facts, options)))
        .filter(|(_, score)| *score != Score::ZERO)
        .collect();
    if !health.is_empty() {
        let what = "`node-health-strategy` is written as what it comes to now, in the Locations `health-NAME`";
        configuration.child("crm_config").into_iter().for_each(|el| constraints.losses.matters(el, what));
        for name in &services.top {
            let exempt = services.members(name).iter().all(|member| {
                let meta = services.prims.get(member).map(|prim| &prim.meta);
                config::rules::is_true(meta.and_then(|meta| meta.get("allow-unhealthy-nodes").copied()))
            });
            if !exempt {
                locator.add(&format!("health-{name}"), name, None, &health);
            }
        }
    }
    (spec.orders, spec.colocations) = (constraints.orders, constraints.colocations);
    spec.locations = locator.locations;
    (locator.unasked, constraints.sets, locator.by_hand)
}
