//! Ends the claim of a failed stateless service that cannot be stopped, on a node that cannot be fenced.
//!
//! Nothing else could end that claim, and a second copy of the process destroys nothing. An address is never given up
//! like this, so it moves only after its own stop. Nor is a database, which may be writing without a replica.

use crate::apply::ApplyContext;
use crate::{AlarmCause, Claim, ClaimKey, FailureKind, Feature, State};
use hafen_model::ActionKind;

impl State {
    /// Call this after a failed stop. `claim` is the claim as it was before that.
    pub(super) fn give_up_stateless_instance(&mut self, ctx: &mut ApplyContext<'_>, key: &ClaimKey, claim: &Claim) {
        if !self.may_give_up(key, claim) {
            return;
        }
        self.release_claim(ctx, key);
        self.prune_unreferenced_records();
        if let Some(history) = self.history.get_mut(key) {
            history.moved = true;
        }
        let ClaimKey { instance, node } = key;
        let cause = AlarmCause::Boot { node: node.clone(), boot: claim.incarnation.boot.clone() };
        let text = format!("the stateless {instance} could not be stopped on {node}, and may still run there");
        self.raise_alarm_with_cause(ctx, cause, text);
    }

    fn may_give_up(&self, key: &ClaimKey, claim: &Claim) -> bool {
        let Some(spec) = self.spec_if_has(Feature::StatelessStopsGiveUp) else { return false };
        let resource = &key.instance.resource;
        // An instance that has not failed may still serve its clients.
        let had_failed = claim
            .failure
            .as_ref()
            .is_some_and(|failure| failure.action != ActionKind::Stop && failure.kind != FailureKind::NotRun);
        let has_fencing = spec.cluster.fencing.enabled
            && spec.nodes.get(&key.node).is_some_and(|node| node.fencing.iter().any(|level| !level.is_empty()));
        had_failed
            && !has_fencing
            && self.is_stateless(resource)
            && !spec.is_unfenced_database(resource)
            && self.current_definitions.get(resource) == Some(&claim.definition)
            && !self.is_unmanaged_on(resource, &key.node)
            && self.floating_address_of(claim).is_none()
    }
}
