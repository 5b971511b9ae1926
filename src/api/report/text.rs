//! Plans, durations and operations in plain words.

use crate::types::{EstimateBasis, EstimateView, Impact, Operation, PlanView, PlannedAction, TimedAction};
use hafen_model::Role;
use std::collections::BTreeSet;

/// How many names a clause has. It counts the others.
const MAX_NAMES_IN_CLAUSE: usize = 3;

/// `web` of `web:1`.
pub fn resource_of(instance: &str) -> &str {
    instance.split(':').next().unwrap_or_default()
}

/// `db`, `db and ip`, `db, ip and web`.
pub fn join_names(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// `db waits`, or `a, b, c and 2 more wait`. None without names.
pub fn names_with_verb(
    names: impl IntoIterator<Item = impl AsRef<str>>,
    singular: &str,
    plural: &str,
) -> Option<String> {
    let names: BTreeSet<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    let more = (names.len() > MAX_NAMES_IN_CLAUSE).then(|| format!("{} more", names.len() - MAX_NAMES_IN_CLAUSE));
    let shown_names: Vec<&str> =
        names.iter().map(String::as_str).take(MAX_NAMES_IN_CLAUSE).chain(more.as_deref()).collect();
    (!names.is_empty())
        .then(|| format!("{} {}", join_names(&shown_names), if names.len() == 1 { singular } else { plural }))
}

/// Rounded up, with a unit.
pub fn format_duration(ms: u64) -> String {
    match ms.div_ceil(1_000).max(1) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3_600)),
    }
}

/// `about 9 s`, or `up to 40 s` where it rests on time-outs.
pub fn format_estimate(estimate: EstimateView) -> String {
    format!(
        "{} {}",
        if estimate.basis == EstimateBasis::Measured { "about" } else { "up to" },
        format_duration(estimate.ms)
    )
}

/// The actions of a plan, each beginning when those before it have ended.
pub fn timed_actions(plan: &PlanView) -> Vec<TimedAction> {
    let mut actions: Vec<TimedAction> = Vec::new();
    for action in &plan.actions {
        let begins =
            action.after.iter().filter_map(|index| Some(actions.get(*index as usize)?.ends)).max().unwrap_or_default();
        let duration = action.takes.unwrap_or_default();
        let ends = EstimateView { ms: begins.ms + duration.ms, basis: begins.basis.max(duration.basis) };
        actions.push(TimedAction {
            object: action.object.clone(),
            does: action_phrase(action),
            begins_ms: begins.ms,
            ends,
        });
    }
    actions
}

fn action_phrase(action: &PlannedAction) -> String {
    let verb = match action.impact {
        Impact::Start => "starts on",
        Impact::Stop => "stops on",
        Impact::Restart => "restarts on",
        Impact::Reload => "reloads on",
        Impact::Move => "goes to",
        Impact::Migrate => "moves live to",
        Impact::Promote => "is promoted on",
        Impact::Demote => "is demoted on",
        Impact::Fence => return "is switched off".to_owned(),
    };
    format!("{verb} {}", action.node.as_deref().unwrap_or_default())
}

