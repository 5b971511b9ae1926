//! The names that a shell may complete: nodes, resources, groups, clones, fencing devices.
//!
//! Input → output: the status of the daemon on this machine, or else the manifests in this folder → names. The value
//! name of an argument (`NODE`) says which names it takes, so new commands have nothing to do. Without a source in time
//! there are no names, and no error.

use crate::DATA_DIR;
use crate::input::files;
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
const PATIENCE: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    nodes: BTreeSet<String>,
    /// Also groups and clones.
    resources: BTreeSet<String>,
    devices: BTreeSet<String>,
}

/// Gives candidates to all arguments that take a name. `source` is asked only when such an argument is completed.
pub fn attach(command: Command, source: fn() -> Names) -> Command {
    command.mut_args(|arg| with_names(arg, source)).mut_subcommands(|sub| attach(sub, source))
}

fn with_names(arg: Arg, source: fn() -> Names) -> Arg {
    let take: fn(Names) -> BTreeSet<String> = match arg.get_value_names() {
        Some([one]) if one == "NODE" => |names| names.nodes,
        Some([one]) if one == "RESOURCE" => |names| names.resources,
        Some([one]) if one == "NODE|RESOURCE" => |names| names.nodes.into_iter().chain(names.resources).collect(),
        Some([one]) if one == "DEVICE" => |names| names.devices,
        Some(_) | None => return arg,
    };
    // The shell puts a candidate into the line as it is. Files may contain any text as a name.
    let is_plain = |name: &String| crate::cluster::init::parse_name(name).is_ok();
    let candidates = move || -> Vec<CompletionCandidate> {
        take(source()).into_iter().filter(is_plain).map(CompletionCandidate::new).collect()
    };
    arg.add(ArgValueCandidates::new(candidates))
}

/// The names that this machine knows.
pub fn known() -> Names {
    let words: Vec<OsString> = std::env::args_os().collect();
    let folder = data_dir(&words, std::env::var_os("HAFEN_DATA_DIR"));
    of_daemon(&folder).or_else(of_folder).unwrap_or_default()
}

/// The data directory that the line being typed means.
fn data_dir(words: &[OsString], from_env: Option<OsString>) -> PathBuf {
    let after = words.iter().skip_while(|word| *word != "--data-dir").nth(1);
    let joined = || words.iter().find_map(|word| word.to_str()?.strip_prefix("--data-dir=").map(OsString::from));
    after.cloned().or_else(joined).or(from_env).unwrap_or_else(|| DATA_DIR.into()).into()
}

fn of_daemon(folder: &Path) -> Option<Names> {
    let client = Client::new(folder).ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let status = async { tokio::time::timeout(PATIENCE, client.get::<StatusView>("/v1/status", &[])).await };
    Some(of_status(runtime.block_on(status).ok()?.ok()?))
}

fn of_status(status: StatusView) -> Names {
    // `web:1` is a copy of `web`.
    let plain = |instance: String| instance.split(':').next().unwrap_or_default().to_owned();
    let resources = status.resources.into_iter().map(|row| plain(row.instance));
    Names {
        nodes: status.nodes.into_iter().map(|node| node.name).collect(),
        resources: resources.chain(status.groups.into_iter().map(|group| group.name)).collect(),
        devices: status.devices.into_iter().map(|device| device.name).collect(),
    }
}

/// The names in the manifests of this folder. None outside of git repositories, where a folder may be large.
fn of_folder() -> Option<Names> {
    files::repository(Path::new("."))?;
    let (tell, told) = std::sync::mpsc::channel();
    // If this takes too long, the thread ends with the process.
    std::thread::spawn(move || tell.send(in_folder(Path::new("."))));
    told.recv_timeout(PATIENCE).ok()?
}

/// Warns of nothing: the text would end up in the line that is being typed.
fn in_folder(folder: &Path) -> Option<Names> {
    files::find(folder).ok().map(|tree| of_files(&tree.files))
}

