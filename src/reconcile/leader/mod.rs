//! What only the leader proposes: suspicion, assignment, fencing, the agreed time. Also what the executor of a fencing
//! attempt does.

pub(crate) mod completed_moves;
pub(crate) mod log_progress;
pub(crate) mod outbox;
pub(crate) mod trial;

use super::node::Tag;
use super::{Contacts, Effect, Node};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AttemptId, BootId, DeviceId, FencingDevice, LogIndex, NodeId, Spec};
use hafen_plan as plan;
use hafen_state::{Attempt, Command, FEATURE_LEVEL, FenceOutcome, Membership, SEEN_LEVEL, State, SwitchOn};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The agreed time advances at least this often, so that failures do not get a time that is hours old.
const TICK: Duration = Duration::from_secs(30);
/// How long after its start a leader waits for nodes that are about to join, before it places services.
const JOIN_WAIT: Duration = Duration::from_secs(5);
/// The time-out for switching a fenced node on again, per device.
const SWITCH_ON: Duration = Duration::from_secs(60);
/// How long a daemon that announced its restart may be silent. That is longer than any start takes, and shorter than a
/// person would wait.
const RESTART_GRACE: Duration = Duration::from_secs(10);
/// How long a new leader waits for a boot that it has never heard, if no `Cluster` document sets `joinGrace`.
pub(super) const JOIN_GRACE: Duration = Duration::from_secs(120);
/// The work of an attempt ends this long before its deadline, so that there is time to commit the result.
const RESULT_MARGIN: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default)]
pub(super) struct LeaderDuties {
    /// The term and state for which the assignment was last computed, and whether it was held back.
    assigned: Option<(u64, LogIndex, bool)>,
    last_tick: Option<(u64, Duration)>,
    /// Since when this leader has been waiting for the clocks of the others.
    asks_the_time: Option<Duration>,
    executing: BTreeMap<AttemptId, Execution>,
    /// The last join of each node.
    joined: BTreeMap<NodeId, Joined>,
    /// Boots that are proven off, each with the number of a heartbeat sent after the proof. Only a boot that is still
    /// alive can echo that number.
    proven_off: BTreeMap<NodeId, (BootId, u64)>,
    /// Nodes that are heard but say that they hear too few voters, and since when.
    deaf: BTreeMap<NodeId, Duration>,
    pub(super) watch: trial::Watch,
}

/// When this daemon learned that a node had joined.
#[derive(Debug, Clone)]
struct Joined {
    by: LogIndex,
    at: Duration,
    /// The number of a heartbeat sent after the join. Only a boot that lived after the join can echo it. None: the next
    /// reading of the heartbeats sets it.
    nonce: Option<u64>,
}

#[derive(Debug, Clone)]
enum Execution {
    Fencing,
    Fenced { outcome: FenceOutcome, proposed: bool },
    SwitchingOn,
    SwitchedOn { error: Option<String>, proposed: bool },
}

impl LeaderDuties {
    pub fn executed(&mut self, attempt: AttemptId, outcome: FenceOutcome) {
        self.executing.insert(attempt, Execution::Fenced { outcome, proposed: false });
    }

    pub fn switched_on(&mut self, attempt: AttemptId, error: Option<String>) {
        self.executing.insert(attempt, Execution::SwitchedOn { error, proposed: false });
    }

    /// Takes the joins from a newer state. A join shows that the node is alive, even if its first heartbeat has not
    /// arrived yet.
    pub fn heed_joins(&mut self, state: &State, now: Duration) {
        // Nodes that a new daemon finds in its first state may have joined long ago.
        let seen = if self.joined.is_empty() { Duration::ZERO } else { now };
        self.joined.retain(|name, _| state.nodes.contains_key(name));
        for (name, node) in &state.nodes {
            match self.joined.get(name) {
                Some(joined) if joined.by == node.joined_at => {}
                Some(_) | None => {
                    let joined = Joined { by: node.joined_at, at: seen, nonce: None };
                    self.joined.insert(name.clone(), joined);
                }
            }
        }
    }

