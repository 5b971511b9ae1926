//! Small elements that many pages use.

use super::actions::ConsoleAction;
use super::edit::EditQuery;
use hafen_api::ApiError;
use hafen_api::report::remedies::operation_that_ends_override;
use hafen_api::report::text::{
    actions_with_time_estimates, button_label_and_cli_command, describe_impact, format_duration, parse_file_and_line,
};
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::{Operation, OverrideView, PlanView};
use hafen_model::OverrideId;
use maud::{Markup, html};
use serde::{Deserialize, Serialize};

/// How many items a list shows. The others are only counted.
pub const MAX_LIST_ITEMS_SHOWN: usize = 12;
/// Times that are this recent are shown without a date.
const MAX_AGE_WITHOUT_DATE_MS: u64 = 12 * 3_600_000;

/// The URL query of the pages that show the live state of the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PageQuery {
    /// The index of an earlier log entry. The page then shows the cluster as it was at that entry.
    #[serde(rename = "at")]
    pub log_index: Option<u64>,
    /// An earlier time to show, in ms since 1970. It is ignored if `log_index` is given.
    #[serde(rename = "time")]
    pub time_ms: Option<u64>,
    /// The part of the cluster whose loss is simulated.
    #[serde(rename = "lost")]
    pub lost_component: Option<String>,
    /// A service whose collapsed rows in the placement table are expanded.
    #[serde(rename = "row")]
    pub expanded_row: Option<String>,
    /// Whether all collapsed rows in the placement table are expanded.
    #[serde(rename = "all")]
    pub expands_all_rows: Option<bool>,
    /// The text by which the rows of the placement table are filtered.
    pub filter: Option<String>,
    /// A node whose collapsed column in the placement table is expanded.
    #[serde(rename = "node")]
    pub expanded_node: Option<String>,
    /// Which console of a guest is shown: `screen` or `serial`.
    #[serde(rename = "show")]
    pub guest_console_kind: Option<String>,
}

/// The data from which the pages about the live cluster are rendered.
#[derive(Clone, Copy)]
pub struct PageContext<'a> {
    pub cached_status: &'a CachedStatus,
    pub query: &'a PageQuery,
    /// Whether the session may run operations and edit manifests, and not only read.
    pub may_act: bool,
}

impl PageContext<'_> {
    /// Whether the page offers actions. Without a quorum, every one of them would be refused.
    pub fn offers_actions(self) -> bool {
        self.may_act && self.cached_status.status.leader.is_some()
    }

    /// A link to the form of an operation. A read-only session sees the equivalent shell command instead. Without a
    /// quorum there is neither.
    pub fn operation_link(self, class: &str, operation: Operation) -> Markup {
        let (label, command) = button_label_and_cli_command(&operation);
        html! {
            @if self.offers_actions() {
                a class=(class) href=(ConsoleAction::Operate(operation).link()) { (label) "…" }
            } @else if self.cached_status.status.leader.is_some() {
                code.cmd { (command) }
            }
        }
    }

    /// Renders a position in the manifests as `file:line`. It links to the editor if the session may edit.
    pub fn manifest_line_link(self, location: Option<&str>) -> Markup {
        let Some((file, line)) = location.and_then(parse_file_and_line) else { return html! {} };
        let href = if self.may_act { location.map(editor_url) } else { None };
        html! { a href=[href] { (file) ":" (line) } }
    }

    pub fn time_element(self, ms: u64) -> Markup {
        time_element(ms, self.cached_status.status.now_ms)
    }
}

pub fn link(path: &str, query: &impl Serialize) -> String {
    format!("{path}?{}", serde_urlencoded::to_string(query).unwrap_or_default())
}

/// The page of a resource, group or clone.
pub fn service_url(name: &str) -> String {
    format!("/s/{name}")
}

pub fn node_url(name: &str) -> String {
    format!("{}{name}", super::node::NODE_PATH_PREFIX)
}

