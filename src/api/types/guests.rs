//! Guests and their disks, in the status.

use hafen_model::spec::guest::SizeMib;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A VirtualMachine. `resources` has its phase and its failures.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GuestView {
    pub name: String,
    /// `running`, `starting`, `stopping`, `moving`, `failed` or `stopped`.
    pub state: String,
    pub node: Option<String>,
    /// As it runs, or else as it will start.
    pub cpus: u32,
    pub memory_mib: u64,
    /// Names among `disks`, or paths of devices.
    pub disks: Vec<String>,
    /// What it gets at its next start.
    pub awaits: Option<String>,
}

/// A disk that hafen makes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskView {
    pub name: String,
    /// The guest that uses it, or used it last.
    pub guest: String,
    /// In words: `in vg0 on n1 and n2`.
    pub place: String,
    /// None: nobody has begun to make it.
    pub size_mib: Option<u64>,
    /// How far its image is written, in percent. None: it is made, or not begun.
    pub filled: Option<u8>,
    /// Since when no document names it, in ms since 1970.
    pub kept_since_ms: Option<u64>,
    /// hafen did not make it: an operator has adopted it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adopted: bool,
    /// The nodes that have yet to destroy it.
    pub destroying: Vec<String>,
    /// The copies that no guest can start from, and what nodes could not do, in words.
    pub troubles: Vec<String>,
}

impl DiskView {
    /// Size, location and condition in one line.
    pub fn words(&self) -> String {
        let mut parts = vec![match self.size_mib {
            Some(mib) => format!("{} {}", SizeMib(mib), self.place),
            None => format!("to be made {}", self.place),
        }];
        if !self.destroying.is_empty() {
            parts.push(format!("to be destroyed on {}", self.destroying.join(" and ")));
        } else if self.kept_since_ms.is_some() {
            parts.push(format!("kept, last used by {}", self.guest));
        } else if let Some(percent) = self.filled {
            parts.push(format!("being filled: {percent} %"));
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
