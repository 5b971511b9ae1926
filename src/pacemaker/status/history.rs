//! Reads the operation history of one resource on one node: whether it runs there, in which role, and what failed.
//!
//! The `lrm_rsc_op` entries of one `lrm_resource` are condensed into a [`OperationHistorySummary`].
//!
//! Semantics as in Pacemaker Explained, "Action history", and Pacemaker Administration, "agents": the entries are read
//! in the order of their calls. An unexpected result is a failure, and `on-fail` decides its consequence. A later
//! successful operation clears some kinds of failure.
//!
//! Each history covers one node only. The module `migrations` combines what the two nodes of a live migration report.

use super::codes::{OpStatus, ocf};
use crate::config::fence_devices::FENCER_PARAM_PREFIX;
use crate::config::nvpairs::NvPairs;
use crate::config::operations::{CibOperation, default_on_fail};
use crate::xml::XmlElement;
use hafen_model::{ActionKind, ExecStatus, OnFail, Role};
use hafen_state::FailureKind;
use std::collections::BTreeMap;

/// The state of one resource on one node, derived from its operation history (`lrm_resource`).
#[derive(Debug, Clone)]
pub(crate) struct OperationHistorySummary<'a> {
    /// The role in which the resource runs on this node. `None` if it is stopped.
    pub role: Option<Role>,
    /// Whether the history shows the state of the resource at all. If not, the resource still needs a probe.
    pub is_resource_state_known: bool,
    pub pending_action: Option<ActionKind>,
    /// A failure that no later successful operation has cleared, with its consequence.
    pub failure: Option<FailedHistoryOperation>,
    /// Whether a failure bans the resource from this node, regardless of the fail count.
    pub is_banned: bool,
    /// Whether a fatal failure bans the resource from all nodes.
    pub is_banned_everywhere: bool,
    /// Whether a probe found that the agent, or software that it needs, is not installed on the node.
    pub is_not_installed: bool,
    /// Whether the history has a failure of an operation with `on-fail=ignore`.
    pub has_ignored_failure: bool,
    /// The latest live migration from or to this node. `None` if there is none, or if a later entry, such as a start,
    /// superseded it.
    pub migration: Option<MigrationRecord<'a>>,
    /// The action and the result of the latest finished operation.
    pub last_result: (ActionKind, ExecStatus),
    /// When the resource started or last changed its state, in seconds since 1970.
    pub changed_at_secs: i64,
    /// Whether the history contains an operation other than a probe.
    pub has_non_probe_operation: bool,
    /// Whether the running resource needs a restart or a reload to get the configured parameters. `None` if its
    /// parameters are up to date.
    pub action_for_changed_params: Option<ActionForChangedParams>,
}

/// What is necessary to apply changed parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ActionForChangedParams {
    Restart,
    Reload,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FailedHistoryOperation {
    pub action: ActionKind,
    pub kind: FailureKind,
    pub on_fail: OnFail,
    /// The exit code of the agent.
    pub rc: i32,
    pub timestamp_secs: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MigrationRecord<'a> {
    pub peer: &'a str,
    pub is_outgoing: bool,
    pub status: MigrationStatus,
    pub timestamp_secs: i64,
}

/// The result of one node's part of a live migration: its `migrate_to` or its `migrate_from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MigrationStatus {
    Pending,
    Succeeded,
    Failed,
}

/// The configuration that is needed to interpret an operation history.
#[derive(Clone, Copy)]
pub(crate) struct OperationHistoryContext<'c> {
    pub operations: &'c [CibOperation],
    pub is_fencing_enabled: bool,
    pub is_promotable: bool,
    pub is_fence_device: bool,
    /// Whether the resource runs in a container or is a remote connection. Its failure is then recovered by restarting
    /// the container or by fencing the remote node.
    pub recovers_via_container: bool,
    /// Whether the resource is unmanaged. If a monitor finds an unmanaged resource stopped, that is no failure.
    pub is_unmanaged: bool,
    /// The configured parameters of the resource, to detect changes since its start. `None` skips that check.
    pub params: Option<&'c NvPairs<'c>>,
    /// The cutoff of `failure-timeout`, in seconds since 1970. Failures at or before this time have expired.
    pub failure_expiry_cutoff_secs: Option<i64>,
}

