//! Scores how well each node suits a resource, without regard to colocations.
//!
//! Input: the [`World`], a resource. Output: every part of its score on every node, passed to a callback (`sink`);
//! [`base`] adds them up. `explain` passes another sink, so that `why` shows exactly what was added.
//!
//! Semantics as in Pacemaker Explained, "Scores", "Location" and "Failure": minus infinity beats everything. A
//! `Required` location is stricter than Pacemaker's `INFINITY`: it excludes the nodes that it does not name.
//!
//! Deliberately absent: colocation (see `placer`) and promotion (see `roles`).

use super::instances::World;
use super::nodes::Unfit;
use hafen_model::{Discovery, DiskId, Role, Score, Scoring, Strength};
use hafen_state::{Override, OverrideKind};

/// One contribution to a score.
#[derive(Debug, Clone)]
pub enum What<'a> {
    Unfit(Unfit<'a>),
    /// The cluster is opt-in (`symmetric: false`), and no location names the node.
    OptIn,
    Location(&'a str),
    Stickiness,
    Override(&'a Override),
    Threshold(u32),
    StartFailed {
        retry_ms: u64,
    },
    Moved,
    /// The message of the probe.
    NotInstalled(&'a str),
    /// The node's report on the files of the resource.
    FilesUnfit(&'a str),
    /// The copy must run `rejoin`, and no copy is promoted.
    AwaitsPrimary,
    /// The replica may have writes that the primary lacks, and waits for an operator.
    Diverged,
    DiskBusy(hafen_state::BusyDisk<'a>),
    /// The copy of this disk of a guest cannot be used, and why.
    CopyLacks(&'a DiskId, &'static str),
    /// The promotion score that hafen gives.
    HasData,
    Capacity,
    /// The effect of a primary, by the name of the colocation; None: of the member before it in its group.
    With(Option<&'a str>),
    /// The preference of a dependant, by the name of the colocation; None: the preference of the
    /// members after it in its group.
    Dependant(Option<&'a str>),
    /// The promotion score that the agent set, by the name of the attribute; None: the agent set none.
    Promotion(Option<String>),
    /// Why the copy is never promoted, whatever the scores are.
    NotPromoted(&'static str),
}

/// The sum of all parts of a resource's score, per node. Bans are included.
#[derive(Debug, Clone)]
pub struct Base {
    pub score: Vec<Score>,
    /// The same without the bans for failed starts that may be retried now; None: there is no such ban.
    pub retry: Option<Vec<Score>>,
    /// The next retry of a failed start: node and time in milliseconds.
    pub backoff: Option<(usize, u64)>,
}

pub fn base(world: &World<'_>, place: usize) -> Base {
    let count = world.nodes.len();
    let mut score = vec![Score::ZERO; count];
    let mut lenient = vec![Score::ZERO; count];
    let mut due = false;
    let mut backoff: Option<(usize, u64)> = None;
    parts(world, place, &mut |node, part, what| {
        score[node] += part;
        if let What::StartFailed { retry_ms } = what {
            if retry_ms <= world.state.now_ms {
                due = true;
                return;
            }
            if backoff.is_none_or(|(_, earliest)| retry_ms < earliest) {
                backoff = Some((node, retry_ms));
            }
        }
        lenient[node] += part;
    });
    Base { score, retry: due.then_some(lenient), backoff }
}

/// Passes every part of a resource's scores to the sink.
pub fn parts<'a>(world: &World<'a>, place: usize, sink: &mut impl FnMut(usize, Score, What<'a>)) {
    for (node, info) in world.nodes.iter().enumerate() {
        if let Some(unfit) = &info.unfit {
            sink(node, Score::NEVER, What::Unfit(unfit.clone()));
        } else if info.reach.is_some() && world.res[place].cluster_only {
            sink(node, Score::NEVER, What::Unfit(Unfit::Remote));
        }
    }
    location_parts(world, place, sink);
    override_parts(world, place, sink);
    failure_parts(world, place, sink);
    world.set_parts(place, sink);
    if let Some(node) = sticky_node(world, place) {
        let stickiness = Score::new(i64::from(world.res[place].spec.stickiness));
        if stickiness != Score::ZERO {
            sink(node, stickiness, What::Stickiness);
        }
    }
    for (node, probe) in world.res[place].not_installed.iter().filter(|(node, _)| world.nodes[*node].fit()) {
        sink(*node, Score::NEVER, What::NotInstalled(&probe.text));
    }
}

/// Whether the manifests alone let a resource run on more than one node. If not, no other node can take over.
pub fn has_alternative(world: &World<'_>, place: usize) -> bool {
    world.res[place].homes.get_or_init(|| homes(world, place)).len() > 1
}

/// Whether the manifests alone let a resource run on another node than this one.
pub fn has_alternative_to(world: &World<'_>, place: usize, node: usize) -> bool {
    world.res[place].homes.get_or_init(|| homes(world, place)).iter().any(|home| *home != node)
}

fn homes(world: &World<'_>, place: usize) -> Vec<usize> {
    let mut score = vec![Score::ZERO; world.nodes.len()];
    location_parts(world, place, &mut |node, part, _| score[node] += part);
    let listed = |node: usize| {
        let info = &world.nodes[node];
        // A running cluster starts nothing on remote nodes.
        let may = info.reach.is_none() || (!world.res[place].cluster_only && !world.state.is_acted_on());
        may && world.spec.nodes.get(info.id).is_some_and(|document| document.role.runs_resources())
    };
    (0..world.nodes.len()).filter(|node| listed(*node) && !score[*node].is_never()).collect()
}

/// The node to which the stickiness of a plain resource applies: where it runs, else where it is assigned.
pub fn sticky_node(world: &World<'_>, place: usize) -> Option<usize> {
    let res = &world.res[place];
    // An unmanaged resource keeps its stickiness, so that colocated resources stay. Pacemaker (`outline`) drops it.
    if res.clone.is_some() || (!res.managed && world.outline) {
        return None;
    }
    if let Some((_, to)) = world.migrating(place) {
        // For Pacemaker, the resource is at home nowhere until it has arrived.
        let arrives = !world.outline || world.spec.cluster.scoring == Scoring::Plain;
        return arrives.then_some(to);
    }
    match res.claims.as_slice() {
        [live] => Some(live.node),
        // If it runs on several nodes, only the assignment tells which of them is home. If it runs nowhere, it is at home
        // where it was stopped for a restart. An assignment alone counts for nothing: after a power failure, the first
        // node to boot would keep everything.
        claims => {
            let assigned = world.assignment.get(&world.plain_instance(place))?;
            let node = world.node_ids.get(&assigned.to.node).copied()?;
            (!claims.is_empty() || world.stopped_at(place, node).is_some()).then_some(node)
        }
    }
}

fn location_parts<'a>(world: &World<'a>, place: usize, sink: &mut impl FnMut(usize, Score, What<'a>)) {
    let mut named = vec![world.spec.cluster.symmetric; world.nodes.len()];
    let locations = || world.res[place].locations.iter().filter(|(_, location)| location.role != Some(Role::Promoted));
    // Several constraints with exclusive discovery allow the nodes of each of them.
    let mut discovered = vec![false; world.nodes.len()];
    for (_, location) in locations().filter(|(_, location)| location.discovery == Discovery::Exclusive) {
        for (discovered, (node, info)) in discovered.iter_mut().zip(world.nodes.iter().enumerate()) {
            *discovered |= info.document.is_some_and(|document| world.selects(location, node, &document.labels));
        }
    }
    for (name, location) in locations() {
        for (node, info) in world.nodes.iter().enumerate() {
            let Some(document) = info.document else { continue };
            if world.selects(location, node, &document.labels) {
                named[node] = true;
                sink(node, location.score(|name| world.label(node, name)), What::Location(name));
            } else if location.strength == Strength::Required
                || (location.discovery == Discovery::Exclusive && !discovered[node])
            {
                sink(node, Score::NEVER, What::Location(name));
            }
        }
    }
    for (node, named) in named.into_iter().enumerate() {
        // Locations name only the first member of a group, and the other members follow it. Connections of guests
        // follow their container in the same way.
        let res = &world.res[place];
        let follows = res.position > 0 || (res.connects && res.inside.is_some());
        if !named && !follows {
            sink(node, Score::NEVER, What::OptIn);
        }
    }
}

fn override_parts<'a>(world: &World<'a>, place: usize, sink: &mut impl FnMut(usize, Score, What<'a>)) {
    for o in &world.res[place].overrides {
        let (node, score) = match &o.kind {
            OverrideKind::Move { to } => (to, Score::INFINITY),
            OverrideKind::Ban { node } => (node, Score::NEVER),
            OverrideKind::Drain
            | OverrideKind::Shutdown
            | OverrideKind::Fence
            | OverrideKind::TestFence { .. }
            | OverrideKind::Maintenance
            | OverrideKind::Disarm
            | OverrideKind::Stop
            | OverrideKind::Suspend => continue,
        };
        if let Some(&node) = world.node_ids.get(node) {
            sink(node, score, What::Override(o));
        }
    }
}

fn failure_parts<'a>(world: &World<'a>, place: usize, sink: &mut impl FnMut(usize, Score, What<'a>)) {
    let res = &world.res[place];
    let threshold = res.spec.failure.threshold;
    let mut failures = vec![0_u32; world.nodes.len()];
    // A failure inside a container counts as a failure of the container.
    for filler in &res.fillers {
        for (node, record) in world.res[*filler].history.iter().filter(|(_, record)| world.remembers(*filler, record)) {
            failures[*node] = failures[*node].saturating_add(record.fail_count);
        }
    }
    for (node, record) in res.history.iter().filter(|(_, record)| world.remembers(place, record)) {
        failures[*node] = failures[*node].saturating_add(record.fail_count);
        if record.moved {
            sink(*node, Score::NEVER, What::Moved);
        }
        if record.start_failed {
            sink(*node, Score::NEVER, What::StartFailed { retry_ms: record.retry_ms });
        }
    }
    for (node, failures) in failures.into_iter().enumerate() {
        if threshold > 0 && failures >= threshold {
            sink(node, Score::NEVER, What::Threshold(failures));
        }
    }
}
