//! Fencing devices: the results of their scheduled checks, and which devices and levels are trusted.

use crate::apply::{ApplyContext, truncate};
use crate::{
    DeviceVerdict, EventKind, FenceAttempt, FenceOutcome, LevelTrust, LevelTrustKey, Membership, Refusal,
    SECTIONS_LEVEL, State, UnusableDevice,
};
use hafen_model::{BootId, DeviceId, Digest, Incarnation, NodeId};
use std::collections::BTreeMap;

/// The message of a failed check, or the reason for trust, is cut to this many characters.
const MAX_REASON_CHARS: usize = 300;

impl State {
    /// Records the result of a scheduled check. A node proposes this only when the result changes, so that an idle
    /// cluster writes nothing to the log.
    pub(crate) fn apply_device_checked(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
        device: &DeviceId,
        error: Option<&str>,
    ) -> Result<(), Refusal> {
        let was_unusable = self.check_incarnation(name, incarnation)?.bad_devices.contains_key(device);
        if error.is_some() == was_unusable {
            return Err(Refusal::NothingToDo);
        }
        let text = match error {
            Some(reason) => {
                let reason = self.mark_device_unusable(ctx, name, device, reason)?;
                format!("fencing device {device} cannot be used by {name}: {reason}")
            }
            None => {
                self.known_node_mut(name)?.bad_devices.remove(device);
                format!("fencing device {device} answers {name} again")
            }
        };
        ctx.emit_event(EventKind::FenceCheck, Some(name), None, text);
        Ok(())
    }

    /// Like [`State::apply_device_checked`], but a verdict can also begin or end the distrust of a device.
    pub(crate) fn apply_judge_device(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
        device: &DeviceId,
        verdict: &DeviceVerdict,
    ) -> Result<(), Refusal> {
        self.check_incarnation(name, incarnation)?;
        let is_distrusted = self.distrusted_devices.get(name).is_some_and(|devices| devices.contains_key(device));
        let text = match verdict {
            DeviceVerdict::Usable => {
                if !is_distrusted && self.absent_distrusting_nodes(device).next().is_none() {
                    return self.apply_device_checked(ctx, name, incarnation, device, None);
                }
                self.end_distrust(name, device);
                format!("fencing device {device} is trusted by {name} again")
            }
            // A distrusted device that stops answering stays distrusted.
            DeviceVerdict::Unusable(_) | DeviceVerdict::Distrusted(_) if is_distrusted => {
                return Err(Refusal::NothingToDo);
            }
            DeviceVerdict::Unusable(reason) => {
                return self.apply_device_checked(ctx, name, incarnation, device, Some(reason));
            }
            DeviceVerdict::Distrusted(reason) => {
                let reason = self.mark_device_unusable(ctx, name, device, reason)?;
                self.distrusted_devices.entry(name.clone()).or_default().insert(device.clone(), reason.clone());
                format!("fencing device {device} is not trusted by {name}: {reason}")
            }
        };
        ctx.emit_event(EventKind::FenceCheck, Some(name), None, text);
        Ok(())
    }

    /// Records that a node cannot use a device of the target. Returns the reason as it is stored.
    fn mark_device_unusable(
        &mut self,
        ctx: &ApplyContext<'_>,
        name: &NodeId,
        device: &DeviceId,
        reason: &str,
    ) -> Result<String, Refusal> {
        if !self.spec().is_some_and(|spec| spec.devices.contains_key(device)) {
            return Err(Refusal::not_allowed(format!("no fencing device `{device}`")));
        }
        let reason = truncate(reason, MAX_REASON_CHARS);
        let unusable = UnusableDevice { since_ms: ctx.at_ms, reason: reason.clone() };
        self.known_node_mut(name)?.bad_devices.insert(device.clone(), unusable);
        Ok(reason)
    }

    /// Ends this node's distrust of a device, and that of the nodes which are gone and cannot end their own.
    fn end_distrust(&mut self, name: &NodeId, device: &DeviceId) {
        let absent_nodes: Vec<NodeId> = self.absent_distrusting_nodes(device).cloned().collect();
        for node in absent_nodes.iter().chain([name]) {
            if let Some(devices) = self.distrusted_devices.get_mut(node) {
                devices.remove(device);
            }
        }
        for node in &absent_nodes {
            self.forget_unusable_devices(node);
        }
        self.distrusted_devices.retain(|_, devices| !devices.is_empty());
        self.previously_distrusted.insert(device.clone());
        if let Some(node) = self.nodes.get_mut(name) {
            node.bad_devices.remove(device);
        }
    }

    /// Distrusts devices whose "off" turned out to be false. The distrust is recorded for the leader's node, so it ends
    /// with that node's next check that reads "on".
    pub(crate) fn distrust_devices(
        &mut self,
        ctx: &ApplyContext<'_>,
        leader: &Incarnation,
        devices: &[DeviceId],
        reason: &str,
    ) {
        if self.feature_level < SECTIONS_LEVEL || devices.is_empty() {
            return;
        }
        let Some((name, node)) = self.nodes.iter_mut().find(|(_, node)| node.incarnation == *leader) else { return };
        let distrusted = self.distrusted_devices.entry(name.clone()).or_default();
        for device in devices {
            distrusted.insert(device.clone(), reason.to_owned());
            node.bad_devices.insert(device.clone(), UnusableDevice { since_ms: ctx.at_ms, reason: reason.to_owned() });
        }
    }

