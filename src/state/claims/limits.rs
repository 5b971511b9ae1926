//! How many claims a resource may have, and whether its claims stay within that.

use super::is_promotable;
use crate::{ClaimKey, Feature, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{InstanceDefinition, NodeId, ResourceId};
use std::fmt;

/// How many live claims a resource may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimLimits {
    pub total: u32,
    pub per_node: u32,
    pub promoted: u32,
    pub promoted_per_node: u32,
}

impl ClaimLimits {
    pub fn from_definition(definition: &InstanceDefinition) -> Self {
        match &definition.clone {
            None => Self { total: 1, per_node: 1, promoted: 0, promoted_per_node: 0 },
            Some(clone) => Self {
                total: clone.max,
                per_node: clone.per_node,
                promoted: clone.promoted_max.unwrap_or(0),
                promoted_per_node: clone.promoted_per_node,
            },
        }
    }

    fn strictest(self, other: Self) -> Self {
        Self {
            total: self.total.min(other.total),
            per_node: self.per_node.min(other.per_node),
            promoted: self.promoted.min(other.promoted),
            promoted_per_node: self.promoted_per_node.min(other.promoted_per_node),
        }
    }
}

/// A count of claims together with the limit that applies to it. Its `Display` text appears in refusals and alarms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimLimitUsage<'a> {
    Total { count: u32, max: u32 },
    PerNode { node: &'a NodeId, count: u32, max: u32 },
    Promoted { count: u32, max: u32 },
    PromotedPerNode { node: &'a NodeId, count: u32, max: u32 },
}

impl fmt::Display for ClaimLimitUsage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Total { count, max } => write!(f, "{count} active, limit {max}"),
            Self::PerNode { node, count, max } => write!(f, "{count} active on {node}, limit {max}"),
            Self::Promoted { count, max } => write!(f, "{count} promoted, limit {max}"),
            Self::PromotedPerNode { node, count, max } => write!(f, "{count} promoted on {node}, limit {max}"),
        }
    }
}

impl State {
    /// The claim limits of a resource, from its definition in the target. A commit may have changed the kind of the
    /// resource (plain, clone or promotable clone). While an instance of the old kind still runs, the old limits apply
    /// too, and the stricter value wins.
    pub fn limits(&self, resource: &ResourceId) -> Option<ClaimLimits> {
        let target_definition = self.current_definition(resource).map(|(_, definition)| definition);
        // Older hafen versions also enforce the limits under which the running instances were started. Keep that rule
        // until all nodes are upgraded, so that all compute the same state.
        let prefers_git_limits =
            self.has(Feature::SettingsApplyWithoutRestart) && !planted(Planted::CloneKeepsOldLimits);
        let mut limits = target_definition.map(|definition| ClaimLimits::from_definition(definition));
        for (_, claim) in self.claims_of(resource) {
            let Some(claimed_definition) = self.definitions.get(&claim.definition) else { continue };
            if prefers_git_limits
                && target_definition
                    .is_some_and(|target_definition| has_same_clone_mode(target_definition, claimed_definition))
            {
                continue;
            }
            let claimed_limits = ClaimLimits::from_definition(claimed_definition);
            limits = Some(limits.unwrap_or(claimed_limits).strictest(claimed_limits));
        }
        limits
    }

    /// The first limit that the live claims of this resource exceed.
    pub fn exceeded_limit<'a>(&'a self, resource: &'a ResourceId) -> Option<ClaimLimitUsage<'a>> {
        let limits = self.limits(resource)?;
        let count = self.claimed_instance_count(resource);
        if count > limits.total {
            return Some(ClaimLimitUsage::Total { count, max: limits.total });
        }
        let mut claimed_nodes = Vec::new();
        let mut promoted_nodes = Vec::new();
        for (key, claim) in self.claims_of(resource) {
            claimed_nodes.push(&key.node);
            if claim.may_be_promoted() {
                promoted_nodes.push(&key.node);
            }
        }
        if let Some((node, count)) = first_node_over_limit(&claimed_nodes, limits.per_node) {
            return Some(ClaimLimitUsage::PerNode { node, count, max: limits.per_node });
        }
        let count = promoted_nodes.len() as u32;
        if count > limits.promoted {
            return Some(ClaimLimitUsage::Promoted { count, max: limits.promoted });
        }
        let (node, count) = first_node_over_limit(&promoted_nodes, limits.promoted_per_node)?;
        Some(ClaimLimitUsage::PromotedPerNode { node, count, max: limits.promoted_per_node })
    }

    /// Refuses a further claim if it would exceed a limit of the resource.
    pub(super) fn check_claim_limits(&self, key: &ClaimKey) -> Result<(), Refusal> {
        let resource = &key.instance.resource;
        if planted(Planted::GrantedPastLimit) {
            return Ok(());
        }
        if self.exceeded_limit(resource).is_some() {
            return Err(Refusal::OverLimit { resource: resource.clone() });
        }
        let Some(limits) = self.limits(resource) else {
            return Err(Refusal::UnknownResource { resource: resource.clone() });
        };
        let mut total_claims = 0;
        let mut claims_on_node = 0;
        for (other_key, _) in self.claims_of(resource) {
            // Each replica of a clone may have only one claim: a second claim would run the same replica twice.
            if other_key.instance == key.instance {
                let limit = format!("{} may still be running on {}", key.instance, other_key.node);
                return Err(Refusal::LimitReached { resource: resource.clone(), limit });
            }
            total_claims += 1;
            if other_key.node == key.node {
                claims_on_node += 1;
            }
        }
        let usage = if total_claims >= limits.total {
            ClaimLimitUsage::Total { count: total_claims, max: limits.total }
        } else if claims_on_node >= limits.per_node {
            ClaimLimitUsage::PerNode { node: &key.node, count: claims_on_node, max: limits.per_node }
        } else {
            return Ok(());
        };
        Err(Refusal::LimitReached { resource: resource.clone(), limit: usage.to_string() })
    }
}

/// Whether two definitions are of the same kind: both plain resources, both non-promotable clones, or both promotable
/// clones.
pub(crate) fn has_same_clone_mode(left: &InstanceDefinition, right: &InstanceDefinition) -> bool {
    left.clone.is_some() == right.clone.is_some() && is_promotable(left) == is_promotable(right)
}

/// The first node that occurs more than `max` times, and how often it occurs.
fn first_node_over_limit<'a>(nodes: &[&'a NodeId], max: u32) -> Option<(&'a NodeId, u32)> {
    for node in nodes {
        let count = nodes.iter().filter(|other| *other == node).count() as u32;
        if count > max {
            return Some((node, count));
        }
    }
    None
}
