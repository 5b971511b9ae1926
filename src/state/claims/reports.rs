//! Reports of operations under a claim, and how they change the claim.
//!
//! A node reports the result of an operation and names the claim under which it ran. The report moves the claim to its
//! next phase, or records a failure.
//!
//! Invariants:
//! - a result is ignored if the operation began before the last change of the claim;
//! - the result of a monitor or probe never ends a claim.

use super::MAX_AGENT_OUTPUT_CHARS;
use crate::Feature;
use crate::apply::{ApplyContext, truncate};
use crate::overrides::reason_suffix;
use crate::{
    Claim, ClaimFailure, ClaimKey, EventKind, FailureKind, OperationHistory, OperationReport, Phase, Refusal, State,
};
use hafen_model::compat::FailureText;
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, ExecStatus, InstanceDefinition, MonitorResult, NodeId, OnFail, OpName, Role};

/// Replaces [`MAX_AGENT_OUTPUT_CHARS`] for the reports of operations, with [`Feature::LongFailureTexts`].
const MAX_FAILURE_CHARS: usize = 480;

impl State {
    fn max_failure_chars(&self) -> usize {
        if self.has(Feature::LongFailureTexts) { MAX_FAILURE_CHARS } else { MAX_AGENT_OUTPUT_CHARS }
    }

    pub(crate) fn apply_report(&mut self, ctx: &mut ApplyContext<'_>, report: &OperationReport) -> Result<(), Refusal> {
        let key = &report.key;
        let claim = self.check_claim_holder(key, report.epoch, &report.incarnation)?;
        if report.began < claim.changed_at && !planted(Planted::ClaimCommandIgnoresEpoch) {
            return Err(Refusal::StaleObservation);
        }
        if !is_expected_action(report.action, claim) {
            return Err(Refusal::WrongPhase { key: key.clone() });
        }
        let previous_claim = claim.clone();
        let mut failure_kind = failure_kind_of(report, claim);
        if report.action == ActionKind::MigrateTo && self.is_migrating_to_stale_disk(&key.instance.resource) {
            failure_kind.get_or_insert(FailureKind::Failed);
        }
        // An operation that could not be run is normally not a failure. A migration is the exception: it counts as
        // failed.
        let is_migration = matches!(report.action, ActionKind::MigrateTo | ActionKind::MigrateFrom);
        if report.status == ExecStatus::NotRun && !is_migration && !planted(Planted::NotRunCountsAsFailure) {
            self.record_unexecuted_operation(ctx, report);
            self.update_migration(ctx, report, &previous_claim, failure_kind);
            return Ok(());
        }
        if planted(Planted::ReleasedByMonitor) && failure_kind == Some(FailureKind::Died) {
            self.claims.remove(key);
            return Ok(());
        }
        let history =
            self.history.entry(key.clone()).or_insert_with(|| OperationHistory::new(report.action, report.status));
        history.record_operation(report, ctx.at_ms);
        match failure_kind {
            None => self.record_success(ctx, report),
            Some(kind) => self.record_failure(ctx, report, kind),
        }
        let was_excused = matches!(report.action, ActionKind::Start | ActionKind::Promote)
            && self.excused_claims.remove(&previous_claim.epoch);
        if was_excused && failure_kind.is_some() {
            self.history.remove(key);
        }
        // A failed promotion with `onFail: Ignore` counts as a success, because the instance may accept writes.
        let counts_as_success = failure_kind.is_none()
            || (report.action == ActionKind::Promote && self.is_instance_running_and_idle(&key.instance));
        if counts_as_success && let Some(spec) = self.spec().cloned() {
            self.record_role_change(&spec, key, report.action);
        }
        self.update_migration(ctx, report, &previous_claim, failure_kind);
        if report.action == ActionKind::Stop && failure_kind.is_some() {
            self.give_up_stateless_instance(ctx, key, &previous_claim);
        }
        Ok(())
    }

