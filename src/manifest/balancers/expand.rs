//! Expands a Balancer into a Resource that runs HAProxy, with its unit, its files and its `address`, and a Clone of it.
//!
//! Invariant: only validated names, numbers and addresses, and a validated path, reach the generated files.

use crate::generated::{copy_fields, document_roots_of_kind, new_document};
use crate::names::is_valid_name;
use crate::resolve::duration_or_default;
use crate::schema::balancer::{BalancerMode, RawBalancer};
use crate::yaml::tree::{YamlDocument, YamlNode};
use hafen_model::{Balancer, Digest, Gate, Kind};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

const FIELDS_COPIED_TO_RESOURCE: [&str; 12] = [
    "address",
    "stateless",
    "operations",
    "failure",
    "priority",
    "targetRole",
    "managed",
    "maintenance",
    "requires",
    "quorumLoss",
    "multipleActive",
    "influence",
];
/// It is not a round number, so that a client that polls every minute does not send just as its connection closes.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(65);
const DEFAULT_MAX_CONNECTIONS: u32 = 8000;
/// Names the programs that a node lacks, and then lets HAProxy check its files, which are the script's arguments. It
/// removes the pid from HAProxy's messages, so that those of all nodes are equal and appear once. HAProxy only
/// warns of a global setting that a template repeats, and then ignores it, so that is an error here.
const CHECK_SCRIPT: &str = r#"for program in haproxy nft ss; do
  command -v $program >/dev/null && continue
  echo "$program is not installed; a Balancer needs the packages haproxy, nftables and iproute2"
  exit 1
done
output=$(haproxy -c "$@" 2>&1) && ! echo "$output" | grep -q 'already specified' && exit 0
echo "$output" | sed -E '/^\[NOTICE\]|(rror\(s\)|errors) found in configuration|file is valid/d; s/^\[[A-Z]+\] +\([0-9]+\) : (config : )?//'
case $output in *certificate.pem*)
  echo "The secret tls.certificate needs the certificate and its unencrypted key, unless that is in tls.key." ;;
*'already specified'*)
  echo "Remove that line from the template. hafen sets user, group, maxconn and hard-stop-after in the section global."
esac
exit 1
"#;

/// Generates the Resource and the Clone of each Balancer. Documents that already exist, as in the output of
/// `hafen render`, are not generated again.
pub fn expand(documents: &[(usize, YamlDocument)]) -> Vec<(usize, YamlDocument)> {
    let mut generated_documents = Vec::new();
    let mut seen_names = BTreeSet::new();
    for (file, root) in document_roots_of_kind(documents, Kind::Balancer) {
        let Some(name) = root.name().filter(|name| is_valid_name(name)) else { continue };
        if !seen_names.insert(name) || is_name_taken(documents, name) {
            continue;
        }
        // A malformed Balancer gets a placeholder, so that references to its name stay valid.
        let resource = match RawBalancer::parse(root) {
            Some(raw) => resource_document(root, name, &raw),
            None => new_document(Kind::Resource, name, &json!({ "agent": agent(name) }), root.name_span()),
        };
        let mut clone =
            new_document(Kind::Clone, &format!("{name}-proxies"), &json!({ "resource": name }), root.name_span());
        copy_fields(root, &["nodes"], &mut clone.root);
        generated_documents.extend([(file, resource), (file, clone)]);
    }
    generated_documents
}

/// Whether a service has this name. `balancers::check` reports it, unless it is the generated Resource.
fn is_name_taken(documents: &[(usize, YamlDocument)], name: &str) -> bool {
    let mut namesakes = documents.iter().map(|(_, document)| &document.root).filter(|root| root.name() == Some(name));
    namesakes.any(|root| matches!(root.kind(), Some(Kind::Resource | Kind::Group | Kind::Clone | Kind::Bundle)))
}

/// The agent of the generated Resource.
pub(super) fn agent(name: &str) -> String {
    format!("systemd:{}", Balancer::unit(name))
}

/// The path of the file that `template` replaces.
pub(super) fn config_file(name: &str) -> String {
    format!("{}/haproxy.cfg", Balancer::config_directory(name))
}

