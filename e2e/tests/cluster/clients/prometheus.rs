//! Debian's Prometheus scrapes three nodes with the configuration of the manual.

use super::make_healthy;
use hafen_harness::cluster::{Cluster, WAIT_TIMEOUT};
use hafen_harness::lab::Lab;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Child;

struct Prometheus<'a> {
    lab: &'a Lab,
    process: Child,
}

impl<'a> Prometheus<'a> {
    fn start(cluster: &'a Cluster) -> Self {
        let lab = &cluster.lab;
        let manual = include_str!("../../../../docs/monitoring.md");
        let config = manual.split("```").find_map(|block| block.strip_prefix("yml")).unwrap();
        let config =
            config.replace("192.0.2.", "10.77.0.1") + "global: { scrape_interval: 2s, evaluation_interval: 1s }\n";
        std::fs::write(lab.shared().join("prometheus.yml"), config).unwrap();
        // After their check, the rules lose their delays of minutes.
        let preparation = "set -e; cd /srv/shared
            hafen keys --ca >hafen-ca.pem
            hafen token --role viewer --name prometheus --ttl never >hafen.token
            hafen metrics --rules >hafen.rules.yml
            promtool check rules --lint-fatal hafen.rules.yml
            sed -i '/^ *for: /d' hafen.rules.yml";
        lab.node("n1").sh(preparation).ok();
        let dir = lab.shared().display().to_string();
        let process = lab.client_spawn(&format!(
            "prometheus --config.file {dir}/prometheus.yml --storage.tsdb.path {dir}/tsdb --web.listen-address 127.0.0.1:9090"
        ));
        Self { lab, process }
    }

    /// None if the query is invalid, or if Prometheus is not ready.
    fn query(&self, query: &str) -> Option<Vec<Value>> {
        let output = self
            .lab
            .client_sh(&format!("curl -s --noproxy '*' 127.0.0.1:9090/api/v1/query --data-urlencode 'query={query}'"));
        serde_json::from_str::<Value>(&output.stdout).ok()?["data"]["result"].as_array().cloned()
    }

    fn wait_for_samples(&self, query: &str, count: usize) {
        self.lab.wait_until(WAIT_TIMEOUT, query, || self.query(query).is_some_and(|samples| samples.len() == count));
    }

    fn wait_for_exactly_these_alerts(&self, names: &[&str]) {
        self.lab.wait_until(WAIT_TIMEOUT, &format!("the alerts are {names:?}"), || {
            let alerts = self.query("ALERTS").unwrap();
            let firing: BTreeSet<&str> =
                alerts.iter().filter_map(|alert| alert["metric"]["alertname"].as_str()).collect();
            println!("alerts: {firing:?}");
            firing == names.iter().copied().collect()
        });
    }
}

impl Drop for Prometheus<'_> {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).expect("it is our child");
    }
}

#[test]
fn prometheus_alerts_on_lost_redundancy_a_lost_node_and_a_lost_quorum() {
    let cluster = Cluster::new(3);
    let (lab, n1) = (&cluster.lab, cluster.lab.node("n1"));
    let prometheus = Prometheus::start(&cluster);
    make_healthy(&cluster, "fencing: { action: \"Off\" }");
    let checks = || {
        let healthz = n1.sh("curl -s --cacert /srv/shared/hafen-ca.pem -w '%{http_code}' https://n1:7443/healthz").ok();
        n1.sh(&format!("hafen status -o nagios >/dev/null; echo {} $?", healthz.lines().last().unwrap())).ok()
    };
    prometheus.wait_for_samples("hafen_survivable_losses == 1", 3);
    prometheus.wait_for_exactly_these_alerts(&[]);
    assert_eq!(checks(), "200 0");

    let dashboard: Value = serde_json::from_str(&cluster.hafen("n1", "metrics --dashboard").ok()).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        let query = panel["targets"][0]["expr"].as_str().unwrap().replace("$cluster", "quickstart");
        let samples = prometheus.query(&query).expect(&query);
        assert!(panel["type"] != "stat" || samples.len() == 1, "{query}");
    }

    n1.sh("hafen drain n2 --reason test && hafen drain n3 --reason test").ok();
    prometheus.wait_for_exactly_these_alerts(&["HafenRedundancyLost"]);
    n1.sh("hafen undrain n2 && hafen undrain n3").ok();

    lab.node("n3").off();
    prometheus.wait_for_exactly_these_alerts(&["HafenDegraded", "HafenNodeLost", "HafenRedundancyLost"]);
    assert_eq!(checks(), "200 1");

    lab.node("n2").off();
    prometheus.wait_for_samples("ALERTS{alertname=\"HafenQuorumLost\"}", 1);
    assert_eq!(checks(), "503 2");

    n1.kill_daemon();
    prometheus.wait_for_exactly_these_alerts(&["HafenClusterUnreachable"]);
    assert_eq!(n1.sh("hafen status -o nagios >/dev/null; echo $?").ok(), "3");
}
