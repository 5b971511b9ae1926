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
    /// `actual` describes what is the case instead.
    Unmet {
        actual: String,
    },
}

impl ExpectationResult {
    fn met_if(is_met: bool, actual: impl Into<String>) -> Self {
        if is_met { Self::Met } else { Self::Unmet { actual: actual.into() } }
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
        ["node", name, expected] => {
            let node = sim.hosts[find_host(sim, name)?].name.clone();
            let membership = sim.newest_state().nodes.get(&node).map(|node| node.membership);
            let actual = membership
                .map_or("unknown".to_owned(), |member_state: Membership| format!("{member_state:?}").to_lowercase());
            ExpectationResult::met_if(actual == *expected, format!("{name} is {actual}"))
        }
        [name, "failed", number, "times", "on", node] => {
            let expected: u32 = parse_number(number)?;
            let records = sim
                .newest_state()
                .history
                .iter()
                .filter(|(key, _)| key.instance.resource.as_str() == *name && key.node.as_str() == *node);
            let count: u32 = records.map(|(_, record)| record.fail_count).sum();
            ExpectationResult::met_if(count == expected, format!("it failed {count} times"))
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
            let starts = sim.stats.starts - remembered_counts.starts;
            ExpectationResult::met_if(starts == 0, format!("{starts} starts since"))
        }
        [number, "starts", "since"] => {
            let starts = sim.stats.starts - remembered_counts.starts;
            let expected: u64 = parse_number(number)?;
            ExpectationResult::met_if(starts == expected, format!("{starts} starts since"))
        }
        ["no", "fencing", "since"] => {
            let fences = sim.stats.fences - remembered_counts.fences;
            ExpectationResult::met_if(fences == 0, format!("{fences} attempts since"))
        }
        [number, "attempts", "since"] => {
            let fences = sim.stats.fences - remembered_counts.fences;
            let expected: u64 = parse_number(number)?;
            ExpectationResult::met_if(fences == expected, format!("{fences} attempts since"))
        }
        ["last", "attempt", expected] => {
            let last = sim.newest_state().attempts.values().next_back().map(|attempt| attempt.outcome.clone());
            let actual = match last {
                None => "none",
                Some(None) => "open",
                Some(Some(FenceOutcome::Off)) => "succeeded",
                Some(Some(FenceOutcome::Failed(_))) => "failed",
                Some(Some(FenceOutcome::Unknown(_))) => "unknown",
            };
            ExpectationResult::met_if(actual == *expected, format!("the last attempt: {actual}"))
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
        ["the", "commit", expected] => {
            let rollout = &sim.newest_state().rollout;
            let actual = match &rollout.trial {
                _ if rollout.git_tip.is_some() => "returned",
                Trial::Off => "good",
                Trial::On { .. } => "tried",
                Trial::Passed { .. } => "confirmed",
                Trial::Failed { .. } => "unconfirmed",
            };
            ExpectationResult::met_if(actual == *expected, format!("it is {actual}"))
        }
        ["an", "alarm"] => ExpectationResult::met_if(!sim.newest_state().alarms.is_empty(), "there is no alarm"),
        ["no", "alarm"] => {
            let last = sim.newest_state().alarms.last().map(|alarm| alarm.text.clone()).unwrap_or_default();
            ExpectationResult::met_if(sim.newest_state().alarms.is_empty(), format!("there is an alarm: {last}"))
        }
        ["everything", "settled"] => match sim.convergence_problem() {
            None => ExpectationResult::Met,
            Some(actual) => ExpectationResult::Unmet { actual },
        },
        ["forge", "shows", state] => {
            let target = sim.newest_state().target.as_ref().map(|target| target.revision.clone());
            let shown_status = target.and_then(|revision| sim.forge.statuses.get(&revision).copied());
            let shown_status = shown_status.map_or("nothing".to_owned(), |state| state.to_string());
            ExpectationResult::met_if(shown_status == *state, format!("it shows {shown_status}"))
        }
        ["forge", "shows", "another", "as", state] => {
            let target = sim.newest_state().target.as_ref().map(|target| target.revision.clone());
            let others = sim.forge.statuses.iter().filter(|(revision, _)| Some(*revision) != target.as_ref());
            let shown_status: Vec<String> = others.map(|(_, state)| state.to_string()).collect();
            ExpectationResult::met_if(
                shown_status.iter().any(|shown_status| shown_status == state),
                format!("it shows {shown_status:?}"),
            )
        }
        ["forge", "was", "asked", number, "times"] => {
            let expected: u64 = parse_number(number)?;
            ExpectationResult::met_if(
                sim.forge.request_count == expected,
                format!("it was asked {} times", sim.forge.request_count),
            )
        }
        ["reports", "fail"] => ExpectationResult::met_if(sim.newest_state().outbox.failing.is_some(), "they do not"),
        ["nothing", "is", "left", "to", "report"] => {
            let unsent_count = sim.newest_state().outbox.unsent().len();
            let failing = sim.newest_state().outbox.failing.clone();
            ExpectationResult::met_if(
                unsent_count == 0 && failing.is_none(),
                format!("{unsent_count} words wait, failing: {failing:?}"),
            )
        }
        _ => return Err(ScriptError::UnknownExpectation),
    })
}

/// The hosts on which a resource truly runs.
fn hosts_running(sim: &Sim, name: &str, instances: InstanceFilter) -> Vec<String> {
    // A resource that was removed from git may still run.
    let service_id = sim.spec_service_id(&ResourceId::from(name)).unwrap_or_else(|| format!("/run/{name}").into());
    let mut hosts = Vec::new();
    for host in &sim.hosts {
        if let Some(service) = host.services.get(&service_id)
            && (instances == InstanceFilter::All || service.promoted)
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
    instances: InstanceFilter,
) -> Result<ExpectationResult, ScriptError> {
    let expected_hosts: Vec<&str> = words.iter().copied().filter(|word| *word != "or").collect();
    for host in &expected_hosts {
        find_host(sim, host)?;
    }
    let running_hosts = hosts_running(sim, name, instances);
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
        if claim.phase == Phase::Running && (instances == InstanceFilter::All || is_promoted) {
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
    let texts: Vec<String> = verdicts.iter().map(|verdict| format!("{verdict:?}")).collect();
    format!("{name}: {texts:?}")
}
