//! Asks the nodes about the certificates that their Balancers would serve. HAProxy's own check ignores dates and names.

use super::Findings;
use crate::peer::{PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_agent::{Certificate, CertificateValidity};
use hafen_api::format::format_timestamp;
use hafen_api::report::text::{join_first_names, join_names};
use hafen_model::{Balancer, NodeId, ResourceId, SecretRefs, Spec};
use hafen_net::RequestRetryPolicy;
use hafen_state::State;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

type SecretsByBalancer = BTreeMap<ResourceId, SecretRefs>;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CertificateChange {
    balancer: ResourceId,
    /// Its index in `tls`.
    #[serde(default)]
    index: usize,
    installed: Option<CertificateValidity>,
    next: CertificateValidity,
    /// Only the first change of a Balancer has this.
    #[serde(default)]
    lost_names: LostNames,
    /// The names of the next certificate. Earlier releases do not send them.
    #[serde(default)]
    names: BTreeSet<String>,
}

/// The names that a Balancer serves now, and for which it would have no certificate.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct LostNames {
    names: BTreeSet<String>,
    /// A certificate is replaced by one that has none of its names, which suggests that the wrong file was picked.
    is_replaced: bool,
}

impl LostNames {
    fn between(installed: &BTreeMap<usize, Certificate>, next: &BTreeMap<usize, Certificate>) -> Self {
        let mut lost = Self::default();
        // With fewer certificates and no unknown one, some were only removed from the list.
        let is_only_removal = next.len() < installed.len()
            && next.values().all(|other| installed.values().any(|certificate| certificate.shares_name_with(other)));
        for certificate in installed.values().filter(|certificate| !certificate.names.is_empty()) {
            let mut names = certificate.names.clone();
            names.retain(|name| !next.values().any(|other| other.covers(name)));
            lost.is_replaced |= !is_only_removal && !next.values().any(|other| certificate.shares_name_with(other));
            lost.names.extend(names);
        }
        lost
    }
}

pub(crate) struct ReadCertificates;

impl PeerCall for ReadCertificates {
    const PATH: &str = "/node/certificates/read";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Never);
    const TIMEOUT: Duration = Duration::from_secs(5);
    type Request = SecretsByBalancer;
    type Response = Vec<CertificateChange>;

    async fn answer(daemon: &Daemon, balancers: SecretsByBalancer) -> Vec<CertificateChange> {
        let mut changes = Vec::new();
        for (balancer, secrets) in balancers {
            let installed = Certificate::of_installed(&balancer).await;
            // The check of the files reports a certificate that cannot be read.
            let next = daemon.runner().certificates_in(secrets).await;
            let mut lost_names = LostNames::between(&installed, &next);
            for (index, certificate) in next {
                changes.push(CertificateChange {
                    balancer: balancer.clone(),
                    index,
                    installed: installed.get(&index).map(|installed| installed.validity),
                    next: certificate.validity,
                    lost_names: std::mem::take(&mut lost_names),
                    names: certificate.names,
                });
            }
        }
        changes
    }
}

pub(super) async fn check_certificates(daemon: &Daemon, spec: &Spec, state: &State) -> Findings {
    let mut findings = Findings::default();
    let answers = findings.ask_nodes::<ReadCertificates>(daemon, "the certificates", requests(spec, state)).await;
    let now_ms = hafen_net::clock::wall_ms();
    let mut nodes_by_change: BTreeMap<CertificateChange, Vec<&str>> = BTreeMap::new();
    let mut losses = BTreeSet::new();
    let mut certificates_by_balancer: BTreeMap<ResourceId, Vec<Certificate>> = BTreeMap::new();
    for (node, changes) in answers {
        for mut change in changes {
            let certificate = Certificate { validity: change.next, names: std::mem::take(&mut change.names) };
            certificates_by_balancer.entry(change.balancer.clone()).or_default().push(certificate);
            losses.insert((change.balancer.clone(), std::mem::take(&mut change.lost_names)));
            if !change.next.includes(now_ms) {
                nodes_by_change.entry(change).or_default().push(node.as_str());
            }
        }
    }
    for (balancer, lost) in losses.iter().filter(|(_, lost)| !lost.names.is_empty()) {
        report_lost_names(&mut findings, spec, state, balancer, lost);
    }
    for (balancer, certificates) in &certificates_by_balancer {
        check_hosts_of_routes(&mut findings, spec, balancer, certificates);
    }
    for (CertificateChange { balancer, index, installed, next, .. }, nodes) in nodes_by_change {
        let problem = if next.expires_ms <= now_ms {
            format!("expired at {}", format_timestamp(next.expires_ms))
        } else {
            format!("is not valid before {}", format_timestamp(next.begins_ms))
        };
        let nodes = join_names(&nodes);
        let certificate = Balancer::describe_certificate(balancer.as_str(), index);
        let message = format!("{certificate} on {nodes} {problem}; set `tls.certificate` to a valid one");
        if state.has_claims(&balancer) && installed.is_none_or(|installed| installed.includes(now_ms)) {
            findings.refuse(spec, &balancer, message);
        } else {
            findings.warn(spec, &balancer, message);
        }
    }
    findings
}

