//! Writes and parses the plain-text error responses that tell a node that it is no longer a member of the cluster.
//!
//! Released versions recognize these responses by their first words. So those words never change, and only this module
//! writes and parses the responses.

use hafen_model::NodeId;

/// The start of the response to a node that `hafen recover` has left out of the cluster. It is followed by the
/// generation, a counter that each `hafen recover` increments.
const EXCLUDED_BY_RECOVERY_PREFIX: &str = "the cluster goes on in generation ";
/// The start of the response to a machine whose node name now belongs to another machine. It is followed by that name.
const MACHINE_REPLACED_PREFIX: &str = "another machine has taken the place of ";

/// Why a peer no longer accepts this node as a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeExclusionReason {
    /// An operator ran `hafen recover` on another node, and the cluster continues without this node. `generation`
    /// counts these recoveries.
    LeftBehind { generation: u64 },
    /// Another machine has joined under the name of this node.
    Replaced,
}

impl NodeExclusionReason {
    /// Parses the body of a peer's error response. Returns `None` if the error is not about an exclusion.
    pub fn parse(body: &str) -> Option<Self> {
        if body.starts_with(MACHINE_REPLACED_PREFIX) {
            return Some(Self::Replaced);
        }
        let after_prefix = body.strip_prefix(EXCLUDED_BY_RECOVERY_PREFIX)?;
        let digit_count = after_prefix.find(|c: char| !c.is_ascii_digit()).unwrap_or(after_prefix.len());
        Some(Self::LeftBehind { generation: after_prefix[..digit_count].parse().ok()? })
    }
}

/// The body of a response that means [`NodeExclusionReason::LeftBehind`], with advice for the operator.
pub(crate) fn excluded_by_recovery_body(generation: u64) -> String {
    format!(
        "{EXCLUDED_BY_RECOVERY_PREFIX}{generation}, without this node: it was stated to be off, or was not there. \
         Stop its daemon, move its data directory away, and `hafen join` it with a new token"
    )
}

/// Like [`excluded_by_recovery_body`], but without the advice. It is sent when the Raft log refuses a request.
pub(crate) fn short_excluded_by_recovery_body(generation: u64) -> String {
    format!("{EXCLUDED_BY_RECOVERY_PREFIX}{generation}, without this node")
}

/// The body of a response that means [`NodeExclusionReason::Replaced`].
pub(crate) fn machine_replaced_body(node: &NodeId) -> String {
    format!("{MACHINE_REPLACED_PREFIX}{node}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generation_is_read_from_the_answers_of_this_and_the_last_release() {
        let released_body =
            "the cluster goes on in generation 12, without this node: it was stated to be off, or was not there";
        assert_eq!(NodeExclusionReason::parse(released_body), Some(NodeExclusionReason::LeftBehind { generation: 12 }));
        assert!(excluded_by_recovery_body(12).starts_with(released_body));
        assert_eq!(
            NodeExclusionReason::parse(&short_excluded_by_recovery_body(3)),
            Some(NodeExclusionReason::LeftBehind { generation: 3 })
        );
        for other in ["", "the cluster goes on in generation , without", "only members of the cluster may ask this"] {
            assert_eq!(NodeExclusionReason::parse(other), None, "{other}");
        }
    }

    #[test]
    fn a_replaced_machine_is_answered_as_in_the_last_release() {
        let released_body = "another machine has taken the place of n2";
        assert_eq!(machine_replaced_body(&"n2".into()), released_body);
        assert_eq!(NodeExclusionReason::parse(released_body), Some(NodeExclusionReason::Replaced));
    }
}
