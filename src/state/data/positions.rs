//! Compares how far the replicas of a resource have come, while none of them is promoted.
//!
//! Positions only choose among the replicas that are in sync. The planner ranks those by their lag, and a node delays its
//! promotion until all running replicas have answered (`reconcile::replication::positions`). So a dry run needs no
//! positions, and a replica that must never be promoted holds up no other.

use super::primaries::mark_out_of_sync;
use crate::apply::ApplyContext;
use crate::{ClaimKey, EventKind, OverrideKind, Phase, PrimaryRecord, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{LogIndex, NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The answers of the replicas since the last primary has stopped writing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PositionRound {
    pub since: LogIndex,
    /// None if the command has failed or is overdue.
    pub answers: BTreeMap<NodeId, Option<u64>>,
}

impl PrimaryRecord {
    pub fn position_of(&self, node: &NodeId) -> Option<u64> {
        *self.positions.as_ref()?.answers.get(node)?
    }

    /// How far this replica is known to be behind the most advanced one that is in sync.
    pub fn position_lag(&self, node: &NodeId) -> u64 {
        let Some(position) = self.position_of(node) else { return 0 };
        let highest = self.in_sync.iter().chain(&self.node).filter_map(|node| self.position_of(node)).max();
        if planted(Planted::PositionsIgnored) { 0 } else { highest.unwrap_or(0).saturating_sub(position) }
    }

    /// Which of these nodes would lose the fewest writes as the primary. None if nothing tells them apart.
    pub fn most_current_of<'a>(&self, nodes: &[&'a NodeId]) -> Option<&'a NodeId> {
        let last_current = *nodes.iter().max_by_key(|node| self.current_until_ms.get(**node))?;
        let most_advanced = *nodes.iter().max_by_key(|node| self.position_of(node))?;
        if nodes.len() == 1 || self.current_until_ms.contains_key(last_current) {
            let is_overtaken = self.is_ahead_of(most_advanced, last_current) == Some(true);
            return Some(if is_overtaken { most_advanced } else { last_current });
        }
        nodes.iter().all(|node| self.position_of(node).is_some()).then_some(most_advanced)
    }

    /// The last primary needs no position, because it has all writes.
    pub(super) fn lacks_position(&self, node: &NodeId) -> bool {
        self.node.as_ref() != Some(node)
            && self.positions.as_ref().is_some_and(|round| round.answers.get(node) == Some(&None))
    }

    /// None unless both positions are known.
    pub(super) fn is_ahead_of(&self, node: &NodeId, other: &NodeId) -> Option<bool> {
        Some(self.position_of(node)? > self.position_of(other)?)
    }

    /// Whether a replica may have writes that the next primary lacks.
    pub(super) fn may_be_ahead_of(&self, node: &NodeId, next_primary: &NodeId) -> bool {
        if let Some(is_ahead) = self.is_ahead_of(node, next_primary) {
            return is_ahead && !planted(Planted::ReplicaAheadStaysJoined);
        }
        // A dry run and a promotion by hand ask for no positions.
        let were_positions_read = self.positions.as_ref().is_some_and(|round| round.answers.contains_key(next_primary));
        let has_followed_next_primary = self.node.as_ref() == Some(next_primary) && self.in_sync.contains(node);
        were_positions_read && !has_followed_next_primary
    }
}

impl State {
    /// The entry after which a `position` on this node must begin, so that its result counts. None if none is needed.
    pub fn position_valid_from(&self, resource: &ResourceId, node: &NodeId) -> Option<LogIndex> {
        let Some(record) = self.primaries.get(resource) else { return self.first_position_valid_from(resource, node) };
        let since = record.positions.as_ref()?.since;
        if record.position_of(node).is_some()
            || !self.following_replicas(resource).contains(node)
            || self.claims_of(resource).any(|(_, claim)| claim.may_be_promoted())
        {
            return None;
        }
        Some(since.max(self.claim_on(resource, node)?.changed_at))
    }

    /// The answer of this node that the log has. Some(None) if its command has failed or is overdue.
    pub fn reported_position(&self, resource: &ResourceId, node: &NodeId) -> Option<Option<u64>> {
        let answers = match self.primaries.get(resource) {
            Some(record) => &record.positions.as_ref()?.answers,
            None => self.first_positions.get(resource)?,
        };
        answers.get(node).copied()
    }

