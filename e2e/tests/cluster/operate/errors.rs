//! Tests errors of a whole cluster and at the start of a node. Each needs a clear message, a hint and a documented exit
//! code, and nothing may be lost.

use std::time::Duration;

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::Output;
use hafen_harness::manifests::{base_manifests, dummy};

/// Asserts that a command failed with this exit code, and that its error contains these words.
#[track_caller]
fn assert_fails(output: &Output, code: i32, words: &[&str]) {
    eprintln!("exit {:?}: {}", output.status, output.stderr.trim().replace("\n\n", " | "));
    assert_eq!(output.status, Some(code), "{output:#?}");
    for word in words {
        assert!(output.stderr.contains(word), "no `{word}` in\n{}", output.stderr);
    }
}

#[test]
fn mistakes_at_init_join_and_start_are_told_with_a_hint_and_cost_nothing() {
    let cluster = Cluster::with(2, &base_manifests());
    let (n1, n2) = (cluster.lab.node("n1"), cluster.lab.node("n2"));
    cluster.lab.wait_until(WAIT_TIMEOUT, "both nodes are there", || cluster.online_nodes("n1").len() == 2);
    let term = cluster.status("n1").map(|status| status["term"].clone());

    // `init` and `join` on a machine that is already a node. This must not use up the token.
    let init_command = format!("hafen init --name n2 --addresses {}", n2.addresses());
    assert_fails(&n2.sh(&init_command), 1, &["already", "/var/lib/hafen", "hint:"]);
    let token = n1.sh("hafen token").ok();
    let join_command = |data_dir: &str, token: &str| {
        let name = data_dir.trim_start_matches("/root/").replace('/', "_");
        format!(
            "echo '{token}' | hafen --data-dir {data_dir} join - --name {name} --addresses 10.77.0.12 --listen 7555"
        )
    };
    assert_fails(
        &n2.sh(&join_command("/var/lib/hafen", &token).replace("_var_lib_hafen", "n2")),
        1,
        &["already", "/var/lib/hafen", "hint:"],
    );
    // A data directory of another cluster, and tokens that are used, expired or damaged.
    n2.sh("hafen --data-dir /root/other init --name x --addresses 10.77.0.12 --listen 7666").ok();
    assert_fails(&n2.sh(&join_command("/root/other", &token)), 1, &["cluster", "/root/other", "hint:"]);
    n2.sh(&join_command("/root/n9", &token)).ok();
    assert_fails(&n2.sh(&join_command("/root/n10", &token)), 1, &["already been used", "hafen token"]);
    let short_lived_token = n1.sh("hafen token --ttl 1s").ok();
    std::thread::sleep(Duration::from_millis(1100));
    assert_fails(&n2.sh(&join_command("/root/n11", &short_lived_token)), 1, &["expired", "hafen token"]);
    assert_fails(&n2.sh(&join_command("/root/n12", &token.replace(&token[20..30], "AAAAAAAAAA"))), 1, &["token"]);
    assert_fails(&n2.sh(&join_command("/root/n12", "nonsense")), 1, &["not a join token", "hint:"]);
    let leftover_dirs = n2.sh("ls -d /root/n10 /root/n11 /root/n12 2>/dev/null").stdout;
    assert_eq!(leftover_dirs.trim(), "", "a join that failed leaves no data directory");

    // Starts of the daemon that must be refused.
    assert_fails(&n2.sh("hafen agent"), 1, &["in use", "hint:"]);
    assert_fails(&n2.sh("hafen --data-dir /root/nothing agent"), 1, &["hafen init", "hafen join"]);
    assert_fails(&n2.sh("hafen --data-dir /root/other status"), 69, &["hint:"]);
    n2.sh("cp -a /root/other /root/port && sed -i 's/7666/7443/' /root/port/node.json").ok();
    assert_fails(&n2.sh("hafen --data-dir /root/port agent"), 1, &["7443", "in use", "hint:"]);
    n2.sh("chmod 644 /root/other/identity/node.key").ok();
    assert_fails(&n2.sh("hafen --data-dir /root/other agent"), 1, &["node.key", "chmod 600"]);
    n2.sh("chmod 600 /root/other/identity/node.key && echo rubbish >/root/other/node.json").ok();
    assert_fails(&n2.sh("hafen --data-dir /root/other agent"), 1, &["node.json", "damaged", "hint:"]);
    n2.sh("mkdir -p /root/bin && for tool in sh bash cat env; do ln -sf $(command -v $tool) /root/bin/; done").ok();
    n2.sh("hafen --data-dir /root/nogit init --name y --addresses 10.77.0.12 --listen 7777").ok();
    assert_fails(&n2.sh("PATH=/root/bin /opt/hafen/hafen --data-dir /root/nogit agent"), 1, &["git", "hint:"]);
    let hafen_as_nobody = "setpriv --reuid=65534 --regid=65534 --clear-groups /opt/hafen/hafen";
    assert_fails(&n2.sh(&format!("{hafen_as_nobody} agent")), 1, &["root", "hint:"]);
    assert_fails(&n2.sh(&format!("{hafen_as_nobody} status")), 69, &["hafen.sock", "hint:"]);
    assert_fails(&n2.sh("hafen statsu"), 64, &["status"]);

    // None of these errors affected the cluster.
    assert_eq!(cluster.status("n1").map(|status| status["term"].clone()), term);
    assert_eq!(cluster.online_nodes("n1").len(), 2);
}

