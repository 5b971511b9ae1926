//! Decides which replica may become the first primary of a resource with `position`, and voids the record of a removed
//! database whose data another one has used.
//!
//! Without a record of an earlier primary, the nodes may still have data: from a cluster that was lost, or from before
//! hafen. So each replica first says how much it has, and 0 means none. The planner knows nothing of this. A node delays
//! its promotion, and a dry run shows the usual case.
//!
//! Invariant: no replica is promoted while another one is known to have more data, or while data exists and an eligible
//! node has not answered. A resource starts empty only when all its replicas have answered.

use crate::apply::ApplyContext;
use crate::{EventKind, Feature, Phase, PrimaryRecord, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AgentRef, FileSet, InstanceId, LogIndex, NodeId, ResourceId, Role, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The answers of the running replicas. None if the command has failed.
pub type FirstPositions = BTreeMap<NodeId, Option<u64>>;

/// What shows that two resources may use the same data on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataIdentity {
    /// The data directory of a built-in database.
    Directory(String),
    /// Of all other resources, hafen knows only which agent or unit writes the data.
    Agent(AgentRef),
}

impl DataIdentity {
    fn of(spec: &Spec, resource: &ResourceId) -> Option<Self> {
        if let Some(database) = &spec.files.of_resource(resource)?.database {
            return Some(Self::Directory(database.data_dir.clone()));
        }
        Some(Self::Agent(spec.resources.get(resource)?.agent.clone()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirstPrimary {
    /// A replica is about to start or to answer.
    AwaitsAnswers,
    /// The `silent` nodes may have newer data than `candidate`, but run no replica, or their command fails.
    AwaitsNodes { candidate: NodeId, silent: BTreeSet<NodeId> },
    /// No data is known or expected.
    Any,
    /// These replicas have the most data.
    OneOf(BTreeSet<NodeId>),
    /// Several nodes have a copy of a built-in database. Their histories may have diverged, so positions prove nothing.
    Unknown,
}

impl FirstPrimary {
    pub fn allows(&self, node: &NodeId) -> bool {
        match self {
            Self::Any => true,
            Self::OneOf(nodes) => nodes.contains(node),
            Self::AwaitsAnswers | Self::AwaitsNodes { .. } | Self::Unknown => false,
        }
    }
}

impl State {
    /// None if this resource needs no such decision now.
    pub fn first_primary(&self, resource: &ResourceId) -> Option<FirstPrimary> {
        if !self.compares_first_positions(resource) {
            return None;
        }
        let file_set = self.spec()?.files.of_resource(resource)?;
        let mut silent = BTreeSet::new();
        let mut copies = BTreeMap::new();
        for node in file_set.eligible_nodes.keys() {
            match self.first_positions.get(resource).and_then(|answers| answers.get(node)) {
                Some(Some(0)) => {}
                Some(Some(position)) => _ = copies.insert(node, *position),
                None if self.expects_replica(resource, node) => return Some(FirstPrimary::AwaitsAnswers),
                Some(None) | None => _ = silent.insert(node.clone()),
            }
        }
        let Some((&with_data, &highest)) = copies.iter().max_by_key(|(_, position)| **position) else {
            return Some(self.first_primary_without_data(resource, file_set, silent));
        };
        if copies.len() > 1 && file_set.has_data_command().is_some() {
            return Some(FirstPrimary::Unknown);
        }
        if !silent.is_empty() {
            return Some(FirstPrimary::AwaitsNodes { candidate: with_data.clone(), silent });
        }
        copies.retain(|_, position| *position == highest);
        Some(FirstPrimary::OneOf(copies.into_keys().cloned().collect()))
    }

    /// No answer has shown data. A spare node runs no replica that could answer, so it does not delay a new service.
    fn first_primary_without_data(
        &self,
        resource: &ResourceId,
        file_set: &FileSet,
        mut silent: BTreeSet<NodeId>,
    ) -> FirstPrimary {
        let answers = self.first_positions.get(resource).cloned().unwrap_or_default();
        // A user's own `position` may have no other way to say that a node is empty.
        if file_set.has_data_command().is_none() && answers.values().all(Option::is_none) {
            silent.retain(|node| !answers.contains_key(node));
        }
        let empty_nodes = Vec::from_iter(file_set.eligible_nodes.keys().filter(|node| !silent.contains(*node)));
        let lacks_replicas = self.limits(resource).is_some_and(|limits| empty_nodes.len() < limits.total as usize);
        if silent.is_empty() || !lacks_replicas {
            return FirstPrimary::Any;
        }
        let Some(candidate) = empty_nodes.into_iter().chain(answers.keys()).next().cloned() else {
            return FirstPrimary::AwaitsAnswers;
        };
        silent.remove(&candidate);
        if silent.is_empty() { FirstPrimary::Any } else { FirstPrimary::AwaitsNodes { candidate, silent } }
    }

    /// Whether the replica on this node may not be promoted yet, because it may lack data that another one has.
    pub fn must_wait_to_be_first_primary(&self, resource: &ResourceId, node: &NodeId) -> bool {
        self.first_primary(resource).is_some_and(|first_primary| !first_primary.allows(node))
    }

    fn compares_first_positions(&self, resource: &ResourceId) -> bool {
        self.spec_if_has(Feature::FirstPositions).is_some_and(|spec| spec.files.position_command(resource).is_some())
            && !self.primaries.contains_key(resource)
            && !self.claims_of(resource).any(|(_, claim)| claim.may_be_promoted())
            && !planted(Planted::FirstPrimaryIsGuessed)
    }

    /// Whether a replica runs on this node, or is on its way there.
    fn expects_replica(&self, resource: &ResourceId, node: &NodeId) -> bool {
        let is_assigned = self
            .assignment
            .iter()
            .any(|(instance, assignment)| instance.resource == *resource && assignment.to.node == *node);
        self.is_online(node) && self.claim_on(resource, node).map_or(is_assigned, |claim| claim.failure.is_none())
    }

    /// The entry at which the replica on this node has last changed, if it is able to answer.
    fn answering_replica_since(&self, resource: &ResourceId, node: &NodeId) -> Option<LogIndex> {
        let claim = self.claim_on(resource, node)?;
        (self.is_online(node) && claim.is_running() && claim.phase == Phase::Running).then_some(claim.changed_at)
    }

    /// Like [`State::position_valid_from`], for a resource without a record.
    pub(super) fn first_position_valid_from(&self, resource: &ResourceId, node: &NodeId) -> Option<LogIndex> {
        let has_answered = matches!(self.reported_position(resource, node), Some(Some(_)));
        if has_answered || !self.compares_first_positions(resource) {
            return None;
        }
        self.answering_replica_since(resource, node)
    }

    /// Called after every accepted command. If the planner's choice cannot stand, this makes the record by which it
    /// chooses again, or waits for an operator.
    pub(crate) fn update_first_positions(&mut self, ctx: &mut ApplyContext<'_>) {
        for (resource, mut answers) in std::mem::take(&mut self.first_positions) {
            // Somebody may change the data of a replica that is stopped.
            answers.retain(|node, _| self.answering_replica_since(&resource, node).is_some());
            if answers.is_empty() || !self.compares_first_positions(&resource) {
                continue;
            }
            self.first_positions.insert(resource.clone(), answers);
            match self.first_primary(&resource) {
                Some(FirstPrimary::Unknown) => self.record_first_positions(ctx, &resource),
                Some(FirstPrimary::OneOf(nodes)) if self.is_primary_assigned_elsewhere(&resource, &nodes) => {
                    self.record_first_positions(ctx, &resource);
                }
                _ => {}
            }
        }
    }

    /// Called before the target changes. The record of a removed resource becomes void when another one takes its data,
    /// because that one has its own failovers, and a revert may bring the first one back.
    pub(crate) fn forget_primaries_of_reused_data(&mut self, next_spec: &Spec) {
        let Some(current_spec) = self.spec_if_has(Feature::FirstPositions).cloned() else { return };
        for (resource, record) in &mut self.primaries {
            if next_spec.resources.contains_key(resource) {
                record.removed_data = None;
                continue;
            }
            if current_spec.resources.contains_key(resource) {
                record.removed_data = DataIdentity::of(&current_spec, resource);
            }
            let Some(data) = &record.removed_data else { continue };
            let takes_data = |other: &ResourceId| {
                DataIdentity::of(next_spec, other).as_ref() == Some(data)
                    && DataIdentity::of(&current_spec, other).as_ref() != Some(data)
                    && next_spec.files.of_resource(other).is_some_and(|file_set| has_current_node(file_set, record))
            };
            if next_spec.resources.keys().any(takes_data) {
                record.forget_current_replicas();
            }
        }
    }

    fn is_primary_assigned_elsewhere(&self, resource: &ResourceId, nodes: &BTreeSet<NodeId>) -> bool {
        self.assignment.iter().any(|(instance, assignment)| {
            instance.resource == *resource
                && assignment.to.role == Role::Promoted
                && !nodes.contains(&assignment.to.node)
        })
    }

    /// Among several copies, a higher position does not overrule the planner, because they may be unrelated.
    fn record_first_positions(&mut self, ctx: &mut ApplyContext<'_>, resource: &ResourceId) {
        let answers = self.first_positions.remove(resource).unwrap_or_default();
        let mut nodes_with_data = Vec::from_iter(answers.keys());
        nodes_with_data.retain(|node| answers[*node].is_some_and(|position| position > 0));
        let (newest, text) = match nodes_with_data[..] {
            [node] => (Some(node), format!("only {node} has data of {resource}, so the first primary must be there")),
            _ => {
                let names = Vec::from_iter(nodes_with_data.iter().map(|node| node.as_str())).join(" and ");
                (None, format!("{resource} has data on {names}, and this cluster has no record of which is the newest"))
            }
        };
        ctx.emit_event(EventKind::InSync, newest, Some(&InstanceId::plain(resource.clone())), text);
        let mut record = PrimaryRecord {
            node: newest.cloned(),
            since: self.index,
            joined: answers.keys().cloned().collect(),
            definition: self.current_definitions.get(resource).copied(),
            ..PrimaryRecord::default()
        };
        let is_synchronous = self.spec().is_some_and(|spec| spec.files.sync_command(resource).is_some());
        record.set_synchronous(is_synchronous, self.index);
        self.primaries.insert(resource.clone(), record);
    }
}

fn has_current_node(file_set: &FileSet, record: &PrimaryRecord) -> bool {
    file_set.eligible_nodes.keys().any(|node| record.is_current(node))
}
