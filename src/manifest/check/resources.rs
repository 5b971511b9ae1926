//! Checks the operations, roles and numbers of replicas of resources, groups and clones.

use super::nodes::check_duration_not_zero;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{InheritableSettings, RawBundle, RawClone, RawOperations, RawResource};
use hafen_model::{BundlePart, Kind, OCF_CHECK_LEVELS, OpName, Requires, ResourceId, TargetRole};

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    for (doc, resource) in tree.resources() {
        check_inheritable_fields(doc, &[], &resource.inherited(), report);
        check_promotion_settings_apply(doc, &resource.inherited(), topology, report);
        if let Some(container) = &resource.inside {
            let message =
                format!("`inside: {}` is supported only in plans; a cluster cannot run this resource", container.0);
            report.add(Code::SupportedOnlyInPlans, doc.file, doc.span(&["inside"]), message, None);
        }
        if resource.is_systemd_unit() {
            check_systemd_params(doc, resource, report);
            check_systemd_monitor_depth(doc, resource, report);
        }
    }
    for (doc, group) in tree.groups() {
        check_inheritable_fields(doc, &[], &group.inherited(), report);
        check_promotion_settings_apply(doc, &group.inherited(), topology, report);
        if group.members.is_empty() {
            let message = format!("the group `{}` has no members", doc.name);
            report.add(Code::EmptyList, doc.file, doc.span(&["members"]), message, None);
        }
    }
    for (doc, clone) in tree.clones() {
        check_inheritable_fields(doc, &[], &clone.inherited(), report);
        check_promotion_settings_apply(doc, &clone.inherited(), topology, report);
        check_clone_replica_counts(doc, clone, report);
    }
    for (doc, bundle) in tree.bundles() {
        check_inheritable_fields(doc, &[], &bundle.inherited(), report);
        check_bundle(doc, bundle, tree, report);
    }
    for (doc, cluster) in tree.clusters() {
        if let Some(defaults) = &cluster.defaults {
            check_inheritable_fields(doc, &["defaults"], &defaults.inherited(), report);
        }
    }
}

fn check_inheritable_fields(
    doc: &ManifestDoc,
    prefix: &[&str],
    inherited: &InheritableSettings,
    report: &mut FindingReport,
) {
    for (name, operation) in inherited.operations.into_iter().flat_map(RawOperations::configured) {
        let operation_key = name.to_string();
        let operation_path = [prefix, &["operations", &operation_key]].concat();
        check_duration_not_zero(doc, &child_path(&operation_path, "timeout"), operation.timeout, report);
        let is_recurring = matches!(name, OpName::Monitor | OpName::MonitorPromoted);
        if operation.interval.is_some_and(|interval| !interval.0.is_zero()) && !is_recurring {
            let message = format!("`{name}` is not a recurring operation, so `interval` has no effect");
            let span = doc.key_span(&child_path(&operation_path, "interval"));
            report.add(Code::NoEffect, doc.file, span, message, Some("remove the line".into()));
        }
        if is_recurring {
            check_monitor_depth(doc, &child_path(&operation_path, "depth"), operation.depth, report);
        } else if operation.depth.is_some() {
            let message = format!("only monitors have a depth, so `depth` of `{name}` has no effect");
            let span = doc.key_span(&child_path(&operation_path, "depth"));
            report.add(Code::NoEffect, doc.file, span, message, Some("remove the line".into()));
        }
    }
    if let Some(deep_monitor) = inherited.operations.and_then(|operations| operations.monitor_deep.as_ref()) {
        let operation_path = [prefix, &["operations", "monitorDeep"]].concat();
        check_duration_not_zero(doc, &child_path(&operation_path, "timeout"), deep_monitor.timeout, report);
        check_monitor_depth(doc, &child_path(&operation_path, "depth"), deep_monitor.depth, report);
        if deep_monitor.on_fail.is_some() {
            let message = "a failure of `monitorDeep` counts as a failure of `monitor`, so its `onFail` has no effect";
            let help = "write `onFail` for `monitor`".to_owned();
            report.add(
                Code::NoEffect,
                doc.file,
                doc.key_span(&child_path(&operation_path, "onFail")),
                message,
                Some(help),
            );
        }
    }
    if inherited.requires == Some(Requires::Unfencing) {
        let span = doc.span(&child_path(prefix, "requires"));
        let message = "`requires: Unfencing` is supported only in plans; this version does not unfence nodes";
        let help = "write `requires: Fencing` and give the nodes a device that cuts power".to_owned();
        report.add(Code::UnsupportedUnfencing, doc.file, span, message, Some(help));
    }
}

fn child_path<'a>(path: &[&'a str], field: &'a str) -> Vec<&'a str> {
    [path, &[field]].concat()
}

/// Reports parameters and secrets of a systemd unit that has no templates to read them.
fn check_systemd_params(doc: &ManifestDoc, resource: &RawResource, report: &mut FindingReport) {
    if resource.has_file_set() {
        return;
    }
    for section in ["params", "secrets"] {
        if !doc.root.entries_at(&["spec", section]).is_empty() {
            let help = format!("remove `{section}`; configure the unit with a drop-in");
            let span = doc.key_span(&[section]);
            report.add(Code::NoEffect, doc.file, span, "systemd units take no parameters", Some(help));
        }
    }
}

