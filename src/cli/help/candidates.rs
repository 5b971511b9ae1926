//! The names that a shell may complete: nodes, resources, groups, clones, fencing devices.
//!
//! The names come from the daemon on this machine, or else from the manifests in the current directory. The clap
//! `value_name` of an argument, such as `NODE`, selects the kind of names, so a new command needs no code here. If
//! neither source answers in time, there are no names and no error.

use crate::DEFAULT_DATA_DIR;
use crate::cluster::init::parse_name;
use crate::input::manifest_dir;
use clap::{Arg, Command};
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use hafen_api::types::StatusView;
use hafen_api::{Client, endpoints};
use hafen_manifest::{self as manifest, SourceFile};
use hafen_model::{Kind, ManifestListing};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout of each lookup during a completion: first the request to the daemon, then the reading of the manifests.
const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompletionNames {
    nodes: BTreeSet<String>,
    /// The names of resources, groups and clones.
    resources: BTreeSet<String>,
    devices: BTreeSet<String>,
}

/// Attaches completion candidates to every argument that takes the name of a node, resource or device. `lookup_names`
/// is called only when the user completes such an argument.
pub fn attach_completion_candidates(command: Command, lookup_names: fn() -> CompletionNames) -> Command {
    command
        .mut_args(|arg| with_completion_candidates(arg, lookup_names))
        .mut_subcommands(|subcommand| attach_completion_candidates(subcommand, lookup_names))
}

fn with_completion_candidates(arg: Arg, lookup_names: fn() -> CompletionNames) -> Arg {
    let Some(kind) = CompletionNameKind::of(&arg) else { return arg };
    arg.add(ArgValueCandidates::new(move || lookup_names().into_candidates(kind)))
}

/// The kind of object whose name a command-line argument takes.
#[derive(Debug, Clone, Copy)]
enum CompletionNameKind {
    Node,
    Resource,
    NodeOrResource,
    Device,
}

impl CompletionNameKind {
    /// Derives the kind from the argument's `value_name`. `None` if the argument does not take the name of an object.
    fn of(arg: &Arg) -> Option<Self> {
        let [value_name] = arg.get_value_names()? else { return None };
        match value_name.as_str() {
            "NODE" => Some(Self::Node),
            "RESOURCE" => Some(Self::Resource),
            "NODE|RESOURCE" => Some(Self::NodeOrResource),
            "DEVICE" => Some(Self::Device),
            _ => None,
        }
    }
}

impl CompletionNames {
    fn into_candidates(self, kind: CompletionNameKind) -> Vec<CompletionCandidate> {
        let names = match kind {
            CompletionNameKind::Node => self.nodes,
            CompletionNameKind::Resource => self.resources,
            CompletionNameKind::NodeOrResource => self.nodes.into_iter().chain(self.resources).collect(),
            CompletionNameKind::Device => self.devices,
        };
        // Offer only valid names. The shell inserts a candidate without quoting it, and an invalid manifest may have
        // any string as a name.
        names.into_iter().filter(|name| parse_name(name).is_ok()).map(CompletionCandidate::new).collect()
    }
}

/// Gets the names for completion from the local daemon, or else from the manifests in the current directory.
pub fn lookup_completion_names() -> CompletionNames {
    let argv: Vec<OsString> = std::env::args_os().collect();
    let dir = data_dir(&argv, std::env::var_os("HAFEN_DATA_DIR"));
    names_from_daemon(&dir).or_else(names_from_current_dir).unwrap_or_default()
}

/// The data directory that the command line being completed would use.
fn data_dir(argv: &[OsString], data_dir_from_env: Option<OsString>) -> PathBuf {
    if let Some(value) = argv.iter().skip_while(|word| *word != "--data-dir").nth(1) {
        return value.into();
    }
    if let Some(value) = argv.iter().find_map(|word| word.to_str()?.strip_prefix("--data-dir=")) {
        return value.into();
    }
    data_dir_from_env.map_or_else(|| DEFAULT_DATA_DIR.into(), PathBuf::from)
}

fn names_from_daemon(dir: &Path) -> Option<CompletionNames> {
    let client = Client::new(dir).ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let status_request = async { tokio::time::timeout(NAME_LOOKUP_TIMEOUT, client.call(endpoints::STATUS)).await };
    Some(names_from_status(runtime.block_on(status_request).ok()?.ok()?))
}

fn names_from_status(status: StatusView) -> CompletionNames {
    let resources = status.resources.iter().map(|row| row.resource().to_owned());
    CompletionNames {
        nodes: status.nodes.into_iter().map(|node| node.name).collect(),
        resources: resources.chain(status.groups.into_iter().map(|group| group.name)).collect(),
        devices: status.devices.into_iter().map(|device| device.name).collect(),
    }
}

/// The names in the manifests of the current directory. `None` outside a git repository, because an arbitrary directory
/// may be too large to scan.
fn names_from_current_dir() -> Option<CompletionNames> {
    manifest_dir::repository_root(Path::new("."))?;
    let (sender, receiver) = std::sync::mpsc::channel();
    // After a timeout the thread is not joined. It ends when the process exits.
    std::thread::spawn(move || sender.send(names_from_dir(Path::new("."))));
    receiver.recv_timeout(NAME_LOOKUP_TIMEOUT).ok()?
}

/// The names in the manifests below `dir`. Prints no warnings, because they would garble the user's command line.
fn names_from_dir(dir: &Path) -> Option<CompletionNames> {
    manifest_dir::scan_manifest_tree(dir).ok().map(|tree| names_from_files(&tree.files))
}

fn names_from_files(files: &[SourceFile]) -> CompletionNames {
    let listing = manifest::listing(files);
    CompletionNames {
        nodes: document_names_of_kinds(&listing, &[Kind::Node]),
        resources: document_names_of_kinds(&listing, &[Kind::Resource, Kind::Group, Kind::Clone]),
        devices: document_names_of_kinds(&listing, &[Kind::FencingDevice]),
    }
}

fn document_names_of_kinds(listing: &ManifestListing, kinds: &[Kind]) -> BTreeSet<String> {
    let objects = kinds.iter().filter_map(|kind| listing.objects.get(kind));
    objects.flat_map(|objects| objects.keys().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_api::types::GroupView;

    fn names(nodes: &[&str], resources: &[&str], devices: &[&str]) -> CompletionNames {
        let to_set = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        CompletionNames { nodes: to_set(nodes), resources: to_set(resources), devices: to_set(devices) }
    }

    fn complete(line: &str) -> Vec<String> {
        let lookup_names = || names(&["n1", "n2", "$(reboot)"], &["db", "web"], &["pdu"]);
        let argv: Vec<OsString> = line.split(' ').map(Into::into).collect();
        let last_word_index = argv.len() - 1;
        let mut command = attach_completion_candidates(crate::build_command(), lookup_names);
        let candidates = clap_complete::engine::complete(&mut command, argv, last_word_index, None).unwrap();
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
        // `hafen validate` refuses a symbolic link that is named like a manifest. Completion must work all the same.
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
