//! Runs DRBD's tools. Each replicated disk is a DRBD resource with its own configuration file outside of `/etc/drbd.d`,
//! because one bad file in `/etc/drbd.d` stops `drbdadm` for all resources of a host.

use super::blocked_writes::kill_writers;
use super::drbd_config::{
    DrbdConfig, DrbdHost, address_family, change_secret_args, parse_addresses, parse_own_node_id,
};
use super::{
    HostError, HostResult, LocalGuestHost, read_if_exists, remove_if_exists, run_read_only_command, volumes,
    with_path_context,
};
use crate::command::CommandFailure;
use crate::mounts::BlockDevice;
use crate::redact::redact;
use hafen_fs::FileMode;
use hafen_guest::{DrbdDiskState, DrbdEvent, DrbdPeer, DrbdRequest, DrbdStatus, GuestVolume};
use hafen_model::Digest;
use hafen_model::spec::guest::{DiskLocation, SizeMib, device_link_path};
use std::io;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A stop of the disk's user waits for this test, which is repeated until it passes.
const PORT_TEST_TIMEOUT: Duration = Duration::from_millis(500);

/// The DRBD resource of a guest's disk is named by this prefix and the disk's id.
pub const GUEST_DRBD_PREFIX: &str = "hafen-";

fn drbd_resource_name(volume: &GuestVolume) -> String {
    format!("{GUEST_DRBD_PREFIX}{}", volume.id)
}

/// Asks DRBD for the status of this host's disk replica. Returns None if the DRBD resource is not up.
pub fn query_drbd_status(volume: &GuestVolume) -> HostResult<Option<DrbdStatus>> {
    if !Path::new("/proc/drbd").exists() {
        return Ok(None);
    }
    let name = drbd_resource_name(volume);
    // This asks for all resources, because versions of DRBD answer differently for a single one that is not up.
    let events = super::run_for_stdout(&["drbdsetup", "events2", "--now", "all"])?;
    let Some(mut status) = (DrbdResourceEvents { text: &events, resource: &name }).status() else { return Ok(None) };
    let config = show_config(volume)?;
    status.allows_two_primaries =
        config.lines().any(|line| line.split_whitespace().eq(["allow-two-primaries", "yes;"]));
    Ok(Some(status))
}

/// The configuration with which the resource runs.
pub(super) fn show_config(volume: &GuestVolume) -> HostResult<String> {
    run_read_only_command(&["drbdsetup", "show", &drbd_resource_name(volume)])
}

/// The output of `drbdsetup events2`, which has lines such as `exists device name:RESOURCE disk:UpToDate`.
struct DrbdResourceEvents<'a> {
    text: &'a str,
    resource: &'a str,
}

impl DrbdResourceEvents<'_> {
    /// Parses the status of the DRBD resource. `allows_two_primaries` is always false, because the events do not show
    /// it.
    fn status(&self) -> Option<DrbdStatus> {
        let connection_state = self.field("connection", "connection");
        let peer_disk_state = self.field("peer-device", "peer-disk");
        let peer = if connection_state == Some("Connected") && peer_disk_state != Some("DUnknown") {
            let is_primary = self.field("connection", "role") == Some("Primary");
            Some(DrbdPeer { is_primary, disk_state: parse_disk_state(peer_disk_state) })
        } else {
            None
        };
        Some(DrbdStatus {
            is_primary: self.field("resource", "role")? == "Primary",
            disk_state: parse_disk_state(self.field("device", "disk")),
            peer,
            is_standalone: connection_state.is_none_or(|connection_state| connection_state == "StandAlone"),
            is_suspended: self.field("resource", "suspended").is_some_and(|state| state != "no"),
            allows_two_primaries: false,
        })
    }

    fn field(&self, object: &str, key: &str) -> Option<&str> {
        let prefix = format!("exists {object} name:{} ", self.resource);
        let line = self.text.lines().find_map(|line| line.strip_prefix(&prefix))?;
        line.split(' ').find_map(|pair| pair.strip_prefix(key)?.strip_prefix(':'))
    }
}

