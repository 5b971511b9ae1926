//! Tests the log file under power loss, disk errors and damaged bytes, at every point of a short series of writes.
//!
//! The test file is a list of the writes that redb made. From this list the tests build every file that a crash can
//! leave: everything up to the last fsync, plus one of these parts of the later writes: none, all, a single one, all
//! but one, or all with the last one torn.

use super::super::error::LogError;
use super::super::raft::LogIdentity;
use super::super::types::{LogProposal, RaftEntry, Vote};
use super::identity;
use crate::floors::{AckedLogPosition, AckedLogPositions};
use crate::log_file::{EncodedEntry, LOG_FILE, LoadedLog, LogFile};
use openraft::RaftLogId as _;
use openraft::entry::FromAppData as _;
use openraft::testing::log_id;
use redb::{BackendError, StorageBackend};
use std::io;
use std::ops::{Bound, RangeInclusive};
use std::path::Path;
use std::sync::{Arc, Mutex};

const EIO: i32 = 5;

#[derive(Debug, Clone)]
enum DiskOp {
    Write(u64, Vec<u8>),
    SetLen(u64),
    Sync,
}

impl DiskOp {
    fn apply(&self, image: &mut Vec<u8>) {
        match self {
            Self::Write(offset, data) => {
                let offset = usize::try_from(*offset).expect("fits");
                image.resize(image.len().max(offset + data.len()), 0);
                image[offset..offset + data.len()].copy_from_slice(data);
            }
            Self::SetLen(len) => image.resize(usize::try_from(*len).expect("fits"), 0),
            Self::Sync => {}
        }
    }

    /// The part of a write that reaches the disk when the power fails during it.
    fn torn(&self) -> Option<Self> {
        match self {
            Self::Write(offset, data) if data.len() > 1 => Some(Self::Write(*offset, data[..data.len() / 2].to_vec())),
            Self::Write(..) | Self::SetLen(_) | Self::Sync => None,
        }
    }
}

/// A file in memory that records every write. It can fail all writes from a given one on, or a given range of reads.
#[derive(Debug, Clone, Default)]
struct MemoryBackend(Arc<Mutex<MemoryBackendState>>);

#[derive(Debug, Default)]
struct MemoryBackendState {
    bytes: Vec<u8>,
    ops: Vec<DiskOp>,
    fails_at: Option<(usize, i32)>,
    read_count: usize,
    /// The numbers of the reads that fail.
    failing_reads: Option<RangeInclusive<usize>>,
}

impl MemoryBackend {
    fn with_bytes(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(MemoryBackendState { bytes, ..MemoryBackendState::default() })))
    }

    fn failing(op_index: usize, errno: i32) -> Self {
        Self(Arc::new(Mutex::new(MemoryBackendState {
            fails_at: Some((op_index, errno)),
            ..MemoryBackendState::default()
        })))
    }

    fn with_failing_reads(bytes: Vec<u8>, reads: RangeInclusive<usize>) -> Self {
        Self(Arc::new(Mutex::new(MemoryBackendState {
            bytes,
            failing_reads: Some(reads),
            ..MemoryBackendState::default()
        })))
    }

    fn read_count(&self) -> usize {
        self.0.lock().expect("lock").read_count
    }

    fn bytes(&self) -> Vec<u8> {
        self.0.lock().expect("lock").bytes.clone()
    }

    fn ops(&self) -> Vec<DiskOp> {
        self.0.lock().expect("lock").ops.clone()
    }

    fn op_count(&self) -> usize {
        self.0.lock().expect("lock").ops.len()
    }

    fn apply(&self, op: DiskOp) -> io::Result<()> {
        let mut state = self.0.lock().expect("lock");
        if let Some((op_index, errno)) = state.fails_at
            && state.ops.len() >= op_index
        {
            return Err(io::Error::from_raw_os_error(errno));
        }
        op.apply(&mut state.bytes);
        state.ops.push(op);
        Ok(())
    }
}

