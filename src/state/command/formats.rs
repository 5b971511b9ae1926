//! Which storage format each command needs.

use super::Command;
use crate::Phase;

impl Command {
    /// The lowest storage format version that can encode this command.
    ///
    /// There is no wildcard arm, so that a new command has to name its format.
    pub fn required_format(&self) -> u8 {
        match self {
            Self::SpecChunk { .. }
            | Self::SetTarget { .. }
            | Self::Assign { .. }
            | Self::LeaderStart { .. }
            | Self::Join { .. }
            | Self::Leave { .. }
            | Self::Restarting { .. }
            | Self::RemoveNode { .. }
            | Self::Suspect { .. }
            | Self::ClearSuspicion { .. }
            | Self::FencedBootAlive { .. }
            | Self::Claim { .. }
            | Self::Release { .. }
            | Self::Probe(_)
            | Self::FenceStart { .. }
            | Self::FenceResult { .. }
            | Self::SwitchedOn { .. }
            | Self::WatchdogElapsed { .. }
            | Self::ConfirmOff { .. }
            | Self::VouchForFencingLevel { .. }
            | Self::SetOverride { .. }
            | Self::ClearOverride { .. }
            | Self::ClearFailures { .. }
            | Self::SetAttribute { .. }
            | Self::RaiseLevel { .. }
            | Self::PutToken { .. }
            | Self::RevokeToken { .. }
            | Self::Admit { .. }
            | Self::Tick { .. }
            | Self::Rebooted { .. }
            | Self::DeviceChecked { .. }
            | Self::Watchdog { .. }
            | Self::Recover { .. } => 1,
            Self::RequestNotification(_)
            | Self::WithdrawNotification { .. }
            | Self::Confirm { .. }
            | Self::TrialOverdue { .. }
            | Self::Rollback { .. }
            | Self::AllowRolledBackCommit { .. }
            | Self::QueueCommitStatus { .. }
            | Self::StatusSent { .. }
            | Self::Migrate { .. }
            | Self::AssignIfCurrent { .. }
            | Self::AdvanceIfCurrent { .. } => 2,
            Self::MarkDiskRolledBack { .. }
            | Self::FenceBoot { .. }
            | Self::ReportDeviceVerdict { .. }
            | Self::Acknowledge { .. }
            | Self::FreeNodeName { .. }
            | Self::SetClusterAttribute { .. }
            | Self::ReportFileStatus(_)
            | Self::InSync { .. }
            | Self::Session(_)
            | Self::ConsoleOpened { .. } => 3,
            Self::AcceptLoss { .. }
            | Self::AllowRejoin { .. }
            | Self::TargetTookEffect { .. }
            | Self::RollbackRefused { .. }
            | Self::Alone(_)
            | Self::DiskWin { .. }
            | Self::GateFailed { .. }
            | Self::RollingRestart { .. }
            | Self::Token(_)
            | Self::Keys(_)
            | Self::Guest(_)
            | Self::ReplicationLost { .. }
            | Self::ReplicationRestored { .. } => 4,
            Self::Switchover { .. }
            | Self::FencingLatency { .. }
            | Self::Observations { .. }
            | Self::OutdateReplica { .. }
            | Self::VerifyTurn { .. }
            | Self::ReportSync(_)
            | Self::ReportPosition { .. }
            | Self::Restart { .. }
            | Self::Lease(_)
            | Self::CorrectClock { .. } => 5,
            Self::ProbeNotRun { .. } | Self::ConfirmLinks { .. } | Self::ReportChecks { .. } | Self::Job(_) => 6,
            Self::Advance { to, .. } => match to {
                Phase::Reloading => 2,
                Phase::Starting
                | Phase::Running
                | Phase::Promoting
                | Phase::Demoting
                | Phase::Stopping
                | Phase::MigratingTo
                | Phase::MigratingFrom
                | Phase::Migrated => 1,
            },
            Self::Report(report) => report.action.min_storage_format().max(report.status.min_storage_format()),
            Self::Notified(answer) => answer.status.min_storage_format().max(2),
            Self::Disk(command) => command.required_format(),
            Self::Notification(command) => command.required_format(),
        }
    }
}
