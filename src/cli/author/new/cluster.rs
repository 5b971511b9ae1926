//! `hafen new cluster`: writes the Cluster and Node documents of the nodes that have joined, or of named ones.

use super::{
    change_directory_step, commit_and_push_step, existing_files, print_next_steps, text_file, write_new_files,
    yaml_list, yaml_text,
};
use crate::CliContext;
use crate::cluster::init::{InvalidName, parse_name};
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::members::{CLUSTER_REMOTE, ClusterConnection, RepositoryArgs};
use crate::input::{git_remote, manifest_dir};
use hafen_api::types::{MemberView, MembersView};
use hafen_manifest::{API_VERSION, PLACEHOLDER_DOMAIN, SourceFile, stored_secret};
use std::path::Path;

/// The name of the secret that the fencing stubs suggest.
const BMC_SECRET: &str = "bmc";

/// Write the Cluster and Node documents for the nodes that have joined, or for those of `--node`
///
/// Each node gets a fencing device to fill in. If the directory is not in a git repository, one is created. The
/// cluster becomes its remote `cluster`, unless it has a remote for the cluster already.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen new cluster --remote n1:/var/lib/hafen/repo.git --dir prod
  hafen new cluster --name prod --node n1=192.0.2.1 --node n2=192.0.2.2 --node n3=192.0.2.3
  hafen new cluster      # on a node, or in a clone of a node's repository")]
pub(super) struct ClusterArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// A node with its addresses; can be repeated. No cluster is asked then, so it need not exist yet
    #[arg(long, value_name = "NAME=A[,B]", value_parser = parse_node)]
    node: Vec<MemberView>,
    /// With `--node`: the name of the cluster
    #[arg(long, default_value = "hafen", value_parser = parse_name, requires = "node")]
    name: String,
}

