//! The wording of problems and of their next steps.
//!
//! [`describe`] has one arm for each kind of problem. `hafen status`, the overview and the console all show the text
//! that it produces.

use super::connections::{CauseAndStep, describe_missing_leader, describe_port, describe_unprobed_lag};
use super::subject::subject;
use crate::format::format_timestamp;
use crate::report::remedies::{
    FailureAdvice, cleanup_command_hint, confirm_off_hint, join_hint, repair_nodes_hint, start_node_hint,
    why_command_hint,
};
use crate::report::secrets::REKEY_ADVICE;
use crate::report::text::{join_first_names, join_names};
use crate::types::compat::{resource_of, without_details};
use crate::types::{InstanceFailure, NodeLoss, Problem, ProblemKind, ProblemView, RollbackBy};
use hafen_model::RepairFault;
use hafen_model::compat::{self, ProblemWithFix};
use hafen_model::{NodeId, ResourceId, duration};
use hafen_plan::MissingAgent;
use hafen_state::ClientLink;
use hafen_state::ReplicaBehindReason;
use hafen_state::UpdateHaltCause;
use hafen_state::deploy::changed_fields::with_changed_fields;
use hafen_state::deploy::rollout::reason_with_failure;
use hafen_state::event::describe_suspicion;
use std::collections::{BTreeMap, BTreeSet};

/// A problem as one line, for the JSON of the status, such as "n2 does not respond. Affected: db. Next: …".
pub fn line(problem: &Problem) -> String {
    let ProblemView { what: mut line, next, .. } = view(problem);
    if let Some(names) = join_first_names(&problem.waiting) {
        line += &format!(". Affected: {names}");
    }
    if let Some(next_step) = next {
        line += &format!(". Next: {next_step}");
    }
    line
}

/// The problem as the overview lists it.
pub fn view(problem: &Problem) -> ProblemView {
    let kind = &problem.kind;
    let Description { mut summary, detail, next_step } = describe_with_port(problem);
    if let Some(detail) = detail {
        summary += &format!(": {detail}");
    }
    ProblemView {
        what: summary,
        severity: problem.severity,
        subject: Some(subject(kind)),
        node: kind.lost_node().map(str::to_owned),
        instance: kind.instance().map(str::to_owned),
        failed_on: kind.failed_on().map(ToString::to_string),
        since_ms: problem.since_ms,
        affects: problem.waiting.clone(),
        next: next_step,
    }
}

/// The problem without its details, for a headline.
pub fn title(kind: &ProblemKind) -> String {
    match kind {
        ProblemKind::Alarm { message, .. }
        | ProblemKind::Condition { message }
        | ProblemKind::ConfigFiles { message, .. } => without_details(message).to_owned(),
        _ => describe(kind).summary,
    }
}

/// The parts of the text of a problem.
struct Description {
    summary: String,
    /// Further explanation, which is printed after the summary and a colon.
    detail: Option<String>,
    /// What to do, with the command in backticks.
    next_step: Option<String>,
}

impl Description {
    fn new(summary: impl Into<String>) -> Self {
        Self { summary: summary.into(), detail: None, next_step: None }
    }

    fn detail(self, detail: impl Into<String>) -> Self {
        Self { detail: Some(detail.into()), ..self }
    }

    fn next_step(self, next_step: impl Into<String>) -> Self {
        Self { next_step: Some(next_step.into()), ..self }
    }
}

/// Adds what is known about the port of a node to the description of a problem.
fn describe_with_port(problem: &Problem) -> Description {
    let mut description = describe(&problem.kind);
    let CauseAndStep { cause, step } = match (&problem.port, &problem.kind) {
        // That the host is unreachable would read as the reason why its fencing has failed.
        (Some(finding), kind) if finding.is_host_unreachable() && kind.needs_fence_confirmation() => {
            return description;
        }
        (Some(finding), _) => describe_port(finding),
        (None, ProblemKind::NodeLagging(lag)) => describe_unprobed_lag(lag),
        (None, _) => return description,
    };
    description.detail = Some(match description.detail {
        Some(detail) => format!("{detail}; {cause}"),
        None => cause,
    });
    if !problem.kind.needs_fence_confirmation() {
        return description.next_step(step);
    }
    // The services of a node whose daemon was stopped may still run, so that node should keep its power.
    if let Some(finding) = problem.port.as_ref().filter(|finding| finding.is_daemon_down())
        && let Some(confirmation) = description.next_step.take()
    {
        let node = &finding.node;
        return description.next_step(format!("run `systemctl start hafen` on {node}; if that fails, {confirmation}"));
    }
    description
}

