//! One service: where it runs and why, its order of start, its lines in git, and its past.

use super::actions::{ConsoleAction, is_stopped, move_link};
use super::failure_details::FailureDetails;
use super::layout::Page;
use super::map::icon_of;
use super::timeline;
use super::widgets::{MAX_ITEMS_SHOWN, PageContext, icon, section, verdict_header, with_code_spans};
use hafen_api::report::history::History;
use hafen_api::report::text::names_with_verb;
use hafen_api::types::{Contribution, MapRow, MapView, Mark, Operation, Verdict, WhyView};
use hafen_model::Score;
use maud::{Markup, html};

pub fn service_page(ctx: PageContext<'_>, why: &WhyView, evidence: Option<&FailureDetails>, history: &History) -> Page {
    let (name, map, empty_row) = (&why.resource, &ctx.current.overview.map, MapRow::default());
    let row = map.rows.iter().find(|row| row.name == *name).unwrap_or(&empty_row);
    let nodes_with = |wanted_mark| {
        names_with_verb(row.marks.iter().filter(|(_, mark)| **mark == wanted_mark).map(|(node, _)| node), "", "")
    };
    let (icon_name, title) = match (&row.note, nodes_with(Mark::Promoted), nodes_with(Mark::Runs)) {
        _ if ctx.current.status.leader.is_none() => {
            ("warn", format!("Without a quorum, it is unknown where {name} runs"))
        }
        (Some(note), ..) => (if row.wrong { "fail" } else { "held" }, format!("{name} {note}")),
        (None, Some(nodes), _) => ("lead", format!("{name} is promoted on {}", nodes.trim_end())),
        (None, None, Some(nodes)) => ("run", format!("{name} runs on {}", nodes.trim_end())),
        (None, None, None) => ("held", format!("{name} does not run")),
    };
    let worst_verdict = why
        .instances
        .iter()
        .map(|instance| &instance.verdict)
        .min_by_key(|worst_verdict| worst_verdict.verdict == Verdict::Keep);
    let details = html! {
        p { (row.what) @if let Some(shown_verdict) = worst_verdict.filter(|shown_verdict| shown_verdict.reason != "as desired") { ": " (with_code_spans(&shown_verdict.reason)) } }
        @if ctx.may_act { .row { (action_buttons(ctx, row)) } }
    };
    let events = history.deltas().iter().flat_map(|delta| &delta.events).rev();
    let events =
        events.filter(|event| event.instance.as_ref().is_some_and(|instance| instance.resource.as_str() == name));
    let main = html! {
        (verdict_header(icon_name, &title, details))
        .half {
            .stack { (placement_reasons(ctx, why, row)) (start_order(map, row)) @if let Some(evidence) = evidence { (evidence.manifest_section(ctx, None)) } }
            .stack {
                @if let Some(evidence) = evidence { (evidence.output_section(ctx, evidence.suspect_line().filter(|_| row.wrong))) }
                (timeline::node_lanes(ctx, history, name))
                (timeline::event_list(ctx, events))
            }
        }
    };
    Page::new(&title, "/", main)
}

fn action_buttons(ctx: PageContext<'_>, row: &MapRow) -> Markup {
    let resource = || row.name.clone();
    let button = |label: &str, operation| html! { a.b href=(ConsoleAction::Operate(operation).link()) { (label) } };
    html! {
        @if row.marks.values().any(|mark| *mark == Mark::Failed) { (button("Forget its failures…", Operation::Cleanup { resource: Some(resource()), node: None })) }
        @if ctx.current.status.guests.iter().any(|guest| guest.name == row.name) { a.b href={ "/machines/" (row.name) "?show=screen" } { "Screen" } }
        @if let Some(href) = move_link(&ctx.current.overview.map, row) { a.b href=(href) { "Move…" } }
        @if let Some(name) = [&row.moves_with, &row.name].into_iter().find(|name| is_stopped(ctx.current, name)) {
            (button("Start…", Operation::Start { resource: name.clone() }))
        }
        @else { (button("Stop…", Operation::Stop { resource: resource() })) }
        (button("Maintenance…", Operation::Maintenance { node: None, resource: Some(resource()) }))
    }
}

fn placement_reasons(ctx: PageContext<'_>, why: &WhyView, row: &MapRow) -> Markup {
    let scores = why.instances.iter().take(1).flat_map(|first| &first.contributions);
    let contributions: Vec<&Contribution> =
        scores.chain(why.instances.iter().flat_map(|instance| &instance.promotion)).collect();
    let table = html! {
        table.facts {
            @for node in &ctx.current.overview.map.nodes {
                tr {
                    th scope="row" { (icon(row.marks.get(&node.name).map_or("may", |mark| icon_of(*mark)))) (node.name) }
                    td {
                        @for contribution in contributions.iter().filter(|contribution| contribution.node == node.name) {
                            p { @if contribution.score == Score::NEVER.value() { "Never: " } (with_code_spans(&contribution.reason)) " " small { (ctx.location_link(contribution.at.as_deref())) } }
                        }
                        @if contributions.iter().all(|contribution| contribution.node != node.name) { span.soft { "Nothing speaks for or against it" } }
                    }
                }
            }
        }
    };
    section("Why there", html! { code.cmd { "hafen why " (why.resource) } }, table)
}

/// One line of starts that leads through this row.
fn start_order(map: &MapView, row: &MapRow) -> Markup {
    let position = map.rows.iter().position(|other| other.name == row.name).unwrap_or(0);
    let mut chain = vec![row];
    for other in map.rows[..position].iter().rev() {
        if chain[0].after.contains(&other.name) && chain.len() < MAX_ITEMS_SHOWN / 2 {
            chain.insert(0, other);
        }
    }
    for other in &map.rows[position..] {
        if other.after.contains(&chain[chain.len() - 1].name) && chain.len() < MAX_ITEMS_SHOWN {
            chain.push(other);
        }
    }
    let list = html! { ol.chain { @for member in &chain { li { a href={ "/s/" (member.name) } aria-current=[(member.name == row.name).then_some("page")] { (member.name) } } } } };
    html! { @if chain.len() > 1 { (section("Starts in this order", html! {}, list)) } }
}
