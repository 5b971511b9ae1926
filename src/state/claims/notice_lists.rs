//! Builds the lists of replicas that agents receive with a clone notification, and tracks the previous primary.

use super::notices::{CloneNotificationRequest, MAX_OPERATIONS_PER_NOTIFICATION, NotifiedOperationProgress};
use crate::{ClaimKey, Feature, Phase, State};
use hafen_model::{ActionKind, AgentRef, InstanceId, InstanceOnNode, NotifyReplicaLists, ResourceId, Role};

impl State {
    /// The lists of replicas and nodes that agents receive with a notification.
    pub(super) fn notification_lists(
        &self,
        resource: &ResourceId,
        planned_operations: &[(ActionKind, ClaimKey)],
    ) -> NotifyReplicaLists {
        let mut lists = NotifyReplicaLists::default();
        for (operation, key) in planned_operations {
            let follows_stop = matches!(operation, ActionKind::Start | ActionKind::Promote)
                && self.has(Feature::RecoveryNotifications)
                && self.claims.contains_key(key)
                && planned_operations.contains(&(ActionKind::Stop, key.clone()));
            // The proposer's plan may be old, so leave out operations that are already done.
            let epoch = self.claims.get(key).map(|claim| claim.epoch);
            let is_pending =
                matches!(self.operation_progress(*operation, key, epoch), Some(NotifiedOperationProgress::Pending(_)));
            if key.instance.resource != *resource || !(is_pending || follows_stop) {
                continue;
            }
            match operation {
                ActionKind::Start => lists.start.push(instance_on_node(key)),
                ActionKind::Stop => lists.stop.push(instance_on_node(key)),
                ActionKind::Promote => lists.promote.push(instance_on_node(key)),
                ActionKind::Demote => lists.demote.push(instance_on_node(key)),
                ActionKind::Probe
                | ActionKind::Monitor
                | ActionKind::MigrateTo
                | ActionKind::MigrateFrom
                | ActionKind::Notify
                | ActionKind::Reload => {}
            }
        }
        for (key, claim) in self.claims_of(resource) {
            if claim.phase == Phase::Starting {
                continue;
            }
            lists.active.push(instance_on_node(key));
            match claim.role {
                Role::Promoted => lists.promoted.push(instance_on_node(key)),
                Role::Unpromoted => lists.unpromoted.push(instance_on_node(key)),
                Role::Started => {}
            }
        }
        let max_instances =
            self.limits(resource).map_or(0, |limits| limits.total).min(MAX_OPERATIONS_PER_NOTIFICATION as u32);
        for number in 0..max_instances {
            let instance = InstanceId::numbered(resource.clone(), number);
            if !lists.active.iter().any(|(active, _)| *active == instance) {
                lists.inactive.push(instance);
            }
        }
        for (name, node) in &self.nodes {
            if self.is_online(name) && node.may_run_resources() {
                lists.available.push(name.clone());
            }
        }
        lists
    }

    /// Pacemaker's lists describe a whole transition, so those of a promotion still name the primary that was demoted
    /// for it. PAF verifies only then that the successor has all of its data.
    pub(super) fn track_outgoing_primary(
        &mut self,
        request: &CloneNotificationRequest,
        lists: &mut NotifyReplicaLists,
    ) {
        let (resource, operation) = (&request.resource, request.operation);
        if !self.has(Feature::RecoveryNotifications) {
            return;
        }
        // While a replica is stopped, an operator may replace its data.
        if operation == ActionKind::Stop
            && let Some(key) = request.keys.iter().find(|key| self.outgoing_primaries.get(resource) == Some(&key.node))
            && !request.planned.contains(&(ActionKind::Promote, key.clone()))
        {
            self.outgoing_primaries.remove(resource);
        }
        if let [primary] = lists.promoted.as_slice()
            && operation == ActionKind::Demote
            && lists.demote.contains(primary)
        {
            self.outgoing_primaries.insert(resource.clone(), primary.1.clone());
        }
        if operation == ActionKind::Promote
            && lists.promoted.is_empty()
            && let Some(node) = self.outgoing_primaries.get(resource)
            && let Some(position) = lists.unpromoted.iter().position(|(_, other)| other == node)
        {
            let primary = lists.unpromoted.remove(position);
            lists.demote.push(primary.clone());
            lists.promoted.push(primary);
        }
    }

    /// Whether the special rules for PAF apply to a resource.
    pub fn is_paf(&self, resource: &ResourceId) -> bool {
        let agent = self.current_definition(resource).map(|(_, definition)| &definition.resource.agent);
        self.has(Feature::RecoveryNotifications)
            && matches!(agent, Some(AgentRef::Ocf { name, .. }) if name == "pgsqlms")
    }

    /// A node that misses a promotion has outdated data, but PAF leaves it its promotion score, even across boots. With
    /// that, a previous primary could take its role back as soon as it returns. The lasting scores of other resources
    /// may be an operator's preferences.
    pub(super) fn forget_previous_primary(&mut self, resource: &ResourceId) {
        self.outgoing_primaries.remove(resource);
        if !self.is_paf(resource) {
            return;
        }
        let running_claims = self.claims_of(resource).filter(|(_, claim)| claim.is_running());
        let current_nodes = Vec::from_iter(running_claims.map(|(key, _)| key.node.clone()));
        for (_, node) in self.nodes.iter_mut().filter(|(name, _)| !current_nodes.contains(name)) {
            node.permanent_attributes.remove(&format!("master-{resource}"));
        }
    }

    /// A switchover becomes a failover if the outgoing primary is lost, or a replica that may have succeeded it.
    pub(super) fn forget_lost_outgoing_primary(&mut self, lost: &ClaimKey) {
        let resource = &lost.instance.resource;
        let may_be_primary =
            self.claims.get(lost).is_some_and(|claim| claim.role == Role::Promoted || claim.phase == Phase::Promoting);
        if may_be_primary || self.outgoing_primaries.get(resource) == Some(&lost.node) {
            self.outgoing_primaries.remove(resource);
        }
    }
}

fn instance_on_node(key: &ClaimKey) -> InstanceOnNode {
    (key.instance.clone(), key.node.clone())
}
