//! The copy of the log file that a start opens.
//!
//! redb syncs about ten times while it opens and repairs a file. A daemon sends no heartbeat meanwhile, so on a slow disk
//! its node would be fenced. But a crash needs nothing of a copy that has not replaced the log file yet, so one sync at
//! that moment is enough.

use super::{LOG_FILE, TEMP_LOG_COPY_FILE, private_open_options, sync_dir};
use crate::error::LogError;
use redb::backends::FileBackend;
use redb::{BackendError, Database, DatabaseError, StorageBackend};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// How many bytes are read and written at a time when the log file is copied.
const COPY_BUFFER_BYTES: usize = 1 << 20;

/// It is deleted unless it replaces the log file. The caller must hold the lock of the directory.
pub(super) struct LogCopy {
    dir: PathBuf,
    file: File,
    is_log_file: Arc<AtomicBool>,
}

impl LogCopy {
    /// Copies the readable content of the log file. Overwrites an unfinished copy from an earlier start.
    pub fn create(dir: &Path) -> Result<Self, LogError> {
        let path = dir.join(TEMP_LOG_COPY_FILE);
        let to_log_error = |error| LogError::from_io(&path, &error);
        let file = private_open_options().read(true).truncate(true).open(&path).map_err(to_log_error)?;
        let mut copy = Self { dir: dir.to_owned(), file, is_log_file: Arc::default() };
        copy.fill().map_err(to_log_error)?;
        Ok(copy)
    }

    /// Not with `io::copy`: on some file systems the kernel clones the disk blocks, and these may lack the data whose
    /// fsync failed.
    fn fill(&mut self) -> io::Result<()> {
        let mut log_file = File::open(self.dir.join(LOG_FILE))?;
        let mut buffer = vec![0; COPY_BUFFER_BYTES];
        loop {
            match log_file.read(&mut buffer)? {
                0 => return Ok(()),
                length => self.file.write_all(&buffer[..length])?,
            }
        }
    }

    /// Nothing that the database commits is durable until [`Self::replace_log_file`] has returned.
    pub fn open(&self, builder: &redb::Builder) -> Result<Database, DatabaseError> {
        let file = FileBackend::new(self.file.try_clone()?);
        builder.create_with_backend(CopyBackend { file, is_log_file: Arc::clone(&self.is_log_file) })
    }

    pub fn replace_log_file(self) -> Result<(), LogError> {
        let path = self.dir.join(TEMP_LOG_COPY_FILE);
        let to_log_error = |error| LogError::from_io(&path, &error);
        self.file.sync_all().map_err(to_log_error)?;
        fs::rename(&path, self.dir.join(LOG_FILE)).map_err(to_log_error)?;
        self.is_log_file.store(true, Ordering::SeqCst);
        sync_dir(&self.dir)
    }
}

impl Drop for LogCopy {
    fn drop(&mut self) {
        if !self.is_log_file.load(Ordering::SeqCst) {
            // The next start overwrites it, so an error here does not matter.
            let _ = fs::remove_file(self.dir.join(TEMP_LOG_COPY_FILE));
        }
    }
}

#[derive(Debug)]
struct CopyBackend {
    file: FileBackend,
    is_log_file: Arc<AtomicBool>,
}

impl StorageBackend for CopyBackend {
    fn sync_data(&self) -> Result<(), BackendError> {
        if self.is_log_file.load(Ordering::SeqCst) { self.file.sync_data() } else { Ok(()) }
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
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
