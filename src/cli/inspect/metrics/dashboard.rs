//! The dashboard for Grafana. It does not depend on the alert rules.

use serde_json::{Value, json};

const GRID_WIDTH: usize = 24;
const STAT_HEIGHT: usize = 4;
const GRAPH_HEIGHT: usize = 8;
const GRAPHS_PER_ROW: usize = 2;

/// The nodes that have a quorum, or all nodes if none has.
const CURRENT_NODES: &str = "(hafen_quorum >= on (cluster) group_left () max by (cluster) (hafen_quorum))";

/// A single number. It is red or green if it is 0, and has the other colour otherwise.
struct Stat {
    title: &'static str,
    metric: &'static str,
    is_zero_good: bool,
}

const STATS: [Stat; 6] = [
    Stat { title: "Quorum", metric: "hafen_quorum", is_zero_good: false },
    Stat { title: "Survivable losses", metric: "hafen_survivable_losses", is_zero_good: false },
    Stat { title: "Problems", metric: "hafen_problems", is_zero_good: true },
    Stat { title: "Lost nodes", metric: "hafen_node_lost", is_zero_good: true },
    Stat { title: "Resources down", metric: "hafen_resource_down", is_zero_good: true },
    Stat { title: "Failing fencing devices", metric: "hafen_fencing_device_failing", is_zero_good: true },
];

/// The title of each graph, its metric, and the labels that tell its lines apart.
const GRAPHS: [(&str, &str, &[&str]); 12] = [
    ("Online nodes", "hafen_node_online", &["node"]),
    ("Links", "hafen_link_up", &["instance", "node", "link"]),
    ("Running instances", "hafen_resource_instances_running", &["resource"]),
    ("Locations", "hafen_resource_location", &["resource", "role", "node"]),
    ("Failures", "hafen_resource_failures", &["resource", "node"]),
    ("Duration of actions", "hafen_action_duration_seconds", &["resource", "action"]),
    ("Replicas in sync", "hafen_replica_in_sync", &["resource", "node"]),
    ("Backends", "hafen_balancer_backends", &["balancer", "health"]),
    ("Age of the fencing proofs", "hafen_fencing_level_proof_age_seconds", &["node", "level"]),
    ("Age of the overrides", "hafen_override_age_seconds", &["kind", "scope"]),
    ("Free space of volumes", "hafen_volume_available_bytes", &["disk"]),
    ("Disks in sync", "hafen_disk_in_sync", &["disk", "node"]),
];

pub fn dashboard() -> Value {
    let mut panels = Vec::new();
    for (position, stat) in STATS.iter().enumerate() {
        panels.push(stat_panel(position, stat));
    }
    for (position, (title, metric, labels)) in GRAPHS.into_iter().enumerate() {
        panels.push(graph_panel(position, title, metric, labels));
    }
    json!({
        "uid": "hafen",
        "title": "hafen",
        "schemaVersion": 39,
        "refresh": "30s",
        "time": { "from": "now-24h", "to": "now" },
        "templating": { "list": [
            { "name": "datasource", "type": "datasource", "query": "prometheus" },
            {
                "name": "cluster",
                "type": "query",
                "datasource": datasource(),
                "query": "label_values(hafen_quorum, cluster)",
                "refresh": 1,
            },
        ] },
        "panels": panels,
    })
}

fn stat_panel(position: usize, stat: &Stat) -> Value {
    let width = GRID_WIDTH / STATS.len();
    let (zero_color, other_color) = if stat.is_zero_good { ("green", "red") } else { ("red", "green") };
    let steps = json!([{ "color": zero_color, "value": null }, { "color": other_color, "value": 1 }]);
    let query = format!("max(sum by (instance) ({}))", current_samples(stat.metric));
    json!({
        "id": 1 + position,
        "type": "stat",
        "title": stat.title,
        "datasource": datasource(),
        "gridPos": { "x": position * width, "y": 0, "w": width, "h": STAT_HEIGHT },
        "fieldConfig": { "defaults": { "thresholds": { "mode": "absolute", "steps": steps } }, "overrides": [] },
        "targets": [{ "refId": "A", "expr": query, "instant": true }],
    })
}

fn graph_panel(position: usize, title: &str, metric: &str, labels: &[&str]) -> Value {
    let width = GRID_WIDTH / GRAPHS_PER_ROW;
    let (row, column) = (position / GRAPHS_PER_ROW, position % GRAPHS_PER_ROW);
    let unit = match metric.rsplit('_').next() {
        Some("seconds") => "s",
        Some("bytes") => "bytes",
        _ => "none",
    };
    let query = format!("max by ({}) ({})", labels.join(", "), current_samples(metric));
    let legend: Vec<String> = labels.iter().map(|label| ["{{", label, "}}"].concat()).collect();
    json!({
        "id": 1 + STATS.len() + position,
        "type": "timeseries",
        "title": title,
        "datasource": datasource(),
        "gridPos": { "x": column * width, "y": STAT_HEIGHT + row * GRAPH_HEIGHT, "w": width, "h": GRAPH_HEIGHT },
        "fieldConfig": {
            "defaults": { "unit": unit, "min": 0, "custom": { "lineInterpolation": "stepAfter" } },
            "overrides": [],
        },
        "targets": [{ "refId": "A", "expr": query, "legendFormat": legend.join(" ") }],
    })
}

fn current_samples(metric: &str) -> String {
    format!("{metric}{{cluster=\"$cluster\"}} and on (cluster, instance) {CURRENT_NODES}")
}

fn datasource() -> Value {
    json!({ "type": "prometheus", "uid": "${datasource}" })
}
