//! What a node remembers about a set. It is stored as JSON, so a new field needs only a default.

use super::survey::digest;
use hafen_model::text::redact::HIDDEN;
use hafen_model::{CommandLine, Digest, Epoch, NodeId, OnChange, ResourceId, Role};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    pub ledger: Arc<Ledger>,
    pub progress: Progress,
}

/// A file or a symbolic link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// The content, or the target of the link.
    #[serde(with = "in_base64")]
    pub bytes: Vec<u8>,
    pub is_link: bool,
    pub owner: u32,
    pub group: u32,
    pub mode: u32,
}

/// By path.
pub(super) type Entries = BTreeMap<String, Entry>;

/// What must outlive a power cut. It changes with the text of the files, and not in a failover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    pub(super) newest: Option<Version>,
    /// Whether `newest` has passed its check.
    pub(super) checked: bool,
    /// Why the service did not take `newest`.
    pub(super) refused: Option<String>,
    /// Another node has refused `newest`, so it is no version to return to.
    pub(super) doubted: bool,
    /// The stamp of the set from which `newest` comes.
    stamp: Digest,
    /// `newest` differs from `former` only because a service has moved.
    only_moved: bool,
    /// The version to return to, until the service has taken `newest`.
    pub(super) former: Option<Version>,
    pub(super) held: BTreeMap<String, Held>,
    /// Folders that were made for the files.
    pub(super) folders: BTreeSet<String>,
    /// Where the resources that the templates name ran last.
    pub(super) arrived: BTreeMap<ResourceId, NodeId>,
    /// The resource that reads the files. It is kept here, because they must outlast their document while it runs.
    pub(super) service: Option<ResourceId>,
    /// Says where the last edits by hand were put.
    pub(super) note: String,
}

/// A set, rendered for each of its roles.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Version {
    pub first_role: Entries,
    pub promoted: Option<Entries>,
    pub checks: Vec<CommandLine>,
    pub on_change: OnChange,
    pub unit: Option<String>,
    pub adopted: BTreeSet<String>,
    pub below_mount: BTreeSet<String>,
    /// The secrets in the files, longest first. No output may show them.
    pub secrets: Vec<String>,
}

/// A path that the set uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Held {
    /// What lay there before.
    pub original: Option<Entry>,
    /// What hafen may have written there. Anything else is an edit by hand.
    pub written: BTreeSet<Digest>,
    pub below_mount: bool,
}

/// How far the files have come. That of a service ends with the boot, as the service does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The digest of the files in place. None while they are being replaced.
    pub(super) laid: Option<Digest>,
    /// The digest of their version.
    pub(super) version: Option<Digest>,
    /// The digest of the files that the service has read. None: it is unknown.
    pub(super) taken: Option<Digest>,
    /// The claim whose start has begun.
    pub(super) started: Option<Epoch>,
    /// The service has just taken new files. If it fails now, they are to blame.
    pub(super) trying: bool,
    /// systemd has yet to read changed units.
    pub(super) units_changed: bool,
    /// systemd's id of the run of the unit that was promoted.
    pub promoted: Option<String>,
}

impl Ledger {
    /// The version that may be put in place.
    pub(super) fn usable(&self) -> Option<&Version> {
        self.newest.as_ref().filter(|_| self.checked && self.refused.is_none()).or(self.former.as_ref())
    }

    /// Whether there are former files to return to if the service does not take the newest.
    pub fn is_on_trial(&self) -> bool {
        self.checked && self.refused.is_none() && self.former.is_some()
    }

    pub(super) fn end_trial(&mut self) {
        if self.is_on_trial() {
            self.former = None;
        }
    }

    pub(super) fn receive(&mut self, version: Version, stamp: Digest, in_place: Option<Digest>) {
        let same_commit = std::mem::replace(&mut self.stamp, stamp) == stamp;
        if self.newest.as_ref() == Some(&version) {
            return;
        }
        let same_secrets = self.newest.as_ref().is_some_and(|newest| newest.secrets == version.secrets);
        self.only_moved = same_commit && same_secrets && (self.former.is_none() || self.only_moved);
        // The former version stays if the service has yet to leave it.
        if self.former.as_ref().is_none_or(|former| !self.doubted && in_place != Some(digest(former))) {
            self.former = self.usable().cloned();
        }
        self.checked = self.former.take_if(|former| *former == version).is_some();
        (self.newest, self.refused, self.doubted) = (Some(version), None, false);
    }

    /// Files that name a node which their service has left are nothing to return to.
    pub(super) fn pass_check(&mut self) {
        self.checked = true;
        self.former.take_if(|_| self.only_moved);
    }

    /// The paths that the set has rendered and still holds. A path that it has only inherited is none of them.
    pub(super) fn in_use(&self) -> impl Iterator<Item = &String> {
        self.held.keys().filter(|path| self.versions().any(|version| version.first_role.contains_key(*path)))
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = &Version> {
        self.newest.iter().chain(&self.former)
    }

    /// The output of a command, without the secrets of the set.
    pub fn scrub(&self, output: String) -> String {
        self.versions().fold(output, |output, version| version.scrub(output))
    }
}

impl Version {
    pub fn of(&self, role: Role) -> &Entries {
        self.promoted.as_ref().filter(|_| role == Role::Promoted).unwrap_or(&self.first_role)
    }

    pub fn roles(&self) -> impl Iterator<Item = &Entries> {
        [&self.first_role].into_iter().chain(self.promoted.as_ref().filter(|promoted| **promoted != self.first_role))
    }

    pub fn scrub(&self, output: String) -> String {
        self.secrets.iter().fold(output, |output, secret| output.replace(secret, HIDDEN))
    }
}

impl Held {
    /// Whether nothing is lost if this is replaced. A power cut can leave a file empty.
    pub fn knows(&self, entry: &Entry) -> bool {
        entry.bytes.is_empty() || self.original.as_ref() == Some(entry) || self.written.contains(&digest(entry))
    }
}

mod in_base64 {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
