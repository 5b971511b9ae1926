//! Images and CD-ROMs: fetches and checks them, and writes them to disks.

use super::{
    HostError, HostResult, IMAGE_OPERATION_TIMEOUT, LocalGuestHost, check_links, create_world_readable_dir,
    read_if_exists, remove_if_exists, run_for_json_output, run_for_output, run_read_only_command, with_path_context,
};
use crate::command::{self, block_on};
use hafen_guest::GuestVolume;
use hafen_model::spec::guest::{Checksum, DiskImage, DiskLocation, GUEST_MEDIA_DIR, SizeMib};
use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

/// The formats for which `qemu-img info` lists all other files that an image refers to.
pub(super) const SUPPORTED_IMAGE_FORMATS: [&str; 6] = ["raw", "qcow2", "vmdk", "vhdx", "vpc", "vdi"];
/// How archives and compressed files begin. `qemu-img` takes them for raw disks.
const ARCHIVE_SIGNATURES: [(&str, &[u8]); 5] = [
    ("xz", b"\xFD7zXZ\0"),
    ("gzip", b"\x1F\x8B\x08"),
    ("zstd", b"\x28\xB5\x2F\xFD"),
    ("bzip2", b"BZh"),
    ("zip", b"PK\x03\x04"),
];
/// A tar file, such as an OVA, has its signature after the name and the attributes of its first member.
const TAR_SIGNATURE: (usize, &[u8]) = (257, b"ustar");
const CURL: [&str; 4] = ["curl", "-fsSL", "--proto", "=https,http"];
/// How often the progress of writing a disk image is reported. Each report is an entry in the Raft log.
const PROGRESS_REPORT_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, PartialEq, Eq)]
pub struct ImageInfo {
    pub format: String,
    /// The virtual size of the disk that the image contains.
    pub size: SizeMib,
}

/// Reads the format and size of an image. Refuses one that refers to another file, because `qemu-img` would copy that
/// file of the host into the disk.
pub fn inspect(path: &str, declared_format: Option<&str>) -> HostResult<ImageInfo> {
    let mut args = vec!["qemu-img", "info", "--output", "json", path];
    if let Some(format) = declared_format {
        args.extend(["-f", format]);
    }
    let image_info = run_for_json_output(&args)?;
    let format = image_info["format"].as_str().unwrap_or_default().to_owned();
    if !SUPPORTED_IMAGE_FORMATS.contains(&format.as_str()) {
        return Err(HostError::UnsupportedImageFormat { format });
    }
    if format == "raw"
        && let Some(kind) = archive_kind(path)?
    {
        return Err(HostError::ImageIsArchive { kind });
    }
    if let Some(file) = referenced_files(&image_info).find(|name| *name != path) {
        return Err(HostError::ImageReferencesOtherFile { file: file.clone() });
    }
    let bytes = image_info["virtual-size"].as_u64().ok_or(HostError::NoSizeInOutput { program: "qemu-img" })?;
    Ok(ImageInfo { format, size: SizeMib::from_bytes_ceil(bytes) })
}

fn archive_kind(path: &str) -> HostResult<Option<&'static str>> {
    let (tar_offset, tar_signature) = TAR_SIGNATURE;
    let mut header = Vec::new();
    let mut reader = with_path_context(path, File::open(path))?.take((tar_offset + tar_signature.len()) as u64);
    with_path_context(path, reader.read_to_end(&mut header))?;
    for (kind, signature) in ARCHIVE_SIGNATURES {
        if header.starts_with(signature) {
            return Ok(Some(kind));
        }
    }
    Ok((header.get(tar_offset..) == Some(tar_signature)).then_some("tar"))
}

/// The backing file, the data file and the extents in the output of `qemu-img info`.
fn referenced_files(image_info: &Value) -> impl Iterator<Item = &Value> {
    let format_specific_data = &image_info["format-specific"]["data"];
    let extents = format_specific_data["extents"].as_array().into_iter().flatten().map(|extent| &extent["filename"]);
    [&image_info["backing-filename"], &format_specific_data["data-file"]]
        .into_iter()
        .chain(extents)
        .filter(|name| !name.is_null())
}

