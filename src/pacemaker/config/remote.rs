//! Resources inside others: the effect of the meta-attribute `container`.
//!
//! Input: the services. Output: for each such resource, the resource that it runs inside; if that is a remote node, a
//! location on that node. See Pacemaker Explained, "container", and Pacemaker Remote.
//!
//! Deliberately absent: planning. The planner makes a guest start and stop with its container
//! (`plan::pacemaker::remote`).

use super::constraints::insert;
use super::resources::Services;
use hafen_model::{Location, NodeId, NodeSelector, ResourceId, Spec};

pub(crate) fn inside(spec: &mut Spec, services: &Services<'_>) {
    for (name, prim) in &services.prims {
        let Some(container) = prim.meta.get("container").copied().filter(|container| container != name) else {
            continue;
        };
        let resource = ResourceId::new(*name);
        let node = services.remotes.iter().find(|node| node.name == container || node.container == Some(container));
        match node {
            Some(node) => {
                let nodes = NodeSelector::Names(vec![NodeId::new(node.name)]);
                insert(&mut spec.locations, &format!("{name}-in-{container}"), Location::new(resource, nodes));
            }
            None if services.prims.contains_key(container) => {
                if let Some(resource) = spec.resources.get_mut(&resource) {
                    resource.inside = Some(container.into());
                }
            }
            None => {}
        }
    }
}
