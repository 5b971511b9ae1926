//! This node as the [`Host`] of a guest. Every call blocks, so it runs on a thread of its own.
//!
//! libvirt, LVM, Ceph and DRBD are asked through their programs, so that hafen links none of them.

mod drbd;
mod images;
mod libvirt;
pub mod processes;
mod tpm;
mod volumes;

pub use drbd::{HANDLER, handler_exit, handler_script};
pub use libvirt::Console;

use super::cgroup::Place;
use super::files::{failure, program, wait};
use super::journal::{Journal, JournalledOp};
use super::process::{self, Capture, Program};
use hafen_guest::{Cluster, Done, Drbd, Found, Host, Libvirt, Move, Replica, Stage, Volume};
use hafen_model::spec::guest::{Guest, GuestNetwork, Image, Size};
use hafen_model::{ActionKind, ExecStatus, InstanceId, LogIndex, NodeId};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For a program that only asks.
const ASK_TIME: Duration = Duration::from_secs(10);
/// For a program that changes something.
const CHANGE_TIME: Duration = Duration::from_secs(60);
/// For downloading, checking or writing an image: 2 TB at 100 MB/s.
pub const IMAGE_TIME: Duration = Duration::from_secs(6 * 3600);

pub struct ThisHost {
    pub instance: InstanceId,
    pub cluster: Arc<dyn Cluster + Send + Sync>,
    pub cluster_id: String,
    /// For what the host remembers about this guest until it boots.
    pub folder: PathBuf,
    /// The command line of DRBD's handler.
    pub handler: String,
    pub journal: Arc<Journal>,
    /// Where `virsh migrate` runs, so that it outlives the daemon's unit.
    pub cgroup: std::cell::Cell<Option<Place>>,
    pub began: Instant,
}

/// Turns the error of a file into a text that names it.
fn at<T>(path: impl AsRef<Path>, result: io::Result<T>) -> Result<T, String> {
    result.map_err(|error| format!("{}: {error}", path.as_ref().display()))
}

/// None: there is no such file.
fn read(path: impl AsRef<Path>) -> Result<Option<String>, String> {
    at(&path, super::files::if_there(std::fs::read_to_string(&path)))
}

fn remove(path: impl AsRef<Path>) -> Done {
    at(&path, super::files::if_there(std::fs::remove_file(&path))).map(drop)
}

/// Makes a folder that QEMU can enter, whatever its user and the daemon's umask are.
fn open_folder(path: impl AsRef<Path>) -> Done {
    let open = || std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755));
    at(&path, std::fs::create_dir_all(&path).and_then(|()| open()))
}

fn command(words: &[&str], timeout: Duration) -> Program {
    program(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>(), timeout)
}

async fn output(program: Program) -> Result<String, String> {
    let name = program.path.display().to_string();
    let ended = process::run(program).await;
    ended.left.iter().for_each(|process| process.kill(nix::sys::signal::Signal::SIGKILL));
    match ended.status {
        ExecStatus::Exited(0) => Ok(ended.output),
        ExecStatus::NotInstalled => Err(format!("`{name}` is not installed")),
        status => Err(format!("{name}: {}", failure(status, &ended.output))),
    }
}

/// What a program prints, with its warnings.
fn ask(words: &[&str]) -> Result<String, String> {
    wait(output(command(words, ASK_TIME)))
}

/// What a program prints as JSON. Its errors are not in that stream, so it runs again to tell them.
fn ask_json(words: &[&str]) -> Result<serde_json::Value, String> {
    let text = wait(output(Program { capture: Capture::Metadata, ..command(words, ASK_TIME) }));
    let text = text.map_err(|why| ask(words).err().unwrap_or(why))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", words[0]))
}

impl ThisHost {
    fn name(&self) -> &str {
        self.instance.resource.as_str()
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    fn write(&self, name: &str, text: &str) -> Done {
        let (path, new) = (self.file(name), self.file(&format!("{name}.new")));
        let written = std::fs::create_dir_all(&self.folder).and_then(|()| std::fs::write(&new, text));
        at(&path, written.and_then(|()| std::fs::rename(&new, &path)))
    }

    /// Runs a program that the next daemon must end, if this one dies first.
    fn begin(&self, words: &[&str], timeout: Duration) -> impl Future<Output = Done> + Send + 'static + use<> {
        let op = JournalledOp::Action { instance: self.instance.clone(), kind: ActionKind::Start, epoch: None };
        // A full disk must not keep a guest from stopping, nor a copy from being demoted.
        let begun = self.journal.begin(op).inspect_err(|error| tracing::warn!(%error, "failed to write the journal"));
        let (entry, journal) = begun.ok().unzip();
        let program = Program { journal, ..command(words, timeout) };
        async move {
            let done = output(program).await.map(drop);
            entry.into_iter().for_each(super::journal::Entry::done);
            done
        }
    }

