//! The operations of a primitive: interval, timeout, and the consequence of a failure.
//!
//! Input: its `op` elements, those of its template, and `op_defaults`. Output: a list of [`Op`]s, and the same as
//! operations of the spec. The first of these that has a setting decides: an attribute of the `op`, its
//! meta-attributes, `op_defaults` (Pacemaker Explained, "Operation Properties").
//!
//! Deliberately absent: the judgement of failures (see `history`).

use super::options::{Ids, Values};
use super::rules::{Asked, OpFacts};
use crate::values::{boolean, duration_ms};
use crate::xml::El;
use hafen_model::{CHECK_LEVEL, DeepMonitor, Depths, OnFail, OpName, Operation, duration};
use std::collections::BTreeMap;
use std::time::Duration;

const DEFAULT_TIMEOUT_MS: u64 = 20_000;

/// One operation of a primitive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Op {
    pub name: String,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// Only for the promoted role.
    pub promoted: bool,
    /// A monitor for nodes where the resource should be stopped (`role="Stopped"`).
    pub of_stopped: bool,
    /// None: the CIB does not set it.
    pub on_fail: Option<OnFail>,
    pub enabled: bool,
    /// How deeply a monitor looks: its own parameter, or else that of the resource.
    pub depth: Option<u32>,
    /// Parameters that only this operation gets.
    pub params: BTreeMap<String, String>,
}

pub(crate) fn read_ops<'a>(
    ids: &Ids<'a>,
    el: El<'a>,
    template: Option<El<'a>>,
    defaults: Option<El<'a>>,
    asked: &Asked<'_>,
    fencing: bool,
    params: &Values<'_>,
) -> Vec<Op> {
    let mut ops: Vec<Op> = Vec::new();
    let depth = depth_in(params);
    for owner in [Some(el), template].into_iter().flatten() {
        let inherited = owner.place() != el.place();
        let written = owner.all("operations").filter_map(|operations| ids.resolve(operations));
        for op in written.flat_map(|operations| operations.all("op")).filter_map(|op| ids.resolve(op)) {
            let mut op = read_op(ids, op, defaults, asked, fencing);
            op.depth = op.depth.or(depth).filter(|_| op.name == "monitor");
            let same = |other: &Op| (&other.name, other.interval_ms) == (&op.name, op.interval_ms);
            if !inherited || !ops.iter().any(same) {
                ops.push(op);
            }
        }
    }
    ops
}

/// The depth of monitors among these parameters. None: there is none, or it is no number.
pub(crate) fn depth_in(params: &Values<'_>) -> Option<u32> {
    params.get(CHECK_LEVEL).and_then(|depth| depth.trim().parse().ok())
}

fn read_op<'a>(ids: &Ids<'a>, el: El<'a>, defaults: Option<El<'a>>, asked: &Asked<'_>, fencing: bool) -> Op {
    let name = el.attr("name").unwrap_or("");
    let meta = ids.values(el, "meta_attributes", asked);
    let legacy = ids.values(el, "instance_attributes", asked);
    let written = |key: &str| el.attr(key).or_else(|| meta.get(key).or_else(|| legacy.get(key)).copied());
    let interval_ms = written("interval").and_then(duration_ms).unwrap_or(0);
    let by_default = op_defaults(ids, defaults, asked, name, interval_ms);
    let get = |key: &str| written(key).or_else(|| by_default.get(key).copied());
    let promoted = get("role").is_some_and(|role| matches!(role.to_lowercase().as_str(), "promoted" | "master"));
    Op {
        name: name.to_owned(),
        interval_ms,
        timeout_ms: get("timeout").and_then(duration_ms).unwrap_or(DEFAULT_TIMEOUT_MS),
        promoted,
        of_stopped: get("role").is_some_and(|role| role.eq_ignore_ascii_case("stopped")),
        on_fail: get("on-fail").and_then(|word| on_fail(word, name, interval_ms, promoted, fencing)),
        enabled: get("enabled").and_then(boolean).unwrap_or(true),
        depth: depth_in(&legacy),
        params: legacy.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
    }
}

/// The settings that `op_defaults` contains for an operation.
pub(crate) fn op_defaults<'a>(
    ids: &Ids<'a>,
    defaults: Option<El<'a>>,
    asked: &Asked<'_>,
    name: &str,
    interval_ms: u64,
) -> Values<'a> {
    let asked = Asked { op: Some(OpFacts { name, interval_ms }), ..*asked };
    defaults.map(|el| ids.values(el, "meta_attributes", &asked)).unwrap_or_default()
}

/// The consequence of a failure. None: the value is not allowed here, so the default counts.
pub(crate) fn on_fail(word: &str, name: &str, interval_ms: u64, promoted: bool, fencing: bool) -> Option<OnFail> {
    Some(match word {
        "ignore" | "nothing" => OnFail::Ignore,
        "block" => OnFail::Block,
        "stop" => OnFail::Stop,
        "restart" | "restart-container" => OnFail::Restart,
        "standby" if name != "stop" => OnFail::Standby,
        "fence" if fencing => OnFail::Fence,
        "fence" if name == "stop" => OnFail::Block,
        "fence" => OnFail::Stop,
        "migrate" => OnFail::Move,
        "demote" if name == "promote" || (name == "monitor" && promoted && interval_ms > 0) => OnFail::Demote,
        _ => return None,
    })
}