fn verify_image_checksum(path: &str, image: &DiskImage) -> HostResult {
    let (program, expected_digest) = match image.checksum() {
        Some(Checksum::Sha256(digits)) => ("sha256sum", digits),
        Some(Checksum::Sha512(digits)) => ("sha512sum", digits),
        // A backup has no checksum. Its name says that it is complete.
        None => return Ok(()),
    };
    let stdout = block_on(run_for_output(command::program(&[program, path], IMAGE_OPERATION_TIMEOUT)))?;
    // The program starts the line with a backslash if it has escaped the file name.
    let digest = stdout.trim_start_matches('\\').split(' ').next().unwrap_or_default();
    if digest != expected_digest {
        return Err(HostError::WrongImageChecksum { origin: image.from.clone(), digest: digest.to_owned() });
    }
    Ok(())
}

/// A backup has no checksum that would vouch for its header, so its format is not guessed.
pub fn declared_format(image: &DiskImage) -> Option<&'static str> {
    image.is_backup().then_some("qcow2")
}

/// Whether an image is a file on the host, and not a URL.
pub(super) fn is_local_file(image: &DiskImage) -> bool {
    image.from.starts_with('/')
}

/// Checks that the file or URL of an image exists. It downloads nothing.
pub(super) fn check_image_source(image: &DiskImage) -> HostResult {
    if is_local_file(image) {
        return run_read_only_command(&["stat", "--dereference", &image.from]).map(drop);
    }
    run_read_only_command(&[&CURL[..], &["--head", "--output", "/dev/null", "--url", &image.from]].concat()).map(drop)
}

/// The last percentage in the output of `qemu-img -p`.
fn parse_progress(stdout: &str) -> Option<u8> {
    stdout.rsplit_once('(')?.1.split_once('.')?.0.parse().ok()
}

impl LocalGuestHost {
    /// Fetches and checks an image, and returns its path. A file on the host is not copied.
    pub(super) fn fetch_and_verify_image(&self, image: &DiskImage) -> HostResult<String> {
        if is_local_file(image) {
            check_links(&image.from)?;
            verify_image_checksum(&image.from, image)?;
            return Ok(image.from.clone());
        }
        self.ensure_image_cached(image)?;
        Ok(image.path())
    }

    /// Puts a checked copy of an image into the cache that all guests share.
    fn ensure_image_cached(&self, image: &DiskImage) -> HostResult {
        let path = image.path();
        if Path::new(&path).exists() {
            return Ok(());
        }
        create_world_readable_dir(GUEST_MEDIA_DIR)?;
        let lock_path = format!("{path}.lock");
        let lock_file = with_path_context(GUEST_MEDIA_DIR, File::create(&lock_path))?;
        let _lock = Flock::lock(lock_file, FlockArg::LockExclusive)
            .map_err(|(_, cause)| HostError::Lock { path: lock_path, cause })?;
        // Check again: the start of another guest may have downloaded the image while this thread waited for the lock.
        if Path::new(&path).exists() {
            return Ok(());
        }
        let incomplete_file_path = format!("{path}.part");
        let result = self.download(image, &incomplete_file_path);
        let cleanup_result = remove_if_exists(&incomplete_file_path);
        result.and(cleanup_result)
    }

    /// Downloads or copies an image to `incomplete_file_path`, checks it, and renames it to its path in the cache.
    fn download(&self, image: &DiskImage, incomplete_file_path: &str) -> HostResult {
        let args: &[&str] = if is_local_file(image) {
            check_links(&image.from)?;
            &["cp", "--reflink=auto", &image.from, incomplete_file_path]
        } else {
            &[&CURL[..], &["--speed-time", "60", "--output", incomplete_file_path, "--url", &image.from]].concat()
        };
        block_on(self.spawn_with_journal_entry(args, IMAGE_OPERATION_TIMEOUT))?;
        verify_image_checksum(incomplete_file_path, image)?;
        with_path_context(
            incomplete_file_path,
            fs::set_permissions(incomplete_file_path, fs::Permissions::from_mode(0o644)),
        )?;
        let path = image.path();
        with_path_context(&path, File::open(incomplete_file_path).and_then(|file| file.sync_all()))?;
        with_path_context(&path, fs::rename(incomplete_file_path, &path))
    }

