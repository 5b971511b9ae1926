//! The shared disk of a simulated pair. The write and the read of one access happen at different times, so the
//! accesses of the two hosts interleave.

use crate::world::{Sim, SimEvent};
use hafen_heartbeat::slot::{DeviceIdentity, DiskError, DiskReading, SlotWrite};
use hafen_reconcile::{DiskAccessResult, PairEvent};

/// How the shared disk fails for one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskBehavior {
    Fails,
    /// Accesses wait until the fault ends.
    Hangs,
    /// Each step of an access takes up to a second.
    Slow,
    /// The path leads to a copy of the disk.
    Copy,
}

#[derive(Debug, Clone)]
pub enum DiskStep {
    Write(SlotWrite),
    Read,
}

#[derive(Debug, Clone)]
pub struct SimSharedDisk {
    content: DiskReading,
    /// For each host, its fault and until when it lasts.
    faults: [Option<(DiskBehavior, u64)>; 2],
    /// For each host, the copy that it sees during a [`DiskBehavior::Copy`].
    copies: [Option<DiskReading>; 2],
}

impl Default for SimSharedDisk {
    fn default() -> Self {
        let content = DiskReading { device: DeviceIdentity::default(), blocks: [None, None] };
        Self { content, faults: [None; 2], copies: [None, None] }
    }
}

impl SimSharedDisk {
    /// The number of the latest win on the disk.
    pub fn last_win(&self) -> u64 {
        self.content.blocks.iter().flatten().map(|slot| slot.won).max().unwrap_or(0)
    }

    pub fn set_fault(&mut self, host: usize, behavior: DiskBehavior, until_ms: u64) {
        self.faults[host] = Some((behavior, until_ms));
        let device = DeviceIdentity { inode: until_ms, ..DeviceIdentity::default() };
        self.copies[host] = Some(DiskReading { device, ..self.content.clone() });
    }

    /// Zeroes the disk, as an operator does who replaces it.
    pub fn wipe(&mut self) {
        self.content.blocks = [None, None];
    }

    fn behavior(&self, host: usize, now_ms: u64) -> Option<DiskBehavior> {
        self.faults[host].filter(|(_, until_ms)| now_ms < *until_ms).map(|(behavior, _)| behavior)
    }

    fn content_seen_by(&mut self, host: usize, now_ms: u64) -> Result<&mut DiskReading, DiskError> {
        match (self.behavior(host, now_ms), &mut self.copies[host]) {
            (Some(DiskBehavior::Fails), _) => Err(DiskError::Io("Input/output error".into())),
            (Some(DiskBehavior::Copy), Some(copy)) => Ok(copy),
            _ => Ok(&mut self.content),
        }
    }
}

impl Sim {
    pub(super) fn enqueue_disk_step(&mut self, host: usize, daemon_id: u64, step: DiskStep) {
        let behavior = self.pair.as_ref().and_then(|pair| pair.disk.behavior(host, self.now_ms));
        let delay_ms = self.rng.range(1, if behavior == Some(DiskBehavior::Slow) { 1_000 } else { 15 });
        self.enqueue(delay_ms, SimEvent::SharedDiskStep { host, daemon_id, step });
    }

    pub fn run_disk_step(&mut self, host: usize, daemon_id: u64, step: DiskStep) {
        let is_daemon_running = self.hosts[host].daemon.as_ref().is_some_and(|daemon| daemon.id == daemon_id);
        let (Some(pair), true) = (&mut self.pair, is_daemon_running) else { return };
        if pair.disk.behavior(host, self.now_ms) == Some(DiskBehavior::Hangs) {
            self.enqueue(100, SimEvent::SharedDiskStep { host, daemon_id, step });
            return;
        }
        let content = pair.disk.content_seen_by(host, self.now_ms);
        match step {
            DiskStep::Write(write) => {
                if let Ok(content) = content
                    && write.applies_to(content)
                {
                    content.blocks[write.block_index] = Some(write.slot);
                }
                self.enqueue_disk_step(host, daemon_id, DiskStep::Read);
            }
            DiskStep::Read => {
                let result = DiskAccessResult { reading: content.cloned(), tail: self.log_tail(host) };
                self.answer_pair_effect(host, daemon_id, 1, PairEvent::DiskAccessed(Box::new(result)));
            }
        }
    }
}
