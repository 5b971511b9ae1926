//! Probes: what a node finds when it looks for a resource on which it has no claim.
//!
//! Input: the result of a probe. Output: the stored reading. A resource that was found running gets a claim of its own.
//!
//! Invariant: a result is refused if the probe began before the node joined, or before the stored reading was recorded.

use super::MAX_TEXT_CHARS;
use crate::apply::ApplyContext;
use crate::{
    Claim, ClaimFailure, ClaimKey, EventKind, FailureKind, Phase, Probe, ProbeKey, ProbeReport, Refusal, State,
};
use hafen_model::{ActionKind, InstanceId, MonitorResult, Role};

impl State {
    pub(crate) fn apply_probe(&mut self, ctx: &mut ApplyContext<'_>, report: &ProbeReport) -> Result<(), Refusal> {
        let node = self.check_incarnation(&report.node, &report.incarnation)?;
        // A node repeats a report whose answer was lost. Refuse a report from before the node joined, from before the
        // service may have been moved by hand, and any from a boot whose disk went back in time.
        let predates_reprobe = self.reprobe_since.get(&report.resource).is_some_and(|since| report.began < *since);
        let is_condemned = self.condemned.get(&report.node).is_some_and(|node| node.boot == report.incarnation.boot);
        if report.began < node.joined_at || predates_reprobe || is_condemned {
            return Err(Refusal::StaleObservation);
        }
        let Some((digest, definition)) = self.current_definition(&report.resource) else {
            return Err(Refusal::UnknownResource { resource: report.resource.clone() });
        };
        if definition.resource.identity_digest() != report.identity {
            return Err(Refusal::StaleObservation);
        }
        let is_promotable = definition.clone.as_ref().is_some_and(|clone| clone.promoted_max.is_some());
        let is_clone = definition.clone.is_some();
        if self.claims_of(&report.resource).any(|(key, _)| key.node == report.node) {
            return Err(Refusal::StaleObservation);
        }
        // The same service still has a claim on this node under its old name. The probe saw that instance.
        let is_renamed_service = |(key, claim): (&ClaimKey, &Claim)| {
            let pinned = self.definitions.get(&claim.definition);
            !self.current_definitions.contains_key(&key.instance.resource)
                && pinned.is_some_and(|pinned| self.is_same_service(pinned, definition))
        };
        if !report.reading.proves_stopped() && self.claims_on(&report.node).any(is_renamed_service) {
            return Err(Refusal::StaleObservation);
        }
        let key = ProbeKey { resource: report.resource.clone(), node: report.node.clone() };
        if self.probes.get(&key).is_some_and(|probe| report.began < probe.at) {
            return Err(Refusal::StaleObservation);
        }
        self.probes.insert(
            key,
            Probe {
                incarnation: report.incarnation.clone(),
                identity: report.identity,
                reading: report.reading,
                at: ctx.index,
                text: report.text.chars().take(MAX_TEXT_CHARS).collect(),
            },
        );
        let (role, has_failed) = match report.reading {
            MonitorResult::Stopped | MonitorResult::NotInstalled => return Ok(()),
            MonitorResult::Running if is_promotable => (Role::Unpromoted, false),
            MonitorResult::Running => (Role::Started, false),
            MonitorResult::RunningPromoted if is_promotable => (Role::Promoted, false),
            MonitorResult::RunningPromoted => (Role::Started, false),
            MonitorResult::FailedPromoted if is_promotable => (Role::Promoted, true),
            MonitorResult::Failed | MonitorResult::Unknown if is_promotable => (Role::Unpromoted, true),
            MonitorResult::Failed | MonitorResult::FailedPromoted | MonitorResult::Unknown => (Role::Started, true),
        };
        let instance = self.instance_for_found_service(report, is_clone);
        let key = ClaimKey { instance, node: report.node.clone() };
        let text = format!("{key} was found {:?} without a claim", report.reading);
        ctx.emit_event(EventKind::Found, Some(&key.node), Some(&key.instance), text.clone());
        let failure = has_failed.then_some(ClaimFailure {
            action: ActionKind::Probe,
            kind: FailureKind::Failed,
            at_ms: ctx.at_ms,
            text,
            blocked: false,
            fence: false,
        });
        let claim = Claim {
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
            failure,
        };
        self.claims.insert(key.clone(), claim);
        self.record_started_guest(ctx, &key, true);
        self.record_taken_over(&report.resource, has_failed);
        self.halt_if_multiple_active(ctx, &report.resource);
        Ok(())
    }

    /// The copy number for an instance of a clone that was found running: the number assigned to this node, or else the
    /// lowest number without a claim.
    fn instance_for_found_service(&self, report: &ProbeReport, is_clone: bool) -> InstanceId {
        if !is_clone {
            return InstanceId::plain(report.resource.clone());
        }
        let is_claimed =
            |instance: &InstanceId| self.claims_of(&report.resource).any(|(key, _)| &key.instance == instance);
        let assigned_here = self.assignment.iter().find(|(instance, assignment)| {
            instance.resource == report.resource && assignment.to.node == report.node && !is_claimed(instance)
        });
        if let Some((instance, _)) = assigned_here {
            return instance.clone();
        }
        let numbers = 0..=self.claims_of(&report.resource).count() as u32;
        numbers
            .map(|number| InstanceId::numbered(report.resource.clone(), number))
            .find(|instance| !is_claimed(instance))
            .expect("one number more than there are claims is free")
    }
}