    /// Writes a fetched image to a volume with `qemu-img convert`.
    pub(super) fn convert_image(
        &self,
        volume: &GuestVolume,
        image: &DiskImage,
        report_progress: &dyn Fn(u8),
    ) -> HostResult {
        let source_path = if is_local_file(image) { image.from.clone() } else { image.path() };
        let format = inspect(&source_path, declared_format(image))?.format;
        let disk_location = &volume.record.location;
        let progress_file = self.state_file("progress").to_string_lossy().into_owned();
        let destination = match disk_location {
            DiskLocation::Folder(_) => super::volumes::incomplete_file_path(volume),
            DiskLocation::Rbd(_) => super::rbd::qemu_file_name(&disk_location.source_path(&volume.id)),
            DiskLocation::Volume { .. } | DiskLocation::Device(_) => disk_location.source_path(&volume.id),
        };
        let mut args = vec!["sh", "-c", r#"exec "$@" >"$0""#, &progress_file, "qemu-img", "convert", "-p", "-n"];
        // A new logical volume may hold old data, so qemu-img must write the image's zeros too.
        if disk_location.nodes().is_empty() {
            args.push("--target-is-zero");
        }
        args.extend(["-t", "writeback", "-f", &format, "-O", "raw", &source_path, &destination]);
        self.write_state_file("progress", "")?;
        let runtime = tokio::runtime::Handle::current();
        let mut write_task = runtime.spawn(self.spawn_with_journal_entry(&args, IMAGE_OPERATION_TIMEOUT));
        loop {
            if let Ok(result) =
                runtime.block_on(async { tokio::time::timeout(PROGRESS_REPORT_INTERVAL, &mut write_task).await })
            {
                return result.map_err(HostError::Task)?;
            }
            if let Ok(Some(output)) = read_if_exists(&progress_file)
                && let Some(percent) = parse_progress(&output)
            {
                report_progress(percent);
            }
        }
    }

    pub fn fetch_cdroms(&self, cdroms: &[DiskImage]) -> HostResult {
        cdroms.iter().try_for_each(|image| self.ensure_image_cached(image))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn an_archive_or_an_image_that_reads_another_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let create_and_inspect = |name: &str, options: &str| {
            let command_line = format!("qemu-img create -q {options} {name} 3M");
            assert!(
                std::process::Command::new("sh")
                    .args(["-c", &command_line])
                    .current_dir(&dir)
                    .status()
                    .unwrap()
                    .success()
            );
            let path = dir.path().join(name).display().to_string();
            tokio::task::block_in_place(|| inspect(&path, None))
        };
        let image_info = |format: &str| ImageInfo { format: format.into(), size: SizeMib(3) };
        assert_eq!(create_and_inspect("secret", "-f raw").unwrap(), image_info("raw"));
        assert_eq!(create_and_inspect("plain.qcow2", "-f qcow2").unwrap(), image_info("qcow2"));
        assert_eq!(create_and_inspect("plain.vmdk", "-f vmdk").unwrap(), image_info("vmdk"));
        let data_file_options = format!("-f qcow2 -o data_file={}/data", dir.path().display());
        for options in ["-f qcow2 -F raw -b secret", &data_file_options, "-f vmdk -o subformat=monolithicFlat"] {
            assert!(
                matches!(create_and_inspect("image", options), Err(HostError::ImageReferencesOtherFile { .. })),
                "{options}"
            );
        }
        assert!(matches!(create_and_inspect("old", "-f qed"), Err(HostError::UnsupportedImageFormat { .. })));
        for (options, expected_kind) in [("-cf", "tar"), ("-czf", "gzip")] {
            let path = dir.path().join("archive").display().to_string();
            let mut tar = std::process::Command::new("tar");
            assert!(tar.args([options, &path, "plain.qcow2"]).current_dir(&dir).status().unwrap().success());
            let result = tokio::task::block_in_place(|| inspect(&path, None));
            assert!(matches!(result, Err(HostError::ImageIsArchive { kind }) if kind == expected_kind), "{result:?}");
        }
    }
}
