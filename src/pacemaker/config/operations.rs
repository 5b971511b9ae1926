//! The operations of a primitive: interval, timeout, and the consequence of a failure.
//!
//! This module reads the `op` elements of a primitive and of its template into [`CibOperation`]s, and converts those to
//! the operation settings of the spec. An attribute of the `op` takes precedence over its meta-attributes, and those
//! over `op_defaults` (Pacemaker Explained, "Operation Properties").
//!
//! Whether an operation has failed is decided in `status::history`, not here.

use super::constraints::{is_running_role, parse_role};
use super::nvpairs::{NvPairs, to_owned_map};
use super::options::IdRefResolver;
use super::rules::{CibRuleInput, OperationRuleInput};
use crate::omissions::OmissionCollector;
use crate::values::{parse_bool, parse_duration_ms};
use crate::xml::XmlElement;
use hafen_model::{
    CHECK_LEVEL_VARIABLE, DeepMonitor, MonitorDepths, OnFail, OpName, OperationSettings, Resource, Role, duration,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// Pacemaker's default timeout of an operation. It may differ from the default in hafen's manifests.
const DEFAULT_TIMEOUT_MS: u64 = 20_000;

/// One operation of a primitive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CibOperation {
    pub name: String,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// Whether the operation applies only to the promoted role.
    pub is_for_promoted_role: bool,
    /// Whether this is a monitor for nodes where the resource should be stopped (`role="Stopped"`).
    pub is_for_stopped_role: bool,
    /// The consequence of a failure (`on-fail`). `None` if the CIB does not set it.
    pub on_fail: Option<OnFail>,
    pub is_enabled: bool,
    /// How thoroughly a monitor checks (`OCF_CHECK_LEVEL`). The value comes from the operation's parameters, or else
    /// from the resource's.
    pub depth: Option<u32>,
    /// Parameters that only this operation gets.
    pub params: BTreeMap<String, String>,
}

/// Reads the operations of one primitive.
pub(crate) struct OperationReader<'r, 'a> {
    pub id_ref_resolver: &'r IdRefResolver<'a>,
    pub op_defaults: Option<XmlElement<'a>>,
    pub rule_input: &'r CibRuleInput<'r>,
    pub is_fencing_enabled: bool,
}

