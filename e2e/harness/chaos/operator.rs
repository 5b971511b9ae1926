//! Plays operators during chaos: pushes and runs commands on nodes that fail and return, and remembers which writes
//! were acknowledged.
//!
//! Every answer is one of three: done, refused, unknown. A write that was done must exist at the end. A write with an
//! unknown answer may exist.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::manifests;
use super::schedule::Rng;
use crate::lab::{Lab, Node, Output};
use crate::manifests::Manifests;

/// The time limit of a command. After it, the answer is unknown.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(12);

/// The answer to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteOutcome {
    Done,
    Refused,
    Unknown,
}

/// The operators, and what they remember of their writes.
pub struct Operator {
    rng: Rng,
    nodes: usize,
    push_count: u64,
    /// The revisions whose push was accepted, oldest first.
    accepted_revisions: Vec<String>,
    /// The possible states of each override, such as `drain n1` or `maintenance one`.
    overrides: BTreeMap<String, PossibleReasons>,
    pub write_counts: BTreeMap<(&'static str, WriteOutcome), usize>,
}

/// The reasons that an override may have at the end. An empty reason means that the override does not exist.
#[derive(Default)]
struct PossibleReasons {
    /// The reason of the last write that was acknowledged.
    acknowledged: String,
    /// Writes with an unknown answer. A node that stalled may still propose such a write later, so it remains possible
    /// for a while, even after a newer write was acknowledged.
    unknown: Vec<(Instant, String)>,
}

/// After this time, no node proposes a write any more whose client has given up. It is much longer than the longest
/// pause and the time-out of proposals.
const MAX_WRITE_DELAY: Duration = Duration::from_secs(60);

impl Operator {
    pub fn new(seed: u64, nodes: usize) -> Self {
        Self {
            rng: Rng::new(seed ^ 0x6f70_6572_6174_6f72),
            nodes,
            push_count: 0,
            accepted_revisions: Vec::new(),
            overrides: BTreeMap::new(),
            write_counts: BTreeMap::new(),
        }
    }

    /// How many writes were acknowledged.
    pub fn acknowledged_count(&self) -> usize {
        self.write_counts
            .iter()
            .filter(|((_, outcome), _)| *outcome == WriteOutcome::Done)
            .map(|(_, count)| count)
            .sum()
    }

    /// Does one random thing on some node that is on.
    pub fn act(&mut self, lab: &Lab) {
        let running_nodes: Vec<Node<'_>> = lab.nodes().into_iter().filter(|node| node.is_up()).collect();
        if running_nodes.is_empty() {
            return;
        }
        let node = self.rng.pick(&running_nodes);
        let object = format!("n{}", 1 + self.rng.below(self.nodes));
        let service = self.rng.pick(manifests::SERVICES).name;
        match self.rng.below(20) {
            0..=6 => self.push(lab, node),
            7..=9 => self.set_override(lab, node, "drain", &object),
            10..=13 => self.clear_override(lab, node, "drain", &object),
            14 => self.set_override(lab, node, "maintenance", service),
            15..=16 => self.clear_override(lab, node, "maintenance", service),
            17..=18 => {
                let move_output =
                    self.run(lab, node, &format!("hafen move {service} --to {object} --reason moved --no-wait"));
                self.count("move", write_outcome(&move_output));
            }
            _ => {
                let cleanup_output = self.run(lab, node, "hafen cleanup --all");
                self.count("cleanup", write_outcome(&cleanup_output));
            }
        }
    }

    /// Pushes new manifests. The first push must be accepted, because without services there is nothing to watch.
    pub fn push(&mut self, lab: &Lab, node: Node<'_>) {
        self.push_count += 1;
        let manifests = manifests::tree(self.nodes, self.push_count, self.rng.next());
        let script = commit_script(&manifests, self.push_count);
        let push_output = self.run(
            lab,
            node,
            &format!("{script}\ngit rev-parse HEAD\ngit push -o allow-removals /var/lib/hafen/repo.git main 2>&1"),
        );
        let outcome = match (push_output.status, push_output.stdout.as_str()) {
            (Some(0), _) => WriteOutcome::Done,
            (Some(_), text) if text.contains("[remote rejected]") && !text.contains("UNKNOWN") => WriteOutcome::Refused,
            (Some(_) | None, _) => WriteOutcome::Unknown,
        };
        if outcome == WriteOutcome::Done
            && let Some(revision) = push_output.stdout.lines().find(|line| line.len() == 40)
        {
            lab.note(&format!("accepted {revision}"));
            self.accepted_revisions.push(revision.to_owned());
        }
        self.count("push", outcome);
    }

    fn set_override(&mut self, lab: &Lab, node: Node<'_>, kind: &'static str, object: &str) {
        let reason = format!("r{}", self.rng.next() % 1_000_000_000);
        let command = match kind {
            "drain" => format!("hafen drain {object} --no-wait --reason {reason}"),
            _ => format!("hafen maintenance on --resource {object} --reason {reason}"),
        };
        let outcome = write_outcome(&self.run(lab, node, &command));
        self.record_override_write(kind, object, outcome, reason);
    }

