//! Formats faults as text for the output of `hafen sim`.

use super::{FOREVER_MS, Fault};
use crate::guests::GuestFault;
use hafen_state::{OverrideKind, OverrideScope};
use std::fmt;

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PowerCut { host, duration_ms } => {
                write!(f, "{} loses its power{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::PrimaryPowerCut { duration_ms } => write!(f, "the primary loses its power for {duration_ms} ms"),
            Self::AllPowerCut { duration_ms } => {
                write!(f, "every node loses its power; they boot after {duration_ms} ms")
            }
            Self::DaemonKilled { host, duration_ms } => {
                write!(f, "the daemon of {} is killed for {duration_ms} ms", HostName(*host))
            }
            Self::DaemonRestart { host } => write!(f, "the daemon of {} is restarted", HostName(*host)),
            Self::MachinePaused { host, duration_ms } => {
                write!(f, "{} stands still{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::DaemonStalled { host, duration_ms } => {
                write!(f, "the daemon of {} stands still{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::Isolated { host, duration_ms } => {
                write!(f, "{} loses its network{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::LinkCut { host, other_host, cuts_both_directions: true, duration_ms } => {
                write!(
                    f,
                    "the link between {} and {} is cut{}",
                    HostName(*host),
                    HostName(*other_host),
                    FaultDurationSuffix(*duration_ms)
                )
            }
            Self::LinkCut { host, other_host, cuts_both_directions: false, duration_ms } => {
                write!(
                    f,
                    "nothing comes through from {} to {}{}",
                    HostName(*host),
                    HostName(*other_host),
                    FaultDurationSuffix(*duration_ms)
                )
            }
            Self::Partition { first_side_host_mask, duration_ms } => {
                write!(
                    f,
                    "the network splits{} (sides {:b})",
                    FaultDurationSuffix(*duration_ms),
                    first_side_host_mask & 0x1FF
                )
            }
            Self::InboundBlocked { host, duration_ms } => {
                write!(f, "{} receives nothing{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::PacketLoss { percent, duration_ms } => {
                write!(f, "{percent} % of all messages are lost{}", FaultDurationSuffix(*duration_ms))
            }
            Self::SlowLinks { host, extra_delay_ms, duration_ms } => {
                write!(
                    f,
                    "the links of {} are {extra_delay_ms} ms slower{}",
                    HostName(*host),
                    FaultDurationSuffix(*duration_ms)
                )
            }
            Self::LeaderStepsDown => write!(f, "the leader steps down"),
            Self::LostReplies { count } => write!(f, "the next {count} answers of the log are lost"),
            Self::DiskStalls { host, duration_ms } => {
                write!(f, "the disk of {} stalls{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::OldDisk { host, lost_entry_count, duration_ms } => {
                write!(
                    f,
                    "{} boots after {duration_ms} ms from a disk that is {lost_entry_count} entries older",
                    HostName(*host)
                )
            }
            Self::ClockJumps { host, jump_ms } => {
                write!(f, "the wall clock of {} jumps by {jump_ms} ms", HostName(*host))
            }
            Self::ServiceDies { resource } => write!(f, "{resource} dies"),
            Self::AgentMisbehaves { host, resource, kind, behavior } => {
                write!(f, "the next {kind} of {resource} on {} will {behavior}", HostName(*host))
            }
            Self::TcpBlocked { host, duration_ms } => {
                write!(f, "the TCP port of {} is closed{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::AgentsUnavailable { host_mask, duration_ms } => {
                let host_names: Vec<_> =
                    (0..9).filter(|host| (host_mask >> host) & 1 == 1).map(|host| HostName(host).to_string()).collect();
                write!(f, "no agent can be run on {}{}", host_names.join(", "), FaultDurationSuffix(*duration_ms))
            }
            Self::DeviceMisbehaves { host, behavior, duration_ms } => {
                write!(f, "the devices of {} {behavior}{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::Request(request) => request.fmt(f),
            Self::DependencyAway { resource, duration_ms } => {
                write!(f, "what {resource} uses is away{}", FaultDurationSuffix(*duration_ms))
            }
            Self::NodeDies { host, duration_ms } => {
                write!(f, "{} is broken{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::CablePulled { host, duration_ms } => {
                write!(f, "{} loses the clients' cable{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::SlowDisks { write_ms, duration_ms } => {
                write!(f, "all disks need {write_ms} ms for a write{}", FaultDurationSuffix(*duration_ms))
            }
            Self::SlowDevices { latency_ms } => write!(f, "all fencing devices need {latency_ms} ms for a call"),
            Self::RouterLost { host, duration_ms } => {
                write!(f, "{} loses its router{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::SharedDiskMisbehaves { host, behavior, duration_ms } => {
                write!(f, "the shared disk of {}: {behavior:?}{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::SharedDiskWiped => f.write_str("the shared disk is zeroed"),
            Self::OffConfirmed { host } => write!(f, "an operator confirms that {} is off", HostName(*host)),
            Self::PairChanged { duration_ms } => {
                write!(f, "git has another `pair`{}", FaultDurationSuffix(*duration_ms))
            }
            Self::WitnessAdded { duration_ms } => {
                write!(f, "git has a witness instead of `pair`{}", FaultDurationSuffix(*duration_ms))
            }
            Self::StartedByHand { host, resource } => {
                write!(f, "somebody starts {resource} on {} by hand", HostName(*host))
            }
            Self::MovedByHand { host, resource } => {
                write!(f, "somebody moves {resource} to {} by hand", HostName(*host))
            }
            Self::SnapshotRestored { host, duration_ms } => {
                write!(f, "a snapshot of {} is made, and restored after {duration_ms} ms", HostName(*host))
            }
            Self::Recover { host, duration_ms } => {
                write!(
                    f,
                    "{} is made to go on alone; the others are gone{}",
                    HostName(*host),
                    FaultDurationSuffix(*duration_ms)
                )
            }
            Self::BecomesLearner { host, duration_ms } => {
                write!(f, "{} does not vote{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::ParameterChangePushed { resource } => write!(f, "git changes a parameter of {resource}"),
            Self::StatelessChangePushed { resource } => write!(f, "git changes `stateless` of {resource}"),
            Self::HigherCloneMaxPushed => write!(f, "git allows one more copy of each clone"),
            Self::CloneConversionPushed { duration_ms } => write!(f, "git makes a clone of web, for {duration_ms} ms"),
            Self::Override { scope, kind, duration_ms } => {
                write!(f, "{}{}", DisplayOverride(scope, kind), FaultDurationSuffix(*duration_ms))
            }
            Self::Guest(fault) => write!(f, "the guest meets {fault}"),
            Self::Commit(changes) => {
                let change_names: Vec<&str> = changes.iter().map(|change| change.display_name()).collect();
                write!(f, "a commit has the changes [{}]", change_names.join(", "))
            }
            Self::Revert => write!(f, "a commit undoes the last one"),
            Self::RollingRestart { resource } => write!(f, "an operator restarts {resource}"),
            Self::Rollback => write!(f, "an operator rolls back"),
            Self::ReplicasLag { duration_ms, does_sync_check_hang: false } => {
                write!(f, "the replicas lag{}", FaultDurationSuffix(*duration_ms))
            }
            Self::ReplicasLag { duration_ms, does_sync_check_hang: true } => {
                write!(f, "the replicas hang{}", FaultDurationSuffix(*duration_ms))
            }
            Self::AcceptLoss => write!(f, "an operator accepts the loss of writes"),
            Self::BrokenAgent { resource, fails_all_actions, duration_ms } => {
                write!(
                    f,
                    "every {} of {resource} fails{}",
                    if *fails_all_actions { "action" } else { "start" },
                    FaultDurationSuffix(*duration_ms)
                )
            }
            Self::PowerCutWithDevices { host, duration_ms } => {
                write!(f, "{} and its devices lose their power{}", HostName(*host), FaultDurationSuffix(*duration_ms))
            }
            Self::TemplateChange(text) => write!(f, "the templates say `{text}`"),
            Self::DiskFull { host, duration_ms } => {
                write!(f, "{} has no room for files for {duration_ms} ms", HostName(*host))
            }
            Self::CrashWhileWriting { host, file_operation_count, .. } => {
                write!(f, "{} will die after {file_operation_count} steps with files", HostName(*host))
            }
            Self::Move { resource, host } => write!(f, "{resource} is moved to {}", HostName(*host)),
            Self::Cleanup => write!(f, "failures are cleaned up"),
            Self::FenceRequested { host } => write!(f, "somebody asks for {} to be fenced", HostName(*host)),
            Self::LeaveRequested { host } => write!(f, "{} is asked to leave", HostName(*host)),
            Self::Upgrade { host } => write!(f, "{} gets a newer program", HostName(*host)),
        }
    }
}

impl fmt::Display for GuestFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LibvirtHangs { host, duration_ms } => write!(f, "LibvirtHangs {{ host: {host}, ms: {duration_ms} }}"),
            Self::MigrationAckLost => write!(f, "AnswersLost"),
            Self::VirshKilled => write!(f, "VirshKilled"),
            Self::QemuCrashes => write!(f, "Crashes"),
            Self::SharedDirUnmounted { host, duration_ms } => {
                write!(f, "Unmounted {{ host: {host}, ms: {duration_ms} }}")
            }
            Self::DiskReplicaBreaks { host } => write!(f, "DiskBreaks {{ host: {host} }}"),
            Self::DiskGrows => write!(f, "Grows"),
        }
    }
}

/// Shows an override as a sentence, such as "n1 is drained".
struct DisplayOverride<'a>(&'a OverrideScope, &'a OverrideKind);

impl fmt::Display for DisplayOverride<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            OverrideScope::Cluster => write!(f, "the cluster ")?,
            OverrideScope::Node(node) => write!(f, "{node} ")?,
            OverrideScope::Resource(resource) => write!(f, "{resource} ")?,
        }
        match self.1 {
            OverrideKind::Drain => write!(f, "is drained"),
            OverrideKind::Maintenance => write!(f, "is in maintenance"),
            OverrideKind::Ban { node } => write!(f, "is kept off {node}"),
            OverrideKind::Stop => write!(f, "is to be stopped"),
            OverrideKind::Disarm => write!(f, "lets its watchdog go"),
            OverrideKind::Suspend => write!(f, "follows no other commit"),
            OverrideKind::Move { to } => write!(f, "is moved to {to}"),
            OverrideKind::Shutdown => write!(f, "goes down"),
            OverrideKind::Fence | OverrideKind::TestFence { .. } => write!(f, "is to be fenced"),
        }
    }
}

/// Shows the name of the host with this index.
struct HostName(usize);

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0 + 1)
    }
}

/// Formats the duration of a fault as " for N ms", or as an empty string if the fault never ends.
struct FaultDurationSuffix(u64);

impl fmt::Display for FaultDurationSuffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 >= FOREVER_MS {
            return Ok(());
        }
        write!(f, " for {} ms", self.0)
    }
}
