//! What the manual lets an operator expect, from the events alone: which events make sense, which services must answer
//! and how soon, and which may be interrupted. It never asks hafen.

use super::case::{Extra, Setup, Shape};
use super::event::{Command, Edit, Event, LastingFault, Service};
use super::schedule::DeviceFault;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

// The times of docs/safety.md, in seconds.
const RECOVERY_WITH_DEVICES: u64 = 15;
const RECOVERY_WITH_WATCHDOGS: u64 = 30;
const RECOVERY_IN_PAIR: u64 = 40;
const RECOVERY_IF_STATELESS: u64 = 10;
const EXTRA_TIME_IF_SLOW: u64 = 20;
const EXTRA_TIME_FOR_NEW_LINK: u64 = 30;
const MAX_RETRY_PAUSE: u64 = 30;
// The time to stop and start a service, which those leave out.
const RESTART_TIME: u64 = 6;
const DATABASE_RESTART_TIME: u64 = 20;
/// The manual states no time for a request or a repair. This covers a boot, a copy of a database and a rolling update.
const WORK_TIME: u64 = 45;
/// It also covers a hanging agent, and a fencing attempt with slow devices.
const RECOVERY_AFTER_STORM: u64 = 120;

/// Fewer than most clusters have nodes, so that a further backend is a violation.
pub const BACKEND_COUNT: usize = 2;

/// The variable parts of a service's manifests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Definition {
    /// The service names it in each answer.
    pub version: u64,
    pub rename_count: u64,
    pub has_second_address: bool,
}

pub type Definitions = BTreeMap<Service, Definition>;
/// The node that has the address of each service.
pub type Locations = BTreeMap<Service, usize>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expectation {
    Answers(Definition),
    Silent,
    /// A row of "Where safety wins" applies, no node is left, or the operator has taken the service over.
    Excused,
}

#[derive(Debug, Clone)]
pub struct Model {
    pub setup: Setup,
    pub definitions: Definitions,
    previous_definitions: Option<Definitions>,
    /// A commit on the git server that the cluster has refused.
    pub refused_definitions: Option<Definitions>,
    /// The cluster refuses these from now on.
    rolled_back_definitions: Vec<Definitions>,
    commit_count: u64,
    pub stopped: Option<Service>,
    pub in_maintenance: Option<Service>,
    pub drained: Option<usize>,
    pub fault: Option<LastingFault>,
    pub events_since_fault: Vec<Event>,
    /// What the refused commit has changed, when the lost node was back or confirmed off.
    late_changes: BTreeSet<Service>,
    /// They ran on the lost node, or it has never probed them.
    awaiting_fencing: BTreeSet<Service>,
    /// A plan has said that the backends are not updated, because the lost node may run all but one of them.
    pub has_waiting_update: bool,
    /// The only copy of the database that is known to be current may be on the faulty node.
    lacks_replica: bool,
    /// The failures since the last cleanup.
    pub failure_counts: BTreeMap<Service, usize>,
}

impl Model {
    pub fn new(setup: Setup) -> Self {
        let mut definitions =
            Definitions::from_iter(setup.services().into_iter().map(|it| (it, Definition::default())));
        definitions.remove(&Service::Wiki);
        Self {
            setup,
            definitions,
            previous_definitions: None,
            refused_definitions: None,
            rolled_back_definitions: Vec::new(),
            commit_count: 0,
            stopped: None,
            in_maintenance: None,
            drained: None,
            fault: None,
            events_since_fault: Vec::new(),
            late_changes: BTreeSet::new(),
            awaiting_fencing: BTreeSet::new(),
            has_waiting_update: false,
            lacks_replica: false,
            failure_counts: BTreeMap::new(),
        }
    }

    /// Whether the lasting fault may cost this node its services or its power.
    pub fn is_faulty(&self, node: usize) -> bool {
        match self.fault {
            Some(LastingFault::LinkCut(..)) => self.setup.shape == Shape::Pair,
            Some(LastingFault::SlowDisk(_)) | None => false,
            Some(
                LastingFault::PowerCut(faulty)
                | LastingFault::DiesWithDevices(faulty, _)
                | LastingFault::Frozen(faulty)
                | LastingFault::Isolated(faulty)
                | LastingFault::CablePulled(faulty)
                | LastingFault::DaemonStopped(faulty),
            ) => node == faulty,
        }
    }

