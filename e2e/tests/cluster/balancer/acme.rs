//! Follows the steps for ACME in docs/routes.md, with certbot and the test server Pebble. Both run on n3.

use hafen_harness::balancer::{ADDRESS, MANIFEST, Shop, shop_manifests};
use hafen_harness::checks::wait_for_command;
use hafen_harness::cluster::WAIT_TIMEOUT;
use hafen_harness::manifests::edit;
use hafen_harness::paths::repository_path;
use hafen_harness::units::write_file;

const PEBBLE_CONFIG: &str = r#"{ "pebble": {
    "listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
    "certificate": "/root/pebble.pem", "privateKey": "/root/pebble.key", "httpPort": 80, "tlsPort": 443
} }"#;
/// Without the last variable, Pebble may issue a certificate without a new challenge.
const START_PEBBLE: &str = "openssl req -x509 -newkey rsa:2048 -nodes -keyout /root/pebble.key -out /root/pebble.pem \
    -subj /CN=localhost -addext subjectAltName=DNS:localhost && systemd-run -q -E PEBBLE_VA_NOSLEEP=1 \
    -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 pebble -config /root/pebble.json";
const ENVIRONMENT: &str = "set -e; export HOME=/root REQUESTS_CA_BUNDLE=/root/pebble.pem no_proxy='*'";
/// Prints the serial number of the certificate that the site serves, if Pebble has signed it for that name.
const SERVED_SERIAL: &str = "openssl s_client -connect shop.example.org:443 -CAfile /root/ca.pem -verify_return_error \
    -verify_hostname shop.example.org </dev/null 2>/dev/null | openssl x509 -noout -serial";
const ISSUED_SERIAL: &str = "openssl x509 -noout -serial -in /etc/letsencrypt/live/shop-tls/cert.pem";

/// The code blocks of the numbered steps.
fn printed_blocks() -> Vec<String> {
    let page = std::fs::read_to_string(repository_path("docs/routes.md")).expect("the page exists");
    let (_, section) = page.split_once("### ACME").expect("the page has that section");
    let blocks = section.split("```").skip(1).step_by(2);
    blocks
        .map(|block| block.split_once('\n').expect("it has a language").1.replace("\n   ", "\n").trim().to_owned())
        .collect()
}

#[test]
#[ignore = "needs certbot and Pebble: make balancer-test"]
fn a_certificate_is_issued_and_then_renewed_after_a_failover() {
    let [register, issue, tls_fields] = &printed_blocks()[..] else { panic!("the steps have changed") };
    let shop = Shop::prepare();
    let (cluster, admin_node) = (&shop.cluster, shop.cluster.lab.node("n3"));
    let run = |script: &str| admin_node.sh_for(&format!("{ENVIRONMENT}\n{script}"), 2 * WAIT_TIMEOUT).ok();
    let wait_until_served =
        || wait_for_command(cluster, "n3", &format!("[ \"$({SERVED_SERIAL})\" = \"$({ISSUED_SERIAL})\" ]"));
    write_file(admin_node, "/root/pebble.json", PEBBLE_CONFIG);
    write_file(admin_node, "/etc/letsencrypt/cli.ini", "server = https://localhost:14000/dir");
    run(&format!("echo {ADDRESS} shop.example.org >>/etc/hosts; {START_PEBBLE}"));
    wait_for_command(cluster, "n3", "curl -fks --noproxy '*' https://localhost:15000/roots/0 >/root/ca.pem");

    let output = run(register);
    let thumbprint = output.lines().last().expect("it prints the thumbprint");
    let mut manifests = shop_manifests(2);
    edit(&mut manifests, MANIFEST, "port: 443", "port: 80\n  nodes: [n1, n2]");
    edit(
        &mut manifests,
        MANIFEST,
        "tls: { certificate: { file: /etc/shop.pem } }",
        &format!("acmeThumbprint: {thumbprint}"),
    );
    shop.deploy(&manifests);
    run("git clone -q --branch main /var/lib/hafen/repo.git /root/manifests; \
         git config --global user.email admin@example.org; git config --global user.name admin");
    run(issue);
    let new_lines = tls_fields.replace('\n', "\\n  ");
    run(&format!("cd /root/manifests; sed -i 's|port: 80$|{new_lines}|' {MANIFEST}; git commit -qam TLS; git push -q"));
    wait_until_served();
    shop.wait_until_ready();
    let first_serial = run(SERVED_SERIAL);

    let lost_node = shop.address_node();
    cluster.lab.node(&lost_node).set_daemon_command("true");
    cluster.lab.node(&lost_node).off();
    let has_moved = || cluster.node_running("n3", "shop-address").is_some_and(|node| node != lost_node);
    cluster.lab.wait_until(WAIT_TIMEOUT, "the address has moved", has_moved);
    run("certbot renew --force-renewal --no-random-sleep-on-renew");
    wait_until_served();
    assert_ne!(run(SERVED_SERIAL), first_serial);
}
