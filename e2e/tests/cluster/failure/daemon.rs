//! Tests what happens to services when a daemon or its node is killed, replaced, stopped, rebooted or frozen.

use std::time::{Duration, Instant};

use hafen_harness::checks::{join_count, membership, running_node_except, was_fenced};
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT};
use hafen_harness::lab::{Lab, ProbeKind};
use hafen_harness::manifests::{Manifests, quickstart};

/// The processes of a node's web server: the master and its workers, without short-lived processes of the agent.
fn web_pids(cluster: &Cluster, node: &str) -> String {
    let pids = "master=$(cat /run/nginx.pid) && echo $master $(pgrep -P $master | sort -n)";
    cluster.lab.node(node).sh(pids).ok()
}

#[test]
fn a_daemon_that_is_killed_or_replaced_disturbs_no_service() {
    let cluster = Cluster::quickstart_with_hourly_monitor();
    let lab = &cluster.lab;
    let active_node = cluster.serving_node().expect("served");
    let other_node = cluster.other_running_node(&active_node);
    let pids = web_pids(&cluster, &active_node);

    let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    let node = lab.node(&active_node);
    let started_at = Instant::now();
    node.kill_daemon();
    node.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "the new daemon has joined", || join_count(&cluster, &other_node, &active_node) >= 2);
    let rejoin_time = started_at.elapsed();
    cluster.settle();
    let report = probe.finish();
    eprintln!(
        "kill -9 of the daemon: joined again after {} ms, gap {} ms",
        rejoin_time.as_millis(),
        report.longest_gap().as_millis()
    );
    assert!(report.is_undisturbed(), "{report}");
    assert_eq!(web_pids(&cluster, &active_node), pids, "the web server was touched");
    assert!(!was_fenced(&cluster, &other_node));

    // The new daemon also watches the processes that it adopted.
    let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    std::thread::sleep(Duration::from_millis(50));
    node.sh("kill -9 $(pgrep -x nginx)").ok();
    let killed_at = Instant::now();
    lab.wait_until(WAIT_TIMEOUT, "the web server is back", || probe.responder_after(killed_at).is_some());
    let gap = probe.finish().longest_gap();
    eprintln!("service killed after adoption: outage {} ms", gap.as_millis());
    assert!(gap > Duration::from_millis(10), "nothing was killed");
    cluster.settle();

    // An upgrade: install another binary, and restart the daemons one node after the other.
    let pids = web_pids(&cluster, &active_node);
    let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    let new_binary = lab.dir().join("hafen.next");
    std::fs::copy(hafen_harness::paths::hafen_binary().expect("it was installed"), &new_binary)
        .expect("the lab is writable");
    let leader = cluster.leader(&other_node).expect("led");
    let mut upgrade_order: Vec<String> = lab.nodes().iter().map(|node| node.name().to_owned()).collect();
    upgrade_order.sort_by_key(|name| *name == leader);
    for name in upgrade_order {
        let node = lab.node(&name);
        let queried_node = cluster.other_running_node(&name);
        let join_count_before = join_count(&cluster, &queried_node, &name);
        node.install(&new_binary);
        node.stop_daemon();
        node.start_daemon();
        lab.wait_until(WAIT_TIMEOUT, "the upgraded daemon has joined", || {
            join_count(&cluster, &queried_node, &name) > join_count_before
        });
        cluster.settle();
    }
    let report = probe.finish();
    eprintln!("upgrade of all three, the leader last: gap {} ms", report.longest_gap().as_millis());
    assert!(report.is_undisturbed(), "{report}");
    assert_eq!(web_pids(&cluster, &active_node), pids, "the web server was touched");
    assert!(!was_fenced(&cluster, &other_node), "somebody was fenced for a short restart");
}

