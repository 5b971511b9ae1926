//! Builds the spec of a cluster from its traits, and draws the settings that the traits leave open.

use super::traits::{Fencing, Layout, ServiceKind, Timeouts, Traits};
use crate::rng::Rng;
use crate::{commits, databases, files, guests, pair, stateless};
use hafen_model::*;
use hafen_state::Feature;
use std::net::IpAddr;
use std::time::Duration;

const NODE_NAMES: [&str; 9] = ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"];
/// A short turn of a pair. It outlasts a reading of the power and a power-off, which take up to 1.7 s here.
const SHORT_TURN: Duration = Duration::from_secs(3);

pub(super) fn cluster_spec(traits: &Traits, rng: &mut Rng) -> Spec {
    let nodes = &NODE_NAMES[..traits.node_count];
    let mut spec = Spec::with_voters(nodes);
    if traits.layout == Layout::Witness {
        spec.nodes.get_mut(nodes[nodes.len() - 1]).expect("the spec has every node").role = NodeRole::Witness;
    }
    for node in nodes {
        set_fencing(&mut spec, node, traits.fencing, rng);
    }
    set_timeouts(&mut spec, traits.timeouts, rng);
    for kind in &traits.services {
        add_services(&mut spec, *kind, traits, rng);
    }
    if traits.layout == Layout::Pair {
        make_pair(&mut spec, traits, rng);
    }
    files::refresh_file_sets(&mut spec);
    spec
}

fn set_fencing(spec: &mut Spec, node: &str, fencing: Fencing, rng: &mut Rng) {
    if rng.one_in(3) {
        spec.set_fencing_levels(node, 2, rng.one_in(2));
    }
    match fencing {
        Fencing::Devices => {}
        Fencing::Watchdogs => spec.use_watchdog(node),
        Fencing::DevicesThenWatchdogs => add_watchdog_level(spec, node),
        Fencing::None => stateless::remove_fencing(spec),
    }
}

/// Makes the watchdog of a node its last fencing level.
pub fn add_watchdog_level(spec: &mut Spec, node: &str) {
    let earlier_levels = spec.nodes[node].fencing.clone();
    spec.use_watchdog(node);
    spec.nodes.get_mut(node).expect("it was read above").fencing.splice(0..0, earlier_levels);
}

fn set_timeouts(spec: &mut Spec, timeouts: Timeouts, rng: &mut Rng) {
    let deadline = match timeouts {
        Timeouts::Short => {
            shorten_fencing(spec);
            Duration::from_secs(rng.range(1, 10))
        }
        Timeouts::Default => {
            spec.cluster.detection = FailureDetection::DEFAULT;
            spec.cluster.watchdog = LeaseTiming::DEFAULT;
            Duration::from_secs(20)
        }
    };
    spec.cluster.fencing.max_fences = 20;
    if rng.one_in(3) {
        let healthy_duration = Duration::from_secs(1);
        spec.cluster.confirmation = Some(CommitConfirmation { deadline, healthy_duration, by: ConfirmedBy::Health });
    }
}

/// Lets fencing time out, and devices be checked, within the half minute that most schedules last.
pub fn shorten_fencing(spec: &mut Spec) {
    spec.cluster.fencing.timeout = Duration::from_secs(5);
    for device in spec.devices.values_mut() {
        device.check_interval = Duration::from_secs(5);
    }
}

/// A kind may tie its services to those of an earlier kind.
fn add_services(spec: &mut Spec, kind: ServiceKind, traits: &Traits, rng: &mut Rng) {
    match kind {
        ServiceKind::Plain => add_plain_services(spec, traits, rng),
        ServiceKind::UniqueClone => {
            add_varied_resource(spec, "pool", traits, rng);
            let clone = spec.add_clone("pools", "pool");
            clone.globally_unique = true;
            clone.per_node = 2;
            clone.max = Some(3);
        }
        ServiceKind::Promotable => add_promotable_clone(spec, traits, rng),
        ServiceKind::Database => *spec = commits::with_replication(spec, Replication::default()),
        ServiceKind::SyncDatabase => {
            *spec = commits::with_replication(spec, databases::synchronous(usize::from(rng.one_in(4))));
        }
        ServiceKind::Stateless => {
            stateless::add_stateless_services(spec);
            if let Some(web) = spec.resources.get_mut("web")
                && rng.one_in(2)
            {
                web.quorum_loss = QuorumLoss::Stop;
                spec.stateless.insert("web".into());
            }
        }
        ServiceKind::Guest | ServiceKind::Volume => {
            let is_replicated = !rng.one_in(3);
            guests::add_guest(spec, is_replicated, traits.fencing != Fencing::Watchdogs && !rng.one_in(3));
            if kind == ServiceKind::Volume {
                *spec = guests::with_volume(spec.clone());
            }
        }
        ServiceKind::ConfigFiles => *spec = files::add_services_with_config_files(spec.clone()),
        ServiceKind::RollingUpdates => add_rolling_updates(spec, traits, rng),
    }
}

