//! Runs the actions of OCF, systemd and fence agents on this node, and returns their outcomes.
//!
//! [`AgentRunner::run`] carries out an [`AgentRequest`](hafen_model::AgentRequest), such as a start, stop, monitor or
//! promotion, and returns an [`AgentOutcome`](hafen_model::AgentOutcome). [`AgentRunner::fence`] carries out a
//! [`FenceAgentRequest`] and returns a [`FenceReport`]. When processes or units end by themselves, a [`ProcessDeath`]
//! arrives on a channel.
//!
//! Reading order: `process` (one child process: group, time-out, bounded output), `process_info` (what `/proc` says
//! about a process), `command` (helper programs), `health` (health checks), `journal` (records running operations on
//! disk), `leftovers` (ends what interrupted operations leave behind), `presence` (which agents have run on this node),
//! `cgroup` and `exit_watcher` (detect the end of a service at once), `ocf` (environment of an agent), `redact`
//! (removes secrets from output), `systemd`, `fence` and `redfish`, `catalogue` (which agents are installed), `shim`
//! (Pacemaker's tools as agents call them), `files` (rendered files on this disk), `guest` (libvirt, volumes and DRBD),
//! `address` (floating addresses), `gate` (packet filter rules) and `haproxy`, `runner` (connects all of these).
//!
//! Invariants: every action except a monitor or probe is recorded on disk before its program runs. A time-out ends the
//! whole process group and gives [`ExecStatus::TimedOut`](hafen_model::ExecStatus), never a guess. No output contains a
//! secret.
//!
//! This crate makes no decisions. The caller decides whether an action may run (claims), when it runs, and what follows
//! from its outcome. For each instance the caller runs at most one action at a time, apart from monitors.

mod address;
pub mod catalogue;
mod certificate;
mod cgroup;
pub mod child;
pub mod command;
mod exit_watcher;
pub mod fence;
mod files;
mod gate;
pub mod guest;
mod haproxy;
mod health;
mod journal;
mod leftovers;
#[doc(hidden)]
pub mod metadata;
pub mod mounts;
mod netlink;
mod ocf;
pub mod pacemaker;
mod presence;
mod process;
mod process_info;
mod proxy;
mod redact;
mod redfish;
mod runner;
pub mod secrets;
pub mod selinux;
pub mod shim;
mod systemd;
#[cfg(test)]
mod tests;
mod watchdog;

pub use address::announcer::{Announcer, find_conflicts};
pub use address::links::LinkWatcher;
pub use address::probe::{AddressProbe, AddressStatus, probe_addresses};
pub use catalogue::{Catalogue, read_catalogue};
pub use certificate::{Certificate, CertificateValidity};
pub use exit_watcher::ProcessDeath;
pub use fence::{FenceAgentAction, FenceAgentRequest, FenceDeviceResult, FenceReport};
pub use files::FILE_SET_STORE_DIR as FILE_SET_DIRECTORY;
pub use haproxy::proxy_report;
pub use health::{HealthCheckResult, MAX_PARALLEL_HEALTH_CHECKS, run as run_health_check};
pub use runner::{AgentRunner, FENCE_DIRS_VARIABLE, OCF_ROOT_VARIABLE, RepairOutcome, RepairScope, RunnerConfig};
pub use shim::{ShimRequest, ShimResponse, install_shims};
pub use systemd::{JobError, LoadedTimer, UnitLogEntry, UnitLogError, UnusableUnit};
pub use watchdog::{Watchdog, WatchdogError};

use std::path::PathBuf;

/// Why hafen cannot run agents.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("failed to create `{path}`")]
    CreateDir { path: PathBuf, source: std::io::Error },
    #[error("failed to read `{path}`")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("failed to write `{path}`")]
    Write { path: PathBuf, source: std::io::Error },
}
