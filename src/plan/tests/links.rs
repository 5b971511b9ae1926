//! Addresses on nodes that have lost their link.

use super::*;
use hafen_state::{LinkFault, LinkFaultKind};

pub(super) fn lose_link(cluster: &mut TestCluster, node: &str, addresses: &[&str]) {
    let fault =
        LinkFault { kind: LinkFaultKind::Down, resources: addresses.iter().map(|name| (*name).into()).collect() };
    cluster.state.observations.entry(node.into()).or_default().link_faults.insert("eth0".to_owned().into(), fault);
}

/// Adds a service on n1 with the constraints of `address`.
fn add_service(cluster: &mut TestCluster, service: &str, address: &str) {
    cluster.add_resources(&[service, address]);
    cluster.add_order(address, service);
    cluster.spec.add_colocation(address, service, Strength::Required, 1);
    cluster.resource_mut(service).stickiness = 1_000_000;
    cluster.add_running(&[&format!("{service}@n1"), &format!("{address}@n1")]);
}

#[test]
fn a_service_follows_its_address_unless_no_eligible_node_has_a_link() {
    let mut cluster = two_nodes();
    add_service(&mut cluster, "a", "a-ip");
    add_service(&mut cluster, "b", "b-ip");
    cluster.add_location("b", "n1", Strength::Required, 1);
    lose_link(&mut cluster, "n1", &["a-ip", "b-ip"]);
    assert_eq!(cluster.placement_text(), "a@n2 a-ip@n2 b@n1 b-ip@n1");
    lose_link(&mut cluster, "n2", &["a-ip", "b-ip"]);
    assert_eq!(cluster.placement_text(), "a@n1 a-ip@n1 b@n1 b-ip@n1");
}

#[test]
fn a_lost_link_moves_a_service_only_to_a_node_that_has_confirmed_its_own() {
    let mut cluster = three_nodes();
    add_service(&mut cluster, "a", "a-ip");
    lose_link(&mut cluster, "n1", &["a-ip"]);
    cluster.state.awaited_link_confirmations = ["n2", "n3"].map(|node| (node.into(), LogIndex(7))).into();
    assert_eq!(cluster.placement_text(), "a@n1 a-ip@n1");
    cluster.state.awaited_link_confirmations.remove("n3");
    assert_eq!(cluster.placement_text(), "a@n3 a-ip@n3");
}

/// A clone with the constraints of `address`, which is on n1. Its instance on n2 runs.
fn clone_with_address() -> TestCluster {
    let mut cluster = three_nodes();
    cluster.add_resources(&["web", "ip"]).resource_mut("ip").agent = "ocf:heartbeat:IPaddr2".parse().unwrap();
    cluster.add_clone("webs", "web");
    cluster.add_order("webs", "ip");
    cluster.spec.add_colocation("ip", "webs", Strength::Required, 1);
    cluster.probe_all().add_running(&["web:1@n2"]);
    cluster
}

#[test]
fn the_address_of_a_clone_leaves_a_failed_instance_for_one_that_works() {
    let mut cluster = clone_with_address();
    cluster.add_running(&["web:0@n1", "ip@n1"]).add_failure("web:0@n1", FailureKind::Failed);
    assert!(cluster.placement_text().starts_with("ip@n2"), "{}", cluster.placement_text());
    cluster.add_failure("web:1@n2", FailureKind::Failed);
    assert!(cluster.placement_text().starts_with("ip@n1"), "{}", cluster.placement_text());
}

#[test]
fn the_address_of_a_clone_waits_for_no_other_instance() {
    let mut cluster = clone_with_address();
    cluster.add_claim("web:0@n1", Phase::Starting, Role::Started);
    assert!(cluster.steps_text().contains("!Start ip@n2"), "{}", cluster.steps_text());
}

