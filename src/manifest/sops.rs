//! Reads SOPS files: recognises them, and extracts the parts that a node needs to decrypt one value.
//!
//! A file is parsed into a [`SopsFile`], which has its values in order, its age recipients, and its MAC (message
//! authentication code). The file can be YAML (`.yaml`, `.yml`) or JSON (`.enc.json`, `.sops.json`). The project
//! getsops/sops defines the format.
//!
//! Invariants: sizes and the number of values are limited.
//!
//! Deliberately absent: decryption; keys of other kinds than age; several documents in one file.

use super::SourceFile;
use super::yaml::json;
use super::yaml::parser;
use super::yaml::scalar::ResolvedScalar;
use super::yaml::tree::{SourceSpan, YamlNode, YamlValue};
use hafen_model::{SopsDocument, SopsRecipient, SopsText, SopsValue};

/// The maximum size of a SOPS file. The spec embeds the whole file for each secret that refers to it, because a node
/// needs all values to verify the file's MAC.
pub(super) const MAX_SOPS_BYTES: usize = 64 * 1024;
/// The maximum number of values in one SOPS file. A node decrypts all of them to verify the file's MAC.
const MAX_SOPS_VALUES: usize = 1_000;
/// A file with one of these substrings in its name is expected to be encrypted.
const SOPS_FILE_NAME_MARKERS: [&str; 2] = [".enc.", ".sops."];
const OTHER_KEY_KINDS: [&str; 6] = ["pgp", "kms", "gcp_kms", "hckms", "azure_kv", "hc_vault"];
pub(super) const ENCRYPTED_PREFIX: &str = "ENC[AES256_GCM,";

/// A valid SOPS file.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SopsFile {
    pub document: SopsDocument,
    /// The source span of each value, in the order of the values.
    pub spans: Vec<SourceSpan>,
    /// Whether the file is also encrypted for keys that are not age keys, such as those of OpenPGP or a cloud.
    pub has_other_key_kinds: bool,
}

/// Why a SOPS file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SopsError {
    /// The file has no SOPS data, so everything in it is clear text.
    #[error("nothing in it is encrypted")]
    NotEncrypted,
    #[error("it is larger than {} KiB", MAX_SOPS_BYTES / 1024)]
    TooLarge,
    #[error("it has more than {MAX_SOPS_VALUES} values")]
    TooManyValues,
    #[error("it is not text")]
    NotText,
    #[error("it is not valid JSON: {parser_message}")]
    InvalidJson { parser_message: String },
    #[error("it is not valid YAML")]
    InvalidYaml,
    #[error("it has several documents")]
    SeveralDocuments,
    #[error("it has no `sops.mac`")]
    NoMac,
    #[error("it has no `sops.lastmodified`")]
    NoLastModified,
    #[error("its key is split among groups, which is not supported")]
    KeyGroupsUnsupported,
    #[error("an entry of `sops.age` has no `recipient` or no `enc`")]
    IncompleteRecipient,
    #[error("it has no age recipient, and nodes have only age keys")]
    NoAgeRecipient,
}

/// Whether a file is a SOPS file: judged by its name, or by a line that begins with `sops:`. It may be a manifest too
/// (see `sops_manifest`).
pub(super) fn is_sops_file(file: &SourceFile) -> bool {
    let name = file.path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    SOPS_FILE_NAME_MARKERS.iter().any(|marker| name.contains(marker))
        || file.text().is_some_and(|text| text.lines().any(|line| line.starts_with("sops:")))
}

