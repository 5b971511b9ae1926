//! Lost nodes: suspicion, and the evidence that ends the claims of a boot.
//!
//! Invariant: [`State::end_boot`] is the only function that ends claims without their owner, apart from a commit that
//! removes an unmanaged resource.

use crate::apply::ApplyContext;
use crate::{
    AlarmCause, CondemnedBoot, EventKind, FenceOutcome, Membership, OverrideScope, Refusal, SECTIONS_LEVEL, State,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, DeviceId, Incarnation, NodeId};

/// The proof that a boot is over. `Released` is not here: it ends a single claim, and it comes from the claim's owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BootEndEvidence {
    Rebooted,
    FenceConfirmed,
    WatchdogElapsed { waited_ms: u64 },
    ConfirmedOff { by: String },
}

impl std::fmt::Display for BootEndEvidence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rebooted => f.write_str("it is there with a new boot"),
            Self::FenceConfirmed => f.write_str("fencing confirmed"),
            Self::WatchdogElapsed { waited_ms } => {
                write!(f, "its lease ran out, {waited_ms} ms after it was last acknowledged, and its watchdog with it")
            }
            Self::ConfirmedOff { by } => write!(f, "{by} states that it is off"),
        }
    }
}

impl State {
    pub(crate) fn apply_suspect(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        name: &NodeId,
        boot: &BootId,
        reason: &str,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        let node = self.nodes.get_mut(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if node.incarnation.boot != *boot {
            return Err(Refusal::StaleIncarnation { node: name.clone() });
        }
        match node.membership {
            Membership::Online | Membership::Joining => {}
            Membership::Suspect => return Err(Refusal::NothingToDo),
            Membership::Fenced | Membership::Left => return Err(Refusal::NotOnline { node: name.clone() }),
        }
        node.mark_suspect(boot, ctx.at_ms, reason);
        ctx.emit_event(EventKind::Suspected, Some(name), None, format!("{name} is suspect: {reason}"));
        Ok(())
    }

    pub(crate) fn apply_clear(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        name: &NodeId,
        boot: &BootId,
        number: u64,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        if let Some((attempt, _)) = self.open_attempt(name).filter(|_| !planted(Planted::ClearedInFence)) {
            return Err(Refusal::AttemptOpen { attempt });
        }
        let node = self.nodes.get_mut(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if node.fenced_boots.contains(boot) {
            return Err(Refusal::BurntBoot { node: name.clone(), boot: boot.clone() });
        }
        match &node.suspicion {
            Some(suspicion) if suspicion.number == number && suspicion.boot == *boot => {}
            _ => return Err(Refusal::NothingToDo),
        }
        node.membership = Membership::Online;
        node.suspicion = None;
        node.since_ms = ctx.at_ms;
        ctx.emit_event(EventKind::Cleared, Some(name), None, format!("{name} is heard again"));
        Ok(())
    }

    /// The leader hears a new boot of a node, and no longer hears the old one. Only then may the new boot join. If the
    /// leader hears both, two machines have the same identity, and the first one still runs its resources.
    pub(crate) fn apply_rebooted(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        name: &NodeId,
        boot: &BootId,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        let node = self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if node.incarnation.boot != *boot {
            return Err(Refusal::StaleIncarnation { node: name.clone() });
        }
        match node.membership {
            Membership::Online | Membership::Joining | Membership::Suspect | Membership::Left => {}
            Membership::Fenced => return Err(Refusal::NothingToDo),
        }
        self.end_boot(ctx, name, boot, &BootEndEvidence::Rebooted);
        Ok(())
    }

    pub(crate) fn apply_confirm_off(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        boot: &BootId,
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        let node = self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if node.incarnation.boot != *boot {
            return Err(Refusal::StaleIncarnation { node: name.clone() });
        }
        match node.membership {
            Membership::Suspect => {}
            Membership::Online | Membership::Joining => {
                return Err(Refusal::NotAllowed {
                    reason: format!(
                        "{name} does not count as lost yet; repeat this when `hafen status` shows it as Suspect"
                    ),
                });
            }
            Membership::Fenced | Membership::Left => return Err(Refusal::NothingToDo),
        }
        if reason.trim().is_empty() || actor.trim().is_empty() {
            return Err(Refusal::NotAllowed { reason: "a name and a reason are needed".into() });
        }
        // Open fencing attempts against this node do not matter any more: the proof is already here.
        for attempt in
            self.attempts.values_mut().filter(|candidate| &candidate.node == name && candidate.outcome.is_none())
        {
            attempt.outcome = Some(crate::FenceOutcome::Unknown("an operator confirmed it off meanwhile".into()));
        }
        self.end_boot(ctx, name, boot, &BootEndEvidence::ConfirmedOff { by: format!("{actor} ({reason})") });
        Ok(())
    }

    /// Applies `hafen recover`: this node continues alone, and the other nodes are no longer admitted. The operator
    /// states that the nodes in `off` are off. Nodes that are not in `off` keep their claims until there is evidence
    /// that they are off.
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
            return Err(Refusal::NotAllowed { reason: format!("{surviving_node} itself goes on: it is not off") });
        }
        self.generation = generation;
        self.admitted.retain(|name, _| name == surviving_node);
        // The operator wants this node to continue, and no other node is left to fence it.
        if self.feature_level >= SECTIONS_LEVEL {
            self.clear_fence_requests(surviving_node);
        }
        let text = format!("{actor} made {surviving_node} go on alone, in generation {generation}: {reason}");
        ctx.emit_event(EventKind::Override, Some(surviving_node), None, text.clone());
        self.raise_alarm(ctx, text);
        self.distrust_replicas_after_recover(ctx, surviving_node);
        for name in nodes_off {
            let Some(node) = self.nodes.get(name) else { continue };
            let (boot, membership) = (node.incarnation.boot.clone(), node.membership);
            match membership {
                Membership::Joining | Membership::Online | Membership::Suspect => {}
                Membership::Left if self.claims_on(name).next().is_some() => {}
                Membership::Fenced | Membership::Left => continue,
            }
            for attempt in
                self.attempts.values_mut().filter(|candidate| &candidate.node == name && candidate.outcome.is_none())
            {
                attempt.outcome = Some(crate::FenceOutcome::Unknown("an operator stated that it is off".into()));
            }
            self.end_boot(ctx, name, &boot, &BootEndEvidence::ConfirmedOff { by: format!("{actor} ({reason})") });
        }
        Ok(())
    }

