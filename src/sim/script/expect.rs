//! Sentences that describe what must be true.

use super::{ScriptRunner, find_host};
use crate::world::Sim;
use hafen_model::{ResourceId, Role};
use hafen_plan::Verdict;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{FenceOutcome, Membership, Phase};

/// Checks whether a sentence is true. None: it is true. Otherwise, the text describes the actual state. An error means
/// that the sentence has no meaning.
pub(super) fn check_expectation(runner: &mut ScriptRunner, words: &[&str]) -> Result<Option<String>, String> {
    let baseline = runner.baseline.clone();
    let sim = runner.started_sim()?;
    let failure_unless = |is_true: bool, actual: String| if is_true { None } else { Some(actual) };
    Ok(match words {
        [name, "nowhere"] => {
            let running_hosts = hosts_running(sim, name, false)?;
            failure_unless(running_hosts.is_empty(), format!("{name} runs on {running_hosts:?}"))
        }
        [name, "promoted", "nowhere"] => {
            let running_hosts = hosts_running(sim, name, true)?;
            failure_unless(running_hosts.is_empty(), format!("{name} is promoted on {running_hosts:?}"))
        }
        [name, "promoted", "on", nodes @ ..] => check_placement(sim, name, nodes, true)?,
        [name, "on", nodes @ ..] => check_placement(sim, name, nodes, false)?,
        [name, "starting", "on", node] => {
            let state = sim.newest_state();
            let is_starting = state
                .claims_of(&ResourceId::from(*name))
                .any(|(key, claim)| key.node.as_str() == *node && claim.phase == Phase::Starting);
            failure_unless(is_starting, format!("{name} has no claim to start there"))
        }
        [name, "claimed", "on", node] => {
            let is_claimed = sim
                .newest_state()
                .claims
                .keys()
                .any(|key| key.instance.resource.as_str() == *name && key.node.as_str() == *node);
            failure_unless(is_claimed, format!("{name} has no claim there"))
        }
        [name, "unclaimed"] => {
            let claims = sim.newest_state().claims.keys().filter(|key| key.instance.resource.as_str() == *name);
            let claims: Vec<String> = claims.map(ToString::to_string).collect();
            failure_unless(claims.is_empty(), format!("there is {claims:?}"))
        }
        ["node", name, expected] => {
            let node = sim.hosts[find_host(sim, name)?].name.clone();
            let membership = sim.newest_state().nodes.get(&node).map(|node| node.membership);
            let actual = membership
                .map_or("unknown".to_owned(), |member_state: Membership| format!("{member_state:?}").to_lowercase());
            failure_unless(actual == *expected, format!("{name} is {actual}"))
        }
        [name, "failed", number, "times", "on", node] => {
            let expected: u32 = number.parse().map_err(|_| format!("`{number}` is no number"))?;
            let records = sim
                .newest_state()
                .history
                .iter()
                .filter(|(key, _)| key.instance.resource.as_str() == *name && key.node.as_str() == *node);
            let count: u32 = records.map(|(_, record)| record.fail_count).sum();
            failure_unless(count == expected, format!("it failed {count} times"))
        }
        [name, "blocked"] => {
            let verdicts = verdict_texts(sim, name)?;
            let blocked = verdicts.iter().any(|verdict| verdict.starts_with("Blocked"));
            failure_unless(blocked, format!("{name}: {verdicts:?}"))
        }
        [name, "waits"] => {
            let verdicts = verdict_texts(sim, name)?;
            failure_unless(verdicts.iter().any(|verdict| verdict.starts_with("Wait")), format!("{name}: {verdicts:?}"))
        }
        [name, "assigned", "nowhere"] => {
            let assigned_nodes = sim.newest_state().assignment.iter().filter(|(id, _)| id.resource.as_str() == *name);
            let assigned_nodes: Vec<_> = assigned_nodes.map(|(_, to)| to.to.node.to_string()).collect();
            failure_unless(assigned_nodes.is_empty(), format!("{name} is assigned to {assigned_nodes:?}"))
        }
        ["no", "start", "since"] => {
            let starts = sim.stats.starts - baseline.starts;
            failure_unless(starts == 0, format!("{starts} starts since"))
        }
        [number, "starts", "since"] => {
            let starts = sim.stats.starts - baseline.starts;
            let expected: u64 = number.parse().map_err(|_| format!("`{number}` is no number"))?;
            failure_unless(starts == expected, format!("{starts} starts since"))
        }
        ["no", "fencing", "since"] => {
            let fences = sim.stats.fences - baseline.fences;
            failure_unless(fences == 0, format!("{fences} attempts since"))
        }
        [number, "attempts", "since"] => {
            let fences = sim.stats.fences - baseline.fences;
            let expected: u64 = number.parse().map_err(|_| format!("`{number}` is no number"))?;
            failure_unless(fences == expected, format!("{fences} attempts since"))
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
            failure_unless(actual == *expected, format!("the last attempt: {actual}"))
        }
        [name, "is", "up"] => {
            let host = find_host(sim, name)?;
            failure_unless(sim.hosts[host].is_up, format!("{name} is off"))
        }
        [name, "is", "off"] => {
            let host = find_host(sim, name)?;
            failure_unless(!sim.hosts[host].is_up, format!("{name} is up"))
        }
        ["leader"] => failure_unless(sim.log.leader.is_some(), "nobody leads".to_owned()),
        ["no", "leader"] => failure_unless(sim.log.leader.is_none(), "somebody leads".to_owned()),
        ["leader", "is", "not", name] => {
            let host = find_host(sim, name)?;
            failure_unless(sim.log.leader.is_some_and(|leader| leader != host), format!("{:?} leads", sim.log.leader))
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
            failure_unless(actual == *expected, format!("it is {actual}"))
        }
        ["an", "alarm"] => failure_unless(!sim.newest_state().alarms.is_empty(), "there is no alarm".to_owned()),
        ["no", "alarm"] => {
            let last = sim.newest_state().alarms.last().map(|alarm| alarm.text.clone()).unwrap_or_default();
            failure_unless(sim.newest_state().alarms.is_empty(), format!("there is an alarm: {last}"))
        }
        ["everything", "settled"] => sim.convergence_problem(),
        ["forge", "shows", state] => {
            let target = sim.newest_state().target.as_ref().map(|target| target.revision.clone());
            let shown = target.and_then(|revision| sim.forge.statuses.get(&revision).copied());
            let shown = shown.map_or("nothing".to_owned(), |state| state.to_string());
            failure_unless(shown == *state, format!("it shows {shown}"))
        }
        ["forge", "shows", "another", "as", state] => {
            let target = sim.newest_state().target.as_ref().map(|target| target.revision.clone());
            let others = sim.forge.statuses.iter().filter(|(revision, _)| Some(*revision) != target.as_ref());
            let shown: Vec<String> = others.map(|(_, state)| state.to_string()).collect();
            failure_unless(shown.iter().any(|shown| shown == state), format!("it shows {shown:?}"))
        }
        ["forge", "was", "asked", number, "times"] => {
            let expected: u64 = number.parse().map_err(|_| format!("`{number}` is no number"))?;
            failure_unless(
                sim.forge.request_count == expected,
                format!("it was asked {} times", sim.forge.request_count),
            )
        }
        ["reports", "fail"] => failure_unless(sim.newest_state().outbox.failing.is_some(), "they do not".to_owned()),
        ["nothing", "is", "left", "to", "report"] => {
            let waiting = sim.newest_state().outbox.unsent().len();
            let failing = sim.newest_state().outbox.failing.clone();
            failure_unless(waiting == 0 && failing.is_none(), format!("{waiting} words wait, failing: {failing:?}"))
        }
        _ => return Err("nobody knows what this asks for".to_owned()),
    })
}

