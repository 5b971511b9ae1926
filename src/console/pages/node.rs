//! The page of one node: its state, its services, its links, capacity and fencing, and its events. The node's menu in
//! the placement table takes its actions from here.

use super::actions::ConsoleAction;
use super::events::{self, EventQuery};
use super::layout::Page;
use super::map::status_icon_name;
use super::widgets::{
    MAX_LIST_ITEMS_SHOWN, PageContext, count_of, hidden_item_count_note, icon, link, override_note,
    page_header_with_icon, render_backticks_as_code, section, service_url,
};
use hafen_api::report::is_lost;
use hafen_api::report::remedies::operation_that_ends_override;
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::compat::{ClusterComponent, component_label};
use hafen_api::types::{AttemptOutcome, FencingView, LevelView, MapRow, Mark, MembershipView, NodeView, Operation};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::{Kind, NodeId, NodeRole};
use hafen_state::{Event, OverrideKind, OverrideScope};
use maud::{Markup, html};
use std::net::IpAddr;

pub const NODE_PATH_PREFIX: &str = "/n/";
/// How many services the page lists. The placement table has all.
const MAX_SERVICES_SHOWN: usize = 60;

/// `events` must have the newest first.
///
/// # Errors
///
/// There is no such node.
pub fn node_page<'a>(
    ctx: PageContext<'_>,
    name: &str,
    events: impl Iterator<Item = &'a Event>,
) -> Result<Page, ApiError> {
    let CachedStatus { status, overview, .. } = ctx.cached_status;
    let Some(node) = status.nodes.iter().find(|node| node.name == name) else {
        return Err(ApiError::new(ErrorCode::NoSuchObject, format!("node `{name}` not found")));
    };
    let services: Vec<(&MapRow, Mark)> =
        overview.map.rows.iter().filter_map(|row| Some((row, *row.marks.get(name)?))).collect();
    let (icon_name, title) = icon_and_title(ctx.cached_status, node, &services);
    let details = html! {
        p {
            @if let Some(since_ms) = node.since_ms {
                (membership_label(node.membership)) " since " b { (ctx.time_element(since_ms)) } ". "
            }
            @if node.role.is_some() { (what_if_link(name)) }
        }
        @if ctx.offers_actions() { .row { @for button in action_links(ctx, name, "b") { (button) } } }
    };
    let scopes = [OverrideScope::Node(NodeId::new(name)), OverrideScope::Cluster];
    let overrides = status.overrides.iter().filter(|override_| scopes.iter().any(|scope| override_.has_scope(scope)));
    let content = html! {
        (page_header_with_icon(icon_name, &title, details))
        .notes {
            @for problem in overview.problems.iter().filter(|problem| problem.node.as_deref() == Some(name)) {
                p { (icon("warn")) " " (render_backticks_as_code(&problem.what)) "." }
            }
            @for override_ in overrides { (override_note(ctx, override_)) }
        }
        .half {
            .stack {
                (services_section(ctx, name, &services))
                (events::recent_events(ctx, events, &EventQuery::for_node(name)))
            }
            .stack { (facts_section(ctx, node)) (links_section(ctx, node)) (fencing_section(ctx, node)) }
        }
    };
    Ok(Page::new(&title, "/", content))
}

/// The links to the actions that make sense for a node in its present state, the most urgent first.
pub(super) fn action_links(ctx: PageContext<'_>, name: &str, class: &str) -> Vec<Markup> {
    let CachedStatus { status, state, .. } = ctx.cached_status;
    let Some(node) = status.nodes.iter().find(|node| node.name == name) else { return Vec::new() };
    let may_be_on = !matches!(node.membership, MembershipView::Absent | MembershipView::Fenced | MembershipView::Left);
    let mut operations = Vec::new();
    if is_lost(node) && may_be_on {
        operations.push(Operation::ConfirmOff { node: name.to_owned(), boot: None });
    }
    let scope = OverrideScope::Node(NodeId::new(name));
    for (kind, beginning_operation) in [
        (OverrideKind::Drain, Operation::Drain { node: name.to_owned() }),
        (OverrideKind::Maintenance, Operation::Maintenance { node: Some(name.to_owned()), resource: None }),
    ] {
        match state.overrides.values().find(|override_| override_.scope == scope && override_.kind == kind) {
            Some(override_) => operations.extend(operation_that_ends_override(override_)),
            None if node.role != Some(NodeRole::Witness) => operations.push(beginning_operation),
            None => {}
        }
    }
    let mut links: Vec<Markup> = operations.into_iter().map(|operation| ctx.operation_link(class, operation)).collect();
    if may_be_on {
        let href = ConsoleAction::Fence { node: name.to_owned() }.link();
        links.push(html! { a class=(class) href=(href) { "Fence " (name) "…" } });
    }
    links
}