    /// How long ago this daemon saw the last `Join` of a node, by a new boot or a restarted daemon.
    pub fn since_join(&self, name: &NodeId, now: Duration) -> Duration {
        self.joined.get(name).map_or(Duration::MAX, |joined| now.saturating_sub(joined.at))
    }

    /// The heartbeat number that a boot must echo to prove that it was alive after the node's last join. None: not
    /// known yet.
    pub fn after_join(&self, name: &NodeId) -> Option<u64> {
        self.joined.get(name)?.nonce
    }

    pub fn reported(&mut self, attempt: AttemptId) {
        if let Some(Execution::Fenced { .. } | Execution::SwitchedOn { .. }) = self.executing.get(&attempt) {
            self.executing.remove(&attempt);
        }
    }

    /// The leader's last commands may not have been committed, so the assignment is computed again.
    pub fn unanswered_leader(&mut self) {
        self.assigned = None;
    }

    /// Takes a reading of the heartbeats. `state` is already applied. The reading may be a little older than the state,
    /// but that is short compared with the time that a machine takes to boot.
    pub fn listen(&mut self, state: &State, contacts: &Contacts) {
        let fenced = state.nodes.iter().filter(|(_, node)| node.membership == Membership::Fenced);
        let fenced: BTreeMap<&NodeId, &BootId> = fenced.map(|(name, node)| (name, &node.incarnation.boot)).collect();
        self.proven_off.retain(|name, (boot, _)| fenced.get(name) == Some(&&*boot));
        for (name, boot) in fenced {
            self.proven_off.entry(name.clone()).or_insert_with(|| (boot.clone(), contacts.sent + 1));
        }
        for joined in self.joined.values_mut() {
            joined.nonce.get_or_insert(contacts.sent + 1);
        }
    }

    /// Stops reporting a fencing result that the log already has. The answer may have been lost together with the
    /// leader that was fenced.
    fn heed(&mut self, attempt: AttemptId, committed: bool) {
        if committed && matches!(self.executing.get(&attempt), Some(Execution::Fenced { .. })) {
            self.executing.remove(&attempt);
        }
    }

