//! Implements [`GuestHost`] with the real libvirt and storage of this node. Every method blocks, so callers use a
//! blocking thread.
//!
//! libvirt, LVM, Ceph and DRBD are used through their command-line tools, so that hafen links none of them.

mod backup;
mod blocked_writes;
mod cloud_init;
mod definitions;
mod drbd;
mod drbd_config;
mod drives;
mod error;
mod fence_peer;
mod free_space;
pub mod guest_agent;
pub mod host_check;
mod images;
mod libvirt;
mod ownership;
pub mod processes;
mod rbd;
pub mod storage;
mod tpm;
mod volumes;

pub use drbd::GUEST_DRBD_PREFIX;
pub use error::HostError;
pub use fence_peer::{DRBD_RESOURCE_VARIABLE, FENCE_PEER_HANDLER, fence_peer_exit_code, fence_peer_script};
pub use libvirt::GuestConsole;

use super::cgroup::ActionCgroupHandle;
use super::command::{self, CommandFailure, block_on};
use super::files::none_if_missing;
use super::journal::{JournalledOperation, OperationJournal};
use super::process::{MAX_METADATA_BYTES, OutputCapture, Program};
use crate::child::safe_paths::{self, EXIT_NOT_INSTALLED, PathAction};
use error::HostResult;
use hafen_fs::FileMode;
use hafen_guest::{
    BackupHost, DrbdEvent, DrbdRequest, DrbdStatus, FileSystemHost, GuestClusterView, GuestHost, GuestResult,
    GuestStartKind, GuestVolume, LibvirtRequest, MigrationProgress, ReservationHost, VolumeCreationStage, VolumeInfo,
};
use hafen_model::spec::guest::{DiskImage, DiskLocation, Guest, GuestNetwork, SizeMib};
use hafen_model::{ActionKind, ExecStatus, InstanceId, LogIndex, NodeId};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time-out of a program that only reads, such as `virsh domstate`.
const READ_ONLY_COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The time-out of a program that changes something, such as `lvcreate`.
const MUTATING_COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The time-out for downloading, checking or writing a disk image. It allows for 2 TB at 100 MB/s.
pub const IMAGE_OPERATION_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// The name of a marker file. It exists while the guest's QEMU process, which starts paused, has not been resumed yet.
const NEVER_RESUMED_MARKER_FILE: &str = "marked";
/// The name of the file that lists the guest's killed QEMU processes. Their threads may still complete disk writes.
const KILLED_PROCESSES_FILE: &str = "killed";

pub struct LocalGuestHost {
    pub instance: InstanceId,
    pub node: NodeId,
    pub cluster: Arc<dyn GuestClusterView + Send + Sync>,
    pub cluster_id: String,
    /// The directory of this guest's state files. A reboot empties it.
    pub run_dir: PathBuf,
    /// Where DRBD's handlers note its events. It outlasts a reboot.
    pub drbd_event_dir: PathBuf,
    /// The command line that DRBD runs as its `fence-peer` handler.
    pub drbd_fence_peer_command: String,
    pub journal: Arc<OperationJournal>,
    /// The cgroup in which `virsh migrate` runs. It is outside the daemon's systemd unit, so a migration survives a
    /// restart of the daemon.
    pub migration_cgroup: std::cell::Cell<Option<ActionCgroupHandle>>,
    pub started_at: Instant,
}

/// Adds the path to an IO error.
fn with_path_context<T>(path: impl AsRef<Path>, result: io::Result<T>) -> HostResult<T> {
    result.map_err(|cause| HostError::Io { path: path.as_ref().to_owned(), cause })
}

fn read_if_exists(path: impl AsRef<Path>) -> HostResult<Option<String>> {
    with_path_context(&path, none_if_missing(std::fs::read_to_string(&path)))
}

fn remove_if_exists(path: impl AsRef<Path>) -> HostResult {
    with_path_context(&path, none_if_missing(std::fs::remove_file(&path))).map(drop)
}

/// Fails if a path that libvirt or a tool will open has a link that another user than root can change.
fn check_links(path: &str) -> HostResult {
    block_on(safe_paths::check_in_child(path.to_owned(), READ_ONLY_COMMAND_TIMEOUT)).map_err(HostError::UnsafePath)
}

/// Creates a directory that QEMU can enter, whatever its user and the daemon's umask are.
fn create_world_readable_dir(path: impl AsRef<Path>) -> HostResult {
    with_path_context(&path, std::fs::create_dir_all(&path))?;
    with_path_context(&path, std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)))
}

fn is_installed(program: &str) -> bool {
    crate::ocf::SEARCH_PATH.split(':').any(|directory| Path::new(directory).join(program).exists())
}

