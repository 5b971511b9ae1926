//! Transfers packs of any size between nodes in parts, so that no node holds a large pack in memory.
//!
//! The receiver names a revision and says how much of the pack it has ([`PackDownloadProgress`]). The sender answers
//! with the next part. The receiver appends each part to the earlier ones, and installs the pack after the last part.
//! After a broken connection the transfer resumes where it stopped.
//!
//! A pack that fits into one answer is sent whole, without a header. Nodes of release 0.1 always send it whole, so the
//! receiver accepts both forms. It tells them apart by the first four bytes.
//!
//! Invariant: nothing of a pack is used before it is complete and checked.

use crate::error::SourceError;
use crate::pack::{MIN_PACK_BYTES, commits_present_in_repo, read_pack_checksum};
use crate::process::{self, GitCall};
use crate::repo::{PACK_WRITE_LOCK, Repo};
use hafen_model::{Digest, Revision};
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

/// The most bytes of a pack that one response carries, not counting the header. A slow link transfers this much within
/// the time-out of one request.
pub const MAX_PACK_PART_BYTES: u64 = 8 << 20;
/// The timeout of `git pack-objects`. Git copies packed objects at the speed of the disk, so this is enough for many
/// gigabytes.
const PACKING_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long the sender keeps a pack file after the last request for it. A node that is still downloading asks again
/// within seconds.
const UNUSED_PACK_TTL: Duration = Duration::from_secs(600);
/// The magic bytes that begin a response with one part of a pack. A response with a whole pack begins with `PACK`.
const PACK_PART_MAGIC: &[u8] = b"PART";

/// A lock that is held while a request for a pack is answered. If several nodes ask for the same pack at once, only the
/// first request builds it.
static PACK_REQUEST_LOCK: Mutex<()> = Mutex::new(());

/// Which pack a node is downloading in parts, and how many bytes of it have arrived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackDownloadProgress {
    /// The checksum of the pack in hex. Empty if no part has arrived yet.
    pub pack: String,
    pub bytes: u64,
}

/// One part of a pack.
#[derive(Debug, PartialEq, Eq)]
struct PackPart<'a> {
    /// The checksum at the end of the whole pack, which identifies the pack.
    pack: git2::Oid,
    /// The length of the whole pack.
    total_bytes: u64,
    offset: u64,
    data: &'a [u8],
}

impl<'a> PackPart<'a> {
    /// Parses a response that holds one part of a pack. Returns None if the response is a whole pack, or empty.
    fn parse(response: &'a [u8]) -> Result<Option<Self>, SourceError> {
        if !response.starts_with(PACK_PART_MAGIC) {
            return Ok(None);
        }
        match Self::parse_with_header(response) {
            Some(part) => Ok(Some(part)),
            None => Err(SourceError::Corrupt { reason: "a part of it has no valid header".to_owned() }),
        }
    }

    /// Parses the header of a part, and takes the remaining bytes as its data. Returns None if the header is invalid.
    fn parse_with_header(response: &'a [u8]) -> Option<Self> {
        let (pack, remaining_bytes) = response.strip_prefix(PACK_PART_MAGIC)?.split_first_chunk::<20>()?;
        let (total_bytes, remaining_bytes) = remaining_bytes.split_first_chunk::<8>()?;
        let (offset, data) = remaining_bytes.split_first_chunk::<8>()?;
        let total_bytes = u64::from_be_bytes(*total_bytes);
        let offset = u64::from_be_bytes(*offset);
        let end = offset.checked_add(data.len() as u64)?;
        // An empty part before the end would make the receiver ask for the same part for ever.
        if end > total_bytes || total_bytes < MIN_PACK_BYTES as u64 || (data.is_empty() && end < total_bytes) {
            return None;
        }
        Some(Self { pack: git2::Oid::from_bytes(pack).ok()?, total_bytes, offset, data })
    }

    fn header(&self) -> Vec<u8> {
        [PACK_PART_MAGIC, self.pack.as_bytes(), &self.total_bytes.to_be_bytes(), &self.offset.to_be_bytes()].concat()
    }
}

