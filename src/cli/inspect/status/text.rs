//! Formats a status as text: a summary, and then one table for each section.

use super::short_revision;
use crate::print::{balancers, problems, term};
use hafen_api::types::{
    AttemptOutcome, FencingView, Health, JobResultView, JobView, LinkView, MembershipView, NodeView, OverrideView,
    ResourceView, StatusView, TrialView, TrustView, Verdict, VerdictView,
};
use hafen_model::compat::split_quoted_output;
use std::collections::BTreeMap;

/// The cells of one line of a table.
type Row = Vec<String>;

/// The complete status as styled text.
pub fn format_text(status: &StatusView) -> String {
    let mut text = format_summary(status) + &target_commit_line(status) + &format_sections(status);
    let remaining_problems = format_problems(status, usize::from(status.health == Health::Degraded));
    if !remaining_problems.is_empty() {
        text += &format!("\n{}\n{remaining_problems}", term::bold("other problems"));
    }
    text
}

/// The status of one node or service. The summary of the cluster may be about something else, so it is left out.
pub(super) fn format_narrowed_text(status: &StatusView) -> String {
    let mut text = if status.health == Health::NoQuorum { format_summary(status) } else { String::new() };
    text += &target_commit_line(status);
    if !status.problems.is_empty() {
        text += &format!("\n{}\n{}", term::bold("problems"), format_problems(status, 0));
    }
    text + &format_sections(status)
}

fn format_sections(status: &StatusView) -> String {
    let last_fencing = status.fencing.first().map(|attempt| fencing_attempt_rows(attempt, status));
    let sections: [(&str, Vec<Row>); 14] = [
        ("nodes", status.nodes.iter().map(|node| node_row(node, status)).collect()),
        ("resources", status.resources.iter().map(|row| resource_row(row, status)).collect()),
        ("updates", status.updates.iter().map(|update| vec![update.clone.clone(), update.summary()]).collect()),
        ("last fencing", last_fencing.unwrap_or_default()),
        ("fencing levels", fencing_level_rows(status)),
        ("fencing devices", device_rows(status)),
        ("replication", status.replication.iter().map(|view| vec![view.resource.clone(), view.summary()]).collect()),
        ("jobs", status.jobs.iter().map(|job| job_row(job, status.now_ms)).collect()),
        ("volumes", volume_rows(status)),
        ("virtual machines", guest_rows(status)),
        ("overrides", status.overrides.iter().map(|override_| override_row(override_, status.now_ms)).collect()),
        ("alarms", alarm_rows(status)),
        ("warnings", status.warnings.iter().map(|warning| vec![warning.clone()]).collect()),
        ("webhooks", Vec::from_iter(refused_webhooks_row(status))),
    ];
    let mut text = String::new();
    if let Some(pair) = &status.pair {
        text += &format!("pair: {}\n", pair.summary);
    }
    for balancer in &status.balancers {
        text += &format!("\n{}", balancers::format_balancer(balancer));
    }
    for (title, rows) in sections {
        if !rows.is_empty() {
            text += &format!("\n{}\n{}", term::bold(title), term::format_table(&rows));
        }
    }
    text
}

/// The health of the cluster. If it is degraded, the worst problem follows.
fn format_summary(status: &StatusView) -> String {
    let cluster = status.cluster.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
    if status.health == Health::Degraded
        && let [worst_problem, other_problems @ ..] = status.problem_details.as_slice()
    {
        let line = term::style_warning(&format!("degraded: {}", problems::first_line(worst_problem)));
        let mut text = format!("{cluster}{line}\n{}", problems::format_details(worst_problem, "  "));
        if !other_problems.is_empty() {
            let count = term::pluralize(other_problems.len(), "other problem", "other problems");
            text += &format!("  See also {count} below\n");
        }
        return text;
    }
    let line = match status.health {
        Health::Healthy => term::style_success(&status.summary),
        Health::Converging | Health::Unconfigured => term::style_progress(&status.summary),
        Health::Degraded | Health::Other => term::style_warning(&status.summary),
        Health::NoQuorum => term::style_error(&status.summary),
    };
    if status.warnings.is_empty() {
        return format!("{cluster}{line}\n");
    }
    let warning_count = term::pluralize(status.warnings.len(), "warning", "warnings");
    format!("{cluster}{line}{}\n", term::style_warning(&format!("; {warning_count} below")))
}