/// Runs a program, and returns its output if it succeeds.
async fn run_for_output(program: Program) -> HostResult<String> {
    let program_name = program.path.display().to_string();
    let program_result = command::run(program).await;
    match program_result.status {
        ExecStatus::Exited(0) => Ok(program_result.output.into_exposed()),
        ExecStatus::NotInstalled => Err(HostError::NotInstalled { program: program_name }),
        status => {
            // The error names the program, and most programs begin their message with their name too.
            let output = program_result.output.expose().trim_start_matches(&format!("{program_name}: "));
            Err(HostError::ProgramFailed { program: program_name, failure: CommandFailure::new(status, output) })
        }
    }
}

/// Runs a program that only reads, and returns its standard output and standard error.
fn run_read_only_command(args: &[&str]) -> HostResult<String> {
    block_on(run_for_output(command::program_with_proxy(args, READ_ONLY_COMMAND_TIMEOUT)))
}

/// Runs a program that only reads, and returns its standard output, which may be long. It is never cut short.
fn run_for_stdout(args: &[&str]) -> HostResult<String> {
    let program = Program { capture: OutputCapture::StdoutOnly, ..command::program(args, READ_ONLY_COMMAND_TIMEOUT) };
    match block_on(run_for_output(program)) {
        Ok(text) if text.len() >= MAX_METADATA_BYTES => Err(HostError::OutputTooLong { program: args[0].to_owned() }),
        Ok(text) => Ok(text),
        Err(error @ HostError::ProgramFailed { failure: CommandFailure::TimedOut, .. }) => Err(error),
        // The program's standard error was discarded. Run the program again to get its error message.
        Err(error) => Err(run_read_only_command(args).err().unwrap_or(error)),
    }
}

/// Runs a program that only reads, and parses its standard output as JSON.
fn run_for_json_output(args: &[&str]) -> HostResult<serde_json::Value> {
    serde_json::from_str(&run_for_stdout(args)?)
        .map_err(|cause| HostError::InvalidJson { program: args[0].to_owned(), cause })
}

/// Runs `lvs` or `vgs`, with sizes in bytes. From LVM 2.03.26 on, its errors would be a part of the JSON.
fn run_lvm_report(program: &str, args: &[&str]) -> HostResult<serde_json::Value> {
    let format = ["--reportformat", "json", "--config", "log/report_command_log=0", "--units", "b", "--nosuffix"];
    run_for_json_output(&[&[program], &format[..], args].concat())
}

impl LocalGuestHost {
    fn guest_name(&self) -> &str {
        self.instance.resource.as_str()
    }

    fn state_file(&self, name: &str) -> PathBuf {
        self.run_dir.join(name)
    }

    fn write_state_file(&self, name: &str, text: &str) -> HostResult {
        self.write_state_file_with_mode(name, text, FileMode::Default)
    }

    fn write_state_file_with_mode(&self, name: &str, text: &str, mode: FileMode) -> HostResult {
        let path = self.state_file(name);
        with_path_context(&path, std::fs::create_dir_all(&self.run_dir))?;
        with_path_context(&path, hafen_fs::replace_unsynced(&path, text.as_bytes(), mode))
    }

    /// Runs a program and records it in the operation journal. If the daemon dies while the program runs, the restarted
    /// daemon finds the journal entry and kills the program.
    fn spawn_with_journal_entry(
        &self,
        args: &[&str],
        timeout: Duration,
    ) -> impl Future<Output = HostResult> + Send + 'static + use<> {
        let operation =
            JournalledOperation::Action { instance: self.instance.clone(), kind: ActionKind::Start, epoch: None };
        let mut program = command::program_with_proxy(args, timeout);
        let journal_entry = match self.journal.begin(operation) {
            Ok((journal_entry, journal_file)) => {
                program.journal_file = Some(journal_file);
                Some(journal_entry)
            }
            // Run the program without a journal entry: a full disk must not prevent stopping a guest or demoting a DRBD
            // device.
            Err(error) => {
                tracing::warn!(%error, "failed to write hafen's operation journal");
                None
            }
        };
        async move {
            let result = run_for_output(program).await;
            if let Some(journal_entry) = journal_entry {
                journal_entry.finish();
            }
            result.map(drop)
        }
    }

    fn run_with_journal_entry(&self, args: &[&str]) -> HostResult {
        block_on(self.spawn_with_journal_entry(args, MUTATING_COMMAND_TIMEOUT))
    }

    /// Runs a program in a directory whose path another user may be able to change. `args` must name it as `.`.
    fn run_in_directory(&self, action: PathAction, directory: &str, args: &[&str], timeout: Duration) -> HostResult {
        let program = args[0].to_owned();
        match block_on(self.spawn_with_journal_entry(&action.command_line(directory, args), timeout)) {
            Err(HostError::ProgramFailed { failure: CommandFailure::ExitCode(EXIT_NOT_INSTALLED), .. }) => {
                Err(HostError::NotInstalled { program })
            }
            Err(HostError::ProgramFailed { failure: CommandFailure::Output(output), .. }) => {
                let mut output = output.trim_start_matches(&format!("{program}: ")).to_owned();
                if output.starts_with(".: ") {
                    output.replace_range(..1, directory);
                }
                Err(HostError::ProgramFailed { program, failure: CommandFailure::Output(output) })
            }
            Err(HostError::ProgramFailed { failure, .. }) => Err(HostError::ProgramFailed { program, failure }),
            result => result,
        }
    }

    /// The short form of [`Self::run_in_directory`], for a quick program in a directory that exists.
    fn run_in(&self, directory: &str, args: &[&str]) -> HostResult {
        self.run_in_directory(PathAction::Enter, directory, args, MUTATING_COMMAND_TIMEOUT)
    }

    fn network(&self) -> GuestNetwork {
        self.cluster.state().spec().map(|spec| spec.guests.network).unwrap_or_default()
    }

    /// The address of a node on the link that carries migrations and replication.
    fn address_of(&self, node: &NodeId) -> HostResult<IpAddr> {
        let state = self.cluster.state();
        let address = state.spec().and_then(|spec| spec.host_address(node));
        address.ok_or_else(|| HostError::NoAddressOnLink { node: node.clone(), link: self.network().link })
    }
}

