//! The operator: reads the plan, and then pushes or runs a command, without any option that overrides a check.

use super::case::{Extra, Setup};
use super::event::{Command, Service, node_name};
use super::manifests::{self, SOURCE_URL};
use super::model::Definitions;
use super::writes::{OverrideName, WriteOutcome, Writes};
use crate::lab::{Lab, Node, Output};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A cluster that follows a git server has judged a commit within this time.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    pub outcome: WriteOutcome,
    pub has_timed_out: bool,
    pub text: String,
}

impl Reply {
    fn new(outcome: WriteOutcome, output: Output) -> Self {
        Self { outcome, has_timed_out: matches!(output.status, None | Some(124)), text: output.stdout }
    }
}

/// How long the operator stays with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    UntilDone,
    /// For a request that cannot finish beside a fault.
    UntilAccepted,
}

impl Patience {
    fn timeout(self) -> Duration {
        match self {
            Self::UntilDone => Duration::from_secs(75),
            Self::UntilAccepted => Duration::from_secs(12),
        }
    }
}

/// What a plan says about the services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Some part of them is stopped, moved or demoted.
    pub may_interrupt: BTreeSet<Service>,
    /// The process that answers is stopped.
    pub must_interrupt: BTreeSet<Service>,
    pub has_waiting_update: bool,
}

impl Plan {
    /// Reads rows such as `2  restart  web  on n1`. The dry run of a command has no JSON.
    fn read(text: &str) -> Self {
        let mut plan = Self { has_waiting_update: text.contains("the rolling update must wait"), ..Self::default() };
        for row in text.lines().skip_while(|line| *line != "actions").take_while(|line| !line.is_empty()) {
            let [_, action, object, ..] = Vec::from_iter(row.split_whitespace())[..] else { continue };
            let Some(service) = Service::of_resource(object) else { continue };
            let is_address = object.ends_with("-address");
            let is_interruption = matches!(action, "stop" | "restart" | "move" | "live-migrate" | "demote");
            // The clients of a Balancer must not notice what happens to a backend.
            if is_interruption && (service != Service::Shop || is_address) {
                plan.may_interrupt.insert(service);
            }
            if is_interruption && !service.is_clone() && !is_address {
                plan.must_interrupt.insert(service);
            }
        }
        plan
    }
}

pub struct Operator<'l> {
    lab: &'l Lab,
    setup: Setup,
    request_count: u64,
    /// Each commit so far.
    pub history: BTreeMap<String, Definitions>,
    pub writes: Writes,
}

impl<'l> Operator<'l> {
    pub fn new(lab: &'l Lab, setup: Setup) -> Self {
        let operator = Self { lab, setup, request_count: 0, history: BTreeMap::new(), writes: Writes::default() };
        std::fs::create_dir(lab.shared().join("prod")).expect("the shared folder is writable");
        operator.git("git init -qb main && git init -qb main --bare ../source.git");
        operator.git("git config user.name Ada && git config user.email ada@example.org");
        operator
    }

    /// Runs outside the nodes, so that no fault leaves the repository half changed.
    fn git(&self, script: &str) -> String {
        self.lab.client_sh(&format!("cd '{}/prod' && {script}", self.lab.shared().display())).ok()
    }

    /// Runs a script on a node, in the repository.
    pub fn run(&self, node: Node<'_>, script: &str, patience: Patience) -> Output {
        let output = node.sh_for(&format!("cd /srv/shared/prod && {{ {script}\n}} 2>&1"), patience.timeout());
        self.lab.note(&format!("{}# {script}\n{}=> {:?}", node.name(), output.stdout, output.status));
        output
    }

    fn read_plan(&self, node: Node<'_>, arguments: &str) -> Plan {
        Plan::read(&self.run(node, &format!("hafen {arguments}"), Patience::UntilDone).stdout)
    }

    pub fn write_manifests(&mut self, definitions: &Definitions) {
        self.request_count += 1;
        let text = manifests::text(&self.setup, definitions, self.request_count);
        std::fs::write(self.lab.shared().join("prod/cluster.yaml"), text).expect("the repository is writable");
    }

    pub fn plan_commit(&mut self, node: Node<'_>, definitions: &Definitions) -> Plan {
        self.write_manifests(definitions);
        self.read_plan(node, "plan")
    }

    pub fn commit(&mut self, node: Node<'_>, definitions: &Definitions, patience: Patience) -> Reply {
        self.write_manifests(definitions);
        let revision = self.git("git add -A && git commit -qm change && git rev-parse HEAD");
        self.history.insert(revision.clone(), definitions.clone());
        if self.setup.has(Extra::Source) {
            self.git(&format!("git push -q ..{} main", SOURCE_URL.trim_start_matches("/srv/shared")));
        }
        let is_fetched = self.setup.has(Extra::Source) && self.writes.accepted_revision.is_some();
        let reply = if is_fetched { await_fetch(node, &revision, patience) } else { self.push(node, patience) };
        if reply.outcome == WriteOutcome::Done {
            self.writes.accepted_revision = Some(revision);
        }
        reply
    }