impl OperationHistoryContext<'_> {
    /// Whether Pacemaker's fencer reads this parameter of the resource itself, instead of passing it to the agent.
    fn is_fencer_param(&self, name: &str) -> bool {
        self.is_fence_device && name.starts_with(FENCER_PARAM_PREFIX)
    }
}

/// One `lrm_rsc_op` entry of a history.
struct LrmOperation<'a> {
    element: XmlElement<'a>,
    action: ActionKind,
    interval_ms: u64,
    call_id: i64,
    op_status: OpStatus,
    rc: i32,
    expected_rc: Option<i32>,
    timestamp_secs: i64,
}

impl LrmOperation<'_> {
    /// Whether the agent ran to its end, so that its exit code counts.
    fn agent_ran_to_completion(&self) -> bool {
        matches!(self.op_status, OpStatus::Done | OpStatus::Error)
    }

    /// The exit code by which the entry is judged. A degraded resource counts as running.
    fn effective_rc(&self) -> i32 {
        match self.rc {
            // If the agent could not be executed properly, its exit code does not mean success.
            ocf::SUCCESS | ocf::DEGRADED if !self.agent_ran_to_completion() => ocf::ERR_GENERIC,
            ocf::DEGRADED => ocf::SUCCESS,
            ocf::DEGRADED_PROMOTED => ocf::RUNNING_PROMOTED,
            rc => rc,
        }
    }

    fn is_start(&self) -> bool {
        matches!(self.action, ActionKind::Start | ActionKind::MigrateFrom)
    }

    /// The name of the operation in the CIB.
    fn name(&self) -> &str {
        self.element.attr("operation").unwrap_or("")
    }

    /// The configured operation with the same name and interval. The settings of a recurring monitor therefore do not
    /// apply to a probe.
    fn configured_op<'c>(&self, context: &OperationHistoryContext<'c>) -> Option<&'c CibOperation> {
        let name = self.name();
        context.operations.iter().find(|op| op.name == name && op.interval_ms == self.interval_ms)
    }

    /// Whether the operation would fail again on this node.
    fn is_hard_error(&self) -> bool {
        matches!(self.op_status, OpStatus::NotSupported | OpStatus::ErrorHard | OpStatus::NotInstalled)
            || matches!(self.rc, ocf::ERR_ARGS | ocf::ERR_PERM | ocf::ERR_INSTALLED)
            || (self.rc == ocf::ERR_UNIMPLEMENTED && self.action != ActionKind::Monitor)
    }
}

fn parse_or_default<T: std::str::FromStr + Default>(text: Option<&str>) -> T {
    text.and_then(|text| text.trim_ascii().parse().ok()).unwrap_or_default()
}

/// Extracts the expected exit code from a `transition-key`, which has the form `ACTION:GRAPH:EXPECTED_RC:UUID`.
fn parse_expected_rc(key: &str) -> Option<i32> {
    let mut colon_offsets = key.bytes().enumerate().filter(|(_, byte)| *byte == b':').map(|(index, _)| index);
    key[colon_offsets.nth(1)? + 1..colon_offsets.next()?].parse().ok()
}

