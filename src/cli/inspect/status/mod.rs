//! `hafen status`: prints the health of the cluster in one line, then the details, failures first.

use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::Client;
use hafen_api::types::{
    AttemptOutcome, DeviceFault, DeviceView, FencingView, Health, MembershipView, NodeView, ResourceView, StatusView,
    TrialView, Verdict, WebhookView,
};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

/// The time between two updates of `--watch`.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// Show the status of the cluster
///
/// Exits 0 if the cluster is healthy or about to become healthy, 1 if it is degraded, 106 if it has no quorum.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen status
  hafen status -w
  hafen status --revision 3f2a91c
  hafen status --export state.json")]
pub struct StatusArgs {
    /// Show the status again every second
    #[arg(short, long)]
    watch: bool,
    /// Only answer whether this commit is the target: exit 0 if it is, 1 if not
    #[arg(long, value_name = "REV", conflicts_with_all = ["watch", "export"])]
    revision: Option<String>,
    /// Write the state of the cluster to a file, without secrets: for `plan`, `diff` and `why` on another machine, and
    /// for bug reports
    #[arg(long, value_name = "FILE", conflicts_with = "watch")]
    export: Option<PathBuf>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &StatusArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    if let Some(file) = &args.export {
        let bytes = client.bytes("/v1/export").await?;
        std::fs::write(file, bytes).map_err(|error| {
            CliError::new(CliErrorKind::CouldNotTell, format!("failed to write `{}`: {error}", file.display()))
        })?;
        return Ok(Exit::Ok);
    }
    if args.watch {
        return watch(&client, args.format.output).await;
    }
    let status: StatusView = client.get("/v1/status", &[]).await?;
    if let Some(revision) = &args.revision {
        return report_revision(&status, revision);
    }
    print_status(&status, args.format.output)?;
    Ok(exit_for_health(status.health))
}

fn print_status(status: &StatusView, format: OutputFormat) -> Result<(), CliError> {
    match format {
        OutputFormat::Json => term::print_json(status),
        OutputFormat::Text => term::print(&format_text(status)),
    }
}

/// Shows the status again and again until interrupted. If the daemon cannot be reached, shows the error and tries
/// again.
async fn watch(client: &Client, format: OutputFormat) -> Result<Exit, CliError> {
    let clear_screen = if std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
    loop {
        match client.get::<StatusView>("/v1/status", &[]).await {
            Ok(status) => {
                term::print(clear_screen)?;
                print_status(&status, format)?;
            }
            Err(error) => term::print(&format!("{clear_screen}{}\n", CliError::from(error).render()))?,
        }
        tokio::time::sleep(REDRAW_INTERVAL).await;
    }
}

fn report_revision(status: &StatusView, revision: &str) -> Result<Exit, CliError> {
    let Some(target) = &status.target else {
        term::print("no: no revision was accepted yet\n")?;
        return Ok(Exit::No);
    };
    if revision.len() >= 4 && target.revision.starts_with(revision) {
        term::print(&format!(
            "yes: {} is the target, accepted {} from {}\n",
            short_revision(&target.revision),
            term::format_time(target.accepted_ms),
            target.by
        ))?;
        return Ok(Exit::Ok);
    }
    if let Some(held_commit) =
        status.rollout.held.iter().find(|held_commit| revision.len() >= 4 && held_commit.revision.starts_with(revision))
    {
        let time = term::format_time(held_commit.at_ms);
        term::print(&format!(
            "no: the cluster returned from {} {time}: {}\n",
            short_revision(&held_commit.revision),
            held_commit.why
        ))?;
        return Ok(Exit::No);
    }
    term::print(&format!("no: the target is {}\n", short_revision(&target.revision)))?;
    Ok(Exit::No)
}

fn exit_for_health(health: Health) -> Exit {
    match health {
        Health::Healthy | Health::Converging | Health::Unconfigured => Exit::Ok,
        Health::Degraded => Exit::No,
        Health::NoQuorum => Exit::NoQuorum,
    }
}

pub fn short_revision(revision: &str) -> &str {
    revision.get(..10).unwrap_or(revision)
}

