//! What DRBD is told and asked. Each pair is a resource in a file of its own, because one bad file in `/etc/drbd.d`
//! stops `drbdadm` for all resources of a host.

use super::{ThisHost, ask, at, open_folder, read, remove, volumes};
use hafen_guest::{Copy, Done, Drbd, Replica, Verdict, Volume};
use hafen_model::spec::guest::Place;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// The name of DRBD's `fence-peer` handler among the shims.
pub const HANDLER: &str = "hafen-fence-peer";

/// What the shim exits with. These are no codes of hafen's own errors, after which the handler asks again.
pub fn handler_exit(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::GoOn => 40,
        Verdict::Never => 41,
        Verdict::NotYet => 42,
    }
}

/// For DRBD, 4 means that the peer's copy is outdated. Any code that it does not know lets the writes wait on.
pub fn handler_script(binary: &str) -> String {
    let (go_on, never) = (handler_exit(Verdict::GoOn), handler_exit(Verdict::Never));
    format!(
        "#!/bin/sh\nwhile :; do\n  '{binary}' shim {HANDLER} \"${{DRBD_RESOURCE#hafen-}}\"\n  \
         case $? in {go_on}) exit 4 ;; {never}) exit 20 ;; esac\n  sleep 0.3\ndone\n"
    )
}

fn resource(volume: &Volume) -> String {
    format!("hafen-{}", volume.id)
}

pub fn replica(volume: &Volume) -> Result<Option<Replica>, String> {
    if !Path::new("/proc/drbd").exists() {
        return Ok(None);
    }
    let name = resource(volume);
    let Some(replica) = parse(&ask(&["drbdsetup", "events2", "--now", "all"])?, &name) else { return Ok(None) };
    let is_set = |line: &str| line.split_whitespace().eq(["allow-two-primaries", "yes;"]);
    Ok(Some(Replica { allows_two: ask(&["drbdsetup", "show", &name])?.lines().any(is_set), ..replica }))
}

fn parse(events: &str, name: &str) -> Option<Replica> {
    let value = |object: &str, key: &str| {
        let line = events.lines().find_map(|line| line.strip_prefix(&format!("exists {object} name:{name} ")))?;
        line.split(' ').find_map(|pair| pair.strip_prefix(key)?.strip_prefix(':'))
    };
    let copy = |word: Option<&str>| match word {
        Some("UpToDate") => Copy::UpToDate,
        Some("Consistent") => Copy::Consistent,
        Some("Outdated") => Copy::Outdated,
        Some("Diskless" | "Failed") | None => Copy::Diskless,
        // Also while it attaches or negotiates.
        Some(_) => Copy::Inconsistent,
    };
    let (connection, peer_disk) = (value("connection", "connection"), value("peer-device", "peer-disk"));
    let is_connected = connection == Some("Connected") && peer_disk != Some("DUnknown");
    Some(Replica {
        primary: value("resource", "role")? == "Primary",
        copy: copy(value("device", "disk")),
        peer: is_connected.then(|| (value("connection", "role") == Some("Primary"), copy(peer_disk))),
        stands_alone: connection.is_none_or(|connection| connection == "StandAlone"),
        suspended: value("resource", "suspended").is_some_and(|why| why != "no"),
        allows_two: false,
    })
}

