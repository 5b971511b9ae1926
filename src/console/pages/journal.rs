//! The last lines of the journal of a service.

use super::failure_details::error_section;
use super::widgets::{PageContext, render_backticks_as_code, section};
use hafen_api::ApiError;
use hafen_api::types::{LogsView, ResourceLog};
use maud::{Markup, html};

pub(super) fn journal_sections(ctx: PageContext<'_>, journal: &Result<LogsView, ApiError>) -> Markup {
    match journal {
        Ok(view) => html! { @for log in &view.logs { (section_of_node(ctx, log)) } },
        Err(error) => error_section("Journal", error),
    }
}

fn section_of_node(ctx: PageContext<'_>, log: &ResourceLog) -> Markup {
    let body = html! {
        @if let Some(error) = &log.error {
            p.soft { (render_backticks_as_code(error)) }
        } @else if log.lines.is_empty() {
            p.soft { "No entries." }
        } @else {
            pre.words.journal {
                @for line in &log.lines { (ctx.time_element(line.at_ms)) " " (line.source) ": " (line.text) "\n" }
            }
        }
    };
    let command = html! { code.cmd { "hafen logs " (log.resource) " --node " (log.node) } };
    section(&format!("Journal on {}", log.node), command, body)
}
