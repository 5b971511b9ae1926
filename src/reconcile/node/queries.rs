//! What the daemon asks a [`Node`] between steps, for `hafen status` and for its heartbeats.

use super::Node;
use crate::fencing::{fenced_boot, rebooted};
use crate::problems::LocalProblem;
use crate::{DeviceCheckResult, LogLag, OutageTimes, PowerQueryResults, UncommittedInstancePhase};
use hafen_heartbeat::contacts::LocalLogProgress;
use hafen_model::{ActionKind, DeviceId, FailureDetection, InstanceId, NodeId};
use hafen_plan::Graph;
use hafen_state::pair::TieObstacle;
use hafen_state::{ClaimKey, Phase, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

impl Node {
    pub fn name(&self) -> &NodeId {
        self.cx.node()
    }

    /// The planned steps that are left to do, with their dependencies.
    pub fn graph(&self) -> &Graph {
        &self.cx.graph
    }

    /// The instances that began to start here before a rollback, and that it will stop. To wait for their health checks
    /// would only delay it. A replica is left out, because it is asked for its position before a stop.
    pub fn starts_undone_by_rollback(&self) -> BTreeSet<InstanceId> {
        let state = &self.cx.state;
        let (Some(spec), Some(target), Some(_)) = (state.spec(), &state.target, &state.rollout.git_tip) else {
            return BTreeSet::new();
        };
        let mut instances = BTreeSet::new();
        for (key, claim) in self.cx.local_claims() {
            if claim.phase == Phase::Starting
                && claim.granted_at < target.accepted_at
                && !spec.files.tracks_replicas(&key.instance.resource)
                && self.cx.graph.has(ActionKind::Stop, key)
            {
                instances.insert(key.instance.clone());
            }
        }
        instances
    }

    /// Whether this node is without a quorum.
    pub fn is_isolated(&self) -> bool {
        self.cx.is_isolated()
    }

    /// How often this node must send heartbeats now, and after which silence it suspects another node.
    pub fn heartbeat_timing(&self) -> FailureDetection {
        FailureDetection { heartbeat: self.cx.heartbeat_interval(), suspect_after: self.cx.suspect_after() }
    }

    /// Whether the cluster has evidence that the current boot of this node has ended, for example from fencing.
    pub fn is_boot_fenced(&self) -> bool {
        self.cx.is_boot_fenced()
    }

    /// Whether the watchdog of this node is armed, so that it resets the machine if the lease ends.
    pub fn is_watchdog_armed(&self) -> bool {
        self.lease.is_armed()
    }

    /// Whether a watchdog or an address of this node depends on each renewal of its lease.
    pub fn depends_on_lease(&self) -> bool {
        self.lease.is_armed() || self.cx.state.leases.contains_key(self.cx.node())
    }

    /// Why this node of a pair does not continue without its lost peer.
    pub fn tie_obstacle(&self) -> Option<&TieObstacle> {
        self.tie_breaker.obstacle()
    }

    /// Whether this node has had no leader, or has led without a majority, for longer than an election takes.
    pub fn is_leaderless(&self) -> bool {
        self.log_progress.is_leaderless(&self.cx)
    }

    /// On a fenced boot, the state that tells how to stop its services.
    pub fn state_before_fencing(&self) -> Option<&Arc<State>> {
        self.fenced_boot.state_before_fencing()
    }

    pub fn outage_times(&self) -> OutageTimes {
        let inherited = self.cx.inherited_outage;
        OutageTimes {
            leader_lost_at: inherited
                .leader_lost_at
                .or(self.late_replicas.unreported_since())
                .or(self.log_progress.leader_lost_at()),
            tie_began_at: self.tie_breaker.tie_began_at().or(inherited.tie_began_at),
            last_peer_contact_at: self.tie_breaker.last_peer_contact_at(&self.cx),
        }
    }

    /// Since when the state of this node may be stale, because it has no quorum or no leader.
    pub fn state_stale_since(&self) -> Option<Duration> {
        self.log_progress.stale_since(&self.cx)
    }

    /// This node's progress in the log, for its heartbeats. None until the feature level says that all nodes can decode
    /// it.
    pub fn own_log_progress(&self) -> Option<LocalLogProgress> {
        self.log_progress.own_progress(&self.cx)
    }

    /// The nodes whose heartbeats arrive but that do not keep up with the log.
    pub fn nodes_lagging_behind_log(&self) -> Vec<LogLag> {
        self.log_progress.lagging_nodes(&self.cx)
    }

    /// One message for each node whose wall clock is far from those of the other nodes.
    pub fn clock_skew_messages(&self) -> Vec<String> {
        self.log_progress.clock_skews(&self.cx).iter().map(ToString::to_string).collect()
    }

    /// The phases of local instances that the log does not know yet, such as a stop that ran without a quorum.
    pub fn uncommitted(&self) -> BTreeMap<ClaimKey, UncommittedInstancePhase> {
        self.isolation.uncommitted_phases(&self.cx, &self.ops)
    }

    /// The results of this node's last checks of fencing devices. Empty until the first one has ended.
    pub fn device_check_results(&self) -> BTreeMap<DeviceId, DeviceCheckResult> {
        self.device_checks.last_results()
    }

    /// The latest answer of each fencing device about each node that it can switch.
    pub fn device_answers(&self) -> PowerQueryResults {
        self.device_checks.last_answers()
    }

    /// The number of finished checks of fencing devices. [`Node::device_check_results`] changes only when this number
    /// does.
    pub fn finished_device_check_count(&self) -> u64 {
        self.device_checks.finished_check_count()
    }

    /// Messages about problems that an operator must know and that are not in the agreed state.
    pub fn problem_messages(&self) -> Vec<String> {
        self.problems().iter().map(ToString::to_string).collect()
    }

    pub(crate) fn problems(&self) -> Vec<LocalProblem> {
        let cx = &self.cx;
        let mut problems = Vec::new();
        problems.extend(fenced_boot::problem(cx, &self.local_stops));
        problems.extend(self.lease.problem(cx));
        problems.extend(self.tie_breaker.problems(cx));
        problems.extend(self.ops.problems(cx));
        for (key, refusal) in self.out.proposals.persistent_refusals() {
            if cx.graph.ready(cx.node()).any(|step| step.key == *key) {
                problems.push(LocalProblem::StepCommandRefused { key: key.clone(), refusal: refusal.clone() });
            }
        }
        problems.extend(self.lifecycle.join_problem(cx));
        problems.extend(rebooted::duplicate_identities(cx));
        problems
    }
}