    fn change(&self, words: &[&str]) -> Done {
        wait(self.begin(words, CHANGE_TIME))
    }

    fn network(&self) -> GuestNetwork {
        self.cluster.state().spec().map(|spec| spec.guests.network).unwrap_or_default()
    }

    fn address_of(&self, node: &NodeId) -> Result<IpAddr, String> {
        let (state, link) = (self.cluster.state(), self.network().link);
        let address = state.spec().and_then(|spec| spec.nodes.get(node)?.addresses.get(link).copied());
        address.ok_or_else(|| format!("{node} has no address for `hosts.link: {link}`"))
    }
}

impl Host for ThisHost {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn pause(&self, time: Duration) -> Done {
        wait(async move {
            tokio::time::sleep(time).await;
            Ok(())
        })
    }

    fn runs(&self, guest: &Guest) -> Result<bool, String> {
        let dying = read(self.file("killed"))?.unwrap_or_default();
        Ok(!processes::of(&guest.uuid)?.is_empty() || dying.lines().any(processes::has_threads))
    }

    fn kill(&self, guest: &Guest) -> Done {
        let all = processes::of(&guest.uuid)?;
        let stamps: String = all.iter().map(|qemu| qemu.stamp() + "\n").collect();
        all.iter().for_each(processes::Qemu::kill);
        if !all.is_empty()
            && let Err(why) = self.write("killed", &stamps)
        {
            tracing::warn!(guest = self.name(), why, "its threads are not watched while they end");
        }
        Ok(())
    }

    fn is_marked(&self) -> Result<bool, String> {
        Ok(read(self.file("marked"))?.is_some())
    }

    fn mark(&self, marked: bool) -> Done {
        if marked { self.write("marked", "") } else { remove(self.file("marked")) }
    }

    fn make_room(&self, guest: &Guest, arrives: bool) -> Done {
        self.check_room(guest, arrives)?;
        self.provide_media(guest)
    }

    fn libvirt(&self, guest: &Guest, request: Libvirt<'_>) -> Done {
        self.tell_libvirt(guest, request)
    }

    fn stands_still(&self, guest: &Guest) -> Result<bool, String> {
        Ok(libvirt::ask_about(guest, "domstate")?.trim() != "running")
    }

    fn begin_move(&self, guest: &Guest, to: &NodeId, ticket: LogIndex) -> Done {
        self.migrate(guest, to, ticket)
    }

    fn last_move(&self) -> Result<Option<(LogIndex, Move)>, String> {
        self.read_move()
    }

    fn forget_move(&self) -> Done {
        remove(self.file(libvirt::MOVE))
    }

    fn find(&self, volume: &Volume) -> Result<Option<Found>, String> {
        self.storage(volume)?.find()
    }

    fn make(&self, volume: &Volume, size: Size) -> Done {
        self.storage(volume)?.make(size)
    }

    fn set_stage(&self, volume: &Volume, stage: Stage) -> Done {
        self.storage(volume)?.set_stage(stage)
    }

    fn extend(&self, volume: &Volume, size: Size) -> Done {
        let storage = self.storage(volume)?;
        let found = storage.find()?.ok_or_else(|| format!("it is not {}", volume.record.place))?;
        if found.size >= size {
            return Ok(());
        }
        self.note_metadata(volume)?;
        storage.extend(size)
    }

    fn remove(&self, volume: &Volume) -> Done {
        self.storage(volume)?.remove()
    }

    fn user_of(&self, volume: &Volume, named: &[(hafen_model::ResourceId, String)]) -> Option<String> {
        let path = volume.record.place.source(&volume.id);
        if let Some((user, alias)) = named.iter().find(|(_, other)| volumes::is_same_file(&path, other)) {
            return Some(format!("{user} uses it as {alias}"));
        }
        std::fs::metadata(&path).ok()?;
        processes::require_unused(&path).err()
    }

    fn fetch(&self, image: &Image) -> Result<Size, String> {
        Ok(images::inspect(&self.fetch_file(image)?)?.1)
    }

    fn fill(&self, volume: &Volume, image: &Image, progress: &dyn Fn(u8)) -> Done {
        self.write_image(volume, image, progress)
    }

    fn leave_token(&self, volume: &Volume, token: LogIndex) -> Done {
        volumes::write_synced(&volumes::beside(volume, "token"), &token.0.to_string())
    }

    fn read_token(&self, volume: &Volume) -> Result<Option<LogIndex>, String> {
        Ok(read(volumes::beside(volume, "token"))?.and_then(|text| text.parse().ok()).map(LogIndex))
    }

    fn replica(&self, volume: &Volume) -> Result<Option<Replica>, String> {
        drbd::replica(volume)
    }

    fn drbd(&self, volume: &Volume, request: Drbd) -> Done {
        self.tell_drbd(volume, request)
    }
}