fn describe(kind: &ProblemKind) -> Description {
    match kind {
        ProblemKind::NodeLost { node, loss } => describe_node_loss(node, loss),
        ProblemKind::NoLeader { node, cause } => {
            let CauseAndStep { cause, step } = describe_missing_leader(node, cause);
            Description::new(cause).next_step(step)
        }
        ProblemKind::NodeLagging(lag) => Description::new(&lag.description),
        ProblemKind::NodeRebooted { node } => {
            Description::new(format!("{node} has rebooted and has not rejoined the cluster yet"))
        }
        ProblemKind::PairAlone { node, peer, next_step } => Description {
            next_step: next_step.clone(),
            ..Description::new(format!("{node} is alone")).detail(format!("{peer} has no vote and cannot take over"))
        },
        ProblemKind::ClientLinkDown { node, link, unreachable } => {
            let next_step = match link {
                ClientLink::Interface(name) => {
                    format!("check the cable and the switch port; run `ip link show {name}` on {node}")
                }
                ClientLink::Router(address) => {
                    format!("run `ping -c 1 {address}` on {node}, or fix `ping` in the Cluster")
                }
            };
            let description = Description::new(link.describe_loss(node)).next_step(next_step);
            if unreachable.is_empty() {
                description
            } else {
                let clients = if matches!(link, ClientLink::Router(_)) { "clients behind it" } else { "clients" };
                description.detail(format!("{clients} cannot reach {}", unreachable.join(", ")))
            }
        }
        ProblemKind::CheckFailsEverywhere { resource, failure, changed_fields } => {
            let failure = failure.as_deref().map_or("it keeps running", without_full_stop);
            Description::new(format!("the health check of {resource} fails on all nodes"))
                .detail(with_changed_fields(failure, changed_fields))
                .next_step(format!("run `hafen logs {resource}`, and look at what it depends on"))
        }
        ProblemKind::AddressConflict { node, address, hardware_address } => {
            Description::new(format!("the machine {hardware_address} answers for {address}, which is on {node}"))
                .detail("some clients reach that machine instead".to_owned())
                .next_step(format!(
                    "remove {address} from that machine; your switch shows the port of {hardware_address}"
                ))
        }
        ProblemKind::ExternalCheckFails { resource, node, has_run } => {
            let outcome = if *has_run { "fails" } else { "cannot be run" };
            Description::new(format!("the health check of {resource} {outcome} on {node}"))
                .detail("no address moves to that node, and hafen does not restart an external service".to_owned())
                .next_step(format!("run `hafen logs {resource} --node {node}`"))
        }
        ProblemKind::SeveralExternalPrimaries { resource, nodes } => {
            Description::new(format!("the health check of {resource} passes on {}", nodes.join(" and ")))
                .detail("its manifest says `passesOn: OneNode`, so there may be two primaries".to_owned())
                .next_step("look at the program that chooses the primary, or fix `health`".to_owned())
        }
        ProblemKind::LinksDown { node, links } => {
            let links: Vec<String> = links.iter().map(ToString::to_string).collect();
            let (noun, verb) = if links.len() == 1 { ("link", "is") } else { ("links", "are") };
            Description::new(format!("network {noun} {} to {node} {verb} down", links.join(", ")))
        }

        ProblemKind::InstanceFailed {
            instance,
            key,
            failure,
            has_previous_config,
            origin,
            drained_standby,
            changed_fields,
            ..
        } => {
            let summary = match failure {
                InstanceFailure::Action { action, nodes, outcome } => {
                    let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
                    // On several nodes, different replicas may have failed.
                    let subject =
                        if nodes.len() > 1 { resource_of(instance).to_owned() } else { key.instance.to_string() };
                    format!("{action} of {subject} on {} {outcome}", join_names(&nodes))
                }
                InstanceFailure::Other { message } => format!("{} failed on {}: {message}", key.instance, key.node),
            };
            let resource = &key.instance.resource;
            let mut next_step = FailureAdvice::of(kind).describe(instance, key, origin.as_ref());
            if *has_previous_config {
                return Description::new(format!(
                    "{resource} failed with its new config, and also with the previous one"
                ))
                .detail(without_full_stop(&summary))
                .next_step(next_step);
            }
            if let Some(node) = drained_standby {
                next_step += &format!(". To let {resource} try {node}, run `hafen undrain {node}`");
            }
            Description::new(with_changed_fields(without_full_stop(&summary), changed_fields)).next_step(next_step)
        }
        ProblemKind::InstanceBlocked { instance, reason, suggestion } => {
            Description::new(format!("{instance} is blocked"))
                .detail(without_full_stop(reason))
                .next_step(suggestion.clone().unwrap_or_else(|| why_command_hint(instance)))
        }
        ProblemKind::InstanceWaiting { instance, reason, suggestion } => {
            Description::new(format!("{instance} is not running"))
                .detail(without_full_stop(reason))
                .next_step(suggestion.clone().unwrap_or_else(|| why_command_hint(instance)))
        }
        ProblemKind::NotPromoted { resource, reason, suggestion } => {
            Description::new(format!("{resource} is running, but has no primary"))
                .detail(reason)
                .next_step(suggestion.clone().unwrap_or_else(|| why_command_hint(resource.as_str())))
        }
        ProblemKind::NoFirstPrimary { resource } => Description::new(format!(
            "{resource} is running, but has no primary"
        ))
        .detail("no Location selects its first primary")
        .next_step(format!(
            "add a Location for {resource} with `role: Promoted`, `strength: Preferred` and `weight: 10` on the \
                 node that has the data, then commit and push"
        )),
        ProblemKind::ConfigFiles { message, suggestion } => {
            Description { next_step: suggestion.clone(), ..Description::new(without_full_stop(message)) }
        }
        ProblemKind::AgentMissing { resource, node, probe_text } => describe_missing_agent(resource, node, probe_text),

        ProblemKind::UpdateHalted { clone, halt, failure, rollback } => {
            let (node, cleanup) = (&halt.node, cleanup_command_hint(clone));
            let next_step = if halt.cause == UpdateHaltCause::BothVersionsFail {
                format!("repair what {} needs; the update then continues by itself", halt.resource)
            } else if *rollback == Some(RollbackBy::Cluster) {
                "push a fix after hafen has rolled the commit back".to_owned()
            } else if *rollback == Some(RollbackBy::Operator) {
                format!("run `hafen rollback`, or push a fix. If the cause is on {node}, {cleanup}")
            } else {
                format!("read `hafen why {clone}`. If the cause is on {node}, {cleanup}; otherwise push a fix")
            };
            let cause = reason_with_failure(halt.to_string(), failure.clone());
            Description::new(format!("the update of {clone} has halted"))
                .detail(without_full_stop(&cause))
                .next_step(next_step)
        }
        ProblemKind::UpdateStalled { clone, at_least } => {
            Description::new(format!("the update of {clone} cannot continue"))
                .detail(hafen_model::UpdateObstacle::TooFewInstances { at_least: *at_least }.to_string())
                .next_step(format!(
                    "bring back the instances that `hafen why {clone}` shows as missing, and those whose node has lost \
                     its link; or push a lower `atLeast`"
                ))
        }
        ProblemKind::BackendDown { balancer, resource, node, port, last_check } => {
            Description::new(format!("{resource} runs on {node}, but gets no requests from {balancer}"))
                .detail(format!("its last check gave \"{last_check}\""))
                .next_step(format!(
                    "read `hafen logs {resource} --node {node}`, and check that the other nodes reach port {port} there"
                ))
        }
        ProblemKind::AllBackendsDown { balancer, resource, last_check, changed_fields } => {
            let failure = format!("no instance of {resource} passes its check, which gave \"{last_check}\"");
            let next_step = if changed_fields.is_empty() {
                format!(
                    "read `hafen logs {resource}`, and compare `check.path` and `backends.port` with what it serves"
                )
            } else {
                format!("read `hafen logs {resource}`. If the commit is the cause, push a fix or run `hafen rollback`")
            };
            Description::new(format!("{balancer} serves no requests"))
                .detail(with_changed_fields(&failure, changed_fields))
                .next_step(next_step)
        }
        ProblemKind::ExternalServerDown { balancer, server, last_check } => {
            Description::new(format!("the server {server} gets no requests from {balancer}"))
                .detail(format!("its last check gave \"{last_check}\""))
                .next_step("repair that server, or remove it from `backends`")
        }
        ProblemKind::RouteDown { balancer, route, last_check } => {
            let route = route.as_ref().map_or_else(|| "default route".to_owned(), |name| format!("route {name}"));
            Description::new(format!("the {route} of {balancer} serves no requests"))
                .detail(format!("none of its backends passes the check, which gave \"{last_check}\""))
                .next_step(format!(
                    "`hafen why {balancer}` lists them; compare `check.path` and `port` with what they serve"
                ))
        }
        ProblemKind::CertificateExpired { balancer, index, nodes, expires_ms } => {
            let certificate = hafen_model::Balancer::describe_certificate(balancer.as_str(), *index);
            let (nodes, time) = (join_first_names(nodes).unwrap_or_default(), format_timestamp(*expires_ms));
            Description::new(format!("{certificate} on {nodes} expired at {time}"))
                .next_step("renew the secret in `tls`; hafen then reloads HAProxy")
        }

        ProblemKind::ReplicaDiverged { resource, node } => {
            Description::new(format!("replica {resource} on {node} is kept stopped"))
                .detail("it may have writes that the primary lacks")
                .next_step(format!(
                    "back up its data, then discard those writes with `hafen rejoin {resource} --on {node}`"
                ))
        }
        ProblemKind::WritesBlocked { resource } => Description::new(format!("writes to {resource} are blocked"))
            .detail("fewer replicas are in sync than `minInSync` demands")
            .next_step("bring a replica back, or push a lower `minInSync`"),
        ProblemKind::SyncFailing { resource, node } => {
            Description::new(format!("the `sync` command of {resource} fails on {node}"))
                .detail("a lost replica blocks its writes")
                .next_step(format!("`journalctl -u hafen -g replication` on {node} shows why"))
        }
        ProblemKind::PrimaryCannotWrite { resource, node, reason } => {
            Description::new(format!("the primary of {resource} on {node} cannot write"))
                .detail(reason.clone())
                .next_step(format!(
                    "`hafen logs {resource} --node {node}` shows more; only a synchronous replica takes over by itself"
                ))
        }
        ProblemKind::ReplicaNotRepaired { resource, node, fault: RepairFault::AwaitsCopy(cause) } => Description::new(
            format!("replica {resource} on {node} needs a new copy again"),
        )
        .detail(cause.clone())
        .next_step(format!(
            "remove the cause, which `hafen logs {resource} --node {node}` shows; hafen copies again within an hour"
        )),
        ProblemKind::ReplicaNotRepaired { resource, node, fault: RepairFault::Failed(output) } => {
            Description::new(format!("the repair of replica {resource} on {node} fails"))
                .detail(output.clone())
                .next_step("remove that cause; hafen keeps trying")
        }
        ProblemKind::DatabaseDiskFull { resource, node, directory } => {
            Description::new(format!("the disk of {resource} on {node} is full or nearly so"))
                .next_step(format!("make room in the file system of {directory} on {node}"))
        }
        ProblemKind::ReplicaBehind { resource, node, reason } => {
            let next_step = if !matches!(
                reason,
                ReplicaBehindReason::NotCaughtUp | ReplicaBehindReason::SyncCheckJustFailed
            ) {
                format!(
                    "`hafen logs {resource} --node {node}` shows whether it reaches the primary, or is copying the data"
                )
            } else {
                format!(
                    "check the replication on {node}, where `journalctl -u hafen -g promoteIf` shows why the check \
                     fails; `hafen why {resource}` shows the state of each replica"
                )
            };
            Description::new(format!("replica {resource} on {node} is not ready for failover"))
                .detail(reason.as_str())
                .next_step(next_step)
        }
        ProblemKind::NoReplica { resource, primary, suggestion } => {
            Description::new(format!("{resource} cannot fail over"))
                .detail(format!("only the primary on {primary} is running"))
                .next_step(suggestion.clone().unwrap_or_else(|| why_command_hint(resource.as_str())))
        }
        ProblemKind::NoCurrentReplica { resource, candidate: Some(candidate), silent_nodes, .. }
            if !silent_nodes.is_empty() =>
        {
            let names = join_names(&Vec::from_iter(silent_nodes.iter().map(NodeId::as_str)));
            Description::new(format!("{resource} has no primary"))
                .detail(format!("it is unknown whether data that {candidate} lacks is on {names}"))
                .next_step(format!(
                    "let a replica run on {names}, or run `hafen promote {resource} --on {candidate} --accept-loss`"
                ))
        }
        ProblemKind::NoCurrentReplica { resource, newest_data_on, candidate, .. } => {
            let newest_data_clause = match newest_data_on {
                Some(node) => format!("the newest data is on {node}"),
                None => "hafen does not know which node has the newest data".to_owned(),
            };
            let next_step = match candidate {
                Some(node) => format!(
                    "`hafen promote {resource} --on {node} --accept-loss --dry-run` shows which writes a promotion would lose"
                ),
                None => format!(
                    "query each replica, and run `hafen promote {resource} --on NODE --accept-loss` for the one with the newest data"
                ),
            };
            Description::new(format!("{resource} has no primary"))
                .detail(format!("no online replica is known to be in sync; {newest_data_clause}"))
                .next_step(next_step)
        }

        ProblemKind::FencingFailed { node, level, error } => {
            Description::new(format!("the last attempt to fence {node} did not succeed"))
                .detail(without_full_stop(error.as_deref().unwrap_or("cause unknown")))
                .next_step(format!("fix the fencing device; then, {}", fence_test_hint(node, *level)))
        }
        ProblemKind::DeviceUnusable { device, nodes, reason } => {
            Description::new(format!("fencing device {device} cannot be used from {}", nodes.join(", ")))
                .detail(format!("its check has failed{} {reason}", compat::QUOTED_OUTPUT_SEPARATOR))
                .next_step("fix the device, then run `hafen fence check`")
        }
        ProblemKind::BackupFailed { guest, error } => Description::new(format!("the last backup of {guest} failed"))
            .detail(error)
            .next_step(format!("fix the cause, then run `hafen vm backup {guest}`")),
        ProblemKind::MediaChangeFailed { guest, error } => {
            Description::new(format!("the CD-ROMs of {guest} were not changed"))
                .detail(error)
                .next_step("push a fix, or fix the cause and wait up to 5 minutes")
        }
        ProblemKind::CannotDecrypt { nodes } => {
            let names: Vec<&str> = nodes.iter().map(String::as_str).collect();
            Description::new(format!("{} cannot decrypt a secret that a takeover would need", join_names(&names)))
                .next_step(REKEY_ADVICE)
        }
        ProblemKind::FencingDisabled => Description::new("fencing is disabled")
            .detail("if a node is lost, its services cannot fail over automatically"),
        ProblemKind::FencingUntested { levels, offline_node } => {
            describe_untested_fencing(levels, offline_node.as_ref())
        }

        ProblemKind::TargetUnconfirmed { reason } => Description::new("the deployed revision failed verification")
            .detail(without_full_stop(reason))
            .next_step("push a fix, or preview a rollback with `hafen rollback --force --dry-run`"),
        ProblemKind::NoGoodTarget { reason } => {
            Description::new("the deployed revision failed verification, and there is no good revision to roll back to")
                .detail(reason)
        }
        ProblemKind::RolledBack { revision, reason } => Description::new(format!(
            "the cluster runs an older revision than git has, because commit {} was rolled back",
            revision.short()
        ))
        .detail(without_full_stop(reason))
        .next_step("push a fix, or run `hafen revert`, which adds a commit that undoes it"),
        ProblemKind::ReceiverFailing { receiver, error } => {
            Description::new(format!("notifications to {receiver} fail"))
                .detail(error)
                .next_step("run `hafen notify test`, which shows the cause and ends the pause between attempts")
        }
        ProblemKind::ForgeUnreachable { provider, since_ms, reason } => Description::new(format!(
            "reporting commit statuses to {provider} has been failing since {}",
            format_timestamp(*since_ms)
        ))
        .detail(reason),

        ProblemKind::DiskFaulty { disk, faults } => Description::new(format!("disk {disk} has a problem"))
            .detail(faults.join("; "))
            .next_step("`hafen disk list`"),
        ProblemKind::Alarm { message, needs_ack } => {
            let description = Description::new("alarm").detail(message);
            if *needs_ack { description.next_step("acknowledge the alarm with `hafen ack --all`") } else { description }
        }
        ProblemKind::Condition { message } => Description::new(message),
        ProblemKind::Warning(warning) => Description::new(&warning.message),
    }
}