impl<'a> OperationReader<'_, 'a> {
    /// The operations of a primitive, followed by those of its template that it does not override.
    pub fn read_operations(
        &self,
        element: XmlElement<'a>,
        template: Option<XmlElement<'a>>,
        params: &NvPairs<'_>,
    ) -> Vec<CibOperation> {
        let resolver = self.id_ref_resolver;
        let mut operations: Vec<CibOperation> = Vec::new();
        for primitive_or_template in [Some(element), template].into_iter().flatten() {
            let is_inherited = primitive_or_template.index() != element.index();
            let blocks = primitive_or_template.children_named("operations").filter_map(|block| resolver.resolve(block));
            for op in blocks.flat_map(|block| block.children_named("op")).filter_map(|op| resolver.resolve(op)) {
                let (mut op, settings) = self.read_operation(op);
                if is_inherited
                    && operations.iter().any(|other| other.name == op.name && other.interval_ms == op.interval_ms)
                {
                    continue;
                }
                // `report_dropped_operations` reports those among these that lose to another operation.
                if op.is_enabled && (op.op_name().is_some() || op.is_for_stopped_role) {
                    settings.consume(&op);
                }
                op.depth = if op.name == "monitor" { op.depth.or_else(|| consume_check_level(params)) } else { None };
                operations.push(op);
            }
        }
        operations
    }

    fn read_operation(&self, element: XmlElement<'a>) -> (CibOperation, OpSettings<'a>) {
        let name = element.attr("name").unwrap_or("");
        let params = self.id_ref_resolver.merge_nvpair_blocks(element, "instance_attributes", self.rule_input);
        let mut values = self.id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", self.rule_input);
        values.inherit(&params);
        let mut settings = OpSettings { element, values, params };
        // Read the interval before applying `op_defaults`, because the rules in `op_defaults` may depend on it.
        let interval_ms = settings.get("interval").and_then(parse_duration_ms).unwrap_or(0);
        settings.values.inherit(&self.defaults_for(name, interval_ms));
        let role = settings.get("role");
        let is_for_promoted_role = parse_role(role) == Some(Role::Promoted);
        let operation = CibOperation {
            name: name.to_owned(),
            interval_ms,
            timeout_ms: settings.get("timeout").and_then(parse_duration_ms).unwrap_or(DEFAULT_TIMEOUT_MS),
            is_for_promoted_role,
            is_for_stopped_role: role.is_some_and(|role| role.eq_ignore_ascii_case("stopped")),
            on_fail: settings
                .get("on-fail")
                .and_then(|text| parse_on_fail(text, name, interval_ms, is_for_promoted_role, self.is_fencing_enabled)),
            is_enabled: settings.get("enabled").and_then(parse_bool).unwrap_or(true),
            depth: parse_check_level(&settings.params),
            params: to_owned_map(&settings.params.values()),
        };
        (operation, settings)
    }

    /// Applies `timeout` and `on-fail` of `op_defaults` to the operations that a resource runs without listing them.
    pub fn apply_defaults_to_unlisted(&self, resource: &mut Resource, listed: &[CibOperation], is_promotable: bool) {
        let listed = select_operations_to_import(listed).by_name;
        for (op_name, name, is_used) in [
            (OpName::Start, "start", true),
            (OpName::Stop, "stop", true),
            (OpName::Monitor, "monitor", true),
            (OpName::Promote, "promote", is_promotable),
            (OpName::Demote, "demote", is_promotable),
            (OpName::MigrateTo, "migrate_to", resource.migratable),
            (OpName::MigrateFrom, "migrate_from", resource.migratable),
        ] {
            if !is_used || listed.contains_key(&op_name) {
                continue;
            }
            let defaults = self.defaults_for(name, 0);
            let timeout_ms = defaults.parse(&["timeout"], parse_duration_ms);
            let on_fail =
                defaults.parse(&["on-fail"], |text| parse_on_fail(text, name, 0, false, self.is_fencing_enabled));
            if timeout_ms.is_none() && on_fail.is_none() {
                continue;
            }
            let settings = OperationSettings {
                interval: Duration::ZERO,
                timeout: Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS)),
                on_fail: on_fail.unwrap_or_else(|| default_on_fail(name, self.is_fencing_enabled)),
            };
            resource.operations.insert(op_name, settings);
        }
    }

    /// The settings that `op_defaults` contains for an operation.
    fn defaults_for(&self, name: &str, interval_ms: u64) -> NvPairs<'a> {
        let rule_input = CibRuleInput { op: Some(OperationRuleInput { name, interval_ms }), ..*self.rule_input };
        self.op_defaults
            .map(|element| self.id_ref_resolver.merge_nvpair_blocks(element, "meta_attributes", &rule_input))
            .unwrap_or_default()
    }
}

/// The value of `OCF_CHECK_LEVEL` among these parameters, if it is a number.
pub(crate) fn parse_check_level(params: &NvPairs<'_>) -> Option<u32> {
    params.get(&[CHECK_LEVEL_VARIABLE]).and_then(|depth| depth.trim().parse().ok())
}

fn consume_check_level(params: &NvPairs<'_>) -> Option<u32> {
    let depth = parse_check_level(params)?;
    params.consume(&[CHECK_LEVEL_VARIABLE]);
    Some(depth)
}

/// The settings of an `op` element. Its attributes take precedence over `values`.
struct OpSettings<'a> {
    element: XmlElement<'a>,
    values: NvPairs<'a>,
    params: NvPairs<'a>,
}

