//! The answer to `hafen fence check`: could this node use the fencing devices of the others now?
//!
//! Input → output: the state, a request, and the devices' answers so far → one row for each device and each node behind
//! it. `reconcile` makes the checks, as it does by the clock. An answer counts only if its check began after the
//! request: somebody may have mended a password a moment ago. Pure.

use super::{known_node, target_spec};
use crate::error::{ApiError, ErrorCode};
use crate::types::{DeviceAnswerState, DeviceAnswerView, FenceCheckRequest};
use hafen_model::{DeviceId, NodeId};
use hafen_state::local::DeviceAnswers;
use hafen_state::{DeviceVerdict, State};
use std::collections::BTreeSet;

/// The answers of the devices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub devices: Vec<DeviceAnswerView>,
    /// Whether a device has yet to answer.
    pub waits: bool,
}

/// Collects the answers whose checks began at `since_ms` or later. Refuses a request that no answer can follow.
pub fn find(
    state: &State,
    me: &NodeId,
    request: &FenceCheckRequest,
    answers: &DeviceAnswers,
    since_ms: u64,
) -> Result<Found, ApiError> {
    let only = request.node.as_deref().map(|name| known_node(state, name)).transpose()?;
    if only.as_ref() == Some(me) {
        let error = ApiError::new(ErrorCode::Refused, format!("the fencing devices of {me} are for the other nodes"));
        return Err(error.hint(format!("on another node: `hafen fence check {me}`")));
    }
    let none = |message: &str, hint: &str| Err(ApiError::new(ErrorCode::NoSuchObject, message).hint(hint));
    let Some(spec) = target_spec(state) else {
        return none("there are no fencing devices yet", "push manifests that have some");
    };
    if !spec.cluster.fencing.enabled {
        return none("fencing is disabled", "set `fencing.enabled: true` in the Cluster document");
    }
    let refused = spec.unproven_devices();
    let in_use = |device: &DeviceId| state.attempts.values().any(|a| a.outcome.is_none() && a.devices.contains(device));
    let mut found = Found { devices: Vec::new(), waits: false };
    let nodes = spec.nodes.iter().filter(|(node, _)| *node != me && only.as_ref().is_none_or(|only| only == *node));
    for (node, document) in nodes {
        for name in document.fencing.iter().flatten().collect::<BTreeSet<_>>() {
            let Some(device) = spec.devices.get(name).filter(|device| !device.is_watchdog()) else { continue };
            let fresh = answers.get(&(name.clone(), node.clone())).filter(|answer| answer.began_ms >= since_ms);
            let (answer, why) = match (refused.get(name), fresh.map(|answer| &answer.verdict)) {
                (Some(why), _) => (DeviceAnswerState::Unusable, Some(why.clone())),
                (None, Some(DeviceVerdict::Usable)) => (DeviceAnswerState::Usable, None),
                (None, Some(DeviceVerdict::Unusable(why) | DeviceVerdict::Distrusted(why))) => {
                    (DeviceAnswerState::Unusable, Some(why.clone()))
                }
                (None, None) if device.check.is_zero() => {
                    (DeviceAnswerState::Unknown, Some("its checks are switched off (`check: 0s`)".to_owned()))
                }
                (None, None) => {
                    found.waits = true;
                    let why = if in_use(name) { "a fencing attempt uses it" } else { "it has not answered yet" };
                    (DeviceAnswerState::Unknown, Some(why.to_owned()))
                }
            };
            let (device, agent) = (name.to_string(), device.agent.clone());
            found.devices.push(DeviceAnswerView { device, agent, node: node.to_string(), answer, why });
        }
    }
    if found.devices.is_empty() {
        let message = match only {
            Some(node) => format!("{node} has no fencing device that another node could ask"),
            None => format!("no other node has a fencing device that {me} could ask"),
        };
        return none(&message, "add `fencing:` to its Node document");
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::{Digest, Revision};
    use hafen_state::Target;
    use hafen_state::local::DeviceAnswer;
    use hafen_state::testing::World;
    use std::sync::Arc;
    use std::time::Duration;

    fn look(w: &World, node: Option<&str>, answers: &DeviceAnswers) -> Result<Found, ApiError> {
        let mut state = w.state.clone();
        state.specs.insert(Digest::default(), Arc::new(w.spec.clone()));
        let (revision, by) = (Revision::new("a".repeat(40)), "anna".to_owned());
        state.target = Some(Target { revision, spec: Digest::default(), accepted_at: state.index, accepted_ms: 0, by });
        find(&state, &"n1".into(), &FenceCheckRequest { node: node.map(Into::into) }, answers, 100)
    }

    fn rows(found: &Found) -> Vec<String> {
        let row = |row: &DeviceAnswerView| {
            format!("{} {} {:?} {}", row.device, row.node, row.answer, row.why.as_deref().unwrap_or("-"))
        };
        found.devices.iter().map(row).collect()
    }

    fn answer(device: &str, node: &str, began_ms: u64, verdict: DeviceVerdict) -> DeviceAnswers {
        DeviceAnswers::from([((device.into(), node.into()), DeviceAnswer { began_ms, verdict })])
    }

    #[test]
    fn only_answers_to_this_request_count() {
        let w = World::new(&["n1", "n2", "n3"]);
        let mut answers = answer("pdu-n2", "n2", 99, DeviceVerdict::Usable);
        let found = look(&w, None, &answers).unwrap();
        assert!(found.waits);
        assert_eq!(rows(&found)[0], "pdu-n2 n2 Unknown it has not answered yet", "that was before the request");
        answers = answer("pdu-n2", "n2", 100, DeviceVerdict::Usable);
        answers.extend(answer("pdu-n3", "n3", 101, DeviceVerdict::Unusable("login failed".into())));
        let found = look(&w, None, &answers).unwrap();
        assert!(!found.waits);
        assert_eq!(rows(&found), ["pdu-n2 n2 Usable -", "pdu-n3 n3 Unusable login failed"]);
        assert_eq!(rows(&look(&w, Some("n3"), &answers).unwrap()), ["pdu-n3 n3 Unusable login failed"]);
    }

    #[test]
    fn what_is_not_asked_is_unknown_and_not_waited_for() {
        let mut w = World::new(&["n1", "n2"]);
        w.spec.devices.get_mut("pdu-n2").unwrap().check = Duration::ZERO;
        let found = look(&w, None, &DeviceAnswers::new()).unwrap();
        assert!(!found.waits);
        assert_eq!(rows(&found), ["pdu-n2 n2 Unknown its checks are switched off (`check: 0s`)"]);
    }

    #[test]
    fn a_request_without_devices_is_refused() {
        let w = World::new(&["n1", "n2"]);
        let refused = |w: &World, node| look(w, node, &DeviceAnswers::new()).unwrap_err();
        assert!(refused(&w, Some("n1")).hints[0].contains("on another node"));
        assert!(refused(&w, Some("n7")).message.contains("no node `n7`"));
        let mut bare = w.clone();
        bare.spec.nodes.values_mut().for_each(|node| node.fencing.clear());
        assert_eq!(refused(&bare, None).message, "no other node has a fencing device that n1 could ask");
        bare.spec.cluster.fencing.enabled = false;
        assert_eq!(refused(&bare, None).message, "fencing is disabled");
    }
}