/// The complete status as styled text.
pub fn format_text(status: &StatusView) -> String {
    let mut text = verdict_line(status);
    text += &target_line(status);
    push_section(&mut text, "nodes", status.nodes.iter().map(|node| node_row(node, status)).collect());
    push_section(&mut text, "resources", status.resources.iter().map(|row| resource_row(row, status)).collect());
    push_section(
        &mut text,
        "last fencing",
        status.fencing.iter().take(1).map(|attempt| fencing_row(attempt, status.now_ms)).collect(),
    );
    push_section(&mut text, "fencing levels", fencing_level_rows(status));
    push_section(&mut text, "fencing devices", device_rows(status));
    push_section(&mut text, "guests", crate::operate::vm::status_notes(status).map(|note| vec![note]).collect());
    push_section(&mut text, "overrides", override_rows(status));
    let open_alarms = status.alarms.iter().filter(|alarm| alarm.over.is_none());
    let alarms = open_alarms
        .map(|alarm| vec![format!("{} ago", term::format_age(status.now_ms, alarm.at_ms)), alarm.text.clone()]);
    push_section(&mut text, "alarms", alarms.collect());
    push_section(
        &mut text,
        "webhooks",
        status.webhook.iter().flat_map(|webhook| webhook_row(webhook, status)).collect(),
    );
    // The first line of the status already names the first problem.
    let other_problems = status
        .problems
        .iter()
        .skip(usize::from(matches!(status.health, Health::Degraded)))
        .map(|problem| vec![problem.clone()])
        .collect();
    push_section(&mut text, "also wrong", other_problems);
    text
}

fn push_section(text: &mut String, title: &str, rows: Vec<Vec<String>>) {
    if !rows.is_empty() {
        *text += &format!("\n{}\n{}", term::bold(title), term::format_table(&rows));
    }
}

fn verdict_line(status: &StatusView) -> String {
    let cluster = status.cluster.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
    let line = match status.health {
        Health::Healthy => term::style_success(&status.summary),
        Health::Converging | Health::Unconfigured => term::style_progress(&status.summary),
        Health::Degraded => term::style_warning(&status.summary),
        Health::NoQuorum => term::style_error(&status.summary),
    };
    format!("{cluster}{line}\n")
}

fn target_line(status: &StatusView) -> String {
    let leader = status.leader.as_deref().unwrap_or("none");
    let generation = match status.generation {
        0 => String::new(),
        number => format!(", generation {number}"),
    };
    let viewpoint = format!("as {} sees it, leader {leader}{generation}", status.node);
    match &status.target {
        None => format!("{}\n", term::dim(&viewpoint)),
        Some(target) => format!(
            "target {} from {}{}, accepted {} ago{}; {}\n",
            short_revision(&target.revision),
            target.by,
            target.signature.as_ref().map(|signature| format!(", {}", signature.words())).unwrap_or_default(),
            term::format_age(status.now_ms, target.accepted_ms),
            describe_trial(status),
            term::dim(&viewpoint)
        ),
    }
}

/// Whether the target is on trial, and for how long. This text follows the time when the target was accepted.
fn describe_trial(status: &StatusView) -> String {
    let rollout = &status.rollout;
    match (rollout.trial, rollout.until_ms) {
        (TrialView::On | TrialView::Returned, Some(until)) => {
            let remaining = term::format_age(until, status.now_ms);
            let confirmation =
                if rollout.by.as_deref() == Some("Operator") { "`hafen confirm`" } else { "confirmed when healthy" };
            format!(", on trial for another {remaining} ({confirmation})")
        }
        (TrialView::Passed, _) => ", confirmed".to_owned(),
        (TrialView::Failed, _) => ", not confirmed in time".to_owned(),
        (TrialView::Off | TrialView::On | TrialView::Returned, _) => String::new(),
    }
}

