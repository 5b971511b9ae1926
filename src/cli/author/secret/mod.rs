//! `hafen secret`: keeps secrets in the repository, encrypted for the nodes.

mod list;
mod rekey;
pub(super) mod store;

use crate::CliContext;
use crate::cluster::init::parse_name;
use crate::error::{CliError, Exit};
use crate::input::members::{ClusterConnection, RepositoryArgs};
use crate::print::term;
use hafen_agent::secrets::encrypt::SecretValue;
use hafen_agent::secrets::read_nonempty_text;
use hafen_api::report::text::join_names;
use hafen_manifest::stored_secret;
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use std::io::IsTerminal;
use store::Recipients;

/// Keep secrets in the repository, encrypted for the nodes
///
/// Each secret is a SOPS file, `secrets/NAME.enc.yaml`. Only the nodes can decrypt it, and the owners of the public age
/// keys that you list in `secrets/recipients.txt`. These commands change only files: commit and push them afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen secret set db-password            # asks for the value
  hafen secret set shop-key < shop.key
  hafen secret list
  hafen secret rekey                      # after a node has joined, left or been replaced")]
pub struct SecretArgs {
    #[command(subcommand)]
    command: SecretCommand,
}

#[derive(Debug, clap::Subcommand)]
enum SecretCommand {
    /// Read a value from standard input, and write it to `secrets/NAME.enc.yaml`
    ///
    /// Line breaks at the end of the value are dropped. The command prints what a manifest needs to use the secret.
    #[command(after_help = "Examples:
  hafen secret set db-password
  hafen secret set shop-key < shop.key")]
    Set(SetArgs),
    /// List the secrets of the manifests and what uses them, without their values
    ///
    /// This includes the files on the nodes that the manifests name. It needs no cluster.
    #[command(after_help = "Examples:
  hafen secret list")]
    List(list::ListArgs),
    /// Encrypt all secrets for the nodes that are in the cluster now
    ///
    /// A node that can read a secret does this, so you need no key of your own. The values stay the same, and the push
    /// restarts nothing.
    #[command(after_help = "Examples:
  hafen secret rekey && git commit -m 'Add n4 to the secrets' secrets && git push")]
    Rekey(rekey::RekeyArgs),
}

#[derive(Debug, clap::Args)]
struct SetArgs {
    /// The name of the secret
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    repository: RepositoryArgs,
}

pub async fn run(args: &SecretArgs, context: &CliContext) -> Result<Exit, CliError> {
    match &args.command {
        SecretCommand::Set(args) => set(args, context).await,
        SecretCommand::List(args) => list::run(args),
        SecretCommand::Rekey(args) => rekey::run(args, context).await,
    }
}

async fn set(args: &SetArgs, context: &CliContext) -> Result<Exit, CliError> {
    let dir = args.repository.manifest_dir()?;
    let value = read_value(&args.name)?;
    let members = ClusterConnection::open(&args.repository, context)?.members().await?;
    let recipients = Recipients::collect(&members, dir)?;
    let path = stored_secret::path(&args.name);
    let verb = if dir.join(&path).exists() { "replaced" } else { "wrote" };
    store::write(dir, &args.name, &store::encrypt(&args.name, &value, &recipients)?)?;

    let nodes: Vec<&str> = members.members.iter().map(|member| member.name.as_str()).collect();
    term::print_stderr(&format!("{verb} {path} for {}", join_names(&nodes)));
    term::print_stderr("to use it, add this to `secrets` of a document; in a subdirectory, begin the path with `../`:");
    term::print(&format!("{}\n", stored_secret::reference(&path)))?;
    Ok(Exit::Ok)
}

fn read_value(name: &str) -> Result<SecretValue, CliError> {
    let stdin = std::io::stdin();
    let value = if stdin.is_terminal() {
        term::print_stderr(&format!("Type the value of {name}, and press Enter. It is not shown."));
        read_nonempty_text(read_hidden_line()?.as_bytes())
    } else {
        read_nonempty_text(stdin.lock())
    };
    value.map_err(|error| {
        CliError::usage(format!("cannot use standard input as a secret: {error}"))
            .hint(format!("pass a text file: `hafen secret set {name} < FILE`"))
    })
}

/// Reads one line from the terminal without showing it. Discards further lines that were pasted with it, so that the
/// shell does not run them.
fn read_hidden_line() -> std::io::Result<SecretValue> {
    let stdin = std::io::stdin();
    let previous_settings = tcgetattr(&stdin)?;
    let mut hidden_settings = previous_settings.clone();
    hidden_settings.local_flags.remove(LocalFlags::ECHO);
    tcsetattr(&stdin, SetArg::TCSANOW, &hidden_settings)?;
    let mut line = SecretValue::default();
    let result = stdin.read_line(&mut line);
    tcsetattr(&stdin, SetArg::TCSAFLUSH, &previous_settings)?;
    result?;
    if line.starts_with("-----BEGIN ") {
        return Err(std::io::Error::other("a key or certificate has several lines; pass its file with `< FILE`"));
    }
    Ok(line)
}