    /// Fails the starts and stops that the last two daemons of a node have not finished. A daemon that keeps crashing
    /// would repeat them for ever. Call it before the next daemon takes over the claims.
    pub(crate) fn fail_repeatedly_interrupted_operations(&mut self, ctx: &mut ApplyContext<'_>, node_name: &NodeId) {
        let Some(node) = self.nodes.get(node_name) else { return };
        if !self.has(Feature::InterruptionsCountAsFailures) || node.restarting {
            return;
        }
        let mut reports = Vec::new();
        for (key, claim) in self.claims_on(node_name) {
            let action = match (claim.phase, &claim.failure) {
                (Phase::Starting, None) => ActionKind::Start,
                // Only the recovery of a failed service is worth the fencing that follows.
                (Phase::Stopping, Some(failure))
                    if matches!(failure.action, ActionKind::Start | ActionKind::Monitor) =>
                {
                    ActionKind::Stop
                }
                _ => continue,
            };
            if claim.changed_at == node.joined_at && !self.is_unmanaged_on(&key.instance.resource, node_name) {
                reports.push(OperationReport {
                    key: key.clone(),
                    epoch: claim.epoch,
                    incarnation: claim.incarnation.clone(),
                    action,
                    status: ExecStatus::Failed,
                    reading: None,
                    began: claim.changed_at,
                    duration_ms: 0,
                    text: "the daemon has ended twice during it".to_owned(),
                });
            }
        }
        for report in &reports {
            if self.apply_report(ctx, report).is_ok() {
                self.limit_fencing_for_failed_stop(&report.key);
            }
        }
    }

    fn record_success(&mut self, ctx: &mut ApplyContext<'_>, report: &OperationReport) {
        self.record_action_duration(report);
        let replaces_definition = report.action == ActionKind::Reload && self.reloads.contains_key(&report.key);
        self.advance_claim_after_success(ctx, report);
        if replaces_definition {
            self.prune_unreferenced_records();
        }
    }

    /// Moves a claim to the phase that follows a successful operation.
    pub(crate) fn advance_claim_after_success(&mut self, ctx: &mut ApplyContext<'_>, report: &OperationReport) {
        let key = &report.key;
        let Some(claim) = self.claims.get_mut(key) else { return };
        let (node, duration_ms) = (&key.node, report.duration_ms);
        match report.action {
            ActionKind::Start => {
                claim.mark_running(ctx);
                ctx.emit_timed_event(EventKind::Started, key, &format!("started on {node}"), duration_ms);
            }
            ActionKind::MigrateTo => {
                claim.phase = Phase::Migrated;
                claim.changed_at = ctx.index;
            }
            ActionKind::MigrateFrom => {
                claim.mark_running(ctx);
                let text = match self.migration_source_node(key) {
                    Some(source_node) => format!("{} moved live from {source_node} to {node}", key.instance),
                    None => format!("{} moved live to {node}", key.instance),
                };
                ctx.emit_claim_event(EventKind::Started, key, text);
                ctx.attach_details_to_last_event(format!("migrate_from took {duration_ms} ms"));
                self.stop_migration_source(ctx, key);
            }
            ActionKind::Promote => {
                claim.mark_running(ctx);
                claim.role = Role::Promoted;
                self.forget_previous_primary(&key.instance.resource);
                ctx.emit_timed_event(EventKind::Promoted, key, &format!("was promoted on {node}"), duration_ms);
            }
            ActionKind::Demote => {
                claim.mark_running(ctx);
                claim.role = Role::Unpromoted;
                ctx.emit_timed_event(EventKind::Demoted, key, &format!("was demoted on {node}"), duration_ms);
            }
            // The instance is promoted although the cluster did not promote it. Record that role in the claim, because
            // the planner reads the current role from there.
            ActionKind::Monitor | ActionKind::Probe => {
                if report.reading == Some(MonitorResult::RunningPromoted) && claim.role == Role::Unpromoted {
                    claim.role = Role::Promoted;
                    claim.changed_at = ctx.index;
                    let text = format!("{} was found promoted on {node}, but hafen did not promote it", key.instance);
                    ctx.emit_claim_event(EventKind::Found, key, text);
                    self.forget_previous_primary(&key.instance.resource);
                }
            }
            // The claim switches to the new definition only now. A stop during the reload would have used the old
            // definition.
            ActionKind::Reload => {
                let Some(definition) = self.reloads.remove(key) else { return };
                claim.phase = Phase::Running;
                claim.definition = definition;
                claim.changed_at = ctx.index;
                ctx.emit_timed_event(EventKind::Reloaded, key, &format!("reloaded on {node}"), duration_ms);
            }
            ActionKind::Stop | ActionKind::Notify => {}
        }
    }

