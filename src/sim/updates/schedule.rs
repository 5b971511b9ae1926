//! Schedules in which clones with `update` get new parameters and files while nodes and leaders fail.
//!
//! `api` restarts for a parameter, and `site` reloads for a file; both run on every node. `dir` is promotable.

use crate::faults::Fault;
use crate::files::{add_services_with_config_files, refresh_file_sets};
use crate::rng::Rng;
use crate::schedule::{FIRST_FAULT_MS, PlannedFault, Schedule, random_fault, shorten_timeouts};
use crate::world::agents::SimulatedBehavior;
use hafen_files::memory::MARKER_THAT_FAILS_SERVICE;
use hafen_model::{ActionKind, CommitConfirmation, ConfirmedBy, Spec, UpdatePolicy};
use hafen_state::{OverrideKind, OverrideScope};
use std::collections::BTreeMap;
use std::time::Duration;

/// Above the ids of all other kinds of clusters.
const FIRST_CLUSTER_ID: u64 = 1 << 40;
const CLUSTER_COUNT: u64 = 16;

pub fn update_schedule(seed: u64) -> Schedule {
    let mut rng = Rng::new(seed);
    let cluster_id = FIRST_CLUSTER_ID + rng.range(0, CLUSTER_COUNT);
    let spec = cluster_spec(&mut Rng::new(cluster_id));
    let mut faults = Vec::new();
    let mut at_ms = FIRST_FAULT_MS;
    for _ in 0..rng.range(1, 4) {
        at_ms += rng.range(500, 6_000);
        faults.push(PlannedFault::new(at_ms, random_change(at_ms, &mut rng)));
        for _ in 0..rng.range(0, 4) {
            let fault_at_ms = at_ms - 500 + rng.range(0, 2_500);
            faults.push(PlannedFault::new(fault_at_ms, random_disturbance(&spec, &mut rng)));
        }
    }
    if rng.one_in(3) {
        let resource = (*rng.pick(&["apis", "sites", "dirs"])).into();
        faults.push(PlannedFault::new(rng.range(FIRST_FAULT_MS, at_ms + 2_000), Fault::RollingRestart { resource }));
    }
    if rng.one_in(3) {
        faults.push(PlannedFault::new(at_ms + rng.range(0, 1_500), random_maintenance(&spec, &mut rng)));
    }
    Schedule { seed, faults, ..Schedule::without_faults(cluster_id, spec) }
}

fn cluster_spec(rng: &mut Rng) -> Spec {
    let node_count = rng.range(3, 6);
    let mut spec = Spec::with_voters(&["n1", "n2", "n3", "n4", "n5"][..node_count as usize]);
    spec = add_services_with_config_files(spec);
    shorten_timeouts(spec.add_resource("api"));
    spec.add_clone("apis", "api");
    spec.add_clone("sites", "site");
    refresh_file_sets(&mut spec);
    let policy = UpdatePolicy { at_once: *rng.pick(&[1, 1, 2]), at_least: rng.range(0, node_count) as u32 };
    spec.updates = [("apis".into(), policy), ("sites".into(), policy), ("dirs".into(), UpdatePolicy::DEFAULT)].into();
    spec.cluster.fencing.timeout = Duration::from_secs(5);
    spec.cluster.fencing.max_fences = 10;
    for device in spec.devices.values_mut() {
        device.check_interval = Duration::from_secs(5);
    }
    if rng.one_in(3) {
        let (deadline, healthy_duration) = (Duration::from_secs(6), Duration::from_secs(1));
        spec.cluster.confirmation = Some(CommitConfirmation { deadline, healthy_duration, by: ConfirmedBy::Health });
    }
    if rng.one_in(2) {
        spec.min_healthy_times = spec.updates.keys().map(|clone| (clone.clone(), Duration::from_millis(800))).collect();
    }
    spec
}

fn random_change(at_ms: u64, rng: &mut Rng) -> Fault {
    match rng.range(0, 8) {
        0 => Fault::TemplateChange(format!("{MARKER_THAT_FAILS_SERVICE} {at_ms}")),
        1 | 2 => Fault::TemplateChange(format!("good {at_ms}")),
        _ => Fault::ParameterChangePushed { resource: "api".into() },
    }
}

fn random_maintenance(spec: &Spec, rng: &mut Rng) -> Fault {
    let mut scopes = vec![OverrideScope::Cluster];
    scopes.extend(spec.nodes.keys().cloned().map(OverrideScope::Node));
    Fault::Override {
        scope: rng.pick(&scopes).clone(),
        kind: OverrideKind::Maintenance,
        duration_ms: rng.range(500, 8_000),
    }
}

fn random_disturbance(spec: &Spec, rng: &mut Rng) -> Fault {
    let host = rng.index_below(spec.nodes.len());
    match rng.range(0, 8) {
        0 => Fault::LeaderStepsDown,
        1 | 2 => Fault::PowerCut { host, duration_ms: rng.range(200, 6_000) },
        3 => Fault::SlowLinks { host, extra_delay_ms: rng.range(20, 600), duration_ms: rng.range(1_000, 6_000) },
        4 | 5 => {
            let behavior = *rng.pick(&[SimulatedBehavior::Fails, SimulatedBehavior::Slow]);
            Fault::AgentMisbehaves { host, resource: "api".into(), kind: ActionKind::Start, behavior }
        }
        _ => random_fault(spec, &BTreeMap::new(), spec.nodes.len(), rng),
    }
}
