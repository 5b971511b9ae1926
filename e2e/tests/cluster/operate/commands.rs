//! Tests the commands of operators: drain, move, stop, maintenance, cleanup and fence. Afterwards no override may
//! remain.

use std::time::{Duration, Instant};

use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};

#[test]
fn drain_move_and_maintenance_do_what_they_say_and_leave_nothing_behind() {
    let cluster = Cluster::quickstart();
    a_dry_run_changes_nothing(&cluster);
    what_cannot_be_done_is_refused_at_once(&cluster);
    a_drained_node_is_empty_and_a_move_stays(&cluster);
    a_drain_expires(&cluster);
    a_service_is_restarted_where_it_runs_and_stays_stopped_until_it_is_started(&cluster);
    in_maintenance_nothing_is_done(&cluster);
    a_node_is_fenced_by_hand(&cluster);
}

fn override_count(cluster: &Cluster) -> usize {
    let status = cluster.status(&cluster.other_running_node("")).expect("asked");
    status["overrides"].as_array().map_or(0, Vec::len)
}

fn a_dry_run_changes_nothing(cluster: &Cluster) {
    let active_node = cluster.serving_node().expect("served");
    let overrides_and_resources = |cluster: &Cluster| {
        let status = cluster.status("n1").expect("asked");
        (status["overrides"].clone(), status["resources"].clone())
    };
    let state_before = overrides_and_resources(cluster);
    let destination_node = cluster.other_running_node(&active_node);
    for dry_run_arguments in
        [format!("drain {active_node} --dry-run"), format!("move web --to {destination_node} --dry-run")]
    {
        let output = cluster.hafen("n1", &dry_run_arguments);
        eprintln!("hafen {dry_run_arguments}\n{}", output.stdout);
        assert_eq!(output.status, Some(0), "{output:#?}");
        assert!(output.stdout.contains(&format!("{active_node} -> ")), "{output:#?}");
    }
    for dry_run_arguments in ["maintenance on --dry-run", "cleanup web --dry-run"] {
        let output = cluster.hafen("n1", dry_run_arguments);
        eprintln!("hafen {dry_run_arguments}: {output:?}");
        assert_eq!(output.status, Some(0), "{output:#?}");
    }
    assert_eq!(overrides_and_resources(cluster), state_before);
}

fn what_cannot_be_done_is_refused_at_once(cluster: &Cluster) {
    let destination_node = cluster.other_running_node(&cluster.serving_node().expect("served"));
    cluster.hafen("n1", &format!("maintenance on --node {destination_node}")).ok();
    for dry_run_arguments in ["", " --dry-run"] {
        let output = cluster.hafen("n1", &format!("move web --to {destination_node}{dry_run_arguments}"));
        eprintln!("hafen move web --to {destination_node}{dry_run_arguments}: {output:?}");
        assert_eq!(output.status, Some(107), "{output:#?}");
        assert!(output.stderr.contains(&format!("`hafen maintenance off --node {destination_node}`")), "{output:#?}");
    }
    cluster.hafen("n1", &format!("maintenance off --node {destination_node}")).ok();
    cluster.settle();
    assert_eq!(override_count(cluster), 0);
}

fn a_drained_node_is_empty_and_a_move_stays(cluster: &Cluster) {
    let source_node = cluster.serving_node().expect("served");
    let gap = cluster.longest_outage_during(|_| {
        cluster.hafen("n1", &format!("drain {source_node} --reason 'new disk'")).ok();
        let status = cluster.status(&source_node).expect("asked");
        let rows = status["resources"].as_array().cloned().unwrap_or_default();
        assert!(!rows.iter().any(|row| row["node"] == *source_node && !row["phase"].is_null()), "not empty: {rows:#?}");
        cluster.settle();
    });
    eprintln!("drain {source_node}: outage {} ms", gap.as_millis());
    let new_node = cluster.serving_node().expect("served");
    assert_ne!(new_node, source_node);
    assert_eq!(override_count(cluster), 1);

    cluster.hafen(&source_node, &format!("undrain {source_node}")).ok();
    cluster.settle();
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(override_count(cluster), 0);
    assert_eq!(cluster.serving_node().as_ref(), Some(&new_node), "an undrain moves nothing");

    let gap = cluster.longest_outage_during(|_| {
        cluster.hafen("n1", &format!("move web --to {source_node}")).ok();
        assert_eq!(cluster.node_running(&source_node, "web-server").as_ref(), Some(&source_node));
    });
    eprintln!("move to {source_node}: outage {} ms", gap.as_millis());
    cluster.lab.wait_until(WAIT_TIMEOUT, "no override remains", || override_count(cluster) == 0);
    std::thread::sleep(Duration::from_millis(300));
    cluster.settle();
    assert_eq!(cluster.serving_node().as_ref(), Some(&source_node), "it does not go back");

    let gap = cluster.longest_outage_during(|_| {
        cluster.hafen("n1", &format!("move web --away-from {source_node}")).ok();
        cluster.lab.wait_until(WAIT_TIMEOUT, "no override remains", || override_count(cluster) == 0);
    });
    eprintln!("move away from {source_node}: outage {} ms", gap.as_millis());
    cluster.settle();
    assert_ne!(cluster.serving_node().as_ref(), Some(&source_node));
}

