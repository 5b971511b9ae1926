//! Renders and checks a set for all roles, and stores the result. A job writes files only if no service would notice;
//! otherwise it reports them as outdated, and the plan orders an action.

use super::ledger::{Entries, Version};
use super::machine::Step;
use super::survey::digest;
use super::{Changes, Entry, Keeper, Ledger, Machine, Reads, Renderer, Sight};
use hafen_model::planted::{Planted, planted};
use hafen_model::{FileSet, FileSets, Fitness, NodeId, OnChange, Places, ResourceId, Role, SetId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Shorter lines of a secret are not hidden in output, because they occur by chance.
const SHORTEST_SECRET: usize = 4;

/// Brings a set on a node up to date. If the node is no home of the set, removes it.
#[derive(Debug, Clone)]
pub struct Job {
    pub set: SetId,
    pub sets: Arc<FileSets>,
    pub node: NodeId,
    pub places: Arc<Places>,
    pub usage: Usage,
    pub errand: Errand,
    /// Another node has refused the newest files.
    pub doubted: bool,
    /// The resources that have a claim on the node.
    pub claimed: BTreeSet<ResourceId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Errand {
    Look,
    /// The service has outlived the trial of its new files.
    EndTrial,
    /// `hafen cleanup`: put edited files back, and try refused ones again.
    Cleanup,
    /// The service runs on without hafen, so its files stay.
    Abandon,
}

/// Whether the service of a set runs on the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// It is stopped, or the set has no service.
    Idle,
    /// No probe has looked yet.
    Unknown,
    Runs(Role),
    /// It starts, stops or changes its role.
    Busy,
}

/// The result of a [`Job`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Done {
    pub is: Fitness,
    /// Something that people should know, or empty.
    pub note: String,
    /// The resources whose place the templates read.
    pub follows: BTreeSet<ResourceId>,
    /// Whether there are files to start with, be they older ones.
    pub has_files: bool,
    /// The job left files as they are, because this resource needs them for its stop.
    pub awaits_stop_of: Option<ResourceId>,
}

impl Done {
    pub fn unfit(why: String) -> Self {
        Self {
            is: Fitness::Unfit(why),
            note: String::new(),
            follows: BTreeSet::new(),
            has_files: false,
            awaits_stop_of: None,
        }
    }
}

impl Job {
    /// Whether a set of this service has this path on the node.
    fn has_file_for(&self, service: &ResourceId, path: &str) -> bool {
        self.sets.sets.iter().any(|(id, set)| {
            id.resource().or(set.service.as_ref()) == Some(service)
                && set.homes.contains_key(&self.node)
                && set.parts.iter().any(|part| part.files.contains_key(path))
        })
    }

    pub fn run(&self, machine: &mut impl Machine) -> Done {
        let mut keeper = match Keeper::open(machine, self.set.clone()) {
            Ok(keeper) => keeper,
            Err(why) => return Done::unfit(why),
        };
        let mut reads = Reads::default();
        let set = self.sets.sets.get(&self.set).filter(|set| set.homes.contains_key(&self.node));
        if let Some(service) = keeper.needed_for_stop(self, set) {
            let has_files = keeper.ledger.usable().is_some();
            let may_stay = self.sets.services.get(&service).is_some_and(|facts| facts.homes.contains(&self.node));
            let (is, note) = if set.is_some() && may_stay {
                // No plan stops a service for the files of another one.
                let why =
                    format!("{service} needs the present ones for its stop; `hafen restart {service}` frees them");
                (Fitness::Unfit(why), String::new())
            } else {
                let note =
                    format!("they change when {service} has stopped here, because its stop may need the present ones");
                (Fitness::Deferred, note)
            };
            return Done { is, note, follows: BTreeSet::new(), has_files, awaits_stop_of: Some(service) };
        }
        let is = keeper.hand_over(&self.sets, &self.node).and_then(|()| match set {
            Some(set) => keeper.tend(self, set, &mut reads),
            None if self.errand == Errand::Abandon => keeper.abandon(),
            None => keeper.remove(),
        });
        let (note, has_files) = (keeper.ledger.note.clone(), keeper.ledger.usable().is_some());
        Done { is: is.unwrap_or_else(Fitness::Unfit), note, follows: reads.places, has_files, awaits_stop_of: None }
    }
}

