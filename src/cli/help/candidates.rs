//! The names that a shell may complete: nodes, resources, groups, clones, fencing devices.
//!
//! Input → output: the status of the daemon on this machine, or else the manifests in this folder → names. The value
//! name of an argument (`NODE`) says which names it takes, so new commands have nothing to do. Without a source in time
//! there are no names, and no error.

use crate::DEFAULT_DATA_DIR;
use crate::input::manifest_dir;
use clap::{Arg, Command};
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use hafen_api::Client;
use hafen_api::types::StatusView;
use hafen_manifest::{self as manifest, SourceFile};
use hafen_model::Kind;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a person who pressed Tab waits for the daemon, and then for the manifests.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompletionNames {
    nodes: BTreeSet<String>,
    /// Also groups and clones.
    resources: BTreeSet<String>,
    devices: BTreeSet<String>,
}

/// Gives candidates to all arguments that take a name. `source` is asked only when such an argument is completed.
pub fn attach_candidates(command: Command, source: fn() -> CompletionNames) -> Command {
    command
        .mut_args(|arg| with_candidates(arg, source))
        .mut_subcommands(|subcommand| attach_candidates(subcommand, source))
}

fn with_candidates(arg: Arg, source: fn() -> CompletionNames) -> Arg {
    let select_names: fn(CompletionNames) -> BTreeSet<String> = match arg.get_value_names() {
        Some([value_name]) if value_name == "NODE" => |names| names.nodes,
        Some([value_name]) if value_name == "RESOURCE" => |names| names.resources,
        Some([value_name]) if value_name == "NODE|RESOURCE" => {
            |names| names.nodes.into_iter().chain(names.resources).collect()
        }
        Some([value_name]) if value_name == "DEVICE" => |names| names.devices,
        Some(_) | None => return arg,
    };
    // The shell puts a candidate into the line as it is. Files may contain any text as a name.
    let is_valid_name = |name: &String| crate::cluster::init::parse_name(name).is_ok();
    let candidates = move || -> Vec<CompletionCandidate> {
        select_names(source()).into_iter().filter(is_valid_name).map(CompletionCandidate::new).collect()
    };
    arg.add(ArgValueCandidates::new(candidates))
}

/// The names that this machine knows.
pub fn lookup_names() -> CompletionNames {
    let argv: Vec<OsString> = std::env::args_os().collect();
    let dir = data_dir(&argv, std::env::var_os("HAFEN_DATA_DIR"));
    names_from_daemon(&dir).or_else(names_from_current_dir).unwrap_or_default()
}

/// The data directory that the line being typed means.
fn data_dir(argv: &[OsString], from_env: Option<OsString>) -> PathBuf {
    let separate_value = argv.iter().skip_while(|word| *word != "--data-dir").nth(1);
    let inline_value = || argv.iter().find_map(|word| word.to_str()?.strip_prefix("--data-dir=").map(OsString::from));
    separate_value.cloned().or_else(inline_value).or(from_env).unwrap_or_else(|| DEFAULT_DATA_DIR.into()).into()
}

fn names_from_daemon(dir: &Path) -> Option<CompletionNames> {
    let client = Client::new(dir).ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let status = async { tokio::time::timeout(LOOKUP_TIMEOUT, client.get::<StatusView>("/v1/status", &[])).await };
    Some(names_from_status(runtime.block_on(status).ok()?.ok()?))
}

fn names_from_status(status: StatusView) -> CompletionNames {
    // `web:1` is a copy of `web`.
    let resource_name = |instance: String| instance.split(':').next().unwrap_or_default().to_owned();
    let resources = status.resources.into_iter().map(|row| resource_name(row.instance));
    CompletionNames {
        nodes: status.nodes.into_iter().map(|node| node.name).collect(),
        resources: resources.chain(status.groups.into_iter().map(|group| group.name)).collect(),
        devices: status.devices.into_iter().map(|device| device.name).collect(),
    }
}

/// The names in the manifests of this folder. None outside of git repositories, where a folder may be large.
fn names_from_current_dir() -> Option<CompletionNames> {
    manifest_dir::repository_root(Path::new("."))?;
    let (sender, receiver) = std::sync::mpsc::channel();
    // If this takes too long, the thread ends with the process.
    std::thread::spawn(move || sender.send(names_from_dir(Path::new("."))));
    receiver.recv_timeout(LOOKUP_TIMEOUT).ok()?
}

