//! Reports of operations under a claim, and how they change the claim.
//!
//! Input: the result of an operation, with the claim that it belongs to. Output: the claim's next phase or its failure.
//!
//! Invariants:
//! - a result is ignored if the operation began before the last change of the claim;
//! - a reading never ends a claim.

use super::MAX_TEXT_CHARS;
use crate::apply::ApplyContext;
use crate::{Claim, ClaimFailure, EventKind, FailureKind, OpRecord, OpReport, Phase, Refusal, State};
use hafen_model::compat::FailureText;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, ExecStatus, InstanceDefinition, MonitorResult, OnFail, OpName, Role};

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
}

impl ClaimFailure {
    fn not_run(action: ActionKind, at_ms: u64, text: String) -> Self {
        Self { action, kind: FailureKind::NotRun, at_ms, text, blocked: false, fence: false }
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
