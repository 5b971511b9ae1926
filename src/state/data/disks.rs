//! The disks of guests: which are made, which are kept, and which copy of a pair is behind.
//!
//! Invariants:
//! - a disk is filled only until it is `made`, and its record ends only after an operator has destroyed it;
//! - before a node acknowledges a write that the other copy lacks, that copy is noted as behind. A node whose own copy
//!   is behind cannot note that, so one copy has all acknowledged writes;
//! - only the other node ends a note, and it names the note, because its DRBD is the first to know of a lost link.

use crate::apply::ApplyContext;
use crate::{EventKind, Membership, Refusal, STRICT_LEVEL, State};
use hafen_model::spec::guest::{DiskLocation, SizeMib};
use hafen_model::{BootId, DiskId, InstanceId, LogIndex, NodeId, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A node's words about a disk are cut to this many characters.
const MAX_ERROR_CHARS: usize = 300;

/// A disk that hafen makes. Stored as JSON, so a new field needs only a default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRecord {
    /// The guest that uses it, or used it last.
    pub guest: ResourceId,
    pub place: DiskLocation,
    /// Of a pair: its port, which is also its minor number.
    pub port: u16,
    /// None: no node has begun to make the disk.
    pub size: Option<SizeMib>,
    #[serde(rename = "made")]
    pub created: bool,
    /// How far the image is written, in percent.
    #[serde(rename = "filled")]
    pub filled_percent: u8,
    /// An operator has said that what lies at its place is this disk.
    pub adopted: bool,
    /// Since when no document names it.
    #[serde(rename = "kept_since_ms")]
    pub orphaned_since_ms: Option<u64>,
    /// The nodes that have yet to destroy it.
    #[serde(rename = "doomed")]
    pub destroy_pending_on: BTreeSet<NodeId>,
    pub last_node: Option<NodeId>,
    pub behind: BTreeMap<NodeId, BehindNote>,
    pub copies: BTreeMap<NodeId, DiskReplicaRecord>,
    pub changed_at: LogIndex,
}

/// The note that a copy may lack acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BehindNote {
    #[serde(rename = "note")]
    pub noted_at: LogIndex,
    pub since_ms: u64,
    /// The node may have been restored from a backup. DRBD would not notice, so the copy is made anew.
    pub doubted: bool,
    /// No node that wrote to the other copy has made this note, so it does not prove that the other copy is current.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unproven: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReplicaRecord {
    pub boot: BootId,
    #[serde(rename = "is")]
    pub state: DiskReplicaState,
    /// What the node could not do. Empty: nothing.
    #[serde(rename = "trouble")]
    pub error: String,
}

/// What a node's DRBD says about its own copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskReplicaState {
    Current,
    /// Whole, but not compared with the other copy.
    Unsure,
    /// A mixture of old and new blocks, until a sync ends.
    Partial,
    /// Not attached, or no copy of a pair.
    Down,
}

/// Why no guest may start from a replica of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnusableReason {
    Behind,
    WaitsForPeer,
    NotSynced,
    Down,
}

impl UnusableReason {
    /// The end of a sentence whose subject is the replica.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Behind => "is behind",
            Self::WaitsForPeer => "waits for the other one, which may be newer",
            Self::NotSynced => "is not synced yet",
            Self::Down => "is down",
        }
    }
}

impl std::fmt::Display for UnusableReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCommand {
    Report { disk: DiskId, node: NodeId, boot: BootId, report: DiskReport },
    Order { disk: DiskId, by: String, order: DiskDecision },
}

impl DiskCommand {
    /// The first format of stored bytes that can hold this command.
    pub(crate) fn required_format(&self) -> u8 {
        match self {
            Self::Report { report, .. } => match report {
                DiskReport::Fills { .. }
                | DiskReport::Made(_)
                | DiskReport::Copy { .. }
                | DiskReport::Behind(_)
                | DiskReport::CaughtUp { .. }
                | DiskReport::Wipes { .. }
                | DiskReport::Wiped { .. }
                | DiskReport::Destroys
                | DiskReport::Destroyed => 3,
                DiskReport::InUse(_) => 4,
            },
            Self::Order { order, .. } => match order {
                DiskDecision::Adopt | DiskDecision::Accept(_) | DiskDecision::Destroy => 3,
            },
        }
    }
}