    pub fn unanswered(&mut self, attempt: AttemptId) {
        match self.executing.get_mut(&attempt) {
            Some(Execution::Fenced { proposed, .. } | Execution::SwitchedOn { proposed, .. }) => *proposed = false,
            Some(Execution::Fencing | Execution::SwitchingOn) | None => {}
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
    pub(super) fn execute_attempts(&mut self) {
        let attempts: Vec<_> = self
            .state
            .attempts
            .iter()
            .filter(|(_, attempt)| match attempt.outcome {
                None => attempt.executor == self.config.incarnation,
                Some(_) => attempt.on == SwitchOn::Wanted && self.switches_on(attempt),
            })
            .map(|(id, attempt)| (*id, attempt.clone()))
            .collect();
        for (id, attempt) in attempts {
            let (devices, gone) = self.devices(&attempt.node, &attempt.devices);
            let target = attempt.node.clone();
            self.duties.heed(id, attempt.outcome.is_some());
            // If one of the level's devices is missing, the node cannot be proven off: a machine may have a second
            // power supply.
            if let Some(gone) = gone.filter(|_| attempt.outcome.is_none()) {
                let outcome = FenceOutcome::Failed(format!("{gone} is no device of {target} any more"));
                self.duties.executing.entry(id).or_insert(Execution::Fenced { outcome, proposed: false });
            }
            match self.duties.executing.get_mut(&id) {
                None if attempt.outcome.is_none() => {
                    let left = attempt.deadline_ms.saturating_sub(self.state.now_ms);
                    let timeout = Duration::from_millis(left).saturating_sub(RESULT_MARGIN).max(RESULT_MARGIN);
                    self.duties.executing.insert(id, Execution::Fencing);
                    self.effects.push(Effect::Fence { attempt: id, target, devices, timeout });
                }
                None => {
                    self.duties.executing.insert(id, Execution::SwitchingOn);
                    self.effects.push(Effect::SwitchOn { attempt: id, target, devices, timeout: SWITCH_ON });
                }
                Some(Execution::Fenced { outcome, proposed }) if !*proposed && attempt.outcome.is_none() => {
                    let outcome = outcome.clone();
                    *proposed = true;
                    let executor = self.config.incarnation.clone();
                    self.propose_report(id, Command::FenceResult { attempt: id, executor, outcome });
                }
                Some(Execution::SwitchedOn { error, proposed }) if !*proposed => {
                    let error = error.clone();
                    *proposed = true;
                    let executor = self.config.incarnation.clone();
                    self.propose_report(id, Command::SwitchedOn { attempt: id, executor, error });
                }
                Some(
                    Execution::Fencing
                    | Execution::Fenced { .. }
                    | Execution::SwitchingOn
                    | Execution::SwitchedOn { .. },
                ) => {}
            }
        }
    }

    fn propose_report(&mut self, id: AttemptId, command: Command) {
        if !self.propose_once(Tag::Attempt(id), command) {
            self.duties.unanswered(id);
        }
    }

    /// Whether this node must switch the target of an attempt on again. The executor does it, or the leader if the
    /// executor is gone. It does no harm if both do it.
    fn switches_on(&self, attempt: &Attempt) -> bool {
        let there =
            self.state.nodes.get(&attempt.executor_node).is_some_and(|node| node.membership == Membership::Online);
        let leads = self.leadership.is_self
            && self.state.leader.as_ref().is_some_and(|leader| leader.incarnation == self.config.incarnation);
        if there { attempt.executor_node == self.config.node } else { leads }
    }

    /// The documents of a level's devices, and the first device, if any, that git has removed in the meantime.
    fn devices(&self, node: &NodeId, names: &[DeviceId]) -> (Vec<(DeviceId, FencingDevice)>, Option<DeviceId>) {
        let document = self.state.nodes.get(node).and_then(|node| node.document.as_ref());
        let device = |name: &DeviceId| Some((name.clone(), document?.devices.get(name)?.clone()));
        let known: Vec<_> = names.iter().filter_map(device).collect();
        let gone = names.iter().find(|name| device(name).is_none()).cloned();
        (known, gone)
    }

    /// The leader's part: proposes everything that only the leader may propose.
    pub(super) fn lead(&mut self) {
        if !self.leadership.is_self || self.is_burnt() || self.is_proposed(&Tag::Leader) || self.leads_later() {
            return;
        }
        let term = self.leadership.term;
        let started = self
            .state
            .leader
            .as_ref()
            .is_some_and(|leader| leader.incarnation == self.config.incarnation && leader.term == term);
        if !started {
            let node = self.config.node.clone();
            let incarnation = self.config.incarnation.clone();
            self.duties.last_tick = None;
            self.duties.asks_the_time = None;
            self.duties.assigned = None;
            self.duties.deaf.clear();
            return self.propose_as_leader(Command::LeaderStart { node, incarnation, term });
        }
        let planned = self.assignment(term);
        let judged = self.judge_target(planned.is_empty());
        let words = self.words(planned.is_empty());
        // Deadlines of attempts count from the agreed time, which may be half a minute old. So advance it first.
        let fences = planned.iter().any(|command| matches!(command, Command::FenceStart { .. }));
        let mut commands = self.tick(term, fences);
        // Do not suspect a boot that is over.
        let over = self.reboots();
        let suspicions = self.suspicions(&over);
        let leader = &self.config.incarnation;
        let rebooted = |(node, boot)| Command::Rebooted { leader: leader.clone(), node, boot };
        commands.extend(over.into_iter().map(rebooted));
        commands.extend(suspicions);
        commands.extend(planned);
        commands.extend(self.elapsed());
        commands.extend(self.done_overrides());
        commands.extend(self.forgotten());
        commands.extend(self.condemnations());
        commands.extend(self.level());
        commands.extend(judged);
        commands.extend(words);
        for command in commands {
            self.propose_as_leader(command);
        }
    }

    /// Raises the feature level as soon as the programs of all nodes support a higher one.
    fn level(&self) -> Option<Command> {
        let known = self.state.nodes.values().map(|node| node.feature_level).min()?;
        let level = known.min(FEATURE_LEVEL);
        (level > self.state.feature_level).then_some(Command::RaiseLevel { level })
    }

    fn tick(&mut self, term: u64, now: bool) -> Vec<Command> {
        let first = self.state.leader.as_ref().is_some_and(|leader| leader.may_set_clock);
        // A later tick would say that replicas are still in sync, which an old log cannot know.
        if !first && self.is_recovering() {
            return Vec::new();
        }
        let elapsed = match self.duties.last_tick {
            Some((ticked, at)) if ticked == term => self.now.saturating_sub(at),
            Some(_) | None => Duration::ZERO,
        };
        let elapsed_ms = elapsed.as_millis() as u64;
        let due = self.state.next_expiry_ms().is_some_and(|at| at <= self.state.now_ms.saturating_add(elapsed_ms));
        // Something may stay due after a tick, such as a pause that has ended. It must not cause the next tick at once.
        let due = due && elapsed >= Duration::from_secs(1);
        if !first && !due && !now && elapsed < TICK && self.duties.last_tick.is_some() {
            return Vec::new();
        }
        if first && !now && self.wall_of_most().is_none() && self.may_ask_the_time() {
            return Vec::new();
        }
        self.tick_now(term).into_iter().collect()
    }

    /// Whether a new leader may still wait for the clocks of the others. It may set the agreed time only once, and its
    /// own clock may be wrong.
    fn may_ask_the_time(&mut self) -> bool {
        let since = *self.duties.asks_the_time.get_or_insert(self.now);
        self.now.saturating_sub(since) < TICK
    }

    /// Advances the agreed time by what has passed since the last tick in this term.
    fn tick_now(&mut self, term: u64) -> Option<Command> {
        let elapsed = match self.duties.last_tick.replace((term, self.now)) {
            Some((ticked, at)) if ticked == term => self.now.saturating_sub(at),
            Some(_) | None => Duration::ZERO,
        };
        let leader = self.config.incarnation.clone();
        // The agreed time never goes back, so 0 leaves it as it is.
        let wall_ms = self.wall_of_most().unwrap_or(0);
        Some(Command::Tick { leader, elapsed_ms: elapsed.as_millis() as u64, wall_ms })
    }

    /// Suspects silent nodes, clears suspect nodes that are heard again, and reports boots that are heard after they
    /// were proven off.
    fn suspicions(&mut self, over: &BTreeMap<NodeId, BootId>) -> Vec<Command> {
        let usual = self.suspect_after();
        if self.now < self.deaf_until {
            self.duties.deaf.clear();
            return Vec::new();
        }
        self.note_deaf();
        let grace = self.state.spec().map_or(JOIN_GRACE, |spec| spec.cluster.join_grace);
        let leader = &self.config.incarnation;
        let mut commands = Vec::new();
        // If the leader itself does not follow the log, it cannot say that others do not.
        let follows = self.follows(&self.config.node);
        let (me, own) = (&self.config.node, &self.config.incarnation.boot);
        let listened_for = |name: &NodeId, boot: &BootId| (name != me || boot == own) && !over.contains_key(name);
        for (name, node) in self.state.nodes.iter().filter(|(name, n)| listened_for(name, &n.incarnation.boot)) {
            let boot = &node.incarnation.boot;
            // A leader always hears itself. It may have been elected while it was suspect, and no other node could
            // clear it.
            let age = match name == me {
                true => Some(Duration::ZERO),
                false => self.contacts.age(name, boot),
            };
            let joined = self.duties.since_join(name, self.now);
            let within = if node.restarting { usual.max(RESTART_GRACE) } else { usual };
            let deaf_for = self.duties.deaf.get(name).map(|since| self.now.saturating_sub(*since));
            match node.membership {
                Membership::Online | Membership::Joining => {
                    // This daemon has never heard the boot. It may not have listened for long enough.
                    let silent = match age {
                        Some(age) => age.min(joined) > within,
                        // The other voters may not have heard a boot that has just joined either. What they report is
                        // about the boot before it.
                        None => {
                            let long = self.now.saturating_sub(self.started) > grace;
                            joined > within && (long || self.others_lost(name, boot, within))
                        }
                    };
                    // If a node says that it hears too few voters, that is enough to suspect it: it has lost the
                    // quorum, and stops services that others could run. But its first report after an interruption of
                    // the network is about the past. So it must say so for some time.
                    let deaf = joined > within && deaf_for.is_some_and(|long| long >= within / 2);
                    // Heartbeats alone are not enough: a node gets its orders over TCP, and sends its reports over TCP.
                    let lost = self.lost(name).filter(|_| follows);
                    let off = self.reads_off(name) && self.majority_misses(name, boot, self.look_after());
                    if deaf || off || lost.is_some() || silent && self.majority_misses(name, boot, within) {
                        let reason = match (lost, age) {
                            (Some(lag), _) => lag.reason(self.now),
                            (None, Some(_)) if deaf => {
                                format!("it hears too few of the voters for {} ms", within.as_millis())
                            }
                            (None, Some(age)) if off => {
                                format!("its power reads off after {} ms of silence", age.as_millis())
                            }
                            (None, Some(age)) => format!("not heard for {} ms", age.as_millis()),
                            (None, None) => "not heard since this leader started".into(),
                        };
                        let (leader, node, boot) = (leader.clone(), name.clone(), boot.clone());
                        commands.push(Command::Suspect { leader, node, boot, reason });
                    }
                }
                Membership::Suspect => {
                    let heard = age.is_some_and(|age| age <= within) && !self.reads_off(name);
                    let heard = heard && deaf_for.is_none() && self.lost(name).is_none();
                    let asked = self.state.fence_asked(name).is_some() && self.state.may_be_proven_off(name);
                    if let Some(suspicion) = &node.suspicion
                        && heard
                        && !node.burnt.contains(boot)
                        && !asked
                        && (self.state.open_attempt(name).is_none() || planted(Planted::ClearedInFence))
                    {
                        let number = suspicion.number;
                        let (leader, node, boot) = (leader.clone(), name.clone(), boot.clone());
                        commands.push(Command::Clear { leader, node, boot, number });
                    }
                }
                Membership::Fenced => {
                    let nonce =
                        self.duties.proven_off.get(name).filter(|(off, _)| off == boot).map(|(_, nonce)| *nonce);
                    if nonce.is_some_and(|nonce| self.contacts.answered(name, boot, nonce)) && !self.may_linger(name) {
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
    fn note_deaf(&mut self) {
        let (within, voters, me) = (self.suspect_after(), &self.leadership.voters, &self.config.node);
        let begun = |voter: &NodeId| match voter == me {
            true => self.now.saturating_sub(self.started),
            false => self.duties.since_join(voter, self.now),
        };
        let may_be_heard: Vec<&NodeId> = voters.iter().filter(|voter| begun(voter) >= within).collect();
        let is_there = |voter: &NodeId| voter == me || self.contacts.hears(voter, within);
        let without = |name: &NodeId| voters.iter().filter(|voter| *voter != name && is_there(voter)).count();
        let is_deaf = |name: &NodeId, boot: &BootId| {
            self.contacts.hears(name, within)
                && without(name) > voters.len() / 2
                && self.contacts.misses(name, boot, &may_be_heard, within) * 2 >= voters.len().max(1)
        };
        let deaf = self.state.nodes.iter().filter(|(name, node)| is_deaf(name, &node.incarnation.boot));
        let since = |name: &NodeId| self.duties.deaf.get(name).copied().unwrap_or(self.now);
        self.duties.deaf = deaf.map(|(name, _)| (name.clone(), since(name))).collect();
    }

    /// Whether another voter has heard this boot and has lost it since. Then the boot was alive while the cluster was
    /// running.
    fn others_lost(&self, name: &NodeId, boot: &hafen_model::BootId, within: Duration) -> bool {
        self.contacts.peers.iter().any(|(_, contact)| {
            contact.age <= within
                && contact.heard.get(name).is_some_and(|(heard, age)| heard.as_ref() == Some(boot) && *age > within)
        })
    }

    /// Whether more than half of the voters, this node included, do not hear a boot.
    fn majority_misses(&self, name: &NodeId, boot: &hafen_model::BootId, within: Duration) -> bool {
        let voters = &self.leadership.voters;
        let misses = voters
            .iter()
            .filter(|voter| *voter != name)
            .filter(|voter| {
                *voter == &self.config.node || self.contacts.says_heard(voter, name, boot, within) == Some(false)
            })
            .count();
        misses > voters.len() / 2 || planted(Planted::SuspectedByOne)
    }

    /// Plans where everything must run, if the state has changed. Returns the changed assignments and new fencing
    /// attempts.
    fn assignment(&mut self, term: u64) -> Vec<Command> {
        let Some(spec) = self.state.spec() else { return Vec::new() };
        let waits = self.waits_for_joins(spec);
        if self.duties.assigned == Some((term, self.state.index, waits)) {
            return Vec::new();
        }
        let plan = plan::assign(spec, &self.state);
        self.lease.awaited = plan.awaited.clone();
        let changes = if waits { Vec::new() } else { plan.changes(&self.state) };
        self.duties.watch.verdicts = plan.verdicts;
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
            let (leader, seen) = (leader.clone(), self.state.index);
            commands.push(match self.state.feature_level >= SEEN_LEVEL {
                true => Command::AssignSeen { leader, seen, changes },
                false => Command::Assign { leader, changes },
            });
        }
        self.duties.assigned = Some((term, self.state.index, waits));
        commands
    }

    /// Whether this daemon has just started and hears a node that is about to join. After a power failure of all nodes,
    /// they join within a second of each other, and the first one would get all services.
    fn waits_for_joins(&self, spec: &Spec) -> bool {
        let within = self.suspect_after();
        let joined = |name: &NodeId| {
            // A boot that has just been lost was heard a moment ago, but will not join.
            let has_joined = |is| matches!(is, Membership::Online | Membership::Suspect | Membership::Fenced);
            let node = self.state.nodes.get(name).filter(|node| has_joined(node.membership));
            node.is_some_and(|node| {
                let boot = &node.incarnation.boot;
                let here = name == &self.config.node && boot == &self.config.incarnation.boot;
                here || self.contacts.age(name, boot).is_some_and(|age| age <= within)
            })
        };
        self.now.saturating_sub(self.started) < JOIN_WAIT
            && spec.resource_nodes().any(|name| !joined(name) && self.contacts.hears(name, within))
    }

    /// Forgets nodes that are no longer in git and hold no claims.
    fn forgotten(&self) -> Vec<Command> {
        let gone = |node: &hafen_state::NodeState| {
            let was_listed = node.document.is_some();
            !node.listed && was_listed && matches!(node.membership, Membership::Left | Membership::Fenced)
        };
        let idle =
            |name: &NodeId| self.state.claims_on(name).next().is_none() && self.state.open_attempt(name).is_none();
        let names = self.state.nodes.iter().filter(|(name, node)| gone(node) && idle(name));
        names.map(|(name, _)| Command::Drop { node: name.clone() }).collect()
    }
}
