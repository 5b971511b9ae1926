//! Carries out the events of an episode, and tells the model what has happened.

use super::Episode;
use crate::chaos::case::Extra;
use crate::chaos::event::{Command, Edit, Event, LastingFault, Service, node_name};
use crate::chaos::machines;
use crate::chaos::manifests;
use crate::chaos::model::{Definitions, Locations};
use crate::chaos::operator::{Patience, Plan, Reply};
use crate::chaos::schedule::{AgentAction, AgentFault, Fault, storm};
use crate::chaos::status;
use crate::chaos::violation::Finding;
use crate::chaos::writes::WriteOutcome;
use crate::lab::Node;
use hafen_sim::rng::Rng;
use std::thread::sleep;
use std::time::{Duration, Instant};

const SECOND_TRY_DELAY: Duration = Duration::from_secs(5);
/// The manual promises that a pause of up to 2.5 s stops nothing, and that a stateless address survives about 2 s.
const PAUSE: Duration = Duration::from_millis(1_500);
const DEPENDENCY_OUTAGE: Duration = Duration::from_secs(12);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(75);
/// The time between two requests during a storm.
const REQUEST_PAUSE: Duration = Duration::from_secs(2);
/// hafen repeats a failed fencing within this time, unless it does not need the node to be off.
const FENCING_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// No address moves to a node whose link has returned less than this ago.
const LINK_STABLE_AFTER: Duration = Duration::from_secs(30);
const RETURN_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct ActionResult {
    /// Only for a request that was not refused.
    pub plan: Option<Plan>,
    pub finding: Option<Finding>,
}

impl<'c> Episode<'c> {
    pub(super) fn carry_out(&mut self, event: Event, locations: &Locations) -> ActionResult {
        let mut result = ActionResult::default();
        match event {
            Event::Commit(edit) => return self.commit(edit, locations),
            Event::Command(command) => return self.run_command(command, locations),
            Event::Reboot(node) => result.finding = self.reboot(node),
            Event::RestartDaemon(node) => result.finding = self.run_on(self.node(node), "systemctl restart hafen"),
            Event::KillDaemon(node) => self.faults.inject_for(&[Fault::KillDaemon { node }], Duration::from_secs(2)),
            Event::Pause(node) => self.faults.inject_for(&[Fault::Freeze { node }], PAUSE),
            Event::Crash(service) => self.faults.inject_for(&[Fault::KillService { service }], Duration::ZERO),
            Event::RemoveAddress(service) => {
                self.faults.inject_for(&[Fault::RemoveAddress { service }], Duration::ZERO)
            }
            Event::DependencyAway(service) => {
                let failing_start = Fault::Agent { service, action: AgentAction::Start, behaviour: AgentFault::Fails };
                self.faults.inject_for(&[failing_start, Fault::KillService { service }], DEPENDENCY_OUTAGE);
            }
            Event::Fault(fault) => result.finding = self.begin_fault(fault),
            Event::Repair => self.repair(),
            Event::Replace(node) => result.finding = self.replace(node),
            Event::Storm(seed) => result.finding = self.work_through_storm(seed),
        }
        self.model.apply(event, locations);
        result
    }

    fn commit(&mut self, edit: Edit, locations: &Locations) -> ActionResult {
        let (node, definitions) = (self.login_node(), self.model.definitions_after(edit));
        let mut plan = Plan::default();
        let (outcome, finding) = send_twice(self.model.may_refuse(&definitions), || {
            plan = self.operator.plan_commit(node, &definitions);
            self.operator.commit(node, &definitions, Patience::UntilDone)
        });
        if outcome == WriteOutcome::Refused {
            self.model.refused_definitions = self.model.setup.has(Extra::Source).then_some(definitions);
            return ActionResult { plan: None, finding };
        }
        self.model.deploy(definitions);
        self.model.apply(Event::Commit(edit), locations);
        ActionResult { plan: Some(plan), finding }
    }

    fn run_command(&mut self, command: Command, locations: &Locations) -> ActionResult {
        let (node, definitions) = (self.login_node(), self.model.definitions.clone());
        let has_lost_node = self.model.unfenceable_node().is_some();
        // Its success would mean that nothing of the service runs, which nobody knows of the lost node.
        let cannot_finish = has_lost_node && matches!(command, Command::Stop(service) if service.is_clone());
        let patience = if cannot_finish { Patience::UntilAccepted } else { Patience::UntilDone };
        let may_refuse = command == Command::Rollback && self.may_refuse_rollback(node);
        let mut plan = Plan::default();
        let (outcome, finding) = send_twice(may_refuse, || {
            plan = self.operator.plan_command(node, command, &definitions);
            self.operator.command(node, command, &definitions, patience)
        });
        if outcome == WriteOutcome::Refused {
            return ActionResult { plan: None, finding };
        }
        if command == Command::Rollback {
            let definitions = self.deployed_definitions(node).unwrap_or(definitions);
            self.model.roll_back(definitions);
        }
        self.model.apply(Event::Command(command), locations);
        ActionResult { plan: Some(plan), finding }
    }

