//! What DRBD is told and asked. Each pair is a resource in a file of its own, because one bad file in `/etc/drbd.d`
//! stops `drbdadm` for all resources of a host.

use super::{LocalHost, create_public_dir, query, read_if_exists, remove_if_exists, volumes, with_path_context};
use hafen_guest::{DrbdDiskState, DrbdRequest, DrbdStatus, FencePeerVerdict, GuestResult, GuestVolume};
use hafen_model::spec::guest::DiskLocation;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// The name of DRBD's `fence-peer` handler among the shims.
pub const FENCE_PEER_HANDLER: &str = "hafen-fence-peer";

/// What the shim exits with. These are no codes of hafen's own errors, after which the handler asks again.
pub fn fence_peer_exit_code(verdict: FencePeerVerdict) -> u8 {
    match verdict {
        FencePeerVerdict::ResumeWrites => 40,
        FencePeerVerdict::Refuse => 41,
        FencePeerVerdict::AskAgain => 42,
    }
}

/// For DRBD, 4 means that the peer's copy is outdated. Any code that it does not know lets the writes wait on.
pub fn fence_peer_script(binary: &str) -> String {
    let (proceed_code, refuse_code) =
        (fence_peer_exit_code(FencePeerVerdict::ResumeWrites), fence_peer_exit_code(FencePeerVerdict::Refuse));
    format!(
        "#!/bin/sh\nwhile :; do\n  '{binary}' shim {FENCE_PEER_HANDLER} \"${{DRBD_RESOURCE#hafen-}}\"\n  \
         case $? in {proceed_code}) exit 4 ;; {refuse_code}) exit 20 ;; esac\n  sleep 0.3\ndone\n"
    )
}

fn resource_name(volume: &GuestVolume) -> String {
    format!("hafen-{}", volume.id)
}

pub fn query_replica(volume: &GuestVolume) -> Result<Option<DrbdStatus>, String> {
    if !Path::new("/proc/drbd").exists() {
        return Ok(None);
    }
    let name = resource_name(volume);
    let Some(replica) = parse_events(&query(&["drbdsetup", "events2", "--now", "all"])?, &name) else {
        return Ok(None);
    };
    let allows_two_primaries = |line: &str| line.split_whitespace().eq(["allow-two-primaries", "yes;"]);
    Ok(Some(DrbdStatus {
        allows_two_primaries: query(&["drbdsetup", "show", &name])?.lines().any(allows_two_primaries),
        ..replica
    }))
}

fn parse_events(events: &str, name: &str) -> Option<DrbdStatus> {
    let field_value = |object: &str, key: &str| {
        let line = events.lines().find_map(|line| line.strip_prefix(&format!("exists {object} name:{name} ")))?;
        line.split(' ').find_map(|pair| pair.strip_prefix(key)?.strip_prefix(':'))
    };
    let parse_disk_state = |state_name: Option<&str>| match state_name {
        Some("UpToDate") => DrbdDiskState::UpToDate,
        Some("Consistent") => DrbdDiskState::Consistent,
        Some("Outdated") => DrbdDiskState::Outdated,
        Some("Diskless" | "Failed") | None => DrbdDiskState::Diskless,
        // Also while it attaches or negotiates.
        Some(_) => DrbdDiskState::Inconsistent,
    };
    let (connection, peer_disk) = (field_value("connection", "connection"), field_value("peer-device", "peer-disk"));
    let is_connected = connection == Some("Connected") && peer_disk != Some("DUnknown");
    Some(DrbdStatus {
        is_primary: field_value("resource", "role")? == "Primary",
        disk_state: parse_disk_state(field_value("device", "disk")),
        peer: is_connected.then(|| (field_value("connection", "role") == Some("Primary"), parse_disk_state(peer_disk))),
        is_standalone: connection.is_none_or(|connection| connection == "StandAlone"),
        is_suspended: field_value("resource", "suspended").is_some_and(|state| state != "no"),
        allows_two_primaries: false,
    })
}

