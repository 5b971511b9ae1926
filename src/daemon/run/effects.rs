//! Performs the side effects that the reconciler (`reconcile::Node`) requests. Slow effects run as separate tasks,
//! which send their results back as events.

use super::fencing;
use super::grants_file::GrantsFile;
use super::jobs;
use super::pair::LogRequest;
use super::transport::PeerTransport;
use crate::deploy::{commit_status, device_names};
use crate::serve::outputs::AgentOutputs;
use crate::tasks::Tasks;
use hafen_agent::{AgentRunner, Watchdog};
use hafen_log::RaftLog;
use hafen_model::{DeviceId, FencingDevice, NodeId};
use hafen_net::HeartbeatService;
use hafen_net::shared_disk::SharedDisk;
use hafen_reconcile::PowerReading;
use hafen_reconcile::{Effect, NodeEvent, WatchdogFailure};
use hafen_state::port::Log;
use hafen_state::{ClaimKey, Command, FenceOutcome};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// Performs the side effects that the reconciler requests, such as running agents and proposing log entries.
#[derive(Clone)]
pub(crate) struct EffectExecutor {
    pub tasks: Tasks,
    pub log: RaftLog<PeerTransport>,
    pub log_requests: mpsc::UnboundedSender<LogRequest>,
    pub shared_disk: Arc<Mutex<SharedDisk>>,
    pub runner: AgentRunner,
    pub events: mpsc::UnboundedSender<NodeEvent>,
    pub agent_outputs: AgentOutputs,
    pub heartbeats: Arc<HeartbeatService>,
    pub grants_file: GrantsFile,
    pub primary_files: Arc<crate::databases::PrimaryFiles>,
    pub watchdog: Arc<Watchdog>,
}

impl EffectExecutor {
    /// Raises an event if the gate of an instance has not worked. Without a quorum, only the daemon's log shows that.
    async fn report_gate_failure(&self, key: ClaimKey) {
        let Some(reason) = self.runner.take_gate_failure(&key.instance) else { return };
        if let Err(error) = self.log.propose(vec![Command::GateFailed { key, reason }]).await {
            tracing::warn!(%error, "cannot record the failure of a gate");
        }
    }

