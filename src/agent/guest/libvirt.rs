//! The calls of `virsh`.

use super::{CHANGE_TIME, ThisHost, ask, at, command, output, processes, read, remove, tpm, wait};
use crate::files::if_there;
use crate::process::Program;
use hafen_guest::{Done, Libvirt, Move};
use hafen_model::spec::guest::{Connect, GUEST_MEDIA, Guest, Place, domain_path};
use hafen_model::{LogIndex, NodeId};
use nix::fcntl::{Flock, FlockArg};
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

const VIRSH: [&str; 4] = ["virsh", "--quiet", "--connect", "qemu:///system"];
/// Where libvirt stores the domains that were defined.
const DEFINED: &str = "/etc/libvirt/qemu";
/// The domain as it is started, if it differs from the rendered one.
const PROTECTED_DOMAIN: &str = "domain.xml";

/// The file with the ticket of the last move. `virsh` holds a lock on it while it runs.
pub const MOVE: &str = "move";
/// Runs its arguments in the background, with the lock, and writes down how they ended. `$0` is the file.
const DETACHED: &str = r#"exec 9<"$0"; flock 9 || exit; ("$@" >"$0.said" 2>&1; echo $? >"$0.ended") >/dev/null 2>&1 &"#;

pub fn ask_about(guest: &Guest, verb: &str) -> Result<String, String> {
    ask(&[&VIRSH[..], &[verb, &guest.uuid]].concat())
}

/// A way into a running guest, for root alone.
pub enum Console {
    /// A terminal.
    Serial(PathBuf),
    /// A socket that speaks VNC.
    Screen(PathBuf),
}

impl Console {
    pub async fn of(guest: &Guest, screen: bool) -> Result<Self, String> {
        let xml = output(command(&[&VIRSH[..], &["dumpxml", &guest.uuid]].concat(), super::ASK_TIME)).await?;
        let domain = roxmltree::Document::parse(&xml).map_err(|error| format!("virsh dumpxml: {error}"))?;
        let device = |name, kind| {
            domain.descendants().find(|node| node.has_tag_name(name) && node.attribute("type") == Some(kind))
        };
        let within = |device: roxmltree::Node<'_, '_>, attribute| {
            device.descendants().find_map(|node| node.attribute(attribute)).map(PathBuf::from)
        };
        match screen {
            true => device("graphics", "vnc")
                .and_then(|device| within(device, "socket"))
                .map(Self::Screen)
                .ok_or("its domain has no `<graphics type='vnc'><listen type='socket'/></graphics>`".into()),
            false => (device("serial", "pty").and_then(|device| within(device, "path")).map(Self::Serial))
                .ok_or("its domain has no `<serial type='pty'/>`".into()),
        }
    }
}

/// The text of an element right below `<domain>`.
fn field(xml: &str, name: &str) -> Option<String> {
    let domain = roxmltree::Document::parse(xml).ok()?;
    Some(domain.root_element().children().find(|node| node.has_tag_name(name))?.text()?.trim().to_owned())
}

fn has_uuid(xml: &str, guest: &Guest) -> bool {
    field(xml, "uuid").is_some_and(|uuid| uuid.eq_ignore_ascii_case(&guest.uuid))
}

impl ThisHost {
    fn virsh(&self, words: &[&str]) -> Done {
        self.change(&[&VIRSH[..], words].concat())
    }

