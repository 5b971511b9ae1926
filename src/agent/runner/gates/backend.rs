//! A backend leaves the rotation before it stops or reloads, and enters it once it is healthy.
//!
//! The closed gate resets new connections. The balancer has sent nothing at that point, so it can safely give any
//! request to another backend.

use super::{GatedAction, POLL_INTERVAL};
use crate::gate::Ruleset;
use crate::gate::connections::{ConnectionFilter, OpenConnections, PortFilter};
use hafen_model::{ActionKind, AgentOutcome, ExecStatus, OnFail, OpName};
use std::time::Instant;

impl GatedAction<'_> {
    pub(super) async fn run_for_backend(&self) -> AgentOutcome {
        let kind = self.request.kind;
        if !matches!(kind, ActionKind::Start | ActionKind::Stop | ActionKind::Reload) {
            return self.runner.run_with_files(self.request).await;
        }
        let is_closed = self.install_rules(Ruleset::Refuse, self.max_duration()).await;
        if is_closed && kind != ActionKind::Start {
            self.drain().await;
        }
        let outcome = self.runner.run_with_files(self.request).await;
        if kind != ActionKind::Stop {
            if outcome.succeeded(kind) {
                self.enter_rotation().await;
            } else if self.is_followed_by_stop(&outcome) {
                // The unhealthy service would otherwise get requests until the cluster stops it. The cluster's own
                // stop follows in any case, and only its result counts.
                self.runner.stop(self.request).await;
            }
        }
        self.remove_rules().await;
        outcome
    }

    async fn drain(&self) {
        let started_at = Instant::now();
        let filter =
            ConnectionFilter { address: None, ports: PortFilter::Only(&self.settings.gate.ports), clients: &[] };
        while self.may_wait()
            && started_at.elapsed() < self.settings.gate.drain
            && self.open_connections(filter).await != OpenConnections::None
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Opens the gate, and waits until the balancers use this instance, so that the next one may leave.
    async fn enter_rotation(&self) {
        let gate = &self.settings.gate;
        let nodes = &self.settings.balancer_nodes;
        let is_counting =
            !nodes.is_empty() && self.install_rules(Ruleset::Count { nodes }, gate.max_entry_time()).await;
        if !is_counting {
            self.remove_rules().await;
        }
        let opened_at = Instant::now();
        while self.may_wait() && opened_at.elapsed() < gate.max_entry_time() {
            // The count alone is not enough, because it includes the requests of another Balancer on the same node.
            if opened_at.elapsed() >= gate.min_entry_time() && (!is_counting || self.have_balancers_checked().await) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn have_balancers_checked(&self) -> bool {
        let count = self.check(self.runner.gates.rules.lowest_count(&self.request.instance).await);
        count.is_none_or(|count| count >= u64::from(self.settings.gate.checks_until_entry()))
    }

    /// Whether the cluster is going to stop the instance because of this failed start. After a reload, services that
    /// depend on the instance would have to stop first.
    fn is_followed_by_stop(&self, outcome: &AgentOutcome) -> bool {
        let operation = self.request.definition.resource.operations.get(&OpName::Start);
        self.request.kind == ActionKind::Start
            && !matches!(outcome.status, ExecStatus::NotRun | ExecStatus::NotInstalled)
            && operation.is_none_or(|operation| !matches!(operation.on_fail, OnFail::Ignore | OnFail::Block))
    }
}
