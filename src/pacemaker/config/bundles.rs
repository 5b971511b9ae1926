//! Bundles: replicas of a container, each with an address, a connection and the resource that runs inside.
//!
//! Input: `bundle` elements. Output: a [`BundleLayout`] for each: its definition and the names of its parts. Bundles
//! are read before everything else. See Pacemaker Explained, "Bundles".
//!
//! Invariants: the parts have the same names as in Pacemaker, so that their histories and fail counts are found.
//!
//! Deliberately absent: the inside of a container as a node of its own. The resource inside counts as running on the
//! host.

use super::rules::is_true;
use crate::loss::LossCollector;
use crate::xml::XmlElement;
use hafen_model::{Bundle, BundleMount, BundleNetwork, BundlePart, MAX_BUNDLE_REPLICAS, ResourceId, Runtime, ScoresOf};
use std::collections::BTreeMap;

const RUNTIMES: [(&str, Runtime); 3] =
    [("docker", Runtime::Docker), ("podman", Runtime::Podman), ("rkt", Runtime::Rkt)];

/// Attributes that set the number of replicas.
const REPLICA_COUNT_ATTRS: [&str; 3] = ["replicas", "promoted-max", "masters"];

/// A bundle, and the names of its parts.
pub(crate) struct BundleLayout {
    pub id: ResourceId,
    pub bundle: Bundle,
    pub parts: Vec<(BundlePart, ResourceId)>,
    pub replicas: Vec<BundleReplicaNames>,
}

/// The names that Pacemaker gives the parts of one replica.
pub(crate) struct BundleReplicaNames {
    /// The name of each part.
    pub parts: Vec<(BundlePart, String)>,
    /// The node inside the container.
    pub inner_node: String,
}

impl BundleLayout {
    /// The resource of which each replica has a copy for this part.
    pub fn part_id(&self, wanted_part: BundlePart) -> Option<&ResourceId> {
        self.parts.iter().find(|(kind, _)| *kind == wanted_part).map(|(_, id)| id)
    }

    /// Whether this primitive is the one that runs inside the containers.
    pub fn runs_inside(&self, primitive_id: &str) -> bool {
        self.part_id(BundlePart::Inner).is_some_and(|inner| inner.as_str() == primitive_id)
    }
}

pub(crate) fn read_layouts(configuration: XmlElement<'_>) -> Vec<BundleLayout> {
    bundle_elements(configuration).filter_map(read_layout).collect()
}

