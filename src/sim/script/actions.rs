//! Sentences that describe faults and the actions of people.

use super::{ScriptRunner, find_host, parse_seconds_as_ms};
use crate::faults::{FOREVER_MS, Fault};
use crate::world::Sim;
use crate::world::agents::Behavior;
use hafen_model::{ActionKind, ResourceId, Revision};
use hafen_state::{Command, OverrideKind, OverrideScope};

/// Carries out one sentence.
pub(super) fn run_action(runner: &mut ScriptRunner, words: &[&str]) -> Result<(), String> {
    if let Some(result) = run_time_statement(runner, words) {
        return result;
    }
    let sim = runner.started_sim()?;
    if let Some(result) = run_operator_statement(sim, words) {
        return result;
    }
    let fault = parse_fault(sim, words)?;
    if let Some(fault) = fault {
        sim.inject_fault(fault);
    }
    Ok(())
}

fn run_time_statement(runner: &mut ScriptRunner, words: &[&str]) -> Option<Result<(), String>> {
    match words {
        ["settle"] => Some(runner.settle()),
        ["wait", number, "s"] => Some(parse_seconds_as_ms(number).and_then(|ms| {
            let sim = runner.started_sim()?;
            sim.run_until(sim.now + ms).map_err(|violation| violation.to_string())
        })),
        ["remember"] => Some(
            runner
                .started_sim()
                .map(|sim| super::BaselineCounters { starts: sim.stats.starts, fences: sim.stats.fences })
                .map(|counters| runner.baseline = counters),
        ),
        _ => None,
    }
}

fn target_revision(sim: &Sim) -> Result<Revision, String> {
    sim.newest_state().target.as_ref().map(|target| target.revision.clone()).ok_or("there is no target".to_owned())
}

