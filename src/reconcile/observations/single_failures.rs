//! Compares the instances of a clone whose health check has `failures: 1`.
//!
//! A check that fails on all instances restarts none. The others would find that out only with their next monitors, so
//! they check at once, and the instance that has failed first checks once more before its monitor fails.

use crate::context::Context;
use crate::ops::InstanceOperations;
use hafen_model::ResourceId;
use std::collections::BTreeSet;
use std::time::Duration;

/// In this time a failure reaches the other nodes through the log, and their results come back.
const SECOND_CHECK_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(crate) struct SingleFailures {
    failing_here: BTreeSet<ResourceId>,
    failing_elsewhere: BTreeSet<ResourceId>,
}

impl SingleFailures {
    pub fn schedule_monitors(
        &mut self,
        cx: &Context,
        failing_here: &BTreeSet<ResourceId>,
        ops: &mut InstanceOperations,
    ) {
        let mut failing_elsewhere = BTreeSet::new();
        for (_, observations) in cx.state.observations.iter().filter(|(node, _)| *node != cx.node()) {
            failing_elsewhere.extend(observations.failing_checks.iter().cloned());
        }
        for resource in failing_here.difference(&self.failing_here) {
            schedule_monitor(cx, resource, cx.now + SECOND_CHECK_DELAY, ops);
        }
        for resource in failing_elsewhere.difference(&self.failing_elsewhere) {
            if !failing_here.contains(resource) {
                schedule_monitor(cx, resource, cx.now, ops);
            }
        }
        self.failing_here.clone_from(failing_here);
        self.failing_elsewhere = failing_elsewhere;
    }
}

fn schedule_monitor(cx: &Context, resource: &ResourceId, at: Duration, ops: &mut InstanceOperations) {
    let Some(spec) = cx.state.spec() else { return };
    if spec.clone_of(resource).is_none() || spec.files.health_check(resource).is_none_or(|check| check.failures > 1) {
        return;
    }
    for (key, _) in cx.state.claims_of(resource).filter(|(key, _)| key.node == *cx.node()) {
        ops.monitor_now(&key.instance, at);
    }
}
