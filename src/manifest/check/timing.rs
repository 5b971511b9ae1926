//! Checks that intervals and timeouts are consistent: resources are monitored, repeated failures can add up, and
//! fencing devices have enough time.
//!
//! Watchdog times are checked in `fencing`, failure detection times in `nodes`, and the timeouts that agents suggest in
//! `agents`.

use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::InheritedSettingsChain;
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::RawResource;
use hafen_model::{FailurePolicy, OpName, OperationSettings, duration};
use std::time::Duration;

/// Pacemaker's default, which an import keeps. It means that the resource never leaves.
const INFINITE_THRESHOLD: u32 = 1_000_000;

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    for (doc, resource) in tree.resources() {
        let settings = InheritedSettingsChain::for_resource(tree, topology, &doc.name, resource);
        if !settings.is_in_maintenance() {
            check_monitor_interval(doc, resource, &settings, report);
        }
    }
    check_device_timeouts(tree, report);
}

fn check_monitor_interval(
    doc: &ManifestDoc,
    resource: &RawResource,
    settings: &InheritedSettingsChain,
    report: &mut FindingReport,
) {
    let interval = settings.operation(OpName::Monitor).and_then(|operation| operation.interval);
    let interval = interval.map_or(OperationSettings::DEFAULT_INTERVAL, |time| time.0);
    if interval.is_zero() && settings.depths().deep_monitor.is_some() {
        return;
    }
    if interval.is_zero() {
        let message = format!("`{}` is never monitored: `interval: 0s` disables its monitor", doc.name);
        let help = "set a monitor interval, such as `monitor: { interval: 10s }`".to_owned();
        report.add(Code::NoMonitor, doc.file, doc.span(&["operations", "monitor", "interval"]), message, Some(help));
        return;
    }
    let threshold = settings.failure_threshold().unwrap_or(FailurePolicy::DEFAULT.threshold);
    let failure_timeout = settings.failure_timeout().unwrap_or(FailurePolicy::DEFAULT.timeout);
    // The time between the first and the last failure if every monitor fails.
    let time_to_threshold = interval.checked_mul(threshold.saturating_sub(1)).unwrap_or(Duration::MAX);
    if (2..INFINITE_THRESHOLD).contains(&threshold)
        && !failure_timeout.is_zero()
        && time_to_threshold >= failure_timeout
    {
        let interval_text = duration::format(interval);
        let timeout_text = duration::format(failure_timeout);
        let message = format!(
            "`{}` can never reach {threshold} failures: it is monitored every {interval_text}, and failures expire \
             after {timeout_text}",
            doc.name
        );
        let help = format!(
            "make `failure.timeout` longer than {}, or reduce `monitor.interval` or `failure.threshold`",
            duration::format(time_to_threshold)
        );
        let path: &[&str] = match (&resource.failure, &resource.operations) {
            (Some(_), _) => &["failure"],
            (None, Some(_)) => &["operations", "monitor", "interval"],
            (None, None) => &["agent"],
        };
        report.add(Code::UnreachableFailureThreshold, doc.file, doc.span(path), message, Some(help));
    }
}

/// Warns if a device's `timeout` exceeds the Cluster's `fencing.timeout`, which limits the whole fencing attempt.
fn check_device_timeouts(tree: &DocumentTree, report: &mut FindingReport) {
    let attempt_timeout = tree.fencing_timeout();
    for (doc, raw) in tree.devices() {
        if let Some(timeout) = raw.timeout.map(|time| time.0).filter(|timeout| *timeout > attempt_timeout) {
            let timeout = duration::format(timeout);
            let attempt_timeout = duration::format(attempt_timeout);
            let message = format!(
                "the device's timeout is {timeout}, but the whole fencing attempt times out after {attempt_timeout}"
            );
            let help = format!(
                "set `fencing: {{ timeout: {timeout} }}` or more in the Cluster, or reduce the device's timeout"
            );
            report.add(Code::DeviceTimeoutTooLong, doc.file, doc.span(&["timeout"]), message, Some(help));
        }
    }
}
