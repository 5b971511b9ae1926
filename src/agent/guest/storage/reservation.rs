//! Implements [`ReservationHost`] with `sg_persist`, or with `mpathpersist` for a device with several paths.

use super::volume_group_rows;
use crate::guest::{HostError, HostResult, LocalGuestHost, read_if_exists, remove_if_exists, run_read_only_command};
use crate::mounts::{BlockDevice, entries_of};
use hafen_guest::{GuestResult, HeldReservation, ReservationHost, ReservationKey, ReservationRequest};
use hafen_model::spec::storage::reservation::ReservedStorage;
use std::collections::BTreeSet;
use std::path::Path;

const HELD_RESERVATION_FILE: &str = "reservation.json";
/// Write exclusive, registrants only.
const RESERVATION_TYPE: &str = "--prout-type=5";
/// A disk fails one command for each of its pending notices (unit attentions), such as a reset or a preemption.
const MAX_ATTEMPTS: usize = 4;

pub(super) fn devices_of(storage: &ReservedStorage) -> HostResult<Vec<String>> {
    match storage {
        ReservedStorage::Devices(devices) => Ok(devices.clone()),
        ReservedStorage::VolumeGroup(group) => {
            let rows = volume_group_rows(group, "pv_name")?;
            Ok(rows.iter().map(|row| row["pv_name"].as_str().unwrap_or_default().to_owned()).collect())
        }
    }
}

/// Fails unless this node could reserve the device. Returns its worldwide id.
pub(super) fn check_reservable(device: &str) -> HostResult<String> {
    read_keys(device)?;
    let attributes = block_device(device)?.sysfs_directory();
    match read_if_exists(attributes.join("dm/uuid"))? {
        Some(_) if !does_multipath_store_keys() => Err(HostError::MultipathLacksKeyFile),
        Some(id) => Ok(id),
        None => Ok(read_if_exists(attributes.join("device/wwid")).ok().flatten().unwrap_or_default()),
    }
}

fn does_multipath_store_keys() -> bool {
    let files = entries_of(Path::new("/etc/multipath/conf.d")).chain(["/etc/multipath.conf".into()]);
    let is_setting = |line: &str| line.replace('"', "").split_whitespace().take(2).eq(["reservation_key", "file"]);
    files.filter_map(|path| std::fs::read_to_string(path).ok()).any(|text| text.lines().any(is_setting))
}

fn read_keys(device: &str) -> HostResult<BTreeSet<ReservationKey>> {
    Ok(parse_keys(&query(device, "--read-keys")?))
}

fn block_device(path: &str) -> HostResult<BlockDevice> {
    BlockDevice::at(path).ok_or_else(|| HostError::NoBlockDevice(path.to_owned()))
}

fn program_for(path: &str) -> HostResult<&'static [&'static str]> {
    let attributes = block_device(path)?.sysfs_directory();
    match read_if_exists(attributes.join("dm/uuid"))? {
        Some(uuid) if uuid.starts_with("mpath-") => Ok(&["mpathpersist"]),
        None if !attributes.join("partition").exists() => Ok(&["sg_persist", "--no-inquiry", "--readonly"]),
        Some(_) | None => Err(HostError::NotWholeDisk(path.to_owned())),
    }
}

fn query(device: &str, option: &str) -> HostResult<String> {
    let args = [program_for(device)?, &["--in", option, device]].concat();
    retry(|| check_delivered(device, run_read_only_command(&args)?))
}

/// If the connection breaks during a command, `sg_persist` exits with 0 and describes a disk without any key.
fn check_delivered(device: &str, output: String) -> HostResult<String> {
    if output.contains("Host_status=") {
        return Err(HostError::DiskUnreachable(device.to_owned()));
    }
    Ok(output)
}

fn retry<T>(attempt: impl Fn() -> HostResult<T>) -> HostResult<T> {
    for _ in 1..MAX_ATTEMPTS {
        if let Ok(value) = attempt() {
            return Ok(value);
        }
    }
    attempt()
}

/// Both programs print a key on a line of its own, and that of a reservation after `Key=` or `Key = `.
fn parse_keys(output: &str) -> BTreeSet<ReservationKey> {
    let mut keys = BTreeSet::new();
    for line in output.lines() {
        let value = line.trim().trim_start_matches("Key").trim_start_matches([' ', '=']);
        keys.extend(
            value.strip_prefix("0x").and_then(|digits| u64::from_str_radix(digits, 16).ok()).map(ReservationKey),
        );
    }
    keys
}