pub(super) fn what_if_link(name: &str) -> Markup {
    let node_label = component_label(&ClusterComponent::Node(name.into()));
    html! { a href=(link("/what-if", &[("lost", node_label)])) { "What if " (name) " fails?" } }
}

/// The addresses with which a node has joined, or else those in its manifest.
pub(super) fn addresses<'a>(CachedStatus { state, .. }: &'a CachedStatus, name: &str) -> &'a [IpAddr] {
    if let Some(member) = state.nodes.get(name) {
        return &member.addresses;
    }
    state.spec().and_then(|spec| spec.nodes.get(name)).map_or(&[], |node| node.addresses.as_slice())
}

fn icon_and_title(
    CachedStatus { status, overview, .. }: &CachedStatus,
    node: &NodeView,
    services: &[(&MapRow, Mark)],
) -> (&'static str, String) {
    let column = overview.map.nodes.iter().find(|column| column.name == node.name);
    let running_count = services.iter().filter(|(_, mark)| mark.serves()).count();
    let runs = format!("runs {}", count_of(running_count, "service"));
    let (icon_name, state) = match node.membership {
        MembershipView::Absent => ("held", "has never joined".to_owned()),
        MembershipView::Joining => ("start", "is joining".to_owned()),
        MembershipView::Left => ("held", "has left the cluster".to_owned()),
        MembershipView::Fenced => ("fail", "is fenced".to_owned()),
        MembershipView::Suspect => ("fail", "is lost".to_owned()),
        MembershipView::Other => ("warn", "is in an unknown state".to_owned()),
        MembershipView::Online if is_lost(node) => ("fail", "does not respond".to_owned()),
        MembershipView::Online if status.leader.is_none() => ("warn", "responds, but there is no quorum".to_owned()),
        MembershipView::Online => match column {
            Some(column) if column.maintenance => ("held", format!("is in maintenance and {runs}")),
            Some(column) if column.drained && running_count == 0 => ("held", "is drained".to_owned()),
            Some(column) if column.drained => ("held", format!("is being drained and still {runs}")),
            Some(_) => ("run", format!("is online and {runs}")),
            None => ("run", "is online".to_owned()),
        },
    };
    (icon_name, format!("{} {state}", node.name))
}

fn membership_label(membership: MembershipView) -> &'static str {
    match membership {
        MembershipView::Absent => "Absent",
        MembershipView::Joining => "Joining",
        MembershipView::Online => "Member",
        MembershipView::Suspect => "Suspect",
        MembershipView::Fenced => "Fenced",
        MembershipView::Left => "Stopped",
        MembershipView::Other => "Unknown",
    }
}

fn role_label(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Voter => "voter",
        NodeRole::Agent => "agent (no vote)",
        NodeRole::Witness => "witness (runs no services)",
        NodeRole::Remote => "remote node",
    }
}

fn services_section(ctx: PageContext<'_>, name: &str, services: &[(&MapRow, Mark)]) -> Markup {
    let body = html! {
        @if services.is_empty() { p.soft { "No service is running on " (name) "." } }
        table #services .facts {
            @for (row, mark) in services.iter().take(MAX_SERVICES_SHOWN) {
                tr {
                    th.long scope="row" { (icon(status_icon_name(*mark))) a href=(service_url(&row.name)) { (row.name) } }
                    td {
                        (mark.word())
                        @if *mark == Mark::Failed && let Some(ms) = row.failed_ms.get(name) {
                            " at " (ctx.time_element(*ms))
                        }
                    }
                    td.soft.long { (row.what) }
                }
            }
        }
        (hidden_item_count_note(services.len(), MAX_SERVICES_SHOWN))
    };
    section("Services", html! { a href=(link("/", &[("filter", name)])) { "Show on the cluster page" } }, body)
}

