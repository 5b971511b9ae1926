//! Finds the QEMU processes of this host without libvirt, and the processes that use a file.

use super::{HostError, HostResult, with_path_context};
use crate::process_info::ProcessInfo;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub struct QemuProcess {
    pub pid: i32,
    pub name: String,
    pub uuid: String,
}

impl QemuProcess {
    pub(super) fn user_and_group(&self) -> HostResult<(u32, u32)> {
        let path = format!("/proc/{}", self.pid);
        let directory = with_path_context(&path, fs::metadata(&path))?;
        Ok((directory.uid(), directory.gid()))
    }

    /// Identifies the process for [`process_has_live_threads`], also after its command line is gone.
    pub fn pid_and_start_time(&self) -> String {
        let start_time = ProcessInfo::read(self.pid).map(|process| process.start_time_ticks.to_string());
        format!("{} {}", self.pid, start_time.unwrap_or_default())
    }

    pub fn kill(&self) {
        if let Some(process) = ProcessInfo::read(self.pid) {
            process.kill(nix::sys::signal::Signal::SIGKILL);
        }
    }
}

pub fn list_qemu_processes() -> HostResult<Vec<QemuProcess>> {
    let mut processes = Vec::new();
    for entry in with_path_context("/proc", fs::read_dir("/proc"))? {
        let entry = with_path_context("/proc", entry)?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let program_name = read_process_file(&entry.path(), "comm")?;
        if program_name.starts_with(b"qemu") || program_name.starts_with(b"kvm") {
            let command_line = read_process_file(&entry.path(), "cmdline")?;
            processes.extend(parse_command_line(pid, &String::from_utf8_lossy(&command_line)));
        }
    }
    Ok(processes)
}

/// Reads a file below `/proc/PID`. It is empty if the process has just ended.
fn read_process_file(process_dir: &Path, name: &str) -> HostResult<Vec<u8>> {
    match fs::read(process_dir.join(name)) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => Ok(Vec::new()),
        result => with_path_context(process_dir, result),
    }
}

pub fn qemu_processes_with_uuid(uuid: &str) -> HostResult<Vec<QemuProcess>> {
    Ok(list_qemu_processes()?.into_iter().filter(|qemu| qemu.uuid == uuid).collect())
}

/// Reads the guest's name and UUID from the command line of a QEMU process. Returns None if there is no `-uuid`, which
/// means that libvirt did not start the process.
fn parse_command_line(pid: i32, command_line: &str) -> Option<QemuProcess> {
    let uuid = option_value(command_line, "-uuid")?.to_ascii_lowercase();
    let name = option_value(command_line, "-name").and_then(|value| value.strip_prefix("guest=")?.split(',').next());
    Some(QemuProcess { pid, name: name.unwrap_or_default().to_owned(), uuid })
}

fn option_value<'a>(command_line: &'a str, option: &str) -> Option<&'a str> {
    command_line.split('\0').skip_while(|arg| *arg != option).nth(1)
}

/// Whether a killed process still has a thread. A thread that waits for its storage can still complete a write.
pub fn process_has_live_threads(pid_and_start_time: &str) -> bool {
    let Some((pid, start_time)) = pid_and_start_time.split_once(' ') else { return false };
    let Some(process) = pid.parse().ok().and_then(ProcessInfo::read) else { return false };
    if start_time.parse() != Ok(process.start_time_ticks) {
        return false;
    }
    // A process shows as a zombie as soon as its main thread has exited, although other threads may still run. So count
    // the threads of a zombie.
    !process.is_zombie || fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|tasks| tasks.count() > 1)
}

/// Fails if a file is in use: a process of this host has it open under any name, or a process of any host has locked
/// it. QEMU locks the disk files that it uses.
pub fn check_file_not_in_use(path: &str) -> HostResult {
    let file_metadata = with_path_context(path, fs::metadata(path))?;
    for process in with_path_context("/proc", fs::read_dir("/proc"))?.flatten() {
        if has_file_open(&process.path(), &file_metadata) {
            let program = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            let pid = process.file_name().display().to_string();
            return Err(HostError::InUse { path: path.to_owned(), program: program.trim().to_owned(), pid });
        }
    }
    if is_locked(path) {
        return Err(HostError::Locked { path: path.to_owned() });
    }
    Ok(())
}

fn has_file_open(process_dir: &Path, file_metadata: &fs::Metadata) -> bool {
    // Errors are expected: most entries of `/proc` are not processes, and a process may end at any time.
    let Ok(descriptors) = fs::read_dir(process_dir.join("fd")) else { return false };
    let mut open_files = descriptors.flatten().filter_map(|descriptor| fs::metadata(descriptor.path()).ok());
    open_files.any(|file| file.dev() == file_metadata.dev() && file.ino() == file_metadata.ino())
}

/// Whether any process holds a lock on a file. On a file system without locks, the answer is no.
pub fn is_locked(path: &str) -> bool {
    // Look only at a regular file: opening a DRBD device could promote it automatically.
    if !Path::new(path).is_file() {
        return false;
    }
    let Ok(file) = fs::File::open(path) else { return false };
    let mut lock =
        libc::flock { l_type: libc::F_WRLCK as i16, l_whence: libc::SEEK_SET as i16, l_start: 0, l_len: 0, l_pid: 0 };
    fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok() && lock.l_type != libc::F_UNLCK as i16
}
