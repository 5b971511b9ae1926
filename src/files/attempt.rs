//! Tries the sets of a commit that is being pushed.

use super::job::lacks_address;
use super::{Changes, Keeper, Machine, Renderer};
use hafen_model::{FileSets, NodeId, Places, SetId};
use std::sync::Arc;

/// Why a node could not use a set of a commit that is being pushed.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tried {
    pub set: SetId,
    pub why: String,
    /// A file of somebody else lies at one of its paths.
    pub in_the_way: bool,
}

/// Renders and checks sets on a node, and changes nothing. `is_late` ends the work early.
pub fn try_sets(
    machine: &mut impl Machine,
    sets: &Arc<FileSets>,
    node: &NodeId,
    places: &Arc<Places>,
    is_late: impl Fn() -> bool,
) -> Vec<Tried> {
    let (renderer, mut of_node, mut found) = (Renderer::new(sets), Changes::new(), Vec::new());
    let here = sets
        .sets
        .iter()
        .filter(|(_, set)| set.homes.contains_key(node) && set.files().all(|(_, file)| !file.below_mount));
    for (id, set) in here.take_while(|_| !is_late()) {
        let tried = Keeper::open(machine, id.clone()).and_then(|mut keeper| {
            let version = keeper.render(&renderer, set, node, places)?;
            let changes = keeper.changes(&version.first_role)?;
            let in_the_way = keeper.in_the_way(&version)?;
            if in_the_way.is_none() && !(keeper.ledger.checked && keeper.ledger.newest.as_ref() == Some(&version)) {
                keeper.check(&version, &of_node)?;
            }
            // The files of nodes are written first, so the checks of services may rely on them.
            of_node.extend(changes.into_iter().filter(|_| id.resource().is_none()));
            Ok(in_the_way)
        });
        match tried {
            Ok(Some(why)) => found.push(Tried { set: id.clone(), why, in_the_way: true }),
            Err(why) if !lacks_address(sets, id, &why) => found.push(Tried { set: id.clone(), why, in_the_way: false }),
            Ok(None) | Err(_) => {}
        }
    }
    found
}