/// Reads an `lrm_rsc_op` entry. Returns `None` if its operation does not affect the state of the resource.
fn read_lrm_operation(element: XmlElement<'_>) -> Option<LrmOperation<'_>> {
    let interval_ms = parse_or_default(element.attr("interval"));
    let action = match element.attr("operation")? {
        "monitor" if interval_ms == 0 => ActionKind::Probe,
        "monitor" | "asyncmon" => ActionKind::Monitor,
        "start" => ActionKind::Start,
        "stop" => ActionKind::Stop,
        "promote" => ActionKind::Promote,
        "demote" => ActionKind::Demote,
        "migrate_to" => ActionKind::MigrateTo,
        "migrate_from" => ActionKind::MigrateFrom,
        _ => return None,
    };
    let call_id = parse_or_default(element.attr("call-id"));
    let timestamp_secs = parse_or_default(element.attr("last-rc-change"));
    let op_status = OpStatus::from_code(parse_or_default(element.attr("op-status")));
    let rc = parse_or_default(element.attr("rc-code"));
    let expected_rc = element.attr("transition-key").and_then(parse_expected_rc);
    Some(LrmOperation { element, action, interval_ms, call_id, op_status, rc, expected_rc, timestamp_secs })
}

/// The entries of a history, oldest first.
fn read_lrm_operations<'a>(resource: XmlElement<'a>) -> Vec<LrmOperation<'a>> {
    let mut entries: Vec<LrmOperation<'a>> =
        resource.children_named("lrm_rsc_op").filter_map(read_lrm_operation).collect();
    // Sort by call id. A pending operation has a negative call id, and is the newest. A recurring operation and the
    // entry of its last failure share one call id, so the timestamp breaks ties.
    entries.sort_by_key(|entry| (if entry.call_id < 0 { i64::MAX } else { entry.call_id }, entry.timestamp_secs));
    entries
}

pub(crate) fn read_history<'a>(
    resource: XmlElement<'a>,
    context: &OperationHistoryContext<'_>,
) -> OperationHistorySummary<'a> {
    let mut summary = OperationHistorySummary {
        role: None,
        is_resource_state_known: false,
        pending_action: None,
        failure: None,
        is_banned: false,
        is_banned_everywhere: false,
        has_ignored_failure: false,
        is_not_installed: false,
        migration: None,
        last_result: (ActionKind::Probe, ExecStatus::Exited(ocf::SUCCESS)),
        changed_at_secs: 0,
        has_non_probe_operation: false,
        action_for_changed_params: None,
    };
    let entries = read_lrm_operations(resource);
    for entry in &entries {
        summary.apply_lrm_operation(entry, context);
    }
    if summary.role.is_some() {
        summary.action_for_changed_params = detect_param_change(&entries, context);
    }
    summary
}

