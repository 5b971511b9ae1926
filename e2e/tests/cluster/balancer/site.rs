//! A Balancer with several ports, routes and certificates, and with servers outside the cluster.

use hafen_harness::balancer::load::load_during;
use hafen_harness::balancer::{ADDRESS, MANIFEST, Shop, URL, install_certificate, on_all_nodes, shop_manifests};
use hafen_harness::checks::{assert_contains, assert_refused, wait_for_command};
use hafen_harness::manifests::{Manifests, edit};

fn start_site() -> (Shop, Manifests) {
    let mut manifests = shop_manifests(2);
    let text = manifests.get_mut(MANIFEST).expect("it is one of the manifests");
    text.truncate(text.rfind("---").expect("the Balancer is its last document"));
    text.push_str(include_str!("site.yaml"));
    let shop = Shop::prepare();
    let lab = &shop.cluster.lab;
    on_all_nodes(lab, "mv /etc/shop.pem /etc/first.pem");
    install_certificate(lab, "old.example.org", 10);
    for (unit, port) in [("large", 9001), ("small", 9002)] {
        let command = format!("systemd-run -q --unit {unit} python3 /srv/shared/backend.py {unit} {port}");
        lab.node("n3").sh(&format!("touch /etc/api.conf && {command}")).ok();
    }
    shop.deploy(&manifests);
    (shop, manifests)
}

/// Every name resolves to the Balancer's address.
fn curl(shop: &Shop, arguments: &str) -> String {
    shop.cluster.lab.client_sh(&format!("curl -ks --noproxy '*' --connect-to ::{ADDRESS}: {arguments} 2>&1")).ok()
}

#[test]
fn each_request_reaches_its_route_and_the_status_has_every_backend() {
    let (shop, mut manifests) = start_site();
    for (url, version) in [
        ("https://shop.test/", "param-1"),
        ("https://shop.test/images2", "param-1"),
        ("https://shop.test/images", "images-1"),
        ("https://shop.test:8443/images/a.png", "images-1"),
        ("https://OLD.example.org:8443/images/a.png", "images-1"),
        ("http://shop.test:81/", "images-1"),
        ("https://old.example.org/", "n3"),
        ("https://new.example.org/images", "n3"),
    ] {
        assert_contains(&curl(&shop, url), version);
    }
    assert_eq!(curl(&shop, "'https://a.example.org/[1-40]'").matches("large").count(), 30);
    let redirect = "-w '%{http_code} %{redirect_url}' 'http://shop.test:80/a?b=c'";
    assert_eq!(curl(&shop, redirect), "301 https://shop.test/a?b=c");
    assert_eq!(curl(&shop, &format!("-d order {redirect}")), "308 https://shop.test/a?b=c");
    assert_contains(&curl(&shop, "-v https://old.example.org"), "CN=old.example.org");
    assert_contains(&curl(&shop, "-v https://shop.test"), "CN=first");

    edit(&mut manifests, MANIFEST, "balance: RoundRobin", "check: { path: /missing }");
    assert_refused(&shop.cluster.push("n1", &manifests, ""), &["10.77.0.13:9001 fails the check of the route archive"]);

    let status = shop.cluster.hafen("n3", "status").stdout;
    assert_contains(&status, &format!("{ADDRESS}:443,80,81,82,8443 on {}, 12 of 12 backends", shop.address_node()));
    assert_contains(&status, "old-images: images on n2");
    shop.cluster.lab.node("n3").sh("systemctl stop small").ok();
    wait_for_command(
        &shop.cluster,
        "n3",
        "hafen status | grep 'the server 10.77.0.13:9002 gets no requests from shop'",
    );
    shop.cluster.lab.node("n3").sh("systemctl stop large").ok();
    wait_for_command(&shop.cluster, "n3", "hafen status | grep 'the route archive of shop serves no requests'");
    wait_for_command(&shop.cluster, "n3", "hafen status | grep 'certificate 2 of shop on n1.* expires'");
}

#[test]
#[ignore = "takes minutes: make balancer-test"]
fn updates_and_drains_lose_no_request_on_any_route() {
    let (shop, mut manifests) = start_site();
    let lab = &shop.cluster.lab;
    let mut version = 1;
    for url in [format!("{URL}:8443/images"), format!("{URL}:82")] {
        let report = load_during(lab, &url, || {
            edit(&mut manifests, MANIFEST, &format!("images-{version}"), &format!("images-{}", version + 1));
            version += 1;
            shop.deploy(&manifests);
            shop.drain_and_return(&shop.address_node());
        });
        report.assert_only_idle_races(&format!("an update and a drain at {url}"), 1);
    }
    let report = load_during(lab, &format!("{URL}/images"), || {
        edit(&mut manifests, MANIFEST, "weight: 3", "weight: 5");
        edit(&mut manifests, MANIFEST, "[443, 8443]", "[443, 8443, 9443]");
        shop.deploy(&manifests);
        shop.push_and_await_rollback(&manifests, "images-3");
    });
    report.assert_no_failure("a changed Balancer, and a bad version behind a route");
}
