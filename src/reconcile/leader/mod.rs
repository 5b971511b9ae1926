//! The commands that only the leader proposes: suspicions, the assignment of instances to nodes, fencing attempts, the
//! cluster's agreed time, and the confirmation or rollback of a commit.

mod clock;
mod commit_status;
mod completed_moves;
mod health;
mod last_grants;
mod membership;
mod peer_leases;
mod suspicions;
pub(crate) mod takeover;
mod trial;
mod trial_deadline;

use crate::context::Context;
use crate::fencing::early_power_check::SilentNodes;
use crate::fencing::rebooted;
use crate::log_progress::LogProgressTracker;
use crate::output::Output;
use clock::ClusterClock;
use commit_status::CommitStatusSender;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, Incarnation, InstanceId, LogIndex, NodeId, Spec};
use hafen_plan::{self as plan, InstanceVerdict};
use hafen_state::{AssignmentChange, Command, Feature, Membership, State};
use health::{ClusterHealth, Problems};
use membership::BootsWithRestoredDisk;
use peer_leases::PeerLeases;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;
use suspicions::{FailureDetector, PeerObservations};
use trial::TrialTracker;

/// How long after its start a leader waits for nodes that are about to join, before it places services.
const INITIAL_PLACEMENT_DELAY: Duration = Duration::from_secs(5);

/// What a node remembers for its duties as the leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaderDuties {
    last_plan_inputs: Option<PlanInputs>,
    /// The last plan's verdicts about instances that do not run as they should.
    plan_verdicts: BTreeMap<InstanceId, InstanceVerdict>,
    problems: OnceLock<Problems>,
    clock: ClusterClock,
    failure_detector: FailureDetector,
    peer_leases: PeerLeases,
    boots_with_restored_disk: BootsWithRestoredDisk,
    trial_tracker: TrialTracker,
    commit_status_sender: CommitStatusSender,
}

/// The inputs of the planner. The leader plans again only if one of them has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PlanInputs {
    term: u64,
    state_index: LogIndex,
    is_waiting_for_joins: bool,
    voter_count: usize,
    silent_nodes: BTreeSet<NodeId>,
}

impl LeaderDuties {
    /// Proposes everything that only the leader may propose.
    pub fn run(
        &mut self,
        cx: &Context,
        log_progress: &LogProgressTracker,
        silent_nodes: &SilentNodes,
        out: &mut Output,
    ) {
        if !cx.leadership.is_self || cx.is_boot_fenced() || !out.proposals.may_propose_as_leader() {
            return;
        }
        if !cx.has_started_leading() {
            self.start_term(cx, out);
            return;
        }
        let plan_commands = self.plan_assignment(cx);
        let mut commands = Vec::from_iter(self.clock.correct_if_wrong(cx, log_progress));
        // The deadline of a fencing attempt counts from the cluster's agreed time (the clock in the log), which may be
        // half a minute old. So advance that time before an attempt starts.
        if plan_commands.iter().any(|command| matches!(command, Command::FenceStart { .. })) {
            commands.extend(self.clock.tick(cx, log_progress));
        } else {
            commands.extend(self.clock.tick_if_due(cx, log_progress));
        }
        let boots_ended_by_reboot = rebooted::boots_ended_by_reboot(cx);
        for (node, boot) in &boots_ended_by_reboot {
            commands.push(Command::Rebooted {
                leader: cx.incarnation().clone(),
                node: node.clone(),
                boot: boot.clone(),
            });
        }
        let peer_observations = PeerObservations {
            log_progress,
            silent_nodes,
            peer_leases: &self.peer_leases,
            boots_ended_by_reboot: &boots_ended_by_reboot,
        };
        commands.extend(self.failure_detector.commands(cx, &peer_observations));
        let health = ClusterHealth {
            plan_verdicts: &self.plan_verdicts,
            is_plan_idle: plan_commands.is_empty(),
            cached_problems: &self.problems,
        };
        commands.extend(plan_commands);
        commands.extend(assignment_after_returns(cx, &commands));
        commands.extend(self.peer_leases.watchdog_elapsed_commands(cx));
        commands.extend(self.peer_leases.stateless_expiry_commands(cx));
        commands.extend(completed_moves::commands_to_clear_overrides(&cx.state));
        commands.extend(membership::commands_to_remove_nodes(&cx.state));
        commands.extend(self.boots_with_restored_disk.commands_to_fence_boots(cx));
        commands.extend(membership::command_to_raise_feature_level(&cx.state));
        commands.extend(self.trial_tracker.decide_trial_outcome(cx, &health));
        commands.extend(self.commit_status_sender.run(cx, &health, out));
        for command in commands {
            out.proposals.propose_as_leader(command);
        }
    }

