//! The timers of the lab's watchdogs.
//!
//! A node's `/dev/watchdog` is a plain file, and `watchdog.c` turns each keep-alive into a write. Once the file has
//! been written to, the node is reset if no write follows within the timeout. That is a driver with `nowayout`.

use super::LabState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// As in `watchdog.c`.
const TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the timers until the lab closes.
pub(super) fn start(lab_state: Arc<LabState>) {
    std::thread::spawn(move || {
        // For PID 1 of each boot: the file's time, and when that was first seen.
        let mut last_writes = BTreeMap::<i32, (SystemTime, Instant)>::new();
        while !lab_state.is_closing() {
            for name in lab_state.machines.keys() {
                let node = lab_state.node(name);
                let Some(pid) = node.pid() else { continue };
                let Some(written_at) = last_write(pid) else { continue };
                let last_write = last_writes.entry(pid).or_insert((written_at, Instant::now()));
                if last_write.0 != written_at {
                    *last_write = (written_at, Instant::now());
                } else if last_write.1.elapsed() > TIMEOUT {
                    lab_state.note(&format!("the watchdog resets {name}"));
                    node.power_off();
                    // A PDU may have switched it off meanwhile.
                    if lab_state.pdus.iter().all(|pdu| pdu.is_outlet_on(name)) {
                        node.power_on();
                    }
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    });
}

/// None if the watchdog has not been started.
fn last_write(pid: i32) -> Option<SystemTime> {
    let metadata = std::fs::metadata(format!("/proc/{pid}/root/dev/watchdog")).ok()?;
    if metadata.len() == 0 { None } else { metadata.modified().ok() }
}
