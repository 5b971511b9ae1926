//! The checks that every new target passes, wherever it comes from: a push, a fetch, an edit in the console,
//! `hafen rollback` or the automatic rollback.
//!
//! Input: the next spec, the state, and what the proposer allows. Output: the first reason to refuse. What a target would
//! stop or interrupt is asked of the plan, because any field of any document can cause that.
//!
//! Deliberately absent: what needs git or other nodes (ancestors, signatures, the check of files). A target to which the
//! cluster returns has passed those before.

use crate::{PredictedKind, assign, predict};
use hafen_model::{ChangeWindow, Closed, NodeId, NodeRole, ResourceId, Revision, Spec, TargetRole};
use hafen_state::{ClaimKey, OverrideKind, Refusal, SECTIONS_LEVEL, STRICT_LEVEL, State};
use jiff::{Timestamp, Zoned};
use std::collections::BTreeSet;

/// How many names one refusal shows.
const SHOWN: usize = 5;

/// The checks that the proposer of a target waives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Allowed {
    pub removals: bool,
    pub abandon: bool,
    pub held: bool,
    pub outside_window: bool,
}

impl Allowed {
    pub const ALL: Self = Self { removals: true, abandon: true, held: true, outside_window: true };
}

/// A spec that is to become the target.
#[derive(Debug, Clone, Copy)]
pub struct Proposal<'a> {
    pub spec: &'a Spec,
    pub allowed: Allowed,
    /// The node that proposes it, which is up even if the log does not know it yet.
    pub via: Option<&'a NodeId>,
    /// Wall time in ms since 1970, for change windows.
    pub now_ms: u64,
}

/// Why a spec must not become the target now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetRefusal {
    #[error("{0}")]
    Suspended(String),
    #[error("the cluster returned from {}, which has the same manifests: {why}", revision.short())]
    Held { revision: Revision, why: String },
    #[error("it disturbs {} and no change window is open: {}", first_few(disturbed), next_window(opens.as_ref()))]
    OutsideWindow { disturbed: Vec<String>, opens: Option<Zoned> },
    #[error(
        "`files` and guests need this version of hafen on every node: an older one would start services without them"
    )]
    OlderNodes,
    #[error(transparent)]
    Unfollowable(Refusal),
    #[error("it stops {} resources ({})", .0.len(), first_few(.0))]
    StopsTooMany(Vec<ResourceId>),
    #[error("it stops {}, which ran before hafen managed it", first_few(.0))]
    StopsTakenOver(Vec<ResourceId>),
    #[error("it removes {0}, which is unmanaged and runs")]
    RemovesUnmanaged(ClaimKey),
    #[error("it may rename {0}, whose replicas differ; that needs this version of hafen on every node")]
    RenamesAmongOlderNodes(ResourceId),
    #[error("it lets {0} run only on nodes that are not known to have all writes, so that nothing is promoted")]
    LeavesNoPrimary(ResourceId),
    #[error("it removes the `promoteIf` of {resource} while {node} waits; `hafen rejoin {resource} --on {node}` first")]
    ForgetsDiverged { resource: ResourceId, node: NodeId },
    #[error("no node would have a vote: at least one Node needs `role: Voter`")]
    NoVoter,
    #[error("only {reachable} of the {voters} voters it names are reachable: no quorum")]
    NoQuorum { reachable: usize, voters: usize },
    #[error("it names none of the nodes that have joined")]
    NoMember,
}

impl TargetRefusal {
    /// Whether [`Allowed::ALL`] waives this refusal.
    pub fn can_be_waived(&self) -> bool {
        match self {
            Self::Held { .. }
            | Self::OutsideWindow { .. }
            | Self::StopsTooMany(_)
            | Self::StopsTakenOver(_)
            | Self::LeavesNoPrimary(_)
            | Self::RemovesUnmanaged(_) => true,
            Self::Suspended(_)
            | Self::OlderNodes
            | Self::RenamesAmongOlderNodes(_)
            | Self::ForgetsDiverged { .. }
            | Self::Unfollowable(_)
            | Self::NoVoter
            | Self::NoQuorum { .. }
            | Self::NoMember => false,
        }
    }
}

