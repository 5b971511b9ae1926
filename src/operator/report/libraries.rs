//! Names the services that still run code which a package upgrade has replaced, and the command that renews them.

use hafen_model::{Epoch, InstanceId, NodeId};
use hafen_state::{ClaimKey, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How many files a warning names.
const MAX_PATHS_SHOWN: usize = 3;

/// What each node has last reported.
pub type DeletedLibraryReports = BTreeMap<NodeId, Vec<DeletedLibraries>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedLibraries {
    pub instance: InstanceId,
    /// The claim under which the instance ran. The report is outdated once the instance has restarted.
    pub epoch: Epoch,
    pub paths: BTreeSet<String>,
}

pub fn deleted_library_warnings(state: &State, reports: &DeletedLibraryReports) -> Vec<String> {
    let mut warnings = Vec::new();
    for (node, node_reports) in reports {
        for DeletedLibraries { instance, epoch, paths } in node_reports {
            let key = ClaimKey { instance: instance.clone(), node: node.clone() };
            if state.claims.get(&key).is_some_and(|claim| claim.epoch == *epoch) {
                let (files, command) = (abbreviate(paths), renewal_command(state, &key));
                warnings.push(format!("{instance} on {node} still runs the previous {files}; run {command}"));
            }
        }
    }
    warnings
}

fn renewal_command(state: &State, key: &ClaimKey) -> String {
    let resource = &key.instance.resource;
    if state.spec().is_some_and(|spec| spec.balancing.balancers.contains_key(resource)) {
        return format!("`systemctl reload hafen-balancer-{resource}` on {}", key.node);
    }
    let is_rolling = state.spec().is_some_and(|spec| spec.clone_with_update_of(resource).is_some());
    if state.claims_of(resource).count() > 1 && !is_rolling {
        return format!(
            "`hafen restart {resource}`, which stops all its instances at once, or drain one node after the other"
        );
    }
    format!("`hafen restart {resource}`")
}

fn abbreviate(paths: &BTreeSet<String>) -> String {
    let names: Vec<String> = paths.iter().take(MAX_PATHS_SHOWN).map(|path| path.escape_debug().to_string()).collect();
    match paths.len() - names.len() {
        0 => names.join(", "),
        hidden_count => format!("{} and {hidden_count} more", names.join(", ")),
    }
}