/// Compares the parameters that the resource was started with with the configured ones, by their digest (Pacemaker
/// Explained, `op-digest`).
fn detect_param_change(
    entries: &[LrmOperation<'_>],
    context: &OperationHistoryContext<'_>,
) -> Option<ActionForChangedParams> {
    let params = context.params?;
    let last_start_index =
        entries.iter().rposition(|entry| entry.is_start() && entry.op_status != OpStatus::Cancelled).unwrap_or(0);
    let mut needed_action = None;
    for entry in &entries[last_start_index..] {
        let has_digest = entry.is_start() || matches!(entry.action, ActionKind::Probe | ActionKind::Promote);
        if !has_digest {
            continue;
        }
        match compare_entry_param_digests(entry, params, context) {
            Some(ActionForChangedParams::Restart) => return Some(ActionForChangedParams::Restart),
            Some(ActionForChangedParams::Reload) => needed_action = Some(ActionForChangedParams::Reload),
            None => {}
        }
    }
    needed_action
}

/// Compares the digests of one entry with the configured parameters.
fn compare_entry_param_digests(
    entry: &LrmOperation<'_>,
    resource_params: &NvPairs<'_>,
    context: &OperationHistoryContext<'_>,
) -> Option<ActionForChangedParams> {
    let op_params = entry.configured_op(context).map(|op| &op.params);
    let mut params = resource_params.values();
    for (name, value) in op_params.into_iter().flatten() {
        params.insert(name, value);
    }
    if digest_matches(entry.element.attr("op-digest"), &params, |_| true) {
        return None;
    }

    // Secret parameters are masked in the CIB and cannot be compared. Parameters that the fencer itself reads are not
    // passed to the fence agent.
    let secret_names: Vec<&str> = entry.element.attr("op-secure-params").unwrap_or("").split_whitespace().collect();
    let has_masked_secret =
        secret_names.iter().any(|name| params.get(name).is_some_and(|value| is_masked_with_asterisks(value)));
    if has_masked_secret
        && digest_matches(entry.element.attr("op-secure-digest"), &params, |name| {
            !context.is_fencer_param(name) && !secret_names.contains(&name)
        })
    {
        return None;
    }

    // A reload is enough only if no parameter changed that forces a restart. Those are the parameters listed in
    // `op-force-restart`, and the parameters set on this operation itself.
    let mut restart_names: Vec<&str> =
        entry.element.attr("op-force-restart").unwrap_or("").split_whitespace().collect();
    restart_names.extend(op_params.into_iter().flat_map(BTreeMap::keys).map(String::as_str));
    let can_reload = entry.op_status != OpStatus::Pending
        && digest_matches(entry.element.attr("op-restart-digest"), &params, |name| restart_names.contains(&name));
    Some(if can_reload { ActionForChangedParams::Reload } else { ActionForChangedParams::Restart })
}

/// Whether `recorded_digest` equals the digest of `params`. Only the parameters whose name passes `is_included` are
/// hashed.
fn digest_matches(
    recorded_digest: Option<&str>,
    params: &BTreeMap<&str, &str>,
    is_included: impl Fn(&str) -> bool,
) -> bool {
    let Some(recorded_digest) = recorded_digest else { return false };
    let included_params = params.iter().filter(|(name, _)| is_included(name));
    recorded_digest == params_digest(included_params.map(|(name, value)| (*name, *value)))
}

/// Whether the CIB shows asterisks instead of the value.
fn is_masked_with_asterisks(value: &str) -> bool {
    !value.is_empty() && value.chars().all(|c| c == '*')
}

/// The digest of parameters in order of their names, computed as Pacemaker does.
fn params_digest<'p>(params: impl Iterator<Item = (&'p str, &'p str)>) -> String {
    use md5::Digest as _;
    let mut text = String::from(" <parameters");
    for (name, value) in params {
        text.push(' ');
        text.push_str(name);
        text.push_str("=\"");
        for c in value.chars() {
            match c {
                '&' => text.push_str("&amp;"),
                '<' => text.push_str("&lt;"),
                '>' => text.push_str("&gt;"),
                '"' => text.push_str("&quot;"),
                c => text.push(c),
            }
        }
        text.push('"');
    }
    text.push_str("/>\n");
    format!("{:032x}", u128::from_be_bytes(md5::Md5::digest(text.as_bytes()).into()))
}

impl<'a> OperationHistorySummary<'a> {
    /// Whether the history has a failure or a ban that must be stored in the state's failure records
    /// (`OperationHistory`).
    pub fn has_failure_to_record(&self) -> bool {
        self.is_banned || self.is_banned_everywhere || self.failure.is_some()
    }

