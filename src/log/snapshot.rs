//! The snapshot file: the applied state at one index, with Raft's metadata.
//!
//! Layout: magic with a format byte, SHA-256 of the rest, length of the metadata (u32), metadata (postcard), state
//! bytes (`state::storage`). The file is written under a temporary name, fsynced and renamed, and then the directory
//! is fsynced. So either the old or the new snapshot exists, complete. A wrong checksum is an error, and never counts
//! as "no snapshot".
//!
//! The temporary file gets its disk blocks in advance, so that the next snapshot fits on a full disk.

use super::error::LogError;
use super::log_file::{private_open_options, reserve, sync_dir};
use super::types::{DecodeError, LogId, SerdeBytes, SnapshotMeta};
use sha2::Digest as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;
use tokio_util::bytes::Bytes;

/// Name of the snapshot file in the data directory.
pub(super) const SNAPSHOT_FILE: &str = "log.snapshot";
/// The first bytes of a snapshot file. The last of them is the format version.
const MAGIC: &[u8; 8] = b"hafensn\x01";

/// How much larger than the current snapshot the next one can be on a full disk.
const RESERVED_GROWTH_BYTES: u64 = 2 << 20;

/// The snapshot of one data directory. The snapshot builder and the installation of a leader's snapshot both write it,
/// one at a time.
pub(super) struct SnapshotFile {
    dir: PathBuf,
    /// The last entry that the durable snapshot contains. The channel closes when no snapshot can be written any more.
    last_included: watch::Sender<Option<LogId>>,
    write_lock: Mutex<()>,
}

impl SnapshotFile {
    /// Opens the directory, and reads and checks its snapshot.
    pub(super) fn open(dir: &Path) -> Result<(Self, Option<(SnapshotMeta, Bytes)>), LogError> {
        let snapshot = read(&dir.join(SNAPSHOT_FILE))?;
        let last_included = watch::Sender::new(snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id));
        reserve_room_for_next(&dir.join(SNAPSHOT_FILE));
        Ok((Self { dir: dir.to_path_buf(), last_included, write_lock: Mutex::new(()) }, snapshot))
    }

    /// The last entry that the durable snapshot contains. Later entries must stay in the log.
    pub(super) fn watch_last_included(&self) -> watch::Receiver<Option<LogId>> {
        self.last_included.subscribe()
    }

    /// Replaces the snapshot durably. Ignores a snapshot that is older than the existing one: a snapshot from the
    /// leader can arrive while the builder still writes.
    pub(super) fn write(&self, meta: &SnapshotMeta, state: &[u8]) -> Result<(), LogError> {
        let _guard = self.lock();
        if *self.last_included.borrow() > meta.last_log_id {
            return Ok(());
        }
        let path = self.dir.join(SNAPSHOT_FILE);
        let encoded_meta = postcard::to_vec(meta)
            .map_err(|error| LogError::Io { path: path.clone(), text: format!("cannot encode a snapshot: {error}") })?;
        let meta_length = u32::try_from(encoded_meta.len())
            .map_err(|_| LogError::Io { path: path.clone(), text: "the snapshot's metadata is too long".to_owned() })?;
        let mut hasher = sha2::Sha256::new();
        for part in [&meta_length.to_be_bytes(), encoded_meta.as_slice(), state] {
            hasher.update(part);
        }
        let digest: [u8; 32] = hasher.finalize().into();
        let content = [MAGIC.as_slice(), &digest, &meta_length.to_be_bytes(), encoded_meta.as_slice(), state].concat();
        replace_using_reserve(&path, &content).map_err(|error| LogError::from_io(&path, &error))?;
        sync_dir(&self.dir)?;
        reserve_room_for_next(&path);
        self.last_included.send_replace(meta.last_log_id);
        Ok(())
    }

    pub(super) fn read(&self) -> Result<Option<(SnapshotMeta, SerdeBytes)>, LogError> {
        let _guard = self.lock();
        Ok(read(&self.dir.join(SNAPSHOT_FILE))?.map(|(meta, bytes)| (meta, SerdeBytes(bytes))))
    }

    /// Takes the write lock, even if it is poisoned. A panic under the lock can only damage the file, and every read
    /// verifies the checksum.
    fn lock(&self) -> MutexGuard<'_, ()> {
        self.write_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn reserve_room_for_next(path: &Path) {
    let bytes = path.metadata().map_or(0, |metadata| metadata.len()) + RESERVED_GROWTH_BYTES;
    let file = private_open_options().open(hafen_fs::temporary_path(path));
    if let Err(error) = file.and_then(|file| reserve::allocate(&file, bytes)) {
        tracing::debug!(%error, "failed to reserve disk space for the next snapshot");
    }
}