/// The line after the summary: the target commit, and the node that reports this status.
fn target_commit_line(status: &StatusView) -> String {
    let mut reporter_text = match &status.leader {
        Some(leader) => format!("view from {}, leader {leader}", status.node),
        None => format!("view from {}, no leader", status.node),
    };
    if status.generation > 0 {
        reporter_text += &format!(", generation {}", status.generation);
    }
    let Some(target) = &status.target else { return format!("{}\n", term::dim(&reporter_text)) };
    let age = term::format_age(status.now_ms, target.accepted_ms);
    let verb =
        if status.rollout.trial == TrialView::Returned || status.rollout.tip.is_some() { "restored" } else { "pushed" };
    let mut parts = vec![format!("revision {}, {verb} by {} {age} ago", short_revision(&target.revision), target.by)];
    if let Some(signature) = &target.signature {
        parts.push(signature.words());
    }
    parts.extend(describe_commit_trial(status));
    format!("{} {}\n", parts.join(", "), term::dim(&format!("({reporter_text})")))
}

/// How long the target is still on trial, or how its trial ended. `None` if the target needs no confirmation.
fn describe_commit_trial(status: &StatusView) -> Option<String> {
    let rollout = &status.rollout;
    match rollout.trial {
        TrialView::Off | TrialView::Other => None,
        TrialView::On | TrialView::Returned if rollout.until_ms? <= status.now_ms && !rollout.needs_operator() => {
            Some("being verified: waits until the cluster is healthy".to_owned())
        }
        TrialView::On | TrialView::Returned => {
            let remaining_time = term::format_age(rollout.until_ms?, status.now_ms);
            let condition = if rollout.needs_operator() { "confirmed with `hafen confirm`" } else { "healthy" };
            // A revision that was restored by a rollback is never rolled back itself.
            if rollout.trial == TrialView::On && status.last_good.is_some() {
                Some(format!("being verified: rolled back unless {condition} within {remaining_time}"))
            } else {
                Some(format!("being verified: must be {condition} within {remaining_time}"))
            }
        }
        TrialView::Passed => Some("confirmed".to_owned()),
        TrialView::Failed => Some("not confirmed in time".to_owned()),
    }
}

fn node_row(node: &NodeView, status: &StatusView) -> Row {
    let membership_name = term::json_variant_name(node.membership);
    let mut notes = Vec::new();
    if node.leader {
        notes.push("leader".to_owned());
    }
    let mut since_ms = node.since_ms;
    let membership = match (node.membership, node.last_known_ms) {
        (MembershipView::Online | MembershipView::Joining, Some(last_known_ms)) => {
            since_ms = Some(last_known_ms);
            term::style_warning(if node.name == status.node { "waiting to join" } else { "no heartbeat" })
        }
        (MembershipView::Online, None) => term::style_success(&membership_name),
        (MembershipView::Joining, None) => term::style_progress(&membership_name),
        (MembershipView::Suspect | MembershipView::Fenced, _) => term::style_error(&membership_name),
        (MembershipView::Absent | MembershipView::Left | MembershipView::Other, _) => {
            term::style_warning(&membership_name)
        }
    };
    notes.extend(node.notes.iter().cloned());
    let links: Vec<String> = node.links.iter().map(describe_link).collect();
    vec![
        node.name.clone(),
        node.role.map_or_else(|| "not in the manifests".to_owned(), term::json_variant_name),
        membership,
        since_ms.map(|since_ms| format!("for {}", term::format_age(status.now_ms, since_ms))).unwrap_or_default(),
        links.join(", "),
        notes.join(", "),
    ]
}

