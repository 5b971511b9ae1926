//! Scores how well each node suits a resource, without regard to colocations.
//!
//! Every part of a resource's score on every node is passed to a callback (`sink`), and [`base_scores`] adds the parts
//! up. `explain` passes another callback, so that `hafen why` shows exactly what was added.
//!
//! Semantics as in Pacemaker Explained, "Scores", "Location" and "Failure": minus infinity beats everything. A
//! `Required` location is stricter than Pacemaker's `INFINITY`: it excludes the nodes that it does not name.
//!
//! Deliberately absent: colocation (see `placer`) and promotion (see `promotion`).

use crate::index::{IndexVec, NodeIdx, NodeScores, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::PlanContext;
use crate::place::external::visit_external_check_bans;
use crate::place::nodes::UnavailableReason;
use hafen_model::{Discovery, DiskId, Role, Score, Strength};
use hafen_state::{
    DiskBusyReason, DiskUnusableReason, OperationHistory, Override, OverrideKind, Phase, ReplicaBehindReason,
};
use std::fmt;

/// The cause of one contribution to a node score or a promotion score.
#[derive(Debug, Clone)]
pub enum ScoreSource<'a> {
    Unavailable(UnavailableReason<'a>),
    /// The cluster is opt-in (`symmetric: false`), and no location names the node.
    NotOptedIn,
    Location(&'a str),
    Stickiness,
    Override(&'a Override),
    FailureThreshold(u32),
    StartFailed {
        retry_ms: u64,
        was_migration: bool,
    },
    MovedAfterFailure,
    /// The network interface of an address or a guest has no link, or had none a moment ago.
    LinkFault,
    /// Holds the reason, if the node has reported one.
    ExternalCheckNotPassed(Option<&'a str>),
    /// The resource is the address of a clone, whose instance on the node does not work, while another one does.
    InstanceNotWorking,
    /// A probe found that the resource's agent is not installed on the node. Holds the probe's message.
    NotInstalled(&'a str),
    ProbeNotRun,
    /// The resource's files are invalid on the node. Holds the error that the node reported.
    FilesInvalid(&'a str),
    /// The replica must run `rejoin` first, but there is no primary to get the data from.
    RejoinAwaitsPrimary,
    /// The replica may have writes that the primary lacks, and waits for an operator.
    Diverged,
    DiskBusy(DiskBusyReason<'a>),
    /// The node's copy of this replicated disk of a guest cannot be used, for the given reason.
    DiskReplicaUnusable(&'a DiskId, DiskUnusableReason),
    /// The promotion score that hafen computes itself for a replica with current data, where no agent sets one.
    PromotionScoreFromSyncStatus,
    Capacity,
    /// A colocation with a resource that this one follows. Holds the colocation's name, or None if the resource follows
    /// the previous member of its group.
    ColocatedWith(Option<&'a str>),
    /// The preference of a resource that follows this one. Holds the colocation's name, or None if the preference comes
    /// from later members of the same group.
    Dependant(Option<&'a str>),
    /// The promotion score that the agent set. Holds the name of the node attribute, or None if the agent set no score.
    PromotionScore(Option<String>),
    /// Why the replica is never promoted, whatever the scores are.
    PromotionBanned(PromotionBan),
}

/// Why a replica must not be promoted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PromotionBan {
    TargetRole,
    DemotedAfterFailure,
    AgentNotRun,
    NoQuorum,
    NoTicket,
    /// An operator has moved the promoted role to another node, where the replica is still starting.
    PromotedRoleMovePending,
    GroupMembersMissing,
    /// The replica may lack data.
    Behind(ReplicaBehindReason),
}

impl fmt::Display for PromotionBan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TargetRole => "its `targetRole` is Unpromoted",
            Self::DemotedAfterFailure => "it failed on this node (onFail: Demote)",
            Self::AgentNotRun => "its agent cannot be run on this node",
            Self::NoQuorum => "quorum is lost (quorumLoss: Demote)",
            Self::NoTicket => "this site does not hold its ticket",
            Self::PromotedRoleMovePending => "an operator moved the promoted role to a replica that is still starting",
            Self::GroupMembersMissing => "some members of its group are not running on this node",
            Self::Behind(reason) => reason.as_str(),
        })
    }
}

/// The sum of all parts of a resource's score, per node. Bans are included.
#[derive(Debug, Clone)]
pub struct BaseScores {
    pub scores: NodeScores,
    /// Like `scores`, but without the bans for failures that may be retried now. None: there is no such ban.
    pub scores_allowing_start_retry: Option<NodeScores>,
    /// The next retry of a failed start: node and time in milliseconds.
    pub next_start_retry: Option<(NodeIdx, u64)>,
}

/// Adds up the parts of a resource's scores.
pub fn base_scores(ctx: &PlanContext<'_>, resource: ResourceIdx) -> BaseScores {
    let node_count = ctx.nodes.len();
    let mut scores = NodeScores::filled(Score::ZERO, node_count);
    let mut scores_allowing_start_retry = NodeScores::filled(Score::ZERO, node_count);
    let mut is_retry_due = false;
    let mut next_start_retry: Option<(NodeIdx, u64)> = None;
    visit_score_parts(ctx, resource, &mut |node, delta, source| {
        scores[node] += delta;
        if may_retry_despite(ctx, resource, node, &source) {
            is_retry_due = true;
            return;
        }
        if let ScoreSource::StartFailed { retry_ms, .. } = source
            && next_start_retry.is_none_or(|(_, earliest_ms)| retry_ms < earliest_ms)
        {
            next_start_retry = Some((node, retry_ms));
        }
        scores_allowing_start_retry[node] += delta;
    });
    BaseScores {
        scores,
        scores_allowing_start_retry: is_retry_due.then_some(scores_allowing_start_retry),
        next_start_retry,
    }
}

/// Whether this is a ban for failures whose back-off has passed, so that it yields if no other node is left.
pub fn may_retry_despite(
    ctx: &PlanContext<'_>,
    resource: ResourceIdx,
    node: NodeIdx,
    source: &ScoreSource<'_>,
) -> bool {
    match source {
        ScoreSource::StartFailed { retry_ms, .. } => *retry_ms <= ctx.state.now_ms,
        ScoreSource::FailureThreshold(_) | ScoreSource::MovedAfterFailure => {
            let mut records = ctx.resources[resource].history.iter().filter(|(other, _)| *other == node);
            retries_beyond_threshold(ctx, resource)
                && records.all(|(_, record)| record.next_try_ms() <= ctx.state.now_ms)
        }
        _ => false,
    }
}

/// Failures without a timeout last until a cleanup, so their resource is meant to wait for an operator.
pub fn retries_beyond_threshold(ctx: &PlanContext<'_>, resource: ResourceIdx) -> bool {
    let resource_info = &ctx.resources[resource];
    !resource_info.spec.failure.timeout.is_zero()
        && resource_info.contained_resources.is_empty()
        && !ctx.quirks.has(Quirk::FailureThresholdIsFinal)
}

/// Whether the resource was started on this node after its failures there. It then stays when the failures on another
/// node expire.
fn is_retry_under_way_or_done(ctx: &PlanContext<'_>, resource: ResourceIdx, node: NodeIdx) -> bool {
    let Some(live_claim) = ctx.resources[resource].claim_on(node) else { return false };
    // A replica may have failed here under several numbers, and its own record may be the first to expire.
    let has_recovered = ctx.state.history.get(live_claim.key).is_none_or(OperationHistory::has_recovered);
    retries_beyond_threshold(ctx, resource)
        && live_claim.claim.failure.is_none()
        && (live_claim.claim.phase == Phase::Starting || has_recovered)
}

/// Calls `sink` with every part of a resource's score on every node.
pub fn visit_score_parts<'a>(
    ctx: &PlanContext<'a>,
    resource: ResourceIdx,
    sink: &mut impl FnMut(NodeIdx, Score, ScoreSource<'a>),
) {
    for (node, node_info) in ctx.nodes.iter_enumerated() {
        if let Some(unavailability) = &node_info.unavailability {
            sink(node, Score::NEVER, ScoreSource::Unavailable(unavailability.clone()));
        } else if node_info.remote_node_access.is_some() && ctx.resources[resource].needs_cluster_node {
            sink(node, Score::NEVER, ScoreSource::Unavailable(UnavailableReason::Remote));
        }
    }
    visit_location_scores(ctx, resource, sink);
    visit_override_scores(ctx, resource, sink);
    visit_failure_bans(ctx, resource, sink);
    ctx.visit_invalid_file_penalties(resource, sink);
    ctx.visit_data_safety_bans(resource, sink);
    visit_external_check_bans(ctx, resource, sink);
    if let Some(node) = sticky_node(ctx, resource) {
        let stickiness = ctx.resources[resource].stickiness();
        if stickiness != Score::ZERO {
            sink(node, stickiness, ScoreSource::Stickiness);
        }
    }
    for (node, probe) in
        ctx.resources[resource].missing_agent_probes.iter().filter(|(node, _)| ctx.nodes[*node].is_available())
    {
        sink(*node, Score::NEVER, ScoreSource::NotInstalled(&probe.text));
    }
    for node in ctx.state.nodes_with_probe_not_run(ctx.spec, ctx.resources[resource].id) {
        if let Some(&node) = ctx.node_indexes.get(node) {
            sink(node, Score::NEVER, ScoreSource::ProbeNotRun);
        }
    }
}

/// Whether the manifests alone let a resource run on more than one node. If not, no other node can take over.
pub fn has_several_eligible_nodes(ctx: &PlanContext<'_>, resource: ResourceIdx) -> bool {
    ctx.resources[resource].eligible_nodes.get_or_init(|| eligible_nodes(ctx, resource)).len() > 1
}

/// Whether the manifests alone let a resource run on another node than this one.
pub fn has_other_eligible_node(ctx: &PlanContext<'_>, resource: ResourceIdx, node: NodeIdx) -> bool {
    ctx.resources[resource]
        .eligible_nodes
        .get_or_init(|| eligible_nodes(ctx, resource))
        .iter()
        .any(|eligible_node| *eligible_node != node)
}

pub(super) fn is_eligible_node(ctx: &PlanContext<'_>, resource: ResourceIdx, node: NodeIdx) -> bool {
    ctx.resources[resource].eligible_nodes.get_or_init(|| eligible_nodes(ctx, resource)).contains(&node)
}

/// The nodes that location constraints and node roles allow, whatever their present state.
fn eligible_nodes(ctx: &PlanContext<'_>, resource: ResourceIdx) -> Vec<NodeIdx> {
    let mut scores = ctx.zero_scores();
    visit_location_scores(ctx, resource, &mut |node, delta, _| scores[node] += delta);
    // A running cluster starts nothing on remote nodes.
    let allows_remote = !ctx.resources[resource].needs_cluster_node && ctx.quirks.has(Quirk::RunsUnsupportedResources);
    let mut nodes = Vec::new();
    for (node, node_info) in ctx.nodes.iter_enumerated() {
        let runs_resources = ctx.spec.nodes.get(node_info.id).is_some_and(|document| document.role.runs_resources());
        if runs_resources && (allows_remote || node_info.remote_node_access.is_none()) && !scores[node].is_never() {
            nodes.push(node);
        }
    }
    nodes
}

/// The node to which the stickiness of an uncloned resource applies: where it runs or has just left, else where it is
/// assigned.
pub fn sticky_node(ctx: &PlanContext<'_>, resource: ResourceIdx) -> Option<NodeIdx> {
    let resource_info = &ctx.resources[resource];
    // An unmanaged resource keeps its stickiness, so that colocated resources stay where they are. Pacemaker gives it
    // no stickiness.
    if resource_info.clone.is_some() || (!resource_info.is_managed && ctx.quirks.has(Quirk::StickyOnlyWhileActive)) {
        return None;
    }
    if let Some(target) = ctx.migration_destination(resource) {
        return if ctx.quirks.has(Quirk::NotStickyWhileMigrating) { None } else { Some(target) };
    }
    if let [live_claim] = resource_info.claims.as_slice() {
        return Some(live_claim.node);
    }
    // The stop of a move must not change the scores. Otherwise the next plan could start the resource where it was
    // stopped, and the one after it would move the resource again.
    if let Some(source) = ctx.source_of_unfinished_move(resource) {
        return Some(source);
    }
    // A service whose first volume was undone returns to its own files.
    if resource_info.claims.is_empty()
        && let Some(node) = ctx.state.node_with_local_files(resource_info.id)
    {
        return ctx.nodes.iter_enumerated().find_map(|(index, info)| (info.id == node).then_some(index));
    }
    // If the resource runs on several nodes, it sticks to the assigned one. If it runs nowhere, it sticks to the
    // assigned node only if it was stopped there, as in a restart. An assignment alone is not enough: after a power
    // failure, the first node to boot would keep all resources.
    let node = ctx.assigned_node(resource)?;
    (!resource_info.claims.is_empty() || ctx.log_index_of_stop(resource, node).is_some()).then_some(node)
}

fn visit_location_scores<'a>(
    ctx: &PlanContext<'a>,
    resource: ResourceIdx,
    sink: &mut impl FnMut(NodeIdx, Score, ScoreSource<'a>),
) {
    let mut is_opted_in = IndexVec::filled(ctx.spec.cluster.symmetric, ctx.nodes.len());
    let locations =
        ctx.resources[resource].locations.iter().filter(|(_, location)| location.role != Some(Role::Promoted));
    // If several Locations have exclusive discovery, a node is allowed if any of them selects it.
    let mut is_in_exclusive_location = IndexVec::filled(false, ctx.nodes.len());
    for (_, location) in locations.clone().filter(|(_, location)| location.discovery == Discovery::Exclusive) {
        for (node, node_info) in ctx.nodes.iter_enumerated() {
            is_in_exclusive_location[node] |=
                node_info.document.is_some_and(|document| ctx.location_selects(location, node, &document.labels));
        }
    }
    for (name, location) in locations {
        for (node, node_info) in ctx.nodes.iter_enumerated() {
            let Some(document) = node_info.document else { continue };
            if ctx.location_selects(location, node, &document.labels) {
                is_opted_in[node] = true;
                sink(node, location.score(|name| ctx.label(node, name)), ScoreSource::Location(name));
            } else if location.strength == Strength::Required
                || (location.discovery == Discovery::Exclusive && !is_in_exclusive_location[node])
            {
                sink(node, Score::NEVER, ScoreSource::Location(name));
            }
        }
    }
    for (node, &is_opted_in) in is_opted_in.iter_enumerated() {
        // Locations name only the first member of a group, and the other members follow it. The connections of
        // Pacemaker guest nodes follow their container in the same way.
        let resource_info = &ctx.resources[resource];
        let follows_another_resource = resource_info.position_in_group > 0
            || (resource_info.is_remote_connection_resource && resource_info.container.is_some());
        if !is_opted_in && !follows_another_resource {
            sink(node, Score::NEVER, ScoreSource::NotOptedIn);
        }
    }
}

fn visit_override_scores<'a>(
    ctx: &PlanContext<'a>,
    resource: ResourceIdx,
    sink: &mut impl FnMut(NodeIdx, Score, ScoreSource<'a>),
) {
    for override_entry in &ctx.resources[resource].overrides {
        let (node, score) = match &override_entry.kind {
            OverrideKind::Move { to: target } => (target, Score::INFINITY),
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
        if let Some(&node) = ctx.node_indexes.get(node) {
            sink(node, score, ScoreSource::Override(override_entry));
        }
    }
}

fn visit_failure_bans<'a>(
    ctx: &PlanContext<'a>,
    resource: ResourceIdx,
    sink: &mut impl FnMut(NodeIdx, Score, ScoreSource<'a>),
) {
    let resource_info = &ctx.resources[resource];
    let failure_threshold = resource_info.spec.failure.threshold;
    let mut fail_counts = IndexVec::filled(0_u32, ctx.nodes.len());
    // A failure inside a container counts as a failure of the container.
    for contained in &resource_info.contained_resources {
        for (node, record) in
            ctx.resources[*contained].history.iter().filter(|(_, record)| ctx.is_failure_unexpired(*contained, record))
        {
            fail_counts[*node] = fail_counts[*node].saturating_add(record.fail_count);
        }
    }
    for (node, record) in resource_info.history.iter().filter(|(_, record)| ctx.is_failure_unexpired(resource, record))
    {
        if record.fail_count > 0 && is_retry_under_way_or_done(ctx, resource, *node) {
            continue;
        }
        fail_counts[*node] = fail_counts[*node].saturating_add(record.fail_count);
        if record.moved {
            sink(*node, Score::NEVER, ScoreSource::MovedAfterFailure);
        }
        if record.start_failed {
            let source =
                ScoreSource::StartFailed { retry_ms: record.retry_ms, was_migration: record.is_migration_ban() };
            sink(*node, Score::NEVER, source);
        }
    }
    for (node, &fail_count) in fail_counts.iter_enumerated() {
        if failure_threshold > 0 && fail_count >= failure_threshold {
            sink(node, Score::NEVER, ScoreSource::FailureThreshold(fail_count));
        }
    }
}

/// The sum of two scores for each node.
pub fn add_scores(a: &NodeScores, b: &NodeScores) -> NodeScores {
    a.iter().zip(b).map(|(a, b)| *a + *b).collect()
}

/// The addition that turns `before` into `after`.
pub fn score_delta(before: Score, after: Score) -> Score {
    if after.is_never() && !before.is_never() {
        return Score::NEVER;
    }
    Score::new(i64::from(after.value()) - i64::from(before.value()))
}
