//! The machines of a playground, on which a test or the demo sets up the cluster itself.

use std::path::Path;
use std::time::Duration;

use hafen_playground::{Machines, NODES, PowerAction};

use crate::lab::{Output, run_command};
use crate::manifests::Manifests;
use crate::paths::hafen_binary;

/// The time limit of a command, the same as in the lab.
const SH_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Rootless(Machines);

impl Rootless {
    /// `dir` must be empty, and outlive the machines.
    pub fn new(dir: &Path) -> Self {
        let program = hafen_binary().expect("hafen is built");
        Self(Machines::create(dir, &program).unwrap_or_else(|error| panic!("{error}")))
    }

    pub fn nodes(&self) -> [&'static str; 3] {
        NODES
    }

    pub fn address(&self, node: &str) -> String {
        hafen_playground::address_of(node).to_string()
    }

    pub fn node_port(&self) -> u16 {
        self.0.node_port
    }

    /// The address of the service, as `IP:PORT`.
    pub fn web(&self) -> String {
        format!("127.0.0.1:{}", self.0.web_port)
    }

    /// The manifests of the playground, except that a fenced node is switched on again.
    pub fn manifests(&self) -> Manifests {
        self.0.manifests().map(|(name, text)| (name.to_owned(), text.replace("\"Off\"", "Reboot"))).into()
    }

    pub fn sh(&self, node: &str, command: &str) -> Output {
        let mut shell = self.0.playground.command_on(node, "sh");
        shell.args(["-c", command]);
        run_command(shell, self.0.playground.dir(), SH_TIMEOUT)
    }

    pub fn off(&self, node: &str) {
        assert!(!self.0.playground.power(node, PowerAction::Off).expect("the machine exists"));
    }

    pub fn on(&self, node: &str) {
        self.0.playground.power(node, PowerAction::On).expect("the machine exists");
    }
}

impl Drop for Rootless {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in NODES {
                eprintln!(
                    "--- {node}\n{}",
                    std::fs::read_to_string(self.0.playground.log_file(node)).unwrap_or_default()
                );
            }
        }
    }
}
