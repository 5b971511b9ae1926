//! The script lines that state expectations (`expect …`).

use super::{ScriptError, ScriptRunner, find_host, parse_number};
use crate::world::Sim;
use hafen_model::{ResourceId, Role};
use hafen_plan::InstanceVerdict;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{FenceOutcome, Membership, Phase};

/// Whether an expectation is true.
pub(super) enum ExpectationResult {
    Met,
    /// `actual_state` describes what is the case instead.
    Unmet {
        actual_state: String,
    },
}

impl ExpectationResult {
    fn met_if(is_met: bool, actual_state: impl Into<String>) -> Self {
        if is_met { Self::Met } else { Self::Unmet { actual_state: actual_state.into() } }
    }
}

/// Which running instances an expectation is about.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InstanceFilter {
    All,
    Promoted,
}

/// Evaluates the expectation in a script line. Returns an error if the line cannot be parsed.
pub(super) fn check_expectation(runner: &mut ScriptRunner, words: &[&str]) -> Result<ExpectationResult, ScriptError> {
    let remembered_counts = runner.remembered_counts;
    let sim = runner.started_sim()?;
    Ok(match words {
        [name, "nowhere"] => {
            let running_hosts = hosts_running(sim, name, InstanceFilter::All);
            ExpectationResult::met_if(running_hosts.is_empty(), format!("{name} runs on {running_hosts:?}"))
        }
        [name, "promoted", "nowhere"] => {
            let running_hosts = hosts_running(sim, name, InstanceFilter::Promoted);
            ExpectationResult::met_if(running_hosts.is_empty(), format!("{name} is promoted on {running_hosts:?}"))
        }
        [name, "promoted", "on", nodes @ ..] => check_placement(sim, name, nodes, InstanceFilter::Promoted)?,
        [name, "on", nodes @ ..] => check_placement(sim, name, nodes, InstanceFilter::All)?,
        [name, "starting", "on", node] => {
            let state = sim.newest_state();
            let is_starting = state
                .claims_of(&ResourceId::from(*name))
                .any(|(key, claim)| key.node.as_str() == *node && claim.phase == Phase::Starting);
            ExpectationResult::met_if(is_starting, format!("{name} has no claim to start there"))
        }
        [name, "claimed", "on", node] => {
            let is_claimed = sim
                .newest_state()
                .claims
                .keys()
                .any(|key| key.instance.resource.as_str() == *name && key.node.as_str() == *node);
            ExpectationResult::met_if(is_claimed, format!("{name} has no claim there"))
        }
        [name, "unclaimed"] => {
            let claims = sim.newest_state().claims.keys().filter(|key| key.instance.resource.as_str() == *name);
            let claims: Vec<String> = claims.map(ToString::to_string).collect();
            ExpectationResult::met_if(claims.is_empty(), format!("there is {claims:?}"))
        }
        ["node", name, expected_value] => {
            let node = sim.hosts[find_host(sim, name)?].name.clone();
            let membership = sim.newest_state().nodes.get(&node).map(|node| node.membership);
            let actual_state = membership.map_or("unknown", membership_word);
            ExpectationResult::met_if(actual_state == *expected_value, format!("{name} is {actual_state}"))
        }
        [name, "failed", number, "times", "on", node] => {
            let expected_value: u32 = parse_number(number)?;
            let histories = sim
                .newest_state()
                .history
                .iter()
                .filter(|(key, _)| key.instance.resource.as_str() == *name && key.node.as_str() == *node);
            let fail_count: u32 = histories.map(|(_, history)| history.fail_count).sum();
            ExpectationResult::met_if(fail_count == expected_value, format!("it failed {fail_count} times"))
        }
        [name, "blocked"] => {
            let verdicts = verdicts_of(sim, name);
            let is_blocked = verdicts.iter().any(|verdict| matches!(verdict, InstanceVerdict::Blocked(_)));
            ExpectationResult::met_if(is_blocked, describe_verdicts(name, &verdicts))
        }
        [name, "waits"] => {
            let verdicts = verdicts_of(sim, name);
            let is_waiting = verdicts.iter().any(|verdict| matches!(verdict, InstanceVerdict::Wait(_)));
            ExpectationResult::met_if(is_waiting, describe_verdicts(name, &verdicts))
        }
        [name, "assigned", "nowhere"] => {
            let assigned_nodes = sim.newest_state().assignment.iter().filter(|(id, _)| id.resource.as_str() == *name);
            let assigned_nodes: Vec<_> = assigned_nodes.map(|(_, to)| to.to.node.to_string()).collect();
            ExpectationResult::met_if(assigned_nodes.is_empty(), format!("{name} is assigned to {assigned_nodes:?}"))
        }
        ["no", "start", "since"] => {
            let new_start_count = sim.stats.start_count - remembered_counts.start_count;
            ExpectationResult::met_if(new_start_count == 0, format!("{new_start_count} starts since"))
        }
        [number, "starts", "since"] => {
            let new_start_count = sim.stats.start_count - remembered_counts.start_count;
            let expected_value: u64 = parse_number(number)?;
            ExpectationResult::met_if(new_start_count == expected_value, format!("{new_start_count} starts since"))
        }
        ["no", "fencing", "since"] => {
            let new_attempt_count = sim.stats.fence_attempt_count - remembered_counts.fence_attempt_count;
            ExpectationResult::met_if(new_attempt_count == 0, format!("{new_attempt_count} attempts since"))
        }
        [number, "attempts", "since"] => {
            let new_attempt_count = sim.stats.fence_attempt_count - remembered_counts.fence_attempt_count;
            let expected_value: u64 = parse_number(number)?;
            ExpectationResult::met_if(
                new_attempt_count == expected_value,
                format!("{new_attempt_count} attempts since"),
            )
        }
        ["last", "attempt", expected_value] => {
            let last_outcome = sim.newest_state().attempts.values().next_back().map(|attempt| attempt.outcome.clone());
            let actual_state = match last_outcome {
                None => "none",
                Some(None) => "open",
                Some(Some(FenceOutcome::Off)) => "succeeded",
                Some(Some(FenceOutcome::Failed(_))) => "failed",
                Some(Some(FenceOutcome::Unknown(_))) => "unknown",
            };
            ExpectationResult::met_if(actual_state == *expected_value, format!("the last attempt: {actual_state}"))
        }
        [name, "is", "up"] => {
            let host = find_host(sim, name)?;
            ExpectationResult::met_if(sim.hosts[host].is_up, format!("{name} is off"))
        }
        [name, "is", "off"] => {
            let host = find_host(sim, name)?;
            ExpectationResult::met_if(!sim.hosts[host].is_up, format!("{name} is up"))
        }
        ["leader"] => ExpectationResult::met_if(sim.log.leader.is_some(), "nobody leads"),
        ["no", "leader"] => ExpectationResult::met_if(sim.log.leader.is_none(), "somebody leads"),
        ["leader", "is", "not", name] => {
            let host = find_host(sim, name)?;
            ExpectationResult::met_if(
                sim.log.leader.is_some_and(|leader| leader != host),
                format!("{:?} leads", sim.log.leader),
            )
        }
        ["the", "commit", expected_value] => {
            let rollout = &sim.newest_state().rollout;
            let actual_state = match &rollout.trial {
                _ if rollout.git_tip.is_some() => "returned",
                Trial::Off => "good",
                Trial::On { .. } => "tried",
                Trial::Passed { .. } => "confirmed",
                Trial::Failed { .. } => "unconfirmed",
            };
            ExpectationResult::met_if(actual_state == *expected_value, format!("it is {actual_state}"))
        }
        ["an", "alarm"] => ExpectationResult::met_if(!sim.newest_state().alarms.is_empty(), "there is no alarm"),
        ["no", "alarm"] => {
            let last_alarm_text = sim.newest_state().alarms.last().map(|alarm| alarm.text.clone()).unwrap_or_default();
            ExpectationResult::met_if(
                sim.newest_state().alarms.is_empty(),
                format!("there is an alarm: {last_alarm_text}"),
            )
        }
        ["everything", "settled"] => match sim.convergence_problem() {
            None => ExpectationResult::Met,
            Some(actual_state) => ExpectationResult::Unmet { actual_state },
        },
        ["forge", "shows", state] => {
            let target_revision =
                sim.newest_state().target.as_ref().map(|target_revision| target_revision.revision.clone());
            let shown_status = target_revision.and_then(|revision| sim.forge.statuses.get(&revision).copied());
            let shown_status = shown_status.map_or("nothing".to_owned(), |state| state.to_string());
            ExpectationResult::met_if(shown_status == *state, format!("it shows {shown_status}"))
        }
        ["forge", "shows", "another", "as", state] => {
            let target_revision =
                sim.newest_state().target.as_ref().map(|target_revision| target_revision.revision.clone());
            let statuses_of_other_commits =
                sim.forge.statuses.iter().filter(|(revision, _)| Some(*revision) != target_revision.as_ref());
            let shown_status: Vec<String> = statuses_of_other_commits.map(|(_, state)| state.to_string()).collect();
            ExpectationResult::met_if(
                shown_status.iter().any(|shown_status| shown_status == state),
                format!("it shows {shown_status:?}"),
            )
        }
        ["forge", "was", "asked", number, "times"] => {
            let expected_value: u64 = parse_number(number)?;
            ExpectationResult::met_if(
                sim.forge.request_count == expected_value,
                format!("it was asked {} times", sim.forge.request_count),
            )
        }
        ["reports", "fail"] => ExpectationResult::met_if(sim.newest_state().outbox.failing.is_some(), "they do not"),
        ["nothing", "is", "left", "to", "report"] => {
            let unsent_count = sim.newest_state().outbox.unsent().len();
            let forge_failure = sim.newest_state().outbox.failing.clone();
            ExpectationResult::met_if(
                unsent_count == 0 && forge_failure.is_none(),
                format!("{unsent_count} words wait, failing: {forge_failure:?}"),
            )
        }
        _ => return Err(ScriptError::UnknownExpectation),
    })
}

