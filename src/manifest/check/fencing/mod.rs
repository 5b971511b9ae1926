//! Checks that nodes can be fenced wherever a failover depends on fencing, and that the fencing devices are usable.
//!
//! It reports nodes that have no fencing although another node may have to take over their resources. It also reports
//! settings that weaken fencing, and devices that do not cut power or cannot read the power state.

pub mod machines;
pub mod power_cuts;
pub mod redfish;
pub mod stateless;

use super::eligibility::NodeEligibility;
use super::nodes::check_duration_not_zero;
use super::secret_refs::check_params_secrets_overlap;
use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport};
use crate::resolve::topology::ResourceTopology;
use crate::resolve::{InheritedSettingsChain, lease_timing};
use crate::schema::raw::RawDatabase;
use crate::schema::raw::{RawFencingDevice, RawNode};
use hafen_model::watchdog::{MIN_WATCHDOG_VOTERS, WATCHDOG_AGENT};
use hafen_model::{AgentMetadata, Kind, NodeRole, QuorumLoss, duration, non_power_fencing_method};
use stateless::OPTIONS_FOR_TWO_NODES;
use std::collections::{BTreeMap, BTreeSet};

/// The end of the host names in the fencing stubs of `hafen new cluster`. No real host has it (RFC 2606).
pub const PLACEHOLDER_DOMAIN: &str = ".invalid";

pub fn check(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    check_fencing_levels(tree, report);
    for (doc, raw) in tree.devices() {
        check_device(doc, raw, report);
    }
    if tree.has_unreadable_documents
        || tree.kinds_with_invalid_docs.contains(&Kind::Node)
        || tree.kinds_with_invalid_docs.contains(&Kind::Cluster)
    {
        return;
    }
    check_unused_devices(tree, report);
    let is_fencing_enabled = check_fencing_policy(tree, report);
    check_fencing_device_delays(tree, report);
    if is_fencing_enabled {
        check_nodes_without_fencing(tree, topology, report);
        check_watchdogs(tree, topology, report);
    }
}

fn check_fencing_levels(tree: &DocumentTree, report: &mut FindingReport) {
    for (doc, node) in tree.nodes() {
        for (level_index, level) in node.fencing.iter().flatten().enumerate() {
            let level_index = level_index.to_string();
            if level.is_empty() {
                let message = "this fencing level has no devices";
                let help = "remove the level, or list the devices that power off this node".to_owned();
                report.add(Code::EmptyList, doc.file, doc.span(&["fencing", &level_index]), message, Some(help));
            }
            let mut seen_devices = BTreeSet::new();
            for (device_index, name) in level.iter().enumerate() {
                if !seen_devices.insert(&name.0) {
                    let message = format!("the device `{}` is listed twice in this level", name.0);
                    let span = doc.span(&["fencing", &level_index, &device_index.to_string()]);
                    report.add(Code::NoEffect, doc.file, span, message, None);
                }
            }
        }
    }
}

fn check_device(doc: &ManifestDoc, raw: &RawFencingDevice, report: &mut FindingReport) {
    check_duration_not_zero(doc, &["timeout"], raw.timeout, report);
    check_duration_not_zero(doc, &["check"], raw.check, report);
    redfish::check(doc, raw, report);
    if raw.params.as_ref().and_then(|params| params.get("ip")).is_some_and(|ip| ip.0.ends_with(PLACEHOLDER_DOMAIN)) {
        let message = format!("the fencing device `{}` is not filled in, so its node cannot be fenced", doc.name);
        let help = "write the address and the login of the device, or use another `agent`".to_owned();
        report.add(Code::FencingStub, doc.file, doc.span(&["params", "ip"]), message, Some(help));
    }
    if let Some(actual_effect) = non_power_fencing_method_of(raw) {
        let message =
            format!("`{}` {actual_effect} and does not cut power, so it cannot confirm that a node is off", raw.agent);
        let help = "use a device that powers off the node, such as a PDU or a BMC".to_owned();
        report.add(Code::FencingCannotProveOff, doc.file, doc.span(&["agent"]), message, Some(help));
    }
    check_params_secrets_overlap(doc, &raw.params, &raw.secrets, report);
}

