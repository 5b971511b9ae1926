//! Tests of the heartbeat thread, with UDP sockets on the loopback network.

use super::*;
use crate::SendDeadline;
use hafen_model::Incarnation;

fn start_heartbeats(identity: &NodeIdentity, links: &[u8], port: u16, peers: &[(&str, &[u8])]) -> HeartbeatService {
    HeartbeatService::start(identity, heartbeat_config(identity, links, port, peers)).unwrap()
}

fn heartbeat_config(identity: &NodeIdentity, links: &[u8], port: u16, peers: &[(&str, &[u8])]) -> HeartbeatConfig {
    let link_address = |last_octet: &u8| IpAddr::V4(Ipv4Addr::new(127, 0, 9, *last_octet));
    HeartbeatConfig {
        incarnation: Incarnation { boot: format!("boot of {}", identity.node).into(), counter: 1 },
        links: links.iter().map(link_address).collect(),
        port,
        interval: Duration::from_millis(100),
        thread_stall_threshold: Duration::from_millis(1500),
        peers: peers
            .iter()
            .map(|(node, links)| (NodeId::new(*node), PeerAddr::new(links.iter().map(link_address).collect(), port)))
            .collect(),
        send_deadline: SendDeadline::default(),
    }
}

/// Finds a UDP port that is free on the loopback address whose last octet is `link`.
fn free_port(link: u8) -> u16 {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::new(127, 0, 9, link), 0)).unwrap();
    socket.local_addr().unwrap().port()
}

/// Waits until `condition` holds. It is checked after every change of the heartbeat contacts.
async fn wait_until(heartbeats: &HeartbeatService, description: &str, condition: impl Fn(&HeartbeatContacts) -> bool) {
    let mut changes = heartbeats.changes();
    let wait = async {
        while !condition(&heartbeats.contacts()) {
            changes.changed().await.unwrap();
        }
    };
    let wait_result = tokio::time::timeout(TIMEOUT, wait).await;
    assert!(wait_result.is_ok(), "{description}: {:#?}", heartbeats.contacts());
}

#[tokio::test]
async fn nodes_hear_each_other_and_notice_when_one_falls_silent() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let n2 = join_member(&n1, "n2");
    let links_by_node: &[(&str, &[u8])] = &[("n1", &[1, 2]), ("n2", &[3, 4])];
    let port = free_port(1);
    let n1_heartbeats = start_heartbeats(&n1, &[1, 2], port, links_by_node);
    let n2_heartbeats = start_heartbeats(&n2, &[3, 4], port, links_by_node);
    let is_heard_on_all_links = |contacts: &HeartbeatContacts| {
        let has_echoed = contacts.peers["n2"].current_boot().is_some_and(|boot| boot.echoed_seq.is_some());
        has_echoed && contacts.peers["n2"].links.iter().all(|link| link.last_heard.is_some())
    };
    wait_until(&n1_heartbeats, "n1 hears n2", |contacts| {
        contacts.peers["n2"].current_boot().is_some_and(|boot| boot.echoed_seq.is_some())
    })
    .await;
    wait_until(&n2_heartbeats, "n2 hears n1", |contacts| {
        contacts.peers["n1"].current_boot().is_some_and(|boot| boot.echoed_seq.is_some())
    })
    .await;
    assert!(is_heard_on_all_links(&n1_heartbeats.contacts()));
    drop(n2_heartbeats);
    let nonce = n1_heartbeats.nonce();
    wait_until(&n1_heartbeats, "the links go down", |contacts| {
        contacts.peers["n2"].links.iter().all(|link| link.state == LinkState::Down)
    })
    .await;
    let contacts = n1_heartbeats.contacts();
    let boot = "boot of n2".into();
    assert!(contacts.silent_for(&"n2".into(), &boot).unwrap() > Duration::from_millis(300));
    assert!(!contacts.has_echoed(&"n2".into(), &boot, nonce));
}

#[tokio::test]
async fn a_node_is_silent_while_its_deadline_has_passed() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let n2 = join_member(&n1, "n2");
    let links_by_node: &[(&str, &[u8])] = &[("n1", &[51]), ("n2", &[52])];
    let port = free_port(51);
    let n1_heartbeats = start_heartbeats(&n1, &[51], port, links_by_node);
    let config = heartbeat_config(&n2, &[52], port, links_by_node);
    let deadline = config.send_deadline.clone();
    let _n2_heartbeats = HeartbeatService::start(&n2, config).unwrap();
    let link_is = |state: LinkState| move |contacts: &HeartbeatContacts| contacts.peers["n2"].links[0].state == state;
    wait_until(&n1_heartbeats, "n1 hears n2", link_is(LinkState::Up)).await;
    deadline.set(Some(Duration::ZERO));
    wait_until(&n1_heartbeats, "n2 falls silent", link_is(LinkState::Down)).await;
    deadline.set(Some(Duration::MAX));
    wait_until(&n1_heartbeats, "n2 is back", link_is(LinkState::Up)).await;
}

