//! Small pieces of many pages.

use super::act::Act;
use super::edit::Place;
use hafen_api::ApiError;
use hafen_api::report::sentences::{line_of, named, result, span, timed};
use hafen_api::transport::cache::Present;
use hafen_api::types::{Operation, PlanView};
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

/// How many items a list shows. It counts the others.
pub const SHOWN: usize = 12;
/// Within this time, the time of day says enough.
const RECENT_MS: u64 = 12 * 3_600_000;

/// The query of a page with a map.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Look {
    /// An earlier entry of the log, or an earlier time.
    pub at: Option<u64>,
    pub time: Option<u64>,
    /// The part whose loss is tried.
    pub lost: Option<String>,
    /// The row and the column whose folds are open.
    pub row: Option<String>,
    pub node: Option<String>,
    /// The console of a guest: `screen` or `serial`.
    pub show: Option<String>,
}

#[derive(Clone, Copy)]
pub struct Sight<'a> {
    pub now: &'a Present,
    pub look: &'a Look,
    pub may_act: bool,
}

impl Sight<'_> {
    /// A link to an operation. A viewer gets its command.
    pub fn offer(self, class: &str, operation: Operation) -> Markup {
        let (label, command) = named(&operation);
        html! { @if self.may_act { a class=(class) href=(Act::Operate(operation).link()) { (label) "…" } } @else { code.cmd { (command) } } }
    }

    /// `file:line`, as a link for those who may edit it.
    pub fn place(self, at: Option<&str>) -> Markup {
        html! {
            @if let Some((file, line)) = at.and_then(line_of) {
                a href=[at.filter(|_| self.may_act).map(edit_link)] { (file) ":" (line) }
            }
        }
    }

    pub fn time(self, ms: u64) -> Markup {
        time(ms, self.now.status.now_ms)
    }
}

pub fn link(path: &str, query: &impl Serialize) -> String {
    format!("{path}?{}", serde_urlencoded::to_string(query).unwrap_or_default())
}

pub fn edit_link(at: &str) -> String {
    line_of(at).map_or("/edit".to_owned(), |(file, line)| Place { at: Some(line), ..Place::default() }.link(file))
}

/// One of the signs of `assets/marks.svg`.
pub fn sign(name: &str) -> Markup {
    html! { svg.m.(name) aria-hidden="true" { use href={ "#" (name) } {} } }
}

/// A text in which backticks mark code.
pub fn prose(text: &str) -> Markup {
    html! { @for (place, part) in text.split('`').enumerate() { @if place % 2 == 1 { code { (part) } } @else { (part) } } }
}

pub fn name_of(author: &str) -> &str {
    author.split(" <").next().unwrap_or_default()
}

fn zoned(ms: u64) -> jiff::Zoned {
    jiff::Timestamp::from_millisecond(ms as i64).unwrap_or_default().to_zoned(jiff::tz::TimeZone::system())
}

pub fn clock(ms: u64, now_ms: u64) -> String {
    zoned(ms).strftime(if ms.abs_diff(now_ms) < RECENT_MS { "%T" } else { "%-d %b %R" }).to_string()
}

pub fn time(ms: u64, now_ms: u64) -> Markup {
    html! { time title=(zoned(ms).strftime("%F %T %Z")) { (clock(ms, now_ms)) } }
}

pub fn section(title: &str, beside: Markup, body: Markup) -> Markup {
    html! { section { .head { h2 { (title) } small { (beside) } } (body) } }
}

pub fn verdict(mark: &str, title: &str, rest: Markup) -> Markup {
    html! { header.verdict { (sign(mark)) h1 { (title) } (rest) } }
}

pub fn more(count: usize, shown: usize) -> Markup {
    html! { @if count > shown { p.hint { "and " (count - shown) " more" } } }
}

pub fn refusal(error: &ApiError) -> Markup {
    html! { .refused { p { b { (prose(&error.message)) } } @for hint in &error.hints { p { (prose(hint)) } } } }
}

/// The sum first, then the steps.
pub fn plan(plan: &PlanView) -> Markup {
    html! {
        p.sum { (result(plan)) }
        @if !plan.actions.is_empty() {
            ol {
                @for action in timed(plan).iter().take(SHOWN) {
                    li { (sign("wait")) span { b { (action.object) } " " (action.does) } span.num { (span(action.ends.ms - action.begins_ms)) } }
                }
            }
        }
        (more(plan.actions.len(), SHOWN))
        @for one in plan.unplaced.iter().take(SHOWN) { p.hint { (prose(&one.words())) } }
        @for text in plan.dangers.iter().chain(&plan.warnings) { p.hint { (sign("warn")) " " (prose(text)) } }
        @for file in plan.files.iter().take(SHOWN) {
            details.hint { summary { (file.path) " changes on " (file.nodes.join(", ")) } pre.words { (file.lines.join("\n")) } }
        }
        (more(plan.files.len(), SHOWN))
    }
}