    /// The nodes that saw a device read "off" for a running node and are gone, so they cannot take that back.
    pub fn absent_distrusting_nodes(&self, device: &DeviceId) -> impl Iterator<Item = &NodeId> {
        self.distrusted_devices
            .iter()
            .filter(move |(name, devices)| devices.contains_key(device) && self.is_absent(name))
            .map(|(name, _)| name)
    }

    /// Whether a node is fenced, has left or was dropped.
    fn is_absent(&self, name: &NodeId) -> bool {
        self.nodes.get(name).is_none_or(|node| matches!(node.membership, Membership::Fenced | Membership::Left))
    }

    /// Forgets the devices that a node could not use, because the node is gone. Devices that it saw read "off" for a
    /// running node stay: that does not depend on who saw it.
    pub(crate) fn forget_unusable_devices(&mut self, name: &NodeId) {
        let distrusted = self.distrusted_devices.get(name);
        if let Some(node) = self.nodes.get_mut(name) {
            node.bad_devices.retain(|device, _| distrusted.is_some_and(|devices| devices.contains_key(device)));
        }
    }

    /// Fencing devices whose "off" proves nothing, each with the reason. There are three: its settings, a node that saw
    /// it read "off" for an online node, or a boot that was heard again after the device had read "off" for it.
    pub fn untrusted_devices(&self) -> BTreeMap<DeviceId, String> {
        // Nodes with older versions trust all devices, and all nodes must compute the same state.
        if self.feature_level < SECTIONS_LEVEL {
            return BTreeMap::new();
        }
        let mut untrusted = self.spec().map(|spec| spec.unproven_devices()).unwrap_or_default();
        for (node, devices) in &self.distrusted_devices {
            for (device, reason) in devices {
                untrusted.insert(device.clone(), format!("{reason} (seen by {node})"));
            }
        }
        for attempt in self.attempts.values().filter(|attempt| self.was_contradicted(attempt)) {
            for device in &attempt.devices {
                untrusted.insert(device.clone(), false_off_reason(&attempt.node, &attempt.boot));
            }
        }
        untrusted
    }

    /// Whether this attempt read "off" for the node's current boot, and that boot was heard again.
    pub(super) fn was_contradicted(&self, attempt: &FenceAttempt) -> bool {
        let node = self.nodes.get(&attempt.node);
        let is_alive = node.is_some_and(|node| {
            node.incarnation.boot == attempt.boot && node.contradicted_boots.contains(&attempt.boot)
        });
        is_alive && attempt.outcome == Some(FenceOutcome::Off)
    }

    /// Whether the level of this attempt was tested or vouched for, if `fencing.requireTested` demands that.
    pub(super) fn is_level_trusted(&self, attempt: &FenceAttempt) -> bool {
        if !self.spec().is_some_and(|spec| spec.cluster.fencing.require_tested) {
            return true;
        }
        let Some(node) = self.nodes.get(&attempt.node) else { return false };
        Self::level_digest(node, attempt.level).is_some_and(|digest| {
            self.trust.contains_key(&LevelTrustKey { node: attempt.node.clone(), level: attempt.level, digest })
        })
    }

    pub(crate) fn apply_trust(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        level: u32,
        digest: Digest,
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        let node = self.known_node(name)?;
        if Self::level_digest(node, level) != Some(digest) {
            return Err(Refusal::NotAllowed { reason: format!("level {level} of {name} has other devices by now") });
        }
        // Delete trust in earlier versions of this level, with other devices or parameters.
        self.trust.retain(|key, _| !(&key.node == name && key.level == level));
        let reason = truncate(reason, MAX_REASON_CHARS);
        let text = format!("{actor} vouches for level {} of the fencing of {name}: {reason}", level + 1);
        let trust = LevelTrust { by: actor.to_owned(), reason, at_ms: ctx.at_ms };
        self.trust.insert(LevelTrustKey { node: name.clone(), level, digest }, trust);
        ctx.emit_event(EventKind::FenceCheck, Some(name), None, text);
        Ok(())
    }

    /// If an attempt read "off" and the node then started a new boot, the fencing level works, so it is trusted. There
    /// is one exception: the old boot was heard after it had been proven off. Then it is unknown which level ended it,
    /// if any did.
    pub(super) fn trust_proven_levels(&mut self, ctx: &ApplyContext<'_>, name: &NodeId, previous_boot: &BootId) {
        if self.nodes.get(name).is_some_and(|node| node.contradicted_boots.contains(previous_boot)) {
            return;
        }
        let proven_levels: Vec<u32> =
            self.attempts_that_read_off(name, previous_boot).map(|attempt| attempt.level).collect();
        for level in proven_levels {
            let Some(digest) = self.nodes.get(name).and_then(|node| Self::level_digest(node, level)) else { continue };
            let trust = LevelTrust { by: "a fencing that worked".into(), reason: String::new(), at_ms: ctx.at_ms };
            self.trust.insert(LevelTrustKey { node: name.clone(), level, digest }, trust);
        }
    }

    /// The attempts that read "off" for this boot, oldest first.
    pub(super) fn attempts_that_read_off(&self, name: &NodeId, boot: &BootId) -> impl Iterator<Item = &FenceAttempt> {
        self.attempts.values().filter(move |attempt| {
            attempt.node == *name && attempt.boot == *boot && attempt.outcome == Some(FenceOutcome::Off)
        })
    }
}

/// The stored reason for distrusting a device that read "off" for a boot which was heard afterwards.
pub(super) fn false_off_reason(node: &NodeId, boot: &BootId) -> String {
    format!("it read off, but boot {boot} of {node} lived on")
}
