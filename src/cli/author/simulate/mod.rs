//! `hafen simulate`: shows what would happen to a cluster if things failed, without touching a cluster.
//!
//! The simulation applies the given faults to a starting state (default: a healthy cluster). The resulting events and
//! the final placement are printed as text or JSON. Exit codes: 0 everything can still run; 1 a resource has no node
//! left, or the quorum is lost; 2 an input cannot be read.
//!
//! The crate `whatif` computes what happens; this module only calls it and prints the result. The command `hafen sim`
//! is something else: it tests hafen itself.

mod faults;
mod manifests;
mod outages;
mod suite;
mod survive;
#[cfg(test)]
mod tests;
mod text;
mod warnings;

pub use survive::run_on_all_cores;

use crate::error::{CliError, Exit};
use crate::input::offline::{LineNumbers, OfflineArgs};
use crate::print::term;
use hafen_api::report::planned::simulation as view;
use hafen_model::Spec;
use hafen_state::{State, StateOrigin};
use hafen_whatif::{self as whatif, FaultSimulation};
use std::path::{Path, PathBuf};

/// Simulate failures, and show how the cluster would react
///
/// Without `--state` the simulation begins with a healthy cluster: every node is online, every resource runs where it
/// should, and agents and fencing devices work. The planner of the real cluster computes what happens. Nothing is
/// changed. Exits 0 if every resource can still run and be reached (with `--suite`: if all scenarios pass), 1 if not or if the quorum
/// is lost, 2 if an input cannot be read.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen simulate --node-down n1
  hafen simulate manifests/ --node-down n1 --device-down pdu-n1
  hafen simulate --power-cut n1
  hafen simulate --cable-pulled n1
  hafen simulate --fail db:monitor@n1 --state state.json
  hafen simulate --link-down 0 -o json
  hafen simulate --attribute pingd=0@n1
  hafen simulate --survive 2
  hafen simulate --survive 1 --among nodes,racks --rack-label room
  hafen simulate --suite scenarios/ -o junit > scenarios.xml
  hafen simulate --outages")]
pub struct SimulateArgs {
    /// A directory of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    #[command(flatten)]
    faults: faults::FaultArgs,
    #[command(flatten)]
    survive: survive::SurviveArgs,
    #[command(flatten)]
    offline: OfflineArgs,
    /// Instead of single faults: run every Scenario in this directory, and compare each result with the expected
    /// one
    #[arg(long, value_name = "DIR", conflicts_with_all = ["survive", "node_down", "power_cut", "cable_pulled", "fail", "device_down", "link_down", "attribute"])]
    suite: Option<PathBuf>,
    /// Instead of single faults: show the worst-case downtime of each service if it fails or its node is lost
    #[arg(long, conflicts_with_all = ["suite", "survive", "node_down", "power_cut", "cable_pulled", "fail", "device_down", "link_down", "attribute"])]
    outages: bool,
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    output: SimulateFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum SimulateFormat {
    /// Human-readable text
    Text,
    /// The JSON document of the API
    Json,
    /// With `--suite`: a JUnit report with one test case per scenario
    Junit,
}

pub fn run(args: &SimulateArgs) -> Result<Exit, CliError> {
    if args.output == SimulateFormat::Junit && args.suite.is_none() {
        return Err(CliError::usage("`-o junit` needs `--suite`"));
    }
    if let Some(dir) = &args.suite {
        return run_scenario_suite(args, dir);
    }
    if args.outages {
        return report_worst_case_outages(args);
    }
    let (spec, state) = read_spec_and_state(args)?;
    if let Some(options) = args.survive.failure_survey_options() {
        let view = survive::survey(&spec, &state, &options)?;
        print_as_json_or_text(args, &view, || survive::format_text(&view))?;
        return Ok(Exit::from_yes_or_no(view.survives && view.homeless_before.is_empty()));
    }
    let faults = args.faults.to_faults(&spec)?;
    if faults.is_empty() {
        return Err(CliError::usage("specify at least one fault")
            .hint("for example: `hafen simulate --node-down n1`")
            .hint("`hafen simulate --survive 1` simulates every single failure"));
    }
    let placement_before = whatif::RunningResources::from_state(&state);
    let mut simulation = FaultSimulation::new(&spec, state);
    let step_events = simulation.step(&faults);
    let mut view = view::simulation_view(&spec, &[step_events], &placement_before, &simulation.result());
    view.warnings = warnings::of_crashes(&spec, &faults);
    print_as_json_or_text(args, &view, || text::format_simulation(&view))?;
    Ok(Exit::from_yes_or_no(text::can_everything_run(&view)))
}

/// What the nodes of an export have said about their watchdogs holds only for the fencing that is deployed.
fn read_cluster_from_file(args: &SimulateArgs) -> Result<Option<(Spec, State)>, CliError> {
    let Some((spec, mut state)) = args.offline.read(&args.path, LineNumbers::Needed)? else { return Ok(None) };
    let is_deployed = state.spec().is_some_and(|target| target.nodes == spec.nodes && target.devices == spec.devices);
    if state.origin == StateOrigin::Cluster && !is_deployed {
        state.suppose().trust_watchdogs();
    }
    Ok(Some((spec, state)))
}

fn run_scenario_suite(args: &SimulateArgs, dir: &Path) -> Result<Exit, CliError> {
    let (spec, scenarios) = suite::read_spec_and_scenarios(&args.path, dir)?;
    let (spec, state) = match read_cluster_from_file(args)? {
        Some(spec_and_state) => spec_and_state,
        None => {
            let state = whatif::healthy_state(&spec);
            (spec, state)
        }
    };
    let view = suite::run_scenarios(&spec, &state, &scenarios);
    match args.output {
        SimulateFormat::Junit => term::print(&suite::format_junit(&scenarios, &view))?,
        SimulateFormat::Text | SimulateFormat::Json => {
            print_as_json_or_text(args, &view, || suite::format_text(&view))?
        }
    }
    Ok(Exit::from_yes_or_no(view.failed == 0))
}

fn report_worst_case_outages(args: &SimulateArgs) -> Result<Exit, CliError> {
    let spec = match read_cluster_from_file(args)? {
        Some((spec, _)) => spec,
        None => manifests::read_spec(&args.path)?,
    };
    let view = outages::outages_view(&spec);
    print_as_json_or_text(args, &view, || outages::format_text(&view))?;
    Ok(Exit::from_yes_or_no(view.outages.iter().all(|outage| outage.allowed)))
}

fn print_as_json_or_text(
    args: &SimulateArgs,
    view: &impl serde::Serialize,
    format_text: impl FnOnce() -> String,
) -> Result<(), CliError> {
    match args.output {
        SimulateFormat::Json => term::print_json(view),
        SimulateFormat::Text | SimulateFormat::Junit => term::print(&format_text()),
    }
}

/// Reads the manifests, and the state in which the simulation begins.
fn read_spec_and_state(args: &SimulateArgs) -> Result<(Spec, State), CliError> {
    if let Some(spec_and_state) = read_cluster_from_file(args)? {
        return Ok(spec_and_state);
    }
    let spec = manifests::read_spec(&args.path)?;
    if args.output == SimulateFormat::Text {
        term::print_stderr(&term::dim("assuming a healthy cluster; `hafen overview --losses` uses its current state"));
    }
    let state = whatif::healthy_state(&spec);
    Ok((spec, state))
}