impl<M: Machine> Keeper<'_, M> {
    /// A service with a claim whose files this job would remove, or would take over from another set.
    fn needed_for_stop(&self, job: &Job, set: Option<&FileSet>) -> Option<ResourceId> {
        let reader = |ledger: &Ledger| ledger.service.clone().filter(|service| job.claimed.contains(service));
        let Some(set) = set else {
            let stays = job.errand == Errand::Abandon || planted(Planted::FilesLeaveEarly);
            // A ledger of an older release does not name its service.
            let named = job.sets.sets.get(&self.id).and_then(|set| set.service.clone());
            let named = named.filter(|service| self.ledger.service.is_none() && job.claimed.contains(service));
            let service = reader(&self.ledger).or(named).filter(|_| !stays)?;
            let is_inherited = self.ledger.in_use().all(|path| job.has_file_for(&service, path));
            return (!is_inherited).then_some(service);
        };
        let own = self.id.resource().or(set.service.as_ref());
        // The service was renamed, and has yet to stop under its previous name.
        if let Some(previous) = reader(&self.ledger).filter(|service| !job.sets.services.contains_key(service)) {
            return Some(previous);
        }
        for other in self.machine.other_ledgers(&self.id) {
            // Between two sets of one service, a file changes as it does within a set.
            let Some(service) = reader(&other).filter(|service| Some(service) != own) else { continue };
            let is_taken = |(path, _): (&String, _)| other.in_use().any(|used| self.is_same_file(used, path));
            if set.files().any(is_taken) {
                return Some(service);
            }
        }
        None
    }

    fn tend(&mut self, job: &Job, set: &FileSet, reads: &mut Reads) -> Step<Fitness> {
        let cleanup = job.errand == Errand::Cleanup;
        if matches!(job.errand, Errand::EndTrial | Errand::Cleanup) {
            self.note(|progress| progress.trying = false)?;
        }
        if cleanup {
            self.save(|ledger| ledger.refused = None)?;
        }
        let trouble = self.prepare(job, set, reads).unwrap_or_else(|why| Some(Fitness::Unfit(why)));
        let ledger = Arc::clone(&self.ledger);
        let is = match (ledger.usable(), job.usage) {
            (None, _) | (_, Usage::Busy) => Fitness::Deferred,
            (Some(version), Usage::Runs(role)) => self.tend_running(version, role, &set.on_change, cleanup)?,
            (Some(version), _) if self.id.resource().is_none() => self.tend_of_node(version, cleanup)?,
            (Some(version), _) if !version.below_mount.is_empty() || self.invocation()?.is_some() => Fitness::Deferred,
            // A service that runs here already may be found only with the files that it was started with.
            (Some(version), Usage::Unknown) if self.replaces_a_file(version)? => Fitness::Deferred,
            (Some(version), usage) => {
                let is = self.renew(version, Role::Started, cleanup)?;
                if usage == Usage::Idle {
                    // Whoever starts the service now, it reads these files.
                    self.note(|progress| progress.taken = progress.laid)?;
                }
                is
            }
        };
        let refused = self.ledger.refused.clone().map(Fitness::Refused);
        Ok(if matches!(is, Fitness::Outdated | Fitness::OnTrial) { is } else { trouble.or(refused).unwrap_or(is) })
    }

    fn replaces_a_file(&self, version: &Version) -> Step<bool> {
        for path in self.changes(version.of(Role::Started))?.keys() {
            if self.machine.look(path)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Renders, stores and checks the newest version. Returns why it cannot be used yet.
    fn prepare(&mut self, job: &Job, set: &FileSet, reads: &mut Reads) -> Step<Option<Fitness>> {
        let mut places = Arc::clone(&job.places);
        // While a service moves, the files keep naming its last node.
        for (resource, node) in &self.ledger.arrived {
            if places.get(resource).is_none_or(|placed| placed.node.is_none()) {
                Arc::make_mut(&mut places).entry(resource.clone()).or_default().node = Some(node.clone());
            }
        }
        let renderer = Renderer::new(&job.sets);
        let version = self.render(&renderer, set, &job.node, &places);
        *reads = renderer.take_reads();
        if let (Err(_), Some(absent)) = (&version, &reads.absent) {
            return Ok(Some(Fitness::Waiting(absent.clone())));
        }
        let arrived = reads.places.iter().filter_map(|name| Some((name.clone(), places.get(name)?.node.clone()?)));
        let (version, in_place) = (version?, self.progress.version);
        let is_idle = matches!(job.usage, Usage::Idle | Usage::Unknown);
        let unmounted = is_idle && !version.below_mount.is_empty();
        if self.ledger.newest.is_none() && !unmounted {
            self.recognise(&version)?;
        }
        let service = self.id.resource().or(set.service.as_ref()).cloned();
        self.save(|ledger| {
            ledger.arrived = arrived.collect();
            ledger.receive(version, set.stamp, in_place);
            ledger.doubted |= job.doubted;
            ledger.service = service;
        })?;
        if unmounted {
            return Ok(Some(Fitness::Deferred));
        }
        match self.approve() {
            Err(why) if is_idle && lacks_address(&job.sets, &self.id, &why) => Ok(Some(Fitness::Deferred)),
            approved => approved.map(|()| None),
        }
    }

    pub(super) fn render(
        &self,
        renderer: &Renderer,
        set: &FileSet,
        node: &NodeId,
        places: &Arc<Places>,
    ) -> Step<Version> {
        let secrets: Vec<_> = set.parts.iter().map(|part| self.machine.open(&part.secrets)).collect::<Step<_>>()?;
        let lines = secrets.iter().flat_map(|part| part.values()).flat_map(|secret| secret.lines());
        let mut version = Version {
            checks: set.parts.iter().filter_map(|part| part.check.clone()).collect(),
            on_change: set.on_change.clone(),
            unit: set.unit.clone(),
            adopted: set.files().filter(|(_, file)| file.adopt).map(|(path, _)| path.clone()).collect(),
            below_mount: set.files().filter(|(_, file)| file.below_mount).map(|(path, _)| path.clone()).collect(),
            secrets: lines.filter(|line| line.len() >= SHORTEST_SECRET).map(str::to_owned).collect(),
            ..Version::default()
        };
        version.secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        for &role in set.roles() {
            let rendered = renderer.render(&self.id, Sight { node, role, places, secrets: &secrets });
            let mut files = Entries::new();
            for (path, file) in rendered.map_err(|fault| version.scrub(fault.to_string()))? {
                let (owner, group) = self.machine.ids(file.owner.as_deref(), file.group.as_deref())?;
                files.insert(path, Entry { bytes: file.text.into(), is_link: false, owner, group, mode: file.mode });
            }
            if role == Role::Promoted { version.promoted = Some(files) } else { version.first_role = files }
        }
        Ok(version)
    }

    /// A service that runs with the same files already needs no restart, and has the role that they say.
    fn recognise(&mut self, version: &Version) -> Step {
        for files in version.roles() {
            if self.changes(files)?.is_empty() {
                let unit = version.unit.as_ref().filter(|_| *files != version.first_role);
                let promoted = unit.map_or(Ok(None), |unit| self.machine.invocation(unit))?;
                self.note(|progress| (progress.taken, progress.promoted) = (Some(digest(files)), promoted))?;
            }
        }
        Ok(())
    }

    pub(super) fn approve(&mut self) -> Step {
        let ledger = Arc::clone(&self.ledger);
        let Some(version) = ledger.newest.as_ref().filter(|_| !ledger.checked) else { return Ok(()) };
        if let Some(why) = self.in_the_way(version)? {
            return Err(why);
        }
        self.check(version, &Changes::new())?;
        self.save(Ledger::pass_check)
    }

    /// Installs files, unless that would only undo an edit by hand.
    fn renew(&mut self, version: &Version, role: Role, cleanup: bool) -> Step<Fitness> {
        let files = version.of(role);
        if self.progress.laid == Some(digest(files)) && !cleanup {
            for (path, entry) in files {
                if self.machine.look(path)?.is_some_and(|there| there != *entry) {
                    return Ok(Fitness::Edited(path.clone()));
                }
            }
        }
        self.install(version, role).map(|()| Fitness::Ready)
    }

    fn tend_running(&mut self, version: &Version, role: Role, on_change: &OnChange, cleanup: bool) -> Step<Fitness> {
        let wanted = Some(digest(version.of(role)));
        let has_them = self.progress.taken == wanted;
        if !has_them && *on_change != OnChange::Ignore {
            return self.rehearse(version, role).map(|()| Fitness::Outdated);
        }
        let is = self.renew(version, role, cleanup)?;
        if self.progress.taken != wanted && on_change.is_in_place() {
            return Ok(Fitness::Outdated);
        }
        if has_them {
            // A file that was put back is no reason for a restart.
            self.note(|progress| progress.taken = wanted)?;
            if self.progress.trying {
                return Ok(Fitness::OnTrial);
            }
            if role != Role::Unpromoted
                || self.ledger.former.as_ref().is_some_and(|former| former.promoted == version.promoted)
            {
                self.save(Ledger::end_trial)?;
            }
        }
        Ok(is)
    }

    fn tend_of_node(&mut self, version: &Version, cleanup: bool) -> Step<Fitness> {
        let is = self.renew(version, Role::Started, cleanup)?;
        match self.react(&version.on_change) {
            Ok(()) => self.save(Ledger::end_trial).map(|()| is),
            Err(why) => match (self.fall_back(&why)?, self.ledger.former.clone()) {
                (true, Some(former)) => self.tend_of_node(&former, false),
                // The files are not to blame. From now on only the command is tried again.
                _ => self.save(Ledger::end_trial).and(Err(why)),
            },
        }
    }

    fn react(&mut self, on_change: &OnChange) -> Step {
        if let (OnChange::Command(command), true) = (on_change, self.progress.taken != self.progress.laid) {
            let reacted = self.machine.react(&self.id, command);
            reacted.map_err(|why| self.ledger.scrub(format!("`{}` fails: {why}", command[0])))?;
        }
        self.note(|progress| progress.taken = progress.laid)
    }

    fn abandon(&mut self) -> Step<Fitness> {
        let mut notes = vec!["the files stay, because their service runs on".to_owned()];
        for (path, original) in self.ledger.held.iter().filter_map(|(path, held)| Some((path, held.original.as_ref()?)))
        {
            notes.push(format!("what {path} replaced is kept as {}", self.machine.keep(path, original)?));
        }
        Arc::make_mut(&mut self.ledger).note = notes.join("; ");
        self.machine.save(&self.id, None).map(|()| Fitness::Removed)
    }

    fn remove(&mut self) -> Step<Fitness> {
        if self.invocation()?.is_some() {
            return Ok(Fitness::Deferred);
        }
        let ledger = Arc::clone(&self.ledger);
        self.install(&Version::default(), Role::Started)?;
        // The command may need the files that are gone now, so its failure is only told.
        if let Some(version) = ledger.usable().filter(|_| self.id.resource().is_none())
            && let Err(why) = self.react(&version.on_change)
        {
            let note = &mut Arc::make_mut(&mut self.ledger).note;
            *note = format!("{note}; after the removal {why}").trim_start_matches("; ").to_owned();
        }
        self.machine.save(&self.id, None).map(|()| Fitness::Removed)
    }
}

/// Whether a check failed only because the address of the service is on another node, as `nginx -t` does.
pub(super) fn lacks_address(sets: &FileSets, id: &SetId, why: &str) -> bool {
    let address = id.resource().and_then(|resource| sets.services.get(resource)?.address.as_ref());
    address.is_some_and(|address| why.contains(address)) && why.contains("Cannot assign requested address")
}
