//! Converts Scenario documents to the model.
//!
//! `hafen simulate --suite` runs the scenarios, ordered by file and position. The manifests must have no errors. Within
//! a step, faults of devices and links are applied before faults of nodes, as with the options of `hafen simulate`.

use super::SourceFile;
use super::document::DocumentTree;
use super::schema::raw::{FailingOperation, RawExpectation, RawName, RawScenarioStep};
use hafen_model::scenario::{FailedOperation, Scenario, ScenarioExpectation, ScenarioFault};
use hafen_model::{NodeId, OpName, ResourceId};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn resolve_scenarios(tree: &DocumentTree, files: &[&SourceFile]) -> Vec<Scenario> {
    let mut scenarios = Vec::new();
    for (doc, raw) in tree.scenarios() {
        scenarios.push(Scenario {
            name: doc.name.clone(),
            origin: doc.name_span().origin(files, doc.file),
            steps: raw.steps.iter().map(scenario_step_faults).collect(),
            expect: resolve_expectation(&raw.expect),
        });
    }
    scenarios
}

fn scenario_step_faults(raw: &RawScenarioStep) -> Vec<ScenarioFault> {
    let mut faults = Vec::new();
    faults.extend(names_to_ids(&raw.device_up).map(ScenarioFault::DeviceUp));
    faults.extend(names_to_ids(&raw.device_down).map(ScenarioFault::DeviceDown));
    faults.extend(raw.link_up.iter().flatten().map(|link| ScenarioFault::LinkUp(*link as usize)));
    faults.extend(raw.link_down.iter().flatten().map(|link| ScenarioFault::LinkDown(*link as usize)));
    for (node, attributes) in raw.attributes.iter().flatten() {
        faults.extend(attributes.iter().map(|(name, value)| ScenarioFault::Attribute {
            node: NodeId::new(node.as_str()),
            name: name.clone(),
            value: value.0.clone(),
        }));
    }
    faults.extend(names_to_ids(&raw.node_up).map(ScenarioFault::NodeUp));
    faults.extend(names_to_ids(&raw.node_down).map(ScenarioFault::NodeDown));
    faults.extend(names_to_ids(&raw.power_cut).map(ScenarioFault::PowerCut));
    faults.extend(names_to_ids(&raw.cable_pulled).map(ScenarioFault::CablePulled));
    faults.extend(raw.fail.iter().flatten().map(|failing_operation| {
        ScenarioFault::Fail(FailedOperation {
            resource: ResourceId::new(failing_operation.resource.0.as_str()),
            operation: match failing_operation.operation {
                FailingOperation::Monitor => OpName::Monitor,
                FailingOperation::Start => OpName::Start,
                FailingOperation::Stop => OpName::Stop,
                FailingOperation::Promote => OpName::Promote,
                FailingOperation::Demote => OpName::Demote,
            },
            node: NodeId::new(failing_operation.node.0.as_str()),
        })
    }));
    faults
}

fn resolve_expectation(raw: &RawExpectation) -> ScenarioExpectation {
    ScenarioExpectation {
        placed: placements(&raw.placed),
        promoted: placements(&raw.promoted),
        unplaced: raw
            .homeless
            .as_ref()
            .map(|names| names.iter().map(|name| ResourceId::new(name.0.as_str())).collect()),
        fenced: raw.fenced.as_ref().map(|names| node_ids(names)),
        quorum: raw.quorum,
    }
}

/// The names in an optional list, as identifiers.
fn names_to_ids<Id: From<String>>(names: &Option<Vec<RawName>>) -> impl Iterator<Item = Id> {
    names.iter().flatten().map(|name| name.0.clone().into())
}

fn node_ids(names: &[RawName]) -> BTreeSet<NodeId> {
    names.iter().map(|name| NodeId::new(name.0.as_str())).collect()
}

fn placements(raw: &Option<BTreeMap<String, Vec<RawName>>>) -> BTreeMap<ResourceId, BTreeSet<NodeId>> {
    raw.iter().flatten().map(|(resource, nodes)| (ResourceId::new(resource.as_str()), node_ids(nodes))).collect()
}
