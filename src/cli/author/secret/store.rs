//! Reads and writes the directory `secrets` of a repository.

use crate::error::{CliError, CliErrorKind};
use crate::input::manifest_dir::{is_not_found, read_error};
use hafen_agent::secrets::encrypt;
use hafen_api::report::text::join_names;
use hafen_api::types::MembersView;
use hafen_fs::FileMode;
use hafen_manifest::stored_secret;
use hafen_model::SopsDocument;
use std::path::Path;

/// The file in the directory of the secrets that lists the public keys of people, one per line.
pub const RECIPIENTS_FILE: &str = "recipients.txt";

/// The public keys for which secrets are encrypted.
#[derive(Debug)]
pub struct Recipients {
    pub nodes: Vec<String>,
    pub people: Vec<String>,
}

impl Recipients {
    /// Fails if a member has no key, because its services would fail only at the next failover.
    pub fn collect(members: &MembersView, dir: &Path) -> Result<Self, CliError> {
        let mut nodes = Vec::new();
        let mut nodes_without_key = Vec::new();
        for member in &members.members {
            match &member.recipient {
                Some(recipient) => nodes.push(recipient.clone()),
                None => nodes_without_key.push(member.name.as_str()),
            }
        }
        if !nodes_without_key.is_empty() {
            let message = format!("there is no key for secrets on {}", join_names(&nodes_without_key));
            return Err(CliError::new(CliErrorKind::Failed, message)
                .hint("run `hafen keygen && systemctl restart hafen` there; services keep running"));
        }
        Ok(Self { nodes, people: read_people(dir)? })
    }
}

fn read_people(dir: &Path) -> Result<Vec<String>, CliError> {
    let path = dir.join(stored_secret::DIRECTORY).join(RECIPIENTS_FILE);
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if is_not_found(&error) => return Ok(Vec::new()),
        Err(error) => return Err(CliError::result_unknown(read_error(&path, error))),
    };
    let mut people = Vec::new();
    for (index, line) in text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // The line is not quoted, because it may be a private key.
        if !encrypt::is_valid_recipient(line) {
            let message = format!("{}:{}:1: this is not a public age key", path.display(), index + 1);
            return Err(CliError::result_unknown(message)
                .hint("`hafen keygen --file ~/hafen.key` creates a key for you, and prints the line for this file")
                .hint("for an SSH key of the type ed25519, `ssh-to-age` prints the line"));
        }
        people.push(line.to_owned());
    }
    Ok(people)
}

/// The text of the file that holds this value.
pub fn encrypt(name: &str, value: &str, recipients: &Recipients) -> Result<String, CliError> {
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let keys = [recipients.nodes.as_slice(), &recipients.people].concat();
    let document = encrypt::encrypt_value(stored_secret::KEY, value, &keys, &now).map_err(CliError::result_unknown)?;
    format(name, &document)
}

pub fn format(name: &str, document: &SopsDocument) -> Result<String, CliError> {
    stored_secret::format(document)
        .map_err(|error| CliError::result_unknown(format!("cannot write `{}`: {error}", stored_secret::path(name))))
}

pub fn write(dir: &Path, name: &str, text: &str) -> Result<(), CliError> {
    let path = dir.join(stored_secret::path(name));
    let directory = dir.join(stored_secret::DIRECTORY);
    std::fs::create_dir_all(&directory).map_err(|error| CliError::write_failed(&directory, error))?;
    hafen_fs::replace(&path, text.as_bytes(), FileMode::Default).map_err(|error| CliError::write_failed(&path, error))
}
