//! Fence agents: switch a node off or on, or read its power state.
//!
//! This module carries out a [`FenceAgentRequest`] and returns a [`FenceReport`]. The agents run unmodified
//! (ClusterLabs, FenceAgentAPI). They get `key=value` lines on standard input. Secrets are read and decrypted just
//! before the agent runs. `status` exits with 0 for on and with 2 for off.
//!
//! Invariants: `PoweredOff` means that `off` returned 0 in this run *and* that the device read off afterwards. A
//! time-out is always `TimedOut`, whatever the device did. After `off` no memory of the machine may be left, neither in
//! RAM nor saved to disk. A machine that already reads off may be hibernated, and could resume its services later. Such
//! a machine is switched on first, which uses up its saved memory image, and is then switched off. Only
//! [`OffReadings`] are kept between two requests.
//!
//! Fencing levels, fencing attempts, and the question of what a power reading proves belong to other crates. Requests
//! for the agent `redfish` go to the module `redfish`; `watchdog` is not a fence agent. Agents that isolate a node
//! without cutting its power, such as `fence_scsi`, are never run.

mod error;
mod off_readings;
mod session;

use super::catalogue::Catalogue;
use super::journal::OperationJournal;
use super::{redfish, secrets};
use error::FenceError;
use hafen_model::{BootId, DeviceId, FencingDevice, NodeId};
pub(crate) use off_readings::OffReadings;
use session::FenceAgentSession;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// A request to one fencing device to switch one node off or on, or to read its power state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceAgentRequest {
    pub device_id: DeviceId,
    pub device: FencingDevice,
    pub target: NodeId,
    pub action: FenceAgentAction,
    /// The time-out of the whole request, including retries. It starts after the device's `delay`, which applies only
    /// to [`FenceAgentAction::Off`].
    pub timeout: Duration,
    /// Whether the manifests say that the node never resumes from saved memory.
    pub is_saved_memory_ruled_out: bool,
    /// The boot that [`FenceAgentAction::Off`] must end, if that is known.
    pub boot: Option<BootId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FenceAgentAction {
    On,
    Off,
    /// Reads whether the node is on.
    Status,
    /// Checks that the device answers.
    Monitor,
}

impl FenceAgentAction {
    fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Status => "status",
            Self::Monitor => "monitor",
        }
    }
}

/// The result of a request to a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceDeviceResult {
    /// The fencing device reports that the node's power is on.
    PoweredOn,
    /// The fencing device reports that the node's power is off. After [`FenceAgentAction::Off`] this also means that
    /// `off` succeeded.
    PoweredOff,
    /// The request succeeded, and no power state was read.
    Done,
    Failed(String),
    /// The time-out expired. It is unknown whether the device did anything.
    TimedOut,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceReport {
    pub reading: FenceDeviceResult,
    /// The last part of the agent's output, with secrets redacted. It is not sent to other nodes.
    pub output: String,
    pub duration: Duration,
}

/// Carries out a fencing request. This may run the fence agent several times, to retry and to verify the power state.
/// A request that is cancelled ends as if it had timed out.
pub(super) async fn run(
    request: FenceAgentRequest,
    catalogue: &Catalogue,
    journal: &Arc<OperationJournal>,
    key_file: &Path,
    off_readings: &OffReadings,
    cancellation: &CancellationToken,
) -> FenceReport {
    let started_at = Instant::now();
    if request.device.agent == redfish::AGENT_NAME {
        return run_redfish(request, started_at, key_file, cancellation).await;
    }
    let mut session =
        match FenceAgentSession::prepare(&request, catalogue, journal.clone(), key_file, off_readings).await {
            Ok(session) => session,
            Err(error) => {
                let reading = FenceDeviceResult::from(error);
                log_result(&request, &reading, started_at);
                return FenceReport { reading, output: String::new(), duration: started_at.elapsed() };
            }
        };
    if request.action == FenceAgentAction::Off {
        cancellation.run_until_cancelled(tokio::time::sleep(request.device.delay)).await;
    }
    session.cancellation = cancellation.clone();
    session.deadline = Instant::now() + request.timeout;
    let reading = match request.action {
        FenceAgentAction::Off => session.power_off(off_readings.has_recent_reading(&request, Instant::now())).await,
        FenceAgentAction::On => session.power_on().await,
        FenceAgentAction::Status => session.read_power().await,
        FenceAgentAction::Monitor => session.monitor().await,
    };
    off_readings.record(&request, &reading, Instant::now());
    log_result(&request, &reading, started_at);
    FenceReport { reading, output: session.output, duration: started_at.elapsed() }
}

/// Carries out a request with the built-in Redfish client. Unlike an agent's process, an HTTP request cannot outlive
/// the daemon, so it needs no entry in the operation journal.
async fn run_redfish(
    request: FenceAgentRequest,
    started_at: Instant,
    key_file: &Path,
    cancellation: &CancellationToken,
) -> FenceReport {
    let (reading, output) = match secrets::decrypt_all(&request.device.secrets, key_file) {
        Err(error) => (FenceError::Secret(error).into(), String::new()),
        Ok(secrets) => {
            let exchange = async {
                if request.action == FenceAgentAction::Off {
                    tokio::time::sleep(request.device.delay).await;
                }
                redfish::run(&request, &secrets).await
            };
            cancellation.run_until_cancelled(exchange).await.unwrap_or((FenceDeviceResult::TimedOut, String::new()))
        }
    };
    log_result(&request, &reading, started_at);
    FenceReport { reading, output, duration: started_at.elapsed() }
}

fn log_result(request: &FenceAgentRequest, reading: &FenceDeviceResult, started_at: Instant) {
    tracing::info!(
        device = %request.device_id,
        target = %request.target,
        op = request.action.as_str(),
        ?reading,
        ms = started_at.elapsed().as_millis() as u64,
        "fence agent finished"
    );
}

#[cfg(test)]
mod tests;
