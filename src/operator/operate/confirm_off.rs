//! Checks `hafen fence confirm`, with which an operator states that a node is off. The statement is refused while any
//! node still receives heartbeats from that node.
//!
//! The check reads the heartbeats that this node and its peers have received ([`HeartbeatContacts`]). Its error says
//! which node last received one from the node that is claimed to be off. This module does no I/O.
//!
//! A suspect node may still send heartbeats: a failed stop or an operator's request to fence it also makes it suspect.
//! The log contains no heartbeats, so the node that handles the request checks its own heartbeat table. It also refuses
//! if that table lacks information: when its daemon has only just begun to listen for heartbeats, or when it has no
//! recent report from the leader.

use super::{PreparedOperation, resolve_node};
use crate::error::{ApiError, ErrorCode};
use crate::report::problems::pair::describe_lost_peer;
use crate::types::WaitFor;
use hafen_heartbeat::contacts::HeartbeatContacts;
use hafen_model::{BootId, NodeId, duration};
use hafen_state::pair::TieObstacle;
use hafen_state::port::Leadership;
use hafen_state::{Command, State};
use std::time::Duration;

/// Turns an operator's statement that `node` is off into a command. If `requested_boot` is given, it must be the id of
/// the node's current boot.
pub(super) fn prepare(
    state: &State,
    node: &str,
    requested_boot: Option<&str>,
    reason: &str,
    operator: &str,
) -> Result<PreparedOperation, ApiError> {
    let name = resolve_node(state, node)?;
    let Some(member) = state.nodes.get(&name) else {
        return Err(ApiError::new(
            ErrorCode::NoSuchObject,
            format!("{node} never joined the cluster, so it runs no services"),
        ));
    };
    if reason.trim().is_empty() && state.pair().is_some() {
        return Err(ApiError::new(ErrorCode::Usage, "the reason must not be empty"));
    }
    let boot = member.incarnation.boot.clone();
    ensure_boot_is_current(&name, &boot, requested_boot)
        .map_err(|error| error.hint("check again that the node is off, then repeat the confirmation"))?;
    let command = Command::ConfirmOff { node: name, boot, by: operator.to_owned(), reason: reason.to_owned() };
    let summary = format!("{operator} confirmed that {node} is off");
    Ok(PreparedOperation::new(vec![command], WaitFor::Nothing, summary))
}

