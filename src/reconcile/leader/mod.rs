//! What only the leader proposes: suspicion, assignment, fencing, the agreed time. Also what the executor of a fencing
//! attempt does.

pub(crate) mod commit_status;
pub(crate) mod completed_moves;
pub(crate) mod trial;

use super::node::ProposalTag;
use super::{ContactSnapshot, Effect, Node};
use hafen_model::compat::SuspicionCause;
use hafen_model::planted::{Planted, planted};
use hafen_model::{AttemptId, BootId, DeviceId, FencingDevice, LogIndex, NodeId, Spec};
use hafen_plan as plan;
use hafen_state::{
    Command, FEATURE_LEVEL, FenceAttempt, FenceOutcome, Membership, SEEN_INDEX_LEVEL, State, SwitchOnState,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The agreed time advances at least this often, so that failures do not get a time that is hours old.
const MAX_TICK_INTERVAL: Duration = Duration::from_secs(30);
/// How long after its start a leader waits for nodes that are about to join, before it places services.
const JOIN_WAIT: Duration = Duration::from_secs(5);
/// The time-out for switching a fenced node on again, per device.
const SWITCH_ON_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a daemon that announced its restart may be silent. That is longer than any start takes, and shorter than a
/// person would wait.
const RESTART_GRACE: Duration = Duration::from_secs(10);
/// How long a new leader waits for a boot that it has never heard, if no `Cluster` document sets `joinGrace`.
pub(super) const DEFAULT_JOIN_GRACE: Duration = Duration::from_secs(120);
/// The work of an attempt ends this long before its deadline, so that there is time to commit the result.
const RESULT_MARGIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default)]
pub(super) struct LeaderDuties {
    /// The term and state for which the assignment was last computed, and whether it was held back.
    last_planned: Option<(u64, LogIndex, bool)>,
    last_tick: Option<(u64, Duration)>,
    /// Since when this leader has been waiting for the clocks of the others.
    awaiting_clocks_since: Option<Duration>,
    executions: BTreeMap<AttemptId, FenceExecution>,
    /// The last join of each node.
    last_joins: BTreeMap<NodeId, ObservedJoin>,
    /// Boots that are proven off, each with the number of a heartbeat sent after the proof. Only a boot that is still
    /// alive can echo that number.
    proven_off: BTreeMap<NodeId, (BootId, u64)>,
    /// Nodes that are heard but say that they hear too few voters, and since when.
    without_quorum_since: BTreeMap<NodeId, Duration>,
    pub(super) trial: trial::TrialTracker,
}

/// When this daemon learned that a node had joined.
#[derive(Debug, Clone)]
struct ObservedJoin {
    log_index: LogIndex,
    observed_at: Duration,
    /// The number of a heartbeat sent after the join. Only a boot that lived after the join can echo it. None: the next
    /// reading of the heartbeats sets it.
    nonce: Option<u64>,
}

#[derive(Debug, Clone)]
enum FenceExecution {
    Fencing,
    Fenced { outcome: FenceOutcome, is_proposed: bool },
    SwitchingOn,
    SwitchedOn { error: Option<String>, is_proposed: bool },
}

impl LeaderDuties {
    pub fn on_fence_finished(&mut self, attempt: AttemptId, outcome: FenceOutcome) {
        self.executions.insert(attempt, FenceExecution::Fenced { outcome, is_proposed: false });
    }

    pub fn on_switched_on(&mut self, attempt: AttemptId, error: Option<String>) {
        self.executions.insert(attempt, FenceExecution::SwitchedOn { error, is_proposed: false });
    }