fn a_drain_expires(cluster: &Cluster) {
    let idle_node = cluster.other_running_node(&cluster.serving_node().expect("served"));
    let started_at = Instant::now();
    cluster.hafen("n1", &format!("drain {idle_node} --until 3s")).ok();
    assert_eq!(override_count(cluster), 1);
    cluster.lab.wait_until(Duration::from_secs(8), "the drain ends by itself", || override_count(cluster) == 0);
    eprintln!("a drain until 3s ended after {} ms", started_at.elapsed().as_millis());
    assert!(started_at.elapsed() >= Duration::from_millis(2900), "it ended after {:?}", started_at.elapsed());
}

fn a_service_is_restarted_where_it_runs_and_stays_stopped_until_it_is_started(cluster: &Cluster) {
    let original_node = cluster.serving_node().expect("served");
    let healthy_exit_code = cluster.hafen("n1", "status").status;
    let gap = cluster.longest_outage_during(|_| {
        let output = cluster.hafen("n1", "restart web");
        eprintln!("hafen restart web: {output:?}");
        output.ok();
    });
    eprintln!("restart: outage {} ms", gap.as_millis());
    assert_eq!(cluster.serving_node().as_ref(), Some(&original_node));
    assert_eq!(override_count(cluster), 0);
    let output = cluster.lab.node("n1").sh("timeout -s INT 0.1 hafen restart web");
    let status = cluster.status("n1").expect("asked");
    let overrides = status["overrides"].as_array().expect("a status lists the overrides");
    let has_stop_override = overrides.iter().any(|override_| override_["what"] == "stop");
    assert!(!has_stop_override, "an interrupted restart stops nothing: {output:?}\n{status:#}");
    cluster.hafen("n1", "wait --for synced").ok();

    let output = cluster.hafen("n1", "stop web --reason 'new disk'");
    eprintln!("hafen stop web: {output:?}");
    output.ok();
    assert_eq!(cluster.serving_node(), None);
    let output = cluster.hafen("n1", "status");
    eprintln!("{}", output.stdout);
    assert_eq!(output.status, healthy_exit_code, "a stop by hand is no fault");
    assert!(output.stdout.contains("\"new disk\"; to start it, run `hafen start web`"), "{}", output.stdout);
    cluster.hafen("n1", "wait --for synced").ok();
    let output = cluster.hafen("n1", "restart web");
    assert_eq!((output.status, override_count(cluster)), (Some(1), 1), "somebody wants it stopped: {output:?}");

    cluster.hafen("n1", "start web").ok();
    assert!(cluster.serving_node().is_some());
    let output = cluster.hafen("n1", "start web");
    assert!(output.status == Some(0) && output.stderr.contains("nothing to do"), "{output:?}");
    assert_eq!(override_count(cluster), 0);
}

fn in_maintenance_nothing_is_done(cluster: &Cluster) {
    let active_node = cluster.serving_node().expect("served");
    cluster.hafen("n1", "maintenance on --reason 'by hand'").ok();
    cluster.lab.node(&active_node).sh("kill -9 $(pgrep -x nginx)").ok();
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(cluster.serving_node(), None, "it was started in maintenance");
    let output = cluster.hafen("n1", "status");
    eprintln!("in maintenance, the service killed (exit {:?}):\n{}", output.status, output.stdout);
    assert_eq!(output.stdout.matches("BLOCKED").count(), 1, "the address runs: {}", output.stdout);
    assert!(output.stdout.contains("Failed"), "{}", output.stdout);
    let started_at = Instant::now();
    cluster.hafen("n1", "maintenance off").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "it is recovered", || cluster.serving_node().is_some());
    eprintln!("recovered {} ms after the end of maintenance", started_at.elapsed().as_millis());
    cluster.settle();
    assert_eq!(override_count(cluster), 0);
    cluster.hafen("n1", "cleanup web").ok();
    let status = cluster.status("n1").expect("asked");
    let rows = status["resources"].as_array().cloned().unwrap_or_default();
    assert!(rows.iter().all(|row| row["failCount"] == 0), "{rows:#?}");
}

fn a_node_is_fenced_by_hand(cluster: &Cluster) {
    let active_node = cluster.serving_node().expect("served");
    let queried_node = cluster.other_running_node(&active_node);
    let boot = cluster.lab.node(&active_node).boot_id();
    let output = cluster.hafen(&queried_node, &format!("fence {active_node} --reason hangs"));
    assert_eq!(output.status, Some(64), "it did not ask: {output:#?}");
    let gap = cluster.longest_outage_during(|_| {
        let output = cluster.hafen(&queried_node, &format!("fence {active_node} --reason hangs --yes"));
        eprintln!("hafen fence {active_node}: {output:?}");
        output.ok();
        cluster.lab.wait_until(WAIT_TIMEOUT, "another node answers", || {
            cluster.serving_node().is_some_and(|node| node != active_node)
        });
    });
    eprintln!("fence {active_node} by hand: outage {} ms", gap.as_millis());
    cluster.lab.wait_until(WAIT_TIMEOUT, "it is back", || {
        cluster.lab.node(&active_node).is_up() && cluster.online_nodes(&queried_node).len() == 3
    });
    cluster.settle();
    assert_ne!(cluster.lab.node(&active_node).boot_id(), boot);
    assert_eq!(override_count(cluster), 0);
    let output = cluster.hafen(&queried_node, "why web");
    eprintln!("{}", output.stdout);
    assert_eq!(output.status, Some(0), "{output:#?}");
}
