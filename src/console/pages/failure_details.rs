//! The output of a failed agent, beside the manifest of its resource.

use super::widgets::{PageContext, author_name, render_backticks_as_code, section};
use hafen_api::ApiError;
use hafen_api::report::text::parse_file_and_line;
use hafen_api::types::{LineCommit, OutputView};
use maud::{Markup, html};

/// How many of the last lines of an output are shown. `hafen output` has all.
const MAX_OUTPUT_LINES: usize = 12;
/// The minimum length of a word that is highlighted as a possible cause of a failure. Shorter words appear in both the
/// agent's output and the manifest by chance.
const MIN_HIGHLIGHTED_WORD_LEN: usize = 4;

pub struct FailureDetails {
    pub output: Result<OutputView, ApiError>,
    pub excerpt: Result<ManifestExcerpt, ApiError>,
}

/// A word that appears both in the output and in a line of the manifest, and so may be the cause of the failure.
#[derive(Clone, Copy)]
pub struct LikelyCauseWord<'a> {
    line_number: u32,
    word: &'a str,
}

/// One document of a manifest file, with numbered lines.
pub struct ManifestExcerpt {
    pub location: String,
    pub lines: Vec<(u32, String)>,
    pub commits: Vec<LineCommit>,
}

impl ManifestExcerpt {
    fn commit_of_line(&self, line_number: u32) -> Option<&LineCommit> {
        self.commits.iter().find(|commit| parse_file_and_line(&commit.at).is_some_and(|(_, line)| line == line_number))
    }

    /// The commit that last changed a line. None if the same commit also changed the line above, so that it is shown
    /// only once.
    fn commit_unless_same_as_above(&self, line_number: u32) -> Option<&LineCommit> {
        let previous_revision = self.commit_of_line(line_number - 1).map(|commit| &commit.revision);
        self.commit_of_line(line_number).filter(|commit| Some(&commit.revision) != previous_revision)
    }

    /// All lines, with the commits that last changed them.
    fn git_blame_table(&self, ctx: PageContext<'_>) -> Markup {
        html! {
            table.lines {
                @for (line_number, text) in &self.lines {
                    tr {
                        td.by {
                            @if let Some(commit) = self.commit_unless_same_as_above(*line_number) {
                                (commit_label(ctx, commit))
                            }
                        }
                        td.no { (line_number) }
                        td { (text) }
                    }
                }
            }
        }
    }

    /// Renders the manifest line that probably caused the failure, with the lines above and below it.
    fn render_lines_around_word(&self, likely_cause_word: LikelyCauseWord<'_>) -> Markup {
        html! {
            table.lines {
                @for (line_number, text) in self.lines.iter().filter(|(line, _)| line.abs_diff(likely_cause_word.line_number) <= 1) {
                    @let is_likely_cause = *line_number == likely_cause_word.line_number;
                    tr.hot[is_likely_cause] {
                        td.no { (line_number) }
                        td { @if is_likely_cause { (highlight_word(text, Some(likely_cause_word))) } @else { (text) } }
                    }
                }
            }
        }
    }
}

impl FailureDetails {
    /// Guesses which value in the manifest caused the failure: a word under `spec` that also appears in the agent's
    /// output. The most recently changed line wins, then the longest word.
    pub fn likely_cause_word(&self) -> Option<LikelyCauseWord<'_>> {
        let output = &self.output.as_ref().ok()?.output;
        let excerpt = self.excerpt.as_ref().ok()?;
        let mut candidates = Vec::new();
        for (line, text) in excerpt.lines.iter().skip_while(|(_, text)| !text.starts_with("spec")) {
            if text.trim_start().starts_with('#') {
                continue;
            }
            for word in words_in_yaml_values(text) {
                if word.len() >= MIN_HIGHLIGHTED_WORD_LEN && output.contains(word) {
                    candidates.push(LikelyCauseWord { line_number: *line, word });
                }
            }
        }
        candidates.into_iter().max_by_key(|candidate| {
            (excerpt.commit_of_line(candidate.line_number).map(|commit| commit.time), candidate.word.len())
        })
    }

    /// Renders the last lines of the agent's output.
    pub fn agent_output_section(&self, ctx: PageContext<'_>, likely_cause_word: Option<LikelyCauseWord<'_>>) -> Markup {
        let output = match &self.output {
            Ok(output) => output,
            Err(error) => return error_section("Agent output", error),
        };
        let last_lines = hafen_model::text::excerpt::cause_and_last_lines(&output.output, MAX_OUTPUT_LINES).join("\n");
        let subtitle =
            html! { (output.action) " on " (output.node) ", " (ctx.time_element(output.at_ms)) ": " (output.status) };
        let body = html! {
            @if last_lines.is_empty() { p.soft { "No output." } } @else {
                pre.words { (highlight_word(&last_lines, likely_cause_word)) }
            }
        };
        section(&format!("Agent output of {}", output.instance), subtitle, body)
    }

    /// Renders the resource's manifest. If a word is suspected of causing the failure, only the lines around it are
    /// shown.
    pub fn manifest_section(&self, ctx: PageContext<'_>, likely_cause_word: Option<LikelyCauseWord<'_>>) -> Markup {
        let excerpt = match &self.excerpt {
            Ok(excerpt) => excerpt,
            Err(error) => return error_section("Manifest", error),
        };
        let table = match likely_cause_word {
            Some(likely_cause_word) => excerpt.render_lines_around_word(likely_cause_word),
            None => excerpt.git_blame_table(ctx),
        };
        let likely_cause_commit =
            likely_cause_word.and_then(|likely_cause_word| excerpt.commit_of_line(likely_cause_word.line_number));
        let subtitle = html! {
            @if let Some(commit) = likely_cause_commit { "“" (commit.subject) "” " (commit_label(ctx, commit)) }
            @else { "Edit " (ctx.manifest_line_link(Some(&excerpt.location))) }
        };
        section(
            if likely_cause_word.is_some() { "Possible cause in the manifest" } else { "Manifest" },
            subtitle,
            table,
        )
    }
}

/// A section that says why its content could not be loaded.
pub(super) fn error_section(title: &str, error: &ApiError) -> Markup {
    section(title, html! {}, html! { p.soft { (render_backticks_as_code(&error.message)) } })
}

fn highlight_word(text: &str, likely_cause_word: Option<LikelyCauseWord<'_>>) -> Markup {
    let Some(LikelyCauseWord { word, .. }) = likely_cause_word else { return html! { (text) } };
    html! { @for (index, part) in text.split(word).enumerate() { @if index > 0 { mark { (word) } } (part) } }
}

/// The words in a line of YAML, without the keys.
fn words_in_yaml_values(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_alphanumeric() && !"_-./:".contains(c));
    words.filter(|word| !word.ends_with(':')).map(|word| word.trim_matches(['-', '.']))
}

fn commit_label(ctx: PageContext<'_>, commit: &LineCommit) -> Markup {
    html! {
        code title=(commit.subject) { (format!("{:.8}", commit.revision)) } " " (author_name(&commit.author)) ", "
        (ctx.time_element((commit.time as u64).saturating_mul(1_000)))
    }
}