    fn push(&self, node: Node<'_>, patience: Patience) -> Reply {
        let output = self.run(node, "git push /var/lib/hafen/repo.git main", patience);
        let is_rejected = output.stdout.contains("[remote rejected]") && !output.stdout.contains("UNKNOWN");
        let outcome = match output.status {
            Some(0) => WriteOutcome::Done,
            Some(_) if is_rejected => WriteOutcome::Refused,
            Some(_) | None => WriteOutcome::Unknown,
        };
        Reply::new(outcome, output)
    }

    pub fn plan_command(&self, node: Node<'_>, command: Command, definitions: &Definitions) -> Plan {
        if matches!(command, Command::ConfirmOff(_)) {
            return Plan::default();
        }
        let mut plan = self.read_plan(node, &format!("{} --dry-run", arguments(command, definitions, "planned")));
        if command == Command::Restart(Service::Dir) {
            plan.must_interrupt.insert(Service::Dir);
        }
        plan
    }

    pub fn command(
        &mut self,
        node: Node<'_>,
        command: Command,
        definitions: &Definitions,
        patience: Patience,
    ) -> Reply {
        self.request_count += 1;
        let reason = format!("r{}", self.request_count);
        let waits = matches!(command, Command::Drain(_) | Command::Move(..) | Command::Stop(_));
        let option = if waits && patience == Patience::UntilAccepted { "--no-wait" } else { "" };
        let output = self.run(node, &format!("hafen {} {option}", arguments(command, definitions, &reason)), patience);
        let outcome = match output.status {
            Some(0) => WriteOutcome::Done,
            // With any other code, such as 69 (no daemon), the write may still have happened.
            Some(64 | 105 | 107) => WriteOutcome::Refused,
            Some(_) | None => WriteOutcome::Unknown,
        };
        let name = |service: Service| manifests::resource_name(service, definitions[&service]);
        let written_override = match command {
            Command::Drain(node) => Some(("drain", node_name(node), reason)),
            Command::Undrain(node) => Some(("drain", node_name(node), String::new())),
            Command::BeginMaintenance(service) => Some(("maintenance", name(service), reason)),
            Command::EndMaintenance(service) => Some(("maintenance", name(service), String::new())),
            _ => None,
        };
        if let Some((kind, object, reason)) = written_override {
            self.writes.record_override(OverrideName { kind, object }, reason, outcome);
        }
        Reply::new(outcome, output)
    }
}

/// Waits until the cluster has accepted or refused a commit of the git server.
fn await_fetch(node: Node<'_>, revision: &str, patience: Patience) -> Reply {
    let deadline = Instant::now() + FETCH_TIMEOUT.min(patience.timeout());
    while Instant::now() < deadline {
        let json = node.sh_for("hafen status -o json", Patience::UntilAccepted.timeout()).stdout;
        let status: Value = serde_json::from_str(&json).unwrap_or_default();
        let refusal = &status["rollout"]["refused"];
        if status["target"]["revision"] == revision {
            return Reply { outcome: WriteOutcome::Done, has_timed_out: false, text: String::new() };
        }
        if refusal["revision"] == revision {
            let text = refusal["message"].as_str().unwrap_or_default().to_owned();
            return Reply { outcome: WriteOutcome::Refused, has_timed_out: false, text };
        }
        // Only a problem of the status names a commit that will be tried again.
        let text = format!("commit {} from {} was refused", &revision[..10], manifests::SOURCE_URL);
        if json.contains(&text) {
            return Reply { outcome: WriteOutcome::Refused, has_timed_out: false, text };
        }
        std::thread::sleep(Duration::from_millis(300));
    }
    Reply {
        outcome: WriteOutcome::Unknown,
        has_timed_out: true,
        text: format!("{revision} was neither accepted nor refused"),
    }
}

fn arguments(command: Command, definitions: &Definitions, reason: &str) -> String {
    let name = |service: Service| manifests::resource_name(service, definitions[&service]);
    match command {
        Command::Drain(node) => format!("drain {} --reason {reason}", node_name(node)),
        Command::Undrain(node) => format!("undrain {}", node_name(node)),
        Command::Move(Service::Shop, node) => format!("move shop-address --to {}", node_name(node)),
        Command::Move(service, node) => format!("move {} --to {}", name(service), node_name(node)),
        Command::Stop(service) => format!("stop {} --reason {reason}", name(service)),
        Command::Start(service) => format!("start {}", name(service)),
        Command::Restart(service) => format!("restart {}", name(service)),
        Command::Cleanup(service) => format!("cleanup {}", name(service)),
        Command::BeginMaintenance(service) => format!("maintenance on --resource {} --reason {reason}", name(service)),
        Command::EndMaintenance(service) => format!("maintenance off --resource {}", name(service)),
        Command::ConfirmOff(node) => format!("fence confirm {} --reason {reason} --yes", node_name(node)),
        Command::Rollback => "rollback".to_owned(),
    }
}
