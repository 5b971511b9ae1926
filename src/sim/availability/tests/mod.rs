//! Sequences of faults that the random schedules lack. Each node has one service.

mod databases;
mod scenarios;
mod second_faults;

use super::clusters::{ClusterKind, DEVICE_LATENCY_MS, SERVICES};
use crate::clients::HICCUP_MS;
use crate::faults::Fault;
use crate::testing::{for_each_seed, run_for, settled_sim};
use crate::world::Sim;
use crate::world::agents::{ServiceId, SimulatedBehavior};
use hafen_model::{ActionKind, Spec, Strength};
use hafen_reconcile::NodeEvent;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const SEED_COUNT: u64 = 6;

/// No service stops and starts again within this time.
const REQUEST_INTERVAL_MS: u64 = 5;
/// How long the clients go on after the time in which a service must be back.
const STABLE_PERIOD_MS: u64 = 15_000;

fn settled_cluster(spec: Spec, prepare: impl FnOnce(&mut Sim)) -> Sim {
    settled_sim(spec, |sim| {
        for host in &mut sim.hosts {
            host.device_latency_ms = DEVICE_LATENCY_MS;
        }
        prepare(sim);
        run_for(sim, 5_000);
        // The service of a node that has joined late has started elsewhere.
        for (host, service) in SERVICES.into_iter().enumerate() {
            if sim.newest_state().claim_on(&service.into(), &NODES[host].into()).is_none() {
                sim.inject_fault(Fault::Move { resource: service.into(), host });
            }
        }
    })
}

/// Runs a scenario several times. The node that it gets is the leader in a third of them.
fn for_each_node(spec: Spec, scenario: impl Fn(&mut Clients<'_>, usize)) {
    let sim = settled_cluster(spec, |_| {});
    let mut hosts = (0..NODES.len()).cycle();
    for_each_seed(&sim, SEED_COUNT, |sim, _| {
        sim.enable_trace();
        let host = hosts.next().unwrap();
        let mut clients = Clients { sim };
        assert_eq!(clients.hosts_running(host), [host]);
        scenario(&mut clients, host);
    });
}

/// Services are named by their index in [`SERVICES`].
struct Clients<'a> {
    sim: &'a mut Sim,
}

impl Clients<'_> {
    /// The affected services answer after `limit_s` at the latest, and from then on. The others are never stopped.
    #[track_caller]
    fn expect_recovery(&mut self, affected: &[usize], limit_s: u64) {
        self.expect_others_undisturbed(affected, limit_s * 1_000);
        for &service in affected {
            assert!(self.is_answering(service), "{} is down after {limit_s} s\n{}", SERVICES[service], self.trace());
        }
        self.expect_others_undisturbed(&[], STABLE_PERIOD_MS);
    }

    /// All services but the affected ones stay where they run.
    #[track_caller]
    fn expect_others_undisturbed(&mut self, affected: &[usize], duration_ms: u64) {
        let others = (0..SERVICES.len()).filter(|service| !affected.contains(service));
        let placements = Vec::from_iter(others.map(|service| (service, self.hosts_running(service))));
        for _ in 0..duration_ms / REQUEST_INTERVAL_MS {
            run_for(self.sim, REQUEST_INTERVAL_MS);
            for (service, hosts) in &placements {
                assert_eq!(
                    self.hosts_running(*service),
                    *hosts,
                    "{} was stopped\n{}",
                    SERVICES[*service],
                    self.trace()
                );
            }
        }
    }

    fn is_answering(&self, service: usize) -> bool {
        self.sim.answering_host(&self.sim.spec, &SERVICES[service].into()).is_some()
    }

    fn service_id(&self, service: usize) -> ServiceId {
        self.sim.spec_service_id(&SERVICES[service].into()).unwrap()
    }

    fn hosts_running(&self, service: usize) -> Vec<usize> {
        self.sim.hosts_running(&self.service_id(service))
    }

    fn break_actions(&mut self, service: usize, host: usize, kinds: &[ActionKind], behavior: SimulatedBehavior) {
        for &kind in kinds {
            let key = (self.service_id(service), kind);
            self.sim.hosts[host].permanent_action_faults.insert(key, behavior);
        }
    }

    /// Pulls the clients' cable of exactly these hosts.
    fn set_pulled_cables(&mut self, hosts: &[usize]) {
        for host in 0..NODES.len() {
            self.sim.set_cable_pulled(host, hosts.contains(&host));
        }
    }

    fn trace(&self) -> String {
        let lines = self.sim.trace().iter().filter(|line| line.level >= crate::TraceLevel::Step);
        Vec::from_iter(lines.map(|line| format!("{} {}", line.at_ms, line.text))).join("\n")
    }
}
