//! The disks of guests: which are made, which are kept, and which copy of a pair is behind.
//!
//! Invariants:
//! - a disk is filled only until it is `made`, and its record ends only after an operator has destroyed it;
//! - before a node acknowledges a write that the other copy lacks, that copy is noted as behind. A node whose own copy
//!   is behind cannot note that, so one copy has all acknowledged writes;
//! - only the other node ends a note, and it names the note, because its DRBD is the first to know of a lost link.

use crate::apply::Ctx;
use crate::{EventKind, Membership, Refusal, STRICT_LEVEL, State};
use hafen_model::spec::guest::{Place, Size};
use hafen_model::{BootId, DiskId, InstanceId, LogIndex, NodeId, ResourceId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A node's words about a disk are cut to this many characters.
const MAX_TROUBLE: usize = 300;

/// A disk that hafen makes. Stored as JSON, so a new field needs only a default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRecord {
    /// The guest that uses it, or used it last.
    pub guest: ResourceId,
    pub place: Place,
    /// Of a pair: its port, which is also its minor number.
    pub port: u16,
    /// None: no node has begun to make the disk.
    pub size: Option<Size>,
    pub made: bool,
    /// How far the image is written, in percent.
    pub filled: u8,
    /// An operator has said that what lies at its place is this disk.
    pub adopted: bool,
    /// Since when no document names it.
    pub kept_since_ms: Option<u64>,
    /// The nodes that have yet to destroy it.
    pub doomed: BTreeSet<NodeId>,
    pub last_node: Option<NodeId>,
    pub behind: BTreeMap<NodeId, Behind>,
    pub copies: BTreeMap<NodeId, CopyRecord>,
    pub changed_at: LogIndex,
}

/// The note that a copy may lack acknowledged writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Behind {
    pub note: LogIndex,
    pub since_ms: u64,
    /// The node may have been restored from a backup. DRBD would not notice, so the copy is made anew.
    pub doubted: bool,
    /// No node that wrote to the other copy has made this note, so it does not prove that the other copy is current.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unproven: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRecord {
    pub boot: BootId,
    pub is: CopyIs,
    /// What the node could not do. Empty: nothing.
    pub trouble: String,
}

/// What a node's DRBD says about its own copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyIs {
    Current,
    /// Whole, but not compared with the other copy.
    Unsure,
    /// A mixture of old and new blocks, until a sync ends.
    Partial,
    /// Not attached, or no copy of a pair.
    Down,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCommand {
    Report { disk: DiskId, node: NodeId, boot: BootId, report: DiskReport },
    Order { disk: DiskId, by: String, order: DiskOrder },
}

/// What a node says. `Fills`, `Wipes` and `Destroys` ask for permission, because the node's state may be old.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskReport {
    Fills {
        size: Size,
        percent: u8,
    },
    /// The disk is whole, and has this size.
    Made(Size),
    Copy {
        is: CopyIs,
        trouble: String,
    },
    Behind(NodeId),
    CaughtUp {
        node: NodeId,
        note: LogIndex,
    },
    Wipes {
        note: LogIndex,
    },
    Wiped {
        note: LogIndex,
    },
    Destroys,
    Destroyed,
    /// The disk is not destroyed, because this uses it. Needs feature level 4.
    InUse(String),
}

/// What an operator says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskOrder {
    Adopt,
    /// The copy on this node counts, although the other one may be newer.
    Accept(NodeId),
    Destroy,
}

fn refuse<T>(why: String) -> Result<T, Refusal> {
    Err(Refusal::NotAllowed { why })
}

impl DiskRecord {
    fn new(guest: &ResourceId, place: &Place, port: u16) -> Self {
        Self {
            guest: guest.clone(),
            place: place.clone(),
            port,
            size: None,
            made: false,
            filled: 0,
            adopted: false,
            kept_since_ms: None,
            doomed: BTreeSet::new(),
            last_node: None,
            behind: BTreeMap::new(),
            copies: BTreeMap::new(),
            changed_at: LogIndex::default(),
        }
    }

    /// Whether something lies at its place that must not be forgotten. Until then a commit may correct the place.
    pub(crate) fn is_settled(&self) -> bool {
        self.made || self.copies.values().any(|copy| copy.is != CopyIs::Down)
    }

    /// The note about the other copy of a pair.
    pub fn peer_note(&self, node: &NodeId) -> Option<&Behind> {
        self.behind.get(self.place.peer_of(node)?)
    }

    /// Whether the other copy is known to be older than the one on this node.
    pub fn is_peer_behind(&self, node: &NodeId) -> bool {
        self.peer_note(node).is_some_and(|note| !note.unproven)
    }

