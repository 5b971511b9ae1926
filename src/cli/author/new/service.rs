//! `hafen new service`: writes the manifests of a service from a recipe.

use super::adopted_files::{self, FileArgument};
use super::distribution::Distribution;
use super::recipes::{NeededSecret, Recipe, SecretSource, Settings};
use super::storage::StorageArgs;
use super::{
    change_directory_step, commit_and_push_step, existing_files, exists, print_next_steps, text_file, write_new_files,
    yaml_text,
};
use crate::CliContext;
use crate::author::secret::store::{self, Recipients};
use crate::cluster::init::parse_name;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::git_remote;
use crate::input::members::{CLUSTER_REMOTE, ClusterConnection, RepositoryArgs};
use crate::print::{diagnostics, term};
use hafen_agent::secrets::encrypt;
use hafen_manifest::codes::Code;
use hafen_manifest::{SourceFile, stored_secret};
use hafen_model::{AgentCatalogue, Diagnostic, Severity};
use ipnet::IpNet;

/// Write the manifests and templates of a service, from a recipe
///
/// The files go into a new directory of the service's name. The comment at the top of the manifest names the packages
/// to install on the nodes, and says which writes a failover can lose.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen new service postgresql --name orders --address 192.0.2.80/24 --nodes n1,n2
  hafen new service mariadb --name shop --address 192.0.2.81/24 --nodes n1,n2 --volume vg0
  hafen new service unit --name mail --unit postfix --file /etc/postfix/main.cf --nodes n1,n2
  hafen new service api --name shop --unit shop-api --address 192.0.2.82/24
  hafen new service job --name backup")]
pub(super) struct ServiceArgs {
    #[arg(value_enum)]
    recipe: Recipe,
    /// The name of the service [default: the name of the recipe]
    #[arg(long, value_parser = parse_service_name)]
    name: Option<String>,
    /// The address that follows the service, with the length of its prefix
    #[arg(long, value_delimiter = ',', value_name = "IP/PREFIX", value_parser = parse_address)]
    address: Vec<IpNet>,
    /// The eligible nodes, beginning with the first primary if there is one [default: all nodes]
    #[arg(long, value_delimiter = ',', value_name = "NODE[,NODE]", value_parser = parse_name)]
    nodes: Vec<String>,
    /// For `unit` and `api`: the systemd unit [default: the name of the service]
    #[arg(long, value_parser = parse_unit)]
    unit: Option<String>,
    /// For `unit`: a config file to take over, read from its path or from a copy; can be repeated
    #[arg(long, value_name = "PATH[=COPY]")]
    file: Vec<FileArgument>,
    #[command(flatten)]
    storage: StorageArgs,
    /// The distribution of the eligible nodes [default: what the nodes say, else debian]
    #[arg(long, value_enum)]
    distribution: Option<Distribution>,
    #[command(flatten)]
    repository: RepositoryArgs,
}

#[derive(Debug, thiserror::Error)]
enum InvalidArgument {
    #[error("a name must start with a letter, have only letters, digits, `_`, `.` or `-`, and not be a word of YAML")]
    Name,
    #[error("expected a valid IP address and the length of its prefix, such as 192.0.2.80/24")]
    Address,
    #[error("this is the address of the network itself; choose an unused address in it")]
    NetworkAddress,
    #[error("the name of a unit has only letters, digits, `:`, `_`, `.`, `-`, `@` and `\\`")]
    Unit,
}

/// The name goes into paths, unit names and YAML without quotes.
fn parse_service_name(text: &str) -> Result<String, InvalidArgument> {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic()) && yaml_text(text) == text;
    if is_plain && hafen_manifest::names::is_valid_name(text) {
        Ok(text.to_owned())
    } else {
        Err(InvalidArgument::Name)
    }
}

fn parse_address(text: &str) -> Result<IpNet, InvalidArgument> {
    let address: IpNet = text.parse().map_err(|_| InvalidArgument::Address)?;
    // Networks of one or two addresses reserve none of them.
    if address.addr() == address.network() && address.max_prefix_len() - address.prefix_len() > 1 {
        return Err(InvalidArgument::NetworkAddress);
    }
    Ok(address)
}

