//! The "What if" page: the simulated effect of losing each node, rack, link or fencing device, and the placement table
//! after one such loss.

use super::layout::Page;
use super::map::{PlacementTable, TrailingTableColumn};
use super::widgets::{
    MAX_LIST_ITEMS_SHOWN, PageContext, hidden_item_count_note, icon, link, page_header_with_icon,
    render_backticks_as_code, section,
};
use hafen_api::report::text::format_estimate;
use hafen_api::types::compat::parse_component;
use hafen_api::types::{ClusterComponent, EstimateView, LossAnswer, LossesView, MapView, Mark, Marks};
use hafen_model::Digest;
use maud::{Markup, html};

/// How many failures that the cluster would not survive are listed on the start page.
const MAX_CRITICAL_LOSSES_SHOWN: usize = 3;

/// One entry in the list of components whose loss can be simulated.
struct SimulatedFailureEntry<'a> {
    component_label: &'a String,
    name: String,
    /// The simulated effect of losing the component. None if it has not been simulated yet.
    loss: Option<&'a LossAnswer>,
}

/// Shows the simulated failure of the component that the URL query names, or else the failure with the worst effect.
pub fn what_if_page(ctx: PageContext<'_>, view: &LossesView) -> Page {
    let Some(loss) =
        view.losses.iter().find(|loss| ctx.query.lost_component.as_ref() == Some(&loss.part)).or(worst_loss(view))
    else {
        return Page {
            has_pending_results: !view.untried.is_empty(),
            ..Page::new("What if", "/what-if", html! { h1 { "No failure has been simulated yet" } })
        };
    };
    let title = match loss.component() {
        Some(ClusterComponent::Node(node)) => format!("If {node} fails, {}", loss.answer),
        _ => format!("If {} fails, {}", loss.part, loss.answer),
    };
    let explanation = html! {
        p { "This is a simulation. Times with “about” were measured on this cluster; “up to” is based on timeouts." }
    };
    let map_view = placement_after_failure(ctx.cached_status.overview.map.clone(), loss);
    let extra_column =
        Some(TrailingTableColumn::new("Outage", |row| loss.outages.get(&row.name).copied().map(format_outage)));
    let placement_table =
        PlacementTable { view: &map_view, query: ctx.query, action_context: None, extra_column }.html();
    let blockers =
        loss.homeless.iter().flat_map(|unplaced| unplaced.bars.iter().map(move |blocker| (unplaced, blocker)));
    let content = html! {
        .two.rev {
            (simulated_failure_list(view, loss))
            div {
                (page_header_with_icon(if loss.is_survived() { "well" } else { "warn" }, &title, explanation))
                .notes {
                    @for (unplaced, blocker) in blockers.take(MAX_LIST_ITEMS_SHOWN) {
                        p {
                            b { (unplaced.resource) @if let Some(node) = &blocker.node { " on " (node) } }
                            ": " (render_backticks_as_code(&blocker.why)) " "
                            small {
                                (render_backticks_as_code(blocker.hint.as_deref().unwrap_or_default())) " " (ctx.manifest_line_link(blocker.at.as_deref()))
                            }
                        }
                    }
                }
                (placement_table)
            }
        }
    };
    Page {
        announcement_key: announcement_key(loss),
        has_pending_results: !view.untried.is_empty(),
        ..Page::new(&title, "/what-if", content)
    }
}

