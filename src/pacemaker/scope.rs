//! Says what an import is for, and what it must leave out for that purpose.

use hafen_manifest::Purpose;
use hafen_model::ResourceId;
use std::collections::BTreeMap;

/// The instructions for one reading of a CIB. `conversion` fills the maps from the results of earlier readings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImportScope {
    pub purpose: Purpose,
    /// Whether the cluster has two nodes with fencing, and is imported to run as a pair.
    pub is_pair: bool,
    /// The constraints that a cluster would refuse: the reason, by the name of the document.
    pub refused_constraints: BTreeMap<String, String>,
    /// The primitives that hafen must neither start nor stop, each with what it lacks.
    pub unmanaged: BTreeMap<ResourceId, String>,
    /// For each resource that becomes a VirtualMachine, the parameters that are not carried over, with advice.
    pub dropped_guest_params: BTreeMap<ResourceId, BTreeMap<String, &'static str>>,
}

impl ImportScope {
    pub fn new(purpose: Purpose) -> Self {
        Self {
            purpose,
            is_pair: false,
            refused_constraints: BTreeMap::new(),
            unmanaged: BTreeMap::new(),
            dropped_guest_params: BTreeMap::new(),
        }
    }

    /// Whether everything that hafen can plan but not run is left out.
    pub fn is_for_running(&self) -> bool {
        self.purpose == Purpose::Run
    }
}
