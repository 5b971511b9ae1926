//! Tests decryption with files that the real `age` and `sops` wrote (`testdata/README.md`), and with tampered copies.

use super::*;
use hafen_manifest::{SourceFile, load};
use hafen_model::{AgentCatalogue, SopsDocument, SopsSecret, SopsText};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

const ENCRYPTED_FOR_NODE: &str = include_str!("testdata/for-node.age");
const ENCRYPTED_FOR_OTHER: &str = include_str!("testdata/for-other.age");
const NODE_KEY: &str = include_str!("testdata/node.key");
const NODE_RECIPIENT: &str = "age1frq62f25t6wargvat2n6q8a99tmlcnt47qmmehu2vt7stmt0peuqtqrm4k";

fn write_key_file(text: &str, mode: u32) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("age.key");
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    (dir, path)
}

/// The secrets of a fencing device, read from manifests as on a node.
fn load_secrets(secret: &str, files: &[(&str, &str)]) -> SecretRefs {
    let text = format!(
        "apiVersion: hafen/v1alpha1\nkind: Cluster\nmetadata: {{ name: c }}\nspec: {{}}\n---\napiVersion: hafen/v1alpha1\n\
         kind: FencingDevice\nmetadata: {{ name: pdu }}\nspec:\n  agent: fence_apc\n  secrets:\n    password:\n{secret}"
    );
    let mut files: Vec<SourceFile> =
        files.iter().map(|(path, text)| SourceFile { path: (*path).into(), bytes: text.as_bytes().to_vec() }).collect();
    files.push(SourceFile { path: "pdu.yaml".into(), bytes: text.into_bytes() });
    let loaded_manifests = load(&files, &AgentCatalogue::default());
    let spec = loaded_manifests.spec.unwrap_or_else(|| panic!("{:#?}", loaded_manifests.diagnostics));
    spec.devices["pdu"].secrets.clone()
}

fn age_secret(armor: &str) -> SecretRefs {
    load_secrets(
        &format!("      age: |\n{}", armor.lines().map(|line| format!("        {line}\n")).collect::<String>()),
        &[],
    )
}

fn sops_secret(file: &str, text: &str, key: &str) -> SecretRefs {
    load_secrets(&format!("      sops: {{ file: {file}, key: {key} }}\n"), &[(file, text)])
}

fn decrypt_cause(error: &SecretError) -> &DecryptError {
    let SecretError::Decrypt { cause, .. } = error else { panic!("{error}") };
    cause
}

fn decrypt_password(secrets: &SecretRefs) -> Result<String, SecretError> {
    let (_dir, path) = write_key_file(NODE_KEY, 0o600);
    decrypt_all(secrets, &path).map(|decrypted| decrypted["password"].to_string())
}

#[test]
fn only_the_recipient_node_decrypts_an_age_secret() {
    assert_eq!(decrypt_password(&age_secret(ENCRYPTED_FOR_NODE)).unwrap(), "Pl4nted");
    let error = decrypt_password(&age_secret(ENCRYPTED_FOR_OTHER)).unwrap_err();
    assert!(
        matches!(decrypt_cause(&error), DecryptError::WrongRecipient { recipients, .. } if recipients == &["X25519"]),
        "{error}"
    );
    for name in ["password", "pdu.yaml:13:7", "X25519", NODE_RECIPIENT, "age.key"] {
        assert!(error.to_string().contains(name), "{name}: {error}");
    }
    // Change one letter of the payload.
    let last_payload_line = ENCRYPTED_FOR_NODE.lines().rev().nth(1).unwrap();
    let error = decrypt_password(&age_secret(
        &ENCRYPTED_FOR_NODE.replace(last_payload_line, &last_payload_line.replace("alvU", "alvV")),
    ))
    .unwrap_err();
    assert!(!matches!(decrypt_cause(&error), DecryptError::WrongRecipient { .. }), "{error}");
}

#[test]
fn sops_values_of_every_type_and_format_are_decrypted() {
    let yaml = include_str!("testdata/both.enc.yaml");
    let json = include_str!("testdata/both.enc.json");
    let mac_only_yaml = include_str!("testdata/mac-only.enc.yaml");
    for (file, text, key, expected) in [
        ("s/db.enc.yaml", yaml, "db.password", "correct horse"),
        ("db.yaml", yaml, "db.port", "3306"),
        ("db.yaml", yaml, "db.tls", "True"),
        ("db.yaml", yaml, "db.hosts.1.name", "two"),
        ("db.yaml", yaml, "key", "-----BEGIN KEY-----\nseveral lines of a key\n-----END KEY-----"),
        ("db.enc.json", json, "db.password", "correct horse"),
        ("db.sops.json", json, "db.ratio", "1.5"),
        ("db.enc.yaml", mac_only_yaml, "db.password", "correct horse"),
    ] {
        assert_eq!(decrypt_password(&sops_secret(file, text, key)).unwrap(), expected, "{file} {key}");
    }
}

