//! Lost nodes: suspicion, and the evidence that ends the claims of a boot.
//!
//! Invariant: a claim is normally released by the node that holds it. Only [`State::mark_boot_ended`], an expired lease
//! (`leases`), and a commit that removes an unmanaged resource, end claims without that node.

use super::devices::false_power_off_message;
use crate::apply::ApplyContext;
use crate::event::{counted, describe_suspicion};
use crate::{
    AlarmCause, BootWithDiskRollback, Claim, ClaimKey, EventKind, Feature, Membership, OverrideKind, Refusal, State,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, Incarnation, NodeId};

/// The proof that a boot is over, which ends all claims of that boot. The evidence "released" is not listed, because it
/// ends only a single claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BootEndEvidence {
    Rebooted,
    FenceConfirmed,
    WatchdogElapsed { waited_ms: u64 },
    ConfirmedOff { by: String, reason: String },
}

impl BootEndEvidence {
    /// The sentence and the details of the event that tells that a boot has ended.
    fn event_texts(&self, node: &NodeId, boot: &BootId, ended_claim_count: usize) -> (String, String) {
        let mut details = format!("boot {boot} ended, {} released", counted(ended_claim_count, "claim"));
        let fact = match self {
            Self::Rebooted => format!("{node} has rebooted"),
            Self::FenceConfirmed => format!("{node} is confirmed off by fencing"),
            Self::WatchdogElapsed { waited_ms } => {
                details += &format!(", lease last renewed {waited_ms} ms ago");
                format!("{node} is confirmed off because its watchdog has expired")
            }
            Self::ConfirmedOff { by, reason } => format!("{by} confirmed that {node} is off ({reason})"),
        };
        let consequence = if ended_claim_count > 0 { "; its services can now be recovered" } else { "" };
        (fact + consequence, details)
    }
}

impl State {
    pub(crate) fn apply_suspect(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        node_name: &NodeId,
        boot: &BootId,
        reason: &str,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        self.check_current_boot(node_name, boot)?;
        let node = self.known_node_mut(node_name)?;
        match node.membership {
            Membership::Online | Membership::Joining => {}
            Membership::Suspect => return Err(Refusal::NothingToDo),
            Membership::Fenced | Membership::Left => return Err(Refusal::NotOnline { node: node_name.clone() }),
        }
        node.mark_suspect(boot, ctx.at_ms, reason);
        self.forget_probes_of_removed_services(node_name, ctx.at_ms);
        let text = format!("{node_name} is suspected to have failed: {}", describe_suspicion(reason));
        ctx.emit_event(EventKind::Suspected, Some(node_name), None, text);
        ctx.attach_details_to_last_event(format!("boot {boot}"));
        Ok(())
    }

    /// Ends a suspicion, because the node's heartbeats resumed before an attempt to fence it began.
    pub(crate) fn apply_clear_suspicion(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        node_name: &NodeId,
        boot: &BootId,
        suspicion_number: u64,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        if let Some((attempt, _)) = self.open_fence_attempt(node_name)
            && !planted(Planted::SuspicionClearedDuringFencing)
        {
            return Err(Refusal::AttemptOpen { attempt });
        }
        let node = self.known_node_mut(node_name)?;
        if node.fenced_boots.contains(boot) {
            return Err(Refusal::FencedBoot { node: node_name.clone(), boot: boot.clone() });
        }
        if !node.has_suspicion(suspicion_number, boot) {
            return Err(Refusal::NothingToDo);
        }
        node.clear_suspicion(ctx.at_ms);
        self.forget_earlier_probes(|_, _, node| node == node_name);
        ctx.emit_event(EventKind::Cleared, Some(node_name), None, format!("{node_name} is responding again"));
        Ok(())
    }

    /// Ends the old boot of a node that has rebooted, so that the new boot may join. The leader proposes this only if
    /// it receives heartbeats from the new boot and none from the old one. Heartbeats from both would mean that two
    /// machines have the same identity.
    pub(crate) fn apply_rebooted(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        node_name: &NodeId,
        boot: &BootId,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        let node = self.check_current_boot(node_name, boot)?;
        match node.membership {
            Membership::Online | Membership::Joining | Membership::Suspect | Membership::Left => {}
            Membership::Fenced => return Err(Refusal::NothingToDo),
        }
        self.review_replicas_after_reboot(ctx, node_name);
        self.mark_boot_ended(ctx, node_name, boot, &BootEndEvidence::Rebooted);
        Ok(())
    }

    /// Accepts an operator's statement that a suspect boot is off.
    pub(crate) fn apply_confirm_off(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        boot: &BootId,
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        let node = self.check_current_boot(node_name, boot)?;
        match node.membership {
            Membership::Suspect => {}
            Membership::Online | Membership::Joining => {
                return Err(Refusal::NotAllowed {
                    reason: format!(
                        "{node_name} is still considered online; try again when `hafen status` shows it as Suspect"
                    ),
                });
            }
            Membership::Fenced | Membership::Left => return Err(Refusal::NothingToDo),
        }
        if reason.trim().is_empty() || actor.trim().is_empty() {
            return Err(Refusal::NotAllowed { reason: "a name and a reason are required".into() });
        }
        self.end_boot_confirmed_off(ctx, node_name, boot, actor, reason);
        Ok(())
    }

