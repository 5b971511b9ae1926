//! The simulated world: one queue of future events, ordered by time, and the true state.
//!
//! `log`, `network`, `machines`, `daemons`, `agents` and `devices` are its parts; `faults` injects faults into it;
//! `check` compares the true state with what is allowed. Nodes see only what their own daemon would see.

pub(crate) mod agents;
mod daemons;
pub(crate) mod devices;
mod events;
pub(crate) mod excluded_hosts;
pub(crate) mod forge;
pub(crate) mod log;
pub(crate) mod machines;
pub(crate) mod network;
pub(crate) mod replication;
mod trace;
pub(crate) mod watchdogs;

pub use events::SimEvent;
pub use trace::{TraceLevel, TraceLine};

use super::check::{Invariant, InvariantChecker, Violation};
use super::faults::Fault;
use super::pair::SimPair;
use super::rng::Rng;
use super::schedule::{PlannedFault, Schedule};
use agents::{ServiceId, SimulatedBehavior};
use forge::SimForge;
use hafen_model::*;
use hafen_plan::{self as plan, Graph};
use hafen_state::{AdmittedNode, Command, State};
use log::SimLog;
use machines::SimHost;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The wall-clock time at the start of a simulation, in ms.
pub const START_WALL_MS: u64 = 1_000_000_000;
/// The interval of heartbeats, in ms. A longer interval makes the simulation faster, but a daemon would then mistake
/// the long pauses for a stall of its own process.
pub const HEARTBEAT_INTERVAL_MS: u64 = 400;
/// The time within which the cluster must reach its final state after the last fault, in ms. It is long, because
/// fencing may be held back for a while and recorded failures must expire.
const CONVERGENCE_TIMEOUT_MS: u64 = 150_000;
/// Extra time for reaching the final state if a machine is lost permanently, in ms. A node that has sent no heartbeat
/// since the cluster started becomes suspect only after this grace period.
const MISSING_NODE_GRACE_MS: u64 = 120_000;
/// How long the cluster must stay in its final state, in ms.
const STABLE_PERIOD_MS: u64 = 1_500;
/// The percentage of runs in which the final state is observed for [`LONG_STABLE_PERIOD_MS`]. During that time, the
/// cluster may write at most [`MAX_IDLE_LOG_ENTRIES`] log entries.
const LONG_STABLE_PERIOD_RUN_PERCENT: u64 = 4;
const LONG_STABLE_PERIOD_MS: u64 = 12_000;
/// The maximum number of log entries that an idle cluster may write. It allows for clock ticks, and for proposals that
/// a leader repeats late.
const MAX_IDLE_LOG_ENTRIES: usize = 8;

/// Statistics of one simulation run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunStats {
    pub fault_count: u64,
    pub log_entry_count: u64,
    pub simulated_ms: u64,
    pub fence_attempt_count: u64,
    pub start_count: u64,
    /// The number of operations on clones with `notify` that ran after the replicas had been notified.
    pub notified_clone_op_count: u64,
    pub reload_count: u64,
    /// The number of live migrations.
    pub migration_count: u64,
}