fn describe_node_loss(node: &str, loss: &NodeLoss) -> Description {
    let confirm_step = confirm_off_hint(node);
    match loss {
        NodeLoss::Fenced => {
            Description::new(format!("{node} was fenced and has not rejoined")).next_step(start_node_hint(node))
        }
        NodeLoss::Rebooting => {
            Description::new(format!("{node} was fenced and has not rejoined")).detail("hafen is rebooting it")
        }
        NodeLoss::PowerOnFailed { error } => {
            Description::new(format!("{node} was fenced and could not be powered on again"))
                .detail(without_full_stop(error))
                .next_step(start_node_hint(node))
        }
        NodeLoss::ConfirmedOff => {
            Description::new(format!("{node} was confirmed off and has not rejoined")).next_step(start_node_hint(node))
        }
        NodeLoss::NotAdmitted => Description::new(format!("{node} is no longer a member")).next_step(join_hint(node)),
        NodeLoss::Suspect { reason } => Description::new(format!("{node} is suspected to have failed"))
            .detail(describe_suspicion(without_full_stop(reason)))
            .next_step("see `hafen events`"),
        NodeLoss::LeftBehind { join_grace } => {
            let mut summary = format!("{node} has not responded since the cluster was recovered");
            if let Some(join_grace) = join_grace {
                summary += &format!(", and will be treated as lost after {}", duration::format(*join_grace));
            }
            Description::new(summary).next_step("watch `hafen status -w`")
        }
        NodeLoss::NotHeard => Description::new(format!("{node} does not respond"))
            .next_step(format!("check the power and the network of {node}")),
        NodeLoss::NotProvenOff { reason } => {
            Description::new(format!("{node} does not respond and {}", without_full_stop(reason)))
                .next_step(confirm_step)
        }
        NodeLoss::FencingFailed { error } => {
            let error = error.as_deref().unwrap_or("cause unknown");
            Description::new(format!("{node} does not respond, and fencing it failed"))
                .detail(without_full_stop(error))
                .next_step(confirm_step)
        }
    }
}

