//! Messages that released versions store or send as plain strings, and that hafen must parse again or reproduce
//! exactly.
//!
//! The stored format has no separate field for the information in them, and nodes of different versions exchange them.
//! So their wording never changes, and only this module writes and parses them. All other messages may be reworded
//! freely.

use crate::reason::operator_and_reason;
use crate::{ActionKind, NodeId, ResourceId, Revision};
use std::fmt;
use std::time::Duration;

/// When a claim is released, the state records a probe result with this text.
pub const CLAIM_RELEASED_PROBE_TEXT: &str = "stopped";

/// Turns an agent's output into the text of a probe report. Output that equals [`CLAIM_RELEASED_PROBE_TEXT`] gets a
/// full stop, so that it is not mistaken for the release of a claim.
pub fn probe_text(output: String) -> String {
    if output == CLAIM_RELEASED_PROBE_TEXT { output + "." } else { output }
}

/// The phrase by which the message of a probe or monitor refers to the node on which it ran.
pub const THIS_NODE_PHRASE: &str = "this node";

/// Replaces "this node" in a message with the node's name, so that the message makes sense on other nodes.
pub fn with_node_name(text: &str, node: &impl fmt::Display) -> String {
    text.replace(THIS_NODE_PHRASE, &node.to_string())
}

/// The text of a probe that says what is wrong on a node, and which command fixes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProblemWithFix<'a> {
    pub problem: &'a str,
    /// The command that fixes the problem, to be run on the node that was probed. None: no single command helps.
    pub command: Option<&'a str>,
}

impl<'a> ProblemWithFix<'a> {
    const COMMAND_PREFIX: &'static str = ": run `";
    const COMMAND_SUFFIX: &'static str = "` on this node";

    /// Splits a probe's message into the problem and the command. Any other string, such as an agent's output, becomes
    /// a problem without a command.
    pub fn parse(text: &'a str) -> Self {
        if let Some(without_suffix) = text.strip_suffix(Self::COMMAND_SUFFIX)
            && let Some((problem, command)) = without_suffix.rsplit_once(Self::COMMAND_PREFIX)
            && !command.contains('`')
        {
            return Self { problem, command: Some(command) };
        }
        Self { problem: text, command: None }
    }
}

impl fmt::Display for ProblemWithFix<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.command {
            Some(command) => write!(f, "{}{}{command}{}", self.problem, Self::COMMAND_PREFIX, Self::COMMAND_SUFFIX),
            None => f.write_str(self.problem),
        }
    }
}

/// What stands between hafen's own explanation of a failure and the output that it quotes.
pub const QUOTED_OUTPUT_SEPARATOR: &str = ". Output:";

/// Splits a message about a failure into hafen's own words and the output that it quotes.
pub fn split_quoted_output(message: &str) -> (&str, Option<&str>) {
    match message.split_once(QUOTED_OUTPUT_SEPARATOR) {
        Some((explanation, output)) => (explanation, Some(output.trim_start())),
        None => (message, None),
    }
}

const WITH_PREVIOUS_CONFIG: &str = "with the previous config: ";

/// The output of an action that has failed with the new config files of its service, and then with the previous ones.
pub fn failure_with_both_configs(with_new: &str, with_previous: &str) -> String {
    format!("with the new config: {with_new}\n{WITH_PREVIOUS_CONFIG}{with_previous}")
}

/// Whether a stored failure message quotes the result of [`failure_with_both_configs`].
pub fn is_failure_with_both_configs(text: &str) -> bool {
    text.contains(WITH_PREVIOUS_CONFIG)
}

/// The start of the outcome of an action whose agent answered "not installed".
pub const NOT_INSTALLED_OUTCOME: &str = "says it is not installed";

/// The text of a failed action, such as "start of db@n1 failed: no such device".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailureText<'a> {
    pub action: ActionKind,
    /// The result of the action, such as "failed: no such device".
    pub outcome: &'a str,
}

impl<'a> FailureText<'a> {
    /// Formats the failure message for the claim with this key, as it is stored in the state.
    pub fn format(self, key: &impl fmt::Display) -> String {
        format!("{} of {key} {}", self.action, self.outcome)
    }

    /// Parses a stored failure message. Returns `None` if it is not about an action under the claim with this key.
    pub fn parse(text: &'a str, key: &impl fmt::Display) -> Option<Self> {
        let (name, outcome) = text.split_once(&format!(" of {key} "))?;
        let action = ActionKind::ALL.into_iter().find(|action| action.to_string() == name)?;
        Some(Self { action, outcome: outcome.trim_end_matches([' ', ':']) })
    }