fn facts_section(ctx: PageContext<'_>, node: &NodeView) -> Markup {
    let CachedStatus { overview, state, .. } = ctx.cached_status;
    let columns = overview.map.nodes.iter().filter(|column| column.name == node.name);
    let definition = state.spec().and_then(|spec| spec.nodes.get(node.name.as_str()));
    let origin = state.spec().and_then(|spec| spec.origin(Kind::Node, &node.name)).map(ToString::to_string);
    let mut facts = Vec::new();
    if let Some(role) = node.role {
        facts.push(("Role", html! { (role_label(role)) @if node.leader { ", leader" } }));
    }
    facts.push(("Version", html! { (node.version.as_deref().unwrap_or("unknown")) }));
    if !node.notes.is_empty() {
        facts.push(("Notes", html! { @for note in &node.notes { p { (render_backticks_as_code(note)) } } }));
    }
    if let Some(definition) = definition.filter(|definition| !definition.labels.is_empty()) {
        facts.push(("Labels", html! { @for (key, value) in &definition.labels { p { (key) ": " (value) } } }));
    }
    let capacities: Vec<_> = columns.flat_map(|column| &column.capacities).collect();
    let capacity_list = html! {
        @for capacity in &capacities { p { (capacity.name) ": " (capacity.used) " of " (capacity.of) " reserved" } }
        @if capacities.is_empty() { span.soft { "not set" } }
    };
    facts.push(("Capacity", capacity_list));
    let table = html! {
        table #facts .facts.pairs { @for (label, value) in facts { tr { th scope="row" { (label) } td { (value) } } } }
    };
    section("Node", ctx.manifest_line_link(origin.as_deref()), table)
}

/// The links from the answering node to this one. For the answering node itself these are its links to all others.
fn links_section(ctx: PageContext<'_>, node: &NodeView) -> Markup {
    let status = &ctx.cached_status.status;
    let is_answering_node = node.name == status.node;
    let peers = status.nodes.iter().filter(|peer| is_answering_node || peer.name == node.name);
    let mut links: Vec<_> = peers.flat_map(|peer| &peer.links).collect();
    links.sort_by_key(|link| link.up);
    let own_addresses: Vec<String> = addresses(ctx.cached_status, &node.name).iter().map(ToString::to_string).collect();
    let body = html! {
        table #links .facts.pairs {
            tr { th scope="row" { "Addresses" } td { (own_addresses.join(", ")) } }
            @for link in links.iter().take(MAX_LIST_ITEMS_SHOWN) {
                tr {
                    th scope="row" { "Link " (link.link) @if is_answering_node { " to " (link.node) } }
                    td {
                        @match (link.up, link.last_heard_ms) {
                            (_, None) => { (icon("gone")) "no heartbeat yet" }
                            (true, Some(_)) => { (icon("run")) "up" }
                            (false, Some(silence_ms)) => {
                                (icon("fail")) "down since " (ctx.time_element(status.now_ms.saturating_sub(silence_ms)))
                            }
                        }
                        " " small { (link.address) }
                    }
                }
            }
        }
        (hidden_item_count_note(links.len(), MAX_LIST_ITEMS_SHOWN))
    };
    section("Network", html! { "as seen from " (status.node) }, body)
}

fn fencing_section(ctx: PageContext<'_>, node: &NodeView) -> Markup {
    let attempts = ctx.cached_status.status.fencing.iter().filter(|attempt| attempt.node == node.name);
    let body = html! {
        @if node.fencing.is_empty() { p.soft { (node.name) " has no fencing device." } }
        table #fencing .facts.pairs {
            @for level in &node.fencing { tr { th scope="row" { "Level " (level.level) } td { (fencing_level(ctx, level)) } } }
            @for attempt in attempts {
                tr { th scope="row" { (ctx.time_element(attempt.started_ms)) } td { (fencing_attempt(ctx, attempt)) } }
            }
        }
    };
    section("Fencing", html! {}, body)
}

fn fencing_level(ctx: PageContext<'_>, level: &LevelView) -> Markup {
    let devices = ctx.cached_status.status.devices.iter().filter(|device| level.devices.contains(&device.name));
    html! {
        p {
            (level.devices.join(", ")) ": "
            @match &level.trust {
                Some(trust) if trust.is_proven() => { "verified by a successful fence, " (ctx.time_element(trust.at_ms)) }
                Some(trust) => { "marked as verified by " (trust.by) ", " (ctx.time_element(trust.at_ms)) ": " (trust.reason) }
                None => { (icon("warn")) "never tested" }
            }
        }
        @for device in devices {
            @for fault in &device.failing {
                p {
                    (icon("warn")) (fault.node) " has been unable to use " (device.name)
                    " since " (ctx.time_element(fault.since_ms))
                    // The reason quotes the fence agent, whose output a viewer may not read.
                    @if ctx.may_act { ": " (fault.why) }
                }
            }
        }
    }
}

fn fencing_attempt(ctx: PageContext<'_>, attempt: &FencingView) -> Markup {
    let outcome = match attempt.outcome {
        AttemptOutcome::Open => "in progress",
        AttemptOutcome::Off => "succeeded",
        AttemptOutcome::Failed => "failed",
        AttemptOutcome::Unknown | AttemptOutcome::Other => "outcome unknown",
    };
    html! {
        "Fencing with " (attempt.devices.join(", ")) " from " (attempt.executor) ": " b { (outcome) }
        @if ctx.may_act && let Some(error) = &attempt.error { p { small { (error) } } }
    }
}
