//! The same addresses on an interface that NetworkManager or systemd-networkd manages. Both remove addresses that they do
//! not know, and NetworkManager may take them for its own.

use super::*;
use hafen_harness::cluster::with_systemd;
use hafen_harness::paths::repository_path;
use hafen_harness::units::write_file;
use std::process::Command;

/// Nodes have no udev, and both managers wait for it unless `/sys` is read-only.
const RUN_MANAGER: &str = "systemd-run --unit=manager --property=ReadOnlyPaths=/sys";

#[test]
fn addresses_outlast_the_routine_of_network_manager() {
    let cluster = with_systemd(3, "true");
    let paths = [repository_path("target/network-manager-lab"), cluster.lab.shared().join("network-manager")];
    assert!(Command::new("cp").arg("-r").args(paths).status().expect("cp runs").success());
    for node in cluster.lab.nodes() {
        if !node.sh("test -e /usr/sbin/NetworkManager").success() {
            node.sh("tar -cC /srv/shared/network-manager --exclude=./etc --exclude=*.deb . | tar -xC / --keep-directory-symlink").ok();
        }
        write_file(
            node,
            "/etc/NetworkManager/NetworkManager.conf",
            "[main]\nplugins=keyfile\ndns=none\nhostname-mode=none\nauth-polkit=root-only\nno-auto-default=*\n\
             [keyfile]\nunmanaged-devices=except:interface-name:eth0",
        );
        let (ipv4, ipv6) = (node.address(Link::Eth0), own_ipv6_address(node));
        node.sh(&format!(
            "set -e; systemctl reload dbus; {RUN_MANAGER} /usr/sbin/NetworkManager --no-daemon; nm-online -qs; \
             nmcli connection add type ethernet con-name clients ifname eth0 ip4 {ipv4}/24 ip6 {ipv6}/64; \
             nmcli connection up clients"
        ))
        .ok();
    }
    check_routine(
        &cluster,
        &["systemctl restart manager; nm-online -qs", "nmcli device reapply eth0", "nmcli connection up clients"],
    );
}

#[test]
fn addresses_outlast_the_routine_of_systemd_networkd() {
    let cluster = with_systemd(3, "true");
    for node in cluster.lab.nodes() {
        let (ipv4, ipv6) = (node.address(Link::Eth0), own_ipv6_address(node));
        let config = format!("[Match]\nName=eth0\n[Network]\nAddress={ipv4}/24\nAddress={ipv6}/64\nIPv6AcceptRA=no");
        write_file(node, "/etc/systemd/network/00-clients.network", &config);
        // Version 252 fails to take over an address that has no broadcast address.
        node.sh("ip address flush dev eth0 scope global").ok();
        node.sh(&format!(
            "{RUN_MANAGER} --service-type=notify /lib/systemd/systemd-networkd && /lib/systemd/systemd-networkd-wait-online -i eth0"
        ))
        .ok();
    }
    check_routine(&cluster, &["systemctl restart manager", "networkctl reconfigure eth0"]);
}

/// Each of `commands` makes the manager configure the interface again.
fn check_routine(cluster: &Cluster, commands: &[&str]) {
    let stateless = service().replace("nodes:", "stateless: true, nodes:");
    prepare_client(cluster);
    for resources in [service(), stateless] {
        cluster.push_and_settle(&manifests_with(&resources));
        let (active, standby) = active_and_standby(cluster);
        let stop_count = count_stops(cluster);
        for command in commands {
            active.sh(command).ok();
            wait_until_served_by(cluster, active);
        }
        reboot_switch(cluster);
        wait_until_served_by(cluster, active);
        assert_eq!(count_stops(cluster), stop_count, "{}", cluster.events("n3"));

        // The links must have been stable for a while.
        let command = format!("move app --to {}", standby.name());
        cluster.lab.wait_until(WAIT_TIMEOUT, "it can move", || cluster.hafen("n3", &command).success());
        for command in commands {
            active.sh(command).ok();
        }
        wait_until_served_by(cluster, standby);
        let addresses = active.sh("ip address").ok();
        assert!(ADDRESSES.iter().all(|address| !addresses.contains(&format!(" {address}/"))), "{addresses}");
    }
}

/// Waits until clients reach both addresses, and the node connects from its own.
fn wait_until_served_by(cluster: &Cluster, node: Node<'_>) {
    // A manager returns before it has changed the addresses.
    std::thread::sleep(Duration::from_secs(1));
    let own_addresses = [node.address(Link::Eth0).to_string(), own_ipv6_address(node)];
    for ((address, own_address), peer) in ADDRESSES.into_iter().zip(own_addresses).zip(["10.77.0.2", "fd77::2"]) {
        let script =
            format!("ip address | grep -qF ' {address}/' && ip route get {peer} | grep -qF 'src {own_address} '");
        wait_for_command(cluster, node.name(), &script);
    }
    wait_until_reachable(cluster);
}
