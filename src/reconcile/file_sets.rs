//! Which set of files this node works on next, and what it reports about its sets.
//!
//! One job runs at a time. A set is looked at when its stamp, its claim or a place that it names changes, and now and
//! then for secrets that were renewed and files that were edited.
//!
//! Invariants: a job never runs together with an action that writes the same files; nothing is probed or started before
//! its files, and those of the node, were looked at for the present target; the files that a service needs for its stop
//! stay until its claim has ended.

use crate::node::Tag;
use crate::{Effect, Node};
use hafen_files::{Done, Errand, Job, Usage};
use hafen_model::{
    ActionKind, AgentRef, Definition, Digest, Epoch, Fitness, LogIndex, OnChange, Places, ResourceId, Role, SetId,
    Spec, WithFiles,
};
use hafen_plan::StepKind;
use hafen_state::{ClaimKey, Command, Fit, FitRecord, FitReport, Phase, Voided};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two looks at a set. It grows with the number of sets, so that a node at rest looks at five in a
/// second, and with the time that the last look took.
const PAUSE: Duration = Duration::from_secs(10);
const PAUSE_FOR_EACH: Duration = Duration::from_millis(200);
const PAUSE_TO_WORK: u32 = 10;
/// Files follow a service once it has stayed for `QUIET`, at the latest after `PATIENCE`.
const QUIET: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(5);
/// The commands of many nodes are spread over this time, so that they do not all ask the new primary at once.
const SPREAD: Duration = Duration::from_secs(5);
/// A service must stay up this long with new files. Many start well, and exit when they have read them.
const TRIAL: Duration = Duration::from_secs(3);
/// A start this soon after a failure is the answer to that failure.
const RECOVERY_MS: u64 = 60_000;
/// While sets wait for their first look, reports gather for this long. Each entry of the log costs every node a plan.
const GATHER: Duration = Duration::from_millis(500);
/// Fewer waiting sets than this are done in a moment, so nothing gathers for them.
const MANY: usize = 16;
/// The longest text in a report.
const MAX_TEXT: usize = 600;

#[derive(Debug, Clone, Default)]
pub(super) struct Sets {
    /// The sets that are on this node or belong here, each with its last job.
    all: BTreeMap<SetId, Option<Looked>>,
    running: Option<(SetId, Begun)>,
    /// The state from which `places` and the keys of `all` come.
    seen: LogIndex,
    places: Arc<Places>,
    /// When reports were last proposed.
    reported: Duration,
}

/// What the result of a job depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Basis {
    /// The default: the set is to be removed.
    stamp: Digest,
    usage: Usage,
    /// The epoch of the claim, and its last change.
    claim: Option<(Epoch, LogIndex)>,
    doubted: bool,
}

#[derive(Debug, Clone)]
struct Begun {
    basis: Basis,
    index: LogIndex,
    at: Duration,
    places: Arc<Places>,
    /// The claims on this node.
    claimed: BTreeMap<ResourceId, Epoch>,
}

#[derive(Debug, Clone)]
struct Looked {
    begun: Begun,
    done: Done,
    due: Duration,
    /// When a service that the files name first moved after the job.
    moved: Option<Duration>,
}

impl Sets {
    pub fn found(&mut self, sets: Vec<SetId>) {
        sets.into_iter().for_each(|id| _ = self.all.entry(id).or_default());
    }

    pub fn ended(&mut self, mut done: Done, now: Duration) {
        let Some((id, begun)) = self.running.take() else { return };
        let cut = |text: &mut String| *text = text.chars().take(MAX_TEXT).collect();
        cut(&mut done.note);
        if let Fitness::Unfit(why) | Fitness::Refused(why) = &mut done.is {
            cut(why);
        }
        let pause = PAUSE.max(PAUSE_FOR_EACH * self.all.len() as u32).max((now - begun.at) * PAUSE_TO_WORK);
        let pause = if done.is == Fitness::OnTrial { TRIAL } else { pause };
        self.all.insert(id, Some(Looked { begun, done, due: now + pause, moved: None }));
    }

    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.all.values().flatten().map(|looked| looked.due).filter(|due| *due > now).min()
    }
}

