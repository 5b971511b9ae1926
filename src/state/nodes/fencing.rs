//! Fencing attempts. An attempt uses one fencing level to switch off one boot. Only its committed result is evidence.

use super::members::Evidence;
use crate::apply::Ctx;
use crate::{
    Attempt, BadDevice, Cause, Command, DeviceVerdict, EventKind, FenceOutcome, Membership, OverrideKind, Refusal,
    SECTIONS_LEVEL, Scope, State, SwitchOn, Trust, TrustKey,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AttemptId, DeviceId, Digest, FencingAction, Incarnation, NodeId};
use std::collections::BTreeMap;

/// How many attempts are kept, for `status` and for the choice of the next level. Some attempts are never dropped: open
/// ones, and those that read "off" for a current boot that was heard again. The latter mark a level that lied, so that
/// it is not tried again. There is at most one for each level of a node.
const MAX_ATTEMPTS: usize = 32;
/// The pause between two rounds through all levels. It is long enough for a BMC to recover, and short compared with the
/// outage that it prolongs.
pub const PAUSE_BETWEEN_CYCLES_MS: u64 = 10_000;
/// `maxFences` limits the number of fencings within this time.
const HOUR_MS: u64 = 3_600_000;
/// The message of a failed check, or the reason for trust, is cut to this many characters.
const MAX_WHY: usize = 300;
/// The longest time that an attempt may take, whatever the manifest says. After it the cluster must be able to go on.
const LONGEST_ATTEMPT_MS: u64 = 30 * 60_000;

impl State {
    pub(crate) fn apply_fence_start(&mut self, ctx: &mut Ctx<'_>, command: &Command) -> Result<(), Refusal> {
        let Command::FenceStart {
            leader,
            node: name,
            boot,
            level,
            devices,
            executor,
            executor_incarnation,
            action,
            timeout_ms,
            reason,
        } = command
        else {
            return Err(Refusal::NothingToDo);
        };
        self.check_leader(leader)?;
        let node = self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if node.incarnation.boot != *boot {
            return Err(Refusal::StaleIncarnation { node: name.clone() });
        }
        let asked = self.fence_asked(name);
        match node.membership {
            Membership::Suspect => {}
            Membership::Online | Membership::Joining if asked.is_some() => {}
            Membership::Online | Membership::Joining | Membership::Fenced | Membership::Left => {
                return Err(Refusal::NotAllowed { why: format!("{name} is not suspect") });
            }
        }
        let runs = self.nodes.get(executor).ok_or_else(|| Refusal::UnknownNode { node: executor.clone() })?;
        if executor == name || runs.membership != Membership::Online || runs.incarnation != *executor_incarnation {
            return Err(Refusal::NotOnline { node: executor.clone() });
        }
        let levels = node.document.as_ref().map(|document| &document.node.fencing);
        if levels.and_then(|levels| levels.get(*level as usize)) != Some(devices) || devices.is_empty() {
            return Err(Refusal::NotAllowed { why: format!("level {level} of {name} has other devices by now") });
        }
        if let Some((open, attempt)) = self.open_attempt(name) {
            let lost = self.nodes.get(&attempt.executor_node).is_none_or(|executor| {
                executor.membership != Membership::Online || executor.incarnation != attempt.executor
            });
            let why = match (lost, self.now_ms >= attempt.deadline_ms) {
                (true, _) => "its executor was lost",
                (false, true) => "its deadline passed",
                (false, false) => return Err(Refusal::AttemptOpen { attempt: open }),
            };
            self.end_attempt(ctx, open, FenceOutcome::Unknown(why.into()));
        }
        self.last_attempt.0 += 1;
        let id = self.last_attempt;
        self.attempts.insert(
            id,
            Attempt {
                node: name.clone(),
                boot: boot.clone(),
                level: *level,
                devices: devices.clone(),
                executor: executor_incarnation.clone(),
                executor_node: executor.clone(),
                action: *action,
                started_ms: ctx.at_ms,
                deadline_ms: self.now_ms.saturating_add((*timeout_ms).min(LONGEST_ATTEMPT_MS)),
                reason: reason.clone(),
                outcome: None,
                ended_ms: 0,
                on: SwitchOn::NotWanted,
            },
        );
        if let Some(node) = self.nodes.get_mut(name)
            && node.membership != Membership::Suspect
        {
            node.suspect(boot, ctx.at_ms, reason);
        }
        self.forget_attempts();
        let names: Vec<_> = devices.iter().map(|device| device.as_str()).collect();
        let text = format!("fencing {name} with {} from {executor}: {reason}", names.join(", "));
        ctx.event(EventKind::FenceStarted, Some(name), None, text);
        Ok(())
    }

