//! The chaos test: a real cluster under many faults at once, checked from outside.
//!
//! A run takes a seed, a number of nodes and a length, and returns a [`Report`]. `schedule` decides when which fault
//! happens, `faults` causes them in the lab, `operator` pushes and runs commands meanwhile, and `observer` checks what
//! really runs.
//!
//! The test proves three things. (i) At no moment do more copies of a service run than allowed. (ii) At the end, every
//! write that was acknowledged to an operator is there. (iii) After the faults end, everything is healthy within
//! [`RECOVERY_TIMEOUT`].
//!
//! The seed decides the faults and their times. Their effect also depends on the timing of the machine, so the same
//! seed may end differently. After a violation the logs are kept, and the report names their folder.

mod faults;
mod manifests;
mod observer;
mod operator;
mod schedule;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::{Cluster, VIP};
use crate::lab::{Lab, Node};
use faults::Faults;
use observer::{Observations, Observer};
use operator::{Operator, WriteOutcome};
use schedule::{Rng, schedule};

/// After the end of the faults, everything must be healthy within this time. It covers a boot, a fencing attempt with
/// slow devices, and the run time of the agents, on a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// The time between two actions of the operator.
const OPERATOR_PAUSE: Duration = Duration::from_secs(2);
/// How long the first push may take until everything runs.
const FIRST_DEPLOY_TIMEOUT: Duration = Duration::from_secs(90);
const FAULT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The settings of a run.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub seed: u64,
    pub nodes: usize,
    /// For how long the test starts new faults.
    pub length: Duration,
}

/// The result of a run.
pub struct Report {
    pub settings: Settings,
    /// The first violation; `None` if there was none.
    pub violation: Option<String>,
    pub faults: BTreeMap<&'static str, usize>,
    pub observations: Observations,
    pub write_counts: BTreeMap<(&'static str, WriteOutcome), usize>,
    pub acknowledged_count: usize,
    /// The time from the end of the faults until everything was healthy.
    pub recovered_after: Option<Duration>,
    /// The folder with the logs; only after a violation.
    pub log_dir: Option<PathBuf>,
}

/// Runs the test once.
pub fn run(settings: Settings) -> Report {
    let lab = Lab::new(settings.nodes);
    faults::prepare(&lab);
    let cluster = Cluster::in_lab(lab);
    let lab = &cluster.lab;
    lab.note(&format!("chaos {settings:?}"));
    let mut operator = Operator::new(settings.seed, settings.nodes);
    operator.push(lab, lab.node("n1"));
    lab.wait_until(FIRST_DEPLOY_TIMEOUT, "all nodes vote", || {
        let voters = cluster.status("n1").and_then(|status| status["voters"].as_array().map(Vec::len));
        voters == Some(settings.nodes)
    });
    let shared = lab.shared().join("chaos");
    let observer = Observer::start(&shared, &manifests::locks(settings.nodes));
    let vip_observer = lab.watch_vip(VIP);
    let mut run = Run { settings, cluster: &cluster, observer: &observer, problem: None };
    run.wait_healthy(FIRST_DEPLOY_TIMEOUT, "at first everything runs");
    let faults = run.inject_faults(&mut operator);
    let recovered_after = run.recover(&mut operator);
    let mut problem = run.problem.take();
    let holder_history = vip_observer.finish();
    if !holder_history.overlap.is_zero() {
        problem.get_or_insert(format!("two nodes held {VIP} for {:?}", holder_history.overlap));
    }
    let observations = observer.finish();
    let violation = observations.violations.first().cloned().or(problem);
    let log_dir = violation.as_ref().map(|violation| save_logs(lab, settings, violation, &observations));
    let write_counts = operator.write_counts.clone();
    let acknowledged_count = operator.acknowledged_count();
    Report { settings, violation, faults, observations, write_counts, acknowledged_count, recovered_after, log_dir }
}

struct SetOnDrop<'f>(&'f AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

struct Run<'r> {
    settings: Settings,
    cluster: &'r Cluster,
    observer: &'r Observer,
    /// The first failure that the observer cannot see, such as a lost write.
    problem: Option<String>,
}

