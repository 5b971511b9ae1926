//! Images and CD-ROMs: fetches and checks them, and writes them to disks.

use super::{
    IMAGE_TIMEOUT, LocalHost, block_on, create_public_dir, program_from_args, query_json, read_if_exists,
    remove_if_exists, run_for_output, with_path_context,
};
use hafen_guest::{GuestResult, GuestVolume};
use hafen_model::spec::guest::{
    DiskImage, DiskLocation, GUEST_MEDIA_DIR, Guest, SizeMib, cloud_init_seed_path, user_data_path,
};
use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::time::Duration;

/// Formats of which `qemu-img info` tells every other file that they read.
const SUPPORTED_FORMATS: [&str; 6] = ["raw", "qcow2", "vmdk", "vhdx", "vpc", "vdi"];
/// How often the progress of an image is told. Each time costs an entry of the log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
/// Where libvirt keeps the state of each TPM.
const TPM_STATE_DIR: &str = "/var/lib/libvirt/swtpm";

fn check_digest(path: &str, image: &DiskImage) -> GuestResult {
    let stdout = block_on(run_for_output(program_from_args(&["sha256sum", path], IMAGE_TIMEOUT)))?;
    match stdout.trim_start_matches('\\').split(' ').next().unwrap_or_default() {
        digest if digest == image.sha256 => Ok(()),
        digest => Err(format!("{} has the SHA-256 {digest}, not the one that the Cluster names", image.from)),
    }
}

/// The format of an image and the size of the disk in it.
pub fn inspect(path: &str) -> Result<(String, SizeMib), String> {
    check_image_info(path, &query_json(&["qemu-img", "info", "--output", "json", path])?)
}

/// Refuses an image that refers to another file: `qemu-img` would copy a file of the host into the disk.
fn check_image_info(path: &str, info: &Value) -> Result<(String, SizeMib), String> {
    let (format, details) = (info["format"].as_str().unwrap_or_default(), &info["format-specific"]["data"]);
    if !SUPPORTED_FORMATS.contains(&format) {
        return Err(format!(
            "its image has the format `{format}`; convert it to one of {}",
            SUPPORTED_FORMATS.join(", ")
        ));
    }
    let extents = details["extents"].as_array().into_iter().flatten().map(|extent| &extent["filename"]);
    let mut referenced_files = [&info["backing-filename"], &details["data-file"]].into_iter().chain(extents);
    if let Some(other_file) = referenced_files.find(|name| !name.is_null() && *name != path) {
        return Err(format!("its image refers to the file {other_file}; make one file of it with `qemu-img convert`"));
    }
    Ok((format.to_owned(), SizeMib::from_bytes_ceil(info["virtual-size"].as_u64().ok_or("qemu-img tells no size")?)))
}

/// The last percentage in the output of `qemu-img -p`.
fn parse_progress(stdout: &str) -> Option<u8> {
    stdout.rsplit_once('(')?.1.split_once('.')?.0.parse().ok()
}

impl LocalHost {
    /// The path of a checked image. A file of the host is read where it lies.
    pub(super) fn fetch_file(&self, image: &DiskImage) -> Result<String, String> {
        match image.from.starts_with('/') {
            true => check_digest(&image.from, image).map(|()| image.from.clone()),
            false => self.ensure_cached(image).map(|()| image.path()),
        }
    }

