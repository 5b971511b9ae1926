//! From a commit to the target: pushes, fetches, edits in the console, and the git repository of this node.

pub(crate) mod commit_status;
pub(crate) mod compare;
pub(crate) mod device_names;
pub(crate) mod edit;
pub(crate) mod follow;
pub(crate) mod history;
pub(crate) mod push;
pub(crate) mod revision;
pub(crate) mod sync;
pub(crate) mod try_files;
