//! What a program said, beside the lines in git that describe it.

use super::widgets::{PageContext, author_name, section, with_code_spans};
use hafen_api::ApiError;
use hafen_api::report::text::parse_location;
use hafen_api::types::{LineCommit, OutputView};
use maud::{Markup, html};

/// How many of the last lines of an output are shown. `hafen output` has all.
const MAX_OUTPUT_LINES: usize = 12;
/// Shorter words stand in both texts by chance.
const MIN_WORD_LEN: usize = 4;

pub struct FailureDetails {
    pub output: Result<OutputView, ApiError>,
    pub excerpt: Result<ManifestExcerpt, ApiError>,
}

/// A document.
pub struct ManifestExcerpt {
    pub location: String,
    pub lines: Vec<(u32, String)>,
    pub commits: Vec<LineCommit>,
}

impl ManifestExcerpt {
    fn commit_of_line(&self, number: u32) -> Option<&LineCommit> {
        self.commits.iter().find(|commit| parse_location(&commit.at).is_some_and(|(_, line)| line == number))
    }
}

impl FailureDetails {
    /// The line with a word that the output has too, and that word. The newest line wins, and then the longest word.
    pub fn suspect_line(&self) -> Option<(u32, &str)> {
        let (output, document) = (&self.output.as_ref().ok()?.output, self.excerpt.as_ref().ok()?);
        let spec_lines = document.lines.iter().skip_while(|(_, text)| !text.starts_with("spec"));
        let words = spec_lines.filter(|(_, text)| !text.trim_start().starts_with('#')).flat_map(|(number, text)| {
            let words = text.split(|c: char| !c.is_alphanumeric() && !"_-./:".contains(c));
            words.filter(|word| !word.ends_with(':')).map(move |word| (*number, word.trim_matches(['-', '.'])))
        });
        let common_words = words.filter(|(_, word)| word.len() >= MIN_WORD_LEN && output.contains(word));
        common_words
            .max_by_key(|(number, word)| (document.commit_of_line(*number).map(|commit| commit.time), word.len()))
    }

    pub fn output_section(&self, ctx: PageContext<'_>, suspect: Option<(u32, &str)>) -> Markup {
        let output = match &self.output {
            Ok(output) => output,
            Err(error) => {
                return section("What it said", html! {}, html! { p.soft { (with_code_spans(&error.message)) } });
            }
        };
        let lines: Vec<&str> = output.output.trim().lines().collect();
        let tail = lines[lines.len().saturating_sub(MAX_OUTPUT_LINES)..].join("\n");
        let subtitle =
            html! { (output.action) " on " (output.node) ", " (ctx.time(output.at_ms)) ": " (output.status) };
        let body = html! { @if tail.is_empty() { p.soft { "Nothing." } } @else { pre.words { (highlight_word(&tail, suspect)) } } };
        section(&format!("What {} said", output.instance), subtitle, body)
    }

    /// With a suspect, only the lines around it.
    pub fn manifest_section(&self, ctx: PageContext<'_>, suspect: Option<(u32, &str)>) -> Markup {
        let document = match &self.excerpt {
            Ok(document) => document,
            Err(error) => {
                return section("Its lines in git", html! {}, html! { p.soft { (with_code_spans(&error.message)) } });
            }
        };
        let commit_label = |commit: &LineCommit| {
            html! {
                code title=(commit.subject) { (format!("{:.8}", commit.revision)) } " " (author_name(&commit.author)) ", "
                (ctx.time((commit.time as u64).saturating_mul(1_000)))
            }
        };
        let revision = |number| document.commit_of_line(number).map(|commit| &commit.revision);
        let table = html! {
            table.lines {
                @for (number, text) in document.lines.iter().filter(|(number, _)| suspect.is_none_or(|(suspect_number, _)| suspect_number.abs_diff(*number) <= 1)) {
                    @let highlight = suspect.filter(|(highlight, _)| highlight == number);
                    tr.hot[highlight.is_some()] {
                        @if suspect.is_none() {
                            td.by { @if let Some(commit) = document.commit_of_line(*number).filter(|_| revision(*number) != revision(number - 1)) { (commit_label(commit)) } }
                        }
                        td.no { (number) }
                        td { (highlight_word(text, highlight)) }
                    }
                }
            }
        };
        let subtitle = html! {
            @if let Some(commit) = suspect.and_then(|(suspect_number, _)| document.commit_of_line(suspect_number)) { "“" (commit.subject) "” " (commit_label(commit)) }
            @else { "Edit " (ctx.location_link(Some(&document.location))) }
        };
        section(if suspect.is_some() { "Where that is written" } else { "Its lines in git" }, subtitle, table)
    }
}

fn highlight_word(text: &str, suspect: Option<(u32, &str)>) -> Markup {
    let Some((_, word)) = suspect else { return html! { (text) } };
    html! { @for (index, part) in text.split(word).enumerate() { @if index > 0 { mark { (word) } } (part) } }
}
