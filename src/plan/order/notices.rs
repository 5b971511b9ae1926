//! Clones with `notify`: the other copies are notified before an operation, and after it.
//!
//! Input: the announced operations of the state. Output: a step for every copy that has not answered a notice yet, an
//! edge from it to the steps that wait for that answer, and a mark on steps that nobody has announced yet.
//!
//! A step that its node has begun is never delayed. As in Pacemaker, the notices after an operation come before the
//! next announcement for the same resource, and starts and promotions do not overlap: a copy that starts could not
//! learn which one is promoted. An operation that is already announced does not wait for other notices.

use super::Builder;
use crate::order::graph::{At, StepKind};
use hafen_model::{ActionKind, Epoch, Reason, ResourceId};
use hafen_state::{ClaimKey, Member, NoticeStage};
use std::collections::BTreeMap;

impl Builder<'_, '_> {
    pub(super) fn notice_edges(&mut self) {
        let state = self.world.state;
        let mut asked: BTreeMap<&ResourceId, bool> = BTreeMap::new();
        let mut announced: BTreeMap<(ActionKind, &ClaimKey), Epoch> = BTreeMap::new();
        for (number, notice) in &state.notices {
            let pending = notice.members.iter().filter(|(_, member)| matches!(member, Member::Pending(_)));
            for (key, _) in pending {
                announced.entry((notice.operation, key)).or_insert(*number);
            }
        }
        let mut steps: BTreeMap<_, Vec<At>> = BTreeMap::new();
        for made in &self.made {
            let Some(operation) = made.kind.operation() else { continue };
            let resource = &self.wants.insts[made.inst].id.resource;
            let notifies = *asked.entry(resource).or_insert_with(|| state.notifies(resource));
            let vertex = &mut self.graph.graph[made.at];
            if vertex.running || !notifies {
                continue;
            }
            let notice = announced.get(&(operation, &vertex.step.key)).copied();
            vertex.unannounced = notice.is_none();
            // Announced steps wait for their own notice. The others wait for notices of earlier operations.
            steps.entry((resource.clone(), notice)).or_default().push(made.at);
        }
        for (number, notice) in &state.notices {
            let waiting = match notice.stage {
                NoticeStage::Before => steps.get(&(notice.resource.clone(), Some(*number))),
                NoticeStage::Doing | NoticeStage::After => steps.get(&(notice.resource.clone(), None)),
            };
            let rivals = match notice.operation {
                ActionKind::Start => Some((StepKind::Start, StepKind::Promote)),
                ActionKind::Promote => Some((StepKind::Promote, StepKind::Start)),
                _ => None,
            };
            if let Some((first, then)) = rivals {
                let pending = notice.members.iter().filter(|(_, member)| matches!(member, Member::Pending(_)));
                let announced = pending.filter_map(|(key, _)| self.graph.index.get(&(first.clone(), key.clone())));
                // A step that waits for more than its own notice could wait for its rival.
                let firsts: Vec<At> = announced.copied().filter(|step| self.graph.is_free(*step)).collect();
                for &step in steps.get(&(notice.resource.clone(), None)).into_iter().flatten() {
                    if self.graph.graph[step].step.kind == then {
                        firsts.iter().for_each(|first| self.edge(*first, step));
                    }
                }
            }
            for key in notice.owed.keys() {
                let reason = Reason::Told { instance: key.instance.clone() };
                let told = self.vertex(StepKind::Notify { notice: *number }, key.clone(), reason, false);
                for step in waiting.into_iter().flatten() {
                    self.edge(told, *step);
                }
            }
        }
    }
}