/// Checks whether a spec may become the target now.
pub fn check_target(proposal: Proposal<'_>, state: &State) -> Result<(), TargetRefusal> {
    let Proposal { spec, allowed, via, now_ms } = proposal;
    if let Some(why) = state.suspended() {
        return Err(TargetRefusal::Suspended(why));
    }
    if let Some(held) = state.rollout.hold_on(spec).filter(|_| !allowed.held) {
        return Err(TargetRefusal::Held { revision: held.revision.clone(), why: held.why.clone() });
    }
    if !spec.files.is_empty() && state.feature_level < SECTIONS_LEVEL {
        return Err(TargetRefusal::OlderNodes);
    }
    state.check_followable(spec).map_err(TargetRefusal::Unfollowable)?;
    if let Some(current) = state.spec() {
        check_replicas(current, spec, state, allowed)?;
        if !allowed.outside_window {
            check_window(current, spec, state, now_ms)?;
        }
        if !allowed.removals {
            check_stops(current, spec, state)?;
        }
        if !allowed.abandon {
            check_unmanaged(spec, state)?;
        }
    }
    check_voters(spec, state, via)
}

/// The state as it is once this spec is the target, as far as the plan depends on it.
fn state_under(next: &Spec, state: &State) -> State {
    let mut state = state.clone();
    state.foresee_new_beginning(next);
    state
}

/// Refuses a spec under which replicated data would lose its primary, or its protection.
fn check_replicas(current: &Spec, next: &Spec, state: &State, allowed: Allowed) -> Result<(), TargetRefusal> {
    let replicated: Vec<&ResourceId> = state.primaries.keys().filter(|it| current.files.has_promote_if(it)).collect();
    if replicated.is_empty() {
        return Ok(());
    }
    let (after, renames) = (state_under(next, state), state.renames(next).unwrap_or_default());
    let is_new = |name: &ResourceId| !current.resources.contains_key(name) && next.files.has_promote_if(name);
    for resource in replicated {
        let name = renames.get(resource).unwrap_or(resource);
        if !next.resources.contains_key(name) {
            if state.feature_level < STRICT_LEVEL && next.resources.keys().any(is_new) {
                return Err(TargetRefusal::RenamesAmongOlderNodes(resource.clone()));
            }
            continue;
        }
        let Some(primary) = after.primaries.get(name) else { continue };
        let Some(set) = next.files.of(name).filter(|set| set.promote_if.is_some()) else {
            let was_eligible =
                |node: &&NodeId| current.files.of(resource).is_some_and(|set| set.homes.contains_key(*node));
            let Some(node) = primary.diverged.iter().find(was_eligible) else { continue };
            return Err(TargetRefusal::ForgetsDiverged { resource: resource.clone(), node: node.clone() });
        };
        if !allowed.removals && state.serving(resource).is_some() && !set.homes.keys().any(|it| primary.is_current(it))
        {
            return Err(TargetRefusal::LeavesNoPrimary(name.clone()));
        }
    }
    Ok(())
}

/// The windows of the present target count, so that a commit cannot open its own.
fn check_window(current: &Spec, next: &Spec, state: &State, now_ms: u64) -> Result<(), TargetRefusal> {
    let now = i64::try_from(now_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX);
    let Err(Closed { until }) = ChangeWindow::any_open(&current.cluster.change_windows, now) else { return Ok(()) };
    // Interruptions that would happen anyway do not count, such as the recovery from a failure.
    let anyway = disturbed(current, state);
    let mut disturbed = disturbed(next, &state_under(next, state));
    disturbed.retain(|name| !anyway.contains(name));
    if disturbed.is_empty() {
        return Ok(());
    }
    Err(TargetRefusal::OutsideWindow { disturbed, opens: until })
}

/// The instances that the plan interrupts, and the nodes that it fences, in the order of the plan.
fn disturbed(spec: &Spec, state: &State) -> Vec<String> {
    use PredictedKind::{Demote, Fence, Migrate, Move, Promote, Reload, Restart, Start, Stop};
    let (mut names, mut seen) = (Vec::new(), BTreeSet::new());
    for action in predict(spec, state) {
        match action.kind {
            Stop | Restart | Move | Demote | Fence => {}
            Start | Reload | Migrate | Promote => continue,
        }
        let name = action.instance.map_or_else(|| action.node.to_string(), |instance| instance.to_string());
        if seen.insert(name.clone()) {
            names.push(name);
        }
    }
    names
}

