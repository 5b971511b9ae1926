//! Formats a plan: as text for people, and as a comment on a merge request.
//!
//! Pure. The most important parts come where people look first. In text that is the end, where the terminal stops:
//! outages follow the actions, and dangers come last.

use crate::inspect::status;
use crate::print::changes::{self, Detail};
use crate::print::term;
use hafen_api::types::{EstimateBasis, EstimateView, Impact, OutageView, PlanView, PlannedAction};
use hafen_model::{Role, duration};
use std::time::Duration;

/// The most rows in one table of a comment. GitHub accepts 65,536 characters per comment.
const MOST_ROWS: usize = 100;

fn says_nothing(plan: &PlanView) -> bool {
    plan.is_empty() && plan.warnings.is_empty() && plan.dangers.is_empty() && plan.unplaced.is_empty()
}

/// The plan as text for people.
pub fn text(plan: &PlanView, detail: Detail) -> String {
    let against = plan.from.as_deref().map_or("nothing", status::short);
    if says_nothing(plan) {
        return format!("nothing to do: the same as {against}\n");
    }
    let mut text = format!("plan against {against}\n");
    let mut section = |title: &str, rows: String| {
        if !rows.is_empty() {
            text += &format!("\n{}\n{rows}", term::strong(title));
        }
    };
    section("changes", changes::text(&plan.changes, detail));
    let rows: Vec<Vec<String>> =
        plan.actions.iter().enumerate().map(|(place, a)| action_row(place, a, detail)).collect();
    section("actions", term::table(&rows));
    section("files", changes::files(&plan.files, detail));
    section("down for a while", term::table(&plan.outages.iter().map(outage_row).collect::<Vec<_>>()));
    section("left alone", term::table(&untouched(plan)));
    if !(plan.unplaced.is_empty() && plan.dangers.is_empty() && plan.warnings.is_empty()) {
        text.push('\n');
    }
    for unplaced in &plan.unplaced {
        let at = unplaced.at.as_ref().map(|at| term::faint(&format!("  {at}"))).unwrap_or_default();
        text += &format!("{}: {}{at}\n", term::bad("cannot be placed"), unplaced.words());
    }
    for danger in &plan.dangers {
        text += &format!("{}: {danger}\n", term::bad("unsafe"));
    }
    for warning in &plan.warnings {
        text += &format!("{}: {warning}\n", term::warn("warning"));
    }
    text
}

fn action_row(place: usize, action: &PlannedAction, detail: Detail) -> Vec<String> {
    let after: Vec<String> = action.after.iter().map(|earlier| (earlier + 1).to_string()).collect();
    let after = if after.is_empty() { String::new() } else { term::faint(&format!("after {}", after.join(", "))) };
    let mut row = vec![
        (place + 1).to_string(),
        impact(action.impact),
        action.object.clone(),
        place_words(action),
        action.takes.map(takes).unwrap_or_default(),
        action.reason.clone(),
        after,
    ];
    if detail == Detail::All {
        row.push(term::faint(action.at.as_deref().unwrap_or_default()));
    }
    row
}

fn place_words(action: &PlannedAction) -> String {
    match (&action.from, &action.node) {
        (Some(from), Some(to)) => format!("{from} -> {to}"),
        (None, Some(node)) => format!("on {node}"),
        (Some(from), None) => format!("from {from}"),
        (None, None) => String::new(),
    }
}

fn impact(impact: Impact) -> String {
    match impact {
        Impact::Start => term::good("start"),
        Impact::Promote => term::good("promote"),
        Impact::Reload => term::busy("reload"),
        Impact::Migrate => term::busy("live-migrate"),
        Impact::Demote => term::warn("demote"),
        Impact::Move => term::warn("move"),
        Impact::Restart => term::warn("restart"),
        Impact::Stop => term::bad("stop"),
        Impact::Fence => term::bad("fence"),
    }
}

/// `about 1.2s` if the duration was measured, `up to 40s` if only time-outs are known.
fn takes(estimate: EstimateView) -> String {
    let time = rounded(estimate.ms);
    match estimate.basis {
        EstimateBasis::Measured => format!("about {time}"),
        EstimateBasis::TimeOut => format!("up to {time}"),
    }
}

/// Rounds a duration to about two digits, because an estimate is not more exact.
fn rounded(ms: u64) -> String {
    let unit = match ms {
        0..100 => 1,
        100..1_000 => 10,
        1_000..10_000 => 100,
        10_000..60_000 => 1_000,
        _ => 10_000,
    };
    let ms = ms.div_ceil(unit) * unit;
    match ms {
        1_000..10_000 if ms % 1_000 > 0 => format!("{}.{}s", ms / 1_000, ms % 1_000 / 100),
        _ => duration::format(Duration::from_millis(ms)),
    }
}

fn outage_row(outage: &OutageView) -> Vec<String> {
    let (how_long, why) = outage_words(outage);
    let word = if outage.returns { term::warn(&how_long) } else { term::bad(&how_long) };
    vec![what(outage), word, term::faint(why), term::faint(outage.at.as_deref().unwrap_or_default())]
}

fn what(outage: &OutageView) -> String {
    match outage.role {
        Some(Role::Promoted) => format!("{}, promoted", outage.object),
        Some(Role::Started | Role::Unpromoted) | None => outage.object.clone(),
    }
}

