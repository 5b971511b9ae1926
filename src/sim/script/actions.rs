//! Runs the script lines that let time pass, inject faults, or change the simulated world.

use super::{ScriptError, ScriptRunner, StartAndFenceCounts, find_host, operator, parse_seconds_as_ms};
use crate::faults::{FOREVER_MS, Fault};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, DeviceId, ResourceId};

/// Carries out one script line that describes an action, given as its words.
pub(super) fn run_action(runner: &mut ScriptRunner, words: &[&str]) -> Result<(), ScriptError> {
    let sim = runner.started_sim()?;
    if let Some(commands) = operator::parse_commands(sim, words)? {
        return operator::submit(sim, commands);
    }
    match words {
        ["settle"] => runner.settle()?,
        ["wait", seconds, "s"] => sim.run_until(sim.now_ms + parse_seconds_as_ms(seconds)?)?,
        ["remember"] => {
            runner.remembered_counts = StartAndFenceCounts {
                start_count: sim.stats.start_count,
                fence_attempt_count: sim.stats.fence_attempt_count,
            }
        }
        _ => apply_simulation_change(sim, words)?,
    }
    Ok(())
}

/// Changes a machine, a device, the network or the forge. Changes that a schedule can also make are injected as faults.
fn apply_simulation_change(sim: &mut Sim, words: &[&str]) -> Result<(), ScriptError> {
    match words {
        ["machine", "of", node, "is", "replaced"] => sim.replace_machine(find_host(sim, node)?)?,
        ["former", "machine", "of", node, "boots"] => {
            let host = find_host(sim, node)?;
            sim.hosts[host].machine_number = 0;
            sim.hosts[host].stays_off = false;
            sim.power_on(host);
        }
        [node, "boots"] => {
            let host = parse_host(sim, node)?;
            sim.hosts[host].stays_off = false;
            sim.power_on(host);
        }
        [node, "stays", "off"] => sim.power_off_permanently(parse_host(sim, node)?),
        ["network", "heals"] => {
            sim.cut_links.clear();
            sim.lossy_links.clear();
            for host in &mut sim.hosts {
                host.extra_delay_ms = 0;
            }
        }
        ["forge", behavior @ ..] => set_forge_behavior(sim, behavior)?,
        ["device", device, "of", node, behavior] => {
            let host = parse_host(sim, node)?;
            sim.hosts[host].behavior_by_device.insert(DeviceId::new(*device), parse_behavior(behavior)?);
        }
        _ => {
            if let [action, "of", resource, "on", node, behavior] = words
                && let Some(behavior) = behavior.strip_suffix("-always")
            {
                return set_permanent_agent_behavior(sim, action, resource, node, behavior);
            }
            sim.inject_fault(parse_fault(sim, words)?);
        }
    }
    Ok(())
}

fn set_forge_behavior(sim: &mut Sim, words: &[&str]) -> Result<(), ScriptError> {
    let forge = &mut sim.forge;
    match words {
        ["is", "down"] => forge.is_down = true,
        ["is", "up"] => {
            forge.is_down = false;
            forge.drops_responses = false;
            forge.rejects_commits = false;
        }
        ["is", "mute"] => forge.drops_responses = true,
        ["knows", "no", "commit"] => forge.rejects_commits = true,
        ["takes", seconds, "s"] => forge.latency_ms = parse_seconds_as_ms(seconds)?,
        _ => return Err(ScriptError::UnknownForgeBehavior),
    }
    Ok(())
}

