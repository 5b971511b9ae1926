//! Admits a machine that joins the cluster with a token. The machine may reuse the node name of a machine that is gone.
//!
//! The name may already belong to a dead machine, or to a machine whose join was interrupted. The new machine has an
//! empty disk, and a Raft voter must never forget what it acknowledged. The new machine therefore cannot continue as
//! the old Raft member. First a `Vacate` command frees the name, then the leader removes the old member, and finally an
//! `Admit` command adds the new machine. An interrupted request can be repeated.
//!
//! Invariants: a machine gets the name of an earlier machine only if the earlier one has left, is proven off or never
//! came online. The new machine gets a higher machine number (the index of the log entry that admits it), so the
//! cluster refuses the old one if it returns.

use crate::shared::Daemon;
use hafen_api::operate::fencing;
use hafen_api::types::{FenceKind, FenceRequest};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::{Digest, NodeId};
use hafen_net::JoinRequest;
use hafen_state::keys::KeyCommand;
use hafen_state::port::Log;
use hafen_state::{Command, Feature, Membership, State};
use std::time::Duration;

/// How long to wait until the leader has removed the previous member with the same name. The joining machine's own
/// timeout is longer.
const OLD_MEMBER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of admitting a new machine to the cluster.
pub(crate) struct MachineAdmission {
    /// Distinguishes this machine from earlier machines with the same node name. It is the index of the log entry that
    /// admitted the machine, or 0 if some members are too old to support machine numbers.
    pub machine_number: u64,
    /// A note for the user if the node name was in use before: it says what happened to the previous machine.
    pub predecessor_note: Option<String>,
}

/// Admits a machine whose token is valid. An earlier member of its name is removed first.
pub(crate) async fn admit(daemon: &Daemon, request: &JoinRequest, key: Digest) -> Result<MachineAdmission, ApiError> {
    let JoinRequest { token, name, addresses, port, .. } = request;
    let state = daemon.log().state();
    let supports_machine_numbers = state.has(Feature::NodeReplacement);
    let mut predecessor_note = None;
    if supports_machine_numbers && state.admitted.contains_key(name) {
        if !state.is_node_name_vacant(name) {
            return Err(name_taken_error(&state, name, &daemon.node_config().name));
        }
        predecessor_note = Some(describe_replaced_machine(&state, name));
        daemon.commit(vec![Command::FreeNodeName { node: name.clone() }]).await?;
    }
    if supports_machine_numbers {
        let mut raft_status = daemon.log().watch_view();
        let member_removal = raft_status.wait_for(|status| !status.members.contains_key(name));
        if !matches!(tokio::time::timeout(OLD_MEMBER_REMOVAL_TIMEOUT, member_removal).await, Ok(Ok(_))) {
            let message = format!("timed out while removing the previous node {name} from the voters");
            return Err(ApiError::new(ErrorCode::TimedOut, message).hint(
                "check with `hafen status` on a cluster node that the cluster has quorum, then repeat this command",
            ));
        }
    }
    let (token, node, addresses, port) = (token.0, name.clone(), addresses.clone(), *port);
    let command = if state.has(Feature::KeyPinning) {
        Command::Keys(KeyCommand::Admit { token, node, addresses, port, key })
    } else {
        Command::Admit { token, node, addresses, port }
    };
    let applied_entry = daemon.commit(vec![command]).await?;
    Ok(MachineAdmission {
        machine_number: if supports_machine_numbers { applied_entry.index.0 } else { 0 },
        predecessor_note,
    })
}

/// A note for the user who joins a machine under a name that was in use. It says why the name is free again.
fn describe_replaced_machine(state: &State, name: &NodeId) -> String {
    match state.nodes.get(name).map(|node| node.membership) {
        None => format!("a previous join as {name} did not finish; starting again"),
        Some(Membership::Left) => format!("this machine replaces {name}, which has left the cluster"),
        Some(_) => format!("this machine replaces {name}, which is confirmed off"),
    }
}

