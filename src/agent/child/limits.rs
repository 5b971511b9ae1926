//! Lets a child process of the daemon limit itself, before it begins work whose cost is unknown.

#![allow(unsafe_code, reason = "std has no safe form of these system calls")]

use nix::errno::Errno;
use nix::libc;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use std::io;

/// With this score, the kernel ends this process before any service if the machine runs out of memory.
const HIGHEST_OOM_SCORE: &str = "1000";

/// An allocation beyond `max_memory_bytes` aborts the process. It also ends with the thread that has started it.
pub fn limit_this_process(max_memory_bytes: u64, niceness: i32) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    // Some containers do not allow this.
    std::fs::write("/proc/self/oom_score_adj", HIGHEST_OOM_SCORE).ok();
    for (resource, wanted_limit) in [(libc::RLIMIT_DATA, max_memory_bytes), (libc::RLIMIT_CORE, 0)] {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: both calls get a pointer to a valid `rlimit`, and do not keep it.
        unsafe {
            Errno::result(libc::getrlimit(resource, &mut limit))?;
            limit.rlim_cur = limit.rlim_cur.min(wanted_limit);
            Errno::result(libc::setrlimit(resource, &limit))?;
        }
    }
    // SAFETY: the call takes an integer. It cannot fail, because lowering the priority needs no privilege.
    unsafe { libc::nice(niceness) };
    Ok(())
}