/// Makes every action of one kind, such as every start, behave in the given way for a resource on a node.
fn set_permanent_agent_behavior(
    sim: &mut Sim,
    action: &str,
    resource: &str,
    node: &str,
    behavior: &str,
) -> Result<(), ScriptError> {
    let kind = parse_action(action)?;
    let host = parse_host(sim, node)?;
    let Some(service_id) = sim.spec_service_id(&resource.into()) else {
        return Err(ScriptError::UnknownResource(resource.to_owned()));
    };
    let machine = &mut sim.hosts[host];
    let fault_key = (service_id, kind);
    let behavior = parse_behavior(behavior)?;
    if behavior == SimulatedBehavior::Works {
        machine.next_action_faults.remove(&fault_key);
        machine.permanent_action_faults.remove(&fault_key);
    } else {
        machine.permanent_action_faults.insert(fault_key, behavior);
    }
    Ok(())
}

fn parse_fault(sim: &Sim, words: &[&str]) -> Result<Fault, ScriptError> {
    Ok(match words {
        [node, "loses", "its", "power"] => Fault::PowerCut { host: parse_host(sim, node)?, duration_ms: FOREVER_MS },
        [node, "loses", "its", "power", "for", number, "s"] => {
            Fault::PowerCut { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["everybody", "loses", "power", "for", number, "s"] => {
            Fault::AllPowerCut { duration_ms: parse_seconds_as_ms(number)? }
        }
        [node, "freezes", "for", number, "s"] => {
            Fault::MachinePaused { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["daemon", "of", node, "freezes", "for", number, "s"] => {
            Fault::DaemonStalled { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["daemon", "of", node, "is", "killed", "for", number, "s"] => {
            Fault::DaemonKilled { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["daemon", "of", node, "is", "restarted"] => Fault::DaemonRestart { host: parse_host(sim, node)? },
        [node, "is", "upgraded"] => Fault::Upgrade { host: parse_host(sim, node)? },
        [node, "leaves"] => Fault::LeaveRequested { host: parse_host(sim, node)? },
        [node, "loses", "its", "network"] => Fault::Isolated { host: parse_host(sim, node)?, duration_ms: FOREVER_MS },
        [node, "loses", "its", "network", "for", number, "s"] => {
            Fault::Isolated { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        [first_node, "and", second_node, "do", "not", "hear", "each", "other"] => Fault::LinkCut {
            host: parse_host(sim, first_node)?,
            other_host: parse_host(sim, second_node)?,
            cuts_both_directions: true,
            duration_ms: FOREVER_MS,
        },
        ["nothing", "gets", "from", first_node, "to", second_node] => Fault::LinkCut {
            host: parse_host(sim, first_node)?,
            other_host: parse_host(sim, second_node)?,
            cuts_both_directions: false,
            duration_ms: FOREVER_MS,
        },
        [node, "hears", "nothing"] => Fault::InboundBlocked { host: parse_host(sim, node)?, duration_ms: FOREVER_MS },
        ["network", "splits", sides @ ..] => {
            let first_side = sides.split(|word| *word == "|").next().unwrap_or_default();
            Fault::Partition { first_side_host_mask: parse_host_mask(sim, first_side)?, duration_ms: FOREVER_MS }
        }
        ["network", "loses", number, "%"] => {
            Fault::PacketLoss { percent: parse_fault_number(number)?, duration_ms: FOREVER_MS }
        }
        [node, "answers", "late", "by", number, "s"] => Fault::SlowLinks {
            host: parse_host(sim, node)?,
            extra_delay_ms: parse_seconds_as_ms(number)?,
            duration_ms: FOREVER_MS,
        },
        ["tcp", "port", "of", node, "is", "closed", "for", number, "s"] => {
            Fault::TcpBlocked { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["no", "agent", "runs", "for", number, "s", "on", nodes @ ..] => Fault::AgentsUnavailable {
            host_mask: parse_host_mask(sim, nodes)?,
            duration_ms: parse_seconds_as_ms(number)?,
        },
        ["leader", "steps", "down"] => Fault::LeaderStepsDown,
        ["answers", "of", "the", "log", "are", "lost", number] => {
            Fault::LostReplies { count: parse_fault_number(number)? }
        }
        ["disk", "of", node, "stalls", "for", number, "s"] => {
            Fault::DiskStalls { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["disk", "of", node, "is", number, "entries", "older"] => {
            let lost_entry_count = parse_fault_number(number)?;
            Fault::OldDisk { host: parse_host(sim, node)?, lost_entry_count, duration_ms: 1_000 }
        }
        ["clock", "of", node, "jumps", "by", number, "s"] => {
            let seconds: i64 = parse_fault_number(number)?;
            Fault::ClockJumps { host: parse_host(sim, node)?, jump_ms: seconds * 1_000 }
        }
        [resource, "dies"] => Fault::ServiceDies { resource: parse_resource(sim, resource)? },
        [action, "of", resource, "on", node, behavior] => Fault::AgentMisbehaves {
            kind: parse_action(action)?,
            host: parse_host(sim, node)?,
            resource: parse_resource(sim, resource)?,
            behavior: parse_behavior(behavior)?,
        },
        ["devices", "of", node, behavior] => Fault::DeviceMisbehaves {
            host: parse_host(sim, node)?,
            behavior: parse_behavior(behavior)?,
            duration_ms: FOREVER_MS,
        },
        ["somebody", "moves", resource, "to", node] => {
            Fault::MovedByHand { host: parse_host(sim, node)?, resource: ResourceId::from(*resource) }
        }
        [node, "is", "set", "back", "by", number, "s"] => {
            Fault::SnapshotRestored { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        [node, "goes", "on", "alone", "for", number, "s"] => {
            Fault::Recover { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        [node, "does", "not", "vote", "for", number, "s"] => {
            Fault::BecomesLearner { host: parse_host(sim, node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["somebody", "starts", resource, "on", node] => {
            Fault::StartedByHand { host: parse_host(sim, node)?, resource: parse_resource(sim, resource)? }
        }
        _ => return Err(ScriptError::UnknownAction),
    })
}

/// The host with this name. `leader` names the host that leads now.
fn parse_host(sim: &Sim, name: &str) -> Result<usize, ScriptError> {
    if name == "leader" {
        return sim.log.leader.ok_or(ScriptError::NoLeader);
    }
    find_host(sim, name)
}

/// A mask in which the bits of these hosts are set.
fn parse_host_mask(sim: &Sim, names: &[&str]) -> Result<u64, ScriptError> {
    let mut host_mask = 0;
    for name in names {
        host_mask |= 1 << parse_host(sim, name)?;
    }
    Ok(host_mask)
}

fn parse_fault_number<T: std::str::FromStr>(text: &str) -> Result<T, ScriptError> {
    text.parse().map_err(|_| ScriptError::InvalidFaultNumber)
}

fn parse_resource(sim: &Sim, name: &str) -> Result<ResourceId, ScriptError> {
    if !sim.spec.resources.contains_key(name) {
        return Err(ScriptError::UnknownResource(name.to_owned()));
    }
    Ok(name.into())
}

fn parse_action(text: &str) -> Result<ActionKind, ScriptError> {
    let kind = ActionKind::ALL.into_iter().find(|kind| kind.to_string() == text);
    kind.ok_or_else(|| ScriptError::UnknownAgentAction(text.to_owned()))
}

/// Parses `fails`, `hangs`, `lies` and so on: the behaviour of the next action. With the suffix `-always`, it applies
/// to every action.
fn parse_behavior(text: &str) -> Result<SimulatedBehavior, ScriptError> {
    Ok(match text {
        "work" | "works" => SimulatedBehavior::Works,
        "fail" | "fails" => SimulatedBehavior::Fails,
        "hang" | "hangs" => SimulatedBehavior::Hangs,
        "lie" | "lies" => SimulatedBehavior::ReportsFalsely,
        "slow" => SimulatedBehavior::Slow,
        "late" => SimulatedBehavior::TakesEffectLate,
        "half" => SimulatedBehavior::PartlyWorks,
        "missing" => SimulatedBehavior::NotInstalled,
        other => return Err(ScriptError::UnknownBehavior(other.to_owned())),
    })
}
