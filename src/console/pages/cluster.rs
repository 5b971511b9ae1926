//! The start page: the state of the cluster, suggestions for the operator, the details of a failure, and a table of
//! what runs where.

use super::actions::step_url;
use super::failure_details::FailureDetails;
use super::layout::Page;
use super::map::{MAX_COLUMNS_BEFORE_COLLAPSING, MAX_ROWS_BEFORE_COLLAPSING, PlacementTable, TrailingTableColumn};
use super::widgets::{
    MAX_LIST_ITEMS_SHOWN, PageContext, PageQuery, format_time, hidden_item_count_note, icon, node_url, override_note,
    page_header_with_icon, render_backticks_as_code, section,
};
use super::{balancers, events, failover, timeline, what_if};
use hafen_api::ApiError;
use hafen_api::report::history::History;
use hafen_api::report::status::summary_details;
use hafen_api::report::text::{format_estimate, resource_of};
use hafen_api::transport::cache::CachedStatus;
use hafen_api::types::{
    ClusterComponent, Health, LossesView, MapRow, MembershipView, Operation, OverviewView, ProblemKind, ProblemView,
    TrialView,
};
use hafen_state::Event;
use maud::{Markup, html};

/// How many events are loaded for the start page. Minor events are filtered out later, so this is far more than the
/// page shows.
pub const MAX_EVENTS_LOADED_PER_PAGE: usize = 300;

/// Whether the placement table gets a column with each service's outage after the loss of a node. Only a small cluster
/// without an incident gets it.
pub fn should_show_simulated_outages(CachedStatus { status, overview, .. }: &CachedStatus) -> bool {
    let is_small = overview.map.rows.len() <= MAX_ROWS_BEFORE_COLLAPSING
        && overview.map.nodes.len() <= MAX_COLUMNS_BEFORE_COLLAPSING;
    // The simulation assumes that all links work.
    let has_lost_link = status
        .detected_problems
        .iter()
        .any(|problem| matches!(problem.kind, ProblemKind::LinksDown { .. } | ProblemKind::ClientLinkDown { .. }));
    let has_incident = has_lost_link || status.causes().next().is_some() || !overview.outages.is_empty();
    is_small && status.leader.is_some() && !has_incident && overview.under_way.is_empty()
}

