//! How a spec would change the rendered files on each node. No secret is opened for this.

use crate::types::{ChangeKind, FileChange};
use hafen_files::{RenderContext, RenderedFile, RenderedFiles, Renderer, sample_placements, secret_placeholders};
use hafen_model::text::redact::SecretRedactor;
use hafen_model::{FileSetId, FileSets, NodeId, Role, ServicePlacements, Spec};
use hafen_plan as plan;
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// After this time, the comparison of two long and very different texts settles for a longer result.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

/// Where the resources will be under a spec.
pub fn planned_placements(spec: &Spec, state: &State) -> ServicePlacements {
    let assignment = plan::assign(spec, state);
    let placed = assignment.placements.iter().filter_map(|(instance, placement)| Some((instance, placement.as_ref()?)));
    hafen_state::resource_placements_of(placed, |_, _| true)
}

/// Renders the sets of a spec for people.
pub struct FilePreview<'a> {
    file_sets: &'a FileSets,
    renderer: Renderer,
    sample_placements: Arc<ServicePlacements>,
    placements: ServicePlacements,
}

impl<'a> FilePreview<'a> {
    pub fn new(file_sets: &'a Arc<FileSets>, placements: ServicePlacements) -> Self {
        Self {
            file_sets,
            renderer: Renderer::new(file_sets),
            sample_placements: sample_placements(file_sets, placements.clone()),
            placements,
        }
    }

    /// The files of a set on a node, and the role that they are for. None: the node does not get them.
    pub fn render(
        &self,
        id: &FileSetId,
        node: &NodeId,
    ) -> Option<(Role, Result<RenderedFiles, hafen_files::TemplateError>)> {
        let file_set = self.file_sets.sets.get(id).filter(|file_set| file_set.eligible_nodes.contains_key(node))?;
        let primary = id.resource().and_then(|resource| self.placements.get(resource)?.node.as_ref());
        let role = if file_set.promotable && primary == Some(node) { Role::Promoted } else { file_set.roles()[0] };
        Some((
            role,
            self.renderer.render(
                id,
                RenderContext {
                    node,
                    role,
                    placements: &self.sample_placements,
                    secrets: &secret_placeholders(file_set),
                },
            ),
        ))
    }
}

/// The changed files, and warnings about those that are not known.
pub fn file_changes(spec: &Spec, state: &State) -> (Vec<FileChange>, Vec<String>) {
    let (old, new) = (&state.spec().map(|old| Arc::clone(&old.files)).unwrap_or_default(), &spec.files);
    if old.is_empty() && new.is_empty() {
        return Default::default();
    }
    let assigned = state.assignment.iter().map(|(instance, assignment)| (instance, &assignment.to));
    let (before, after) = (hafen_state::resource_placements_of(assigned, |_, _| true), planned_placements(spec, state));
    let placement_changes = before != after;
    let (before, after) = (FilePreview::new(old, before), FilePreview::new(new, after));
    let (mut changes, mut warnings) = (Vec::new(), BTreeSet::new());
    for id in old.sets.keys().chain(new.sets.keys()).collect::<BTreeSet<_>>() {
        let versions = [old.sets.get(id), new.sets.get(id)];
        let differs = versions[0].map(|file_set| file_set.stamp) != versions[1].map(|file_set| file_set.stamp);
        // An exported state has no templates.
        if versions[0].is_some_and(|file_set| file_set.parts.is_empty()) {
            warnings.extend(differs.then(|| format!("the files of {id} may change; only the cluster can show how")));
            continue;
        }
        let mut nodes_by_change: BTreeMap<(String, [Option<RenderedFile>; 2]), Vec<String>> = BTreeMap::new();
        let eligible_nodes: BTreeSet<&NodeId> =
            versions.iter().flatten().flat_map(|file_set| file_set.eligible_nodes.keys()).collect();
        for node in eligible_nodes.into_iter().filter(|_| differs || placement_changes) {
            match [&before, &after]
                .map(|preview| preview.render(id, node).map_or(Ok(RenderedFiles::new()), |(_, files)| files))
            {
                [Ok(old_files), Ok(new_files)] => {
                    for path in old_files
                        .keys()
                        .chain(new_files.keys().filter(|path| !old_files.contains_key(*path)))
                        .filter(|path| old_files.get(*path) != new_files.get(*path))
                    {
                        nodes_by_change
                            .entry((path.clone(), [old_files.get(path).cloned(), new_files.get(path).cloned()]))
                            .or_default()
                            .push(node.to_string());
                    }
                }
                [_, Err(error)] | [Err(error), _] => _ = warnings.insert(error.to_string()),
            }
        }
        let part_params = versions.iter().flatten().flat_map(|file_set| &file_set.parts).map(|part| &part.params);
        let referenced_services = [&before, &after].map(|preview| {
            preview.renderer.take_reads().services.into_iter().filter_map(|name| preview.file_sets.services.get(&name))
        });
        let params =
            part_params.chain(referenced_services.into_iter().flatten().map(|service| &service.params)).flatten();
        let secrets = SecretRedactor::from_fields(params.map(|(name, text)| (name.as_str(), text.as_str())));
        let first_change_index = changes.len();
        for ((path, [old_file, new_file]), nodes) in nodes_by_change {
            let change = if old_file.is_none() {
                ChangeKind::Added
            } else if new_file.is_none() {
                ChangeKind::Removed
            } else {
                ChangeKind::Changed
            };
            let adopts = versions[1]
                .is_some_and(|file_set| file_set.files().any(|(file_path, file)| *file_path == path && file.adopt));
            let adoption_note =
                (adopts && old_file.is_none()).then(|| "~ a file that lies there is replaced, and kept".to_owned());
            let changed = new_file.map(|new_file| diff_lines(old_file.as_ref(), &new_file)).unwrap_or_default();
            let lines: Vec<String> =
                adoption_note.into_iter().chain(changed.iter().map(|line| secrets.redact_field("", line))).collect();
            let is_same_change =
                |other: &&mut FileChange| (&other.path, other.change, &other.lines) == (&path, change, &lines);
            match changes[first_change_index..].iter_mut().find(is_same_change) {
                Some(other) => {
                    other.nodes.extend(nodes);
                    other.nodes.sort();
                }
                None => changes.push(FileChange { change, path, of: id.to_string(), nodes, lines }),
            }
        }
    }
    (changes, warnings.into_iter().collect())
}

fn diff_lines(old_file: Option<&RenderedFile>, new_file: &RenderedFile) -> Vec<String> {
    let access_change = old_file
        .filter(|old_file| old_file.owner_and_mode() != new_file.owner_and_mode())
        .map(|old_file| format!("~ {} -> {}", old_file.owner_and_mode(), new_file.owner_and_mode()));
    let diff = similar::TextDiff::configure()
        .timeout(DIFF_TIMEOUT)
        .diff_lines(old_file.map_or("", |old_file| &old_file.text), new_file.text.as_str());
    let changed = diff.iter_all_changes().filter(|line| line.tag() != similar::ChangeTag::Equal);
    access_change
        .into_iter()
        .chain(changed.map(|line| format!("{} {}", line.tag(), line.value().trim_end_matches('\n'))))
        .collect()
}
