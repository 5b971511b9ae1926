//! Builds the result of `hafen fence check`: can this node use the fencing devices of the other nodes right now?
//!
//! The result has one row for each pair of a device and a node that it fences. The `reconcile` crate runs the checks. A
//! result counts only if its check began after the request, because an older result may be outdated, for example after
//! somebody has corrected the device's password. This module does no I/O.

use super::resolve_node;
use crate::error::{ApiError, ErrorCode};
use crate::types::{DeviceAnswerState, DeviceAnswerView, FenceCheckRequest};
use hafen_model::{DeviceId, NodeId};
use hafen_state::node_local::PowerQueryResults;
use hafen_state::{FenceDeviceCheckVerdict, State};
use std::collections::BTreeSet;

/// The results that the checks of the fencing devices have produced so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceCheckProgress {
    pub devices: Vec<DeviceAnswerView>,
    /// Whether the check of at least one device has not finished yet.
    pub is_pending: bool,
}

/// Collects the results of the device checks that began at `since_ms` or later. Fails if there is no device that this
/// node could check.
pub fn collect_device_check_results(
    state: &State,
    this_node: &NodeId,
    request: &FenceCheckRequest,
    query_results: &PowerQueryResults,
    since_ms: u64,
) -> Result<FenceCheckProgress, ApiError> {
    let selected_node = request.node.as_deref().map(|name| resolve_node(state, name)).transpose()?;
    if selected_node.as_ref() == Some(this_node) {
        let error = ApiError::new(ErrorCode::Refused, format!("{this_node} cannot check its own fencing devices"));
        return Err(error.hint(format!("run `hafen fence check {this_node}` on another node")));
    }

    let Some(spec) = state.spec() else {
        return Err(no_devices_error(
            "there are no fencing devices yet",
            "push manifests with FencingDevice documents",
        ));
    };
    if !spec.cluster.fencing.enabled {
        return Err(no_devices_error("fencing is disabled", "set `fencing.enabled: true` in the Cluster document"));
    }
    let devices_with_unreliable_off = spec.devices_with_unreliable_off();

    let mut progress = FenceCheckProgress { devices: Vec::new(), is_pending: false };
    for (node, document) in &spec.nodes {
        if node == this_node || selected_node.as_ref().is_some_and(|selected_node| selected_node != node) {
            continue;
        }
        for name in document.fencing.iter().flatten().collect::<BTreeSet<_>>() {
            let Some(device) = spec.devices.get(name).filter(|device| !device.is_watchdog()) else { continue };
            let fresh_result =
                query_results.get(&(name.clone(), node.clone())).filter(|answer| answer.began_ms >= since_ms);
            let (answer, reason) =
                match (devices_with_unreliable_off.get(name), fresh_result.map(|answer| &answer.verdict)) {
                    (Some(reason), _) => (DeviceAnswerState::Unusable, Some(reason.clone())),
                    (None, Some(FenceDeviceCheckVerdict::Usable)) => (DeviceAnswerState::Usable, None),
                    (
                        None,
                        Some(FenceDeviceCheckVerdict::Unusable(reason) | FenceDeviceCheckVerdict::Distrusted(reason)),
                    ) => (DeviceAnswerState::Unusable, Some(reason.clone())),
                    (None, None) if device.check_interval.is_zero() => (
                        DeviceAnswerState::Unknown,
                        Some("checks are disabled for this device (`check: 0s`)".to_owned()),
                    ),
                    (None, None) => {
                        progress.is_pending = true;
                        let reason =
                            if is_device_in_use(state, name) { "in use by a fencing attempt" } else { "no answer yet" };
                        (DeviceAnswerState::Unknown, Some(reason.to_owned()))
                    }
                };
            progress.devices.push(DeviceAnswerView {
                device: name.to_string(),
                agent: device.agent.clone(),
                node: node.to_string(),
                answer,
                why: reason,
            });
        }
    }
    if progress.devices.is_empty() {
        let message = match selected_node {
            Some(node) => format!("{node} has no fencing device that another node can check"),
            None => format!("no other node has a fencing device that {this_node} can check"),
        };
        return Err(no_devices_error(&message, "add `fencing:` to the Node document"));
    }
    Ok(progress)
}

/// Whether a fencing attempt is using a device, which delays its check.
fn is_device_in_use(state: &State, device: &DeviceId) -> bool {
    state.attempts.values().any(|attempt| attempt.outcome.is_none() && attempt.devices.contains(device))
}