fn add_varied_resource<'a>(spec: &'a mut Spec, name: &str, traits: &Traits, rng: &mut Rng) -> &'a mut Resource {
    let resource = spec.add_resource(name);
    shorten_timeouts(resource);
    // A watchdog resets a node without a quorum, so its resources must stop.
    if rng.one_in(8) && !traits.has_watchdogs() {
        resource.quorum_loss = *rng.pick(&[QuorumLoss::Freeze, QuorumLoss::Demote]);
    }
    if rng.one_in(8) {
        resource.stickiness = 0;
    }
    resource
}

fn add_plain_services(spec: &mut Spec, traits: &Traits, rng: &mut Rng) {
    for name in ["fs", "ip"] {
        add_varied_resource(spec, name, traits, rng);
    }
    for name in ["db", "web"] {
        let resource = add_varied_resource(spec, name, traits, rng);
        if rng.one_in(3) {
            make_migratable(resource);
        }
    }
    spec.add_group("g", &["fs", "ip"]);
    spec.add_order("db", "web");
    if rng.one_in(3) {
        spec.add_colocation("web", "db", Strength::Required, 1);
    }
    if rng.one_in(2) {
        let reload = Some(ReloadSupport { uses_legacy_action: false, params: ["size".to_owned()].into() });
        let unique = [("state".to_owned(), ["state".to_owned()].into())].into();
        spec.agents.insert(spec.resources["db"].agent.clone(), AgentTraits { unique, reload });
    }
}

fn add_promotable_clone(spec: &mut Spec, traits: &Traits, rng: &mut Rng) {
    add_varied_resource(spec, "drbd", traits, rng);
    let clone = spec.add_clone("ms", "drbd");
    clone.max = Some(2);
    clone.promotable = Some(Promotable { max: 1, per_node: 1 });
    clone.notify = rng.one_in(2);
    clone.interleave = rng.one_in(2);
    if traits.has(ServiceKind::Plain) && rng.one_in(2) {
        spec.add_order("ms.Promote", "g");
        spec.add_colocation("g", "ms", Strength::Required, 1).with.role = Some(Role::Promoted);
    }
}

/// `api` restarts for a parameter, and `site` reloads for a file; both run on every node. `dir` is promotable.
fn add_rolling_updates(spec: &mut Spec, traits: &Traits, rng: &mut Rng) {
    shorten_timeouts(spec.add_resource("api"));
    spec.add_clone("apis", "api");
    let at_least = rng.index_below(spec.resource_nodes().count()) as u32;
    let policy = UpdatePolicy { at_once: *rng.pick(&[1, 1, 2]), at_least };
    spec.updates.insert("apis".into(), policy);
    if traits.has(ServiceKind::ConfigFiles) {
        spec.add_clone("sites", "site");
        spec.updates.extend([("sites".into(), policy), ("dirs".into(), UpdatePolicy::DEFAULT)]);
    }
    if traits.feature_level >= Feature::VerifiedTurns.level() && rng.one_in(2) {
        spec.min_healthy_times = spec.updates.keys().map(|clone| (clone.clone(), Duration::from_millis(800))).collect();
    }
}

fn make_pair(spec: &mut Spec, traits: &Traits, rng: &mut Rng) {
    let mut settings = Pair::default();
    if rng.one_in(2) {
        settings.ping = vec![IpAddr::from([192, 0, 2, 254])];
    }
    // Watchdogs alone cannot break a tie.
    if traits.has_watchdogs() || rng.one_in(3) {
        settings.disk = Some("/dev/shared".to_owned());
    }
    if traits.has_watchdogs() {
        settings.delay = Pair::DEFAULT_DELAY_WITH_DISK;
    } else if traits.timeouts == Timeouts::Short {
        settings.delay = SHORT_TURN;
    }
    spec.cluster.pair = Some(settings);
    if rng.one_in(5) {
        spec.nodes.insert(pair::WITNESS_NAME.into(), NodeDefinition::new(NodeRole::Witness));
    }
}

/// Allows live migration of a resource, and adds the two operations for it.
pub fn make_migratable(resource: &mut Resource) {
    resource.migratable = true;
    let operation_settings =
        OperationSettings { interval: Duration::ZERO, timeout: Duration::from_secs(3), on_fail: OnFail::Restart };
    for name in [OpName::MigrateTo, OpName::MigrateFrom] {
        resource.operations.entry(name).or_insert_with(|| operation_settings.clone());
    }
}

/// Sets short timeouts and frequent monitors, because a schedule lasts only half a minute.
pub fn shorten_timeouts(resource: &mut Resource) {
    let notify_operation =
        OperationSettings { interval: Duration::ZERO, timeout: Duration::ZERO, on_fail: OnFail::Ignore };
    resource.operations.insert(OpName::Notify, notify_operation);
    for (name, operation_settings) in &mut resource.operations {
        operation_settings.timeout = Duration::from_secs(3);
        if *name == OpName::Monitor {
            operation_settings.interval = Duration::from_secs(3);
        }
        // Fence after a failed stop, unless a script has chosen another policy than the default.
        if *name == OpName::Stop && operation_settings.on_fail == OnFail::Restart {
            operation_settings.on_fail = OnFail::Fence;
        }
    }
}