#[test]
fn a_node_without_the_agent_does_not_run_it_and_says_why() {
    let cluster = Cluster::with(2, &base_manifests());
    cluster.settle();
    // Install an agent on n2 only.
    let agents_dir = "/usr/lib/ocf/resource.d/heartbeat";
    cluster
        .lab
        .node("n2")
        .sh(&format!(
            "sed 's/name=\"Dummy\"/name=\"Rare\"/' {agents_dir}/Dummy >{agents_dir}/Rare && chmod +x {agents_dir}/Rare"
        ))
        .ok();
    let mut manifests = base_manifests();
    let rare_resource = dummy("rare", "/run/rare", "").replace("heartbeat:Dummy", "heartbeat:Rare");
    let location_manifest = "apiVersion: hafen/v1alpha1\nkind: Location\nmetadata: { name: rare-on-n1 }\nspec: { resource: rare, nodes: [n1], strength: Preferred }\n---\n";
    manifests.insert("rare.yaml".into(), rare_resource + location_manifest);
    let output = cluster.push("n2", &manifests, "").ok();
    eprintln!("{output}");
    cluster.lab.wait_until(WAIT_TIMEOUT, "it runs where its agent is", || {
        cluster.find_file("/run/rare").is_some_and(|(n, _)| n == "n2")
    });
    cluster.settle();
    let why_output = cluster.lab.node("n1").sh("hafen why rare --not n1").stdout;
    eprintln!("{why_output}");
    assert!(why_output.contains("heartbeat/Rare"), "{why_output}");
}

#[test]
fn a_move_and_a_drain_fail_if_the_service_cannot_start_on_its_new_node() {
    let cluster = Cluster::with(2, &base_manifests());
    cluster.settle();
    let mut manifests = base_manifests();
    manifests.insert("shop.yaml".into(), dummy("shop", "/run/shop/state", ""));
    for node in ["n1", "n2"] {
        cluster.lab.node(node).sh("mkdir /run/shop").ok();
    }
    cluster.push("n1", &manifests, "").ok();
    cluster.hafen("n1", "wait --for synced").ok();
    let (source, _) = cluster.find_file("/run/shop/state").expect("it runs");
    let destination = cluster.other_running_node(&source);
    cluster.lab.node(&destination).sh("rmdir /run/shop").ok();

    assert_fails(&cluster.hafen("n1", &format!("move shop --to {destination}")), 1, &["shop", &destination]);
    cluster.hafen("n1", "wait --for synced").ok();
    cluster.hafen("n1", "cleanup shop").ok();
    cluster.settle();
    assert_fails(&cluster.hafen("n1", &format!("drain {source}")), 1, &["shop", "No such file or directory"]);
}

#[test]
fn a_node_whose_disk_is_full_stops_acknowledging_and_says_so_while_the_others_go_on() {
    let cluster = Cluster::with(3, &base_manifests());
    cluster.settle();
    let leader = cluster.leader("n1").expect("a leader");
    let victim = leader.as_str();
    let node = cluster.lab.node(victim);
    cluster.move_data_to_small_disk(victim, 60);
    cluster.fill_disk_and_reserve(victim);
    let other_node = cluster.other_running_node(victim);
    // Push until the disk is full.
    for number in 0..40 {
        let mut manifests = base_manifests();
        // Use random text, which cannot be compressed, so that the log grows.
        let noise = cluster.lab.node(&other_node).sh("head -c 60000 /dev/urandom | base64 -w 0").ok();
        let resource =
            // Nothing may start: otherwise the others would fence the node with the full disk, because it can no longer
            // report what it runs.
            dummy("d0", "/run/d0", "  targetRole: Stopped\n").replace("params: {", &format!("params: {{ fake: \"{number}{noise}\","));
        manifests.insert("d.yaml".into(), resource);
        // Ignore the result. If the leader has the full disk, the outcome of a push may be unknown.
        cluster.push(&other_node, &manifests, "");
        if node.daemon_pid().is_none() {
            break;
        }
    }
    cluster.lab.wait_until(WAIT_TIMEOUT, "it ends", || node.daemon_pid().is_none());
    let log = node.logs();
    let last_disk_message = log.lines().rev().find(|line| line.contains("full")).unwrap_or("nothing");
    eprintln!("{victim} said: {last_disk_message}");
    assert!(last_disk_message.contains("disk with") && last_disk_message.contains("free space"), "{log}");
    let mut manifests = base_manifests();
    manifests.insert("d.yaml".into(), dummy("after", "/run/after", "  targetRole: Stopped\n"));
    cluster.lab.wait_until(WAIT_TIMEOUT, "the others lead on", || {
        cluster.leader(&other_node).is_some_and(|name| name != victim)
    });
    cluster.push(&other_node, &manifests, "").ok();
    node.sh("rm /var/lib/hafen/filler").ok();
    node.start_daemon();
    cluster.lab.wait_until(WAIT_TIMEOUT, "it follows again", || cluster.target(victim) == cluster.target(&other_node));
}