    fn apply_lrm_operation(&mut self, entry: &LrmOperation<'a>, context: &OperationHistoryContext<'_>) {
        if entry.op_status == OpStatus::Cancelled {
            return;
        }
        if entry.op_status == OpStatus::Pending {
            return self.apply_pending_operation(entry, context);
        }
        let is_probe = entry.action == ActionKind::Probe;
        let expected_rc = entry.expected_rc.unwrap_or(if is_probe { ocf::NOT_RUNNING } else { ocf::SUCCESS });
        let exec_status =
            if entry.op_status == OpStatus::TimedOut { ExecStatus::TimedOut } else { ExecStatus::Exited(entry.rc) };
        self.last_result = (entry.action, exec_status);
        let rc = entry.effective_rc();
        let is_unmanaged_and_stopped = context.is_unmanaged && rc == ocf::NOT_RUNNING;
        // An execution error or an error exit code is a failure, even if it equals the expected exit code.
        let is_error =
            !entry.agent_ran_to_completion() || !matches!(rc, ocf::SUCCESS | ocf::NOT_RUNNING | ocf::RUNNING_PROMOTED);
        if !is_error && (rc == expected_rc || is_unmanaged_and_stopped || is_probe) {
            return self.apply_successful_operation(entry, rc);
        }
        if context.failure_expiry_cutoff_secs.is_some_and(|cutoff_secs| entry.timestamp_secs <= cutoff_secs) {
            self.is_resource_state_known = true;
            return;
        }
        if is_probe && (matches!(rc, ocf::ERR_ARGS | ocf::ERR_INSTALLED) || entry.op_status == OpStatus::NotInstalled) {
            // The node lacks what the resource needs, so the resource does not run there.
            self.is_resource_state_known = true;
            self.is_not_installed = true;
            return;
        }
        let on_fail = on_fail_policy_for(entry, context);
        if on_fail == OnFail::Ignore {
            self.has_ignored_failure = true;
            return self.apply_successful_operation(entry, expected_rc);
        }
        self.apply_failed_operation(entry, rc, on_fail, context);
    }

    fn apply_pending_operation(&mut self, entry: &LrmOperation<'a>, context: &OperationHistoryContext<'_>) {
        let active_role = if context.is_promotable { Role::Unpromoted } else { Role::Started };
        match entry.action {
            ActionKind::Start => self.role = Some(active_role),
            ActionKind::Promote => self.role = self.role.or(Some(active_role)),
            ActionKind::MigrateTo => self.record_migration(entry, MigrationStatus::Pending),
            ActionKind::MigrateFrom => {
                self.role = Some(active_role);
                self.record_migration(entry, MigrationStatus::Pending);
            }
            ActionKind::Probe | ActionKind::Monitor | ActionKind::Stop | ActionKind::Demote => return,
            ActionKind::Notify | ActionKind::Reload => return,
        }
        self.is_resource_state_known = true;
        self.pending_action = Some(entry.action);
    }

    /// Records a `migrate_to` or `migrate_from` entry.
    fn record_migration(&mut self, entry: &LrmOperation<'a>, status: MigrationStatus) {
        let is_outgoing = entry.action == ActionKind::MigrateTo;
        let peer = entry.element.attr(if is_outgoing { "migrate_target" } else { "migrate_source" });
        self.migration =
            peer.map(|peer| MigrationRecord { peer, is_outgoing, status, timestamp_secs: entry.timestamp_secs });
    }

    fn apply_successful_operation(&mut self, entry: &LrmOperation<'a>, rc: i32) {
        self.is_resource_state_known = true;
        self.pending_action = None;
        let mut clears_failure = false;
        match entry.action {
            // The exit code says that the resource is stopped, and the caller accepted that as success. The kind of
            // action does not matter.
            _ if rc == ocf::NOT_RUNNING => {
                self.role = None;
                self.migration = None;
                clears_failure = true;
            }
            ActionKind::Probe | ActionKind::Monitor => match rc {
                ocf::RUNNING_PROMOTED => self.role = Some(Role::Promoted),
                _ if self.role.is_none() => self.role = Some(Role::Started),
                _ => clears_failure = self.failure.is_some_and(|failure| failure.action == entry.action),
            },
            ActionKind::Start => {
                self.role = Some(Role::Started);
                self.migration = None;
                self.is_not_installed = false;
                clears_failure = true;
            }
            ActionKind::Stop => {
                self.role = None;
                clears_failure = true;
            }
            ActionKind::Promote => {
                self.role = Some(Role::Promoted);
                clears_failure = true;
            }
            ActionKind::Demote => {
                self.role = Some(Role::Unpromoted);
                clears_failure = self.failure.is_some_and(|failure| failure.on_fail == OnFail::Demote);
            }
            ActionKind::MigrateTo => self.record_migration(entry, MigrationStatus::Succeeded),
            ActionKind::MigrateFrom => {
                self.role = Some(Role::Started);
                self.record_migration(entry, MigrationStatus::Succeeded);
                clears_failure = true;
            }
            ActionKind::Notify | ActionKind::Reload => {}
        }
        if entry.action != ActionKind::Probe {
            self.has_non_probe_operation = true;
        }
        if !matches!(entry.action, ActionKind::Monitor) {
            self.changed_at_secs = entry.timestamp_secs;
        }
        let failure_outlasts_success = self.failure.is_some_and(|failure| match failure.on_fail {
            OnFail::Stop | OnFail::Standby | OnFail::Fence | OnFail::Move => true,
            OnFail::Restart | OnFail::Ignore | OnFail::Block | OnFail::Demote => false,
        });
        if clears_failure && !failure_outlasts_success {
            self.failure = None;
        }
    }

