//! The values that templates see, and the record of which of them they have read.

use super::{Engine, invalid};
use hafen_model::text::suggest;
use hafen_model::{FileSets, NodeId, ParamValue, Params, ResourceId, ServicePlacements, TemplateDialect};
use minijinja::value::{Enumerator, Object, ValueKind, from_args};
use minijinja::{Error, ErrorKind, State, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The longest chain of parameters in which each refers to the next.
const MAX_PARAM_REFERENCE_DEPTH: usize = 16;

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
    /// The current file has read a secret.
    pub(crate) has_read_secret: bool,
    /// The current file has read a value of `params`, `secrets` or `labels` that has a line break or the like.
    pub(crate) has_read_control_char: bool,
    /// The last variable or field that the current file looked up and that does not exist.
    pub(crate) undefined_name: Option<UndefinedName>,
}

#[derive(Debug, Clone, Default)]
pub struct SharedReads(Arc<Mutex<TemplateVariableReads>>);

impl SharedReads {
    pub fn lock(&self) -> MutexGuard<'_, TemplateVariableReads> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets what concerns only the previous file.
    pub fn begin_file(&self) {
        let mut reads = self.lock();
        reads.has_read_secret = false;
        reads.has_read_control_char = false;
        reads.undefined_name = None;
    }

    /// Records that `map` has no field `name`.
    pub fn record_undefined(&self, name: String, map: Value) {
        self.lock().undefined_name = Some(UndefinedName { name, map, is_secret: false });
    }
}

#[derive(Debug, Clone)]
pub struct UndefinedName {
    pub name: String,
    /// The value in which `name` was looked up.
    map: Value,
    is_secret: bool,
}

impl UndefinedName {
    pub fn defined_names(&self) -> Vec<String> {
        if self.map.kind() != ValueKind::Map {
            return Vec::new();
        }
        self.map.try_iter().into_iter().flatten().map(|key| key.to_string()).collect()
    }

    pub fn help(&self) -> String {
        /// Ansible's roles have hundreds of variables, and a list of them all would not help.
        const MAX_LISTED_NAMES: usize = 20;

        let defined_names = self.defined_names();
        match suggest::closest_match(&self.name, defined_names.iter().map(String::as_str)) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None if self.is_secret && defined_names.is_empty() => {
                format!("run `hafen secret set {}`, and add what it prints to `secrets` of this document", self.name)
            }
            None if defined_names.is_empty() || defined_names.len() > MAX_LISTED_NAMES => {
                "define it in `params`, or add `| default(…)`".to_owned()
            }
            None => format!("the defined names are {}", defined_names.join(", ")),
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

/// What the templates of one document see, besides the nodes and services of the commit.
pub struct FileInputs<'a> {
    pub node: &'a NodeId,
    pub params: &'a Params,
    pub secrets: &'a BTreeMap<String, String>,
    /// None if the files do not belong to a resource.
    pub is_promoted: Option<bool>,
    /// The result of [`TemplateVariables::service_function`].
    pub service: &'a Value,
}

/// The values that all templates of a commit see.
pub struct TemplateVariables {
    pub sets: Arc<FileSets>,
    nodes: Arc<BTreeMap<NodeId, Value>>,
    reads: SharedReads,
}

impl TemplateVariables {
    pub fn new(sets: &Arc<FileSets>, reads: SharedReads) -> Self {
        let mut variables = Self { sets: Arc::clone(sets), nodes: Arc::default(), reads };
        let nodes = sets.nodes.keys().filter_map(|name| Some((name.clone(), variables.node(name, MapKind::Other)?)));
        variables.nodes = Arc::new(nodes.collect());
        variables
    }

    /// The variables of one file.
    pub fn for_file(&self, engine: &Arc<Engine>, inputs: &FileInputs<'_>) -> Value {
        let is_ansible = self.sets.dialect == TemplateDialect::Ansible;
        let params = self.params(inputs.params);
        let built_in = [
            ("node", self.node(inputs.node, MapKind::CurrentNode(Arc::clone(&self.nodes)))),
            ("nodes", Some(self.nodes.values().cloned().collect())),
            ("params", Some(params)),
            ("promoted", inputs.is_promoted.map(Value::from)),
            ("secrets", Some(self.values(MapKind::Secrets, &inputs.secrets.into()))),
            ("service", Some(inputs.service.clone())),
        ];
        let mut variables = BTreeMap::new();
        if is_ansible {
            variables.insert("ansible_managed".to_owned(), Variable::Value("Ansible managed".into()));
            variables.insert("inventory_hostname".to_owned(), Variable::Value(inputs.node.as_str().into()));
            variables
                .extend(inputs.params.0.iter().map(|(name, value)| (name.clone(), Variable::Param(value.clone()))));
        }
        for (name, value) in built_in {
            variables.extend(value.map(|value| (name.to_owned(), Variable::Value(value))));
        }
        let names = Value::from_pairs(variables.keys().map(|name| (name.as_str(), ())));
        Value::from_object(FileVariables { engine: Arc::clone(engine), names, variables: Mutex::new(variables) })
    }

