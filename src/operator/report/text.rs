//! Plans, durations and operations in plain words.

pub use crate::types::compat::resource_of;
pub use hafen_model::text::names::{join_first_names, join_names};

use crate::types::{
    EstimateBasis, EstimateView, Impact, Operation, PlanView, PlannedAction, ResourceView, TimedAction,
};
use hafen_model::Role;
use hafen_state::Phase;
use std::collections::BTreeSet;

/// Like [`join_first_names`], with the matching form of a verb: `db waits`, or `a, b, c and 2 more wait`.
pub fn join_names_with_verb(
    names: impl IntoIterator<Item = impl AsRef<str>>,
    singular: &str,
    plural: &str,
) -> Option<String> {
    let names: BTreeSet<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    let verb = if names.len() == 1 { singular } else { plural };
    Some(format!("{} {verb}", join_first_names(&names)?))
}

/// Like [`join_names_with_verb`], for a phrase that is the same in singular and plural, such as "will be up".
pub(crate) fn join_names_with_phrase(names: impl IntoIterator<Item = impl AsRef<str>>, phrase: &str) -> Option<String> {
    join_names_with_verb(names, phrase, phrase)
}

/// A duration that is rounded up to seconds, minutes or hours.
pub fn format_duration(ms: u64) -> String {
    match ms.div_ceil(1_000).max(1) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3_600)),
    }
}

/// `about 9 s` for a measured estimate, or `up to 40 s` for one that is based on time-outs.
pub fn format_estimate(estimate: EstimateView) -> String {
    let duration = format_duration(estimate.ms);
    match estimate.basis {
        EstimateBasis::Measured | EstimateBasis::Other => format!("about {duration}"),
        EstimateBasis::TimeOut => format!("up to {duration}"),
    }
}

/// `in about 9 s` for a measured estimate, or `within 40 s` for one that is based on timeouts.
pub fn format_time_until(estimate: EstimateView) -> String {
    let duration = format_duration(estimate.ms);
    match estimate.basis {
        EstimateBasis::Measured | EstimateBasis::Other => format!("in about {duration}"),
        EstimateBasis::TimeOut => format!("within {duration}"),
    }
}

/// A clause such as "db will be down for about 9 s". None if there are no names.
pub(crate) fn describe_downtime(
    names: impl IntoIterator<Item = impl AsRef<str>>,
    duration: Option<EstimateView>,
) -> Option<String> {
    let names_with_verb = join_names_with_phrase(names, "will be")?;
    Some(match duration {
        Some(duration) => format!("{names_with_verb} down for {}", format_estimate(duration)),
        None => format!("{names_with_verb} down temporarily"),
    })
}

/// The actions of a plan with their estimated start and end. An action starts when all actions that it depends on have
/// ended.
pub fn actions_with_time_estimates(plan: &PlanView) -> Vec<TimedAction> {
    let mut actions: Vec<TimedAction> = Vec::new();
    for action in &plan.actions {
        let start_estimate =
            action.after.iter().filter_map(|index| Some(actions.get(*index as usize)?.ends)).max().unwrap_or_default();
        let duration = action.takes.unwrap_or_default();
        let end_estimate =
            EstimateView { ms: start_estimate.ms + duration.ms, basis: start_estimate.basis.max(duration.basis) };
        actions.push(TimedAction {
            object: action.object.clone(),
            does: action_phrase(action),
            begins_ms: start_estimate.ms,
            ends: end_estimate,
            after: action.after.clone(),
        });
    }
    actions
}

/// Those of the [`actions_with_time_estimates`] that have one of these impacts.
pub(crate) fn timed_actions_with_impact(plan: &PlanView, impacts: &[Impact]) -> Vec<TimedAction> {
    let actions = actions_with_time_estimates(plan).into_iter().zip(&plan.actions);
    actions.filter(|(_, action)| impacts.contains(&action.impact)).map(|(timed, _)| timed).collect()
}

fn action_phrase(action: &PlannedAction) -> String {
    let verb = match action.impact {
        Impact::Start => "starts on",
        Impact::Stop => "stops on",
        Impact::Restart => "restarts on",
        Impact::Reload => "reloads on",
        Impact::Move => "moves to",
        Impact::Migrate => "migrates live to",
        Impact::Promote => "is promoted on",
        Impact::Demote => "is demoted on",
        Impact::Other => "changes on",
        Impact::Fence => return "is fenced".to_owned(),
    };
    format!("{verb} {}", action.node.as_deref().unwrap_or_default())
}

