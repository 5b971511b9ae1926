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
    fn torn_half(&self) -> Option<Self> {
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

    fn failing_from_op(op_index: usize, errno: i32) -> Self {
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
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().expect("lock").bytes.len() as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let mut state = self.0.lock().expect("lock");
        let read_number = state.read_count;
        state.read_count += 1;
        if state.failing_reads.as_ref().is_some_and(|reads| reads.contains(&read_number)) {
            return Err(io::Error::from_raw_os_error(EIO).into());
        }
        let start = usize::try_from(offset).expect("fits");
        let stored_bytes =
            state.bytes.get(start..start + out.len()).ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
        out.copy_from_slice(stored_bytes);
        Ok(())
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.apply(DiskOp::SetLen(len))?)
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.apply(DiskOp::Sync)?)
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.apply(DiskOp::Write(offset, data.to_vec()))?)
    }
    fn close(&self) -> Result<(), BackendError> {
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
    // `LogFile` looks in the directory to find out whether the log exists, so write a placeholder file there.
    let placeholder_bytes = if backend.bytes().is_empty() { Vec::new() } else { vec![1] };
    std::fs::write(dir.join(LOG_FILE), placeholder_bytes).expect("writes");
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
    /// True if the log must not be used again. The other fields are then empty.
    is_halted_permanently: bool,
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
    let open_result = match open_as(dir, backend, &identity) {
        Err(LogError::IdentityMismatch { .. }) => {
            identity = recovered_identity();
            open_as(dir, backend, &identity)
        }
        other => other,
    };
    let (log_file, loaded_log) = open_result?;
    if loaded_log.permanent_halt_reason.is_some() {
        return Ok(LogContent { is_halted_permanently: true, ..LogContent::default() });
    }
    let entries = log_file.read(0..=u64::MAX)?;
    let encode_entry = |entry: &RaftEntry| postcard::to_vec(entry).expect("encodes");
    Ok(LogContent {
        is_halted_permanently: false,
        generation: identity.generation,
        vote: loaded_log.vote,
        purged: loaded_log.purged,
        entries: entries.iter().map(encode_entry).collect(),
        floors: log_file.floors().all(),
    })
}

fn entry(term: u64, index: u64, text: &str) -> RaftEntry {
    let mut entry = RaftEntry::from_app_data(LogProposal::new(None, text.as_bytes().to_vec()).0);
    entry.set_log_id(&log_id(term, 0, index));
    entry
}

fn encoded_entry(term: u64, index: u64, text: &str) -> EncodedEntry {
    EncodedEntry::encode(&entry(term, index, text)).expect("encodes")
}

type WriteStep = fn(&mut LogFile) -> Result<(), LogError>;

/// A short series of steps that contains every kind of write.
const WRITE_STEPS: [WriteStep; 12] = [
    |log_file| log_file.save_vote(&Vote::new(1, 7)),
    |log_file| {
        log_file.append(&[
            encoded_entry(1, 0, "zero"),
            encoded_entry(1, 1, "one"),
            encoded_entry(1, 2, &"two".repeat(500)),
        ])
    },
    |log_file| {
        log_file.set_committed(Some(log_id(1, 0, 1)));
        log_file.floors().raise(9, &AckedLogPosition::of_voter(&Vote::new(1, 9)));
        log_file.append(&[encoded_entry(1, 3, "three")])
    },
    |log_file| log_file.save_vote(&Vote::new_committed(2, 8)),
    |log_file| log_file.truncate(3),
    |log_file| log_file.append(&[encoded_entry(2, 3, "another three"), encoded_entry(2, 4, &"four".repeat(2000))]),
    |log_file| log_file.purge(log_id(1, 0, 1)),
    |log_file| log_file.append(&[encoded_entry(2, 5, "five")]),
    |log_file| log_file.save_vote(&Vote::new(3, 7)),
    |log_file| {
        log_file
            .append_with_vote(&Vote::new(4, 7), &[entry(4, 6, "voters"), entry(4, 7, "alone")], None, None)
            .map(drop)
    },
    |log_file| {
        let entries = [entry(5, 9, "recovered")];
        log_file
            .append_with_vote(&Vote::new(5, 7), &entries, Some(log_id(4, 0, 8)), Some(&recovered_identity()))
            .map(drop)
    },
    |log_file| log_file.append(&[encoded_entry(5, 10, "ten")]),
];

fn reverted_error() -> LogError {
    LogError::Reverted { path: "log".into(), what: "it lost its tail".into() }
}