pub fn cluster_page(
    ctx: PageContext<'_>,
    failure_details: Option<&FailureDetails>,
    losses: Option<&LossesView>,
    events: &[Event],
    history: &History,
) -> Page {
    let CachedStatus { status, overview, .. } = ctx.cached_status;
    let lacks_quorum = status.health == Health::NoQuorum;
    let shown_failure_details = if is_worst_problem_failed_action(overview) { failure_details } else { None };
    let top_section = html! {
        div.outage[lacks_quorum || !overview.outages.is_empty()] { (headline(ctx)) }
        @if lacks_quorum { (no_quorum_advice(ctx)) } @else {
            (notes_below_headline(ctx))
            @if overview.steps.is_empty() && !overview.under_way.is_empty() {
                (failover::failover_timeline(ctx, events))
            }
            .half {
                @if !overview.steps.is_empty() { (suggested_steps_list(ctx)) }
                @if let Some(details) = shown_failure_details {
                    @let likely_cause_word = details.likely_cause_word();
                    .stack {
                        (details.agent_output_section(ctx, likely_cause_word)) (details.manifest_section(ctx, likely_cause_word))
                    }
                }
            }
        }
    };
    let extra_column = extra_column(ctx, losses);
    let action_context = if lacks_quorum { None } else { Some(ctx) };
    let placement_table = html! {
        @if lacks_quorum {
            .head { h2 { "Last known state" } small { "may be out of date: " (status.node) " has no quorum" } }
        }
        (PlacementTable { view: &overview.map, query: ctx.query, action_context, extra_column }.html())
        (nodes_outside_placement_table(ctx))
        (balancers::summaries(status))
        @if let Some(pair) = &status.pair { p.key #pair { "Pair: " (pair.summary) } }
        @if ctx.may_act && !lacks_quorum {
            p.key { (ctx.operation_link("", Operation::Maintenance { node: None, resource: None })) }
        }
    };
    let content = arrange_start_page(
        top_section,
        placement_table,
        timeline::timeline(ctx, history, None),
        html! {
            @if let Some(losses) = losses { (what_if::next_failure_section(losses)) }
            (events::recent_events(ctx, events.iter().rev(), &events::EventQuery::default()))
        },
    );
    Page {
        announcement_key: overview.verdict_without_estimate.clone(),
        has_pending_results: losses.is_some_and(|losses| !losses.untried.is_empty()),
        ..Page::new(&overview.verdict, "/", content)
    }
}

/// Links to the nodes that have no column in the placement table, such as witnesses.
fn nodes_outside_placement_table(ctx: PageContext<'_>) -> Markup {
    let CachedStatus { status, overview, .. } = ctx.cached_status;
    let mut nodes = status.nodes.iter().collect::<Vec<_>>();
    nodes.retain(|node| overview.map.nodes.iter().all(|column| column.name != node.name));
    html! {
        @if !nodes.is_empty() {
            p.key { "Nodes that run no services:" @for node in nodes { a href=(node_url(&node.name)) { (node.name) } } }
        }
    }
}

/// Chooses the last column of the placement table. Depending on the cluster's state, it shows each service's outage
/// after a node loss, the time until its actions finish, or since when it is down.
fn extra_column<'a>(ctx: PageContext<'a>, losses: Option<&'a LossesView>) -> Option<TrailingTableColumn<'a>> {
    let CachedStatus { status, overview, .. } = ctx.cached_status;
    if status.health == Health::NoQuorum {
        None
    } else if let Some(losses) = losses {
        Some(TrailingTableColumn::new("Failover time", move |row| outage_after_node_loss(losses, row)))
    } else if !is_worst_problem_failed_action(overview) && !overview.under_way.is_empty() {
        Some(TrailingTableColumn::new("Time left", move |row| time_until_actions_finish(overview, row)))
    } else if overview.map.rows.iter().any(|row| down_since_ms(overview, row).is_some()) {
        Some(TrailingTableColumn::new("Down since", move |row| {
            Some(format_time(down_since_ms(overview, row)?, status.now_ms))
        }))
    } else {
        None
    }
}

/// Whether the cluster's worst problem is a failed action of a resource agent, such as a failed start.
fn is_worst_problem_failed_action(overview: &OverviewView) -> bool {
    overview.problems.first().is_some_and(|problem| problem.failed_on.is_some())
}

/// How long the pending actions of a service will take.
fn time_until_actions_finish(overview: &OverviewView, row: &MapRow) -> Option<String> {
    let actions = overview.under_way.iter().filter(|action| resource_of(&action.object) == row.name);
    actions.map(|action| action.ends).max().map(format_estimate)
}

/// Since when a service is down: the start time of the worst problem that affects it. None if it is up, even
/// though one of its replicas may be lost.
fn down_since_ms(overview: &OverviewView, row: &MapRow) -> Option<u64> {
    if row.is_up() {
        return None;
    }
    for problem in &overview.problems {
        if problem.instance.iter().chain(&problem.affects).any(|instance| resource_of(instance) == row.name) {
            return problem.since_ms;
        }
    }
    None
}

/// The start page as it was at an earlier time. It shows no problems and no actions, because the history does not
/// record them.
pub fn historical_page(ctx: PageContext<'_>, history: &History) -> Result<Page, ApiError> {
    let index = requested_log_index(ctx.query, history);
    let past_overview = history.overview_at(index, ctx.cached_status.overview.map.clone())?;
    let delta_position = history.delta_position_of_log_index(index);
    let title = format!("Cluster state at {}", format_time(past_overview.at_ms, ctx.cached_status.status.now_ms));
    let top_section = page_header_with_icon(
        "held",
        &title,
        html! { p { (render_backticks_as_code(&past_overview.verdict)) } .row { a.b href="/" { "Back to now" } } },
    );
    let placement_table =
        PlacementTable { view: &past_overview.map, query: ctx.query, action_context: None, extra_column: None }.html();
    let events = history.deltas().range(..=delta_position.unwrap_or(0)).flat_map(|delta| &delta.events).rev();
    Ok(Page::new(
        &title,
        "/",
        arrange_start_page(
            top_section,
            placement_table,
            timeline::timeline(ctx, history, delta_position),
            events::recent_events(ctx, events.take(MAX_EVENTS_LOADED_PER_PAGE), &events::EventQuery::default()),
        ),
    ))
}

/// The log entry that a query names, directly or by a time. A time before the history selects its first entry.
fn requested_log_index(query: &PageQuery, history: &History) -> u64 {
    if let Some(index) = query.log_index {
        return index;
    }
    let deltas = history.deltas();
    let delta = deltas.iter().rfind(|delta| Some(delta.at_ms) <= query.time_ms).or(deltas.front());
    delta.map_or(0, |delta| delta.index)
}

/// Arranges the parts of the start page. The current and the historical page have the same element tree, so that an
/// update does not replace the timeline's slider while it is dragged.
fn arrange_start_page(top_section: Markup, placement_table: Markup, timeline: Markup, sidebar: Markup) -> Markup {
    html! { div { (top_section) } .two.below { div { div { (placement_table) } (timeline) } .stack { (sidebar) } } }
}

/// Whether a problem keeps a service from running.
fn has_service_down(overview: &OverviewView) -> bool {
    !overview.outages.is_empty()
        || overview.problems.iter().any(|problem| problem.instance.is_some() || !problem.affects.is_empty())
}

fn headline(ctx: PageContext<'_>) -> Markup {
    let CachedStatus { status, overview, .. } = ctx.cached_status;
    let icon_name = match status.health {
        Health::NoQuorum => "fail",
        _ if has_service_down(overview) => "fail",
        Health::Healthy => "well",
        Health::Converging => "start",
        Health::Unconfigured => "held",
        Health::Degraded | Health::Other => "warn",
    };
    // Leave the suggested command out of the headline if the page lists suggestions or pending actions below it. The
    // same advice would otherwise appear twice.
    let has_details = !overview.steps.is_empty() || !overview.under_way.is_empty();
    let next_step =
        if has_details { None } else { overview.problems.first().and_then(|problem| problem.next.as_deref()) };
    let explanation = html! {
        @match (status.health, overview.problems.first()) {
            (Health::NoQuorum, Some(problem)) if lacks_leader_only(ctx) => (problem_text(ctx, problem, None)),
            (Health::NoQuorum, _) => {
                "Too few voters respond to " (status.node) ". The other nodes may still have a quorum."
            }
            (Health::Unconfigured, _) => {
                "Push your manifests with git to " code { (status.node) ":/var/lib/hafen/repo.git" } "."
            }
            (_, Some(first_problem)) => {
                @let what = overview.verdict_detail.as_ref().unwrap_or(&first_problem.what).clone();
                (problem_text(ctx, &ProblemView { what, ..first_problem.clone() }, next_step))
            }
            (_, None) => {
                (summary_details(status)) "."
                @if overview.steps.is_empty() && overview.warnings.is_empty() { " No action is needed." }
            }
        }
    };
    page_header_with_icon(icon_name, &overview.verdict, html! { p { (explanation) } })
}

fn problem_text(ctx: PageContext<'_>, problem: &ProblemView, next_step: Option<&str>) -> Markup {
    html! {
        @if let Some(since_ms) = problem.since_ms { "Since " b { (ctx.time_element(since_ms)) } ": " }
        @if !problem.what.is_empty() { (render_backticks_as_code(&problem.what)) "." }
        @if let Some(next_step) = next_step { " Next: " (render_backticks_as_code(next_step)) }
        @if let Some(name) = problem.instance.as_deref().map(resource_of) {
            " " a href={ "/s/" (name) } { "Details of " (name) }
        }
        @if let Some(name) = &problem.node { " " a href=(node_url(name)) { "Details of " (name) } }
    }
}

/// The notes below the headline: all problems but the worst one, the warnings, the overrides, and the trial of the target.
fn notes_below_headline(ctx: PageContext<'_>) -> Markup {
    let CachedStatus { status, overview, .. } = ctx.cached_status;
    html! {
        .notes {
            @for other_problem in overview.problems.iter().take(MAX_LIST_ITEMS_SHOWN).skip(1) {
                p { (icon("warn")) " " (problem_text(ctx, other_problem, other_problem.next.as_deref())) }
            }
            (hidden_item_count_note(overview.problems.len(), MAX_LIST_ITEMS_SHOWN))
            @for warning in overview.warnings.iter().take(MAX_LIST_ITEMS_SHOWN) {
                p { (icon("warn")) " Warning: " (problem_text(ctx, warning, warning.next.as_deref())) }
            }
            (hidden_item_count_note(overview.warnings.len(), MAX_LIST_ITEMS_SHOWN))
            @for override_ in status.overrides.iter().take(MAX_LIST_ITEMS_SHOWN) { (override_note(ctx, override_)) }
            (hidden_item_count_note(status.overrides.len(), MAX_LIST_ITEMS_SHOWN))
            @if let (TrialView::On, Some(end_ms)) = (status.rollout.trial, status.rollout.until_ms) {
                (trial_note(ctx, end_ms))
            }
        }
    }
}

/// With `by: Health`, a confirmation by hand would only cut the verification short.
fn trial_note(ctx: PageContext<'_>, end_ms: u64) -> Markup {
    let status = &ctx.cached_status.status;
    let revision = status.target.as_ref().map(|target| target.revision.clone());
    html! {
        p {
            (icon("wait")) " The deployed revision is being verified. It is rolled back unless it is "
            @if status.rollout.awaits_operator() {
                "confirmed by " (ctx.time_element(end_ms)) ". " (ctx.operation_link("", Operation::Confirm { revision }))
            } @else {
                "healthy by " (ctx.time_element(end_ms)) "."
            }
        }
    }
}

pub(super) fn suggested_steps_list(ctx: PageContext<'_>) -> Markup {
    html! {
        ol.steps aria-label="What to do" {
            @for (index, step) in ctx.cached_status.overview.steps.iter().enumerate() {
                @let href = step_url(step);
                li {
                    @if ctx.may_act { a.b.main[index == 0] href=[href] { (step.label) } } @else { b { (step.label) } }
                    p {
                        @let result = render_backticks_as_code(&step.result);
                        @if index == 0 { b { (result) "." } } @else { (result) "." }
                        small { code.cmd { (step.command) } }
                    }
                }
            }
        }
    }
}

/// Whether this node has no leader for another reason than silent voters. Cables and `hafen recover` do not help then.
fn lacks_leader_only(ctx: PageContext<'_>) -> bool {
    ctx.cached_status.status.detected_problems.first().is_some_and(|problem| problem.kind.explains_lost_quorum())
}

fn missing_leader_step(ctx: PageContext<'_>) -> Markup {
    let next_step = ctx.cached_status.overview.problems.first().and_then(|problem| problem.next.as_deref());
    html! {
        ol.steps #no-leader aria-label="What to do" {
            @if let Some(next_step) = next_step { li { b { "Next" } p { (render_backticks_as_code(next_step)) } } }
        }
    }
}

