//! Follows docs/cut-over.md with a real Pacemaker, while a client writes to PostgreSQL.

use hafen_harness::checks::{assert_contains, assert_refused, holds_vip, wait_for_command, was_fenced};
use hafen_harness::cluster::{Cluster, VIP};
use hafen_harness::databases::Writer;
use hafen_harness::loop_device::LoopDevice;
use hafen_harness::units::install_hafen_units;
use std::time::Duration;

const PAGE: &str = include_str!("../../../../docs/cut-over.md");
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

const CREATE_DATABASE: &str = r#"set -e; cd /; bin=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1)
    mkfs.ext4 -q /dev/shared; mount -m /dev/shared /srv/db; chown postgres /srv/db
    runuser -u postgres -- $bin/initdb --no-sync --wal-segsize=1 /srv/db/data
    echo "listen_addresses = '*'" >>/srv/db/data/postgresql.conf
    echo 'host all all all trust' >>/srv/db/data/pg_hba.conf
    sql() { runuser -u postgres -- $bin/postgres --single -D /srv/db/data $1; }
    printf '%s\n' 'CREATE USER shop SUPERUSER' 'CREATE DATABASE shop' | sql postgres
    echo 'CREATE TABLE orders (id bigint)' | sql shop
    umount /srv/db
    /opt/lab/pacemaker.sh configure-db $bin; crm_resource --wait"#;

/// Only the addresses are missing from the import.
const IMPORT: &str = r#"set -e; mkdir -p /root/manifests; cd /root/manifests
    cibadmin --query | hafen import pacemaker - --out .
    perl -0pi -e 's/name: "?n(\d)\W*spec:\n/$&  addresses: [10.77.0.1$1, 10.78.0.1$1]\n/g' *.yaml
    git init -q -b main; git add .; git -c user.name=ada -c user.email=ada@example.org commit -qm Import"#;

fn follow_section(cluster: &Cluster, title: &str) {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(title)).expect("the page has the section");
    for (prompt, command) in section.lines().filter_map(|line| line.trim().split_once("# ")) {
        let nodes = if prompt == "all" { cluster.lab.nodes() } else { vec![cluster.lab.node(prompt)] };
        for node in nodes {
            let output = node.sh_for(&format!("cd /root/manifests; exec 2>&1; {command}"), STEP_TIMEOUT).ok();
            eprintln!("{}# {command}\n{output}", node.name());
        }
    }
}

/// The client opens a new connection after any error, so the same sessions mean that no request has failed.
fn server_and_sessions(cluster: &Cluster) -> String {
    let query = "SELECT pg_postmaster_start_time(), pid FROM pg_stat_activity WHERE usename = 'shop' ORDER BY pid";
    cluster.lab.client_sh(&format!("psql -h {VIP} -U postgres -Atc \"{query}\"")).ok()
}

fn hafen_yields_to_pacemaker(cluster: &Cluster) {
    for node in cluster.lab.nodes() {
        node.sh("systemctl start --no-block hafen").ok();
    }
    wait_for_command(cluster, "n1", "hafen status | grep 'Pacemaker on n. manages it too'");
    wait_for_command(cluster, "n1", "hafen maintenance off");
    assert_contains(&cluster.hafen("n1", "maintenance off --resource db 2>&1").stdout, "Pacemaker manages resource db");
}

fn cut_over(node_count: usize) {
    let cluster = Cluster::with_systemd(node_count, install_hafen_units);
    let (lab, n1) = (&cluster.lab, cluster.lab.node("n1"));
    let disk = LoopDevice::with_size(lab, "disk", 128);
    for node in lab.nodes() {
        disk.attach(lab, node.name());
        node.sh("/opt/lab/pacemaker.sh start-units").ok();
    }
    lab.wait_until(STEP_TIMEOUT, "Pacemaker runs", || n1.sh("/opt/lab/pacemaker.sh rests").success());
    n1.sh_for(CREATE_DATABASE, STEP_TIMEOUT).ok();
    let writer = Writer::start(lab, "postgresql", VIP);
    let sessions = server_and_sessions(&cluster);
    let address_observer = lab.watch_vip(VIP);

    n1.sh(IMPORT).ok();
    assert_refused(
        &n1.sh("git -C /root/manifests push /var/lib/hafen/repo.git main 2>&1"),
        &["Pacemaker on n1 manages"],
    );
    follow_section(&cluster, "From Pacemaker to hafen");
    follow_section(&cluster, "Back to Pacemaker");
    hafen_yields_to_pacemaker(&cluster);
    follow_section(&cluster, "From Pacemaker to hafen");
    wait_for_command(&cluster, "n1", "! hafen status | grep maintenance");
    cluster.settle();

    writer.wait_for_writes();
    assert_eq!(server_and_sessions(&cluster), sessions);
    let holders = address_observer.finish().holders;
    assert_eq!(holders.iter().skip_while(|nodes| nodes.is_empty()).count(), 1, "{holders:?}");
    assert!(!was_fenced(&cluster, "n1"));

    lab.nodes().into_iter().find(|node| holds_vip(&cluster, node.name())).expect("a node has the address").off();
    writer.wait_for_writes();
    assert_eq!(writer.lost_rows(), 0);
}

#[test]
#[ignore = "needs Pacemaker: make cut-over-test"]
fn two_nodes() {
    cut_over(2);
}

#[test]
#[ignore = "needs Pacemaker: make cut-over-test"]
fn three_nodes() {
    cut_over(3);
}