/// One simulated cluster.
#[derive(Clone)]
pub struct Sim {
    pub rng: Rng,
    /// The simulated time, in ms since the start.
    pub now_ms: u64,
    /// A counter that provides unique ids, and that orders events with the same time.
    pub(super) last_unique_id: u64,
    /// The future events, by their time in ms and a unique id.
    event_queue: BTreeMap<(u64, u64), SimEvent>,
    pub hosts: Vec<SimHost>,
    /// When the set of voters last changed.
    pub(super) voters_changed_at_ms: u64,
    /// Directions (from, to) in which no message passes, with the number of faults that block each.
    pub cut_links: BTreeMap<(usize, usize), usize>,
    /// Directions in which heartbeats pass but requests do not, once for each fault that blocks them.
    pub tcp_cut_links: Vec<(usize, usize)>,
    /// Directions in which messages get lost, with the percentage.
    pub lossy_links: BTreeMap<(usize, usize), u64>,
    /// Whether at least one node uses its watchdog as its fencing device.
    pub(super) has_watchdogs: bool,
    /// How many of the next proposals lose their reply, so that the proposer never learns the outcome.
    pub proposal_replies_to_lose: u32,
    pub last_reply_lost_at_ms: u64,
    pub log: SimLog,
    /// How much longer than usual a write to a log takes, in ms.
    pub extra_write_ms: u64,
    pub clients: crate::clients::SimClients,
    pub operator: crate::operator::SimOperator,
    pub forge: SimForge,
    /// None unless the first commit has `pair`.
    pub pair: Option<SimPair>,
    pub guests: super::guests::SharedGuestState,
    pub databases: replication::SimDatabases,
    pub write_histories: Option<crate::databases::WriteHistories>,
    /// The manifests that simulated commits modify (see the module `commits`). `None` until the first
    /// [`Fault::Commit`].
    pub manifests: Option<super::commits::SimManifests>,
    /// The spec that the simulated git repository holds. The next push sends it to the cluster.
    pub spec: Spec,
    /// The digest of the spec that was pushed last.
    pub(super) pushed_digest: Option<Digest>,
    /// The cluster state after each committed log entry, by log index.
    pub states: Vec<Arc<State>>,
    /// The planned steps for each of `states`. `None` until they are first needed.
    pub(super) graphs: Vec<Option<Arc<Graph>>>,
    pub(super) faults: Vec<PlannedFault>,
    pub checker: InvariantChecker,
    pub stats: RunStats,
    first_violation: Option<Violation>,
    /// The lines that describe what has happened so far. `None` if they are not recorded.
    trace: Option<Vec<TraceLine>>,
    /// The simulated time at which all faults end.
    pub(super) faults_end_at_ms: u64,
    pub(super) have_faults_ended: bool,
    /// When an operator last did something after the end of the faults.
    pub(super) last_operator_action_at_ms: u64,
    uses_long_stable_period: bool,
}

/// A period in which the cluster has had nothing left to do.
#[derive(Clone, Copy)]
struct StablePeriod {
    started_at_ms: u64,
    /// The number of committed states at the start of the period.
    state_count: usize,
}

impl Sim {
    /// Creates a cluster, switches it on, and pushes its first commit. No fault happens yet. The random numbers depend
    /// only on the cluster id, so all schedules of the same cluster start up identically.
    pub fn new(schedule: &Schedule) -> Self {
        let mut rng = Rng::new(schedule.cluster_id ^ 0x5EED);
        let mut initial_state = State { feature_level: 1, ..State::default() };
        for name in schedule.spec.nodes.keys() {
            // Nodes are admitted with tokens, which are not simulated.
            initial_state.admitted.insert(name.clone(), AdmittedNode { addresses: Vec::new(), port: 7443 });
        }
        let hosts: Vec<SimHost> = schedule
            .spec
            .nodes
            .iter()
            .map(|(name, node)| {
                SimHost::new(name.clone(), node.role.votes(), schedule.feature_levels.get(name).copied(), &mut rng)
            })
            .collect();
        let mut sim = Self {
            rng,
            now_ms: 0,
            last_unique_id: 0,
            event_queue: BTreeMap::new(),
            log: SimLog::new(hosts.len()),
            voters_changed_at_ms: 0,
            extra_write_ms: 0,
            clients: Default::default(),
            operator: Default::default(),
            hosts,
            cut_links: BTreeMap::new(),
            tcp_cut_links: Vec::new(),
            lossy_links: BTreeMap::new(),
            proposal_replies_to_lose: 0,
            last_reply_lost_at_ms: 0,
            has_watchdogs: schedule.spec.devices.values().any(FencingDevice::is_watchdog),
            forge: SimForge::default(),
            pair: schedule.spec.cluster.pair.clone().map(SimPair::new),
            guests: Default::default(),
            databases: Default::default(),
            write_histories: None,
            manifests: None,
            spec: schedule.spec.clone(),
            pushed_digest: None,
            states: vec![Arc::new(initial_state)],
            graphs: vec![None],
            faults: Vec::new(),
            checker: InvariantChecker::default(),
            stats: RunStats::default(),
            first_violation: None,
            trace: None,
            faults_end_at_ms: 0,
            have_faults_ended: false,
            last_operator_action_at_ms: 0,
            uses_long_stable_period: false,
        };
        sim.keep_witness_of_pair_out_of_git();
        for host in 0..sim.hosts.len() {
            let at_ms = sim.rng.range(0, 500);
            sim.enqueue(at_ms, SimEvent::Boot { host, boot_count: 0 });
        }
        sim.enqueue(0, SimEvent::SendHeartbeats);
        sim.enqueue(1_200, SimEvent::PushPendingSpec);
        sim
    }