fn of_files(files: &[SourceFile]) -> Names {
    let listing = manifest::listing(files);
    let of = |kinds: &[Kind]| {
        let objects = kinds.iter().filter_map(|kind| listing.objects.get(kind));
        objects.flat_map(|objects| objects.keys().cloned()).collect()
    };
    Names {
        nodes: of(&[Kind::Node]),
        resources: of(&[Kind::Resource, Kind::Group, Kind::Clone]),
        devices: of(&[Kind::FencingDevice]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_api::types::GroupView;

    fn names(nodes: &[&str], resources: &[&str], devices: &[&str]) -> Names {
        let set = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        Names { nodes: set(nodes), resources: set(resources), devices: set(devices) }
    }

    fn completed(line: &str) -> Vec<String> {
        let source = || names(&["n1", "n2", "$(reboot)"], &["db", "web"], &["pdu"]);
        let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
        let last = words.len() - 1;
        let mut command = attach(crate::command(), source);
        let found = clap_complete::engine::complete(&mut command, words, last, None).unwrap();
        let found = found.iter().map(|candidate| candidate.get_value().to_string_lossy().into_owned());
        found.filter(|word| !word.starts_with('-')).collect()
    }

    #[test]
    fn arguments_are_completed_with_the_names_that_they_take() {
        assert_eq!(completed("hafen drain "), ["n1", "n2"], "a name that the shell would run is left out");
        assert_eq!(completed("hafen move w"), ["web"]);
        assert_eq!(completed("hafen move web --to "), ["n1", "n2"]);
        assert_eq!(completed("hafen maintenance on --resource "), ["db", "web"]);
        assert_eq!(completed("hafen why db --not n"), ["n1", "n2"]);
        assert_eq!(completed("hafen simulate --device-down "), ["pdu"]);
        assert!(completed("hafen fence ").contains(&"n1".to_owned()));
        assert_eq!(completed("hafen fence test n"), ["n1", "n2"]);
        assert_eq!(completed("hafen ack "), ["db", "n1", "n2", "web"]);
        assert_eq!(completed("hafen undr"), ["undrain"]);
    }

    #[test]
    fn names_come_from_the_status() {
        let mut status = crate::inspect::status::tests::example();
        status.groups = vec![GroupView { name: "shop".into(), members: vec!["db".into()] }];
        let found = of_status(status);
        assert!(found.nodes.contains("n4"), "{found:?}");
        assert!(["web", "shop", "db"].iter().all(|name| found.resources.contains(*name)), "{found:?}");
        assert!(!found.resources.contains("web:1"), "{found:?}");
    }

    #[test]
    fn names_come_from_manifests_that_may_have_errors() {
        let text = "kind: Node\nmetadata: { name: n1 }\n---\nkind: Group\nmetadata: { name: g }\nspec: 7\n";
        let files = [SourceFile { path: "a.yaml".into(), bytes: text.into() }];
        assert_eq!(of_files(&files), names(&["n1"], &["g"], &[]));
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("a.yaml"), text).unwrap();
        // `validate` refuses such a link.
        std::os::unix::fs::symlink("a.yaml", folder.path().join("b.yaml")).unwrap();
        assert_eq!(in_folder(folder.path()), Some(names(&["n1"], &["g"], &[])));
    }

    #[test]
    fn the_line_says_which_daemon_is_meant() {
        let of = |words: &[&str], env: Option<&str>| {
            let words: Vec<OsString> = words.iter().map(Into::into).collect();
            data_dir(&words, env.map(Into::into))
        };
        assert_eq!(of(&["hafen", "--data-dir", "/a", "drain", ""], Some("/b")), Path::new("/a"));
        assert_eq!(of(&["hafen", "--data-dir=/a"], None), Path::new("/a"));
        assert_eq!(of(&["hafen"], Some("/b")), Path::new("/b"));
        assert_eq!(of(&["hafen"], None), Path::new(DATA_DIR));
    }
}
