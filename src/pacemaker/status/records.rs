//! Converts fail counts, and failures with lasting consequences, to the failure records (`OperationHistory`) of the
//! state.

use super::{ResourceOperationHistory, StatusReader};
use crate::config::resources::INFINITE_FAIL_COUNT;
use crate::values::{parse_score, seconds_to_ms};
use hafen_model::{ActionKind, ExecStatus, NodeId, OnFail};
use hafen_state::{ClaimKey, OperationHistory};
use std::collections::BTreeSet;
use std::ops::Range;

impl<'a> StatusReader<'_, 'a> {
    /// Records the node attributes `fail-count-ID#OPERATION` and `last-failure-ID#OPERATION`.
    pub(super) fn add_fail_counts(&mut self, histories: &[ResourceOperationHistory<'a>]) {
        let now_ms = self.state.now_ms;
        let ignored_resources: BTreeSet<&str> = histories
            .iter()
            .filter(|history| history.summary.has_ignored_failure)
            .map(|history| history.primitive_id)
            .collect();
        for node_index in 0..self.nodes.len() {
            let node_properties = &self.context.node_properties[self.nodes[node_index].node_properties_index];
            for (name, value) in node_properties.transient_attrs.iter().chain(&node_properties.permanent_attrs) {
                let Some(suffix) = name.strip_prefix("fail-count-") else { continue };
                let id = self.resolve_lrm_resource_id(suffix.split_once('#').map_or(suffix, |(id, _)| id));
                // Skip resources that are not configured, and resources whose failures are ignored (`on-fail=ignore`).
                if id.primitive_index.is_none() || ignored_resources.contains(id.primitive_id) {
                    continue;
                }
                let fail_count = parse_score(value).map_or(0, |score| score.value().max(0) as u32);
                let last_failure_attribute = node_properties.attribute(&format!("last-failure-{suffix}"));
                let failed_at_ms = match last_failure_attribute.and_then(|seconds| seconds.trim().parse::<u64>().ok()) {
                    Some(0) | None => now_ms,
                    Some(seconds) => seconds.saturating_mul(1000),
                };
                let key = self.failure_record_key(id.primitive_id, id.instance_number, node_index);
                let failure_record = self.failure_record_mut(key, (ActionKind::Monitor, ExecStatus::Failed));
                failure_record.fail_count =
                    failure_record.fail_count.saturating_add(fail_count).min(INFINITE_FAIL_COUNT);
                failure_record.last_failure_ms = failure_record.last_failure_ms.max(failed_at_ms);
            }
        }
    }

    /// Records the consequences of a failure that remain after the instance is stopped: bans, a blocked promotion, and
    /// `on-fail` values such as `stop` or `standby`.
    pub(super) fn record_lasting_failure_effects(&mut self, history: &ResourceOperationHistory<'a>) {
        let now_ms = self.state.now_ms;
        let summary = &history.summary;
        let key = self.failure_record_key(history.primitive_id, history.instance_number, history.node_index);
        for node_index in self.banned_nodes(history) {
            let node = NodeId::new(self.node_name(node_index));
            let failure_record = self.failure_record_mut(ClaimKey { node, ..key.clone() }, summary.last_result);
            failure_record.moved = true;
            // Use the current time as the time of the failure, so that the planner does not treat the ban as expired.
            // Failures that had expired were already skipped when the history was read.
            failure_record.last_failure_ms = now_ms;
        }
        let Some(failure) = summary.failure else { return };
        if failure.action == ActionKind::Promote {
            // After a failed promotion the instance is not promoted again until an operator cleans up.
            let failure_record = self.failure_record_mut(key.clone(), summary.last_result);
            failure_record.demoted = true;
            failure_record.last_failure_ms = now_ms;
        }
        let failure_record = match failure.on_fail {
            OnFail::Standby | OnFail::Move if self.is_in_container(history.primitive_id) => return,
            OnFail::Stop | OnFail::Standby | OnFail::Move => self.failure_record_mut(key, summary.last_result),
            OnFail::Restart | OnFail::Ignore | OnFail::Block | OnFail::Demote | OnFail::Fence => return,
        };
        failure_record.stopped |= failure.on_fail == OnFail::Stop;
        failure_record.standby |= failure.on_fail == OnFail::Standby;
        failure_record.moved |= failure.on_fail == OnFail::Move;
        let failed_at_ms = if failure.timestamp_secs > 0 { seconds_to_ms(failure.timestamp_secs) } else { now_ms };
        failure_record.last_failure_ms = failure_record.last_failure_ms.max(failed_at_ms);
    }

    /// The indexes of the nodes from which the failures in a history ban the resource.
    fn banned_nodes(&self, history: &ResourceOperationHistory<'a>) -> Range<usize> {
        if history.summary.is_banned_everywhere {
            return 0..self.nodes.len();
        }
        // A resource in a container is not banned from the host: Pacemaker treats a restarted container as a new node,
        // even on the same host.
        if history.summary.is_banned && !self.is_in_container(history.primitive_id) {
            return history.node_index..history.node_index + 1;
        }
        0..0
    }

    /// The key of a failure record in `State::history`. All instances of an anonymous clone on a node share the record
    /// of instance 0.
    fn failure_record_key(&self, primitive_id: &str, instance_number: Option<u32>, node_index: usize) -> ClaimKey {
        let replica_number = if self.is_unique(primitive_id) {
            Some(instance_number.unwrap_or(0))
        } else if self.is_cloned(primitive_id) {
            Some(0)
        } else {
            None
        };
        self.claim_key(primitive_id, replica_number, node_index)
    }

    fn failure_record_mut(&mut self, key: ClaimKey, last_result: (ActionKind, ExecStatus)) -> &mut OperationHistory {
        self.state.history.entry(key).or_insert_with(|| OperationHistory::new(last_result.0, last_result.1))
    }
}
