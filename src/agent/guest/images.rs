//! Images and CD-ROMs: fetches and checks them, and writes them to disks.

use super::{IMAGE_TIME, ThisHost, ask_json, at, command, open_folder, output, read, remove, wait};
use hafen_guest::{Done, Volume};
use hafen_model::spec::guest::{GUEST_MEDIA, Guest, Image, Place, Size, seed_path, user_data_path};
use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

/// Formats of which `qemu-img info` tells every other file that they read.
const FORMATS: [&str; 6] = ["raw", "qcow2", "vmdk", "vhdx", "vpc", "vdi"];
/// How often the progress of an image is told. Each time costs an entry of the log.
const TELL_PROGRESS: Duration = Duration::from_secs(3);
/// Where libvirt keeps the state of each TPM.
const TPM_STATES: &str = "/var/lib/libvirt/swtpm";

fn check_digest(path: &str, image: &Image) -> Done {
    let said = wait(output(command(&["sha256sum", path], IMAGE_TIME)))?;
    match said.trim_start_matches('\\').split(' ').next().unwrap_or_default() {
        digest if digest == image.sha256 => Ok(()),
        digest => Err(format!("{} has the SHA-256 {digest}, not the one that the Cluster names", image.from)),
    }
}

/// The format of an image and the size of the disk in it.
pub fn inspect(path: &str) -> Result<(String, Size), String> {
    judge(path, &ask_json(&["qemu-img", "info", "--output", "json", path])?)
}

/// Refuses an image that refers to another file: `qemu-img` would copy a file of the host into the disk.
fn judge(path: &str, info: &Value) -> Result<(String, Size), String> {
    let (format, details) = (info["format"].as_str().unwrap_or_default(), &info["format-specific"]["data"]);
    if !FORMATS.contains(&format) {
        return Err(format!("its image has the format `{format}`; convert it to one of {}", FORMATS.join(", ")));
    }
    let extents = details["extents"].as_array().into_iter().flatten().map(|extent| &extent["filename"]);
    let mut named = [&info["backing-filename"], &details["data-file"]].into_iter().chain(extents);
    if let Some(other) = named.find(|name| !name.is_null() && *name != path) {
        return Err(format!("its image refers to the file {other}; make one file of it with `qemu-img convert`"));
    }
    Ok((format.to_owned(), Size::holding(info["virtual-size"].as_u64().ok_or("qemu-img tells no size")?)))
}

/// The last percentage in the output of `qemu-img -p`.
fn percentage(said: &str) -> Option<u8> {
    said.rsplit_once('(')?.1.split_once('.')?.0.parse().ok()
}

impl ThisHost {
    /// The path of a checked image. A file of the host is read where it lies.
    pub(super) fn fetch_file(&self, image: &Image) -> Result<String, String> {
        match image.from.starts_with('/') {
            true => check_digest(&image.from, image).map(|()| image.from.clone()),
            false => self.keep(image).map(|()| image.path()),
        }
    }