    /// Why a node must be fenced even if it is online: an operator asks for it, its boot is condemned, or an operation
    /// failed.
    pub fn fence_asked(&self, node: &NodeId) -> Option<String> {
        if let Some(why) = self.fence_ordered(node) {
            return Some(why);
        }
        let failure = self.failure_that_fences(node)?;
        self.may_fence_for_failure(node).then(|| failure.text.clone())
    }

    /// Why a node must be fenced whatever that costs: an operator asks for it, or its boot is condemned.
    pub(crate) fn fence_ordered(&self, node: &NodeId) -> Option<String> {
        let scope = Scope::Node(node.clone());
        let by_hand = self.overrides.values().find(|o| o.scope == scope && o.kind.is_fence());
        if let Some(o) = by_hand {
            return Some(format!("{} asked for it: {}", o.by, o.reason));
        }
        let boot = self.nodes.get(node).map(|node| &node.incarnation.boot);
        let condemned = self.condemned.get(node).filter(|condemned| Some(&condemned.boot) == boot)?;
        Some(condemned.why.clone())
    }

    /// Removes the requests to fence a node: overrides and failures. A node that plans alone uses this on a copy of the
    /// state: it cannot fence itself, and it must not wait until somebody else does.
    pub fn forget_asked_fence(&mut self, node: &NodeId) {
        let scope = Scope::Node(node.clone());
        self.overrides.retain(|_, o| o.scope != scope || !o.kind.is_fence());
        for (_, claim) in self.claims.iter_mut().filter(|(key, _)| key.node == *node) {
            if let Some(failure) = &mut claim.failure {
                failure.fence = false;
            }
        }
    }

    pub(crate) fn apply_fence_result(
        &mut self,
        ctx: &mut Ctx<'_>,
        id: AttemptId,
        executor: &Incarnation,
        outcome: &FenceOutcome,
    ) -> Result<(), Refusal> {
        let attempt = match self.attempts.get(&id) {
            Some(attempt) if attempt.outcome.is_none() && attempt.executor == *executor => attempt.clone(),
            _ => return Err(Refusal::NoAttempt { attempt: id }),
        };
        let untrusted = self.untrusted_devices();
        let liar = attempt.devices.iter().find_map(|device| Some((device, untrusted.get(device)?)));
        let outcome = match (outcome, liar.filter(|_| !planted(Planted::DistrustedProves))) {
            (FenceOutcome::Off, _) if !self.level_counts(&attempt) => FenceOutcome::Failed(
                "it reads off, but the level was never tested and `fencing.requireTested` is set".into(),
            ),
            (FenceOutcome::Off, Some((device, why))) => FenceOutcome::Failed(format!(
                "it reads off, but {device} is not trusted: {why}; look yourself, then say so: hafen fence confirm {} \
                 --reason 'I saw that it is off'",
                attempt.node
            )),
            (FenceOutcome::Off | FenceOutcome::Failed(_) | FenceOutcome::Unknown(_), _) => outcome.clone(),
        };
        let off = outcome == FenceOutcome::Off;
        self.end_attempt(ctx, id, outcome);
        if !off {
            return Ok(());
        }
        let now_ms = self.now_ms;
        let max_fences = self.spec().map_or(u32::MAX, |spec| spec.cluster.fencing.max_fences);
        let mut quarantined = false;
        if let Some(node) = self.nodes.get_mut(&attempt.node) {
            node.fenced_ms.retain(|at| at.saturating_add(HOUR_MS) > now_ms);
            node.fenced_ms.push(now_ms);
            quarantined = node.fenced_ms.len() as u32 > max_fences;
        }
        if let Some(kept) = self.attempts.get_mut(&id)
            && attempt.action == FencingAction::Reboot
            && !quarantined
        {
            kept.on = SwitchOn::Wanted;
        }
        self.prove_off(ctx, &attempt.node, &attempt.boot, &Evidence::FenceConfirmed);
        if quarantined {
            let text = format!("{} was fenced more than {max_fences} times within an hour: it stays off", attempt.node);
            let (node, boot) = (attempt.node.clone(), attempt.boot.clone());
            self.alarm_about(ctx, Cause::Boot { node, boot }, text);
        }
        Ok(())
    }

    fn level_counts(&self, attempt: &Attempt) -> bool {
        if !self.spec().is_some_and(|spec| spec.cluster.fencing.require_tested) {
            return true;
        }
        let Some(node) = self.nodes.get(&attempt.node) else { return false };
        Self::level_digest(node, attempt.level).is_some_and(|digest| {
            self.trust.contains_key(&TrustKey { node: attempt.node.clone(), level: attempt.level, digest })
        })
    }

