//! Answers `hafen why PATH`: where a rendered file comes from, and its status on each node.

use crate::types::{FileOwner, FileWhyView};
use crate::{ApiError, ErrorCode};
use hafen_model::text::suggest;
use hafen_model::{FileSetId, FileStatus, Kind, NodeId, Spec};
use hafen_state::{OutOfDateFileSet, State};

/// Explains a rendered file: which file sets contain `path`, and its status on each node.
///
/// # Errors
///
/// No file set contains the path. The hint names a similar path if there is one.
pub fn why_file(state: &State, path: &str) -> Result<FileWhyView, ApiError> {
    let not_found_error = ApiError::new(ErrorCode::NoSuchObject, format!("{path} is not managed by hafen"));
    let (Some(spec), Some(target)) = (state.spec(), &state.target) else { return Err(not_found_error) };
    let mut owning_file_sets = Vec::new();
    let mut is_up_to_date_everywhere = true;
    for (id, file_set) in &spec.files.sets {
        let Some((_, source)) = file_set.files().find(|(file_path, _)| *file_path == path) else { continue };
        let kind = if id.resource().is_some() { Kind::Resource } else { Kind::Files };
        let nodes = file_set.eligible_nodes.keys();
        is_up_to_date_everywhere &= nodes.clone().all(|node| is_file_set_up_to_date(spec, state, id, node));
        owning_file_sets.push(FileOwner {
            of: id.to_string(),
            at: spec.origin(kind, id.name()).map(ToString::to_string),
            template: template_file(&source.template).to_owned(),
            nodes: nodes.map(|node| describe_file_set_status(spec, state, id, node)).collect(),
        });
    }
    if owning_file_sets.is_empty() {
        let known_paths = spec.files.sets.values().flat_map(|file_set| file_set.files()).map(|(path, _)| path.as_str());
        return Err(match suggest::closest_match(path, known_paths) {
            Some(closest_path) => not_found_error.hint(format!("did you mean {closest_path}?")),
            None => not_found_error,
        });
    }
    Ok(FileWhyView {
        api_version: Default::default(),
        kind: Default::default(),
        path: path.to_owned(),
        revision: target.revision.to_string(),
        as_desired: is_up_to_date_everywhere,
        owners: owning_file_sets,
    })
}

/// The file that holds a template. An inline template is named after its manifest, followed by `#` and a suffix.
fn template_file(template: &str) -> &str {
    template.rsplit_once('#').map_or(template, |(manifest, _)| manifest)
}

fn is_file_set_up_to_date(spec: &Spec, state: &State, id: &FileSetId, node: &NodeId) -> bool {
    state.is_online(node) && matches!(state.file_status(spec, id, node), Some(FileStatus::Ready | FileStatus::Deferred))
}

/// The status of a file set on a node, as a sentence.
fn describe_file_set_status(spec: &Spec, state: &State, id: &FileSetId, node: &NodeId) -> String {
    if !state.is_online(node) {
        return format!("{node} is not online");
    }
    if state.are_files_unmanaged(spec, id, node) {
        return format!("not updated on {node} during maintenance");
    }
    let file_set_status = OutOfDateFileSet {
        changed_fields: Vec::new(),
        monitor_failure: None,
        file_set: id,
        node,
        status: state.file_status(spec, id, node),
        in_use: true,
    };
    match state.claim_using_files(id, node) {
        Some((_, claim)) => format!("{file_set_status} (role: {})", claim.role),
        None => file_set_status.to_string(),
    }
}
