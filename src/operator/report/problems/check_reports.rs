//! The problems of external services, and addresses that two machines have.

use crate::types::ProblemKind;
use hafen_model::{HealthCheck, ResourceId};
use hafen_state::{ExternalCheckStatus, State};

pub(super) fn problems(state: &State) -> Vec<ProblemKind> {
    let mut problems = Vec::new();
    for (node, report) in state.check_reports.iter().filter(|(node, _)| state.is_online(node)) {
        for (address, hardware_address) in &report.address_conflicts {
            let hardware_address = hardware_address.clone();
            problems.push(ProblemKind::AddressConflict { node: node.clone(), address: *address, hardware_address });
        }
    }
    for (resource, check) in state.spec().into_iter().flat_map(|spec| spec.external_checks()) {
        problems.extend(external_service_problems(state, resource, check));
    }
    problems
}

fn external_service_problems(state: &State, name: &ResourceId, check: &HealthCheck) -> Vec<ProblemKind> {
    let resource = name.to_string();
    let passing_nodes = state.nodes_passing_external_check(name);
    if check.passes_on_one_node && passing_nodes.len() > 1 {
        let nodes = passing_nodes.iter().map(ToString::to_string).collect();
        return vec![ProblemKind::SeveralExternalPrimaries { resource, nodes }];
    }
    let has_failed_on = |node| state.external_check_status(name, node).is_some_and(ExternalCheckStatus::has_failed);
    if passing_nodes.is_empty()
        && !check.passes_on_one_node
        && state.claims_of(name).any(|(key, _)| has_failed_on(&key.node))
    {
        return vec![ProblemKind::CheckFailsEverywhere { resource, failure: None, changed_fields: Vec::new() }];
    }
    let mut problems = Vec::new();
    for node in state.check_reports.keys().filter(|node| state.is_online(node) && !state.is_unmanaged_on(name, node)) {
        let has_run = match state.external_check_status(name, node) {
            Some(ExternalCheckStatus::Failed(_)) if !check.passes_on_one_node => true,
            Some(ExternalCheckStatus::NotRun(_)) => false,
            Some(ExternalCheckStatus::Passed | ExternalCheckStatus::Failing | ExternalCheckStatus::Failed(_))
            | None => continue,
        };
        problems.push(ProblemKind::ExternalCheckFails { resource: resource.clone(), node: node.clone(), has_run });
    }
    problems
}
