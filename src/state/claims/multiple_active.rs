//! `multipleActive: StopOnly`: remembers resources that were stopped because they ran more than once.
//!
//! A probe finds one copy too many → the resource is in `State::halted` → `plan` runs it nowhere → `hafen cleanup` of
//! the resource on all nodes ends that.

use crate::apply::ApplyContext;
use crate::{EventKind, Phase, State};
use hafen_model::{MultipleActive, ResourceId};

/// From this feature level on, `State::halted` is used.
const HALT_LEVEL: u32 = 2;

impl State {
    /// If the resource runs more than once and has `multipleActive: StopOnly`, it is stopped until an operator cleans
    /// it up.
    pub(crate) fn halt_if_multiple_active(&mut self, ctx: &mut ApplyContext<'_>, resource: &ResourceId) {
        let Some((_, definition)) = self.current_definition(resource) else { return };
        let is_stop_only =
            definition.clone.is_none() && definition.resource.multiple_active == MultipleActive::StopOnly;
        if !is_stop_only || self.feature_level < HALT_LEVEL {
            return;
        }
        let active_claims =
            self.claims_of(resource).filter(|(_, claim)| claim.failure.is_none() && claim.phase != Phase::Stopping);
        if active_claims.count() > 1 && self.halted.insert(resource.clone()) {
            let text = format!("{resource} runs more than once: it is stopped until `hafen cleanup {resource}`");
            ctx.emit_event(EventKind::Failed, None, None, text);
        }
    }
}
