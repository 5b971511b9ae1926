//! Location constraints that a tool wrote for the hour: moves, bans, and what DRBD's fence handler sets.
//!
//! Input: an `rsc_location` and what it names. Output: a [`ByHand`], which says what to leave out of the manifests, and
//! what does the same in a state.

use super::rules::{NodeFacts, typed};
use crate::loss::Losses;
use crate::values::{milliseconds, score};
use crate::xml::El;
use hafen_model::{NodeId, Operator, ResourceId, Role, Rule, Score};
use hafen_state::OverrideKind;

const MOVES: [&str; 2] = ["cli-prefer-", "cli-ban-"];
const DRBD: &str = "drbd-fence-by-handler-";

/// A constraint that counts now, but is no configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ByHand {
    /// The name of the constraint. If it became several Locations, the others have a number too.
    name: String,
    /// What operators would set in hafen.
    pub(crate) overrides: Vec<(ResourceId, OverrideKind)>,
    /// When it ends.
    pub(crate) expires_ms: Option<u64>,
}

impl ByHand {
    /// Whether a Location was made from this constraint.
    pub fn made(&self, location: &str) -> bool {
        let rest = location.strip_prefix(self.name.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }
}

pub(crate) fn read(
    el: El<'_>,
    names: &[(&str, Option<Role>)],
    nodes: &[NodeFacts<'_>],
    losses: &mut Losses,
) -> Option<ByHand> {
    let by_hand = |overrides, expires_ms| Some(ByHand { name: el.id().to_owned(), overrides, expires_ms });
    if el.id().starts_with(DRBD) {
        losses.matters(el, "DRBD set this while a copy was outdated, so the manifests leave it out");
        return by_hand(Vec::new(), None);
    }
    if !MOVES.iter().any(|prefix| el.id().starts_with(prefix)) {
        return None;
    }
    let any_role = names.iter().all(|(_, role)| role.is_none());
    let Some(Asked { kind, option, expires_ms }) = asked(el, nodes).filter(|_| any_role) else {
        losses.matters(el, "set by hand, so the manifests leave it out");
        return by_hand(Vec::new(), None);
    };
    for (name, _) in names {
        losses.harmless(el, format!("moved by hand: `hafen move {name} {option}` does the same"));
    }
    by_hand(names.iter().map(|(name, _)| (ResourceId::new(*name), kind.clone())).collect(), expires_ms)
}

/// What an operator asked for.
struct Asked {
    kind: OverrideKind,
    /// The option of `hafen move` that does the same.
    option: String,
    expires_ms: Option<u64>,
}

/// Reads a move or a ban; None: hafen has no command for it.
fn asked(el: El<'_>, nodes: &[NodeFacts<'_>]) -> Option<Asked> {
    let rule = el.child("rule");
    if el.child("lifetime").is_some() || rule.is_some_and(|rule| rule.attr("role").is_some()) {
        return None;
    }
    let (node, expires_ms) = match rule {
        Some(rule) => {
            let Rule::All(parts) = typed(rule, nodes)? else { return None };
            let [Rule::Label(name), Rule::Before(end)] = parts.as_slice() else { return None };
            let is_name = name.key == "#uname" && name.operator == Operator::Equal;
            (name.value.clone().filter(|_| is_name)?, Some(milliseconds(end.0)))
        }
        None => (el.attr("node")?.to_owned(), None),
    };
    let node = NodeId::new(nodes.iter().find(|facts| facts.name.eq_ignore_ascii_case(&node))?.name);
    match rule.unwrap_or(el).attr("score").and_then(score)? {
        Score::INFINITY => {
            Some(Asked { option: format!("--to {node}"), kind: OverrideKind::Move { to: node }, expires_ms })
        }
        Score::NEVER => {
            Some(Asked { option: format!("--away-from {node}"), kind: OverrideKind::Ban { node }, expires_ms })
        }
        _ => None,
    }
}
