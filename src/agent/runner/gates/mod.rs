//! Runs an action behind the gate of its resource, so that it loses no request.
//!
//! `backend` has the steps for a service behind a balancer, and `address` those for a floating address.
//!
//! Invariants: a gate that does not work never changes the outcome of an action, because a failed stop would fence the
//! node. A node without a quorum waits for nothing.

mod address;
mod backend;

use super::locks::KeyedLocks;
use super::{AgentRunner, RunnerInner};
use crate::gate::connections::{ConnectionFilter, OpenConnections};
use crate::gate::{GateError, GateRules, Ruleset};
use hafen_model::{ActionGate, ActionKind, AgentOutcome, AgentRequest, Epoch, InstanceId, ResourceId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the runner keeps for gates between actions.
pub(super) struct Gates {
    pub rules: GateRules,
    /// Keeps the timer that ends a forwarding away from the rules of a later action.
    locks: KeyedLocks<InstanceId>,
    /// The addresses whose older connections this node forwards, each with the claim under which it arrived.
    forwardings: Mutex<BTreeMap<InstanceId, Option<Epoch>>>,
    /// The first error of each instance's gate that the daemon has not taken yet.
    failures: Mutex<BTreeMap<InstanceId, String>>,
    is_isolated: AtomicBool,
    served_elsewhere: Mutex<BTreeSet<ResourceId>>,
}

impl Gates {
    pub fn new(record_dir: PathBuf) -> Self {
        Self {
            rules: GateRules::new(record_dir),
            locks: KeyedLocks::default(),
            forwardings: Mutex::default(),
            failures: Mutex::default(),
            is_isolated: AtomicBool::new(false),
            served_elsewhere: Mutex::default(),
        }
    }

    /// Returns the value of a step that has worked, and records the error of one that has not.
    fn check<T>(&self, instance: &InstanceId, result: Result<T, GateError>) -> Option<T> {
        if let Err(error) = &result {
            tracing::warn!(resource = %instance, %error, "the gate has failed");
            lock(&self.failures).entry(instance.clone()).or_insert_with(|| error.to_string());
        }
        result.ok()
    }

    pub async fn remove_rules(&self, instance: &InstanceId) {
        self.check(instance, self.rules.remove(instance).await);
    }
}

impl AgentRunner {
    /// Tells the runner whether this node has lost the cluster. Actions then stop waiting for connections, because a
    /// watchdog allows little time for the stops.
    pub fn set_isolated(&self, is_isolated: bool) {
        self.inner.gates.is_isolated.store(is_isolated, Ordering::Relaxed);
    }

    /// Tells the runner which addresses another node has. The forwarded connections of any other address are dead, and
    /// waiting for them would delay its recovery.
    pub fn set_served_elsewhere(&self, resources: BTreeSet<ResourceId>) {
        *lock(&self.inner.gates.served_elsewhere) = resources;
    }

    /// Why the gate of an instance has not worked since the last call, if it has not.
    pub fn take_gate_failure(&self, instance: &InstanceId) -> Option<String> {
        lock(&self.inner.gates.failures).remove(instance)
    }
}

impl RunnerInner {
    pub(super) async fn run_behind_gate(self: &Arc<Self>, request: &AgentRequest) -> AgentOutcome {
        let Some(settings) = request.gate.as_deref() else {
            // A commit may have removed the gate in the middle of a move.
            if request.kind == ActionKind::Stop {
                let _guard = self.gates.locks.lock(&request.instance).await;
                self.gates.remove_rules(&request.instance).await;
            }
            return self.run_with_files(request).await;
        };
        let started_at = Instant::now();
        let _guard = self.gates.locks.lock(&request.instance).await;
        let action = GatedAction { runner: self, request, settings };
        let outcome = match request.definition.resource.floating_address() {
            Some(address) => action.run_for_address(address).await,
            None => action.run_for_backend().await,
        };
        AgentOutcome { duration: started_at.elapsed(), ..outcome }
    }
}

struct GatedAction<'a> {
    runner: &'a Arc<RunnerInner>,
    request: &'a AgentRequest,
    settings: &'a ActionGate,
}

impl GatedAction<'_> {
    /// Returns whether the rules are in place.
    async fn install_rules(&self, ruleset: Ruleset<'_>, lifetime: Duration) -> bool {
        let rules = &self.runner.gates.rules;
        self.check(rules.install(&self.request.instance, ruleset, &self.settings.gate.ports, lifetime).await).is_some()
    }

    async fn remove_rules(&self) {
        self.runner.gates.remove_rules(&self.request.instance).await;
    }

    fn check<T>(&self, result: Result<T, GateError>) -> Option<T> {
        self.runner.gates.check(&self.request.instance, result)
    }

    /// If the connections cannot be listed, they get all the time that they may have.
    async fn open_connections(&self, filter: ConnectionFilter<'_>) -> OpenConnections {
        self.check(filter.list().await).unwrap_or(OpenConnections::Busy)
    }

    fn may_wait(&self) -> bool {
        !self.settings.is_urgent && !self.runner.gates.is_isolated.load(Ordering::Relaxed)
    }

    /// A time that outlasts the action, also if it is repeated with the previous files.
    fn max_duration(&self) -> Duration {
        let operations = self.request.definition.resource.operations.values();
        let timeouts =
            operations.map(|operation| operation.timeout).fold(self.request.timeout, Duration::saturating_add);
        timeouts.saturating_mul(2).saturating_add(self.settings.gate.drain)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