/// Decrypts the value `key` of the SOPS file `text`, after `change` has modified the parsed file.
fn decrypt_after_change(text: &str, key: &str, change: impl FnOnce(&mut SopsDocument)) -> Result<String, SecretError> {
    let mut secrets = sops_secret("db.enc.yaml", text, key);
    let Some(SecretRef::Sops(SopsSecret { document, .. })) = secrets.get_mut("password") else { panic!() };
    change(Arc::make_mut(document.as_mut().unwrap()));
    decrypt_password(&secrets)
}

fn value_index(document: &SopsDocument, key: &str) -> usize {
    document.values.iter().position(|value| value.key == key).unwrap_or_else(|| panic!("{key}"))
}

/// Changes a value of the file that SOPS has left unencrypted.
fn change_clear_value(document: &mut SopsDocument) {
    let size_index = value_index(document, "size_unencrypted");
    document.values[size_index].text = SopsText::Clear("17".into());
}

/// The error with which `db.password` is refused after `change`. Checks that its message reveals no value.
fn error_after_change(change: impl FnOnce(&mut SopsDocument)) -> DecryptError {
    let error = decrypt_after_change(include_str!("testdata/both.enc.yaml"), "db.password", change).unwrap_err();
    let message = error.to_string();
    assert!(!message.contains("horse") && !message.contains("3306"), "{message}");
    let SecretError::Decrypt { cause, .. } = error else { panic!("{error}") };
    *cause
}

#[test]
fn a_tampered_sops_file_reveals_no_value() {
    use DecryptError::UndecryptableSopsValue;
    use SopsValueError::{GcmAuthenticationFailed, WrongNonceOrTagLength};

    let text = include_str!("testdata/both.enc.yaml");
    assert_eq!(decrypt_after_change(text, "db.password", |_| {}).unwrap(), "correct horse");

    let error = error_after_change(|document| drop(document.values.remove(value_index(document, "db.hosts.0"))));
    assert!(matches!(error, DecryptError::MacMismatch), "{error}");
    let error = error_after_change(|document| {
        let host_index = value_index(document, "db.hosts.0");
        let port_index = value_index(document, "db.port");
        document.values.swap(host_index, port_index);
    });
    assert!(matches!(error, DecryptError::MacMismatch), "{error}");
    let error = error_after_change(change_clear_value);
    assert!(matches!(error, DecryptError::MacMismatch), "{error}");

    // Put the value of another key in the place of the requested one.
    let error = error_after_change(|document| {
        let port_index = value_index(document, "db.port");
        let password_index = value_index(document, "db.password");
        document.values[password_index].text = document.values[port_index].text.clone();
    });
    assert!(matches!(&error, UndecryptableSopsValue { key, cause: GcmAuthenticationFailed } if key == "db.password"));
    let error = error_after_change(|document| document.last_modified = "2026-11-23T01:38:23Z".into());
    assert!(matches!(&error, UndecryptableSopsValue { key, cause: GcmAuthenticationFailed } if key == "sops.mac"));
    let error = error_after_change(|document| document.mac = "ENC[AES256_GCM,data:,iv:AAAA,tag:AAAA,type:str]".into());
    assert!(matches!(error, UndecryptableSopsValue { cause: WrongNonceOrTagLength, .. }), "{error}");

    let error = error_after_change(|document| document.recipients.retain(|entry| entry.recipient != NODE_RECIPIENT));
    let DecryptError::WrongRecipient { recipients, .. } = error else { panic!("{error}") };
    assert!(recipients.len() == 1 && recipients[0].starts_with("age1eeg"), "{recipients:?}");

    // With `mac_only_encrypted` the authentication code does not cover the clear values, so a change of them is not
    // detected.
    let mac_only_yaml = include_str!("testdata/mac-only.enc.yaml");
    assert_eq!(decrypt_after_change(mac_only_yaml, "db.password", change_clear_value).unwrap(), "correct horse");
    let error =
        decrypt_after_change(mac_only_yaml, "db.password", |document| document.mac_only_encrypted = false).unwrap_err();
    assert!(matches!(decrypt_cause(&error), DecryptError::MacMismatch), "{error}");
}

fn key_file_problem(path: &Path) -> KeyFileProblem {
    match AgeKeys::read(path).err().unwrap() {
        KeyError::Unusable { problem, .. } => problem,
        error => panic!("{error}"),
    }
}