    /// Ends open attempts whose deadline has passed. Their outcome is unknown. Another attempt may start then, and a
    /// new boot that waited for the end becomes online.
    pub(crate) fn end_overdue_attempts(&mut self, ctx: &mut Ctx<'_>) {
        let now_ms = self.now_ms;
        if planted(Planted::OverdueIsOff) {
            let over = self.attempts.iter().find(|(_, a)| a.outcome.is_none() && now_ms >= a.deadline_ms);
            if let Some((id, attempt)) = over.map(|(id, attempt)| (*id, attempt.clone())) {
                self.end_attempt(ctx, id, FenceOutcome::Off);
                self.prove_off(ctx, &attempt.node, &attempt.boot, &Evidence::FenceConfirmed);
            }
        }
        self.end_attempts(ctx, "its deadline passed", |attempt| now_ms >= attempt.deadline_ms);
    }

    /// Ends the open attempts of a daemon that is gone: it cannot report their results.
    pub(crate) fn end_attempts_of(&mut self, ctx: &mut Ctx<'_>, executor: &Incarnation) {
        self.end_attempts(ctx, "its executor was lost", |attempt| attempt.executor == *executor);
    }

    fn end_attempts(&mut self, ctx: &mut Ctx<'_>, why: &str, which: impl Fn(&Attempt) -> bool) {
        let open = |a: &Attempt| a.outcome.is_none() && which(a);
        let ended: Vec<AttemptId> = self.attempts.iter().filter(|(_, a)| open(a)).map(|(id, _)| *id).collect();
        for id in ended {
            self.end_attempt(ctx, id, FenceOutcome::Unknown(why.to_owned()));
        }
    }

    fn end_attempt(&mut self, ctx: &mut Ctx<'_>, id: AttemptId, outcome: FenceOutcome) {
        let Some(attempt) = self.attempts.get_mut(&id) else { return };
        let took = ctx.at_ms.saturating_sub(attempt.started_ms);
        let (kind, text) = match &outcome {
            FenceOutcome::Off => (EventKind::FenceSucceeded, format!("{} is off, after {took} ms", attempt.node)),
            FenceOutcome::Failed(why) => (
                EventKind::FenceFailed,
                format!("fencing {} (level {}) failed: {why}", attempt.node, attempt.level + 1),
            ),
            FenceOutcome::Unknown(why) => (
                EventKind::FenceFailed,
                format!("fencing {} (level {}): outcome unknown, {why}", attempt.node, attempt.level + 1),
            ),
        };
        let name = attempt.node.clone();
        if outcome != FenceOutcome::Off {
            // A fencing test is a single attempt. It failed, so the node stays on, and nothing must fence it again.
            let scope = Scope::Node(name.clone());
            let tests = |kind: &OverrideKind| matches!(kind, OverrideKind::TestFence { .. });
            self.overrides.retain(|_, o| !(o.scope == scope && tests(&o.kind)));
        }
        let Some(attempt) = self.attempts.get_mut(&id) else { return };
        attempt.outcome = Some(outcome);
        attempt.ended_ms = self.now_ms;
        ctx.event(kind, Some(&name), None, text);
        // A new boot may have been waiting for the attempt to end.
        if let Some(node) = self.nodes.get_mut(&name)
            && node.membership == Membership::Joining
            && !node.burnt.contains(&node.incarnation.boot)
        {
            node.membership = Membership::Online;
        }
    }

    pub(crate) fn apply_switched_on(
        &mut self,
        ctx: &mut Ctx<'_>,
        id: AttemptId,
        executor: &Incarnation,
        error: Option<&str>,
    ) -> Result<(), Refusal> {
        // If the executor has restarted or is gone, its new daemon or the leader switches the node on.
        let leads = self.leader.as_ref().is_some_and(|leader| leader.incarnation == *executor);
        let is_now = |node: &NodeId| self.nodes.get(node).is_some_and(|node| node.incarnation == *executor);
        let attempt = match self.attempts.get(&id) {
            Some(a) if a.on == SwitchOn::Wanted && (a.executor == *executor || leads || is_now(&a.executor_node)) => a,
            _ => return Err(Refusal::NoAttempt { attempt: id }),
        };
        let attempt_node = attempt.node.clone();
        let Some(attempt) = self.attempts.get_mut(&id) else { return Err(Refusal::NoAttempt { attempt: id }) };
        let node = attempt_node;
        attempt.on = match error {
            None => SwitchOn::Done,
            Some(why) => SwitchOn::Failed(why.to_owned()),
        };
        if let Some(why) = error {
            let text = format!("{node} could not be switched on again: {why}");
            ctx.event(EventKind::FenceFailed, Some(&node), None, text);
        }
        Ok(())
    }

