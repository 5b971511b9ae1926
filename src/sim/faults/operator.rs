//! Simulates an operator who pushes commits, sets and clears overrides, and requests fencing.

use crate::schedule::shorten_timeouts;
use crate::world::{Sim, SimEvent};
use hafen_model::Revision;
use hafen_reconcile::{NodeEvent, PairEvent};
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::{Command, Feature, OverrideKind, OverrideScope};

impl Sim {
    /// An operator runs `hafen fence`.
    pub(super) fn request_fencing(&mut self, host: usize) {
        let node = self.hosts[host].name.clone();
        if !self.newest_state().has(Feature::FenceRequestsNameBoot) {
            _ = self.set_override(OverrideScope::Node(node), OverrideKind::Fence);
            return;
        }
        _ = self.submit_as_operator(vec![Command::FenceBoot {
            node,
            boot: self.boot_seen_by_operator(host),
            test_level: None,
            by: "ann".into(),
            reason: "a test".into(),
            expires_ms: None,
        }]);
    }

    /// An operator unplugs a host that is down, and confirms that on its peer. The host gets power again when the faults
    /// end.
    pub(super) fn confirm_off_to_peer(&mut self, host: usize) {
        if self.hosts[host].is_up || self.hosts[1 - host].is_ignored_by_checkers() {
            return;
        }
        self.hosts[host].is_powered = false;
        let event = PairEvent::PeerConfirmedOff { by: "ann".into(), reason: "a test".into() };
        self.send_to_daemon(1 - host, NodeEvent::Pair(event));
    }

    pub(super) fn set_override(&mut self, scope: OverrideScope, kind: OverrideKind) -> bool {
        let by = "ann".into();
        let reason = "a test".into();
        self.submit_as_operator(vec![Command::SetOverride { scope, kind, by, reason, expires_ms: None }])
    }

    /// Removes the overrides for which `matches` returns true. Returns false if no leader received the commands.
    pub fn clear_overrides(&mut self, matches: impl Fn(&OverrideScope, &OverrideKind) -> bool) -> bool {
        self.check_diagnosis();
        let matching_ids = self
            .newest_state()
            .overrides
            .iter()
            .filter(|(_, entry)| matches(&entry.scope, &entry.kind))
            .map(|(id, _)| *id);
        let commands: Vec<_> = matching_ids.map(|id| Command::ClearOverride { id, by: "ann".into() }).collect();
        commands.is_empty() || self.submit_as_operator(commands)
    }

    pub fn clear_failures(&mut self) {
        self.check_diagnosis();
        self.last_operator_action_at_ms = self.now_ms + 500;
        let mut commands = vec![Command::ClearFailures { resource: None, node: None, by: "ann".into() }];
        commands.extend(self.promotion_score_commands());
        _ = self.submit_as_operator(commands);
    }

    /// Pushes `self.spec` as a new commit, and repeats the push until it has become the target.
    pub fn push(&mut self) {
        for resource in self.spec.resources.values_mut() {
            shorten_timeouts(resource);
        }
        crate::files::refresh_file_sets(&mut self.spec);
        self.reset_spec_if_renames_refused();
        let (digest, chunks) = spec_to_chunks(&self.spec);
        self.pushed_digest = Some(digest);
        let chunk_count = chunks.len() as u32;
        let parent_revision = self.newest_state().target.as_ref().map(|target| target.revision.clone());
        let mut commands = Vec::new();
        for (number, bytes) in (0..).zip(chunks) {
            commands.push(Command::SpecChunk { digest, number, total: chunk_count, bytes });
        }
        let revision = Revision::new(format!("{:010x}{:030x}", self.last_unique_id, 0));
        commands.extend(self.promotion_score_commands());
        let is_already_target = self.newest_state().target.as_ref().is_some_and(|target| target.spec == digest);
        // Do not push if this spec is already the target, or if the cluster has rolled it back.
        if is_already_target || self.newest_state().rollout.matching_rolled_back_revision(&self.spec).is_some() {
            return;
        }
        commands.push(Command::SetTarget { revision, parent: parent_revision, spec: digest, by: "ann".into() });
        let feature_level = self.newest_state().feature_level;
        let can_store_files = self.spec.files.is_empty() || feature_level >= Feature::FileSets.level();
        if can_store_files && (self.spec.cluster.pair.is_none() || feature_level >= Feature::Pairs.level()) {
            _ = self.submit_as_operator(commands);
        }
        // The push is lost if the leader fails, or another push may replace it. So check again later, and push again if
        // necessary.
        self.enqueue(1_000, SimEvent::PushPendingSpec);
    }

    /// The promotion scores that the agents of promotable resources report for each node.
    pub fn promotion_score_commands(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        for (index, node) in self.newest_state().nodes.keys().enumerate() {
            commands.push(Command::SetAttribute {
                node: node.clone(),
                boot: None,
                name: "master-drbd".into(),
                value: Some((10 + index).to_string()),
            });
        }
        commands
    }
}
