//! Implements [`hafen_files::FileHost`] for this node: `disk` writes files, `namespace` shows new files to a check
//! command only, `store` keeps the records, and `machine` connects these.

mod disk;
mod machine;
mod namespace;
mod store;

pub(super) use disk::{MissingDirPolicy, check_links, none_if_missing, open_dir, open_path};
pub(super) use machine::LocalFileHost;
pub use store::FILE_SET_STORE_DIR;
pub(super) use store::FileSetStore;
