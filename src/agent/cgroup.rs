//! One cgroup per instance, so that hafen finds all processes of an instance, even after they fork.
//!
//! This module chooses the cgroup in which an instance's agent runs, and lists the processes of an instance.
//!
//! Layout: `MOUNT/hafen/KEY/INSTANCE/{run,op}`. MOUNT is the cgroup v2 mount that this process sees. KEY is eight hex
//! digits of a hash of the data directory's path, so that several daemons on one kernel do not collide. Actions that
//! start or change a service (start, promote, demote, migrate_from, notify, reload) run in `run`, and the service's
//! processes stay there. All other actions run in `op`, so that the process of a monitor is never taken for the
//! service. The directory `hafen` is at the root of the hierarchy and not below the daemon's own unit: systemd empties
//! a unit's cgroup when the unit stops or restarts, and a restart of hafen must not disturb the services. systemd does
//! not touch cgroups that it did not create. hafen enables no controllers in its cgroups.
//!
//! `su` and `runuser` move a service into the scope of a login session, and may clear its environment. hafen leaves the
//! service in that scope, because logind removes the shared memory of a user without a session. hafen recognises such a
//! service by its timer slack (prctl(2)), which every child inherits and PAM does not change. The processes of each
//! cgroup get their own timer slack, a little above the kernel's default.
//!
//! Without cgroup v2, or without write access to it, all actions still work, but only the next monitor detects that a
//! service died. The daemon logs one warning about that.

use super::process_info::ProcessInfo;
use hafen_model::{ActionKind, Digest, InstanceId};
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Once;

/// How many levels of nested cgroups are searched for the processes of an instance. Some services, such as container
/// managers, create cgroups of their own.
const MAX_CGROUP_DEPTH: u32 = 4;

/// The kernel's default timer slack, in ns.
const DEFAULT_TIMER_SLACK_NS: u32 = 50_000;
/// The cgroup of all login sessions.
const LOGIN_SESSIONS_CGROUP: &str = "user.slice";

/// An open cgroup that the process of an action moves itself into.
pub struct ActionCgroupHandle {
    /// The cgroup's `cgroup.procs` file, open for writing.
    pub procs_file: File,
    /// The timer slack (prctl(2)) in nanoseconds that the process sets for itself. The value identifies the process and
    /// its children even after `su` has moved them to another cgroup.
    pub timer_slack_ns: u32,
}

/// The cgroups of all instances on this node.
pub struct Cgroups {
    /// The directory that holds one cgroup per instance. None if there is no cgroup v2.
    base_dir: Option<PathBuf>,
    no_cgroup_v2_warning: Once,
}

impl Cgroups {
    /// Puts the cgroups below `configured_dir`, or by default below the cgroup v2 mount. The default path contains a
    /// hash of `data_dir`, so that several daemons on one kernel do not collide.
    pub fn new(configured_dir: Option<PathBuf>, data_dir: &Path) -> Self {
        let base_dir = configured_dir.or_else(|| {
            let digest = Digest::of(data_dir.as_os_str().as_encoded_bytes());
            Some(mount_point()?.join("hafen").join(digest.short()))
        });
        let cgroups = Self { base_dir, no_cgroup_v2_warning: Once::new() };
        match &cgroups.base_dir {
            None => cgroups.warn_no_cgroup_v2_once(None, &io::Error::from(io::ErrorKind::NotFound)),
            Some(base_dir) => {
                if let Err(error) = fs::create_dir_all(base_dir) {
                    cgroups.warn_no_cgroup_v2_once(Some(base_dir), &error);
                }
            }
        }
        cgroups
    }

    /// Opens the cgroup for this kind of action. None if there are no cgroups.
    pub fn open_cgroup_for_action(&self, instance: &InstanceId, kind: ActionKind) -> Option<ActionCgroupHandle> {
        let dir = self.instance_dir(instance)?.join(match kind {
            ActionKind::Start
            | ActionKind::Promote
            | ActionKind::Demote
            | ActionKind::MigrateFrom
            | ActionKind::Notify
            | ActionKind::Reload => "run",
            ActionKind::Probe | ActionKind::Monitor | ActionKind::Stop | ActionKind::MigrateTo => "op",
        });
        let open_result =
            fs::create_dir_all(&dir).and_then(|()| OpenOptions::new().write(true).open(dir.join("cgroup.procs")));
        let procs_file = open_result.inspect_err(|error| self.warn_no_cgroup_v2_once(Some(&dir), error)).ok()?;
        Some(ActionCgroupHandle { procs_file, timer_slack_ns: identifying_timer_slack(&dir) })
    }

    /// The cgroup that holds the long-lived processes of the instance.
    pub fn run_dir(&self, instance: &InstanceId) -> Option<PathBuf> {
        Some(self.instance_dir(instance)?.join("run"))
    }