fn parse_unit(text: &str) -> Result<String, InvalidArgument> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ":_.-@\\".contains(c));
    if is_valid { Ok(text.to_owned()) } else { Err(InvalidArgument::Unit) }
}

pub(super) async fn run(args: &ServiceArgs, context: &CliContext) -> Result<Exit, CliError> {
    check_options(args)?;
    let dir = args.repository.manifest_dir()?;
    if args.recipe != Recipe::Hosts && hafen_playground::Playground::find(dir).is_some() {
        return Err(CliError::new(
            CliErrorKind::Failed,
            "this recipe needs systemd, which the nodes of a playground lack",
        )
        .hint("copy web.yaml instead, or run this command in another directory to read the recipe"));
    }
    let settings = Settings {
        name: args.name.clone().unwrap_or_else(|| args.recipe.name()),
        addresses: args.address.clone(),
        nodes: args.nodes.clone(),
        unit: args.unit.clone(),
        storage: args.storage.clone(),
        distribution: choose_distribution(args, context).await?,
    };
    settings.distribution.ensure_supports(args.recipe)?;
    if exists(dir, &settings.name) {
        let message = format!("`{}` exists already, so nothing was written", dir.join(&settings.name).display());
        return Err(CliError::new(CliErrorKind::Failed, message).hint("choose another name with `--name`"));
    }
    let mut files = args.recipe.files(&settings);
    let adopted = adopted_files::adopt(&settings.name, &args.file)?;
    files[0].bytes.extend(adopted.field.bytes());
    files.extend(adopted.templates);

    let mut steps = Vec::from_iter(change_directory_step(dir));
    if let Some(secret) = args.recipe.secret(&settings.name)
        && !exists(dir, &stored_secret::path(&secret.name))
    {
        match generate_secret(&secret, &args.repository, context).await {
            Some(file) => files.push(file),
            None => steps.push(set_secret_step(&secret)),
        }
    }
    let existing_files = existing_files(dir)?;
    if hafen_manifest::has_cluster_document(&existing_files) {
        refuse_new_errors(&existing_files, &files)?;
    } else {
        term::print_warning("there is no Cluster document here, so nothing was checked; `hafen new cluster` writes it");
    }
    write_new_files(dir, &files)?;

    term::print_stderr(&format!("\n{}", description(&args.recipe.manifest(&settings))));
    let cluster_remote = git_remote::remote_names(dir).into_iter().find(|name| name == CLUSTER_REMOTE);
    steps.push(commit_and_push_step(&settings.name, cluster_remote.as_deref()));
    print_next_steps(&steps);
    Ok(Exit::Ok)
}

async fn choose_distribution(args: &ServiceArgs, context: &CliContext) -> Result<Distribution, CliError> {
    if args.distribution.is_some() || matches!(args.recipe, Recipe::Unit | Recipe::Job | Recipe::Hosts) {
        return Ok(args.distribution.unwrap_or_default());
    }
    if let Ok(connection) = ClusterConnection::open(&args.repository, context)
        && let Ok(client) = connection.into_client()
        && let Ok(view) = client.call(hafen_api::endpoints::MEMBERS).await
        && let Some(distribution) = Distribution::of_nodes(&view.members, &args.nodes)?
    {
        return Ok(distribution);
    }
    term::print_warning("the distribution of the nodes is unknown, so the files are for Debian; see `--distribution`");
    Ok(Distribution::Debian)
}

