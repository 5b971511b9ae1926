//! Clone notifications, called notices here: which replicas of a clone with `notify: true` must be notified of an
//! operation, and which have answered.
//!
//! A node announces an operation (`Command::RequestNotification`), and every active replica answers (`Notified`). Then
//! the operation runs, every active replica answers again, and the notice is deleted. After every accepted command,
//! [`State::update_clone_notifications`] compares the notices with the claims. So nothing else has to tell this module
//! when a claim changes or ends.
//!
//! Invariants:
//! - nobody waits for a replica that cannot answer: it is stopped, failed or in maintenance, or its node is not online.
//!   A failed one is notified only before its own demotion or stop, where PAF recovers a crashed server;
//! - a notice is deleted when all its operations have failed, were withdrawn or lost their claim;
//! - a start and a promotion do not overlap, because a starting replica cannot learn which replica is promoted. The
//!   operation that begins first continues, and the other one is announced again afterwards;
//! - clones without `notify` never cause a command.
//!
//! Notices play no part in safety. Nothing that ends a claim ever waits for a notice. Only a start or a promotion
//! waits, and only for replicas on nodes that are online.

use super::MAX_AGENT_OUTPUT_CHARS;
use crate::apply::{ApplyContext, truncate};
use crate::event::counted;
use crate::overrides::reason_suffix;
use crate::{ClaimKey, EventKind, Feature, Phase, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{
    ActionKind, Epoch, ExecStatus, Incarnation, NodeId, NotifyPhase, NotifyReplicaLists, ResourceId, Role,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of operations in one [`CloneNotificationRequest`], and in its list of planned operations. No
/// clone has nearly as many replicas, and a log entry with this many is still well below its size limit.
pub(super) const MAX_OPERATIONS_PER_NOTIFICATION: usize = 1_000;

/// A pending notification about starts, stops, promotions or demotions of replicas of one clone. All active replicas
/// receive it before and after the operations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneNotification {
    pub resource: ResourceId,
    /// Start, Stop, Promote or Demote.
    pub operation: ActionKind,
    pub stage: CloneNotificationStage,
    /// The instances on which the operation runs, each with its progress.
    #[serde(with = "hafen_model::map_as_list")]
    pub members: BTreeMap<ClaimKey, NotifiedOperationProgress>,
    /// The replicas that have not confirmed the notification yet, with the epochs of their claims.
    #[serde(rename = "owed", with = "hafen_model::map_as_list")]
    pub awaited_answers: BTreeMap<ClaimKey, Epoch>,
    /// The lists of replicas and nodes that agents receive with the notification.
    #[serde(rename = "copies")]
    pub replica_lists: NotifyReplicaLists,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneNotificationStage {
    /// The operation waits until all replicas have confirmed the pre-notification.
    Before,
    /// All replicas have confirmed the pre-notification. The operation may begin, or has begun.
    Doing,
    /// The operation has ended, and the replicas receive the post-notification.
    After,
}

/// The progress of one announced operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotifiedOperationProgress {
    /// The operation has not finished. The value is the epoch of its claim, or None for a start that has no claim yet.
    Pending(Option<Epoch>),
    Done,
}

/// A node's request to notify the replicas of a clone about upcoming operations. The node itself performs at least one
/// of the operations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneNotificationRequest {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub resource: ResourceId,
    pub operation: ActionKind,
    pub keys: Vec<ClaimKey>,
    /// All operations that are planned for replicas of this resource, including the announced ones.
    pub planned: Vec<(ActionKind, ClaimKey)>,
}

/// The result of running the agent's `notify` action on one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneNotificationResult {
    pub notice: Epoch,
    pub stage: CloneNotificationStage,
    pub key: ClaimKey,
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    pub status: ExecStatus,
    /// A one-line message for operators. It never contains a secret.
    pub text: String,
}

