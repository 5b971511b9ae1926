//! Admits a machine that joins with a token, also under the name of a machine that is gone.
//!
//! A name may be taken already: by a machine that is dead, or by a join that did not end. The new machine has an empty
//! disk, so the log must first remove the member of that name: a voter must not forget what it acknowledged. Order:
//! `Vacate`, then the leader removes the member, then `Admit`. After an interruption the same request goes on.
//!
//! Invariants: a machine gets the name of an earlier one only if that one has left, is proven off or never came. The new
//! machine gets a higher number, so that the cluster refuses the old one if it comes back.

use crate::shared::Daemon;
use hafen_api::operate::fencing;
use hafen_api::types::{FenceKind, FenceRequest};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::NodeId;
use hafen_net::JoinRequest;
use hafen_state::port::Log;
use hafen_state::{Command, Membership, SECTIONS_LEVEL, State};
use std::time::Duration;

/// How long the leader may take to remove the old member. The joining machine waits longer for its answer.
const REMOVAL: Duration = Duration::from_secs(20);

/// The place of an admitted machine.
pub(crate) struct Place {
    /// The number of the machine. 0: some members cannot read numbers yet.
    pub machine: u64,
    /// What happened to an earlier machine or join of this name.
    pub earlier: Option<String>,
}

pub(crate) async fn admit(daemon: &Daemon, request: &JoinRequest) -> Result<Place, ApiError> {
    let JoinRequest { token, name, addresses, port, .. } = request;
    let state = daemon.log().state();
    let numbered = state.feature_level >= SECTIONS_LEVEL;
    let mut earlier = None;
    if numbered && state.admitted.contains_key(name) {
        if !state.is_vacant(name) {
            return Err(not_proven(&state, name, &daemon.facts().name));
        }
        earlier = Some(gone(&state, name));
        daemon.commit(vec![Command::Vacate { node: name.clone() }]).await?;
    }
    if numbered {
        let mut standing = daemon.log().standing();
        let removed = standing.wait_for(|now| !now.members.contains_key(name));
        if !matches!(tokio::time::timeout(REMOVAL, removed).await, Ok(Ok(_))) {
            let message = format!("the earlier {name} could not be removed from the voters in time");
            return Err(ApiError::new(ErrorCode::TimedOut, message).hint(
                "`hafen status` on a node of the cluster shows whether it has a quorum; then repeat this command",
            ));
        }
    }
    let (node, addresses) = (name.clone(), addresses.clone());
    let applied = daemon.commit(vec![Command::Admit { token: token.0, node, addresses, port: *port }]).await?;
    Ok(Place { machine: if numbered { applied.index.0 } else { 0 }, earlier })
}

/// Why the name is free although it was taken, for the person who joins the new machine.
fn gone(state: &State, name: &NodeId) -> String {
    match state.nodes.get(name).map(|node| node.membership) {
        None => format!("an earlier join as {name} did not end: this one begins anew"),
        Some(Membership::Left) => format!("this machine takes the place of {name}, which had left"),
        Some(_) => format!("this machine takes the place of {name}, which is proven off"),
    }
}

/// The refusal for a name whose machine may be alive. `here` is the node on which the commands work.
fn not_proven(state: &State, name: &NodeId, here: &NodeId) -> ApiError {
    let membership = state.nodes.get(name).map(|node| node.membership);
    let shown = membership.map_or_else(String::new, |membership| format!(" ({membership:?})"));
    let message = format!("there is a node {name} already{shown}, and nothing proves that its machine is off");
    let error = ApiError::new(ErrorCode::Unsafe, message);
    if let Some((_, attempt)) = state.open_attempt(name) {
        let who = &attempt.executor_node;
        return error.hint(format!(
            "{who} is switching it off now: repeat this command as soon as `hafen status` on {here} shows it as Fenced"
        ));
    }
    let asked =
        FenceRequest { node: name.to_string(), what: FenceKind::Fence, reason: String::new(), level: None, boot: None };
    let listed = state.nodes.get(name).is_some_and(|node| node.listed);
    let by_device = listed && fencing::prepare(state, &asked, "").is_ok_and(|ready| !ready.commands.is_empty());
    let error = match by_device {
        true => error.hint(format!("on {here}, `hafen fence {name}` switches it off and proves it")),
        false => error,
    };
    let confirm = format!("`hafen fence confirm {name} --reason 'switched it off by hand'`");
    let by_hand = match membership {
        Some(Membership::Online | Membership::Joining) => {
            format!(
                "without a device: switch it off by hand, wait until `hafen status` on {here} shows it as Suspect, then {confirm} there"
            )
        }
        _ => format!("without a device: switch it off by hand, then on {here} {confirm}"),
    };
    error.hint(by_hand).hint("then repeat this command: the token still works; or choose another name")
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::{AttemptId, FencingAction, Incarnation};
    use hafen_state::testing::World;
    use hafen_state::{Attempt, NodeState, SwitchOn};

    fn with(membership: Membership) -> State {
        let mut state = World::new(&["n1", "n2", "n3"]).state;
        let node = NodeState::new(&Incarnation { boot: "b".into(), counter: 1 });
        state.nodes.insert("n3".into(), NodeState { membership, ..node });
        state
    }

    #[test]
    fn a_refusal_names_the_commands_that_prove_it() {
        let lost = not_proven(&with(Membership::Suspect), &"n3".into(), &"n1".into());
        assert!(lost.message.contains("n3 already (Suspect)"), "{lost:?}");
        let confirm = "on n1 `hafen fence confirm n3 --reason 'switched it off by hand'`";
        assert!(lost.hints[0].ends_with(confirm), "it is in no manifest, so no device counts: {lost:?}");
        let alive = not_proven(&with(Membership::Online), &"n3".into(), &"n1".into());
        assert!(alive.hints[0].contains("shows it as Suspect"), "{alive:?}");

        let mut state = with(Membership::Suspect);
        let attempt = Attempt {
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
            on: SwitchOn::NotWanted,
        };
        state.attempts.insert(AttemptId(1), attempt);
        let soon = not_proven(&state, &"n3".into(), &"n1".into());
        assert!(soon.hints.len() == 1 && soon.hints[0].starts_with("n2 is switching it off now"), "{soon:?}");
    }

    #[test]
    fn a_machine_that_never_came_is_told_from_one_that_is_gone() {
        let mut state = with(Membership::Fenced);
        assert!(gone(&state, &"n3".into()).contains("proven off"));
        state.nodes.remove("n3");
        assert!(gone(&state, &"n3".into()).contains("begins anew"));
    }
}
