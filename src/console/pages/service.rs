//! One service: where it runs and why, its order of start, its lines in git, and its past.

use super::act::{Act, is_stopped, move_link};
use super::days;
use super::evidence::Evidence;
use super::frame::Page;
use super::map::sign_of;
use super::parts::{SHOWN, Sight, prose, section, sign, verdict};
use hafen_api::report::history::Past;
use hafen_api::report::sentences::clause;
use hafen_api::types::{Contribution, MapRow, MapView, Mark, Operation, Verdict, WhyView};
use hafen_model::Score;
use maud::{Markup, html};

pub fn page(sight: Sight<'_>, why: &WhyView, evidence: Option<&Evidence>, past: &Past) -> Page {
    let (name, map, gone) = (&why.resource, &sight.now.overview.map, MapRow::default());
    let row = map.rows.iter().find(|row| row.name == *name).unwrap_or(&gone);
    let on = |wanted| clause(row.marks.iter().filter(|(_, mark)| **mark == wanted).map(|(node, _)| node), "", "");
    let (mark, title) = match (&row.note, on(Mark::Promoted), on(Mark::Runs)) {
        _ if sight.now.status.leader.is_none() => {
            ("warn", format!("Without a quorum, it is unknown where {name} runs"))
        }
        (Some(note), ..) => (if row.wrong { "fail" } else { "held" }, format!("{name} {note}")),
        (None, Some(nodes), _) => ("lead", format!("{name} is promoted on {}", nodes.trim_end())),
        (None, None, Some(nodes)) => ("run", format!("{name} runs on {}", nodes.trim_end())),
        (None, None, None) => ("held", format!("{name} does not run")),
    };
    let told = why.instances.iter().map(|one| &one.verdict).min_by_key(|told| told.verdict == Verdict::Keep);
    let rest = html! {
        p { (row.what) @if let Some(told) = told.filter(|told| told.reason != "as desired") { ": " (prose(&told.reason)) } }
        @if sight.may_act { .row { (buttons(sight, row)) } }
    };
    let events = past.moments().iter().flat_map(|moment| &moment.events).rev();
    let events =
        events.filter(|event| event.instance.as_ref().is_some_and(|instance| instance.resource.as_str() == name));
    let main = html! {
        (verdict(mark, &title, rest))
        .half {
            .stack { (reasons(sight, why, row)) (chain(map, row)) @if let Some(evidence) = evidence { (evidence.lines(sight, None)) } }
            .stack {
                @if let Some(evidence) = evidence { (evidence.words(sight, evidence.suspect().filter(|_| row.wrong))) }
                (days::lanes(sight, past, name))
                (days::events(sight, events))
            }
        }
    };
    Page::new(&title, "/", main)
}

fn buttons(sight: Sight<'_>, row: &MapRow) -> Markup {
    let resource = || row.name.clone();
    let button = |label: &str, operation| html! { a.b href=(Act::Operate(operation).link()) { (label) } };
    html! {
        @if row.marks.values().any(|mark| *mark == Mark::Failed) { (button("Forget its failures…", Operation::Cleanup { resource: Some(resource()), node: None })) }
        @if sight.now.status.guests.iter().any(|guest| guest.name == row.name) { a.b href={ "/machines/" (row.name) "?show=screen" } { "Screen" } }
        @if let Some(to) = move_link(&sight.now.overview.map, row) { a.b href=(to) { "Move…" } }
        @if let Some(name) = [&row.moves_with, &row.name].into_iter().find(|name| is_stopped(sight.now, name)) {
            (button("Start…", Operation::Start { resource: name.clone() }))
        }
        @else { (button("Stop…", Operation::Stop { resource: resource() })) }
        (button("Maintenance…", Operation::Maintenance { node: None, resource: Some(resource()) }))
    }
}

fn reasons(sight: Sight<'_>, why: &WhyView, row: &MapRow) -> Markup {
    let scores = why.instances.iter().take(1).flat_map(|first| &first.contributions);
    let all: Vec<&Contribution> = scores.chain(why.instances.iter().flat_map(|one| &one.promotion)).collect();
    let table = html! {
        table.facts {
            @for node in &sight.now.overview.map.nodes {
                tr {
                    th scope="row" { (sign(row.marks.get(&node.name).map_or("may", |mark| sign_of(*mark)))) (node.name) }
                    td {
                        @for part in all.iter().filter(|part| part.node == node.name) {
                            p { @if part.score == Score::NEVER.value() { "Never: " } (prose(&part.reason)) " " small { (sight.place(part.at.as_deref())) } }
                        }
                        @if all.iter().all(|part| part.node != node.name) { span.soft { "Nothing speaks for or against it" } }
                    }
                }
            }
        }
    };
    section("Why there", html! { code.cmd { "hafen why " (why.resource) } }, table)
}

/// One line of starts that leads through this row.
fn chain(map: &MapView, row: &MapRow) -> Markup {
    let place = map.rows.iter().position(|other| other.name == row.name).unwrap_or(0);
    let mut chain = vec![row];
    for other in map.rows[..place].iter().rev() {
        if chain[0].after.contains(&other.name) && chain.len() < SHOWN / 2 {
            chain.insert(0, other);
        }
    }
    for other in &map.rows[place..] {
        if other.after.contains(&chain[chain.len() - 1].name) && chain.len() < SHOWN {
            chain.push(other);
        }
    }
    let list = html! { ol.chain { @for one in &chain { li { a href={ "/s/" (one.name) } aria-current=[(one.name == row.name).then_some("page")] { (one.name) } } } } };
    html! { @if chain.len() > 1 { (section("Starts in this order", html! {}, list)) } }
}
