//! Answers the calls of the work on a guest from the simulated world.

use super::drbd::Stored;
use super::libvirt::Request;
use super::tasks::{Job, PATIENCE, Reply, Run};
use crate::check::Invariant;
use crate::world::Sim;
use hafen_guest::{Cluster, Done, Drbd, Found, Host, Libvirt, Move, Question, Replica, Stage, Unheard, Volume};
use hafen_model::spec::guest::{Guest, Image, Size};
use hafen_model::{DiskId, LogIndex, NodeId, ResourceId};
use hafen_state::{Command, DiskCommand, DiskReport, State};
use std::sync::Arc;
use std::time::Duration;

impl Sim {
    fn volume_at(&mut self, host: usize, volume: &Volume) -> &mut Option<Stored> {
        if volume.record.place.is_pair() { &mut self.hypervisor(host).volume } else { &mut self.guests.shared }
    }

    fn known(&self, host: usize) -> Arc<State> {
        Arc::clone(
            &self.states[self.hosts[host].daemon.as_ref().map_or(self.hosts[host].applied, |daemon| daemon.seen)],
        )
    }

    fn check_unmade(&mut self, host: usize, what: &str) {
        if self.newest().disks.values().any(|record| record.made) {
            self.violated(Invariant::Guests, format!("n{} {what} a disk that is made", host + 1));
        }
    }
}

impl Run<'_> {
    /// Waits for the reply to what the task has just sent. None: none came in time, or this run is over.
    fn reply(&self) -> Option<Reply> {
        let end = self.look(|sim| sim.now + PATIENCE).ok()?;
        let came = self.call(|sim| match sim.guests.tasks.get(&self.task)?.reply.clone() {
            _ if sim.now > end => Some(None),
            Some(Reply::Log(Ok(applied))) if applied.index > sim.known(self.host).index => None,
            reply => reply.map(Some),
        });
        came.flatten()
    }

    fn tell(&self, request: Request) -> Done {
        let (done, hangs) =
            self.act(|sim| (sim.tell_libvirt(self.host, request), !sim.hypervisor(self.host).late.is_empty()))?;
        if hangs {
            self.rest(700)?;
        }
        done
    }

    fn change(&self, volume: &Volume, change: impl FnOnce(&mut Stored)) -> Done {
        self.act(|sim| sim.volume_at(self.host, volume).as_mut().map(change).ok_or("it is not there".to_owned()))?
    }
}

impl Cluster for Run<'_> {
    fn state(&self) -> Arc<State> {
        self.look(|sim| sim.known(self.host)).unwrap_or_else(|_| self.newest())
    }

    fn is_isolated(&self) -> bool {
        self.look(|sim| sim.hosts[self.host].daemon.as_ref().is_some_and(|it| it.node.is_isolated())).unwrap_or(true)
    }

    fn report(&self, disk: &DiskId, report: DiskReport) -> Result<(), Unheard> {
        let sent = self.act(|sim| {
            let (node, boot, id) =
                (sim.hosts[self.host].name.clone(), sim.boot_id(self.host), sim.await_log(self.task));
            let command = Command::Disk(DiskCommand::Report { disk: disk.clone(), node, boot, report });
            sim.propose(self.host, 0, id, vec![command], None);
        });
        match sent.ok().and_then(|()| self.reply()) {
            Some(Reply::Log(Ok(applied))) => {
                applied.answers.into_iter().try_for_each(|it| it.map_err(Unheard::Refused))
            }
            Some(Reply::Log(Err(_)) | Reply::Node(_)) | None => Err(Unheard::NoAnswer),
        }
    }

    fn ask(&self, node: &NodeId, _: &ResourceId, question: Question) -> Result<Done, String> {
        self.act(|sim| {
            let other = sim.host_of(node);
            sim.await_log(self.task);
            if sim.linked(self.host, other) && sim.hosts[other].daemon.is_some() {
                sim.begin_task(other, Job::Answer(self.task, question));
            }
        })?;
        match self.reply() {
            Some(Reply::Node(done)) => Ok(done),
            Some(Reply::Log(_)) | None => Err("it does not answer".into()),
        }
    }
}