    /// Gets a checked copy of an image, once for all guests.
    fn keep(&self, image: &Image) -> Done {
        let (path, part) = (image.path(), image.path() + ".part");
        if Path::new(&path).exists() {
            return Ok(());
        }
        open_folder(GUEST_MEDIA)?;
        let lock = at(GUEST_MEDIA, File::create(path.clone() + ".lock"))?;
        let _turn = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, error)| format!("{path}.lock: {error}"))?;
        if Path::new(&path).exists() {
            return Ok(());
        }
        let curl =
            ["curl", "-fsSL", "--proto", "=https,http", "--speed-time", "60", "--output", &part, "--url", &image.from];
        let copy = ["cp", "--reflink=auto", &image.from, &part];
        let fetched = wait(self.begin(if image.from.starts_with('/') { &copy } else { &curl }, IMAGE_TIME));
        let kept = fetched.and_then(|()| check_digest(&part, image)).and_then(|()| {
            at(&part, fs::set_permissions(&part, fs::Permissions::from_mode(0o644)))?;
            at(&path, File::open(&part).and_then(|file| file.sync_all()).and_then(|()| fs::rename(&part, &path)))
        });
        kept.and(remove(&part))
    }

    pub(super) fn write_image(&self, volume: &Volume, image: &Image, progress: &dyn Fn(u8)) -> Done {
        let from = if image.from.starts_with('/') { image.from.clone() } else { image.path() };
        let (format, _) = inspect(&from)?;
        let (place, said) = (&volume.record.place, self.file("progress").to_string_lossy().into_owned());
        let to = match place {
            Place::Folder(_) => super::volumes::unfinished(volume),
            Place::Rbd(_) => format!("rbd:{}", place.source(&volume.id)),
            Place::Volume { .. } | Place::Device(_) => place.source(&volume.id),
        };
        let mut words = vec!["sh", "-c", r#"exec "$@" >"$0""#, &said, "qemu-img", "convert", "-p", "-n"];
        // A new logical volume may hold old data, so qemu-img must write the image's zeros too.
        words.extend(place.nodes().is_empty().then_some("--target-is-zero"));
        words.extend(["-t", "writeback", "-f", &format, "-O", "raw", &from, &to]);
        self.write("progress", "")?;
        let runtime = tokio::runtime::Handle::current();
        let mut writing = runtime.spawn(self.begin(&words, IMAGE_TIME));
        loop {
            match runtime.block_on(async { tokio::time::timeout(TELL_PROGRESS, &mut writing).await }) {
                Ok(ended) => return ended.map_err(|error| error.to_string())?,
                Err(_) => read(&said).ok().flatten().as_deref().and_then(percentage).into_iter().for_each(progress),
            }
        }
    }

    /// Provides what the domain names apart from its disks.
    pub(super) fn provide_media(&self, guest: &Guest) -> Done {
        guest.cdroms.iter().try_for_each(|image| self.keep(image))?;
        if guest.cloud_init {
            self.make_seed(guest)?;
        }
        let Some(folder) = &guest.tpm else { return Ok(()) };
        let (state, link) = (format!("{folder}/{}.tpm", self.name()), format!("{TPM_STATES}/{}", guest.uuid));
        at(&state, fs::create_dir_all(&state)).and_then(|()| open_folder(TPM_STATES))?;
        // A guest that was taken over has its state in libvirt's directory. It is copied, and the original is kept.
        if fs::symlink_metadata(&link).is_ok_and(|found| found.is_dir()) {
            self.change(&["cp", "--archive", "--backup=numbered", &format!("{link}/."), &state])?;
            at(&link, fs::rename(&link, format!("{link}.taken-over")))?;
        }
        remove(&link).and_then(|()| at(&link, symlink(&state, &link)))
    }

    fn make_seed(&self, guest: &Guest) -> Done {
        let seed = seed_path(self.name());
        // The guest may have been started with a `cloudInit` that git no longer has.
        let user_data = Some(user_data_path(self.name())).filter(|path| Path::new(path).exists());
        self.write("meta-data", &format!("instance-id: {}\nlocal-hostname: \"{}\"\n", guest.uuid, self.name()))?;
        let meta_data = format!("meta-data={}", self.file("meta-data").display());
        let user_data = user_data.map(|path| format!("user-data={path}"));
        open_folder(GUEST_MEDIA)?;
        // It can hold secrets. libvirt opens it for the guest.
        let mut words = vec!["sh", "-c", r#"umask 077; exec "$@""#, "sh", "xorrisofs", "-quiet", "-V", "cidata"];
        words.extend(["-J", "-r", "-o", &seed, "-graft-points", &meta_data].into_iter().chain(user_data.as_deref()));
        remove(&seed).and_then(|()| self.change(&words))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn an_image_that_reads_another_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let made = |name: &str, options: &str| {
            let line = format!("qemu-img create -q {options} {name} 3M");
            assert!(
                std::process::Command::new("sh").args(["-c", &line]).current_dir(&folder).status().unwrap().success()
            );
            let path = folder.path().join(name).display().to_string();
            tokio::task::block_in_place(|| inspect(&path))
        };
        assert_eq!(made("secret", "-f raw"), Ok(("raw".into(), Size(3))));
        assert_eq!(made("plain.qcow2", "-f qcow2"), Ok(("qcow2".into(), Size(3))));
        assert_eq!(made("plain.vmdk", "-f vmdk"), Ok(("vmdk".into(), Size(3))));
        let data = format!("-f qcow2 -o data_file={}/data", folder.path().display());
        for options in ["-f qcow2 -F raw -b secret", &data, "-f vmdk -o subformat=monolithicFlat"] {
            assert!(made("image", options).unwrap_err().contains("refers to the file"), "{options}");
        }
        assert!(made("old", "-f qed").unwrap_err().contains("convert it"));
    }
}
