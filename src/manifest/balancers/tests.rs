//! Tests the expansion of Balancers, and that HAProxy accepts every generated configuration.

use crate::{SourceFile, load, render_manifests};
use expect_test::expect;
use hafen_files::{RenderContext, Renderer};
use hafen_model::{AgentCatalogue, FileSetId, HealthCheckMethod, Role, Spec, UpdatePolicy};
use std::time::Duration;

fn document(kind: &str, name: &str, spec: &str) -> String {
    format!("---\napiVersion: hafen/v1alpha1\nkind: {kind}\nmetadata: {{ name: {name} }}\nspec: {{ {spec} }}\n")
}

fn backends() -> String {
    document("Resource", "api", "agent: systemd:api") + &document("Clone", "apis", "resource: api")
}

fn shop(fields: &str) -> String {
    document(
        "Balancer",
        "shop",
        &format!("address: 192.0.2.80/24, port: 80, backends: {{ resource: apis, port: 8080 }}, {fields}"),
    )
}

fn manifest_files(backends: &str, balancers: &str) -> Vec<SourceFile> {
    let texts = [
        ("cluster.yaml", include_str!("../../../manifests/balancer/cluster.yaml")),
        ("nodes.yaml", include_str!("../../../manifests/balancer/nodes.yaml")),
        ("api.yaml", backends),
        ("shop.yaml", balancers),
        ("own.cfg.j2", "listen own\n  bind {{ service().address }}:{{ params.port }}\n"),
        ("released.cfg.j2", include_str!("released.cfg.j2")),
    ];
    texts.map(|(path, text)| SourceFile { path: path.into(), bytes: text.into() }).into()
}

#[track_caller]
fn load_spec(files: &[SourceFile]) -> Spec {
    let loaded = load(files, &AgentCatalogue::default());
    assert_eq!(loaded.diagnostics, []);
    loaded.spec.unwrap()
}

fn haproxy_config(spec: &Spec) -> String {
    let secrets = [Default::default()];
    let context =
        RenderContext { node: &"n1".into(), role: Role::Started, placements: &Default::default(), secrets: &secrets };
    let files = Renderer::new(&spec.files).render(&FileSetId::Resource("shop".into()), context).unwrap();
    files.into_iter().filter(|(path, _)| path.ends_with(".cfg")).map(|(_, file)| file.text).collect()
}

/// What release 0.3 accepts.
const BASIC_FIELDS: [&str; 4] = [
    "",
    "check: { path: '/health?full=1&x=%20', interval: 500ms }, sticky: Cookie, balance: RoundRobin",
    "mode: Tcp, sticky: SourceAddress, check: { path: / }",
    "reuse: true, drain: 100d, timeout: 100d, maxConnections: 10",
];
const EXTERNAL: &str = "backends: [{ address: 192.0.2.50, port: 80, weight: 256 }, { address: 192.0.2.51, port: 81 }]";

fn route(fields: &str) -> String {
    shop(&format!("routes: {{ a: {{ {EXTERNAL}, {fields} }} }}"))
}

fn config_of(balancer: &str) -> String {
    haproxy_config(&load_spec(&manifest_files(&backends(), balancer)))
}