/// Renders the advice for an operator when this node has no quorum.
fn no_quorum_advice(ctx: PageContext<'_>) -> Markup {
    let CachedStatus { status, state, .. } = ctx.cached_status;
    let other_voters =
        status.nodes.iter().filter(|node| node.name != status.node && status.voters.contains(&node.name));
    let heard_voter_count =
        status.nodes.iter().filter(|node| status.voters.contains(&node.name) && node.is_heard(&status.node)).count();
    let silent_voter = other_voters
        .clone()
        .filter(|node| node.membership == MembershipView::Online && !node.is_heard(&status.node))
        .find_map(|node| {
            let member = state.nodes.get(node.name.as_str())?;
            Some((&node.name, std::net::SocketAddr::new(*member.addresses.first()?, member.port)))
        });
    let link_status_table = html! {
        table.facts {
            @for node in other_voters {
                tr {
                    th scope="row" { (node.name) }
                    td {
                        @for link in &node.links {
                            p {
                                (icon(if link.up { "run" } else { "gone" })) (link.address)
                                @if !link.up { " does not respond" }
                            }
                        }
                    }
                    td.num { @if let Some(ms) = node.last_known_ms { "since " (ctx.time_element(ms)) } }
                }
            }
        }
    };
    html! {
        .half {
            @if lacks_leader_only(ctx) { (missing_leader_step(ctx)) }
            @else { ol.steps aria-label="What to do" {
                @if let Some((name, address)) = silent_voter {
                    li {
                        a.b.main href={ "https://" (address) "/" } { "Open the console of " (name) }
                        p {
                            (name) " may still have a quorum."
                            small { code.cmd { "ssh " (name) " hafen status" } }
                        }
                    }
                }
                li {
                    b { "No other node responds?" }
                    p {
                        "Check power, cables and switches. "
                        (status.node) " regains the quorum as soon as it reaches a majority of the voters."
                        small { code.cmd { "journalctl -u hafen" } }
                    }
                }
                li {
                    b { "Other nodes permanently lost?" }
                    p {
                        "One node can continue alone. This can destroy data, so it needs the command line."
                        small { code.cmd { "hafen recover --help" } }
                    }
                }
            } }
            @let title = format!("{} reaches {heard_voter_count} of {} voters", status.node, status.voters.len());
            (section(&title, html! { "a quorum needs " (status.voters.len() / 2 + 1) }, link_status_table))
        }
    }
}