#[derive(Debug, thiserror::Error)]
enum InvalidNode {
    #[error("expected a name and IP addresses, such as n1=192.0.2.1,198.51.100.1")]
    Form,
    #[error(transparent)]
    Name(#[from] InvalidName),
}

fn parse_node(text: &str) -> Result<MemberView, InvalidNode> {
    let (name, addresses) = text.split_once('=').ok_or(InvalidNode::Form)?;
    let addresses = addresses.split(',').map(str::parse).collect::<Result<_, _>>().map_err(|_| InvalidNode::Form)?;
    Ok(MemberView { name: parse_name(name)?, addresses, recipient: None, distribution: Vec::new() })
}

pub(super) async fn run(args: &ClusterArgs, context: &CliContext) -> Result<Exit, CliError> {
    let dir = &args.repository.dir;
    if hafen_manifest::has_cluster_document(&existing_files(dir)?) {
        return Err(CliError::new(CliErrorKind::Failed, format!("`{}` has a Cluster document already", dir.display()))
            .hint("to add a node, copy a Node document, and run `hafen secret rekey`"));
    }
    if !args.node.is_empty() {
        return write_without_cluster(args);
    }
    let connection = ClusterConnection::choose(&args.repository, context)?;
    // Asking through git needs a repository.
    create_repository_if_missing(dir)?;
    let members = connection.members().await?;
    write_new_files(dir, &cluster_files(&members))?;
    let remote = match &connection {
        ClusterConnection::Git { remote, .. } => add_remote(dir, remote)?,
        ClusterConnection::Daemon(_) => {
            let repository = std::path::absolute(context.data_dir.join(hafen_daemon::REPOSITORY_DIR))?;
            add_remote(dir, &repository.to_string_lossy())?
        }
    };
    // The first contact records the other nodes, so that even the first push can use them. It is optional: an account
    // that is restricted to git cannot make it.
    if let Ok(client) = crate::remote::client_for_remote(dir, &remote, None) {
        let _ = client.call(hafen_api::endpoints::STATUS).await;
    }
    print_next_steps(&next_steps(&members, dir, &remote));
    Ok(Exit::Ok)
}

fn write_without_cluster(args: &ClusterArgs) -> Result<Exit, CliError> {
    let dir = &args.repository.dir;
    let members = MembersView { cluster: args.name.clone(), members: args.node.clone(), ..MembersView::default() };
    let files = cluster_files(&members);
    super::service::refuse_new_errors(&[], &files)?;
    create_repository_if_missing(dir)?;
    write_new_files(dir, &files)?;
    let first_node = format!("{}:{}/{}", args.node[0].name, crate::DEFAULT_DATA_DIR, hafen_daemon::REPOSITORY_DIR);
    let remote = add_remote(dir, args.repository.remote.as_ref().unwrap_or(&first_node))?;
    let mut steps = next_steps(&members, dir, &remote);
    steps.insert(
        steps.len() - 1,
        "run `hafen init` and `hafen join` on the nodes, with these names and addresses".to_owned(),
    );
    print_next_steps(&steps);
    Ok(Exit::Ok)
}

fn create_repository_if_missing(dir: &Path) -> Result<(), CliError> {
    std::fs::create_dir_all(dir).map_err(|error| CliError::write_failed(dir, error))?;
    if manifest_dir::repository_root(dir).is_none() {
        git_remote::run_git(dir, &["init", "--quiet", "--initial-branch=main", "--object-format=sha1"])?;
    }
    Ok(())
}

/// Adds a URL as the cluster's remote, so that later commands need no `--remote`. Returns what `git push` needs.
fn add_remote(dir: &Path, name_or_url: &str) -> Result<String, CliError> {
    if git_remote::remote_names(dir).iter().any(|name| name == name_or_url || name == CLUSTER_REMOTE) {
        return Ok(name_or_url.to_owned());
    }
    git_remote::run_git(dir, &["remote", "add", "--", CLUSTER_REMOTE, name_or_url])?;
    // With that, a plain `git push` deploys.
    if git_remote::remote_names(dir) == [CLUSTER_REMOTE] {
        git_remote::run_git(dir, &["config", "branch.main.remote", CLUSTER_REMOTE])?;
        git_remote::run_git(dir, &["config", "branch.main.merge", "refs/heads/main"])?;
    }
    Ok(CLUSTER_REMOTE.to_owned())
}

fn next_steps(members: &MembersView, dir: &Path, remote: &str) -> Vec<String> {
    let mut steps = Vec::from_iter(change_directory_step(dir));
    if needs_fencing(members) {
        steps.push("fill in the fencing devices in nodes.yaml; without them no service fails over".to_owned());
        steps.push(
            "enable the second fencing level at its end; without it none fails over after a pulled plug".to_owned(),
        );
    }
    steps.push("add a service; `hafen new service --help` lists the recipes".to_owned());
    steps.push(commit_and_push_step("the cluster", Some(remote)));
    steps
}

/// A single machine has nobody who could fence it, or take over from it.
fn needs_fencing(members: &MembersView) -> bool {
    members.members.len() > 1
}

pub(super) fn cluster_files(members: &MembersView) -> Vec<SourceFile> {
    let mut documents = Vec::new();
    let mut header = String::new();
    if needs_fencing(members) {
        header = format!(
            "# Before another node takes over the services of a lost one, a fencing device must switch that one off.\n\
             # Fill in the BMC of each node. Store its password with `hafen secret set {BMC_SECRET}`, and enable `secrets`.\n\
             # For a power strip or a hypervisor, use another `agent`; one device can serve several nodes.\n\
             # If all services have `stateless: true` and there are three voters, remove the devices and `fencing`.\n"
        );
    }
    for member in &members.members {
        let mut spec = format!("\n  addresses: {}\n", yaml_list(&member.addresses));
        if needs_fencing(members) {
            let (bmc, second_device) = (device_name(member), second_level(members).0);
            spec += &format!("  fencing: [[{bmc}]]\n  # fencing: [[{bmc}], [{second_device}]]\n");
        }
        documents.push(document("Node", &member.name, &spec));
        if needs_fencing(members) {
            documents.push(fencing_stub(member));
        }
    }
    vec![
        text_file("cluster.yaml", document("Cluster", &members.cluster, &cluster_spec(members))),
        text_file("nodes.yaml", header + &documents.join("---\n") + &second_level_comment(members)),
    ]
}

fn cluster_spec(members: &MembersView) -> String {
    let mut spec = "\n  # A commit whose services are not healthy within this time is rolled back.\n".to_owned();
    spec += "  confirmation: { deadline: 3m }\n";
    if members.members.len() == 2 {
        spec += "  # If the two nodes lose contact, one fences the other and continues alone.\n  pair: {}\n";
    }
    spec
}

/// The name and the spec of a device that works after a power cut. A watchdog cannot break the tie of a pair.
fn second_level(members: &MembersView) -> (&'static str, String) {
    let [first, second] = members.members.as_slice() else { return ("watchdog", " { agent: watchdog }\n".to_owned()) };
    let (first, second) = (yaml_text(&first.name), yaml_text(&second.name));
    let spec = format!(
        "\n  agent: fence_apc_snmp  # It needs the program snmpget, and perhaps the secret `community`.\n  \
         params: {{ ip: pdu{PLACEHOLDER_DOMAIN} }}\n  \
         targets: {{ {first}: \"1\", {second}: \"2\" }}\n"
    );
    ("pdu", spec)
}

fn second_level_comment(members: &MembersView) -> String {
    if !needs_fencing(members) {
        return String::new();
    }
    let (name, spec) = second_level(members);
    let mut text = "\n# A BMC loses power together with its node. To survive a pulled plug, enable this device, and\n\
                    # replace the `fencing` of each node by the line below it.\n# ---\n"
        .to_owned();
    for line in document("FencingDevice", name, &spec).lines() {
        text += &format!("# {line}\n");
    }
    text
}

fn device_name(member: &MemberView) -> String {
    format!("bmc-{}", member.name)
}

fn fencing_stub(member: &MemberView) -> String {
    let name = device_name(member);
    let password = stored_secret::reference(&stored_secret::path(BMC_SECRET));
    let spec = format!(
        "\n  agent: fence_ipmilan\n  params: {{ ip: {name}{PLACEHOLDER_DOMAIN}, username: admin, lanplus: \"1\" }}\n  \
         # secrets: {{ password: {password} }}\n"
    );
    document("FencingDevice", &name, &spec)
}

fn document(kind: &str, name: &str, spec: &str) -> String {
    format!("apiVersion: {API_VERSION}\nkind: {kind}\nmetadata: {{ name: {} }}\nspec:{spec}", yaml_text(name))
}
