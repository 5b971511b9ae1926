//! Computes how new manifests would change the rendered configuration files on each node. It decrypts no secrets.

use crate::types::{ChangeKind, FileChange};
use hafen_files::{
    RenderContext, RenderedFile, RenderedFiles, Renderer, TemplateError, placements_for_test_rendering,
    secret_placeholders,
};
use hafen_model::text::redact::SecretRedactor;
use hafen_model::{FileSet, FileSetId, FileSets, NodeId, OnChange, Role, ServicePlacements, Spec};
use hafen_plan as plan;
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time limit for diffing two versions of a file. After it, the diff is still correct, but may not be the shortest
/// one.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);

/// The nodes on which the planner would place the resources if `spec` became the target. The push clears the
/// failures of what it changes, so those keep no resource off a node.
pub fn placements_after_push(spec: &Spec, state: &State) -> ServicePlacements {
    planned_placements(spec, &state.before_target(spec))
}

fn planned_placements(spec: &Spec, state: &State) -> ServicePlacements {
    let assignment = plan::assign(spec, state);
    let placed_instances =
        assignment.placements.iter().filter_map(|(instance, placement)| Some((instance, placement.as_ref()?)));
    hafen_state::resource_placements_of(placed_instances, |_, _| true)
}

/// Renders the file sets of a spec for display, with placeholders for their secrets.
pub struct FilePreview<'a> {
    file_sets: &'a FileSets,
    renderer: Renderer,
    placements_for_test_rendering: Arc<ServicePlacements>,
    placements: ServicePlacements,
}

impl<'a> FilePreview<'a> {
    pub fn new(file_sets: &'a Arc<FileSets>, placements: ServicePlacements) -> Self {
        Self {
            file_sets,
            renderer: Renderer::new(file_sets),
            placements_for_test_rendering: placements_for_test_rendering(file_sets, placements.clone()),
            placements,
        }
    }

    /// Renders a file set for a node. Also returns the role (promoted or not) for which it was rendered. None if the
    /// node does not get the file set.
    pub fn render(&self, id: &FileSetId, node: &NodeId) -> Option<(Role, Result<RenderedFiles, TemplateError>)> {
        let file_set = self.file_sets.sets.get(id).filter(|file_set| file_set.eligible_nodes.contains_key(node))?;
        let primary = id.resource().and_then(|resource| self.placements.get(resource)?.node.as_ref());
        let role = if file_set.promotable && primary == Some(node) { Role::Promoted } else { file_set.roles()[0] };
        let secrets = secret_placeholders(file_set);
        let context = RenderContext { node, role, placements: &self.placements_for_test_rendering, secrets: &secrets };
        Some((role, self.renderer.render(id, context)))
    }

    /// Renders a file set for a node. Empty if the node does not get the file set.
    fn render_files_for_node(&self, id: &FileSetId, node: &NodeId) -> Result<RenderedFiles, TemplateError> {
        match self.render(id, node) {
            Some((_, files)) => files,
            None => Ok(RenderedFiles::new()),
        }
    }
}

/// How new manifests would change the rendered configuration files.
#[derive(Debug, Default)]
pub(super) struct FileChanges {
    pub changes: Vec<FileChange>,
    /// Why the changes of some file sets are unknown.
    pub warnings: BTreeSet<String>,
    /// The restarts that those changes may cause.
    pub unknown_effects: Vec<String>,
}

/// How the rendered files would change if `spec` became the target.
pub fn changed_files(spec: &Spec, state: &State) -> Vec<FileChange> {
    file_changes(spec, &state.before_target(spec)).changes
}

