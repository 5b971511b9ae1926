//! Keeps what agents printed on this node, for `hafen output`.
//!
//! The output may contain sensitive data, so it is not written to the Raft log. It is sent to another node only when an
//! operator requests it there.

use crate::peer::{self, PeerCall, PeerError, PeerMethod};
use crate::shared::{Daemon, lock};
use hafen_api::types::OutputView;
use hafen_api::{ApiError, ErrorCode, operate};
use hafen_model::compat;
use hafen_model::duration;
use hafen_model::{ActionKind, AgentOutcome, AgentRef, AgentRequest, ExecStatus, InstanceId, NodeId, ResourceId};
use hafen_state::port::Log;
use hafen_state::{ClaimKey, ExternalCheckStatus, OperationHistory, State};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The maximum number of instances whose last agent output is stored.
const MAX_STORED_AGENT_OUTPUTS: usize = 2_000;

/// A node's answer to [`ReadAgentOutput`] if it has no output of the instance. It is sent as a plain string.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct NoOutputMessage(pub String);

/// The most relevant agent output of each instance on this node, with secrets removed. This is the output of the last
/// action. After a failure, the failed action's output is retained until the instance runs again.
#[derive(Clone, Default)]
pub(crate) struct AgentOutputs(Arc<Mutex<BTreeMap<InstanceId, LastAgentRun>>>);

#[derive(Clone)]
pub(crate) struct LastAgentRun {
    pub request: AgentRequest,
    pub outcome: AgentOutcome,
    pub ended_at_ms: u64,
}

impl LastAgentRun {
    fn has_failed(&self) -> bool {
        match self.request.kind {
            // A probe only finds out the state of a service, so none of its results is a failure.
            ActionKind::Probe => false,
            kind => !self.outcome.succeeded(kind),
        }
    }

    fn warning(&self) -> Option<String> {
        let is_monitor_or_probe = matches!(self.request.kind, ActionKind::Monitor | ActionKind::Probe);
        let is_systemd_unit = matches!(self.request.definition.resource.agent, AgentRef::Systemd { .. });
        let text = self.outcome.output.trim();
        let is_warning =
            is_monitor_or_probe && is_systemd_unit && self.outcome.status == ExecStatus::Exited(0) && !text.is_empty();
        if !is_warning {
            return None;
        }
        Some(format!("{}: {}", self.request.instance, compat::with_node_name(text, &self.request.node)))
    }

    /// Whether this run is a failure whose output should be retained instead of the output of `next`. Every failure is
    /// followed by a stop and a probe, whose output would otherwise replace it.
    fn should_be_kept_over(&self, next: &Self) -> bool {
        self.has_failed() && !next.has_failed() && matches!(next.request.kind, ActionKind::Stop | ActionKind::Probe)
    }
}

impl AgentOutputs {
    /// The last agent run of an instance. For a group or a clone, returns the run of the member that failed last, or
    /// else ran last, and also the names of the other members.
    pub fn find(&self, name: &InstanceId, members: &[&ResourceId]) -> Option<(LastAgentRun, Vec<InstanceId>)> {
        let runs = lock(&self.0);
        if let Some(run) = runs.get(name) {
            return Some((run.clone(), Vec::new()));
        }
        if name.number.is_some() {
            return None;
        }
        let member_runs = runs.values().filter(|run| members.contains(&&run.request.instance.resource));
        let selected_run = member_runs.clone().max_by_key(|run| (run.has_failed(), run.ended_at_ms))?;
        let other_instances =
            member_runs.map(|run| &run.request.instance).filter(|other| **other != selected_run.request.instance);
        Some((selected_run.clone(), other_instances.cloned().collect()))
    }

    /// The warnings that successful monitors of systemd units have printed. Such a monitor prints nothing but warnings.
    pub fn warnings(&self) -> Vec<String> {
        let runs = lock(&self.0);
        runs.values().filter_map(LastAgentRun::warning).collect()
    }

    /// Stores the output of an agent action. A stop or a probe that succeeds does not replace the output of a failure.
    pub fn record(&self, request: AgentRequest, outcome: &AgentOutcome) {
        let mut runs = lock(&self.0);
        if runs.len() >= MAX_STORED_AGENT_OUTPUTS && !runs.contains_key(&request.instance) {
            return;
        }
        let run = LastAgentRun { request, outcome: outcome.clone(), ended_at_ms: hafen_net::clock::wall_ms() };
        if !runs.get(&run.request.instance).is_some_and(|last| last.should_be_kept_over(&run)) {
            runs.insert(run.request.instance.clone(), run);
        }
    }
}

/// The last output of an instance's agent on a node.
pub(crate) async fn agent_output_on(
    daemon: &Daemon,
    instance: InstanceId,
    node: &NodeId,
) -> Result<OutputView, ApiError> {
    if *node == daemon.node_config().name {
        return local_agent_output(daemon, instance);
    }
    fetch_remote_agent_output(daemon, &instance, node).await
}