impl<'a> OpSettings<'a> {
    fn get(&self, name: &str) -> Option<&'a str> {
        self.element.attr(name).or_else(|| self.values.get(&[name]))
    }

    fn parse<T>(&self, name: &str, parse: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        if self.element.attr(name).is_some() {
            return self.element.parse_attr(name, parse);
        }
        self.values.parse(&[name], parse)
    }

    /// Consumes the settings that a manifest has for the operation `op`, which was read from these settings.
    fn consume(&self, op: &CibOperation) {
        self.element.consume();
        self.element.consume_attr("name");
        self.parse("timeout", parse_duration_ms);
        self.parse("enabled", parse_bool);
        self.parse("on-fail", |_| op.on_fail);
        let is_monitor = op.name == "monitor";
        if is_monitor || op.interval_ms == 0 {
            self.parse("interval", parse_duration_ms);
        }
        if is_monitor {
            self.parse("role", |role| (op.is_for_stopped_role || is_running_role(role)).then_some(()));
            consume_check_level(&self.params);
        }
    }
}

/// Parses `on-fail`. Returns `None` if this operation does not allow the value, so that the default applies.
pub(crate) fn parse_on_fail(
    text: &str,
    name: &str,
    interval_ms: u64,
    is_for_promoted_role: bool,
    is_fencing_enabled: bool,
) -> Option<OnFail> {
    Some(match text.to_ascii_lowercase().as_str() {
        "ignore" | "nothing" => OnFail::Ignore,
        "block" => OnFail::Block,
        "stop" => OnFail::Stop,
        "restart" | "restart-container" => OnFail::Restart,
        "standby" if name != "stop" => OnFail::Standby,
        "fence" if is_fencing_enabled => OnFail::Fence,
        "fence" if name == "stop" => OnFail::Block,
        "fence" => OnFail::Stop,
        "migrate" => OnFail::Move,
        "demote" if name == "promote" || (name == "monitor" && is_for_promoted_role && interval_ms > 0) => {
            OnFail::Demote
        }
        _ => return None,
    })
}

/// The `on-fail` value that Pacemaker uses for an operation that sets none.
pub(crate) fn default_on_fail(name: &str, is_fencing_enabled: bool) -> OnFail {
    match name {
        "stop" if is_fencing_enabled => OnFail::Fence,
        "stop" => OnFail::Block,
        _ => OnFail::Restart,
    }
}

/// Converts CIB operations to hafen's operation settings. Start, stop and monitor are always included.
pub(crate) fn to_hafen_operations(
    operations: &[CibOperation],
    is_fencing_enabled: bool,
) -> BTreeMap<OpName, OperationSettings> {
    let mut spec_operations = BTreeMap::new();
    for (name, op_name) in [(OpName::Start, "start"), (OpName::Stop, "stop"), (OpName::Monitor, "monitor")] {
        let timeout = Duration::from_millis(DEFAULT_TIMEOUT_MS);
        spec_operations.insert(
            name,
            OperationSettings {
                interval: Duration::ZERO,
                timeout,
                on_fail: default_on_fail(op_name, is_fencing_enabled),
            },
        );
    }
    for (name, op) in select_operations_to_import(operations).by_name {
        let is_recurring = matches!(name, OpName::Monitor | OpName::MonitorPromoted);
        let interval = Duration::from_millis(if is_recurring { op.interval_ms } else { 0 });
        let on_fail = op.on_fail.unwrap_or_else(|| default_on_fail(&op.name, is_fencing_enabled));
        spec_operations
            .insert(name, OperationSettings { interval, timeout: Duration::from_millis(op.timeout_ms), on_fail });
    }
    spec_operations
}

/// The `OCF_CHECK_LEVEL` of each monitor of a resource.
pub(crate) fn monitor_check_levels(operations: &[CibOperation]) -> MonitorDepths {
    let imported_ops = select_operations_to_import(operations);
    MonitorDepths {
        monitor: imported_ops.by_name.get(&OpName::Monitor).and_then(|op| op.depth),
        monitor_promoted: imported_ops.by_name.get(&OpName::MonitorPromoted).and_then(|op| op.depth),
        deep_monitor: imported_ops.deep_monitor.map(|op| DeepMonitor {
            interval: Duration::from_millis(op.interval_ms),
            timeout: Duration::from_millis(op.timeout_ms),
            depth: op.check_level_or_zero(),
        }),
    }
}

/// The CIB operations that are imported. A manifest allows one operation per name, plus one more thorough "deep"
/// monitor.
struct OperationsToImport<'o> {
    by_name: BTreeMap<OpName, &'o CibOperation>,
    deep_monitor: Option<&'o CibOperation>,
}

