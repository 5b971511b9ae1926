//! Reads Pacemaker bundles. A bundle runs replicas of a container. Each replica has up to four parts: an IP address,
//! the container, a Pacemaker Remote connection, and the resource inside the container.
//!
//! Each `bundle` element becomes a [`BundleLayout`], which holds the bundle's definition and the names of its parts.
//! Bundles are read before everything else. See Pacemaker Explained, "Bundles".
//!
//! Invariants: the parts have the same names as in Pacemaker, so that their histories and fail counts are found.
//!
//! Pacemaker represents the inside of each container as a bundle node. These nodes are not imported: the resource in a
//! container counts as running on the container's host.

use super::rules::is_true;
use crate::omissions::OmissionCollector;
use crate::xml::XmlElement;
use hafen_model::{Bundle, BundleMount, BundleNetwork, BundlePart, MAX_BUNDLE_REPLICAS, ResourceId, Runtime, ScoresOf};
use std::collections::BTreeMap;

const CONTAINER_RUNTIMES: [(&str, Runtime); 3] =
    [("docker", Runtime::Docker), ("podman", Runtime::Podman), ("rkt", Runtime::Rkt)];

/// Attributes that set the number of replicas.
const REPLICA_COUNT_ATTRS: [&str; 3] = ["replicas", "promoted-max", "masters"];

/// A bundle, and the names of the resources that it consists of: IP address, container, connection and inner resource.
pub(crate) struct BundleLayout {
    pub id: ResourceId,
    pub bundle: Bundle,
    pub parts: Vec<(BundlePart, ResourceId)>,
    pub replicas: Vec<BundleReplicaNames>,
}

/// The names that Pacemaker gives the parts of one replica.
pub(crate) struct BundleReplicaNames {
    /// Pacemaker's name for each resource of this replica, such as its container or its IP address.
    pub parts: Vec<(BundlePart, String)>,
    /// The name of Pacemaker's bundle node, which represents the inside of this replica's container.
    pub bundle_node_name: String,
}

impl BundleLayout {
    /// The id of the resource that implements one part of the bundle, such as its container. Each replica runs one
    /// instance of that resource.
    pub fn part_id(&self, wanted_part: BundlePart) -> Option<&ResourceId> {
        self.parts.iter().find(|(kind, _)| *kind == wanted_part).map(|(_, id)| id)
    }

    /// Whether this primitive is the one that runs inside the containers.
    pub fn is_primitive_inside_container(&self, primitive_id: &str) -> bool {
        self.part_id(BundlePart::Inner).is_some_and(|inner| inner.as_str() == primitive_id)
    }
}

pub(crate) fn read_bundle_layouts(configuration: XmlElement<'_>) -> Vec<BundleLayout> {
    bundle_elements(configuration).filter_map(read_bundle_layout).collect()
}

