//! Refuses to take away the only backend that a Balancer uses, while its other backends run but fail their check.
//!
//! The log counts those backends as running, so `atLeast` does not notice this.

use crate::error::{ApiError, ErrorCode};
use crate::types::{BackendHealth, BalancerView, OperateRequest, Operation};
use hafen_model::{ResourceId, Spec};

const FORCE_HINT: &str = "add `--force` to do it anyway";

pub fn ensure_a_backend_stays_up(
    spec: &Spec,
    balancers: &[BalancerView],
    request: &OperateRequest,
) -> Result<(), ApiError> {
    if request.force {
        return Ok(());
    }
    for balancer in balancers {
        let Some(last_node) = only_node_that_passes(balancer) else { continue };
        let name = &balancer.name;
        let message = format!("only the backend on {last_node} gets requests from {name}; the others fail its check");
        let error =
            ApiError::new(ErrorCode::Unsafe, message).hint(format!("`hafen why {name}` shows their last checks"));
        match &request.operation {
            Operation::Drain { node } if node == last_node => return Err(error.hint(FORCE_HINT)),
            Operation::Ban { resource, node } if node == last_node && contains_backend(spec, resource, balancer) => {
                return Err(error.hint(FORCE_HINT));
            }
            // `hafen restart` has no `--force`.
            Operation::RollingRestart { resource } if contains_backend(spec, resource, balancer) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn contains_backend(spec: &Spec, service: &str, balancer: &BalancerView) -> bool {
    spec.primitives_of(&service.into()).contains(&&ResourceId::new(&*balancer.backend_resource))
}

fn only_node_that_passes(balancer: &BalancerView) -> Option<&str> {
    let backends_with =
        |health: BackendHealth| balancer.backends.iter().filter(move |backend| backend.health == health);
    if backends_with(BackendHealth::Up).count() != 1 || backends_with(BackendHealth::Down).count() == 0 {
        return None;
    }
    backends_with(BackendHealth::Up).next().map(|backend| backend.node.as_str())
}