fn bundle_elements(configuration: XmlElement<'_>) -> impl Iterator<Item = XmlElement<'_>> {
    configuration.child("resources").into_iter().flat_map(|resources| resources.children_named("bundle"))
}

/// Reports bundles that have more replicas than hafen plans for.
pub(crate) fn report_excess_replicas(configuration: XmlElement<'_>, losses: &mut LossCollector) {
    for el in bundle_elements(configuration) {
        let containers = RUNTIMES.iter().filter_map(|(tag, _)| el.child(tag));
        let requested_counts =
            containers.flat_map(|container| REPLICA_COUNT_ATTRS.map(|name| count_attr(container, name))).flatten();
        if requested_counts.max() > Some(MAX_BUNDLE_REPLICAS) {
            losses.add_significant(el, format!("of its replicas {MAX_BUNDLE_REPLICAS} are planned at most"));
        }
    }
}

fn read_layout(el: XmlElement<'_>) -> Option<BundleLayout> {
    let (runtime, container) = RUNTIMES.iter().find_map(|(tag, runtime)| Some((*runtime, el.child(tag)?)))?;
    // Either the container element or a meta-attribute of the bundle makes it promotable.
    let mut meta = el.children_named("meta_attributes").flat_map(|meta| meta.children_named("nvpair"));
    let promotable = meta.any(|pair| pair.attr("name") == Some("promotable") && is_true(pair.attr("value")));
    let promoted = count_attr(container, "promoted-max").or(count_attr(container, "masters")).filter(|max| *max > 0);
    let replicas = count_attr(container, "replicas").or(promoted).unwrap_or(1).clamp(1, MAX_BUNDLE_REPLICAS);
    let id = ResourceId::new(el.id());
    let bundle = Bundle {
        runtime,
        image: string_attr(container, "image").unwrap_or_default(),
        replicas,
        per_host: count_attr(container, "replicas-per-host").unwrap_or(1).max(1),
        promoted: promoted.or(promotable.then_some(1)),
        run_options: string_attr(container, "options").unwrap_or_default(),
        command: string_attr(container, "run-command"),
        network: BundleNetwork {
            mode: string_attr(container, "network"),
            ..el.child("network").map(read_network).unwrap_or_default()
        },
        storage: el
            .child("storage")
            .into_iter()
            .flat_map(|storage| storage.children_named("storage-mapping"))
            .filter_map(read_mount)
            .collect(),
        resource: el.child("primitive").map(|child| ResourceId::new(child.id())),
        interleave: false,
        scores: ScoresOf::Inside,
        rank: 0,
    };
    let parts = bundle.parts(&id);
    let replicas = (0..replicas).map(|number| replica_names(&bundle, &id, &parts, number)).collect();
    Some(BundleLayout { id, replicas, parts, bundle })
}

fn replica_names(
    bundle: &Bundle,
    id: &ResourceId,
    parts: &[(BundlePart, ResourceId)],
    number: u32,
) -> BundleReplicaNames {
    BundleReplicaNames {
        parts: parts.iter().map(|(part, _)| (*part, bundle.pacemaker_name(id, *part, number))).collect(),
        inner_node: bundle.pacemaker_name(id, BundlePart::Connection, number),
    }
}

fn count_attr(el: XmlElement<'_>, name: &str) -> Option<u32> {
    el.attr(name)?.parse().ok()
}

fn string_attr(el: XmlElement<'_>, name: &str) -> Option<String> {
    el.attr(name).map(str::to_owned)
}

/// A published port as `HOST:CONTAINER`, or as one number if both are the same.
fn read_port_mapping(el: XmlElement<'_>) -> Option<String> {
    let host_port = el.attr("port").or_else(|| el.attr("range"))?;
    match el.attr("internal-port") {
        Some(container_port) if container_port != host_port => Some(format!("{host_port}:{container_port}")),
        Some(_) | None => Some(host_port.to_owned()),
    }
}

fn read_network(el: XmlElement<'_>) -> BundleNetwork {
    BundleNetwork {
        address: el.attr("ip-range-start").and_then(|ip| ip.parse().ok()),
        prefix: el.attr("host-netmask").and_then(|prefix| prefix.parse().ok()),
        interface: el.attr("host-interface").map(str::to_owned),
        port: el.attr("control-port").and_then(|port| port.parse().ok()),
        mode: None,
        publish: el.children_named("port-mapping").filter_map(read_port_mapping).collect(),
    }
}

fn read_mount(el: XmlElement<'_>) -> Option<BundleMount> {
    let dir_root = el.attr("source-dir-root");
    Some(BundleMount {
        from: dir_root.or_else(|| el.attr("source-dir"))?.to_owned(),
        to: el.attr("target-dir")?.to_owned(),
        per_replica: dir_root.is_some(),
        options: el.attr("options").unwrap_or("").to_owned(),
    })
}

/// For each name that Pacemaker uses: the resource, and the number of its copy.
pub(crate) fn aliases(layouts: &[BundleLayout]) -> BTreeMap<&str, (&str, u32)> {
    let mut aliases = BTreeMap::new();
    for layout in layouts {
        for (number, replica) in (0..).zip(&layout.replicas) {
            let outer_parts = replica.parts.iter().filter(|(part, _)| *part != BundlePart::Inner);
            for (part, name) in outer_parts {
                if let Some(id) = layout.part_id(*part) {
                    aliases.insert(name.as_str(), (id.as_str(), number));
                }
            }
        }
    }
    aliases
}
