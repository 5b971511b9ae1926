//! Formats a plan: as text for people, and as a comment on a merge request.
//!
//! The functions do no I/O. The most important parts come where people look first. In a terminal that is the end of the
//! output, so the text lists the actions, then the outages, and the dangers last.

use crate::inspect::status;
use crate::print::changes::{self, Detail};
use crate::print::term;
use hafen_api::types::{EstimateBasis, EstimateView, Impact, OutageView, PlanView, PlannedAction};
use hafen_model::{Role, duration};
use std::time::Duration;

/// The maximum number of rows in one table of a merge request comment. GitHub accepts 65,536 characters per comment.
const MAX_MARKDOWN_TABLE_ROWS: usize = 100;

fn has_nothing_to_show(plan: &PlanView) -> bool {
    plan.is_empty()
        && plan.warnings.is_empty()
        && plan.dangers.is_empty()
        && plan.unplaced.is_empty()
        && plan.unknown_effects.is_empty()
}

/// The words after "plan" that say what the manifests were compared with.
fn describe_base(base_revision: Option<&str>) -> String {
    base_revision.map_or_else(|| "(first deployment)".to_owned(), |revision| format!("against {revision}"))
}

/// The plan as text for people.
pub fn format_text(plan: &PlanView, detail: Detail) -> String {
    let base_revision = plan.from.as_deref().map(status::short_revision);
    if has_nothing_to_show(plan) {
        return format!("nothing to do: no changes from {}\n", base_revision.unwrap_or("an empty cluster"));
    }
    let mut text = format!("plan {}\n", describe_base(base_revision));
    let action_rows: Vec<Vec<String>> =
        plan.actions.iter().enumerate().map(|(index, action)| action_row(index, action, detail)).collect();
    let outage_rows: Vec<Vec<String>> = plan.outages.iter().map(outage_row).collect();
    let sections = [
        ("changes", changes::format_text(&plan.changes, detail)),
        ("actions", term::format_table(&action_rows)),
        ("config files", changes::format_files(&plan.files, detail)),
        ("expected downtime", term::format_table(&outage_rows)),
        ("unchanged", term::format_table(&untouched_resource_rows(plan))),
    ];
    for (title, body) in sections {
        if !body.is_empty() {
            text += &format!("\n{}\n{body}", term::bold(title));
        }
    }
    if !(plan.unplaced.is_empty()
        && plan.dangers.is_empty()
        && plan.warnings.is_empty()
        && plan.skipped_checks.is_empty())
    {
        text.push('\n');
    }
    for check in &plan.skipped_checks {
        text += &format!("{}: {check}\n", term::style_progress("not checked"));
    }
    for unplaced in &plan.unplaced {
        let location = unplaced.at.as_ref().map(|location| term::dim(&format!("  {location}"))).unwrap_or_default();
        text += &format!("{}: {}{location}\n", term::style_error("problem"), unplaced.words());
    }
    for danger in &plan.dangers {
        text += &format!("{}: {danger}\n", term::style_error("unsafe"));
    }
    for warning in &plan.warnings {
        text += &format!("{}: {warning}\n", term::style_warning("warning"));
    }
    text
}

fn action_row(index: usize, action: &PlannedAction, detail: Detail) -> Vec<String> {
    let predecessors: Vec<String> = action.after.iter().map(|earlier| (earlier + 1).to_string()).collect();
    let predecessors = if predecessors.is_empty() {
        String::new()
    } else {
        term::dim(&format!("after step {}", predecessors.join(", ")))
    };
    let mut row = vec![
        (index + 1).to_string(),
        impact_label(action.impact),
        action.object.clone(),
        describe_action_nodes(action),
        action.takes.map(|estimate| format!("takes {}", format_estimate(estimate))).unwrap_or_default(),
        action.reason.clone(),
        predecessors,
    ];
    if detail == Detail::All {
        row.push(term::dim(action.at.as_deref().unwrap_or_default()));
    }
    row
}

fn describe_action_nodes(action: &PlannedAction) -> String {
    match (&action.from, &action.node) {
        (Some(from), Some(to)) => format!("{from} -> {to}"),
        (None, Some(node)) => format!("on {node}"),
        (Some(from), None) => format!("from {from}"),
        (None, None) => String::new(),
    }
}

