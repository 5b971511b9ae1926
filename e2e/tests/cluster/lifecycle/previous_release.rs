//! Upgrades a cluster of the previous release under load. `make upgrade-test` builds that release.

use hafen_harness::checks::{assert_contains, assert_refused, event_count, join_count, wait_for_command, was_fenced};
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::databases::{Database, ReplicatedDatabase};
use hafen_harness::manifests::{Manifests, document, dummy, edit, quickstart};
use hafen_harness::paths::{hafen_binary, repository_path};
use hafen_harness::units::install_hafen_units;
use serde_json::Value;
use std::path::{Path, PathBuf};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const NOTIFY_FEATURE_LEVEL: u64 = 4;

fn previous_program() -> PathBuf {
    let path = repository_path("target/previous-release/debug/hafen");
    assert!(path.exists(), "{} is missing: `make upgrade-test` builds it", path.display());
    path
}

fn manifests(dummy_count: usize) -> Manifests {
    let mut manifests = quickstart();
    let dummies = (0..dummy_count).map(|number| dummy(&format!("d{number}"), &format!("/run/d{number}"), ""));
    manifests.insert("dummies.yaml".into(), dummies.collect());
    manifests
}

fn feature_level(cluster: &Cluster) -> u64 {
    let output = cluster.hafen("n1", "upgrade --dry-run -o json");
    let view: Value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    view["featureLevel"].as_u64().expect("a number")
}

fn restart_into(cluster: &Cluster, node: &str, program: &Path) {
    let witness = cluster.other_running_node(node);
    let joins = join_count(cluster, &witness, node);
    cluster.lab.node(node).install(program);
    cluster.lab.node(node).sh("systemctl restart hafen").ok();
    cluster.lab.wait_until(WAIT_TIMEOUT, "the daemon has joined", || join_count(cluster, &witness, node) > joins);
    cluster.settle();
}

/// Runs `hafen upgrade` on a node, and restarts the daemons for which it asks.
fn upgrade_with_an_operator(cluster: &Cluster, node: &str) {
    let output_path = cluster.lab.shared().join("upgrade.txt");
    std::fs::write(&output_path, "").unwrap();
    std::thread::scope(|scope| {
        // One node is upgraded already, and an old daemon does not say that its problem is only untested fencing.
        let command = "hafen upgrade --force --settle 2s >/srv/shared/upgrade.txt 2>&1";
        let upgrade = scope.spawn(|| cluster.lab.node(node).sh_for(command, 3 * WAIT_TIMEOUT));
        let mut pending_nodes = NODES.to_vec();
        cluster.lab.wait_until(3 * WAIT_TIMEOUT, "the upgrade has ended", || {
            let output = std::fs::read_to_string(&output_path).unwrap_or_default();
            for node in pending_nodes.extract_if(.., |node| output.contains(&format!("{node}: run `systemctl"))) {
                cluster.lab.node(node).sh("systemctl restart hafen").ok();
            }
            upgrade.is_finished()
        });
        assert!(upgrade.join().unwrap().success(), "{}", std::fs::read_to_string(&output_path).unwrap());
    });
}

/// Fails if a field of the old document is missing in the new one.
fn assert_has_fields(old: &Value, new: &Value, path: &str) {
    if let (Some(old), Some(new)) = (old.get(0), new.get(0)) {
        assert_has_fields(old, new, &format!("{path}[0]"));
    }
    for (name, old_field) in old.as_object().into_iter().flatten() {
        let new_field = new.get(name).unwrap_or_else(|| panic!("{path}.{name} is gone"));
        assert_has_fields(old_field, new_field, &format!("{path}.{name}"));
    }
}

fn check_previous_command_line(cluster: &Cluster) {
    let n1 = cluster.lab.node("n1");
    let run = |program: &str, command: &str| n1.sh(&format!("cd /root/manifests && {program} {command}"));
    for command in ["status", "events -n 10000", "history", "overview", "why web", "plan .", "diff .", "validate ."] {
        let command = format!("{command} -o json");
        let (old, new) = (run("/srv/shared/hafen", &command), run("hafen", &command));
        assert_eq!(old.status, new.status, "{command}: {old:?}");
        let parse = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| panic!("{command}: {text}"));
        assert_has_fields(&parse(&old.stdout), &parse(&new.stdout), &command);
    }
    for command in [
        "events",
        "token --role viewer",
        "maintenance on --resource d0 --reason test",
        "maintenance off --resource d0",
        "cleanup d0",
    ] {
        run("/srv/shared/hafen", command).ok();
    }
}

