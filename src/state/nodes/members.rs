//! Membership: nodes join, restart their daemons and leave, and one of them leads.

use super::evidence::BootEndEvidence;
use crate::apply::ApplyContext;
use crate::deploy::target::node_document_of;
use crate::{
    AdmittedNode, EventKind, FEATURE_LEVEL, JoinInfo, Leader, Membership, NodeState, OverrideKind, OverrideScope,
    Refusal, STRICT_LEVEL, State,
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

    pub(super) fn end_shutdown(&mut self, name: &NodeId) {
        let scope = OverrideScope::Node(name.clone());
        self.overrides
            .retain(|_, override_| !(override_.scope == scope && matches!(override_.kind, OverrideKind::Shutdown)));
    }

    pub(crate) fn apply_raise_level(&mut self, level: u32) -> Result<(), Refusal> {
        if level <= self.feature_level {
            return Err(Refusal::NothingToDo);
        }
        if level > FEATURE_LEVEL {
            return Err(Refusal::NotAllowed { reason: format!("feature level {level} is not known here") });
        }
        if let Some((name, _)) = self.nodes.iter().find(|(_, node)| node.feature_level < level) {
            return Err(Refusal::NotAllowed { reason: format!("{name} does not support feature level {level} yet") });
        }
        self.feature_level = level;
        if let Some(spec) = self.spec().filter(|_| level >= STRICT_LEVEL).cloned() {
            self.reconcile_primaries(&spec);
        }
        Ok(())
    }
}