/// The hosts on which a resource truly runs. `promoted`: only those on which it is promoted.
fn hosts_running(sim: &Sim, name: &str, promoted: bool) -> Result<Vec<String>, String> {
    let service_id = sim.spec_service_id(&ResourceId::from(name));
    // A resource that was removed from git may still run.
    let service_id = service_id.unwrap_or_else(|| format!("/run/{name}").into());
    let running = sim
        .hosts
        .iter()
        .filter(|host| host.services.get(&service_id).is_some_and(|service| service.promoted || !promoted));
    Ok(running.map(|host| host.name.to_string()).collect())
}

/// `n1 or n2` means exactly one of these nodes; `n1 n2` means exactly these nodes.
fn check_placement(sim: &Sim, name: &str, nodes: &[&str], promoted: bool) -> Result<Option<String>, String> {
    let running_hosts = hosts_running(sim, name, promoted)?;
    let expected_nodes: Vec<String> =
        nodes.iter().filter(|word| **word != "or").map(|word| (*word).to_owned()).collect();
    expected_nodes.iter().try_for_each(|name| find_host(sim, name).map(|_| ()))?;
    let matches = match nodes.contains(&"or") {
        true => running_hosts.len() == 1 && expected_nodes.contains(&running_hosts[0]),
        false => running_hosts == expected_nodes,
    };
    let state = sim.newest_state();
    let is_promoted = |role: Role| role == Role::Promoted;
    let claims: Vec<String> = state
        .claims_of(&ResourceId::from(name))
        .map(|(key, claim)| {
            format!("{key} {:?}{}", claim.phase, if is_promoted(claim.role) { " promoted" } else { "" })
        })
        .collect();
    // The cluster must know it too: the start must have ended.
    let resource = ResourceId::from(name);
    let running_claims = state
        .claims_of(&resource)
        .filter(|(_, claim)| claim.phase == Phase::Running && (!promoted || claim.role == Role::Promoted));
    let is_known_to_cluster = running_claims.count() >= running_hosts.len();
    Ok((!matches || !is_known_to_cluster).then(|| format!("{name} runs on {running_hosts:?}, claims {claims:?}")))
}

fn verdict_texts(sim: &mut Sim, name: &str) -> Result<Vec<String>, String> {
    let newest_index = sim.states.len() - 1;
    let graph = sim.graph(newest_index);
    let debug_text = |verdict: &Verdict| format!("{verdict:?}");
    let own_verdicts = graph.verdicts().iter().filter(|(id, _)| id.resource.as_str() == name);
    Ok(own_verdicts.map(|(_, verdict)| debug_text(verdict)).collect())
}
