//! What nodes report about their sets of files, and which copy of a service takes changed files over next.
//!
//! The log never holds a rendered text. A report counts only for the stamp of the set and the claim that it names.

use crate::apply::Ctx;
use crate::{Assigned, Claim, ClaimKey, EventKind, Membership, Phase, Refusal, Scope, State};
use hafen_model::{
    Digest, Epoch, Fitness, Incarnation, InstanceId, LogIndex, NodeId, Places, Reading, ResourceId, Role, SetId, Spec,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub type Fits = BTreeMap<SetId, BTreeMap<NodeId, FitRecord>>;

/// How a set stands on a node. Commands of the log contain it: add no field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fit {
    pub stamp: Digest,
    /// The claim under which the service ran there.
    pub epoch: Option<Epoch>,
    pub is: Fitness,
    /// A text for people. A new one becomes an event.
    pub note: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FitReport {
    pub set: SetId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The last index that the node had applied when it began to look.
    pub began: LogIndex,
    pub fit: Fit,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FitRecord {
    pub fit: Fit,
    /// A report that began before this entry is refused.
    pub since: LogIndex,
    /// What has happened since, so that the node must report again.
    pub voided: Option<Voided>,
    /// The resource that reads the set, once its document has left git.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ResourceId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Voided {
    Reload,
    Cleanup,
    /// The resource has left git while it was unmanaged.
    Abandoned,
}

/// A set that is not as the target says, on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unsettled<'a> {
    pub set: &'a SetId,
    pub node: &'a NodeId,
    /// None: the node has yet to report.
    pub is: Option<&'a Fitness>,
    /// Whether something uses the files there.
    pub in_use: bool,
}

impl Unsettled<'_> {
    /// Whether it passes without anybody's help.
    pub fn is_under_way(&self) -> bool {
        matches!(self.is, None | Some(Fitness::Outdated | Fitness::OnTrial))
    }

    /// Whether the target has not taken effect because of it.
    pub fn is_behind(&self) -> bool {
        self.is_under_way() || (self.in_use && !matches!(self.is, Some(Fitness::Edited(_))))
    }
}

impl std::fmt::Display for Unsettled<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (name, node) = (self.set.name(), self.node);
        let cleanup = format!("`hafen cleanup {name} --node {node}`");
        write!(f, "the files of {name} on {node} ")?;
        match self.is {
            None => write!(f, "are being brought up to date"),
            Some(Fitness::Ready) => write!(f, "are in place"),
            Some(Fitness::Deferred) => write!(f, "change when it starts or stops there"),
            Some(Fitness::Removed) => write!(f, "are removed"),
            Some(Fitness::Outdated) => write!(f, "change when it is their turn"),
            Some(Fitness::OnTrial) => write!(f, "are new, and on trial for a moment"),
            Some(Fitness::Waiting(other)) => write!(f, "wait until {other} runs; `hafen why {other}`"),
            Some(Fitness::Unfit(why)) => write!(f, "cannot be used: {why}"),
            Some(Fitness::Refused(why)) => {
                write!(f, "were refused, and the former ones are back: {why}; {cleanup} tries again")
            }
            Some(Fitness::Edited(path)) => {
                write!(f, "differ from git: {path} was edited by hand; {cleanup} puts it back")
            }
        }
    }
}

impl State {
    pub(crate) fn apply_fit(&mut self, ctx: &mut Ctx<'_>, report: &FitReport) -> Result<(), Refusal> {
        let FitReport { set, node, incarnation, began, fit } = report;
        self.check_incarnation(node, incarnation)?;
        let old = self.fit_record(set, node);
        if old.is_some_and(|old| *began < old.since) {
            return Err(Refusal::StaleObservation);
        }
        let old = old.map(|old| old.fit.clone());
        let is_news = old.as_ref().is_none_or(|old| (&old.is, old.stamp) != (&fit.is, fit.stamp));
        if is_news && !matches!(fit.is, Fitness::Ready | Fitness::Deferred | Fitness::OnTrial) {
            let told = Unsettled { set, node, is: Some(&fit.is), in_use: true };
            ctx.event(EventKind::Files, Some(node), None, told.to_string());
        }
        if !fit.note.is_empty() && old.is_none_or(|old| old.note != fit.note) {
            ctx.event(EventKind::Files, Some(node), None, format!("{set} on {node}: {}", fit.note));
        }
        self.put_fit(set, node, fit.clone(), *began);
        let Some(resource) = set.resource() else { return Ok(()) };
        let key = crate::ProbeKey { resource: resource.clone(), node: node.clone() };
        // The unit or the agent may be one of the files.
        if is_news && self.probes.get(&key).is_some_and(|probe| probe.reading == Reading::NotInstalled) {
            self.probes.remove(&key);
        }
        self.find_primary(resource);
        Ok(())
    }

