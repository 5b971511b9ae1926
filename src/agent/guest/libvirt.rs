//! Controls libvirt through `virsh`.

use super::{
    HostError, HostResult, LocalGuestHost, MUTATING_COMMAND_TIMEOUT, READ_ONLY_COMMAND_TIMEOUT, drives, guest_agent,
    ownership, processes, read_if_exists, remove_if_exists, run_for_output, run_read_only_command, tpm,
    with_path_context,
};
use crate::command::{self, block_on};
use crate::process::Program;
use hafen_guest::{GuestStartKind, LibvirtRequest, MigrationError, MigrationProgress};
use hafen_model::spec::guest::{Connect, DiskLocation, Guest, domain_path};
use hafen_model::{LogIndex, NodeId};
use nix::fcntl::{Flock, FlockArg};
use roxmltree::Document;
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub(super) const VIRSH: [&str; 4] = ["virsh", "--quiet", "--connect", "qemu:///system"];
/// The state file with the domain XML after hafen has added `persistent_state` to its TPM. It is written only if the
/// rendered XML lacks that attribute.
const PERSISTENT_TPM_XML_FILE: &str = "domain.xml";

/// The name of the file in the guest's run directory that holds the id of the last migration. This file is locked for
/// as long as `virsh migrate` runs.
pub const MIGRATION_ID_FILE: &str = "move";
/// The state files to which [`RUN_IN_BACKGROUND_SCRIPT`] writes the output and the exit code of `virsh migrate`.
const MIGRATION_OUTPUT_FILE: &str = "move.said";
const MIGRATION_EXIT_CODE_FILE: &str = "move.ended";
/// How long libvirt may take to clean up after a guest has ended.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
const CLEANUP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Locks the file `$0`, runs its arguments in the background, and records their output and exit code.
const RUN_IN_BACKGROUND_SCRIPT: &str =
    r#"exec 9<"$0"; flock 9 || exit; ("$@" >"$0.said" 2>&1; echo $? >"$0.ended") >/dev/null 2>&1 &"#;

pub fn virsh_on_guest(guest: &Guest, subcommand: &str) -> HostResult<String> {
    run_read_only_command(&[&VIRSH[..], &[subcommand, &guest.uuid]].concat())
}

/// The URI of the libvirt daemon on another host.
pub(super) fn remote_uri(transport: Connect, address: IpAddr) -> String {
    let scheme = match transport {
        Connect::Ssh => "ssh",
        Connect::Tls => "tls",
        Connect::Tcp => "tcp",
    };
    format!("qemu+{scheme}://{}/system", uri_host(address))
}

fn uri_host(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    }
}

/// A console of a running guest. Only root can open it.
pub enum GuestConsole {
    /// The pseudo-terminal of the guest's serial port.
    Serial(PathBuf),
    /// A socket that speaks VNC.
    Screen(PathBuf),
}

impl GuestConsole {
    /// Finds the screen or the serial port of a running guest.
    pub async fn locate(guest: &Guest, wants_screen: bool) -> HostResult<Self> {
        let args = [&VIRSH[..], &["dumpxml", &guest.uuid]].concat();
        let xml = run_for_output(command::program(&args, READ_ONLY_COMMAND_TIMEOUT)).await?;
        let domain = Document::parse(&xml).map_err(HostError::InvalidDomainXml)?;
        if wants_screen {
            device_path(&domain, "graphics", "vnc", "socket").map(Self::Screen).ok_or(HostError::DomainLacksVncSocket)
        } else {
            device_path(&domain, "serial", "pty", "path").map(Self::Serial).ok_or(HostError::DomainLacksSerialPort)
        }
    }
}

/// The value of `attribute` in or below the first `<element type='kind'>`.
fn device_path(domain: &Document<'_>, element: &str, kind: &str, attribute: &str) -> Option<PathBuf> {
    let device =
        domain.descendants().find(|node| node.has_tag_name(element) && node.attribute("type") == Some(kind))?;
    device.descendants().find_map(|node| node.attribute(attribute)).map(PathBuf::from)
}

