//! PAF decides from its notifications whether an operation is a switchover, a recovery or a failover.

use super::{Database, round_count};
use hafen_harness::checks::{wait_for_command, was_fenced};
use hafen_harness::cluster::{Cluster, DAEMON_COMMAND};
use hafen_harness::paths::repository_path;
use std::process::Command;

fn deploy() -> Database {
    let cluster = Cluster::new(3);
    let paths = [repository_path("target/paf-lab/usr/lib/ocf"), cluster.lab.shared().join("paf")];
    assert!(Command::new("cp").arg("-r").args(paths).status().expect("cp runs").success());
    Database::deploy(cluster, "paf", 3, 1)
}

fn primary_and_standby(database: &Database) -> (String, String) {
    let primary = database.settle().remove(0);
    let standby = database.cluster.other_running_node(&primary);
    (primary, standby)
}

#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn switchovers_and_power_cuts() {
    let database = &mut deploy();
    for _ in 0..round_count() {
        let (primary, standby) = primary_and_standby(database);
        let writer = database.start_writer(&primary);
        database.run(&primary, &format!("hafen move copies --to {standby} && kill {writer}")).ok();
        assert_eq!(database.settle(), [standby]);
    }
    let events = database.cluster.events("n3");
    assert!(!events.contains("failed"), "{events}");
    database.cut_power_of_primaries();
}

/// PAF can demote or stop a crashed server only after a notification has let it recover.
#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn crashed_servers_recover_in_place() {
    let database = &mut deploy();
    let (primary, standby) = primary_and_standby(database);
    for node in [&standby, &primary] {
        database.run(node, "crash").ok();
        wait_for_command(&database.cluster, node, &format!("hafen events | grep 'monitor of db.* on {node} failed'"));
        assert_eq!(database.settle()[0], primary);
    }
    assert!(!was_fenced(&database.cluster, &primary));
    cut_power_of_a_standby(database);
}

/// Neither standby gets the last write, so only the check of a switchover can save it.
#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn a_standby_that_is_behind_does_not_take_over() {
    let database = &deploy();
    let (primary, standby) = primary_and_standby(database);
    let rule = "ipproto tcp sport 5432 blackhole";
    database.run(&primary, &format!("ip rule add {rule} && write_locally 1")).ok();
    database.run(&primary, &format!("hafen move copies --to {standby} --no-wait")).ok();
    wait_for_command(&database.cluster, &primary, "hafen events | grep 'Switchover has been canceled'");
    database.run(&primary, "until [ $(hafen events -n 1000 | grep -c 'was promoted') = 2 ]; do sleep 1; done").ok();
    database.run(&primary, &format!("ip rule del {rule}; hafen move copies --clear; hafen cleanup db")).ok();
    assert_eq!(database.settle(), [primary]);
}

fn cut_power_of_a_standby(database: &mut Database) {
    let (primary, standby) = primary_and_standby(database);
    database.queried_node.clone_from(&primary);
    database.cluster.lab.node(&standby).off();
    wait_for_command(&database.cluster, &primary, "hafen events | grep 'confirmed off'");
    assert_eq!(database.settle(), [primary]);
}

#[test]
#[ignore = "takes minutes: make db-agent-test"]
fn power_cuts_while_nobody_copies_the_data_of_a_primary() {
    let database = &mut deploy();
    let (primary, standby) = primary_and_standby(database);
    database.run(&primary, "touch /srv/shared/unattended; write_locally 1").ok();
    for is_on in [false, true] {
        database.cluster.lab.nodes().iter().for_each(|node| node.set_power(is_on));
    }
    wait_for_command(&database.cluster, &standby, "hafen events | grep 'found as a failed primary'");
    assert_eq!(database.settle()[0], primary);

    let demotion_count = database.cluster.events(&standby).matches("was demoted").count();
    database.cluster.lab.node(&primary).set_daemon_command("true");
    database.cluster.lab.node(&primary).off();
    wait_for_command(&database.cluster, &standby, &format!("hafen events | grep 'was promoted' | grep -v {primary}"));
    database.cluster.lab.node(&primary).set_daemon_command(DAEMON_COMMAND);
    database.cluster.lab.node(&primary).start_daemon();
    wait_for_command(&database.cluster, &standby, &format!("hafen events | grep 'stop of db.* on {primary} failed'"));
    for _ in 0..10 {
        let successor = database.cluster.node_running(&standby, "primary").expect("the address stays");
        let writer = database.start_writer(&successor);
        database.run(&successor, &format!("kill {writer}")).ok();
    }
    assert_eq!(database.cluster.events(&standby).matches("was demoted").count(), demotion_count);
}