    fn clear_override(&mut self, lab: &Lab, node: Node<'_>, kind: &'static str, object: &str) {
        let command = match kind {
            "drain" => format!("hafen undrain {object}"),
            _ => format!("hafen maintenance off --resource {object}"),
        };
        let outcome = write_outcome(&self.run(lab, node, &command));
        self.record_override_write(kind, object, outcome, String::new());
    }

    fn record_override_write(&mut self, kind: &'static str, object: &str, outcome: WriteOutcome, reason: String) {
        let possible_reasons = self.overrides.entry(format!("{kind} {object}")).or_default();
        match outcome {
            WriteOutcome::Done => {
                possible_reasons.acknowledged = reason;
                possible_reasons.unknown.retain(|(sent_at, _)| sent_at.elapsed() < MAX_WRITE_DELAY);
            }
            WriteOutcome::Unknown => possible_reasons.unknown.push((Instant::now(), reason)),
            WriteOutcome::Refused => {}
        }
        self.count(kind, outcome);
    }

    fn count(&mut self, kind: &'static str, outcome: WriteOutcome) {
        *self.write_counts.entry((kind, outcome)).or_default() += 1;
    }

    fn run(&self, lab: &Lab, node: Node<'_>, command: &str) -> Output {
        let output = node.sh_for(command, COMMAND_TIMEOUT);
        let last_command_line = command.lines().last().unwrap_or_default();
        let output_text = format!("{}{}", output.stdout, output.stderr).replace('\n', " | ");
        lab.note(&format!("operator at {}: {last_command_line}: {:?}: {output_text}", node.name(), output.status));
        output
    }

    /// The acknowledged writes that are missing. `node` must have applied the whole log.
    pub fn lost_writes(&self, lab: &Lab, node: Node<'_>, status: &Value) -> Vec<String> {
        let mut lost = Vec::new();
        let target = status["target"]["revision"].as_str().unwrap_or("none");
        for revision in &self.accepted_revisions {
            let ancestor_check = node.sh(&format!(
                "git -c safe.directory='*' -C /var/lib/hafen/repo.git merge-base --is-ancestor {revision} {target}"
            ));
            if !ancestor_check.success() {
                lost.push(format!(
                    "the push of {revision} was accepted and is not part of {target}: {}",
                    ancestor_check.stderr
                ));
            }
        }
        let actual_overrides = status["overrides"].as_array().cloned().unwrap_or_default();
        for (key, possible_reasons) in &self.overrides {
            let (kind, object) = key.split_once(' ').expect("made of two words");
            let scope_names_object =
                |scope: &Value| scope.as_str().is_some_and(|scope| scope.split([' ', '/']).any(|word| word == object));
            let actual_override = actual_overrides
                .iter()
                .find(|override_| override_["what"] == kind && scope_names_object(&override_["scope"]));
            let reason = actual_override.and_then(|override_| override_["reason"].as_str()).unwrap_or_default();
            if possible_reasons.acknowledged != reason
                && possible_reasons.unknown.iter().all(|(_, unknown)| unknown != reason)
            {
                let acknowledged_reason = &possible_reasons.acknowledged;
                let unknown = &possible_reasons.unknown;
                lost.push(format!(
                    "override `{key}` has the reason {reason:?}, acknowledged {acknowledged_reason:?}, unknown {unknown:?}"
                ));
            }
        }
        lab.note(&format!(
            "{} acknowledged pushes and {} overrides looked for",
            self.accepted_revisions.len(),
            self.overrides.len()
        ));
        lost
    }
}

fn write_outcome(output: &Output) -> WriteOutcome {
    match output.status {
        Some(0) => WriteOutcome::Done,
        // 105, 107 and 64 mean refused. With any other code, such as 69 (no daemon), the write may still have happened.
        Some(105 | 107 | 64) => WriteOutcome::Refused,
        Some(_) | None => WriteOutcome::Unknown,
    }
}

/// A shell script that writes the manifests and commits them on top of the branch in the node's repository.
fn commit_script(manifests: &Manifests, number: u64) -> String {
    let mut script = "set -e\nexport HOME=/root\ngit config --global user.email admin@example.net\n\
         git config --global user.name admin\ngit config --global init.defaultBranch main\n\
         git config --global safe.directory '*'\n\
         mkdir -p /root/manifests\ncd /root/manifests\n[ -d .git ] || git init -q\nrm -f .git/*.lock\n\
         if git fetch -q /var/lib/hafen/repo.git main 2>/dev/null; then git reset -q --soft FETCH_HEAD; fi\n\
         git rm -rq --cached . 2>/dev/null || :\n"
        .to_owned();
    for (name, text) in manifests {
        script += &format!("cat >{name} <<'MANIFEST'\n{text}\nMANIFEST\n");
    }
    script + &format!("git add -A\ngit commit -q --allow-empty -m 'change {number}'\n")
}
