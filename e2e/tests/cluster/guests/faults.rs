//! Tests live migrations of guests under faults. These tests are slow, so only `make guest-test` runs them.

use hafen_harness::checks::{assert_contains, event_count, wait_for_command};
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::guests::{Hosts, guest_without_disk_lock, virsh_migrate_command};
use hafen_harness::lab::Link;
use hafen_harness::manifests::document;
use hafen_harness::paths::repository_path;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

/// At this rate, migrating the memory of a test guest takes some seconds.
const SLOW_KBIT: u32 = 4_000;
const INCOMING_MIGRATION_CHECK: &str =
    "ss -Htn state established '( sport >= 49152 and sport <= 49215 and dst 10.78.0.0/24 )' | grep -v ':7443'";

/// Runs a migration that must fail: the destination's libvirtd receives the whole guest, but its reply is lost, as with
/// a wrong MTU. Returns the output of `command`.
fn migrate_with_lost_reply(hosts: &Hosts, command: &str) -> String {
    let lab = &hosts.cluster.lab;
    ["n1", "n2"].iter().for_each(|node| lab.set_rate(node, Link::Eth1, Some(SLOW_KBIT)));
    let output_text = std::thread::scope(|scope| {
        let migration_thread = scope.spawn(|| hosts.sh("n1", &format!("! {{ {command}; }}")));
        wait_for_command(&hosts.cluster, "n2", INCOMING_MIGRATION_CHECK);
        hosts.sh("n2", "nft 'add table ip lab; add chain ip lab out { type filter hook output priority 0; }; add rule ip lab out tcp sport 16509 meta length > 200 drop'");
        migration_thread.join().expect("the move fails")
    });
    hosts.sh("n2", "nft delete table ip lab");
    output_text
}