    /// The outcome for people. An agent also answers "not installed" for other things that a node lacks, which its
    /// message then names.
    pub fn readable_outcome(self) -> String {
        match self.outcome.strip_prefix(NOT_INSTALLED_OUTCOME) {
            Some(cause) if !cause.is_empty() => format!("was not possible{cause}"),
            Some(_) | None => self.outcome.to_owned(),
        }
    }

    /// The agent's explanation, if it has answered "not installed". It may be empty.
    pub fn not_installed_cause(self) -> Option<&'a str> {
        Some(self.outcome.strip_prefix(NOT_INSTALLED_OUTCOME)?.trim_start_matches([':', ' ']))
    }

    /// A stored failure message without the instance and the node, for places that already show both.
    pub fn without_key(text: &str, key: &impl fmt::Display) -> String {
        match FailureText::parse(text, key) {
            Some(failure) => format!("{} {}", failure.action, failure.readable_outcome()),
            None => text.to_owned(),
        }
    }
}

/// The text of a [`Reason::NoNode`](crate::Reason::NoNode) for a resource whose mandatory colocation partner is
/// missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingColocationPartner {
    pub partner: ResourceId,
    pub state: ColocationPartnerState,
}

/// In which way the other resource of a mandatory colocation is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColocationPartnerState {
    RunsNowhere,
    /// The partner does not run on the node that was chosen for the dependent resource.
    NotOnNode,
}

impl MissingColocationPartner {
    const PREFIX: &'static str = "it must run with ";

    /// Parses the text of a `Reason::NoNode`. Returns `None` if that text is not about a missing colocation partner.
    pub fn parse(text: &str) -> Option<Self> {
        let (partner, _) = text.strip_prefix(Self::PREFIX)?.split_once(',')?;
        let candidates = [ColocationPartnerState::RunsNowhere, ColocationPartnerState::NotOnNode];
        let mut candidates = candidates.into_iter().map(|state| Self { partner: partner.into(), state });
        candidates.find(|candidate| candidate.to_string() == text)
    }
}

impl fmt::Display for MissingColocationPartner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            ColocationPartnerState::RunsNowhere => "runs nowhere",
            ColocationPartnerState::NotOnNode => "does not run there",
        };
        write!(f, "{}{}, which {state}", Self::PREFIX, self.partner)
    }
}

/// Why the leader suspects a node that has fallen silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SuspicionCause {
    NotHeard { silence: Duration },
    NeverHeard,
    PowerReadsOff { silence: Duration },
    HearsTooFewVoters { duration: Duration },
}

impl SuspicionCause {
    /// Parses the stored reason of a suspicion. Returns `None` if it is not one of these causes, such as a lag behind
    /// the log.
    pub fn parse(text: &str) -> Option<Self> {
        let parsed_duration =
            Duration::from_millis(text.split(' ').find_map(|word| word.parse().ok()).unwrap_or_default());
        let causes = [
            Self::NotHeard { silence: parsed_duration },
            Self::NeverHeard,
            Self::PowerReadsOff { silence: parsed_duration },
            Self::HearsTooFewVoters { duration: parsed_duration },
        ];
        causes.into_iter().find(|cause| cause.to_string() == text)
    }
}

impl fmt::Display for SuspicionCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotHeard { silence } => write!(f, "not heard for {} ms", silence.as_millis()),
            Self::NeverHeard => f.write_str("not heard since this leader started"),
            Self::PowerReadsOff { silence } => {
                write!(f, "its power reads off after {} ms of silence", silence.as_millis())
            }
            Self::HearsTooFewVoters { duration } => {
                write!(f, "it hears too few of the voters for {} ms", duration.as_millis())
            }
        }
    }
}

/// The stored reason why a fencing device with `missing_as_off` gives no evidence. Nodes of all versions must compute
/// the same text.
pub(crate) const MISSING_AS_OFF_TEXT: &str =
    "with `missing_as_off` it reports \"off\" for a node that it does not know";

/// The stored reason why a fencing device that two nodes share gives no evidence. Nodes of all versions must compute
/// the same text.
pub(crate) fn shared_device_text(node: &NodeId, other_node: &NodeId) -> String {
    format!("it switches the same machine for {node} and {other_node}")
}