fn parse_disk_state(name: Option<&str>) -> DrbdDiskState {
    match name {
        Some("UpToDate") => DrbdDiskState::UpToDate,
        Some("Consistent") => DrbdDiskState::Consistent,
        Some("Outdated") => DrbdDiskState::Outdated,
        Some("Diskless" | "Failed") | None => DrbdDiskState::Diskless,
        // All other states count as inconsistent, including the transient states `Attaching` and `Negotiating`.
        Some(_) => DrbdDiskState::Inconsistent,
    }
}

impl LocalGuestHost {
    pub(super) fn run_drbd_request(&self, volume: &GuestVolume, request: DrbdRequest) -> HostResult {
        let name = drbd_resource_name(volume);
        let device_minor = volume.record.port.to_string();
        match request {
            DrbdRequest::Format => self.drbdadm(volume, &["create-md", "--force"]),
            DrbdRequest::Up => {
                volumes::link_device(volume, &format!("/dev/drbd{device_minor}"))?;
                // If the volume grew while the DRBD resource was down, `check-resize` finds the metadata at its old
                // position. Otherwise the command fails, which is harmless.
                self.drbdadm(volume, &["check-resize"]).ok();
                self.drbdadm(volume, &["up"])
            }
            DrbdRequest::Attach => {
                self.drbdadm(volume, &["check-resize"]).ok();
                self.drbdadm(volume, &["attach"])
            }
            // `Down` and the following requests use `drbdsetup`, which needs no resource file. So these requests also
            // work on a node that was removed from the manifests.
            DrbdRequest::Down => {
                self.run_with_journal_entry(&["drbdsetup", "down", &name])?;
                remove_if_exists(device_link_path(&volume.id))
            }
            DrbdRequest::Demote if is_drbd_9()? => self.run_with_journal_entry(&["drbdsetup", "secondary", &name]),
            DrbdRequest::Demote => self.run_with_journal_entry(&["drbdsetup", "secondary", &device_minor]),
            DrbdRequest::ResumeWrites => self.run_with_journal_entry(&["drbdsetup", "resume-io", &device_minor]),
            DrbdRequest::FailBlockedWrites => {
                let path = format!("/dev/drbd{device_minor}");
                let device = BlockDevice::at(&path).ok_or(HostError::NoBlockDevice(path))?;
                kill_writers(&device)?;
                self.run_with_journal_entry(&["drbdsetup", "detach", &device_minor, "--force"])?;
                // Another process may have begun to write before the detach.
                kill_writers(&device)?;
                self.run_drbd_request(volume, DrbdRequest::ResumeWrites)
            }
            DrbdRequest::Connect { discard: true } => self.drbdadm(volume, &["connect", "--discard-my-data"]),
            DrbdRequest::Connect { discard: false } => self.drbdadm(volume, &["connect"]),
            DrbdRequest::Disconnect => self.drbdadm(volume, &["disconnect", "--force"]),
            DrbdRequest::Promote { force: true } => self.drbdadm(volume, &["primary", "--force"]),
            DrbdRequest::Promote { force: false } => self.drbdadm(volume, &["primary"]),
            DrbdRequest::AllowTwoPrimaries(true) => self.drbdadm(volume, &["net-options", "--allow-two-primaries=yes"]),
            DrbdRequest::AllowTwoPrimaries(false) => self.drbdadm(volume, &["net-options", "--allow-two-primaries=no"]),
            DrbdRequest::Resize(size) => self.resize_drbd_device(volume, size),
        }
    }

    /// Runs `drbdadm` on the resource of a disk, with a freshly written resource file.
    fn drbdadm(&self, volume: &GuestVolume, args: &[&str]) -> HostResult {
        let resource_file = self.write_drbd_resource_file(volume)?;
        let name = drbd_resource_name(volume);
        match self.run_with_journal_entry(&[&["drbdadm", "-c", &resource_file][..], args, &[&name]].concat()) {
            // `drbdadm` quotes the command that has failed, with all its options.
            Err(HostError::ProgramFailed { program, failure: CommandFailure::Output(output) }) => {
                let secrets = Vec::from_iter(self.cluster.drbd_secret(&volume.id).map(Into::into));
                Err(HostError::ProgramFailed { program, failure: CommandFailure::Output(redact(output, &secrets)) })
            }
            result => result,
        }
    }

