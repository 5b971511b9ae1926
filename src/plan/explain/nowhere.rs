//! Lists the instances that are wanted and have no node, and the resources that are promoted nowhere.

use crate::{Assignment, Verdict};
use hafen_model::{InstanceId, Reason, ResourceId, Role, Score, Spec, TargetRole};
use hafen_state::{Claim, Membership, Phase, State};
use std::collections::BTreeMap;

/// How many reasons are named.
const MOST_REASONS: usize = 3;

/// A resource whose copies run, while none of them is to be promoted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unpromoted {
    pub resource: ResourceId,
    /// What keeps the copies from it.
    pub why: String,
    /// Since when a copy runs, in agreed time. Its agent may need a moment until it allows the promotion.
    pub since_ms: u64,
}

/// The resources of promotable clones that run, and that this assignment promotes nowhere.
pub fn unpromoted(spec: &Spec, state: &State, assignment: &Assignment) -> Vec<Unpromoted> {
    let clones = spec.clones.iter().filter(|(_, clone)| clone.promotable.as_ref().is_some_and(|most| most.max > 0));
    let resources = clones.flat_map(|(name, _)| spec.primitives_of(name));
    let wanted = resources.filter(|name| {
        let wants = |role| matches!(role, TargetRole::Started | TargetRole::Promoted);
        spec.resources.get(*name).is_some_and(|it| it.managed && !it.maintenance && wants(it.target_role))
    });
    let found = wanted.filter_map(|resource| {
        let promoted = |(id, _): &(&InstanceId, _)| &id.resource == resource;
        let mut placed = assignment.placements.iter().filter(promoted).filter_map(|(_, to)| to.as_ref());
        // A lost node may still have the promoted copy.
        let lost = |node| state.nodes.get(node).is_none_or(|node| node.membership != Membership::Online);
        let held = state.claims_of(resource).any(|(key, claim)| claim.role == Role::Promoted && lost(&key.node));
        if held || placed.any(|to| to.role == Role::Promoted) {
            return None;
        }
        let runs = |claim: &Claim| claim.phase == Phase::Running && claim.failure.is_none();
        let since_ms = state.claims_of(resource).filter(|(_, claim)| runs(claim)).map(|(_, c)| c.since_ms).min()?;
        Some(Unpromoted { resource: resource.clone(), why: reasons(spec, state, resource), since_ms })
    });
    found.collect()
}

fn reasons(spec: &Spec, state: &State, resource: &ResourceId) -> String {
    let copies = super::explain(spec, state, resource).map(|explained| explained.promotion).unwrap_or_default();
    let words = copies.iter().flat_map(|copy| {
        let against = copy.contributions.iter().filter(|part| part.score < Score::ZERO);
        against.map(move |part| format!("{}: {}", copy.node, part.what))
    });
    let words: Vec<String> = words.take(MOST_REASONS).collect();
    if words.is_empty() { "no copy may be promoted".to_owned() } else { words.join("; ") }
}

/// The instances that no node may run, and those that are placed nowhere because they must start after one of these.
pub fn without_node(assignment: &Assignment) -> BTreeMap<&InstanceId, &Reason> {
    let mut found: BTreeMap<&InstanceId, &Reason> = BTreeMap::new();
    let mut followers: BTreeMap<&ResourceId, Vec<(&InstanceId, &Reason)>> = BTreeMap::new();
    for (id, verdict) in &assignment.verdicts {
        let placed = assignment.placements.get(id).is_some_and(Option::is_some);
        match verdict {
            Verdict::Blocked(reason @ Reason::NoNode { .. }) => _ = found.insert(id, reason),
            Verdict::Wait(reason @ Reason::After { instance, .. }) if !placed => {
                followers.entry(&instance.resource).or_default().push((id, reason));
            }
            Verdict::Keep | Verdict::Act | Verdict::Wait(_) | Verdict::Blocked(_) => {}
        }
    }
    let mut queue: Vec<&ResourceId> = found.keys().map(|id| &id.resource).collect();
    while let Some(first) = queue.pop() {
        for (id, reason) in followers.remove(first).unwrap_or_default() {
            found.insert(id, reason);
            queue.push(&id.resource);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Planning, World};
    use hafen_model::{Promotable, Strength};

    #[test]
    fn copies_that_run_and_are_not_promoted_are_told() {
        let mut w = World::new(&["n1", "n2"]);
        w.resources(&["db"]).cloned("dbs", "db").promotable = Some(Promotable { max: 1, per_node: 1 });
        let told = |w: &World| unpromoted(&w.spec, &w.state, &w.assign());
        assert_eq!(told(&w), [], "none runs yet");
        w.runs(&["db:0@n1", "db:1@n2"]);
        let found = told(&w);
        assert_eq!(found.len(), 1);
        assert!(found[0].why.contains("n1: no promotion score"), "{found:?}");
        w.attribute("n2", "master-db", "10");
        assert_eq!(told(&w), []);
    }

    #[test]
    fn what_starts_after_one_without_a_node_has_none_either() {
        let mut w = World::new(&["n1", "n2"]);
        w.resources(&["vip", "web", "mail", "other"]).order("vip", "web");
        w.order("web", "mail");
        w.locate("vip", "n1", Strength::Forbidden, 1);
        w.locate("vip", "n2", Strength::Forbidden, 1);
        let assignment = w.assign();
        let names: Vec<String> = without_node(&assignment).into_keys().map(ToString::to_string).collect();
        assert_eq!(names, ["mail", "vip", "web"]);
    }
}
