//! Checks the diagnosis whenever the operator is about to act: every service that is down has a cause, and the advised
//! command helps.
//!
//! The command is applied to a copy of the state, so the check changes nothing in a schedule.

use crate::check::Invariant;
use crate::world::Sim;
use hafen_model::{InstanceId, LogIndex, ResourceId, Spec, TargetRole};
use hafen_plan::{self as plan, Diagnosis, InstanceVerdict, Remedy};
use hafen_state::{Entry, State};
use std::sync::Arc;

impl Sim {
    pub(super) fn check_diagnosis(&mut self) {
        let state = Arc::clone(self.newest_state());
        let Some(spec) = state.spec() else { return };
        let diagnosis = diagnose(spec, &state);
        if let Some(resource) = resource_down_without_cause(spec, &state, &diagnosis) {
            self.report_violation(Invariant::Diagnosis, format!("{resource} is down without a cause: {diagnosis:?}"));
        }
        for (instance, remedy) in &diagnosis.remedies {
            if !remedy_helps(spec, &state, instance, remedy) {
                let message = format!("{remedy:?} does not help {instance}: {:?}", diagnosis.verdicts[instance]);
                self.report_violation(Invariant::Diagnosis, message);
            }
        }
    }
}

fn diagnose(spec: &Spec, state: &State) -> Diagnosis {
    plan::diagnose(spec, state, &plan::order(spec, state))
}

/// A resource that should run and has no claim, although all its verdicts say that it is as desired.
fn resource_down_without_cause<'a>(spec: &'a Spec, state: &State, diagnosis: &Diagnosis) -> Option<&'a ResourceId> {
    let operator_stops = plan::operator_stops(spec, state, &diagnosis.verdicts);
    for (name, resource) in &spec.resources {
        let is_stopped_on_purpose = resource.target_role == TargetRole::Stopped
            || operator_stops.stop_affecting(&InstanceId::plain(name.clone()), &InstanceVerdict::Keep).is_some();
        let mut verdicts = diagnosis.verdicts.iter().filter(|(instance, _)| instance.resource == *name);
        if !is_stopped_on_purpose
            && state.claims_of(name).next().is_none()
            && verdicts.all(|(_, verdict)| *verdict == InstanceVerdict::Keep)
        {
            return Some(name);
        }
    }
    None
}

/// Whether the log accepts the command of a remedy, and the instance then no longer needs that remedy.
fn remedy_helps(spec: &Spec, state: &State, instance: &InstanceId, remedy: &Remedy) -> bool {
    let Some(command) = remedy.command("ann") else { return true };
    let mut next_state = state.clone();
    let entry = Entry { at_ms: state.now_ms, commands: vec![command] };
    let (answers, _) = next_state.apply(LogIndex(state.index.0 + 1), &entry);
    answers.iter().all(Result::is_ok) && diagnose(spec, &next_state).remedies.get(instance) != Some(remedy)
}