/// A service whose agent needs `delay_seconds`. Its process works in `/srv/shared/slow`, so that an observer can count
/// the nodes that run it.
fn slow_service_manifests(delay_seconds: u32) -> Manifests {
    let text = format!(
        "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: slow }}\nspec:\n  agent: ocf:lab:slow\n  \
         params: {{ delay: \"{delay_seconds}\" }}\n  operations:\n    start: {{ timeout: 20s }}\n    stop: {{ timeout: 20s }}\n    \
         monitor: {{ interval: 1s, timeout: 5s }}\n"
    );
    let mut files = quickstart();
    files.remove("web.yaml");
    files.insert("slow.yaml".into(), text);
    files
}

const SLOW_AGENT: &str = r#"#!/bin/bash
# Starts and stops after OCF_RESKEY_delay seconds.
pidfile=/run/slow.pid
running() { [ -e $pidfile ] && kill -0 "$(cat $pidfile)" 2>/dev/null; }
note() { echo "$(date +%s.%N) $(hostname) $1" >>/srv/shared/slow.log; }
case $1 in
meta-data)
    echo '<?xml version="1.0"?><resource-agent name="slow" version="1"><version>1.0</version><parameters>'
    echo '<parameter name="delay" unique="0"><content type="string" default="1"/></parameter></parameters><actions>'
    for action in start stop monitor meta-data; do echo "<action name=\"$action\" timeout=\"20s\" interval=\"1s\"/>"; done
    echo '</actions></resource-agent>' ;;
start)
    running && exit 0
    note start
    sleep "$OCF_RESKEY_delay"
    cd /srv/shared/slow || exit 1
    setsid sleep infinity </dev/null >/dev/null 2>&1 &
    echo $! >$pidfile
    note started ;;
stop)
    running || exit 0
    note stop
    sleep "$OCF_RESKEY_delay"
    kill "$(cat $pidfile)"
    while running; do sleep 0.01; done
    rm -f $pidfile
    note stopped ;;
monitor) running && exit 0; exit 7 ;;
*) exit 3 ;;
esac
exit 0
"#;

fn install_slow_agent(lab: &Lab) {
    std::fs::create_dir_all(lab.shared().join("slow")).expect("the lab is writable");
    for node in lab.nodes() {
        node.sh(&format!(
            "mkdir -p /usr/lib/ocf/resource.d/lab && cat >/usr/lib/ocf/resource.d/lab/slow <<'AGENT'\n{SLOW_AGENT}\nAGENT\n\
             chmod 755 /usr/lib/ocf/resource.d/lab/slow"
        ))
        .ok();
    }
}

/// The log of the slow service: one `node action` per entry, in order.
fn slow_log(lab: &Lab) -> Vec<String> {
    let text = std::fs::read_to_string(lab.shared().join("slow.log")).unwrap_or_default();
    text.lines().filter_map(|line| Some(line.split_once(' ')?.1.to_owned())).collect()
}

fn slow_process_count(lab: &Lab, node: &str) -> usize {
    let count = lab.node(node).sh("pgrep -cx -f 'sleep infinity'").stdout;
    count.trim().parse().unwrap_or_default()
}

