//! Notices: which copies of a clone with `notify: true` must be notified of an operation, and which have answered.
//!
//! The owner of a step announces it (`Announce`) → every active copy answers (`Notified`) → the operation runs → every
//! active copy answers again → the notice is deleted. After every accepted command, [`State::follow_notices`] compares
//! the notices with the claims. So nothing else has to tell this module when a claim changes or ends.
//!
//! Invariants:
//! - a copy that cannot answer any more is not waited for: it is stopped, failed or in maintenance, or its node is not
//!   online;
//! - a notice is deleted when all its operations have failed, were withdrawn or lost their claim;
//! - a start and a promotion do not overlap, because a copy that starts cannot learn which one is promoted. The first
//!   that begins goes on, and the other is announced anew after it;
//! - clones without `notify` never cause a command.
//!
//! Deliberately absent: safety. Nothing that ends a claim ever waits for a notice. Only a start or a promotion waits,
//! and only for copies on nodes that are online.

use crate::apply::Ctx;
use crate::{Claim, ClaimKey, EventKind, Phase, Refusal, SECTIONS_LEVEL, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{
    ActionKind, Copies, CopyAt, Epoch, ExecStatus, Incarnation, InstanceId, Moment, NodeId, ResourceId, Role,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// From this feature level on, operations are announced.
pub const NOTICES_LEVEL: u32 = 2;
/// The most operations in one announcement, and in its list of planned operations. No clone has nearly as many copies,
/// and an entry with this many is still well below its size limit.
const MAX_LISTED: usize = 1_000;
/// Output of agents is cut to this many characters in the log.
const MAX_TEXT: usize = 240;

/// Operations of one kind on copies of one resource. All active copies are notified of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    pub resource: ResourceId,
    /// Start, Stop, Promote or Demote.
    pub operation: ActionKind,
    pub stage: NoticeStage,
    pub members: BTreeMap<ClaimKey, Member>,
    /// The copies that have not answered yet, with the epochs of their claims.
    pub owed: BTreeMap<ClaimKey, Epoch>,
    pub copies: Copies,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoticeStage {
    /// The operation waits until all copies have answered.
    Before,
    /// All copies have answered. The operation may begin, or has begun.
    Doing,
    After,
}

/// The progress of one announced operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Member {
    /// The epoch of the claim for the operation. None: a start that has no claim yet.
    Pending(Option<Epoch>),
    Done,
}

/// The announcement of operations by the node that performs at least one of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub resource: ResourceId,
    pub operation: ActionKind,
    pub keys: Vec<ClaimKey>,
    /// All operations that are planned for copies of this resource, including the announced ones.
    pub planned: Vec<(ActionKind, ClaimKey)>,
}

/// The answer of one copy to a notice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoticeAnswer {
    pub notice: Epoch,
    pub stage: NoticeStage,
    pub key: ClaimKey,
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    pub status: ExecStatus,
    /// One line for people. It never contains a secret.
    pub text: String,
}

impl NoticeStage {
    /// Which notification copies receive in this stage. None: no notification.
    pub fn moment(self) -> Option<Moment> {
        match self {
            Self::Before => Some(Moment::Before),
            Self::Doing => None,
            Self::After => Some(Moment::After),
        }
    }
}

impl State {
    /// Whether operations on copies of this resource are announced.
    pub fn notifies(&self, resource: &ResourceId) -> bool {
        let pinned = || self.claims_of(resource).filter_map(|(_, claim)| self.definitions.get(&claim.definition));
        let current = || self.current_definition(resource).map(|(_, definition)| definition);
        self.feature_level >= NOTICES_LEVEL
            && pinned().chain(current()).any(|definition| definition.clone.as_ref().is_some_and(|clone| clone.notify))
    }

    /// The notice that announced an operation, as long as the operation is not over.
    pub fn notice_of(&self, operation: ActionKind, key: &ClaimKey) -> Option<(Epoch, &Notice)> {
        let is_it = |notice: &Notice| {
            notice.operation == operation && matches!(notice.members.get(key), Some(Member::Pending(_)))
        };
        self.notices.iter().find(|(_, notice)| is_it(notice)).map(|(number, notice)| (*number, notice))
    }

