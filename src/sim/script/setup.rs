//! Parses the script lines that describe the cluster: nodes, resources, placement and order.

use super::{ScriptError, parse_number, parse_seconds_as_ms};
use hafen_model::*;
use std::fmt::Debug;
use std::time::Duration;

/// Applies one script line that describes the cluster, given as its words, to the spec.
pub fn apply_setup_statement(spec: &mut Spec, words: &[&str]) -> Result<(), ScriptError> {
    match words {
        ["nodes", names @ ..] => spec.add_nodes(names, NodeRole::Voter),
        ["witness", name] => _ = spec.add_node(name, NodeRole::Witness),
        ["agents", names @ ..] => spec.add_nodes(names, NodeRole::Agent),
        ["resources", names @ ..] => spec.add_resources(names),
        ["removes", name] => remove_resource_or_node(spec, name)?,
        ["renames", old_name, "to", new_name] => {
            let resource =
                spec.resources.remove(*old_name).ok_or_else(|| ScriptError::UnknownResource((*old_name).to_owned()))?;
            spec.resources.insert((*new_name).into(), resource);
        }
        ["group", name, "of", members @ ..] => spec.add_group(name, members),
        ["clone", name, "of", resource, remaining_words @ ..] => add_clone(spec, name, resource, remaining_words)?,
        ["commits", "are", "reported"] => {
            let status_destination = ForgeStatusDestination {
                provider: Provider::Gitea,
                url: "https://git.example.com".into(),
                project: "ops/cluster".into(),
                token: SecretFile { file: "/etc/hafen/secrets/forge".into() },
                context: "hafen/sim".into(),
                target_url: None,
                ca: None,
            };
            spec.cluster.source = Some(GitSource {
                url: None,
                branch: "main".into(),
                path: String::new(),
                interval: Duration::from_secs(60),
                webhook: None,
                report: Some(status_destination),
            });
        }
        ["no", "fencing"] => spec.cluster.fencing.enabled = false,
        ["fencing", "is", "enabled"] => {
            spec.cluster.fencing.enabled = true;
            spec.cluster.fencing.assume_off = None;
        }
        ["placement", option] => {
            use Placement::{Balanced, Minimal, Spread, Utilization};
            spec.cluster.placement = parse_variant(option, &[Spread, Utilization, Balanced, Minimal])?;
        }
        ["fencing", "assumes", "off", "after", number, "s"] => {
            spec.cluster.fencing.enabled = false;
            spec.cluster.fencing.assume_off = Some(Duration::from_millis(parse_seconds_as_ms(number)?));
        }
        ["drift", "is", "reported"] => spec.cluster.drift_policy = DriftPolicy::Report,
        ["commits", "are", "confirmed", "within", number, "s"] => {
            set_commit_confirmation(spec, number, ConfirmedBy::Health)?
        }
        ["commits", "are", "confirmed", "by", "an", "operator", "within", number, "s"] => {
            set_commit_confirmation(spec, number, ConfirmedBy::Operator)?;
        }
        ["fencing", "switches", "off"] => spec.cluster.fencing.action = FencingAction::Off,
        ["fencing", "requires", "tests"] => spec.cluster.fencing.require_tested = true,
        ["fencing", "at", "most", number] => spec.cluster.fencing.max_fences = parse_number(number)?,
        ["opt-in"] => spec.cluster.symmetric = false,
        ["quorum", "loss", option] => spec.cluster.quorum_loss = parse_variant(option, &QUORUM_LOSS_POLICIES)?,
        [node, "has", number, "levels"] => spec.set_fencing_levels(node, parse_number(number)?, false),
        [node, "has", "a", "level", "of", number, "devices"] => {
            spec.set_fencing_levels(node, parse_number(number)?, true)
        }
        [node, "has", "a", "watchdog"] => spec.use_watchdog(node),
        [node, "has", number, capacity_name] => {
            let capacity_amount = parse_number(number)?;
            let node = spec.nodes.get_mut(*node).ok_or_else(|| ScriptError::UnknownNode((*node).to_owned()))?;
            node.capacity.insert((*capacity_name).into(), capacity_amount);
        }
        [resource, "takes", number, capacity_name] => {
            let capacity_amount = parse_number(number)?;
            self::resource_mut(spec, resource)?.utilization.insert((*capacity_name).into(), capacity_amount);
        }
        [first, "before", then] => _ = spec.add_order(first, then),
        [first, "promoted", "before", then] => _ = spec.add_order(&format!("{first}.Promote"), then),
        [first, "preferably", "before", then] => spec.add_order(first, then).strength = OrderStrength::Advisory,
        [subject, "with", other] => _ = spec.add_colocation(subject, other, Strength::Required, 1),
        [subject, "with", other, "promoted"] => {
            spec.add_colocation(subject, other, Strength::Required, 1).with.role = Some(Role::Promoted);
        }
        [subject, "rather", "with", other] => _ = spec.add_colocation(subject, other, Strength::Preferred, 100),
        [subject, "apart", "from", other] => _ = spec.add_colocation(subject, other, Strength::Forbidden, 1),
        [subject, "rather", "apart", "from", other] => _ = spec.add_colocation(subject, other, Strength::Avoid, 100),
        [subject, "rather", "on", node] => _ = spec.add_location(subject, node, Strength::Preferred, 100),
        [subject, "rather", "on", node, "by", weight] => {
            _ = spec.add_location(subject, node, Strength::Preferred, parse_number(weight)?)
        }
        [subject, "only", "on", nodes @ ..] => {
            let names: Vec<String> = spec.nodes.keys().map(ToString::to_string).collect();
            for node in names.iter().filter(|name| !nodes.contains(&name.as_str())) {
                spec.add_location(subject, node, Strength::Forbidden, 1);
            }
        }
        [subject, "never", "on", node] => _ = spec.add_location(subject, node, Strength::Forbidden, 1),
        [subject, "sticks", "by", number] => resource_mut(spec, subject)?.stickiness = parse_number(number)?,
        [subject, "priority", number] => resource_mut(spec, subject)?.priority = parse_number(number)?,
        [subject, "is", "wanted", "stopped"] => resource_mut(spec, subject)?.target_role = TargetRole::Stopped,
        [subject, "is", "wanted"] => resource_mut(spec, subject)?.target_role = TargetRole::Started,
        [subject, "migrates", "live"] => crate::schedule::make_migratable(resource_mut(spec, subject)?),
        [subject, "is", "unmanaged"] => resource_mut(spec, subject)?.managed = false,
        [subject, "is", "managed"] => resource_mut(spec, subject)?.managed = true,
        [subject, "parameter", name, "is", value] => {
            _ = resource_mut(spec, subject)?.params.insert((*name).into(), (*value).into());
        }
        [subject, "takes", "over", name, "while", "it", "runs"] => {
            let agent = resource_mut(spec, subject)?.agent.clone();
            let unique_params = [("state".to_owned(), ["state".to_owned()].into())].into();
            let reload_support = Some(ReloadSupport { uses_legacy_action: false, params: [(*name).to_owned()].into() });
            spec.agents.insert(agent, AgentTraits { unique: unique_params, reload: reload_support });
        }
        [subject, "fails", "at", "most", number, "times"] => {
            resource_mut(spec, subject)?.failure.threshold = parse_number(number)?
        }
        [subject, "forgets", "failures", "after", number, "s"] => {
            resource_mut(spec, subject)?.failure.timeout = Duration::from_millis(parse_seconds_as_ms(number)?);
        }
        [subject, "on", "quorum", "loss", option] => {
            resource_mut(spec, subject)?.quorum_loss = parse_variant(option, &QUORUM_LOSS_POLICIES)?
        }
        [subject, "active", "twice", option] => {
            use MultipleActive::{Block, StopOnly, StopStart, StopUnexpected};
            resource_mut(spec, subject)?.multiple_active =
                parse_variant(option, &[Block, StopOnly, StopStart, StopUnexpected])?;
        }
        [subject, "when", operation, "fails", option] => {
            use OnFail::{Block, Demote, Fence, Ignore, Move, Restart, Standby, Stop};
            let on_fail = parse_variant(option, &[Block, Demote, Fence, Ignore, Move, Restart, Standby, Stop])?;
            use OpName as Op;
            let name = parse_variant(operation, &[Op::Start, Op::Stop, Op::Monitor, Op::Promote, Op::Demote])?;
            let default_operation =
                OperationSettings { interval: Duration::ZERO, timeout: Duration::from_secs(3), on_fail };
            resource_mut(spec, subject)?.operations.entry(name).or_insert(default_operation).on_fail = on_fail;
        }
        _ => return Err(ScriptError::UnknownSetup),
    }
    Ok(())
}

