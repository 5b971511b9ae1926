//! Membership: nodes join, restart their daemons and leave, and one of them leads.

use super::evidence::BootEndEvidence;
use crate::apply::ApplyContext;
use crate::{
    AdmittedNode, EventKind, Feature, Leader, Membership, NodeJoinInfo, NodeState, OverrideKind, Refusal, State,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, Incarnation, NodeId};

impl State {
    pub(crate) fn apply_leader_start(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node: &NodeId,
        incarnation: &Incarnation,
        term: u64,
    ) -> Result<(), Refusal> {
        if self.leader.as_ref().is_some_and(|leader| leader.term > term) {
            return Err(Refusal::NotLeader);
        }
        let text = format!("{node} is now the leader");
        ctx.emit_event(EventKind::Leader, Some(node), None, text);
        ctx.attach_details_to_last_event(format!("term {term}"));
        self.leader = Some(Leader { node: node.clone(), incarnation: incarnation.clone(), term, may_set_clock: true });
        Ok(())
    }

    pub(crate) fn apply_join(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        incarnation: &Incarnation,
        join_info: &NodeJoinInfo,
    ) -> Result<(), Refusal> {
        if join_info.feature_level < self.feature_level {
            let reason = format!("{node_name} runs hafen {}, which is too old for this cluster", join_info.version);
            return Err(Refusal::NotAllowed { reason });
        }
        if self.is_remote(node_name) {
            let reason = format!("{node_name} is a remote node: it is managed through a resource and cannot join");
            return Err(Refusal::NotAllowed { reason });
        }
        // A removed node needs a new token to come back. Its list of fenced boots was deleted with it, so nothing else
        // would keep a fenced boot out.
        if !self.admitted.contains_key(node_name) && !self.nodes.is_empty() {
            return Err(Refusal::NotAllowed {
                reason: format!("{node_name} is not a member of the cluster; join it with a new token"),
            });
        }
        if let Some(node) = self.nodes.get(node_name) {
            if node.has_boot_ended(&incarnation.boot) && !planted(Planted::FencedBootRejoins) {
                return Err(Refusal::FencedBoot { node: node_name.clone(), boot: incarnation.boot.clone() });
            }
            // The command was proposed twice, because the first reply was lost.
            if node.incarnation == *incarnation && node.membership != Membership::Left {
                return Ok(());
            }
            self.check_node_may_rejoin(node_name, node, incarnation)?;
            self.fail_repeatedly_interrupted_operations(ctx, node_name);
            self.clean_up_previous_daemon_run(ctx, node_name, incarnation);
        }
        let has_open_attempt = self.open_fence_attempt(node_name).is_some();
        let membership = if has_open_attempt { Membership::Joining } else { Membership::Online };
        let spec = self.spec().cloned();
        if !self.nodes.contains_key(node_name) {
            self.store_node_numbers(node_name);
        }
        let node = self.nodes.entry(node_name.clone()).or_insert_with(|| NodeState::new(incarnation));
        node.mark_joined(ctx, incarnation.clone(), membership);
        node.addresses = join_info.addresses.clone();
        node.port = join_info.port;
        node.version = join_info.version.clone();
        node.feature_level = join_info.feature_level;
        node.recipient = join_info.recipient.clone();
        node.listed = false;
        if let Some(spec) = &spec {
            node.update_node_manifest(spec, node_name);
        }
        let admitted_node = AdmittedNode { addresses: join_info.addresses.clone(), port: join_info.port };
        self.admitted.insert(node_name.clone(), admitted_node);
        if planted(Planted::JoinDropsClaims) {
            self.claims.retain(|key, _| &key.node != node_name);
        }
        // A restarted daemon takes over the claims of its node. While no daemon ran, somebody may have started or
        // stopped services by hand. So the old daemon's results are discarded, and the new one checks all services
        // again.
        for (key, claim) in &mut self.claims {
            if &key.node == node_name {
                claim.incarnation = incarnation.clone();
                claim.changed_at = ctx.index;
            }
        }
        self.forget_probes_on(node_name);
        self.assume_other_daemons_stopped(node_name);
        self.clear_shutdown_override(node_name);
        self.require_comparison_of_unwatched_disks(|state, user, node| {
            node == node_name && state.is_unmanaged_on(user, node)
        });
        ctx.emit_event(EventKind::Joined, Some(node_name), None, format!("{node_name} joined the cluster"));
        ctx.attach_details_to_last_event(format!("boot {}, daemon start {}", incarnation.boot, incarnation.counter));
        Ok(())
    }

