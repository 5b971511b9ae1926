//! The calls of `virsh`.

use super::{
    CHANGE_TIMEOUT, LocalHost, block_on, processes, program_from_args, query, read_if_exists, remove_if_exists,
    run_for_output, tpm, with_path_context,
};
use crate::files::none_if_missing;
use crate::process::Program;
use hafen_guest::{GuestResult, LibvirtRequest, MigrationProgress};
use hafen_model::spec::guest::{Connect, DiskLocation, GUEST_MEDIA_DIR, Guest, domain_path};
use hafen_model::{LogIndex, NodeId};
use nix::fcntl::{Flock, FlockArg};
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

const VIRSH: [&str; 4] = ["virsh", "--quiet", "--connect", "qemu:///system"];
/// Where libvirt stores the domains that were defined.
const DEFINED_DOMAINS_DIR: &str = "/etc/libvirt/qemu";
/// The domain as it is started, if it differs from the rendered one.
const PROTECTED_DOMAIN_FILE: &str = "domain.xml";

/// The file with the ticket of the last move. `virsh` holds a lock on it while it runs.
pub const MIGRATION_FILE: &str = "move";
/// Runs its arguments in the background, with the lock, and writes down how they ended. `$0` is the file.
const DETACH_SCRIPT: &str =
    r#"exec 9<"$0"; flock 9 || exit; ("$@" >"$0.said" 2>&1; echo $? >"$0.ended") >/dev/null 2>&1 &"#;

pub fn virsh_on_guest(guest: &Guest, subcommand: &str) -> Result<String, String> {
    query(&[&VIRSH[..], &[subcommand, &guest.uuid]].concat())
}

/// A way into a running guest, for root alone.
pub enum GuestConsole {
    /// A terminal.
    Serial(PathBuf),
    /// A socket that speaks VNC.
    Screen(PathBuf),
}

impl GuestConsole {
    pub async fn locate(guest: &Guest, wants_screen: bool) -> Result<Self, String> {
        let xml =
            run_for_output(program_from_args(&[&VIRSH[..], &["dumpxml", &guest.uuid]].concat(), super::QUERY_TIMEOUT))
                .await?;
        let domain = roxmltree::Document::parse(&xml).map_err(|error| format!("virsh dumpxml: {error}"))?;
        let find_device = |name, kind| {
            domain.descendants().find(|node| node.has_tag_name(name) && node.attribute("type") == Some(kind))
        };
        let nested_attribute = |device: roxmltree::Node<'_, '_>, attribute| {
            device.descendants().find_map(|node| node.attribute(attribute)).map(PathBuf::from)
        };
        match wants_screen {
            true => find_device("graphics", "vnc")
                .and_then(|device| nested_attribute(device, "socket"))
                .map(Self::Screen)
                .ok_or("its domain has no `<graphics type='vnc'><listen type='socket'/></graphics>`".into()),
            false => {
                (find_device("serial", "pty").and_then(|device| nested_attribute(device, "path")).map(Self::Serial))
                    .ok_or("its domain has no `<serial type='pty'/>`".into())
            }
        }
    }
}

/// The text of an element right below `<domain>`.
fn element_text(xml: &str, name: &str) -> Option<String> {
    let domain = roxmltree::Document::parse(xml).ok()?;
    Some(domain.root_element().children().find(|node| node.has_tag_name(name))?.text()?.trim().to_owned())
}

fn has_uuid(xml: &str, guest: &Guest) -> bool {
    element_text(xml, "uuid").is_some_and(|uuid| uuid.eq_ignore_ascii_case(&guest.uuid))
}

impl LocalHost {
    fn virsh(&self, args: &[&str]) -> GuestResult {
        self.run_journalled(&[&VIRSH[..], args].concat())
    }

