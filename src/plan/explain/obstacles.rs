//! Lists what keeps a resource off a node, and what would help.
//!
//! Input: spec and state, a resource, group or clone, and a node. Output: [`Obstacle`]s: the bans in the same scores
//! that place the resource. Empty: nothing forbids the node, another one is only better.
//!
//! The obstacles of the members themselves come first. Those of colocated resources are named only if there are no
//! others.
//!
//! Deliberately absent: the choice of a node (see `assign`).

use super::{by, origin};
use crate::place::evictions::solve;
use crate::place::instances::World;
use crate::place::links::links;
use crate::place::nodes::Unfit;
use crate::place::score::{What, has_alternative, parts};
use hafen_model::{NodeId, Origin, Reading, ResourceId, Spec};
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};

/// One reason why a node may not run a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// A complete clause. It names the node and the resource where they matter.
    pub why: String,
    /// The manifest line that causes it.
    pub origin: Option<Origin>,
    /// How to remove the obstacle.
    pub hint: String,
    pub of: Ground,
}

/// Which resource causes an obstacle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ground {
    /// The resource itself may not run there.
    Own,
    /// A resource that it is colocated or grouped with may not run there.
    Neighbours,
}

/// Every obstacle that keeps the members of a resource, group or clone off one node.
pub fn obstacles(spec: &Spec, state: &State, resource: &ResourceId, node: &NodeId) -> Vec<Obstacle> {
    let world = World::new(spec, state);
    let Some(&at) = world.node_ids.get(node) else { return Vec::new() };
    let members = world.members(resource);
    let asked = |node: usize| node == at;
    let own = own(&world, &members, asked);
    with_neighbours(&world, &members, asked, own).remove(&at).unwrap_or_default()
}

/// Finds the obstacles of many resources in one situation.
pub struct Obstacles<'a>(World<'a>);

impl<'a> Obstacles<'a> {
    pub fn new(spec: &'a Spec, state: &'a State) -> Self {
        Self(World::new(spec, state))
    }

    /// The obstacles on all nodes at once, without the nodes that have none. Capacity and colocated resources are
    /// examined only if some node has no other obstacle.
    pub fn by_node(&self, resource: &ResourceId) -> BTreeMap<NodeId, Vec<Obstacle>> {
        let world = &self.0;
        let members = world.members(resource);
        let own = own(world, &members, |_| true);
        let found = match own.len() == world.nodes.len() {
            true => own,
            false => with_neighbours(world, &members, |_| true, own),
        };
        found.into_iter().map(|(node, found)| (world.nodes[node].id.clone(), found)).collect()
    }
}

/// The obstacles of the members themselves, by node.
fn own(world: &World<'_>, members: &[usize], asked: impl Fn(usize) -> bool) -> BTreeMap<usize, Vec<Obstacle>> {
    let mut own: BTreeMap<usize, Vec<Obstacle>> = BTreeMap::new();
    for &member in members {
        parts(world, member, &mut |node, part, what| {
            if asked(node) && part.is_never() {
                own.entry(node).or_default().push(obstacle(world, member, node, &what, Ground::Own));
            }
        });
    }
    own
}

/// Adds missing capacity and, for nodes that have no other obstacle, the obstacles of colocated resources.
fn with_neighbours(
    world: &World<'_>,
    members: &[usize],
    asked: impl Fn(usize) -> bool,
    mut own: BTreeMap<usize, Vec<Obstacle>>,
) -> BTreeMap<usize, Vec<Obstacle>> {
    let mut neighbours: BTreeMap<usize, Vec<Obstacle>> = BTreeMap::new();
    let links = links(world);
    for &member in members {
        let placer = solve(world, &links, Some(world.unit_of[member]));
        for (node, part, what) in placer.trace.iter().flat_map(|trace| &trace.notes) {
            if asked(*node) && part.is_never() {
                let is_own = matches!(what, What::Capacity);
                let (map, of) = if is_own { (&mut own, Ground::Own) } else { (&mut neighbours, Ground::Neighbours) };
                map.entry(*node).or_default().push(obstacle(world, member, *node, what, of));
            }
        }
    }
    for (node, found) in neighbours {
        own.entry(node).or_insert(found);
    }
    own
}