fn report_lost_names(findings: &mut Findings, spec: &Spec, state: &State, balancer: &ResourceId, lost: &LostNames) {
    let names = join_names(&Vec::from_iter(lost.names.iter().map(String::as_str)));
    let message = format!("{balancer} would lose its certificate for {names}");
    if lost.is_replaced && state.has_claims(balancer) {
        let advice =
            "if that is intended, add the new one to the list `tls`, and remove the previous one in a later push";
        findings.refuse(spec, balancer, format!("{message}, because the new one is for other names; {advice}"));
    } else {
        findings.warn(spec, balancer, message);
    }
}

fn check_hosts_of_routes(findings: &mut Findings, spec: &Spec, balancer: &ResourceId, certificates: &[Certificate]) {
    let parts = spec.files.of_resource(balancer).into_iter().flat_map(|file_set| &file_set.parts);
    let hosts = parts.flat_map(|part| hafen_manifest::hosts_of_routes(&part.params));
    if let Some(hosts) = join_first_names(hosts_without_certificate(hosts, certificates)) {
        let message = format!("{balancer} has a route for {hosts}, but no certificate; add one to the list `tls`");
        findings.warn(spec, balancer, message);
    }
}

/// Empty if the names of the certificates are not known.
fn hosts_without_certificate<'a>(hosts: impl Iterator<Item = &'a str>, certificates: &[Certificate]) -> Vec<&'a str> {
    if certificates.iter().all(|certificate| certificate.names.is_empty()) {
        return Vec::new();
    }
    hosts.filter(|host| !certificates.iter().any(|certificate| certificate.covers(host))).collect()
}

fn requests<'a>(spec: &'a Spec, state: &State) -> BTreeMap<&'a NodeId, SecretsByBalancer> {
    let mut requests: BTreeMap<&NodeId, SecretsByBalancer> = BTreeMap::new();
    for name in spec.balancing.balancers.keys() {
        let Some(file_set) = spec.files.of_resource(name) else { continue };
        let Some(part) = file_set.parts.first().filter(|part| !part.secrets.is_empty()) else { continue };
        if state.spec().is_some_and(|deployed| deployed.runs_resource_identically(spec, name)) {
            continue;
        }
        for node in file_set.eligible_nodes.keys().filter(|node| state.is_online(node)) {
            requests.entry(node).or_default().insert(name.clone(), part.secrets.clone());
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificates(lists: &[&str]) -> BTreeMap<usize, Certificate> {
        let validity = CertificateValidity { begins_ms: 0, expires_ms: 1 };
        let names_of = |list: &&str| list.split_whitespace().map(str::to_owned).collect();
        lists.iter().map(|list| Certificate { validity, names: names_of(list) }).enumerate().collect()
    }

    #[test]
    fn a_route_needs_a_certificate_for_its_host() {
        let missing = |lists: &[&str]| {
            let certificates = Vec::from_iter(certificates(lists).into_values());
            hosts_without_certificate(["api.shop.test", "wiki.test"].into_iter(), &certificates)
        };
        assert_eq!(missing(&["*.shop.test"]), ["wiki.test"]);
        assert!(missing(&["*.shop.test", "wiki.test"]).is_empty());
        assert!(missing(&[""]).is_empty());
    }

    #[test]
    fn only_a_certificate_without_any_of_the_previous_names_replaces_it() {
        let cases: [(&[&str], &[&str], &str, bool); 9] = [
            (&["shop.test", "wiki.test"], &["api.test"], "shop.test wiki.test", true),
            (&["shop.test"], &["wiki.test"], "shop.test", true),
            (&["shop.test", "wiki.test"], &["shop.test", "shop.test"], "wiki.test", true),
            (&["shop.test", "wiki.test"], &["wiki.test", "shop.test"], "", false),
            (&["shop.test", "wiki.test"], &["wiki.test"], "shop.test", false),
            (&["shop.test www.shop.test"], &["shop.test"], "www.shop.test", false),
            (&["www.shop.test"], &["*.shop.test"], "", false),
            (&["*.shop.test"], &["www.shop.test"], "*.shop.test", false),
            (&[""], &["shop.test"], "", false),
        ];
        for (installed, next, names, is_replaced) in cases {
            let expected = LostNames { names: names.split_whitespace().map(str::to_owned).collect(), is_replaced };
            assert_eq!(LostNames::between(&certificates(installed), &certificates(next)), expected, "{next:?}");
        }
    }
}