/// Reads one SOPS file.
pub(super) fn parse_file(file: &SourceFile) -> Result<SopsFile, SopsError> {
    if file.bytes.len() > MAX_SOPS_BYTES {
        return Err(SopsError::TooLarge);
    }
    let root = parse_root(file)?;
    let YamlValue::Map(entries) = &root.value else { return Err(SopsError::NotEncrypted) };
    let Some(sops @ YamlNode { value: YamlValue::Map(_), .. }) = root.get("sops") else {
        return Err(SopsError::NotEncrypted);
    };
    let mac = scalar_field(sops, "mac").filter(|mac| mac.starts_with(ENCRYPTED_PREFIX)).ok_or(SopsError::NoMac)?;
    let last_modified = scalar_field(sops, "lastmodified").ok_or(SopsError::NoLastModified)?;
    // Keys that are split among `key_groups` are not supported. `shamir_threshold` does not indicate a split, because
    // SOPS also writes it for a single group.
    if sops.get("key_groups").is_some_and(|groups| !is_empty(groups)) {
        return Err(SopsError::KeyGroupsUnsupported);
    }
    let mut recipients = Vec::new();
    if let Some(YamlNode { value: YamlValue::List(items), .. }) = sops.get("age") {
        for item in items {
            recipients.push(parse_recipient(item).ok_or(SopsError::IncompleteRecipient)?);
        }
    }
    if recipients.is_empty() {
        return Err(SopsError::NoAgeRecipient);
    }
    let mut collector = SopsValueCollector { values: Vec::new(), spans: Vec::new() };
    for entry in entries.iter().filter(|entry| entry.key.text != "sops") {
        collector.collect_values(&entry.key.text, &format!("{}:", entry.key.text), &entry.value)?;
    }
    let document = SopsDocument {
        values: collector.values,
        mac: mac.to_owned(),
        last_modified: last_modified.to_owned(),
        mac_only_encrypted: scalar_field(sops, "mac_only_encrypted") == Some("true"),
        recipients,
    };
    let has_other_key_kinds = OTHER_KEY_KINDS.iter().any(|kind| sops.get(kind).is_some_and(|keys| !is_empty(keys)));
    Ok(SopsFile { document, spans: collector.spans, has_other_key_kinds })
}

fn parse_root(file: &SourceFile) -> Result<YamlNode, SopsError> {
    if file.path.to_ascii_lowercase().ends_with(".json") {
        let text = file.text().ok_or(SopsError::NotText)?;
        return json::parse(text.as_bytes())
            .map_err(|error| SopsError::InvalidJson { parser_message: error.to_string() });
    }
    // Discard findings about the YAML: SOPS leaves some values in clear text, and their style does not matter.
    let mut documents = parser::parse_ignoring_errors(file);
    if documents.len() > 1 {
        return Err(SopsError::SeveralDocuments);
    }
    match documents.pop() {
        Some(document) if !document.is_truncated => Ok(document.root),
        Some(_) | None => Err(SopsError::InvalidYaml),
    }
}

/// The text of a scalar in a map, whatever its type is.
fn scalar_field<'a>(map: &'a YamlNode, key: &str) -> Option<&'a str> {
    match &map.get(key)?.value {
        YamlValue::Scalar(scalar) => Some(&scalar.text),
        YamlValue::List(_) | YamlValue::Map(_) => None,
    }
}

fn is_empty(node: &YamlNode) -> bool {
    match &node.value {
        YamlValue::Scalar(scalar) => scalar.resolve() == ResolvedScalar::Null,
        YamlValue::List(items) => items.is_empty(),
        YamlValue::Map(entries) => entries.is_empty(),
    }
}

fn parse_recipient(node: &YamlNode) -> Option<SopsRecipient> {
    let recipient = scalar_field(node, "recipient")?;
    let armor = scalar_field(node, "enc")?;
    Some(SopsRecipient { recipient: recipient.to_owned(), armor: armor.to_owned() })
}

struct SopsValueCollector {
    values: Vec<SopsValue>,
    spans: Vec<SourceSpan>,
}

