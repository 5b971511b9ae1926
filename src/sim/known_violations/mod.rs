//! The one list of known violations: faults of hafen that the checks find, and that are still to be fixed.
//!
//! No checker knows of them. A finding is compared with the list only after it was made, and then counts as known
//! instead of failing the run. A test runs the example of each entry, so whoever fixes a fault must delete its entry.

mod examples;
mod findings;

pub use findings::Finding;

use crate::faults::Fault;
use crate::world::Sim;
use hafen_model::{LeaseTiming, Reason, ResourceId};
use hafen_plan::InstanceVerdict;
use hafen_state::deploy::rollout::Trial;

/// A lease that an election has interrupted ends within this time.
const LEASE_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KnownViolation {
    /// A node that sends heartbeats, but cannot store the log or run agents, holds up services and commands.
    DisabledNodeHoldsOthersUp,
    /// A stateless address leaves a healthy node while the cluster has no leader.
    LeaseNeedsLeader,
    /// A good commit is rolled back, because its new service waits for a lost node.
    CommitIsBlamedForLostNode,
    /// A good commit is rolled back, although the previous version fails its checks too.
    CommitIsBlamedForDependency,
    /// A change window prevents the rollback of a commit that was pushed outside of it.
    WindowPreventsRollback,
    /// With a short watchdog lease, a leader that has lost its link to one node keeps the lead. The services of that
    /// node stay down.
    ShortLeaseKeepsLeaderThatMissesNode,
}

impl KnownViolation {
    /// The entries, each with a case of the crossing that shows it.
    pub const EXAMPLES: &[(Self, &str)] = &[
        (Self::DisabledNodeHoldsOthersUp, "three nodes; n2 cannot run agents"),
        (Self::LeaseNeedsLeader, "three nodes; n2 loses one link"),
        (Self::CommitIsBlamedForLostNode, "five nodes; n2 dies with its devices; add a service"),
        (Self::CommitIsBlamedForDependency, "five nodes; what the clone uses is away; change the clone"),
        (Self::WindowPreventsRollback, "five nodes; no fault; mistype web outside a change window"),
    ];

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
        match self.recognize(&finding) {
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

    fn recognize(&self, finding: &Finding) -> Option<KnownViolation> {
        let state = self.newest_state();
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
            Finding::StaysDown { .. } => None,
            Finding::GoodCommitRolledBack
                if self.faults.iter().any(|planned| matches!(planned.fault, Fault::DependencyAway { .. })) =>
            {
                Some(KnownViolation::CommitIsBlamedForDependency)
            }
            Finding::GoodCommitRolledBack if !state.suspect_nodes().is_empty() => {
                Some(KnownViolation::CommitIsBlamedForLostNode)
            }
            Finding::GoodCommitRolledBack
            | Finding::GoalMissed { .. }
            | Finding::Unannounced { .. }
            | Finding::NotCarriedOut { .. } => None,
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
}
