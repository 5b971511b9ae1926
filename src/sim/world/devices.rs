//! Simulated fencing devices. They switch a host off, fail to do so, or report something false.

use super::agents::Mode;
use super::{Sim, What};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AttemptId, DeviceId, FencingDevice, NodeId};
use hafen_reconcile::{Checked, Event};
use hafen_state::FenceOutcome;
use std::time::Duration;

/// The longest duration of a fencing attempt, ms. A longer one would only delay the rest of the schedule.
const LONGEST: u64 = 20_000;

/// The final report of the devices of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Off,
    /// The devices report "off" although the host runs.
    Lie,
    No,
}

impl Sim {
    /// Carries out one fencing attempt: switches off every device of the level, then reads each one. Each device feeds
    /// one power supply of the host, so the host is off only when all of them are off.
    pub fn fence(
        &mut self,
        host: usize,
        life: u64,
        attempt: AttemptId,
        target: &NodeId,
        devices: &[(DeviceId, FencingDevice)],
        timeout: Duration,
    ) {
        let target = self.host_of(target);
        let machine = &self.hosts[target];
        let own = devices.iter().find_map(|(device, _)| machine.devices.get(device)).copied();
        let mode = if devices.is_empty() { Mode::Fails } else { own.unwrap_or(machine.device) };
        self.say(|| format!("n{} fences n{} (attempt {attempt}), whose devices: {mode}", host + 1, target + 1));
        self.stats.fences += 1;
        let timeout = (timeout.as_millis() as u64).min(LONGEST);
        let off = self.rng.range(50, 500);
        let read = off + self.rng.range(0, 200);
        let (off, done, says_off) = match mode {
            // The second of several devices fails, so a host with two power supplies keeps running.
            Mode::Half if devices.len() > 1 => (None, read, planted(Planted::OneDeviceOfLevel)),
            Mode::Works | Mode::Slow | Mode::Half => (Some(off), read, true),
            Mode::Fails | Mode::Missing => (None, off, false),
            Mode::Hangs => (None, timeout, false),
            // The attempt is reported as failed, and the host is switched off after that.
            Mode::Late => (Some(timeout + self.rng.range(0, 4_000)), timeout, false),
            Mode::Lies => (None, read, true),
        };
        if let Some(delay) = off {
            self.at(delay, What::PowerOff { target });
        }
        let answer = match (says_off, mode) {
            (true, Mode::Lies) => Answer::Lie,
            (true, _) => Answer::Off,
            (false, _) => Answer::No,
        };
        self.at(done, What::FenceDone { host, life, attempt, target, answer });
    }

    /// Whether the log trusts the devices of an attempt. A false report of an untrusted device must have no effect.
    fn is_believed(&self, attempt: AttemptId) -> bool {
        let untrusted = self.newest().untrusted_devices();
        let asked = self.newest().attempts.get(&attempt);
        asked.is_none_or(|asked| !asked.devices.iter().any(|device| untrusted.contains_key(device)))
    }

    pub fn fence_done(&mut self, host: usize, life: u64, attempt: AttemptId, target: usize, answer: Answer) {
        if answer == Answer::Lie && self.is_believed(attempt) {
            self.hosts[target].lied_off = Some(self.hosts[target].boot);
        }
        let says_off = answer != Answer::No;
        let outcome = match says_off {
            true => FenceOutcome::Off,
            false => FenceOutcome::Failed("it does not read off".into()),
        };
        // Another node has switched the host on again before the device was read.
        let lies = answer == Answer::Lie;
        let half = planted(Planted::OneDeviceOfLevel);
        let outcome = match self.hosts[target].powered && !lies && !half && says_off {
            true => FenceOutcome::Failed("it reads on".into()),
            false => outcome,
        };
        self.say(|| format!("attempt {attempt} of n{} against n{}: {outcome:?}", host + 1, target + 1));
        if self.daemon(host, life).is_some() {
            self.step(host, [Event::Fenced { attempt, outcome }]);
        }
    }

    pub fn check_device(&mut self, host: usize, life: u64, device: DeviceId, target: &NodeId) {
        let machine = &self.hosts[self.host_of(target)];
        let error = match machine.mode_of(&device) {
            Mode::Works | Mode::Slow | Mode::Late if machine.up => None,
            // A lying device reports "off" here too, although the host runs.
            Mode::Works | Mode::Slow | Mode::Late | Mode::Lies => Some(Checked::reads_off()),
            Mode::Fails | Mode::Hangs | Mode::Half | Mode::Missing => Some("no answer".to_owned()),
        };
        let delay = self.rng.range(100, 1_000);
        self.at(delay, What::Checked { host, life, device, error });
    }
}

impl super::machines::Host {
    /// The behaviour of a fencing device of this host.
    fn mode_of(&self, device: &DeviceId) -> Mode {
        self.devices.get(device).copied().unwrap_or(self.device)
    }

    /// Whether a fencing device of this host passes a check while the host runs.
    pub fn device_works(&self, device: &DeviceId) -> bool {
        match self.mode_of(device) {
            Mode::Works | Mode::Slow | Mode::Late => true,
            Mode::Lies | Mode::Fails | Mode::Hangs | Mode::Half | Mode::Missing => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::Builder;
    use crate::faults::Fault;
    use crate::schedule::Schedule;
    use hafen_state::Membership;

    /// Three nodes that have checked their devices, and one of them that does not lead.
    fn three(cluster: u64) -> (Sim, usize) {
        let mut spec = Builder::new(&["n1", "n2", "n3"]).spec;
        spec.cluster.detection.suspect_after = Duration::from_secs(5);
        spec.devices.values_mut().for_each(|device| device.check = Duration::from_secs(20));
        let (levels, faults) = Default::default();
        let mut sim = Sim::new(&Schedule { seed: 1, cluster, early: false, spec, levels, faults });
        sim.run_until(15_000).unwrap();
        let host = (sim.log.leader.unwrap() + 1) % 3;
        (sim, host)
    }

    /// The memberships that a node passes through in the next time.
    fn passes(sim: &mut Sim, host: usize, ms: u64) -> Vec<Membership> {
        let from = sim.states.len() - 1;
        sim.run_until(sim.now + ms).unwrap();
        let mut all: Vec<_> = sim.states[from..].iter().map(|s| s.nodes[&sim.hosts[host].name].membership).collect();
        all.dedup();
        all
    }

    #[test]
    fn a_node_without_power_is_suspect_early_and_one_without_network_is_not() {
        for cluster in 0..5 {
            let (mut sim, host) = three(cluster);
            sim.now_happens(Fault::Alone { host, ms: 3_000 });
            assert_eq!(passes(&mut sim, host, 10_000), [Membership::Online]);
            let host = (sim.log.leader.unwrap() + 1) % 3;
            sim.now_happens(Fault::PowerCut { host, back: 60_000 });
            let passed = passes(&mut sim, host, 3_000);
            assert!(passed.len() > 1 && !passed[1..].contains(&Membership::Online), "{passed:?}");
        }
    }

    #[test]
    fn a_device_that_was_wrong_once_gets_no_early_look() {
        let (mut sim, host) = three(1);
        sim.now_happens(Fault::Device { host, mode: Mode::Lies, ms: 30_000 });
        sim.run_until(sim.now + 90_000).unwrap();
        assert!(sim.newest().untrusted_devices().is_empty());
        sim.now_happens(Fault::PowerCut { host, back: 60_000 });
        assert_eq!(passes(&mut sim, host, 4_000), [Membership::Online]);
    }
}