    /// Changes only what differs. `drbdadm adjust` would also attach and detach the disk.
    pub(super) fn apply_drbd_config(&self, volume: &GuestVolume) -> HostResult {
        let secret = self.cluster.drbd_secret(&volume.id);
        let applied_digest_file = format!("{}.config-digest", volume.id);
        let digest = Digest::of(format!("{secret:?} {:?}", self.drbd_addresses(volume)?).as_bytes()).to_string();
        if read_if_exists(self.state_file(&applied_digest_file))?.as_ref() == Some(&digest) {
            return Ok(());
        }
        let shown_config = show_config(volume)?;
        let status = query_drbd_status(volume)?;
        let mut is_complete = self.are_drbd_addresses_current(volume, &shown_config)?;
        if !is_complete && self.are_new_drbd_addresses_usable(volume, status)? {
            self.change_drbd_addresses(volume, &shown_config)?;
            is_complete = true;
        }
        // DRBD asks for the secret only when it connects, so this leaves the connection alone.
        if let Some(secret) = secret {
            let [command, algorithm, secret] = change_secret_args(&secret);
            self.drbdadm(volume, &[&command, &algorithm, &secret])?;
        }
        // hafen 0.4 has attached the disk without the handler for its errors.
        if status.is_some_and(|status| status.disk_state != DrbdDiskState::Diskless)
            && !shown_config.contains("call-local-io-error;")
        {
            self.write_drbd_resource_file(volume)?;
            let minor = volume.record.port.to_string();
            self.run_with_journal_entry(&["drbdsetup", "disk-options", &minor, "--on-io-error=call-local-io-error"])?;
        }
        if is_complete {
            self.write_state_file(&applied_digest_file, &digest)?;
        }
        Ok(())
    }

    /// A commit names new addresses before the machines have them. A connection that works stays until they do.
    fn are_new_drbd_addresses_usable(&self, volume: &GuestVolume, status: Option<DrbdStatus>) -> HostResult<bool> {
        let [own, peer] = self.drbd_addresses(volume)?;
        let is_connected = status.is_some_and(|status| status.peer.is_some());
        Ok(is_own_address(own) && (!is_connected || try_drbd_port(peer, PORT_TEST_TIMEOUT).is_ok()))
    }

    fn change_drbd_addresses(&self, volume: &GuestVolume, shown_config: &str) -> HostResult {
        if is_drbd_9()? {
            return self.drbdadm(volume, &["adjust", "--skip-disk"]);
        }
        // DRBD 8 knows a connection only by its addresses.
        if let Some(addresses) = parse_addresses(shown_config) {
            let [own, peer] = addresses.map(|address| format!("{}:{address}", address_family(address)));
            self.run_with_journal_entry(&["drbdsetup", "disconnect", &own, &peer])?;
        }
        self.drbdadm(volume, &["connect"])
    }

    /// Those of this node and of its peer.
    fn drbd_addresses(&self, volume: &GuestVolume) -> HostResult<[SocketAddr; 2]> {
        let peer = volume.record.location.peer_of(&self.node).ok_or(HostError::DiskNotReplicated)?;
        let addresses = [self.address_of(&self.node)?, self.address_of(peer)?];
        Ok(addresses.map(|address| SocketAddr::new(address, volume.record.port)))
    }

    pub(super) fn are_drbd_addresses_current(&self, volume: &GuestVolume, shown_config: &str) -> HostResult<bool> {
        Ok(parse_addresses(shown_config) == Some(self.drbd_addresses(volume)?))
    }

    pub(super) fn drbd_event_file(&self, volume: &GuestVolume, event: DrbdEvent) -> PathBuf {
        let extension = match event {
            DrbdEvent::DiskError => "disk-error",
            DrbdEvent::SplitBrain => "split-brain",
        };
        self.drbd_event_dir.join(format!("{}.{extension}", volume.id))
    }

    fn resize_drbd_device(&self, volume: &GuestVolume, size: SizeMib) -> HostResult {
        if !drbd_device_reaches_size(volume, size)? {
            self.drbdadm(volume, &["resize"])?;
        }
        if !drbd_device_reaches_size(volume, size)? {
            return Err(HostError::DrbdPeerVolumeTooSmall(size));
        }
        Ok(())
    }

