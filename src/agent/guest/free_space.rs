//! The free space of a directory, and whether a backup may write there.

use super::run_for_output;
use crate::command::{self, block_on};
use hafen_model::spec::guest::SizeMib;
use std::time::Duration;

/// A backup asks while it holds the guest's lock, so it does not wait long for a server that hangs.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// More than fast storage takes between two polls of a backup.
const BACKUP_RESERVE: SizeMib = SizeMib(8 << 10);
/// The tables of a qcow2 file that is smaller than the reserve need less than this.
const QCOW2_METADATA_MIB: u64 = 4;

/// None if the storage does not answer.
pub(super) fn of_directory(directory: &str) -> Option<SizeMib> {
    let program = command::program(&["df", "--block-size=1M", "--output=avail", directory], QUERY_TIMEOUT);
    let output = block_on(run_for_output(program)).ok()?;
    output.split_whitespace().last()?.parse().ok().map(SizeMib)
}

/// The free space without which a backup must not go on. QEMU copies each block before the guest overwrites it, and
/// fails the guest's write if that copy fails. Unused parts of a disk take no space, so a large backup may go on for as
/// long as a reserve is left.
pub(super) fn needed_by_backup(bytes_to_copy: u64) -> SizeMib {
    SizeMib((SizeMib::from_bytes_ceil(bytes_to_copy).0 + QCOW2_METADATA_MIB).min(BACKUP_RESERVE.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_needs_room_for_what_is_left_or_else_the_reserve() {
        assert_eq!(needed_by_backup(100 << 20), SizeMib(104));
        assert_eq!(needed_by_backup(2 << 40), BACKUP_RESERVE);
        assert_eq!(needed_by_backup(u64::MAX), BACKUP_RESERVE);
    }
}
