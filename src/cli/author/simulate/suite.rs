//! `--suite DIR`: plays every scenario below a folder, and compares each with what it expects.
//!
//! Input → output: manifests and scenarios, in one folder or in two → the scenarios that end differently, as text, JSON
//! or a JUnit report.

use super::{manifests, text, view};
use crate::error::{CliError, CliErrorKind};
use crate::input::manifest_dir;
use crate::print::term;
use hafen_api::types::{ScenarioView, SuiteView};
use hafen_manifest::SourceFile;
use hafen_model::Spec;
use hafen_model::scenario::Scenario;
use hafen_state::State;
use hafen_whatif::{self as whatif, RunningResources};
use std::path::Path;

/// Reads the manifests below `tree` and the scenarios below `suite`. `suite` may be a folder within `tree`.
pub fn read_suite(manifests_dir: &Path, suite_dir: &Path) -> Result<(Spec, Vec<Scenario>), CliError> {
    let read_error = |path: &Path, error: std::io::Error| {
        CliError::new(CliErrorKind::CouldNotTell, format!("failed to read `{}`: {error}", path.display()))
    };
    let canonicalize = |path: &Path| std::fs::canonicalize(path).map_err(|error| read_error(path, error));
    let mut files = manifest_dir::read_tree(manifests_dir)
        .map_err(|error| CliError::new(CliErrorKind::CouldNotTell, error.to_string()))?;
    let prefix = match canonicalize(suite_dir)?.strip_prefix(canonicalize(manifests_dir)?) {
        Ok(relative) => relative.to_string_lossy().into_owned(),
        Err(_) => {
            let suite_files = manifest_dir::read_tree(suite_dir)
                .map_err(|error| CliError::new(CliErrorKind::CouldNotTell, error.to_string()))?;
            let root = if suite_dir.is_dir() { suite_dir } else { suite_dir.parent().unwrap_or(Path::new("")) };
            let with_root =
                |file: SourceFile| SourceFile { path: root.join(&file.path).to_string_lossy().into_owned(), ..file };
            files.extend(suite_files.into_iter().map(with_root));
            suite_dir.to_string_lossy().trim_end_matches('/').to_owned()
        }
    };
    let loaded = manifests::load(&files, manifests_dir)?;
    let is_in_suite = |scenario: &Scenario| {
        let rest = scenario.origin.file.strip_prefix(prefix.as_str());
        rest.is_some_and(|rest| prefix.is_empty() || rest.is_empty() || rest.starts_with('/'))
    };
    let scenarios: Vec<Scenario> = loaded.1.into_iter().filter(is_in_suite).collect();
    if scenarios.is_empty() {
        let message = format!("there is no document of kind Scenario below `{}`", suite_dir.display());
        return Err(
            CliError::new(CliErrorKind::CouldNotTell, message).hint("manifests/mariadb/scenarios.yaml is an example")
        );
    }
    Ok((loaded.0, scenarios))
}

/// Plays all scenarios.
pub fn run_scenarios(spec: &Spec, state: &State, scenarios: &[Scenario]) -> SuiteView {
    let placement_before = RunningResources::from_state(state);
    let views = scenarios.iter().map(|scenario| {
        let result = whatif::run_scenario(spec, state, scenario);
        ScenarioView {
            name: scenario.name.clone(),
            at: scenario.origin.to_string(),
            passed: result.differences.is_empty(),
            simulation: view::simulation_view(spec, &result.events_by_step, &placement_before, &result.result),
            differences: result.differences,
        }
    });
    let scenarios: Vec<ScenarioView> = views.collect();
    let passed = scenarios.iter().filter(|scenario| scenario.passed).count();
    SuiteView { passed: passed as u32, failed: (scenarios.len() - passed) as u32, scenarios, ..SuiteView::default() }
}

/// The results as text for people. Failed scenarios include what happened.
pub fn format_text(view: &SuiteView) -> String {
    let mut text = String::new();
    for scenario in &view.scenarios {
        let location = term::dim(&scenario.at);
        if scenario.passed {
            text += &format!("{}  {}  {location}\n", term::style_success("ok"), scenario.name);
            continue;
        }
        text += &format!("{}  {}  {location}\n", term::style_error("failed"), term::bold(&scenario.name));
        scenario.differences.iter().for_each(|difference| text += &format!("  - {difference}\n"));
        let story = text::format_simulation(&scenario.simulation);
        story.lines().for_each(|line| text += &format!("{}\n", format!("    {line}").trim_end()));
    }
    let failed = format!("{} failed", view.failed);
    let failed = if view.failed == 0 { failed } else { term::style_error(&failed) };
    text += &format!("{} passed, {failed}\n", view.passed);
    text
}

/// A JUnit report: a test case for each scenario.
pub fn format_junit(view: &SuiteView) -> String {
    let escape = |text: &str| {
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        text.replace('"', "&quot;").replace('\n', "&#10;")
    };
    let total = view.scenarios.len();
    let mut text = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  <testsuite name=\"hafen simulate\" \
         tests=\"{total}\" failures=\"{}\" errors=\"0\" skipped=\"0\">\n",
        view.failed
    );
    for scenario in &view.scenarios {
        let mut location_parts = scenario.at.rsplitn(3, ':');
        let (_, line, file) =
            (location_parts.next(), location_parts.next().unwrap_or("0"), location_parts.next().unwrap_or(""));
        text += &format!(
            "    <testcase classname=\"hafen.scenario\" name=\"{}\" file=\"{}\" line=\"{line}\"",
            escape(&scenario.name),
            escape(file)
        );
        if scenario.passed {
            text += "/>\n";
        } else {
            let message = escape(&scenario.differences.join("\n"));
            text += &format!(">\n      <failure message=\"{message}\"/>\n    </testcase>\n");
        }
    }
    text + "  </testsuite>\n</testsuites>\n"
}
