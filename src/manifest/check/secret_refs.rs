//! Checks the secrets in git: are they well-formed, do they exist, and can a node decrypt them?
//!
//! Input → output: a [`DocumentTree`] and the other files → [`ResolvedSecrets`], the secrets of all resources and
//! devices in the form of the spec. Findings: a secret with no form or several forms, invalid armor, SOPS files and
//! values that are missing or not encrypted.
//!
//! Deliberately absent: whether a key fits. Only the nodes have the keys. A node that cannot decrypt a secret reports
//! that in `status`.

use crate::document::{Doc, DocumentTree};
use crate::findings::Code;
use crate::findings::FindingReport;
use crate::schema::raw::{RawSecret, RawSops};
use crate::sops::{self, SopsError, SopsFile};
use crate::yaml::tree::SourceSpan;
use crate::{SourceFile, armor};
use hafen_model::text::suggest;
use hafen_model::{AgeSecret, DeviceId, Digest, Origin, ResourceId, SecretRef, SecretRefs, SopsSecret, SopsText, Spec};
use std::collections::BTreeMap;
use std::sync::Arc;

const FILE_START_SPAN: SourceSpan =
    SourceSpan { line: 1, column: 1, end_line: 1, end_column: 2, file: 0, provenance_id: 0 };

/// All well-formed secrets of the documents.
#[derive(Debug, Default)]
pub struct ResolvedSecrets {
    resources: BTreeMap<ResourceId, SecretRefs>,
    devices: BTreeMap<DeviceId, SecretRefs>,
    files: BTreeMap<String, SecretRefs>,
}

impl ResolvedSecrets {
    /// Adds the secrets to their resources and devices in the spec. Returns those of the Files documents.
    pub fn insert_into(self, spec: &mut Spec) -> BTreeMap<String, SecretRefs> {
        for (name, secrets) in self.resources {
            if let Some(resource) = spec.resources.get_mut(&name) {
                resource.secrets = secrets;
            }
        }
        for (name, secrets) in self.devices {
            if let Some(device) = spec.devices.get_mut(&name) {
                device.secrets = secrets;
            }
        }
        self.files
    }
}

/// Checks all secrets.
pub fn check(tree: &DocumentTree, files: &[&SourceFile], report: &mut FindingReport) -> ResolvedSecrets {
    let mut resolver = SecretResolver { files, sops_cache: BTreeMap::new() };
    for (file_index, _) in files.iter().enumerate().filter(|(_, file)| sops::is_sops_file(file)) {
        if let Err(SopsError::NotEncrypted) = resolver.load_sops_file(file_index) {
            let help = format!(
                "encrypt it: `sops encrypt --in-place {}`; what was committed is known now",
                files[file_index].path
            );
            let message = "this file is named like one of SOPS, but nothing in it is encrypted";
            report.add(Code::SopsNotEncrypted, file_index, FILE_START_SPAN, message, Some(help));
        }
    }
    let mut resolved = ResolvedSecrets::default();
    for (doc, raw) in tree.resources() {
        let secrets = resolver.resolve_all(doc, raw.secrets.as_ref(), report);
        resolved.resources.insert(ResourceId::new(doc.name.as_str()), secrets);
        for key in raw.params.iter().flat_map(BTreeMap::keys) {
            if raw.secrets.as_ref().is_some_and(|secrets| secrets.contains_key(key)) {
                let (span, message) =
                    (doc.key_span(&["params", key]), format!("`{key}` is in `params` and in `secrets`"));
                report.add(Code::ContradictingFields, doc.file, span, message, Some("keep the secret".into()));
            }
        }
    }
    for (doc, raw) in tree.files() {
        resolved.files.insert(doc.name.clone(), resolver.resolve_all(doc, raw.secrets.as_ref(), report));
    }
    for (doc, raw) in tree.devices() {
        let secrets = resolver.resolve_all(doc, raw.secrets.as_ref(), report);
        resolved.devices.insert(DeviceId::new(doc.name.as_str()), secrets);
    }
    resolved
}

struct SecretResolver<'a> {
    files: &'a [&'a SourceFile],
    /// SOPS files by position in the list of files. Each is read once, however many values refer to it.
    sops_cache: BTreeMap<usize, Result<Arc<ParsedSopsFile>, SopsError>>,
}

struct ParsedSopsFile {
    file: SopsFile,
    document: Arc<hafen_model::SopsDocument>,
}