fn no_devices_error(message: &str, hint: &str) -> ApiError {
    ApiError::new(ErrorCode::NoSuchObject, message).hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{refusal_text, state_with_target};
    use expect_test::expect;
    use hafen_state::node_local::PowerQueryResult;
    use hafen_state::testing::TestCluster;
    use std::time::Duration;

    fn collect_on_n1(
        cluster: &TestCluster,
        node: Option<&str>,
        query_results: &PowerQueryResults,
    ) -> Result<FenceCheckProgress, ApiError> {
        collect_device_check_results(
            &state_with_target(cluster),
            &"n1".into(),
            &FenceCheckRequest { node: node.map(Into::into) },
            query_results,
            100,
        )
    }

    /// For each checked device: its name, the node that it fences, its answer and the reason.
    fn rows(progress: &FenceCheckProgress) -> Vec<(&str, &str, DeviceAnswerState, Option<&str>)> {
        progress
            .devices
            .iter()
            .map(|row| (row.device.as_str(), row.node.as_str(), row.answer, row.why.as_deref()))
            .collect()
    }

    fn query_result(device: &str, node: &str, began_ms: u64, verdict: FenceDeviceCheckVerdict) -> PowerQueryResults {
        PowerQueryResults::from([((device.into(), node.into()), PowerQueryResult { began_ms, verdict })])
    }

    #[test]
    fn only_answers_to_this_request_count() {
        let cluster = TestCluster::new(&["n1", "n2", "n3"]);
        let mut query_results = query_result("pdu-n2", "n2", 99, FenceDeviceCheckVerdict::Usable);
        let progress = collect_on_n1(&cluster, None, &query_results).unwrap();
        assert!(progress.is_pending);
        assert!(matches!(rows(&progress)[0], ("pdu-n2", "n2", DeviceAnswerState::Unknown, _)), "the answer is too old");
        expect!["no answer yet"].assert_eq(progress.devices[0].why.as_ref().unwrap());
        query_results = query_result("pdu-n2", "n2", 100, FenceDeviceCheckVerdict::Usable);
        query_results.extend(query_result(
            "pdu-n3",
            "n3",
            101,
            FenceDeviceCheckVerdict::Unusable("login failed".into()),
        ));
        let progress = collect_on_n1(&cluster, None, &query_results).unwrap();
        assert!(!progress.is_pending);
        let unusable_row = ("pdu-n3", "n3", DeviceAnswerState::Unusable, Some("login failed"));
        assert_eq!(rows(&progress), [("pdu-n2", "n2", DeviceAnswerState::Usable, None), unusable_row]);
        assert_eq!(rows(&collect_on_n1(&cluster, Some("n3"), &query_results).unwrap()), [unusable_row]);
    }

    #[test]
    fn a_device_with_checks_switched_off_is_unknown_and_not_waited_for() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.spec.devices.get_mut("pdu-n2").unwrap().check_interval = Duration::ZERO;
        let progress = collect_on_n1(&cluster, None, &PowerQueryResults::new()).unwrap();
        assert!(!progress.is_pending);
        assert!(matches!(rows(&progress)[..], [("pdu-n2", "n2", DeviceAnswerState::Unknown, _)]));
        expect!["checks are disabled for this device (`check: 0s`)"]
            .assert_eq(progress.devices[0].why.as_ref().unwrap());
    }

    #[test]
    fn a_request_without_devices_is_refused() {
        let cluster = TestCluster::new(&["n1", "n2"]);
        let refusal_for =
            |cluster: &TestCluster, node| refusal_text(collect_on_n1(cluster, node, &PowerQueryResults::new()));
        expect![[r#"
            Refused: n1 cannot check its own fencing devices
            hint: run `hafen fence check n1` on another node"#]]
        .assert_eq(&refusal_for(&cluster, Some("n1")));
        expect![[r#"
            NoSuchObject: no node `n7`
            hint: did you mean `n1`?"#]]
        .assert_eq(&refusal_for(&cluster, Some("n7")));
        let mut cluster_without_devices = cluster.clone();
        cluster_without_devices.spec.nodes.values_mut().for_each(|node| node.fencing.clear());
        expect![[r#"
            NoSuchObject: no other node has a fencing device that n1 can check
            hint: add `fencing:` to the Node document"#]]
        .assert_eq(&refusal_for(&cluster_without_devices, None));
        cluster_without_devices.spec.cluster.fencing.enabled = false;
        expect![[r#"
            NoSuchObject: fencing is disabled
            hint: set `fencing.enabled: true` in the Cluster document"#]]
        .assert_eq(&refusal_for(&cluster_without_devices, None));
    }
}