fn describe_link(link: &LinkView) -> String {
    if link.up {
        return format!("{} up", link.address);
    }
    term::style_error(&match link.last_heard_ms {
        Some(silence_ms) => format!("{} down for {}", link.address, term::format_age(silence_ms, 0)),
        None => format!("{} never up", link.address),
    })
}

/// The planner's verdict on an instance with its reason, such as "BLOCKED: no eligible node: n1 is offline". The output
/// that the reason quotes is left out, because the instance's problem shows it.
pub fn describe_verdict(verdict: &VerdictView) -> String {
    let (reason, _) = split_quoted_output(&verdict.reason);
    let label = match verdict.verdict {
        // Only the stop of an operator has a step that ends it.
        Verdict::Keep if verdict.next.is_some() => return term::style_warning(reason),
        Verdict::Keep => term::style_success("ok"),
        Verdict::Act => term::style_progress("in progress"),
        Verdict::Wait | Verdict::Other => term::style_warning("pending"),
        Verdict::Blocked => term::style_error("BLOCKED"),
    };
    if reason.is_empty() { label } else { format!("{label}: {reason}") }
}

fn resource_row(row: &ResourceView, status: &StatusView) -> Row {
    let is_stale = row.last_known_ms.is_some();
    let age = match row.since_ms {
        // The time is that of the start, and not of the failure.
        Some(since_ms) if row.phase.is_some() && !is_stale && !row.has_failed() => {
            format!("for {}", term::format_age(status.now_ms, since_ms))
        }
        _ => String::new(),
    };
    // An instance that an operator stopped counts as settled, but has no phase. Its reason says who stopped it.
    let is_unremarkable = row.verdict.is_as_desired() || (row.is_settled() && row.phase.is_some());
    let verdict = if is_stale && row.is_settled() {
        term::style_warning("state unknown")
    } else if is_unremarkable {
        term::style_success("ok")
    } else {
        describe_verdict(&row.verdict)
    };
    vec![
        row.instance.clone(),
        row.node.clone().unwrap_or_else(|| "no node".to_owned()),
        describe_phase_or_role(row, status),
        age,
        verdict + &describe_past_failures(row),
    ]
}

/// The phase of an instance, or its role if it is running.
fn describe_phase_or_role(row: &ResourceView, status: &StatusView) -> String {
    let Some(phase) = &row.phase else {
        // An instance that is leaving a node has a second row for the node that it goes to.
        let is_leaving = status.resources.iter().any(|other| other.instance == row.instance && other.phase.is_some());
        return if is_leaving { "waiting to start here" } else { "Stopped" }.to_owned();
    };
    // The node's heartbeats are missing, so it is unknown whether the resource still runs there.
    if let Some(last_known_ms) = row.last_known_ms {
        return format!("last seen active {} ago", term::format_age(status.now_ms, last_known_ms));
    }
    if is_on_suspect_node(row, status) {
        return "may still be running".to_owned();
    }
    match row.role {
        Some(role) if row.is_running() => role.to_string(),
        _ => phase.clone(),
    }
}

/// Whether the instance is active on a suspect node. The node that reports this status is excluded even if it is
/// suspect, because it knows what it runs.
fn is_on_suspect_node(row: &ResourceView, status: &StatusView) -> bool {
    status.nodes.iter().any(|node| {
        node.membership == MembershipView::Suspect && node.name != status.node && row.is_active_on(&node.name)
    })
}

/// The failures from which an instance has recovered. A failure that still has an effect is listed as a problem.
fn describe_past_failures(row: &ResourceView) -> String {
    if row.fail_count == 0 || !row.is_settled() {
        return String::new();
    }
    let times = term::pluralize(row.fail_count as usize, "time", "times");
    match &row.last_failure {
        Some(failure) => format!("; failed {times} earlier (last: {})", split_quoted_output(failure).0),
        None => format!("; failed {times} earlier"),
    }
}