impl GuestHost for LocalGuestHost {
    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn sleep(&self, duration: Duration) -> GuestResult {
        block_on(async move { tokio::time::sleep(duration).await });
        Ok(())
    }

    fn has_process(&self, guest: &Guest) -> GuestResult<bool> {
        let killed_processes = read_if_exists(self.state_file(KILLED_PROCESSES_FILE))?.unwrap_or_default();
        Ok(!processes::qemu_processes_with_uuid(&guest.uuid)?.is_empty()
            || killed_processes.lines().any(processes::process_has_live_threads))
    }

    fn kill(&self, guest: &Guest) -> GuestResult {
        let qemu_processes = processes::qemu_processes_with_uuid(&guest.uuid)?;
        if qemu_processes.is_empty() {
            return Ok(());
        }
        let killed_processes: String = qemu_processes.iter().map(|qemu| qemu.pid_and_start_time() + "\n").collect();
        for qemu in &qemu_processes {
            qemu.kill();
        }
        if let Err(error) = self.write_state_file(KILLED_PROCESSES_FILE, &killed_processes) {
            tracing::warn!(
                guest = self.guest_name(),
                why = error.to_string(),
                "cannot track the guest's QEMU threads while they exit"
            );
        }
        Ok(())
    }

    fn wait_for_libvirt_to_release(&self, guest: &Guest) {
        libvirt::wait_until_unlisted(guest);
    }

    fn has_never_resumed_marker(&self) -> GuestResult<bool> {
        Ok(read_if_exists(self.state_file(NEVER_RESUMED_MARKER_FILE))?.is_some())
    }

    fn set_never_resumed_marker(&self, is_never_resumed: bool) -> GuestResult {
        if is_never_resumed {
            self.write_state_file(NEVER_RESUMED_MARKER_FILE, "")?;
        } else {
            remove_if_exists(self.state_file(NEVER_RESUMED_MARKER_FILE))?;
        }
        Ok(())
    }

    fn prepare_host(&self, guest: &Guest, start_kind: GuestStartKind) -> GuestResult {
        libvirt::check_host_can_run_guest(guest, start_kind)?;
        self.fetch_cdroms(&guest.cdroms)?;
        if guest.cloud_init {
            self.create_cloud_init_seed(guest)?;
        }
        if let Some(dir) = &guest.tpm {
            self.link_tpm_state(guest, dir)?;
        }
        Ok(())
    }

    fn libvirt(&self, guest: &Guest, request: LibvirtRequest<'_>) -> GuestResult {
        Ok(self.run_libvirt_request(guest, request)?)
    }

    fn is_paused(&self, guest: &Guest) -> GuestResult<bool> {
        Ok(libvirt::virsh_on_guest(guest, "domstate")?.trim() != "running")
    }

    fn locked_disk(&self, guest: &Guest) -> Option<String> {
        for (id, disk) in &guest.disks {
            let path = disk.location.source_path(id);
            if matches!(disk.location, DiskLocation::Folder(_) | DiskLocation::Device(_)) && processes::is_locked(&path)
            {
                return Some(path);
            }
        }
        None
    }

    fn backups(&self) -> Option<&dyn BackupHost> {
        Some(self)
    }

    fn file_systems(&self) -> Option<&dyn FileSystemHost> {
        Some(self)
    }

    fn reservations(&self) -> Option<&dyn ReservationHost> {
        Some(self)
    }