/// Advises only the first test, because nodes are tested one after the other.
fn describe_untested_fencing(levels: &[(NodeId, u32)], offline_node: Option<&NodeId>) -> Description {
    let mut nodes_by_level: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for (node, level) in BTreeSet::from_iter(levels) {
        nodes_by_level.entry(*level).or_default().push(node.as_str());
    }
    let names: Vec<String> =
        nodes_by_level.iter().map(|(level, nodes)| format!("{} (level {level})", join_names(nodes))).collect();
    let description = Description::new("fencing is not verified")
        .detail(format!("it has never been tested for {}", names.join(", ")));
    if let Some(node) = offline_node {
        return description.next_step(format!("bring {node} online first, because a fencing test takes a node down"));
    }
    let Some((node, level)) = levels.first() else { return description };
    description.next_step(fence_test_hint(node.as_str(), *level))
}

/// The advice to test a fencing level, counted from 1.
fn fence_test_hint(node: &str, level: u32) -> String {
    let level_option = if level == 1 { String::new() } else { format!(" --level {level}") };
    format!(
        "on another node, run `hafen drain {node} && hafen fence test {node}{level_option} && hafen undrain {node}` \
         (this reboots {node})"
    )
}

fn describe_missing_agent(resource: &ResourceId, node: &NodeId, probe_text: &str) -> Description {
    let probe_message = ProblemWithFix::parse(probe_text);
    let detail = if probe_message.problem.is_empty() {
        "the resource agent or a program that it needs is not installed"
    } else {
        without_full_stop(probe_message.problem)
    };
    let missing_agent = MissingAgent { resource: resource.clone(), node: node.clone(), reason: probe_text.to_owned() };
    let next_step = repair_nodes_hint(resource, &[missing_agent]);
    Description::new(format!("{resource} cannot fail over to {node}"))
        .detail(compat::with_node_name(detail, node))
        .next_step(next_step)
}

