//! Fencing devices: the results of their scheduled checks, and for which devices and fencing levels a reported "off"
//! counts as evidence.

use crate::apply::{ApplyContext, truncate};
use crate::{
    EventKind, Feature, FenceAttempt, FenceDeviceCheckVerdict, FenceOutcome, FencingLevelVerification,
    FencingLevelVerificationKey, Membership, Refusal, State, UnusableDevice,
};
use hafen_model::{BootId, DeviceId, Digest, Incarnation, NodeId};
use std::collections::BTreeMap;

/// The maximum length, in characters, of a device's error message and of an operator's reason for vouching that a
/// fencing level works.
pub const MAX_REASON_CHARS: usize = 300;

impl State {
    /// Records the result of a scheduled check. A node proposes this only when the result changes, so that an idle
    /// cluster writes nothing to the log.
    pub(crate) fn apply_device_checked(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        incarnation: &Incarnation,
        device: &DeviceId,
        error: Option<&str>,
    ) -> Result<(), Refusal> {
        let was_unusable = self.check_current_daemon_run(node_name, incarnation)?.bad_devices.contains_key(device);
        if error.is_some() == was_unusable {
            return Err(Refusal::NothingToDo);
        }
        let text = match error {
            Some(reason) => {
                let reason = self.mark_device_unusable(ctx, node_name, device, reason)?;
                format!("{node_name} cannot use fencing device {device}: {reason}")
            }
            None => {
                self.known_node_mut(node_name)?.bad_devices.remove(device);
                format!("{node_name} can use fencing device {device} again")
            }
        };
        ctx.emit_event(EventKind::FenceCheck, Some(node_name), None, text);
        Ok(())
    }

    /// Records the verdict of a node's check of a fencing device. Unlike [`State::apply_device_checked`], it can also
    /// record that the device wrongly reports "off", or that it reports correctly again.
    pub(crate) fn apply_device_check_verdict(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        incarnation: &Incarnation,
        device: &DeviceId,
        verdict: &FenceDeviceCheckVerdict,
    ) -> Result<(), Refusal> {
        self.check_current_daemon_run(node_name, incarnation)?;
        let is_distrusted = self.distrusted_devices.get(node_name).is_some_and(|devices| devices.contains_key(device));
        let text = match verdict {
            FenceDeviceCheckVerdict::Usable => {
                if !is_distrusted && self.absent_false_off_reporters(device).next().is_none() {
                    return self.apply_device_checked(ctx, node_name, incarnation, device, None);
                }
                self.clear_false_off_mark(node_name, device);
                format!("fencing device {device} is reliable again (checked from {node_name})")
            }
            // The device is already recorded as having wrongly reported "off". That record stays, even if the device
            // now stops answering.
            FenceDeviceCheckVerdict::Unusable(_) | FenceDeviceCheckVerdict::Distrusted(_) if is_distrusted => {
                return Err(Refusal::NothingToDo);
            }
            FenceDeviceCheckVerdict::Unusable(reason) => {
                return self.apply_device_checked(ctx, node_name, incarnation, device, Some(reason));
            }
            FenceDeviceCheckVerdict::Distrusted(reason) => {
                let reason = self.mark_device_unusable(ctx, node_name, device, reason)?;
                self.distrusted_devices.entry(node_name.clone()).or_default().insert(device.clone(), reason.clone());
                format!("fencing device {device} is unreliable (checked from {node_name}): {reason}")
            }
        };
        ctx.emit_event(EventKind::FenceCheck, Some(node_name), None, text);
        Ok(())
    }

    /// Records that a node cannot use a fencing device. Returns the reason, truncated as it is stored.
    fn mark_device_unusable(
        &mut self,
        ctx: &ApplyContext<'_>,
        node_name: &NodeId,
        device: &DeviceId,
        reason: &str,
    ) -> Result<String, Refusal> {
        if !self.spec().is_some_and(|spec| spec.devices.contains_key(device)) {
            return Err(Refusal::not_allowed(format!("fencing device `{device}` does not exist")));
        }
        let reason = truncate(reason, MAX_REASON_CHARS);
        let unusable_device = UnusableDevice { since_ms: ctx.at_ms, reason: reason.clone() };
        self.known_node_mut(node_name)?.bad_devices.insert(device.clone(), unusable_device);
        Ok(reason)
    }