    /// Refuses a start or promotion that was never announced, was withdrawn, or still waits for answers. Stops and
    /// demotions are never refused.
    pub(crate) fn check_told(&self, operation: ActionKind, key: &ClaimKey) -> Result<(), Refusal> {
        let why = match self.notice_of(operation, key) {
            _ if planted(Planted::StartsUntold) => return Ok(()),
            Some((_, notice)) if notice.stage == NoticeStage::Before => "the other copies are still being notified of",
            None if self.notifies(&key.instance.resource) => "nobody announced",
            Some(_) | None => return Ok(()),
        };
        Err(Refusal::NotAllowed { why: format!("{why} the {operation}") })
    }

    pub(crate) fn apply_announce(&mut self, ctx: &mut Ctx<'_>, what: &Announcement) -> Result<(), Refusal> {
        let Announcement { node, incarnation, resource, operation, keys, planned } = what;
        self.check_online(node, incarnation)?;
        if self.feature_level < NOTICES_LEVEL {
            return Err(Refusal::NotAllowed { why: "not every node knows notices yet".into() });
        }
        if keys.len() > MAX_LISTED || planned.len() > MAX_LISTED {
            return Err(Refusal::TooLarge { what: format!("the announcement for {resource}") });
        }
        let operates =
            matches!(operation, ActionKind::Start | ActionKind::Stop | ActionKind::Promote | ActionKind::Demote);
        let fits = |key: &ClaimKey| match self.claims.get(key) {
            // Announcements must fit what is assigned and claimed. This bounds the number of notices.
            None => {
                let assigned = self.assignment.get(&key.instance);
                *operation == ActionKind::Start && assigned.is_some_and(|assigned| assigned.to.node == key.node)
            }
            // An operation that is already under way was announced before.
            Some(claim) => {
                let under_way = *operation == ActionKind::Promote && claim.phase == Phase::Promoting;
                *operation != ActionKind::Start && !under_way
            }
        };
        let members: BTreeMap<ClaimKey, Member> = keys
            .iter()
            .filter(|key| &key.instance.resource == resource && fits(key) && self.notice_of(*operation, key).is_none())
            .map(|key| (key.clone(), Member::Pending(self.claims.get(key).map(|claim| claim.epoch))))
            .collect();
        if !operates || !members.keys().any(|key| &key.node == node) || !self.notifies(resource) {
            return Err(Refusal::NothingToDo);
        }
        if members.keys().any(|key| self.is_overtaken(*operation, key)) {
            return Err(Refusal::NotAllowed { why: format!("the {operation} waits for another copy of {resource}") });
        }
        let number = self.next_epoch();
        let names: Vec<String> = members.keys().map(ToString::to_string).collect();
        let owed = self.who_listens(resource);
        let text = format!("{operation} of {} announced to {} copies", names.join(", "), owed.len());
        let copies = self.copies(resource, planned);
        let (resource, operation, stage) = (resource.clone(), *operation, NoticeStage::Before);
        self.notices.insert(number, Notice { resource, operation, stage, members, owed, copies });
        ctx.event(EventKind::Announced, None, None, text);
        Ok(())
    }

    /// Tells the other copies that these went down with their node: they count as demoted, then as stopped. Only then
    /// does a replica of MariaDB apply what it has received. Call it before their claims end.
    pub(crate) fn announce_loss(&mut self, lost: &[ClaimKey]) {
        for key in lost {
            let resource = &key.instance.resource;
            if self.feature_level < SECTIONS_LEVEL || !self.notifies(resource) {
                continue;
            }
            let promoted = self.claims.get(key).is_some_and(|claim| claim.role == Role::Promoted);
            let operations = promoted.then_some(ActionKind::Demote).into_iter().chain([ActionKind::Stop]);
            let planned: Vec<_> = operations.map(|operation| (operation, key.clone())).collect();
            for &(operation, _) in &planned {
                // If the stop was announced, its own notice tells the other copies when the claim ends.
                if operation == ActionKind::Stop && self.notice_of(operation, key).is_some() {
                    continue;
                }
                let (owed, copies) = (self.who_listens(resource), self.copies(resource, &planned));
                let (resource, stage, members) =
                    (resource.clone(), NoticeStage::After, [(key.clone(), Member::Done)].into());
                let number = self.next_epoch();
                self.notices.insert(number, Notice { resource, operation, stage, members, owed, copies });
            }
        }
    }