fn fencing_attempt_rows(attempt: &FencingView, status: &StatusView) -> Vec<Row> {
    let FencingView { node, level, executor, .. } = attempt;
    let outcome_label = match attempt.outcome {
        AttemptOutcome::Open => term::style_progress("fencing is still running; it began"),
        AttemptOutcome::Off => term::style_success("confirmed off"),
        AttemptOutcome::Failed => term::style_error("fencing failed"),
        AttemptOutcome::Unknown | AttemptOutcome::Other => term::style_error("fencing ended with an unknown outcome"),
    };
    let age = term::format_age(status.now_ms, attempt.ended_ms.unwrap_or(attempt.started_ms));
    let devices = attempt.devices.join(", ");
    let summary = format!("{outcome_label} {age} ago (level {level}, device {devices}, run from {executor})");
    let mut details = vec![format!("reason for fencing: {}", attempt.reason)];
    if let Some(error) = &attempt.error {
        details.push(format!("error: {error}"));
        if attempt.boot_ended {
            let is_off =
                status.nodes.iter().any(|view| view.name == *node && view.membership == MembershipView::Fenced);
            let event = if is_off { "was confirmed off" } else { "has rebooted" };
            details.push(format!("no retry is needed, because {node} {event} after this attempt"));
        }
    }
    let mut rows = vec![vec![node.clone(), summary]];
    rows.extend(details.into_iter().map(|detail| vec![String::new(), detail]));
    rows
}

/// The rows of the table "fencing levels". Nodes whose level is in the same state share a row.
fn fencing_level_rows(status: &StatusView) -> Vec<Row> {
    let mut nodes_by_level_and_state: BTreeMap<(u32, String), Vec<&str>> = BTreeMap::new();
    for node in &status.nodes {
        for level in &node.fencing {
            let state = describe_verification(level.trust.as_ref(), status.now_ms);
            nodes_by_level_and_state.entry((level.level, state)).or_default().push(&node.name);
        }
    }
    let mut rows = Vec::new();
    for ((level, state), nodes) in nodes_by_level_and_state {
        rows.push(vec![format!("fencing of {} (level {level})", nodes.join(", ")), state]);
    }
    rows
}

fn describe_verification(trust: Option<&TrustView>, now_ms: u64) -> String {
    let Some(trust) = trust else { return term::style_warning("never tested") };
    let age = term::format_age(now_ms, trust.at_ms);
    if trust.is_proven() {
        return format!("{} by a successful fence {age} ago", term::style_success("verified"));
    }
    format!("{} {age} ago {}", term::style_success("marked as verified"), attribution(&trust.by, &trust.reason))
}

/// Who did something and why, for a cell of a table: `by ann, reason "new disk"`.
fn attribution(by: &str, reason: &str) -> String {
    format!("by {}", hafen_model::reason::operator_and_reason(by, reason))
}

/// One row for each failure of a fencing device, and one for each device that the reporting node can use.
fn device_rows(status: &StatusView) -> Vec<Row> {
    let mut rows = Vec::new();
    for device in &status.devices {
        for fault in &device.failing {
            let age = term::format_age(status.now_ms, fault.since_ms);
            rows.push(vec![
                device.name.clone(),
                format!("{} (for {age}): {}", term::style_error(&format!("NOT USABLE from {}", fault.node)), fault.why),
            ]);
        }
        if let Some(checked_ms) = device.checked_ms
            && device.failing.iter().all(|fault| fault.node != status.node)
        {
            let age = term::format_age(status.now_ms, checked_ms);
            let state = term::style_success(&format!("answered a check from {}", status.node));
            rows.push(vec![device.name.clone(), format!("{state} {age} ago")]);
        }
    }
    rows
}

