//! Identifiers. Each has its own type, so that code cannot pass a node where a resource is expected.

use super::id_text::IdText;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

macro_rules! string_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
        #[serde(transparent)]
        pub struct $name(IdText);

        impl $name {
            pub fn new(text: impl Into<Arc<str>>) -> Self {
                Self(IdText::new(text.into()))
            }
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self::new(text)
            }
        }
        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self::new(text)
            }
        }
        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    };
}

string_id!(
    /// The name of a node: `metadata.name` of its Node document. The node joins the cluster with the same name.
    NodeId
);
string_id!(
    /// The name of a resource, group or clone. They share one name space.
    ResourceId
);
string_id!(
    /// The name of a fencing device.
    DeviceId
);
string_id!(
    /// The cluster-wide name of a guest's disk: the name of the guest for which it was created, `-`, and the disk's
    /// name in that guest.
    DiskId
);
string_id!(
    /// Identifies one boot of a machine. It consists of the kernel's random boot id (`/proc/sys/kernel/random/boot_id`)
    /// and the serial number that the cluster gave the machine when it was added.
    BootId
);
string_id!(
    /// A git commit id, 40 lower-case hex digits.
    Revision
);

impl Revision {
    /// The first ten digits, the usual short form.
    pub fn short(&self) -> &str {
        self.0.get(..10).unwrap_or(&self.0)
    }
}

/// In a [`BootId`], separates the kernel's boot id from the machine's serial number.
const MACHINE_NUMBER_SEPARATOR: char = '+';

impl BootId {
    /// Appends a machine's serial number to this boot id. The cluster numbers machines as they are added, so a
    /// replacement machine has a higher number than the earlier one with the same node name. Machines that older
    /// versions added have the number 0, which is not appended.
    pub fn with_machine_number(&self, machine_number: u64) -> Self {
        if machine_number == 0 {
            self.clone()
        } else {
            Self::new(format!("{self}{MACHINE_NUMBER_SEPARATOR}{machine_number:x}"))
        }
    }

    /// Splits this id into the kernel's boot id and the machine's serial number. The number is 0 if the id has none.
    pub fn split_machine_number(&self) -> (&str, u64) {
        if let Some((boot, number)) = self.0.rsplit_once(MACHINE_NUMBER_SEPARATOR)
            && let Ok(number) = u64::from_str_radix(number, 16)
        {
            return (boot, number);
        }
        (&self.0, 0)
    }

    pub fn machine_number(&self) -> u64 {
        self.split_machine_number().1
    }

    /// Whether both ids have the same kernel boot id. Their machine numbers differ if the machine was added to the
    /// cluster again without a reboot.
    pub fn is_same_boot(&self, other: &Self) -> bool {
        self.split_machine_number().0 == other.split_machine_number().0
    }
}

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number_id!(
    /// A unique number that a claim gets when it is granted. Epochs never repeat in the life of a cluster, not even
    /// after a resource was removed and added again. Agents receive theirs as `HAFEN_EPOCH`.
    Epoch
);
number_id!(
    /// The position of an entry in the replicated log, from 1.
    LogIndex
);
number_id!(
    /// Identifies one attempt to fence one boot of a node.
    AttemptId
);
number_id!(
    /// The number of an operator's override, such as a drain.
    OverrideId
);

/// Identifies one run of a node's daemon. A restart of the daemon begins a new incarnation, even on the same boot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct Incarnation {
    pub boot: BootId,
    /// Counts the daemon's starts on this boot, from 1.
    pub counter: u64,
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.boot, self.counter)
    }
}

/// Identifies an instance. A plain resource has exactly one instance, without a number. The replicas of a clone are
/// numbered from 0.
///
/// Written `db` or `db:0`, in JSON too.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InstanceId {
    /// The name of the Resource itself, never of a group or clone that contains it.
    pub resource: ResourceId,
    pub number: Option<u32>,
}

impl InstanceId {
    pub fn plain(resource: impl Into<ResourceId>) -> Self {
        Self { resource: resource.into(), number: None }
    }
    pub fn numbered(resource: impl Into<ResourceId>, number: u32) -> Self {
        Self { resource: resource.into(), number: Some(number) }
    }
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            None => f.pad(self.resource.as_str()),
            Some(number) => f.pad(&format!("{}:{number}", self.resource)),
        }
    }
}

impl FromStr for InstanceId {
    type Err = std::num::ParseIntError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Names contain no colon (see the manifest grammar), so the last colon separates the number.
        match text.rsplit_once(':') {
            None => Ok(Self::plain(text)),
            Some((resource, number)) => Ok(Self::numbered(resource, number.parse()?)),
        }
    }
}

impl Serialize for InstanceId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
impl<'de> Deserialize<'de> for InstanceId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        // Imported clusters can have names that no manifest allows, such as `db:x`. Accept them as plain names.
        Ok(text.parse().unwrap_or_else(|_| Self::plain(text.as_str())))
    }
}

/// The SHA-256 of some bytes. Its text form is hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    pub fn of(bytes: &[u8]) -> Self {
        use sha2::Digest as _;
        Self(sha2::Sha256::digest(bytes).into())
    }
    /// The first eight hex digits, for logs.
    pub fn short(&self) -> String {
        self.to_string().chars().take(8).collect()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.short())
    }
}
/// The error for a string that is not the hexadecimal form of a [`Digest`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a SHA-256 digest (64 hex digits)")]
pub struct ParseDigestError(String);

impl FromStr for Digest {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() != 64 || !text.is_ascii() {
            return Err(ParseDigestError(text.to_owned()));
        }
        let mut bytes = [0; 32];
        for (index, byte) in bytes.iter_mut().enumerate() {
            let digits = &text[index * 2..index * 2 + 2];
            *byte = u8::from_str_radix(digits, 16).map_err(|_| ParseDigestError(text.to_owned()))?;
        }
        Ok(Self(bytes))
    }
}
impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { self.0.serialize(serializer) }
    }
}
impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
        } else {
            <[u8; 32]>::deserialize(deserializer).map(Self)
        }
    }
}
