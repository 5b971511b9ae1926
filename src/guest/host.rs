//! What the work on a guest needs of its host and of the cluster. Every call ends in a limited time.

use hafen_model::spec::guest::{Guest, Image, Size};
use hafen_model::{DiskId, LogIndex, NodeId, ResourceId};
use hafen_state::{DiskRecord, DiskReport, Refusal, State};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The error is a text for people. It does not say that the call had no effect.
pub type Done = Result<(), String>;

/// One host, for one guest.
pub trait Host {
    /// Monotonic time.
    fn now(&self) -> Duration;
    fn pause(&self, time: Duration) -> Done;

    /// Whether the guest has a process here.
    fn runs(&self, guest: &Guest) -> Result<bool, String>;
    /// Sends SIGKILL, and does not wait.
    fn kill(&self, guest: &Guest) -> Done;
    /// The mark that a process of the guest, if there is one, has not gone on yet. It lasts until the host boots.
    fn is_marked(&self) -> Result<bool, String>;
    fn mark(&self, marked: bool) -> Done;
    /// Checks that libvirt answers and that bridges and devices are there, and provides the CD-ROMs. For a guest that
    /// `arrives` from another host, its memory must be free too.
    fn make_room(&self, guest: &Guest, arrives: bool) -> Done;
    fn libvirt(&self, guest: &Guest, request: Libvirt<'_>) -> Done;
    fn stands_still(&self, guest: &Guest) -> Result<bool, String>;

    /// Begins `virsh migrate`, which goes on without this daemon. `ticket` names the move.
    fn begin_move(&self, guest: &Guest, to: &NodeId, ticket: LogIndex) -> Done;
    /// The last move that began here, until it is forgotten.
    fn last_move(&self) -> Result<Option<(LogIndex, Move)>, String>;
    fn forget_move(&self) -> Done;

    /// None: the place can be read, and the disk is not there.
    fn find(&self, volume: &Volume) -> Result<Option<Found>, String>;
    /// Makes a volume at [`Stage::Begun`].
    fn make(&self, volume: &Volume, size: Size) -> Done;
    /// Marks a volume as this cluster's.
    fn set_stage(&self, volume: &Volume, stage: Stage) -> Done;
    /// Gives a volume at least this size.
    fn extend(&self, volume: &Volume, size: Size) -> Done;
    fn remove(&self, volume: &Volume) -> Done;
    /// What uses a volume: a process, or one of these resources by a path that leads to it.
    fn user_of(&self, volume: &Volume, named: &[(ResourceId, String)]) -> Option<String>;
    /// Fetches and checks an image, and returns the size of the disk in it.
    fn fetch(&self, image: &Image) -> Result<Size, String>;
    /// Writes a fetched image, and tells the percentage now and then.
    fn fill(&self, volume: &Volume, image: &Image, progress: &dyn Fn(u8)) -> Done;
    /// Writes a number beside a disk in a folder. A node that reads it shares the folder.
    fn leave_token(&self, volume: &Volume, token: LogIndex) -> Done;
    fn read_token(&self, volume: &Volume) -> Result<Option<LogIndex>, String>;

    /// None: DRBD does not have this pair here.
    fn replica(&self, volume: &Volume) -> Result<Option<Replica>, String>;
    fn drbd(&self, volume: &Volume, request: Drbd) -> Done;
}

/// The cluster, as one node sees it.
pub trait Cluster {
    fn state(&self) -> Arc<State>;
    fn is_isolated(&self) -> bool;
    /// Returns when this node's state has the report.
    fn report(&self, disk: &DiskId, report: DiskReport) -> Result<(), Unheard>;
    /// The outer error: the node could not be asked.
    fn ask(&self, node: &NodeId, guest: &ResourceId, question: Question) -> Result<Done, String>;
}

/// Why a report is not known to count.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unheard {
    #[error("{0}")]
    Refused(Refusal),
    #[error("the cluster does not answer")]
    NoAnswer,
}

/// What one node asks another about a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Get ready for the move that this entry of the log began.
    Prepare(LogIndex),
    Shares {
        disk: DiskId,
        token: LogIndex,
    },
}

#[derive(Debug, Clone, Copy)]
pub enum Libvirt<'a> {
    /// Starts a process that stands still.
    Create,
    Resume,
    /// Presses the power button.
    Shutdown,
    AbortMove,
    /// Removes a stored definition, from which a host could start the guest by itself. Without one, this needs no
    /// libvirt.
    Undefine,
    Resize(&'a Volume, Size),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Move {
    Running,
    /// How `virsh` ended. An unknown end is an error.
    Ended(Done),
}

#[derive(Debug, Clone)]
pub struct Volume {
    pub id: DiskId,
    pub record: DiskRecord,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found {
    /// None: it does not carry this cluster's mark.
    pub stage: Option<Stage>,
    pub size: Size,
}

/// How far a volume has come. The volume itself carries this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Begun,
    /// It has DRBD's metadata.
    Formatted,
    Made,
}

/// A pair as DRBD on one node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replica {
    pub primary: bool,
    pub copy: Copy,
    /// Whether the other node is primary, and its copy. None: they are not connected.
    pub peer: Option<(bool, Copy)>,
    /// It does not try to connect.
    pub stands_alone: bool,
    /// Writes wait for the answer of the handler.
    pub suspended: bool,
    pub allows_two: bool,
}

impl Replica {
    pub fn is_peer_current(&self) -> bool {
        self.peer.is_some_and(|(_, copy)| copy == Copy::UpToDate)
    }

    pub fn is_in_sync(&self) -> bool {
        self.copy == Copy::UpToDate && self.is_peer_current()
    }
}

/// The states of a disk, by DRBD's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copy {
    Diskless,
    Inconsistent,
    Outdated,
    Consistent,
    UpToDate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drbd {
    /// Writes new metadata, by which the copy has no data.
    Format,
    Up,
    Down,
    /// `discard`: if both copies have changed, this one gives way.
    Connect {
        discard: bool,
    },
    Disconnect,
    Promote {
        force: bool,
    },
    Demote,
    AllowTwo(bool),
    ResumeWrites,
    /// Detaches the copy, and fails the writes that wait.
    Abandon,
    /// Fails if the device stays smaller.
    Resize(Size),
}
