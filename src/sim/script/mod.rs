//! Scenarios that are written as sentences and run on a simulated cluster. The output shows what happened between the
//! lines.
//!
//! A script begins with a comment that says what it shows. Each line is a sentence: about the cluster (`setup`), about
//! a fault (`actions`), about what an operator does (`operator`), or about what must be true (`expect`). The indented
//! lines are the trace: they list what happened during the run. `UPDATE_EXPECT=1` rewrites these lines in the script
//! files; review the changes before you commit them.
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
//!
//! The checkers of all invariants run during every script. A script always runs with the same seed, so its trace is
//! always the same.

mod actions;
mod error;
mod expect;
mod operator;
mod setup;

pub use error::{ScriptError, ScriptFailure};

use super::schedule::{Schedule, shorten_timeouts};
use super::world::{Sim, TraceLevel};
use expect::ExpectationResult;
use hafen_model::Spec;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The time within which a cluster must reach its planned state, in ms.
const CONVERGENCE_TIMEOUT_MS: u64 = 400_000;
/// The interval at which a script line that begins with `within` checks its expectation, in ms.
const EXPECTATION_POLL_INTERVAL_MS: u64 = 50;
/// A cluster has settled when this many polls in a row have found nothing left to do.
const REQUIRED_CONVERGED_POLLS: u32 = 4;

/// The current state of a script. First the script describes its cluster, then the cluster runs.
pub(super) struct ScriptRunner {
    spec: Spec,
    sim: Option<Sim>,
    /// The number of recorded events that were already appended to the script's output.
    printed_trace_line_count: usize,
    /// The simulated time of the script's last action. Times in the output are relative to it.
    last_action_at_ms: u64,
    /// The hosts that are off at the beginning.
    initially_off_hosts: Vec<String>,
    /// Set if the nodes run an older version.
    feature_level: Option<u32>,
    /// The numbers of starts and fencing attempts at the script's last `remember` line. Expectations with `since` count
    /// from them.
    pub(super) remembered_counts: StartAndFenceCounts,
}

#[derive(Default, Clone, Copy)]
pub(super) struct StartAndFenceCounts {
    pub start_count: u64,
    pub fence_attempt_count: u64,
}

/// Runs a script. Returns its text, with the events of this run as indented lines after the line that caused them.
pub fn play(text: &str) -> Result<String, Box<ScriptFailure>> {
    let mut runner = ScriptRunner::new();
    let mut output = String::new();
    for (line_index, line) in text.lines().enumerate() {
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
            return Err(Box::new(ScriptFailure {
                line_number: line_index + 1,
                sentence: sentence.to_owned(),
                error,
                output,
            }));
        }
    }
    Ok(output)
}

impl ScriptRunner {
    fn new() -> Self {
        let mut spec = Spec::with_voters(&[]);
        spec.cluster.fencing.timeout = std::time::Duration::from_secs(20);
        Self {
            spec,
            sim: None,
            printed_trace_line_count: 0,
            last_action_at_ms: 0,
            initially_off_hosts: Vec::new(),
            feature_level: None,
            remembered_counts: StartAndFenceCounts::default(),
        }
    }

    fn run_statement(&mut self, sentence: &str) -> Result<(), ScriptError> {
        let words: Vec<&str> = sentence.split_whitespace().collect();
        match words.as_slice() {
            ["begin"] => self.start_and_settle(),
            ["begin", "cold"] => self.start_without_waiting(),
            ["git:", remaining_words @ ..] => {
                // `git: a only on n1 ; b only on n2` makes both changes in one push.
                for sentence in remaining_words.split(|word| *word == ";") {
                    self.apply_setup(sentence)?;
                }
                self.finalize_spec();
                let spec = self.spec.clone();
                let sim = self.started_sim()?;
                sim.spec = spec;
                sim.push();
                self.last_action_at_ms = self.now_ms();
                Ok(())
            }
            ["within", number, "s", "expect", remaining_words @ ..] => self.expect_within(number, remaining_words),
            ["expect", remaining_words @ ..] => match expect::check_expectation(self, remaining_words)? {
                ExpectationResult::Met => Ok(()),
                ExpectationResult::Unmet { actual_state } => Err(ScriptError::Unmet { actual_state }),
            },
            _ if self.sim.is_none() => self.apply_setup(&words),
            _ => {
                self.last_action_at_ms = self.now_ms();
                actions::run_action(self, &words)
            }
        }
    }

    /// The simulated cluster, if it was started.
    pub(super) fn started_sim(&mut self) -> Result<&mut Sim, ScriptError> {
        self.sim.as_mut().ok_or(ScriptError::NotStarted)
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.sim.as_ref().map_or(0, |sim| sim.now_ms)
    }

