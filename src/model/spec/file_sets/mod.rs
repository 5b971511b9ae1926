//! The files that hafen renders and puts on nodes, as a commit describes them.
//!
//! The files of one Resource or Files document form a file set. These types are stored as JSON (`state::sections`), so
//! a new field needs only a default value for old data to stay readable. A new field is not written while it has that
//! value, so that the stored bytes and the digests of older commits stay the same.

pub(crate) mod params;

use crate::{Database, Digest, HealthCheck, NodeId, Params, Replication, ResourceId, Role, SecretRefs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A program and its arguments. It is executed directly, without a shell.
pub type CommandLine = Vec<String>;

/// Identifies a file set by the document that it belongs to, such as `Files/hosts` or `Resource/ldap`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum FileSetId {
    /// The file set of a Files document. This variant sorts first, because a node writes these files before those of
    /// resources.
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

/// The error for a string that is not of the form `Files/NAME` or `Resource/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not of the form `Files/NAME` or `Resource/NAME`")]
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

/// All file sets of a commit, and the data about nodes and services that their templates can read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSets {
    pub sets: BTreeMap<FileSetId, FileSet>,
    /// The source of each template, by its path in the repository. For a template that is written inline as `text`, the
    /// key is the manifest's path, `#` and a digest.
    pub templates: BTreeMap<String, String>,
    pub nodes: BTreeMap<NodeId, TemplateNode>,
    pub services: BTreeMap<ResourceId, TemplateService>,
    #[serde(skip_serializing_if = "is_default")]
    pub dialect: TemplateDialect,
}

