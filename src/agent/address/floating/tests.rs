//! The addresses of a real kernel, in a network namespace that only the test's thread has.

use super::*;
use hafen_model::Resource;
use hafen_model::spec::address::ADDRESS_AGENT;
use nix::sched::{CloneFlags, unshare};
use std::net::UdpSocket;
use std::process::Command;

/// Gives this thread, and the programs that it starts, an empty network with the interface `eth0`.
fn enter_new_network() {
    unshare(CloneFlags::CLONE_NEWNET).expect("the test runs as root");
    assert_eq!(Network::read().unwrap().addresses.len(), 0, "the namespace is new");
    ip("link add eth0 type veth peer name switch0");
    for name in ["lo", "switch0", "eth0"] {
        ip(&format!("link set {name} up"));
    }
    fs::write("/proc/sys/net/ipv4/conf/all/promote_secondaries", "0").unwrap();
    fs::write("/proc/sys/net/ipv4/conf/eth0/promote_secondaries", "0").unwrap();
}

#[track_caller]
fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// `params` are pairs such as `ip=192.0.2.80`.
fn settings(params: &str) -> AddressSettings {
    let mut resource = Resource::new(ADDRESS_AGENT.parse().unwrap());
    for (name, value) in params.split(' ').filter_map(|pair| pair.split_once('=')) {
        resource.params.insert(name.to_owned(), value.to_owned());
    }
    resource.address_settings().unwrap()
}

fn start(addresses: &FloatingAddresses, settings: &AddressSettings) {
    addresses.add(settings, false).unwrap();
    addresses.protect_node(settings).unwrap();
}

fn stop(addresses: &FloatingAddresses, settings: &AddressSettings) {
    addresses.stop_receiving(settings).unwrap();
    addresses.remove(settings).unwrap();
}

