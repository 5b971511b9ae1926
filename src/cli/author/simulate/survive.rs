//! `--survive K`: tries every loss of up to K things.
//!
//! Input → output: a cluster, and the kinds of things that can be lost → the losses that it does not survive, as text
//! or JSON. All processor cores plan in parallel. On a terminal, a progress bar is shown on stderr.

use super::{text, view};
use crate::error::{CliError, Kind};
use crate::print::term;
use hafen_api::types::{LossView, SurvivalView};
use hafen_model::Spec;
use hafen_state::State;
use hafen_whatif::{self as whatif, Among, Part, Survival, Terms};
use std::io::{IsTerminal, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The most threads to start: more than this hardly make the search faster.
const MOST_THREADS: usize = 64;
/// The shortest time between two updates of the progress bar.
const DRAW_EVERY: Duration = Duration::from_millis(100);
const BAR_WIDTH: usize = 30;
/// How many losses with the same effect the text lists by name.
const MOST_NAMED: usize = 8;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct SurviveArgs {
    /// Instead of single faults: try every loss of up to K nodes, racks, links and fencing devices at the same time
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=8),
          conflicts_with_all = ["node_down", "fail", "device_down", "link_down", "attribute"])]
    pub survive: Option<u8>,
    /// With `--survive`: only losses of these kinds
    #[arg(long, value_enum, value_delimiter = ',', requires = "survive", value_name = "KIND")]
    pub among: Vec<Lost>,
    /// With `--survive`: the node label that names the node's rack
    #[arg(long, default_value = "rack", value_name = "LABEL")]
    pub rack_label: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Lost {
    Nodes,
    /// All nodes with the same value of the rack label
    Racks,
    /// The network of all addresses with the same number
    Links,
    Devices,
}

impl SurviveArgs {
    pub fn terms(&self) -> Option<Terms> {
        let mut terms = Terms::any(usize::from(self.survive?));
        terms.rack_label.clone_from(&self.rack_label);
        if !self.among.is_empty() {
            let kind = |lost: &Lost| match lost {
                Lost::Nodes => Among::Nodes,
                Lost::Racks => Among::Racks,
                Lost::Links => Among::Links,
                Lost::Devices => Among::Devices,
            };
            terms.among = self.among.iter().map(kind).collect();
        }
        Some(terms)
    }
}

/// Tries every loss, and returns those that the cluster does not survive.
pub fn survey(spec: &Spec, state: &State, terms: &Terms) -> Result<SurvivalView, CliError> {
    let told = whatif::survey(spec, state, terms, &on_all_cores).map_err(|error| {
        CliError::new(Kind::CouldNotTell, error.to_string())
            .hint("take fewer at once, or only some kinds: `--among nodes`")
    })?;
    Ok(survival(spec, terms, &told))
}

/// Runs jobs on all processor cores, and shows the progress bar.
pub fn on_all_cores(jobs: usize, job: &(dyn Fn(usize) + Sync)) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from).min(MOST_THREADS).min(jobs.max(1));
    let (next, done) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let bar = std::io::stderr().is_terminal().then(|| Mutex::new(Instant::now()));
    let work = || loop {
        let at = next.fetch_add(1, Ordering::Relaxed);
        if at >= jobs {
            return;
        }
        job(at);
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        if let Some(Ok(mut drawn)) = bar.as_ref().map(Mutex::try_lock)
            && drawn.elapsed() >= DRAW_EVERY
        {
            *drawn = Instant::now();
            // Ignore a failed write: the bar is not important.
            let _ = write!(std::io::stderr(), "\r{}", draw(done, jobs));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..cores {
            scope.spawn(work);
        }
        work();
    });
    if bar.is_some() {
        let _ = write!(std::io::stderr(), "\r\x1b[K");
    }
}

fn draw(done: usize, jobs: usize) -> String {
    let full = done * BAR_WIDTH / jobs.max(1);
    format!("[{}{}] {done} of {jobs} tried", "#".repeat(full), "-".repeat(BAR_WIDTH - full))
}

fn survival(spec: &Spec, terms: &Terms, told: &Survival) -> SurvivalView {
    let words = |parts: &Vec<Part>| parts.iter().map(ToString::to_string).collect::<Vec<String>>();
    let homeless = |all: &[whatif::Homeless]| all.iter().map(|one| view::homeless_view(spec, one)).collect();
    SurvivalView {
        survive: terms.losses as u32,
        survives: told.survives(),
        losses: told.losses,
        tried: told.tried,
        homeless_before: homeless(&told.before),
        without_quorum: told
            .without_quorum
            .iter()
            .map(|lost| LossView { lost: words(lost), same: Vec::new(), homeless: Vec::new() })
            .collect(),
        found: told
            .found
            .iter()
            .map(|found| LossView {
                lost: words(&found.lost),
                same: found.same.iter().map(words).collect(),
                homeless: homeless(&found.homeless),
            })
            .collect(),
        ..SurvivalView::default()
    }
}

/// The result as text for people.
pub fn picture(view: &SurvivalView) -> String {
    let mut text = String::new();
    if !view.homeless_before.is_empty() {
        text += &format!("{}\n{}\n", term::bad(text::HOMELESS_BEFORE), text::homeless(&view.homeless_before, "  "));
    }
    if !view.without_quorum.is_empty() {
        text += &format!("{}\n", term::bad("no quorum without"));
        view.without_quorum.iter().for_each(|loss| text += &format!("  {}\n", loss.lost.join(", ")));
        text.push('\n');
    }
    for found in &view.found {
        text += &format!("{} {}\n", term::bad("no home without"), term::strong(&found.lost.join(", ")));
        if !found.same.is_empty() {
            let named: Vec<String> = found.same.iter().take(MOST_NAMED).map(|lost| lost.join(", ")).collect();
            let more = found.same.len().saturating_sub(MOST_NAMED);
            let more = if more > 0 { format!("; and {more} more") } else { String::new() };
            text += &format!("  {}\n", term::faint(&format!("the same without: {}{more}", named.join("; "))));
        }
        text += &text::homeless(&found.homeless, "  ");
        text.push('\n');
    }
    let each = if view.survives { "any" } else { "every" };
    let what = match view.survive {
        1 => format!("{each} single loss"),
        many => format!("{each} loss of {many}"),
    };
    text += &match view.survives {
        true => term::good(&format!("survives {what}")),
        false => term::bad(&format!("does not survive {what}")),
    };
    let losses = term::count(view.losses as usize, "loss", "losses");
    text += &term::faint(&format!("  ({losses}, {} planned for; the others come to the same)\n", view.tried));
    text
}
