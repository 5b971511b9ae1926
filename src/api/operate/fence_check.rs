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
        let error =
            ApiError::new(ErrorCode::Refused, format!("the fencing devices of {this_node} are for the other nodes"));
        return Err(error.hint(format!("on another node: `hafen fence check {this_node}`")));
    }

    let Some(spec) = state.spec() else {
        return Err(no_devices_error("there are no fencing devices yet", "push manifests that have some"));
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
                    (None, None) if device.check.is_zero() => {
                        (DeviceAnswerState::Unknown, Some("its checks are switched off (`check: 0s`)".to_owned()))
                    }
                    (None, None) => {
                        progress.is_pending = true;
                        let reason = if is_device_in_use(state, name) {
                            "a fencing attempt uses it"
                        } else {
                            "it has not answered yet"
                        };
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
            Some(node) => format!("{node} has no fencing device that another node could ask"),
            None => format!("no other node has a fencing device that {this_node} could ask"),
        };
        return Err(no_devices_error(&message, "add `fencing:` to its Node document"));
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
    use hafen_model::{Digest, Revision};
    use hafen_state::Target;
    use hafen_state::node_local::PowerQueryResult;
    use hafen_state::testing::TestCluster;
    use std::sync::Arc;
    use std::time::Duration;

    fn collect(
        world: &TestCluster,
        node: Option<&str>,
        answers: &PowerQueryResults,
    ) -> Result<FenceCheckProgress, ApiError> {
        let mut state = world.state.clone();
        state.specs.insert(Digest::default(), Arc::new(world.spec.clone()));
        let (revision, by) = (Revision::new("a".repeat(40)), "anna".to_owned());
        state.target = Some(Target { revision, spec: Digest::default(), accepted_at: state.index, accepted_ms: 0, by });
        collect_device_check_results(
            &state,
            &"n1".into(),
            &FenceCheckRequest { node: node.map(Into::into) },
            answers,
            100,
        )
    }

    fn rows(progress: &FenceCheckProgress) -> Vec<String> {
        let row = |row: &DeviceAnswerView| {
            format!("{} {} {:?} {}", row.device, row.node, row.answer, row.why.as_deref().unwrap_or("-"))
        };
        progress.devices.iter().map(row).collect()
    }

    fn answer(device: &str, node: &str, began_ms: u64, verdict: FenceDeviceCheckVerdict) -> PowerQueryResults {
        PowerQueryResults::from([((device.into(), node.into()), PowerQueryResult { began_ms, verdict })])
    }

    #[test]
    fn only_answers_to_this_request_count() {
        let world = TestCluster::new(&["n1", "n2", "n3"]);
        let mut answers = answer("pdu-n2", "n2", 99, FenceDeviceCheckVerdict::Usable);
        let progress = collect(&world, None, &answers).unwrap();
        assert!(progress.is_pending);
        assert_eq!(rows(&progress)[0], "pdu-n2 n2 Unknown it has not answered yet", "that was before the request");
        answers = answer("pdu-n2", "n2", 100, FenceDeviceCheckVerdict::Usable);
        answers.extend(answer("pdu-n3", "n3", 101, FenceDeviceCheckVerdict::Unusable("login failed".into())));
        let progress = collect(&world, None, &answers).unwrap();
        assert!(!progress.is_pending);
        assert_eq!(rows(&progress), ["pdu-n2 n2 Usable -", "pdu-n3 n3 Unusable login failed"]);
        assert_eq!(rows(&collect(&world, Some("n3"), &answers).unwrap()), ["pdu-n3 n3 Unusable login failed"]);
    }

    #[test]
    fn a_device_with_checks_switched_off_is_unknown_and_not_waited_for() {
        let mut world = TestCluster::new(&["n1", "n2"]);
        world.spec.devices.get_mut("pdu-n2").unwrap().check = Duration::ZERO;
        let progress = collect(&world, None, &PowerQueryResults::new()).unwrap();
        assert!(!progress.is_pending);
        assert_eq!(rows(&progress), ["pdu-n2 n2 Unknown its checks are switched off (`check: 0s`)"]);
    }

    #[test]
    fn a_request_without_devices_is_refused() {
        let world = TestCluster::new(&["n1", "n2"]);
        let refusal = |world: &TestCluster, node| collect(world, node, &PowerQueryResults::new()).unwrap_err();
        assert!(refusal(&world, Some("n1")).hints[0].contains("on another node"));
        assert!(refusal(&world, Some("n7")).message.contains("no node `n7`"));
        let mut without_devices = world.clone();
        without_devices.spec.nodes.values_mut().for_each(|node| node.fencing.clear());
        assert_eq!(refusal(&without_devices, None).message, "no other node has a fencing device that n1 could ask");
        without_devices.spec.cluster.fencing.enabled = false;
        assert_eq!(refusal(&without_devices, None).message, "fencing is disabled");
    }
}
