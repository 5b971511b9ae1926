//! `multipleActive: StopOnly`: remembers resources that were stopped because they ran more than once.
//!
//! A probe finds one copy too many → the resource is in `State::halted` → `plan` runs it nowhere → `hafen cleanup` of
//! the resource on all nodes ends that.

use crate::apply::ApplyContext;
use crate::{Claim, EventKind, Phase, State};
use hafen_model::{InstanceDefinition, MultipleActive, ResourceId};

/// From this feature level on, `State::halted` is used.
const HALT_LEVEL: u32 = 2;

impl State {
    /// If the resource runs more than once and has `multipleActive: StopOnly`, it is stopped until an operator cleans
    /// it up.
    pub(crate) fn halt_if_multiple_active(&mut self, ctx: &mut ApplyContext<'_>, resource: &ResourceId) {
        let is_stop_only = |definition: &InstanceDefinition| {
            definition.clone.is_none() && definition.resource.multiple_active == MultipleActive::StopOnly
        };
        let has_stop_only_policy =
            self.current_definition(resource).is_some_and(|(_, definition)| is_stop_only(definition));
        let is_ending = |claim: &Claim| claim.failure.is_some() || claim.phase == Phase::Stopping;
        let is_multiple_active = self.claims_of(resource).filter(|(_, claim)| !is_ending(claim)).count() > 1;
        if has_stop_only_policy
            && is_multiple_active
            && self.feature_level >= HALT_LEVEL
            && self.halted.insert(resource.clone())
        {
            let text = format!("{resource} runs more than once: it is stopped until `hafen cleanup {resource}`");
            ctx.emit_event(EventKind::Failed, None, None, text);
        }
    }
}
