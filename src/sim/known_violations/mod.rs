//! The one list of known violations: faults of hafen that the checks find, and that are still to be fixed.
//!
//! No checker knows of them. A finding is compared with the list only after it was made, and then counts as known
//! instead of failing the run. A test runs the example of each entry, so whoever fixes a fault must delete its entry.

mod examples;
mod findings;

pub use findings::Finding;

use crate::clients::knows_service;
use crate::faults::Fault;
use crate::world::Sim;
use hafen_model::{LeaseTiming, NodeId, Reason, ResourceId};
use hafen_plan::InstanceVerdict;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Membership, ProbeKey};

/// A lease that an election has interrupted ends within this time.
const LEASE_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KnownViolation {
    /// A cleanup, the end of a maintenance or a failure deletes what a lost node has probed.
    ProbeOfLostNodeIsDeleted,
    /// After a new parameter or name, a service waits for a lost node to probe it, or to stop its old name.
    ChangedServiceAwaitsLostNode,
    /// A commit makes a service that ran wait for something new, which a lost node has not probed.
    NewServiceReplacesWorkingOne,
    /// A healthy replica waits for a lost one, whose number it gets or whose turn comes first.
    ReplicaAwaitsLostReplica,
    /// A stateless service that was in maintenance when its node was lost waits for fencing.
    StatelessServiceAwaitsFencing,
    /// A node that sends heartbeats, but cannot store the log or run agents, holds up services and commands.
    DisabledNodeHoldsOthersUp,
    /// A stateless address leaves a healthy node while the cluster has no leader.
    LeaseNeedsLeader,
    /// A good commit that waits for a lost node is rolled back.
    CommitIsBlamedForLostNode,
    /// A good commit is rolled back, although the previous version fails its checks too.
    CommitIsBlamedForDependency,
    /// A change window prevents the rollback of a commit that was pushed outside of it.
    WindowPreventsRollback,
    /// A drain, move or ban is accepted, or a plan is printed before fencing has failed, although it waits for a lost node.
    PlanIgnoresLostNode,
    /// With a short watchdog lease, a leader that has lost its link to one node keeps the lead. The services of that
    /// node stay down.
    ShortLeaseKeepsLeaderThatMissesNode,
    /// A fetched commit that was refused for a lost node stays refused after its return.
    FetchedCommitStaysRefused,
}

impl KnownViolation {
    /// The entries that the simulator finds, each with a case of the crossing that shows it.
    pub const EXAMPLES: &[(Self, &str)] = &[
        (Self::ProbeOfLostNodeIsDeleted, "three nodes; n3 dies with its devices; cleanup"),
        (Self::ChangedServiceAwaitsLostNode, "three nodes; n2 dies with its devices; change web"),
        (Self::NewServiceReplacesWorkingOne, "three nodes; n2 dies with its devices; give shop an address"),
        (Self::ReplicaAwaitsLostReplica, "three nodes; n2 dies with its devices; stop and start the database"),
        (
            Self::StatelessServiceAwaitsFencing,
            "witness; maintenance of front on; n2 dies with its devices; maintenance of front off",
        ),
        (Self::DisabledNodeHoldsOthersUp, "three nodes; n2 cannot run agents"),
        (Self::LeaseNeedsLeader, "three nodes; n2 loses one link"),
        (Self::CommitIsBlamedForLostNode, "five nodes; n2 dies with its devices; change web"),
        (Self::CommitIsBlamedForDependency, "five nodes; what the clone uses is away; change the clone"),
        (Self::WindowPreventsRollback, "five nodes; no fault; mistype web outside a change window"),
        (Self::PlanIgnoresLostNode, "three nodes; n3 dies with its devices; cleanup; drain n1"),
    ];

    /// The entries that need real daemons, each with a case of `make chaos` that shows it.
    pub const CHAOS_EXAMPLES: &[(Self, &str)] = &[(
        Self::FetchedCommitStaysRefused,
        "three nodes with a source; n3 dies with its devices; change the address of web; repair",
    )];

    fn has_example(self) -> bool {
        Self::EXAMPLES.iter().any(|(listed, _)| *listed == self)
            || examples::SCHEDULE_EXAMPLES.iter().any(|(listed, _)| *listed == self)
    }
}

impl Sim {
    pub fn report_finding(&mut self, finding: Finding) {
        let cause = match &finding {
            Finding::StaysDown { resource, .. } => self.root_cause(resource),
            _ => None,
        };
        let message = match &cause {
            Some((resource, reason)) => format!("{finding}; {resource}: {reason}"),
            None => finding.to_string(),
        };
        match self.recognize(&finding, cause) {
            Some(known) => {
                assert!(known.has_example(), "{known:?} needs an example");
                self.trace_notable(|| format!("known violation {known:?}: {message}"));
                self.stats.known_violations.insert(known);
            }
            None => self.report_violation(finding.invariant(), message),
        }
    }

