//! Tests the lab itself, on which the other end-to-end tests rely.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use hafen_harness::cluster::VIP;
use hafen_harness::lab::{Cable, Lab, Link, PduMode, PowerWiring, ProbeKind, services};

#[test]
fn nodes_boot_and_see_each_other_on_both_networks() {
    let lab = Lab::new(3);
    let started_at = Instant::now();
    lab.node("n1").off();
    let power_off_time = started_at.elapsed();
    let started_at = Instant::now();
    lab.node("n1").on();
    let power_on_time = started_at.elapsed();
    eprintln!("power off {power_off_time:?}, on {power_on_time:?}");
    assert_eq!(lab.node("n2").sh("hostname").ok(), "n2");
    for link in Link::BOTH {
        for peer in ["n2", "n3"] {
            let address = lab.node(peer).address(link);
            assert!(reaches(&lab, "n1", &address), "n1 does not reach {address}");
        }
    }
}

#[test]
fn a_node_has_its_own_processes_files_devices_and_cgroup() {
    let lab = Lab::new(1);
    let node = lab.node("n1");
    assert_eq!(node.sh("cat /proc/1/comm").ok(), "init.sh");
    assert_eq!(node.sh("ls -d /boot /home/* /old/* /dev/watchdog* 2>/dev/null").stdout, "");
    assert_eq!(node.sh("cat /proc/self/cgroup | grep ^0::").ok(), "0::/shell");
    node.sh("touch /etc/of-n1 /usr/of-n1 /var/of-n1 /tmp/of-n1 /dev/shm/of-n1").ok();
    for path in ["/etc/of-n1", "/usr/of-n1", "/var/of-n1", "/tmp/of-n1", "/dev/shm/of-n1"] {
        assert!(!std::path::Path::new(path).exists(), "a node wrote {path} of the host");
    }
    node.sh("(sleep 0.01 &) ; sleep 0.1").ok();
    assert_eq!(node.sh("cat /proc/[0-9]*/stat | grep -c ') Z '").stdout, "0\n", "PID 1 does not reap orphans");
    let timed_out_output = node.sh_for("echo begun; sleep 60", Duration::from_millis(200));
    assert_eq!((timed_out_output.status, timed_out_output.stdout.as_str()), (None, "begun\n"));
}

#[test]
fn a_power_cut_kills_everything_keeps_the_disk_and_changes_the_boot() {
    let lab = Lab::new(2);
    let node = lab.node("n1");
    serve_name(&lab, "n1");
    lab.wait_until(Duration::from_secs(5), "n1 answers", || lab.client_http(VIP).is_ok_and(|body| body == "n1"));
    let boot = node.boot_id();
    node.sh("echo kept >/var/lib/kept; echo lost >/run/lost; setsid sleep 1000 >/dev/null 2>&1 &").ok();

    let namespace = pid_namespace(node.pid().expect("is on")).expect("PID 1 is there");
    assert!(processes_in(&namespace) > 3);
    node.off();
    assert!(!node.is_on());
    assert!(node.sh("true").stderr.contains("is off"));
    assert_eq!(processes_in(&namespace), 0, "processes outlived their node's power");
    assert!(lab.client_http(VIP).is_err(), "the address answers after its node lost power");

    node.on();
    assert_ne!(node.boot_id(), boot);
    assert_eq!(node.sh("cat /var/lib/kept").ok(), "kept");
    assert!(!node.sh("test -e /run/lost").success());
    let names = node.sh("cat /proc/[0-9]*/comm | sort -u").ok();
    assert!(!names.contains("nginx"), "a service came back by itself: {names}");
}

