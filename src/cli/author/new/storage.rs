//! Puts the storage that the user has chosen into a recipe.

use super::recipes::Recipe;
use super::yaml_text;
use crate::cluster::init::parse_name;
use crate::error::CliError;
use crate::print::term;
use hafen_manifest::codes::Code;
use hafen_model::spec::guest::SizeMib;
use hafen_model::spec::storage::is_unstable_device_name;

const DEFAULT_SIZE: SizeMib = SizeMib(10 * 1024);
/// How the examples name their storage, at the end of an entry of `volumes`.
const EXAMPLE_STORAGE: [&str; 2] = ["size: 10GiB, volume: vg0 }", "device: /dev/disk/by-label/mysql }"];
const OCFS2_DEVICE: &str = "/dev/disk/by-label/ocfs2";
const UNIT_PATH: &str = "/srv/data";
const UNIT_VOLUMES: &str = "  volumes:\n    data: { path: /srv/data, size: 10GiB, volume: vg0 }\n";
const MARIADB_OWNER: &str = "owner: mysql, ";
const LOST_WRITES_PREFIX: &str = "# Lost writes:";

#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct StorageArgs {
    /// For `mariadb`, `nfs` and `unit`: the volume group of both nodes, in which hafen creates a volume on DRBD
    #[arg(long, value_name = "GROUP", value_parser = parse_name, conflicts_with = "disk", requires = "nodes")]
    pub volume: Option<String>,
    /// The size of that volume [default: 10GiB]
    #[arg(long, requires = "volume", conflicts_with = "disk")]
    pub size: Option<SizeMib>,
    /// Instead of `--volume`, and for `ocfs2`: a shared device, an NFS export (HOST:/PATH), or a shared directory
    #[arg(long)]
    pub disk: Option<String>,
    /// For `unit`: the directory at which the volume or disk is mounted
    #[arg(long, value_name = "PATH")]
    pub data: Option<String>,
}

impl StorageArgs {
    /// Demands the options that a recipe needs.
    pub fn check(&self, recipe: Recipe) -> Result<(), CliError> {
        if let Some(device) = self.device().filter(|device| is_unstable_device_name(device)) {
            term::print_warning(&format!(
                "{device} can be another disk after a reboot; prefer a name in /dev/disk/by-id"
            ));
        }
        let has_storage = self.volume.is_some() || self.disk.is_some();
        let has_device = self.device().is_some();
        let (missing, example) = match recipe {
            Recipe::Unit if has_storage != self.data.is_some() => {
                ("`--data` together with `--volume` or `--disk`", "--data /var/lib/app --volume vg0")
            }
            Recipe::Nfs if self.volume.is_none() && !has_device => {
                ("`--volume`, or a device in `--disk`", "--volume vg0")
            }
            Recipe::Ocfs2 if !has_device => ("a device in `--disk`", "--disk /dev/disk/by-id/wwn-0x6001"),
            _ => return Ok(()),
        };
        Err(CliError::usage(format!("the recipe `{}` needs {missing}", recipe.name()))
            .hint(format!("for example: `{example}`")))
    }

    fn device(&self) -> Option<String> {
        hafen_model::spec::exclusive::block_device_path(self.disk.as_ref()?)
    }

    pub fn adapt(&self, recipe: Recipe, manifest: String) -> String {
        let mut text = match (recipe, &self.data, self.device()) {
            (Recipe::Ocfs2, _, Some(device)) => return manifest.replace(OCFS2_DEVICE, &yaml_text(&device)),
            (Recipe::Unit, Some(path), _) => manifest.replace(UNIT_PATH, &yaml_text(path)),
            (Recipe::Unit, None, _) => return manifest.replace(UNIT_VOLUMES, ""),
            _ => manifest,
        };
        let (fields, needs) = match (&self.volume, self.device(), &self.disk) {
            (Some(group), ..) => (
                format!("size: {}, volume: {} }}", self.size.unwrap_or(DEFAULT_SIZE), yaml_text(group)),
                "needs LVM and DRBD (lvm2 drbd-utils), and an open TCP port from 7900 on",
            ),
            (None, Some(device), _) => {
                (device_fields(&device), "needs ext4, which `hafen disk format` makes on a blank device")
            }
            (None, None, Some(source)) => {
                text = text.replace(MARIADB_OWNER, "");
                let kind = if source.starts_with('/') { "type: none, options: bind" } else { "type: nfs" };
                (
                    format!("source: {}, {kind} }}", yaml_text(source)),
                    "needs kmod and psmisc, and for NFS its client (nfs-common)",
                )
            }
            (None, None, None) => return text,
        };
        if let Some(example) = EXAMPLE_STORAGE.into_iter().find(|example| text.contains(example)) {
            text = text.replace(example, &fields);
        }
        text.replace(LOST_WRITES_PREFIX, &format!("# The volume {needs}.\n#\n{LOST_WRITES_PREFIX}"))
    }
}

/// `--disk` takes any device, as in earlier releases, although a volume refuses a name that can change.
fn device_fields(device: &str) -> String {
    let fields = format!("device: {} }}", yaml_text(device));
    if !is_unstable_device_name(device) {
        return fields;
    }
    format!("{fields} # hafen: ignore[{}] a name in /dev/disk/by-id would be safer", Code::UnstableDeviceName)
}
