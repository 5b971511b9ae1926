//! `hafen new`: writes manifests for a cluster or a service. The files are the user's own from then on.
//!
//! Invariant: no existing file is changed, and nothing is written unless all files can be generated.

mod adopted_files;
mod cluster;
mod distribution;
mod recipes;
mod service;
mod storage;
#[cfg(test)]
mod tests;

use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::input::manifest_dir;
use crate::print::term;
use hafen_manifest::SourceFile;
use hafen_model::text::shell_word;
use std::path::Path;

/// Write the manifests of a cluster or a service
///
/// The commands only add files to a directory. Read and change the files, then commit and push them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen new cluster --remote n1:/var/lib/hafen/repo.git
  hafen new service postgresql --name orders --address 192.0.2.80/24 --nodes n1,n2")]
pub struct NewArgs {
    #[command(subcommand)]
    command: NewCommand,
}

#[derive(Debug, clap::Subcommand)]
enum NewCommand {
    Cluster(cluster::ClusterArgs),
    Service(service::ServiceArgs),
}

pub async fn run(args: &NewArgs, context: &CliContext) -> Result<Exit, CliError> {
    match &args.command {
        NewCommand::Cluster(args) => cluster::run(args, context).await,
        NewCommand::Service(args) => service::run(args, context).await,
    }
}

fn text_file(path: impl Into<String>, text: impl Into<String>) -> SourceFile {
    SourceFile { path: path.into(), bytes: text.into().into_bytes() }
}

fn exists(dir: &Path, path: &str) -> bool {
    dir.join(path).symlink_metadata().is_ok()
}

/// The manifests and templates that are in the directory already.
fn existing_files(dir: &Path) -> Result<Vec<SourceFile>, CliError> {
    if !dir.exists() {
        return Ok(Vec::new());
    }
    Ok(manifest_dir::scan_manifest_tree(dir).map_err(CliError::result_unknown)?.files)
}

/// Writes all files, or none of them.
fn write_new_files(dir: &Path, files: &[SourceFile]) -> Result<(), CliError> {
    if let Some(file) = files.iter().find(|file| exists(dir, &file.path)) {
        let message = format!("`{}` exists already, so nothing was written", dir.join(&file.path).display());
        return Err(CliError::new(CliErrorKind::Failed, message));
    }
    for (index, file) in files.iter().enumerate() {
        let path = dir.join(&file.path);
        if let Err(error) = write_file(&path, &file.bytes) {
            for written_file in &files[..index] {
                // The error of the write is the one that the user needs.
                let _ = std::fs::remove_file(dir.join(&written_file.path));
            }
            return Err(CliError::write_failed(&path, error));
        }
    }
    for file in files {
        term::print_stderr(&format!("wrote {}", manifest_dir::relative_to_cwd(dir, &file.path)));
    }
    Ok(())
}

fn write_file(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    hafen_fs::replace(path, bytes, hafen_fs::FileMode::Default)
}

/// The commands that deploy the new files. Without a remote, git's own default applies.
fn commit_and_push_step(subject: &str, remote: Option<&str>) -> String {
    let target = remote.map(|remote| format!(" {} HEAD:main", shell_word(remote))).unwrap_or_default();
    format!("git add . && git commit -m 'Add {subject}' && git push{target}")
}

fn change_directory_step(dir: &Path) -> Option<String> {
    if dir == Path::new(".") { None } else { Some(format!("cd {}", shell_word(&dir.to_string_lossy()))) }
}

fn print_next_steps(steps: &[String]) {
    term::print_stderr(&format!("\n{}", term::bold("next:")));
    for step in steps {
        term::print_stderr(&format!("  {step}"));
    }
}

/// A name or address as a YAML scalar. It gets quotes unless every YAML parser reads it as text without them.
fn yaml_text(text: &str) -> String {
    const SPECIAL_WORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-/".contains(c))
        && !SPECIAL_WORDS.contains(&text.to_ascii_lowercase().as_str());
    let is_ipv4 = text.parse::<std::net::Ipv4Addr>().is_ok() || text.parse::<ipnet::Ipv4Net>().is_ok();
    if is_word || is_ipv4 { text.to_owned() } else { hafen_model::text::quoted(text) }
}

fn yaml_list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| yaml_text(&item.to_string())).collect();
    format!("[{}]", items.join(", "))
}
