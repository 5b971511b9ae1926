//! The page of one service: where it runs and why, its start order, its manifest, and its history.

use super::actions::{has_stop_override, move_form_url};
use super::balancers::backends_section;
use super::events::EventQuery;
use super::failure_details::FailureDetails;
use super::journal::journal_sections;
use super::layout::Page;
use super::map::{status_icon_name, unmanaged_label};
use super::widgets::{
    MAX_LIST_ITEMS_SHOWN, PageContext, icon, node_url, operation_button, page_header_with_icon,
    render_backticks_as_code, restart_button, section, service_url,
};
use super::{events, timeline};
use hafen_api::ApiError;
use hafen_api::report::history::History;
use hafen_api::report::text::join_names_with_verb;
use hafen_api::types::{Contribution, LogsView, MapRow, MapView, Mark, Operation, Verdict, WhyView};
use hafen_model::Score;
use maud::{Markup, html};
use std::collections::BTreeSet;

pub fn service_page(
    ctx: PageContext<'_>,
    explanation: &WhyView,
    failure_details: Option<&FailureDetails>,
    journal: Option<&Result<LogsView, ApiError>>,
    history: &History,
) -> Page {
    let name = &explanation.resource;
    let map = &ctx.cached_status.overview.map;
    let empty_row = MapRow::default();
    let row = map.rows.iter().find(|row| row.name == *name).unwrap_or(&empty_row);
    let (icon_name, title) = icon_and_title(ctx, name, row);
    let verdicts = explanation.instances.iter().map(|instance| &instance.verdict);
    let worst_verdict = verdicts.min_by_key(|verdict| verdict.verdict == Verdict::Keep);
    let notable_verdict = worst_verdict.filter(|verdict| !verdict.is_as_desired());
    let likely_cause_word = if row.wrong { failure_details.and_then(FailureDetails::likely_cause_word) } else { None };
    let details = html! {
        p {
            (row.what)
            @if !row.moves_with.is_empty() && row.moves_with != row.name {
                ", part of " a href=(service_url(&row.moves_with)) { (row.moves_with) }
            }
            @if let Some(reason) = row.unmanaged { ", " (unmanaged_label(reason)) }
            @if let Some(verdict) = notable_verdict { ": " (render_backticks_as_code(&verdict.reason)) }
        }
        @if ctx.offers_actions() { .row { (action_buttons(ctx, row)) } }
    };
    let events = history.deltas().iter().flat_map(|delta| &delta.events).rev();
    let content = html! {
        (page_header_with_icon(icon_name, &title, details))
        .half {
            .stack {
                @for balancer in &explanation.balancers { (backends_section(balancer)) }
                (volumes_section(ctx, name)) (job_section(ctx, name))
                (placement_reasons(ctx, explanation, row)) (start_order(map, row))
                @if let Some(failure_details) = failure_details { (failure_details.manifest_section(ctx, None)) }
            }
            .stack {
                @if let Some(failure_details) = failure_details {
                    (failure_details.agent_output_section(ctx, likely_cause_word))
                }
                (timeline::placement_history_chart(ctx, history, name))
                (events::recent_events(ctx, events, &EventQuery::for_service(name)))
            }
        }
        @if let Some(journal) = journal { .stack.below { (journal_sections(ctx, journal)) } }
    };
    Page::new(&title, "/", content)
}

fn icon_and_title(ctx: PageContext<'_>, name: &str, row: &MapRow) -> (&'static str, String) {
    if ctx.cached_status.status.leader.is_none() {
        ("warn", format!("The state of {name} is unknown: no quorum"))
    } else if let Some(note) = &row.note {
        (if row.wrong { "fail" } else { "held" }, format!("{name} {note}"))
    } else if let Some(nodes) = list_nodes_with_status(row, Mark::Promoted) {
        ("lead", format!("{name} is promoted on {nodes}"))
    } else if let Some(nodes) = list_nodes_with_status(row, Mark::Runs) {
        ("run", format!("{name} is running on {nodes}"))
    } else {
        ("held", format!("{name} is not running"))
    }
}

/// The nodes on which the service has this status, as a list in a sentence. None if there are none.
pub(super) fn list_nodes_with_status(row: &MapRow, wanted_status: Mark) -> Option<String> {
    let nodes = row.marks.iter().filter(|(_, mark)| **mark == wanted_status).map(|(node, _)| node);
    Some(join_names_with_verb(nodes, "", "")?.trim_end().to_owned())
}

/// The volumes of a service, or the volume of this name.
fn volumes_section(ctx: PageContext<'_>, name: &str) -> Markup {
    let mut rows = Vec::new();
    for disk in &ctx.cached_status.status.disks {
        if let Some(volume) = &disk.volume
            && volume.service.as_ref().is_some_and(|service| service == name || disk.guest == name)
        {
            rows.push((volume.path.as_ref().unwrap_or(&disk.name), disk.words()));
        }
    }
    if rows.is_empty() {
        return html! {};
    }
    let table = html! { table.facts { @for (path, text) in rows { tr { th scope="row" { (path) } td { (text) } } } } };
    section("Volumes", html! { code.cmd { "hafen disk list" } }, table)
}