#[test]
fn an_operation_whose_end_the_daemon_did_not_see_is_settled() {
    let cluster = Cluster::new(3);
    let lab = &cluster.lab;
    install_slow_agent(lab);
    let observer = lab.watch_directory("sleep", "slow");
    cluster.push("n1", &slow_service_manifests(1), "").ok();
    lab.wait_until(WAIT_TIMEOUT, "the slow start begins", || slow_log(lab).iter().any(|line| line.ends_with(" start")));
    let first_host = slow_log(lab)[0].split(' ').next().expect("a node").to_owned();

    lab.node(&first_host).kill_daemon();
    std::thread::sleep(Duration::from_millis(100));
    lab.node(&first_host).start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "it runs", || cluster.node_running(&first_host, "slow").is_some());
    cluster.settle();
    eprintln!("killed during a start: {:?}", slow_log(lab));
    assert_eq!(lab.nodes().iter().map(|node| slow_process_count(lab, node.name())).sum::<usize>(), 1);

    let host_node = cluster.node_running(&first_host, "slow").expect("it runs");
    let destination_node = running_node_except(&cluster, &[&host_node]);
    lab.node(&destination_node).sh(&format!("hafen move slow --to {destination_node} --reason test --no-wait")).ok();
    lab.wait_until(WAIT_TIMEOUT, "the slow stop begins", || slow_log(lab).iter().any(|line| line.ends_with(" stop")));
    lab.node(&host_node).kill_daemon();
    std::thread::sleep(Duration::from_millis(100));
    lab.node(&host_node).start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "it runs elsewhere", || {
        cluster.node_running(&destination_node, "slow").as_deref() == Some(&destination_node)
    });
    cluster.settle();
    eprintln!("killed during a stop: {:?}", slow_log(lab));
    assert_eq!(slow_process_count(lab, &destination_node), 1);
    assert_eq!(slow_process_count(lab, &host_node), 0);
    let holder_history = observer.finish();
    assert_eq!(holder_history.overlap, Duration::ZERO, "it ran twice: {:?}", holder_history.holders);
    assert!(!was_fenced(&cluster, &destination_node), "{}", cluster.events(&destination_node));
}

#[test]
fn a_silent_daemon_is_fenced_and_a_planned_restart_is_waited_for() {
    let cluster = Cluster::quickstart();
    let lab = &cluster.lab;
    let active_node = cluster.serving_node().expect("served");
    let other_node = cluster.other_running_node(&active_node);
    let node = lab.node(&active_node);

    // A planned stop: the daemon is away for longer than `suspectAfter`, and the node is not suspected.
    let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    node.stop_daemon();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(
        membership(&cluster, &other_node, &active_node).as_deref(),
        Some("Online"),
        "{}",
        cluster.events(&other_node)
    );
    node.start_daemon();
    lab.wait_until(WAIT_TIMEOUT, "the daemon has joined", || join_count(&cluster, &other_node, &active_node) >= 2);
    cluster.settle();
    let report = probe.finish();
    eprintln!("planned restart that took 3 s: gap {} ms", report.longest_gap().as_millis());
    assert!(report.is_undisturbed(), "{report}");
    assert!(!was_fenced(&cluster, &other_node));

    // An unplanned stop: the others cannot know what happened, so they fence the node.
    let observer = lab.watch_vip(VIP);
    let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    std::thread::sleep(Duration::from_millis(50));
    let killed_at = Instant::now();
    let boot = node.boot_id();
    node.kill_daemon();
    lab.wait_until(WAIT_TIMEOUT, "it serves elsewhere", || {
        probe.responder_after(killed_at).is_some_and(|responder| responder.trim() != active_node)
    });
    let gap = probe.finish().longest_gap();
    assert_eq!(observer.finish().overlap, Duration::ZERO);
    eprintln!("daemon killed and not restarted: fenced, outage {} ms", gap.as_millis());
    lab.wait_until(WAIT_TIMEOUT, "the fenced node is back", || {
        node.is_up()
            && membership(&cluster, &other_node, &active_node).as_deref() == Some("Online")
            && node.boot_id() != boot
    });
    cluster.settle();
}

/// Waits until the service answers, and returns the time that this took.
fn wait_until_served(cluster: &Cluster, description: &str) -> Duration {
    let started_at = Instant::now();
    cluster.lab.wait_until(WAIT_TIMEOUT, description, || cluster.serving_node().is_some());
    started_at.elapsed()
}