/// The text of an element right below `<domain>`.
pub(super) fn element_text(xml: &str, name: &str) -> Option<String> {
    let domain = Document::parse(xml).ok()?;
    Some(domain.root_element().children().find(|node| node.has_tag_name(name))?.text()?.trim().to_owned())
}

pub(super) fn domain_xml_has_guest_uuid(xml: &str, guest: &Guest) -> bool {
    element_text(xml, "uuid").is_some_and(|uuid| uuid.eq_ignore_ascii_case(&guest.uuid))
}

/// Checks that this host can run the guest.
pub(super) fn check_host_can_run_guest(guest: &Guest, start_kind: GuestStartKind) -> HostResult {
    run_read_only_command(&[&VIRSH[..], &["uri"]].concat())
        .map_err(|error| HostError::LibvirtUnavailable(Box::new(error)))?;
    for bridge in &guest.bridges {
        if nix::net::if_::if_nametoindex(bridge.as_str()).is_err() {
            return Err(HostError::NoBridge(bridge.clone()));
        }
    }
    for disk in guest.disks.values() {
        if let DiskLocation::Device(path) = &disk.location {
            with_path_context(path, fs::metadata(path))?;
        }
    }
    let meminfo = read_if_exists("/proc/meminfo")?.unwrap_or_default();
    // Only an incoming migration is refused for lack of free memory. A normal start is tried anyway, because refusing
    // it would leave the guest down.
    if start_kind == GuestStartKind::IncomingMigration
        && let Some(available_mib) = available_memory_mib(&meminfo)
        && available_mib < guest.memory.0
    {
        return Err(HostError::NotEnoughMemory { available_mib });
    }
    Ok(())
}

fn resume(guest: &Guest) -> HostResult {
    if virsh_on_guest(guest, "resume").is_ok() {
        return Ok(());
    }
    ownership::give_files_to_qemu(guest)?;
    virsh_on_guest(guest, "resume").map(drop)
}

fn is_listed_as_running(guest: &Guest, timeout: Duration) -> bool {
    let uuids = block_on(run_for_output(command::program(&[&VIRSH[..], &["list", "--uuid"]].concat(), timeout)));
    uuids.is_ok_and(|uuids| uuids.split_whitespace().any(|uuid| uuid == guest.uuid))
}

/// Gives up if libvirt does not answer, because a stop must work without it.
pub(super) fn wait_until_unlisted(guest: &Guest) {
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    while Instant::now() < deadline && is_listed_as_running(guest, CLEANUP_TIMEOUT) {
        std::thread::sleep(CLEANUP_POLL_INTERVAL);
    }
}

fn available_memory_mib(meminfo: &str) -> Option<u64> {
    let available_kib =
        meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next())?;
    Some(available_kib.parse::<u64>().ok()? >> 10)
}

impl LocalGuestHost {
    /// Runs a subcommand of `virsh` that changes something.
    pub(super) fn virsh(&self, args: &[&str]) -> HostResult {
        self.run_with_journal_entry(&[&VIRSH[..], args].concat())
    }

    pub(super) fn run_libvirt_request(&self, guest: &Guest, request: LibvirtRequest<'_>) -> HostResult {
        match request {
            LibvirtRequest::Create => self.create(guest),
            LibvirtRequest::Resume => resume(guest),
            LibvirtRequest::Shutdown => guest_agent::shut_down(guest),
            LibvirtRequest::AbortMove => virsh_on_guest(guest, "domjobabort").map(drop),
            LibvirtRequest::Undefine => self.undefine(guest),
            LibvirtRequest::Resize(volume, size) => self.resize_drive(guest, volume, size),
            LibvirtRequest::ChangeMedia(cdroms) => self.change_media(guest, cdroms),
        }
    }

