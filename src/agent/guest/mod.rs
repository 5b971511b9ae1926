//! This node as the [`GuestHost`] of a guest. Every call blocks, so it runs on a thread of its own.
//!
//! libvirt, LVM, Ceph and DRBD are asked through their programs, so that hafen links none of them.

mod drbd;
mod images;
mod libvirt;
pub mod processes;
mod tpm;
mod volumes;

pub use drbd::{FENCE_PEER_HANDLER, fence_peer_exit_code, fence_peer_script};
pub use libvirt::GuestConsole;

use super::cgroup::CgroupHandle;
use super::files::{block_on, failure_message, program_from_command};
use super::journal::{JournalledOp, OperationJournal};
use super::process::{self, OutputCapture, Program};
use hafen_fs::FileMode;
use hafen_guest::{
    DrbdRequest, DrbdStatus, GuestClusterView, GuestHost, GuestResult, GuestVolume, LibvirtRequest, MigrationProgress,
    VolumeInfo, VolumeStage,
};
use hafen_model::spec::guest::{DiskImage, Guest, GuestNetwork, SizeMib};
use hafen_model::{ActionKind, ExecStatus, InstanceId, LogIndex, NodeId};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For a program that only asks.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// For a program that changes something.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// For downloading, checking or writing an image: 2 TB at 100 MB/s.
pub const IMAGE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

pub struct LocalHost {
    pub instance: InstanceId,
    pub cluster: Arc<dyn GuestClusterView + Send + Sync>,
    pub cluster_id: String,
    /// For what the host remembers about this guest until it boots.
    pub run_dir: PathBuf,
    /// The command line of DRBD's handler.
    pub fence_peer_command: String,
    pub journal: Arc<OperationJournal>,
    /// Where `virsh migrate` runs, so that it outlives the daemon's unit.
    pub migration_cgroup: std::cell::Cell<Option<CgroupHandle>>,
    pub started_at: Instant,
}

/// Turns the error of a file into a text that names it.
fn with_path_context<T>(path: impl AsRef<Path>, result: io::Result<T>) -> Result<T, String> {
    result.map_err(|error| format!("{}: {error}", path.as_ref().display()))
}

/// None: there is no such file.
fn read_if_exists(path: impl AsRef<Path>) -> Result<Option<String>, String> {
    with_path_context(&path, super::files::none_if_missing(std::fs::read_to_string(&path)))
}

fn remove_if_exists(path: impl AsRef<Path>) -> GuestResult {
    with_path_context(&path, super::files::none_if_missing(std::fs::remove_file(&path))).map(drop)
}

/// Makes a folder that QEMU can enter, whatever its user and the daemon's umask are.
fn create_public_dir(path: impl AsRef<Path>) -> GuestResult {
    let make_public = || std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755));
    with_path_context(&path, std::fs::create_dir_all(&path).and_then(|()| make_public()))
}

fn program_from_args(args: &[&str], timeout: Duration) -> Program {
    program_from_command(&args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>(), timeout)
}

async fn run_for_output(program: Program) -> Result<String, String> {
    let name = program.path.display().to_string();
    let finished = process::run(program).await;
    finished.survivors.iter().for_each(|process| process.kill(nix::sys::signal::Signal::SIGKILL));
    match finished.status {
        ExecStatus::Exited(0) => Ok(finished.output),
        ExecStatus::NotInstalled => Err(format!("`{name}` is not installed")),
        status => Err(format!("{name}: {}", failure_message(status, &finished.output))),
    }
}

/// What a program prints, with its warnings.
fn query(args: &[&str]) -> Result<String, String> {
    block_on(run_for_output(program_from_args(args, QUERY_TIMEOUT)))
}

/// What a program prints as JSON. Its errors are not in that stream, so it runs again to tell them.
fn query_json(args: &[&str]) -> Result<serde_json::Value, String> {
    let text = block_on(run_for_output(Program {
        capture: OutputCapture::StdoutOnly,
        ..program_from_args(args, QUERY_TIMEOUT)
    }));
    let text = text.map_err(|error| query(args).err().unwrap_or(error))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", args[0]))
}

impl LocalHost {
    fn guest_name(&self) -> &str {
        self.instance.resource.as_str()
    }

    fn state_file(&self, name: &str) -> PathBuf {
        self.run_dir.join(name)
    }

    fn write_state_file(&self, name: &str, text: &str) -> GuestResult {
        let path = self.state_file(name);
        with_path_context(&path, std::fs::create_dir_all(&self.run_dir))?;
        with_path_context(&path, hafen_fs::replace_unsynced(&path, text.as_bytes(), FileMode::Default))
    }

