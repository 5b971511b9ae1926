//! Which copies of a promotable resource have the data: the answers of `promoteIf`, and who must run `rejoin`.
//!
//! Invariant: once a copy was promoted, no other is promoted before it has caught up with that one.

use super::apply::Ctx;
use super::{Claim, ClaimKey, EventKind, Membership, Phase, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, FileSet, LogIndex, NodeId, ResourceId, Role, Spec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The last promotion of a resource, and how the other copies stand to it. It outlives boots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Primary {
    /// None: that machine's disk is gone.
    pub node: Option<NodeId>,
    pub since: LogIndex,
    /// It was demoted in good order, so it has handed its writes over.
    pub demoted: bool,
    /// The nodes whose `promoteIf` has said yes since.
    pub in_sync: BTreeSet<NodeId>,
    /// The nodes that need no `rejoin`.
    pub joined: BTreeSet<NodeId>,
}

impl Primary {
    pub(super) fn forget(&mut self, node: &NodeId) {
        self.node.take_if(|own| own == node);
        self.in_sync.remove(node);
        self.joined.remove(node);
    }
}

impl State {
    /// Whether `rejoin` must run before the copy on this node starts.
    pub fn owes_rejoin(&self, set: &FileSet, resource: &ResourceId, node: &NodeId) -> bool {
        set.rejoin.is_some() && self.primaries.get(resource).is_some_and(|primary| !primary.joined.contains(node))
    }

    /// Why the copy on this node may lack data, so that it must not be promoted.
    pub fn behind(&self, spec: &Spec, resource: &ResourceId, node: &NodeId) -> Option<&'static str> {
        let (primary, set) = (self.primaries.get(resource)?, spec.files.of(resource)?);
        if self.owes_rejoin(set, resource, node) {
            return Some("it is behind: its `rejoin` has not run since another copy was promoted");
        }
        let has_data = primary.node.as_ref() == Some(node) || primary.in_sync.contains(node);
        (set.promote_if.is_some() && !has_data)
            .then_some("it is behind: its `promoteIf` has not said that it has caught up")
    }

    /// A promoted copy that is well, as far as the log knows.
    pub fn serving<'a>(&'a self, resource: &'a ResourceId) -> Option<(&'a ClaimKey, &'a Claim)> {
        self.claims_of(resource).find(|(key, claim)| {
            let online = self.nodes.get(&key.node).is_some_and(|node| node.membership == Membership::Online);
            online && claim.role == Role::Promoted && claim.is_running() && claim.phase != Phase::Demoting
        })
    }

    /// Notes an action that has succeeded.
    pub fn follow_role(&mut self, spec: &Spec, key: &ClaimKey, action: ActionKind) {
        let (resource, node) = (&key.instance.resource, &key.node);
        if !spec.files.of(resource).is_some_and(|set| set.promotable) {
            return;
        }
        let granted = self.claims.get(key).map(|claim| claim.granted_at);
        match (action, self.primaries.get_mut(resource)) {
            (ActionKind::Promote, _) => self.begin_primary(resource, node),
            (ActionKind::Demote, Some(primary)) => primary.demoted |= primary.node.as_ref() == Some(node),
            (ActionKind::Start, Some(primary)) if granted >= Some(primary.since) => {
                _ = primary.joined.insert(node.clone())
            }
            _ => {}
        }
    }

    fn begin_primary(&mut self, resource: &ResourceId, node: &NodeId) {
        let old = self.primaries.remove(resource);
        let mut new = Primary { node: Some(node.clone()), since: self.index, ..Primary::default() };
        for (key, claim) in self.claims_of(resource).filter(|(_, claim)| claim.failure.is_none()) {
            let follows =
                |old: &Primary| old.joined.contains(&key.node) && (old.demoted || old.node.as_ref() != Some(&key.node));
            if claim.role == Role::Promoted || old.as_ref().is_none_or(follows) {
                new.joined.insert(key.node.clone());
            }
            if claim.role == Role::Promoted && key.node != *node {
                new.in_sync.insert(key.node.clone());
            }
        }
        if let Some(old) = old.filter(|_| planted(Planted::OldPrimaryStaysFit)) {
            new.in_sync.extend(old.node.clone());
            new.joined.extend(old.node);
        }
        new.joined.insert(node.clone());
        self.primaries.insert(resource.clone(), new);
    }

    /// Notes a promotion that hafen did not make: by hand in a maintenance, or before the resource had a set.
    pub(super) fn find_primary(&mut self, resource: &ResourceId) {
        let Some(spec) = self.spec().filter(|spec| spec.files.of(resource).is_some_and(|set| set.promotable)) else {
            return;
        };
        let Some(node) = self.serving(resource).map(|(key, _)| key.node.clone()) else { return };
        // A primary that somebody stopped or demoted in a maintenance keeps its claim, with a failure.
        let alone = self
            .claims_of(resource)
            .all(|(key, claim)| key.node == node || claim.role != Role::Promoted || claim.failure.is_some());
        let succeeds =
            |old: &Primary| alone && old.node.as_ref() != Some(&node) && self.behind(spec, resource, &node).is_none();
        if self.primaries.get(resource).is_none_or(succeeds) {
            self.begin_primary(resource, &node);
        }
    }

    /// An answer counts only if one primary has served since it was asked for. So the last answer stands when that
    /// primary is lost.
    pub(super) fn apply_in_sync(
        &mut self,
        ctx: &mut Ctx<'_>,
        resource: &ResourceId,
        node: &NodeId,
        began: LogIndex,
        is: bool,
    ) -> Result<(), Refusal> {
        let served = self.serving(resource).is_some_and(|(_, claim)| claim.changed_at <= began);
        let copy = self.claims_of(resource).find(|(key, _)| key.node == *node);
        let same = copy.map_or(!is, |(_, claim)| claim.changed_at <= began && claim.role != Role::Promoted);
        let primary = self.primaries.get_mut(resource).filter(|_| served && same).ok_or(Refusal::StaleObservation)?;
        let changed = if is { primary.in_sync.insert(node.clone()) } else { primary.in_sync.remove(node) };
        if changed {
            let how = if is { "has caught up, and may be promoted" } else { "is behind, and is not promoted" };
            ctx.event(EventKind::InSync, Some(node), None, format!("{resource} on {node} {how}"));
        }
        Ok(())
    }
}