/// Compares the files of the target with those of `spec`.
pub(super) fn file_changes(spec: &Spec, state: &State) -> FileChanges {
    let old_file_sets = state.spec().map(|target| Arc::clone(&target.files)).unwrap_or_default();
    let new_file_sets = &spec.files;
    let mut result = FileChanges::default();
    if old_file_sets.is_empty() && new_file_sets.is_empty() {
        return result;
    }
    let assigned_instances = state.assignment.iter().map(|(instance, assignment)| (instance, &assignment.to));
    let old_preview =
        FilePreview::new(&old_file_sets, hafen_state::resource_placements_of(assigned_instances, |_, _| true));
    let new_preview = FilePreview::new(new_file_sets, planned_placements(spec, state));
    // Templates can refer to the nodes of resources, so a move may change files of an unchanged file set.
    let placements_differ = old_preview.placements != new_preview.placements;

    let file_set_ids: BTreeSet<&FileSetId> = old_file_sets.sets.keys().chain(new_file_sets.sets.keys()).collect();
    for id in file_set_ids {
        let old_file_set = old_file_sets.sets.get(id);
        let file_set_differs = old_file_set.map(|file_set| file_set.inputs_digest)
            != new_file_sets.sets.get(id).map(|file_set| file_set.inputs_digest);
        // A state that was exported from a cluster contains no templates, so the old files cannot be rendered.
        if old_file_set.is_some_and(|file_set| file_set.parts.is_empty()) {
            if file_set_differs {
                result.warnings.insert(format!(
                    "the config files of {id} may change; plan against the live cluster to see the diff"
                ));
                if new_file_sets.sets.get(id).is_some_and(may_restart_service) {
                    result.unknown_effects.push(format!("the config files of {id} may change and restart a service"));
                }
            }
        } else if file_set_differs || placements_differ {
            let comparison = FileSetComparison { id, old_preview: &old_preview, new_preview: &new_preview };
            result.changes.extend(comparison.changes(&mut result.warnings));
        }
    }
    result
}

/// A database restarts for the settings that its server cannot reload.
fn may_restart_service(file_set: &FileSet) -> bool {
    file_set.on_change == OnChange::Restart || file_set.database.is_some()
}

/// The old and the new version of one file set.
struct FileSetComparison<'a> {
    id: &'a FileSetId,
    old_preview: &'a FilePreview<'a>,
    new_preview: &'a FilePreview<'a>,
}

/// The two versions of a file on one node. None means that the file does not exist.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileVersions {
    path: String,
    old_file: Option<RenderedFile>,
    new_file: Option<RenderedFile>,
}

