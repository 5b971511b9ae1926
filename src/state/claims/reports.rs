//! What agents report, and how it changes claims: reports of operations under a claim, and probes of resources without
//! one.
//!
//! Input: the result of an operation or probe, with the claim or boot that it belongs to. Output: the claim's next
//! phase or its failure. A resource that was found running gets a claim of its own.
//!
//! Invariants:
//! - a result is ignored if the operation began before the last change of the claim, or before the node joined;
//! - a reading never ends a claim.

use crate::apply::ApplyContext;
use crate::{
    Claim, ClaimFailure, ClaimKey, EventKind, FailureKind, OpRecord, OpReport, Phase, Probe, ProbeKey, ProbeReport,
    Refusal, State,
};
use hafen_model::compat::FailureText;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, ExecStatus, InstanceDefinition, InstanceId, MonitorResult, OnFail, OpName, Role};

/// The pause after a failed start, before the same node is tried again if no other node is left: 10 s, doubled after
/// each further failure, at most 10 minutes. Pacemaker does not try again by itself in this case, and its users write
/// scripts for that.
const MIN_RETRY_MS: u64 = 10_000;
const MAX_RETRY_MS: u64 = 600_000;
/// Output of agents is cut to this many characters in the log.
const MAX_TEXT_CHARS: usize = 240;

impl State {
    pub(crate) fn apply_report(&mut self, ctx: &mut ApplyContext<'_>, report: &OpReport) -> Result<(), Refusal> {
        let key = &report.key;
        let claim = self.check_owner(key, report.epoch, &report.incarnation)?;
        if report.began < claim.changed_at && !planted(Planted::KeyWithoutEpoch) {
            return Err(Refusal::StaleObservation);
        }
        let is_expected = match report.action {
            ActionKind::Start => claim.phase == Phase::Starting,
            ActionKind::MigrateTo => claim.phase == Phase::MigratingTo && claim.failure.is_none(),
            ActionKind::MigrateFrom => claim.phase == Phase::MigratingFrom && claim.failure.is_none(),
            ActionKind::Promote => claim.phase == Phase::Promoting,
            ActionKind::Demote => claim.phase == Phase::Demoting,
            ActionKind::Stop => claim.phase == Phase::Stopping,
            ActionKind::Monitor | ActionKind::Probe => true,
            ActionKind::Reload => claim.phase == Phase::Reloading,
            ActionKind::Notify => false,
        };
        if !is_expected {
            return Err(Refusal::WrongPhase { key: key.clone() });
        }
        let has_stale_target =
            report.action == ActionKind::MigrateTo && self.is_migrating_to_stale_disk(&key.instance.resource);
        let (failure_kind, previous_claim) =
            (failure_kind_of(report, claim).or(has_stale_target.then_some(FailureKind::Failed)), claim.clone());
        // A migration that could not be run is handled like one that failed (`migration`).
        let is_migration = matches!(report.action, ActionKind::MigrateTo | ActionKind::MigrateFrom);
        if report.status == ExecStatus::NotRun && !is_migration && !planted(Planted::NotRunFails) {
            self.record_not_run(ctx, report);
            self.update_migration(ctx, report, &previous_claim, failure_kind);
            return Ok(());
        }
        if planted(Planted::ReleasedByMonitor) && failure_kind == Some(FailureKind::Died) {
            self.claims.remove(key);
            return Ok(());
        }
        let record = self.history.entry(key.clone()).or_insert_with(|| OpRecord::new(report.action, report.status));
        record.last_action = report.action;
        record.last_status = report.status;
        record.at_ms = ctx.at_ms;
        record.duration_ms = report.duration_ms;
        match failure_kind {
            None => self.record_success(ctx, report),
            Some(kind) => self.record_failure(ctx, report, kind),
        }
        // A promotion whose failure is ignored takes writes too.
        let counts_as_success =
            failure_kind.is_none() || report.action == ActionKind::Promote && self.is_running_steadily(&key.instance);
        if let Some(spec) = self.spec().filter(|_| counts_as_success).cloned() {
            self.record_role_change(&spec, key, report.action);
        }
        self.update_migration(ctx, report, &previous_claim, failure_kind);
        Ok(())
    }