/// What a node says. `Fills`, `Wipes` and `Destroys` ask for permission, because the node's state may be old.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskReport {
    Fills {
        size: SizeMib,
        percent: u8,
    },
    /// The disk is whole, and has this size.
    Made(SizeMib),
    Copy {
        #[serde(rename = "is")]
        state: DiskReplicaState,
        #[serde(rename = "trouble")]
        error: String,
    },
    Behind(NodeId),
    CaughtUp {
        node: NodeId,
        #[serde(rename = "note")]
        noted_at: LogIndex,
    },
    Wipes {
        #[serde(rename = "note")]
        noted_at: LogIndex,
    },
    Wiped {
        #[serde(rename = "note")]
        noted_at: LogIndex,
    },
    Destroys,
    Destroyed,
    /// The disk is not destroyed, because this uses it. Needs feature level 4.
    InUse(String),
}

/// What an operator says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskDecision {
    Adopt,
    /// The copy on this node counts, although the other one may be newer.
    Accept(NodeId),
    Destroy,
}

fn refuse<T>(reason: String) -> Result<T, Refusal> {
    Err(Refusal::NotAllowed { reason })
}

impl DiskRecord {
    fn new(guest: &ResourceId, place: &DiskLocation, port: u16) -> Self {
        Self {
            guest: guest.clone(),
            place: place.clone(),
            port,
            size: None,
            created: false,
            filled_percent: 0,
            adopted: false,
            orphaned_since_ms: None,
            destroy_pending_on: BTreeSet::new(),
            last_node: None,
            behind: BTreeMap::new(),
            copies: BTreeMap::new(),
            changed_at: LogIndex::default(),
        }
    }

    /// Whether something lies at its place that must not be forgotten. Until then a commit may correct the place.
    pub(crate) fn holds_data(&self) -> bool {
        self.created || self.copies.values().any(|copy| copy.state != DiskReplicaState::Down)
    }

    /// The note about the other copy of a pair.
    pub fn peer_behind_note(&self, node: &NodeId) -> Option<&BehindNote> {
        self.behind.get(self.place.peer_of(node)?)
    }

    /// Whether the other copy is known to be older than the one on this node.
    pub fn is_peer_behind(&self, node: &NodeId) -> bool {
        self.peer_behind_note(node).is_some_and(|behind| !behind.unproven)
    }

    /// Why no guest may start from the replica on this node.
    pub fn unusable_reason(&self, node: &NodeId) -> Option<UnusableReason> {
        if self.behind.contains_key(node) {
            return Some(UnusableReason::Behind);
        }
        if !self.created || !self.place.is_drbd_pair() {
            return None;
        }
        match self.copies.get(node)?.state {
            DiskReplicaState::Current => None,
            DiskReplicaState::Unsure if self.is_peer_behind(node) => None,
            DiskReplicaState::Unsure => Some(UnusableReason::WaitsForPeer),
            DiskReplicaState::Partial => Some(UnusableReason::NotSynced),
            DiskReplicaState::Down => Some(UnusableReason::Down),
        }
    }

    fn mark_behind(&mut self, ctx: &ApplyContext<'_>, node: &NodeId) -> &mut BehindNote {
        let new_note = BehindNote { noted_at: ctx.index, since_ms: ctx.at_ms, doubted: false, unproven: false };
        let behind = self.behind.entry(node.clone()).or_insert(new_note);
        (behind.noted_at, behind.unproven) = (ctx.index, false);
        behind
    }

    /// Notes that a copy cannot be used, without saying anything new about the other one.
    fn mark_unusable(&mut self, ctx: &ApplyContext<'_>, node: &NodeId, feature_level: u32) -> &mut BehindNote {
        let unproven = feature_level >= STRICT_LEVEL && self.behind.get(node).is_none_or(|behind| behind.unproven);
        let behind = self.mark_behind(ctx, node);
        behind.unproven = unproven;
        behind
    }
}