/// The text of the event that records that the cluster follows a new commit.
pub fn new_target_event_text(revision: &Revision, actor: &str) -> String {
    format!("following {} ({actor})", revision.short())
}

/// Extracts the abbreviated commit id from a string that [`new_target_event_text`] produced. Returns `None` for any
/// other string.
pub fn revision_of_new_target_event(text: &str) -> Option<&str> {
    text.strip_prefix("following ")?.split(' ').next()
}

/// The text of an event about an override that an operator has set or ended.
pub fn override_event_text(description: &str, actor: &str, reason: &str) -> String {
    format!("{description} by {}", operator_and_reason(actor, reason))
}

/// Whether [`override_event_text`] produced this string for the operator `actor`. Released versions stored the actor
/// first.
pub fn is_override_event_by(text: &str, actor: &str) -> bool {
    let without_reason = text.split_once(", reason \"").map_or(text, |(start, _)| start);
    without_reason.ends_with(&override_event_text("", actor, "")) || text.starts_with(&format!("{actor}: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_of_released_versions_is_read_and_written() {
        let text = "unit web is enabled at boot: run `systemctl disable web` on this node";
        let problem_with_fix =
            ProblemWithFix { problem: "unit web is enabled at boot", command: Some("systemctl disable web") };
        assert_eq!(ProblemWithFix::parse(text), problem_with_fix);
        assert_eq!(problem_with_fix.to_string(), text);
    }

    #[test]
    fn agent_output_is_not_parsed_as_a_command() {
        for text in
            ["bad config: run mode `x` is unknown", "pgsql: run initdb first", "", "a: run `b` or `c` on this node"]
        {
            assert_eq!(ProblemWithFix::parse(text), ProblemWithFix { problem: text, command: None });
        }
    }

    #[test]
    fn agent_output_is_not_taken_for_a_release() {
        assert_ne!(probe_text("stopped".into()), CLAIM_RELEASED_PROBE_TEXT);
        assert_eq!(probe_text("not running".into()), "not running");
    }

    #[test]
    fn failures_of_released_versions_are_read_and_written() {
        let text = "start of db@n1 failed: no such device";
        let failure = FailureText { action: ActionKind::Start, outcome: "failed: no such device" };
        assert_eq!(FailureText::parse(text, &"db@n1"), Some(failure));
        assert_eq!(FailureText::parse(text, &"db@n2"), None);
        assert_eq!(failure.format(&"db@n1"), text);
    }

    #[test]
    fn missing_partners_of_released_versions_are_read_and_written() {
        for (text, state) in [
            ("it must run with fs, which runs nowhere", ColocationPartnerState::RunsNowhere),
            ("it must run with fs, which does not run there", ColocationPartnerState::NotOnNode),
        ] {
            let missing_partner = MissingColocationPartner { partner: "fs".into(), state };
            assert_eq!(missing_partner.to_string(), text);
            assert_eq!(MissingColocationPartner::parse(text), Some(missing_partner));
        }
        assert_eq!(MissingColocationPartner::parse("n1 cannot run it: it must run with root, which it is not"), None);
    }

    #[test]
    fn suspicions_of_released_versions_are_read() {
        let duration = Duration::from_millis(1500);
        for (text, cause) in [
            ("not heard for 1500 ms", Some(SuspicionCause::NotHeard { silence: duration })),
            ("not heard since this leader started", Some(SuspicionCause::NeverHeard)),
            ("its power reads off after 1500 ms of silence", Some(SuspicionCause::PowerReadsOff { silence: duration })),
            ("it hears too few of the voters for 1500 ms", Some(SuspicionCause::HearsTooFewVoters { duration })),
            ("its stop failed", None),
        ] {
            assert_eq!(SuspicionCause::parse(text), cause);
        }
    }

    #[test]
    fn events_of_released_versions_are_read() {
        assert_eq!(revision_of_new_target_event("following 3f2a91c0de (ann)"), Some("3f2a91c0de"));
        assert_eq!(revision_of_new_target_event("3f2a91c0de is confirmed (ann)"), None);
        assert!(is_override_event_by("ann: drain for node n1", "ann"));
        assert!(!is_override_event_by("anna: drain for node n1", "ann"));
        let text = override_event_text("drain of n1 requested", "ann", "asked by bob");
        assert!(is_override_event_by(&text, "ann") && !is_override_event_by(&text, "bob"));
    }
}