#[test]
fn a_stack_starts_at_power_on_and_lives_and_dies_on_its_own() {
    let lab = Lab::new(1);
    let node = lab.node("n1");
    node.set_daemon_command("bash -c 'trap \"echo stopped; exit\" TERM; echo started on $(cat $HAFEN_BOOT_ID_FILE); while :; do sleep 0.01; done'");
    assert_eq!(node.daemon_pid(), None);
    node.start_daemon();
    lab.wait_until(Duration::from_secs(5), "the stack logs", || node.logs().contains("started on"));
    let first_pid = node.daemon_pid().expect("runs");
    node.start_daemon();
    assert_eq!(node.daemon_pid(), Some(first_pid), "a second one was started");
    node.stop_daemon();
    assert_eq!(node.daemon_pid(), None);
    assert!(node.logs().contains("stopped"));

    node.start_daemon();
    let start_count = || node.logs().matches("started on").count();
    lab.wait_until(Duration::from_secs(5), "the stack logs again", || start_count() == 2);
    node.freeze();
    let line_count = node.logs().lines().count();
    let pid = node.daemon_pid().expect("a frozen process is there");
    kill(Pid::from_raw(pid), Signal::SIGTERM).expect("is there");
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(node.logs().lines().count(), line_count, "a frozen node did something");
    node.thaw();
    lab.wait_until(Duration::from_secs(5), "the signal arrives after the thaw", || {
        node.logs().lines().count() > line_count
    });
    lab.wait_until(Duration::from_secs(5), "the stack ends", || node.daemon_pid().is_none());

    node.start_daemon();
    node.kill_daemon();
    lab.wait_until(Duration::from_secs(5), "the stack is gone", || node.daemon_pid().is_none());
    node.off();
    node.on();
    let boot = node.boot_id();
    lab.wait_until(Duration::from_secs(5), "the stack of the new boot logs", || node.logs().contains(&boot));
    assert!(node.daemon_pid().is_some());
}

#[test]
fn cables_and_cuts_separate_exactly_what_they_name() {
    let lab = Lab::new(3);
    let address_of = |name: &str, link| lab.node(name).address(link);
    lab.node("n1").set_cable(Link::Eth0, Cable::Pulled);
    assert!(!reaches(&lab, "n2", &address_of("n1", Link::Eth0)));
    assert!(reaches(&lab, "n2", &address_of("n1", Link::Eth1)));
    lab.node("n1").plug_cables();
    lab.wait_until(Duration::from_secs(5), "the cable works again", || {
        reaches(&lab, "n2", &address_of("n1", Link::Eth0))
    });

    lab.cut("n1", "n2");
    for link in Link::BOTH {
        assert!(!reaches(&lab, "n1", &address_of("n2", link)));
        assert!(reaches(&lab, "n1", &address_of("n3", link)));
        assert!(lab.client_sh(&format!("ping -c1 -W1 {}", address_of("n1", link))).success());
    }
    lab.heal();
    lab.cut_link("n1", "client", Link::Eth0);
    assert!(reaches(&lab, "n1", &address_of("n2", Link::Eth0)));
    assert!(!lab.client_sh(&format!("ping -c1 -W1 {}", address_of("n1", Link::Eth0))).success());
    assert!(lab.client_sh(&format!("ping -c1 -W1 {}", address_of("n1", Link::Eth1))).success());
}

#[test]
fn the_fence_agent_switches_power_and_reports_it() {
    let lab = Lab::new(2);
    let (n1, n2) = (lab.node("n1"), lab.node("n2"));
    assert!(n1.sh("fence_lab -o metadata").ok().contains("delay_ms"));
    assert_eq!(n1.sh("echo action=list | fence_lab").ok(), "n1,\nn2,");
    assert_eq!(fence(&lab, "action=monitor"), Some(0));
    assert_eq!(fence(&lab, "action=status plug=n2"), Some(0));
    let started_at = Instant::now();
    assert_eq!(fence(&lab, "action=off plug=n2"), Some(0));
    eprintln!("fence_lab off took {:?}", started_at.elapsed());
    assert!(!n2.is_on());
    assert_eq!(fence(&lab, "action=status plug=n2"), Some(2));
    assert_eq!(fence(&lab, "action=on plug=n2 pdu=pdu-b"), Some(0));
    lab.wait_until(Duration::from_secs(5), "n2 is up again", || n2.is_up());
    let boot = n2.boot_id();
    assert_eq!(fence(&lab, "action=reboot port=n2 delay_ms=50"), Some(0));
    lab.wait_until(Duration::from_secs(5), "n2 is up again", || n2.is_up());
    assert_ne!(n2.boot_id(), boot);
    assert_eq!(fence(&lab, "action=off plug=n9"), Some(1));
    assert!(lab.events().iter().any(|line| line.ends_with("pdu-a answered: ok")));
}

