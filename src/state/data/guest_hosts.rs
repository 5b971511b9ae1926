//! What each host of guests has found when it checked itself. No decision depends on these reports.

use super::guest_records::MAX_ERROR_CHARS;
use crate::apply::truncate;
use hafen_model::spec::guest::SizeMib;
use hafen_model::{Digest, LogIndex, NodeId, ResourceId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostReport {
    /// The last request of an operator that this check answers.
    pub requested_at: LogIndex,
    /// None if libvirt does not respond.
    pub facts: Option<HostFacts>,
    pub faults: Vec<HostFault>,
    /// The free space of each directory and volume group that holds disks or backups.
    pub free_space: BTreeMap<String, SizeMib>,
}

/// What must agree between hosts for a live migration. A field is None if no guest of this host depends on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostFacts {
    /// libvirt refuses to migrate between hosts with the same UUID.
    pub uuid: String,
    /// The numeric id of the user that runs QEMU.
    pub qemu_uid: Option<u32>,
    /// The q35 machine types, the oldest first.
    pub machine_types: Option<Vec<String>>,
    /// The digest of the CPU that `host-model` gives.
    pub cpu: Option<Digest>,
}

/// Why a host could not run or take over a guest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HostFault {
    LibvirtUnavailable {
        error: String,
    },
    NoKvm,
    ProgramMissing {
        program: String,
    },
    NoUefiFirmware,
    UnsupportedCpuModel {
        model: String,
    },
    UnsupportedMachineType {
        machine: String,
    },
    NoBridge {
        bridge: String,
    },
    PathMissing {
        path: String,
    },
    NotWritableByRoot {
        directory: String,
    },
    ClosedToQemu {
        directory: String,
    },
    NoVolumeGroup {
        group: String,
    },
    PoolUnreachable {
        pool: String,
        error: String,
    },
    /// `user` is None if the Cluster names no Ceph user.
    NoCephSecret {
        user: Option<String>,
    },
    SelinuxConfinesDrbd,
    PeerUnreachable {
        node: NodeId,
        uri: String,
        error: String,
    },
    MissingCpuFeature {
        feature: String,
    },
    CdromUnavailable {
        guest: ResourceId,
        error: String,
    },
    BridgeIgnoresVlans {
        bridge: String,
    },
}

impl HostFault {
    /// The output of the program that has failed.
    pub fn error_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::LibvirtUnavailable { error }
            | Self::PoolUnreachable { error, .. }
            | Self::CdromUnavailable { error, .. }
            | Self::PeerUnreachable { error, .. } => Some(error),
            Self::NoKvm
            | Self::ProgramMissing { .. }
            | Self::NoUefiFirmware
            | Self::UnsupportedCpuModel { .. }
            | Self::MissingCpuFeature { .. }
            | Self::UnsupportedMachineType { .. }
            | Self::NoBridge { .. }
            | Self::BridgeIgnoresVlans { .. }
            | Self::PathMissing { .. }
            | Self::NotWritableByRoot { .. }
            | Self::ClosedToQemu { .. }
            | Self::NoVolumeGroup { .. }
            | Self::NoCephSecret { .. }
            | Self::SelinuxConfinesDrbd => None,
        }
    }
}

impl HostReport {
    /// The report as the log stores it.
    pub fn with_short_errors(mut self) -> Self {
        for error in self.faults.iter_mut().filter_map(HostFault::error_mut) {
            *error = truncate(error, MAX_ERROR_CHARS);
        }
        self
    }
}