    /// The function `service()`. `own_placement` overrides the node of the file set's own resource.
    pub fn service_function(
        self: &Arc<Self>,
        default_service: Option<ResourceId>,
        placements: Arc<ServicePlacements>,
        own_placement: Option<(ResourceId, NodeId)>,
    ) -> Value {
        let variables = Arc::clone(self);
        Value::from_function(move |name: Option<String>| {
            let name = name.map(ResourceId::from).or_else(|| default_service.clone());
            variables.service(name, &placements, own_placement.as_ref()).map_err(|error| invalid(error.to_string()))
        })
    }

    /// Creates a map that records which fields templates read. A field whose value is None is left out.
    fn map<'a>(&self, kind: MapKind, fields: impl IntoIterator<Item = (&'a str, Option<Value>)>) -> Value {
        let fields = Value::from_pairs(fields.into_iter().filter_map(|(name, value)| Some((name, value?))));
        Value::from_object(RecordingMap { kind, fields, reads: self.reads.clone() })
    }

    fn node(&self, name: &NodeId, kind: MapKind) -> Option<Value> {
        let node = self.sets.nodes.get(name)?;
        let fields = [
            ("address", node.addresses.first().cloned().map(Value::from)),
            ("addresses", Some(node.addresses.iter().cloned().collect())),
            ("labels", Some(self.params(&(&node.labels).into()))),
            ("name", Some(name.as_str().into())),
        ];
        Some(self.map(kind, fields))
    }

    fn node_list(&self, names: &[NodeId]) -> Value {
        names.iter().filter_map(|name| self.nodes.get(name)).cloned().collect()
    }

    fn params(&self, params: &Params) -> Value {
        self.values(MapKind::Params, params)
    }

    fn values(&self, kind: MapKind, params: &Params) -> Value {
        self.map(kind, params.0.iter().map(|(name, value)| (name.as_str(), Some(param_as_written(value)))))
    }

    fn service(
        &self,
        name: Option<ResourceId>,
        placements: &ServicePlacements,
        own_placement: Option<&(ResourceId, NodeId)>,
    ) -> Result<Value, ServiceLookupError> {
        let name = name.ok_or(ServiceLookupError::NoDefaultService)?;
        let Some(service) = self.sets.services.get(&name) else {
            let known_names = self.sets.services.keys().map(ResourceId::as_str);
            return Err(match suggest::closest_match(name.as_str(), known_names) {
                Some(suggestion) => {
                    ServiceLookupError::Misspelled { name: name.clone(), suggestion: suggestion.to_string() }
                }
                None => ServiceLookupError::Unknown(name),
            });
        };
        self.reads.lock().services.insert(name.clone());
        let placement = placements.get(&service.resource).cloned().unwrap_or_default();
        let local_node =
            own_placement.filter(|(own_resource, _)| *own_resource == service.resource).map(|(_, node)| node);
        let node = local_node.or(placement.node.as_ref()).and_then(|node| self.nodes.get(node)).cloned();
        let addresses = service.address.iter().chain(&service.further_addresses).cloned().collect();
        let fields = [
            ("address", service.address.clone().map(Value::from)),
            ("addresses", (self.sets.dialect == TemplateDialect::Ansible).then_some(addresses)),
            ("homes", Some(self.node_list(&service.eligible_nodes))),
            ("name", Some(name.as_str().into())),
            ("node", if service.is_plain_clone { None } else { Some(node.into()) }),
            ("nodes", Some(self.node_list(&placement.nodes))),
            ("params", Some(self.params(&service.params))),
        ];
        Ok(self.map(MapKind::Service { resource: service.resource.clone(), is_local: local_node.is_some() }, fields))
    }
}

fn param_as_written(value: &ParamValue) -> Value {
    convert_param(value, &|text| Ok(text.into())).unwrap_or_default()
}

/// Converts a parameter, and each string in it with `convert_text`.
fn convert_param(value: &ParamValue, convert_text: &dyn Fn(&str) -> Result<Value, Error>) -> Result<Value, Error> {
    Ok(match value {
        ParamValue::Null => Value::from(()),
        ParamValue::Bool(value) => Value::from(*value),
        ParamValue::Integer(number) => Value::from(*number),
        ParamValue::Float(number) => Value::from(*number),
        ParamValue::Text(text) => convert_text(text)?,
        ParamValue::List(items) => {
            items.iter().map(|item| convert_param(item, convert_text)).collect::<Result<_, _>>()?
        }
        ParamValue::Map(map) => {
            let mut pairs = Vec::new();
            for (key, value) in &map.0 {
                pairs.push((key.as_str(), convert_param(value, convert_text)?));
            }
            Value::from_pairs(pairs)
        }
    })
}

