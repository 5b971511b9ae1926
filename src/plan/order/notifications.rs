//! Plans the notifications for clones with `notify`: the replicas are notified before and after an operation.
//!
//! A notification is a record in `State::notices` that announces one operation to the replicas. This module adds a
//! notify step for every replica that has not answered a notification yet, and makes the affected steps wait for it. It
//! also marks the steps for which no notification exists yet.
//!
//! A step that its node has begun is never delayed. As in Pacemaker, the notifications after an operation come before
//! the next announcement for the same resource. Starts and promotions do not overlap, because a starting replica could
//! not learn which replica is promoted. An operation that is already announced does not wait for other notifications.

use crate::index::StepIdx;
use crate::order::StepGraphBuilder;
use crate::order::graph::StepKind;
use hafen_model::{ActionKind, Epoch, Reason, ResourceId};
use hafen_state::{ClaimKey, CloneNotificationStage, NotifiedOperationProgress};
use std::collections::BTreeMap;

impl StepGraphBuilder<'_, '_> {
    pub(super) fn add_clone_notification_edges(&mut self) {
        let state = self.ctx.state;
        let mut has_notify_by_resource: BTreeMap<&ResourceId, bool> = BTreeMap::new();
        let mut notification_by_operation: BTreeMap<(ActionKind, &ClaimKey), Epoch> = BTreeMap::new();
        for (notification_id, notification) in &state.notices {
            let pending_members = notification
                .members
                .iter()
                .filter(|(_, member)| matches!(member, NotifiedOperationProgress::Pending(_)));
            for (key, _) in pending_members {
                notification_by_operation.entry((notification.operation, key)).or_insert(*notification_id);
            }
        }
        let mut steps_by_notification: BTreeMap<_, Vec<StepIdx>> = BTreeMap::new();
        for step in &self.instance_steps {
            let Some(operation) = step.kind.operation() else { continue };
            let resource = &self.instance_plans.instances[step.instance].id.resource;
            let has_notify = *has_notify_by_resource.entry(resource).or_insert_with(|| state.has_notify(resource));
            let vertex = &mut self.graph.step_graph[step.vertex];
            if vertex.is_running || !has_notify {
                continue;
            }
            let notification = notification_by_operation.get(&(operation, &vertex.step.key)).copied();
            vertex.needs_clone_notification = notification.is_none();
            // If the replicas are being notified of a step, that step waits until they have answered. Other steps wait
            // until the replicas have been notified of the earlier operations.
            steps_by_notification.entry((resource.clone(), notification)).or_default().push(step.vertex);
        }
        for (notification_id, notification) in &state.notices {
            let waiting_steps = match notification.stage {
                CloneNotificationStage::Before => {
                    steps_by_notification.get(&(notification.resource.clone(), Some(*notification_id)))
                }
                CloneNotificationStage::Doing | CloneNotificationStage::After => {
                    steps_by_notification.get(&(notification.resource.clone(), None))
                }
            };
            let announced_and_waiting_kinds = match notification.operation {
                ActionKind::Start => Some((StepKind::Start, StepKind::Promote)),
                ActionKind::Promote => Some((StepKind::Promote, StepKind::Start)),
                _ => None,
            };
            if let Some((first, then)) = announced_and_waiting_kinds {
                let pending_members = notification
                    .members
                    .iter()
                    .filter(|(_, member)| matches!(member, NotifiedOperationProgress::Pending(_)));
                let announced_steps =
                    pending_members.filter_map(|(key, _)| self.graph.vertex_by_step.get(&(first.clone(), key.clone())));
                // Wait only for announced steps that have no other predecessor. Such a predecessor could be the
                // conflicting start or promotion itself, which would deadlock.
                let unobstructed_steps: Vec<StepIdx> =
                    announced_steps.copied().filter(|step| self.graph.has_no_blocker_or_predecessor(*step)).collect();
                for &step in steps_by_notification.get(&(notification.resource.clone(), None)).into_iter().flatten() {
                    if self.graph.step_graph[step].step.kind == then {
                        for &first in &unobstructed_steps {
                            self.add_required_edge(first, step);
                        }
                    }
                }
            }
            for key in notification.awaited_answers.keys() {
                let reason = Reason::AwaitsNotification { instance: key.instance.clone() };
                let notify_step =
                    self.ensure_vertex(StepKind::Notify { notice: *notification_id }, key.clone(), reason, false);
                for step in waiting_steps.into_iter().flatten() {
                    self.add_required_edge(notify_step, *step);
                }
            }
        }
    }
}