    pub fn may_lose_power(&self, node: usize) -> bool {
        self.is_faulty(node)
            && !matches!(self.fault, Some(LastingFault::CablePulled(_) | LastingFault::DaemonStopped(_)))
    }

    /// How many processes of `Holder` a service must have on the healthy nodes. None if that is open.
    pub fn process_count(&self, service: Service) -> Option<usize> {
        match (self.expectation(service), service) {
            (Expectation::Silent, _) => Some(0),
            _ if self.fault.is_some() => None,
            (Expectation::Answers(_), Service::Dir) => Some(self.usable_nodes(service).len()),
            (Expectation::Answers(_), Service::Shop) => Some(self.usable_nodes(service).len().min(BACKEND_COUNT)),
            _ => None,
        }
    }

    /// The next event that ends the fault or an override.
    pub fn next_step_back(&self) -> Option<Event> {
        if self.fault.is_some() {
            return Some(Event::Repair);
        }
        let end_of_maintenance = self.in_maintenance.map(Command::EndMaintenance);
        end_of_maintenance
            .or(self.drained.map(Command::Undrain))
            .or(self.stopped.map(Command::Start))
            .map(Event::Command)
    }

    pub fn healthy_nodes(&self) -> Vec<usize> {
        (0..self.setup.shape.node_count()).filter(|node| !self.is_faulty(*node)).collect()
    }

    fn usable_nodes(&self, service: Service) -> Vec<usize> {
        self.setup
            .eligible_nodes(service)
            .filter(|node| !self.is_faulty(*node) && self.drained != Some(*node))
            .collect()
    }

    /// Whether a node has left the cluster, whatever its fencing does.
    pub fn has_lost_node(&self) -> bool {
        match self.fault {
            Some(LastingFault::CablePulled(_) | LastingFault::LinkCut(..) | LastingFault::SlowDisk(_)) | None => false,
            Some(
                LastingFault::PowerCut(_)
                | LastingFault::DiesWithDevices(..)
                | LastingFault::Frozen(_)
                | LastingFault::Isolated(_)
                | LastingFault::DaemonStopped(_),
            ) => true,
        }
    }

    /// The node that has died with its devices.
    pub fn dead_node(&self) -> Option<usize> {
        let Some(LastingFault::DiesWithDevices(node, _)) = self.fault else { return None };
        Some(node)
    }

    pub fn is_confirmed_off(&self, node: usize) -> bool {
        self.events_since_fault.contains(&Event::Command(Command::ConfirmOff(node)))
    }

    /// The lost node whose boot only an operator can end.
    pub fn unfenceable_node(&self) -> Option<usize> {
        self.dead_node().filter(|node| !self.is_confirmed_off(*node) && !self.setup.shape.has_watchdogs())
    }

    pub fn has_quorum(&self) -> bool {
        self.setup.shape != Shape::Pair || (self.unfenceable_node().is_none() && !self.healthy_nodes().is_empty())
    }

    /// Whether the database has a replica that can take over.
    pub fn has_replica(&self) -> bool {
        self.is_served(Service::Orders)
            && self.usable_nodes(Service::Orders).len() == 2
            && self.fault != Some(LastingFault::LinkCut(0, 1))
    }

    pub fn expectation(&self, service: Service) -> Expectation {
        if self.is_excused(service) || service.dependency().is_some_and(|dependency| self.is_excused(dependency)) {
            return Expectation::Excused;
        }
        let is_stopped = self.stopped.is_some() && [Some(service), service.dependency()].contains(&self.stopped);
        match self.definitions.get(&service) {
            Some(definition) if !is_stopped => Expectation::Answers(*definition),
            Some(_) | None => Expectation::Silent,
        }
    }

    fn is_excused(&self, service: Service) -> bool {
        if self.in_maintenance == Some(service) || (service == Service::Orders && self.lacks_replica) {
            return true;
        }
        // Either node of a pair may win a tie, also a drained one.
        if self.healthy_nodes().is_empty() {
            return self.drained.is_some();
        }
        let has_roles = matches!(service, Service::Dir | Service::Orders);
        self.usable_nodes(service).is_empty()
            || (self.unfenceable_node().is_some() && self.awaiting_fencing.contains(&service))
            || (has_roles && !self.has_quorum())
    }