    /// Takes the joins from a newer state. A join shows that the node is alive, even if its first heartbeat has not
    /// arrived yet.
    pub fn record_joins(&mut self, state: &State, now: Duration) {
        // Nodes that a new daemon finds in its first state may have joined long ago.
        let observed_at = if self.last_joins.is_empty() { Duration::ZERO } else { now };
        self.last_joins.retain(|name, _| state.nodes.contains_key(name));
        for (name, node) in &state.nodes {
            match self.last_joins.get(name) {
                Some(join) if join.log_index == node.joined_at => {}
                Some(_) | None => {
                    let join = ObservedJoin { log_index: node.joined_at, observed_at, nonce: None };
                    self.last_joins.insert(name.clone(), join);
                }
            }
        }
    }

    /// How long ago this daemon saw the last `Join` of a node, by a new boot or a restarted daemon.
    pub fn time_since_join(&self, name: &NodeId, now: Duration) -> Duration {
        self.last_joins.get(name).map_or(Duration::MAX, |join| now.saturating_sub(join.observed_at))
    }

    /// The heartbeat number that a boot must echo to prove that it was alive after the node's last join. None: not
    /// known yet.
    pub fn join_nonce(&self, name: &NodeId) -> Option<u64> {
        self.last_joins.get(name)?.nonce
    }

    pub fn on_report_answered(&mut self, attempt: AttemptId) {
        if let Some(FenceExecution::Fenced { .. } | FenceExecution::SwitchedOn { .. }) = self.executions.get(&attempt) {
            self.executions.remove(&attempt);
        }
    }

    /// The leader's last commands may not have been committed, so the assignment is computed again.
    pub fn invalidate_plan(&mut self) {
        self.last_planned = None;
    }

    /// Takes a reading of the heartbeats. `state` is already applied. The reading may be a little older than the state,
    /// but that is short compared with the time that a machine takes to boot.
    pub fn assign_nonces(&mut self, state: &State, contacts: &ContactSnapshot) {
        let fenced = state.nodes.iter().filter(|(_, node)| node.membership == Membership::Fenced);
        let fenced: BTreeMap<&NodeId, &BootId> = fenced.map(|(name, node)| (name, &node.incarnation.boot)).collect();
        self.proven_off.retain(|name, (boot, _)| fenced.get(name) == Some(&&*boot));
        for (name, boot) in fenced {
            self.proven_off.entry(name.clone()).or_insert_with(|| (boot.clone(), contacts.last_sent_seq + 1));
        }
        for join in self.last_joins.values_mut() {
            join.nonce.get_or_insert(contacts.last_sent_seq + 1);
        }
    }

    /// Stops reporting a fencing result that the log already has. The answer may have been lost together with the
    /// leader that was fenced.
    fn forget_committed_result(&mut self, attempt: AttemptId, committed: bool) {
        if committed && matches!(self.executions.get(&attempt), Some(FenceExecution::Fenced { .. })) {
            self.executions.remove(&attempt);
        }
    }

    pub fn on_report_failed(&mut self, attempt: AttemptId) {
        match self.executions.get_mut(&attempt) {
            Some(FenceExecution::Fenced { is_proposed, .. } | FenceExecution::SwitchedOn { is_proposed, .. }) => {
                *is_proposed = false
            }
            Some(FenceExecution::Fencing | FenceExecution::SwitchingOn) | None => {}
        }
    }
}

/// The nodes that should vote, by their `Node` documents. The log's membership is changed towards this set, one node at
/// a time.
///
/// Empty as long as no voter of the target has joined. Then the membership is not changed.
pub fn desired_voters(state: &State) -> BTreeSet<NodeId> {
    state.voters().into_iter().cloned().collect()
}