fn check_stops(current: &Spec, next: &Spec, state: &State) -> Result<(), TargetRefusal> {
    let mut stopped = left_without_node(&without_explicit_stops(current, next), state_under(next, state));
    if stopped.is_empty() {
        return Ok(());
    }
    let anyway = left_without_node(current, state.clone());
    // An unmanaged resource that leaves git runs on.
    let is_managed = |name: &ResourceId| current.resources.get(name).is_none_or(|resource| resource.managed);
    stopped.retain(|name| !anyway.contains(name) && is_managed(name));
    if stopped.len() > current.cluster.max_removals as usize || (next.resources.is_empty() && !stopped.is_empty()) {
        return Err(TargetRefusal::StopsTooMany(stopped.into_iter().collect()));
    }
    stopped.retain(|name| state.rollout.taken_over.contains(name) && state.new_name(next, name).is_none());
    if !stopped.is_empty() {
        return Err(TargetRefusal::StopsTakenOver(stopped.into_iter().collect()));
    }
    Ok(())
}

/// The next spec, but with the target roles of the current one. `targetRole: Stopped` cannot be an oversight.
fn without_explicit_stops(current: &Spec, next: &Spec) -> Spec {
    let mut spec = next.clone();
    for (name, resource) in &mut spec.resources {
        if let Some(was) = current.resources.get(name).filter(|_| resource.target_role == TargetRole::Stopped) {
            resource.target_role = was.target_role;
        }
    }
    spec
}

/// The resources that run, and for which a spec has no node. A maintenance only delays their stop.
fn left_without_node(spec: &Spec, mut state: State) -> BTreeSet<ResourceId> {
    state.overrides.retain(|_, o| o.kind != OverrideKind::Maintenance);
    state.awaited_monitors.clear();
    let running = state.claims.iter().filter(|(_, claim)| claim.is_running() || claim.phase.migrates());
    let mut running: BTreeSet<ResourceId> = running.map(|(key, _)| key.instance.resource.clone()).collect();
    for (instance, assigned) in assign(spec, &state).placements {
        if assigned.is_some() {
            running.remove(&instance.resource);
        }
    }
    running
}

fn check_unmanaged(next: &Spec, state: &State) -> Result<(), TargetRefusal> {
    for (key, claim) in &state.claims {
        let is_managed = state.definitions.get(&claim.definition).is_none_or(|pinned| pinned.resource.managed);
        if !is_managed && !next.resources.contains_key(&key.instance.resource) {
            return Err(TargetRefusal::RemovesUnmanaged(key.clone()));
        }
    }
    Ok(())
}

/// Nodes that have not joined yet get their vote when they join. The voters that have joined must have a quorum.
fn check_voters(next: &Spec, state: &State, via: Option<&NodeId>) -> Result<(), TargetRefusal> {
    let voters: Vec<&NodeId> = next.nodes.iter().filter(|(_, node)| node.role.votes()).map(|(name, _)| name).collect();
    if voters.is_empty() {
        return Err(TargetRefusal::NoVoter);
    }
    let joined: Vec<&NodeId> = voters.into_iter().filter(|name| state.nodes.contains_key(*name)).collect();
    if joined.is_empty() {
        let is_kept = via.and_then(|via| next.nodes.get(via)).is_some_and(|node| node.role != NodeRole::Agent);
        return if is_kept { Ok(()) } else { Err(TargetRefusal::NoMember) };
    }
    let reachable = joined.iter().filter(|name| via == Some(**name) || state.is_online(name)).count();
    if reachable <= joined.len() / 2 {
        return Err(TargetRefusal::NoQuorum { reachable, voters: joined.len() });
    }
    Ok(())
}

fn first_few(names: &[impl ToString]) -> String {
    let shown: Vec<String> = names.iter().take(SHOWN).map(ToString::to_string).collect();
    match names.len().checked_sub(SHOWN) {
        None | Some(0) => shown.join(", "),
        Some(more) => format!("{} and {more} more", shown.join(", ")),
    }
}

fn next_window(opens: Option<&Zoned>) -> String {
    match opens {
        Some(opens) => format!("the next opens at {}", opens.strftime("%F %R %Z")),
        None => "none ever opens".to_owned(),
    }
}
