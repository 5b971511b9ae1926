//! Plans, durations and operations in plain words.

use crate::types::{EstimateBasis, EstimateView, Impact, Operation, PlanView, PlannedAction, TimedAction};
use hafen_model::Role;
use std::collections::BTreeSet;

/// How many names a clause has. It counts the others.
const NAMED: usize = 3;

/// `web` of `web:1`.
pub fn resource_of(instance: &str) -> &str {
    instance.split(':').next().unwrap_or_default()
}

/// `db`, `db and ip`, `db, ip and web`.
pub fn list(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// `db waits`, or `a, b, c and 2 more wait`. None without names.
pub fn clause(names: impl IntoIterator<Item = impl AsRef<str>>, one: &str, many: &str) -> Option<String> {
    let names: BTreeSet<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    let more = (names.len() > NAMED).then(|| format!("{} more", names.len() - NAMED));
    let named: Vec<&str> = names.iter().map(String::as_str).take(NAMED).chain(more.as_deref()).collect();
    (!names.is_empty()).then(|| format!("{} {}", list(&named), if names.len() == 1 { one } else { many }))
}

/// Rounded up, with a unit.
pub fn span(ms: u64) -> String {
    match ms.div_ceil(1_000).max(1) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3_600)),
    }
}

/// `about 9 s`, or `up to 40 s` where it rests on time-outs.
pub fn about(estimate: EstimateView) -> String {
    format!("{} {}", if estimate.basis == EstimateBasis::Measured { "about" } else { "up to" }, span(estimate.ms))
}

/// The actions of a plan, each beginning when those before it have ended.
pub fn timed(plan: &PlanView) -> Vec<TimedAction> {
    let mut all: Vec<TimedAction> = Vec::new();
    for action in &plan.actions {
        let begins =
            action.after.iter().filter_map(|before| Some(all.get(*before as usize)?.ends)).max().unwrap_or_default();
        let takes = action.takes.unwrap_or_default();
        let ends = EstimateView { ms: begins.ms + takes.ms, basis: begins.basis.max(takes.basis) };
        all.push(TimedAction { object: action.object.clone(), does: does(action), begins_ms: begins.ms, ends });
    }
    all
}

fn does(action: &PlannedAction) -> String {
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
pub fn result(plan: &PlanView) -> String {
    let away = || plan.outages.iter().filter(|outage| outage.returns);
    let long = away().filter_map(|outage| outage.lasts).max().map_or("a while".to_owned(), about);
    let lacking = |role: Option<Role>| {
        let ended = plan.outages.iter().filter(move |outage| !outage.returns && outage.role == role);
        ended
            .map(|outage| &outage.object)
            .chain(plan.unplaced.iter().filter(move |one| one.role == role).map(|one| &one.instance))
    };
    let starts = timed(plan).into_iter().zip(&plan.actions).filter(|(_, action)| action.impact == Impact::Start);
    let starts: Vec<TimedAction> = starts.map(|(timed, _)| timed).collect();
    let soon = about(starts.iter().map(|start| start.ends).max().unwrap_or_default());
    let fenced = plan.actions.iter().filter(|action| action.impact == Impact::Fence).map(|action| &action.object);
    let parts = [
        clause(fenced, "is switched off", "are switched off"),
        clause(lacking(None), "stays off", "stay off"),
        clause(
            lacking(Some(Role::Promoted)).map(|name| resource_of(name)),
            "is promoted nowhere",
            "are promoted nowhere",
        ),
        clause(away().map(|outage| &outage.object), "is", "are").map(|who| format!("{who} down for {long}")),
        clause(starts.iter().map(|start| &start.object), "runs", "run").map(|who| format!("{who} in {soon}")),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "Nothing that runs is disturbed".to_owned() } else { parts.join("; ") }
}

/// What a button for an operation says, and the command that does the same.
pub fn named(operation: &Operation) -> (String, String) {
    let option = |name: &str, value: &Option<String>| {
        value.as_ref().map(|value| format!(" --{name} {value}")).unwrap_or_default()
    };
    let maintenance = |verb: &str, state: &str, node: &Option<String>, resource: &Option<String>| {
        let of = node.as_deref().or(resource.as_deref()).unwrap_or("the cluster");
        (
            format!("{verb} maintenance of {of}"),
            format!("maintenance {state}{}{}", option("node", node), option("resource", resource)),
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
            (format!("Try {resource} again"), format!("cleanup {resource}{}", option("node", node)))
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
pub fn line_of(at: &str) -> Option<(&str, u32)> {
    let mut parts = at.rsplitn(3, ':');
    let (column, line, file) = (parts.next()?, parts.next()?, parts.next()?);
    column.parse::<u32>().ok()?;
    Some((file, line.parse().ok()?))
}
