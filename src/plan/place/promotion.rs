//! Chooses which replicas of a promotable clone are promoted.
//!
//! The [`Placer`] must already have placed the clone. This module then sets [`PlacedInstance::is_promoted`] for the
//! chosen replicas.
//!
//! As in Pacemaker Explained, "Determining Which Instance is Promoted": the promotion score (the node attribute
//! `master-RESOURCE`, −1 where there is none), plus locations and colocations for the role Promoted. A replica with a
//! negative sum is never promoted, so without any score no replica is. The others are ranked by this sum plus the score
//! of their node; then replicas that are promoted already come first, then lower numbers.
//! A replica whose start waits for a lost node that cannot be fenced ranks last.
//! A synchronous primary that has failed ranks below its replicas. The result of `position` outranks all scores.

use crate::index::{CloneIdx, NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::bundles::location_selects_bundle_replica;
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{PlacementUnit, PlanContext};
use crate::place::fencing::is_fencing_failing;
use crate::place::placer::preferences::{ColocatedPreferenceEffect, ColocationWalk};
use crate::place::placer::{PlacedInstance, Placer};
use crate::place::score::{PromotionBan, ScoreSource, add_scores, score_delta};
use hafen_model::{
    Location, NodeDefinition, OpName, QuorumLoss, ResourceId, Role, Score, ScoresOf, Strength, TargetRole,
};
use hafen_state::{Feature, OverrideKind, Phase};
use std::cmp::Reverse;

/// A replica that may be promoted. The better candidate sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PromotionCandidate {
    is_being_promoted: Reverse<bool>,
    is_start_blocked: bool,
    is_failed_primary: bool,
    lag: u64,
    score: Reverse<Score>,
    is_promoted_now: Reverse<bool>,
    keeps_up: Reverse<bool>,
    replica_number: u32,
    /// The index of the replica in the clone's list of placed instances.
    position: usize,
}

