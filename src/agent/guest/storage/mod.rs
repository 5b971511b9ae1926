//! The real file systems and SCSI disks behind the volumes of services.

mod file_system;
mod inspect;
mod mount_trial;
mod reservation;
pub mod write_test;

pub use inspect::{StorageFacts, StorageQuery, VolumeGroupFacts, inspect};
pub use mount_trial::MountTrial;

use super::{HostError, HostResult, run_for_stdout, run_lvm_report, run_read_only_command};
use hafen_guest::Signature;
use hafen_model::spec::guest::SizeMib;
use serde::Deserialize;
use serde_json::Value;

/// Empty only if the device can be read, and is blank.
pub(super) fn read_signatures(device: &str) -> HostResult<Vec<Signature>> {
    #[derive(Default, Deserialize)]
    struct Output {
        signatures: Vec<Signature>,
    }
    // While anything has the device open, the kernel keeps what it read before another node wrote to it.
    run_read_only_command(&["blockdev", "--flushbufs", device])?;
    let text = run_for_stdout(&["wipefs", "--no-act", "--json", "--output", "TYPE,UUID", device])?;
    let mut output = Output::default();
    if !text.trim().is_empty() {
        output =
            serde_json::from_str(&text).map_err(|cause| HostError::InvalidJson { program: "wipefs".into(), cause })?;
    }
    if output.signatures.is_empty() {
        // `wipefs` also finds nothing on a device whose reads fail.
        run_read_only_command(&["dd", &format!("if={device}"), "of=/dev/null", "bs=1M", "count=1", "status=none"])?;
    }
    Ok(output.signatures)
}

/// The rows that `vgs` prints for a volume group, also if another node has it. Sizes are in bytes.
fn volume_group_rows(group: &str, fields: &str) -> HostResult<Vec<Value>> {
    let output = run_lvm_report("vgs", &["--foreign", "--options", fields, group])?;
    // The name of the list depends on the fields.
    let rows = output["report"][0].as_object().and_then(|lists| lists.values().find_map(Value::as_array));
    rows.cloned().ok_or(HostError::LvsOutputLacksVolumes)
}

fn read_device_size(device: &str) -> HostResult<SizeMib> {
    let bytes = run_for_stdout(&["blockdev", "--getsize64", device])?.trim().parse();
    bytes.map(SizeMib::from_bytes_ceil).map_err(|_| HostError::NoSizeInOutput { program: "blockdev" })
}