impl SecretResolver<'_> {
    fn load_sops_file(&mut self, file_index: usize) -> Result<Arc<ParsedSopsFile>, SopsError> {
        let file = self.files[file_index];
        let parse = || {
            sops::parse_file(file)
                .map(|file| Arc::new(ParsedSopsFile { document: Arc::new(file.document.clone()), file }))
        };
        self.sops_cache.entry(file_index).or_insert_with(parse).clone()
    }

    fn resolve_all(
        &mut self,
        doc: &Doc,
        raw: Option<&BTreeMap<String, RawSecret>>,
        report: &mut FindingReport,
    ) -> SecretRefs {
        let mut secrets = SecretRefs::new();
        for (name, raw) in raw.into_iter().flatten() {
            if let Some(secret) = self.resolve_secret(doc, name, raw, report) {
                secrets.insert(name.clone(), secret);
            }
        }
        secrets
    }

    fn resolve_secret(
        &mut self,
        doc: &Doc,
        name: &str,
        raw: &RawSecret,
        report: &mut FindingReport,
    ) -> Option<SecretRef> {
        match (&raw.file, &raw.age, &raw.sops) {
            (Some(file), None, None) => Some(SecretRef::File { file: file.clone() }),
            (None, Some(text), None) => self.resolve_age(doc, name, text, report),
            (None, None, Some(raw)) => self.resolve_sops(doc, name, raw, report),
            (None, None, None) => {
                let help = "write `{ file: PATH }`, `{ age: … }` or `{ sops: { file: …, key: … } }`".to_owned();
                let message = format!("the secret `{name}` is not said");
                report.add(Code::MissingField, doc.file, doc.key_span(&["secrets", name]), message, Some(help));
                None
            }
            _ => {
                let message = format!("the secret `{name}` is given in more than one form");
                let help = "keep one of `file`, `age` and `sops`".to_owned();
                report.add(Code::ContradictingFields, doc.file, doc.key_span(&["secrets", name]), message, Some(help));
                None
            }
        }
    }

    fn resolve_age(&self, doc: &Doc, name: &str, text: &str, report: &mut FindingReport) -> Option<SecretRef> {
        let span = doc.key_span(&["secrets", name, "age"]);
        match armor::recipient_kinds(text) {
            Ok(recipients) => {
                let armor = armor::normalize(text);
                let digest = Digest::of(armor.as_bytes());
                Some(SecretRef::Age(AgeSecret {
                    at: self.origin(doc, span),
                    ciphertext_digest: digest,
                    recipients,
                    armor,
                }))
            }
            Err(error) => {
                let message = format!("the secret `{name}` {error}");
                report.add(Code::BadAgeSecret, doc.file, span, message, Some(error.help().to_owned()));
                None
            }
        }
    }

    fn resolve_sops(&mut self, doc: &Doc, name: &str, raw: &RawSops, report: &mut FindingReport) -> Option<SecretRef> {
        let path = ["secrets", name, "sops", "file"];
        let mut report_error = |code, key: &str, message: String, help: String| {
            let span = doc.span(&[path[0], path[1], path[2], key]);
            report.add(code, doc.file, span, message, Some(help));
            None
        };
        let source_file = doc.span(&path).file_or(doc.file);
        let from_file = self.files.get(source_file).map_or("", |file| file.path.as_str());
        let Some(file_index) = resolve_relative(from_file, &raw.file)
            .and_then(|path| self.files.iter().position(|file| file.path == path))
        else {
            let sops_paths: Vec<String> = self
                .files
                .iter()
                .filter(|file| sops::is_sops_file(file))
                .map(|file| relative_path(from_file, &file.path))
                .collect();
            let help =
                match (suggest::closest_match(&raw.file, sops_paths.iter().map(String::as_str)), sops_paths.as_slice())
                {
                    (Some(nearest), _) => format!("did you mean `{nearest}`?"),
                    (None, []) => {
                        "there is no SOPS file: YAML, or JSON named `NAME.enc.json` or `NAME.sops.json`".to_owned()
                    }
                    (None, _) => "the path is seen from the file that it is written in".to_owned(),
                };
            return report_error(Code::BadSops, "file", format!("there is no file `{}` here", raw.file), help);
        };
        let parsed = match self.load_sops_file(file_index) {
            Ok(parsed) => parsed,
            Err(SopsError::NotEncrypted) => {
                let help = format!("encrypt it: `sops encrypt --in-place {}`", raw.file);
                return report_error(
                    Code::SopsNotEncrypted,
                    "file",
                    format!("nothing in `{}` is encrypted", raw.file),
                    help,
                );
            }
            Err(reason) => {
                let help = "encrypt it for the nodes: `sops encrypt --age RECIPIENT,…`".to_owned();
                return report_error(Code::BadSops, "file", format!("`{}` cannot be used: {reason}", raw.file), help);
            }
        };
        let values = &parsed.file.document.values;
        let mut matching = values.iter().zip(&parsed.file.spans).filter(|(value, _)| value.key == raw.key);
        match (matching.next(), matching.next()) {
            (None, _) => {
                let keys: Vec<&str> = values.iter().map(|value| value.key.as_str()).collect();
                let help = match suggest::closest_match(&raw.key, keys.iter().copied()) {
                    Some(nearest) => format!("did you mean `{nearest}`?"),
                    None => format!("its values are {}", abbreviated_list(&keys)),
                };
                report_error(Code::BadSops, "key", format!("`{}` has no value `{}`", raw.file, raw.key), help)
            }
            (Some(_), Some(_)) => {
                let help = "give the keys names without dots".to_owned();
                report_error(Code::BadSops, "key", format!("`{}` names two values of `{}`", raw.key, raw.file), help)
            }
            (Some((value, span)), None) => match &value.text {
                SopsText::Clear(_) => {
                    let help = "a rule of `.sops.yaml` leaves it in clear, such as `unencrypted_suffix`".to_owned();
                    let location = format!("{}:{}:{}", self.files[file_index].path, span.line, span.column);
                    report_error(
                        Code::SopsNotEncrypted,
                        "key",
                        format!("the value `{}` is not encrypted ({location})", raw.key),
                        help,
                    )
                }
                SopsText::Sealed(text) => Some(SecretRef::Sops(SopsSecret {
                    at: self.origin(doc, doc.span(&["secrets", name, "sops", "key"])),
                    ciphertext_digest: Digest::of(text.as_bytes()),
                    file: self.files[file_index].path.clone(),
                    key: raw.key.clone(),
                    document: Some(parsed.document.clone()),
                })),
            },
        }
    }

    fn origin(&self, doc: &Doc, span: SourceSpan) -> Origin {
        let file = self.files.get(span.file_or(doc.file)).map_or(String::new(), |file| file.path.clone());
        Origin { file, line: span.line, column: span.column }
    }
}