    pub fn put_fit(&mut self, set: &SetId, node: &NodeId, fit: Fit, since: LogIndex) {
        let nodes = self.fits.entry(set.clone()).or_default();
        let service = nodes.get(node).and_then(|record| record.service.clone());
        match fit.is {
            Fitness::Removed => nodes.remove(node),
            _ => nodes.insert(node.clone(), FitRecord { fit, since, voided: None, service }),
        };
        if nodes.is_empty() {
            self.fits.remove(set);
        }
    }

    pub(crate) fn void_fits(&mut self, why: Voided, meant: impl Fn(&SetId, &NodeId) -> bool) {
        for (set, nodes) in &mut self.fits {
            for (_, record) in
                nodes.iter_mut().filter(|(node, record)| record.voided != Some(Voided::Abandoned) && meant(set, node))
            {
                (record.since, record.voided) = (self.index, Some(why));
            }
        }
    }

    /// The disk of a node is another one now, or is gone.
    pub(crate) fn forget_disk(&mut self, node: &NodeId) {
        self.fits.values_mut().for_each(|nodes| _ = nodes.remove(node));
        self.fits.retain(|_, nodes| !nodes.is_empty());
        self.primaries.values_mut().for_each(|primary| primary.forget(node));
    }

    pub fn fit_record(&self, set: &SetId, node: &NodeId) -> Option<&FitRecord> {
        self.fits.get(set)?.get(node)
    }

