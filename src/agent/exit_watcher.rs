//! Reports at once when a main process of an instance ends, without polling.
//!
//! [`ExitWatchers::watch_cgroup`] starts a task for an instance. The task sleeps on the pidfds of the instance's main
//! processes and on its `cgroup.events`. Both are needed: if only the main process of nginx is killed, its workers live
//! on, and the cgroup does not become empty. When a main process ends or the cgroup becomes empty, the task sends a
//! [`ProcessDeath`] and watches the remaining processes. An instance without processes, such as an IP address, is not
//! watched. Instances that are systemd units are watched by `systemd`.
//!
//! Invariants: while nothing ends, the task does no work. Processes that end together cause one event. The first exit
//! is reported at once, later ones at most every [`MIN_EXIT_EVENT_INTERVAL`], and none is lost. If the init process is
//! slow to reap the exited process, an exit is reported twice: at once, and when the process id is free.

#![allow(unsafe_code, reason = "tokio trusts the caller to keep a file open")]

use crate::cgroup::{pids_in_cgroup, process_tree_root_pids};
use crate::process::pidfd_open;
use crate::process_info::ProcessInfo;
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

/// The processes of one service often exit at almost the same time. This short delay merges their exits into one event.
const EXIT_DEBOUNCE_DELAY: Duration = Duration::from_millis(3);
/// The shortest time between two [`ProcessDeath`] events of one instance. A service whose processes exit all the time
/// then causes at most five monitors a second.
const MIN_EXIT_EVENT_INTERVAL: Duration = Duration::from_millis(200);
/// How long a [`ProcessDeath`] event is delayed until the exited process has been reaped, usually by the init process.
const REAP_WAIT_BEFORE_EXIT_EVENT: Duration = Duration::from_millis(8);
/// If a process was still a zombie when its exit was reported, a second event is sent once it has been reaped. This is
/// how long hafen waits for that.
const REAP_WAIT_AFTER_EXIT_EVENT: Duration = Duration::from_secs(5);
const MAX_ZOMBIE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many main processes of an instance are watched. Most services have one. If there are more than this,
/// `cgroup.events` still reports when all of them have exited.
const MAX_WATCHED_ROOT_PROCESSES: usize = 256;

/// A process of an instance has ended, so the instance must be monitored at once. Only the monitor decides whether the
/// instance has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessDeath {
    pub instance: InstanceId,
    /// Says which process ended, in words for operators.
    pub description: String,
}

/// The tasks that wait for the processes of instances to exit, at most one task per instance.
pub struct ExitWatchers {
    death_sender: mpsc::Sender<ProcessDeath>,
    tasks: Mutex<BTreeMap<InstanceId, JoinHandle<()>>>,
}

impl ExitWatchers {
    pub fn new(death_sender: mpsc::Sender<ProcessDeath>) -> Self {
        Self { death_sender, tasks: Mutex::default() }
    }

    /// Watches the processes in a cgroup. Replaces an earlier watch of the instance.
    pub fn watch_cgroup(&self, instance: &InstanceId, cgroup_dir: PathBuf) {
        // Open the pidfds now and not in the task, so that an exit right after this function returns is not missed.
        let watched_processes = WatchedProcesses::open(&cgroup_dir);
        self.replace_watcher_task(
            instance,
            report_process_exits(instance.clone(), cgroup_dir, watched_processes, self.death_sender.clone()),
        );
    }

