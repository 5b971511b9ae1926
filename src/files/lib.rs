//! Rendered files: their content, and how they are installed on a node and removed again.
//!
//! `facts` collects the nodes and services that templates see. `render` and `template` turn templates into texts, and
//! `ansible` has the filters of Ansible. `analysis` renders all file sets of a commit once. `ledger` defines what a
//! node stores about a file set. `job` prepares and checks a file set, and `documents` loads that of a Files document.
//! `installer` installs a file set before an action of its service, and `install` writes the files. `push_check` checks
//! a pushed commit. `host` has the trait for IO, and `memory` implements that trait for tests and the simulator.
//!
//! Invariants, also if the daemon or the machine dies between any two steps:
//! - no file is put in place before its whole file set has passed the check;
//! - a file is replaced only after a copy of it is safe;
//! - a service counts as having its files only after it has read them.
//!
//! Deliberately absent: IO, which a [`FileHost`] does, and restarts and reloads of services, which the plan orders.

mod analysis;
mod ansible;
mod documents;
mod error;
mod facts;
mod host;
mod install;
mod installer;
mod job;
mod job_types;
mod ledger;
pub mod memory;
mod pg_hba;
mod push_check;
mod render;
mod template;
#[cfg(test)]
mod tests;

pub use analysis::{FileSetAnalysis, analyze_file_sets, in_released_dialect, placements_for_test_rendering};
pub use error::{FileError, FileResult};
pub use facts::template_nodes_and_services;
pub use host::{Durability, FileHost, OwnerIds, PathChanges};
pub use installer::{FAILED_WITH_NEW_FILES_MESSAGE, Installer, LoadedFilesDigest};
pub use job_types::{FileJobResult, Job, JobKind, ServiceActivity};
pub use ledger::{DirectoryAttributes, FileEntry, FileLedger, FileSetRecords, InstallProgress};
pub use push_check::{FileSetProblem, check_file_sets};
pub use render::{RenderContext, RenderedFile, RenderedFiles, Renderer, secret_placeholders};
pub use template::{
    MessageTemplateError, MessageVariables, TemplateError, TemplateVariableReads, included_paths, resolve_relative_path,
};

/// The size limit of one template. Configuration files have a few KiB, and every node holds all templates in memory.
pub const MAX_TEMPLATE_BYTES: usize = 256 << 10;
/// The size limit of all templates of a commit together. It is a quarter of the size limit of a deployed configuration.
pub const MAX_TOTAL_TEMPLATE_BYTES: usize = 16 << 20;
/// The most files in one file set. Every start of the service compares them all with the disk.
pub const MAX_FILES_PER_SET: usize = 1_000;

// The names that earlier releases used.
#[doc(hidden)]
pub use self::{FileHost as Machine, FileJobResult as Done, JobKind as Errand, ServiceActivity as Usage};
