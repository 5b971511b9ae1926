//! Keeps the verdicts steady while hafen retries a failed start or a failed fencing.

use crate::InstanceVerdict;
use hafen_model::{InstanceId, NodeId, Reason, ResourceId};
use hafen_state::{ClaimKey, OperationHistory, State};
use std::collections::BTreeMap;

/// The failed start after which an instance that does not run is started on `next_node`. None if it is an ordinary
/// start.
pub(super) fn retried_start(state: &State, instance: &InstanceId, next_node: &NodeId) -> Option<Reason> {
    let mut histories: Vec<(&NodeId, &OperationHistory)> = Vec::new();
    for node in state.nodes.keys() {
        if let Some(history) = state.history.get(&ClaimKey { instance: instance.clone(), node: node.clone() }) {
            histories.push((node, history));
        }
    }
    let failed_starts = histories.iter().filter(|(_, history)| history.start_failed);
    let (node, failed_start) = failed_starts.max_by_key(|(_, history)| history.last_failure_ms)?;
    // If the instance has run on another node since then, the old failure is not why it is down.
    let has_run_since =
        histories.iter().any(|(_, history)| !history.start_failed && history.at_ms > failed_start.last_failure_ms);
    if has_run_since && *node != next_node {
        return None;
    }
    Some(Reason::Backoff { node: (*node).clone(), until_ms: failed_start.retry_ms })
}

/// Lets the instances that need a retried resource wait for it. They have a node only during each try, so they would
/// otherwise alternate between waiting and blocked.
pub(super) fn mark_waits_for_retried_starts(verdicts: &mut BTreeMap<InstanceId, InstanceVerdict>) {
    let mut awaited_resources = Vec::new();
    let mut dependants: BTreeMap<ResourceId, Vec<InstanceId>> = BTreeMap::new();
    for (instance, verdict) in verdicts.iter() {
        let (InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason)) = verdict else { continue };
        if let Reason::Backoff { .. } = reason {
            awaited_resources.push(instance.resource.clone());
        } else if let Some(prerequisite) = reason.prerequisite() {
            dependants.entry(prerequisite.resource).or_default().push(instance.clone());
        }
    }
    while let Some(resource) = awaited_resources.pop() {
        for dependant in dependants.remove(&resource).unwrap_or_default() {
            if let Some(verdict @ InstanceVerdict::Blocked(Reason::NoNode { .. })) = verdicts.get_mut(&dependant) {
                let instance = InstanceId::plain(resource.clone());
                *verdict = InstanceVerdict::Wait(Reason::After { instance, role: None });
            }
            awaited_resources.push(dependant.resource);
        }
    }
}

/// Lets the instances that wait for a node keep the failure of its fencing as their cause while that is retried.
pub(super) fn mark_waits_for_retried_fencing(state: &State, verdicts: &mut BTreeMap<InstanceId, InstanceVerdict>) {
    for verdict in verdicts.values_mut() {
        if let InstanceVerdict::Wait(Reason::Fencing { node }) = verdict
            && let Some(error) = state.fencing_error(node)
        {
            *verdict = InstanceVerdict::Blocked(Reason::FencingFailed { node: node.clone(), why: error.to_owned() });
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{TestCluster, TestClusterPlanning};
    use crate::{InstanceVerdict, diagnose};
    use hafen_model::{Reason, Strength};
    use hafen_state::FenceOutcome;
    use hafen_state::testing::instance_id;

    fn verdict_on_db(cluster: &mut TestCluster) -> InstanceVerdict {
        cluster.commit();
        diagnose(&cluster.spec, &cluster.state, &cluster.graph()).verdicts[&instance_id("db")].clone()
    }

    #[test]
    fn a_failed_fencing_stays_the_cause_while_it_is_retried() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db"]).add_running(&["db@n2"]).suspect("n2");
        cluster.add_fence_attempt("n2", 0, "n1").outcome = Some(FenceOutcome::Failed("no route".into()));
        let verdict_after_failure = verdict_on_db(&mut cluster);
        cluster.add_fence_attempt("n2", 0, "n1");
        assert_eq!(verdict_on_db(&mut cluster), verdict_after_failure);
    }

    #[test]
    fn services_that_need_a_retried_one_wait_between_its_tries() {
        let mut cluster = TestCluster::new(&["n1"]);
        cluster.add_resources(&["db", "ip", "fs"]).probe_all();
        cluster.colocate("ip", "fs", Strength::Required, 0);
        cluster.colocate("db", "ip", Strength::Required, 0);
        let history = cluster.add_history("fs@n1", 1);
        history.start_failed = true;
        history.retry_ms = u64::MAX;
        let expected_reason = Reason::After { instance: instance_id("ip"), role: None };
        assert_eq!(verdict_on_db(&mut cluster), InstanceVerdict::Wait(expected_reason));
    }

    #[test]
    fn a_failed_start_stays_the_cause_on_the_next_node_until_the_instance_has_run() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["db"]).probe_all();
        let until_ms = cluster.state.now_ms + 60_000;
        let history = cluster.add_history("db@n1", 1);
        history.start_failed = true;
        history.retry_ms = until_ms;
        assert_eq!(verdict_on_db(&mut cluster), InstanceVerdict::Wait(Reason::Backoff { node: "n1".into(), until_ms }));
        assert_eq!(cluster.placement_text(), "db@n2");

        cluster.state.now_ms += 1_000;
        cluster.add_history("db@n2", 0);
        assert_eq!(verdict_on_db(&mut cluster), InstanceVerdict::Act);
    }
}
