//! Chooses which copies of a promotable clone are promoted.
//!
//! Input: a [`Placer`] in which the clone is placed. Output: `promoted` of its copies.
//!
//! As in Pacemaker Explained, "Determining Which Instance is Promoted": the promotion score (the node attribute
//! `master-RESOURCE`, −1 where there is none), plus locations and colocations for the role Promoted. A copy with a
//! negative sum is never promoted, so without any score no copy is. The others are ranked by this sum plus the score of
//! their node; then copies that are promoted already come first, then lower numbers.

use crate::index::{CloneIdx, NodeIdx, NodeScores, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::colocations::ColocationEdge;
use crate::place::context::{LiveClaim, PlacementUnit, PlanContext};
use crate::place::placer::{ColocationWalk, PlacedInstance, Placer, add_scores, colocation_factor, score_delta};
use crate::place::score::{PromotionBan, ScoreSource};
use hafen_model::{BundlePart, NodeId, QuorumLoss, Role, Score, ScoresOf, Strength, TargetRole};
use hafen_state::{OverrideKind, Phase};
use std::collections::BTreeMap;

impl<'a> Placer<'_, 'a> {
    pub fn choose_roles(&mut self, unit: UnitIdx) {
        let PlacementUnit::Clone(clone) = self.ctx.units[unit] else { return };
        let Some(promotable) = self.ctx.clones[clone].spec.promotable else { return };
        let Some(mut instances) = self.placements[unit].take() else { return };
        // The clone's scores per node, with those of the units colocated with it.
        let trace = self.trace.take();
        let own_scores = self.clone_base_scores(clone);
        let node_scores = match self.ctx.quirks.has(Quirk::PromotionColocations) {
            false => self.combined_scores(unit, own_scores),
            // What the clone itself is colocated with has chosen the nodes of its copies, and no more.
            true => add_scores(&own_scores, &self.promotion_attraction(unit)),
        };
        self.trace = trace;
        let is_bundle = self.ctx.clones[clone].bundle.is_some();
        let is_traced = self.trace.as_ref().is_some_and(|trace| trace.unit == unit);
        let mut ranked: Vec<(Score, bool, u32, usize)> = Vec::new();
        for (position, instance) in instances.iter().enumerate() {
            let (Some(node), false) = (instance.node, instance.is_pinned) else { continue };
            let is_promoted_now = is_currently_promoted(self.ctx, clone, instance);
            let (mut score, mut eligibility) = (Score::ZERO, Score::ZERO);
            let mut traced_parts = Vec::new();
            self.visit_promotion_parts(unit, clone, instance, node, &mut |delta, source| {
                score += delta;
                let affects_eligibility = match &source {
                    ScoreSource::PromotionScore(_) | ScoreSource::HasData | ScoreSource::PromotionBanned(_) => true,
                    ScoreSource::Location(_) => delta >= Score::ZERO || !self.ctx.score_allows_placement(delta),
                    ScoreSource::Primary(_) => delta.is_never() || self.ctx.quirks.has(Quirk::PromotionColocations),
                    // The wishes of others, and whatever else ranks the copies.
                    _ => false,
                };
                eligibility += if affects_eligibility { delta } else { Score::ZERO };
                if is_traced {
                    traced_parts.push((delta, source));
                }
            });
            if let Some(trace) = self.trace.as_mut().filter(|_| is_traced) {
                trace.promotion_parts.push((instance.number, traced_parts));
            }
            if eligibility >= Score::ZERO {
                // Only the agent and the limits decide whether a copy may be promoted. For the ranking, the wishes of
                // others and the score of its node are added. In a bundle the latter is not: nothing else is known of the
                // nodes inside its containers.
                let score = if is_bundle { score } else { score + node_scores[node] };
                ranked.push((score, is_promoted_now, instance.number.unwrap_or(0), position));
            }
        }
        ranked.sort_by_key(|(score, is_promoted_now, number, _)| {
            (std::cmp::Reverse(*score), std::cmp::Reverse(*is_promoted_now), *number)
        });
        let mut promoted_count = instances.iter().filter(|instance| instance.is_promoted).count();
        for (_, _, _, position) in ranked {
            let promoted_on_node = instances
                .iter()
                .filter(|instance| instance.is_promoted && instance.node == instances[position].node)
                .count();
            if promoted_count < promotable.max as usize && promoted_on_node < promotable.per_node as usize {
                instances[position].is_promoted = true;
                promoted_count += 1;
            }
        }
        self.placements[unit] = Some(instances);
    }

    /// The sum of the members' promotion attributes on a node; None: no member has one.
    pub fn promotion_attribute(&self, clone: CloneIdx, node: NodeIdx, number: Option<u32>) -> Option<Score> {
        let scores = self.ctx.clones[clone].members.iter().filter_map(|member| {
            if self.ctx.spec.files.decides_roles(self.ctx.resources[*member].id) {
                return self.ctx.builtin_promotion_score(*member, node);
            }
            let attribute = format!("master-{}", self.ctx.resources[*member].id);
            let clone_info = &self.ctx.clones[clone];
            let is_scored_by_host = clone_info.bundle.is_some_and(|(_, bundle)| bundle.scores == ScoresOf::Host);
            let own_number = number.filter(|_| clone_info.spec.globally_unique && !is_scored_by_host);
            let attribute = own_number.map_or_else(|| attribute.clone(), |number| format!("{attribute}:{number}"));
            // The promotion score of a copy inside a container moves with the container, so it may be stored on another
            // node.
            let is_in_container = clone_info.bundle.is_some() && own_number.is_some();
            let value_on_any_node =
                || self.ctx.nodes.indexes().find_map(|other_node| self.ctx.label(other_node, &attribute));
            let value = self.ctx.label(node, &attribute).or_else(|| value_on_any_node().filter(|_| is_in_container))?;
            Score::parse(value)
        });
        scores.reduce(|a, b| a + b)
    }

    /// Passes every part of a copy's promotion score to the sink.
    fn visit_promotion_parts(
        &self,
        unit: UnitIdx,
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
            .all(|member| self.ctx.spec.files.decides_roles(self.ctx.resources[*member].id));
        match attribute_score {
            Some(score) if hafen_decides_roles => sink(score, ScoreSource::HasData),
            Some(score) => sink(score, ScoreSource::PromotionScore(Some(self.promotion_attribute_names(clone)))),
            None => sink(Score::new(-1), ScoreSource::PromotionScore(None)),
        }
        for member in &self.ctx.clones[clone].members {
            for (name, location) in &self.ctx.resources[*member].locations {
                let Some(document) = self.ctx.nodes[node].document else { continue };
                if location.role != Some(Role::Promoted) {
                    continue;
                }
                // A resource in a container runs on the node inside that container, of which only the name is known.
                let inner_node = self.ctx.clones[clone].bundle.map(|(name, bundle)| {
                    NodeId::new(bundle.pacemaker_name(name, BundlePart::Connection, instance.number.unwrap_or(0)))
                });
                let is_selected = match &inner_node {
                    Some(inner_node) => {
                        let uname_label = |name: &str| (name == "#uname").then_some(inner_node.as_str());
                        location.nodes.matches(inner_node, &BTreeMap::new(), &uname_label, self.ctx.now_secs())
                    }
                    None => self.ctx.location_selects(location, node, &document.labels),
                };
                if is_selected {
                    // If the agent sets no scores, this constraint says that the copy is fit.
                    let eligibility_bonus =
                        Score::new(i64::from(attribute_score.is_none() && location.strength == Strength::Required));
                    sink(
                        eligibility_bonus + location.score(|name| self.ctx.label(node, name)),
                        ScoreSource::Location(name),
                    );
                } else if location.strength == Strength::Required {
                    sink(Score::NEVER, ScoreSource::Location(name));
                }
            }
        }
        self.visit_promotion_colocations(unit, node, attribute_score.is_some(), sink);
    }

    /// Why a copy must not be promoted, whatever the scores say.
    fn promotion_ban(&self, clone: CloneIdx, instance: &PlacedInstance, node: NodeIdx) -> Option<PromotionBan> {
        let ctx = self.ctx;
        let members = &ctx.clones[clone].members;
        if members.iter().any(|member| ctx.resources[*member].spec.target_role == TargetRole::Unpromoted) {
            return Some(PromotionBan::TargetRole);
        }
        if members.iter().any(|member| was_demoted_after_failure(ctx, *member, node)) {
            return Some(PromotionBan::DemotedAfterFailure);
        }
        if ctx.state.without_quorum
            && members.first().is_some_and(|member| ctx.resources[*member].spec.quorum_loss == QuorumLoss::Demote)
        {
            return Some(PromotionBan::NoQuorum);
        }
        if ctx.clones[clone].lacks_ticket {
            return Some(PromotionBan::NoTicket);
        }
        if self.awaits_moved_primary(clone, node) {
            return Some(PromotionBan::MovePending);
        }
        if instance.running_members < members.len() {
            return Some(PromotionBan::MembersMissing);
        }
        for &member in members {
            if let Some(reason) = ctx.state.behind_reason(ctx.spec, ctx.resources[member].id, ctx.nodes[node].id) {
                return Some(PromotionBan::Behind(reason));
            }
        }
        None
    }

    /// Whether nothing is promoted, and the copy that an operator's move names is still starting on another node.
    /// Otherwise the copy that starts first would get the role.
    fn awaits_moved_primary(&self, clone: CloneIdx, node: NodeIdx) -> bool {
        let ctx = self.ctx;
        let Some(first_member) = ctx.clones[clone].members.first().map(|first_member| &ctx.resources[*first_member])
        else {
            return false;
        };
        let move_target = first_member.overrides.iter().find_map(|override_entry| match &override_entry.kind {
            OverrideKind::Move { to: target_node } => ctx.node_indexes.get(target_node).copied(),
            _ => None,
        });
        let Some(target_node) =
            move_target.filter(|target_node| *target_node != node && ctx.nodes[*target_node].is_available())
        else {
            return false;
        };
        let is_starting = |live_claim: &LiveClaim<'_>| {
            live_claim.node == target_node && live_claim.claim.phase == Phase::Starting && !live_claim.is_ending()
        };
        first_member.claims.iter().any(is_starting)
            && !first_member.claims.iter().any(|live_claim| live_claim.claim.may_be_promoted())
    }

    fn promotion_attribute_names(&self, clone: CloneIdx) -> String {
        let members = self.ctx.clones[clone].members.iter();
        let names: Vec<String> = members.map(|member| format!("master-{}", self.ctx.resources[*member].id)).collect();
        names.join(" + ")
    }

    /// Adds the effect of colocations that name the promoted role, with this clone on either end.
    fn visit_promotion_colocations(
        &self,
        unit: UnitIdx,
        node: NodeIdx,
        has_agent_score: bool,
        sink: &mut impl FnMut(Score, ScoreSource<'a>),
    ) {
        for colocation in self.primary_edges[unit].iter().map(|colocation| self.colocations[*colocation]) {
            if colocation.dependant_role == Some(Role::Promoted) && self.placements[colocation.primary].is_some() {
                let is_satisfied = self.nodes_satisfying(&colocation)[node];
                let delta = match is_satisfied {
                    _ if self.ctx.quirks.has(Quirk::PromotionColocations) && colocation.score > Score::ZERO => {
                        self.pacemaker_attraction(&colocation, node, is_satisfied, has_agent_score)
                    }
                    true if colocation.score.is_infinite() => continue,
                    true => colocation.score,
                    false if colocation.score.is_infinite() => Score::NEVER,
                    false => continue,
                };
                sink(delta, ScoreSource::Primary(colocation.name));
            }
        }
        let mut preferences = NodeScores::filled(Score::ZERO, self.ctx.nodes.len());
        for colocation in self.dependant_edges[unit].iter().map(|colocation| self.colocations[*colocation]) {
            if colocation.primary_role == Some(Role::Promoted) {
                let previous_score = preferences[node];
                self.add_preferences(
                    false,
                    &colocation,
                    colocation_factor(colocation.score),
                    &mut preferences,
                    &mut ColocationWalk::new(unit),
                );
                let delta = score_delta(previous_score, preferences[node]);
                if delta != Score::ZERO {
                    sink(delta, ScoreSource::Dependant(colocation.name));
                }
            }
        }
    }
}