    /// Records an operation that could not even be started, despite retries. That says nothing about the service, so
    /// the claim returns to its earlier phase. This node or another one tries again.
    fn record_unexecuted_operation(&mut self, ctx: &mut ApplyContext<'_>, report: &OperationReport) {
        let key = &report.key;
        let (now_ms, failure_ms) = (self.now_ms, self.failure_time_ms());
        let max_pause_ms = self.max_start_retry_pause_ms();
        let may_fence = self.is_started_or_adopted(key);
        let failure_message = failure_text(report, FailureKind::NotRun, self.max_failure_chars());
        ctx.emit_claim_event(
            EventKind::Failed,
            key,
            failure_event_text(report, FailureKind::NotRun, self.max_failure_chars()),
        );
        let history =
            self.history.entry(key.clone()).or_insert_with(|| OperationHistory::new(report.action, report.status));
        history.record_operation(report, ctx.at_ms);
        history.last_failure.clone_from(&failure_message);
        history.last_failure_ms = failure_ms;
        let Some(claim) = self.claims.get_mut(key) else { return };
        let failure = ClaimFailure::new(report.action, FailureKind::NotRun, ctx.at_ms, failure_message);
        match report.action {
            ActionKind::Start => {
                history.record_unexecuted_start(now_ms, max_pause_ms);
                // If the claim has not changed since it was granted, nothing has run, so it is simply removed.
                // Otherwise the daemon may have begun the start before it restarted, and the instance must be stopped.
                if claim.granted_at == claim.changed_at {
                    let definition = claim.definition;
                    self.claims.remove(key);
                    self.keep_probe_of_ended_claim(key, definition);
                    self.prune_unreferenced_records();
                    return;
                }
                claim.failure = Some(failure);
            }
            ActionKind::Stop => {
                // Do not fence a node for a service that still runs well. If the service had failed before, `onFail` of
                // the stop decides.
                let had_failed = claim.failure.as_ref().is_some_and(|failure| failure.kind != FailureKind::NotRun);
                let on_fail = self
                    .definitions
                    .get(&claim.definition)
                    .map(|definition| on_fail_policy(definition, report.action, claim.role));
                let needs_fencing = had_failed && on_fail == Some(OnFail::Fence) && may_fence;
                claim.failure = Some(ClaimFailure { fence: needs_fencing, ..failure });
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
        claim.changed_at = ctx.index;
    }

    /// Records a failed operation in the claim and its history, as the `onFail` of that operation says.
    fn record_failure(&mut self, ctx: &mut ApplyContext<'_>, report: &OperationReport, kind: FailureKind) {
        let max_chars = self.max_failure_chars();
        let key = &report.key;
        let (now_ms, failure_ms) = (self.now_ms, self.failure_time_ms());
        let max_pause_ms = self.max_start_retry_pause_ms();
        let may_fence = self.is_started_or_adopted(key);
        let Some(claim) = self.claims.get_mut(key) else { return };
        let definition = self.definitions.get(&claim.definition);
        let on_fail =
            definition.map_or(OnFail::Restart, |definition| on_fail_policy(definition, report.action, claim.role));
        let failure_message = failure_text(report, kind, max_chars);
        ctx.emit_claim_event(EventKind::Failed, key, failure_event_text(report, kind, max_chars));

        let history =
            self.history.entry(key.clone()).or_insert_with(|| OperationHistory::new(report.action, report.status));
        history.fail_count = history.fail_count.saturating_add(1);
        history.last_failure_ms = failure_ms;
        history.last_failure = failure_message.clone();
        if matches!(report.action, ActionKind::Start | ActionKind::MigrateFrom) && on_fail != OnFail::Ignore {
            history.ban_after_failed_start(now_ms, max_pause_ms);
        }
        let mut failure = ClaimFailure::new(report.action, kind, ctx.at_ms, failure_message);
        if report.action == ActionKind::Stop {
            failure.fence = on_fail == OnFail::Fence && may_fence;
            failure.blocked = !failure.fence;
            claim.failure = Some(failure);
            claim.changed_at = ctx.index;
            return;
        }
        match on_fail {
            // As in Pacemaker, an ignored failure counts as success. The next monitor shows the real condition, and the
            // monitor's own `onFail` applies to it. A failed demotion is not ignored: the cluster would promote a
            // second replica.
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
                    self.forget_previous_primary(&key.instance.resource);
                    return;
                }
                ActionKind::Demote | ActionKind::Reload | ActionKind::MigrateTo | ActionKind::MigrateFrom => {}
                ActionKind::Probe | ActionKind::Monitor | ActionKind::Stop | ActionKind::Notify => return,
            },
            OnFail::Restart => {}
            OnFail::Block => failure.blocked = true,
            OnFail::Stop => history.stopped = true,
            OnFail::Demote => history.demoted = true,
            OnFail::Standby => history.standby = true,
            OnFail::Fence => failure.fence = may_fence,
            OnFail::Move => history.moved = true,
        }
        claim.failure = Some(failure.clone());
        claim.changed_at = ctx.index;
        if matches!(report.action, ActionKind::MigrateTo | ActionKind::MigrateFrom) {
            self.fail_other_migration_claim(ctx, key, &failure);
        } else if !matches!(on_fail, OnFail::Block | OnFail::Stop) {
            self.fence_for_blocked_recovery(key);
        }
    }
}

