//! Reads the processes of this machine from `/proc`, and signals them without hitting a reused process id.

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;

/// A process, identified by its id and its start time, because the kernel reuses ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessInfo {
    pub pid: i32,
    #[serde(rename = "parent")]
    pub parent_pid: i32,
    /// The process has ended, but its parent has not reaped it yet.
    pub is_zombie: bool,
    /// Start time in clock ticks since the boot.
    #[serde(rename = "started")]
    pub start_time_ticks: u64,
}

impl ProcessInfo {
    /// Reads a line of `/proc/PID/stat` (proc(5)). The program's name may contain any character, so fields are counted
    /// from the last `)`.
    pub fn parse(line: &str) -> Option<Self> {
        let pid = line.split(' ').next()?.parse().ok()?;
        let fields: Vec<&str> = line.rsplit_once(')')?.1.split_whitespace().collect();
        // The list begins with field 3, the state. Field 4 is the parent, and field 22 the start time.
        let is_zombie = matches!(*fields.first()?, "Z" | "X");
        Some(Self {
            pid,
            parent_pid: fields.get(1)?.parse().ok()?,
            is_zombie,
            start_time_ticks: fields.get(19)?.parse().ok()?,
        })
    }

    pub fn read(pid: i32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    /// Whether the process still runs. A zombie does not.
    pub fn is_alive(self) -> bool {
        Self::read(self.pid).is_some_and(|current_process| {
            current_process.start_time_ticks == self.start_time_ticks && !current_process.is_zombie
        })
    }

    /// Sends a signal, unless the process id belongs to another process by now.
    pub fn kill(self, signal: Signal) {
        if self.pid > 1 && self.is_alive() {
            let _ = nix::sys::signal::kill(Pid::from_raw(self.pid), signal);
        }
    }
}

/// All descendants of these processes, without the processes themselves.
pub fn descendants_of(root_pids: &[i32]) -> Vec<ProcessInfo> {
    let mut children_by_parent_pid: BTreeMap<i32, Vec<ProcessInfo>> = BTreeMap::new();
    for process in all_pids().into_iter().filter_map(ProcessInfo::read) {
        children_by_parent_pid.entry(process.parent_pid).or_default().push(process);
    }
    let mut descendants: Vec<ProcessInfo> = Vec::new();
    let mut pending_pids: Vec<i32> = root_pids.to_vec();
    while let Some(pid) = pending_pids.pop() {
        for child in children_by_parent_pid.remove(&pid).unwrap_or_default() {
            pending_pids.push(child.pid);
            descendants.push(child);
        }
    }
    descendants
}

pub fn all_pids() -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stat_line_is_parsed_whatever_the_process_name() {
        let line = "42 (a) b (c) S 7 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 123456 0 0";
        assert_eq!(
            ProcessInfo::parse(line),
            Some(ProcessInfo { pid: 42, parent_pid: 7, is_zombie: false, start_time_ticks: 123_456 })
        );
        assert_eq!(ProcessInfo::parse("nonsense"), None);
    }
}