impl StorageBackend for MemoryBackend {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().expect("lock").bytes.len() as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut state = self.0.lock().expect("lock");
        let number = state.read_count;
        state.read_count += 1;
        if state.failing_reads.as_ref().is_some_and(|reads| reads.contains(&number)) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        let start = usize::try_from(offset).expect("fits");
        let part = state.bytes.get(start..start + out.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(part);
        Ok(())
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.apply(DiskOp::SetLen(len))
    }
    fn sync_data(&self) -> io::Result<()> {
        self.apply(DiskOp::Sync)
    }
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.apply(DiskOp::Write(offset, data.to_vec()))
    }
    fn close(&self) -> io::Result<()> {
        Ok(())
    }
    fn try_lock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(true)
    }
    fn try_lock_shared_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(true)
    }
    fn lock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<(), BackendError> {
        Ok(())
    }
    fn unlock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<(), BackendError> {
        Ok(())
    }
}

fn open_as(dir: &Path, backend: &MemoryBackend, identity: &LogIdentity) -> Result<(LogFile, LoadedLog), LogError> {
    // `Disk` looks in the directory to find out whether the log file exists.
    let placeholder = if backend.bytes().is_empty() { Vec::new() } else { vec![1] };
    std::fs::write(dir.join(LOG_FILE), placeholder).expect("writes");
    LogFile::open_with(dir, identity, |builder, _| builder.create_with_backend(backend.clone()))
}

fn open(dir: &Path, backend: &MemoryBackend) -> Result<(LogFile, LoadedLog), LogError> {
    open_as(dir, backend, &identity("n1"))
}

/// The identity of the log after `recover`.
fn recovered_identity() -> LogIdentity {
    LogIdentity { generation: 2, ..identity("n1") }
}

/// All acknowledged content of a log.
#[derive(Debug, Clone, PartialEq, Default)]
struct LogContent {
    /// The log must not be used again. The other fields are then empty.
    is_retired: bool,
    generation: u64,
    vote: Option<Vote>,
    purged: Option<openraft::LogId<u64>>,
    entries: Vec<Vec<u8>>,
    floors: AckedLogPositions,
}

fn content_of_image(dir: &Path, image: Vec<u8>) -> Result<LogContent, LogError> {
    content_of_backend(dir, &MemoryBackend::with_bytes(image))
}

fn content_of_backend(dir: &Path, backend: &MemoryBackend) -> Result<LogContent, LogError> {
    let mut identity = identity("n1");
    let opened = match open_as(dir, backend, &identity) {
        Err(LogError::IdentityMismatch { .. }) => {
            identity = recovered_identity();
            open_as(dir, backend, &identity)
        }
        other => other,
    };
    let (disk, loaded) = opened?;
    if loaded.permanent_halt_reason.is_some() {
        return Ok(LogContent { is_retired: true, ..LogContent::default() });
    }
    let entries = disk.read(0..=u64::MAX)?;
    let bytes = |entry: &RaftEntry| postcard::to_stdvec(entry).expect("encodes");
    Ok(LogContent {
        is_retired: false,
        generation: identity.generation,
        vote: loaded.vote,
        purged: loaded.purged,
        entries: entries.iter().map(bytes).collect(),
        floors: disk.floors().all(),
    })
}

fn record(term: u64, index: u64, text: &str) -> EncodedEntry {
    let mut entry = RaftEntry::from_app_data(LogProposal::new(None, text.as_bytes().to_vec()).0);
    entry.set_log_id(&log_id(term, 0, index));
    EncodedEntry::encode(&entry).expect("encodes")
}

type WriteStep = fn(&mut LogFile) -> Result<(), LogError>;

/// A short series of steps that contains every kind of write.
const WRITE_STEPS: [WriteStep; 12] = [
    |disk| disk.save_vote(&Vote::new(1, 7)),
    |disk| disk.append(&[record(1, 0, "zero"), record(1, 1, "one"), record(1, 2, &"two".repeat(500))]),
    |disk| {
        disk.set_committed(Some(log_id(1, 0, 1)));
        disk.floors().raise(9, &AckedLogPosition::of_voter(&Vote::new(1, 9)));
        disk.append(&[record(1, 3, "three")])
    },
    |disk| disk.save_vote(&Vote::new_committed(2, 8)),
    |disk| disk.truncate(3),
    |disk| disk.append(&[record(2, 3, "another three"), record(2, 4, &"four".repeat(2000))]),
    |disk| disk.purge(log_id(1, 0, 1)),
    |disk| disk.append(&[record(2, 5, "five")]),
    |disk| disk.save_vote(&Vote::new(3, 7)),
    |disk| disk.write_recovery(&recovered_identity(), &Vote::new(4, 7), &record(4, 6, "alone"), None),
    |disk| {
        disk.write_recovery(
            &recovered_identity(),
            &Vote::new(5, 7),
            &record(5, 9, "alone again"),
            Some(log_id(2, 0, 8)),
        )
    },
    |disk| disk.append(&[record(5, 10, "ten")]),
];