fn bundle_elements(configuration: XmlElement<'_>) -> impl Iterator<Item = XmlElement<'_>> {
    configuration.child("resources").into_iter().flat_map(|resources| resources.children_named("bundle"))
}

/// Reports bundles that request more than [`MAX_BUNDLE_REPLICAS`] replicas.
pub(crate) fn report_replicas_over_limit(configuration: XmlElement<'_>, omissions: &mut OmissionCollector) {
    for element in bundle_elements(configuration) {
        let containers = CONTAINER_RUNTIMES.iter().filter_map(|(tag, _)| element.child(tag));
        let requested_counts =
            containers.flat_map(|container| REPLICA_COUNT_ATTRS.map(|name| parse_u32_attr(container, name))).flatten();
        if requested_counts.max() > Some(MAX_BUNDLE_REPLICAS) {
            omissions.add_plan_changing_omission(
                element,
                format!("only {MAX_BUNDLE_REPLICAS} of its replicas are planned, which is the limit"),
            );
        }
    }
}

fn read_bundle_layout(element: XmlElement<'_>) -> Option<BundleLayout> {
    let (runtime, container) =
        CONTAINER_RUNTIMES.iter().find_map(|(tag, runtime)| Some((*runtime, element.child(tag)?)))?;
    // A bundle is promotable if its container element sets `promoted-max`, or if it has the meta-attribute
    // `promotable`.
    container.consume();
    let meta_pairs =
        element.children_named("meta_attributes").flat_map(|meta_pairs| meta_pairs.children_named("nvpair"));
    let mut has_promotable_meta = false;
    for pair in meta_pairs.filter(|pair| pair.attr("name") == Some("promotable")) {
        pair.consume();
        has_promotable_meta |= is_true(pair.attr("value"));
    }
    let promoted_max =
        parse_u32_attr(container, "promoted-max").or(parse_u32_attr(container, "masters")).filter(|max| *max > 0);
    let replicas = parse_u32_attr(container, "replicas").or(promoted_max).unwrap_or(1).clamp(1, MAX_BUNDLE_REPLICAS);
    let id = ResourceId::new(element.id());
    let bundle = Bundle {
        runtime,
        image: string_attr(container, "image").unwrap_or_default(),
        replicas,
        per_host: parse_u32_attr(container, "replicas-per-host").unwrap_or(1).max(1),
        promoted: promoted_max.or(has_promotable_meta.then_some(1)),
        run_options: string_attr(container, "options").unwrap_or_default(),
        command: string_attr(container, "run-command"),
        network: BundleNetwork {
            mode: string_attr(container, "network"),
            ..element.child("network").map(read_network).unwrap_or_default()
        },
        storage: element
            .child("storage")
            .into_iter()
            .flat_map(|storage| storage.children_named("storage-mapping"))
            .filter_map(read_mount)
            .collect(),
        resource: element.child("primitive").map(|child| ResourceId::new(child.id())),
        interleave: false,
        scores: ScoresOf::Inside,
        rank: 0,
    };
    let parts = bundle.parts(&id);
    let replicas = (0..replicas).map(|replica_number| replica_names(&bundle, &id, &parts, replica_number)).collect();
    Some(BundleLayout { id, replicas, parts, bundle })
}

fn replica_names(
    bundle: &Bundle,
    id: &ResourceId,
    parts: &[(BundlePart, ResourceId)],
    replica_number: u32,
) -> BundleReplicaNames {
    BundleReplicaNames {
        parts: parts.iter().map(|(part, _)| (*part, bundle.pacemaker_name(id, *part, replica_number))).collect(),
        bundle_node_name: bundle.pacemaker_name(id, BundlePart::Connection, replica_number),
    }
}

fn parse_u32_attr(element: XmlElement<'_>, name: &str) -> Option<u32> {
    element.parse_attr(name, |text| text.parse().ok())
}

fn string_attr(element: XmlElement<'_>, name: &str) -> Option<String> {
    element.consume_attr(name).map(str::to_owned)
}

/// A published port as `HOST:CONTAINER`, or as one number if both are the same.
fn read_port_mapping(element: XmlElement<'_>) -> Option<String> {
    let host_port = element.consume_attr("port").or_else(|| element.consume_attr("range"))?;
    element.consume();
    match element.consume_attr("internal-port") {
        Some(container_port) if container_port != host_port => Some(format!("{host_port}:{container_port}")),
        Some(_) | None => Some(host_port.to_owned()),
    }
}

fn read_network(element: XmlElement<'_>) -> BundleNetwork {
    element.consume();
    BundleNetwork {
        address: element.parse_attr("ip-range-start", |ip| ip.parse().ok()),
        prefix: element.parse_attr("host-netmask", |prefix| prefix.parse().ok()),
        interface: element.consume_attr("host-interface").map(str::to_owned),
        port: element.parse_attr("control-port", |port| port.parse().ok()),
        mode: None,
        publish: element.children_named("port-mapping").filter_map(read_port_mapping).collect(),
    }
}

fn read_mount(element: XmlElement<'_>) -> Option<BundleMount> {
    let source_dir_root = element.consume_attr("source-dir-root");
    let mount = BundleMount {
        from: source_dir_root.or_else(|| element.consume_attr("source-dir"))?.to_owned(),
        to: element.consume_attr("target-dir")?.to_owned(),
        per_replica: source_dir_root.is_some(),
        options: element.consume_attr("options").unwrap_or("").to_owned(),
    };
    element.consume();
    Some(mount)
}

/// Maps each name that Pacemaker generates for a part of a bundle replica to hafen's resource id and the replica
/// number.
pub(crate) fn bundle_part_aliases(layouts: &[BundleLayout]) -> BTreeMap<&str, (&str, u32)> {
    let mut bundle_part_aliases = BTreeMap::new();
    for layout in layouts {
        for (replica_number, replica) in (0..).zip(&layout.replicas) {
            let outer_parts = replica.parts.iter().filter(|(part, _)| *part != BundlePart::Inner);
            for (part, name) in outer_parts {
                if let Some(id) = layout.part_id(*part) {
                    bundle_part_aliases.insert(name.as_str(), (id.as_str(), replica_number));
                }
            }
        }
    }
    bundle_part_aliases
}
