//! The checks that every new target passes, wherever it comes from: a push, a fetch, an edit in the console,
//! `hafen rollback` or the automatic rollback.
//!
//! The checks compare the next spec with the state, except those that the proposer has waived, and return the first
//! reason to refuse. They run the planner to learn what a target would stop or interrupt, because any field of any
//! document can cause a stop.
//!
//! Deliberately absent: what needs git or other nodes (ancestors, signatures, the check of files). The target of a
//! rollback passed those checks when it was first pushed.

use crate::{assign, predict, serving_resources, starts_awaiting_lost_nodes};
use hafen_model::{
    ChangeWindow, Dependencies, NoChangeWindowOpen, NodeId, NodeRole, ResourceId, Revision, Spec, TargetRole,
};
use hafen_state::{ClaimKey, Feature, OverrideKind, Refusal, State};
use jiff::{Timestamp, ZonedDateTime};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of names in the message of a refusal.
const MAX_NAMES_SHOWN: usize = 5;

/// The checks to skip for a new target. A field that is true skips its check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WaivedChecks {
    /// Allow the target to stop many resources, or a service that ran before hafen managed it.
    pub removals: bool,
    /// Allow the target to stop a service whose next start, or whose successor, waits for a lost node.
    pub outage: bool,
    /// Allow the target to leave a replicated resource without a primary.
    pub no_primary: bool,
    /// Allow the target to remove an unmanaged resource that still runs.
    pub unmanaged_removals: bool,
    /// Allow manifests that equal those of a commit from which the cluster has rolled back.
    pub held_revision: bool,
    /// Allow the target to interrupt services while no change window is open.
    pub outside_window: bool,
    /// Allow the target while an operator has suspended deployments. No option of a push does that.
    pub suspension: bool,
}

impl WaivedChecks {
    pub const ALL: Self = Self {
        removals: true,
        outage: true,
        no_primary: true,
        unmanaged_removals: true,
        held_revision: true,
        outside_window: true,
        suspension: false,
    };

    /// Change windows and suspensions limit what people deploy, and never the undoing of that.
    pub fn for_rollback(self) -> Self {
        Self { outside_window: true, suspension: true, ..self }
    }
}

/// A spec that is to become the target.
#[derive(Debug, Clone, Copy)]
pub struct TargetProposal<'a> {
    pub spec: &'a Spec,
    pub waived: WaivedChecks,
    /// The node that proposes the target. It counts as reachable even if the log does not list it as online yet.
    pub proposer: Option<&'a NodeId>,
    /// Wall time in ms since 1970, for change windows.
    pub now_ms: u64,
}

/// Why a spec must not become the target now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetRefusal {
    #[error("{0}")]
    Suspended(String),
    #[error("the cluster rolled back {}, which has the same manifests: {why}", revision.short())]
    Held { revision: Revision, why: String },
    #[error(
        "the commit interrupts {} and no change window is open: {}",
        abbreviated_list(disturbed),
        describe_next_change_window(opens.as_ref())
    )]
    OutsideWindow { disturbed: Vec<String>, opens: Option<ZonedDateTime> },
    #[error(
        "`files` and virtual machines need this version of hafen on every node: an older version would start \
         services without them{}",
        upgrade_advice(.0)
    )]
    FileSetsNeedUpgradedNodes(Vec<NodeId>),
    #[error("{0} needs this version of hafen on every node{advice}", advice = upgrade_advice(.1))]
    FeatureNeedsUpgradedNodes(&'static str, Vec<NodeId>),
    #[error(transparent)]
    RefusedByState(Refusal),
    #[error(
        "the commit stops {} {} ({})",
        .0.len(),
        if .0.len() == 1 { "resource" } else { "resources" },
        abbreviated_list(.0)
    )]
    StopsTooManyResources(Vec<ResourceId>),
    #[error("the commit stops {}, which hafen found already running", abbreviated_list(.0))]
    StopsPreexistingServices(Vec<ResourceId>),
    #[error("the commit removes {0}, which is unmanaged and still running")]
    RemovesUnmanaged(ClaimKey),
    #[error(
        "the commit may rename {0}, whose replicas are not in sync; that needs this version of hafen on every \
         node{advice}",
        advice = upgrade_advice(.1)
    )]
    RenameNeedsUpgradedNodes(ResourceId, Vec<NodeId>),
    #[error("the commit allows {0} only on nodes that may lack recent writes, so no replica could be promoted")]
    LeavesNoPrimary(ResourceId),
    #[error(
        "not yet: the commit would leave {resource} {}, because {waiting} cannot start while the lost node {node} may be \
         running it; bring {node} back, or {}",
        if *is_stopped { "down" } else { "unable to restart" },
        fencing_advice(node, *can_be_fenced)
    )]
    AwaitsLostNode {
        /// It runs now.
        resource: ResourceId,
        is_stopped: bool,
        /// The same service, its successor, or what it needs.
        waiting: ResourceId,
        node: NodeId,
        can_be_fenced: bool,
    },
    #[error(
        "the commit removes the `promoteIf` of {resource} while the replica on {node} has diverged; \
         first run `hafen rejoin {resource} --on {node}`"
    )]
    ForgetsDivergedReplica { resource: ResourceId, node: NodeId },
    #[error(
        "the commit changes the `data`, the `port` or the directory in /etc of {0} while it runs; \
         first run `hafen stop {0}`, and move any data on each node"
    )]
    ChangesRunningDatabase(ResourceId),
    #[error("no node would have a vote: at least one Node needs `role: Voter`")]
    NoVoter,
    #[error(
        "only {reachable} of the {voters} voters in the commit are reachable: no quorum without {}",
        join_nodes(unreachable)
    )]
    NoQuorum { reachable: usize, voters: usize, unreachable: Vec<NodeId> },
    #[error("the commit has no Node document for any node that has joined the cluster")]
    NoJoinedNode,
}