#[test]
fn the_address_of_a_clone_migrates_before_its_instance_stops() {
    let mut cluster = clone_with_address();
    let address = cluster.resource_mut("ip");
    (address.migratable, address.multiple_active) = (true, MultipleActive::StopUnexpected);
    cluster.add_running(&["web:0@n1", "web:2@n3", "ip@n1"]).drain("n1");
    assert_eq!(cluster.run_plan(), "MigrateTo ip@n1, MigrateFrom ip@n2, Stop web:0@n1");
}

#[test]
fn the_promoted_role_follows_its_address_only_to_a_replica_that_may_be_promoted() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["db", "ip"]);
    cluster.add_clone("dbs", "db").promotable = Some(hafen_model::Promotable { max: 1, per_node: 1 });
    cluster.spec.add_colocation("ip", "dbs", Strength::Required, 1).with.role = Some(Role::Promoted);
    cluster.add_promoted("db:0@n1").add_running(&["db:1@n2", "ip@n1"]).set_attribute("n1", "master-db", "1000");
    lose_link(&mut cluster, "n1", &["ip"]);
    assert!(cluster.placement_text().ends_with("ip@n1"), "{}", cluster.placement_text());
    cluster.set_attribute("n2", "master-db", "10");
    assert!(cluster.placement_text().ends_with("ip@n2"), "{}", cluster.placement_text());
}

#[test]
fn no_replica_is_assigned_to_a_silent_node_because_the_promotion_would_wait_for_it() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["db"]);
    cluster.add_clone("dbs", "db");
    let assigned_nodes = |cluster: &TestCluster| {
        let assignment = crate::assign_avoiding_silent_nodes(&cluster.spec, &cluster.state, &["n2".into()].into());
        Vec::from_iter(assignment.placements.values().flatten().map(|placement| placement.node.to_string()))
    };
    assert_eq!(assigned_nodes(&cluster), ["n1"]);
    cluster.add_running(&["db:0@n1", "db:1@n2"]);
    assert_eq!(assigned_nodes(&cluster), ["n1", "n2"]);
}

#[test]
fn a_lost_link_outweighs_an_avoided_node_and_a_failed_start_whose_retry_is_due() {
    let mut cluster = two_nodes();
    add_service(&mut cluster, "a", "a-ip");
    cluster.add_location("a", "n2", Strength::Avoid, 50);
    lose_link(&mut cluster, "n1", &["a-ip"]);
    assert_eq!(cluster.placement_text(), "a@n2 a-ip@n2");
    cluster.add_history("a@n2", 1).start_failed = true;
    assert_eq!(cluster.placement_text(), "a@n1 a-ip@n1");
    cluster.state.now_ms += 10_000;
    assert_eq!(cluster.placement_text(), "a@n2 a-ip@n2");
}

#[test]
fn a_service_that_has_failed_too_often_is_retried_instead_of_moved_to_a_node_without_a_link() {
    let mut cluster = two_nodes();
    add_service(&mut cluster, "a", "a-ip");
    cluster.state.claims.retain(|key, _| key.instance.resource.as_str() != "a");
    cluster.add_history("a@n1", 3);
    assert_eq!(cluster.placement_text(), "a@n2 a-ip@n2");
    lose_link(&mut cluster, "n2", &["a-ip"]);
    assert!(!cluster.placement_text().contains("@n2"), "{}", cluster.placement_text());
    cluster.state.now_ms += 30_000;
    assert_eq!(cluster.placement_text(), "a@n1 a-ip@n1");
}

#[test]
fn a_failed_start_is_retried_with_a_link_even_if_failures_never_expire() {
    let mut cluster = two_nodes();
    add_service(&mut cluster, "a", "a-ip");
    cluster.resource_mut("a").failure.timeout = std::time::Duration::ZERO;
    cluster.add_resources(&["later"]).add_order("a", "later");
    cluster.state.claims.retain(|key, _| key.instance.resource.as_str() != "a");
    let history = cluster.add_history("a@n1", 1);
    (history.start_failed, history.retry_ms) = (true, u64::MAX);
    lose_link(&mut cluster, "n2", &["a-ip"]);
    assert!(!cluster.placement_text().contains("@n2"), "{}", cluster.placement_text());
}

