//! The operations of a primitive: interval, timeout, and the consequence of a failure.
//!
//! Input: its `op` elements, those of its template, and `op_defaults`. Output: a list of [`CibOperation`]s, and the
//! same as operations of the spec. An attribute of the `op` takes precedence over its meta-attributes, and those over
//! `op_defaults` (Pacemaker Explained, "Operation Properties").
//!
//! Deliberately absent: the judgement of failures (see `history`).

use super::constraints::parse_role;
use super::options::{IdResolver, NvPairs, to_owned_map};
use super::resources::inherit;
use super::rules::{CibRuleInput, OpFacts};
use crate::loss::LossCollector;
use crate::values::{parse_bool, parse_duration_ms};
use crate::xml::XmlElement;
use hafen_model::{
    CHECK_LEVEL_VARIABLE, DeepMonitor, MonitorDepths, OnFail, OpName, OperationSettings, Role, duration,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// Pacemaker's default, which need not be that of manifests.
const DEFAULT_TIMEOUT_MS: u64 = 20_000;

/// One operation of a primitive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CibOperation {
    pub name: String,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// Only for the promoted role.
    pub for_promoted: bool,
    /// A monitor for nodes where the resource should be stopped (`role="Stopped"`).
    pub for_stopped: bool,
    /// `None` if the CIB does not set it.
    pub on_fail: Option<OnFail>,
    pub enabled: bool,
    /// The check level of a monitor (`OCF_CHECK_LEVEL`): its own parameter, or else that of the resource.
    pub depth: Option<u32>,
    /// Parameters that only this operation gets.
    pub params: BTreeMap<String, String>,
}

/// The operations of a primitive, followed by those of its template that it does not override.
pub(crate) fn read_ops<'a>(
    ids: &IdResolver<'a>,
    el: XmlElement<'a>,
    template: Option<XmlElement<'a>>,
    defaults: Option<XmlElement<'a>>,
    rule_input: &CibRuleInput<'_>,
    fencing_enabled: bool,
    params: &NvPairs<'_>,
) -> Vec<CibOperation> {
    let mut ops: Vec<CibOperation> = Vec::new();
    let depth = check_depth_in(params);
    for owner in [Some(el), template].into_iter().flatten() {
        let is_inherited = owner.index() != el.index();
        let operation_blocks = owner.children_named("operations").filter_map(|operations| ids.resolve(operations));
        for op in
            operation_blocks.flat_map(|operations| operations.children_named("op")).filter_map(|op| ids.resolve(op))
        {
            let mut op = read_op(ids, op, defaults, rule_input, fencing_enabled);
            op.depth = if op.name == "monitor" { op.depth.or(depth) } else { None };
            let is_overridden =
                is_inherited && ops.iter().any(|other| other.name == op.name && other.interval_ms == op.interval_ms);
            if !is_overridden {
                ops.push(op);
            }
        }
    }
    ops
}

/// The value of `OCF_CHECK_LEVEL` among these parameters, if it is a number.
pub(crate) fn check_depth_in(params: &NvPairs<'_>) -> Option<u32> {
    params.get(CHECK_LEVEL_VARIABLE).and_then(|depth| depth.trim().parse().ok())
}

/// The settings of an `op` element. Its attributes take precedence over `values`.
struct OpSettings<'a> {
    el: XmlElement<'a>,
    values: NvPairs<'a>,
}

impl<'a> OpSettings<'a> {
    fn get(&self, name: &str) -> Option<&'a str> {
        self.el.attr(name).or_else(|| self.values.get(name).copied())
    }
}