    /// A boot that was proven off is alive. Claims that were granted because of that proof cannot be taken back. From
    /// here on the node is suspect, so it counts as running anything. The fencing level that lied is no longer trusted,
    /// and the next level must be tried.
    pub(crate) fn apply_contradiction(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        name: &NodeId,
        boot: &BootId,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        let node = self.nodes.get_mut(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        let is_proven_off = node.fenced_boots.contains(boot) && node.incarnation.boot == *boot;
        if !is_proven_off || node.membership != Membership::Fenced {
            return Err(Refusal::NothingToDo);
        }
        node.mark_suspect(boot, ctx.at_ms, "it was proven off, but lives: reboot it");
        let is_new = node.contradicted_boots.insert(boot.clone());
        let false_off_attempts = self.attempts.values().filter(|attempt| {
            &attempt.node == name && attempt.boot == *boot && attempt.outcome == Some(crate::FenceOutcome::Off)
        });
        let devices: Vec<DeviceId> = false_off_attempts.clone().flat_map(|attempt| attempt.devices.clone()).collect();
        let mut levels: Vec<u32> = false_off_attempts.map(|attempt| attempt.level).collect();
        levels.dedup();
        self.distrust_devices(ctx, leader, &devices, &format!("it read off, but boot {boot} of {name} lived on"));
        self.trust.retain(|key, _| !(&key.node == name && levels.contains(&key.level)));
        let explanation = match levels.last() {
            Some(level) => format!("level {} of its fencing lied and is not trusted any more", level + 1),
            None => "whoever confirmed that erred".to_owned(),
        };
        let text = format!("{name} was proven off, but its boot {boot} is heard: {explanation}; reboot {name}");
        match is_new {
            true => self.raise_alarm_with_cause(ctx, AlarmCause::Boot { node: name.clone(), boot: boot.clone() }, text),
            false => ctx.emit_event(EventKind::Suspected, Some(name), None, text),
        }
        Ok(())
    }

    /// The disk of a node went back in time. Whatever the log says about this boot, anything may run there.
    pub(crate) fn apply_condemn(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        name: &NodeId,
        boot: &BootId,
        reason: &str,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        self.check_boot(name, boot)?;
        let Some(node) = self.nodes.get_mut(name) else { return Err(Refusal::UnknownNode { node: name.clone() }) };
        let is_already_condemned = self.condemned.get(name).is_some_and(|condemned| condemned.boot == *boot);
        if is_already_condemned {
            return Err(Refusal::NothingToDo);
        }
        if node.membership != Membership::Suspect {
            node.mark_suspect(boot, ctx.at_ms, reason);
        }
        self.probes.retain(|key, _| &key.node != name);
        self.condemned.insert(name.clone(), CondemnedBoot { boot: boot.clone(), reason: reason.to_owned() });
        let cause = AlarmCause::Boot { node: name.clone(), boot: boot.clone() };
        self.raise_alarm_with_cause(ctx, cause, format!("{name} must be fenced: {reason}"));
        Ok(())
    }

    /// A boot is proven to be over: its claims end, and it can never join again.
    pub(crate) fn end_boot(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        boot: &BootId,
        evidence: &BootEndEvidence,
    ) {
        let ended_claims: Vec<_> = self
            .claims
            .iter()
            .filter(|(key, claim)| &key.node == name && claim.incarnation.boot == *boot)
            .filter(|_| !planted(Planted::BurntKeepsClaims))
            .map(|(key, _)| key.clone())
            .collect();
        self.announce_loss(&ended_claims);
        self.record_fenced_for_stop(name);
        for key in &ended_claims {
            let Some(claim) = self.claims.remove(key) else { continue };
            if claim.phase.is_migrating() {
                self.invalidate_migration_probes(key, claim.phase);
            }
            // Somebody may have moved the service by hand just before, so all nodes must look for it again.
            if self.feature_level >= SECTIONS_LEVEL && self.may_be_elsewhere(&claim) {
                self.require_reprobe(&key.instance.resource);
            }
        }
        self.probes.retain(|key, _| &key.node != name);
        self.history.retain(|key, _| &key.node != name);
        let executor =
            self.nodes.get(name).map(|node| node.incarnation.clone()).filter(|incarnation| incarnation.boot == *boot);
        if let Some(executor) = executor {
            self.end_attempts_of(ctx, &executor);
        }
        if let Some(node) = self.nodes.get_mut(name) {
            node.fenced_boots.insert(boot.clone());
            if node.incarnation.boot == *boot {
                node.restarting = false;
                node.membership = Membership::Fenced;
                node.suspicion = None;
                node.since_ms = ctx.at_ms;
                node.attributes.clear();
                node.watchdog = None;
            }
        }
        if self.nodes.get(name).is_some_and(|node| node.incarnation.boot == *boot) {
            self.forget_unusable_devices(name);
        }
        self.condemned.retain(|node, condemned| node != name || condemned.boot != *boot);
        // A request to fence is meant for one boot only. This boot is over, so the request must not hit the next one.
        let scope = OverrideScope::Node(name.clone());
        self.overrides.retain(|_, override_| !(override_.scope == scope && override_.kind.is_fence()));
        self.end_shutdown(name);
        self.prune_unreferenced();
        let text = format!("{name} boot {boot} is over: {evidence}; {} claims ended", ended_claims.len());
        ctx.emit_event(EventKind::Evidence, Some(name), None, text);
    }
}