    /// The claim of the service that reads a set on a node.
    pub fn user_of<'a>(&'a self, set: &'a SetId, node: &NodeId) -> Option<(&'a ClaimKey, &'a Claim)> {
        self.claims_of(set.resource()?).find(|(key, _)| key.node == *node)
    }

    /// How a set of this spec stands on a node. None: the node has yet to report.
    pub fn fitness(&self, spec: &Spec, id: &SetId, node: &NodeId) -> Option<&Fitness> {
        let epoch = self.user_of(id, node).map(|(_, claim)| claim.epoch);
        let stamp = spec.files.sets.get(id).filter(|set| set.homes.contains_key(node)).map(|set| set.stamp);
        match (self.fit_record(id, node), stamp) {
            (None, None) => Some(&Fitness::Removed),
            // The service needs the files for its stop. After that they go.
            (Some(record), None) if epoch.is_some() && record.fit.epoch == epoch => Some(&Fitness::Outdated),
            (Some(_), None) if epoch.is_some() => Some(&Fitness::Deferred),
            (record, stamp) => {
                let fit = &record.filter(|record| record.voided.is_none())?.fit;
                (fit.stamp == stamp.unwrap_or_default() && fit.epoch == epoch).then_some(&fit.is)
            }
        }
    }

    /// The last report of a node about this very set, under whatever claim.
    pub fn last_fitness(&self, spec: &Spec, id: &SetId, node: &NodeId) -> Option<&Fitness> {
        let fit = &self.fit_record(id, node)?.fit;
        (fit.stamp == spec.files.sets.get(id)?.stamp).then_some(&fit.is)
    }

    /// Why a node cannot use a set, if it has reported that.
    pub fn why_unfit(&self, spec: &Spec, id: &SetId, node: &NodeId) -> Option<&str> {
        match self.last_fitness(spec, id, node)? {
            Fitness::Unfit(why) => Some(why),
            _ => None,
        }
    }

    /// The resource that reads a set on a node, also after the document of the set has left git.
    pub(crate) fn reader_of<'a>(&'a self, spec: &'a Spec, id: &'a SetId, node: &NodeId) -> Option<&'a ResourceId> {
        match spec.files.sets.get(id) {
            _ if id.resource().is_some() => id.resource(),
            Some(set) => set.service.as_ref(),
            None => self.fit_record(id, node)?.service.as_ref(),
        }
    }

    /// Notes who reads the sets of Files documents that the next spec does not have.
    pub(crate) fn remember_readers(&mut self, next: &Spec) {
        let Some(now) = self.spec().filter(|_| self.feature_level >= crate::STRICT_LEVEL).cloned() else { return };
        for (id, set) in now.files.sets.iter().filter(|(id, _)| !next.files.sets.contains_key(id)) {
            for record in self.fits.get_mut(id).into_iter().flat_map(BTreeMap::values_mut) {
                record.service.clone_from(&set.service);
            }
        }
    }

    /// The node whose copy takes changed files over now. Copies do so one after the other, the promoted one last, and
    /// none follows one that failed.
    pub fn files_turn(&self, spec: &Spec, resource: &ResourceId) -> Option<NodeId> {
        let id = SetId::from(resource);
        let records = self.fits.get(&id)?;
        let copies = self
            .assignment
            .range(InstanceId::plain(resource.clone())..)
            .take_while(|(copy, _)| copy.resource == *resource);
        let copies: Vec<_> = copies
            .map(|(_, assignment)| &assignment.to)
            .filter(|to| !self.leaves_files_alone(spec, &id, &to.node))
            .collect();
        let is = |node| self.fitness(spec, &id, node);
        let outdated = copies.iter().filter(|to| is(&to.node) == Some(&Fitness::Outdated));
        let next = &outdated.min_by_key(|to| (to.role == Role::Promoted, &to.node))?.node;
        let is_steady = |node| {
            let runs = self
                .user_of(&id, node)
                .is_some_and(|(_, claim)| claim.phase == Phase::Running && claim.failure.is_none());
            // A copy that cannot rejoin may need this very change on the primary.
            let is_out = spec.files.of(resource).is_some_and(|set| self.owes_rejoin(set, resource, node));
            is_out || runs && is(node).is_some_and(|is| *is != Fitness::OnTrial)
        };
        let refused = |node| matches!(is(node), Some(Fitness::Refused(_)));
        let first = ClaimKey { instance: InstanceId::numbered(resource.clone(), 0), node: NodeId::default() };
        let mut history = self.history.range(first..).take_while(|(key, _)| key.instance.resource == *resource);
        let pushed = self.target.as_ref().map_or(0, |target| target.accepted_ms);
        let failed = records.keys().any(refused)
            || history.any(|(key, record)| record.start_failed && record.at_ms >= pushed && !is_steady(&key.node));
        let others = copies.iter().all(|to| to.node == *next || is_steady(&to.node));
        (others && !failed).then(|| next.clone())
    }

    /// Whether a maintenance forbids to touch a set on a node.
    pub fn leaves_files_alone(&self, spec: &Spec, id: &SetId, node: &NodeId) -> bool {
        match self.reader_of(spec, id, node) {
            Some(service) => self.leaves_alone(spec, service, node),
            None => self.maintenances().any(|o| o.scope == Scope::Cluster || o.scope.node() == Some(node)),
        }
    }

    /// The sets that are not as the target says, on nodes that could do something about it.
    pub fn unsettled_files(&self) -> Vec<Unsettled<'_>> {
        let Some(spec) = self.spec() else { return Vec::new() };
        let wanted = spec.files.sets.iter().flat_map(|(id, set)| set.homes.keys().map(move |node| (id, node)));
        let reported = self.fits.iter().flat_map(|(id, nodes)| nodes.keys().map(move |node| (id, node)));
        let left =
            reported.filter(|(id, node)| spec.files.sets.get(id).is_none_or(|set| !set.homes.contains_key(*node)));
        let unsettled = wanted.chain(left).filter_map(|(set, node)| {
            let (is, user) = (self.fitness(spec, set, node), self.user_of(set, node));
            let starts = user.is_some_and(|(_, claim)| claim.phase == Phase::Starting);
            let is = is
                .or_else(|| self.last_fitness(spec, set, node).filter(|is| starts && matches!(is, Fitness::Unfit(_))));
            let settled = matches!(is, Some(Fitness::Ready | Fitness::Deferred));
            let online = || self.nodes.get(node).is_some_and(|node| node.membership == Membership::Online);
            let failed = user.is_some_and(|(_, claim)| claim.failure.is_some());
            let in_use = set.resource().is_none() || user.is_some();
            (!settled && !failed && online() && !self.leaves_files_alone(spec, set, node)).then_some(Unsettled {
                set,
                node,
                is,
                in_use,
            })
        });
        unsettled.collect()
    }

    /// Where the resources are, as templates see it.
    pub fn places(&self) -> Places {
        places_of(self.assignment.iter().map(|(instance, assignment)| (instance, &assignment.to)), |instance, to| {
            let claim = self.claims.get(&ClaimKey { instance: instance.clone(), node: to.node.clone() });
            claim.is_some_and(|claim| claim.is_running() && claim.role == to.role)
        })
    }
}

/// The places that follow from an assignment.
pub fn places_of<'a>(
    assigned: impl Iterator<Item = (&'a InstanceId, &'a Assigned)>,
    has_arrived: impl Fn(&InstanceId, &Assigned) -> bool,
) -> Places {
    let mut places = Places::new();
    for (instance, to) in assigned {
        let placed = places.entry(instance.resource.clone()).or_default();
        if to.role != Role::Unpromoted && has_arrived(instance, to) {
            placed.node.get_or_insert_with(|| to.node.clone());
        }
        if let Err(at) = placed.nodes.binary_search(&to.node) {
            placed.nodes.insert(at, to.node.clone());
        }
    }
    places
}
