//! Lists the faults of the simulated world, which include the actions of operators.
//!
//! `apply` carries them out, with the help of `operator` and `by_hand`. `recovery` ends them, and `display` prints
//! them.

mod apply;
mod by_hand;
mod display;
pub(crate) mod recovery;

use crate::commits::ManifestChange;
use crate::guests::GuestFault;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, ResourceId};
use hafen_state::{OverrideKind, OverrideScope};

/// Something that the simulation does to the cluster: a failure, or an action of an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    Guest(GuestFault),
    /// A commit makes these changes to the manifests.
    Commit(Vec<ManifestChange>),
    /// A commit undoes the last one.
    Revert,
    /// An operator runs `hafen rollback`.
    Rollback,
    /// The database replicas stop receiving writes from their primary. If `does_sync_check_hang` is set, their
    /// `promoteIf` commands hang instead of failing.
    ReplicasLag {
        duration_ms: u64,
        does_sync_check_hang: bool,
    },
    /// An operator accepts the loss of writes and promotes an outdated replica, for each database that has no
    /// up-to-date replica online.
    AcceptLoss,
    /// The starts of a resource fail on all hosts. With `fails_all_actions`, all its actions do.
    BrokenAgent {
        resource: ResourceId,
        fails_all_actions: bool,
        duration_ms: u64,
    },
    /// A machine loses its power together with its fencing devices.
    PowerCutWithDevices {
        host: usize,
        duration_ms: u64,
    },
    /// A commit changes the templates.
    TemplateChange(String),
    /// The disk of a host is full, so no configuration file can be written.
    DiskFull {
        host: usize,
        duration_ms: u64,
    },
    /// The daemon dies after `file_operation_count` more file operations. If `cuts_power` is set, the whole machine
    /// loses its power instead.
    CrashWhileWriting {
        host: usize,
        file_operation_count: u32,
        cuts_power: bool,
    },
    PowerCut {
        host: usize,
        duration_ms: u64,
    },
    /// Cuts the power of each host that currently runs the primary of a resource with `promoteIf`.
    PrimaryPowerCut {
        duration_ms: u64,
    },
    /// All machines lose their power.
    AllPowerCut {
        duration_ms: u64,
    },
    DaemonKilled {
        host: usize,
        duration_ms: u64,
    },
    DaemonRestart {
        host: usize,
    },
    /// The whole machine is suspended, including its services.
    MachinePaused {
        host: usize,
        duration_ms: u64,
    },
    /// Only the daemon is suspended. The host's services and agents continue.
    DaemonStalled {
        host: usize,
        duration_ms: u64,
    },
    /// The host can neither send nor receive messages.
    Isolated {
        host: usize,
        duration_ms: u64,
    },
    /// No message from `host` reaches `other_host`. With `cuts_both_directions`, none comes back either.
    LinkCut {
        host: usize,
        other_host: usize,
        cuts_both_directions: bool,
        duration_ms: u64,
    },
    /// The hosts whose bit is set in `first_side_host_mask` and the other hosts cannot reach each other.
    Partition {
        first_side_host_mask: u64,
        duration_ms: u64,
    },
    /// The host sends messages but receives none.
    InboundBlocked {
        host: usize,
        duration_ms: u64,
    },
    PacketLoss {
        percent: u64,
        duration_ms: u64,
    },
    SlowLinks {
        host: usize,
        extra_delay_ms: u64,
        duration_ms: u64,
    },
    LeaderStepsDown,
    /// The nodes that make the next `count` proposals never learn their outcome.
    LostReplies {
        count: u32,
    },
    DiskStalls {
        host: usize,
        duration_ms: u64,
    },
    /// The machine loses its power, and boots from an older copy of its disk that lacks the last `lost_entry_count` log
    /// entries.
    OldDisk {
        host: usize,
        lost_entry_count: usize,
        duration_ms: u64,
    },
    ClockJumps {
        host: usize,
        jump_ms: i64,
    },
    ServiceDies {
        resource: ResourceId,
    },
    AgentMisbehaves {
        host: usize,
        resource: ResourceId,
        kind: ActionKind,
        behavior: SimulatedBehavior,
    },
    /// The host's TCP port is blocked in both directions. Raft requests fail, but heartbeats still pass.
    TcpBlocked {
        host: usize,
        duration_ms: u64,
    },
    /// No agent can be executed on the hosts whose bit is set in `host_mask`, for example because their directory is
    /// missing or the disk is full.
    AgentsUnavailable {
        host_mask: u64,
        duration_ms: u64,
    },
    DeviceMisbehaves {
        host: usize,
        behavior: SimulatedBehavior,
        duration_ms: u64,
    },
    StartedByHand {
        host: usize,
        resource: ResourceId,
    },
    /// An admin migrates a running service without telling the cluster.
    MovedByHand {
        host: usize,
        resource: ResourceId,
    },
    /// A snapshot of the machine's memory and disk is taken now, and restored after `duration_ms`.
    SnapshotRestored {
        host: usize,
        duration_ms: u64,
    },
    /// An operator runs `hafen recover` on `host`, which continues alone. The other nodes come back after
    /// `duration_ms`.
    Recover {
        host: usize,
        duration_ms: u64,
    },
    /// A voter becomes a Raft learner for a while: it receives the log, but does not vote.
    BecomesLearner {
        host: usize,
        duration_ms: u64,
    },
    /// A commit changes a parameter of the resource.
    ParameterChangePushed {
        resource: ResourceId,
    },
    /// A commit adds or removes `stateless`.
    StatelessChangePushed {
        resource: ResourceId,
    },
    /// A commit allows one more replica of each clone.
    HigherCloneMaxPushed,
    /// A commit turns the resource `web` into a clone, and another one reverts that after `duration_ms`.
    CloneConversionPushed {
        duration_ms: u64,
    },
    /// An operator sets an override, and removes it after `duration_ms`.
    Override {
        scope: OverrideScope,
        kind: OverrideKind,
        duration_ms: u64,
    },
    /// An operator moves the resource to the host.
    Move {
        resource: ResourceId,
        host: usize,
    },
    /// An operator clears all recorded failures.
    Cleanup,
    /// An operator restarts a clone with `update`.
    RollingRestart {
        resource: ResourceId,
    },
    FenceRequested {
        host: usize,
    },
    /// An operator asks the node to stop its services and leave.
    LeaveRequested {
        host: usize,
    },
    /// An operator runs a command, or pushes a commit.
    Request(crate::operator::Request),
    /// Something that this resource uses is away, so all its versions fail their health checks.
    DependencyAway {
        resource: ResourceId,
        duration_ms: u64,
    },
    /// A machine breaks, and stays off even if its devices switch it on.
    NodeDies {
        host: usize,
        duration_ms: u64,
    },
    /// The host loses the clients' network, but not the other nodes.
    CablePulled {
        host: usize,
        duration_ms: u64,
    },
    /// Each write to a log takes this long.
    SlowDisks {
        write_ms: u64,
        duration_ms: u64,
    },
    /// From now on, each call of a fencing device takes this long.
    SlowDevices {
        latency_ms: u64,
    },
    /// The pings of a node of a pair get no answer.
    RouterLost {
        host: usize,
        duration_ms: u64,
    },
    /// An operator runs `hafen fence confirm` on the peer of a host, if that host has no power.
    OffConfirmed {
        host: usize,
    },
    SharedDiskMisbehaves {
        host: usize,
        behavior: crate::pair::DiskBehavior,
        duration_ms: u64,
    },
    SharedDiskWiped,
    /// A commit removes `pair` or its disk, and another one restores it after `duration_ms`.
    PairChanged {
        duration_ms: u64,
    },
    /// A commit replaces `pair` by a witness, and another one reverts it after `duration_ms`.
    WitnessAdded {
        duration_ms: u64,
    },
    /// The daemon restarts with the newest version of hafen.
    Upgrade {
        host: usize,
    },
}

