//! Finds and ends the processes that an interrupted operation leaves behind, such as a server that is still starting.
//!
//! If an operation timed out, was killed or outlived its daemon, this module records its instance and its known
//! processes. Before the instance counts as stopped, [`LeftoverProcesses::terminate`] searches for all remaining
//! processes, ends them, and reports those that it cannot end.
//!
//! Processes are found in three ways, because no single way finds all of them: as descendants of known processes, in
//! the cgroups of the instance, and by the environment variables that hafen gives to the agent.
//!
//! The records are files below the run directory, because they must outlive the daemon. Records of another boot are
//! dropped.

use super::cgroup;
use super::process_info::{ProcessInfo, all_pids, descendants_of};
use hafen_model::InstanceId;
use hafen_model::text::output::without_control_characters;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Time between SIGTERM and SIGKILL, so that a server can close its files.
const SIGTERM_GRACE: Duration = Duration::from_secs(2);
/// How long killed processes may take to go away. A process that sleeps in the kernel takes longer.
const SIGKILL_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The most processes that a log line or an error message lists.
const MAX_PROCESSES_IN_MESSAGE: usize = 5;

/// The error for leftover processes that survived SIGKILL. Holds their ids and names.
#[derive(Debug, thiserror::Error)]
#[error("processes left by an interrupted operation cannot be killed: {0}")]
pub struct UnkillableProcesses(String);

/// The processes that interrupted operations have left running since the last boot, by instance.
pub struct LeftoverProcesses {
    dir: PathBuf,
    boot_id: String,
    /// The environment variable `HAFEN_SOCKET=…`, which marks the processes of this daemon's agents.
    hafen_socket_env_entry: String,
    processes_by_instance: Mutex<BTreeMap<InstanceId, Vec<ProcessInfo>>>,
}

#[derive(Serialize, Deserialize)]
struct LeftoverProcessRecord {
    #[serde(rename = "boot")]
    boot_id: String,
    instance: InstanceId,
    processes: Vec<ProcessInfo>,
}

impl LeftoverProcesses {
    /// Loads the records in `dir`. Deletes those that do not match the kernel's `boot_id`, because process ids are
    /// valid only within one boot.
    pub fn open(dir: PathBuf, boot_id: String, socket: &Path) -> std::io::Result<Self> {
        fs::create_dir_all(&dir)?;
        let mut processes_by_instance = BTreeMap::new();
        for entry in fs::read_dir(&dir)?.flatten() {
            let text = fs::read(entry.path()).unwrap_or_default();
            match serde_json::from_slice::<LeftoverProcessRecord>(&text) {
                Ok(stored_record) if stored_record.boot_id == boot_id => {
                    _ = processes_by_instance.insert(stored_record.instance, stored_record.processes)
                }
                Ok(_) | Err(_) => _ = fs::remove_file(entry.path()),
            }
        }
        let hafen_socket_env_entry = format!("HAFEN_SOCKET={}", socket.display());
        Ok(Self { dir, boot_id, hafen_socket_env_entry, processes_by_instance: Mutex::new(processes_by_instance) })
    }

    /// Notes that an operation on this instance was interrupted, and which processes outlived it.
    pub fn record(&self, instance: &InstanceId, processes: &[ProcessInfo]) {
        let mut processes_by_instance = self.processes_by_instance.lock().unwrap_or_else(PoisonError::into_inner);
        let instance_processes = processes_by_instance.entry(instance.clone()).or_default();
        for process in processes {
            if !instance_processes.contains(process) {
                instance_processes.push(*process);
            }
        }
        let stored_record = LeftoverProcessRecord {
            boot_id: self.boot_id.clone(),
            instance: instance.clone(),
            processes: instance_processes.clone(),
        };
        let record_json = serde_json::to_vec(&stored_record).map_err(std::io::Error::other);
        if let Err(error) = record_json.and_then(|text| fs::write(self.record_path(instance), text)) {
            // The record is still in memory. After a restart, the daemon can find the processes only by their cgroup
            // and environment.
            tracing::warn!(%instance, %error, "failed to record an interrupted operation");
        }
    }

    /// Whether an operation on this instance was interrupted since the last successful [`Self::terminate`].
    pub fn has_interrupted_operation(&self, instance: &InstanceId) -> bool {
        self.processes_by_instance.lock().unwrap_or_else(PoisonError::into_inner).contains_key(instance)
    }

    /// Ends the processes that interrupted operations left behind for this instance. The error names the processes that
    /// still live.
    pub async fn terminate(&self, instance: &InstanceId, cgroup_dir: Option<&Path>) -> Result<(), UnkillableProcesses> {
        if !self.has_interrupted_operation(instance) {
            return Ok(());
        }
        for (signal, timeout) in [(Signal::SIGTERM, SIGTERM_GRACE), (Signal::SIGKILL, SIGKILL_TIMEOUT)] {
            let deadline = tokio::time::Instant::now() + timeout;
            loop {
                let survivors = self.find_processes(instance, cgroup_dir);
                if survivors.is_empty() {
                    self.forget(instance);
                    return Ok(());
                }
                if signal == Signal::SIGTERM {
                    tracing::warn!(
                        %instance,
                        processes = describe_processes(&survivors),
                        "killing processes left by an interrupted operation"
                    );
                }
                for survivor in &survivors {
                    survivor.kill(signal);
                }
                // Wait for the end of these processes. The loop then searches again, because they may have forked in
                // the meantime.
                while tokio::time::Instant::now() < deadline && survivors.iter().any(|process| process.is_alive()) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                if tokio::time::Instant::now() >= deadline {
                    break;
                }
            }
        }
        let survivors = self.find_processes(instance, cgroup_dir);
        if survivors.is_empty() {
            self.forget(instance);
            return Ok(());
        }
        Err(UnkillableProcesses(describe_processes(&survivors)))
    }

