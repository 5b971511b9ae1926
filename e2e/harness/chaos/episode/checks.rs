//! Compares what clients and kernels show after an event with what the model expects.

use super::Episode;
use super::actions::ActionResult;
use crate::chaos::clients::Response;
use crate::chaos::event::{Command, Event, LastingFault, Service};
use crate::chaos::manifests;
use crate::chaos::model::Expectation;
use crate::chaos::operator::Patience;
use crate::chaos::status;
use crate::chaos::violation::Finding;
use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// After this time the operator goes on, although hafen is still busy.
const REST_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a node may lag behind the truth.
const STATUS_DELAY: Duration = Duration::from_secs(6);
const PROBE_TIME: Duration = Duration::from_secs(2);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(45);

/// For how long the clients watch even if all is as expected.
fn watch_time(event: Event) -> Duration {
    match event {
        Event::Fault(LastingFault::DaemonStopped(_)) => Duration::from_secs(2),
        // The others must have noticed the fault, and a retried fencing attempt must have reached a repaired device.
        Event::Fault(_) | Event::Repair | Event::Replace(_) => Duration::from_secs(8),
        Event::RestartDaemon(_) | Event::KillDaemon(_) | Event::Pause(_) => Duration::from_secs(4),
        Event::Commit(_)
        | Event::Command(_)
        | Event::Reboot(_)
        | Event::Crash(_)
        | Event::RemoveAddress(_)
        | Event::DependencyAway(_)
        | Event::Storm(_) => Duration::from_secs(2),
    }
}