#[test]
#[ignore = "make guest-test"]
fn lost_answers_start_two_copies_with_virsh_and_never_with_hafen() {
    let mut hosts = Hosts::new("");
    let shop_document = guest_without_disk_lock(&mut hosts, "shop");
    hosts.deploy("shop.yaml", &shop_document);
    let boot = hosts.wait_for_boot_id("shop");
    for _ in 0..4 {
        assert_contains(
            &migrate_with_lost_reply(&hosts, "hafen cleanup shop && hafen move shop --to n2"),
            "was not moved",
        );
        assert_eq!(
            (hosts.wait_for_host("shop"), hosts.wait_for_boot_id("shop"), hosts.power_off_request_count()),
            ("n1".into(), boot, 0)
        );
    }
    migrate_with_lost_reply(&hosts, &virsh_migrate_command("shop", "n2"));
    hosts.cluster.lab.wait_until(WAIT_TIMEOUT, "both copies write", || hosts.read_disk("shop").1);
    hosts.sh("n1", "hafen cleanup shop");
    hosts.cluster.lab.wait_until(WAIT_TIMEOUT, "one copy is killed", || hosts.hosts_running("shop") == ["n1"]);
    assert_contains(&hosts.cluster.events("n1"), "both may have written");
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
enum MigrationStep {
    Prepare,
    Begin,
    Transfer,
    End,
    Resume,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MigrationSide {
    Source,
    Target,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MigrationFault {
    Daemon(MigrationSide),
    Libvirt(MigrationSide),
    LibvirtHangs(MigrationSide),
    Power(MigrationSide),
    BothHosts,
    Link,
}

impl MigrationFault {
    /// Whether the guest's memory is lost with the host that has it.
    fn reboots_guest(self, step: MigrationStep) -> bool {
        match self {
            Self::BothHosts => true,
            Self::Power(MigrationSide::Source) => step < MigrationStep::Resume,
            Self::Power(MigrationSide::Target) => step >= MigrationStep::End,
            Self::Daemon(_) | Self::Libvirt(_) | Self::LibvirtHangs(_) | Self::Link => false,
        }
    }
}

fn inject_fault_into_migration(hosts: &Hosts, step: MigrationStep, fault: MigrationFault) {
    let cluster = &hosts.cluster;
    let lab = &hosts.cluster.lab;
    let source = hosts.wait_for_host("shop");
    let boot = hosts.wait_for_boot_id("shop");
    let power_off_count = hosts.power_off_request_count();
    let target = cluster.other_running_node(&source);
    let node_at = |end| if end == MigrationSide::Source { source.as_str() } else { target.as_str() };
    let (paused_node, pause_point) = match step {
        MigrationStep::Prepare => (&target, "before uri"),
        MigrationStep::Begin => (&source, "before migrate"),
        MigrationStep::Transfer => (&target, "never"),
        MigrationStep::End => (&source, "after migrate"),
        MigrationStep::Resume => (&target, "before resume"),
    };
    [&source, &target]
        .iter()
        .for_each(|node| lab.set_rate(node, Link::Eth1, (step == MigrationStep::Transfer).then_some(SLOW_KBIT)));
    hosts.sh(
        paused_node,
        &format!(
            "rm -f /run/held; echo {pause_point} >/run/hold; hafen cleanup shop; hafen move shop --to {target} --no-wait"
        ),
    );
    wait_for_command(
        cluster,
        paused_node,
        if step == MigrationStep::Transfer { INCOMING_MIGRATION_CHECK } else { "test -e /run/held" },
    );
    match fault {
        MigrationFault::Daemon(end) => lab.node(node_at(end)).kill_daemon(),
        MigrationFault::Libvirt(end) => hosts.kill_libvirt(node_at(end)),
        MigrationFault::LibvirtHangs(end) => _ = hosts.sh(node_at(end), "kill -STOP $(cat /run/libvirtd.pid)"),
        MigrationFault::Power(end) => lab.node(node_at(end)).off(),
        MigrationFault::BothHosts => [&source, &target].iter().for_each(|node| lab.node(node).off()),
        MigrationFault::Link => lab.cut_link(&source, &target, Link::Eth1),
    }
    if lab.node(paused_node).is_up() {
        hosts.sh(paused_node, "rm -f /run/hold");
    }
    // If the fault causes silence instead of an error, wait longer than hafen and libvirt wait for an answer.
    let is_silent = matches!(fault, MigrationFault::Link | MigrationFault::LibvirtHangs(_));
    std::thread::sleep(Duration::from_millis(if is_silent { 12_000 } else { 500 }));
    match fault {
        MigrationFault::Daemon(end) => lab.node(node_at(end)).start_daemon(),
        MigrationFault::Libvirt(end) => hosts.start_libvirt(node_at(end)),
        MigrationFault::LibvirtHangs(end) => _ = hosts.sh(node_at(end), "kill -CONT $(cat /run/libvirtd.pid)"),
        // Fencing switches the host on again.
        MigrationFault::Power(_) => {}
        MigrationFault::BothHosts => [&source, &target].iter().for_each(|node| lab.node(node).on()),
        MigrationFault::Link => lab.heal(),
    }
    let has_rebooted = hosts.wait_for_boot_id("shop") != boot;
    let host = hosts.wait_for_host("shop");
    eprintln!("{step:?}, {fault:?}: from {source} to {target}; it runs on {host}, rebooted: {has_rebooted}");
    assert_eq!(
        (has_rebooted, hosts.wait_for_boot_id("shop") != boot),
        (fault.reboots_guest(step), fault.reboots_guest(step)),
        "{step:?}, {fault:?}"
    );
    assert!(
        matches!(fault, MigrationFault::Power(_) | MigrationFault::BothHosts)
            || hosts.power_off_request_count() == power_off_count,
        "a host was fenced"
    );
    lab.nodes().into_iter().filter(|node| !node.is_on()).for_each(|node| node.on());
    lab.wait_until(WAIT_TIMEOUT, "all are back", || cluster.online_nodes(&host).len() == 3);
    ["n1", "n2", "n3"].iter().for_each(|node| wait_for_command(cluster, node, "virsh list"));
}

#[test]
#[ignore = "make guest-test"]
fn each_step_of_a_move_is_cut() {
    // A daemon that is back within this time is not fenced.
    let mut hosts = Hosts::new(", detection: { heartbeat: 100ms, suspectAfter: 3s }");
    ["n1", "n2", "n3"].iter().for_each(|node| _ = hosts.sh(node, "cp /srv/shared/virsh /usr/local/bin/"));
    let shop_document = guest_without_disk_lock(&mut hosts, "shop");
    hosts.deploy("shop.yaml", &shop_document);
    let faults_per_side = [MigrationSide::Source, MigrationSide::Target].map(|end| {
        [
            MigrationFault::LibvirtHangs(end),
            MigrationFault::Daemon(end),
            MigrationFault::Libvirt(end),
            MigrationFault::Power(end),
        ]
    });
    for fault in faults_per_side.concat().into_iter().chain([MigrationFault::BothHosts, MigrationFault::Link]) {
        for step in [
            MigrationStep::Prepare,
            MigrationStep::Begin,
            MigrationStep::Transfer,
            MigrationStep::End,
            MigrationStep::Resume,
        ] {
            inject_fault_into_migration(&hosts, step, fault);
        }
    }
}

#[test]
#[ignore = "make guest-test"]
fn a_client_keeps_its_connection_over_twenty_moves() {
    let mut hosts = Hosts::new(", detection: { heartbeat: 200ms, suspectAfter: 5s }");
    let script = repository_path("e2e/tests/cluster/guests/linux.sh");
    assert!(
        std::process::Command::new(script)
            .arg(hosts.cluster.lab.shared())
            .status()
            .is_ok_and(|status| status.success())
    );
    for node in hosts.cluster.lab.nodes() {
        let address = node.address(Link::Eth0);
        node.sh(&format!(
            "ip link set eth0 master br0 && ip address flush eth0 && ip address add {address}/24 dev br0"
        ))
        .ok();
    }
    hosts.manifests.insert("echo.xml.j2".into(), include_str!("linux.xml.j2").into());
    hosts.deploy("echo.yaml", &document("VirtualMachine", "echo", "memory: 128MiB, domain: echo.xml.j2"));
    let lab = &hosts.cluster.lab;
    let mut connection = None;
    lab.wait_until(2 * WAIT_TIMEOUT, "the guest echoes", || {
        connection = lab.client_connect_to("10.77.0.150:7").ok();
        connection.is_some()
    });
    let mut connection = connection.expect("it was made");
    connection.set_read_timeout(Some(WAIT_TIMEOUT)).expect("it is a socket");
    let longest_wait = std::thread::scope(|scope| {
        let migration_thread = scope.spawn(|| {
            for _ in 0..20 {
                let destination_node = hosts.cluster.other_running_node(&hosts.wait_for_host("echo"));
                hosts.sh("n3", &format!("hafen move echo --to {destination_node}"));
            }
        });
        let mut longest_wait = Duration::ZERO;
        for number in (0_u32..).take_while(|_| !migration_thread.is_finished()) {
            let started_at = Instant::now();
            let mut answer = [0; 4];
            connection
                .write_all(&number.to_le_bytes())
                .and_then(|()| connection.read_exact(&mut answer))
                .expect("it echoes");
            assert_eq!(answer, number.to_le_bytes());
            longest_wait = longest_wait.max(started_at.elapsed());
            std::thread::sleep(Duration::from_millis(10));
        }
        longest_wait
    });
    eprintln!("twenty moves: the longest wait for an echo was {longest_wait:?}");
    for kind in ["Failed", "FenceFailed"] {
        assert_eq!(event_count(&hosts.cluster, "n1", kind), 0, "{}", hosts.cluster.events("n1"));
    }
}