    fn find_processes(&self, instance: &InstanceId, cgroup: Option<&Path>) -> Vec<ProcessInfo> {
        let recorded_processes =
            self.processes_by_instance.lock().unwrap_or_else(PoisonError::into_inner).get(instance).cloned();
        let living_processes = recorded_processes.unwrap_or_default().into_iter().filter(|process| process.is_alive());
        let mut root_pids: BTreeSet<i32> = living_processes.map(|process| process.pid).collect();
        root_pids.extend(cgroup.map(cgroup::pids_in_cgroup).unwrap_or_default());
        root_pids.extend(self.pids_by_environment(instance));
        let own_pid = std::process::id() as i32;
        root_pids.retain(|pid| *pid > 1 && *pid != own_pid);
        let root_pids: Vec<i32> = root_pids.into_iter().collect();
        let descendants = descendants_of(&root_pids).into_iter();
        root_pids
            .iter()
            .filter_map(|pid| ProcessInfo::read(*pid))
            .chain(descendants)
            .filter(|process| process.is_alive())
            .collect()
    }

    /// Processes that have the environment variables of this instance's agents.
    fn pids_by_environment(&self, instance: &InstanceId) -> Vec<i32> {
        let instance_variable = format!("HAFEN_INSTANCE={instance}");
        let mut pids = all_pids();
        pids.retain(|pid| process_has_env_entries(*pid, &[&instance_variable, &self.hafen_socket_env_entry]));
        pids
    }

    fn forget(&self, instance: &InstanceId) {
        self.processes_by_instance.lock().unwrap_or_else(PoisonError::into_inner).remove(instance);
        let _ = fs::remove_file(self.record_path(instance));
    }

    fn record_path(&self, instance: &InstanceId) -> PathBuf {
        self.dir.join(format!("{instance}.json"))
    }
}

/// Whether the environment of a process has all of these entries of the form `NAME=VALUE`.
fn process_has_env_entries(pid: i32, variables: &[&str]) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    variables.iter().all(|variable| environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes()))
}

fn describe_processes(processes: &[ProcessInfo]) -> String {
    let mut descriptions = Vec::new();
    for process in processes.iter().take(MAX_PROCESSES_IN_MESSAGE) {
        let name = fs::read_to_string(format!("/proc/{}/comm", process.pid)).unwrap_or_default();
        descriptions.push(format!("{} ({})", process.pid, without_control_characters(name.trim())));
    }
    let omitted_count = processes.len().saturating_sub(MAX_PROCESSES_IN_MESSAGE);
    if omitted_count == 0 {
        descriptions.join(", ")
    } else {
        format!("{} and {omitted_count} more", descriptions.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    fn spawn_sleeper(environment: &[(&str, &str)]) -> Child {
        Command::new("sleep").arg("62").env_clear().envs(environment.iter().copied()).spawn().unwrap()
    }

    fn open_leftovers(dir: &Path) -> LeftoverProcesses {
        LeftoverProcesses::open(dir.into(), "b1".into(), &dir.join("socket")).unwrap()
    }

    #[tokio::test]
    async fn only_recorded_or_marked_processes_are_terminated() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket").display().to_string();
        let db = InstanceId::plain("db");
        let web = InstanceId::plain("web");
        let mut recorded_process = spawn_sleeper(&[]);
        let mut process_with_instance_env = spawn_sleeper(&[("HAFEN_INSTANCE", "db"), ("HAFEN_SOCKET", &socket)]);
        let mut other_instance_process = spawn_sleeper(&[("HAFEN_INSTANCE", "web"), ("HAFEN_SOCKET", &socket)]);
        let mut other_daemon_process = spawn_sleeper(&[("HAFEN_INSTANCE", "db"), ("HAFEN_SOCKET", "/elsewhere")]);
        open_leftovers(dir.path()).record(&db, &[ProcessInfo::read(recorded_process.id() as i32).unwrap()]);
        let reopened_leftovers = open_leftovers(dir.path());
        assert!(
            reopened_leftovers.has_interrupted_operation(&db) && !reopened_leftovers.has_interrupted_operation(&web),
            "the next daemon knows it, too"
        );
        reopened_leftovers.terminate(&web, None).await.unwrap();
        reopened_leftovers.terminate(&db, None).await.unwrap();
        assert!(recorded_process.wait().is_ok() && process_with_instance_env.wait().is_ok());
        for child in [&mut other_instance_process, &mut other_daemon_process] {
            assert!(child.try_wait().unwrap().is_none(), "it is not this instance's");
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert!(
            !reopened_leftovers.has_interrupted_operation(&db)
                && !open_leftovers(dir.path()).has_interrupted_operation(&db)
        );
    }

    #[test]
    fn records_of_another_boot_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        open_leftovers(dir.path()).record(&InstanceId::plain("db"), &[]);
        let reopened_leftovers = LeftoverProcesses::open(dir.path().into(), "b2".into(), Path::new("s")).unwrap();
        assert!(!reopened_leftovers.has_interrupted_operation(&InstanceId::plain("db")));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