/// Whether the manifests alone let more than one node run the resource. If not, no other node can take over.
pub fn has_other_home(spec: &Spec, state: &State, resource: &ResourceId) -> bool {
    let world = World::new(spec, state);
    world.res_ids.get(resource).is_some_and(|place| has_alternative(&world, *place))
}

/// Resources that the manifests alone let run on more than one node. Faster than asking for each one.
pub fn with_other_home(spec: &Spec, state: &State) -> BTreeSet<ResourceId> {
    let world = World::new(spec, state);
    let movable = (0..world.res.len()).filter(|place| has_alternative(&world, *place));
    movable.map(|place| world.res[place].id.clone()).collect()
}

/// A node that could take a resource over, if only what its agent needs were there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unable {
    pub resource: ResourceId,
    pub node: NodeId,
    /// What the probe said. It may be empty.
    pub why: String,
}

/// The nodes that could not take over a resource that runs elsewhere, although nothing else forbids it.
pub fn unable(spec: &Spec, state: &State) -> Vec<Unable> {
    if !state.probes.values().any(|probe| probe.reading == Reading::NotInstalled) {
        return Vec::new();
    }
    let world = World::new(spec, state);
    let mut found = Vec::new();
    for place in (0..world.res.len()).filter(|place| !world.res[*place].not_installed.is_empty()) {
        let res = &world.res[place];
        if !res.managed || res.claims.is_empty() {
            continue;
        }
        let barred = barred(&world, place);
        for (node, probe) in res.not_installed.iter().filter(|(node, _)| !barred.contains(node)) {
            let (resource, node) = (res.id.clone(), world.nodes[*node].id.clone());
            found.push(Unable { resource, node, why: probe.text.clone() });
        }
    }
    found
}

/// The resources that do not run on this node, and may, but are not about to start there.
pub fn spares(spec: &Spec, state: &State, node: &NodeId) -> Vec<ResourceId> {
    let world = World::new(spec, state);
    let Some(&at) = world.node_ids.get(node) else { return Vec::new() };
    let here = state.assignment.iter().filter(|(_, assignment)| &assignment.to.node == node);
    let here: BTreeSet<&ResourceId> = here.map(|(instance, _)| &instance.resource).collect();
    let away = |place: &usize| {
        let res = &world.res[*place];
        let is_here = here.contains(res.id) || res.claims.iter().any(|live| live.node == at);
        res.managed && res.runs && res.stopped.is_none() && !is_here
    };
    let spare = (0..world.res.len()).filter(away).filter(|place| !barred(&world, *place).contains(&at));
    spare.map(|place| world.res[place].id.clone()).collect()
}

/// The nodes that may not run a resource, whether its agent is there or not. A group runs as a whole.
fn barred(world: &World<'_>, place: usize) -> BTreeSet<usize> {
    let members = world.res[place].group.map_or_else(|| vec![place], |group| world.members(group));
    let mut barred = BTreeSet::new();
    for member in members {
        parts(world, member, &mut |node, part, what| {
            if part.is_never() && !matches!(what, What::NotInstalled(_)) {
                barred.insert(node);
            }
        });
    }
    barred
}

