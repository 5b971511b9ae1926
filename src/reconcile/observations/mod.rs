//! Reports lost links and failing health checks to the log. A link is reported with delays, so that neither a short gap
//! nor a flapping link causes a series of moves.

pub(crate) mod check_reports;
mod databases;
mod single_failures;
pub(crate) mod symptoms;
mod turns;

use crate::context::Context;
use crate::ops::InstanceOperations;
use crate::output::Output;
use crate::proposals::ProposalTag;
use check_reports::CheckReporter;
use hafen_model::ResourceId;
use hafen_model::planted::{Planted, planted};
use hafen_model::text::excerpt;
use hafen_state::{ClientLink, Command, Feature, LinkFault, LinkFaultKind, NodeObservations, Symptom};
use single_failures::SingleFailures;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use turns::TurnTimers;

/// A link is down when it has had no carrier for this long in all. A gap of 2.5 s moves nothing.
const LINK_DOWN_AFTER: Duration = Duration::from_millis(2_800);
/// The losses of a link are forgotten when it has had a carrier for this long.
const LINK_STABLE_AFTER: Duration = Duration::from_secs(30);
/// How long a refused call of a tool is shown after its last repetition. A call during a failover at night is made once.
const REFUSED_CALL_LIFETIME: Duration = Duration::from_secs(24 * 3600);
const MAX_REFUSED_CALL_CHARS: usize = 200;

/// The interfaces without a carrier and the silent routers, each with the resources that need it on this node.
pub type LostLinks = BTreeMap<ClientLink, BTreeSet<ResourceId>>;

#[derive(Debug, Clone, Default)]
pub(crate) struct ObservationReporter {
    unstable_links: BTreeMap<ClientLink, UnstableLink>,
    failing_checks: BTreeSet<ResourceId>,
    single_failures: SingleFailures,
    symptoms: BTreeSet<Symptom>,
    full_disks: BTreeSet<ResourceId>,
    failing_syncs: BTreeSet<ResourceId>,
    refused_calls: BTreeMap<ResourceId, RefusedCall>,
    turn_timers: TurnTimers,
    pub check_reporter: CheckReporter,
}

#[derive(Debug, Clone)]
struct RefusedCall {
    reason: String,
    expires_at: Duration,
}

#[derive(Debug, Clone, Default)]
struct UnstableLink {
    resources: BTreeSet<ResourceId>,
    is_lost: bool,
    changed_at: Duration,
    /// The time without a carrier before `changed_at`.
    previous_downtime: Duration,
}

impl UnstableLink {
    /// When the link counts as down if it stays lost, or as stable if it stays up.
    fn settles_at(&self) -> Duration {
        let delay =
            if self.is_lost { LINK_DOWN_AFTER.saturating_sub(self.previous_downtime) } else { LINK_STABLE_AFTER };
        self.changed_at + delay
    }
}

impl ObservationReporter {
    pub fn set_lost_links(&mut self, lost_links: LostLinks, now: Duration) {
        for (id, link) in &mut self.unstable_links {
            if link.is_lost && !lost_links.contains_key(id) {
                link.previous_downtime += now.saturating_sub(link.changed_at);
                link.is_lost = false;
                link.changed_at = now;
            }
        }
        for (id, resources) in lost_links {
            let link = self.unstable_links.entry(id).or_default();
            link.resources = resources;
            if !link.is_lost {
                link.is_lost = true;
                link.changed_at = now;
            }
        }
    }

    pub fn set_failing_checks(&mut self, resources: BTreeSet<ResourceId>) {
        self.failing_checks = resources;
    }

    pub fn compare_single_failures(&mut self, cx: &Context, ops: &mut InstanceOperations) {
        self.single_failures.schedule_monitors(cx, &self.failing_checks, ops);
    }

    pub fn set_full_disks(&mut self, resources: BTreeSet<ResourceId>) {
        self.full_disks = resources;
    }

    pub fn set_failing_syncs(&mut self, resources: BTreeSet<ResourceId>) {
        self.failing_syncs = resources;
    }

    /// Keeps the first reason, so that an agent with two such calls does not write to the log at each monitor.
    pub fn on_tool_call_refused(&mut self, resource: ResourceId, reason: &str, now: Duration) {
        let reason = excerpt::shorten(reason, MAX_REFUSED_CALL_CHARS);
        if self.refused_calls.get(&resource).is_none_or(|call| call.reason == reason) {
            self.refused_calls.insert(resource, RefusedCall { reason, expires_at: now + REFUSED_CALL_LIFETIME });
        }
    }

    pub fn set_symptoms(&mut self, symptoms: BTreeSet<Symptom>) {
        self.symptoms = symptoms;
    }

    /// The addresses and guests whose interface has no carrier now.
    pub fn resources_without_carrier(&self) -> impl Iterator<Item = &ResourceId> {
        let links =
            self.unstable_links.iter().filter(|(id, link)| link.is_lost && matches!(id, ClientLink::Interface(_)));
        links.flat_map(|(_, link)| &link.resources)
    }

    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        let due_times = self.unstable_links.values().map(UnstableLink::settles_at).chain(self.turn_timers.end_times());
        due_times.chain(self.refused_calls.values().map(|call| call.expires_at)).filter(|due_at| *due_at > now).min()
    }

    /// Proposes the observations if they differ from the committed ones.
    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        self.unstable_links.retain(|_, link| link.is_lost || cx.now < link.settles_at());
        let mut link_faults = BTreeMap::new();
        for (id, link) in &self.unstable_links {
            let kind = if cx.now < link.settles_at() { LinkFaultKind::Unstable } else { LinkFaultKind::Down };
            link_faults.insert(id.clone(), LinkFault { kind, resources: link.resources.clone() });
        }
        self.refused_calls
            .retain(|resource, call| cx.now < call.expires_at && cx.state.current_definition(resource).is_some());
        let observations = NodeObservations {
            link_faults,
            failing_checks: self.failing_checks.clone(),
            symptoms: self.symptoms.clone(),
            full_disks: self.full_disks.clone(),
            failing_syncs: self.failing_syncs.clone(),
            refused_calls: self
                .refused_calls
                .iter()
                .map(|(resource, call)| (resource.clone(), call.reason.clone()))
                .collect(),
        };
        let is_committed =
            observations == *cx.state.observations.get(cx.node()).unwrap_or(&NodeObservations::default());
        // A proposal that waits for a quorum would be outdated when it is committed.
        if cx.state.has(Feature::Observations) && !cx.is_isolated() && cx.leadership.leader.is_some() {
            let (node, incarnation) = (cx.node().clone(), cx.incarnation().clone());
            if !is_committed && !planted(Planted::LostLinksAreIgnored) {
                let command = Command::Observations { node, incarnation, observations };
                out.propose_unless_pending(ProposalTag::Observations, command);
            } else if cx.state.awaited_link_confirmations.contains_key(cx.node()) {
                let command = Command::ConfirmLinks { node, incarnation, seen_index: cx.state.index };
                out.propose_unless_pending(ProposalTag::Observations, command);
            }
            self.check_reporter.run(cx, out);
        }
        self.turn_timers.run(cx, out);
    }
}