/// The most values to list in a message when no value has a similar name.
const MAX_LISTED_KEYS: usize = 8;

fn abbreviated_list(keys: &[&str]) -> String {
    match keys.len() {
        0 => "none".to_owned(),
        1..=MAX_LISTED_KEYS => keys.join(", "),
        count => format!("{}, and {} more", keys[..MAX_LISTED_KEYS].join(", "), count - MAX_LISTED_KEYS),
    }
}

/// Resolves a path relative to the file `from`. None: the path leads out of the tree.
pub fn resolve_relative(from_file: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = from_file.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "." => {}
            ".." if parts.last() == Some(&"..") => return None,
            ".." => drop(parts.pop()?),
            // An absolute path leads out of the tree.
            "" => return None,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The opposite of [`resolve_relative`]: the path of a file, relative to the file `from`.
fn relative_path(from_file: &str, path: &str) -> String {
    let dir_parts: Vec<&str> = from_file.split('/').collect();
    let (dir_parts, parts) = (&dir_parts[..dir_parts.len() - 1], path.split('/').collect::<Vec<_>>());
    let common_len = dir_parts.iter().zip(&parts).take_while(|(a, b)| a == b).count();
    let parent_steps = std::iter::repeat_n("..", dir_parts.len() - common_len);
    parent_steps.chain(parts[common_len..].iter().copied()).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_relative_to_the_file_that_contains_them() {
        for (from_file, path, expected) in [
            ("a.yaml", "s.enc.yaml", Some("s.enc.yaml")),
            ("db/a.yaml", "secrets/s.enc.yaml", Some("db/secrets/s.enc.yaml")),
            ("db/a.yaml", "./../s.enc.yaml", Some("s.enc.yaml")),
            ("a.yaml", "../s.enc.yaml", None),
            ("a.yaml", "/etc/s.enc.yaml", None),
        ] {
            assert_eq!(resolve_relative(from_file, path).as_deref(), expected, "{from_file} {path}");
            if let Some(expected) = expected {
                assert_eq!(resolve_relative(from_file, &relative_path(from_file, expected)).as_deref(), Some(expected));
            }
        }
    }
}