    /// Why no guest starts from the copy on this node, as the end of a sentence about the copy.
    pub fn lack(&self, node: &NodeId) -> Option<&'static str> {
        if self.behind.contains_key(node) {
            return Some("is behind");
        }
        match self.copies.get(node).filter(|_| self.made && self.place.is_pair())?.is {
            CopyIs::Current => None,
            CopyIs::Unsure if self.is_peer_behind(node) => None,
            CopyIs::Unsure => Some("waits for the other one, which may be newer"),
            CopyIs::Partial => Some("is not synced yet"),
            CopyIs::Down => Some("is down"),
        }
    }

    fn note_behind(&mut self, ctx: &Ctx<'_>, node: &NodeId) -> &mut Behind {
        let first = Behind { note: ctx.index, since_ms: ctx.at_ms, doubted: false, unproven: false };
        let behind = self.behind.entry(node.clone()).or_insert(first);
        (behind.note, behind.unproven) = (ctx.index, false);
        behind
    }

    /// Notes that a copy cannot be used, without saying anything new about the other one.
    fn note_unusable(&mut self, ctx: &Ctx<'_>, node: &NodeId, feature_level: u32) -> &mut Behind {
        let unproven = feature_level >= STRICT_LEVEL && self.behind.get(node).is_none_or(|note| note.unproven);
        let behind = self.note_behind(ctx, node);
        behind.unproven = unproven;
        behind
    }
}