    fn record_success(&mut self, ctx: &mut ApplyContext<'_>, report: &OpReport) {
        self.record_action_duration(report);
        let key = &report.key;
        let Some(claim) = self.claims.get_mut(key) else { return };
        let (node, instance) = (Some(&key.node), Some(&key.instance));
        let duration_ms = report.duration_ms;
        match report.action {
            ActionKind::Start => {
                claim.phase = Phase::Running;
                claim.changed_at = ctx.index;
                claim.since_ms = ctx.at_ms;
                ctx.emit_event(EventKind::Started, node, instance, format!("{key} started in {duration_ms} ms"));
            }
            ActionKind::MigrateTo => {
                claim.phase = Phase::Migrated;
                claim.changed_at = ctx.index;
            }
            ActionKind::MigrateFrom => {
                claim.phase = Phase::Running;
                claim.changed_at = ctx.index;
                claim.since_ms = ctx.at_ms;
                ctx.emit_event(
                    EventKind::Started,
                    node,
                    instance,
                    format!("{key} has arrived, running, in {duration_ms} ms"),
                );
                self.stop_migration_source(ctx, key);
            }
            ActionKind::Promote => {
                claim.phase = Phase::Running;
                claim.role = Role::Promoted;
                claim.changed_at = ctx.index;
                claim.since_ms = ctx.at_ms;
                ctx.emit_event(EventKind::Promoted, node, instance, format!("{key} promoted in {duration_ms} ms"));
            }
            ActionKind::Demote => {
                claim.phase = Phase::Running;
                claim.role = Role::Unpromoted;
                claim.changed_at = ctx.index;
                claim.since_ms = ctx.at_ms;
                ctx.emit_event(EventKind::Demoted, node, instance, format!("{key} demoted in {duration_ms} ms"));
            }
            // The instance is promoted although the cluster did not promote it. The claim must say so, because the plan
            // has to know.
            ActionKind::Monitor | ActionKind::Probe => {
                if report.reading == Some(MonitorResult::RunningPromoted) && claim.role == Role::Unpromoted {
                    claim.role = Role::Promoted;
                    claim.changed_at = ctx.index;
                    ctx.emit_event(EventKind::Found, node, instance, format!("{key} was found promoted"));
                }
            }
            // The claim pins the new definition only from here on. A stop during the reload would have used the old
            // one.
            ActionKind::Reload => {
                let Some(definition) = self.reloads.remove(key) else { return };
                claim.phase = Phase::Running;
                claim.definition = definition;
                claim.changed_at = ctx.index;
                ctx.emit_event(EventKind::Reloaded, node, instance, format!("{key} reloaded in {duration_ms} ms"));
                self.prune_unreferenced();
            }
            ActionKind::Stop | ActionKind::Notify => {}
        }
    }

