//! Reads manifests that SOPS has encrypted in place.
//!
//! Each encrypted value in `params` becomes a secret that refers to the manifest's own file. Any other encrypted value
//! is an error, because manifests are checked without decryption keys.

use crate::SourceFile;
use crate::findings::{Code, FindingReport};
use crate::sops::ENCRYPTED_PREFIX;
use crate::yaml::parser;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlEntry, YamlNode, YamlScalar, YamlValue};

pub(super) fn parse_encrypted_manifest(
    file_index: usize,
    file: &SourceFile,
    report: &mut FindingReport,
) -> Vec<YamlDocument> {
    // First parse without reporting findings: if this SOPS file holds only secrets and no manifest, its YAML style does
    // not matter.
    let unchecked_documents = parser::parse_ignoring_errors(file);
    if !unchecked_documents.iter().any(|document| is_manifest(&document.root)) {
        return Vec::new();
    }
    let file_name = file.path.rsplit('/').next().unwrap_or_default();
    let mut documents = parser::parse(file_index, &file.bytes, report);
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

/// Whether a document in a SOPS file is a hafen manifest. If `apiVersion` is encrypted, the key `spec` decides, because
/// SOPS leaves keys readable. That excludes Kubernetes Secrets, which have no `spec`.
fn is_manifest(root: &YamlNode) -> bool {
    let Some(version) = root.str_at(&["apiVersion"]) else { return false };
    version.starts_with("hafen/") || (version.starts_with(ENCRYPTED_PREFIX) && root.get("spec").is_some())
}

/// Moves the encrypted values of `params` to `secrets`.
fn params_to_secrets(spec: &mut Vec<YamlEntry>, file_name: &str) {
    let Some(params) = map_entries_mut(spec, "params") else { return };
    let encrypted_params = params.extract_if(.., |param| is_encrypted(&param.value));
    let secrets: Vec<YamlEntry> = encrypted_params.map(|param| secret_entry(&param, file_name)).collect();
    if let Some(existing_secrets) = map_entries_mut(spec, "secrets") {
        existing_secrets.extend(secrets);
    } else if let Some(first_secret) = secrets.first() {
        spec.push(new_entry("secrets", first_secret.key_span, YamlValue::Map(secrets)));
    }
}

/// The entry `NAME: { sops: { file: …, key: … } }` that refers to an encrypted parameter.
fn secret_entry(param: &YamlEntry, file_name: &str) -> YamlEntry {
    let span = param.key_span;
    let file = YamlScalar { text: file_name.to_owned(), is_plain: false };
    let key = YamlScalar { text: format!("spec.params.{}", param.key.text), is_plain: false };
    let fields = vec![new_entry("file", span, YamlValue::Scalar(file)), new_entry("key", span, YamlValue::Scalar(key))];
    new_entry(&param.key.text, span, YamlValue::Map(vec![new_entry("sops", span, YamlValue::Map(fields))]))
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
    use crate::{LoadedManifests, Purpose, SourceFile, load_for_purpose};
    use hafen_model::{AgentCatalogue, SecretRef};

    const ENCRYPTED_VALUE: &str = "ENC[AES256_GCM,data:x]";

    fn load(path: &str, text: &str) -> LoadedManifests {
        let sops = format!(
            "sops:\n  mac: {ENCRYPTED_VALUE}\n  lastmodified: now\n  age: [{{ recipient: age1x, enc: abc }}]\n"
        );
        let base = SourceFile {
            path: "base.yaml".into(),
            bytes: include_bytes!("../../e2e/tests/local/validate/mistakes/base.yaml").into(),
        };
        let file = SourceFile { path: path.into(), bytes: format!("{text}\n{sops}").into() };
        load_for_purpose(Purpose::Plan, &[base, file], &AgentCatalogue::default())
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

    fn load_fully_encrypted(section_key: &str) -> LoadedManifests {
        load(
            "db.enc.yaml",
            &format!("apiVersion: {ENCRYPTED_VALUE}\nkind: {ENCRYPTED_VALUE}\n{section_key}:\n  a: {ENCRYPTED_VALUE}"),
        )
    }

    #[test]
    fn a_manifest_that_is_encrypted_as_a_whole_does_not_vanish() {
        let loaded = load_fully_encrypted("spec");
        assert!(loaded.spec.is_none() && loaded.diagnostics.iter().any(|diagnostic| diagnostic.code == "HA0192"));
        assert!(load_fully_encrypted("stringData").spec.is_some(), "a file of values is no manifest");
    }
}
