//! `explain`: every reason for where a resource is.
//!
//! [`explain`] takes a resource, group or clone and returns an [`Explanation`]. For each node, it lists every part of
//! the score with the manifest line that causes the part. For each replica of a promotable clone, it lists the parts of
//! the promotion score. For each instance, it gives the chosen node and the reason.
//!
//! It runs the same code that decides, and records how that code got its scores. Nothing is decided a second time here.

pub mod dry_run;
pub mod lost_nodes;
pub mod obstacles;
pub mod predict;
pub mod situation;
pub mod suggestions;
pub mod timeline;
pub mod unplaced;
pub(crate) mod wording;

pub use wording::describe_override;

use super::order;
use super::place::assign::assign;
use crate::InstanceVerdict;
use crate::index::{NodeIdx, PlacementUnitIdx, ResourceIdx};
use crate::place::context::{PlacementUnit, PlanContext};
use crate::place::evictions::solve_placement;
use crate::place::order_edges::order_edges;
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, visit_score_parts};
use hafen_model::{InstanceId, Kind, NodeId, Origin, Reason, ResourceId, Role, Score, Spec, Strength};
use hafen_state::State;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wording::{describe_effect, describe_score_source};

/// Why a resource is where it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    pub resource: ResourceId,
    pub origin: Option<Origin>,
    pub instances: Vec<InstanceExplanation>,
    /// The score of each node, with its parts.
    pub nodes: BTreeMap<NodeId, NodeExplanation>,
    /// Only for promotable clones: the replicas that have a node, and whether they are promoted.
    pub promotion: Vec<PromotionExplanation>,
}

/// The promotion score of one replica with its parts, and whether the replica is promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PromotionExplanation {
    pub instance: InstanceId,
    pub node: NodeId,
    /// The replica's promotion score. Below zero, the replica is never promoted.
    pub score: Score,
    pub promoted: bool,
    pub contributions: Vec<ScoreContribution>,
}

/// Where one instance is assigned, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstanceExplanation {
    pub instance: InstanceId,
    /// The assigned node. None: the instance runs nowhere.
    pub node: Option<NodeId>,
    pub role: Option<Role>,
    pub reason: Option<Reason>,
    pub verdict: InstanceVerdict,
}

/// The score of one node, and its parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeExplanation {
    pub score: Score,
    pub chosen: bool,
    pub contributions: Vec<ScoreContribution>,
}

/// One part of a score; a ban has the score −1,000,000.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScoreContribution {
    pub score: Score,
    #[serde(rename = "what")]
    pub description: String,
    pub origin: Option<Origin>,
    /// The details of a contribution that comes from colocated resources: the scores that those resources give the
    /// node.
    #[serde(rename = "because")]
    pub causes: Vec<ScoreContribution>,
}

