//! Why an operation of this host on a guest failed. A message includes its cause, because it is stored as one line.

use crate::command::CommandFailure;
use hafen_guest::{BackupError, GuestError, MigrationError};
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
    #[error("DRBD blocks writes that the other copy lacks, and they cannot be failed: {0}")]
    BlockedKernelWrites(String),
    #[error("{0}")]
    UnsafePath(CommandFailure),
    #[error("{path}: {cause}")]
    Lock { path: String, cause: nix::Error },
    #[error("`{program}` is not installed")]
    NotInstalled { program: String },
    #[error("{kind} refuses the mount option `{option}`; correct `options`")]
    MountOptionRefused { kind: &'static str, option: String },
    #[error("the kernel module `{module}` cannot be loaded; install it for the running kernel: {cause}")]
    NoKernelModule { module: String, cause: Box<HostError> },
    #[error("{program}: {failure}")]
    ProgramFailed { program: String, failure: CommandFailure },
    #[error("{program}: {cause}")]
    InvalidJson { program: String, cause: serde_json::Error },
    #[error("the output of {program} is too long")]
    OutputTooLong { program: String },
    #[error("the output of {program} contains no size")]
    NoSizeInOutput { program: &'static str },
    #[error(transparent)]
    Task(tokio::task::JoinError),

    // Errors of libvirt and the domain XML.
    #[error("libvirt does not respond: {0}")]
    LibvirtUnavailable(Box<HostError>),
    #[error("virsh dumpxml: {0}")]
    InvalidDomainXml(roxmltree::Error),
    #[error("network bridge `{0}` does not exist")]
    NoBridge(String),
    #[error("not enough memory (only {available_mib}MiB free)")]
    NotEnoughMemory { available_mib: u64 },
    #[error("the guest's `domain` must contain `<uuid>{{{{ params.uuid }}}}</uuid>`")]
    DomainLacksUuid,
    #[error(
        "the guest has no VNC console, because its domain XML lacks \
         `<graphics type='vnc'><listen type='socket'/></graphics>`"
    )]
    DomainLacksVncSocket,
    #[error("the guest has no serial console, because its domain XML lacks `<serial type='pty'/>`")]
    DomainLacksSerialPort,
    #[error("the domain XML has no disk with the source {path}")]
    DomainLacksDrive { path: String },
    #[error("libvirt already has a domain `{guest}`; to take it over, set `uuid: {uuid}` in the VirtualMachine")]
    DomainNameTaken { guest: String, uuid: String },
    #[error(
        "libvirt has saved the memory of {guest} here; resume it with `virsh start {guest}`, or discard that with \
         `virsh managedsave-remove {guest}`"
    )]
    DomainHasSavedState { guest: String },

    // Errors of backups.
    #[error(transparent)]
    Backup(BackupError),
    #[error("the directory {0} does not exist; create it, or mount its storage")]
    DirectoryMissing(String),
    #[error("the guest has no disk that it can write to")]
    NothingToBackUp,
    #[error("libvirt has not ended the aborted backup")]
    BackupDoesNotEnd,

    // Errors of live migration.
    #[error(transparent)]
    Migration(#[from] MigrationError),
    #[error("{node} has no address for `hosts.link: {link}`")]
    NoAddressOnLink { node: NodeId, link: usize },
    #[error("live migration would delete the guest's TPM state; run `hafen vm reboot {guest}` first")]
    MigrationWouldDeleteTpmState { guest: String },
    #[error("virsh migrate: {output}")]
    VirshMigrateFailed { output: String },
    #[error("`virsh migrate` was killed")]
    VirshMigrateKilled,

    // Errors of disk images.
    #[error("the checksum of image {origin} does not match the Cluster document; it is {digest}")]
    WrongImageChecksum { origin: String, digest: String },
    #[error(
        "the image format `{format}` is not supported; convert it to one of {}",
        super::images::SUPPORTED_IMAGE_FORMATS.join(", ")
    )]
    UnsupportedImageFormat { format: String },
    #[error("the image is a {kind} archive; unpack it, and name the result and its checksum in the Cluster's `images`")]
    ImageIsArchive { kind: &'static str },
    #[error("the image depends on another file, {file}; merge them into one file with `qemu-img convert`")]
    ImageReferencesOtherFile { file: serde_json::Value },

    // Errors of the volumes that store disks.
    #[error("{0} is an existing device, which hafen does not create, resize or delete")]
    DeviceNotManagedByHafen(String),
    #[error("the volume was not found {0}")]
    VolumeMissing(DiskLocation),
    #[error("the output of `lvs` contains no list of volumes")]
    LvsOutputLacksVolumes,
    #[error("the output of `rbd` contains no list of images")]
    RbdOutputLacksImages,
    #[error("{path} is in use by {program} (process {pid})")]
    InUse { path: String, program: String, pid: String },
    #[error("{path} is locked by a process, probably on another node")]
    Locked { path: String },
    #[error("the disk is not replicated with DRBD")]
    DiskNotReplicated,
    #[error("the disk will grow to {0} after the volume on the other node has grown")]
    DrbdPeerVolumeTooSmall(SizeMib),

    // Errors of the volumes of services.
    #[error("there is no block device {0}")]
    NoBlockDevice(String),
    #[error("another file system is mounted at {0}")]
    OtherMount(String),
    #[error("{device} is still in use: {holder}")]
    DeviceInUse { device: String, holder: String },
    #[error("{directory} cannot be copied while process {process} writes to it")]
    CopySourceInUse { directory: String, process: String },
    #[error("{0} is only a part of a disk, and a reservation needs a whole one")]
    NotWholeDisk(String),
    #[error("the connection to {0} is broken")]
    DiskUnreachable(String),
    #[error("multipath.conf needs `reservation_key file`, so that new paths get the key")]
    MultipathLacksKeyFile,
    #[error("there is no user or group `{0}`")]
    NoAccount(String),
}

impl HostError {
    /// Whether this error is a failed program whose last lines of output contain `text`. libvirt's daemon translates its
    /// messages, so this suits only those of `virsh` itself.
    pub(super) fn program_output_contains(&self, text: &str) -> bool {
        matches!(self, Self::ProgramFailed { failure: CommandFailure::Output(output), .. } if output.contains(text))
    }
}

impl From<HostError> for GuestError {
    fn from(error: HostError) -> Self {
        Self::host(error)
    }
}