    /// Starts to carry out the faults of a schedule.
    pub fn schedule_faults(&mut self, schedule: &Schedule) {
        self.rng = Rng::new(schedule.seed ^ 0xFA17);
        self.faults = schedule.faults.clone();
        self.stats.fault_count = schedule.faults.len() as u64;
        self.uses_long_stable_period = self.rng.chance_percent(LONG_STABLE_PERIOD_RUN_PERCENT);
        self.clients.is_watching = true;
        self.operator.checks_pushes = true;
        self.operator.forces = self.rng.one_in(2);
        let now_ms = self.now_ms;
        for (fault_index, planned_fault) in schedule.faults.iter().enumerate() {
            self.enqueue(planned_fault.at_ms.saturating_sub(now_ms), SimEvent::InjectFault(fault_index));
        }
        let last_fault_end_ms = schedule
            .faults
            .iter()
            .map(|planned_fault| planned_fault.at_ms + planned_fault.fault.duration_ms())
            .max()
            .unwrap_or(0);
        self.faults_end_at_ms = last_fault_end_ms.max(now_ms) + 1_000;
        self.enqueue(self.faults_end_at_ms - now_ms, SimEvent::EndAllFaults);
    }

    pub fn report_violation(&mut self, invariant: Invariant, message: String) {
        self.trace_notable(|| format!("VIOLATED {invariant}: {message}"));
        let at_ms = self.now_ms;
        self.first_violation.get_or_insert(Violation { at_ms, invariant, message });
    }

    pub fn enqueue(&mut self, delay_ms: u64, sim_event: SimEvent) {
        self.last_unique_id += 1;
        self.event_queue.insert((self.now_ms + delay_ms, self.last_unique_id), sim_event);
    }

    /// The simulated systemd starts every daemon again that has ended, unlike the real one after `systemctl stop`.
    #[cfg(test)]
    pub fn cancel_daemon_starts(&mut self) {
        self.event_queue.retain(|_, sim_event| !matches!(sim_event, SimEvent::DaemonStart { .. }));
    }

    /// Whether a command for which `matches` returns true has been proposed and may still be committed.
    pub(super) fn is_command_in_flight(&self, matches: impl Fn(&Command) -> bool) -> bool {
        let sent_commands = self.event_queue.values().filter_map(|sim_event| {
            let SimEvent::ProposalArrives { commands, .. } = sim_event else { return None };
            Some(commands)
        });
        let uncommitted_commands = self.log.entries[self.log.committed_len..].iter().map(|slot| &slot.entry.commands);
        sent_commands.chain(uncommitted_commands).flatten().any(matches)
    }

    pub fn newest_state(&self) -> &Arc<State> {
        self.states.last().expect("the initial state is never removed")
    }

    pub fn host_index(&self, name: &NodeId) -> usize {
        self.hosts.iter().position(|host| &host.name == name).expect("every node has a host")
    }