    /// The resource at the end of the chain for which a service waits, with the planner's reason.
    fn root_cause(&mut self, resource: &ResourceId) -> Option<(ResourceId, Reason)> {
        let graph = self.graph(self.states.len() - 1);
        let mut cause = None;
        let mut resource = resource;
        for _ in 0..graph.verdicts().len() {
            let verdicts = graph.verdicts().iter().filter(|(instance, _)| instance.resource == *resource);
            let mut reasons = verdicts.filter_map(|(_, verdict)| match verdict {
                InstanceVerdict::Wait(reason) | InstanceVerdict::Blocked(reason) => Some(reason),
                InstanceVerdict::Keep | InstanceVerdict::Act => None,
            });
            let Some(reason) = reasons.next() else { break };
            cause = Some((resource.clone(), reason.clone()));
            match reason {
                Reason::After { instance, .. } if instance.resource != *resource => resource = &instance.resource,
                _ => break,
            }
        }
        cause
    }

    fn recognize(&self, finding: &Finding, cause: Option<(ResourceId, Reason)>) -> Option<KnownViolation> {
        let state = self.newest_state();
        let has_lost_node = state.nodes.values().any(|node| node.membership == Membership::Suspect);
        match finding {
            Finding::Interrupted { resource, .. } => self.recognize_interruption(resource),
            Finding::NeedlessRefusal { .. } | Finding::AdviceDoesNotHelp { .. } => None,
            _ if self.has_disabled_node() => Some(KnownViolation::DisabledNodeHoldsOthersUp),
            Finding::StaysDown { .. } if self.has_short_lease() && self.does_leader_miss_member() => {
                Some(KnownViolation::ShortLeaseKeepsLeaderThatMissesNode)
            }
            Finding::StaysDown { .. }
                if !state.spec()?.cluster.change_windows.is_empty()
                    && matches!(state.rollout.trial, Trial::Failed { .. }) =>
            {
                Some(KnownViolation::WindowPreventsRollback)
            }
            Finding::StaysDown { .. } => match cause? {
                (
                    resource,
                    Reason::Fencing { node }
                    | Reason::FencingFailed { node, .. }
                    | Reason::NotProvenOff { node, .. }
                    | Reason::NotProbed { node },
                ) => self.recognize_wait_for_node(&resource, &node),
                (_, Reason::SameAs { old }) => {
                    let is_on_lost_node = state.claims_of(&old).any(|(key, _)| !state.is_online(&key.node));
                    is_on_lost_node.then_some(KnownViolation::ChangedServiceAwaitsLostNode)
                }
                _ => None,
            },
            Finding::GoodCommitRolledBack
                if self.faults.iter().any(|planned| matches!(planned.fault, Fault::DependencyAway { .. })) =>
            {
                Some(KnownViolation::CommitIsBlamedForDependency)
            }
            Finding::GoodCommitRolledBack => has_lost_node.then_some(KnownViolation::CommitIsBlamedForLostNode),
            Finding::GoalMissed { .. } => has_lost_node.then_some(KnownViolation::PlanIgnoresLostNode),
            Finding::Unannounced { .. } | Finding::NotCarriedOut { .. } => None,
        }
    }

    fn has_short_lease(&self) -> bool {
        self.newest_state().shortest_watchdog_lease().is_some_and(|lease| lease < LeaseTiming::DEFAULT.self_stop_after)
    }

    /// Whether a host reaches a majority, but not the leader.
    fn does_leader_miss_member(&self) -> bool {
        let Some(leader) = self.log.leader else { return false };
        (0..self.hosts.len()).any(|host| self.has_majority(host) && self.cut_links.contains_key(&(host, leader)))
    }

    fn has_disabled_node(&self) -> bool {
        self.hosts.iter().enumerate().any(|(index, host)| {
            let has_closed_port =
                self.tcp_cut_links.iter().filter(|(from, _)| *from == index).count() + 1 == self.hosts.len();
            let is_disabled =
                has_closed_port || host.disk_stalled_until_ms.max(host.agent_exec_fails_until_ms) > self.now_ms;
            let is_being_fenced = self.newest_state().open_fence_attempt(&host.name).is_some();
            is_disabled && (host.is_up || is_being_fenced)
        })
    }

    fn recognize_interruption(&self, resource: &ResourceId) -> Option<KnownViolation> {
        let has_had_election = self.log.leader.is_none() || self.now_ms < self.log.next_election_at_ms + LEASE_MS;
        if has_had_election && self.newest_state().spec()?.stateless.contains(resource) {
            return Some(KnownViolation::LeaseNeedsLeader);
        }
        None
    }

    fn recognize_wait_for_node(&self, resource: &ResourceId, node: &NodeId) -> Option<KnownViolation> {
        let state = self.newest_state();
        let spec = state.spec()?;
        let state_when_lost = self.state_when_lost(self.host_index(node))?;
        if state.claim_on(resource, node).is_some() {
            if spec.stateless.contains(resource) {
                return Some(KnownViolation::StatelessServiceAwaitsFencing);
            }
            return spec.clone_of(resource).map(|_| KnownViolation::ReplicaAwaitsLostReplica);
        }
        if !spec.resources.contains_key(resource) || !state.awaits_probe(resource, node) {
            return None;
        }
        let has_probe = state.probes.contains_key(&ProbeKey { resource: resource.clone(), node: node.clone() });
        Some(if !knows_service(state_when_lost, node, spec, resource) {
            KnownViolation::NewServiceReplacesWorkingOne
        } else if has_probe
            || state_when_lost.current_definitions.get(resource) != state.current_definitions.get(resource)
        {
            KnownViolation::ChangedServiceAwaitsLostNode
        } else {
            KnownViolation::ProbeOfLostNodeIsDeleted
        })
    }
}
