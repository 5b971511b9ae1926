//! One test per rule: a small cluster, its plan, and the result.
//!
//! `steps()` lists every missing step by kind; a `!` marks a step that can be done now. `play()` executes the plan to
//! its end.

mod answers;
mod capacity;
mod cases;
mod copies;
mod gate;
mod ordering;
mod pacemaker;
mod placement;
mod properties;
mod upkeep;

use super::testing::{Planning, World, id, key, show};
use super::{StepKind, Verdict};
use hafen_model::*;
use hafen_state::{FailureKind, FenceOutcome, Membership, OverrideKind, Phase, Scope};

fn two() -> World {
    World::new(&["n1", "n2"])
}

fn three() -> World {
    World::new(&["n1", "n2", "n3"])
}

fn verdict(world: &World, instance: &str) -> Verdict {
    world.graph().verdicts().get(&id(instance)).cloned().unwrap_or(Verdict::Keep)
}