/// Summarizes how a plan affects the users of the services, such as "db will be down for about 9 s". The worst effect
/// comes first.
pub fn describe_impact(plan: &PlanView) -> String {
    describe_impact_except(plan, &BTreeSet::new())
}

/// Like [`describe_impact`], but says nothing about the instances in `ignored`.
pub(crate) fn describe_impact_except(plan: &PlanView, ignored: &BTreeSet<&str>) -> String {
    let mut clauses = Vec::new();
    let fenced_nodes = plan.actions.iter().filter(|action| action.impact == Impact::Fence).map(|action| &action.object);
    clauses.extend(join_names_with_phrase(fenced_nodes, "will be fenced"));
    let mut staying_down = permanent_outages(plan, None, ignored);
    let stopping = plan.actions.iter().filter(|action| action.impact == Impact::Stop);
    let stopping: Vec<&str> = stopping.filter_map(|action| staying_down.take(action.object.as_str())).collect();
    let (replicas, services): (Vec<&str>, Vec<&str>) = stopping.iter().partition(|name| resource_of(name) != **name);
    clauses.extend(join_names_with_phrase(services, "will stop and stay down"));
    let lacks_node = plan.unplaced.iter().any(|unplaced| staying_down.contains(unplaced.instance.as_str()));
    let phrase = if lacks_node { "will stay down, because no node is eligible" } else { "will stay down" };
    clauses.extend(join_names_with_phrase(staying_down, phrase));
    clauses.extend(join_names_with_phrase(replicas, "will be stopped"));
    let unpromoted_resources = permanent_outages(plan, Some(Role::Promoted), ignored).into_iter().map(resource_of);
    clauses.extend(join_names_with_phrase(unpromoted_resources, "will have no primary"));

    let temporary_outages =
        plan.outages.iter().filter(|outage| outage.returns && !ignored.contains(outage.object.as_str()));
    let longest_outage = temporary_outages.clone().filter_map(|outage| outage.lasts).max();
    clauses.extend(describe_downtime(temporary_outages.map(|outage| &outage.object), longest_outage));

    let mut start_actions = timed_actions_with_impact(plan, &[Impact::Start]);
    start_actions.retain(|start| !ignored.contains(start.object.as_str()));
    let starting_instances = start_actions.iter().map(|start| &start.object);
    if let Some(starting_clause) = join_names_with_phrase(starting_instances, "will be up") {
        let time_until_started = start_actions.iter().map(|start| start.ends).max().unwrap_or_default();
        clauses.push(format!("{starting_clause} {}", format_time_until(time_until_started)));
    }
    if clauses.is_empty() { "No running service is interrupted".to_owned() } else { clauses.join("; ") }
}

/// The instances that will not run after a plan or, with `Role::Promoted`, that will not be promoted.
fn permanent_outages<'a>(plan: &'a PlanView, role: Option<Role>, ignored: &BTreeSet<&str>) -> BTreeSet<&'a str> {
    let outages = plan.outages.iter().filter(|outage| !outage.returns && outage.role == role);
    let unplaced = plan.unplaced.iter().filter(|unplaced| unplaced.role == role);
    let instances =
        outages.map(|outage| outage.object.as_str()).chain(unplaced.map(|unplaced| unplaced.instance.as_str()));
    instances.filter(|instance| !ignored.contains(instance)).collect()
}

