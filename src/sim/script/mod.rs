//! Scenarios that are written as sentences and run on a simulated cluster. The output shows what happened between the
//! lines.
//!
//! A script begins with a comment that says what it shows. Each line is a sentence: about the cluster (`setup`), about
//! an event or an action (`act`), or about what must be true (`expect`). The indented lines are the story, and the run
//! writes them. `UPDATE_EXPECT=1` rewrites them; a human must read them before they are committed.
//!
//! ```text
//! # a lost node is fenced before its service starts elsewhere
//! nodes n1 n2 n3
//! resources db
//! db rather on n1
//! begin
//! expect db on n1
//! n1 loses its power
//! within 8 s expect db on n2 or n3
//! ```
//! All checkers watch every script. A script always runs with the same seed, so its story is always the same.

mod actions;
mod expect;
mod setup;

use super::build::SimSpecBuilder;
use super::schedule::{Schedule, shorten_timeouts};
use super::world::{Sim, TraceLevel};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The time limit for a cluster to reach the state that its plan wants, ms.
const CONVERGENCE_TIMEOUT_MS: u64 = 400_000;
/// The interval at which `within` checks its condition, ms.
const POLL_INTERVAL_MS: u64 = 50;

/// The current state of a script. First the script describes its cluster, then the cluster runs.
pub(super) struct ScriptRunner {
    builder: SimSpecBuilder,
    sim: Option<Sim>,
    /// The number of lines of the story that were already shown.
    shown_lines: usize,
    /// When the last action happened. The story shows times relative to it.
    last_action_at: u64,
    /// The hosts that are off at the beginning.
    initially_off: Vec<String>,
    /// The number of starts and fencing attempts when the script last asked to remember them.
    pub(super) baseline: BaselineCounters,
}

#[derive(Default, Clone)]
pub(super) struct BaselineCounters {
    pub starts: u64,
    pub fences: u64,
}

/// Runs a script. Returns its text with the new story, or the number of the wrong line and the reason.
pub fn play(text: &str) -> Result<String, String> {
    let mut runner = ScriptRunner::new();
    let mut output = String::new();
    for (number, line) in text.lines().enumerate() {
        if line.starts_with("  ") {
            continue;
        }
        output.push_str(line);
        output.push('\n');
        let sentence = line.split_once(" #").map_or(line, |(sentence, _)| sentence).trim();
        if sentence.is_empty() || sentence.starts_with('#') {
            continue;
        }
        let result = runner.run_statement(sentence);
        runner.append_trace(&mut output);
        if let Err(error) = result {
            return Err(format!("line {}: {sentence}: {error}\n\n{output}", number + 1));
        }
    }
    Ok(output)
}

impl ScriptRunner {
    fn new() -> Self {
        let mut builder = SimSpecBuilder::new(&[]);
        builder.spec.cluster.fencing.timeout = std::time::Duration::from_secs(20);
        Self {
            builder,
            sim: None,
            shown_lines: 0,
            last_action_at: 0,
            initially_off: Vec::new(),
            baseline: BaselineCounters::default(),
        }
    }

    fn run_statement(&mut self, sentence: &str) -> Result<(), String> {
        let words: Vec<&str> = sentence.split_whitespace().collect();
        match words.as_slice() {
            ["begin"] => self.start_and_settle(),
            ["begin", "cold"] => self.start_cold(),
            ["git:", rest @ ..] => {
                // `git: a only on n1 ; b only on n2` makes both changes in one push.
                for sentence in rest.split(|word| *word == ";") {
                    self.apply_setup(sentence)?;
                }
                self.finalize_spec();
                let spec = self.builder.spec.clone();
                let sim = self.started_sim()?;
                sim.spec = spec;
                sim.push();
                self.last_action_at = self.now();
                Ok(())
            }
            ["within", number, "s", "expect", rest @ ..] => self.expect_within(number, rest),
            ["expect", rest @ ..] => match expect::check_expectation(self, rest)? {
                None => Ok(()),
                Some(error) => Err(error),
            },
            _ if self.sim.is_none() => self.apply_setup(&words),
            _ => {
                self.last_action_at = self.now();
                actions::run_action(self, &words)
            }
        }
    }

    /// The simulated cluster, if it was started.
    pub(super) fn started_sim(&mut self) -> Result<&mut Sim, String> {
        self.sim.as_mut().ok_or_else(|| "the cluster has not begun".to_owned())
    }