impl Episode<'_> {
    fn response(&self, service: Service) -> Response {
        self.clients.response(service, self.definition(service))
    }

    fn is_as_expected(&self, service: Service) -> bool {
        match self.model.expectation(service) {
            Expectation::Answers(_) if service == Service::Shop && self.model.has_waiting_update => {
                matches!(self.response(service), Response::Version(_))
            }
            Expectation::Answers(definition) => self.response(service) == Response::Version(definition.version),
            Expectation::Silent => self.response(service) == Response::None,
            Expectation::Excused => true,
        }
    }

    /// Waits until each service is as expected, or its time is over.
    pub(super) fn await_expectations(&mut self, event: Event) -> Vec<Finding> {
        for (service, definition) in &self.model.definitions {
            self.clients.watch(*service, *definition);
        }
        let started_at = Instant::now();
        let mut findings = Vec::new();
        loop {
            sleep(POLL_INTERVAL);
            let mut is_waiting = started_at.elapsed() < watch_time(event);
            for service in self.model.setup.services() {
                if self.is_as_expected(service) || self.reported.contains(&service) {
                    continue;
                }
                if started_at.elapsed() < self.model.time_limit(event, service) {
                    is_waiting = true;
                    continue;
                }
                self.reported.insert(service);
                findings.push(self.missed_expectation(service));
            }
            if !is_waiting {
                return findings;
            }
        }
    }

    fn missed_expectation(&self, service: Service) -> Finding {
        if self.status(self.login_node())["rollout"]["refused"].is_object() && self.model.refused_definitions.is_none()
        {
            return Finding::StaysRefused;
        }
        match self.response(service) {
            Response::Version(_) => Finding::NotCarriedOut(service),
            Response::None | Response::Mixed if self.model.unfenceable_node().is_some() => {
                Finding::AwaitsOperator(service)
            }
            Response::None | Response::Mixed => Finding::StaysDown(service),
        }
    }

    /// Beside a fault, hafen may have a reason to wait.
    pub(super) fn await_rest(&self) -> Option<Finding> {
        let deadline = Instant::now() + REST_TIMEOUT;
        while !status::is_at_rest(&self.status(self.login_node()), &self.model) {
            if Instant::now() > deadline {
                self.lab.note(&format!("not at rest:\n{}", self.status_text()));
                return (self.model.fault.is_none() && self.check_boots().is_empty()).then_some(Finding::NeverRests);
            }
            sleep(STATUS_INTERVAL);
        }
        None
    }

    /// Planned work may take long, but must not cost more than a crash.
    pub(super) fn check_planned_outages(&self, event: Event) -> Vec<Finding> {
        let mut findings = Vec::new();
        if !matches!(event, Event::Commit(_) | Event::Command(_) | Event::Reboot(_)) {
            return findings;
        }
        for &service in self.served.keys().filter(|service| self.model.is_served(**service)) {
            let outage = self.clients.longest_outage(service, self.definition(service), self.judged_until);
            if outage > self.model.time_limit(Event::Crash(service), service) {
                findings.push(Finding::StaysDown(service));
            }
        }
        findings
    }

    /// Checks what no client sees: the replicas run, and stopped processes and former addresses are gone.
    pub(super) fn check_processes_and_addresses(&mut self) -> Vec<Finding> {
        let deadline = Instant::now() + STATUS_DELAY;
        let mut services = self.services_with_wrong_parts();
        while !services.is_empty() && Instant::now() < deadline {
            sleep(STATUS_INTERVAL);
            services = self.services_with_wrong_parts();
        }
        self.reported.extend(&services);
        services.into_iter().map(Finding::NotCarriedOut).collect()
    }

    fn services_with_wrong_parts(&self) -> Vec<Service> {
        let (mut processes, mut addresses) = (String::new(), BTreeSet::new());
        for node in self.model.healthy_nodes() {
            processes += &self.node(node).sh("pgrep -af ^chaos-holder").stdout;
            addresses.extend(self.node(node).local_addresses());
        }
        let mut services = self.model.setup.services();
        services.retain(|service| {
            let process_count = processes.matches(&format!(" {service} copy")).count();
            let address = self.model.definitions.get(service).map(|it| manifests::address(*service, *it));
            let is_former = |other: &String| addresses.contains(other) && address.as_ref() != Some(other);
            let is_wrong = self.model.process_count(*service).is_some_and(|count| count != process_count)
                || manifests::addresses(*service).iter().any(is_former);
            is_wrong && !self.reported.contains(service) && self.model.expectation(*service) != Expectation::Excused
        });
        services
    }

    /// systemd restarts the daemon so quickly that clients notice nothing.
    pub(super) fn check_logs(&self) -> Vec<Finding> {
        let nodes = 0..self.model.setup.shape.node_count();
        nodes
            .filter(|node| self.node(*node).logs().contains("panicked at"))
            .map(|node| Finding::Panicked { node })
            .collect()
    }

    /// All commits of an episode are good, so the cluster must keep them.
    pub(super) fn check_deployed_revision(&mut self) -> Option<Finding> {
        let node = self.login_node();
        let definitions = self.deployed_definitions(node)?;
        if definitions == self.model.definitions || self.status(node)["rollout"]["tip"].is_null() {
            return None;
        }
        self.model.roll_back(definitions);
        self.served.clear();
        Some(Finding::GoodCommitRolledBack)
    }

    pub(super) fn check_interruptions(&self, result: &ActionResult, may_interrupt: &BTreeSet<Service>) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (&service, server) in &self.served {
            if may_interrupt.contains(&service) || self.reported.contains(&service) {
                continue;
            }
            let was_interrupted = self.clients.was_interrupted(service, self.judged_until);
            let has_same_server = self.clients.server(service, self.definition(service)) == *server;
            match &result.plan {
                None if was_interrupted => findings.push(Finding::Interrupted(service)),
                Some(plan) if was_interrupted && !plan.may_interrupt.contains(&service) => {
                    findings.push(Finding::Unannounced(service));
                }
                Some(plan) if has_same_server && plan.must_interrupt.contains(&service) => {
                    findings.push(Finding::NotCarriedOut(service));
                }
                Some(_) | None => {}
            }
        }
        findings
    }

    /// Checks that an accepted move or drain has taken the addresses along.
    pub(super) fn check_location(&self, event: Event, result: &ActionResult) -> Vec<Finding> {
        let mut findings = Vec::new();
        if result.plan.is_none() || result.finding.is_some() {
            return findings;
        }
        for (service, node) in self.locations() {
            let is_wrong = match event {
                Event::Command(Command::Move(moved, destination)) => moved == service && node != destination,
                Event::Command(Command::Drain(drained)) => node == drained,
                _ => false,
            };
            if is_wrong {
                findings.push(Finding::NotCarriedOut(service));
            }
        }
        findings
    }

    pub(super) fn check_boots(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (node, pid) in &self.boots {
            if !self.model.may_lose_power(*node) && self.node(*node).pid() != Some(*pid) {
                findings.push(Finding::SwitchedOff { node: *node });
            }
        }
        findings
    }

    /// A status is wrong if it stays wrong. That counts once for each fault.
    pub(super) fn check_status(&mut self) -> Vec<Finding> {
        if self.has_wrong_status {
            return Vec::new();
        }
        let deadline = Instant::now() + STATUS_DELAY;
        let mut errors = self.status_errors();
        while !errors.is_empty() && Instant::now() < deadline {
            sleep(STATUS_INTERVAL);
            let current_errors = self.status_errors();
            errors.retain(|error| current_errors.contains(error));
        }
        errors.truncate(1);
        self.has_wrong_status = !errors.is_empty();
        errors
    }

    fn status_errors(&self) -> Vec<Finding> {
        let mut down = self.model.setup.services();
        down.retain(|service| {
            matches!(self.model.expectation(*service), Expectation::Answers(_))
                && self.response(*service) == Response::None
        });
        let locations = self.locations();
        let mut errors = Vec::new();
        for node in self.model.healthy_nodes() {
            errors.extend(status::errors(&self.status(self.node(node)), node, &self.model, &locations, &down));
        }
        errors
    }

    /// Does what the manual asks for after a repair. Without an override, the status must then be healthy.
    pub(super) fn finish_repair(&mut self) -> Vec<Finding> {
        let node = self.login_node();
        let mut findings = Vec::new();
        if self.status(node)["rollout"]["refused"].is_object() {
            findings.extend(self.push_again(node));
            self.reported.clear();
            findings.extend(self.await_expectations(Event::Repair));
        }
        self.trust_fencing();
        self.operator.run(node, "hafen cleanup --all; hafen fence check; hafen ack --all", Patience::UntilDone);
        self.model.failure_counts.clear();
        // A node that is lost before it has probed again may run anything.
        sleep(PROBE_TIME);
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        while self.model.is_untouched() && self.reported.is_empty() {
            let status = self.status(node);
            let is_rolled_back = !status["rollout"]["tip"].is_null();
            if status["health"] == "Healthy" || is_rolled_back || !self.check_boots().is_empty() {
                break;
            }
            if Instant::now() > deadline {
                findings.push(Finding::NotHealthy { summary: status["summary"].to_string() });
                break;
            }
            sleep(STATUS_INTERVAL);
        }
        findings
    }

    pub(super) fn check_rows(&self) -> Option<Finding> {
        let writer = self.clients.writer.as_ref()?;
        if !self.model.is_served(Service::Orders) || self.reported.contains(&Service::Orders) {
            return None;
        }
        let count = writer.lost_rows();
        (count > 0).then(|| Finding::LostWrite { what: format!("the database lacks {count} acknowledged rows") })
    }

    /// A node may lag, so a write is lost only if it stays missing.
    pub(super) fn check_requests_exist(&self) -> Option<Finding> {
        let deadline = Instant::now() + REST_TIMEOUT;
        while self.model.has_quorum() {
            let (node, status) = (self.login_node(), self.status(self.login_node()));
            if status["leader"].is_null() {
                break;
            }
            let what = self.operator.writes.missing_on(node, &status).into_iter().next()?;
            if Instant::now() > deadline {
                return Some(Finding::LostWrite { what });
            }
            sleep(STATUS_INTERVAL);
        }
        None
    }

    /// From now on, what clients see is due to the next event.
    pub(super) fn begin_next_period(&mut self) {
        self.judged_until = Instant::now();
        self.served.clear();
        for (service, definition) in &self.model.definitions {
            if matches!(self.response(*service), Response::Version(_)) {
                self.served.insert(*service, self.clients.server(*service, *definition));
            }
        }
        self.boots.clear();
        for node in (0..self.model.setup.shape.node_count()).filter(|node| !self.model.may_lose_power(*node)) {
            self.boots.extend(self.node(node).pid().map(|pid| (node, pid)));
        }
    }
}