    /// Removes the record of node `name` that a fencing device wrongly reported "off". Also removes such records of
    /// nodes that are fenced or have left, because those nodes cannot check the device again themselves.
    fn clear_false_off_mark(&mut self, name: &NodeId, device: &DeviceId) {
        let absent_nodes: Vec<NodeId> = self.absent_false_off_reporters(device).cloned().collect();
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

    /// Records that these fencing devices wrongly reported "off", so that their readings no longer count as evidence.
    /// The record is stored under the leader's node. It is removed when a device reports "on" in a check by that node.
    pub(crate) fn mark_devices_false_off(
        &mut self,
        ctx: &ApplyContext<'_>,
        leader: &Incarnation,
        devices: &[DeviceId],
        reason: &str,
    ) {
        if !self.has(Feature::DistrustedDevices) || devices.is_empty() {
            return;
        }
        let Some((name, node)) = self.nodes.iter_mut().find(|(_, node)| node.incarnation == *leader) else { return };
        let distrusted_by_node = self.distrusted_devices.entry(name.clone()).or_default();
        for device in devices {
            distrusted_by_node.insert(device.clone(), reason.to_owned());
            node.bad_devices.insert(device.clone(), UnusableDevice { since_ms: ctx.at_ms, reason: reason.to_owned() });
        }
    }

    /// The nodes that saw this fencing device wrongly report "off", and that have since been fenced, left or been
    /// removed. These nodes cannot check the device again to clear their report.
    pub fn absent_false_off_reporters(&self, device: &DeviceId) -> impl Iterator<Item = &NodeId> {
        self.distrusted_devices
            .iter()
            .filter(move |(name, devices)| devices.contains_key(device) && self.is_fenced_or_left(name))
            .map(|(name, _)| name)
    }

    /// Whether a node is fenced, has left or was dropped.
    fn is_fenced_or_left(&self, node_name: &NodeId) -> bool {
        self.nodes.get(node_name).is_none_or(|node| matches!(node.membership, Membership::Fenced | Membership::Left))
    }

    /// Forgets which fencing devices a node could not use, after the node was fenced or has left. Devices that wrongly
    /// reported "off" stay recorded, because that fault does not depend on the node that noticed it.
    pub(crate) fn forget_unusable_devices(&mut self, name: &NodeId) {
        let distrusted_by_node = self.distrusted_devices.get(name);
        if let Some(node) = self.nodes.get_mut(name) {
            node.bad_devices.retain(|device, _| distrusted_by_node.is_some_and(|devices| devices.contains_key(device)));
        }
    }

    /// The fencing devices whose "off" proves nothing, each with the reason. There are three possible reasons. The
    /// device's settings are unsafe, or it reported "off" for an online node, or a node that it had fenced sent
    /// heartbeats again without a reboot.
    pub fn unreliable_fence_devices(&self) -> BTreeMap<DeviceId, String> {
        // Nodes with older versions trust all devices, and all nodes must compute the same state.
        if !self.has(Feature::DistrustedDevices) {
            return BTreeMap::new();
        }
        let mut reasons_by_device = self.spec().map(|spec| spec.devices_with_unreliable_off()).unwrap_or_default();
        for (node, devices) in &self.distrusted_devices {
            for (device, reason) in devices {
                reasons_by_device.insert(device.clone(), format!("{reason} (seen by {node})"));
            }
        }
        for attempt in self.attempts.values().filter(|attempt| self.was_off_result_disproved(attempt)) {
            for device in &attempt.devices {
                reasons_by_device.insert(device.clone(), false_power_off_message(&attempt.node));
            }
        }
        reasons_by_device
    }

    /// Whether this fencing attempt reported "off" for the node's current boot, but that boot sent heartbeats
    /// afterwards.
    pub(super) fn was_off_result_disproved(&self, attempt: &FenceAttempt) -> bool {
        let node = self.nodes.get(&attempt.node);
        let is_alive = node.is_some_and(|node| {
            node.incarnation.boot == attempt.boot && node.contradicted_boots.contains(&attempt.boot)
        });
        is_alive && attempt.outcome == Some(FenceOutcome::Off)
    }

    /// Whether this fencing level may provide evidence. With `fencing.requireTested`, the level must have been tested,
    /// or an operator must have vouched for it.
    pub(super) fn is_fencing_level_verified(&self, name: &NodeId, level: u32) -> bool {
        if !self.spec().is_some_and(|spec| spec.cluster.fencing.require_tested) {
            return true;
        }
        let Some(node) = self.nodes.get(name) else { return false };
        Self::fencing_level_digest(node, level).is_some_and(|digest| {
            self.verified_fencing_levels.contains_key(&FencingLevelVerificationKey {
                node: name.clone(),
                level,
                digest,
            })
        })
    }

    /// The fencing levels that another node can use to switch this node off, and whose "off" is evidence.
    pub(crate) fn fencing_levels_with_evidence(&self, name: &NodeId) -> Vec<u32> {
        let mut levels = Vec::new();
        let Some(document) = self.node_document(name) else { return levels };
        let unreliable_devices = self.unreliable_fence_devices();
        let is_usable = |device: &DeviceId| {
            !unreliable_devices.contains_key(device)
                && document.devices.get(device).is_some_and(|device| !device.is_watchdog())
        };
        for (level, devices) in (0..).zip(&document.node.fencing) {
            if !devices.is_empty() && devices.iter().all(is_usable) && self.is_fencing_level_verified(name, level) {
                levels.push(level);
            }
        }
        levels
    }

    pub(crate) fn apply_vouch_for_fencing_level(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        node_name: &NodeId,
        level: u32,
        digest: Digest,
        actor: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        let node = self.known_node(node_name)?;
        if Self::fencing_level_digest(node, level) != Some(digest) {
            return Err(Refusal::NotAllowed {
                reason: format!("the devices of fencing level {} of {node_name} have changed", level + 1),
            });
        }
        // Delete the verifications of earlier versions of this fencing level, which had other devices or parameters.
        self.verified_fencing_levels.retain(|key, _| !(&key.node == node_name && key.level == level));
        let reason = truncate(reason, MAX_REASON_CHARS);
        let text = format!("{actor} marked fencing level {} of {node_name} as verified: {reason}", level + 1);
        let verification = FencingLevelVerification { by: actor.to_owned(), reason, at_ms: ctx.at_ms };
        self.verified_fencing_levels
            .insert(FencingLevelVerificationKey { node: node_name.clone(), level, digest }, verification);
        ctx.emit_event(EventKind::FenceCheck, Some(node_name), None, text);
        Ok(())
    }

    /// Records that the fencing levels which reported "off" for `previous_boot` work, now that the node has really
    /// rebooted. Does nothing if that boot sent heartbeats after it was reported off. In that case it is unknown
    /// whether any fencing level worked.
    pub(super) fn mark_fencing_levels_verified(
        &mut self,
        ctx: &ApplyContext<'_>,
        node_name: &NodeId,
        previous_boot: &BootId,
    ) {
        if self.nodes.get(node_name).is_some_and(|node| node.contradicted_boots.contains(previous_boot)) {
            return;
        }
        let proven_levels: Vec<u32> =
            self.attempts_that_reported_off(node_name, previous_boot).map(|attempt| attempt.level).collect();
        for level in proven_levels {
            let Some(digest) = self.nodes.get(node_name).and_then(|node| Self::fencing_level_digest(node, level))
            else {
                continue;
            };
            let verification =
                FencingLevelVerification { by: "a successful fence".into(), reason: String::new(), at_ms: ctx.at_ms };
            self.verified_fencing_levels
                .insert(FencingLevelVerificationKey { node: node_name.clone(), level, digest }, verification);
        }
    }

    /// The attempts that read "off" for this boot, oldest first.
    pub(super) fn attempts_that_reported_off(
        &self,
        node_name: &NodeId,
        boot: &BootId,
    ) -> impl Iterator<Item = &FenceAttempt> {
        self.attempts.values().filter(move |attempt| {
            attempt.node == *node_name && attempt.boot == *boot && attempt.outcome == Some(FenceOutcome::Off)
        })
    }
}

/// The message that is stored for a fencing device that reported "off" for a node which then sent heartbeats from the
/// same boot.
pub(super) fn false_power_off_message(node: &NodeId) -> String {
    format!("it reported {node} as off, but {node} kept running")
}