/// Warns if a systemd resource sets a monitor `depth` or `monitorDeep`, which have no effect on systemd units.
/// Inherited settings are not reported, because they may be meant for other resources.
fn check_systemd_monitor_depth(doc: &ManifestDoc, resource: &RawResource, report: &mut FindingReport) {
    let Some(operations) = &resource.operations else { return };
    let message = "a systemd unit is either running or not, so a deeper monitor has no effect";
    if operations.monitor.as_ref().is_some_and(|monitor| monitor.depth.is_some()) {
        let span = doc.key_span(&["operations", "monitor", "depth"]);
        report.add(Code::NoEffect, doc.file, span, message, Some("remove it".into()));
    }
    if operations.monitor_deep.is_some() {
        let span = doc.key_span(&["operations", "monitorDeep"]);
        report.add(Code::NoEffect, doc.file, span, message, Some("remove it".into()));
    }
}

fn check_monitor_depth(doc: &ManifestDoc, path: &[&str], depth: Option<u32>, report: &mut FindingReport) {
    if let Some(depth) = depth.filter(|depth| !OCF_CHECK_LEVELS.contains(depth)) {
        let message = format!("OCF does not define the monitor depth {depth}");
        let help = "write 0, 10, 20 or 30, or suppress this finding if the agent's manual lists the number".to_owned();
        report.add(Code::NonStandardDepth, doc.file, doc.span(path), message, Some(help));
    }
}

fn check_promotion_settings_apply(
    doc: &ManifestDoc,
    inherited: &InheritableSettings,
    topology: &ResourceTopology,
    report: &mut FindingReport,
) {
    if topology.is_promotable(&doc.name) {
        return;
    }
    if let Some(role @ (TargetRole::Promoted | TargetRole::Unpromoted)) = inherited.target_role {
        let message = format!("`{}` is not promotable, so it cannot be {role:?}", doc.name);
        let help = "write `Started` or `Stopped`, or make it a Clone with `promotable`".to_owned();
        report.add(Code::NotPromotable, doc.file, doc.span(&["targetRole"]), message, Some(help));
    }
    // Check only the operations in this document. Inherited ones are checked in the group or clone that sets them.
    for (name, _) in inherited.operations.into_iter().flat_map(RawOperations::configured) {
        if matches!(name, OpName::MonitorPromoted | OpName::Promote | OpName::Demote) {
            let message = format!("`{}` is not promotable, so `{name}` has no effect", doc.name);
            let span = doc.key_span(&["operations", &name.to_string()]);
            report.add(Code::NoEffect, doc.file, span, message, None);
        }
    }
}

fn check_bundle(doc: &ManifestDoc, bundle: &RawBundle, tree: &DocumentTree, report: &mut FindingReport) {
    let message = format!("the bundle `{}` is supported only in plans; a cluster cannot run it", doc.name);
    report.add(Code::SupportedOnlyInPlans, doc.file, doc.name_span(), message, None);
    let network = bundle.network.as_ref();
    let is_reachable = network.is_some_and(|network| network.address.is_some() || network.port.is_some());
    if bundle.resource.is_some() && !is_reachable {
        let message = "the resource inside the containers is unreachable: `network` has no `address` and no `port`";
        let help = "add `network: { port: 3121 }`, or an `address`".to_owned();
        report.add(Code::ContradictingFields, doc.file, doc.span(&["resource"]), message, Some(help));
    }
    let container = &bundle.container;
    let replicas = container.replicas();
    if container.promoted.is_some_and(|promoted| promoted > replicas) {
        let message = format!("`promoted` is greater than the number of replicas ({replicas})");
        report.add(Code::NoEffect, doc.file, doc.span(&["container", "promoted"]), message, None);
    }
    let id = ResourceId::new(doc.name.as_str());
    for (part, name) in crate::resolve::resolve_bundle(bundle, 0).parts(&id) {
        if part != BundlePart::Inner
            && let Some(other) = tree.find(Kind::Resource, name.as_str())
        {
            let location = report.format_location(other.file, other.name_span());
            let message =
                format!("the bundle `{}` generates the name `{name}`, which is already used at {location}", doc.name);
            let help = "rename one of them".to_owned();
            report.add(Code::DuplicateName, doc.file, doc.name_span(), message, Some(help));
        }
    }
}

fn check_clone_replica_counts(doc: &ManifestDoc, clone: &RawClone, report: &mut FindingReport) {
    let per_node = clone.per_node.unwrap_or(1);
    if per_node > 1 && clone.globally_unique != Some(true) {
        let message = "a clone without `globallyUnique` can run at most one instance per node";
        let help = "add `globallyUnique: true`, or remove `perNode`".to_owned();
        report.add(Code::NoEffect, doc.file, doc.span(&["perNode"]), message, Some(help));
    }
    if let Some(max) = clone.max
        && clone.per_node.is_some()
        && per_node > max
    {
        let message = format!("`perNode: {per_node}` is greater than `max: {max}`");
        report.add(Code::NoEffect, doc.file, doc.span(&["perNode"]), message, None);
    }
    if let (Some(max), Some(promotable)) = (clone.max, clone.promotable)
        && promotable.max.unwrap_or(1) > max
    {
        let message = format!("more replicas would be promoted than the clone has (`max: {max}`)");
        report.add(Code::NoEffect, doc.file, doc.span(&["promotable", "max"]), message, None);
    }
}
