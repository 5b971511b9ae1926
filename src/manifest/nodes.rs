//! Expands the `nodes` of a service into a required Location.

use super::generated::new_document;
use super::yaml::tree::{YamlDocument, YamlNode};
use hafen_model::Kind;
use serde_json::json;
use std::collections::BTreeSet;

/// Generates a Location `NAME-nodes` for each service that has `nodes`. A Location that already exists, as in the output
/// of `hafen render`, is not generated again.
pub(super) fn expand(documents: &[(usize, YamlDocument)]) -> Vec<(usize, YamlDocument)> {
    let mut locations = Vec::new();
    for (file, document) in documents {
        locations.extend(location_for(&document.root).map(|location| (*file, location)));
    }
    if !locations.is_empty() {
        let existing_locations: BTreeSet<_> =
            documents.iter().filter_map(|(_, document)| location_dedup_key(&document.root)).collect();
        locations.retain(|(_, new)| location_dedup_key(&new.root).is_none_or(|key| !existing_locations.contains(&key)));
    }
    locations
}

/// A Location of the same name that says something else does not match, and is later reported as a duplicate name.
fn location_dedup_key(root: &YamlNode) -> Option<(&str, String)> {
    if root.kind() != Some(Kind::Location) {
        return None;
    }
    Some((root.name()?, crate::schema::structure::to_json(root.get("spec")?).to_string()))
}

fn location_for(service: &YamlNode) -> Option<YamlDocument> {
    if !matches!(service.kind()?, Kind::Resource | Kind::Group | Kind::Clone | Kind::VirtualMachine) {
        return None;
    }
    let nodes = service.get_path(&["spec", "nodes"])?;
    let name = service.name()?;
    let spec = json!({ "resource": name, "nodes": [], "strength": "Required" });
    let mut location = new_document(Kind::Location, &format!("{name}-nodes"), &spec, nodes.span);
    // The copy keeps the position of each name, for findings about it.
    location.root.get_path_mut(&["spec", "nodes"])?.clone_from(nodes);
    Some(location)
}
