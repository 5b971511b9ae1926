//! The first page: the verdict, what to do, the evidence, and then the map.

use super::act::Act;
use super::days;
use super::evidence::Evidence;
use super::frame::Page;
use super::map::{Answer, MOST_COLUMNS, MOST_ROWS, Map};
use super::parts::{SHOWN, Sight, clock, edit_link, more, prose, section, sign, verdict};
use hafen_api::ApiError;
use hafen_api::report::history::Past;
use hafen_api::report::overview::end_of;
use hafen_api::report::sentences::{about, resource_of};
use hafen_api::transport::cache::Present;
use hafen_api::types::{Health, LossesView, MapRow, MembershipView, Operation, OverviewView, ProblemView, TrialView};
use hafen_model::OverrideId;
use hafen_state::Event;
use maud::{Markup, html};

/// Among so many events are enough that are news.
pub const EVENTS_READ: usize = 300;

/// Whether the last column of the map says what the loss of a node would do.
pub fn shows_losses(Present { status, overview, .. }: &Present) -> bool {
    let is_small = overview.map.rows.len() <= MOST_ROWS && overview.map.nodes.len() <= MOST_COLUMNS;
    is_small && status.leader.is_some() && status.causes.is_empty() && overview.under_way.is_empty()
}

pub fn page(
    sight: Sight<'_>,
    evidence: Option<&Evidence>,
    losses: Option<&LossesView>,
    events: &[Event],
    past: &Past,
) -> Page {
    let Present { status, overview, .. } = sight.now;
    let is_alone = status.health == Health::NoQuorum;
    let has_failed = overview.problems.first().is_some_and(|problem| problem.failed_on.is_some());
    let top = html! {
        (head(sight))
        @if is_alone { (alone(sight)) } @else {
            (notes(sight))
            .half {
                @if !overview.steps.is_empty() { (steps(sight)) } @else if !overview.under_way.is_empty() { (days::under_way(&overview.under_way)) }
                @if let Some(evidence) = evidence.filter(|_| has_failed) {
                    .stack { (evidence.words(sight, evidence.suspect())) (evidence.lines(sight, evidence.suspect())) }
                }
            }
        }
    };
    let is_of = |row: &MapRow, instance: &String| resource_of(instance) == row.name;
    let (question, answer): (_, Answer<'_>) = match losses {
        _ if is_alone => ("", &|_| None),
        Some(losses) => ("Back after a loss", &move |row| after_loss(losses, row)),
        None if !has_failed && !overview.under_way.is_empty() => ("Done in", &|row| {
            overview
                .under_way
                .iter()
                .filter(|action| is_of(row, &action.object))
                .map(|action| action.ends)
                .max()
                .map(about)
        }),
        None if !is_down(overview) => ("", &|_| None),
        None => ("Down since", &|row| {
            let cause = overview
                .problems
                .iter()
                .find(|cause| cause.instance.iter().chain(&cause.affects).any(|name| is_of(row, name)));
            Some(clock(cause?.since_ms?, status.now_ms))
        }),
    };
    let map = html! {
        @if is_alone { .head { h2 { "As it was last known" } small { (status.node) " cannot know what runs now" } } }
        (Map { view: &overview.map, look: sight.look, sight: (!is_alone).then_some(sight), question, answer }.html())
        @if sight.may_act && !is_alone { p.key { (sight.offer("", Operation::Maintenance { node: None, resource: None })) } }
    };
    let main = layout(top, map, days::strip(sight, past, None), days::events(sight, events.iter().rev()));
    Page {
        unfinished: losses.is_some_and(|losses| !losses.untried.is_empty()),
        ..Page::new(&overview.verdict, "/", main)
    }
}

/// The same page at an earlier moment, without what is only true now.
pub fn earlier(sight: Sight<'_>, past: &Past) -> Result<Page, ApiError> {
    let by_time =
        || past.moments().iter().rfind(|moment| Some(moment.at_ms) <= sight.look.time).or(past.moments().front());
    let index = sight.look.at.or_else(|| Some(by_time()?.index)).unwrap_or(0);
    let (then, place) = (past.overview(index, sight.now.overview.map.clone())?, past.place_of(index));
    let title = format!("As it was at {}", clock(then.at_ms, sight.now.status.now_ms));
    let top = verdict("held", &title, html! { p { (prose(&then.verdict)) } .row { a.b href="/" { "Back to now" } } });
    let map = Map { view: &then.map, look: sight.look, sight: None, question: "", answer: &|_| None }.html();
    let events = past.moments().range(..=place.unwrap_or(0)).flat_map(|moment| &moment.events).rev();
    Ok(Page::new(
        &title,
        "/",
        layout(top, map, days::strip(sight, past, place), days::events(sight, events.take(EVENTS_READ))),
    ))
}

/// Each part keeps its place in the tree, so that the line of time can be pulled while the rest changes.
fn layout(top: Markup, map: Markup, strip: Markup, events: Markup) -> Markup {
    html! { div { (top) } .two.below { div { div { (map) } (strip) } (events) } }
}

/// Whether a problem keeps a service from running.
fn is_down(overview: &OverviewView) -> bool {
    overview.problems.iter().any(|problem| problem.instance.is_some() || !problem.affects.is_empty())
}