/// The top-level names of one file.
struct FileVariables {
    engine: Arc<Engine>,
    /// A map with the names as its keys.
    names: Value,
    variables: Mutex<BTreeMap<String, Variable>>,
}

enum Variable {
    Value(Value),
    /// A parameter under its own name. As in Ansible, the tags in its strings are evaluated when it is first read.
    Param(ParamValue),
    BeingEvaluated,
}

impl std::fmt::Debug for FileVariables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("variables")
    }
}

impl FileVariables {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Variable>> {
        self.variables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn evaluate_param(self: &Arc<Self>, name: &str, param: &ParamValue) -> Value {
        let depth = self.lock().values().filter(|variable| matches!(variable, Variable::BeingEvaluated)).count();
        if depth > MAX_PARAM_REFERENCE_DEPTH {
            return invalid(format!("more than {MAX_PARAM_REFERENCE_DEPTH} parameters refer to one another")).into();
        }
        let evaluate_text = |text: &str| {
            if !["{{", "{%"].iter().any(|delimiter| text.contains(delimiter)) {
                return Ok(text.into());
            }
            self.engine.evaluate(text, Value::from_dyn_object(Arc::clone(self)))
        };
        match convert_param(param, &evaluate_text) {
            Ok(value) => value,
            Err(error) if error.kind() == ErrorKind::UndefinedError => Value::UNDEFINED,
            Err(error) => {
                let detail = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
                invalid(format!("in the parameter `{name}`: {detail}")).into()
            }
        }
    }
}

impl Object for FileVariables {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        let variable = self.lock().get_mut(name).map(|variable| std::mem::replace(variable, Variable::BeingEvaluated));
        let value = match variable {
            Some(Variable::Value(value)) => value,
            Some(Variable::Param(param)) => self.evaluate_param(name, &param),
            Some(Variable::BeingEvaluated) => return Some(invalid(format!("`{name}` refers to itself")).into()),
            None => {
                self.engine.reads.record_undefined(name.to_owned(), self.names.clone());
                return None;
            }
        };
        self.lock().insert(name.to_owned(), Variable::Value(value.clone()));
        let mut reads = self.engine.reads.lock();
        reads.depends_on_node |= matches!(name, "node" | "inventory_hostname");
        reads.has_read_secret |= name == "secrets";
        Some(value)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        keys_of(&self.names)
    }
}

/// A map that records which of its fields templates read.
#[derive(Debug)]
struct RecordingMap {
    kind: MapKind,
    fields: Value,
    reads: SharedReads,
}

#[derive(Debug)]
enum MapKind {
    /// The variable `node`. It can be called with the name of any of these nodes.
    CurrentNode(Arc<BTreeMap<NodeId, Value>>),
    Service {
        resource: ResourceId,
        is_local: bool,
    },
    /// Parameters or labels.
    Params,
    Secrets,
    Other,
}

impl Object for RecordingMap {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let name = key.as_str()?;
        let Some(value) = self.fields.get_item(key).ok().filter(|value| !value.is_undefined()) else {
            let is_secret = matches!(self.kind, MapKind::Secrets);
            let undefined_name = UndefinedName { name: name.to_owned(), map: self.fields.clone(), is_secret };
            self.reads.lock().undefined_name = Some(undefined_name);
            return None;
        };
        let mut reads = self.reads.lock();
        match (&self.kind, name) {
            (MapKind::Service { is_local: true, .. }, "node") => reads.depends_on_node = true,
            (MapKind::Service { resource, .. }, "node" | "nodes") => {
                reads.resources_with_placement_read.insert(resource.clone());
                if value.is_none() {
                    reads.resource_without_node = Some(resource.clone());
                }
            }
            (MapKind::Params | MapKind::Secrets, _) => reads.has_read_control_char |= has_control_char(&value),
            _ => {}
        }
        Some(value)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        keys_of(&self.fields)
    }

    fn call(self: &Arc<Self>, _: &mut State<'_, '_>, arguments: &[Value]) -> Result<Value, Error> {
        let MapKind::CurrentNode(nodes) = &self.kind else { return Err(invalid("a map cannot be called")) };
        let (name,): (&str,) = from_args(arguments)?;
        nodes.get(name).cloned().ok_or_else(|| invalid(format!("there is no node `{name}`")))
    }
}

fn keys_of(map: &Value) -> Enumerator {
    Enumerator::Values(map.try_iter().into_iter().flatten().collect())
}

/// Whether a string anywhere in a parameter has a control character other than a tab.
fn has_control_char(param: &Value) -> bool {
    let mut items = param.try_iter().into_iter().flatten();
    match param.kind() {
        ValueKind::Seq => items.any(|item| has_control_char(&item)),
        ValueKind::Map => {
            items.any(|key| has_control_char(&key) || param.get_item(&key).is_ok_and(|value| has_control_char(&value)))
        }
        _ => param.as_str().is_some_and(|text| text.contains(|c: char| c.is_control() && c != '\t')),
    }
}