fn read_op<'a>(
    ids: &IdResolver<'a>,
    el: XmlElement<'a>,
    defaults: Option<XmlElement<'a>>,
    rule_input: &CibRuleInput<'_>,
    fencing_enabled: bool,
) -> CibOperation {
    let name = el.attr("name").unwrap_or("");
    let instance_attrs = ids.block_values(el, "instance_attributes", rule_input);
    let mut settings = OpSettings { el, values: ids.block_values(el, "meta_attributes", rule_input) };
    inherit(&mut settings.values, &instance_attrs);
    // The rules in `op_defaults` may ask for the interval, so it cannot come from there.
    let interval_ms = settings.get("interval").and_then(parse_duration_ms).unwrap_or(0);
    inherit(&mut settings.values, &op_defaults(ids, defaults, rule_input, name, interval_ms));
    let role = settings.get("role");
    let for_promoted = parse_role(role) == Some(Role::Promoted);
    CibOperation {
        name: name.to_owned(),
        interval_ms,
        timeout_ms: settings.get("timeout").and_then(parse_duration_ms).unwrap_or(DEFAULT_TIMEOUT_MS),
        for_promoted,
        for_stopped: role.is_some_and(|role| role.eq_ignore_ascii_case("stopped")),
        on_fail: settings
            .get("on-fail")
            .and_then(|text| parse_on_fail(text, name, interval_ms, for_promoted, fencing_enabled)),
        enabled: settings.get("enabled").and_then(parse_bool).unwrap_or(true),
        depth: check_depth_in(&instance_attrs),
        params: to_owned_map(&instance_attrs),
    }
}

/// The settings that `op_defaults` contains for an operation.
pub(crate) fn op_defaults<'a>(
    ids: &IdResolver<'a>,
    defaults: Option<XmlElement<'a>>,
    rule_input: &CibRuleInput<'_>,
    name: &str,
    interval_ms: u64,
) -> NvPairs<'a> {
    let rule_input = CibRuleInput { op: Some(OpFacts { name, interval_ms }), ..*rule_input };
    defaults.map(|el| ids.block_values(el, "meta_attributes", &rule_input)).unwrap_or_default()
}

/// Parses `on-fail`. Returns `None` if this operation does not allow the value, so that the default applies.
pub(crate) fn parse_on_fail(
    text: &str,
    name: &str,
    interval_ms: u64,
    for_promoted: bool,
    fencing_enabled: bool,
) -> Option<OnFail> {
    Some(match text {
        "ignore" | "nothing" => OnFail::Ignore,
        "block" => OnFail::Block,
        "stop" => OnFail::Stop,
        "restart" | "restart-container" => OnFail::Restart,
        "standby" if name != "stop" => OnFail::Standby,
        "fence" if fencing_enabled => OnFail::Fence,
        "fence" if name == "stop" => OnFail::Block,
        "fence" => OnFail::Stop,
        "migrate" => OnFail::Move,
        "demote" if name == "promote" || (name == "monitor" && for_promoted && interval_ms > 0) => OnFail::Demote,
        _ => return None,
    })
}

/// The default consequence of a failure.
pub(crate) fn default_on_fail(name: &str, fencing_enabled: bool) -> OnFail {
    match name {
        "stop" if fencing_enabled => OnFail::Fence,
        "stop" => OnFail::Block,
        _ => OnFail::Restart,
    }
}

/// The operations in the form of the spec. Start, stop and monitor are always included.
pub(crate) fn to_spec_operations(ops: &[CibOperation], fencing_enabled: bool) -> BTreeMap<OpName, OperationSettings> {
    let mut spec_operations = BTreeMap::new();
    for (name, op_name) in [(OpName::Start, "start"), (OpName::Stop, "stop"), (OpName::Monitor, "monitor")] {
        let timeout = Duration::from_millis(DEFAULT_TIMEOUT_MS);
        spec_operations.insert(
            name,
            OperationSettings { interval: Duration::ZERO, timeout, on_fail: default_on_fail(op_name, fencing_enabled) },
        );
    }
    for (name, op) in select_operations(ops).regular {
        let is_recurring = matches!(name, OpName::Monitor | OpName::MonitorPromoted);
        let interval = Duration::from_millis(if is_recurring { op.interval_ms } else { 0 });
        let on_fail = op.on_fail.unwrap_or_else(|| default_on_fail(&op.name, fencing_enabled));
        spec_operations
            .insert(name, OperationSettings { interval, timeout: Duration::from_millis(op.timeout_ms), on_fail });
    }
    spec_operations
}

/// The check levels of the monitors.
pub(crate) fn monitor_depths(ops: &[CibOperation]) -> MonitorDepths {
    let selected = select_operations(ops);
    MonitorDepths {
        monitor: selected.regular.get(&OpName::Monitor).and_then(|op| op.depth),
        monitor_promoted: selected.regular.get(&OpName::MonitorPromoted).and_then(|op| op.depth),
        deep: selected.deep.map(|op| DeepMonitor {
            interval: Duration::from_millis(op.interval_ms),
            timeout: Duration::from_millis(op.timeout_ms),
            depth: op.effective_depth(),
        }),
    }
}

