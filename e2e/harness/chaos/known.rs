//! Tells the known violations of `hafen_sim` by the events that have led to them. No check knows of them.

use super::model::Model;
use super::violation::Finding;
use hafen_sim::KnownViolation;

pub fn recognize(finding: &Finding, model: &Model) -> Option<KnownViolation> {
    match finding {
        Finding::GoodCommitRolledBack => model.unfenceable_node().map(|_| KnownViolation::CommitIsBlamedForLostNode),
        _ => None,
    }
}