#[test]
fn a_pdu_fails_hangs_lies_and_sticks_when_told() {
    let lab = Lab::new(2);
    let n2 = lab.node("n2");
    lab.set_pdu("pdu-a", PduMode::Fails);
    assert_eq!(fence(&lab, "action=off plug=n2"), Some(1));
    assert_eq!(fence(&lab, "action=status plug=n2"), Some(1));
    lab.set_pdu("pdu-a", PduMode::Hangs);
    let hung_output = lab.node("n1").sh_for("printf 'action=off\\nplug=n2\\n' | fence_lab", Duration::from_millis(300));
    assert_eq!(hung_output.status, None);
    lab.set_pdu("pdu-a", PduMode::Lies);
    assert_eq!(fence(&lab, "action=off plug=n2"), Some(0));
    assert_eq!(fence(&lab, "action=status plug=n2"), Some(2));
    lab.set_pdu("pdu-a", PduMode::Sticks);
    assert_eq!(fence(&lab, "action=off plug=n2"), Some(0));
    assert_eq!(fence(&lab, "action=status plug=n2"), Some(0));
    assert!(n2.is_on(), "a PDU that does not work has switched");
    lab.set_pdu("pdu-a", PduMode::Works);

    lab.set_power_wiring(PowerWiring::BothPdusCutPower);
    assert_eq!(fence(&lab, "action=off plug=n2"), Some(0));
    assert_eq!(fence(&lab, "action=status plug=n2"), Some(2));
    assert!(n2.is_on(), "one of two power supplies is enough");
    assert_eq!(fence(&lab, "action=off plug=n2 pdu=pdu-b"), Some(0));
    assert!(!n2.is_on());
}

#[test]
fn the_prober_and_the_observer_measure_a_move_of_the_address() {
    let lab = Lab::new(2);
    serve_name(&lab, "n1");
    serve_name(&lab, "n2");
    lab.node("n2").sh(&format!("ip addr del {VIP}/24 dev eth0")).ok();
    lab.wait_until(Duration::from_secs(5), "n1 answers", || lab.client_http(VIP).is_ok_and(|body| body == "n1"));
    let probe_started_at = Instant::now();
    let probe = lab.probe("10.77.0.100:80", ProbeKind::Http);
    let observer = lab.watch_vip(VIP);
    std::thread::sleep(Duration::from_millis(200));
    lab.node("n1").sh(&format!("ip addr del {VIP}/24 dev eth0; sleep 0.4")).ok();
    let started_at = Instant::now();
    take_address(&lab, "n2");
    lab.wait_until(Duration::from_secs(5), "n2 answers", || probe.responder_after(started_at).as_deref() == Some("n2"));
    let possible_gaps = Duration::from_millis(400)..probe_started_at.elapsed();
    let overlap_started_at = Instant::now();
    lab.node("n1").sh(&format!("ip addr add {VIP}/24 dev eth0; sleep 0.3; ip addr del {VIP}/24 dev eth0")).ok();
    let report = probe.finish();
    let holder_history = observer.finish();
    let possible_overlaps = Duration::from_millis(250)..overlap_started_at.elapsed();
    eprintln!("gap {:?}, overlap {:?}, {} answers", report.longest_gap(), holder_history.overlap, report.answered());
    assert!(possible_gaps.contains(&report.longest_gap()), "gap {:?}", report.longest_gap());
    assert_eq!(report.responders()[..2], ["n1", "n2"]);
    assert!(report.failed() > 0);
    assert!(possible_overlaps.contains(&holder_history.overlap), "overlap {:?}", holder_history.overlap);
    let holder_counts: Vec<usize> = holder_history.holders.iter().map(|holders| holders.len()).collect();
    assert_eq!(holder_counts, [1, 0, 1, 2, 1]);
}

