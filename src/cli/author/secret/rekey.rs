//! `hafen secret rekey`: encrypts the stored secrets for the current nodes, without changing their values.

use super::store::{self, RECIPIENTS_FILE, Recipients};
use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::manifest_dir;
use crate::input::members::{ClusterConnection, RepositoryArgs};
use crate::print::term;
use hafen_agent::secrets::{AgeKeys, KEY_FILE_VARIABLE, encrypt};
use hafen_api::types::DataKey;
use hafen_manifest::stored_secret;
use hafen_model::text::error::error_chain;
use hafen_model::{SopsDocument, SopsRecipient};
use std::path::{Path, PathBuf};

/// sops takes the path of a person's key from this variable.
const SOPS_KEY_FILE_VARIABLE: &str = "SOPS_AGE_KEY_FILE";

#[derive(Debug, clap::Args)]
pub struct RekeyArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Your own key, for secrets that no node can decrypt [default: the key file of sops, or $HAFEN_AGE_KEY]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
}

impl RekeyArgs {
    fn read_own_keys(&self) -> Result<Option<AgeKeys>, CliError> {
        let from_environment = || [SOPS_KEY_FILE_VARIABLE, KEY_FILE_VARIABLE].into_iter().find_map(std::env::var_os);
        let named_path = self.key.clone().or_else(|| from_environment().map(PathBuf::from));
        let Some(path) = named_path.or_else(default_key_file_of_sops) else { return Ok(None) };
        let keys = AgeKeys::read_personal(&path);
        keys.map(Some).map_err(|error| CliError::new(CliErrorKind::Failed, error_chain(&error)))
    }
}

fn default_key_file_of_sops() -> Option<PathBuf> {
    let config_dir = match std::env::var_os("XDG_CONFIG_HOME") {
        Some(directory) => PathBuf::from(directory),
        None => std::env::home_dir()?.join(".config"),
    };
    Some(config_dir.join("sops/age/keys.txt")).filter(|path| path.exists())
}

pub(super) struct StoredSecret {
    pub name: String,
    pub document: SopsDocument,
}

impl StoredSecret {
    fn is_encrypted_for(&self, recipient: &str) -> bool {
        self.document.recipients.iter().any(|entry| entry.recipient == recipient)
    }

    /// Whether the secret is encrypted for a key that belongs neither to a current node nor to a listed person.
    fn has_removed_recipient(&self, recipients: &Recipients) -> bool {
        let mut keys = self.document.recipients.iter().map(|entry| &entry.recipient);
        keys.any(|key| !recipients.nodes.contains(key) && !recipients.people.contains(key))
    }

    fn is_outdated(&self, recipients: &Recipients) -> bool {
        self.has_removed_recipient(recipients) || !recipients.nodes.iter().all(|node| self.is_encrypted_for(node))
    }

    fn data_key(&self) -> DataKey {
        self.document.recipients.iter().cloned().map(Into::into).collect()
    }

    /// Does what a node does for `rekey`. None if these keys cannot decrypt the secret.
    fn encrypt_for_nodes(&self, own_keys: &AgeKeys, recipients: &Recipients) -> Result<Option<DataKey>, CliError> {
        let nodes = Vec::from_iter(recipients.nodes.iter().cloned());
        match encrypt::reencrypt_data_key(&self.document.recipients, own_keys, &nodes) {
            Ok(entries) => Ok(entries.map(|entries| entries.into_iter().map(Into::into).collect())),
            Err(error) => Err(CliError::new(CliErrorKind::Failed, format!("cannot encrypt {}: {error}", self.name))),
        }
    }

    /// The cluster encrypts only for its nodes, so the entries of people are carried over.
    fn with_node_keys(&self, node_keys: DataKey, recipients: &Recipients) -> SopsDocument {
        let mut document = self.document.clone();
        document.recipients.retain(|entry| recipients.people.contains(&entry.recipient));
        document.recipients.splice(0..0, node_keys.into_iter().map(SopsRecipient::from));
        document
    }
}

