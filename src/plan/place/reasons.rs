//! Gives one [`Reason`] why an instance is assigned to a node, leaves a node, or runs nowhere.
//!
//! The [`Placer`] asks for these reasons while it places resources. Only the strongest reason is given, as free text if
//! no variant fits.
//!
//! Deliberately absent: the list of all contributions to a score (see `explain`).

use crate::explain::wording::{describe_override, describe_unavailability};
use crate::index::{IndexVec, NodeIdx, PlacementUnitIdx, ResourceIdx};
use crate::place::context::{LiveClaim, PlanContext};
use crate::place::nodes::UnavailableReason;
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, visit_score_parts};
use hafen_model::compat::{self, ColocationPartnerState, ProblemWithFix};
use hafen_model::{NodeId, Reason, Role, TargetRole};
use hafen_state::{Override, OverrideKind};

impl Placer<'_, '_> {
    /// Why an instance is assigned to this node.
    pub fn placement_reason(&self, resource: ResourceIdx, node: NodeIdx) -> Reason {
        if let Some(move_override) = find_move_to(self.ctx, resource, node) {
            return override_reason(move_override);
        }
        let live_claim = self.ctx.resources[resource].claims.first();
        let reason = reason_for_node(self.ctx, resource, live_claim, node);
        if let (Reason::BetterNode { .. }, Some(live_claim)) = (&reason, live_claim)
            && let Some(partner) = self.missing_partner_on(self.ctx.placement_unit_of[resource], live_claim.node)
        {
            return Reason::Follows { other: self.ctx.resources[partner].id.clone() };
        }
        reason
    }

    /// A resource with which `unit` must run, and which is not placed on this node.
    fn missing_partner_on(&self, unit: PlacementUnitIdx, node: NodeIdx) -> Option<ResourceIdx> {
        for &colocation in &self.colocations_as_dependant[unit] {
            let colocation = &self.colocations[colocation];
            if colocation.score.is_infinite() && !self.nodes_satisfying_colocation(colocation)[node] {
                return Some(colocation.colocated_with_resource);
            }
        }
        None
    }

    /// Why no node may run a resource, with the reason for each node.
    pub fn unplaced_reason(&self, unit: PlacementUnitIdx, resource: ResourceIdx) -> Reason {
        if let Some((node, until_ms)) = self.base_scores[resource].next_start_retry {
            return Reason::Backoff { node: self.ctx.nodes[node].id.clone(), until_ms };
        }
        // Its partner may be down only because of that, as a service is without its address.
        let has_failed_everywhere = !self.has_allowed_node(&self.base_scores[resource].scores)
            && self.ctx.resources[resource].history.iter().any(|(_, record)| record.fail_count > 0);
        for edge in self.colocations_as_dependant[unit]
            .iter()
            .map(|edge| self.colocations[*edge])
            .filter(|edge| edge.score.is_infinite())
        {
            if !has_failed_everywhere && !self.nodes_satisfying_colocation(&edge).contains(&true) {
                let partner_id = self.ctx.resources[edge.colocated_with_resource].id;
                return Reason::colocation_partner_missing(partner_id, ColocationPartnerState::RunsNowhere);
            }
        }
        let mut exclusions = Vec::new();
        let mut has_reason = IndexVec::filled(false, self.ctx.nodes.len());
        visit_score_parts(self.ctx, resource, &mut |node, delta, source| {
            if delta.is_never() && !has_reason[node] {
                has_reason[node] = true;
                exclusions.push((self.ctx.nodes[node].id, Exclusion::from_ban(&source)));
            }
        });
        for (node, has_reason) in has_reason.iter_enumerated() {
            if !has_reason {
                exclusions.push((self.ctx.nodes[node].id, self.capacity_or_colocation_ban(unit, resource, node)));
            }
        }
        Reason::NoNode { why: describe_exclusions(&exclusions) }
    }

    /// Why a resource may not run on a node that its own scores allow.
    fn capacity_or_colocation_ban(&self, unit: PlacementUnitIdx, resource: ResourceIdx, node: NodeIdx) -> Exclusion {
        if self.capacity_shortages.get(&unit).is_some_and(|full_nodes| full_nodes.contains(&node)) {
            for (kind, amount) in self.ctx.utilization(resource) {
                let free_amount = self.free_capacity_of_kind(node, kind).max(0);
                if amount > free_amount {
                    return Exclusion::NodeState(format!(
                        "has too little capacity ({kind}: {amount} needed, {free_amount} free)"
                    ));
                }
            }
            return Exclusion::NodeState("has too little capacity".to_owned());
        }
        for &colocation in &self.colocations_as_dependant[unit] {
            let colocation = &self.colocations[colocation];
            if colocation.dependant_role == Some(Role::Promoted) {
                continue;
            }
            let partner = self.ctx.resources[colocation.colocated_with_resource].id;
            let runs_partner = self.nodes_satisfying_colocation(colocation)[node];
            if colocation.score.is_infinite() && !runs_partner {
                return Exclusion::Cause(format!("it must run with {partner}, which is not assigned to"));
            }
            if colocation.score.is_never() && runs_partner {
                return Exclusion::Cause(format!("it must not run with {partner}, which is on"));
            }
        }
        Exclusion::Cause("a Colocation excludes".to_owned())
    }
}

