//! Remembers whether an agent whose file is missing has ever run on this node.
//!
//! If an agent was never installed on a node, its service cannot run there. If the agent's folder is only unmounted for
//! a moment, the service may well run. Both cases look the same: the file is missing. So this module records, for each
//! boot, which agents have run.

use hafen_model::{ActionKind, AgentRequest, ExecStatus};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

pub struct Presence {
    /// One file for each agent that has run. The file contains the boot id.
    folder: PathBuf,
    boot: String,
    agents: Mutex<BTreeMap<String, Agent>>,
}

#[derive(Default, Clone, Copy)]
struct Agent {
    has_run: bool,
    missing_since: Option<Instant>,
}

impl Presence {
    pub fn open(folder: PathBuf, boot: String) -> std::io::Result<Self> {
        fs::create_dir_all(&folder)?;
        Ok(Self { folder, boot, agents: Mutex::default() })
    }

    /// Records that the agent exists and runs.
    pub fn runs(&self, agent: &str) {
        let mut agents = self.agents.lock().unwrap_or_else(PoisonError::into_inner);
        let known = agents.entry(agent.to_owned()).or_default();
        if !known.has_run
            && let Err(error) = fs::write(self.folder.join(agent), &self.boot)
        {
            tracing::debug!(agent, %error, "failed to note that an agent has run");
        }
        *known = Agent { has_run: true, missing_since: None };
    }

    /// The status to report for an agent whose file is missing.
    pub fn missing(&self, agent: &str, request: &AgentRequest) -> ExecStatus {
        let mut agents = self.agents.lock().unwrap_or_else(PoisonError::into_inner);
        let known = agents.entry(agent.to_owned()).or_default();
        let since = *known.missing_since.get_or_insert_with(Instant::now);
        known.has_run |= fs::read_to_string(self.folder.join(agent)).is_ok_and(|boot| boot == self.boot);
        judge(request, known.has_run, since.elapsed())
    }
}

/// Decides between "not installed", which counts as stopped, and "not run". Only a probe of an instance without a claim
/// may return "not installed". If the agent has run since the boot, its file must also have been missing for as long as
/// the probe's time-out.
fn judge(request: &AgentRequest, has_run: bool, missing_for: Duration) -> ExecStatus {
    let unclaimed = request.kind == ActionKind::Probe && request.epoch.is_none();
    match unclaimed && (!has_run || missing_for >= request.timeout) {
        true => ExecStatus::NotInstalled,
        false => ExecStatus::NotRun,
    }
}

#[cfg(test)]
mod tests {
    use super::super::ocf::tests::{request, resource};
    use super::*;
    use hafen_model::{Epoch, InstanceId};

    #[test]
    fn a_missing_agent_proves_a_stop_only_where_it_never_ran_or_stays_away() {
        let of = |kind| request(kind, InstanceId::plain("db"), resource("ocf:custom:Svc", &[]), None);
        let probe = of(ActionKind::Probe);
        let claimed = AgentRequest { epoch: Some(Epoch(1)), ..probe.clone() };
        let (short, long) = (Duration::from_secs(19), Duration::from_secs(20));
        assert_eq!(judge(&probe, false, Duration::ZERO), ExecStatus::NotInstalled);
        assert_eq!(judge(&probe, true, short), ExecStatus::NotRun);
        assert_eq!(judge(&probe, true, long), ExecStatus::NotInstalled);
        assert_eq!(judge(&claimed, false, long), ExecStatus::NotRun, "this look is to prove a stop");
        for kind in [ActionKind::Start, ActionKind::Stop, ActionKind::Monitor] {
            assert_eq!(judge(&of(kind), false, long), ExecStatus::NotRun, "{kind}");
        }
    }

    #[test]
    fn that_an_agent_has_run_is_known_until_the_next_boot() {
        let folder = tempfile::tempdir().unwrap();
        let open = |boot: &str| Presence::open(folder.path().into(), boot.into()).unwrap();
        let probe = request(ActionKind::Probe, InstanceId::plain("db"), resource("ocf:custom:Svc", &[]), None);
        open("b1").runs("custom:Svc");
        assert_eq!(open("b1").missing("custom:Svc", &probe), ExecStatus::NotRun);
        assert_eq!(open("b2").missing("custom:Svc", &probe), ExecStatus::NotInstalled);
    }
}