impl Node {
    /// The executor's part: carries out every open attempt that names this incarnation, once.
    pub(super) fn execute_fence_attempts(&mut self) {
        let attempts: Vec<_> = self
            .state
            .attempts
            .iter()
            .filter(|(_, attempt)| match attempt.outcome {
                None => attempt.executor == self.config.incarnation,
                Some(_) => attempt.switch_on == SwitchOnState::Wanted && self.must_switch_on(attempt),
            })
            .map(|(id, attempt)| (*id, attempt.clone()))
            .collect();
        for (id, attempt) in attempts {
            let (devices, missing_device) = self.resolve_devices(&attempt.node, &attempt.devices);
            let target = attempt.node.clone();
            self.leader_duties.forget_committed_result(id, attempt.outcome.is_some());
            // If one of the level's devices is missing, the node cannot be proven off: a machine may have a second
            // power supply.
            if let Some(missing_device) = missing_device.filter(|_| attempt.outcome.is_none()) {
                let outcome = FenceOutcome::Failed(format!("{missing_device} is no device of {target} any more"));
                self.leader_duties
                    .executions
                    .entry(id)
                    .or_insert(FenceExecution::Fenced { outcome, is_proposed: false });
            }
            match self.leader_duties.executions.get_mut(&id) {
                None if attempt.outcome.is_none() => {
                    let remaining_ms = attempt.deadline_ms.saturating_sub(self.state.now_ms);
                    let timeout = Duration::from_millis(remaining_ms).saturating_sub(RESULT_MARGIN).max(RESULT_MARGIN);
                    self.leader_duties.executions.insert(id, FenceExecution::Fencing);
                    self.effects.push(Effect::Fence { attempt: id, target, devices, timeout });
                }
                None => {
                    self.leader_duties.executions.insert(id, FenceExecution::SwitchingOn);
                    self.effects.push(Effect::SwitchOn { attempt: id, target, devices, timeout: SWITCH_ON_TIMEOUT });
                }
                Some(FenceExecution::Fenced { outcome, is_proposed }) if !*is_proposed && attempt.outcome.is_none() => {
                    let outcome = outcome.clone();
                    *is_proposed = true;
                    let executor = self.config.incarnation.clone();
                    self.propose_attempt_result(id, Command::FenceResult { attempt: id, executor, outcome });
                }
                Some(FenceExecution::SwitchedOn { error, is_proposed }) if !*is_proposed => {
                    let error = error.clone();
                    *is_proposed = true;
                    let executor = self.config.incarnation.clone();
                    self.propose_attempt_result(id, Command::SwitchedOn { attempt: id, executor, error });
                }
                Some(
                    FenceExecution::Fencing
                    | FenceExecution::Fenced { .. }
                    | FenceExecution::SwitchingOn
                    | FenceExecution::SwitchedOn { .. },
                ) => {}
            }
        }
    }

    fn propose_attempt_result(&mut self, id: AttemptId, command: Command) {
        if !self.propose_once(ProposalTag::FenceAttempt(id), command) {
            self.leader_duties.on_report_failed(id);
        }
    }

    /// Whether this node must switch the target of an attempt on again. The executor does it, or the leader if the
    /// executor is gone. It does no harm if both do it.
    fn must_switch_on(&self, attempt: &FenceAttempt) -> bool {
        let is_executor_online =
            self.state.nodes.get(&attempt.executor_node).is_some_and(|node| node.membership == Membership::Online);
        let is_leader = self.leadership.is_self
            && self.state.leader.as_ref().is_some_and(|leader| leader.incarnation == self.config.incarnation);
        if is_executor_online { attempt.executor_node == self.config.node } else { is_leader }
    }

    /// The documents of a level's devices, and the first device, if any, that git has removed in the meantime.
    fn resolve_devices(&self, node: &NodeId, names: &[DeviceId]) -> (Vec<(DeviceId, FencingDevice)>, Option<DeviceId>) {
        let document = self.state.nodes.get(node).and_then(|node| node.document.as_ref());
        let find_device = |name: &DeviceId| Some((name.clone(), document?.devices.get(name)?.clone()));
        let devices: Vec<_> = names.iter().filter_map(find_device).collect();
        let missing_device = names.iter().find(|name| find_device(name).is_none()).cloned();
        (devices, missing_device)
    }