/// The override with which an operator has moved a resource to this node.
fn find_move_to<'a>(ctx: &PlanContext<'a>, resource: ResourceIdx, node: NodeIdx) -> Option<&'a Override> {
    let mut overrides = ctx.resources[resource].overrides.iter().copied();
    overrides.find(|entry| matches!(&entry.kind, OverrideKind::Move { to } if to == ctx.nodes[node].id))
}

/// Why a resource may not run on a node. The variants differ in where the node's name goes.
#[derive(PartialEq, Eq)]
enum Exclusion {
    /// Follows the name of one node, such as "is a witness".
    NodeState(String),
    /// Precedes a list of nodes, such as "start failed on".
    Cause(String),
    /// A sentence of its own. It may quote a program, so it is shown after a colon, where viewers do not see it.
    Detail(String),
}

impl Exclusion {
    fn from_ban(source: &ScoreSource<'_>) -> Self {
        let cause = match source {
            ScoreSource::Unavailable(unavailability) => {
                return Self::NodeState(describe_unavailability(unavailability));
            }
            ScoreSource::Override(override_entry) => {
                return Self::NodeState(format!("is banned by {}", describe_override(override_entry)));
            }
            ScoreSource::NotInstalled("") => "the agent or its software is not installed on".to_owned(),
            ScoreSource::NotInstalled(probe_text) => {
                return Self::Detail(ProblemWithFix::parse(probe_text).problem.to_owned());
            }
            ScoreSource::FilesInvalid(error) => return Self::Detail(format!("invalid config files: {error}")),
            ScoreSource::DiskBusy(disk_busy_reason) => return Self::Detail(disk_busy_reason.to_string()),
            ScoreSource::DiskReplicaUnusable(disk, problem) => {
                return Self::NodeState(format!("has a copy of disk {disk} that {problem}"));
            }
            ScoreSource::NotOptedIn => "`symmetric: false` is set, and no Location selects".to_owned(),
            ScoreSource::Location(name) => format!("Location {name} excludes"),
            ScoreSource::FailureThreshold(_) => "it has reached its failure threshold on".to_owned(),
            ScoreSource::StartFailed { was_migration: true, .. } => "a live migration has failed to".to_owned(),
            ScoreSource::StartFailed { was_migration: false, .. } => "start failed on".to_owned(),
            ScoreSource::MovedAfterFailure => "failed with `onFail` set to Move on".to_owned(),
            ScoreSource::RejoinAwaitsPrimary => "`rejoin` needs a primary to sync the replica on".to_owned(),
            ScoreSource::Diverged => "waiting for `hafen rejoin`, because the replica has diverged on".to_owned(),
            ScoreSource::ProbeNotRun => "its probe cannot be run on".to_owned(),
            ScoreSource::LinkFault => "its network link is down or unstable on".to_owned(),
            ScoreSource::ExternalCheckNotPassed(_) => "its health check does not pass on".to_owned(),
            ScoreSource::InstanceNotWorking => "its service does not work on".to_owned(),
            ScoreSource::Capacity => "not enough free capacity on".to_owned(),
            ScoreSource::ColocatedWith(Some(name)) | ScoreSource::Dependant(Some(name)) => {
                format!("Colocation {name} excludes")
            }
            ScoreSource::ColocatedWith(None) | ScoreSource::Dependant(None) => {
                "the rest of its group cannot run on".to_owned()
            }
            ScoreSource::Stickiness => "negative stickiness excludes".to_owned(),
            ScoreSource::PromotionScoreFromSyncStatus
            | ScoreSource::PromotionScore(_)
            | ScoreSource::PromotionBanned(_) => "not promotable on".to_owned(),
        };
        Self::Cause(cause)
    }
}

/// Lists why each node is not eligible. A cause that several nodes share is given once.
fn describe_exclusions(exclusions: &[(&NodeId, Exclusion)]) -> String {
    let mut groups: Vec<(&Exclusion, Vec<&str>)> = Vec::new();
    for (node, exclusion) in exclusions {
        let is_shared = !matches!(exclusion, Exclusion::NodeState(_));
        match groups.iter_mut().find(|(other, _)| is_shared && *other == exclusion) {
            Some((_, nodes)) => nodes.push(node.as_str()),
            None => groups.push((exclusion, vec![node.as_str()])),
        }
    }
    let sentences = groups.iter().map(|(exclusion, nodes)| {
        let nodes = nodes.join(", ");
        match exclusion {
            Exclusion::NodeState(state) => format!("{nodes} {state}"),
            Exclusion::Cause(cause) => format!("{cause} {nodes}"),
            Exclusion::Detail(detail) => format!("{nodes} cannot run it: {}", compat::with_node_name(detail, &nodes)),
        }
    });
    sentences.collect::<Vec<_>>().join("; ")
}

