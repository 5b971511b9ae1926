//! Tests that plans which cost too much delay neither the recovery of a service nor a push.

use hafen_harness::checks::{assert_contains, wait_for_command};
use hafen_harness::cluster::Cluster;
use hafen_harness::lab::{Link, Node};
use hafen_harness::manifests::{Manifests, base_manifests, document, dummy};
use serde_json::json;

const SLOW_TEMPLATE: &str = "{% for a in range(500) %}{% for b in range(500) %}{% endfor %}{% endfor %}";
const FIND_WORKERS: &str = "pgrep --full '^hafen check-manifests'";
const MAX_MEMORY_BYTES: u64 = 2 << 30;

fn with_service(name: &str) -> Manifests {
    let mut manifests = base_manifests();
    let monitor = "  operations: { monitor: { interval: 1s } }\n";
    manifests.insert("service.yaml".into(), dummy(name, &format!("/run/{name}"), monitor));
    manifests
}

/// Returns a command that plans manifests which take minutes to render.
fn slow_plan_command(cluster: &Cluster, node: Node<'_>) -> String {
    let files: String = (0..1900).map(|number| format!("/etc/app/{number}: {{ text: '{SLOW_TEMPLATE}' }}, ")).collect();
    let mut manifests = base_manifests();
    manifests.insert("files.yaml".into(), document("Files", "app", &format!("files: {{ {files} }}")));
    let files = Vec::from_iter(manifests.iter().map(|(path, text)| json!({ "path": path, "text": text })));
    std::fs::write(cluster.lab.shared().join("request"), json!({ "files": files }).to_string()).unwrap();
    format!(
        "curl -sSk -H 'authorization: Bearer {}' -H 'content-type: application/json' \
         --data-binary @/srv/shared/request https://{}:7443/v1/plan",
        node.sh("hafen token --role viewer").ok(),
        node.address(Link::Eth0)
    )
}

#[test]
fn costly_plans_of_a_viewer_are_limited_and_delay_nothing() {
    let cluster = Cluster::with(3, &with_service("old"));
    cluster.settle();
    let name = cluster.node_running("n1", "old").unwrap();
    let node = cluster.lab.node(&name);
    let slow_plan = slow_plan_command(&cluster, node);
    let clients = [(); 2].map(|()| node.sh(&format!("setsid {slow_plan} >>/run/answers 2>&1 & echo $!")).ok());
    wait_for_command(&cluster, &name, &format!("test $({FIND_WORKERS} | wc -l) = 2"));
    let workers = node.sh(FIND_WORKERS).ok();

    assert_contains(&node.sh(&slow_plan).ok(), "this node is busy with other plans");
    node.sh("rm /run/old").ok();
    wait_for_command(&cluster, &name, "hafen events | grep -c 'old started' | grep -x 2");
    cluster.push(&name, &with_service("new"), "-o allow-removals").ok();
    assert_eq!(node.sh(&format!("ps -o pid= -p '{}' | wc -l", workers.replace('\n', " "))).ok(), "2", "they still run");

    // This is what the kernel does to the process with the highest score when the memory runs out.
    let worker = workers.lines().next().unwrap();
    let memory_limit = node.sh(&format!("prlimit --pid {worker} --data --noheadings --output SOFT")).ok();
    assert!(memory_limit.parse::<u64>().is_ok_and(|bytes| bytes <= MAX_MEMORY_BYTES), "{memory_limit}");
    node.sh(&format!("grep -x 1000 /proc/{worker}/oom_score_adj && kill -KILL {worker}")).ok();
    wait_for_command(&cluster, &name, "grep 'needs more memory than the limit' /run/answers");

    node.sh(&format!("kill {}", clients.join(" ")));
    node.sh(&format!("timeout 10 sh -c \"while {FIND_WORKERS}; do sleep 0.1; done\"")).ok();
}