fn run_operator_statement(sim: &mut Sim, words: &[&str]) -> Option<Result<(), String>> {
    let node_id = |sim: &Sim, name: &str| find_host(sim, name).map(|host| sim.hosts[host].name.clone());
    let set_override = |sim: &mut Sim, scope: OverrideScope, kind: OverrideKind| {
        let (by, reason) = ("ann".into(), "a test".into());
        require_leader(sim.submit_as_operator(vec![Command::SetOverride { scope, kind, by, reason, expires_ms: None }]))
    };
    let clear_overrides = |sim: &mut Sim, scope: OverrideScope, matches: fn(&OverrideKind) -> bool| {
        let override_ids: Vec<_> = sim
            .newest_state()
            .overrides_of(&scope)
            .filter(|(_, entry)| matches(&entry.kind))
            .map(|(id, _)| id)
            .collect();
        let commands: Vec<_> =
            override_ids.into_iter().map(|id| Command::ClearOverride { id, by: "ann".into() }).collect();
        match commands.is_empty() {
            true => Err("there is nothing to take back".to_owned()),
            false => require_leader(sim.submit_as_operator(commands)),
        }
    };
    let result = match words {
        ["drain", name] => {
            node_id(sim, name).and_then(|node| set_override(sim, OverrideScope::Node(node), OverrideKind::Drain))
        }
        ["undrain", name] => node_id(sim, name).and_then(|node| {
            clear_overrides(sim, OverrideScope::Node(node), |kind| matches!(kind, OverrideKind::Drain))
        }),
        ["move", name, "to", to] => node_id(sim, to)
            .and_then(|to| set_override(sim, OverrideScope::Resource((*name).into()), OverrideKind::Move { to })),
        ["move", name, "to", to, "for", number, "s"] => node_id(sim, to).and_then(|to| {
            let expires_at = sim.newest_state().now_ms + parse_seconds_as_ms(number)?;
            let (by, reason) = ("ann".into(), "a test".into());
            let (scope, kind) = (OverrideScope::Resource((*name).into()), OverrideKind::Move { to });
            require_leader(sim.submit_as_operator(vec![Command::SetOverride {
                scope,
                kind,
                by,
                reason,
                expires_ms: Some(expires_at),
            }]))
        }),
        ["ban", name, "from", from] => node_id(sim, from)
            .and_then(|node| set_override(sim, OverrideScope::Resource((*name).into()), OverrideKind::Ban { node })),
        ["unban", name] => clear_overrides(sim, OverrideScope::Resource((*name).into()), |kind| {
            matches!(kind, OverrideKind::Ban { .. })
        }),
        ["stop", name] => set_override(sim, OverrideScope::Resource((*name).into()), OverrideKind::Stop),
        ["unstop", name] => {
            clear_overrides(sim, OverrideScope::Resource((*name).into()), |kind| matches!(kind, OverrideKind::Stop))
        }
        ["maintenance", "begins"] => set_override(sim, OverrideScope::Cluster, OverrideKind::Maintenance),
        ["maintenance", "ends"] => {
            clear_overrides(sim, OverrideScope::Cluster, |kind| matches!(kind, OverrideKind::Maintenance))
        }
        ["maintenance", "of", name, "begins"] => {
            set_override(sim, OverrideScope::Resource((*name).into()), OverrideKind::Maintenance)
        }
        ["maintenance", "of", name, "ends"] => clear_overrides(sim, OverrideScope::Resource((*name).into()), |kind| {
            matches!(kind, OverrideKind::Maintenance)
        }),
        ["fence", name] => {
            node_id(sim, name).and_then(|node| set_override(sim, OverrideScope::Node(node), OverrideKind::Fence))
        }
        ["cleanup"] => require_leader(sim.submit_as_operator(vec![Command::ClearFailures {
            resource: None,
            node: None,
            by: "ann".into(),
        }])),
        ["suspend"] => set_override(sim, OverrideScope::Cluster, OverrideKind::Suspend),
        ["resume"] => clear_overrides(sim, OverrideScope::Cluster, |kind| matches!(kind, OverrideKind::Suspend)),
        ["confirm", "the", "target"] => target_revision(sim).and_then(|revision| {
            require_leader(sim.submit_as_operator(vec![Command::Confirm { leader: None, revision, by: "ann".into() }]))
        }),
        ["roll", "back"] => target_revision(sim).and_then(|from| {
            let (by, reason) = ("ann".into(), "a test".into());
            require_leader(sim.submit_as_operator(vec![Command::Rollback { from, by, reason }]))
        }),
        ["release", "the", "hold"] => {
            let held = sim.newest_state().rollout.held.last().map(|held| held.revision.clone());
            held.ok_or("nothing is held".to_owned()).and_then(|revision| {
                require_leader(sim.submit_as_operator(vec![Command::ReleaseHold { revision, by: "ann".into() }]))
            })
        }
        ["confirm", name, "is", "off"] => node_id(sim, name).and_then(|node| {
            let boot = sim.newest_state().nodes.get(&node).map(|node| node.incarnation.boot.clone());
            let boot = boot.ok_or("it never joined")?;
            let (by, reason) = ("ann".into(), "a test".into());
            require_leader(sim.submit_as_operator(vec![Command::ConfirmOff { node, boot, by, reason }]))
        }),
        ["machine", "of", name, "is", "replaced"] => find_host(sim, name).and_then(|host| sim.replace_machine(host)),
        ["former", "machine", "of", name, "boots"] => find_host(sim, name).map(|host| {
            (sim.hosts[host].machine_number, sim.hosts[host].stays_off) = (0, false);
            sim.power_on(host);
        }),
        ["trust", "devices", "of", name] => node_id(sim, name).and_then(|node| {
            let state = sim.newest_state();
            let node_state = state.nodes.get(&node).ok_or("it never joined")?;
            let levels = node_state.document.as_ref().map_or(0, |document| document.node.fencing.len());
            let trust = (0..levels as u32).filter_map(|level| {
                let digest = hafen_state::State::level_digest(node_state, level)?;
                let (by, reason) = ("ann".into(), "a test".into());
                Some(Command::Trust { node: node.clone(), level, digest, by, reason })
            });
            let commands = trust.collect();
            require_leader(sim.submit_as_operator(commands))
        }),
        _ => return None,
    };
    Some(result)
}

fn require_leader(was_received: bool) -> Result<(), String> {
    if was_received { Ok(()) } else { Err("no leader with a quorum could be asked".to_owned()) }
}

