//! libvirt on a simulated host: it hangs and acts late, and a move can end differently at its two ends.

use crate::world::Sim;
use hafen_guest::{Done, Move};
use hafen_model::LogIndex;
use hafen_model::planted::{Planted, planted};

#[derive(Debug, Clone, Copy)]
pub(super) struct Process {
    pub stands_still: bool,
    pub has_run: bool,
    /// The last write that its memory knows of. None: it has yet to boot.
    pub remembers: Option<u64>,
    /// Its memory is still arriving.
    pub arrives: bool,
    pub ends_at: Option<u64>,
}

const NEW: Process = Process { stands_still: true, has_run: false, remembers: None, arrives: false, ends_at: None };

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Create,
    Resume,
    Shutdown,
    AbortMove,
    Ask,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    to: usize,
    boot: u64,
    ends_at: u64,
    /// The target has everything, and the source has not heard that.
    is_lost: bool,
}

impl Sim {
    pub(super) fn tell_libvirt(&mut self, host: usize, request: Request) -> Done {
        if self.hosts[host].hypervisor.hangs_until > self.now {
            self.hypervisor(host).late.push(request);
            return Err("libvirt does not answer".into());
        }
        let process = self.hypervisor(host).process;
        match (request, process) {
            (Request::Ask, _) => {}
            (Request::Create, None) if self.readable(host).is_some() => self.set_process(host, Some(NEW)),
            (Request::Resume, Some(it)) if it.stands_still && !it.arrives => self.goes_on(host),
            (Request::Shutdown, Some(it)) if !it.stands_still => {
                let ends_at = it.ends_at.or(Some(self.now + self.rng.range(50, 2_500)));
                self.set_process(host, Some(Process { ends_at, ..it }));
            }
            (Request::AbortMove, _) if self.hypervisor(host).transfer.is_some() => self.end_transfer(host, false),
            _ => return Err(format!("libvirt refuses {request:?}")),
        }
        Ok(())
    }

    pub(super) fn begin_transfer(&mut self, host: usize, to: usize, ticket: LogIndex) -> Done {
        if self.hypervisor(host).transfer.is_some() {
            return Err("the last move has not ended".into());
        }
        let (boot, ends_at) = (self.hosts[to].boot, self.now + self.rng.range(100, 1_200));
        let transfer = Transfer { to, boot, ends_at, is_lost: false };
        let begins = self.is_open(host, transfer) && self.hypervisor(to).process.is_none();
        if begins {
            self.set_process(to, Some(Process { arrives: true, ..NEW }));
        }
        let state = if begins { Move::Running } else { Move::Ended(Err("the target refuses".into())) };
        let here = self.hypervisor(host);
        (here.last_move, here.transfer) = (Some((ticket, state)), begins.then_some(transfer));
        Ok(())
    }

    fn is_open(&self, host: usize, Transfer { to, boot, .. }: Transfer) -> bool {
        let is_there = self.hosts[to].up && self.hosts[to].boot == boot && self.hosts[to].paused_until <= self.now;
        is_there && self.linked(host, to) && self.linked(to, host) && self.readable(to).is_some()
    }

    pub(super) fn tick_libvirt(&mut self, host: usize) {
        if self.hypervisor(host).process.is_some_and(|it| it.ends_at.is_some_and(|at| at <= self.now)) {
            self.set_process(host, None);
        }
        if self.hosts[host].hypervisor.hangs_until > self.now {
            return;
        }
        for request in std::mem::take(&mut self.hypervisor(host).late) {
            self.tell_libvirt(host, request).ok();
        }
        let Some(transfer) = self.hypervisor(host).transfer else { return };
        let arrives = self.hypervisor(transfer.to).process.is_some_and(|it| it.arrives);
        let source = self.hypervisor(host).process;
        if transfer.ends_at > self.now {
            return;
        }
        let Some(source) = source.filter(|_| arrives && self.is_open(host, transfer)) else {
            return self.end_transfer(host, false);
        };
        self.set_process(transfer.to, Some(Process { remembers: source.remembers, ..NEW }));
        if std::mem::take(&mut self.guests.loses_answers) {
            // The source gives up after a while, and lets its guest go on.
            let ends_at = self.now + self.rng.range(200, 1_000);
            self.hypervisor(host).transfer = Some(Transfer { ends_at, is_lost: true, ..transfer });
            self.set_process(host, Some(Process { stands_still: true, ..source }));
        } else {
            self.end_transfer(host, true);
        }
        if planted(Planted::ResumedEarly) {
            self.goes_on(transfer.to);
        }
    }

    fn end_transfer(&mut self, host: usize, well: bool) {
        let Some(transfer) = self.hypervisor(host).transfer.take() else { return };
        if well {
            self.stats.migrations += 1;
            self.set_process(host, None);
        } else if transfer.is_lost && self.rng.one_in(3) {
            self.say(|| format!("the guest goes on on n{}, writes, and crashes", host + 1));
            self.goes_on(host);
            self.write(host);
            self.set_process(host, None);
        } else if transfer.is_lost && self.rng.one_in(2) {
            self.goes_on(host);
        }
        if let Some((_, state @ Move::Running)) = &mut self.hypervisor(host).last_move {
            *state = Move::Ended(if well { Ok(()) } else { Err("the transfer failed".into()) });
        }
    }
}
