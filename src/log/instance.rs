//! One run of openraft over the open log, with the tasks that serve it. `pause` ends a run, and starts the next.

use super::admission::RaftParticipationGate;
use super::elections::ElectionControl;
use super::elections::heartbeats::send_heartbeats;
use super::error::LogError;
use super::membership::finish_interrupted_voter_changes;
use super::network::{RaftConnector, Transport};
use super::raft::{LogView, RaftLogInner};
use super::store::{HaltSignal, RaftLogStore};
use super::types::{RaftNode, TypeConfig};
use crate::state_machine::LogStateMachine;
use futures_util::FutureExt;
use hafen_model::NodeId;
use hafen_state::port::Leadership;
use openraft::RaftMetrics;
use openraft::error::Fatal;
use std::panic::AssertUnwindSafe;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(super) type Raft = openraft::Raft<TypeConfig>;
pub(super) type LogMetrics = RaftMetrics<u64, RaftNode>;

pub(super) struct RaftInstance {
    raft: Raft,
    tasks: JoinSet<()>,
    /// This channel closes when the state machine has ended.
    state_machine_ended: watch::Receiver<()>,
}

impl RaftInstance {
    /// Stops Raft without halting the log. Returns when nothing more can be applied or installed.
    pub(super) async fn stop(mut self) {
        // End the tasks first, because the watcher would take the end of Raft for a failure.
        self.tasks.shutdown().await;
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "raft did not shut down cleanly");
        }
        // The state machine works through its queue after Raft has ended. That may include a snapshot from the leader.
        while self.state_machine_ended.changed().await.is_ok() {}
    }
}

impl<T: Transport> RaftLogInner<T> {
    /// The running Raft. Fails while the log is paused.
    pub(super) fn raft(&self) -> Result<Raft, LogError> {
        self.lock_instance().as_ref().map(|instance| instance.raft.clone()).ok_or(LogError::Paused)
    }

    pub(super) fn lock_instance(&self) -> MutexGuard<'_, Option<RaftInstance>> {
        // The value is only replaced as a whole, so it is consistent even after a panic elsewhere.
        self.instance.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn connector(&self) -> RaftConnector<T> {
        RaftConnector {
            transport: self.transport.clone(),
            request_codec: self.request_codec,
            participation_gate: self.participation_gate.clone(),
            config: self.config,
            latencies: self.store.latencies().clone(),
        }
    }

    /// Starts Raft from the stored log and the published state. A failure halts the log.
    pub(super) async fn start_instance(&self) -> Result<(), LogError> {
        let state_machine = LogStateMachine::new(self.snapshot_file.clone(), self.publisher.clone(), self.halt.clone());
        let state_machine_ended = state_machine.watch_end();
        let network = self.connector();
        let own_id = self.participation_gate.own_id;
        let start = Raft::new(own_id, self.openraft_config.clone(), network, self.store.clone(), state_machine);
        let raft = match self.runtime.spawn(start).await {
            Ok(Ok(raft)) => raft,
            Ok(Err(fatal)) => return Err(self.halt_with(LogError::Stopped(fatal.to_string()))),
            Err(error) => return Err(self.halt_with(LogError::Stopped(error.to_string()))),
        };
        if let Some(reason) = self.store.permanent_halt_reason() {
            self.halt.set(reason);
        }
        self.participation_gate.sole_voter.follow(raft.metrics());
        // Hold the lock while the tasks start, so that whoever sees the new view also finds the new instance.
        let mut instance = self.lock_instance();
        *instance = Some(RaftInstance { tasks: self.spawn_tasks(&raft), raft, state_machine_ended });
        Ok(())
    }

    /// Halts the log, and returns the first reason for which it was halted.
    fn halt_with(&self, error: LogError) -> LogError {
        self.halt.set(&error);
        self.halt.get().unwrap_or(error)
    }

