//! Follows the procedures of the manual, as they are printed.

use hafen_harness::checks::{assert_contains, assert_refused, wait_for_membership};
use hafen_harness::databases::{Database, Fault, ReplicatedDatabase, STEP_TIMEOUT};
use hafen_harness::lab::{Node, PduMode};
use hafen_harness::units::write_file;
use std::time::{Duration, Instant};

const DATABASES: &str = include_str!("../../../../docs/databases.md");
const UPGRADES: &str = include_str!("../../../../docs/database-upgrades.md");

/// The code blocks from this heading on.
fn code_blocks(page: &str, heading: &str) -> Vec<String> {
    let (_, section) = page.split_once(heading).unwrap();
    let blocks = section.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
    blocks.map(|block| block.replace("orders", "app").replace("/srv/backup", "/srv/shared/backup")).collect()
}

/// Runs lines of the form `NODE# COMMAND`.
fn follow_manual(database: &Database, lines: &str) {
    for (node, command) in lines.lines().map(|line| line.split_once("# ").unwrap()) {
        database.lab().node(node).sh_for(command, STEP_TIMEOUT).ok();
    }
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_backup_from_before_a_failover_is_restored_with_the_rows_after_it() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    let steps = code_blocks(DATABASES, "## Backups");
    database.sh("install -d -o postgres /srv/shared/backup").ok();
    database.write_file("app/backup.yaml", &steps[0]);
    database.add_settings(&steps[1]);
    let writer = database.deploy();
    follow_manual(&database, &steps[2]);
    Fault::PrimaryPowerCut.run(&database, &writer, STEP_TIMEOUT).unwrap();
    assert_eq!(database.settle(), "n2");

    database
        .sql(
            "n2",
            "\\c shop\nBEGIN; LOCK orders; SELECT pg_create_restore_point('before-upgrade'); DROP TABLE orders; COMMIT",
        )
        .ok();
    follow_manual(&database, &steps[3]);
    writer.wait_for_writes();
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    assert_eq!(writer.lost_rows(), 0);
    assert_contains(&database.sh("ls /var/lib/postgresql").ok(), "app.before-");
}

/// The lab reaches no mirror, so this replaces the program of the server as a package would.
const APT_GET: &str = "#!/bin/sh
for program in /usr/lib/postgresql/*/bin/postgres; do cp -p $program $program.new && mv $program.new $program; done";

#[test]
#[ignore = "takes minutes: make db-test"]
fn a_minor_upgrade_has_one_switchover() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    // A cluster with untested fencing is not healthy.
    database.sh("git add cluster.yaml && git commit -qm cluster && git push cluster main").ok();
    for (node, other_node) in [("n1", "n2"), ("n2", "n1"), ("n3", "n1")] {
        let run = |command: &str| database.lab().node(other_node).sh_for(command, STEP_TIMEOUT).ok();
        run(&format!("hafen drain {node} --reason test && hafen fence test {node} --yes"));
        database.lab().node(node).on();
        wait_for_membership(&database.cluster, other_node, node, "Online");
        run(&format!("hafen undrain {node}"));
        write_file(database.lab().node(node), "/usr/local/bin/apt-get", APT_GET);
        database.lab().node(node).sh("chmod +x /usr/local/bin/apt-get").ok();
    }
    let writer = database.deploy();
    database.settle();
    let started_at = Instant::now();
    follow_manual(&database, &code_blocks(UPGRADES, "## A minor version")[0]);
    assert!(writer.longest_outage_since(started_at) < Duration::from_secs(10));
    assert_eq!(database.event_count("was promoted on"), 2);
    for node in ["n1", "n2"] {
        let program =
            database.lab().node(node).sh("readlink /proc/$(head -1 /var/lib/postgresql/app/postmaster.pid)/exe");
        assert!(program.ok().ends_with("/postgres"));
    }
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "needs PostgreSQL 15 and 17: make distro-test"]
fn on_debian_13_a_major_upgrade_keeps_the_rows() {
    let database = Database::generate("postgresql", 3, "n1,n2");
    let nodes = ["n1", "n2"].map(|name| database.lab().node(name));
    for node in nodes {
        node.sh("mount -t tmpfs hidden /usr/lib/postgresql/17").ok();
    }
    let writer = database.deploy();
    for node in nodes {
        node.sh("umount /usr/lib/postgresql/17").ok();
    }
    let versions = || ["n1", "n2"].map(|node| database.sql(node, "SHOW server_version").ok()[..2].to_owned());
    database.settle();
    assert_eq!(versions(), ["15", "15"]);
    assert_refused(&nodes[0].sh("postgresql-app upgrade 17 2>&1"), &["hafen stop"]);

    follow_manual(&database, &code_blocks(UPGRADES, "## A major version")[0]);
    Fault::Switchover.run(&database, &writer, STEP_TIMEOUT).unwrap();
    database.settle();
    assert_eq!(versions(), ["17", "17"]);
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "takes minutes: make db-test"]
fn galera_starts_without_a_node_that_never_returns() {
    let database = Database::generate("galera", 3, "n1,n2,n3");
    let (lab, writer) = (database.lab(), database.deploy());
    lab.set_pdu("pdu-a", PduMode::Fails);
    // All three stand still at once, so that none of them knows itself to be the last.
    lab.nodes().iter().for_each(Node::freeze);
    lab.nodes().iter().for_each(Node::off);
    for node in ["n1", "n2"] {
        lab.node(node).on();
    }
    database.wait_for_status("hafen fence confirm n3");

    let steps = code_blocks(UPGRADES, "## A Galera");
    // There is no terminal to answer the question.
    follow_manual(&database, &steps[0].replace("confirm", "confirm --yes"));
    assert!(!writer.writes_within(Duration::from_secs(5)));
    let mut manifest = database.sh("cat app/app.yaml").ok();
    for change in Vec::from_iter(steps[1].lines()).chunks(2) {
        assert_contains(&manifest, &change[0][1..]);
        manifest = manifest.replace(&change[0][1..], &change[1][1..]);
    }
    database.write_file("app/app.yaml", &manifest);
    database.try_push().ok();
    follow_manual(&database, &steps[2].replace("stock", "app"));
    writer.wait_for_writes();
    assert_eq!(writer.lost_rows(), 0);
}