/// The longest outage of a service after the loss of any one node.
fn outage_after_node_loss(losses: &LossesView, row: &MapRow) -> Option<String> {
    let node_losses: Vec<_> =
        losses.losses.iter().filter(|loss| matches!(loss.component(), Some(ClusterComponent::Node(_)))).collect();
    if node_losses.iter().any(|loss| loss.homeless.iter().any(|unplaced| unplaced.resource == row.name)) {
        return Some("stays down".to_owned());
    }
    node_losses.iter().filter_map(|loss| *loss.outages.get(&row.name)?).max().map(format_estimate)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_api::types::Mark;

    #[test]
    fn a_service_that_has_only_lost_a_replica_is_not_down() {
        let problem = ProblemView { since_ms: Some(7), affects: vec!["db:1".into()], ..ProblemView::default() };
        let overview = OverviewView { problems: vec![problem], ..OverviewView::default() };
        let down_since_with = |mark_on_n1| {
            let marks = [("n1".into(), mark_on_n1), ("n2".into(), Mark::Gone)].into();
            down_since_ms(&overview, &MapRow { name: "db".into(), promotable: true, marks, ..MapRow::default() })
        };
        assert_eq!([Mark::Promoted, Mark::Runs, Mark::Waits].map(down_since_with), [None, Some(7), Some(7)]);
    }
}