/// Describes what the fence agent does instead of cutting power, such as blocking storage. Returns `None` if the agent
/// cuts power.
fn non_power_fencing_method_of(raw: &RawFencingDevice) -> Option<&'static str> {
    let params = raw.params.iter().flat_map(BTreeMap::keys);
    non_power_fencing_method(&raw.agent, params.chain(raw.secrets.iter().flat_map(BTreeMap::keys)))
}

/// Reports a fence agent that has no action to read the power state. Call this only with the metadata of an installed
/// agent: the metadata that is compiled into hafen never lists the `status` action.
pub fn check_agent_reads_power_state(
    doc: &ManifestDoc,
    raw: &RawFencingDevice,
    metadata: &AgentMetadata,
    report: &mut FindingReport,
) {
    if !metadata.can_read_power_state() && non_power_fencing_method_of(raw).is_none() {
        let message = format!("`{}` has no `status` action, so it cannot confirm that a node is off", raw.agent);
        let help = "use a device that reports the power state, such as a PDU or a BMC".to_owned();
        report.add(Code::FencingCannotProveOff, doc.file, doc.span(&["agent"]), message, Some(help));
    }
}

fn check_unused_devices(tree: &DocumentTree, report: &mut FindingReport) {
    let used_devices: BTreeSet<&str> = tree
        .nodes()
        .flat_map(|(_, node)| node.fencing.iter().flatten().flatten())
        .map(|name| name.0.as_str())
        .collect();
    for (doc, _) in tree.devices().filter(|(doc, _)| !used_devices.contains(doc.name.as_str())) {
        let message = format!("no node uses the fencing device `{}`", doc.name);
        report.add(Code::UnusedDevice, doc.file, doc.name_span(), message, None);
    }
}

/// Reports devices whose `delay` is at least the Cluster's `fencing.timeout`. The delay counts towards that timeout, so
/// no time would be left to switch the node off.
fn check_fencing_device_delays(tree: &DocumentTree, report: &mut FindingReport) {
    let timeout = tree.fencing_timeout();
    for (doc, raw) in tree.devices() {
        if let Some(delay) = raw.delay.map(|time| time.0).filter(|delay| *delay >= timeout) {
            let delay = duration::format(delay);
            let timeout = duration::format(timeout);
            let message = format!("the delay of {delay} leaves no time for fencing (`fencing.timeout: {timeout}`)");
            let help = "shorten the delay, or give the Cluster a longer `fencing.timeout`".to_owned();
            report.add(Code::FencingDelayTooLong, doc.file, doc.span(&["delay"]), message, Some(help));
        }
    }
}

/// Checks the Cluster's fencing settings. Returns whether fencing is enabled.
fn check_fencing_policy(tree: &DocumentTree, report: &mut FindingReport) -> bool {
    let Some((doc, cluster)) = tree.clusters().next() else { return false };
    let Some(fencing) = &cluster.fencing else { return true };
    let is_fencing_enabled = fencing.enabled.unwrap_or(true);
    if let Some(assume_off_after) = fencing.assume_off {
        let span = doc.key_span(&["fencing", "assumeOff"]);
        if is_fencing_enabled {
            let help = "remove `assumeOff`; it is not needed when fencing is enabled".to_owned();
            let message = "`assumeOff` applies only with `enabled: false`";
            report.add(Code::ContradictingFields, doc.file, span, message, Some(help));
        } else {
            let assume_off_after = hafen_model::duration::format(assume_off_after.0);
            let message = format!(
                "UNSAFE: a node that does not respond for {assume_off_after} is assumed to be off, even if it \
                     is running"
            );
            report.add(Code::AssumeOff, doc.file, span, message, Some("use fencing devices instead".into()));
        }
    } else if !is_fencing_enabled && tree.nodes().count() > 1 && !has_only_stateless_services(tree) {
        let message = "fencing is disabled: the services of a lost node stay down until it returns or an operator \
            confirms that it is off";
        let help = "write `stateless: true` in services without data, which then fail over if there are three voters; \
            for the others, make sure that a lost node is off, then run `hafen fence confirm NODE --reason WHY`"
            .to_owned();
        report.add(Code::FencingDisabled, doc.file, doc.span(&["fencing", "enabled"]), message, Some(help));
    }
    is_fencing_enabled
}

fn has_only_stateless_services(tree: &DocumentTree) -> bool {
    tree.resources().next().is_some() && tree.resources().all(|(_, raw)| !raw.waits_for_fencing())
}