    pub(super) fn now(&self) -> u64 {
        self.sim.as_ref().map_or(0, |sim| sim.now)
    }

    fn apply_setup(&mut self, words: &[&str]) -> Result<(), String> {
        if let ["off", nodes @ ..] = words {
            self.initially_off.extend(nodes.iter().map(|node| (*node).to_owned()));
            return Ok(());
        }
        setup::apply_setup_statement(&mut self.builder, words)
    }

    fn finalize_spec(&mut self) {
        for (rank, resource) in self.builder.spec.resources.values_mut().enumerate() {
            let on_fail_policies: BTreeMap<_, _> =
                resource.operations.iter().map(|(name, op)| (*name, op.on_fail)).collect();
            shorten_timeouts(resource);
            for (name, on_fail) in on_fail_policies {
                if let Some(operation) = resource.operations.get_mut(&name) {
                    operation.on_fail = on_fail;
                }
            }
            resource.rank = rank as u32;
        }
    }

    /// Switches the machines on.
    fn start_cold(&mut self) -> Result<(), String> {
        self.finalize_spec();
        let schedule = Schedule {
            seed: 1,
            cluster_id: 1,
            has_early_faults: false,
            spec: self.builder.spec.clone(),
            feature_levels: BTreeMap::new(),
            faults: Vec::new(),
        };
        let mut sim = Sim::new(&schedule);
        for name in &self.initially_off {
            let host = find_host(&sim, name)?;
            sim.hosts[host].stays_off = true;
        }
        sim.enable_trace();
        self.sim = Some(sim);
        Ok(())
    }

    /// Switches the machines on, and waits until everything runs on its assigned node. The story of this phase is not
    /// shown.
    fn start_and_settle(&mut self) -> Result<(), String> {
        self.start_cold()?;
        let result = self.settle();
        if result.is_ok() {
            self.shown_lines = self.started_sim()?.trace().len();
        }
        result
    }

    /// Runs until the cluster has nothing left to do, and a moment longer.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        let sim = self.started_sim()?;
        let deadline = sim.now + CONVERGENCE_TIMEOUT_MS;
        let mut stable_polls = 0;
        sim.run_until(sim.now + 1_500).map_err(|violation| violation.to_string())?;
        while stable_polls < 4 {
            sim.run_until(sim.now + 250).map_err(|violation| violation.to_string())?;
            let problem = sim.convergence_problem();
            stable_polls = if problem.is_none() { stable_polls + 1 } else { 0 };
            if let Some(problem) = problem.filter(|_| sim.now > deadline) {
                return Err(format!("it does not come to rest: {problem}"));
            }
        }
        Ok(())
    }

    fn expect_within(&mut self, number: &str, words: &[&str]) -> Result<(), String> {
        let started_at = self.now();
        let seconds: f64 = number.parse().map_err(|_| format!("`{number}` is no number of seconds"))?;
        let deadline = self.last_action_at + (seconds * 1_000.0) as u64;
        loop {
            let Some(error) = expect::check_expectation(self, words)? else { return Ok(()) };
            let sim = self.started_sim()?;
            if sim.now >= deadline {
                return Err(format!("{error}, {} s after it began", (sim.now - started_at) as f64 / 1_000.0));
            }
            sim.run_until(sim.now + POLL_INTERVAL_MS).map_err(|violation| violation.to_string())?;
        }
    }

    /// Appends the new lines of the story.
    fn append_trace(&mut self, output: &mut String) {
        let Some(sim) = &self.sim else { return };
        for line in &sim.trace()[self.shown_lines..] {
            if line.level == TraceLevel::Notable {
                let at = line.at_ms.saturating_sub(self.last_action_at) as f64 / 1_000.0;
                writeln!(output, "  {at:>6.1} s  {}", line.text.trim_start_matches("-- ")).expect("a string takes it");
            }
        }
        self.shown_lines = sim.trace().len();
    }
}

/// The index of the host with this name.
pub(super) fn find_host(sim: &Sim, name: &str) -> Result<usize, String> {
    let host_names = || sim.hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", ");
    let index = sim.hosts.iter().position(|host| host.name.as_str() == name);
    index.ok_or_else(|| format!("no node `{name}`, only {}", host_names()))
}

/// Converts seconds, such as `3` or `0.5`, to ms.
pub(super) fn parse_seconds_as_ms(text: &str) -> Result<u64, String> {
    text.parse::<f64>().map(|value| (value * 1_000.0) as u64).map_err(|_| format!("`{text}` is no number of seconds"))
}