/// The duration in ms that is used for a fault that never ends. It is longer than any script runs.
pub const FOREVER_MS: u64 = 100_000_000;

impl Fault {
    /// If this fault makes the fencing devices of a host report a false power state, returns that host.
    pub fn host_with_lying_devices(&self) -> Option<usize> {
        let Self::DeviceMisbehaves { host, behavior: SimulatedBehavior::ReportsFalsely, .. } = self else {
            return None;
        };
        Some(*host)
    }

    /// How long the fault lasts, in ms. Zero for a fault that happens in one moment.
    pub fn duration_ms(&self) -> u64 {
        match self {
            Self::DiskFull { duration_ms, .. }
            | Self::Guest(
                GuestFault::LibvirtHangs { duration_ms, .. } | GuestFault::SharedDirUnmounted { duration_ms, .. },
            ) => *duration_ms,
            Self::ReplicasLag { duration_ms, .. }
            | Self::BrokenAgent { duration_ms, .. }
            | Self::PowerCutWithDevices { duration_ms, .. } => *duration_ms,
            Self::Commit(_) | Self::Revert | Self::Rollback | Self::AcceptLoss => 0,
            Self::Guest(_) | Self::TemplateChange(_) | Self::CrashWhileWriting { .. } => 0,
            Self::PowerCut { duration_ms, .. }
            | Self::PrimaryPowerCut { duration_ms }
            | Self::AllPowerCut { duration_ms }
            | Self::DaemonKilled { duration_ms, .. }
            | Self::OldDisk { duration_ms, .. }
            | Self::Recover { duration_ms, .. }
            | Self::CloneConversionPushed { duration_ms } => *duration_ms,
            Self::MachinePaused { duration_ms, .. }
            | Self::DaemonStalled { duration_ms, .. }
            | Self::Isolated { duration_ms, .. }
            | Self::LinkCut { duration_ms, .. }
            | Self::Partition { duration_ms, .. }
            | Self::InboundBlocked { duration_ms, .. }
            | Self::PacketLoss { duration_ms, .. }
            | Self::SlowLinks { duration_ms, .. }
            | Self::DiskStalls { duration_ms, .. }
            | Self::SnapshotRestored { duration_ms, .. }
            | Self::BecomesLearner { duration_ms, .. }
            | Self::TcpBlocked { duration_ms, .. }
            | Self::NodeDies { duration_ms, .. }
            | Self::DependencyAway { duration_ms, .. }
            | Self::CablePulled { duration_ms, .. }
            | Self::SlowDisks { duration_ms, .. }
            | Self::RouterLost { duration_ms, .. }
            | Self::SharedDiskMisbehaves { duration_ms, .. }
            | Self::PairChanged { duration_ms }
            | Self::WitnessAdded { duration_ms }
            | Self::AgentsUnavailable { duration_ms, .. }
            | Self::DeviceMisbehaves { duration_ms, .. }
            | Self::Override { duration_ms, .. } => *duration_ms,
            Self::DaemonRestart { .. }
            | Self::LeaderStepsDown
            | Self::LostReplies { .. }
            | Self::ClockJumps { .. }
            | Self::ServiceDies { .. }
            | Self::AgentMisbehaves { .. }
            | Self::StartedByHand { .. }
            | Self::MovedByHand { .. }
            | Self::ParameterChangePushed { .. }
            | Self::StatelessChangePushed { .. }
            | Self::HigherCloneMaxPushed
            | Self::Move { .. }
            | Self::Cleanup
            | Self::Request(_)
            | Self::RollingRestart { .. }
            | Self::OffConfirmed { .. }
            | Self::SlowDevices { .. }
            | Self::SharedDiskWiped
            | Self::FenceRequested { .. }
            | Self::LeaveRequested { .. }
            | Self::Upgrade { .. } => 0,
        }
    }
}