    /// Ends a boot that an operator has stated to be off. Open attempts to fence the node end too.
    pub(crate) fn end_boot_confirmed_off(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        boot: &BootId,
        actor: &str,
        reason: &str,
    ) {
        self.cancel_fence_attempts_against(node_name, "an operator confirmed that the node is off");
        let evidence = BootEndEvidence::ConfirmedOff { by: actor.to_owned(), reason: reason.to_owned() };
        self.mark_boot_ended(ctx, node_name, boot, &evidence);
    }

    /// Applies `hafen recover`: this node continues alone, and the other nodes are no longer admitted. The operator
    /// states that the nodes in `nodes_off` are off. The remaining nodes keep their claims until there is evidence that
    /// they are off.
    pub(crate) fn apply_recover(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        surviving_node: &NodeId,
        generation: u64,
        nodes_off: &[NodeId],
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        if generation <= self.generation {
            return Err(Refusal::NothingToDo);
        }
        if nodes_off.contains(surviving_node) {
            return Err(Refusal::NotAllowed {
                reason: format!("{surviving_node} is the surviving node, so it cannot be off"),
            });
        }
        self.generation = generation;
        let excluded_nodes: Vec<NodeId> =
            self.admitted.keys().filter(|node| *node != surviving_node).cloned().collect();
        self.cancel_node_key_renewal(ctx);
        for node_name in &excluded_nodes {
            self.revoke_admission(ctx, node_name);
        }
        // Drop any request to fence the surviving node. The operator wants it to continue, and no other node is left
        // that could fence it.
        if self.has(Feature::FenceRequestsNameBoot) {
            self.clear_fence_requests(surviving_node);
        }
        let text =
            format!("{actor} recovered the cluster with only {surviving_node} (generation {generation}): {reason}");
        ctx.emit_event(EventKind::Override, Some(surviving_node), None, text.clone());
        self.raise_alarm(ctx, text);
        self.reset_replica_sync_after_recover(ctx, surviving_node);
        self.reprobe_stateless_services();
        for node_name in nodes_off {
            let Some(node) = self.nodes.get(node_name) else { continue };
            if self.is_node_name_vacant(node_name) {
                continue;
            }
            let boot = node.incarnation.boot.clone();
            self.end_boot_confirmed_off(ctx, node_name, &boot, actor, reason);
        }
        Ok(())
    }

    /// Handles a boot that was proven off but is alive. Claims that were granted because of the false proof cannot be
    /// taken back. The node becomes suspect, so the cluster assumes that it may run any service. The fencing level that
    /// wrongly reported "off" no longer provides evidence, and the next level must be tried.
    pub(crate) fn apply_fenced_boot_alive(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        node_name: &NodeId,
        boot: &BootId,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        let node = self.known_node_mut(node_name)?;
        let is_proven_off = node.fenced_boots.contains(boot) && node.incarnation.boot == *boot;
        if !is_proven_off || node.membership != Membership::Fenced {
            return Err(Refusal::NothingToDo);
        }
        node.mark_suspect(boot, ctx.at_ms, "it was confirmed off, but is still running; reboot it");
        let is_first_contradiction = node.contradicted_boots.insert(boot.clone());
        let mut devices = Vec::new();
        let mut contradicted_levels = Vec::new();
        for attempt in self.attempts_that_reported_off(node_name, boot) {
            devices.extend_from_slice(&attempt.devices);
            contradicted_levels.push(attempt.level);
        }
        self.mark_devices_false_off(ctx, leader, &devices, &false_power_off_message(node_name));
        self.verified_fencing_levels
            .retain(|key, _| !(&key.node == node_name && contradicted_levels.contains(&key.level)));
        let explanation = match contradicted_levels.last() {
            Some(level) => format!("fencing level {} gave a wrong result and is no longer verified", level + 1),
            None => "the confirmation was wrong".to_owned(),
        };
        let text =
            format!("{node_name} was confirmed off, but still sends heartbeats: {explanation}; reboot {node_name}");
        if is_first_contradiction {
            self.raise_alarm_with_cause(ctx, AlarmCause::Boot { node: node_name.clone(), boot: boot.clone() }, text);
        } else {
            ctx.emit_event(EventKind::Suspected, Some(node_name), None, text);
        }
        ctx.attach_details_to_last_event(format!("boot {boot}"));
        Ok(())
    }

