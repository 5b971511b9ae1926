//! Why a script fails.

use crate::Violation;
use crate::world::machines::MachineReplacementError;

/// A script that did not run to its end.
#[derive(Debug, thiserror::Error)]
#[error("line {line_number}: {sentence}: {error}\n\n{output}")]
pub struct ScriptFailure {
    /// The number of the line that failed, counted from 1.
    pub line_number: usize,
    pub sentence: String,
    pub error: ScriptError,
    /// The script up to that line, with the events that happened after each line.
    pub output: String,
}

/// Why one sentence of a script fails.
#[derive(Debug, thiserror::Error)]
pub enum ScriptError {
    // In the following cases, the cluster did not behave as the script says.
    #[error(transparent)]
    Violation(#[from] Violation),
    #[error("{actual_state}")]
    Unmet { actual_state: String },
    #[error("{actual_state}, {} s after it began", *waited_ms as f64 / 1_000.0)]
    UnmetInTime { actual_state: String, waited_ms: u64 },
    #[error("it does not come to rest: {problem}")]
    NotSettled { problem: String },

    // In the following cases, the sentence cannot be carried out at this point of the script.
    #[error("the cluster has not begun")]
    NotStarted,
    #[error("nobody leads")]
    NoLeader,
    #[error("no leader with a quorum could be asked")]
    NoQuorum,
    #[error("there is no target")]
    NoTarget,
    #[error("there is nothing to take back")]
    NoOverride,
    #[error("nothing is held")]
    NoHold,
    #[error("it never joined")]
    NeverJoined,
    #[error("nothing proves that it is off")]
    NotProvenOff,

    // In the following cases, the sentence itself is invalid.
    #[error("nobody knows what this says of a cluster")]
    UnknownSetup,
    #[error("nobody knows how to do this")]
    UnknownAction,
    #[error("nobody knows what this asks for")]
    UnknownExpectation,
    #[error("a forge cannot do this")]
    UnknownForgeBehavior,
    #[error("nothing can behave as `{0}`")]
    UnknownBehavior(String),
    #[error("no action `{0}`")]
    UnknownAgentAction(String),
    #[error("a clone cannot be `{0}`")]
    UnknownCloneOption(String),
    #[error("`{text}` is none of [{}]", choices.join(", "))]
    UnknownChoice { text: String, choices: Vec<String> },
    #[error("no node `{name}`, only {}", known_hosts.join(", "))]
    UnknownHost { name: String, known_hosts: Vec<String> },
    #[error("no node `{0}`")]
    UnknownNode(String),
    #[error("no resource `{0}`")]
    UnknownResource(String),
    #[error("there is no `{0}`")]
    UnknownName(String),
    #[error("`{0}` is no number")]
    InvalidNumber(String),
    #[error("that is no number")]
    InvalidFaultNumber,
    #[error("`{0}` is no number of seconds")]
    InvalidSeconds(String),
}

impl From<MachineReplacementError> for ScriptError {
    fn from(error: MachineReplacementError) -> Self {
        match error {
            MachineReplacementError::NotProvenOff => Self::NotProvenOff,
            MachineReplacementError::NoQuorum => Self::NoQuorum,
        }
    }
}