    pub(super) fn check_room(&self, guest: &Guest, arrives: bool) -> Done {
        ask(&[&VIRSH[..], &["uri"]].concat()).map_err(|why| format!("libvirt does not answer: {why}"))?;
        if let Some(bridge) = guest.bridges.iter().find(|name| nix::net::if_::if_nametoindex(name.as_str()).is_err()) {
            return Err(format!("there is no bridge `{bridge}`"));
        }
        for disk in guest.disks.values() {
            if let Place::Device(path) = &disk.place {
                at(path, fs::metadata(path))?;
            }
        }
        // A start is tried with any memory, because the guest is down otherwise.
        let memory = read("/proc/meminfo")?.filter(|_| arrives).unwrap_or_default();
        let free = memory.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next());
        match free.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib >> 10) {
            Some(free) if free < guest.memory.0 => Err(format!("only {free}MiB of memory are free")),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn tell_libvirt(&self, guest: &Guest, request: Libvirt<'_>) -> Done {
        match request {
            Libvirt::Create => self.create(guest),
            Libvirt::Resume => ask_about(guest, "resume").map(drop),
            Libvirt::Shutdown => ask_about(guest, "shutdown").map(drop),
            Libvirt::AbortMove => ask_about(guest, "domjobabort").map(drop),
            Libvirt::Undefine => self.undefine(guest),
            Libvirt::Resize(volume, size) => {
                let source = volume.record.place.source(&volume.id);
                let target = drives(guest)?.into_iter().find(|(_, its)| *its == source).map(|(target, _)| target);
                let target = target.ok_or_else(|| format!("the domain has no drive with {source}"))?;
                self.virsh(&["blockresize", &guest.uuid, &target, &format!("{}B", size.bytes())])
            }
        }
    }

    fn create(&self, guest: &Guest) -> Done {
        let mut path = domain_path(self.name());
        let xml = at(&path, fs::read_to_string(&path))?;
        if !has_uuid(&xml, guest) {
            return Err("its `domain` lacks `<uuid>{{ params.uuid }}</uuid>`".into());
        }
        if let Some(protected) = tpm::protected(&xml) {
            self.write(PROTECTED_DOMAIN, &protected)?;
            path = self.file(PROTECTED_DOMAIN).display().to_string();
        }
        self.virsh(&["create", "--paused", &path]).or_else(|why| {
            // libvirt has not noticed yet that the last process is gone.
            if !why.contains("already active") {
                return Err(why);
            }
            ask_about(guest, "destroy").ok();
            self.virsh(&["create", "--paused", &path])
        })
    }

    fn undefine(&self, guest: &Guest) -> Done {
        // It probably has this guest's disks.
        let namesake =
            |uuid: &str| format!("a domain `{}` exists here; write `uuid: {uuid}` to take it over", self.name());
        if let Some(other) = processes::all()?.iter().find(|qemu| qemu.name == self.name() && qemu.uuid != guest.uuid) {
            return Err(namesake(&other.uuid));
        }
        for entry in at(DEFINED, if_there(fs::read_dir(DEFINED)))?.into_iter().flatten() {
            let path = at(DEFINED, entry)?.path();
            let is_domain = path.extension().is_some_and(|ending| ending == "xml");
            let Some(xml) = is_domain.then(|| read(&path)).transpose()?.flatten() else { continue };
            if has_uuid(&xml, guest) {
                self.undefine_stored(guest, &path, &xml)?;
            } else if field(&xml, "name").as_deref() == Some(self.name()) {
                return Err(namesake(&field(&xml, "uuid").unwrap_or_default()));
            }
        }
        Ok(())
    }

    /// Removes the stored domain of the guest, so that the host never starts it by itself. If that would cost the state of
    /// its TPM, only its autostart ends.
    fn undefine_stored(&self, guest: &Guest, path: &Path, xml: &str) -> Done {
        let kept = format!("{GUEST_MEDIA}/{}.undefined.xml", self.name());
        at(&kept, fs::create_dir_all(GUEST_MEDIA).and_then(|()| fs::copy(path, &kept)))?;
        let end_autostart = || self.virsh(&["autostart", "--disable", &guest.uuid]);
        if tpm::is_unprotected(xml) && !processes::of(&guest.uuid)?.is_empty() {
            return end_autostart();
        }
        match self.virsh(&["undefine", "--keep-nvram", "--keep-tpm", &guest.uuid]) {
            // libvirt before 8.9 does not know the option.
            Err(why) if why.contains("keep-tpm") && tpm::is_unprotected(xml) => return end_autostart(),
            Err(why) if why.contains("keep-tpm") => self.virsh(&["undefine", "--keep-nvram", &guest.uuid])?,
            other => other?,
        }
        tracing::info!(guest = self.name(), kept, "its stored domain is undefined");
        Ok(())
    }

    pub(super) fn migrate(&self, guest: &Guest, to: &NodeId, ticket: LogIndex) -> Done {
        if matches!(self.read_move()?, Some((_, Move::Running))) {
            return Err("the last move has not ended".into());
        }
        if guest.own_domain && tpm::is_unprotected(&ask_about(guest, "dumpxml")?) {
            return Err(format!(
                "the target would delete the state of its TPM; `hafen vm reboot {}` first",
                self.name()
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
        let is_known = |source: &String| guest.disks.iter().any(|(id, disk)| disk.place.source(id) == *source);
        let checked = !guest.own_domain || drives(guest)?.iter().all(|(_, source)| is_known(source));
        let (file, uri, data) = (self.file(MOVE), format!("qemu+{scheme}://{host}/system"), format!("tcp://{host}"));
        let file = file.to_string_lossy();
        let mut words = [&["sh", "-c", DETACHED, &file][..], &VIRSH].concat();
        words.extend(["migrate", "--live", "--p2p", "--suspend", "--auto-converge", "--migrateuri", &data]);
        words.extend(tls.into_iter().chain(checked.then_some("--unsafe")).chain([guest.uuid.as_str(), &uri]));
        remove(self.file("move.ended"))?;
        self.write(MOVE, &ticket.0.to_string())?;
        wait(output(Program { cgroup: self.cgroup.take(), ..command(&words, CHANGE_TIME) })).map(drop)
    }

    pub(super) fn read_move(&self) -> Result<Option<(LogIndex, Move)>, String> {
        let path = self.file(MOVE);
        let Some(ticket) = read(&path)?.and_then(|text| text.parse().ok()).map(LogIndex) else { return Ok(None) };
        match Flock::lock(at(&path, File::open(&path))?, FlockArg::LockSharedNonblock) {
            Ok(_) => {}
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => return Ok(Some((ticket, Move::Running))),
            Err((_, error)) => return at(&path, Err(error.into())),
        }
        let ended = match read(self.file("move.ended"))?.as_deref().map(str::trim) {
            Some("0") => Ok(()),
            Some(_) => {
                let said = read(self.file("move.said"))?.unwrap_or_default();
                Err(format!("virsh migrate: {}", said.split_whitespace().collect::<Vec<_>>().join(" ")))
            }
            None => Err("`virsh migrate` was killed".into()),
        };
        Ok(Some((ticket, Move::Ended(ended))))
    }
}

/// The target and the source of each disk of a running guest, without its CD-ROMs.
fn drives(guest: &Guest) -> Result<Vec<(String, String)>, String> {
    let xml = ask_about(guest, "dumpxml")?;
    let domain = roxmltree::Document::parse(&xml).map_err(|error| format!("virsh dumpxml: {error}"))?;
    let disks =
        domain.descendants().filter(|node| node.has_tag_name("disk") && node.attribute("device") != Some("cdrom"));
    let drive = |disk: roxmltree::Node<'_, '_>| {
        let of = |element, names: &[&str]| {
            let child = disk.children().find(|node| node.has_tag_name(element));
            child.and_then(|child| names.iter().find_map(|name| child.attribute(*name))).unwrap_or_default().to_owned()
        };
        (of("target", &["dev"]), of("source", &["file", "dev", "name"]))
    };
    Ok(disks.map(drive).collect())
}