/// The error for a join under the name of a machine that may still be running. Its hints list commands to run on
/// `this_node`.
fn name_taken_error(state: &State, name: &NodeId, this_node: &NodeId) -> ApiError {
    let membership = state.nodes.get(name).map(|node| node.membership);
    let membership_suffix = membership.map_or_else(String::new, |membership| format!(" ({})", membership.as_str()));
    let message = format!("node {name} already exists{membership_suffix}, and its machine is not confirmed off");
    let mut error = ApiError::new(ErrorCode::Unsafe, message);
    if let Some((_, attempt)) = state.open_fence_attempt(name) {
        let executor = &attempt.executor_node;
        return error.hint(format!(
            "{executor} is fencing {name} now: repeat this command as soon as `hafen status` on {this_node} shows it \
             as Fenced"
        ));
    }
    let fence_request =
        FenceRequest { node: name.to_string(), what: FenceKind::Fence, reason: String::new(), level: None, boot: None };
    let has_node_document = state.nodes.get(name).is_some_and(|node| node.listed);
    let can_fence = has_node_document
        && fencing::prepare(state, &fence_request, "").is_ok_and(|prepared_fence| !prepared_fence.commands.is_empty());
    if can_fence {
        error = error.hint(format!("to power off the old machine, run `hafen fence {name}` on {this_node}"));
    }
    let confirm_command = format!("`hafen fence confirm {name} --reason 'powered off by hand'`");
    let manual_hint = match membership {
        Some(Membership::Online | Membership::Joining) => {
            format!(
                "without a fencing device: power off the old machine by hand, \
                 wait until `hafen status` on {this_node} shows it as Suspect, then run {confirm_command} there"
            )
        }
        _ => format!(
            "without a fencing device: power off the old machine by hand, then run {confirm_command} on {this_node}"
        ),
    };
    error.hint(manual_hint).hint("then repeat this command (the token is still valid), or join with another name")
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_model::{AttemptId, FencingAction, Incarnation};
    use hafen_state::testing::TestCluster;
    use hafen_state::{FenceAttempt, NodeState, PowerOnAfterFenceState};

    fn state_with_n3(membership: Membership) -> State {
        let mut state = TestCluster::new(&["n1", "n2", "n3"]).state;
        let node = NodeState::new(&Incarnation { boot: "b".into(), counter: 1 });
        state.nodes.insert("n3".into(), NodeState { membership, ..node });
        state
    }

    fn message_and_hints(error: &ApiError) -> String {
        format!("{}\n{}\n", error.message, error.hints.join("\n"))
    }

    #[test]
    fn a_refusal_names_the_commands_that_prove_the_old_machine_off() {
        let suspect_node_error = name_taken_error(&state_with_n3(Membership::Suspect), &"n3".into(), &"n1".into());
        // The node has no Node document, and therefore no device with which `hafen fence` could switch it off.
        expect![[r#"
            node n3 already exists (Suspect), and its machine is not confirmed off
            without a fencing device: power off the old machine by hand, then run `hafen fence confirm n3 --reason 'powered off by hand'` on n1
            then repeat this command (the token is still valid), or join with another name
        "#]].assert_eq(&message_and_hints(&suspect_node_error));
        let online_node_error = name_taken_error(&state_with_n3(Membership::Online), &"n3".into(), &"n1".into());
        expect![[r#"
            node n3 already exists (Online), and its machine is not confirmed off
            without a fencing device: power off the old machine by hand, wait until `hafen status` on n1 shows it as Suspect, then run `hafen fence confirm n3 --reason 'powered off by hand'` there
            then repeat this command (the token is still valid), or join with another name
        "#]].assert_eq(&message_and_hints(&online_node_error));

        let mut state = state_with_n3(Membership::Suspect);
        let attempt = FenceAttempt {
            node: "n3".into(),
            boot: "b".into(),
            level: 0,
            devices: vec!["pdu".into()],
            executor: Incarnation { boot: "c".into(), counter: 1 },
            executor_node: "n2".into(),
            action: FencingAction::Off,
            started_ms: 0,
            deadline_ms: 1,
            reason: String::new(),
            outcome: None,
            ended_ms: 0,
            switch_on: PowerOnAfterFenceState::NotWanted,
        };
        state.attempts.insert(AttemptId(1), attempt);
        let open_attempt_error = name_taken_error(&state, &"n3".into(), &"n1".into());
        expect![[r#"
            node n3 already exists (Suspect), and its machine is not confirmed off
            n2 is fencing n3 now: repeat this command as soon as `hafen status` on n1 shows it as Fenced
        "#]]
        .assert_eq(&message_and_hints(&open_attempt_error));
    }

    #[test]
    fn an_unfinished_join_and_a_fenced_machine_get_different_notes() {
        let mut state = state_with_n3(Membership::Fenced);
        expect!["this machine replaces n3, which is confirmed off"]
            .assert_eq(&describe_replaced_machine(&state, &"n3".into()));
        state.nodes.remove("n3");
        expect!["a previous join as n3 did not finish; starting again"]
            .assert_eq(&describe_replaced_machine(&state, &"n3".into()));
    }
}