    /// An operation could not be run before its time-out. That says nothing about the service, so the claim returns to
    /// its earlier phase. This node or another one tries again.
    fn record_not_run(&mut self, ctx: &mut ApplyContext<'_>, report: &OpReport) {
        let (key, now_ms) = (&report.key, self.now_ms);
        let text = failure_text(report, FailureKind::NotRun);
        ctx.emit_event(EventKind::Failed, Some(&key.node), Some(&key.instance), text.clone());
        let record = self.history.entry(key.clone()).or_insert_with(|| OpRecord::new(report.action, report.status));
        (record.last_action, record.last_status) = (report.action, report.status);
        (record.at_ms, record.duration_ms) = (ctx.at_ms, report.duration_ms);
        record.last_failure.clone_from(&text);
        record.last_failure_ms = now_ms;
        let Some(claim) = self.claims.get_mut(key) else { return };
        match report.action {
            ActionKind::Start => {
                record.record_unrun_start(now_ms);
                // An earlier daemon may have begun the start. Then the instance is stopped, as after any failed start.
                if claim.granted_at == claim.changed_at {
                    self.claims.remove(key);
                    self.prune_unreferenced();
                    return;
                }
                claim.failure = Some(ClaimFailure::not_run(report.action, ctx.at_ms, text));
            }
            ActionKind::Stop => {
                // Do not fence a node for a service that still runs well. If the service had failed before, `onFail` of
                // the stop decides.
                let had_failed = claim.failure.as_ref().is_some_and(|failure| failure.kind != FailureKind::NotRun);
                let on_fail = self
                    .definitions
                    .get(&claim.definition)
                    .map(|definition| on_fail_policy(definition, report.action, claim.role));
                let fence = had_failed && on_fail == Some(OnFail::Fence) && !claim.found_by_probe;
                claim.failure = Some(ClaimFailure { fence, ..ClaimFailure::not_run(report.action, ctx.at_ms, text) });
            }
            ActionKind::Promote | ActionKind::Demote => claim.phase = Phase::Running,
            ActionKind::Reload => {
                claim.phase = Phase::Running;
                self.reloads.remove(key);
            }
            ActionKind::MigrateTo
            | ActionKind::MigrateFrom
            | ActionKind::Monitor
            | ActionKind::Probe
            | ActionKind::Notify => return,
        }
        if let Some(claim) = self.claims.get_mut(key) {
            claim.changed_at = ctx.index;
        }
    }

    fn record_failure(&mut self, ctx: &mut ApplyContext<'_>, report: &OpReport, kind: FailureKind) {
        let key = &report.key;
        let now_ms = self.now_ms;
        let Some(claim) = self.claims.get_mut(key) else { return };
        let definition = self.definitions.get(&claim.definition);
        let on_fail =
            definition.map_or(OnFail::Restart, |definition| on_fail_policy(definition, report.action, claim.role));
        let text = failure_text(report, kind);
        ctx.emit_event(EventKind::Failed, Some(&key.node), Some(&key.instance), text.clone());

        let record = self.history.entry(key.clone()).or_insert_with(|| OpRecord::new(report.action, report.status));
        record.fail_count = record.fail_count.saturating_add(1);
        record.last_failure_ms = now_ms;
        record.last_failure = text.clone();
        if matches!(report.action, ActionKind::Start | ActionKind::MigrateFrom) && on_fail != OnFail::Ignore {
            record.ban_after_failed_start(now_ms);
        }
        let mut failure =
            ClaimFailure { action: report.action, kind, at_ms: ctx.at_ms, text, blocked: false, fence: false };
        if report.action == ActionKind::Stop {
            // A node is never fenced for an instance that was merely found running there.
            failure.fence = on_fail == OnFail::Fence && !claim.found_by_probe;
            failure.blocked = !failure.fence;
            claim.failure = Some(failure);
            claim.changed_at = ctx.index;
            return;
        }
        match on_fail {
            // As in Pacemaker, an ignored failure counts as success. The next monitor shows the real condition, and the
            // monitor's own `onFail` applies to it. A failed demotion is not ignored: the cluster would promote another
            // copy.
            OnFail::Ignore => match report.action {
                ActionKind::Start => {
                    claim.phase = Phase::Running;
                    claim.changed_at = ctx.index;
                    return;
                }
                ActionKind::Promote => {
                    claim.phase = Phase::Running;
                    claim.role = Role::Promoted;
                    claim.changed_at = ctx.index;
                    return;
                }
                ActionKind::Demote | ActionKind::Reload | ActionKind::MigrateTo | ActionKind::MigrateFrom => {}
                ActionKind::Probe | ActionKind::Monitor | ActionKind::Stop | ActionKind::Notify => return,
            },
            OnFail::Restart => {}
            OnFail::Block => failure.blocked = true,
            OnFail::Stop => record.stopped = true,
            OnFail::Demote => record.demoted = true,
            OnFail::Standby => record.standby = true,
            OnFail::Fence => failure.fence = !claim.found_by_probe,
            OnFail::Move => record.moved = true,
        }
        claim.failure = Some(failure.clone());
        claim.changed_at = ctx.index;
        if matches!(report.action, ActionKind::MigrateTo | ActionKind::MigrateFrom) {
            self.fail_other_end(ctx, key, &failure);
        }
    }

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

impl ClaimFailure {
    fn not_run(action: ActionKind, at_ms: u64, text: String) -> Self {
        Self { action, kind: FailureKind::NotRun, at_ms, text, blocked: false, fence: false }
    }
}

impl OpRecord {
    /// A start that could not be run here counts as a failed start, so that another node is tried.
    fn record_unrun_start(&mut self, now_ms: u64) {
        self.fail_count = self.fail_count.saturating_add(1);
        self.ban_after_failed_start(now_ms);
    }

