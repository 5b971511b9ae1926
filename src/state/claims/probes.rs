//! Probes: what a node finds when it checks for a resource on which it has no claim.
//!
//! The result of each probe is stored. If the resource was found running, the node gets a claim on it.
//!
//! Invariant: a result is refused if the probe began before the node joined, or before the stored result was recorded.

use super::{MAX_AGENT_OUTPUT_CHARS, is_promotable};
use crate::apply::{ApplyContext, truncate};
use crate::{
    Claim, ClaimFailure, ClaimKey, EventKind, FailureKind, Feature, Phase, Probe, ProbeKey, ProbeReport, Refusal, State,
};
use hafen_model::{ActionKind, Digest, InstanceDefinition, InstanceId, MonitorResult, NodeId, Role};
use std::sync::Arc;

impl State {
    pub(crate) fn apply_probe(&mut self, ctx: &mut ApplyContext<'_>, report: &ProbeReport) -> Result<(), Refusal> {
        let node = self.check_current_daemon_run(&report.node, &report.incarnation)?;
        // A report can arrive late, because a node repeats it if the reply was lost. Refuse it if the probe began
        // before the node joined, or before somebody may have moved the service by hand. Also refuse all reports of a
        // node whose disk lost data or was restored from a backup, or that has yet to get its expired claims back.
        let predates_reprobe = self.reprobe_since.get(&report.resource).is_some_and(|since| report.began < *since);
        if report.began < node.joined_at
            || predates_reprobe
            || self.lease_expiry(&report.node).is_some()
            || self.has_disk_rolled_back(&report.node, &report.incarnation.boot)
        {
            return Err(Refusal::StaleObservation);
        }
        let Some((digest, definition)) = self.current_definition(&report.resource) else {
            return Err(Refusal::UnknownResource { resource: report.resource.clone() });
        };
        let definition = Arc::clone(definition);
        if definition.resource.identity_digest() != report.identity
            || self.is_probe_of_claimed_service(report, &definition)
        {
            return Err(Refusal::StaleObservation);
        }
        let key = ProbeKey { resource: report.resource.clone(), node: report.node.clone() };
        if self.probes.get(&key).is_some_and(|probe| report.began < probe.recorded_at) {
            return Err(Refusal::StaleObservation);
        }
        let has_found_other = self.has_probe_found_other_resource(report);
        let probe = Probe {
            incarnation: report.incarnation.clone(),
            identity: report.identity,
            reading: if has_found_other { MonitorResult::Stopped } else { report.reading },
            recorded_at: ctx.index,
            text: truncate(&report.text, MAX_AGENT_OUTPUT_CHARS),
        };
        self.store_probe(key, probe);
        if !has_found_other {
            self.claim_if_found_running(ctx, report, digest, &definition);
        }
        Ok(())
    }

    /// Stores the result of a probe. Changed parameters are probed between the stop and the start of a restart. That
    /// probe keeps the record of the stop, from which the planner knows that the service sticks to this node.
    pub fn store_probe(&mut self, key: ProbeKey, mut probe: Probe) {
        let assignment = self.assignment.get(&InstanceId::plain(key.resource.clone()));
        if self.has(Feature::StickyRestarts)
            && probe.reading == MonitorResult::Stopped
            && assignment.is_some_and(|assignment| assignment.to.node == key.node)
            && let Some(previous_probe) = self.probes.get(&key)
            && previous_probe.is_from_claim_release()
            && previous_probe.incarnation.boot == probe.incarnation.boot
        {
            probe.text.clone_from(&previous_probe.text);
        }
        self.forget_earlier_probe(&key.resource, &key.node);
        self.probes.insert(key, probe);
    }

    /// Discards all probe results of a node, so that it must probe every resource again.
    pub(crate) fn forget_probes_on(&mut self, node: &NodeId) {
        self.probes.retain(|key, _| key.node != *node);
        self.forget_earlier_probes(|_, _, other| other == node);
    }