/// Warns of nothing: the text would end up in the line that is being typed.
fn names_from_dir(dir: &Path) -> Option<CompletionNames> {
    manifest_dir::scan_tree(dir).ok().map(|tree| names_from_files(&tree.files))
}

fn names_from_files(files: &[SourceFile]) -> CompletionNames {
    let listing = manifest::listing(files);
    let names_of_kinds = |kinds: &[Kind]| {
        let objects = kinds.iter().filter_map(|kind| listing.objects.get(kind));
        objects.flat_map(|objects| objects.keys().cloned()).collect()
    };
    CompletionNames {
        nodes: names_of_kinds(&[Kind::Node]),
        resources: names_of_kinds(&[Kind::Resource, Kind::Group, Kind::Clone]),
        devices: names_of_kinds(&[Kind::FencingDevice]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_api::types::GroupView;

    fn names(nodes: &[&str], resources: &[&str], devices: &[&str]) -> CompletionNames {
        let set = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        CompletionNames { nodes: set(nodes), resources: set(resources), devices: set(devices) }
    }

    fn complete(line: &str) -> Vec<String> {
        let source = || names(&["n1", "n2", "$(reboot)"], &["db", "web"], &["pdu"]);
        let argv: Vec<OsString> = line.split(' ').map(Into::into).collect();
        let last = argv.len() - 1;
        let mut command = attach_candidates(crate::build_command(), source);
        let candidates = clap_complete::engine::complete(&mut command, argv, last, None).unwrap();
        let candidates = candidates.iter().map(|candidate| candidate.get_value().to_string_lossy().into_owned());
        candidates.filter(|word| !word.starts_with('-')).collect()
    }

    #[test]
    fn arguments_are_completed_with_the_names_that_they_take() {
        assert_eq!(complete("hafen drain "), ["n1", "n2"], "a name that the shell would run is left out");
        assert_eq!(complete("hafen move w"), ["web"]);
        assert_eq!(complete("hafen move web --to "), ["n1", "n2"]);
        assert_eq!(complete("hafen maintenance on --resource "), ["db", "web"]);
        assert_eq!(complete("hafen why db --not n"), ["n1", "n2"]);
        assert_eq!(complete("hafen simulate --device-down "), ["pdu"]);
        assert!(complete("hafen fence ").contains(&"n1".to_owned()));
        assert_eq!(complete("hafen fence test n"), ["n1", "n2"]);
        assert_eq!(complete("hafen ack "), ["db", "n1", "n2", "web"]);
        assert_eq!(complete("hafen undr"), ["undrain"]);
    }

    #[test]
    fn names_come_from_the_status() {
        let mut status = crate::inspect::status::tests::degraded_status();
        status.groups = vec![GroupView { name: "shop".into(), members: vec!["db".into()] }];
        let status_names = names_from_status(status);
        assert!(status_names.nodes.contains("n4"), "{status_names:?}");
        assert!(["web", "shop", "db"].iter().all(|name| status_names.resources.contains(*name)), "{status_names:?}");
        assert!(!status_names.resources.contains("web:1"), "{status_names:?}");
    }

    #[test]
    fn names_come_from_manifests_that_may_have_errors() {
        let text = "kind: Node\nmetadata: { name: n1 }\n---\nkind: Group\nmetadata: { name: g }\nspec: 7\n";
        let files = [SourceFile { path: "a.yaml".into(), bytes: text.into() }];
        assert_eq!(names_from_files(&files), names(&["n1"], &["g"], &[]));
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a.yaml"), text).unwrap();
        // `validate` refuses such a link.
        std::os::unix::fs::symlink("a.yaml", dir.path().join("b.yaml")).unwrap();
        assert_eq!(names_from_dir(dir.path()), Some(names(&["n1"], &["g"], &[])));
    }

    #[test]
    fn the_typed_command_line_selects_the_data_dir() {
        let data_dir_for = |argv: &[&str], env: Option<&str>| {
            let argv: Vec<OsString> = argv.iter().map(Into::into).collect();
            data_dir(&argv, env.map(Into::into))
        };
        assert_eq!(data_dir_for(&["hafen", "--data-dir", "/a", "drain", ""], Some("/b")), Path::new("/a"));
        assert_eq!(data_dir_for(&["hafen", "--data-dir=/a"], None), Path::new("/a"));
        assert_eq!(data_dir_for(&["hafen"], Some("/b")), Path::new("/b"));
        assert_eq!(data_dir_for(&["hafen"], None), Path::new(DEFAULT_DATA_DIR));
    }
}
