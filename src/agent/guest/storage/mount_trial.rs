//! Tries the mount options of a volume on a scratch image. The volume itself is in use, or must not be written to yet.

use crate::guest::{HostError, HostResult, run_read_only_command, with_path_context};
use hafen_model::spec::storage::FileSystemType;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};

/// XFS needs 300 MiB. The image is sparse.
const IMAGE_BYTES: u64 = 320 << 20;
/// /tmp and /run may be in memory, and small.
const SCRATCH_PARENT: &str = "/var/tmp";
/// The options whose success depends on the disk, or on how its file system was made.
const OPTIONS_OF_ANY_DISK: [&str; 5] = ["dax", "loop", "offset", "sizelimit", "X-mount.subdir"];
const OPTIONS_OF_EXT4_DISK: [&str; 6] =
    ["inlinecrypt", "journal_async_commit", "journal_dev", "journal_path", "prjquota", "sb"];
const OPTIONS_OF_XFS_DISK: [&str; 5] = ["logbsize", "logdev", "rtdev", "sunit", "swidth"];

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MountTrial {
    pub kind: FileSystemType,
    pub options: String,
}

impl MountTrial {
    /// Fails if the kernel refuses the options. Returns why they could not be tried, if so.
    pub(super) fn run(&self) -> HostResult<Option<String>> {
        let image = match ScratchImage::create(self.kind) {
            Ok(image) => image,
            Err(error) => return Ok(Some(error.to_string())),
        };
        let (untried, options): (Vec<&str>, Vec<&str>) =
            self.options.split(',').partition(|option| self.depends_on_disk(option));
        if image.mount(&options).is_ok() {
            return Ok(untried.first().map(|option| format!("only the disk itself can show whether `{option}` works")));
        }
        // A container may have no loop devices.
        if let Err(error) = image.mount(&[]) {
            return Ok(Some(error.to_string()));
        }
        // The message of `mount` names no option.
        let refused_count = (1..options.len()).find(|count| image.mount(&options[..*count]).is_err());
        let option = options[..refused_count.unwrap_or(options.len())].last().copied().unwrap_or_default();
        Err(HostError::MountOptionRefused { kind: self.kind.name(), option: option.to_owned() })
    }

    fn depends_on_disk(&self, option: &str) -> bool {
        let name = option.split_once('=').map_or(option, |(name, _)| name);
        let own_options: &[&str] = match self.kind {
            FileSystemType::Ext4 => &OPTIONS_OF_EXT4_DISK,
            FileSystemType::Xfs => &OPTIONS_OF_XFS_DISK,
        };
        OPTIONS_OF_ANY_DISK.contains(&name) || own_options.contains(&name)
    }
}

struct ScratchImage {
    kind: FileSystemType,
    /// It has the image and the mount point.
    directory: tempfile::TempDir,
}

impl ScratchImage {
    fn create(kind: FileSystemType) -> HostResult<Self> {
        let directory = tempfile::Builder::new().prefix("hafen-mount-").tempdir_in(SCRATCH_PARENT);
        let image = Self { kind, directory: with_path_context(SCRATCH_PARENT, directory)? };
        let path = image.path("image");
        with_path_context(&path, File::create_new(&path).and_then(|file| file.set_len(IMAGE_BYTES)))?;
        with_path_context(&path, fs::create_dir(image.path("mount")))?;
        match kind {
            FileSystemType::Ext4 => run_read_only_command(&["mkfs.ext4", "-qF", "-T", "default", &path])?,
            FileSystemType::Xfs => run_read_only_command(&["mkfs.xfs", "-qf", &path])?,
        };
        Ok(image)
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_string_lossy().into_owned()
    }

    /// The mount and its loop device end with the namespace of the command.
    fn mount(&self, options: &[&str]) -> HostResult<String> {
        let options = [&["loop"], options].concat().join(",");
        let mount = ["mount", "--no-mtab", "--types", self.kind.name(), "--options", &options];
        run_read_only_command(
            &[&["unshare", "--mount"], &mount[..], &[&self.path("image"), &self.path("mount")]].concat(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn as_root_a_refused_option_is_named() {
        for (kind, options, refused_option) in [
            (FileSystemType::Ext4, "noatime,discard,shared", None),
            (FileSystemType::Ext4, "noatime,logbsize=256k", Some("logbsize=256k")),
            (FileSystemType::Ext4, "prjquotas", Some("prjquotas")),
            (FileSystemType::Ext4, "journal_async_commit,data=writeback,nodiscrad", Some("nodiscrad")),
            (FileSystemType::Ext4, "noatime, discard", Some(" discard")),
            (FileSystemType::Ext4, "noatime,nodiscrad,nodev", Some("nodiscrad")),
            (FileSystemType::Ext4, "data=fast", Some("data=fast")),
        ] {
            let trial = MountTrial { kind, options: options.to_owned() };
            match tokio::task::spawn_blocking(move || trial.run()).await.unwrap() {
                Ok(why_not_tried) => assert_eq!((why_not_tried, refused_option), (None, None), "{options}"),
                Err(HostError::MountOptionRefused { option, .. }) => assert_eq!(Some(option.as_str()), refused_option),
                Err(error) => panic!("{error}"),
            }
        }
        let trial = MountTrial { kind: FileSystemType::Ext4, options: "noatime,prjquota".to_owned() };
        let why_not_tried = tokio::task::spawn_blocking(move || trial.run()).await.unwrap().unwrap();
        assert!(why_not_tried.unwrap().contains("`prjquota`"));
    }
}
