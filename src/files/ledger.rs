//! What a node stores about a file set: a ledger of its rendered versions and managed paths, and the progress of its
//! installation. Both are stored as JSON, so a new field needs only a default value. A new field of a version is not
//! written while it has that value, because the progress refers to a version by its digest.

use crate::analysis::digest_of;
use hafen_model::text::redact::REDACTED;
use hafen_model::{CommandLine, Digest, Epoch, FileSet, HealthCheck, NodeId, OnChange, ResourceId, Role};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Everything that a node stores about one file set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileSetRecords {
    pub ledger: Arc<FileLedger>,
    pub progress: InstallProgress,
}

impl FileSetRecords {
    /// The health check that fits the installed files: that of the previous version while it is installed, and
    /// otherwise the one of the target commit.
    pub fn health_check<'a>(&'a self, check_of_target: &'a HealthCheck) -> Option<&'a HealthCheck> {
        match &self.ledger.previous {
            Some(previous) if self.progress.version_digest == Some(digest_of(previous)) => previous.health.as_ref(),
            Some(_) | None => Some(check_of_target),
        }
    }
}

/// A file or a symbolic link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileEntry {
    /// The content, or the target of the link.
    #[serde(with = "in_base64")]
    pub bytes: Vec<u8>,
    pub is_link: bool,
    pub owner: u32,
    pub group: u32,
    pub mode: u32,
}

/// The files of a file set, by path.
pub(super) type FileEntries = BTreeMap<String, FileEntry>;

/// A node's persistent record of a file set: the rendered versions, and the paths that hafen manages. It must survive a
/// power loss. The record changes only when the rendered files change, so a failover need not write it to disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileLedger {
    /// The version of the files that was rendered last.
    pub(super) newest: Option<FileSetVersion>,
    /// Whether the files in `newest` have passed the file set's check commands.
    #[serde(rename = "checked")]
    pub(super) is_newest_checked: bool,
    /// The error with which the service failed after loading `newest`. While it is set, `newest` is not used.
    #[serde(rename = "refused")]
    pub(super) failure_with_newest: Option<String>,
    /// The service failed with `newest` on another node, so it must not become the version to fall back to.
    #[serde(rename = "doubted")]
    pub(super) refused_elsewhere: bool,
    /// The digest of the templates and other inputs in the commit from which `newest` was rendered.
    #[serde(rename = "stamp")]
    inputs_digest: Digest,
    /// The sample renderings of that commit, for all eligible nodes ([`FileSet::eligible_nodes`]).
    sample_digests: BTreeMap<NodeId, Vec<Digest>>,
    /// The nodes whose files were changed by the commit that brought `newest`. Only those nodes try that change. It is
    /// empty after a renewed secret, because nobody knows when the other nodes get theirs.
    nodes_with_same_change: BTreeSet<NodeId>,
    /// The newest rendered files differ from the previous ones only because a service has moved to another node.
    #[serde(rename = "only_moved")]
    has_only_placement_changed: bool,
    /// The version to fall back to, until the service has run successfully with `newest`, here or on another node.
    #[serde(rename = "former")]
    pub(super) previous: Option<FileSetVersion>,
    #[serde(rename = "held")]
    pub(super) managed_paths: BTreeMap<String, ManagedPath>,
    /// Directories that were created for the files.
    #[serde(rename = "folders")]
    pub(super) created_dirs: BTreeSet<String>,
    /// The last known node of each resource whose placement the templates read.
    #[serde(rename = "arrived")]
    pub(super) last_nodes: BTreeMap<ResourceId, NodeId>,
    /// The resource that reads the files. It is stored here because the files must stay while the resource runs, even
    /// after its manifest was removed.
    pub(super) service: Option<ResourceId>,
    /// A message for operators that says where hafen has put its most recent backups of edited or replaced files.
    pub(super) note: String,
}

