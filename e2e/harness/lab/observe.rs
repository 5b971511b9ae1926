//! Observers that see from outside the nodes what really happens, whatever the cluster reports.
//!
//! `VipObserver` reads the addresses of each running node from `/proc/PID/net/fib_trie`. `DirectoryObserver` looks for
//! processes whose working directory is a given folder, as a database works in its data folder. Both measure for how
//! long more than one node did so at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::LabState;

const VIP_INTERVAL: Duration = Duration::from_millis(10);
const DUPLICATES_INTERVAL: Duration = Duration::from_millis(50);
/// One check reads every process of the host, which takes a millisecond or two.
const DIRECTORY_INTERVAL: Duration = Duration::from_millis(20);

/// The results of an observer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HolderHistory {
    /// The total time with more than one holder.
    pub overlap: Duration,
    /// The holders over time: one set for each change. The first set may be empty.
    pub holders: Vec<BTreeSet<String>>,
}

/// Records which nodes hold an address.
pub struct VipObserver(ObserverThread);

/// Records on which nodes a program works in a folder. The pid namespace of a process identifies its node.
pub struct DirectoryObserver(ObserverThread);

struct ObserverThread {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<HolderHistory>>,
}

impl VipObserver {
    pub(super) fn start(lab_state: Arc<LabState>, vip: &str) -> VipObserver {
        let vip = vip.to_owned();
        VipObserver(ObserverThread::start(VIP_INTERVAL, move || {
            holders_by_address(&lab_state).remove(&vip).unwrap_or_default()
        }))
    }

    pub(super) fn start_for_duplicates(lab_state: Arc<LabState>) -> VipObserver {
        VipObserver(ObserverThread::start(DUPLICATES_INTERVAL, move || {
            // The nodes are read one after the other, so an address may only have moved in between.
            let duplicates = duplicate_addresses(&lab_state);
            if duplicates.is_empty() { duplicates } else { &duplicates & &duplicate_addresses(&lab_state) }
        }))
    }

    /// Stops observing and returns the results.
    pub fn finish(self) -> HolderHistory {
        self.0.finish()
    }
}

impl DirectoryObserver {
    pub(super) fn start(folder: PathBuf, program: &str) -> DirectoryObserver {
        let program = program.to_owned();
        DirectoryObserver(ObserverThread::start(DIRECTORY_INTERVAL, move || nodes_working_in(&folder, &program)))
    }

    /// Stops observing and returns the results.
    pub fn finish(self) -> HolderHistory {
        self.0.finish()
    }
}

impl ObserverThread {
    fn start(interval: Duration, find_holders: impl Fn() -> BTreeSet<String> + Send + 'static) -> ObserverThread {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let mut history = HolderHistory { overlap: Duration::ZERO, holders: Vec::new() };
            let mut last_poll = Instant::now();
            loop {
                let is_last_poll = stopped.load(Ordering::SeqCst);
                let holders = find_holders();
                let now = Instant::now();
                if holders.len() > 1 {
                    history.overlap += now - last_poll;
                }
                last_poll = now;
                if history.holders.last() != Some(&holders) {
                    history.holders.push(holders);
                }
                if is_last_poll {
                    return history;
                }
                thread::sleep(interval);
            }
        });
        ObserverThread { stop, thread: Some(thread) }
    }

    fn finish(mut self) -> HolderHistory {
        self.stop.store(true, Ordering::SeqCst);
        let thread = self.thread.take().expect("finish is called once, it takes self");
        thread.join().expect("observers do not panic")
    }
}

impl Drop for ObserverThread {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

fn holders_by_address(lab_state: &LabState) -> BTreeMap<String, BTreeSet<String>> {
    let mut holders = BTreeMap::<String, BTreeSet<String>>::new();
    for name in lab_state.machines.keys() {
        for address in lab_state.node(name).local_addresses() {
            holders.entry(address).or_default().insert(name.clone());
        }
    }
    holders
}

fn duplicate_addresses(lab_state: &LabState) -> BTreeSet<String> {
    let mut duplicates = BTreeSet::new();
    for (address, nodes) in holders_by_address(lab_state) {
        if nodes.len() > 1 && !address.starts_with("127.") {
            duplicates.extend(nodes.iter().map(|node| format!("{address} on {node}")));
        }
    }
    duplicates
}

/// The IPv4 addresses that are local in the network namespace of a process.
pub(super) fn local_addresses(pid: i32) -> BTreeSet<String> {
    let table = fs::read_to_string(format!("/proc/{pid}/net/fib_trie")).unwrap_or_default();
    let mut lines = table.lines().map(str::trim).peekable();
    let mut addresses = BTreeSet::new();
    // A node that finishes forwarded connections has a local route in a numbered table, but not the address.
    let mut is_numbered_table = false;
    while let Some(table_line) = lines.next() {
        if table_line.ends_with(':') {
            is_numbered_table = table_line.starts_with("Id ");
        }
        if !is_numbered_table
            && let Some(address) = table_line.strip_prefix("|-- ")
            && lines.peek().is_some_and(|kind| kind.starts_with("/32 host LOCAL"))
        {
            addresses.insert(address.to_owned());
        }
    }
    addresses
}

fn nodes_working_in(folder: &Path, program: &str) -> BTreeSet<String> {
    let Ok(folder_id) = fs::metadata(folder).map(|meta| (meta.dev(), meta.ino())) else {
        return BTreeSet::new();
    };
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter(|entry| entry.file_name().as_encoded_bytes()[0].is_ascii_digit());
    pids.filter(|pid| fs::read_to_string(pid.path().join("comm")).is_ok_and(|comm| comm.trim() == program))
        .filter(|pid| fs::metadata(pid.path().join("cwd")).is_ok_and(|cwd| (cwd.dev(), cwd.ino()) == folder_id))
        .filter_map(|pid| Some(fs::read_link(pid.path().join("ns/pid")).ok()?.to_string_lossy().into_owned()))
        .collect()
}
