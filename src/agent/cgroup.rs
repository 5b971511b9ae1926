//! One cgroup per instance, so that hafen finds all processes of an instance, even after they fork.
//!
//! Answers: in which cgroup does an agent of this instance run, and which processes does the instance have?
//!
//! Layout: `MOUNT/hafen/KEY/INSTANCE/{run,op}`. MOUNT is the cgroup v2 mount that this process sees. KEY is eight hex
//! digits of a hash of the data directory's path, so that several daemons on one kernel do not collide. Actions that
//! start or change a service (start, promote, demote, migrate_from, notify, reload) run in `run`, and the service's
//! processes stay there. All other actions run in `op`, so that the process of a monitor is never taken for the
//! service. The folder is at the root of the hierarchy and not below the daemon's own unit: systemd empties a unit's
//! cgroup when the unit stops or restarts, and a restart of hafen must not disturb the services. systemd does not touch
//! cgroups that it did not create. hafen enables no controllers in its cgroups.
//!
//! `su` and `runuser` move a service into the scope of a login session, and may clear its environment. It stays there,
//! because logind removes the shared memory of a user without a session. It is recognised by its timer slack, which
//! every child inherits and PAM leaves alone: each cgroup has a value of its own, a little above the usual one.
//!
//! Without cgroup v2, or without write access to it, everything works, but only the next monitor detects that a service
//! died. The log says so once.

use super::journal::Process;
use hafen_model::{ActionKind, Digest, InstanceId};
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Once;

/// How many levels below `run` are searched for processes. Some services, such as container managers, create cgroups of
/// their own.
const DEPTH_MAX: u32 = 4;

/// The kernel's default timer slack, in ns.
const USUAL_SLACK: u32 = 50_000;
/// The cgroup of all login sessions.
const SESSIONS: &str = "user.slice";

/// The cgroup that an action enters.
pub struct Place {
    /// Its `cgroup.procs`, open for writing.
    pub procs: File,
    /// The timer slack that marks its processes.
    pub mark: u32,
}

/// The folder that holds the cgroups of all instances. None if there is no cgroup v2.
pub struct Cgroups {
    base: Option<PathBuf>,
    warned: Once,
}

impl Cgroups {
    /// Uses the given folder, or finds one. `key` is the data directory: it separates several daemons on one kernel.
    pub fn find(given: Option<PathBuf>, key: &Path) -> Self {
        let base = given.or_else(|| {
            let digest = Digest::of(key.as_os_str().as_encoded_bytes());
            Some(root()?.join("hafen").join(digest.short()))
        });
        let cgroups = Self { base, warned: Once::new() };
        match &cgroups.base {
            None => cgroups.warn(None, &io::Error::from(io::ErrorKind::NotFound)),
            Some(base) => match fs::create_dir_all(base) {
                Ok(()) => {}
                Err(error) => cgroups.warn(Some(base), &error),
            },
        }
        cgroups
    }

    /// Opens the cgroup for this kind of action. None if there are no cgroups.
    pub fn place(&self, instance: &InstanceId, kind: ActionKind) -> Option<Place> {
        let folder = self.folder(instance)?.join(match kind {
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateFrom
            | ActionKind::Notify
            | ActionKind::Reload => "run",
            ActionKind::Probe | ActionKind::Monitor | ActionKind::Stop | ActionKind::MigrateTo => "op",
        });
        let opened =
            fs::create_dir_all(&folder).and_then(|()| OpenOptions::new().write(true).open(folder.join("cgroup.procs")));
        let procs = opened.inspect_err(|error| self.warn(Some(&folder), error)).ok()?;
        Some(Place { procs, mark: mark_of(&folder) })
    }

    /// The cgroup that holds the long-lived processes of the instance.
    pub fn run_folder(&self, instance: &InstanceId) -> Option<PathBuf> {
        Some(self.folder(instance)?.join("run"))
    }

    /// The cgroup that holds all processes of the instance.
    pub fn whole_folder(&self, instance: &InstanceId) -> Option<PathBuf> {
        self.folder(instance)
    }