    /// Removes the empty cgroups of an instance after its stop.
    pub fn remove(&self, instance: &InstanceId) {
        if let Some(dir) = self.instance_dir(instance) {
            remove_empty_cgroups(&dir);
        }
    }

    /// The cgroup that holds all processes of the instance.
    pub fn instance_dir(&self, instance: &InstanceId) -> Option<PathBuf> {
        Some(self.base_dir.as_ref()?.join(instance.to_string()))
    }

    fn warn_no_cgroup_v2_once(&self, dir: Option<&Path>, error: &io::Error) {
        self.no_cgroup_v2_warning.call_once(|| {
            let dir = dir.map(|dir| dir.display().to_string());
            tracing::warn!(
                directory = dir,
                %error,
                "cgroup v2 is not available; crashes are detected only by monitors"
            );
        });
    }
}

/// Removes the empty cgroups of all instances when the daemon ends.
impl Drop for Cgroups {
    fn drop(&mut self) {
        let Some(base_dir) = &self.base_dir else { return };
        for entry in fs::read_dir(base_dir).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                remove_empty_cgroups(&entry.path());
            }
        }
        let _ = fs::remove_dir(base_dir);
    }
}

fn remove_empty_cgroups(dir: &Path) {
    for cgroup_dir in [dir.join("run"), dir.join("op"), dir.to_owned()] {
        // Ignore an error: the kernel refuses to remove a cgroup that still has processes, and such a cgroup must stay.
        let _ = fs::remove_dir(cgroup_dir);
    }
}

/// Where cgroup v2 is mounted.
pub fn mount_point() -> Option<PathBuf> {
    parse_mount_point(&fs::read_to_string("/proc/self/mountinfo").ok()?)
}

/// The mount point of cgroup v2 in the text of `/proc/self/mountinfo` (proc(5)).
fn parse_mount_point(mountinfo: &str) -> Option<PathBuf> {
    for line in mountinfo.lines() {
        if let Some((mount_fields, filesystem_fields)) = line.split_once(" - ")
            && filesystem_fields.split(' ').next() == Some("cgroup2")
            && let Some(mount_point) = mount_fields.split(' ').nth(4)
        {
            return Some(mount_point.into());
        }
    }
    None
}

/// The processes in a cgroup and below it.
pub fn pids_in_cgroup(dir: &Path) -> BTreeSet<i32> {
    let mut pids = BTreeSet::new();
    collect_pids(dir, MAX_CGROUP_DEPTH, &mut pids);
    pids
}

/// The timer slack that marks the processes of the cgroup `dir`, derived from a hash of the path. Two cgroups may get
/// the same value. A match may therefore be a process of another instance, so it only triggers a monitor, and never
/// selects a process to kill.
fn identifying_timer_slack(dir: &Path) -> u32 {
    let [high, low, ..] = Digest::of(dir.as_os_str().as_encoded_bytes()).0;
    DEFAULT_TIMER_SLACK_NS + 1 + u32::from(u16::from_be_bytes([high, low]))
}

/// The processes that started in the cgroup `dir` and were then moved to a login session, for example by `su`.
fn pids_moved_to_login_sessions(dir: &Path) -> BTreeSet<i32> {
    let timer_slack_ns = identifying_timer_slack(dir).to_string();
    let mut pids = mount_point().map(|mount| pids_in_cgroup(&mount.join(LOGIN_SESSIONS_CGROUP))).unwrap_or_default();
    pids.retain(|pid| {
        fs::read_to_string(format!("/proc/{pid}/timerslack_ns")).is_ok_and(|slack| slack.trim() == timer_slack_ns)
    });
    pids
}

/// The roots of the process trees in the cgroup `dir`: the processes whose parent does not belong to the instance. If
/// such a process exits, the service itself has ended, and not only one of its workers.
pub fn process_tree_root_pids(dir: &Path) -> BTreeSet<i32> {
    let pids = &pids_in_cgroup(dir) | &pids_moved_to_login_sessions(dir);
    let processes = pids.iter().filter_map(|pid| ProcessInfo::read(*pid));
    processes.filter(|process| !pids.contains(&process.parent_pid)).map(|process| process.pid).collect()
}

fn collect_pids(dir: &Path, remaining_depth: u32, pids: &mut BTreeSet<i32>) {
    if let Ok(text) = fs::read_to_string(dir.join("cgroup.procs")) {
        pids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
    }
    if remaining_depth == 0 {
        return;
    }
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect_pids(&entry.path(), remaining_depth - 1, pids);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cgroup2_mount_is_found_among_v1_hierarchies() {
        let mountinfo = "31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755\n\
                      32 31 0:29 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu\n\
                      41 31 0:38 / /sys/fs/cgroup/unified rw,relatime shared:9 - cgroup2 cgroup2 rw\n";
        assert_eq!(parse_mount_point(mountinfo), Some("/sys/fs/cgroup/unified".into()));
        assert_eq!(parse_mount_point("23 1 0:1 / / rw - ext4 /dev/vda rw\n"), None);
    }
}