fn set_commit_confirmation(spec: &mut Spec, deadline_seconds: &str, by: ConfirmedBy) -> Result<(), ScriptError> {
    let confirmation_deadline = Duration::from_millis(parse_seconds_as_ms(deadline_seconds)?);
    spec.cluster.confirmation =
        Some(CommitConfirmation { deadline: confirmation_deadline, healthy_duration: Duration::from_secs(1), by });
    Ok(())
}

const QUORUM_LOSS_POLICIES: [QuorumLoss; 4] =
    [QuorumLoss::Stop, QuorumLoss::Freeze, QuorumLoss::Demote, QuorumLoss::Fence];

fn remove_resource_or_node(spec: &mut Spec, name: &str) -> Result<(), ScriptError> {
    let was_in_spec = spec.resources.remove(name).is_some() | spec.nodes.remove(name).is_some();
    spec.groups.retain(|_, group| {
        group.members.retain(|member| member.as_str() != name);
        !group.members.is_empty()
    });
    spec.clones.retain(|clone_name, clone| clone_name.as_str() != name && clone.resource.as_str() != name);
    spec.orders.retain(|_, order| order.first.resource.as_str() != name && order.then.resource.as_str() != name);
    spec.colocations.retain(|_, colocation| {
        colocation.resource.resource.as_str() != name && colocation.with.resource.as_str() != name
    });
    spec.locations.retain(|_, location| location.resource.as_str() != name);
    if was_in_spec { Ok(()) } else { Err(ScriptError::UnknownName(name.to_owned())) }
}