fn node_row(node: &NodeView, status: &StatusView) -> Vec<String> {
    let membership_name = format!("{:?}", node.membership);
    let mut notes = node.notes.clone();
    let membership = match node.membership {
        MembershipView::Online | MembershipView::Joining if node.last_known_ms.is_some() => {
            notes.insert(0, format!("{membership_name}{}", staleness_suffix(node.last_known_ms, status)));
            term::style_warning("not heard")
        }
        MembershipView::Online => term::style_success(&membership_name),
        MembershipView::Joining => term::style_progress(&membership_name),
        MembershipView::Suspect | MembershipView::Fenced => term::style_error(&membership_name),
        MembershipView::Absent | MembershipView::Left => term::style_warning(&membership_name),
    };
    let links: Vec<String> = node
        .links
        .iter()
        .map(|link| match (link.up, link.last_heard_ms) {
            (true, _) => format!("{} up", link.address),
            (false, Some(ms)) => term::style_error(&format!("{} down for {}", link.address, term::format_age(ms, 0))),
            (false, None) => term::style_error(&format!("{} never up", link.address)),
        })
        .collect();
    if node.leader {
        notes.insert(0, "leader".into());
    }
    vec![
        node.name.clone(),
        node.role.map_or_else(|| "-".to_owned(), |role| format!("{role:?}")),
        membership,
        node.since_ms.map(|since| term::format_age(status.now_ms, since)).unwrap_or_default(),
        links.join(", "),
        notes.join(", "),
    ]
}

/// How old the knowledge about a node is. Empty if it is current.
fn staleness_suffix(last_known_ms: Option<u64>, status: &StatusView) -> String {
    last_known_ms.map(|at_ms| format!(" as of {} ago", term::format_age(status.now_ms, at_ms))).unwrap_or_default()
}

/// The word for a verdict, coloured.
pub fn verdict_label(verdict: Verdict) -> String {
    match verdict {
        Verdict::Keep => term::style_success("ok"),
        Verdict::Act => term::style_progress("acting"),
        Verdict::Wait => term::style_warning("waiting"),
        Verdict::Blocked => term::style_error("BLOCKED"),
    }
}

fn resource_row(row: &ResourceView, status: &StatusView) -> Vec<String> {
    let since = row.since_ms.filter(|_| row.phase.is_some() && row.last_known_ms.is_none());
    let is_silent = |name: &String| {
        let is_suspect = |node: &NodeView| &node.name == name && node.membership == MembershipView::Suspect;
        // The answering node knows what it runs itself.
        *name != status.node && status.nodes.iter().any(is_suspect)
    };
    let state = match (&row.phase, row.role) {
        // A silent node may still run the resource, so do not claim that it runs or that it does not.
        (Some(_), _) if row.last_known_ms.is_some() || row.node.as_ref().is_some_and(is_silent) => {
            let staleness =
                row.last_known_ms.map(|at_ms| format!(", as of {} ago", term::format_age(status.now_ms, at_ms)));
            format!("may run{}", staleness.unwrap_or_default())
        }
        (Some(phase), Some(role)) if phase == "Running" => role.to_string(),
        (Some(phase), _) => phase.clone(),
        (None, _) => "-".to_owned(),
    };
    let mut reason = match row.verdict.verdict {
        // A service that does not run, as an operator wants it, says who and until when.
        Verdict::Keep if row.phase.is_some() || row.verdict.reason == "as desired" => String::new(),
        Verdict::Keep | Verdict::Act | Verdict::Wait | Verdict::Blocked => row.verdict.reason.clone(),
    };
    if row.fail_count > 0 {
        let failures = format!("failed {} times: {}", row.fail_count, row.last_failure.as_deref().unwrap_or("unknown"));
        reason = if reason.is_empty() { failures } else { format!("{reason}; {failures}") };
    }
    vec![
        row.instance.clone(),
        row.node.clone().unwrap_or_else(|| "-".to_owned()),
        state,
        since.map(|since| term::format_age(status.now_ms, since)).unwrap_or_default(),
        match row.verdict.verdict {
            Verdict::Keep if row.last_known_ms.is_some() => term::style_warning("unknown"),
            verdict => verdict_label(verdict),
        },
        reason,
    ]
}