/// Refuses a request that is meant for an earlier boot of a node.
pub(super) fn ensure_boot_is_current(
    node: &NodeId,
    current_boot: &BootId,
    requested_boot: Option<&str>,
) -> Result<(), ApiError> {
    match requested_boot {
        Some(requested_boot) if requested_boot != current_boot.as_str() => Err(ApiError::refused(format!(
            "{node} has rebooted in the meantime: its boot id is {current_boot}, not {requested_boot}"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Refuses the statement that `boot` of `node` is off, if any node has received a heartbeat from that boot within
/// `required_silence`.
pub fn ensure_node_is_silent(
    contacts: &HeartbeatContacts,
    leader: Option<&NodeId>,
    node: &NodeId,
    boot: &BootId,
    required_silence: Duration,
) -> Result<(), ApiError> {
    if *node == contacts.local_node {
        return Err(ApiError::new(ErrorCode::Unsafe, format!("{node} is not off: it is answering this request")));
    }
    // After `hafen recover` this node no longer expects heartbeats from the nodes that the recovery excluded. There is
    // nothing to check for them, so trust the operator.
    let Some(silence_duration) = contacts.silent_for(node, boot) else { return Ok(()) };
    if let Some((heard_by, heartbeat_age)) = last_heard(contacts, node, boot)
        && heartbeat_age < required_silence
    {
        let message =
            format!("{node} is not off: {heard_by} received its heartbeat {} ago", duration::format(heartbeat_age));
        return Err(ApiError::new(ErrorCode::Unsafe, message)
            .hint(format!("power it off first, for example with `hafen fence {node}` if it has fencing devices")));
    }

    if silence_duration < required_silence {
        return Err(retry_later_error(format!(
            "hafen on {} has just started and cannot tell yet whether {node} sends heartbeats",
            contacts.local_node
        )));
    }
    if let Some(leader) = leader
        && *leader != contacts.local_node
    {
        let leader_report = contacts.peers.get(leader).and_then(|contact| contact.reports.get(node));
        if leader_report
            .is_none_or(|leader_report| contacts.as_of.saturating_sub(leader_report.reported_at) >= required_silence)
        {
            return Err(retry_later_error(format!(
                "{} cannot tell whether the leader {leader} still receives heartbeats from {node}",
                contacts.local_node
            )));
        }
    }
    Ok(())
}

/// Whether the statement that `off_node` is off cannot be committed, because that node has the second vote of a pair. It
/// goes to the tie-breaker of `this_node` then.
pub fn needs_tie_breaker(state: &State, leadership: &Leadership, this_node: &NodeId, off_node: &NodeId) -> bool {
    state.pair_peer(this_node) == Some(off_node) && leadership.voters.contains(off_node)
}

/// Refuses the statement that `peer` is off, because `this_node` may not break the tie even then.
pub fn tie_obstacle_error(this_node: &NodeId, peer: &NodeId, obstacle: &TieObstacle) -> ApiError {
    let description = describe_lost_peer(this_node.as_str(), peer, Some(obstacle));
    ApiError::new(ErrorCode::Unsafe, description.cause).hint(description.step)
}

fn retry_later_error(message: String) -> ApiError {
    ApiError::new(ErrorCode::Unsafe, message).hint("try again in a moment")
}

/// The node that most recently received a heartbeat from `boot` of `node`, and how long ago. This may be the local node
/// or a peer that reported the heartbeat.
fn last_heard<'a>(contacts: &'a HeartbeatContacts, node: &NodeId, boot: &BootId) -> Option<(&'a NodeId, Duration)> {
    let mut heartbeat_receipts = Vec::new();
    for (peer, contact) in &contacts.peers {
        if let Some(report) = contact.reports.get(node)
            && report.incarnation.as_ref().is_some_and(|incarnation| incarnation.boot == *boot)
        {
            heartbeat_receipts.push((peer, report.heard_at));
        }
    }
    if let Some(contact) = contacts.peers.get(node)
        && let Some(boot_contact) = contact.boot(boot)
    {
        heartbeat_receipts.push((&contacts.local_node, boot_contact.last_heard));
    }
    let (heard_by, heard_at) = heartbeat_receipts.into_iter().max_by_key(|(_, heard_at)| *heard_at)?;
    Some((heard_by, contacts.as_of.saturating_sub(heard_at)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{LISTENING_TIME_MS as NOW_MS, ReceivedHeartbeat, contacts_of_n1, refusal_text};
    use expect_test::expect;

    const REQUIRED_SILENCE: Duration = Duration::from_millis(1500);

    /// Checks the statement that n2's boot `b2` is off.
    fn confirm_off(arrivals: &[ReceivedHeartbeat], leader: &str) -> Result<(), ApiError> {
        let contacts = contacts_of_n1(arrivals);
        ensure_node_is_silent(&contacts, Some(&leader.into()), &"n2".into(), &"b2".into(), REQUIRED_SILENCE)
            .inspect_err(|error| assert_eq!(error.code, ErrorCode::Unsafe))
    }

    #[test]
    fn a_boot_that_this_node_hears_is_not_off() {
        let result = confirm_off(&[("n2", "b2", NOW_MS - 40, None)], "n1");
        expect![[r#"
            Unsafe: n2 is not off: n1 received its heartbeat 40ms ago
            hint: power it off first, for example with `hafen fence n2` if it has fencing devices"#]]
        .assert_eq(&refusal_text(result));
        assert!(confirm_off(&[("n2", "b2", NOW_MS - 1499, None)], "n1").is_err());
        assert_eq!(confirm_off(&[("n2", "b2", NOW_MS - 1500, None)], "n1"), Ok(()));
        assert_eq!(confirm_off(&[], "n1"), Ok(()), "never heard, though listened for long enough");
        assert_eq!(confirm_off(&[("n2", "a newer one", NOW_MS, None)], "n1"), Ok(()), "the boot in question is over");
    }

    #[test]
    fn a_boot_that_another_node_hears_is_not_off() {
        let heard_by_n3 = |age_ms| [("n3", "b3", NOW_MS - 100, Some(("b2", age_ms)))];
        let result = confirm_off(&heard_by_n3(200), "n1");
        expect![[r#"
            Unsafe: n2 is not off: n3 received its heartbeat 300ms ago
            hint: power it off first, for example with `hafen fence n2` if it has fencing devices"#]]
        .assert_eq(&refusal_text(result));
        assert_eq!(confirm_off(&heard_by_n3(1400), "n1"), Ok(()));
        assert_eq!(confirm_off(&[("n3", "b3", NOW_MS, Some(("a newer one", 0)))], "n1"), Ok(()));
    }

    #[test]
    fn confirming_off_needs_a_recent_report_of_the_leader() {
        let heartbeat_of_leader = |arrival_ms| [("n3", "b3", arrival_ms, Some(("b2", 5000)))];
        assert_eq!(confirm_off(&heartbeat_of_leader(NOW_MS - 100), "n3"), Ok(()));
        let result_with_old_report = confirm_off(&heartbeat_of_leader(NOW_MS - 1500), "n3");
        assert_eq!(confirm_off(&[], "n3"), result_with_old_report);
        assert_eq!(confirm_off(&[("n3", "b3", NOW_MS, None)], "n3"), result_with_old_report);
        expect![[r#"
            Unsafe: n1 cannot tell whether the leader n3 still receives heartbeats from n2
            hint: try again in a moment"#]]
        .assert_eq(&refusal_text(result_with_old_report));
        assert!(confirm_off(&[], "n2").is_err(), "it leads, as far as anybody knows");
    }

    #[test]
    fn a_node_that_has_just_begun_to_listen_refuses() {
        let mut contacts = contacts_of_n1(&[]);
        contacts.listening_since = Duration::from_millis(NOW_MS - 1000);
        let confirm_node_off =
            |node: &str| ensure_node_is_silent(&contacts, None, &node.into(), &"b2".into(), REQUIRED_SILENCE);
        expect![[r#"
            Unsafe: hafen on n1 has just started and cannot tell yet whether n2 sends heartbeats
            hint: try again in a moment"#]]
        .assert_eq(&refusal_text(confirm_node_off("n2")));
        expect!["Unsafe: n1 is not off: it is answering this request"].assert_eq(&refusal_text(confirm_node_off("n1")));
        assert_eq!(confirm_node_off("n9"), Ok(()), "nobody listens for it");
    }
}