fn impact_label(impact: Impact) -> String {
    match impact {
        Impact::Start => term::style_success("start"),
        Impact::Promote => term::style_success("promote"),
        Impact::Reload => term::style_progress("reload"),
        Impact::Migrate => term::style_progress("live-migrate"),
        Impact::Demote => term::style_warning("demote"),
        Impact::Move => term::style_warning("move"),
        Impact::Restart => term::style_warning("restart"),
        Impact::Stop => term::style_error("stop"),
        Impact::Fence => term::style_error("fence"),
        Impact::Other => term::style_warning("change"),
    }
}

/// Formats an estimated duration: `about 1.2s` if the duration was measured, `up to 40s` if only time-outs are known.
fn format_estimate(estimate: EstimateView) -> String {
    let time = format_rounded_duration(estimate.ms);
    match estimate.basis {
        EstimateBasis::Measured | EstimateBasis::Other => format!("about {time}"),
        EstimateBasis::TimeOut => format!("up to {time}"),
    }
}

/// Formats a duration, rounded up to about two significant digits. Estimates are not more precise than that.
fn format_rounded_duration(ms: u64) -> String {
    let step_ms = match ms {
        0..100 => 1,
        100..1_000 => 10,
        1_000..10_000 => 100,
        10_000..60_000 => 1_000,
        _ => 10_000,
    };
    let ms = ms.div_ceil(step_ms) * step_ms;
    match ms {
        1_000..10_000 if ms % 1_000 > 0 => format!("{}.{}s", ms / 1_000, ms % 1_000 / 100),
        _ => duration::format(Duration::from_millis(ms)),
    }
}

fn outage_row(outage: &OutageView) -> Vec<String> {
    let (duration_text, estimate_basis) = describe_outage(outage);
    let styled_duration =
        if outage.returns { term::style_warning(&duration_text) } else { term::style_error(&duration_text) };
    vec![
        outage_resource_label(outage),
        styled_duration,
        term::dim(estimate_basis),
        outage
            .at
            .as_ref()
            .map(|position| term::dim(&format!("{} is defined at {position}", outage.object)))
            .unwrap_or_default(),
    ]
}

fn outage_resource_label(outage: &OutageView) -> String {
    match outage.role {
        Some(Role::Promoted) => format!("{} (primary)", outage.object),
        Some(Role::Started | Role::Unpromoted) | None => outage.object.clone(),
    }
}

/// The duration of an outage, and what the estimate is based on.
fn describe_outage(outage: &OutageView) -> (String, &'static str) {
    if let Some(reason) = &outage.reason {
        return (reason.clone(), "");
    }
    if !outage.returns {
        return ("stays down".into(), "");
    }
    let Some(estimate) = outage.lasts else { return ("temporary".into(), "duration unknown") };
    let basis = match estimate.basis {
        EstimateBasis::Measured => "estimated from earlier runs",
        EstimateBasis::TimeOut => "worst case, from timeouts",
        EstimateBasis::Other => "estimated",
    };
    (format_estimate(estimate), basis)
}

fn untouched_resource_rows(plan: &PlanView) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for untouched in &plan.untouched {
        let location = term::dim(untouched.at.as_deref().unwrap_or_default());
        rows.push(vec![untouched.resource.clone(), untouched.reason.clone(), location]);
    }
    if plan.unchanged > 0 {
        let (singular, plural) =
            if rows.is_empty() { ("resource", "resources") } else { ("other resource", "other resources") };
        rows.push(vec![term::pluralize(plan.unchanged as usize, singular, plural)]);
    }
    rows
}

