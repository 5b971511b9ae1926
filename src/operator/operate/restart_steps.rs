//! The requests that restart a service where it runs.
//!
//! Below feature level 5, the log cannot finish a restart. The command line and the console then send each step, and
//! wait in between. Their overrides expire unless they are renewed, so a sender that dies leaves nothing stopped.

use crate::error::{ApiError, ErrorCode};
use crate::types::{OperateRequest, Operation, OverrideView, StatusView, WaitFor};
use hafen_model::Role;
use hafen_state::{OverrideKind, OverrideScope};
use std::collections::BTreeSet;
use std::time::Duration;

const OVERRIDE_TTL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub struct RestartSteps {
    pub resource: String,
    pub reason: String,
}

impl RestartSteps {
    /// How often the stop is renewed while the service is still stopping.
    pub const RENEW_INTERVAL: Duration = Duration::from_secs(20);

    /// The whole restart. It is cancelled if the service has not stopped soon after `timeout`.
    pub fn restart(&self, timeout: Duration) -> OperateRequest {
        let lasts_ms = Some((timeout + OVERRIDE_TTL).as_millis() as u64);
        OperateRequest { lasts_ms, ..self.request(Operation::Restart { resource: self.resource.clone() }) }
    }

    pub fn stop(&self) -> OperateRequest {
        self.expiring_request(Operation::Stop { resource: self.resource.clone() })
    }

    pub fn renew_stop(&self) -> OperateRequest {
        OperateRequest { force: true, ..self.stop() }
    }

    /// The move that makes the service start where it ran. A stopped service has no claim, so nothing else ties it to
    /// that node. None if it ran on several nodes, or if an operator's move or ban says where it is to run.
    pub fn move_back(
        &self,
        status_before: &StatusView,
        stop_condition: &WaitFor,
        status: &StatusView,
    ) -> Option<OperateRequest> {
        if self.overrides(status).any(OverrideView::is_move_or_ban) {
            return None;
        }
        let operation = Operation::Move {
            resource: self.resource.clone(),
            to: only_node_before_stop(status_before, stop_condition)?,
        };
        Some(OperateRequest { force: true, ..self.expiring_request(operation) })
    }

    pub fn start(&self) -> OperateRequest {
        self.request(Operation::Start { resource: self.resource.clone() })
    }

    pub fn unmove(&self) -> OperateRequest {
        self.request(Operation::Unmove { resource: self.resource.clone() })
    }

    pub fn ensure_not_stopped(&self, status: &StatusView) -> Result<(), ApiError> {
        let resource = &self.resource;
        let Some(stop) = self.stop_override(status) else { return Ok(()) };
        Err(ApiError::new(ErrorCode::Refused, format!("cannot restart {resource}: it was stopped by {}", stop.by))
            .hint(format!("start it with `hafen start {resource}`")))
    }

    /// Fails if another operator has stopped the service meanwhile. The restart must not end that stop.
    pub fn ensure_no_other_stop(&self, status: &StatusView) -> Result<(), ApiError> {
        if self
            .stop_override(status)
            .is_some_and(|stop| stop.reason == crate::single_line(&self.reason) && stop.expires_ms.is_some())
        {
            return Ok(());
        }
        self.ensure_not_stopped(status)
    }

    fn overrides<'s>(&self, status: &'s StatusView) -> impl Iterator<Item = &'s OverrideView> + use<'s> {
        let scope = OverrideScope::Resource(self.resource.as_str().into());
        status.overrides.iter().filter(move |override_| override_.has_scope(&scope))
    }

    fn stop_override<'s>(&self, status: &'s StatusView) -> Option<&'s OverrideView> {
        self.overrides(status).find(|override_| override_.has_kind(&OverrideKind::Stop))
    }

    fn request(&self, operation: Operation) -> OperateRequest {
        let reason = self.reason.clone();
        OperateRequest {
            operation,
            reason,
            expires_ms: None,
            lasts_ms: None,
            dry_run: false,
            force: false,
            only_own: true,
        }
    }

    fn expiring_request(&self, operation: Operation) -> OperateRequest {
        OperateRequest { lasts_ms: Some(OVERRIDE_TTL.as_millis() as u64), ..self.request(operation) }
    }
}

/// The single node on which the service ran before the stop. For a clone, only promoted replicas count. `None` if there
/// are several such nodes, or none.
fn only_node_before_stop(status: &StatusView, stop_condition: &WaitFor) -> Option<String> {
    let WaitFor::Stopped { resources } = stop_condition else { return None };
    let mut nodes = BTreeSet::new();
    for row in status.resources.iter().filter(|row| row.phase.is_some()) {
        let is_clone_instance = row.instance != row.resource();
        if is_clone_instance && row.role != Some(Role::Promoted) {
            continue;
        }
        if resources.iter().any(|name| name == row.resource()) {
            nodes.extend(row.node.clone());
        }
    }
    if nodes.len() == 1 { nodes.pop_first() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::status::tests::{DEFAULT_CONTEXT, healthy_state, status_of};

    #[test]
    fn only_a_service_that_ran_on_one_node_is_kept_on_that_node() {
        let mut status = status_of(&healthy_state(), DEFAULT_CONTEXT);
        let stop_condition = WaitFor::Stopped { resources: vec!["db".into(), "ip".into()] };
        assert_eq!(only_node_before_stop(&status, &stop_condition).as_deref(), Some("n1"));
        let mut other_resource = status.resources[0].clone();
        other_resource.instance = "ip".into();
        other_resource.node = Some("n2".into());
        status.resources.push(other_resource);
        assert_eq!(only_node_before_stop(&status, &stop_condition), None);
        status.resources.clear();
        assert_eq!(only_node_before_stop(&status, &stop_condition), None);
    }
}