    pub fn is_served(&self, service: Service) -> bool {
        matches!(self.expectation(service), Expectation::Answers(_))
    }

    /// Whether an event can happen now, and whether a careful operator would cause it.
    pub fn is_possible(&self, event: Event, locations: &Locations) -> bool {
        let is_healthy = |node: usize| self.healthy_nodes().contains(&node);
        match event {
            Event::Repair => self.fault.is_some(),
            Event::Command(Command::ConfirmOff(node)) => self.unfenceable_node() == Some(node),
            _ if !self.has_quorum() => false,
            Event::Commit(edit) => {
                self.refused_definitions.is_none()
                    && self.can_commit(edit)
                    && !self.rolled_back_definitions.contains(&self.definitions_after(edit))
            }
            Event::Command(command) => self.can_run(command, locations),
            Event::Reboot(node) => self.fault.is_none() && is_healthy(node) && self.can_spare(node),
            Event::RestartDaemon(node) | Event::KillDaemon(node) => is_healthy(node),
            Event::Pause(node) => self.fault.is_none() && is_healthy(node),
            Event::Crash(service) | Event::RemoveAddress(service) => self.can_restart(service),
            Event::DependencyAway(service) => service == Service::Web && self.can_restart(service),
            Event::Fault(fault) => self.fault.is_none() && self.can_happen(fault),
            Event::Replace(node) => {
                let is_dead = self.dead_node() == Some(node);
                let has_data_elsewhere = !self.setup.has(Extra::PostgreSql) || self.is_served(Service::Orders);
                is_dead && self.unfenceable_node().is_none() && has_data_elsewhere && self.refused_definitions.is_none()
            }
            Event::Storm(_) => self.is_untouched(),
        }
    }

    /// Whether there is neither a fault nor an override.
    pub fn is_untouched(&self) -> bool {
        self.next_step_back().is_none()
    }

    fn can_happen(&self, fault: LastingFault) -> bool {
        let node_count = self.setup.shape.node_count();
        match fault {
            // In a pair, that is the same as a cut link.
            LastingFault::Isolated(node) => node < node_count && self.setup.shape != Shape::Pair,
            LastingFault::DaemonStopped(node) => node < node_count && self.can_spare(node),
            // The times of the manual assume devices that answer.
            LastingFault::DiesWithDevices(_, DeviceFault::Hangs) if self.setup.shape.has_watchdogs() => false,
            LastingFault::PowerCut(node)
            | LastingFault::DiesWithDevices(node, _)
            | LastingFault::Frozen(node)
            | LastingFault::CablePulled(node)
            | LastingFault::LinkCut(_, node)
            | LastingFault::SlowDisk(node) => node < node_count,
        }
    }

    /// Whether all services can do without a node.
    fn can_spare(&self, node: usize) -> bool {
        if self.in_maintenance.is_some() || (node < 2 && self.setup.has(Extra::PostgreSql) && !self.has_replica()) {
            return false;
        }
        let mut services = self.definitions.keys();
        services.all(|service| self.usable_nodes(*service).iter().any(|other| *other != node))
    }

    fn can_restart(&self, service: Service) -> bool {
        // A rolling update waits while it would stop the last backend.
        self.is_served(service) && (service != Service::Shop || self.usable_nodes(service).len() > 1)
    }

    fn can_commit(&self, edit: Edit) -> bool {
        match edit {
            Edit::Add(service) => self.setup.services().contains(&service) && !self.definitions.contains_key(&service),
            Edit::Remove(service) => {
                matches!(service, Service::Mail | Service::Wiki | Service::Front) && self.is_served(service)
            }
            Edit::Change(service) => service != Service::Orders && self.can_restart(service),
            Edit::Rename(service) | Edit::ChangeAddress(service) => !service.is_clone() && self.is_served(service),
            Edit::Revert => self.previous_definitions.is_some() && self.can_restart_all(),
        }
    }

    fn can_restart_all(&self) -> bool {
        self.definitions.keys().all(|service| self.can_restart(*service))
    }

