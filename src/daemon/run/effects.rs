//! Performs the effects that the core requests. Slow effects run as separate tasks, and their results return as events.

use super::fencing;
use super::transport::PeerTransport;
use crate::deploy::{commit_status, device_names};
use crate::serve::outputs::Outputs;
use hafen_agent::{Runner, Watchdog};
use hafen_log::RaftLog;
use hafen_net::Heartbeats;
use hafen_reconcile::{Effect, Event};
use hafen_state::FenceOutcome;
use hafen_state::port::Log;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Everything that is needed to perform effects.
#[derive(Clone)]
pub(crate) struct Performer {
    pub log: RaftLog<PeerTransport>,
    pub runner: Runner,
    pub events: mpsc::UnboundedSender<Event>,
    pub outputs: Outputs,
    pub heartbeats: Arc<Heartbeats>,
    pub watchdog: Arc<Watchdog>,
}

impl Performer {
    pub fn perform(&self, effect: Effect) {
        match effect {
            Effect::Propose { id, commands, term } => {
                tracing::debug!(id = id.0, commands = commands.len(), first = ?commands.first(), "propose");
                let (log, events) = (self.log.clone(), self.events.clone());
                tokio::spawn(async move {
                    let result = match term {
                        None => log.propose(commands).await,
                        Some(term) => log.propose_as_leader(term, commands).await,
                    };
                    let _ = events.send(Event::Answered { id, result });
                });
            }
            Effect::Run { op, request } => {
                let this = self.clone();
                tokio::spawn(async move {
                    let outcome = this.runner.run(request.clone()).await;
                    this.outputs.keep(request, &outcome);
                    let _ = this.events.send(Event::Finished { op, outcome });
                });
            }
            Effect::Files(job) => {
                let (runner, events) = (self.runner.clone(), self.events.clone());
                tokio::spawn(async move { events.send(Event::FilesDone(runner.tend(job).await)).ok() });
            }
            Effect::Keep { guest } => {
                let (runner, events) = (self.runner.clone(), self.events.clone());
                tokio::spawn(async move {
                    let pause = runner.keep_guest(&guest).await;
                    let _ = events.send(Event::Kept { guest, pause });
                });
            }
            Effect::AskCopy { resource, command, timeout } => {
                let (runner, events) = (self.runner.clone(), self.events.clone());
                tokio::spawn(async move {
                    let answer = runner.ask_copy(&resource, &command, timeout).await;
                    let _ = events.send(Event::CopyAnswered { resource, answer });
                });
            }
            Effect::Watch { instance, agent } => {
                let runner = self.runner.clone();
                tokio::spawn(async move { runner.watch(&instance, &agent).await });
            }
            Effect::Unwatch { instance } => {
                let runner = self.runner.clone();
                tokio::spawn(async move { runner.unwatch(&instance).await });
            }
            Effect::Fence { attempt, target, devices, timeout } => {
                tracing::warn!(attempt = attempt.0, node = %target, "fencing");
                let (runner, events, state) = (self.runner.clone(), self.events.clone(), self.log.state());
                tokio::spawn(async move {
                    let shared = device_names::shared_devices(state.spec().map(Arc::as_ref)).await;
                    let outcome = match devices.iter().find_map(|(name, _)| shared.get_key_value(name)) {
                        Some((name, why)) => FenceOutcome::Failed(format!("{name} is not tried: {why}")),
                        None => fencing::switch_off(&runner, &target, &devices, timeout).await,
                    };
                    tracing::warn!(attempt = attempt.0, node = %target, ?outcome, "fencing ended");
                    let _ = events.send(Event::Fenced { attempt, outcome });
                });
            }
            Effect::SwitchOn { attempt, target, devices, timeout } => {
                let (runner, events) = (self.runner.clone(), self.events.clone());
                tokio::spawn(async move {
                    let error = fencing::switch_on(&runner, &target, &devices, timeout).await.err();
                    tracing::info!(attempt = attempt.0, node = %target, ?error, "switched on");
                    let _ = events.send(Event::SwitchedOn { attempt, error });
                });
            }
            Effect::Check { name, device, target } => {
                let (runner, events, state) = (self.runner.clone(), self.events.clone(), self.log.state());
                tokio::spawn(async move {
                    let (checked, mut shared) = tokio::join!(
                        fencing::check(&runner, &name, device, target),
                        device_names::shared_devices(state.spec().map(Arc::as_ref))
                    );
                    // A device that switches another node's machine must not be believed when it reads "off" either.
                    let error = shared.remove(&name).or(checked.err());
                    if let Some(error) = &error {
                        tracing::warn!(device = %name, error, "a fencing device fails its check");
                    }
                    let _ = events.send(Event::Checked { device: name, error });
                });
            }
            Effect::Acknowledge { acks } => self.heartbeats.acknowledge(acks),
            Effect::Arm { path, timeout } => {
                let (events, timing) = (self.events.clone(), self.log.state().lease_timing());
                self.watchdog.arm(Path::new(&path), timeout, timing, move |armed| {
                    if let Ok(facts) = &armed {
                        tracing::info!(identity = facts.identity, timeout = ?facts.timeout, "the watchdog is armed");
                    }
                    let _ = events.send(Event::Armed(armed.map_err(|error| error.to_string())));
                });
            }
            Effect::Pet { until } => self.watchdog.pet_until(until),
            Effect::Disarm => {
                let events = self.events.clone();
                self.watchdog.let_go(move |kept| {
                    if let Some(why) = kept {
                        let _ = events.send(Event::Armed(Err(why)));
                    }
                });
            }
            Effect::Note { key, text } => match key {
                Some(key) => tracing::info!(resource = %key.instance, "{text}"),
                None => tracing::info!("{text}"),
            },
            Effect::Report { number, status, to } => {
                let events = self.events.clone();
                tokio::spawn(async move {
                    let (delivery, after) = commit_status::tell(to, &status).await;
                    tracing::info!(revision = status.revision.short(), state = %status.state, ?delivery, "told the forge");
                    let _ = events.send(Event::Reported { number, status, delivery, after });
                });
            }
            // The event loop handles this effect itself.
            Effect::Exit { .. } => {}
        }
    }
}
