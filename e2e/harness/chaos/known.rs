//! Tells the known violations of `hafen_sim` by the events that have led to them. No check knows of them.

use super::event::{Command, Edit, Event, LastingFault, Service};
use super::model::Model;
use super::violation::Finding;
use hafen_sim::KnownViolation;

/// The model already has `event`.
pub fn recognize(finding: &Finding, event: Event, model: &Model, had_election: bool) -> Option<KnownViolation> {
    let cannot_fence = model.unfenceable_node().is_some();
    let has_cut_link = matches!(model.fault, Some(LastingFault::LinkCut(..)));
    match (finding, event) {
        (Finding::AwaitsOperator(service), _) => recognize_wait(*service, model),
        (
            Finding::Failed { .. } | Finding::Refused { .. },
            Event::Command(Command::Start(service) | Command::Restart(service)),
        ) if model.has_lost_node() => recognize_wait(service, model),
        (Finding::Unannounced(service) | Finding::NotCarriedOut(service), _) => {
            (cannot_fence && model.has_changed_since_loss(*service)).then_some(KnownViolation::PlanIgnoresLostNode)
        }
        (Finding::GoodCommitRolledBack, _) => cannot_fence.then_some(KnownViolation::CommitIsBlamedForLostNode),
        (Finding::Interrupted(Service::Front), Event::Fault(fault)) => {
            let lacks_leader = had_election || has_cut_link || matches!(fault, LastingFault::SlowDisk(_));
            lacks_leader.then_some(KnownViolation::LeaseNeedsLeader)
        }
        (Finding::StaysRefused, _) => Some(KnownViolation::FetchedCommitStaysRefused),
        _ => None,
    }
}

fn recognize_wait(service: Service, model: &Model) -> Option<KnownViolation> {
    let has_event_about_service = |service_of: fn(&Event) -> Option<Service>| {
        let mut services = model.events_since_fault.iter().filter_map(service_of);
        services.any(|other| other == service || service.dependency() == Some(other))
    };
    if has_event_about_service(service_with_deleted_probes) {
        return Some(KnownViolation::ProbeOfLostNodeIsDeleted);
    }
    let lost_node = model.unfenceable_node()?;
    if has_event_about_service(service_with_new_address) {
        return Some(KnownViolation::NewServiceReplacesWorkingOne);
    }
    if model.has_changed_since_loss(service) {
        return Some(KnownViolation::ChangedServiceAwaitsLostNode);
    }
    let has_lost_replica = service.is_clone() && model.setup.eligible_nodes(service).contains(&lost_node);
    has_lost_replica.then_some(KnownViolation::ReplicaAwaitsLostReplica)
}

fn service_with_deleted_probes(event: &Event) -> Option<Service> {
    let Event::Command(Command::Cleanup(service) | Command::EndMaintenance(service)) = event else { return None };
    Some(*service)
}

fn service_with_new_address(event: &Event) -> Option<Service> {
    let Event::Commit(Edit::ChangeAddress(service)) = event else { return None };
    Some(*service)
}
