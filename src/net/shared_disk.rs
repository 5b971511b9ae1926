//! Reads and writes the slots on the shared disk of a pair (`heartbeat::slot`). All IO bypasses the page cache, because
//! another machine writes the same disk. Every call blocks, possibly for ever.

use crate::NodeIdentity;
use hafen_heartbeat::slot::{
    BLOCK_BYTES, DeviceIdentity, DiskError, DiskReading, RESERVED_BYTES, SlotCodec, SlotWrite, is_blank,
};
use nix::fcntl::OFlag;
use std::fs::{File, Metadata};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// A read that overlaps a write of the peer may return a mix of both versions, so a damaged block is read again.
const MAX_READ_ATTEMPTS: u32 = 3;

pub struct SharedDisk {
    codec: SlotCodec,
    /// The device stays open, because udev examines a disk each time that a writer closes it.
    open_device: Option<OpenDevice>,
}

struct OpenDevice {
    file: File,
    identity: DeviceIdentity,
}

impl SharedDisk {
    pub fn new(identity: &NodeIdentity) -> Self {
        Self { codec: SlotCodec::new(&identity.cluster_id, &identity.heartbeat_key), open_device: None }
    }

    /// Performs the write if it still applies, and returns what the disk holds afterwards. A disk with data of anyone
    /// else is never written.
    pub fn access(&mut self, path: &Path, write: Option<&SlotWrite>) -> Result<DiskReading, DiskError> {
        let open_device = self.open_device.take();
        let identity = device_identity(&std::fs::metadata(path).map_err(io_error)?);
        let device = match open_device {
            Some(device) if device.identity == identity => device,
            Some(_) | None => OpenDevice::open(path)?,
        };
        let mut reading = device.read_slots(&self.codec)?;
        if let Some(write) = write.filter(|write| write.applies_to(&reading)) {
            device.write_block(write.block_index, &self.codec.encode(&write.slot)?)?;
            reading = device.read_slots(&self.codec)?;
        }
        self.open_device = Some(device);
        Ok(reading)
    }

    pub fn close(&mut self) {
        self.open_device = None;
    }
}

impl OpenDevice {
    fn open(path: &Path) -> Result<Self, DiskError> {
        let flags = OFlag::O_DIRECT | OFlag::O_DSYNC;
        let mut file =
            File::options().read(true).write(true).custom_flags(flags.bits()).open(path).map_err(io_error)?;
        if file.seek(SeekFrom::End(0)).map_err(io_error)? < RESERVED_BYTES as u64 {
            return Err(DiskError::TooSmall);
        }
        Ok(Self { identity: device_identity(&file.metadata().map_err(io_error)?), file })
    }

    fn read_slots(&self, codec: &SlotCodec) -> Result<DiskReading, DiskError> {
        for _ in 1..MAX_READ_ATTEMPTS {
            match self.read_slots_once(codec) {
                Err(DiskError::NotBlank) => {}
                result => return result,
            }
        }
        self.read_slots_once(codec)
    }

    fn read_slots_once(&self, codec: &SlotCodec) -> Result<DiskReading, DiskError> {
        let mut blocks = [None, None];
        let mut buffer = AlignedBuffer::new(2 * BLOCK_BYTES);
        self.file.read_exact_at(buffer.bytes(), 0).map_err(io_error)?;
        for (block, bytes) in blocks.iter_mut().zip(buffer.bytes().as_chunks().0) {
            *block = codec.decode(bytes)?;
        }
        if blocks.contains(&None) {
            let mut rest = AlignedBuffer::new(RESERVED_BYTES - 2 * BLOCK_BYTES);
            self.file.read_exact_at(rest.bytes(), 2 * BLOCK_BYTES as u64).map_err(io_error)?;
            if !is_blank(rest.bytes()) {
                return Err(DiskError::NotBlank);
            }
        }
        Ok(DiskReading { device: self.identity, blocks })
    }

