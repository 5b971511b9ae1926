//! Watchdog fencing. A node holds a lease, which the voters renew by granting its heartbeats. Once the lease has
//! expired, the node has stopped its services or was reset by its watchdog, so its boot counts as over.
//!
//! Each node reports its armed watchdog, and the leader states how long it has waited for a suspect node. From both,
//! this module decides whether the node's boot is proven off, and gives the reason if it is not.
//!
//! Invariants:
//! - a node's report of its armed watchdog counts only for the boot that sent it;
//! - a boot that has not reported an armed watchdog, or whose lease is too short for its watchdog, is never proven off
//!   this way;
//! - the leader's statement names one suspicion. If the node's heartbeats resumed in between, there is a new suspicion,
//!   and the statement is refused;
//! - an expired lease is no evidence during a maintenance, nor afterwards until the node has reported its watchdog
//!   again.
//!
//! This module does not wait. The voters stop granting the node's heartbeats, and the leader measures the time
//! (`reconcile::leader::peer_leases`).

use super::evidence::BootEndEvidence;
use crate::apply::ApplyContext;
use crate::event::format_elapsed;
use crate::{
    Claim, EventKind, Feature, Membership, OverrideKind, OverrideScope, Phase, Refusal, State, StoredNodeManifest,
    WatchdogReport,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::stateless::address_deadline;
use hafen_model::watchdog::{LeaseInequality, MIN_WATCHDOG_VOTERS};
use hafen_model::{
    BootId, DeviceId, FencingDevice, Incarnation, InstanceId, LeaseTiming, NodeId, ResourceId, Spec, WatchdogKind,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// Why an expired watchdog lease does not prove that a node is off. The error message appears in events.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchdogEvidenceError {
    #[error("{node} has no fencing level that uses only its watchdog")]
    NoWatchdogFencingLevel { node: NodeId },
    #[error("too few voters ({voters}): there is no quorum without {node}")]
    TooFewVoters { node: NodeId, voters: usize },
    #[error("the watchdog of {node} is disarmed")]
    Disarmed { node: NodeId },
    #[error("{node} is in maintenance, so its watchdog may not reset it")]
    InMaintenance { node: NodeId },
    #[error("{instance} may still be migrating to {node}")]
    MigrationDestination { node: NodeId, instance: InstanceId },
    #[error("{node} has not reported an armed watchdog")]
    NotReported { node: NodeId },
    #[error("the watchdog of {node} ({identity}) is a software timer in a VM, which pauses with the VM")]
    SoftwareInGuest { node: NodeId, identity: String },
    #[error("the lease of {node} is too short: {inequality}")]
    LeaseTooShort { node: NodeId, inequality: Box<LeaseInequality> },
}

impl State {
    /// How long the leader must wait after the node's last acknowledged heartbeat until the node's boot counts as over.
    /// Fails if waiting proves nothing for this node.
    pub fn watchdog_lease_expiry_wait(&self, name: &NodeId) -> Result<Duration, WatchdogEvidenceError> {
        if self.watchdog_device_of(name).is_none() {
            return Err(WatchdogEvidenceError::NoWatchdogFencingLevel { node: name.clone() });
        }
        let voter_count = self.spec().map_or(0, |spec| spec.nodes.values().filter(|node| node.role.votes()).count());
        if voter_count < MIN_WATCHDOG_VOTERS && self.pair_disk().is_none() {
            return Err(WatchdogEvidenceError::TooFewVoters { node: name.clone(), voters: voter_count });
        }
        if self.is_watchdog_disarmed(name) {
            return Err(WatchdogEvidenceError::Disarmed { node: name.clone() });
        }
        if self.is_watchdog_evidence_paused(name) {
            return Err(WatchdogEvidenceError::InMaintenance { node: name.clone() });
        }
        if let Some((key, _)) = self.claims_on(name).find(|(_, claim)| self.may_have_arrived_unnoticed(claim)) {
            return Err(WatchdogEvidenceError::MigrationDestination {
                node: name.clone(),
                instance: key.instance.clone(),
            });
        }
        let Some(report) = self.nodes.get(name).and_then(|node| node.watchdog.as_ref()) else {
            return Err(WatchdogEvidenceError::NotReported { node: name.clone() });
        };
        if report.device.kind == WatchdogKind::SoftwareInGuest {
            let identity = report.device.identity.clone();
            return Err(WatchdogEvidenceError::SoftwareInGuest { node: name.clone(), identity });
        }
        let inequality = report.timing.inequality(report.device.timeout);
        if !inequality.holds() {
            return Err(WatchdogEvidenceError::LeaseTooShort { node: name.clone(), inequality: Box::new(inequality) });
        }
        Ok(report.timing.lease_ttl.max(self.lease_timing().lease_ttl))
    }

    /// A node that is cut off may not know of such a claim, and would then neither stop the instance nor reset itself.
    fn may_have_arrived_unnoticed(&self, claim: &Claim) -> bool {
        claim.phase == Phase::MigratingFrom
            || (claim.migration_never_arrived() && self.has(Feature::MigrationBesideWatchdog))
    }

    /// Whether no instance may move live to or from this node. A lease proves nothing about an instance that is
    /// arriving, so the node needs another way to be fenced.
    pub fn watchdog_forbids_migration(&self, name: &NodeId) -> bool {
        let has_other_fencing =
            self.has(Feature::MigrationBesideWatchdog) && self.node_document(name).is_some_and(has_power_device);
        self.uses_watchdog_fencing(name) && !has_other_fencing
    }

    /// The timing of watchdog leases that the target's manifests set.
    pub fn lease_timing(&self) -> LeaseTiming {
        self.spec().map_or(LeaseTiming::DEFAULT, |spec| spec.cluster.watchdog)
    }

    /// After how long without a leader the first node stops its services or loses an address. None if none does.
    pub fn shortest_lease(&self) -> Option<Duration> {
        if self.has(Feature::LeasesFromVoters) {
            return None;
        }
        let address_lifetime = address_deadline(Duration::ZERO, self.configured_lease_ttl());
        let address_lifetime = self.has_stateless_services().then_some(address_lifetime);
        self.shortest_watchdog_lease().into_iter().chain(address_lifetime).min()
    }

    /// After how long without a leader the first node with a watchdog stops its services. None if none does.
    pub fn shortest_watchdog_lease(&self) -> Option<Duration> {
        if self.has(Feature::LeasesFromVoters) {
            return None;
        }
        let reports = self.nodes.values().filter_map(|node| node.watchdog.as_ref());
        reports.map(|report| report.timing.self_stop_after).min()
    }

    /// The watchdog device of the first fencing level of this node that has only watchdogs. The levels come from the
    /// node's stored `Node` manifest, or from the target if none is stored.
    pub fn watchdog_device_of(&self, name: &NodeId) -> Option<DeviceId> {
        let spec = self.spec()?;
        if !spec.cluster.fencing.enabled {
            return None;
        }
        let document = self.node_document(name);
        let levels = match document {
            Some(document) => &document.node.fencing,
            None => &spec.nodes.get(name)?.fencing,
        };
        for level in levels {
            if !level.is_empty() && level.iter().all(|device| is_watchdog(spec, document, device)) {
                return level.first().cloned();
            }
        }
        None
    }

    /// Whether this node uses watchdog fencing, so that an expired lease may prove it off.
    pub fn uses_watchdog_fencing(&self, name: &NodeId) -> bool {
        self.watchdog_device_of(name).is_some() || self.nodes.get(name).is_some_and(|node| node.watchdog.is_some())
    }

    /// Whether no other node can switch this node off, so that it must reset itself.
    pub fn has_only_watchdog_fencing(&self, name: &NodeId) -> bool {
        self.watchdog_device_of(name).is_some() && !self.node_document(name).is_some_and(has_power_device)
    }

    /// Whether fencing this node can succeed at all. If the node has only a watchdog and that is not armed, no attempt
    /// can succeed, and a suspect node cannot arm it.
    pub fn can_fencing_succeed(&self, name: &NodeId) -> bool {
        self.node_document(name).is_some_and(has_power_device) || self.watchdog_lease_expiry_wait(name).is_ok()
    }

    pub fn is_watchdog_disarmed(&self, name: &NodeId) -> bool {
        self.node_overrides(name).any(|override_| override_.kind == OverrideKind::Disarm)
    }

    /// Whether everything on the node is in maintenance. The maintenance may be set for the cluster, for the node, or
    /// for every single resource.
    pub fn is_node_in_maintenance(&self, name: &NodeId) -> bool {
        let Some(spec) = self.spec() else { return false };
        let mut overridden_resources: BTreeSet<&ResourceId> = BTreeSet::new();
        for override_ in self.maintenance_overrides() {
            match &override_.scope {
                OverrideScope::Cluster => return true,
                OverrideScope::Node(node) if node == name => return true,
                OverrideScope::Node(_) => {}
                OverrideScope::Resource(resource) => overridden_resources.extend(spec.primitives_of(resource)),
            }
        }
        !spec.resources.is_empty()
            && spec.resources.iter().all(|(name, resource)| resource.maintenance || overridden_resources.contains(name))
    }

    /// Whether an expired lease is no evidence because the node is in maintenance. Older hafen versions do not have
    /// this rule.
    fn is_watchdog_evidence_paused(&self, name: &NodeId) -> bool {
        self.has(Feature::MaintenancePausesWatchdog)
            && self.is_node_in_maintenance(name)
            && !planted(Planted::MaintenanceTimeCountsAsEvidence)
    }

    /// Forgets the armed watchdogs that nodes in maintenance have reported. These nodes must report their watchdog
    /// again afterwards. A suspect node keeps its report: it may never learn of the maintenance, so its lease still
    /// expires as usual.
    pub(crate) fn clear_watchdog_reports(&mut self) {
        let mut paused_nodes = Vec::new();
        for (name, node) in &self.nodes {
            if node.watchdog.is_some()
                && node.membership != Membership::Suspect
                && self.is_watchdog_evidence_paused(name)
            {
                paused_nodes.push(name.clone());
            }
        }
        for name in paused_nodes {
            if let Some(node) = self.nodes.get_mut(&name) {
                node.watchdog = None;
            }
        }
    }

    /// Records the watchdog that a node has armed, with its lease timing. `report` is None if the node could not arm
    /// one.
    pub(crate) fn apply_watchdog_report(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
        report: Option<&WatchdogReport>,
    ) -> Result<(), Refusal> {
        self.check_current_daemon_run(name, incarnation)?;
        if report.is_some() && self.is_watchdog_evidence_paused(name) {
            return Err(Refusal::NotAllowed {
                reason: format!("{name} is in maintenance, so its watchdog cannot be used for fencing"),
            });
        }
        let node = self.known_node_mut(name)?;
        if node.watchdog.as_ref() == report {
            return Err(Refusal::NothingToDo);
        }
        node.watchdog = report.cloned();
        let caveat = match self.watchdog_lease_expiry_wait(name) {
            Ok(_) => String::new(),
            Err(error) => format!(", but it cannot be used for fencing: {error}"),
        };
        let text = match report {
            Some(report) => format!(
                "{name} has armed its watchdog ({}, timeout {} s, lease {}){caveat}",
                report.device.identity,
                report.device.timeout.as_secs(),
                format_elapsed(report.timing.lease_ttl.as_millis() as u64)
            ),
            None => format!("{name} has no armed watchdog"),
        };
        ctx.emit_event(EventKind::FenceCheck, Some(name), None, text);
        Ok(())
    }

    /// Ends a suspect boot, after the leader has stated that it waited until the boot's watchdog lease expired.
    pub(crate) fn apply_watchdog_elapsed(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        name: &NodeId,
        boot: &BootId,
        suspicion_number: u64,
        waited_ms: u64,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        let node = self.check_boot_is_live(name, boot)?;
        // If the node came back and was lost again, there is a new suspicion. The time that the leader waited during
        // the old one proves nothing.
        if node.membership != Membership::Suspect || !node.has_suspicion(suspicion_number, boot) {
            return Err(Refusal::NotAllowed { reason: format!("{name} has responded again") });
        }
        let required_wait = self.watchdog_lease_expiry_wait(name).map_err(Refusal::not_allowed)?;
        if u128::from(waited_ms) < required_wait.as_millis() {
            let reason =
                format!("the lease of {name} lasts {} ms; only {waited_ms} ms have passed", required_wait.as_millis());
            return Err(Refusal::NotAllowed { reason });
        }
        self.cancel_fence_attempts_against(name, "the node's watchdog expired first");
        self.mark_boot_ended(ctx, name, boot, &BootEndEvidence::WatchdogElapsed { waited_ms });
        if let Some(node) = self.nodes.get_mut(name) {
            node.lease_expired_boot = Some(boot.clone());
        }
        Ok(())
    }
}

/// Whether a fencing device is a watchdog. Its definition in the node's stored document takes precedence.
pub fn is_watchdog(spec: &Spec, document: Option<&StoredNodeManifest>, device: &DeviceId) -> bool {
    let stored_device = document.and_then(|document| document.devices.get(device));
    stored_device.or(spec.devices.get(device)).is_some_and(FencingDevice::is_watchdog)
}

/// Whether a fencing level of this node has a device that is not a watchdog.
fn has_power_device(document: &StoredNodeManifest) -> bool {
    let mut device_names = document.node.fencing.iter().flatten();
    device_names.any(|name| document.devices.get(name).is_some_and(|device| !device.is_watchdog()))
}
