//! The real machine behind `files`: `disk` writes files, `view` shows them to a check alone, `store` keeps the records,
//! and `machine` connects these.

mod disk;
mod machine;
mod store;
mod view;

pub(super) use disk::if_there;
pub(super) use machine::{ThisMachine, failure, program, wait};
pub use store::STORE_DIRECTORY;
pub(super) use store::Store;