/// The label of a button for an operation, and the command that does the same.
pub fn button_label_and_cli_command(operation: &Operation) -> (String, String) {
    let (label, command) = match operation {
        Operation::Drain { node } => (format!("Drain {node}"), format!("drain {node}")),
        Operation::Undrain { node } => (format!("Undrain {node}"), format!("undrain {node}")),
        Operation::Move { resource, to } => (format!("Move {resource} to {to}"), format!("move {resource} --to {to}")),
        Operation::Ban { resource, node } => {
            (format!("Move {resource} away from {node}"), format!("move {resource} --away-from {node}"))
        }
        Operation::Unmove { resource } => (format!("Clear the move of {resource}"), format!("move {resource} --clear")),
        Operation::Stop { resource } => (format!("Stop {resource}"), format!("stop {resource}")),
        Operation::Restart { resource } | Operation::RollingRestart { resource } => {
            (format!("Restart {resource}"), format!("restart {resource}"))
        }
        Operation::Start { resource } => (format!("Start {resource}"), format!("start {resource}")),
        Operation::Maintenance { node, resource } => (
            format!("Start maintenance of {}", maintenance_subject(node, resource)),
            format!("maintenance on{}{}", format_cli_option("node", node), format_cli_option("resource", resource)),
        ),
        Operation::EndMaintenance { node, resource } => (
            format!("End maintenance of {}", maintenance_subject(node, resource)),
            format!("maintenance off{}{}", format_cli_option("node", node), format_cli_option("resource", resource)),
        ),
        Operation::Cleanup { resource: None, node: None } => ("Clear all failures".into(), "cleanup --all".into()),
        Operation::Cleanup { resource: None, node: Some(node) } => {
            (format!("Clear the failures on {node}"), format!("cleanup --node {node}"))
        }
        Operation::Cleanup { resource: Some(resource), node } => (
            format!("Clear the failures of {resource}"),
            format!("cleanup {resource}{}", format_cli_option("node", node)),
        ),
        Operation::Suspend => ("Suspend deployments".into(), "suspend".into()),
        Operation::Resume => ("Resume deployments".into(), "resume".into()),
        Operation::Confirm { revision } => {
            ("Confirm the revision".into(), format!("confirm {:.8}", revision.as_deref().unwrap_or_default()))
        }
        Operation::Rollback => ("Roll back to the last good revision".into(), "rollback".into()),
        Operation::ConfirmOff { node, .. } => {
            (format!("Confirm that {node} is off"), format!("fence confirm {node} --reason 'unplugged it'"))
        }
        Operation::DestroyDisk { disk } => (format!("Destroy {disk}"), format!("disk destroy {disk}")),
        Operation::AcceptDisk { disk, node } => {
            (format!("Accept the copy of {disk} on {node}"), format!("disk accept {disk} --on {node}"))
        }
        Operation::RebootGuest { resource } => (format!("Reboot {resource}"), format!("vm reboot {resource}")),
        Operation::PowerOffGuest { resource } => (format!("Force {resource} off"), format!("vm power-off {resource}")),
        Operation::BackUpGuest { resource } => (format!("Back up {resource}"), format!("vm backup {resource}")),
        Operation::RunJob { resource } => (format!("Run {resource} now"), format!("run {resource}")),
        Operation::CheckHosts => ("Check the hosts".into(), "vm check".into()),
        Operation::FormatDisk { disk } => (format!("Format {disk}"), format!("disk format {disk}")),
        Operation::SwitchDisk { resource, path, from, to } => {
            let [path, from, to] = [path, from, to].map(|text| hafen_model::text::shell_word(text));
            (format!("Switch the data of {resource}"), format!("disk switch {resource} {path} --from {from} --to {to}"))
        }
        Operation::AdoptDisk { disk } => (format!("Adopt {disk}"), format!("disk adopt {disk}")),
        Operation::Promote { resource, node, accept_loss } => {
            let option = if *accept_loss { " --accept-loss" } else { "" };
            (format!("Promote {resource} on {node}"), format!("promote {resource} --on {node}{option}"))
        }
        Operation::Rejoin { resource, node } => {
            (format!("Let {resource} on {node} rejoin"), format!("rejoin {resource} --on {node}"))
        }
        Operation::Acknowledge { about } => {
            ("Acknowledge the alarms".into(), format!("ack {}", about.as_deref().unwrap_or("--all")))
        }
    };
    (label, format!("hafen {}", command.trim_end()))
}

fn maintenance_subject<'a>(node: &'a Option<String>, resource: &'a Option<String>) -> &'a str {
    node.as_deref().or(resource.as_deref()).unwrap_or("the cluster")
}

/// An option of a command line with a leading space. Empty if it has no value.
fn format_cli_option(name: &str, value: &Option<String>) -> String {
    match value {
        Some(value) => format!(" --{name} {value}"),
        None => String::new(),
    }
}

/// Splits `file:line:column` into file and line.
pub fn parse_file_and_line(location: &str) -> Option<(&str, u32)> {
    let (file_and_line, column) = location.rsplit_once(':')?;
    let (file, line) = file_and_line.rsplit_once(':')?;
    column.parse::<u32>().ok()?;
    Some((file, line.parse().ok()?))
}

/// A start after a failure is no problem of the status, but it may take minutes. None for any other row.
pub(crate) fn describe_start_after_failure(row: &ResourceView) -> Option<String> {
    if row.fail_count == 0 || !row.has_phase(Phase::Starting) {
        return None;
    }
    let failure = row.last_failure.as_deref().unwrap_or_default().trim_end_matches([':', ' ', '.']);
    let cause = if failure.is_empty() { String::new() } else { format!(": {}", crate::single_line(failure)) };
    Some(format!("{} has failed, and is starting{cause}. Next: run `hafen logs {}`", row.instance, row.resource()))
}
