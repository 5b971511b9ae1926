//! Reads manifests that SOPS has encrypted in place.
//!
//! Input → output: a SOPS file → its documents, if it is a manifest. Each encrypted value in `params` becomes a secret
//! that refers to this file. Any other encrypted value is an error, because manifests are checked without keys.

use crate::findings::{Code, FindingReport};
use crate::sops::ENCRYPTED_PREFIX;
use crate::yaml::tree::{self, SourceSpan, YamlDocument, YamlEntry, YamlNode, YamlScalar, YamlValue};
use crate::{Purpose, SourceFile};

pub(super) fn parse_encrypted_manifest(
    file_index: usize,
    file: &SourceFile,
    report: &mut FindingReport,
) -> Vec<YamlDocument> {
    // The style of a file of values does not matter, so its findings are dropped.
    let unchecked_documents = tree::parse(0, &file.bytes, &mut FindingReport::new(Purpose::Plan, &[file]));
    if !unchecked_documents.iter().any(|document| is_manifest(&document.root)) {
        return Vec::new();
    }
    let file_name = file.path.rsplit('/').next().unwrap_or_default();
    let mut documents = tree::parse(file_index, &file.bytes, report);
    documents.retain_mut(|document| {
        if let YamlValue::Map(entries) = &mut document.root.value {
            entries.retain(|entry| entry.key.text != "sops");
            if let Some(spec) = map_entries_mut(entries, "spec") {
                params_to_secrets(spec, file_name);
            }
        }
        let Some(span) = first_encrypted_span(&document.root) else { return true };
        let help = format!(
            "encrypt only values in `params`: `sops decrypt --in-place {0} && sops encrypt --encrypted-regex '^password$' --in-place {0}`",
            file.path
        );
        let message = "this value is encrypted, so the manifest cannot be read";
        report.add(Code::EncryptedManifest, file_index, span, message, Some(help));
        false
    });
    documents
}

/// SOPS leaves keys readable. A Secret of Kubernetes, which people use as a file of values, has no `spec`.
fn is_manifest(root: &YamlNode) -> bool {
    let is_hafen_version = |version: &str| {
        version.starts_with("hafen/") || (version.starts_with(ENCRYPTED_PREFIX) && root.get("spec").is_some())
    };
    root.get("apiVersion").and_then(YamlNode::as_str).is_some_and(is_hafen_version)
}

fn params_to_secrets(spec: &mut Vec<YamlEntry>, file_name: &str) {
    let Some(params) = map_entries_mut(spec, "params") else { return };
    let to_secret = |YamlEntry { key, key_span, .. }: YamlEntry| {
        let text_entry = |name, text_entry| {
            new_entry(name, key_span, YamlValue::Scalar(YamlScalar { text: text_entry, is_plain: false }))
        };
        let sops_fields =
            vec![text_entry("file", file_name.to_owned()), text_entry("key", format!("spec.params.{}", key.text))];
        new_entry(&key.text, key_span, YamlValue::Map(vec![new_entry("sops", key_span, YamlValue::Map(sops_fields))]))
    };
    let secrets: Vec<YamlEntry> = params.extract_if(.., |param| is_encrypted(&param.value)).map(to_secret).collect();
    match (map_entries_mut(spec, "secrets"), secrets.first().map(|first| first.key_span)) {
        (Some(existing), _) => existing.extend(secrets),
        (None, Some(span)) => spec.push(new_entry("secrets", span, YamlValue::Map(secrets))),
        (None, None) => {}
    }
}

fn new_entry(key: &str, span: SourceSpan, value: YamlValue) -> YamlEntry {
    YamlEntry { key: YamlScalar { text: key.into(), is_plain: false }, key_span: span, value: YamlNode { span, value } }
}

fn map_entries_mut<'a>(entries: &'a mut [YamlEntry], key: &str) -> Option<&'a mut Vec<YamlEntry>> {
    match &mut entries.iter_mut().find(|entry| entry.key.text == key)?.value.value {
        YamlValue::Map(inner) => Some(inner),
        YamlValue::List(_) | YamlValue::Scalar(_) => None,
    }
}

fn is_encrypted(node: &YamlNode) -> bool {
    node.as_str().is_some_and(|text| text.starts_with(ENCRYPTED_PREFIX))
}

fn first_encrypted_span(node: &YamlNode) -> Option<SourceSpan> {
    match &node.value {
        YamlValue::Scalar(_) => is_encrypted(node).then_some(node.span),
        YamlValue::List(items) => items.iter().find_map(first_encrypted_span),
        YamlValue::Map(entries) => entries.iter().find_map(|entry| first_encrypted_span(&entry.value)),
    }
}

#[cfg(test)]
mod tests {
    use crate::{Loaded, Purpose, SourceFile, load_for};
    use hafen_model::{AgentCatalogue, SecretRef};

    const ENCRYPTED_VALUE: &str = "ENC[AES256_GCM,data:x]";

    fn load(path: &str, text: &str) -> Loaded {
        let sops = format!(
            "sops:\n  mac: {ENCRYPTED_VALUE}\n  lastmodified: now\n  age: [{{ recipient: age1x, enc: abc }}]\n"
        );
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
             params:\n    user: app\n    password: {ENCRYPTED_VALUE}"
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
        let file = |body| {
            load(
                "db.enc.yaml",
                &format!("apiVersion: {ENCRYPTED_VALUE}\nkind: {ENCRYPTED_VALUE}\n{body}:\n  a: {ENCRYPTED_VALUE}"),
            )
        };
        let loaded = file("spec");
        assert!(loaded.spec.is_none() && loaded.diagnostics.iter().any(|diagnostic| diagnostic.code == "HA0192"));
        assert!(file("stringData").spec.is_some(), "a file of values is no manifest");
    }
}