    /// Refuses a join of a known node, unless it comes from a later daemon start in the same boot, or the node's old
    /// boot is over.
    fn check_node_may_rejoin(
        &self,
        node_name: &NodeId,
        node: &NodeState,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        if node.incarnation.boot == incarnation.boot {
            if incarnation.counter <= node.incarnation.counter {
                return Err(Refusal::StaleIncarnation { node: node_name.clone() });
            }
            return Ok(());
        }
        if !self.is_node_name_vacant(node_name) {
            return Err(Refusal::PreviousBootNotEnded { node: node_name.clone(), boot: node.incarnation.boot.clone() });
        }
        Ok(())
    }

    /// Cleans up when a known node joins again. Ends the fencing attempts that its previous daemon ran. If the node has
    /// rebooted, also closes the records of its previous boot.
    fn clean_up_previous_daemon_run(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        incarnation: &Incarnation,
    ) {
        let Some(node) = self.nodes.get(node_name) else { return };
        let previous_incarnation = node.incarnation.clone();
        let had_left = node.membership == Membership::Left;
        self.end_fence_attempts_run_by(ctx, &previous_incarnation);
        // Do not compare with `==`: a `BootId` also contains a machine number, which changes when the machine is
        // admitted again, even without a reboot.
        if previous_incarnation.boot.is_same_boot(&incarnation.boot) {
            return;
        }
        if had_left {
            self.mark_boot_ended(ctx, node_name, &previous_incarnation.boot, &BootEndEvidence::Rebooted);
        }
        // The start of a replacement does not show that the devices have switched the previous machine.
        let is_replacement = previous_incarnation.boot.machine_number() != incarnation.boot.machine_number();
        if !is_replacement || !self.has(Feature::KeyPinning) {
            self.mark_fencing_levels_verified(ctx, node_name, &previous_incarnation.boot);
        }
    }

    pub(crate) fn apply_leave(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        self.check_current_daemon_run(node_name, incarnation)?;
        self.check_no_claims_on(node_name)?;
        if let Some(node) = self.nodes.get_mut(node_name) {
            node.membership = Membership::Left;
            node.suspicion = None;
            node.restarting = false;
            node.since_ms = ctx.at_ms;
            node.watchdog = None;
        }
        self.forget_unusable_devices(node_name);
        ctx.emit_event(EventKind::Left, Some(node_name), None, format!("{node_name} left the cluster"));
        Ok(())
    }

    /// Records that the daemon of a node is about to restart. The node keeps its claims, and the leader waits longer
    /// before it suspects the node.
    pub(crate) fn apply_daemon_restarting(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        self.check_current_daemon_run(node_name, incarnation)?;
        let node = self.known_node_mut(node_name)?;
        if node.restarting {
            return Err(Refusal::NothingToDo);
        }
        node.restarting = true;
        ctx.emit_event(EventKind::Override, Some(node_name), None, format!("hafen on {node_name} is restarting"));
        Ok(())
    }

    /// Refuses a command that names an earlier boot of a node, or a boot that is proven off.
    pub(crate) fn check_boot_is_live(&self, node_name: &NodeId, boot: &BootId) -> Result<&NodeState, Refusal> {
        let node = self.check_current_boot(node_name, boot)?;
        if node.fenced_boots.contains(boot) {
            return Err(Refusal::FencedBoot { node: node_name.clone(), boot: boot.clone() });
        }
        Ok(node)
    }

