//! Simulates an operator who pushes commits and runs commands. `requests` sends them through hafen's own checks.

mod advice;
mod edits;
mod requests;

pub use edits::{ManifestEdit, has_mistyped_parameter};
pub use requests::{Accepted, Force, Refused, Request};

use crate::schedule::shorten_timeouts;
use crate::world::agents::MISTYPED_PARAMETER;
use crate::world::{Sim, SimEvent};
use hafen_model::{ResourceId, Revision, Spec};
use hafen_operator::report::remedies::operation_that_ends_override;
use hafen_operator::types::{FenceKind, Operation};
use hafen_reconcile::{NodeEvent, PairEvent};
use hafen_state::deploy::rollout::Trial;
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::{Command, Feature, OverrideKind, OverrideScope};
use std::sync::Arc;

const PROMOTION_SCORE: &str = "master-drbd";

#[derive(Debug, Clone)]
pub struct SimOperator {
    /// Whether a refused request is repeated with the option that the refusal names.
    pub forces: bool,
    /// False in scripts, which write their commits straight into the log.
    pub checks_pushes: bool,
    /// What a revert returns to.
    previous_spec: Option<Arc<Spec>>,
}

impl Default for SimOperator {
    fn default() -> Self {
        Self { forces: true, checks_pushes: false, previous_spec: None }
    }
}

/// Adds what the simulator derives from the other parts of a spec.
fn finish_spec(spec: &mut Spec) {
    for resource in spec.resources.values_mut() {
        shorten_timeouts(resource);
    }
    crate::files::refresh_file_sets(spec);
}

impl Sim {
    pub fn run_command(&mut self, operation: Operation) -> bool {
        self.request(&Request::Command(operation))
    }

    /// An operator unplugs a host that is down, and confirms that on its peer. The host gets power again when the faults
    /// end.
    pub fn confirm_off_to_peer(&mut self, host: usize) {
        if self.hosts[host].is_up || self.hosts[1 - host].is_ignored_by_checkers() {
            return;
        }
        self.hosts[host].is_powered = false;
        let event = PairEvent::PeerConfirmedOff { by: "ann".into(), reason: "a test".into() };
        self.send_to_daemon(1 - host, NodeEvent::Pair(event));
    }

    /// Runs the command that sets this override.
    pub fn set_override(&mut self, scope: OverrideScope, kind: OverrideKind) -> bool {
        let (node, resource) = match &scope {
            OverrideScope::Cluster => (None, None),
            OverrideScope::Node(node) => (Some(node.to_string()), None),
            OverrideScope::Resource(resource) => (None, Some(resource.to_string())),
        };
        let operation = match (kind, node, resource) {
            (OverrideKind::Maintenance, node, resource) => Operation::Maintenance { node, resource },
            (OverrideKind::Suspend, ..) => Operation::Suspend,
            (OverrideKind::Drain, Some(node), _) => Operation::Drain { node },
            (OverrideKind::Stop, _, Some(resource)) => Operation::Stop { resource },
            (OverrideKind::Move { to }, _, Some(resource)) => Operation::Move { resource, to: to.to_string() },
            (OverrideKind::Ban { node }, _, Some(resource)) => Operation::Ban { resource, node: node.to_string() },
            (OverrideKind::Disarm, Some(node), _) => {
                let host = self.host_index(&node.as_str().into());
                return self.request(&Request::Fencing { host, kind: FenceKind::Disarm });
            }
            (kind, ..) => unreachable!("no command sets {kind:?} on {scope}"),
        };
        self.run_command(operation)
    }

    /// Ends the overrides for which `matches` returns true. Returns false if any of them is left.
    pub fn clear_overrides(&mut self, matches: impl Fn(&OverrideScope, &OverrideKind) -> bool) -> bool {
        self.check_diagnosis();
        let state = Arc::clone(self.newest_state());
        let mut has_ended_all = true;
        for override_ in state.overrides.values().filter(|override_| matches(&override_.scope, &override_.kind)) {
            has_ended_all &= match (operation_that_ends_override(override_), &override_.scope) {
                (Some(operation), _) => self.run_command(operation),
                (None, OverrideScope::Node(node)) if override_.kind == OverrideKind::Disarm => {
                    self.request(&Request::Fencing { host: self.host_index(node), kind: FenceKind::Arm })
                }
                (None, _) => true,
            };
        }
        has_ended_all
    }

    pub fn clear_failures(&mut self) {
        self.check_diagnosis();
        self.last_operator_action_at_ms = self.now_ms + 500;
        self.run_command(Operation::Cleanup { resource: None, node: None });
        _ = self.submit_as_operator(self.promotion_score_commands());
    }

