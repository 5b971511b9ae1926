//! Transfers packs of any size between nodes in parts, so that no node holds a large pack in memory.
//!
//! Input → output: a revision, and how much of a pack has [`Arrived`] → an answer of limited length → the part is stored
//! behind the earlier ones, and the last part installs the pack. After a broken connection the transfer goes on where
//! it was.
//!
//! A pack that fits into one answer is sent whole, without a header. Nodes of release 0.1 always send it whole, so the
//! receiver takes both. It tells them apart by the first four bytes.
//!
//! Invariant: nothing of a pack is used before it is complete and checked.

use super::error::SourceError;
use super::pack::{SMALLEST_PACK, checksum_of};
use super::process::{self, GitCall};
use super::repo::{Repo, WRITING, oid};
use hafen_model::{Digest, Revision};
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

/// The longest answer without its header. A slow link carries it within the time-out of one request.
pub const PART_BYTES: u64 = 8 << 20;
/// Git copies packed objects at the speed of the disk, so this is enough for many gigabytes.
const PACKING_TIMEOUT: Duration = Duration::from_secs(1800);
/// A pack that nobody has asked for in this time is removed. A node asks again after some seconds.
const UNUSED: Duration = Duration::from_secs(600);
/// The first bytes of a part. A whole pack begins with `PACK`.
const MARK: &[u8] = b"PART";
const HEADER_BYTES: usize = MARK.len() + 20 + 8 + 8;

/// Held while an answer is made, so that nodes that ask for the same pack share it.
static ANSWERING: Mutex<()> = Mutex::new(());

/// How much of which pack a node has already.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Arrived {
    /// The checksum of the pack in hex. Empty: no part has arrived.
    pub pack: String,
    pub bytes: u64,
}

/// One part of a pack.
#[derive(Debug, PartialEq, Eq)]
struct Part<'a> {
    /// The checksum at the end of the pack. It tells packs apart.
    pack: git2::Oid,
    /// The length of the whole pack.
    total: u64,
    from: u64,
    data: &'a [u8],
}

impl<'a> Part<'a> {
    /// None: the answer is a whole pack, or empty.
    fn read(answer: &'a [u8]) -> Result<Option<Self>, SourceError> {
        if !answer.starts_with(MARK) {
            return Ok(None);
        }
        let damaged = || SourceError::Corrupt { reason: "a part of it has no valid header".to_owned() };
        let (header, data) = answer.split_at_checked(HEADER_BYTES).ok_or_else(damaged)?;
        let (start, from) = header.split_last_chunk::<8>().ok_or_else(damaged)?;
        let (start, total) = start.split_last_chunk::<8>().ok_or_else(damaged)?;
        let (total, from) = (u64::from_be_bytes(*total), u64::from_be_bytes(*from));
        let pack = start.get(MARK.len()..).and_then(|id| git2::Oid::from_bytes(id).ok()).ok_or_else(damaged)?;
        let end = from.checked_add(data.len() as u64).filter(|end| *end <= total).ok_or_else(damaged)?;
        // An empty part before the end would be asked for again without end.
        if total < SMALLEST_PACK as u64 || (data.is_empty() && end < total) {
            return Err(damaged());
        }
        Ok(Some(Self { pack, total, from, data }))
    }

    fn header(&self) -> Vec<u8> {
        [MARK, self.pack.as_bytes(), &self.total.to_be_bytes(), &self.from.to_be_bytes()].concat()
    }
}

impl Repo {
    /// Answers a node that lacks `want` and has `have`: with the whole pack if it has at most `limit` bytes, otherwise
    /// with its next part. Empty if there is nothing to send. Fails if `want` is not in this repository.
    pub fn pack_part(
        &self,
        want: &Revision,
        have: &[Revision],
        arrived: &Arrived,
        limit: u64,
    ) -> Result<Vec<u8>, SourceError> {
        let _one_at_a_time = ANSWERING.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let Some(path) = self.packed(want, have)? else { return Ok(Vec::new()) };
        let failed = |error| SourceError::io("reading a pack", &path, error);
        let mut file = File::open(&path).map_err(failed)?;
        let total = file.metadata().map_err(failed)?.len();
        let (mut answer, mut from) = (Vec::new(), 0);
        if total > limit {
            let pack = checksum_of(&mut file, &path)?;
            if arrived.pack == pack.to_string() {
                from = arrived.bytes.min(total);
            }
            answer = Part { pack, total, from, data: &[] }.header();
        }
        file.seek(SeekFrom::Start(from)).map_err(failed)?;
        file.take(limit).read_to_end(&mut answer).map_err(failed)?;
        if from.saturating_add(limit) >= total {
            // If this answer is lost, git makes the same pack again.
            let _ = fs::remove_file(&path);
        } else {
            let _ = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        }
        Ok(answer)
    }

