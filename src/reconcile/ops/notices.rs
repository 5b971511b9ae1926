//! Notices: this node announces its operations on clones with `notify`, and its copies answer the announcements of
//! other nodes.
//!
//! A copy has answered when its agent's `notify` has ended, with any result. A failure is shown to people and delays
//! nothing. The time-out of `notify` limits the wait. A node that does not answer at all becomes suspect, and then no
//! operation waits for it.

use crate::Node;
use crate::node::ProposalTag;
use hafen_model::{ActionKind, Epoch, InstanceDefinition, NotifyData};
use hafen_state::{Announcement, ClaimKey, Command, NoticeProgress, NoticeStage};
use std::sync::Arc;

/// The number of a notice and its stage. An instance is notified once for each.
pub(crate) type NoticeRound = (Epoch, NoticeStage);

impl Node {
    /// Announces operations that wait only for their announcement, and withdraws those that will not take place.
    pub(crate) fn announce_operations(&mut self) {
        let me = self.config.node.clone();
        for to_announce in self.graph.to_announce(&me) {
            // A node that is leaving starts nothing.
            if to_announce.operation == ActionKind::Start && self.is_leaving() {
                continue;
            }
            let tag = ProposalTag::Announce(to_announce.resource.clone(), to_announce.operation);
            let announcement = Announcement {
                node: me.clone(),
                incarnation: self.config.incarnation.clone(),
                resource: to_announce.resource,
                operation: to_announce.operation,
                keys: to_announce.keys,
                planned: to_announce.planned,
            };
            self.propose_once(tag, Command::Announce(announcement));
        }
        let state = Arc::clone(&self.state);
        for (notice_id, notice) in &state.notices {
            let pending = notice.members.iter().filter(|(_, member)| matches!(member, NoticeProgress::Pending(_)));
            for (key, _) in pending.filter(|(key, _)| key.node == me) {
                let is_obsolete =
                    notice.operation == ActionKind::Start && self.is_leaving() && self.own_claim(key).is_none();
                if is_obsolete || !self.graph.has(notice.operation, key) {
                    let incarnation = self.config.incarnation.clone();
                    let command = Command::Withdraw { notice: *notice_id, key: key.clone(), incarnation };
                    self.propose_once(ProposalTag::Withdraw(*notice_id, key.clone()), command);
                }
            }
        }
    }

    /// Runs `notify` for an instance of this node, because of an operation on any copy of its clone.
    pub(crate) fn notify(&mut self, key: ClaimKey, notice_id: Epoch) {
        let Some(claim) = self.own_claim(&key).cloned() else { return };
        let Some(stage) = self.state.notices.get(&notice_id).map(|notice| notice.stage) else { return };
        self.begin_notify(key, &claim, (notice_id, stage));
    }

    /// Whether this agent applies changed parameters with the action of OCF 1.0 (`reload`), and not with that of OCF
    /// 1.1 (`reload-agent`).
    pub(crate) fn reloads_by_ocf_1_0(&self, definition: &InstanceDefinition) -> bool {
        let traits = self.state.spec().and_then(|spec| spec.agents.get(&definition.resource.agent));
        traits.and_then(|traits| traits.reload.as_ref()).is_some_and(|reload| reload.legacy)
    }

    /// The lists of copies for the agent. They come from the notice that it is notified of, or from the notice that
    /// announced its own operation.
    pub(crate) fn notice_view(
        &self,
        key: &ClaimKey,
        kind: ActionKind,
        notice_round: Option<NoticeRound>,
    ) -> Option<Arc<NotifyData>> {
        let notice_id = match notice_round {
            Some((notice_id, _)) => notice_id,
            None => self.state.notice_of(kind, key)?.0,
        };
        let notice = self.state.notices.get(&notice_id)?;
        let subject = notice_round.and_then(|(_, stage)| Some((stage.moment()?, notice.operation)));
        Some(Arc::new(NotifyData { announced_action: subject, instances: notice.copies.clone() }))
    }
}
