//! Identifiers. Each has its own type, so that code cannot pass a node where a resource is expected.

use super::name::IdText;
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
    /// The name of a guest's disk in the cluster: `GUEST-NAME`, of the guest for which it was made.
    DiskId
);
string_id!(
    /// One boot of a machine: the kernel's random boot id (`/proc/sys/kernel/random/boot_id`), and the number of the
    /// machine.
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

/// Separates a boot from the number of its machine.
const MACHINE_SEPARATOR: char = '+';

impl BootId {
    /// This boot, on the machine with this number. The cluster numbers the machines that join. If a second machine
    /// joins under the name of an earlier one, its number is higher. Machines that joined before there were numbers
    /// have 0.
    pub fn with_machine_number(&self, machine: u64) -> Self {
        if machine == 0 { self.clone() } else { Self::new(format!("{self}{MACHINE_SEPARATOR}{machine:x}")) }
    }

    /// The boot without the number of its machine, and that number.
    pub fn split_machine_number(&self) -> (&str, u64) {
        if let Some((boot, number)) = self.0.rsplit_once(MACHINE_SEPARATOR)
            && let Ok(number) = u64::from_str_radix(number, 16)
        {
            return (boot, number);
        }
        (&self.0, 0)
    }

    pub fn machine_number(&self) -> u64 {
        self.split_machine_number().1
    }

    /// Whether both are the same boot of one machine. If the machine joined again without a reboot, its numbers differ.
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
    /// The number of a claim's grant. Numbers never repeat in the life of a cluster, not even after a resource was
    /// removed and added again. Agents receive theirs as `HAFEN_EPOCH`.
    Epoch
);
number_id!(
    /// The position of an entry in the replicated log, from 1.
    LogIndex
);
number_id!(
    /// One attempt to switch off one boot of a node.
    AttemptId
);
number_id!(
    /// The number of an operator's override, such as a drain.
    OverrideId
);

/// A boot and the number of the daemon's start on it. If a daemon restarts on the same boot, that is a new incarnation.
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

/// One copy of a resource. A plain resource has exactly one copy, without a number; the copies of a clone are numbered
/// from 0.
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
/// A text that is not the hexadecimal form of a [`Digest`].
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
