//! Reports at once when a main process of an instance ends, without polling.
//!
//! [`Watches::arm`] starts a task for an instance. The task sleeps on the pidfds of the instance's main processes and
//! on its `cgroup.events`. Both are needed: if only the main process of nginx is killed, its workers live on, and the
//! cgroup does not become empty. When one ends, the task sends a [`Death`] and watches the remaining processes. An
//! instance without processes, such as an address, is not watched. Instances that are systemd units are watched by
//! `systemd`.
//!
//! Invariants: while nothing ends, the task does no work. Processes that end together cause one event. An end is
//! reported at once, then at most every [`QUIET`], and is never lost. If process 1 reaps slowly, an end is reported
//! twice: at once, and when the process id is free.

#![allow(unsafe_code, reason = "tokio trusts the caller to keep a file open")]

use super::cgroup::{main_processes, processes};
use super::journal::Process;
use super::process::pidfd_open;
use hafen_model::InstanceId;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Processes of one service end together. This delay of a few milliseconds turns them into one event.
const DEBOUNCE: Duration = Duration::from_millis(3);
/// The shortest time between two events of an instance. A service that forks and ends all the time then causes at most
/// five monitors a second.
const QUIET: Duration = Duration::from_millis(200);
/// How long an event waits until the parent of the ended process, mostly process 1, has reaped it.
const REAP_AT_ONCE: Duration = Duration::from_millis(8);
/// How long a second event then waits for the reaping. After this time there is no second event.
const REAP_LATER: Duration = Duration::from_secs(5);
const REAP_PAUSE_MAX: Duration = Duration::from_millis(20);
/// How many main processes of an instance are watched. Most services have one; `cgroup.events` covers the rest.
const MAINS_MAX: usize = 256;

/// A process of an instance has ended, so the instance must be monitored at once. Only the monitor decides whether the
/// instance has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Death {
    pub instance: InstanceId,
    /// A text for operators.
    pub what: String,
}

/// The watches of this node, at most one per instance.
pub struct Watches {
    deaths: mpsc::Sender<Death>,
    tasks: Mutex<BTreeMap<InstanceId, JoinHandle<()>>>,
}

impl Watches {
    pub fn new(deaths: mpsc::Sender<Death>) -> Self {
        Self { deaths, tasks: Mutex::default() }
    }

    /// Watches the processes in a cgroup. Replaces an earlier watch of the instance.
    pub fn arm(&self, instance: &InstanceId, run_folder: PathBuf) {
        // Open the processes before this function returns, so that no later end is missed.
        let targets = Targets::of(&run_folder);
        self.put(instance, watch(instance.clone(), run_folder, targets, self.deaths.clone()));
    }