impl Run<'_> {
    fn has_failed(&self) -> bool {
        self.problem.is_some() || self.observer.violation().is_some()
    }

    /// Causes faults and runs the operator until the time is over or something fails.
    fn inject_faults(&mut self, operator: &mut Operator) -> BTreeMap<&'static str, usize> {
        let Settings { seed, nodes, length } = self.settings;
        let lab = &self.cluster.lab;
        let observer = self.observer;
        let planned = schedule(seed, nodes, manifests::SERVICES.len(), length);
        let mut counts_by_kind = BTreeMap::new();
        if self.has_failed() {
            return counts_by_kind;
        }
        let should_stop = AtomicBool::new(false);
        let started_at = Instant::now();
        std::thread::scope(|scope| {
            let operator_thread = scope.spawn(|| {
                while !should_stop.load(Ordering::SeqCst) {
                    operator.act(lab);
                    std::thread::sleep(OPERATOR_PAUSE);
                }
            });
            // Stop the operator's thread however this function ends, also after a panic.
            let _stop_operator_on_drop = SetOnDrop(&should_stop);
            let mut faults = Faults::new(lab, observer);
            let mut pending_faults = planned.into_iter().peekable();
            while started_at.elapsed() < length && observer.violation().is_none() {
                faults.end_expired_faults();
                while let Some(planned) = pending_faults.next_if(|planned| planned.starts_after <= started_at.elapsed())
                {
                    *counts_by_kind.entry(planned.fault.kind()).or_default() += 1;
                    faults.begin(planned.fault, planned.duration);
                }
                std::thread::sleep(FAULT_POLL_INTERVAL);
            }
            should_stop.store(true, Ordering::SeqCst);
            faults.end_all();
            if operator_thread.join().is_err() {
                lab.note("the operator panicked");
            }
        });
        counts_by_kind
    }

    /// After the end of the faults: measures how long the cluster needs until everything is healthy, and checks that no
    /// acknowledged write is lost.
    fn recover(&mut self, operator: &mut Operator) -> Option<Duration> {
        if self.has_failed() {
            return None;
        }
        let started_at = Instant::now();
        let lab = &self.cluster.lab;
        // Drains and maintenance are intended and not failures. Check first that the acknowledged ones exist, then end
        // them all.
        let (name, status) =
            self.wait_for(RECOVERY_TIMEOUT, "a leader, and all nodes online", |run, status| run.all_online(status))?;
        let lost_writes = operator.lost_writes(lab, lab.node(&name), &status);
        if let Some(first) = lost_writes.first() {
            self.problem = Some(format!("an acknowledged write is lost: {first}"));
            return None;
        }
        for node in lab.nodes() {
            node.sh(&format!("hafen undrain {}", node.name()));
        }
        for service in manifests::SERVICES {
            lab.node(&name)
                .sh(&format!("hafen maintenance off --resource {}; hafen move {} --clear", service.name, service.name));
        }
        lab.node(&name).sh("hafen cleanup --all");
        self.wait_healthy(
            RECOVERY_TIMEOUT.saturating_sub(started_at.elapsed()),
            "after the faults everything runs again",
        );
        (!self.has_failed()).then(|| started_at.elapsed())
    }

    fn wait_healthy(&mut self, limit: Duration, description: &str) {
        let observer = self.observer;
        let locks = manifests::locks(self.settings.nodes);
        self.wait_for(limit, description, |run, status| {
            let resources = status["resources"].as_array().cloned().unwrap_or_default();
            let is_settled = resources.iter().all(|resource| resource["verdict"]["verdict"] == "Keep");
            run.all_online(status)
                && is_settled
                && !resources.is_empty()
                && locks.iter().all(|lock| observer.holder(lock).is_some())
        });
    }

    fn all_online(&self, status: &Value) -> bool {
        let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
        let online = nodes.iter().filter(|node| node["membership"] == "Online").count();
        online == self.settings.nodes && !status["leader"].is_null()
    }

    /// Asks every node for its status until `condition` holds for all of them. Returns the last node and its status. If
    /// that takes longer than `limit`, records the failure in `problem`.
    fn wait_for(
        &mut self,
        limit: Duration,
        description: &str,
        condition: impl Fn(&Self, &Value) -> bool,
    ) -> Option<(String, Value)> {
        let started_at = Instant::now();
        let mut last_status = Value::Null;
        while started_at.elapsed() < limit && !self.has_failed() {
            let nodes: Vec<Node<'_>> = self.cluster.lab.nodes();
            let statuses: Vec<Option<Value>> = nodes.iter().map(|node| self.cluster.status(node.name())).collect();
            if statuses.iter().all(|status| status.as_ref().is_some_and(|status| condition(self, status))) {
                let name = nodes.last()?.name().to_owned();
                return Some((name, statuses.into_iter().flatten().last()?));
            }
            last_status = statuses.into_iter().flatten().next_back().unwrap_or(Value::Null);
            std::thread::sleep(Duration::from_millis(200));
        }
        if !self.has_failed() {
            let free_locks: Vec<String> = manifests::locks(self.settings.nodes)
                .into_iter()
                .filter(|lock| self.observer.holder(lock).is_none())
                .collect();
            self.problem = Some(format!("not within {limit:?}: {description}; nobody holds {free_locks:?}"));
            self.cluster.lab.note(&format!("the last status: {last_status}"));
        }
        None
    }
}