    /// Only hafen knows which revision it has confirmed, and the deployed one leaves nothing to roll back.
    fn may_refuse_rollback(&self, node: Node<'_>) -> bool {
        let status = self.status(node);
        let last_good = &status["lastGood"]["revision"];
        let definitions = last_good.as_str().and_then(|revision| self.operator.history.get(revision));
        *last_good == status["target"]["revision"] || definitions.is_none_or(|it| self.model.may_refuse(it))
    }

    pub(super) fn deployed_definitions(&self, node: Node<'_>) -> Option<Definitions> {
        self.operator.history.get(self.status(node)["target"]["revision"].as_str()?).cloned()
    }

    pub(super) fn run_on(&self, node: Node<'_>, script: &str) -> Option<Finding> {
        let output = self.operator.run(node, script, Patience::UntilDone);
        (!output.success()).then(|| Finding::Failed { text: format!("{script}: {}", output.stdout) })
    }

    /// Stands for `hafen fence test` of each level, which would reboot the nodes.
    pub(super) fn trust_fencing(&self) {
        let level_count = manifests::fencing_levels(self.model.setup.shape).len();
        for node in self.lab.nodes() {
            for level in 1..=level_count {
                self.login_node().sh(&format!("hafen fence trust {} --level {level} --reason tested", node.name()));
            }
        }
    }

    fn reboot(&mut self, index: usize) -> Option<Finding> {
        let node = self.node(index);
        // The lab's machines cannot restart by themselves.
        node.sh("systemctl poweroff --no-block");
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        let boot = node.pid();
        while node.pid() == boot && node.is_on() && Instant::now() < deadline {
            sleep(Duration::from_millis(50));
        }
        let finding = (Instant::now() >= deadline).then(|| Finding::TimedOut { text: "the shutdown".to_owned() });
        node.off();
        self.boot_and_await_join(index);
        finding
    }

    fn begin_fault(&mut self, fault: LastingFault) -> Option<Finding> {
        let fault = match fault {
            LastingFault::PowerCut(node) => Fault::PowerCut { node },
            LastingFault::DiesWithDevices(node, behaviour) => Fault::DiesWithDevices { node, behaviour },
            LastingFault::Frozen(node) => Fault::Freeze { node },
            LastingFault::Isolated(node) => Fault::Isolate { node },
            LastingFault::CablePulled(node) => Fault::PullCable { node },
            LastingFault::LinkCut(a, b) => Fault::CutPair { a, b },
            LastingFault::SlowDisk(node) => Fault::SlowDisk { node },
            LastingFault::DaemonStopped(node) => return self.run_on(self.node(node), "systemctl stop hafen"),
        };
        self.faults.begin(fault, None);
        None
    }

    /// Repairs the devices of a dead node, and lets hafen use them before that node boots.
    fn repair_devices(&self, node: usize) {
        self.lab.set_outlet_mode(&node_name(node), None);
        let deadline = Instant::now() + FENCING_RETRY_TIMEOUT;
        while !status::has_finished_fencing(&self.status(self.login_node())) && Instant::now() < deadline {
            sleep(Duration::from_millis(500));
        }
    }

    fn repair(&mut self) {
        match self.model.dead_node() {
            Some(node) if self.model.is_confirmed_off(node) => self.boot_and_await_join(node),
            Some(node) => self.repair_devices(node),
            None => {}
        }
        self.end_faults();
        if matches!(self.model.fault, Some(LastingFault::CablePulled(_))) {
            sleep(LINK_STABLE_AFTER);
        }
    }

    /// Nothing may switch a node off that has joined again.
    fn boot_and_await_join(&mut self, index: usize) {
        let node = self.node(index);
        node.on();
        self.boots.extend(node.pid().map(|pid| (index, pid)));
        let deadline = Instant::now() + RETURN_TIMEOUT;
        while node.is_on() && !self.is_online(node) && Instant::now() < deadline {
            sleep(Duration::from_millis(500));
        }
    }

    fn is_online(&self, node: Node<'_>) -> bool {
        self.cluster.online_nodes(self.login_node().name()).iter().any(|name| name == node.name())
    }

    fn end_faults(&mut self) {
        self.faults.end_all();
        self.reported.clear();
        self.has_wrong_status = false;
    }