    fn begin_migration(&self, guest: &Guest, to: &NodeId, migration_id: LogIndex) -> GuestResult {
        Ok(self.migrate(guest, to, migration_id)?)
    }

    fn last_migration(&self) -> GuestResult<Option<(LogIndex, MigrationProgress)>> {
        Ok(self.read_last_migration()?)
    }

    fn forget_migration(&self) -> GuestResult {
        Ok(remove_if_exists(self.state_file(libvirt::MIGRATION_ID_FILE))?)
    }

    fn find_volume(&self, volume: &GuestVolume) -> GuestResult<Option<VolumeInfo>> {
        Ok(self.volume_storage(volume)?.find()?)
    }

    fn create_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult {
        Ok(self.volume_storage(volume)?.create(size)?)
    }

    fn set_volume_creation_stage(&self, volume: &GuestVolume, stage: VolumeCreationStage) -> GuestResult {
        Ok(self.volume_storage(volume)?.set_volume_creation_stage(stage)?)
    }

    fn extend_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult {
        let volume_storage = self.volume_storage(volume)?;
        let existing_volume =
            volume_storage.find()?.ok_or_else(|| HostError::VolumeMissing(volume.record.location.clone()))?;
        if existing_volume.size >= size {
            return Ok(());
        }
        self.save_drbd_metadata_location(volume)?;
        Ok(volume_storage.extend(size)?)
    }

    fn remove_volume(&self, volume: &GuestVolume) -> GuestResult {
        Ok(self.volume_storage(volume)?.remove()?)
    }

    fn describe_volume_user(
        &self,
        volume: &GuestVolume,
        used_paths: &[(hafen_model::ResourceId, String)],
    ) -> Option<String> {
        let path = volume.record.location.source_path(&volume.id);
        if let Some((user, alias)) = used_paths.iter().find(|(_, used_path)| volumes::is_same_file(&path, used_path)) {
            return Some(format!("{user} uses the disk as {alias}"));
        }
        std::fs::metadata(&path).ok()?;
        processes::check_file_not_in_use(&path).err().map(|error| error.to_string())
    }

    fn fetch_image(&self, image: &DiskImage) -> GuestResult<SizeMib> {
        Ok(images::inspect(&self.fetch_and_verify_image(image)?, images::declared_format(image))?.size)
    }

    fn write_image(&self, volume: &GuestVolume, image: &DiskImage, report_progress: &dyn Fn(u8)) -> GuestResult {
        Ok(self.convert_image(volume, image, report_progress)?)
    }

    fn write_shared_dir_test_file(&self, volume: &GuestVolume, token: LogIndex) -> GuestResult {
        Ok(volumes::write_synced(&volumes::sidecar_file_path(volume, "token"), &token.0.to_string())?)
    }

    fn read_shared_dir_test_file(&self, volume: &GuestVolume) -> GuestResult<Option<LogIndex>> {
        Ok(read_if_exists(volumes::sidecar_file_path(volume, "token"))?
            .and_then(|text| text.parse().ok())
            .map(LogIndex))
    }

    fn has_drbd_metadata(&self, volume: &GuestVolume) -> GuestResult<bool> {
        let DiskLocation::Volume { group, .. } = &volume.record.location else { return Ok(false) };
        let device = format!("/dev/{}", volumes::activate_volume(self, volume, group)?);
        Ok(storage::read_signatures(&device)?.iter().any(|signature| signature.kind == "drbd"))
    }

    fn update_drbd_config(&self, volume: &GuestVolume) -> GuestResult {
        Ok(self.apply_drbd_config(volume)?)
    }

    fn has_current_drbd_addresses(&self, volume: &GuestVolume) -> GuestResult<bool> {
        Ok(self.are_drbd_addresses_current(volume, &drbd::show_config(volume)?)?)
    }

    fn has_drbd_event(&self, volume: &GuestVolume, event: DrbdEvent) -> GuestResult<bool> {
        Ok(read_if_exists(self.drbd_event_file(volume, event))?.is_some())
    }

    fn forget_drbd_event(&self, volume: &GuestVolume, event: DrbdEvent) -> GuestResult {
        Ok(remove_if_exists(self.drbd_event_file(volume, event))?)
    }

    fn drbd_node_id(&self, volume: &GuestVolume) -> GuestResult<Option<u8>> {
        Ok(drbd::query_node_id(volume)?)
    }

    fn resync_percent(&self, volume: &GuestVolume) -> Option<u8> {
        drbd::query_resync_percent(volume)
    }

    fn drbd_status(&self, volume: &GuestVolume) -> GuestResult<Option<DrbdStatus>> {
        Ok(drbd::query_drbd_status(volume)?)
    }

    fn drbd(&self, volume: &GuestVolume, request: DrbdRequest) -> GuestResult {
        Ok(self.run_drbd_request(volume, request)?)
    }
}
