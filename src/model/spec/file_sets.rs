//! The files that hafen renders and puts on nodes, as a commit describes them.
//!
//! All files of one owner are a *set*. These types are stored as JSON in a section (`state::sections`), so a new field
//! needs only a default.

use crate::{Digest, NodeId, ResourceId, Role, SecretRefs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A program and its arguments. No shell reads them.
pub type CommandLine = Vec<String>;

/// The owner of a set: `Files/hosts` or `Resource/ldap`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum FileSetId {
    /// Sets of Files documents sort first, because a node writes them first.
    Files(String),
    Resource(ResourceId),
}

impl FileSetId {
    pub fn resource(&self) -> Option<&ResourceId> {
        match self {
            Self::Files(_) => None,
            Self::Resource(resource) => Some(resource),
        }
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Files(name) => name,
            Self::Resource(resource) => resource.as_str(),
        }
    }
}

impl fmt::Display for FileSetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", if self.resource().is_some() { "Resource" } else { "Files" }, self.name())
    }
}

impl From<&ResourceId> for FileSetId {
    fn from(resource: &ResourceId) -> Self {
        Self::Resource(resource.clone())
    }
}

impl From<FileSetId> for String {
    fn from(id: FileSetId) -> Self {
        id.to_string()
    }
}

/// A text that is not of the form `Files/NAME` or `Resource/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` owns no files")]
pub struct ParseFileSetIdError(String);

impl TryFrom<String> for FileSetId {
    type Error = ParseFileSetIdError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.split_once('/') {
            Some(("Files", name)) => Ok(Self::Files(name.into())),
            Some(("Resource", name)) => Ok(Self::Resource(name.into())),
            _ => Err(ParseFileSetIdError(text)),
        }
    }
}

/// All sets of a commit, and all that their templates can see of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSets {
    pub sets: BTreeMap<FileSetId, FileSet>,
    /// By path in the repository. A `text` of a manifest has the manifest's path, `#` and a digest.
    pub templates: BTreeMap<String, String>,
    pub nodes: BTreeMap<NodeId, TemplateNode>,
    pub services: BTreeMap<ResourceId, TemplateService>,
}

impl FileSets {
    /// The sets that a resource reads: those of Files documents that name it, and its own.
    pub fn read_by<'a>(&'a self, resource: &'a ResourceId) -> impl Iterator<Item = &'a FileSetId> {
        let document_sets = self.sets.iter().take_while(|(id, _)| id.resource().is_none());
        let naming_resource = document_sets.filter(move |(_, set)| set.service.as_ref() == Some(resource));
        naming_resource.chain(self.sets.get_key_value(&resource.into())).map(|(id, _)| id)
    }

    pub fn is_empty(&self) -> bool {
        self.sets.is_empty()
    }

    pub fn of_resource(&self, resource: &ResourceId) -> Option<&FileSet> {
        if self.is_empty() { None } else { self.sets.get(&resource.into()) }
    }

    /// Whether the cluster asks the replicas of a resource whether they are in sync.
    pub fn has_promote_if(&self, resource: &ResourceId) -> bool {
        self.of_resource(resource).is_some_and(|set| set.promote_if.is_some())
    }

    /// Whether hafen gives the promotion scores of a resource, and not its agent. A move of it then moves the role.
    pub fn decides_roles(&self, resource: &ResourceId) -> bool {
        self.of_resource(resource).is_some_and(|set| set.promotable && (set.unit.is_some() || set.promote_if.is_some()))
    }

