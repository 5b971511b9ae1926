//! Finds and ends the processes that an interrupted operation leaves behind, such as a server that is still starting.
//!
//! An operation is noted here if it timed out, was killed or outlived its daemon, together with its known processes.
//! Before the instance counts as stopped, [`Leftovers::end`] searches for all remaining processes, ends them, and
//! reports those that it cannot end.
//!
//! Processes are found in three ways, because a process can escape each single one: as descendants of known processes,
//! in the cgroups of the instance, and by the environment variables that hafen gives to the agent.
//!
//! The notes are files below the run directory, because they must outlive the daemon. Notes of another boot are
//! dropped.

use super::cgroup;
use super::journal::Process;
use hafen_model::InstanceId;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Time between SIGTERM and SIGKILL, so that a server can close its files.
const TERM_GRACE: Duration = Duration::from_secs(2);
/// How long killed processes may take to go away. A process that sleeps in the kernel takes longer.
const KILL_WAIT: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(20);
/// How many processes a message names.
const MOST_NAMED: usize = 5;

pub struct Leftovers {
    folder: PathBuf,
    boot: String,
    /// The environment variable `HAFEN_SOCKET=…`, which marks the processes of this daemon's agents.
    socket: String,
    noted: Mutex<BTreeMap<InstanceId, Vec<Process>>>,
}

#[derive(Serialize, Deserialize)]
struct Note {
    boot: String,
    instance: InstanceId,
    processes: Vec<Process>,
}

impl Leftovers {
    /// `boot` is the kernel's boot id, because process ids are only valid on the same boot.
    pub fn open(folder: PathBuf, boot: String, socket: &Path) -> std::io::Result<Self> {
        fs::create_dir_all(&folder)?;
        let mut noted = BTreeMap::new();
        for entry in fs::read_dir(&folder)?.flatten() {
            let text = fs::read(entry.path()).unwrap_or_default();
            match serde_json::from_slice::<Note>(&text) {
                Ok(note) if note.boot == boot => _ = noted.insert(note.instance, note.processes),
                Ok(_) | Err(_) => _ = fs::remove_file(entry.path()),
            }
        }
        let socket = format!("HAFEN_SOCKET={}", socket.display());
        Ok(Self { folder, boot, socket, noted: Mutex::new(noted) })
    }

    /// Notes that an operation on this instance was interrupted, and which processes outlived it.
    pub fn note(&self, instance: &InstanceId, processes: &[Process]) {
        let mut noted = self.noted.lock().unwrap_or_else(PoisonError::into_inner);
        let known = noted.entry(instance.clone()).or_default();
        known.extend(processes.iter().copied().filter(|process| !known.contains(process)).collect::<Vec<_>>());
        let note = Note { boot: self.boot.clone(), instance: instance.clone(), processes: known.clone() };
        let written = serde_json::to_vec(&note).map_err(std::io::Error::other);
        if let Err(error) = written.and_then(|text| fs::write(self.path(instance), text)) {
            // This daemon keeps the note in memory. The next daemon has to find the processes by cgroup and
            // environment.
            tracing::warn!(%instance, %error, "failed to note that an operation was cut off");
        }
    }

