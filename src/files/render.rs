//! Renders a file set for one node and role.

use crate::template::{Engine, FileInputs, SharedReads, TemplateVariables, invalid};
use crate::{TemplateError, TemplateVariableReads, pg_hba};
use hafen_model::text::redact::SECRET_PLACEHOLDER_PREFIX;
use hafen_model::{FileSet, FileSetId, FileSets, FileSource, NodeId, Role, SecretRefs, ServicePlacements};
use minijinja::{Error, Value};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The most mistakes that are reported for one file set. Each costs another rendering.
const MAX_ERRORS_PER_FILE_SET: usize = 50;
/// The size limit of one rendered file.
const MAX_FILE_BYTES: usize = 1 << 20;
/// The size limit of all rendered files of a file set. A node keeps two versions for each role in memory.
const MAX_FILE_SET_BYTES: usize = 4 << 20;

/// The files of a file set, by path.
pub type RenderedFiles = BTreeMap<String, RenderedFile>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct RenderedFile {
    pub text: String,
    pub owner: Option<String>,
    pub group: Option<String>,
    pub mode: u32,
    pub has_secret: bool,
}

impl RenderedFile {
    /// The owner, group and mode for display, such as `root:openldap 0640`.
    pub fn owner_and_mode(&self) -> String {
        format!(
            "{}:{} {:04o}",
            self.owner.as_deref().unwrap_or("root"),
            self.group.as_deref().unwrap_or("root"),
            self.mode
        )
    }
}

/// The inputs for rendering a file set that do not come from the commit.
#[derive(Clone, Copy)]
pub struct RenderContext<'a> {
    pub node: &'a NodeId,
    pub role: Role,
    pub placements: &'a Arc<ServicePlacements>,
    /// The values of the secrets by name, with one map for each part of the file set.
    pub secrets: &'a [BTreeMap<String, String>],
}

/// Placeholders for the secrets of each part of a file set. A placeholder changes when its secret changes in git.
pub fn secret_placeholders(set: &FileSet) -> Vec<BTreeMap<String, String>> {
    set.parts.iter().map(|part| placeholders_for(&part.secrets)).collect()
}

fn placeholders_for(secrets: &SecretRefs) -> BTreeMap<String, String> {
    let mut placeholders = BTreeMap::new();
    for (name, secret) in secrets {
        let key = secret.comparison_key();
        let key = key.trim_matches(['(', ')']);
        placeholders.insert(name.clone(), format!("{SECRET_PLACEHOLDER_PREFIX}{name}, {key})"));
    }
    placeholders
}

/// Renders the file sets of one commit.
pub struct Renderer {
    variables: Arc<TemplateVariables>,
    engine: Arc<Engine>,
}

impl Renderer {
    pub fn new(sets: &Arc<FileSets>) -> Self {
        let reads = SharedReads::default();
        Self {
            variables: Arc::new(TemplateVariables::new(sets, reads.clone())),
            engine: Arc::new(Engine::new(sets, reads)),
        }
    }

    /// Returns which variables the templates have read since the last call, and resets that record.
    pub fn take_variable_reads(&self) -> TemplateVariableReads {
        std::mem::take(&mut self.engine.reads.lock())
    }

    /// Renders all files of a file set. Returns no files for an unknown `id`.
    pub fn render(&self, id: &FileSetId, context: RenderContext<'_>) -> Result<RenderedFiles, TemplateError> {
        let mut rendered_files = RenderedFiles::new();
        let mut total_bytes = 0;
        let Some(set) = self.variables.sets.sets.get(id) else { return Ok(rendered_files) };
        let service = self.service_function(id, set, context);
        let is_promoted = id.resource().map(|_| context.role == Role::Promoted);
        for (part, secrets) in set.parts.iter().zip(context.secrets) {
            let inputs =
                FileInputs { node: context.node, params: &part.params, secrets, is_promoted, service: &service };
            for (path, source) in &part.files {
                let mut text = self
                    .render_file(source, &inputs, MAX_FILE_SET_BYTES - total_bytes)
                    .map_err(|error| self.engine.explain(path, source, &error))?;
                if pg_hba::is_pg_hba(set, path) {
                    text = pg_hba::reject_replication_role(&text, &self.peer_addresses(set, context.node));
                }
                total_bytes += text.len();
                let has_secret = self.engine.reads.lock().has_read_secret;
                let mode = source.mode.unwrap_or(if has_secret { 0o600 } else { 0o644 });
                let file =
                    RenderedFile { text, owner: source.owner.clone(), group: source.group.clone(), mode, has_secret };
                rendered_files.insert(path.clone(), file);
            }
        }
        Ok(rendered_files)
    }

    fn peer_addresses(&self, set: &FileSet, node: &NodeId) -> Vec<IpAddr> {
        let peers = set.eligible_nodes.keys().filter(|peer| *peer != node);
        let addresses = peers.filter_map(|peer| self.variables.sets.nodes.get(peer)).flat_map(|peer| &peer.addresses);
        addresses.filter_map(|address| address.parse().ok()).collect()
    }

    /// The mistakes in the templates of a file set. After each one it renders again, without the tag that has failed.
    pub(crate) fn find_errors(&self, id: &FileSetId, context: RenderContext<'_>) -> Vec<TemplateError> {
        let mut renderer = Self { variables: Arc::clone(&self.variables), engine: Arc::clone(&self.engine) };
        let mut errors = Vec::new();
        while errors.len() < MAX_ERRORS_PER_FILE_SET
            && let Err(error) = renderer.render(id, context)
            && !errors.contains(&error)
            && let Some((_, source)) = self.variables.sets.sets[id].files().find(|(path, _)| **path == error.path)
        {
            renderer.engine = Arc::new(renderer.engine.without_cause_of(&error, source));
            errors.push(error);
        }
        errors
    }

    fn service_function(&self, id: &FileSetId, set: &FileSet, context: RenderContext<'_>) -> Value {
        // The files are rendered before the service is started or promoted on this node, but are used afterwards. So
        // templates see the service as already running here.
        let own_placement = match id.resource() {
            Some(resource) if context.role != Role::Unpromoted => Some((resource.clone(), context.node.clone())),
            Some(_) | None => None,
        };
        self.variables.service_function(set.service.clone(), Arc::clone(context.placements), own_placement)
    }

    fn render_file(
        &self,
        source: &FileSource,
        inputs: &FileInputs<'_>,
        remaining_bytes: usize,
    ) -> Result<String, Error> {
        self.engine.reads.begin_file();
        let variables = self.variables.for_file(&self.engine, inputs);
        let text = self.engine.render(&source.template, source.delimiters, variables)?;
        if text.len() > MAX_FILE_BYTES.min(remaining_bytes) {
            return Err(invalid(format!(
                "the size limit is {} MiB for one file, and {} MiB for all files of a document",
                MAX_FILE_BYTES >> 20,
                MAX_FILE_SET_BYTES >> 20
            )));
        }
        Ok(text)
    }
}
