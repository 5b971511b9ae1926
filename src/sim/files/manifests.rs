//! Adds services with rendered configuration files to a simulated cluster.
//!
//! There are three file sets. `dir` belongs to a promotable clone with two replicas. `site` belongs to a single service
//! that reloads on changes. `hosts` is installed on every node, and contains the name of the node with the primary of
//! `dir`.

use super::file_set_dir;
use crate::schedule::shorten_timeouts;
use hafen_files::memory::{MARKER_THAT_FAILS_CHECK, MARKER_THAT_FAILS_SERVICE};
use hafen_files::{analyze_file_sets, template_nodes_and_services};
use hafen_model::*;
use hafen_state::State;
use std::collections::BTreeMap;
use std::sync::Arc;

const TEMPLATES: [(&str, &str); 3] = [
    ("dir", "{{ 'primary' if promoted else 'secondary' }}"),
    ("site", "{{ node.name }}"),
    ("hosts", "{{ service('dir').node.name }}"),
];
/// The name of the template that all file sets use. Simulated commits change its text.
const SHARED_TEMPLATE: &str = "edition";

pub fn file_set_ids() -> [FileSetId; 3] {
    [FileSetId::Resource("dir".into()), FileSetId::Resource("site".into()), FileSetId::Files("hosts".into())]
}

pub fn uses_shared_template(resource: &ResourceId) -> bool {
    file_set_ids().contains(&resource.into())
}

pub fn add_services_with_config_files(mut spec: Spec) -> Spec {
    for name in ["dir", "site"] {
        let resource = spec.add_resource(name);
        resource.agent = AgentRef::Systemd { unit: name.into() };
        shorten_timeouts(resource);
    }
    let clone = spec.add_clone("dirs", "dir");
    clone.max = Some(2);
    clone.promotable = Some(Promotable { max: 1, per_node: 1 });
    let any_node = Location::new("dirs", NodeSelector::Labels(BTreeMap::new()));
    let promoted_location =
        Location { role: Some(Role::Promoted), strength: Strength::Preferred, weight: 10, ..any_node };
    spec.locations.insert("dir-begins".into(), promoted_location);
    set_shared_template_text(&mut spec, "first");
    spec
}

/// Rebuilds the file sets of `spec` with a new text for the shared template. This changes one file in every file set.
pub fn set_shared_template_text(spec: &mut Spec, shared_text: &str) {
    let file_sets = Arc::make_mut(&mut spec.files);
    for (name, text) in TEMPLATES.iter().chain([&(SHARED_TEMPLATE, shared_text)]) {
        file_sets.templates.insert((*name).into(), format!("{text}\n"));
    }
    for id in file_set_ids() {
        let dir = file_set_dir(&id);
        let files =
            [(format!("{dir}1"), file_source(SHARED_TEMPLATE)), (format!("{dir}2"), file_source(id.name()))].into();
        let command = vec![dir];
        let is_promotable = id.name() == "dir";
        let role_command = if is_promotable { Some(command.clone()) } else { None };
        let file_set = FileSet {
            parts: vec![FileSetPart { files, check: Some(command.clone()), ..FileSetPart::default() }],
            promotable: is_promotable,
            promote_if: role_command.clone(),
            rejoin: role_command,
            on_change: if is_promotable { OnChange::Restart } else { OnChange::Command(command) },
            ..FileSet::default()
        };
        file_sets.sets.insert(id, file_set);
    }
    refresh_file_sets(spec);
}

fn file_source(template: &str) -> FileSource {
    FileSource { template: template.into(), ..FileSource::default() }
}

/// Rebuilds the file sets after other parts of the spec have changed, such as its nodes or resources.
pub fn refresh_file_sets(spec: &mut Spec) {
    if spec.files.is_empty() {
        spec.files = Arc::default();
        return;
    }
    let mut file_sets = template_nodes_and_services(spec, &BTreeMap::new());
    file_sets.templates.clone_from(&spec.files.templates);
    for (id, file_set) in &spec.files.sets {
        let nodes = match id.resource().or(file_set.service.as_ref()) {
            Some(resource) => file_sets.services.get(resource).map(|service| service.eligible_nodes.clone()),
            None => Some(spec.nodes.keys().cloned().collect()),
        };
        let Some(nodes) = nodes else { continue };
        let eligible_nodes = nodes.into_iter().map(|node| (node, Vec::new())).collect();
        file_sets.sets.insert(id.clone(), FileSet { eligible_nodes, ..file_set.clone() });
    }
    assert!(analyze_file_sets(&mut file_sets).values().all(Result::is_ok), "the templates are right");
    spec.files = Arc::new(file_sets);
}

/// Gives the shared template another good text. None if the spec has no templates.
pub fn change_shared_template(spec: &mut Spec) -> Option<()> {
    let text = format!("{}+", spec.files.templates.get(SHARED_TEMPLATE)?.trim_end());
    set_shared_template_text(spec, &text);
    Some(())
}

pub fn has_templates(spec: &Spec) -> bool {
    spec.files.templates.contains_key(SHARED_TEMPLATE)
}

pub fn has_bad_template(spec: &Spec) -> bool {
    spec.files
        .templates
        .get(SHARED_TEMPLATE)
        .is_some_and(|text| text.contains(MARKER_THAT_FAILS_CHECK) || text.contains(MARKER_THAT_FAILS_SERVICE))
}

/// The expected content of a file set on a node, computed independently of the template renderer. `None` if the file
/// set refers to a primary and there is none.
pub fn expected_content(spec: &Spec, state: &State, id: &FileSetId, node: &NodeId) -> Option<String> {
    if spec.files.sets.get(id).is_none_or(|set| !set.eligible_nodes.contains_key(node)) {
        return Some(String::new());
    }
    let primary_node = state.healthy_primary(&"dir".into()).map(|(key, _)| key.node.clone());
    let node_specific_line = match id.name() {
        "dir" if primary_node.as_ref() == Some(node) => "primary",
        "dir" => "secondary",
        "site" => node.as_str(),
        _ => primary_node.as_ref()?.as_str(),
    };
    Some(format!("{}{node_specific_line}\n", spec.files.templates[SHARED_TEMPLATE]))
}
