//! Which services do not run because an operator stopped them (`hafen stop`), or stopped what they need.
//!
//! Input: spec, state and the planner's verdicts. Output: [`ByHand`]. What an operator wants is no fault, neither of
//! the cluster nor of a commit.

use super::Verdict;
use hafen_model::{InstanceId, Reason, ResourceId, Spec};
use hafen_state::{ClaimKey, Override, OverrideKind, Scope, State, Unsettled};
use std::collections::BTreeMap;

/// The resources that an operator stopped, and those that wait for them.
#[derive(Debug, Clone, Default)]
pub struct ByHand<'a>(BTreeMap<ResourceId, Stopped<'a>>);

/// Why a resource is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopped<'a> {
    /// The resource, group or clone that the operator named.
    pub named: &'a ResourceId,
    pub by: &'a Override,
    /// False: the resource only needs one that is stopped.
    pub itself: bool,
}

/// Whether a maintenance, or an operator's stop of something that the target has changed, keeps the target from taking
/// effect.
pub fn is_target_deferred(spec: &Spec, state: &State) -> bool {
    let is_changed = |name: &ResourceId| {
        let (Some(good), Some(now)) = (state.last_good_spec(), spec.resources.get(name)) else { return false };
        good.resources.get(name).is_none_or(|was| !was.is_told_the_same(now) || !good.has_same_extras(spec, name))
    };
    let defers = |o: &Override| match (&o.kind, &o.scope) {
        (OverrideKind::Maintenance, _) => true,
        (OverrideKind::Stop, Scope::Resource(name)) => spec.primitives_of(name).into_iter().any(is_changed),
        _ => false,
    };
    if !state.awaited_monitors.is_empty() {
        return true;
    }
    if !state.overrides.values().any(defers) {
        return false;
    }
    // On a lost node nothing would happen without the maintenance either, so no prediction shows this case.
    if state.claims.keys().any(|key| is_outdated_in_maintenance(state, key)) {
        return true;
    }
    let mut unhindered = state.clone();
    unhindered.overrides.retain(|_, o| !defers(o));
    !super::predict(spec, &unhindered).is_empty() || unhindered.unsettled_files().iter().any(Unsettled::is_under_way)
}

fn is_outdated_in_maintenance(state: &State, key: &ClaimKey) -> bool {
    let pinned = state.claims.get(key).and_then(|claim| state.definitions.get(&claim.definition));
    let current = state.current_definition(&key.instance.resource);
    let is_outdated = pinned.zip(current).is_none_or(|(was, (_, is))| !was.resource.is_told_the_same(&is.resource));
    is_outdated && state.is_hands_off(&key.instance.resource, &key.node)
}

pub fn stopped_by_hand<'a, 'v>(
    spec: &'a Spec,
    state: &'a State,
    verdicts: impl IntoIterator<Item = (&'v InstanceId, &'v Verdict)>,
) -> ByHand<'a> {
    let mut found = BTreeMap::new();
    for by in state.overrides.values().filter(|o| o.kind == OverrideKind::Stop) {
        let Scope::Resource(named) = &by.scope else { continue };
        for member in spec.primitives_of(named) {
            found.insert(member.clone(), Stopped { named, by, itself: true });
        }
    }
    if found.is_empty() {
        return ByHand::default();
    }
    let mut followers: BTreeMap<ResourceId, Vec<ResourceId>> = BTreeMap::new();
    for (id, verdict) in verdicts {
        if let Some(first) = awaited(verdict) {
            followers.entry(first).or_default().push(id.resource.clone());
        }
    }
    let mut queue: Vec<ResourceId> = found.keys().cloned().collect();
    while let Some(first) = queue.pop() {
        let stopped = Stopped { itself: false, ..found[&first] };
        for follower in followers.remove(&first).unwrap_or_default() {
            found.entry(follower.clone()).or_insert(stopped);
            queue.push(follower);
        }
    }
    ByHand(found)
}

impl ByHand<'_> {
    /// Why an instance with this verdict does not run, if the reason is an operator.
    pub fn why(&self, instance: &InstanceId, verdict: &Verdict) -> Option<Stopped<'_>> {
        match verdict {
            Verdict::Keep => self.0.get(&instance.resource).filter(|stopped| stopped.itself).copied(),
            Verdict::Wait(_) | Verdict::Blocked(_) => {
                let first = self.0.get(&awaited(verdict)?)?;
                Some(Stopped { itself: false, ..*first })
            }
            Verdict::Act => None,
        }
    }
}

/// The resource that must run first.
fn awaited(verdict: &Verdict) -> Option<ResourceId> {
    let (Verdict::Wait(reason) | Verdict::Blocked(reason)) = verdict else { return None };
    match reason {
        Reason::After { instance, .. } => Some(instance.resource.clone()),
        reason => Some(Reason::awaited(&reason.to_string())?.parse::<InstanceId>().ok()?.resource),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Planning, World};
    use hafen_model::Strength;

    #[test]
    fn what_needs_a_stopped_service_is_stopped_by_hand_too() {
        let mut w = World::new(&["n1", "n2"]);
        w.resources(&["fs", "db", "web", "mail", "lost"]).order("db", "web");
        w.colocate("db", "fs", Strength::Required, 0);
        w.locate("lost", "n1", Strength::Forbidden, 1);
        w.locate("lost", "n2", Strength::Forbidden, 1);
        w.over(Scope::Resource("fs".into()), OverrideKind::Stop);
        let verdicts = w.assign().verdicts;
        let by_hand = stopped_by_hand(&w.spec, &w.state, &verdicts);
        let told: Vec<(String, bool)> = verdicts
            .iter()
            .filter_map(|(id, verdict)| Some((id.to_string(), by_hand.why(id, verdict)?.itself)))
            .collect();
        assert_eq!(told, [("db".into(), false), ("fs".into(), true), ("web".into(), false)], "{verdicts:?}");
    }
}