/// Refuses options that the recipe would ignore, and demands those that it needs.
fn check_options(args: &ServiceArgs) -> Result<(), CliError> {
    let recipe = args.recipe;
    let has_volume = matches!(recipe, Recipe::Mariadb | Recipe::Nfs | Recipe::Unit);
    let options = [
        ("--address", !args.address.is_empty(), recipe.takes_address()),
        ("--unit", args.unit.is_some(), matches!(recipe, Recipe::Unit | Recipe::Api)),
        ("--file", !args.file.is_empty(), recipe == Recipe::Unit),
        ("--disk", args.storage.disk.is_some(), has_volume || recipe == Recipe::Ocfs2),
        ("--volume", args.storage.volume.is_some(), has_volume),
        ("--data", args.storage.data.is_some(), recipe == Recipe::Unit),
    ];
    for (option, is_given, is_taken) in options {
        if is_given && !is_taken {
            return Err(CliError::usage(format!("the recipe `{}` takes no `{option}`", recipe.name())));
        }
    }
    if recipe == Recipe::Unit && args.name.is_none() {
        return Err(CliError::usage("the recipe `unit` needs `--name`").hint("for example: `--name postfix`"));
    }
    if recipe != Recipe::Unit && recipe.takes_address() && args.address.is_empty() {
        return Err(CliError::usage(format!("the recipe `{}` needs `--address`", recipe.name()))
            .hint("choose an unused address for its clients, for example: `--address 192.0.2.80/24`"));
    }
    if recipe.needs_node_names() && args.nodes.is_empty() {
        return Err(CliError::usage(format!("the recipe `{}` needs `--nodes`", recipe.name()))
            .hint("begin with the node that is to serve first, for example: `--nodes n1,n2`"));
    }
    args.storage.check(recipe)
}

/// Returns `None` if the user must set the secret: because clients need its value, or because the cluster cannot be
/// asked for its keys now.
async fn generate_secret(secret: &NeededSecret, args: &RepositoryArgs, context: &CliContext) -> Option<SourceFile> {
    if secret.source != SecretSource::Generated {
        return None;
    }
    match encrypt_new_password(&secret.name, args, context).await {
        Ok(text) => Some(text_file(stored_secret::path(&secret.name), text)),
        Err(error) => {
            term::print_warning(&format!("the secret {} was not created: {}", secret.name, error.message));
            None
        }
    }
}

async fn encrypt_new_password(name: &str, args: &RepositoryArgs, context: &CliContext) -> Result<String, CliError> {
    let members = ClusterConnection::open(args, context)?.members().await?;
    let password = encrypt::generate_password().map_err(CliError::result_unknown)?;
    store::encrypt(name, &password, &Recipients::collect(&members, &args.dir)?)
}

fn set_secret_step(secret: &NeededSecret) -> String {
    let command = format!("hafen secret set {}", secret.name);
    match secret.source {
        SecretSource::Generated => format!("head -c 24 /dev/urandom | base64 | {command}"),
        SecretSource::Password => command,
        SecretSource::CertificateAndKey => format!("cat CERTIFICATE_CHAIN KEY | {command}"),
    }
}

/// Refuses files that would add errors to the manifests, such as an unknown node or a name that is taken. A secret that
/// is still to be set does not count.
pub(super) fn refuse_new_errors(existing_files: &[SourceFile], new_files: &[SourceFile]) -> Result<(), CliError> {
    let previous_errors = errors(existing_files);
    let mut new_errors = errors(&[existing_files, new_files].concat());
    new_errors.retain(|error| error.code != Code::BadSopsReference.to_string() && !previous_errors.contains(error));
    if new_errors.is_empty() {
        return Ok(());
    }
    diagnostics::print_errors(&new_errors);
    Err(CliError::new(CliErrorKind::Failed, "the new files would have the errors above, so nothing was written")
        .hint("change the option that causes them, and repeat the command"))
}

fn errors(files: &[SourceFile]) -> Vec<Diagnostic> {
    let agents = hafen_manifest::referenced_agents(files);
    let catalogue = hafen_manifest::agent_snapshot::complete(AgentCatalogue::default(), &agents);
    let mut findings = hafen_manifest::load(files, &catalogue).diagnostics;
    for finding in &mut findings {
        // A push only warns of an address that is used twice, but a new service has no reason to do that.
        if finding.code == Code::DuplicateUniqueParam.to_string() {
            finding.severity = Severity::Error;
        }
    }
    findings.retain(diagnostics::is_error);
    findings
}

/// The comment at the top of a manifest.
pub(super) fn description(manifest: &str) -> String {
    let lines: Vec<&str> = manifest.lines().map_while(|line| line.strip_prefix('#')).collect();
    lines.iter().map(|line| line.strip_prefix(' ').unwrap_or(line)).collect::<Vec<_>>().join("\n")
}
