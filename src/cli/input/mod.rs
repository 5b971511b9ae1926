//! Reads what several commands take as input: directories of manifests, State documents and CIBs.

pub(crate) mod cib;
pub(crate) mod files;
pub(crate) mod heap;
pub(crate) mod offline;