#[test]
#[ignore = "needs the previous release: make upgrade-test"]
fn the_previous_release_is_upgraded_under_load_with_a_downgrade_and_a_power_cut() {
    let (old, new) = (previous_program(), hafen_binary().expect("it was built"));
    let cluster = Cluster::with_systemd(3, |lab| {
        lab.install(&old);
        install_hafen_units(lab);
    });
    let lab = &cluster.lab;
    std::fs::copy(&old, lab.shared().join("hafen")).unwrap();
    cluster.push_and_settle(&manifests(1));
    lab.wait_until(WAIT_TIMEOUT, "the web server answers", || cluster.serving_node().is_some());
    cluster.settle();

    let serving_node = cluster.serving_node().expect("served");
    let old_node = cluster.other_running_node(&serving_node);
    let report = cluster.probe_during(|_| {
        restart_into(&cluster, &serving_node, &new);
        cluster.push(&serving_node, &manifests(2), "").ok();
        cluster.wait_for_common_target();
        cluster.push(&old_node, &manifests(3), "").ok();
        cluster.settle();
    });
    assert!(report.is_undisturbed() && !was_fenced(&cluster, "n1"), "{report}\n{}", cluster.events("n1"));
    assert_contains(&cluster.hafen(&serving_node, "status").stdout, "version 0.");
    assert_eq!(cluster.hafen(&serving_node, "upgrade --finish").status, Some(107));

    let outage = cluster.longest_outage_during(|_| {
        lab.node(&serving_node).off();
        lab.wait_until(WAIT_TIMEOUT, "the node is back", || {
            was_fenced(&cluster, &old_node) && lab.node(&serving_node).is_up()
        });
        cluster.settle();
    });
    eprintln!("power cut in the mixed cluster: no answer for {outage:?}");

    let mut with_new_feature = manifests(3);
    edit(
        &mut with_new_feature,
        "cluster.yaml",
        "spec: {}",
        "spec: { notify: [{ command: [/bin/true], format: Json }] }",
    );
    let report = cluster.probe_during(|_| {
        lab.install(&new);
        upgrade_with_an_operator(&cluster, &old_node);
        wait_for_command(&cluster, "n1", "hafen status | grep -q 'hafen upgrade --finish'");
        if feature_level(&cluster) < NOTIFY_FEATURE_LEVEL {
            assert_refused(&cluster.push("n1", &with_new_feature, ""), &["hafen upgrade --finish"]);
        }
        cluster.push_and_settle(&manifests(4));

        NODES.iter().for_each(|node| restart_into(&cluster, node, &old));
        cluster.push_and_settle(&manifests(3));
        lab.install(&new);
        upgrade_with_an_operator(&cluster, "n1");

        cluster.hafen("n1", "upgrade --finish").ok();
        cluster.push_and_settle(&with_new_feature);
        cluster.hafen("n1", "keys --renew").ok();
    });
    assert!(report.is_undisturbed(), "{report}\n{}", cluster.events("n1"));
    assert!(!cluster.hafen("n1", "status").stdout.contains("upgrade"));
    cluster.push_and_settle(&manifests(3));
    check_previous_command_line(&cluster);
}

