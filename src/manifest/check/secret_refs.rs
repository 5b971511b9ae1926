//! Checks the secrets in git: are they well-formed, do they exist, and can a node decrypt them?
//!
//! The result is [`ResolvedSecrets`]: the secrets of all resources and devices, converted for the spec. A finding is
//! reported if a secret does not set exactly one of `file`, `age` and `sops`, if its age armor is invalid, or if its
//! SOPS file or value is missing or not encrypted.
//!
//! Deliberately absent: whether a node's private key can decrypt a secret. Only the nodes have the keys. A node that
//! cannot decrypt a secret reports that in `status`.

use crate::document::{DocumentTree, ManifestDoc};
use crate::findings::{Code, FindingReport, did_you_mean};
use crate::schema::raw::{RawSecret, RawSops, RawString, has_key};
use crate::sops::{self, SopsError, SopsFile};
use crate::yaml::tree::SourceSpan;
use crate::{SourceFile, armor, stored_secret};
use hafen_model::{AgeSecret, DeviceId, Digest, ResourceId, SecretRef, SecretRefs, SopsSecret, SopsText, Spec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// All well-formed secrets of the documents.
#[derive(Debug, Default)]
pub struct ResolvedSecrets {
    resources: BTreeMap<ResourceId, SecretRefs>,
    devices: BTreeMap<DeviceId, SecretRefs>,
    files: BTreeMap<String, SecretRefs>,
}

impl ResolvedSecrets {
    /// Adds the secrets to their resources and devices in the spec. Returns the secrets of the Files documents, by
    /// document name.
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

/// Checks the secrets of all Resource, Files and FencingDevice documents, and returns the valid ones.
pub fn check(tree: &DocumentTree, files: &[&SourceFile], report: &mut FindingReport) -> ResolvedSecrets {
    let mut resolver = SecretResolver { files, sops_cache: BTreeMap::new() };
    for (file_index, _) in files.iter().enumerate().filter(|(_, file)| sops::is_sops_file(file)) {
        if let Err(SopsError::NotEncrypted) = resolver.load_sops_file(file_index) {
            let help = format!(
                "encrypt it with `sops encrypt --in-place {}`, and change any secret that was already committed",
                files[file_index].path
            );
            let message = "this file is named like a SOPS file, but nothing in it is encrypted";
            report.add(Code::SopsNotEncrypted, file_index, SourceSpan::FILE_START, message, Some(help));
        }
    }
    let mut resolved_secrets = ResolvedSecrets::default();
    for (doc, raw) in tree.resources() {
        let secrets = resolver.resolve_document_secrets(doc, raw.secrets.as_ref(), report);
        resolved_secrets.resources.insert(ResourceId::new(doc.name.as_str()), secrets);
        check_params_secrets_overlap(doc, &raw.params, &raw.secrets, report);
    }
    for (doc, raw) in tree.files() {
        resolved_secrets
            .files
            .insert(doc.name.clone(), resolver.resolve_document_secrets(doc, raw.secrets.as_ref(), report));
    }
    for (doc, raw) in tree.devices() {
        let secrets = resolver.resolve_document_secrets(doc, raw.secrets.as_ref(), report);
        resolved_secrets.devices.insert(DeviceId::new(doc.name.as_str()), secrets);
    }
    resolved_secrets
}

/// Reports names that are in both `params` and `secrets`.
pub fn check_params_secrets_overlap(
    doc: &ManifestDoc,
    params: &Option<BTreeMap<String, RawString>>,
    secrets: &Option<BTreeMap<String, RawSecret>>,
    report: &mut FindingReport,
) {
    for key in params.iter().flat_map(BTreeMap::keys) {
        if has_key(secrets, key) {
            let span = doc.key_span(&["params", key]);
            let message = format!("`{key}` is set in both `params` and `secrets`");
            report.add(Code::ContradictingFields, doc.file, span, message, Some("remove it from `params`".into()));
        }
    }
}

/// The finding for a `sops` reference that cannot be resolved.
struct SopsReferenceError {
    code: Code,
    /// The field of the reference that the finding points at: `file` or `key`.
    field: &'static str,
    message: String,
    help: String,
}

struct SecretResolver<'a> {
    files: &'a [&'a SourceFile],
    /// A cache of parsed SOPS files, by index in `files`. Each file is parsed once, however many secrets refer to it.
    sops_cache: BTreeMap<usize, Result<Arc<ParsedSopsFile>, SopsError>>,
}