/// The plan as a comment on a merge request.
pub fn format_markdown(plan: &PlanView) -> String {
    let base_revision = plan.from.as_deref().map(|from| changes::markdown_code(status::short_revision(from)));
    let base = describe_base(base_revision.as_deref());
    if has_nothing_to_show(plan) {
        return format!("**hafen plan** {base}: nothing to do\n");
    }
    let mut text = format!("**hafen plan** {base}: {}\n", format_plan_summary(plan));
    if !plan.outages.is_empty() {
        let rows = plan.outages.iter().map(markdown_outage_row).collect();
        append_markdown_table(&mut text, &["service", "downtime", "basis", "at"], rows);
    }
    text += &changes::format_files_markdown(&plan.files);
    if !plan.actions.is_empty() {
        let rows = plan.actions.iter().enumerate().map(|(index, action)| markdown_action_row(index, action)).collect();
        append_markdown_table(&mut text, &["#", "action", "object", "node", "duration", "reason"], rows);
    }
    if !plan.changes.is_empty() {
        text += &format!("\n<details><summary>changes: {}</summary>\n\n", changes::format_summary(&plan.changes));
        let (shown, omitted) = plan.changes.split_at(plan.changes.len().min(MAX_MARKDOWN_TABLE_ROWS));
        text += &changes::format_markdown(shown);
        append_omitted_rows_note(&mut text, omitted.len());
        text += "\n</details>\n";
    }
    let notes = markdown_bullet_points(plan);
    if !notes.is_empty() {
        text.push('\n');
    }
    let (shown, omitted) = notes.split_at(notes.len().min(MAX_MARKDOWN_TABLE_ROWS));
    for note in shown {
        text += &format!("- {}\n", escape_markdown_cell(note));
    }
    append_omitted_rows_note(&mut text, omitted.len());
    if let Some(id) = &plan.id {
        text += &format!("\nplan `{id}`\n");
    }
    text
}

fn markdown_outage_row(outage: &OutageView) -> Vec<String> {
    let (duration_text, basis) = describe_outage(outage);
    vec![
        changes::markdown_code(&outage_resource_label(outage)),
        duration_text,
        basis.to_owned(),
        manifest_position_cell(outage.at.as_deref()),
    ]
}

fn markdown_action_row(index: usize, action: &PlannedAction) -> Vec<String> {
    vec![
        (index + 1).to_string(),
        anstream::adapter::strip_str(&impact_label(action.impact)).to_string(),
        changes::markdown_code(&action.object),
        describe_action_nodes(action),
        action.takes.map(format_estimate).unwrap_or_default(),
        escape_markdown_cell(&action.reason),
    ]
}

/// The bullet points that end a merge request comment, the most important first.
fn markdown_bullet_points(plan: &PlanView) -> Vec<String> {
    let mut bullet_points = Vec::new();
    for danger in &plan.dangers {
        bullet_points.push(format!("**unsafe**: {danger}"));
    }
    for unplaced in &plan.unplaced {
        bullet_points.push(format!("**cannot run**: {}", unplaced.words()));
    }
    for warning in &plan.warnings {
        bullet_points.push(format!("warning: {warning}"));
    }
    for check in &plan.skipped_checks {
        bullet_points.push(format!("not checked: {check}"));
    }
    for mut row in untouched_resource_rows(plan) {
        // The third cell is the position in the manifests.
        row.truncate(2);
        bullet_points.push(format!("unchanged: {}", row.join(": ")));
    }
    bullet_points
}

/// The summary of a plan: `3 actions, 2 outages, the longest up to 40s`.
fn format_plan_summary(plan: &PlanView) -> String {
    let mut parts = vec![term::pluralize(plan.actions.len(), "action", "actions")];
    if !plan.outages.is_empty() {
        parts.push(term::pluralize(plan.outages.len(), "outage", "outages"));
    }
    if let Some(longest) = plan.outages.iter().filter_map(|outage| outage.lasts).max_by_key(|estimate| estimate.ms) {
        parts.push(format!("longest: {}", format_estimate(longest)));
    }
    let permanent_outage_count = plan.outages.iter().filter(|outage| !outage.returns).count();
    if permanent_outage_count > 0 {
        parts.push(format!("{permanent_outage_count} permanent"));
    }
    parts.join(", ")
}

fn manifest_position_cell(location: Option<&str>) -> String {
    location.map(changes::markdown_code).unwrap_or_default()
}

fn escape_markdown_cell(text: &str) -> String {
    text.replace('|', "\\|").replace(['\n', '\r'], " ").replace('<', "&lt;")
}

fn append_markdown_table(text: &mut String, titles: &[&str], rows: Vec<Vec<String>>) {
    *text += &format!("\n| {} |\n|{}\n", titles.join(" | "), "---|".repeat(titles.len()));
    let (shown_rows, omitted_rows) = rows.split_at(rows.len().min(MAX_MARKDOWN_TABLE_ROWS));
    for row in shown_rows {
        *text += &format!("| {} |\n", row.join(" | "));
    }
    append_omitted_rows_note(text, omitted_rows.len());
}

fn append_omitted_rows_note(text: &mut String, count: usize) {
    if count > 0 {
        *text += &format!("\n… and {count} more\n");
    }
}
