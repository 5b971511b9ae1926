//! Tests of the store alone: openraft's own test suite, damage, other identities, full disks, crashes.

use super::super::error::LogError;
use super::super::snapshot::SNAPSHOT_FILE;
use super::super::store::{HaltSignal, RaftLogStore};
use super::super::types::{LogProposal, RaftEntry, SerdeBytes, SnapshotMeta, StorageError, TypeConfig};
use super::{LogTestCluster, TEST_CONFIG, identity, marker_command, wait_until};
use crate::log_file::reserve::RESERVED_BYTES;
use crate::log_file::{LOG_FILE, LogFile, TEMP_LOG_COPY_FILE};
use crate::state_machine::{LogStateMachine, StatePublisher};
use hafen_model::LogIndex;
use hafen_state::port::Log as _;
use hafen_state::storage::snapshot as codec;
use hafen_state::{Command, OverrideKind, OverrideScope, Refusal};
use openraft::entry::FromAppData as _;
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _, RaftStateMachine as _};
use openraft::testing::{StoreBuilder, Suite, log_id};
use openraft::{RaftLogId as _, RaftLogReader as _};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use std::fs::OpenOptions;
use std::io::{self, Read as _};
use std::ops::Bound;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

struct FreshStoreBuilder;

impl StoreBuilder<TypeConfig, RaftLogStore, LogStateMachine, tempfile::TempDir> for FreshStoreBuilder {
    async fn build(&self) -> Result<(tempfile::TempDir, RaftLogStore, LogStateMachine), StorageError> {
        let dir = tempfile::tempdir().expect("temp dir");
        let halt = HaltSignal::new();
        let store = RaftLogStore::open(dir.path(), &identity("n1"), &halt).expect("opens");
        let state_machine = LogStateMachine::open(dir.path(), StatePublisher::new(), halt).expect("opens");
        // The suite purges entries without writing a snapshot, so pretend that a snapshot contains everything.
        let snapshot_of_all_entries = watch::channel(Some(log_id(u64::MAX, 0, u64::MAX))).1;
        Ok((dir, store.with_snapshot_end(snapshot_of_all_entries), state_machine))
    }
}

#[test]
fn openrafts_own_storage_suite_passes() {
    Suite::test_all(FreshStoreBuilder).expect("passes");
}

fn entry(index: u64, text: &str) -> RaftEntry {
    entry_with_commands(index, marker_command(text))
}

fn entry_with_commands(index: u64, commands: Vec<Command>) -> RaftEntry {
    let bytes = codec::encode_entry(&hafen_state::Entry { at_ms: 0, commands });
    let mut entry = RaftEntry::from_app_data(LogProposal::new(None, bytes).0);
    entry.set_log_id(&log_id(1, 0, index));
    entry
}

pub(super) async fn fill_log(dir: &Path, last: u64) {
    let mut store = RaftLogStore::open(dir, &identity("n1"), &HaltSignal::new()).expect("opens");
    store.blocking_append((0..=last).map(|index| entry(index, &format!("marker-{index}!")))).await.expect("appends");
    store.close().await;
}

/// After a failed fsync the kernel still shows the unwritten data, and reports no further error. So each start must
/// write the file again.
#[tokio::test]
async fn every_start_rewrites_and_syncs_the_log_file() {
    let dir = tempfile::tempdir().expect("temp dir");
    fill_log(dir.path(), 3).await;
    let path = dir.path().join(LOG_FILE);
    let current_inode = || path.metadata().expect("is there").ino();
    let inode_before = current_inode();
    let bytes = std::fs::read(&path).expect("reads");
    let old_file = std::fs::File::open(&path).expect("opens");
    // Simulate the unfinished copy that a power loss during a start leaves behind.
    std::fs::write(dir.path().join(TEMP_LOG_COPY_FILE), "half of a lo").expect("writes");
    fill_log(dir.path(), 4).await;
    assert_ne!(current_inode(), inode_before);
    assert!(!dir.path().join(TEMP_LOG_COPY_FILE).exists());
    let mut old_bytes = Vec::new();
    (&old_file).read_to_end(&mut old_bytes).expect("reads");
    assert!(old_bytes == bytes, "the old file was written to");
}

