//! Keeps one set on one node.
//!
//! A [`Job`] renders and checks the set for all roles, and stores the result. It writes the files only if no service
//! would notice. Otherwise the plan orders an action, around which the runner calls [`Keeper::lay`] and then
//! [`Keeper::took_over`] or [`Keeper::fall_back`]. So a failover renders nothing and checks nothing.

use super::ledger::{Entries, Version};
use super::machine::Step;
use super::survey::digest;
use super::{Changes, Entry, Ledger, Machine, Progress, Reads, Records, Renderer, Sight};
use crate::model::{
    ActionKind, Digest, Epoch, FileSet, FileSets, Fitness, NodeId, OnChange, Places, ResourceId, Role, SetId, WithFiles,
};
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
    /// `hafen cleanup`: put edited files back, and try refused ones again.
    pub cleanup: bool,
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
}

impl Done {
    pub fn unfit(why: String) -> Self {
        Self { is: Fitness::Unfit(why), note: String::new(), follows: BTreeSet::new() }
    }
}

/// The files that a service will have read once its action has succeeded. None: it is unknown.
#[derive(Debug, Clone, Copy)]
pub struct Laid(Option<Digest>);

pub struct Keeper<'a, M> {
    pub(super) machine: &'a mut M,
    pub(super) id: SetId,
    pub(super) ledger: Arc<Ledger>,
    pub(super) progress: Progress,
}

impl Job {
    pub fn run(&self, machine: &mut impl Machine) -> Done {
        let mut keeper = match Keeper::open(machine, self.set.clone()) {
            Ok(keeper) => keeper,
            Err(why) => return Done::unfit(why),
        };
        let mut reads = Reads::default();
        let is = match self.sets.sets.get(&self.set).filter(|set| set.homes.contains_key(&self.node)) {
            Some(set) => keeper.tend(self, set, &mut reads),
            None => keeper.remove(),
        };
        Done { is: is.unwrap_or_else(Fitness::Unfit), note: keeper.ledger.note.clone(), follows: reads.places }
    }
}

impl<'a, M: Machine> Keeper<'a, M> {
    pub fn open(machine: &'a mut M, id: SetId) -> Step<Self> {
        let Records { ledger, progress } = machine.records(&id)?;
        Ok(Self { machine, id, ledger, progress })
    }

    /// Puts the files in place for an action under the claim with this epoch.
    pub fn lay(&mut self, kind: ActionKind, epoch: Option<Epoch>, with: &WithFiles) -> Step<Laid> {
        let starts = kind == ActionKind::Start;
        // A check may pass only now, with the address up or the file system mounted.
        let approved = if starts { self.approve() } else { Ok(()) };
        let ledger = Arc::clone(&self.ledger);
        // A new role brings no new version with it: a failover is no time to try one.
        let present = ledger.former.as_ref().filter(|former| {
            matches!(kind, ActionKind::Promote | ActionKind::Demote) && self.progress.version == Some(digest(former))
        });
        let Some(version) = present.or(ledger.usable()) else {
            return approved.and(Err("its files could not be prepared; `hafen status` says why".into()));
        };
        let agreed = version.roles().any(|files| self.progress.taken == Some(digest(files)));
        self.install(version, with.role)?;
        if starts && self.progress.started != epoch {
            // Only the first try counts: a repeated start may find the service running with other files.
            self.note(|now| (now.started, now.taken, now.promoted) = (epoch, now.laid, None))?;
        }
        let reads = !starts && (agreed || with.reaction.is_some());
        Ok(Laid(if reads { self.progress.laid } else { self.progress.taken }))
    }

    /// The action has succeeded.
    pub fn took_over(&mut self, laid: Laid, role: Role) -> Step {
        let promoted = if role == Role::Promoted { self.invocation()? } else { None };
        self.note(|progress| (progress.taken, progress.promoted) = (laid.0, promoted))
    }

    /// The action has failed; after a start, the service was stopped. True: try once more, with the former files.
    pub fn fall_back(&mut self, why: &str) -> Step<bool> {
        let on_trial = self.ledger.is_on_trial() && self.progress.version == self.ledger.newest.as_ref().map(digest);
        self.note(|progress| progress.started = progress.started.filter(|_| !on_trial))?;
        // If the former files fail too, the new ones are not to blame.
        self.save(|ledger| ledger.refused = on_trial.then(|| ledger.scrub(why.to_owned())))?;
        Ok(on_trial)
    }

    fn invocation(&self) -> Step<Option<String>> {
        let unit = self.ledger.newest.as_ref().and_then(|version| version.unit.as_ref());
        unit.map_or(Ok(None), |unit| self.machine.invocation(unit))
    }

