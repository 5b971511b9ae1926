//! Tests a cluster of three nodes that are processes of one user (`hafen_harness::rootless`), so they need no root.

use std::time::{Duration, Instant};

use serde_json::Value;

use hafen_harness::rootless::Rootless;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The leader sends a request to every member within this time.
const RAFT_HEARTBEAT_WAIT: Duration = Duration::from_secs(1);

fn status(demo: &Rootless, node: &str) -> Value {
    serde_json::from_str(&demo.sh(node, "hafen status -o json").stdout).unwrap_or_default()
}

fn online_count(demo: &Rootless, node: &str) -> usize {
    let status = status(demo, node);
    let nodes = status["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
    nodes.iter().filter(|node| node["membership"] == "Online").count()
}

fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "not within {WAIT_TIMEOUT:?}: {description}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Starts a cluster of all three nodes, which runs the web server.
fn start_cluster(demo: &Rootless) {
    let port = demo.node_port();
    demo.sh("n1", &format!("hafen init --name n1 --addresses {} --listen {port}", demo.address("n1"))).ok();
    demo.on("n1");
    wait_until("n1 leads", || status(demo, "n1")["leader"] == "n1");
    for node in ["n2", "n3"] {
        let token = demo.sh("n1", "hafen token").ok();
        let address = demo.address(node);
        demo.sh(node, &format!("hafen join {token} --name {node} --addresses {address} --listen {port}")).ok();
        demo.on(node);
    }
    wait_until("all are online", || online_count(demo, "n1") == 3);
    push(demo, |text| text);
}

/// Pushes the manifests of the demo, changed by `edit`.
fn push(demo: &Rootless, edit: impl Fn(String) -> String) {
    for (name, text) in demo.manifests() {
        let text = edit(text);
        demo.sh("n1", &format!("mkdir -p manifests && cat >manifests/{name} <<'MANIFEST'\n{text}MANIFEST")).ok();
    }
    let identity = "-c user.name=admin -c user.email=admin@example.net";
    demo.sh("n1", &format!("cd manifests && git init -q && git add . && git {identity} commit -qm web")).ok();
    demo.sh("n1", "cd manifests && git push $HAFEN_DATA_DIR/repo.git HEAD:main").ok();
}

fn membership(demo: &Rootless, node: &str) -> Option<String> {
    let status = status(demo, "n1");
    let node_view = status["nodes"].as_array()?.iter().find(|node_view| node_view["name"] == node)?.clone();
    node_view["membership"].as_str().map(str::to_owned)
}

#[test]
fn a_machine_takes_the_place_of_a_dead_one_which_is_not_let_in_again() {
    let dir = tempfile::tempdir().unwrap();
    let demo = Rootless::new(dir.path());
    start_cluster(&demo);
    let all_vote =
        || online_count(&demo, "n1") == 3 && status(&demo, "n1")["voters"].as_array().map(Vec::len) == Some(3);
    wait_until("all vote", all_vote);
    // Drain n3 first: the cluster does not fence a node that runs nothing, so n3 stays suspect.
    demo.sh("n1", "hafen drain n3").ok();
    demo.off("n3");
    wait_until("n3 is missed", || membership(&demo, "n3").as_deref() == Some("Suspect"));
    wait_until("the port of n3 is seen to be closed", || {
        status(&demo, "n1")["nodes"][2]["links"][0]["tcp"] == "Refused"
    });
    demo.sh("n3", "mv data old").ok();
    let token = demo.sh("n1", "hafen token").ok();
    let address = demo.address("n3");
    let port = demo.node_port();
    let join_command = format!("hafen join {token} --name n3 --addresses {address} --listen {port} 2>&1");
    let refused_join = demo.sh("n3", &join_command);
    assert!(!refused_join.success() && refused_join.stdout.contains("`hafen fence n3` on n1"), "{refused_join:#?}");
    // Its device cannot switch it on again, so only a person can prove that it is off.
    demo.sh("n1", "hafen fence confirm n3 --reason 'it burnt down' --yes").ok();
    let output = demo.sh("n3", &join_command).ok();
    assert!(output.contains("this machine replaces n3"), "{output}");
    // The daemon of the new machine has not started yet, so the same join can be repeated.
    let output = demo.sh("n3", &join_command).ok();
    assert!(output.contains("the previous join was moved to"), "{output}");
    demo.on("n3");
    wait_until("the new machine votes", all_vote);

    demo.off("n3");
    wait_until("it is missed", || membership(&demo, "n3").as_deref() != Some("Online"));
    demo.sh("n3", "mv data new && mv old data").ok();
    demo.on("n3");
    wait_until("the old machine says that it is out", || {
        demo.sh("n3", "hafen status 2>&1").stdout.contains("without this node")
    });
    assert_ne!(membership(&demo, "n3").as_deref(), Some("Online"));
    std::thread::sleep(RAFT_HEARTBEAT_WAIT);
    demo.off("n3");
    demo.sh("n3", "mv data old && mv new data").ok();
    demo.on("n3");
    wait_until("the new machine is back", all_vote);
    // The old machine has told the leader that it is out. The leader must not take that for news about itself.
    wait_until("all nodes see the same problems", || {
        let problems = ["n1", "n2", "n3"].map(|node| status(&demo, node)["problems"].clone());
        problems[0] == problems[1] && problems[0] == problems[2]
    });
}

#[test]
fn nodes_move_to_new_addresses_by_a_push_and_all_at_once_without_one() {
    let dir = tempfile::tempdir().unwrap();
    let demo = Rootless::new(dir.path());
    start_cluster(&demo);
    wait_until("all are online", || online_count(&demo, "n1") == 3);
    push(&demo, |text| text.replace("[127.0.0.3]", "[127.0.0.13]"));
    wait_until("n3 has moved", || {
        demo.sh("n3", "grep -A1 '\"addresses\"' data/node.json").stdout.contains("127.0.0.13")
    });
    demo.sh("n1", "hafen wait --for synced --timeout 20s").ok();

    demo.nodes().iter().for_each(|node| demo.off(node));
    for node in demo.nodes() {
        demo.sh(node, "hafen renumber n1=127.0.0.21 n2=127.0.0.22 n3=127.0.0.23").ok();
    }
    demo.nodes().iter().for_each(|node| demo.on(node));
    demo.sh("n1", "hafen wait --for synced --timeout 20s").ok();
    wait_until("all are online", || online_count(&demo, "n1") == 3);
    let status_mentions_renumber = || demo.sh("n1", "hafen status").stdout.contains("set with `hafen renumber`");
    wait_until("status reminds of git", status_mentions_renumber);
    push(&demo, |text| text.replace("[127.0.0.", "[127.0.0.2"));
    wait_until("git says the same", || !status_mentions_renumber());
}
