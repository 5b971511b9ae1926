//! `hafen simulate`: shows what would happen to a cluster if things failed, without touching a cluster.
//!
//! Input → output: manifests, a starting state (default: a healthy cluster), and the faults → what happens and how it
//! ends, on stdout as text or JSON. Exit codes: 0 everything can still run; 1 a resource has no node left, or the
//! quorum is lost; 2 an input cannot be read.
//!
//! `whatif` computes what happens; this module only calls it and prints the result. Not to be confused with `hafen
//! sim`, which tests hafen itself.

mod faults;
mod manifests;
mod outages;
mod suite;
mod survive;
#[cfg(test)]
mod tests;
mod text;

pub use survive::on_all_cores;

use crate::error::{CliError, Exit};
use crate::input::offline::{Elsewhere, Lines};
use crate::print::term;
use hafen_api::report::planned::simulation as view;
use hafen_model::Spec;
use hafen_state::State;
use hafen_whatif::{self as whatif, Play};
use std::path::{Path, PathBuf};

/// Show what would happen to a cluster if things failed
///
/// Without `--state` the simulation begins with a healthy cluster: every node is online, every resource runs where it
/// should, and agents and fencing devices work. The planner of the real cluster computes what happens. Nothing is
/// touched. Exits 0 if every resource still has a node (or everything ends as expected), 1 if not or if the quorum is
/// lost, 2 if an input cannot be read.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen simulate --node-down n1
  hafen simulate manifests/ --node-down n1 --device-down pdu-n1
  hafen simulate --fail db:monitor@n1 --state state.json
  hafen simulate --link-down 0 -o json
  hafen simulate --attribute pingd=0@n1
  hafen simulate --survive 2
  hafen simulate --survive 1 --among nodes,racks --rack-label room
  hafen simulate --suite scenarios/ -o junit > scenarios.xml
  hafen simulate --outages")]
pub struct Args {
    /// A folder of manifests, or one file
    #[arg(default_value = ".")]
    path: PathBuf,
    #[command(flatten)]
    faults: faults::FaultArgs,
    #[command(flatten)]
    survive: survive::SurviveArgs,
    #[command(flatten)]
    elsewhere: Elsewhere,
    /// Instead of single faults: play every Scenario below this folder, and compare its end with what it expects
    #[arg(long, value_name = "DIR", conflicts_with_all = ["survive", "node_down", "fail", "device_down", "link_down", "attribute"])]
    suite: Option<PathBuf>,
    /// Instead of single faults: show how long each service is down at worst, if it fails or its node is lost
    #[arg(long, conflicts_with_all = ["suite", "survive", "node_down", "fail", "device_down", "link_down", "attribute"])]
    outages: bool,
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "text", value_name = "FORMAT")]
    output: Form,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Form {
    /// Text for people
    Text,
    /// The JSON document of the API
    Json,
    /// With `--suite`: a JUnit report with one test case per scenario
    Junit,
}

pub fn run(args: &Args) -> Result<Exit, CliError> {
    if args.output == Form::Junit && args.suite.is_none() {
        return Err(CliError::usage("`-o junit` needs `--suite`"));
    }
    if let Some(folder) = &args.suite {
        return suite(args, folder);
    }
    if args.outages {
        return outages(args);
    }
    let (spec, state) = read(args)?;
    if let Some(terms) = args.survive.terms() {
        let view = survive::survey(&spec, &state, &terms)?;
        print(args, &view, || survive::picture(&view))?;
        return Ok(yes(view.survives && view.homeless_before.is_empty()));
    }
    let faults = args.faults.of(&spec)?;
    if faults.is_empty() {
        return Err(CliError::usage("name at least one fault")
            .hint("such as `hafen simulate --node-down n1`")
            .hint("`hafen simulate --survive 1` tries every loss"));
    }
    let before = whatif::Homes::now(&state);
    let mut play = Play::new(&spec, state);
    let told = play.step(&faults);
    let view = view::simulation(&spec, &[told], &before, &play.end());
    print(args, &view, || text::simulation(&view))?;
    Ok(yes(view.quorum.kept && view.homeless.is_empty() && view.homeless_before.is_empty()))
}

fn suite(args: &Args, folder: &Path) -> Result<Exit, CliError> {
    let (spec, scenarios) = suite::read(&args.path, folder)?;
    let (spec, state) = match args.elsewhere.read(&args.path, Lines::Told)? {
        Some(read) => read,
        None => {
            let state = whatif::healthy(&spec);
            (spec, state)
        }
    };
    let view = suite::play(&spec, &state, &scenarios);
    match args.output {
        Form::Junit => term::print(&suite::junit(&view))?,
        Form::Text | Form::Json => print(args, &view, || suite::picture(&view))?,
    }
    Ok(yes(view.failed == 0))
}

fn outages(args: &Args) -> Result<Exit, CliError> {
    let spec = match args.elsewhere.read(&args.path, Lines::Told)? {
        Some((spec, _)) => spec,
        None => manifests::read(&args.path)?,
    };
    let view = outages::view(&spec);
    print(args, &view, || outages::picture(&view))?;
    Ok(yes(view.outages.iter().all(|outage| outage.allowed)))
}

fn print(args: &Args, view: &impl serde::Serialize, picture: impl FnOnce() -> String) -> Result<(), CliError> {
    match args.output {
        Form::Json => term::print_json(view),
        Form::Text | Form::Junit => term::print(&picture()),
    }
}

fn yes(yes: bool) -> Exit {
    if yes { Exit::Ok } else { Exit::No }
}

/// Reads the manifests, and the state in which the simulation begins.
fn read(args: &Args) -> Result<(Spec, State), CliError> {
    if let Some(read) = args.elsewhere.read(&args.path, Lines::Told)? {
        return Ok(read);
    }
    let spec = manifests::read(&args.path)?;
    let state = whatif::healthy(&spec);
    Ok((spec, state))
}