    fn tend(&mut self, job: &Job, set: &FileSet, reads: &mut Reads) -> Step<Fitness> {
        if job.cleanup {
            self.save(|ledger| ledger.refused = None)?;
        }
        let trouble = self.prepare(job, set, reads).unwrap_or_else(|why| Some(Fitness::Unfit(why)));
        let ledger = Arc::clone(&self.ledger);
        let is = match (ledger.usable(), job.usage) {
            (None, _) | (_, Usage::Busy) => Fitness::Deferred,
            (Some(version), Usage::Runs(role)) => self.tend_running(version, role, &set.on_change, job.cleanup)?,
            (Some(version), _) if self.id.resource().is_none() => self.tend_of_node(version, job.cleanup)?,
            (Some(version), _) if !version.below_mount.is_empty() || self.invocation()?.is_some() => Fitness::Deferred,
            (Some(version), usage) => {
                let is = self.renew(version, Role::Started, job.cleanup)?;
                if usage == Usage::Idle {
                    // Whoever starts the service now, it reads these files.
                    self.note(|progress| progress.taken = progress.laid)?;
                }
                is
            }
        };
        let refused = self.ledger.refused.clone().map(Fitness::Refused);
        Ok(if is == Fitness::Outdated { is } else { trouble.or(refused).unwrap_or(is) })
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
        self.save(|ledger| {
            ledger.arrived = arrived.collect();
            ledger.receive(version, in_place);
        })?;
        if unmounted {
            return Ok(Some(Fitness::Deferred));
        }
        match self.approve() {
            Err(why) if is_idle && lacks_address(&job.sets, &self.id, &why) => Ok(Some(Fitness::Deferred)),
            approved => approved.map(|()| None),
        }
    }

    fn render(&self, renderer: &Renderer, set: &FileSet, node: &NodeId, places: &Arc<Places>) -> Step<Version> {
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

    fn approve(&mut self) -> Step {
        let ledger = Arc::clone(&self.ledger);
        let Some(version) = ledger.newest.as_ref().filter(|_| !ledger.checked) else { return Ok(()) };
        if let Some(why) = self.in_the_way(version)? {
            return Err(why);
        }
        self.check(version, &Changes::new())?;
        self.save(|ledger| ledger.checked = true)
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
                _ => Err(why),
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

impl Ledger {
    /// Whether there are former files to return to if the service does not take the newest.
    pub fn is_on_trial(&self) -> bool {
        self.checked && self.refused.is_none() && self.former.is_some()
    }

    fn end_trial(&mut self) {
        if self.is_on_trial() {
            self.former = None;
        }
    }

    fn receive(&mut self, version: Version, in_place: Option<Digest>) {
        if self.newest.as_ref() == Some(&version) {
            return;
        }
        // The former version stays if the service has yet to leave it.
        if self.former.as_ref().is_none_or(|former| in_place != Some(digest(former))) {
            self.former = self.usable().cloned();
        }
        self.checked = self.former.take_if(|former| *former == version).is_some();
        (self.newest, self.refused) = (Some(version), None);
    }
}

/// Whether a check failed only because the address of the service is on another node, as `nginx -t` does.
fn lacks_address(sets: &FileSets, id: &SetId, why: &str) -> bool {
    let address = id.resource().and_then(|resource| sets.services.get(resource)?.address.as_ref());
    address.is_some_and(|address| why.contains(address)) && why.contains("Cannot assign requested address")
}

/// Why a node could not use a set of a commit that is being pushed.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tried {
    pub set: SetId,
    pub why: String,
    /// A file of somebody else lies at one of its paths.
    pub in_the_way: bool,
}

/// Renders and checks sets on a node, and changes nothing. `is_late` ends the work early.
pub fn try_sets(
    machine: &mut impl Machine,
    sets: &Arc<FileSets>,
    node: &NodeId,
    places: &Arc<Places>,
    is_late: impl Fn() -> bool,
) -> Vec<Tried> {
    let (renderer, mut of_node, mut found) = (Renderer::new(sets), Changes::new(), Vec::new());
    let here = sets
        .sets
        .iter()
        .filter(|(_, set)| set.homes.contains_key(node) && set.files().all(|(_, file)| !file.below_mount));
    for (id, set) in here.take_while(|_| !is_late()) {
        let tried = Keeper::open(machine, id.clone()).and_then(|mut keeper| {
            let version = keeper.render(&renderer, set, node, places)?;
            let changes = keeper.changes(&version.first_role)?;
            let in_the_way = keeper.in_the_way(&version)?;
            if in_the_way.is_none() && keeper.ledger.newest.as_ref() != Some(&version) {
                keeper.check(&version, &of_node)?;
            }
            // The files of nodes are written first, so the checks of services may rely on them.
            of_node.extend(changes.into_iter().filter(|_| id.resource().is_none()));
            Ok(in_the_way)
        });
        match tried {
            Ok(Some(why)) => found.push(Tried { set: id.clone(), why, in_the_way: true }),
            Err(why) if !lacks_address(sets, id, &why) => found.push(Tried { set: id.clone(), why, in_the_way: false }),
            Ok(None) | Err(_) => {}
        }
    }
    found
}