    /// Runs another kind of watch for an instance. `watch` gets the channel for its events.
    pub fn arm_with<F>(&self, instance: &InstanceId, watch: impl FnOnce(mpsc::Sender<Death>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.put(instance, watch(self.deaths.clone()));
    }

    /// Ends the watch. Returns whether there was one.
    pub fn disarm(&self, instance: &InstanceId) -> bool {
        match self.lock().remove(instance) {
            Some(task) => {
                task.abort();
                true
            }
            None => false,
        }
    }

    fn put(&self, instance: &InstanceId, watch: impl Future<Output = ()> + Send + 'static) {
        if let Some(before) = self.lock().insert(instance.clone(), tokio::spawn(watch)) {
            before.abort();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<InstanceId, JoinHandle<()>>> {
        // A panic elsewhere cannot leave this map half changed.
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        for task in self.lock().values() {
            task.abort();
        }
    }
}

struct Targets {
    mains: Vec<(i32, AsyncFd<OwnedFd>)>,
    /// A main process that ended while the list was read.
    gone: Option<i32>,
    events: Option<AsyncFd<File>>,
}

impl Targets {
    /// None: the cgroup has no processes.
    fn of(folder: &Path) -> Option<Self> {
        // Open the file before reading it: a later change then wakes the first wait.
        let events = File::open(folder.join("cgroup.events")).ok();
        let populated = events.as_ref().is_some_and(is_populated);
        // A service in a login session leaves its cgroup empty.
        let events = events.filter(|_| populated);
        // SAFETY: the file belongs to the AsyncFd, and is open for as long as that.
        let events = events.and_then(|file| unsafe { AsyncFd::register_with_interest(file, Interest::PRIORITY) }.ok());
        let (mut mains, mut gone) = (Vec::new(), None);
        for pid in main_processes(folder).into_iter().take(MAINS_MAX) {
            match pidfd_open(pid) {
                Ok(pidfd) => mains.push((pid, pidfd)),
                Err(_) => gone = Some(pid),
            }
        }
        (populated || gone.is_some() || !mains.is_empty()).then_some(Self { mains, gone, events })
    }

    /// Waits for the first end. Returns the main process that ended, or None if the last process of the cgroup ended.
    async fn end(&self) -> Option<i32> {
        if self.gone.is_some() {
            return self.gone;
        }
        let mains = self.mains.iter().map(|(pid, pidfd)| {
            Box::pin(async move {
                let _ = pidfd.readable().await;
                Some(*pid)
            })
        });
        let main = async {
            if self.mains.is_empty() {
                return std::future::pending().await;
            }
            futures_util::future::select_all(mains).await.0
        };
        tokio::select! {
            pid = main => pid,
            () = self.emptied() => None,
        }
    }

    async fn emptied(&self) {
        let Some(events) = &self.events else { return std::future::pending().await };
        loop {
            match events.ready(Interest::PRIORITY).await {
                Ok(mut guard) => {
                    if !is_populated(events.get_ref()) {
                        return;
                    }
                    guard.clear_ready();
                }
                Err(_) => return std::future::pending().await,
            }
        }
    }
}

/// Reads `populated` of `cgroup.events`. Reading also re-arms the notification (kernel: cgroup-v2, "cgroup.events").
fn is_populated(mut file: &File) -> bool {
    use std::io::{Read, Seek};
    let mut text = String::new();
    file.rewind().and_then(|()| file.read_to_string(&mut text)).is_ok() && text.contains("populated 1")
}

async fn watch(instance: InstanceId, folder: PathBuf, targets: Option<Targets>, deaths: mpsc::Sender<Death>) {
    let mut targets = targets;
    let mut told: Option<Instant> = None;
    while let Some(now) = targets {
        let pid = now.end().await;
        let ended = Instant::now();
        tokio::time::sleep(DEBOUNCE).await;
        if let Some(told) = told {
            tokio::time::sleep_until(told + QUIET).await;
        }
        let reaped = gone_within(pid, REAP_AT_ONCE).await;
        // Watch again before the event is sent, so that no end in between is missed.
        targets = Targets::of(&folder);
        let left = processes(&folder).len();
        let what = match pid {
            Some(pid) => format!("main process {pid} ended; {left} left"),
            None => format!("the last process ended; {left} left"),
        };
        tracing::info!(%instance, what, after_ms = ended.elapsed().as_millis() as u64, "a process of an instance ended");
        let death = Death { instance: instance.clone(), what };
        if deaths.send(death.clone()).await.is_err() {
            return;
        }
        if !reaped && gone_within(pid, REAP_LATER).await && deaths.send(death).await.is_err() {
            return;
        }
        told = Some(Instant::now());
    }
}

/// Waits until the process has been reaped. `kill -0` still finds a zombie, so a monitor could take it for a running
/// process.
async fn gone_within(pid: Option<i32>, patience: Duration) -> bool {
    let Some(pid) = pid else { return true };
    let deadline = Instant::now() + patience;
    let mut pause = Duration::from_millis(1);
    while Process::read(pid).is_some_and(|process| process.is_zombie) {
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(REAP_PAUSE_MAX);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::Cgroups;
    use hafen_model::ActionKind;
    use std::io::Write;
    use std::process::Command;

    #[tokio::test]
    async fn as_root_an_emptied_cgroup_is_told_by_the_kernel() {
        let key = tempfile::tempdir().unwrap();
        let cgroups = Cgroups::find(None, key.path());
        let instance = InstanceId::plain("emptied");
        let mut place = cgroups.place(&instance, ActionKind::Start).expect("this test needs root and cgroup v2");
        let folder = cgroups.run_folder(&instance).unwrap();
        assert!(Targets::of(&folder).is_none(), "nothing to watch in an empty one");
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        place.procs.write_all(child.id().to_string().as_bytes()).unwrap();
        let targets = Targets::of(&folder).unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(20), targets.emptied()).await.is_err());
        child.kill().unwrap();
        tokio::time::timeout(Duration::from_secs(5), targets.emptied()).await.unwrap();
        child.wait().unwrap();
        drop(targets);
        cgroups.remove(&instance);
        assert!(!folder.exists());
    }
}