    /// Whether an operation on this instance was interrupted since the last successful [`Self::end`].
    pub fn is_noted(&self, instance: &InstanceId) -> bool {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner).contains_key(instance)
    }

    /// Ends the processes that interrupted operations left behind for this instance. The error names the processes that
    /// still live.
    pub async fn end(&self, instance: &InstanceId, cgroup: Option<&Path>) -> Result<(), String> {
        if !self.is_noted(instance) {
            return Ok(());
        }
        for (signal, patience) in [(Signal::SIGTERM, TERM_GRACE), (Signal::SIGKILL, KILL_WAIT)] {
            let until = tokio::time::Instant::now() + patience;
            loop {
                let left = self.find(instance, cgroup);
                if left.is_empty() {
                    self.forget(instance);
                    return Ok(());
                }
                if signal == Signal::SIGTERM {
                    tracing::warn!(%instance, processes = names(&left), "ending what an operation left behind");
                }
                left.iter().for_each(|process| process.kill(signal));
                // Wait for the end of these processes. The loop then searches again, because they may have forked in
                // the meantime.
                while tokio::time::Instant::now() < until && left.iter().any(|process| process.lives()) {
                    tokio::time::sleep(LOOK).await;
                }
                if tokio::time::Instant::now() >= until {
                    break;
                }
            }
        }
        let left = self.find(instance, cgroup);
        if left.is_empty() {
            self.forget(instance);
            return Ok(());
        }
        Err(format!("an earlier operation that was cut off has left processes that cannot be ended: {}", names(&left)))
    }

    fn find(&self, instance: &InstanceId, cgroup: Option<&Path>) -> Vec<Process> {
        let noted = self.noted.lock().unwrap_or_else(PoisonError::into_inner).get(instance).cloned();
        let living = noted.unwrap_or_default().into_iter().filter(|process| process.lives());
        let mut roots: BTreeSet<i32> = living.map(|process| process.pid).collect();
        roots.extend(cgroup.map(cgroup::processes).unwrap_or_default());
        roots.extend(self.marked(instance));
        let own = std::process::id() as i32;
        roots.retain(|pid| *pid > 1 && *pid != own);
        let roots: Vec<i32> = roots.into_iter().collect();
        let family = family_of(&roots).into_iter();
        roots.iter().filter_map(|pid| Process::read(*pid)).chain(family).filter(|process| process.lives()).collect()
    }

    /// Processes that have the environment variables of this instance's agents.
    fn marked(&self, instance: &InstanceId) -> Vec<i32> {
        let name = format!("HAFEN_INSTANCE={instance}");
        let is_marked = |pid: &i32| {
            let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            let has = |wanted: &str| environment.split(|byte| *byte == 0).any(|entry| entry == wanted.as_bytes());
            has(&name) && has(&self.socket)
        };
        all_processes().into_iter().filter(is_marked).collect()
    }

    fn forget(&self, instance: &InstanceId) {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner).remove(instance);
        let _ = fs::remove_file(self.path(instance));
    }

    fn path(&self, instance: &InstanceId) -> PathBuf {
        self.folder.join(format!("{instance}.json"))
    }
}

/// All descendants of these processes, without the processes themselves.
pub fn family_of(roots: &[i32]) -> Vec<Process> {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for process in all_processes().into_iter().filter_map(Process::read) {
        children.entry(process.parent).or_default().push(process);
    }
    let mut found: Vec<Process> = Vec::new();
    let mut next: Vec<i32> = roots.to_vec();
    while let Some(pid) = next.pop() {
        for child in children.remove(&pid).unwrap_or_default() {
            next.push(child.pid);
            found.push(child);
        }
    }
    found
}

fn all_processes() -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

fn names(processes: &[Process]) -> String {
    let name = |process: &Process| {
        let name = fs::read_to_string(format!("/proc/{}/comm", process.pid)).unwrap_or_default();
        format!("{} ({})", process.pid, name.trim())
    };
    let named: Vec<String> = processes.iter().take(MOST_NAMED).map(name).collect();
    let more = processes.len().saturating_sub(MOST_NAMED);
    if more == 0 { named.join(", ") } else { format!("{} and {more} more", named.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    fn sleeper(environment: &[(&str, &str)]) -> Child {
        Command::new("sleep").arg("62").env_clear().envs(environment.iter().copied()).spawn().unwrap()
    }

    fn leftovers(folder: &Path) -> Leftovers {
        Leftovers::open(folder.into(), "b1".into(), &folder.join("socket")).unwrap()
    }

    #[tokio::test]
    async fn what_is_noted_or_marked_is_ended_and_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket").display().to_string();
        let (db, web) = (InstanceId::plain("db"), InstanceId::plain("web"));
        let mut known = sleeper(&[]);
        let mut marked = sleeper(&[("HAFEN_INSTANCE", "db"), ("HAFEN_SOCKET", &socket)]);
        let mut other = sleeper(&[("HAFEN_INSTANCE", "web"), ("HAFEN_SOCKET", &socket)]);
        let mut foreign = sleeper(&[("HAFEN_INSTANCE", "db"), ("HAFEN_SOCKET", "/elsewhere")]);
        leftovers(folder.path()).note(&db, &[Process::read(known.id() as i32).unwrap()]);
        let next = leftovers(folder.path());
        assert!(next.is_noted(&db) && !next.is_noted(&web), "a daemon that starts anew knows it, too");
        next.end(&web, None).await.unwrap();
        next.end(&db, None).await.unwrap();
        assert!(known.wait().is_ok() && marked.wait().is_ok());
        for child in [&mut other, &mut foreign] {
            assert!(child.try_wait().unwrap().is_none(), "it is not this instance's");
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert!(!next.is_noted(&db) && !leftovers(folder.path()).is_noted(&db));
    }

    #[test]
    fn notes_of_another_boot_are_dropped() {
        let folder = tempfile::tempdir().unwrap();
        leftovers(folder.path()).note(&InstanceId::plain("db"), &[]);
        let next = Leftovers::open(folder.path().into(), "b2".into(), Path::new("s")).unwrap();
        assert!(!next.is_noted(&InstanceId::plain("db")));
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
