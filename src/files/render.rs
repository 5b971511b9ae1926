//! Renders a file set for one node and role, and notes what its templates read.

use super::engine::{MAX_TEMPLATE_INSTRUCTIONS, template_environment};
use hafen_model::text::redact::SECRET_PLACEHOLDER_PREFIX;
use hafen_model::text::suggest;
use hafen_model::{
    Delimiters, FileSet, FileSetId, FileSets, FileSource, NodeId, ResourceId, Role, SecretRefs, ServicePlacements,
};
use minijinja::value::{Enumerator, Object};
use minijinja::{Environment, Error, ErrorKind, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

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

/// Which variables the templates accessed while they were rendered. This shows what the files depend on.
#[derive(Debug, Clone, Default)]
pub struct TemplateVariableReads {
    /// A template read the current node, so the rendered text may differ from node to node.
    pub depends_on_node: bool,
    pub services: BTreeSet<ResourceId>,
    /// The resources for which a template read the nodes that they run on.
    pub resources_with_placement_read: BTreeSet<ResourceId>,
    /// A resource whose node a template read, but which does not run anywhere.
    pub resource_without_node: Option<ResourceId>,
    has_read_secret: bool,
    /// The last variable or field that a template looked up and that does not exist.
    pub(super) undefined_name: Option<UndefinedName>,
}

#[derive(Debug, Clone)]
pub(super) struct UndefinedName {
    name: String,
    /// The names that do exist in the map in which `name` was looked up. They are used for a suggestion.
    pub(super) defined_names: Vec<String>,
}

impl UndefinedName {
    fn help(&self) -> String {
        match suggest::closest_match(&self.name, self.defined_names.iter().map(String::as_str)) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None if self.defined_names.is_empty() => "define it in the manifest, or add `| default(…)`".to_owned(),
            None => format!("the defined names are {}", self.defined_names.join(", ")),
        }
    }
}

/// Why a call of `service()` in a template fails.
#[derive(Debug, thiserror::Error)]
enum ServiceLookupError {
    #[error("these files do not belong to a service; write `service(\"NAME\")`")]
    NoDefaultService,
    #[error("there is no service `{0}`")]
    Unknown(ResourceId),
    #[error("there is no service `{name}`; did you mean `{suggestion}`?")]
    Misspelled { name: ResourceId, suggestion: String },
}

/// A mistake in a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateError {
    /// The destination path of the file that was being rendered.
    pub path: String,
    pub template: String,
    /// The line of the mistake in the template. Lines and columns are counted from 1.
    pub line: u32,
    pub column: u32,
    pub width: u32,
    pub message: String,
    pub help: Option<String>,
}

impl fmt::Display for TemplateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, template, line, message, .. } = self;
        // A template that is written in a manifest is named by the path of that manifest, `#` and a digest.
        match template.rsplit_once('#') {
            Some((manifest, digest)) if digest.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                write!(f, "{path} cannot be rendered: line {line} of its `text` in {manifest}: {message}")
            }
            Some(_) | None => write!(f, "{path} cannot be rendered: {template}:{line}: {message}"),
        }
    }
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

/// Renders the file sets of one commit. It compiles each template once.
pub struct Renderer {
    values: Arc<TemplateVariables>,
    brace_syntax_environment: Environment<'static>,
    bracket_syntax_environment: Environment<'static>,
}

impl Renderer {
    pub fn new(sets: &Arc<FileSets>) -> Self {
        let mut values =
            TemplateVariables { sets: Arc::clone(sets), nodes: BTreeMap::new(), variable_reads: Arc::default() };
        for (name, node) in &sets.nodes {
            let fields = [
                ("name", Some(name.as_str().into())),
                ("address", node.addresses.first().cloned().map(Value::from)),
                ("addresses", Some(node.addresses.iter().cloned().collect())),
                ("labels", Some(values.string_map(&node.labels))),
            ];
            values.nodes.insert(name.clone(), values.read_recording_map(ReadRecordingMapKind::Other, fields));
        }
        Self {
            values: Arc::new(values),
            brace_syntax_environment: template_environment(sets, Delimiters::Braces),
            bracket_syntax_environment: template_environment(sets, Delimiters::Brackets),
        }
    }

    /// Returns which variables the templates have read since the last call, and resets that record.
    pub fn take_variable_reads(&self) -> TemplateVariableReads {
        std::mem::take(&mut lock_variable_reads(&self.values.variable_reads))
    }