    /// Resets the data from an earlier term as the leader, and proposes `LeaderStart` for the new term.
    fn start_term(&mut self, cx: &Context, out: &mut Output) {
        self.last_plan_inputs = None;
        self.clock = ClusterClock::default();
        self.failure_detector.forget_reports();
        self.trial_tracker = TrialTracker::default();
        out.proposals.propose_as_leader(Command::LeaderStart {
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            term: cx.leadership.term,
        });
    }

    /// Plans where each instance must run, if the state has changed. Returns the commands for new fencing attempts and
    /// changed assignments.
    fn plan_assignment(&mut self, cx: &Context) -> Vec<Command> {
        let Some(spec) = cx.state.spec() else { return Vec::new() };
        let plan_inputs = PlanInputs {
            term: cx.leadership.term,
            state_index: cx.state.index,
            is_waiting_for_joins: is_waiting_for_joins(cx, spec),
            voter_count: cx.leadership.voters.len(),
            silent_nodes: silent_online_nodes(cx, spec),
        };
        if self.last_plan_inputs.as_ref() == Some(&plan_inputs) {
            return Vec::new();
        }
        self.last_plan_inputs = Some(plan_inputs.clone());
        let mut plan = plan::assign_avoiding_silent_nodes(spec, &cx.state, &plan_inputs.silent_nodes);
        let assignment_changes = if plan_inputs.is_waiting_for_joins { Vec::new() } else { plan.changes(&cx.state) };
        let mut commands: Vec<Command> = plan.awaited.iter().filter_map(|node| self_reset_command(cx, node)).collect();
        self.peer_leases.set_nodes_awaiting_off_proof(plan.awaited);
        self.plan_verdicts = plan.verdicts;
        self.problems = OnceLock::new();
        if planted(Planted::FencesNoSilentNode) {
            plan.fence.clear();
        }
        let leader = cx.incarnation().clone();
        for decision in plan.fence {
            if must_lose_vote_before_fencing(cx, &decision.node) {
                continue;
            }
            commands.push(Command::FenceStart {
                leader: leader.clone(),
                node: decision.node,
                boot: decision.boot,
                level: decision.level,
                devices: decision.devices,
                executor: decision.executor,
                executor_incarnation: decision.executor_incarnation,
                action: decision.action,
                timeout_ms: decision.timeout_ms,
                reason: decision.reason,
            });
        }
        if assignment_changes.is_empty() {
            if !plan_inputs.is_waiting_for_joins {
                commands.extend(switchover_commands(cx));
            }
            return commands;
        }
        commands.push(assign_command(cx, assignment_changes));
        commands
    }

    /// Makes the leader plan again in the next step. This is needed when its last commands may not have been committed.
    pub fn invalidate_plan(&mut self) {
        self.last_plan_inputs = None;
    }

    /// Tracks the leases of the other nodes. This runs on every node, so that a node has the data when it becomes the
    /// leader.
    pub fn track_leases(&mut self, cx: &Context) {
        self.peer_leases.update(cx);
    }

    /// Acknowledges heartbeats, which renews the leases of their senders. The heartbeats had arrived before
    /// `confirmation_round_started_at`, and a majority has confirmed this leader since then.
    pub fn acknowledge_heartbeats(
        &mut self,
        cx: &Context,
        confirmation_round_started_at: Duration,
        heartbeats: BTreeMap<NodeId, (Incarnation, u64)>,
        out: &mut Output,
    ) {
        self.peer_leases.acknowledge_heartbeats(cx, confirmation_round_started_at, heartbeats, out);
    }

    pub fn next_lease_expiry(&self, cx: &Context) -> Option<Duration> {
        self.peer_leases.next_expiry(cx)
    }

    /// Records for each newly fenced boot which heartbeat it must echo to show that it is still alive. This is
    /// `next_seq`, the sequence number of this node's next heartbeat.
    pub fn assign_heartbeat_nonces(&mut self, state: &State, next_seq: u64) {
        self.failure_detector.assign_heartbeat_nonces(state, next_seq);
    }

    /// Records another node's report that its disk was restored to an older state.
    pub fn on_peer_disk_restored(&mut self, node: NodeId, boot: BootId, reason: String) {
        self.boots_with_restored_disk.record(node, boot, reason);
    }

    pub fn commit_status_sender(&mut self) -> &mut CommitStatusSender {
        &mut self.commit_status_sender
    }

    /// When the next status of a commit is sent to the forge.
    pub fn next_commit_status_due(&self, cx: &Context) -> Option<Duration> {
        self.commit_status_sender.next_due(cx)
    }
}

