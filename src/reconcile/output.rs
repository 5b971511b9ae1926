//! Collects the effects and log commands that the modules of this crate produce during one call of `Node::step`.

use crate::context::Context;
use crate::proposals::{ProposalTag, Proposals};
use crate::{Effect, OpId};
use hafen_model::AgentRequest;
use hafen_state::{ClaimKey, Command};

/// The effects for the daemon, in order, and the commands to propose to the log.
#[derive(Clone, Default)]
pub(crate) struct Output {
    effects: Vec<Effect>,
    started_op_count: u64,
    pub proposals: Proposals,
}

impl Output {
    pub fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Writes a line to the daemon's log.
    pub fn log(&mut self, text: impl Into<String>) {
        self.emit(Effect::Log { key: None, text: text.into() });
    }

    /// Writes a line about an instance to the daemon's log.
    pub fn log_instance(&mut self, key: &ClaimKey, text: impl Into<String>) {
        self.emit(Effect::Log { key: Some(key.clone()), text: text.into() });
    }

    /// Asks the daemon to run an agent. Returns the id with which the result will come back.
    pub fn run_agent(&mut self, request: AgentRequest) -> OpId {
        self.started_op_count += 1;
        let op = OpId(self.started_op_count);
        self.emit(Effect::RunAgent { op, request });
        op
    }

    /// Proposes a command, unless a command with the same tag is pending or the tag is in backoff. Returns whether it
    /// was proposed.
    pub fn propose_unless_pending(&mut self, tag: ProposalTag, command: Command) -> bool {
        self.proposals.propose_unless_pending(tag, command)
    }

    /// Like [`Self::propose_unless_pending`], but for a command about a claim.
    pub fn propose_for_claim(&mut self, key: &ClaimKey, command: Command) -> bool {
        self.propose_unless_pending(ProposalTag::Op(key.clone()), command)
    }

    /// Turns the queued commands into [`Effect::Propose`]. Commands that only the leader may propose are valid only in
    /// the current Raft term.
    pub fn flush_proposals(&mut self, cx: &Context, are_steps_running: bool) {
        let effects = self.proposals.flush(cx, are_steps_running);
        self.effects.extend(effects);
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }
}
