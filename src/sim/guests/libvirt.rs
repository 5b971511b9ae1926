//! Simulates libvirt on a host. It can hang and carry out requests late, and the two ends of a migration can see
//! different outcomes.

use super::SimHostError;
use crate::check::Invariant;
use crate::world::Sim;
use hafen_guest::{GuestResult, MigrationError, MigrationProgress};
use hafen_model::LogIndex;
use hafen_model::planted::{Planted, planted};

#[derive(Debug, Clone, Copy)]
pub(super) struct SimulatedQemu {
    pub is_paused: bool,
    pub has_been_resumed: bool,
    /// The sequence number of the last disk write that the guest remembers in its memory. `None` if the guest has not
    /// booted yet.
    pub last_write_known_to_guest: Option<u64>,
    /// Whether this process is the destination of a migration and is still receiving the guest's memory.
    pub is_incoming_migration: bool,
    /// The time at which the process exits, if the guest is shutting down.
    pub ends_at_ms: Option<u64>,
    /// When its last backup job ends. None if it has had none, or that was aborted.
    pub backup_ends_at_ms: Option<u64>,
}

pub(super) const NEW_QEMU_PROCESS: SimulatedQemu = SimulatedQemu {
    is_paused: true,
    has_been_resumed: false,
    last_write_known_to_guest: None,
    is_incoming_migration: false,
    ends_at_ms: None,
    backup_ends_at_ms: None,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SimLibvirtRequest {
    Create,
    Resume,
    Shutdown,
    AbortMove,
    /// Any query that changes nothing.
    Query,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryTransfer {
    destination_host: usize,
    destination_boot: u64,
    ends_at_ms: u64,
    /// Whether the destination has received all memory, but its acknowledgement did not reach the source.
    is_ack_lost: bool,
}

impl Sim {
    pub(super) fn run_libvirt_request(&mut self, host: usize, request: SimLibvirtRequest) -> GuestResult {
        if self.hosts[host].hypervisor.libvirt_hangs_until_ms > self.now_ms {
            self.hypervisor_mut(host).delayed_libvirt_requests.push(request);
            return Err(SimHostError::LibvirtHangs.into());
        }
        let process = self.hypervisor_mut(host).qemu_process;
        match (request, process) {
            (SimLibvirtRequest::Query, _) => {}
            (SimLibvirtRequest::Create, None)
                if self.newest_readable_write(host).is_some() && self.guests.stale_lock_until_ms <= self.now_ms =>
            {
                self.guests.backups.is_guest_frozen = false;
                self.set_qemu_process(host, Some(NEW_QEMU_PROCESS))
            }
            (SimLibvirtRequest::Resume, Some(qemu)) if qemu.is_paused && !qemu.is_incoming_migration => {
                self.resume_guest(host)
            }
            (SimLibvirtRequest::Shutdown, Some(qemu)) if !qemu.is_paused => {
                let ends_at_ms = qemu.ends_at_ms.or(Some(self.now_ms + self.rng.range(50, 2_500)));
                self.set_qemu_process(host, Some(SimulatedQemu { ends_at_ms, ..qemu }));
            }
            (SimLibvirtRequest::AbortMove, _) if self.hypervisor_mut(host).memory_transfer.is_some() => {
                self.end_memory_transfer(host, false)
            }
            _ => return Err(SimHostError::LibvirtRefuses(request).into()),
        }
        Ok(())
    }

    /// Starts to send the guest's memory to another host.
    pub(super) fn begin_memory_transfer(
        &mut self,
        host: usize,
        destination_host: usize,
        migration_id: LogIndex,
    ) -> GuestResult {
        if self.hypervisor_mut(host).memory_transfer.is_some() {
            return Err(MigrationError::PreviousMigrationStillRuns.into());
        }
        if self.is_backup_job_running(host) {
            self.report_violation(Invariant::Guests, format!("n{} migrates the guest during a backup", host + 1));
        }
        let transfer = MemoryTransfer {
            destination_host,
            destination_boot: self.hosts[destination_host].boot_count,
            ends_at_ms: self.now_ms + self.rng.range(100, 1_200),
            is_ack_lost: false,
        };
        let progress = if self.can_transfer_memory(host, transfer)
            && self.hypervisor_mut(destination_host).qemu_process.is_none()
        {
            self.set_qemu_process(
                destination_host,
                Some(SimulatedQemu { is_incoming_migration: true, ..NEW_QEMU_PROCESS }),
            );
            self.hypervisor_mut(host).memory_transfer = Some(transfer);
            MigrationProgress::Running
        } else {
            MigrationProgress::Ended(Err(SimHostError::TargetRefuses.into()))
        };
        self.hypervisor_mut(host).last_migration_progress = Some((migration_id, progress));
        Ok(())
    }

    fn can_transfer_memory(&self, host: usize, transfer: MemoryTransfer) -> bool {
        let destination_host = transfer.destination_host;
        let destination_machine = &self.hosts[destination_host];
        let is_destination_up = destination_machine.is_up
            && destination_machine.boot_count == transfer.destination_boot
            && destination_machine.machine_paused_until_ms <= self.now_ms;
        is_destination_up
            && self.can_reach(host, destination_host)
            && self.can_reach(destination_host, host)
            && self.newest_readable_write(destination_host).is_some()
    }

    /// Advances libvirt on a host by one tick. It ends a QEMU process whose guest has shut down, carries out delayed
    /// requests, and completes a migration that is due.
    pub(super) fn tick_libvirt(&mut self, host: usize) {
        if self
            .hypervisor_mut(host)
            .qemu_process
            .is_some_and(|qemu| qemu.ends_at_ms.is_some_and(|at| at <= self.now_ms))
        {
            self.set_qemu_process(host, None);
        }
        if self.hosts[host].hypervisor.libvirt_hangs_until_ms > self.now_ms {
            return;
        }
        for request in std::mem::take(&mut self.hypervisor_mut(host).delayed_libvirt_requests) {
            self.run_libvirt_request(host, request).ok();
        }
        let Some(transfer) = self.hypervisor_mut(host).memory_transfer else { return };
        let is_incoming_migration =
            self.hypervisor_mut(transfer.destination_host).qemu_process.is_some_and(|qemu| qemu.is_incoming_migration);
        let source_process = self.hypervisor_mut(host).qemu_process;
        if transfer.ends_at_ms > self.now_ms {
            return;
        }
        let source_process = match source_process {
            Some(source_process) if is_incoming_migration && self.can_transfer_memory(host, transfer) => source_process,
            Some(_) | None => return self.end_memory_transfer(host, false),
        };
        self.set_qemu_process(
            transfer.destination_host,
            Some(SimulatedQemu {
                last_write_known_to_guest: source_process.last_write_known_to_guest,
                ..NEW_QEMU_PROCESS
            }),
        );
        if std::mem::take(&mut self.guests.loses_next_migration_ack) {
            // The source gives up after a while, and resumes its guest.
            let ends_at_ms = self.now_ms + self.rng.range(200, 1_000);
            self.hypervisor_mut(host).memory_transfer =
                Some(MemoryTransfer { ends_at_ms, is_ack_lost: true, ..transfer });
            self.set_qemu_process(host, Some(SimulatedQemu { is_paused: true, ..source_process }));
        } else {
            self.end_memory_transfer(host, true);
        }
        if planted(Planted::GuestResumedEarly) {
            self.resume_guest(transfer.destination_host);
        }
    }

    fn end_memory_transfer(&mut self, host: usize, has_succeeded: bool) {
        let Some(transfer) = self.hypervisor_mut(host).memory_transfer.take() else { return };
        if has_succeeded {
            self.stats.migration_count += 1;
            self.set_qemu_process(host, None);
        } else if transfer.is_ack_lost && self.rng.one_in(3) {
            self.trace_step(|| format!("the guest goes on on n{}, writes, and crashes", host + 1));
            self.resume_guest(host);
            self.write_from_guest(host);
            self.set_qemu_process(host, None);
        } else if transfer.is_ack_lost && self.rng.one_in(2) {
            self.resume_guest(host);
        }
        if let Some((_, state @ MigrationProgress::Running)) = &mut self.hypervisor_mut(host).last_migration_progress {
            *state =
                MigrationProgress::Ended(if has_succeeded { Ok(()) } else { Err(SimHostError::TransferFailed.into()) });
        }
    }
}
