//! An admin who makes mistakes on a cluster of three nodes with systemd, and then does what hafen advises.

use std::time::{Duration, Instant};

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::{Lab, Output};
use hafen_harness::manifests::{Manifests, base_manifests, edit};
use serde_json::Value;

use super::commands::ADMIN_NODE;
use super::diagnosis::{Advice, check_names_cause, ensure, is_about, json, list, read_advice, resource_of, text};
use super::mistake::{Action, Mistake};

/// How long a condition may take after another one has already failed the test.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_DAEMON: &str = "systemctl start hafen";

/// Writes the unit of the daemon, the test's agent, and the commands `install-unit NAME COMMAND` and
/// `install-agent NAME`.
const PREPARE_NODE: &str = concat!(
    r#"mkdir -p /usr/lib/ocf/resource.d/test /usr/local/bin
cat >/etc/systemd/system/hafen.service <<UNIT
[Service]
ExecStart=/opt/hafen/hafen agent
Environment=HOME=/root HAFEN_BOOT_ID_FILE=$HAFEN_BOOT_ID_FILE OCF_ROOT=$OCF_ROOT PATH=$PATH
StandardOutput=append:/var/log/hafen.log
StandardError=append:/var/log/hafen.log
UNIT
cat >/usr/local/bin/install-unit <<'SCRIPT'
#!/bin/sh
printf '[Service]\nExecStart=/bin/sh -c "%s"\n[Install]\nWantedBy=multi-user.target\n' "$2" >/lib/systemd/system/$1.service
SCRIPT
cat >/usr/local/bin/install-agent <<'SCRIPT'
#!/bin/sh
cd /usr/lib/ocf/resource.d/test && cp Service $1
SCRIPT
cat >/usr/lib/ocf/resource.d/test/Service <<'AGENT'
"#,
    include_str!("Service"),
    "AGENT\nchmod +x /usr/local/bin/install-* /usr/lib/ocf/resource.d/test/Service && systemctl daemon-reload"
);

pub struct Admin {
    pub cluster: Cluster,
    /// The manifests of the next push.
    pub manifests: Manifests,
    /// What was wrong with the advice. A round goes on after a failure, so that one run reports all of them.
    failures: Vec<String>,
}

impl Admin {
    /// A cluster without services. The fencing of `trusted_nodes` counts as tested.
    pub fn with_new_cluster(trusted_nodes: &[&str]) -> Self {
        let admin = Self {
            cluster: Cluster::with_systemd(3, prepare_nodes),
            manifests: manifests_without_services(),
            failures: Vec::new(),
        };
        admin.push().ok();
        for node in trusted_nodes {
            admin.cluster.hafen(ADMIN_NODE, &format!("fence trust {node} --reason 'tested by hand'")).ok();
        }
        admin
    }

    pub fn push(&self) -> Output {
        self.cluster.push(ADMIN_NODE, &self.manifests, "-o allow-removals")
    }

    /// Replaces all services by those of `mistakes`, makes the mistakes, and follows the advice until the cluster is
    /// healthy.
    pub fn make_and_repair(&mut self, mut mistakes: Vec<Mistake>) {
        self.make(&mistakes);
        while !mistakes.is_empty() {
            // The overview has steps only for its first problem, so repair that one first.
            let overview = json(&self.cluster, ADMIN_NODE, "overview");
            let position =
                mistakes.iter().position(|mistake| !mistake.is_sequel() && is_about(&overview["problems"][0], mistake));
            let mistake = mistakes.remove(position.unwrap_or(0));
            if let Err(error) = self.follow_advice(&mistake) {
                self.failures.push(format!("{}: {error}", mistake.name));
            }
        }
        let result = self.eventually(|| self.check_healthy());
        self.failures.extend(result.err());
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n\n"));
    }

    fn make(&mut self, mistakes: &[Mistake]) {
        self.manifests = manifests_without_services();
        for mistake in mistakes {
            self.perform(mistake, &mistake.before_push);
            if !mistake.is_sequel() {
                self.manifests.insert(mistake.file(), mistake.manifests.clone());
            }
        }
        self.push().ok();
        for mistake in mistakes.iter().filter(|mistake| !mistake.once_running.is_empty()) {
            self.eventually(|| self.check_services_run(mistake)).expect("nothing is wrong yet");
        }
        for mistake in mistakes {
            self.perform(mistake, &mistake.once_running);
        }
    }

