//! Guests and their disks, in the status.

use hafen_model::spec::guest::SizeMib;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A virtual machine. Its phase and its failures are in the `resources` list of the status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GuestView {
    pub name: String,
    /// `running`, `starting`, `stopping`, `moving`, `failed` or `stopped`.
    pub state: String,
    pub node: Option<String>,
    /// The number of virtual CPUs that the running guest has, or that a stopped guest will get.
    pub cpus: u32,
    pub memory_mib: u64,
    /// The disks of the guest. Each is the name of a disk that hafen manages, or the path of a block device.
    pub disks: Vec<String>,
    /// The configuration changes that take effect only at the guest's next start, as text.
    pub awaits: Option<String>,
    /// The root cause if the guest is down or blocked, as the status and the overview show it. It may be another
    /// service or a lost node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<super::ProblemView>,
    /// Why a guest without a problem is not running, such as the operator who stopped it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The IP addresses that the guest's agent has last reported. The guest can put any address here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The guest's `hardwareVersion`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hardware_version: Option<u8>,
    /// Absent if the guest's document has no `backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<GuestBackupView>,
}

/// The backups of a virtual machine. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GuestBackupView {
    /// The last complete backup.
    pub last: Option<BackupView>,
    /// Whether a backup is requested or running.
    pub in_progress: bool,
    /// Why the last attempt has not succeeded. Null if it has.
    pub failure: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupView {
    /// The directory with one qcow2 file for each disk.
    pub path: String,
    /// The moment that the backup shows.
    pub started_ms: u64,
    /// Whether the guest's agent had frozen its file systems. Otherwise they are as after a power cut.
    pub frozen: bool,
}

impl GuestBackupView {
    /// The state of the backups in one line. `format_age` says how long ago a time was.
    pub fn words(&self, format_age: impl Fn(u64) -> String) -> String {
        let mut text = match &self.last {
            Some(last) => format!("backed up {} ago", format_age(last.started_ms)),
            None => "no backup yet".to_owned(),
        };
        if self.in_progress {
            text += ", a backup is in progress";
        } else if self.failure.is_some() {
            text += ", the last attempt did not succeed";
        }
        text
    }
}

/// What a node has found when it checked itself as a host of virtual machines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HostView {
    pub node: String,
    /// Whether the node is online, and has checked itself since the last `hafen vm check`.
    pub checked: bool,
    /// What would keep a guest from starting or from moving live, each with its next step.
    pub findings: Vec<String>,
    /// The free space of each directory and volume group that holds disks or backups.
    pub free_space_mib: std::collections::BTreeMap<String, u64>,
}

impl GuestView {
    /// Why the guest does not run as desired, with the next step. None if it does.
    pub fn cause(&self) -> Option<String> {
        self.problem.as_ref().map(super::ProblemView::with_next_step).or_else(|| self.reason.clone())
    }
}

/// A disk of a virtual machine that hafen creates, or the disk of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskView {
    pub name: String,
    /// The guest or volume that uses the disk, or that used it last.
    pub guest: String,
    /// Where the disk is stored, as text such as `in vg0 on n1 and n2`.
    pub place: String,
    /// The size of the disk in MiB. Null if its creation has not begun.
    pub size_mib: Option<u64>,
    /// How much of the initial image has been copied to the disk, in percent. Null before and after the copying.
    pub filled: Option<u8>,
    /// Since when no manifest refers to the disk, in ms since 1970. Such a disk is kept until an operator destroys it.
    /// Null while it is in use.
    pub kept_since_ms: Option<u64>,
    /// Whether the disk existed already, and an operator told hafen to use it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adopted: bool,
    /// The nodes that have not yet destroyed their copy of the disk.
    pub destroying: Vec<String>,
    /// The faults of the disk as messages: copies from which no guest can start, and errors that nodes have
    /// reported.
    pub troubles: Vec<String>,
    /// How far a running resync of DRBD has got, in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resync_percent: Option<u8>,
    /// Absent for the disk of a virtual machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeView>,
}

/// The volume of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeView {
    /// Null if no manifest has the volume any more.
    pub service: Option<String>,
    pub path: Option<String>,
    /// Whether it is complete, and may hold data.
    pub created: bool,
    /// Whether `hafen disk format` has yet to finish.
    pub formatting: bool,
    /// Null while it is not mounted.
    pub usage: Option<VolumeUsageView>,
}

/// The figures of `df`. They are renewed whenever they change by one percent of the capacity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeUsageView {
    pub used_bytes: u64,
    pub available_bytes: u64,
    pub used_percent: u8,
}

impl DiskView {
    /// Size, location and condition in one line.
    pub fn words(&self) -> String {
        let mut parts = vec![match self.size_mib {
            Some(mib) => format!("{} {}", SizeMib(mib), self.place),
            None if self.volume.is_some() => self.place.clone(),
            None => format!("will be created {}", self.place),
        }];
        if !self.destroying.is_empty() {
            parts.push(format!("will be destroyed on {}", self.destroying.join(" and ")));
        } else if self.kept_since_ms.is_some() {
            parts.push(format!("unused, last used by {}", self.guest));
        } else if let Some(volume) = &self.volume {
            parts.extend((!volume.created).then(|| "not ready yet".to_owned()));
            parts.extend(volume.usage.map(|usage| format!("{} % used", usage.used_percent)));
        } else if let Some(percent) = self.filled {
            parts.push(format!("copying the image: {percent} %"));
        }
        parts.extend(self.troubles.iter().cloned());
        parts.extend(self.resync_percent.map(|percent| format!("resync at {percent} %")));
        parts.join("; ")
    }
}

/// The answer of `hafen vm list`, `hafen disk list` and `hafen vm check`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GuestsView {
    #[serde(default)]
    pub api_version: super::ApiVersion,
    #[serde(default)]
    pub kind: super::GuestsKind,
    pub guests: Vec<GuestView>,
    pub disks: Vec<DiskView>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<HostView>,
}