    pub fn is_bad_commit_confirmed(&self) -> bool {
        let state = self.newest_state();
        matches!(&state.rollout.trial, Trial::Passed { by, .. } if by == "healthy")
            && state.spec().is_some_and(|spec| has_mistyped_parameter(spec))
    }

    /// The next push has the correction, unless no rollback will come before it.
    pub fn correct_mistyped_parameters(&mut self) {
        if !self.newest_state().spec().is_some_and(|spec| has_mistyped_parameter(spec)) {
            return;
        }
        for resource in self.spec.resources.values_mut() {
            resource.params.remove(MISTYPED_PARAMETER);
        }
        if self.is_bad_commit_confirmed() {
            self.push();
        }
    }

    /// Pushes `self.spec` as a new commit, and repeats the push until it has become the target. After a refusal, the
    /// operator takes the commit back.
    pub fn push(&mut self) {
        finish_spec(&mut self.spec);
        let state = Arc::clone(self.newest_state());
        if let Some(target) = state.spec()
            && (self.operator.checks_pushes || self.manifests.is_some())
            && **target != self.spec
            && state.rollout.matching_rolled_back_revision(&self.spec).is_none()
            && !self.accepts_push(&self.spec.clone())
        {
            self.spec = Spec::clone(target);
        }
        let (digest, chunks) = spec_to_chunks(&self.spec);
        self.pushed_digest = Some(digest);
        let chunk_count = chunks.len() as u32;
        let parent_revision = self.newest_state().target.as_ref().map(|target| target.revision.clone());
        let mut commands = Vec::new();
        for (number, bytes) in (0..).zip(chunks) {
            commands.push(Command::SpecChunk { digest, number, total: chunk_count, bytes });
        }
        let revision = Revision::new(format!("{:010x}{:030x}", self.last_unique_id, 0));
        commands.extend(self.promotion_score_commands());
        let is_already_target = self.newest_state().target.as_ref().is_some_and(|target| target.spec == digest);
        // The first push may have come before any node joined.
        if is_already_target && self.lacks_promotion_scores() {
            _ = self.submit_as_operator(self.promotion_score_commands());
        }
        // Do not push if this spec is already the target, or if the cluster has rolled it back.
        if is_already_target || self.newest_state().rollout.matching_rolled_back_revision(&self.spec).is_some() {
            return;
        }
        commands.push(Command::SetTarget { revision, parent: parent_revision, spec: digest, by: "ann".into() });
        let feature_level = self.newest_state().feature_level;
        let can_store_files = self.spec.files.is_empty() || feature_level >= Feature::FileSets.level();
        if can_store_files && (self.spec.cluster.pair.is_none() || feature_level >= Feature::Pairs.level()) {
            _ = self.submit_as_operator(commands);
        }
        // The push is lost if the leader fails, or another push may replace it. So check again later, and push again if
        // necessary.
        self.enqueue(1_000, SimEvent::PushPendingSpec);
    }

    fn lacks_promotion_scores(&self) -> bool {
        let mut nodes = self.newest_state().nodes.values();
        self.spec.resources.contains_key("drbd")
            && nodes.all(|node| !node.permanent_attributes.contains_key(PROMOTION_SCORE))
    }

    /// The agent of a node that has joined after the last push reports its score too. Scripts set their own scores.
    pub fn report_missing_promotion_scores(&mut self) {
        let mut nodes = self.newest_state().nodes.values();
        if self.clients.is_watching
            && self.spec.resources.contains_key("drbd")
            && nodes.any(|node| !node.permanent_attributes.contains_key(PROMOTION_SCORE))
            && !self.is_command_in_flight(|command| matches!(command, Command::SetAttribute { .. }))
        {
            _ = self.submit_as_operator(self.promotion_score_commands());
        }
    }

    /// Whether the agent asks for its primary on another node than the one that has it. Later nodes have higher scores.
    pub fn does_agent_prefer_other_primary(&self, resource: &ResourceId) -> bool {
        if resource.as_str() != "drbd" {
            return false;
        }
        let state = self.newest_state();
        let best_node = self.spec.resource_nodes().filter(|node| state.is_online(node)).last();
        state.claims_of(resource).any(|(key, claim)| claim.may_be_promoted() && Some(&key.node) != best_node)
    }

    /// The promotion scores that the agents of promotable resources report for each node.
    pub fn promotion_score_commands(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        for (index, node) in self.newest_state().nodes.keys().enumerate() {
            commands.push(Command::SetAttribute {
                node: node.clone(),
                boot: None,
                name: PROMOTION_SCORE.into(),
                value: Some((10 + index).to_string()),
            });
        }
        commands
    }
}
