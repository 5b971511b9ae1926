//! What the cluster follows: specs that arrive in chunks, the target, the assignment.

use crate::apply::Ctx;
use crate::claims::reload::RELOAD_LEVEL;
use crate::query::definition_of;
use crate::storage::sections::{SECTIONS_LEVEL, Sections};
use crate::{
    AssignChange, Assignment, ClaimKey, EventKind, NodeDocument, OverrideKind, Phase, Refusal, STRICT_LEVEL, State,
    Target, Upload,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Definition, Digest, Incarnation, LogIndex, ResourceId, Revision, SetId, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

/// The maximum size of one chunk of a compressed spec. It keeps entries small.
pub const CHUNK_BYTES: usize = 64 * 1024;
/// This allows 16 MiB of compressed data, a hundred times the manifests of a large cluster.
const MAX_CHUNKS: u32 = 256;
/// How many uploads are kept. A further one replaces the upload whose last chunk is the oldest.
const MAX_UPLOADS: usize = 4;
/// The maximum size of a decompressed spec. Protects against decompression bombs.
const MAX_SPEC_BYTES: u64 = 64 * 1024 * 1024;

/// A target that the cluster is about to follow.
pub(crate) struct Accepted {
    pub revision: Revision,
    pub digest: Digest,
    pub by: String,
    /// The cluster returns to this target because a later one was not good.
    pub returned: bool,
}

/// Serialises a spec for sending: its digest and its compressed chunks.
pub fn spec_to_chunks(spec: &Spec) -> (Digest, Vec<Vec<u8>>) {
    use flate2::{Compression, write::DeflateEncoder};
    use std::io::Write;
    let mut raw = postcard::to_stdvec(spec).expect("plain data always serialises");
    // These go behind the spec, because older programs ignore everything there.
    let sections = Sections::of_spec(spec);
    if !spec.agents.is_empty() || !sections.is_empty() {
        raw = postcard::to_extend(&spec.agents, raw).expect("plain data always serialises");
    }
    if !sections.is_empty() {
        raw = postcard::to_extend(&sections, raw).expect("plain data always serialises");
    }
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
    // Writing to memory cannot fail.
    encoder.write_all(&raw).expect("memory takes everything");
    let packed = encoder.finish().expect("memory takes everything");
    (Digest::of(&raw), packed.chunks(CHUNK_BYTES).map(<[u8]>::to_vec).collect())
}

fn spec_from_chunks(digest: Digest, upload: &Upload) -> Result<Spec, Refusal> {
    let bad = |why: String| Refusal::BadSpec { why };
    let packed: Vec<u8> = upload.chunks.values().flatten().copied().collect();
    let mut raw = Vec::new();
    flate2::read::DeflateDecoder::new(packed.as_slice())
        .take(MAX_SPEC_BYTES)
        .read_to_end(&mut raw)
        .map_err(|error| bad(error.to_string()))?;
    if Digest::of(&raw) != digest {
        return Err(bad("its digest differs".into()));
    }
    let (mut spec, rest): (Spec, _) = postcard::take_from_bytes(&raw).map_err(|error| bad(error.to_string()))?;
    if !rest.is_empty() {
        let (agents, rest) = postcard::take_from_bytes(rest).map_err(|error| bad(error.to_string()))?;
        spec.agents = agents;
        if !rest.is_empty() {
            let sections: Sections = postcard::from_bytes(rest).map_err(|error| bad(error.to_string()))?;
            sections.enter_spec(&mut spec).map_err(|error| bad(error.to_string()))?;
        }
    }
    Ok(spec)
}

impl State {
    pub(crate) fn apply_spec_chunk(
        &mut self,
        ctx: &mut Ctx<'_>,
        digest: Digest,
        number: u32,
        total: u32,
        bytes: &[u8],
    ) -> Result<(), Refusal> {
        if total == 0 || total > MAX_CHUNKS || number >= total || bytes.len() > CHUNK_BYTES {
            return Err(Refusal::TooLarge { what: format!("chunk {number} of {total} of a spec") });
        }
        if self.specs.contains_key(&digest) {
            return Ok(());
        }
        if let Some(upload) = self.uploads.get(&digest) {
            if upload.total != total {
                return Err(Refusal::BadSpec { why: "its chunks disagree about their number".into() });
            }
        } else if self.uploads.len() >= MAX_UPLOADS {
            let oldest = self.uploads.iter().min_by_key(|(_, upload)| upload.touched).map(|(digest, _)| *digest);
            oldest.map(|digest| self.uploads.remove(&digest));
        }
        let upload = self.uploads.entry(digest).or_insert_with(|| Upload {
            total,
            chunks: Default::default(),
            touched: ctx.index,
        });
        upload.touched = ctx.index;
        upload.chunks.insert(number, bytes.to_vec());
        Ok(())
    }

    pub(crate) fn apply_set_target(
        &mut self,
        ctx: &mut Ctx<'_>,
        revision: &Revision,
        parent: Option<&Revision>,
        digest: Digest,
        by: &str,
    ) -> Result<(), Refusal> {
        let current = self.target.as_ref().map(|target| &target.revision);
        if current == Some(revision) {
            // Somebody reset `main` to the commit to which the cluster had returned.
            self.rollout.tip = None;
            return Ok(());
        }
        if current != parent {
            return Err(Refusal::TargetMoved { current: current.cloned() });
        }
        if let Some(suspended) = self.suspended() {
            return Err(Refusal::NotAllowed { why: suspended });
        }
        let spec = match (self.specs.get(&digest), self.uploads.get(&digest)) {
            (Some(spec), _) => Arc::clone(spec),
            (None, Some(upload)) if upload.chunks.len() as u32 == upload.total => {
                let mut spec = spec_from_chunks(digest, upload)?;
                // Nodes with older versions ignore the agents' metadata. Nothing may depend on it before all nodes can
                // read it.
                if self.feature_level < RELOAD_LEVEL {
                    spec.agents.clear();
                }
                Arc::new(spec)
            }
            (None, _) => return Err(Refusal::IncompleteSpec { digest }),
        };
        if let Some(held) = self.rollout.hold_on(&spec) {
            return Err(Refusal::Held { revision: held.revision.clone(), why: held.why.clone() });
        }
        self.check_followable(&spec)?;
        self.uploads.remove(&digest);
        let before = self.target.as_ref().map(|target| target.revision.clone());
        let accepted = Accepted { revision: revision.clone(), digest, by: by.to_owned(), returned: false };
        self.take_target(ctx, accepted, spec);
        ctx.event(EventKind::Target, None, None, format!("following {} ({by})", revision.short()));
        self.note_target(ctx, before.as_ref());
        Ok(())
    }

    /// Refuses a spec that the state could not follow without harm to a guest, or without losing a record.
    pub fn check_followable(&self, next: &Spec) -> Result<(), Refusal> {
        if let Some(why) = self.harm_to_guests(next) {
            return Err(Refusal::NotAllowed { why });
        }
        match self.renames(next) {
            Ok(_) => Ok(()),
            Err(error) => Err(Refusal::NotAllowed { why: error.to_string() }),
        }
    }

    /// Why no new target is accepted. None: changes are not suspended.
    pub fn suspended(&self) -> Option<String> {
        let found = self.overrides.values().find(|o| matches!(o.kind, OverrideKind::Suspend))?;
        let reason = if found.reason.is_empty() { String::new() } else { format!(": {}", found.reason) };
        Some(format!("{} has suspended changes{reason}; `hafen resume` ends that", found.by))
    }

    /// Makes a spec the target.
    pub(crate) fn take_target(&mut self, ctx: &mut Ctx<'_>, accepted: Accepted, spec: Arc<Spec>) {
        let Accepted { revision, digest, by, returned } = accepted;
        self.probe_newly_managed(&spec);
        self.follow_renames(&spec);
        self.remember_readers(&spec);
        self.abandon(ctx, &spec);
        let ailing = self.before_trial();
        let old = self.spec().cloned();
        self.target = Some(Target { revision, spec: digest, accepted_at: ctx.index, accepted_ms: ctx.at_ms, by });
        self.follow(&spec, old.as_deref().unwrap_or(&spec));
        self.follow_disks(ctx, &spec);
        self.refuse_earlier_claims(ctx.index);
        self.begin_trial(ctx, &spec, ailing, returned);
        self.specs.insert(digest, spec);
        self.forget_unreferenced();
    }

    /// Makes the claims that nodes have proposed under the previous target stale. The new one may have other orders.
    fn refuse_earlier_claims(&mut self, index: LogIndex) {
        if self.feature_level < STRICT_LEVEL {
            return;
        }
        for (instance, assignment) in &mut self.assignment {
            if !self.claims.contains_key(&ClaimKey { instance: instance.clone(), node: assignment.to.node.clone() }) {
                assignment.index = index;
            }
        }
    }

    /// Ends the claims on unmanaged resources that the next spec does not have. Their instances go on running. If such a
    /// resource returns to git, every node must probe it before it can start anywhere.
    fn abandon(&mut self, ctx: &mut Ctx<'_>, next: &Spec) {
        let Some(now) = self.spec().cloned().filter(|_| self.feature_level >= SECTIONS_LEVEL) else { return };
        let is_strict = self.feature_level >= STRICT_LEVEL;
        for key in self.abandoned_claims(next) {
            self.claims.remove(&key);
            // It runs on, and people may promote any of its replicas.
            if let Some(primary) = self.primaries.get_mut(&key.instance.resource).filter(|_| is_strict) {
                primary.distrust();
            }
            let is_read = |id: &&SetId| {
                let reader = if is_strict { self.reader_of(&now, id, &key.node) } else { id.resource() };
                reader == Some(&key.instance.resource)
            };
            let read: BTreeSet<SetId> = self.fits.keys().filter(is_read).cloned().collect();
            self.void_fits(crate::Voided::Abandoned, |set, node| read.contains(set) && *node == key.node);
            let text = format!("{key} is left as it is: it was unmanaged, and is not in git any more");
            ctx.event(EventKind::Target, Some(&key.node), Some(&key.instance), text);
        }
    }

    fn abandoned_claims(&self, next: &Spec) -> Vec<ClaimKey> {
        let Some(now) = self.spec().filter(|_| self.feature_level >= SECTIONS_LEVEL) else { return Vec::new() };
        let is_abandoned = |name: &ResourceId| {
            !next.resources.contains_key(name) && now.resources.get(name).is_some_and(|resource| !resource.managed)
        };
        let running = self.claims.iter().filter(|(_, claim)| claim.phase == Phase::Running).map(|(key, _)| key);
        running.filter(|key| is_abandoned(&key.instance.resource)).cloned().collect()
    }

    /// Takes the definitions of resources and the `Node` documents from a spec. `old`: the spec before.
    fn follow(&mut self, spec: &Spec, old: &Spec) {
        let before = std::mem::take(&mut self.current);
        for resource in spec.resources.keys() {
            let Some(definition) = definition_of(spec, resource) else { continue };
            let bytes = postcard::to_stdvec(&definition).expect("plain data always serialises");
            let digest = Digest::of(&bytes);
            self.definitions.entry(digest).or_insert_with(|| Arc::new(definition));
            self.current.insert(resource.clone(), digest);
        }
        self.begin_anew(&before, |resource| !old.has_same_extras(spec, resource));
        self.take_settings();
        self.follow_primaries(spec);
        for (name, node) in &mut self.nodes {
            node.listed = spec.nodes.contains_key(name);
            if let Some(document) = document_of(spec, name) {
                node.document = Some(Arc::new(document));
            }
        }
    }

    /// Forgets the failures of resources whose definition changes: they say nothing about the new definition.
    fn begin_anew(&mut self, before: &BTreeMap<ResourceId, Digest>, extras_differ: impl Fn(&ResourceId) -> bool) {
        if self.feature_level < SECTIONS_LEVEL || planted(Planted::FailuresOutliveChange) {
            return;
        }
        let resource = |digest: &Digest| self.definitions.get(digest).map(|definition| &definition.resource);
        let changed = |(name, now): &(&ResourceId, &Digest)| {
            let old = before.get(*name).and_then(resource);
            old.zip(resource(now)).is_some_and(|(old, new)| !old.is_run_the_same(new) || extras_differ(name))
        };
        let changed: BTreeSet<ResourceId> = self.current.iter().filter(changed).map(|(name, _)| name.clone()).collect();
        self.forget_failures_of(&changed);
    }

    /// Changes claims, failures, overrides and the records of replicas as a push of this spec would. For predictions.
    pub fn foresee_new_beginning(&mut self, next: &Spec) {
        self.follow_renames(next);
        for key in self.abandoned_claims(next) {
            self.claims.remove(&key);
        }
        let Some(old) = self.spec().filter(|_| self.feature_level >= SECTIONS_LEVEL) else { return };
        let failed =
            self.history.iter().filter(|(_, record)| record.fail_count > 0).map(|(key, _)| &key.instance.resource);
        let changed = failed.filter(|name| {
            let both = old.resources.get(*name).zip(next.resources.get(*name));
            both.is_some_and(|(was, is)| !was.is_run_the_same(is) || !old.has_same_extras(next, name))
        });
        self.forget_failures_of(&changed.cloned().collect());
    }

    fn forget_failures_of(&mut self, changed: &BTreeSet<ResourceId>) {
        self.history.retain(|key, _| !changed.contains(&key.instance.resource));
        self.fenced_for_stop.retain(|resource, _| !changed.contains(resource));
        for (_, claim) in self.claims.iter_mut().filter(|(key, _)| changed.contains(&key.instance.resource)) {
            if let Some(failure) = &mut claim.failure {
                failure.blocked = false;
            }
        }
    }

    /// Lets settings that do not concern the agent, such as time-outs and `onFail`, take effect on running instances.
    /// Changed parameters wait for a restart or a reload.
    fn take_settings(&mut self) {
        if self.feature_level < SECTIONS_LEVEL {
            return;
        }
        let kind = |definition: &Definition| {
            definition.clone.as_ref().map(|clone| (clone.promoted_max.is_some(), clone.globally_unique))
        };
        for (key, claim) in self.claims.iter_mut().filter(|(_, claim)| claim.phase != Phase::Reloading) {
            let Some(current) = self.current.get(&key.instance.resource) else { continue };
            let both = self.definitions.get(&claim.definition).zip(self.definitions.get(current));
            if planted(Planted::OldLimitsCount) && both.is_some_and(|(old, new)| old.clone != new.clone) {
                continue;
            }
            if both.is_some_and(|(old, new)| old.resource.is_told_the_same(&new.resource) && kind(old) == kind(new)) {
                claim.definition = *current;
            }
        }
    }

    /// Drops definitions, specs, probes and history that nothing refers to any more.
    pub(crate) fn forget_unreferenced(&mut self) {
        let wanted: Vec<Digest> = self.target.iter().chain(&self.last_good).map(|target| target.spec).collect();
        self.specs.retain(|digest, _| wanted.contains(digest));
        let pinned = self.claims.values().map(|claim| claim.definition).chain(self.reloads.values().copied());
        let replicated = self.primaries.values().filter_map(|primary| primary.definition);
        let used: BTreeSet<Digest> = pinned.chain(replicated).chain(self.current.values().copied()).collect();
        self.definitions.retain(|digest, _| used.contains(digest));
        self.forget_durations();
        let (current, claims) = (&self.current, &self.claims);
        self.probes.retain(|key, _| current.contains_key(&key.resource));
        self.asked_anew.retain(|resource, _| current.contains_key(resource));
        let has_claim = |name: &ResourceId| claims.keys().any(|key| key.instance.resource == *name);
        self.started.retain(|name, _| current.contains_key(name) || has_claim(name));
        self.fenced_for_stop.retain(|name, _| current.contains_key(name) || has_claim(name));
        self.rollout.taken_over.retain(|resource| current.contains_key(resource));
        self.halted.retain(|resource| current.contains_key(resource));
        self.history.retain(|key, _| current.contains_key(&key.instance.resource) || claims.contains_key(key));
    }

    /// Refuses a plan that was made before a node joined: the plan does not know what runs on that node.
    pub(crate) fn check_seen(&self, seen: LogIndex) -> Result<(), Refusal> {
        match self.nodes.values().any(|node| node.joined_at > seen) {
            true => Err(Refusal::StaleObservation),
            false => Ok(()),
        }
    }

    pub(crate) fn apply_assign(
        &mut self,
        ctx: &mut Ctx<'_>,
        leader: &Incarnation,
        changes: &[AssignChange],
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        for change in changes {
            match &change.to {
                None => {
                    if let Some(old) = self.assignment.remove(&change.instance) {
                        let text = format!("{} is to stop on {}", change.instance, old.to.node);
                        ctx.event(EventKind::Assigned, Some(&old.to.node), Some(&change.instance), text);
                    }
                }
                Some(to) => {
                    let moved = self
                        .assignment
                        .get(&change.instance)
                        .is_none_or(|old| old.to.node != to.node || old.to.role != to.role);
                    if moved {
                        let text = format!("{} is to be {} on {}: {}", change.instance, to.role, to.node, to.reason);
                        ctx.event(EventKind::Assigned, Some(&to.node), Some(&change.instance), text);
                        ctx.because(&to.reason);
                    }
                    let since_ms = match self.assignment.get(&change.instance) {
                        Some(old) if !moved => old.since_ms,
                        _ => ctx.at_ms,
                    };
                    let assignment = Assignment { to: to.clone(), index: ctx.index, since_ms };
                    self.assignment.insert(change.instance.clone(), assignment);
                }
            }
        }
        Ok(())
    }
}

/// A `Node` document with its fencing devices. The state keeps it for the node.
pub(crate) fn document_of(spec: &Spec, name: &hafen_model::NodeId) -> Option<NodeDocument> {
    let node = spec.nodes.get(name)?.clone();
    let devices = node
        .fencing
        .iter()
        .flatten()
        .filter_map(|device| Some((device.clone(), spec.devices.get(device)?.clone())))
        .collect();
    Some(NodeDocument { node, devices })
}
