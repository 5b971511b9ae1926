//! Why an operation of this host on a guest failed. A message includes its cause, because it is stored as one line.

use crate::command::CommandFailure;
use hafen_guest::{GuestError, MigrationError};
use hafen_model::NodeId;
use hafen_model::spec::guest::{DiskLocation, SizeMib};
use std::io;
use std::path::PathBuf;

pub(super) type HostResult<T = ()> = Result<T, HostError>;

#[derive(Debug, thiserror::Error)]
pub enum HostError {
    // Errors of files and helper programs.
    #[error("{}: {cause}", path.display())]
    Io { path: PathBuf, cause: io::Error },
    #[error("{path}: {cause}")]
    Lock { path: String, cause: nix::Error },
    #[error("`{program}` is not installed")]
    NotInstalled { program: String },
    #[error("{program}: {failure}")]
    ProgramFailed { program: String, failure: CommandFailure },
    #[error("{program}: {cause}")]
    InvalidJson { program: String, cause: serde_json::Error },
    #[error("{program} tells no size")]
    NoSizeInOutput { program: &'static str },
    #[error(transparent)]
    Task(tokio::task::JoinError),

    // Errors of libvirt and the domain XML.
    #[error("libvirt does not answer: {0}")]
    LibvirtUnavailable(Box<HostError>),
    #[error("virsh dumpxml: {0}")]
    InvalidDomainXml(roxmltree::Error),
    #[error("there is no bridge `{0}`")]
    NoBridge(String),
    #[error("only {available_mib}MiB of memory are free")]
    NotEnoughMemory { available_mib: u64 },
    #[error("its `domain` lacks `<uuid>{{{{ params.uuid }}}}</uuid>`")]
    DomainLacksUuid,
    #[error("its domain has no `<graphics type='vnc'><listen type='socket'/></graphics>`")]
    DomainLacksVncSocket,
    #[error("its domain has no `<serial type='pty'/>`")]
    DomainLacksSerialPort,
    #[error("the domain has no drive with {path}")]
    DomainLacksDrive { path: String },
    #[error("a domain `{guest}` exists here; write `uuid: {uuid}` to take it over")]
    DomainNameTaken { guest: String, uuid: String },

    // Errors of live migration.
    #[error(transparent)]
    Migration(#[from] MigrationError),
    #[error("{node} has no address for `hosts.link: {link}`")]
    NoAddressOnLink { node: NodeId, link: usize },
    #[error("the target would delete the state of its TPM; `hafen vm reboot {guest}` first")]
    MigrationWouldDeleteTpmState { guest: String },
    #[error("virsh migrate: {output}")]
    VirshMigrateFailed { output: String },
    #[error("`virsh migrate` was killed")]
    VirshMigrateKilled,

    // Errors of disk images.
    #[error("{origin} has the SHA-256 {digest}, not the one that the Cluster names")]
    WrongImageChecksum { origin: String, digest: String },
    #[error("its image has the format `{format}`; convert it to one of {}", super::images::SUPPORTED_IMAGE_FORMATS.join(", "))]
    UnsupportedImageFormat { format: String },
    #[error("its image refers to the file {file}; make one file of it with `qemu-img convert`")]
    ImageReferencesOtherFile { file: serde_json::Value },

    // Errors of the volumes that store disks.
    #[error("{0} is used as it is")]
    DeviceNotManagedByHafen(String),
    #[error("it is not {0}")]
    VolumeMissing(DiskLocation),
    #[error("lvs lists no volumes")]
    LvsOutputLacksVolumes,
    #[error("rbd lists no images")]
    RbdOutputLacksImages,
    #[error("{path} is in use by {program} (process {pid})")]
    InUse { path: String, program: String, pid: String },
    #[error("{path} is locked by a process, probably on another host")]
    Locked { path: String },
    #[error("it is no pair")]
    DiskNotReplicated,
    #[error("it grows to {0} when the other volume has")]
    DrbdPeerVolumeTooSmall(SizeMib),
}

impl HostError {
    /// Whether this error is a failed program whose last lines of output contain `text`. Only the output distinguishes
    /// the errors of `virsh`, which always exits with 1.
    pub(super) fn program_output_contains(&self, text: &str) -> bool {
        matches!(self, Self::ProgramFailed { failure: CommandFailure::Output(output), .. } if output.contains(text))
    }
}

impl From<HostError> for GuestError {
    fn from(error: HostError) -> Self {
        Self::host(error)
    }
}