impl SopsValueCollector {
    /// Collects all scalars in `node`, each with its dotted key. `associated_data` is the key path that SOPS
    /// authenticates with the value. The parser's nesting limit bounds the recursion.
    fn collect_values(&mut self, key: &str, associated_data: &str, node: &YamlNode) -> Result<(), SopsError> {
        match &node.value {
            YamlValue::Map(entries) => {
                for entry in entries {
                    let name = &entry.key.text;
                    self.collect_values(&format!("{key}.{name}"), &format!("{associated_data}{name}:"), &entry.value)?;
                }
            }
            // SOPS authenticates every list item with the list's key path, without the index.
            YamlValue::List(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.collect_values(&format!("{key}.{index}"), associated_data, item)?;
                }
            }
            YamlValue::Scalar(scalar) => {
                let Some(text) = to_sops_text(&scalar.text, scalar.resolve()) else { return Ok(()) };
                if self.values.len() == MAX_SOPS_VALUES {
                    return Err(SopsError::TooManyValues);
                }
                self.values.push(SopsValue { key: key.to_owned(), associated_data: associated_data.to_owned(), text });
                self.spans.push(node.span);
            }
        }
        Ok(())
    }
}

/// Converts a scalar to the string that SOPS feeds into the file's MAC (`ToBytes` in sops.go). Returns `None` for null,
/// which the MAC does not cover.
fn to_sops_text(text: &str, resolved: ResolvedScalar) -> Option<SopsText> {
    Some(match resolved {
        ResolvedScalar::Null => return None,
        ResolvedScalar::Bool(true) => SopsText::Clear("True".to_owned()),
        ResolvedScalar::Bool(false) => SopsText::Clear("False".to_owned()),
        ResolvedScalar::Int(number) => SopsText::Clear(number.to_string()),
        ResolvedScalar::Float(number) => SopsText::Clear(number.to_string()),
        ResolvedScalar::Str if text.starts_with(ENCRYPTED_PREFIX) => SopsText::Sealed(text.to_owned()),
        ResolvedScalar::Str => SopsText::Clear(text.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.into(), bytes: text.as_bytes().to_vec() }
    }

    const SOPS_METADATA: &str = "sops:\n  mac: ENC[AES256_GCM,data:x]\n  lastmodified: \"2026-01-01T00:00:00Z\"\n  age:\n  - \
                        recipient: age1x\n    enc: abc\n";

    #[test]
    fn values_are_listed_in_order_with_their_associated_data() {
        let text = format!(
            "b:\n  pw: ENC[AES256_GCM,data:y]\n  list: [one, {{ two: \"2\" }}]\na_unencrypted: true\nn: 007\nx: ~\n{SOPS_METADATA}"
        );
        let sops_file = parse_file(&file("s.yaml", &text)).unwrap();
        let lines = sops_file
            .document
            .values
            .iter()
            .map(|value| format!("{} {} {:?}", value.key, value.associated_data, value.text));
        assert_eq!(
            lines.collect::<Vec<_>>(),
            [
                "b.pw b:pw: Sealed(\"ENC[AES256_GCM,data:y]\")",
                "b.list.0 b:list: Clear(\"one\")",
                "b.list.1.two b:list:two: Clear(\"2\")",
                "a_unencrypted a_unencrypted: Clear(\"True\")",
                "n n: Clear(\"7\")",
            ]
        );
        assert_eq!(sops_file.spans[0].line, 2);
        assert_eq!(sops_file.document.recipients[0].recipient, "age1x");
    }

    #[test]
    fn json_is_read_like_yaml() {
        let text = "{\n\t\"b\": {\"pw\": \"ENC[AES256_GCM,data:y]\", \"n\": 5, \"no\": null},\n\t\"a\": false,\n\t\"sops\": \
                    {\"mac\": \"ENC[AES256_GCM,data:x]\", \"lastmodified\": \"t\", \"mac_only_encrypted\": true,\n\
                    \"age\": [{\"recipient\": \"age1x\", \"enc\": \"abc\"}]}}";
        let sops_file = parse_file(&file("s.enc.json", text)).unwrap();
        let keys: Vec<&str> = sops_file.document.values.iter().map(|value| value.key.as_str()).collect();
        assert_eq!(keys, ["b.pw", "b.n", "a"]);
        assert!(sops_file.document.mac_only_encrypted);
        assert!(matches!(parse_text("s.enc.json", "{"), Err(SopsError::InvalidJson { .. })));
    }

    fn parse_text(path: &str, text: &str) -> Result<SopsFile, SopsError> {
        parse_file(&file(path, text))
    }

    #[test]
    fn unusable_files_are_refused_with_a_reason() {
        assert_eq!(parse_text("s.enc.yaml", "db: { password: hunter2 }\n"), Err(SopsError::NotEncrypted));
        assert_eq!(parse_text("s.enc.yaml", "sops: yes\n"), Err(SopsError::NotEncrypted));
        assert_eq!(parse_text("s.enc.json", "[]"), Err(SopsError::NotEncrypted));
        for (text, expected) in [
            (SOPS_METADATA.replace("mac:", "mc:"), SopsError::NoMac),
            (SOPS_METADATA.replace("lastmodified", "l"), SopsError::NoLastModified),
            (SOPS_METADATA.replace("  age:\n", "  pgp:\n"), SopsError::NoAgeRecipient),
            (SOPS_METADATA.replace("enc:", "e:"), SopsError::IncompleteRecipient),
            (format!("{SOPS_METADATA}  key_groups: [{{}}, {{}}]\n"), SopsError::KeyGroupsUnsupported),
            (format!("{SOPS_METADATA}---\na: b\n"), SopsError::SeveralDocuments),
            (format!("{SOPS_METADATA}\n: : ["), SopsError::InvalidYaml),
            (format!("a: [{}]\n{SOPS_METADATA}", "1,".repeat(MAX_SOPS_VALUES + 1)), SopsError::TooManyValues),
            (format!("a: {}\n{SOPS_METADATA}", "x".repeat(MAX_SOPS_BYTES)), SopsError::TooLarge),
        ] {
            assert_eq!(parse_text("s.yaml", &text), Err(expected));
        }
    }

    fn parse_values(path: &str, text: String) -> Vec<SopsValue> {
        parse_file(&file(path, &text)).unwrap().document.values
    }

    #[test]
    fn an_escaped_surrogate_pair_is_read_as_one_character() {
        let sops_metadata = r#""sops": {"mac": "ENC[AES256_GCM,data:x]", "lastmodified": "t", "age": [{"recipient": "a", "enc": "b"}]}"#;
        let json = format!(r#"{{"a": "x\ud83d\ude00", {sops_metadata}}}"#);
        for path in ["s.enc.json", "s.enc.yaml"] {
            assert_eq!(parse_values(path, json.clone())[0].text, SopsText::Clear("x😀".to_owned()), "{path}");
        }
    }

    #[test]
    fn a_byte_order_mark_makes_no_difference() {
        let file_with_bom = file("s.yaml", &format!("\u{feff}{SOPS_METADATA}"));
        assert!(is_sops_file(&file_with_bom));
        assert_eq!(parse_file(&file_with_bom), parse_text("s.yaml", SOPS_METADATA));
        assert_eq!(parse_text("s.enc.json", "\u{feff}[]"), Err(SopsError::NotEncrypted));
    }

    #[test]
    fn sops_files_are_recognised_by_name_or_content() {
        for (path, text) in [("a.enc.yaml", ""), ("b.sops.yml", ""), ("c.enc.json", ""), ("d.yaml", SOPS_METADATA)] {
            assert!(is_sops_file(&file(path, text)), "{path}");
        }
        for (path, text) in [("a.yaml", ""), ("enc.yaml", ""), ("x.enc.d/a.yaml", "")] {
            assert!(!is_sops_file(&file(path, text)), "{path}");
        }
    }

    #[test]
    fn a_threshold_without_groups_splits_no_key() {
        assert!(parse_file(&file("s.yaml", &format!("{SOPS_METADATA}  shamir_threshold: 2\n"))).is_ok());
    }
}
