//! Reads what several commands take as input: directories of manifests, State documents and CIBs.

pub(crate) mod cib;
pub(crate) mod manifest_dir;
pub(crate) mod offline;
mod transition_view;