/// Copies the logs and states of a failed run to a folder that stays.
fn save_logs(lab: &Lab, settings: Settings, violation: &str, observations: &Observations) -> PathBuf {
    let dir = std::env::temp_dir().join(format!("hafen-chaos.{}.{}", settings.seed, std::process::id()));
    let _ = std::fs::create_dir_all(&dir);
    let write = |name: &str, text: String| {
        let _ = std::fs::write(dir.join(name), text);
    };
    write("violation", format!("{violation}\n"));
    write("records", observations.records.join("\n") + "\n");
    write("lab.log", lab.events().join("\n") + "\n");
    for node in lab.nodes() {
        write(&format!("{}.log", node.name()), node.logs());
        let events = node.sh("hafen events -n 5000; hafen status").stdout;
        write(&format!("{}.events", node.name()), events);
        // For example, `hafen plan --state` can read this file.
        let _ = std::fs::create_dir_all(dir.join(node.name()));
        node.sh("hafen status --export /srv/shared/state.export");
        let _ = std::fs::copy(lab.shared().join("state.export"), dir.join(node.name()).join("state"));
    }
    dir
}

impl Report {
    /// The complete report as text for people.
    pub fn text(&self) -> String {
        let Settings { seed, nodes, length } = self.settings;
        let mut text = format!("chaos: {nodes} nodes, {} s, seed {seed}\n", length.as_secs());
        let faults: Vec<String> = self.faults.iter().map(|(kind, count)| format!("{count} x {kind}")).collect();
        text += &format!("  faults      {} ({})\n", self.faults.values().sum::<usize>(), faults.join(", "));
        let count_writes_with =
            |outcome| -> usize { self.write_counts.iter().filter(|((_, a), _)| *a == outcome).map(|(_, c)| c).sum() };
        let push_count = self.write_counts.get(&("push", WriteOutcome::Done)).copied().unwrap_or(0);
        text += &format!(
            "  operators   {} acknowledged ({push_count} pushes), {} refused, {} without an answer\n",
            self.acknowledged_count,
            count_writes_with(WriteOutcome::Refused),
            count_writes_with(WriteOutcome::Unknown)
        );
        let failover_count: usize = self.observations.failovers.values().sum();
        text += &format!("  services    {} starts, {failover_count} times on another node\n", self.observations.starts);
        if let Some((lock, outage)) = self.observations.longest_outage.iter().max_by_key(|(_, outage)| **outage) {
            text += &format!(
                "  outage      longest {:.1} s ({lock}; drains, maintenance and lost quorums included)\n",
                outage.as_secs_f64()
            );
        }
        if let Some(after) = self.recovered_after {
            text += &format!("  recovered   {:.1} s after the last fault\n", after.as_secs_f64());
        }
        match &self.violation {
            None => text += "  no limit exceeded, no acknowledged write lost\n",
            Some(violation) => text += &format!("  VIOLATION   {violation}\n"),
        }
        if let Some(log_dir) = &self.log_dir {
            text += &format!("  logs in {}; again: make chaos SEED={seed} NODES={nodes}\n", log_dir.display());
            text += &timeline(log_dir);
        }
        text
    }
}

/// The last events of the lab, together with what the services recorded.
fn timeline(log_dir: &Path) -> String {
    const MAX_LINES: usize = 60;
    let text = std::fs::read_to_string(log_dir.join("lab.log")).unwrap_or_default();
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains("operator at")).collect();
    lines[lines.len().saturating_sub(MAX_LINES)..].iter().map(|line| format!("    {line}\n")).collect()
}

/// A seed from the current time, so that each run is different.
pub fn fresh_seed() -> u64 {
    let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Rng::new(since_1970.as_nanos() as u64).next() % 1_000_000
}