    /// The leader's part: proposes everything that only the leader may propose.
    pub(super) fn run_leader_duties(&mut self) {
        if !self.leadership.is_self
            || self.is_burnt()
            || self.is_proposed(&ProposalTag::Leader)
            || self.is_leader_backing_off()
        {
            return;
        }
        let term = self.leadership.term;
        let has_started = self
            .state
            .leader
            .as_ref()
            .is_some_and(|leader| leader.incarnation == self.config.incarnation && leader.term == term);
        if !has_started {
            let node = self.config.node.clone();
            let incarnation = self.config.incarnation.clone();
            self.leader_duties.last_tick = None;
            self.leader_duties.awaiting_clocks_since = None;
            self.leader_duties.last_planned = None;
            self.leader_duties.without_quorum_since.clear();
            return self.propose_as_leader(Command::LeaderStart { node, incarnation, term });
        }
        let plan_commands = self.plan_assignment(term);
        let trial_command = self.judge_target(plan_commands.is_empty());
        let status_commands = self.commit_status_commands(plan_commands.is_empty());
        // Deadlines of attempts count from the agreed time, which may be half a minute old. So advance it first.
        let starts_fencing = plan_commands.iter().any(|command| matches!(command, Command::FenceStart { .. }));
        let mut commands = self.tick_if_due(term, starts_fencing);
        // Do not suspect a boot that is over.
        let superseded_boots = self.superseded_boots();
        let suspicions = self.suspicion_commands(&superseded_boots);
        let leader = &self.config.incarnation;
        let rebooted_command = |(node, boot)| Command::Rebooted { leader: leader.clone(), node, boot };
        commands.extend(superseded_boots.into_iter().map(rebooted_command));
        commands.extend(suspicions);
        commands.extend(plan_commands);
        commands.extend(self.watchdog_elapsed_commands());
        commands.extend(self.clear_completed_moves());
        commands.extend(self.drop_node_commands());
        commands.extend(self.condemn_commands());
        commands.extend(self.raise_level_command());
        commands.extend(trial_command);
        commands.extend(status_commands);
        for command in commands {
            self.propose_as_leader(command);
        }
    }

    /// Raises the feature level as soon as the programs of all nodes support a higher one.
    fn raise_level_command(&self) -> Option<Command> {
        let supported_level = self.state.nodes.values().map(|node| node.feature_level).min()?;
        let level = supported_level.min(FEATURE_LEVEL);
        (level > self.state.feature_level).then_some(Command::RaiseLevel { level })
    }

    fn tick_if_due(&mut self, term: u64, force: bool) -> Vec<Command> {
        let may_set_clock = self.state.leader.as_ref().is_some_and(|leader| leader.may_set_clock);
        // A later tick would say that replicas are still in sync, which an old log cannot know.
        if !may_set_clock && self.is_recovering() {
            return Vec::new();
        }
        let elapsed = match self.leader_duties.last_tick {
            Some((tick_term, at)) if tick_term == term => self.now.saturating_sub(at),
            Some(_) | None => Duration::ZERO,
        };
        let elapsed_ms = elapsed.as_millis() as u64;
        let is_due = self.state.next_expiry_ms().is_some_and(|at| at <= self.state.now_ms.saturating_add(elapsed_ms));
        // Something may stay due after a tick, such as a pause that has ended. It must not cause the next tick at once.
        let is_due = is_due && elapsed >= Duration::from_secs(1);
        if !may_set_clock && !is_due && !force && elapsed < MAX_TICK_INTERVAL && self.leader_duties.last_tick.is_some()
        {
            return Vec::new();
        }
        if may_set_clock && !force && self.majority_wall_ms().is_none() && self.may_wait_for_clocks() {
            return Vec::new();
        }
        self.tick_now(term).into_iter().collect()
    }

