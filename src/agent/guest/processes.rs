//! Finds the QEMU processes of this host without libvirt, and the processes that use a file.

use super::with_path_context;
use crate::journal::ProcessInfo;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use std::fs;
use std::os::unix::fs::MetadataExt;

pub struct QemuProcess {
    pub pid: i32,
    pub name: String,
    pub uuid: String,
}

impl QemuProcess {
    /// Names the process also after its command line is gone.
    pub fn pid_and_start_time(&self) -> String {
        format!(
            "{} {}",
            self.pid,
            state_and_start_time(&self.pid.to_string()).map(|(_, start_time)| start_time).unwrap_or_default()
        )
    }

    pub fn kill(&self) {
        ProcessInfo::read(self.pid).inspect(|process| process.kill(nix::sys::signal::Signal::SIGKILL));
    }
}

pub fn list_qemu() -> Result<Vec<QemuProcess>, String> {
    let mut processes = Vec::new();
    for entry in with_path_context("/proc", fs::read_dir("/proc"))? {
        let entry = with_path_context("/proc", entry)?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let read_proc_file = |name| match fs::read(entry.path().join(name)) {
            // It has just ended.
            Err(error) if matches!(error.raw_os_error(), Some(nix::libc::ENOENT | nix::libc::ESRCH)) => Ok(Vec::new()),
            other => with_path_context(entry.path(), other),
        };
        let program = read_proc_file("comm")?;
        if program.starts_with(b"qemu") || program.starts_with(b"kvm") {
            processes.extend(parse_command_line(pid, &String::from_utf8_lossy(&read_proc_file("cmdline")?)));
        }
    }
    Ok(processes)
}

pub fn qemu_with_uuid(uuid: &str) -> Result<Vec<QemuProcess>, String> {
    Ok(list_qemu()?.into_iter().filter(|qemu| qemu.uuid == uuid).collect())
}

fn parse_command_line(pid: i32, command_line: &str) -> Option<QemuProcess> {
    let option_value = |option| command_line.split('\0').skip_while(|arg| *arg != option).nth(1);
    let name = option_value("-name").and_then(|value| value.strip_prefix("guest=")?.split(',').next());
    Some(QemuProcess {
        pid,
        name: name.unwrap_or_default().to_owned(),
        uuid: option_value("-uuid")?.to_ascii_lowercase(),
    })
}

/// The state of a process, and when it began.
fn state_and_start_time(pid: &str) -> Option<(String, String)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(") ")?.1.split(' ').map(str::to_owned);
    Some((fields.next()?, fields.nth(18)?))
}

/// Whether a killed process still has a thread. One that waits for its storage can yet write.
pub fn has_threads(pid_and_start_time: &str) -> bool {
    let Some((pid, start_time)) = pid_and_start_time.split_once(' ') else { return false };
    let has_other_threads = || fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|tasks| tasks.count() > 1);
    state_and_start_time(pid).is_some_and(|(state, current_start_time)| {
        current_start_time == start_time && (state != "Z" || has_other_threads())
    })
}

/// Fails if a process of this host has the file open, under whatever name, or if any host has locked it, as QEMU does.
pub fn require_unused(path: &str) -> Result<(), String> {
    let target = with_path_context(path, fs::metadata(path))?;
    for process in with_path_context("/proc", fs::read_dir("/proc"))?.flatten() {
        // Most entries are no process, and a process may end at any time.
        let descriptors = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let is_target = |file: fs::Metadata| (file.dev(), file.ino()) == (target.dev(), target.ino());
        if descriptors.filter_map(|descriptor| fs::metadata(descriptor.path()).ok()).any(is_target) {
            let program = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            let pid = process.file_name();
            return Err(format!("{path} is in use by {} (process {})", program.trim(), pid.display()));
        }
    }
    // Opening a device could promote it.
    if !target.is_file() {
        return Ok(());
    }
    let (file, whence) = (with_path_context(path, fs::File::open(path))?, libc::SEEK_SET as i16);
    let mut lock = libc::flock { l_type: libc::F_WRLCK as i16, l_whence: whence, l_start: 0, l_len: 0, l_pid: 0 };
    // A file system without locks says nothing about other hosts.
    if fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok() && lock.l_type != libc::F_UNLCK as i16 {
        return Err(format!("{path} is locked by a process, probably on another host"));
    }
    Ok(())
}