    fn write_block(&self, index: usize, block: &[u8]) -> Result<(), DiskError> {
        let mut buffer = AlignedBuffer::new(BLOCK_BYTES);
        buffer.bytes().copy_from_slice(block);
        self.file.write_all_at(buffer.bytes(), (index * BLOCK_BYTES) as u64).map_err(io_error)
    }
}

/// Memory for direct IO, which must begin at a multiple of the block size.
struct AlignedBuffer {
    memory: Vec<u8>,
    len: usize,
}

impl AlignedBuffer {
    fn new(len: usize) -> Self {
        Self { memory: vec![0; len + BLOCK_BYTES], len }
    }

    fn bytes(&mut self) -> &mut [u8] {
        let start = self.memory.as_ptr().align_offset(BLOCK_BYTES);
        &mut self.memory[start..start + self.len]
    }
}

fn device_identity(metadata: &Metadata) -> DeviceIdentity {
    DeviceIdentity { file_system: metadata.dev(), inode: metadata.ino(), device_number: metadata.rdev() }
}

fn io_error(error: io::Error) -> DiskError {
    DiskError::Io(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_heartbeat::slot::{Slot, SlotWriter};
    use tempfile::NamedTempFile;

    /// The file is beside the test program, because older kernels have no direct IO on tmpfs.
    fn disk_file(bytes: &[u8]) -> NamedTempFile {
        let file = NamedTempFile::new_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        file
    }

    fn shared_disk() -> SharedDisk {
        SharedDisk { codec: SlotCodec::new("c1", &[7; 32]), open_device: None }
    }

    fn write_of_n1(reading: &DiskReading, won: u64) -> SlotWrite {
        let writer = SlotWriter { generation: 0, machine_number: 0 };
        let slot = Slot { node: "n1".into(), writer, beat: 1, has_seen_peer: false, wants: false, won };
        reading.write_of(slot, &"n2".into())
    }

    #[test]
    fn a_slot_is_written_only_over_what_the_node_has_read() {
        let file = disk_file(&vec![0; RESERVED_BYTES]);
        let mut disk = shared_disk();
        let blank_reading = disk.access(file.path(), None).unwrap();
        let write = write_of_n1(&blank_reading, 5);
        let reading = disk.access(file.path(), Some(&write)).unwrap();
        assert_eq!(reading.blocks, [Some(write.slot), None]);
        assert_eq!(shared_disk().access(file.path(), None).as_ref(), Ok(&reading));
        assert_eq!(disk.access(file.path(), Some(&write_of_n1(&blank_reading, 0))), Ok(reading));

        let other_file = disk_file(&vec![0; RESERVED_BYTES]);
        let other_reading = disk.access(other_file.path(), Some(&write_of_n1(&blank_reading, 0))).unwrap();
        assert_eq!(other_reading.blocks, [None, None]);
    }

    #[test]
    fn a_disk_that_is_not_blank_is_never_written() {
        for offset in [0, 510, 1_080, BLOCK_BYTES, 2 * BLOCK_BYTES, 65_600, RESERVED_BYTES - 1] {
            let mut bytes = vec![0; RESERVED_BYTES];
            let file = disk_file(&bytes);
            let mut disk = shared_disk();
            let write = write_of_n1(&disk.access(file.path(), None).unwrap(), 0);
            bytes[offset] = 1;
            std::fs::write(file.path(), &bytes).unwrap();
            assert_eq!(disk.access(file.path(), Some(&write)), Err(DiskError::NotBlank), "offset {offset}");
            assert!(std::fs::read(file.path()).unwrap() == bytes, "offset {offset}");
        }
    }

    #[test]
    fn a_small_or_missing_disk_is_an_error() {
        let file = disk_file(&[0; 2 * BLOCK_BYTES]);
        assert_eq!(shared_disk().access(file.path(), None), Err(DiskError::TooSmall));
        assert!(matches!(shared_disk().access(&file.path().with_extension("missing"), None), Err(DiskError::Io(_))));
    }
}