    fn spawn_tasks(&self, raft: &Raft) -> JoinSet<()> {
        let Self { config, participation_gate: gate, halt, runtime, .. } = self;
        let watcher = MetricsWatcher {
            metrics: raft.metrics(),
            elections: gate.elections.clone(),
            view: self.view.clone(),
            raft: raft.clone(),
            store: self.store.clone(),
            participation_gate: gate.clone(),
            halt: self.halt.clone(),
            max_log_bytes: config.snapshot_after_bytes,
            snapshot_index_before_compaction: None,
        };
        let mut tasks = JoinSet::new();
        tasks.spawn_on(halt_on_panic(halt.clone(), watcher.run()), runtime);
        let state = self.publisher.state.subscribe();
        tasks.spawn_on(halt_on_panic(halt.clone(), send_heartbeats(raft.clone(), *config)), runtime);
        tasks.spawn_on(
            halt_on_panic(
                halt.clone(),
                gate.elections.clone().stand_after_timeouts(
                    raft.clone(),
                    *config,
                    state,
                    self.store.latencies().clone(),
                ),
            ),
            runtime,
        );
        tasks.spawn_on(
            halt_on_panic(
                halt.clone(),
                gate.elections.clone().allow_elections_after_join(raft.clone(), config.joined_at),
            ),
            runtime,
        );
        let lock = self.membership_lock.clone();
        let finish = finish_interrupted_voter_changes(raft.clone(), gate.clone(), lock, config.heartbeat_interval);
        tasks.spawn_on(halt_on_panic(halt.clone(), finish), runtime);
        if !gate.elections.has_passed_startup_check() {
            let disk_check = gate.clone().run_startup_disk_check(
                raft.clone(),
                self.transport.clone(),
                self.request_codec,
                config.silent_member_timeout,
            );
            tasks.spawn_on(halt_on_panic(halt.clone(), disk_check), runtime);
        }
        tasks
    }
}

/// A log without one of its tasks would look healthy, but might never elect a leader again.
async fn halt_on_panic(halt: HaltSignal, task: impl Future<Output = ()>) {
    if AssertUnwindSafe(task).catch_unwind().await.is_err() {
        halt.set(&LogError::Stopped("one of its tasks has crashed".to_owned()));
    }
}

/// Converts Raft's metrics into [`LogView`], and limits the size of the log.
struct MetricsWatcher {
    metrics: watch::Receiver<LogMetrics>,
    elections: ElectionControl,
    view: watch::Sender<LogView>,
    raft: Raft,
    store: RaftLogStore,
    participation_gate: RaftParticipationGate,
    halt: HaltSignal,
    max_log_bytes: u64,
    /// Set while a snapshot that was requested because of the log's size is pending. The value is the index of the
    /// previous snapshot, so a higher index shows that the new one is done.
    snapshot_index_before_compaction: Option<u64>,
}

