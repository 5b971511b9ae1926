//! Whether clients can use a service, and why not.
//!
//! This is the only answer to that question. The trial of a commit, the overview, notifications, metrics and simulations
//! differ only in what they make of each cause.

use crate::{Claim, ExternalCheckStatus, Phase, State};
use hafen_model::{NodeId, ResourceId, Role, Spec, TargetRole};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// After a start or a change of roles, a replica may need this long to catch up.
pub const REPLICA_CATCH_UP_MS: u64 = 15_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceCondition {
    Serving,
    /// It runs in the role that clients need.
    Unusable(UnusableCause),
    Down(DownCause),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnusableCause {
    LinkDown,
    CheckFailsEverywhere,
    WritesBlocked,
    /// Writes are blocked, as they are for a moment after each start or change of roles.
    ReplicasCatchingUp,
    NoBackend,
    RouteWithoutBackend,
    CertificateExpired,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DownCause {
    /// The manifests ask for that.
    TargetRole,
    NodeLost(NodeId),
    /// Replicas run, and none is promoted.
    NoPrimary,
    /// It is stopped, has failed, or is starting or stopping.
    NotRunning,
}

/// Completes a sentence whose subject is the service.
impl fmt::Display for UnusableCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LinkDown => "cannot be reached",
            Self::CheckFailsEverywhere => "fails its health check",
            Self::WritesBlocked => "accepts no writes",
            Self::ReplicasCatchingUp => "accepts no writes until a replica has caught up",
            Self::NoBackend => "has no working backend",
            Self::RouteWithoutBackend => "has a route without a working backend",
            Self::CertificateExpired => "has an expired certificate",
        })
    }
}

/// What HAProxy says about each Balancer that clients cannot use. The log does not have that.
pub type BalancerFaults = BTreeMap<ResourceId, UnusableCause>;

impl Claim {
    /// Whether the instance answers clients, if its node does.
    pub fn is_serving(&self) -> bool {
        self.failure.is_none() && matches!(self.phase, Phase::Running | Phase::Reloading | Phase::MigratingTo)
    }
}

impl State {
    /// The condition of each resource of `spec`, at the agreed time `now_ms`.
    pub fn service_conditions<'a>(
        &self,
        spec: &'a Spec,
        balancer_faults: &BalancerFaults,
        now_ms: u64,
    ) -> BTreeMap<&'a ResourceId, ServiceCondition> {
        let clones = spec.clones_by_resource();
        let failing_resources = self.resources_failing_check_everywhere();
        let mut conditions = BTreeMap::new();
        for name in spec.resources.keys() {
            let needs_primary = clones.get(name).is_some_and(|clone| clone.promotable.is_some());
            let mut nodes = BTreeSet::new();
            for (key, claim) in self.claims_of(name) {
                if claim.is_serving() && (claim.role == Role::Promoted || !needs_primary) {
                    nodes.insert(&key.node);
                }
            }
            let lost_node = nodes.iter().find(|node| self.is_suspect(node)).copied();
            nodes.retain(|node| !self.is_suspect(node));

            let condition = if nodes.is_empty() {
                ServiceCondition::Down(self.down_cause(spec, name, needs_primary, lost_node))
            } else if nodes.iter().all(|node| self.is_link_down(name, node)) {
                ServiceCondition::Unusable(UnusableCause::LinkDown)
            } else if failing_resources.contains(name) || self.has_external_check_failed(name, &nodes) {
                ServiceCondition::Unusable(UnusableCause::CheckFailsEverywhere)
            } else if self.are_writes_blocked(spec, name) && self.are_replicas_catching_up(name, now_ms) {
                ServiceCondition::Unusable(UnusableCause::ReplicasCatchingUp)
            } else if self.are_writes_blocked(spec, name) || self.write_fault(name).is_some() {
                ServiceCondition::Unusable(UnusableCause::WritesBlocked)
            } else {
                balancer_faults.get(name).map_or(ServiceCondition::Serving, |cause| ServiceCondition::Unusable(*cause))
            };
            conditions.insert(name, condition);
        }
        conditions
    }

    fn down_cause(&self, spec: &Spec, name: &ResourceId, needs_primary: bool, lost_node: Option<&NodeId>) -> DownCause {
        let target_role = spec.resources[name].target_role;
        if target_role == TargetRole::Stopped || (needs_primary && target_role == TargetRole::Unpromoted) {
            DownCause::TargetRole
        } else if let Some(node) = lost_node {
            DownCause::NodeLost(node.clone())
        } else if needs_primary && self.claims_of(name).any(|(_, claim)| claim.is_running()) {
            DownCause::NoPrimary
        } else {
            DownCause::NotRunning
        }
    }

    /// An external service stays on a node where its check fails only while no other node is better.
    fn has_external_check_failed(&self, name: &ResourceId, nodes: &BTreeSet<&NodeId>) -> bool {
        nodes.iter().all(|node| self.external_check_status(name, node).is_some_and(ExternalCheckStatus::has_failed))
    }

    /// Whether a primary runs, and has fewer replicas than `minInSync`.
    pub fn are_writes_blocked(&self, spec: &Spec, resource: &ResourceId) -> bool {
        let (Some(file_set), Some(record)) = (spec.files.of_resource(resource), self.primaries.get(resource)) else {
            return false;
        };
        self.healthy_primary(resource).is_some()
            && record.responsive_replicas().len() < file_set.replication.min_in_sync
    }

    pub fn are_replicas_catching_up(&self, resource: &ResourceId, now_ms: u64) -> bool {
        self.claims_of(resource).any(|(_, claim)| now_ms < claim.since_ms + REPLICA_CATCH_UP_MS)
    }
}