#[test]
fn a_router_that_nobody_reaches_keeps_no_address_on_a_pulled_cable() {
    let mut cluster = two_nodes();
    add_service(&mut cluster, "a", "a-ip");
    lose_link(&mut cluster, "n1", &["a-ip"]);
    let fault = LinkFault { kind: LinkFaultKind::Down, resources: ["a-ip".into()].into() };
    cluster
        .state
        .observations
        .entry("n2".into())
        .or_default()
        .link_faults
        .insert("192.0.2.254".to_owned().into(), fault);
    assert_eq!(cluster.placement_text(), "a@n2 a-ip@n2");
}

#[test]
fn an_added_address_restarts_nothing_but_another_prerequisite_does() {
    for (agent, expected) in
        [("ocf:heartbeat:IPaddr2", "Start new@n1"), ("ocf:heartbeat:Filesystem", "Stop a@n1, Start new@n1, Start a@n1")]
    {
        let mut cluster = two_nodes();
        add_service(&mut cluster, "a", "a-ip");
        cluster.add_resources(&["new"]).add_order("new", "a");
        cluster.resource_mut("new").agent = agent.parse().unwrap();
        cluster.spec.add_colocation("new", "a", Strength::Required, 1);
        assert_eq!(cluster.run_plan(), expected);
    }
}

/// Two backends on n1 and n2, which may run on these nodes, and a Balancer whose address has this IP.
fn balanced_cluster(nodes: &[&str], ip: &str) -> TestCluster {
    let mut cluster = TestCluster::new(nodes);
    for (index, node) in cluster.spec.nodes.values_mut().enumerate() {
        node.addresses = vec![format!("192.0.2.{}", index + 1).parse().unwrap()];
    }
    cluster.add_resources(&["api", "ip", "web"]).add_clone("apis", "api").max = Some(2);
    let address = cluster.resource_mut("ip");
    address.agent = "ocf:heartbeat:IPaddr2".parse().unwrap();
    address.params.insert("ip".into(), ip.into());
    cluster.add_running(&["api:0@n1", "api:1@n2", "ip@n1", "web@n1"]);
    let balancer = Balancer {
        addresses: vec!["ip".into()],
        port: 80,
        backend: "api".into(),
        backend_port: 8080,
        check: HealthCheckMethod::Tcp("localhost:8080".into()),
        backend_nodes: Vec::new(),
        routing: None,
    };
    cluster.spec.balancing.balancers.insert("web".into(), balancer);
    cluster.run_plan();
    cluster
}

#[test]
fn a_backend_leaves_a_node_where_its_balancer_cannot_reach_it() {
    for (ip, steps) in [("192.0.2.100", "Stop api:1@n2, Start api:1@n3"), ("198.51.100.100", "")] {
        let mut cluster = balanced_cluster(&["n1", "n2", "n3"], ip);
        lose_link(&mut cluster, "n2", &["ip"]);
        assert_eq!(cluster.run_plan(), steps, "{ip}");
    }
}

#[test]
fn an_update_keeps_the_only_backend_that_its_balancer_reaches() {
    let mut cluster = balanced_cluster(&["n1", "n2"], "192.0.2.100");
    lose_link(&mut cluster, "n2", &["ip"]);
    assert_eq!(cluster.run_plan(), "");
    cluster.spec.updates.insert("apis".into(), UpdatePolicy { at_once: 1, at_least: 1 });
    cluster.resource_mut("api").params.insert("version".into(), "2".into());
    assert_eq!(cluster.run_plan(), "Stop api:1@n2, Start api:1@n2");
    for fault in cluster.state.observations.get_mut("n2").unwrap().link_faults.values_mut() {
        fault.kind = LinkFaultKind::Unstable;
    }
    assert_eq!(cluster.run_plan(), "", "HAProxy does not use n2 yet");
    cluster.state.observations.clear();
    assert_eq!(cluster.run_plan(), "Stop api:0@n1, Start api:0@n1");
}