struct ParsedSopsFile {
    file: SopsFile,
    document: Arc<hafen_model::SopsDocument>,
}

impl ParsedSopsFile {
    fn parse(source: &SourceFile) -> Result<Arc<Self>, SopsError> {
        let file = sops::parse_file(source)?;
        Ok(Arc::new(Self { document: Arc::new(file.document.clone()), file }))
    }
}

impl SecretResolver<'_> {
    fn load_sops_file(&mut self, file_index: usize) -> Result<Arc<ParsedSopsFile>, SopsError> {
        let file = self.files[file_index];
        self.sops_cache.entry(file_index).or_insert_with(|| ParsedSopsFile::parse(file)).clone()
    }

    fn resolve_document_secrets(
        &mut self,
        doc: &ManifestDoc,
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
        doc: &ManifestDoc,
        name: &str,
        raw: &RawSecret,
        report: &mut FindingReport,
    ) -> Option<SecretRef> {
        match (&raw.file, &raw.age, &raw.sops) {
            (Some(file), None, None) => Some(SecretRef::File { file: file.clone() }),
            (None, Some(text), None) => self.resolve_age_secret(doc, name, text, report),
            (None, None, Some(raw)) => match self.resolve_sops_secret(doc, name, raw) {
                Ok(secret) => Some(SecretRef::Sops(secret)),
                Err(SopsReferenceError { code, field, message, help }) => {
                    report.add(code, doc.file, doc.span(&["secrets", name, "sops", field]), message, Some(help));
                    None
                }
            },
            (None, None, None) => {
                let help = "write `{ file: PATH }`, `{ age: … }` or `{ sops: { file: …, key: … } }`".to_owned();
                let message = format!("the secret `{name}` has no `file`, `age` or `sops`");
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

    fn resolve_age_secret(
        &self,
        doc: &ManifestDoc,
        name: &str,
        text: &str,
        report: &mut FindingReport,
    ) -> Option<SecretRef> {
        let span = doc.key_span(&["secrets", name, "age"]);
        match armor::recipient_kinds(text) {
            Ok(recipients) => {
                let armor = armor::normalize(text);
                let digest = Digest::of(armor.as_bytes());
                Some(SecretRef::Age(AgeSecret {
                    origin: span.origin(self.files, doc.file),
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

    fn resolve_sops_secret(
        &mut self,
        doc: &ManifestDoc,
        name: &str,
        raw: &RawSops,
    ) -> Result<SopsSecret, SopsReferenceError> {
        let manifest_path = doc.span(&["secrets", name, "sops", "file"]).origin(self.files, doc.file).file;
        let file_index = self.find_sops_file(&manifest_path, &raw.file)?;
        let parsed_file =
            self.load_sops_file(file_index).map_err(|error| unusable_sops_file_error(&raw.file, &error))?;
        let path = &self.files[file_index].path;
        let values = &parsed_file.file.document.values;
        let mut matching_values = values.iter().zip(&parsed_file.file.spans).filter(|(value, _)| value.key == raw.key);
        let Some((value, span)) = matching_values.next() else {
            let keys: Vec<&str> = values.iter().map(|value| value.key.as_str()).collect();
            let message = format!("`{}` has no value `{}`", raw.file, raw.key);
            let help = did_you_mean(&raw.key, keys.iter().copied())
                .unwrap_or_else(|| format!("its values are {}", abbreviated_list(&keys)));
            return Err(SopsReferenceError { code: Code::BadSopsReference, field: "key", message, help });
        };
        if matching_values.next().is_some() {
            let message = format!("`{}` matches two values in `{}`", raw.key, raw.file);
            let help = "rename the keys so that they contain no dots".to_owned();
            return Err(SopsReferenceError { code: Code::BadSopsReference, field: "key", message, help });
        }
        let SopsText::Sealed(ciphertext) = &value.text else {
            let message = format!("the value `{}` is not encrypted ({path}:{}:{})", raw.key, span.line, span.column);
            let help = "a rule in `.sops.yaml`, such as `unencrypted_suffix`, leaves it unencrypted".to_owned();
            return Err(SopsReferenceError { code: Code::SopsNotEncrypted, field: "key", message, help });
        };
        Ok(SopsSecret {
            origin: doc.span(&["secrets", name, "sops", "key"]).origin(self.files, doc.file),
            ciphertext_digest: Digest::of(ciphertext.as_bytes()),
            file: path.clone(),
            key: raw.key.clone(),
            document: Some(parsed_file.document.clone()),
        })
    }

    /// The index of the file that a manifest names by this relative path.
    fn find_sops_file(&self, manifest_path: &str, written_path: &str) -> Result<usize, SopsReferenceError> {
        if let Some(path) = resolve_path_from_file(manifest_path, written_path)
            && let Some(file_index) = self.files.iter().position(|file| file.path == path)
        {
            return Ok(file_index);
        }
        let sops_files = self.files.iter().filter(|file| sops::is_sops_file(file));
        let sops_paths: Vec<String> = sops_files.map(|file| relative_path(manifest_path, &file.path)).collect();
        let help = if let Some(name) = stored_secret::name_from_path(written_path) {
            missing_stored_secret_help(name, &sops_paths)
        } else if let Some(suggestion) = did_you_mean(written_path, sops_paths.iter().map(String::as_str)) {
            suggestion
        } else if sops_paths.is_empty() {
            "no SOPS file was found; it must be YAML, or JSON named `NAME.enc.json` or `NAME.sops.json`".to_owned()
        } else {
            "the path is relative to the manifest that contains it".to_owned()
        };
        let message = format!("the file `{written_path}` does not exist");
        Err(SopsReferenceError { code: Code::BadSopsReference, field: "file", message, help })
    }
}

/// Paths of stored secrets are all similar, so only the same name in another directory counts as a typing error.
fn missing_stored_secret_help(name: &str, sops_paths: &[String]) -> String {
    match sops_paths.iter().find(|path| stored_secret::name_from_path(path) == Some(name)) {
        Some(path) => format!("the path is relative to this file; did you mean `{path}`?"),
        None => {
            format!("create it with `hafen secret set {name}`, and `git add` it; the path is relative to this file")
        }
    }
}

fn unusable_sops_file_error(path: &str, error: &SopsError) -> SopsReferenceError {
    if *error == SopsError::NotEncrypted {
        let message = format!("nothing in `{path}` is encrypted");
        let help = format!("encrypt it: `sops encrypt --in-place {path}`");
        return SopsReferenceError { code: Code::SopsNotEncrypted, field: "file", message, help };
    }
    let message = format!("`{path}` cannot be used: {error}");
    let help = "encrypt it for the nodes: `sops encrypt --age RECIPIENT,…`".to_owned();
    SopsReferenceError { code: Code::BadSopsReference, field: "file", message, help }
}

/// The maximum number of values to list in a message when no value has a similar name.
const MAX_LISTED_KEYS: usize = 8;

fn abbreviated_list(keys: &[&str]) -> String {
    match keys.len() {
        0 => "none".to_owned(),
        1..=MAX_LISTED_KEYS => keys.join(", "),
        count => format!("{}, and {} more", keys[..MAX_LISTED_KEYS].join(", "), count - MAX_LISTED_KEYS),
    }
}

/// Resolves a path relative to the directory of `from_file`. Returns `None` if the path is absolute or leaves the
/// directory of the manifests.
pub fn resolve_path_from_file(from_file: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = from_file.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "." => {}
            ".." if parts.last() == Some(&"..") => return None,
            ".." => drop(parts.pop()?),
            // An empty component means an absolute path, or a doubled or trailing slash. All are refused.
            "" => return None,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The opposite of [`resolve_path_from_file`]: the path of a file, relative to `from_file`.
fn relative_path(from_file: &str, path: &str) -> String {
    let mut dir_parts: Vec<&str> = from_file.split('/').collect();
    dir_parts.pop();
    let parts: Vec<&str> = path.split('/').collect();
    let common_part_count = dir_parts.iter().zip(&parts).take_while(|(a, b)| a == b).count();
    let parent_steps = std::iter::repeat_n("..", dir_parts.len() - common_part_count);
    parent_steps.chain(parts[common_part_count..].iter().copied()).collect::<Vec<_>>().join("/")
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
            assert_eq!(resolve_path_from_file(from_file, path).as_deref(), expected, "{from_file} {path}");
            if let Some(expected) = expected {
                assert_eq!(
                    resolve_path_from_file(from_file, &relative_path(from_file, expected)).as_deref(),
                    Some(expected)
                );
            }
        }
    }
}
