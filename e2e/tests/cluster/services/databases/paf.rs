//! PAF decides from its notifications whether an operation is a switchover, a recovery or a failover.

use super::{Database, round_count};
use hafen_harness::checks::wait_for_command;
use hafen_harness::cluster::Cluster;
use hafen_harness::paths::repository_path;
use std::process::Command;

pub(super) fn deploy() -> Database {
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

pub(super) fn switch_over(database: &mut Database) {
    for _ in 0..round_count() {
        let (primary, standby) = primary_and_standby(database);
        let writer = database.start_writer(&primary);
        database.run(&primary, &format!("hafen move copies --to {standby} && kill {writer}")).ok();
        assert_eq!(database.settle(), [standby]);
    }
    let events = database.cluster.events("n3");
    assert!(!events.contains("failed"), "{events}");
}

/// PAF can demote or stop a crashed server only after a notification has let it recover.
pub(super) fn crash_servers(database: &Database) {
    let (primary, standby) = primary_and_standby(database);
    for node in [&standby, &primary] {
        database.run(node, "crash").ok();
        wait_for_command(&database.cluster, node, &format!("hafen events | grep 'monitor of db.* on {node} failed'"));
        assert_eq!(database.settle()[0], primary);
    }
}

/// Neither standby gets the last write, so only the check of a switchover can save it.
pub(super) fn switch_over_to_a_standby_that_is_behind(database: &mut Database) {
    let (primary, standby) = primary_and_standby(database);
    let rule = "ipproto tcp sport 5432 blackhole";
    database.run(&primary, &format!("ip rule add {rule} && write_locally 1")).ok();
    database.run(&primary, &format!("hafen move copies --to {standby} --no-wait")).ok();
    wait_for_command(&database.cluster, &primary, "hafen events | grep 'Switchover has been canceled'");
    database.run(&primary, &format!("ip rule del {rule}")).ok();
    database.settle();
    database.run(&primary, "hafen move copies --clear; hafen cleanup db").ok();
}

pub(super) fn cut_power_of_a_standby(database: &mut Database) {
    let (primary, standby) = primary_and_standby(database);
    database.queried_node.clone_from(&primary);
    database.cluster.lab.node(&standby).off();
    wait_for_command(&database.cluster, &primary, "hafen events | grep Fenced");
    assert_eq!(database.settle(), [primary]);
}