/// Reports nodes that have no fencing devices, but may run a resource that another node would have to take over.
fn check_nodes_without_fencing(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    let eligibility = NodeEligibility::from_tree(tree);
    let mut unfenced_nodes = BTreeSet::new();
    for (index, (_, node)) in eligibility.nodes.iter().enumerate() {
        // Skip remote nodes. As in Pacemaker, a guest node is fenced by stopping its container, and hafen does not yet
        // run resources on other remote nodes.
        if node.role() != NodeRole::Remote && node.fencing.as_ref().is_none_or(Vec::is_empty) {
            unfenced_nodes.insert(index);
        }
    }
    let voter_count = tree.nodes().filter(|(_, node)| node.role().votes()).count();
    for (resource, raw) in tree.resources().filter(|(_, raw)| raw.waits_for_fencing()) {
        if unfenced_nodes.is_empty() {
            break;
        }
        let nodes = eligibility.eligible_nodes(topology, &resource.name);
        if nodes.len() < 2 || !needs_failover(topology, &resource.name, nodes.len()) {
            continue;
        }
        for index in &nodes {
            if !unfenced_nodes.remove(index) {
                continue;
            }
            let doc = eligibility.nodes[*index].0;
            let message = format!(
                "the node `{}` has no fencing, but may run `{}`, which has {} eligible nodes",
                doc.name,
                resource.name,
                nodes.len()
            );
            let mut help = "list its fencing devices, as in `fencing: [[pdu]]`".to_owned();
            if voter_count == 2 {
                help += &format!("; {OPTIONS_FOR_TWO_NODES}");
            } else if let Some(service) = service_that_may_be_stateless(tree, topology, &resource.name) {
                help += &format!("; or write `stateless: true` in `{service}` if a second copy of it destroys nothing");
            } else if raw.database.as_ref().is_some_and(RawDatabase::can_fail_over_by_lease) {
                help += &format!("; or write `waitForFencing: false` in the `database` of `{}`", resource.name);
            }
            report.add(Code::NoFencing, doc.file, doc.name_span(), message, Some(help));
        }
    }
}

/// The document in which `stateless` would make this resource fail over without fencing, if it is allowed there.
fn service_that_may_be_stateless<'a>(
    tree: &DocumentTree,
    topology: &ResourceTopology,
    resource: &'a str,
) -> Option<&'a str> {
    let owner = crate::service_of_address(resource).filter(|name| tree.find(Kind::Resource, name).is_some());
    let service = owner.unwrap_or(resource);
    let (_, raw) = tree.resources().find(|(doc, _)| doc.name == service)?;
    stateless::why_it_has_data(tree, topology, service, raw).is_none().then_some(service)
}

/// Checks the two conditions for fencing by watchdog: a node must stop all its resources when it loses quorum, and the
/// other voters must still form a majority.
fn check_watchdogs(tree: &DocumentTree, topology: &ResourceTopology, report: &mut FindingReport) {
    let watchdog_devices: BTreeSet<&str> =
        tree.devices().filter(|(_, raw)| raw.agent == WATCHDOG_AGENT).map(|(doc, _)| doc.name.as_str()).collect();

    let Some((watchdog_node, _)) = tree.nodes().find(|(_, node)| node_uses_any_device(node, &watchdog_devices)) else {
        return;
    };
    let voter_count = tree.nodes().filter(|(_, node)| node.role().votes()).count();
    check_watchdog_lease_timing(tree, watchdog_node, report);
    check_migrations_beside_watchdogs(tree, topology, &watchdog_devices, report);
    // `check::pair` has the rule for pairs.
    let is_pair = tree.cluster().is_some_and(|cluster| cluster.pair.is_some());
    if voter_count < MIN_WATCHDOG_VOTERS && !is_pair {
        let message = format!(
            "watchdog fencing needs at least three voters (found {voter_count}), so that a majority remains when a \
             node is lost"
        );
        let help =
            "add voters or a witness until there are three, or give two nodes a shared disk in `pair.disk`".to_owned();
        report.add(
            Code::TooFewVotersForWatchdog,
            watchdog_node.file,
            watchdog_node.span(&["fencing"]),
            message,
            Some(help),
        );
    }
    let default_quorum_loss = tree.cluster().and_then(|cluster| cluster.quorum_loss).unwrap_or(QuorumLoss::Stop);
    let eligibility = NodeEligibility::from_tree(tree);
    for (doc, resource) in tree.resources().filter(|(_, raw)| raw.waits_for_fencing()) {
        let quorum_loss = InheritedSettingsChain::for_resource(tree, topology, &doc.name, resource)
            .quorum_loss()
            .unwrap_or(default_quorum_loss);
        if matches!(quorum_loss, QuorumLoss::Stop | QuorumLoss::Fence) {
            continue;
        }
        let nodes = eligibility.eligible_nodes(topology, &doc.name);
        if let Some(index) =
            nodes.into_iter().find(|index| node_uses_any_device(eligibility.nodes[*index].1, &watchdog_devices))
        {
            let node = &eligibility.nodes[index].0.name;
            let message = format!(
                "`quorumLoss: {quorum_loss:?}` of `{}` is not compatible with the watchdog fencing of `{node}`",
                doc.name
            );
            let help = "write `quorumLoss: Stop`".to_owned();
            report.add(Code::QuorumLossConflictsWithWatchdog, doc.file, doc.span(&["quorumLoss"]), message, Some(help));
        }
    }
}