    fn can_run(&self, command: Command, locations: &Locations) -> bool {
        match command {
            Command::Drain(node) => {
                self.drained.is_none() && self.healthy_nodes().contains(&node) && self.can_spare(node)
            }
            Command::Undrain(node) => self.drained == Some(node),
            Command::Move(service, node) => {
                self.is_served(service)
                    && self.usable_nodes(service).contains(&node)
                    && locations.get(&service) != Some(&node)
                    && (service != Service::Orders || self.has_replica())
            }
            Command::Stop(service) => self.stopped.is_none() && self.is_served(service),
            Command::Start(service) => {
                self.stopped == Some(service) && self.expectation(service) == Expectation::Silent
            }
            Command::Restart(service) => self.can_restart(service),
            Command::Cleanup(service) => self.is_served(service),
            Command::BeginMaintenance(service) => {
                self.in_maintenance.is_none()
                    && !service.is_clone()
                    && service != Service::Mail
                    && self.is_served(service)
            }
            Command::EndMaintenance(service) => self.in_maintenance == Some(service),
            Command::ConfirmOff(node) => self.unfenceable_node() == Some(node),
            Command::Rollback => self.refused_definitions.is_none() && self.can_commit(Edit::Revert),
        }
    }

    pub fn definitions_after(&self, edit: Edit) -> Definitions {
        let mut definitions = self.definitions.clone();
        let number = self.commit_count + 1;
        match edit {
            Edit::Add(service) => _ = definitions.insert(service, Definition::default()),
            Edit::Remove(service) => _ = definitions.remove(&service),
            Edit::Change(service) => definitions.entry(service).or_default().version = number,
            Edit::Rename(service) => definitions.entry(service).or_default().rename_count += 1,
            Edit::ChangeAddress(service) => definitions.entry(service).or_default().has_second_address ^= true,
            Edit::Revert => definitions = self.previous_definitions.clone().unwrap_or(definitions),
        }
        definitions
    }

    /// Whether hafen may refuse these definitions, because a lost node may have one of their new addresses.
    pub fn may_refuse(&self, definitions: &Definitions) -> bool {
        let has_new_address = |(service, next): (&Service, &Definition)| {
            self.definitions.get(service).is_some_and(|it| it.has_second_address != next.has_second_address)
        };
        self.unfenceable_node().is_some() && definitions.iter().any(has_new_address)
    }

    pub fn roll_back(&mut self, definitions: Definitions) {
        self.rolled_back_definitions.push(self.definitions.clone());
        self.deploy(definitions);
    }

    pub fn deploy(&mut self, definitions: Definitions) {
        let new_services = definitions.keys().filter(|service| !self.definitions.contains_key(service));
        self.awaiting_fencing.extend(new_services);
        self.commit_count += 1;
        self.previous_definitions = Some(std::mem::replace(&mut self.definitions, definitions));
    }

    fn deploy_refused_commit(&mut self) {
        self.late_changes.clear();
        let Some(definitions) = self.refused_definitions.take() else { return };
        let is_changed = |service: &Service| definitions.get(service) != self.definitions.get(service);
        self.late_changes = Service::ALL.into_iter().filter(is_changed).collect();
        self.deploy(definitions);
    }

    /// Takes note of an event that has happened, apart from what it has deployed.
    pub fn apply(&mut self, event: Event, locations: &Locations) {
        self.events_since_fault.push(event);
        match event {
            Event::Command(Command::Drain(node)) => self.drained = Some(node),
            Event::Command(Command::Undrain(_)) => self.drained = None,
            Event::Command(Command::Stop(service)) => self.stopped = Some(service),
            Event::Command(Command::Start(_)) => self.stopped = None,
            Event::Command(Command::BeginMaintenance(service)) => self.in_maintenance = Some(service),
            Event::Command(Command::EndMaintenance(_)) => self.in_maintenance = None,
            Event::Command(Command::Cleanup(service)) => _ = self.failure_counts.remove(&service),
            Event::Crash(service) => *self.failure_counts.entry(service).or_default() += 1,
            Event::DependencyAway(service) => *self.failure_counts.entry(service).or_default() += 2,
            Event::Fault(fault) => self.begin_fault(fault, locations),
            Event::Repair | Event::Replace(_) => {
                self.deploy_refused_commit();
                self.fault = None;
                self.lacks_replica = false;
            }
            Event::Command(Command::ConfirmOff(_)) => self.deploy_refused_commit(),
            Event::Commit(_)
            | Event::Command(Command::Move(..) | Command::Restart(_) | Command::Rollback)
            | Event::Reboot(_)
            | Event::Storm(_)
            | Event::RestartDaemon(_)
            | Event::KillDaemon(_)
            | Event::Pause(_)
            | Event::RemoveAddress(_) => {}
        }
    }

