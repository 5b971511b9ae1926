//! Scenario documents as written: faults and the expected result.
//!
//! As in `raw`, unknown fields are refused, the doc comments become descriptions in the schema, and defaults are not
//! filled in.

use super::raw::{RawName, RawString, documents};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

documents! {
    /// A sequence of faults and the expected result. `hafen simulate --suite` runs it. A running cluster ignores it.
    struct RawScenario {
        /// The steps in order. The next step begins when the cluster is stable again.
        steps: Vec<RawScenarioStep>,
        /// What must be true after the last step.
        expect: RawExpectation,
    }

    /// Faults that happen at the same time.
    struct RawScenarioStep {
        /// These nodes lose power, together with their BMCs.
        power_cut: Option<Vec<RawName>>,
        /// These nodes lose the networks of all floating addresses and guests, for the rest of the scenario.
        cable_pulled: Option<Vec<RawName>>,
        /// These nodes crash. Their BMCs keep working.
        node_down: Option<Vec<RawName>>,
        /// These nodes boot.
        node_up: Option<Vec<RawName>>,
        /// These fencing devices stop responding.
        device_down: Option<Vec<RawName>>,
        /// These fencing devices respond again.
        device_up: Option<Vec<RawName>>,
        /// The networks with these numbers fail. The number is the position in the nodes' `addresses`, from 0.
        link_down: Option<Vec<u32>>,
        /// The networks with these numbers work again.
        link_up: Option<Vec<u32>>,
        /// Node attributes to set from this step on, such as `pingd`, by node name.
        attributes: Option<BTreeMap<String, BTreeMap<String, RawString>>>,
        /// Operations that fail.
        fail: Option<Vec<RawFailing>>,
    }

    /// An operation that fails. A monitor fails at once; any other operation fails each time it is tried in this step.
    struct RawFailing {
        resource: RawName,
        operation: FailingOperation,
        node: RawName,
    }

    /// The expected result. Fields that are not set are not checked.
    struct RawExpectation {
        /// By resource, group or clone: the exact list of nodes on which it runs. `[]`: it is stopped.
        placed: Option<BTreeMap<String, Vec<RawName>>>,
        /// By promotable clone: the exact list of nodes on which it is promoted.
        promoted: Option<BTreeMap<String, Vec<RawName>>>,
        /// The exact list of resources that should run at the end but have no eligible node.
        homeless: Option<Vec<RawName>>,
        /// The exact list of nodes that were confirmed off.
        fenced: Option<Vec<RawName>>,
        /// Whether a majority of the voters remains.
        quorum: Option<bool>,
    }
}

/// The operations that can fail in a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum FailingOperation {
    Monitor,
    Start,
    Stop,
    Promote,
    Demote,
}
