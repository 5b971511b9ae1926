//! Finds the QEMU processes of this host without libvirt, and the processes that use a file.

use super::at;
use crate::journal::Process;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use std::fs;
use std::os::unix::fs::MetadataExt;

pub struct Qemu {
    pub pid: i32,
    pub name: String,
    pub uuid: String,
}

impl Qemu {
    /// Names the process also after its command line is gone.
    pub fn stamp(&self) -> String {
        format!("{} {}", self.pid, stat(&self.pid.to_string()).map(|(_, began)| began).unwrap_or_default())
    }

    pub fn kill(&self) {
        Process::read(self.pid).inspect(|process| process.kill(nix::sys::signal::Signal::SIGKILL));
    }
}

pub fn all() -> Result<Vec<Qemu>, String> {
    let mut found = Vec::new();
    for entry in at("/proc", fs::read_dir("/proc"))? {
        let entry = at("/proc", entry)?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let read = |name| match fs::read(entry.path().join(name)) {
            // It has just ended.
            Err(error) if matches!(error.raw_os_error(), Some(nix::libc::ENOENT | nix::libc::ESRCH)) => Ok(Vec::new()),
            other => at(entry.path(), other),
        };
        let program = read("comm")?;
        if program.starts_with(b"qemu") || program.starts_with(b"kvm") {
            found.extend(parse(pid, &String::from_utf8_lossy(&read("cmdline")?)));
        }
    }
    Ok(found)
}

pub fn of(uuid: &str) -> Result<Vec<Qemu>, String> {
    Ok(all()?.into_iter().filter(|qemu| qemu.uuid == uuid).collect())
}

fn parse(pid: i32, command_line: &str) -> Option<Qemu> {
    let after = |option| command_line.split('\0').skip_while(|word| *word != option).nth(1);
    let name = after("-name").and_then(|value| value.strip_prefix("guest=")?.split(',').next());
    Some(Qemu { pid, name: name.unwrap_or_default().to_owned(), uuid: after("-uuid")?.to_ascii_lowercase() })
}

/// The state of a process, and when it began.
fn stat(pid: &str) -> Option<(String, String)> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(") ")?.1.split(' ').map(str::to_owned);
    Some((fields.next()?, fields.nth(18)?))
}

/// Whether a killed process still has a thread. One that waits for its storage can yet write.
pub fn has_threads(stamp: &str) -> bool {
    let Some((pid, began)) = stamp.split_once(' ') else { return false };
    let others = || fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|tasks| tasks.count() > 1);
    stat(pid).is_some_and(|(state, now)| now == began && (state != "Z" || others()))
}

/// Fails if a process of this host has the file open, under whatever name, or if any host has locked it, as QEMU does.
pub fn require_unused(path: &str) -> Result<(), String> {
    let meant = at(path, fs::metadata(path))?;
    for process in at("/proc", fs::read_dir("/proc"))?.flatten() {
        // Most entries are no process, and a process may end at any time.
        let open = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let is_meant = |file: fs::Metadata| (file.dev(), file.ino()) == (meant.dev(), meant.ino());
        if open.filter_map(|descriptor| fs::metadata(descriptor.path()).ok()).any(is_meant) {
            let program = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            let pid = process.file_name();
            return Err(format!("{path} is in use by {} (process {})", program.trim(), pid.display()));
        }
    }
    // Opening a device could promote it.
    if !meant.is_file() {
        return Ok(());
    }
    let (file, whole) = (at(path, fs::File::open(path))?, libc::SEEK_SET as i16);
    let mut lock = libc::flock { l_type: libc::F_WRLCK as i16, l_whence: whole, l_start: 0, l_len: 0, l_pid: 0 };
    // A file system without locks says nothing about other hosts.
    if fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok() && lock.l_type != libc::F_UNLCK as i16 {
        return Err(format!("{path} is locked by a process, probably on another host"));
    }
    Ok(())
}