/// A count with its noun, such as "1 service" or "3 services".
pub fn count_of(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Renders an override with its author, its reason and a link that ends it.
pub fn override_note(ctx: PageContext<'_>, override_: &OverrideView) -> Markup {
    html! {
        p {
            (icon("held")) " " b { (override_.scope) ": " (override_.what) }
            @if let Some(end_ms) = override_.expires_ms { " until " (ctx.time_element(end_ms)) }
            ", by " (override_.by) @if !override_.reason.is_empty() { ": " (override_.reason) } ". "
            @let stored_override = ctx.cached_status.state.overrides.get(&OverrideId(override_.id));
            @if let Some(ending_operation) = stored_override.and_then(operation_that_ends_override) {
                (ctx.operation_link("", ending_operation))
            }
        }
    }
}

/// A button that opens the form of an operation.
pub fn operation_button(label: &str, operation: Operation) -> Markup {
    html! { a.b href=(ConsoleAction::Operate(operation).link()) { (label) } }
}

pub fn restart_button(name: &str) -> Markup {
    html! { a.b href=(ConsoleAction::Restart { resource: name.to_owned() }.link()) { "Restart…" } }
}

/// The URL of the editor for a `file:line:column`.
pub fn editor_url(location: &str) -> String {
    let Some((file, line)) = parse_file_and_line(location) else { return "/edit".to_owned() };
    EditQuery { document_line: Some(line), ..EditQuery::default() }.link(file)
}

/// Renders one of the icons in `assets/marks.svg`.
pub fn icon(name: &str) -> Markup {
    html! { svg.m.(name) aria-hidden="true" { use href={ "#" (name) } {} } }
}

/// Renders a string as HTML, with the parts between backticks as `<code>`.
pub fn render_backticks_as_code(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() { @if index % 2 == 1 { code { (part) } } @else { (part) } }
    }
}

/// The name in `NAME <MAIL>`.
pub fn author_name(author: &str) -> &str {
    author.split(" <").next().unwrap_or_default()
}

pub fn local_time(ms: u64) -> jiff::ZonedDateTime {
    jiff::Timestamp::from_millisecond(ms as i64).unwrap_or_default().to_zoned_datetime(jiff::tz::TimeZone::system())
}

pub fn format_time(ms: u64, now_ms: u64) -> String {
    local_time(ms).strftime(if ms.abs_diff(now_ms) < MAX_AGE_WITHOUT_DATE_MS { "%T" } else { "%-d %b %R" }).to_string()
}

pub fn time_element(ms: u64, now_ms: u64) -> Markup {
    html! { time title=(local_time(ms).strftime("%F %T %Z")) { (format_time(ms, now_ms)) } }
}

pub fn section(title: &str, subtitle: Markup, body: Markup) -> Markup {
    html! { section { .head { h2 { (title) } small { (subtitle) } } (body) } }
}

/// Renders the heading of a page: an icon, a title that states the main result, and details below it.
pub fn page_header_with_icon(icon_name: &str, title: &str, details: Markup) -> Markup {
    html! { header.verdict { (icon(icon_name)) h1 { (render_backticks_as_code(title)) } (details) } }
}

/// Says how many items of a list are not shown.
pub fn hidden_item_count_note(item_count: usize, shown_count: usize) -> Markup {
    html! { @if item_count > shown_count { p.hint { "and " (item_count - shown_count) " more" } } }
}

pub fn error_box(error: &ApiError) -> Markup {
    html! {
        .refused {
            p { b { (render_backticks_as_code(&error.message)) } } @for hint in &error.hints {
                p { (render_backticks_as_code(hint)) }
            }
        }
    }
}

/// Renders a plan: its total impact first, then the actions, the warnings and the changed files.
pub fn plan_summary(plan: &PlanView) -> Markup {
    html! { p.sum { (describe_impact(plan)) } (plan_details(plan)) }
}

pub fn plan_details(plan: &PlanView) -> Markup {
    html! {
        @if !plan.actions.is_empty() {
            ol {
                @for action in actions_with_time_estimates(plan).iter().take(MAX_LIST_ITEMS_SHOWN) {
                    li {
                        (icon("wait"))
                        span { b { (action.object) } " " (action.does) }
                        span.num { (format_duration(action.ends.ms - action.begins_ms)) }
                    }
                }
            }
        }
        (hidden_item_count_note(plan.actions.len(), MAX_LIST_ITEMS_SHOWN))
        @for unplaced in plan.unplaced.iter().take(MAX_LIST_ITEMS_SHOWN) {
            p.hint { (render_backticks_as_code(&unplaced.words())) }
        }
        @for text in plan.dangers.iter().chain(&plan.warnings) {
            p.hint { (icon("warn")) " " (render_backticks_as_code(text)) }
        }
        @for file in plan.files.iter().take(MAX_LIST_ITEMS_SHOWN) {
            details.hint {
                summary { (file.path) " changes on " (file.nodes.join(", ")) } pre.words { (file.lines.join("\n")) }
            }
        }
        (hidden_item_count_note(plan.files.len(), MAX_LIST_ITEMS_SHOWN))
    }
}