/// One version of a file set: its rendered files for each role, and the commands that belong to them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FileSetVersion {
    /// The files with which the service starts. For a promotable clone, these are the files of the unpromoted role.
    #[serde(rename = "first_role")]
    pub start_files: FileEntries,
    /// The files of the promoted role. None if the service cannot be promoted.
    #[serde(rename = "promoted")]
    pub promoted_files: Option<FileEntries>,
    pub checks: Vec<CommandLine>,
    pub on_change: OnChange,
    pub unit: Option<String>,
    /// The paths with `adopt: true`, where hafen may replace an existing file that it does not manage.
    #[serde(rename = "adopted")]
    pub adopted_paths: BTreeSet<String>,
    /// The paths that lie on a file system that the cluster mounts.
    #[serde(rename = "below_mount")]
    pub paths_below_mount: BTreeSet<String>,
    /// The secrets in the files, longest first. No output may show them.
    pub secrets: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub directories: BTreeMap<String, DirectoryAttributes>,
    /// The paths with `onDrift: Restore`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub restored_paths: BTreeSet<String>,
}

/// What a directory must be like. None leaves that attribute of an existing directory as it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DirectoryAttributes {
    pub owner: Option<u32>,
    pub group: Option<u32>,
    pub mode: Option<u32>,
}

/// What hafen remembers about one path at which a file set has a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ManagedPath {
    /// The file that was there before hafen managed the path.
    pub original: Option<FileEntry>,
    /// The digests of the files that hafen may have written to this path. Any other content means that somebody has
    /// edited the file.
    #[serde(rename = "written")]
    pub written_digests: BTreeSet<Digest>,
    /// The path lies on a file system that the cluster mounts.
    #[serde(rename = "below_mount")]
    pub is_below_mount: bool,
}

/// Records which files of a file set are installed, and which ones its service has loaded. For the file set of a
/// resource, a reboot resets this record, because it also stops the service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstallProgress {
    /// The digest of the files that are installed on disk. None while they are being replaced.
    #[serde(rename = "laid")]
    pub(super) installed_digest: Option<Digest>,
    /// The digest of the [`FileSetVersion`] to which the installed files belong.
    #[serde(rename = "version")]
    pub(super) version_digest: Option<Digest>,
    /// The digest of the files that the service has loaded. None if that is unknown.
    #[serde(rename = "taken")]
    pub(super) loaded_digest: Option<Digest>,
    /// The epoch of the claim under which the service's last start began.
    #[serde(rename = "started")]
    pub(super) start_epoch: Option<Epoch>,
    /// The service has just loaded new files. If it fails now, they are taken to be the cause.
    #[serde(rename = "trying")]
    pub(super) is_on_trial: bool,
    /// Unit files have changed, and `systemctl daemon-reload` has not run since.
    #[serde(rename = "units_changed")]
    pub(super) needs_daemon_reload: bool,
    /// The `InvocationID` that the systemd unit had when it was promoted.
    #[serde(rename = "promoted")]
    pub promoted_invocation: Option<String>,
}

impl FileLedger {
    /// The version of the files that may be installed: the newest if it has passed its checks and the service has not
    /// failed with it, otherwise the previous one.
    pub(super) fn installable_version(&self) -> Option<&FileSetVersion> {
        match &self.newest {
            Some(newest) if self.is_newest_checked && self.failure_with_newest.is_none() => Some(newest),
            Some(_) | None => self.previous.as_ref(),
        }
    }

    /// Whether there is a previous version to fall back to if the service fails with the newest.
    pub fn is_on_trial(&self) -> bool {
        self.is_newest_checked && self.keeps_unused_previous_version()
    }

    /// Why the previous version is in use instead of the newest. None if the service has not failed with the newest.
    pub fn failure_with_newest(&self) -> Option<&str> {
        self.failure_with_newest.as_deref()
    }

    pub(super) fn end_trial(&mut self) {
        if self.is_on_trial() {
            self.previous = None;
        }
    }

    /// Whether the change that `newest` brings has worked on one of these nodes, which run the same commit.
    pub(super) fn has_change_worked_on(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !self.nodes_with_same_change.is_disjoint(nodes)
    }

    /// Whether there is a version to fall back to, and this node has not fallen back to it.
    pub(super) fn keeps_unused_previous_version(&self) -> bool {
        self.previous.is_some() && self.failure_with_newest.is_none()
    }