pub(super) async fn run(rekey_args: &RekeyArgs, context: &CliContext) -> Result<Exit, CliError> {
    let args = &rekey_args.repository;
    let mut secrets = read_secrets(args.manifest_dir()?)?;
    if secrets.is_empty() {
        term::print_stderr(&format!("there are no secrets in {}", args.dir.join(stored_secret::DIRECTORY).display()));
        return Ok(Exit::Ok);
    }
    let connection = ClusterConnection::open(args, context)?;
    let recipients = Recipients::collect(&connection.members().await?, &args.dir)?;
    warn_of_missing_people(&secrets, &recipients);
    secrets.retain(|secret| secret.is_outdated(&recipients));
    if secrets.is_empty() {
        term::print_stderr("all secrets are encrypted for the current nodes already");
        return Ok(Exit::Ok);
    }

    let data_keys: Vec<DataKey> = secrets.iter().map(StoredSecret::data_key).collect();
    let mut texts = Vec::new();
    let mut undecryptable_names = Vec::new();
    let answers = connection.rekey(&data_keys).await?;
    let own_keys = if answers.iter().any(Option::is_none) { rekey_args.read_own_keys()? } else { None };
    for (secret, mut node_keys) in secrets.iter().zip(answers) {
        if node_keys.is_none()
            && let Some(own_keys) = &own_keys
        {
            node_keys = secret.encrypt_for_nodes(own_keys, &recipients)?;
        }
        match node_keys {
            Some(keys) => texts.push(store::format(&secret.name, &secret.with_node_keys(keys, &recipients))?),
            None => undecryptable_names.push(secret.name.as_str()),
        }
    }
    if let Some(first_name) = undecryptable_names.first() {
        let names = undecryptable_names.join(", ");
        let message = format!("no reachable node can decrypt {names}, so no file was changed");
        return Err(CliError::new(CliErrorKind::Failed, message)
            .hint(format!("if your own key is in {RECIPIENTS_FILE}, run `hafen secret rekey --key FILE`"))
            .hint(format!(
                "otherwise start a node that could, or enter the value again: `hafen secret set {first_name}`"
            )));
    }
    for (secret, text) in secrets.iter().zip(texts) {
        store::write(&args.dir, &secret.name, &text)?;
        term::print_stderr(&format!("wrote {}", stored_secret::path(&secret.name)));
    }
    if secrets.iter().any(|secret| secret.has_removed_recipient(&recipients)) {
        term::print_warning("a removed key still decrypts these values in git's history; to lock it out, set new ones");
    }
    term::print_stderr("next: commit and push; no service is restarted");
    Ok(Exit::Ok)
}

/// Reads the files in the directory `secrets`. Other SOPS files there are left to `sops`, with a warning.
pub(super) fn read_secrets(dir: &Path) -> Result<Vec<StoredSecret>, CliError> {
    let mut secrets = Vec::new();
    for file in manifest_dir::read_without_overlay_bases(dir).map_err(CliError::result_unknown)? {
        let Some(name) = stored_secret::name_from_path(&file.path) else { continue };
        if file.path != stored_secret::path(name) {
            term::print_warning(&format!("skipped {}, because it is outside of `--dir`'s own secrets", file.path));
            continue;
        }
        match stored_secret::parse(&file) {
            Ok(document) => secrets.push(StoredSecret { name: name.to_owned(), document }),
            Err(error) => term::print_warning(&format!("skipped {}, because {error}", file.path)),
        }
    }
    Ok(secrets)
}

fn warn_of_missing_people(secrets: &[StoredSecret], recipients: &Recipients) {
    for secret in secrets {
        if !recipients.people.iter().all(|person| secret.is_encrypted_for(person)) {
            term::print_warning(&format!(
                "{0} is not encrypted for all keys in {RECIPIENTS_FILE}; only `hafen secret set {0}` adds them",
                secret.name
            ));
        }
    }
}