fn job_section(ctx: PageContext<'_>, name: &str) -> Markup {
    let Some(job) = ctx.cached_status.status.jobs.iter().find(|job| job.resource == name) else { return html! {} };
    let table = html! {
        table.facts {
            @for (title, run) in [("Current run", &job.current_run), ("Last run", &job.last_run)] {
                @if let Some(run) = run {
                    tr { th scope="row" { (title) } td { (ctx.time_element(run.started_ms)) ", " (run.summary) } }
                }
            }
            @if let Some(time_ms) = job.next_run_ms { tr { th scope="row" { "Next run" } td { (ctx.time_element(time_ms)) } } }
        }
    };
    section("Runs", html! { code.cmd { "hafen run " (name) } }, table)
}

fn action_buttons(ctx: PageContext<'_>, row: &MapRow) -> Markup {
    html! {
        @if row.marks.values().any(|mark| *mark == Mark::Failed) {
            @let cleanup_operation = Operation::Cleanup { resource: Some(row.name.clone()), node: None };
            (ctx.operation_link("b", cleanup_operation))
        }
        @if ctx.cached_status.status.guests.iter().any(|guest| guest.name == row.name) {
            a.b href={ "/machines/" (row.name) "?show=screen" } { "VNC console" }
        }
        @if let Some(href) = move_form_url(&ctx.cached_status.overview.map, row) { a.b href=(href) { "Move…" } }
        @if let Some(name) = [&row.moves_with, &row.name].into_iter().find(|name| has_stop_override(ctx.cached_status, name)) {
            (operation_button("Start…", Operation::Start { resource: name.clone() }))
        }
        @else {
            @if row.marks.values().any(|mark| mark.serves()) { (restart_button(&row.name)) }
            (operation_button("Stop…", Operation::Stop { resource: row.name.clone() }))
        }
        (operation_button("Maintenance…", Operation::Maintenance { node: None, resource: Some(row.name.clone()) }))
    }
}

/// Renders the reasons for and against placing the service on each node.
pub(super) fn placement_reasons(ctx: PageContext<'_>, explanation: &WhyView, row: &MapRow) -> Markup {
    let scores = explanation.instances.iter().take(1).flat_map(|first| &first.contributions);
    let mut contributions: Vec<&Contribution> =
        scores.chain(explanation.instances.iter().flat_map(|instance| &instance.promotion)).collect();
    // A rule can count for both placement and promotion. The page shows no scores, so the two would read alike.
    let mut seen_reasons = BTreeSet::new();
    contributions.retain(|&Contribution { node, reason, score, .. }| {
        seen_reasons.insert((node, reason, *score == Score::NEVER.value()))
    });
    let table = html! {
        table.facts {
            @for node in &ctx.cached_status.overview.map.nodes {
                tr {
                    th scope="row" {
                        (icon(row.marks.get(&node.name).map_or("may", |mark| status_icon_name(*mark))))
                        a href=(node_url(&node.name)) { (node.name) }
                    }
                    td {
                        @for contribution in contributions.iter().filter(|contribution| contribution.node == node.name) {
                            p {
                                @if contribution.score == Score::NEVER.value() { "Excluded: " }
                                (render_backticks_as_code(&contribution.reason)) " "
                                small { (ctx.manifest_line_link(contribution.at.as_deref())) }
                            }
                        }
                        @if let Some(failure) = explanation.instances.first().and_then(|first| first.last_failures.get(&node.name)) {
                            p { "Last failure: " (render_backticks_as_code(failure)) }
                        }
                        @if contributions.iter().all(|contribution| contribution.node != node.name) {
                            span.soft { "No preference for or against this node" }
                        }
                    }
                }
            }
        }
    };
    section("Placement", html! { code.cmd { "hafen why " (explanation.resource) } }, table)
}

/// One chain of start dependencies that includes this service.
fn start_order(map: &MapView, row: &MapRow) -> Markup {
    let position = map.rows.iter().position(|other_row| other_row.name == row.name).unwrap_or(0);
    let mut start_sequence = vec![row];
    for other_row in map.rows[..position].iter().rev() {
        if start_sequence[0].after.contains(&other_row.name) && start_sequence.len() < MAX_LIST_ITEMS_SHOWN / 2 {
            start_sequence.insert(0, other_row);
        }
    }
    for other_row in &map.rows[position..] {
        if other_row.after.contains(&start_sequence[start_sequence.len() - 1].name)
            && start_sequence.len() < MAX_LIST_ITEMS_SHOWN
        {
            start_sequence.push(other_row);
        }
    }
    let list = html! {
        ol.chain {
            @for member in &start_sequence {
                li {
                    a href={ "/s/" (member.name) } aria-current=[(member.name == row.name).then_some("page")] {
                        (member.name)
                    }
                }
            }
        }
    };
    html! { @if start_sequence.len() > 1 { (section("Start order", html! {}, list)) } }
}