impl Node {
    /// Notes the sets of a new state, and the services that have moved.
    pub(super) fn follow_sets(&mut self) {
        let (sets, state, me) = (&mut self.sets, &self.state, &self.config.node);
        let Some(spec) = state.spec().filter(|spec| !spec.files.is_empty() || !state.fits.is_empty()) else { return };
        if std::mem::replace(&mut sets.seen, state.index) != state.index {
            let wanted = spec.files.sets.iter().filter(|(_, set)| set.homes.contains_key(me)).map(|(id, _)| id);
            let reported = state.fits.iter().filter(|(_, nodes)| nodes.contains_key(me)).map(|(id, _)| id);
            sets.found(wanted.chain(reported).filter(|id| !sets.all.contains_key(id)).cloned().collect());
            sets.places = Arc::new(state.places());
        }
        for (id, looked) in sets.all.iter_mut().filter_map(|(id, looked)| Some((id, looked.as_mut()?))) {
            let before = std::mem::replace(&mut looked.begun.places, Arc::clone(&sets.places));
            let moved = looked.done.follows.iter().any(|name| before.get(name) != sets.places.get(name));
            let Some(set) = moved.then(|| spec.files.sets.get(id)).flatten() else { continue };
            let spreads = id.resource().is_none() && set.on_change != OnChange::Ignore;
            let earlier = set.homes.keys().position(|home| home == me).filter(|_| spreads).unwrap_or(0);
            let latest = *looked.moved.get_or_insert(self.now) + PATIENCE;
            looked.due = latest.min(self.now + QUIET) + SPREAD * earlier as u32 / set.homes.len().max(1) as u32;
            // A service that does not run here is not disturbed, and its start waits for these files.
            if id.resource().is_some() && state.user_of(id, me).is_none_or(|(_, claim)| !claim.is_running()) {
                looked.due = self.now;
            }
        }
    }

    /// None: the set must be left alone now.
    fn basis(&self, id: &SetId) -> Option<Basis> {
        let (state, me) = (&self.state, &self.config.node);
        let spec = state.spec().filter(|spec| !self.is_isolated() && !state.leaves_files_alone(spec, id, me))?;
        let stamp = spec.files.sets.get(id).filter(|set| set.homes.contains_key(me)).map(|set| set.stamp);
        let claim = state.user_of(id, me).map(|(_, claim)| claim);
        let probed = |resource: &ResourceId| {
            let key = hafen_state::ProbeKey { resource: resource.clone(), node: me.clone() };
            state.probes.get(&key).is_some_and(|probe| probe.incarnation.boot == self.config.incarnation.boot)
        };
        let usage = match claim {
            // A service needs its files for its stop.
            Some(_) if stamp.is_none() => return None,
            _ if self.is_about_to_stop(spec, id) => Usage::Busy,
            Some(claim) if claim.phase == Phase::Running && claim.failure.is_none() => Usage::Runs(claim.role),
            Some(_) => Usage::Busy,
            None if stamp.is_none() || id.resource().is_none_or(probed) => Usage::Idle,
            None => Usage::Unknown,
        };
        let refuses =
            |record: &FitRecord| matches!(record.fit.is, Fitness::Refused(_)) && Some(record.fit.stamp) == stamp;
        Some(Basis {
            doubted: usage == Usage::Idle && state.fits.get(id).is_some_and(|nodes| nodes.values().any(refuses)),
            stamp: stamp.unwrap_or_default(),
            usage,
            claim: claim.map(|claim| (claim.epoch, claim.changed_at)),
        })
    }

    /// Whether the service that reads a set is to stop here, and a job would change the set in place before that.
    fn is_about_to_stop(&self, spec: &Spec, id: &SetId) -> bool {
        let Some(set) = spec.files.sets.get(id) else { return false };
        let service = match id.resource() {
            Some(resource) => Some(resource).filter(|_| set.on_change == OnChange::Ignore),
            None => set.service.as_ref(),
        };
        let Some(service) = service.filter(|service| self.state.claim_on(service, &self.config.node).is_some()) else {
            return false;
        };
        let is_meant = |key: &ClaimKey| key.node == self.config.node && key.instance.resource == *service;
        self.graph.steps().any(|step| step.kind == StepKind::Stop && is_meant(&step.key))
    }

