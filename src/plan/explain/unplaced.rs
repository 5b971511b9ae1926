//! Lists the instances that are wanted and have no node, and the resources that are promoted nowhere.

use crate::InstanceVerdict;
use crate::place::assign::ProposedAssignment;
use crate::place::context::PlanContext;
use crate::place::evictions::solve_placement;
use crate::place::order_edges::order_edges;
use crate::place::score::ScoreSource;
use hafen_model::{InstanceId, Reason, ResourceId, Role, Score, Spec, TargetRole};
use hafen_state::{Phase, State};
use std::collections::BTreeMap;

/// The maximum number of reasons in the text that explains why no replica is promoted.
const MAX_UNPROMOTED_REASONS_SHOWN: usize = 3;

/// A resource whose replicas run, while none of them is to be promoted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnpromotedResource {
    pub resource: ResourceId,
    /// Why no replica is promoted.
    pub reason: String,
    /// When the oldest running replica started, in ms of the log's clock. An agent may need a moment after the start
    /// before it allows a promotion.
    pub since_ms: u64,
    /// Whether Locations forbid the promotion of every replica, so that waiting for the agent does not help.
    pub is_forbidden_by_location: bool,
}

/// The resources of promotable clones that run, and that this assignment promotes nowhere.
pub fn unpromoted_resources(spec: &Spec, state: &State, assignment: &ProposedAssignment) -> Vec<UnpromotedResource> {
    let mut unpromoted = Vec::new();
    for (name, clone) in &spec.clones {
        if clone.promotable.is_none_or(|promotable| promotable.max == 0) {
            continue;
        }
        for resource in spec.primitives_of(name) {
            if !should_be_promoted(spec, resource) || is_promoted_somewhere(state, assignment, resource) {
                continue;
            }
            let running_claims =
                state.claims_of(resource).filter(|(_, claim)| claim.phase == Phase::Running && claim.failure.is_none());
            let Some(since_ms) = running_claims.map(|(_, claim)| claim.since_ms).min() else { continue };
            unpromoted.push(UnpromotedResource {
                resource: resource.clone(),
                reason: describe_why_not_promoted(spec, state, resource),
                since_ms,
                is_forbidden_by_location: is_promotion_forbidden_by_location(spec, state, resource),
            });
        }
    }
    unpromoted
}

fn should_be_promoted(spec: &Spec, name: &ResourceId) -> bool {
    let Some(resource) = spec.resources.get(name) else { return false };
    resource.managed
        && !resource.maintenance
        && matches!(resource.target_role, TargetRole::Started | TargetRole::Promoted)
}

/// Whether a replica is assigned the promoted role, or may still have it on a lost node.
fn is_promoted_somewhere(state: &State, assignment: &ProposedAssignment, resource: &ResourceId) -> bool {
    let mut placements = assignment.placements.iter().filter(|(id, _)| &id.resource == resource);
    state.claims_of(resource).any(|(key, claim)| claim.role == Role::Promoted && !state.is_online(&key.node))
        || placements.any(|(_, assigned)| assigned.as_ref().is_some_and(|assigned| assigned.role == Role::Promoted))
}

fn is_promotion_forbidden_by_location(spec: &Spec, state: &State, resource: &ResourceId) -> bool {
    let ctx = PlanContext::new(spec, state);
    let Some(&resource) = ctx.resource_indexes.get(resource) else { return false };
    let placer = solve_placement(&ctx, &order_edges(&ctx), Some(ctx.placement_unit_of[resource]));
    let Some(score_breakdown) = &placer.score_breakdown else { return false };
    for (_, score_parts) in &score_breakdown.promotion_score_parts {
        if !score_parts.iter().any(|(score, source)| score.is_never() && matches!(source, ScoreSource::Location(_))) {
            return false;
        }
    }
    !score_breakdown.promotion_score_parts.is_empty()
}

fn describe_why_not_promoted(spec: &Spec, state: &State, resource: &ResourceId) -> String {
    let instances = super::explain(spec, state, resource).map(|explanation| explanation.promotion).unwrap_or_default();
    let reasons = instances.iter().flat_map(|instance| {
        let negative_parts = instance.contributions.iter().filter(|contribution| contribution.score < Score::ZERO);
        negative_parts.map(move |contribution| format!("{}: {}", instance.node, contribution.description))
    });
    let reasons: Vec<String> = reasons.take(MAX_UNPROMOTED_REASONS_SHOWN).collect();
    if reasons.is_empty() { "no replica is promotable".to_owned() } else { reasons.join("; ") }
}

/// The instances that have no node: those that no node may run, and those that are ordered after such an instance.
pub fn unplaced_instances(assignment: &ProposedAssignment) -> BTreeMap<&InstanceId, &Reason> {
    let mut unplaced: BTreeMap<&InstanceId, &Reason> = BTreeMap::new();
    let mut dependants_by_resource: BTreeMap<&ResourceId, Vec<(&InstanceId, &Reason)>> = BTreeMap::new();
    for (id, verdict) in &assignment.verdicts {
        let is_placed = assignment.placements.get(id).is_some_and(Option::is_some);
        match verdict {
            InstanceVerdict::Blocked(reason @ Reason::NoNode { .. }) => {
                unplaced.insert(id, reason);
            }
            InstanceVerdict::Wait(reason @ Reason::After { instance, .. }) if !is_placed => {
                dependants_by_resource.entry(&instance.resource).or_default().push((id, reason));
            }
            InstanceVerdict::Keep | InstanceVerdict::Act | InstanceVerdict::Wait(_) | InstanceVerdict::Blocked(_) => {}
        }
    }
    let mut queue: Vec<&ResourceId> = unplaced.keys().map(|id| &id.resource).collect();
    while let Some(required_resource) = queue.pop() {
        for (id, reason) in dependants_by_resource.remove(required_resource).unwrap_or_default() {
            unplaced.insert(id, reason);
            queue.push(&id.resource);
        }
    }
    unplaced
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestCluster, TestClusterPlanning};
    use expect_test::expect;
    use hafen_model::{Promotable, Strength};

    #[test]
    fn running_instances_without_a_promotion_are_reported() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["db"]).add_clone("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
        let unpromoted_in =
            |cluster: &TestCluster| unpromoted_resources(&cluster.spec, &cluster.state, &cluster.assign());
        assert_eq!(unpromoted_in(&cluster), [], "none runs yet");
        cluster.add_running(&["db:0@n1", "db:1@n2"]);
        let unpromoted = unpromoted_in(&cluster);
        assert_eq!(unpromoted.len(), 1);
        expect!["n1: no promotion score; n2: no promotion score"].assert_eq(&unpromoted[0].reason);
        assert!(!unpromoted[0].is_forbidden_by_location);
        cluster.set_attribute("n2", "master-db", "10");
        assert_eq!(unpromoted_in(&cluster), []);
        cluster.add_location("dbs", "n3", Strength::Required, 1).role = Some(Role::Promoted);
        assert!(unpromoted_in(&cluster)[0].is_forbidden_by_location);
    }

    #[test]
    fn resources_ordered_after_an_unplaced_one_are_unplaced_too() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["vip", "web", "mail", "other"]).add_order("vip", "web");
        cluster.add_order("web", "mail");
        cluster.add_location("vip", "n1", Strength::Forbidden, 1);
        cluster.add_location("vip", "n2", Strength::Forbidden, 1);
        let assignment = cluster.assign();
        let names: Vec<String> = unplaced_instances(&assignment).into_keys().map(ToString::to_string).collect();
        assert_eq!(names, ["mail", "vip", "web"]);
    }
}