impl TargetRefusal {
    /// Whether the same commit may be accepted later, when a node has returned or was fenced, or deployments are
    /// allowed again.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::NoQuorum { .. } | Self::AwaitsLostNode { .. } | Self::Suspended(_) | Self::OutsideWindow { .. }
        )
    }

    /// Whether [`WaivedChecks::ALL`] waives this refusal.
    pub fn can_be_waived(&self) -> bool {
        match self {
            Self::Held { .. }
            | Self::OutsideWindow { .. }
            | Self::StopsTooManyResources(_)
            | Self::StopsPreexistingServices(_)
            | Self::LeavesNoPrimary(_)
            | Self::AwaitsLostNode { .. }
            | Self::RemovesUnmanaged(_) => true,
            Self::Suspended(_)
            | Self::FileSetsNeedUpgradedNodes(_)
            | Self::FeatureNeedsUpgradedNodes(..)
            | Self::RenameNeedsUpgradedNodes(..)
            | Self::ForgetsDivergedReplica { .. }
            | Self::ChangesRunningDatabase(_)
            | Self::RefusedByState(_)
            | Self::NoVoter
            | Self::NoQuorum { .. }
            | Self::NoJoinedNode => false,
        }
    }
}

/// Checks whether a spec may become the target now.
pub fn check_target(proposal: TargetProposal<'_>, state: &State) -> Result<(), TargetRefusal> {
    let TargetProposal { spec, waived, proposer, now_ms } = proposal;
    if !waived.suspension
        && let Some(reason) = state.deploy_suspension_reason()
    {
        return Err(TargetRefusal::Suspended(reason));
    }
    if !waived.held_revision
        && let Some(hold) = state.rollout.matching_rolled_back_revision(spec)
    {
        return Err(TargetRefusal::Held { revision: hold.revision.clone(), why: hold.reason.clone() });
    }
    if !spec.files.is_empty() && !state.has(Feature::FileSets) {
        return Err(TargetRefusal::FileSetsNeedUpgradedNodes(nodes_without(state, Feature::FileSets)));
    }
    if let Some((setting, feature)) = state.unsupported_setting(spec) {
        return Err(TargetRefusal::FeatureNeedsUpgradedNodes(setting, nodes_without(state, feature)));
    }
    state.check_acceptable_as_target(spec).map_err(TargetRefusal::RefusedByState)?;
    if let Some(current_spec) = state.spec() {
        check_replicated_data_safety(current_spec, spec, state, waived)?;
        if !waived.outside_window {
            check_change_window(current_spec, spec, state, now_ms)?;
        }
        if !waived.removals {
            check_unintended_stops(current_spec, spec, state)?;
        }
        if !waived.outage {
            check_against_lost_nodes(spec, state)?;
        }
        if !waived.unmanaged_removals {
            check_unmanaged_not_removed(spec, state)?;
        }
    }
    check_voters_have_quorum(spec, state, proposer)
}

