//! Restarts the instances of a clone with `update` one after the other.

use super::{PreparedOperation, resolve_resource};
use crate::error::{ApiError, ErrorCode};
use crate::types::WaitFor;
use hafen_model::{Balancer, ResourceId, UpdateObstacle};
use hafen_state::{Command, State};

/// Whether a restart must not stop all instances of this service at once.
pub fn needs_rolling_restart(state: &State, service: &ResourceId) -> bool {
    clone_to_restart(state, service).is_some() || balancer_of(state, service).is_some()
}

/// The Balancer whose HAProxies this resource or clone runs.
fn balancer_of<'a>(state: &'a State, service: &ResourceId) -> Option<(&'a ResourceId, &'a Balancer)> {
    let spec = state.spec()?;
    spec.balancing.balancers.get_key_value(*spec.primitives_of(service).first()?)
}

/// The clone whose `update` applies to a restart of this service. None if no instance runs that it could protect.
fn clone_to_restart<'a>(state: &'a State, service: &ResourceId) -> Option<&'a ResourceId> {
    let spec = state.spec()?;
    let clone = spec.clone_with_update_of_service(service)?;
    let mut claims = spec.primitives_of(service).into_iter().flat_map(|member| state.claims_of(member));
    claims.any(|(_, claim)| claim.is_running()).then_some(clone)
}

pub(super) fn prepare(state: &State, name: &str, reason: &str, operator: &str) -> Result<PreparedOperation, ApiError> {
    let resource = resolve_resource(state, name)?;
    ensure_no_balancer(state, &resource)?;
    let Some(clone) = clone_to_restart(state, &resource) else {
        let message = format!("{name} does not run as a clone with `update`");
        return Err(ApiError::new(ErrorCode::Unsafe, message).hint(format!("run `hafen restart {name}`")));
    };
    let commands = vec![Command::RollingRestart { resource, by: operator.to_owned(), reason: reason.to_owned() }];
    if let Some(obstacle) = lasting_obstacle(state, clone, &commands) {
        let error = ApiError::new(ErrorCode::Unsafe, format!("{name} cannot be restarted in turn: {obstacle}"))
            .hint(format!("`hafen why {clone}` shows its instances"));
        return Err(error.hint(match obstacle {
            UpdateObstacle::Halted { .. } => {
                format!("once the cause is fixed, `hafen cleanup {clone}` continues the update")
            }
            UpdateObstacle::Busy { .. } | UpdateObstacle::TooFewInstances { .. } => {
                format!("to interrupt the service, run `hafen stop {name}` and `hafen start {name}`")
            }
        }));
    }
    let summary = format!("restarting the instances of {name} in turn");
    Ok(PreparedOperation::new(commands, WaitFor::Updated { clone: clone.to_string() }, summary))
}

/// A restart of HAProxy also stops the address of its Balancer, although a reload does the same job.
fn ensure_no_balancer(state: &State, service: &ResourceId) -> Result<(), ApiError> {
    let Some((name, balancer)) = balancer_of(state, service) else { return Ok(()) };
    let unit = Balancer::unit(name.as_str());
    let mut error = ApiError::new(ErrorCode::Unsafe, format!("a restart of {name} would refuse all its clients"));
    for backend in balancer.backend_resources() {
        error = error.hint(format!("to restart its backends, run `hafen restart {backend}`"));
    }
    Err(error.hint(format!("after an upgrade of HAProxy, run `systemctl reload {unit}` on each node")))
}

fn lasting_obstacle(state: &State, clone: &ResourceId, commands: &[Command]) -> Option<UpdateObstacle> {
    let next_state = state.after_commands(commands).ok()?;
    hafen_plan::predict_stalled_updates(next_state.spec()?, &next_state).remove(clone)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::planned::predict;
    use crate::testing::state_with_target;
    use hafen_model::UpdatePolicy;
    use hafen_state::testing::TestCluster;

    fn two_instances(at_least: u32) -> State {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster.add_resources(&["api"]).add_clone("apis", "api");
        cluster.add_running(&["api:0@n1", "api:1@n2"]);
        cluster.spec.updates.insert("apis".into(), UpdatePolicy { at_once: 1, at_least });
        state_with_target(&cluster)
    }

    #[test]
    fn each_instance_restarts_once() {
        let state = two_instances(1);
        for name in ["api", "apis"] {
            let plan = predict(&state, prepare(&state, name, "", "ann").unwrap().commands, state.now_ms).unwrap();
            let actions: Vec<_> = plan.actions.iter().map(|action| (&*action.object, &*action.reason)).collect();
            let reason = "restart requested; rolling update, 1 at a time";
            assert_eq!(actions, [("api:0", reason), ("api:1", reason)]);
            assert_eq!(plan.outages, []);
        }
    }

    #[test]
    fn a_restart_that_would_wait_for_ever_is_refused() {
        let error = prepare(&two_instances(2), "apis", "", "ann").unwrap_err();
        assert_eq!(error.message, "apis cannot be restarted in turn: too few other instances run for `atLeast: 2`");
    }
}
