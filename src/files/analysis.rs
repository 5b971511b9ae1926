//! Renders all sets of a commit without a cluster, to find their errors and to compute their stamps.
//!
//! The stamp of a set is a digest of everything in the commit that its files depend on.

use crate::{RenderContext, RenderedFiles, Renderer, TemplateError, included_paths, secret_placeholders};
use hafen_model::{
    Digest, FileSet, FileSetId, FileSetPart, FileSets, ResourceId, ServicePlacement, ServicePlacements, TemplateService,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the renderings of a set show.
#[derive(Debug, Default)]
pub struct FileSetAnalysis {
    /// Files with a secret that everybody may read.
    pub world_readable_secrets: BTreeSet<String>,
    /// The resources whose placement the templates read.
    pub placement_dependencies: BTreeSet<ResourceId>,
    /// Quadlets of podman that systemd would start at boot.
    pub started_at_boot: BTreeSet<String>,
    /// The templates of each part, with those that they include.
    pub templates: Vec<BTreeSet<String>>,
}

impl FileSetAnalysis {
    /// Records the risky files of one rendering.
    fn inspect(&mut self, files: RenderedFiles) {
        for (path, file) in files {
            let is_quadlet = path.starts_with("/etc/containers/systemd/");
            if is_quadlet && file.text.lines().any(|line| line.trim() == "[Install]") {
                self.started_at_boot.insert(path.clone());
            }
            if file.has_secret && file.mode & 0o004 != 0 {
                self.world_readable_secrets.insert(path);
            }
        }
    }
}

/// Completes placements: a service that runs nowhere is assumed to run on its first eligible node.
pub fn sample_placements(sets: &FileSets, mut placements: ServicePlacements) -> Arc<ServicePlacements> {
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

/// Fills in the stamp and the samples of each set.
pub fn analyze_file_sets(file_sets: &mut FileSets) -> BTreeMap<FileSetId, Result<FileSetAnalysis, TemplateError>> {
    let shared = Arc::new(file_sets.clone());
    let analyzer = FileSetAnalyzer {
        renderer: Renderer::new(&shared),
        file_sets: &shared,
        placements: sample_placements(file_sets, ServicePlacements::new()),
        nodes_digest: digest_of(&file_sets.nodes),
    };
    file_sets.sets.iter_mut().map(|(id, set)| (id.clone(), analyzer.analyze(id, set))).collect()
}

pub(super) fn digest_of(value: &impl serde::Serialize) -> Digest {
    Digest::of(&postcard::to_stdvec(value).expect("plain data always serialises"))
}

struct FileSetAnalyzer<'a> {
    file_sets: &'a FileSets,
    renderer: Renderer,
    placements: Arc<ServicePlacements>,
    nodes_digest: Digest,
}

impl FileSetAnalyzer<'_> {
    fn analyze(&self, id: &FileSetId, set: &mut FileSet) -> Result<FileSetAnalysis, TemplateError> {
        let secrets = secret_placeholders(set);
        let roles = set.roles();
        let mut analysis = FileSetAnalysis::default();
        let mut services = BTreeSet::new();
        // Files that do not depend on the node are rendered only once.
        let mut node_independent_samples: Option<Vec<Digest>> = None;
        self.renderer.take_reads();
        for (node_index, (node, samples)) in set.eligible_nodes.iter_mut().enumerate() {
            if let Some(shared_samples) = &node_independent_samples {
                samples.clone_from(shared_samples);
                continue;
            }
            samples.clear();
            let context = RenderContext { node, role: roles[0], placements: &self.placements, secrets: &secrets };
            for &role in roles {
                let files = match self.renderer.render(id, RenderContext { role, ..context }) {
                    Ok(files) => files,
                    Err(error) if node_index == 0 => return Err(error),
                    // The first node had no error, so this one is specific to its node.
                    Err(error) => {
                        return Err(TemplateError { message: format!("{} on {node}", error.message), ..error });
                    }
                };
                samples.push(digest_of(&files));
                analysis.inspect(files);
            }
            let reads = self.renderer.take_reads();
            if let Some(own_resource) = id.resource()
                && reads.placements_of.contains(own_resource)
            {
                self.check_first_start(id, own_resource, context)?;
            }
            if !reads.depends_on_node {
                node_independent_samples = Some(samples.clone());
            }
            analysis.placement_dependencies.extend(reads.placements_of);
            services.extend(reads.services);
        }
        analysis.templates = set.parts.iter().map(|part| self.transitive_templates(part)).collect();
        // The stamp covers the texts of templates but not their names, which depend on the directory from
        // which the manifests were read.
        let template_texts: BTreeSet<_> =
            analysis.templates.iter().flatten().map(|name| &self.file_sets.templates[name]).collect();
        let mut without_names = FileSet { stamp: Digest::default(), ..set.clone() };
        for part in &mut without_names.parts {
            part.secrets.clear();
            for source in part.files.values_mut() {
                source.template.clear();
            }
        }
        let services: Vec<_> = services.iter().map(|name| self.file_sets.services.get(name)).collect();
        set.stamp = digest_of(&(without_names, template_texts, secrets, services, self.nodes_digest));
        Ok(analysis)
    }

    /// The templates of a part, and all that they include.
    fn transitive_templates(&self, part: &FileSetPart) -> BTreeSet<String> {
        let mut pending: Vec<String> = part.files.values().map(|source| source.template.clone()).collect();
        let mut visited = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if let Some(text) = self.file_sets.templates.get(&name)
                && visited.insert(name.clone())
            {
                pending.extend(included_paths(&name, text));
            }
        }
        visited
    }

    /// Checks that the files render while no copy of their own service is promoted, as at its first start.
    fn check_first_start(
        &self,
        id: &FileSetId,
        own_resource: &ResourceId,
        context: RenderContext<'_>,
    ) -> Result<(), TemplateError> {
        let mut placements = ServicePlacements::clone(context.placements);
        placements.insert(own_resource.clone(), ServicePlacement { nodes: vec![context.node.clone()], node: None });
        let rendered = self.renderer.render(id, RenderContext { placements: &Arc::new(placements), ..context });
        let help = "at the first start no copy is promoted: use `.homes` or `.address`, or ask `if service().node`";
        rendered.map(drop).map_err(|error| TemplateError { help: Some(help.to_owned()), ..error })
    }
}
