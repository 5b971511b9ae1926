//! `--suite DIR`: plays every scenario below a directory, and compares each with what it expects.
//!
//! The manifests and the scenarios may be in the same directory or in two different ones. The results are printed as
//! text, JSON or a JUnit report.

use super::{manifests, text, view};
use crate::error::CliError;
use crate::input::manifest_dir;
use crate::print::term;
use crate::print::xml::escape_xml;
use hafen_api::types::{ScenarioView, SuiteView};
use hafen_manifest::SourceFile;
use hafen_model::scenario::Scenario;
use hafen_model::{Origin, Spec};
use hafen_state::State;
use hafen_whatif::{self as whatif, RunningResources};
use std::path::{Path, PathBuf};

/// Reads the manifests below `manifests_dir` and the scenarios below `suite_dir`, which may be inside `manifests_dir`.
pub fn read_spec_and_scenarios(manifests_dir: &Path, suite_dir: &Path) -> Result<(Spec, Vec<Scenario>), CliError> {
    let mut files = manifest_dir::read_tree(manifests_dir).map_err(CliError::result_unknown)?;
    let suite_prefix = match canonicalize(suite_dir)?.strip_prefix(canonicalize(manifests_dir)?) {
        Ok(relative) => relative.to_string_lossy().into_owned(),
        Err(_) => {
            let root = manifest_dir::containing_dir(suite_dir);
            for file in manifest_dir::read_tree(suite_dir).map_err(CliError::result_unknown)? {
                files.push(SourceFile { path: root.join(&file.path).to_string_lossy().into_owned(), ..file });
            }
            suite_dir.to_string_lossy().trim_end_matches('/').to_owned()
        }
    };
    let (spec, mut scenarios) = manifests::load(&files, manifests_dir)?;
    scenarios.retain(|scenario| is_path_at_or_below(&scenario.origin.file, &suite_prefix));
    if scenarios.is_empty() {
        let message = format!("no Scenario document found in `{}`", suite_dir.display());
        return Err(CliError::result_unknown(message)
            .hint("see /usr/share/doc/hafen/examples/mariadb/scenarios.yaml for an example"));
    }
    Ok((spec, scenarios))
}

fn canonicalize(path: &Path) -> Result<PathBuf, CliError> {
    std::fs::canonicalize(path).map_err(|error| CliError::result_unknown(manifest_dir::read_error(path, error)))
}

/// Whether a file is `prefix` itself or lies below it. Every file lies below the empty prefix.
fn is_path_at_or_below(file: &str, prefix: &str) -> bool {
    let Some(path_after_prefix) = file.strip_prefix(prefix) else { return false };
    prefix.is_empty() || path_after_prefix.is_empty() || path_after_prefix.starts_with('/')
}

/// Simulates each scenario, and compares its result with what the scenario expects.
pub fn run_scenarios(spec: &Spec, state: &State, scenarios: &[Scenario]) -> SuiteView {
    let placement_before = RunningResources::from_state(state);
    let mut scenario_views = Vec::new();
    for scenario in scenarios {
        let result = whatif::run_scenario(spec, state, scenario);
        scenario_views.push(ScenarioView {
            name: scenario.name.clone(),
            at: scenario.origin.to_string(),
            passed: result.differences.is_empty(),
            simulation: view::simulation_view(spec, &result.events_by_step, &placement_before, &result.result),
            differences: result.differences,
        });
    }
    let passed = scenario_views.iter().filter(|scenario| scenario.passed).count();
    SuiteView {
        passed: passed as u32,
        failed: (scenario_views.len() - passed) as u32,
        scenarios: scenario_views,
        ..SuiteView::default()
    }
}

/// The results as text for people. For a failed scenario, the text also lists the simulated events.
pub fn format_text(suite_view: &SuiteView) -> String {
    let mut text = String::new();
    for scenario in &suite_view.scenarios {
        let location = term::dim(&scenario.at);
        if scenario.passed {
            text += &format!("{}  {}  {location}\n", term::style_success("ok"), scenario.name);
            continue;
        }
        text += &format!("{}  {}  {location}\n", term::style_error("failed"), term::bold(&scenario.name));
        for difference in &scenario.differences {
            text += &format!("  - {difference}\n");
        }
        for line in text::format_simulation(&scenario.simulation).lines() {
            text += format!("    {line}").trim_end();
            text.push('\n');
        }
    }
    let failed_text = format!("{} failed", suite_view.failed);
    let failed_text = if suite_view.failed == 0 { failed_text } else { term::style_error(&failed_text) };
    text += &format!("{} passed, {failed_text}\n", suite_view.passed);
    text
}

/// A JUnit report with one test case per scenario. `suite_view` is the result of running `scenarios`.
pub fn format_junit(scenarios: &[Scenario], suite_view: &SuiteView) -> String {
    let scenario_count = suite_view.scenarios.len();
    let mut text = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  <testsuite name=\"hafen simulate\" \
         tests=\"{scenario_count}\" failures=\"{}\" errors=\"0\" skipped=\"0\">\n",
        suite_view.failed
    );
    for (scenario, scenario_view) in scenarios.iter().zip(&suite_view.scenarios) {
        let Origin { file, line, .. } = &scenario.origin;
        text += &format!(
            "    <testcase classname=\"hafen.scenario\" name=\"{}\" file=\"{}\" line=\"{line}\"",
            escape_xml(&scenario_view.name),
            escape_xml(file)
        );
        if scenario_view.passed {
            text += "/>\n";
        } else {
            let message = escape_xml(&scenario_view.differences.join("\n"));
            text += &format!(">\n      <failure message=\"{message}\"/>\n    </testcase>\n");
        }
    }
    text + "  </testsuite>\n</testsuites>\n"
}
