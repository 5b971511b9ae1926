//! Turns the request for a run of a job into a command. This module does no I/O.

use super::{PreparedOperation, resolve_resource};
use crate::error::ApiError;
use crate::types::WaitFor;
use hafen_state::jobs::{JobCommand, timer_of_job};
use hafen_state::{Command, Feature, State};

pub(super) fn run(state: &State, name: &str, operator: &str) -> Result<PreparedOperation, ApiError> {
    let resource = resolve_resource(state, name)?;
    let agent = state.spec().and_then(|spec| spec.resources.get(&resource)).map(|resource| &resource.agent);
    let claim = state.claims_of(&resource).next();
    let instance =
        claim.map_or_else(|| hafen_model::InstanceId::plain(resource.clone()), |(key, _)| key.instance.clone());
    if agent.and_then(|agent| timer_of_job(&instance, agent)).is_none() {
        return Err(ApiError::refused(format!(
            "{name} is no job: that is a resource with a systemd timer, and no clone"
        ))
        .hint("the agent of a job is `systemd:NAME.timer`"));
    }
    if !state.has(Feature::JobRuns) {
        return Err(ApiError::refused("jobs can be run only after the upgrade is finished")
            .hint("run `hafen upgrade --finish`"));
    }
    let (Some((key, _)), Some(record)) = (claim.filter(|(_, claim)| claim.is_running()), state.job_record(&resource))
    else {
        return Err(
            ApiError::refused(format!("the timer of {name} is not active")).hint(format!("run `hafen why {name}`"))
        );
    };
    let node = &key.node;
    if state.is_unmanaged_on(&resource, node) {
        return Err(ApiError::refused(format!("{name} is in maintenance or not managed, so hafen does not run it"))
            .hint(format!("run `hafen why {name}`")));
    }
    if record.current_run.is_some() {
        return Ok(PreparedOperation::new(
            Vec::new(),
            WaitFor::Nothing,
            format!("{name} is running on {node} already"),
        ));
    }
    let command = Command::Job(JobCommand::RequestRun { resource: resource.clone(), by: operator.to_owned() });
    Ok(PreparedOperation::new(vec![command], WaitFor::Nothing, format!("running {name} on {node}")))
}
