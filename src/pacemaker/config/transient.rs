//! Temporary location constraints: the moves and bans of `crm_resource`, and the constraints of DRBD's fence handler.
//!
//! Such an `rsc_location` becomes a [`TemporaryConstraint`], which says which Locations to leave out of the manifests,
//! and which overrides have the same effect.

use super::rules::{CibNodeProperties, to_hafen_rule};
use crate::omissions::OmissionCollector;
use crate::values::{parse_score, seconds_to_ms};
use crate::xml::XmlElement;
use hafen_model::{NodeId, Operator, ResourceId, Role, Rule, Score};
use hafen_state::OverrideKind;

const MANUAL_MOVE_ID_PREFIXES: [&str; 2] = ["cli-prefer-", "cli-ban-"];
const DRBD_FENCE_ID_PREFIX: &str = "drbd-fence-by-handler-";

/// A constraint that is in force now, but is not part of the permanent configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemporaryConstraint {
    /// The id of the constraint. If the constraint became several Locations, the later ones are named `ID.N`.
    name: String,
    /// The hafen overrides that have the same effect as the constraint, each with its resource.
    pub(crate) overrides: Vec<(ResourceId, OverrideKind)>,
    /// When the constraint expires, in milliseconds since 1970. `None` if it never does.
    pub(crate) expires_ms: Option<u64>,
}

impl TemporaryConstraint {
    /// Whether a Location was made from this constraint.
    pub fn is_source_of_location(&self, location: &str) -> bool {
        let suffix = location.strip_prefix(self.name.as_str());
        suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('.'))
    }
}

/// Reads a location constraint as a temporary one. Returns `None` if the constraint's id lacks the prefix that
/// `crm_resource` or DRBD's fence handler uses.
pub(crate) fn read_temporary_constraint(
    element: XmlElement<'_>,
    resources: &[(&str, Option<Role>)],
    nodes: &[CibNodeProperties<'_>],
    omissions: &mut OmissionCollector,
) -> Option<TemporaryConstraint> {
    let mut constraint = TemporaryConstraint { name: element.id().to_owned(), overrides: Vec::new(), expires_ms: None };
    if element.id().starts_with(DRBD_FENCE_ID_PREFIX) {
        omissions.add_plan_changing_omission(
            element,
            "not imported: DRBD added this constraint while a copy of the disk was outdated",
        );
        return Some(constraint);
    }
    if !MANUAL_MOVE_ID_PREFIXES.iter().any(|prefix| element.id().starts_with(prefix)) {
        return None;
    }
    let is_for_any_role = resources.iter().all(|(_, role)| role.is_none());
    let manual_move = if is_for_any_role { read_manual_move(element, nodes) } else { None };
    let Some(ManualMove { kind, cli_option, expires_ms }) = manual_move else {
        omissions.add_plan_changing_omission(element, "not imported: this is a manual override");
        return Some(constraint);
    };
    for (name, _) in resources {
        omissions
            .add_harmless_omission(element, format!("manual move, not imported: use `hafen move {name} {cli_option}`"));
        constraint.overrides.push((ResourceId::new(*name), kind.clone()));
    }
    constraint.expires_ms = expires_ms;
    Some(constraint)
}

/// A move or a ban that an operator requested with Pacemaker's tools.
struct ManualMove {
    kind: OverrideKind,
    /// The option of `hafen move` that does the same.
    cli_option: String,
    expires_ms: Option<u64>,
}

/// Reads a move or a ban. Returns `None` if hafen has no command for it.
fn read_manual_move(element: XmlElement<'_>, nodes: &[CibNodeProperties<'_>]) -> Option<ManualMove> {
    let rule = element.child("rule");
    if element.child("lifetime").is_some() || rule.is_some_and(|rule| rule.attr("role").is_some()) {
        return None;
    }
    let (node, expires_ms) = match rule {
        Some(rule) => {
            let Rule::All(parts) = to_hafen_rule(rule, nodes)? else { return None };
            let [Rule::Label(comparison), Rule::Before(end)] = parts.as_slice() else { return None };
            if comparison.key != "#uname" || comparison.operator != Operator::Equal {
                return None;
            }
            (comparison.value.clone()?, Some(seconds_to_ms(end.0)))
        }
        None => (element.attr("node")?.to_owned(), None),
    };
    let node = NodeId::new(nodes.iter().find(|node_properties| node_properties.name.eq_ignore_ascii_case(&node))?.name);
    match rule.unwrap_or(element).attr("score").and_then(parse_score)? {
        Score::INFINITY => {
            Some(ManualMove { cli_option: format!("--to {node}"), kind: OverrideKind::Move { to: node }, expires_ms })
        }
        Score::NEVER => {
            Some(ManualMove { cli_option: format!("--away-from {node}"), kind: OverrideKind::Ban { node }, expires_ms })
        }
        _ => None,
    }
}