/// The last output on this node. If the agent has at most probed here, and the instance has failed on another node, it
/// is the output of that node: a probe says nothing about the failure.
pub(crate) async fn most_relevant_agent_output(daemon: &Daemon, instance: InstanceId) -> Result<OutputView, ApiError> {
    let state = daemon.log().state();
    let members = members_of(&state, &instance.resource);
    let local_run = daemon.parts.agent_outputs.find(&instance, &members);
    if local_run.is_none_or(|(run, _)| run.request.kind == ActionKind::Probe)
        && let Some((key, record)) = latest_remote_record(&state, &instance, &members, &daemon.node_config().name)
        && record.fail_count > 0
        && let Ok(view) = fetch_remote_agent_output(daemon, &key.instance, &key.node).await
    {
        return Ok(view);
    }
    local_agent_output(daemon, instance)
}

fn members_of<'a>(state: &'a State, resource: &'a ResourceId) -> Vec<&'a ResourceId> {
    state.spec().map_or_else(|| vec![resource], |spec| spec.primitives_of(resource))
}

/// The last output of an instance's agent on this node.
pub(crate) fn local_agent_output(daemon: &Daemon, instance: InstanceId) -> Result<OutputView, ApiError> {
    let state = daemon.log().state();
    if let Some(view) = external_check_output(&state, &instance.resource, &daemon.node_config().name) {
        return Ok(view);
    }
    let members = members_of(&state, &instance.resource);
    let Some((run, others)) = daemon.parts.agent_outputs.find(&instance, &members) else {
        return Err(no_output_error(&state, &instance, &members, &daemon.node_config().name));
    };
    let is_unit = matches!(run.request.definition.resource.agent, AgentRef::Systemd { .. });
    let status_text = match run.outcome.status {
        // These OCF codes are hafen's own. They would be mistaken for the unit's exit status, which is in the output.
        ExecStatus::Exited(1) if is_unit => "failed".into(),
        ExecStatus::Exited(7) if is_unit => "not running".into(),
        ExecStatus::NotInstalled if is_unit => "the unit cannot be used".into(),
        ExecStatus::Exited(code) => format!("exit status {code}"),
        ExecStatus::TimedOut => format!("timed out after {}", duration::format(run.request.timeout)),
        ExecStatus::NotInstalled => "not installed".into(),
        ExecStatus::Failed => "killed".into(),
        ExecStatus::NotRun => "not run".into(),
        ExecStatus::Lingering => "blocked by processes of an earlier operation".into(),
    };
    Ok(OutputView {
        api_version: Default::default(),
        kind: Default::default(),
        instance: run.request.instance.to_string(),
        others: others.iter().map(ToString::to_string).collect(),
        node: daemon.node_config().name.to_string(),
        action: run.request.kind.to_string(),
        at_ms: run.ended_at_ms,
        status: status_text,
        output: run.outcome.output,
    })
}

/// An external service has no agent, so its output is the present result of its health check.
fn external_check_output(state: &State, resource: &ResourceId, node: &NodeId) -> Option<OutputView> {
    let check = state.spec()?.external_check(resource)?;
    let (status, reason) = match state.external_check_status(resource, node)? {
        ExternalCheckStatus::Passed => ("passes", String::new()),
        ExternalCheckStatus::Failing => ("has just failed", String::new()),
        ExternalCheckStatus::Failed(reason) => ("fails", format!(": {reason}")),
        ExternalCheckStatus::NotRun(reason) => ("cannot be run", format!(": {reason}")),
    };
    Some(OutputView {
        api_version: Default::default(),
        kind: Default::default(),
        instance: resource.to_string(),
        others: Vec::new(),
        node: node.to_string(),
        action: ActionKind::Monitor.to_string(),
        at_ms: hafen_net::clock::wall_ms(),
        status: status.to_owned(),
        output: format!("the health check {} {status}{reason}", check.method),
    })
}

pub(crate) struct ReadAgentOutput;

impl PeerCall for ReadAgentOutput {
    const PATH: &str = "/node/output/{instance}";
    const METHOD: PeerMethod = PeerMethod::Get;
    /// The timeout for fetching agent output from another node. It is short, because a user is waiting and the other
    /// node may be dead.
    const TIMEOUT: std::time::Duration = std::time::Duration::from_millis(500);
    type Request = InstanceId;
    type Response = Result<OutputView, NoOutputMessage>;

    fn path(instance: &InstanceId) -> String {
        Self::PATH.replace("{instance}", &hafen_api::client::escape(&instance.to_string()))
    }

    fn parse_request(parameters: &[String], _body: &[u8]) -> serde_json::Result<InstanceId> {
        serde_json::from_value(parameters[0].as_str().into())
    }

    async fn answer(daemon: &Daemon, instance: InstanceId) -> Self::Response {
        local_agent_output(daemon, instance).map_err(|error| NoOutputMessage(error.message))
    }
}

