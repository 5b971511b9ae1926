//! Remembers whether an agent whose file is missing has ever run on this node.
//!
//! If an agent was never installed on a node, its service cannot run there. If the agent's directory is only unmounted
//! for a moment, the service may well run. In both cases the file is missing. To tell them apart, this module records
//! which agents have run since the boot.

use hafen_model::{ActionKind, AgentRequest, ExecStatus};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

pub struct AgentRunTracker {
    /// One file for each agent that has run. The file contains the boot id.
    dir: PathBuf,
    boot_id: String,
    history_by_agent: Mutex<BTreeMap<String, AgentRunHistory>>,
}

#[derive(Default, Clone, Copy)]
struct AgentRunHistory {
    has_run_since_boot: bool,
    file_missing_since: Option<Instant>,
}

impl AgentRunTracker {
    pub fn open(dir: PathBuf, boot_id: String) -> std::io::Result<Self> {
        fs::create_dir_all(&dir)?;
        Ok(Self { dir, boot_id, history_by_agent: Mutex::default() })
    }

    /// Records that the agent exists and runs.
    pub fn record_run(&self, agent: &str) {
        let mut history_by_agent = self.history_by_agent.lock().unwrap_or_else(PoisonError::into_inner);
        let history = history_by_agent.entry(agent.to_owned()).or_default();
        if !history.has_run_since_boot
            && let Err(error) = fs::write(self.dir.join(agent), &self.boot_id)
        {
            tracing::debug!(agent, %error, "failed to record that an agent has run");
        }
        *history = AgentRunHistory { has_run_since_boot: true, file_missing_since: None };
    }

    /// The status to report for an agent whose file is missing.
    pub fn status_for_missing_agent_file(&self, agent: &str, request: &AgentRequest) -> ExecStatus {
        let mut history_by_agent = self.history_by_agent.lock().unwrap_or_else(PoisonError::into_inner);
        let history = history_by_agent.entry(agent.to_owned()).or_default();
        let file_missing_since = *history.file_missing_since.get_or_insert_with(Instant::now);
        history.has_run_since_boot |= fs::read_to_string(self.dir.join(agent)).is_ok_and(|boot| boot == self.boot_id);
        missing_agent_status(request, history.has_run_since_boot, file_missing_since.elapsed())
    }
}

/// The status to report when an agent's file is missing: "not installed", which counts as stopped, or "not run". Only a
/// probe of an instance without a claim may return "not installed". If the agent has run since the boot, its file must
/// also have been missing for as long as the probe's time-out.
fn missing_agent_status(request: &AgentRequest, has_run_since_boot: bool, missing_for: Duration) -> ExecStatus {
    let is_unclaimed_probe = request.kind == ActionKind::Probe && request.epoch.is_none();
    if is_unclaimed_probe && (!has_run_since_boot || missing_for >= request.timeout) {
        ExecStatus::NotInstalled
    } else {
        ExecStatus::NotRun
    }
}

#[cfg(test)]
mod tests {
    use super::super::ocf::tests::{request, resource};
    use super::*;
    use hafen_model::{Epoch, InstanceId};

    #[test]
    fn a_missing_agent_proves_a_stop_only_if_it_never_ran_or_stays_missing() {
        let request_for = |kind| request(kind, InstanceId::plain("db"), resource("ocf:custom:Svc", &[]), None);
        let probe = request_for(ActionKind::Probe);
        let probe_under_claim = AgentRequest { epoch: Some(Epoch(1)), ..probe.clone() };
        let below_timeout = Duration::from_secs(19);
        let full_timeout = Duration::from_secs(20);
        assert_eq!(missing_agent_status(&probe, false, Duration::ZERO), ExecStatus::NotInstalled);
        assert_eq!(missing_agent_status(&probe, true, below_timeout), ExecStatus::NotRun);
        assert_eq!(missing_agent_status(&probe, true, full_timeout), ExecStatus::NotInstalled);
        assert_eq!(
            missing_agent_status(&probe_under_claim, false, full_timeout),
            ExecStatus::NotRun,
            "this look is to prove a stop"
        );
        for kind in [ActionKind::Start, ActionKind::Stop, ActionKind::Monitor] {
            assert_eq!(missing_agent_status(&request_for(kind), false, full_timeout), ExecStatus::NotRun, "{kind}");
        }
    }

    #[test]
    fn a_run_of_an_agent_is_remembered_until_the_next_boot() {
        let dir = tempfile::tempdir().unwrap();
        let open = |boot: &str| AgentRunTracker::open(dir.path().into(), boot.into()).unwrap();
        let probe = request(ActionKind::Probe, InstanceId::plain("db"), resource("ocf:custom:Svc", &[]), None);
        open("b1").record_run("custom:Svc");
        assert_eq!(open("b1").status_for_missing_agent_file("custom:Svc", &probe), ExecStatus::NotRun);
        assert_eq!(open("b2").status_for_missing_agent_file("custom:Svc", &probe), ExecStatus::NotInstalled);
    }
}
