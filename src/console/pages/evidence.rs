//! What a program said, beside the lines in git that describe it.

use super::parts::{Sight, name_of, prose, section};
use hafen_api::ApiError;
use hafen_api::report::sentences::line_of;
use hafen_api::types::{LineCommit, OutputView};
use maud::{Markup, html};

/// How many of the last lines of an output are shown. `hafen output` has all.
const LAST_LINES: usize = 12;
/// Shorter words stand in both texts by chance.
const SHORTEST_WORD: usize = 4;

pub struct Evidence {
    pub output: Result<OutputView, ApiError>,
    pub lines: Result<Lines, ApiError>,
}

/// A document.
pub struct Lines {
    pub at: String,
    pub lines: Vec<(u32, String)>,
    pub commits: Vec<LineCommit>,
}

impl Lines {
    fn commit(&self, number: u32) -> Option<&LineCommit> {
        self.commits.iter().find(|commit| line_of(&commit.at).is_some_and(|(_, line)| line == number))
    }
}

impl Evidence {
    /// The line with a word that the output has too, and that word. The newest line wins, and then the longest word.
    pub fn suspect(&self) -> Option<(u32, &str)> {
        let (output, document) = (&self.output.as_ref().ok()?.output, self.lines.as_ref().ok()?);
        let spec = document.lines.iter().skip_while(|(_, text)| !text.starts_with("spec"));
        let words = spec.filter(|(_, text)| !text.trim_start().starts_with('#')).flat_map(|(number, text)| {
            let words = text.split(|c: char| !c.is_alphanumeric() && !"_-./:".contains(c));
            words.filter(|word| !word.ends_with(':')).map(move |word| (*number, word.trim_matches(['-', '.'])))
        });
        let shared = words.filter(|(_, word)| word.len() >= SHORTEST_WORD && output.contains(word));
        shared.max_by_key(|(number, word)| (document.commit(*number).map(|commit| commit.time), word.len()))
    }

    pub fn words(&self, sight: Sight<'_>, suspect: Option<(u32, &str)>) -> Markup {
        let said = match &self.output {
            Ok(said) => said,
            Err(error) => return section("What it said", html! {}, html! { p.soft { (prose(&error.message)) } }),
        };
        let lines: Vec<&str> = said.output.trim().lines().collect();
        let last = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
        let beside = html! { (said.action) " on " (said.node) ", " (sight.time(said.at_ms)) ": " (said.status) };
        let body =
            html! { @if last.is_empty() { p.soft { "Nothing." } } @else { pre.words { (marked(&last, suspect)) } } };
        section(&format!("What {} said", said.instance), beside, body)
    }

    /// With a suspect, only the lines around it.
    pub fn lines(&self, sight: Sight<'_>, suspect: Option<(u32, &str)>) -> Markup {
        let document = match &self.lines {
            Ok(document) => document,
            Err(error) => return section("Its lines in git", html! {}, html! { p.soft { (prose(&error.message)) } }),
        };
        let by = |commit: &LineCommit| {
            html! {
                code title=(commit.subject) { (format!("{:.8}", commit.revision)) } " " (name_of(&commit.author)) ", "
                (sight.time((commit.time as u64).saturating_mul(1_000)))
            }
        };
        let revision = |number| document.commit(number).map(|commit| &commit.revision);
        let table = html! {
            table.lines {
                @for (number, text) in document.lines.iter().filter(|(number, _)| suspect.is_none_or(|(hot, _)| hot.abs_diff(*number) <= 1)) {
                    @let hot = suspect.filter(|(hot, _)| hot == number);
                    tr.hot[hot.is_some()] {
                        @if suspect.is_none() {
                            td.by { @if let Some(commit) = document.commit(*number).filter(|_| revision(*number) != revision(number - 1)) { (by(commit)) } }
                        }
                        td.no { (number) }
                        td { (marked(text, hot)) }
                    }
                }
            }
        };
        let beside = html! {
            @if let Some(commit) = suspect.and_then(|(hot, _)| document.commit(hot)) { "“" (commit.subject) "” " (by(commit)) }
            @else { "Edit " (sight.place(Some(&document.at))) }
        };
        section(if suspect.is_some() { "Where that is written" } else { "Its lines in git" }, beside, table)
    }
}

fn marked(text: &str, suspect: Option<(u32, &str)>) -> Markup {
    let Some((_, word)) = suspect else { return html! { (text) } };
    html! { @for (place, part) in text.split(word).enumerate() { @if place > 0 { mark { (word) } } (part) } }
}
