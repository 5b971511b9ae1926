//! `multipleActive: StopOnly`: remembers resources that were stopped because they ran more than once.
//!
//! If a probe finds a second instance of such a resource, the resource is added to `State::halted`. The planner then
//! runs it nowhere, until an operator runs `hafen cleanup` for the resource on all nodes.

use crate::apply::ApplyContext;
use crate::{EventKind, Feature, Phase, State};
use hafen_model::{MultipleActive, ResourceId};

impl State {
    /// If the resource runs more than once and has `multipleActive: StopOnly`, it is stopped until an operator cleans
    /// it up.
    pub(crate) fn halt_if_multiple_active(&mut self, ctx: &mut ApplyContext<'_>, resource: &ResourceId) {
        let Some((_, definition)) = self.current_definition(resource) else { return };
        let is_stop_only =
            definition.clone.is_none() && definition.resource.multiple_active == MultipleActive::StopOnly;
        if !is_stop_only || !self.has(Feature::StopOnly) {
            return;
        }
        let active_claims =
            self.claims_of(resource).filter(|(_, claim)| claim.failure.is_none() && claim.phase != Phase::Stopping);
        if active_claims.count() > 1 && self.halted.insert(resource.clone()) {
            let text = format!(
                "{resource} is active on several nodes; it is stopped until you run `hafen cleanup {resource}`"
            );
            ctx.emit_event(EventKind::Failed, None, None, text);
        }
    }
}