impl CloneNotificationStage {
    /// Which notification (pre or post) the replicas receive in this stage, if any.
    pub fn notify_phase(self) -> Option<NotifyPhase> {
        match self {
            Self::Before => Some(NotifyPhase::Before),
            Self::Doing => None,
            Self::After => Some(NotifyPhase::After),
        }
    }
}

impl State {
    /// Whether this resource is a clone with `notify`, in the target or in the definition of one of its claims.
    pub fn has_notify(&self, resource: &ResourceId) -> bool {
        if !self.has(Feature::CloneNotifications) {
            return false;
        }
        let claimed_definitions =
            self.claims_of(resource).filter_map(|(_, claim)| self.definitions.get(&claim.definition));
        let target_definition = self.current_definition(resource).map(|(_, definition)| definition);
        claimed_definitions
            .chain(target_definition)
            .any(|definition| definition.clone.as_ref().is_some_and(|clone| clone.notify))
    }

    /// The pending clone notification about an operation, as long as the operation is not over.
    pub fn clone_notification_for(&self, operation: ActionKind, key: &ClaimKey) -> Option<(Epoch, &CloneNotification)> {
        for (notification_id, notification) in &self.notices {
            if notification.operation == operation
                && matches!(notification.members.get(key), Some(NotifiedOperationProgress::Pending(_)))
            {
                return Some((*notification_id, notification));
            }
        }
        None
    }