fn add_clone(spec: &mut Spec, name: &str, resource: &str, mut remaining_words: &[&str]) -> Result<(), ScriptError> {
    let clone = spec.add_clone(name, resource);
    loop {
        remaining_words = match remaining_words {
            [] => return Ok(()),
            [number, "copies", remaining_words @ ..] => {
                clone.max = Some(parse_number(number)?);
                remaining_words
            }
            [number, "promoted", remaining_words @ ..] => {
                clone.promotable = Some(Promotable { max: parse_number(number)?, per_node: 1 });
                remaining_words
            }
            ["notified", remaining_words @ ..] => {
                clone.notify = true;
                remaining_words
            }
            ["interleaved", remaining_words @ ..] => {
                clone.interleave = true;
                remaining_words
            }
            [other, ..] => return Err(ScriptError::UnknownCloneOption((*other).to_owned())),
        };
    }
}

fn resource_mut<'a>(spec: &'a mut Spec, name: &str) -> Result<&'a mut Resource, ScriptError> {
    spec.resources.get_mut(name).ok_or_else(|| ScriptError::UnknownResource(name.to_owned()))
}

/// Finds the enum variant whose name equals `text`, ignoring case.
fn parse_variant<T: Copy + Debug>(text: &str, variants: &[T]) -> Result<T, ScriptError> {
    let choices: Vec<String> = variants.iter().map(|variant| format!("{variant:?}")).collect();
    match choices.iter().position(|choice| choice.eq_ignore_ascii_case(text)) {
        Some(index) => Ok(variants[index]),
        None => Err(ScriptError::UnknownChoice { text: text.to_owned(), choices }),
    }
}