/// [`WRITE_STEPS`], followed by a step that records that the log has lost data and must not be used again.
fn write_steps_then_halt() -> Vec<WriteStep> {
    WRITE_STEPS.into_iter().chain([(|log_file| log_file.halt_permanently(&reverted_error())) as WriteStep]).collect()
}

/// Runs the steps of [`write_steps_then_halt`]. Returns all writes, and after each step the number of writes so far and
/// the content of the log.
fn record_writes(dir: &Path) -> (Vec<DiskOp>, Vec<(usize, LogContent)>) {
    let backend = MemoryBackend::default();
    let (mut log_file, _) = open(dir, &backend).expect("opens");
    let mut acknowledged_steps = vec![(backend.op_count(), content_of_copy(&backend))];
    for step in write_steps_then_halt() {
        step(&mut log_file).expect("writes");
        acknowledged_steps.push((backend.op_count(), content_of_copy(&backend)));
    }
    assert!(acknowledged_steps.windows(2).all(|pair| pair[0].1 != pair[1].1), "each step changes something");
    (backend.ops(), acknowledged_steps)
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
    let synced_op_count = ops.iter().rposition(|op| matches!(op, DiskOp::Sync)).map_or(0, |index| index + 1);
    let (durable_ops, unsynced_ops) = ops.split_at(synced_op_count);
    let image_with = |surviving_ops: Vec<&DiskOp>| image_after(durable_ops.iter().chain(surviving_ops));
    let mut images = vec![image_with(Vec::new()), image_with(unsynced_ops.iter().collect())];
    for left_out in 0..unsynced_ops.len() {
        images.push(image_with(vec![&unsynced_ops[left_out]]));
        images.push(image_with(
            unsynced_ops.iter().enumerate().filter(|(index, _)| *index != left_out).map(|(_, op)| op).collect(),
        ));
    }
    if let Some((last_op, earlier_ops)) = unsynced_ops.split_last()
        && let Some(torn_write) = last_op.torn_half()
    {
        images.push(image_with(earlier_ops.iter().chain([&torn_write]).collect()));
    }
    images
}

#[test]
fn a_power_loss_keeps_all_acknowledged_writes_and_no_torn_one() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (ops, acknowledged_steps) = record_writes(dir.path());
    let first_op = acknowledged_steps[0].0;
    let mut image_count = 0;
    for ops_before_crash in first_op..=ops.len() {
        let done_steps =
            acknowledged_steps.iter().rposition(|(writes, _)| *writes <= ops_before_crash).expect("the first");
        // The step that the crash interrupted may be complete in the file.
        let allowed_steps = &acknowledged_steps[done_steps..(done_steps + 2).min(acknowledged_steps.len())];
        for image in crash_images(&ops[..ops_before_crash]) {
            let actual_content = content_of_image(dir.path(), image)
                .unwrap_or_else(|error| panic!("after {ops_before_crash} writes: {error}"));
            assert!(
                allowed_steps.iter().any(|(_, content)| *content == actual_content),
                "after {ops_before_crash} writes, step {done_steps}: {actual_content:?}"
            );
            image_count += 1;
        }
    }
    eprintln!("{} writes, {image_count} images", ops.len());
    assert!(image_count > 100, "{image_count}");
}

#[test]
fn a_disk_failure_stops_acknowledgements_and_keeps_earlier_writes() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (ops, acknowledged_steps) = record_writes(dir.path());
    for errno in [EIO, 28, 30] {
        for fails_at in acknowledged_steps[0].0..ops.len() {
            let backend = MemoryBackend::failing_from_op(fails_at, errno);
            let (mut log_file, _) = open(dir.path(), &backend).expect("opens");
            let done_steps = write_steps_then_halt().iter().take_while(|step| step(&mut log_file).is_ok()).count();
            let max_done_steps =
                acknowledged_steps.iter().rposition(|(writes, _)| *writes <= fails_at).expect("the first");
            assert!(done_steps <= max_done_steps, "write {fails_at} failed, and step {done_steps} was acknowledged");
            drop(log_file);
            let actual_content = content_of_image(dir.path(), backend.bytes()).expect("opens");
            let allowed_steps = &acknowledged_steps[done_steps..(done_steps + 2).min(acknowledged_steps.len())];
            assert!(
                allowed_steps.iter().any(|(_, content)| *content == actual_content),
                "write {fails_at}, step {done_steps}: {actual_content:?}"
            );
        }
    }
}