    pub(crate) fn apply_notified(&mut self, ctx: &mut Ctx<'_>, told: &NoticeAnswer) -> Result<(), Refusal> {
        let NoticeAnswer { notice, stage, key, epoch, incarnation, status, text } = told;
        self.check_owner(key, *epoch, incarnation)?;
        let known = self.notices.get_mut(notice).filter(|notice| notice.stage == *stage);
        let Some(known) = known.filter(|known| known.owed.get(key) == Some(epoch)) else {
            return Err(Refusal::NothingToDo);
        };
        known.owed.remove(key);
        if *status != ExecStatus::Exited(0) {
            let when = if *stage == NoticeStage::Before { "before" } else { "after" };
            let how = match status {
                ExecStatus::TimedOut => "timed out",
                ExecStatus::Exited(_) | ExecStatus::NotInstalled | ExecStatus::Failed | ExecStatus::Lingering => {
                    "failed"
                }
                ExecStatus::NotRun => "was not run",
            };
            let text = format!("notify {when} {} of {key} {how}: {text}", known.operation);
            let text = text.chars().take(MAX_TEXT).collect();
            ctx.event(EventKind::Failed, Some(&key.node), Some(&key.instance), text);
        }
        Ok(())
    }

    /// An announced operation will not take place.
    pub(crate) fn apply_withdraw(
        &mut self,
        number: Epoch,
        key: &ClaimKey,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        self.check_incarnation(&key.node, incarnation)?;
        let notice = self.notices.get_mut(&number).ok_or(Refusal::NothingToDo)?;
        match notice.members.get(key) {
            Some(Member::Pending(_)) => _ = notice.members.remove(key),
            Some(Member::Done) | None => return Err(Refusal::NothingToDo),
        }
        Ok(())
    }

    /// Updates the notices from the claims. Called after every accepted command.
    pub(crate) fn follow_notices(&mut self) {
        // There are usually no notices.
        if self.notices.is_empty() {
            return;
        }
        let mut notices = std::mem::take(&mut self.notices);
        notices.retain(|_, notice| self.follow_notice(notice));
        self.notices = notices;
    }

    /// Updates one notice. False: the notice is over.
    fn follow_notice(&self, notice: &mut Notice) -> bool {
        let operation = notice.operation;
        // No copy is notified during a maintenance, so a start or promotion is announced anew after it.
        let begins = matches!(operation, ActionKind::Start | ActionKind::Promote);
        let untold = begins && notice.stage == NoticeStage::Before && self.feature_level >= SECTIONS_LEVEL;
        notice.members.retain(|key, member| match *member {
            Member::Done => true,
            Member::Pending(_) if untold && self.is_left_alone(key) => false,
            Member::Pending(_) if self.is_overtaken(operation, key) => false,
            Member::Pending(epoch) => match self.progress(operation, key, epoch) {
                Some(now) => {
                    *member = now;
                    true
                }
                None => false,
            },
        });
        notice.owed.retain(|key, epoch| self.listens(key, *epoch));
        if notice.members.is_empty() {
            return false;
        }
        let done = notice.members.values().all(|member| *member == Member::Done);
        match notice.stage {
            NoticeStage::Before | NoticeStage::Doing if done => {
                notice.stage = NoticeStage::After;
                notice.owed = self.who_listens(&notice.resource);
            }
            NoticeStage::Before if notice.owed.is_empty() => notice.stage = NoticeStage::Doing,
            NoticeStage::Before | NoticeStage::Doing | NoticeStage::After => {}
        }
        notice.stage != NoticeStage::After || !notice.owed.is_empty()
    }

    /// Whether a start has not begun while another copy is being promoted, or a promotion while another copy starts.
    fn is_overtaken(&self, operation: ActionKind, key: &ClaimKey) -> bool {
        let rival = match (operation, self.claims.get(key)) {
            (ActionKind::Start, None) => Phase::Promoting,
            (ActionKind::Promote, Some(claim)) if claim.phase != Phase::Promoting && claim.role != Role::Promoted => {
                Phase::Starting
            }
            _ => return false,
        };
        let is_under_way = |(other, claim): (&ClaimKey, &Claim)| {
            claim.phase == rival && claim.failure.is_none() && self.is_online(&other.node) && !self.is_left_alone(other)
        };
        self.feature_level >= SECTIONS_LEVEL && self.claims_of(&key.instance.resource).any(is_under_way)
    }

