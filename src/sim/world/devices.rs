//! Simulated fencing devices. They switch a host off, fail to do so, or report something false.

use super::agents::SimulatedBehavior;
use super::{Sim, SimEvent};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AttemptId, DeviceId, FencingDevice, NodeId};
use hafen_reconcile::{NodeEvent, PairEvent, PowerReading};
use hafen_state::FenceOutcome;
use std::time::Duration;

/// The maximum duration of a simulated fencing attempt, in ms. Longer attempts would only slow the simulation down.
const MAX_FENCE_ATTEMPT_MS: u64 = 20_000;
/// How much later a slow device cuts the power, in ms. A host can reboot and join in this time.
const SLOW_DEVICE_DELAY_MS: u64 = 6_000;

/// What the fencing devices report at the end of a fencing attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FenceDeviceReport {
    Off,
    /// The devices report "off" although the host runs.
    FalseOff,
    NotOff,
}

impl Sim {
    /// Carries out one fencing attempt: switches off every device of the level, then reads each one. Each device feeds
    /// one power supply of the host, so the host is off only when all of them are off.
    pub fn run_fence_attempt(
        &mut self,
        host: usize,
        daemon_id: u64,
        attempt: Option<AttemptId>,
        target: &NodeId,
        devices: &[(DeviceId, FencingDevice)],
        timeout: Duration,
    ) {
        let target = self.host_index(target);
        let machine = &self.hosts[target];
        let device_behavior = devices.iter().find_map(|(device, _)| machine.behavior_by_device.get(device)).copied();
        let behavior = if devices.is_empty() || self.now_ms < machine.refuses_off_until_ms {
            SimulatedBehavior::Fails
        } else {
            device_behavior.unwrap_or(machine.device_behavior)
        };
        self.trace_step(|| {
            format!("n{} fences n{} (attempt {attempt:?}), whose devices: {behavior}", host + 1, target + 1)
        });
        self.stats.fence_attempt_count += 1;
        let timeout_ms = (timeout.as_millis() as u64).min(MAX_FENCE_ATTEMPT_MS);
        let latency_ms = self.hosts[target].device_latency_ms;
        let answer_delay_ms = latency_ms + self.rng.range(50, 500);
        let mut power_off_delay_ms = answer_delay_ms + self.hosts[target].power_off_ms;
        if behavior == SimulatedBehavior::Slow {
            power_off_delay_ms += SLOW_DEVICE_DELAY_MS.min(timeout_ms / 2);
        }
        let read_delay_ms = power_off_delay_ms + latency_ms + self.rng.range(0, 200);
        let (done_delay_ms, report) = match behavior {
            // The second of several devices fails, so a host with two power supplies keeps running.
            SimulatedBehavior::PartlyWorks if devices.len() > 1 && planted(Planted::FirstDeviceCompletesLevel) => {
                (read_delay_ms, FenceDeviceReport::Off)
            }
            SimulatedBehavior::PartlyWorks if devices.len() > 1 => (read_delay_ms, FenceDeviceReport::NotOff),
            SimulatedBehavior::Works | SimulatedBehavior::Slow | SimulatedBehavior::PartlyWorks => {
                self.enqueue(power_off_delay_ms, SimEvent::PowerOff { target });
                (read_delay_ms, FenceDeviceReport::Off)
            }
            SimulatedBehavior::Fails | SimulatedBehavior::NotInstalled => (answer_delay_ms, FenceDeviceReport::NotOff),
            SimulatedBehavior::Hangs => (timeout_ms, FenceDeviceReport::NotOff),
            // The attempt is reported as failed, and the host is switched off after that.
            SimulatedBehavior::TakesEffectLate => {
                let late_delay_ms = timeout_ms + self.rng.range(0, 4_000);
                self.enqueue(late_delay_ms, SimEvent::PowerOff { target });
                (timeout_ms, FenceDeviceReport::NotOff)
            }
            SimulatedBehavior::ReportsFalsely => (read_delay_ms, FenceDeviceReport::FalseOff),
        };
        self.enqueue(done_delay_ms, SimEvent::FenceDone { host, daemon_id, attempt, target, report });
    }

    /// Whether the cluster trusts all devices of a fencing attempt. It distrusts a device that has reported a false
    /// state, and must ignore further reports from it.
    fn has_no_known_lying_device(&self, attempt: AttemptId) -> bool {
        let unreliable_devices = self.newest_state().unreliable_fence_devices();
        let fence_attempt = self.newest_state().attempts.get(&attempt);
        fence_attempt.is_none_or(|fence_attempt| {
            !fence_attempt.devices.iter().any(|device| unreliable_devices.contains_key(device))
        })
    }

    pub fn finish_fence_attempt(
        &mut self,
        host: usize,
        daemon_id: u64,
        attempt: Option<AttemptId>,
        target: usize,
        report: FenceDeviceReport,
    ) {
        if report == FenceDeviceReport::FalseOff
            && attempt.is_none_or(|attempt| self.has_no_known_lying_device(attempt))
        {
            self.hosts[target].falsely_fenced_boot = Some(self.hosts[target].boot_count);
        }
        let outcome = match report {
            // If this node continued alone too, there would be two logs. The tests of `log` cover that.
            _ if attempt.is_none() && self.hosts[host].is_ignored_by_checkers() => {
                FenceOutcome::Failed("no answer".into())
            }
            FenceDeviceReport::NotOff => FenceOutcome::Failed("it does not read off".into()),
            // Another node has switched the host on again before the device was read.
            FenceDeviceReport::Off if self.hosts[target].is_powered && !planted(Planted::FirstDeviceCompletesLevel) => {
                FenceOutcome::Failed("it reads on".into())
            }
            FenceDeviceReport::Off | FenceDeviceReport::FalseOff => FenceOutcome::Off,
        };
        self.trace_step(|| format!("attempt {attempt:?} of n{} against n{}: {outcome:?}", host + 1, target + 1));
        let event = match attempt {
            Some(attempt) => NodeEvent::FenceFinished { attempt, outcome },
            None => NodeEvent::Pair(PairEvent::FenceFinished(outcome)),
        };
        self.deliver_event(host, daemon_id, event);
    }

