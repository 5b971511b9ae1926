//! The form of an act: its outage first, then the reason, the end and the command.

use super::frame::Page;
use super::parts::{SHOWN, link, plan, prose, refusal};
use hafen_api::report::sentences::named;
use hafen_api::transport::cache::Present;
use hafen_api::types::{MapRow, MapView, Mark, Operation, PlanView};
use hafen_api::{ApiError, ErrorCode};
use maud::html;
use serde::{Deserialize, Serialize};

const ENDS: [(&str, &str); 5] =
    [("15m", "15 minutes"), ("2h", "2 hours"), ("8h", "8 hours"), ("1d", "a day"), ("7d", "a week")];

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Act {
    Operate(Operation),
    Fence {
        fence: String,
    },
    /// Follows the commit again from which the cluster has returned.
    Retry {
        retry: String,
    },
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Wish {
    pub reason: String,
    pub until: String,
    pub force: bool,
    /// The id of the outlook that was shown.
    pub seen: String,
}

pub struct Outlook {
    pub plan: PlanView,
    pub stops: Vec<String>,
    pub id: String,
}

impl Act {
    pub fn link(&self) -> String {
        link("/act", self)
    }

    /// The act that takes this one back. Ask before this one is done.
    pub fn undo(&self, now: &Present, wish: &Wish) -> Option<Self> {
        let operation = match self.clone() {
            Self::Operate(operation) => operation,
            Self::Retry { .. } => return Some(Self::Operate(Operation::Rollback)),
            Self::Fence { .. } => return None,
        };
        Some(Self::Operate(match operation {
            Operation::Drain { node } => Operation::Undrain { node },
            Operation::Undrain { node } => Operation::Drain { node },
            Operation::Move { resource, .. } => match row_of(&now.overview.map, &resource).and_then(place_of) {
                Some(from) => Operation::Move { to: from.clone(), resource },
                None if wish.until.is_empty() => return None,
                None => Operation::Unmove { resource },
            },
            Operation::Ban { resource, .. } => Operation::Unmove { resource },
            Operation::Stop { resource } => Operation::Start { resource },
            Operation::Start { resource } => is_stopped(now, &resource).then_some(Operation::Stop { resource })?,
            Operation::Maintenance { node, resource } => Operation::EndMaintenance { node, resource },
            Operation::EndMaintenance { node, resource } => Operation::Maintenance { node, resource },
            Operation::Suspend => Operation::Resume,
            Operation::Resume => Operation::Suspend,
            Operation::Rollback => return now.state.tip().map(|tip| Self::Retry { retry: tip.to_string() }),
            Operation::Unmove { .. }
            | Operation::Cleanup { .. }
            | Operation::Confirm { .. }
            | Operation::ConfirmOff { .. }
            | Operation::DestroyDisk { .. }
            | Operation::AcceptDisk { .. }
            | Operation::AdoptDisk { .. }
            | Operation::Promote { .. }
            | Operation::Rejoin { .. }
            | Operation::Acknowledge { .. } => return None,
        }))
    }
}

/// Whether an operator has stopped this very resource, group or clone.
pub fn is_stopped(now: &Present, name: &str) -> bool {
    now.state
        .overrides
        .values()
        .filter_map(hafen_api::report::overview::end_of)
        .any(|end| end == Operation::Start { resource: name.to_owned() })
}

fn row_of<'a>(map: &'a MapView, name: &str) -> Option<&'a MapRow> {
    map.rows.iter().find(|row| row.name == name || row.moves_with == name)
}

/// Where the promoted copy is, or else the first.
fn place_of(row: &MapRow) -> Option<&String> {
    [Mark::Promoted, Mark::Runs]
        .iter()
        .find_map(|wanted| row.marks.iter().find(|(_, mark)| *mark == wanted))
        .map(|(node, _)| node)
}