    /// Follows "Replace a node" of docs/nodes.md.
    fn replace(&mut self, index: usize) -> Option<Finding> {
        let (node, login_node) = (self.node(index), self.login_node());
        self.repair_devices(index);
        node.off();
        machines::replace(self.lab, node);
        let token = login_node.sh("hafen token").stdout;
        let (name, addresses) = (node.name(), node.addresses());
        let join = format!("echo '{}' | hafen join - --name {name} --addresses {addresses}", token.trim());
        let mut finding = self.run_on(node, &join);
        self.end_faults();
        self.boot_and_await_join(index);
        if self.model.setup.has(Extra::PostgreSql) {
            finding = finding.or(self.run_on(login_node, "hafen secret rekey"));
            finding = finding.or(self.push_again(login_node));
        }
        finding
    }

    /// Commits the manifests that the cluster should have.
    pub(super) fn push_again(&mut self, node: Node<'_>) -> Option<Finding> {
        let definitions = self.model.definitions.clone();
        send_twice(false, || self.operator.commit(node, &definitions, Patience::UntilDone)).1
    }

    /// The manual promises only safety and a recovery afterwards, so no answer to a request is wrong.
    fn work_through_storm(&mut self, seed: u64) -> Option<Finding> {
        let mut rng = Rng::new(seed);
        let services = Vec::from_iter(self.model.definitions.keys().copied());
        let planned_faults = storm(&mut rng, self.model.setup.shape.node_count(), &services);
        let Self { lab, faults, operator, model, .. } = self;
        std::thread::scope(|scope| {
            let fault_thread = scope.spawn(|| faults.run(&planned_faults));
            while !fault_thread.is_finished() {
                let (node, service) = (*rng.pick(&lab.nodes()), *rng.pick(&services));
                let other_node = rng.index_below(lab.nodes().len());
                let command = match rng.index_below(20) {
                    0..=6 => None,
                    7..=9 => Some(Command::Drain(other_node)),
                    10..=13 => Some(Command::Undrain(other_node)),
                    // A primary that is lost in maintenance needs an operator who accepts a loss.
                    14 if service != Service::Orders => Some(Command::BeginMaintenance(service)),
                    14..=16 => Some(Command::EndMaintenance(service)),
                    17..=18 => Some(Command::Move(service, other_node)),
                    _ => Some(Command::Cleanup(service)),
                };
                if let Some(command) = command {
                    operator.command(node, command, &model.definitions, Patience::UntilAccepted);
                } else {
                    if service != Service::Orders {
                        model.deploy(model.definitions_after(Edit::Change(service)));
                    }
                    operator.commit(node, &model.definitions, Patience::UntilAccepted);
                }
                sleep(REQUEST_PAUSE);
            }
        });
        self.boots.clear();
        self.await_return_of_all_nodes();
        let lost_write = self.check_requests_exist();
        self.undo_requests_of_storm(&services);
        let finding = self.push_again(self.login_node());
        lost_write.or(finding)
    }

    /// A fencing attempt from the storm may still switch a node off.
    fn await_return_of_all_nodes(&mut self) {
        let deadline = Instant::now() + RETURN_TIMEOUT;
        let node_count = self.lab.nodes().len();
        let mut calm_count = 0;
        while calm_count < 5 && Instant::now() < deadline {
            self.faults.end_all();
            sleep(Duration::from_secs(1));
            let node = self.login_node();
            let is_calm = status::has_finished_fencing(&self.status(node))
                && self.cluster.online_nodes(node.name()).len() == node_count;
            calm_count = if is_calm { calm_count + 1 } else { 0 };
        }
    }

    fn undo_requests_of_storm(&mut self, services: &[Service]) {
        let node = self.login_node();
        let undrains = (0..self.lab.nodes().len()).map(Command::Undrain);
        for command in undrains.chain(services.iter().map(|service| Command::EndMaintenance(*service))) {
            self.operator.command(node, command, &self.model.definitions, Patience::UntilAccepted);
        }
        // A stop that has failed blocks its service, as "Where safety wins" says.
        self.operator.run(node, "hafen cleanup --all", Patience::UntilDone);
        self.model.failure_counts.clear();
    }
}

/// Sends a request, and once more if it was refused without an excuse.
fn send_twice(may_refuse: bool, mut send: impl FnMut() -> Reply) -> (WriteOutcome, Option<Finding>) {
    let Reply { outcome, has_timed_out, text } = send();
    match outcome {
        WriteOutcome::Done => (outcome, None),
        WriteOutcome::Unknown if has_timed_out => (outcome, Some(Finding::TimedOut { text })),
        WriteOutcome::Unknown => (outcome, Some(Finding::Failed { text })),
        WriteOutcome::Refused if may_refuse => (outcome, None),
        WriteOutcome::Refused => {
            sleep(SECOND_TRY_DELAY);
            match send().outcome {
                WriteOutcome::Refused => (outcome, Some(Finding::Refused { text })),
                second_outcome => (second_outcome, Some(Finding::WorkedAtSecondTry { text })),
            }
        }
    }
}