/// `hafen_fs::replace` would create a new temporary file, and so free the reserved blocks.
fn replace_using_reserve(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let temporary_path = hafen_fs::temporary_path(path);
    let mut file = private_open_options().open(&temporary_path)?;
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    file.sync_all()?;
    std::fs::rename(temporary_path, path)
}

fn read(path: &Path) -> Result<Option<(SnapshotMeta, Bytes)>, LogError> {
    let bytes = match std::fs::read(path) {
        Ok(bytes) => Bytes::from(bytes),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(LogError::from_io(path, &error)),
    };
    parse(&bytes).map(Some).map_err(|error| LogError::corrupt(path, error.to_string()))
}

/// Prepends the magic and a correct checksum to `rest`. For `fuzzing`.
pub(super) fn prepend_magic_and_checksum(remaining_bytes: &[u8]) -> Bytes {
    let digest: [u8; 32] = sha2::Sha256::digest(remaining_bytes).into();
    [MAGIC.as_slice(), &digest, remaining_bytes].concat().into()
}

/// Why the bytes of a snapshot file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum SnapshotParseError {
    #[error("the snapshot is truncated")]
    Truncated,
    #[error("it is not a snapshot, or its format is unknown to this version")]
    UnknownFormat,
    #[error("the checksum of the snapshot does not match")]
    WrongChecksum,
    #[error(transparent)]
    Metadata(#[from] DecodeError),
}