    /// The indexes of the hosts that vote.
    pub fn voters(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].is_voter)
    }

    /// The hosts that `is_selected` accepts, as one bit for each index.
    pub fn host_mask(&self, is_selected: impl Fn(usize) -> bool) -> u64 {
        (0..self.hosts.len()).filter(|host| is_selected(*host)).map(|host| 1 << host).sum()
    }

    pub fn names_in(&self, mask: u64) -> Vec<NodeId> {
        let hosts = self.hosts.iter().enumerate().filter(|(index, _)| mask & (1 << index) != 0);
        hosts.map(|(_, host)| host.name.clone()).collect()
    }

    /// Whether this many voters are more than half of all voters.
    pub fn is_majority(&self, voter_count: usize) -> bool {
        voter_count > self.voters().count() / 2
    }

    /// The hosts on which a service truly runs.
    pub fn hosts_running(&self, service_id: &ServiceId) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].services.contains_key(service_id)).collect()
    }

    pub fn are_faults_over(&self) -> bool {
        self.have_faults_ended
    }

    /// The graph of planned actions for a committed state. It is the same on every node, so it is computed only once.
    pub fn graph(&mut self, state_index: usize) -> Arc<Graph> {
        if let Some(graph) = &self.graphs[state_index] {
            return Arc::clone(graph);
        }
        let state = &self.states[state_index];
        let graph = Arc::new(state.spec().map_or_else(Graph::default, |spec| plan::order(spec, state)));
        self.graphs[state_index] = Some(Arc::clone(&graph));
        graph
    }

    /// Runs until the end: first the faults, then until the cluster has nothing left to do.
    pub fn run(&mut self) -> Result<RunStats, Violation> {
        let mut stable_period: Option<StablePeriod> = None;
        let mut has_skipped_busy_period = false;
        while let Some(((at_ms, _), sim_event)) = self.event_queue.pop_first() {
            self.now_ms = at_ms;
            let is_heartbeat = matches!(sim_event, SimEvent::SendHeartbeats);
            self.handle_event(sim_event);
            self.take_violation()?;
            if !is_heartbeat || !self.have_faults_ended || self.now_ms < self.faults_end_at_ms + 1_000 {
                continue;
            }
            if let Some(problem) = self.convergence_problem() {
                stable_period = None;
                self.check_convergence_deadline(&problem);
                self.take_violation()?;
                continue;
            }
            let required_ms = if self.uses_long_stable_period { LONG_STABLE_PERIOD_MS } else { STABLE_PERIOD_MS };
            match stable_period {
                Some(period) if period.started_at_ms >= self.last_operator_action_at_ms => {
                    if self.now_ms <= period.started_at_ms + required_ms {
                        continue;
                    }
                    if has_skipped_busy_period || self.states.len() - period.state_count <= MAX_IDLE_LOG_ENTRIES {
                        return self.run_final_checks(period);
                    }
                    // Proposals that a cut link has held back arrive in one burst. Only a node that writes in the next
                    // period too writes without need.
                    has_skipped_busy_period = true;
                    stable_period = None;
                }
                Some(_) | None => {
                    stable_period = Some(StablePeriod { started_at_ms: self.now_ms, state_count: self.states.len() })
                }
            }
            self.take_violation()?;
        }
        Err(Violation { at_ms: self.now_ms, invariant: Invariant::Convergence, message: "the queue ran dry".into() })
    }

    /// Runs the final checks of a cluster that has been stable for long enough.
    fn run_final_checks(&mut self, stable_period: StablePeriod) -> Result<RunStats, Violation> {
        self.check_idle_log_growth(self.states.len() - stable_period.state_count, MAX_IDLE_LOG_ENTRIES);
        self.check_snapshot_replay();
        self.stats.log_entry_count = self.states.len() as u64;
        self.stats.simulated_ms = self.now_ms;
        self.take_violation()?;
        Ok(self.stats.clone())
    }

    /// Returns the first violation that a checker has reported since the last call.
    pub fn take_violation(&mut self) -> Result<(), Violation> {
        match self.first_violation.take() {
            Some(violation) => Err(violation),
            None => Ok(()),
        }
    }

    fn check_convergence_deadline(&mut self, problem: &str) {
        let timeout_ms = self.convergence_timeout_ms();
        if self.now_ms > self.faults_end_at_ms + timeout_ms {
            let message = format!("no rest {} s after the last fault: {problem}", timeout_ms / 1_000);
            self.report_violation(Invariant::Convergence, message);
        }
    }

    fn convergence_timeout_ms(&self) -> u64 {
        let has_lost_host = self.hosts.iter().any(|host| host.stays_off);
        if has_lost_host { CONVERGENCE_TIMEOUT_MS + MISSING_NODE_GRACE_MS } else { CONVERGENCE_TIMEOUT_MS }
    }

    /// Runs the simulation until the simulated time `until_ms`. Returns an error if an invariant is violated.
    pub fn run_until(&mut self, until_ms: u64) -> Result<(), Violation> {
        while let Some(entry) = self.event_queue.first_entry() {
            if entry.key().0 > until_ms {
                break;
            }
            let ((at_ms, _), sim_event) = entry.remove_entry();
            self.now_ms = at_ms;
            self.handle_event(sim_event);
            self.take_violation()?;
        }
        self.now_ms = self.now_ms.max(until_ms);
        Ok(())
    }

    /// Injects a fault into the next agent action of this kind for a service on a host.
    pub fn inject_next_action_fault(
        &mut self,
        host: usize,
        service_id: ServiceId,
        kind: ActionKind,
        behavior: SimulatedBehavior,
    ) {
        self.hosts[host].next_action_faults.insert((service_id, kind), behavior);
    }

    /// Injects a fault immediately.
    pub fn inject_fault(&mut self, fault: Fault) {
        self.note_fault(fault);
        self.apply_fault(self.faults.len() - 1);
    }

    /// Tells the checkers of a fault that the caller carries out itself.
    pub fn note_fault(&mut self, fault: Fault) {
        self.faults.push(PlannedFault { at_ms: self.now_ms, fault });
    }
}