#[tokio::test]
async fn the_log_file_has_its_reserve_after_every_start() {
    let dir = tempfile::tempdir().expect("temp dir");
    for start in 1..=3 {
        let store = RaftLogStore::open(dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens");
        let metadata = dir.path().join(LOG_FILE).metadata().expect("exists");
        assert!(metadata.blocks() * 512 >= metadata.len() + RESERVED_BYTES, "start {start}: {metadata:?}");
        store.close().await;
    }
}

#[tokio::test]
async fn a_log_is_opened_in_place_if_its_copy_finds_no_room() {
    let dir = tempfile::tempdir().expect("temp dir");
    fill_log(dir.path(), 3).await;
    let inode = || std::fs::metadata(dir.path().join(LOG_FILE)).expect("exists").ino();
    let inode_before = inode();
    std::os::unix::fs::symlink("/dev/full", dir.path().join(TEMP_LOG_COPY_FILE)).expect("creates");
    assert_eq!(LogFile::read_identity(dir.path()), Ok(Some(identity("n1"))));
    assert_eq!(inode(), inode_before);
}

#[tokio::test]
async fn the_log_file_is_replaced_only_by_a_start_that_succeeds() {
    let dir = tempfile::tempdir().expect("temp dir");
    fill_log(dir.path(), 3).await;
    let read_log = || std::fs::read(dir.path().join(LOG_FILE)).expect("reads");
    let bytes = read_log();
    assert_eq!(LogFile::read_identity(dir.path()), Ok(Some(identity("n1"))));
    assert!(open_error(dir.path(), "n2").is_some());
    assert!(read_log() == bytes);
    assert!(!dir.path().join(TEMP_LOG_COPY_FILE).exists());
}

#[tokio::test]
async fn a_log_that_cannot_be_rewritten_is_not_opened_and_stays_unchanged() {
    let dir = tempfile::tempdir().expect("temp dir");
    fill_log(dir.path(), 3).await;
    let bytes = std::fs::read(dir.path().join(LOG_FILE)).expect("reads");
    std::fs::create_dir(dir.path().join(TEMP_LOG_COPY_FILE)).expect("creates");
    let error = open_error(dir.path(), "n1").expect("refused").to_string();
    assert!(error.contains(TEMP_LOG_COPY_FILE), "{error}");
    assert!(std::fs::read(dir.path().join(LOG_FILE)).expect("reads") == bytes);
}

fn open_error(dir: &Path, name: &str) -> Option<LogError> {
    RaftLogStore::open(dir, &identity(name), &HaltSignal::new()).err()
}

#[tokio::test]
async fn a_flipped_byte_in_an_entry_makes_opening_fail() {
    let dir = tempfile::tempdir().expect("temp dir");
    fill_log(dir.path(), 40).await;
    let path = dir.path().join(LOG_FILE);
    let original_bytes = std::fs::read(&path).expect("reads");
    for marker in [b"marker-0!".as_slice(), b"marker-17!", b"marker-40!"] {
        let mut corrupted_bytes = original_bytes.clone();
        let mut flip_count = 0;
        for offset in 0..corrupted_bytes.len() - marker.len() {
            if &original_bytes[offset..offset + marker.len()] == marker {
                corrupted_bytes[offset] ^= 0x20;
                flip_count += 1;
            }
        }
        assert!(flip_count > 0, "the entry is in the file");
        std::fs::write(&path, &corrupted_bytes).expect("writes");
        let error = open_error(dir.path(), "n1").expect("is refused");
        assert!(matches!(error, LogError::Corrupt { .. }), "{error}");
    }
    std::fs::write(&path, &original_bytes).expect("writes");
    assert_eq!(open_error(dir.path(), "n1"), None);
}

#[tokio::test]
async fn a_file_cut_short_is_refused() {
    let dir = tempfile::tempdir().expect("temp dir");
    fill_log(dir.path(), 40).await;
    let path = dir.path().join(LOG_FILE);
    let original_bytes = std::fs::read(&path).expect("reads");
    for length in [1, 100, 4096, original_bytes.len() / 2] {
        std::fs::write(&path, &original_bytes[..length]).expect("writes");
        assert!(open_error(dir.path(), "n1").is_some(), "{length} bytes");
    }
}

#[tokio::test]
async fn another_identity_and_a_second_daemon_are_refused() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = RaftLogStore::open(dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens");
    assert!(matches!(open_error(dir.path(), "n1"), Some(LogError::Locked { .. })));
    store.close().await;
    assert!(matches!(open_error(dir.path(), "n2"), Some(LogError::IdentityMismatch { .. })));
    assert_eq!(open_error(dir.path(), "n1"), None);
}

/// A disk that reports "full" once the test sets the flag.
#[derive(Debug)]
struct FillableDisk {
    file: FileBackend,
    is_full: Arc<AtomicBool>,
}

impl FillableDisk {
    fn check_space(&self) -> io::Result<()> {
        if self.is_full.load(Ordering::SeqCst) { Err(io::Error::from_raw_os_error(28)) } else { Ok(()) }
    }
}

impl StorageBackend for FillableDisk {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check_space()?;
        self.file.set_len(len)
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        self.check_space()?;
        self.file.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check_space()?;
        self.file.write(offset, data)
    }
    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }
    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }
    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }
    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }
}