fn reverted_error() -> LogError {
    LogError::Reverted { path: "log".into(), what: "it lost its tail".into() }
}

/// The same steps, followed by the record that the log went back in time.
fn steps_then_retire() -> Vec<WriteStep> {
    WRITE_STEPS.into_iter().chain([(|disk| disk.halt_permanently(&reverted_error())) as WriteStep]).collect()
}

/// Runs these steps. Returns all writes, and after each step the number of writes so far and the content of the log.
fn record_writes(dir: &Path) -> (Vec<DiskOp>, Vec<(usize, LogContent)>) {
    let backend = MemoryBackend::default();
    let (mut disk, _) = open(dir, &backend).expect("opens");
    let mut acknowledged = vec![(backend.op_count(), content_of_copy(&backend))];
    for step in steps_then_retire() {
        step(&mut disk).expect("writes");
        acknowledged.push((backend.op_count(), content_of_copy(&backend)));
    }
    assert!(acknowledged.windows(2).all(|pair| pair[0].1 != pair[1].1), "each step changes something");
    (backend.ops(), acknowledged)
}

fn content_of_copy(backend: &MemoryBackend) -> LogContent {
    let dir = tempfile::tempdir().expect("temp dir");
    content_of_image(dir.path(), backend.bytes()).expect("opens")
}

fn image_after<'a>(ops: impl IntoIterator<Item = &'a DiskOp>) -> Vec<u8> {
    let mut bytes = Vec::new();
    ops.into_iter().for_each(|op| op.apply(&mut bytes));
    bytes
}

/// The files that a crash after these operations can leave.
fn crash_images(ops: &[DiskOp]) -> Vec<Vec<u8>> {
    let synced = ops.iter().rposition(|op| matches!(op, DiskOp::Sync)).map_or(0, |index| index + 1);
    let (durable, unsynced) = ops.split_at(synced);
    let image_with = |surviving_ops: Vec<&DiskOp>| image_after(durable.iter().chain(surviving_ops));
    let mut images = vec![image_with(Vec::new()), image_with(unsynced.iter().collect())];
    for left_out in 0..unsynced.len() {
        images.push(image_with(vec![&unsynced[left_out]]));
        images.push(image_with(
            unsynced.iter().enumerate().filter(|(index, _)| *index != left_out).map(|(_, op)| op).collect(),
        ));
    }
    if let Some((last, before)) = unsynced.split_last()
        && let Some(torn) = last.torn()
    {
        images.push(image_with(before.iter().chain([&torn]).collect()));
    }
    images
}

#[test]
fn a_power_loss_keeps_all_acknowledged_writes_and_no_torn_one() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (ops, acknowledged) = record_writes(dir.path());
    let first_op = acknowledged[0].0;
    let mut tried = 0;
    for crash in first_op..=ops.len() {
        let done_steps = acknowledged.iter().rposition(|(writes, _)| *writes <= crash).expect("the first");
        // The step that the crash interrupted may be complete in the file.
        let allowed = &acknowledged[done_steps..(done_steps + 2).min(acknowledged.len())];
        for image in crash_images(&ops[..crash]) {
            let actual =
                content_of_image(dir.path(), image).unwrap_or_else(|error| panic!("after {crash} writes: {error}"));
            assert!(
                allowed.iter().any(|(_, content)| *content == actual),
                "after {crash} writes, step {done_steps}: {actual:?}"
            );
            tried += 1;
        }
    }
    eprintln!("{} writes, {tried} images", ops.len());
    assert!(tried > 100, "{tried}");
}

#[test]
fn a_disk_failure_stops_acknowledgements_and_keeps_earlier_writes() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (ops, acknowledged) = record_writes(dir.path());
    for errno in [EIO, 28, 30] {
        for fails_at in acknowledged[0].0..ops.len() {
            let backend = MemoryBackend::failing(fails_at, errno);
            let (mut disk, _) = open(dir.path(), &backend).expect("opens");
            let done_steps = steps_then_retire().iter().take_while(|step| step(&mut disk).is_ok()).count();
            let max_done_steps = acknowledged.iter().rposition(|(writes, _)| *writes <= fails_at).expect("the first");
            assert!(done_steps <= max_done_steps, "write {fails_at} failed, and step {done_steps} was acknowledged");
            drop(disk);
            let actual = content_of_image(dir.path(), backend.bytes()).expect("opens");
            let allowed = &acknowledged[done_steps..(done_steps + 2).min(acknowledged.len())];
            assert!(
                allowed.iter().any(|(_, content)| *content == actual),
                "write {fails_at}, step {done_steps}: {actual:?}"
            );
        }
    }
}