    /// Renders all files of a file set. Returns no files for an unknown `id`.
    pub fn render(&self, id: &FileSetId, context: RenderContext<'_>) -> Result<RenderedFiles, TemplateError> {
        let values = &self.values;
        let mut rendered_files = RenderedFiles::new();
        let mut total_bytes = 0;
        let Some(set) = values.sets.sets.get(id) else { return Ok(rendered_files) };
        let service_function = self.build_service_template_function(id, set, context);
        for (part, secrets) in set.parts.iter().zip(context.secrets) {
            let variables = [
                ("node", values.nodes.get(context.node).cloned()),
                ("nodes", Some(values.nodes.values().cloned().collect())),
                ("params", Some(values.string_map(&part.params))),
                ("secrets", Some(values.string_map(secrets))),
                ("promoted", id.resource().map(|_| (context.role == Role::Promoted).into())),
                ("service", Some(service_function.clone())),
            ];
            let variables = values.read_recording_map(ReadRecordingMapKind::Template, variables);
            for (path, source) in &part.files {
                let text = self
                    .render_file(source, &variables, MAX_FILE_SET_BYTES - total_bytes)
                    .map_err(|error| self.template_error(path, source, &error))?;
                total_bytes += text.len();
                let has_secret = std::mem::take(&mut lock_variable_reads(&values.variable_reads).has_read_secret);
                let mode = source.mode.unwrap_or(if has_secret { 0o600 } else { 0o644 });
                let file =
                    RenderedFile { text, owner: source.owner.clone(), group: source.group.clone(), mode, has_secret };
                rendered_files.insert(path.clone(), file);
            }
        }
        Ok(rendered_files)
    }

    /// The function `service()` for the templates of a file set.
    fn build_service_template_function(&self, id: &FileSetId, set: &FileSet, context: RenderContext<'_>) -> Value {
        // The files are rendered before the service is started or promoted on this node, but are used afterwards. So
        // templates see the service as already running here.
        let own_placement = match id.resource() {
            Some(resource) if context.role != Role::Unpromoted => Some((resource.clone(), context.node.clone())),
            Some(_) | None => None,
        };
        let values = Arc::clone(&self.values);
        let placements = Arc::clone(context.placements);
        let default_service = set.service.clone();
        Value::from_function(move |name: Option<String>| {
            let name = name.map(ResourceId::from).or_else(|| default_service.clone());
            values
                .service(name, &placements, own_placement.as_ref())
                .map_err(|error| Error::new(ErrorKind::InvalidOperation, error.to_string()))
        })
    }

    fn render_file(&self, source: &FileSource, variables: &Value, remaining_bytes: usize) -> Result<String, Error> {
        let text = match source.delimiters {
            Delimiters::Braces => {
                self.brace_syntax_environment.get_template(&source.template)?.render(variables.clone())?
            }
            Delimiters::Brackets => {
                self.bracket_syntax_environment.get_template(&source.template)?.render(variables.clone())?
            }
            Delimiters::None => {
                self.values.sets.templates.get(&source.template).ok_or(ErrorKind::TemplateNotFound)?.clone()
            }
        };
        if text.len() > MAX_FILE_BYTES.min(remaining_bytes) {
            let message = format!(
                "the size limit is {} MiB for one file, and {} MiB for all files of a document",
                MAX_FILE_BYTES >> 20,
                MAX_FILE_SET_BYTES >> 20
            );
            return Err(Error::new(ErrorKind::InvalidOperation, message));
        }
        Ok(text)
    }

    /// Converts an error of the engine, and adds its position and a hint.
    fn template_error(&self, path: &str, source: &FileSource, mut error: &Error) -> TemplateError {
        // The mistake may be in an included template.
        while let Some(inner) = std::error::Error::source(error).and_then(|inner| inner.downcast_ref()) {
            error = inner;
        }
        let template = error.name().unwrap_or(&source.template).to_owned();
        let text = self.values.sets.templates.get(&template).map_or("", String::as_str);
        let range = error.range().unwrap_or_default();
        let line_prefix = text.get(..range.start).unwrap_or_default().rsplit('\n').next().unwrap_or_default();
        let error_span = text.get(range).unwrap_or_default().lines().next().unwrap_or_default();
        let detail = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
        let (message, help) =
            match (error.kind(), lock_variable_reads(&self.values.variable_reads).undefined_name.take()) {
                (ErrorKind::UndefinedError, Some(undefined_name)) => {
                    (format!("`{}` is not defined", undefined_name.name), Some(undefined_name.help()))
                }
                (ErrorKind::OutOfFuel, _) => {
                    (format!("the template takes more than {MAX_TEMPLATE_INSTRUCTIONS} steps"), None)
                }
                (ErrorKind::TemplateNotFound, _) => {
                    (detail, Some("write a constant path, relative to this file".to_owned()))
                }
                (ErrorKind::SyntaxError, _) => {
                    (detail, Some("if the file itself contains such braces, set `delimiters`".to_owned()))
                }
                (ErrorKind::UnknownMethod, _) => {
                    (detail, Some("use a filter, such as `| items` or `| upper`".to_owned()))
                }
                _ => (detail, None),
            };
        let line = error.line().unwrap_or(1).clamp(1, text.lines().count().max(1)) as u32;
        let column = line_prefix.chars().count() as u32 + 1;
        TemplateError {
            path: path.to_owned(),
            template,
            line,
            column,
            width: error_span.chars().count() as u32,
            message,
            help,
        }
    }
}