    /// A node proposes this only when the result of a check changes, so that an idle cluster writes nothing to the log.
    pub(crate) fn apply_device_checked(
        &mut self,
        ctx: &mut Ctx<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
        device: &DeviceId,
        error: Option<&str>,
    ) -> Result<(), Refusal> {
        self.check_incarnation(name, incarnation)?;
        let known = self.spec().is_some_and(|spec| spec.devices.contains_key(device));
        let Some(node) = self.nodes.get_mut(name) else { return Err(Refusal::UnknownNode { node: name.clone() }) };
        match (error, node.bad_devices.contains_key(device)) {
            (None, true) => {
                node.bad_devices.remove(device);
                let text = format!("fencing device {device} answers {name} again");
                ctx.event(EventKind::FenceCheck, Some(name), None, text);
            }
            (Some(_), false) if !known => {
                return Err(Refusal::NotAllowed { why: format!("no fencing device `{device}`") });
            }
            (Some(why), false) => {
                let why: String = why.chars().take(MAX_WHY).collect();
                let text = format!("fencing device {device} cannot be used by {name}: {why}");
                node.bad_devices.insert(device.clone(), BadDevice { since_ms: ctx.at_ms, why });
                ctx.event(EventKind::FenceCheck, Some(name), None, text);
            }
            (None, false) | (Some(_), true) => return Err(Refusal::NothingToDo),
        }
        Ok(())
    }

    pub(crate) fn apply_judge_device(
        &mut self,
        ctx: &mut Ctx<'_>,
        name: &NodeId,
        incarnation: &Incarnation,
        device: &DeviceId,
        verdict: &DeviceVerdict,
    ) -> Result<(), Refusal> {
        self.check_incarnation(name, incarnation)?;
        let known = self.spec().is_some_and(|spec| spec.devices.contains_key(device));
        let is_distrusted = self.distrusted.get(name).is_some_and(|devices| devices.contains_key(device));
        let is_bad = self.nodes.get(name).is_some_and(|node| node.bad_devices.contains_key(device));
        let absent: Vec<NodeId> = self.absent_doubters(device).cloned().collect();
        let is_doubted = is_distrusted || !absent.is_empty();
        let (why, lies) = match verdict {
            DeviceVerdict::Usable if is_bad || is_doubted => (None, false),
            // A distrusted device that stops answering stays distrusted.
            DeviceVerdict::Unusable(why) if !is_bad && !is_distrusted => (Some(why), false),
            DeviceVerdict::Distrusted(why) if !is_distrusted => (Some(why), true),
            DeviceVerdict::Usable | DeviceVerdict::Unusable(_) | DeviceVerdict::Distrusted(_) => {
                return Err(Refusal::NothingToDo);
            }
        };
        if why.is_some() && !known {
            return Err(Refusal::NotAllowed { why: format!("no fencing device `{device}`") });
        }
        let why = why.map(|why| why.chars().take(MAX_WHY).collect::<String>());
        let text = match &why {
            None if is_doubted => format!("fencing device {device} is trusted by {name} again"),
            None => format!("fencing device {device} answers {name} again"),
            Some(why) if lies => format!("fencing device {device} is not trusted by {name}: {why}"),
            Some(why) => format!("fencing device {device} cannot be used by {name}: {why}"),
        };
        let devices = self.distrusted.entry(name.clone()).or_default();
        match why.clone().filter(|_| lies) {
            Some(why) => _ = devices.insert(device.clone(), why),
            None => _ = devices.remove(device),
        }
        if is_doubted && why.is_none() {
            self.once_distrusted.insert(device.clone());
        }
        for other in absent.iter().filter(|_| why.is_none()) {
            self.distrusted.entry(other.clone()).or_default().remove(device);
            self.forget_unusable_devices(other);
        }
        self.distrusted.retain(|_, devices| !devices.is_empty());
        if let Some(node) = self.nodes.get_mut(name) {
            match why {
                Some(why) => _ = node.bad_devices.insert(device.clone(), BadDevice { since_ms: ctx.at_ms, why }),
                None => _ = node.bad_devices.remove(device),
            }
        }
        ctx.event(EventKind::FenceCheck, Some(name), None, text);
        Ok(())
    }

