//! `--survive K`: simulates every simultaneous loss of up to K components (nodes, racks, links, fencing devices).
//!
//! The command prints the combinations of lost components that the cluster does not survive, as text or JSON. All
//! processor cores plan in parallel. On a terminal, a progress bar is shown on stderr.

use super::{text, view};
use crate::error::CliError;
use crate::print::term;
use hafen_api::types::{LossView, SurvivalView};
use hafen_model::Spec;
use hafen_state::State;
use hafen_whatif::{self as whatif, ClusterComponent, ComponentKind, SurveyOptions, SurvivalReport};
use std::io::{IsTerminal, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The maximum number of worker threads. More threads hardly speed up the search.
const MAX_THREADS: usize = 64;
/// The shortest time between two updates of the progress bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_BAR_WIDTH: usize = 30;
/// Combinations of lost components that have the same effect are reported together. The text output lists at most this
/// many combinations per effect.
const MAX_LISTED_FAILURE_COMBINATIONS: usize = 8;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct SurviveArgs {
    /// Instead of single faults: simulate every combination of up to K failed nodes, racks, links and fencing devices
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=8),
          conflicts_with_all = ["node_down", "power_cut", "cable_pulled", "fail", "device_down", "link_down", "attribute"])]
    pub survive: Option<u8>,
    /// With `--survive`: only failures of these kinds of component
    #[arg(long, value_enum, value_delimiter = ',', requires = "survive", value_name = "KIND")]
    pub among: Vec<ComponentKindArg>,
    /// With `--survive`: the node label that names the node's rack
    #[arg(long, default_value = "rack", value_name = "LABEL")]
    pub rack_label: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ComponentKindArg {
    Nodes,
    /// All nodes with the same value of the rack label
    Racks,
    /// Network links; link 0 connects the first address of each node, link 1 the second, and so on
    Links,
    Devices,
}

impl From<ComponentKindArg> for ComponentKind {
    fn from(kind: ComponentKindArg) -> Self {
        match kind {
            ComponentKindArg::Nodes => Self::Nodes,
            ComponentKindArg::Racks => Self::Racks,
            ComponentKindArg::Links => Self::Links,
            ComponentKindArg::Devices => Self::Devices,
        }
    }
}

impl SurviveArgs {
    /// The options that select which losses to simulate. `None` if `--survive` was not given.
    pub fn failure_survey_options(&self) -> Option<SurveyOptions> {
        let mut options = SurveyOptions::all_kinds(usize::from(self.survive?));
        options.rack_label.clone_from(&self.rack_label);
        if !self.among.is_empty() {
            options.component_kinds = self.among.iter().copied().map(ComponentKind::from).collect();
        }
        Some(options)
    }
}

/// Simulates every combination of lost components, and returns the combinations that the cluster does not survive.
pub fn survey(spec: &Spec, state: &State, options: &SurveyOptions) -> Result<SurvivalView, CliError> {
    let survival = whatif::survey(spec, state, options, &run_on_all_cores).map_err(|error| {
        CliError::result_unknown(error)
            .hint("use a smaller number for `--survive`, or limit the kinds: `--among nodes`")
    })?;
    Ok(survival_view(spec, options, &survival))
}

/// Runs jobs on all processor cores, and shows the progress bar.
pub fn run_on_all_cores(job_count: usize, job: &(dyn Fn(usize) + Sync)) {
    let thread_count =
        std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS).min(job_count.max(1));
    let next_job = AtomicUsize::new(0);
    let finished_count = AtomicUsize::new(0);
    let shows_progress = std::io::stderr().is_terminal();
    let last_drawn_at = Mutex::new(Instant::now());
    let run_jobs_until_none_left = || loop {
        let job_index = next_job.fetch_add(1, Ordering::Relaxed);
        if job_index >= job_count {
            return;
        }
        job(job_index);
        let finished_count = finished_count.fetch_add(1, Ordering::Relaxed) + 1;
        if shows_progress
            && let Ok(mut last_drawn_at) = last_drawn_at.try_lock()
            && last_drawn_at.elapsed() >= REDRAW_INTERVAL
        {
            *last_drawn_at = Instant::now();
            // Ignore a failed write: the bar is not important.
            let _ = write!(std::io::stderr(), "\r{}", format_progress_bar(finished_count, job_count));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..thread_count {
            scope.spawn(run_jobs_until_none_left);
        }
        run_jobs_until_none_left();
    });
    if shows_progress {
        // Erase the line with the progress bar.
        let _ = write!(std::io::stderr(), "\r\x1b[K");
    }
}

