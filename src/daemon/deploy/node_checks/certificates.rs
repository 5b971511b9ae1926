//! Asks the nodes for the dates of the certificates that their Balancers would serve. HAProxy's own check ignores them.

use super::Findings;
use crate::peer::{PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_agent::CertificateValidity;
use hafen_api::format::format_timestamp;
use hafen_api::report::text::join_names;
use hafen_model::{Balancer, NodeId, ResourceId, SecretRefs, Spec};
use hafen_net::RequestRetryPolicy;
use hafen_state::State;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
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
            let installed = CertificateValidity::of_installed(&balancer).await;
            // The check of the files reports a certificate that cannot be read.
            for (index, next) in daemon.runner().certificate_validities(secrets).await {
                let installed = installed.get(&index).copied();
                changes.push(CertificateChange { balancer: balancer.clone(), index, installed, next });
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
    for (node, changes) in answers {
        for change in changes.into_iter().filter(|change| !change.next.includes(now_ms)) {
            nodes_by_change.entry(change).or_default().push(node.as_str());
        }
    }
    for (CertificateChange { balancer, index, installed, next }, nodes) in nodes_by_change {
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
