//! Renders all file sets of a commit without a cluster, to find their errors and to compute the digests of their
//! inputs.
//!
//! The `inputs_digest` of a file set is a digest of everything in the commit that its files depend on. It changes when
//! a commit changes the files.

use crate::{RenderContext, RenderedFiles, Renderer, TemplateError, included_paths, pg_hba, secret_placeholders};
use hafen_model::{
    Digest, FileSet, FileSetId, FileSetPart, FileSets, ResourceId, ServicePlacement, ServicePlacements,
    TemplateDialect, TemplateService,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What hafen has learned about a file set by rendering it for its eligible nodes.
#[derive(Debug, Default)]
pub struct FileSetAnalysis {
    /// The paths of files that contain a secret and are readable by every user.
    pub world_readable_secrets: BTreeSet<String>,
    /// The resources whose placement the templates read.
    pub placement_dependencies: BTreeSet<ResourceId>,
    /// The paths of podman Quadlet files with an `[Install]` section, which systemd would start at boot.
    pub quadlets_started_at_boot: BTreeSet<String>,
    /// The path of a database's `pg_hba.conf` whose rules for clients admit the role `replication`.
    pub pg_hba_admitting_replication: Option<String>,
    /// For each entry of the file set's `parts`, the names of its templates and of the templates that they include.
    pub templates: Vec<BTreeSet<String>>,
}

impl FileSetAnalysis {
    /// Records which of the rendered files are world-readable secrets, or Quadlets that start at boot.
    fn record_exposed_secrets_and_quadlets(&mut self, files: RenderedFiles) {
        for (path, file) in files {
            let is_quadlet = path.starts_with("/etc/containers/systemd/");
            if is_quadlet && file.text.lines().any(|line| line.trim() == "[Install]") {
                self.quadlets_started_at_boot.insert(path.clone());
            }
            if file.has_secret && file.mode & 0o004 != 0 {
                self.world_readable_secrets.insert(path);
            }
        }
    }
}

/// Fills the gaps in `placements` for a test rendering: a service that runs nowhere is assumed to run on its first
/// eligible node.
pub fn placements_for_test_rendering(sets: &FileSets, mut placements: ServicePlacements) -> Arc<ServicePlacements> {
    for TemplateService { resource, eligible_nodes, .. } in sets.services.values() {
        let placement = placements
            .entry(resource.clone())
            .or_insert_with(|| ServicePlacement { nodes: eligible_nodes.clone(), node: None });
        if placement.node.is_none() {
            placement.node = placement.nodes.first().cloned();
        }
    }
    Arc::new(placements)
}

/// Renders and analyzes each file set. Stores two results in the file set: its `inputs_digest`, and the digests of its
/// rendered files for each eligible node.
pub fn analyze_file_sets(file_sets: &mut FileSets) -> BTreeMap<FileSetId, Result<FileSetAnalysis, Vec<TemplateError>>> {
    let shared_file_sets = Arc::new(file_sets.clone());
    let analyzer = FileSetAnalyzer {
        renderer: Renderer::new(&shared_file_sets),
        file_sets: &shared_file_sets,
        placements: placements_for_test_rendering(file_sets, ServicePlacements::new()),
        nodes_digest: digest_of(&file_sets.nodes),
    };
    file_sets.sets.iter_mut().map(|(id, set)| (id.clone(), analyzer.analyze(id, set))).collect()
}

/// The same file sets in the dialect that nodes of feature level 3 render. None if that dialect cannot render them.
pub fn in_released_dialect(file_sets: &FileSets) -> Option<FileSets> {
    let mut converted = FileSets { dialect: TemplateDialect::MiniJinja, ..file_sets.clone() };
    for part in converted.sets.values_mut().flat_map(|set| &mut set.parts) {
        part.params = part.params.to_sorted_strings()?;
    }
    for service in converted.services.values_mut() {
        service.params = service.params.to_sorted_strings()?;
        service.further_addresses.clear();
    }
    analyze_file_sets(&mut converted).values().all(Result::is_ok).then_some(converted)
}

pub(super) fn digest_of(value: &impl serde::Serialize) -> Digest {
    Digest::of(&postcard::to_vec(value).expect("plain data always serialises"))
}

struct FileSetAnalyzer<'a> {
    file_sets: &'a FileSets,
    renderer: Renderer,
    placements: Arc<ServicePlacements>,
    nodes_digest: Digest,
}