fn job_row(job: &JobView, now_ms: u64) -> Row {
    let last_run = match &job.last_run {
        Some(run) if run.result == JobResultView::Succeeded => {
            format!("last run {} ago {}", term::format_age(now_ms, run.started_ms), run.summary)
        }
        Some(run) => {
            term::style_warning(&format!("last run {} ago {}", term::format_age(now_ms, run.started_ms), run.summary))
        }
        None => "no run yet".to_owned(),
    };
    let next_run = match (&job.current_run, job.next_run_ms) {
        (Some(run), _) => format!("running on {} for {}", run.node, term::format_age(now_ms, run.started_ms)),
        (None, Some(time_ms)) if time_ms > now_ms => format!("next in {}", term::format_age(time_ms, now_ms)),
        (None, Some(_)) => "the next is due".to_owned(),
        (None, None) => "none is scheduled".to_owned(),
    };
    vec![job.resource.clone(), format!("{last_run}; {next_run}")]
}

fn volume_rows(status: &StatusView) -> Vec<Row> {
    let disks = status.disks.iter().filter(|disk| disk.volume.is_some() && disk.kept_since_ms.is_none());
    disks.map(|disk| vec![disk.guest.clone(), disk.words()]).collect()
}

/// The disks that are being written or synced, the guests with changes that need a restart, and the age of backups.
fn guest_rows(status: &StatusView) -> Vec<Row> {
    let mut rows = Vec::new();
    for disk in status
        .disks
        .iter()
        .filter(|disk| disk.volume.is_none() && (disk.filled.is_some() || disk.resync_percent.is_some()))
    {
        rows.push(vec![format!("{}: {}", disk.name, disk.words())]);
    }
    for guest in &status.guests {
        if let Some(changes) = &guest.awaits {
            rows.push(vec![format!("{} gets {changes} at its next start", guest.name)]);
        }
        if let Some(backup) = &guest.backup {
            rows.push(vec![format!(
                "{}: {}",
                guest.name,
                backup.words(|time_ms| term::format_age(status.now_ms, time_ms))
            )]);
        }
    }
    rows
}

fn override_row(override_: &OverrideView, now_ms: u64) -> Row {
    let expiry = match override_.expires_ms {
        Some(expires_ms) => format!("expires in {}", term::format_age(expires_ms, now_ms)),
        None => "does not expire".to_owned(),
    };
    vec![
        term::style_warning(&override_.what),
        override_.scope.clone(),
        format!("set {}", attribution(&override_.by, &override_.reason)),
        expiry,
    ]
}

/// The alarms that still need attention.
fn alarm_rows(status: &StatusView) -> Vec<Row> {
    let mut rows = Vec::new();
    for alarm in status.alarms.iter().filter(|alarm| alarm.over.is_none()) {
        rows.push(vec![format!("{} ago", term::format_age(status.now_ms, alarm.at_ms)), alarm.text.clone()]);
    }
    rows
}

/// The row about refused webhook requests. `None` if none was refused, because accepted requests need no attention.
fn refused_webhooks_row(status: &StatusView) -> Option<Row> {
    let webhook = status.webhook.as_ref()?;
    let last_refusal = webhook.last_refusal.as_ref()?;
    let refused_count_text =
        format!("{} of {} requests to {}", webhook.refused, webhook.refused + webhook.accepted, status.node);
    let age = format!("most recently {} ago", term::format_age(status.now_ms, last_refusal.at_ms));
    Some(vec![term::style_warning("refused"), refused_count_text, age, last_refusal.why.clone()])
}

/// The problems that the summary does not show.
fn format_problems(status: &StatusView, count_in_summary: usize) -> String {
    if let Some(remaining_problems @ [_, ..]) = status.problem_details.get(count_in_summary..) {
        return problems::format_list(remaining_problems);
    }
    // Older daemons send each problem only as one line.
    status.problems.iter().skip(count_in_summary).map(|problem| format!("  {problem}\n")).collect()
}