    /// Whether the probed service has a claim on that node, under its own name or under a previous one.
    fn is_probe_of_claimed_service(&self, report: &ProbeReport, definition: &InstanceDefinition) -> bool {
        if self.claim_on(&report.resource, &report.node).is_some() {
            return true;
        }
        !report.reading.proves_stopped()
            && self.claims_on(&report.node).any(|(key, claim)| self.is_claim_under_old_name(key, claim, definition))
    }

    /// The probe of a stopped copy finds the original. Stopping the copy would stop that.
    fn has_probe_found_other_resource(&self, report: &ProbeReport) -> bool {
        let Some(spec) = self.spec_if_has(Feature::Replacements) else { return false };
        let mut claimed = self.claims_on(&report.node).filter_map(|(_, claim)| self.definitions.get(&claim.definition));
        !report.reading.proves_stopped()
            && claimed.any(|other| spec.is_idle_copy_of(&report.resource, &report.node, &other.resource))
    }

    /// Grants a claim on a service that the probe found active, so that the limits count it and the plan can stop it.
    fn claim_if_found_running(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        report: &ProbeReport,
        digest: Digest,
        definition: &InstanceDefinition,
    ) {
        let has_failed = match report.reading {
            MonitorResult::Stopped | MonitorResult::NotInstalled => return,
            MonitorResult::Running | MonitorResult::RunningPromoted => false,
            MonitorResult::Failed | MonitorResult::FailedPromoted | MonitorResult::Unknown => true,
        };
        let role = if !is_promotable(definition) {
            Role::Started
        } else if matches!(report.reading, MonitorResult::RunningPromoted | MonitorResult::FailedPromoted) {
            Role::Promoted
        } else {
            Role::Unpromoted
        };
        let instance = match definition.clone {
            Some(_) => self.id_for_found_replica(report),
            None => InstanceId::plain(report.resource.clone()),
        };
        let key = ClaimKey { instance, node: report.node.clone() };
        let text = format!(
            "{} was found {} on {}, but hafen did not start it there",
            key.instance,
            reading_name(report.reading),
            key.node
        );
        ctx.emit_claim_event(EventKind::Found, &key, text.clone());
        let mut claim = Claim {
            incarnation: report.incarnation.clone(),
            epoch: self.next_epoch(),
            definition: digest,
            phase: Phase::Running,
            role,
            granted_at: ctx.index,
            changed_at: ctx.index,
            since_ms: ctx.at_ms,
            after: Vec::new(),
            found_by_probe: true,
            failure: None,
        };
        if has_failed {
            claim.failure = Some(ClaimFailure::new(ActionKind::Probe, FailureKind::Failed, ctx.at_ms, text));
        } else {
            self.record_resource_found_running(&report.resource);
        }
        self.claims.insert(key, claim);
        self.record_guest_found_running(ctx, &report.resource);
        self.halt_if_multiple_active(ctx, &report.resource);
    }

    /// Chooses the instance id for a replica that a probe has found. It is the unclaimed instance that is assigned to
    /// the node, or else the unclaimed instance with the lowest number.
    fn id_for_found_replica(&self, report: &ProbeReport) -> InstanceId {
        let claimed_instances: Vec<&InstanceId> =
            self.claims_of(&report.resource).map(|(key, _)| &key.instance).collect();
        for (instance, assignment) in &self.assignment {
            if instance.resource == report.resource
                && assignment.to.node == report.node
                && !claimed_instances.contains(&instance)
            {
                return instance.clone();
            }
        }
        (0..=claimed_instances.len() as u32)
            .map(|number| InstanceId::numbered(report.resource.clone(), number))
            .find(|instance| !claimed_instances.contains(&instance))
            .expect("there is one more number than there are claims")
    }
}

/// The name of a probe's result in events and stored failures.
fn reading_name(reading: MonitorResult) -> &'static str {
    match reading {
        MonitorResult::Running => "running",
        MonitorResult::RunningPromoted => "running as primary",
        MonitorResult::Stopped => "stopped",
        MonitorResult::NotInstalled => "not installed",
        MonitorResult::Failed => "in a failed state",
        MonitorResult::FailedPromoted => "as a failed primary",
        MonitorResult::Unknown => "in an unknown state",
    }
}
