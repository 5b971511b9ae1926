//! The settings that a resource inherits.
//!
//! A resource takes each setting from the first of these that has it: the resource itself, its group, its clone, the
//! Cluster's defaults, and the built-in defaults in `model`. The settings of an operation are inherited field by field.

use super::duration_or_default;
use super::topology::ResourceTopology;
use crate::document::{DocumentTree, RawSpec};
use crate::schema::raw::{InheritableSettings, RawBundle, RawOperation, RawOperations, RawResource};
use hafen_model::{DeepMonitor, Kind, MonitorDepths, OpName, OperationSettings, QuorumLoss};
use std::time::Duration;

/// The inheritable settings of a resource in order of precedence: its own, its group's, its clone's, and the Cluster's
/// defaults.
pub struct InheritedSettingsChain<'a>([InheritableSettings<'a>; 4]);

impl<'a> InheritedSettingsChain<'a> {
    pub fn for_resource(tree: &'a DocumentTree, topology: &ResourceTopology, name: &str, raw: &'a RawResource) -> Self {
        let group = inheritable_settings(tree, Kind::Group, topology.group_of(name));
        let clone = inheritable_settings(tree, Kind::Clone, topology.enclosing_clone(name).map(|(clone, _)| clone));
        Self([raw.inherited(), group, clone, cluster_defaults(tree)])
    }

    pub fn for_bundle(tree: &'a DocumentTree, raw: &'a RawBundle) -> Self {
        Self([raw.inherited(), InheritableSettings::default(), InheritableSettings::default(), cluster_defaults(tree)])
    }

    pub fn first_configured_value<T>(&self, field: impl Fn(&InheritableSettings<'a>) -> Option<T>) -> Option<T> {
        self.0.iter().find_map(field)
    }

    /// The `quorumLoss` of the resource, its group, its clone or the Cluster's defaults. The Cluster's own field
    /// `quorumLoss` is not included.
    pub fn quorum_loss(&self) -> Option<QuorumLoss> {
        self.first_configured_value(|inherited| inherited.quorum_loss)
    }

    pub fn failure_threshold(&self) -> Option<u32> {
        self.first_configured_value(|inherited| inherited.failure.and_then(|failure| failure.threshold))
    }

    pub fn failure_timeout(&self) -> Option<Duration> {
        self.first_configured_value(|inherited| inherited.failure.and_then(|failure| failure.timeout))
            .map(|time| time.0)
    }

    pub fn is_in_maintenance(&self) -> bool {
        self.first_configured_value(|inherited| inherited.maintenance).unwrap_or(false)
    }

    /// The settings of an operation. Each field comes from the first document in the chain that sets it. Returns `None`
    /// if no document configures the operation.
    pub fn operation(&self, name: OpName) -> Option<RawOperation> {
        self.merge_inherited_operation(|operations| {
            operations.configured().find(|(other, _)| *other == name).map(|(_, operation)| operation)
        })
    }

    fn merge_inherited_operation(
        &self,
        select_operation: impl Fn(&'a RawOperations) -> Option<&'a RawOperation>,
    ) -> Option<RawOperation> {
        let mut merged_so_far: Option<RawOperation> = None;
        for operation in self.0.iter().filter_map(|inherited| select_operation(inherited.operations?)) {
            let empty_operation = RawOperation { interval: None, timeout: None, on_fail: None, depth: None };
            let merged_operation = merged_so_far.get_or_insert(empty_operation);
            merged_operation.interval = merged_operation.interval.or(operation.interval);
            merged_operation.timeout = merged_operation.timeout.or(operation.timeout);
            merged_operation.on_fail = merged_operation.on_fail.or(operation.on_fail);
            merged_operation.depth = merged_operation.depth.or(operation.depth);
        }
        merged_so_far
    }

    /// The check depth (`OCF_CHECK_LEVEL`) of each monitor operation, and the settings of `monitorDeep`.
    pub fn depths(&self) -> MonitorDepths {
        let deep_monitor =
            self.merge_inherited_operation(|operations| operations.monitor_deep.as_ref()).map(|raw| DeepMonitor {
                interval: duration_or_default(raw.interval, DeepMonitor::DEFAULT_INTERVAL),
                timeout: duration_or_default(raw.timeout, OperationSettings::DEFAULT_TIMEOUT),
                depth: raw.depth.unwrap_or(DeepMonitor::DEFAULT_DEPTH),
            });
        MonitorDepths {
            monitor: self.operation(OpName::Monitor).and_then(|operation| operation.depth),
            monitor_promoted: self.operation(OpName::MonitorPromoted).and_then(|operation| operation.depth),
            deep_monitor: deep_monitor.filter(|deep_monitor| !deep_monitor.interval.is_zero()),
        }
    }
}

/// The settings that the group or clone with this name passes on to its resources.
fn inheritable_settings<'a>(tree: &'a DocumentTree, kind: Kind, name: Option<&str>) -> InheritableSettings<'a> {
    // Resources, groups and clones share a namespace. With a duplicate name, `find` can return a document of another
    // kind.
    let doc = name.and_then(|name| tree.find(kind, name)).filter(|doc| doc.kind == kind);
    match doc.and_then(|doc| doc.spec.as_ref()) {
        Some(RawSpec::Group(group)) => group.inherited(),
        Some(RawSpec::Clone(clone)) => clone.inherited(),
        _ => InheritableSettings::default(),
    }
}

fn cluster_defaults(tree: &DocumentTree) -> InheritableSettings<'_> {
    match tree.cluster().and_then(|cluster| cluster.defaults.as_ref()) {
        Some(defaults) => defaults.inherited(),
        None => InheritableSettings::default(),
    }
}
