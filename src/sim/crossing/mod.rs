//! Crosses each shape of cluster and each lasting fault with every sequence of up to two actions of an operator. The
//! fault comes before the first action, or between the two. Afterwards every running service crashes, and must return.
//!
//! The clients watch throughout, and `requests` checks what each request has printed.

mod requests;
pub mod steps;
#[cfg(test)]
mod tests;

use crate::availability::DEVICE_LATENCY_MS;
use crate::check::Violation;
use crate::clients::MAX_UNNOTICED_LAG_MS;
use crate::faults::{FOREVER_MS, Fault};
use crate::guests::GuestFault;
use crate::rng::Rng;
use crate::schedule::Schedule;
use crate::world::agents::resource_service_id;
use crate::world::{Sim, TraceLine};
use hafen_state::deploy::rollout::Trial;
use std::fmt;
use std::sync::Arc;
use steps::{Shape, Step};

/// The cluster is at rest when no claim has changed for this long. A lost node is suspect sooner.
const REST_MS: u64 = 5_000;
/// A cluster that keeps trying something gets the next step after this time.
const MAX_STEP_MS: u64 = 90_000;
/// By then the cluster has noticed any lasting fault but a hung disk, and has done about it what it can.
const DETECTION_MS: u64 = 80_000;
const STARTUP_MS: u64 = 20_000;
const POLL_MS: u64 = 400;
const SEPARATOR: &str = "; ";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Case {
    shape: Shape,
    steps: Vec<Arc<Step>>,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.shape.name())?;
        self.steps.iter().try_for_each(|step| write!(f, "{SEPARATOR}{}", step.name))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the crossing has no `{name}`; choose from:\n  {}", choices.join("\n  "))]
pub struct UnknownStep {
    name: String,
    choices: Vec<String>,
}

impl std::str::FromStr for Case {
    type Err = UnknownStep;

    fn from_str(text: &str) -> Result<Self, UnknownStep> {
        let mut names = text.split(';').map(str::trim);
        let shape_name = names.next().unwrap_or_default();
        let Some(shape) = Shape::all().into_iter().find(|shape| shape.name() == shape_name) else {
            let choices = Shape::all().into_iter().map(|shape| shape.name().to_owned()).collect();
            return Err(UnknownStep { name: shape_name.to_owned(), choices });
        };
        let all_steps = [shape.lasting_faults(), shape.actions()].concat();
        let mut steps = Vec::new();
        for name in names {
            let Some(step) = all_steps.iter().find(|step| step.name == name) else {
                let choices = all_steps.into_iter().map(|step| step.name).collect();
                return Err(UnknownStep { name: name.to_owned(), choices });
            };
            steps.push(Arc::new(step.clone()));
        }
        Ok(Self { shape, steps })
    }
}

/// The cases with no action or one, and those with two. Cases that begin alike follow each other.
pub fn all_cases() -> (Vec<Case>, Vec<Case>) {
    let (mut singles, mut pairs) = (Vec::new(), Vec::new());
    for shape in Shape::all() {
        let faults = Vec::from_iter(shape.lasting_faults().into_iter().map(Arc::new));
        let actions = Vec::from_iter(shape.actions().into_iter().map(Arc::new));
        let case = |steps: &[&Arc<Step>]| Case { shape, steps: steps.iter().copied().cloned().collect() };
        for fault in &faults {
            singles.push(case(&[fault]));
            for first in &actions {
                singles.push(case(&[fault, first]));
                pairs.extend(actions.iter().map(|second| case(&[fault, first, second])));
            }
        }
        for first in &actions {
            for fault in faults.iter().filter(|fault| !fault.parts.is_empty()) {
                pairs.extend(actions.iter().map(|second| case(&[first, fault, second])));
            }
        }
    }
    (singles, pairs)
}

/// About `count` of the cases, in their order.
pub fn sample(mut cases: Vec<Case>, count: u64, seed: u64) -> Vec<Case> {
    let mut rng = Rng::new(seed);
    let total = cases.len() as u64;
    cases.retain(|_| rng.range(0, total) < count);
    cases
}

/// Runs cases, and reuses the steps that one shares with the previous one.
#[derive(Default)]
pub struct CaseRunner {
    shape: Option<(Shape, Sim)>,
    /// Each step of the previous case, with the cluster after it.
    done: Vec<(Arc<Step>, Sim)>,
}