/// The address from which the node would connect to another one.
fn source_for(destination: &str) -> io::Result<String> {
    let destination: IpAddr = destination.parse().unwrap();
    let socket = UdpSocket::bind(if destination.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect((destination, 9))?;
    Ok(socket.local_addr()?.ip().to_string())
}

fn lease_for(settings: &[&AddressSettings], seconds: u64) -> BTreeMap<IpAddr, AddressLifetime> {
    let lifetime = AddressLifetime::Until(time_since_boot() + Duration::from_secs(seconds));
    settings.iter().map(|settings| (settings.address, lifetime)).collect()
}

#[test]
fn a_lifetime_is_replaced_by_a_longer_one_or_if_it_ends_too_late() {
    let ms = Duration::from_millis;
    assert_eq!(next_lifetime(None, ms(13_300), ms(10_400)), Some(2));
    assert_eq!(next_lifetime(Some(ms(12_900)), ms(13_300), ms(10_200)), Some(3));
    assert_eq!(next_lifetime(Some(ms(12_900)), ms(13_300), ms(10_400)), None);
    assert_eq!(next_lifetime(Some(ms(20_000)), ms(13_300), ms(10_400)), Some(2));
}

#[test]
fn as_root_an_address_is_never_the_source_and_leaves_the_network_as_it_was() {
    enter_new_network();
    ip("address add 192.0.2.1/24 dev eth0");
    ip("address add 2001:db8::1/64 dev eth0 nodad");
    ip("route add default via 192.0.2.254");
    let describe_network =
        || ip("-4 route show table all") + &ip("-6 route show") + &ip("-o address show scope global");
    let before = describe_network();
    let addresses = FloatingAddresses::default();
    for (params, client, own_address) in [
        ("ip=192.0.2.80", "192.0.2.81", "192.0.2.1"),
        ("ip=192.0.2.80 cidr_netmask=28", "192.0.2.81", "192.0.2.1"),
        ("ip=192.0.2.80 cidr_netmask=32 nic=eth0:web", "198.51.100.1", "192.0.2.1"),
        ("ip=2001:db8::80 cidr_netmask=64", "2001:db8::81", "2001:db8::1"),
        ("ip=2001:db8::80", "2001:db8::81", "2001:db8::1"),
    ] {
        let settings = settings(params);
        start(&addresses, &settings);
        assert!(addresses.is_present(&settings).unwrap(), "{params}");
        UdpSocket::bind((settings.address, 0)).expect("a service can listen at once");
        assert_eq!(source_for(client).unwrap(), own_address, "{params}");
        stop(&addresses, &settings);
        assert_eq!(describe_network(), before, "{params}");
    }
}

#[test]
fn as_root_an_address_that_came_before_the_nodes_own_makes_way_and_does_not_take_it_along() {
    enter_new_network();
    let settings = settings("ip=192.0.2.80 cidr_netmask=24 nic=eth0");
    for is_monitored in [false, true] {
        let addresses = FloatingAddresses::default();
        fs::write("/proc/sys/net/ipv4/conf/eth0/promote_secondaries", "0").unwrap();
        ip("-4 address flush dev eth0");
        ip("address add 192.0.2.80/24 dev eth0");
        ip("address add 192.0.2.1/24 dev eth0");
        ip("route add default via 192.0.2.254");
        if is_monitored {
            addresses.protect_node(&settings).unwrap();
            assert!(addresses.is_present(&settings).unwrap());
            assert_eq!(source_for("198.51.100.1").unwrap(), "192.0.2.1");
        }
        stop(&addresses, &settings);
        assert_eq!(source_for("198.51.100.1").unwrap(), "192.0.2.1");
    }
}

#[test]
fn as_root_the_last_address_of_an_interface_leaves_its_routes() {
    enter_new_network();
    let (addresses, settings) = (FloatingAddresses::default(), settings("ip=192.0.2.80 cidr_netmask=24 nic=eth0"));
    ip("route add 198.51.100.0/24 dev eth0");
    ip("route add 203.0.113.0/24 via 198.51.100.1 dev eth0 table 7");
    let before = ip("-4 route show table all");
    start(&addresses, &settings);
    stop(&addresses, &settings);
    assert_eq!(ip("-4 route show table all"), before);
}

#[test]
fn as_root_ipv6_addresses_in_a_subnet_of_their_own_have_a_route_until_the_last_one_leaves() {
    enter_new_network();
    let addresses = FloatingAddresses::default();
    let [first, second] = ["80", "81"].map(|host| settings(&format!("ip=2001:db8::{host} cidr_netmask=64 nic=eth0")));
    addresses.set_lifetimes(&lease_for(&[&first, &second], 60));
    start(&addresses, &first);
    start(&addresses, &second);
    addresses.set_lifetimes(&lease_for(&[&first, &second], 90));
    stop(&addresses, &first);
    let route = ip("-6 route show 2001:db8::/64");
    assert!(route.contains("dev eth0") && !route.contains("expires"), "{route}");
    stop(&addresses, &second);
    assert_eq!(ip("-6 route show 2001:db8::/64"), "");
}

#[test]
fn as_root_an_ipv6_address_of_another_program_is_taken_over_in_place() {
    enter_new_network();
    ip("address add 2001:db8::1/64 dev eth0 nodad");
    ip("address add 2001:db8::80/64 dev eth0 nodad");
    assert_eq!(source_for("2001:db8::81").unwrap(), "2001:db8::80");
    let (addresses, settings) = (FloatingAddresses::default(), settings("ip=2001:db8::80 cidr_netmask=64"));
    addresses.set_lifetimes(&lease_for(&[&settings], 60));
    addresses.protect_node(&settings).unwrap();
    assert_eq!(source_for("2001:db8::81").unwrap(), "2001:db8::1");
    assert!(ip("address show dev eth0 dynamic").contains("2001:db8::80/64"));
    assert!(!ip("-6 route show 2001:db8::/64").contains("expires"));
}

#[test]
fn as_root_an_address_with_a_lease_is_added_only_with_a_lifetime() {
    enter_new_network();
    ip("address add 192.0.2.1/24 dev eth0");
    let (addresses, settings) = (FloatingAddresses::default(), settings("ip=192.0.2.80"));
    assert!(matches!(addresses.add(&settings, true), Err(AddressError::NoLease)));
    addresses.set_lifetimes(&lease_for(&[&settings], 0));
    assert!(matches!(addresses.add(&settings, true), Err(AddressError::LeaseNotRenewed)));
    addresses.set_lifetimes(&lease_for(&[&settings], 60));
    assert!(!addresses.is_present(&settings).unwrap());
    addresses.add(&settings, true).unwrap();
    assert!(ip("address show dev eth0 dynamic").contains("192.0.2.80/24"));
    stop(&addresses, &settings);
    addresses.set_lifetimes(&lease_for(&[&settings], 90));
    assert!(!addresses.is_present(&settings).unwrap());
}

#[test]
fn as_root_a_copy_counts_with_any_prefix_except_for_direct_routing() {
    enter_new_network();
    ip("address add 192.0.2.1/24 dev eth0");
    let (addresses, settings) = (FloatingAddresses::default(), settings("ip=192.0.2.80 cidr_netmask=24"));
    ip("address add 192.0.2.80/32 dev lo");
    assert!(!addresses.is_present(&settings).unwrap());
    ip("address add 192.0.2.80/32 dev eth0");
    assert!(addresses.is_present(&settings).unwrap());
    ip("address add 192.0.2.80/25 dev eth0 label eth0:web");
    stop(&addresses, &settings);
    assert!(!ip("address show dev eth0").contains("192.0.2.80") && ip("address show dev lo").contains("192.0.2.80"));
}

#[test]
fn as_root_an_address_needs_a_subnet_or_a_route_to_one() {
    enter_new_network();
    ip("address add 192.0.2.1/32 dev eth0");
    ip("route add default via 192.0.2.254 dev eth0 onlink");
    let addresses = FloatingAddresses::default();
    let error_of = |params| addresses.add(&settings(params), false).unwrap_err().to_string();
    assert_eq!(error_of("ip=192.0.2.80"), "no network interface is in the subnet of 192.0.2.80");
    assert_eq!(error_of("ip=192.0.2.80 nic=eth9"), "there is no interface `eth9` for 192.0.2.80");
    ip("route add 192.0.2.0/25 dev eth0");
    start(&addresses, &settings("ip=192.0.2.80"));
    assert!(ip("address show dev eth0").contains("192.0.2.80/"));
    assert_eq!(source_for("192.0.2.81").unwrap(), "192.0.2.1");
    assert_eq!(
        error_of("ip=192.0.2.82 iflabel=much-too-long"),
        "the label `eth0:much-too-long` is longer than 15 characters"
    );
}

#[test]
fn as_root_a_node_whose_own_address_has_no_subnet_keeps_it_as_the_source() {
    enter_new_network();
    ip("address add 192.0.2.1/32 dev eth0");
    ip("route add 192.0.2.0/24 dev eth0");
    ip("route add default via 192.0.2.254");
    let addresses = FloatingAddresses::default();
    let (in_subnet, outside) = (settings("ip=192.0.2.80 cidr_netmask=24"), settings("ip=198.51.100.80 nic=eth0"));
    start(&addresses, &in_subnet);
    assert_eq!(source_for("203.0.113.1").unwrap(), "192.0.2.1");
    stop(&addresses, &in_subnet);

    start(&addresses, &outside);
    ip("address del 192.0.2.1/32 dev eth0");
    ip("address add 192.0.2.1/32 dev eth0");
    addresses.protect_node(&outside).unwrap();
    assert_eq!(source_for("203.0.113.1").unwrap(), "192.0.2.1");
    assert!(ip("address show dev eth0").contains("198.51.100.80/32"));
}

#[test]
fn as_root_an_address_on_an_interface_without_arp_is_found_and_removed() {
    enter_new_network();
    ip("link set eth0 arp off");
    ip("address add 192.0.2.1/32 dev eth0");
    ip("route add 192.0.2.0/24 dev eth0");
    let (addresses, settings) = (FloatingAddresses::default(), settings("ip=192.0.2.80 cidr_netmask=32"));
    start(&addresses, &settings);
    assert!(addresses.is_present(&settings).unwrap());
    stop(&addresses, &settings);
    assert!(!ip("address").contains("192.0.2.80"));
}

#[test]
fn as_root_an_interface_that_was_set_down_is_not_chosen() {
    enter_new_network();
    ip("link set switch0 down");
    ip("address add 192.0.2.2/25 dev switch0");
    ip("address add 192.0.2.1/24 dev eth0");
    start(&FloatingAddresses::default(), &settings("ip=192.0.2.80"));
    assert!(ip("address show dev eth0").contains("192.0.2.80/24"));
}

#[test]
fn as_root_an_address_with_a_longer_prefix_makes_way_too() {
    enter_new_network();
    ip("address add 192.0.2.80/25 dev eth0");
    ip("address add 192.0.2.1/24 dev eth0");
    ip("route add default via 192.0.2.2 dev eth0");
    FloatingAddresses::default().protect_node(&settings("ip=192.0.2.80 cidr_netmask=25")).unwrap();
    assert_eq!(source_for("203.0.113.1").unwrap(), "192.0.2.1");
}