/// The rules by which the templates of a commit are rendered. A commit keeps the dialect with which it was pushed, so
/// that an upgrade of hafen changes no file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TemplateDialect {
    /// The engine's own rules, with sorted maps and only strings as parameters. Feature level 3 knows no other.
    #[default]
    MiniJinja,
    Ansible,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl FileSets {
    /// The file sets that a resource reads: those of Files documents that name the resource, and its own file set.
    pub fn read_by<'a>(&'a self, resource: &'a ResourceId) -> impl Iterator<Item = &'a FileSetId> {
        let document_file_sets = self.sets.iter().take_while(|(id, _)| id.resource().is_none());
        let file_sets_for_resource =
            document_file_sets.filter(move |(_, file_set)| file_set.service.as_ref() == Some(resource));
        file_sets_for_resource.chain(self.sets.get_key_value(&resource.into())).map(|(id, _)| id)
    }

    /// The version of each file set that a resource reads.
    pub(crate) fn versions_read_by(&self, resource: &ResourceId) -> Vec<Digest> {
        self.read_by(resource).map(|id| self.sets[id].inputs_digest).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.sets.is_empty()
    }

    pub fn of_resource(&self, resource: &ResourceId) -> Option<&FileSet> {
        if self.is_empty() { None } else { self.sets.get(&resource.into()) }
    }

    pub fn health_check(&self, resource: &ResourceId) -> Option<&HealthCheck> {
        self.of_resource(resource)?.health.as_ref()
    }

    /// A health check as this node runs it.
    pub fn health_check_on(&self, node: &NodeId, check: &HealthCheck) -> HealthCheck {
        match self.nodes.get(node).and_then(|node| node.addresses.first()) {
            Some(address) => HealthCheck { method: check.method.with_node_address(address), ..*check },
            None => check.clone(),
        }
    }

    /// The first feature in use that nodes below feature level 4 would ignore, as a phrase for messages.
    pub fn feature_of_level_4(&self) -> Option<&'static str> {
        for file_set in self.sets.values() {
            if file_set.health.is_some() {
                return Some("`health`");
            }
            if file_set.directories().next().is_some() {
                return Some("`directory`");
            }
            if file_set.files().any(|(_, file)| file.on_drift != OnDrift::Report) {
                return Some("`onDrift`");
            }
        }
        (self.dialect == TemplateDialect::Ansible).then_some("a template with typed `params` or Ansible's filters")
    }

    pub fn has_health_interval(&self) -> bool {
        self.sets.values().any(|file_set| file_set.health.as_ref().is_some_and(|check| check.interval.is_some()))
    }

    /// Whether a resource has a `promoteIf` command, which checks whether a replica is in sync.
    pub fn has_promote_if(&self, resource: &ResourceId) -> bool {
        self.of_resource(resource).is_some_and(|file_set| file_set.promote_if.is_some())
    }

    pub fn tracks_replicas(&self, resource: &ResourceId) -> bool {
        self.of_resource(resource).is_some_and(FileSet::tracks_replicas)
    }

    pub fn sync_command(&self, resource: &ResourceId) -> Option<&CommandLine> {
        self.of_resource(resource)?.replication.sync.as_ref()
    }

    pub fn position_command(&self, resource: &ResourceId) -> Option<&CommandLine> {
        self.of_resource(resource)?.replication.position.as_ref()
    }

    pub fn min_in_sync(&self, resource: &ResourceId) -> usize {
        self.of_resource(resource).map_or(0, |file_set| file_set.replication.min_in_sync)
    }

    pub fn is_async_node(&self, resource: &ResourceId, node: &NodeId) -> bool {
        self.of_resource(resource).is_some_and(|file_set| file_set.replication.async_nodes.contains(node))
    }

    pub fn database(&self, resource: &ResourceId) -> Option<&Database> {
        self.of_resource(resource)?.database.as_ref()
    }

    pub fn has_async_nodes_or_read_address(&self) -> bool {
        let mut settings = self.sets.values().map(|file_set| &file_set.replication);
        settings.any(|replication| !replication.async_nodes.is_empty() || replication.read_address.is_some())
    }

    pub fn has_replication(&self) -> bool {
        self.sets.values().any(|file_set| !is_default(&file_set.replication))
    }

    /// Whether hafen, and not the agent, chooses which replica of a resource is promoted. A move of such a resource
    /// moves the promoted role.
    pub fn hafen_chooses_primary(&self, resource: &ResourceId) -> bool {
        self.of_resource(resource)
            .is_some_and(|file_set| file_set.promotable && (file_set.unit.is_some() || file_set.tracks_replicas()))
    }

    /// Returns a copy with only what the planner needs. Templates, parameters, secrets and arguments of commands are
    /// left out.
    pub fn for_planner(&self) -> Self {
        Self {
            sets: self.sets.iter().map(|(id, file_set)| (id.clone(), file_set.for_planner())).collect(),
            ..Self::default()
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSet {
    /// The files, grouped by the document that adds them to this file set.
    pub parts: Vec<FileSetPart>,
    /// The service that the files belong to. In a template, `service()` without an argument returns it.
    pub service: Option<ResourceId>,
    /// The systemd unit that reads the files.
    pub unit: Option<String>,
    pub promotable: bool,
    pub on_change: OnChange,
    pub promote_if: Option<CommandLine>,
    pub rejoin: Option<CommandLine>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    #[serde(skip_serializing_if = "is_default")]
    pub replication: Replication,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<Database>,
    /// The nodes that get this file set. For each node there is one digest per role, computed from a sample rendering.
    /// A plan compares these digests to show what a commit changes.
    #[serde(rename = "homes")]
    pub eligible_nodes: BTreeMap<NodeId, Vec<Digest>>,
    /// The digest of everything in the commit that this file set depends on. It identifies the version of the file set.
    #[serde(rename = "stamp")]
    pub inputs_digest: Digest,
}

impl FileSet {
    /// The roles for which the file set is rendered. A service starts in the first of these roles.
    pub fn roles(&self) -> &'static [Role] {
        if self.promotable { &[Role::Unpromoted, Role::Promoted] } else { &[Role::Started] }
    }

    /// Whether the log knows which replicas are in sync, from `promoteIf` or from `sync`.
    pub fn tracks_replicas(&self) -> bool {
        self.promote_if.is_some() || self.replication.sync.is_some()
    }

    /// The command of a built-in database that prints 1 if this node has data, and otherwise 0.
    pub fn has_data_command(&self) -> Option<CommandLine> {
        self.database.as_ref()?;
        match self.replication.position.as_deref()? {
            [launcher, verb] if verb == "position" => Some(vec![launcher.clone(), "has-data".to_owned()]),
            _ => None,
        }
    }

    pub fn sample_rendering_digest(&self, node: &NodeId, role: Role) -> Option<Digest> {
        self.eligible_nodes.get(node)?.get(usize::from(role == Role::Promoted)).copied()
    }

    pub fn files(&self) -> impl Iterator<Item = (&String, &FileSource)> {
        self.parts.iter().flat_map(|part| &part.files)
    }

    pub fn directories(&self) -> impl Iterator<Item = (&String, &FileSource)> {
        self.parts.iter().flat_map(|part| &part.directories)
    }

    /// False for a copy for the planner, which has no parts, and so may have had files.
    pub fn has_only_health_check(&self) -> bool {
        self.health.is_some() && !self.promotable && !self.parts.is_empty() && self.files().next().is_none()
    }

    /// Returns a copy of the file set without its files and without the arguments of its commands.
    fn for_planner(&self) -> Self {
        Self {
            parts: Vec::new(),
            on_change: match &self.on_change {
                OnChange::Command(command) => OnChange::Command(without_arguments(command)),
                other => other.clone(),
            },
            promote_if: self.promote_if.as_deref().map(without_arguments),
            rejoin: self.rejoin.as_deref().map(without_arguments),
            replication: Replication {
                sync: self.replication.sync.as_deref().map(without_arguments),
                position: self.replication.position.as_deref().map(without_arguments),
                ..self.replication.clone()
            },
            health: self.health.as_ref().map(|check| HealthCheck { method: check.method.redacted(), ..*check }),
            ..self.clone()
        }
    }
}

fn without_arguments(command: &[String]) -> CommandLine {
    command.iter().take(1).cloned().collect()
}

/// The files that one document adds to a file set. Their templates can read that document's parameters and secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSetPart {
    pub params: Params,
    pub secrets: SecretRefs,
    /// How to produce each file, by the file's absolute path on the node.
    pub files: BTreeMap<String, FileSource>,
    pub check: Option<CommandLine>,
    /// The directories to create, by path. Only their owner, group, mode and `below_mount` count.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub directories: BTreeMap<String, FileSource>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSource {
    /// The file's template, as a key of [`FileSets::templates`].
    pub template: String,
    pub delimiters: Delimiters,
    /// The user who owns the file. None: root.
    pub owner: Option<String>,
    pub group: Option<String>,
    /// The permission bits of the file. None: 0644, or 0600 if the template reads a secret.
    pub mode: Option<u32>,
    /// Whether hafen may replace an existing file that it does not manage.
    pub adopt: bool,
    /// The file is on a file system that another resource mounts.
    pub below_mount: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub on_drift: OnDrift,
}

