//! Finds the commands in what hafen prints, and runs them unchanged in a shell.

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::Output;

const PROGRAMS: [&str; 3] = ["hafen ", "systemctl ", "git "];
const EXPLAINING_COMMANDS: [&str; 6] = ["why", "output", "logs", "events", "status", "explain"];
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The node on which the admin is logged in.
pub const ADMIN_NODE: &str = "n1";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvisedCommand {
    pub text: String,
    /// The nodes on which it is to be run.
    nodes: Vec<&'static str>,
}

/// The commands that a text has in backticks, without repetitions.
pub fn commands_in(text: &str) -> Vec<AdvisedCommand> {
    let mut commands = Vec::new();
    for line in text.lines() {
        let parts: Vec<&str> = line.split('`').collect();
        for position in (1..parts.len()).step_by(2) {
            let text = parts[position];
            if !PROGRAMS.iter().any(|program| text.starts_with(program)) {
                continue;
            }
            let nodes = if text.starts_with("systemctl") { nodes_around(&parts, position) } else { vec![ADMIN_NODE] };
            let command = AdvisedCommand { text: text.to_owned(), nodes };
            if !commands.contains(&command) {
                commands.push(command);
            }
        }
    }
    commands
}

/// The nodes that a line names after a command, or else the last one that it names before the command.
fn nodes_around(parts: &[&str], position: usize) -> Vec<&'static str> {
    let nodes_after = nodes_in(parts.get(position + 1).unwrap_or(&""));
    if nodes_after.is_empty() { Vec::from_iter(nodes_in(parts[position - 1]).pop()) } else { nodes_after }
}

fn nodes_in(text: &str) -> Vec<&'static str> {
    let words = text.split(|character: char| !character.is_alphanumeric());
    words.filter_map(|word| NODES.into_iter().find(|node| *node == word)).collect()
}

impl AdvisedCommand {
    /// Whether the command only shows something.
    pub fn explains(&self) -> bool {
        let subcommand = self.text.split(' ').nth(1).unwrap_or_default();
        EXPLAINING_COMMANDS.contains(&subcommand) || self.text.contains("--dry-run")
    }

    /// Runs the command, and returns all that it has printed. It may answer "not as desired" only if it explains.
    pub fn run(&self, cluster: &Cluster) -> Result<String, String> {
        if self.nodes.is_empty() {
            return Err(format!("the advice does not say where to run `{}`", self.text));
        }
        let mut printed = String::new();
        for node in &self.nodes {
            let output = self.run_on(cluster, node);
            printed += &(output.stdout.clone() + &output.stderr);
            if !(output.success() || (self.explains() && output.status == Some(1) && !output.stdout.is_empty())) {
                return Err(format!("`{}` on {node} ended with {:?}:\n{printed}", self.text, output.status));
            }
        }
        Ok(printed)
    }

    fn run_on(&self, cluster: &Cluster, node: &str) -> Output {
        let mut script =
            format!("cd /root/manifests 2>/dev/null\ncat >/run/advice <<'ADVICE'\n{}\nADVICE\n", self.text);
        match nodes_in(&self.text).first() {
            // Commands of fencing ask the admin to type the name of the node on a terminal.
            Some(name) if self.text.contains("hafen fence") => {
                script += &format!("echo {name} | script -qec 'sh /run/advice' /dev/null");
            }
            _ => script += "sh /run/advice",
        }
        cluster.lab.node(node).sh_for(&script, WAIT_TIMEOUT)
    }
}
