//! Chooses which copies of a promotable clone are promoted.
//!
//! Input: a [`Placer`] in which the clone is placed. Output: `promoted` of its copies.
//!
//! As in Pacemaker Explained, "Determining Which Instance is Promoted": the promotion score (the node attribute
//! `master-RESOURCE`, −1 where there is none), plus locations and colocations for the role Promoted. A copy with a
//! negative sum is never promoted, so without any score no copy is. The others are ranked by this sum plus the score of
//! their node; then copies that are promoted already come first, then lower numbers.

use super::instances::{Live, Unit, World};
use super::placer::{Copy, Heard, Placer, add, difference, factor};
use super::score::What;
use super::ties::Tie;
use hafen_model::{BundlePart, NodeId, QuorumLoss, Role, Score, ScoresOf, Scoring, Strength, TargetRole};
use hafen_state::{OverrideKind, Phase};
use std::collections::BTreeMap;

impl<'a> Placer<'_, 'a> {
    pub fn choose_roles(&mut self, unit: usize) {
        let Unit::Clone(clone) = self.world.units[unit] else { return };
        let Some(promotable) = self.world.clones[clone].spec.promotable else { return };
        let Some(mut copies) = self.placed[unit].take() else { return };
        // The clone's scores per node, with those of the units colocated with it.
        let trace = self.trace.take();
        let own = self.clone_base(clone);
        let base = match self.world.spec.cluster.scoring {
            Scoring::Plain => self.scores(unit, own),
            // What the clone itself is colocated with has chosen the nodes of its copies, and no more.
            Scoring::Pacemaker => add(&own, &self.attraction(unit)),
        };
        self.trace = trace;
        let in_bundle = self.world.clones[clone].bundle.is_some();
        let traced = self.trace.as_ref().is_some_and(|trace| trace.unit == unit);
        let mut ranked: Vec<(Score, bool, u32, usize)> = Vec::new();
        for (place, copy) in copies.iter().enumerate() {
            let (Some(node), false) = (copy.node, copy.pinned) else { continue };
            let now = promoted_now(self.world, clone, copy);
            let (mut score, mut fitness) = (Score::ZERO, Score::ZERO);
            let mut parts = Vec::new();
            self.promotion_parts(unit, clone, copy, node, &mut |part, what| {
                score += part;
                let judges = match &what {
                    What::Promotion(_) | What::HasData | What::NotPromoted(_) => true,
                    What::Location(_) => part >= Score::ZERO || !self.world.admits(part),
                    What::With(_) => part.is_never() || self.world.spec.cluster.scoring == Scoring::Pacemaker,
                    // The wishes of others, and whatever else ranks the copies.
                    _ => false,
                };
                fitness += if judges { part } else { Score::ZERO };
                if traced {
                    parts.push((part, what));
                }
            });
            if let Some(trace) = self.trace.as_mut().filter(|_| traced) {
                trace.promotion.push((copy.number, parts));
            }
            if fitness >= Score::ZERO {
                // Only the agent and the limits decide whether a copy may be promoted. For the ranking, the wishes of
                // others and the score of its node are added. In a bundle the latter is not: nothing else is known of the
                // nodes inside its containers.
                let score = if in_bundle { score } else { score + base[node] };
                ranked.push((score, now, copy.number.unwrap_or(0), place));
            }
        }
        ranked.sort_by_key(|(score, now, number, _)| (std::cmp::Reverse(*score), std::cmp::Reverse(*now), *number));
        let mut total = copies.iter().filter(|copy| copy.promoted).count();
        for (_, _, _, place) in ranked {
            let here = copies.iter().filter(|copy| copy.promoted && copy.node == copies[place].node).count();
            if total < promotable.max as usize && here < promotable.per_node as usize {
                copies[place].promoted = true;
                total += 1;
            }
        }
        self.placed[unit] = Some(copies);
    }

    /// The sum of the members' promotion attributes on a node; None: no member has one.
    pub fn promotion_attribute(&self, clone: usize, node: usize, number: Option<u32>) -> Option<Score> {
        let scores = self.world.clones[clone].members.iter().filter_map(|member| {
            if self.world.spec.files.decides_roles(self.world.res[*member].id) {
                return self.world.own_promotion_score(*member, node);
            }
            let name = format!("master-{}", self.world.res[*member].id);
            let info = &self.world.clones[clone];
            let of_host = info.bundle.is_some_and(|(_, bundle)| bundle.scores == ScoresOf::Host);
            let own = number.filter(|_| info.spec.globally_unique && !of_host);
            let name = own.map_or_else(|| name.clone(), |number| format!("{name}:{number}"));
            // The promotion score of a copy inside a container moves with the container, so it may be stored on another
            // node.
            let inside = info.bundle.is_some() && own.is_some();
            let anywhere = || (0..self.world.nodes.len()).find_map(|other| self.world.label(other, &name));
            let said = self.world.label(node, &name).or_else(|| anywhere().filter(|_| inside))?;
            Score::parse(said)
        });
        scores.reduce(|a, b| a + b)
    }

    /// Passes every part of a copy's promotion score to the sink.
    fn promotion_parts(
        &self,
        unit: usize,
        clone: usize,
        copy: &Copy,
        node: usize,
        sink: &mut impl FnMut(Score, What<'a>),
    ) {
        if let Some(why) = self.never_promoted(clone, copy, node) {
            return sink(Score::NEVER, What::NotPromoted(why));
        }
        let set = self.promotion_attribute(clone, node, copy.number);
        let own = self.world.clones[clone]
            .members
            .iter()
            .all(|member| self.world.spec.files.decides_roles(self.world.res[*member].id));
        match set {
            Some(score) if own => sink(score, What::HasData),
            Some(score) => sink(score, What::Promotion(Some(self.promotion_attribute_names(clone)))),
            None => sink(Score::new(-1), What::Promotion(None)),
        }
        for member in &self.world.clones[clone].members {
            for (name, location) in &self.world.res[*member].locations {
                let Some(document) = self.world.nodes[node].document else { continue };
                if location.role != Some(Role::Promoted) {
                    continue;
                }
                // A resource in a container runs on the node inside that container, of which only the name is known.
                let inside = self.world.clones[clone].bundle.map(|(name, bundle)| {
                    NodeId::new(bundle.call(name, BundlePart::Connection, copy.number.unwrap_or(0)))
                });
                let matches = match &inside {
                    Some(inside) => {
                        let only_name = |name: &str| (name == "#uname").then_some(inside.as_str());
                        location.nodes.matches(inside, &BTreeMap::new(), &only_name, self.world.now())
                    }
                    None => self.world.selects(location, node, &document.labels),
                };
                if matches {
                    // If the agent sets no scores, this constraint says that the copy is fit.
                    let fit = Score::new(i64::from(set.is_none() && location.strength == Strength::Required));
                    sink(fit + location.score(|name| self.world.label(node, name)), What::Location(name));
                } else if location.strength == Strength::Required {
                    sink(Score::NEVER, What::Location(name));
                }
            }
        }
        self.promotion_neighbours(unit, node, set.is_some(), sink);
    }

    /// Why a copy must not be promoted, whatever the scores say.
    fn never_promoted(&self, clone: usize, copy: &Copy, node: usize) -> Option<&'static str> {
        let members = &self.world.clones[clone].members;
        let demoted = |member: usize| {
            let records = self.world.res[member].history.iter();
            records.filter(|(at, _)| *at == node).any(|(_, r)| r.demoted && self.world.remembers(member, r))
        };
        let unpromoted = |member: &usize| self.world.res[*member].spec.target_role == TargetRole::Unpromoted;
        let lead = members.first().map(|member| self.world.res[*member].spec);
        let lost = self.world.state.without_quorum && lead.is_some_and(|lead| lead.quorum_loss == QuorumLoss::Demote);
        match () {
            () if members.iter().any(unpromoted) => Some("targetRole is Unpromoted"),
            () if members.iter().any(|member| demoted(*member)) => Some("it failed there (onFail: Demote)"),
            () if lost => Some("the quorum is lost (quorumLoss: Demote)"),
            () if self.world.clones[clone].ticketless => Some("its ticket is not held"),
            () if self.role_awaits_other(clone, node) => {
                Some("an operator has moved it to a node where it is starting")
            }
            () if copy.running < members.len() => Some("not all of its members run there"),
            () => members.iter().find_map(|member| {
                self.world.state.behind(self.world.spec, self.world.res[*member].id, self.world.nodes[node].id)
            }),
        }
    }

    /// Whether nothing is promoted, and the copy that an operator's move names is still starting on another node.
    /// Otherwise the copy that starts first would get the role.
    fn role_awaits_other(&self, clone: usize, node: usize) -> bool {
        let world = self.world;
        let Some(lead) = world.clones[clone].members.first().map(|lead| &world.res[*lead]) else { return false };
        let moved_to = lead.overrides.iter().find_map(|o| match &o.kind {
            OverrideKind::Move { to } => world.node_ids.get(to).copied(),
            _ => None,
        });
        let Some(to) = moved_to.filter(|to| *to != node && world.nodes[*to].fit()) else { return false };
        let is_starting = |live: &Live<'_>| live.node == to && live.claim.phase == Phase::Starting && !live.settling();
        lead.claims.iter().any(is_starting) && !lead.claims.iter().any(|live| live.claim.may_be_promoted())
    }

    fn promotion_attribute_names(&self, clone: usize) -> String {
        let members = self.world.clones[clone].members.iter();
        let names: Vec<String> = members.map(|member| format!("master-{}", self.world.res[*member].id)).collect();
        names.join(" + ")
    }

    /// Adds the effect of colocations that name the promoted role, with this clone on either end.
    fn promotion_neighbours(&self, unit: usize, node: usize, set: bool, sink: &mut impl FnMut(Score, What<'a>)) {
        for tie in self.with[unit].iter().map(|tie| self.ties[*tie]) {
            if tie.dependant_role == Some(Role::Promoted) && self.placed[tie.primary].is_some() {
                let there = self.tie_nodes(&tie)[node];
                let part = match there {
                    _ if self.pacemaker() && tie.score > Score::ZERO => self.drawn(&tie, node, there, set),
                    true if tie.score.is_infinite() => continue,
                    true => tie.score,
                    false if tie.score.is_infinite() => Score::NEVER,
                    false => continue,
                };
                sink(part, What::With(tie.name));
            }
        }
        let mut wishes = vec![Score::ZERO; self.world.nodes.len()];
        for tie in self.dependants[unit].iter().map(|tie| self.ties[*tie]) {
            if tie.primary_role == Some(Role::Promoted) {
                let before = wishes[node];
                self.add_wish(false, &tie, factor(tie.score), &mut wishes, &mut Heard::new(unit));
                let part = difference(before, wishes[node]);
                if part != Score::ZERO {
                    sink(part, What::Dependant(tie.name));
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
    fn drawn(&self, tie: &Tie<'_>, node: usize, there: bool, set: bool) -> Score {
        let copied = matches!(self.world.units[tie.primary], Unit::Clone(_));
        let fit = set || self.world.outline;
        if tie.score.is_infinite() {
            let fit = fit && !copied;
            return match there {
                true if fit => Score::INFINITY,
                true => Score::ZERO,
                false => Score::NEVER,
            };
        }
        let fewer = match self.world.units[tie.dependant] {
            Unit::Clone(clone) => self.has_fewer_copies(clone),
            Unit::Plain(_) => false,
        };
        let direct = if there && fewer && fit { tie.score } else { Score::ZERO };
        if set { direct + self.suits(tie, node) } else { direct }
    }

    /// How well a node suits the primary of a tie, scaled by the tie. Later members of a group count in full.
    fn suits(&self, tie: &Tie<'_>, node: usize) -> Score {
        let world = self.world;
        let members = match (world.units[tie.primary], world.res[tie.primary_res].group) {
            (Unit::Plain(_), Some(group)) => world.members(group),
            (Unit::Plain(_) | Unit::Clone(_), _) => vec![tie.primary_res],
        };
        let mut sum = Score::ZERO;
        for (member, by) in members.into_iter().zip(std::iter::once(factor(tie.score)).chain(std::iter::repeat(1.0))) {
            let scores = &self.settled[world.unit_of[member]];
            sum += scores.get(node).map_or(Score::ZERO, |score| self.scaled(*score, by, false));
        }
        sum
    }
}

/// Whether a copy is promoted on its node. For Pacemaker, a copy that moves counts too.
fn promoted_now(world: &World<'_>, clone: usize, copy: &Copy) -> bool {
    let here = |node: usize| Some(node) == copy.node || world.spec.cluster.scoring == Scoring::Pacemaker;
    world.clones[clone].members.iter().any(|member| {
        world.res[*member]
            .claims
            .iter()
            .any(|live| live.key.instance.number == copy.number && here(live.node) && live.claim.role == Role::Promoted)
    })
}