#[test]
fn a_database_on_shared_storage_starts_stops_and_is_seen_when_it_runs_twice() {
    let lab = Lab::new(2);
    let n1 = lab.node("n1");
    services::prepare_mariadb(&lab);
    let observer = lab.watch_directory("mariadbd", "mysql");
    let probe = lab.probe("10.77.0.11:3306", ProbeKind::Greeting);
    let run_mysql_agent = |action| {
        let started_at = Instant::now();
        let output = services::ocf(n1, "mysql", services::MARIADB, action);
        eprintln!("mysql {action} took {:?}", started_at.elapsed());
        output.status
    };
    assert_eq!(run_mysql_agent("monitor"), Some(7));
    let started_at = Instant::now();
    assert_eq!(run_mysql_agent("start"), Some(0));
    assert_eq!(run_mysql_agent("monitor"), Some(0));
    // For an observer, this process looks like a second copy of the database on another node: same name, same folder.
    let fake_server_command = "cp /usr/bin/sleep /tmp/mariadbd && cd /srv/shared/mysql && timeout 0.3 /tmp/mariadbd 5";
    assert_eq!(lab.node("n2").sh(fake_server_command).status, Some(124));
    assert_eq!(run_mysql_agent("stop"), Some(0));
    assert_eq!(run_mysql_agent("monitor"), Some(7));
    let report = probe.finish();
    eprintln!("first greeting {:?} after start began", report.served_after(started_at));
    assert!(report.answered() > 100);
    let holder_history = observer.finish();
    assert!((150..1000).contains(&holder_history.overlap.as_millis()), "overlap {:?}", holder_history.overlap);
    assert_eq!(holder_history.holders.iter().map(|nodes| nodes.len()).max(), Some(2));
    assert_eq!(holder_history.holders.last().map(|nodes| nodes.len()), Some(0));
}

#[test]
fn a_node_may_have_systemd_as_pid_1_with_units_and_d_bus() {
    let started_at = Instant::now();
    let lab = Lab::with_systemd(2);
    eprintln!("two nodes with systemd up after {:?}", started_at.elapsed());
    let n1 = lab.node("n1");
    assert_eq!(n1.sh("cat /proc/1/comm").ok(), "systemd");
    let unit = "[Service]\\nExecStart=/bin/sleep 1000\\n";
    n1.sh(&format!("printf '{unit}' >/etc/systemd/system/nap.service; systemctl daemon-reload; systemctl start nap"))
        .ok();
    assert_eq!(n1.sh("systemctl is-active nap").ok(), "active");
    let manager = "org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager";
    n1.sh(&format!("busctl call {manager} StopUnit ss nap.service replace")).ok();
    lab.wait_until(Duration::from_secs(5), "nap stops", || n1.sh("systemctl is-active nap").stdout == "inactive\n");
    assert_eq!(n1.sh("systemctl --failed --no-legend").ok(), "");
    let boot = n1.boot_id();
    n1.off();
    n1.on();
    assert_ne!(n1.boot_id(), boot);
    assert!(n1.sh("systemctl cat nap").success());
}

#[test]
fn a_lab_leaves_nothing_behind() {
    let lab = Lab::new(2);
    let dir = lab.dir().to_owned();
    let name = dir.file_name().expect("has one").to_string_lossy().into_owned();
    let pids: Vec<i32> = lab.nodes().iter().filter_map(|node| node.pid()).collect();
    lab.node("n2").sh("setsid sleep 1000 >/dev/null 2>&1 &").ok();
    drop(lab);
    assert!(!dir.exists());
    assert!(pids.iter().all(|pid| !std::path::Path::new(&format!("/proc/{pid}")).exists()));
    let namespaces = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
    assert!(!namespaces.into_iter().any(|entry| entry.file_name().to_string_lossy().starts_with(&name)));
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("readable");
    assert!(!mounts.contains(&name));
}

fn pid_namespace(pid: i32) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok()
}

/// How many processes of the host belong to a pid namespace.
fn processes_in(namespace: &Path) -> usize {
    let entries = std::fs::read_dir("/proc").expect("readable").flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| pid_namespace(*pid).as_deref() == Some(namespace)).count()
}

fn reaches(lab: &Lab, source_node: &str, address: &str) -> bool {
    lab.node(source_node).sh(&format!("ping -c1 -W1 {address}")).success()
}

/// Runs `fence_lab` on n1 with these space-separated parameters.
fn fence(lab: &Lab, parameters: &str) -> Option<i32> {
    lab.node("n1").sh(&format!("printf '%s\\n' {parameters} | fence_lab")).status
}

/// Starts a web server that answers with the node's name, and adds the service's address to the node.
fn serve_name(lab: &Lab, name: &str) {
    services::prepare_web(lab);
    services::ocf(lab.node(name), "nginx", services::NGINX, "start").ok();
    take_address(lab, name);
}

fn take_address(lab: &Lab, name: &str) {
    services::ocf(lab.node(name), "IPaddr2", &[("ip", VIP), ("cidr_netmask", "24")], "start").ok();
}