    /// Whether a new leader may still wait for the clocks of the others. It may set the agreed time only once, and its
    /// own clock may be wrong.
    fn may_wait_for_clocks(&mut self) -> bool {
        let since = *self.leader_duties.awaiting_clocks_since.get_or_insert(self.now);
        self.now.saturating_sub(since) < MAX_TICK_INTERVAL
    }

    /// Advances the agreed time by what has passed since the last tick in this term.
    fn tick_now(&mut self, term: u64) -> Option<Command> {
        let elapsed = match self.leader_duties.last_tick.replace((term, self.now)) {
            Some((tick_term, at)) if tick_term == term => self.now.saturating_sub(at),
            Some(_) | None => Duration::ZERO,
        };
        let leader = self.config.incarnation.clone();
        // The agreed time never goes back, so 0 leaves it as it is.
        let wall_ms = self.majority_wall_ms().unwrap_or(0);
        Some(Command::Tick { leader, elapsed_ms: elapsed.as_millis() as u64, wall_ms })
    }

    /// Suspects silent nodes, clears suspect nodes that are heard again, and reports boots that are heard after they
    /// were proven off.
    fn suspicion_commands(&mut self, superseded_boots: &BTreeMap<NodeId, BootId>) -> Vec<Command> {
        let suspect_after = self.suspect_after();
        if self.now < self.stall_grace_until {
            self.leader_duties.without_quorum_since.clear();
            return Vec::new();
        }
        self.track_nodes_without_quorum();
        let grace = self.state.spec().map_or(DEFAULT_JOIN_GRACE, |spec| spec.cluster.join_grace);
        let leader = &self.config.incarnation;
        let mut commands = Vec::new();
        // If the leader itself does not follow the log, it cannot say that others do not.
        let leader_follows_log = self.follows_leader(&self.config.node);
        let (me, own_boot) = (&self.config.node, &self.config.incarnation.boot);
        let is_monitored =
            |name: &NodeId, boot: &BootId| (name != me || boot == own_boot) && !superseded_boots.contains_key(name);
        for (name, node) in
            self.state.nodes.iter().filter(|(name, node_state)| is_monitored(name, &node_state.incarnation.boot))
        {
            let boot = &node.incarnation.boot;
            // A leader always hears itself. It may have been elected while it was suspect, and no other node could
            // clear it.
            let age = match name == me {
                true => Some(Duration::ZERO),
                false => self.contacts.age(name, boot),
            };
            let since_join = self.leader_duties.time_since_join(name, self.now);
            let within = if node.restarting { suspect_after.max(RESTART_GRACE) } else { suspect_after };
            let without_quorum_for =
                self.leader_duties.without_quorum_since.get(name).map(|since| self.now.saturating_sub(*since));
            match node.membership {
                Membership::Online | Membership::Joining => {
                    // This daemon has never heard the boot. It may not have listened for long enough.
                    let is_silent = match age {
                        Some(age) => age.min(since_join) > within,
                        // The other voters may not have heard a boot that has just joined either. What they report is
                        // about the boot before it.
                        None => {
                            let is_grace_over = self.now.saturating_sub(self.started_at) > grace;
                            since_join > within && (is_grace_over || self.was_lost_by_others(name, boot, within))
                        }
                    };
                    // If a node says that it hears too few voters, that is enough to suspect it: it has lost the
                    // quorum, and stops services that others could run. But its first report after an interruption of
                    // the network is about the past. So it must say so for some time.
                    let lacks_quorum =
                        since_join > within && without_quorum_for.is_some_and(|duration| duration >= within / 2);
                    // Heartbeats alone are not enough: a node gets its orders over TCP, and sends its reports over TCP.
                    let fatal_lag = self.fatal_lag(name).filter(|_| leader_follows_log);
                    let is_off = self.reads_off(name) && self.majority_misses(name, boot, self.early_check_delay());
                    if lacks_quorum
                        || is_off
                        || fatal_lag.is_some()
                        || is_silent && self.majority_misses(name, boot, within)
                    {
                        let reason = match (fatal_lag, age) {
                            (Some(lag), _) => lag.suspicion_reason(self.now),
                            (None, Some(_)) if lacks_quorum => {
                                SuspicionCause::HearsTooFewVoters { duration: within }.to_string()
                            }
                            (None, Some(age)) if is_off => SuspicionCause::PowerReadsOff { silence: age }.to_string(),
                            (None, Some(age)) => SuspicionCause::NotHeard { silence: age }.to_string(),
                            (None, None) => SuspicionCause::NeverHeard.to_string(),
                        };
                        let (leader, node, boot) = (leader.clone(), name.clone(), boot.clone());
                        commands.push(Command::Suspect { leader, node, boot, reason });
                    }
                }
                Membership::Suspect => {
                    let is_heard = age.is_some_and(|age| age <= within) && !self.reads_off(name);
                    let is_heard = is_heard && without_quorum_for.is_none() && self.fatal_lag(name).is_none();
                    let is_fence_requested =
                        self.state.fence_request_reason(name).is_some() && self.state.may_be_proven_off(name);
                    if let Some(suspicion) = &node.suspicion
                        && is_heard
                        && !node.fenced_boots.contains(boot)
                        && !is_fence_requested
                        && (self.state.open_attempt(name).is_none() || planted(Planted::ClearedInFence))
                    {
                        let number = suspicion.number;
                        let (leader, node, boot) = (leader.clone(), name.clone(), boot.clone());
                        commands.push(Command::Clear { leader, node, boot, number });
                    }
                }
                Membership::Fenced => {
                    let nonce = self
                        .leader_duties
                        .proven_off
                        .get(name)
                        .filter(|(off_boot, _)| off_boot == boot)
                        .map(|(_, nonce)| *nonce);
                    if nonce.is_some_and(|nonce| self.contacts.has_echoed(name, boot, nonce))
                        && !self.is_in_reset_grace(name)
                    {
                        let (leader, node, boot) = (leader.clone(), name.clone(), boot.clone());
                        commands.push(Command::Contradiction { leader, node, boot });
                    }
                }
                Membership::Left => {}
            }
        }
        commands
    }