    /// What the planner needs: no templates, parameters, secrets or arguments of commands.
    pub fn for_planner(&self) -> Self {
        Self { sets: self.sets.iter().map(|(id, set)| (id.clone(), set.for_planner())).collect(), ..Self::default() }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSet {
    /// One for each document that adds files.
    pub parts: Vec<FileSetPart>,
    /// What `service()` without a name means.
    pub service: Option<ResourceId>,
    /// The systemd unit that reads the files.
    pub unit: Option<String>,
    pub promotable: bool,
    pub on_change: OnChange,
    pub promote_if: Option<CommandLine>,
    pub rejoin: Option<CommandLine>,
    /// The nodes that get the set. Each has the digest of a sample rendering for each role, from which a plan tells
    /// what a commit changes.
    #[serde(rename = "homes")]
    pub eligible_nodes: BTreeMap<NodeId, Vec<Digest>>,
    /// Changes with everything in the commit that the set depends on.
    pub stamp: Digest,
}

impl FileSet {
    /// The roles for which the set is rendered. A service starts in the first.
    pub fn roles(&self) -> &'static [Role] {
        if self.promotable { &[Role::Unpromoted, Role::Promoted] } else { &[Role::Started] }
    }

    pub fn sample_digest(&self, node: &NodeId, role: Role) -> Option<Digest> {
        self.eligible_nodes.get(node)?.get(usize::from(role == Role::Promoted)).copied()
    }

    pub fn files(&self) -> impl Iterator<Item = (&String, &FileSource)> {
        self.parts.iter().flat_map(|part| &part.files)
    }

    /// The set without its files, and without the arguments of its commands.
    fn for_planner(&self) -> Self {
        Self {
            parts: Vec::new(),
            on_change: match &self.on_change {
                OnChange::Command(command) => OnChange::Command(without_arguments(command)),
                other => other.clone(),
            },
            promote_if: self.promote_if.as_deref().map(without_arguments),
            rejoin: self.rejoin.as_deref().map(without_arguments),
            ..self.clone()
        }
    }
}

fn without_arguments(command: &[String]) -> CommandLine {
    command.iter().take(1).cloned().collect()
}

/// The files of one document. Their templates see its parameters and secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSetPart {
    pub params: BTreeMap<String, String>,
    pub secrets: SecretRefs,
    /// By absolute path.
    pub files: BTreeMap<String, FileSource>,
    pub check: Option<CommandLine>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSource {
    /// A key of [`FileSets::templates`].
    pub template: String,
    pub delimiters: Delimiters,
    /// None: root.
    pub owner: Option<String>,
    pub group: Option<String>,
    /// None: 0644, or 0600 if the template reads a secret.
    pub mode: Option<u32>,
    pub adopt: bool,
    /// The file is on a file system that another resource mounts.
    pub below_mount: bool,
}

/// How a template marks its expressions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Delimiters {
    /// `{{ }}`, `{% %}` and `{# #}`.
    #[default]
    Braces,
    /// `[[ ]]`, `[% %]` and `[# #]`, for files that use braces themselves.
    Brackets,
    /// The text is taken as it is.
    None,
}

/// What makes a running service read its files again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnChange {
    #[default]
    Restart,
    Reload,
    /// Nothing: it reads them at its next start.
    Ignore,
    Command(CommandLine),
}

impl OnChange {
    /// Whether the service loads changed files without a stop.
    pub fn is_in_place(&self) -> bool {
        matches!(self, Self::Reload | Self::Command(_))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TemplateNode {
    pub addresses: Vec<String>,
    pub labels: BTreeMap<String, String>,
}

/// A resource, group or clone, as templates see it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TemplateService {
    /// The resource whose node is reported. For a group it is the last member.
    pub resource: ResourceId,
    pub address: Option<String>,
    pub params: BTreeMap<String, String>,
    #[serde(rename = "homes")]
    pub eligible_nodes: Vec<NodeId>,
    /// The service is a clone without roles, so it has no single node.
    #[serde(rename = "many")]
    pub is_plain_clone: bool,
}

/// Where a resource is placed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePlacement {
    /// Where its copies are assigned, by name.
    pub nodes: Vec<NodeId>,
    /// Where the only copy runs, or the promoted one. None until it runs there.
    pub node: Option<NodeId>,
}

pub type ServicePlacements = BTreeMap<ResourceId, ServicePlacement>;

/// The state of a set on a node. Commands of the log contain it: new variants go to the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileStatus {
    /// The files are in place, and a running service has loaded them.
    Ready,
    /// Nothing is wrong, but the files cannot be changed before the service starts or stops here.
    Deferred,
    /// New files have passed their check. The running service has not loaded them yet.
    Outdated,
    /// A template names the node of this resource, which does not run anywhere yet.
    Waiting(ResourceId),
    /// The files cannot be rendered, checked or written.
    Unfit(String),
    /// The service rejected the new files, and the previous ones were restored.
    Refused(String),
    /// Somebody changed this file by hand.
    Edited(String),
    /// The files are gone, and what they replaced is back.
    Removed,
    /// The service has just loaded new files, and has yet to show that it stays up.
    OnTrial,
}

/// What an action does about the files of its resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionFiles {
    /// The role after the action.
    pub role: Role,
    /// Runs in place of the agent's action.
    pub on_change: Option<OnChange>,
    /// The last run of the service on this node ended in a failure, a moment ago.
    pub just_failed: bool,
    /// Runs before a start.
    pub rejoin: Option<CommandLine>,
}
