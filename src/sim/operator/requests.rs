//! Sends an operator's requests through the code that a daemon runs for them: `operate` for a command, and
//! `check_target` for a push.

use super::edits::ManifestEdit;
use crate::world::Sim;
use hafen_model::Spec;
use hafen_operator::operate::{self, fencing};
use hafen_operator::report::planned;
use hafen_operator::report::text::button_label_and_cli_command;
use hafen_operator::types::{FenceKind, FenceRequest, OperateRequest, Operation, PlanView, WaitFor};
use hafen_operator::{ApiError, ErrorCode};
use hafen_plan::{TargetProposal, TargetRefusal, WaivedChecks, check_against_lost_nodes, check_target};
use hafen_state::{Command, State};
use std::fmt;
use std::sync::Arc;

const OPERATOR_NAME: &str = "ann";
const REASON: &str = "a test";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    Command(Operation),
    Fencing {
        host: usize,
        kind: FenceKind,
    },
    Push(ManifestEdit),
    /// A push that has its options from the start.
    ForcedPush(ManifestEdit),
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(operation) => write!(f, "`{}`", button_label_and_cli_command(operation).1),
            Self::Fencing { host, kind } => write!(f, "`hafen fence` of n{} ({kind:?})", host + 1),
            Self::Push(edit) => write!(f, "a push ({edit:?})"),
            Self::ForcedPush(edit) => write!(f, "a push with options ({edit:?})"),
        }
    }
}

/// Whether a request has `--force`, or the options of a push that waive its checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Force {
    No,
    Yes,
}

/// A request that was sent to the log.
pub struct Accepted {
    pub wait_for: WaitFor,
    change: Change,
}

enum Change {
    Commands(Vec<Command>),
    Target(Box<Spec>),
}

