//! The pushes and overrides that the cluster has acknowledged, and that must therefore exist.

use crate::lab::Node;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// After this time, no node proposes a write any more whose client has given up. It is much longer than the longest
/// pause and the time-out of proposals.
const MAX_WRITE_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Done,
    Refused,
    /// It may have taken effect, or still do so.
    Unknown,
}

/// An override as `hafen status` names it, such as `drain` and `n1`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OverrideName {
    pub kind: &'static str,
    pub object: String,
}

/// The reasons that an override may have. An empty reason means that the override does not exist.
#[derive(Default)]
struct PossibleReasons {
    /// The reason of the last write that was acknowledged.
    acknowledged: String,
    /// Writes with an unknown answer. A node that stalled may still propose such a write later, so it remains possible
    /// for a while, even after a newer write was acknowledged.
    unknown: Vec<(Instant, String)>,
}

#[derive(Default)]
pub struct Writes {
    /// All earlier accepted commits are its ancestors.
    pub accepted_revision: Option<String>,
    overrides: BTreeMap<OverrideName, PossibleReasons>,
}

impl Writes {
    pub fn record_override(&mut self, name: OverrideName, reason: String, outcome: WriteOutcome) {
        let possible_reasons = self.overrides.entry(name).or_default();
        match outcome {
            WriteOutcome::Done => {
                possible_reasons.acknowledged = reason;
                possible_reasons.unknown.retain(|(sent_at, _)| sent_at.elapsed() < MAX_WRITE_DELAY);
            }
            WriteOutcome::Unknown => possible_reasons.unknown.push((Instant::now(), reason)),
            WriteOutcome::Refused => {}
        }
    }

    /// The acknowledged writes that a node lacks.
    pub fn missing_on(&self, node: Node<'_>, status: &Value) -> Vec<String> {
        let mut missing = Vec::new();
        if let Some(revision) = &self.accepted_revision
            && !node.sh(&format!("git -C /var/lib/hafen/repo.git merge-base --is-ancestor {revision} main")).success()
        {
            missing.push(format!("the accepted commit {revision} is not in `main` on {}", node.name()));
        }
        for (name, possible) in &self.overrides {
            let reason = reason_of(name, status);
            if possible.acknowledged != reason && possible.unknown.iter().all(|(_, unknown)| unknown != reason) {
                let (OverrideName { kind, object }, acknowledged) = (name, &possible.acknowledged);
                missing.push(format!("the {kind} of {object} has the reason {reason:?} instead of {acknowledged:?}"));
            }
        }
        missing
    }
}

fn reason_of<'s>(name: &OverrideName, status: &'s Value) -> &'s str {
    for override_ in status["overrides"].as_array().into_iter().flatten() {
        let scope = override_["scope"].as_str().unwrap_or_default();
        if override_["what"] == name.kind && scope.split([' ', '/']).any(|word| word == name.object) {
            return override_["reason"].as_str().unwrap_or_default();
        }
    }
    ""
}