    /// Bans the node for a while after a failed start.
    fn ban_after_failed_start(&mut self, now_ms: u64) {
        self.start_failed = true;
        let backoff_ms = MIN_RETRY_MS.saturating_mul(1 << self.fail_count.saturating_sub(1).min(10));
        self.retry_ms = now_ms.saturating_add(backoff_ms.min(MAX_RETRY_MS));
    }

    /// A record of which only the last operation is known.
    pub fn new(last_action: ActionKind, last_status: ExecStatus) -> Self {
        Self {
            last_action,
            last_status,
            at_ms: 0,
            duration_ms: 0,
            fail_count: 0,
            last_failure_ms: 0,
            last_failure: String::new(),
            start_failed: false,
            retry_ms: 0,
            moved: false,
            stopped: false,
            demoted: false,
            standby: false,
        }
    }
}

/// The kind of failure that a report shows. None: it shows success.
fn failure_kind_of(report: &OpReport, claim: &Claim) -> Option<FailureKind> {
    let status_failure = match report.status {
        ExecStatus::Exited(0) => None,
        ExecStatus::Exited(5) | ExecStatus::NotInstalled => Some(FailureKind::NotInstalled),
        ExecStatus::Exited(_) => Some(FailureKind::Failed),
        ExecStatus::TimedOut => Some(FailureKind::TimedOut),
        ExecStatus::Failed => Some(FailureKind::Unknown),
        ExecStatus::NotRun => Some(FailureKind::NotRun),
        ExecStatus::Lingering => Some(FailureKind::Unknown),
    };
    match report.action {
        ActionKind::Monitor | ActionKind::Probe => match report.reading? {
            // The claim says promoted, but the instance is not: somebody else demoted it.
            MonitorResult::Running if claim.role == Role::Promoted && claim.phase == Phase::Running => {
                Some(FailureKind::Failed)
            }
            MonitorResult::Running | MonitorResult::RunningPromoted => None,
            MonitorResult::Stopped => Some(FailureKind::Died),
            MonitorResult::NotInstalled => Some(FailureKind::NotInstalled),
            MonitorResult::Failed | MonitorResult::FailedPromoted => Some(FailureKind::Failed),
            MonitorResult::Unknown => status_failure.or(Some(FailureKind::Unknown)),
        },
        ActionKind::Start
        | ActionKind::Stop
        | ActionKind::Promote
        | ActionKind::Demote
        | ActionKind::MigrateTo
        | ActionKind::MigrateFrom
        | ActionKind::Notify
        | ActionKind::Reload => status_failure,
    }
}

/// The line that is stored for a failed action.
fn failure_text(report: &OpReport, kind: FailureKind) -> String {
    let outcome = format!("{}: {}", describe_failure(kind), report.text);
    let text = FailureText { action: report.action, outcome: &outcome }.format(&report.key);
    text.chars().take(MAX_TEXT_CHARS).collect()
}

/// What the manifest says about a failure of this action.
fn on_fail_policy(definition: &InstanceDefinition, action: ActionKind, role: Role) -> OnFail {
    let operation = definition.resource.operations.get(&OpName::for_action(action, role));
    operation.map_or(OnFail::Restart, |operation| operation.on_fail)
}

fn describe_failure(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::Died => "found it not running",
        FailureKind::Failed => "failed",
        FailureKind::TimedOut => "timed out",
        FailureKind::NotInstalled => "says it is not installed",
        FailureKind::Unknown => "has an unknown outcome",
        FailureKind::NotRun => "was not run",
    }
}
