//! How Pacemaker treats a resource that is active on several nodes, where it differs from hafen.
//!
//! Each function here returns false unless the plan has [`Quirk::MultipleActiveAffectsAllInstances`].

use crate::index::ResourceIdx;
use crate::pacemaker::quirks::Quirk;
use crate::place::context::PlanContext;
use hafen_model::MultipleActive;

impl PlanContext<'_> {
    /// Whether a resource is left alone on all nodes because one of the nodes where it runs is in maintenance. Only
    /// Pacemaker does this, and it matters for a resource that is active more than once.
    pub fn is_frozen_by_maintenance(&self, resource: ResourceIdx) -> bool {
        let resource_info = &self.resources[resource];
        self.quirks.has(Quirk::MultipleActiveAffectsAllInstances)
            && resource_info.clone.is_none()
            && resource_info.claims.iter().any(|live_claim| self.nodes[live_claim.node].is_in_maintenance)
    }

    /// Whether `multipleActive: Block` leaves all instances of a resource alone, even those that have failed or should
    /// stop.
    pub fn blocks_all_active_instances(&self, resource: ResourceIdx) -> bool {
        self.policy_affects_all_instances(resource, MultipleActive::Block)
    }

    /// Whether `multipleActive: StopUnexpected` also stops the instance on the assigned node. Pacemaker leaves that
    /// instance running but reports a restart for it, so a preview plans the stop.
    pub fn restarts_expected_instance(&self, resource: ResourceIdx) -> bool {
        self.policy_affects_all_instances(resource, MultipleActive::StopUnexpected)
    }

    fn policy_affects_all_instances(&self, resource: ResourceIdx, policy: MultipleActive) -> bool {
        self.quirks.has(Quirk::MultipleActiveAffectsAllInstances)
            && self.resources[resource].spec.multiple_active == policy
            && self.is_multiply_active(resource)
    }
}
