//! Resolves the names in a request, and suggests a name if one is unknown. This module does no I/O.

use crate::error::{ApiError, ErrorCode};
use hafen_model::{FileSetId, Kind, NodeId, ResourceId, Spec, TargetRole};
use hafen_state::{OverrideScope, State};
use std::collections::BTreeSet;

/// Looks up a node by name. It must be listed in the manifests, or have joined the cluster.
pub fn resolve_node(state: &State, name: &str) -> Result<NodeId, ApiError> {
    let listed_nodes = state.spec().into_iter().flat_map(|spec| spec.nodes.keys());
    let names: BTreeSet<&str> = listed_nodes.chain(state.nodes.keys()).map(NodeId::as_str).collect();
    if names.contains(name) { Ok(NodeId::new(name)) } else { Err(not_found_error("node", name, names)) }
}

/// Looks up a resource, group or clone by name. It must be in the manifests, or still have a claim or an override.
pub fn resolve_resource(state: &State, name: &str) -> Result<ResourceId, ApiError> {
    let mut names: BTreeSet<&str> = state.claims.keys().map(|key| key.instance.resource.as_str()).collect();
    if let Some(spec) = state.spec() {
        names.extend(spec.resources.keys().chain(spec.groups.keys()).chain(spec.clones.keys()).map(ResourceId::as_str));
    }
    // An override outlives the removal of its resource from the manifests. The operator needs the name to end the
    // override.
    for override_ in state.overrides.values() {
        if let OverrideScope::Resource(name) = &override_.scope {
            names.insert(name.as_str());
        }
    }
    if names.contains(name) {
        return Ok(ResourceId::new(name));
    }
    if let Some(spec) = state.spec()
        && let Some(file_set) = spec.files.sets.get(&FileSetId::Files(name.into()))
        && let Some((path, _)) = file_set.files().next()
    {
        let message = format!("`{name}` is a Files document, not a resource");
        return Err(ApiError::new(ErrorCode::NoSuchObject, message)
            .hint(format!("`hafen why {path}` shows the state of that file")));
    }
    Err(not_found_error("resource", name, names))
}

/// The scope of an override: a node, a resource, or the cluster if neither is named.
pub(super) fn resolve_override_scope(
    state: &State,
    node: Option<&str>,
    resource: Option<&str>,
) -> Result<OverrideScope, ApiError> {
    match (node, resource) {
        (None, None) => Ok(OverrideScope::Cluster),
        (Some(node), None) => resolve_node(state, node).map(OverrideScope::Node),
        (None, Some(resource)) => resolve_resource(state, resource).map(OverrideScope::Resource),
        (Some(_), Some(_)) => Err(ApiError::new(ErrorCode::Usage, "specify either a node or a resource, not both")),
    }
}

/// The members of a group or clone, or the resource itself.
pub(super) fn member_resources(state: &State, name: &ResourceId) -> Vec<ResourceId> {
    match state.spec() {
        Some(spec) => spec.primitives_of(name).into_iter().cloned().collect(),
        None => vec![name.clone()],
    }
}

/// The assigned instances of a resource, group or clone.
pub(super) fn assigned_instances(state: &State, name: &ResourceId) -> Vec<String> {
    let members = member_resources(state, name);
    let instances = state.assignment.keys().filter(|instance| members.contains(&instance.resource));
    instances.map(ToString::to_string).collect()
}

/// Finds the first of `names` whose manifest says `targetRole: Stopped`. Also returns the position of that manifest as
/// ` (file:line:column)`, to be appended to a message.
pub(crate) fn find_stopped_by_manifest<'a>(
    spec: &Spec,
    names: impl IntoIterator<Item = &'a ResourceId>,
) -> Option<(&'a ResourceId, String)> {
    for name in names {
        if spec.resources.get(name).is_some_and(|resource| resource.target_role == TargetRole::Stopped) {
            let origin = spec.origin(Kind::Resource, name.as_str());
            return Some((name, origin.map(|origin| format!(" ({origin})")).unwrap_or_default()));
        }
    }
    None
}

fn not_found_error(kind: &str, name: &str, names: BTreeSet<&str>) -> ApiError {
    ApiError::new(ErrorCode::NoSuchObject, format!("no {kind} `{name}`")).suggest_name(name, names, "hafen status")
}
