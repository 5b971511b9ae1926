//! Expands a Balancer into a Resource that runs HAProxy, with its unit, its files and its `address`, and a Clone of it.
//!
//! Invariant: only validated names, numbers, addresses, hosts and paths reach the generated files.

use super::params::{certificate_list_file, health_address, template_params};
use super::routes::FieldPath;
use crate::generated::{copy_fields, document_roots_of_kind, new_document};
use crate::names::is_valid_name;
use crate::schema::balancer::{RawBalancer, RawTls};
use crate::yaml::tree::{YamlDocument, YamlNode};
use hafen_model::{Balancer, Kind};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;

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
case $output in *certificate*.pem*)
  echo "The secret tls.certificate needs the certificate and its unencrypted key, unless that is in tls.key."
  echo "The file certificate2.pem is the second entry of tls, and so on." ;;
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
        "health": { "http": format!("http://{}/", health_address(name, raw.first_port())), "timeout": "2s", "failures": 2 },
        // The address leaves a failed HAProxy at once. The ban is short, because the next node may fail too.
        "operations": { "monitor": { "interval": "2s", "onFail": "Move" } },
        "failure": { "timeout": "30s" },
    });
    if raw.template.is_some() {
        spec["files"][&config_file] = json!({ "template": "" });
    }
    let secret_fields = add_certificates(name, raw, &mut spec);
    let mut resource = new_document(Kind::Resource, name, &spec, root.name_span());
    copy_value(root, &FieldPath::of("template"), &mut resource.root, &["spec", "files", &config_file, "template"]);
    for (secret, field) in secret_fields {
        copy_value(root, &field, &mut resource.root, &["spec", "secrets", &secret]);
    }
    copy_fields(root, &FIELDS_COPIED_TO_RESOURCE, &mut resource.root);
    resource
}

/// Adds a file for each certificate, and placeholders for its secrets. Returns the field that defines each secret.
fn add_certificates(name: &str, raw: &RawBalancer, spec: &mut Json) -> Vec<(String, FieldPath)> {
    let mut secret_fields = Vec::new();
    let mut list = String::new();
    for (index, certificate) in raw.certificates().iter().enumerate() {
        let entry = FieldPath::of("tls").item(matches!(raw.tls, Some(RawTls::List(_))), index);
        let mut text = String::new();
        for field in ["certificate"].into_iter().chain(certificate.key.as_ref().map(|_| "key")) {
            let secret = Balancer::secret_name(field, index);
            text += &format!("{{{{ secrets.{secret} | safe }}}}\n");
            spec["secrets"][&secret] = json!({});
            secret_fields.push((secret, entry.join(field)));
        }
        let file = Balancer::nth_certificate_file(name, index);
        spec["files"][&file] = json!({ "text": text });
        list += &format!("{file}\n");
    }
    if raw.certificates().len() > 1 {
        spec["files"][certificate_list_file(name)] = json!({ "text": list });
    }
    secret_fields
}

/// The copy keeps its source span, to which findings point and from which relative paths start.
fn copy_value(written: &YamlNode, field: &FieldPath, generated: &mut YamlNode, path: &[&str]) {
    if let Some(value) = written.get("spec").and_then(|spec| spec.get_path(&field.keys()))
        && let Some(placeholder) = generated.get_path_mut(path)
    {
        placeholder.clone_from(value);
    }
}
