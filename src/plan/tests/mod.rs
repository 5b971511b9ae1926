//! One test per rule: a small cluster, its plan, and the result.
//!
//! `steps_text()` lists every missing step by kind; a `!` marks a step that can be done now. `run_plan()` executes the
//! plan to its end.

mod capacity;
mod cases;
mod clones;
mod explanations;
mod external;
mod links;
mod migrations;
mod ordering;
mod pacemaker;
mod placement;
mod properties;
mod recovery;
mod target_checks;
mod updates;

use super::testing::{TestCluster, TestClusterPlanning, claim_key, format_step, instance_id};
use super::{InstanceVerdict, StepKind};
use hafen_model::*;
use hafen_state::{FailureKind, FenceOutcome, Membership, OverrideKind, OverrideScope, Phase};

fn two_nodes() -> TestCluster {
    TestCluster::new(&["n1", "n2"])
}

fn three_nodes() -> TestCluster {
    TestCluster::new(&["n1", "n2", "n3"])
}

fn verdict(cluster: &TestCluster, instance: &str) -> InstanceVerdict {
    cluster.graph().verdicts().get(&instance_id(instance)).cloned().unwrap_or(InstanceVerdict::Keep)
}
