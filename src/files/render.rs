//! Renders a set for one node and role, and notes what its templates read.

use super::engine::{MAX_STEPS, STAND_IN, engine};
use hafen_model::text::suggest;
use hafen_model::{Delimiters, FileSet, FileSets, FileSource, NodeId, Places, ResourceId, Role, SecretRef, SetId};
use minijinja::value::{Enumerator, Object};
use minijinja::{Environment, Error, ErrorKind, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The largest rendered file and set. A node keeps two versions of each role in memory.
const MAX_FILE_BYTES: usize = 1 << 20;
const MAX_SET_BYTES: usize = 4 << 20;

/// The files of a set, by path.
pub type Rendered = BTreeMap<String, RenderedFile>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct RenderedFile {
    pub text: String,
    pub owner: Option<String>,
    pub group: Option<String>,
    pub mode: u32,
    pub has_secret: bool,
}

impl RenderedFile {
    /// Such as `root:openldap 0640`.
    pub fn access(&self) -> String {
        format!(
            "{}:{} {:04o}",
            self.owner.as_deref().unwrap_or("root"),
            self.group.as_deref().unwrap_or("root"),
            self.mode
        )
    }
}

/// What a rendering depends on, apart from the commit.
#[derive(Clone, Copy)]
pub struct Sight<'a> {
    pub node: &'a NodeId,
    pub role: Role,
    pub places: &'a Arc<Places>,
    /// For each part of the set.
    pub secrets: &'a [BTreeMap<String, String>],
}

/// What templates have read.
#[derive(Debug, Clone, Default)]
pub struct Reads {
    /// The text may differ from node to node.
    pub own_node: bool,
    pub services: BTreeSet<ResourceId>,
    /// The resources whose place they read.
    pub places: BTreeSet<ResourceId>,
    /// One of these that has not arrived.
    pub absent: Option<ResourceId>,
    secret: bool,
    /// The last name that was not found, and the names beside it.
    missed: Option<(String, Vec<String>)>,
}

/// A mistake in a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The file that was rendered.
    pub path: String,
    pub template: String,
    /// From 1.
    pub line: u32,
    pub column: u32,
    pub width: u32,
    pub words: String,
    pub help: Option<String>,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cannot be rendered: {}:{}: {}", self.path, self.template, self.line, self.words)
    }
}

/// Texts in place of the secrets of a set. Each changes when its secret changes in git.
pub fn stand_ins(set: &FileSet) -> Vec<BTreeMap<String, String>> {
    let text = |(name, secret): (&String, &SecretRef)| {
        (name.clone(), format!("{STAND_IN}{name}, {})", secret.comparable().trim_matches(['(', ')'])))
    };
    set.parts.iter().map(|part| part.secrets.iter().map(text).collect()).collect()
}

/// Renders the sets of one commit. It compiles each template once.
pub struct Renderer {
    world: Arc<World>,
    braces: Environment<'static>,
    brackets: Environment<'static>,
}

impl Renderer {
    pub fn new(sets: &Arc<FileSets>) -> Self {
        let mut world = World { sets: Arc::clone(sets), nodes: BTreeMap::new(), reads: Arc::default() };
        for (name, node) in &sets.nodes {
            let fields = [
                ("name", Some(name.as_str().into())),
                ("address", node.addresses.first().cloned().map(Value::from)),
                ("addresses", Some(node.addresses.iter().cloned().collect())),
                ("labels", Some(world.texts(&node.labels))),
            ];
            world.nodes.insert(name.clone(), world.record(Of::Other, fields));
        }
        let (braces, brackets) = (engine(sets, Delimiters::Braces), engine(sets, Delimiters::Brackets));
        Self { world: Arc::new(world), braces, brackets }
    }

    /// What the templates have read since the last call.
    pub fn take_reads(&self) -> Reads {
        std::mem::take(&mut lock(&self.world.reads))
    }