/// Checks the bytes of a snapshot file, and splits them into Raft's metadata and the encoded state.
pub(super) fn parse(bytes: &Bytes) -> Result<(SnapshotMeta, Bytes), SnapshotParseError> {
    let (magic, remaining_bytes) = bytes.split_at_checked(MAGIC.len()).ok_or(SnapshotParseError::Truncated)?;
    if magic != MAGIC {
        return Err(SnapshotParseError::UnknownFormat);
    }
    let (digest, remaining_bytes) = remaining_bytes.split_first_chunk::<32>().ok_or(SnapshotParseError::Truncated)?;
    let actual_digest: [u8; 32] = sha2::Sha256::digest(remaining_bytes).into();
    if *digest != actual_digest {
        return Err(SnapshotParseError::WrongChecksum);
    }
    let (meta_length, remaining_bytes) =
        remaining_bytes.split_first_chunk::<4>().ok_or(SnapshotParseError::Truncated)?;
    let (meta, state) = remaining_bytes
        .split_at_checked(u32::from_be_bytes(*meta_length) as usize)
        .ok_or(SnapshotParseError::Truncated)?;
    Ok((postcard::from_bytes(meta)?, bytes.slice_ref(state)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::testing::log_id;
    use std::os::unix::fs::MetadataExt as _;

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta { last_log_id: Some(log_id(1, 0, index)), snapshot_id: format!("1-{index}"), ..Default::default() }
    }

    #[test]
    fn an_older_snapshot_never_replaces_a_newer_one() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (file, snapshot) = SnapshotFile::open(dir.path()).expect("opens");
        assert!(snapshot.is_none());
        file.write(&meta(9), b"nine").expect("writes");
        file.write(&meta(5), b"five").expect("is dropped");
        assert_eq!(file.read().expect("reads"), Some((meta(9), SerdeBytes(Bytes::from_static(b"nine")))));
    }

    #[test]
    fn each_snapshot_is_written_into_blocks_that_were_reserved_for_it() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join(SNAPSHOT_FILE);
        let temporary_path = hafen_fs::temporary_path(&path);
        std::fs::write(&temporary_path, [1; 1000]).expect("leaves an unfinished snapshot");
        let (file, _) = SnapshotFile::open(dir.path()).expect("opens");
        for index in [5, 9] {
            let reserved = temporary_path.metadata().expect("exists");
            assert!(reserved.blocks() * 512 >= RESERVED_GROWTH_BYTES);
            file.write(&meta(index), b"state").expect("writes");
            assert_eq!(path.metadata().expect("exists").ino(), reserved.ino());
            assert_eq!(file.read().expect("reads"), Some((meta(index), SerdeBytes(Bytes::from_static(b"state")))));
        }
    }

    #[test]
    fn every_flipped_byte_and_every_cut_of_a_snapshot_is_an_error() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (file, _) = SnapshotFile::open(dir.path()).expect("opens");
        file.write(&meta(9), b"nine").expect("writes");
        let path = dir.path().join(SNAPSHOT_FILE);
        let original_bytes = std::fs::read(&path).expect("reads");
        for offset in 0..original_bytes.len() {
            let mut corrupted_bytes = original_bytes.clone();
            corrupted_bytes[offset] ^= 1;
            std::fs::write(&path, &corrupted_bytes).expect("writes");
            assert!(matches!(file.read(), Err(LogError::Corrupt { .. })), "byte {offset}");
            std::fs::write(&path, &original_bytes[..offset]).expect("writes");
            assert!(matches!(file.read(), Err(LogError::Corrupt { .. })), "cut at {offset}");
        }
    }

    /// A snapshot file of format 1.
    const FORMAT_1_SNAPSHOT: &str = concat!(
        "686166656e736e0143f375f461ed8b60b2b187267a2f4b72a9fbfb34e0aaa1dd6ee732e544d10ac7",
        "0000000a01010900000003312d396e696e65"
    );

    #[test]
    fn files_of_every_format_so_far_are_read_and_a_newer_one_is_refused() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join(SNAPSHOT_FILE);
        let mut bytes: Vec<u8> = (0..FORMAT_1_SNAPSHOT.len() / 2)
            .map(|offset| u8::from_str_radix(&FORMAT_1_SNAPSHOT[offset * 2..offset * 2 + 2], 16).expect("hex"))
            .collect();
        std::fs::write(&path, &bytes).expect("writes");
        let (file, snapshot) = SnapshotFile::open(dir.path()).expect("opens");
        assert_eq!(snapshot, Some((meta(9), Bytes::from_static(b"nine"))));
        file.write(&meta(9), b"nine").expect("writes");
        assert_eq!(std::fs::read(&path).expect("reads"), bytes, "what is written now");
        bytes[MAGIC.len() - 1] += 1;
        std::fs::write(&path, &bytes).expect("writes");
        assert!(matches!(file.read(), Err(LogError::Corrupt { .. })));
    }

    #[test]
    fn a_partly_written_temporary_snapshot_is_ignored() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (file, _) = SnapshotFile::open(dir.path()).expect("opens");
        file.write(&meta(5), b"five").expect("writes");
        let complete_bytes = std::fs::read(dir.path().join(SNAPSHOT_FILE)).expect("reads");
        for kept_bytes in 0..=complete_bytes.len() {
            std::fs::write(hafen_fs::temporary_path(&dir.path().join(SNAPSHOT_FILE)), &complete_bytes[..kept_bytes])
                .expect("writes");
            let (_, snapshot) = SnapshotFile::open(dir.path()).expect("opens");
            assert_eq!(snapshot, Some((meta(5), Bytes::from_static(b"five"))), "{kept_bytes} bytes");
        }
    }
}
