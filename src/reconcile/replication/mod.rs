//! Runs the commands `sync` and `position` of replicated resources, and reports their results. Also reports
//! the replicas that have missed writes while the log could not notice.

mod commit_waits;
pub(crate) mod outlived_replicas;
pub(crate) mod positions;
pub(crate) mod sync;

use crate::context::Context;
use hafen_model::{OperationSettings, ResourceId};
use hafen_state::PromoteIfTiming;
use std::time::Duration;

/// Both commands have the timeout of the monitor, as `promoteIf` has.
fn command_timeout(cx: &Context, resource: &ResourceId) -> Duration {
    match cx.state.current_definition(resource) {
        Some((_, definition)) => PromoteIfTiming::for_resource(&definition.resource).timeout,
        None => OperationSettings::DEFAULT_TIMEOUT,
    }
}