    pub fn render(&self, id: &SetId, sight: Sight<'_>) -> Result<Rendered, Fault> {
        let (world, mut rendered, mut bytes) = (&self.world, Rendered::new(), 0);
        let Some(set) = world.sets.sets.get(id) else { return Ok(rendered) };
        // A copy that is about to run here, or to be promoted, does not wait for its own arrival.
        let own = id.resource().filter(|_| sight.role != Role::Unpromoted).map(|own| (own.clone(), sight.node.clone()));
        let (shared, places, default) = (Arc::clone(world), Arc::clone(sight.places), set.service.clone());
        let service = Value::from_function(move |name: Option<String>| {
            let name = name.map(ResourceId::from).or_else(|| default.clone());
            shared.service(name, &places, own.as_ref()).map_err(|why| Error::new(ErrorKind::InvalidOperation, why))
        });
        for (part, secrets) in set.parts.iter().zip(sight.secrets) {
            let names = [
                ("node", world.nodes.get(sight.node).cloned()),
                ("nodes", Some(world.nodes.values().cloned().collect())),
                ("params", Some(world.texts(&part.params))),
                ("secrets", Some(world.texts(secrets))),
                ("promoted", id.resource().map(|_| (sight.role == Role::Promoted).into())),
                ("service", Some(service.clone())),
            ];
            let names = world.record(Of::Template, names);
            for (path, source) in &part.files {
                let text = self
                    .text(source, &names, MAX_SET_BYTES - bytes)
                    .map_err(|error| self.fault(path, source, &error))?;
                bytes += text.len();
                let has_secret = std::mem::take(&mut lock(&world.reads).secret);
                let mode = source.mode.unwrap_or(if has_secret { 0o600 } else { 0o644 });
                let (owner, group) = (source.owner.clone(), source.group.clone());
                rendered.insert(path.clone(), RenderedFile { text, owner, group, mode, has_secret });
            }
        }
        Ok(rendered)
    }

    fn text(&self, source: &FileSource, names: &Value, room: usize) -> Result<String, Error> {
        let text = match source.delimiters {
            Delimiters::Braces => self.braces.get_template(&source.template)?.render(names.clone())?,
            Delimiters::Brackets => self.brackets.get_template(&source.template)?.render(names.clone())?,
            Delimiters::None => {
                self.world.sets.templates.get(&source.template).ok_or(ErrorKind::TemplateNotFound)?.clone()
            }
        };
        if text.len() > MAX_FILE_BYTES.min(room) {
            let why = format!("a file may have {} MiB, and a set {} MiB", MAX_FILE_BYTES >> 20, MAX_SET_BYTES >> 20);
            return Err(Error::new(ErrorKind::InvalidOperation, why));
        }
        Ok(text)
    }

    fn fault(&self, path: &str, source: &FileSource, mut error: &Error) -> Fault {
        // The mistake may be in an included template.
        while let Some(inner) = std::error::Error::source(error).and_then(|inner| inner.downcast_ref()) {
            error = inner;
        }
        let template = error.name().unwrap_or(&source.template).to_owned();
        let text = self.world.sets.templates.get(&template).map_or("", String::as_str);
        let range = error.range().unwrap_or_default();
        let before = text.get(..range.start).unwrap_or_default().rsplit('\n').next().unwrap_or_default();
        let marked = text.get(range).unwrap_or_default().lines().next().unwrap_or_default();
        let said = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
        let (words, help) = match (error.kind(), lock(&self.world.reads).missed.take()) {
            (ErrorKind::UndefinedError, Some((name, known))) => {
                let help = match suggest::nearest(&name, known.iter().map(String::as_str)) {
                    Some(near) => format!("did you mean `{near}`?"),
                    None if known.is_empty() => "define it in the manifest, or add `| default(…)`".to_owned(),
                    None => format!("there are: {}", known.join(", ")),
                };
                (format!("`{name}` is not defined"), Some(help))
            }
            (ErrorKind::OutOfFuel, _) => (format!("the template takes more than {MAX_STEPS} steps"), None),
            (ErrorKind::TemplateNotFound, _) => (said, Some("write a constant path, relative to this file".to_owned())),
            (ErrorKind::SyntaxError, _) => {
                (said, Some("if the file has such braces itself, set `delimiters`".to_owned()))
            }
            (ErrorKind::UnknownMethod, _) => (said, Some("use a filter, such as `| items` or `| upper`".to_owned())),
            _ => (said, None),
        };
        let (line, column) =
            (error.line().unwrap_or(1).clamp(1, text.lines().count().max(1)) as u32, before.chars().count() as u32 + 1);
        Fault { path: path.to_owned(), template, line, column, width: marked.chars().count() as u32, words, help }
    }
}