impl State {
    pub fn disks_of<'a>(&'a self, guest: &'a ResourceId) -> impl Iterator<Item = (&'a DiskId, &'a DiskRecord)> {
        self.disks.iter().filter(move |(_, record)| record.guest == *guest)
    }

    /// Whether a guest with a claim was started with this disk.
    pub fn is_in_use(&self, disk: &DiskId) -> bool {
        self.disks.get(disk).is_some_and(|record| {
            self.claims_of(&record.guest).next().is_some()
                && self.started.get(&record.guest).is_some_and(|guest| guest.disks.contains_key(disk))
        })
    }

    /// Whether a node is online, and has said in this boot that its copy can be used.
    pub fn has_data(&self, record: &DiskRecord, node: &NodeId) -> bool {
        let member = self.nodes.get(node).filter(|member| member.membership == Membership::Online);
        member.zip(record.copies.get(node)).is_some_and(|(member, copy)| member.incarnation.boot == copy.boot)
            && record.lack(node).is_none()
    }

    /// Gives each disk of a spec its record, and keeps the disks that the spec does not have.
    pub(crate) fn follow_disks(&mut self, ctx: &mut Ctx<'_>, spec: &Spec) {
        let all = spec.guests.all.iter().flat_map(|(name, guest)| guest.disks.iter().map(move |disk| (name, disk)));
        let named: BTreeMap<_, _> = all
            .filter(|(_, (_, disk))| !matches!(disk.place, Place::Device(_)))
            .map(|(name, (id, disk))| (id, (name, &disk.place)))
            .collect();
        self.disks.retain(|id, record| match named.get(id) {
            Some((_, place)) => **place == record.place || record.is_settled(),
            None => record.size.is_some(),
        });
        let taken: BTreeSet<u16> = self.disks.values().map(|record| record.port).collect();
        let mut ports = (spec.guests.network.first_port..=u16::MAX).filter(|port| !taken.contains(port));
        for (id, (guest, place)) in &named {
            let in_use = self.is_in_use(id);
            let port = || place.is_pair().then(|| ports.next()).flatten().unwrap_or(0);
            let new = || DiskRecord::new(guest, place, { port }());
            let record = self.disks.entry((*id).clone()).or_insert_with(new);
            record.kept_since_ms = None;
            if !in_use {
                record.guest.clone_from(guest);
            }
        }
        for (id, record) in self.disks.iter_mut().filter(|(id, _)| !named.contains_key(id)) {
            if record.kept_since_ms.is_none() {
                record.kept_since_ms = Some(ctx.at_ms);
                ctx.event(EventKind::Disk, None, None, format!("the disk {id} is kept {}", record.place));
            }
        }
    }

    /// The node's disks may have gone back in time.
    pub(crate) fn doubt_copies(&mut self, ctx: &Ctx<'_>, node: &NodeId) {
        for record in self.disks.values_mut().filter(|record| record.made && record.place.peer_of(node).is_some()) {
            record.note_unusable(ctx, node, self.feature_level).doubted = true;
            record.copies.remove(node);
            record.changed_at = ctx.index;
        }
    }

    /// After `hafen recover` the log may lack the notes that say which copy is behind. So no copy counts until an operator
    /// accepts one, unless its guest never left this node.
    pub(crate) fn distrust_pairs_after_recover(&mut self, ctx: &Ctx<'_>, me: &NodeId) {
        let mut disks = std::mem::take(&mut self.disks);
        for record in disks.values_mut().filter(|record| record.made && record.place.is_pair()) {
            let is_here = self.claim_on(&record.guest, me).is_some() && !self.is_moving(&record.guest);
            if is_here && self.has_kept_its_claims(me) {
                continue;
            }
            for node in record.place.nodes().to_vec() {
                record.note_behind(ctx, &node).unproven = true;
            }
            record.changed_at = ctx.index;
        }
        self.disks = disks;
    }

    pub(crate) fn apply_disk(&mut self, ctx: &mut Ctx<'_>, command: &DiskCommand) -> Result<(), Refusal> {
        let (DiskCommand::Report { disk, .. } | DiskCommand::Order { disk, .. }) = command;
        let Some(mut record) = self.disks.get(disk).cloned() else {
            return refuse(format!("there is no disk `{disk}`"));
        };
        let (node, text) = match command {
            DiskCommand::Report { node, boot, report, .. } => {
                self.check_boot(node, boot)?;
                (Some(node), self.take_disk_report(ctx, (disk, &mut record), (node, boot), report)?)
            }
            DiskCommand::Order { by, order, .. } => {
                (None, Some(format!("{by}: {}", self.take_disk_order(ctx, (disk, &mut record), order)?)))
            }
        };
        if let Some(text) = text {
            ctx.event(EventKind::Disk, node, Some(&InstanceId::plain(record.guest.clone())), text);
        }
        record.changed_at = ctx.index;
        let is_gone =
            record.doomed.is_empty() && matches!(command, DiskCommand::Report { report: DiskReport::Destroyed, .. });
        self.disks.insert(disk.clone(), record);
        if let Some(spec) = self.spec().filter(|_| is_gone).cloned() {
            self.disks.remove(disk);
            self.follow_disks(ctx, &spec);
        }
        Ok(())
    }

    /// Returns the text of an event.
    fn take_disk_report(
        &self,
        ctx: &Ctx<'_>,
        (disk, record): (&DiskId, &mut DiskRecord),
        (me, boot): (&NodeId, &BootId),
        report: &DiskReport,
    ) -> Result<Option<String>, Refusal> {
        let is_doubted = |note: &LogIndex| record.behind.get(me).is_some_and(|is| is.doubted && is.note == *note);
        Ok(match report {
            DiskReport::Fills { .. } if record.made => return refuse(format!("{disk} is made already")),
            DiskReport::Fills { size, percent } => {
                self.check_writer(&record.guest, me)?;
                (record.size, record.filled) = (Some(*size), *percent);
                // There was nothing to adopt. What lies there now is no disk before it is filled.
                record.adopted &= self.feature_level < STRICT_LEVEL;
                None
            }
            DiskReport::Made(size) => {
                let was_made = std::mem::replace(&mut record.made, true);
                record.size = record.size.filter(|_| was_made).max(Some(*size));
                let done = if was_made { "has grown" } else { "is made" };
                Some(format!("the disk {disk} {done}: {size} {}", record.place))
            }
            DiskReport::Copy { is, trouble } => {
                let trouble: String = trouble.chars().take(MAX_TROUBLE).collect();
                let is_news = !trouble.is_empty() && record.copies.get(me).is_none_or(|copy| copy.trouble != trouble);
                let text = is_news.then(|| format!("the disk {disk} on {me}: {trouble}"));
                record.copies.insert(me.clone(), CopyRecord { boot: boot.clone(), is: *is, trouble });
                text
            }
            DiskReport::Behind(node) if record.place.peer_of(node).is_none() => return Err(Refusal::NothingToDo),
            DiskReport::Behind(node) if node != me && record.behind.contains_key(me) => {
                return refuse(format!("the copy of {disk} on {me} is behind"));
            }
            DiskReport::Behind(node) => {
                if node != me {
                    self.check_writer(&record.guest, me)?;
                }
                let is_news = !record.behind.contains_key(node);
                if self.check_writer(&record.guest, me).is_ok() {
                    record.note_behind(ctx, node);
                } else {
                    record.note_unusable(ctx, node, self.feature_level);
                }
                is_news.then(|| format!("the copy of {disk} on {node} is behind"))
            }
            DiskReport::CaughtUp { node, note } => {
                if node == me || record.behind.remove(node).is_none_or(|is| is.doubted || is.note != *note) {
                    return Err(Refusal::StaleObservation);
                }
                Some(format!("the copy of {disk} on {node} has caught up"))
            }
            DiskReport::Wipes { note } | DiskReport::Wiped { note } if !is_doubted(note) => {
                return Err(Refusal::StaleObservation);
            }
            DiskReport::Wipes { .. } if !record.place.peer_of(me).is_some_and(|peer| self.has_data(record, peer)) => {
                return refuse("this copy may have gone back in time, and waits for the other one".into());
            }
            DiskReport::Wiped { .. } => {
                record.note_behind(ctx, me).doubted = false;
                Some(format!("the copy of {disk} on {me} is made anew, because it may have gone back in time"))
            }
            DiskReport::Destroys | DiskReport::Destroyed | DiskReport::InUse(_) if !record.doomed.contains(me) => {
                return Err(Refusal::NothingToDo);
            }
            DiskReport::Wipes { .. } | DiskReport::Destroys => None,
            DiskReport::InUse(why) => {
                // The other copy of a pair may be gone already.
                if let Some(peer) = record.place.peer_of(me).filter(|peer| !record.doomed.contains(*peer)).cloned() {
                    record.note_unusable(ctx, &peer, self.feature_level);
                }
                record.doomed.clear();
                Some(format!("the disk {disk} is not destroyed: {why}"))
            }
            DiskReport::Destroyed => {
                record.doomed.remove(me);
                Some(format!("the disk {disk} is destroyed on {me}"))
            }
        })
    }

    fn take_disk_order(
        &self,
        ctx: &Ctx<'_>,
        (disk, record): (&DiskId, &mut DiskRecord),
        order: &DiskOrder,
    ) -> Result<String, Refusal> {
        let (guest, place) = (record.guest.clone(), record.place.clone());
        if *order != DiskOrder::Adopt && self.is_in_use(disk) {
            return refuse(format!("{guest} uses {disk}; `hafen vm stop {guest}` stops it"));
        }
        match order {
            DiskOrder::Adopt => {
                record.adopted = true;
                Ok(format!("what lies {place} is adopted as the disk {disk}"))
            }
            DiskOrder::Accept(node) => {
                let Some(peer) = place.peer_of(node) else {
                    return refuse(format!("{disk} lies {place}, so {node} has no copy to choose"));
                };
                if record.copies.get(node).is_some_and(|copy| copy.is == CopyIs::Partial) {
                    return refuse(format!("the copy of {disk} on {node} is a mixture of old and new blocks"));
                }
                if self.has_data(record, peer) {
                    return refuse(format!("the copy of {disk} on {peer} is there, and has all writes"));
                }
                record.behind.remove(node);
                record.note_behind(ctx, peer);
                Ok(format!("the copy of {disk} on {node} counts; writes that only {peer} has are lost"))
            }
            DiskOrder::Destroy if record.kept_since_ms.is_none() => {
                refuse(format!("{disk} is a disk of {guest}; remove it from that document first"))
            }
            DiskOrder::Destroy => {
                let path = place.source(disk);
                if let Some(user) = self.user_of_path(&path).filter(|_| self.feature_level >= STRICT_LEVEL) {
                    return refuse(format!("{user} uses {path}; remove it from that document first"));
                }
                record.doomed = self.destroyers(record);
                if record.doomed.is_empty() {
                    return refuse(format!("no node is there that reaches {disk} {place}"));
                }
                Ok(format!("the disk {disk} {place} is to be destroyed"))
            }
        }
    }

    /// The paths that resources name, apart from this disk itself: the other disks of guests, and parameters.
    pub fn named_paths(&self, except: &DiskId) -> Vec<(ResourceId, String)> {
        let mut paths = Vec::new();
        let Some(spec) = self.spec() else { return paths };
        let running = self.started.iter().filter(|(name, _)| self.claims_of(name).next().is_some());
        for (name, guest) in running.chain(&spec.guests.all) {
            let others = guest.disks.iter().filter(|(id, _)| *id != except);
            paths.extend(others.map(|(id, disk)| (name.clone(), disk.place.source(id))));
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
        let running = self.started.iter().filter(|(name, _)| self.claims_of(name).next().is_some());
        if let Some((name, _)) = running.chain(&spec.guests.all).find(|(_, guest)| guest.has_disk_at(path)) {
            return Some(name);
        }
        for (name, resource) in &spec.resources {
            let templates = spec.files.of(name).into_iter().flat_map(|set| set.files());
            let mut texts = templates.filter_map(|(_, file)| spec.files.templates.get(&file.template));
            if resource.params.values().any(|value| value == path) || texts.any(|text| text.contains(path)) {
                return Some(name);
            }
        }
        None
    }

    /// Each member with a copy. Of a shared disk only one, or a late node could destroy the next disk of that name.
    fn destroyers(&self, record: &DiskRecord) -> BTreeSet<NodeId> {
        if !record.place.nodes().is_empty() {
            return record.place.nodes().iter().filter(|node| self.nodes.contains_key(*node)).cloned().collect();
        }
        let hosts = self.spec().into_iter().flat_map(|spec| spec.resource_nodes());
        let is_online = |node: &&NodeId| self.nodes.get(*node).is_some_and(|it| it.membership == Membership::Online);
        let first = record.doomed.iter().chain(&record.last_node).chain(hosts).find(is_online);
        first.into_iter().cloned().collect()
    }
}