    fn apply_setup(&mut self, words: &[&str]) -> Result<(), ScriptError> {
        if let ["off", nodes @ ..] = words {
            self.initially_off_hosts.extend(nodes.iter().map(|node| (*node).to_owned()));
            return Ok(());
        }
        if let ["feature", "level", number] = words {
            self.feature_level = Some(parse_number(number)?);
            return Ok(());
        }
        setup::apply_setup_statement(&mut self.spec, words)
    }

    fn finalize_spec(&mut self) {
        for (rank, resource) in self.spec.resources.values_mut().enumerate() {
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

    /// Creates the simulation and switches its machines on, without waiting for services to start.
    fn start_without_waiting(&mut self) -> Result<(), ScriptError> {
        self.finalize_spec();
        let mut schedule = Schedule::without_faults(1, self.spec.clone());
        if let Some(level) = self.feature_level {
            schedule.feature_levels.extend(self.spec.nodes.keys().map(|name| (name.clone(), level)));
        }
        let mut sim = Sim::new(&schedule);
        for name in &self.initially_off_hosts {
            let host = find_host(&sim, name)?;
            sim.hosts[host].stays_off = true;
        }
        sim.enable_trace();
        self.sim = Some(sim);
        Ok(())
    }

    /// Switches the machines on, and waits until everything runs on its assigned node. The events of this phase are
    /// left out of the output.
    fn start_and_settle(&mut self) -> Result<(), ScriptError> {
        self.start_without_waiting()?;
        self.settle()?;
        self.printed_trace_line_count = self.started_sim()?.trace().len();
        Ok(())
    }

    /// Runs until the cluster has nothing left to do, and a moment longer.
    pub(super) fn settle(&mut self) -> Result<(), ScriptError> {
        let sim = self.started_sim()?;
        let deadline_ms = sim.now_ms + CONVERGENCE_TIMEOUT_MS;
        let mut converged_poll_count = 0;
        sim.run_until(sim.now_ms + 1_500)?;
        while converged_poll_count < REQUIRED_CONVERGED_POLLS {
            sim.run_until(sim.now_ms + 250)?;
            match sim.convergence_problem() {
                None => converged_poll_count += 1,
                Some(problem) if sim.now_ms > deadline_ms => return Err(ScriptError::NotSettled { problem }),
                Some(_) => converged_poll_count = 0,
            }
        }
        Ok(())
    }

    /// Runs until an expectation is met. The time limit counts from the last action.
    fn expect_within(&mut self, seconds: &str, words: &[&str]) -> Result<(), ScriptError> {
        let started_at_ms = self.now_ms();
        let deadline_ms = self.last_action_at_ms + parse_seconds_as_ms(seconds)?;
        while let ExpectationResult::Unmet { actual_state } = expect::check_expectation(self, words)? {
            let sim = self.started_sim()?;
            if sim.now_ms >= deadline_ms {
                return Err(ScriptError::UnmetInTime { actual_state, waited_ms: sim.now_ms - started_at_ms });
            }
            sim.run_until(sim.now_ms + EXPECTATION_POLL_INTERVAL_MS)?;
        }
        Ok(())
    }

    /// Appends the notable events that have happened since the last call.
    fn append_trace(&mut self, output: &mut String) {
        let Some(sim) = &self.sim else { return };
        for line in &sim.trace()[self.printed_trace_line_count..] {
            if line.level >= TraceLevel::Notable {
                let seconds_since_action = line.at_ms.saturating_sub(self.last_action_at_ms) as f64 / 1_000.0;
                writeln!(output, "  {seconds_since_action:>6.1} s  {}", line.text)
                    .expect("writing to a string cannot fail");
            }
        }
        self.printed_trace_line_count = sim.trace().len();
    }
}

/// The index of the host with this name.
pub(super) fn find_host(sim: &Sim, name: &str) -> Result<usize, ScriptError> {
    if let Some(index) = sim.hosts.iter().position(|host| host.name.as_str() == name) {
        return Ok(index);
    }
    let known_hosts = sim.hosts.iter().map(|host| host.name.to_string()).collect();
    Err(ScriptError::UnknownHost { name: name.to_owned(), known_hosts })
}

/// Converts seconds, such as `3` or `0.5`, to ms.
pub(super) fn parse_seconds_as_ms(text: &str) -> Result<u64, ScriptError> {
    let Ok(seconds) = text.parse::<f64>() else { return Err(ScriptError::InvalidSeconds(text.to_owned())) };
    Ok((seconds * 1_000.0) as u64)
}

pub(super) fn parse_number<T: std::str::FromStr>(text: &str) -> Result<T, ScriptError> {
    text.parse().map_err(|_| ScriptError::InvalidNumber(text.to_owned()))
}
