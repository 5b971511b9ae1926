//! The operations of a primitive: interval, timeout, and the consequence of a failure.
//!
//! Input: its `op` elements, those of its template, and `op_defaults`. Output: a list of [`CibOperation`]s, and the same as
//! operations of the spec. The first of these that has a setting decides: an attribute of the `op`, its
//! meta-attributes, `op_defaults` (Pacemaker Explained, "Operation Properties").
//!
//! Deliberately absent: the judgement of failures (see `history`).

use super::options::{IdResolver, NvPairs};
use super::rules::{CibRuleInput, OpFacts};
use crate::values::{parse_bool, parse_duration_ms};
use crate::xml::XmlElement;
use hafen_model::{CHECK_LEVEL_VARIABLE, DeepMonitor, MonitorDepths, OnFail, OpName, OperationSettings, duration};
use std::collections::BTreeMap;
use std::time::Duration;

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
    /// None: the CIB does not set it.
    pub on_fail: Option<OnFail>,
    pub enabled: bool,
    /// How deeply a monitor looks: its own parameter, or else that of the resource.
    pub depth: Option<u32>,
    /// Parameters that only this operation gets.
    pub params: BTreeMap<String, String>,
}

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
            op.depth = op.depth.or(depth).filter(|_| op.name == "monitor");
            let is_same_op = |other: &CibOperation| (&other.name, other.interval_ms) == (&op.name, op.interval_ms);
            if !is_inherited || !ops.iter().any(is_same_op) {
                ops.push(op);
            }
        }
    }
    ops
}

/// The depth of monitors among these parameters. None: there is none, or it is no number.
pub(crate) fn check_depth_in(params: &NvPairs<'_>) -> Option<u32> {
    params.get(CHECK_LEVEL_VARIABLE).and_then(|depth| depth.trim().parse().ok())
}

fn read_op<'a>(
    ids: &IdResolver<'a>,
    el: XmlElement<'a>,
    defaults: Option<XmlElement<'a>>,
    rule_input: &CibRuleInput<'_>,
    fencing_enabled: bool,
) -> CibOperation {
    let name = el.attr("name").unwrap_or("");
    let meta = ids.block_values(el, "meta_attributes", rule_input);
    let instance_attrs = ids.block_values(el, "instance_attributes", rule_input);
    let explicit_value =
        |key: &str| el.attr(key).or_else(|| meta.get(key).or_else(|| instance_attrs.get(key)).copied());
    let interval_ms = explicit_value("interval").and_then(parse_duration_ms).unwrap_or(0);
    let default_values = op_defaults(ids, defaults, rule_input, name, interval_ms);
    let value_of = |key: &str| explicit_value(key).or_else(|| default_values.get(key).copied());
    let for_promoted =
        value_of("role").is_some_and(|role| matches!(role.to_lowercase().as_str(), "promoted" | "master"));
    CibOperation {
        name: name.to_owned(),
        interval_ms,
        timeout_ms: value_of("timeout").and_then(parse_duration_ms).unwrap_or(DEFAULT_TIMEOUT_MS),
        for_promoted,
        for_stopped: value_of("role").is_some_and(|role| role.eq_ignore_ascii_case("stopped")),
        on_fail: value_of("on-fail")
            .and_then(|text| parse_on_fail(text, name, interval_ms, for_promoted, fencing_enabled)),
        enabled: value_of("enabled").and_then(parse_bool).unwrap_or(true),
        depth: check_depth_in(&instance_attrs),
        params: instance_attrs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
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

/// The consequence of a failure. None: the value is not allowed here, so the default counts.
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
    match (name, fencing_enabled) {
        ("stop", true) => OnFail::Fence,
        ("stop", false) => OnFail::Block,
        (_, _) => OnFail::Restart,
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

/// How deeply the monitors look.
pub(crate) fn monitor_depths(ops: &[CibOperation]) -> MonitorDepths {
    let selected = select_operations(ops);
    let depth_of = |name| selected.regular.get(&name).and_then(|op| op.depth);
    MonitorDepths {
        monitor: depth_of(OpName::Monitor),
        monitor_promoted: depth_of(OpName::MonitorPromoted),
        deep: selected.deep.map(|op| DeepMonitor {
            interval: Duration::from_millis(op.interval_ms),
            timeout: Duration::from_millis(op.timeout_ms),
            depth: op.effective_depth(),
        }),
    }
}

/// The operations for which a manifest has a place.
struct SelectedOperations<'o> {
    regular: BTreeMap<OpName, &'o CibOperation>,
    deep: Option<&'o CibOperation>,
}

/// Of several operations of one name the first one counts. Of several monitors it is the first of those that look least
/// deeply, and the first that looks deeper is the deep one.
fn select_operations(ops: &[CibOperation]) -> SelectedOperations<'_> {
    let enabled_ops = || ops.iter().filter(|op| op.enabled).filter_map(|op| Some((op.op_name()?, op)));
    let mut regular: BTreeMap<OpName, &CibOperation> = BTreeMap::new();
    for (name, op) in enabled_ops() {
        // A monitor without an interval only has the settings of probes.
        let rank = |op: &CibOperation| (op.interval_ms == 0, op.effective_depth());
        if regular.get(&name).is_none_or(|first| rank(op) < rank(first)) {
            regular.insert(name, op);
        }
    }
    let min_depth = regular.get(&OpName::Monitor).map(|op| op.effective_depth());
    let is_deep = |(name, op): &(OpName, &CibOperation)| {
        *name == OpName::Monitor
            && op.interval_ms > 0
            && min_depth.is_some_and(|min_depth| op.effective_depth() > min_depth)
    };
    let deep = enabled_ops().find(is_deep).map(|(_, op)| op);
    SelectedOperations { regular, deep }
}

impl CibOperation {
    /// The depth that an agent assumes.
    fn effective_depth(&self) -> u32 {
        self.depth.unwrap_or(0)
    }

    /// The name of the operation in a manifest; None: manifests do not have it.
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

/// The operations of a primitive that are left out, and whether each of them can change a plan.
pub(crate) fn dropped_operations(ops: &[CibOperation]) -> Vec<(String, bool)> {
    let SelectedOperations { regular, deep } = select_operations(ops);
    let mut dropped = Vec::new();
    for op in ops.iter().filter(|op| op.enabled) {
        let interval = duration::format(Duration::from_millis(op.interval_ms));
        if op.name != "monitor" && op.params.contains_key(CHECK_LEVEL_VARIABLE) {
            dropped.push((format!("only monitors have a depth: not `{CHECK_LEVEL_VARIABLE}` of `{}`", op.name), false));
        }
        let Some(first) = op.op_name().and_then(|name| regular.get(&name)) else {
            if op.for_stopped {
                dropped.push((
                    format!("copies that are to be stopped are not watched: no monitor every {interval}"),
                    false,
                ));
            }
            continue;
        };
        // The `on-fail` of this operation is lost, which matters if it differs from that of the first one.
        let changes_plan = first.on_fail != op.on_fail;
        if std::ptr::eq(*first, op) {
            continue;
        }
        if !deep.is_some_and(|deep| std::ptr::eq(deep, op)) {
            let message = match op.effective_depth() > first.effective_depth() && deep.is_some() {
                true => format!("one deep monitor is kept, the first: not that of every {interval}"),
                false => format!("one {} of each role is kept, the first: not that of every {interval}", op.name),
            };
            dropped.push((message, changes_plan));
        } else if changes_plan {
            let message = format!("the deep monitor of every {interval} has the `on-fail` of the other monitor");
            dropped.push((message, true));
        }
    }
    dropped
}