impl CaseRunner {
    pub fn run(&mut self, case: &Case) -> crate::RunResult {
        let start = match self.shape.take() {
            Some((shape, sim)) if shape == case.shape => sim,
            Some(_) | None => {
                self.done.clear();
                start_cluster(case.shape)?
            }
        };
        let start = &self.shape.insert((case.shape, start)).1;
        let shared_count = self.done.iter().zip(&case.steps).take_while(|((done, _), step)| done == *step).count();
        self.done.truncate(shared_count);
        let mut sim = self.done.last().map_or(start, |(_, sim)| sim).clone();
        for step in &case.steps[shared_count..] {
            sim.take_step(step)?;
            self.done.push((Arc::clone(step), sim.clone()));
        }
        sim.crash_all_services()?;
        Ok(sim.stats)
    }
}

/// Like [`CaseRunner::run`], but also returns what has happened since the start.
pub fn run_with_trace(case: &Case) -> (Vec<TraceLine>, crate::RunResult) {
    let mut sim = match start_cluster(case.shape) {
        Ok(sim) => sim,
        Err(violation) => return (Vec::new(), Err(violation)),
    };
    sim.enable_trace();
    let result = case.steps.iter().try_for_each(|step| sim.take_step(step)).and_then(|()| sim.crash_all_services());
    (sim.trace().to_vec(), result.map(|()| sim.stats))
}

fn start_cluster(shape: Shape) -> Result<Sim, Violation> {
    let mut sim = Sim::new(&Schedule::without_faults(0, shape.spec()));
    sim.inject_fault(Fault::SlowDevices { latency_ms: DEVICE_LATENCY_MS });
    sim.run_until(STARTUP_MS)?;
    sim.clients.is_watching = true;
    sim.run_until_rest()?;
    Ok(sim)
}

impl Sim {
    fn take_step(&mut self, step: &Step) -> Result<(), Violation> {
        self.trace_fault(|| format!("step: {}", step.name));
        for part in &step.parts {
            match part {
                Fault::Request(request) => self.send_and_check(request)?,
                fault => {
                    self.inject_fault(fault.clone());
                    if fault.duration_ms() == FOREVER_MS {
                        let lag_ms = if matches!(fault, Fault::DiskStalls { .. }) { MAX_UNNOTICED_LAG_MS } else { 0 };
                        self.run_until(self.now_ms + lag_ms + DETECTION_MS)?;
                    }
                    // An agent that is broken only shows with the crash that follows.
                    if !matches!(fault, Fault::BrokenAgent { .. }) {
                        self.run_until_rest()?;
                    }
                }
            }
        }
        Ok(())
    }

    fn crash_all_services(&mut self) -> Result<(), Violation> {
        let Some(spec) = self.newest_state().spec().cloned() else { return Ok(()) };
        for (name, resource) in &spec.resources {
            let Some(host) = self.answering_host(&spec, name) else { continue };
            if resource.agent.is_built_in() {
                self.apply_guest_fault(GuestFault::QemuCrashes);
            } else {
                self.kill_service(host, &resource_service_id(name, resource));
            }
            self.note_fault(Fault::ServiceDies { resource: name.clone() });
        }
        self.run_until_rest()
    }

    fn run_until_rest(&mut self) -> Result<(), Violation> {
        let deadline_ms = self.now_ms + MAX_STEP_MS;
        let mut busy_at_ms = self.now_ms;
        while self.now_ms < deadline_ms.min(busy_at_ms + REST_MS + 4 * self.extra_write_ms) {
            let before = Arc::clone(self.newest_state());
            self.run_until(self.now_ms + POLL_MS)?;
            let state = self.newest_state();
            let has_short_fault = self
                .faults
                .iter()
                .any(|planned| (self.now_ms..deadline_ms).contains(&(planned.at_ms + planned.fault.duration_ms())));
            if state.claims != before.claims
                || state.earlier_probes != before.earlier_probes
                || matches!(state.rollout.trial, Trial::On { .. })
                || has_short_fault
                || self.are_clients_waiting()
            {
                busy_at_ms = self.now_ms;
            }
        }
        Ok(())
    }
}
