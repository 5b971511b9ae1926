//! Tells the known violations of `hafen_sim` by the events that have led to them. No check knows of them.

use super::event::{Event, LastingFault, Service};
use super::model::Model;
use super::violation::Finding;
use hafen_sim::KnownViolation;

/// The model already has `event`.
pub fn recognize(finding: &Finding, event: Event, model: &Model, had_election: bool) -> Option<KnownViolation> {
    let has_cut_link = matches!(model.fault, Some(LastingFault::LinkCut(..)));
    match (finding, event) {
        (Finding::GoodCommitRolledBack, _) => {
            model.unfenceable_node().map(|_| KnownViolation::CommitIsBlamedForLostNode)
        }
        (Finding::Interrupted(Service::Front), Event::Fault(fault)) => {
            let lacks_leader = had_election || has_cut_link || matches!(fault, LastingFault::SlowDisk(_));
            lacks_leader.then_some(KnownViolation::LeaseNeedsLeader)
        }
        _ => None,
    }
}
