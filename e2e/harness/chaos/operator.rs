//! Plays operators during chaos: pushes and runs commands on nodes that fail and return, and remembers which writes
//! were acknowledged.
//!
//! Every answer is one of three: done, refused, unknown. A write that was done must exist at the end. A write with an
//! unknown answer may exist.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::manifests;
use super::schedule::Chance;
use crate::lab::{Lab, Node, Output};
use crate::manifests::Manifests;

/// The time limit of a command. After it, the answer is unknown.
const PATIENCE: Duration = Duration::from_secs(12);

/// The answer to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteOutcome {
    Done,
    Refused,
    Unknown,
}

/// The operators, and what they remember of their writes.
pub struct Operator {
    chance: Chance,
    nodes: usize,
    pushed: u64,
    /// The revisions whose push was accepted, oldest first.
    accepted: Vec<String>,
    /// The possible states of each override, such as `drain n1` or `maintenance one`.
    overrides: BTreeMap<String, Known>,
    pub answers: BTreeMap<(&'static str, WriteOutcome), usize>,
}

/// The reasons that an override may have at the end. An empty reason means that the override does not exist.
#[derive(Default)]
struct Known {
    acknowledged: String,
    /// Writes with an unknown answer. A node that stalled may still propose such a write later, so it remains possible
    /// for a while, even after a newer write was acknowledged.
    unknown: Vec<(Instant, String)>,
}

/// After this time, no node proposes a write any more whose client has given up. It is much longer than the longest
/// pause and the time-out of proposals.
const FORGOTTEN: Duration = Duration::from_secs(60);

impl Operator {
    pub fn new(seed: u64, nodes: usize) -> Self {
        Self {
            chance: Chance::new(seed ^ 0x6f70_6572_6174_6f72),
            nodes,
            pushed: 0,
            accepted: Vec::new(),
            overrides: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }

    /// How many writes were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.answers.iter().filter(|((_, answer), _)| *answer == WriteOutcome::Done).map(|(_, count)| count).sum()
    }

    /// Does one random thing on some node that is on.
    pub fn act(&mut self, lab: &Lab) {
        let up: Vec<Node<'_>> = lab.nodes().into_iter().filter(|node| node.is_up()).collect();
        if up.is_empty() {
            return;
        }
        let node = self.chance.pick(&up);
        let about = format!("n{}", 1 + self.chance.below(self.nodes));
        let service = self.chance.pick(manifests::SERVICES).name;
        match self.chance.below(20) {
            0..=6 => self.push(lab, node),
            7..=9 => self.set(lab, node, "drain", &about),
            10..=13 => self.clear(lab, node, "drain", &about),
            14 => self.set(lab, node, "maintenance", service),
            15..=16 => self.clear(lab, node, "maintenance", service),
            17..=18 => {
                let moved = self.run(lab, node, &format!("hafen move {service} --to {about} --reason moved --no-wait"));
                self.count("move", judge(&moved));
            }
            _ => {
                let done = self.run(lab, node, "hafen cleanup --all");
                self.count("cleanup", judge(&done));
            }
        }
    }

    /// Pushes new manifests. The first push must be accepted, because without services there is nothing to watch.
    pub fn push(&mut self, lab: &Lab, node: Node<'_>) {
        self.pushed += 1;
        let manifests = manifests::tree(self.nodes, self.pushed, self.chance.next());
        let script = commit(&manifests, self.pushed);
        let pushed = self.run(
            lab,
            node,
            &format!("{script}\ngit rev-parse HEAD\ngit push -o allow-removals /var/lib/hafen/repo.git main 2>&1"),
        );
        let answer = match (pushed.status, pushed.stdout.as_str()) {
            (Some(0), _) => WriteOutcome::Done,
            (Some(_), text) if text.contains("[remote rejected]") && !text.contains("UNKNOWN") => WriteOutcome::Refused,
            (Some(_) | None, _) => WriteOutcome::Unknown,
        };
        if answer == WriteOutcome::Done
            && let Some(revision) = pushed.stdout.lines().find(|line| line.len() == 40)
        {
            lab.note(&format!("accepted {revision}"));
            self.accepted.push(revision.to_owned());
        }
        self.count("push", answer);
    }