impl Repo {
    /// Builds the response for a node that needs `wanted_revision` and already has `known_revisions`. The response is
    /// the whole pack if that has at most `max_part_bytes` bytes, otherwise the part that follows `progress`. It is
    /// empty if there is nothing to send. Fails if `wanted_revision` is not in this repository.
    pub fn build_pack_part_response(
        &self,
        wanted_revision: &Revision,
        known_revisions: &[Revision],
        progress: &PackDownloadProgress,
        max_part_bytes: u64,
    ) -> Result<Vec<u8>, SourceError> {
        let _guard = PACK_REQUEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(path) = self.build_pack_file(wanted_revision, known_revisions)? else { return Ok(Vec::new()) };
        let to_source_error = |error| SourceError::io("reading a pack", &path, error);
        let mut file = File::open(&path).map_err(to_source_error)?;
        let total_bytes = file.metadata().map_err(to_source_error)?.len();
        let mut response = Vec::new();
        let mut offset = 0;
        if total_bytes > max_part_bytes {
            let pack = read_pack_checksum(&mut file, &path)?;
            if progress.pack == pack.to_string() {
                offset = progress.bytes.min(total_bytes);
            }
            response = PackPart { pack, total_bytes, offset, data: &[] }.header();
        }
        file.seek(SeekFrom::Start(offset)).map_err(to_source_error)?;
        file.take(max_part_bytes).read_to_end(&mut response).map_err(to_source_error)?;
        if offset.saturating_add(max_part_bytes) >= total_bytes {
            // This is the last part, so remove the pack file. If the response is lost, git builds the same pack again.
            let _ = fs::remove_file(&path);
        } else {
            let _ = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        }
        Ok(response)
    }

    /// How much this node has received of the pack that it is downloading in parts.
    pub fn pack_download_progress(&self) -> PackDownloadProgress {
        if let Ok(mut entries) = fs::read_dir(self.partial_pack_dir())
            && let Some(Ok(entry)) = entries.next()
            && let Ok(metadata) = entry.metadata()
        {
            return PackDownloadProgress {
                pack: entry.file_name().to_string_lossy().into_owned(),
                bytes: metadata.len(),
            };
        }
        PackDownloadProgress::default()
    }

    /// Stores a response of [`Repo::build_pack_part_response`]. Returns true if the pack is complete and `expected_tip`
    /// is installed, as by [`Repo::install_pack`]. Returns false if the next part is needed.
    pub fn store_received_pack_part(&self, response: &[u8], expected_tip: &Revision) -> Result<bool, SourceError> {
        let directory = self.partial_pack_dir();
        let Some(part) = PackPart::parse(response)? else {
            self.discard_received_pack_parts();
            return self.install_pack(response, expected_tip).map(|()| true);
        };
        let path = directory.join(part.pack.to_string());
        let to_source_error = |error| SourceError::io("storing a part of a pack", &path, error);
        if part.offset == 0 {
            // Another pack begins, so the parts of an earlier one are of no use.
            self.discard_received_pack_parts();
            fs::create_dir_all(&directory).map_err(to_source_error)?;
        }
        let stored_bytes = fs::metadata(&path).map_or(0, |meta| meta.len());
        if stored_bytes != part.offset {
            self.discard_received_pack_parts();
            let reason = format!("a part begins at byte {} instead of {stored_bytes}", part.offset);
            return Err(SourceError::Corrupt { reason });
        }
        let mut file = File::options().append(true).create(true).open(&path).map_err(to_source_error)?;
        file.write_all(part.data).map_err(to_source_error)?;
        if part.offset + (part.data.len() as u64) < part.total_bytes {
            return Ok(false);
        }
        drop(file);
        let install_result = self.install_pack_file(&path, expected_tip);
        self.discard_received_pack_parts();
        install_result.map(|()| true)
    }

    fn discard_received_pack_parts(&self) {
        // The directory does not exist if no part has arrived.
        let _ = fs::remove_dir_all(self.partial_pack_dir());
    }