fn obstacle(world: &World<'_>, member: usize, node: usize, what: &What<'_>, of: Ground) -> Obstacle {
    let (resource, name) = (world.res[member].id, world.nodes[node].id);
    let line = origin(world.spec, resource, what).cloned();
    let cleanup = || format!("`hafen cleanup {resource}` forgets its failures");
    let in_git = || match &line {
        Some(line) => format!("change {line}, and push"),
        None => "change the manifests, and push".to_owned(),
    };
    let (why, hint) = match what {
        What::Unfit(unfit) => (format!("{name} {}", super::word(what)), unfit_hint(name, unfit)),
        What::OptIn => {
            (format!("no Location of {resource} names {name}, and the cluster is not `symmetric`"), in_git())
        }
        What::Location(location) => (format!("Location {location} keeps {resource} off {name}"), in_git()),
        What::Override(o) => {
            (format!("{} keeps {resource} off {name}", by(o)), format!("`hafen move {resource} --clear` ends that"))
        }
        What::Threshold(failures) => (format!("{resource} failed {failures} times on {name}"), cleanup()),
        What::StartFailed { .. } => (format!("a start of {resource} failed on {name}"), cleanup()),
        What::Moved => (format!("{resource} failed on {name} (onFail: Move)"), cleanup()),
        What::NotInstalled("") => (
            format!("{name} lacks what the agent of {resource} needs"),
            format!("install it there, then `hafen cleanup {resource}`"),
        ),
        What::NotInstalled(text) => (
            format!("{name} cannot run {resource}: {text}"),
            format!("install it there, then `hafen cleanup {resource}`"),
        ),
        What::Diverged => (
            format!("{resource} on {name} may have writes that the primary lacks"),
            format!("`hafen rejoin {resource} --on {name}` drops them"),
        ),
        What::DiskBusy(busy @ hafen_state::BusyDisk::InUse { user, .. }) => {
            (busy.to_string(), format!("`hafen vm reboot {user}` starts it with the disks of its document"))
        }
        What::DiskBusy(busy) => (busy.to_string(), "`hafen vm disk list`".to_owned()),
        What::AwaitsPrimary => {
            (format!("{resource} is behind on {name}, and no copy is promoted"), format!("`hafen why {resource}`"))
        }
        What::CopyLacks(disk, lack) => (format!("the copy of {disk} on {name} {lack}"), "`hafen vm disk list`".into()),
        What::Capacity => (format!("{name} has no room for {resource}"), in_git()),
        What::With(Some(colocation)) | What::Dependant(Some(colocation)) => (
            format!("Colocation {colocation} keeps {resource} off {name}"),
            format!("`hafen why {resource} --not {name}` tells more"),
        ),
        What::Promotion(_) | What::NotPromoted(_) => {
            (format!("{resource} is not to be promoted on {name}"), format!("`hafen why {resource}` tells more"))
        }
        What::With(None) | What::Dependant(None) | What::FilesUnfit(_) | What::HasData | What::Stickiness => (
            format!("{resource} goes where the rest of its group can run"),
            format!("`hafen why {resource} --not {name}` tells more"),
        ),
    };
    Obstacle { why, origin: line, hint, of }
}

fn unfit_hint(node: &NodeId, unfit: &Unfit<'_>) -> String {
    match unfit {
        Unfit::Unlisted => format!("add a Node document for {node}, and push"),
        Unfit::Witness => format!("its Node document says `role: Witness`: {node} runs nothing"),
        Unfit::NotOnline(_) | Unfit::Doomed => "`hafen status` shows which nodes are online".to_owned(),
        Unfit::Drained(_) => format!("`hafen undrain {node}` lets it run resources again"),
        Unfit::Standby(resource) => format!("`hafen cleanup {resource} --node {node}` ends the standby"),
        Unfit::Unconnected => format!("`hafen why` its connection tells why {node} is not reached"),
        Unfit::Remote => "let a node of the cluster itself run it".to_owned(),
        Unfit::Maintenance => "`hafen maintenance off` ends it (`--node` and `--resource` as it was begun)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use hafen_model::Strength;

    #[test]
    fn a_node_that_may_take_over_is_named_when_it_lacks_the_agent() {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.resources(&["db", "web"]).runs(&["db@n1"]).probe_all();
        w.locate("db", "n3", Strength::Forbidden, 1);
        let spare = |w: &World, node: &str| spares(&w.spec, &w.state, &node.into());
        assert_eq!(spare(&w, "n1"), ["web".into()]);
        assert_eq!(spare(&w, "n2"), ["db".into(), "web".into()]);
        assert_eq!(spare(&w, "n3"), ["web".into()]);
        assert_eq!(unable(&w.spec, &w.state), []);
        for node in ["n2", "n3"] {
            w.probe("db", node, Reading::NotInstalled).probe("web", node, Reading::NotInstalled);
        }
        let found = unable(&w.spec, &w.state);
        let names: Vec<_> = found.iter().map(|one| (one.resource.as_str(), one.node.as_str())).collect();
        assert_eq!(names, [("db", "n2")], "n3 may not run it, and web runs nowhere");
    }
}
