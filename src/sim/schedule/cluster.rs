//! Generates the spec of a random cluster, and adapts resources to the short time that a schedule lasts.

use crate::rng::Rng;
use hafen_model::*;
use std::time::Duration;

/// Creates the spec of a random cluster. It has a group and services that depend on each other, and sometimes a
/// promotable clone on which the group depends.
pub fn random_cluster(nodes: &[&str], rng: &mut Rng) -> Spec {
    let mut spec = Spec::with_voters(nodes);
    spec.add_resources(&["db", "fs", "ip", "web"]);
    spec.add_group("g", &["fs", "ip"]);
    spec.add_order("db", "web");
    if rng.one_in(3) {
        spec.add_colocation("web", "db", Strength::Required, 1);
    }
    if rng.one_in(2) {
        spec.add_resource("drbd");
        let notifies_replicas = rng.one_in(2);
        let is_interleaved = rng.one_in(2);
        let clone = spec.add_clone("ms", "drbd");
        clone.max = Some(2);
        clone.promotable = Some(Promotable { max: 1, per_node: 1 });
        clone.notify = notifies_replicas;
        clone.interleave = is_interleaved;
        if rng.one_in(2) {
            spec.add_order("ms.Promote", "g");
            spec.add_colocation("g", "ms", Strength::Required, 1).with.role = Some(Role::Promoted);
        }
    }
    if rng.one_in(4) {
        spec.add_resource("pool");
        let clone = spec.add_clone("pools", "pool");
        clone.globally_unique = true;
        clone.per_node = 2;
        clone.max = Some(3);
    }
    for node in nodes {
        match rng.range(0, 6) {
            0 => spec.set_fencing_levels(node, 2, false),
            1 => spec.set_fencing_levels(node, 2, true),
            _ => {}
        }
    }
    // Some clusters use only watchdogs for fencing. Their resources must stop when the quorum is lost.
    let has_watchdogs = nodes.len() >= 3 && rng.one_in(5);
    if has_watchdogs {
        for node in nodes {
            spec.use_watchdog(node);
        }
    }
    // A witness votes but runs no resources.
    if nodes.len() >= 3 && rng.one_in(5) {
        let last_node = nodes[nodes.len() - 1];
        spec.nodes.get_mut(last_node).expect("the spec has added every node").role = NodeRole::Witness;
    }
    for device in spec.devices.values_mut() {
        device.check_interval = Duration::from_secs(5);
    }
    let fencing_policy = &mut spec.cluster.fencing;
    fencing_policy.timeout = Duration::from_secs(5);
    fencing_policy.max_fences = 10;
    for resource in spec.resources.values_mut() {
        shorten_timeouts(resource);
        if rng.one_in(8) && !has_watchdogs {
            resource.quorum_loss = *rng.pick(&[QuorumLoss::Freeze, QuorumLoss::Demote]);
        }
        if rng.one_in(8) {
            resource.stickiness = 0;
        }
    }
    for name in ["db", "web"] {
        if rng.one_in(3) {
            make_migratable(spec.resources.get_mut(name).expect("the resource was added above"));
        }
    }
    if rng.one_in(4) {
        let confirmation_deadline = Duration::from_secs(rng.range(1, 10));
        spec.cluster.confirmation = Some(CommitConfirmation {
            deadline: confirmation_deadline,
            healthy_duration: Duration::from_secs(1),
            by: ConfirmedBy::Health,
        });
    }
    if rng.one_in(2) {
        let reload_support = Some(ReloadSupport { uses_legacy_action: false, params: ["size".to_owned()].into() });
        let agent = spec.resources["db"].agent.clone();
        let unique_params = [("state".to_owned(), ["state".to_owned()].into())].into();
        spec.agents.insert(agent, AgentTraits { unique: unique_params, reload: reload_support });
    }
    spec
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