#[test]
fn a_read_that_fails_is_an_error_and_never_a_shorter_log() {
    let dir = tempfile::tempdir().expect("temp dir");
    let open_backend = MemoryBackend::default();
    let (mut log_file, _) = open(dir.path(), &open_backend).expect("opens");
    WRITE_STEPS.iter().for_each(|step| step(&mut log_file).expect("writes"));
    let unclosed_image = open_backend.bytes();
    drop(log_file);
    let mut refused_count = 0;
    for image in [unclosed_image, open_backend.bytes()] {
        let backend = MemoryBackend::with_bytes(image.clone());
        let expected_content = content_of_backend(dir.path(), &backend).expect("opens");
        for read in 0..backend.read_count() {
            for last_failing_read in [read, usize::MAX] {
                match content_of_backend(
                    dir.path(),
                    &MemoryBackend::with_failing_reads(image.clone(), read..=last_failing_read),
                ) {
                    Ok(actual_content) => assert_eq!(actual_content, expected_content, "read {read}"),
                    Err(_) => refused_count += 1,
                }
            }
        }
    }
    assert!(refused_count > 10, "{refused_count}");
}

/// The positions to test in a file: the whole header, and a sample of the rest. The distance between samples is odd, so
/// that they fall on different offsets within pages.
fn test_offsets(len: usize) -> impl Iterator<Item = usize> {
    (0..len.min(512)).chain((512..len).step_by((len / 350).max(1) | 1))
}

#[test]
fn a_flipped_byte_is_found_or_changes_nothing() {
    let dir = tempfile::tempdir().expect("temp dir");
    let backend = MemoryBackend::default();
    let (mut log_file, _) = open(dir.path(), &backend).expect("opens");
    WRITE_STEPS.iter().for_each(|step| step(&mut log_file).expect("writes"));
    let unclosed_image = backend.bytes();
    drop(log_file);
    let closed_image = backend.bytes();
    let expected_content = content_of_image(dir.path(), closed_image.clone()).expect("opens");
    let shorter_backend = MemoryBackend::default();
    let (mut log_file, _) = open(dir.path(), &shorter_backend).expect("opens");
    WRITE_STEPS.iter().take(WRITE_STEPS.len() - 1).for_each(|step| step(&mut log_file).expect("writes"));
    let shorter_image = shorter_backend.bytes();
    drop(log_file);
    let content_without_last_step = content_of_image(dir.path(), shorter_image).expect("opens");
    let mut detected_count = 0;
    let mut lost_write_count = 0;
    for offset in test_offsets(closed_image.len()) {
        let bit = 1 << (offset % 8);
        let mut corrupted_image = closed_image.clone();
        corrupted_image[offset] ^= bit;
        match content_of_image(dir.path(), corrupted_image) {
            Ok(actual_content) => assert_eq!(actual_content, expected_content, "byte {offset}"),
            Err(_) => detected_count += 1,
        }
        // In a file that was not closed, a damaged last transaction can look like one that a crash interrupted. redb
        // then returns to the previous transaction.
        let mut corrupted_image = unclosed_image.clone();
        corrupted_image[offset] ^= bit;
        match content_of_image(dir.path(), corrupted_image) {
            Ok(actual_content) if actual_content == expected_content => {}
            Ok(older_content) => {
                assert_eq!(older_content, content_without_last_step, "byte {offset}");
                lost_write_count += 1;
            }
            Err(_) => {}
        }
    }
    eprintln!(
        "{} bytes: {detected_count} flips refused; of an unclosed file {lost_write_count} cost the last write",
        closed_image.len()
    );
    assert!(detected_count > 0);
}

#[test]
fn a_file_cut_at_any_length_is_refused_or_whole() {
    let dir = tempfile::tempdir().expect("temp dir");
    let backend = MemoryBackend::default();
    let (mut log_file, _) = open(dir.path(), &backend).expect("opens");
    WRITE_STEPS.iter().for_each(|step| step(&mut log_file).expect("writes"));
    drop(log_file);
    let bytes = backend.bytes();
    let expected_content = content_of_image(dir.path(), bytes.clone()).expect("opens");
    let mut refused_count = 0;
    // Skip length 0: an empty file counts as a new log, and only the other voters can detect the loss.
    for length in test_offsets(bytes.len()).skip(1) {
        match content_of_image(dir.path(), bytes[..length].to_vec()) {
            Ok(actual_content) => assert_eq!(actual_content, expected_content, "{length} bytes"),
            Err(_) => refused_count += 1,
        }
    }
    assert!(refused_count > 300, "{refused_count}");
}