impl OperationReport {
    /// How long the text of a report about this claim may be, so that the failure message holds all of it.
    pub fn max_text_chars(state: &State, key: &ClaimKey) -> usize {
        let outcome = format!("{}: ", describe_failure(FailureKind::NotInstalled));
        let longest_prefix = FailureText { action: ActionKind::MigrateFrom, outcome: &outcome }.format(key);
        state.max_failure_chars().saturating_sub(longest_prefix.chars().count())
    }
}

impl Claim {
    /// Sets the phase to `Running` after a successful operation.
    fn mark_running(&mut self, ctx: &ApplyContext<'_>) {
        self.phase = Phase::Running;
        self.changed_at = ctx.index;
        self.since_ms = ctx.at_ms;
    }
}

/// Whether the phase of a claim allows a report of this action.
fn is_expected_action(action: ActionKind, claim: &Claim) -> bool {
    match action {
        ActionKind::Start => claim.phase == Phase::Starting,
        ActionKind::MigrateTo => claim.phase == Phase::MigratingTo && claim.failure.is_none(),
        ActionKind::MigrateFrom => claim.phase == Phase::MigratingFrom && claim.failure.is_none(),
        ActionKind::Promote => claim.phase == Phase::Promoting,
        ActionKind::Demote => claim.phase == Phase::Demoting,
        ActionKind::Stop => claim.phase == Phase::Stopping,
        ActionKind::Monitor | ActionKind::Probe => true,
        ActionKind::Reload => claim.phase == Phase::Reloading,
        ActionKind::Notify => false,
    }
}

/// The kind of failure that a report shows. None: it shows success.
fn failure_kind_of(report: &OperationReport, claim: &Claim) -> Option<FailureKind> {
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
            // The claim has the promoted role, but the monitor finds the instance unpromoted. Somebody has demoted it
            // by hand.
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

/// The one-line description of a failed action, as the state stores it.
fn failure_text(report: &OperationReport, kind: FailureKind, max_chars: usize) -> String {
    let outcome = format!("{}: {}", describe_failure(kind), report.text);
    let failure_message = FailureText { action: report.action, outcome: &outcome }.format(&report.key);
    truncate(&failure_message, max_chars)
}

/// The sentence of the event about a failed action. Unlike [`failure_text`], nothing parses it.
fn failure_event_text(report: &OperationReport, kind: FailureKind, max_chars: usize) -> String {
    let ClaimKey { instance, node } = &report.key;
    let action = match report.action {
        ActionKind::MigrateTo => format!("live migration of {instance} from {node}"),
        ActionKind::MigrateFrom => format!("live migration of {instance} to {node}"),
        action @ (ActionKind::Start
        | ActionKind::Stop
        | ActionKind::Promote
        | ActionKind::Demote
        | ActionKind::Reload
        | ActionKind::Monitor
        | ActionKind::Probe
        | ActionKind::Notify) => format!("{action} of {instance} on {node}"),
    };
    let summary = match kind {
        FailureKind::Died => format!("{instance} stopped unexpectedly on {node}"),
        FailureKind::Failed => format!("{action} failed"),
        FailureKind::TimedOut => format!("{action} timed out"),
        FailureKind::NotInstalled if report.text.trim().is_empty() => format!("{action} failed (not installed)"),
        FailureKind::NotInstalled => format!("{action} was not possible"),
        FailureKind::Unknown => format!("{action} ended with an unknown result"),
        FailureKind::NotRun => format!("{action} could not be run"),
    };
    let output = truncate(report.text.trim(), max_chars);
    summary + &reason_suffix(&hafen_model::compat::with_node_name(&output, &report.key.node))
}

/// The `onFail` policy that the manifest sets for this action and role.
pub(crate) fn on_fail_policy(definition: &InstanceDefinition, action: ActionKind, role: Role) -> OnFail {
    let operation = definition.resource.operations.get(&OpName::for_action(action, role));
    operation.map_or(OnFail::Restart, |operation| operation.on_fail)
}

fn describe_failure(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::Died => "found it not running",
        FailureKind::Failed => "failed",
        FailureKind::TimedOut => "timed out",
        FailureKind::NotInstalled => hafen_model::compat::NOT_INSTALLED_OUTCOME,
        FailureKind::Unknown => "has an unknown outcome",
        FailureKind::NotRun => "was not run",
    }
}