#[test]
#[ignore = "needs the previous release: make upgrade-test"]
fn addresses_are_taken_over_without_a_gap() {
    let cluster = Cluster::with_systemd(3, |lab| {
        lab.install(&previous_program());
        install_hafen_units(lab);
    });
    for node in cluster.lab.nodes() {
        node.sh(&format!("ip address add fd77::1{}/64 dev eth0 nodad", &node.name()[1..])).ok();
    }
    let mut manifests = quickstart();
    let mut services = String::new();
    for (number, is_stateless) in [(80, false), (81, true)] {
        let addresses = format!("address: [10.77.0.{number}/24, \"fd77::{number}/64\"]");
        let spec = format!("agent: \"ocf:heartbeat:Dummy\", nodes: [n2], {addresses}, stateless: {is_stateless}");
        services += &document("Resource", &format!("app{number}"), &spec);
    }
    manifests.insert("web.yaml".into(), services);
    cluster.push_and_settle(&manifests);
    let node = cluster.lab.node("n2");
    let has_all_addresses = r"[ $(ip address | grep -cE '[.:]8[01]/') = 4 ]";
    wait_for_command(&cluster, "n2", has_all_addresses);
    node.sh("setsid ip monitor address >/run/changes 2>&1 &").ok();

    for name in NODES {
        restart_into(&cluster, name, &hafen_binary().expect("it was built"));
    }
    cluster.hafen("n1", "upgrade --finish").ok();
    wait_for_command(&cluster, "n2", "ip route get fd77::1 | grep -qF 'src fd77::12 '");
    let changes = node.sh("cat /run/changes").ok();
    assert!(changes.contains("10.77.0.81/24") && !changes.contains("Deleted"), "{changes}");
    node.sh(has_all_addresses).ok();

    cluster.hafen("n1", "drain n2 --force").ok();
    node.sh("! ip address | grep -E '[.:]8[01]/'").ok();
    assert_contains(&node.sh("ip -6 route").ok(), "fd77::/64 dev eth0");
}

#[test]
#[ignore = "needs the previous release: make upgrade-test"]
fn a_deployed_revision_that_a_new_check_refuses_keeps_running() {
    let cluster = Cluster::with_systemd(3, |lab| {
        lab.install(&previous_program());
        install_hafen_units(lab);
    });
    let mut with_copy = manifests(1);
    with_copy.insert("other.yaml".into(), dummy("copy", "/run/d0", ""));
    with_copy.insert("together.yaml".into(), document("Group", "both", "members: [d0, copy]"));
    cluster.push_and_settle(&with_copy);
    let stop_count = event_count(&cluster, "n1", "Stopped");
    for node in NODES {
        restart_into(&cluster, node, &hafen_binary().expect("it was built"));
    }
    cluster.hafen("n1", "upgrade --finish").ok();
    wait_for_command(&cluster, "n1", "{ hafen status; :; } | grep -q 'other.yaml:.*`d0` and `copy`'");
    assert_eq!(event_count(&cluster, "n1", "Stopped"), stop_count, "{}", cluster.events("n1"));
    with_copy.insert("more.yaml".into(), dummy("more", "/run/more", ""));
    assert_refused(&cluster.push("n1", &with_copy, ""), &["HA0613"]);
    edit(&mut with_copy, "other.yaml", "/run/d0", "/run/copy");
    cluster.push_and_settle(&with_copy);
    wait_for_command(&cluster, "n1", "! { hafen status; :; } | grep -q HA0613");
}

#[test]
#[ignore = "needs the previous release: make upgrade-test"]
fn databases_keep_running_through_an_upgrade_and_a_downgrade() {
    let (old, new) = (previous_program(), hafen_binary().expect("it was built"));
    let cluster = Cluster::with_systemd(3, |lab| {
        lab.install(&old);
        install_hafen_units(lab);
    });
    let database = Database::generate_in(cluster, "postgresql", "n1,n2");
    let (cluster, writers) = (&database.cluster, [database.deploy(), database.deploy_mariadb_beside()]);
    let install = |nodes: &[&str], program: &Path| {
        let print_servers = "head -qn1 /var/lib/postgresql/app/postmaster.pid /run/mysqld/mariadb-other.pid";
        let servers = || ["n1", "n2"].map(|node| cluster.lab.node(node).sh(print_servers).ok());
        let previous_servers = servers();
        for node in nodes {
            restart_into(cluster, node, program);
        }
        database.settle();
        assert_eq!(servers(), previous_servers);
    };
    let move_both = |node: &str| {
        database.sh(&format!("hafen move app-replicas --to {node} && hafen move other-replicas --to {node}")).ok();
        database.settle();
        for writer in &writers {
            writer.wait_for_writes();
            assert_eq!(writer.lost_rows(), 0);
        }
    };
    install(&["n1"], &new);
    move_both("n2");
    move_both("n1");
    // From here on, n1 has supervisors of the new release.
    database.restart_replica("n2");
    database.settle();
    database.restart_replica("n1");
    database.settle();
    install(&["n1"], &old);
    move_both("n1");
    install(&NODES, &new);
    cluster.hafen("n1", "upgrade --finish").ok();
    install(&[], &new);
    move_both("n2");
    assert_eq!(database.event_count(" Failed "), 0);
}
