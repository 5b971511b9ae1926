//! One episode in the life of a cluster. Each event is carried out (`actions`), and then judged by what follows
//! (`checks`).

mod actions;
mod checks;

use super::case::{Case, Extra, Setup};
use super::clients::Clients;
use super::event::{Event, Service, node_name};
use super::faults::Faults;
use super::manifests;
use super::model::{Definition, Locations, Model};
use super::operator::{Operator, Patience};
use super::records::Records;
use super::report::Report;
use super::violation::{Finding, Violation};
use super::writes::WriteOutcome;
use crate::cluster::Cluster;
use crate::databases::{CREATE_SHOP, Writer};
use crate::lab::{Lab, Node};
use hafen_sim::rng::Rng;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Instant;

const MAX_STEPS_BACK: usize = 8;
/// The writer borrows it for as long as it runs.
static DATABASE_ADDRESS: LazyLock<String> =
    LazyLock::new(|| manifests::address(Service::Orders, Definition::default()));

pub struct Episode<'c> {
    cluster: &'c Cluster,
    lab: &'c Lab,
    model: Model,
    operator: Operator<'c>,
    faults: Faults<'c>,
    clients: Clients<'c>,
    records: Records,
    /// PID 1 of each node that must stay on.
    boots: BTreeMap<usize, i32>,
    /// The end of the previous event. What clients have seen since is due to the current one.
    judged_until: Instant,
    /// The services that answered then, each with its server.
    served: BTreeMap<Service, Option<String>>,
    /// The services with a violation that lasts. They are not judged again before the next repair.
    reported: BTreeSet<Service>,
    has_wrong_status: bool,
    /// Whether the next event must be a repair.
    needs_repair: bool,
    is_beyond_repair: bool,
    events: Vec<Event>,
    violations: Vec<Violation>,
}

impl<'c> Episode<'c> {
    /// Deploys the services in a cluster from [`super::install`], and starts the clients. Panics if that fails.
    pub fn begin(cluster: &'c Cluster, setup: &Setup) -> Self {
        let lab = &cluster.lab;
        let mut episode = Self {
            cluster,
            lab,
            model: Model::new(setup.clone()),
            operator: Operator::new(lab, setup.clone()),
            faults: Faults::new(lab),
            clients: Clients::new(lab),
            records: Records::new(lab.shared().join("chaos/records")),
            boots: BTreeMap::new(),
            judged_until: Instant::now(),
            served: BTreeMap::new(),
            reported: BTreeSet::new(),
            has_wrong_status: false,
            needs_repair: false,
            is_beyond_repair: false,
            events: Vec::new(),
            violations: Vec::new(),
        };
        episode.deploy_services();
        let mut findings = episode.await_expectations(Event::Repair);
        findings.extend(episode.await_rest());
        assert!(findings.is_empty(), "the first commit does not run: {findings:?}\n{}", episode.status_text());
        episode.begin_next_period();
        episode
    }

    fn deploy_services(&mut self) {
        let node = self.node(0);
        let definitions = self.model.definitions.clone();
        self.operator.write_manifests(&definitions);
        if self.model.setup.has(Extra::PostgreSql) {
            let command = format!("hafen new service postgresql --name orders --address {}/24", *DATABASE_ADDRESS);
            self.operator.run(node, &format!("{command} --nodes n1,n2"), Patience::UntilDone).ok();
        }
        let reply = self.operator.commit(node, &definitions, Patience::UntilDone);
        assert_eq!(reply.outcome, WriteOutcome::Done, "{}", reply.text);
        self.trust_fencing();
        self.operator.run(node, "hafen wait --for synced --timeout 70s", Patience::UntilDone).ok();
        if let Some(primary) = self.locations().get(&Service::Orders) {
            let psql = "cd /; runuser -u postgres -- psql -XqAt -v ON_ERROR_STOP=1";
            self.node(*primary).sh(&format!("{psql} <<'SQL'\n{CREATE_SHOP}\nSQL")).ok();
            self.clients.writer = Some(Writer::start(self.lab, "postgresql", &DATABASE_ADDRESS));
        }
    }

    /// The next event that makes sense. None if the episode cannot go on.
    pub fn next_event(&self, rng: &mut Rng) -> Option<Event> {
        if self.is_beyond_repair {
            return None;
        }
        if self.needs_repair {
            return Some(Event::Repair);
        }
        let locations = self.locations();
        Some(Event::random(rng, |event| self.model.is_possible(event, &locations)))
    }

