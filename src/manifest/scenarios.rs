//! Converts Scenario documents to the model.
//!
//! Input → output: a [`DocumentTree`] without errors → the scenarios for `hafen simulate --suite`, ordered by file and
//! place. In each step devices and links come before nodes, as on the command line.

use super::SourceFile;
use super::document::DocumentTree;
use super::schema::raw::{FailingOperation, RawExpectation, RawName, RawScenarioStep};
use hafen_model::scenario::{FailedOperation, Scenario, ScenarioExpectation, ScenarioFault};
use hafen_model::{NodeId, OpName, Origin, ResourceId};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn resolve_scenarios(tree: &DocumentTree, files: &[&SourceFile]) -> Vec<Scenario> {
    let to_scenario = |(doc, raw): (&super::document::Doc, &super::schema::raw::RawScenario)| {
        let span = doc.name_span();
        let file = files.get(span.file_or(doc.file)).map_or(String::new(), |file| file.path.clone());
        Scenario {
            name: doc.name.clone(),
            origin: Origin { file, line: span.line, column: span.column },
            steps: raw.steps.iter().map(step_faults).collect(),
            expect: resolve_expectation(&raw.expect),
        }
    };
    tree.scenarios().map(to_scenario).collect()
}

fn step_faults(raw: &RawScenarioStep) -> Vec<ScenarioFault> {
    let name_faults = |name_faults: &Option<Vec<RawName>>, to_fault: fn(&str) -> ScenarioFault| -> Vec<ScenarioFault> {
        name_faults.iter().flatten().map(|name| to_fault(&name.0)).collect()
    };
    let link_faults = |link_faults: &Option<Vec<u32>>, to_fault: fn(usize) -> ScenarioFault| -> Vec<ScenarioFault> {
        link_faults.iter().flatten().map(|link| to_fault(*link as usize)).collect()
    };
    let mut faults = name_faults(&raw.device_up, |name| ScenarioFault::DeviceUp(name.into()));
    faults.extend(name_faults(&raw.device_down, |name| ScenarioFault::DeviceDown(name.into())));
    faults.extend(link_faults(&raw.link_up, ScenarioFault::LinkUp));
    faults.extend(link_faults(&raw.link_down, ScenarioFault::LinkDown));
    for (node, attributes) in raw.attributes.iter().flatten() {
        faults.extend(attributes.iter().map(|(name, value)| ScenarioFault::Attribute {
            node: NodeId::new(node.as_str()),
            name: name.clone(),
            value: value.0.clone(),
        }));
    }
    faults.extend(name_faults(&raw.node_up, |name| ScenarioFault::NodeUp(name.into())));
    faults.extend(name_faults(&raw.node_down, |name| ScenarioFault::NodeDown(name.into())));
    faults.extend(raw.fail.iter().flatten().map(|failing| {
        ScenarioFault::Fail(FailedOperation {
            resource: ResourceId::new(failing.resource.0.as_str()),
            operation: match failing.operation {
                FailingOperation::Monitor => OpName::Monitor,
                FailingOperation::Start => OpName::Start,
                FailingOperation::Stop => OpName::Stop,
                FailingOperation::Promote => OpName::Promote,
                FailingOperation::Demote => OpName::Demote,
            },
            node: NodeId::new(failing.node.0.as_str()),
        })
    }));
    faults
}

fn resolve_expectation(raw: &RawExpectation) -> ScenarioExpectation {
    let node_ids =
        |names: &[RawName]| -> BTreeSet<NodeId> { names.iter().map(|name| NodeId::new(name.0.as_str())).collect() };
    let placements = |placements: &Option<BTreeMap<String, Vec<RawName>>>| {
        placements
            .iter()
            .flatten()
            .map(|(name, node_names)| (ResourceId::new(name.as_str()), node_ids(node_names)))
            .collect()
    };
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