    /// Marks a node for fencing because its disk lost data or was restored from a backup. A restored virtual machine
    /// may still run services from the time of the backup, so the claims in the log do not show what runs there.
    pub(crate) fn apply_node_disk_rollback(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        node_name: &NodeId,
        boot: &BootId,
        reason: &str,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        self.check_boot_is_live(node_name, boot)?;
        if self.has_disk_rolled_back(node_name, boot) {
            return Err(Refusal::NothingToDo);
        }
        let node = self.known_node_mut(node_name)?;
        if node.membership != Membership::Suspect {
            node.mark_suspect(boot, ctx.at_ms, reason);
        }
        self.forget_probes_on(node_name);
        self.disk_rollbacks
            .insert(node_name.clone(), BootWithDiskRollback { boot: boot.clone(), reason: reason.to_owned() });
        let cause = AlarmCause::Boot { node: node_name.clone(), boot: boot.clone() };
        self.raise_alarm_with_cause(ctx, cause, format!("{node_name} must be fenced: {reason}"));
        Ok(())
    }

    pub(crate) fn has_disk_rolled_back(&self, node_name: &NodeId, boot: &BootId) -> bool {
        self.disk_rollbacks.get(node_name).is_some_and(|disk_rollback| disk_rollback.boot == *boot)
    }

    /// Ends the claims of a boot that is proven to be over. The boot can never join the cluster again.
    pub(crate) fn mark_boot_ended(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        boot: &BootId,
        evidence: &BootEndEvidence,
    ) {
        let is_unplanned =
            self.check_boot_is_live(node_name, boot).is_ok_and(|node| node.membership != Membership::Left);
        let notification_kind = self.kind_of_boot_end(node_name);
        let ended_claim_count = self.end_boot(ctx, node_name, boot);
        self.prune_unreferenced_records();
        let (text, details) = evidence.event_texts(node_name, boot, ended_claim_count);
        if is_unplanned {
            self.notify_of_ended_boot(ctx, notification_kind, node_name, &text);
        }
        ctx.emit_event(EventKind::Evidence, Some(node_name), None, text);
        ctx.attach_details_to_last_event(details);
    }

    /// Removes all that belongs to a boot, and returns the number of its claims.
    pub(crate) fn end_boot(&mut self, ctx: &mut ApplyContext<'_>, node_name: &NodeId, boot: &BootId) -> usize {
        let ended_claim_count = self.end_claims_of_boot(node_name, boot);
        self.forget_probes_on(node_name);
        self.history.retain(|key, _| &key.node != node_name);
        let current_daemon = self.check_current_boot(node_name, boot).ok().map(|node| node.incarnation.clone());
        if let Some(executor) = &current_daemon {
            self.end_fence_attempts_run_by(ctx, executor);
        }
        if let Some(node) = self.nodes.get_mut(node_name) {
            node.fenced_boots.insert(boot.clone());
            if current_daemon.is_some() {
                node.restarting = false;
                node.membership = Membership::Fenced;
                node.suspicion = None;
                node.since_ms = ctx.at_ms;
                node.attributes.clear();
                node.watchdog = None;
                self.forget_unusable_devices(node_name);
                self.forget_observations_of(node_name);
            }
        }
        if self.has_disk_rolled_back(node_name, boot) {
            self.disk_rollbacks.remove(node_name);
        }
        // A request to fence is meant for one boot only. This boot is over, so the request must not hit the next one.
        self.remove_node_overrides(node_name, OverrideKind::is_fence);
        self.clear_shutdown_override(node_name);
        ended_claim_count
    }

    /// Removes the claims of a boot that is over, and returns their number.
    fn end_claims_of_boot(&mut self, node_name: &NodeId, boot: &BootId) -> usize {
        let mut ended_claims = Vec::new();
        for (key, claim) in self.claims_on(node_name) {
            if claim.incarnation.boot == *boot && !planted(Planted::FencedBootKeepsClaims) {
                ended_claims.push(key.clone());
            }
        }
        self.record_fencing_for_failed_stop(node_name);
        self.end_claims(&ended_claims).len()
    }

    /// Removes claims without their node, and returns them without their failures.
    pub(super) fn end_claims(&mut self, keys: &[ClaimKey]) -> Vec<(ClaimKey, Claim)> {
        let mut ended_claims = Vec::new();
        self.notify_replicas_of_lost_claims(keys);
        for key in keys {
            self.record_promotion_with_unknown_outcome(key);
            self.fence_for_blocked_recovery(key);
            let Some(claim) = self.claims.remove(key) else { continue };
            if claim.phase.is_migrating() {
                self.invalidate_migration_probes(key, claim.phase);
            }
            // Somebody may have migrated the service by hand just before the node was lost, so all nodes must probe it
            // again.
            if self.has(Feature::MigrationRecovery) && self.is_manually_migratable(&claim) {
                let suspicion = self.nodes.get(&key.node).and_then(|node| node.suspicion.as_ref());
                let lost_at_ms = suspicion.map_or(self.now_ms, |suspicion| suspicion.since_ms);
                self.look_for_moved_instance(&key.instance.resource, lost_at_ms, self.index);
            }
            ended_claims.push((key.clone(), Claim { failure: None, ..claim }));
        }
        ended_claims
    }
}