impl<'a> Placer<'_, 'a> {
    /// Promotes the best replicas of `unit`, if it is a promotable clone. Its replicas must be placed already.
    pub fn choose_roles(&mut self, unit: PlacementUnitIdx) {
        let PlacementUnit::Clone(clone) = self.ctx.units[unit] else { return };
        let Some(promotable) = self.ctx.clones[clone].spec.promotable else { return };
        let Some(mut instances) = self.placements[unit].take() else { return };
        let node_scores = self.promotion_node_scores(unit, clone);
        let mut candidates = Vec::new();
        for (position, instance) in instances.iter().enumerate() {
            let Some(node) = instance.node else { continue };
            if instance.is_immovable {
                continue;
            }
            let Some(mut score) = self.promotion_score(unit, clone, instance, node) else { continue };
            // In a bundle the host's score does not count. The replica runs on the guest node inside the container, and
            // that node has no score.
            if self.ctx.clones[clone].bundle.is_none() {
                score += node_scores[node];
            }
            candidates.push(PromotionCandidate {
                is_being_promoted: Reverse(is_being_promoted(self.ctx, clone, node)),
                is_start_blocked: is_start_blocked(self.ctx, clone, instance.number, node),
                is_failed_primary: is_failed_primary(self.ctx, clone, node),
                keeps_up: Reverse(keeps_up(self.ctx, clone, node)),
                lag: position_lag(self.ctx, clone, node),
                score: Reverse(score),
                is_promoted_now: Reverse(is_currently_promoted(self.ctx, clone, instance)),
                replica_number: instance.number.unwrap_or(0),
                position,
            });
        }
        candidates.sort();
        if let Some(position) = position_of_stale_primary(self.ctx, clone, &instances) {
            instances[position].is_promoted = false;
            // Its claim still counts in the log, which would refuse any new promotion.
            candidates.retain(|candidate| candidate.is_promoted_now.0);
        }
        let mut promoted_count = instances.iter().filter(|instance| instance.is_promoted).count();
        for PromotionCandidate { position, .. } in candidates {
            let node = instances[position].node;
            let promoted_on_node =
                instances.iter().filter(|instance| instance.is_promoted && instance.node == node).count();
            if promoted_count < promotable.max as usize && promoted_on_node < promotable.per_node as usize {
                instances[position].is_promoted = true;
                promoted_count += 1;
            }
        }
        self.placements[unit] = Some(instances);
    }

    /// The node scores of a clone, including colocations. They are added to the promotion scores to rank the replicas.
    fn promotion_node_scores(&mut self, unit: PlacementUnitIdx, clone: CloneIdx) -> NodeScores {
        let own_scores = self.clone_base_scores(clone);
        if self.ctx.quirks.has(Quirk::PromotedColocationsAffectPlacement) {
            // For Pacemaker, the resources that this clone is colocated with decide only where its replicas run. They
            // do not affect which replica is promoted.
            return add_scores(&own_scores, &self.promotion_scores_from_dependants(unit));
        }
        // Do not record these score parts for `explain` again. They were recorded when the replicas were placed.
        let score_breakdown = self.score_breakdown.take();
        let scores = self.combined_scores(unit, own_scores);
        self.score_breakdown = score_breakdown;
        scores
    }

    /// The promotion score of a replica. None: it may not be promoted.
    fn promotion_score(
        &mut self,
        unit: PlacementUnitIdx,
        clone: CloneIdx,
        instance: &PlacedInstance,
        node: NodeIdx,
    ) -> Option<Score> {
        let is_explained = self.is_explained(unit);
        let mut score = Score::ZERO;
        let mut eligibility_score = Score::ZERO;
        let mut recorded_parts = Vec::new();
        self.visit_promotion_score_parts(unit, clone, instance, node, &mut |delta, source| {
            score += delta;
            if decides_if_promotable(self.ctx, delta, &source) {
                eligibility_score += delta;
            }
            if is_explained {
                recorded_parts.push((delta, source));
            }
        });
        if let Some(score_breakdown) = self.score_breakdown_of(unit) {
            score_breakdown.promotion_score_parts.push((instance.number, recorded_parts));
        }
        (eligibility_score >= Score::ZERO).then_some(score)
    }

    /// The sum of the members' promotion attributes on a node; None: no member has one.
    pub fn promotion_attribute(&self, clone: CloneIdx, node: NodeIdx, number: Option<u32>) -> Option<Score> {
        let members = self.ctx.clones[clone].members.iter();
        members.filter_map(|member| self.member_promotion_attribute(clone, *member, node, number)).reduce(|a, b| a + b)
    }

    fn member_promotion_attribute(
        &self,
        clone: CloneIdx,
        member: ResourceIdx,
        node: NodeIdx,
        number: Option<u32>,
    ) -> Option<Score> {
        let ctx = self.ctx;
        if ctx.spec.files.hafen_chooses_primary(ctx.resources[member].id) {
            return ctx.promotion_score_from_sync_status(member, node);
        }
        let clone_info = &ctx.clones[clone];
        let is_scored_by_host = clone_info.bundle.is_some_and(|(_, bundle)| bundle.scores == ScoresOf::Host);
        let replica_number = if clone_info.spec.globally_unique && !is_scored_by_host { number } else { None };
        let attribute_name = promotion_attribute_name(ctx.resources[member].id, replica_number);
        let mut attribute_value = ctx.label(node, &attribute_name);
        // The promotion score of a replica inside a container moves with the container, so it may be stored on another
        // node.
        if attribute_value.is_none() && clone_info.bundle.is_some() && replica_number.is_some() {
            attribute_value = ctx.nodes.indexes().find_map(|other_node| ctx.label(other_node, &attribute_name));
        }
        Score::parse(attribute_value?)
    }

    /// Calls `sink` with every part of a replica's promotion score.
    fn visit_promotion_score_parts(
        &self,
        unit: PlacementUnitIdx,
        clone: CloneIdx,
        instance: &PlacedInstance,
        node: NodeIdx,
        sink: &mut impl FnMut(Score, ScoreSource<'a>),
    ) {
        if let Some(reason) = self.promotion_ban(clone, instance, node) {
            return sink(Score::NEVER, ScoreSource::PromotionBanned(reason));
        }
        let attribute_score = self.promotion_attribute(clone, node, instance.number);
        let hafen_decides_roles = self.ctx.clones[clone]
            .members
            .iter()
            .all(|member| self.ctx.spec.files.hafen_chooses_primary(self.ctx.resources[*member].id));
        match attribute_score {
            Some(score) if hafen_decides_roles => sink(score, ScoreSource::PromotionScoreFromSyncStatus),
            Some(score) => sink(score, ScoreSource::PromotionScore(Some(self.promotion_attribute_names(clone)))),
            None => sink(Score::new(-1), ScoreSource::PromotionScore(None)),
        }
        for &member in &self.ctx.clones[clone].members {
            for (name, location) in &self.ctx.resources[member].locations {
                let Some(document) = self.ctx.nodes[node].document else { continue };
                if location.role != Some(Role::Promoted) {
                    continue;
                }
                let is_required = location.strength == Strength::Required;
                if self.location_selects_instance(location, clone, instance, node, document) {
                    // A replica without a promotion score from its agent starts at -1. A required Location adds 1 to
                    // cancel that.
                    let missing_score_offset = Score::new(i64::from(attribute_score.is_none() && is_required));
                    sink(
                        missing_score_offset + location.score(|name| self.ctx.label(node, name)),
                        ScoreSource::Location(name),
                    );
                } else if is_required {
                    sink(Score::NEVER, ScoreSource::Location(name));
                }
            }
        }
        self.visit_promotion_colocations(unit, node, attribute_score.is_some(), sink);
    }

    /// Whether a location constraint selects the node of a replica. In a bundle, that is the guest node inside the
    /// container.
    fn location_selects_instance(
        &self,
        location: &Location,
        clone: CloneIdx,
        instance: &PlacedInstance,
        node: NodeIdx,
        document: &NodeDefinition,
    ) -> bool {
        let Some((name, bundle)) = self.ctx.clones[clone].bundle else {
            return self.ctx.location_selects(location, node, &document.labels);
        };
        location_selects_bundle_replica(self.ctx, location, name, bundle, instance.number.unwrap_or(0))
    }

    /// Why a replica must not be promoted, whatever the scores say.
    fn promotion_ban(&self, clone: CloneIdx, instance: &PlacedInstance, node: NodeIdx) -> Option<PromotionBan> {
        let ctx = self.ctx;
        let members = &ctx.clones[clone].members;
        if members.iter().any(|member| ctx.resources[*member].spec.target_role == TargetRole::Unpromoted) {
            return Some(PromotionBan::TargetRole);
        }
        if members.iter().any(|member| was_demoted_after_failure(ctx, *member, node)) {
            return Some(PromotionBan::DemotedAfterFailure);
        }
        if members.iter().any(|member| cannot_run_promotion(ctx, *member, instance.number, node)) {
            return Some(PromotionBan::AgentNotRun);
        }
        if ctx.state.without_quorum
            && members.first().is_some_and(|member| ctx.resources[*member].spec.quorum_loss == QuorumLoss::Demote)
        {
            return Some(PromotionBan::NoQuorum);
        }
        if ctx.clones[clone].lacks_ticket {
            return Some(PromotionBan::NoTicket);
        }
        if self.awaits_replica_on_move_destination(clone, node) {
            return Some(PromotionBan::PromotedRoleMovePending);
        }
        if instance.running_member_count < members.len() {
            return Some(PromotionBan::GroupMembersMissing);
        }
        for &member in members {
            if let Some(reason) =
                ctx.state.replica_behind_reason(ctx.spec, ctx.resources[member].id, ctx.nodes[node].id)
            {
                return Some(PromotionBan::Behind(reason));
            }
        }
        None
    }

    /// Whether a promotion on `node` must wait, because an operator has moved the promoted role to another node whose
    /// replica is still starting. Without this wait, the replica that starts first would be promoted. Applies only
    /// while no replica is promoted.
    fn awaits_replica_on_move_destination(&self, clone: CloneIdx, node: NodeIdx) -> bool {
        let ctx = self.ctx;
        let Some(first_member) = ctx.clones[clone].members.first().map(|first_member| &ctx.resources[*first_member])
        else {
            return false;
        };
        let move_target = first_member.overrides.iter().find_map(|override_entry| match &override_entry.kind {
            OverrideKind::Move { to: target_node } => ctx.node_indexes.get(target_node).copied(),
            _ => None,
        });
        let Some(target_node) = move_target else { return false };
        if target_node == node || !ctx.nodes[target_node].is_available() {
            return false;
        }
        let is_starting = first_member.claims.iter().any(|live_claim| {
            live_claim.node == target_node && live_claim.claim.phase == Phase::Starting && !live_claim.is_ending()
        });
        is_starting && !first_member.claims.iter().any(|live_claim| live_claim.claim.may_be_promoted())
    }

    fn promotion_attribute_names(&self, clone: CloneIdx) -> String {
        let members = self.ctx.clones[clone].members.iter();
        let attribute_names: Vec<String> =
            members.map(|member| promotion_attribute_name(self.ctx.resources[*member].id, None)).collect();
        attribute_names.join(" + ")
    }

    /// Calls `sink` with the effect of each colocation that involves the promoted role of this clone, as dependant or
    /// as `with` resource.
    fn visit_promotion_colocations(
        &self,
        unit: PlacementUnitIdx,
        node: NodeIdx,
        has_agent_score: bool,
        sink: &mut impl FnMut(Score, ScoreSource<'a>),
    ) {
        for &edge in &self.colocations_as_dependant[unit] {
            let colocation = &self.colocations[edge];
            if colocation.dependant_role != Some(Role::Promoted) || self.placements[colocation.colocated_with].is_none()
            {
                continue;
            }
            let is_satisfied = self.nodes_satisfying_colocation(colocation)[node];
            let source = ScoreSource::ColocatedWith(colocation.name);
            if self.ctx.quirks.has(Quirk::PromotedColocationsAffectPlacement) && colocation.score > Score::ZERO {
                sink(self.promotion_colocation_score(colocation, node, is_satisfied, has_agent_score), source);
            } else if is_satisfied && !colocation.score.is_infinite() {
                sink(colocation.score, source);
            } else if !is_satisfied && colocation.score.is_infinite() {
                sink(Score::NEVER, source);
            }
        }
        let mut preferences = self.ctx.zero_scores();
        for &edge in &self.colocations_of_dependants[unit] {
            let colocation = &self.colocations[edge];
            if colocation.colocated_with_role != Some(Role::Promoted) {
                continue;
            }
            let preference_before = preferences[node];
            let mut walk = ColocationWalk::new(unit);
            self.add_colocated_preferences(
                ColocatedPreferenceEffect::Placement,
                colocation,
                colocation.factor(),
                &mut preferences,
                &mut walk,
            );
            let delta = score_delta(preference_before, preferences[node]);
            if delta != Score::ZERO {
                sink(delta, ScoreSource::Dependant(colocation.name));
            }
        }
    }
}

/// A promotion that has begun outranks every score: the replica counts as the latest primary even if it is demoted at
/// once. An agent that sets its own scores decides that itself.
fn is_being_promoted(ctx: &PlanContext<'_>, clone: CloneIdx, node: NodeIdx) -> bool {
    ctx.clones[clone].members.iter().any(|member| {
        let name = ctx.resources[*member].id;
        ctx.spec.files.hafen_chooses_primary(name) && ctx.state.node_being_promoted(name) == Some(ctx.nodes[node].id)
    })
}

/// Its recovery may take minutes, or fail again. A synchronous replica has every acknowledged write, and runs already.
fn is_failed_primary(ctx: &PlanContext<'_>, clone: CloneIdx, node: NodeIdx) -> bool {
    if !ctx.state.has(Feature::FailedPrimariesYield) {
        return false;
    }
    for &member in &ctx.clones[clone].members {
        let resource = &ctx.resources[member];
        let Some(record) = ctx.state.primaries.get(resource.id) else { continue };
        let has_failed = resource.history.iter().any(|(failed_node, history)| {
            *failed_node == node && history.fail_count > 0 && ctx.is_failure_unexpired(member, history)
        });
        if has_failed
            && record.sync.is_some()
            && record.node.as_ref() == Some(ctx.nodes[node].id)
            && ctx.state.serving_primary(resource.id).is_none()
        {
            return true;
        }
    }
    false
}

fn keeps_up(ctx: &PlanContext<'_>, clone: CloneIdx, node: NodeIdx) -> bool {
    let mut members = ctx.clones[clone].members.iter();
    members.any(|member| ctx.state.is_replica_keeping_up(ctx.resources[*member].id, ctx.nodes[node].id))
}

fn position_lag(ctx: &PlanContext<'_>, clone: CloneIdx, node: NodeIdx) -> u64 {
    let records =
        ctx.clones[clone].members.iter().filter_map(|member| ctx.state.primaries.get(ctx.resources[*member].id));
    records.map(|record| record.position_lag(ctx.nodes[node].id)).max().unwrap_or(0)
}

/// Whether a replica must start first, and a lost node that cannot be fenced prevents that. The other replicas then rank
/// higher. For a missing probe, an agent's own scores are not overruled, because a lower one may mean missing writes.
fn is_start_blocked(ctx: &PlanContext<'_>, clone: CloneIdx, number: Option<u32>, node: NodeIdx) -> bool {
    if ctx.quirks.has(Quirk::AssumesPendingActionsSucceed) {
        return false;
    }
    for &member in &ctx.clones[clone].members {
        let resource_info = &ctx.resources[member];
        let mut claimed_nodes = ctx.claims_of(member, number).iter().map(|live_claim| live_claim.node);
        let lost_holder = claimed_nodes.find(|claimed_node| ctx.nodes[*claimed_node].is_unclean());
        let hafen_chooses_primary = ctx.spec.files.hafen_chooses_primary(resource_info.id);
        let unprobed_node = if hafen_chooses_primary { ctx.lost_node_without_probe(member) } else { None };
        if let Some(lost_node) = lost_holder.or(unprobed_node)
            && resource_info.claim_on(node).is_none_or(|live_claim| live_claim.is_ending())
            && is_fencing_failing(ctx, lost_node)
        {
            return true;
        }
    }
    false
}

/// Whether a replica is promoted now on the node where it is placed. With Pacemaker's scoring, being promoted on any
/// node counts.
fn is_currently_promoted(ctx: &PlanContext<'_>, clone: CloneIdx, instance: &PlacedInstance) -> bool {
    let accepts_any_node = ctx.quirks.has(Quirk::PromotedColocationsAffectPlacement);
    let mut claims = ctx.clones[clone].members.iter().flat_map(|member| ctx.claims_of(*member, instance.number));
    claims.any(|live_claim| {
        live_claim.claim.role == Role::Promoted && (accepts_any_node || Some(live_claim.node) == instance.node)
    })
}

/// A replica that was found as a failed primary beside a healthy one, and cannot be stopped. PAF reports that for a
/// primary that has lost its power, and demoting the successor would only add an outage.
fn position_of_stale_primary(ctx: &PlanContext<'_>, clone: CloneIdx, instances: &[PlacedInstance]) -> Option<usize> {
    let resource = &ctx.resources[*ctx.clones[clone].members.first()?];
    if !ctx.state.is_paf(resource.id) {
        return None;
    }
    let primaries = resource.claims.iter().filter(|live_claim| live_claim.claim.role == Role::Promoted);
    let healthy = primaries.clone().find(|live_claim| live_claim.claim.is_running())?;
    for live_claim in primaries {
        let claim = live_claim.claim;
        let is_blocked = claim.failure.as_ref().is_some_and(|failure| failure.blocked);
        if is_blocked && claim.found_by_probe && claim.granted_at > healthy.claim.granted_at {
            return instances
                .iter()
                .position(|instance| instance.is_immovable && instance.node == Some(live_claim.node));
        }
    }
    None
}

fn was_demoted_after_failure(ctx: &PlanContext<'_>, resource: ResourceIdx, node: NodeIdx) -> bool {
    let mut records = ctx.resources[resource].history.iter();
    records.any(|(record_node, record)| {
        *record_node == node && record.demoted && ctx.is_failure_unexpired(resource, record)
    })
}

/// A primary whose agent cannot be run keeps its role: it still serves, and could not be demoted either. Without a
/// monitor, nothing would end the ban. A replica that is to move must first be stopped on its previous node.
fn cannot_run_promotion(ctx: &PlanContext<'_>, resource: ResourceIdx, number: Option<u32>, node: NodeIdx) -> bool {
    let resource_info = &ctx.resources[resource];
    let monitor = resource_info.spec.operations.get(&OpName::Monitor);
    if !ctx.state.has(Feature::AgentsNotRun) || monitor.is_none_or(|monitor| monitor.interval.is_zero()) {
        return false;
    }
    let mut claims = resource_info.claims.iter().filter(|live_claim| {
        live_claim.node == node
            || (live_claim.key.instance.number == number && !ctx.nodes[live_claim.node].is_unclean())
    });
    claims.any(|live_claim| !live_claim.claim.may_be_promoted() && ctx.state.was_agent_not_run(live_claim.key))
}

/// Whether a part of a promotion score decides if the replica may be promoted. The other parts only rank the replicas.
fn decides_if_promotable(ctx: &PlanContext<'_>, delta: Score, source: &ScoreSource<'_>) -> bool {
    match source {
        ScoreSource::PromotionScore(_)
        | ScoreSource::PromotionScoreFromSyncStatus
        | ScoreSource::PromotionBanned(_) => true,
        ScoreSource::Location(_) => delta >= Score::ZERO || !ctx.score_allows_placement(delta),
        ScoreSource::ColocatedWith(_) => delta.is_never() || ctx.quirks.has(Quirk::PromotedColocationsAffectPlacement),
        _ => false,
    }
}

/// The node attribute in which an agent stores the promotion score of a resource. Each replica of a globally unique
/// clone has its own, with its `number`.
pub fn promotion_attribute_name(resource: &ResourceId, number: Option<u32>) -> String {
    match number {
        Some(number) => format!("master-{resource}:{number}"),
        None => format!("master-{resource}"),
    }
}