/// What the users of the services notice of a plan, the worst first.
pub fn describe_impact(plan: &PlanView) -> String {
    let temporary_outages = || plan.outages.iter().filter(|outage| outage.returns);
    let duration_text =
        temporary_outages().filter_map(|outage| outage.lasts).max().map_or("a while".to_owned(), format_estimate);
    let permanently_without = |role: Option<Role>| {
        let permanent_outages = plan.outages.iter().filter(move |outage| !outage.returns && outage.role == role);
        permanent_outages.map(|outage| &outage.object).chain(
            plan.unplaced.iter().filter(move |unplaced| unplaced.role == role).map(|unplaced| &unplaced.instance),
        )
    };
    let starts =
        timed_actions(plan).into_iter().zip(&plan.actions).filter(|(_, action)| action.impact == Impact::Start);
    let starts: Vec<TimedAction> = starts.map(|(timed, _)| timed).collect();
    let ready_in = format_estimate(starts.iter().map(|start| start.ends).max().unwrap_or_default());
    let fenced = plan.actions.iter().filter(|action| action.impact == Impact::Fence).map(|action| &action.object);
    let parts = [
        names_with_verb(fenced, "is switched off", "are switched off"),
        names_with_verb(permanently_without(None), "stays off", "stay off"),
        names_with_verb(
            permanently_without(Some(Role::Promoted)).map(|name| resource_of(name)),
            "is promoted nowhere",
            "are promoted nowhere",
        ),
        names_with_verb(temporary_outages().map(|outage| &outage.object), "is", "are")
            .map(|subject| format!("{subject} down for {duration_text}")),
        names_with_verb(starts.iter().map(|start| &start.object), "runs", "run")
            .map(|subject| format!("{subject} in {ready_in}")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "Nothing that runs is disturbed".to_owned() } else { parts.join("; ") }
}

/// What a button for an operation says, and the command that does the same.
pub fn label_and_command(operation: &Operation) -> (String, String) {
    let format_option = |name: &str, value: &Option<String>| {
        value.as_ref().map(|value| format!(" --{name} {value}")).unwrap_or_default()
    };
    let maintenance = |verb: &str, state: &str, node: &Option<String>, resource: &Option<String>| {
        let subject = node.as_deref().or(resource.as_deref()).unwrap_or("the cluster");
        (
            format!("{verb} maintenance of {subject}"),
            format!("maintenance {state}{}{}", format_option("node", node), format_option("resource", resource)),
        )
    };
    let (label, command) = match operation {
        Operation::Drain { node } => (format!("Drain {node}"), format!("drain {node}")),
        Operation::Undrain { node } => (format!("End the drain of {node}"), format!("undrain {node}")),
        Operation::Move { resource, to } => (format!("Move {resource} to {to}"), format!("move {resource} --to {to}")),
        Operation::Ban { resource, node } => {
            (format!("Keep {resource} off {node}"), format!("move {resource} --away-from {node}"))
        }
        Operation::Unmove { resource } => (format!("End the move of {resource}"), format!("move {resource} --clear")),
        Operation::Stop { resource } => (format!("Stop {resource}"), format!("stop {resource}")),
        Operation::Start { resource } => (format!("Start {resource}"), format!("start {resource}")),
        Operation::Maintenance { node, resource } => maintenance("Begin", "on", node, resource),
        Operation::EndMaintenance { node, resource } => maintenance("End", "off", node, resource),
        Operation::Cleanup { resource: None, node: None } => ("Forget all failures".into(), "cleanup --all".into()),
        Operation::Cleanup { resource: None, node: Some(node) } => {
            (format!("Forget the failures on {node}"), format!("cleanup --node {node}"))
        }
        Operation::Cleanup { resource: Some(resource), node } => {
            (format!("Try {resource} again"), format!("cleanup {resource}{}", format_option("node", node)))
        }
        Operation::Suspend => ("Suspend changes".into(), "suspend".into()),
        Operation::Resume => ("Allow changes again".into(), "resume".into()),
        Operation::Confirm { revision } => {
            ("Confirm the commit".into(), format!("confirm {:.8}", revision.as_deref().unwrap_or_default()))
        }
        Operation::Rollback => ("Go back to the last good commit".into(), "rollback".into()),
        Operation::ConfirmOff { node, .. } => {
            (format!("State that {node} is off"), format!("fence confirm {node} --reason 'unplugged it'"))
        }
        Operation::DestroyDisk { disk } => (format!("Destroy {disk}"), format!("vm disk destroy {disk}")),
        Operation::AcceptDisk { disk, node } => {
            (format!("Accept the copy of {disk} on {node}"), format!("vm disk accept {disk} --on {node}"))
        }
        Operation::AdoptDisk { disk } => (format!("Adopt {disk}"), format!("vm disk adopt {disk}")),
        Operation::Promote { resource, node, accept_loss } => {
            let option = if *accept_loss { " --accept-loss" } else { "" };
            (format!("Promote {resource} on {node}"), format!("promote {resource} --on {node}{option}"))
        }
        Operation::Rejoin { resource, node } => {
            (format!("Let {resource} on {node} rejoin"), format!("rejoin {resource} --on {node}"))
        }
        Operation::Acknowledge { about } => {
            ("Mark the alarms as seen".into(), format!("ack {}", about.as_deref().unwrap_or("--all")))
        }
    };
    (label, format!("hafen {}", command.trim_end()))
}

/// Splits `file:line:column` into file and line.
pub fn parse_location(location: &str) -> Option<(&str, u32)> {
    let mut parts = location.rsplitn(3, ':');
    let (column, line, file) = (parts.next()?, parts.next()?, parts.next()?);
    column.parse::<u32>().ok()?;
    Some((file, line.parse().ok()?))
}