/// The values that templates see.
struct TemplateVariables {
    sets: Arc<FileSets>,
    nodes: BTreeMap<NodeId, Value>,
    variable_reads: Arc<Mutex<TemplateVariableReads>>,
}

impl TemplateVariables {
    /// Creates a map for templates that records which fields they read. A field whose value is None is left out.
    fn read_recording_map<'a>(
        &self,
        kind: ReadRecordingMapKind,
        fields: impl IntoIterator<Item = (&'a str, Option<Value>)>,
    ) -> Value {
        let fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
        Value::from_object(ReadRecordingMap { kind, fields, variable_reads: Arc::clone(&self.variable_reads) })
    }

    fn node_list(&self, names: &[NodeId]) -> Value {
        names.iter().filter_map(|name| self.nodes.get(name)).cloned().collect()
    }

    fn string_map(&self, string_map: &BTreeMap<String, String>) -> Value {
        self.read_recording_map(
            ReadRecordingMapKind::Other,
            string_map.iter().map(|(name, text)| (name.as_str(), Some(text.as_str().into()))),
        )
    }

    /// The value of `service(name)`. `own_placement` overrides the node of the file set's own resource.
    fn service(
        &self,
        name: Option<ResourceId>,
        placements: &ServicePlacements,
        own_placement: Option<&(ResourceId, NodeId)>,
    ) -> Result<Value, ServiceLookupError> {
        let name = name.ok_or(ServiceLookupError::NoDefaultService)?;
        let Some(service_facts) = self.sets.services.get(&name) else {
            let known_names = self.sets.services.keys().map(ResourceId::as_str);
            return Err(match suggest::closest_match(name.as_str(), known_names) {
                Some(suggestion) => {
                    ServiceLookupError::Misspelled { name: name.clone(), suggestion: suggestion.to_string() }
                }
                None => ServiceLookupError::Unknown(name),
            });
        };
        lock_variable_reads(&self.variable_reads).services.insert(name.clone());
        let placement = placements.get(&service_facts.resource).cloned().unwrap_or_default();
        let local_node =
            own_placement.filter(|(own_resource, _)| *own_resource == service_facts.resource).map(|(_, node)| node);
        let node = local_node.or(placement.node.as_ref()).and_then(|node| self.nodes.get(node)).cloned();

        let fields = [
            ("name", Some(name.as_str().into())),
            ("address", service_facts.address.clone().map(Value::from)),
            ("params", Some(self.string_map(&service_facts.params))),
            ("homes", Some(self.node_list(&service_facts.eligible_nodes))),
            ("nodes", Some(self.node_list(&placement.nodes))),
            ("node", if service_facts.is_plain_clone { None } else { Some(node.into()) }),
        ];
        Ok(self.read_recording_map(
            ReadRecordingMapKind::Service { resource: service_facts.resource.clone(), is_local: local_node.is_some() },
            fields,
        ))
    }
}

/// A map that records which of its fields templates read.
#[derive(Debug)]
struct ReadRecordingMap {
    kind: ReadRecordingMapKind,
    fields: BTreeMap<String, Value>,
    variable_reads: Arc<Mutex<TemplateVariableReads>>,
}

#[derive(Debug)]
enum ReadRecordingMapKind {
    Template,
    Service { resource: ResourceId, is_local: bool },
    Other,
}

impl Object for ReadRecordingMap {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        let mut variable_reads = lock_variable_reads(&self.variable_reads);
        let Some(value) = self.fields.get(name) else {
            let defined_names = self.fields.keys().cloned().collect();
            variable_reads.undefined_name = Some(UndefinedName { name: name.to_owned(), defined_names });
            return None;
        };
        match (&self.kind, name) {
            (ReadRecordingMapKind::Template | ReadRecordingMapKind::Service { is_local: true, .. }, "node") => {
                variable_reads.depends_on_node = true
            }
            (ReadRecordingMapKind::Template, "secrets") => variable_reads.has_read_secret = true,
            (ReadRecordingMapKind::Service { resource, .. }, "node" | "nodes") => {
                variable_reads.resources_with_placement_read.insert(resource.clone());
                if value.is_none() {
                    variable_reads.resource_without_node = Some(resource.clone());
                }
            }
            _ => {}
        }
        Some(value.clone())
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.fields.keys().map(|name| name.as_str().into()).collect())
    }
}

fn lock_variable_reads(variable_reads: &Mutex<TemplateVariableReads>) -> MutexGuard<'_, TemplateVariableReads> {
    variable_reads.lock().unwrap_or_else(PoisonError::into_inner)
}