    /// The progress of an announced operation. None: it failed, or will not take place.
    fn progress(&self, operation: ActionKind, key: &ClaimKey, epoch: Option<Epoch>) -> Option<Member> {
        let claim = self.claims.get(key).filter(|claim| epoch.is_none_or(|epoch| claim.epoch == epoch));
        let pending = Some(Member::Pending(claim.map(|claim| claim.epoch)));
        let failed = |claim: &Claim| claim.failure.as_ref().is_some_and(|failure| failure.action == operation);
        let Some(claim) = claim else {
            return match operation {
                // The claim is gone, so the instance does not run there any more, whatever ended it.
                ActionKind::Stop => Some(Member::Done),
                ActionKind::Start if epoch.is_none() && self.is_online(&key.node) => pending,
                _ => None,
            };
        };
        if failed(claim) {
            return None;
        }
        match (operation, claim.phase) {
            (ActionKind::Stop, _) => pending,
            (_, Phase::Stopping) => None,
            (ActionKind::Start, Phase::Starting) => pending,
            (ActionKind::Start, _) => Some(Member::Done),
            (ActionKind::Promote, Phase::Promoting) | (ActionKind::Demote, Phase::Demoting | Phase::Promoting) => {
                pending
            }
            (ActionKind::Promote, Phase::Running) if claim.failure.is_some() => None,
            (ActionKind::Promote, Phase::Running) if claim.role == Role::Promoted => Some(Member::Done),
            (ActionKind::Demote, Phase::Running) if claim.role != Role::Promoted => Some(Member::Done),
            (ActionKind::Promote | ActionKind::Demote, Phase::Running | Phase::Reloading) => pending,
            (_, _) => None,
        }
    }

    /// The copies that must be notified at this moment.
    fn who_listens(&self, resource: &ResourceId) -> BTreeMap<ClaimKey, Epoch> {
        let claims = self.claims_of(resource).map(|(key, claim)| (key.clone(), claim.epoch));
        claims.filter(|(key, epoch)| self.listens(key, *epoch)).collect()
    }

    /// Whether this copy can answer a notification.
    fn listens(&self, key: &ClaimKey, epoch: Epoch) -> bool {
        let active = self.claims.get(key).is_some_and(|claim| claim.epoch == epoch && claim.is_running());
        active && self.is_online(&key.node) && !self.is_left_alone(key)
    }

    fn is_left_alone(&self, key: &ClaimKey) -> bool {
        self.is_hands_off(&key.instance.resource, &key.node)
    }

    /// The lists of copies and nodes that agents receive with a notification.
    fn copies(&self, resource: &ResourceId, planned: &[(ActionKind, ClaimKey)]) -> Copies {
        let at = |key: &ClaimKey| (key.instance.clone(), key.node.clone());
        let to_be = |kind: ActionKind| -> Vec<CopyAt> {
            let those = planned.iter().filter(|(other, key)| *other == kind && &key.instance.resource == resource);
            // The proposer's plan may be old, so leave out operations that are already done.
            let epoch = |key: &ClaimKey| self.claims.get(key).map(|claim| claim.epoch);
            let open = |key: &ClaimKey| matches!(self.progress(kind, key, epoch(key)), Some(Member::Pending(_)));
            those.filter(|(_, key)| open(key)).map(|(_, key)| at(key)).collect()
        };
        let claims = || self.claims_of(resource).filter(|(_, claim)| claim.phase != Phase::Starting);
        let in_role = |role: Role| claims().filter(|(_, claim)| claim.role == role).map(|(key, _)| at(key)).collect();
        let most = self.limits(resource).map_or(0, |limits| limits.total).min(MAX_LISTED as u32);
        let numbers = (0..most).map(|number| InstanceId::numbered(resource.clone(), number));
        let nodes = self.nodes.iter().filter(|(name, node)| self.is_online(name) && node.may_have_run());
        Copies {
            start: to_be(ActionKind::Start),
            stop: to_be(ActionKind::Stop),
            promote: to_be(ActionKind::Promote),
            demote: to_be(ActionKind::Demote),
            active: claims().map(|(key, _)| at(key)).collect(),
            promoted: in_role(Role::Promoted),
            unpromoted: in_role(Role::Unpromoted),
            inactive: numbers.filter(|id| !claims().any(|(key, _)| &key.instance == id)).collect(),
            available: nodes.map(|(name, _)| name.clone()).collect(),
        }
    }
}