impl ThisHost {
    pub(super) fn tell_drbd(&self, volume: &Volume, request: Drbd) -> Done {
        let (name, minor) = (resource(volume), volume.record.port.to_string());
        let link = volume.record.place.source(&volume.id);
        let adm = |words: &[&str]| {
            let file = self.write_resource(volume)?;
            self.change(&[&["drbdadm", "-c", &file][..], words, &[&name]].concat())
        };
        match request {
            Drbd::Format => adm(&["create-md", "--force"]),
            Drbd::Up => {
                Path::new(&link).parent().into_iter().try_for_each(open_folder).and_then(|()| remove(&link))?;
                at(&link, std::os::unix::fs::symlink(format!("/dev/drbd{minor}"), &link))?;
                // Finds the metadata of a volume that has grown since. If none has, this fails.
                adm(&["check-resize"]).ok();
                adm(&["up"])
            }
            // These need no file, so they work for a node that has left git too.
            Drbd::Down => self.change(&["drbdsetup", "down", &name]).and_then(|()| remove(&link)),
            Drbd::Demote if is_nine()? => self.change(&["drbdsetup", "secondary", &name]),
            Drbd::Demote => self.change(&["drbdsetup", "secondary", &minor]),
            Drbd::ResumeWrites => self.change(&["drbdsetup", "resume-io", &minor]),
            Drbd::Abandon => {
                self.change(&["drbdsetup", "detach", &minor, "--force"])?;
                self.tell_drbd(volume, Drbd::ResumeWrites)
            }
            Drbd::Connect { discard: true } => adm(&["connect", "--discard-my-data"]),
            Drbd::Connect { discard: false } => adm(&["connect"]),
            Drbd::Disconnect => adm(&["disconnect", "--force"]),
            Drbd::Promote { force: true } => adm(&["primary", "--force"]),
            Drbd::Promote { force: false } => adm(&["primary"]),
            Drbd::AllowTwo(true) => adm(&["net-options", "--allow-two-primaries=yes"]),
            Drbd::AllowTwo(false) => adm(&["net-options", "--allow-two-primaries=no"]),
            Drbd::Resize(size) => {
                let holds = || {
                    let sectors = read(format!("/sys/block/drbd{minor}/size"))?.and_then(|it| it.trim().parse().ok());
                    Ok::<_, String>(sectors.is_some_and(|sectors: u64| sectors * 512 >= size.bytes()))
                };
                if !holds()? {
                    adm(&["resize"])?;
                }
                if holds()? { Ok(()) } else { Err(format!("it grows to {size} when the other volume has")) }
            }
        }
    }

    /// Lets DRBD write down where its metadata lies, before the end of the volume moves away from it. If the host dies
    /// before the pair has grown, `check-resize` finds the metadata by that.
    pub(super) fn note_metadata(&self, volume: &Volume) -> Done {
        if !volume.record.place.is_pair() || replica(volume)?.is_none() {
            return Ok(());
        }
        self.change(&["drbdsetup", "check-resize", &volume.record.port.to_string()])?;
        self.change(&["sync", "--file-system", "/var/lib/drbd"])
    }

    /// Writes the file of a pair, and returns its path.
    fn write_resource(&self, volume: &Volume) -> Result<String, String> {
        let Place::Volume { group, nodes } = &volume.record.place else { return Err("it is no pair".into()) };
        if !Path::new("/proc/drbd").exists() {
            self.change(&["modprobe", "drbd"])?;
        }
        let (name, port, handler) = (resource(volume), volume.record.port, &self.handler);
        let disk = volumes::activated(self, volume, group)?;
        let end = |address: IpAddr| {
            format!(
                "  floating {} {};\n",
                if address.is_ipv4() { "ipv4" } else { "ipv6" },
                SocketAddr::new(address, port)
            )
        };
        let ends = nodes.iter().map(|node| self.address_of(node).map(end)).collect::<Result<String, _>>()?;
        let fencing = "fencing resource-and-stonith;";
        let (in_disk, in_net, options) =
            if is_nine()? { ("", fencing, "  options { auto-promote no; }\n") } else { (fencing, "", "") };
        // A lost peer holds writes up for 3 to 5 s. The least rate keeps a first sync going beside a busy guest.
        let text = format!(
            "global {{ usage-count no; }}\nresource {name} {{\n  device minor {port};\n  disk /dev/{disk};\n  \
             meta-disk internal;\n{options}  disk {{ on-io-error detach; c-min-rate 10M; resync-rate 50M; {in_disk} }}\n  \
             net {{ protocol C; timeout 30; ping-int 4; ping-timeout 10; connect-int 4; verify-alg crc32c;\n    \
             after-sb-0pri discard-zero-changes; after-sb-1pri consensus; {in_net} }}\n  \
             handlers {{ fence-peer \"{handler}\"; }}\n{ends}}}\n"
        );
        let file = format!("{}.res", volume.id);
        self.write(&file, &text)?;
        Ok(self.file(&file).to_string_lossy().into_owned())
    }
}

fn is_nine() -> Result<bool, String> {
    Ok(read("/proc/drbd")?.is_some_and(|text| !text.starts_with("version: 8")))
}
