//! Lists the secrets that the disk of a node may reveal, so that an operator can change them after a removal.
//!
//! The list has all secrets of the target. A node has the whole history of git, so it could still decrypt a secret that
//! was later encrypted for other nodes only, and hafen does not know which secret files a machine had.

use crate::apply::ApplyContext;
use crate::{EventKind, Feature, State};
use hafen_model::notify::{Receiver, Webhook, WebhookUrl};
use hafen_model::{NodeId, SecretRef, SecretRefs, Spec};

/// How many secrets an event names.
const MAX_SECRETS_IN_EVENT: usize = 10;

/// One secret, without its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretUse {
    /// The field that names the secret, such as `password of pdu`.
    pub name: String,
    /// The file on the nodes or in git that holds it.
    pub location: String,
}

/// The secrets of a spec. Those of fencing devices come first, because they can switch every node off.
pub fn secret_uses(spec: &Spec) -> Vec<SecretUse> {
    let mut uses = Vec::new();
    for (name, device) in &spec.devices {
        add_secrets(&mut uses, name.as_str(), &device.secrets);
    }
    for (name, resource) in &spec.resources {
        add_secrets(&mut uses, name.as_str(), &resource.secrets);
    }
    for (name, file_set) in &spec.files.sets {
        for part in &file_set.parts {
            add_secrets(&mut uses, &format!("the files of {name}"), &part.secrets);
        }
    }
    add_cluster_secrets(&mut uses, spec);
    uses
}

fn add_secrets(uses: &mut Vec<SecretUse>, owner: &str, secrets: &SecretRefs) {
    for (name, secret) in secrets {
        let location = match secret {
            SecretRef::File { file } => file.clone(),
            SecretRef::Age(secret) => secret.origin.to_string(),
            SecretRef::Sops(secret) => secret.file.clone(),
        };
        uses.push(SecretUse { name: format!("{name} of {owner}"), location });
    }
}

fn add_cluster_secrets(uses: &mut Vec<SecretUse>, spec: &Spec) {
    let mut add = |name: &str, location: &str| uses.push(SecretUse { name: name.into(), location: location.into() });
    let cluster = &spec.cluster;
    if let Some(source) = &cluster.source {
        if let Some(report) = &source.report {
            add("the token of source.report", &report.token.file);
        }
        if let Some(webhook) = &source.webhook {
            add("the secret of source.webhook", &webhook.file);
        }
    }
    if let Some(certificate) = &cluster.tls {
        add("the key of tls", &certificate.key_file);
    }
    for (name, receiver) in &cluster.notify.receivers {
        if let Receiver::Webhook(webhook) = receiver {
            add(&format!("the URL of the receiver {name}"), url_location(webhook));
            if let Some(file) = &webhook.request.token_file {
                add(&format!("the token of the receiver {name}"), file);
            }
        }
    }
    if let Some(switch) = &cluster.notify.dead_mans_switch {
        add("the URL of deadMansSwitch", url_location(&switch.webhook));
    }
}

fn url_location(webhook: &Webhook) -> &str {
    match &webhook.url {
        WebhookUrl::File(path) => path,
        WebhookUrl::Text(_) => "the Cluster document",
    }
}

impl State {
    /// Says which secrets the machine that was removed or replaced could read.
    pub(crate) fn report_exposed_secrets(&self, ctx: &mut ApplyContext<'_>, node: &NodeId) {
        let Some(spec) = self.spec_if_has(Feature::KeyPinning) else { return };
        let uses = secret_uses(spec);
        if uses.is_empty() {
            return;
        }
        let mut names: Vec<String> = uses.iter().take(MAX_SECRETS_IN_EVENT).map(|secret| secret.name.clone()).collect();
        if uses.len() > names.len() {
            names.push(format!("and {} more", uses.len() - names.len()));
        }
        let text = format!(
            "unless the previous disk of {node} is safe, change the secrets that it could read: {}; \
             `hafen keys` shows where they are",
            names.join(", ")
        );
        ctx.emit_event(EventKind::Override, Some(node), None, text);
    }
}