/// The fault that a sentence describes. None: the sentence was carried out immediately.
fn parse_fault(sim: &mut Sim, words: &[&str]) -> Result<Option<Fault>, String> {
    let leader = sim.log.leader;
    let host_named =
        |name: &str| if name == "leader" { leader.ok_or("nobody leads".to_owned()) } else { find_host(sim, name) };
    Ok(Some(match words {
        [node, "loses", "its", "power"] => Fault::PowerCut { host: host_named(node)?, duration_ms: FOREVER_MS },
        [node, "loses", "its", "power", "for", number, "s"] => {
            Fault::PowerCut { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["everybody", "loses", "power", "for", number, "s"] => {
            Fault::AllPowerCut { duration_ms: parse_seconds_as_ms(number)? }
        }
        [node, "boots"] => {
            let host = host_named(node)?;
            sim.hosts[host].stays_off = false;
            sim.power_on(host);
            return Ok(None);
        }
        [node, "stays", "off"] => {
            let host = host_named(node)?;
            sim.hosts[host].stays_off = true;
            if sim.hosts[host].is_up {
                sim.crash(host);
            }
            return Ok(None);
        }
        [node, "freezes", "for", number, "s"] => {
            Fault::MachinePaused { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["daemon", "of", node, "freezes", "for", number, "s"] => {
            Fault::DaemonStalled { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["daemon", "of", node, "is", "killed", "for", number, "s"] => {
            Fault::DaemonKilled { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["daemon", "of", node, "is", "restarted"] => Fault::DaemonRestart { host: host_named(node)? },
        [node, "is", "upgraded"] => Fault::Upgrade { host: host_named(node)? },
        [node, "leaves"] => Fault::Leaves { host: host_named(node)? },
        [node, "loses", "its", "network"] => Fault::Isolated { host: host_named(node)?, duration_ms: FOREVER_MS },
        [node, "loses", "its", "network", "for", number, "s"] => {
            Fault::Isolated { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        [a, "and", b, "do", "not", "hear", "each", "other"] => Fault::LinkCut {
            host: host_named(a)?,
            other: host_named(b)?,
            both_directions: true,
            duration_ms: FOREVER_MS,
        },
        ["nothing", "gets", "from", a, "to", b] => Fault::LinkCut {
            host: host_named(a)?,
            other: host_named(b)?,
            both_directions: false,
            duration_ms: FOREVER_MS,
        },
        [node, "hears", "nothing"] => Fault::InboundBlocked { host: host_named(node)?, duration_ms: FOREVER_MS },
        ["network", "splits", sides @ ..] => {
            let first_side = sides.iter().take_while(|name| **name != "|");
            let mut side_mask = 0;
            for name in first_side {
                side_mask |= 1 << host_named(name)?;
            }
            Fault::Partition { side_mask, duration_ms: FOREVER_MS }
        }
        ["network", "heals"] => {
            sim.cut_links.clear();
            sim.lossy_links.clear();
            sim.hosts.iter_mut().for_each(|host| host.extra_delay_ms = 0);
            return Ok(None);
        }
        ["network", "loses", number, "%"] => {
            Fault::PacketLoss { percent: number.parse().map_err(|_| "that is no number")?, duration_ms: FOREVER_MS }
        }
        [node, "answers", "late", "by", number, "s"] => Fault::SlowLinks {
            host: host_named(node)?,
            extra_delay_ms: parse_seconds_as_ms(number)?,
            duration_ms: FOREVER_MS,
        },
        ["tcp", "port", "of", node, "is", "closed", "for", number, "s"] => {
            Fault::TcpBlocked { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["no", "agent", "runs", "for", number, "s", "on", nodes @ ..] => {
            let mut host_mask = 0;
            for name in nodes {
                host_mask |= 1 << host_named(name)?;
            }
            Fault::AgentsUnavailable { host_mask, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["leader", "steps", "down"] => Fault::LeaderStepsDown,
        ["forge", behavior @ ..] => {
            let forge = &mut sim.forge;
            match behavior {
                ["is", "down"] => forge.is_down = true,
                ["is", "up"] => (forge.is_down, forge.drops_responses, forge.rejects_commits) = (false, false, false),
                ["is", "mute"] => forge.drops_responses = true,
                ["knows", "no", "commit"] => forge.rejects_commits = true,
                ["takes", number, "s"] => forge.latency_ms = parse_seconds_as_ms(number)?,
                _ => return Err("a forge cannot do this".to_owned()),
            }
            return Ok(None);
        }
        ["answers", "of", "the", "log", "are", "lost", number] => {
            Fault::LostReplies { count: number.parse().map_err(|_| "that is no number")? }
        }
        ["disk", "of", node, "stalls", "for", number, "s"] => {
            Fault::DiskStalls { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["disk", "of", node, "is", number, "entries", "older"] => {
            let entries = number.parse().map_err(|_| "that is no number")?;
            Fault::OldDisk { host: host_named(node)?, entries, duration_ms: 1_000 }
        }
        ["clock", "of", node, "jumps", "by", number, "s"] => {
            let ms = number.parse::<i64>().map_err(|_| "that is no number")? * 1_000;
            Fault::ClockJumps { host: host_named(node)?, jump_ms: ms }
        }
        [resource, "dies"] => Fault::ServiceDies { resource: parse_resource(sim, resource)? },
        [action, "of", resource, "on", node, behavior] => {
            let kind = parse_action(action)?;
            let (host, resource) = (host_named(node)?, parse_resource(sim, resource)?);
            match behavior.strip_suffix("-always") {
                Some(behavior) => {
                    let service_id = sim.spec_service_id(&resource).ok_or("it is no resource")?;
                    let mode = parse_behavior(behavior)?;
                    if mode == Behavior::Works {
                        sim.hosts[host].next_action_faults.remove(&(service_id.clone(), kind));
                        sim.hosts[host].permanent_action_faults.remove(&(service_id, kind));
                    } else {
                        sim.hosts[host].permanent_action_faults.insert((service_id, kind), mode);
                    }
                    return Ok(None);
                }
                None => Fault::AgentMisbehaves { host, resource, kind, mode: parse_behavior(behavior)? },
            }
        }
        ["device", device, "of", node, behavior] => {
            let (host, mode) = (host_named(node)?, parse_behavior(behavior)?);
            sim.hosts[host].device_overrides.insert(hafen_model::DeviceId::new(*device), mode);
            return Ok(None);
        }
        ["devices", "of", node, behavior] => Fault::DeviceMisbehaves {
            host: host_named(node)?,
            mode: parse_behavior(behavior)?,
            duration_ms: FOREVER_MS,
        },
        ["somebody", "moves", resource, "to", node] => {
            Fault::MovedByHand { host: host_named(node)?, resource: ResourceId::from(*resource) }
        }
        [node, "is", "set", "back", "by", number, "s"] => {
            Fault::SnapshotRestored { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        [node, "goes", "on", "alone", "for", number, "s"] => {
            Fault::Recover { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        [node, "does", "not", "vote", "for", number, "s"] => {
            Fault::BecomesLearner { host: host_named(node)?, duration_ms: parse_seconds_as_ms(number)? }
        }
        ["somebody", "starts", resource, "on", node] => {
            Fault::StartedByHand { host: host_named(node)?, resource: parse_resource(sim, resource)? }
        }
        _ => return Err("nobody knows how to do this".to_owned()),
    }))
}

fn parse_resource(sim: &Sim, name: &str) -> Result<ResourceId, String> {
    let id = ResourceId::from(name);
    if sim.spec.resources.contains_key(&id) { Ok(id) } else { Err(format!("no resource `{name}`")) }
}

fn parse_action(text: &str) -> Result<ActionKind, String> {
    use ActionKind as A;
    let changes = [A::Start, A::Stop, A::Promote, A::Demote, A::Reload, A::MigrateTo, A::MigrateFrom];
    let mut all_kinds = changes.into_iter().chain([A::Monitor, A::Probe, A::Notify]);
    all_kinds.find(|kind| kind.to_string() == text).ok_or_else(|| format!("no action `{text}`"))
}

/// Parses `fails`, `hangs`, `lies` and so on: the behaviour of the next action. With the suffix `-always`, it applies
/// to every action.
fn parse_behavior(text: &str) -> Result<Behavior, String> {
    Ok(match text {
        "work" | "works" => Behavior::Works,
        "fail" | "fails" => Behavior::Fails,
        "hang" | "hangs" => Behavior::Hangs,
        "lie" | "lies" => Behavior::ReportsFalsely,
        "slow" => Behavior::Slow,
        "late" => Behavior::TakesEffectLate,
        "half" => Behavior::PartlyWorks,
        "missing" => Behavior::NotInstalled,
        other => return Err(format!("nothing can behave as `{other}`")),
    })
}
