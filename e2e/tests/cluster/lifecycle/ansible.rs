//! The Ansible role installs the Debian package over ssh, on nodes whose firewall drops the cluster's traffic.

use hafen_harness::checks::assert_contains;
use hafen_harness::cluster::{Cluster, VIP, WAIT_TIMEOUT, deploy};
use hafen_harness::lab::{Lab, Link, Output};
use hafen_harness::manifests::example;
use hafen_harness::paths::repository_path;
use hafen_harness::units::write_file;
use hafen_harness::workstation::{SSH_PORT, prepare_nodes};

const FIREWALL: &str = "flush ruleset
table inet filter {
    chain input { type filter hook input priority 0; meta l4proto { tcp, udp } th dport 7443 drop; }
}";

fn prepare(lab: &Lab) {
    prepare_nodes(lab);
    let mut inventory = "[hafen]\n".to_owned();
    for node in lab.nodes() {
        write_file(node, "/etc/nftables.conf", FIREWALL);
        write_file(
            node,
            "/etc/systemd/system/hafen.service.d/lab.conf",
            "[Service]\nEnvironment=HAFEN_BOOT_ID_FILE=/run/hafen-boot-id",
        );
        node.sh("rm -rf /opt/hafen/hafen /usr/local/bin/hafen /etc/apt/sources.list* && nft -f /etc/nftables.conf")
            .ok();
        let addresses = [Link::Eth0, Link::Eth1].map(|link| node.address(link));
        inventory += &format!("{} ansible_host={} hafen_addresses='{addresses:?}'\n", node.name(), addresses[0]);
    }
    let package = std::env::var("DEB").expect("`make ansible-test` names the package");
    inventory += &format!(
        "[hafen:vars]\nansible_port={SSH_PORT}\nansible_python_interpreter=/usr/bin/python3\nansible_become_method=su\n\
         hafen_package={package}\nhafen_admins=['otto']\n"
    );
    std::fs::write(lab.shared().join("inventory"), inventory).unwrap();
}

fn run_role(lab: &Lab, options: &str) -> Output {
    let (shared, playbook) = (lab.shared(), repository_path("dist/ansible/site.yml"));
    let command = format!(
        "cd {} && export LC_ALL=C.UTF-8 ANSIBLE_HOME=$PWD/ansible ANSIBLE_PIPELINING=1 \
         ANSIBLE_SSH_ARGS='-F /dev/null -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null \
         -o ControlMaster=auto -o ControlPersist=5 -o ServerAliveInterval=3' && \
         ansible-playbook -i inventory -u root --private-key user-key {options} {} 2>&1",
        shared.display(),
        playbook.display()
    );
    lab.client_sh_for(&command, 10 * WAIT_TIMEOUT)
}

#[test]
#[ignore = "needs the package: make ansible-test"]
fn the_role_creates_and_extends_a_cluster_that_survives_a_power_cut() {
    let cluster = Cluster { lab: Lab::with_systemd(3) };
    let lab = &cluster.lab;
    prepare(lab);
    run_role(lab, "--check").ok();
    run_role(lab, "--limit n1,n2").ok();
    assert_eq!(cluster.online_nodes("n1"), ["n1", "n2"]);

    lab.cut("n1", "client");
    lab.cut("n2", "client");
    assert_contains(&run_role(lab, "--limit n3 --timeout 3").stdout, "No running node was found");
    lab.heal();
    run_role(lab, "--limit n3").ok();
    assert_eq!(cluster.online_nodes("n1"), ["n1", "n2", "n3"]);

    deploy(&cluster, "n1", &example("quickstart"));
    let second_run = run_role(lab, "").ok();
    assert_eq!(second_run.matches("changed=0 ").count(), 3, "{second_run}");
    lab.node("n3").sh("runuser -u otto -- hafen history && systemctl is-enabled hafen").ok();

    // A node of the lab forgets its enabled units at each boot.
    lab.set_daemon_command("sh -c 'nft -f /etc/nftables.conf && systemctl start hafen'");
    let page = || lab.client_http(&format!("{VIP}:8080"));
    let first_page = page().unwrap();
    let node = cluster.node_running("n1", "web").unwrap();
    lab.node(&node).off();
    lab.wait_until(WAIT_TIMEOUT, "another node serves", || page().is_ok_and(|page| page != first_page));
    let survivor = cluster.other_running_node(&node);
    lab.wait_until(WAIT_TIMEOUT, "the node is back", || cluster.online_nodes(&survivor).len() == 3);
}