fn assign_command(cx: &Context, changes: Vec<AssignmentChange>) -> Command {
    let leader = cx.incarnation().clone();
    if cx.state.has(Feature::StaleCommandChecks) {
        Command::AssignIfCurrent { leader, seen_index: cx.state.index, changes }
    } else {
        Command::Assign { leader, changes }
    }
}

/// Plans again if `commands` end a suspicion. The new assignment must be in the same entry, because the node that returns
/// would at once stop the services that were assigned elsewhere while it was lost.
fn assignment_after_returns(cx: &Context, commands: &[Command]) -> Option<Command> {
    if !commands.iter().any(|command| matches!(command, Command::ClearSuspicion { .. })) {
        return None;
    }
    let spec = cx.state.spec()?;
    let mut state = State::clone(&cx.state);
    // The log skips a refused command too.
    let _ = state.suppose().commit(commands.to_vec(), cx.state.now_ms);
    let changes = plan::assign_avoiding_silent_nodes(spec, &state, &silent_online_nodes(cx, spec)).changes(&state);
    (!changes.is_empty()).then(|| assign_command(cx, changes))
}

/// The next step of each switchover. The committed assignment must be the one that the leader wants.
fn switchover_commands(cx: &Context) -> Vec<Command> {
    let mut commands = Vec::new();
    for resource in cx.state.primaries.keys() {
        if let Some(step) = cx.state.next_switchover_step(resource, cx.graph.switchovers.get(resource).copied()) {
            commands.push(Command::Switchover {
                leader: cx.incarnation().clone(),
                seen_index: cx.state.index,
                resource: resource.clone(),
                step,
            });
        }
    }
    commands
}

/// In a pair, the result of the fencing could not be committed if the node went off with its vote.
fn must_lose_vote_before_fencing(cx: &Context, node: &NodeId) -> bool {
    cx.leadership.voters.contains(node) && cx.state.pair_peer(node).is_some()
}

/// Begins the fencing of an online node that has only a watchdog. The lease of a suspect node is not renewed, and the
/// node stops feeding its watchdog when it learns why it is suspect.
fn self_reset_command(cx: &Context, node: &NodeId) -> Option<Command> {
    if !cx.state.is_online(node) || must_lose_vote_before_fencing(cx, node) {
        return None;
    }
    Some(Command::Suspect {
        leader: cx.incarnation().clone(),
        node: node.clone(),
        boot: cx.state.nodes.get(node)?.incarnation.boot.clone(),
        reason: format!("it must reset itself; {}", cx.state.fence_request_reason(node)?),
    })
}

/// Whether the leader delays placement, because its daemon has just started and another node is about to join. After a
/// power failure, all nodes join within a second of each other. Without the delay, the first node would get all
/// services.
fn is_waiting_for_joins(cx: &Context, spec: &Spec) -> bool {
    cx.elapsed(cx.started_at) < INITIAL_PLACEMENT_DELAY && spec.resource_nodes().any(|name| is_about_to_join(cx, name))
}

/// The online nodes whose boot this daemon has never heard, although it has listened for long enough.
fn silent_online_nodes(cx: &Context, spec: &Spec) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    if cx.elapsed(cx.started_at) < INITIAL_PLACEMENT_DELAY {
        return nodes;
    }
    for name in spec.resource_nodes().filter(|name| *name != cx.node() && cx.state.is_online(name)) {
        // A join may overtake the first heartbeat.
        let is_new = cx.joins.time_since_join(name, cx.now) < INITIAL_PLACEMENT_DELAY;
        if !is_new && cx.contacts.age(name, &cx.state.nodes[name].incarnation.boot).is_none() {
            nodes.insert(name.clone());
        }
    }
    nodes
}

/// Whether a node sends heartbeats from a boot that has not joined the cluster yet.
fn is_about_to_join(cx: &Context, name: &NodeId) -> bool {
    if !cx.contacts.hears(name, cx.suspect_after()) {
        return false;
    }
    let Some(node) = cx.state.nodes.get(name) else { return true };
    match node.membership {
        Membership::Joining | Membership::Left => true,
        // The boot that the state records has already joined, so only heartbeats from another boot announce a join. A
        // recent heartbeat of the recorded boot may be its last one before a crash.
        Membership::Online | Membership::Suspect | Membership::Fenced => {
            let boot = &node.incarnation.boot;
            let is_own_boot = name == cx.node() && *boot == cx.incarnation().boot;
            !is_own_boot && !cx.contacts.hears_boot(name, boot, cx.suspect_after())
        }
    }
}
