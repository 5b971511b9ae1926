//! The first process of a machine, and its power switch.
//!
//! It adopts all orphans below it (`PR_SET_CHILD_SUBREAPER`), so the machine is off when it has no children. It signals
//! only its own children, whose ids cannot be reused before it has waited for them.

use crate::{Playground, PowerAction, remove_dir_if_exists};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::os::fd::AsFd;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};

const KILL_INTERVAL: Duration = Duration::from_millis(1);

/// Runs until its standard input is closed, and then removes the machine.
pub async fn supervise(playground: &Playground, node: &str) -> io::Result<()> {
    // The keys of the user's terminal must not reach the machine.
    nix::unistd::setsid()?;
    nix::sys::prctl::set_child_subreaper(true)?;
    let result = serve(playground, node).await;
    kill_all_processes()?;
    result.and(remove_dir_if_exists(&playground.state_path(node)))
}

async fn serve(playground: &Playground, node: &str) -> io::Result<()> {
    let mut owner = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let mut child_exits = signal(SignalKind::child())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let listener = UnixListener::bind(playground.power_socket(node))?;
    loop {
        tokio::select! {
            connection = listener.accept() => answer(playground, node, connection?.0).await?,
            _ = child_exits.recv() => reap_children().map(drop)?,
            _ = owner.read_u8() => return Ok(()),
            _ = terminate.recv() => return Ok(()),
        }
    }
}

/// The client may be a process of a machine that has just lost its power, so its errors are ignored.
async fn answer(playground: &Playground, node: &str, mut client: UnixStream) -> io::Result<()> {
    let Ok(action) = client.read_u8().await else { return Ok(()) };
    if action == PowerAction::Off as u8 {
        kill_all_processes()?;
    } else if action == PowerAction::On as u8 && !reap_children()? {
        boot(playground, node)?;
    }
    let _ = client.write_u8(reap_children()?.into()).await;
    Ok(())
}

fn boot(playground: &Playground, node: &str) -> io::Result<()> {
    remove_dir_if_exists(&playground.data_dir(node).join("run"))?;
    fs::write(playground.boot_id_file(node), fs::read("/proc/sys/kernel/random/uuid")?)?;
    playground.command_on(node, "hafen").arg("agent").stdin(Stdio::null()).stdout(Stdio::null()).spawn().map(drop)
}

/// Returns whether any child is left.
fn reap_children() -> io::Result<bool> {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => return Ok(true),
            Ok(_) => {}
            Err(Errno::ECHILD) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}

fn kill_all_processes() -> io::Result<()> {
    while reap_children()? {
        for child in children()? {
            kill(child, Signal::SIGKILL)?;
        }
        std::thread::sleep(KILL_INTERVAL);
    }
    Ok(())
}

fn children() -> io::Result<Vec<Pid>> {
    let parent_line = format!("\nPPid:\t{}\n", std::process::id());
    let mut children = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        if let Ok(pid) = entry.file_name().to_string_lossy().parse()
            && let Ok(status) = fs::read(entry.path().join("status"))
            && String::from_utf8_lossy(&status).contains(&parent_line)
        {
            children.push(Pid::from_raw(pid));
        }
    }
    Ok(children)
}