/// What happens when somebody changes a managed file on a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum OnDrift {
    /// `hafen status` reports it, until `hafen cleanup` restores the file.
    #[default]
    Report,
    /// hafen saves the changed file, and restores its own.
    Restore,
}

/// How a template marks its expressions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Delimiters {
    /// `{{ }}`, `{% %}` and `{# #}`.
    #[default]
    Braces,
    /// `[[ ]]`, `[% %]` and `[# #]`, for files that use braces themselves.
    Brackets,
    /// The text is not a template and is copied unchanged.
    None,
}

/// What makes a running service read its files again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnChange {
    #[default]
    Restart,
    Reload,
    /// Do nothing. The service reads the files at its next start.
    Ignore,
    Command(CommandLine),
}

impl OnChange {
    /// Whether the service loads changed files without a stop.
    pub fn applies_without_restart(&self) -> bool {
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
    /// The resource whose node templates see as the node of this service. For a group, this is its last member.
    pub resource: ResourceId,
    /// The first IP address of the service.
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub further_addresses: Vec<String>,
    pub params: Params,
    #[serde(rename = "homes")]
    pub eligible_nodes: Vec<NodeId>,
    /// Whether the service is a clone that is not promotable. Such a service has no single node.
    #[serde(rename = "many")]
    pub is_plain_clone: bool,
}

/// Where a resource is placed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePlacement {
    /// The nodes to which the resource's instances are assigned, sorted by name.
    pub nodes: Vec<NodeId>,
    /// The node on which the only instance runs, or the primary of a promotable clone. None until the instance runs
    /// there.
    pub node: Option<NodeId>,
}

pub type ServicePlacements = BTreeMap<ResourceId, ServicePlacement>;

/// The state of a file set on one node. This enum is serialized in log commands, so add new variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileStatus {
    /// The files are in place, and a running service has loaded them.
    Ready,
    /// Nothing is wrong, but the files cannot be changed before the service starts or stops here.
    Deferred,
    /// New files have passed their check. The running service has not loaded them yet.
    Outdated,
    /// A template needs the node of this resource, but the resource does not run anywhere yet.
    Waiting(ResourceId),
    /// The files cannot be rendered, checked or written.
    Unfit(String),
    /// The service rejected the new files, and the previous ones were restored.
    Refused(String),
    /// Somebody changed this file by hand.
    Edited(String),
    /// The files were removed, and any files that they had replaced were restored.
    Removed,
    /// The service has just loaded new files, and has not yet run long enough to show that they work.
    OnTrial,
}

/// What an agent's action must do with the configuration files of its resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionFileHandling {
    /// The role that the instance has after the action. The files are rendered for this role.
    pub role: Role,
    /// How to make the service load its files. If this is set, it replaces the agent's action.
    pub on_change: Option<OnChange>,
    /// Whether the service failed on this node shortly before this action.
    pub has_service_just_failed: bool,
    /// The `rejoin` command to run before the start, so that this replica follows the new primary.
    pub rejoin: Option<CommandLine>,
}
