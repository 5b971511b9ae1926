//! Live moves: the source's part, and how the target gets ready. The guest goes on at the target by `go_on`.

use super::{Done, Drbd, GLANCE, Libvirt, Move, Question, SETTLE, Stage, Work, require};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::{Guest, Place};
use hafen_model::{DiskId, InstanceId, LogIndex, NodeId};
use hafen_state::Phase;
use std::time::Duration;

impl Work<'_> {
    /// The target of the move that is under way, and the entry that began it. None: no guest may be sent now.
    fn open_move(&self) -> Option<(NodeId, LogIndex)> {
        let (state, instance) = (self.cluster.state(), InstanceId::plain(self.name.clone()));
        let (from, to) = state.migration(&instance).filter(|_| !state.moves_to_old_copy(self.name))?;
        (state.claims[from].phase == Phase::MigratingTo).then(|| (to.node.clone(), state.claims[to].granted_at))
    }

    pub(super) fn send(&self, guest: &Guest, timeout: Duration) -> Done {
        let (to, ticket) = self.open_move().ok_or("the move was given up")?;
        // An earlier daemon may have begun it.
        if self.host.last_move()?.is_none_or(|(last, _)| last != ticket) {
            for (id, _) in guest.disks.iter().filter(|(_, disk)| matches!(disk.place, Place::Folder(_))) {
                self.host.leave_token(&self.volume(id)?, ticket)?;
            }
            self.cluster
                .ask(&to, self.name, Question::Prepare(ticket))
                .flatten()
                .map_err(|why| format!("on {to}: {why}"))?;
            self.host.begin_move(guest, &to, ticket)?;
        }
        let ended = self.await_move(timeout, true).or_else(|why| {
            // It may be too late for this. Then the move counts.
            self.host.libvirt(guest, Libvirt::AbortMove).ok();
            self.await_move(SETTLE, false).ok().filter(Result::is_ok).ok_or(why)
        })?;
        if !planted(Planted::MigratedByMissingProcess) || self.host.runs(guest)? {
            ended?;
        }
        self.until((SETTLE, GLANCE), || Ok(require(!self.host.runs(guest)?, || "its process is still here".into())))?;
        self.close_pairs()
    }

    /// How `virsh` ended. The outer error: why the wait ended before that.
    fn await_move(&self, limit: Duration, while_open: bool) -> Result<Done, String> {
        self.until((limit, GLANCE), || match self.host.last_move()? {
            Some((_, Move::Ended(done))) => Ok(Ok(done)),
            Some(_) if while_open && self.open_move().is_none() => Err("the target or its copy was lost".into()),
            Some(_) => Ok(Err("it did not end in time".into())),
            None => Err("nobody knows how it ended".into()),
        })
    }

    /// Answers another node.
    pub fn answer(&self, question: &Question) -> Done {
        match question {
            Question::Prepare(ticket) => self.prepare(*ticket),
            Question::Shares { disk, token } => self.check_shared(disk, *token),
        }
    }

    fn check_shared(&self, disk: &DiskId, token: LogIndex) -> Done {
        let volume = self.volume(disk)?;
        let sees = self.host.read_token(&volume)? == Some(token);
        require(sees, || format!("the disk {disk} is not {}: is the folder mounted, and shared?", volume.record.place))
    }

    fn prepare(&self, ticket: LogIndex) -> Done {
        let has_arrived = || require(self.cluster.state().index >= ticket, || "it is behind the log".into());
        self.until((SETTLE, GLANCE), || Ok(has_arrived()))?;
        require(self.open_move() == Some((self.node.clone(), ticket)), || "the move was given up".into())?;
        let state = self.cluster.state();
        require(!state.is_hands_off(self.name, self.node), || "it is in maintenance".into())?;
        let guest = state.guest(self.name).ok_or("the guest is unknown")?;
        if self.host.runs(guest)? {
            self.end(guest)?;
        }
        self.host.forget_move()?;
        self.host.make_room(guest, true)?;
        for (id, disk) in &guest.disks {
            match disk.place {
                Place::Folder(_) => self.check_shared(id, ticket)?,
                Place::Rbd(_) => {
                    let found = self.host.find(&self.volume(id)?)?;
                    require(found.is_some_and(|it| it.stage == Some(Stage::Made)), || format!("{id} is not there"))?;
                }
                Place::Volume { .. } => {
                    let replica = self.host.replica(&self.volume(id)?)?;
                    require(replica.is_some_and(|it| it.is_in_sync()), || {
                        format!("the copies of {id} are not in sync")
                    })?;
                }
                Place::Device(_) => {}
            }
        }
        self.host.mark(true)?;
        for id in guest.pairs() {
            let volume = self.volume(id)?;
            self.host.drbd(&volume, Drbd::AllowTwo(true))?;
            self.host.drbd(&volume, Drbd::Promote { force: false })?;
        }
        Ok(())
    }
}