    /// Notes which nodes are heard but say that they hear too few voters. A voter that has just started, this node
    /// included, does not count as missed: the others know only its earlier boot. Ignore a node's report if the quorum
    /// depends on that node, because without it no quorum would be left.
    fn track_nodes_without_quorum(&mut self) {
        let (within, voters, me) = (self.suspect_after(), &self.leadership.voters, &self.config.node);
        let time_since_start = |voter: &NodeId| match voter == me {
            true => self.now.saturating_sub(self.started_at),
            false => self.leader_duties.time_since_join(voter, self.now),
        };
        let established_voters: Vec<&NodeId> =
            voters.iter().filter(|voter| time_since_start(voter) >= within).collect();
        let is_heard = |voter: &NodeId| voter == me || self.contacts.hears(voter, within);
        let voters_heard_except =
            |name: &NodeId| voters.iter().filter(|voter| *voter != name && is_heard(voter)).count();
        let lacks_quorum = |name: &NodeId, boot: &BootId| {
            self.contacts.hears(name, within)
                && voters_heard_except(name) > voters.len() / 2
                && self.contacts.count_missed_voters(name, boot, &established_voters, within) * 2 >= voters.len().max(1)
        };
        let without_quorum = self.state.nodes.iter().filter(|(name, node)| lacks_quorum(name, &node.incarnation.boot));
        let first_seen = |name: &NodeId| self.leader_duties.without_quorum_since.get(name).copied().unwrap_or(self.now);
        self.leader_duties.without_quorum_since =
            without_quorum.map(|(name, _)| (name.clone(), first_seen(name))).collect();
    }

