//! Refuses to take away the only backend that a route of a Balancer uses, while its other backends run but fail their check.
//!
//! The log counts those backends as running, so `atLeast` does not notice this.

use crate::error::{ApiError, ErrorCode};
use crate::types::{BackendHealth, BackendView, BalancerView, OperateRequest, Operation};
use hafen_model::{ResourceId, Route, Spec};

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
        for route in balancer.backends.chunk_by(|first, second| first.route == second.route) {
            check_route(spec, balancer, route, &request.operation)?;
        }
    }
    Ok(())
}

fn check_route(
    spec: &Spec,
    balancer: &BalancerView,
    route: &[BackendView],
    operation: &Operation,
) -> Result<(), ApiError> {
    let working_backends = Vec::from_iter(route.iter().filter(|backend| backend.health == BackendHealth::Up));
    let Some(last_backend) = working_backends.first() else { return Ok(()) };
    if !route.iter().any(|backend| backend.health == BackendHealth::Down)
        || working_backends.iter().any(|backend| backend.is_external || backend.node != last_backend.node)
    {
        return Ok(());
    }
    let has_all_working_backends = |service: &str| {
        let service = ResourceId::new(service);
        let members = spec.primitives_of(&service);
        working_backends.iter().all(|backend| {
            members.contains(&&ResourceId::new(backend.resource.as_deref().unwrap_or(&balancer.backend_resource)))
        })
    };
    let (name, last_node) = (&balancer.name, &last_backend.node);
    let route = Route::describe(name, last_backend.route.as_deref());
    let message = format!("only the backend on {last_node} gets requests from {route}; the others fail its check");
    let error = ApiError::new(ErrorCode::Unsafe, message).hint(format!("`hafen why {name}` shows their last checks"));
    match operation {
        Operation::Drain { node } if node == last_node => Err(error.hint(FORCE_HINT)),
        Operation::Ban { resource, node } if node == last_node && has_all_working_backends(resource) => {
            Err(error.hint(FORCE_HINT))
        }
        // `hafen restart` has no `--force`.
        Operation::RollingRestart { resource } if has_all_working_backends(resource) => Err(error),
        _ => Ok(()),
    }
}
