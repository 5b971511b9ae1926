//! Answers `hafen why PATH`: where a rendered file comes from, and how it stands on each node.

use crate::types::{FileOwner, FileWhyView};
use crate::{ApiError, ErrorCode};
use hafen_model::text::suggest;
use hafen_model::{FileStatus, Kind, NodeId};
use hafen_state::{Membership, State, UnsettledFiles};

pub fn why_file(state: &State, path: &str) -> Result<FileWhyView, ApiError> {
    let not_found = ApiError::new(ErrorCode::NoSuchObject, format!("hafen does not write {path}"));
    let (Some(spec), Some(target)) = (state.spec(), &state.target) else { return Err(not_found) };
    let (mut owners, mut as_desired) = (Vec::new(), true);
    for (id, file_set) in &spec.files.sets {
        let Some((_, source)) = file_set.files().find(|(file_path, _)| *file_path == path) else { continue };
        let describe_on_node = |node: &NodeId| {
            let status = state.file_status(spec, id, node);
            let is_online = state.nodes.get(node).is_some_and(|node| node.membership == Membership::Online);
            as_desired &= is_online && matches!(status, Some(FileStatus::Ready | FileStatus::Deferred));
            let role_note =
                state.claim_using_files(id, node).map(|(_, claim)| format!(" (it is {} there)", claim.role));
            match () {
                () if !is_online => format!("{node} is away"),
                () if state.are_files_unmanaged(spec, id, node) => {
                    format!("a maintenance keeps them as they are on {node}")
                }
                () => format!(
                    "{}{}",
                    UnsettledFiles { file_set: id, node, status, in_use: true },
                    role_note.unwrap_or_default()
                ),
            }
        };
        let kind = if id.resource().is_some() { Kind::Resource } else { Kind::Files };
        owners.push(FileOwner {
            of: id.to_string(),
            at: spec.origin(kind, id.name()).map(ToString::to_string),
            template: source
                .template
                .rsplit_once('#')
                .map_or(source.template.as_str(), |(manifest, _)| manifest)
                .to_owned(),
            nodes: file_set.eligible_nodes.keys().map(describe_on_node).collect(),
        });
    }
    if owners.is_empty() {
        let nearest = suggest::closest_match(
            path,
            spec.files.sets.values().flat_map(|file_set| file_set.files()).map(|(path, _)| path.as_str()),
        );
        return Err(nearest
            .into_iter()
            .fold(not_found, |not_found, nearest| not_found.hint(format!("did you mean {nearest}?"))));
    }
    let (path, revision) = (path.to_owned(), target.revision.to_string());
    Ok(FileWhyView { api_version: Default::default(), kind: Default::default(), path, revision, as_desired, owners })
}