impl Placer<'_, '_> {
    /// What a colocation of the promoted role adds for Pacemaker if it attracts.
    ///
    /// Where the primary runs counts only if the colocation is mandatory, or if there are fewer copies than nodes.
    /// Otherwise it counts how well the node suits the primary. `set`: the agent gave the copy a promotion score. Without
    /// one, Pacemaker promotes the copy all the same; only an outline shows that.
    fn pacemaker_attraction(
        &self,
        colocation: &ColocationEdge<'_>,
        node: NodeIdx,
        is_satisfied: bool,
        has_agent_score: bool,
    ) -> Score {
        let primary_is_clone = matches!(self.ctx.units[colocation.primary], PlacementUnit::Clone(_));
        let may_promote = has_agent_score || self.ctx.quirks.has(Quirk::NothingIsUnknown);
        if colocation.score.is_infinite() {
            let may_promote = may_promote && !primary_is_clone;
            return match is_satisfied {
                true if may_promote => Score::INFINITY,
                true => Score::ZERO,
                false => Score::NEVER,
            };
        }
        let has_spare_nodes = match self.ctx.units[colocation.dependant] {
            PlacementUnit::Clone(clone) => self.has_spare_nodes(clone),
            PlacementUnit::Primitive(_) => false,
        };
        let direct_score = if is_satisfied && has_spare_nodes && may_promote { colocation.score } else { Score::ZERO };
        if has_agent_score { direct_score + self.primary_suitability(colocation, node) } else { direct_score }
    }