    /// Distrusts devices whose "off" was refuted, in the name of the leader. Its next check that reads "on" ends that.
    pub(crate) fn distrust(&mut self, ctx: &Ctx<'_>, leader: &Incarnation, devices: &[DeviceId], why: &str) {
        let leads = self.nodes.iter_mut().find(|(_, node)| node.incarnation == *leader);
        let Some((name, node)) = leads.filter(|_| self.feature_level >= SECTIONS_LEVEL && !devices.is_empty()) else {
            return;
        };
        let doubts = self.distrusted.entry(name.clone()).or_default();
        for device in devices {
            doubts.insert(device.clone(), why.to_owned());
            node.bad_devices.insert(device.clone(), BadDevice { since_ms: ctx.at_ms, why: why.to_owned() });
        }
    }

    /// The nodes that saw a device read "off" for a running node and are gone, so they cannot take that back.
    pub fn absent_doubters(&self, device: &DeviceId) -> impl Iterator<Item = &NodeId> {
        let is_gone = |name: &NodeId| {
            let membership = self.nodes.get(name).map(|node| node.membership);
            matches!(membership, Some(Membership::Fenced | Membership::Left) | None)
        };
        let doubters = self.distrusted.iter().filter(move |(_, devices)| devices.contains_key(device));
        doubters.map(|(name, _)| name).filter(move |name| is_gone(name))
    }

    /// Forgets the devices that a node could not use, because the node is gone. Devices that it saw read "off" for a
    /// running node stay: that does not depend on who saw it.
    pub(crate) fn forget_unusable_devices(&mut self, name: &NodeId) {
        let lying = self.distrusted.get(name);
        if let Some(node) = self.nodes.get_mut(name) {
            node.bad_devices.retain(|device, _| lying.is_some_and(|devices| devices.contains_key(device)));
        }
    }

    /// Fencing devices whose "off" proves nothing, each with the reason. There are three: its settings, a node that saw
    /// it read "off" for an online node, or a boot that was heard again after the device had read "off" for it.
    pub fn untrusted_devices(&self) -> BTreeMap<DeviceId, String> {
        // Nodes with older versions trust all devices, and all nodes must compute the same state.
        if self.feature_level < SECTIONS_LEVEL {
            return BTreeMap::new();
        }
        let mut found = self.spec().map(|spec| spec.unproven_devices()).unwrap_or_default();
        for (node, devices) in &self.distrusted {
            found.extend(devices.iter().map(|(device, why)| (device.clone(), format!("{why} (seen by {node})"))));
        }
        for attempt in self.attempts.values().filter(|attempt| self.was_contradicted(attempt)) {
            let why = format!("it read off, but boot {} of {} lived on", attempt.boot, attempt.node);
            found.extend(attempt.devices.iter().map(|device| (device.clone(), why.clone())));
        }
        found
    }

    /// Whether this attempt read "off" for the node's current boot, and that boot was heard again.
    fn was_contradicted(&self, attempt: &Attempt) -> bool {
        let node = self.nodes.get(&attempt.node);
        let lives = node.is_some_and(|n| n.incarnation.boot == attempt.boot && n.contradicted.contains(&attempt.boot));
        lives && attempt.outcome == Some(FenceOutcome::Off)
    }

    pub(crate) fn apply_trust(
        &mut self,
        ctx: &mut Ctx<'_>,
        name: &NodeId,
        level: u32,
        digest: Digest,
        by: &str,
        reason: &str,
    ) -> Result<(), Refusal> {
        let node = self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if Self::level_digest(node, level) != Some(digest) {
            return Err(Refusal::NotAllowed { why: format!("level {level} of {name} has other devices by now") });
        }
        // Delete trust in earlier versions of this level, with other devices or parameters.
        self.trust.retain(|key, _| !(&key.node == name && key.level == level));
        let at_ms = ctx.at_ms;
        let reason: String = reason.chars().take(MAX_WHY).collect();
        let text = format!("{by} vouches for level {} of the fencing of {name}: {reason}", level + 1);
        let trust = Trust { by: by.to_owned(), reason, at_ms };
        self.trust.insert(TrustKey { node: name.clone(), level, digest }, trust);
        ctx.event(EventKind::FenceCheck, Some(name), None, text);
        Ok(())
    }

    fn forget_attempts(&mut self) {
        while self.attempts.len() > MAX_ATTEMPTS {
            let done = |a: &Attempt| a.outcome.is_some() && a.on != SwitchOn::Wanted && !self.was_contradicted(a);
            let Some(oldest) = self.attempts.iter().find(|(_, a)| done(a)).map(|(id, _)| *id) else { return };
            self.attempts.remove(&oldest);
        }
    }
}
