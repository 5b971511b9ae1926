//! This node as a [`Machine`]. Every step blocks, so it runs on a thread of its own.

use super::disk::{self, Spot, if_there};
use super::{Store, view};
use crate::journal::{Journal, JournalledOp};
use crate::ocf::SEARCH_PATH;
use crate::process::{self, Capture, Program};
use crate::secrets;
use crate::systemd::Systemd;
use hafen_files::{Changes, Entry, Ledger, Machine, Progress, Records};
use hafen_model::{ExecStatus, SecretRefs, SetId};
use nix::unistd::{Gid, Group, Uid, User};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A push waits for the checks.
const CHECK_TIME: Duration = Duration::from_secs(10);
/// For the `onChange` of a Files document: as long as the operations of a resource by default.
const REACTION_TIME: Duration = hafen_model::Operation::TIMEOUT;
/// How many of the last lines of a command are told. Programs name the mistake first, and then say that they failed.
const TOLD_LINES: usize = 3;

#[derive(Clone)]
pub struct ThisMachine {
    pub store: Arc<Store>,
    pub systemd: Arc<Systemd>,
    pub journal: Arc<Journal>,
    pub key_file: PathBuf,
}

/// A command of a manifest, ready to run.
pub fn program(command: &[String], timeout: Duration) -> Program {
    let env = [("PATH", SEARCH_PATH), ("LC_ALL", "C.UTF-8"), ("HOME", "/root")];
    Program {
        path: command.first().cloned().unwrap_or_default().into(),
        args: command.iter().skip(1).cloned().collect(),
        env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        input: None,
        timeout,
        capture: Capture::Both,
        cgroup: None,
        journal: None,
        view: None,
    }
}

/// Why a program failed, in one line.
pub fn failure(status: ExecStatus, output: &str) -> String {
    let lines: Vec<&str> = output.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    match status {
        ExecStatus::TimedOut => "it did not end in time".to_owned(),
        ExecStatus::Exited(code) if lines.is_empty() => format!("it exited with {code}"),
        _ => lines[lines.len().saturating_sub(TOLD_LINES)..].join("; "),
    }
}

/// Waits for work on the daemon's runtime.
pub fn wait<T: Send + 'static>(work: impl Future<Output = Result<T, String>> + Send + 'static) -> Result<T, String> {
    let runtime = tokio::runtime::Handle::current();
    match runtime.block_on(runtime.spawn(work)) {
        Ok(result) => result,
        // The daemon ends. An error would be stored as a failure of the files.
        Err(error) => std::panic::resume_unwind(Box::new(error)),
    }
}

fn run(program: Program) -> Result<(), String> {
    wait(async {
        let ended = process::run(program).await;
        ended.left.iter().for_each(|process| process.kill(nix::sys::signal::Signal::SIGKILL));
        if ended.status == ExecStatus::Exited(0) { Ok(()) } else { Err(failure(ended.status, &ended.output)) }
    })
}

/// None: the file or its folder is not there.
fn at<T>(path: &str, act: impl FnOnce(&Spot) -> io::Result<T>) -> Result<Option<T>, String> {
    if_there(Spot::at(Path::new(path), false).and_then(|spot| act(&spot))).map_err(|error| format!("{path}: {error}"))
}

fn number(what: &str, name: &str, find: impl FnOnce(&str) -> nix::Result<Option<u32>>) -> Result<u32, String> {
    name.parse().or_else(|_| {
        let found = find(name).map_err(|error| format!("failed to look up the {what} `{name}`: {error}"))?;
        found.ok_or_else(|| format!("there is no {what} `{name}`"))
    })
}

impl Machine for ThisMachine {
    fn records(&self, set: &SetId) -> Result<Records, String> {
        self.store.records(set)
    }

    fn other_ledgers(&self, set: &SetId) -> Vec<Arc<Ledger>> {
        self.store.other_ledgers(set)
    }

    fn save(&mut self, set: &SetId, ledger: Option<&Ledger>) -> Result<(), String> {
        self.store.save(set, ledger).map_err(|error| format!("failed to write to hafen's data folder: {error}"))
    }