/// The values that templates see.
struct World {
    sets: Arc<FileSets>,
    nodes: BTreeMap<NodeId, Value>,
    reads: Arc<Mutex<Reads>>,
}

impl World {
    /// A field without a value is not defined.
    fn record<'a>(&self, of: Of, fields: impl IntoIterator<Item = (&'a str, Option<Value>)>) -> Value {
        let fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
        Value::from_object(Record { of, fields, reads: Arc::clone(&self.reads) })
    }

    fn texts(&self, texts: &BTreeMap<String, String>) -> Value {
        self.record(Of::Other, texts.iter().map(|(name, text)| (name.as_str(), Some(text.as_str().into()))))
    }

    fn service(
        &self,
        name: Option<ResourceId>,
        places: &Places,
        own: Option<&(ResourceId, NodeId)>,
    ) -> Result<Value, String> {
        let name = name.ok_or("these files belong to no service: write `service(\"NAME\")`")?;
        let Some(facts) = self.sets.services.get(&name) else {
            let near = suggest::nearest(name.as_str(), self.sets.services.keys().map(ResourceId::as_str));
            return Err(format!(
                "there is no service `{name}`{}",
                near.map(|near| format!("; did you mean `{near}`?")).unwrap_or_default()
            ));
        };
        lock(&self.reads).services.insert(name.clone());
        let placed = places.get(&facts.resource).cloned().unwrap_or_default();
        let here = own.filter(|(own, _)| *own == facts.resource).map(|(_, node)| node);
        let node = here.or(placed.node.as_ref()).and_then(|node| self.nodes.get(node)).cloned();
        let list = |names: &[NodeId]| names.iter().filter_map(|name| self.nodes.get(name)).cloned().collect();
        let fields = [
            ("name", Some(name.as_str().into())),
            ("address", facts.address.clone().map(Value::from)),
            ("params", Some(self.texts(&facts.params))),
            ("homes", Some(list(&facts.homes))),
            ("nodes", Some(list(&placed.nodes))),
            ("node", (!facts.many).then(|| node.into())),
        ];
        Ok(self.record(Of::Service { resource: facts.resource.clone(), is_here: here.is_some() }, fields))
    }
}

/// A map that notes what is read of it.
#[derive(Debug)]
struct Record {
    of: Of,
    fields: BTreeMap<String, Value>,
    reads: Arc<Mutex<Reads>>,
}

#[derive(Debug)]
enum Of {
    Template,
    Service { resource: ResourceId, is_here: bool },
    Other,
}

impl Object for Record {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let (name, mut reads) = (key.as_str()?, lock(&self.reads));
        let Some(value) = self.fields.get(name) else {
            reads.missed = Some((name.to_owned(), self.fields.keys().cloned().collect()));
            return None;
        };
        match (&self.of, name) {
            (Of::Template | Of::Service { is_here: true, .. }, "node") => reads.own_node = true,
            (Of::Template, "secrets") => reads.secret = true,
            (Of::Service { resource, .. }, "node" | "nodes") => {
                reads.places.insert(resource.clone());
                if value.is_none() {
                    reads.absent = Some(resource.clone());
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

fn lock(reads: &Mutex<Reads>) -> MutexGuard<'_, Reads> {
    reads.lock().unwrap_or_else(PoisonError::into_inner)
}