    /// Starts an effect without waiting for its result.
    pub fn execute(&self, effect: Effect) {
        match effect {
            Effect::Propose { id, commands, term } => {
                tracing::debug!(id = id.0, commands = commands.len(), first = ?commands.first(), "propose");
                let log = self.log.clone();
                let events = self.events.clone();
                let runner = self.runner.clone();
                self.spawn(async move {
                    // A join tells the cluster that the previous daemon's agents and fencing attempts have ended.
                    if commands.iter().any(|command| matches!(command, Command::Join { .. })) {
                        runner.wait_for_interrupted_programs().await;
                    }
                    let result = match term {
                        None => log.propose(commands).await,
                        Some(term) => log.propose_as_leader(term, commands).await,
                    };
                    let _ = events.send(NodeEvent::ProposalAnswered { id, result });
                });
            }
            Effect::RunAgent { op, request } => {
                let executor = self.clone();
                self.spawn(async move {
                    let outcome = jobs::run_with_handover(&executor.log, &executor.runner, request.clone()).await;
                    let key = ClaimKey { instance: request.instance.clone(), node: request.node.clone() };
                    executor.agent_outputs.record(request, &outcome);
                    let _ = executor.events.send(NodeEvent::OpFinished { op, outcome });
                    executor.report_gate_failure(key).await;
                });
            }
            Effect::RunFileJob(job) => {
                let runner = self.runner.clone();
                let events = self.events.clone();
                self.spawn(async move { events.send(NodeEvent::FileJobFinished(runner.run_file_job(job).await)).ok() });
            }
            Effect::ReconcileGuest { guest } => {
                let runner = self.runner.clone();
                let events = self.events.clone();
                self.spawn(async move {
                    let requeue_delay = runner.reconcile_guest(&guest).await;
                    let _ = events.send(NodeEvent::GuestReconciled { guest, requeue_after: requeue_delay });
                });
            }
            Effect::CheckSync { resource, command, timeout } => {
                let runner = self.runner.clone();
                let events = self.events.clone();
                self.spawn(async move {
                    let is_in_sync = runner.run_promote_if_command(&resource, &command, timeout).await;
                    let _ = events.send(NodeEvent::SyncChecked { resource, in_sync: is_in_sync });
                });
            }
            Effect::RunSync { resource, command, replicas, precedes_switchover, timeout } => {
                let (runner, events) = (self.runner.clone(), self.events.clone());
                self.spawn(async move {
                    let measurement =
                        runner.run_sync_command(&resource, command, &replicas, precedes_switchover, timeout).await;
                    let _ = events.send(NodeEvent::SyncMeasured { resource, measurement });
                });
            }
            Effect::ReadPosition { resource, command, timeout } => {
                let (runner, events) = (self.runner.clone(), self.events.clone());
                self.spawn(async move {
                    let position = runner.read_position(&resource, &command, timeout).await;
                    let _ = events.send(NodeEvent::PositionRead { resource, position });
                });
            }
            Effect::WatchProcesses { instance, agent } => {
                let runner = self.runner.clone();
                self.spawn(async move { runner.watch(&instance, &agent).await });
            }
            Effect::UnwatchProcesses { instance } => {
                let runner = self.runner.clone();
                self.spawn(async move { runner.unwatch(&instance).await });
            }
            Effect::Fence { attempt, target, devices, timeout } => {
                tracing::warn!(attempt = attempt.0, node = %target, "fencing");
                let executor = self.clone();
                self.spawn_for_event(async move {
                    let mut states = executor.log.watch_state();
                    let outcome = tokio::select! {
                        biased;
                        Ok(_) = states.wait_for(|state| !state.is_fence_attempt_open(attempt)) => {
                            FenceOutcome::Unknown("the attempt was cancelled".to_owned())
                        }
                        outcome = executor.switch_off(&target, &devices, timeout) => outcome,
                    };
                    tracing::warn!(attempt = attempt.0, node = %target, ?outcome, "fencing finished");
                    NodeEvent::FenceFinished { attempt, outcome }
                });
            }
            Effect::SwitchOn { attempt, target, devices, timeout } => {
                let runner = self.runner.clone();
                let events = self.events.clone();
                self.spawn(async move {
                    let result = fencing::switch_on(&runner, &target, &devices, timeout).await;
                    let error = result.err().map(|error| error.to_string());
                    tracing::info!(attempt = attempt.0, node = %target, ?error, "power-on finished");
                    let _ = events.send(NodeEvent::SwitchedOn { attempt, error });
                });
            }
            Effect::CheckDevice { name, device, target } => {
                let executor = self.clone();
                self.spawn_for_event(async move {
                    let reading = executor.read_power(&name, device, target.clone()).await;
                    match &reading {
                        PowerReading::On => {}
                        PowerReading::Off => tracing::warn!(device = %name, node = %target, "the power reads off"),
                        PowerReading::Failed(error) => {
                            tracing::warn!(device = %name, node = %target, error, "fencing device check failed")
                        }
                    }
                    NodeEvent::DeviceChecked { device: name, reading }
                });
            }
            Effect::AcknowledgeHeartbeats { acks } => self.heartbeats.acknowledge(acks),
            Effect::GrantLeases(grants) => {
                self.grants_file.write(&grants);
                self.heartbeats.set_grants(grants);
            }
            Effect::ArmWatchdog { path, timeout } => {
                let events = self.events.clone();
                let lease_timing = self.log.state().lease_timing();
                self.watchdog.arm(Path::new(&path), timeout, lease_timing, move |result| {
                    if let Ok(watchdog_info) = &result {
                        tracing::info!(identity = watchdog_info.identity, timeout = ?watchdog_info.timeout, "the watchdog is armed");
                    }
                    let _ = events
                        .send(NodeEvent::WatchdogArmed(result.map_err(|error| WatchdogFailure(error.to_string()))));
                });
            }
            Effect::PetWatchdog { until } => self.watchdog.pet_until(until),
            Effect::SetAddressLifetimes(lifetimes) => self.runner.set_address_lifetimes(&lifetimes),
            Effect::StandForElection => {
                let log = self.log.clone();
                self.spawn(async move { log.stand_for_election_early().await });
            }
            Effect::ReplaceLeader => {
                let log = self.log.clone();
                self.spawn(async move { log.replace_leader().await });
            }
            Effect::DisarmWatchdog => {
                let events = self.events.clone();
                self.watchdog.release(move |failure| {
                    if let Some(error) = failure {
                        let _ = events.send(NodeEvent::WatchdogDisarmFailed(WatchdogFailure(error)));
                    }
                });
            }
            Effect::Pair(effect) => self.execute_pair_effect(effect),
            Effect::Log { key, text } => match key {
                Some(key) => tracing::info!(resource = %key.instance, "{text}"),
                None => tracing::info!("{text}"),
            },
            Effect::SendCommitStatus { number, status, destination } => {
                let events = self.events.clone();
                self.spawn(async move {
                    let (delivery, retry_after) = commit_status::report_commit_status(destination, &status).await;
                    tracing::info!(
                        revision = status.revision.short(),
                        state = %status.state,
                        ?delivery,
                        "reporting the commit status to the git server"
                    );
                    let _ = events.send(NodeEvent::CommitStatusSent { number, status, delivery, retry_after });
                });
            }
            // The event loop handles this effect itself.
            Effect::Exit { .. } => {}
        }
    }

    fn spawn(&self, task: impl Future + Send + 'static) {
        self.tasks.spawn_uninterrupted("action of the reconciler", task);
    }

    /// Runs a task, and passes its result to the reconciler.
    pub(super) fn spawn_for_event(&self, task: impl Future<Output = NodeEvent> + Send + 'static) {
        let events = self.events.clone();
        self.spawn(async move { events.send(task.await).ok() });
    }

    /// Switches a node off, unless one of the devices may switch another node's machine.
    pub(super) async fn switch_off(
        &self,
        target: &NodeId,
        devices: &[(DeviceId, FencingDevice)],
        timeout: Duration,
    ) -> FenceOutcome {
        let state = self.log.state();
        let driver = fencing::ConfiguredDriver { runner: &self.runner, state: &state };
        let shared_devices = device_names::shared_devices(state.spec().map(Arc::as_ref)).await;
        match devices.iter().find_map(|(name, _)| shared_devices.get_key_value(name)) {
            Some((name, reason)) => FenceOutcome::Failed(format!("device {name} was not used: {reason}")),
            None => fencing::switch_off(&driver, target, devices, timeout).await,
        }
    }

    pub(super) async fn read_power(&self, name: &DeviceId, device: FencingDevice, target: NodeId) -> PowerReading {
        let state = self.log.state();
        let (reading, mut shared_devices) = tokio::join!(
            fencing::check_device(&self.runner, name, device, target),
            device_names::shared_devices(state.spec().map(Arc::as_ref))
        );
        // If the device is also configured for another node, it may report the wrong machine. So its check fails,
        // whatever it reads.
        shared_devices.remove(name).map_or(reading, PowerReading::Failed)
    }
}
