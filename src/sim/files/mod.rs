//! Rendered files in the simulated world. Each host has a disk in memory, on which the real `files::Keeper` works.

mod manifests;
#[cfg(test)]
mod tests;

pub use manifests::{add, edit, faults, renew};

use super::check::Invariant;
use super::faults::Fault;
use super::world::{Sim, What};
use crate::world::agents::{Doing, Mode, thing_at};
use hafen_files::memory::{FAILS_CHECK, FAILS_READER, Memory};
use hafen_files::{DIED_ON_TRIAL, Job, Keeper, Laid};
use hafen_model::{ActionKind, AgentRequest, ResourceId, SetId};
use hafen_reconcile::Event;
use hafen_state::FitRecord;
use std::collections::BTreeMap;

/// The files of a host.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    pub memory: Memory,
    pub full_until: u64,
    /// When the steps of `memory` are used up, the machine dies, and not only its daemon.
    pub cuts_power: bool,
    /// What each service read last.
    pub read: BTreeMap<ResourceId, String>,
}

/// The folder of the files of a set.
pub fn folder(set: &SetId) -> String {
    format!("/etc/{}/", set.name())
}

impl Sim {
    /// None: the daemon died during this work.
    fn on_disk<T>(&mut self, host: usize, work: impl FnOnce(&mut Memory) -> T) -> Option<T> {
        let disk = &mut self.hosts[host].disk;
        disk.memory.is_full = disk.full_until > self.now;
        let result = work(&mut disk.memory);
        let (died, cuts_power) = (disk.memory.steps_left.take_if(|left| *left == 0).is_some(), disk.cuts_power);
        if disk.memory.read("/").contains(FAILS_CHECK) {
            self.violated(Invariant::Files, format!("a file that fails its check lies on n{}", host + 1));
        }
        if died {
            let back = self.rng.range(200, 900);
            self.now_happens(if cuts_power {
                Fault::PowerCut { host, back }
            } else {
                Fault::DaemonKilled { host, back }
            });
        }
        (!died).then_some(result)
    }

    pub fn run_job(&mut self, host: usize, life: u64, job: &Job) {
        let Some(done) = self.on_disk(host, |memory| job.run(memory)) else { return };
        self.detail(|| format!("n{} tends {} ({:?}): {:?}", host + 1, job.set, job.usage, done.is));
        let delay = self.rng.range(1, 60);
        self.at(delay, What::Tell { host, life, event: Box::new(Event::FilesDone(done)) });
    }

    /// Does what the runner does before an action. The error: the files could not be put in place.
    pub fn lay_files(&mut self, host: usize, request: &AgentRequest, mode: &mut Mode) -> Result<Option<Laid>, ()> {
        let Some(with) = &request.files else { return Ok(None) };
        let (resource, id) = (&request.instance.resource, SetId::from(&request.instance.resource));
        let runs = self.hosts[host].services.contains_key(&thing_at(&request.instance, &request.definition));
        let reads = request.kind != ActionKind::Start || !runs;
        let laid = self.on_disk(host, |memory| {
            let laid = Keeper::open(memory, id.clone())?.lay(request.kind, request.epoch, with)?;
            let refuses = reads && memory.read(&folder(&id)).contains(FAILS_READER);
            let mut keeper = Keeper::open(memory, id.clone())?;
            if refuses && keeper.fall_back(FAILS_READER)? {
                keeper.lay(request.kind, request.epoch, with)
            } else {
                Ok(laid)
            }
        });
        let laid = laid.ok_or(())?.map_err(drop)?;
        let disk = &mut self.hosts[host].disk;
        let text = disk.memory.read(&folder(&id));
        if reads {
            *mode = if text.contains(FAILS_READER) { Mode::Fails } else { *mode };
            disk.read.insert(resource.clone(), text);
        }
        Ok(Some(laid))
    }

    /// Does what the runner does after an action has succeeded.
    pub fn took_files(&mut self, host: usize, doing: &Doing) {
        let (Some(laid), Some(with)) = (doing.laid, &doing.request.files) else { return };
        let id = SetId::from(&doing.request.instance.resource);
        self.on_disk(host, |memory| Keeper::open(memory, id)?.took_over(laid, with.role));
    }

    /// Ends the faults of all disks, and mends a bad template.
    pub fn heal_files(&mut self) {
        for host in &mut self.hosts {
            (host.disk.full_until, host.disk.memory.steps_left) = (0, None);
        }
        if manifests::is_bad(&self.spec) {
            edit(&mut self.spec, "mended");
            self.push();
        }
    }

    /// Why a disk or a service does not have the files of the target. None: all have them.
    pub fn unsettled_files(&self) -> Option<String> {
        let state = self.newest();
        let spec = state.spec().filter(|spec| manifests::has_templates(spec) && !manifests::is_bad(spec))?;
        // A crash during a trial is blamed on the files, and only an operator or a commit ends that.
        let blames = |record: &FitRecord| record.fit.is == hafen_model::Fitness::Refused(DIED_ON_TRIAL.into());
        if state.fits.values().flat_map(BTreeMap::values).any(blames) {
            return None;
        }
        let waits =
            |is: Option<&_>| matches!(is, Some(hafen_model::Fitness::Waiting(name)) if state.serving(name).is_none());
        if let Some(files) = state.unsettled_files().iter().find(|files| !waits(files.is)) {
            return Some(files.to_string());
        }
        for host in self.hosts.iter().filter(|host| host.up && host.outcast.is_none()) {
            for id in manifests::sets() {
                let (disk, claim) = (&host.disk, state.user_of(&id, &host.name).map(|(_, claim)| claim));
                let Some(wanted) = manifests::expected(spec, state, &id, &host.name) else { continue };
                let read = match id.resource() {
                    None => disk.memory.reacted.get(&id),
                    Some(resource) => claim.filter(|claim| !claim.found).and_then(|_| disk.read.get(resource)),
                };
                let there = disk.memory.read(&folder(&id));
                if there != wanted || read.is_some_and(|read| *read != wanted) {
                    return Some(format!(
                        "{id} on {} is {there:?}, was read as {read:?}, and should be {wanted:?}",
                        host.name
                    ));
                }
            }
        }
        None
    }
}
