//! Observes the services from outside the cluster: which node holds which lock, and what the agents recorded.
//!
//! The process of a service holds a lock on a file that all nodes share (`e2e/harness/lab/Holder`). All nodes run on
//! the kernel of the host, so a lock becomes free the moment its holder ends. There are two violations. If a replica
//! finds no free lock, too many replicas run. If a service starts with a lower epoch (the sequence number of its claim)
//! than an earlier start, an old claim was used.

#![allow(unsafe_code, reason = "nix has no safe form of these calls")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::libc;

/// How often to look. The process that finds its lock taken records this itself, so the interval only decides how soon
/// the test sees it, and how exactly it measures outages.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the observer has seen so far.
#[derive(Debug, Clone, Default)]
pub struct Observations {
    /// All violations. The first is the important one, because it may cause the others.
    pub violations: Vec<String>,
    /// For each lock, how often it moved to another node.
    pub failovers: BTreeMap<String, usize>,
    pub starts: usize,
    /// For each lock, the longest time for which it was free.
    pub longest_outage: BTreeMap<String, Duration>,
    /// All lines that the agents recorded.
    pub records: Vec<String>,
}

/// A running observer.
pub struct Observer {
    dir: PathBuf,
    stop: Arc<AtomicBool>,
    observations: Arc<Mutex<Observations>>,
    thread: Option<JoinHandle<()>>,
}

impl Observer {
    /// Starts to watch these locks in a folder.
    pub fn start(dir: &Path, locks: &[String]) -> Observer {
        let stop = Arc::new(AtomicBool::new(false));
        let observations = Arc::new(Mutex::new(Observations::default()));
        let mut poller = LockPoller::new(dir, locks, Arc::clone(&observations));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::SeqCst) {
                poller.poll();
                thread::sleep(POLL_INTERVAL);
            }
            poller.poll();
        });
        Observer { dir: dir.to_owned(), stop, observations, thread: Some(thread) }
    }

    pub fn observations(&self) -> Observations {
        self.observations.lock().expect("no holder panics").clone()
    }

    pub fn violation(&self) -> Option<String> {
        self.observations.lock().expect("no holder panics").violations.first().cloned()
    }

    /// The process that holds a lock, as a pid of the host.
    pub fn holder(&self, lock: &str) -> Option<i32> {
        holder(&File::options().read(true).write(true).open(self.dir.join(lock)).ok()?)
    }

    /// Stops observing and returns what was seen.
    pub fn finish(mut self) -> Observations {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("observers do not panic");
        }
        self.observations()
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

struct LockPoller {
    records: PathBuf,
    bytes_read: u64,
    incomplete_line: String,
    locks: Vec<(String, File)>,
    free_since: BTreeMap<String, Instant>,
    last_node: BTreeMap<String, String>,
    /// For each lock: the highest epoch (sequence number of a claim) so far, and the recorded line that had it.
    epochs: BTreeMap<String, (u64, String)>,
    observations: Arc<Mutex<Observations>>,
}

impl LockPoller {
    fn new(dir: &Path, locks: &[String], observations: Arc<Mutex<Observations>>) -> Self {
        let open = |lock: &String| {
            let file = File::options().read(true).write(true).create(true).truncate(false).open(dir.join(lock));
            (lock.clone(), file.expect("the shared folder is writable"))
        };
        let records = dir.join("records");
        Self {
            records,
            bytes_read: 0,
            incomplete_line: String::new(),
            locks: locks.iter().map(open).collect(),
            free_since: BTreeMap::new(),
            last_node: BTreeMap::new(),
            epochs: BTreeMap::new(),
            observations,
        }
    }

    fn poll(&mut self) {
        self.read_records();
        let now = Instant::now();
        let mut observations = self.observations.lock().expect("no holder panics");
        for (lock, file) in &self.locks {
            match holder(file) {
                // If several copies may run, it does not matter which copy holds which lock.
                _ if !self.is_exclusive(lock) => {}
                Some(_) => {
                    self.free_since.remove(lock);
                }
                // The service has not started yet, so this is no outage.
                None if !self.last_node.contains_key(lock) => {}
                None => {
                    let free_duration = now - *self.free_since.entry(lock.clone()).or_insert(now);
                    let longest = observations.longest_outage.entry(lock.clone()).or_default();
                    *longest = free_duration.max(*longest);
                }
            }
        }
    }

    fn read_records(&mut self) {
        let mut new_text = String::new();
        let read_result = File::open(&self.records).and_then(|mut file| {
            file.seek(SeekFrom::Start(self.bytes_read))?;
            file.read_to_string(&mut new_text)
        });
        let Ok(length) = read_result else { return };
        self.bytes_read += length as u64;
        self.incomplete_line += &new_text;
        while let Some((line, remaining_text)) = self.incomplete_line.clone().split_once('\n') {
            self.incomplete_line = remaining_text.to_owned();
            self.check_record(line);
        }
    }

    /// Whether only one copy may run.
    fn is_exclusive(&self, lock: &str) -> bool {
        let second_lock = lock.strip_suffix(".0").map(|name| format!("{name}.1"));
        second_lock.is_none_or(|second_lock| !self.locks.iter().any(|(lock, _)| *lock == second_lock))
    }

    /// Checks a recorded line: `UPTIME NODE NAME EPOCH held|dropped|CONFLICT|fault …`
    fn check_record(&mut self, line: &str) {
        let mut observations = self.observations.lock().expect("no holder panics");
        observations.records.push(line.to_owned());
        let words: Vec<&str> = line.split(' ').collect();
        let [_, node, name, epoch, event, kind, ..] = words.as_slice() else { return };
        let lock = if *kind == "promoted" { format!("{name}.promoted") } else { format!("{name}.0") };
        match *event {
            "CONFLICT" => observations.violations.push(format!("a limit was exceeded: {line}")),
            "held" => {
                observations.starts += 1;
                if !self.is_exclusive(&lock) {
                    self.last_node.entry(lock).or_insert_with(|| (*node).to_owned());
                    return;
                }
                if let Some(previous_node) = self.last_node.insert(lock.clone(), (*node).to_owned())
                    && previous_node != *node
                {
                    *observations.failovers.entry(lock.clone()).or_default() += 1;
                }
                // Do not compare the epochs of promotions. A copy can be promoted under a claim that is older than that
                // of the copy promoted before it.
                if *kind == "promoted" {
                    return;
                }
                let Ok(epoch) = epoch.parse::<u64>() else { return };
                match self.epochs.get(&lock) {
                    Some((newest_epoch, newest_line)) if epoch < *newest_epoch => {
                        observations.violations.push(format!("an old claim acted: {line}, after {newest_line}"));
                    }
                    Some(_) | None => {
                        self.epochs.insert(lock, (epoch, line.to_owned()));
                    }
                }
            }
            _ => {}
        }
    }
}

/// The process that holds a write lock on a file. The query does not take the lock.
fn holder(file: &File) -> Option<i32> {
    // SAFETY: all zeroes is a valid request: the whole file, from its beginning.
    let mut request: libc::flock = unsafe { std::mem::zeroed() };
    request.l_type = libc::F_WRLCK as libc::c_short;
    // SAFETY: the request lives as long as the call.
    let return_code = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETLK, &raw mut request) };
    (return_code == 0 && request.l_type != libc::F_UNLCK as libc::c_short).then_some(request.l_pid)
}