fn goals<'a>(map: &'a MapView, row: &'a MapRow) -> impl Iterator<Item = &'a String> {
    let nodes = map.nodes.iter().filter(|node| !node.lost).map(|node| &node.name);
    nodes.filter(|node| Some(*node) != place_of(row) && row.homes.as_ref().is_none_or(|homes| homes.contains(node)))
}

/// The address of the form that moves a resource.
pub fn move_link(map: &MapView, row: &MapRow) -> Option<String> {
    Some(Act::Operate(Operation::Move { resource: row.moves_with.clone(), to: goals(map, row).next()?.clone() }).link())
}

pub fn page(now: &Present, act: &Act, wish: &Wish, outlook: &Result<Outlook, ApiError>, moved_on: bool) -> Page {
    use Operation::{Ban, ConfirmOff, Drain, Maintenance, Move, Stop, Suspend};
    let (label, command) = match act {
        Act::Operate(operation) => named(operation),
        Act::Fence { fence } => (format!("Switch {fence} off"), format!("hafen fence {fence}")),
        Act::Retry { retry } => {
            (format!("Follow {retry:.8} again"), "git commit --allow-empty -m again && git push -o allow-held".into())
        }
    };
    let can_force = matches!(act, Act::Operate(Drain { .. } | Move { .. } | Ban { .. } | Stop { .. }));
    let is_unsafe = wish.force || outlook.as_ref().is_err_and(|error| error.code == ErrorCode::Unsafe);
    let fixed: Vec<(String, String)> = serde_urlencoded::from_str(&link("", act)[1..]).unwrap_or_default();
    let map = &now.overview.map;
    let main = html! {
        form #act .plan.act method="post" action="/act" {
            h1 #act-is { (label) }
            div aria-live="polite" {
                @match outlook {
                    Ok(outlook) => {
                        @if moved_on { p.refused { "Nothing was done, because the plan has changed. Here is the new one." } }
                        (plan(&outlook.plan))
                        @for stop in outlook.stops.iter().take(SHOWN) { p.hint { (prose(stop)) } }
                        input type="hidden" name="seen" value=(outlook.id);
                    }
                    Err(error) => (refusal(error)),
                }
                @if let Act::Operate(ConfirmOff { node, .. }) = act {
                    p.refused { "If " (node) " still runs, its services will run twice, and may destroy their data." }
                }
            }
            @for (name, value) in fixed.iter().filter(|(name, _)| name != "to") { input type="hidden" name=(name) value=(value); }
            @if let Act::Operate(Move { resource, to }) = act {
                @let nodes: std::collections::BTreeSet<_> = row_of(map, resource).into_iter().flat_map(|row| goals(map, row)).chain([to]).collect();
                label { "To " select name="to" { @for node in nodes { option selected[node == to] { (node) } } } }
            }
            label { "Why " input name="reason" value=(wish.reason) required maxlength="200" placeholder="For whoever reads this at night"; }
            @if can_force || matches!(act, Act::Operate(Maintenance { .. } | Suspend)) {
                label {
                    "How long "
                    select name="until" {
                        option value="" { @if let Act::Operate(Move { .. }) = act { "until a failure or a rule moves it" } @else { "until somebody ends it" } }
                        @for (value, words) in ENDS { option value=(value) selected[wish.until == value] { "for " (words) } }
                    }
                }
            }
            label hidden[!(can_force && is_unsafe)] { input type="checkbox" name="force" value="true" checked[wish.force]; "Do it all the same" }
            p {
                @if outlook.is_ok() { code.cmd { (command) @if !wish.until.is_empty() { " --until " (wish.until) } @if wish.force { " --force" } } }
            }
            .row {
                button.b.main disabled[outlook.is_err()] { (label) }
                button.b.without-script formmethod="get" formnovalidate { "Plan again" }
                a.b.leave href="/" { "Leave it" }
                @if act.undo(now, wish).is_none() { small { "This cannot be undone." } }
            }
        }
    };
    Page::new(&label, "/", main)
}