/// Selects the operations to import: the first enabled one of each name. Among monitors, the one with the lowest
/// `OCF_CHECK_LEVEL` is selected. The first recurring monitor with a higher check level becomes the manifest's
/// `monitorDeep`.
fn select_operations_to_import(operations: &[CibOperation]) -> OperationsToImport<'_> {
    let enabled_ops = operations.iter().filter(|op| op.is_enabled);
    let mut by_name: BTreeMap<OpName, &CibOperation> = BTreeMap::new();
    for op in enabled_ops.clone() {
        let Some(name) = op.op_name() else { continue };
        if by_name.get(&name).is_none_or(|selected| op.import_preference_key() < selected.import_preference_key()) {
            by_name.insert(name, op);
        }
    }
    let Some(monitor) = by_name.get(&OpName::Monitor) else {
        return OperationsToImport { by_name, deep_monitor: None };
    };
    let mut recurring_monitors = enabled_ops.filter(|op| op.interval_ms > 0 && op.op_name() == Some(OpName::Monitor));
    let deep_monitor = recurring_monitors.find(|op| op.check_level_or_zero() > monitor.check_level_or_zero());
    OperationsToImport { by_name, deep_monitor }
}

impl CibOperation {
    /// The sort key that chooses among operations with the same name: the lowest key wins. A monitor without an
    /// interval sorts last, because it only configures probes.
    fn import_preference_key(&self) -> (bool, u32) {
        (self.interval_ms == 0, self.check_level_or_zero())
    }

    /// The `OCF_CHECK_LEVEL` of this operation, or 0 if it is not set, which is what agents assume.
    fn check_level_or_zero(&self) -> u32 {
        self.depth.unwrap_or(0)
    }

    /// The name of the operation in a manifest, or `None` if manifests cannot express it.
    fn op_name(&self) -> Option<OpName> {
        Some(match self.name.as_str() {
            "start" => OpName::Start,
            "stop" => OpName::Stop,
            "monitor" if self.is_for_stopped_role => return None,
            "monitor" if self.is_for_promoted_role => OpName::MonitorPromoted,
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

/// Reports the operations of the primitive `element` that a manifest cannot express.
pub(crate) fn report_dropped_operations(
    element: XmlElement<'_>,
    operations: &[CibOperation],
    omissions: &mut OmissionCollector,
) {
    let OperationsToImport { by_name, deep_monitor } = select_operations_to_import(operations);
    for op in operations.iter().filter(|op| op.is_enabled) {
        let interval = duration::format(Duration::from_millis(op.interval_ms));
        let Some(imported_op) = op.op_name().and_then(|name| by_name.get(&name)) else {
            if op.is_for_stopped_role {
                let message = format!(
                    "the monitor with interval {interval} is not imported: hafen does not monitor stopped instances"
                );
                omissions.add_harmless_omission(element, message);
            }
            continue;
        };
        if std::ptr::eq(*imported_op, op) {
            continue;
        }
        // The manifest cannot keep this operation's `on-fail`. That can change a plan if the imported operation of the
        // same name has a different `on-fail`.
        let changes_plan = imported_op.on_fail != op.on_fail;
        if deep_monitor.is_some_and(|deep_monitor| std::ptr::eq(deep_monitor, op)) {
            if changes_plan {
                let message =
                    format!("the deep monitor with interval {interval} uses the `on-fail` of the regular monitor");
                omissions.add_plan_changing_omission(element, message);
            }
            continue;
        }
        let message = if deep_monitor.is_some() && op.check_level_or_zero() > imported_op.check_level_or_zero() {
            format!("the deep monitor with interval {interval} is not imported: only the first deep monitor is kept")
        } else if imported_op.name != op.name {
            format!("the {} is not imported: hafen has one operation for it and {}", op.name, imported_op.name)
        } else {
            format!(
                "the {} with interval {interval} is not imported: only the first one for each role is kept",
                op.name
            )
        };
        if changes_plan {
            omissions.add_plan_changing_omission(element, message);
        } else {
            omissions.add_harmless_omission(element, message);
        }
    }
}