impl FileSetComparison<'_> {
    /// The changed files. Nodes on which a file changes in the same way share one entry. A template that fails to
    /// render adds to `warnings`.
    fn changes(&self, warnings: &mut BTreeSet<String>) -> Vec<FileChange> {
        let nodes_by_versions = self.differing_files(warnings);
        let redactor = self.take_secret_redactor();
        let mut changes: Vec<FileChange> = Vec::new();
        for (FileVersions { path, old_file, new_file }, nodes) in nodes_by_versions {
            let change = ChangeKind::between(old_file.as_ref(), new_file.as_ref());
            let mut lines = Vec::new();
            if old_file.is_none() && self.adopts_existing_file(&path) {
                lines.push("~ note: if the file already exists, it is backed up and overwritten".to_owned());
            }
            if let Some(new_file) = &new_file {
                lines
                    .extend(diff_lines(old_file.as_ref(), new_file).iter().map(|line| redactor.redact_field("", line)));
            }
            // A file may have different contents on two nodes and still get the same diff. The nodes then share one
            // entry.
            match changes.iter_mut().find(|other| other.path == path && other.change == change && other.lines == lines)
            {
                Some(other) => {
                    other.nodes.extend(nodes);
                    other.nodes.sort();
                }
                None => changes.push(FileChange { change, path, of: self.id.to_string(), nodes, lines }),
            }
        }
        changes
    }

    /// The old and the new version of the file set. One of them is missing if the file set is added or removed.
    fn versions(&self) -> impl Iterator<Item = &FileSet> {
        [self.old_preview, self.new_preview].into_iter().filter_map(|preview| preview.file_sets.sets.get(self.id))
    }

    /// Renders both versions on every node, and returns the files that differ, each with its nodes.
    fn differing_files(&self, warnings: &mut BTreeSet<String>) -> BTreeMap<FileVersions, Vec<String>> {
        let nodes: BTreeSet<&NodeId> = self.versions().flat_map(|file_set| file_set.eligible_nodes.keys()).collect();
        let mut nodes_by_versions: BTreeMap<FileVersions, Vec<String>> = BTreeMap::new();
        for node in nodes {
            let (old_files, new_files) = match (
                self.old_preview.render_files_for_node(self.id, node),
                self.new_preview.render_files_for_node(self.id, node),
            ) {
                (Ok(old_files), Ok(new_files)) => (old_files, new_files),
                (_, Err(error)) | (Err(error), _) => {
                    warnings.insert(error.to_string());
                    continue;
                }
            };
            let paths: BTreeSet<&String> = old_files.keys().chain(new_files.keys()).collect();
            for path in paths {
                let old_file = old_files.get(path);
                let new_file = new_files.get(path);
                if old_file != new_file {
                    let versions =
                        FileVersions { path: path.clone(), old_file: old_file.cloned(), new_file: new_file.cloned() };
                    nodes_by_versions.entry(versions).or_default().push(node.to_string());
                }
            }
        }
        nodes_by_versions
    }

    /// Builds a redactor that hides the secret parameters of the file set, and of the services that its templates have
    /// read. Call it after rendering. It clears the renderers' lists of services that were read.
    fn take_secret_redactor(&self) -> SecretRedactor {
        let mut params = Vec::new();
        for part in self.versions().flat_map(|file_set| &file_set.parts) {
            params.extend(part.params.scalar_fields());
        }
        for preview in [self.old_preview, self.new_preview] {
            for name in preview.renderer.take_variable_reads().services {
                if let Some(service) = preview.file_sets.services.get(&name) {
                    params.extend(service.params.scalar_fields());
                }
            }
        }
        SecretRedactor::from_fields(params.iter().map(|(name, value)| (*name, value.as_str())))
    }

    /// Whether the new version replaces a file at this path that hafen did not write.
    fn adopts_existing_file(&self, path: &str) -> bool {
        let Some(file_set) = self.new_preview.file_sets.sets.get(self.id) else { return false };
        file_set.files().any(|(file_path, file)| file_path == path && file.adopt)
    }
}

/// The change of owner and mode (`~`), followed by the removed (`-`) and added (`+`) lines.
fn diff_lines(old: Option<&RenderedFile>, new: &RenderedFile) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(old) = old
        && old.owner_and_mode() != new.owner_and_mode()
    {
        lines.push(format!("~ {} -> {}", old.owner_and_mode(), new.owner_and_mode()));
    }
    lines.extend(changed_lines(old.map_or("", |old| &old.text), &new.text));
    lines
}

/// The removed (`-`) and added (`+`) lines between two texts.
pub fn changed_lines(old: &str, new: &str) -> Vec<String> {
    let diff = similar::TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old, new);
    let changes = diff.iter_all_changes().filter(|line| line.tag() != similar::ChangeTag::Equal);
    changes.map(|line| format!("{} {}", line.tag(), line.value().trim_end_matches('\n'))).collect()
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_that_fixes_a_service_places_it_where_it_had_failed() {
        let mut cluster = hafen_state::testing::TestCluster::new(&["n1"]);
        cluster.state.feature_level = hafen_state::FEATURE_LEVEL;
        cluster.add_resources(&["db"]).probe_all().add_history("db@n1", 3);
        let state = crate::testing::state_with_target(&cluster);
        assert!(placements_after_push(&cluster.spec, &state).is_empty());
        cluster.resource_mut("db").params.insert("typo".into(), "fixed".into());
        assert_eq!(placements_after_push(&cluster.spec, &state)["db"].nodes, [NodeId::new("n1")]);
    }
}
