//! Checks clones with `notify`: an operation runs only after every reachable replica was notified of it.

use super::{CheckedAction, Invariant};
use crate::world::Sim;
use hafen_model::{ActionKind, Epoch, NotifyPhase};
use hafen_state::{ClaimKey, CloneNotificationStage, Membership};

impl Sim {
    pub(super) fn check_replicas_were_notified(&mut self, action: &CheckedAction<'_>) {
        let kind = action.request.kind;
        let request = action.request;
        let resource = &request.instance.resource;
        let acting_node = action.key.node.clone();
        if kind == ActionKind::Notify {
            let Some((NotifyPhase::Before, operation)) =
                request.notify_data.as_ref().and_then(|notice| notice.announced_action)
            else {
                return;
            };
            self.checker.notified_nodes.entry((resource.clone(), operation)).or_default().insert(acting_node);
            return;
        }
        // Operations that began without a quorum, or before the feature level was raised, need no notification.
        let Some((notice_id, notice)) = action.local_state.clone_notification_for(kind, &action.key) else { return };
        let is_stop_or_demote = matches!(kind, ActionKind::Stop | ActionKind::Demote);
        if notice.stage == CloneNotificationStage::Before && is_stop_or_demote {
            // The stop was proposed before the notification began, and was committed late. It may run without waiting
            // for the notification, because the log never refuses a stop or a demotion.
            return;
        }
        if notice.stage == CloneNotificationStage::Before {
            let message = format!("{} before {:?} were told", action.description, notice.awaited_answers);
            return self.report_violation(Invariant::CloneNotifications, message);
        }
        let notified_nodes = self.checker.notified_nodes.get(&(resource.clone(), kind)).cloned().unwrap_or_default();
        let unnotified_replica = notice.replica_lists.active.iter().find(|(id, node)| {
            let key = ClaimKey { instance: id.clone(), node: node.clone() };
            self.could_receive_notification(&key, notice_id) && !notified_nodes.contains(node)
        });
        if let Some((id, node)) = unnotified_replica {
            let message = format!("{}, but {id} on {node} was never told", action.description);
            self.report_violation(Invariant::CloneNotifications, message);
        }
        self.stats.notified_clone_op_count += 1;
    }

    /// Whether an instance could have received a notification: it was running on an online node, outside a
    /// maintenance, for as long as the notification was pending.
    fn could_receive_notification(&self, key: &ClaimKey, notice_id: Epoch) -> bool {
        let states_with_notice = self.states.iter().rev().skip_while(|state| !state.notices.contains_key(&notice_id));
        states_with_notice.take_while(|state| state.notices.contains_key(&notice_id)).all(|state| {
            state.claims.get(key).is_some_and(|claim| claim.is_running())
                && state.nodes[&key.node].membership == Membership::Online
                && !state.is_unmanaged_on(&key.instance.resource, &key.node)
        })
    }
}