/// The reason to show for an instance that is assigned `role` on `node`. It is `node_reason`, unless the instance stays
/// where it is and is promoted or demoted: that it runs there already would not explain the change.
pub fn reason_for_role(
    ctx: &PlanContext<'_>,
    resource: ResourceIdx,
    node: NodeIdx,
    role: Role,
    node_reason: &Reason,
) -> Reason {
    if *node_reason != Reason::InPlace {
        return node_reason.clone();
    }
    let resource_info = &ctx.resources[resource];
    let primaries = || resource_info.claims.iter().filter(|live_claim| live_claim.claim.role == Role::Promoted);
    let is_promoted = primaries().any(|primary| primary.node == node);
    if role == Role::Promoted && !is_promoted {
        if let Some(move_override) = find_move_to(ctx, resource, node) {
            return override_reason(move_override);
        }
        let mut reasons = primaries().map(|primary| reason_for_leaving(ctx, resource, primary.node));
        reasons.find(|reason| !matches!(reason, Reason::BetterNode { .. })).unwrap_or(Reason::Placed)
    } else if role == Role::Promoted || !is_promoted {
        Reason::InPlace
    } else if resource_info.spec.target_role == TargetRole::Unpromoted {
        Reason::TargetRole
    } else if let Some(move_override) = ctx.nodes.indexes().find_map(|other| find_move_to(ctx, resource, other)) {
        override_reason(move_override)
    } else {
        Reason::BetterNode { from: ctx.nodes[node].id.clone() }
    }
}

/// The reason for assigning an instance to `node`. `live_claim` is the instance's current claim, if it has one.
pub fn reason_for_node(
    ctx: &PlanContext<'_>,
    resource: ResourceIdx,
    live_claim: Option<&LiveClaim<'_>>,
    node: NodeIdx,
) -> Reason {
    match live_claim {
        None => Reason::Placed,
        Some(live_claim) if live_claim.node != node => reason_for_leaving(ctx, resource, live_claim.node),
        Some(live_claim) if live_claim.claim.failure.is_some() => Reason::Recover { node: ctx.nodes[node].id.clone() },
        Some(_) => Reason::InPlace,
    }
}

/// The [`Reason`] for an override, with the operator who set it and the operator's comment.
pub fn override_reason(override_entry: &Override) -> Reason {
    Reason::Override { by: override_entry.by.clone(), reason: override_entry.reason.clone() }
}

/// Why an instance leaves a node: the strongest reason against that node.
pub fn reason_for_leaving(ctx: &PlanContext<'_>, resource: ResourceIdx, current_node: NodeIdx) -> Reason {
    let node_info = &ctx.nodes[current_node];
    if node_info.is_unclean() {
        return Reason::NodeLost { node: node_info.id.clone() };
    }
    let name = ctx.resources[resource].id;
    if node_info.is_available()
        && (ctx.state.is_link_down(name, node_info.id) || ctx.state.is_backend_link_down(ctx.spec, name, node_info.id))
    {
        return Reason::LinkDown { node: node_info.id.clone() };
    }
    let mut reason = Reason::BetterNode { from: node_info.id.clone() };
    let mut has_reason = false;
    visit_score_parts(ctx, resource, &mut |node, delta, source| {
        if node != current_node || !delta.is_never() || has_reason {
            return;
        }
        has_reason = true;
        reason = match source {
            ScoreSource::Unavailable(UnavailableReason::Drained(_) | UnavailableReason::NoNodeDocument) => {
                Reason::Draining { node: node_info.id.clone() }
            }
            ScoreSource::Override(override_entry) => override_reason(override_entry),
            ScoreSource::FailureThreshold(fail_count) => {
                Reason::Threshold { node: node_info.id.clone(), failures: fail_count }
            }
            ScoreSource::MovedAfterFailure | ScoreSource::StartFailed { .. } => {
                Reason::Threshold { node: node_info.id.clone(), failures: 1 }
            }
            ScoreSource::ExternalCheckNotPassed(_) => Reason::Recover { node: node_info.id.clone() },
            ScoreSource::Unavailable(_)
            | ScoreSource::NotOptedIn
            | ScoreSource::Location(_)
            | ScoreSource::Stickiness
            | ScoreSource::NotInstalled(_)
            | ScoreSource::ProbeNotRun
            | ScoreSource::FilesInvalid(_)
            | ScoreSource::RejoinAwaitsPrimary
            | ScoreSource::Diverged
            | ScoreSource::LinkFault
            | ScoreSource::InstanceNotWorking
            | ScoreSource::DiskBusy(_)
            | ScoreSource::DiskReplicaUnusable(..)
            | ScoreSource::PromotionScoreFromSyncStatus
            | ScoreSource::Capacity
            | ScoreSource::ColocatedWith(_)
            | ScoreSource::Dependant(_)
            | ScoreSource::PromotionScore(_)
            | ScoreSource::PromotionBanned(_) => Reason::BetterNode { from: node_info.id.clone() },
        };
    });
    reason
}
