//! Finishes an operator's restart, so that the service starts again whatever happens to the program that asked for it.
//!
//! A restart is a `Stop` override that ends when the service has stopped. A `Move` override then takes its place until
//! the service runs, because nothing else ties a stopped service to its node.

use crate::apply::ApplyContext;
use crate::nodes::feature_level::needs_finished_upgrade;
use crate::{Feature, Override, OverrideKind, OverrideScope, Refusal, State};
use hafen_model::{NodeId, OverrideId, ResourceId, Role};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A service that has not started on its node by then may start elsewhere.
const MOVE_BACK_TTL_MS: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// The stop, and later the move. The restart ends with it.
    pub override_id: OverrideId,
    /// Where the service ran, or where it was promoted. None if that was on several nodes.
    node: Option<NodeId>,
}

impl State {
    pub(crate) fn apply_restart(&mut self, service: &ResourceId) -> Result<(), Refusal> {
        if !self.has(Feature::Restarts) {
            return Err(Refusal::not_allowed(needs_finished_upgrade("this command")));
        }
        let override_id = self.last_stop_of(service)?;
        self.restarts.push(Restart { override_id, node: self.only_node_serving(service) });
        Ok(())
    }

    /// The `Stop` override that the previous command has set.
    pub(crate) fn last_stop_of(&self, service: &ResourceId) -> Result<OverrideId, Refusal> {
        let scope = OverrideScope::Resource(service.clone());
        match self.overrides.get(&self.last_override) {
            Some(stop) if stop.kind == OverrideKind::Stop && stop.scope == scope => Ok(self.last_override),
            Some(_) | None => Err(Refusal::not_allowed(format!("{service} has not just been stopped"))),
        }
    }

    /// Whether a resource, or a member of a group or clone, has a claim.
    pub fn is_service_active(&self, service: &ResourceId) -> bool {
        self.spec().is_some_and(|spec| spec.primitives_of(service).into_iter().any(|member| self.has_claims(member)))
    }

    /// A lost replica cannot stop, and the others can start beside it.
    fn has_stopped_for_restart(&self, service: &ResourceId) -> bool {
        let Some(spec) = self.spec() else { return true };
        for member in spec.primitives_of(service) {
            for (key, claim) in self.claims_of(member) {
                let is_lost_replica =
                    key.instance.number.is_some() && !claim.may_be_promoted() && self.is_suspect(&key.node);
                if !is_lost_replica || !self.has(Feature::LostReplicasHoldNothingUp) {
                    return false;
                }
            }
        }
        true
    }

    /// Of a clone, only promoted replicas count.
    fn only_node_serving(&self, service: &ResourceId) -> Option<NodeId> {
        let mut nodes = BTreeSet::new();
        for member in self.spec()?.primitives_of(service) {
            for (key, claim) in self.claims_of(member) {
                if claim.is_running() && (key.instance.number.is_none() || claim.role == Role::Promoted) {
                    nodes.insert(key.node.clone());
                }
            }
        }
        if nodes.len() == 1 { nodes.pop_first() } else { None }
    }

    /// Called after every accepted command.
    pub(crate) fn advance_restarts(&mut self, ctx: &mut ApplyContext<'_>) {
        for restart in std::mem::take(&mut self.restarts) {
            let Some(current) = self.overrides.get(&restart.override_id).cloned() else { continue };
            let OverrideScope::Resource(service) = &current.scope else { continue };
            let is_stopping = current.kind == OverrideKind::Stop;
            if is_stopping && self.has_stopped_for_restart(service) {
                self.overrides.remove(&restart.override_id);
                self.finish_override(ctx, &current, format!("{service} has stopped for its restart"));
                self.move_back(restart, current);
            } else if !is_stopping && self.only_node_serving(service).is_some() {
                self.overrides.remove(&restart.override_id);
            } else {
                self.restarts.push(restart);
            }
        }
    }

    /// Does nothing if an operator's move or ban says where the service is to run.
    fn move_back(&mut self, restart: Restart, stop: Override) {
        let Some(to) = restart.node.clone() else { return };
        let mut overrides = self.overrides.values().filter(|other| other.scope == stop.scope);
        if overrides.any(|other| matches!(other.kind, OverrideKind::Move { .. } | OverrideKind::Ban { .. })) {
            return;
        }
        let expires_ms = Some(self.now_ms + MOVE_BACK_TTL_MS);
        self.overrides.insert(restart.override_id, Override { kind: OverrideKind::Move { to }, expires_ms, ..stop });
        self.restarts.push(restart);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::StateFixture;
    use crate::{Command, FEATURE_LEVEL};

    fn stop_service(fixture: &mut StateFixture, service: &str) {
        let scope = OverrideScope::Resource(service.into());
        fixture.apply_ok(Command::SetOverride {
            scope,
            kind: OverrideKind::Stop,
            by: "ann".into(),
            reason: String::new(),
            expires_ms: None,
        });
    }

    fn restarting_cluster() -> StateFixture {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = FEATURE_LEVEL;
        fixture.run("web@n2");
        stop_service(&mut fixture, "web");
        fixture.apply_ok(Command::Restart { resource: "web".into() });
        fixture
    }

    fn overrides(fixture: &StateFixture) -> Vec<OverrideKind> {
        fixture.state.overrides.values().map(|override_| override_.kind.clone()).collect()
    }

    #[test]
    fn a_restart_needs_no_further_request() {
        let mut fixture = restarting_cluster();
        assert_eq!(overrides(&fixture), [OverrideKind::Stop]);
        fixture.stop("web@n2");
        assert_eq!(overrides(&fixture), [OverrideKind::Move { to: "n2".into() }]);
        fixture.run("web@n2");
        assert_eq!((overrides(&fixture), fixture.state.restarts), (vec![], vec![]));
    }

    #[test]
    fn a_restart_waits_for_a_lost_service_but_not_for_a_lost_replica() {
        let mut fixture = restarting_cluster();
        fixture.suspect("n2");
        assert_eq!(overrides(&fixture), [OverrideKind::Stop]);

        let mut fixture = StateFixture::new();
        fixture.state.feature_level = FEATURE_LEVEL;
        fixture.run("drbd:0@n1");
        fixture.run("drbd:1@n2");
        fixture.suspect("n2");
        stop_service(&mut fixture, "ms");
        fixture.apply_ok(Command::Restart { resource: "ms".into() });
        assert_eq!(overrides(&fixture), [OverrideKind::Stop]);
        fixture.stop("drbd:0@n1");
        assert_eq!(overrides(&fixture), []);
    }

    #[test]
    fn a_stop_during_a_restart_lasts() {
        let mut fixture = restarting_cluster();
        stop_service(&mut fixture, "web");
        fixture.stop("web@n2");
        assert_eq!(overrides(&fixture), [OverrideKind::Stop]);
    }
}