#[test]
fn a_read_that_fails_is_an_error_and_never_a_shorter_log() {
    let dir = tempfile::tempdir().expect("temp dir");
    let running = MemoryBackend::default();
    let (mut disk, _) = open(dir.path(), &running).expect("opens");
    WRITE_STEPS.iter().for_each(|step| step(&mut disk).expect("writes"));
    let unclosed = running.bytes();
    drop(disk);
    let mut refused = 0;
    for image in [unclosed, running.bytes()] {
        let backend = MemoryBackend::with_bytes(image.clone());
        let expected = content_of_backend(dir.path(), &backend).expect("opens");
        for read in 0..backend.read_count() {
            for last in [read, usize::MAX] {
                match content_of_backend(dir.path(), &MemoryBackend::with_failing_reads(image.clone(), read..=last)) {
                    Ok(actual) => assert_eq!(actual, expected, "read {read}"),
                    Err(_) => refused += 1,
                }
            }
        }
    }
    assert!(refused > 10, "{refused}");
}

/// The positions to test in a file: the whole header, and a part of the rest. The step is odd, so it divides no page
/// size.
fn test_offsets(len: usize) -> impl Iterator<Item = usize> {
    (0..len.min(512)).chain((512..len).step_by((len / 350).max(1) | 1))
}

#[test]
fn a_flipped_byte_is_found_or_changes_nothing() {
    let dir = tempfile::tempdir().expect("temp dir");
    let backend = MemoryBackend::default();
    let (mut disk, _) = open(dir.path(), &backend).expect("opens");
    WRITE_STEPS.iter().for_each(|step| step(&mut disk).expect("writes"));
    let running = backend.bytes();
    drop(disk);
    let closed = backend.bytes();
    let expected = content_of_image(dir.path(), closed.clone()).expect("opens");
    let before = MemoryBackend::default();
    let (mut disk, _) = open(dir.path(), &before).expect("opens");
    WRITE_STEPS.iter().take(WRITE_STEPS.len() - 1).for_each(|step| step(&mut disk).expect("writes"));
    let before = before.bytes();
    drop(disk);
    let without_the_last = content_of_image(dir.path(), before).expect("opens");
    let (mut detected, mut went_back) = (0, 0);
    for offset in test_offsets(closed.len()) {
        let bit = 1 << (offset % 8);
        let mut corrupted = closed.clone();
        corrupted[offset] ^= bit;
        match content_of_image(dir.path(), corrupted) {
            Ok(actual) => assert_eq!(actual, expected, "byte {offset}"),
            Err(_) => detected += 1,
        }
        // In a file that was not closed, a damaged last transaction can look like one that the crash tore.
        let mut corrupted = running.clone();
        corrupted[offset] ^= bit;
        match content_of_image(dir.path(), corrupted) {
            Ok(actual) if actual == expected => {}
            Ok(older) => {
                assert_eq!(older, without_the_last, "byte {offset}");
                went_back += 1;
            }
            Err(_) => {}
        }
    }
    eprintln!("{} bytes: {detected} flips refused; of an unclosed file {went_back} cost the last write", closed.len());
    assert!(detected > 0);
}

#[test]
fn a_file_cut_at_any_length_is_refused_or_whole() {
    let dir = tempfile::tempdir().expect("temp dir");
    let backend = MemoryBackend::default();
    let (mut disk, _) = open(dir.path(), &backend).expect("opens");
    WRITE_STEPS.iter().for_each(|step| step(&mut disk).expect("writes"));
    drop(disk);
    let bytes = backend.bytes();
    let expected = content_of_image(dir.path(), bytes.clone()).expect("opens");
    let mut refused = 0;
    // Skip length 0: an empty file counts as a new log, and only the other voters can detect the loss.
    for length in test_offsets(bytes.len()).skip(1) {
        match content_of_image(dir.path(), bytes[..length].to_vec()) {
            Ok(actual) => assert_eq!(actual, expected, "{length} bytes"),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 300, "{refused}");
}
