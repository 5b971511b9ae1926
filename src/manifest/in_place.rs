//! Reads manifests that SOPS has encrypted in place.
//!
//! Input → output: a SOPS file → its documents, if it is a manifest. Each encrypted value in `params` becomes a secret
//! that refers to this file. Any other encrypted value is an error, because manifests are checked without keys.

use super::findings::{Code, Report};
use super::sops::SEALED;
use super::yaml::tree::{self, Entry, Node, Scalar, Span, Value, YamlDocument};
use super::{Purpose, SourceFile};

pub(super) fn documents(place: usize, file: &SourceFile, report: &mut Report) -> Vec<YamlDocument> {
    // The style of a file of values does not matter, so its findings are dropped.
    let first_look = tree::parse(0, &file.bytes, &mut Report::new(Purpose::Plan, &[file]));
    if !first_look.iter().any(|document| is_manifest(&document.root)) {
        return Vec::new();
    }
    let name = file.path.rsplit('/').next().unwrap_or_default();
    let mut documents = tree::parse(place, &file.bytes, report);
    documents.retain_mut(|document| {
        if let Value::Map(entries) = &mut document.root.value {
            entries.retain(|entry| entry.key.text != "sops");
            if let Some(spec) = map_at(entries, "spec") {
                params_to_secrets(spec, name);
            }
        }
        let Some(span) = first_sealed(&document.root) else { return true };
        let help = format!(
            "encrypt only values in `params`: `sops decrypt --in-place {0} && sops encrypt --encrypted-regex '^password$' --in-place {0}`",
            file.path
        );
        let message = "this value is encrypted, so the manifest cannot be read";
        report.add(Code::SealedManifest, place, span, message, Some(help));
        false
    });
    documents
}

/// SOPS leaves keys readable. A Secret of Kubernetes, which people use as a file of values, has no `spec`.
fn is_manifest(root: &Node) -> bool {
    let is_ours =
        |version: &str| version.starts_with("hafen/") || (version.starts_with(SEALED) && root.get("spec").is_some());
    root.get("apiVersion").and_then(Node::as_str).is_some_and(is_ours)
}

fn params_to_secrets(spec: &mut Vec<Entry>, file: &str) {
    let Some(params) = map_at(spec, "params") else { return };
    let secret = |Entry { key, key_span, .. }: Entry| {
        let text = |name, text| entry(name, key_span, Value::Scalar(Scalar { text, plain: false }));
        let place = vec![text("file", file.to_owned()), text("key", format!("spec.params.{}", key.text))];
        entry(&key.text, key_span, Value::Map(vec![entry("sops", key_span, Value::Map(place))]))
    };
    let secrets: Vec<Entry> = params.extract_if(.., |param| is_sealed(&param.value)).map(secret).collect();
    match (map_at(spec, "secrets"), secrets.first().map(|first| first.key_span)) {
        (Some(written), _) => written.extend(secrets),
        (None, Some(span)) => spec.push(entry("secrets", span, Value::Map(secrets))),
        (None, None) => {}
    }
}

fn entry(key: &str, span: Span, value: Value) -> Entry {
    Entry { key: Scalar { text: key.into(), plain: false }, key_span: span, value: Node { span, value } }
}

fn map_at<'a>(entries: &'a mut [Entry], key: &str) -> Option<&'a mut Vec<Entry>> {
    match &mut entries.iter_mut().find(|entry| entry.key.text == key)?.value.value {
        Value::Map(inner) => Some(inner),
        Value::List(_) | Value::Scalar(_) => None,
    }
}

fn is_sealed(node: &Node) -> bool {
    node.as_str().is_some_and(|text| text.starts_with(SEALED))
}

fn first_sealed(node: &Node) -> Option<Span> {
    match &node.value {
        Value::Scalar(_) => is_sealed(node).then_some(node.span),
        Value::List(items) => items.iter().find_map(first_sealed),
        Value::Map(entries) => entries.iter().find_map(|entry| first_sealed(&entry.value)),
    }
}

#[cfg(test)]
mod tests {
    use crate::{Loaded, Purpose, SourceFile, load_for};
    use hafen_model::{AgentCatalogue, SecretRef};

    const SEALED: &str = "ENC[AES256_GCM,data:x]";

    fn load(path: &str, text: &str) -> Loaded {
        let sops = format!("sops:\n  mac: {SEALED}\n  lastmodified: now\n  age: [{{ recipient: age1x, enc: abc }}]\n");
        let base = SourceFile {
            path: "base.yaml".into(),
            bytes: include_bytes!("../../e2e/tests/local/validate/mistakes/base.yaml").into(),
        };
        let file = SourceFile { path: path.into(), bytes: format!("{text}\n{sops}").into() };
        load_for(Purpose::Plan, &[base, file], &AgentCatalogue::default())
    }

    #[test]
    fn an_encrypted_parameter_is_a_secret() {
        let text = format!(
            "apiVersion: hafen/v1alpha1\nkind: Resource\nmetadata: {{ name: db }}\nspec:\n  agent: ocf:own:db\n  \
             params:\n    user: app\n    password: {SEALED}"
        );
        for path in ["db/db.enc.yaml", "db.yaml"] {
            let loaded = load(path, &text);
            let spec = loaded.spec.unwrap_or_else(|| panic!("{:?}", loaded.diagnostics));
            assert_eq!(spec.resources["db"].params.keys().collect::<Vec<_>>(), ["user"]);
            let SecretRef::Sops(secret) = &spec.resources["db"].secrets["password"] else {
                panic!("no secret of SOPS")
            };
            assert_eq!((secret.file.as_str(), secret.key.as_str()), (path, "spec.params.password"));
        }
    }

    #[test]
    fn a_manifest_that_is_encrypted_as_a_whole_does_not_vanish() {
        let file = |body| load("db.enc.yaml", &format!("apiVersion: {SEALED}\nkind: {SEALED}\n{body}:\n  a: {SEALED}"));
        let loaded = file("spec");
        assert!(loaded.spec.is_none() && loaded.diagnostics.iter().any(|found| found.code == "HA0192"));
        assert!(file("stringData").spec.is_some(), "a file of values is no manifest");
    }
}