/// Refuses a spec that would leave a replicated resource without a node that can be primary, or would drop the record
/// of which replicas have diverged.
fn check_replicated_data_safety(
    current_spec: &Spec,
    next_spec: &Spec,
    state: &State,
    waived: WaivedChecks,
) -> Result<(), TargetRefusal> {
    let replicated_resources: Vec<&ResourceId> =
        state.primaries.keys().filter(|resource| current_spec.files.tracks_replicas(resource)).collect();
    if replicated_resources.is_empty() {
        return Ok(());
    }
    let next_state = state.before_target(next_spec);
    let renames = state.detect_renames(next_spec).unwrap_or_default();
    let adds_replicated_resource = next_spec
        .resources
        .keys()
        .any(|name| !current_spec.resources.contains_key(name) && next_spec.files.tracks_replicas(name));
    for resource in replicated_resources {
        let name = renames.get(resource).unwrap_or(resource);
        if !next_spec.resources.contains_key(name) {
            if !state.has(Feature::RenameTracking) && adds_replicated_resource {
                let outdated_nodes = nodes_without(state, Feature::RenameTracking);
                return Err(TargetRefusal::RenameNeedsUpgradedNodes(resource.clone(), outdated_nodes));
            }
            continue;
        }
        let Some(primary) = next_state.primaries.get(name) else { continue };
        let Some(file_set) = next_spec.files.of_resource(name).filter(|file_set| file_set.tracks_replicas()) else {
            let Some(current_file_set) = current_spec.files.of_resource(resource) else { continue };
            let Some(node) = primary.diverged.iter().find(|node| current_file_set.eligible_nodes.contains_key(*node))
            else {
                continue;
            };
            return Err(TargetRefusal::ForgetsDivergedReplica { resource: resource.clone(), node: node.clone() });
        };
        // A replica would stay in sync with one directory, and start with the other.
        if let Some(database) = current_spec.files.of_resource(resource).and_then(|file_set| file_set.database.as_ref())
            && file_set.database.as_ref().is_some_and(|next| next != database)
            && state.has_claims(resource)
        {
            return Err(TargetRefusal::ChangesRunningDatabase(
                current_spec.clone_of(resource).map_or(resource, |(clone, _)| clone).clone(),
            ));
        }
        if !waived.no_primary
            && state.healthy_primary(resource).is_some()
            && !file_set.eligible_nodes.keys().any(|node| primary.is_current(node))
        {
            return Err(TargetRefusal::LeavesNoPrimary(name.clone()));
        }
    }
    Ok(())
}

/// Refuses a spec that would interrupt services while no change window is open. The windows of the current target
/// apply, so that a commit cannot open a window for itself.
fn check_change_window(current_spec: &Spec, next_spec: &Spec, state: &State, now_ms: u64) -> Result<(), TargetRefusal> {
    let now = i64::try_from(now_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX);
    let Err(NoChangeWindowOpen { next_opening }) =
        ChangeWindow::check_any_open(&current_spec.cluster.change_windows, now)
    else {
        return Ok(());
    };
    // Interruptions that would happen anyway do not count, such as the recovery from a failure.
    let already_interrupted = interrupted_instances_and_nodes(current_spec, state);
    let mut interrupted_names = interrupted_instances_and_nodes(next_spec, &state.before_target(next_spec));
    interrupted_names.retain(|name| !already_interrupted.contains(name));
    if interrupted_names.is_empty() {
        return Ok(());
    }
    Err(TargetRefusal::OutsideWindow { disturbed: interrupted_names, opens: next_opening })
}

/// The instances that the plan interrupts, and the nodes that it fences, in the order of the plan.
fn interrupted_instances_and_nodes(spec: &Spec, state: &State) -> Vec<String> {
    let mut names = Vec::new();
    let mut seen_names = BTreeSet::new();
    for action in predict(spec, state).into_iter().filter(|action| action.kind.is_interruption()) {
        let name = action.instance.map_or_else(|| action.node.to_string(), |instance| instance.to_string());
        if seen_names.insert(name.clone()) {
            names.push(name);
        }
    }
    names
}