    /// Runs a custom task that waits for an instance to end, as for a systemd unit or a guest. `watch` gets the channel
    /// on which it reports the end.
    pub fn watch_with_custom_task<F>(&self, instance: &InstanceId, watch: impl FnOnce(mpsc::Sender<ProcessDeath>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.replace_watcher_task(instance, watch(self.death_sender.clone()));
    }

    /// Stops watching the processes of an instance. Returns whether they were being watched.
    pub fn unwatch(&self, instance: &InstanceId) -> bool {
        match self.lock().remove(instance) {
            Some(task) => {
                task.abort();
                true
            }
            None => false,
        }
    }

    fn replace_watcher_task(&self, instance: &InstanceId, watch: impl Future<Output = ()> + Send + 'static) {
        if let Some(previous) = self.lock().insert(instance.clone(), tokio::spawn(watch)) {
            previous.abort();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<InstanceId, JoinHandle<()>>> {
        // A panic elsewhere cannot leave this map half changed.
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ExitWatchers {
    fn drop(&mut self) {
        for task in self.lock().values() {
            task.abort();
        }
    }
}

struct WatchedProcesses {
    root_process_pidfds: Vec<(i32, AsyncFd<OwnedFd>)>,
    /// A main process that had already exited when its pidfd was to be opened.
    already_exited_pid: Option<i32>,
    cgroup_events: Option<AsyncFd<File>>,
}

impl WatchedProcesses {
    /// Opens a pidfd for each main process of a cgroup. Returns None if there is no process to watch.
    fn open(cgroup_dir: &Path) -> Option<Self> {
        // Open `cgroup.events` before listing the processes, so that the kernel notifies this descriptor of any exit
        // that empties the cgroup from now on.
        let cgroup_events = File::open(cgroup_dir.join("cgroup.events")).ok();
        let has_processes = cgroup_events.as_ref().is_some_and(is_populated);
        // `su` may have moved the service to a login session. The cgroup is then empty although the service runs, so
        // only the pidfds are watched.
        let cgroup_events = if has_processes { cgroup_events } else { None };
        // SAFETY: the AsyncFd owns the file, so the file stays open as long as the AsyncFd exists.
        let cgroup_events =
            cgroup_events.and_then(|file| unsafe { AsyncFd::register_with_interest(file, Interest::PRIORITY) }.ok());
        let mut root_process_pidfds = Vec::new();
        let mut already_exited_pid = None;
        for pid in process_tree_root_pids(cgroup_dir).into_iter().take(MAX_WATCHED_ROOT_PROCESSES) {
            match pidfd_open(pid) {
                Ok(pidfd) => root_process_pidfds.push((pid, pidfd)),
                Err(_) => already_exited_pid = Some(pid),
            }
        }
        if !has_processes && already_exited_pid.is_none() && root_process_pidfds.is_empty() {
            return None;
        }
        Some(Self { root_process_pidfds, already_exited_pid, cgroup_events })
    }

    /// Waits until a main process exits, and returns its id. Returns None if the cgroup became empty first.
    async fn wait_for_exit(&self) -> Option<i32> {
        if self.already_exited_pid.is_some() {
            return self.already_exited_pid;
        }
        let main_exits = self.root_process_pidfds.iter().map(|(pid, pidfd)| {
            Box::pin(async move {
                let _ = pidfd.readable().await;
                Some(*pid)
            })
        });
        let first_main_exit = async {
            if self.root_process_pidfds.is_empty() {
                return std::future::pending().await;
            }
            futures_util::future::select_all(main_exits).await.0
        };
        tokio::select! {
            pid = first_main_exit => pid,
            () = self.wait_until_cgroup_empty() => None,
        }
    }

    async fn wait_until_cgroup_empty(&self) {
        let Some(cgroup_events) = &self.cgroup_events else { return std::future::pending().await };
        loop {
            match cgroup_events.ready(Interest::PRIORITY).await {
                Ok(mut guard) => {
                    if !is_populated(cgroup_events.get_ref()) {
                        return;
                    }
                    guard.clear_ready();
                }
                Err(_) => return std::future::pending().await,
            }
        }
    }
}

/// Whether a cgroup has any process, according to its open file `cgroup.events`. Reading also re-arms the notification
/// (kernel: cgroup-v2, "cgroup.events").
fn is_populated(mut file: &File) -> bool {
    use std::io::{Read, Seek};
    let mut text = String::new();
    file.rewind().and_then(|()| file.read_to_string(&mut text)).is_ok() && text.contains("populated 1")
}

async fn report_process_exits(
    instance: InstanceId,
    cgroup_dir: PathBuf,
    watched_processes: Option<WatchedProcesses>,
    death_sender: mpsc::Sender<ProcessDeath>,
) {
    let mut watched_processes = watched_processes;
    let mut last_reported_at: Option<Instant> = None;
    while let Some(current_processes) = watched_processes {
        let pid = current_processes.wait_for_exit().await;
        let ended_at = Instant::now();
        tokio::time::sleep(EXIT_DEBOUNCE_DELAY).await;
        if let Some(last_reported_at) = last_reported_at {
            tokio::time::sleep_until(last_reported_at + MIN_EXIT_EVENT_INTERVAL).await;
        }
        let is_reaped = wait_until_reaped(pid, REAP_WAIT_BEFORE_EXIT_EVENT).await;
        // Open pidfds for the remaining processes before the event is sent, so that no exit in between is missed.
        watched_processes = WatchedProcesses::open(&cgroup_dir);
        let remaining_count = pids_in_cgroup(&cgroup_dir).len();
        let description = describe_exit(pid, remaining_count);
        tracing::info!(
            %instance,
            what = description,
            after_ms = ended_at.elapsed().as_millis() as u64,
            "a service process exited"
        );
        let death = ProcessDeath { instance: instance.clone(), description };
        if death_sender.send(death.clone()).await.is_err() {
            return;
        }
        if !is_reaped
            && wait_until_reaped(pid, REAP_WAIT_AFTER_EXIT_EVENT).await
            && death_sender.send(death).await.is_err()
        {
            return;
        }
        last_reported_at = Some(Instant::now());
    }
}

/// The text of a [`ProcessDeath`]. `pid` is the main process that has exited, or None if the cgroup became empty.
pub(crate) fn describe_exit(pid: Option<i32>, remaining_count: usize) -> String {
    match pid {
        Some(pid) => format!("main process {pid} exited; processes left: {remaining_count}"),
        None => format!("the last process exited; processes left: {remaining_count}"),
    }
}

/// Waits until the process has been reaped. `kill -0` still finds a zombie, so a monitor could take it for a running
/// process.
async fn wait_until_reaped(pid: Option<i32>, timeout: Duration) -> bool {
    let Some(pid) = pid else { return true };
    let deadline = Instant::now() + timeout;
    let mut poll_interval = Duration::from_millis(1);
    while ProcessInfo::read(pid).is_some_and(|process| process.is_zombie) {
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(poll_interval).await;
        poll_interval = (poll_interval * 2).min(MAX_ZOMBIE_POLL_INTERVAL);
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
    async fn as_root_the_kernel_reports_an_emptied_cgroup() {
        let data_dir = tempfile::tempdir().unwrap();
        let cgroups = Cgroups::new(None, data_dir.path());
        let instance = InstanceId::plain("emptied");
        let mut cgroup =
            cgroups.open_cgroup_for_action(&instance, ActionKind::Start).expect("this test needs root and cgroup v2");
        let cgroup_dir = cgroups.run_dir(&instance).unwrap();
        assert!(WatchedProcesses::open(&cgroup_dir).is_none(), "nothing to watch in an empty one");
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        cgroup.procs_file.write_all(child.id().to_string().as_bytes()).unwrap();
        let watched_processes = WatchedProcesses::open(&cgroup_dir).unwrap();
        assert!(
            tokio::time::timeout(Duration::from_millis(20), watched_processes.wait_until_cgroup_empty()).await.is_err()
        );
        child.kill().unwrap();
        tokio::time::timeout(Duration::from_secs(5), watched_processes.wait_until_cgroup_empty()).await.unwrap();
        child.wait().unwrap();
        drop(watched_processes);
        cgroups.remove(&instance);
        assert!(!cgroup_dir.exists());
    }
}
