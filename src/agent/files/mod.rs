//! The real machine behind `files`: `disk` writes files, `view` shows them to a check alone, `store` keeps the records,
//! and `machine` connects these.

mod disk;
mod machine;
mod namespace;
mod store;

pub(super) use disk::none_if_missing;
pub(super) use machine::{LocalMachine, block_on, failure_message, program_from_command};
pub(super) use store::FileSetStore;
pub use store::STORE_DIRECTORY;