    /// Runs a program that the next daemon must end, if this one dies first.
    fn spawn_journalled(
        &self,
        args: &[&str],
        timeout: Duration,
    ) -> impl Future<Output = GuestResult> + Send + 'static + use<> {
        let op = JournalledOp::Action { instance: self.instance.clone(), kind: ActionKind::Start, epoch: None };
        // A full disk must not keep a guest from stopping, nor a copy from being demoted.
        let begin_result =
            self.journal.begin(op).inspect_err(|error| tracing::warn!(%error, "failed to write the journal"));
        let (entry, journal_file) = begin_result.ok().unzip();
        let program = Program { journal_file, ..program_from_args(args, timeout) };
        async move {
            let result = run_for_output(program).await.map(drop);
            entry.into_iter().for_each(super::journal::OpenJournalEntry::finish);
            result
        }
    }

    fn run_journalled(&self, args: &[&str]) -> GuestResult {
        block_on(self.spawn_journalled(args, CHANGE_TIMEOUT))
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

impl GuestHost for LocalHost {
    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn sleep(&self, duration: Duration) -> GuestResult {
        block_on(async move {
            tokio::time::sleep(duration).await;
            Ok(())
        })
    }

    fn has_process(&self, guest: &Guest) -> Result<bool, String> {
        let killed_stamps = read_if_exists(self.state_file("killed"))?.unwrap_or_default();
        Ok(!processes::qemu_with_uuid(&guest.uuid)?.is_empty() || killed_stamps.lines().any(processes::has_threads))
    }

    fn kill(&self, guest: &Guest) -> GuestResult {
        let qemus = processes::qemu_with_uuid(&guest.uuid)?;
        let stamps: String = qemus.iter().map(|qemu| qemu.pid_and_start_time() + "\n").collect();
        qemus.iter().for_each(processes::QemuProcess::kill);
        if !qemus.is_empty()
            && let Err(why) = self.write_state_file("killed", &stamps)
        {
            tracing::warn!(guest = self.guest_name(), why, "its threads are not watched while they end");
        }
        Ok(())
    }

    fn is_marked_unresumed(&self) -> Result<bool, String> {
        Ok(read_if_exists(self.state_file("marked"))?.is_some())
    }

    fn set_unresumed_mark(&self, marked: bool) -> GuestResult {
        if marked { self.write_state_file("marked", "") } else { remove_if_exists(self.state_file("marked")) }
    }

    fn prepare_host(&self, guest: &Guest, is_migration: bool) -> GuestResult {
        self.check_prerequisites(guest, is_migration)?;
        self.provide_media(guest)
    }

    fn libvirt(&self, guest: &Guest, request: LibvirtRequest<'_>) -> GuestResult {
        self.run_libvirt(guest, request)
    }

    fn is_paused(&self, guest: &Guest) -> Result<bool, String> {
        Ok(libvirt::virsh_on_guest(guest, "domstate")?.trim() != "running")
    }

    fn begin_migration(&self, guest: &Guest, to: &NodeId, ticket: LogIndex) -> GuestResult {
        self.migrate(guest, to, ticket)
    }

    fn last_migration(&self) -> Result<Option<(LogIndex, MigrationProgress)>, String> {
        self.read_migration()
    }

    fn forget_migration(&self) -> GuestResult {
        remove_if_exists(self.state_file(libvirt::MIGRATION_FILE))
    }

    fn find_volume(&self, volume: &GuestVolume) -> Result<Option<VolumeInfo>, String> {
        self.storage(volume)?.find()
    }

    fn create_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult {
        self.storage(volume)?.create(size)
    }

    fn set_stage(&self, volume: &GuestVolume, stage: VolumeStage) -> GuestResult {
        self.storage(volume)?.set_stage(stage)
    }

    fn extend_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult {
        let storage = self.storage(volume)?;
        let existing = storage.find()?.ok_or_else(|| format!("it is not {}", volume.record.place))?;
        if existing.size >= size {
            return Ok(());
        }
        self.save_metadata_location(volume)?;
        storage.extend(size)
    }

    fn remove_volume(&self, volume: &GuestVolume) -> GuestResult {
        self.storage(volume)?.remove()
    }

    fn volume_user(&self, volume: &GuestVolume, used_paths: &[(hafen_model::ResourceId, String)]) -> Option<String> {
        let path = volume.record.place.source_path(&volume.id);
        if let Some((user, alias)) = used_paths.iter().find(|(_, used_path)| volumes::is_same_file(&path, used_path)) {
            return Some(format!("{user} uses it as {alias}"));
        }
        std::fs::metadata(&path).ok()?;
        processes::require_unused(&path).err()
    }

    fn fetch_image(&self, image: &DiskImage) -> Result<SizeMib, String> {
        Ok(images::inspect(&self.fetch_file(image)?)?.1)
    }

    fn write_image(&self, volume: &GuestVolume, image: &DiskImage, report_progress: &dyn Fn(u8)) -> GuestResult {
        self.write_image(volume, image, report_progress)
    }

    fn write_share_token(&self, volume: &GuestVolume, token: LogIndex) -> GuestResult {
        volumes::write_synced(&volumes::sidecar_path(volume, "token"), &token.0.to_string())
    }

    fn read_share_token(&self, volume: &GuestVolume) -> Result<Option<LogIndex>, String> {
        Ok(read_if_exists(volumes::sidecar_path(volume, "token"))?.and_then(|text| text.parse().ok()).map(LogIndex))
    }

    fn drbd_status(&self, volume: &GuestVolume) -> Result<Option<DrbdStatus>, String> {
        drbd::query_replica(volume)
    }

    fn drbd(&self, volume: &GuestVolume, request: DrbdRequest) -> GuestResult {
        self.run_drbd(volume, request)
    }
}