    /// Whether the last job of a set has put something off for a claim that has ended since.
    fn is_released(&self, looked: &Looked) -> bool {
        let Some(service) = &looked.done.awaits_stop_of else { return false };
        let epoch = self.state.claim_on(service, &self.config.node).map(|claim| claim.epoch);
        epoch != looked.begun.claimed.get(service).copied()
    }

    /// Whether the last job found that the files of a resource cannot be put in place.
    pub(super) fn has_unfit_files(&self, resource: &ResourceId) -> bool {
        let looked = self.sets.all.get(&resource.into()).and_then(Option::as_ref);
        looked.is_some_and(|looked| matches!(looked.done.is, Fitness::Unfit(_)) || !looked.done.has_files)
    }

    /// Whether a Files document for this resource has never been usable here. It would start with other files.
    fn lacks_files_of_document(&self, resource: &ResourceId) -> bool {
        let Some(spec) = self.state.spec() else { return false };
        let documents = spec.files.read_by(resource).filter(|id| id.resource().is_none());
        let mut jobs = documents.filter_map(|id| self.sets.all.get(id)?.as_ref());
        jobs.any(|looked| !looked.done.has_files && matches!(looked.done.is, Fitness::Unfit(_)))
    }

    /// Whether a step must wait for files.
    pub(super) fn waits_for_files(&self, kind: &StepKind, resource: &ResourceId) -> bool {
        if self.sets.all.is_empty() {
            return false;
        }
        let own = SetId::from(resource);
        let is_unseen = |(id, looked): (&SetId, &Option<Looked>)| {
            let Some(now) = self.basis(id) else { return false };
            let Some(looked) = looked else { return true };
            let was_busy = id.resource().is_none() && looked.begun.basis.usage == Usage::Busy;
            looked.begun.basis.stamp != now.stamp || self.is_released(looked) || was_busy && now.usage != Usage::Busy
        };
        let of_node = self.sets.all.iter().take_while(|(id, _)| id.resource().is_none());
        let unseen = || of_node.chain(self.sets.all.get_key_value(&own)).any(is_unseen);
        let in_work = self.sets.running.as_ref().is_some_and(|(id, _)| *id == own);
        match kind {
            StepKind::Probe | StepKind::MigrateFrom => unseen(),
            StepKind::Start => {
                let looked = self.sets.all.get(&own).and_then(Option::as_ref);
                let is_behind = |Looked { done, moved, .. }: &Looked| {
                    moved.is_some()
                        || done.awaits_stop_of.is_some()
                        || !done.has_files && matches!(done.is, Fitness::Waiting(_))
                };
                let is_behind = looked.is_some_and(is_behind) && self.basis(&own).is_some();
                in_work || unseen() || is_behind || self.lacks_files_of_document(resource)
            }
            StepKind::Promote | StepKind::Demote | StepKind::Reload => in_work,
            StepKind::Stop | StepKind::MigrateTo | StepKind::Fence { .. } | StepKind::Notify { .. } => false,
        }
    }

