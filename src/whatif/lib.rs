//! Works out what happens to a cluster when parts of it fail, without a running cluster.
//!
//! - [`FaultSimulation`]: what happens after given faults, in order, and how it ends.
//! - [`survey()`]: which losses a cluster does not survive.
//! - [`worst_case_outages`]: how long each service can be down at most.
//! - [`check_availability_requirements`]: the results of the last two, as findings about manifests.
//!
//! The functions read a [`Spec`](hafen_model::Spec) and a state, which may be the healthy one ([`healthy_state()`]),
//! and change neither. `plan::assign` and `plan::order` decide what runs where. A leader runs the same code, so this
//! crate has no placement rules of its own.
//!
//! Invariants: the same input gives the same output. Each unplaced resource comes with the lines of the manifests that
//! are the reason.
//!
//! Deliberately absent: everything that a plan cannot know. Agents and devices succeed unless a fault says otherwise.
//! Every replica of a promotable clone may be promoted, those with the data first. Networks carry only the traffic
//! between nodes, so the loss of a link takes away no fencing device and no service.

mod agents;
mod blockers;
mod client_links;
mod connectivity;
mod equivalence;
mod events;
mod findings;
mod healthy;
mod outage;
mod previous_names;
mod scenario;
mod simulation;
mod survey;
mod unplaced;

pub use client_links::addresses_by_link;
pub use connectivity::{Connectivity, FailedComponents, UnfenceableReason, connectivity_after};
pub use events::{FaultIgnoredReason, SimulationEvent, SimulationEventKind};
pub use findings::{check_availability_requirements, find_availability_violations};
pub use healthy::healthy_state;
pub use outage::{DurationSum, OutageBound, WorstCaseOutage, worst_case_outages};
#[doc(hidden)]
pub use previous_names::*;
pub use scenario::{ScenarioResult, run_scenario};
pub use simulation::{FaultSimulation, SimulationResult};
pub use survey::{
    ClusterComponent, ComponentKind, HarmfulLoss, JobRunner, MAX_LOSSES, SurveyOptions, SurvivalReport,
    TooManyLossCombinations, run_sequentially, single_component_losses, survey,
};
pub use unplaced::{AvailabilityShortfall, PlacementBlocker, RunningResources, UnplacedResource};

#[cfg(test)]
mod tests;