#[tokio::test]
async fn a_full_disk_stops_acknowledging_for_good_and_loses_nothing() {
    let dir = tempfile::tempdir().expect("temp dir");
    let halt = HaltSignal::new();
    let is_full = Arc::new(AtomicBool::new(false));
    let backend_is_full = is_full.clone();
    let (log_file, loaded_log) = LogFile::open_with(dir.path(), &identity("n1"), move |builder, path| {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        builder.create_with_backend(FillableDisk { file: FileBackend::new(file), is_full: backend_is_full })
    })
    .expect("opens");
    let mut store = RaftLogStore::from_file(log_file, loaded_log, &halt).expect("starts");
    store.blocking_append([entry(0, "a"), entry(1, "b")]).await.expect("appends");
    is_full.store(true, Ordering::SeqCst);
    store.blocking_append([entry(2, "c")]).await.expect_err("is full");
    assert!(matches!(halt.get(), Some(LogError::DiskFull { .. })), "{:?}", halt.get());
    is_full.store(false, Ordering::SeqCst);
    store.blocking_append([entry(2, "c")]).await.expect_err("stays stopped");
    store.save_vote(&openraft::Vote::new(3, 1)).await.expect_err("stays stopped");
    store.close().await;
    let mut store = RaftLogStore::open(dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens again");
    assert_eq!(store.get_log_state().await.expect("reads").last_log_id, Some(log_id(1, 0, 1)));
    assert_eq!(store.try_get_log_entries(..).await.expect("reads").len(), 2);
}

#[tokio::test]
async fn acknowledged_writes_survive_a_power_loss() {
    let dir = tempfile::tempdir().expect("temp dir");
    let mut store = RaftLogStore::open(dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens");
    for index in 0..20 {
        store.blocking_append([entry(index, "x")]).await.expect("appends");
        store.save_vote(&openraft::Vote::new(index + 1, 7)).await.expect("votes");
        let copy_dir = copy_of_files(dir.path());
        let mut store_after_crash =
            RaftLogStore::open(copy_dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens the image");
        assert_eq!(store_after_crash.get_log_state().await.expect("reads").last_log_id, Some(log_id(1, 0, index)));
        assert_eq!(store_after_crash.read_vote().await.expect("reads"), Some(openraft::Vote::new(index + 1, 7)));
    }
}

#[tokio::test]
async fn a_maintenance_is_stored_as_committed_before_it_is_applied() {
    let dir = tempfile::tempdir().expect("temp dir");
    let mut store = RaftLogStore::open(dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens");
    let maintenance = Command::SetOverride {
        scope: OverrideScope::Cluster,
        kind: OverrideKind::Maintenance,
        by: "ann".to_owned(),
        reason: "new switch".to_owned(),
        expires_ms: None,
    };
    store.blocking_append([entry_with_commands(0, vec![maintenance]), entry(1, "x")]).await.expect("appends");
    store.save_committed(Some(log_id(1, 0, 1))).await.expect("saves");
    let copy_dir = copy_of_files(dir.path());
    let store_after_crash = RaftLogStore::open(copy_dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens");
    assert_eq!(store_after_crash.last_committed(), Some(log_id(1, 0, 1)));
}

/// A copy of the files as they are on disk at this moment, without closing them.
fn copy_of_files(dir: &Path) -> tempfile::TempDir {
    let copy_dir = tempfile::tempdir().expect("temp dir");
    for name in [LOG_FILE, SNAPSHOT_FILE] {
        match std::fs::copy(dir.join(name), copy_dir.path().join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => panic!("{error}"),
            Ok(_) | Err(_) => {}
        }
    }
    copy_dir
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_purged_before_the_snapshot_that_holds_it_is_durable_and_nothing_is_written_after_it() {
    let dir = tempfile::tempdir().expect("temp dir");
    fill_log(dir.path(), 5).await;
    let halt = HaltSignal::new();
    let store = RaftLogStore::open(dir.path(), &identity("n1"), &halt).expect("opens");
    let mut state_machine = LogStateMachine::open(dir.path(), StatePublisher::new(), halt.clone()).expect("opens");
    let mut store = store.with_snapshot_end(state_machine.watch_snapshot_end());
    // Raft does the same when it receives a snapshot that reaches beyond the log: it requests the purge and later
    // writes without waiting for the snapshot to be written.
    store.purge(log_id(1, 0, 9)).await.expect("is queued");
    let mut later_writer = store.clone();
    let append_task = tokio::spawn(async move { later_writer.blocking_append([entry(10, "after")]).await });
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    let store_after_crash =
        RaftLogStore::open(copy_of_files(dir.path()).path(), &identity("n1"), &HaltSignal::new()).expect("is whole");
    assert_eq!((store_after_crash.last_purged(), store_after_crash.position().last), (None, Some(log_id(1, 0, 5))));
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 0, 9)), ..SnapshotMeta::default() };
    let body = SerdeBytes(codec::encode(&hafen_state::State::default()).into());
    state_machine.install_snapshot(&meta, Box::new(body)).await.expect("installs");
    append_task.await.expect("ends").expect("is written");
    let store_after_snapshot =
        RaftLogStore::open(copy_of_files(dir.path()).path(), &identity("n1"), &HaltSignal::new()).expect("is whole");
    assert_eq!(
        (store_after_snapshot.last_purged(), store_after_snapshot.position().last),
        (Some(log_id(1, 0, 9)), Some(log_id(1, 0, 10)))
    );
    assert_eq!(halt.get(), None);
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_whose_snapshot_never_comes_stops_the_node_and_purges_nothing() {
    for does_snapshot_fail in [true, false] {
        let dir = tempfile::tempdir().expect("temp dir");
        fill_log(dir.path(), 5).await;
        let halt = HaltSignal::new();
        let store = RaftLogStore::open(dir.path(), &identity("n1"), &halt).expect("opens");
        let state_machine = LogStateMachine::open(dir.path(), StatePublisher::new(), halt.clone()).expect("opens");
        let mut store = store.with_snapshot_end(state_machine.watch_snapshot_end());
        store.purge(log_id(1, 0, 9)).await.expect("is queued");
        // First case: the snapshot cannot be written. Second case: its writer is gone.
        if does_snapshot_fail {
            halt.set(&LogError::DiskFull { path: dir.path().to_path_buf() })
        } else {
            drop(state_machine)
        }
        store.save_vote(&openraft::Vote::new(3, 1)).await.expect_err("nothing is written any more");
        assert!(halt.get().is_some());
        store.close().await;
        let reopened_store = RaftLogStore::open(dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens again");
        assert_eq!((reopened_store.last_purged(), reopened_store.position().last), (None, Some(log_id(1, 0, 5))));
    }
}

#[tokio::test]
async fn commands_of_another_term_are_refused_one_by_one() {
    let dir = tempfile::tempdir().expect("temp dir");
    let mut state_machine = LogStateMachine::open(dir.path(), StatePublisher::new(), HaltSignal::new()).expect("opens");
    let bytes = codec::encode_entry(&hafen_state::Entry { at_ms: 0, commands: marker_command("x") });
    let entry_for_term = |index, term| {
        let mut entry = RaftEntry::from_app_data(LogProposal::new(Some(term), bytes.clone()).0);
        entry.set_log_id(&log_id(4, 0, index));
        entry
    };
    let command_results = state_machine.apply([entry_for_term(1, 3), entry_for_term(2, 4)]).await.expect("applies");
    assert_eq!(command_results[0], vec![Err(Refusal::NotLeader)]);
    assert_ne!(command_results[1], vec![Err(Refusal::NotLeader)]);
}

#[tokio::test]
async fn an_entry_that_cannot_be_decoded_stops_the_node_and_is_kept() {
    let cluster = LogTestCluster::with_voters(&["n1"], TEST_CONFIG).await;
    let n1 = cluster.node("n1");
    let first_marker_result = n1.propose(marker_command("before")).await.expect("commits");
    let proposal = LogProposal::new(None, vec![250, 1, 2, 3]).0;
    n1.running().client_write(proposal).await.expect_err("cannot be applied");
    let halt_receiver = n1.watch_halt();
    wait_until("the halt", || halt_receiver.borrow().is_some()).await;
    let reason = halt_receiver.borrow().clone();
    assert!(matches!(reason, Some(LogError::UndecodableEntry { .. })), "{reason:?}");
    n1.propose(marker_command("after")).await.expect_err("has stopped");
    assert_eq!(n1.state().index, first_marker_result.index);
    cluster.stop("n1").await;
    drop(n1);
    let restart_error = cluster.try_start("n1").await.err();
    let index = LogIndex(first_marker_result.index.0 + 1).0;
    assert!(
        matches!(restart_error, Some(LogError::UndecodableEntry { index: reported_index, .. }) if reported_index == index),
        "{restart_error:?}"
    );
}

#[tokio::test]
async fn an_append_to_a_peer_is_split_by_size_and_old_entries_come_from_disk() {
    let dir = tempfile::tempdir().expect("temp dir");
    let mut store = RaftLogStore::open(dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens");
    let large_text = "x".repeat(100_000);
    for index in 0..30 {
        store.blocking_append([entry(index, &large_text)]).await.expect("appends");
    }
    for _ in 0..2 {
        for start in [0, 7, 29] {
            let request_entries = store.limited_get_log_entries(start, 30).await.expect("reads");
            let expected_indexes: Vec<u64> = (start..30).take(5).collect();
            assert_eq!(request_entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), expected_indexes);
        }
        let unsplit_entries = store.try_get_log_entries(3..=26).await.expect("reads");
        assert_eq!(unsplit_entries.len(), 24);
        store.close().await;
        store = RaftLogStore::open(dir.path(), &identity("n1"), &HaltSignal::new()).expect("opens again");
    }
}