impl FileSetAnalyzer<'_> {
    fn analyze(&self, id: &FileSetId, set: &mut FileSet) -> Result<FileSetAnalysis, Vec<TemplateError>> {
        let secrets = secret_placeholders(set);
        let roles = set.roles();
        let mut analysis = FileSetAnalysis::default();
        let mut services = BTreeSet::new();
        // If the templates do not depend on the node, they are rendered only for the first node, and the digests are
        // reused.
        let mut node_independent_digests: Option<Vec<Digest>> = None;
        self.renderer.take_variable_reads();
        for (node_index, (node, rendered_digests)) in set.eligible_nodes.iter_mut().enumerate() {
            if let Some(shared_digests) = &node_independent_digests {
                rendered_digests.clone_from(shared_digests);
                continue;
            }
            rendered_digests.clear();
            let context = RenderContext { node, role: roles[0], placements: &self.placements, secrets: &secrets };
            for &role in roles {
                let context = RenderContext { role, ..context };
                let Ok(files) = self.renderer.render(id, context) else {
                    let mut errors = self.renderer.find_errors(id, context);
                    // If rendering succeeded for the first node, the errors are specific to the current one.
                    if node_index > 0 {
                        for error in &mut errors {
                            error.message = format!("{} on {node}", error.message);
                        }
                    }
                    return Err(errors);
                };
                rendered_digests.push(digest_of(&files));
                for (path, file) in &files {
                    if pg_hba::is_pg_hba(&self.file_sets.sets[id], path) && pg_hba::admits_role_as_client(&file.text) {
                        analysis.pg_hba_admitting_replication = Some(path.clone());
                    }
                }
                analysis.record_exposed_secrets_and_quadlets(files);
            }
            let reads = self.renderer.take_variable_reads();
            if let Some(own_resource) = id.resource()
                && reads.resources_with_placement_read.contains(own_resource)
            {
                self.check_renders_before_promotion(id, own_resource, context).map_err(|error| vec![error])?;
            }
            if !reads.depends_on_node {
                node_independent_digests = Some(rendered_digests.clone());
            }
            analysis.placement_dependencies.extend(reads.resources_with_placement_read);
            services.extend(reads.services);
        }
        analysis.templates = set.parts.iter().map(|part| self.used_template_names(part)).collect();
        // The digest in `set.inputs_digest` covers the texts of the templates but not their names. The names depend on
        // the directory from which the manifests were read.
        let template_texts: BTreeSet<_> =
            analysis.templates.iter().flatten().map(|name| &self.file_sets.templates[name]).collect();
        let mut set_without_template_names = FileSet { inputs_digest: Digest::default(), ..set.clone() };
        for part in &mut set_without_template_names.parts {
            part.secrets.clear();
            for source in part.files.values_mut() {
                source.template.clear();
            }
        }
        let services: Vec<_> = services.iter().map(|name| self.file_sets.services.get(name)).collect();
        set.inputs_digest =
            digest_of(&(set_without_template_names, template_texts, secrets, services, self.nodes_digest));
        Ok(analysis)
    }

    /// The names of the templates that one part of a file set uses, directly or through includes.
    fn used_template_names(&self, part: &FileSetPart) -> BTreeSet<String> {
        let mut pending_names: Vec<String> = part.files.values().map(|source| source.template.clone()).collect();
        let mut visited_names = BTreeSet::new();
        while let Some(name) = pending_names.pop() {
            if let Some(text) = self.file_sets.templates.get(&name)
                && visited_names.insert(name.clone())
            {
                pending_names.extend(included_paths(&name, text));
            }
        }
        visited_names
    }

    /// Checks that the files can be rendered while no replica of their own service is promoted, as at its first start.
    fn check_renders_before_promotion(
        &self,
        id: &FileSetId,
        own_resource: &ResourceId,
        context: RenderContext<'_>,
    ) -> Result<(), TemplateError> {
        let mut placements = ServicePlacements::clone(context.placements);
        placements.insert(own_resource.clone(), ServicePlacement { nodes: vec![context.node.clone()], node: None });
        let render_result = self.renderer.render(id, RenderContext { placements: &Arc::new(placements), ..context });
        let help =
            "no replica is promoted at the first start; use `.homes` or `.address`, or test with `if service().node`";
        render_result.map(drop).map_err(|error| TemplateError { help: Some(help.to_owned()), ..error })
    }
}
