//! The leader's commands about the list of nodes. They remove nodes that are no longer in git, mark boots whose disks
//! were restored to an older state, and set the feature level of a new cluster.

use crate::context::Context;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, NodeId};
use hafen_state::{Command, Feature, Membership, State};
use std::collections::BTreeMap;

/// The boots of other nodes that have reported that their disk was restored to an older state.
#[derive(Debug, Clone, Default)]
pub(super) struct BootsWithRestoredDisk {
    boots: BTreeMap<NodeId, BootWithRestoredDisk>,
}

#[derive(Debug, Clone)]
struct BootWithRestoredDisk {
    boot: BootId,
    /// How the node noticed that its disk was restored, in its own words.
    reason: String,
}

impl BootsWithRestoredDisk {
    pub fn record(&mut self, node: NodeId, boot: BootId, reason: String) {
        self.boots.insert(node, BootWithRestoredDisk { boot, reason });
    }

    /// Returns a `Condemn` command for each boot whose disk was restored. The cluster then ignores the reports of that
    /// boot, and fences it.
    pub fn commands_to_fence_boots(&self, cx: &Context) -> Vec<Command> {
        let mut commands = Vec::new();
        if !cx.state.has(Feature::DiskRollbackFencing) || planted(Planted::ReportsBeforeDiskRestoreCount) {
            return commands;
        }
        for (name, BootWithRestoredDisk { boot, reason }) in &self.boots {
            let Some(node) = cx.state.nodes.get(name) else { continue };
            let is_condemned = cx.state.disk_rollbacks.get(name).is_some_and(|condemned| condemned.boot == *boot);
            if node.incarnation.boot == *boot && !node.fenced_boots.contains(boot) && !is_condemned {
                commands.push(Command::MarkDiskRolledBack {
                    leader: cx.incarnation().clone(),
                    node: name.clone(),
                    boot: boot.clone(),
                    reason: reason.clone(),
                });
            }
        }
        commands
    }
}

/// Returns a `Drop` command for each node that was removed from git, has left or is fenced, and holds no claims.
pub(super) fn commands_to_remove_nodes(state: &State) -> Vec<Command> {
    let mut commands = Vec::new();
    for (name, node) in &state.nodes {
        if node.was_removed()
            && matches!(node.membership, Membership::Left | Membership::Fenced)
            && state.claims_on(name).next().is_none()
            && state.open_fence_attempt(name).is_none()
        {
            commands.push(Command::RemoveNode { node: name.clone() });
        }
    }
    commands
}

/// Starts a new cluster at the newest feature level.
pub(super) fn command_to_raise_feature_level(state: &State) -> Option<Command> {
    let level = state.supported_feature_level();
    if state.is_new_cluster() && level > state.feature_level { Some(Command::RaiseLevel { level }) } else { None }
}