    /// How well a node suits the primary of a tie, scaled by the tie. Later members of a group count in full.
    fn primary_suitability(&self, colocation: &ColocationEdge<'_>, node: NodeIdx) -> Score {
        let ctx = self.ctx;
        let members = match (ctx.units[colocation.primary], ctx.resources[colocation.primary_resource].group) {
            (PlacementUnit::Primitive(_), Some(group)) => ctx.members(group),
            (PlacementUnit::Primitive(_) | PlacementUnit::Clone(_), _) => vec![colocation.primary_resource],
        };
        let mut sum = Score::ZERO;
        for (member, scale) in
            members.into_iter().zip(std::iter::once(colocation_factor(colocation.score)).chain(std::iter::repeat(1.0)))
        {
            let scores = &self.final_scores[ctx.unit_of_resource[member]];
            sum += scores.get(node).map_or(Score::ZERO, |score| self.scale_score(*score, scale, false));
        }
        sum
    }
}

/// Whether a copy is promoted on its node. For Pacemaker, a copy that moves counts too.
fn is_currently_promoted(ctx: &PlanContext<'_>, clone: CloneIdx, instance: &PlacedInstance) -> bool {
    let node_counts = |node: NodeIdx| Some(node) == instance.node || ctx.quirks.has(Quirk::PromotionColocations);
    ctx.clones[clone].members.iter().any(|member| {
        ctx.resources[*member].claims.iter().any(|live_claim| {
            live_claim.key.instance.number == instance.number
                && node_counts(live_claim.node)
                && live_claim.claim.role == Role::Promoted
        })
    })
}

fn was_demoted_after_failure(ctx: &PlanContext<'_>, resource: ResourceIdx, node: NodeIdx) -> bool {
    let mut records = ctx.resources[resource].history.iter();
    records.any(|(record_node, record)| {
        *record_node == node && record.demoted && ctx.is_failure_remembered(resource, record)
    })
}