/// The section of the start page that says what the worst single failure would do.
pub fn next_failure_section(view: &LossesView) -> Markup {
    let critical_losses: Vec<&LossAnswer> = view.losses.iter().filter(|loss| !loss.is_survived()).collect();
    let body = html! {
        @for loss in critical_losses.iter().take(MAX_CRITICAL_LOSSES_SHOWN) {
            p { (icon("warn")) " " (loss_sentence(loss)) }
        }
        (hidden_item_count_note(critical_losses.len(), MAX_CRITICAL_LOSSES_SHOWN))
        @if !view.untried.is_empty() {
            p.soft { "Some failures have not been simulated yet." }
        } @else if critical_losses.is_empty() && let Some(loss) = worst_loss(view) {
            p { (loss_sentence(loss)) }
            p.soft {
                "This is the worst case. "
                "The cluster survives the failure of any single node, rack, network or fencing device."
            }
        }
    };
    html! { #next-failure { (section("If something fails", html! { a href="/what-if" { "What if" } }, body)) } }
}

fn worst_loss(view: &LossesView) -> Option<&LossAnswer> {
    view.losses.iter().rev().max_by_key(|loss| (!loss.is_survived(), loss.longest()))
}

fn loss_sentence(loss: &LossAnswer) -> Markup {
    html! { "If " a href=(link("/what-if", &[("lost", &loss.part)])) { (loss.part) } " fails, " (loss.answer) "." }
}

/// A digest of the lost component and of the effects of its loss, without the durations of the outages.
fn announcement_key(loss: &LossAnswer) -> String {
    let unplaced_resources: Vec<_> = loss.homeless.iter().map(|unplaced| (&unplaced.resource, unplaced.lack)).collect();
    let digest_input = format!("{:?}", (&loss.part, loss.keeps_quorum, unplaced_resources, loss.outages.keys()));
    Digest::of(digest_input.as_bytes()).short()
}

/// The components whose loss can be simulated, grouped by kind, each group with its heading.
fn failures_by_component_kind(view: &LossesView) -> [(&'static str, Vec<SimulatedFailureEntry<'_>>); 4] {
    let mut nodes = Vec::new();
    let mut racks = Vec::new();
    let mut links = Vec::new();
    let mut devices = Vec::new();
    let simulated_losses = view.losses.iter().map(|loss| (&loss.part, Some(loss)));
    for (component_label, loss) in
        simulated_losses.chain(view.untried.iter().map(|component_label| (component_label, None)))
    {
        match parse_component(component_label) {
            Some(ClusterComponent::Node(node)) => {
                nodes.push(SimulatedFailureEntry { component_label, name: node.to_string(), loss })
            }
            Some(ClusterComponent::Rack(rack)) => {
                racks.push(SimulatedFailureEntry { component_label, name: rack, loss })
            }
            Some(ClusterComponent::Link(_)) => {
                links.push(SimulatedFailureEntry { component_label, name: component_label.clone(), loss })
            }
            Some(ClusterComponent::Device(device)) => {
                devices.push(SimulatedFailureEntry { component_label, name: device.to_string(), loss })
            }
            None => {}
        }
    }
    [("Nodes", nodes), ("Racks", racks), ("Networks", links), ("Fencing devices", devices)]
}

fn simulated_failure_list(view: &LossesView, selected_loss: &LossAnswer) -> Markup {
    html! {
        nav.losses aria-label="Simulated failures" {
            .head { h2 { "What if this fails?" } small { "longest outage" } }
            @for (heading, entries) in failures_by_component_kind(view).into_iter().filter(|(_, entries)| !entries.is_empty()) {
                div {
                    h3 { (heading) }
                    ul {
                        @for SimulatedFailureEntry { component_label, name, loss } in entries {
                            li { a href=(link("/what-if", &[("lost", component_label)]))
                                aria-current=[(*component_label == selected_loss.part).then_some("true")] {
                                b { (name) }
                                span { (simulation_result_text(loss)) }
                            } }
                        }
                    }
                }
            }
            p { code.cmd { "hafen overview --losses" } }
        }
    }
}

/// The effect of losing a component, in a few words. `loss` is None if that failure has not been simulated yet.
fn simulation_result_text(loss: Option<&LossAnswer>) -> Markup {
    match loss {
        None => html! { "not simulated yet" },
        Some(loss) if !loss.is_survived() => html! { (icon("warn")) " " (loss.answer) },
        Some(loss) if loss.outages.is_empty() => html! { "0 s" },
        Some(loss) => html! { (format_outage(loss.longest())) },
    }
}

fn format_outage(duration: Option<EstimateView>) -> String {
    duration.map_or("unknown".to_owned(), format_estimate)
}

fn placement_after_failure(mut map: MapView, loss: &LossAnswer) -> MapView {
    for node in &mut map.nodes {
        node.lost |= loss.nodes.contains(&node.name);
        node.capacity = None;
    }
    for row in &mut map.rows {
        let Some(marks) = loss.marks.get(&row.name) else { continue };
        row.wrong =
            loss.unreachable.contains(&row.name) || loss.homeless.iter().any(|unplaced| unplaced.resource == row.name);
        row.note = Some(match destination(&row.marks, marks) {
            Some(node) => format!("moves to {node}"),
            None if !marks.values().any(|mark| mark.serves()) => "stays down".to_owned(),
            None if row.promotable => "loses a replica".to_owned(),
            None => "loses an instance".to_owned(),
        });
        row.marks = marks.clone();
    }
    map
}

/// The node that takes a service over. A new primary matters more than a new replica.
fn destination<'a>(marks_before: &Marks, marks_after: &'a Marks) -> Option<&'a str> {
    let changes = marks_after.iter().filter(|(node, mark)| mark.serves() && marks_before.get(*node) != Some(mark));
    changes.min_by_key(|(_, mark)| **mark != Mark::Promoted).map(|(node, _)| node.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promotable_service_goes_where_its_primary_goes() {
        let before = Marks::from([("n2".into(), Mark::Promoted), ("n3".into(), Mark::Runs)]);
        let after = Marks::from([("n1".into(), Mark::Runs), ("n2".into(), Mark::Gone), ("n3".into(), Mark::Promoted)]);
        assert_eq!(destination(&before, &after), Some("n3"));
    }
}
