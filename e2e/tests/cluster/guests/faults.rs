//! What takes too long for every run: `make guest-test`.

use hafen_harness::checks::{has, until};
use hafen_harness::cluster::SOON;
use hafen_harness::guests::{Hosts, by_hand, unlocked};
use hafen_harness::lab::Link;
use hafen_harness::manifests::document;
use hafen_harness::paths::repository_path;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

/// With this rate the memory of the writer takes some seconds.
const SLOW_KBIT: u32 = 4_000;
const IS_ARRIVING: &str =
    "ss -Htn state established '( sport >= 49152 and sport <= 49215 and dst 10.78.0.0/24 )' | grep -v ':7443'";

/// The target's libvirtd has the whole guest, and its answer is lost, as with a wrong MTU.
fn loses_the_answer(hosts: &Hosts, command: &str) -> String {
    let lab = &hosts.cluster.lab;
    ["n1", "n2"].iter().for_each(|node| lab.set_rate(node, Link::Eth1, Some(SLOW_KBIT)));
    let said = std::thread::scope(|scope| {
        let moving = scope.spawn(|| hosts.sh("n1", &format!("! {{ {command}; }}")));
        until(&hosts.cluster, "n2", IS_ARRIVING);
        hosts.sh("n2", "nft 'add table ip lab; add chain ip lab out { type filter hook output priority 0; }; add rule ip lab out tcp sport 16509 meta length > 200 drop'");
        moving.join().expect("the move fails")
    });
    hosts.sh("n2", "nft delete table ip lab");
    said
}