/// Refuses a spec that stops more than `maxRemovals` resources, stops all resources, or stops a resource that was
/// already running before hafen managed it.
fn check_unintended_stops(current_spec: &Spec, next_spec: &Spec, state: &State) -> Result<(), TargetRefusal> {
    let mut stopped_resources = running_resources_losing_node(
        &spec_without_explicit_stops(current_spec, next_spec),
        state.before_target(next_spec),
    );
    if stopped_resources.is_empty() {
        return Ok(());
    }
    let already_unplaced = running_resources_losing_node(current_spec, state.clone());
    stopped_resources.retain(|name| !already_unplaced.contains(name));
    // An unmanaged resource that is removed from git keeps running.
    stopped_resources.retain(|name| current_spec.resources.get(name).is_none_or(|resource| resource.managed));
    if stopped_resources.len() > current_spec.cluster.max_removals as usize
        || (next_spec.resources.is_empty() && !stopped_resources.is_empty())
    {
        return Err(TargetRefusal::StopsTooManyResources(stopped_resources.into_iter().collect()));
    }
    stopped_resources
        .retain(|name| state.rollout.found_running.contains(name) && state.renamed_to(next_spec, name).is_none());
    if !stopped_resources.is_empty() {
        return Err(TargetRefusal::StopsPreexistingServices(stopped_resources.into_iter().collect()));
    }
    Ok(())
}

/// The part of [`check_target`] that lets a commit wait as a whole, if a running service would come to wait for a lost
/// node. A new service may wait, because nobody depends on it yet.
pub fn check_against_lost_nodes(next_spec: &Spec, state: &State) -> Result<(), TargetRefusal> {
    let Some(current_spec) = state.spec() else { return Ok(()) };
    if state.suspect_nodes().is_empty() {
        return Ok(());
    }
    let next_state = state.before_target(next_spec);
    let waiting_next = starts_awaiting_lost_nodes(next_spec, &next_state);
    if waiting_next.is_empty() {
        return Ok(());
    }
    let waiting_now = starts_awaiting_lost_nodes(current_spec, state);
    let stopped_resources =
        &interrupted_resources(next_spec, &next_state) - &interrupted_resources(current_spec, state);
    // hafen cannot tell which new resource takes the place of a removed one.
    let successor = waiting_next.iter().find(|(name, _)| !current_spec.resources.contains_key(*name));
    for resource in serving_resources(state) {
        let is_stopped = stopped_resources.contains(&resource);
        let awaited = if next_spec.resources.contains_key(&resource) {
            waiting_next.get_key_value(&resource)
        } else if let Some(new_name) = state.renamed_to(next_spec, &resource) {
            waiting_next.get_key_value(new_name)
        } else {
            successor
        };
        if let Some((waiting, node)) = awaited
            && (is_stopped || !waiting_now.contains_key(&resource))
        {
            return Err(TargetRefusal::AwaitsLostNode {
                resource,
                is_stopped,
                waiting: first_waiting_prerequisite(next_spec, waiting, &waiting_next).clone(),
                node: node.clone(),
                can_be_fenced: state.is_fencing_worth_trying(node),
            });
        }
    }
    Ok(())
}

/// The resource that waits for a lost node itself, if `name` only waits for that resource.
fn first_waiting_prerequisite<'a>(
    spec: &'a Spec,
    name: &'a ResourceId,
    awaited_nodes: &BTreeMap<ResourceId, NodeId>,
) -> &'a ResourceId {
    let dependencies = Dependencies::of(spec);
    for prerequisite in dependencies.prerequisites_of(name) {
        let earlier_ones = dependencies.prerequisites_of(prerequisite);
        if awaited_nodes.contains_key(prerequisite) && !earlier_ones.iter().any(|it| awaited_nodes.contains_key(*it)) {
            return prerequisite;
        }
    }
    name
}

fn interrupted_resources(spec: &Spec, state: &State) -> BTreeSet<ResourceId> {
    let actions = predict(spec, state).into_iter().filter(|action| action.kind.is_interruption());
    actions.filter_map(|action| Some(action.instance?.resource)).collect()
}

fn fencing_advice(node: &NodeId, can_be_fenced: bool) -> String {
    if can_be_fenced {
        return format!("run `hafen fence {node}`");
    }
    format!("make sure that it is off and run `hafen fence confirm {node} --reason 'unplugged it'`")
}

/// A copy of `next_spec` in which resources with `targetRole: Stopped` keep their current target role. Such a stop is
/// deliberate, so the check for accidental stops ignores it.
fn spec_without_explicit_stops(current_spec: &Spec, next_spec: &Spec) -> Spec {
    let mut spec = next_spec.clone();
    for (name, resource) in &mut spec.resources {
        if resource.target_role == TargetRole::Stopped
            && let Some(current_resource) = current_spec.resources.get(name)
        {
            resource.target_role = current_resource.target_role;
        }
    }
    spec
}