    fn note(&mut self, set: &SetId, progress: &Progress) -> Result<(), String> {
        self.store.note(set, progress).map_err(|error| format!("failed to note their progress: {error}"))
    }

    fn look(&self, path: &str) -> Result<Option<Entry>, String> {
        at(path, Spot::look)
    }

    fn real_path(&self, path: &str) -> String {
        let Some((directory, name)) = path.rsplit_once('/') else { return path.to_owned() };
        match std::fs::canonicalize(directory) {
            Ok(real) => real.join(name).display().to_string(),
            Err(_) => path.to_owned(),
        }
    }

    fn has_folder(&self, path: &str) -> Result<bool, String> {
        if_there(disk::folder(Path::new(path), false))
            .map(|found| found.is_some())
            .map_err(|error| format!("{path}: {error}"))
    }

    fn stage(&mut self, path: &str, entry: &Entry, synced: bool) -> Result<(), String> {
        Spot::at(Path::new(path), true)
            .and_then(|spot| spot.stage(entry, synced))
            .map_err(|error| format!("{path}: {error}"))
    }

    fn rename(&mut self, path: &str, synced: bool) -> Result<(), String> {
        at(path, |spot| spot.rename(synced))?.ok_or_else(|| format!("{path}: somebody removed the new file"))?;
        // A new file has the SELinux label of its folder, which may not be its own.
        if Path::new("/sys/fs/selinux/enforce").exists()
            && let Err(why) = run(program(&["restorecon".to_owned(), path.to_owned()], CHECK_TIME))
        {
            tracing::warn!(path, why, "the file keeps the SELinux label of its folder");
        }
        Ok(())
    }

    fn discard(&mut self, path: &str) -> Result<(), String> {
        at(path, Spot::discard).map(drop)
    }

    fn remove(&mut self, path: &str) -> Result<(), String> {
        at(path, Spot::remove).map(drop)
    }

    fn remove_folder(&mut self, path: &str) -> Result<(), String> {
        at(path, Spot::remove_if_empty).map(drop)
    }

    fn keep(&mut self, path: &str, entry: &Entry) -> Result<String, String> {
        let copy =
            self.store.keep(path, entry).map_err(|error| format!("failed to keep the edit of {path}: {error}"))?;
        Ok(copy.display().to_string())
    }

    fn ids(&self, owner: Option<&str>, group: Option<&str>) -> Result<(u32, u32), String> {
        let user = |name| number("user", name, |name| Ok(User::from_name(name)?.map(|user| user.uid.as_raw())));
        let of_group = |name| number("group", name, |name| Ok(Group::from_name(name)?.map(|group| group.gid.as_raw())));
        Ok((owner.map_or(Ok(Uid::effective().as_raw()), user)?, group.map_or(Ok(Gid::effective().as_raw()), of_group)?))
    }

    fn open(&self, secrets: &SecretRefs) -> Result<BTreeMap<String, String>, String> {
        Ok(secrets::open_all(secrets, &self.key_file)?
            .into_iter()
            .map(|(name, text)| (name, text.to_string()))
            .collect())
    }

    fn check(&mut self, command: &[String], changes: &Changes) -> Result<(), String> {
        let view = (!changes.is_empty()).then(|| view::with(changes, &self.store.scratch()?)).transpose();
        let view = view.map_err(|error| format!("it needs a mount namespace of its own: {error}"))?;
        run(Program { view, ..program(command, CHECK_TIME) })
    }

    fn react(&mut self, set: &SetId, command: &[String]) -> Result<(), String> {
        let begun = self.journal.begin(JournalledOp::Reaction { set: set.clone() });
        let (entry, journal) = begun.map_err(|error| format!("failed to write the journal: {error}"))?;
        let result = run(Program { journal: Some(journal), ..program(command, REACTION_TIME) });
        entry.done();
        result
    }

    fn reload_units(&mut self) -> Result<(), String> {
        let systemd = Arc::clone(&self.systemd);
        wait(async move { systemd.reload_units().await })
    }

    fn invocation(&self, unit: &str) -> Result<Option<String>, String> {
        let (systemd, unit) = (Arc::clone(&self.systemd), unit.to_owned());
        wait(async move { systemd.invocation(&unit).await })
    }
}
