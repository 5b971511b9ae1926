//! One row of the table: what the admin does wrong, what hafen must blame, and what is left for the admin to repair.

use hafen_harness::lab::PduMode;
use hafen_harness::manifests::document;

/// Something that the admin does without being told the command.
#[derive(Debug, Clone)]
pub enum Action {
    /// A shell command on one node.
    On(&'static str, &'static str),
    /// A shell command on every node.
    Everywhere(&'static str),
    /// Replaces the first text by the second in the manifests of the mistake, and pushes.
    Edit(&'static str, &'static str),
    PowerOff(&'static str),
    /// Boots a node without starting hafen.
    PowerOn(&'static str),
    Pdu(PduMode),
}

/// What hafen must name as the root cause.
#[derive(Debug, Clone, Copy)]
pub enum Root {
    Resource(&'static str),
    Node(&'static str),
    /// A problem that names no instance and no lost node in its fields. It is recognised by the words of its cause.
    Condition,
    /// An operator has stopped this resource. That is no problem, so only the rows of the status give advice.
    Stop(&'static str),
}

#[derive(Debug, Clone)]
pub struct Mistake {
    /// The manifests are in the file `NAME.yaml`. The names of their resources begin with this name.
    pub name: &'static str,
    pub manifests: String,
    pub before_push: Vec<Action>,
    /// What the admin does after all services of these manifests run.
    pub once_running: Vec<Action>,
    pub root: Root,
    /// The words that the description of the cause must contain.
    pub cause: Vec<&'static str>,
    /// The resources that are down only because of the root cause.
    pub dependants: Vec<&'static str>,
    /// The document to which the advice must point, if only a change of the manifests helps.
    pub wrong_document: Option<&'static str>,
    /// The work that no advised command can do.
    pub repair: Vec<Action>,
}

impl Mistake {
    /// A mistake whose root cause is the resource `name`.
    pub fn new(name: &'static str, documents: &[String]) -> Self {
        Self {
            name,
            manifests: documents.concat(),
            before_push: Vec::new(),
            once_running: Vec::new(),
            root: Root::Resource(name),
            cause: Vec::new(),
            dependants: Vec::new(),
            wrong_document: None,
            repair: Vec::new(),
        }
    }

    pub fn before_push(mut self, action: Action) -> Self {
        self.before_push.push(action);
        self
    }

    pub fn once_running(mut self, action: Action) -> Self {
        self.once_running.push(action);
        self
    }

    pub fn root(self, root: Root) -> Self {
        Self { root, ..self }
    }

    pub fn cause(self, words: &[&'static str]) -> Self {
        Self { cause: words.to_vec(), ..self }
    }

    pub fn dependants(self, names: &[&'static str]) -> Self {
        Self { dependants: names.to_vec(), ..self }
    }

    pub fn wrong_document(self, name: &'static str) -> Self {
        Self { wrong_document: Some(name), ..self }
    }

    pub fn repair(mut self, action: Action) -> Self {
        self.repair.push(action);
        self
    }

    pub fn file(&self) -> String {
        format!("{}.yaml", self.name)
    }

    /// Whether this is what is left to do after the rows before it. Such a row has no manifests.
    pub fn is_sequel(&self) -> bool {
        self.manifests.is_empty()
    }

    pub fn is_repaired_by_push(&self) -> bool {
        self.repair.iter().any(|action| matches!(action, Action::Edit(..)))
    }

    /// Whether an instance belongs to the manifests of this mistake.
    pub fn owns(&self, instance: &str) -> bool {
        instance.split(['-', ':']).next() == Some(self.name)
    }

    /// The name of the document that contains a line of the manifests. Lines are counted from 1.
    pub fn document_at(&self, line: usize) -> Option<&str> {
        let lines: Vec<&str> = self.manifests.lines().collect();
        let start = lines.get(..line)?.iter().rposition(|line| *line == "---")?;
        lines[start..].iter().find_map(|line| line.strip_prefix("metadata: { name: ")?.strip_suffix(" }"))
    }
}

/// A resource with the agent `Service` of this directory.
pub fn service(name: &str, fields: &str) -> String {
    document("Resource", name, &format!("agent: \"ocf:test:Service\", params: {{ id: {name} }}, {fields}"))
}

pub fn unit(name: &str, fields: &str) -> String {
    document("Resource", name, &format!("agent: \"systemd:{name}.service\", {fields}"))
}

/// A Location with the name `RESOURCE-nodes`, which allows only these nodes.
pub fn only_on(resource: &str, nodes: &str) -> String {
    let spec = format!("resource: {resource}, nodes: [{nodes}], strength: Required");
    document("Location", &format!("{resource}-nodes"), &spec)
}