fn format_progress_bar(finished_count: usize, job_count: usize) -> String {
    let filled_width = finished_count * PROGRESS_BAR_WIDTH / job_count.max(1);
    format!(
        "[{}{}] {finished_count} of {job_count} simulated",
        "#".repeat(filled_width),
        "-".repeat(PROGRESS_BAR_WIDTH - filled_width)
    )
}

fn survival_view(spec: &Spec, options: &SurveyOptions, survival: &SurvivalReport) -> SurvivalView {
    let mut without_quorum = Vec::new();
    for components in &survival.quorum_losses {
        without_quorum.push(LossView { lost: component_names(components), same: Vec::new(), homeless: Vec::new() });
    }
    let mut harmful_losses = Vec::new();
    for loss in &survival.harmful_losses {
        harmful_losses.push(LossView {
            lost: component_names(&loss.lost_components),
            same: loss.equivalent_losses.iter().map(|components| component_names(components)).collect(),
            homeless: view::unplaced_views(spec, &loss.unplaced),
        });
    }
    SurvivalView {
        survive: options.max_losses as u32,
        survives: survival.survives(),
        losses: survival.loss_count,
        tried: survival.simulated_loss_count,
        homeless_before: view::unplaced_views(spec, &survival.already_unplaced),
        without_quorum,
        found: harmful_losses,
        warnings: super::warnings::of_survey(spec, options),
        ..SurvivalView::default()
    }
}

fn component_names(components: &[ClusterComponent]) -> Vec<String> {
    components.iter().map(ToString::to_string).collect()
}

/// The result as text for people.
pub fn format_text(survival: &SurvivalView) -> String {
    let mut text = String::new();
    if !survival.homeless_before.is_empty() {
        text += &format!(
            "{}\n{}\n",
            term::style_error(text::UNPLACED_BEFORE_FAULTS_HEADING),
            text::format_unplaced_resources(&survival.homeless_before, "  ")
        );
    }
    if !survival.without_quorum.is_empty() {
        text += &format!("{}\n", term::style_error("quorum is lost after the failure of"));
        for loss in &survival.without_quorum {
            text += &format!("  {}\n", loss.lost.join(", "));
        }
        text.push('\n');
    }
    for loss in &survival.found {
        text += &format!(
            "{} {}\n",
            term::style_error("services cannot run after the failure of"),
            term::bold(&loss.lost.join(", "))
        );
        if !loss.same.is_empty() {
            let listed_losses: Vec<String> = loss
                .same
                .iter()
                .take(MAX_LISTED_FAILURE_COMBINATIONS)
                .map(|lost_parts| lost_parts.join(", "))
                .collect();
            let omitted_count = loss.same.len().saturating_sub(MAX_LISTED_FAILURE_COMBINATIONS);
            let omitted_note = if omitted_count > 0 { format!("; and {omitted_count} more") } else { String::new() };
            text +=
                &format!("  {}\n", term::dim(&format!("same result for: {}{omitted_note}", listed_losses.join("; "))));
        }
        text += &text::format_unplaced_resources(&loss.homeless, "  ");
        text.push('\n');
    }
    for warning in &survival.warnings {
        text += &format!("{}: {warning}\n", term::style_warning("warning"));
    }
    let quantifier = if survival.survives { "any" } else { "every" };
    let tested_losses_text = match survival.survive {
        1 => format!("{quantifier} single failure"),
        count => format!("{quantifier} combination of {count} failures"),
    };
    if survival.survives {
        text += &term::style_success(&format!("survives {tested_losses_text}"));
    } else {
        text += &term::style_error(&format!("does not survive {tested_losses_text}"));
    }
    let loss_count_text = term::pluralize(survival.losses as usize, "case", "cases");
    text += &term::dim(&format!("  ({loss_count_text}, {} simulated; the rest are equivalent)\n", survival.tried));
    text
}