    /// Reports what has changed, and begins the most urgent job.
    pub(super) fn tend_sets(&mut self) {
        let (mut reports, mut removed, mut jobs) = (Vec::new(), Vec::new(), Vec::new());
        let me = &self.config.node;
        for (id, looked) in &self.sets.all {
            let Some(basis) = self.basis(id) else { continue };
            let record = self.state.fit_record(id, me);
            let known = looked.as_ref().filter(|looked| looked.begun.basis.stamp == basis.stamp);
            let valid = known.filter(|looked| !self.is_released(looked)).filter(|looked| {
                basis.usage == Usage::Busy
                    || looked.begun.basis == basis && record.is_none_or(|record| record.since <= looked.begun.index)
            });
            if let Some(Looked { begun, done, .. }) = valid.filter(|_| basis.usage != Usage::Busy) {
                let epoch = basis.claim.map(|(epoch, _)| epoch);
                let fit = Fit { stamp: basis.stamp, epoch, is: done.is.clone(), note: done.note.clone() };
                if record.is_none() && fit.is == Fitness::Removed {
                    removed.push(id.clone());
                    continue;
                }
                if record.is_none_or(|record| record.voided.is_some() || record.fit != fit) {
                    let incarnation = self.config.incarnation.clone();
                    reports.push(FitReport { set: id.clone(), node: me.clone(), incarnation, began: begun.index, fit });
                }
            }
            let acts = |(key, _): (&ClaimKey, _)| !self.ops.is_free(key) || self.is_proposed(&Tag::Op(key.clone()));
            if valid.is_none_or(|looked| looked.due <= self.now) && !self.state.user_of(id, me).is_some_and(acts) {
                let errand = match (record.and_then(|record| record.voided), valid) {
                    (Some(Voided::Abandoned), _) => Errand::Abandon,
                    (Some(Voided::Cleanup), None) => Errand::Cleanup,
                    (_, Some(last)) if last.done.is == Fitness::OnTrial && last.begun.basis == basis => {
                        Errand::EndTrial
                    }
                    _ => Errand::Look,
                };
                let standby = id
                    .resource()
                    .is_some_and(|name| self.sets.places.get(name).is_none_or(|placed| !placed.nodes.contains(me)));
                jobs.push(((known.is_some(), valid.map(|looked| looked.due), standby), id.clone(), basis, errand));
            }
        }
        removed.iter().for_each(|id| _ = self.sets.all.remove(id));
        let unseen = jobs.iter().filter(|((is_known, ..), ..)| !is_known).count();
        if unseen < MANY || self.now >= self.sets.reported + GATHER {
            self.sets.reported = self.now;
            for report in reports {
                self.propose_once(Tag::Fit(report.set.clone()), Command::Fits(report));
            }
        }
        let next = jobs.into_iter().min_by_key(|(urgency, ..)| *urgency).filter(|_| self.sets.running.is_none());
        let (Some((_, set, basis, errand)), Some(spec)) = (next, self.state.spec()) else { return };
        let (sets, places, node) = (Arc::clone(&spec.files), Arc::clone(&self.sets.places), self.config.node.clone());
        let claims = self.state.claims_on(&node).map(|(key, claim)| (key.instance.resource.clone(), claim.epoch));
        let claims: BTreeMap<ResourceId, Epoch> = claims.collect();
        let claimed = claims.keys().cloned().collect();
        let begun =
            Begun { basis, index: self.state.index, at: self.now, places: Arc::clone(&places), claimed: claims };
        self.sets.running = Some((set.clone(), begun));
        self.effects.push(Effect::Files(Job {
            set,
            sets,
            node,
            places,
            usage: basis.usage,
            errand,
            doubted: basis.doubted,
            claimed,
        }));
    }

    /// What an action that begins now does about files.
    pub(super) fn with_files(&self, key: &ClaimKey, kind: ActionKind, definition: &Definition) -> Option<WithFiles> {
        let resource = &key.instance.resource;
        let (set, claim) = (self.state.spec()?.files.of(resource)?, self.own_claim(key)?);
        let is_unit = matches!(definition.resource.agent, AgentRef::Systemd { .. });
        let same_params = || self.state.reloads.get(key) == Some(&claim.definition);
        let (role, reacts) = match kind {
            ActionKind::Start => (set.roles()[0], false),
            ActionKind::Promote => (Role::Promoted, is_unit),
            ActionKind::Demote => (Role::Unpromoted, is_unit),
            ActionKind::Reload if set.on_change.is_in_place() && same_params() => (claim.role, true),
            _ => return None,
        };
        let rejoins = claim.phase == Phase::Starting && self.state.owes_rejoin(set, resource, &key.node);
        let rejoins = rejoins && !self.state.has_diverged(self.state.spec()?, resource, &key.node);
        let failed_ms =
            self.state.history.get(key).filter(|record| record.fail_count > 0).map(|record| record.last_failure_ms);
        Some(WithFiles {
            died: failed_ms.is_some_and(|at| at + RECOVERY_MS >= self.state.now_ms),
            role,
            reaction: reacts.then(|| set.on_change.clone()),
            rejoin: set.rejoin.clone().filter(|_| rejoins),
        })
    }
}