/// The duration of an outage, and what the estimate is based on.
fn outage_words(outage: &OutageView) -> (String, &'static str) {
    match (outage.returns, outage.lasts) {
        (false, _) => ("stays down".into(), ""),
        (true, None) => ("for a while".into(), "how long is not known"),
        (true, Some(lasts)) => match lasts.basis {
            EstimateBasis::Measured => (takes(lasts), "as measured"),
            EstimateBasis::TimeOut => (takes(lasts), "by time-outs: not measured yet"),
        },
    }
}

fn untouched(plan: &PlanView) -> Vec<Vec<String>> {
    let row = |untouched: &hafen_api::types::Untouched| {
        let at = term::faint(untouched.at.as_deref().unwrap_or_default());
        vec![untouched.resource.clone(), untouched.reason.clone(), at]
    };
    let mut rows: Vec<Vec<String>> = plan.untouched.iter().map(row).collect();
    if plan.unchanged > 0 {
        let (one, many) = if rows.is_empty() { ("resource", "resources") } else { ("other", "others") };
        let were = if plan.unchanged == 1 { "as it was" } else { "as they were" };
        rows.push(vec![term::count(plan.unchanged as usize, one, many), were.into()]);
    }
    rows
}

/// The plan as a comment on a merge request.
pub fn markdown(plan: &PlanView) -> String {
    let against = plan.from.as_deref().map_or_else(|| "nothing".to_owned(), |from| changes::code(status::short(from)));
    if says_nothing(plan) {
        return format!("**hafen plan** against {against}: nothing to do\n");
    }
    let mut text = format!("**hafen plan** against {against}: {}\n", headline(plan));
    if !plan.outages.is_empty() {
        let rows = plan.outages.iter().map(|outage| {
            let (how_long, why) = outage_words(outage);
            vec![changes::code(&what(outage)), how_long, why.to_owned(), at(outage.at.as_deref())]
        });
        table(&mut text, &["down", "for", "", "at"], rows.collect());
    }
    text += &changes::files_markdown(&plan.files);
    if !plan.actions.is_empty() {
        let rows = plan.actions.iter().enumerate().map(|(place, action)| {
            vec![
                (place + 1).to_string(),
                anstream::adapter::strip_str(&impact(action.impact)).to_string(),
                changes::code(&action.object),
                place_words(action),
                action.takes.map(takes).unwrap_or_default(),
                cell(&action.reason),
            ]
        });
        table(&mut text, &["#", "action", "object", "where", "takes", "why"], rows.collect());
    }
    if !plan.changes.is_empty() {
        text += &format!("\n<details><summary>changes: {}</summary>\n\n", changes::summary(&plan.changes));
        let (shown, more) = plan.changes.split_at(plan.changes.len().min(MOST_ROWS));
        text += &changes::markdown(shown);
        left_out(&mut text, more.len());
        text += "\n</details>\n";
    }
    let left_alone = untouched(plan).into_iter().map(|row| format!("left alone: {}: {}", row[0], row[1]));
    let unplaced = plan.unplaced.iter().map(|unplaced| format!("**cannot be placed**: {}", unplaced.words()));
    let dangers = plan.dangers.iter().map(|danger| format!("**unsafe**: {danger}"));
    let warnings = plan.warnings.iter().map(|warning| format!("warning: {warning}"));
    let notes: Vec<String> = dangers.chain(unplaced).chain(warnings).chain(left_alone).collect();
    if !notes.is_empty() {
        text.push('\n');
    }
    let (shown, more) = notes.split_at(notes.len().min(MOST_ROWS));
    for note in shown {
        text += &format!("- {}\n", cell(note));
    }
    left_out(&mut text, more.len());
    if let Some(id) = &plan.id {
        text += &format!("\nplan `{id}`\n");
    }
    text
}

/// The summary of a plan: `3 actions, 2 outages, the longest up to 40s`.
fn headline(plan: &PlanView) -> String {
    let mut parts = vec![term::count(plan.actions.len(), "action", "actions")];
    if !plan.outages.is_empty() {
        parts.push(term::count(plan.outages.len(), "outage", "outages"));
    }
    if let Some(longest) = plan.outages.iter().filter_map(|outage| outage.lasts).max_by_key(|lasts| lasts.ms) {
        parts.push(format!("the longest {}", takes(longest)));
    }
    match plan.outages.iter().filter(|outage| !outage.returns).count() {
        0 => {}
        stay => parts.push(format!("{stay} for good")),
    }
    parts.join(", ")
}

fn at(at: Option<&str>) -> String {
    at.map(changes::code).unwrap_or_default()
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace(['\n', '\r'], " ").replace('<', "&lt;")
}

fn table(text: &mut String, titles: &[&str], rows: Vec<Vec<String>>) {
    *text += &format!("\n| {} |\n|{}\n", titles.join(" | "), "---|".repeat(titles.len()));
    let (shown, more) = rows.split_at(rows.len().min(MOST_ROWS));
    for row in shown {
        *text += &format!("| {} |\n", row.join(" | "));
    }
    left_out(text, more.len());
}

fn left_out(text: &mut String, count: usize) {
    if count > 0 {
        *text += &format!("\n… and {count} more\n");
    }
}