impl State {
    pub fn disks_of<'a>(&'a self, guest: &'a ResourceId) -> impl Iterator<Item = (&'a DiskId, &'a DiskRecord)> {
        self.disks.iter().filter(move |(_, record)| record.guest == *guest)
    }

    /// Whether a guest with a claim was started with this disk.
    pub fn is_disk_in_use(&self, disk: &DiskId) -> bool {
        self.disks.get(disk).is_some_and(|record| {
            self.claims_of(&record.guest).next().is_some()
                && self.started_guests.get(&record.guest).is_some_and(|guest| guest.disks.contains_key(disk))
        })
    }

    /// Whether a node is online, and has said in this boot that its copy can be used.
    pub fn has_usable_replica(&self, record: &DiskRecord, node: &NodeId) -> bool {
        let member = self.nodes.get(node).filter(|member| member.membership == Membership::Online);
        member.zip(record.copies.get(node)).is_some_and(|(member, copy)| member.incarnation.boot == copy.boot)
            && record.unusable_reason(node).is_none()
    }

    /// Gives each disk of a spec its record, and keeps the disks that the spec does not have.
    pub(crate) fn reconcile_disks(&mut self, ctx: &mut ApplyContext<'_>, spec: &Spec) {
        let all_disks =
            spec.guests.all.iter().flat_map(|(name, guest)| guest.disks.iter().map(move |disk| (name, disk)));
        let spec_disks: BTreeMap<_, _> = all_disks
            .filter(|(_, (_, disk))| !matches!(disk.location, DiskLocation::Device(_)))
            .map(|(name, (id, disk))| (id, (name, &disk.location)))
            .collect();
        self.disks.retain(|id, record| match spec_disks.get(id) {
            Some((_, place)) => **place == record.place || record.holds_data(),
            None => record.size.is_some(),
        });
        let used_ports: BTreeSet<u16> = self.disks.values().map(|record| record.port).collect();
        let mut free_ports = (spec.guests.network.first_port..=u16::MAX).filter(|port| !used_ports.contains(port));
        for (id, (guest, place)) in &spec_disks {
            let in_use = self.is_disk_in_use(id);
            let allocate_port = || place.is_drbd_pair().then(|| free_ports.next()).flatten().unwrap_or(0);
            let new_record = || DiskRecord::new(guest, place, { allocate_port }());
            let record = self.disks.entry((*id).clone()).or_insert_with(new_record);
            record.orphaned_since_ms = None;
            if !in_use {
                record.guest.clone_from(guest);
            }
        }
        for (id, record) in self.disks.iter_mut().filter(|(id, _)| !spec_disks.contains_key(id)) {
            if record.orphaned_since_ms.is_none() {
                record.orphaned_since_ms = Some(ctx.at_ms);
                ctx.emit_event(EventKind::Disk, None, None, format!("the disk {id} is kept {}", record.place));
            }
        }
    }

    /// The node's disks may have gone back in time.
    pub(crate) fn doubt_disk_replicas(&mut self, ctx: &ApplyContext<'_>, node: &NodeId) {
        for record in self.disks.values_mut().filter(|record| record.created && record.place.peer_of(node).is_some()) {
            record.mark_unusable(ctx, node, self.feature_level).doubted = true;
            record.copies.remove(node);
            record.changed_at = ctx.index;
        }
    }

    /// After `hafen recover` the log may lack the notes that say which copy is behind. So no copy counts until an operator
    /// accepts one, unless its guest never left this node.
    pub(crate) fn distrust_pairs_after_recover(&mut self, ctx: &ApplyContext<'_>, surviving_node: &NodeId) {
        let mut disks = std::mem::take(&mut self.disks);
        for record in disks.values_mut().filter(|record| record.created && record.place.is_drbd_pair()) {
            let runs_on_survivor =
                self.claim_on(&record.guest, surviving_node).is_some() && !self.is_migrating(&record.guest);
            if runs_on_survivor && self.are_claims_still_valid(surviving_node) {
                continue;
            }
            for node in record.place.nodes().to_vec() {
                record.mark_behind(ctx, &node).unproven = true;
            }
            record.changed_at = ctx.index;
        }
        self.disks = disks;
    }

    pub(crate) fn apply_disk(&mut self, ctx: &mut ApplyContext<'_>, command: &DiskCommand) -> Result<(), Refusal> {
        let (DiskCommand::Report { disk, .. } | DiskCommand::Order { disk, .. }) = command;
        let Some(mut record) = self.disks.get(disk).cloned() else {
            return refuse(format!("there is no disk `{disk}`"));
        };
        let (node, text) = match command {
            DiskCommand::Report { node, boot, report, .. } => {
                self.check_boot(node, boot)?;
                (Some(node), self.apply_disk_report(ctx, (disk, &mut record), (node, boot), report)?)
            }
            DiskCommand::Order { by, order, .. } => {
                (None, Some(format!("{by}: {}", self.apply_disk_decision(ctx, (disk, &mut record), order)?)))
            }
        };
        if let Some(text) = text {
            ctx.emit_event(EventKind::Disk, node, Some(&InstanceId::plain(record.guest.clone())), text);
        }
        record.changed_at = ctx.index;
        let is_gone = record.destroy_pending_on.is_empty()
            && matches!(command, DiskCommand::Report { report: DiskReport::Destroyed, .. });
        self.disks.insert(disk.clone(), record);
        if let Some(spec) = self.spec().filter(|_| is_gone).cloned() {
            self.disks.remove(disk);
            self.reconcile_disks(ctx, &spec);
        }
        Ok(())
    }

    /// Returns the text of an event.
    fn apply_disk_report(
        &self,
        ctx: &ApplyContext<'_>,
        (disk, record): (&DiskId, &mut DiskRecord),
        (reporter, boot): (&NodeId, &BootId),
        report: &DiskReport,
    ) -> Result<Option<String>, Refusal> {
        let is_doubted = |noted_at: &LogIndex| {
            record.behind.get(reporter).is_some_and(|behind| behind.doubted && behind.noted_at == *noted_at)
        };
        Ok(match report {
            DiskReport::Fills { .. } if record.created => return refuse(format!("{disk} is made already")),
            DiskReport::Fills { size, percent } => {
                self.check_writer(&record.guest, reporter)?;
                (record.size, record.filled_percent) = (Some(*size), *percent);
                // There was nothing to adopt. What lies there now is no disk before it is filled.
                record.adopted &= self.feature_level < STRICT_LEVEL;
                None
            }
            DiskReport::Made(size) => {
                let was_created = std::mem::replace(&mut record.created, true);
                record.size = record.size.filter(|_| was_created).max(Some(*size));
                let outcome_text = if was_created { "has grown" } else { "is made" };
                Some(format!("the disk {disk} {outcome_text}: {size} {}", record.place))
            }
            DiskReport::Copy { state, error } => {
                let error: String = error.chars().take(MAX_ERROR_CHARS).collect();
                let is_new = !error.is_empty() && record.copies.get(reporter).is_none_or(|copy| copy.error != error);
                let text = is_new.then(|| format!("the disk {disk} on {reporter}: {error}"));
                record.copies.insert(reporter.clone(), DiskReplicaRecord { boot: boot.clone(), state: *state, error });
                text
            }
            DiskReport::Behind(node) if record.place.peer_of(node).is_none() => return Err(Refusal::NothingToDo),
            DiskReport::Behind(node) if node != reporter && record.behind.contains_key(reporter) => {
                return refuse(format!("the copy of {disk} on {reporter} is behind"));
            }
            DiskReport::Behind(node) => {
                if node != reporter {
                    self.check_writer(&record.guest, reporter)?;
                }
                let is_new = !record.behind.contains_key(node);
                if self.check_writer(&record.guest, reporter).is_ok() {
                    record.mark_behind(ctx, node);
                } else {
                    record.mark_unusable(ctx, node, self.feature_level);
                }
                is_new.then(|| format!("the copy of {disk} on {node} is behind"))
            }
            DiskReport::CaughtUp { node, noted_at } => {
                if node == reporter
                    || record.behind.remove(node).is_none_or(|behind| behind.doubted || behind.noted_at != *noted_at)
                {
                    return Err(Refusal::StaleObservation);
                }
                Some(format!("the copy of {disk} on {node} has caught up"))
            }
            DiskReport::Wipes { noted_at } | DiskReport::Wiped { noted_at } if !is_doubted(noted_at) => {
                return Err(Refusal::StaleObservation);
            }
            DiskReport::Wipes { .. }
                if !record.place.peer_of(reporter).is_some_and(|peer| self.has_usable_replica(record, peer)) =>
            {
                return refuse("this copy may have gone back in time, and waits for the other one".into());
            }
            DiskReport::Wiped { .. } => {
                record.mark_behind(ctx, reporter).doubted = false;
                Some(format!("the copy of {disk} on {reporter} is made anew, because it may have gone back in time"))
            }
            DiskReport::Destroys | DiskReport::Destroyed | DiskReport::InUse(_)
                if !record.destroy_pending_on.contains(reporter) =>
            {
                return Err(Refusal::NothingToDo);
            }
            DiskReport::Wipes { .. } | DiskReport::Destroys => None,
            DiskReport::InUse(reason) => {
                // The other copy of a pair may be gone already.
                if let Some(peer) =
                    record.place.peer_of(reporter).filter(|peer| !record.destroy_pending_on.contains(*peer)).cloned()
                {
                    record.mark_unusable(ctx, &peer, self.feature_level);
                }
                record.destroy_pending_on.clear();
                Some(format!("the disk {disk} is not destroyed: {reason}"))
            }
            DiskReport::Destroyed => {
                record.destroy_pending_on.remove(reporter);
                Some(format!("the disk {disk} is destroyed on {reporter}"))
            }
        })
    }

    fn apply_disk_decision(
        &self,
        ctx: &ApplyContext<'_>,
        (disk, record): (&DiskId, &mut DiskRecord),
        order: &DiskDecision,
    ) -> Result<String, Refusal> {
        let (guest, place) = (record.guest.clone(), record.place.clone());
        if *order != DiskDecision::Adopt && self.is_disk_in_use(disk) {
            return refuse(format!("{guest} uses {disk}; `hafen vm stop {guest}` stops it"));
        }
        match order {
            DiskDecision::Adopt => {
                record.adopted = true;
                Ok(format!("what lies {place} is adopted as the disk {disk}"))
            }
            DiskDecision::Accept(node) => {
                let Some(peer) = place.peer_of(node) else {
                    return refuse(format!("{disk} lies {place}, so {node} has no copy to choose"));
                };
                if record.copies.get(node).is_some_and(|copy| copy.state == DiskReplicaState::Partial) {
                    return refuse(format!("the copy of {disk} on {node} is a mixture of old and new blocks"));
                }
                if self.has_usable_replica(record, peer) {
                    return refuse(format!("the copy of {disk} on {peer} is there, and has all writes"));
                }
                record.behind.remove(node);
                record.mark_behind(ctx, peer);
                Ok(format!("the copy of {disk} on {node} counts; writes that only {peer} has are lost"))
            }
            DiskDecision::Destroy if record.orphaned_since_ms.is_none() => {
                refuse(format!("{disk} is a disk of {guest}; remove it from that document first"))
            }
            DiskDecision::Destroy => {
                let path = place.source_path(disk);
                if let Some(user) = self.user_of_path(&path).filter(|_| self.feature_level >= STRICT_LEVEL) {
                    return refuse(format!("{user} uses {path}; remove it from that document first"));
                }
                record.destroy_pending_on = self.destroying_nodes(record);
                if record.destroy_pending_on.is_empty() {
                    return refuse(format!("no node is there that reaches {disk} {place}"));
                }
                Ok(format!("the disk {disk} {place} is to be destroyed"))
            }
        }
    }

    /// The paths that resources name, apart from this disk itself: the other disks of guests, and parameters.
    pub fn referenced_paths(&self, excluded_disk: &DiskId) -> Vec<(ResourceId, String)> {
        let mut paths = Vec::new();
        let Some(spec) = self.spec() else { return paths };
        let running_guests = self.started_guests.iter().filter(|(name, _)| self.claims_of(name).next().is_some());
        for (name, guest) in running_guests.chain(&spec.guests.all) {
            let other_disks = guest.disks.iter().filter(|(id, _)| *id != excluded_disk);
            paths.extend(other_disks.map(|(id, disk)| (name.clone(), disk.location.source_path(id))));
        }
        for (name, resource) in &spec.resources {
            let values = resource.params.values().filter(|value| value.starts_with('/'));
            paths.extend(values.map(|path| (name.clone(), path.clone())));
        }
        paths
    }

    /// A resource that names this path: as a disk, in a parameter or in a template. A running guest counts as it was
    /// started.
    fn user_of_path(&self, path: &str) -> Option<&ResourceId> {
        let spec = self.spec()?;
        let running_guests = self.started_guests.iter().filter(|(name, _)| self.claims_of(name).next().is_some());
        if let Some((name, _)) = running_guests.chain(&spec.guests.all).find(|(_, guest)| guest.has_disk_at(path)) {
            return Some(name);
        }
        for (name, resource) in &spec.resources {
            let templates = spec.files.of_resource(name).into_iter().flat_map(|file_set| file_set.files());
            let mut texts = templates.filter_map(|(_, file)| spec.files.templates.get(&file.template));
            if resource.params.values().any(|value| value == path) || texts.any(|text| text.contains(path)) {
                return Some(name);
            }
        }
        None
    }

    /// Each member with a copy. Of a shared disk only one, or a late node could destroy the next disk of that name.
    fn destroying_nodes(&self, record: &DiskRecord) -> BTreeSet<NodeId> {
        if !record.place.nodes().is_empty() {
            return record.place.nodes().iter().filter(|node| self.nodes.contains_key(*node)).cloned().collect();
        }
        let hosts = self.spec().into_iter().flat_map(|spec| spec.resource_nodes());
        let is_online =
            |node: &&NodeId| self.nodes.get(*node).is_some_and(|member| member.membership == Membership::Online);
        let first_online = record.destroy_pending_on.iter().chain(&record.last_node).chain(hosts).find(is_online);
        first_online.into_iter().cloned().collect()
    }
}