impl Host for Run<'_> {
    fn now(&self) -> Duration {
        Duration::from_millis(self.look(|sim| sim.now).unwrap_or_default())
    }

    fn pause(&self, time: Duration) -> Done {
        // Nothing in this world changes faster, and each step repeats all earlier calls.
        self.rest((time.as_millis() as u64).max(150))
    }

    fn runs(&self, _: &Guest) -> Result<bool, String> {
        self.look(|sim| sim.hypervisor(self.host).process.is_some())
    }

    fn kill(&self, _: &Guest) -> Done {
        self.act(|sim| sim.set_process(self.host, None))
    }

    fn is_marked(&self) -> Result<bool, String> {
        self.look(|sim| sim.hypervisor(self.host).marked)
    }

    fn mark(&self, marked: bool) -> Done {
        self.act(|sim| sim.hypervisor(self.host).marked = marked)
    }

    fn make_room(&self, _: &Guest, _: bool) -> Done {
        self.tell(Request::Ask)
    }

    fn libvirt(&self, _: &Guest, request: Libvirt<'_>) -> Done {
        match request {
            Libvirt::Create => self.tell(Request::Create),
            Libvirt::Resume => self.tell(Request::Resume),
            Libvirt::Shutdown => self.tell(Request::Shutdown),
            Libvirt::AbortMove => self.tell(Request::AbortMove),
            Libvirt::Resize(..) => self.tell(Request::Ask),
            Libvirt::Undefine => Ok(()),
        }
    }

    fn stands_still(&self, _: &Guest) -> Result<bool, String> {
        self.tell(Request::Ask)?;
        self.look(|sim| sim.hypervisor(self.host).process.map(|it| it.stands_still))?.ok_or("no such domain".into())
    }

    fn begin_move(&self, _: &Guest, to: &NodeId, ticket: LogIndex) -> Done {
        self.act(|sim| sim.begin_transfer(self.host, sim.host_of(to), ticket))?
    }

    fn last_move(&self) -> Result<Option<(LogIndex, Move)>, String> {
        self.look(|sim| sim.hypervisor(self.host).last_move.clone())
    }

    fn forget_move(&self) -> Done {
        self.look(|sim| sim.hypervisor(self.host).last_move = None)
    }

    fn find(&self, volume: &Volume) -> Result<Option<Found>, String> {
        self.look(|sim| {
            let is_mounted = sim.hosts[self.host].hypervisor.unmounted_until <= sim.now;
            sim.volume_at(self.host, volume)
                .filter(|_| is_mounted)
                .map(|it| Found { stage: Some(it.stage), size: it.size })
        })
    }

    fn make(&self, volume: &Volume, size: Size) -> Done {
        self.act(|sim| {
            if !volume.record.place.is_pair() {
                sim.check_unmade(self.host, "makes");
            }
            *sim.volume_at(self.host, volume) = Some(Stored::new(size));
        })
    }

    fn set_stage(&self, volume: &Volume, stage: Stage) -> Done {
        self.change(volume, |stored| stored.stage = stage)
    }

    fn extend(&self, volume: &Volume, size: Size) -> Done {
        self.change(volume, |stored| stored.size = stored.size.max(size))
    }

    fn remove(&self, volume: &Volume) -> Done {
        self.act(|sim| {
            sim.check_unmade(self.host, "removes");
            *sim.volume_at(self.host, volume) = None;
        })
    }

    fn user_of(&self, _: &Volume, _: &[(hafen_model::ResourceId, String)]) -> Option<String> {
        None
    }

    fn fetch(&self, _: &Image) -> Result<Size, String> {
        Ok(Size(1))
    }

    fn fill(&self, _: &Volume, _: &Image, _: &dyn Fn(u8)) -> Done {
        self.rest(300)?;
        self.act(|sim| {
            if sim.guests.boots > 0 {
                sim.violated(Invariant::Guests, format!("n{} fills a disk that a guest has used", self.host + 1));
            }
        })
    }

    fn leave_token(&self, _: &Volume, token: LogIndex) -> Done {
        self.act(|sim| sim.guests.token = Some(token))
    }

    fn read_token(&self, _: &Volume) -> Result<Option<LogIndex>, String> {
        self.look(|sim| sim.guests.token.filter(|_| sim.hosts[self.host].hypervisor.unmounted_until <= sim.now))
    }

    fn replica(&self, _: &Volume) -> Result<Option<Replica>, String> {
        self.look(|sim| sim.replica(self.host))
    }

    fn drbd(&self, _: &Volume, request: Drbd) -> Done {
        self.act(|sim| {
            let done = sim.tell_drbd(self.host, request);
            sim.say(|| format!("n{} tells DRBD {request:?}: {done:?}", self.host + 1));
            done
        })?
    }
}