    /// Refuses a command that names an earlier boot of a node.
    pub(crate) fn check_current_boot(&self, node_name: &NodeId, boot: &BootId) -> Result<&NodeState, Refusal> {
        let node = self.known_node(node_name)?;
        if node.incarnation.boot != *boot {
            return Err(Refusal::StaleIncarnation { node: node_name.clone() });
        }
        Ok(node)
    }

    /// Refuses a command from an earlier daemon of a node, or from a boot that is proven off.
    pub(crate) fn check_current_daemon_run(
        &self,
        node_name: &NodeId,
        incarnation: &Incarnation,
    ) -> Result<&NodeState, Refusal> {
        if self.known_node(node_name)?.incarnation != *incarnation {
            return Err(Refusal::StaleIncarnation { node: node_name.clone() });
        }
        self.check_boot_is_live(node_name, &incarnation.boot)
    }

    /// Refuses a command unless it comes from the current daemon of a node, and the node is online.
    pub(crate) fn check_online(&self, node_name: &NodeId, incarnation: &Incarnation) -> Result<(), Refusal> {
        match self.check_current_daemon_run(node_name, incarnation)?.membership {
            Membership::Online => Ok(()),
            Membership::Joining | Membership::Suspect | Membership::Fenced | Membership::Left => {
                Err(Refusal::NotOnline { node: node_name.clone() })
            }
        }
    }

    /// The state of a node that a command names. Refuses an unknown node.
    pub(crate) fn known_node(&self, node_name: &NodeId) -> Result<&NodeState, Refusal> {
        self.nodes.get(node_name).ok_or_else(|| Refusal::UnknownNode { node: node_name.clone() })
    }

    pub(crate) fn known_node_mut(&mut self, node_name: &NodeId) -> Result<&mut NodeState, Refusal> {
        self.nodes.get_mut(node_name).ok_or_else(|| Refusal::UnknownNode { node: node_name.clone() })
    }

    fn check_no_claims_on(&self, node_name: &NodeId) -> Result<(), Refusal> {
        let expired_claim = self.expired_claims().map(|(key, _)| key).find(|key| key.node == *node_name);
        if let Some(key) = self.claims_on(node_name).next().map(|(key, _)| key).or(expired_claim) {
            return Err(Refusal::not_allowed(format!("{} may still be running on {node_name}", key.instance)));
        }
        Ok(())
    }

    pub(crate) fn apply_remove_node(&mut self, ctx: &mut ApplyContext<'_>, node_name: &NodeId) -> Result<(), Refusal> {
        let node = self.known_node(node_name)?;
        if node.listed {
            return Err(Refusal::NotAllowed { reason: format!("{node_name} still has a Node document") });
        }
        self.check_no_claims_on(node_name)?;
        if let Some((attempt, _)) = self.open_fence_attempt(node_name) {
            return Err(Refusal::AttemptOpen { attempt });
        }
        match node.membership {
            Membership::Left | Membership::Fenced => {}
            Membership::Joining | Membership::Online | Membership::Suspect => {
                return Err(Refusal::NotAllowed {
                    reason: format!("{node_name} has not left the cluster and is not confirmed off"),
                });
            }
        }
        self.store_node_numbers(node_name);
        self.nodes.remove(node_name);
        self.fencing_latencies.remove(node_name);
        self.forget_observations_of(node_name);
        self.revoke_admission(ctx, node_name);
        self.previously_distrusted.extend(self.distrusted_devices.remove(node_name).unwrap_or_default().into_keys());
        self.history.retain(|key, _| &key.node != node_name);
        self.forget_probes_on(node_name);
        if self.has(Feature::NodeRemovalClearsOverrides) {
            self.remove_node_overrides(node_name, |_| true);
        }
        ctx.emit_event(EventKind::Left, Some(node_name), None, format!("{node_name} was removed from the cluster"));
        self.revoke_credentials_of(ctx, node_name);
        self.report_exposed_secrets(ctx, node_name);
        Ok(())
    }

    /// Removes the `Shutdown` override, which a node sets for itself when it begins to shut down.
    pub(super) fn clear_shutdown_override(&mut self, node_name: &NodeId) {
        self.remove_node_overrides(node_name, |kind| *kind == OverrideKind::Shutdown);
    }
}