    pub fn check_device(&mut self, host: usize, daemon_id: u64, device: DeviceId, target: &NodeId) {
        let reading = self.read_power(&device, target);
        let delay_ms = self.power_reading_ms(target);
        self.enqueue(delay_ms, SimEvent::DeviceChecked { host, daemon_id, device, reading });
    }

    pub fn power_reading_ms(&mut self, target: &NodeId) -> u64 {
        self.hosts[self.host_index(target)].device_latency_ms + self.rng.range(100, 1_000)
    }

    pub fn read_power(&self, device: &DeviceId, target: &NodeId) -> PowerReading {
        let machine = &self.hosts[self.host_index(target)];
        match machine.device_behavior_of(device) {
            SimulatedBehavior::Works | SimulatedBehavior::Slow | SimulatedBehavior::TakesEffectLate
                if machine.is_up =>
            {
                PowerReading::On
            }
            // A device that reports falsely says "off" in a check too, although the host runs.
            SimulatedBehavior::Works
            | SimulatedBehavior::Slow
            | SimulatedBehavior::TakesEffectLate
            | SimulatedBehavior::ReportsFalsely => PowerReading::Off,
            SimulatedBehavior::Fails
            | SimulatedBehavior::Hangs
            | SimulatedBehavior::PartlyWorks
            | SimulatedBehavior::NotInstalled => PowerReading::Failed("no answer".to_owned()),
        }
    }
}

impl super::machines::SimHost {
    /// The behaviour of a fencing device of this host.
    fn device_behavior_of(&self, device: &DeviceId) -> SimulatedBehavior {
        self.behavior_by_device.get(device).copied().unwrap_or(self.device_behavior)
    }

    /// Whether a fencing device of this host passes a check while the host runs.
    pub fn device_works(&self, device: &DeviceId) -> bool {
        match self.device_behavior_of(device) {
            SimulatedBehavior::Works | SimulatedBehavior::Slow | SimulatedBehavior::TakesEffectLate => true,
            SimulatedBehavior::ReportsFalsely
            | SimulatedBehavior::Fails
            | SimulatedBehavior::Hangs
            | SimulatedBehavior::PartlyWorks
            | SimulatedBehavior::NotInstalled => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::Fault;
    use crate::schedule::Schedule;
    use hafen_model::Spec;
    use hafen_state::Membership;

    /// Returns a cluster of three nodes that have checked their fencing devices, and the index of a host that is not
    /// the leader.
    fn three_node_sim(cluster_id: u64) -> (Sim, usize) {
        let mut spec = Spec::with_voters(&["n1", "n2", "n3"]);
        spec.cluster.detection.suspect_after = Duration::from_secs(5);
        spec.devices.values_mut().for_each(|device| device.check_interval = Duration::from_secs(20));
        let mut sim = Sim::new(&Schedule::without_faults(cluster_id, spec));
        sim.run_until(15_000).unwrap();
        let host = (sim.log.leader.unwrap() + 1) % 3;
        (sim, host)
    }

    /// Runs the simulation for `duration_ms`, and returns the memberships that a host passes through.
    fn memberships_during(sim: &mut Sim, host: usize, duration_ms: u64) -> Vec<Membership> {
        let first_index = sim.states.len() - 1;
        sim.run_until(sim.now_ms + duration_ms).unwrap();
        let mut memberships: Vec<_> =
            sim.states[first_index..].iter().map(|state| state.nodes[&sim.hosts[host].name].membership).collect();
        memberships.dedup();
        memberships
    }

    #[test]
    fn a_node_without_power_is_suspect_early_and_one_without_network_is_not() {
        for cluster_id in 0..5 {
            let (mut sim, host) = three_node_sim(cluster_id);
            sim.inject_fault(Fault::Isolated { host, duration_ms: 3_000 });
            assert_eq!(memberships_during(&mut sim, host, 10_000), [Membership::Online]);
            let host = (sim.log.leader.unwrap() + 1) % 3;
            sim.inject_fault(Fault::PowerCut { host, duration_ms: 60_000 });
            let memberships = memberships_during(&mut sim, host, 3_000);
            assert!(memberships.len() > 1 && !memberships[1..].contains(&Membership::Online), "{memberships:?}");
        }
    }

    #[test]
    fn once_distrusted_device_gets_no_early_power_check() {
        let (mut sim, host) = three_node_sim(1);
        sim.inject_fault(Fault::DeviceMisbehaves {
            host,
            behavior: SimulatedBehavior::ReportsFalsely,
            duration_ms: 30_000,
        });
        sim.run_until(sim.now_ms + 90_000).unwrap();
        assert!(sim.newest_state().unreliable_fence_devices().is_empty());
        sim.inject_fault(Fault::PowerCut { host, duration_ms: 60_000 });
        assert_eq!(memberships_during(&mut sim, host, 4_000), [Membership::Online]);
    }
}