fn fencing_row(attempt: &FencingView, now_ms: u64) -> Vec<String> {
    let outcome = match attempt.outcome {
        AttemptOutcome::Open => term::style_progress("going on"),
        AttemptOutcome::Off => term::style_success("proven off"),
        AttemptOutcome::Failed => term::style_error("failed"),
        AttemptOutcome::Unknown => term::style_error("outcome unknown"),
    };
    let age = term::format_age(now_ms, attempt.ended_ms.unwrap_or(attempt.started_ms));
    let detail = format!("level {} ({}) by {}", attempt.level, attempt.devices.join(", "), attempt.executor);
    let error = attempt.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
    vec![attempt.node.clone(), format!("{outcome}{error}"), format!("{age} ago"), detail, attempt.reason.clone()]
}

/// One row for the fencing levels that were never tested. The other levels are grouped by who vouches for them, each
/// with the age of that statement.
fn fencing_level_rows(status: &StatusView) -> Vec<Vec<String>> {
    let mut untested = Vec::new();
    let mut trusted: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (node, level) in status.nodes.iter().flat_map(|node| node.fencing.iter().map(move |level| (node, level))) {
        let name = format!("{} level {}", node.name, level.level);
        let Some(trust) = &level.trust else {
            untested.push(name);
            continue;
        };
        let reason = if trust.reason.is_empty() { String::new() } else { format!(": {}", trust.reason) };
        let age = term::format_age(status.now_ms, trust.at_ms);
        trusted.entry(format!("by {}{reason}", trust.by)).or_default().push(format!("{name} {age} ago"));
    }
    let mut rows = Vec::new();
    if !untested.is_empty() {
        rows.push(vec![term::style_warning("never tested"), String::new(), untested.join(", ")]);
    }
    rows.extend(
        trusted
            .into_iter()
            .map(|(attribution, levels)| vec![term::style_success("trusted"), attribution, levels.join(", ")]),
    );
    rows
}

/// One row for each failure of a fencing device, and one row for all devices that work.
fn device_rows(status: &StatusView) -> Vec<Vec<String>> {
    let fault_rows = |device: &DeviceView| {
        let name = device.name.clone();
        let fault_row = move |fault: &DeviceFault| {
            let since = format!("for {}", term::format_age(status.now_ms, fault.since_ms));
            vec![term::style_error("FAILS"), format!("{name} on {}", fault.node), since, fault.why.clone()]
        };
        device.failing.iter().map(fault_row).collect::<Vec<_>>()
    };
    let mut rows: Vec<Vec<String>> = status.devices.iter().flat_map(fault_rows).collect();
    let works_from_this_node = |device: &&DeviceView| device.failing.iter().all(|fault| fault.node != status.node);
    let checked_devices = status.devices.iter().filter(works_from_this_node).filter_map(|device| {
        let age = term::format_age(status.now_ms, device.checked_ms?);
        Some(format!("{} {age} ago", device.name))
    });
    let checked_devices: Vec<String> = checked_devices.collect();
    if !checked_devices.is_empty() {
        rows.push(vec![term::style_success("ok"), format!("checked by {}", status.node), checked_devices.join(", ")]);
    }
    rows
}

/// Shows only refused webhooks: accepted ones need no attention.
fn webhook_row(webhook: &WebhookView, status: &StatusView) -> Option<Vec<String>> {
    let last_refusal = webhook.last_refusal.as_ref()?;
    let count = format!("{} of {} to {}", webhook.refused, webhook.refused + webhook.accepted, status.node);
    let age = format!("the last {} ago", term::format_age(status.now_ms, last_refusal.at_ms));
    Some(vec![term::style_warning("refused"), count, age, last_refusal.why.clone()])
}

fn override_rows(status: &StatusView) -> Vec<Vec<String>> {
    let override_row = |override_: &hafen_api::types::OverrideView| {
        let expiry = match override_.expires_ms {
            Some(expires_ms) => format!("ends in {}", term::format_age(expires_ms, status.now_ms)),
            None => "until cleared".to_owned(),
        };
        let reason = if override_.reason.is_empty() { String::new() } else { format!(": {}", override_.reason) };
        vec![
            term::style_warning(&override_.what),
            override_.scope.clone(),
            expiry,
            format!("by {}{reason}", override_.by),
        ]
    };
    status.overrides.iter().map(override_row).collect()
}

#[cfg(test)]
pub mod tests;