    /// Drops the version to fall back to, unless this node has already fallen back to it.
    pub(super) fn drop_unused_previous_version(&mut self) {
        if self.keeps_unused_previous_version() {
            self.previous = None;
        }
    }

    /// Stores a newly rendered version, and decides which version is kept to fall back to.
    pub(super) fn store_newest_version(
        &mut self,
        version: FileSetVersion,
        file_set: &FileSet,
        installed_version: Option<Digest>,
    ) {
        let is_same_commit =
            std::mem::replace(&mut self.inputs_digest, file_set.inputs_digest) == file_set.inputs_digest;
        let old_sample_digests = std::mem::replace(&mut self.sample_digests, file_set.eligible_nodes.clone());
        if self.newest.as_ref() == Some(&version) {
            return;
        }
        self.nodes_with_same_change.clear();
        for (node, digests) in &self.sample_digests {
            if old_sample_digests.get(node).is_some_and(|old_digests| old_digests != digests) {
                self.nodes_with_same_change.insert(node.clone());
            }
        }
        let has_same_secrets = self.newest.as_ref().is_some_and(|newest| newest.secrets == version.secrets);
        self.has_only_placement_changed =
            is_same_commit && has_same_secrets && (self.previous.is_none() || self.has_only_placement_changed);
        // Keep the fallback version if it is still installed, or if the version that would replace it has failed on
        // another node.
        let keeps_previous = self
            .previous
            .as_ref()
            .is_some_and(|previous| self.refused_elsewhere || installed_version == Some(digest_of(previous)));
        if !keeps_previous {
            self.previous = self.installable_version().cloned();
        }
        // If the new version equals the previous one, it has passed its checks already.
        self.is_newest_checked = self.previous.take_if(|previous| *previous == version).is_some();
        self.newest = Some(version);
        self.failure_with_newest = None;
        self.refused_elsewhere = false;
    }

    /// Records that the newest version has passed its checks.
    pub(super) fn mark_newest_version_checked(&mut self) {
        self.is_newest_checked = true;
        // The files changed only because a service moved. The previous files name its old node, so falling back to them
        // would not help.
        if self.has_only_placement_changed {
            self.previous = None;
        }
        // If only a command has changed, no failure of the service can be blamed on the files.
        if let Some(newest) = &self.newest {
            self.previous.take_if(|previous| previous.files_by_role().eq(newest.files_by_role()));
        }
    }

    /// The managed paths for which this file set has rendered a file. A path that another file set has handed over is
    /// not included until a file is rendered for it.
    pub(super) fn paths_with_rendered_files(&self) -> impl Iterator<Item = &String> {
        self.managed_paths.keys().filter(|path| self.versions().any(|version| version.start_files.contains_key(*path)))
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = &FileSetVersion> {
        self.newest.iter().chain(&self.previous)
    }

    /// The output of a command, without the secrets of the file set.
    pub fn redact(&self, output: String) -> String {
        self.versions().fold(output, |output, version| version.redact(output))
    }
}

impl FileSetVersion {
    pub fn files_for(&self, role: Role) -> &FileEntries {
        match &self.promoted_files {
            Some(promoted_files) if role == Role::Promoted => promoted_files,
            Some(_) | None => &self.start_files,
        }
    }

    /// The files of each role, without duplicates.
    pub fn files_by_role(&self) -> impl Iterator<Item = &FileEntries> {
        [&self.start_files]
            .into_iter()
            .chain(self.promoted_files.as_ref().filter(|promoted_files| **promoted_files != self.start_files))
    }

    pub fn redact(&self, output: String) -> String {
        self.secrets.iter().fold(output, |output, secret| output.replace(secret, REDACTED))
    }
}

impl ManagedPath {
    /// Whether `entry` can be overwritten without a backup: it is the saved original, hafen wrote it, or it is empty. A
    /// power cut can leave a file empty.
    pub fn can_overwrite_without_backup(&self, entry: &FileEntry) -> bool {
        entry.bytes.is_empty()
            || self.original.as_ref() == Some(entry)
            || self.written_digests.contains(&digest_of(entry))
    }
}

mod in_base64 {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