#[test]
fn keys_that_others_could_have_read_are_not_used() {
    let (_dir, path) = write_key_file(NODE_KEY, 0o600);
    assert_eq!(AgeKeys::read(&path).unwrap().recipients(), [NODE_RECIPIENT]);
    for (text, mode, expected) in [
        (NODE_KEY, 0o640, KeyFileProblem::ReadableByOthers { mode: 0o640 }),
        (NODE_KEY, 0o604, KeyFileProblem::ReadableByOthers { mode: 0o604 }),
        ("# nothing\n", 0o600, KeyFileProblem::NoKey),
        ("\nAGE-PLUGIN-YUBIKEY-1\n", 0o600, KeyFileProblem::InvalidKey { line: 2 }),
        (&NODE_KEY.repeat(17), 0o600, KeyFileProblem::TooManyKeys),
        (&"#".repeat(70_000), 0o600, KeyFileProblem::TooLarge),
    ] {
        let (_dir, path) = write_key_file(text, mode);
        assert_eq!(key_file_problem(&path), expected);
    }
    assert!(matches!(AgeKeys::read(Path::new("/nowhere/age.key")), Err(KeyError::Missing { .. })));
    assert!(matches!(AgeKeys::read(Path::new("/")), Err(KeyError::Unusable { .. })));
    let error = decrypt_all(&age_secret(ENCRYPTED_FOR_NODE), Path::new("/nowhere/age.key")).unwrap_err();
    assert!(matches!(decrypt_cause(&error), DecryptError::Key(KeyError::Missing { .. })), "{error}");
    assert!(error.to_string().contains("hafen keygen"), "{error}");
}

#[test]
fn a_personal_key_may_stand_beside_that_of_a_plugin() {
    let (_dir, path) = write_key_file(&format!("AGE-PLUGIN-YUBIKEY-1QQQ\n{NODE_KEY}"), 0o600);
    assert_eq!(AgeKeys::read_personal(&path).unwrap().recipients(), [NODE_RECIPIENT]);
    let (_dir, path) = write_key_file(NODE_RECIPIENT, 0o600);
    let result = AgeKeys::read_personal(&path);
    assert!(matches!(result, Err(KeyError::Unusable { problem: KeyFileProblem::NoPersonalKey, .. })));
}

#[test]
fn a_new_key_comes_first_and_old_keys_still_decrypt() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etc/hafen/age.key");
    let recipients = generate_key(&path, false).unwrap().recipients();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    assert_eq!(generate_key(&path, false).unwrap().recipients(), recipients, "one that is there is kept");
    let (_dir, path) = write_key_file(NODE_KEY, 0o600);
    let both_recipients = generate_key(&path, true).unwrap().recipients();
    assert_eq!((both_recipients.len(), both_recipients[1].as_str()), (2, NODE_RECIPIENT));
    assert_eq!(*decrypt_all(&age_secret(ENCRYPTED_FOR_NODE), &path).unwrap()["password"], "Pl4nted");
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    assert!(generate_key(&path, true).is_err(), "what is there is not overwritten");
    assert_eq!(key_file_problem(&path), KeyFileProblem::ReadableByOthers { mode: 0o644 });
}

#[test]
fn secret_files_are_limited_in_size_and_long_lines_are_redacted() {
    let (_dir, path) = write_key_file(&"x".repeat(MAX_SECRET_BYTES + 1), 0o600);
    let file = SecretRef::File { file: path.display().to_string() };
    let (decrypted, errors) = decrypt_as_many_as_possible(&SecretRefs::from([("a".into(), file)]), &path);
    assert!(decrypted.is_empty());
    assert!(
        matches!(errors[..], [SecretError::ReadFile { cause: SecretFileError::Invalid(InvalidSecret::TooLong), .. }]),
        "{errors:?}"
    );
    let key = "-----BEGIN KEY-----\nabc\nseveral words of it\n";
    let decrypted = DecryptedSecrets::from([("key".to_owned(), Zeroizing::new(key.to_owned()))]);
    let redacted_values = values_to_redact(&decrypted);
    let lines: Vec<&str> = redacted_values.iter().map(|line| line.as_str()).collect();
    assert_eq!(lines, [key, "-----BEGIN KEY-----", "several words of it"]);
}

#[test]
fn an_empty_secret_is_missing() {
    for text in ["", "\n"] {
        let (_dir, path) = write_key_file(text, 0o600);
        let error = decrypt_password(&load_secrets(&format!("      file: {}\n", path.display()), &[])).unwrap_err();
        assert!(matches!(error, SecretError::ReadFile { cause: SecretFileError::Empty, .. }), "{error}");
    }
}