    /// Runs the commands that explain, repairs what no command can, and runs the commands that act.
    fn follow_advice(&mut self, mistake: &Mistake) -> Result<(), String> {
        let advice = self.eventually(|| {
            let advice = read_advice(&self.cluster, mistake)?;
            check_is_usable(&advice, mistake)?;
            Ok(advice)
        })?;
        eprintln!("{}: {}", mistake.name, advice.text.trim());
        for command in advice.commands.iter().filter(|command| command.explains()) {
            let printed = command.run(&self.cluster)?;
            check_names_cause(&printed, mistake).map_err(|error| format!("`{}`: {error}", command.text))?;
        }
        self.perform(mistake, &mistake.repair);
        if mistake.is_repaired_by_push() {
            self.eventually(|| self.check_services_run(mistake)).map_err(|error| format!("after the push, {error}"))?;
        }
        for command in advice.commands.iter().filter(|command| !command.explains()) {
            command.run(&self.cluster)?;
        }
        self.eventually(|| {
            self.check_services_run(mistake)?;
            let overview = json(&self.cluster, ADMIN_NODE, "overview");
            for problem in list(&overview["problems"]).iter().filter(|problem| is_about(problem, mistake)) {
                ensure!(!advice.text.contains(text(&problem["what"])), "the advice has not changed {problem}");
            }
            Ok(())
        })
    }

    fn perform(&mut self, mistake: &Mistake, actions: &[Action]) {
        for action in actions {
            let lab = &self.cluster.lab;
            match *action {
                Action::On(node, command) => _ = lab.node(node).sh(command).ok(),
                Action::Everywhere(command) => {
                    for node in lab.nodes() {
                        node.sh(command).ok();
                    }
                }
                Action::Edit(from, to) => {
                    edit(&mut self.manifests, &mistake.file(), from, to);
                    self.push().ok();
                }
                Action::PowerOff(node) => lab.node(node).off(),
                Action::PowerOn(node) => {
                    lab.node(node).set_daemon_command("true");
                    lab.node(node).on();
                    lab.node(node).set_daemon_command(START_DAEMON);
                }
                Action::Pdu(mode) => lab.set_pdu("pdu-a", mode),
            }
        }
    }

    pub fn check_services_run(&self, mistake: &Mistake) -> Result<(), String> {
        let status = json(&self.cluster, ADMIN_NODE, "status");
        let mut row_count = 0;
        for row in list(&status["resources"]).iter().filter(|row| mistake.owns(text(&row["instance"]))) {
            ensure!(row["phase"] == "Running" && row["verdict"]["verdict"] == "Keep", "it does not run: {row}");
            self.check_really_runs(row)?;
            row_count += 1;
        }
        ensure!(row_count > 0 || mistake.is_sequel(), "the status has no row of {}", mistake.name);
        Ok(())
    }

    /// Asks the node itself, because the status lags behind a service by the interval of its monitor.
    fn check_really_runs(&self, row: &Value) -> Result<(), String> {
        let name = resource_of(&row["instance"]);
        let command = match text(&row["agent"]) {
            "ocf:heartbeat:IPaddr2" => "ip address | grep 'secondary eth0'".to_owned(),
            "ocf:heartbeat:Stateful" => format!("test -e /run/{name}.state"),
            agent if agent.starts_with("systemd:") => format!("systemctl is-active {name}"),
            _ => format!("test -e /run/{name}.runs"),
        };
        ensure!(self.cluster.lab.node(text(&row["node"])).sh(&command).success(), "it only seems to run: {row}");
        Ok(())
    }

    fn check_healthy(&self) -> Result<(), String> {
        for node in self.cluster.lab.nodes() {
            let output = self.cluster.hafen(node.name(), "status");
            ensure!(output.success(), "{} is not healthy:\n{}{}", node.name(), output.stdout, output.stderr);
        }
        Ok(())
    }

    /// Repeats a check until it passes. Returns its last error if it does not pass in time.
    pub fn eventually<T>(&self, check: impl Fn() -> Result<T, String>) -> Result<T, String> {
        let deadline = Instant::now() + if self.failures.is_empty() { WAIT_TIMEOUT } else { TIMEOUT_AFTER_FAILURE };
        loop {
            let result = check();
            if result.is_ok() || Instant::now() > deadline {
                return result;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn prepare_nodes(lab: &Lab) {
    for node in lab.nodes() {
        node.sh(PREPARE_NODE).ok();
    }
    lab.set_daemon_command(START_DAEMON);
}

/// One failure bans a service from its node, so that no retry hides advice that does not help.
fn manifests_without_services() -> Manifests {
    let mut manifests = base_manifests();
    edit(&mut manifests, "cluster.yaml", "spec: {}", "spec: { defaults: { failure: { threshold: 1 } } }");
    edit(&mut manifests, "cluster.yaml", "  agent: fence_lab", "  retries: 0\n  agent: fence_lab");
    edit(&mut manifests, "nodes.yaml", "  fencing:", "  capacity: { cores: 8 }\n  fencing:");
    manifests
}

/// Checks that the advice is not empty, and is more than a command that repeats it.
fn check_is_usable(advice: &Advice, mistake: &Mistake) -> Result<(), String> {
    let names_command_or_line = !advice.commands.is_empty() || advice.text.contains(&mistake.file());
    ensure!(names_command_or_line, "there is no advice: {}", advice.text);
    let acts = advice.commands.iter().any(|command| !command.explains());
    ensure!(acts || !mistake.repair.is_empty(), "no advised command changes anything: {}", advice.text);
    Ok(())
}
