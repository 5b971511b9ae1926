//! What a job on a file set is asked to do, and what it answers. `job` runs it.

use crate::FileError;
use hafen_model::{FileSetId, FileSets, FileStatus, NodeId, ResourceId, Role, ServicePlacements};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A request to bring one file set up to date on a node. If the node is not eligible for the file set, the job removes
/// the files.
#[derive(Debug, Clone)]
pub struct Job {
    pub set: FileSetId,
    pub sets: Arc<FileSets>,
    pub node: NodeId,
    pub placements: Arc<ServicePlacements>,
    pub activity: ServiceActivity,
    pub kind: JobKind,
    /// The service has failed with the newest files on another node.
    pub refused_elsewhere: bool,
    /// The other nodes on which the service runs successfully with their files of this commit, in the promoted role if
    /// it has one.
    pub nodes_with_working_files: BTreeSet<NodeId>,
    /// The resources that have a claim on the node.
    pub claimed: BTreeSet<ResourceId>,
    /// Those of the claimed resources that run, and neither start, stop nor have failed.
    pub running: BTreeSet<ResourceId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobKind {
    Reconcile,
    /// The service has run long enough with its new files, so the previous version can be dropped.
    DropPreviousFiles,
    /// An operator ran `hafen cleanup`. Overwrite manual edits, and retry the files with which the service has failed.
    Cleanup,
    /// hafen stops managing the service but leaves it running, so its files stay in place.
    Abandon,
}

/// Whether the service of a file set runs on the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceActivity {
    /// The service is stopped, or the file set belongs to no service.
    Idle,
    /// The service has not been probed yet.
    Unknown,
    Runs(Role),
    /// The service is starting, stopping or changing its role.
    Busy,
}

/// The result of a [`Job`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileJobResult {
    pub status: FileStatus,
    /// A message for operators, or empty.
    pub note: String,
    /// The resources whose placement the templates read.
    pub placement_dependencies: BTreeSet<ResourceId>,
    /// Whether the service can be started, if necessary with the previous version of its files.
    pub has_installable_files: bool,
    /// Whether the node still has a previous version that it would restore if the service failed.
    pub keeps_previous_files: bool,
    /// The resource that must stop before the job can change the files, because its stop action may need the files that
    /// are installed now.
    pub resource_to_stop_first: Option<ResourceId>,
}

impl FileJobResult {
    /// The result of a job that could not run.
    pub fn failed(error: &FileError) -> Self {
        Self {
            status: error.to_status(),
            note: String::new(),
            placement_dependencies: BTreeSet::new(),
            has_installable_files: false,
            keeps_previous_files: false,
            resource_to_stop_first: None,
        }
    }
}