/// Asks another node for the output of an agent.
async fn fetch_remote_agent_output(
    daemon: &Daemon,
    instance: &InstanceId,
    node: &NodeId,
) -> Result<OutputView, ApiError> {
    match peer::ask::<ReadAgentOutput>(daemon, node, instance).await {
        Ok(result) => result.map_err(|NoOutputMessage(message)| ApiError::new(ErrorCode::NoSuchObject, message)),
        Err(PeerError::Json(error)) => Err(ApiError::internal(error)),
        Err(error) => Err(ApiError::new(ErrorCode::TimedOut, format!("cannot get the output from {node}: {error}"))),
    }
}

/// The error for an instance whose agent has no output on this node. Its hint names another node that may have output.
pub(crate) fn no_output_error(
    state: &State,
    name: &InstanceId,
    members: &[&ResourceId],
    this_node: &NodeId,
) -> ApiError {
    if let Err(error) = operate::resolve_resource(state, name.resource.as_str()) {
        return error;
    }
    let latest_record = latest_remote_record(state, name, members, this_node);
    let message = format!("no output for `{name}`: its agent has not run on {this_node} since the daemon started");
    ApiError::new(ErrorCode::NoSuchObject, message).hint(match latest_record {
        Some((key, _)) => format!("try `hafen output {}` on {}", key.instance, key.node),
        None => "`hafen status` shows which node runs the service".to_owned(),
    })
}

/// The record of the last failure on another node, or else of the last operation there.
fn latest_remote_record<'a>(
    state: &'a State,
    name: &InstanceId,
    members: &[&ResourceId],
    this_node: &NodeId,
) -> Option<(&'a ClaimKey, &'a OperationHistory)> {
    let remote_records =
        state.history.iter().filter(|(key, _)| &key.node != this_node).filter(|(key, _)| match name.number {
            Some(_) => key.instance == *name,
            None => members.contains(&&key.instance.resource),
        });
    remote_records.max_by_key(|(_, record)| (record.fail_count > 0, record.at_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_model::{Epoch, InstanceDefinition, Resource};
    use hafen_state::testing::TestCluster;
    use std::time::Duration;

    fn record_run(outputs: &AgentOutputs, instance: &str, kind: ActionKind, code: i32) {
        let resource = Resource::new("ocf:pacemaker:Dummy".parse().unwrap());
        let request = AgentRequest {
            kind,
            instance: instance.parse().unwrap(),
            definition: Arc::new(InstanceDefinition { resource, clone: None }),
            epoch: Some(Epoch(1)),
            node: "n1".into(),
            timeout: Duration::from_secs(20),
            interval: Duration::ZERO,
            depth: None,
            peer: None,
            notify_data: None,
            legacy_reload: false,
            files: None,
            health: None,
            gate: None,
            is_leased: false,
            is_health_check_only: false,
        };
        let outcome = AgentOutcome {
            status: ExecStatus::Exited(code),
            output: format!("{instance} says {code}"),
            duration: Duration::ZERO,
        };
        outputs.record(request, &outcome);
    }

    #[test]
    fn a_group_shows_the_member_that_failed_last_and_names_the_others() {
        let outputs = AgentOutputs::default();
        let members: Vec<ResourceId> = vec!["ip".into(), "db".into()];
        let members: Vec<&ResourceId> = members.iter().collect();
        let output_and_others = |name: &str| {
            let (run, others) = outputs.find(&name.parse().unwrap(), &members)?;
            let others: Vec<String> = others.iter().map(ToString::to_string).collect();
            Some((run.outcome.output, others.join(" ")))
        };
        assert_eq!(output_and_others("g"), None);
        record_run(&outputs, "db", ActionKind::Start, 1);
        record_run(&outputs, "ip", ActionKind::Monitor, 0);
        record_run(&outputs, "mail", ActionKind::Start, 1);
        assert_eq!(output_and_others("g"), Some(("db says 1".into(), "ip".into())));
        assert_eq!(
            output_and_others("ip"),
            Some(("ip says 0".into(), String::new())),
            "a member is asked for by its own name"
        );
        assert_eq!(output_and_others("g:1"), None);
    }

    #[test]
    fn without_an_output_the_node_that_may_have_one_is_named() {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        cluster
            .add_resources(&["ip", "db"])
            .add_group("g", &["ip", "db"])
            .add_running(&["ip@n2"])
            .add_history("db@n2", 1);
        let ip = "ip".into();
        let db = "db".into();
        let error_for = |name: &str| no_output_error(&cluster.state, &name.parse().unwrap(), &[&ip, &db], &"n1".into());
        // The test cluster has no target commit, so it knows only the resources that run.
        expect!["try `hafen output db` on n2"].assert_eq(&error_for("ip").hints.join("\n"));
        expect!["did you mean `ip`?"].assert_eq(&error_for("ipp").hints.join("\n"));
    }
}