    /// How much is there of a pack that arrives in parts.
    pub fn arrived(&self) -> Arrived {
        let first = fs::read_dir(self.arriving()).ok().and_then(|mut entries| entries.next()?.ok());
        let Some((entry, length)) = first.and_then(|entry| entry.metadata().ok().map(|meta| (entry, meta.len())))
        else {
            return Arrived::default();
        };
        Arrived { pack: entry.file_name().to_string_lossy().into_owned(), bytes: length }
    }

    /// Takes an answer of [`Repo::pack_part`]. True: `expect` is installed, as by [`Repo::install_pack`]. False: the next
    /// part is needed.
    pub fn take_part(&self, answer: &[u8], expect: &Revision) -> Result<bool, SourceError> {
        let folder = self.arriving();
        let forget = || drop(fs::remove_dir_all(&folder));
        let Some(part) = Part::read(answer)? else {
            forget();
            return self.install_pack(answer, expect).map(|()| true);
        };
        let path = folder.join(part.pack.to_string());
        let failed = |error| SourceError::io("storing a part of a pack", &path, error);
        if part.from == 0 {
            // Another pack begins, so the parts of an earlier one are of no use.
            forget();
            fs::create_dir_all(&folder).map_err(failed)?;
        }
        let there = fs::metadata(&path).map_or(0, |meta| meta.len());
        if there != part.from {
            forget();
            let reason = format!("a part begins at byte {}, and {there} bytes are here", part.from);
            return Err(SourceError::Corrupt { reason });
        }
        let mut file = File::options().append(true).create(true).open(&path).map_err(failed)?;
        file.write_all(part.data).map_err(failed)?;
        if part.from + (part.data.len() as u64) < part.total {
            return Ok(false);
        }
        drop(file);
        let installed = self.install_file(&path, expect);
        forget();
        installed.map(|()| true)
    }

    /// A file with the pack of everything that is reachable from `want` but not from `have`. None if there is nothing.
    fn packed(&self, want: &Revision, have: &[Revision]) -> Result<Option<PathBuf>, SourceError> {
        let git = self.git()?;
        let mut revisions = format!("{}\n", self.commit(&git, want)?.id());
        for revision in have {
            if let Ok(id) = oid(revision)
                && git.find_commit(id).is_ok()
            {
                revisions += &format!("^{id}\n");
            }
        }
        let folder = self.outgoing();
        let path = folder.join(format!("{}.pack", Digest::of(revisions.as_bytes())));
        if path.exists() {
            return Ok(Some(path));
        }
        let failed = |error| SourceError::io("making room for a pack", &folder, error);
        fs::create_dir_all(&folder).map_err(failed)?;
        remove_unused(&folder);
        let list = folder.join("revisions");
        let list = fs::write(&list, revisions).and_then(|()| File::open(&list)).map_err(failed)?;
        let base = folder.join("new");
        // Large files are copied in pieces, and the memory for finding similar ones is limited. The file is temporary, so
        // it needs no fsync.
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
            &base.to_string_lossy(),
        ];
        let call = GitCall {
            name: "pack-objects",
            doing: "packing objects",
            git_dir: self.path(),
            args: &args,
            env: &[],
            timeout: PACKING_TIMEOUT,
        };
        let _writing = WRITING.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let name = process::run_with(&call, Stdio::from(list)).inspect_err(|_| self.sweep_packs())?;
        let name = String::from_utf8_lossy(&name).trim().to_owned();
        if name.is_empty() {
            return Ok(None);
        }
        let _ = fs::remove_file(folder.join(format!("new-{name}.idx")));
        fs::rename(folder.join(format!("new-{name}.pack")), &path).map_err(failed)?;
        Ok(Some(path))
    }

    /// The directory of packs that other nodes ask for.
    pub(super) fn outgoing(&self) -> PathBuf {
        self.path().join("hafen-outgoing")
    }

    /// The directory of the one pack of which some parts are here. The name of the file is the pack's checksum.
    fn arriving(&self) -> PathBuf {
        self.incoming().join("parts")
    }
}

fn remove_unused(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|meta| meta.modified()).map(|modified| modified.elapsed());
        // A time in the future means that the clock went back.
        if age.is_ok_and(|age| age.map_or(true, |age| age >= UNUSED)) {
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
        let part = Part { pack, total: 100, from: 90, data: b"0123456789" };
        let answer = [part.header(), part.data.to_vec()].concat();
        assert_eq!(Part::read(&answer).unwrap(), Some(part));
        assert_eq!(Part::read(b"PACK and more").unwrap(), None);
        assert_eq!(Part::read(b"").unwrap(), None);
        for damaged in [&answer[..HEADER_BYTES], &answer[..10], &[&answer[..], b"x"].concat()] {
            assert!(matches!(Part::read(damaged), Err(SourceError::Corrupt { .. })), "{damaged:?}");
        }
        let endless = Part { pack, total: 100, from: u64::MAX, data: b"" };
        assert!(Part::read(&endless.header()).is_err());
    }
}