/// The default consequence of a failure.
pub(crate) fn usual(name: &str, fencing: bool) -> OnFail {
    match (name, fencing) {
        ("stop", true) => OnFail::Fence,
        ("stop", false) => OnFail::Block,
        (_, _) => OnFail::Restart,
    }
}

/// The operations in the form of the spec. Start, stop and monitor are always included.
pub(crate) fn operations(ops: &[Op], fencing: bool) -> BTreeMap<OpName, Operation> {
    let mut all = BTreeMap::new();
    for (name, word) in [(OpName::Start, "start"), (OpName::Stop, "stop"), (OpName::Monitor, "monitor")] {
        let timeout = Duration::from_millis(DEFAULT_TIMEOUT_MS);
        all.insert(name, Operation { interval: Duration::ZERO, timeout, on_fail: usual(word, fencing) });
    }
    for (name, op) in kept(ops).usual {
        let repeats = matches!(name, OpName::Monitor | OpName::MonitorPromoted);
        let interval = Duration::from_millis(if repeats { op.interval_ms } else { 0 });
        let on_fail = op.on_fail.unwrap_or_else(|| usual(&op.name, fencing));
        all.insert(name, Operation { interval, timeout: Duration::from_millis(op.timeout_ms), on_fail });
    }
    all
}

/// How deeply the monitors look.
pub(crate) fn depths(ops: &[Op]) -> Depths {
    let kept = kept(ops);
    let of = |name| kept.usual.get(&name).and_then(|op| op.depth);
    Depths {
        monitor: of(OpName::Monitor),
        monitor_promoted: of(OpName::MonitorPromoted),
        deep: kept.deep.map(|op| DeepMonitor {
            interval: Duration::from_millis(op.interval_ms),
            timeout: Duration::from_millis(op.timeout_ms),
            depth: op.looks(),
        }),
    }
}

/// The operations for which a manifest has a place.
struct Kept<'o> {
    usual: BTreeMap<OpName, &'o Op>,
    deep: Option<&'o Op>,
}

/// Of several operations of one name the first one counts. Of several monitors it is the first of those that look least
/// deeply, and the first that looks deeper is the deep one.
fn kept(ops: &[Op]) -> Kept<'_> {
    let enabled = || ops.iter().filter(|op| op.enabled).filter_map(|op| Some((op.kind()?, op)));
    let mut usual: BTreeMap<OpName, &Op> = BTreeMap::new();
    for (name, op) in enabled() {
        // A monitor without an interval only has the settings of probes.
        let rank = |op: &Op| (op.interval_ms == 0, op.looks());
        if usual.get(&name).is_none_or(|first| rank(op) < rank(first)) {
            usual.insert(name, op);
        }
    }
    let least = usual.get(&OpName::Monitor).map(|op| op.looks());
    let is_deep = |(name, op): &(OpName, &Op)| {
        *name == OpName::Monitor && op.interval_ms > 0 && least.is_some_and(|least| op.looks() > least)
    };
    let deep = enabled().find(is_deep).map(|(_, op)| op);
    Kept { usual, deep }
}

impl Op {
    /// The depth that an agent assumes.
    fn looks(&self) -> u32 {
        self.depth.unwrap_or(0)
    }

    /// The name of the operation in a manifest; None: manifests do not have it.
    fn kind(&self) -> Option<OpName> {
        Some(match self.name.as_str() {
            "start" => OpName::Start,
            "stop" => OpName::Stop,
            "monitor" if self.of_stopped => return None,
            "monitor" if self.promoted => OpName::MonitorPromoted,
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
pub(crate) fn spare(ops: &[Op]) -> Vec<(String, bool)> {
    let Kept { usual, deep } = kept(ops);
    let mut spare = Vec::new();
    for op in ops.iter().filter(|op| op.enabled) {
        let every = duration::format(Duration::from_millis(op.interval_ms));
        if op.name != "monitor" && op.params.contains_key(CHECK_LEVEL) {
            spare.push((format!("only monitors have a depth: not `{CHECK_LEVEL}` of `{}`", op.name), false));
        }
        let Some(first) = op.kind().and_then(|name| usual.get(&name)) else {
            if op.of_stopped {
                spare.push((format!("copies that are to be stopped are not watched: no monitor every {every}"), false));
            }
            continue;
        };
        // The `on-fail` of this operation is lost, which matters if it differs from that of the first one.
        let matters = first.on_fail != op.on_fail;
        if std::ptr::eq(*first, op) {
            continue;
        }
        if !deep.is_some_and(|deep| std::ptr::eq(deep, op)) {
            let what = match op.looks() > first.looks() && deep.is_some() {
                true => format!("one deep monitor is kept, the first: not that of every {every}"),
                false => format!("one {} of each role is kept, the first: not that of every {every}", op.name),
            };
            spare.push((what, matters));
        } else if matters {
            let what = format!("the deep monitor of every {every} has the `on-fail` of the other monitor");
            spare.push((what, true));
        }
    }
    spare
}