/// Its owner would otherwise first learn from a drain that a resource does not move live. One finding is enough for that.
fn check_migrations_beside_watchdogs(
    tree: &DocumentTree,
    topology: &ResourceTopology,
    watchdogs: &BTreeSet<&str>,
    report: &mut FindingReport,
) {
    let eligibility = NodeEligibility::from_tree(tree);
    // The address of a Balancer is migratable without asking for it.
    for (doc, resource) in tree.resources().filter(|(_, raw)| raw.gate.is_none()) {
        let settings = InheritedSettingsChain::for_resource(tree, topology, &doc.name, resource);
        if settings.first_configured_value(|inherited| inherited.migratable) != Some(true) {
            continue;
        }
        for index in eligibility.eligible_nodes(topology, &doc.name) {
            let (node_doc, node) = eligibility.nodes[index];
            let mut devices = node.fencing.iter().flatten().flatten();
            if node_uses_any_device(node, watchdogs) && devices.all(|name| watchdogs.contains(name.0.as_str())) {
                let message = format!(
                    "`{}` has only a watchdog, so a move to or from it restarts `{}` instead of migrating it live",
                    node_doc.name, doc.name
                );
                let help = "give the node a power switch as its first level, or write `migratable: false`".to_owned();
                return report.add(Code::NotMigratable, doc.file, doc.span(&["migratable"]), message, Some(help));
            }
        }
    }
}

fn node_uses_any_device(node: &RawNode, devices: &BTreeSet<&str>) -> bool {
    node.fencing.iter().flatten().flatten().any(|name| devices.contains(name.0.as_str()))
}

/// Checks that `leaseTtl` is long enough: the watchdog must have reset an isolated node before the node's lease
/// expires.
fn check_watchdog_lease_timing(tree: &DocumentTree, watchdog_node: &ManifestDoc, report: &mut FindingReport) {
    let Some((doc, cluster)) = tree.clusters().next() else { return };
    let timing = lease_timing(cluster);
    let lease_budget = timing.inequality(timing.timeout_in_whole_seconds());
    if !lease_budget.holds() {
        let message = format!("the watchdog lease of `{}` is too short: {lease_budget}", watchdog_node.name);
        let help = "increase `leaseTtl`, or reduce the other times in the sum".to_owned();
        report.add(Code::WatchdogLeaseTooShort, doc.file, doc.span(&["watchdog"]), message, Some(help));
    } else if cluster.watchdog.as_ref().is_some_and(|raw| raw.lease_ttl.is_some() && raw.self_stop_after.is_none()) {
        let message = "with `leaseTtl` but no `selfStopAfter`, a short network gap stops all services".to_owned();
        let help = "write `selfStopAfter: 6500ms`; the lease then needs 5s more than with the default".to_owned();
        report.add(Code::ShortSelfStop, doc.file, doc.span(&["watchdog", "leaseTtl"]), message, Some(help));
    }
}

/// Whether another node may have to take over the resource. False for a clone that has a replica on every node anyway.
fn needs_failover(topology: &ResourceTopology, resource: &str, eligible_count: usize) -> bool {
    match topology.enclosing_clone(resource) {
        None => true,
        Some((_, clone)) => {
            let has_fewer_instances = clone.max.is_some_and(|max| (max as usize) < eligible_count);
            clone.promotable.is_some() || clone.globally_unique == Some(true) || has_fewer_instances
        }
    }
}