    /// Removes the empty cgroups of an instance after its stop.
    pub fn remove(&self, instance: &InstanceId) {
        if let Some(folder) = self.folder(instance) {
            remove_empty(&folder);
        }
    }

    fn folder(&self, instance: &InstanceId) -> Option<PathBuf> {
        Some(self.base.as_ref()?.join(instance.to_string()))
    }

    fn warn(&self, folder: Option<&Path>, error: &io::Error) {
        self.warned.call_once(|| {
            let folder = folder.map(|folder| folder.display().to_string());
            tracing::warn!(folder, %error, "no cgroup v2: a service that dies is noticed by its next monitor only");
        });
    }
}

/// Removes the empty folders when the daemon ends.
impl Drop for Cgroups {
    fn drop(&mut self) {
        let Some(base) = &self.base else { return };
        for entry in fs::read_dir(base).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                remove_empty(&entry.path());
            }
        }
        let _ = fs::remove_dir(base);
    }
}

fn remove_empty(folder: &Path) {
    for part in [folder.join("run"), folder.join("op"), folder.to_owned()] {
        // The kernel refuses to remove a cgroup that still has processes, so it stays until they end.
        let _ = fs::remove_dir(part);
    }
}

/// Where cgroup v2 is mounted.
pub fn root() -> Option<PathBuf> {
    mount_of(&fs::read_to_string("/proc/self/mountinfo").ok()?)
}

/// The mount point of cgroup v2 in the text of `/proc/self/mountinfo` (proc(5)).
fn mount_of(mounts: &str) -> Option<PathBuf> {
    mounts.lines().find_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        (right.split(' ').next() == Some("cgroup2")).then(|| left.split(' ').nth(4).map(PathBuf::from))?
    })
}

/// The processes in a cgroup and below it.
pub fn processes(folder: &Path) -> BTreeSet<i32> {
    let mut found = BTreeSet::new();
    collect(folder, DEPTH_MAX, &mut found);
    found
}

/// Two cgroups may get the same mark. So it only decides when a monitor runs, and never what is killed.
fn mark_of(folder: &Path) -> u32 {
    let [high, low, ..] = Digest::of(folder.as_os_str().as_encoded_bytes()).0;
    USUAL_SLACK + 1 + u32::from(u16::from_be_bytes([high, low]))
}

/// The processes that began in a cgroup and are in login sessions now.
fn in_sessions(folder: &Path) -> BTreeSet<i32> {
    let mark = mark_of(folder).to_string();
    let mut all = root().map(|root| processes(&root.join(SESSIONS))).unwrap_or_default();
    all.retain(|pid| fs::read_to_string(format!("/proc/{pid}/timerslack_ns")).is_ok_and(|slack| slack.trim() == mark));
    all
}

/// The processes of an instance whose parent is none of its processes. If one of them ends, the service has ended, not
/// only a worker of it.
pub fn main_processes(folder: &Path) -> BTreeSet<i32> {
    let all = &processes(folder) | &in_sessions(folder);
    let is_main = |pid: &i32| Process::read(*pid).is_some_and(|process| !all.contains(&process.parent));
    all.iter().copied().filter(is_main).collect()
}

fn collect(folder: &Path, depth: u32, found: &mut BTreeSet<i32>) {
    if let Ok(text) = fs::read_to_string(folder.join("cgroup.procs")) {
        found.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
    }
    if depth == 0 {
        return;
    }
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect(&entry.path(), depth - 1, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_is_found_among_old_hierarchies() {
        let mounts = "31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755\n\
                      32 31 0:29 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu\n\
                      41 31 0:38 / /sys/fs/cgroup/unified rw,relatime shared:9 - cgroup2 cgroup2 rw\n";
        assert_eq!(mount_of(mounts), Some("/sys/fs/cgroup/unified".into()));
        assert_eq!(mount_of("23 1 0:1 / / rw - ext4 /dev/vda rw\n"), None);
    }
}