    /// Lets an event happen, waits for its result, and returns the violations.
    pub fn play(&mut self, event: Event) -> &[Violation] {
        self.events.push(event);
        self.lab.note(&format!("event {}: {event}", self.events.len()));
        let address_observer = self.lab.watch_duplicate_addresses();
        let locations = self.locations();
        let mut may_interrupt = self.model.may_interrupt(event, &locations);
        let result = self.carry_out(event, &locations);
        may_interrupt.extend(self.model.may_interrupt(event, &locations));
        self.model.has_waiting_update |= result.plan.as_ref().is_some_and(|plan| plan.has_waiting_update);
        self.model.has_waiting_update &= self.model.unfenceable_node().is_some();

        let mut findings = Vec::from_iter(result.finding.clone());
        findings.extend(self.await_expectations(event));
        findings.extend(self.await_rest());
        findings.extend(self.check_planned_outages(event));
        findings.extend(self.check_deployed_revision());
        findings.extend(self.check_interruptions(&result, &may_interrupt));
        findings.extend(self.check_location(event, &result));
        findings.extend(self.check_processes_and_addresses());
        findings.extend(self.check_boots());
        findings.extend(self.check_status());
        if matches!(event, Event::Repair | Event::Replace(_) | Event::Storm(_)) {
            findings.extend(self.check_rows());
            findings.extend(self.finish_repair());
        }
        findings.extend(self.check_requests_exist());
        let duplicates = BTreeSet::from_iter(address_observer.finish().holders.into_iter().flatten());
        for evidence in duplicates.into_iter().chain(self.records.forbidden_starts()) {
            findings.push(Finding::RunsTwice { evidence });
        }
        self.begin_next_period();
        self.add_violations(event, findings)
    }

    fn add_violations(&mut self, event: Event, findings: Vec<Finding>) -> &[Violation] {
        let needs_repair = findings.iter().any(|finding| match finding {
            Finding::SwitchedOff { .. } | Finding::StaysDown(_) | Finding::NeverRests => true,
            Finding::NotCarriedOut(_) | Finding::Refused { .. } | Finding::Failed { .. } => self.model.fault.is_none(),
            _ => false,
        });
        self.is_beyond_repair |= needs_repair && self.needs_repair;
        self.needs_repair = needs_repair;
        if !findings.is_empty() {
            self.lab.note(&self.status_text());
        }
        let first_new = self.violations.len();
        for finding in findings {
            self.is_beyond_repair |= finding.check().is_about_safety();
            let violation = Violation { event_number: self.events.len(), event, finding };
            self.lab.note(&violation.to_string());
            self.violations.push(violation);
        }
        &self.violations[first_new..]
    }

    pub fn is_possible(&self, event: Event) -> bool {
        event == Event::Repair || self.model.is_possible(event, &self.locations())
    }

    /// Ends the fault and all overrides. Returns false if that is not possible.
    pub fn restore(&mut self) -> bool {
        // A refused command would be due again and again.
        for _ in 0..MAX_STEPS_BACK {
            let event = if self.needs_repair { Some(Event::Repair) } else { self.model.next_step_back() };
            match event {
                _ if self.is_beyond_repair => return false,
                None => return true,
                Some(event) => _ = self.play(event),
            }
        }
        false
    }

    /// Restores the cluster, and checks that the database has all rows.
    pub fn finish(mut self) -> Report {
        let mut findings = self.check_logs();
        if self.restore() {
            findings.extend(self.check_rows());
        }
        self.add_violations(self.events.last().copied().unwrap_or(Event::Repair), findings);
        let row_count = self.clients.writer.as_ref().map_or(0, Writer::count);
        Report::new(self.lab, Case { setup: self.model.setup, events: self.events }, self.violations, row_count)
    }

    fn node(&self, index: usize) -> Node<'c> {
        self.lab.node(&node_name(index))
    }

    /// The operator logs in to the healthy nodes in turn.
    fn login_node(&self) -> Node<'c> {
        let nodes = self.model.healthy_nodes();
        self.node(nodes.get(self.events.len() % nodes.len().max(1)).copied().unwrap_or_default())
    }

    fn status(&self, node: Node<'_>) -> Value {
        self.cluster.status(node.name()).unwrap_or_default()
    }

    fn status_text(&self) -> String {
        self.login_node().sh("hafen status 2>&1").stdout
    }

    fn definition(&self, service: Service) -> Definition {
        self.model.definitions.get(&service).copied().unwrap_or_default()
    }

    /// Where the addresses are, by the kernels of the nodes. A healthy node counts before a faulty one.
    pub fn locations(&self) -> Locations {
        let mut locations = Locations::new();
        for index in 0..self.model.setup.shape.node_count() {
            let addresses = self.node(index).local_addresses();
            for (service, definition) in &self.model.definitions {
                let is_better = !self.model.is_faulty(index) || !locations.contains_key(service);
                if is_better && addresses.contains(&manifests::address(*service, *definition)) {
                    locations.insert(*service, index);
                }
            }
        }
        locations
    }
}