/// Not a test but a measurement: prints how much processor time heartbeats use. `cargo test -p hafen-net
/// heartbeats_cost -- --ignored --nocapture`
#[tokio::test]
#[ignore = "a measurement"]
async fn heartbeats_cost_little() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let links_by_node: &[(&str, &[u8])] = &[("n1", &[11, 12]), ("n2", &[13, 14]), ("n3", &[15, 16])];
    let identities = [n1.clone(), join_member(&n1, "n2"), join_member(&n1, "n3")];
    let port = free_port(11);
    let services: Vec<_> = identities
        .iter()
        .zip(links_by_node)
        .map(|(identity, (_, links))| start_heartbeats(identity, links, port, links_by_node))
        .collect();
    let cpu_time_at_start = process_cpu_time();
    tokio::time::sleep(Duration::from_secs(20)).await;
    let cpu_time_spent = process_cpu_time() - cpu_time_at_start;
    println!("{:.3} % of a core per node", cpu_time_spent.as_secs_f64() / 20.0 / 3.0 * 100.0);
    assert!(services[0].contacts().peers["n3"].current_boot().is_some());
}

fn process_cpu_time() -> Duration {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID).unwrap();
    Duration::new(time.tv_sec() as u64, time.tv_nsec() as u32)
}

#[tokio::test]
async fn a_second_daemon_on_the_same_addresses_is_refused() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let port = free_port(21);
    let _first = start_heartbeats(&n1, &[21], port, &[]);
    let address = IpAddr::V4(Ipv4Addr::new(127, 0, 9, 21));
    let config = HeartbeatConfig {
        incarnation: Incarnation { boot: "b".into(), counter: 2 },
        links: vec![address],
        port,
        interval: Duration::from_millis(100),
        thread_stall_threshold: Duration::from_secs(1),
        peers: BTreeMap::new(),
        send_deadline: SendDeadline::default(),
    };
    let error = HeartbeatService::start(&n1, config).err().unwrap();
    assert!(
        matches!(error, NetError::Socket { address: bound_address, .. } if bound_address.ip() == address),
        "{error}"
    );
}

#[tokio::test]
async fn forged_and_replayed_datagrams_are_ignored() {
    let n1 = init_cluster("n1", clock::wall_ms());
    let port = free_port(31);
    let heartbeats = start_heartbeats(&n1, &[31], port, &[("n2", &[32])]);
    let heartbeat = datagram::Heartbeat {
        from: "n2".into(),
        incarnation: Incarnation { boot: "b".into(), counter: 1 },
        seq: 1,
        link: 0,
        log_progress: None,
        heard: Vec::new(),
        renewal: datagram::LeaseRenewal::ByLeader,
    };
    let sender = std::net::UdpSocket::bind((Ipv4Addr::new(127, 0, 9, 32), 0)).unwrap();
    let valid_datagram = datagram::HeartbeatCodec::new(&n1.cluster_id, &n1.heartbeat_key).encode(&heartbeat).0;
    let forged_datagram = datagram::HeartbeatCodec::new(&n1.cluster_id, &[0; 32]).encode(&heartbeat).0;
    let foreign_datagram = datagram::HeartbeatCodec::new("another", &n1.heartbeat_key).encode(&heartbeat).0;
    // Send the valid datagram last: when it is heard, the others have arrived too. The replay follows after that.
    for bytes in [&forged_datagram, &foreign_datagram, &valid_datagram] {
        sender.send_to(bytes, (Ipv4Addr::new(127, 0, 9, 31), port)).unwrap();
    }
    wait_until(&heartbeats, "the good one", |contacts| contacts.peers["n2"].current_boot().is_some()).await;
    sender.send_to(&valid_datagram, (Ipv4Addr::new(127, 0, 9, 31), port)).unwrap();
    wait_until(&heartbeats, "the link goes down: the replay did not count", |contacts| {
        contacts.peers["n2"].links[0].state == LinkState::Down
    })
    .await;
    use datagram::HeartbeatRefusal::{BadSignature, OtherCluster, Replayed};
    assert_eq!(
        heartbeats.contacts().refused_datagram_counts,
        [(BadSignature, 1), (OtherCluster, 1), (Replayed, 1)].into()
    );
}
