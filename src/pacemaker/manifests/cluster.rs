//! Writes the Cluster, Node and FencingDevice documents.

use super::json::{document, duration_or_null_if_default, null_if_default, null_if_empty, object_without_empty_fields};
use super::resource_defaults::{ClusterResourceDefaults, cluster_defaults_to_json};
use hafen_model::notify::{NotifySettings, Receiver};
use hafen_model::spec::defaults;
use hafen_model::{
    Cluster, FailureDetection, FencingDevice, FencingPolicy, ForgeStatusDestination, GitSource, NodeDefinition, Pair,
    SecretRef, duration,
};
use serde_json::{Map, Value, json};

pub(super) fn cluster_to_json(cluster: &Cluster, cluster_defaults: &ClusterResourceDefaults) -> Value {
    let default = Cluster::new(cluster.name.as_str());
    let detection = match cluster.detection {
        FailureDetection::DEFAULT => Value::Null,
        FailureDetection::FAST => json!({ "profile": "Fast" }),
        FailureDetection { heartbeat, suspect_after } => {
            json!({ "heartbeat": duration::format(heartbeat), "suspectAfter": duration::format(suspect_after) })
        }
    };
    let source = cluster.source.as_ref().map(|source| git_source_to_json(source, &cluster.name));
    let mut spec = object_without_empty_fields([
        ("detection", detection),
        ("fencing", fencing_policy_to_json(&cluster.fencing)),
        ("quorumLoss", null_if_default(cluster.quorum_loss, default.quorum_loss)),
        ("joinGrace", duration_or_null_if_default(cluster.join_grace, default.join_grace)),
        ("maxRemovals", null_if_default(cluster.max_removals, default.max_removals)),
        ("symmetric", null_if_default(cluster.symmetric, default.symmetric)),
        ("placement", null_if_default(cluster.placement, default.placement)),
        ("scoring", null_if_default(cluster.scoring, default.scoring)),
        ("source", json!(source)),
        ("notify", null_if_empty(&commands_to_json(&cluster.notify))),
        ("defaults", cluster_defaults_to_json(cluster_defaults)),
    ]);
    // An empty `pair` has a meaning, so it is added after the empty fields are removed.
    if let Some(pair) = &cluster.pair {
        spec["pair"] = pair_to_json(pair);
    }
    spec
}

/// Pacemaker has no webhooks, so an import has only commands.
fn commands_to_json(settings: &NotifySettings) -> Vec<Value> {
    let mut receivers = Vec::new();
    for (name, receiver) in &settings.receivers {
        if let Receiver::Command { command, env, format } = receiver {
            receivers.push(object_without_empty_fields([
                ("name", json!(name)),
                ("command", json!(command)),
                ("env", json!(env)),
                ("format", json!(format)),
            ]));
        }
    }
    receivers
}

fn pair_to_json(pair: &Pair) -> Value {
    let default_delay = if pair.disk.is_some() { Pair::DEFAULT_DELAY_WITH_DISK } else { Pair::DEFAULT_DELAY };
    object_without_empty_fields([
        ("delay", duration_or_null_if_default(pair.delay, default_delay)),
        ("ping", null_if_default(pair.ping.as_slice(), &[])),
        ("disk", json!(pair.disk)),
    ])
}

fn git_source_to_json(source: &GitSource, cluster_name: &str) -> Value {
    object_without_empty_fields([
        ("url", json!(source.url)),
        ("branch", null_if_default(source.branch.as_str(), defaults::SOURCE_BRANCH)),
        ("path", null_if_default(source.path.as_str(), "")),
        ("interval", duration_or_null_if_default(source.interval, defaults::SOURCE_INTERVAL)),
        ("webhook", json!(source.webhook.as_ref().map(|secret| json!({ "secret": { "file": secret.file } })))),
        ("report", json!(source.report.as_ref().map(|report| forge_report_to_json(report, cluster_name)))),
    ])
}

fn forge_report_to_json(report: &ForgeStatusDestination, cluster_name: &str) -> Value {
    object_without_empty_fields([
        ("provider", json!(report.provider)),
        ("url", null_if_default(report.url.as_str(), report.provider.default_url().unwrap_or_default())),
        ("project", json!(report.project)),
        ("token", json!({ "file": report.token.file })),
        ("context", null_if_default(report.context.as_str(), &defaults::commit_status_context(cluster_name))),
        ("targetUrl", json!(report.target_url)),
        ("ca", json!(report.ca)),
    ])
}

fn fencing_policy_to_json(policy: &FencingPolicy) -> Value {
    let default = FencingPolicy::DEFAULT;
    object_without_empty_fields([
        ("enabled", null_if_default(policy.enabled, default.enabled)),
        ("when", null_if_default(policy.when, default.when)),
        ("action", null_if_default(policy.action, default.action)),
        ("timeout", duration_or_null_if_default(policy.timeout, default.timeout)),
        ("requireTested", null_if_default(policy.require_tested, default.require_tested)),
        ("maxFences", null_if_default(policy.max_fences, default.max_fences)),
        ("assumeOff", json!(policy.assume_off.map(duration::format))),
    ])
}

/// Converts a reference to a secret file to JSON. Returns `None` for encrypted secrets, which an imported CIB never
/// has.
fn file_secret_to_json(secret: &SecretRef) -> Option<Value> {
    match secret {
        SecretRef::File { file } => Some(json!({ "file": file })),
        SecretRef::Age(_) | SecretRef::Sops(_) => None,
    }
}

pub(super) fn fencing_device_to_json(device: &FencingDevice) -> Value {
    let default = FencingDevice::new(device.agent.as_str());
    let secrets: Map<String, Value> =
        device.secrets.iter().filter_map(|(name, secret)| Some((name.clone(), file_secret_to_json(secret)?))).collect();
    object_without_empty_fields([
        ("agent", json!(device.agent)),
        ("params", json!(device.params)),
        ("secrets", Value::Object(secrets)),
        ("targets", json!(device.targets)),
        ("timeout", duration_or_null_if_default(device.timeout, default.timeout)),
        ("delay", duration_or_null_if_default(device.delay, default.delay)),
        ("retries", null_if_default(device.retries, default.retries)),
        ("check", duration_or_null_if_default(device.check_interval, default.check_interval)),
    ])
}

pub(super) fn node_document(name: &str, node: &NodeDefinition) -> Value {
    let spec = object_without_empty_fields([
        ("addresses", null_if_empty(&node.addresses)),
        ("role", null_if_default(node.role, defaults::NODE_ROLE)),
        ("connection", json!(node.connection)),
        ("capacity", json!(node.capacity)),
        ("fencing", null_if_empty(&node.fencing)),
    ]);
    let mut document = document("Node", name, spec);
    if !node.labels.is_empty() {
        document["metadata"]["labels"] = json!(node.labels);
    }
    document
}