    /// Whether another voter has heard this boot and has lost it since. Then the boot was alive while the cluster was
    /// running.
    fn was_lost_by_others(&self, name: &NodeId, boot: &hafen_model::BootId, within: Duration) -> bool {
        self.contacts.peers.iter().any(|(_, contact)| {
            contact.age <= within
                && contact
                    .reports
                    .get(name)
                    .is_some_and(|(heard_boot, age)| heard_boot.as_ref() == Some(boot) && *age > within)
        })
    }

    /// Whether more than half of the voters, this node included, do not hear a boot.
    fn majority_misses(&self, name: &NodeId, boot: &hafen_model::BootId, within: Duration) -> bool {
        let voters = &self.leadership.voters;
        let miss_count = voters
            .iter()
            .filter(|voter| *voter != name)
            .filter(|voter| {
                *voter == &self.config.node || self.contacts.reports_hearing(voter, name, boot, within) == Some(false)
            })
            .count();
        miss_count > voters.len() / 2 || planted(Planted::SuspectedByOne)
    }

    /// Plans where everything must run, if the state has changed. Returns the changed assignments and new fencing
    /// attempts.
    fn plan_assignment(&mut self, term: u64) -> Vec<Command> {
        let Some(spec) = self.state.spec() else { return Vec::new() };
        let is_waiting_for_joins = self.waits_for_joins(spec);
        if self.leader_duties.last_planned == Some((term, self.state.index, is_waiting_for_joins)) {
            return Vec::new();
        }
        let plan = plan::assign(spec, &self.state);
        self.lease.awaited_nodes = plan.awaited.clone();
        let changes = if is_waiting_for_joins { Vec::new() } else { plan.changes(&self.state) };
        self.leader_duties.trial.verdicts = plan.verdicts;
        let leader = &self.config.incarnation;
        let mut commands = Vec::new();
        for decision in plan.fence.into_iter().filter(|_| !planted(Planted::FencesNoSilentNode)) {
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
        if !changes.is_empty() {
            let (leader, seen_index) = (leader.clone(), self.state.index);
            commands.push(match self.state.feature_level >= SEEN_INDEX_LEVEL {
                true => Command::AssignSeen { leader, seen_index, changes },
                false => Command::Assign { leader, changes },
            });
        }
        self.leader_duties.last_planned = Some((term, self.state.index, is_waiting_for_joins));
        commands
    }

    /// Whether this daemon has just started and hears a node that is about to join. After a power failure of all nodes,
    /// they join within a second of each other, and the first one would get all services.
    fn waits_for_joins(&self, spec: &Spec) -> bool {
        let within = self.suspect_after();
        let is_joined = |name: &NodeId| {
            // A boot that has just been lost was heard a moment ago, but will not join.
            let has_joined =
                |membership| matches!(membership, Membership::Online | Membership::Suspect | Membership::Fenced);
            let node = self.state.nodes.get(name).filter(|node| has_joined(node.membership));
            node.is_some_and(|node| {
                let boot = &node.incarnation.boot;
                let is_own_boot = name == &self.config.node && boot == &self.config.incarnation.boot;
                is_own_boot || self.contacts.age(name, boot).is_some_and(|age| age <= within)
            })
        };
        self.now.saturating_sub(self.started_at) < JOIN_WAIT
            && spec.resource_nodes().any(|name| !is_joined(name) && self.contacts.hears(name, within))
    }

    /// Forgets nodes that are no longer in git and hold no claims.
    fn drop_node_commands(&self) -> Vec<Command> {
        let is_removed = |node: &hafen_state::NodeState| {
            let was_listed = node.document.is_some();
            !node.listed && was_listed && matches!(node.membership, Membership::Left | Membership::Fenced)
        };
        let is_idle =
            |name: &NodeId| self.state.claims_on(name).next().is_none() && self.state.open_attempt(name).is_none();
        let names = self.state.nodes.iter().filter(|(name, node)| is_removed(node) && is_idle(name));
        names.map(|(name, _)| Command::Drop { node: name.clone() }).collect()
    }
}