impl LocalGuestHost {
    fn change_reservation(&self, device: &str, options: &[&str]) -> HostResult {
        let args = [program_for(device)?, &["--out"], options, &[device]].concat();
        retry(|| self.run_with_journal_entry(&args))
    }

    /// Each registration says again whether all of them outlast a restart of the storage, which not every one can do.
    fn change_registration(&self, device: &str, options: &[&str]) -> HostResult {
        let lasting_options = [options, &["--param-aptpl"]].concat();
        self.change_reservation(device, &lasting_options).or_else(|_| self.change_reservation(device, options))
    }
}

impl ReservationHost for LocalGuestHost {
    fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    fn devices(&self, storage: &ReservedStorage) -> GuestResult<Vec<String>> {
        Ok(devices_of(storage)?)
    }

    fn check_unused(&self, path: &str) -> GuestResult {
        let device = block_device(path)?;
        if device.is_busy() {
            return Err(HostError::DeviceInUse { device: path.to_owned(), holder: device.describe_holders() }.into());
        }
        Ok(())
    }

    fn keys(&self, device: &str) -> GuestResult<BTreeSet<ReservationKey>> {
        Ok(read_keys(device)?)
    }

    fn holder(&self, device: &str) -> GuestResult<Option<ReservationKey>> {
        Ok(parse_keys(&query(device, "--read-reservation")?).pop_first())
    }

    fn send(&self, device: &str, own_key: ReservationKey, request: ReservationRequest) -> GuestResult {
        let own = &format!("--param-rk={own_key}");
        let other = |key: ReservationKey| format!("--param-sark={key}");
        let result = match request {
            ReservationRequest::Register => self.change_registration(device, &["--register-ignore", &other(own_key)]),
            ReservationRequest::Unregister => self.change_registration(device, &["--register", own]),
            ReservationRequest::Preempt(key) => {
                self.change_reservation(device, &["--preempt-abort", RESERVATION_TYPE, own, &other(key)])
            }
            ReservationRequest::Reserve => self.change_reservation(device, &["--reserve", RESERVATION_TYPE, own]),
            ReservationRequest::Clear => self.change_reservation(device, &["--clear", own]),
        };
        Ok(result.inspect_err(|error| tracing::warn!(device, ?request, %error, "failed to change a reservation"))?)
    }

    fn held(&self) -> GuestResult<Option<HeldReservation>> {
        Ok(read_if_exists(self.state_file(HELD_RESERVATION_FILE))?.and_then(|text| serde_json::from_str(&text).ok()))
    }

    fn set_held(&self, held: Option<&HeldReservation>) -> GuestResult {
        match held {
            Some(held) => Ok(self.write_state_file(HELD_RESERVATION_FILE, &serde_json::json!(held).to_string())?),
            None => Ok(remove_if_exists(self.state_file(HELD_RESERVATION_FILE))?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_is_not_a_lost_reservation() {
        let answer = "  PR generation=0x0, there is NO reservation held\n";
        let warning = "Persistent reservation in: transport: Host_status=0x0e [DID_TRANSPORT_DISRUPTED]\n";
        assert!(check_delivered("/dev/sda", answer.to_owned()).is_ok());
        assert!(matches!(
            check_delivered("/dev/sda", format!("{warning}{answer}")),
            Err(HostError::DiskUnreachable(_))
        ));
    }

    #[test]
    fn keys_are_read_from_both_programs() {
        for (output, keys) in [
            (
                "  PR generation=0x4, 3 registered reservation keys follow:\n    0xa1\n    0xa1\n    0xb2\n",
                &[0xa1, 0xb2][..],
            ),
            ("  PR generation=0x4, Reservation follows:\n    Key=0xa1\n    scope: LU_SCOPE\n", &[0xa1]),
            ("  PR generation=0x4, Reservation follows:\n   Key = 0xb2\n  scope = LU_SCOPE\n", &[0xb2]),
            ("  PR generation=0x0, there is NO reservation held\n", &[]),
        ] {
            assert_eq!(parse_keys(output), keys.iter().copied().map(ReservationKey).collect(), "{output}");
        }
    }
}