/// The resources that run now but would get no node under `spec`. Maintenance is ignored, because it only delays their
/// stop.
fn running_resources_losing_node(spec: &Spec, mut state: State) -> BTreeSet<ResourceId> {
    state.suppose().ignore_overrides(|_, entry| entry.kind == OverrideKind::Maintenance);
    state.suppose().pass_checks();
    let running_claims = state.claims.iter().filter(|(_, claim)| claim.is_running() || claim.phase.is_migrating());
    let mut running_resources: BTreeSet<ResourceId> =
        running_claims.map(|(key, _)| key.instance.resource.clone()).collect();
    for (instance, assigned) in assign(spec, &state).placements {
        if assigned.is_some() {
            running_resources.remove(&instance.resource);
        }
    }
    running_resources
}

/// Refuses a spec that removes an unmanaged resource that runs.
fn check_unmanaged_not_removed(next_spec: &Spec, state: &State) -> Result<(), TargetRefusal> {
    for (key, claim) in &state.claims {
        let is_managed = state.definitions.get(&claim.definition).is_none_or(|definition| definition.resource.managed);
        if !is_managed && !next_spec.resources.contains_key(&key.instance.resource) {
            return Err(TargetRefusal::RemovesUnmanaged(key.clone()));
        }
    }
    Ok(())
}

/// Refuses a spec whose voters would have no quorum. Only voters that are already cluster members count, because a new
/// node gets its vote when it becomes a member.
fn check_voters_have_quorum(next_spec: &Spec, state: &State, proposer: Option<&NodeId>) -> Result<(), TargetRefusal> {
    let voters: Vec<&NodeId> =
        next_spec.nodes.iter().filter(|(_, node)| node.role.votes()).map(|(name, _)| name).collect();
    if voters.is_empty() {
        return Err(TargetRefusal::NoVoter);
    }
    let is_member = |name: &&NodeId| state.nodes.contains_key(*name) && !state.is_excluded_by_recovery(name.as_str());
    let member_voters: Vec<&NodeId> = voters.into_iter().filter(is_member).collect();
    if member_voters.is_empty() {
        let stays_voter = proposer
            .and_then(|proposer| next_spec.nodes.get(proposer))
            .is_some_and(|node| node.role != NodeRole::Agent);
        return if stays_voter { Ok(()) } else { Err(TargetRefusal::NoJoinedNode) };
    }
    let is_unreachable = |name: &&NodeId| proposer != Some(*name) && !state.is_online(name);
    let unreachable: Vec<NodeId> = member_voters.iter().copied().filter(is_unreachable).cloned().collect();
    let reachable = member_voters.len() - unreachable.len();
    // In a pair, a node that is not online has no vote, and it gets one only when it is online again.
    let is_pair = state.pair().is_some() || next_spec.cluster.pair.is_some();
    let needed = if is_pair { 1 } else { member_voters.len() / 2 + 1 };
    if reachable < needed {
        return Err(TargetRefusal::NoQuorum { reachable, voters: member_voters.len(), unreachable });
    }
    Ok(())
}

fn nodes_without(state: &State, feature: Feature) -> Vec<NodeId> {
    let members = state.nodes.iter().filter(|(_, node)| node.membership != hafen_state::Membership::Left);
    members.filter(|(_, node)| node.feature_level < feature.level()).map(|(name, _)| name.clone()).collect()
}

/// The end of a refusal that names the nodes to upgrade. Empty in the moment after the last upgrade.
fn upgrade_advice(outdated_nodes: &[NodeId]) -> String {
    if outdated_nodes.is_empty() {
        return "; run `hafen upgrade --finish`".to_owned();
    }
    format!("; upgrade {}, then run `hafen upgrade --finish`", join_nodes(outdated_nodes))
}

fn join_nodes(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

fn abbreviated_list(names: &[impl ToString]) -> String {
    let shown_names: Vec<String> = names.iter().take(MAX_NAMES_SHOWN).map(ToString::to_string).collect();
    match names.len().checked_sub(MAX_NAMES_SHOWN) {
        None | Some(0) => shown_names.join(", "),
        Some(hidden_count) => format!("{} and {hidden_count} more", shown_names.join(", ")),
    }
}

fn describe_next_change_window(opens: Option<&ZonedDateTime>) -> String {
    match opens {
        Some(opens) => format!("the next one opens at {}", opens.strftime("%F %R %Z")),
        None => "no future window is scheduled".to_owned(),
    }
}