    fn apply_failed_operation(
        &mut self,
        entry: &LrmOperation<'a>,
        rc: i32,
        on_fail: OnFail,
        context: &OperationHistoryContext<'_>,
    ) {
        self.is_resource_state_known = true;
        self.has_non_probe_operation = true;
        self.pending_action = None;
        let active_role = Some(self.role.unwrap_or(Role::Started));
        self.role = match (entry.action, rc) {
            (ActionKind::Promote, _) | (_, ocf::RUNNING_PROMOTED | ocf::FAILED_PROMOTED) if context.is_promotable => {
                Some(Role::Promoted)
            }
            // The demotion failed, and with `on-fail=block` Pacemaker does nothing more, so the resource is still
            // promoted.
            (ActionKind::Demote, _) if on_fail == OnFail::Block => Some(Role::Promoted),
            (ActionKind::Demote, _) => Some(Role::Unpromoted),
            (_, _) => active_role,
        };
        if matches!(entry.action, ActionKind::MigrateTo | ActionKind::MigrateFrom) {
            self.record_migration(entry, MigrationStatus::Failed);
        }
        let kind = match (entry.op_status, rc) {
            (OpStatus::TimedOut, _) => FailureKind::TimedOut,
            (_, ocf::NOT_RUNNING) => FailureKind::Died,
            (_, ocf::ERR_INSTALLED) => FailureKind::NotInstalled,
            (_, _) => FailureKind::Failed,
        };
        if entry.action == ActionKind::Stop {
            // If a stop failed, the resource does not start on this node again.
            self.is_banned = true;
        } else if entry.op_status == OpStatus::ErrorFatal || rc == ocf::ERR_CONFIGURED {
            self.is_banned_everywhere = true;
        } else if entry.is_hard_error() {
            self.is_banned = true;
        }
        let failure =
            FailedHistoryOperation { action: entry.action, kind, on_fail, rc, timestamp_secs: entry.timestamp_secs };
        if self.failure.is_none_or(|previous| on_fail_severity(previous.on_fail) <= on_fail_severity(on_fail)) {
            self.failure = Some(failure);
        }
        self.changed_at_secs = entry.timestamp_secs;
    }
}

/// Ranks the consequences of failures. Of several failures, the one with the strongest consequence counts.
pub(crate) fn on_fail_severity(on_fail: OnFail) -> u8 {
    match on_fail {
        OnFail::Ignore => 0,
        OnFail::Demote => 1,
        OnFail::Restart => 2,
        OnFail::Move => 3,
        OnFail::Block => 4,
        OnFail::Stop => 5,
        OnFail::Standby => 6,
        OnFail::Fence => 7,
    }
}

/// The consequence of a failed operation.
fn on_fail_policy_for(entry: &LrmOperation<'_>, context: &OperationHistoryContext<'_>) -> OnFail {
    if let Some(on_fail) = entry.configured_op(context).and_then(|op| op.on_fail) {
        return on_fail;
    }
    if context.recovers_via_container {
        OnFail::Restart
    } else {
        default_on_fail(entry.name(), context.is_fencing_enabled)
    }
}