    /// Refuses a start or promotion that was never announced, was withdrawn, or still waits for answers. Stops and
    /// demotions are never refused.
    pub(crate) fn check_pre_notification_done(&self, operation: ActionKind, key: &ClaimKey) -> Result<(), Refusal> {
        if planted(Planted::StartsBeforeNotifications) {
            return Ok(());
        }
        match self.clone_notification_for(operation, key) {
            Some((_, notification)) if notification.stage == CloneNotificationStage::Before => {
                Err(Refusal::not_allowed(format!("the other instances are still being notified of the {operation}")))
            }
            None if self.has_notify(&key.instance.resource) => {
                Err(Refusal::not_allowed(format!("the other instances have not been notified of the {operation}")))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn apply_notification_request(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        request: &CloneNotificationRequest,
    ) -> Result<(), Refusal> {
        let CloneNotificationRequest { node, incarnation, resource, operation, keys, planned: planned_operations } =
            request;
        self.check_online(node, incarnation)?;
        if !self.has(Feature::CloneNotifications) {
            return Err(Refusal::NotAllowed {
                reason: "clone notifications require this version of hafen on every node".into(),
            });
        }
        if keys.len() > MAX_OPERATIONS_PER_NOTIFICATION || planned_operations.len() > MAX_OPERATIONS_PER_NOTIFICATION {
            return Err(Refusal::TooLarge { subject: format!("the notification for {resource}") });
        }
        let is_announceable =
            matches!(operation, ActionKind::Start | ActionKind::Stop | ActionKind::Promote | ActionKind::Demote);
        let mut operations = BTreeMap::new();
        for key in keys {
            if key.instance.resource == *resource && self.may_request_notification(*operation, key) {
                let epoch = self.claims.get(key).map(|claim| claim.epoch);
                operations.insert(key.clone(), NotifiedOperationProgress::Pending(epoch));
            }
        }
        if !is_announceable || !operations.keys().any(|key| &key.node == node) || !self.has_notify(resource) {
            return Err(Refusal::NothingToDo);
        }
        if operations.keys().any(|key| self.has_conflicting_operation(*operation, key)) {
            return Err(Refusal::NotAllowed {
                reason: format!("the {operation} is waiting for another instance of {resource}"),
            });
        }
        let notification_id = self.next_epoch();
        let member_names: Vec<String> = operations.keys().map(ToString::to_string).collect();
        let mut awaited_answers = self.notification_recipients(resource);
        for key in operations.keys() {
            if let Some(epoch) = self.failed_recipient_epoch(*operation, key) {
                awaited_answers.insert(key.clone(), epoch);
            }
        }
        let mut replica_lists = self.notification_lists(resource, planned_operations);
        self.track_outgoing_primary(request, &mut replica_lists);
        let text = format!(
            "notifying {} before the {operation} of {}",
            counted(awaited_answers.len(), "instance"),
            member_names.join(", ")
        );
        let notification = CloneNotification {
            resource: resource.clone(),
            operation: *operation,
            stage: CloneNotificationStage::Before,
            members: operations,
            awaited_answers,
            replica_lists,
        };
        self.notices.insert(notification_id, notification);
        ctx.emit_event(EventKind::Announced, None, None, text);
        Ok(())
    }

    /// Whether a node may request a clone notification for an operation. The operation must match the assignment and
    /// the claims, and must have no notification yet. This check limits the number of pending notifications.
    fn may_request_notification(&self, operation: ActionKind, key: &ClaimKey) -> bool {
        if self.clone_notification_for(operation, key).is_some() {
            return false;
        }
        let Some(claim) = self.claims.get(key) else {
            return operation == ActionKind::Start && self.is_assigned(key);
        };
        // A promotion that has already begun was announced before it began, and must not be announced twice.
        let is_under_way = operation == ActionKind::Promote && claim.phase == Phase::Promoting;
        operation != ActionKind::Start && !is_under_way
    }

    /// Notifies the remaining replicas that the instances of `lost_claims` went down with their node. They are reported
    /// as demoted, then as stopped. A MariaDB replica needs this notification to apply the writes that it has received.
    /// Call this before the lost claims are removed.
    pub(crate) fn notify_replicas_of_lost_claims(&mut self, lost_claims: &[ClaimKey]) {
        for key in lost_claims {
            let resource = &key.instance.resource;
            if !self.has(Feature::CloneNotificationsFollowClaims) || !self.has_notify(resource) {
                continue;
            }
            self.forget_lost_outgoing_primary(key);
            let mut planned_operations = Vec::new();
            if self.claims.get(key).is_some_and(|claim| claim.role == Role::Promoted) {
                planned_operations.push((ActionKind::Demote, key.clone()));
            }
            planned_operations.push((ActionKind::Stop, key.clone()));
            for &(operation, _) in &planned_operations {
                // If a notification about this stop is already pending, it reaches the other replicas when the claim
                // ends. No second one is needed.
                if operation == ActionKind::Stop && self.clone_notification_for(operation, key).is_some() {
                    continue;
                }
                let notification = CloneNotification {
                    resource: resource.clone(),
                    operation,
                    stage: CloneNotificationStage::After,
                    members: [(key.clone(), NotifiedOperationProgress::Done)].into(),
                    awaited_answers: self.notification_recipients(resource),
                    replica_lists: self.notification_lists(resource, &planned_operations),
                };
                let notification_id = self.next_epoch();
                self.notices.insert(notification_id, notification);
            }
        }
    }

    pub(crate) fn apply_notification_result(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        result: &CloneNotificationResult,
    ) -> Result<(), Refusal> {
        let CloneNotificationResult { notice: notification_id, stage, key, epoch, incarnation, status, text } = result;
        self.check_claim_holder(key, *epoch, incarnation)?;
        let pending_notification = self.notices.get_mut(notification_id).ok_or(Refusal::NothingToDo)?;
        if pending_notification.stage != *stage || pending_notification.awaited_answers.get(key) != Some(epoch) {
            return Err(Refusal::NothingToDo);
        }
        pending_notification.awaited_answers.remove(key);
        if *status != ExecStatus::Exited(0) {
            let stage_text = if *stage == CloneNotificationStage::Before { "before" } else { "after" };
            let outcome_text = match status {
                ExecStatus::TimedOut => "timed out",
                ExecStatus::Exited(_) | ExecStatus::NotInstalled | ExecStatus::Failed | ExecStatus::Lingering => {
                    "failed"
                }
                ExecStatus::NotRun => "could not be run",
            };
            let text = format!(
                "notify action of {} on {} ({stage_text} {}) {outcome_text}{}",
                key.instance,
                key.node,
                pending_notification.operation,
                reason_suffix(text)
            );
            ctx.emit_claim_event(EventKind::Failed, key, truncate(&text, MAX_AGENT_OUTPUT_CHARS));
        }
        Ok(())
    }

    /// Removes an operation that will not take place from its pending clone notification.
    pub(crate) fn apply_withdraw_notification(
        &mut self,
        notification_id: Epoch,
        key: &ClaimKey,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        self.check_current_daemon_run(&key.node, incarnation)?;
        let notification = self.notices.get_mut(&notification_id).ok_or(Refusal::NothingToDo)?;
        if !matches!(notification.members.get(key), Some(NotifiedOperationProgress::Pending(_))) {
            return Err(Refusal::NothingToDo);
        }
        notification.members.remove(key);
        Ok(())
    }

    /// Updates the pending clone notifications from the current claims. Called after every accepted command.
    pub(crate) fn update_clone_notifications(&mut self) {
        // Return early in the common case, because this function runs after every command.
        if self.notices.is_empty() {
            return;
        }
        let mut notices = std::mem::take(&mut self.notices);
        notices.retain(|_, notification| self.update_clone_notification(notification));
        self.notices = notices;
    }

    /// Updates one clone notification from the current claims. Returns false if the notification is finished and can be
    /// deleted.
    fn update_clone_notification(&self, notification: &mut CloneNotification) -> bool {
        let operation = notification.operation;
        // No replica is notified during a maintenance, so a start or promotion must be announced again afterwards.
        let is_start_or_promote = matches!(operation, ActionKind::Start | ActionKind::Promote);
        let is_awaiting_answers = is_start_or_promote
            && notification.stage == CloneNotificationStage::Before
            && self.has(Feature::CloneNotificationsFollowClaims);
        notification.members.retain(|key, member_progress| {
            let NotifiedOperationProgress::Pending(epoch) = *member_progress else { return true };
            if (is_awaiting_answers && self.is_claim_unmanaged(key)) || self.has_conflicting_operation(operation, key) {
                return false;
            }
            let Some(progress) = self.operation_progress(operation, key, epoch) else { return false };
            *member_progress = progress;
            true
        });
        notification.awaited_answers.retain(|key, epoch| {
            let is_before_own_operation =
                notification.stage == CloneNotificationStage::Before && notification.members.contains_key(key);
            self.can_be_notified(key, *epoch)
                || (is_before_own_operation && self.failed_recipient_epoch(operation, key) == Some(*epoch))
        });
        if notification.members.is_empty() {
            return false;
        }
        let is_done =
            notification.members.values().all(|member_progress| *member_progress == NotifiedOperationProgress::Done);
        match notification.stage {
            CloneNotificationStage::Before | CloneNotificationStage::Doing if is_done => {
                notification.stage = CloneNotificationStage::After;
                notification.awaited_answers = self.notification_recipients(&notification.resource);
            }
            CloneNotificationStage::Before if notification.awaited_answers.is_empty() => {
                notification.stage = CloneNotificationStage::Doing
            }
            CloneNotificationStage::Before | CloneNotificationStage::Doing | CloneNotificationStage::After => {}
        }
        notification.stage != CloneNotificationStage::After || !notification.awaited_answers.is_empty()
    }

    /// Whether an operation that has not begun must wait for another replica. A start waits for a promotion in
    /// progress, and a promotion waits for a start in progress.
    fn has_conflicting_operation(&self, operation: ActionKind, key: &ClaimKey) -> bool {
        let conflicting_phase = match (operation, self.claims.get(key)) {
            (ActionKind::Start, None) => Phase::Promoting,
            (ActionKind::Promote, Some(claim)) if claim.phase != Phase::Promoting && claim.role != Role::Promoted => {
                Phase::Starting
            }
            _ => return false,
        };
        if !self.has(Feature::CloneNotificationsFollowClaims) {
            return false;
        }
        self.claims_of(&key.instance.resource).any(|(other_key, claim)| {
            claim.phase == conflicting_phase
                && claim.failure.is_none()
                && self.is_online(&other_key.node)
                && !self.is_claim_unmanaged(other_key)
        })
    }

    /// The progress of an announced operation. None: it failed, or will not take place.
    pub(super) fn operation_progress(
        &self,
        operation: ActionKind,
        key: &ClaimKey,
        epoch: Option<Epoch>,
    ) -> Option<NotifiedOperationProgress> {
        let claim = self.claims.get(key).filter(|claim| epoch.is_none_or(|epoch| claim.epoch == epoch));
        let pending_progress = Some(NotifiedOperationProgress::Pending(claim.map(|claim| claim.epoch)));
        let Some(claim) = claim else {
            return match operation {
                // A stop is done once the claim is gone, whether the node released the claim or was fenced.
                ActionKind::Stop => Some(NotifiedOperationProgress::Done),
                ActionKind::Start if epoch.is_none() && self.is_online(&key.node) => pending_progress,
                _ => None,
            };
        };
        if claim.failure.as_ref().is_some_and(|failure| failure.action == operation) {
            return None;
        }
        match (operation, claim.phase) {
            (ActionKind::Stop, _) => pending_progress,
            (_, Phase::Stopping) => None,
            (ActionKind::Start, Phase::Starting) => pending_progress,
            (ActionKind::Start, _) => Some(NotifiedOperationProgress::Done),
            (ActionKind::Promote, Phase::Promoting) | (ActionKind::Demote, Phase::Demoting | Phase::Promoting) => {
                pending_progress
            }
            (ActionKind::Promote, Phase::Running) if claim.failure.is_some() => None,
            (ActionKind::Promote, Phase::Running) if claim.role == Role::Promoted => {
                Some(NotifiedOperationProgress::Done)
            }
            (ActionKind::Demote, Phase::Running) if claim.role != Role::Promoted => {
                Some(NotifiedOperationProgress::Done)
            }
            (ActionKind::Promote | ActionKind::Demote, Phase::Running | Phase::Reloading) => pending_progress,
            (_, _) => None,
        }
    }

    /// The replicas that must be notified at this moment, with the epochs of their claims.
    fn notification_recipients(&self, resource: &ResourceId) -> BTreeMap<ClaimKey, Epoch> {
        let claims = self.claims_of(resource).map(|(key, claim)| (key.clone(), claim.epoch));
        claims.filter(|(key, epoch)| self.can_be_notified(key, *epoch)).collect()
    }

    /// Whether the replica with this claim and epoch can answer a notification.
    fn can_be_notified(&self, key: &ClaimKey, epoch: Epoch) -> bool {
        let is_active = self.claims.get(key).is_some_and(|claim| claim.epoch == epoch && claim.is_running());
        is_active && self.is_online(&key.node) && !self.is_claim_unmanaged(key)
    }

    /// The epoch of a failed replica that can be notified before this operation on itself.
    fn failed_recipient_epoch(&self, operation: ActionKind, key: &ClaimKey) -> Option<Epoch> {
        let claim = self.claims.get(key)?;
        let failure = claim.failure.as_ref()?;
        let is_recovering = matches!(operation, ActionKind::Demote | ActionKind::Stop)
            && claim.phase == Phase::Running
            && !failure.blocked
            && !failure.fence;
        let can_answer = self.is_online(&key.node) && !self.is_claim_unmanaged(key);
        (self.has(Feature::RecoveryNotifications) && is_recovering && can_answer).then_some(claim.epoch)
    }

    fn is_claim_unmanaged(&self, key: &ClaimKey) -> bool {
        self.is_unmanaged_on(&key.instance.resource, &key.node)
    }
}