fn resource_document(root: &YamlNode, name: &str, raw: &RawBalancer) -> YamlDocument {
    let global_file = format!("{}/global.cfg", Balancer::config_directory(name));
    let config_file = config_file(name);
    let unit_file = format!("/etc/systemd/system/{}", Balancer::unit(name));
    let config_options = ["-f", &global_file, "-f", &config_file];
    let check = [["sh", "-c", CHECK_SCRIPT, "sh"], config_options].concat();
    let mut spec = json!({
        "agent": agent(name),
        "params": template_params(name, raw, &config_options),
        "files": {
            &global_file: { "text": include_str!("global.cfg.j2") },
            &config_file: { "text": include_str!("haproxy.cfg.j2") },
            &unit_file: { "text": include_str!("haproxy.service.j2") },
        },
        "check": check,
        "onChange": "Reload",
        "health": { "http": format!("http://{}/", health_address(name, raw.port)), "timeout": "2s", "failures": 2 },
        // The address leaves a failed HAProxy at once. The ban is short, because the next node may fail too.
        "operations": { "monitor": { "interval": "2s", "onFail": "Move" } },
        "failure": { "timeout": "30s" },
    });
    if raw.template.is_some() {
        spec["files"][&config_file] = json!({ "template": "" });
    }
    if let Some(tls) = &raw.tls {
        let key = if tls.key.is_some() { "{{ secrets.key | safe }}\n" } else { "" };
        spec["files"][Balancer::certificate_file(name)] =
            json!({ "text": format!("{{{{ secrets.certificate | safe }}}}\n{key}") });
        spec["secrets"] = json!({});
    }
    let mut resource = new_document(Kind::Resource, name, &spec, root.name_span());
    copy_value(root, "template", &mut resource.root, &["spec", "files", &config_file, "template"]);
    copy_value(root, "tls", &mut resource.root, &["spec", "secrets"]);
    copy_fields(root, &FIELDS_COPIED_TO_RESOURCE, &mut resource.root);
    resource
}

/// The copy keeps its source span, to which findings point and from which relative paths start.
fn copy_value(written: &YamlNode, field: &str, generated: &mut YamlNode, path: &[&str]) {
    if let Some(value) = written.get_path(&["spec", field])
        && let Some(placeholder) = generated.get_path_mut(path)
    {
        placeholder.clone_from(value);
    }
}

fn template_params(name: &str, raw: &RawBalancer, config_options: &[&str]) -> Json {
    let mode = raw.mode.unwrap_or_default();
    let tls_options = match (&raw.tls, mode) {
        (None, _) => String::new(),
        (Some(_), BalancerMode::Tcp) => format!(" ssl crt {}", Balancer::certificate_file(name)),
        (Some(_), BalancerMode::Http) => format!(" ssl crt {} alpn h2,http/1.1", Balancer::certificate_file(name)),
    };
    let timeout = duration_or_default(raw.timeout, DEFAULT_TIMEOUT);
    json!({
        "port": raw.port,
        "backend": raw.backends.resource.0,
        "backend_port": raw.backends.port,
        "mode": mode,
        "balance": raw.balance.unwrap_or_default(),
        "sticky": raw.sticky.unwrap_or_default(),
        "reuse": raw.reuse.unwrap_or(false),
        "check_path": raw.check_path().unwrap_or_default(),
        "interval_ms": haproxy_milliseconds(raw.check_interval()),
        "rise": Gate::DEFAULT_RISE,
        "hard_stop_ms": haproxy_milliseconds(timeout.saturating_add(raw.drain_time())),
        "timeout_ms": haproxy_milliseconds(timeout),
        "max_connections": raw.max_connections.unwrap_or(DEFAULT_MAX_CONNECTIONS),
        "tls_options": tls_options,
        "config_options": config_options.join(" "),
        "health_address": health_address(name, raw.port),
        "runtime_directory": Balancer::runtime_directory(name),
        "master_socket": Balancer::master_socket(name),
    })
}

/// HAProxy's timers have 31 bits, which is about 24 days.
fn haproxy_milliseconds(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}

/// Where HAProxy answers hafen's health check. Each Balancer has a loopback address of its own, so that it can use its
/// own port there, and needs no second one.
fn health_address(name: &str, port: u16) -> SocketAddr {
    let [first, second, third, ..] = Digest::of(name.as_bytes()).0;
    SocketAddr::new(Ipv4Addr::new(127, first.clamp(1, 254), second, third).into(), port)
}
