//! Looks at what a new or changed volume would find on this node, before a commit is accepted. It changes nothing,
//! except that it loads kernel modules.

use super::{MountTrial, file_system, read_device_size, read_signatures, reservation, volume_group_rows};
use crate::child::safe_paths::PathAction;
use crate::guest::check_links;
use crate::guest::{
    HostError, HostResult, drbd, is_installed, rbd, read_if_exists, run_for_stdout, run_read_only_command,
};
use crate::mounts::{self, BlockDevice};
use hafen_guest::Signature;
use hafen_model::spec::guest::SizeMib;
use hafen_model::spec::storage::reservation::ReservedStorage;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// What to look at. Each field that is set has its answer in [`StorageFacts`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageQuery {
    pub programs: Vec<String>,
    pub kernel_modules: Vec<String>,
    pub mount_trial: Option<MountTrial>,
    pub directory: Option<String>,
    pub measures_files: bool,
    pub device: Option<String>,
    /// A network file system.
    pub source: Option<String>,
    pub volume_group: Option<String>,
    pub pool: Option<String>,
    pub reserved: Option<ReservedStorage>,
    pub owner: Option<String>,
    pub group: Option<String>,
    /// Where DRBD would find the other copy.
    pub peer: Option<SocketAddr>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageFacts {
    /// Why the volume cannot work here. The other fields may then be incomplete.
    pub error: Option<String>,
    /// Why the mount options could not be tried.
    pub mount_trial_error: Option<String>,
    pub has_files: bool,
    /// None if the files were not measured in time.
    pub files_size: Option<SizeMib>,
    pub is_in_fstab: bool,
    pub is_mount_point: bool,
    /// Whether the device or the source is what is mounted at the directory.
    pub has_own_mount: bool,
    /// What else has the device mounted.
    pub device_holder: Option<String>,
    pub signatures: Option<Vec<Signature>>,
    pub device_size: Option<SizeMib>,
    /// The worldwide ids of the disks to reserve.
    pub reserved_disks: BTreeSet<String>,
    pub volume_group: Option<VolumeGroupFacts>,
    /// The numbers of the owner and the group, each under a phrase such as `the user mysql`.
    pub account_ids: BTreeMap<String, String>,
    /// Why no packet reaches the peer's port. Nothing need listen there.
    pub peer_error: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct VolumeGroupFacts {
    pub uuid: String,
    pub free: SizeMib,
    pub logical_volumes: BTreeSet<String>,
    /// Whether both the group and this node have a system ID.
    pub has_system_ids: bool,
}

/// This blocks.
pub fn inspect(query: &StorageQuery) -> StorageFacts {
    let mut facts = StorageFacts::default();
    facts.error = collect_facts(query, &mut facts).err().map(|error| error.to_string());
    facts
}

fn collect_facts(query: &StorageQuery, facts: &mut StorageFacts) -> HostResult {
    if let Some(program) = query.programs.iter().find(|program| !is_installed(program)) {
        return Err(HostError::NotInstalled { program: program.clone() });
    }
    // Only loading shows that Secure Boot accepts a module.
    for module in query.kernel_modules.iter().filter(|module| !Path::new("/sys/module").join(module).exists()) {
        run_read_only_command(&["modprobe", "--", module])
            .map_err(|cause| HostError::NoKernelModule { module: module.clone(), cause: Box::new(cause) })?;
    }
    if let Some(trial) = &query.mount_trial {
        facts.mount_trial_error = trial.run()?;
    }
    if let Some(peer) = query.peer {
        facts.peer_error = drbd::try_drbd_port(peer, PEER_CONNECT_TIMEOUT).err().map(|error| error.to_string());
    }
    if let Some(directory) = &query.directory {
        check_links(directory)?;
        facts.is_in_fstab = is_in_fstab(&read_if_exists("/etc/fstab")?.unwrap_or_default(), directory);
        let source = mounts::mounted_source(directory);
        facts.is_mount_point = source.is_some();
        facts.has_own_mount = source.is_some() && source.as_deref() == query.source.as_ref().map(Path::new);
        facts.has_files = !facts.is_mount_point && file_system::has_files(directory)?;
        if query.measures_files && facts.has_files {
            facts.files_size = measure_files(directory);
        }
    }
    // A logical volume on shared disks is active only where it is used.
    if let Some(path) = query.device.as_ref().filter(|path| query.volume_group.is_none() || Path::new(path).exists()) {
        let device = BlockDevice::at(path).ok_or_else(|| HostError::NoBlockDevice(path.clone()))?;
        facts.signatures = Some(read_signatures(path)?);
        facts.device_size = Some(read_device_size(path)?);
        facts.has_own_mount = query.directory.as_ref().is_some_and(|directory| device.is_mounted_at(directory));
        if !facts.has_own_mount {
            facts.device_holder =
                device.find_mount().or_else(|| device.find_stacked_device()).map(|holder| holder.to_string());
        }
    }
    if let Some(group) = &query.volume_group {
        facts.volume_group = Some(inspect_volume_group(group)?);
    }
    if let Some(pool) = &query.pool {
        rbd::list_images(pool)?;
    }
    if let Some(storage) = &query.reserved {
        for device in reservation::devices_of(storage)? {
            facts.reserved_disks.insert(reservation::check_reservable(&device)?);
        }
    }
    for (kind, database, name) in [("user", "passwd", &query.owner), ("group", "group", &query.group)] {
        if let Some(name) = name.as_ref().filter(|name| name.parse::<u32>().is_err()) {
            let entry =
                run_for_stdout(&["getent", database, "--", name]).map_err(|_| HostError::NoAccount(name.clone()))?;
            facts.account_ids.extend(entry.split(':').nth(2).map(|id| (format!("the {kind} {name}"), id.to_owned())));
        }
    }
    Ok(())
}

fn is_in_fstab(fstab: &str, directory: &str) -> bool {
    let entries = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut mount_points = entries.filter_map(|line| line.split_whitespace().nth(1));
    mount_points.any(|mount_point| mounts::unescape(mount_point) == Path::new(directory))
}

fn measure_files(directory: &str) -> Option<SizeMib> {
    let output =
        run_for_stdout(&PathAction::Enter.command_line(directory, &["du", "--summarize", "--block-size=1M"])).ok()?;
    output.split_whitespace().next()?.parse().ok().map(SizeMib)
}

fn inspect_volume_group(group: &str) -> HostResult<VolumeGroupFacts> {
    let row = volume_group_rows(group, "vg_uuid,vg_free,vg_systemid")?.pop().unwrap_or_default();
    let field = |name: &str| row[name].as_str().unwrap_or_default();
    let free_bytes: u64 = field("vg_free").parse().map_err(|_| HostError::NoSizeInOutput { program: "vgs" })?;
    let volume_rows = volume_group_rows(group, "lv_name")?;
    Ok(VolumeGroupFacts {
        uuid: field("vg_uuid").to_owned(),
        free: SizeMib(free_bytes >> 20),
        logical_volumes: volume_rows.iter().filter_map(|row| row["lv_name"].as_str()).map(str::to_owned).collect(),
        has_system_ids: !field("vg_systemid").is_empty()
            && !run_for_stdout(&["lvm", "systemid"])?.trim().ends_with(':'),
    })
}