#[test]
#[ignore = "make guest-test"]
fn lost_answers_start_two_copies_with_virsh_and_never_with_hafen() {
    let mut hosts = Hosts::new("");
    let shop = unlocked(&mut hosts, "shop");
    hosts.deploy("shop.yaml", &shop);
    let boot = hosts.boot_of("shop");
    for _ in 0..4 {
        has(&loses_the_answer(&hosts, "hafen cleanup shop && hafen move shop --to n2"), "was not moved");
        assert_eq!((hosts.host_of("shop"), hosts.boot_of("shop"), hosts.fenced()), ("n1".into(), boot, 0));
    }
    loses_the_answer(&hosts, &by_hand("shop", "n2"));
    hosts.cluster.lab.wait_until(SOON, "both copies write", || hosts.read("shop").1);
    hosts.sh("n1", "hafen cleanup shop");
    hosts.cluster.lab.wait_until(SOON, "one copy is killed", || hosts.hosts_of("shop") == ["n1"]);
    has(&hosts.cluster.events("n1"), "both may have written");
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
enum Step {
    Prepare,
    Begin,
    Transfer,
    End,
    Resume,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Source,
    Target,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cut {
    Daemon(End),
    Libvirt(End),
    LibvirtHangs(End),
    Power(End),
    BothHosts,
    Link,
}

impl Cut {
    /// Whether the guest's memory is lost with the host that has it.
    fn reboots(self, step: Step) -> bool {
        match self {
            Self::BothHosts => true,
            Self::Power(End::Source) => step < Step::Resume,
            Self::Power(End::Target) => step >= Step::End,
            Self::Daemon(_) | Self::Libvirt(_) | Self::LibvirtHangs(_) | Self::Link => false,
        }
    }
}

fn cut_a_move(hosts: &Hosts, step: Step, cut: Cut) {
    let (cluster, lab) = (&hosts.cluster, &hosts.cluster.lab);
    let (source, boot, fenced) = (hosts.host_of("shop"), hosts.boot_of("shop"), hosts.fenced());
    let target = cluster.other_than(&source);
    let at = |end| if end == End::Source { source.as_str() } else { target.as_str() };
    let (holder, hold) = match step {
        Step::Prepare => (&target, "before uri"),
        Step::Begin => (&source, "before migrate"),
        Step::Transfer => (&target, "never"),
        Step::End => (&source, "after migrate"),
        Step::Resume => (&target, "before resume"),
    };
    [&source, &target]
        .iter()
        .for_each(|node| lab.set_rate(node, Link::Eth1, (step == Step::Transfer).then_some(SLOW_KBIT)));
    hosts.sh(
        holder,
        &format!(
            "rm -f /run/held; echo {hold} >/run/hold; hafen cleanup shop; hafen move shop --to {target} --no-wait"
        ),
    );
    until(cluster, holder, if step == Step::Transfer { IS_ARRIVING } else { "test -e /run/held" });
    match cut {
        Cut::Daemon(end) => lab.node(at(end)).kill_daemon(),
        Cut::Libvirt(end) => hosts.kill_libvirt(at(end)),
        Cut::LibvirtHangs(end) => _ = hosts.sh(at(end), "kill -STOP $(cat /run/libvirtd.pid)"),
        Cut::Power(end) => lab.node(at(end)).off(),
        Cut::BothHosts => [&source, &target].iter().for_each(|node| lab.node(node).off()),
        Cut::Link => lab.cut_link(&source, &target, Link::Eth1),
    }
    if lab.node(holder).is_up() {
        hosts.sh(holder, "rm -f /run/hold");
    }
    // Longer than hafen and libvirt wait for an answer.
    let is_silent = matches!(cut, Cut::Link | Cut::LibvirtHangs(_));
    std::thread::sleep(Duration::from_millis(if is_silent { 12_000 } else { 500 }));
    match cut {
        Cut::Daemon(end) => lab.node(at(end)).start_daemon(),
        Cut::Libvirt(end) => hosts.start_libvirt(at(end)),
        Cut::LibvirtHangs(end) => _ = hosts.sh(at(end), "kill -CONT $(cat /run/libvirtd.pid)"),
        // Fencing switches it on again.
        Cut::Power(_) => {}
        Cut::BothHosts => [&source, &target].iter().for_each(|node| lab.node(node).on()),
        Cut::Link => lab.heal(),
    }
    let rebooted = hosts.boot_of("shop") != boot;
    let host = hosts.host_of("shop");
    eprintln!("{step:?}, {cut:?}: from {source} to {target}; it runs on {host}, rebooted: {rebooted}");
    assert_eq!((rebooted, hosts.boot_of("shop") != boot), (cut.reboots(step), cut.reboots(step)), "{step:?}, {cut:?}");
    assert!(matches!(cut, Cut::Power(_) | Cut::BothHosts) || hosts.fenced() == fenced, "a host was fenced");
    lab.nodes().into_iter().filter(|node| !node.is_on()).for_each(|node| node.on());
    lab.wait_until(SOON, "all are back", || cluster.online(&host).len() == 3);
    ["n1", "n2", "n3"].iter().for_each(|node| until(cluster, node, "virsh list"));
}

#[test]
#[ignore = "make guest-test"]
fn each_step_of_a_move_is_cut() {
    // A daemon that is back within this time is not fenced.
    let mut hosts = Hosts::new(", detection: { heartbeat: 100ms, suspectAfter: 3s }");
    ["n1", "n2", "n3"].iter().for_each(|node| _ = hosts.sh(node, "cp /srv/shared/virsh /usr/local/bin/"));
    let shop = unlocked(&mut hosts, "shop");
    hosts.deploy("shop.yaml", &shop);
    let of_ends = [End::Source, End::Target]
        .map(|end| [Cut::LibvirtHangs(end), Cut::Daemon(end), Cut::Libvirt(end), Cut::Power(end)]);
    for cut in of_ends.concat().into_iter().chain([Cut::BothHosts, Cut::Link]) {
        for step in [Step::Prepare, Step::Begin, Step::Transfer, Step::End, Step::Resume] {
            cut_a_move(&hosts, step, cut);
        }
    }
}

#[test]
#[ignore = "make guest-test"]
fn a_client_keeps_its_connection_over_twenty_moves() {
    let mut hosts = Hosts::new(", detection: { heartbeat: 200ms, suspectAfter: 5s }");
    let script = repository_path("e2e/tests/cluster/guests/linux.sh");
    assert!(std::process::Command::new(script).arg(hosts.cluster.lab.shared()).status().is_ok_and(|it| it.success()));
    for node in hosts.cluster.lab.nodes() {
        let address = node.address(Link::Eth0);
        node.sh(&format!(
            "ip link set eth0 master br0 && ip address flush eth0 && ip address add {address}/24 dev br0"
        ))
        .ok();
    }
    hosts.manifests.insert("echo.xml.j2".into(), include_str!("linux.xml.j2").into());
    hosts.deploy("echo.yaml", &document("VirtualMachine", "echo", "memory: 128MiB, domain: echo.xml.j2"));
    let (lab, mut connection) = (&hosts.cluster.lab, None);
    lab.wait_until(2 * SOON, "the guest echoes", || {
        connection = lab.client_dial("10.77.0.150:7").ok();
        connection.is_some()
    });
    let mut connection = connection.expect("it was made");
    connection.set_read_timeout(Some(SOON)).expect("it is a socket");
    let longest = std::thread::scope(|scope| {
        let moves = scope.spawn(|| {
            for _ in 0..20 {
                let to = hosts.cluster.other_than(&hosts.host_of("echo"));
                hosts.sh("n3", &format!("hafen move echo --to {to}"));
            }
        });
        let mut longest = Duration::ZERO;
        for number in (0_u32..).take_while(|_| !moves.is_finished()) {
            let (began, mut answer) = (Instant::now(), [0; 4]);
            connection
                .write_all(&number.to_le_bytes())
                .and_then(|()| connection.read_exact(&mut answer))
                .expect("it echoes");
            assert_eq!(answer, number.to_le_bytes());
            longest = longest.max(began.elapsed());
            std::thread::sleep(Duration::from_millis(10));
        }
        longest
    });
    eprintln!("twenty moves: the longest wait for an echo was {longest:?}");
    assert!(!hosts.cluster.events("n1").contains("Failed"));
}
