//! The page of a group or clone: its members, where they run and why, and their events.

use super::actions::{has_stop_override, move_form_url};
use super::balancers::backends_section;
use super::events::{self, EventQuery};
use super::layout::Page;
use super::map::PlacementTable;
use super::service::{list_nodes_with_status, placement_reasons};
use super::widgets::{PageContext, count_of, operation_button, override_note, page_header_with_icon, restart_button};
use hafen_api::report::text::join_names_with_verb;
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::{MapRow, Mark, Operation, WhyView};
use hafen_model::{Kind, ResourceId};
use hafen_state::{Event, OverrideScope};
use maud::{Markup, html};

/// `events` must have the newest first.
pub fn group_page<'a>(ctx: PageContext<'_>, explanation: &WhyView, events: impl Iterator<Item = &'a Event>) -> Page {
    let CachedStatus { status, overview, state, .. } = ctx.cached_status;
    let name = explanation.resource.as_str();
    let member_names = member_names(ctx.cached_status, name);
    let members: Vec<&MapRow> = overview.map.rows.iter().filter(|row| member_names.contains(&&*row.name)).collect();
    let (icon_name, title) = match status.leader {
        Some(_) => icon_and_title(name, &members),
        None => ("warn", format!("The state of {name} is unknown: no quorum")),
    };
    let is_clone = state.spec().is_some_and(|spec| spec.clones.contains_key(name));
    let origin = state.spec().and_then(|spec| spec.origin(if is_clone { Kind::Clone } else { Kind::Group }, name));
    let action_context = status.leader.is_some().then_some(ctx);
    let details = html! {
        p {
            @if is_clone { "A clone of " } @else { "A group of " } (count_of(members.len(), "service")) ". "
            (ctx.manifest_line_link(origin.map(ToString::to_string).as_deref()))
        }
        @if ctx.offers_actions() { .row { (action_buttons(ctx, name, &members)) } }
    };
    let scope = OverrideScope::Resource(ResourceId::new(name));
    let table = PlacementTable { view: &overview.map, query: ctx.query, action_context, extra_column: None };
    let content = html! {
        (page_header_with_icon(icon_name, &title, details))
        .notes {
            @for override_ in status.overrides.iter().filter(|override_| override_.has_scope(&scope)) {
                (override_note(ctx, override_))
            }
        }
        .two {
            .stack {
                (table.html_of_rows(&members))
                @for balancer in &explanation.balancers { (backends_section(balancer)) }
                @if let Some(first_member) = members.first() { (placement_reasons(ctx, explanation, first_member)) }
            }
            (events::recent_events(ctx, events, &EventQuery::for_service(name)))
        }
    };
    Page::new(&title, "/", content)
}

/// The resources in a group or clone. Empty for any other name.
pub(super) fn member_names<'a>(cached_status: &'a CachedStatus, name: &str) -> Vec<&'a str> {
    let groups = cached_status.status.groups.iter().filter(|group| group.name == name);
    groups.flat_map(|group| &group.members).map(String::as_str).collect()
}

fn icon_and_title(name: &str, members: &[&MapRow]) -> (&'static str, String) {
    let icon_if_down = if members.iter().any(|row| row.wrong) { "fail" } else { "held" };
    let down_members: Vec<&String> = members.iter().filter(|row| !row.is_up()).map(|row| &row.name).collect();
    if members.iter().all(|row| !row.marks.values().any(|mark| mark.serves())) {
        return (icon_if_down, format!("{name} is not running"));
    }
    if let Some(clause) = join_names_with_verb(down_members, "is down", "are down") {
        return (icon_if_down, format!("{name} is partly running: {clause}"));
    }
    match list_nodes_with_status(members[0], Mark::Promoted) {
        Some(nodes) => ("lead", format!("{name} is promoted on {nodes}")),
        None => (
            "run",
            format!("{name} is running on {}", list_nodes_with_status(members[0], Mark::Runs).unwrap_or_default()),
        ),
    }
}

fn action_buttons(ctx: PageContext<'_>, name: &str, members: &[&MapRow]) -> Markup {
    let resource = name.to_owned();
    html! {
        @if let Some(href) = members.first().and_then(|row| move_form_url(&ctx.cached_status.overview.map, row)) {
            a.b href=(href) { "Move…" }
        }
        @if has_stop_override(ctx.cached_status, name) {
            (operation_button("Start…", Operation::Start { resource: resource.clone() }))
        } @else {
            (restart_button(name))
            (operation_button("Stop…", Operation::Stop { resource: resource.clone() }))
        }
        (operation_button("Maintenance…", Operation::Maintenance { node: None, resource: Some(resource) }))
    }
}