/// The operations that a manifest can express.
struct SelectedOperations<'o> {
    regular: BTreeMap<OpName, &'o CibOperation>,
    deep: Option<&'o CibOperation>,
}

/// Selects the first operation of each name. Among monitors the lowest check level wins, and the first monitor with a
/// higher level becomes the deep monitor.
fn select_operations(ops: &[CibOperation]) -> SelectedOperations<'_> {
    let enabled_ops = ops.iter().filter(|op| op.enabled);
    let mut regular: BTreeMap<OpName, &CibOperation> = BTreeMap::new();
    for op in enabled_ops.clone() {
        let Some(name) = op.op_name() else { continue };
        if regular.get(&name).is_none_or(|selected| op.selection_key() < selected.selection_key()) {
            regular.insert(name, op);
        }
    }
    let Some(monitor) = regular.get(&OpName::Monitor) else { return SelectedOperations { regular, deep: None } };
    let mut recurring_monitors = enabled_ops.filter(|op| op.interval_ms > 0 && op.op_name() == Some(OpName::Monitor));
    let deep = recurring_monitors.find(|op| op.effective_depth() > monitor.effective_depth());
    SelectedOperations { regular, deep }
}

impl CibOperation {
    /// Of the operations with one name, that with the lowest key is selected. A monitor without an interval comes
    /// last, because it only has the settings of probes.
    fn selection_key(&self) -> (bool, u32) {
        (self.interval_ms == 0, self.effective_depth())
    }

    /// The depth that an agent assumes.
    fn effective_depth(&self) -> u32 {
        self.depth.unwrap_or(0)
    }

    /// The name of the operation in a manifest, or `None` if manifests cannot express it.
    fn op_name(&self) -> Option<OpName> {
        Some(match self.name.as_str() {
            "start" => OpName::Start,
            "stop" => OpName::Stop,
            "monitor" if self.for_stopped => return None,
            "monitor" if self.for_promoted => OpName::MonitorPromoted,
            "monitor" => OpName::Monitor,
            "promote" => OpName::Promote,
            "demote" => OpName::Demote,
            "notify" => OpName::Notify,
            "migrate_to" => OpName::MigrateTo,
            "migrate_from" => OpName::MigrateFrom,
            "reload" | "reload-agent" => OpName::Reload,
            _ => return None,
        })
    }
}

/// Reports the operations of the primitive `el` that a manifest cannot express.
pub(crate) fn report_dropped_operations(el: XmlElement<'_>, ops: &[CibOperation], losses: &mut LossCollector) {
    let SelectedOperations { regular, deep } = select_operations(ops);
    for op in ops.iter().filter(|op| op.enabled) {
        let interval = duration::format(Duration::from_millis(op.interval_ms));
        if op.name != "monitor" && op.params.contains_key(CHECK_LEVEL_VARIABLE) {
            losses
                .add_harmless(el, format!("only monitors have a depth: not `{CHECK_LEVEL_VARIABLE}` of `{}`", op.name));
        }
        let Some(selected) = op.op_name().and_then(|name| regular.get(&name)) else {
            if op.for_stopped {
                let message = format!("copies that are to be stopped are not watched: no monitor every {interval}");
                losses.add_harmless(el, message);
            }
            continue;
        };
        if std::ptr::eq(*selected, op) {
            continue;
        }
        // The `on-fail` of this operation is lost, which matters if it differs from that of the selected one.
        let changes_plan = selected.on_fail != op.on_fail;
        if deep.is_some_and(|deep| std::ptr::eq(deep, op)) {
            if changes_plan {
                let message = format!("the deep monitor of every {interval} has the `on-fail` of the other monitor");
                losses.add_significant(el, message);
            }
            continue;
        }
        let message = if deep.is_some() && op.effective_depth() > selected.effective_depth() {
            format!("one deep monitor is kept, the first: not that of every {interval}")
        } else {
            format!("one {} of each role is kept, the first: not that of every {interval}", op.name)
        };
        if changes_plan {
            losses.add_significant(el, message);
        } else {
            losses.add_harmless(el, message);
        }
    }
}