impl MetricsWatcher {
    /// Follows Raft's metrics until Raft ends for any reason, and then marks the log as halted. Raft gives no reason if
    /// it panics. Without the halt, the node would look healthy although it has no log, and the other nodes would wait
    /// for it.
    async fn run(mut self) {
        self.follow_metrics().await;
        // If Raft was shut down normally, the halt reason is set already, and this call does not replace it.
        self.halt.set(&LogError::Stopped("raft ended without giving a reason".to_owned()));
        // The daemon may run on for a while. In that time it must not believe that it leads or that it has a leader.
        self.view.send_modify(|view| {
            view.leadership.leader = None;
            view.leadership.is_self = false;
        });
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "raft did not shut down cleanly");
        }
    }

    async fn follow_metrics(&mut self) {
        let mut election_conditions = self.elections.watch_conditions();
        let mut halt_receiver = self.halt.subscribe();
        self.metrics.mark_changed();
        loop {
            let changed = tokio::select! {
                changed = self.metrics.changed() => changed,
                changed = election_conditions.changed() => changed,
                _ = halt_receiver.wait_for(Option::is_some) => return,
            };
            if changed.is_err() {
                return;
            }
            let metrics = self.metrics.borrow_and_update().clone();
            let view = view_from_metrics(&metrics, election_conditions.borrow_and_update().has_passed_startup_check);
            let voters: std::collections::BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
            // Raft reports no voters until it has read its log. The previous view stays until then.
            if voters.is_empty() && metrics.running_state.is_ok() {
                continue;
            }
            if !voters.is_empty() {
                self.participation_gate.floors.set_voters(voters);
            }
            if let Some(age) = view.quorum_ack_age
                && view.leadership.voters.len() > 1
            {
                self.participation_gate.record_quorum_contact(age);
            }
            self.view.send_if_modified(|previous_view| {
                // `quorum_ack_age` changes with every heartbeat. Store the new value, but wake the subscribers only if
                // the leadership or the members have changed.
                let has_changed = previous_view.leadership != view.leadership || previous_view.members != view.members;
                *previous_view = view;
                has_changed
            });
            if let Err(fatal) = &metrics.running_state {
                self.halt.set(&match fatal {
                    Fatal::Stopped => LogError::Closed,
                    Fatal::Panicked | Fatal::StorageError(_) => LogError::Stopped(fatal.to_string()),
                });
                return;
            }
            // An error means that Raft has ended. The next pass of the loop notices that, so the error is ignored here.
            let _ = self.limit_log_size(&metrics).await;
        }
    }

    /// Limits the log's size in bytes; openraft only counts entries. If a few large entries fill the log, this requests
    /// a snapshot, and then a purge of all entries in it.
    #[expect(clippy::result_large_err, reason = "the error type is openraft's")]
    async fn limit_log_size(&mut self, metrics: &LogMetrics) -> Result<(), Fatal<u64>> {
        if self.store.log_bytes() <= self.max_log_bytes {
            self.snapshot_index_before_compaction = None;
            return Ok(());
        }
        let snapshot_index = metrics.snapshot.map_or(0, |id| id.index);
        let applied_index = metrics.last_applied.map_or(0, |id| id.index);
        let purged_index = metrics.purged.map_or(0, |id| id.index);
        if snapshot_index > purged_index
            && self.snapshot_index_before_compaction.is_some_and(|previous_snapshot| snapshot_index > previous_snapshot)
        {
            self.snapshot_index_before_compaction = None;
            return self.raft.trigger().purge_log(snapshot_index).await;
        }
        if self.snapshot_index_before_compaction.is_none() && applied_index > snapshot_index {
            self.snapshot_index_before_compaction = Some(snapshot_index);
            return self.raft.trigger().snapshot().await;
        }
        Ok(())
    }
}

/// Derives the leader and the members from Raft's metrics. This node does not count as leader until the startup check
/// of its disk has passed, even if openraft made it leader again after its restart.
pub(super) fn view_from_metrics(metrics: &LogMetrics, has_passed_startup_check: bool) -> LogView {
    let membership = metrics.membership_config.membership();
    let current_leader = metrics.current_leader.filter(|leader| has_passed_startup_check || *leader != metrics.id);
    let leader = current_leader.and_then(|id| membership.get_node(&id)).map(|node| node.name.clone());
    let is_self = current_leader == Some(metrics.id);
    LogView {
        leadership: Leadership {
            leader,
            term: metrics.current_term,
            is_self,
            voters: sorted_names(membership, membership.voter_ids()),
            learners: sorted_names(membership, membership.learner_ids()),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.map_or(0, |id| id.index),
        },
        quorum_ack_age: if is_self { metrics.millis_since_quorum_ack.map(Duration::from_millis) } else { None },
        members: membership.nodes().map(|(_, node)| (node.name.clone(), node.clone())).collect(),
    }
}

/// The names of the members with these Raft ids.
pub(super) fn sorted_names(
    membership: &openraft::Membership<u64, RaftNode>,
    ids: impl Iterator<Item = u64>,
) -> Vec<NodeId> {
    let mut names: Vec<NodeId> = ids.filter_map(|id| membership.get_node(&id)).map(|node| node.name.clone()).collect();
    names.sort();
    names
}
