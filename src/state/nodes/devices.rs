//! Fencing devices: the results of their scheduled checks, and which devices and levels are trusted.

use crate::apply::ApplyContext;
use crate::{
    DeviceVerdict, EventKind, FenceAttempt, FenceOutcome, LevelTrust, LevelTrustKey, Membership, Refusal,
    SECTIONS_LEVEL, State, UnusableDevice,
};
use hafen_model::{BootId, DeviceId, Digest, Incarnation, NodeId};
use std::collections::BTreeMap;

/// The message of a failed check, or the reason for trust, is cut to this many characters.
const MAX_REASON_CHARS: usize = 300;

impl State {
    /// A node proposes this only when the result of a check changes, so that an idle cluster writes nothing to the log.
    pub(crate) fn apply_device_checked(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
        device: &DeviceId,
        error: Option<&str>,
    ) -> Result<(), Refusal> {
        self.check_incarnation(name, incarnation)?;
        let is_known_device = self.spec().is_some_and(|spec| spec.devices.contains_key(device));
        let Some(node) = self.nodes.get_mut(name) else { return Err(Refusal::UnknownNode { node: name.clone() }) };
        match (error, node.bad_devices.contains_key(device)) {
            (None, true) => {
                node.bad_devices.remove(device);
                let text = format!("fencing device {device} answers {name} again");
                ctx.emit_event(EventKind::FenceCheck, Some(name), None, text);
            }
            (Some(_), false) if !is_known_device => {
                return Err(Refusal::NotAllowed { reason: format!("no fencing device `{device}`") });
            }
            (Some(reason), false) => {
                let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
                let text = format!("fencing device {device} cannot be used by {name}: {reason}");
                node.bad_devices.insert(device.clone(), UnusableDevice { since_ms: ctx.at_ms, reason });
                ctx.emit_event(EventKind::FenceCheck, Some(name), None, text);
            }
            (None, false) | (Some(_), true) => return Err(Refusal::NothingToDo),
        }
        Ok(())
    }

    pub(crate) fn apply_judge_device(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
        device: &DeviceId,
        verdict: &DeviceVerdict,
    ) -> Result<(), Refusal> {
        self.check_incarnation(name, incarnation)?;
        let is_known_device = self.spec().is_some_and(|spec| spec.devices.contains_key(device));
        let is_distrusted = self.distrusted_devices.get(name).is_some_and(|devices| devices.contains_key(device));
        let is_bad = self.nodes.get(name).is_some_and(|node| node.bad_devices.contains_key(device));
        let absent_nodes: Vec<NodeId> = self.absent_distrusting_nodes(device).cloned().collect();
        let is_doubted = is_distrusted || !absent_nodes.is_empty();
        let (reason, is_false_off) = match verdict {
            DeviceVerdict::Usable if is_bad || is_doubted => (None, false),
            // A distrusted device that stops answering stays distrusted.
            DeviceVerdict::Unusable(reason) if !is_bad && !is_distrusted => (Some(reason), false),
            DeviceVerdict::Distrusted(reason) if !is_distrusted => (Some(reason), true),
            DeviceVerdict::Usable | DeviceVerdict::Unusable(_) | DeviceVerdict::Distrusted(_) => {
                return Err(Refusal::NothingToDo);
            }
        };
        if reason.is_some() && !is_known_device {
            return Err(Refusal::NotAllowed { reason: format!("no fencing device `{device}`") });
        }
        let reason = reason.map(|reason| reason.chars().take(MAX_REASON_CHARS).collect::<String>());
        let text = match &reason {
            None if is_doubted => format!("fencing device {device} is trusted by {name} again"),
            None => format!("fencing device {device} answers {name} again"),
            Some(reason) if is_false_off => format!("fencing device {device} is not trusted by {name}: {reason}"),
            Some(reason) => format!("fencing device {device} cannot be used by {name}: {reason}"),
        };
        let devices = self.distrusted_devices.entry(name.clone()).or_default();
        match reason.clone().filter(|_| is_false_off) {
            Some(reason) => _ = devices.insert(device.clone(), reason),
            None => _ = devices.remove(device),
        }
        if is_doubted && reason.is_none() {
            self.previously_distrusted.insert(device.clone());
        }
        for other in absent_nodes.iter().filter(|_| reason.is_none()) {
            self.distrusted_devices.entry(other.clone()).or_default().remove(device);
            self.forget_unusable_devices(other);
        }
        self.distrusted_devices.retain(|_, devices| !devices.is_empty());
        if let Some(node) = self.nodes.get_mut(name) {
            match reason {
                Some(reason) => {
                    _ = node.bad_devices.insert(device.clone(), UnusableDevice { since_ms: ctx.at_ms, reason })
                }
                None => _ = node.bad_devices.remove(device),
            }
        }
        ctx.emit_event(EventKind::FenceCheck, Some(name), None, text);
        Ok(())
    }

    /// Distrusts devices whose "off" was refuted, in the name of the leader. Its next check that reads "on" ends that.
    pub(crate) fn distrust_devices(
        &mut self,
        ctx: &ApplyContext<'_>,
        leader: &Incarnation,
        devices: &[DeviceId],
        reason: &str,
    ) {
        let leader_entry = self.nodes.iter_mut().find(|(_, node)| node.incarnation == *leader);
        let Some((name, node)) = leader_entry.filter(|_| self.feature_level >= SECTIONS_LEVEL && !devices.is_empty())
        else {
            return;
        };
        let distrusted = self.distrusted_devices.entry(name.clone()).or_default();
        for device in devices {
            distrusted.insert(device.clone(), reason.to_owned());
            node.bad_devices.insert(device.clone(), UnusableDevice { since_ms: ctx.at_ms, reason: reason.to_owned() });
        }
    }

    /// The nodes that saw a device read "off" for a running node and are gone, so they cannot take that back.
    pub fn absent_distrusting_nodes(&self, device: &DeviceId) -> impl Iterator<Item = &NodeId> {
        let is_gone = |name: &NodeId| {
            let membership = self.nodes.get(name).map(|node| node.membership);
            matches!(membership, Some(Membership::Fenced | Membership::Left) | None)
        };
        let distrusting_nodes = self.distrusted_devices.iter().filter(move |(_, devices)| devices.contains_key(device));
        distrusting_nodes.map(|(name, _)| name).filter(move |name| is_gone(name))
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
            untrusted
                .extend(devices.iter().map(|(device, reason)| (device.clone(), format!("{reason} (seen by {node})"))));
        }
        for attempt in self.attempts.values().filter(|attempt| self.was_contradicted(attempt)) {
            let reason = format!("it read off, but boot {} of {} lived on", attempt.boot, attempt.node);
            untrusted.extend(attempt.devices.iter().map(|device| (device.clone(), reason.clone())));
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
        let node = self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if Self::level_digest(node, level) != Some(digest) {
            return Err(Refusal::NotAllowed { reason: format!("level {level} of {name} has other devices by now") });
        }
        // Delete trust in earlier versions of this level, with other devices or parameters.
        self.trust.retain(|key, _| !(&key.node == name && key.level == level));
        let at_ms = ctx.at_ms;
        let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
        let text = format!("{actor} vouches for level {} of the fencing of {name}: {reason}", level + 1);
        let trust = LevelTrust { by: actor.to_owned(), reason, at_ms };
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
}