    /// Starts a paused, transient domain from the rendered XML.
    fn create(&self, guest: &Guest) -> HostResult {
        let mut path = domain_path(self.guest_name());
        let xml = with_path_context(&path, fs::read_to_string(&path))?;
        if !domain_xml_has_guest_uuid(&xml, guest) {
            return Err(HostError::DomainLacksUuid);
        }
        if let Some(protected_xml) = tpm::with_persistent_state(&xml) {
            self.write_state_file(PERSISTENT_TPM_XML_FILE, &protected_xml)?;
            path = self.state_file(PERSISTENT_TPM_XML_FILE).display().to_string();
        }
        match self.virsh(&["create", "--paused", &path]) {
            // libvirt has not noticed yet that the guest's previous QEMU process is gone. Destroy the domain, and try
            // again.
            Err(_)
                if is_listed_as_running(guest, READ_ONLY_COMMAND_TIMEOUT)
                    && processes::qemu_processes_with_uuid(&guest.uuid)?.is_empty() =>
            {
                virsh_on_guest(guest, "destroy").ok();
                self.virsh(&["create", "--paused", &path])
            }
            result => result,
        }
    }

    /// Starts `virsh migrate` in the background. [`Self::read_last_migration`] returns the result later.
    pub(super) fn migrate(&self, guest: &Guest, destination: &NodeId, migration_id: LogIndex) -> HostResult {
        if matches!(self.read_last_migration()?, Some((_, MigrationProgress::Running))) {
            return Err(MigrationError::PreviousMigrationStillRuns.into());
        }
        if guest.has_custom_domain && tpm::lacks_persistent_tpm_state(&virsh_on_guest(guest, "dumpxml")?) {
            return Err(HostError::MigrationWouldDeleteTpmState { guest: self.guest_name().to_owned() });
        }
        let address = self.address_of(destination)?;
        let transport = self.network().connect;
        let libvirt_uri = remote_uri(transport, address);
        let migration_data_uri = format!("tcp://{}", uri_host(address));
        let lock_file = self.state_file(MIGRATION_ID_FILE).to_string_lossy().into_owned();

        let mut args = [&["sh", "-c", RUN_IN_BACKGROUND_SCRIPT, &lock_file][..], &VIRSH].concat();
        args.extend([
            "migrate",
            "--live",
            "--p2p",
            "--suspend",
            "--auto-converge",
            "--migrateuri",
            &migration_data_uri,
        ]);
        if transport == Connect::Tls {
            args.push("--tls");
        }
        // libvirt recognizes only some kinds of shared storage, and refuses to migrate with others. Skipping its check
        // is safe here, because the destination host has checked all disks of the manifest.
        if drives::has_only_manifest_disks(guest)? {
            args.push("--unsafe");
        }
        args.extend([guest.uuid.as_str(), &libvirt_uri]);

        remove_if_exists(self.state_file(MIGRATION_EXIT_CODE_FILE))?;
        self.write_state_file(MIGRATION_ID_FILE, &migration_id.0.to_string())?;
        let program =
            Program { cgroup: self.migration_cgroup.take(), ..command::program(&args, MUTATING_COMMAND_TIMEOUT) };
        block_on(run_for_output(program)).map(drop)
    }

    /// The id and progress of the last migration from this host.
    pub(super) fn read_last_migration(&self) -> HostResult<Option<(LogIndex, MigrationProgress)>> {
        let path = self.state_file(MIGRATION_ID_FILE);
        let Some(migration_id) = read_if_exists(&path)?.and_then(|text| text.parse().ok()).map(LogIndex) else {
            return Ok(None);
        };
        match Flock::lock(with_path_context(&path, File::open(&path))?, FlockArg::LockSharedNonblock) {
            Ok(_) => {}
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => return Ok(Some((migration_id, MigrationProgress::Running))),
            Err((_, error)) => return Err(HostError::Io { path, cause: error.into() }),
        }
        let result = match read_if_exists(self.state_file(MIGRATION_EXIT_CODE_FILE))?.as_deref().map(str::trim) {
            Some("0") => Ok(()),
            Some(_) => {
                let output = read_if_exists(self.state_file(MIGRATION_OUTPUT_FILE))?.unwrap_or_default();
                Err(HostError::VirshMigrateFailed { output: output.split_whitespace().collect::<Vec<_>>().join(" ") }
                    .into())
            }
            None => Err(HostError::VirshMigrateKilled.into()),
        };
        Ok(Some((migration_id, MigrationProgress::Ended(result))))
    }
}