    /// Whether a running replica has yet to answer.
    pub fn awaits_positions(&self, resource: &ResourceId) -> bool {
        let Some(round) = self.primaries.get(resource).and_then(|record| record.positions.as_ref()) else {
            return false;
        };
        self.claims_of(resource).any(|(key, _)| {
            !round.answers.contains_key(&key.node)
                && self.position_valid_from(resource, &key.node).is_some()
                && self.nodes.get(&key.node).is_some_and(|node| !node.restarting)
        })
    }

    pub(crate) fn apply_position(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        resource: &ResourceId,
        node: &NodeId,
        began: LogIndex,
        position: Option<u64>,
    ) -> Result<(), Refusal> {
        if self.position_valid_from(resource, node).is_none_or(|valid_from| began < valid_from) {
            return Err(Refusal::StaleObservation);
        }
        let Some(record) = self.primaries.get_mut(resource) else {
            self.first_positions.entry(resource.clone()).or_default().insert(node.clone(), position);
            return Ok(());
        };
        record.positions.as_mut().ok_or(Refusal::StaleObservation)?.answers.insert(node.clone(), position);
        if !planted(Planted::SwitchoverIgnoresDemotedPrimary) {
            self.compare_with_demoted_primary(ctx, resource);
        }
        Ok(())
    }

    /// Ends a switchover whose target has missed the last writes, so that the previous primary is promoted again.
    fn compare_with_demoted_primary(&mut self, ctx: &mut ApplyContext<'_>, resource: &ResourceId) {
        let Some(record) = self.primaries.get(resource).filter(|record| record.demoted) else { return };
        let Some((primary, _)) = self.claims_of(resource).find(|(key, _)| record.node.as_ref() == Some(&key.node))
        else {
            return;
        };
        let primary = primary.clone();
        let Some(last_position) = record.position_of(&primary.node) else { return };
        let mut behind = record.in_sync.clone();
        behind.retain(|node| {
            record.lacks_position(node) || record.position_of(node).is_some_and(|position| position < last_position)
        });
        if behind.is_empty() {
            return;
        }
        let successors = &record.in_sync - &behind;
        self.cancel_requests_without_successor(ctx, &primary, &successors);
        // With `sync`, the missing writes were never acknowledged.
        if let Some(record) = self.primaries.get_mut(resource).filter(|record| record.sync.is_none()) {
            for node in &behind {
                mark_out_of_sync(ctx, record, resource, node);
            }
        }
    }

    fn cancel_requests_without_successor(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        primary: &ClaimKey,
        successors: &BTreeSet<NodeId>,
    ) {
        for (id, override_) in self.overrides.clone() {
            let can_continue = match &override_.kind {
                OverrideKind::Shutdown => true,
                OverrideKind::Move { to } => successors.contains(to),
                _ => !successors.is_empty(),
            };
            if can_continue || !self.is_switchover_request(&override_, primary) {
                continue;
            }
            self.overrides.remove(&id);
            let text = format!(
                "{} cancelled: the next primary of {} has not confirmed the last writes of {}",
                override_.kind.describe(&override_.scope),
                primary.instance.resource,
                primary.node
            );
            ctx.emit_claim_event(EventKind::InSync, primary, text);
            self.extend_trial_after_override(&override_);
        }
    }

    /// Follows the claims. Called after every accepted command.
    pub(crate) fn update_position_rounds(&mut self) {
        let Some(spec) = self.spec().cloned() else { return };
        for resource in Vec::from_iter(self.primaries.keys().cloned()) {
            // The end of the promotion needs the answers, to decide which replicas must rejoin.
            if self.claims_of(&resource).any(|(_, claim)| claim.phase == Phase::Promoting) {
                continue;
            }
            let is_open = spec.files.position_command(&resource).is_some()
                && !self.claims_of(&resource).any(|(_, claim)| claim.may_be_promoted());
            let replicas = is_open.then(|| self.following_replicas(&resource));
            let Some(record) = self.primaries.get_mut(&resource) else { continue };
            let Some(replicas) = replicas else {
                record.positions = None;
                continue;
            };
            let round = record.positions.get_or_insert(PositionRound { since: self.index, answers: BTreeMap::new() });
            round.answers.retain(|node, _| replicas.contains(node));
        }
    }
}
