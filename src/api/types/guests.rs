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
}

impl GuestView {
    /// Why the guest does not run as desired, with the next step. None if it does.
    pub fn cause(&self) -> Option<String> {
        self.problem.as_ref().map(super::ProblemView::with_next_step).or_else(|| self.reason.clone())
    }
}

/// A virtual machine's disk that hafen creates and manages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskView {
    pub name: String,
    /// The guest that uses the disk, or that used it last.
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
}

impl DiskView {
    /// Size, location and condition in one line.
    pub fn words(&self) -> String {
        let mut parts = vec![match self.size_mib {
            Some(mib) => format!("{} {}", SizeMib(mib), self.place),
            None => format!("will be created {}", self.place),
        }];
        if !self.destroying.is_empty() {
            parts.push(format!("will be destroyed on {}", self.destroying.join(" and ")));
        } else if self.kept_since_ms.is_some() {
            parts.push(format!("unused, last used by {}", self.guest));
        } else if let Some(percent) = self.filled {
            parts.push(format!("copying the image: {percent} %"));
        }
        parts.extend(self.troubles.iter().cloned());
        parts.join("; ")
    }
}

/// The answer of `hafen vm list` and `hafen vm disk list`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GuestsView {
    #[serde(default)]
    pub api_version: super::ApiVersion,
    #[serde(default)]
    pub kind: super::GuestsKind,
    pub guests: Vec<GuestView>,
    pub disks: Vec<DiskView>,
}
