//! `hafen keygen`: creates the age key with which this node decrypts secrets that are stored in git.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{OutputFormat, OutputFormatArgs};
use hafen_agent::secrets::{self, AgeKeys};
use hafen_api::types::KeyView;
use std::path::PathBuf;

/// Create this node's key for encrypted secrets, and print its public key (age recipient)
///
/// `hafen init` and `hafen join` create this key, and `hafen secret set` encrypts for it. This command creates the key
/// in a file that only root can read, unless the node has one already. It prints the recipient (`age1…`), the public
/// part of the key, which `age` and `sops` need. `hafen status -o json` shows the recipients of all nodes. A running
/// daemon uses a new key at once, but publishes its recipient only at the next start.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen keygen
  printf %s \"$PASSWORD\" | age --armor -r \"$(hafen keygen)\" -r \"$(ssh n2 hafen keygen)\"
  hafen keygen --another      # add a key; older keys still decrypt until you remove them
  sops encrypt --age \"$(hafen keygen)\" --in-place secrets.enc.yaml")]
pub struct KeygenArgs {
    /// Create an additional key and print its recipient from now on; older keys still decrypt
    #[arg(long)]
    another: bool,
    /// Print the recipient of the existing key; do not create a key
    #[arg(long, conflicts_with = "another")]
    show: bool,
    /// The file with the keys
    #[arg(long, value_name = "FILE", env = secrets::KEY_FILE_VARIABLE, default_value = secrets::KEY_FILE)]
    file: PathBuf,
    #[command(flatten)]
    format: OutputFormatArgs,
}

/// Creates the key of a new node, unless it has one. A failure is only a warning, because the node works without a key.
pub fn create_node_key() {
    if let Err(error) = secrets::generate_key(&secrets::key_file(), false) {
        term::print_warning(&format!("this node has no key for secrets: {error}; `hafen keygen` tries again"));
    }
}

pub fn run(args: &KeygenArgs) -> Result<Exit, CliError> {
    let keys = if args.show { AgeKeys::read(&args.file) } else { secrets::generate_key(&args.file, args.another) };
    let recipients = keys.map_err(CliError::result_unknown)?.recipients();
    match args.format.output {
        OutputFormat::Json => {
            let file = args.file.display().to_string();
            term::print_json(&KeyView { file, recipients, ..KeyView::default() })?;
        }
        OutputFormat::Text => {
            // Print only the first recipient, so that scripts can pass the output to age.
            term::print(&format!("{}\n", recipients.first().map_or("", String::as_str)))?;
            match recipients.len() {
                0 | 1 => term::print_stderr(&format!("the private key is in {}", args.file.display())),
                key_count => {
                    term::print_stderr(&format!("this is the newest of {key_count} keys in {}", args.file.display()))
                }
            }
        }
    }
    Ok(Exit::Ok)
}