#[test]
fn nodes_are_rebooted_one_by_one_and_all_at_once() {
    let cluster = Cluster::new(3);
    let lab = &cluster.lab;
    let mut manifests = quickstart();
    let text = manifests.get_mut("cluster.yaml").expect("it has one");
    *text = text.replace("spec: {}", "spec: { joinGrace: 5s }");
    cluster.push("n1", &manifests, "").ok();
    wait_until_served(&cluster, "the web server answers");
    cluster.settle();

    let observer = lab.watch_vip(VIP);
    for name in ["n1", "n2", "n3"] {
        let node = lab.node(name);
        let other_node = cluster.other_running_node(name);
        let was_serving = cluster.serving_node().as_deref() == Some(name);
        let probe = lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
        let started_at = Instant::now();
        node.sh("hafen agent --stop --timeout 20s").ok();
        let stop_time = started_at.elapsed();
        assert_eq!(membership(&cluster, &other_node, name).as_deref(), Some("Left"));
        node.off();
        std::thread::sleep(Duration::from_secs(2));
        node.on();
        lab.wait_until(WAIT_TIMEOUT, "it is back", || {
            membership(&cluster, &other_node, name).as_deref() == Some("Online")
        });
        cluster.settle();
        let gap = probe.finish().longest_gap();
        eprintln!(
            "reboot of {name} (served: {was_serving}): left after {} ms, gap {} ms",
            stop_time.as_millis(),
            gap.as_millis()
        );
        assert!(!was_fenced(&cluster, &other_node), "{}", cluster.events(&other_node));
    }
    assert_eq!(observer.finish().overlap, Duration::ZERO);

    // A power cut of all nodes.
    let cut_power_and_boot = |names: &[&str]| {
        lab.all_off();
        let started_at = Instant::now();
        std::thread::scope(|scope| {
            for name in names {
                scope.spawn(|| lab.node(name).on());
            }
        });
        let boot_time = started_at.elapsed();
        wait_until_served(&cluster, "the service is back");
        (boot_time, started_at.elapsed())
    };
    let (boot_time, time_until_served) = cut_power_and_boot(&["n1", "n2", "n3"]);
    eprintln!(
        "cold start: nodes up after {} ms, served after {} ms",
        boot_time.as_millis(),
        time_until_served.as_millis()
    );
    cluster.settle();
    assert!(!was_fenced(&cluster, "n1"), "{}", cluster.events("n1"));

    // The node that ran the service does not return. The others wait for `joinGrace`, and then fence it.
    let active_node = cluster.serving_node().expect("served");
    let remaining_nodes: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|name| *name != active_node).collect();
    let observer = lab.watch_vip(VIP);
    let (boot_time, time_until_served) = cut_power_and_boot(&remaining_nodes);
    eprintln!(
        "cold start without {active_node}: up after {} ms, served after {} ms",
        boot_time.as_millis(),
        time_until_served.as_millis()
    );
    assert!(time_until_served > Duration::from_secs(4), "nobody waited for {active_node}: {time_until_served:?}");
    assert_eq!(observer.finish().overlap, Duration::ZERO);
    lab.wait_until(WAIT_TIMEOUT, "it was fenced and switched on", || {
        membership(&cluster, remaining_nodes[0], &active_node).as_deref() == Some("Online")
    });
    cluster.settle();
}

#[test]
fn a_node_that_was_away_catches_up() {
    let cluster = Cluster::quickstart();
    let lab = &cluster.lab;
    let absent_node = running_node_except(&cluster, &[&cluster.serving_node().expect("served")]);
    let other_node = cluster.other_running_node(&absent_node);
    lab.node(&absent_node).sh("hafen agent --stop --timeout 20s").ok();
    lab.node(&absent_node).off();
    let commit_script = "for i in $(seq 25); do hafen maintenance on --resource web --reason $i && hafen maintenance off --resource web; done";
    let output = lab.node(&other_node).sh(commit_script);
    assert!(output.success(), "{output:?}");
    lab.node(&absent_node).on();
    let started_at = Instant::now();
    lab.wait_until(WAIT_TIMEOUT, "all have the same index", || {
        let index = |name: &str| cluster.status(name).map(|status| status["index"].clone());
        let absent_node_index = index(&absent_node);
        absent_node_index.is_some()
            && absent_node_index == index(&other_node)
            && membership(&cluster, &absent_node, &absent_node).as_deref() == Some("Online")
    });
    eprintln!("a node that missed 50 commits has them {} ms after it is up", started_at.elapsed().as_millis());
}