    /// A file with the pack of everything that is reachable from `wanted_revision` but not from `known_revisions`. None
    /// if there is nothing.
    fn build_pack_file(
        &self,
        wanted_revision: &Revision,
        known_revisions: &[Revision],
    ) -> Result<Option<PathBuf>, SourceError> {
        let git = self.open_libgit2()?;
        let mut revisions = format!("{}\n", self.find_commit(&git, wanted_revision)?.id());
        for id in commits_present_in_repo(&git, known_revisions) {
            revisions += &format!("^{id}\n");
        }
        let directory = self.outgoing_packs_dir();
        let path = directory.join(format!("{}.pack", Digest::of(revisions.as_bytes())));
        if path.exists() {
            return Ok(Some(path));
        }
        let to_source_error = |error| SourceError::io("creating a directory for a pack", &directory, error);
        fs::create_dir_all(&directory).map_err(to_source_error)?;
        remove_unused_packs(&directory);
        let revision_list = directory.join("revisions");
        let revision_list =
            fs::write(&revision_list, revisions).and_then(|()| File::open(&revision_list)).map_err(to_source_error)?;
        let base_name = directory.join("new");
        // These settings bound git's memory: it streams large files, and limits the window for delta compression. The
        // pack file is temporary, so it needs no fsync.
        let args = [
            "-c",
            "core.bigFileThreshold=4m",
            "-c",
            "pack.windowMemory=64m",
            "-c",
            "pack.threads=1",
            "-c",
            "pack.writeReverseIndex=false",
            "-c",
            "core.fsync=none",
            "pack-objects",
            "--revs",
            "--non-empty",
            "--delta-base-offset",
            "--quiet",
            &base_name.to_string_lossy(),
        ];
        let git_call = GitCall {
            name: "pack-objects",
            operation: "packing objects",
            git_dir: self.path(),
            args: &args,
            env: &[],
            timeout: PACKING_TIMEOUT,
        };
        let _guard = PACK_WRITE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let name =
            process::run_with_stdin(&git_call, Stdio::from(revision_list)).inspect_err(|_| self.remove_temp_packs())?;
        let name = String::from_utf8_lossy(&name).trim().to_owned();
        if name.is_empty() {
            return Ok(None);
        }
        let _ = fs::remove_file(directory.join(format!("new-{name}.idx")));
        fs::rename(directory.join(format!("new-{name}.pack")), &path).map_err(to_source_error)?;
        Ok(Some(path))
    }

    /// The directory that holds the pack files that this node is sending to other nodes.
    pub(super) fn outgoing_packs_dir(&self) -> PathBuf {
        self.path().join("hafen-outgoing")
    }

    /// The directory that holds the partly downloaded pack. It has at most one file, which is named after the pack's
    /// checksum.
    fn partial_pack_dir(&self) -> PathBuf {
        self.incoming_packs_dir().join("parts")
    }
}

fn remove_unused_packs(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|meta| meta.modified()).map(|modified| modified.elapsed());
        // A modification time in the future means that the clock went back. The file's age is then unknown, so it is
        // removed too.
        if age.is_ok_and(|age| age.map_or(true, |age| age >= UNUSED_PACK_TTL)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_reads_back_and_a_damaged_header_is_refused() {
        let pack = git2::Oid::from_str(&"5".repeat(40)).unwrap();
        let part = PackPart { pack, total_bytes: 100, offset: 90, data: b"0123456789" };
        let header = part.header();
        let response = [&header, part.data].concat();
        assert_eq!(PackPart::parse(&response).unwrap(), Some(part));
        assert_eq!(PackPart::parse(b"PACK and more").unwrap(), None);
        assert_eq!(PackPart::parse(b"").unwrap(), None);
        for damaged_response in [&header[..], &response[..10], &[&response[..], b"x"].concat()] {
            assert!(
                matches!(PackPart::parse(damaged_response), Err(SourceError::Corrupt { .. })),
                "{damaged_response:?}"
            );
        }
        let part_with_huge_offset = PackPart { pack, total_bytes: 100, offset: u64::MAX, data: b"" };
        assert!(PackPart::parse(&part_with_huge_offset.header()).is_err());
    }
}