    fn begin_fault(&mut self, fault: LastingFault, locations: &Locations) {
        let had_replica = self.has_replica();
        self.fault = Some(fault);
        self.events_since_fault.clear();
        self.late_changes.clear();
        self.awaiting_fencing = self.services_on(locations, |node| self.is_faulty(node));
        // The address of a stateless service has a lifetime, except in a maintenance.
        if self.in_maintenance != Some(Service::Front) {
            self.awaiting_fencing.remove(&Service::Front);
        }
        let may_lose_primary = locations.get(&Service::Orders).is_none_or(|node| self.is_faulty(*node));
        // After a long tie, the primary of a pair may have kept writing.
        self.lacks_replica = may_lose_primary && (!had_replica || !self.has_quorum());
    }

    fn services_on(&self, locations: &Locations, is_node: impl Fn(usize) -> bool) -> BTreeSet<Service> {
        locations.iter().filter(|(_, node)| is_node(**node)).map(|(service, _)| *service).collect()
    }

    /// The services that an event may interrupt, apart from those that its plan names. Ask before and after the event.
    pub fn may_interrupt(&self, event: Event, locations: &Locations) -> BTreeSet<Service> {
        let mut services = self.services_on(locations, |node| self.is_faulty(node));
        match event {
            Event::Crash(service)
            | Event::RemoveAddress(service)
            | Event::DependencyAway(service)
            | Event::Command(Command::Stop(service)) => _ = services.insert(service),
            Event::Reboot(rebooted) => services.extend(self.services_on(locations, |node| node == rebooted)),
            // Clients wait until HAProxy has given a backend up, or the primary its replica.
            Event::Pause(_) => _ = services.insert(Service::Shop),
            Event::Fault(fault) => {
                services.insert(Service::Shop);
                if fault == LastingFault::LinkCut(0, 1) || self.is_faulty(0) || self.is_faulty(1) {
                    services.insert(Service::Orders);
                }
            }
            Event::Storm(_) => services.extend(Service::ALL),
            Event::Command(Command::ConfirmOff(_)) | Event::Repair | Event::Replace(_) => {
                services.extend(&self.late_changes);
            }
            Event::Commit(_) | Event::Command(_) | Event::RestartDaemon(_) | Event::KillDaemon(_) => {}
        }
        services.extend(Service::ALL.into_iter().filter(|it| self.expectation(*it) == Expectation::Excused));
        if services.contains(&Service::Web) {
            services.insert(Service::Mail);
        }
        services
    }

    /// How soon after the latest event a service must be as expected.
    pub fn time_limit(&self, event: Event, service: Service) -> Duration {
        let mut seconds = match event {
            Event::Storm(_) => RECOVERY_AFTER_STORM,
            Event::Commit(_) | Event::Command(_) | Event::Reboot(_) | Event::Repair | Event::Replace(_) => WORK_TIME,
            Event::Fault(_) if service == Service::Front && self.has_lost_node() => RECOVERY_IF_STATELESS,
            Event::Fault(_) if self.setup.shape == Shape::Pair => RECOVERY_IN_PAIR,
            Event::Fault(_) if self.setup.shape.has_watchdogs() => RECOVERY_WITH_WATCHDOGS,
            Event::Fault(_)
            | Event::RestartDaemon(_)
            | Event::KillDaemon(_)
            | Event::Pause(_)
            | Event::Crash(_)
            | Event::RemoveAddress(_)
            | Event::DependencyAway(_) => RECOVERY_WITH_DEVICES,
        };
        seconds += if service == Service::Orders { DATABASE_RESTART_TIME } else { RESTART_TIME };
        if matches!(self.fault, Some(LastingFault::SlowDisk(_) | LastingFault::LinkCut(..))) {
            seconds += EXTRA_TIME_IF_SLOW;
        }
        if matches!(event, Event::Fault(LastingFault::CablePulled(_))) {
            seconds += EXTRA_TIME_FOR_NEW_LINK;
        }
        let has_failed_often = |service| self.failure_counts.get(&service).is_some_and(|count| *count > 1);
        if has_failed_often(service) || service.dependency().is_some_and(has_failed_often) {
            seconds += MAX_RETRY_PAUSE;
        }
        Duration::from_secs(seconds)
    }
}