    pub(super) fn check_prerequisites(&self, guest: &Guest, is_migration: bool) -> GuestResult {
        query(&[&VIRSH[..], &["uri"]].concat()).map_err(|error| format!("libvirt does not answer: {error}"))?;
        if let Some(bridge) = guest.bridges.iter().find(|name| nix::net::if_::if_nametoindex(name.as_str()).is_err()) {
            return Err(format!("there is no bridge `{bridge}`"));
        }
        for disk in guest.disks.values() {
            if let DiskLocation::Device(path) = &disk.location {
                with_path_context(path, fs::metadata(path))?;
            }
        }
        // A start is tried with any memory, because the guest is down otherwise.
        let meminfo = read_if_exists("/proc/meminfo")?.filter(|_| is_migration).unwrap_or_default();
        let available_kib =
            meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next());
        match available_kib.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib >> 10) {
            Some(available_mib) if available_mib < guest.memory.0 => {
                Err(format!("only {available_mib}MiB of memory are free"))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn run_libvirt(&self, guest: &Guest, request: LibvirtRequest<'_>) -> GuestResult {
        match request {
            LibvirtRequest::Create => self.create(guest),
            LibvirtRequest::Resume => virsh_on_guest(guest, "resume").map(drop),
            LibvirtRequest::Shutdown => virsh_on_guest(guest, "shutdown").map(drop),
            LibvirtRequest::AbortMove => virsh_on_guest(guest, "domjobabort").map(drop),
            LibvirtRequest::Undefine => self.undefine(guest),
            LibvirtRequest::Resize(volume, size) => {
                let source = volume.record.place.source_path(&volume.id);
                let target = list_drives(guest)?
                    .into_iter()
                    .find(|(_, drive_source)| *drive_source == source)
                    .map(|(target, _)| target);
                let target = target.ok_or_else(|| format!("the domain has no drive with {source}"))?;
                self.virsh(&["blockresize", &guest.uuid, &target, &format!("{}B", size.bytes())])
            }
        }
    }

    fn create(&self, guest: &Guest) -> GuestResult {
        let mut path = domain_path(self.guest_name());
        let xml = with_path_context(&path, fs::read_to_string(&path))?;
        if !has_uuid(&xml, guest) {
            return Err("its `domain` lacks `<uuid>{{ params.uuid }}</uuid>`".into());
        }
        if let Some(protected) = tpm::with_persistent_state(&xml) {
            self.write_state_file(PROTECTED_DOMAIN_FILE, &protected)?;
            path = self.state_file(PROTECTED_DOMAIN_FILE).display().to_string();
        }
        self.virsh(&["create", "--paused", &path]).or_else(|error| {
            // libvirt has not noticed yet that the last process is gone.
            if !error.contains("already active") {
                return Err(error);
            }
            virsh_on_guest(guest, "destroy").ok();
            self.virsh(&["create", "--paused", &path])
        })
    }

    fn undefine(&self, guest: &Guest) -> GuestResult {
        // It probably has this guest's disks.
        let name_conflict_error =
            |uuid: &str| format!("a domain `{}` exists here; write `uuid: {uuid}` to take it over", self.guest_name());
        if let Some(other) =
            processes::list_qemu()?.iter().find(|qemu| qemu.name == self.guest_name() && qemu.uuid != guest.uuid)
        {
            return Err(name_conflict_error(&other.uuid));
        }
        for entry in with_path_context(DEFINED_DOMAINS_DIR, none_if_missing(fs::read_dir(DEFINED_DOMAINS_DIR)))?
            .into_iter()
            .flatten()
        {
            let path = with_path_context(DEFINED_DOMAINS_DIR, entry)?.path();
            let is_domain = path.extension().is_some_and(|extension| extension == "xml");
            let Some(xml) = is_domain.then(|| read_if_exists(&path)).transpose()?.flatten() else { continue };
            if has_uuid(&xml, guest) {
                self.undefine_stored(guest, &path, &xml)?;
            } else if element_text(&xml, "name").as_deref() == Some(self.guest_name()) {
                return Err(name_conflict_error(&element_text(&xml, "uuid").unwrap_or_default()));
            }
        }
        Ok(())
    }

    /// Removes the stored domain of the guest, so that the host never starts it by itself. If that would cost the state of
    /// its TPM, only its autostart ends.
    fn undefine_stored(&self, guest: &Guest, path: &Path, xml: &str) -> GuestResult {
        let kept = format!("{GUEST_MEDIA_DIR}/{}.undefined.xml", self.guest_name());
        with_path_context(&kept, fs::create_dir_all(GUEST_MEDIA_DIR).and_then(|()| fs::copy(path, &kept)))?;
        let disable_autostart = || self.virsh(&["autostart", "--disable", &guest.uuid]);
        if tpm::is_unprotected(xml) && !processes::qemu_with_uuid(&guest.uuid)?.is_empty() {
            return disable_autostart();
        }
        match self.virsh(&["undefine", "--keep-nvram", "--keep-tpm", &guest.uuid]) {
            // libvirt before 8.9 does not know the option.
            Err(error) if error.contains("keep-tpm") && tpm::is_unprotected(xml) => return disable_autostart(),
            Err(error) if error.contains("keep-tpm") => self.virsh(&["undefine", "--keep-nvram", &guest.uuid])?,
            other => other?,
        }
        tracing::info!(guest = self.guest_name(), kept, "its stored domain is undefined");
        Ok(())
    }

    pub(super) fn migrate(&self, guest: &Guest, to: &NodeId, ticket: LogIndex) -> GuestResult {
        if matches!(self.read_migration()?, Some((_, MigrationProgress::Running))) {
            return Err("the last move has not ended".into());
        }
        if guest.has_custom_domain && tpm::is_unprotected(&virsh_on_guest(guest, "dumpxml")?) {
            return Err(format!(
                "the target would delete the state of its TPM; `hafen vm reboot {}` first",
                self.guest_name()
            ));
        }
        let host = match self.address_of(to)? {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("[{address}]"),
        };
        let (scheme, tls) = match self.network().connect {
            Connect::Ssh => ("ssh", None),
            Connect::Tls => ("tls", Some("--tls")),
            Connect::Tcp => ("tcp", None),
        };
        // libvirt knows only some kinds of shared storage. The target has checked the disks that hafen knows.
        let is_declared_disk =
            |source: &String| guest.disks.iter().any(|(id, disk)| disk.location.source_path(id) == *source);
        let all_disks_checked =
            !guest.has_custom_domain || list_drives(guest)?.iter().all(|(_, source)| is_declared_disk(source));
        let (file, uri, data_uri) =
            (self.state_file(MIGRATION_FILE), format!("qemu+{scheme}://{host}/system"), format!("tcp://{host}"));
        let file = file.to_string_lossy();
        let mut args = [&["sh", "-c", DETACH_SCRIPT, &file][..], &VIRSH].concat();
        args.extend(["migrate", "--live", "--p2p", "--suspend", "--auto-converge", "--migrateuri", &data_uri]);
        args.extend(tls.into_iter().chain(all_disks_checked.then_some("--unsafe")).chain([guest.uuid.as_str(), &uri]));
        remove_if_exists(self.state_file("move.ended"))?;
        self.write_state_file(MIGRATION_FILE, &ticket.0.to_string())?;
        block_on(run_for_output(Program {
            cgroup: self.migration_cgroup.take(),
            ..program_from_args(&args, CHANGE_TIMEOUT)
        }))
        .map(drop)
    }

    pub(super) fn read_migration(&self) -> Result<Option<(LogIndex, MigrationProgress)>, String> {
        let path = self.state_file(MIGRATION_FILE);
        let Some(ticket) = read_if_exists(&path)?.and_then(|text| text.parse().ok()).map(LogIndex) else {
            return Ok(None);
        };
        match Flock::lock(with_path_context(&path, File::open(&path))?, FlockArg::LockSharedNonblock) {
            Ok(_) => {}
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => return Ok(Some((ticket, MigrationProgress::Running))),
            Err((_, error)) => return with_path_context(&path, Err(error.into())),
        }
        let result = match read_if_exists(self.state_file("move.ended"))?.as_deref().map(str::trim) {
            Some("0") => Ok(()),
            Some(_) => {
                let output = read_if_exists(self.state_file("move.said"))?.unwrap_or_default();
                Err(format!("virsh migrate: {}", output.split_whitespace().collect::<Vec<_>>().join(" ")))
            }
            None => Err("`virsh migrate` was killed".into()),
        };
        Ok(Some((ticket, MigrationProgress::Ended(result))))
    }
}

/// The target and the source of each disk of a running guest, without its CD-ROMs.
fn list_drives(guest: &Guest) -> Result<Vec<(String, String)>, String> {
    let xml = virsh_on_guest(guest, "dumpxml")?;
    let domain = roxmltree::Document::parse(&xml).map_err(|error| format!("virsh dumpxml: {error}"))?;
    let disks =
        domain.descendants().filter(|node| node.has_tag_name("disk") && node.attribute("device") != Some("cdrom"));
    let target_and_source = |disk: roxmltree::Node<'_, '_>| {
        let child_attribute = |element, names: &[&str]| {
            let child = disk.children().find(|node| node.has_tag_name(element));
            child.and_then(|child| names.iter().find_map(|name| child.attribute(*name))).unwrap_or_default().to_owned()
        };
        (child_attribute("target", &["dev"]), child_attribute("source", &["file", "dev", "name"]))
    };
    Ok(disks.map(target_and_source).collect())
}
