//! What the status says about the backends of several routes.

use super::*;
use crate::operate::last_backend::ensure_a_backend_stays_up;
use hafen_model::{Digest, HealthCheckMethod, LogIndex, Revision, Routing};
use hafen_state::Target;
use hafen_state::testing::TestCluster;
use serde_json::json;
use std::sync::Arc;

/// The proxy and the name of each server. The last one is in no route.
const SERVERS: [(&str, &str); 6] = [
    ("backends", "n1"),
    ("backends", "n2"),
    ("route-images", "n1"),
    ("route-images", "n2"),
    ("route-images", "192.0.2.50:80"),
    ("legacy", "n1"),
];

fn route(name: Option<&str>, resource: &str, external_servers: Vec<SocketAddr>) -> Route {
    let (check, nodes) = (HealthCheckMethod::Tcp(String::new()), vec!["n1".into(), "n2".into()]);
    let service = BackendService { resource: resource.into(), port: 8080, check, nodes };
    Route { name: name.map(str::to_owned), services: vec![service], external_servers, check_path: None }
}

fn site() -> State {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["shop-address", "api", "cache"]);
    cluster.add_clone("apis", "api");
    cluster.add_clone("caches", "cache");
    cluster.add_running(&["shop-address@n1", "api:0@n1", "api:1@n2", "cache:0@n1", "cache:1@n2"]);
    let routes =
        vec![route(None, "api", vec![]), route(Some("images"), "cache", vec!["192.0.2.50:80".parse().unwrap()])];
    let BackendService { resource: backend, port: backend_port, check, nodes: backend_nodes } =
        routes[0].services[0].clone();
    let routing = Some(Routing { ports: [80].into(), plain_ports: [80].into(), routes });
    let addresses = vec!["shop-address".into()];
    let balancer = Balancer { addresses, port: 80, backend, backend_port, check, backend_nodes, routing };
    cluster.spec.balancing.balancers.insert("shop".into(), balancer);
    let (revision, spec) = (Revision::new("a".repeat(40)), Digest::default());
    cluster.state.specs.insert(spec, Arc::new(cluster.spec));
    cluster.state.target = Some(Target { revision, spec, accepted_at: LogIndex(1), accepted_ms: 0, by: "ann".into() });
    cluster.state
}

/// The servers with these indexes in [`SERVERS`] are down.
fn reports(down_servers: &[usize]) -> ProxyReports {
    let mut report = ProxyReport::default();
    for (index, (proxy, name)) in SERVERS.into_iter().enumerate() {
        let server =
            ServerStatistics { proxy: proxy.into(), is_up: !down_servers.contains(&index), ..Default::default() };
        report.servers.get_or_insert_default().entry(name.into()).or_insert(server.clone());
        report.servers_by_proxy.entry(proxy.into()).or_default().insert(name.into(), server);
    }
    [("n1".into(), [("shop".into(), report)].into())].into()
}

#[test]
fn each_route_has_its_own_problems_and_a_server_of_a_template_only_warns() {
    let problems = |down_servers: &[usize]| balancer_problems(&site(), &reports(down_servers), 0);
    assert_eq!(problems(&[5]), []);
    assert_eq!(
        template_backend_warnings(&site(), &reports(&[5])),
        ["the server `legacy: n1` in the template of shop fails its check; `hafen why shop` shows how"]
    );
    assert!(matches!(&problems(&[2])[..], [ProblemKind::BackendDown { resource, .. }] if resource.as_str() == "cache"));
    assert!(matches!(&problems(&[4])[..], [ProblemKind::ExternalServerDown { server, .. }] if server == SERVERS[4].1));
    assert!(
        matches!(&problems(&[2, 3, 4])[..], [ProblemKind::RouteDown { route: Some(route), .. }] if route == "images")
    );
}

#[test]
fn a_drain_must_leave_each_route_a_backend_that_is_up() {
    let state = site();
    let operation = crate::types::Operation::Drain { node: "n2".into() };
    let request = serde_json::from_value(json!({ "operation": operation, "reason": "" })).unwrap();
    let may_drain = |down_servers: &[usize]| {
        let balancers = balancer_views(&state, &reports(down_servers));
        ensure_a_backend_stays_up(state.spec().unwrap(), &balancers, &request).is_ok()
    };
    assert_eq!([&[][..], &[2], &[2, 4], &[0]].map(may_drain), [true, true, false, false]);
}

#[test]
fn an_instance_counts_in_all_routes_that_use_it() {
    let routes = [route(None, "api", vec![]), route(Some("images"), "api", vec![])];
    let report = &reports(&[2])["n1"]["shop"];
    let is_up = |node: &str| report.instance(&routes, &"api".into(), &node.into()).unwrap().is_up;
    assert_eq!(["n1", "n2"].map(is_up), [false, true]);
}