/// Removes the full stop at the end of an agent's output, so that more text can follow on the same line.
fn without_full_stop(text: &str) -> &str {
    text.trim_end_matches('.')
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_model::{ActionKind, Revision};

    #[test]
    fn problems_have_a_line_with_their_next_step() {
        let node_lost_problem = |loss| ProblemKind::NodeLost { node: "n2".into(), loss };
        let instance_failed_problem = |failure| ProblemKind::InstanceFailed {
            instance: "db:1".into(),
            key: hafen_state::ClaimKey { instance: "db:1".parse().unwrap(), node: "n2".into() },
            failure,
            has_previous_config: false,
            rollback: None,
            changed_fields: Vec::new(),
            origin: None,
            drained_standby: None,
            fix_command: None,
        };
        let kinds = [
            node_lost_problem(NodeLoss::LeftBehind { join_grace: None }),
            node_lost_problem(NodeLoss::FencingFailed { error: None }),
            instance_failed_problem(InstanceFailure::Action {
                action: ActionKind::Stop,
                nodes: vec!["n1".into(), "n2".into()],
                outcome: "failed: busy.".into(),
            }),
            instance_failed_problem(InstanceFailure::Other { message: "it has not moved".into() }),
            ProblemKind::InstanceBlocked { instance: "db:1".into(), reason: "no node".into(), suggestion: None },
            ProblemKind::NoCurrentReplica {
                resource: "db".into(),
                newest_data_on: None,
                candidate: Some("n1".into()),
                silent_nodes: Vec::new(),
            },
            ProblemKind::FencingUntested { levels: vec![("n1".into(), 1), ("n2".into(), 2)], offline_node: None },
            ProblemKind::FencingUntested { levels: vec![("n1".into(), 1)], offline_node: Some("n2".into()) },
            ProblemKind::RolledBack { revision: Revision::new("a".repeat(40)), reason: "db is down".into() },
            ProblemKind::DiskFaulty { disk: "root".into(), faults: vec!["on n1: full".into(), "on n2: gone".into()] },
            ProblemKind::Alarm { message: "db ran twice: on n1 and n2".into(), needs_ack: true },
        ];
        let lines: String = kinds.into_iter().map(|kind| line(&kind.into()) + "\n").collect();
        expect![[r#"
            n2 has not responded since the cluster was recovered. Next: watch `hafen status -w`
            n2 does not respond, and fencing it failed: cause unknown. Next: make sure that n2 is powered off, then run `hafen fence confirm n2 --reason 'unplugged it'`
            stop of db on n1 and n2 failed: busy. Next: read `hafen output db:1 --node n2`, fix the cause, then run `hafen cleanup db`
            db:1 failed on n2: it has not moved. Next: read `hafen output db:1 --node n2`, fix the cause, then run `hafen cleanup db`
            db:1 is blocked: no node. Next: `hafen why db`
            db has no primary: no online replica is known to be in sync; hafen does not know which node has the newest data. Next: `hafen promote db --on n1 --accept-loss --dry-run` shows which writes a promotion would lose
            fencing is not verified: it has never been tested for n1 (level 1), n2 (level 2). Next: on another node, run `hafen drain n1 && hafen fence test n1 && hafen undrain n1` (this reboots n1)
            fencing is not verified: it has never been tested for n1 (level 1). Next: bring n2 online first, because a fencing test takes a node down
            the cluster runs an older revision than git has, because commit aaaaaaaaaa was rolled back: db is down. Next: push a fix, or run `hafen revert`, which adds a commit that undoes it
            disk root has a problem: on n1: full; on n2: gone. Next: `hafen disk list`
            alarm: db ran twice: on n1 and n2. Next: acknowledge the alarm with `hafen ack --all`
        "#]]
        .assert_eq(&lines);
    }

    #[test]
    fn a_title_has_no_details() {
        let alarm = ProblemKind::Alarm { message: "db ran twice: on n1 and n2".into(), needs_ack: true };
        expect!["db ran twice"].assert_eq(&title(&alarm));
        expect!["fencing is disabled"].assert_eq(&title(&ProblemKind::FencingDisabled));
    }
}