    /// Gets a checked copy of an image, once for all guests.
    fn ensure_cached(&self, image: &DiskImage) -> GuestResult {
        let (path, partial_path) = (image.path(), image.path() + ".part");
        if Path::new(&path).exists() {
            return Ok(());
        }
        create_public_dir(GUEST_MEDIA_DIR)?;
        let lock = with_path_context(GUEST_MEDIA_DIR, File::create(path.clone() + ".lock"))?;
        let _lock_guard =
            Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, error)| format!("{path}.lock: {error}"))?;
        if Path::new(&path).exists() {
            return Ok(());
        }
        let curl_args = [
            "curl",
            "-fsSL",
            "--proto",
            "=https,http",
            "--speed-time",
            "60",
            "--output",
            &partial_path,
            "--url",
            &image.from,
        ];
        let copy_args = ["cp", "--reflink=auto", &image.from, &partial_path];
        let fetched = block_on(
            self.spawn_journalled(if image.from.starts_with('/') { &copy_args } else { &curl_args }, IMAGE_TIMEOUT),
        );
        let stored = fetched.and_then(|()| check_digest(&partial_path, image)).and_then(|()| {
            with_path_context(&partial_path, fs::set_permissions(&partial_path, fs::Permissions::from_mode(0o644)))?;
            with_path_context(
                &path,
                File::open(&partial_path)
                    .and_then(|file| file.sync_all())
                    .and_then(|()| fs::rename(&partial_path, &path)),
            )
        });
        stored.and(remove_if_exists(&partial_path))
    }

    pub(super) fn write_image(
        &self,
        volume: &GuestVolume,
        image: &DiskImage,
        report_progress: &dyn Fn(u8),
    ) -> GuestResult {
        let source = if image.from.starts_with('/') { image.from.clone() } else { image.path() };
        let (format, _) = inspect(&source)?;
        let (place, progress_file) = (&volume.record.place, self.state_file("progress").to_string_lossy().into_owned());
        let destination = match place {
            DiskLocation::Folder(_) => super::volumes::partial_path(volume),
            DiskLocation::Rbd(_) => format!("rbd:{}", place.source_path(&volume.id)),
            DiskLocation::Volume { .. } | DiskLocation::Device(_) => place.source_path(&volume.id),
        };
        let mut args = vec!["sh", "-c", r#"exec "$@" >"$0""#, &progress_file, "qemu-img", "convert", "-p", "-n"];
        // A new logical volume may hold old data, so qemu-img must write the image's zeros too.
        args.extend(place.nodes().is_empty().then_some("--target-is-zero"));
        args.extend(["-t", "writeback", "-f", &format, "-O", "raw", &source, &destination]);
        self.write_state_file("progress", "")?;
        let runtime = tokio::runtime::Handle::current();
        let mut write_task = runtime.spawn(self.spawn_journalled(&args, IMAGE_TIMEOUT));
        loop {
            match runtime.block_on(async { tokio::time::timeout(PROGRESS_INTERVAL, &mut write_task).await }) {
                Ok(result) => return result.map_err(|error| error.to_string())?,
                Err(_) => read_if_exists(&progress_file)
                    .ok()
                    .flatten()
                    .as_deref()
                    .and_then(parse_progress)
                    .into_iter()
                    .for_each(report_progress),
            }
        }
    }

    /// Provides what the domain names apart from its disks.
    pub(super) fn provide_media(&self, guest: &Guest) -> GuestResult {
        guest.cdroms.iter().try_for_each(|image| self.ensure_cached(image))?;
        if guest.cloud_init {
            self.make_cloud_init_seed(guest)?;
        }
        let Some(dir) = &guest.tpm else { return Ok(()) };
        let (state_dir, link) = (format!("{dir}/{}.tpm", self.guest_name()), format!("{TPM_STATE_DIR}/{}", guest.uuid));
        with_path_context(&state_dir, fs::create_dir_all(&state_dir))
            .and_then(|()| create_public_dir(TPM_STATE_DIR))?;
        // A guest that was taken over has its state in libvirt's directory. It is copied, and the original is kept.
        if fs::symlink_metadata(&link).is_ok_and(|metadata| metadata.is_dir()) {
            self.run_journalled(&["cp", "--archive", "--backup=numbered", &format!("{link}/."), &state_dir])?;
            with_path_context(&link, fs::rename(&link, format!("{link}.taken-over")))?;
        }
        remove_if_exists(&link).and_then(|()| with_path_context(&link, symlink(&state_dir, &link)))
    }

    fn make_cloud_init_seed(&self, guest: &Guest) -> GuestResult {
        let seed = cloud_init_seed_path(self.guest_name());
        // The guest may have been started with a `cloudInit` that git no longer has.
        let user_data = Some(user_data_path(self.guest_name())).filter(|path| Path::new(path).exists());
        self.write_state_file(
            "meta-data",
            &format!("instance-id: {}\nlocal-hostname: \"{}\"\n", guest.uuid, self.guest_name()),
        )?;
        let meta_data = format!("meta-data={}", self.state_file("meta-data").display());
        let user_data = user_data.map(|path| format!("user-data={path}"));
        create_public_dir(GUEST_MEDIA_DIR)?;
        // It can hold secrets. libvirt opens it for the guest.
        let mut args = vec!["sh", "-c", r#"umask 077; exec "$@""#, "sh", "xorrisofs", "-quiet", "-V", "cidata"];
        args.extend(["-J", "-r", "-o", &seed, "-graft-points", &meta_data].into_iter().chain(user_data.as_deref()));
        remove_if_exists(&seed).and_then(|()| self.run_journalled(&args))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn an_image_that_reads_another_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let create_and_inspect = |name: &str, options: &str| {
            let line = format!("qemu-img create -q {options} {name} 3M");
            assert!(std::process::Command::new("sh").args(["-c", &line]).current_dir(&dir).status().unwrap().success());
            let path = dir.path().join(name).display().to_string();
            tokio::task::block_in_place(|| inspect(&path))
        };
        assert_eq!(create_and_inspect("secret", "-f raw"), Ok(("raw".into(), SizeMib(3))));
        assert_eq!(create_and_inspect("plain.qcow2", "-f qcow2"), Ok(("qcow2".into(), SizeMib(3))));
        assert_eq!(create_and_inspect("plain.vmdk", "-f vmdk"), Ok(("vmdk".into(), SizeMib(3))));
        let data = format!("-f qcow2 -o data_file={}/data", dir.path().display());
        for options in ["-f qcow2 -F raw -b secret", &data, "-f vmdk -o subformat=monolithicFlat"] {
            assert!(create_and_inspect("image", options).unwrap_err().contains("refers to the file"), "{options}");
        }
        assert!(create_and_inspect("old", "-f qed").unwrap_err().contains("convert it"));
    }
}