/// Explains the placement of a resource, group or clone. For a group or clone, the scores are those of its first
/// primitive, and all instances are listed. None: the name is unknown.
pub fn explain(spec: &Spec, state: &State, resource: &ResourceId) -> Option<Explanation> {
    let ctx = PlanContext::new(spec, state);
    let first_member = ctx.first_member_of(resource)?;
    let unit = ctx.placement_unit_of[first_member];
    let orderings = order_edges(&ctx);
    let placer = solve_placement(&ctx, &orderings, Some(unit));
    let first_id = ctx.resources[first_member].id;
    let recorded_parts = placer.score_breakdown.iter().flat_map(|score_breakdown| &score_breakdown.node_score_parts);
    let mut score_parts: Vec<(NodeIdx, Score, ScoreSource<'_>)> = Vec::new();
    visit_score_parts(&ctx, first_member, &mut |node, score, source| score_parts.push((node, score, source)));
    score_parts.extend(recorded_parts.cloned());
    remove_cancelled_stickiness(&mut score_parts);
    let mut nodes: BTreeMap<NodeId, NodeExplanation> = BTreeMap::new();
    for node_info in &ctx.nodes {
        let empty_explanation = NodeExplanation { score: Score::ZERO, chosen: false, contributions: Vec::new() };
        nodes.insert(node_info.id.clone(), empty_explanation);
    }
    for (node, score, source) in score_parts {
        let Some(entry) = nodes.get_mut(ctx.nodes[node].id) else { continue };
        entry.score += score;
        let causes = match source {
            ScoreSource::Dependant(name) => scores_from_colocated_resources(&placer, unit, first_member, name, node),
            _ => Vec::new(),
        };
        let contribution = to_score_contribution(spec, first_id, ctx.nodes[node].id, score, &source);
        entry.contributions.push(ScoreContribution { causes, ..contribution });
    }
    let instances = explain_instances(spec, state, &ctx, resource);
    for instance in instances.iter().filter(|explained| &explained.instance.resource == ctx.resources[first_member].id)
    {
        if let Some(entry) = instance.node.as_ref().and_then(|node| nodes.get_mut(node)) {
            entry.chosen = true;
        }
    }
    let kinds = [Kind::Resource, Kind::Group, Kind::Clone];
    let origin = kinds.iter().find_map(|kind| spec.origin(*kind, resource.as_str())).cloned();
    let promotion = explain_promotion(spec, &placer, unit);
    Some(Explanation { resource: resource.clone(), origin, instances, nodes, promotion })
}

fn to_score_contribution(
    spec: &Spec,
    resource: &ResourceId,
    node: &NodeId,
    score: Score,
    source: &ScoreSource<'_>,
) -> ScoreContribution {
    ScoreContribution {
        score,
        description: describe_partner(spec, resource, source, score)
            .unwrap_or_else(|| describe_score_source(source, node, score)),
        origin: origin_of_score_source(spec, resource, source).cloned(),
        causes: Vec::new(),
    }
}

/// Describes a score that comes from another resource with the name of that resource, because a generated Colocation has
/// no document that a reader could look up. None for any other part of a score.
fn describe_partner(spec: &Spec, resource: &ResourceId, source: &ScoreSource<'_>, score: Score) -> Option<String> {
    match source {
        ScoreSource::ColocatedWith(Some(name)) => describe_colocation_ban(spec, resource, name, score),
        ScoreSource::ColocatedWith(None) => {
            let group = spec.group_of(resource)?;
            let previous = spec.groups[group].members.iter().take_while(|member| *member != resource).last()?;
            let negation = if score.is_never() { "not " } else { "" };
            Some(format!("must run with {previous} (Group {group}), which is {negation}placed here"))
        }
        ScoreSource::Dependant(Some(name)) => {
            let colocation = spec.colocations.get(*name)?;
            let dependant = &colocation.resource.resource;
            let relation = match colocation.strength {
                Strength::Required => "must run with",
                Strength::Preferred => "should run with",
                Strength::Avoid => "should not run with",
                Strength::Forbidden => "must not run with",
            };
            Some(format!(
                "{}: score inherited from {dependant}, which {relation} {resource} (Colocation {name})",
                describe_effect(score)
            ))
        }
        _ => None,
    }
}

fn describe_colocation_ban(spec: &Spec, resource: &ResourceId, name: &str, score: Score) -> Option<String> {
    let colocation = spec.colocations.get(name)?;
    if !score.is_never() || !spec.primitives_of(&colocation.resource.resource).contains(&resource) {
        return None;
    }
    let partner = match colocation.with.role {
        Some(Role::Promoted) => format!("the primary of {}", colocation.with.resource),
        _ => colocation.with.resource.to_string(),
    };
    match colocation.strength {
        Strength::Required => Some(format!("must run with {partner}, which is not placed here (Colocation {name})")),
        Strength::Forbidden => Some(format!("must not run with {partner}, which is placed here (Colocation {name})")),
        Strength::Preferred | Strength::Avoid => None,
    }
}

/// The scores that the resources colocated with `unit` give to `node`. With a `name`, these are the dependants of that
/// colocation. Without one, they are the other members of the group.
fn scores_from_colocated_resources(
    placer: &Placer<'_, '_>,
    unit: PlacementUnitIdx,
    first_member: ResourceIdx,
    name: Option<&str>,
    node: NodeIdx,
) -> Vec<ScoreContribution> {
    let ctx = placer.ctx;
    let mut dependants: Vec<ResourceIdx> = match (name, ctx.resources[first_member].group) {
        (None, Some(group)) => ctx.members(group),
        _ => {
            let colocations = placer.colocations_of_dependants[unit]
                .iter()
                .map(|colocation| &placer.colocations[*colocation])
                .filter(|colocation| colocation.name == name);
            colocations.filter_map(|colocation| placer.ctx.first_member_of_unit(colocation.dependant)).collect()
        }
    };
    dependants.retain(|dependant| *dependant != first_member);
    let mut contributions = Vec::new();
    for dependant in dependants {
        let resource = ctx.resources[dependant].id;
        visit_score_parts(ctx, dependant, &mut |scored_node, score, source| {
            // Skip the bans of unavailable nodes. The scores of the explained resource already list them.
            if scored_node == node && !matches!(source, ScoreSource::Unavailable(_)) {
                let contribution = to_score_contribution(ctx.spec, resource, ctx.nodes[node].id, score, &source);
                let node_name = ctx.nodes[node].id;
                let description = match source {
                    ScoreSource::Stickiness => format!("{resource} is already placed on {node_name} (stickiness)"),
                    _ => format!("{resource} has this score on {node_name}: {}", contribution.description),
                };
                contributions.push(ScoreContribution { description, ..contribution });
            }
        });
    }
    contributions
}

fn explain_promotion(spec: &Spec, placer: &Placer<'_, '_>, unit: PlacementUnitIdx) -> Vec<PromotionExplanation> {
    let ctx = placer.ctx;
    let PlacementUnit::Clone(clone) = ctx.units[unit] else { return Vec::new() };
    if ctx.clones[clone].spec.promotable.is_none() {
        return Vec::new();
    }
    let mut explanations = Vec::new();
    for (number, score_parts) in
        placer.score_breakdown.iter().flat_map(|score_breakdown| &score_breakdown.promotion_score_parts)
    {
        let instance = placer.placements[unit].iter().flatten().find(|instance| instance.number == *number);
        let Some(instance) = instance else { continue };
        let Some(first_member) = placer.ctx.first_member_of_unit(unit) else { continue };
        let Some(node) = instance.node else { continue };
        let id = ctx.resources[first_member].id;
        explanations.push(PromotionExplanation {
            instance: InstanceId { resource: id.clone(), number: *number },
            node: ctx.nodes[node].id.clone(),
            score: score_parts.iter().fold(Score::ZERO, |sum, (delta, _)| sum + *delta),
            promoted: instance.is_promoted,
            contributions: score_parts
                .iter()
                .map(|(delta, source)| to_score_contribution(spec, id, ctx.nodes[node].id, *delta, source))
                .collect(),
        });
    }
    explanations
}

fn explain_instances(
    spec: &Spec,
    state: &State,
    ctx: &PlanContext<'_>,
    resource: &ResourceId,
) -> Vec<InstanceExplanation> {
    let assignment = assign(spec, state);
    let graph = order(spec, state);
    let member_ids: Vec<&ResourceId> =
        ctx.members(resource).into_iter().map(|resource| ctx.resources[resource].id).collect();
    let placements = assignment.placements.iter().filter(|(id, _)| member_ids.contains(&&id.resource));
    placements
        .map(|(id, assigned)| {
            let planned_verdict = assignment.verdicts.get(id).cloned().unwrap_or(InstanceVerdict::Keep);
            // For an assigned instance, prefer the verdict from the step graph, which knows what the instance waits
            // for.
            let verdict = match (graph.verdicts().get(id), assigned) {
                (Some(verdict), Some(_)) => verdict.clone(),
                (Some(_) | None, _) => planned_verdict,
            };
            InstanceExplanation {
                instance: id.clone(),
                node: assigned.as_ref().map(|assigned| assigned.node.clone()),
                role: assigned.as_ref().map(|assigned| assigned.role),
                reason: assigned.as_ref().map(|assigned| assigned.reason.clone()),
                verdict,
            }
        })
        .collect()
}

/// After a failed move, the placer takes the stickiness back from the destination. Both parts would only confuse.
fn remove_cancelled_stickiness(score_parts: &mut Vec<(NodeIdx, Score, ScoreSource<'_>)>) {
    let mut stickiness_by_node = BTreeMap::new();
    for (node, score, source) in score_parts.iter() {
        if matches!(source, ScoreSource::Stickiness) {
            *stickiness_by_node.entry(*node).or_insert(Score::ZERO) += *score;
        }
    }
    score_parts.retain(|(node, _, source)| {
        !matches!(source, ScoreSource::Stickiness) || stickiness_by_node[node] != Score::ZERO
    });
}

/// The manifest line that causes a part of a score.
pub fn origin_of_score_source<'a>(
    spec: &'a Spec,
    resource: &ResourceId,
    source: &ScoreSource<'_>,
) -> Option<&'a Origin> {
    match source {
        ScoreSource::Location(name) => spec.origin(Kind::Location, name),
        ScoreSource::ColocatedWith(Some(name)) | ScoreSource::Dependant(Some(name)) => {
            spec.origin(Kind::Colocation, name)
        }
        ScoreSource::ColocatedWith(None) | ScoreSource::Dependant(None) => {
            spec.group_of(resource).and_then(|group| spec.origin(Kind::Group, group.as_str()))
        }
        ScoreSource::NotOptedIn => {
            spec.origins.iter().find(|(object, _)| object.kind == Kind::Cluster).map(|(_, origin)| origin)
        }
        ScoreSource::Stickiness
        | ScoreSource::FailureThreshold(_)
        | ScoreSource::LinkFault
        | ScoreSource::ExternalCheckNotPassed(_)
        | ScoreSource::InstanceNotWorking
        | ScoreSource::ProbeNotRun
        | ScoreSource::Capacity
        | ScoreSource::MovedAfterFailure
        | ScoreSource::StartFailed { .. } => spec.origin(Kind::Resource, resource.as_str()),
        ScoreSource::PromotionBanned(_)
        | ScoreSource::FilesInvalid(_)
        | ScoreSource::RejoinAwaitsPrimary
        | ScoreSource::Diverged
        | ScoreSource::DiskBusy(_)
        | ScoreSource::DiskReplicaUnusable(..)
        | ScoreSource::PromotionScoreFromSyncStatus => spec.origin(Kind::Resource, resource.as_str()),
        ScoreSource::Unavailable(_)
        | ScoreSource::Override(_)
        | ScoreSource::NotInstalled(_)
        | ScoreSource::PromotionScore(_) => None,
    }
}