#[test]
fn haproxy_accepts_every_form_without_a_warning() {
    let many_routes =
        Vec::from_iter((0..300).map(|n| format!("r{n}: {{ host: h{n}, backends: {{ resource: api, port: 81 }} }}")));
    let routed_balancers = [
        route("host: ['*.a.org', b.org], path: ['/a,b(c)', /d/], sticky: Cookie, check: { path: /up }"),
        route("port: 25, mode: Tcp")
            .replace("192.0.2.5", "'2001:db8::5")
            .replace(", port: 80, w", "', port: 80, w")
            .replace("51,", "51',"),
        route("path: /")
            .replace("backends: { resource: apis, port: 8080 }", &format!("acmeThumbprint: -{}", "a".repeat(42))),
        route("host: a.org").replace("port: 80, b", "port: [8443, 9443], redirectFrom: 80, mode: Tcp, b"),
        shop("").replace("8080", "8080, weight: { n2: 3 }"),
        shop(&format!("routes: {{ {} }}", many_routes.join(", "))),
    ];
    for balancer in BASIC_FIELDS.map(shop).into_iter().chain(routed_balancers) {
        let config = config_of(&balancer.replace("192.0.2.80/24", "['2001:db8::80/64', 192.0.2.80/24]"));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &config).unwrap();
        let output = std::process::Command::new("/usr/sbin/haproxy")
            .args(["-dW", "-c", "-f"])
            .arg(file.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{config}\n{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// So an upgrade reloads no HAProxy, and a copy of that template keeps working.
#[test]
fn a_basic_balancer_gets_the_file_of_release_0_3_and_needs_no_upgrade() {
    for fields in BASIC_FIELDS {
        let balancer = shop(&format!("template: released.cfg.j2, {fields}"));
        assert_eq!(config_of(&shop(fields)), config_of(&balancer));
        assert_eq!(load_spec(&manifest_files(&backends(), &balancer)).balancing.balancers["shop"].routing, None);
    }
}

#[test]
fn the_hosts_of_routes_are_found_in_the_spec() {
    let spec = load_spec(&manifest_files(&backends(), &route("host: ['*.a.org', B.org, c.org], path: /d")));
    let params = &spec.files.of_resource(&"shop".into()).unwrap().parts[0].params;
    assert_eq!(crate::hosts_of_routes(params), ["b.org", "c.org"].into());
}

#[test]
fn the_most_specific_host_wins_and_then_the_longest_path() {
    let conditions = [
        "path: /a/b/c",
        "host: '*.org'",
        "host: '*.a.org'",
        "host: x.a.org",
        "host: X.a.org, path: /a",
        "host: x.a.org, path: /a/b",
    ];
    let routes = conditions.iter().enumerate().map(|(index, fields)| format!("r{index}: {{ {fields}, {EXTERNAL} }}"));
    let config = config_of(&shop(&format!("routes: {{ {} }}", Vec::from_iter(routes).join(", "))));
    let order: String = config.split("use_backend route-r").skip(1).map(|rest| &rest[..1]).collect();
    assert_eq!(order, "543210");
}

#[test]
fn the_services_of_all_routes_and_all_ports_get_gates() {
    let backends = backends()
        + &document("Resource", "admin", "agent: systemd:admin")
        + &document("Clone", "admins", "resource: admin");
    let routes =
        "routes: { a: { port: 81, backends: [{ resource: admins, port: 9000 }, { resource: api, port: 9001 }] } }";
    let spec = load_spec(&manifest_files(&backends, &shop(routes)));
    let ports = |name: &str| Vec::from_iter(spec.balancing.gates[name].ports.clone());
    assert_eq!(["shop-address", "api", "admin"].map(ports), [vec![80, 81], vec![8080, 9001], vec![9000]]);
    assert_eq!(spec.updates["admins"], UpdatePolicy { at_once: 1, at_least: 1 });
}

#[test]
fn a_template_replaces_all_but_the_global_section() {
    let config = haproxy_config(&load_spec(&manifest_files(&backends(), &shop("template: own.cfg.j2"))));
    assert!(config.ends_with("monitor-uri /\nlisten own\n  bind 192.0.2.80:80\n"), "{config}");
}

#[test]
fn two_balancers_share_the_gate_of_the_last_member_of_a_group() {
    let backends = document("Resource", "cache", "agent: systemd:cache")
        + &document("Resource", "api", "agent: systemd:api, gate: { port: 9000 }")
        + &document("Group", "stack", "members: [cache, api]")
        + &document("Clone", "apis", "resource: stack");
    let admin =
        "address: 192.0.2.81/24, port: 80, backends: { resource: api, port: 8081 }, drain: 1m, check: { path: /up }";
    let spec = load_spec(&manifest_files(&backends, &(shop("") + &document("Balancer", "admin", admin))));
    let gate = &spec.balancing.gates["api"];
    assert_eq!((&gate.ports, gate.drain), (&[8080, 8081, 9000].into(), Duration::from_secs(60)));
    assert_eq!(spec.updates, [("apis".into(), UpdatePolicy { at_once: 1, at_least: 1 })].into());
    let health = spec.files.health_check_on(&"n2".into(), spec.files.health_check(&"api".into()).unwrap());
    assert_eq!(health.method, HealthCheckMethod::Http("http://10.77.0.12:8081/up".into()));
}

#[test]
fn a_single_backend_can_be_updated() {
    let backends = backends().replace("resource: api", "resource: api, max: 1");
    let spec = load(&manifest_files(&backends, &shop("")), &AgentCatalogue::default()).spec.unwrap();
    assert_eq!(spec.updates["apis"].at_least, 0);
}

#[test]
fn rendered_manifests_mean_the_same() {
    let balancer = shop("nodes: [n1, n2], tls: { certificate: { file: /a }, key: { file: /b } }");
    let files = manifest_files(&backends(), &balancer.replace("port: 80,", "port: 443,"));
    let documents = render_manifests(&files).documents;
    let text: String = documents.iter().map(|document| format!("---\n{}\n", document.value)).collect();
    let rendered = load_spec(&[SourceFile { path: "all.yaml".into(), bytes: text.into() }]);
    let spec = load_spec(&files);
    assert_eq!(
        (rendered.balancing, rendered.updates, rendered.locations),
        (spec.balancing, spec.updates, spec.locations)
    );
}

#[test]
fn each_mistake_gets_a_finding_at_its_field() {
    let mut findings = String::new();
    for balancer in [
        shop("").replace("apis", "apiz"),
        shop("").replace("apis", "shop"),
        shop("").replace("8080", "80"),
        shop("").replace("8080", "7443"),
        shop("").replace("8080", "0"),
        shop("").replace("name: shop", "name: api"),
        shop("").replace("name: shop", "name: \"a\\nlisten b\""),
        shop("").replace("192.0.2.80/24", "\"192.0.2.80\\nlisten b\""),
        shop("").replace("192.0.2.80/24", "[]"),
        shop("").replace("192.0.2.80", "10.77.0.11"),
        shop("") + &document("Resource", "web", "agent: systemd:web, address: 192.0.2.80/24"),
        shop("check: { path: \"/a'\\n  server evil 192.0.2.9:80\" }"),
        shop("check: { path: '/{{ secrets.key }}' }"),
        shop("mode: Tcp, sticky: Cookie"),
        shop("drain: 0s"),
        shop("nodes: [n4]"),
        shop("template: missing.j2"),
        shop("tls: { certificate: { file: shop.pem } }"),
        shop("tls: [{ certificate: { file: /a } }, { certificate: { file: b } }]"),
        shop("tls: []"),
        shop("") + &shop("").replace("name: shop", "name: plain"),
        shop("").replace("port: 80,", "port: [],"),
        shop("").replace("port: 80,", "port: [80, 80],"),
        shop("").replace("resource: apis,", ""),
        shop("").replace("backends: { resource: apis, port: 8080 },", ""),
        shop("").replace("8080", "8080, weight: { n4: 1 }"),
        shop("").replace("8080", "8080, weight: 257"),
        shop("redirectFrom: 81"),
        shop("acmeThumbprint: \"a'\\nlisten b\""),
        route(""),
        route("path: /a").replace("routes:", "template: released.cfg.j2, routes:"),
        route("port: 80"),
        route("port: 81, tls: true"),
        route("port: 81, host: a"),
        route("host: a, mode: Tcp, path: /a"),
        route("host: \"a }\\nlisten b\""),
        route("host: '{{ secrets.key }}'"),
        route("path: \"/a' }\\nlisten b\""),
        route("path: '/a/*'"),
        route("path: /a, check: { path: \"/'\\nlisten b\" }"),
        route("path: /a").replace("{ a:", "{ \"a\\nlisten b\":"),
        route("path: /a").replace("192.0.2.50", "web.example.org"),
        route("path: /a").replace("192.0.2.50", "192.0.2.80"),
        route(&format!("path: /a }}, b: {{ path: /a/, {EXTERNAL}")),
    ] {
        for finding in load(&manifest_files(&backends(), &balancer), &AgentCatalogue::default()).diagnostics {
            findings +=
                &format!("{}:{}:{} {} {}\n", finding.file, finding.line, finding.column, finding.code, finding.message);
        }
    }
    expect![[r#"
        shop.yaml:5:65 HA0402 there is no resource `apiz`
        shop.yaml:5:65 HA0407 `shop` is not a service that listens at the address of its node
        shop.yaml:5:39 HA0571 port 80 is taken by `api` on n1
        shop.yaml:5:77 HA0571 port 7443 is taken by hafen
        shop.yaml:5:77 HA0305 `port` must be between 1 and 65535, not 0
        shop.yaml:4:19 HA0401 the name `api` is already used by a Resource at api.yaml:4:19
        shop.yaml:4:19 HA0303 `a
        listen b` is not a valid name
        shop.yaml:5:18 HA0206 `192.0.2.80
        listen b` is not a valid IP address
        shop.yaml:5:18 HA0205 a Balancer needs an address
        shop.yaml:5:18 HA0565 10.77.0.11 is the address of the node `n1`; stopping this service would remove it
        shop.yaml:5:18 HA0405 the address 192.0.2.80 is also that of `web-address`
        shop.yaml:5:100 HA0317 "/a'\n  server evil 192.0.2.9:80" is not the path of a URL
        shop.yaml:5:100 HA0317 "/{{ secrets.key }}" is not the path of a URL
        shop.yaml:5:104 HA0515 `mode: Tcp` has no cookies
        shop.yaml:5:92 HA0308 `drain` must not be zero
        shop.yaml:4:19 HA0519 `shop` has no eligible node: n1, n2, n3 excluded by `shop-proxies-nodes` (shop.yaml:5:92)
        shop.yaml:5:93 HA0402 there is no node `n4`
        shop.yaml:5:95 HA0801 there is no template `missing.j2`
        shop.yaml:5:113 HA0309 `shop.pem` is not an absolute path
        shop.yaml:5:145 HA0309 `b` is not an absolute path
        shop.yaml:5:39 HA0580 port 80 would serve TLS, but its clients speak plain HTTP
        shop.yaml:5:90 HA0205 `tls` has no certificate
        shop.yaml:5:18 HA0405 the address 192.0.2.80 is also that of `plain-address`
        shop.yaml:10:18 HA0405 the address 192.0.2.80 is also that of `shop-address`
        shop.yaml:5:39 HA0205 a Balancer needs a port
        shop.yaml:5:44 HA0571 `shop` already listens on port 80
        shop.yaml:5:53 HA0205 a backend needs `resource` or `address`
        shop.yaml:4:19 HA0205 `shop` needs `backends`
        shop.yaml:5:93 HA0402 there is no node `n4`
        shop.yaml:5:91 HA0305 `weight` must be between 1 and 256, not 257
        shop.yaml:5:99 HA0515 no other port serves HTTPS
        shop.yaml:5:101 HA0303 "a'\nlisten b" is not the thumbprint of an ACME account
        shop.yaml:5:98 HA0205 the route `a` needs a `host`, `path` or `port`
        shop.yaml:5:95 HA0576 the template has no `backend route-a`, so the route `a` gets no requests
        shop.yaml:5:201 HA0571 `shop` already listens on port 80
        shop.yaml:5:201 HA0205 port 81 has no certificate
        shop.yaml:5:201 HA0515 a route with a `port` of its own gets all requests to it
        shop.yaml:5:210 HA0515 only a route with a `port` of its own can set `mode`
        shop.yaml:5:221 HA0515 `mode: Tcp` has no paths
        shop.yaml:5:201 HA0303 "a }\nlisten b" is not a host name
        shop.yaml:5:201 HA0303 "{{ secrets.key }}" is not a host name
        shop.yaml:5:201 HA0317 "/a' }\nlisten b" is not the path of a URL
        shop.yaml:5:201 HA0317 a route cannot select by `/a/*`
        shop.yaml:5:220 HA0317 "/'\nlisten b" is not the path of a URL
        shop.yaml:5:95 HA0303 "a\nlisten b" is not a valid name
        shop.yaml:5:122 HA0304 `web.example.org` is not an IP address
        shop.yaml:5:122 HA0515 `shop` would send requests to itself
        shop.yaml:5:210 HA0515 the routes `a` and `b` select the same requests
    "#]]
    .assert_eq(&findings);
}
