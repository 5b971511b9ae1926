//! Applies the meta-attribute `container`, which says that a resource runs inside another resource.
//!
//! Each resource with this meta-attribute gets the container's name in its field `inside`. If the container provides a
//! remote node, the resource gets a Location on that node instead. See Pacemaker Explained, "container", and Pacemaker
//! Remote.
//!
//! The planner, not this module, makes a Pacemaker guest node start and stop with its container
//! (`plan::pacemaker::remote`).

use super::constraints::insert_under_free_name;
use super::resources::CibResources;
use hafen_model::{Location, NodeId, NodeSelector, ResourceId, Spec};

pub(crate) fn apply_container_meta_attributes(spec: &mut Spec, cib_resources: &CibResources<'_>) {
    for (name, primitive) in &cib_resources.primitives {
        let Some(pair) = primitive.meta.pair(&["container"]).filter(|pair| pair.value != *name) else { continue };
        let container = pair.value;
        let resource = ResourceId::new(*name);
        let node = cib_resources
            .remote_connections
            .iter()
            .find(|node| node.name == container || node.container == Some(container));
        match node {
            Some(node) => {
                let nodes = NodeSelector::Names(vec![NodeId::new(node.name)]);
                insert_under_free_name(
                    &mut spec.locations,
                    &format!("{name}-in-{container}"),
                    Location::new(resource, nodes),
                );
            }
            None if cib_resources.primitives.contains_key(container) => {
                if let Some(resource) = spec.resources.get_mut(&resource) {
                    resource.inside = Some(container.into());
                }
            }
            None => continue,
        }
        pair.element.consume();
    }
}
