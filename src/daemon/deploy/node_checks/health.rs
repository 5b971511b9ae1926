//! Tries each new or changed `health` on the running instances. A wrong check would otherwise stop them.
//!
//! Deliberately absent: the check of an instance that the commit changes too. Its next start or reload tries that.

use super::Findings;
use crate::peer::{PeerCall, PeerMethod};
use crate::shared::Daemon;
use futures_util::{StreamExt, stream};
use hafen_agent::{HealthCheckResult, MAX_PARALLEL_HEALTH_CHECKS};
use hafen_model::{FileSetId, HealthCheck, NodeId, ResourceId, Spec};
use hafen_net::RequestRetryPolicy;
use hafen_state::{Claim, ClaimKey, State};
use std::collections::BTreeMap;
use std::time::Duration;

type ChecksByResource = BTreeMap<ResourceId, HealthCheck>;

pub(crate) struct TryHealthChecks;

impl PeerCall for TryHealthChecks {
    const PATH: &str = "/node/health/try";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(30);
    type Request = ChecksByResource;
    type Response = BTreeMap<ResourceId, HealthCheckResult>;

    async fn answer(daemon: &Daemon, checks: ChecksByResource) -> Self::Response {
        let run = |(resource, check)| async move { (resource, daemon.runner().try_health_check(&check).await) };
        stream::iter(checks).map(run).buffer_unordered(MAX_PARALLEL_HEALTH_CHECKS).collect().await
    }
}

pub(super) async fn try_health_checks(daemon: &Daemon, spec: &Spec, state: &State) -> Findings {
    let mut findings = Findings::default();
    let Some(deployed) = state.spec() else { return findings };
    let mut requests: BTreeMap<&NodeId, ChecksByResource> = BTreeMap::new();
    for (key, claim) in state.claims.iter().filter(|(key, _)| state.is_online(&key.node)) {
        if let Some(check) = check_to_try(deployed, spec, key, claim)
            && !state.is_outdated(deployed, key, claim)
        {
            requests.entry(&key.node).or_default().insert(key.instance.resource.clone(), check);
        }
    }
    let answers = findings.ask_nodes::<TryHealthChecks>(daemon, "the new health checks", requests).await;
    let mut results: BTreeMap<ResourceId, Vec<(&NodeId, HealthCheckResult)>> = BTreeMap::new();
    for (node, answer) in answers {
        for (resource, result) in answer {
            results.entry(resource).or_default().push((node, result));
        }
    }
    for (resource, results) in &results {
        // The commit must get through if it is an attempt to repair the service.
        let is_check_to_blame = !has_changed_files_document(deployed, spec, resource)
            && !results.iter().any(|(node, _)| state.is_check_failing(resource, node));
        judge_results(spec, resource, results, is_check_to_blame, &mut findings);
    }
    findings
}

fn judge_results(
    spec: &Spec,
    resource: &ResourceId,
    results: &[(&NodeId, HealthCheckResult)],
    is_check_to_blame: bool,
    findings: &mut Findings,
) {
    let fails_everywhere = results.iter().all(|(_, result)| match result {
        HealthCheckResult::Passed => false,
        HealthCheckResult::Failed(_) => true,
        // Nothing else would notice that such a service has failed.
        HealthCheckResult::NotRun(_) => spec.external_check(resource).is_some(),
    });
    for (node, result) in results {
        let message = match result {
            HealthCheckResult::Passed => continue,
            HealthCheckResult::NotRun(why) => format!("the new `health` of {resource} cannot be run on {node}: {why}"),
            HealthCheckResult::Failed(why) => format!("{resource} runs on {node}, but fails its new `health`: {why}"),
        };
        if fails_everywhere && is_check_to_blame {
            let advice = format!("fix the check, or first push a version of {resource} that passes it");
            return findings.refuse(spec, resource, format!("{message}; {advice}"));
        }
        findings.warn(spec, resource, message);
    }
}

/// The changed check of an instance that keeps running as it is.
fn check_to_try(deployed: &Spec, spec: &Spec, key: &ClaimKey, claim: &Claim) -> Option<HealthCheck> {
    let (name, node) = (&key.instance.resource, &key.node);
    let check = spec.files.health_check(name)?;
    if deployed.files.health_check(name) == Some(check) || !claim.is_running_and_idle() {
        return None;
    }
    let rendered_files = |spec: &Spec| {
        let file_set = spec.files.of_resource(name).filter(|file_set| file_set.files().next().is_some())?;
        file_set.sample_rendering_digest(node, claim.role)
    };
    let is_unchanged = deployed.resources.get(name)?.has_same_agent_and_params(spec.resources.get(name)?)
        && rendered_files(deployed) == rendered_files(spec);
    (is_unchanged && !uses_new_address(deployed, spec, check)).then(|| spec.files.health_check_on(node, check))
}

fn uses_new_address(deployed: &Spec, spec: &Spec, check: &HealthCheck) -> bool {
    let mut addresses = spec.resources.values().filter_map(|resource| resource.floating_address());
    addresses.any(|address| {
        check.method.mentions(&address.to_string())
            && deployed.resources.values().all(|resource| resource.floating_address() != Some(address))
    })
}

/// Such a document may bring the script or the setting that the new check needs.
fn has_changed_files_document(deployed: &Spec, spec: &Spec, resource: &ResourceId) -> bool {
    let is_used_by_check =
        |path: &str| spec.files.health_check(resource).is_some_and(|check| check.method.mentions(path));
    let version = |spec: &Spec, id: &FileSetId| spec.files.sets.get(id).map(|file_set| file_set.inputs_digest);
    spec.files.sets.iter().any(|(id, file_set)| {
        id.resource().is_none()
            && (file_set.service.as_ref() == Some(resource) || file_set.files().any(|(path, _)| is_used_by_check(path)))
            && version(deployed, id) != version(spec, id)
    })
}