fn head(sight: Sight<'_>) -> Markup {
    let Present { status, overview, .. } = sight.now;
    let mark = match status.health {
        Health::NoQuorum => "fail",
        _ if is_down(overview) => "fail",
        Health::Healthy => "well",
        Health::Converging => "start",
        Health::Unconfigured => "held",
        Health::Degraded => "warn",
    };
    let means = html! {
        @match (status.health, overview.problems.first()) {
            (Health::NoQuorum, _) => "It hears too few of the others to decide anything. They may go on without it.",
            (Health::Unconfigured, _) => { "Push them with git to " code { (status.node) ":/var/lib/hafen/repo.git" } "." }
            (_, Some(first)) => (problem(sight, first, overview.steps.is_empty() && overview.under_way.is_empty())),
            (_, None) => { (status.summary.split_once(": ").unwrap_or_default().1) "." @if overview.steps.is_empty() { " Nothing to do." } }
        }
    };
    verdict(mark, &overview.verdict, html! { p { (means) } })
}

fn problem(sight: Sight<'_>, problem: &ProblemView, with_next: bool) -> Markup {
    html! {
        @if let Some(since_ms) = problem.since_ms { "Since " b { (sight.time(since_ms)) } ": " }
        (prose(&problem.what)) "."
        @if let Some(next) = problem.next.as_ref().filter(|_| with_next) { " Next: " (prose(next)) }
        @if let Some(name) = problem.instance.as_deref().map(resource_of) { " " a href={ "/s/" (name) } { "All about " (name) } }
    }
}

/// The other problems, and what operators have asked for.
fn notes(sight: Sight<'_>) -> Markup {
    let Present { status, overview, state, .. } = sight.now;
    html! {
        .notes {
            @for other in overview.problems.iter().take(SHOWN).skip(1) { p { (sign("warn")) " " (problem(sight, other, true)) } }
            (more(overview.problems.len(), SHOWN))
            @for one in status.overrides.iter().take(SHOWN) {
                p {
                    (sign("held")) " " b { (one.scope) ": " (one.what) }
                    @if let Some(end_ms) = one.expires_ms { " until " (sight.time(end_ms)) }
                    ", by " (one.by) @if !one.reason.is_empty() { ": " (one.reason) } ". "
                    @if let Some(end) = state.overrides.get(&OverrideId(one.id)).and_then(end_of) { (sight.offer("", end)) }
                }
            }
            (more(status.overrides.len(), SHOWN))
            @if let (TrialView::On, Some(end_ms)) = (status.rollout.trial, status.rollout.until_ms) {
                p {
                    (sign("wait")) " The last commit is on trial until " (sight.time(end_ms)) ". "
                    (sight.offer("", Operation::Confirm { revision: status.target.as_ref().map(|target| target.revision.clone()) }))
                }
            }
        }
    }
}

fn steps(sight: Sight<'_>) -> Markup {
    html! {
        ol.steps aria-label="What to do" {
            @for (place, step) in sight.now.overview.steps.iter().enumerate() {
                @let to = step.operation.clone().map(|operation| Act::Operate(operation).link()).or(step.at.as_deref().map(edit_link));
                li {
                    @if sight.may_act { a.b.main[place == 0] href=[to] { (step.label) } } @else { b { (step.label) } }
                    p { @if place == 0 { b { (step.result) "." } } @else { (step.result) "." } small { code.cmd { (step.command) } } }
                }
            }
        }
    }
}

/// What to do without a quorum.
fn alone(sight: Sight<'_>) -> Markup {
    let Present { status, state, .. } = sight.now;
    let others = || status.nodes.iter().filter(|node| node.name != status.node && status.voters.contains(&node.name));
    let heard =
        status.nodes.iter().filter(|node| status.voters.contains(&node.name) && node.is_heard(&status.node)).count();
    let silent = others()
        .filter(|node| node.membership == MembershipView::Online && !node.is_heard(&status.node))
        .find_map(|node| {
            let member = state.nodes.get(node.name.as_str())?;
            Some((&node.name, std::net::SocketAddr::new(*member.addresses.first()?, member.port)))
        });
    let links = html! {
        table.facts {
            @for node in others() {
                tr {
                    th scope="row" { (node.name) }
                    td { @for link in &node.links { p { (sign(if link.up { "run" } else { "gone" })) (link.address) @if !link.up { " is silent" } } } }
                    td.num { @if let Some(ms) = node.last_known_ms { "since " (sight.time(ms)) } }
                }
            }
        }
    };
    html! {
        .half {
            ol.steps aria-label="What to do" {
                @if let Some((name, address)) = silent {
                    li { a.b.main href={ "https://" (address) "/" } { "Ask " (name) } p { "It may know more." small { code.cmd { "ssh " (name) " hafen status" } } } }
                }
                li {
                    b { "Nobody answers?" }
                    p { "Look at power, cables and switches. " (status.node) " goes on as soon as it hears a majority." small { code.cmd { "journalctl -u hafen" } } }
                }
                li {
                    b { "All gone for good?" }
                    p { "One node can go on alone. That can destroy data, so only the command line does it." small { code.cmd { "hafen recover --help" } } }
                }
            }
            (section(&format!("{} hears {heard} of {} votes", status.node, status.voters.len()), html! { (status.voters.len() / 2 + 1) " are needed" }, links))
        }
    }
}

fn after_loss(losses: &LossesView, row: &MapRow) -> Option<String> {
    let of_nodes = || losses.losses.iter().filter(|loss| loss.part.starts_with("node "));
    if of_nodes().any(|loss| loss.homeless.iter().any(|one| one.resource == row.name)) {
        return Some("never".to_owned());
    }
    of_nodes().filter_map(|loss| *loss.outages.get(&row.name)?).max().map(about)
}
