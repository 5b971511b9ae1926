//! Every single loss with its answer, and one of them as a map.

use super::frame::Page;
use super::map::Map;
use super::parts::{SHOWN, Sight, link, prose, sign, verdict};
use hafen_api::report::sentences::about;
use hafen_api::types::{LossAnswer, LossesView, MapRow, MapView};
use maud::{Markup, html};

const KINDS: [(&str, &str); 4] =
    [("node ", "a node"), ("rack ", "a rack"), ("link ", "a network"), ("device ", "a fencing device")];

pub fn page(sight: Sight<'_>, view: &LossesView) -> Page {
    let worst = view.losses.iter().rev().max_by_key(|loss| (!loss.is_survived(), loss.longest()));
    let Some(loss) = view.losses.iter().find(|loss| sight.look.lost.as_ref() == Some(&loss.part)).or(worst) else {
        return Page {
            unfinished: !view.untried.is_empty(),
            ..Page::new("What if", "/what-if", html! { h1 { "No loss was tried yet" } })
        };
    };
    let title = format!("Without {}, {}", loss.part.trim_start_matches("node "), loss.answer);
    let means = html! { p { "Only tried: nothing was touched. Times are those that this cluster has measured, or else its time-outs." } };
    let answer = |row: &MapRow| loss.outages.get(&row.name).map(|long| long.map_or("a while".to_owned(), about));
    let main = html! {
        .two.rev {
            (list(view, loss))
            div {
                (verdict(if loss.is_survived() { "well" } else { "warn" }, &title, means))
                .notes {
                    @for (one, bar) in loss.homeless.iter().flat_map(|one| one.bars.iter().map(move |bar| (one, bar))).take(SHOWN) {
                        p {
                            b { (one.resource) @if let Some(node) = &bar.node { " on " (node) } } ": " (prose(&bar.why)) " "
                            small { (prose(bar.hint.as_deref().unwrap_or_default())) " " (sight.place(bar.at.as_deref())) }
                        }
                    }
                }
                (Map { view: &after(sight.now.overview.map.clone(), loss), look: sight.look, sight: None, question: "Down for", answer: &answer }.html())
            }
        }
    };
    Page { unfinished: !view.untried.is_empty(), ..Page::new(&title, "/what-if", main) }
}

fn list(view: &LossesView, chosen: &LossAnswer) -> Markup {
    let all =
        view.losses.iter().map(|loss| (&loss.part, Some(loss))).chain(view.untried.iter().map(|part| (part, None)));
    let answer = |loss: Option<&LossAnswer>| match loss {
        None => html! { "not tried yet" },
        Some(loss) if !loss.is_survived() => html! { (sign("warn")) " " (loss.answer) },
        Some(loss) if loss.outages.is_empty() => html! { "0 s" },
        Some(loss) => html! { (loss.longest().map_or("a while".to_owned(), about)) },
    };
    html! {
        nav.losses aria-label="What could be lost" {
            .head { h2 { "What if you lose…" } small { "longest outage" } }
            @for (kind, words) in KINDS.into_iter().filter(|(kind, _)| all.clone().any(|(part, _)| part.starts_with(kind))) {
                div {
                    h3 { (words) }
                    ul {
                        @for (part, loss) in all.clone().filter(|(part, _)| part.starts_with(kind)) {
                            li { a href=(link("/what-if", &[("lost", part)])) aria-current=[(*part == chosen.part).then_some("true")] {
                                b { @if kind == "link " { (part) } @else { (part[kind.len()..]) } }
                                span { (answer(loss)) }
                            } }
                        }
                    }
                }
            }
            p { code.cmd { "hafen overview --losses" } }
        }
    }
}

fn after(mut map: MapView, loss: &LossAnswer) -> MapView {
    map.nodes
        .iter_mut()
        .for_each(|node| (node.lost, node.capacity) = (node.lost || loss.nodes.contains(&node.name), None));
    for row in &mut map.rows {
        let Some(marks) = loss.marks.get(&row.name) else { continue };
        let goal = marks.iter().find(|(node, mark)| mark.serves() && row.marks.get(*node) != Some(mark));
        row.wrong = loss.homeless.iter().any(|one| one.resource == row.name);
        row.note = Some(match goal {
            Some((node, _)) => format!("goes to {node}"),
            None if marks.values().any(|mark| mark.serves()) => "loses a copy".to_owned(),
            None => "stays off".to_owned(),
        });
        row.marks = marks.clone();
    }
    map
}
