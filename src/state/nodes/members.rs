//! Nodes: joining, leaving, suspicion, and the evidence that ends the claims of a lost boot.

use crate::apply::ApplyContext;
use crate::deploy::target::node_document_of;
use crate::{
    AdmittedNode, AlarmCause, CondemnedBoot, EventKind, JoinInfo, Leader, Membership, NodeState, OverrideKind,
    OverrideScope, Refusal, SECTIONS_LEVEL, State, StoredToken, StoredTokenRole, Suspicion,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, DeviceId, Incarnation, LogIndex, NodeId};
use std::collections::BTreeMap;

/// More valid tokens than this are a mistake: a token expires after some hours.
const MAX_TOKENS: usize = 1_000;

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
    pub(crate) fn apply_put_token(&mut self, id: u64, token: &StoredToken) -> Result<(), Refusal> {
        let now_ms = self.now_ms;
        if self.tokens.values().filter(|stored_token| stored_token.expires_ms > now_ms).count() >= MAX_TOKENS {
            return Err(Refusal::TooLarge { subject: "the number of valid tokens".into() });
        }
        self.tokens.retain(|_, stored_token| stored_token.expires_ms > now_ms);
        self.tokens.insert(id, token.clone());
        Ok(())
    }

    pub(crate) fn apply_admit(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        id: u64,
        name: &NodeId,
        addresses: &[std::net::IpAddr],
        port: u16,
    ) -> Result<(), Refusal> {
        let Some(token) = self.tokens.get_mut(&id).filter(|token| token.role == StoredTokenRole::Node) else {
            return Err(Refusal::NotAllowed { reason: "the token is unknown".into() });
        };
        let admitted = AdmittedNode { addresses: addresses.to_vec(), port };
        match &token.used_by {
            // The node did not receive the first answer, so it asks again.
            Some(used_by) if used_by == name && self.admitted.get(name) == Some(&admitted) => return Ok(()),
            // An earlier join of the same machine did not end.
            Some(used_by)
                if used_by == name && !self.admitted.contains_key(name) && self.feature_level >= SECTIONS_LEVEL => {}
            Some(_) => return Err(Refusal::NotAllowed { reason: "the token was used before".into() }),
            None => {}
        }
        if self.admitted.contains_key(name) {
            let reason =
                format!("there is a node `{name}` already; let it `hafen leave` first, or choose another name");
            return Err(Refusal::NotAllowed { reason });
        }
        token.used_by = Some(name.clone());
        self.admitted.insert(name.clone(), admitted);
        ctx.emit_event(EventKind::Joined, Some(name), None, format!("{name} was admitted"));
        Ok(())
    }

    /// Whether another machine may join under this name: the machine of this node left, is proven off or never came.
    pub fn is_vacant(&self, name: &NodeId) -> bool {
        self.nodes.get(name).is_none_or(|node| match node.membership {
            Membership::Fenced => true,
            Membership::Left => self.claims_on(name).next().is_none(),
            Membership::Joining | Membership::Online | Membership::Suspect => false,
        })
    }

    /// Takes the node out of the cluster, but remembers which of its boots are over. The new machine has an empty disk,
    /// so the log must first remove the voter that acknowledged entries on the old one.
    pub(crate) fn apply_vacate(&mut self, ctx: &mut ApplyContext<'_>, name: &NodeId) -> Result<(), Refusal> {
        if !self.is_vacant(name) {
            return Err(Refusal::NotAllowed { reason: format!("nothing proves that the machine of {name} is off") });
        }
        if self.admitted.remove(name).is_none() {
            return Err(Refusal::NothingToDo);
        }
        // The leader forgets nodes that were removed from git. It must not forget the new machine with this one.
        if let Some(node) = self.nodes.get_mut(name).filter(|node| !node.listed) {
            node.document = None;
        }
        ctx.emit_event(EventKind::Left, Some(name), None, format!("{name} makes room for another machine"));
        Ok(())
    }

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
        let text = format!("{node} leads (term {term})");
        ctx.emit_event(EventKind::Leader, Some(node), None, text);
        self.leader = Some(Leader { node: node.clone(), incarnation: incarnation.clone(), term, may_set_clock: true });
        Ok(())
    }

    pub(crate) fn apply_join(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
        facts: &JoinInfo,
    ) -> Result<(), Refusal> {
        if facts.feature_level < self.feature_level {
            let reason = format!("{name} runs hafen {}, which is too old for this cluster", facts.version);
            return Err(Refusal::NotAllowed { reason });
        }
        if self.is_remote(name) {
            let reason = format!("{name} is a remote node: it is reached over a resource, and never joins");
            return Err(Refusal::NotAllowed { reason });
        }
        // When a node is forgotten, the list of its burnt boots is deleted too. So it may come back only with a new
        // token.
        if !self.admitted.contains_key(name) && !self.nodes.is_empty() {
            return Err(Refusal::NotAllowed { reason: format!("{name} is not admitted; it needs a new token") });
        }
        let mut departed_boot = None;
        let mut replaced_boot = None;
        let mut previous_incarnation = None;
        if let Some(node) = self.nodes.get(name) {
            if node.has_boot_ended(&incarnation.boot) && !planted(Planted::OldBootAccepted) {
                return Err(Refusal::BurntBoot { node: name.clone(), boot: incarnation.boot.clone() });
            }
            if node.incarnation == *incarnation && node.membership != Membership::Left {
                return Ok(()); // Proposed twice after a lost reply.
            }
            let previous_boot = &node.incarnation.boot;
            if *previous_boot != incarnation.boot {
                // A node that left holds no claims, so its old boot is over. In all other cases the old boot must be
                // proven off first.
                match node.membership {
                    Membership::Left if self.claims_on(name).next().is_none() => {
                        departed_boot = Some(previous_boot.clone())
                    }
                    Membership::Fenced => {}
                    // `Left` gets here if the node holds a claim all the same, because something was found running
                    // there.
                    Membership::Left | Membership::Joining | Membership::Online | Membership::Suspect => {
                        return Err(Refusal::OldBootCounts { node: name.clone(), boot: previous_boot.clone() });
                    }
                }
                replaced_boot = Some(previous_boot.clone());
                // The machine joined anew without a reboot.
                if previous_boot.is_same_boot(&incarnation.boot) {
                    (departed_boot, replaced_boot) = (None, None);
                }
            } else if incarnation.counter <= node.incarnation.counter {
                return Err(Refusal::StaleIncarnation { node: name.clone() });
            }
            previous_incarnation = Some(node.incarnation.clone());
        }
        if let Some(ended_daemon) = &previous_incarnation {
            self.end_attempts_of(ctx, ended_daemon);
        }
        if let Some(boot) = &departed_boot {
            self.end_boot(ctx, name, boot, &BootEndEvidence::Rebooted);
        }
        if let Some(boot) = &replaced_boot {
            self.trust_proven_levels(ctx, name, boot);
        }
        let has_open_attempt = self.open_attempt(name).is_some();
        let membership = if has_open_attempt { Membership::Joining } else { Membership::Online };
        let spec = self.spec().cloned();
        if !self.nodes.contains_key(name) {
            self.pin_node_numbers(name);
        }
        let node = self.nodes.entry(name.clone()).or_insert_with(|| NodeState::new(incarnation));
        node.membership = membership;
        node.incarnation = incarnation.clone();
        node.joined_at = ctx.index;
        node.since_ms = ctx.at_ms;
        node.addresses = facts.addresses.clone();
        node.port = facts.port;
        node.version = facts.version.clone();
        node.feature_level = facts.feature_level;
        node.recipient = facts.recipient.clone();
        node.suspicion = None;
        node.restarting = false;
        node.listed = false;
        if let Some(spec) = &spec {
            node.listed = spec.nodes.contains_key(name);
            if let Some(document) = node_document_of(spec, name) {
                node.document = Some(document.into());
            }
        }
        let admitted = AdmittedNode { addresses: facts.addresses.clone(), port: facts.port };
        self.admitted.insert(name.clone(), admitted);
        if planted(Planted::JoinDropsClaims) {
            self.claims.retain(|key, _| &key.node != name);
        }
        // A restarted daemon takes over the claims of its node. Observations of the old daemon do not count, so it
        // looks again. While no daemon ran, somebody may have started or stopped services by hand.
        for (key, claim) in &mut self.claims {
            if &key.node == name {
                claim.incarnation = incarnation.clone();
                claim.changed_at = ctx.index;
            }
        }
        self.probes.retain(|key, _| &key.node != name);
        self.end_shutdown(name);
        let text = format!("{name} joined (boot {}, daemon start {})", incarnation.boot, incarnation.counter);
        ctx.emit_event(EventKind::Joined, Some(name), None, text);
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

    pub(crate) fn apply_leave(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        self.check_incarnation(name, incarnation)?;
        if let Some((key, _)) = self.claims_on(name).next() {
            return Err(Refusal::NotAllowed { reason: format!("{name} still holds the claim on {key}") });
        }
        if let Some(node) = self.nodes.get_mut(name) {
            node.membership = Membership::Left;
            node.suspicion = None;
            node.restarting = false;
            node.since_ms = ctx.at_ms;
            node.watchdog = None;
        }
        self.forget_unusable_devices(name);
        ctx.emit_event(EventKind::Left, Some(name), None, format!("{name} left"));
        Ok(())
    }

    /// A planned restart of a daemon. The node keeps its claims, and the leader waits longer before it suspects the
    /// node.
    pub(crate) fn apply_restarting(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
    ) -> Result<(), Refusal> {
        self.check_incarnation(name, incarnation)?;
        let Some(node) = self.nodes.get_mut(name).filter(|node| !node.restarting) else {
            return Err(Refusal::NothingToDo);
        };
        node.restarting = true;
        ctx.emit_event(EventKind::Override, Some(name), None, format!("the daemon of {name} restarts"));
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

    /// Refuses a command that names an earlier boot of a node, or a boot that is proven off.
    pub(crate) fn check_boot(&self, name: &NodeId, boot: &BootId) -> Result<(), Refusal> {
        let node = self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if node.incarnation.boot != *boot {
            return Err(Refusal::StaleIncarnation { node: name.clone() });
        }
        match node.fenced_boots.contains(boot) {
            true => Err(Refusal::BurntBoot { node: name.clone(), boot: boot.clone() }),
            false => Ok(()),
        }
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

    pub(crate) fn apply_drop(&mut self, ctx: &mut ApplyContext<'_>, name: &NodeId) -> Result<(), Refusal> {
        let node = self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if node.listed {
            return Err(Refusal::NotAllowed { reason: format!("{name} still has a Node document") });
        }
        if let Some((key, _)) = self.claims_on(name).next() {
            return Err(Refusal::NotAllowed { reason: format!("{name} still holds the claim on {key}") });
        }
        if let Some((attempt, _)) = self.open_attempt(name) {
            return Err(Refusal::AttemptOpen { attempt });
        }
        match node.membership {
            Membership::Left | Membership::Fenced => {}
            Membership::Joining | Membership::Online | Membership::Suspect => {
                return Err(Refusal::NotAllowed { reason: format!("{name} has not left and is not proven off") });
            }
        }
        self.pin_node_numbers(name);
        self.nodes.remove(name);
        self.admitted.remove(name);
        self.previously_distrusted.extend(self.distrusted_devices.remove(name).unwrap_or_default().into_keys());
        self.history.retain(|key, _| &key.node != name);
        self.probes.retain(|key, _| &key.node != name);
        ctx.emit_event(EventKind::Left, Some(name), None, format!("{name} was forgotten"));
        Ok(())
    }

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

    /// If an attempt read "off" and the node then started a new boot, the fencing level works, so it is trusted. There
    /// is one exception: the old boot was heard after it had been proven off. Then it is unknown which level ended it,
    /// if any did.
    fn trust_proven_levels(&mut self, ctx: &ApplyContext<'_>, name: &NodeId, previous_boot: &BootId) {
        if self.nodes.get(name).is_some_and(|node| node.contradicted_boots.contains(previous_boot)) {
            return;
        }
        let proven_levels: Vec<u32> = self
            .attempts
            .values()
            .filter(|attempt| {
                &attempt.node == name
                    && attempt.boot == *previous_boot
                    && attempt.outcome == Some(crate::FenceOutcome::Off)
            })
            .map(|attempt| attempt.level)
            .collect();
        for level in proven_levels {
            let Some(digest) = self.nodes.get(name).and_then(|node| Self::level_digest(node, level)) else { continue };
            let key = crate::LevelTrustKey { node: name.clone(), level, digest };
            self.trust.insert(
                key,
                crate::LevelTrust { by: "a fencing that worked".into(), reason: String::new(), at_ms: ctx.at_ms },
            );
        }
    }

    fn end_shutdown(&mut self, name: &NodeId) {
        let scope = OverrideScope::Node(name.clone());
        self.overrides
            .retain(|_, override_| !(override_.scope == scope && matches!(override_.kind, OverrideKind::Shutdown)));
    }
}

impl NodeState {
    /// A node that joins for the first time. Only its incarnation is known.
    pub fn new(incarnation: &Incarnation) -> Self {
        Self {
            membership: Membership::Joining,
            incarnation: incarnation.clone(),
            joined_at: LogIndex(0),
            since_ms: 0,
            addresses: Vec::new(),
            port: 0,
            version: String::new(),
            feature_level: 0,
            recipient: None,
            attributes: Default::default(),
            permanent_attributes: Default::default(),
            fenced_boots: Default::default(),
            contradicted_boots: Default::default(),
            restarting: false,
            suspicion: None,
            last_suspicion: 0,
            document: None,
            listed: false,
            fence_times_ms: Vec::new(),
            bad_devices: BTreeMap::new(),
            watchdog: None,
            lease_expired_boot: None,
        }
    }

    /// Whether this boot can never join again: it is proven off, or another machine has joined under its name.
    pub fn has_boot_ended(&self, boot: &BootId) -> bool {
        self.fenced_boots.iter().any(|fenced| fenced.is_same_boot(boot))
            || boot.machine_number() < self.incarnation.boot.machine_number()
    }

    pub(crate) fn mark_suspect(&mut self, boot: &BootId, at_ms: u64, reason: &str) {
        self.last_suspicion += 1;
        self.membership = Membership::Suspect;
        self.since_ms = at_ms;
        self.suspicion = Some(Suspicion {
            number: self.last_suspicion,
            boot: boot.clone(),
            since_ms: at_ms,
            reason: reason.to_owned(),
        });
    }
}
