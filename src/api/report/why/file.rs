//! Answers `hafen why PATH`: where a rendered file comes from, and how it stands on each node.

use crate::types::{FileOwner, FileWhyView};
use crate::{ApiError, ErrorCode};
use hafen_model::text::suggest;
use hafen_model::{Fitness, Kind, NodeId};
use hafen_state::{Membership, State, Unsettled};

pub fn why_file(state: &State, path: &str) -> Result<FileWhyView, ApiError> {
    let missing = ApiError::new(ErrorCode::NoSuchObject, format!("hafen does not write {path}"));
    let (Some(spec), Some(target)) = (state.spec(), &state.target) else { return Err(missing) };
    let (mut owners, mut as_desired) = (Vec::new(), true);
    for (id, set) in &spec.files.sets {
        let Some((_, source)) = set.files().find(|(own, _)| *own == path) else { continue };
        let on_node = |node: &NodeId| {
            let is = state.fitness(spec, id, node);
            let online = state.nodes.get(node).is_some_and(|node| node.membership == Membership::Online);
            as_desired &= online && matches!(is, Some(Fitness::Ready | Fitness::Deferred));
            let role = state.user_of(id, node).map(|(_, claim)| format!(" (it is {} there)", claim.role));
            match () {
                () if !online => format!("{node} is away"),
                () if state.leaves_files_alone(spec, id, node) => {
                    format!("a maintenance keeps them as they are on {node}")
                }
                () => format!("{}{}", Unsettled { set: id, node, is, in_use: true }, role.unwrap_or_default()),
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
            nodes: set.homes.keys().map(on_node).collect(),
        });
    }
    if owners.is_empty() {
        let near =
            suggest::nearest(path, spec.files.sets.values().flat_map(|set| set.files()).map(|(path, _)| path.as_str()));
        return Err(near.into_iter().fold(missing, |missing, near| missing.hint(format!("did you mean {near}?"))));
    }
    let (path, revision) = (path.to_owned(), target.revision.to_string());
    Ok(FileWhyView { api_version: Default::default(), kind: Default::default(), path, revision, as_desired, owners })
}