/// The word for a membership in a script line such as `expect node n1 online`.
fn membership_word(membership: Membership) -> &'static str {
    match membership {
        Membership::Joining => "joining",
        Membership::Online => "online",
        Membership::Suspect => "suspect",
        Membership::Fenced => "fenced",
        Membership::Left => "left",
    }
}

/// The hosts on which a resource truly runs.
fn hosts_running(sim: &Sim, name: &str, instance_filter: InstanceFilter) -> Vec<String> {
    // A resource that was removed from git may still run.
    let service_id = sim.spec_service_id(&ResourceId::from(name)).unwrap_or_else(|| format!("/run/{name}").into());
    let mut hosts = Vec::new();
    for host in &sim.hosts {
        if let Some(service) = host.services.get(&service_id)
            && (instance_filter == InstanceFilter::All || service.is_promoted)
        {
            hosts.push(host.name.to_string());
        }
    }
    hosts
}

/// Checks on which nodes a resource runs. `n1 or n2` expects exactly one of these nodes; `n1 n2` expects exactly these
/// nodes.
fn check_placement(
    sim: &Sim,
    name: &str,
    words: &[&str],
    instance_filter: InstanceFilter,
) -> Result<ExpectationResult, ScriptError> {
    let expected_hosts: Vec<&str> = words.iter().copied().filter(|word| *word != "or").collect();
    for host in &expected_hosts {
        find_host(sim, host)?;
    }
    let running_hosts = hosts_running(sim, name, instance_filter);
    let runs_as_expected = if words.contains(&"or") {
        running_hosts.len() == 1 && expected_hosts.contains(&running_hosts[0].as_str())
    } else {
        running_hosts == expected_hosts
    };
    let resource = ResourceId::from(name);
    let mut claims = Vec::new();
    let mut running_claim_count = 0;
    for (key, claim) in sim.newest_state().claims_of(&resource) {
        let is_promoted = claim.role == Role::Promoted;
        claims.push(format!("{key} {:?}{}", claim.phase, if is_promoted { " promoted" } else { "" }));
        if claim.phase == Phase::Running && (instance_filter == InstanceFilter::All || is_promoted) {
            running_claim_count += 1;
        }
    }
    // The service must also have a claim in the phase `Running`, which shows that its start has ended.
    let is_met = runs_as_expected && running_claim_count >= running_hosts.len();
    Ok(ExpectationResult::met_if(is_met, format!("{name} runs on {running_hosts:?}, claims {claims:?}")))
}

/// The planner's verdicts, such as waiting or blocked, on the instances of a resource in the newest state.
fn verdicts_of(sim: &mut Sim, name: &str) -> Vec<InstanceVerdict> {
    let graph = sim.graph(sim.states.len() - 1);
    let verdicts = graph.verdicts().iter().filter(|(id, _)| id.resource.as_str() == name);
    verdicts.map(|(_, verdict)| verdict.clone()).collect()
}

fn describe_verdicts(name: &str, verdicts: &[InstanceVerdict]) -> String {
    let verdict_texts: Vec<String> = verdicts.iter().map(|verdict| format!("{verdict:?}")).collect();
    format!("{name}: {verdict_texts:?}")
}