impl Accepted {
    /// The plan that was printed for this request. `state` is the one in which it was sent.
    pub fn plan(&self, state: &State) -> PlanView {
        match &self.change {
            // The log refuses the commands too, so nothing happens.
            Change::Commands(commands) => planned::predict(state, commands.clone(), state.now_ms).unwrap_or_default(),
            Change::Target(spec) => planned::plan_view(spec, state),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// The message and its hints.
    pub text: String,
    pub can_be_forced: bool,
    /// A manifest asks for this refusal.
    pub is_policy: bool,
}

impl Refused {
    fn because(text: &str) -> Self {
        Self { text: text.to_owned(), can_be_forced: false, is_policy: false }
    }
}

impl From<ApiError> for Refused {
    fn from(error: ApiError) -> Self {
        let text = [vec![error.message], error.hints].concat().join("; ");
        Self { text, can_be_forced: error.code == ErrorCode::Unsafe, is_policy: false }
    }
}

impl From<TargetRefusal> for Refused {
    fn from(refusal: TargetRefusal) -> Self {
        let is_policy = matches!(refusal, TargetRefusal::OutsideWindow { .. } | TargetRefusal::Held { .. });
        Self { text: refusal.to_string(), can_be_forced: refusal.can_be_waived(), is_policy }
    }
}

impl Sim {
    /// Sends a request without options, and then with those that its refusal names, if this operator does that.
    /// Returns whether it was accepted.
    pub fn request(&mut self, request: &Request) -> bool {
        let mut result = self.send_request(request, Force::No);
        if self.operator.forces && result.as_ref().is_err_and(|refused| refused.can_be_forced) {
            result = self.send_request(request, Force::Yes);
        }
        result.is_ok()
    }

    pub fn send_request(&mut self, request: &Request, force: Force) -> Result<Accepted, Refused> {
        let result = match request {
            Request::Command(operation) => self.run_operation(operation, force),
            Request::Fencing { host, kind } => self.run_fence_command(*host, *kind),
            Request::Push(edit) => self.push_edit(*edit, force),
            Request::ForcedPush(edit) => self.push_edit(*edit, Force::Yes),
        };
        if let Err(refused) = &result {
            self.trace_notable(|| format!("{request} is refused: {}", refused.text));
        }
        result
    }

    fn run_operation(&mut self, operation: &Operation, force: Force) -> Result<Accepted, Refused> {
        let request = OperateRequest {
            operation: operation.clone(),
            reason: REASON.to_owned(),
            expires_ms: None,
            lasts_ms: None,
            dry_run: false,
            force: force == Force::Yes,
            only_own: false,
        };
        let prepared = operate::prepare(self.newest_state(), &request, OPERATOR_NAME)
            .map_err(|error| Refused { is_policy: self.is_refused_by_policy(operation), ..error.into() })?;
        if let [Command::ConfirmOff { node, .. }] = prepared.commands.as_slice() {
            let host = self.host_index(node);
            if self.hosts[host].is_up {
                return Err(Refused::because("the operator sees that the node is on"));
            }
            if self.pair.is_some() && self.log.leader.is_none() {
                self.confirm_off_to_peer(host);
                return Ok(Accepted { wait_for: prepared.wait_for, change: Change::Commands(prepared.commands) });
            }
            self.hosts[host].is_powered = false;
        }
        self.submit_prepared(prepared.commands, prepared.wait_for)
    }

    /// Of all commands, only a rollback passes the checks of a push.
    fn is_refused_by_policy(&self, operation: &Operation) -> bool {
        let Some(spec) = self.newest_state().last_good_spec() else { return false };
        *operation == Operation::Rollback && self.check_push(spec, Force::No).is_err_and(|refused| refused.is_policy)
    }

    /// The node that answers may not know yet that the host has rebooted.
    fn run_fence_command(&mut self, host: usize, what: FenceKind) -> Result<Accepted, Refused> {
        let node = &self.hosts[host].name;
        let boot = self.boot_seen_by_operator(host);
        let has_boot = |state: &&Arc<State>| state.nodes.get(node).is_some_and(|node| node.incarnation.boot == boot);
        let state = self.states.iter().rfind(has_boot).unwrap_or(self.newest_state());
        let request = FenceRequest { node: node.to_string(), what, reason: REASON.to_owned(), level: None, boot: None };
        let prepared = fencing::prepare(state, &request, OPERATOR_NAME)?;
        self.submit_prepared(prepared.commands, WaitFor::Nothing)
    }

    fn submit_prepared(&mut self, commands: Vec<Command>, wait_for: WaitFor) -> Result<Accepted, Refused> {
        let accepted = Accepted { wait_for, change: Change::Commands(commands.clone()) };
        if !commands.is_empty() && !self.submit_as_operator(commands) {
            return Err(Refused::because("there is no quorum"));
        }
        Ok(accepted)
    }

    fn push_edit(&mut self, edit: ManifestEdit, force: Force) -> Result<Accepted, Refused> {
        if !self.log.leader.is_some_and(|leader| self.has_majority(leader)) {
            return Err(Refused::because("there is no quorum"));
        }
        let Some(mut spec) = edit.apply(&self.spec, self.operator.previous_spec.as_deref()) else {
            return Err(Refused::because("there is nothing to commit"));
        };
        super::finish_spec(&mut spec);
        self.check_push(&spec, force)?;
        self.operator.previous_spec = Some(Arc::new(std::mem::replace(&mut self.spec, spec.clone())));
        self.push();
        Ok(Accepted { wait_for: WaitFor::Nothing, change: Change::Target(Box::new(spec)) })
    }

    /// No operator here pushes a commit again that the cluster has rolled back.
    fn check_push(&self, spec: &Spec, force: Force) -> Result<(), Refused> {
        let waived = match force {
            Force::No => WaivedChecks::default(),
            Force::Yes => WaivedChecks { held_revision: false, ..WaivedChecks::ALL },
        };
        let state = self.newest_state();
        check_target(TargetProposal { spec, waived, proposer: None, now_ms: state.now_ms }, state)?;
        if matches!(force, Force::No) {
            check_against_lost_nodes(spec, &self.state_without_silent_nodes())?;
        }
        Ok(())
    }

    /// A push waits for the checks on all nodes, and so notices one that was lost just before.
    fn state_without_silent_nodes(&self) -> State {
        let mut state = State::clone(self.newest_state());
        for (host, machine) in self.hosts.iter().enumerate() {
            let is_expected = state.is_online(&machine.name) && !state.nodes[&machine.name].restarting;
            if is_expected && !self.is_daemon_responsive(host) {
                state.suppose().lose(&machine.name, "no heartbeat");
            }
        }
        state
    }

    /// Like [`Self::request`], for the checks of a push.
    pub fn accepts_push(&mut self, spec: &Spec) -> bool {
        let force = if self.operator.forces { Force::Yes } else { Force::No };
        let result = self.check_push(spec, force);
        if let Err(refused) = &result {
            self.trace_notable(|| format!("it is refused: {}", refused.text));
        }
        result.is_ok()
    }
}