    /// Makes DRBD record the position of its metadata, before the volume grows beyond it. If the host crashes before
    /// DRBD has moved the metadata to the new end, `check-resize` finds it by this record.
    pub(super) fn save_drbd_metadata_location(&self, volume: &GuestVolume) -> HostResult {
        if !volume.record.location.is_drbd_pair() || query_drbd_status(volume)?.is_none() {
            return Ok(());
        }
        self.run_with_journal_entry(&["drbdsetup", "check-resize", &volume.record.port.to_string()])?;
        self.run_with_journal_entry(&["sync", "--file-system", "/var/lib/drbd"])
    }

    /// Writes the resource file of a disk, and returns its path.
    fn write_drbd_resource_file(&self, volume: &GuestVolume) -> HostResult<String> {
        let DiskLocation::Volume { group, nodes } = &volume.record.location else {
            return Err(HostError::DiskNotReplicated);
        };
        if !Path::new("/proc/drbd").exists() {
            self.run_with_journal_entry(&["modprobe", "drbd"])?;
        }
        let port = volume.record.port;
        let mut addresses = self.drbd_addresses(volume)?;
        // `drbdadm` refuses a resource without an address of this host, even to run a handler.
        if !is_own_address(addresses[0]) {
            addresses = show_config(volume).ok().and_then(|shown| parse_addresses(&shown)).unwrap_or(addresses);
        }
        let mut hosts = Vec::new();
        for node in nodes {
            let node_id = volume.record.drbd_node_ids.get(node).copied();
            hosts.push(DrbdHost { address: addresses[usize::from(*node != self.node)], node_id });
        }
        let shared_secret = self.cluster.drbd_secret(&volume.id);
        if !self.drbd_event_dir.exists() {
            with_path_context(&self.drbd_event_dir, std::fs::create_dir_all(&self.drbd_event_dir))?;
            with_path_context(&self.drbd_event_dir, hafen_fs::sync_parent(&self.drbd_event_dir))?;
        }
        let [disk_error_file, split_brain_file] = [DrbdEvent::DiskError, DrbdEvent::SplitBrain]
            .map(|event| self.drbd_event_file(volume, event).to_string_lossy().into_owned());
        let config = DrbdConfig {
            disk_error_file: &disk_error_file,
            split_brain_file: &split_brain_file,
            name: &drbd_resource_name(volume),
            port,
            logical_volume: &volumes::activate_volume(self, volume, group)?,
            fence_peer_command: &self.drbd_fence_peer_command,
            hosts,
            shared_secret: shared_secret.as_deref(),
            is_drbd_9: is_drbd_9()?,
        };
        let file_name = format!("{}.res", volume.id);
        self.write_state_file_with_mode(&file_name, &config.text(), FileMode::PRIVATE)?;
        Ok(self.state_file(&file_name).to_string_lossy().into_owned())
    }
}

fn is_own_address(address: SocketAddr) -> bool {
    UdpSocket::bind((address.ip(), 0)).is_ok()
}

/// Succeeds if packets reach the port. Nothing need listen there.
pub(super) fn try_drbd_port(peer: SocketAddr, timeout: Duration) -> io::Result<()> {
    match TcpStream::connect_timeout(&peer, timeout) {
        Err(error) if error.kind() != io::ErrorKind::ConnectionRefused => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The id under which the running resource knows this host. DRBD 8 has none.
pub(super) fn query_node_id(volume: &GuestVolume) -> HostResult<Option<u8>> {
    if !is_drbd_9()? {
        return Ok(None);
    }
    Ok(parse_own_node_id(&show_config(volume)?))
}

/// DRBD 8 has this figure only in the output of `status`, as in `done:12.34`.
pub(super) fn query_resync_percent(volume: &GuestVolume) -> Option<u8> {
    let status = run_read_only_command(&["drbdsetup", "status", &drbd_resource_name(volume)]).ok()?;
    status.split_whitespace().find_map(|word| word.strip_prefix("done:"))?.split('.').next()?.parse().ok()
}

/// Whether DRBD's device has at least this size.
fn drbd_device_reaches_size(volume: &GuestVolume, size: SizeMib) -> HostResult<bool> {
    let text = read_if_exists(format!("/sys/block/drbd{}/size", volume.record.port))?.unwrap_or_default();
    Ok(text.trim().parse::<u64>().is_ok_and(|sectors| sectors * 512 >= size.bytes()))
}

fn is_drbd_9() -> HostResult<bool> {
    Ok(read_if_exists("/proc/drbd")?.is_some_and(|text| !text.starts_with("version: 8")))
}