    fn set(&mut self, lab: &Lab, node: Node<'_>, what: &'static str, about: &str) {
        let reason = format!("r{}", self.chance.next() % 1_000_000_000);
        let command = match what {
            "drain" => format!("hafen drain {about} --no-wait --reason {reason}"),
            _ => format!("hafen maintenance on --resource {about} --reason {reason}"),
        };
        let answer = judge(&self.run(lab, node, &command));
        self.remember(what, about, answer, reason);
    }

    fn clear(&mut self, lab: &Lab, node: Node<'_>, what: &'static str, about: &str) {
        let command = match what {
            "drain" => format!("hafen undrain {about}"),
            _ => format!("hafen maintenance off --resource {about}"),
        };
        let answer = judge(&self.run(lab, node, &command));
        self.remember(what, about, answer, String::new());
    }

    fn remember(&mut self, what: &'static str, about: &str, answer: WriteOutcome, reason: String) {
        let known = self.overrides.entry(format!("{what} {about}")).or_default();
        match answer {
            WriteOutcome::Done => {
                known.acknowledged = reason;
                known.unknown.retain(|(asked, _)| asked.elapsed() < FORGOTTEN);
            }
            WriteOutcome::Unknown => known.unknown.push((Instant::now(), reason)),
            WriteOutcome::Refused => {}
        }
        self.count(what, answer);
    }

    fn count(&mut self, what: &'static str, answer: WriteOutcome) {
        *self.answers.entry((what, answer)).or_default() += 1;
    }

    fn run(&self, lab: &Lab, node: Node<'_>, command: &str) -> Output {
        let output = node.sh_for(command, PATIENCE);
        let last = command.lines().last().unwrap_or_default();
        let words = format!("{}{}", output.stdout, output.stderr).replace('\n', " | ");
        lab.note(&format!("operator at {}: {last}: {:?}: {words}", node.name(), output.status));
        output
    }

    /// The acknowledged writes that are missing. `node` must have applied the whole log.
    pub fn lost(&self, lab: &Lab, node: Node<'_>, status: &Value) -> Vec<String> {
        let mut lost = Vec::new();
        let target = status["target"]["revision"].as_str().unwrap_or("none");
        for revision in &self.accepted {
            let kept = node.sh(&format!(
                "git -c safe.directory='*' -C /var/lib/hafen/repo.git merge-base --is-ancestor {revision} {target}"
            ));
            if !kept.success() {
                lost.push(format!("the push of {revision} was accepted and is not part of {target}: {}", kept.stderr));
            }
        }
        let found = status["overrides"].as_array().cloned().unwrap_or_default();
        for (key, known) in &self.overrides {
            let (what, about) = key.split_once(' ').expect("made of two words");
            let about_it =
                |scope: &Value| scope.as_str().is_some_and(|scope| scope.split([' ', '/']).any(|word| word == about));
            let is = found.iter().find(|one| one["what"] == what && about_it(&one["scope"]));
            let reason = is.and_then(|one| one["reason"].as_str()).unwrap_or_default();
            if known.acknowledged != reason && known.unknown.iter().all(|(_, unknown)| unknown != reason) {
                let (wanted, unknown) = (&known.acknowledged, &known.unknown);
                lost.push(format!(
                    "override `{key}` has the reason {reason:?}, acknowledged {wanted:?}, unknown {unknown:?}"
                ));
            }
        }
        lab.note(&format!(
            "{} acknowledged pushes and {} overrides looked for",
            self.accepted.len(),
            self.overrides.len()
        ));
        lost
    }
}

fn judge(output: &Output) -> WriteOutcome {
    match output.status {
        Some(0) => WriteOutcome::Done,
        // 105, 107 and 64 mean refused. With any other code, such as 69 (no daemon), the write may still have happened.
        Some(105 | 107 | 64) => WriteOutcome::Refused,
        Some(_) | None => WriteOutcome::Unknown,
    }
}

/// A shell script that writes the manifests and commits them on top of the branch in the node's repository.
fn commit(manifests: &Manifests, number: u64) -> String {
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
