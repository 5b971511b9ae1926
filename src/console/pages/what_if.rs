//! The results of losing each part of the cluster, and the map after one of these losses.

use super::layout::Page;
use super::map::{ExtraColumn, ServiceMap};
use super::widgets::{MAX_ITEMS_SHOWN, PageContext, icon, link, verdict_header, with_code_spans};
use hafen_api::report::text::format_estimate;
use hafen_api::types::{EstimateView, LossAnswer, LossesView, MapView};
use maud::{Markup, html};

const LOSS_KINDS: [(&str, &str); 4] =
    [("node ", "a node"), ("rack ", "a rack"), ("link ", "a network"), ("device ", "a fencing device")];

/// Shows the loss that the query names, or else the worst one.
pub fn what_if_page(ctx: PageContext<'_>, view: &LossesView) -> Page {
    let worst = view.losses.iter().rev().max_by_key(|loss| (!loss.is_survived(), loss.longest()));
    let Some(loss) = view.losses.iter().find(|loss| ctx.query.lost.as_ref() == Some(&loss.part)).or(worst) else {
        return Page {
            is_incomplete: !view.untried.is_empty(),
            ..Page::new("What if", "/what-if", html! { h1 { "No loss was tried yet" } })
        };
    };
    let title = format!("Without {}, {}", loss.part.trim_start_matches("node "), loss.answer);
    let explanation = html! { p { "Only tried: nothing was touched. Times are those that this cluster has measured, or else its time-outs." } };
    let map_view = map_after_loss(ctx.current.overview.map.clone(), loss);
    let extra_column =
        Some(ExtraColumn::new("Down for", |row| loss.outages.get(&row.name).copied().map(format_outage)));
    let map = ServiceMap { view: &map_view, query: ctx.query, ctx: None, extra_column }.html();
    let blockers =
        loss.homeless.iter().flat_map(|unplaced| unplaced.bars.iter().map(move |blocker| (unplaced, blocker)));
    let main = html! {
        .two.rev {
            (loss_list(view, loss))
            div {
                (verdict_header(if loss.is_survived() { "well" } else { "warn" }, &title, explanation))
                .notes {
                    @for (unplaced, blocker) in blockers.take(MAX_ITEMS_SHOWN) {
                        p {
                            b { (unplaced.resource) @if let Some(node) = &blocker.node { " on " (node) } } ": " (with_code_spans(&blocker.why)) " "
                            small { (with_code_spans(blocker.hint.as_deref().unwrap_or_default())) " " (ctx.location_link(blocker.at.as_deref())) }
                        }
                    }
                }
                (map)
            }
        }
    };
    Page { is_incomplete: !view.untried.is_empty(), ..Page::new(&title, "/what-if", main) }
}

fn loss_list(view: &LossesView, chosen: &LossAnswer) -> Markup {
    let entries =
        view.losses.iter().map(|loss| (&loss.part, Some(loss))).chain(view.untried.iter().map(|part| (part, None)));

    html! {
        nav.losses aria-label="What could be lost" {
            .head { h2 { "What if you lose…" } small { "longest outage" } }
            @for (prefix, heading) in LOSS_KINDS.into_iter().filter(|(prefix, _)| entries.clone().any(|(part, _)| part.starts_with(prefix))) {
                div {
                    h3 { (heading) }
                    ul {
                        @for (part, loss) in entries.clone().filter(|(part, _)| part.starts_with(prefix)) {
                            li { a href=(link("/what-if", &[("lost", part)])) aria-current=[(*part == chosen.part).then_some("true")] {
                                b { @if prefix == "link " { (part) } @else { (part[prefix.len()..]) } }
                                span { (result_text(loss)) }
                            } }
                        }
                    }
                }
            }
            p { code.cmd { "hafen overview --losses" } }
        }
    }
}

/// The result of a loss in a few words. None: it has not been simulated yet.
fn result_text(loss: Option<&LossAnswer>) -> Markup {
    match loss {
        None => html! { "not tried yet" },
        Some(loss) if !loss.is_survived() => html! { (icon("warn")) " " (loss.answer) },
        Some(loss) if loss.outages.is_empty() => html! { "0 s" },
        Some(loss) => html! { (format_outage(loss.longest())) },
    }
}

fn format_outage(duration: Option<EstimateView>) -> String {
    duration.map_or("a while".to_owned(), format_estimate)
}

fn map_after_loss(mut map: MapView, loss: &LossAnswer) -> MapView {
    for node in &mut map.nodes {
        node.lost |= loss.nodes.contains(&node.name);
        node.capacity = None;
    }
    for row in &mut map.rows {
        let Some(marks) = loss.marks.get(&row.name) else { continue };
        let new_placement = marks.iter().find(|(node, mark)| mark.serves() && row.marks.get(*node) != Some(mark));
        row.wrong = loss.homeless.iter().any(|unplaced| unplaced.resource == row.name);
        row.note = Some(match new_placement {
            Some((node, _)) => format!("goes to {node}"),
            None if marks.values().any(|mark| mark.serves()) => "loses a copy".to_owned(),
            None => "stays off".to_owned(),
        });
        row.marks = marks.clone();
    }
    map
}