impl LocalHost {
    pub(super) fn run_drbd(&self, volume: &GuestVolume, request: DrbdRequest) -> GuestResult {
        let (name, minor) = (resource_name(volume), volume.record.port.to_string());
        let symlink_path = volume.record.place.source_path(&volume.id);
        let drbdadm = |args: &[&str]| {
            let file = self.write_resource_file(volume)?;
            self.run_journalled(&[&["drbdadm", "-c", &file][..], args, &[&name]].concat())
        };
        match request {
            DrbdRequest::Format => drbdadm(&["create-md", "--force"]),
            DrbdRequest::Up => {
                Path::new(&symlink_path)
                    .parent()
                    .into_iter()
                    .try_for_each(create_public_dir)
                    .and_then(|()| remove_if_exists(&symlink_path))?;
                with_path_context(
                    &symlink_path,
                    std::os::unix::fs::symlink(format!("/dev/drbd{minor}"), &symlink_path),
                )?;
                // Finds the metadata of a volume that has grown since. If none has, this fails.
                drbdadm(&["check-resize"]).ok();
                drbdadm(&["up"])
            }
            // These need no file, so they work for a node that has left git too.
            DrbdRequest::Down => {
                self.run_journalled(&["drbdsetup", "down", &name]).and_then(|()| remove_if_exists(&symlink_path))
            }
            DrbdRequest::Demote if is_drbd_9()? => self.run_journalled(&["drbdsetup", "secondary", &name]),
            DrbdRequest::Demote => self.run_journalled(&["drbdsetup", "secondary", &minor]),
            DrbdRequest::ResumeWrites => self.run_journalled(&["drbdsetup", "resume-io", &minor]),
            DrbdRequest::Abandon => {
                self.run_journalled(&["drbdsetup", "detach", &minor, "--force"])?;
                self.run_drbd(volume, DrbdRequest::ResumeWrites)
            }
            DrbdRequest::Connect { discard: true } => drbdadm(&["connect", "--discard-my-data"]),
            DrbdRequest::Connect { discard: false } => drbdadm(&["connect"]),
            DrbdRequest::Disconnect => drbdadm(&["disconnect", "--force"]),
            DrbdRequest::Promote { force: true } => drbdadm(&["primary", "--force"]),
            DrbdRequest::Promote { force: false } => drbdadm(&["primary"]),
            DrbdRequest::AllowTwo(true) => drbdadm(&["net-options", "--allow-two-primaries=yes"]),
            DrbdRequest::AllowTwo(false) => drbdadm(&["net-options", "--allow-two-primaries=no"]),
            DrbdRequest::Resize(size) => {
                let is_large_enough = || {
                    let sectors = read_if_exists(format!("/sys/block/drbd{minor}/size"))?
                        .and_then(|text| text.trim().parse().ok());
                    Ok::<_, String>(sectors.is_some_and(|sectors: u64| sectors * 512 >= size.bytes()))
                };
                if !is_large_enough()? {
                    drbdadm(&["resize"])?;
                }
                if is_large_enough()? { Ok(()) } else { Err(format!("it grows to {size} when the other volume has")) }
            }
        }
    }

    /// Lets DRBD write down where its metadata lies, before the end of the volume moves away from it. If the host dies
    /// before the pair has grown, `check-resize` finds the metadata by that.
    pub(super) fn save_metadata_location(&self, volume: &GuestVolume) -> GuestResult {
        if !volume.record.place.is_drbd_pair() || query_replica(volume)?.is_none() {
            return Ok(());
        }
        self.run_journalled(&["drbdsetup", "check-resize", &volume.record.port.to_string()])?;
        self.run_journalled(&["sync", "--file-system", "/var/lib/drbd"])
    }

    /// Writes the file of a pair, and returns its path.
    fn write_resource_file(&self, volume: &GuestVolume) -> Result<String, String> {
        let DiskLocation::Volume { group, nodes } = &volume.record.place else { return Err("it is no pair".into()) };
        if !Path::new("/proc/drbd").exists() {
            self.run_journalled(&["modprobe", "drbd"])?;
        }
        let (name, port, handler) = (resource_name(volume), volume.record.port, &self.fence_peer_command);
        let disk = volumes::activate_volume(self, volume, group)?;
        let address_line = |address: IpAddr| {
            format!(
                "  floating {} {};\n",
                if address.is_ipv4() { "ipv4" } else { "ipv6" },
                SocketAddr::new(address, port)
            )
        };
        let address_lines =
            nodes.iter().map(|node| self.address_of(node).map(address_line)).collect::<Result<String, _>>()?;
        let fencing = "fencing resource-and-stonith;";
        let (disk_options, net_options, options) =
            if is_drbd_9()? { ("", fencing, "  options { auto-promote no; }\n") } else { (fencing, "", "") };
        // A lost peer holds writes up for 3 to 5 s. The least rate keeps a first sync going beside a busy guest.
        let text = format!(
            "global {{ usage-count no; }}\nresource {name} {{\n  device minor {port};\n  disk /dev/{disk};\n  \
             meta-disk internal;\n{options}  disk {{ on-io-error detach; c-min-rate 10M; resync-rate 50M; {disk_options} }}\n  \
             net {{ protocol C; timeout 30; ping-int 4; ping-timeout 10; connect-int 4; verify-alg crc32c;\n    \
             after-sb-0pri discard-zero-changes; after-sb-1pri consensus; {net_options} }}\n  \
             handlers {{ fence-peer \"{handler}\"; }}\n{address_lines}}}\n"
        );
        let file = format!("{}.res", volume.id);
        self.write_state_file(&file, &text)?;
        Ok(self.state_file(&file).to_string_lossy().into_owned())
    }
}

fn is_drbd_9() -> Result<bool, String> {
    Ok(read_if_exists("/proc/drbd")?.is_some_and(|text| !text.starts_with("version: 8")))
}
